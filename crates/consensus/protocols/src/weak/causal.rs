//! Causal consistency: an effect is never visible before its cause.
//!
//! # The idea
//!
//! Every update depends on the causal context of the member that accepted it. Another member applies it when
//! it has seen everything in that context, and buffers it until then. A client carries its own context
//! from member to member in a session token. A member that lacks a part of it lets the client wait.
//!
//! No member waits for another to accept a write or answer a read. So a partition does not stop service. It
//! only affects sessions that move from one side to the other.
//!
//! # Why it is correct
//!
//! *Causal order.* An update comes after another one in three cases: one session wrote both in this order, or
//! it read the first before it wrote the second, or there is a chain of such steps. Because of the token, the
//! member had seen the first update when it accepted the second. So `after` of the second implies the first,
//! and every member applies it first. The set of updates that a member has applied is therefore always
//! causally closed, and a read of several keys sees one such set.
//!
//! *Sessions.* A member's context only grows. A member that answers a session has at least the session's
//! context. So the session reads its own writes and never reads older states, and its writes come after all
//! of that for everybody.
//!
//! *Convergence.* Merging objects gives the same result in any order ([`super::object`]), and timestamps are
//! consistent with causality ([`super::clock`]). So two members that have seen the same updates have the same
//! state, and overwritten values do not return. Gossip ensures that every member eventually sees every
//! update: members exchange their contexts, and send each other the missing updates.
//!
//! This model is *causal convergence* (CCv in Bouajjani, Enea, Guerraoui and Hamza, *On Verifying Causal
//! Consistency*, 2017), which the checker uses for its histories. COPS calls it causal+.
//!
//! # Sources
//!
//! - Ahamad et al., *Causal Memory* (1995): delivery by vectors
//! - Lloyd, Freedman, Kaminsky and Andersen, *COPS* (SOSP 2011): dependencies that clients carry, and
//!   convergent conflict handling
//! - Petersen et al., *Flexible Update Propagation* (Bayou, SOSP 1997), section 3: anti-entropy from a
//!   truncated log
//! - Terry et al. (PDIS 1994): sessions
//!
//! # Size of contexts
//!
//! Each start of a member can add an origin to the context. Updates and tokens therefore carry only its
//! *frontier*, like the nearest dependencies of COPS: the latest origin of each member, and older ones on
//! which no other update is known to depend. That is enough, because contexts are causally closed.
//!
//! Checkpoints and merges have no dependencies, so after them the frontier is the whole context. The
//! member's next update depends on all of it, and shortens it again. A member that only answers reads writes
//! an empty update if its tokens would soon be refused as too long. That is a last resort: like any write, it
//! needs the disk, and sessions depend on it.
//!
//! # Logs
//!
//! An update stays in the log until it is stable, so a member that was unreachable receives what it missed. A
//! new member, or one that needs more than the log holds, pulls the differences ([`super::anti_entropy`]) and
//! merges them in one step. The union of two causally closed contexts is causally closed.

use super::dots::{CausalContext, Frontier};
use super::object::{Name, Write};
use super::replica::Replica;
use super::update::{Message, Record, Update, UpdateLog};
use super::{Config, Event, Refusal, Request, WeakReplica};
use crate::contract::{Effects, Input, Process, Recovery, StorageFault};
use crate::fingerprint::Fingerprint;
use crate::log::Ticket;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;
use litemap::LiteMap;

/// Maximum number of messages with updates in answer to one request. A member that needs more asks again.
const BATCHES_MAX: usize = 16;

/// A replica with causal consistency. See [the module](self).
#[derive(Clone, Debug)]
pub struct Causal {
    replica: Replica,
    frontier: Frontier,
    /// Updates that a member may lack, in the order in which they were applied here.
    log: UpdateLog,
    /// Updates that were seen and are not in the log.
    floor: CausalContext,
    /// Buffered updates that arrived before their dependencies.
    early: LiteMap<super::dots::Dot, Update>,
    /// Estimated memory of `early`.
    early_bytes: usize,
    waiting: Vec<Waiting>,
    /// Updates that were sent on request and may still be in transit, by receiver.
    under_way: LiteMap<NodeId, InFlight>,
}

/// Updates in transit to one member.
#[derive(Clone, Debug)]
struct InFlight {
    /// Time at which the latest updates were sent.
    since: Time,
    updates: CausalContext,
}

