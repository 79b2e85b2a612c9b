//! The kinds of findings. docs/how-to/monitoring.md lists the condition of each.
//!
//! Severity follows the harm to the cluster. A finding is critical if a group cannot serve its clients, or if
//! its data is at risk. The failure of one member, or of one application's work, is only a warning.

use synod_api::diagnosis::Finding;
use synod_api::diagnosis::Severity::{self, Critical, Info, Warning};
use synod_keyspaces::GroupId;

/// Maximum length of a finding's evidence, in characters. The rest is dropped.
const EVIDENCE_CHARS_MAX: usize = 600;

/// The findings that keep a member from serving. They become critical if they leave no working majority.
pub(super) const DISABLING: [Kind; 6] =
    [DISK_STALLED, LOG_DAMAGED, DISK_FULL, CLOCK_WRONG, CERTIFICATE_EXPIRED, MEMBER_STALLED];

/// A kind of finding. It concerns one member if its title names one.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// Stable name for programs and alerts.
    pub code: &'static str,
    /// Urgency of such a finding while a majority of its group works.
    pub severity: Severity,
    title: &'static str,
    remedy: &'static str,
}

impl Kind {
    pub(super) fn finding(self, group: GroupId, member: &str, evidence: &str) -> Finding {
        let fill = |text: &str| text.replace("{group}", &group.0.to_string()).replace("{member}", member);
        Finding {
            code: self.code.to_owned(),
            severity: self.severity,
            group: group.0,
            member: self.title.contains("{member}").then(|| member.to_owned()),
            title: fill(self.title),
            evidence: evidence.chars().take(EVIDENCE_CHARS_MAX).collect(),
            remedy: fill(self.remedy),
        }
    }
}

macro_rules! kinds {
    ($($name:ident { $($fields:tt)* })*) => {
        $(pub(super) const $name: Kind = Kind { $($fields)* };)*

        /// All kinds of findings, in the order in which they are shown: members before the work of single
        /// applications, and causes before their symptoms.
        pub const ALL: &[Kind] = &[$($name),*];
    };
}

