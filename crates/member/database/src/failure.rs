//! Failures of operations, and their meaning for a transaction.

use std::fmt;
use synod_protocols::Describe;
use synod_protocols::commit::Refusal;

/// SQLSTATE of a duplicate key.
pub const UNIQUE_VIOLATION: &str = "23505";
/// SQLSTATE of a prepared transaction that does not exist.
pub const UNDEFINED_OBJECT: &str = "42704";
/// SQLSTATE of a timeout while waiting for a lock.
pub const LOCK_NOT_AVAILABLE: &str = "55P03";

/// Reason why an operation failed. After `Lost` the outcome is unknown; after all others it had no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// PostgreSQL has refused the operation.
    Refused {
        /// The SQLSTATE.
        code: String,
        /// Message for the user.
        why: String,
    },
    /// The client's work has failed, as opposed to one of the adapter's own statements.
    Work(Refusal),
    /// All sessions are in use.
    Busy,
    /// The connection could not be opened.
    Unreachable(String),
    /// There was no final response: **the operation may have been executed**.
    Lost(String),
}

impl Failure {
    /// Creates the failure of work that is invalid, whatever the data.
    pub fn invalid(why: impl Into<String>) -> Failure {
        Failure::Work(Refusal::Failed { why: why.into() })
    }

    /// True if PostgreSQL has refused the operation with this SQLSTATE.
    pub fn is(&self, expected: &str) -> bool {
        matches!(self, Failure::Refused { code, .. } if code == expected)
    }

    /// Returns the reason for a no vote. The caller must ensure that nothing can have been promised.
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Failure::Busy => Refusal::Busy,
            Failure::Refused { code, why } => classify(code, why.clone()),
            Failure::Work(refusal) => refusal.clone(),
            Failure::Unreachable(why) | Failure::Lost(why) => Refusal::Unavailable { why: why.clone() },
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Busy => f.write_str("too many transactions are in progress at this database: try again"),
            failure => f.write_str(&failure.refusal().detail()),
        }
    }
}

/// Classifies an error by its code (appendix A of PostgreSQL's manual). An order stores `Declined` as its
/// outcome, so only errors that are known to be about the data get it.
fn classify(code: &str, why: String) -> Refusal {
    match (code.get(..2).unwrap_or_default(), code) {
        // A constraint, a view's check option, a number out of range, or `RAISE EXCEPTION`.
        ("23" | "44", _) | (_, "22003" | "P0001") => Refusal::Declined { why },
        // A serialization failure, a deadlock, or a lock that is not available.
        ("40", _) | (_, LOCK_NOT_AVAILABLE | "55006") => Refusal::Conflict { why },
        // Connections, resources, cancellations and timeouts, I/O, or a standby that is read-only.
        ("08" | "53" | "57" | "58", _) | (_, "25006") => Refusal::Unavailable { why },
        _ => Refusal::Failed { why },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_the_data_decline_a_transaction() {
        for (name, code, expected) in [
            ("check_violation", "23514", "declined"),
            ("unique_violation", "23505", "declined"),
            ("raise_exception", "P0001", "declined"),
            ("serialization_failure", "40001", "conflict"),
            ("deadlock_detected", "40P01", "conflict"),
            ("lock_not_available", "55P03", "conflict"),
            ("query_canceled", "57014", "unavailable"),
            ("connection_failure", "08006", "unavailable"),
            ("disk_full", "53100", "unavailable"),
            ("too_many_connections", "53300", "unavailable"),
            ("out_of_memory", "53200", "unavailable"),
            ("read_only_sql_transaction", "25006", "unavailable"),
            ("insufficient_privilege", "42501", "failed"),
            ("undefined_table", "42P01", "failed"),
            ("syntax_error", "42601", "failed"),
            ("data_corrupted", "XX001", "failed"),
            ("an unknown code", "ZZ999", "failed"),
        ] {
            assert_eq!(classify(code, String::new()).name(), expected, "{name}");
        }
    }
}
