//! Requests, events and types of a replicated log, shared by all consensus protocols.
//!
//! Everything on top of a log uses these types, and so runs on every protocol: the store, a transaction
//! coordinator, a custom state machine. Exactly-once sessions are implemented above the log, in the
//! replicated state.

mod config;
mod entries;

pub use config::{Lease, LogConfig, LogLimits, Timing};
pub use entries::{Committed, ENTRY_BYTES, Entries, Entry};

use crate::contract::Process;
use crate::types::{NodeId, Time};
use crate::wire::{DecodeError, Reader, Wire};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use core::time::Duration;

/// A position in the log. The first entry has index 1; 0 is the position before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Index(pub u64);

impl Index {
    /// The position before the first entry.
    pub const ZERO: Index = Index(0);

    /// Returns the next position.
    pub const fn next(self) -> Index {
        Index(self.0 + 1)
    }

    /// Returns the previous position; 0 stays 0.
    pub const fn previous(self) -> Index {
        Index(self.0.saturating_sub(1))
    }
}

crate::wire_format!(struct Index(_));

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Number that orders leaders: Raft's term, Paxos' ballot, Zab's epoch, Viewstamped Replication's view. Later
/// leaders have larger epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Epoch(pub u64);

crate::wire_format!(struct Epoch(_));

/// Number of a host's request, returned with the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ticket(pub u64);

/// Contents of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// No contents: a new leader's first entry, or a filled gap.
    Noop,
    /// A command of the state machine, opaque to the protocol.
    Command(Bytes),
    /// A membership change, in the protocol's own encoding.
    Membership(Bytes),
}

impl Payload {
    /// Number of bytes that count against windows and limits.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Payload::Noop => 0,
            Payload::Command(bytes) | Payload::Membership(bytes) => bytes.len(),
        }
    }

    /// True if it carries no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

crate::wire_format!(enum Payload { 0 => Noop, 1 => Command(bytes), 2 => Membership(bytes) });

/// A log entry that a quorum stores durably. No later leader can replace it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CommittedEntry {
    /// Position in the log.
    pub index: Index,
    /// Epoch of the leader that proposed the entry.
    pub epoch: Epoch,
    /// Contents.
    pub payload: Payload,
}

/// Requests of a host to a replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRequest {
    /// Appends commands in this order. On success there is no direct answer; the commands are delivered when
    /// committed. A refusal means that none of them was appended.
    Propose {
        /// Returned with a refusal.
        ticket: Ticket,
        /// The commands; at least one.
        commands: Vec<Bytes>,
    },
    /// Linearizable read. The answer, [`LogEvent::ReadReady`], says from which applied index on the host may
    /// serve it from local state. Works on any member.
    ///
    /// If [`LogConfig::lease`] is set, a leader can answer without a round of messages.
    Read {
        /// Returned with the answer.
        ticket: Ticket,
    },
    /// The host's state machine has durably applied the log up to this index. The host does not need these
    /// entries in memory any more.
    Applied {
        /// Last applied entry.
        index: Index,
    },
    /// Delivers the committed entries after this index again, because the host has gone back to an earlier
    /// state. Events that were emitted before stay valid.
    Redeliver {
        /// Last entry that the host's state covers. It must not be before the last compaction.
        after: Index,
    },
    /// Log compaction. The host's durable state covers the log up to this point, and can be sent to a peer
    /// that lacks older entries. The process never requests entries up to this point again.
    Compact {
        /// Point that the state covers.
        point: SnapshotPoint,
    },
    /// Leadership transfer to `to`, or to the best candidate. Answered by [`LogEvent::Done`] when this member
    /// has seen the new leader.
    TransferLeadership {
        /// Returned with the outcome.
        ticket: Ticket,
        /// Voter that becomes the leader.
        to: Option<NodeId>,
    },
    /// Membership change. Answered by [`LogEvent::Done`] when the change is complete and committed. If it is
    /// refused as [`Refusal::LeadershipLost`], it may still take effect.
    ChangeMembership {
        /// Returned with the outcome.
        ticket: Ticket,
        /// The change.
        change: MembershipChange,
    },
    /// A peer with the same leader runs, but cannot answer, because its host is busy. This postpones an
    /// election or check-quorum, as a message would. It confirms no entry, read or lease.
    PeerBusy {
        /// The leader, or one of this leader's followers. Others are ignored.
        peer: NodeId,
    },
    /// This member's host was busy, and has passed nothing to the peers or the disk. That time does not count
    /// as their silence. It does count against a lease.
    Resumed {
        /// Time for which the host was busy.
        after: Duration,
    },
}

