//! Linearizable reads without a log write: ZooKeeper's `sync`, but confirmed by a quorum.
//!
//! A read may be served from a state that has applied the *read index*. This is the commit index of an
//! established leader after the read arrived. A quorum must then confirm that it still follows that leader.
//! None of these members had promised a later epoch by then, so no later leader could have committed
//! anything. (ZooKeeper's own `sync` only passes through the leader's queue. A leader that has lost its
//! quorum without noticing answers with an old state.)
//!
//! Confirmation takes a *round*: PINGs carry the number of the latest round, and answers return it. All reads
//! that arrive during a round share the next one.

use super::Zab;
use super::message::Message;
use super::state::{Leader, Phase, ServerState};
use crate::contract::Effects;
use crate::log::{Index, Refusal, Ticket};
use crate::types::NodeId;

/// Leader side.
impl Zab {
    pub(super) fn on_read(&mut self, ticket: Ticket, out: &mut Effects<Self>) {
        if self.epochs.uncertain {
            return self.refuse(ticket, Refusal::Damaged, out);
        }
        let ServerState::Leading(Leader { phase: Phase::Broadcast, reads, .. }) = &mut self.state else {
            return self.forward_read(ticket, out);
        };
        if let Err(why) = reads.push(ticket, self.config.limits.reads_max) {
            return self.refuse(ticket, why, out);
        }
        self.maybe_begin_round(out);
    }

    pub(super) fn on_sync(&mut self, from: NodeId, batch: u64, out: &mut Effects<Self>) {
        let leader = match &mut self.state {
            ServerState::Leading(leader) if leader.phase == Phase::Broadcast => leader,
            _ => return out.send(from, Message::SyncReply { batch, index: None }),
        };
        let Some(learner) = leader.learner_mut(from) else { return };
        learner.reads.ask(batch);
        self.maybe_begin_round(out);
    }

    /// Starts a round for the waiting reads, unless the leader is not established.
    pub(super) fn maybe_begin_round(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        let peers = leader.learners.iter_mut().map(|learner| &mut learner.reads);
        if leader.phase == Phase::Broadcast && leader.reads.begin(self.history.committed(), peers) {
            self.send_pings(out);
            self.maybe_confirm_round(out);
        }
    }

    /// Serves the reads of the current round if a quorum has answered it, and starts the next round.
    pub(super) fn maybe_confirm_round(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &self.state else { return };
        let Some(round) = leader.reads.confirming() else { return };
        if !self.membership.current().has_quorum(|id| self.is_own_or(id, |learner| learner.round >= round)) {
            return;
        }
        let ServerState::Leading(leader) = &mut self.state else { return };
        let index = leader.reads.confirm(out);
        for learner in &mut leader.learners {
            if let Some(batch) = learner.reads.confirmed() {
                // Early, like an answer to this host: it depends on what a quorum has stored.
                out.send_early(learner.id, Message::SyncReply { batch, index: Some(index) });
            }
        }
        self.maybe_begin_round(out);
    }
}

impl Leader {
    /// Refuses all waiting reads after a loss of leadership.
    pub(super) fn refuse_reads(&mut self, out: &mut Effects<Zab>) {
        self.reads.refuse(out);
        for learner in &mut self.learners {
            for batch in learner.reads.drain() {
                out.send(learner.id, Message::SyncReply { batch, index: None });
            }
        }
    }
}

/// Follower side.
impl Zab {
    fn forward_read(&mut self, ticket: Ticket, out: &mut Effects<Self>) {
        if self.following() != Some(Phase::Broadcast) {
            return self.refuse(ticket, Refusal::NotLeader { leader: None }, out);
        }
        match self.forwarding.push(ticket, self.now, self.config.limits.reads_max) {
            Ok(batch) => self.send_sync(batch, out),
            Err(why) => self.refuse(ticket, why, out),
        }
    }

    fn send_sync(&self, batch: Option<u64>, out: &mut Effects<Self>) {
        if let (Some(leader), Some(batch)) = (self.leader, batch) {
            // Early: the request promises nothing.
            out.send_early(leader, Message::Sync { batch });
        }
    }

    pub(super) fn on_sync_reply(
        &mut self,
        from: NodeId,
        batch: u64,
        index: Option<Index>,
        out: &mut Effects<Self>,
    ) {
        if self.leader == Some(from) {
            let next = self.forwarding.on_answer(batch, index, self.now, out);
            self.send_sync(next, out);
        }
    }

    pub(super) fn retry_forwarded_reads(&mut self, out: &mut Effects<Self>) {
        let batch = self.forwarding.retry(self.now, &self.config.timing, out);
        self.send_sync(batch, out);
    }
}
