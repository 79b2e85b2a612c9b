//! Eventual consistency: without new writes, all members converge to the same state.
//!
//! # The idea
//!
//! A member accepts a write, sends it to the others, and applies every received update at once. There is no
//! guarantee when, or in which order, an update arrives. A reader may see an answer before its question, or
//! an older value on another member than a moment ago. The guarantee is that two members with the same
//! updates have the same state, whatever the order, and that every update eventually reaches every member.
//!
//! # How updates spread
//!
//! 1. *Direct*: an update is sent to all members when it is accepted.
//! 2. *Hinted handoff*: while a connection is down, updates for that member are kept, up to a limit. They are
//!    sent when the connection is back.
//! 3. *Anti-entropy*: updates that were still lost (by a crash, a limit or a lost message) are found by
//!    comparing digests, in each round with one other member, and repaired from it ([`super::anti_entropy`]).
//!    This mechanism alone would be sufficient.
//!
//! # Why it converges
//!
//! Merging objects gives the same result in any order ([`super::object`]). The only exception would be an
//! update that replaces cells of another update which has not arrived yet. The store remembers such cells
//! until then. If the digests of two members are equal, they have the same cells and remember the same
//! replaced ones. So each may adopt the other's context: the updates in the difference were all replaced.
//!
//! # Sources
//!
//! - DeCandia et al., *Dynamo* (SOSP 2007): section 4.6 for hinted handoff, 4.7 for Merkle trees
//! - Preguiça et al., 2010: dots, which replace Dynamo's vector clocks
//! - Gonçalves et al., *Concise Server-Wide Causality Management*, 2015: one context for the whole replica
//!   instead of one for each key
//! - Vogels, *Eventually Consistent* (2009): terminology
//!
//! In Dynamo a coordinator writes to a quorum of the members that hold a key. Here any member writes to
//! itself.
//!
//! # Limitations
//!
//! There are no sessions, because this level could not keep their guarantees. Hints are not durable;
//! anti-entropy finds the same updates. There are no quorum reads with read repair.

use super::dots::{CausalContext, Dot};
use super::replica::Replica;
use super::store::{Changes, covered_bytes};
use super::update::{Message, Record, Update, UpdateLog};
use super::{Config, Event, Refusal, Request, WeakReplica};
use crate::contract::{Effects, Input, Process, Recovery, StorageFault};
use crate::fingerprint::Fingerprint;
use crate::types::{NodeId, Time};
use alloc::vec;
use alloc::vec::Vec;
use litemap::LiteMap;

/// A replica with eventual consistency. See [the module](self).
#[derive(Clone, Debug)]
pub struct Eventual {
    replica: Replica,
    /// Hints: updates for members whose connection is down.
    hints: LiteMap<NodeId, UpdateLog>,
}

impl WeakReplica for Eventual {
    const NAME: &'static str = "eventual";

    fn replica(&self) -> &Replica {
        &self.replica
    }

    fn buffered_bytes(&self) -> usize {
        self.hints.values().map(UpdateLog::memory_bytes).sum::<usize>() + self.replica.store.covered_bytes()
    }
}

impl Process for Eventual {
    type Config = Config;
    type Message = Message;
    type Record = Record;
    type Request = Request;
    type Ask = ();
    type Answer = ();
    type Event = Event;
    type Base = ();

    fn recover(
        config: Config,
        from: Recovery<'_, Record>,
        (): (),
        now: Time,
        out: &mut Effects<Eventual>,
    ) -> Eventual {
        let (replica, ..) = Replica::recover(config, from, now, out);
        Eventual { replica, hints: LiteMap::new() }
    }

    fn step(&mut self, now: Time, input: Input<Eventual>, out: &mut Effects<Eventual>) {
        match input {
            Input::Message { from, message } => {
                if self.replica.listens_to(from, &message, out) {
                    self.on_message(now, from, message, out);
                }
            }
            Input::LinkUp { peer, .. } => self.hand_over(peer, out),
            Input::LinkDown { peer } if self.replica.peers().contains(&peer) => {
                self.hints.entry(peer).or_default();
            }
            Input::Request(request) => self.on_request(now, request, out),
            Input::StorageFault(fault) => self.replica.is_full = fault == StorageFault::Full,
            Input::LinkDown { .. } | Input::Answer(()) | Input::Timeout => {}
        }
        if self.replica.gossip(now, &CausalContext::new(), out).is_some() {
            let peers = self.replica.peers();
            self.hints.retain(|peer, _| peers.contains(peer));
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.replica.deadline()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.replica.fingerprint(now, digest);
        for (peer, updates) in &self.hints {
            digest.word(peer.0);
            updates.iter().for_each(|update| core::hash::Hash::hash(&update.dot, digest));
        }
    }
}

impl Eventual {
    fn on_message(&mut self, now: Time, from: NodeId, message: Message, out: &mut Effects<Eventual>) {
        match message {
            Message::Updates { updates } => {
                for update in updates {
                    let is_new = !self.replica.seen.contains(update.dot);
                    if is_new && self.has_room(&update) && self.replica.may_show(now, &update, out) {
                        self.replica.show(update, out);
                    }
                }
            }
            Message::Digest { roster, seen, root, clock, is_asking, is_complete, .. } => {
                if self.replica.on_digest(now, from, &roster, (&seen, is_complete), clock, out) {
                    self.compare(now, from, seen, (root, clock), is_asking, out);
                }
            }
            Message::Pull { round, leaves } => self.replica.on_pull(from, round, &leaves, out),
            Message::Part { answer } => drop(self.replica.on_part(now, from, answer, out)),
        }
    }