/// A membership change.
///
/// Member ids are never reused: an id belongs to one disk for ever. Otherwise a member that lost its disk
/// could return without its votes and promises. The id of a new member must be larger than all earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a learner, which receives the log and does not vote.
    Add {
        /// Id of the new member.
        id: NodeId,
        /// Information about the member that the host replicates, such as its address; opaque to the
        /// protocol.
        context: Bytes,
        /// True to let the leader promote the learner to a voter once it has caught up.
        promote: bool,
    },
    /// Promotes a learner that has caught up to a voter.
    Promote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// Changes the set of voters in one step. Each must be a voter, or a learner that has caught up. Voters
    /// that are not listed leave the cluster.
    Replace(Vec<NodeId>),
    /// Replaces the context of a member. Quorums do not change.
    Update {
        /// Id of the member.
        id: NodeId,
        /// Expected current context. If the member has another one, the change is refused.
        before: Bytes,
        /// New context; opaque to the protocol.
        context: Bytes,
    },
}

crate::wire_format!(enum MembershipChange {
    0 => Add { id, context, promote },
    1 => Promote(id),
    2 => Remove(id),
    3 => Replace(voters),
    4 => Update { id, before, context },
});

/// A member in the current configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// Id of the member.
    pub id: NodeId,
    /// Voting status.
    pub part: MemberPart,
    /// Information from the host about the member; empty for initial members.
    pub context: Bytes,
}

crate::wire_format!(struct Member { id, part, context });

/// Voting status of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberPart {
    /// The member votes.
    Voter,
    /// The member votes until the current change is complete.
    Leaving,
    /// The member receives the log, and votes once the current change is complete.
    Entering,
    /// The member receives the log and does not vote.
    Learner {
        /// True if the member becomes a voter once it has caught up.
        promote: bool,
    },
}

impl MemberPart {
    /// Returns the status as one word.
    pub fn name(self) -> &'static str {
        match self {
            MemberPart::Voter => "voter",
            MemberPart::Leaving => "leaving",
            MemberPart::Entering => "entering",
            MemberPart::Learner { .. } => "learner",
        }
    }
}

impl Wire for MemberPart {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(match self {
            MemberPart::Voter => 1,
            MemberPart::Leaving => 2,
            MemberPart::Entering => 3,
            MemberPart::Learner { promote: false } => 4,
            MemberPart::Learner { promote: true } => 5,
        });
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.byte("part")? {
            1 => Ok(MemberPart::Voter),
            2 => Ok(MemberPart::Leaving),
            3 => Ok(MemberPart::Entering),
            4 => Ok(MemberPart::Learner { promote: false }),
            5 => Ok(MemberPart::Learner { promote: true }),
            part => Err(DecodeError::Invalid { what: "part", value: u64::from(part) }),
        }
    }
}

/// A log position that a durable state covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct SnapshotPoint {
    /// Last entry that the state has applied.
    pub index: Index,
    /// Epoch of the entry at `index`.
    pub epoch: Epoch,
    /// Payload of the last [`Payload::Membership`] entry at or before `index`. Empty if there is none: then
    /// the initial members are the members.
    pub membership: Bytes,
}

crate::wire_format!(struct SnapshotPoint { index, epoch, membership });

