//! HTTP/1.1 client on `hyper`, with limits on the size of answers.
//!
//! Members, commands and the laboratory use it. They open the connections, with or without TLS, and set the
//! timeouts.

mod pool;
mod refusal;

pub use pool::Pool;
pub use refusal::refusal;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::fmt;
use std::pin::Pin;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

/// Error of an answer whose end is missing.
const CUT_OFF: &str = "the connection was closed before the answer was complete";

/// A request with a JSON body or an empty one.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Method, such as `GET`.
    pub method: &'a Method,
    /// Path and query, percent-encoded.
    pub path: &'a str,
    /// Additional headers. The client sends `Host`, `Content-Type` and `Content-Length` itself.
    pub headers: &'a [(&'a str, &'a str)],
    /// Body, empty for none.
    pub body: &'a Bytes,
}

/// An answer with any status.
#[derive(Clone, Debug)]
pub struct Answer {
    /// HTTP status.
    pub status: StatusCode,
    /// Headers.
    pub headers: HeaderMap,
    /// Whole body.
    pub body: Bytes,
}

impl Answer {
    /// Returns the body as JSON, or null if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns a header if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Reason for a missing answer. The text does not name the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// The server has not received the request.
    NotSent(String),
    /// The request may have been carried out.
    Lost(String),
}

impl fmt::Display for NoAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (NoAnswer::NotSent(why) | NoAnswer::Lost(why)) = self;
        f.write_str(why)
    }
}

impl std::error::Error for NoAnswer {}

/// A connection, for one request at a time. Dropping it cancels the request in progress.
#[derive(Debug)]
pub struct Connection {
    /// Host and port, for the `Host` header.
    host: String,
    requests: SendRequest<Full<Bytes>>,
    driver: JoinHandle<hyper::Result<()>>,
}

/// A stream of any type, so that `hyper`'s client is compiled once.
trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

type Started = Pin<Box<dyn Future<Output = Result<Connection, NoAnswer>> + Send>>;

impl Connection {
    /// Prepares a connected stream for requests to `host`, the server's name or address with its port.
    /// Requires a tokio runtime.
    ///
    /// # Errors
    /// [`NoAnswer::NotSent`].
    pub async fn new(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        host: &str,
    ) -> Result<Connection, NoAnswer> {
        start(Box::new(stream), host.to_owned()).await
    }

    /// True if the connection is open and idle.
    pub fn is_ready(&self) -> bool {
        self.requests.is_ready()
    }

    /// True if the connection is closed.
    pub fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    /// Sends a request, and reads an answer of at most `bytes_max` bytes. Returns the connection for the next
    /// request. Dropping the future closes the connection.
    ///
    /// # Errors
    /// The reason for a missing, invalid or too large answer.
    pub async fn ask(
        self,
        request: &Request<'_>,
        bytes_max: usize,
    ) -> Result<(Answer, Connection), NoAnswer> {
        self.begin(request).await?.finish(bytes_max).await
    }

    /// Same as [`Connection::ask`], but a larger answer is returned without its body and without the
    /// connection.
    ///
    /// # Errors
    /// The reason for a missing or invalid answer.
    pub async fn ask_for_any_size(
        self,
        request: &Request<'_>,
        bytes_max: usize,
    ) -> Result<(Answer, Option<Connection>), NoAnswer> {
        self.begin(request).await?.read(bytes_max).await
    }

    /// Sends a request, and reads only the headers of the answer.
    ///
    /// # Errors
    /// The reason for a missing or invalid answer.
    pub async fn begin(mut self, request: &Request<'_>) -> Result<Arriving, NoAnswer> {
        let response = self.send(request).await?;
        Ok(Arriving { response, connection: self })
    }

    /// Sends a request with a streaming answer. `line_bytes_max` limits the size of each line.
    ///
    /// # Errors
    /// The reason for a missing answer.
    pub async fn lines(self, request: &Request<'_>, line_bytes_max: usize) -> Result<Lines, NoAnswer> {
        let (answer, pieces) = self.begin(request).await?.into_pieces();
        Ok(Lines { status: answer.status, pieces, read: BytesMut::new(), line_bytes_max })
    }