/// A request whose session has seen more than this replica.
#[derive(Clone, Debug)]
struct Waiting {
    ticket: Ticket,
    seen: CausalContext,
    until: Time,
    wanted: Wanted,
}

#[derive(Clone, Debug)]
enum Wanted {
    Read(Vec<Name>),
    Write(Vec<Write>),
}

impl WeakReplica for Causal {
    const NAME: &'static str = "causal";

    fn replica(&self) -> &Replica {
        &self.replica
    }

    fn buffered_bytes(&self) -> usize {
        self.log.memory_bytes() + self.early_bytes
    }
}

impl Process for Causal {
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
        out: &mut Effects<Causal>,
    ) -> Causal {
        let (replica, mut log, floor) = Replica::recover(config, from, now, out);
        let mut causal = Causal {
            frontier: Frontier::whole(&replica.seen),
            replica,
            log: UpdateLog::default(),
            floor,
            early: LiteMap::new(),
            early_bytes: 0,
            waiting: Vec::new(),
            under_way: LiteMap::new(),
        };
        while let Some(update) = log.pop() {
            causal.remember(update);
        }
        causal
    }

    fn step(&mut self, now: Time, input: Input<Causal>, out: &mut Effects<Causal>) {
        match input {
            Input::Message { from, message } => {
                if self.replica.listens_to(from, &message, out) {
                    self.on_message(now, from, message, out);
                }
            }
            Input::LinkUp { peer, .. } if self.replica.peers().contains(&peer) => {
                self.under_way.remove(&peer);
                let digest = self.replica.digest(self.floor.clone(), true);
                out.send(peer, digest);
            }
            Input::Request(request) => self.on_request(now, request, out),
            Input::StorageFault(fault) => self.replica.is_full = fault == StorageFault::Full,
            Input::LinkUp { .. } | Input::LinkDown { .. } | Input::Answer(()) | Input::Timeout => {}
        }
        if let Some(stable) = self.replica.gossip(now, &self.floor, out) {
            self.cut_log(&stable);
            let peers = self.replica.peers();
            self.under_way.retain(|peer, _| peers.contains(peer));
        }
        self.serve_waiting(now, out);
    }

    fn deadline(&self) -> Option<Time> {
        let waiting = self.waiting.iter().map(|waiting| waiting.until).min();
        self.replica.deadline().into_iter().chain(waiting).min()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.replica.fingerprint(now, digest);
        self.frontier.hash(digest);
        self.log.iter().chain(self.early.values()).for_each(|update| update.dot.hash(digest));
        for (peer, under_way) in &self.under_way {
            digest.word(peer.0);
            under_way.updates.hash(digest);
            digest.word(now.since(under_way.since).as_nanos() as u64);
        }
        for waiting in &self.waiting {
            digest.word(waiting.ticket.0);
            digest.word(waiting.until.since(now).as_nanos() as u64);
        }
    }
}

/// Messages.
impl Causal {
    fn on_message(&mut self, now: Time, from: NodeId, message: Message, out: &mut Effects<Causal>) {
        match message {
            Message::Updates { updates } => {
                updates.into_iter().for_each(|update| self.on_update(now, update, out));
            }
            Message::Digest { roster, seen, floor, root, clock, is_asking, is_complete } => {
                if !self.replica.on_digest(now, from, &roster, (&seen, is_complete), clock, out) {
                    return;
                }
                if !self.replica.seen.includes(&floor) {
                    self.replica.pull(now, from, out);
                }
                self.replica.maybe_repair(now, from, (&seen, root), out);
                if is_asking {
                    self.send_missing(now, from, &seen, out);
                }
            }
            Message::Pull { round, leaves } => self.replica.on_pull(from, round, &leaves, out),
            Message::Part { answer } => {
                if self.replica.on_part(now, from, answer, out) {
                    // The merged updates are not available as updates.
                    self.floor.join(&self.replica.seen);
                    self.frontier = Frontier::whole(&self.replica.seen);
                    self.log = UpdateLog::default();
                    self.show_early(out);
                }
            }
        }
    }

