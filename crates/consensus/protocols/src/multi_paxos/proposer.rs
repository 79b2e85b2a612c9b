//! Proposer: elections, phase 1, and stepping down.

use super::MultiPaxos;
use super::change::Change;
use super::log::Log;
use super::membership::Membership;
use super::message::{Message, Promise};
use super::progress::Progress;
use super::record::{Pvalue, Value, values_of};
use super::state::{Leader, Participation, Probe, State};
use crate::ballot::{Ballot, ROUND_MAX};
use crate::contract::Effects;
use crate::fingerprint::Fingerprint;
use crate::log::{Index, LogAsk, Payload};
use crate::reading::Rounds;
use crate::tail::Tail;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use core::hash::Hash;
use core::time::Duration;
use litemap::LiteMap;

/// State of phase 1.
#[derive(Clone, Debug)]
pub(super) struct Phase1 {
    /// Acceptors whose promises are durable, including this member.
    pub(super) granted: Vec<NodeId>,
    /// First slot of the original request.
    first: Index,
    /// State of the other acceptors that have promised.
    promisers: Vec<Promiser>,
    /// Value with the highest ballot for each slot that is not chosen.
    best: LiteMap<Index, Pvalue>,
    /// True for a leadership transfer.
    transfer: bool,
    /// Time at which the request is repeated.
    pub(super) repeat_at: Time,
}

/// An acceptor that has promised. It accepts nothing before phase 1 ends, so its log does not change and can
/// be fetched in parts.
#[derive(Clone, Debug, Hash)]
struct Promiser {
    id: NodeId,
    /// Next slot whose value the acceptor has not reported.
    next: Index,
    last: Index,
    chosen: Index,
    base: Index,
    /// True if a request for `next` is unanswered.
    asked: bool,
}

impl Promiser {
    fn has_reported_all(&self) -> bool {
        self.next > self.last
    }
}

impl Phase1 {
    /// Returns, for each open slot, the value that was accepted under the highest ballot by this member or
    /// another. There are no gaps, because no acceptor's log has any.
    fn highest_accepted(&self, log: &Log, ballot: Ballot) -> Vec<Pvalue> {
        let noop = Pvalue { ballot, value: Value { epoch: ballot.epoch(), payload: Payload::Noop } };
        let highest = |slot| self.highest_accepted_at(slot, log).unwrap_or_else(|| noop.clone());
        (log.chosen().next().0..=self.last_found(log).0).map(Index).map(highest).collect()
    }

    /// Returns the value at a slot that was accepted under the highest ballot, as far as phase 1 knows.
    fn highest_accepted_at(&self, slot: Index, log: &Log) -> Option<Pvalue> {
        match (self.best.get(&slot).cloned(), log.pvalues(slot).next()) {
            (Some(theirs), Some(own)) if own.ballot > theirs.ballot => Some(own),
            (theirs, own) => theirs.or(own),
        }
    }

    /// Last slot at which a value is known to have been accepted.
    fn last_found(&self, log: &Log) -> Index {
        let theirs = self.best.last().map(|(slot, _)| *slot);
        theirs.unwrap_or_default().max(log.last())
    }

    /// Returns the configurations of the window, and those that may be chosen at an open slot. Their members
    /// may have chosen values that the others do not know.
    fn membership_found(&self, window: &Membership, log: &Log) -> Membership {
        let mut membership = window.clone();
        for slot in (log.chosen().next().0..=self.last_found(log).0).map(Index) {
            let value = self.highest_accepted_at(slot, log).map(|pvalue| pvalue.value.payload);
            if let Some(Payload::Membership(entry)) = value {
                membership.consider(&entry);
            }
        }
        membership
    }

    /// Adds the state that affects future behaviour to `digest`, except for the counted promises and the
    /// time.
    pub(super) fn digest(&self, digest: &mut Fingerprint) {
        (self.first, &self.promisers, &self.best, self.transfer).hash(digest);
    }
}

fn count(from: NodeId, counted: &mut Vec<NodeId>) {
    if !counted.contains(&from) {
        counted.push(from);
    }
}

