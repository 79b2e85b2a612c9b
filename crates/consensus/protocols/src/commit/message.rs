//! Messages of two-phase commit, and the durable records of coordinator and participants.

use super::resource::Refusal;
use super::{Decision, TxnId};
use crate::contract::Describe;
use crate::types::NodeId;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// Epoch and floor of a coordinator, sent with all its orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stamp {
    /// Epoch of the coordinator. A participant that knows a later one does not obey it.
    pub epoch: u64,
    /// All transactions of this coordinator with lower ids are finished for the receiver: they have aborted,
    /// or need nothing more from it.
    pub floor: TxnId,
}

crate::wire_format!(struct Stamp { epoch, floor });

/// Another participant of a transaction, which may know the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer {
    /// Id of the participant.
    pub id: NodeId,
    /// Incarnation that did the work; 0 if its work comes with `Prepare`. A later incarnation may have
    /// forgotten a read-only vote, so it cannot claim that it never voted.
    pub incarnation: u64,
}

crate::wire_format!(struct Peer { id, incarnation });

/// Answer of a participant to `Prepare`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Vote {
    /// Promises to commit or abort as decided, even after a crash.
    Yes {
        /// Data that the work read, if the work came with `Prepare`.
        answer: Bytes,
    },
    /// The participant changed nothing, and needs no decision.
    ReadOnly,
    /// The participant cannot commit, and has undone its work.
    No {
        /// Reason.
        why: Refusal,
    },
}

crate::wire_format!(enum Vote { 1 => Yes { answer }, 2 => ReadOnly, 3 => No { why } });

crate::wire_format!(enum Decision { 0 => Abort, 1 => Commit });

/// A message of two-phase commit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Coordinator to participant: the next piece of work of a transaction.
    Work {
        /// Epoch and floor of the coordinator.
        stamp: Stamp,
        /// The transaction.
        txn: TxnId,
        /// Number of the piece, from 0, so that no piece is done twice.
        sequence: u64,
        /// Addresses for asking about the outcome.
        addresses: Vec<NodeId>,
        /// The work.
        work: Bytes,
    },
    /// Participant to coordinator: a piece of work is done. A refused piece is answered by a no vote.
    Worked {
        /// The transaction.
        txn: TxnId,
        /// Number of the piece.
        sequence: u64,
        /// Incarnation of the participant. A later one has lost this work and its locks.
        incarnation: u64,
        /// Data that the work read.
        answer: Bytes,
    },
    /// Phase 1: asks the participant for its vote.
    Prepare {
        /// Epoch and floor of the coordinator.
        stamp: Stamp,
        /// The transaction.
        txn: TxnId,
        /// Addresses for asking about the outcome.
        addresses: Vec<NodeId>,
        /// The other participants, which may know the outcome.
        peers: Vec<Peer>,
        /// Incarnation that did the work; 0 if the work comes with this message.
        incarnation: u64,
        /// The work, if it was not sent before.
        work: Option<Bytes>,
    },
    /// Answer to `Prepare`.
    Vote {
        /// The transaction.
        txn: TxnId,
        /// The vote.
        vote: Vote,
    },
    /// One-phase commit: lets the only participant decide.
    OnePhase {
        /// Epoch and floor of the coordinator.
        stamp: Stamp,
        /// The transaction.
        txn: TxnId,
        /// Incarnation that did the work; 0 if the work comes with this message.
        incarnation: u64,
        /// The work, if it was not sent before.
        work: Option<Bytes>,
    },
    /// Answer to `OnePhase`: the durable decision of the only participant.
    Finished {
        /// The transaction.
        txn: TxnId,
        /// Data that the transaction read, or the reason for an abort.
        outcome: Outcome,
    },
    /// Phase 2: the coordinator's decision.
    Decide {
        /// Epoch and floor of the coordinator.
        stamp: Stamp,
        /// The transaction.
        txn: TxnId,
        /// The decision.
        decision: Decision,
    },
    /// Acknowledges that a commit is durable on the participant.
    Ack {
        /// The transaction.
        txn: TxnId,
    },
    /// A participant in doubt asks the coordinator and the other participants for the outcome.
    Ask {
        /// The transaction.
        txn: TxnId,
        /// Incarnation in which the receiver did its work; 0 if the work came with `Prepare`.
        incarnation: u64,
    },
    /// Answer of a participant that knows the outcome.
    Tell {
        /// The transaction.
        txn: TxnId,
        /// The outcome.
        decision: Decision,
    },
    /// Rejects an order because the participant knows a later epoch of the coordinator.
    Fenced {
        /// The coordinator.
        coordinator: NodeId,
        /// Latest epoch known to the participant.
        epoch: u64,
    },
}

