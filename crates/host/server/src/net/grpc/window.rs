//! The flow-control window of a connection's calls.
//!
//! A client may fill the window of each new call without asking. A wide one saves round trips, but hundreds
//! of large requests would then exceed the client's share. So it is narrow while any of them waits for
//! memory.

use super::body::Body;
use crate::net::ClientConnection;
use std::cell::RefCell;
use std::rc::{Rc, Weak};

/// Usual size of the window, in bytes.
pub(super) const WIDE_BYTES: u32 = 256 << 10;
/// Its size under load, in bytes.
const NARROW_BYTES: u32 = 16 << 10;

#[derive(Default)]
pub(super) struct Window {
    is_narrow: bool,
    streams: Vec<Weak<RefCell<Body>>>,
}

impl Window {
    /// Keeps the window of a streamed call open when it shrinks. Unary calls are polled anyway.
    pub(super) fn follow(&mut self, stream: &Rc<RefCell<Body>>) {
        if self.streams.len() == self.streams.capacity() {
            self.streams.retain(|stream| stream.strong_count() > 0);
        }
        self.streams.push(Rc::downgrade(stream));
    }

    /// True if so many of those calls are still open.
    pub(super) fn has_streams(&mut self, count: usize) -> bool {
        if self.streams.len() >= count {
            self.streams.retain(|stream| stream.strong_count() > 0);
        }
        self.streams.len() >= count
    }

    /// Returns the size to announce, if it should change. `is_quiet` is true if no unary request is arriving.
    pub(super) fn wanted(&self, client: &ClientConnection, is_quiet: bool) -> Option<u32> {
        let is_needed = client.waiting_requests.get() > 0;
        if !self.is_narrow {
            return is_needed.then_some(NARROW_BYTES);
        }
        self.streams.iter().filter_map(Weak::upgrade).for_each(|stream| stream.borrow_mut().release(0));
        (is_quiet && !is_needed).then_some(WIDE_BYTES)
    }

    /// Records the size that was announced.
    pub(super) fn set(&mut self, bytes: u32) {
        self.is_narrow = bytes == NARROW_BYTES;
    }
}
