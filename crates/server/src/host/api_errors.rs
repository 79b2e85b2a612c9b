//! Conversion of the store's errors to errors of the HTTP API.

use super::AskError;
use super::session::SessionError;
use crate::net::http1::ApiError;
use http::StatusCode;
use synod_etcd::Limit;
use synod_replica::ClientError;

impl From<AskError> for ApiError {
    fn from(error: AskError) -> ApiError {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        match error {
            AskError::Stopped => ApiError::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unknown-outcome",
                "this member has stopped before it responded: a change may or may not take effect. Read from \
                 another member before you repeat it",
            ),
            AskError::Replica(ClientError::NoLeader) => ApiError::new(
                unavailable,
                "no-leader",
                "no leader is known, so nothing was done: try again, or use another member",
            ),
            AskError::Replica(ClientError::Busy) => ApiError::new(
                StatusCode::TOO_MANY_REQUESTS,
                "busy",
                "too many requests are pending, so nothing was done: try again later",
            )
            .at(Limit::Requests.name()),
            AskError::Replica(ClientError::DiskFull) => ApiError::new(
                StatusCode::INSUFFICIENT_STORAGE,
                "disk-full",
                "the disk is full, so nothing was done: free some space on it",
            )
            .at(Limit::DiskReserve.name()),
            AskError::Replica(ClientError::Damaged) => ApiError::new(
                unavailable,
                "damaged",
                "this member's data is damaged, so nothing was done: use another member. `synod status` \
                 shows if this one repairs itself, or what to do",
            ),
            AskError::Replica(ClientError::TooLarge) => ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "too-large",
                "the request is too large for a log entry: split it",
            )
            .at(synod_keyspaces::Limit::Fixed.name()),
            AskError::Replica(ClientError::Timeout) => ApiError::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unknown-outcome",
                "no response in time: a change may or may not take effect. Read before you repeat it",
            ),
            AskError::Replica(ClientError::Change(why)) => ApiError::new(
                StatusCode::CONFLICT,
                "refused",
                format!("the membership was not changed: {why}"),
            ),
            AskError::Replica(ClientError::Unsupported) => ApiError::new(
                StatusCode::CONFLICT,
                "refused",
                "the consensus protocol of this cluster does not support this request",
            ),
        }
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> ApiError {
        let status = match &error {
            SessionError::TooLong => StatusCode::PAYLOAD_TOO_LARGE,
            SessionError::Token(_) => StatusCode::BAD_REQUEST,
            SessionError::Behind { .. } => StatusCode::SERVICE_UNAVAILABLE,
            SessionError::Busy => StatusCode::TOO_MANY_REQUESTS,
        };
        let limit = matches!(error, SessionError::Busy).then(|| Limit::Requests.name());
        ApiError::new(status, error.code(), error.to_string()).maybe_at(limit)
    }
}