    async fn send(&mut self, request: &Request<'_>) -> Result<Response<Incoming>, NoAnswer> {
        let Request { method, path, headers, body } = request;
        let mut head = http::Request::builder().method(*method).uri(*path).header(HOST, &self.host);
        if !headers.iter().any(|(name, _)| CONTENT_TYPE == *name) {
            head = head.header(CONTENT_TYPE, "application/json");
        }
        for (name, value) in *headers {
            head = head.header(*name, *value);
        }
        let request = head
            .body(Full::new(Bytes::clone(body)))
            .map_err(|error| NoAnswer::NotSent(format!("the request for {path} is invalid: {error}")))?;
        let closed = || "the connection was closed before the request was sent".to_owned();
        if self.requests.ready().await.is_err() {
            return Err(NoAnswer::NotSent(self.refused().await.unwrap_or_else(closed)));
        }
        let mut error = match self.requests.try_send_request(request).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        // If the error gives the request back, no part of it was sent.
        let unsent = error.take_message().is_some();
        let error = error.into_error();
        Err(match self.refused().await.or_else(|| refusal(&error)) {
            Some(why) => NoAnswer::NotSent(why),
            None if unsent => NoAnswer::NotSent(closed()),
            None if error.is_parse() => NoAnswer::Lost(format!("the answer is invalid: {error}")),
            None => NoAnswer::Lost("the connection was closed before an answer arrived".to_owned()),
        })
    }

