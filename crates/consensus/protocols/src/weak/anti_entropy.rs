//! Anti-entropy: finds the differences between two replicas and repairs one from the other.
//!
//! In every round of gossip a replica sends its causal context to all others. A replica may find that it
//! lacks updates that are no longer available as updates. It then *pulls*: it sends the digests of its
//! leaves. The answer contains all leaves that differ, as of one moment, with the sender's context at that
//! moment.
//!
//! The replica merges the answer in one step. It then has the updates of both, and its context is the union
//! of both contexts. Adopting the other context keeps removed cells removed. This is correct only because the
//! answer covers *all* leaves: a leaf that is missing from the answer was equal when the request was sent. If
//! an update reached such a leaf since then, and the sender had seen it as well, the sender has already
//! replaced it.
//!
//! An answer is divided into parts of bounded size, which only count together. If one is lost, a later round
//! asks again.

use super::WeakReplica;
use super::clock::Stamp;
use super::dots::{CausalContext, Dot};
use super::object::{Cell, Name, Object};
use super::replica::Replica;
use super::store::{Changes, LEAVES};
use super::update::{Answer, Message, Objects, Record};
use crate::contract::Effects;
use crate::types::{NodeId, Time};
use crate::wire::Wire;
use alloc::vec;
use alloc::vec::Vec;
use litemap::LiteMap;

/// Maximum number of parts of an answer. Longer answers are ignored.
pub const PARTS_MAX: u64 = 1 << 16;

/// A pull in progress.
#[derive(Clone, Debug)]
pub(super) struct Pull {
    from: NodeId,
    /// Time of the request, or of the last part of its answer.
    heard: Time,
    /// Updates applied here since the request.
    pub(super) since: CausalContext,
    /// Context and digest of the sender. If a request is answered twice, parts of different states must not
    /// be combined. The removal of a tombstone changes only the digest.
    seen: CausalContext,
    root: u64,
    parts: LiteMap<u64, Objects>,
    covered: Vec<(Dot, Name)>,
}

/// Different digests of this replica and a peer that has seen the same updates.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mismatch {
    /// Difference of the digests. They are sums, so writes to other keys do not change it.
    pub(super) difference: u64,
    pub(super) since: Time,
}

impl Replica {
    /// Pulls from a peer that has seen the same updates, if its digest `root` keeps differing.
    ///
    /// A short mismatch is normal, because members drop a tombstone at different times. A lasting one can
    /// follow a write that arrived after that ([`super::roster`]). The merge deletes such a write again.
    pub(super) fn maybe_repair<P: WeakReplica>(
        &mut self,
        now: Time,
        from: NodeId,
        (seen, root): (&CausalContext, u64),
        out: &mut Effects<P>,
    ) {
        if self.seen != *seen {
            return;
        }
        let difference = self.store.root().wrapping_sub(root);
        let earlier = self.mismatches.remove(&from).filter(|earlier| earlier.difference == difference);
        let since = earlier.map_or(now, |earlier| earlier.since);
        if now.since(since) > self.config.timing.pull_max {
            self.pull(now, from, out);
        } else if difference != 0 {
            self.mismatches.insert(from, Mismatch { difference, since });
        }
    }

    /// Requests all differences from a peer, unless a pull is in progress.
    pub(super) fn pull<P: WeakReplica>(&mut self, now: Time, from: NodeId, out: &mut Effects<P>) {
        self.maybe_abandon_pull(now);
        if self.pull.is_some() {
            return;
        }
        self.rounds += 1;
        self.pull = Some(Pull {
            from,
            heard: now,
            since: CausalContext::new(),
            seen: CausalContext::new(),
            root: 0,
            parts: LiteMap::new(),
            covered: Vec::new(),
        });
        out.send(from, Message::Pull { round: self.rounds, leaves: self.store.leaves().to_vec() });
    }

    /// Frees the parts of an answer that has stopped arriving.
    pub(super) fn maybe_abandon_pull(&mut self, now: Time) {
        self.pull.take_if(|pull| now.since(pull.heard) >= self.config.timing.pull_max);
    }

