//! Errors, by what they say about the effect of a call.

use synod_api::error::ErrorCode;

/// Result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Error of a call. [`Error::is_not_applied`] tells if the call may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Not applied: no member could serve the call before its deadline.
    #[error("no member could serve the request ({}). Check the cluster and the endpoints", reasons(.0))]
    Unavailable(Vec<EndpointFailure>),
    /// Not applied: the cluster has refused the call.
    #[error("{message}")]
    Refused {
        /// HTTP status.
        status: u16,
        /// The reason, for programs.
        code: ErrorCode,
        /// The reason, and what to do.
        message: String,
    },
    /// Not applied: a participant has refused the transaction.
    #[error("the transaction has aborted: {message}")]
    Aborted {
        /// The reason for programs, such as [`ErrorCode::Declined`].
        code: ErrorCode,
        /// The reason.
        message: String,
    },
    /// Not applied: the transaction has aborted for a temporary reason, such as a concurrent change.
    /// [`Client::transact`](crate::Client::transact) retries until its deadline before it returns this.
    #[error("the transaction has aborted: {0}. Try again later")]
    Conflict(String),
    /// Not applied: the configuration, an argument or a stored value is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The order id belongs to an order with other arguments, which **may have taken effect**.
    #[error("{0}")]
    OrderReused(String),
    /// The call **may have taken effect**, or may still do so.
    #[error(
        "the outcome is unknown ({0}). It may still take effect, so retry only with the same order id, \
         or if running twice does no harm"
    )]
    OutcomeUnknown(String),
    /// The lock may have passed to another client before its release.
    #[error("the lock was lost. Check the work that did not use its sequencer")]
    LockLost,
}

/// The last failure of a call at one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointFailure {
    /// Address of the member.
    pub endpoint: String,
    /// The reason.
    pub why: String,
}

impl Error {
    /// True if this call has had no effect, and never will. With an order id, the same holds for all earlier
    /// calls with that id, apart from those of a newer lock holder.
    pub fn is_not_applied(&self) -> bool {
        !matches!(self, Error::OutcomeUnknown(_) | Error::OrderReused(_) | Error::LockLost)
    }

    /// Returns the code of a refusal or an abort.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Error::Refused { code, .. } | Error::Aborted { code, .. } => Some(*code),
            Error::OrderReused(_) => Some(ErrorCode::OrderReused),
            _ => None,
        }
    }

    /// Creates the error for a successful response that lacks a field.
    pub(crate) fn missing(field: &str) -> Error {
        Error::OutcomeUnknown(format!("the response has no valid `{field}`"))
    }
}

fn reasons(tried: &[EndpointFailure]) -> String {
    let reasons: Vec<String> =
        tried.iter().map(|failure| format!("{}: {}", failure.endpoint, failure.why)).collect();
    if reasons.is_empty() { "the deadline has passed".to_owned() } else { reasons.join("; ") }
}
