//! The state machine on top of the log.

use crate::leases::LeaseOwner;
use crate::transfer::{InvalidPart, Part, StagingStep};
use crate::types::WallTime;
use crate::versions::Versions;
use bytes::Bytes;
use std::task::Poll;
use synod_protocols::log::{Index, Ticket};

/// Metadata that a state machine stores for the replica, beside its own data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Metadata that is equal on all members with the same applied index.
    pub replicated: Bytes,
    /// Metadata of this member alone.
    pub own: Bytes,
}

/// Reason why a [`StateMachine::persist`] has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PersistError(pub String);

/// Computation of a digest of a state. Each call does about a millisecond of work, or begins it in the
/// background. The last one returns the digest.
pub type DigestTask<E> = Box<dyn FnMut() -> Result<Option<u64>, E>>;

/// A deterministic state machine driven by a replicated log. The same commands in the same order give the
/// same state and responses on every member.
///
/// [`StateMachine::commit`] need not sync. A crash may lose commits if two conditions hold: commands and
/// metadata are lost together, and later commits are lost before earlier ones. The log then replays them.
/// Before the replica truncates the log it calls [`StateMachine::persist`].
pub trait StateMachine {
    /// A read-only request.
    type Query: std::fmt::Debug + Clone;
    /// Answer to a query.
    type Answer: std::fmt::Debug;
    /// Response to a command.
    type Response: std::fmt::Debug;
    /// Failure of the underlying storage. It stops the member, unless it is [damage](StateMachine::damage).
    type Error: std::fmt::Display;
    /// The state as of one commit, kept for sending it to a peer.
    type View;

    /// Returns the [version](crate::versions) that has introduced a command, or `None` if this release cannot
    /// decode it. The result must not depend on the state.
    fn required_version(&self, _command: &Bytes) -> Option<u8> {
        Some(Versions::FIRST)
    }

    /// Returns the cluster's version before the first entry of the log. It must be equal on all members and
    /// in all releases, so only tests and simulations change it.
    fn first_version(&self) -> u8 {
        Versions::FIRST
    }

    /// Tells the state machine the cluster's version, before each [`StateMachine::apply`].
    fn set_version(&mut self, _version: u8) {}

    /// Tells the state machine before each [`StateMachine::apply`] if a client of this member may wait for
    /// the response. Otherwise it is dropped, and need not be complete.
    fn set_answered(&mut self, _is_answered: bool) {}

    /// Applies a committed command. An invalid command is answered in the response, never by an error.
    ///
    /// `time` is the leader's clock when it proposed the command. It is equal on all members, but it can be
    /// wrong and [go back](WallTime::followed_by), so nothing may expire by it.
    ///
    /// # Errors
    /// Fails only if the stored state is inaccessible or damaged.
    fn apply(&mut self, index: Index, time: WallTime, command: Bytes) -> Result<Self::Response, Self::Error>;

    /// Begins to load the data of a command that is about to be applied, without waiting for it. Returns true
    /// if some of it was not cached. Nothing but speed may depend on this, because the command may never be
    /// committed.
    fn prefetch(&self, _command: Bytes) -> bool {
        false
    }

    /// Answers a query from the applied state, committed or not.
    ///
    /// # Errors
    /// Fails if the stored state is unreadable or damaged.
    fn query(&mut self, query: Self::Query) -> Result<Self::Answer, Self::Error>;

    /// Calls `visit` for each data model with leases, whose time the leader counts.
    fn lease_owners(&mut self, _visit: &mut dyn FnMut(&mut dyn LeaseOwner)) {}

    /// Returns the approximate size of an answer in bytes, see [`ReplicaLimits`](crate::ReplicaLimits).
    fn answer_bytes(_answer: &Self::Answer) -> usize {
        0
    }

    /// Returns the approximate size of a response in bytes, see [`ReplicaLimits`](crate::ReplicaLimits).
    fn response_bytes(_response: &Self::Response) -> usize {
        0
    }

    /// Returns the size of the changes that commits can still take without waiting for the disk, in bytes.
    ///
    /// A leader proposes less when this gets small, because a member that waits cannot answer its peers.
    fn room_bytes(&self) -> usize {
        usize::MAX
    }

    /// Returns the approximate memory of the changes since the last commit, in bytes. The replica commits
    /// early if it exceeds [`ReplicaLimits::commit_bytes_max`](crate::ReplicaLimits::commit_bytes_max).
    fn uncommitted_bytes(&self) -> usize {
        0
    }

    /// Returns the metadata of the last successful commit or installed snapshot.
    ///
    /// # Errors
    /// Fails if the stored state is unreadable or damaged.
    fn metadata(&self) -> Result<Option<Stored>, Self::Error>;

    /// Stores all changes since the last commit together with the replica's metadata, atomically.
    ///
    /// # Errors
    /// Fails if the storage cannot apply the changes.
    fn commit(&mut self, stored: Stored) -> Result<(), Self::Error>;

