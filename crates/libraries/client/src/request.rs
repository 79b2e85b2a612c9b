//! Requests to any route of the HTTP API.

use bytes::Bytes;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use std::time::Duration;
use synod_api::{header, to_json};

/// A request for [`Client::call`](crate::Client::call). After a lost response, it is retried only if it is a
/// `GET` or has an idempotency key.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is sent"]
pub struct Request {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) body: Bytes,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) effect: Effect,
    pub(crate) wait: Duration,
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
            body: Bytes::new(),
            headers: Vec::new(),
            effect,
            wait: Duration::ZERO,
        }
    }

    /// Sets the body, usually a type of [`api`](crate::api).
    ///
    /// # Panics
    /// If it cannot be converted to JSON.
    pub fn json(self, body: &impl Serialize) -> Request {
        Request { body: to_json(body).to_string().into(), ..self }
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
pub fn segment(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}
