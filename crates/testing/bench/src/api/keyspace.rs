//! Synod's keyspaces over HTTP/1.1. Each connection is one session.

use super::http1::Response;
use super::pipeline::{Codec, Received};
use crate::request::Operation;
use std::io::Write;

/// Values are JSON strings, so each random byte becomes one of these characters.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const BODY_START: &str = r#"{"value":""#;
const BODY_END: &str = r#""}"#;

#[derive(Debug)]
pub(super) struct Keyspace {
    headers: String,
    /// Session token of the latest response. Eventual keyspaces have none.
    session: Option<String>,
}

impl Keyspace {
    pub(super) fn new(headers: String) -> Self {
        Keyspace { headers, session: None }
    }
}

impl Codec for Keyspace {
    fn write_handshake(&mut self, out: &mut Vec<u8>) {
        write!(out, "GET /version HTTP/1.1\r\n{}\r\n", self.headers).expect("memory");
    }

    fn write(&mut self, operation: Operation, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let (method, query) = match operation {
            Operation::Put => ("PUT", ""),
            Operation::Get => ("GET", ""),
            Operation::SerializableGet => ("GET", "?consistency=eventual"),
        };
        let path = String::from_utf8_lossy(key).replacen('/', "/keys/", 1);
        write!(out, "{method} /v1/keyspaces/{path}{query} HTTP/1.1\r\n{}", self.headers).expect("memory");
        if let Some(token) = &self.session {
            write!(out, "Synod-Session: {token}\r\n").expect("memory");
        }

        if operation == Operation::Put {
            let length = BODY_START.len() + value.len() + BODY_END.len();
            write!(out, "Content-Length: {length}\r\n\r\n{BODY_START}").expect("memory");
            out.extend(value.iter().map(|byte| ALPHABET[usize::from(byte % 64)]));
            out.extend_from_slice(BODY_END.as_bytes());
        } else {
            out.extend_from_slice(b"\r\n");
        }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<Option<(usize, Received)>, String> {
        let Some(response) = Response::parse(bytes)? else { return Ok(None) };
        if let Some(token) = response.header("synod-session") {
            self.session = Some(String::from_utf8_lossy(token).into());
        }
        Ok(Some((response.len, response.outcome())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_carries_the_latest_session_token() {
        let mut codec = Keyspace::new("Host: host\r\n".into());
        codec.read(b"HTTP/1.1 200 OK\r\nsynod-session: abc\r\ncontent-length: 0\r\n\r\n").expect("valid");

        let mut out = Vec::new();
        codec.write(Operation::Get, b"feed/1", b"", &mut out);
        assert_eq!(
            out,
            b"GET /v1/keyspaces/feed/keys/1 HTTP/1.1\r\nHost: host\r\nSynod-Session: abc\r\n\r\n"
        );
    }
}