    /// Sends all leaves whose digests differ from `theirs`.
    pub(super) fn on_pull<P: WeakReplica>(
        &mut self,
        from: NodeId,
        round: u64,
        theirs: &[u64],
        out: &mut Effects<P>,
    ) {
        if theirs.len() != LEAVES {
            self.ignored += 1;
            return;
        }
        let own = self.store.leaves();
        let differing: Vec<u64> =
            (0..LEAVES as u64).filter(|leaf| own[*leaf as usize] != theirs[*leaf as usize]).collect();
        let parts = self.parts(&differing);
        let count = parts.len() as u64;
        let root = self.store.root();
        let mut covered = self.store.covered().cloned().collect();
        for (part, objects) in (0..).zip(parts) {
            let answer = Answer {
                round,
                part,
                parts: count,
                seen: self.seen.clone(),
                root,
                clock: self.clock.latest(),
                leaves: differing.clone(),
                objects,
                covered: core::mem::take(&mut covered),
            };
            out.send(from, Message::Part { answer });
        }
    }

    /// Divides the objects in these leaves into parts of bounded size. A large object spans several.
    fn parts(&self, leaves: &[u64]) -> Vec<Objects> {
        let mut parts = Vec::new();
        let mut part = Objects::new();
        let mut bytes = 0;
        let mut encoded = Vec::new();
        for (name, object) in self.store.of_leaves(leaves) {
            for (dot, cell) in object.iter() {
                let single = (name.clone(), vec![(*dot, cell.clone())]);
                encoded.clear();
                single.encode(&mut encoded);
                if bytes > 0 && bytes + encoded.len() > self.config.limits.batch_bytes_max {
                    parts.push(core::mem::take(&mut part));
                    bytes = 0;
                }
                bytes += encoded.len();
                append(&mut part, single);
            }
        }
        parts.push(part);
        parts
    }

    /// Handles a part of an answer. Merges the answer if it is complete, and returns true in that case.
    pub(super) fn on_part<P: WeakReplica>(
        &mut self,
        now: Time,
        from: NodeId,
        mut answer: Answer,
        out: &mut Effects<P>,
    ) -> bool {
        let Answer { round, part, parts, .. } = answer;
        let is_asked = |pull: &&mut Pull| pull.from == from && part < parts && parts <= PARTS_MAX;
        let Some(pull) = self.pull.as_mut().filter(is_asked).filter(|_| round == self.rounds) else {
            return false;
        };
        pull.heard = now;
        if pull.seen != answer.seen || pull.root != answer.root {
            (pull.seen, pull.root) = (answer.seen.clone(), answer.root);
            pull.parts.clear();
        }
        pull.parts.insert(part, core::mem::take(&mut answer.objects));
        if part == 0 {
            pull.covered = core::mem::take(&mut answer.covered);
        }
        if (pull.parts.len() as u64) < parts {
            return false;
        }
        let Some(Pull { parts, since, covered, .. }) = self.pull.take() else { return false };
        answer.covered = covered;
        let cells = parts.values().flatten().flat_map(|(_, cells)| cells);
        let latest = cells.map(|(_, cell)| cell.stamp).fold(answer.clock, Stamp::max);
        self.on_stamp(now, latest, out);
        let changes = self.store.merge(&self.seen, &answer, &joined(parts), &since);
        self.take_over(answer.seen, latest, changes, out);
        true
    }

    /// Applies the changes of a merge, and adopts the other replica's context.
    pub(super) fn take_over<P: WeakReplica>(
        &mut self,
        seen: CausalContext,
        clock: Stamp,
        changes: Changes,
        out: &mut Effects<P>,
    ) {
        self.seen.join(&seen);
        self.store.change(&changes, &self.seen);
        self.clock.witness(clock);
        let clock = self.clock.latest();
        out.record(Record::Merged { seen: self.seen.clone(), clock, changes });
        self.maybe_caught_up(out);
    }
}

/// Returns the objects of all parts.
fn joined(parts: LiteMap<u64, Objects>) -> LiteMap<Name, Object> {
    let mut objects = Objects::with_capacity(parts.values().map(Vec::len).sum());
    parts.into_iter().flat_map(|(_, objects)| objects).for_each(|object| append(&mut objects, object));
    objects.into_iter().map(|(name, cells)| (name, cells.into_iter().collect())).collect()
}

/// Appends an object, or further cells of the last one.
fn append(objects: &mut Objects, (name, cells): (Name, Vec<(Dot, Cell)>)) {
    match objects.last_mut() {
        Some((last, earlier)) if *last == name => earlier.extend(cells),
        _ => objects.push((name, cells)),
    }
}
