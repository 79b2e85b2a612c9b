//! Leadership transfer (dissertation, section 3.10). The leader accepts no more commands, waits until the
//! transferee has the complete log, and asks it to campaign at once.
//!
//! This is safe, because the transferee must win an ordinary election. The only difference is that voters
//! ignore leader stickiness: the vote request says that the leader asked for it. Such a request may
//! arrive late, after the leader has given up waiting, and can still lead to an election. So a leader that
//! ever started a transfer serves no reads under a lease in that term.

use super::message::Message;
use super::record::Term;
use super::{Raft, State};
use crate::contract::Effects;
use crate::log::{ChangeRefusal, LogEvent, Refusal, Ticket};
use crate::membership::Peers;
use crate::types::{NodeId, Time};

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LeadershipTransfer {
    pub(super) ticket: Ticket,
    pub(super) transferee: NodeId,
    /// True if the request named no transferee.
    pub(super) any: bool,
    /// True if the transferee was asked to campaign.
    pub(super) asked: bool,
    /// Time at which the transfer is abandoned.
    pub(super) deadline: Time,
}

/// Leader side.
impl Raft {
    pub(super) fn on_transfer(&mut self, ticket: Ticket, to: Option<NodeId>, out: &mut Effects<Self>) {
        if !self.is_leader() {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        }
        if self.transfer.is_some() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        if to == Some(self.config.id) {
            // Early: it reports what this incarnation knows.
            return out.event_early(LogEvent::Done { ticket });
        }
        let own = self.config.id;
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
                self.void_lease();
                self.maybe_hand_over(out);
            }
        }
    }

    /// Asks the transferee to campaign once it has the complete log.
    pub(super) fn maybe_hand_over(&mut self, out: &mut Effects<Self>) {
        let Some(LeadershipTransfer { transferee, asked: false, .. }) = self.transfer else { return };
        let has_all = self.peer(transferee).is_some_and(|peer| peer.matched == self.log.last());
        if has_all {
            self.send_timeout_now(transferee, out);
            self.transfer.iter_mut().for_each(|transfer| transfer.asked = true);
        }
    }

    /// Repeats the request with every heartbeat, because it may have been lost.
    pub(super) fn repeat_hand_over(&mut self, out: &mut Effects<Self>) {
        if let Some(transfer) = &mut self.transfer {
            transfer.asked = false;
            self.maybe_hand_over(out);
        }
    }

    pub(super) fn send_timeout_now(&mut self, transferee: NodeId, out: &mut Effects<Self>) {
        self.void_lease();
        // Early: the request promises nothing.
        out.send_early(transferee, Message::TimeoutNow { term: self.hard.term });
    }

    /// Returns the reachable voter whose log is most complete, if any.
    pub(super) fn best_transferee(&self) -> Option<NodeId> {
        let able = self.progress().iter().filter(|peer| self.may_take_over(peer.id));
        // Ties go to the lowest id.
        able.max_by_key(|peer| (peer.matched, core::cmp::Reverse(peer.id))).map(|peer| peer.id)
    }

    fn may_take_over(&self, id: NodeId) -> bool {
        id != self.config.id
            && self.membership.current().voters().any(|voter| voter == id)
            && self.is_reachable(id)
    }

    /// Ends the transfer when another server leads, or when the deadline has passed.
    pub(super) fn end_transfer(&mut self, out: &mut Effects<Self>) {
        let Some(transfer) = self.transfer.take() else { return };
        let LeadershipTransfer { ticket, transferee, any, .. } = transfer;
        match self.leader {
            // Early: it reports what this incarnation has seen.
            Some(leader) if leader != self.config.id && (any || leader == transferee) => {
                out.event_early(LogEvent::Done { ticket });
            }
            Some(leader) if leader != self.config.id => self.refuse(ticket, Refusal::LeadershipLost, out),
            _ => self.refuse(ticket, Refusal::Change(ChangeRefusal::CannotLead(transferee)), out),
        }
    }

    pub(super) fn check_transfer(&mut self, out: &mut Effects<Self>) {
        if self.transfer.is_some_and(|transfer| self.now >= transfer.deadline) {
            self.end_transfer(out);
        }
    }
}

/// Transferee side.
impl Raft {
    /// Campaigns without a pre-vote: voters that stick to the leader would refuse that.
    pub(super) fn on_timeout_now(&mut self, from: NodeId, term: Term, out: &mut Effects<Self>) {
        let following = matches!(self.state, State::Follower) && self.leader == Some(from);
        if following && term == self.hard.term && self.may_campaign() && !self.is_disk_stalled() {
            self.become_candidate(true, out);
        }
    }
}
