//! gRPC client on one HTTP/2 connection. Its callers connect, with or without TLS.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::{Ping, PingPong};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use percent_encoding::percent_decode;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

/// Length of the prefix of a gRPC message, in bytes: compression flag and message length.
pub const PREFIX_BYTES: usize = 5;

/// A gRPC status code other than 0, and its text.
pub type Status = (u32, String);
/// Reason for a missing answer.
pub type NoAnswer = Box<dyn std::error::Error>;

/// Limits of a connection, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Flow-control window for the answers of one call.
    pub stream_window: u32,
    /// Flow-control window for the answers of all calls.
    pub connection_window: u32,
    /// Maximum size of a message in an answer. A larger one fails its call.
    pub message_max: usize,
}

impl Default for Limits {
    /// The default windows of HTTP/2 would slow down a client of many watchers.
    fn default() -> Limits {
        Limits { stream_window: 2 << 20, connection_window: 16 << 20, message_max: 64 << 20 }
    }
}

/// A connection to one server, for any number of calls. Dropping it cancels the calls in progress.
pub struct Connection {
    /// URL of the server, without a path.
    url: String,
    requests: h2::client::SendRequest<Bytes>,
    pings: PingPong,
    driver: JoinHandle<Result<(), h2::Error>>,
    message_max: usize,
    /// Token of the user who makes the calls.
    pub token: Option<HeaderValue>,
    /// Further headers of each call.
    pub metadata: HeaderMap,
}

impl Connection {
    /// Begins HTTP/2 on a stream. `url` has the scheme and the address of the server.
    ///
    /// # Errors
    /// The stream cannot be written.
    pub async fn new(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        url: String,
        limits: Limits,
    ) -> Result<Connection, NoAnswer> {
        let (requests, mut connection) = h2::client::Builder::new()
            .initial_window_size(limits.stream_window)
            .initial_connection_window_size(limits.connection_window)
            // With many small messages, flow control must act before this limit closes the connection.
            .data_frame_budget(64 * limits.connection_window as usize)
            .handshake(stream)
            .await?;
        let pings = connection.ping_pong().expect("nothing else has taken it");
        let driver = tokio::spawn(connection);
        let message_max = limits.message_max;
        Ok(Connection { url, requests, pings, driver, message_max, token: None, metadata: HeaderMap::new() })
    }