    /// Returns the reason if the server has refused this client in the TLS handshake. Only the task of the
    /// closed connection may know it. Must not be called again.
    async fn refused(&mut self) -> Option<String> {
        if !self.requests.is_closed() {
            return None;
        }
        match (&mut self.driver).await {
            Ok(Err(error)) => refusal(&error),
            Ok(Ok(())) | Err(_) => None,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Not an `async` function, whose body would be compiled again in every crate that awaits it.
fn start(stream: Box<dyn Duplex>, host: String) -> Started {
    Box::pin(async move {
        let started = handshake(TokioIo::new(stream)).await;
        let (requests, connection) = started.map_err(|error| NoAnswer::NotSent(error.to_string()))?;
        Ok(Connection { host, requests, driver: tokio::spawn(connection) })
    })
}

/// An answer whose body is still unread, so that its receiver can first wait for memory.
#[derive(Debug)]
pub struct Arriving {
    response: Response<Incoming>,
    connection: Connection,
}

impl Arriving {
    /// Returns the size of the body in bytes, if the server has announced it.
    pub fn bytes(&self) -> Option<usize> {
        self.response.body().size_hint().exact()?.try_into().ok()
    }

    /// Reads a body of at most `bytes_max` bytes. Returns the connection for the next request.
    ///
    /// # Errors
    /// The body is incomplete or too large.
    pub async fn finish(self, bytes_max: usize) -> Result<(Answer, Connection), NoAnswer> {
        match self.read(bytes_max).await? {
            (answer, Some(connection)) => Ok((answer, connection)),
            (_, None) => Err(NoAnswer::Lost(format!("the answer is larger than {bytes_max} bytes"))),
        }
    }

    /// Returns the answer without its body, which the caller reads piece by piece.
    pub fn into_pieces(self) -> (Answer, Pieces) {
        let (head, body) = self.response.into_parts();
        let answer = Answer { status: head.status, headers: head.headers, body: Bytes::new() };
        (answer, Pieces { _connection: self.connection, body })
    }

    async fn read(self, bytes_max: usize) -> Result<(Answer, Option<Connection>), NoAnswer> {
        let (head, body) = self.response.into_parts();
        let (body, connection) = match Limited::new(body, bytes_max).collect().await {
            Ok(body) => (body.to_bytes(), Some(self.connection)),
            Err(error) if error.is::<LengthLimitError>() => (Bytes::new(), None),
            Err(_) => return Err(NoAnswer::Lost(CUT_OFF.to_owned())),
        };
        Ok((Answer { status: head.status, headers: head.headers, body }, connection))
    }
}

/// The body of an answer of any size.
#[derive(Debug)]
pub struct Pieces {
    _connection: Connection,
    body: Incoming,
}

impl Pieces {
    /// Returns the next bytes, or `None` at the end of the answer.
    ///
    /// # Errors
    /// The answer has ended too early.
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, NoAnswer> {
        while let Some(frame) = self.body.frame().await {
            if let Ok(data) = frame.map_err(|_| NoAnswer::Lost(CUT_OFF.to_owned()))?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

/// Lines of a streaming answer.
#[derive(Debug)]
pub struct Lines {
    /// Status of the answer.
    pub status: StatusCode,
    pieces: Pieces,
    read: BytesMut,
    line_bytes_max: usize,
}

impl Lines {
    /// Returns the next line without its line break, or `None` at the end of the answer.
    ///
    /// # Errors
    /// The reason why the answer ended too early.
    pub async fn next_line(&mut self) -> Result<Option<String>, NoAnswer> {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                let line = self.read.split_to(end + 1);
                return Ok(Some(String::from_utf8_lossy(&line).trim_end().to_owned()));
            }
            if self.read.len() > self.line_bytes_max {
                let why = format!("a line of the answer is larger than {} bytes", self.line_bytes_max);
                return Err(NoAnswer::Lost(why));
            }
            let Some(data) = self.pieces.next_piece().await? else { return Ok(None) };
            self.read.extend_from_slice(&data);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    /// Returns a connection to a server that reads a request, answers with these bytes and ends.
    fn server(answer: &'static str) -> DuplexStream {
        let (near, mut far) = duplex(1 << 10);
        tokio::spawn(async move {
            let _ = far.read(&mut [0; 1 << 10]).await;
            far.write_all(answer.as_bytes()).await.expect("answered");
        });
        near
    }

    async fn get(stream: DuplexStream, bytes_max: usize) -> Result<Answer, NoAnswer> {
        let request =
            Request { method: &Method::GET, path: "/x", headers: &[("a", "b")], body: &Bytes::new() };
        let connection = Connection::new(stream, "server:80").await?;
        connection.ask(&request, bytes_max).await.map(|(answer, _)| answer)
    }

    #[tokio::test]
    async fn an_answer_that_is_missing_cut_off_too_large_or_invalid_is_an_error() {
        for (answer, why) in [
            ("", "the connection was closed before an answer arrived"),
            ("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nab", CUT_OFF),
            ("HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nabcdef", "the answer is larger than 5 bytes"),
            ("SSH-2.0-x\r\n\r\n", "the answer is invalid"),
        ] {
            let error = get(server(answer), 5).await.expect_err("no answer");
            assert!(
                matches!(&error, NoAnswer::Lost(message) if message.starts_with(why)),
                "{answer:?}: {error:?}"
            );
        }
        let answer = get(server("HTTP/1.1 404 Not Found\r\ncontent-length: 5\r\n\r\n\"abc\""), 5).await;
        let answer = answer.expect("an answer of the largest size");
        assert_eq!((answer.status, answer.json()), (StatusCode::NOT_FOUND, "abc".into()));
    }

    #[tokio::test]
    async fn a_request_on_a_closed_connection_was_not_sent() {
        let (near, far) = duplex(1 << 10);
        drop(far);
        let error = get(near, 5).await.expect_err("no server");
        assert!(matches!(error, NoAnswer::NotSent(_)), "{error:?}");
    }

    #[tokio::test]
    async fn a_streaming_answer_is_read_line_by_line() {
        let stream = server("HTTP/1.1 200 OK\r\n\r\none\r\ntwo\nthree");
        let connection = Connection::new(stream, "server:80").await.expect("connected");
        let request = Request { method: &Method::GET, path: "/x", headers: &[], body: &Bytes::new() };
        let mut lines = connection.lines(&request, 40).await.expect("an answer");
        assert_eq!(lines.next_line().await, Ok(Some("one".to_owned())));
        assert_eq!(lines.next_line().await, Ok(Some("two".to_owned())));
        assert_eq!(lines.next_line().await, Ok(None), "the last line has no end");
    }
}
