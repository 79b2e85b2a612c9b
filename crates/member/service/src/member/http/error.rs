//! Errors of the HTTP API, and their conversion from those of lower layers.

use super::permissions::{described, refused};
use super::{Encoded, Request};
use crate::member::groups::GroupRejection;
use crate::member::{Rejection, SpaceLimit};
use http::StatusCode;
use synod_api::error::{CODES, ErrorDetail, ErrorResponse};
use synod_keyspaces::Limit;
use synod_keyspaces::session::SessionError;
use synod_keyspaces::transactions::{BadRequest, HostError};
use synod_replica::ClientError;
use synod_replica::model::ModelError;

/// An error response, or a redirect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// HTTP status.
    pub status: StatusCode,
    /// One of [`CODES`].
    pub code: &'static str,
    /// Message for people: the problem, and what to do.
    pub message: String,
    /// Name of the limit that has refused the request.
    pub limit: Option<&'static str>,
    /// Name and value of the header that the status requires.
    header: Option<(&'static str, String)>,
}

impl ApiError {
    /// Creates an error.
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> ApiError {
        debug_assert!(CODES.iter().any(|(known, _)| *known == code), "add `{code}` to the error codes");
        ApiError { status, code, message: message.into(), limit: None, header: None }
    }

    /// Creates an error for a malformed request.
    pub fn malformed(why: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, "malformed", why)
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
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, "unknown-outcome", why)
    }

    /// Creates the error for a request that the member has rejected.
    pub fn rejected(rejection: Rejection, request: &Request) -> ApiError {
        match rejection {
            Rejection::Access(error) => refused(&error, &described(request.route.access)),
            Rejection::TooManyLogins => ClientError::Busy.into(),
            Rejection::NotStarted(_) => unavailable("not-started", rejection.to_string()),
            Rejection::Damaged | Rejection::Corrupt => ClientError::Damaged.into(),
            Rejection::Group(rejection) => rejected_by_group(&rejection, request),
            Rejection::NoSpace(limit) => no_space(limit),
            Rejection::Behind(error) => behind(error),
            Rejection::Replica(error) => error.into(),
            Rejection::Deadline => ClientError::Timeout.into(),
            Rejection::Interrupted => Self::unknown_outcome("this member has found damage in its data"),
            Rejection::Stopped if request.route.is_read() => stopping(),
            Rejection::Stopped => Self::unknown_outcome("this member has stopped before it responded"),
        }
    }

    /// Returns the target of a redirect.
    pub fn location(&self) -> Option<&str> {
        self.header.as_ref().filter(|(name, _)| *name == "location").map(|(_, url)| url.as_str())
    }

    /// Encodes the error as a response.
    pub fn encode(&self) -> Encoded {
        let error = ErrorDetail { code: self.code.to_owned(), message: self.message.clone() };
        let body = synod_api::to_json(&ErrorResponse { error }).to_string();
        let (name, value) = self.header.clone().unzip();
        Encoded::new(self.status, "application/json", body).with(name.unwrap_or_default(), value)
    }

    pub(super) fn with_header(self, name: &'static str, value: String) -> ApiError {
        ApiError { header: Some((name, value)), ..self }
    }
}

pub(super) fn bad_request(code: &'static str, why: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, code, why)
}

pub(super) fn conflict(code: &'static str, why: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, code, why)
}

pub(super) fn unavailable(code: &'static str, why: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, code, why)
}

pub(super) fn stopping() -> ApiError {
    unavailable("stopping", "this member is stopping, so nothing was done: use another member")
}

pub(super) fn invalid_after() -> ApiError {
    bad_request("after", "`after` is invalid: send the field `next` of the previous response unchanged")
}

pub(super) fn unreadable(error: impl std::fmt::Display) -> ApiError {
    let why = format!("this member cannot read its state ({error}): use another member");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "storage", why)
}

