//! Consul's keys over HTTP/1.1.

use super::pipeline::{Codec, Received};
use crate::connection::Failure;
use crate::request::Operation;
use httparse::{EMPTY_HEADER, Response, Status, parse_chunk_size};
use std::io::Write;

/// Maximum number of headers of a response. More close the connection.
const HEADERS_MAX: usize = 32;
const NOT_HTTP: &str = "the response is not HTTP/1.1";

#[derive(Debug)]
pub(super) struct Consul {
    pub(super) host: String,
}

impl Codec for Consul {
    fn write_handshake(&mut self, out: &mut Vec<u8>) {
        write!(out, "GET /v1/status/leader HTTP/1.1\r\nHost: {}\r\n\r\n", self.host).expect("memory");
    }

    fn write(&mut self, operation: Operation, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let (method, query, body) = match operation {
            Operation::Put => ("PUT", "", value),
            Operation::Get => ("GET", "?consistent", &[][..]),
            Operation::SerializableGet => ("GET", "?stale", &[][..]),
        };
        let key = String::from_utf8_lossy(key);
        let host = &self.host;
        let length = body.len();
        write!(out, "{method} /v1/kv/{key}{query} HTTP/1.1\r\nHost: {host}\r\n").expect("memory");
        write!(out, "Content-Length: {length}\r\n\r\n").expect("memory");
        out.extend_from_slice(body);
    }

    fn read(&mut self, bytes: &[u8]) -> Result<Option<(usize, Received)>, String> {
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        let mut head = Response::new(&mut headers);
        let Status::Complete(start) = head.parse(bytes).map_err(|_| NOT_HTTP)? else { return Ok(None) };
        let end = match head.headers.iter().find(|one| one.name.eq_ignore_ascii_case("content-length")) {
            Some(length) => {
                start.saturating_add(String::from_utf8_lossy(length.value).parse().map_err(|_| NOT_HTTP)?)
            }
            None => end_of_chunks(bytes, start)?,
        };
        let Some(body) = bytes.get(start..end) else { return Ok(None) };
        // A missing key is an answer, as in etcd.
        let status = head.code.filter(|status| *status != 200 && (*status != 404 || !body.is_empty()));
        let failure =
            status.map(|status| (Failure::Code(status.into()), String::from_utf8_lossy(body).into()));
        Ok(Some((end, Received::Response(failure))))
    }
}

/// Returns the end of a chunked body, or a position beyond `bytes` if it is incomplete.
fn end_of_chunks(bytes: &[u8], mut at: usize) -> Result<usize, String> {
    loop {
        let chunk = parse_chunk_size(bytes.get(at..).unwrap_or_default()).map_err(|_| NOT_HTTP)?;
        let Status::Complete((line, size)) = chunk else { return Ok(usize::MAX) };
        at = (at + line + 2).saturating_add(size as usize);
        if size == 0 {
            return Ok(at);
        }
    }
}
