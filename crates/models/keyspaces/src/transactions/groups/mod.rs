//! Clusters with several groups: messages between groups, clocks, and the balancer.
//!
//! The leader of each group runs a [`TransactionHost`](super::TransactionHost), which routes requests and
//! moves ranges. Its program delivers [`Envelope`]s to the other leaders, and reads the other members'
//! clocks. Envelopes may be lost, repeated or late, but must be authentic.

mod balancer;
pub(super) mod clock;
mod interval;
pub(super) mod leader;
mod survey;

pub use balancer::can_drain;
pub use interval::ClockInterval;
pub use survey::Usage;

use crate::state::{Chunk, Collection, Cursor, RangeQuery, ReceiptBatch};
use crate::{
    Branches, Group, GroupId, GroupState, IdempotencyKey, KeyspaceId, Layout, Outcome, Route, Version,
};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::{Describe, NodeId, Wire, commit, wire_format};
use synod_replica::clock::ClockReading;

/// A message from the leader of one group to that of another.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// Coordinators of the two groups.
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// Version of the sender's layout. The receiver keeps the message until it has that one.
    pub(super) layout: Version,
    pub(super) message: Message,
}

wire_format!(struct Envelope { from, to, layout, message });

impl Envelope {
    /// True if the link may accept this from `sender`. No group speaks for another. A removed one may only
    /// report with an older layout: the report is ignored, and the response tells it of its removal.
    pub fn may_come_from(&self, sender: &Group, layout: &Layout) -> bool {
        let is_old_report = matches!(self.message, Message::Report { .. }) && self.layout < layout.version;
        self.from == sender.coordinator && (sender.state != GroupState::Removed || is_old_report)
    }

    /// Returns an id that a message shares with its repetitions, if it can be large. A link should drop those
    /// while the first one is on its way.
    pub fn subject(&self) -> Option<(&'static str, Bytes)> {
        let id = match &self.message {
            Message::Commit { space, message: commit::Message::Prepare { txn, .. }, .. } => {
                (*space, *txn).to_bytes()
            }
            Message::Forward { job } | Message::ForwardWithFormerIds { job, .. } => job.id.to_bytes(),
            Message::Answer { id, .. } => id.to_bytes(),
            Message::Chunk { chunk } => (chunk.id, chunk.from.clone()).to_bytes(),
            Message::Receipts { batch } => batch.from.to_bytes(),
            _ => return None,
        };
        Some((self.name(), id))
    }
}

#[derive(Clone, Debug)]
pub(super) enum Message {
    Layout {
        layout: Box<Layout>,
    },
    /// A message of two-phase commit. `version` is that of a commit, the transaction's time of arrival in a
    /// `Prepare`, or else the sender's clock. Only a `Prepare` names its `client`.
    Commit {
        space: KeyspaceId,
        is_for_coordinator: bool,
        version: Version,
        message: commit::Message,
        client: String,
    },
    Forward {
        job: Forwarded,
    },
    /// The same with [former ids](super::Transaction::former_ids), from cluster version 4 on.
    ForwardWithFormerIds {
        job: Forwarded,
        former_ids: Vec<Bytes>,
    },
    Read {
        id: RequestId,
        part: ReadPart,
    },
    /// The answer to `Forward` or `Read`, with the sender's clock.
    Answer {
        id: RequestId,
        version: Version,
        result: Result<Outcome, Rejection>,
    },
    /// A coordinator asks the first group if a transaction's sequencer is valid.
    Check {
        txn: commit::TxnId,
        guard: Bytes,
    },
    Checked {
        txn: commit::TxnId,
        is_valid: bool,
    },
    Fetch {
        fetch: Fetch,
    },
    Chunk {
        chunk: Box<Chunk>,
    },
    /// The first group asks for receipts of a keyspace that is being dropped.
    Collect {
        position: Collection,
    },
    Receipts {
        batch: ReceiptBatch,
    },
    Report {
        report: Report,
    },
    Heartbeat {
        trouble: Option<Trouble>,
    },
}

