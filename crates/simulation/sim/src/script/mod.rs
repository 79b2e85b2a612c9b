//! Simulation scripts: a small text format that fully describes a run.
//!
//! A script and the version of this crate determine a run completely. The text is canonical: settings with
//! default values are not printed, so equal scripts print the same text. It is short enough for a URL.
//! `docs/reference/scripts.md` documents the language, and `parse.rs` parses it.

mod api;
pub(crate) mod dice;
mod outage;
pub(crate) mod parse;
mod print;
pub(crate) mod swarm;
mod topology;
pub(crate) mod units;
mod wall_clocks;

use crate::script::units::{Factor, Share, Span};
pub use api::Api;
pub use outage::{Outage, OutageKind};
use std::collections::BTreeSet;
pub use synod_explore::Step;
pub use wall_clocks::WallClocks;

/// Maximum number of members of a cluster, including those that join later.
pub const NODES_MAX: u8 = 15;
/// Maximum length of a run: one day of virtual time.
pub const DURATION_MAX: Span = Span::secs(24 * 3600);
/// Maximum number of `at` lines in a script.
pub const ACTIONS_MAX: usize = 10_000;
/// Maximum number of `step` lines in a script.
pub const STEPS_MAX: usize = 1000;
/// Time between two steps of a schedule in its trace.
pub const STEP: Span = Span::millis(50);
/// Maximum size of a script's text, in bytes.
pub const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// Maximum number of clients.
pub const CLIENTS_MAX: u16 = 1000;
/// Maximum number of keys that the clients share.
pub const KEYS_MAX: u32 = 100_000;
/// Maximum latency, disk delay or stall.
pub const DELAY_MAX: Span = Span::secs(3600);

/// Key that `propose` writes. Protocols without keys use only the value.
pub(crate) const MANUAL_KEY: &str = "hand";

/// A complete description of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    /// Name of the protocol, such as `raft`.
    pub protocol: String,
    /// Number of initial members, from 1 to [`NODES_MAX`]. They are named `n1`, `n2` and so on.
    pub nodes: u8,
    /// Number of groups. Each additional one has `nodes` members, but at most three, and an operator adds it
    /// to the cluster during the run.
    pub groups: u8,
    /// True if there is a second cluster, of the size of an additional group, whose keyspaces take part in
    /// transactions.
    pub has_remote_cluster: bool,
    /// The failure of one group, which must not harm the clients of the others.
    pub outage: Option<Outage>,
    /// Fault of the wall clocks.
    pub wall_clocks: Option<WallClocks>,
    /// Seed of all random choices. Each choice depends on the seed, its place and a counter, so that an
    /// additional line in a script does not change the others.
    pub seed: u64,
    /// Length of the run in virtual time, up to [`DURATION_MAX`].
    pub until: Span,
    /// Transport of the messages between members.
    pub transport: Transport,
    /// Latency of a message.
    pub latency: Delay,
    /// Time until a member notices that a link is cut.
    pub detect: Delay,
    /// Share of messages that are lost.
    pub loss: Share,
    /// Share of messages that arrive twice; needs [`Transport::Datagrams`].
    pub duplicate: Share,
    /// Share of messages that later ones may overtake; needs [`Transport::Datagrams`].
    pub reorder: Share,
    /// Share of messages that are delayed by up to two seconds, while others overtake them; needs
    /// [`Transport::Datagrams`].
    pub late: Share,
    /// Election timeout of the protocol.
    pub election: Span,
    /// Heartbeat interval of the protocol; at most a third of the election timeout.
    pub heartbeat: Span,
    /// Duration of a write with its sync.
    pub disk: Delay,
    /// True if a data directory must prove that it belongs to its member. If false, any process that uses a
    /// member's name is accepted, as in systems that identify members by address alone.
    pub identity: bool,
    /// Enables lease reads. The value is the maximum difference between the rates of two members' clocks.
    pub lease: Option<Share>,
    /// Size of a log segment, in bytes.
    pub segment: u64,
    /// Limits of the protocol.
    pub limits: Limits,
    /// Workload of the clients, if there are any.
    pub clients: Option<Workload>,
    /// Number of clients that hold a lease of one second, renew it a few times and abandon it, up to
    /// [`CLIENTS_MAX`]. They also queue for locks and elections.
    pub leases: u16,
    /// Number of clients with a stream of watches, up to [`CLIENTS_MAX`].
    pub watchers: u16,
    /// Number of clients that read ranges and hashes in parts, up to [`CLIENTS_MAX`].
    pub readers: u16,
    /// Number of users whose permissions an administrator changes, up to [`CLIENTS_MAX`].
    pub users: u16,
    /// The APIs besides etcd's whose clients run too.
    pub apis: BTreeSet<Api>,
    /// Period whose history the automatic compaction keeps, if there is one.
    pub auto_compaction: Option<Span>,
    /// Pause between two comparisons of the replicas, and between two passes that scrub a log. Default
    /// `None`.
    pub verify: Option<Span>,
    /// Number of clients that use ranges, transactions, old revisions and compactions, up to
    /// [`CLIENTS_MAX`]. With them, the other clients write some large values too.
    pub mvcc: u16,
    /// Interval at which the operator takes a backup, recovers a copy of a member, or restores the backup.
    pub drills: Option<Span>,
    /// Liveness requirement, checked after the last fault or repair.
    pub progress: Option<Progress>,
    /// Maximum time for which the run continues after `until`, without faults and load. Within it, a write
    /// must succeed, and all repairs and all work in progress must finish.
    pub settle: Option<Span>,
    /// Timed actions, in order of time.
    pub actions: Vec<Timed>,
    /// Every single step of the run, instead of timed actions and all other settings.
    pub schedule: Option<Schedule>,
}

