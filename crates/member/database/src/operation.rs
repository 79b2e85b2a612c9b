//! The operations that a host executes in the database, and their results.

use bytes::Bytes;
use synod_protocols::commit::{Decision, Refusal, Stamp};

/// An operation for the transaction of a [`Plan`](crate::Plan).
///
/// The operations from `Begin` to `RollBack` share one session. The host closes it when an operation's
/// outcome is unknown or the plan ends, which rolls back. All others commit by themselves, on any session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Yields the [`Response::State`]. A failover may undo it. If the transaction ends concurrently, it may
    /// appear neither prepared nor marked.
    LookUp,
    /// Same as `LookUp`, and then commits a write without any effect, on the same connection.
    Confirm,
    /// Raises the fence and deletes the marks below its floor, atomically. Yields the [`Response::Fence`].
    RaiseFence(Stamp),
    /// Same as `RaiseFence`, but waits for one-phase commits. Yields no fence if the host is doing it
    /// already.
    RaiseFloor(Stamp),

    /// Begins a serializable transaction.
    Begin,
    /// Yields the [`Response::Fence`], and locks it until the transaction ends.
    HoldFence,
    /// Inserts the mark of a commit. Fails with a unique violation if there is a mark.
    MarkCommit,
    /// Executes the client's work, and yields its [`Response::Answer`].
    Run(Bytes),
    /// `PREPARE TRANSACTION`.
    Prepare,
    /// Stores the work's answer in the mark, and commits.
    Commit(Bytes),
    /// Rolls back, if the session is still open.
    RollBack,

    /// `COMMIT PREPARED` or `ROLLBACK PREPARED`.
    End(Decision),
    /// Writes the mark of an abort, or writes it again, unless the transaction has committed. Waits for a
    /// concurrent attempt. Yields the [`Response::State`] afterwards, from the same connection.
    MarkAbort(Refusal),
    /// Writes the mark of an abort unless there is a mark, and waits for no disk or standby.
    MarkAbortSoon(Refusal),
    /// Writes a note, or turns it into one of damage. Yields [`Response::Noted`].
    Note {
        /// Outcome in this database.
        here: Decision,
        /// True if the coordinator has decided differently.
        is_damage: bool,
    },
    /// Deletes the note, unless it is one of damage.
    ForgetNote,
}

/// An operation that the primary has executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Executed {
    /// Its result.
    pub response: Response,
    /// True if PostgreSQL has warned that it has stopped waiting for its synchronous standby.
    pub has_cancelled_wait: bool,
}

/// Result of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The operation yields nothing.
    Done,
    /// State of the transaction.
    State(TxnState),
    /// The coordinator's fence.
    Fence(Option<Stamp>),
    /// Data that the work has read.
    Answer(Bytes),
    /// Result of writing a note.
    Noted {
        /// True if that has changed anything.
        is_new: bool,
    },
}

/// State of a transaction in the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnState {
    /// Fence of its coordinator.
    pub fence: Option<Stamp>,
    /// Its outcome.
    pub mark: Option<Mark>,
    /// True if it is prepared.
    pub is_prepared: bool,
    /// Manual resolution that the coordinator has not confirmed.
    pub heuristic: Option<Decision>,
}

/// Recorded outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// It has committed.
    Committed {
        /// Data that it has read, if it was a one-phase commit.
        answer: Bytes,
    },
    /// It has aborted.
    Aborted {
        /// Reason.
        why: Refusal,
    },
}

impl Mark {
    pub(crate) fn decision(&self) -> Decision {
        match self {
            Mark::Committed { .. } => Decision::Commit,
            Mark::Aborted { .. } => Decision::Abort,
        }
    }
}
