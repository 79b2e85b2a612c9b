//! Settings and reports of the adapter for a database.

use std::time::Duration;
use synod_protocols::commit::TxnId;

/// Timeouts of the adapter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Maximum time to wait for a lock. After that, the vote is no. Default 500 ms.
    pub lock: Duration,
    /// Timeout of the adapter's own statements, and of their wait for a session. A client's statement may run
    /// for this long after an abort. Default 2 s.
    pub statement: Duration,
    /// Timeout of a response from PostgreSQL, after which the connection counts as lost. For a client's work
    /// it begins at the transaction's deadline. Default 5 s.
    pub answer: Duration,
    /// Maximum idle time of an open transaction, after which PostgreSQL releases its locks. Default 5 s.
    pub open: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            lock: Duration::from_millis(500),
            statement: Duration::from_secs(2),
            answer: Duration::from_secs(5),
            open: Duration::from_secs(5),
        }
    }
}

/// A transaction in doubt: it is prepared in the database, and holds its locks until it is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InDoubt {
    /// The transaction.
    pub txn: TxnId,
    /// Time since the transaction was prepared, by the database's clock.
    pub age: Duration,
    /// Tables that it has locked or in which it has locked rows, at most 100. PostgreSQL does not list the
    /// rows.
    pub locks: Vec<String>,
}

/// Failure of a request to a database. The message is for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryError(pub(crate) String);

impl std::fmt::Display for QueryError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for QueryError {}
