//! Leadership transfer: the leader accepts no more commands, waits until the transferee has accepted
//! everything, and asks it to prepare a ballot.
//!
//! The wait is not necessary for safety, because any member can lead. But a transferee that has all values
//! leads at once.

use super::MultiPaxos;
use super::message::Message;
use super::state::State;
use crate::ballot::Ballot;
use crate::contract::Effects;
use crate::log::{ChangeRefusal, LogEvent, Refusal, Ticket};
use crate::membership::Peers;
use crate::types::{NodeId, Time};

/// A leadership transfer in progress.
#[derive(Clone, Debug, Hash)]
pub(super) struct LeadershipTransfer {
    ticket: Ticket,
    transferee: NodeId,
    /// True if the caller accepts any new leader.
    any: bool,
    /// True if the transferee was asked to take over.
    asked: bool,
    /// Time at which the transfer fails: an election timeout after its start.
    pub(super) deadline: Time,
}

/// Leader side.
impl MultiPaxos {
    pub(super) fn on_transfer(&mut self, ticket: Ticket, to: Option<NodeId>, out: &mut Effects<Self>) {
        if !self.is_leader() {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        }
        if self.transfer.is_some() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        if to == Some(self.config.id) {
            // Early: it reports a fact that does not depend on records.
            return out.event_early(LogEvent::Done { ticket });
        }
        let transferee = match to {
            None => self.best_transferee().ok_or(ChangeRefusal::CannotLead(self.config.id)),
            Some(id) if self.membership.last().part(id).is_none() => Err(ChangeRefusal::Unknown(id)),
            Some(id) if self.may_take_over(id) => Ok(id),
            Some(id) => Err(ChangeRefusal::CannotLead(id)),
        };
        let transferee = match transferee {
            Ok(transferee) => transferee,
            Err(why) => return self.refuse(ticket, Refusal::Change(why), out),
        };
        let deadline = self.now + self.config.timing.election;
        let any = to.is_none();
        let asked = false;
        self.transfer = Some(LeadershipTransfer { ticket, transferee, any, asked, deadline });
        self.maybe_hand_over(out);
    }

    /// Asks the transferee to take over once it has accepted everything.
    pub(super) fn maybe_hand_over(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &self.state else { return };
        let last = leader.last_wanted(self.upto);
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| !transfer.asked) else { return };
        let transferee = leader.progress.iter().find(|peer| peer.id == transfer.transferee);
        if transferee.is_some_and(|peer| peer.accepted >= last) {
            transfer.asked = true;
            // Early: the request promises nothing.
            out.send_early(transfer.transferee, Message::TakeOver { ballot: self.hard.ballot });
        }
    }

    /// Repeats the request with every heartbeat, because it may have been lost.
    pub(super) fn repeat_hand_over(&mut self, out: &mut Effects<Self>) {
        if let Some(transfer) = &mut self.transfer {
            transfer.asked = false;
            self.maybe_hand_over(out);
        }
    }

    /// Returns the reachable voter that has accepted the most slots, if any. Ties go to the lowest id.
    pub(super) fn best_transferee(&self) -> Option<NodeId> {
        let able = self.progress().iter().filter(|peer| self.may_take_over(peer.id));
        able.max_by_key(|peer| (peer.accepted, core::cmp::Reverse(peer.id))).map(|peer| peer.id)
    }

    /// True if the member is another voter that has answered within an election timeout.
    fn may_take_over(&self, id: NodeId) -> bool {
        id != self.config.id && self.membership.is_voter(id) && self.is_reachable(id)
    }

    /// Ends a transfer that has not succeeded within an election timeout. If this member still leads, it
    /// accepts proposals again.
    pub(super) fn check_transfer(&mut self, out: &mut Effects<Self>) {
        if let Some(transfer) = self.transfer.take_if(|transfer| self.now >= transfer.deadline) {
            let why = ChangeRefusal::CannotLead(transfer.transferee);
            self.refuse(transfer.ticket, Refusal::Change(why), out);
        }
    }

    /// Ends the transfer when another member leads.
    pub(super) fn end_transfer(&mut self, out: &mut Effects<Self>) {
        let Some(leader) = self.leader.filter(|leader| *leader != self.config.id) else { return };
        let Some(LeadershipTransfer { ticket, transferee, any, .. }) = self.transfer.take() else { return };
        if any || leader == transferee {
            // Early: the new leader has sent a message, so a quorum has promised its ballot.
            out.event_early(LogEvent::Done { ticket });
        } else {
            self.refuse(ticket, Refusal::LeadershipLost, out);
        }
    }
}

/// Transferee side.
impl MultiPaxos {
    pub(super) fn on_take_over(&mut self, from: NodeId, ballot: Ballot, out: &mut Effects<Self>) {
        if ballot != self.hard.ballot || self.leader != Some(from) || !self.may_campaign() {
            self.ignored += 1;
            return;
        }
        if let Some(ballot) = self.next_ballot().filter(|_| !self.is_disk_stalled()) {
            self.become_preparing(ballot, true, out);
        }
    }
}
