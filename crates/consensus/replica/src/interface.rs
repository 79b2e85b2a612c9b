//! Types that a replica and its host exchange.

pub use crate::types::{ClientError, ClusterId, LeaseTime, ModelId, WallTime};

use crate::changes::Change;
use crate::disk::{DiskCommand, DiskFault, DiskReply};
use crate::incarnations::{DataLoss, Introduction};
use crate::integrity::IntegrityEvent;
use crate::machine::{PersistError, StateMachine};
use crate::peer::PeerMessage;
use crate::versions::Versions;
use bytes::Bytes;
use std::fmt;
use std::time::Duration;
use synod_protocols::log::{
    Committed, Epoch, Index, Lease, LogLimits, LogStatus, Member, Role, SnapshotPoint, Ticket, Timing,
};
use synod_protocols::{Incarnation, LinkSession, NodeId};

/// Start mode of a member. It decides how an empty log is treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// The member bootstraps the cluster, together with the other initial members.
    Found,
    /// The member joins an existing cluster.
    Join,
    /// The member has started before. An empty log is a lost log, and the start is refused.
    Existing,
    /// The member's state was recovered from a lost cluster, see [`salvage`](crate::salvage). Its log begins
    /// anew.
    Salvaged,
    /// A peer proved that the data directory lost data. The member never starts again.
    Refused,
}

/// Configuration of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// This member.
    pub id: NodeId,
    /// Initial members, this one included.
    pub members: Vec<NodeId>,
    /// Start mode.
    pub bootstrap: Bootstrap,
    /// Timeouts of the protocol.
    pub timing: Timing,
    /// Limits of the protocol.
    pub log: LogLimits,
    /// Priority in elections, see [`LogConfig::priority`](synod_protocols::log::LogConfig::priority).
    pub priority: u8,
    /// Lease for reads, if enabled. All members must have the same setting.
    pub lease: Option<Lease>,
    /// Limits of the replica.
    pub limits: ReplicaLimits,
    /// Seed of this start's random numbers.
    pub seed: u64,
    /// Random value that distinguishes this start from one on a copy of the directory. Never derive it from a
    /// configured seed.
    pub nonce: u64,
    /// Random [salt](crate::frame) for a new log. An existing log keeps its own. Clients must not be able to
    /// predict it.
    pub salt: u64,
}

/// Limits of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLimits {
    /// Maximum time that a client waits before it gets [`ClientError::Timeout`]. Default 5 s.
    pub request_timeout: Duration,
    /// Maximum number of waiting requests. Further clients get [`ClientError::Busy`]. Default 65,536.
    pub requests_max: usize,
    /// Maximum bytes of waiting commands. Further clients get [`ClientError::Busy`]. A single command may
    /// exceed it. Default 64 MiB.
    pub request_bytes_max: usize,
    /// Maximum bytes of replies between two calls of [`Replica::flush`](crate::Replica::flush). Further reads
    /// get [`ClientError::Busy`]. Further commands with a large response get [`ClientError::Timeout`],
    /// although they are applied. Default 256 MiB.
    pub reply_bytes_max: usize,
    /// Maximum size of one command in bytes. A larger one gets [`ClientError::TooLarge`]. Default 4 MiB.
    pub command_bytes_max: usize,
    /// Maximum estimated memory of one command that expires leases, in bytes. Default 512 MiB.
    pub deletion_bytes_max: u64,
    /// Size of the state machine's changes above which they are committed before the next entry is applied,
    /// in bytes. Default 32 MiB.
    pub commit_bytes_max: usize,
    /// Size of one log segment in bytes. A larger batch gets a segment of its own size. Default 64 MiB.
    pub segment_bytes: u64,
    /// Maximum bytes of one disk write. The rest waits for the next write. Default 2.5 MiB: a little more
    /// than half of what a leader sends without an answer. So a follower writes one half while the other
    /// arrives, and no small rest needs a third write.
    pub batch_bytes_max: usize,
    /// Approximate bytes of a snapshot in one message. A larger single item is sent alone. Default 256 KiB.
    pub snapshot_part_bytes: usize,
    /// Pause between two [comparisons](crate::comparison) of the replicas that this member begins as the
    /// leader. Default `None`: only on request.
    pub compare_interval: Option<Duration>,
    /// Maximum rate at which scrubbing reads the log, in bytes per second. Default 16 MiB.
    pub scrub_bytes_per_second: u64,
    /// Pause before each scrubbing pass. With `None`, the default, passes run only on request.
    pub scrub_interval: Option<Duration>,
    /// Supported versions of the formats that members share. Default [`Versions::SUPPORTED`]. Only tests and
    /// the simulator set other ones.
    pub versions: Versions,
}

