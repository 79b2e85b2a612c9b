//! Discovery (section III.A): a prospective leader gets promises of a new epoch from a quorum, and adopts the
//! newest history in that quorum.

use super::learner::Learner;
use super::message::Message;
use super::record::Zxid;
use super::state::{Follower, Leader, Phase, ServerState};
use super::{NUMBER_MAX, Zab};
use crate::contract::Effects;
use crate::host_read::messages;
use crate::log::{Entries, Entry, Epoch, Index, Payload};
use crate::membership::Configuration;
use crate::reading::Rounds;
use crate::types::{NodeId, Time};
use crate::wire::Wire;
use core::time::Duration;

/// Prospective leader.
impl Zab {
    pub(super) fn become_leading(&mut self, out: &mut Effects<Self>) {
        assert!(matches!(self.state, ServerState::Looking), "only who looks for a leader is elected");
        self.state = ServerState::Leading(Leader {
            phase: Phase::Discovery,
            learners: self.peers.iter().map(|id| Learner::new(*id, self.now)).collect(),
            epoch: None,
            promised: false,
            fetching: None,
            fetch_after: Zxid::last_of(&self.history),
            adopted: self.epochs.current,
            start: Index::ZERO,
            quorum_deadline: self.now + self.config.timing.election,
            catch_up_wanted: false,
            change: None,
            reads: Rounds::default(),
        });
        self.leader = Some(self.config.id);
        self.repeat_notifications(out);
        self.maybe_propose_epoch(out);
    }

    pub(super) fn on_follower_info(
        &mut self,
        from: NodeId,
        accepted: Epoch,
        accepted_from: Option<NodeId>,
        observer: bool,
        out: &mut Effects<Self>,
    ) {
        let ServerState::Leading(leader) = &mut self.state else { return self.send_notification(from, out) };
        let phase = leader.phase;
        let epoch = leader.epoch;
        let Some(learner) = leader.learner_mut(from) else { return self.send_notification(from, out) };
        learner.begin_session(observer, self.now);
        self.accepted_seen = self.accepted_seen.max(accepted);
        let Some(epoch) = epoch else { return self.maybe_propose_epoch(out) };
        // The learner has promised another leader the same epoch or a later one.
        let taken = accepted > epoch || accepted == epoch && accepted_from != Some(self.config.id);
        match phase {
            _ if !taken => out.send(from, Message::LeaderInfo { epoch }),
            Phase::Discovery => self.propose_epoch(out),
            // The learner cannot join under this epoch, so a new one is necessary.
            Phase::Synchronization | Phase::Broadcast => self.become_looking(out),
        }
    }

    fn maybe_propose_epoch(&mut self, out: &mut Effects<Self>) {
        if self.membership.current().has_quorum(|id| self.is_own_or(id, |learner| learner.following)) {
            self.propose_epoch(out);
        }
    }

    /// Proposes an epoch above all that a quorum has accepted.
    fn propose_epoch(&mut self, out: &mut Effects<Self>) {
        let epoch = Epoch(self.accepted_seen.max(self.epochs.accepted).0 + 1);
        if epoch.0 > NUMBER_MAX {
            self.ignored += 1;
            return;
        }
        self.epochs.accepted = epoch;
        self.epochs.accepted_from = Some(self.config.id);
        self.send_to_self(self.ack_epoch(), out);
        let ServerState::Leading(leader) = &mut self.state else { return };
        leader.epoch = Some(epoch);
        leader.promised = false;
        leader.fetching = None;
        for learner in &mut leader.learners {
            learner.promised = None;
            if learner.following {
                // Held until its own promise is durable. Otherwise it might crash, forget it, and propose the
                // same epoch to another quorum.
                out.send(learner.id, Message::LeaderInfo { epoch });
            }
        }
    }

    pub(super) fn on_own_promise(&mut self, epoch: Epoch, out: &mut Effects<Self>) {
        if let ServerState::Leading(leader) = &mut self.state
            && leader.phase == Phase::Discovery
            && leader.epoch == Some(epoch)
        {
            leader.promised = true;
            self.maybe_choose_history(out);
        }
    }