/// Converts the failure to catch up. Unlike after other timeouts, the outcome is known.
pub(super) fn behind(error: ClientError) -> ApiError {
    match error {
        ClientError::Timeout => unavailable("behind", Rejection::Behind(error).to_string()),
        error => error.into(),
    }
}

pub(super) fn no_space(limit: SpaceLimit) -> ApiError {
    let why = match limit {
        SpaceLimit::DiskReserve => "the disk is full, so nothing was done: delete data or free some space",
        _ => "a quota is exceeded, so nothing was done: delete data, and see `synod status`",
    };
    ApiError::new(StatusCode::INSUFFICIENT_STORAGE, "disk-full", why).at(limit.name())
}

fn rejected_by_group(rejection: &GroupRejection, request: &Request) -> ApiError {
    let GroupRejection::OtherGroup { endpoints, is_reachable } = rejection else {
        let code = if *rejection == GroupRejection::Waiting { "not-started" } else { "group-unavailable" };
        return unavailable(code, rejection.to_string());
    };
    // A client that names a member cannot follow redirects.
    if request.headers.member.is_some() {
        return ApiError::new(StatusCode::MISDIRECTED_REQUEST, "other-group", rejection.to_string());
    }
    let Some(endpoint) = endpoints.first().filter(|_| *is_reachable) else {
        let why = "group 1 has this data and cannot be used, so nothing was done: none of its members \
                   answers. Try again later";
        return unavailable("group-unavailable", why);
    };
    let why = "the first group serves this request: send it there (curl --location does)";
    ApiError::new(StatusCode::TEMPORARY_REDIRECT, "other-group", why)
        .with_header("location", format!("{endpoint}{}", request.target))
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> ApiError {
        match error {
            ClientError::NoLeader => unavailable(
                "no-leader",
                "no leader is known, so nothing was done: try again, or use another member",
            ),
            ClientError::Busy => {
                let why = "too many requests are pending, so nothing was done: try again later";
                ApiError::new(StatusCode::TOO_MANY_REQUESTS, "busy", why).at(Limit::Requests.name())
            }
            ClientError::DiskFull => no_space(SpaceLimit::DiskReserve),
            ClientError::Damaged => unavailable(
                "damaged",
                "this member's data is damaged, so nothing was done: use another member. `synod status` \
                 shows if this one repairs itself, or what to do",
            ),
            ClientError::TooLarge => {
                let why = "the request is too large for a log entry: split it";
                ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", why).at(Limit::Fixed.name())
            }
            ClientError::Timeout => ApiError::unknown_outcome("no response in time"),
            ClientError::UnknownCommand => conflict(
                "refused",
                "the cluster does not support this request, so nothing was done: check `synod status` for a \
                 pending upgrade",
            ),
            ClientError::Change(why) => conflict("refused", format!("the membership was not changed: {why}")),
            ClientError::Unsupported => {
                conflict("refused", "the consensus protocol of this cluster does not support this request")
            }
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
        let status = match &error {
            SessionError::TooLong => StatusCode::PAYLOAD_TOO_LARGE,
            SessionError::Token(_) => StatusCode::BAD_REQUEST,
            SessionError::Behind { .. } => StatusCode::SERVICE_UNAVAILABLE,
        };
        ApiError::new(status, error.code(), error.to_string())
    }
}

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
            HostError::DiskFull => Some(crate::member::Limit::DiskReserve.name()),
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
            HostError::GroupUnavailable(_) | HostError::GroupDown(..) => {
                (StatusCode::SERVICE_UNAVAILABLE, "group-unavailable")
            }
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

    #[test]
    fn a_change_that_a_stopping_member_may_have_executed_has_an_unknown_outcome() {
        let request =
            Request::parse("POST", "/v1/sagas", Default::default(), Default::default()).expect("a route");
        // Clients retry at another member after 503.
        for error in [ApiError::rejected(Rejection::Stopped, &request), HostError::UnknownOutcome.into()] {
            assert_eq!((error.status, error.code), (StatusCode::GATEWAY_TIMEOUT, "unknown-outcome"));
        }
    }
}