impl Message {
    /// Returns the transaction that the message belongs to.
    pub fn txn(&self) -> Option<TxnId> {
        match self {
            Message::Work { txn, .. }
            | Message::Worked { txn, .. }
            | Message::Prepare { txn, .. }
            | Message::Vote { txn, .. }
            | Message::OnePhase { txn, .. }
            | Message::Finished { txn, .. }
            | Message::Decide { txn, .. }
            | Message::Ack { txn }
            | Message::Ask { txn, .. }
            | Message::Tell { txn, .. } => Some(*txn),
            Message::Fenced { .. } => None,
        }
    }
}

crate::wire_format!(enum Message {
    1 => Work { stamp, txn, sequence, addresses, work },
    2 => Worked { txn, sequence, incarnation, answer },
    3 => Prepare { stamp, txn, addresses, peers, incarnation, work },
    4 => Vote { txn, vote },
    5 => OnePhase { stamp, txn, incarnation, work },
    6 => Finished { txn, outcome },
    7 => Decide { stamp, txn, decision },
    8 => Ack { txn },
    9 => Ask { txn, incarnation },
    10 => Tell { txn, decision },
    11 => Fenced { coordinator, epoch },
});

/// Outcome of a transaction with one participant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The transaction committed.
    Committed {
        /// Data that the transaction read.
        answer: Bytes,
    },
    /// The transaction aborted.
    Aborted {
        /// Reason.
        why: Refusal,
    },
}

crate::wire_format!(enum Outcome { 1 => Committed { answer }, 2 => Aborted { why } });

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::Work { .. } => "Work",
            Message::Worked { .. } => "Worked",
            Message::Prepare { .. } => "Prepare",
            Message::Vote { vote: Vote::Yes { .. }, .. } => "Yes",
            Message::Vote { vote: Vote::ReadOnly, .. } => "ReadOnly",
            Message::Vote { vote: Vote::No { .. }, .. } => "No",
            Message::OnePhase { .. } => "OnePhase",
            Message::Finished { .. } => "Finished",
            Message::Decide { decision: Decision::Commit, .. } => "Commit",
            Message::Decide { decision: Decision::Abort, .. } => "Abort",
            Message::Ack { .. } => "Ack",
            Message::Ask { .. } => "Ask",
            Message::Tell { .. } => "Tell",
            Message::Fenced { .. } => "Fenced",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::Work { stamp, txn, sequence, .. } => {
                format!("{txn}, piece {sequence}, epoch {}", stamp.epoch)
            }
            Message::Worked { txn, sequence, .. } => format!("{txn}, piece {sequence}"),
            Message::Prepare { stamp, txn, peers, .. } => {
                format!("{txn}, epoch {}, {} others", stamp.epoch, peers.len())
            }
            Message::Vote { txn, vote: Vote::No { why } } => format!("{txn}: {}", why.detail()),
            Message::OnePhase { stamp, txn, .. } | Message::Decide { stamp, txn, .. } => {
                format!("{txn}, epoch {}", stamp.epoch)
            }
            Message::Finished { txn, outcome: Outcome::Committed { .. } } => format!("{txn}, committed"),
            Message::Finished { txn, outcome: Outcome::Aborted { why } } => {
                format!("{txn}, aborted: {}", why.detail())
            }
            Message::Vote { txn, .. } | Message::Ack { txn } | Message::Ask { txn, .. } => format!("{txn}"),
            Message::Tell { txn, decision } => format!("{txn}, {decision}"),
            Message::Fenced { coordinator, epoch } => format!("{coordinator} is in epoch {epoch}"),
        }
    }
}

/// Durable record of a coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CoordinatorRecord {
    /// A new epoch begins.
    Epoch {
        /// Number of the epoch, above all earlier ones.
        epoch: u64,
    },
    /// The transaction commits. Aborts are not recorded. If some participants are late, the record is
    /// repeated with only those.
    Committed {
        /// The transaction.
        txn: TxnId,
        /// Participants that must acknowledge the commit.
        participants: Vec<NodeId>,
    },
    /// All participants have acknowledged the commit.
    Ended {
        /// The transaction.
        txn: TxnId,
    },
    /// Data for the host, which is durable if and only if the transaction commits. Checkpoints omit it.
    Receipt {
        /// The transaction.
        txn: TxnId,
        /// The data from [`Request::RunInTwoPhases`](super::Request::RunInTwoPhases).
        label: Bytes,
        /// Data that the transaction has read, by participant.
        answers: Vec<(NodeId, Bytes)>,
    },
}

crate::wire_format!(enum CoordinatorRecord {
    1 => Epoch { epoch },
    2 => Committed { txn, participants },
    3 => Ended { txn },
    4 => Receipt { txn, label, answers },
});