/// The steps of a bare protocol in one of its proofs, such as a counterexample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// Name of the proof, which determines the members and the invariants.
    pub case: String,
    /// The steps, at most [`STEPS_MAX`].
    pub steps: Vec<Step>,
}

impl Schedule {
    /// Returns the script with nothing but this schedule.
    pub(crate) fn into_script(self, protocol: &str, nodes: u8) -> Script {
        let until = Span((self.steps.len() as u64 + 1) * STEP.0);
        Script { protocol: protocol.into(), nodes, until, schedule: Some(self), ..Script::default() }
    }
}

impl Default for Script {
    fn default() -> Self {
        Script {
            protocol: "raft".into(),
            nodes: 5,
            groups: 1,
            has_remote_cluster: false,
            outage: None,
            wall_clocks: None,
            seed: 1,
            until: Span::secs(10),
            transport: Transport::Streams,
            latency: Delay::Uniform(Span::millis(1), Span::millis(5)),
            detect: Delay::Uniform(Span::millis(50), Span::millis(150)),
            loss: Share(0),
            duplicate: Share(0),
            reorder: Share(0),
            late: Share(0),
            election: Span::millis(200),
            heartbeat: Span::millis(50),
            disk: Delay::Uniform(Span(500_000), Span::millis(2)),
            identity: true,
            lease: None,
            segment: 256 << 10,
            limits: Limits::default(),
            clients: None,
            leases: 0,
            watchers: 0,
            readers: 0,
            users: 0,
            apis: BTreeSet::new(),
            auto_compaction: None,
            verify: None,
            mvcc: 0,
            drills: None,
            progress: None,
            settle: None,
            actions: Vec::new(),
            schedule: None,
        }
    }
}

/// Protocol limits that a script may lower, so that a small run reaches states that a real cluster reaches
/// only under heavy load.
/// `synod_protocols::log::LogLimits` documents each limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum payload of one message of entries, in bytes. With 1, every entry is sent on its own.
    pub message_bytes: u32,
    /// Maximum number of unacknowledged messages of entries to one peer.
    pub window: u32,
    /// Payload of committed entries at the log's end that are kept in memory, in bytes.
    pub tail_bytes: u32,
    /// α of Multi-Paxos: the maximum number of positions proposed beyond the last chosen one. A membership
    /// change takes effect after the same number of positions.
    pub alpha: u32,
    /// Maximum size of one write to the log, and of one part of a snapshot, in bytes. Larger changes of the
    /// state are committed before the next entry.
    pub part_bytes: u32,
    /// Maximum size of all memtables of a state, in bytes.
    pub buffer_bytes: u32,
}

