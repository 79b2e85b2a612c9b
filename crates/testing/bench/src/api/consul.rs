//! Consul's keys over HTTP/1.1.

use std::io;

use http::{Method, StatusCode};

use super::http1::{Connection, outcome_of};
use crate::endpoint::Endpoint;
use crate::failure::Outcome;
use crate::options::Credential;
use crate::request::{Operation, Request};

pub(super) async fn connect(endpoint: &Endpoint, credential: Option<&Credential>) -> io::Result<Connection> {
    Connection::open(endpoint, credential, "/v1/status/leader").await
}

pub(super) async fn call(connection: &Connection, Request { operation, key, value }: Request) -> Outcome {
    let (method, query) = match operation {
        Operation::Put => (Method::PUT, ""),
        Operation::Get => (Method::GET, "?consistent"),
        Operation::SerializableGet => (Method::GET, "?stale"),
    };
    let response = connection.send(&method, &format!("/v1/kv/{key}{query}"), &value).await?;

    // A missing key is a success, as in etcd.
    let is_missing = response.status == StatusCode::NOT_FOUND && response.body.is_empty();
    if is_missing { Ok(()) } else { outcome_of(&response) }
}