impl Default for ReplicaLimits {
    fn default() -> Self {
        ReplicaLimits {
            request_timeout: Duration::from_secs(5),
            requests_max: 65_536,
            request_bytes_max: 64 << 20,
            reply_bytes_max: 256 << 20,
            command_bytes_max: 4 << 20,
            deletion_bytes_max: 512 << 20,
            commit_bytes_max: 32 << 20,
            segment_bytes: 64 << 20,
            batch_bytes_max: 5 << 19,
            snapshot_part_bytes: 256 << 10,
            compare_interval: None,
            scrub_bytes_per_second: 16 << 20,
            scrub_interval: None,
            versions: Versions::SUPPORTED,
        }
    }
}

/// Reason why a member cannot start. The message says what to do.
#[derive(Debug)]
pub enum StartError {
    /// The log belongs to another cluster or member, or has another protocol or format.
    Foreign {
        /// Expected and actual value.
        what: String,
    },
    /// The log is empty although the member has started before.
    Blank,
    /// At an earlier start, a peer proved that the data directory lost data.
    Refused,
    /// Records that may have been acknowledged are unreadable, and the member cannot continue without them.
    Damaged {
        /// Location and kind of the damage.
        what: String,
    },
    /// The disk failed.
    Disk(DiskFault),
    /// The state machine's storage failed, or contradicts the log.
    Machine(String),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Foreign { what } | StartError::Damaged { what } | StartError::Machine(what) => {
                f.write_str(what)
            }
            StartError::Blank => f.write_str(
                "the log is empty, although this member has started before: its data was lost. Replace the \
                 member",
            ),
            StartError::Refused => {
                f.write_str("a peer has proved that this data directory lost data. Replace the member")
            }
            StartError::Disk(fault) => write!(f, "the log cannot be recovered: {fault}"),
        }
    }
}

impl std::error::Error for StartError {}

/// An event that the host passes to a replica.
#[derive(Debug)]
pub enum Input<S: StateMachine> {
    /// A peer's introduction, the first message of each connection. Messages from a peer whose introduction
    /// was not accepted are dropped.
    Introduced {
        /// The peer, as authenticated by the host.
        peer: NodeId,
        /// The peer's introduction.
        introduction: Introduction,
    },
    /// A message from a peer.
    Peer {
        /// The sender, as authenticated by the host.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// A connection to a peer was established.
    LinkUp {
        /// The peer.
        peer: NodeId,
        /// Number of the connection, larger than all earlier ones.
        session: LinkSession,
    },
    /// The connection to a peer was lost.
    LinkDown {
        /// The peer.
        peer: NodeId,
    },
    /// A client's request.
    Client {
        /// Returned with the reply. Unique within one incarnation.
        ticket: Ticket,
        /// The request.
        request: Request<S::Query>,
    },
    /// A reply from the disk.
    Disk(DiskReply),
    /// The state machine has made durable what [`Outbox::persists`] requested, or has failed.
    Persisted {
        /// Ticket of the request.
        ticket: Ticket,
        /// The error, if the state machine failed. The member then stops.
        result: Result<(), PersistError>,
    },
    /// A long step has ended. This must be the first input after it.
    Resumed {
        /// Result of [`LongSteps::begin_turn`](crate::long_steps::LongSteps::begin_turn).
        after: Duration,
    },
    /// The time of the host's [`Clock`](crate::clock::Clock). The replica extrapolates it until the next one.
    /// While it leads, it writes the time into each command, see [`StateMachine::apply`]. Before the first
    /// reading, that is 0.
    WallClock(WallTime),
    /// The replica's deadline has passed.
    Timeout,
}

/// A client's request.
#[derive(Clone, Debug)]
pub enum Request<Q> {
    /// Apply this command once.
    Command(Bytes),
    /// Same as `Command`, but it times out only while it can be withdrawn. Once it was sent, the reply waits
    /// for its outcome, so the caller needs a deadline of its own.
    UntimedCommand(Bytes),
    /// Linearizable read: it sees every write that was acknowledged before the read began.
    Read(Q),
    /// Read from this member's own state, which may be stale.
    LocalRead(Q),
    /// Membership change or leadership transfer. It is forwarded to the leader and answered by
    /// [`Outcome::Changed`] when complete.
    Change(Change),
    /// The members as this member knows them. Answered by [`Outcome::Changed`] at once.
    Members,
    /// Renews a lease, or returns only its time. It is forwarded to the leader, and answered by
    /// [`Outcome::Lease`] once a quorum has confirmed the leader.
    Lease {
        /// Data model of the lease.
        model: ModelId,
        /// Id of the lease.
        lease: i64,
        /// True to renew the lease.
        renews: bool,
    },
}

impl<Q> Request<Q> {
    /// Returns the command, if the request has one.
    pub fn command(&self) -> Option<&Bytes> {
        match self {
            Request::Command(command) | Request::UntimedCommand(command) => Some(command),
            _ => None,
        }
    }
}

/// Reply to a client's request.
#[derive(Debug)]
pub struct Reply<S: StateMachine> {
    /// Ticket of the request.
    pub ticket: Ticket,
    /// The outcome.
    pub outcome: Outcome<S>,
}

/// Outcome of a request.
#[derive(Debug)]
pub enum Outcome<S: StateMachine> {
    /// The command was committed and applied.
    Applied {
        /// Index of the command's log entry.
        index: Index,
        /// The state machine's response.
        response: S::Response,
    },
    /// The read was served.
    Answered {
        /// Index of the last applied entry.
        index: Index,
        /// The state machine's answer.
        answer: S::Answer,
    },
    /// The membership change or leadership transfer is complete.
    Changed {
        /// Id of the added member; 0 if none was added.
        added: NodeId,
        /// The members, as the leader knows them.
        members: Vec<Member>,
    },
    /// Time of the lease, or `None` if there is no such lease.
    Lease(Option<LeaseTime>),
    /// The request failed, or its outcome is unknown.
    Failed(ClientError),
}

/// A notification for logs, checkers and the status page.
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    /// This member's role, or the leader that it knows, has changed.
    Role {
        /// The role.
        role: Role,
        /// The epoch.
        epoch: Epoch,
        /// The known leader.
        leader: Option<NodeId>,
    },
    /// Entries were committed, and applied unless the state is under repair. Each is reported at most once.
    Committed(Committed),
    /// The current members: keep connections with them. A later notice may revert the change.
    Members(Vec<Member>),
    /// A snapshot from a peer replaced the state.
    Installed {
        /// The peer.
        from: NodeId,
        /// The log position that the snapshot covers.
        point: SnapshotPoint,
    },
    /// A snapshot or a part of it was rejected, and is fetched again.
    SnapshotRefused {
        /// The sender.
        from: NodeId,
        /// The reason.
        why: String,
    },
    /// A peer's data directory lost data that the peer had promised to keep. The host tells the peer, which
    /// must stop.
    Distrusted {
        /// The peer.
        peer: NodeId,
        /// The proof.
        why: DataLoss,
    },
    /// Records that may have been acknowledged are unreadable. The text gives the location and the proof. The
    /// protocol repairs what it can, and abstains until then.
    Damaged(String),
    /// The state was found damaged or was repaired, or the alarm `CORRUPT` has changed.
    Integrity(IntegrityEvent),
    /// The log is damaged, but the member has the contents in memory or in its state. It keeps its role, and
    /// replaces the damaged segments. The text gives the location.
    LogDamaged(String),
    /// All damaged segments are removed, after [`Notice::Damaged`] or [`Notice::LogDamaged`].
    LogRepaired,
    /// The disk is full. Clients are refused until it has space.
    DiskFull,
    /// The disk has space again.
    DiskCleared,
    /// A fatal error: the host must stop the member.
    Fatal(String),
}

