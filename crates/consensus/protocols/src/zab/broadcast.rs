//! Synchronisation and broadcast: the leader's part (sections III.B and III.C).
//!
//! The leader first makes a learner's history match its own (DIFF, TRUNC, SNAP). From then on the learner's
//! history is a prefix of the leader's. Missing entries follow in one stream. NEWLEADER comes between the
//! epoch's initial history and its proposals.

use super::Zab;
use super::discovery::is_ascending;
use super::learner::Sending;
use super::message::Message;
use super::record::Zxid;
use super::state::{Leader, Phase, ServerState};
use crate::contract::Effects;
use crate::host_read::messages;
use crate::log::{Entries, Entry, Epoch, Index, Payload};
use crate::types::NodeId;

/// Sending.
impl Zab {
    /// Starts synchronisation with the epoch's initial history, and appends NEWLEADER to it.
    pub(super) fn begin_synchronization(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        assert!(leader.phase == Phase::Discovery, "synchronisation follows on discovery");
        let Some(epoch) = leader.epoch else { return };
        assert!(epoch == self.epochs.accepted, "a leader leads under the epoch that it promised");
        leader.phase = Phase::Synchronization;
        leader.start = self.history.last().next();
        self.epochs.current = epoch;
        self.append(Entry { epoch, payload: Payload::Noop }.into(), out);
        for i in 0..self.learners().len() {
            self.begin_sync(i, out);
        }
    }

    /// Starts the synchronisation of a learner that has promised the epoch and reported the end of its
    /// history.
    pub(super) fn begin_sync(&mut self, i: usize, out: &mut Effects<Self>) {
        let Some((_, last)) = self.learners()[i].promised else { return };
        self.sync_from(i, last, last, out);
        if let ServerState::Leading(leader) = &mut self.state
            && let Sending::Probe { last, to } = leader.learners[i].sending
            && last == to
        {
            // The learner's whole history is a prefix of this one, so there is no need to wait for the
            // answer.
            leader.learners[i].send_as(Sending::Stream, to.counter.next());
            self.replicate(i, out);
        }
    }

    /// Searches for the last common entry with a learner's history.
    ///
    /// That history ends with `last`, and has no entry between `hint` and the last one tried.
    fn sync_from(&mut self, i: usize, last: Zxid, hint: Zxid, out: &mut Effects<Self>) {
        // The largest zxid that both histories can contain. If the learner has it, both are equal up to
        // there. Otherwise the learner answers with the next hint.
        let to = hint.floor_in(&self.history);
        let ServerState::Leading(leader) = &mut self.state else { return };
        let learner = &mut leader.learners[i];
        if to > hint {
            // This is the base: a snapshot covers the entries that the learner needs.
            learner.send_as(Sending::Snapshot, to.counter.next());
        } else {
            learner.send_as(Sending::Probe { last, to }, to.counter.next());
        }
        self.send_probe(i, out);
    }

    fn send_probe(&self, i: usize, out: &mut Effects<Self>) {
        let ServerState::Leading(Leader { epoch: Some(epoch), learners, .. }) = &self.state else { return };
        let epoch = *epoch;
        let learner = &learners[i];
        let message = match learner.sending {
            Sending::Probe { last, to } if last == to => Message::Diff { epoch, after: to },
            Sending::Probe { last, to } => Message::Trunc { epoch, last, to },
            Sending::Snapshot => Message::Snap { epoch, point: Zxid::base_of(&self.history) },
            Sending::Nothing | Sending::Stream => return,
        };
        // Early, like proposals: the message refers to the epoch's initial history. A quorum has determined
        // it, and no later incarnation of this member can determine another one in this epoch.
        out.send_early(learner.id, message);
    }

    pub(super) fn replicate_all(&mut self, out: &mut Effects<Self>) {
        for i in 0..self.learners().len() {
            self.replicate(i, out);
        }
    }

    /// Sends a learner the entries that it needs, as far as its window allows.
    fn replicate(&mut self, i: usize, out: &mut Effects<Self>) {
        while let ServerState::Leading(leader) = &mut self.state
            && leader.learners[i].sending == Sending::Stream
        {
            let learner = &mut leader.learners[i];
            let next = learner.next;
            if next <= self.history.base() {
                learner.send_as(Sending::Snapshot, next);
                return self.send_probe(i, out);
            }
            if next > self.history.last() {
                return;
            }
            if next < self.history.first_in_memory() {
                leader.catch_up_wanted = true;
                return;
            }
            let room = learner.window.room(&self.config.limits);
            let cost = self.history.get(next).map_or(0, Entry::cost);
            if !learner.window.takes(cost, room) {
                return;
            }
            let end = if next < leader.start { leader.start.previous() } else { self.history.last() };
            self.send_entries(i, self.history.batch_until(next, end, room), out);
        }
    }