    pub(super) fn on_ack_epoch(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        current: Epoch,
        last: Zxid,
        observer: bool,
        out: &mut Effects<Self>,
    ) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        let Some(i) = leader.position(from) else { return };
        let learner = &mut leader.learners[i];
        if leader.epoch != Some(epoch) || !learner.following || current > epoch || last.epoch > epoch {
            self.ignored += 1;
            return;
        }
        learner.hear(self.now);
        learner.promised = Some((current, last));
        learner.observer |= observer;
        match leader.phase {
            Phase::Discovery => self.maybe_choose_history(out),
            Phase::Synchronization | Phase::Broadcast => self.begin_sync(i, out),
        }
    }

    /// Chooses the epoch's initial history when a quorum has promised: the newest one among them, which
    /// contains everything that was ever committed.
    ///
    /// If another member has it, it is fetched first. So any member that reaches a quorum can lead, whatever
    /// entries it lacks.
    fn maybe_choose_history(&mut self, out: &mut Effects<Self>) {
        let has_promised = |id| self.is_own_or(id, |learner| learner.promised.is_some());
        let quorum = self.membership.current().has_quorum(has_promised);
        let ServerState::Leading(leader) = &mut self.state else { return };
        if !leader.promised || !quorum || leader.fetching.is_some() {
            return;
        }
        let own = (leader.adopted, Zxid::last_of(&self.history));
        let others = leader.learners.iter().filter(|learner| !learner.observer);
        let newest = others.filter_map(|learner| Some((learner.promised?, learner.id))).max();
        match newest {
            Some((newest, id)) if newest > own => {
                leader.fetching = Some(id);
                self.send_fetch(newest.1, out);
            }
            // According to the adopted history, this member is no longer a participant. Another one must
            // lead.
            _ if !self.is_participant() => self.become_looking(out),
            _ => self.begin_synchronization(out),
        }
    }

    fn send_fetch(&mut self, not_above: Zxid, out: &mut Effects<Self>) {
        if let ServerState::Leading(leader) = &mut self.state
            && let (Some(epoch), Some(id)) = (leader.epoch, leader.fetching)
        {
            let after = not_above.floor_in(&self.history);
            leader.fetch_after = after;
            // Early: the request promises nothing.
            out.send_early(id, Message::FetchHistory { epoch, after });
        }
    }

    /// Repeats the request for the history that is being fetched. Abandons it if its owner does not answer,
    /// has lost it, or is not a member according to the part that has arrived.
    pub(super) fn repeat_fetch(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        let Some(owner) = leader.fetching else { return };
        if let Some(learner) = leader.learner_mut(owner) {
            if !learner.observer && self.now < learner.heard + self.config.timing.election {
                if learner.promised.is_some() {
                    let after = leader.fetch_after;
                    self.send_fetch(after, out);
                }
                return;
            }
            learner.promised = None;
        }
        leader.fetching = None;
        self.maybe_choose_history(out);
    }

    pub(super) fn on_history_part(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        after: Zxid,
        entries: Entries,
        last: Zxid,
        out: &mut Effects<Self>,
    ) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        if !leader.fetches_from(from, epoch) {
            return;
        }
        let Some(learner) = leader.learner_mut(from) else { return };
        let Some((current, _)) = learner.promised else { return };
        learner.hear(self.now);
        if after != leader.fetch_after && !(entries.is_empty() && after < leader.fetch_after) {
            // It answers an earlier request. Each such copy would start another sequence of requests.
            return;
        }
        if !is_ascending(after, &entries, last.epoch) || !are_readable(entries.outline()) {
            self.ignored += 1;
            return;
        }
        if last.counter < self.history.base() {
            // The newest history of the quorum lacks committed entries, so there is a later epoch.
            return self.become_looking(out);
        }
        if !after.is_in(&self.history) || entries.is_empty() && after != last {
            // The last common entry is further back.
            return self.send_fetch(after, out);
        }
        let end = Index(after.counter.0 + entries.len() as u64);
        let complete = end >= last.counter;
        if !self.take_in(after, entries, complete, out) {
            self.ignored += 1;
            return;
        }
        if let (true, ServerState::Leading(leader)) = (complete, &mut self.state) {
            leader.adopted = leader.adopted.max(current);
            leader.fetching = None;
            self.maybe_choose_history(out);
        } else {
            self.send_fetch(Zxid::at(end, &self.history).unwrap_or(after), out);
        }
    }

    /// Makes this history match one that contains `entries` after `after`. Both must contain `after`.
    /// `complete` is true if the other history ends with these entries.
    ///
    /// Dropped entries were never committed, because the other history contains everything that was. Returns
    /// false if the entries contradict that.
    fn take_in(
        &mut self,
        after: Zxid,
        mut entries: Entries,
        complete: bool,
        out: &mut Effects<Self>,
    ) -> bool {
        let positions = (after.counter.0 + 1..).map(Index).zip(entries.iter());
        let held = positions.take_while(|(index, entry)| self.history.epoch_at(*index) == Some(entry.epoch));
        let held = held.count();
        let first = Index(after.counter.0 + 1 + held as u64);
        if (held < entries.len() || complete) && first <= self.history.last() {
            if first <= self.history.committed() {
                return false;
            }
            self.cut(first);
        }
        entries.discard(held);
        if !entries.is_empty() {
            self.append(entries, out);
        }
        true
    }

    /// Continues the fetch after a snapshot from its source was installed.
    pub(super) fn resume_fetch(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &self.state else { return };
        let learner = leader.fetching.and_then(|id| leader.learner(id));
        if let Some((_, last)) = learner.and_then(|learner| learner.promised) {
            self.send_fetch(last, out);
        }
    }
}

