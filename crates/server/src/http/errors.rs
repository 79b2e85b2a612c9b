//! Conversion of errors from lower layers to errors of the HTTP API.

use crate::transactions::{BadRequest, HostedError};
use crate::transport::http1::ApiError;
use http::StatusCode;

impl From<BadRequest> for ApiError {
    fn from(BadRequest { code, why }: BadRequest) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, code, why)
    }
}

impl From<HostedError> for ApiError {
    fn from(error: HostedError) -> ApiError {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        match error {
            HostedError::NotLeader => ApiError::new(
                unavailable,
                "no-leader",
                "this member is no longer the leader, so nothing was done: try again",
            ),
            HostedError::Unavailable => ApiError::new(
                unavailable,
                "not-started",
                "the transaction coordinator has not started in time, so nothing was done: try again",
            ),
            HostedError::Refused { code, why } => ApiError::new(StatusCode::BAD_REQUEST, code, why),
            HostedError::TooLarge(why) => ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", why),
            HostedError::Unknown(name) => ApiError::new(
                StatusCode::NOT_FOUND,
                "participant-unknown",
                format!(
                    "`{name}` is neither a keyspace nor a registered participant: create it at \
                     /v1/keyspaces, or register it at /v1/participants"
                ),
            ),
            HostedError::Busy => ApiError::new(
                StatusCode::TOO_MANY_REQUESTS,
                "busy",
                "too many transactions are in progress, so nothing was done: try again later",
            ),
            HostedError::UnknownOutcome => ApiError::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unknown-outcome",
                "the outcome was not known in time: the transaction may have committed or aborted, or may \
                 still be open. Wait until it is no longer listed, and read before you repeat it",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::AskError;

    #[test]
    fn a_request_that_a_stopping_member_may_have_executed_has_an_unknown_outcome() {
        // Clients repeat a request at another member after 503.
        let unknown = (StatusCode::GATEWAY_TIMEOUT, "unknown-outcome");
        assert_eq!(ApiError::from(AskError::Stopped).outcome(), unknown);
        assert_eq!(ApiError::from(HostedError::UnknownOutcome).outcome(), unknown);
    }
}
