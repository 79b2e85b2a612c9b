//! Types for the transfer of a snapshot, shared by state machines and their maps.

use bytes::Bytes;

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// Contents, in the state machine's encoding.
    pub bytes: Bytes,
    /// Start of the next part, in the state machine's encoding; `None` if this part is the last.
    pub next: Option<Bytes>,
}

/// Reason why bytes are not a [`Part`] of this state machine. The replica fetches the snapshot again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidPart(pub String);

/// The call that follows [`StateMachine::poll_staging`](crate::StateMachine::poll_staging).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StagingStep {
    /// [`StateMachine::stage`](crate::StateMachine::stage).
    Stage,
    /// [`StateMachine::unstage`](crate::StateMachine::unstage).
    Unstage,
    /// [`StateMachine::install`](crate::StateMachine::install).
    Install,
}
