//! Every interleaving of a small instance: deliveries, timeouts and crashes at any moment.

use super::network::{Driver, Flying};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::{HashSet, VecDeque};
use std::hash::{Hash, Hasher};
use synod_protocols::{Fingerprint, NodeId, Process, Time, Wire};

type Message<D> = <<D as Driver>::Process as Process>::Message;

/// A world whose network keeps every message for ever. Any of them may arrive at any time, often or never.
/// That is loss, duplication, delay and reordering at once.
#[derive(Clone)]
pub struct Kept<D: Driver> {
    pub world: D,
    pub sent: LiteMap<(NodeId, NodeId, Bytes), Message<D>>,
}

impl<D: Driver> Kept<D> {
    pub fn new(world: D) -> Kept<D> {
        let mut kept = Kept { world, sent: LiteMap::new() };
        kept.act(|_| {});
        kept
    }

    /// Changes the world, and keeps the messages that it sends.
    pub fn act(&mut self, act: impl FnOnce(&mut D)) {
        act(&mut self.world);
        while let Some(Flying { from, to, message }) = self.world.network_mut().flight.take_oldest() {
            self.sent.insert((from, to, message.to_bytes()), message);
        }
    }

    pub fn deliver(&mut self, from: NodeId, to: NodeId, message: Message<D>) {
        self.act(|world| world.arrive(from, to, message));
    }

    /// Delivers all messages from one machine to another that `is_meant` accepts.
    pub fn deliver_all(&mut self, from: u64, to: u64, is_meant: fn(&Message<D>) -> bool) {
        let from = NodeId(from);
        let to = NodeId(to);
        let all = self.sent.iter().filter(|((a, b, _), message)| (*a, *b) == (from, to) && is_meant(message));
        let all: Vec<_> = all.map(|(_, message)| message.clone()).collect();
        all.into_iter().for_each(|message| self.deliver(from, to, message));
    }

    /// Crashes a machine without unsynced records, and starts it again.
    pub fn restart(&mut self, id: NodeId) {
        self.act(|world| {
            world.crash(id, 0);
            world.start(id);
        });
    }
}

/// Number of timeouts and crashes in one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Budget {
    pub timeouts: u8,
    pub crashes: u8,
}

/// Result of an exploration.
#[derive(Debug)]
pub struct Found {
    pub states: usize,
    /// True if all states within the budget were visited.
    pub is_complete: bool,
}

/// Visits every state that can be reached, each once. `remembers` adds the part of a world that is outside
/// its machines to the digest of a state.
pub fn explore<D: Driver + Clone>(
    first: Kept<D>,
    budget: Budget,
    states_max: usize,
    remembers: impl Fn(&D, &mut Fingerprint),
    mut visit: impl FnMut(&D),
) -> Found {
    let digest = |state: &Kept<D>, left: Budget| {
        let mut digest = Fingerprint::new();
        // Timers fire when the explorer says so, so deadlines do not matter.
        state.world.network().fingerprint(Time(u64::MAX), &mut digest);
        remembers(&state.world, &mut digest);
        state.sent.keys().for_each(|key| key.hash(&mut digest));
        left.hash(&mut digest);
        digest.finish()
    };
    let mut seen = HashSet::from([digest(&first, budget)]);
    let mut frontier = VecDeque::from([(first, budget)]);
    let mut is_complete = true;
    while let Some((state, left)) = frontier.pop_front() {
        visit(&state.world);
        for (next, left) in successors(&state, left) {
            if seen.len() >= states_max {
                is_complete = false;
            } else if seen.insert(digest(&next, left)) {
                frontier.push_back((next, left));
            }
        }
    }
    Found { states: seen.len(), is_complete }
}

fn successors<D: Driver + Clone>(state: &Kept<D>, left: Budget) -> Vec<(Kept<D>, Budget)> {
    let mut all = Vec::new();
    for ((from, to, _), message) in &state.sent {
        let mut next = state.clone();
        next.deliver(*from, *to, message.clone());
        all.push((next, left));
    }
    for id in state.world.network().ids() {
        if left.timeouts > 0 && state.world.deadline(id).is_some() {
            let mut next = state.clone();
            next.act(|world| {
                world.timeout(id);
            });
            all.push((next, Budget { timeouts: left.timeouts - 1, ..left }));
        }
        if left.crashes > 0 {
            let mut next = state.clone();
            next.restart(id);
            all.push((next, Budget { crashes: left.crashes - 1, ..left }));
        }
    }
    all
}
