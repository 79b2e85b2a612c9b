//! Leadership transfer: a view change to the transferee's next view, which the primary itself requests.

use super::Viewstamped;
use super::message::Message;
use super::progress::Sending;
use super::record::ViewNumber;
use crate::contract::Effects;
use crate::log::{ChangeRefusal, LogEvent, Refusal, Ticket};
use crate::types::{NodeId, Time};

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct LeadershipTransfer {
    ticket: Ticket,
    pub(super) transferee: NodeId,
    /// True if the caller accepts any new primary.
    any: bool,
    /// Time at which the transfer fails.
    pub(super) deadline: Time,
}

impl Viewstamped {
    pub(super) fn on_transfer(&mut self, ticket: Ticket, to: Option<NodeId>, out: &mut Effects<Self>) {
        if !self.is_primary() {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        }
        if let Some(unknown) = to.filter(|to| self.epochs.current.part(*to).is_none()) {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::Unknown(unknown)), out);
        }
        if self.transfer.is_some() || self.change.is_some() || self.epochs.is_changing() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        if to == Some(self.config.id) {
            // Early: it promises nothing.
            return out.event_early(LogEvent::Done { ticket });
        }
        // Only a replica with the complete log, except for messages in flight, can take over at once.
        let election = self.config.timing.election;
        let able = self.progress.iter().filter(|peer| {
            peer.sending == Sending::Pipeline
                && self.epochs.current.is_replica(peer.id)
                && self.now < peer.heard + election
                && to.is_none_or(|to| to == peer.id)
        });
        let Some(best) = able.max_by_key(|peer| (peer.matched, core::cmp::Reverse(peer.id))) else {
            let why = ChangeRefusal::CannotLead(to.unwrap_or(self.config.id));
            return self.refuse(ticket, Refusal::Change(why), out);
        };
        let transferee = best.id;
        // This view comes before the primary's own next one, so a late request cannot break the lease there.
        let view = self.epochs.current.next_view_of(transferee, self.views.view);
        let any = to.is_none();
        let deadline = self.now + election;
        self.transfer = Some(LeadershipTransfer { ticket, transferee, any, deadline });
        self.void_lease();
        // Early: the view change is as safe as any other, whoever requested it.
        out.send_early(transferee, Message::TakeOver { view });
    }

    pub(super) fn on_take_over(&mut self, from: NodeId, view: ViewNumber, out: &mut Effects<Self>) {
        let mine = self.epochs.current.primary(view) == Some(self.config.id);
        let its_own = self.is_normal() && self.epochs.current.primary(self.views.view) == Some(from);
        // The last primary of the previous epoch may request the first view of this one.
        let first = self.views.view.is_before_first();
        if !mine || !its_own && !first {
            self.ignored += 1;
            return;
        }
        if view > self.views.view && self.may_campaign() && !self.is_disk_stalled() {
            self.start_view_change(view, Some(self.views.view), out);
        }
    }

    /// Ends the transfer when there is a new primary: the transferee or another replica.
    pub(super) fn on_new_leader(&mut self, leader: NodeId, out: &mut Effects<Self>) {
        let Some(LeadershipTransfer { ticket, transferee, any, .. }) = self.transfer.take() else { return };
        if any || leader == transferee {
            // Early: it reports what was seen, and promises nothing.
            out.event_early(LogEvent::Done { ticket });
        } else {
            self.refuse(ticket, Refusal::LeadershipLost, out);
        }
    }

    /// Ends a transfer whose deadline has passed.
    pub(super) fn check_transfer(&mut self, out: &mut Effects<Self>) {
        let Some(LeadershipTransfer { ticket, transferee, deadline, .. }) = self.transfer else { return };
        if self.now < deadline {
            return;
        }
        self.transfer = None;
        let why = match self.is_primary() {
            true => Refusal::Change(ChangeRefusal::CannotLead(transferee)),
            false => Refusal::LeadershipLost,
        };
        self.refuse(ticket, why, out);
    }
}