impl Describe for CoordinatorRecord {
    fn name(&self) -> &'static str {
        match self {
            CoordinatorRecord::Epoch { .. } => "Epoch",
            CoordinatorRecord::Committed { .. } => "Committed",
            CoordinatorRecord::Ended { .. } => "Ended",
            CoordinatorRecord::Receipt { .. } => "Receipt",
        }
    }

    fn detail(&self) -> String {
        match self {
            CoordinatorRecord::Epoch { epoch } => format!("{epoch}"),
            CoordinatorRecord::Committed { txn, participants } => format!("{txn}, {participants:?}"),
            CoordinatorRecord::Ended { txn } | CoordinatorRecord::Receipt { txn, .. } => format!("{txn}"),
        }
    }
}

/// Durable record of a participant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ParticipantRecord {
    /// A new incarnation begins.
    Incarnation {
        /// Number of the incarnation, one above the last.
        incarnation: u64,
    },
    /// The participant has heard of a new epoch of a coordinator.
    Fence {
        /// The epoch, and the coordinator's floor.
        stamp: Stamp,
    },
    /// The participant has voted yes.
    Prepared {
        /// The transaction.
        txn: TxnId,
        /// Floor of the coordinator.
        floor: TxnId,
        /// Addresses for asking about the outcome.
        addresses: Vec<NodeId>,
        /// The other participants.
        peers: Vec<Peer>,
        /// The work of the transaction.
        work: Vec<Bytes>,
    },
    /// The prepared work is committed.
    Committed {
        /// The transaction.
        txn: TxnId,
    },
    /// The transaction is aborted here, permanently.
    Aborted {
        /// The transaction.
        txn: TxnId,
    },
    /// The participant has committed a transaction of which it is the only participant.
    CommittedAlone {
        /// The transaction.
        txn: TxnId,
        /// The work of the transaction.
        work: Vec<Bytes>,
    },
    /// The transaction has committed. Its changes are in a [`ParticipantRecord::State`], or stored by the
    /// host.
    Kept {
        /// The transaction.
        txn: TxnId,
        /// Data that the transaction read, if it was decided here.
        answer: Bytes,
    },
    /// Committed state of the resource.
    State {
        /// The state, in the resource's encoding.
        committed: Bytes,
    },
    /// Heuristic decision: a person resolved a transaction in doubt without its coordinator. If the
    /// coordinator's decision agrees, a `Committed` or `Aborted` record follows.
    HeuristicDecision {
        /// The transaction.
        txn: TxnId,
        /// The manual decision.
        decision: Decision,
        /// Data in the participant's vote.
        answer: Bytes,
        /// Addresses for asking about the outcome.
        addresses: Vec<NodeId>,
        /// The other participants.
        peers: Vec<Peer>,
    },
    /// Heuristic damage: the coordinator's decision differs from the manual one.
    Damage {
        /// The transaction.
        txn: TxnId,
    },
}

crate::wire_format!(enum ParticipantRecord {
    1 => Fence { stamp },
    2 => Prepared { txn, floor, addresses, peers, work },
    3 => Committed { txn },
    4 => Aborted { txn },
    5 => CommittedAlone { txn, work },
    6 => Incarnation { incarnation },
    7 => Kept { txn, answer },
    8 => State { committed },
    9 => HeuristicDecision { txn, decision, answer, addresses, peers },
    10 => Damage { txn },
});

impl Describe for ParticipantRecord {
    fn name(&self) -> &'static str {
        match self {
            ParticipantRecord::Incarnation { .. } => "Incarnation",
            ParticipantRecord::Fence { .. } => "Fence",
            ParticipantRecord::Prepared { .. } => "Prepared",
            ParticipantRecord::Committed { .. } => "Committed",
            ParticipantRecord::Aborted { .. } => "Aborted",
            ParticipantRecord::CommittedAlone { .. } => "CommittedAlone",
            ParticipantRecord::Kept { .. } => "Kept",
            ParticipantRecord::State { .. } => "State",
            ParticipantRecord::HeuristicDecision { .. } => "HeuristicDecision",
            ParticipantRecord::Damage { .. } => "Damage",
        }
    }

    fn detail(&self) -> String {
        match self {
            ParticipantRecord::Incarnation { incarnation } => format!("{incarnation}"),
            ParticipantRecord::Fence { stamp } => {
                format!("{} epoch {}", stamp.floor.coordinator, stamp.epoch)
            }
            ParticipantRecord::Prepared { txn, .. }
            | ParticipantRecord::Committed { txn }
            | ParticipantRecord::Aborted { txn }
            | ParticipantRecord::Kept { txn, .. }
            | ParticipantRecord::Damage { txn }
            | ParticipantRecord::CommittedAlone { txn, .. } => format!("{txn}"),
            ParticipantRecord::HeuristicDecision { txn, decision, .. } => format!("{txn}, {decision}"),
            ParticipantRecord::State { committed } => format!("{} bytes", committed.len()),
        }
    }
}
