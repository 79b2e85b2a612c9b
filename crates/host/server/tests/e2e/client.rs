//! HTTP client for the tests.

use crate::common::{CALL, TIMEOUT};
use serde_json::Value;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

/// An HTTP answer.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) text: String,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Returns the error code, or an empty text.
    pub(crate) fn code(&self) -> String {
        self.json()["error"]["code"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns the session's next token.
    pub(crate) fn session(&self) -> String {
        let token = self.header("synod-session").unwrap_or_else(|| panic!("no token: {self:?}"));
        assert_eq!(self.json()["session"], token, "the token is in the body too");
        token.to_owned()
    }
}

/// A connection for any number of requests. It uses plain HTTP without a library, because libraries report an
/// error if a refusal arrives before the whole body was sent.
pub(crate) struct Connection {
    endpoint: String,
    stream: BufReader<TcpStream>,
}

impl Connection {
    pub(crate) fn to(endpoint: &str) -> io::Result<Connection> {
        let stream = TcpStream::connect(endpoint)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(CALL))?;
        Ok(Connection { endpoint: endpoint.to_owned(), stream: BufReader::new(stream) })
    }

    /// Sends a request and returns the answer. Reads only the beginning of a streaming answer.
    pub(crate) fn exchange(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> io::Result<Answer> {
        let mut request = format!("{method} {target} HTTP/1.1\r\ncontent-length: {}\r\n", body.len());
        if !headers.iter().any(|(name, _)| *name == "host") {
            request.push_str(&format!("host: {}\r\n", self.endpoint));
        }
        for (name, value) in headers {
            request.push_str(&format!("{name}: {value}\r\n"));
        }
        // Ignore write errors: the answer says whether the request was accepted.
        let _ = self.stream.get_mut().write_all(format!("{request}\r\n{body}").as_bytes());
        let status = self.line()?.split(' ').nth(1).and_then(|code| code.parse().ok());
        let mut answer = Answer {
            status: status.ok_or(ErrorKind::InvalidData)?,
            headers: Vec::new(),
            text: String::new(),
        };
        while let Some((name, value)) = self.line()?.split_once(": ") {
            answer.headers.push((name.to_owned(), value.to_owned()));
        }
        let mut bytes = Vec::new();
        if let Some(length) = answer.header("content-length") {
            let length = length.parse().expect("a number");
            self.stream.by_ref().take(length).read_to_end(&mut bytes)?;
        } else if answer.header("transfer-encoding").is_some() {
            bytes.extend_from_slice(self.stream.fill_buf()?);
        }
        answer.text = String::from_utf8(bytes).expect("answers are text");
        Ok(answer)
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.stream.read_line(&mut line)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.trim_end().to_owned()),
        }
    }
}

/// Sends a request on a new connection. Returns `None` if the connection broke.
pub(crate) fn exchange(
    endpoint: &str,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Option<Answer> {
    Connection::to(endpoint).ok()?.exchange(method, target, headers, body).ok()
}

/// Returns the status and text of a page.
pub(crate) fn page(endpoint: &str, target: &str) -> Option<(u16, String)> {
    exchange(endpoint, "GET", target, &[], "").map(|answer| (answer.status, answer.text))
}

/// Returns the events that a member reports from now on, until it closes the connection.
pub(crate) fn events(endpoint: &str) -> impl Iterator<Item = Value> + use<> {
    let mut connection = Connection::to(endpoint).expect("the member listens");
    connection.stream.get_ref().set_read_timeout(Some(TIMEOUT)).expect("set");
    // With HTTP/1.0 the answer is not chunked.
    connection.stream.get_mut().write_all(b"GET /events HTTP/1.0\r\n\r\n").expect("written");
    connection
        .stream
        .lines()
        .map_while(Result::ok)
        .filter_map(|line| line.strip_prefix("data: ").map(|json| serde_json::from_str(json).expect("JSON")))
}

/// Sends a request whose answer is a stream. Returns its lines, once the stream has ended.
pub(crate) fn lines(endpoint: &str, target: &str, headers: &[(&str, &str)], body: &str) -> Vec<Value> {
    let mut connection = Connection::to(endpoint).expect("the member listens");
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let head = format!("host: {endpoint}\r\ncontent-length: {}\r\n{headers}", body.len());
    // With HTTP/1.0 the answer is not chunked.
    let request = format!("POST {target} HTTP/1.0\r\n{head}\r\n{body}");
    connection.stream.get_mut().write_all(request.as_bytes()).expect("written");
    let lines = connection.stream.lines().map_while(Result::ok).skip_while(|line| !line.is_empty());
    lines.skip(1).map(|line| serde_json::from_str(&line).expect("JSON")).collect()
}

/// Like [`exchange`], but panics if there is no answer.
pub(crate) fn ask(
    endpoint: &str,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Answer {
    exchange(endpoint, method, target, headers, body).expect("an answer")
}

/// Like [`exchange`], for JSON without headers.
pub(crate) fn exchange_json(endpoint: &str, method: &str, target: &str, body: &Value) -> Option<Answer> {
    exchange(endpoint, method, target, &[], &body.to_string())
}

/// Posts a request whose response may be streamed, and returns all of it as JSON.
pub(crate) fn whole_body(endpoint: &str, path: &str, body: &str) -> serde_json::Value {
    let mut stream = TcpStream::connect(endpoint).expect("the port is open");
    // HTTP/1.0 has no chunks.
    write!(
        stream,
        "POST {path} HTTP/1.0\r\nhost: {endpoint}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .expect("sent");
    let response = std::io::read_to_string(stream).expect("a response");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
}

/// Returns the value of a metric without labels.
pub(crate) fn metric(endpoint: &str, name: &str) -> Option<u64> {
    let (_, text) = page(endpoint, "/metrics")?;
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}