    /// Sends entries that begin at the learner's `next`.
    fn send_entries(&mut self, i: usize, entries: Entries, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        let Some(epoch) = leader.epoch else { return };
        let start = leader.start;
        let commit = self.history.committed();
        let learner = &mut leader.learners[i];
        let cost = entries.cost();
        let after = Zxid::at(learner.next.previous(), &self.history);
        let after = after.expect("a leader sends only what follows on its history's base");
        let message = if learner.next == start {
            learner.note_sent(start, cost);
            Message::NewLeader { epoch, after }
        } else {
            let last = Index(after.counter.0 + entries.len() as u64);
            learner.note_sent(last, cost);
            learner.commit_sent = commit;
            Message::Propose { epoch, after, commit, entries }
        };
        // Early, before this member's own disk has the entries. A leader that crashes and loses them never
        // proposes in this epoch again: its promise of the epoch was durable before anybody heard of it, and
        // after a crash it needs a larger epoch from a quorum. The leader counts itself only after its own
        // disk has the entries.
        out.send_early(learner.id, message);
    }

    /// Sends PINGs, and repeats messages that a learner may have missed.
    pub(super) fn send_pings(&mut self, out: &mut Effects<Self>) {
        self.repeat_at = self.now + self.config.timing.heartbeat;
        let ServerState::Leading(leader) = &self.state else { return };
        let Some(epoch) = leader.epoch else { return self.repeat_notifications(out) };
        let commit = self.history.committed();
        for (i, learner) in leader.learners.iter().enumerate() {
            if self.now >= learner.heard + self.config.timing.election {
                // Its history may be too old to name this leader, which it would then never ask.
                self.send_notification(learner.id, out);
            }
            if learner.following && learner.promised.is_none() {
                out.send(learner.id, Message::LeaderInfo { epoch });
            }
            if learner.promised.is_some() {
                let sent =
                    if learner.sending == Sending::Stream { learner.next.previous() } else { Index::ZERO };
                let ping = Message::Ping { epoch, round: leader.reads.latest(), sent, commit };
                // Early: a PING promises nothing.
                out.send_early(learner.id, ping);
                self.send_probe(i, out);
            }
        }
        self.repeat_fetch(out);
        self.commit_pinged = commit;
        self.repeat_hand_over(out);
        self.maybe_advance_change(out);
    }

    /// Sends a new commit index to a learner that has all committed entries, unless another message has
    /// already sent it.
    fn maybe_push_commit(&mut self, i: usize, out: &mut Effects<Self>) {
        let commit = self.history.committed();
        let last = self.history.last();
        let ServerState::Leading(leader) = &mut self.state else { return };
        let Some(epoch) = leader.epoch.filter(|_| leader.phase == Phase::Broadcast) else { return };
        let learner = &mut leader.learners[i];
        if learner.sending != Sending::Stream || learner.matched < commit || learner.next <= last {
            return;
        }
        // Early: it depends on what a quorum has stored.
        if !learner.up_to_date {
            learner.up_to_date = true;
            out.send_early(learner.id, Message::UpToDate { epoch, commit });
        } else if learner.commit_sent < commit {
            out.send_early(learner.id, Message::Commit { epoch, commit });
        }
        learner.commit_sent = commit;
    }

    /// Requests entries from the host for lagging learners if they are no longer in memory. The learner that
    /// lags most comes first; others at the same position share the answer.
    pub(super) fn ask_for_catch_up(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        if !leader.catch_up_wanted {
            return;
        }
        let limits = self.config.limits;
        let first_in_memory = self.history.first_in_memory();
        let waiting =
            leader.learners.iter().filter(|learner| learner.waits_for_host(&limits, first_in_memory));
        match waiting.map(|learner| (learner.next, learner.window.read_ahead(&limits))).min() {
            None => leader.catch_up_wanted = false,
            Some((from, bytes)) => {
                self.catch_up.ask(from, first_in_memory.previous(), bytes, out);
            }
        }
    }

    /// Sends entries to the learners that wait for them. The host has read these entries from its disk.
    pub(super) fn send_from_host(&mut self, from: Index, entries: &[Entry], out: &mut Effects<Self>) {
        let ServerState::Leading(Leader { start, .. }) = self.state else { return };
        let limits = self.config.limits;
        // The first entry of the epoch is sent alone, and after the history before it.
        let count = if from <= start { (start.0 - from.0).max(1) } else { u64::MAX };
        let entries = &entries[..count.min(entries.len() as u64) as usize];
        for (from, entries) in messages(from, entries, limits.message_bytes_max, Entry::cost) {
            for i in 0..self.learners().len() {
                let learner = &self.learners()[i];
                // The history may have been truncated while the entries were read.
                let there = from > self.history.base() && learner.next == from;
                if there && learner.waits_for_host(&limits, self.history.first_in_memory()) {
                    self.send_entries(i, entries.to_vec().into(), out);
                    self.replicate(i, out);
                }
            }
        }
    }
}