/// Ids of a cluster's members at one position of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberIds {
    /// Voters and learners, in ascending order.
    pub present: Vec<NodeId>,
    /// Highest id that any member has had. An id up to this one that is not present was removed.
    pub highest: NodeId,
}

/// Events of a replicated log for its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// These entries are committed, and durable on this member. They follow the previously delivered ones
    /// without a gap, and there is at least one.
    Committed(Committed),
    /// The read may be served from local state once that has applied `index`.
    ReadReady {
        /// Ticket of the read.
        ticket: Ticket,
        /// Index that must be applied first.
        index: Index,
        /// End of the lease, for a read under a lease. The host must read its state, then check that this
        /// time has not been reached. Otherwise it repeats the request.
        valid_until: Option<Time>,
    },
    /// The leadership transfer or membership change is complete.
    Done {
        /// Ticket of the request.
        ticket: Ticket,
    },
    /// The configuration in effect, after every change and once after recovery. The host keeps connections
    /// with these members. The configuration may belong to an uncommitted entry and be reverted.
    Members {
        /// Members in ascending order of ids.
        members: Vec<Member>,
    },
    /// The request was refused and will not be carried out.
    Refused {
        /// Ticket of the request.
        ticket: Ticket,
        /// Reason, with the known leader.
        why: Refusal,
    },
    /// This member's role, or the leader that it knows, has changed.
    Role {
        /// The new role.
        role: Role,
        /// The current epoch.
        epoch: Epoch,
        /// The known leader.
        leader: Option<NodeId>,
    },
}

/// Reason for a refused request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// This member is not the leader.
    NotLeader {
        /// The known leader.
        leader: Option<NodeId>,
    },
    /// Too many requests are outstanding. Retry more slowly.
    Busy,
    /// Leadership was lost, or could not be confirmed in time. Retry.
    LeadershipLost,
    /// The disk is full.
    DiskFull,
    /// The disk may have lost a vote or a promise, see [`LogStatus::promise_lost`].
    Damaged,
    /// The protocol does not support the request.
    Unsupported,
    /// The membership change or leadership transfer is not possible.
    Change(ChangeRefusal),
}

crate::wire_format!(enum Refusal {
    0 => NotLeader { leader },
    1 => Busy,
    2 => LeadershipLost,
    3 => DiskFull,
    4 => Unsupported,
    5 => Damaged,
    6 => Change(refusal),
});

impl Refusal {
    /// Returns the refusal for a damaged or full disk, if it is either.
    pub fn of_disk(damaged: bool, full: bool) -> Option<Refusal> {
        match (damaged, full) {
            (true, _) => Some(Refusal::Damaged),
            (false, true) => Some(Refusal::DiskFull),
            (false, false) => None,
        }
    }
}

/// Reason for a refused membership change or leadership transfer. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChangeRefusal {
    /// Another membership change or leadership transfer is in progress.
    InProgress,
    /// The leader has not committed anything in its epoch yet. Retry.
    NotYet,
    /// There is no member with this id.
    Unknown(NodeId),
    /// The member already has the requested voting status.
    AlreadyMember(NodeId),
    /// The id belongs to a former member, and ids are never reused. A new id must be above `highest`.
    IdUsed {
        /// Highest id ever used.
        highest: NodeId,
    },
    /// The learner has not caught up with the log. Retry later.
    NotCaughtUp(NodeId),
    /// Too few of the new voters are reachable for a quorum.
    WouldLoseQuorum,
    /// The member's current context is not the expected one.
    Changed(NodeId),
    /// The change would leave no voter, or more members than the limit. Multi-Paxos also refuses ids from
    /// [`ID_BOUND`](crate::ballot::ID_BOUND) on.
    Size,
    /// The transferee does not vote, is unreachable, or did not take over within an election timeout.
    CannotLead(NodeId),
}

