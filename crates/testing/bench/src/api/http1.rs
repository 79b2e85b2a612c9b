//! Request headers and responses of HTTP/1.1.

use super::pipeline::Received;
use crate::connection::Failure;
use crate::options::Credential;
use httparse::{EMPTY_HEADER, Header, Status, parse_chunk_size};

/// Maximum number of headers of a response. More close the connection.
const HEADERS_MAX: usize = 32;
const NOT_HTTP: &str = "the response is not HTTP/1.1";

/// Returns the header lines that all requests of a connection have.
pub(super) fn common_headers(host: &str, credential: Option<&Credential>) -> String {
    let login = credential.map(|Credential(value)| format!("Authorization: {value}\r\n"));
    format!("Host: {host}\r\n{}", login.unwrap_or_default())
}

pub(super) struct Response<'a> {
    /// Length of the whole message, in bytes.
    pub(super) len: usize,
    pub(super) status: u16,
    /// The body, including the framing of any chunks.
    pub(super) body: &'a [u8],
    headers: [Header<'a>; HEADERS_MAX],
}

impl<'a> Response<'a> {
    /// Parses the first response. Returns `None` if it is incomplete.
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Option<Self>, String> {
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let Status::Complete(start) = head.parse(bytes).map_err(|_| NOT_HTTP)? else { return Ok(None) };
        let status = head.code.ok_or(NOT_HTTP)?;

        let len = match find(&headers, "content-length") {
            Some(length) => {
                start.saturating_add(String::from_utf8_lossy(length).parse().map_err(|_| NOT_HTTP)?)
            }
            None => end_of_chunks(bytes, start)?,
        };
        Ok(bytes.get(start..len).map(|body| Response { len, status, body, headers }))
    }

    pub(super) fn header(&self, name: &str) -> Option<&'a [u8]> {
        find(&self.headers, name)
    }

    /// Returns the outcome of the call, which has failed unless the status is 200.
    pub(super) fn outcome(&self) -> Received {
        let failure = || (Failure::Code(self.status.into()), String::from_utf8_lossy(self.body).into());
        Received::Response((self.status != 200).then(failure))
    }
}

fn find<'a>(headers: &[Header<'a>], name: &str) -> Option<&'a [u8]> {
    headers.iter().find(|header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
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