impl Default for Limits {
    fn default() -> Self {
        // α is small, so that a membership change takes effect within a short run.
        Limits {
            message_bytes: 512 << 10,
            window: 64,
            tail_bytes: 16 << 20,
            alpha: 16,
            part_bytes: 256 << 10,
            buffer_bytes: 256 << 20,
        }
    }
}

/// Transport of the messages between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Connections like those of TCP: within one, messages arrive once and in order. Losing a message also
    /// breaks the connection and loses the messages sent after it.
    Streams,
    /// Independent messages: each may be lost, duplicated or overtaken. This is weaker than what
    /// [`synod_protocols::Process`] requires, so only some protocols support it.
    Datagrams,
}

/// Distribution of a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// A constant delay.
    Fixed(Span),
    /// Uniform between two bounds.
    Uniform(Span, Span),
    /// Log-normal: half of the delays are below the median, and two thirds lie between the median divided by
    /// the factor and the median times the factor. At most [`DELAY_MAX`].
    LogNormal {
        /// Median of the delay.
        median: Span,
        /// Factor of one standard deviation, from 1 to 100.
        factor: Factor,
    },
}

/// Workload of the clients. Each sends a request, waits for the response or a timeout, pauses, and repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Number of clients, from 1 to [`CLIENTS_MAX`].
    pub clients: u16,
    /// Minimum time between the starts of two operations of one client, varied at random by up to half.
    pub every: Span,
    /// Number of keys that the clients share, from 1 to [`KEYS_MAX`].
    pub keys: u32,
    /// Mix of operations.
    pub mix: Mix,
}

/// Relative frequencies of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mix {
    /// Writes of one key.
    pub put: u32,
    /// Linearizable reads of one key.
    pub get: u32,
    /// Compare-and-set of one key, as a transaction.
    pub cas: u32,
    /// Deletions of one key.
    pub delete: u32,
}

impl Default for Mix {
    fn default() -> Self {
        Mix { put: 5, get: 4, cas: 1, delete: 0 }
    }
}

impl Mix {
    /// Returns the sum of the frequencies.
    pub fn total(self) -> u64 {
        [self.put, self.get, self.cas, self.delete].iter().map(|&n| u64::from(n)).sum()
    }
}

/// Liveness requirement: after the last fault or repair in the script, a write must succeed within a number
/// of election timeouts.
/// At the end of the run, all running members, including learners, must have applied everything that was
/// committed when that write succeeded. Members cut off from the leader are exempt. An added member that
/// started later has the same number of election timeouts from its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Maximum number of election timeouts.
    pub elections: u32,
}

/// An action and its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timed {
    /// Virtual time since the start of the run.
    pub at: Span,
    /// Action to perform.
    pub action: Action,
}

impl Timed {
    /// Sorts actions by time. Those of the same time keep their order.
    pub(crate) fn sort(actions: &mut [Timed]) {
        actions.sort_by_key(|timed| timed.at);
    }
}

/// A member's number, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member(pub u8);

/// Member or members that an action applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// One member.
    Node(Member),
    /// Leader when the action is executed. If several members believe that they lead, the one in the highest
    /// epoch.
    Leader,
    /// Random member that is up and does not lead.
    Follower,
    /// All members.
    All,
}

