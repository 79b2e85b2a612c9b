//! Configuration, requests, events and status of a coordinator.

use super::super::{Decision, TxnId};
use super::Refusal;
use crate::log::Ticket;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use litemap::LiteMap;

/// Configuration of a coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Id of the coordinator; part of the ids of its transactions.
    pub id: NodeId,
    /// Addresses at which participants can ask for outcomes: the coordinator itself, or the members of the
    /// log on which it is replicated.
    pub addresses: Vec<NodeId>,
    /// Timeouts.
    pub timing: Timing,
    /// Limits.
    pub limits: Limits,
}

impl Config {
    /// Creates a configuration for an unreplicated coordinator, with defaults for everything else.
    pub fn new(id: NodeId) -> Config {
        Config { id, addresses: [id].into(), timing: Timing::default(), limits: Limits::default() }
    }
}

/// Timeouts of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Time after which an unanswered message is sent again. It doubles with each attempt, up to eight times
    /// this value. Default 100 ms.
    pub retry: Duration,
    /// Maximum time to wait for votes before the transaction aborts. Default 1 s.
    pub vote: Duration,
    /// Maximum time that a transaction may stay open before it aborts. Default 10 s.
    pub open: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            retry: Duration::from_millis(100),
            vote: Duration::from_secs(1),
            open: Duration::from_secs(10),
        }
    }
}

/// Limits of a coordinator. Requests beyond a limit are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Transactions that wait for the vote or the acknowledgement of one participant, and transactions that
    /// accept work. Default 1,024.
    pub transactions_max: usize,
    /// Participants of one transaction. Default 64.
    pub participants_max: usize,
    /// Bytes of one piece of work. Default 1 MiB.
    pub work_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { transactions_max: 1_024, participants_max: 64, work_bytes_max: 1 << 20 }
    }
}

/// Work of a transaction, or data that it read, by participant.
pub type ByParticipant = LiteMap<NodeId, Bytes>;

/// Requests of a host to a coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Runs a complete transaction. [`Event::Opened`] returns its id, [`Event::Decided`] its outcome.
    Run {
        /// Returned with the id or the refusal.
        ticket: Ticket,
        /// Work by participant.
        branches: ByParticipant,
    },
    /// Same as [`Request::Run`], but the coordinator decides even if there is only one participant.
    RunInTwoPhases {
        /// Returned with the id or the refusal.
        ticket: Ticket,
        /// Work by participant.
        branches: ByParticipant,
        /// Label of a [receipt](crate::commit::CoordinatorRecord::Receipt) to record with the commit. The
        /// transaction then aborts if it reads more than [`Limits::work_bytes_max`] in total.
        receipt: Option<Bytes>,
    },
    /// Stops waiting for the acknowledgement of a commit, because the participant is lost for good. If it
    /// returns with the transaction in doubt, it is told to abort. Answered by [`Event::Forgotten`].
    Forget {
        /// Returned with the answer.
        ticket: Ticket,
        /// The transaction.
        txn: TxnId,
        /// The participant.
        participant: NodeId,
    },
    /// Opens a transaction whose work follows in pieces.
    Open {
        /// Returned with the id or the refusal.
        ticket: Ticket,
    },
    /// Adds a piece of work to an open transaction. [`Event::Worked`] reports its completion. If a
    /// participant refuses it, the transaction aborts.
    Work {
        /// Returned with the answer or the refusal.
        ticket: Ticket,
        /// The transaction.
        txn: TxnId,
        /// Participant that does the work.
        participant: NodeId,
        /// The work, in the resource's encoding.
        work: Bytes,
    },
    /// Commits an open transaction if all participants can.
    Commit {
        /// Returned with a refusal.
        ticket: Ticket,
        /// The transaction.
        txn: TxnId,
    },
    /// Aborts a transaction, unless it is decided or has a single participant that is deciding it.
    Abort {
        /// Returned with a refusal.
        ticket: Ticket,
        /// The transaction.
        txn: TxnId,
    },
}

impl Request {
    /// Returns the ticket of the request.
    pub fn ticket(&self) -> Ticket {
        match self {
            Request::Run { ticket, .. }
            | Request::RunInTwoPhases { ticket, .. }
            | Request::Forget { ticket, .. }
            | Request::Open { ticket }
            | Request::Work { ticket, .. }
            | Request::Commit { ticket, .. }
            | Request::Abort { ticket, .. } => *ticket,
        }
    }
}

/// Events of a coordinator for its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A transaction was opened.
    Opened {
        /// Ticket of the request.
        ticket: Ticket,
        /// Id of the transaction.
        txn: TxnId,
    },
    /// A piece of work is done. It can still be undone.
    Worked {
        /// Ticket of the request.
        ticket: Ticket,
        /// Data that the work read.
        answer: Bytes,
    },
    /// The request was refused and changed nothing.
    Refused {
        /// Ticket of the request.
        ticket: Ticket,
        /// Reason.
        why: RefusalReason,
    },
    /// The transaction is decided, durably.
    Decided {
        /// The transaction.
        txn: TxnId,
        /// The decision.
        decision: Decision,
        /// Data read by work that was sent with `Prepare`, by participant. Only valid after a commit.
        answers: ByParticipant,
        /// Reason for an abort.
        why: Option<AbortReason>,
    },
    /// The coordinator no longer waits for a participant, durably.
    Forgotten {
        /// Ticket of the request.
        ticket: Ticket,
    },
    /// A participant has heard of a later epoch of this coordinator. This one stops. It does not know the
    /// outcomes of its undecided transactions.
    Deposed {
        /// The later epoch.
        epoch: u64,
    },
}

/// Reason for a refused request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RefusalReason {
    /// Too many transactions are in progress. Retry later.
    Busy,
    /// There is no participant, or there are too many participants or too much work.
    Size,
    /// The transaction is not open: it is unknown, decided or being decided.
    NotOpen,
    /// The disk is full.
    Storage,
    /// The coordinator was replaced, or its disk is damaged.
    Deposed,
}

/// Reason for an abort.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AbortReason {
    /// The client requested it.
    Asked,
    /// A participant voted no.
    No {
        /// The participant.
        participant: NodeId,
        /// Its reason.
        why: Refusal,
    },
    /// A participant did not vote in time.
    Silent {
        /// The first participant that did not vote.
        participant: NodeId,
    },
    /// The transaction was open for too long.
    TooLong,
}

crate::wire_format!(enum AbortReason {
    1 => Asked,
    2 => No { participant, why },
    3 => Silent { participant },
    4 => TooLong,
});

/// Status of an unfinished transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTxn {
    /// The transaction.
    pub txn: TxnId,
    /// Its phase.
    pub phase: Phase,
    /// Time at which this incarnation began or recovered it.
    pub since: Time,
    /// Participants that are still involved.
    pub participants: Vec<NodeId>,
    /// Participants whose answers are missing.
    pub waits_for: Vec<NodeId>,
}

/// Phase of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The transaction accepts work.
    Open,
    /// The coordinator collects votes.
    Preparing,
    /// The only participant decides (one-phase commit).
    Alone,
    /// The commit decision is durable. The remaining branches have not acknowledged it.
    Committing,
}
