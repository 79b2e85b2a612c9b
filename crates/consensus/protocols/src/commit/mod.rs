//! Atomic commit: a transaction across independent systems takes effect on all of them or on none.
//!
//! # The idea: two-phase commit
//!
//! A [`Coordinator`] asks every [`Participant`] whether it can commit (*prepare*). A participant that votes
//! yes has made its work durable and keeps its locks. From then on it must commit or abort as the coordinator
//! decides. If all vote yes, the coordinator makes its decision durable and sends *commit*. If one votes no,
//! or a vote does not arrive in time, it sends *abort*.
//!
//! # Why it is safe
//!
//! 1. *One decision.* Only the coordinator decides, and a commit is durable before anybody hears of it. A
//!    restarted coordinator without such a record never sent commit, so it may answer abort: **presumed
//!    abort**. It cannot commit that transaction later, because a transaction's id contains the coordinator's
//!    epoch, and every start begins a new epoch, durably.
//! 2. *No participant decides alone.* A participant that voted yes commits or aborts only as told, by the
//!    coordinator or by a participant that knows the outcome. It sends its vote after the record is durable,
//!    so after a restart it is in doubt again, with its locks.
//! 3. *Nothing happens twice.* A participant remembers every finished transaction until the coordinator's
//!    *floor* passes it, and no transaction below the floor can begin. So a late or repeated `Prepare`, piece
//!    of work or decision finds the transaction finished. Each participant has its own floor. It rises only
//!    past transactions that have aborted, or whose commit this participant has acknowledged.
//! 4. *One coordinator.* Participants durably remember the highest epoch of each coordinator, and refuse
//!    lower ones. For a coordinator on a replicated log, this fences a leader that does not know yet that it
//!    was replaced.
//!
//! # Blocking after a coordinator crash
//!
//! A participant in doubt holds its locks until its coordinator is back, or until another participant knows
//! the outcome (*cooperative termination*). A participant that has committed or aborted tells the outcome.
//! One that has not voted refuses the transaction permanently and durably, and answers abort. If all
//! reachable participants have voted yes, none may decide. [`Participant::in_doubt`] lists the waiting
//! transactions.
//!
//! # Optimisations
//!
//! - *Read-only*: a participant that changed nothing votes so, releases its locks and needs no decision. This
//!   requires that no other participant takes locks later. Otherwise the reads of one transaction could see
//!   different states. So it is used only if the work was done before phase 1 ([`Request::Work`]), not if the
//!   work comes with `Prepare`.
//! - *One-phase commit*: a single participant decides for itself, and the coordinator records nothing. The
//!   coordinator never assumes an outcome, and asks until it gets an answer.
//! - If all participants are read-only, there is no second phase and no record.
//!
//! # Three-phase commit
//!
//! See [`three_phase`].
//!
//! # Sources
//!
//! - Mohan, Lindsay and Obermarck, *Transaction Management in the R\* Distributed Database Management
//!   System*, TODS 11(4), 1986: presumed abort, read-only participants
//! - Bernstein, Hadzilacos and Goodman, *Concurrency Control and Recovery in Database Systems*, 1987, chapter
//!   7: cooperative termination, three-phase commit
//! - Gray and Lamport, *Consensus on Transaction Commit*, TODS 31(1), 2006: replication of the coordinator
//!
//! # Differences from the sources
//!
//! Participants are independent systems, without a common clock, log or owner. R\* has no epochs and floors,
//! because its channels are sessions. R\* has a tree of processes; here there is one level. Aborts are not
//! sent again: a participant that misses one asks.
//!
//! # Limitations
//!
//! - There is no waiting for locks. A conflict is a no vote, and the host or the client retries.
//! - There is no partial rollback.
//! - A process with a damaged disk abstains and sends nothing, because its promises are unknown.
//! - If a coordinator crashes before it has reported an outcome, its client gets no answer.

mod coordinator;
mod footprint;
mod keyspace;
mod message;
mod participant;
mod resource;
pub mod three_phase;
mod three_phase_message;

pub use coordinator::{
    AbortReason, ByParticipant, Config, Coordinator, Event, Limits, OpenTxn, Phase, RefusalReason, Request,
    Timing,
};
pub use footprint::Footprint;
pub use keyspace::{
    Bounds, Changes, Found, Item, KeyOp, Keyspace, READ_BYTES_MAX, Values, execute, in_range,
};
pub use message::{CoordinatorRecord, Message, Outcome, ParticipantRecord, Peer, Stamp, Vote};
pub use participant::{
    CannotResolve, HeuristicDecision, InDoubt, Participant, ParticipantConfig, ParticipantEvent,
    ParticipantRequest,
};
pub use resource::{Locks, Refusal, Resource, one_line};

use crate::types::NodeId;
use core::fmt;

/// Unique id of a transaction: its coordinator, the coordinator's epoch, and a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId {
    /// Coordinator that began the transaction.
    pub coordinator: NodeId,
    /// Epoch in which the coordinator began the transaction.
    pub epoch: u64,
    /// Number within the epoch, from 1.
    pub number: u64,
}

crate::wire_format!(struct TxnId { coordinator, epoch, number });

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.coordinator, self.epoch, self.number)
    }
}

/// Parses the output of [`fmt::Display`].
impl core::str::FromStr for TxnId {
    type Err = core::num::ParseIntError;

    fn from_str(text: &str) -> Result<TxnId, Self::Err> {
        let mut parts = text.strip_prefix('n').unwrap_or_default().splitn(3, '.');
        let mut number = || parts.next().unwrap_or_default().parse::<u64>();
        Ok(TxnId { coordinator: NodeId(number()?), epoch: number()?, number: number()? })
    }
}

/// Outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Decision {
    /// The transaction takes effect on all participants.
    Commit,
    /// The transaction takes effect on none.
    Abort,
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Decision::Commit => "commit",
            Decision::Abort => "abort",
        })
    }
}
