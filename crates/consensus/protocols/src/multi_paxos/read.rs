//! Linearizable reads without a log write.
//!
//! A read may be served from a state that has applied the *read index*. This is the last slot that a leader
//! knew to be chosen after the read arrived. A quorum must then answer under the leader's ballot. Such a
//! quorum has promised no higher ballot, so no later leader can have had values chosen before the read
//! arrived. A new leader waits until its opening no-op is chosen, because only then does it know everything
//! that its predecessors had chosen.
//!
//! Confirmation takes a *round*: Accepts carry the number of the latest one, and Accepteds return it. All
//! reads that arrive during a round share the next one.

use super::MultiPaxos;
use super::message::Message;
use super::state::{Leader, State};
use crate::contract::Effects;
use crate::log::{Index, Refusal, Ticket};
use crate::types::NodeId;

/// Leader side.
impl MultiPaxos {
    pub(super) fn on_read(&mut self, ticket: Ticket, out: &mut Effects<Self>) {
        if self.hard.uncertain {
            return self.refuse(ticket, Refusal::Damaged, out);
        }
        let State::Leader(leader) = &mut self.state else { return self.forward_read(ticket, out) };
        if let Err(why) = leader.reads.push(ticket, self.config.limits.reads_max) {
            return self.refuse(ticket, why, out);
        }
        self.maybe_begin_round(out);
    }

    pub(super) fn on_read_index(&mut self, from: NodeId, batch: u64, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else {
            return out.send(from, Message::ReadIndexReply { batch, index: None });
        };
        let Some(peer) = leader.peer_mut(from) else {
            self.ignored += 1;
            return;
        };
        peer.reads.ask(batch);
        self.maybe_begin_round(out);
    }

    /// Starts a round for the waiting reads, unless this leader does not know all chosen slots yet.
    pub(super) fn maybe_begin_round(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else { return };
        if self.log.chosen() < leader.opening {
            return;
        }
        let peers = leader.progress.iter_mut().map(|peer| &mut peer.reads);
        if leader.reads.begin(self.log.chosen(), peers) {
            self.send_heartbeats(out);
            self.maybe_confirm_round(out);
        }
    }

    /// Serves the reads of the current round if a quorum has answered it, and starts the next round.
    pub(super) fn maybe_confirm_round(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else { return };
        let Some(round) = leader.reads.confirming() else { return };
        let has_answered = |id| {
            let peer = leader.progress.iter().find(|peer| peer.id == id);
            peer.map_or(id == self.config.id, |peer| peer.read_round >= round)
        };
        if !self.membership.current().has_quorum(has_answered) {
            return;
        }
        let index = leader.reads.confirm(out);
        for peer in &mut leader.progress {
            if let Some(batch) = peer.reads.confirmed() {
                // Early, like an answer to this host: it depends on what a quorum has stored.
                out.send_early(peer.id, Message::ReadIndexReply { batch, index: Some(index) });
            }
        }
        self.maybe_begin_round(out);
    }
}

impl Leader {
    /// Refuses all waiting reads after a loss of leadership.
    pub(super) fn refuse_reads(&mut self, out: &mut Effects<MultiPaxos>) {
        self.reads.refuse(out);
        for peer in &mut self.progress {
            for batch in peer.reads.drain() {
                out.send(peer.id, Message::ReadIndexReply { batch, index: None });
            }
        }
    }
}

/// Follower side.
impl MultiPaxos {
    fn forward_read(&mut self, ticket: Ticket, out: &mut Effects<Self>) {
        if self.leader.is_none() {
            return self.refuse(ticket, Refusal::NotLeader { leader: None }, out);
        }
        match self.forwarding.push(ticket, self.now, self.config.limits.reads_max) {
            Ok(batch) => self.send_read_index(batch, out),
            Err(why) => self.refuse(ticket, why, out),
        }
    }

    fn send_read_index(&self, batch: Option<u64>, out: &mut Effects<Self>) {
        if let (Some(leader), Some(batch)) = (self.leader, batch) {
            // Early: the request promises nothing.
            out.send_early(leader, Message::ReadIndex { batch });
        }
    }

    pub(super) fn on_read_index_reply(
        &mut self,
        from: NodeId,
        batch: u64,
        index: Option<Index>,
        out: &mut Effects<Self>,
    ) {
        if self.leader == Some(from) {
            let next = self.forwarding.on_answer(batch, index, self.now, out);
            self.send_read_index(next, out);
        }
    }

    pub(super) fn retry_forwarded_reads(&mut self, out: &mut Effects<Self>) {
        let batch = self.forwarding.retry(self.now, &self.config.timing, out);
        self.send_read_index(batch, out);
    }
}