/// Times until which a member does not promise another ballot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stickiness {
    /// Time of the last message from the holder of the promised ballot; `None` if the connection to it is
    /// lost.
    pub(super) contact: Option<Time>,
    /// Time until which a restarted acceptor promises nothing, because it forgot its last contact with a
    /// leader.
    pub(super) silent_until: Time,
}

/// Role transitions.
impl MultiPaxos {
    /// Asks whether a quorum would promise a new ballot, without disrupting the current leader.
    pub(super) fn become_probing(&mut self, out: &mut Effects<Self>) {
        self.draw_election_wait();
        self.election_timer.restart(self.now);
        if self.is_disk_stalled() {
            // It could not store a promise to itself. Let others lead, and try again later.
            return;
        }
        let Some(ballot) = self.next_ballot() else { return };
        self.state = State::Probing(Probe { ballot, willing: Vec::new() });
        self.leave_leader(out);
        self.stickiness.contact = None;
        // Its own answer counts like the others', once all earlier records are durable.
        self.send_to_self(Message::Willing { ballot }, out);
        for id in &self.peers {
            // Early: the request promises nothing.
            out.send_early(*id, Message::Probe { ballot, alpha: self.alpha() });
        }
    }

    /// Starts phase 1 for all slots that are not known to be chosen.
    pub(super) fn become_preparing(&mut self, ballot: Ballot, transfer: bool, out: &mut Effects<Self>) {
        assert!(ballot > self.hard.ballot, "a proposer prepares a ballot that it has never used");
        self.become_follower(ballot, None, out);
        let first = self.log.chosen().next();
        self.state = State::Preparing(Phase1 {
            granted: Vec::new(),
            first,
            promisers: Vec::new(),
            best: LiteMap::new(),
            transfer,
            repeat_at: self.now + self.config.timing.heartbeat,
        });
        self.draw_election_wait();
        self.election_timer.restart(self.now);
        let last = self.log.last();
        let chosen = self.log.chosen();
        let base = self.log.base();
        let own = Promise { ballot, first, pvalues: Vec::new(), last, chosen, base };
        self.send_to_self(Message::Promise(own), out);
        for id in &self.peers {
            // Held until its own promise is durable. Otherwise it might crash, forget the ballot, and propose
            // something else under it.
            let alpha = self.alpha();
            out.send(*id, Message::Prepare { ballot, from: first, transfer, alpha });
        }
    }

    /// Ends phase 1: proposes all values again that may have been chosen, and a no-op after them.
    fn become_leader(&mut self, out: &mut Effects<Self>) {
        assert!(self.upto == self.log.chosen(), "a leader begins after what is chosen");
        let State::Preparing(phase1) = &self.state else { return };
        let ballot = self.hard.ballot;
        let chosen = self.log.chosen();
        let found = phase1.highest_accepted(&self.log, ballot);
        let progress = |id: &NodeId| {
            let promiser = phase1.promisers.iter().find(|promiser| promiser.id == *id);
            // The peer needs values after the last slot that it knows to be chosen.
            let known = promiser.map(|promiser| promiser.chosen);
            let next = known.unwrap_or(chosen).max(self.log.base()).next();
            let told = promiser.is_some_and(Promiser::has_reported_all);
            Progress { told, ..Progress::new(*id, known, next, self.now) }
        };
        let mut leader = Leader {
            progress: self.peers.iter().map(progress).collect(),
            opening: Index(chosen.0 + found.len() as u64).next(),
            waiting: Tail::after(chosen),
            change: Change::default(),
            chosen_at_heartbeat: chosen,
            heartbeat_deadline: self.now + self.config.timing.heartbeat,
            quorum_deadline: self.now + self.config.timing.election,
            catch_up_wanted: false,
            reads: Rounds::default(),
        };
        // Values beyond the window stay in this log as others have accepted them. A later phase 1 may find
        // them here, because they were really proposed.
        self.log.truncate(chosen.next());
        self.log.extend(&found);
        leader.waiting.append(values_of(found));
        leader.wait_to_propose(ballot, [Payload::Noop]);
        self.state = State::Leader(leader);
        self.leader = Some(self.config.id);
        self.stickiness.contact = None;
        self.propose_waiting(out);
    }

