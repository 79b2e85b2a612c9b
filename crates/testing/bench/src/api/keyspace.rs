//! Synod's keyspaces over HTTP/1.1. Each connection is one session.

use std::io;

use bytes::Bytes;
use http::Method;

use super::http1::{Connection, outcome_of};
use crate::endpoint::Endpoint;
use crate::failure::Outcome;
use crate::options::Credential;
use crate::request::{Operation, Request};

/// Values are JSON strings, so each random byte becomes one of these characters.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

pub(super) async fn connect(endpoint: &Endpoint, credential: Option<&Credential>) -> io::Result<Connection> {
    Connection::open(endpoint, credential, "/version").await
}

pub(super) async fn call(connection: &Connection, Request { operation, key, value }: Request) -> Outcome {
    let (method, query, body) = match operation {
        Operation::Put => (Method::PUT, "", body_of_put(&value)),
        Operation::Get => (Method::GET, "", Bytes::new()),
        Operation::SerializableGet => (Method::GET, "?consistency=eventual", Bytes::new()),
    };
    let path = format!("/v1/keyspaces/{}{query}", key.replacen('/', "/keys/", 1));
    outcome_of(&connection.send(&method, &path, &body).await?)
}

fn body_of_put(value: &[u8]) -> Bytes {
    let mut body = br#"{"value":""#.to_vec();
    body.extend(value.iter().map(|byte| ALPHABET[usize::from(byte % 64)]));
    body.extend_from_slice(br#""}"#);
    body.into()
}