/// An action of a script: a fault, a repair, a membership change or a client operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Crashes the member. What its disk has not synced may be lost.
    Crash(Target),
    /// Starts a member that is down, with the data on its disk.
    Restart(Target),
    /// Suspends the member's process; it keeps its memory.
    Pause(Target),
    /// Resumes a paused member. It then receives the messages that arrived meanwhile.
    Resume(Target),
    /// Cuts the link from the first member to the second, and back unless [`OneWay::Yes`].
    Cut(Member, Member, OneWay),
    /// Heals a link that was cut.
    Heal(Member, Member, OneWay),
    /// Heals all links.
    HealAll,
    /// Cuts all links between different groups. A member in no group is isolated.
    Partition(Vec<Vec<Member>>),
    /// Cuts all links of the member, in both directions.
    Isolate(Target),
    /// Creates a partial partition by name.
    Topology(Topology),
    /// Injects a clock fault.
    Clock(Target, ClockFault),
    /// Injects a disk fault.
    Disk(Target, DiskAction),
    /// Changes the network for all members.
    Network(NetworkChange),
    /// Requests a membership change or a leadership transfer. The operator performs them one by one and
    /// retries while they are still possible.
    Operator(OperatorChange),
    /// Runs one client operation, on the given member if any.
    Client(Option<Member>, HandOperation),
    /// Fires the member's timer now: its clock jumps ahead to its next deadline.
    Timeout(Target),
    /// Starts a second process on a copy of the member's files. It takes over the member's connections.
    Twin(Target),
    /// Moves the connections to the other of two processes with the same identity.
    Swap(Target),
    /// Drops a message in flight, given by its number.
    Lose(u64),
    /// Delays a message in flight by this time.
    Delay(u64, Span),
    /// Holds back the messages that are sent on a link from now on.
    Hold {
        /// Sender.
        from: Member,
        /// Receiver.
        to: Member,
        /// Time for which each message is held.
        by: Span,
        /// Time after which new messages are no longer held.
        during: Span,
    },
    /// Duplicates a message in flight.
    Duplicate(u64),
    /// Ends all faults: heals links, restarts and resumes members, and repairs disks and clocks.
    Recover,
}

/// Direction of a cut or heal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OneWay {
    /// Both directions.
    No,
    /// Only from the first member to the second.
    Yes,
}

/// Partial partitions that are known to stop some protocols (Ng, Haridi and Carbone, "Omni-Paxos",
/// EuroSys'23).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// Every member reaches only this one, so only this one can reach a quorum.
    QuorumLoss(Member),
    /// The leader is isolated, and every other member reaches only this one. If this member leads, the next
    /// one takes its place, because otherwise no member could reach a quorum.
    Constrained(Member),
    /// The leader reaches only this member, which reaches all others. If this member leads, the next one
    /// takes its place.
    Bridge(Member),
    /// Each member reaches only the members numbered directly before and after it.
    Chained,
}

/// A clock fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockFault {
    /// Sets the clock's rate, from 0.1 to 10.
    Rate(Factor),
    /// Jumps ahead, as after a suspension. A monotonic clock never jumps back.
    Jump(Span),
}

/// A disk fault, or its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskAction {
    /// Delays the current or next write by this time.
    Stall(Span),
    /// The disk is full: there is no space for new segments.
    Full,
    /// The member is short of space and raises its alarm, but can still write. Only in the cluster world.
    Low,
    /// Ends all faults of the disk. Lost data stays lost.
    Clear,
    /// The next crash loses every unsynced write. Otherwise the seed decides which survive.
    LoseUnsynced,
    /// The next crash kills only the process. Its unsynced writes stay readable, and a later crash may still
    /// lose them.
    KeepUnsynced,
    /// The next crash tears an unsynced sector: only a part of it is written.
    Tear,
    /// Flips one bit in data older than the last synced write. Corruption in newer data cannot be
    /// distinguished from a write that a crash interrupted, in any format.
    Rot,
    /// The next sync fails, and the member stops.
    Fail,
    /// Syncs report success but keep nothing, until `clear`. No protocol tolerates this on a quorum.
    Lie,
    /// Deletes all files. Stops the member first if it is running.
    Wipe,
    /// Copies the member's files for a later `restore`.
    Copy,
    /// Replaces the files by the copy, like a restore from a backup. Stops the member first if it is running.
    Restore,
    /// Overwrites up to a quarter of the log with zeros, at its end. Only peers can detect that. Stops the
    /// member first if it is running.
    Cut,
    /// Shortens or deletes the last file of the log. The member detects that itself. Stops the member first
    /// if it is running.
    Truncate,
    /// A fault of the state's files. Only in the cluster world.
    State(StateFault),
}

/// A fault of a member's stored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateFault {
    /// Makes a few pairs unreadable. No two members lose the same pair.
    Damage,
    /// Makes all pairs unreadable.
    Loss,
    /// Adds a pair that no client reads, with valid checksums in the storage. A comparison finds it.
    Divergence,
    /// Adds such a pair where the running checksum does not show it either, like the result of a command that
    /// was applied wrongly. Only a majority can tell which state is right.
    Miswrite,
    /// Lets one of the next syncs fail, so the member stops. It loses no data that was synced.
    FailedSync,
}

