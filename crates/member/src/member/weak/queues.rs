//! Output queues for messages of weak keyspaces.
//!
//! A new or long absent member receives whole keyspaces. On the shared connection, messages of the replicated
//! log would wait behind them. Therefore at most [`WINDOW_BYTES`] are moved to a connection at a time. The
//! rest stays here until the kernel has accepted those.

use crate::member::events::{Events, Shown};
use crate::transport::{FRAME_BYTES_MAX, Kind, Link};
use litemap::LiteMap;
use std::collections::VecDeque;
use synod_node::spaces::SpaceId;
use synod_protocols::weak::Message;
use synod_protocols::{NodeId, Time, Wire};

/// Number of unsent bytes on a connection up to which more messages are added.
const WINDOW_BYTES: usize = 1 << 20;
/// Maximum size of the queue for one peer, in bytes. Further messages are dropped. Anti-entropy repairs the
/// loss.
const QUEUE_BYTES_MAX: usize = 256 << 20;
/// Maximum queue size at which an update is still added, in bytes. It is lower because missed updates are
/// sent again anyway. The size includes all messages in the queue.
const UPDATES_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
struct Queue {
    /// Encoded messages, with the content of their `send` events if they are shown.
    frames: VecDeque<(Vec<u8>, Option<Shown>)>,
    bytes: usize,
}

/// Queues for all peers. See [the module](self).
#[derive(Debug, Default)]
pub(super) struct Queues {
    of: LiteMap<NodeId, Queue>,
    /// Number of messages dropped because a queue was full, since the member started.
    pub(super) dropped: u64,
}

impl Queues {
    /// Adds a message to a peer's queue.
    pub(super) fn push(&mut self, to: NodeId, space: SpaceId, message: &Message, shown: Option<Shown>) {
        let mut body = Vec::new();
        space.encode(&mut body);
        message.encode(&mut body);
        let queue = self.of.entry(to).or_default();
        let bytes_max = match message {
            Message::Updates { .. } => UPDATES_BYTES_MAX,
            _ => QUEUE_BYTES_MAX,
        };
        if body.len() > FRAME_BYTES_MAX || queue.bytes + body.len() > bytes_max {
            self.dropped += 1;
            return;
        }
        queue.bytes += body.len();
        queue.frames.push_back((body, shown));
    }

    /// Moves queued messages to a peer's link until it holds [`WINDOW_BYTES`].
    pub(super) fn fill(&mut self, now: Time, link: &mut Link, events: &mut Events) {
        let Some(queue) = self.of.get_mut(&link.peer) else { return };
        if link.connection.is_none() {
            // The messages belong to a closed connection.
            *queue = Queue::default();
        }
        while link.held_bytes() < WINDOW_BYTES
            && let Some((frame, shown)) = queue.frames.pop_front()
        {
            queue.bytes -= frame.len();
            let kind = match shown {
                Some(shown) => {
                    events.weak_sent(now, link, shown);
                    Kind::WeakShown
                }
                None => Kind::Weak,
            };
            link.send(now, kind, |out| out.extend_from_slice(&frame));
        }
    }

    /// True if messages for this peer are queued.
    pub(super) fn has(&self, peer: NodeId) -> bool {
        self.of.get(&peer).is_some_and(|queue| !queue.frames.is_empty())
    }

    /// Discards the queue of a peer whose connection was lost.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.of.remove(&peer);
    }
}
