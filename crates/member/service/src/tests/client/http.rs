//! Synod's own HTTP API. Requests are named like `GET /status`.

use super::Client;
use crate::member;
use crate::member::http::{ApiError, Encoded, Headers, Request};
use serde_json::{Value, json};
use std::fmt::Display;

/// The default of the option `json-values-max`.
const JSON_VALUES_MAX: usize = 100_000;

#[derive(Debug, PartialEq)]
pub(crate) struct Answer {
    pub status: u16,
    /// The body, or null if it is not JSON.
    pub json: Value,
    headers: Vec<(String, String)>,
}

impl Client {
    /// Sends a request, whose body is JSON or text.
    pub(crate) fn http(&self, line: &str, body: impl Display) -> Answer {
        self.begin_http(line, body)()
    }

    /// Begins a request, and returns a function that waits for its response.
    pub(crate) fn begin_http(&self, line: &str, body: impl Display) -> Box<dyn FnOnce() -> Answer> {
        let (method, target) = line.split_once(' ').expect("a method");
        let headers = Headers::parse(&self.headers).expect("no header is repeated");
        let request = match Request::parse(method, target, headers, body.to_string().into()) {
            Ok(request) => request.decode(JSON_VALUES_MAX),
            Err(error) => return Box::new(move || error.encode().into()),
        };
        let call = self.open(member::Request::Http(Box::new(request.clone())));
        Box::new(move || match call.response() {
            Ok(response) => response.into_http().encode().into(),
            Err(rejection) => ApiError::rejected(rejection, &request).encode().into(),
        })
    }

    pub(crate) fn status(&self, line: &str, body: impl Display) -> u16 {
        self.http(line, body).status
    }

    /// Sends the request `GET`.
    pub(crate) fn show(&self, target: &str) -> Answer {
        self.http(&format!("GET {target}"), "")
    }

    pub(crate) fn create(&self, keyspace: &str, model: &str) {
        assert_eq!(self.status(&format!("PUT /v1/keyspaces/{keyspace}"), json!({"model": model})), 201);
    }

    pub(crate) fn write(&self, keyspace: &str, key: &str, value: &str) -> Answer {
        self.http(&format!("PUT /v1/keyspaces/{keyspace}/keys/{key}"), json!({"value": value}))
    }

    /// Returns the value of a key, or null if it has none.
    pub(crate) fn read(&self, keyspace: &str, key: &str) -> Value {
        let mut answer = self.show(&format!("/v1/keyspaces/{keyspace}/keys/{key}"));
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.json["value"].take()
    }
}

impl Answer {
    /// Returns the status, and the code of the error if there is one.
    pub(crate) fn error(&self) -> (u16, &str) {
        (self.status, self.json["error"]["code"].as_str().unwrap_or_default())
    }

    /// Returns the message of the error.
    pub(crate) fn message(&self) -> &str {
        self.json["error"]["message"].as_str().unwrap_or_default()
    }

    /// Returns a field with text.
    pub(crate) fn text(&self, field: &str) -> &str {
        self.json[field].as_str().unwrap_or_else(|| panic!("no text `{field}`: {self:?}"))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }
}

impl From<Encoded> for Answer {
    fn from(Encoded { status, headers, body }: Encoded) -> Answer {
        Answer { status: status.as_u16(), json: serde_json::from_slice(&body).unwrap_or_default(), headers }
    }
}