wire_format!(enum Message {
    1 => Layout { layout },
    2 => Commit { space, is_for_coordinator, version, message, client },
    3 => Forward { job },
    4 => Read { id, part },
    5 => Answer { id, version, result },
    6 => Fetch { fetch },
    7 => Chunk { chunk },
    8 => Report { report },
    9 => Collect { position },
    10 => Receipts { batch },
    11 => ForwardWithFormerIds { job, former_ids },
    30 => Heartbeat { trouble },
    126 => Check { txn, guard },
    127 => Checked { txn, is_valid },
});

/// A whole transaction, for its home.
#[derive(Clone, Debug)]
pub(super) struct Forwarded {
    id: RequestId,
    branches: Branches,
    route: Route,
    guard: Bytes,
    key: IdempotencyKey,
    timeout_ms: u64,
    client: String,
}

wire_format!(struct Forwarded { id, branches, route, guard, key, timeout_ms, client });

/// Reason why a group cannot take part in transactions with other groups now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// Its heartbeats are missing, or it misses those of this group.
    #[error("is unreachable")]
    Unreachable,
    /// Its log is very slow, or cannot grow.
    #[error("cannot write its log in time")]
    Slow,
    /// Its leader's clock is not confirmed.
    #[error("has a wrong or unconfirmed clock")]
    WrongClock,
    /// It refuses additional data.
    #[error("is out of space")]
    Full,
}

wire_format!(enum Trouble { 1 => Unreachable, 2 => Slow, 3 => WrongClock, 4 => Full });

/// Returns the duration of a log entry from which a group is slow. A participant writes two entries while a
/// transaction holds its keys, and both must fit into the timeout between groups.
pub fn slow_entry_time(group_timeout: Duration) -> Duration {
    group_timeout / 2
}

/// Identifies an attempt of a job among those of all leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestId {
    pub(super) nonce: u64,
    pub(super) job: u64,
    pub(super) attempt: u64,
}

wire_format!(struct RequestId { nonce, job, attempt });

/// One group's part of a snapshot. Writes are evaluated, and then dropped.
#[derive(Clone, Debug)]
pub(super) struct ReadPart {
    pub(super) at: Version,
    pub(super) branches: Branches,
    /// The query of a plain read. `branches` then has only its first key, and the answer is an encoded slice.
    pub(super) query: Option<RangeQuery>,
    pub(super) client: String,
}

wire_format!(struct ReadPart { at, branches, query, client });

/// The request of a move's target for the next chunk.
#[derive(Clone, Debug)]
pub(super) struct Fetch {
    id: Version,
    from: Cursor,
    /// See [`Report::room`].
    room: u64,
}

wire_format!(struct Fetch { id, from, room });

/// The thing that a move waits for. The text completes "the move waits for", and gives advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveWait {
    /// The target has too little room.
    #[error(
        "space at its target, which has room for {room} more bytes but needs at least {needed}: free some \
         space there, raise its quota, or move a smaller range"
    )]
    Space {
        /// Size of the remaining data as far as it is known, in bytes.
        needed: u64,
        /// See [`Report::room`].
        room: u64,
    },
    /// A group that must end the freeze is slow or unreachable.
    #[error("{group}, which is slow or does not respond to the source: check its disks and its network")]
    Group {
        /// The target, or the first group.
        group: GroupId,
    },
    /// A prepared transaction has keys of the range.
    #[error("the transaction {txn}, which has locked keys of the range: see `synod txn list` at the source")]
    Transaction {
        /// The oldest such transaction.
        txn: commit::TxnId,
    },
}

wire_format!(enum MoveWait { 1 => Space { needed, room }, 2 => Transaction { txn }, 3 => Group { group } });

/// Reason why a group has no outcome for a request.
#[derive(Clone, Debug)]
pub(super) enum Rejection {
    /// The request should be routed and sent again.
    Retry,
    KeyReused,
    TooLarge {
        why: String,
    },
}

wire_format!(enum Rejection { 1 => Retry, 2 => KeyReused, 3 => TooLarge { why } });

