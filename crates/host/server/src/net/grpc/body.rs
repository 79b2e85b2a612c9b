//! The messages of one call, as they arrive.
//!
//! Data is taken from `h2` at once, so that all of it is charged. The window of a large message opens again
//! only when all of it has a reservation. So it waits at its sender, and other calls pass it.

use super::{Bounds, OVERHEAD_BYTES};
use crate::net::{Charge, ClientConnection, ROOM_PAUSE, out_of_memory};
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll};
use synod_etcd::service::SMALL_MESSAGE_BYTES_MAX;
use synod_etcd::{Code, Refusal};
use synod_http_client::grpc::PREFIX_BYTES;
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_service::member::Limit;
use synod_service::member::sharing::Resource;

pub(super) struct Body {
    stream: RecvStream,
    pub bounds: Bounds,
    /// The data that was not taken, if it came in one piece. Otherwise `joined` has it.
    piece: Bytes,
    joined: BytesMut,
    /// Part of the window that is used up, in bytes.
    unreleased: usize,
    has_ended: bool,
    incomplete_since: Option<Time>,
    /// The call, and its data without a reservation.
    pub memory: Charge,
    /// The memory for the current message, if it is large.
    reserved: Option<Charge>,
    /// Size of that message with its prefix, or 0.
    reserved_len: usize,
    waiting: Waiting,
}

/// Counts a message that waits for its reservation.
struct Waiting {
    client: Arc<ClientConnection>,
    is_counted: bool,
}

/// Progress of a [`Body`].
pub(super) enum Next {
    /// A message with its prefix, and with its reservation. Without one, it remains charged to the body.
    Frame(Bytes, Option<Charge>),
    End,
    /// Ask again after more data, or at this time.
    Wait(Option<Time>),
}

impl Body {
    pub(super) fn new(
        stream: RecvStream,
        bounds: Bounds,
        client: &Arc<ClientConnection>,
        bytes: usize,
    ) -> Body {
        // The gateway's reservation ends with its client, which may be long before this call has a turn.
        let resource = if bounds.is_gateway { Resource::Requests } else { Resource::Backlog };
        Body {
            stream,
            bounds,
            piece: Bytes::new(),
            joined: BytesMut::new(),
            unreleased: 0,
            has_ended: false,
            incomplete_since: None,
            memory: client.memory.charge(resource, bytes),
            reserved: None,
            reserved_len: 0,
            waiting: Waiting { client: Arc::clone(client), is_counted: false },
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
            let covered = data.len().min(self.reserved_len.saturating_sub(self.data().len()));
            if covered > 0 {
                self.memory.account().advance(covered);
            }
            self.memory.set(self.memory.bytes() + data.len() - covered);
            if self.data().is_empty() {
                self.piece = data;
            } else {
                // A buffer that doubles would take up to twice the counted memory, and leave as much garbage.
                self.joined.reserve(self.counted_len().saturating_sub(self.joined.len()));
                self.joined.extend_from_slice(&mem::take(&mut self.piece));
                self.joined.extend_from_slice(&data);
            }
        }
        Ok(())
    }

    /// Refuses a large message that keeps arriving although its client has far too many.
    pub(super) fn check_backlog(&self) -> Result<(), Refusal> {
        let is_excessive = self.is_large()
            && self.data().len() > self.reserved_len
            && !self.waiting.client.can_hold_back()
            && self.memory.account().is_exhausted(Resource::Backlog, 0);
        if is_excessive { Err(out_of_memory("requests")) } else { Ok(()) }
    }

    /// Stops charging for the messages of a stream that were taken.
    pub(super) fn release_taken(&mut self) {
        self.memory.set(self.data().len().saturating_sub(self.reserved_len));
    }

    /// Takes the next message, or lets the client send more. If one `is_expected`, it must come in time.
    pub(super) fn next(&mut self, is_expected: bool) -> Result<Next, Refusal> {
        if let Some(frame) = self.take_frame()? {
            self.incomplete_since = None;
            self.waiting.set(false);
            self.reserved_len = 0;
            self.reserved.iter_mut().for_each(Charge::end_transfer);
            return Ok(Next::Frame(frame, self.reserved.take()));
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
        if self.is_large() && !self.reserve() {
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

    /// Returns the size of the current message if its memory is reserved, and otherwise 0.
    fn counted_len(&self) -> usize {
        match self.data().first_chunk::<PREFIX_BYTES>() {
            Some(&[_, length @ ..]) if self.bounds.is_gateway => {
                PREFIX_BYTES + u32::from_be_bytes(length) as usize
            }
            _ => self.reserved_len,
        }
    }

    /// True if the current message has a reservation, which includes the room to decompress it.
    fn reserve(&mut self) -> bool {
        if self.reserved.is_none()
            && let Some(&[flag, length @ ..]) = self.data().first_chunk::<PREFIX_BYTES>()
        {
            let bytes =
                u32::from_be_bytes(length) as usize + if flag == 0 { 0 } else { self.message_bytes_max() };
            self.reserved =
                self.memory.account().try_reserve(Resource::Requests, bytes).map(Charge::in_transfer);
            if self.reserved.is_some() {
                self.reserved_len = PREFIX_BYTES + u32::from_be_bytes(length) as usize;
                self.memory.set(self.memory.bytes().saturating_sub(self.data().len()));
            }
        }
        self.waiting.set(self.reserved.is_none());
        self.reserved.is_some()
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
        let bytes = mem::take(&mut self.unreleased);
        self.release(bytes);
    }

    /// Returns a part of the window to the client. Even with 0, `h2` then sends what it has put off, which it
    /// does not do by itself when all windows shrink.
    pub(super) fn release(&mut self, bytes: usize) {
        // Ignore errors: the client has cancelled the call.
        let _ = self.stream.flow_control().release_capacity(bytes);
    }
}

impl Waiting {
    fn set(&mut self, is_waiting: bool) {
        match (mem::replace(&mut self.is_counted, is_waiting), is_waiting) {
            (false, true) => self.client.waiting_requests.add(1),
            (true, false) => self.client.waiting_requests.subtract(1),
            _ => {}
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.set(false);
    }
}