    /// True if the replica may remember the gap before this update, and the missing cells that it replaces.
    /// Otherwise the update is dropped, and anti-entropy brings it together with the missing ones.
    fn has_room(&self, update: &Update) -> bool {
        let Replica { seen, store, config, .. } = &self.replica;
        let Dot { origin, count } = update.dot;
        let follows_gap = count > 1 && !seen.contains(Dot { origin, count: count - 1 });
        if follows_gap && seen.run_count(origin) > config.limits.early_max {
            return false;
        }
        let mut added = 0;
        for delta in &update.deltas {
            let missing = delta.covers.iter().filter(|dot| !seen.contains(**dot));
            added += missing.count() * covered_bytes(&delta.object);
        }
        added == 0 || store.covered_bytes() + added <= self.replica.share_of(config.limits.buffer_bytes_max)
    }

    /// Compares contexts and digests with the sender's.
    ///
    /// If the sender has seen more updates and the digests are equal, all of these updates were replaced, and
    /// its context is adopted. If the digests differ, the differences are pulled when it is the sender's
    /// turn.
    fn compare(
        &mut self,
        now: Time,
        from: NodeId,
        seen: CausalContext,
        (root, clock): (u64, super::Stamp),
        is_asking: bool,
        out: &mut Effects<Eventual>,
    ) {
        if self.replica.seen.includes(&seen) {
            return self.replica.maybe_repair(now, from, (&seen, root), out);
        }
        if root == self.replica.store.root() {
            self.replica.take_over(seen, clock, Changes::default(), out);
        } else if is_asking {
            self.replica.pull(now, from, out);
        }
    }

    /// Sends the hints for a member whose connection is back.
    fn hand_over(&mut self, peer: NodeId, out: &mut Effects<Eventual>) {
        let bytes_max = self.replica.config.limits.batch_bytes_max;
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut hints = self.hints.remove(&peer).unwrap_or_default();
        while let Some(update) = hints.pop() {
            if bytes > 0 && bytes + update.len() > bytes_max {
                out.send(peer, Message::Updates { updates: core::mem::take(&mut batch) });
                bytes = 0;
            }
            bytes += update.len();
            batch.push(update);
        }
        if !batch.is_empty() {
            out.send(peer, Message::Updates { updates: batch });
        }
    }

    fn tell(&mut self, update: &Update, out: &mut Effects<Eventual>) {
        let limits = &self.replica.config.limits;
        for peer in self.replica.peers() {
            match self.hints.get_mut(&peer) {
                None => out.send(peer, Message::Updates { updates: vec![update.clone()] }),
                Some(kept) if kept.has_room(update, limits) => kept.push(update.clone()),
                // Anti-entropy will repair this.
                Some(_) => {}
            }
        }
    }

    fn on_request(&mut self, now: Time, request: Request, out: &mut Effects<Eventual>) {
        match request {
            Request::Write { ticket, token: Some(_), .. } | Request::Read { ticket, token: Some(_), .. } => {
                out.event(Event::Refused { ticket, why: Refusal::NoSessions });
            }
            Request::Write { ticket, token: None, writes } => {
                match self.replica.write(now, &writes, CausalContext::new(), out) {
                    Err(why) => out.event(Event::Refused { ticket, why }),
                    Ok(update) => {
                        self.tell(&update, out);
                        out.event(Event::Written { ticket, token: None });
                    }
                }
            }
            Request::Read { ticket, token: None, names } => match self.replica.may_read() {
                Err(why) => out.event(Event::Refused { ticket, why }),
                Ok(()) if names.is_empty() => out.event(Event::Refused { ticket, why: Refusal::Empty }),
                Ok(()) => {
                    let contents = names.iter().map(|name| self.replica.store.read(name)).collect();
                    out.event(Event::Read { ticket, contents, token: None });
                }
            },
            Request::AddMember { ticket, member } => {
                self.replica.change_members(ticket, member, true, out);
            }
            Request::RemoveMember { ticket, member } => {
                self.replica.change_members(ticket, member, false, out);
            }
            Request::Compact => {
                out.record(self.replica.everything(Vec::new()));
                out.event(Event::Compacted);
            }
            Request::SetClock { wall_at_zero } => self.replica.config.wall_at_zero = wall_at_zero,
            Request::SetMemory { room_bytes, buffer_bytes_max } => {
                let limits = self.replica.set_memory(room_bytes, buffer_bytes_max);
                self.hints.iter_mut().for_each(|(_, hints)| hints.trim(limits, drop));
            }
        }
    }
}
