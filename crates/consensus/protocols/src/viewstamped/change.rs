//! Membership changes without downtime (section 7): the primary's part.
//!
//! A change of the replicas is the last command of its epoch. The primary gives it an op-number like any
//! other, and accepts no further commands. It is committed when a quorum of the current replicas *and* a
//! quorum of the next epoch's replicas have stored it. So the new replicas have caught up before the old ones
//! stop. (In the paper they catch up afterwards.) `epoch.rs` handles the transition to the new epoch.
//!
//! A change of learners affects no quorum. It is an ordinary command, and the epoch continues.

use super::configuration::Configuration;
use super::progress::Progress;
use super::{Participation, Viewstamped};
use crate::contract::Effects;
use crate::log::{ChangeRefusal, Index, LogEvent, MembershipChange, Payload, Refusal, Ticket};
use crate::membership::{Peers, Plan};
use crate::types::NodeId;
use crate::wire::Wire;
use alloc::vec::Vec;

impl Viewstamped {
    pub(super) fn on_change(&mut self, ticket: Ticket, change: MembershipChange, out: &mut Effects<Self>) {
        if let Some(why) =
            Refusal::of_disk(self.participation == Participation::Abstaining, self.storage_full)
        {
            return self.refuse(ticket, why, out);
        }
        if !self.is_primary() {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        }
        if self.change.is_some() || self.transfer.is_some() || self.epochs.is_changing() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        if !self.is_established() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::NotYet), out);
        }
        let members = self.epochs.current.members();
        match members.plan(change, self.config.limits.members_max, self) {
            Plan::Append(planned) => {
                let next = self.epochs.current.followed_by(&planned);
                self.change = Some(ticket);
                self.prepare_configuration(&next, out);
            }
            // Early: it reports a fact that does not depend on records.
            Plan::Nothing => out.event_early(LogEvent::Done { ticket }),
            Plan::Refuse(why) => self.refuse(ticket, Refusal::Change(why), out),
        }
    }

    /// Promotes all learners that have caught up and were added to vote, in one change.
    pub(super) fn maybe_promote(&mut self, out: &mut Effects<Self>) {
        let idle = self.change.is_none() && self.transfer.is_none() && !self.epochs.is_changing();
        if !idle || self.storage_full || !self.is_established() {
            return;
        }
        let members = self.epochs.current.members();
        let ready: Vec<NodeId> = members.to_promote().filter(|id| self.is_caught_up(*id)).collect();
        if ready.is_empty() {
            return;
        }
        if let Plan::Append(planned) = members.plan_voters(members.voters().chain(ready).collect(), self) {
            let next = self.epochs.current.followed_by(&planned);
            self.prepare_configuration(&next, out);
        }
    }

    fn prepare_configuration(&mut self, next: &Configuration, out: &mut Effects<Self>) {
        self.prepare([Payload::Membership(next.to_bytes())].into_iter(), out);
    }

    /// Reports the completion of a change: the new members are in effect, have a primary, and no longer need
    /// this replica if it was replaced.
    pub(super) fn maybe_finish_change(&mut self, out: &mut Effects<Self>) {
        let is_let_go = !self.epochs.current.is_replica(self.config.id) && self.handover.is_none();
        if !self.epochs.is_changing()
            && (is_let_go || self.leader.is_some())
            && let Some(ticket) = self.change.take()
        {
            // Early: it depends on what quorums have stored.
            out.event_early(LogEvent::Done { ticket });
        }
    }

    /// Reports the outcome of an uncommitted change as unknown at the end of the view. It may still take
    /// effect.
    pub(super) fn abandon_change(&mut self, out: &mut Effects<Self>) {
        if self.epochs.is_changing()
            && let Some(ticket) = self.change.take()
        {
            // Held, unlike other refusals: the entry may have been recorded in this step.
            out.event(LogEvent::Refused { ticket, why: Refusal::LeadershipLost });
        }
    }

    /// Returns the largest value that a quorum of a configuration has reached, given this replica's `own`
    /// value and a function for the peers' values.
    pub(super) fn reached<T: Ord + Copy>(
        &self,
        configuration: &Configuration,
        own: T,
        value: impl Fn(&Progress) -> T,
    ) -> Option<T> {
        configuration.reached(|id| match id == self.config.id {
            true => Some(own),
            false => self.progress.iter().find(|peer| peer.id == id).map(&value),
        })
    }
}

impl Peers for Viewstamped {
    /// True if the peer has acknowledged entries in this view, and has answered within an election timeout.
    fn is_reachable(&self, id: NodeId) -> bool {
        let election = self.config.timing.election;
        let answers =
            |peer: &Progress| peer.answered && peer.matched > Index::ZERO && self.now < peer.heard + election;
        id == self.config.id || self.progress.iter().any(|peer| peer.id == id && answers(peer))
    }

    /// True if the peer has everything that was committed at the last heartbeat.
    fn is_caught_up(&self, id: NodeId) -> bool {
        let has = |peer: &Progress| peer.id == id && peer.matched >= self.commit_asked;
        self.is_reachable(id) && self.progress.iter().any(has)
    }
}
