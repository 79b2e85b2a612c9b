//! Normal operation (section 4.1): Prepare, PrepareOk, Commit.

use super::lease::LeaseState;
use super::message::{Message, NewState, Suffix};
use super::progress::{Progress, Sending};
use super::record::ViewNumber;
use super::state_transfer::Taken;
use super::{OpNumber, Participation, Primary, Status, Viewstamped};
use crate::contract::Effects;
use crate::host_read::messages;
use crate::log::{Entries, Entry, Index, Payload};
use crate::reading::Rounds;
use crate::types::{NodeId, Time};
use core::time::Duration;

/// Primary: sending.
impl Viewstamped {
    /// Starts the view whose primary this replica is, with its current log and a no-op that marks the
    /// beginning of the view. `commit` is the largest commit-number in the DoViewChanges.
    pub(super) fn become_primary(&mut self, commit: OpNumber, out: &mut Effects<Self>) {
        assert!(!self.is_normal(), "a view is started once");
        self.views.last_normal = self.views.view;
        self.leader = Some(self.config.id);
        self.stickiness.contact = None;
        self.attempts = 0;
        self.log.commit_to(commit.min(self.log.last()));
        if self.ending().is_some() {
            // Nothing may follow the last command of an epoch. This view exists to commit it.
            self.tell_self(out);
        } else {
            self.append(Entry { epoch: self.views.view.epoch(), payload: Payload::Noop }.into(), out);
        }
        self.status = Status::Primary(Primary {
            start: self.log.last(),
            matched: Index::ZERO,
            heartbeat_deadline: self.now + self.config.timing.heartbeat,
            quorum_deadline: self.now + self.config.timing.election,
            reads: Rounds::default(),
            lease: LeaseState::default(),
        });
        let (after, entries) =
            self.log.suffix(self.log.committed().next(), self.config.limits.message_bytes_max);
        for i in 0..self.progress.len() {
            self.progress[i].reset(self.now);
            let state = self.new_state(after, entries.clone());
            let peer = &mut self.progress[i];
            peer.rewind(self.log.last().next(), Sending::Waiting);
            // Early, for the same reason as Prepare.
            out.send_early(peer.id, Message::StartView(state));
        }
    }

    /// Ends the view of a primary. Does nothing at other replicas.
    pub(super) fn end_primary(&mut self, out: &mut Effects<Self>) {
        if !self.is_primary() {
            return;
        }
        if let Status::Primary(mut primary) = core::mem::replace(&mut self.status, Status::ViewChange) {
            self.refuse_reads(&mut primary, out);
        }
        self.abandon_change(out);
        for peer in &mut self.progress {
            peer.reset(Time::ZERO);
        }
    }

    /// Assigns op-numbers to operations and sends them to the peers.
    pub(super) fn prepare(&mut self, payloads: impl Iterator<Item = Payload>, out: &mut Effects<Self>) {
        let view = self.views.view;
        self.append(payloads.map(|payload| Entry { epoch: view.epoch(), payload }).collect(), out);
        for i in 0..self.progress.len() {
            self.replicate(i, out);
        }
    }

    /// Sends a peer the entries that it needs, as far as its window allows.
    fn replicate(&mut self, i: usize, out: &mut Effects<Self>) {
        loop {
            let peer = &self.progress[i];
            let next = peer.next;
            if peer.sending != Sending::Pipeline
                || next > self.log.last()
                || next < self.log.first_in_memory()
            {
                return;
            }
            let room = peer.window.room(&self.config.limits);
            let cost = self.log.get(next).map_or(0, Entry::cost);
            if !peer.window.takes(cost, room) {
                return;
            }
            self.send_prepare(i, self.log.batch(next, room), out);
        }
    }

    fn send_prepare(&mut self, i: usize, entries: Entries, out: &mut Effects<Self>) {
        let after = self.progress[i].next.previous();
        let cost = entries.cost();
        let suffix = self.suffix(after, entries);
        let view = self.views.view;
        let commit = self.log.committed();
        let round = self.round();
        let peer = &mut self.progress[i];
        peer.sent(suffix.last(), cost);
        peer.commit_sent = commit;
        // Early, before this replica's own disk has the entries. No other entry is ever proposed at these
        // positions in this view: the view-number was durable here before the view started, so a primary that
        // crashes and loses the entries only starts later views.
        out.send_early(peer.id, Message::Prepare { view, commit, round, suffix });
    }

    /// Sends a heartbeat with the commit-number and the last sent position to each peer. A peer that lacks
    /// entries requests them; the others confirm the view.
    pub(super) fn send_commits(&mut self, out: &mut Effects<Self>) {
        if let Status::Primary(primary) = &mut self.status {
            primary.heartbeat_deadline = self.now + self.config.timing.heartbeat;
        }
        self.commit_asked = self.log.committed();
        self.begin_lease_round();
        for i in 0..self.progress.len() {
            self.send_commit(i, true, out);
        }
    }

