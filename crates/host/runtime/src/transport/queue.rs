//! Output queue of a connection between members.
//!
//! Answers, heartbeats and votes are small, and an election depends on their delay. The commands of clients
//! and the parts of snapshots are large. So a large frame of the second kind waits until everything else is
//! sent. Otherwise a follower's answers would wait behind megabytes of its clients' commands, and the leader
//! would count the follower as lost.

use super::frame::{Kind, put_frame};
use std::collections::VecDeque;

/// Minimum size of a bulk frame that waits, in bytes. Smaller ones share a write with other frames.
const BULK_BYTES_MIN: usize = 32 << 10;
/// Maximum memory that an empty queue keeps, in bytes.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// Encoded frames that the kernel has not accepted.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    /// The frames to send next, in order.
    out: Vec<u8>,
    /// Number of bytes of `out` that the kernel has accepted.
    accepted: usize,
    /// Bulk frames, which are sent one by one when `out` is empty.
    bulk: VecDeque<Vec<u8>>,
    /// Total size of `bulk`, in bytes.
    bulk_bytes: usize,
}

impl SendQueue {
    /// Adds a frame. It is sent before all waiting bulk frames.
    pub(super) fn push(&mut self, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        self.drop_accepted();
        put_frame(&mut self.out, kind, body);
    }

    /// Adds a bulk frame. It stays behind earlier bulk frames, and later frames of other kinds may overtake
    /// it.
    pub(super) fn push_bulk(&mut self, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        self.drop_accepted();
        if kind == Kind::MessageSummary {
            // Both sides number the frames that watchers see, so none of these overtakes another.
            self.end_waiting();
        }
        let start = self.out.len();
        put_frame(&mut self.out, kind, body);
        let waits = kind != Kind::MessageSummary
            && (!self.bulk.is_empty() || self.out.len() - start >= BULK_BYTES_MIN && start > 0);
        if waits {
            let frame = self.out.split_off(start);
            self.bulk_bytes += frame.len();
            self.bulk.push_back(frame);
        }
    }

    /// Adds an encoded frame behind all others.
    pub(super) fn push_last(&mut self, frame: &[u8]) {
        self.drop_accepted();
        self.end_waiting();
        self.out.extend_from_slice(frame);
    }

    /// Returns the bytes to send next. They are empty if nothing is left.
    pub(super) fn front(&mut self) -> &[u8] {
        if self.accepted == self.out.len() {
            self.accepted = 0;
            match self.bulk.pop_front() {
                Some(frame) => {
                    self.bulk_bytes -= frame.len();
                    self.out = frame;
                }
                None if self.out.capacity() > KEPT_BYTES_MAX => self.out = Vec::new(),
                None => self.out.clear(),
            }
        }
        &self.out[self.accepted..]
    }

    /// Records that the kernel has accepted the next `bytes` bytes.
    pub(super) fn accept(&mut self, bytes: usize) {
        self.accepted += bytes;
        assert!(self.accepted <= self.out.len(), "only bytes from the queue are sent");
    }

    /// Size of all frames that are not accepted, in bytes.
    pub(super) fn len(&self) -> usize {
        self.out.len() - self.accepted + self.bulk_bytes
    }

    /// Removes all frames.
    pub(super) fn clear(&mut self) {
        *self = SendQueue::default();
    }

    /// Moves all bulk frames behind the frames to send next.
    fn end_waiting(&mut self) {
        for frame in self.bulk.drain(..) {
            self.out.extend_from_slice(&frame);
        }
        self.bulk_bytes = 0;
    }

    /// Frees the memory of accepted bytes. Moves the rest only if it is the smaller part, so that the cost is
    /// proportional to the bytes sent.
    fn drop_accepted(&mut self) {
        if self.accepted > 0 && self.accepted >= self.out.len() / 2 {
            self.out.drain(..self.accepted);
            self.accepted = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::FrameBuffer;
    use super::*;

    fn body(text: &'static str) -> impl FnOnce(&mut Vec<u8>) {
        move |out| out.extend_from_slice(text.as_bytes())
    }

    /// Returns a function that writes a body of 100 KB, which begins with `first`.
    fn large(first: u8) -> impl FnOnce(&mut Vec<u8>) {
        move |out| {
            out.push(first);
            out.resize(out.len() + 100_000, 0);
        }
    }

    /// Sends everything, in writes of at most `step` bytes. Returns the first byte of each frame's body.
    fn sent(queue: &mut SendQueue, step: usize) -> String {
        let mut received = FrameBuffer::default();
        received.trust();
        let mut first = String::new();
        loop {
            let next = queue.front();
            let count = next.len().min(step);
            if count == 0 {
                assert_eq!(queue.len(), 0);
                return first;
            }
            received.space().extend_from_slice(&next[..count]);
            queue.accept(count);
            while let Some((_, body)) = received.next_frame().expect("the frames are complete") {
                first.push(char::from(body[0]));
            }
        }
    }

    #[test]
    fn small_frames_overtake_waiting_bulk_frames() {
        let mut queue = SendQueue::default();
        queue.push(Kind::Message, body("1"));
        queue.push_bulk(Kind::Message, large(b'a'));
        queue.push_bulk(Kind::Message, large(b'b'));
        queue.push(Kind::Message, body("2"));
        assert!(queue.len() > 200_000);
        assert_eq!(sent(&mut queue, 70_000), "12ab");
    }

    #[test]
    fn a_frame_waits_behind_one_started_bulk_frame_at_most() {
        let mut queue = SendQueue::default();
        queue.push(Kind::Message, body("1"));
        for first in *b"abc" {
            queue.push_bulk(Kind::Message, large(first));
        }
        let first = queue.front().len();
        queue.accept(first);
        assert!(queue.front().len() > 100_000, "the first bulk frame is next");
        queue.accept(10);
        queue.push(Kind::Message, body("2"));
        // The rest of the bulk frame comes first, because a frame is never interrupted.
        let rest = queue.front().len();
        assert!((100_000..101_000).contains(&rest), "{rest}");
        queue.accept(rest);
        assert_eq!(sent(&mut queue, usize::MAX), "bc");
    }

    #[test]
    fn bulk_frames_keep_their_order() {
        let mut queue = SendQueue::default();
        queue.push(Kind::Message, body("1"));
        queue.push_bulk(Kind::Message, body("a"));
        queue.push_bulk(Kind::Message, large(b'b'));
        queue.push_bulk(Kind::Message, body("c"));
        queue.push(Kind::Message, body("2"));
        assert_eq!(sent(&mut queue, 9), "1a2bc", "a small one waits only behind another one that waits");
    }

    #[test]
    fn frames_that_watchers_see_are_not_reordered() {
        let mut queue = SendQueue::default();
        queue.push(Kind::MessageSummary, body("1"));
        queue.push_bulk(Kind::Message, large(b'a'));
        queue.push_bulk(Kind::MessageSummary, large(b'b'));
        queue.push(Kind::MessageSummary, body("2"));
        assert_eq!(sent(&mut queue, usize::MAX), "1ab2");
    }

    #[test]
    fn an_empty_queue_keeps_little_memory() {
        let mut queue = SendQueue::default();
        queue.push(Kind::Message, |out| out.resize(out.len() + 2 * KEPT_BYTES_MAX, 7));
        let all = queue.front().len();
        queue.accept(all);
        assert!(queue.front().is_empty());
        assert!(queue.out.capacity() <= KEPT_BYTES_MAX);
    }
}