/// Answers.
impl Zab {
    /// Returns the sender's index if it is a learner in this leader's epoch.
    fn learner_in(&mut self, from: NodeId, epoch: Epoch) -> Option<usize> {
        let ServerState::Leading(leader) = &mut self.state else { return None };
        let i = leader.position(from).filter(|_| leader.epoch == Some(epoch))?;
        leader.learners[i].promised?;
        leader.learners[i].hear(self.now);
        Some(i)
    }

    pub(super) fn on_ack(&mut self, from: NodeId, epoch: Epoch, index: Index, out: &mut Effects<Self>) {
        if let Some(i) = self.learner_in(from, epoch) {
            self.acknowledged(i, index, out);
        }
    }

    fn acknowledged(&mut self, i: usize, index: Index, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        if index > self.history.last() || leader.phase == Phase::Discovery {
            self.ignored += 1;
            return;
        }
        if leader.learners[i].acknowledge(index) && index > self.history.committed() {
            self.maybe_commit(out);
        }
        self.replicate(i, out);
        self.maybe_push_commit(i, out);
        self.maybe_hand_over(out);
    }

    pub(super) fn on_pong(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        round: u64,
        index: Index,
        out: &mut Effects<Self>,
    ) {
        let Some(i) = self.learner_in(from, epoch) else { return };
        let ServerState::Leading(leader) = &mut self.state else { return };
        if round > leader.reads.latest() {
            self.ignored += 1;
            return;
        }
        leader.learners[i].round = leader.learners[i].round.max(round);
        if index > Index::ZERO {
            self.acknowledged(i, index, out);
        }
        self.maybe_confirm_round(out);
    }

    /// Handles a report that messages were lost, or that a TRUNC did not match.
    pub(super) fn on_resync(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        last: Zxid,
        hint: Zxid,
        out: &mut Effects<Self>,
    ) {
        let Some(i) = self.learner_in(from, epoch) else { return };
        let ServerState::Leading(leader) = &mut self.state else { return };
        let learner = &mut leader.learners[i];
        if hint > last || !is_ascending(last, &Entries::default(), epoch) || leader.phase == Phase::Discovery
        {
            self.ignored += 1;
            return;
        }
        // Ignore a repeated report, and one about entries that the learner has already stored.
        let answered = matches!(learner.sending, Sending::Probe { last: tried, to }
            if tried == last && to <= hint && to == hint.floor_in(&self.history));
        if answered || last.is_in(&self.history) && last.counter < learner.matched {
            return;
        }
        learner.promised = Some((learner.promised.map_or(Epoch(0), |(current, _)| current), last));
        self.sync_from(i, last, hint, out);
    }

    /// Advances the commit index to the last entry that a quorum has stored, if that includes NEWLEADER. This
    /// establishes the epoch and commits its initial history.
    pub(super) fn maybe_commit(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        let matched = |id| match leader.learner(id) {
            None => (id == self.config.id).then_some(self.history.stored()),
            Some(learner) => (!learner.observer).then_some(learner.matched),
        };
        let Some(index) = self.membership.current().reached(matched) else { return };
        if index <= self.history.committed() || index < leader.start {
            return;
        }
        leader.phase = Phase::Broadcast;
        self.commit_to(index);
        for i in 0..self.learners().len() {
            self.maybe_push_commit(i, out);
        }
        self.maybe_begin_round(out);
        self.maybe_advance_change(out);
    }

    /// Handles a new connection. Messages in flight may be lost, so synchronisation restarts from the last
    /// entry that the learner is known to have stored.
    pub(super) fn restart_learner(&mut self, peer: NodeId, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &self.state else { return };
        let Some(i) = leader.position(peer) else { return };
        if leader.learners[i].promised.is_some() {
            self.suspend_learner(peer);
            self.send_probe(i, out);
        } else {
            self.send_notification(peer, out);
        }
    }

    /// Handles a lost connection. The learner gets only a DIFF with each heartbeat until it answers again.
    pub(super) fn suspend_learner(&mut self, peer: NodeId) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        let Some(learner) = leader.learner_mut(peer) else { return };
        learner.answered = false;
        if learner.sending == Sending::Stream {
            let matched = Zxid::at(learner.matched, &self.history);
            let matched = matched.unwrap_or(Zxid::base_of(&self.history));
            learner.send_as(Sending::Probe { last: matched, to: matched }, matched.counter.next());
        }
    }
}
