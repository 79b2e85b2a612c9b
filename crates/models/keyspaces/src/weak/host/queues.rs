//! Output queues for messages of weak keyspaces.
//!
//! The answer to a pull is useless without all its parts, so no limit drops them. A queue has at most one
//! answer for each keyspace, which shares its values with the replica.

use crate::KeyspaceId;
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::VecDeque;
use synod_protocols::weak::Message;
use synod_protocols::{DecodeError, NodeId, Reader, Wire};

/// Maximum size of the encoded messages for one peer, in bytes. Further ones are dropped. Anti-entropy
/// repairs the loss.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// The same limit for adding an update. It is lower because missed updates are sent again anyway.
const UPDATES_BYTES_MAX: usize = 16 << 20;

/// An encoded message, with the id of its keyspace.
#[derive(Clone, Debug)]
pub struct WeakPacket(pub Bytes);

impl WeakPacket {
    /// Returns the keyspace and the message.
    ///
    /// # Errors
    /// Fails if the bytes are no packet.
    pub fn decode(&self) -> Result<(KeyspaceId, Message), DecodeError> {
        let mut rest = Reader::new(self.0.clone());
        let space = KeyspaceId::decode(&mut rest)?;
        Ok((space, Message::from_bytes(rest.into_rest())?))
    }

    fn encode(space: KeyspaceId, message: &Message) -> WeakPacket {
        let mut bytes = Vec::new();
        space.encode(&mut bytes);
        message.encode(&mut bytes);
        WeakPacket(bytes.into())
    }
}

#[derive(Debug, Default)]
struct Queue {
    entries: VecDeque<Entry>,
    /// Size of the encoded ones.
    bytes: usize,
}

#[derive(Debug)]
enum Entry {
    Encoded(WeakPacket),
    /// A part of an answer. It is encoded when the connection has room.
    Part(KeyspaceId, Box<Message>),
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
    pub(super) fn push(&mut self, to: NodeId, space: KeyspaceId, message: Message) {
        let queue = self.of.entry(to).or_default();
        let bytes_max = match &message {
            Message::Part { answer } => {
                if answer.part == 0 {
                    // The peer has asked again, so it ignores the rest of the earlier answer.
                    queue.entries.retain(|entry| !matches!(entry, Entry::Part(of, _) if *of == space));
                }
                return queue.entries.push_back(Entry::Part(space, Box::new(message)));
            }
            Message::Updates { .. } => UPDATES_BYTES_MAX,
            Message::Digest { .. } | Message::Pull { .. } => QUEUE_BYTES_MAX,
        };

        let packet = WeakPacket::encode(space, &message);
        if queue.bytes + packet.0.len() > bytes_max {
            self.dropped += 1;
            return;
        }
        queue.bytes += packet.0.len();
        queue.entries.push_back(Entry::Encoded(packet));
    }

    pub(super) fn pop(&mut self, peer: NodeId) -> Option<WeakPacket> {
        let queue = self.of.get_mut(&peer)?;
        Some(match queue.entries.pop_front()? {
            Entry::Encoded(packet) => {
                queue.bytes -= packet.0.len();
                packet
            }
            Entry::Part(space, message) => WeakPacket::encode(space, &message),
        })
    }

    pub(super) fn receivers(&self) -> Vec<NodeId> {
        self.of.iter().filter(|(_, queue)| !queue.entries.is_empty()).map(|(peer, _)| *peer).collect()
    }

    /// Discards the queue of a peer whose connection was lost.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.of.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
            queues.push(PEER, KeyspaceId(space), Message::Part { answer });
        }
    }

    fn count_sent(mut queues: Queues) -> usize {
        std::iter::from_fn(|| queues.pop(PEER)).count()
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
