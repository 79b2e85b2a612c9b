//! Membership changes without downtime: the leader's part.
//!
//! A change is proposed like a command. The new configuration takes effect α slots later (see
//! `membership.rs`). Three rules make this safe and quick:
//!
//! - **The window.** A leader proposes a value at a slot only if everything up to α slots before it is
//!   chosen. So the acceptors of that slot are already determined. Other values wait.
//! - **Phase 1 uses the acceptors of each slot.** A promise by a quorum of the old members says nothing about
//!   slots that belong to the new ones, who may have chosen values for another leader there. So a proposer
//!   needs promises from a quorum of *every* configuration in the window, and of every configuration that may
//!   be chosen according to these promises. A leader proposes at the first slot of a new configuration only
//!   if a quorum of that one has also promised its ballot and reported its accepted values. An acceptor
//!   without values beyond the leader's says so in every answer, which is equivalent to a promise. So this
//!   rarely needs additional messages. If an acceptor has more values and there is no quorum without it, the
//!   leader prepares a new ballot.
//! - **No-ops flush the window.** A configuration takes effect when all slots before its first one are
//!   chosen. If clients do not fill these slots, the leader does.
//!
//! Only one change is possible at a time. The next one is refused until the last is in effect and sealed. The
//! seal is a no-op that the new acceptors have chosen: a quorum of them then knows durably that the old ones
//! are no longer needed. There is no joint configuration, because no slot ever has two sets of acceptors.
//!
//! The leader may fail before the seal, and a quorum of the new acceptors may consist of former learners that
//! know nothing of the change. None of them would campaign. So in such a change, the old acceptors campaign
//! until they know that a slot of the new configuration is chosen.

use super::MultiPaxos;
use super::membership::Advance;
use super::message::Message;
use super::progress::Progress;
use super::record::Value;
use super::state::{Leader, State};
use crate::ballot::{Ballot, ID_BOUND};
use crate::contract::Effects;
use crate::fingerprint::Fingerprint;
use crate::log::{ChangeRefusal, Index, LogEvent, MembershipChange, Payload, Refusal, Ticket};
use crate::membership::{Configuration, Peers, Plan};
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use core::hash::Hash;

/// A leader's state of the current membership change.
#[derive(Clone, Debug, Default)]
pub(super) struct Change {
    /// Ticket of the request, and the slot at which the change is proposed.
    asked: Option<(Ticket, Index)>,
    /// Slot of the no-op that seals the change.
    seal: Index,
    /// Time since which nothing can be proposed, because the acceptors of the next slot have not promised.
    barred_since: Option<Time>,
}

impl Change {
    /// Adds the state that affects future behaviour to `digest`, with times relative to `now`.
    pub(super) fn digest(&self, now: Time, digest: &mut Fingerprint) {
        (self.asked, self.seal, self.barred_since.map(|since| now.since(since).as_nanos() as u64))
            .hash(digest);
    }
}

