//! Synchronisation and broadcast: the part of followers and observers.
//!
//! The meaning of a message does not depend on when it arrives, so the order of the channel does not matter.
//! `agreed` is true once this history is known to be a prefix of the leader's. An entry of the leader then
//! either is already in this history, comes next, or leaves a gap, which the follower reports.
//!
//! Before that, DIFF and TRUNC name the end of the history for which they were made. The last zxid determines
//! a history, so such a message either matches or does not. A repeated one never removes entries that were
//! appended since.

use super::Zab;
use super::discovery::{are_readable, is_ascending};
use super::message::Message;
use super::record::Zxid;
use super::state::{Phase, ServerState};
use crate::contract::Effects;
use crate::log::{Entries, Entry, Epoch, Index, LogAsk, Payload};
use crate::types::NodeId;

impl Zab {
    /// True if a message comes from the leader that this member follows, in the epoch that it has promised.
    /// This also restarts the election timer.
    pub(super) fn follows(&mut self, from: NodeId, epoch: Epoch) -> bool {
        let follows = matches!(self.following(), Some(Phase::Synchronization | Phase::Broadcast))
            && self.leader == Some(from)
            && self.epochs.accepted == epoch;
        if follows {
            self.election_timer.restart(self.now);
        } else {
            self.ignored += 1;
        }
        follows
    }

    pub(super) fn on_diff(&mut self, from: NodeId, epoch: Epoch, after: Zxid, out: &mut Effects<Self>) {
        if !self.follows(from, epoch) {
            return;
        }
        if self.note_agreement(after) && after.is_in(&self.history) {
            self.acknowledge(out);
        } else {
            // Begin at the end of this history, because `after` may be outdated.
            self.request_resync(Zxid::last_of(&self.history), out);
        }
    }

    pub(super) fn on_trunc(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        last: Zxid,
        to: Zxid,
        out: &mut Effects<Self>,
    ) {
        if !self.follows(from, epoch) {
            return;
        }
        if self.agrees() {
            return self.acknowledge(out);
        }
        if last != Zxid::last_of(&self.history) {
            return self.request_resync(Zxid::last_of(&self.history), out);
        }
        if !to.is_in(&self.history) {
            return self.request_resync(to, out);
        }
        if to.counter < self.history.committed() {
            // No leader's history differs from committed entries.
            self.ignored += 1;
            return;
        }
        if to < last {
            // Truncates in memory only. The change becomes durable with the entries that replace the old
            // ones. A crash before that restores the old history, which is as good as before.
            self.cut(to.counter.next());
        }
        self.note_agreement(to);
        self.acknowledge(out);
    }

    pub(super) fn on_snap(&mut self, from: NodeId, epoch: Epoch, point: Zxid, out: &mut Effects<Self>) {
        if let ServerState::Leading(leader) = &mut self.state
            && leader.fetches_from(from, epoch)
        {
            leader.learner_mut(from).into_iter().for_each(|learner| learner.hear(self.now));
        } else if !self.follows(from, epoch) {
            return;
        }
        self.commit_heard = self.commit_heard.max(point.counter);
        if point.counter > self.history.committed() {
            out.ask(LogAsk::Snapshot { from, index: point.counter });
        } else {
            self.request_resync_from_leader(out);
        }
    }

    pub(super) fn on_new_leader(&mut self, from: NodeId, epoch: Epoch, after: Zxid, out: &mut Effects<Self>) {
        if !self.follows(from, epoch) || self.storage_full || !self.fits(after, epoch, out) {
            return;
        }
        if after == Zxid::last_of(&self.history) {
            // The history was recorded before this entry, and currentEpoch is recorded after it in the same
            // step. Only when all are durable is NEWLEADER acknowledged.
            self.append(Entry { epoch, payload: Payload::Noop }.into(), out);
            self.epochs.current = epoch;
        } else if self.history.epoch_at(after.counter.next()) != Some(epoch) {
            self.ignored += 1;
            return;
        }
        self.acknowledge(out);
    }

    pub(super) fn on_propose(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        after: Zxid,
        commit: Index,
        mut entries: Entries,
        out: &mut Effects<Self>,
    ) {
        if !self.follows(from, epoch) || self.storage_full {
            return;
        }
        let before_new_leader =
            self.epochs.current < epoch && entries.last().is_some_and(|entry| entry.epoch == epoch);
        if !is_ascending(after, &entries, epoch) || !are_readable(entries.outline()) {
            self.ignored += 1;
            return;
        }
        if !self.fits(after, epoch, out) {
            return;
        }
        let positions = (after.counter.0 + 1..).map(Index).zip(entries.iter());
        let base = self.history.base();
        let held = positions
            .take_while(|(index, entry)| *index <= base || self.history.epoch_at(*index) == Some(entry.epoch))
            .count();
        entries.discard(held);
        let first = Index(after.counter.0 + 1 + held as u64);
        if !entries.is_empty() && (first != self.history.last().next() || before_new_leader) {
            // The leader contradicts its earlier messages, or has left out NEWLEADER.
            self.ignored += 1;
            return;
        }
        if !entries.is_empty() {
            self.append(entries, out);
        }
        self.learn_commit(commit);
        self.acknowledge(out);
    }