crate::wire_format!(enum ChangeRefusal {
    0 => InProgress,
    1 => NotYet,
    2 => Unknown(id),
    3 => AlreadyMember(id),
    4 => IdUsed { highest },
    5 => NotCaughtUp(id),
    6 => WouldLoseQuorum,
    7 => Changed(id),
    8 => Size,
    9 => CannotLead(id),
});

impl fmt::Display for ChangeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeRefusal::InProgress => {
                f.write_str("another membership change is in progress: wait until it is complete")
            }
            ChangeRefusal::NotYet => f.write_str("the leader was elected a moment ago: try again"),
            ChangeRefusal::Unknown(id) => write!(f, "there is no member {id}"),
            ChangeRefusal::AlreadyMember(id) => write!(f, "{id} already has this voting status"),
            ChangeRefusal::IdUsed { highest } => write!(
                f,
                "member ids are never reused, and {highest} is the highest used id: choose a higher one"
            ),
            ChangeRefusal::NotCaughtUp(id) => {
                write!(f, "{id} has not caught up with the log yet: wait before promoting it")
            }
            ChangeRefusal::WouldLoseQuorum => f.write_str(
                "too few of the resulting voters can be reached: start them, or remove unreachable members \
                 first",
            ),
            ChangeRefusal::Changed(id) => write!(f, "{id} was changed at the same time: try again"),
            ChangeRefusal::Size => f.write_str(
                "the cluster would have no voter, or more members than allowed, or an id that is too high",
            ),
            ChangeRefusal::CannotLead(id) => {
                write!(
                    f,
                    "{id} cannot become the leader: it does not vote, cannot be reached, or was too slow"
                )
            }
        }
    }
}

/// Role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// The member proposes entries.
    Leader,
    /// The member campaigns for leadership.
    Candidate,
    /// The member follows a leader.
    Follower,
    /// The member receives the log and does not vote.
    Learner,
    /// The member takes no part, because its disk is damaged or it is still recovering.
    Abstaining,
}

/// Requests of a replicated log to its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LogAsk {
    /// Read the durable records that hold `from..=to`, or a first part of them of about `bytes_max`.
    Entries {
        /// First position.
        from: Index,
        /// Last position, inclusive.
        to: Index,
        /// Payload bytes after which to stop. At least one record is returned.
        bytes_max: usize,
    },
    /// Fetch the state of `from` at `index` or later in parts, make it durable, and replace this member's
    /// state by it.
    ///
    /// If this is requested again before the state has arrived, only a new `from` has an effect. Success is
    /// answered by [`LogAnswer::Snapshot`].
    Snapshot {
        /// Member that has the state.
        from: NodeId,
        /// Minimum index that the state must cover.
        index: Index,
    },
}

/// Answers of the host to [`LogAsk`].
#[derive(Clone, Debug)]
pub enum LogAnswer<R> {
    /// The requested records in order, starting with the one that holds `from`. Empty if they could not be
    /// read; the process may request them again later.
    Entries {
        /// First position of the request.
        from: Index,
        /// The records.
        records: Vec<R>,
    },
    /// A state fetched from a peer has replaced the host's state, durably. Its point is after the last
    /// delivered entry.
    ///
    /// If the host's own state already covers the requested index (the log below it was lost), the point
    /// may be the last delivered entry. The host may then make its own state durable instead of fetching one.
    Snapshot {
        /// Point that the state covers.
        point: SnapshotPoint,
    },
}

/// Log positions that the host's durable state covers.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct LogBase {
    /// Last entry that the state machine has durably applied. It was committed, and must not be delivered
    /// again.
    pub applied: Index,
    /// Start of the log: the last [`LogRequest::Compact`] or [`LogAnswer::Snapshot`].
    /// Records may still hold earlier entries. After those they may hold entries that contradict the
    /// snapshot; these were replaced.
    ///
    /// A compaction need not be durable yet, as long as the records before it still exist. After another
    /// crash the log then begins earlier again.
    pub snapshot: Option<SnapshotPoint>,
    /// Point of the last [`LogAnswer::Snapshot`], or zero. The state has applied the entries after it from
    /// this member's own log.
    pub installed: Index,
}

