//! Support for clients that shut down their side of the connection after a request, as `nc` does.
//!
//! A server cannot tell them from clients that have left, and `hyper` cancels the request in both cases. Its
//! option `half_close` would instead keep every abandoned long poll. So the end of the input is delayed.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use synod_runtime::tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Time that a request gets after the end of its client's input. It is cancelled then.
const GRACE: Duration = Duration::from_millis(250);

pub(super) struct HalfClose<'a> {
    stream: Stream,
    is_responding: &'a Cell<bool>,
    grace: Option<Pin<Box<Sleep>>>,
}

impl HalfClose<'_> {
    /// Wraps a stream. `is_responding` must be true while a request waits for its response.
    pub(super) fn new(stream: Stream, is_responding: &Cell<bool>) -> HalfClose<'_> {
        HalfClose { stream, is_responding, grace: None }
    }
}

impl AsyncRead for HalfClose<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if buffer.filled().len() == before && self.is_responding.get() {
            ready!(self.grace.get_or_insert_with(|| Box::pin(sleep(GRACE))).as_mut().poll(cx));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HalfClose<'_> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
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
