//! Conversion of errors from lower layers to errors of the HTTP API.

use crate::transport::http1::ApiError;
use http::StatusCode;
use synod_keyspaces::transactions::{BadRequest, HostError};

impl From<BadRequest> for ApiError {
    fn from(BadRequest { code, why }: BadRequest) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, code, why)
    }
}

impl From<HostError> for ApiError {
    fn from(error: HostError) -> ApiError {
        let (status, code) = match error {
            HostError::Refused(error) => return error.into(),
            HostError::Fenced => (StatusCode::CONFLICT, "sequencer-stale"),
            HostError::NotLeader => (StatusCode::SERVICE_UNAVAILABLE, "no-leader"),
            HostError::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "not-started"),
            HostError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "too-large"),
            HostError::Unknown(_) => (StatusCode::NOT_FOUND, "participant-unknown"),
            HostError::Busy => (StatusCode::TOO_MANY_REQUESTS, "busy"),
            HostError::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency-key-reused"),
            HostError::Storage(_) => (StatusCode::INTERNAL_SERVER_ERROR, "storage"),
            HostError::GroupUnavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "group-unavailable"),
            HostError::WrongClock => (StatusCode::SERVICE_UNAVAILABLE, "wrong-clock"),
            HostError::UnknownOutcome | HostError::UnknownInGroup(_) => {
                (StatusCode::GATEWAY_TIMEOUT, "unknown-outcome")
            }
        };
        ApiError::new(status, code, error.to_string())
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
        assert_eq!(ApiError::from(HostError::UnknownOutcome).outcome(), unknown);
    }
}