    /// Waits until the server has answered a ping.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn ping(&mut self) -> Result<(), NoAnswer> {
        let Err(error) = self.pings.ping(Ping::opaque()).await else { return Ok(()) };
        // The task of the connection knows the reason, such as a refused certificate.
        (&mut self.driver).await??;
        Err(error.into())
    }

    /// Makes a unary call. Returns the answer, or the status with which it was refused.
    ///
    /// # Errors
    /// There is no valid answer. It is unknown whether the request was carried out.
    pub async fn call<Request: Message, Answer: Message + Default>(
        &self,
        method: &str,
        request: &Request,
    ) -> Result<Result<Answer, Status>, NoAnswer> {
        let mut answers = self.stream(method, request).await?;
        let answer = match answers.next().await? {
            Ok(answer) => answer.ok_or("a gRPC answer without a message")?,
            Err(status) => return Ok(Err(status)),
        };
        // The status follows the message.
        match answers.next_encoded().await? {
            Some(_) => Err("a gRPC answer with several messages".into()),
            None => Ok(answers.status()?.map(|()| answer)),
        }
    }

    /// Makes a call with one request and an answer of several messages. Waits for the headers of the answer.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn stream(&self, method: &str, request: &impl Message) -> Result<Answers, NoAnswer> {
        Ok(self.send(method, [frame(request)], true).await?.1)
    }

    /// Makes a call with several messages in both directions. Sends the first requests, and waits for the
    /// headers of the answer. Many servers send them only with the first message.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn exchange(
        &self,
        method: &str,
        first: &[impl Message],
    ) -> Result<(Requests, Answers), NoAnswer> {
        self.send(method, first.iter().map(frame), false).await
    }

    /// Same as [`Connection::exchange`], for messages with their [prefixes](frame_encoded). If `is_complete`
    /// is true, no more requests follow.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn send(
        &self,
        method: &str,
        frames: impl IntoIterator<Item = Bytes>,
        is_complete: bool,
    ) -> Result<(Requests, Answers), NoAnswer> {
        let mut head = http::Request::post(format!("{}{method}", self.url))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(())?;
        head.headers_mut().extend(self.metadata.clone());
        head.headers_mut().extend(self.token.clone().map(|token| (AUTHORIZATION, token)));
        let mut frames = frames.into_iter().peekable();
        let is_empty = is_complete && frames.peek().is_none();
        let (response, mut body) = self.requests.clone().ready().await?.send_request(head, is_empty)?;
        while let Some(frame) = frames.next() {
            // Ignore send errors: the answer may have ended before the last request.
            let _ = body.send_data(frame, is_complete && frames.peek().is_none());
        }
        let (head, received) = response.await?.into_parts();
        let answers =
            Answers { head, body: received, received: BytesMut::new(), message_max: self.message_max };
        Ok((Requests { body }, answers))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Requests of a call that has several. Dropping it and the [`Answers`] ends the call.
pub struct Requests {
    body: h2::SendStream<Bytes>,
}

impl Requests {
    /// Queues a request without waiting. The caller limits the number of unanswered requests.
    ///
    /// # Errors
    /// The call has ended.
    pub fn send(&mut self, request: &impl Message) -> Result<(), NoAnswer> {
        Ok(self.body.send_data(frame(request), false)?)
    }
}

/// Messages of an answer, one after the other.
pub struct Answers {
    /// The trailers are added to its headers at the end.
    head: http::response::Parts,
    body: h2::RecvStream,
    received: BytesMut,
    message_max: usize,
}

impl Answers {
    /// Waits for the next message. Returns `None` after the last one, and the status if the call was refused
    /// or has ended with an error.
    ///
    /// # Errors
    /// The connection has failed, or the answer is invalid.
    pub async fn next<Answer: Message + Default>(
        &mut self,
    ) -> Result<Result<Option<Answer>, Status>, NoAnswer> {
        match self.next_encoded().await? {
            Some(message) => Ok(Ok(Some(Answer::decode(message)?))),
            None => Ok(self.status()?.map(|()| None)),
        }
    }

    /// Same as [`Answers::next`], without decoding. After `None`, the status is in [`Answers::headers`].
    ///
    /// # Errors
    /// As [`Answers::next`].
    pub async fn next_encoded(&mut self) -> Result<Option<Bytes>, NoAnswer> {
        loop {
            if let Some(message) = next_message(&mut self.received, self.message_max)? {
                return Ok(Some(message));
            }
            if !self.receive().await? {
                break;
            }
        }
        self.head.headers.extend(self.body.trailers().await?.unwrap_or_default());
        match self.received.is_empty() || self.status()?.is_err() {
            true => Ok(None),
            false => Err("a truncated gRPC answer".into()),
        }
    }

    /// Waits until the next message begins, and returns its size in bytes. Returns 0 after the last one.
    ///
    /// # Errors
    /// The connection has failed.
    pub async fn next_len(&mut self) -> Result<usize, NoAnswer> {
        while self.received.len() < PREFIX_BYTES && self.receive().await? {}
        Ok(self.received.get(1..PREFIX_BYTES).map_or(0, |mut len| len.get_u32() as usize))
    }

    /// Returns the headers of the answer. After the last message they include the trailers.
    pub fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    /// Receives more bytes. Returns false at the end of the answer.
    async fn receive(&mut self) -> Result<bool, NoAnswer> {
        let Some(chunk) = self.body.data().await.transpose()? else { return Ok(false) };
        // Ignore errors: the next read reports them.
        let _ = self.body.flow_control().release_capacity(chunk.len());
        // The body of another kind of server has no messages.
        if self.head.status.is_success() {
            self.received.extend_from_slice(&chunk);
        }
        Ok(true)
    }

    fn status(&self) -> Result<Result<(), Status>, NoAnswer> {
        let code = self.headers().get("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
        match code {
            Some(0) => Ok(Ok(())),
            Some(code) => Ok(Err((code, error_text(self.headers())))),
            None => Err(format!("not a gRPC answer (HTTP status {})", self.head.status).into()),
        }
    }
}

/// Encodes a message with gRPC's prefix.
///
/// # Panics
/// As [`frame_with`].
pub fn frame(message: &impl Message) -> Bytes {
    frame_with(message.encoded_len(), |out| message.encode(out).expect("a buffer that grows has room"))
}

/// Adds gRPC's prefix to an encoded message.
///
/// # Panics
/// As [`frame_with`].
pub fn frame_encoded(message: &[u8]) -> Bytes {
    frame_with(message.len(), |out| out.put_slice(message))
}

/// Returns gRPC's prefix, followed by the message of `len` bytes that `write` writes.
///
/// # Panics
/// If the message has 4 GiB or more.
pub fn frame_with(len: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + len);
    out.put_slice(&prefix(u32::try_from(len).expect("messages are bounded far below 4 GiB")));
    write(&mut out);
    out.freeze()
}

/// Returns gRPC's prefix for an uncompressed message of `len` bytes.
pub fn prefix(len: u32) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = len.to_be_bytes();
    [0, a, b, c, d]
}

/// Removes the first message from the received bytes, if it is complete.
fn next_message(received: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, NoAnswer> {
    let Some(mut prefix) = received.get(..PREFIX_BYTES) else { return Ok(None) };
    if prefix.get_u8() != 0 {
        return Err("a gRPC answer without an uncompressed message".into());
    }
    let len = prefix.get_u32() as usize;
    if len > bytes_max {
        return Err(format!("a message of the answer is larger than {bytes_max} bytes").into());
    }
    if received.len() < PREFIX_BYTES + len {
        return Ok(None);
    }
    received.advance(PREFIX_BYTES);
    Ok(Some(received.split_to(len).freeze()))
}

/// Returns the text of an error. If the message is etcd's, Synod's explanation follows.
fn error_text(headers: &HeaderMap) -> String {
    let text = |name: &str| {
        let value = headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default();
        percent_decode(value).decode_utf8_lossy().into_owned()
    };
    let message = text("grpc-message");
    let reason = text("synod-reason");
    if reason.is_empty() { message } else { format!("{message}: {reason}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grpc_message_is_decoded() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-message", HeaderValue::from_static("no%20leader%3A n2 100%"));
        assert_eq!(error_text(&headers), "no leader: n2 100%");
    }

    #[test]
    fn messages_are_found_wherever_the_pieces_end() {
        let bytes = b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c";
        for len in 1..=bytes.len() {
            let mut received = BytesMut::new();
            let mut messages = Vec::new();
            for piece in bytes.chunks(len) {
                received.extend_from_slice(piece);
                while let Some(message) = next_message(&mut received, 9).expect("they are valid") {
                    messages.push(message);
                }
            }
            assert_eq!((messages, received.len()), (vec!["ab".into(), "".into(), "c".into()], 0));
        }
        assert!(next_message(&mut BytesMut::from(&b"\x01\0\0\0\0"[..]), 9).is_err());
        assert!(next_message(&mut BytesMut::from(&b"\0\xFF\0\0\0"[..]), 9).is_err());
    }
}
