//! The meaning of an HTTP service's responses.
//!
//! | response | meaning |
//! |---|---|
//! | 202 | accepted: the service reports the result later |
//! | other 2xx | done |
//! | 400, 402, 409, 410, 412, 413, 415, 422 | this attempt is refused, and has had no effect |
//! | the same with `"stored": true` | the service's decision: no attempt has had an effect, and none will |
//! | other errors with `"in-doubt": true` | the service does not know if it has acted, and needs an operator |
//! | others | the outcome is unknown: try again, but not before `Retry-After` |
//!
//! A gateway in front of the service may respond with 401 or 404 even if the service has acted, and so may a
//! wrong address. Therefore these do not count as a refusal.

use http::StatusCode;
use serde_json::Value;
use synod_protocols::commit::one_line;
use synod_protocols::saga::Failure;

/// Status codes with which a service refuses a request because of its data.
pub const DECLINED: [u64; 4] = [402, 409, 410, 422];
/// Status codes with which a service refuses a request that it does not understand.
const INVALID: [u64; 4] = [400, 412, 413, 415];
/// Places of the reason in the common formats of errors, as JSON pointers.
const REASONS: [&str; 8] =
    ["/error/message", "/error", "/reason", "/why", "/message", "/detail", "/title", ""];

/// A response of a service, or of whatever answers in its place.
#[derive(Clone, Copy, Debug)]
pub struct Response<'a> {
    /// Status code.
    pub status: u16,
    /// Body, which is empty if it was too large.
    pub body: &'a [u8],
    /// Pause that `Retry-After` asks for, in milliseconds.
    pub retry_after_ms: Option<u64>,
}

impl Response<'_> {
    /// Returns `None` if the request is done. Any of the `secrets` that an error repeats are removed from it.
    pub fn failure<'s>(&self, secrets: impl Iterator<Item = &'s str>) -> Option<Failure> {
        let status = u64::from(self.status);
        if (200..300).contains(&status) {
            return (status == Failure::ACCEPTED).then_some(Failure::Pending);
        }

        let fields: Value = serde_json::from_slice(self.body).unwrap_or_default();
        let why = one_line(&secrets.fold(self.reason(&fields), |text, secret| text.replace(secret, "***")));
        let is_refusal = DECLINED.contains(&status) || INVALID.contains(&status);
        Some(match self.retry_after_ms {
            _ if fields["in-doubt"] == true => Failure::InDoubt { status, why },
            _ if is_refusal && fields["stored"] == true => Failure::Refused { status, why },
            retry_after_ms if is_refusal => Failure::Rejected { status, why, retry_after_ms },
            Some(retry_after_ms) => Failure::Throttled { status, why, retry_after_ms },
            None => Failure::Error { status, why },
        })
    }

    fn reason(&self, fields: &Value) -> String {
        let message = REASONS.into_iter().find_map(|place| fields.pointer(place)?.as_str());
        let message = message.map_or_else(|| String::from_utf8_lossy(self.body), Into::into);
        // Terminals show the reason.
        let message = message.replace(char::is_control, " ");
        match StatusCode::from_u16(self.status) {
            Ok(status) if matches!(message.trim(), "" | "{}") => format!("it responded with {status}"),
            _ => message,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(status: u16, body: &str) -> Option<Failure> {
        Response { status, body: body.as_bytes(), retry_after_ms: None }.failure(std::iter::empty())
    }

    #[test]
    fn only_a_marked_refusal_answers_for_all_attempts() {
        assert!(matches!(failure(409, r#"{"stored": true}"#), Some(Failure::Refused { .. })));
        for body in ["", r#"{"stored": false}"#, r#"{"stored": "true"}"#, r#"{"input": {"stored": true}}"#] {
            assert!(matches!(failure(422, body), Some(Failure::Rejected { .. })), "{body}");
        }
        assert!(matches!(failure(500, r#"{"stored": true}"#), Some(Failure::Error { .. })));
        assert!(matches!(
            failure(409, r#"{"stored": true, "in-doubt": true}"#),
            Some(Failure::InDoubt { .. })
        ));
    }
}