/// The state of a group, which its leader sends to the first group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Version of its layout, or 0 if it has only an invitation.
    pub layout: Version,
    /// Client URLs of its members. Empty if they are not known yet.
    pub endpoints: Vec<String>,
    /// Size and load of its ranges, as far as they are measured.
    pub usage: Vec<Usage>,
    /// Bytes that it has received as the target of the current move.
    pub moved_bytes: u64,
    /// As the source of the current move: the reason for a delay.
    pub waits_for: Option<MoveWait>,
    /// Size of the data that it can still take from moves, in bytes.
    pub room: u64,
    /// True if it refuses new data.
    pub is_full: bool,
    /// True if it has [`Trouble::Slow`].
    pub is_slow: bool,
    /// Its leader's wall clock.
    pub clock: ClockReading,
    /// Version of its state.
    pub(super) version: Version,
    /// See [`Transfer::steps`](crate::Transfer::steps).
    pub(super) steps: u64,
    /// The move for which it has all data.
    pub(super) ready: Option<CopiedMove>,
    /// True if it can be removed.
    pub(super) is_drained: bool,
    /// The groups whose decisions its prepared transactions wait for.
    pub awaited: Vec<GroupId>,
    /// The drop for which it is ready, with true if it has keys of that keyspace.
    pub(super) closed: Option<(Version, bool)>,
}

wire_format!(struct Report {
    layout, endpoints, usage, moved_bytes, is_full, clock, version, steps, ready, is_drained, awaited, closed,
    is_slow, waits_for, room
});

impl Report {
    /// True if the group is fit to be the target of a move.
    pub fn accepts_ranges(&self) -> bool {
        !self.is_full && !self.is_slow && !self.clock.status.is_wrong()
    }
}

/// A move whose target has all data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CopiedMove {
    id: Version,
    /// The source's oldest version.
    since: Version,
}

wire_format!(struct CopiedMove { id, since });

/// The last report that the first group's leader has from a group.
#[derive(Clone, Debug)]
pub struct LastReport {
    /// The sender.
    pub group: GroupId,
    /// Time since it has arrived.
    pub age: Duration,
    /// The report.
    pub report: Report,
}

impl Describe for Envelope {
    fn name(&self) -> &'static str {
        match &self.message {
            Message::Layout { .. } => "Layout",
            Message::Commit { message, .. } => message.name(),
            Message::Forward { .. } | Message::ForwardWithFormerIds { .. } => "Forward",
            Message::Read { .. } => "Read",
            Message::Answer { .. } => "Answer",
            Message::Check { .. } => "Check",
            Message::Checked { .. } => "Checked",
            Message::Fetch { .. } => "Fetch",
            Message::Chunk { .. } => "Chunk",
            Message::Collect { .. } => "Collect",
            Message::Receipts { .. } => "Receipts",
            Message::Report { .. } => "Report",
            Message::Heartbeat { .. } => "Heartbeat",
        }
    }

    fn detail(&self) -> String {
        match &self.message {
            Message::Commit { message, version, .. } => format!("{}, version {version}", message.detail()),
            Message::Read { part, .. } => format!("version {}", part.at),
            Message::Forward { job: Forwarded { id, .. } }
            | Message::ForwardWithFormerIds { job: Forwarded { id, .. }, .. }
            | Message::Answer { id, .. } => format!("request {}", id.job),
            _ => format!("layout {}", self.layout),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupKey;

    #[test]
    fn no_group_speaks_for_another_and_a_removed_one_only_reports() {
        let layout = Layout::new(NodeId(1), Vec::new(), Default::default(), GroupKey([1; 32]));
        let layout = Layout { version: Version(5), ..layout };
        let accepts = |state, from, version, message: &Message| {
            let from = NodeId(from);
            let message = message.clone();
            Envelope { from, to: NodeId(3), layout: Version(version), message }
                .may_come_from(&Group { state, ..layout.groups[0].clone() }, &layout)
        };
        let report = &Message::Report { report: Report::default() };
        let forged = &Message::Layout { layout: Box::new(layout.clone()) };
        assert!(accepts(GroupState::Active, 1, 4, forged) && !accepts(GroupState::Active, 2, 4, forged));
        assert!(accepts(GroupState::Removed, 1, 4, report) && !accepts(GroupState::Removed, 1, 4, forged));
        assert!(!accepts(GroupState::Removed, 1, 9, report));
    }
}
