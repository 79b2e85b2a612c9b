//! State machines of programs, which a replicated log drives.

use crate::log::Index;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// A replicated state machine.
///
/// **It must be deterministic.** Every replica applies the same commands in the same order, and again after a
/// restart, and must reach the same state. `apply` must not use clocks, random numbers or the iteration order
/// of a `HashMap`. If a command depends on such a value, include the value in the command.
///
/// The server replicates it on real machines (`synod_server::Replica`). The simulator runs the same code
/// under faults, and finds replicas that differ (`synod_sim::Simulation::replicated`).
pub trait StateMachine: Send + 'static {
    /// Result of a command, for its proposer. It never leaves the process.
    type Response: fmt::Debug + Send + 'static;
    /// A read-only request. It never leaves the process.
    type Query: fmt::Debug + Clone + Send + 'static;
    /// Result of a query.
    type Answer: fmt::Debug + Send + 'static;

    /// Applies a command. An invalid command has been committed too: report the error in the response.
    ///
    /// `index` is the command's position in the log. It is the same on every replica and increases with every
    /// command, so it can serve as an id or a fencing token.
    fn apply(&mut self, index: Index, command: &[u8]) -> Self::Response;

    /// Answers a query from the current state.
    fn query(&self, query: &Self::Query) -> Self::Answer;

    /// Encodes the whole state. Called when the log is truncated, and when another replica is too far behind
    /// to catch up from the log.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the state with one encoded by [`StateMachine::snapshot`]. It may come from another replica or
    /// an earlier version of the program.
    ///
    /// # Errors
    /// A message for the operator. The replica stops and reports it.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String>;
}
