//! The alarm of a member with too little free disk space.
//!
//! The member measures its free space, and reports in the log when it is too little and when there is enough
//! again. [`must_refuse_writes`] decides what follows from the alarms. Between two measurements, a fast
//! client could fill the disk. With little space left, a member therefore looks before each write. While the
//! alarm is raised, the member also keeps reclaiming the space of deleted keys. Otherwise nothing would,
//! because there are no new writes.
//!
//! The same measurement raises the lasting alarm of a member whose state exceeds a quota: of its size, or of
//! the memory of its indexes.

use super::{Completion, Effect, execute};
use crate::Machine;
use crate::alarms::Command;
use crate::member::members::is_learner;
use crate::member::{self, Context, Job, Notice, SpaceLimit};
use std::collections::BTreeSet;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};
use synod_replica::disk_space::{DiskSpace, Reserve, must_refuse_writes};
use synod_replica::{Replica, Request};

/// Interval between two measurements.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two measurements while there is less than twice the space that is needed.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Number of intervals for which a member with an alarm reclaims space after it has removed old versions. The
/// storage engine merges its tables only after several runs.
const RECLAIM_INTERVALS: u32 = 20;
/// Size of changes that are always worth storing to reclaim space, in bytes.
const RECLAIM_BYTES: u64 = 256 << 10;

/// Limits of a member's disk and state.
#[derive(Clone, Copy, Debug)]
pub struct DiskLimits {
    /// Space that must stay free.
    pub reserve: Reserve,
    /// Maximum size of the state in bytes, or 0 for none.
    pub quota: u64,
    /// Maximum memory of the state's index in bytes, or 0 for none.
    pub index_quota: u64,
}

/// A measurement of the disk and the state. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measurement {
    /// Free and needed space.
    pub space: DiskSpace,
    /// Size of the state.
    pub state_bytes: u64,
    /// Memory of its index.
    pub index_bytes: u64,
    /// Size of its memtables.
    pub memory_bytes: u64,
    /// Size of the changes that are not being stored yet.
    pub unstored_bytes: u64,
}

/// The disk at its last measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    /// The measurement.
    pub measured: Measurement,
    /// True if this member has too little free space.
    pub is_low: bool,
    /// True if there is less than twice the space that is needed.
    is_near: bool,
    /// True from too large an index until the end of its alarm. A merge may shrink it meanwhile.
    had_large_index: bool,
}

pub(super) struct DiskMonitor {
    limits: DiskLimits,
    due: Time,
    measurement: Option<Ticket>,
    /// Number of commands about alarms that are on their way into the log.
    proposals: usize,
    /// Remaining intervals in which space is reclaimed.
    reclaims: u32,
}

/// Returns the limit that refuses additional data now, if any.
pub(in crate::member) fn space_limit(cx: &Context<'_>) -> Option<SpaceLimit> {
    let disk = &cx.services.maintenance.disk;
    let has_become_low =
        |limits: DiskLimits| cx.env.disk_space(cx.state(), &disk.measured).is_low(limits.reserve, false);
    let is_low = disk.is_low || disk.is_near && cx.config.maintenance.disk.is_some_and(has_become_low);
    disk.reached_limit(cx.config.id, is_low, cx.replica)
}

impl Disk {
    /// True unless storing the state could fail for lack of space, which would stop the member.
    pub(super) fn can_store(&self) -> bool {
        self.measured.space.free >= self.measured.space.needed
    }

    /// A lasting alarm does not record its cause, so it counts for the quota unless this member's own index
    /// was too large.
    pub(super) fn reached_limit(
        &self,
        own: NodeId,
        is_low: bool,
        replica: &Replica<Machine>,
    ) -> Option<SpaceLimit> {
        if !replica.machine().lasting_alarms().is_empty() {
            return Some(if self.had_large_index { SpaceLimit::IndexQuota } else { SpaceLimit::Quota });
        }
        let alarms = replica.machine().alarms();
        if !is_low && alarms.is_empty() {
            return None;
        }
        let members = replica.process().members();
        let voters = members.iter().filter(|member| !is_learner(member.part)).map(|member| member.id);
        must_refuse_writes(voters, |id| if id == own { is_low } else { alarms.contains(&id) })
            .then_some(SpaceLimit::DiskReserve)
    }
}

impl Job for DiskMonitor {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Ignore errors: the next measurement tries again.
        while cx.next_reply().is_some() {
            self.proposals -= 1;
        }
        loop {
            ready!(cx.until(self.due));
            // If the directory cannot be read, writing the log will report it.
            if let Completion::Measured(Some(measured)) =
                ready!(execute(cx, &mut self.measurement, Effect::MeasureDisk))
            {
                self.on_measured(cx, measured);
            }
            self.due = cx.now + if cx.services.maintenance.disk.is_near { INTERVAL_MIN } else { INTERVAL };
        }
    }

    /// A repair needs space too.
    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

impl DiskMonitor {
    pub(super) fn new(limits: DiskLimits) -> DiskMonitor {
        DiskMonitor { limits, due: Time::ZERO, measurement: None, proposals: 0, reclaims: 0 }
    }