    /// Follows `leader`, if known, under `ballot`, which must not be below the promised one.
    pub(super) fn become_follower(
        &mut self,
        ballot: Ballot,
        leader: Option<NodeId>,
        out: &mut Effects<Self>,
    ) {
        assert!(ballot >= self.hard.ballot, "a promise is never taken back");
        if ballot > self.hard.ballot {
            self.hard.ballot = ballot;
            self.round_seen = self.round_seen.max(ballot.round);
            self.stickiness.contact = None;
            // Nothing is accepted under the new ballot yet.
            self.upto = self.log.chosen();
            self.promise_wanted = None;
        }
        let followed = matches!(self.state, State::Follower);
        if !followed && let State::Leader(mut leading) = core::mem::replace(&mut self.state, State::Follower)
        {
            leading.refuse_reads(out);
            leading.abandon_change(out);
        }
        if self.leader != leader {
            self.leave_leader(out);
            self.leader = leader;
            self.end_transfer(out);
        }
        if !followed {
            self.stickiness.contact = None;
            self.draw_election_wait();
            self.election_timer.restart(self.now);
        }
    }

    /// Forgets the leader, and refuses the reads that were forwarded to it.
    fn leave_leader(&mut self, out: &mut Effects<Self>) {
        self.leader = None;
        self.forwarding.refuse(out);
    }

    /// Check-quorum: a leader that has not heard from a quorum for an election timeout steps down.
    ///
    /// Its clients can then turn to another member. Its messages no longer make acceptors stick to a leader
    /// that cannot have values chosen.
    pub(super) fn check_quorum(&mut self, out: &mut Effects<Self>) {
        if !matches!(&self.state, State::Leader(leader) if self.now >= leader.quorum_deadline) {
            return;
        }
        let heard = |id| match id == self.config.id {
            true => Some(self.now),
            false => self.peer(id).map(|peer| peer.heard),
        };
        let heard = self.membership.reached(heard).unwrap_or(Time::ZERO);
        let deadline = heard + self.config.timing.election;
        if self.now >= deadline {
            self.become_follower(self.hard.ballot, None, out);
        } else if let State::Leader(leader) = &mut self.state {
            leader.quorum_deadline = deadline;
        }
    }

    /// Handles [`LogRequest::PeerBusy`](crate::log::LogRequest::PeerBusy).
    pub(super) fn on_peer_busy(&mut self, id: NodeId) {
        if let State::Leader(leader) = &mut self.state {
            if let Some(peer) = leader.peer_mut(id) {
                peer.heard = self.now;
            }
        } else if self.leader == Some(id) {
            self.stickiness.contact = Some(self.now);
            self.election_timer.restart(self.now);
        }
    }

    /// Handles [`LogRequest::Resumed`](crate::log::LogRequest::Resumed).
    pub(super) fn on_resumed(&mut self, after: Duration) {
        self.loopback.on_resumed(self.now, after);
        if let State::Leader(leader) = &mut self.state {
            leader.progress.iter_mut().for_each(|peer| peer.heard = self.now.min(peer.heard + after));
        }
    }

    /// Steps down if this leader's disk is stalled. Its heartbeats would prevent the election of a leader
    /// with a working disk.
    pub(super) fn check_disk(&mut self, out: &mut Effects<Self>) {
        if self.is_leader() && self.is_disk_stalled() {
            self.become_follower(self.hard.ballot, None, out);
        }
    }

    /// Handles a refusal because of a higher ballot. A leader or candidate cannot count on that acceptor any
    /// more, and steps down. The next attempt uses a higher ballot.
    pub(super) fn on_preempted(&mut self, promised: Ballot, out: &mut Effects<Self>) {
        self.round_seen = self.round_seen.max(promised.round);
        let counts = matches!(self.state, State::Leader(_) | State::Preparing(_));
        if promised > self.hard.ballot && counts {
            self.become_follower(self.hard.ballot, None, out);
        }
    }
}

