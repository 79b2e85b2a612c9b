//! Requests to any route of the HTTP API.

use bytes::Bytes;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde_json::Value;
use std::time::Duration;
use synod_api::{header, to_json};

/// Part of the caller's time that is left for the response after a transaction's timeout, at most.
const RESPONSE_MARGIN: Duration = Duration::from_secs(1);

/// A request for [`Client::call`](crate::Client::call). After a lost response, it is retried only if it is a
/// `GET` or has an idempotency key.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is sent"]
pub struct Request {
    pub(crate) method: Method,
    pub(crate) path: String,
    body: Option<Value>,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) effect: Effect,
    pub(crate) wait: Duration,
    /// True if the body tells the member how much time the caller has left.
    pub(crate) has_timeout: bool,
}

/// The effect of a request, which decides what happens after a lost response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It is retried.
    None,
    /// It is retried, and its outcome is unknown until a member reports it.
    Idempotent,
    /// It is not retried.
    EachTime,
}

impl Request {
    /// Creates a request without a body. `path` includes the query: escape its names with [`segment`].
    pub fn new(method: Method, path: impl Into<String>) -> Request {
        let effect = if method == Method::GET { Effect::None } else { Effect::EachTime };
        Request {
            method,
            path: path.into(),
            body: None,
            headers: Vec::new(),
            effect,
            wait: Duration::ZERO,
            has_timeout: false,
        }
    }

    /// Sets the body, usually a type of [`synod_api`].
    ///
    /// # Panics
    /// If it cannot be converted to JSON.
    pub fn json(self, body: &impl Serialize) -> Request {
        Request { body: Some(to_json(body)), ..self }
    }

    /// Adds a [header], unless the value is `None`.
    pub fn header(mut self, name: &'static str, value: Option<&str>) -> Request {
        self.headers.extend(value.map(|value| (name, value.to_owned())));
        self
    }

    /// Makes a change safe to retry, on a route that supports idempotency keys. See [`new_key`].
    pub fn idempotency_key(self, key: &str) -> Request {
        self.header(header::IDEMPOTENCY_KEY, Some(key)).effect(Effect::Idempotent)
    }

    /// Gives a member additional time to respond, before the client tries another one.
    pub fn wait(self, wait: Duration) -> Request {
        Request { wait, ..self }
    }

    pub(crate) fn effect(self, effect: Effect) -> Request {
        Request { effect, ..self }
    }

    /// Passes the caller's deadline to a transaction.
    pub(crate) fn with_timeout(self) -> Request {
        Request { has_timeout: true, ..self }
    }

    /// Returns the body of an attempt that has this much time.
    pub(crate) fn encode(&self, left: Duration) -> Bytes {
        match &self.body {
            None => Bytes::new(),
            Some(body) if self.has_timeout => {
                let mut body = body.clone();
                body["timeout-ms"] = millis(left.saturating_sub(RESPONSE_MARGIN).max(left / 2)).max(1).into();
                body.to_string().into()
            }
            Some(body) => body.to_string().into(),
        }
    }
}

/// Returns a random idempotency key of 32 hexadecimal digits.
///
/// # Panics
/// If the operating system provides no random numbers.
pub fn new_key() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
    format!("{:032x}", u128::from_be_bytes(bytes))
}

/// Percent-encodes a name for a path or a query.
pub fn segment(name: &(impl AsRef<[u8]> + ?Sized)) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    percent_encode(name.as_ref(), ESCAPED).to_string()
}

/// Converts a time to the API's milliseconds. It rounds up, because a TTL must not end early.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