    fn on_measured(&mut self, cx: &mut Context<'_>, measured: Measurement) {
        let DiskLimits { reserve, index_quota, .. } = self.limits;
        let before = cx.services.maintenance.disk;
        let has_alarm = cx.state().lasting_alarms().contains(&cx.config.id);
        let disk = Disk {
            measured,
            is_low: measured.space.is_low(reserve, before.is_low),
            is_near: measured.space.free / 2 < measured.space.limit(reserve),
            had_large_index: measured.index_bytes > index_quota
                || before.had_large_index && (has_alarm || self.proposals > 0),
        };
        cx.services.maintenance.disk = disk;
        cx.services.maintenance.follow(cx.config.id, cx.replica);
        cx.replica.set_short_of_space(disk.is_near);
        if disk.is_low != before.is_low {
            cx.notify(describe(&disk, reserve));
        }
        if !cx.is_trusted() {
            return;
        }

        let exceeded = self.exceeded_quota(&measured);
        let repeats = self.maybe_reclaim(cx, &disk, exceeded.as_ref());
        if self.proposals > 0 {
            return;
        }
        let members: Vec<NodeId> = cx.replica.process().members().iter().map(|member| member.id).collect();
        let mut commands = changes(cx.state().alarms(), &members, cx.config.id, disk.is_low, repeats);
        if let Some(Quota { subject, option, used, bytes }) = exceeded.filter(|_| !has_alarm) {
            cx.notify(Notice::Warning(format!(
                "{subject} has {used} bytes, but its quota is {bytes}. The cluster refuses writes. Delete \
                 some keys, compact and defragment, or raise {option}. Then run `etcdctl alarm disarm`"
            )));
            commands.insert(0, Command::LastingAlarm { member: cx.config.id, is_raised: true });
        }
        self.proposals = commands.len();
        for command in commands {
            cx.submit(Request::Command(command.to_log()));
        }
    }

    fn exceeded_quota(&self, measured: &Measurement) -> Option<Quota> {
        let state = Quota {
            subject: "the state",
            option: SpaceLimit::Quota.name(),
            used: measured.state_bytes,
            bytes: self.limits.quota,
        };
        let index = Quota {
            subject: "the state's index in memory",
            option: SpaceLimit::IndexQuota.name(),
            used: measured.index_bytes,
            bytes: self.limits.index_quota,
        };
        [state, index].into_iter().find(|quota| quota.bytes > 0 && quota.used > quota.bytes)
    }

    /// Returns true if space is reclaimed in this interval.
    fn maybe_reclaim(&mut self, cx: &mut Context<'_>, disk: &Disk, exceeded: Option<&Quota>) -> bool {
        // For a small quota, less is worth storing.
        let worth = exceeded.map_or(RECLAIM_BYTES, |quota| RECLAIM_BYTES.min(quota.bytes / 8));
        if !(disk.is_low || exceeded.is_some()) || !disk.can_store() {
            self.reclaims = 0;
        } else if cx.state().is_sweeping() || disk.measured.unstored_bytes > worth {
            self.reclaims = RECLAIM_INTERVALS;
        }
        let Some(left) = self.reclaims.checked_sub(1) else { return false };
        self.reclaims = left;
        cx.emit(member::Effect::Maintenance(Effect::Reclaim));
        true
    }
}

struct Quota {
    subject: &'static str,
    option: &'static str,
    used: u64,
    bytes: u64,
}

fn describe(disk: &Disk, reserve: Reserve) -> Notice {
    let free = disk.measured.space.free >> 20;
    let limit = disk.measured.space.limit(reserve) >> 20;
    match disk.is_low {
        true => Notice::Warning(format!(
            "the disk is almost full: {free} MiB are free, but {limit} MiB are needed. The cluster refuses \
             writes unless a majority of its members has more. Free some space, or delete keys and compact"
        )),
        false => Notice::Info(format!("the disk has free space again: {free} MiB")),
    }
}

/// Returns the changes of the alarms that a member has to make. To reclaim space, it repeats its own alarm.
fn changes(
    alarms: &BTreeSet<NodeId>,
    members: &[NodeId],
    me: NodeId,
    is_low: bool,
    repeats: bool,
) -> Vec<Command> {
    let is_changed = is_low != alarms.contains(&me);
    let mut changes =
        Vec::from_iter((repeats || is_changed).then_some(Command::Alarm { member: me, is_raised: is_low }));
    if members.contains(&me) {
        let removed = alarms.iter().filter(|member| !members.contains(member));
        changes.extend(removed.map(|member| Command::Alarm { member: *member, is_raised: false }));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_reports_changes_of_its_own_alarm_and_clears_those_of_removed_members() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let alarm = |member, is_raised| Command::Alarm { member: NodeId(member), is_raised };
        let members = [1, 2, 3].map(NodeId);
        let told =
            |alarms: &[u64], is_low, repeats| changes(&ids(alarms), &members, NodeId(1), is_low, repeats);
        assert!(told(&[2], false, false).is_empty() && told(&[1], true, false).is_empty());
        assert_eq!(told(&[2], true, false), [alarm(1, true)]);
        assert_eq!(told(&[1], true, true), [alarm(1, true)]);
        assert_eq!(told(&[1, 7], false, false), [alarm(1, false), alarm(7, false)]);
    }
}