/// Effects that a replica requests. After each flush, hosts carry them out in the order of the fields and
/// clear them.
#[derive(Debug)]
pub struct Outbox<S: StateMachine> {
    /// Disk commands, in order. Each is answered by [`Input::Disk`].
    pub disk: Vec<DiskCommand>,
    /// Tickets of persists that the state machine has begun. Each is answered by [`Input::Persisted`].
    pub persists: Vec<Ticket>,
    /// Messages to peers, in order for each peer. Messages to a peer without a connection are dropped.
    pub sends: Vec<PeerSend>,
    /// Replies to clients.
    pub replies: Vec<Reply<S>>,
    /// Notifications for checkers, the status page and the log.
    pub notices: Vec<Notice>,
}

/// A message to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerSend {
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: PeerMessage,
    /// True if the message may be sent before earlier records are durable. The protocol guarantees that it
    /// stays true even if those records are lost.
    pub early: bool,
}

impl<S: StateMachine> Outbox<S> {
    /// Sends a message that does not wait for records.
    pub(crate) fn send(&mut self, to: NodeId, message: PeerMessage) {
        self.sends.push(PeerSend { to, message, early: false });
    }
}

impl<S: StateMachine> Default for Outbox<S> {
    fn default() -> Self {
        Outbox {
            disk: Vec::new(),
            persists: Vec::new(),
            sends: Vec::new(),
            replies: Vec::new(),
            notices: Vec::new(),
        }
    }
}

/// Status of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Status of the replicated log.
    pub log: LogStatus,
    /// Last applied entry.
    pub applied: Index,
    /// Current incarnation.
    pub incarnation: Incarnation,
    /// True if records that may have been acknowledged were unreadable when this incarnation began.
    pub damaged: bool,
    /// Number of waiting client requests.
    pub requests: usize,
    /// Number of reads served under a lease in this incarnation.
    pub leased_reads: u64,
    /// Number of log syncs in this incarnation.
    pub syncs: u64,
    /// Bytes written to the log in this incarnation.
    pub bytes_written: u64,
    /// Number of protocol steps in this incarnation.
    pub steps: u64,
    /// Size of the commands of this member's clients that are not applied yet, in bytes.
    pub request_bytes: usize,
    /// Size of the log entries in memory, in bytes.
    pub log_memory_bytes: usize,
    /// Version of the shared formats that the cluster uses, as of the last applied entry.
    pub version: u8,
}
