//! Linearizable reads without a log write.
//!
//! A read may be served from a state that has applied the read index. This is the commit-number of a primary
//! after the read arrived. A quorum must then confirm that it is still in the primary's view. No later view
//! can have started before that, because a quorum would have left this one for it. A new primary must first
//! commit its view's initial log, because only then does it know everything that its predecessors committed.
//! (The paper's fast reads, section 6.3, need leases and so clocks. These need neither.)
//!
//! Confirmation takes a *round*: Prepare and Commit carry the number of the latest one, and answers return
//! it. All reads that arrive during a round share the next one.

use super::message::Message;
use super::{Participation, Primary, Status, Viewstamped};
use crate::contract::Effects;
use crate::log::{Index, LogEvent, Refusal, Ticket};
use crate::types::NodeId;

/// Primary side.
impl Viewstamped {
    pub(super) fn on_read(&mut self, ticket: Ticket, out: &mut Effects<Self>) {
        if self.participation == Participation::Abstaining {
            return self.refuse(ticket, Refusal::Damaged, out);
        }
        if !self.is_primary() {
            return self.forward_read(ticket, out);
        }
        if let Some(until) = self.leased_until() {
            let index = self.log.committed();
            // Early: the index is committed. A quorum's promises, which survive a restart, prove that no
            // other primary can have committed more.
            return out.event_early(LogEvent::ReadReady { ticket, index, valid_until: Some(until) });
        }
        if let Status::Primary(primary) = &mut self.status
            && let Err(why) = primary.reads.push(ticket, self.config.limits.reads_max)
        {
            return self.refuse(ticket, why, out);
        }
        self.maybe_begin_round(out);
    }

    pub(super) fn on_read_at(&mut self, from: NodeId, batch: u64, out: &mut Effects<Self>) {
        if !self.is_primary() {
            return out.send(from, Message::ReadAtOk { batch, op: None });
        }
        let leased = self.leased_until().is_some();
        let Some(peer) = self.progress.iter_mut().find(|peer| peer.id == from) else { return };
        if leased {
            // Early: as for a read of this host. The backup needs no end of the lease, because the lease is
            // valid now, after the read arrived there.
            return out.send_early(from, Message::ReadAtOk { batch, op: Some(self.log.committed()) });
        }
        peer.reads.ask(batch);
        self.maybe_begin_round(out);
    }

    /// Starts a round for the waiting reads, unless the view's initial log is not committed yet.
    pub(super) fn maybe_begin_round(&mut self, out: &mut Effects<Self>) {
        let established = self.is_established();
        let Status::Primary(primary) = &mut self.status else { return };
        let peers = self.progress.iter_mut().map(|peer| &mut peer.reads);
        if established && primary.reads.begin(self.log.committed(), peers) {
            self.send_commits(out);
            self.maybe_confirm_round(out);
        }
    }

    /// Serves the reads of the current round if a quorum has answered it, and starts the next round.
    pub(super) fn maybe_confirm_round(&mut self, out: &mut Effects<Self>) {
        let Status::Primary(primary) = &self.status else { return };
        let Some(round) = primary.reads.confirming() else { return };
        if self.reached(&self.epochs.current, round, |peer| peer.round) < Some(round) {
            return;
        }
        let Status::Primary(primary) = &mut self.status else { return };
        let index = primary.reads.confirm(out);
        for peer in &mut self.progress {
            if let Some(batch) = peer.reads.confirmed() {
                // Early, like an answer to this host: it depends on what a quorum has stored.
                out.send_early(peer.id, Message::ReadAtOk { batch, op: Some(index) });
            }
        }
        self.maybe_begin_round(out);
    }

    /// Refuses all waiting reads at the end of a view.
    pub(super) fn refuse_reads(&mut self, primary: &mut Primary, out: &mut Effects<Self>) {
        primary.reads.refuse(out);
        for peer in &mut self.progress {
            for batch in peer.reads.drain() {
                out.send(peer.id, Message::ReadAtOk { batch, op: None });
            }
        }
    }
}

/// Backup side.
impl Viewstamped {
    fn forward_read(&mut self, ticket: Ticket, out: &mut Effects<Self>) {
        if self.leader.is_none() {
            return self.refuse(ticket, Refusal::NotLeader { leader: None }, out);
        }
        match self.forwarding.push(ticket, self.now, self.config.limits.reads_max) {
            Ok(batch) => self.send_read_at(batch, out),
            Err(why) => self.refuse(ticket, why, out),
        }
    }

    fn send_read_at(&self, batch: Option<u64>, out: &mut Effects<Self>) {
        if let (Some(leader), Some(batch)) = (self.leader, batch) {
            // Early: the request promises nothing.
            out.send_early(leader, Message::ReadAt { batch });
        }
    }

    pub(super) fn on_read_at_ok(
        &mut self,
        from: NodeId,
        batch: u64,
        op: Option<Index>,
        out: &mut Effects<Self>,
    ) {
        if self.leader == Some(from) {
            let next = self.forwarding.on_answer(batch, op, self.now, out);
            self.send_read_at(next, out);
        }
    }

    pub(super) fn retry_forwarded_reads(&mut self, out: &mut Effects<Self>) {
        let batch = self.forwarding.retry(self.now, &self.config.timing, out);
        self.send_read_at(batch, out);
    }
}
