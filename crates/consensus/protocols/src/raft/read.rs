//! Linearizable reads without a log write (section 6.4).
//!
//! A read may be served from a state that has applied the *read index*. This is the commit index of a leader
//! after the read arrived. A quorum must then confirm that this leader still leads. A new leader must first
//! commit an entry of its own term, because only then does it know everything that its predecessors
//! committed.
//!
//! Confirmation takes a *round*: AppendEntries carry the number of the latest round, and answers return it.
//! All reads that arrive during a round share the next one.

use super::message::Message;
use super::state::Leader;
use super::{Raft, State};
use crate::contract::Effects;
use crate::log::{Index, LogEvent, Refusal, Ticket};
use crate::types::NodeId;

/// Leader side.
impl Raft {
    pub(super) fn on_read(&mut self, ticket: Ticket, out: &mut Effects<Self>) {
        if self.hard.uncertain {
            return self.refuse(ticket, Refusal::Damaged, out);
        }
        if !self.is_leader() {
            return self.forward_read(ticket, out);
        }
        if let Some(until) = self.leased_until() {
            let index = self.log.committed();
            // Early: the index is committed. A quorum's promises, which survive a restart, prove that no
            // other leader can have committed more.
            return out.event_early(LogEvent::ReadReady { ticket, index, valid_until: Some(until) });
        }
        if let State::Leader(leader) = &mut self.state
            && let Err(why) = leader.reads.push(ticket, self.config.limits.reads_max)
        {
            return self.refuse(ticket, why, out);
        }
        self.maybe_begin_round(out);
    }

    pub(super) fn on_read_index(&mut self, from: NodeId, batch: u64, out: &mut Effects<Self>) {
        let leased = self.leased_until().is_some();
        let State::Leader(leader) = &mut self.state else {
            return out.send(from, Message::ReadIndexReply { batch, index: None });
        };
        let Some(peer) = leader.peer_mut(from) else {
            return self.ignore();
        };
        if leased {
            // Early: as for a read of this host. The follower needs no end of the lease, because the lease is
            // valid now, after the read arrived there.
            return out
                .send_early(from, Message::ReadIndexReply { batch, index: Some(self.log.committed()) });
        }
        peer.reads.ask(batch);
        self.maybe_begin_round(out);
    }

    /// Starts a round for the waiting reads, unless no entry of this term is committed yet.
    pub(super) fn maybe_begin_round(&mut self, out: &mut Effects<Self>) {
        let own_term_committed = self.own_term_committed();
        let State::Leader(leader) = &mut self.state else { return };
        let peers = leader.progress.iter_mut().map(|peer| &mut peer.reads);
        if own_term_committed && leader.reads.begin(self.log.committed(), peers) {
            self.send_heartbeats(out);
            self.maybe_confirm_round(out);
        }
    }

    /// Serves the reads of the current round if a quorum has answered it, and starts the next round.
    pub(super) fn maybe_confirm_round(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &self.state else { return };
        let Some(round) = leader.reads.confirming() else { return };
        if self.reached(round, |peer| peer.round) < Some(round) {
            return;
        }
        let State::Leader(leader) = &mut self.state else { return };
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
    pub(super) fn refuse_reads(&mut self, out: &mut Effects<Raft>) {
        self.reads.refuse(out);
        for peer in &mut self.progress {
            for batch in peer.reads.drain() {
                out.send(peer.id, Message::ReadIndexReply { batch, index: None });
            }
        }
    }
}

/// Follower side.
impl Raft {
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