/// A process that implements a replicated log.
pub trait ReplicatedLog:
    Process<
        Request = LogRequest,
        Event = LogEvent,
        Ask = LogAsk,
        Answer = LogAnswer<<Self as Process>::Record>,
        Base = LogBase,
    > + 'static
{
    /// Name on command lines and in data directories, such as `raft`.
    const NAME: &'static str;

    /// True if index and epoch determine an entry and all entries before it (Raft's Log Matching Property).
    /// In protocols that decide each position separately, this holds only for committed entries.
    const LOG_MATCHING: bool = true;

    /// Creates the protocol's configuration from the common one.
    fn config(common: LogConfig) -> Self::Config;

    /// First and last position that a record holds, if any. A later record replaces the earlier ones at and
    /// after its first position.
    fn span(record: &Self::Record) -> Option<(Index, Index)>;

    /// Returns the epoch at which a lost cluster is continued. It is not below `epoch`, and exceeds those that
    /// the lost cluster has reached in fewer than `elections` elections since its beginning.
    fn later_epoch(epoch: Epoch, elections: u64) -> Epoch {
        epoch.max(Epoch(elections))
    }

    /// Encodes a membership with `member` as the only member, for a new cluster made from the state of a lost
    /// one.
    ///
    /// `point` and `founders` are those of the lost cluster.
    fn alone(point: &SnapshotPoint, founders: &[NodeId], member: NodeId, context: Bytes) -> Bytes;

    /// Returns the ids of the latest membership that is committed at `point`.
    fn member_ids(point: &SnapshotPoint, founders: &[NodeId]) -> MemberIds;

    /// Returns the status, for hosts, checkers and people.
    fn status(&self) -> LogStatus;

    /// Returns the durable state that belongs to no log position, such as term and vote, as one record.
    ///
    /// The host appends it at the beginning of every segment. So old segments can be removed, and a damaged
    /// record loses only log entries.
    fn restated(&self) -> Self::Record;

    /// Members of the configuration in effect, in ascending order of ids.
    fn members(&self) -> Vec<Member>;

    /// Returns the size of the log entries in memory, in bytes. [`LogLimits::tail_bytes_max`] and
    /// [`LogLimits::uncommitted_bytes_max`] bound it.
    fn memory_bytes(&self) -> usize;

    /// Returns the epoch and payload at `index` if it is in memory, for checkers and the status page.
    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)>;

    /// Describes the protocol's state for people, as names and values in the protocol's own terms.
    fn describe(&self, now: Time) -> Vec<(&'static str, String)>;
}

/// Status of a member of a replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogStatus {
    /// Its role.
    pub role: Role,
    /// Its current epoch.
    pub epoch: Epoch,
    /// Member that has this member's vote or promise in the current epoch.
    pub voted_for: Option<NodeId>,
    /// The known leader.
    pub leader: Option<NodeId>,
    /// Position before the first entry in the member's log.
    pub base: Index,
    /// Last entry in the member's log.
    pub last: Index,
    /// Epoch of the last entry.
    pub last_epoch: Epoch,
    /// Last entry that is durable on the member's own disk.
    pub durable: Index,
    /// Last entry known to be committed.
    pub committed: Index,
    /// Highest position known to be committed by this member, or by any leader that it has heard from in this
    /// incarnation. It is above `committed` while this member lacks entries.
    pub committed_heard: Index,
    /// First entry in memory; `last + 1` if there is none.
    pub first_in_memory: Index,
    /// True if its disk may have lost a vote or a promise. Such a member takes no part, receives no entries
    /// and must be replaced.
    pub promise_lost: bool,
    /// True if the member was removed, but the others may not be able to continue without it yet. Its host
    /// must not stop it.
    pub is_needed: bool,
    /// Number of malformed, stale or foreign inputs ignored in this incarnation.
    pub ignored: u64,
}
