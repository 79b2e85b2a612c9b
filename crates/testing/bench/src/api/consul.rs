//! Consul's keys over HTTP/1.1.

use super::http1::Response;
use super::pipeline::{Codec, Received};
use crate::request::Operation;
use std::io::Write;

#[derive(Debug)]
pub(super) struct Consul {
    pub(super) headers: String,
}

impl Codec for Consul {
    fn write_handshake(&mut self, out: &mut Vec<u8>) {
        write!(out, "GET /v1/status/leader HTTP/1.1\r\n{}\r\n", self.headers).expect("memory");
    }

    fn write(&mut self, operation: Operation, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let (method, query, body) = match operation {
            Operation::Put => ("PUT", "", value),
            Operation::Get => ("GET", "?consistent", &[][..]),
            Operation::SerializableGet => ("GET", "?stale", &[][..]),
        };
        let key = String::from_utf8_lossy(key);
        let headers = &self.headers;
        let length = body.len();
        write!(out, "{method} /v1/kv/{key}{query} HTTP/1.1\r\n{headers}").expect("memory");
        write!(out, "Content-Length: {length}\r\n\r\n").expect("memory");
        out.extend_from_slice(body);
    }

    fn read(&mut self, bytes: &[u8]) -> Result<Option<(usize, Received)>, String> {
        let Some(response) = Response::parse(bytes)? else { return Ok(None) };
        // A missing key is a success, as in etcd.
        let is_missing = response.status == 404 && response.body.is_empty();
        Ok(Some((response.len, if is_missing { Received::Response(None) } else { response.outcome() })))
    }
}