/// A change of the network for all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkChange {
    /// As [`Script::latency`].
    Latency(Delay),
    /// As [`Script::loss`].
    Loss(Share),
    /// As [`Script::duplicate`].
    Duplicate(Share),
    /// As [`Script::reorder`].
    Reorder(Share),
    /// As [`Script::late`].
    Late(Share),
}

/// A membership change or a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorChange {
    /// Adds a new machine with an empty disk. It receives the log and becomes a voter once it has caught up,
    /// unless it is to stay a learner.
    /// Member numbers are never reused: the next one follows the highest ever used.
    Add {
        /// The new member.
        member: Member,
        /// True if the member stays a learner until it is promoted.
        learner: bool,
        /// Its group, counted from 0. The remote cluster follows the last group.
        group: u8,
    },
    /// Makes a learner a voter once it has caught up.
    Promote(Member),
    /// Removes the member from the cluster. Its machine keeps running.
    Remove(Member),
    /// Transfers leadership to this member, or to the most suitable one.
    TransferLeadership(Option<Member>),
}

/// A single client operation in a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandOperation {
    /// Writes a value to a key.
    Put(String, String),
    /// Reads a key.
    Get(String),
    /// Deletes a key.
    Delete(String),
}

impl Script {
    /// Returns the interval in which a write must succeed, if the script requires progress. It begins with
    /// the last action that is not a client operation.
    pub fn progress_window(&self) -> Option<(Span, Span)> {
        let Progress { elections } = self.progress?;
        let last = self.actions.iter().rev().find(|timed| !matches!(timed.action, Action::Client(..)));
        let from = last.map_or(Span(0), |timed| timed.at);
        Some((from, Span(from.0.saturating_add(u64::from(elections) * self.election.0))))
    }

    /// Returns the time of the last `recover`, or else the end of the run.
    pub(crate) fn faults_end(&self) -> Span {
        self.actions
            .iter()
            .rfind(|timed| timed.action == Action::Recover)
            .map_or(self.until, |timed| timed.at)
    }

    /// Returns the script with [`Api::Recovery`] instead of all other clients, and with several groups.
    #[must_use]
    pub fn for_recovery(self) -> Script {
        Script {
            apis: [Api::Recovery].into(),
            groups: self.groups.max(2),
            clients: None,
            mvcc: 0,
            leases: 0,
            watchers: 0,
            readers: 0,
            users: 0,
            drills: None,
            outage: None,
            progress: None,
            ..self
        }
    }

    /// Returns the script with [`Api::Adversary`] and the default settings, without faults and other clients.
    pub(crate) fn for_adversary(&self) -> Script {
        let &Script { nodes, seed, until, settle, .. } = self;
        let apis = [Api::Adversary].into();
        Script { protocol: self.protocol.clone(), nodes, seed, until, settle, apis, ..Script::default() }
    }

    /// True if only the adversary can delay a client.
    pub(crate) fn is_for_adversary(&self) -> bool {
        *self == self.for_adversary()
    }

    /// Returns the time by which the operator has usually set up groups and keyspaces.
    pub(crate) fn setup_end(&self) -> Span {
        Span(self.until.0 / 5).min(Span::secs(2))
    }

    /// True if the members compare their wall clocks.
    pub(crate) fn checks_wall_clocks(&self) -> bool {
        self.has_keyspaces() || self.wall_clocks.is_some()
    }

    /// True if the checks need every change of the etcd store.
    pub(crate) fn needs_all_changes(&self) -> bool {
        [self.watchers, self.leases, self.readers, self.users] != [0; 4]
    }

    /// True if a workload may crash members at moments of its choice, because the script crashes some too.
    pub(crate) fn has_crashes(&self) -> bool {
        self.actions.iter().any(|timed| matches!(timed.action, Action::Crash(_)))
    }

    /// True if clients use keyspaces.
    pub(crate) fn has_keyspaces(&self) -> bool {
        self.groups > 1 || self.apis.contains(&Api::Keyspaces) || self.apis.contains(&Api::Database)
    }
}