    fn on_update(&mut self, now: Time, update: Update, out: &mut Effects<Causal>) {
        if self.replica.seen.contains(update.dot) || !self.replica.may_show(now, &update, out) {
            return;
        }
        // An update without missing dependencies is applied even if the buffer is full, because others may
        // wait for it.
        if self.is_next(&update) {
            self.show(update, out);
            self.show_early(out);
        } else if self.may_buffer(&update) {
            self.early_bytes += update.memory_bytes();
            self.early.insert(update.dot, update);
        }
    }

    fn may_buffer(&self, update: &Update) -> bool {
        let limits = &self.replica.config.limits;
        self.early.len() < limits.early_max
            && self.early_bytes + update.memory_bytes() <= limits.buffer_bytes_max
            && !self.early.contains_key(&update.dot)
    }

    /// Applies all buffered updates whose dependencies have been applied. Those of removed members are
    /// dropped: this replica's reports do not contain them, so tombstones do not wait for them. If a member
    /// has applied one, it arrives again.
    fn show_early(&mut self, out: &mut Effects<Causal>) {
        let seen = &self.replica.seen;
        let removed = &self.replica.roster.removed;
        let len_before = self.early.len();
        self.early.retain(|dot, _| !seen.contains(*dot) && !removed.contains(&dot.origin.node));
        while let Some(dot) = self.early.values().find(|update| self.is_next(update)).map(|update| update.dot)
        {
            let update = self.early.remove(&dot).expect("it was just found");
            self.show(update, out);
        }
        if self.early.len() != len_before {
            self.early_bytes = self.early.values().map(Update::memory_bytes).sum();
        }
    }

    fn is_next(&self, update: &Update) -> bool {
        let seen = &self.replica.seen;
        seen.includes(&update.after) && seen.up_to(update.dot.origin) + 1 == update.dot.count
    }

    fn show(&mut self, update: Update, out: &mut Effects<Causal>) {
        assert!(self.replica.seen.includes(&update.after), "{} is shown before its causes", update.dot);
        self.replica.show(update.clone(), out);
        self.remember(update);
    }

    fn remember(&mut self, update: Update) {
        self.frontier.advance(update.dot, &update.after);
        self.log.keep(update, &self.replica.config.limits, &mut self.floor);
    }

    /// Removes updates from the log that all members have seen.
    fn cut_log(&mut self, stable: &CausalContext) {
        while self.log.iter().next().is_some_and(|update| stable.contains(update.dot)) {
            self.floor.insert(self.log.pop().expect("it was just seen").dot);
        }
    }

    /// Sends the updates in the log that are missing from this context.
    ///
    /// Updates in transit are not sent again before they must be lost; a repeated request gets the next ones.
    /// Otherwise a member that is far behind, and asks in every round of gossip, would get the same updates
    /// again and again, faster than it can process them.
    fn send_missing(&mut self, now: Time, to: NodeId, seen: &CausalContext, out: &mut Effects<Causal>) {
        let bytes_max = self.replica.config.limits.batch_bytes_max;
        let is_lost =
            |under_way: &InFlight| now.since(under_way.since) >= self.replica.config.timing.pull_max;
        let mut under_way = self.under_way.remove(&to).filter(|under_way| !is_lost(under_way));
        let mut known = seen.clone();
        under_way.iter().for_each(|under_way| known.join(&under_way.updates));
        // The log is long while another member is absent, so the search ends with the oldest missing update.
        let count = self.replica.seen.count_missing_in(&known) as usize;
        let newest_first = self.log.iter().rev().filter(|update| !known.contains(update.dot));
        let mut missing = Vec::from_iter(newest_first.take(count)).into_iter().rev().peekable();
        for _ in 0..BATCHES_MAX {
            let mut updates = Vec::new();
            let mut bytes = 0;
            while let Some(update) = missing.next_if(|update| bytes == 0 || bytes + update.len() <= bytes_max)
            {
                bytes += update.len();
                updates.push(update.clone());
            }
            if updates.is_empty() {
                break;
            }
            let latest = under_way.get_or_insert(InFlight { since: now, updates: CausalContext::new() });
            latest.since = now;
            updates.iter().for_each(|update| latest.updates.insert(update.dot));
            out.send(to, Message::Updates { updates });
        }
        self.under_way.extend(under_way.map(|under_way| (to, under_way)));
    }
}

