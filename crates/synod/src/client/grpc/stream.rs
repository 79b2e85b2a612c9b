//! Calls with an answer of several messages, and with one or several requests.

use super::{ANSWER_BYTES_MAX, Connection, NoAnswer, Status, frame, status};
use bytes::{Buf, Bytes, BytesMut};
use http::HeaderValue;
use prost::Message;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{WatchCreateRequest, WatchRequest};

/// Length of the prefix of a gRPC message, in bytes: compression flag and message length.
const PREFIX_BYTES: usize = 5;

/// Messages of an answer, one after the other.
pub struct Answers {
    head: http::response::Parts,
    body: h2::RecvStream,
    received: BytesMut,
}

/// Requests of a call that has several. Dropping it and the [`Answers`] ends the call.
pub struct Requests {
    body: h2::SendStream<Bytes>,
}

impl Requests {
    /// Queues a request without waiting. The caller limits the number of unanswered requests.
    pub fn send(&mut self, request: &impl Message) -> Result<(), NoAnswer> {
        Ok(self.body.send_data(frame(request), false)?)
    }
}

impl Connection {
    /// Makes a call with one request and an answer of several messages. Waits for the headers of the answer.
    pub async fn stream(&mut self, method: &str, request: &impl Message) -> Result<Answers, NoAnswer> {
        let (head, body) = self.send(method, frame(request)).await?.into_parts();
        Ok(Answers { head, body, received: BytesMut::new() })
    }

    /// Makes a call with several messages in both directions. Sends the first requests, and waits for the
    /// headers of the answer. Many servers send them only with the first message.
    pub async fn exchange(
        &mut self,
        method: &str,
        first: &[impl Message],
    ) -> Result<(Requests, Answers), NoAnswer> {
        let head = self.head(method)?;
        std::future::poll_fn(|context| self.requests.poll_ready(context)).await?;
        let (response, body) = self.requests.send_request(head, false)?;
        let mut requests = Requests { body };
        for request in first {
            requests.send(request)?;
        }
        let (head, body) = response.await?.into_parts();
        Ok((requests, Answers { head, body, received: BytesMut::new() }))
    }
}

impl Answers {
    /// Waits for the next message. Returns `None` after the last one, and the status if the call was refused
    /// or has ended with an error.
    pub async fn next<Answer: Message + Default>(
        &mut self,
    ) -> Result<Result<Option<Answer>, Status>, NoAnswer> {
        loop {
            if let Some(message) = next_message(&mut self.received)? {
                return Ok(Ok(Some(Answer::decode(message)?)));
            }
            let Some(chunk) = self.body.data().await else { return self.end().await };
            let chunk = chunk?;
            self.body.flow_control().release_capacity(chunk.len())?;
            self.received.extend_from_slice(&chunk);
        }
    }

    async fn end<Answer>(&mut self) -> Result<Result<Option<Answer>, Status>, NoAnswer> {
        let trailers = self.body.trailers().await?;
        match status(trailers.as_ref().unwrap_or(&self.head.headers)) {
            Some((0, _)) if self.received.is_empty() => Ok(Ok(None)),
            Some((0, _)) => Err("a truncated gRPC answer".into()),
            Some(status) => Ok(Err(status)),
            None => Err(format!("not a gRPC answer (HTTP status {})", self.head.status).into()),
        }
    }
}

/// A watch at one member. Dropping it closes its connection.
pub struct Watching {
    /// The responses.
    pub answers: Answers,
    _connection: Connection,
}

impl Watching {
    /// Connects to a member, as the user of this token, and creates the watcher.
    pub async fn open(
        endpoint: &str,
        token: Option<HeaderValue>,
        request: &WatchCreateRequest,
    ) -> Result<Watching, NoAnswer> {
        let mut connection = Connection::open(endpoint).await?;
        connection.token = token;
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request.clone())) };
        let answers = connection.stream("/etcdserverpb.Watch/Watch", &request).await?;
        Ok(Watching { answers, _connection: connection })
    }
}

/// Removes the first message from the received bytes, if it is complete.
fn next_message(received: &mut BytesMut) -> Result<Option<Bytes>, NoAnswer> {
    let Some(prefix) = received.get(..PREFIX_BYTES) else { return Ok(None) };
    if prefix[0] != 0 {
        return Err("a gRPC answer without an uncompressed message".into());
    }
    let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
    if len > ANSWER_BYTES_MAX {
        return Err(format!("a message of the answer is larger than {ANSWER_BYTES_MAX} bytes").into());
    }
    if received.len() < PREFIX_BYTES + len {
        return Ok(None);
    }
    received.advance(PREFIX_BYTES);
    Ok(Some(received.split_to(len).freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_wherever_the_pieces_end() {
        let bytes = b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c";
        for len in 1..=bytes.len() {
            let (mut received, mut messages) = (BytesMut::new(), Vec::new());
            for piece in bytes.chunks(len) {
                received.extend_from_slice(piece);
                while let Some(message) = next_message(&mut received).expect("they are valid") {
                    messages.push(message);
                }
            }
            assert_eq!((messages, received.len()), (vec!["ab".into(), "".into(), "c".into()], 0));
        }
        assert!(next_message(&mut BytesMut::from(&b"\x01\0\0\0\0"[..])).is_err());
        assert!(next_message(&mut BytesMut::from(&b"\0\xFF\0\0\0"[..])).is_err());
    }
}