kinds! {
    NO_QUORUM {
        code: "no-quorum",
        severity: Critical,
        title: "Group {group} has no quorum",
        remedy: "Ask another member, because only this one may be cut off. Otherwise start the missing \
            members with their data, and nothing is lost. Only if they are lost for good, see `synod \
            recover --help`.",
    }
    NO_LEADER {
        code: "no-leader",
        severity: Critical,
        title: "Group {group} has no leader",
        remedy: "Check the disks and the network. If they are slow, raise `election-timeout`.",
    }
    MEMBER_FENCED {
        code: "member-fenced",
        severity: Critical,
        title: "{member} is fenced",
        remedy: "Stop it for good, and point its clients to the recovered group.",
    }
    RECOVERY_UNFINISHED {
        code: "recovery-unfinished",
        severity: Critical,
        title: "The recovery of group {group} is unfinished",
        remedy: "Run `synod group recovery` with the endpoints of that group.",
    }
    GROUP_UNREACHABLE {
        code: "group-unreachable",
        severity: Critical,
        title: "Group {group} is unreachable",
        remedy: "Requests for its keys fail. Start its members, and check the network between the groups.",
    }
    CORRUPT {
        code: "corrupt",
        severity: Critical,
        title: "{member} has damaged data that it cannot repair",
        remedy: "Keep all data directories, and follow docs/how-to/disaster-recovery.md#the-corrupt-alarm.",
    }
    QUOTA_EXCEEDED {
        code: "quota-exceeded",
        severity: Critical,
        title: "Group {group} refuses writes, because it has reached its quota",
        remedy: "Raise the quota, or delete data. After deleting etcd's keys, run `synod space compact`. If \
            the alarm stays, as it does under `synod etcd`, run `synod space disarm`.",
    }
    LIMIT_EXHAUSTED {
        code: "limit-exhausted",
        severity: Critical,
        title: "Group {group} refuses new leases or sessions of all clients",
        remedy: "End those of the largest holder, or raise the limit.",
    }
    RANGE_FROZEN {
        code: "range-frozen",
        severity: Critical,
        title: "A range that leaves group {group} stays frozen",
        remedy: "Only the first group can end the move, so check that one. See `synod group list`.",
    }
    DISK_STALLED {
        code: "disk-stalled",
        severity: Warning,
        title: "The disk of {member} hangs",
        remedy: "Send its clients to other members, and check its disk. It recovers by itself when the disk \
            does. Otherwise run `synod member replace {member}`.",
    }
    LOG_DAMAGED {
        code: "log-damaged",
        severity: Warning,
        title: "The log of {member} is damaged",
        remedy: "Run `synod member replace {member}`, and then the command that it prints.",
    }
    DISK_FULL {
        code: "disk-full",
        severity: Warning,
        title: "The disk of {member} is almost full",
        remedy: "Free some space on its file system, or delete data. After deleting etcd's keys, run \
            `synod space compact`. Writes resume by themselves.",
    }
    CLOCK_WRONG {
        code: "clock-wrong",
        severity: Warning,
        title: "The clock of {member} is wrong",
        remedy: "Check the time service (NTP) of its machine. No restart is needed.",
    }
    CERTIFICATE_EXPIRED {
        code: "certificate-expired",
        severity: Warning,
        title: "A certificate of {member} has expired",
        remedy: "Replace the file, which needs no restart. See `synod cert --help`.",
    }
    MEMBER_UNREACHABLE {
        code: "member-unreachable",
        severity: Warning,
        title: "{member} is unreachable",
        remedy: "Start it again with the same command, or check its machine and the network. If its disk is \
            lost, run `synod member replace {member}`.",
    }
    MEMBER_NOT_STARTED {
        code: "member-not-started",
        severity: Warning,
        title: "{member} was added, but has not started",
        remedy: "Start it with the command that `synod member add` has printed, or remove it.",
    }
    LINK_DOWN {
        code: "link-down",
        severity: Warning,
        title: "{member} cannot reach all running members",
        remedy: "Check the network and the firewalls between them.",
    }
    MEMBER_STALLED {
        code: "member-stalled",
        severity: Warning,
        title: "{member} does not keep up, and is not ready",
        remedy: "Check its disk, CPU and network, and see `synod top`.",
    }
    MEMBER_BEHIND {
        code: "member-behind",
        severity: Warning,
        title: "{member} is catching up, and is not ready",
        remedy: "Wait if it has just started. Otherwise check its disk, CPU and network.",
    }
    REPAIRING {
        code: "repairing",
        severity: Warning,
        title: "{member} is repairing damaged data",
        remedy: "Keep the other members running, and check its disk.",
    }
    DISK_SLOW {
        code: "disk-slow",
        severity: Warning,
        title: "The disk of {member} is slow",
        remedy: "Move other programs off that disk, or use a faster one.",
    }
    NETWORK_SLOW {
        code: "network-slow",
        severity: Warning,
        title: "Messages to and from {member} are slow",
        remedy: "Check the network between the members. If they are far apart, raise `election-timeout`.",
    }
    OVERLOADED {
        code: "overloaded",
        severity: Warning,
        title: "{member} is overloaded",
        remedy: "Run `synod top` to find the busiest clients. If there are none, give the member more CPU \
            time.",
    }
    CLOCK_DRIFTING {
        code: "clock-drifting",
        severity: Warning,
        title: "The clock of {member} drifts",
        remedy: "Reads may miss acknowledged writes. Check the time service (NTP) of its machine.",
    }
    LEADER_CHANGING {
        code: "leader-changing",
        severity: Warning,
        title: "The leader of group {group} changes often",
        remedy: "Check the disks and the network, or raise `election-timeout`. The console shows the \
            causes.",
    }
    WRITES_SLOW {
        code: "writes-slow",
        severity: Warning,
        title: "Writes to group {group} are slow",
        remedy: "Run `synod top` to see what the slow requests wait for.",
    }
    REQUESTS_FAILING {
        code: "requests-failing",
        severity: Warning,
        title: "Requests to {member} fail",
        remedy: "Resolve the other findings first. `synod top` shows the affected clients.",
    }
    USERS_STALE {
        code: "users-stale",
        severity: Warning,
        title: "{member} cannot copy the users of the first group",
        remedy: "Check its log, and the quorum of its group.",
    }
    PORT_OPEN {
        code: "port-open",
        severity: Warning,
        title: "{member} is open to everybody who can reach it",
        remedy: "For clients, run `synod auth enable` or require certificates. For peers, use certificates \
            or a shared secret. See docs/how-to/security.md.",
    }
    SHARE_EXHAUSTED {
        code: "share-exhausted",
        severity: Warning,
        title: "A client has used up its share of leases or sessions",
        remedy: "Other clients still get some. Check if this one leaks them, and otherwise raise the limit.",
    }
    MEMBER_SHARE_EXHAUSTED {
        code: "member-share-exhausted",
        severity: Warning,
        title: "A client has used up its share of {member}",
        remedy: "Other clients are still served. Run `synod top` to see what this one does.",
    }
    RECOVERY_UNDECIDED {
        code: "recovery-undecided",
        severity: Warning,
        title: "A recovery has lost the outcome of transactions",
        remedy: "Run `synod group recovery` with the endpoints of group {group}.",
    }
    PARTICIPANTS_INACTIVE {
        code: "participants-inactive",
        severity: Warning,
        title: "This cluster was restored, and calls no participant",
        remedy: "If the old cluster is gone for good, run `synod participant activate`. In a drill, do \
                 nothing.",
    }
    CREDENTIALS_MISSING {
        code: "credentials-missing",
        severity: Warning,
        title: "Participants or health checks need their credentials again",
        remedy: "Backups do not have them. Run `synod participant add` for each participant, with its old \
            name, and register each check again at its member.",
    }
    TRANSACTION_DAMAGED {
        code: "transaction-damaged",
        severity: Warning,
        title: "A manual resolution contradicts a transaction",
        remedy: "Run `synod txn list`, and correct the data of the participant.",
    }
    TRANSACTION_STUCK {
        code: "transaction-stuck",
        severity: Warning,
        title: "A transaction does not end, and holds its locks",
        remedy: "Run `synod txn list --state open` to find the participant that it waits for.",
    }
    SAGA_LIMIT {
        code: "saga-limit",
        severity: Warning,
        title: "New sagas are refused, because too many are open",
        remedy: "Find out what the open ones wait for. Repair the service, approve or cancel them, or raise \
            the limit.",
    }
    SAGA_STUCK {
        code: "saga-stuck",
        severity: Warning,
        title: "Sagas are stuck",
        remedy: "Run `synod saga list --state stuck`. Repair the service and retry the steps, or resolve \
            them.",
    }
    ORDERS_FILLING {
        code: "orders-filling",
        severity: Warning,
        title: "A user's orders have used up most of their room",
        remedy: "At three quarters of the room, that user's new orders are refused. Enlarge the disk or the \
            quota, or give new orders a shorter retention. To remove old ones, read `synod space \
            prune-orders --help`.",
    }
    DISK_FILLING {
        code: "disk-filling",
        severity: Warning,
        title: "The disk of {member} is filling up",
        remedy: "Free some space on its file system, or delete data.",
    }
    QUOTA_NEAR {
        code: "quota-near",
        severity: Warning,
        title: "{member} has used most of its quota",
        remedy: "Delete data, or raise the quota.",
    }
    CERTIFICATE_EXPIRING {
        code: "certificate-expiring",
        severity: Warning,
        title: "A certificate of {member} needs to be replaced",
        remedy: "Replace the file, which needs no restart. See `synod cert --help`.",
    }
    BACKUP_FAILED {
        code: "backup-failed",
        severity: Warning,
        title: "{member} has no recent backup",
        remedy: "Check `backup-dir` and its free space. The log of the member has the reason.",
    }
    REPAIRED {
        code: "repaired",
        severity: Warning,
        title: "{member} has repaired damaged data",
        remedy: "Check its disk and memory, and replace the member if it happens again.",
    }
    MOVES_UNDONE {
        code: "moves-undone",
        severity: Warning,
        title: "Moves of ranges fail repeatedly",
        remedy: "Run `synod group list` and `synod txn list` to see what they wait for.",
    }
    REMOVAL_SLOW {
        code: "removal-slow",
        severity: Warning,
        title: "The removal of group {group} does not end",
        remedy: "Run `synod group list`. Another group needs room for its ranges.",
    }
    MOVE_WAITING {
        code: "move-waiting",
        severity: Info,
        title: "A range cannot leave group {group} yet",
        remedy: "Its clients are not affected. The move is undone after a minute: see `synod group list`.",
    }
    UPGRADE_PENDING {
        code: "upgrade-pending",
        severity: Info,
        title: "The upgrade of group {group} is not finalized",
        remedy: "When all members of all groups run the new release, run `synod upgrade finalize`. Until \
            then, you can roll back.",
    }
    LOOPBACK_ONLY {
        code: "loopback-only",
        severity: Info,
        title: "{member} refuses clients on other machines",
        remedy: "Run `synod auth enable`, or require certificates. See docs/how-to/security.md.",
    }
    LEADERSHIP_DECLINED {
        code: "leadership-declined",
        severity: Info,
        title: "{member} has asked another member to lead",
        remedy: "Check its disk before you move the leadership back.",
    }
    NO_REDUNDANCY {
        code: "no-redundancy",
        severity: Info,
        title: "Group {group} has no redundancy",
        remedy: "Add members with `synod member add`. Three survive the loss of one.",
    }
}
