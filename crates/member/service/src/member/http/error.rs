//! Errors of the HTTP API, and their conversion from those of lower layers.

use super::permissions::{described, refused};
use super::{Encoded, Request};
use crate::member::standing::GroupRejection;
use crate::member::{Rejection, SpaceLimit};
use http::StatusCode;
use synod_api::error::{ErrorCode, ErrorDetail, ErrorResponse};
use synod_keyspaces::Limit;
use synod_keyspaces::session::SessionError;
use synod_keyspaces::transactions::{BadRequest, HostError, Problem};
use synod_protocols::weak::TokenError;
use synod_replica::ClientError;
use synod_replica::model::ModelError;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// HTTP status.
    pub status: StatusCode,
    /// Code for programs.
    pub code: ErrorCode,
    /// Message for people: the problem, and what to do.
    pub message: String,
    /// Name of the limit that has refused the request.
    pub limit: Option<&'static str>,
    /// Name and value of the header that the status requires.
    header: Option<(&'static str, String)>,
}

impl ApiError {
    /// Creates an error.
    pub fn new(status: StatusCode, code: ErrorCode, message: impl Into<String>) -> ApiError {
        ApiError { status, code, message: message.into(), limit: None, header: None }
    }

    /// Creates an error for a malformed request.
    pub fn malformed(why: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, ErrorCode::Malformed, why)
    }

    /// Names the option whose limit has refused the request: in the message, the log and the metrics.
    pub fn at(mut self, option: &'static str) -> ApiError {
        if option != Limit::Fixed.name() && !self.message.contains(option) {
            self.message += &format!(" (the member's limit {option})");
        }
        ApiError { limit: Some(option), ..self }
    }

    /// Same as [`ApiError::at`], if a limit has refused the request.
    pub fn maybe_at(self, option: Option<&'static str>) -> ApiError {
        option.into_iter().fold(self, ApiError::at)
    }

    /// Creates the error for a change that may or may not take effect.
    pub fn unknown_outcome(why: &str) -> ApiError {
        let why = format!("{why}: a change may or may not take effect. Read before you repeat it");
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, ErrorCode::UnknownOutcome, why)
    }

    /// Creates the error for a request that the member has rejected.
    pub fn rejected(rejection: Rejection, request: &Request) -> ApiError {
        match rejection {
            Rejection::Access(error) => refused(&error, &described(request.route.access)),
            Rejection::TooManyLogins => ClientError::Busy.into(),
            Rejection::NotStarted(_) => unavailable(ErrorCode::NotStarted, rejection.to_string()),
            Rejection::Damaged | Rejection::Corrupt => ClientError::Damaged.into(),
            Rejection::Group(rejection) => rejected_by_group(&rejection),
            Rejection::NoSpace(limit) => no_space(limit),
            Rejection::Behind(error) => behind(error),
            Rejection::Replica(error) => error.into(),
            Rejection::Deadline => ClientError::Timeout.into(),
            Rejection::Interrupted => Self::unknown_outcome("this member has found damage in its data"),
            Rejection::Stopped if request.route.is_read() => stopping(),
            Rejection::Stopped => Self::unknown_outcome("this member has stopped before it responded"),
        }
    }

    /// Encodes the error as a response.
    pub fn encode(&self) -> Encoded {
        let error = ErrorDetail::new(self.code, self.message.clone());
        let body = synod_api::to_json(&ErrorResponse { error }).to_string();
        let (name, value) = self.header.clone().unzip();
        Encoded::new(self.status, "application/json", body).with(name.unwrap_or_default(), value)
    }

    pub(super) fn with_header(self, name: &'static str, value: String) -> ApiError {
        ApiError { header: Some((name, value)), ..self }
    }
}

pub(super) fn bad_request(code: ErrorCode, why: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, code, why)
}

pub(super) fn conflict(code: ErrorCode, why: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, code, why)
}

pub(super) fn unavailable(code: ErrorCode, why: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, code, why)
}

pub(super) fn stopping() -> ApiError {
    unavailable(ErrorCode::Stopping, "this member is stopping, so nothing was done: use another member")
}

pub(super) fn invalid_after() -> ApiError {
    bad_request(
        ErrorCode::After,
        "`after` is invalid: send the field `next` of the previous response unchanged",
    )
}

pub(super) fn unreadable(error: impl std::fmt::Display) -> ApiError {
    let why = format!("this member cannot read its state ({error}): use another member");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::Storage, why)
}

/// Converts the failure to catch up. Unlike after other timeouts, the outcome is known.
pub(super) fn behind(error: ClientError) -> ApiError {
    match error {
        ClientError::Timeout => unavailable(ErrorCode::Behind, Rejection::Behind(error).to_string()),
        error => error.into(),
    }
}

pub(super) fn no_space(limit: SpaceLimit) -> ApiError {
    let why = match limit {
        SpaceLimit::DiskReserve => "the disk is full, so nothing was done: delete data or free some space",
        _ => "a quota is exceeded, so nothing was done: delete data, and see `synod status`",
    };
    ApiError::new(StatusCode::INSUFFICIENT_STORAGE, ErrorCode::DiskFull, why).at(limit.name())
}