/// Requests.
impl Causal {
    fn on_request(&mut self, now: Time, request: Request, out: &mut Effects<Causal>) {
        match request {
            Request::Write { ticket, token, writes } => {
                let may = self.replica.may_write(&writes).and_then(|()| self.replica.opened(token.as_ref()));
                self.take(now, ticket, may, Wanted::Write(writes), out);
            }
            Request::Read { ticket, token, names } => {
                let may = self.replica.may_read().and_then(|()| self.replica.opened(token.as_ref()));
                let may = may.and_then(|seen| if names.is_empty() { Err(Refusal::Empty) } else { Ok(seen) });
                self.take(now, ticket, may, Wanted::Read(names), out);
            }
            Request::AddMember { ticket, member } => {
                self.replica.change_members(ticket, member, true, out);
            }
            Request::RemoveMember { ticket, member } => {
                self.replica.change_members(ticket, member, false, out);
            }
            Request::Compact => {
                let log = self.log.iter().cloned().collect();
                out.record(self.replica.everything(log));
                out.event(Event::Compacted);
            }
            Request::SetClock { wall_at_zero } => self.replica.config.wall_at_zero = wall_at_zero,
            Request::SetMemory { room_bytes, buffer_bytes_max } => {
                let limits = self.replica.set_memory(room_bytes, buffer_bytes_max);
                self.log.trim(limits, |dot| self.floor.insert(dot));
            }
        }
    }

    fn take(
        &mut self,
        now: Time,
        ticket: Ticket,
        may: Result<CausalContext, Refusal>,
        wanted: Wanted,
        out: &mut Effects<Causal>,
    ) {
        let is_busy = self.waiting.len() >= self.replica.config.limits.waiting_max;
        match may {
            Err(why) => out.event(Event::Refused { ticket, why }),
            Ok(seen) if self.replica.seen.includes(&seen) => self.serve(now, ticket, wanted, out),
            Ok(_) if is_busy => out.event(Event::Refused { ticket, why: Refusal::Busy }),
            Ok(seen) => {
                let until = now + self.replica.config.timing.wait_max;
                self.waiting.push(Waiting { ticket, seen, until, wanted });
            }
        }
    }

    fn serve(&mut self, now: Time, ticket: Ticket, wanted: Wanted, out: &mut Effects<Causal>) {
        match wanted {
            Wanted::Read(names) => {
                self.maybe_shorten_frontier(now, out);
                let contents = names.iter().map(|name| self.replica.store.read(name)).collect();
                out.event(Event::Read { ticket, contents, token: Some(self.token()) });
            }
            Wanted::Write(writes) => {
                match self.replica.write(now, &writes, self.frontier.context().clone(), out) {
                    Ok(update) => self.broadcast(update, out),
                    Err(why) => return out.event(Event::Refused { ticket, why }),
                }
                out.event(Event::Written { ticket, token: Some(self.token()) });
            }
        }
    }

    /// Writes an empty update if the token would be too long otherwise.
    fn maybe_shorten_frontier(&mut self, now: Time, out: &mut Effects<Causal>) {
        if self.frontier.old_origins() > self.replica.config.limits.old_origins_max
            && self.replica.may_update().is_ok()
        {
            let update = self.replica.update(now, Vec::new(), self.frontier.context().clone(), out);
            self.broadcast(update, out);
        }
    }

    fn broadcast(&mut self, update: Update, out: &mut Effects<Causal>) {
        for peer in self.replica.peers() {
            out.send(peer, Message::Updates { updates: alloc::vec![update.clone()] });
        }
        self.remember(update);
    }

    fn token(&self) -> Bytes {
        self.replica.token(self.frontier.context())
    }

    /// Serves the waiting requests whose sessions have no newer context any more. Refuses those that have
    /// waited too long.
    fn serve_waiting(&mut self, now: Time, out: &mut Effects<Causal>) {
        for waiting in core::mem::take(&mut self.waiting) {
            let seen = &self.replica.seen;
            let Waiting { ticket, .. } = waiting;
            if let Err(why) = self.replica.may_read() {
                out.event(Event::Refused { ticket, why });
            } else if seen.includes(&waiting.seen) {
                self.serve(now, ticket, waiting.wanted, out);
            } else if now >= waiting.until {
                let missing = waiting.seen.count_missing_in(seen);
                out.event(Event::Refused { ticket, why: Refusal::Behind { missing } });
            } else {
                self.waiting.push(waiting);
            }
        }
    }
}
