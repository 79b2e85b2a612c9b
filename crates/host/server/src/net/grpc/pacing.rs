//! Backpressure for a whole connection, because flow control does not hold back the beginning of a call.
//!
//! A connection reads a bounded amount in each poll, so connections take turns. If its client is ahead, it
//! then pauses. A pause is short, because renewals of leases may be among the unread bytes.

use crate::net::{ClientConnection, ROOM_PAUSE};
use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_service::member::sharing::Resource;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Number of bytes after which a poll reads no more.
const TURN_BYTES: usize = 32 << 10;
/// The same before a login.
const STRANGER_TURN_BYTES: usize = 8 << 10;
/// Pause for each accepted call.
const CALL_PAUSE: Duration = Duration::from_micros(200);

/// The pace of one connection.
pub(super) struct Pace {
    /// Number of bytes that the current poll may still read.
    left: Cell<usize>,
    paused_until: Cell<Option<Time>>,
}

/// A connection that is read at a [`Pace`].
pub(super) struct Paced<'a, S> {
    pub stream: S,
    pub pace: &'a Pace,
}

impl Pace {
    pub(super) fn new() -> Pace {
        Pace { left: Cell::new(TURN_BYTES), paused_until: Cell::new(None) }
    }

    pub(super) fn begin_poll(&self, client: &ClientConnection) {
        self.paused_until.update(|until| until.filter(|until| clock::now() < *until));
        if client.can_hold_back() && !client.memory.has_room(Resource::Backlog, TURN_BYTES) {
            self.paused_until.set(Some(clock::now() + ROOM_PAUSE));
        }
        self.left.set(match self.paused_until.get() {
            Some(_) => 0,
            None if client.memory.is_stranger() => STRANGER_TURN_BYTES,
            None => TURN_BYTES,
        });
    }

    /// Returns the end of the pause, if the connection has one.
    pub(super) fn end_poll(&self, client: &ClientConnection, calls: u32) -> Option<Time> {
        let resources = [Resource::Backlog, Resource::Responses, Resource::Streams];
        if calls > 0 && !client.memory.has_room_in_all(resources) {
            self.paused_until.set(Some(clock::now() + ROOM_PAUSE + CALL_PAUSE * calls));
        }
        self.paused_until.get()
    }

    /// True if the last poll has left data unread without a pause, so that nothing would wake the task.
    pub(super) fn must_yield(&self) -> bool {
        self.left.get() == 0 && self.paused_until.get().is_none()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.pace.left.get() == 0 {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.pace.left.update(|left| left.saturating_sub(buffer.filled().len() - before));
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Paced<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