    /// Begins to make all commits so far durable, and returns at once.
    ///
    /// On completion the host passes [`Input::Persisted`](crate::Input::Persisted) with this ticket to the
    /// replica. How the host learns of the completion is up to host and state machine. At most one persist is
    /// in flight.
    ///
    /// # Errors
    /// Fails if the storage cannot begin to write, for example after an earlier write has failed.
    fn persist(&mut self, ticket: Ticket) -> Result<(), Self::Error>;

    /// Called when the persist with this ticket is complete.
    fn persisted(&mut self, _ticket: Ticket) {}

    /// Returns the state as of the last commit. Later commits do not change the view. Only a few views exist
    /// at a time. For a peer's snapshot, the replica first commits everything that is applied.
    ///
    /// # Errors
    /// Fails if the stored state is unreadable or damaged.
    fn view(&mut self) -> Result<Self::View, Self::Error>;

    /// True unless the view is still being prepared in the background. Peers ask again meanwhile.
    fn is_view_ready(_view: &Self::View) -> bool {
        true
    }

    /// Reads the part of a view that begins at `from`; empty means the beginning.
    ///
    /// The part has about `bytes_max` bytes, and at least one item.
    ///
    /// # Errors
    /// Fails if the stored state is unreadable or damaged.
    fn read(&self, view: &Self::View, from: &Bytes, bytes_max: usize) -> Result<Part, Self::Error>;

    /// Same as [`StateMachine::read`], but may read in the background. The replica repeats the call until the
    /// part is ready, because a member that waits for its disk cannot answer its peers.
    fn poll_read(
        &self,
        view: &Self::View,
        from: &Bytes,
        bytes_max: usize,
    ) -> Poll<Result<Part, Self::Error>> {
        Poll::Ready(self.read(view, from, bytes_max))
    }

    /// Continues to store the staged parts, without waiting. Returns true if `next` would not wait for them.
    ///
    /// The replica repeats the call until then, because a member that waits cannot answer its peers.
    ///
    /// # Errors
    /// Fails if the staged data cannot be stored.
    fn poll_staging(&mut self, _next: StagingStep) -> Result<bool, Self::Error> {
        Ok(true)
    }

    /// Stages a part of another member's view, while the current state remains in use.
    ///
    /// Parts arrive in order. `first` discards what was staged before. The inner error gives the reason why
    /// `part` is not valid output of [`StateMachine::read`].
    ///
    /// # Errors
    /// Fails if the staged data cannot be stored.
    fn stage(&mut self, first: bool, part: Bytes) -> Result<Result<(), InvalidPart>, Self::Error>;

    /// True if the staged parts, which are a whole view of one peer, differ from what that peer has written.
    fn is_staged_altered(&self) -> bool {
        false
    }

    /// Discards the staged parts.
    fn unstage(&mut self);

    /// Replaces the state by the staged one, together with the replica's metadata.
    ///
    /// The result is durable on return. A crash leaves either the old state or the new one. This ends a
    /// [`StateMachine::persist`] in flight; the host need not answer it.
    ///
    /// # Errors
    /// Fails if the new state cannot be made durable.
    fn install(&mut self, stored: Stored) -> Result<(), Self::Error>;

    /// Describes the damage that checksums have shown since the last [`StateMachine::install`]. The replica
    /// then repairs the state.
    ///
    /// A state machine that reports damage must allow a repair from several damaged copies:
    ///
    /// - [`StateMachine::read`] returns only intact items, and fails if the first one is damaged.
    /// - After a part that is not empty, another member's view of the same index can continue.
    /// - A snapshot of one empty part is the initial state.
    /// - A [`StateMachine::commit`] that fails has changed nothing.
    fn damage(&self) -> Option<String> {
        None
    }

    /// True if the error shows that the state contradicts itself, although its checksums are right. The
    /// replica then replaces all of it.
    fn is_inconsistency(_error: &Self::Error) -> bool {
        false
    }

    /// Returns to the state that a crash would leave, or to a later commit. It includes all commits before
    /// the last [`StateMachine::persist`]. Called only after [`StateMachine::damage`].
    ///
    /// # Errors
    /// Fails if the stored state cannot be restored.
    fn revert(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Begins a digest of the state as of the last commit, which covers all applied commands. Later commits
    /// do not change the result. It must be equal on all members that have applied the same entries,
    /// or [`DIGEST_ALTERED`](crate::comparison::DIGEST_ALTERED).
    ///
    /// `None` if the state machine has no such digest. Its replicas are then not compared.
    ///
    /// # Errors
    /// Fails if the stored state is unreadable or damaged.
    fn digest(&mut self) -> Result<Option<DigestTask<Self::Error>>, Self::Error> {
        Ok(None)
    }
}
