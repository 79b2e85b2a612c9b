//! Errors of requests to a weak keyspace.

use synod_protocols::weak::Refusal;

/// Reason why a request to a weak keyspace failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WeakError {
    /// The request was refused and had no effect.
    Refused(Refusal),
    /// The keyspace has not started on this member yet, or was dropped.
    NotHere,
    /// There was no response in time. The request may or may not have been executed.
    TimedOut,
}
