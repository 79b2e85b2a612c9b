//! Conversion of errors from lower layers to errors of the HTTP API.

use crate::net::http1::ApiError;
use http::StatusCode;
use synod_keyspaces::Limit;
use synod_keyspaces::transactions::{BadRequest, HostError};

impl From<BadRequest> for ApiError {
    fn from(BadRequest { code, why }: BadRequest) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, code, why)
    }
}

impl From<HostError> for ApiError {
    fn from(error: HostError) -> ApiError {
        let limit = match error {
            HostError::TooLarge(limit, _) | HostError::Busy(limit) | HostError::Overloaded(limit, _) => {
                Some(limit.name())
            }
            HostError::TimeoutTooLong(_) => Some(Limit::Timeout.name()),
            HostError::DiskFull => Some(synod_etcd::Limit::DiskReserve.name()),
            _ => None,
        };
        let (status, code) = match error {
            HostError::Refused(error) => return error.into(),
            HostError::Fenced => (StatusCode::CONFLICT, "sequencer-stale"),
            HostError::NotLeader => (StatusCode::SERVICE_UNAVAILABLE, "no-leader"),
            HostError::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "not-started"),
            HostError::TooLarge(..) => (StatusCode::PAYLOAD_TOO_LARGE, "too-large"),
            HostError::Unknown(_) => (StatusCode::NOT_FOUND, "participant-unknown"),
            HostError::TimeoutTooLong(_) => (StatusCode::BAD_REQUEST, "timeout"),
            HostError::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "disk-full"),
            HostError::Busy(_) | HostError::Overloaded(..) => (StatusCode::TOO_MANY_REQUESTS, "busy"),
            HostError::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency-key-reused"),
            HostError::Storage(_) => (StatusCode::INTERNAL_SERVER_ERROR, "storage"),
            HostError::GroupUnavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "group-unavailable"),
            HostError::WrongClock => (StatusCode::SERVICE_UNAVAILABLE, "wrong-clock"),
            HostError::UnknownOutcome | HostError::UnknownInGroup(_) => {
                (StatusCode::GATEWAY_TIMEOUT, "unknown-outcome")
            }
        };
        ApiError::new(status, code, error.to_string()).maybe_at(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::AskError;

    #[test]
    fn a_request_that_a_stopping_member_may_have_executed_has_an_unknown_outcome() {
        // Clients repeat a request at another member after 503.
        let unknown = (StatusCode::GATEWAY_TIMEOUT, "unknown-outcome");
        assert_eq!(ApiError::from(AskError::Stopped).outcome(), unknown);
        assert_eq!(ApiError::from(HostError::UnknownOutcome).outcome(), unknown);
    }
}