    fn send_commit(&mut self, i: usize, reply: bool, out: &mut Effects<Self>) {
        let op = self.progress[i].next.previous();
        let op_view = self.log.epoch_at(op).expect("what was sent is in the log");
        let view = self.views.view;
        let commit = self.log.committed();
        let round = self.round();
        self.progress[i].commit_sent = commit;
        // Early: it depends on what a quorum has stored and, like Prepare, on the view's only log.
        let message = Message::Commit { view, op, op_view, commit, round, reply };
        out.send_early(self.progress[i].id, message);
    }

    /// Sends a new commit-number to a peer that has all committed entries, unless another message has already
    /// sent it.
    fn maybe_push_commit(&mut self, i: usize, out: &mut Effects<Self>) {
        let peer = &self.progress[i];
        if peer.sending == Sending::Pipeline
            && peer.commit_sent < self.log.committed()
            && peer.matched >= self.log.committed()
            && peer.next > self.log.last()
        {
            self.send_commit(i, false, out);
        }
    }

    /// Sends entries to the peers that wait for them. The host has read these entries from its disk.
    pub(super) fn send_from_host(&mut self, from: OpNumber, entries: &[Entry], out: &mut Effects<Self>) {
        let limits = self.config.limits;
        for (from, entries) in messages(from, entries, limits.message_bytes_max, Entry::cost) {
            for i in 0..self.progress.len() {
                let peer = &self.progress[i];
                if peer.next != from || !peer.waits_for_host(&limits, self.log.first_in_memory()) {
                    continue;
                }
                if peer.sending != Sending::Pipeline {
                    self.send_state(i, entries.to_vec().into(), out);
                    self.send_state_in_memory(i, out);
                } else if self.is_primary() {
                    self.send_prepare(i, entries.to_vec().into(), out);
                    self.replicate(i, out);
                }
            }
        }
    }

    pub(super) fn suffix(&self, after: OpNumber, entries: Entries) -> Suffix {
        let after_view = self.log.epoch_at(after).expect("a suffix follows on the log's base");
        Suffix { after, after_view, entries }
    }

    /// Last entry of the view's initial log. Only a primary knows it; 0 at other replicas.
    pub(super) fn view_start(&self) -> OpNumber {
        match &self.status {
            Status::Primary(primary) => primary.start,
            Status::Backup | Status::ViewChange => Index::ZERO,
        }
    }

    /// Creates a message with this replica's log of its view.
    pub(super) fn new_state(&self, after: OpNumber, entries: Entries) -> NewState {
        let start = self.view_start();
        let view = self.views.view;
        let commit = self.log.committed();
        let round = self.round();
        NewState { view, start, commit, round, suffix: self.suffix(after, entries) }
    }

    /// Latest round in which this primary confirms its view; 0 at other replicas.
    fn round(&self) -> u64 {
        match &self.status {
            Status::Primary(primary) => primary.reads.latest(),
            Status::Backup | Status::ViewChange => 0,
        }
    }
}

