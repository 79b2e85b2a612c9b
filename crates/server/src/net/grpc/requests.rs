//! Calls with any number of messages in both directions.

use super::{
    Encoding, HELD_MESSAGE_BYTES_MIN, Incoming, Messages, NEEDS_LEADER, Payload, is_compressed,
    refuse_counted, too_long,
};
use crate::net::limits::{ClientConnection, Held, too_many_incomplete};
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use http::{HeaderValue, Request};
use std::sync::Arc;
use synod_etcd::{Code, Refusal};
use synod_http::grpc::PREFIX_BYTES;
use synod_protocols::Time;

/// A streamed call whose headers have arrived.
pub(crate) struct StreamedCall<M> {
    pub(crate) method: M,
    pub(crate) requests: Requests,
    pub(crate) responses: Messages,
    /// Time at which the client stops waiting.
    pub(crate) deadline: Option<Time>,
    /// Token of the user.
    pub(crate) token: Option<HeaderValue>,
    /// True if the client wants the call to end when the member has no leader.
    pub(crate) needs_leader: bool,
}

impl<M> StreamedCall<M> {
    /// Accepts a call, and sends the response's headers. Returns `None` if the client has disconnected, or
    /// has too many streams. `message_max` is the maximum size of a message in bytes.
    pub(super) fn accept(
        client: &Arc<ClientConnection>,
        call: Incoming<M>,
        request: Request<RecvStream>,
        message_max: usize,
    ) -> Option<StreamedCall<M>> {
        let Incoming { method, respond, deadline, token, encoding, counted, .. } = call;
        let in_progress = match client.begin_stream() {
            Ok(in_progress) => in_progress,
            Err(refusal) => {
                refuse_counted(respond, counted, &refusal);
                return None;
            }
        };
        let needs_leader = request.headers().get(NEEDS_LEADER).is_some_and(|is| is == "true");
        let responses = Messages::begin(respond, None, in_progress, counted).ok()?;
        let requests = Requests {
            body: request.into_body(),
            received: BytesMut::new(),
            held: Held::new(client),
            message_max,
            encoding,
        };
        Some(StreamedCall { method, requests, responses, deadline, token, needs_leader })
    }
}

/// Messages from the client.
pub(crate) struct Requests {
    body: RecvStream,
    received: BytesMut,
    /// Size of `received` and of a large last message, as counted for the limit on incomplete requests.
    held: Held,
    message_max: usize,
    encoding: Encoding,
}

impl Requests {
    /// Returns the next message, or `None` after the last one. Can be cancelled without losing a message.
    ///
    /// # Errors
    /// A refusal if the message is invalid or if there are too many incomplete ones, and `None` if the client
    /// has disconnected.
    pub(crate) async fn next(&mut self) -> Result<Option<Payload>, Option<Refusal>> {
        loop {
            if is_compressed(&self.received) {
                // A few bytes can cause much work, so other tasks run first.
                tokio::task::yield_now().await;
            }
            let message = self.take_message()?;
            self.hold(message.as_ref().map_or(0, |payload| payload.bytes.len()))?;
            if message.is_some() {
                return Ok(message);
            }
            match self.body.data().await {
                Some(Ok(data)) => {
                    let _ = self.body.flow_control().release_capacity(data.len());
                    self.received.extend_from_slice(&data);
                }
                Some(Err(_)) => return Err(None),
                None if self.received.is_empty() => return Ok(None),
                None => {
                    let text = "grpc: the request ended before its message was complete";
                    return Err(Some(Refusal::new(Code::Internal, text)));
                }
            }
        }
    }

    /// Returns the content of the last message.
    pub(crate) fn unpack(&mut self, payload: &Payload) -> Result<Bytes, Refusal> {
        let message = payload.unpack()?;
        self.hold(message.len())?;
        Ok(message)
    }

    fn hold(&mut self, message_bytes: usize) -> Result<(), Refusal> {
        let kept = if message_bytes >= HELD_MESSAGE_BYTES_MIN { message_bytes } else { 0 };
        if self.held.set(self.received.len() + kept) { Ok(()) } else { Err(too_many_incomplete()) }
    }

    fn take_message(&mut self) -> Result<Option<Payload>, Refusal> {
        let Some(prefix) = self.received.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        if let Some(refusal) = too_long(len, self.message_max) {
            return Err(refusal);
        }
        if self.received.len() < PREFIX_BYTES + len {
            return Ok(None);
        }
        let frame = self.received.split_to(PREFIX_BYTES + len).freeze();
        Ok(Some(Payload::new(&frame, self.encoding, self.message_max)))
    }
}
