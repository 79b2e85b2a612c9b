//! Configuration, events and status of a participant.

use super::super::{Decision, TxnId};
use super::CannotResolve;
use crate::log::Ticket;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use core::time::Duration;

/// Configuration of a participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParticipantConfig<R> {
    /// Id of this participant.
    pub id: NodeId,
    /// State of the resource before its first transaction. It must be the same in every incarnation, unless
    /// `is_kept` is set.
    pub initial: R,
    /// True if the host stores a transaction's changes together with its commit record. `initial` then
    /// contains all committed changes at the start of an incarnation. Otherwise the participant repeats the
    /// recorded work. Default false.
    pub is_kept: bool,
    /// Time in doubt after which the participant asks for the outcome. It doubles with each attempt, up to
    /// eight times this value. Default 200 ms.
    pub ask: Duration,
    /// Time for which unprepared work may hold locks before it is undone. Default 5 s.
    pub active: Duration,
    /// Maximum number of concurrent transactions. Further ones are refused as
    /// [`Refusal::Busy`](crate::commit::Refusal::Busy). Default 1,024.
    pub transactions_max: usize,
    /// Maximum number of finished transactions that are remembered, so that late messages cannot restart
    /// them. Further transactions are refused as [`Refusal::Busy`](crate::commit::Refusal::Busy). Default
    /// 65,536.
    pub ended_max: usize,
    /// Maximum number of coordinators that are remembered. Messages of further ones are ignored. Default 64.
    pub coordinators_max: usize,
}

impl<R> ParticipantConfig<R> {
    /// Creates a configuration with defaults for everything else.
    pub fn new(id: NodeId, initial: R) -> ParticipantConfig<R> {
        ParticipantConfig {
            id,
            initial,
            is_kept: false,
            ask: Duration::from_millis(200),
            active: Duration::from_secs(5),
            transactions_max: 1_024,
            ended_max: 65_536,
            coordinators_max: 64,
        }
    }
}

/// Events of a participant for its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParticipantEvent {
    /// The participant has voted yes. The transaction is in doubt and holds its locks.
    Prepared {
        /// The transaction.
        txn: TxnId,
    },
    /// The transaction has ended here and released its locks.
    Ended {
        /// The transaction.
        txn: TxnId,
        /// The outcome.
        decision: Decision,
    },
    /// Manual resolution of a transaction in doubt succeeded.
    Resolved {
        /// Ticket of the request.
        ticket: Ticket,
        /// The transaction.
        txn: TxnId,
        /// The manual decision.
        decision: Decision,
    },
    /// Manual resolution failed and changed nothing.
    NotResolved {
        /// Ticket of the request.
        ticket: Ticket,
        /// The transaction.
        txn: TxnId,
        /// Reason.
        why: CannotResolve,
    },
    /// Heuristic damage: a manual decision differs from the coordinator's. The transaction is no longer
    /// atomic.
    HeuristicDamage {
        /// The transaction.
        txn: TxnId,
        /// Manual decision on this participant.
        here: Decision,
        /// Decision of the coordinator.
        decided: Decision,
    },
}

/// A transaction in doubt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InDoubt {
    /// The transaction.
    pub txn: TxnId,
    /// Time since which the transaction is in doubt, in this incarnation.
    pub since: Time,
    /// Number of times that the participant has asked for the outcome.
    pub asked: u32,
    /// Processes that the participant asks for the outcome: the coordinator's addresses and the other
    /// participants.
    pub asks: Vec<NodeId>,
}
