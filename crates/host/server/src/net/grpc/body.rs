//! The messages of one call, as they arrive.
//!
//! Data is taken from `h2` at once, so that all of it is charged. The call's window opens again only when
//! more is needed and the client has memory. So a large request waits at its sender, and other calls pass it.

use super::{Bounds, OVERHEAD_BYTES};
use crate::net::memory::{Charge, ROOM_PAUSE, out_of_memory};
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use std::mem;
use std::task::{Context, Poll};
use synod_etcd::service::SMALL_MESSAGE_BYTES_MAX;
use synod_etcd::{Code, Refusal};
use synod_http_client::grpc::PREFIX_BYTES;
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_service::member::Limit;

pub(super) struct Body {
    stream: RecvStream,
    bounds: Bounds,
    /// The data that was not taken, if it came in one piece. Otherwise `joined` has it.
    piece: Bytes,
    joined: BytesMut,
    /// Part of the window that is used up, in bytes.
    unreleased: usize,
    has_ended: bool,
    incomplete_since: Option<Time>,
    pub memory: Charge,
}

/// Progress of a [`Body`].
pub(super) enum Next {
    /// A message with its prefix. It remains charged.
    Frame(Bytes),
    End,
    /// Ask again after more data, or at this time.
    Wait(Option<Time>),
}

impl Body {
    pub(super) fn new(stream: RecvStream, bounds: Bounds, memory: Charge) -> Body {
        Body {
            stream,
            bounds,
            piece: Bytes::new(),
            joined: BytesMut::new(),
            unreleased: 0,
            has_ended: false,
            incomplete_since: None,
            memory,
        }
    }

    pub(super) fn message_bytes_max(&self) -> usize {
        self.bounds.message_bytes_max + OVERHEAD_BYTES
    }

    /// Returns the data that was not taken.
    pub(super) fn data(&self) -> &[u8] {
        if self.joined.is_empty() { &self.piece } else { &self.joined }
    }

    /// Takes the data that has arrived. The error is `None` if the client has cancelled the call.
    pub(super) fn receive(&mut self, cx: &mut Context<'_>) -> Result<(), Option<Refusal>> {
        while !self.has_ended
            && let Poll::Ready(data) = self.stream.poll_data(cx)
        {
            self.has_ended = data.is_none();
            let Some(data) = data.transpose().map_err(|_| None)? else { break };
            self.unreleased += data.len();
            self.memory.set(self.memory.bytes() + data.len());
            if self.data().is_empty() {
                self.piece = data;
            } else {
                self.joined.extend_from_slice(&mem::take(&mut self.piece));
                self.joined.extend_from_slice(&data);
            }
            if self.is_large() && self.memory.is_excessive() {
                return Err(Some(out_of_memory("requests")));
            }
        }
        Ok(())
    }

    /// Takes the next message, or lets the client send more. If one `is_expected`, it must come in time.
    pub(super) fn next(&mut self, is_expected: bool) -> Result<Next, Refusal> {
        if let Some(frame) = self.take_frame()? {
            self.incomplete_since = None;
            return Ok(Next::Frame(frame));
        }
        if self.data().is_empty() && !is_expected {
            self.open_window();
            return Ok(if self.has_ended { Next::End } else { Next::Wait(None) });
        }
        if self.has_ended {
            return Err(Refusal::new(
                Code::Internal,
                "grpc: the request ended before its message was complete",
            ));
        }

        let now = clock::now();
        let timeout = self.memory.account().upload_timeout(self.bounds.response_timeout);
        let expiry = *self.incomplete_since.get_or_insert(now) + timeout;
        if self.is_large() && !self.memory.may_grow(0) {
            return if now < expiry {
                Ok(Next::Wait(Some(now + ROOM_PAUSE)))
            } else {
                Err(out_of_memory("requests"))
            };
        }
        if now >= expiry {
            return Err(
                Limit::AnswerTimeout.refusal(Code::DeadlineExceeded, "the request did not arrive in time")
            );
        }
        self.open_window();
        Ok(Next::Wait(Some(expiry)))
    }

    /// Ignores any further data, and returns the charge for what was taken.
    pub(super) fn close(mut self) -> Charge {
        self.open_window();
        self.memory
    }

    /// True if the data needs room. Small messages, such as renewals, never wait.
    pub(super) fn is_large(&self) -> bool {
        self.data().len() > SMALL_MESSAGE_BYTES_MAX && !self.bounds.is_gateway
    }

    fn take_frame(&mut self) -> Result<Option<Bytes>, Refusal> {
        let Some(&[_, length @ ..]) = self.data().first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes(length) as usize;
        let max = self.message_bytes_max();
        if length > max {
            let text = format!("grpc: received message larger than max ({length} vs. {max})");
            return Err(Limit::RequestSize.refusal(Code::ResourceExhausted, text));
        }
        if self.data().len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        if !self.joined.is_empty() {
            self.piece = mem::take(&mut self.joined).freeze();
        }
        Ok(Some(self.piece.split_to(PREFIX_BYTES + length)))
    }

    fn open_window(&mut self) {
        if self.unreleased > 0 {
            // Ignore errors: the client has cancelled the call.
            let _ = self.stream.flow_control().release_capacity(mem::take(&mut self.unreleased));
        }
    }
}
