//! Leadership transfer: the leader accepts no more commands, waits until the transferee has the complete
//! history, and asks it to become a candidate. The leader then steps down and votes for it.
//!
//! This is safe, because the transferee goes through an ordinary election and discovery. It does not reduce
//! availability, because the leader continues until the transferee has answered. The followers see that their
//! own leader votes for the transferee, and so leave it at once.

use super::Zab;
use super::message::{Message, Notification, Vote};
use super::state::{Leader, Phase, ServerState};
use crate::contract::Effects;
use crate::log::{ChangeRefusal, Epoch, LogEvent, Refusal, Ticket};
use crate::membership::Peers;
use crate::types::{NodeId, Time};

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LeadershipTransfer {
    ticket: Ticket,
    pub(super) transferee: NodeId,
    /// True if the request named no transferee.
    any: bool,
    /// True if the transferee was asked to become a candidate.
    asked: bool,
    /// Time at which the transfer is abandoned.
    pub(super) deadline: Time,
}

/// Leader side.
impl Zab {
    pub(super) fn on_transfer(&mut self, ticket: Ticket, to: Option<NodeId>, out: &mut Effects<Self>) {
        let own = self.config.id;
        if self.leading() != Some(Phase::Broadcast) {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader_known() }, out);
        }
        if self.transfer.is_some() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        if to == Some(own) {
            // Early: it reports what this incarnation knows.
            return out.event_early(LogEvent::Done { ticket });
        }
        let transferee = match to {
            None => self.best_transferee().ok_or(ChangeRefusal::CannotLead(own)),
            Some(id) if self.membership.current().part(id).is_none() => Err(ChangeRefusal::Unknown(id)),
            Some(id) if self.may_take_over(id) => Ok(id),
            Some(id) => Err(ChangeRefusal::CannotLead(id)),
        };
        match transferee {
            Err(why) => self.refuse(ticket, Refusal::Change(why), out),
            Ok(transferee) => {
                let deadline = self.now + self.config.timing.election;
                let any = to.is_none();
                let asked = false;
                self.transfer = Some(LeadershipTransfer { ticket, transferee, any, asked, deadline });
                self.maybe_hand_over(out);
            }
        }
    }

    /// Asks the transferee to become a candidate once it has the complete history.
    pub(super) fn maybe_hand_over(&mut self, out: &mut Effects<Self>) {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| !transfer.asked) else { return };
        let ServerState::Leading(leader) = &self.state else { return };
        let Leader { phase: Phase::Broadcast, epoch: Some(epoch), .. } = *leader else { return };
        let last = self.history.last();
        if leader.learner(transfer.transferee).is_some_and(|learner| learner.matched == last) {
            transfer.asked = true;
            // Early: the request promises nothing.
            out.send_early(transfer.transferee, Message::TakeOver { epoch });
        }
    }

    /// Repeats the request with every PING, because it may have been lost.
    pub(super) fn repeat_hand_over(&mut self, out: &mut Effects<Self>) {
        if let Some(transfer) = &mut self.transfer {
            transfer.asked = false;
            self.maybe_hand_over(out);
        }
    }

    /// True if this is the transferee's answer to [`Message::TakeOver`].
    pub(super) fn is_transferee(&self, from: NodeId, other: &Notification) -> bool {
        self.transfer.is_some_and(|transfer| transfer.asked && transfer.transferee == from)
            && other.vote.is_some_and(|vote| vote.id == from)
            && other.round > self.election.round
    }

    /// Steps down, and votes for `successor` in `round`.
    pub(super) fn step_down_for(&mut self, successor: Option<NodeId>, round: u64, out: &mut Effects<Self>) {
        let own = self.own_vote();
        self.stop(out);
        self.election.round = round.min(super::NUMBER_MAX);
        self.election.vote = successor.map(|id| Vote { id, ..own });
        self.repeat_notifications(out);
    }

    /// Returns the reachable voter whose history is most complete, if any.
    pub(super) fn best_transferee(&self) -> Option<NodeId> {
        let able = self.learners().iter().filter(|learner| self.may_take_over(learner.id));
        // Ties go to the lowest id.
        able.max_by_key(|learner| (learner.matched, core::cmp::Reverse(learner.id))).map(|learner| learner.id)
    }

    fn may_take_over(&self, id: NodeId) -> bool {
        id != self.config.id
            && self.membership.current().voters().any(|voter| voter == id)
            && self.is_reachable(id)
    }

    /// Ends the transfer when another member leads.
    pub(super) fn maybe_end_transfer(&mut self, out: &mut Effects<Self>) {
        let Some(leader) = self.leader_known().filter(|leader| *leader != self.config.id) else { return };
        let Some(LeadershipTransfer { ticket, transferee, any, .. }) = self.transfer.take() else { return };
        if any || leader == transferee {
            // Early: it reports what this incarnation has seen.
            out.event_early(LogEvent::Done { ticket });
        } else {
            self.refuse(ticket, Refusal::LeadershipLost, out);
        }
    }

    /// Ends a transfer whose deadline has passed.
    pub(super) fn check_transfer(&mut self, out: &mut Effects<Self>) {
        if let Some(transfer) = self.transfer.take_if(|transfer| self.now >= transfer.deadline) {
            let why = ChangeRefusal::CannotLead(transfer.transferee);
            self.refuse(transfer.ticket, Refusal::Change(why), out);
        }
    }
}

/// Transferee side.
impl Zab {
    pub(super) fn on_take_over(&mut self, from: NodeId, epoch: Epoch, out: &mut Effects<Self>) {
        if self.follows(from, epoch) && self.following() == Some(Phase::Broadcast) {
            self.become_looking(out);
        }
    }
}