/// Leader side.
impl MultiPaxos {
    pub(super) fn on_change(&mut self, ticket: Ticket, change: MembershipChange, out: &mut Effects<Self>) {
        if let Some(why) = Refusal::of_disk(self.hard.uncertain, self.storage_full) {
            return self.refuse(ticket, why, out);
        }
        let State::Leader(leader) = &self.state else {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        };
        if self.log.chosen() < leader.opening {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::NotYet), out);
        }
        if self.transfer.is_some() || self.is_change_under_way() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        if matches!(change, MembershipChange::Add { id, .. } if id.0 >= ID_BOUND) {
            // This member could never start, because its ballots would not fit into an epoch.
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::Size), out);
        }
        match self.membership.current().plan(change, self.config.limits.members_max, self) {
            Plan::Append(next) => self.propose_configuration(&next, Some(ticket)),
            // Early: it reports what is chosen.
            Plan::Nothing => out.event_early(LogEvent::Done { ticket }),
            Plan::Refuse(why) => self.refuse(ticket, Refusal::Change(why), out),
        }
    }

    /// True if a configuration is not chosen, not in effect or not sealed yet.
    fn is_change_under_way(&self) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let open = self.log.tail().range(self.log.chosen().next(), self.upto);
        let mut open = open.chain(leader.waiting.range(Index::ZERO, leader.waiting.last()));
        leader.change.asked.is_some()
            || self.membership.pending().is_some()
            || self.log.chosen() < leader.change.seal
            || open.any(|value| matches!(value.payload, Payload::Membership(_)))
    }

    /// Proposes the configuration after a change. Protocols with joint quorums would begin with a joint
    /// configuration here.
    fn propose_configuration(&mut self, next: &Configuration, asked: Option<Ticket>) {
        let State::Leader(leader) = &mut self.state else { return };
        let slot = leader.last_wanted(self.upto).next();
        let entry = self.membership.change(slot, next.settled());
        leader.wait_to_propose(self.hard.ballot, [Payload::Membership(entry)]);
        leader.change.asked = asked.map(|ticket| (ticket, slot));
    }

    /// Takes the next step of a change.
    ///
    /// Flushes the window, waits for the seal, and reports the completion. Then it steps down if this leader
    /// was removed, or promotes learners that have caught up.
    pub(super) fn advance_change(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else { return };
        if self.log.chosen() < leader.opening {
            return;
        }
        if let Some(first) = self.membership.pending() {
            while leader.last_wanted(self.upto) < first.previous() {
                leader.wait_to_propose(self.hard.ballot, [Payload::Noop]);
            }
            return;
        }
        let is_open = leader.change.asked.is_some_and(|(_, slot)| self.log.chosen() < slot);
        if is_open || self.log.chosen() < leader.change.seal {
            return;
        }
        if let Some((ticket, _)) = leader.change.asked.take() {
            // Early: it reports what is chosen.
            out.event_early(LogEvent::Done { ticket });
        }
        let current = self.membership.current();
        if current.is_final_with(self.config.id) {
            return;
        }
        if current.part(self.config.id).is_none() {
            return self.leave(out);
        }
        let ready: Vec<NodeId> = current.to_promote().filter(|id| self.is_caught_up(*id)).collect();
        if ready.is_empty() || self.transfer.is_some() || self.is_change_under_way() {
            return;
        }
        if let Plan::Append(next) = current.plan_voters(current.voters().chain(ready).collect(), self) {
            self.propose_configuration(&next, None);
        }
    }

    /// Handles a new configuration that has taken effect.
    pub(super) fn note_in_effect(&mut self, advance: Advance) {
        let State::Leader(leader) = &mut self.state else { return };
        if advance == Advance::Voters {
            // After all values that are waiting to be proposed.
            leader.change.seal = leader.last_wanted(self.upto).next();
            leader.wait_to_propose(self.hard.ballot, [Payload::Noop]);
        }
        // The current round of reads began with other acceptors. Another leader may have acknowledged what
        // these have accepted since, but this leader knows it by now.
        leader.reads.raise(self.log.chosen());
    }

    /// Steps down after committing a change that removes this leader. The best candidate takes over at once.
    fn leave(&mut self, out: &mut Effects<Self>) {
        if let Some(transferee) = self.best_transferee() {
            // Early: the request promises nothing.
            out.send_early(transferee, Message::TakeOver { ballot: self.hard.ballot });
        }
        self.become_follower(self.hard.ballot, None, out);
    }
}

impl Leader {
    /// Reports the outcome of a change as unknown after a loss of leadership: another leader may complete it.
    pub(super) fn abandon_change(&mut self, out: &mut Effects<MultiPaxos>) {
        if let Some((ticket, _)) = self.change.asked.take() {
            // Held, unlike other refusals: the change may have been recorded in this step.
            out.event(LogEvent::Refused { ticket, why: Refusal::LeadershipLost });
        }
    }
}

impl Leader {
    /// Queues new values. Each is proposed at its own slot, after all earlier ones, when the window reaches
    /// that slot.
    pub(super) fn wait_to_propose(&mut self, ballot: Ballot, payloads: impl IntoIterator<Item = Payload>) {
        let epoch = ballot.epoch();
        self.waiting.append(payloads.into_iter().map(|payload| Value { epoch, payload }).collect());
    }

    /// Last slot for which the leader has a value, proposed or waiting. `upto` is the last proposed one.
    pub(super) fn last_wanted(&self, upto: Index) -> Index {
        Index(upto.0 + self.waiting.len() as u64)
    }
}

