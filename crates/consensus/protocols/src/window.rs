//! Flow control: the window of unacknowledged messages to a peer.

use crate::log::{Index, LogLimits};
use alloc::collections::VecDeque;

/// Messages with entries that were sent and not acknowledged. [`LogLimits`] bounds their number and size.
#[derive(Clone, Debug, Default, Hash)]
pub struct Window {
    /// Last entry and size in bytes of each unacknowledged message.
    in_flight: VecDeque<(Index, usize)>,
    /// Total size of the unacknowledged messages, in bytes.
    bytes: usize,
}

impl Window {
    /// Adds a sent message whose last entry is `last`.
    #[inline]
    pub fn sent(&mut self, last: Index, bytes: usize) {
        self.in_flight.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Removes the messages up to `index`, which the peer has stored durably.
    #[inline]
    pub fn acknowledge(&mut self, index: Index) {
        while let Some((last, bytes)) = self.in_flight.front().copied()
            && last <= index
        {
            self.in_flight.pop_front();
            self.bytes -= bytes;
        }
    }

    /// True if acknowledging `index` would remove a message.
    pub fn awaits(&self, index: Index) -> bool {
        self.in_flight.front().is_some_and(|(last, _)| *last <= index)
    }

    /// True if all messages are acknowledged.
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Removes all messages, which are assumed to be lost.
    pub fn clear(&mut self) {
        self.in_flight.clear();
        self.bytes = 0;
    }

    /// Number of bytes that may be sent now; 0 if the window is full. An empty window always allows a
    /// message.
    #[inline]
    pub fn room(&self, limits: &LogLimits) -> usize {
        if self.in_flight.is_empty() {
            return limits.message_bytes_max.max(1);
        }
        if self.in_flight.len() >= limits.window_messages_max {
            return 0;
        }
        limits.window_bytes_max.saturating_sub(self.bytes).min(limits.message_bytes_max)
    }

    /// True if the next entry, of `bytes` bytes, fits into `room`. An empty window takes any entry.
    pub fn takes(&self, bytes: usize, room: usize) -> bool {
        room > 0 && (bytes <= room || self.in_flight.is_empty())
    }

    /// True if the window has room for a full message. Otherwise it is not worth reading entries back.
    pub fn takes_a_message(&self, limits: &LogLimits) -> bool {
        self.room(limits) >= limits.message_bytes_max.max(1)
    }

    /// Number of bytes worth reading back from disk: those that fill the window, but at least one message.
    ///
    /// Each read waits for a write of the log. With one message for each read, a peer that lags would get
    /// less than the log grows.
    pub fn read_ahead(&self, limits: &LogLimits) -> usize {
        let messages = limits.window_messages_max.saturating_sub(self.in_flight.len());
        let bytes = limits.window_bytes_max.saturating_sub(self.bytes);
        bytes.min(messages.saturating_mul(limits.message_bytes_max)).max(limits.message_bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_bounded_in_messages_and_bytes_and_takes_anything_when_empty() {
        let limits = LogLimits {
            message_bytes_max: 10,
            window_bytes_max: 25,
            window_messages_max: 3,
            ..LogLimits::default()
        };
        let mut window = Window::default();
        assert!(window.takes(1000, window.room(&limits)));
        window.sent(Index(1), 10);
        assert!(window.takes(10, window.room(&limits)) && !window.takes(11, window.room(&limits)));
        window.sent(Index(2), 10);
        assert_eq!((window.room(&limits), window.read_ahead(&limits)), (5, 10));
        assert!(!window.takes_a_message(&limits));
        window.acknowledge(Index(1));
        assert!(window.takes_a_message(&limits));
        (3..5).for_each(|last| window.sent(Index(last), 1));
        assert_eq!(window.room(&limits), 0);
        window.clear();
        assert_eq!((window.room(&limits), window.read_ahead(&limits)), (10, 25));
    }
}