impl Leader {
    /// True if the leader is fetching the history of `from` for the start of `epoch`.
    pub(super) fn fetches_from(&self, from: NodeId, epoch: Epoch) -> bool {
        self.phase == Phase::Discovery && self.epoch == Some(epoch) && self.fetching == Some(from)
    }
}

/// Follower.
impl Zab {
    pub(super) fn send_follower_info(&mut self, out: &mut Effects<Self>) {
        self.repeat_at = self.now + self.config.timing.heartbeat;
        let Some(leader) = self.leader else { return };
        let super::Epochs { accepted, accepted_from, .. } = self.epochs;
        let observer = self.has_forgotten();
        out.send(leader, Message::FollowerInfo { accepted, accepted_from, observer });
    }

    pub(super) fn on_leader_info(&mut self, from: NodeId, epoch: Epoch, out: &mut Effects<Self>) {
        let Some(phase) = self.following() else { return };
        if self.leader != Some(from) || self.storage_full {
            return;
        }
        let again = epoch == self.epochs.accepted && self.epochs.accepted_from == Some(from);
        if epoch <= self.epochs.accepted && !again {
            if phase == Phase::Discovery {
                self.send_follower_info(out);
            }
            return;
        }
        if !again || phase == Phase::Discovery {
            self.state = ServerState::Following(Follower::new(Phase::Synchronization));
        }
        self.epochs.accepted = epoch;
        self.epochs.accepted_from = Some(from);
        self.election_timer.restart(self.now);
        // Held: it promises to follow no older leader, and reports a history that must be durable.
        out.send(from, self.ack_epoch());
    }

    fn ack_epoch(&self) -> Message {
        let super::Epochs { accepted: epoch, current, .. } = self.epochs;
        Message::AckEpoch {
            epoch,
            current,
            last: Zxid::last_of(&self.history),
            observer: self.has_forgotten(),
        }
    }

    pub(super) fn on_fetch_history(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        after: Zxid,
        out: &mut Effects<Self>,
    ) {
        if !self.follows(from, epoch) {
            return;
        }
        if self.has_forgotten() {
            // The leader asks for a history that this member had before the loss.
            return self.send_follower_info(out);
        }
        let base = Zxid::base_of(&self.history);
        let last = Zxid::last_of(&self.history);
        let found = after.floor_in(&self.history);
        if found > after {
            // This is the base: the histories have no common entry after it.
            return out.send(from, Message::Snap { epoch, point: base });
        }
        let (after, entries) = if found != after {
            (found, Entries::default())
        } else if after.counter.next() >= self.history.first_in_memory() {
            let bytes_max = self.config.limits.message_bytes_max;
            (after, self.history.batch(after.counter.next(), bytes_max))
        } else {
            if let ServerState::Following(follower) = &mut self.state {
                follower.fetch_asked = Some((from, after));
            }
            let to = self.history.first_in_memory().previous();
            let bytes_max = self.config.limits.message_bytes_max;
            self.catch_up.ask(after.counter.next(), to, bytes_max, out);
            return;
        };
        // Held: the reported entries must not be lost.
        out.send(from, Message::HistoryPart { epoch, after, entries, last });
    }

