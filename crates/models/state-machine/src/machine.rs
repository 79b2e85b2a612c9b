//! The trait that a program implements.

use crate::{Digest, EncodingError, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use synod_protocols::log::Index;

/// A replicated state machine. `serde` writes its snapshots, in the background and from a clone.
///
/// **It must be deterministic.** Every replica applies the same commands in the same order, and again after a
/// restart, and must reach the same state. `apply` must not use clocks, random numbers or the iteration order
/// of a `HashMap`. If a command depends on such a value, include the value in the command.
pub trait StateMachine: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Version of the program's commands and state. Raise it whenever one of their types changes.
    const VERSION: Version = Version::FIRST;

    /// A change of the state. The log stores it, so later versions of the program must apply it in the same
    /// way.
    type Command: Serialize + DeserializeOwned + fmt::Debug + Send + 'static;
    /// Result of a command. It is stored if the command has a [`RequestId`](crate::RequestId).
    type Response: Serialize + DeserializeOwned + fmt::Debug + Send + 'static;
    /// A read-only request. It never leaves the process.
    type Query: fmt::Debug + Clone + Send + 'static;
    /// Result of a query.
    type Answer: fmt::Debug + Send + 'static;

    /// Applies a command. An invalid command has been committed too: report the error in the response.
    ///
    /// `index` is the command's position in the log. It is the same on every replica and increases with every
    /// command, so it can serve as an id or a fencing token.
    fn apply(&mut self, index: Index, command: Self::Command) -> Self::Response;

    /// Answers a query from the current state.
    fn query(&self, query: &Self::Query) -> Self::Answer;

    /// Returns the oldest version of the program that understands a command. The cluster refuses the command
    /// until all members run that version.
    ///
    /// By default every command counts as new, so an upgraded member accepts none until all are upgraded.
    fn required_version(_command: &Self::Command) -> Version {
        Self::VERSION
    }

    /// Migrates the state once all members run the version `to`. All replicas call it at the same position
    /// in the log, so this is the place to fill new fields and to switch on new behaviour. A cluster that is
    /// bootstrapped with a later version begins with an upgrade from [`Version::FIRST`].
    fn upgrade(&mut self, _from: Version, _to: Version) {}

    /// Returns the digest by which replicas compare their states. The default ignores the order of maps.
    /// Override it if the state has other unordered collections, such as a `HashSet`.
    ///
    /// # Errors
    /// The state cannot be serialized. The replica stops.
    fn digest(&self) -> Result<Digest, EncodingError> {
        Digest::of(self)
    }
}