/// Primary: answers.
impl Viewstamped {
    pub(super) fn on_prepare_ok(
        &mut self,
        from: NodeId,
        view: ViewNumber,
        op: OpNumber,
        round: u64,
        out: &mut Effects<Self>,
    ) {
        let Status::Primary(primary) = &self.status else { return };
        if view != self.views.view {
            return;
        }
        if op == Index::ZERO {
            // The peer's disk is busy: the peer has heard this primary, and acknowledges nothing.
            self.ignored += u64::from(!self.note_heard(from, 0));
            return;
        }
        if op > self.log.last() || op < primary.start || !self.note_heard(from, round) {
            self.ignored += 1;
            return;
        }
        let Some(i) = self.peer(from) else { return };
        let news = self.progress[i].acknowledge(op);
        self.maybe_offer_checkpoint(i, out);
        if news && op > self.log.committed() {
            self.maybe_commit(out);
        }
        self.maybe_confirm_round(out);
        self.maybe_renew_lease();
        self.replicate(i, out);
        self.maybe_push_commit(i, out);
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<usize> {
        self.progress.iter().position(|peer| peer.id == id)
    }

    /// Records a peer's answer in this view. Returns false if it answers a round that never began.
    pub(super) fn note_heard(&mut self, from: NodeId, round: u64) -> bool {
        let now = self.now;
        let latest = self.round();
        match self.progress.iter_mut().find(|peer| peer.id == from) {
            Some(peer) if round <= latest => {
                peer.heard = now;
                peer.answered = true;
                peer.round = peer.round.max(round);
                true
            }
            _ => false,
        }
    }

    /// Advances the commit-number to the last entry that a quorum has stored.
    ///
    /// Unlike in Raft, this includes entries of earlier views. A replica that acknowledges them is normal in
    /// this view, and has recorded that. The same holds for the primary.
    pub(super) fn maybe_commit(&mut self, out: &mut Effects<Self>) {
        let Status::Primary(Primary { matched: own, .. }) = self.status else { return };
        let matched = |peer: &Progress| peer.matched;
        let Some(mut op) = self.reached(&self.epochs.current, own, matched) else { return };
        if let Some(next) = self.ending()
            && op == self.log.last()
        {
            // The last command of an epoch also needs a quorum of the next epoch's replicas.
            let new = self.reached(next, own, matched).unwrap_or(Index::ZERO);
            op = if new < op { op.previous() } else { op };
        }
        if op <= self.log.committed() {
            return;
        }
        self.log.commit_to(op);
        for i in 0..self.progress.len() {
            self.maybe_push_commit(i, out);
        }
        self.maybe_begin_round(out);
    }

    /// Check-quorum: a primary that has not heard from a quorum for an election timeout gives up its view.
    ///
    /// Its clients can then turn to another replica. Its messages no longer make backups stick to a primary
    /// that cannot commit.
    pub(super) fn check_quorum(&mut self, out: &mut Effects<Self>) {
        let heard = self.reached(&self.epochs.current, self.now, |peer| peer.heard).unwrap_or(Time::ZERO);
        let deadline = heard + self.config.timing.election;
        if self.now >= deadline {
            self.give_up_view(out);
        } else if let Status::Primary(primary) = &mut self.status {
            primary.quorum_deadline = deadline;
        }
    }

    /// Handles [`LogRequest::PeerBusy`](crate::log::LogRequest::PeerBusy).
    pub(super) fn on_peer_busy(&mut self, id: NodeId) {
        if self.is_primary() {
            if let Some(i) = self.peer(id) {
                self.progress[i].heard = self.now;
            }
        } else if self.leader == Some(id) {
            self.stickiness.contact = Some(self.now);
            self.election_timer.restart(self.now);
        }
    }

    /// Handles [`LogRequest::Resumed`](crate::log::LogRequest::Resumed).
    pub(super) fn on_resumed(&mut self, after: Duration) {
        self.loopback.on_resumed(self.now, after);
        if self.is_primary() {
            self.progress.iter_mut().for_each(|peer| peer.heard = self.now.min(peer.heard + after));
        }
    }

    /// Handles a new connection. Messages in flight may be lost, so the peer is asked for its progress.
    pub(super) fn on_link_up(&mut self, peer: NodeId, out: &mut Effects<Self>) {
        let Some(i) = self.peer(peer) else { return };
        if self.is_primary() {
            self.progress[i].rewind(self.log.last().next(), Sending::Waiting);
            self.send_commit(i, true, out);
        }
    }

    /// Handles a lost connection. The peer gets only Commits until it answers again.
    pub(super) fn on_link_down(&mut self, peer: NodeId) {
        let Some(i) = self.peer(peer) else { return };
        if self.is_primary() {
            self.progress[i].rewind(self.log.last().next(), Sending::Waiting);
            self.progress[i].answered = false;
        } else if self.leader == Some(peer) && self.config.lease.is_none() {
            self.hasten_view_change();
        }
    }
}

/// Backup.
impl Viewstamped {
    /// Handles a Prepare, or a Commit, which is treated as a Prepare without entries.
    #[allow(clippy::too_many_arguments)] // These are the fields of the message.
    pub(super) fn on_prepare(
        &mut self,
        from: NodeId,
        view: ViewNumber,
        commit: OpNumber,
        round: u64,
        suffix: Suffix,
        reply: bool,
        out: &mut Effects<Self>,
    ) {
        if self.storage_full && !suffix.entries.is_empty() || !self.hear_primary(from, view, out) {
            return;
        }
        self.commit_heard = self.commit_heard.max(commit);
        let is_busy = self.loopback.is_busy(self.now, &self.config.timing);
        if reply && suffix.entries.is_empty() && is_busy && !self.has_forgotten() {
            // The disk delays the usual answer. Without this one, the primary would take a busy replica for a
            // lost one, and give up its view. Urgent: it acknowledges neither entries nor a round of reads.
            out.send_urgent(from, Message::PrepareOk { view, op: Index::ZERO, round: 0 });
        }
        if self.is_normal() {
            return self.follow(suffix, commit, round, reply, out);
        }
        // The view's initial log comes first.
        let hint = self.log.last_not_above(suffix.after, suffix.after_view);
        self.ask_for_state(from, hint, round, out);
    }

    /// Makes the log match the primary's up to the end of the suffix, and answers.
    pub(super) fn follow(
        &mut self,
        suffix: Suffix,
        commit: OpNumber,
        round: u64,
        reply: bool,
        out: &mut Effects<Self>,
    ) {
        assert!(self.is_normal(), "only a normal replica acknowledges");
        let Some(primary) = self.leader else { return };
        match self.take(suffix, out) {
            Taken::Matched(op) => {
                self.log.commit_to(commit.min(op));
                if reply && self.participation != Participation::Abstaining && !self.has_forgotten() {
                    // This whole log is a prefix of the primary's. Held: it acknowledges what this step and
                    // earlier ones have appended, and that this replica was normal in the view.
                    let view = self.views.view;
                    let op = self.log.last();
                    out.send(primary, Message::PrepareOk { view, op, round });
                }
            }
            Taken::Gap(hint) => {
                // The log of a normal replica is a prefix of its view's log.
                self.log.commit_to(commit.min(self.log.last()));
                self.ask_for_state(primary, hint, round, out);
            }
            Taken::Impossible => self.ignored += 1,
        }
    }
}