    /// Sends a part of this history to the prospective leader. The host has read the part from its disk.
    pub(super) fn answer_fetch(&mut self, from: Index, entries: &[Entry], out: &mut Effects<Self>) {
        let ServerState::Following(follower) = &mut self.state else { return };
        let asked = follower.fetch_asked.take_if(|(_, after)| after.counter.next() == from);
        let Some((leader, after)) = asked else { return };
        let part = messages(from, entries, self.config.limits.message_bytes_max, Entry::cost).next();
        if let Some((_, entries)) = part
            && self.leader == Some(leader)
            && after.is_in(&self.history)
        {
            let epoch = self.epochs.accepted;
            let last = Zxid::last_of(&self.history);
            out.send(leader, Message::HistoryPart { epoch, after, entries: entries.to_vec().into(), last });
        }
    }
}

/// Shared helpers.
impl Zab {
    /// State of the peers; empty unless this member leads.
    pub(super) fn learners(&self) -> &[Learner] {
        match &self.state {
            ServerState::Leading(leader) => &leader.learners,
            _ => &[],
        }
    }

    pub(super) fn learner(&self, id: NodeId) -> Option<&Learner> {
        match &self.state {
            ServerState::Leading(leader) => leader.learner(id),
            _ => None,
        }
    }

    /// True for this member, and for a participant that satisfies `holds`.
    pub(super) fn is_own_or(&self, id: NodeId, holds: impl Fn(&Learner) -> bool) -> bool {
        id == self.config.id || self.learner(id).is_some_and(|learner| !learner.observer && holds(learner))
    }

    /// Check-quorum: a leader that has not heard from a quorum for an election timeout steps down.
    ///
    /// Its clients can then turn to another member. Its messages no longer keep followers that could elect
    /// another leader.
    pub(super) fn check_quorum(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        if self.now < leader.quorum_deadline {
            return;
        }
        let heard = |id| match leader.learner(id) {
            None => (id == self.config.id).then_some(self.now),
            Some(learner) => (!learner.observer).then_some(learner.heard),
        };
        let heard = self.membership.current().reached(heard).unwrap_or(Time::ZERO);
        leader.quorum_deadline = heard + self.config.timing.election;
        if self.now >= leader.quorum_deadline {
            self.become_looking(out);
        }
    }

    /// Handles [`LogRequest::PeerBusy`](crate::log::LogRequest::PeerBusy).
    pub(super) fn on_peer_busy(&mut self, id: NodeId) {
        if let ServerState::Leading(leader) = &mut self.state {
            if let Some(learner) = leader.learner_mut(id) {
                learner.heard = self.now;
            }
        } else if self.following().is_some() && self.leader == Some(id) {
            self.election_timer.restart(self.now);
        }
    }

    /// Handles [`LogRequest::Resumed`](crate::log::LogRequest::Resumed).
    pub(super) fn on_resumed(&mut self, after: Duration) {
        self.loopback.on_resumed(self.now, after);
        if let ServerState::Leading(leader) = &mut self.state {
            leader.learners.iter_mut().for_each(|peer| peer.heard = self.now.min(peer.heard + after));
        }
    }

    /// Steps down if this leader's disk is stalled. Its PINGs would prevent the election of a leader with a
    /// working disk.
    pub(super) fn check_disk(&mut self, out: &mut Effects<Self>) {
        if self.leading().is_some() && self.is_disk_stalled() {
            self.become_looking(out);
        }
    }
}

/// True if all membership changes among these entries can be decoded.
pub(super) fn are_readable<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> bool {
    entries.into_iter().all(|entry| match &entry.payload {
        Payload::Membership(bytes) => Configuration::from_bytes(bytes.clone()).is_ok(),
        Payload::Noop | Payload::Command(_) => true,
    })
}

/// True if these entries can follow `after` in a history with epochs up to `epoch`.
pub(super) fn is_ascending(after: Zxid, entries: &Entries, epoch: Epoch) -> bool {
    let mut previous = after.epoch;
    let ascending =
        entries.outline().iter().all(|entry| core::mem::replace(&mut previous, entry.epoch) <= entry.epoch);
    ascending && previous <= epoch && (after.counter > Index::ZERO || after.epoch == Epoch(0))
}