    /// Records that the leader's history contains `after`. Returns true if this history is known to be a
    /// prefix of the leader's.
    fn note_agreement(&mut self, after: Zxid) -> bool {
        let ServerState::Following(follower) = &mut self.state else { return false };
        follower.agreed |= after == Zxid::last_of(&self.history);
        follower.agreed
    }

    /// True if this history matches the leader's at least up to `after`. Otherwise reports to the leader
    /// where it ends.
    fn fits(&mut self, after: Zxid, epoch: Epoch, out: &mut Effects<Self>) -> bool {
        let agreed = self.note_agreement(after);
        let fits = agreed && (after.is_in(&self.history) || after.counter < self.history.base());
        if !fits && agreed && after.counter <= self.history.last() {
            // The two histories cannot both be this leader's.
            self.ignored += 1;
        } else if !fits {
            assert!(epoch == self.epochs.accepted, "only the leader followed is answered");
            self.request_resync(Zxid::last_of(&self.history), out);
        }
        fits
    }

    pub(super) fn on_commit(&mut self, from: NodeId, epoch: Epoch, commit: Index) {
        if self.follows(from, epoch) {
            self.learn_commit(commit);
        }
    }

    pub(super) fn on_ping(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        round: u64,
        sent: Index,
        commit: Index,
        out: &mut Effects<Self>,
    ) {
        if !self.follows(from, epoch) {
            return;
        }
        self.learn_commit(commit);
        if self.loopback.is_busy(self.now, &self.config.timing) {
            // The disk delays the answer below. Without this one, the leader would take a busy follower for a
            // lost one, and step down. Urgent: it acknowledges neither entries nor a round of reads.
            out.send_urgent(from, Message::Pong { epoch, round: 0, index: Index::ZERO });
        }
        let index = if self.agrees() { self.acknowledgeable() } else { Index::ZERO };
        let round = if self.may_have_promised() { 0 } else { round };
        // Held, like every acknowledgement. The answer also confirms that this member has promised no later
        // epoch.
        out.send(from, Message::Pong { epoch, round, index });
        if sent > self.history.last() || sent > Index::ZERO && !self.agrees() {
            self.request_resync(Zxid::last_of(&self.history), out);
        }
        self.maybe_ask_for_the_end(from, out);
    }

    /// Adopts the leader's commit index, as far as this history is known to be a prefix of the leader's. If
    /// that includes NEWLEADER, the leader is established.
    fn learn_commit(&mut self, commit: Index) {
        self.commit_heard = self.commit_heard.max(commit);
        let commit = commit.min(self.history.last());
        if self.agrees() {
            self.commit_to(commit);
        }
        if let ServerState::Following(follower) = &mut self.state
            && follower.phase == Phase::Synchronization
            && self.history.epoch_at(self.history.committed()) == Some(self.epochs.accepted)
        {
            follower.phase = Phase::Broadcast;
        }
    }

    /// Last position that this member acknowledges. If it may have promised a later epoch, it must not help
    /// to commit. The leader may not know of the loss.
    fn acknowledgeable(&self) -> Index {
        let last = self.history.last();
        if self.may_have_promised() { last.min(self.commit_heard) } else { last }
    }

    fn acknowledge(&self, out: &mut Effects<Self>) {
        assert!(self.agrees(), "only a part of the leader's history is acknowledged");
        if let Some(leader) = self.leader {
            let epoch = self.epochs.accepted;
            let index = self.acknowledgeable();
            // Held: it acknowledges what this step and earlier ones have recorded.
            out.send(leader, Message::Ack { epoch, index });
        }
    }

    /// Asks the leader to continue from another position, because `wanted` is not in this history.
    fn request_resync(&self, wanted: Zxid, out: &mut Effects<Self>) {
        if let Some(leader) = self.leader {
            let epoch = self.epochs.accepted;
            let last = Zxid::last_of(&self.history);
            let hint = wanted.floor_in(&self.history).min(last);
            out.send(leader, Message::Resync { epoch, last, hint });
        }
    }

    /// Requests further entries after a snapshot was installed, or was not needed.
    pub(super) fn request_resync_from_leader(&self, out: &mut Effects<Self>) {
        if let Some(Phase::Synchronization | Phase::Broadcast) = self.following() {
            self.request_resync(Zxid::last_of(&self.history), out);
        }
    }
}