fn rejected_by_group(rejection: &GroupRejection) -> ApiError {
    match rejection {
        GroupRejection::Waiting => unavailable(ErrorCode::NotStarted, rejection.to_string()),
        // All other groups forward the request.
        GroupRejection::OtherGroup { endpoints } => {
            let first = endpoints.join(",");
            let why =
                format!("this member's group was removed, so nothing was done: use --endpoints {first}");
            unavailable(ErrorCode::GroupUnavailable, why)
        }
        _ => unavailable(ErrorCode::GroupUnavailable, rejection.to_string()),
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> ApiError {
        match error {
            ClientError::NoLeader => unavailable(
                ErrorCode::NoLeader,
                "no leader is known, so nothing was done: try again, or use another member",
            ),
            ClientError::Busy => {
                let why = "too many requests are pending, so nothing was done: try again later";
                ApiError::new(StatusCode::TOO_MANY_REQUESTS, ErrorCode::Busy, why).at(Limit::Requests.name())
            }
            ClientError::DiskFull => no_space(SpaceLimit::DiskReserve),
            ClientError::Damaged => unavailable(
                ErrorCode::Damaged,
                "this member's data is damaged, so nothing was done: use another member. `synod status` \
                 shows if this one repairs itself, or what to do",
            ),
            ClientError::TooLarge => {
                let why = "the request is too large for a log entry: split it";
                ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge, why).at(Limit::Fixed.name())
            }
            ClientError::Timeout => ApiError::unknown_outcome("no response in time"),
            ClientError::UnknownCommand => conflict(
                ErrorCode::Refused,
                "the cluster does not support this request, so nothing was done: check `synod status` for a \
                 pending upgrade",
            ),
            ClientError::Change(why) => {
                conflict(ErrorCode::Refused, format!("the membership was not changed: {why}"))
            }
            ClientError::Unsupported => conflict(
                ErrorCode::Refused,
                "the consensus protocol of this cluster does not support this request",
            ),
        }
    }
}

impl From<ModelError> for ApiError {
    fn from(error: ModelError) -> ApiError {
        unreadable(error)
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> ApiError {
        let invalid = StatusCode::BAD_REQUEST;
        let (status, code) = match &error {
            SessionError::TooLong => (StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::SessionTooLong),
            SessionError::Token(TokenError::Malformed) => (invalid, ErrorCode::SessionMalformed),
            SessionError::Token(TokenError::OtherCluster(_)) => (invalid, ErrorCode::SessionOtherCluster),
            SessionError::Token(TokenError::OtherKeyspace(_)) => (invalid, ErrorCode::SessionOtherKeyspace),
            SessionError::Token(TokenError::Forged) => (invalid, ErrorCode::SessionForged),
            SessionError::Behind { .. } => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Behind),
        };
        ApiError::new(status, code, error.to_string())
    }
}

impl From<BadRequest> for ApiError {
    fn from(BadRequest { code, why }: BadRequest) -> ApiError {
        let code = match code {
            Problem::Apart => ErrorCode::Apart,
            Problem::At => ErrorCode::At,
            Problem::Empty => ErrorCode::Empty,
            Problem::Key => ErrorCode::Key,
            Problem::KeyspaceUnknown => ErrorCode::KeyspaceUnknown,
            Problem::Malformed => ErrorCode::Malformed,
            Problem::NotInDoubt => ErrorCode::NotInDoubt,
            Problem::NotOnTheLog => ErrorCode::NotOnTheLog,
            Problem::Operation => ErrorCode::Operation,
            Problem::Timeout => ErrorCode::Timeout,
            Problem::Ttl => ErrorCode::Ttl,
            Problem::Twice => ErrorCode::Twice,
            Problem::WrongWork => ErrorCode::WrongWork,
        };
        bad_request(code, why)
    }
}

impl From<HostError> for ApiError {
    fn from(error: HostError) -> ApiError {
        let limit = match error {
            HostError::TooLarge(limit, _) | HostError::Busy(limit) | HostError::Overloaded(limit, _) => {
                Some(limit.name())
            }
            HostError::DiskFull => Some(crate::member::Limit::DiskReserve.name()),
            _ => None,
        };
        let (status, code) = match error {
            HostError::Refused(error) => return error.into(),
            HostError::Saga(_) => (StatusCode::BAD_REQUEST, ErrorCode::Plan),
            HostError::Fenced => (StatusCode::CONFLICT, ErrorCode::SequencerStale),
            HostError::NotLeader => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::NoLeader),
            HostError::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::NotStarted),
            HostError::TooLarge(..) => (StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge),
            HostError::Unknown(_) => (StatusCode::NOT_FOUND, ErrorCode::ParticipantUnknown),
            HostError::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, ErrorCode::DiskFull),
            HostError::Busy(_) | HostError::Overloaded(..) => {
                (StatusCode::TOO_MANY_REQUESTS, ErrorCode::Busy)
            }
            HostError::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, ErrorCode::IdempotencyKeyReused),
            HostError::Storage(_) => (StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::Storage),
            HostError::GroupUnavailable(_) | HostError::GroupDown(..) => {
                (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::GroupUnavailable)
            }
            HostError::WrongClock => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::WrongClock),
            HostError::UnknownOutcome | HostError::UnknownInGroup(_) => {
                (StatusCode::GATEWAY_TIMEOUT, ErrorCode::UnknownOutcome)
            }
        };
        ApiError::new(status, code, error.to_string()).maybe_at(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_a_stopping_member_may_have_executed_has_an_unknown_outcome() {
        let request =
            Request::parse("POST", "/v1/sagas", Default::default(), Default::default()).expect("a route");
        // Clients retry at another member after 503.
        for error in [ApiError::rejected(Rejection::Stopped, &request), HostError::UnknownOutcome.into()] {
            assert_eq!((error.status, error.code), (StatusCode::GATEWAY_TIMEOUT, ErrorCode::UnknownOutcome));
        }
    }
}