/// The window.
impl MultiPaxos {
    /// Proposes the waiting values, as far as the window reaches and the acceptors of their slots have
    /// promised.
    pub(super) fn propose_waiting(&mut self, out: &mut Effects<Self>) {
        if !self.is_leader() {
            return;
        }
        let window_end = self.membership.window_end(self.log.chosen());
        let mut end = self.upto;
        while end < window_end {
            let (configuration, stage_end) = self.membership.governing(end.next());
            if !configuration.has_quorum(|id| self.has_reported(id)) {
                break;
            }
            end = stage_end.unwrap_or(window_end).min(window_end);
        }
        let barred = end == self.log.chosen();
        let State::Leader(leader) = &mut self.state else { return };
        leader.change.barred_since = barred.then(|| leader.change.barred_since.unwrap_or(self.now));
        let count = leader.waiting.len().min((end.0 - self.upto.0) as usize);
        if count > 0 {
            let values = leader.waiting.take(count);
            self.accept(values, self.log.chosen(), out);
            self.replicate_to_all(out);
        }
    }

    /// True if the member has promised this leader's ballot and reported everything that it has accepted.
    fn has_reported(&self, id: NodeId) -> bool {
        id == self.config.id || self.peer(id).is_some_and(|peer| peer.told)
    }

    /// Starts phase 1 with a new ballot if the leader could not propose at the next slot for an election
    /// timeout. It waits there for acceptors to report the values that they have accepted.
    pub(super) fn check_barred(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &self.state else { return };
        let election = self.config.timing.election;
        if leader.change.barred_since.is_some_and(|since| self.now >= since + election)
            && let Some(ballot) = self.next_ballot()
        {
            self.become_preparing(ballot, true, out);
        }
    }
}

/// Peers.
impl MultiPaxos {
    /// Progress of the peers; empty unless this member leads.
    pub(super) fn progress(&self) -> &[Progress] {
        match &self.state {
            State::Leader(leader) => &leader.progress,
            _ => &[],
        }
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<&Progress> {
        self.progress().iter().find(|peer| peer.id == id)
    }

    /// Updates the list of peers after a membership change, and notifies the host.
    pub(super) fn sync_members(&mut self, out: &mut Effects<Self>) {
        self.members_changed = false;
        let mut everybody = self.membership.everybody();
        everybody.retain(|id| *id != self.config.id);
        let mut new = everybody.clone();
        if let State::Leader(leader) = &mut self.state {
            // The leader still informs the members that it has removed.
            for peer in &mut leader.progress {
                let leaving = peer.leaving.unwrap_or(self.log.chosen());
                peer.leaving = (!everybody.contains(&peer.id)).then_some(leaving);
            }
            new.retain(|id| leader.progress.iter().all(|peer| peer.id != *id));
            let next = self.log.chosen().max(self.log.base()).next();
            for id in &new {
                let place = leader.progress.partition_point(|peer| peer.id < *id);
                leader.progress.insert(place, Progress::new(*id, None, next, self.now));
            }
        } else {
            new.retain(|id| !self.peers.contains(id));
        }
        self.peers = everybody;
        for id in new {
            match &self.state {
                State::Leader(leader) => {
                    let i = leader.progress.iter().position(|peer| peer.id == id);
                    i.into_iter().for_each(|i| self.replicate(i, out));
                }
                State::Preparing(_) => self.send_prepare(id, out),
                State::Follower | State::Probing(_) => {}
            }
        }
        // Early: chosen values never change.
        out.event_early(LogEvent::Members { members: self.membership.members() });
    }
}

impl Peers for MultiPaxos {
    /// True if the peer answered within the last election timeout.
    fn is_reachable(&self, id: NodeId) -> bool {
        let election = self.config.timing.election;
        let answers = |peer: &Progress| peer.answered && self.now < peer.heard + election;
        id == self.config.id || self.peer(id).is_some_and(answers)
    }

    /// True if the peer has everything that was chosen at the last heartbeat.
    fn is_caught_up(&self, id: NodeId) -> bool {
        let State::Leader(Leader { chosen_at_heartbeat: chosen, .. }) = self.state else { return false };
        self.is_reachable(id) && self.peer(id).is_some_and(|peer| peer.accepted >= chosen)
    }
}
