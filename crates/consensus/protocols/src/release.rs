//! Effects that wait for the disk. This module enforces the durability rule for every host.
//!
//! Every held effect waits for the frame with the last record emitted before it. Messages to one peer are
//! sent in the order in which they were emitted, except for urgent ones. So an early message behind a held
//! one to the same peer waits with it.

use crate::contract::Release;
use crate::fingerprint::Fingerprint;
use crate::types::NodeId;
use crate::wire::Wire;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::hash::Hash;

/// Messages that wait for the disk, for one peer. Each has the frame that it waits for.
#[derive(Clone, Debug)]
struct PeerQueue<M> {
    peer: NodeId,
    messages: VecDeque<(u64, M)>,
}

/// All waiting effects: messages of the type `M`, and events of the type `E`. The windows of the protocol
/// bound their number.
#[derive(Clone, Debug)]
pub struct Held<M, E> {
    peers: Vec<PeerQueue<M>>,
    /// Total number of messages in `peers`.
    sends: usize,
    /// Messages of the process to itself.
    returns: VecDeque<(u64, M)>,
    events: VecDeque<(u64, E)>,
}

/// A released effect that is handled on this member.
#[derive(Clone, Debug)]
pub enum Local<M, E> {
    /// Message of the process to itself.
    Return(M),
    /// Event for the host.
    Event(E),
}

impl<M, E> Default for Held<M, E> {
    fn default() -> Self {
        Held { peers: Vec::new(), sends: 0, returns: VecDeque::new(), events: VecDeque::new() }
    }
}

impl<M, E> Held<M, E> {
    /// Holds a message, or returns it if it may be sent now.
    ///
    /// `emitted` is the last frame emitted so far, and `durable` the last one synced.
    pub fn send(
        &mut self,
        to: NodeId,
        message: M,
        release: Release,
        emitted: u64,
        durable: u64,
    ) -> Option<M> {
        if release == Release::Urgent {
            return Some(message);
        }
        let may_leave = release == Release::Early || emitted <= durable;
        let queue = match self.peers.iter_mut().find(|queue| queue.peer == to) {
            Some(queue) => queue,
            None if may_leave => return Some(message),
            None => {
                self.peers.push(PeerQueue { peer: to, messages: VecDeque::new() });
                self.peers.last_mut().expect("just added")
            }
        };
        let gate = match queue.messages.back() {
            None if may_leave => return Some(message),
            Some((gate, _)) if may_leave => *gate,
            _ => emitted,
        };
        queue.messages.push_back((gate, message));
        self.sends += 1;
        None
    }

    /// Like [`Held::send`], for a message of the process to itself. Such messages are never early: their
    /// contents must be durable before they count.
    pub fn give_back(&mut self, message: M, emitted: u64, durable: u64) -> Option<M> {
        if emitted <= durable && self.returns.is_empty() {
            return Some(message);
        }
        self.returns.push_back((emitted, message));
        None
    }

    /// Like [`Held::send`], for an event. An early event waits behind held ones, so that events keep their
    /// order.
    pub fn emit(&mut self, event: E, release: Release, emitted: u64, durable: u64) -> Option<E> {
        let may_leave = release == Release::Early || emitted <= durable;
        let gate = match self.events.back() {
            None if may_leave => return Some(event),
            Some((gate, _)) if may_leave => *gate,
            _ => emitted,
        };
        self.events.push_back((gate, event));
        None
    }

    /// Sends the messages to peers that waited for frames up to `durable`.
    pub fn release_sends(&mut self, durable: u64, mut send: impl FnMut(NodeId, M)) {
        if self.sends == 0 {
            return;
        }
        for queue in &mut self.peers {
            while queue.messages.front().is_some_and(|(gate, _)| *gate <= durable) {
                let (_, message) = queue.messages.pop_front().expect("just seen");
                self.sends -= 1;
                send(queue.peer, message);
            }
        }
    }

    /// Returns the next released message or event for this member.
    pub fn next_local(&mut self, durable: u64) -> Option<Local<M, E>> {
        let event = self.events.front().map_or(u64::MAX, |(gate, _)| *gate);
        let message = self.returns.front().map_or(u64::MAX, |(gate, _)| *gate);
        if event.min(message) > durable {
            None
        } else if event <= message {
            self.events.pop_front().map(|(_, event)| Local::Event(event))
        } else {
            self.returns.pop_front().map(|(_, message)| Local::Return(message))
        }
    }

    /// Drops the messages that wait for a peer whose connection was lost. They belong to that connection.
    pub fn forget(&mut self, peer: NodeId) {
        if let Some(queue) = self.peers.iter_mut().find(|queue| queue.peer == peer) {
            self.sends -= queue.messages.len();
            queue.messages.clear();
        }
    }
}

impl<M: Wire, E: Debug> Held<M, E> {
    /// Adds all waiting effects to `digest`, with the number of syncs that each one waits for. The messages
    /// that one sync releases to a peer count as a set, because the network may reorder and duplicate them.
    pub fn fingerprint(&self, durable: u64, digest: &mut Fingerprint) {
        let mut sends = BTreeSet::new();
        for PeerQueue { peer, messages } in &self.peers {
            sends.extend(
                messages.iter().map(|(gate, sent)| (peer, gate.saturating_sub(durable), sent.to_bytes())),
            );
        }
        sends.hash(digest);
        (self.returns.len(), self.events.len()).hash(digest);
        for (gate, message) in &self.returns {
            (gate.saturating_sub(durable), message.to_bytes()).hash(digest);
        }
        for (gate, event) in &self.events {
            (gate.saturating_sub(durable), format!("{event:?}")).hash(digest);
        }
    }
}
