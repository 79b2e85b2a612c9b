//! Output queues for messages of weak keyspaces.
//!
//! A new or long absent member receives whole keyspaces. On the shared connection, messages of the replicated
//! log would wait behind them. Therefore at most [`WINDOW_BYTES`] are moved to a connection at a time. The
//! rest stays here until the kernel has accepted those.
//!
//! The answer to a pull is useless without all its parts, so no limit drops them. A queue has at most one
//! answer for each keyspace, which shares its values with the replica.

use crate::runtime::events::{Events, MessageSummary};
use crate::transport::{FRAME_BYTES_MAX, Kind, Link};
use litemap::LiteMap;
use std::collections::VecDeque;
use synod_keyspaces::KeyspaceId;
use synod_protocols::weak::Message;
use synod_protocols::{NodeId, Time, Wire};

/// Number of unsent bytes on a connection up to which more messages are added.
const WINDOW_BYTES: usize = 1 << 20;
/// Maximum size of the encoded messages for one peer, in bytes. Further ones are dropped. Anti-entropy
/// repairs the loss.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// The same limit for adding an update. It is lower because missed updates are sent again anyway.
const UPDATES_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
struct Queue {
    /// Messages, with the content of their `send` events if they are shown.
    frames: VecDeque<(Body, Option<MessageSummary>)>,
    /// Size of the encoded ones.
    bytes: usize,
}

#[derive(Debug)]
enum Body {
    Encoded(Vec<u8>),
    /// A part of an answer. It is encoded when the connection has room.
    Part(KeyspaceId, Box<Message>),
}

impl Queue {
    fn pop(&mut self) -> Option<(Vec<u8>, Option<MessageSummary>)> {
        match self.frames.pop_front()? {
            (Body::Encoded(body), shown) => {
                self.bytes -= body.len();
                Some((body, shown))
            }
            (Body::Part(space, message), shown) => Some((encoded(space, &message), shown)),
        }
    }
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
    pub(super) fn push(
        &mut self,
        to: NodeId,
        space: KeyspaceId,
        message: Message,
        shown: Option<MessageSummary>,
    ) {
        let queue = self.of.entry(to).or_default();
        let bytes_max = match &message {
            Message::Part { answer } => {
                if answer.part == 0 {
                    // The peer has asked again, so it ignores the rest of the earlier answer.
                    queue.frames.retain(|(body, _)| !matches!(body, Body::Part(of, _) if *of == space));
                }
                return queue.frames.push_back((Body::Part(space, Box::new(message)), shown));
            }
            Message::Updates { .. } => UPDATES_BYTES_MAX,
            Message::Digest { .. } | Message::Pull { .. } => QUEUE_BYTES_MAX,
        };
        let body = encoded(space, &message);
        if queue.bytes + body.len() > bytes_max {
            self.dropped += 1;
            return;
        }
        queue.bytes += body.len();
        queue.frames.push_back((Body::Encoded(body), shown));
    }

    /// Moves queued messages to a peer's link until it holds [`WINDOW_BYTES`].
    pub(super) fn fill(&mut self, now: Time, link: &mut Link, events: &mut Events) {
        let Some(queue) = self.of.get_mut(&link.peer) else { return };
        if link.connection.is_none() {
            // The messages belong to a closed connection.
            *queue = Queue::default();
        }
        while link.held_bytes() < WINDOW_BYTES
            && let Some((frame, shown)) = queue.pop()
        {
            if frame.len() > FRAME_BYTES_MAX {
                self.dropped += 1;
                continue;
            }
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

fn encoded(space: KeyspaceId, message: &Message) -> Vec<u8> {
    let mut body = Vec::new();
    space.encode(&mut body);
    message.encode(&mut body);
    body
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use synod_protocols::Incarnation;
    use synod_protocols::weak::update::Answer;
    use synod_protocols::weak::{self, CausalContext, Name, Origin, Stamp, WallTime};

    const PEER: NodeId = NodeId(2);

    /// Queues an answer whose parts have 1 MiB.
    fn push_answer(queues: &mut Queues, space: u64, parts: u64) {
        let name = Name { kind: weak::Kind::Set, key: Bytes::from(vec![0; 1 << 20]) };
        let origin = Origin { node: PEER, since: Incarnation(1) };
        for part in 0..parts {
            let answer = Answer {
                round: 1,
                part,
                parts,
                seen: CausalContext::new(),
                root: 0,
                clock: Stamp { wall: WallTime(0), logical: 0, origin },
                leaves: Vec::new(),
                objects: vec![(name.clone(), Vec::new())],
                covered: Vec::new(),
            };
            queues.push(PEER, KeyspaceId(space), Message::Part { answer }, None);
        }
    }

    fn count_sent(mut queues: Queues) -> usize {
        std::iter::from_fn(|| queues.of.get_mut(&PEER)?.pop()).count()
    }

    #[test]
    fn no_part_of_a_large_answer_is_dropped() {
        let mut queues = Queues::default();
        push_answer(&mut queues, 1, 300);
        assert_eq!(count_sent(queues), 300);
    }

    #[test]
    fn an_answer_replaces_only_that_of_its_own_keyspace() {
        let mut queues = Queues::default();
        push_answer(&mut queues, 1, 8);
        push_answer(&mut queues, 2, 4);
        push_answer(&mut queues, 1, 2);
        assert_eq!(count_sent(queues), 4 + 2);
    }
}