/// Phase 1.
impl MultiPaxos {
    pub(super) fn on_willing(&mut self, from: NodeId, ballot: Ballot, out: &mut Effects<Self>) {
        let State::Probing(probe) = &mut self.state else { return };
        if ballot != probe.ballot {
            return;
        }
        count(from, &mut probe.willing);
        if self.membership.has_quorum(|id| probe.willing.contains(&id)) {
            self.become_preparing(ballot, false, out);
        }
    }

    pub(super) fn on_promise(&mut self, from: NodeId, promise: Promise, out: &mut Effects<Self>) {
        let State::Preparing(phase1) = &mut self.state else { return };
        if promise.ballot != self.hard.ballot {
            return;
        }
        let promisers = &mut phase1.promisers;
        if from != self.config.id {
            let expected = match promisers.iter().find(|promiser| promiser.id == from) {
                Some(promiser) => promiser.next,
                None => phase1.first,
            };
            if promise.first != expected {
                return;
            }
            let Promise { first, last, chosen, base, .. } = promise;
            let next = Index(first.0 + promise.pvalues.len() as u64);
            let promiser = Promiser { id: from, next, last, chosen, base, asked: false };
            match promisers.iter_mut().find(|promiser| promiser.id == from) {
                Some(known) => *known = promiser,
                None => promisers.push(promiser),
            }
            self.take_promised(promise, out);
        }
        if let State::Preparing(phase1) = &mut self.state {
            count(from, &mut phase1.granted);
        }
        self.proceed(out);
    }

    /// Learns the slots that the acceptor knows to be chosen. Keeps its other accepted values, unless a value
    /// with a higher ballot is known for the slot.
    fn take_promised(&mut self, promise: Promise, out: &mut Effects<Self>) {
        let news = !promise.pvalues.is_empty();
        let mut learned = Vec::new();
        let State::Preparing(phase1) = &mut self.state else { return };
        for (slot, pvalue) in (promise.first.0..).map(Index).zip(promise.pvalues) {
            let open = Index(self.log.chosen().0 + learned.len() as u64).next();
            if slot <= promise.chosen {
                if slot == open {
                    learned.push(pvalue.value);
                }
            } else if slot >= open {
                let best = phase1.best.entry(slot).or_insert_with(|| pvalue.clone());
                if pvalue.ballot > best.ballot {
                    *best = pvalue;
                }
            }
        }
        if !learned.is_empty() {
            // Every higher ballot proposes the chosen value, so this member may accept it under its own.
            self.accept(learned.into(), promise.chosen, out);
            self.learn(self.upto);
            if let State::Preparing(phase1) = &mut self.state {
                let first = self.log.chosen().next();
                phase1.best.retain(|slot, _| *slot >= first);
            }
        }
        if let State::Preparing(phase1) = &self.state
            && news
            && self.membership.has_quorum(|id| phase1.granted.contains(&id))
        {
            self.election_timer.restart(self.now);
        }
    }

    /// Continues phase 1, in this order:
    ///
    /// 1. Fetches the chosen values from the acceptor that knows the most. They determine whose promises are
    ///    needed.
    /// 2. Waits for promises by a quorum of all possible acceptors of the open slots.
    /// 3. Fetches the remaining accepted values of these acceptors.
    /// 4. Becomes leader.
    pub(super) fn proceed(&mut self, out: &mut Effects<Self>) {
        let alpha = self.alpha();
        let State::Preparing(phase1) = &mut self.state else { return };
        let ballot = self.hard.ballot;
        let transfer = phase1.transfer;
        let need = self.log.chosen().next();
        let promisers = &mut phase1.promisers;
        let source = promisers.iter_mut().max_by_key(|promiser| promiser.chosen);
        if let Some(source) = source.filter(|source| source.chosen >= need) {
            if source.base >= need {
                out.ask(LogAsk::Snapshot { from: source.id, index: source.base });
            } else if !source.asked || source.next != need {
                (source.next, source.asked) = (need, true);
                out.send(source.id, Message::Prepare { ballot, from: need, transfer, alpha });
            }
            return;
        }
        if !self.membership.has_quorum(|id| phase1.granted.contains(&id)) {
            return;
        }
        for promiser in promisers.iter_mut().filter(|promiser| promiser.next <= promiser.last) {
            // Chosen slots are known by now, so their values are skipped.
            let next = promiser.next.max(need);
            let known = next > promiser.last;
            if promiser.next != next {
                (promiser.next, promiser.asked) = (next, false);
            }
            if !promiser.asked && !known {
                promiser.asked = true;
                out.send(promiser.id, Message::Prepare { ballot, from: next, transfer, alpha });
            }
        }
        let promisers = &phase1.promisers;
        let told = |promiser: &Promiser| promiser.has_reported_all();
        let complete = |id| promisers.iter().any(|promiser| promiser.id == id && told(promiser));
        let own = |id| id == self.config.id && phase1.granted.contains(&id);
        let reported_all = |id| own(id) || complete(id);
        if self.membership.has_quorum(reported_all)
            && phase1.membership_found(&self.membership, &self.log).has_quorum(reported_all)
        {
            self.become_leader(out);
        }
    }

    /// Repeats requests that may have been lost. This also keeps acceptors that have promised from
    /// campaigning while this member fetches values.
    pub(super) fn repeat_prepare(&mut self, out: &mut Effects<Self>) {
        if let State::Preparing(phase1) = &mut self.state {
            phase1.repeat_at = self.now + self.config.timing.heartbeat;
        }
        self.peers.iter().for_each(|id| self.send_prepare(*id, out));
        self.proceed(out);
    }

    /// Asks `peer` for its promise, or for the accepted values that it has not reported yet.
    pub(super) fn send_prepare(&self, peer: NodeId, out: &mut Effects<Self>) {
        let State::Preparing(phase1) = &self.state else { return };
        let promiser = phase1.promisers.iter().find(|promiser| promiser.id == peer);
        let from = promiser.map_or(phase1.first, |promiser| promiser.next);
        let ballot = self.hard.ballot;
        let transfer = phase1.transfer;
        let alpha = self.alpha();
        out.send(peer, Message::Prepare { ballot, from, transfer, alpha });
    }

    /// Returns a ballot above all that were seen; `None` if the rounds are exhausted.
    pub(super) fn next_ballot(&self) -> Option<Ballot> {
        // After a recovery of the cluster, only the log knows of earlier ballots.
        let logged = Ballot::from(self.log.last_epoch());
        let round = self.round_seen.max(self.hard.ballot.round).max(logged.round) + 1;
        (round <= ROUND_MAX).then_some(Ballot { round, id: self.config.id })
    }

    /// True if there is probably a working leader: this member leads, it heard from a leader within an
    /// election timeout, or it has just restarted and cannot know.
    pub(super) fn is_sticky(&self) -> bool {
        let election = self.config.timing.election;
        self.is_leader()
            || self.now < self.stickiness.silent_until
            || self.stickiness.contact.is_some_and(|heard| self.now < heard + election)
    }
}

/// Election timer.
impl MultiPaxos {
    /// True if the member campaigns when its timer fires. A replaced voter does so to inform its successors:
    /// they take themselves for learners until they hear that the change is chosen.
    pub(super) fn may_campaign(&self) -> bool {
        let is_needed = self.participation() == Participation::Acceptor
            || self.may_promise() && self.membership.awaits_successors(self.config.id, self.log.chosen());
        is_needed && !self.storage_full
    }

    /// Chooses a random wait of one to two election timeouts, so that members rarely campaign at the same
    /// time.
    pub(super) fn draw_election_wait(&mut self) {
        let election = nanos(self.config.timing.election);
        self.election_timer.wait = Duration::from_nanos(self.rng.between(election, 2 * election - 1));
    }

    /// Shortens the election timer after the connection to the leader was lost. A small random delay keeps
    /// the followers apart.
    ///
    /// If the leader works, the other followers still hear from it and ignore the probe. So only a leader
    /// that a quorum has lost is replaced.
    pub(super) fn hasten_election(&mut self) {
        let heartbeat = nanos(self.config.timing.heartbeat);
        let delay = Duration::from_nanos(self.rng.between(heartbeat / 4, 2 * heartbeat));
        self.stickiness.contact = None;
        self.election_timer.hasten(self.now + delay);
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX / 2).min(u64::MAX / 2)
}
