//! Membership changes without downtime.
//!
//! As in ZooKeeper 3.5 (Shraer, Reed, Malkhi and Junqueira, USENIX ATC'12), a change is a proposal that needs
//! a quorum of the old *and* of the new members. It takes effect as a joint configuration as soon as it is in
//! the history, committed or not. ZooKeeper activates the new configuration with the COMMIT. Here a second
//! proposal does that, so that the history alone determines the members, also for a member that missed the
//! COMMIT.
//!
//! # Why it is safe
//!
//! The quorums of consecutive configurations intersect, and a change begins only when the last one is
//! complete and committed. A prospective leader uses the last configuration in the newest history of its
//! quorum, not in its own. If that history contains another configuration, the leader also needs promises
//! from a quorum of that one. So it meets a member that has the next change, if one was committed, then the
//! one after that, and so on.
//!
//! A change of observers affects no quorum, and is one proposal.

use super::Zab;
use super::learner::Learner;
use super::state::{Leader, Phase, ServerState};
use crate::contract::Effects;
use crate::log::{ChangeRefusal, Entry, Index, LogEvent, MembershipChange, Payload, Refusal, Ticket};
use crate::membership::{Configuration, Peers, Plan};
use crate::types::NodeId;
use crate::wire::Wire;
use alloc::vec::Vec;

impl Zab {
    pub(super) fn on_change(&mut self, ticket: Ticket, change: MembershipChange, out: &mut Effects<Self>) {
        if let Some(why) = Refusal::of_disk(self.epochs.uncertain, self.storage_full) {
            return self.refuse(ticket, why, out);
        }
        let ServerState::Leading(Leader { phase: Phase::Broadcast, change: asked, .. }) = &self.state else {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader_known() }, out);
        };
        let current = self.membership.current();
        let under_way = current.is_joint() || self.membership.current_index() > self.history.committed();
        if asked.is_some() || self.transfer.is_some() || under_way {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        let plan = self.membership.current().plan(change, self.config.limits.members_max, self);
        match plan {
            Plan::Append(next) => {
                if let ServerState::Leading(leader) = &mut self.state {
                    leader.change = Some(ticket);
                }
                self.propose_configuration(&next, out);
            }
            // Early: it reports a fact that does not depend on records.
            Plan::Nothing => out.event_early(LogEvent::Done { ticket }),
            Plan::Refuse(why) => self.refuse(ticket, Refusal::Change(why), out),
        }
    }

    /// Takes the next step of a change when the last one is committed.
    pub(super) fn maybe_advance_change(&mut self, out: &mut Effects<Self>) {
        let ServerState::Leading(leader) = &mut self.state else { return };
        let current = self.membership.current();
        if leader.phase != Phase::Broadcast || self.membership.current_index() > self.history.committed() {
            return;
        }
        if current.is_joint() {
            let next = current.settled();
            return self.propose_configuration(&next, out);
        }
        if let Some(ticket) = leader.change.take() {
            // Early: it depends on what a quorum has stored.
            out.event_early(LogEvent::Done { ticket });
        }
        if current.part(self.config.id).is_none() {
            // It has committed its own removal.
            let transferee = self.best_transferee();
            return self.step_down_for(transferee, self.election.round + 1, out);
        }
        let ready: Vec<NodeId> = current.to_promote().filter(|id| self.is_caught_up(*id)).collect();
        if ready.is_empty() || self.transfer.is_some() || self.storage_full {
            return;
        }
        if let Plan::Append(next) = current.plan_voters(current.voters().chain(ready).collect(), self) {
            self.propose_configuration(&next, out);
        }
    }

    fn propose_configuration(&mut self, next: &Configuration, out: &mut Effects<Self>) {
        let payload = Payload::Membership(next.to_bytes());
        self.append(Entry { epoch: self.epochs.accepted, payload }.into(), out);
        self.replicate_all(out);
    }
}

/// The configuration in effect.
impl Zab {
    /// True if the member counts in quorums and may lead.
    pub(super) fn is_participant(&self) -> bool {
        !self.epochs.uncertain && !self.has_forgotten() && self.membership.current().is_voter(self.config.id)
    }

    /// True if this member may have made promises or acknowledgements under its id that its disk does not
    /// contain. Either records are lost, or the disk was created for a joining member but the id belongs to a
    /// founder.
    pub(super) fn has_forgotten(&self) -> bool {
        self.epochs.repairing || self.may_have_promised()
    }

    /// True if what this member has forgotten may include a promise.
    pub(super) fn may_have_promised(&self) -> bool {
        self.epochs.uncertain || self.epochs.joined && self.config.members.contains(&self.config.id)
    }

    /// Adopts the configuration in an entry that was appended at `index`, if it contains one.
    pub(super) fn note_membership(&mut self, entry: &Entry, index: Index) {
        if let Payload::Membership(bytes) = &entry.payload
            && let Ok(configuration) = Configuration::from_bytes(bytes.clone())
        {
            self.membership.push(index, configuration);
            self.members_changed = true;
        }
    }

    /// Updates the list of peers after a membership change, and notifies the host.
    pub(super) fn sync_learners(&mut self, out: &mut Effects<Self>) {
        self.members_changed = false;
        let mut everybody = self.membership.everybody();
        everybody.retain(|id| *id != self.config.id);
        let known = core::mem::replace(&mut self.peers, everybody);
        if let ServerState::Leading(leader) = &mut self.state {
            leader.learners.retain(|learner| self.peers.contains(&learner.id));
            for id in self.peers.iter().filter(|id| !known.contains(id)) {
                let place = leader.learners.partition_point(|learner| learner.id < *id);
                leader.learners.insert(place, Learner::new(*id, self.now));
            }
            self.peers
                .iter()
                .filter(|id| !known.contains(id))
                .for_each(|id| self.send_notification(*id, out));
        }
        // Early: it reports what this incarnation knows, which may be reverted anyway.
        out.event_early(LogEvent::Members { members: self.membership.current().members().to_vec() });
    }
}

impl Peers for Zab {
    /// True if the member follows and has answered within an election timeout.
    fn is_reachable(&self, id: NodeId) -> bool {
        let election = self.config.timing.election;
        let answers = |learner: &Learner| {
            let is_heard = learner.answered && self.now < learner.heard + election;
            is_heard && learner.promised.is_some() && !learner.observer
        };
        id == self.config.id || self.learner(id).is_some_and(answers)
    }

    /// True if the member has everything that was committed at the last PING.
    fn is_caught_up(&self, id: NodeId) -> bool {
        let least = self.commit_pinged.max(self.membership.current_index());
        self.is_reachable(id) && self.learner(id).is_some_and(|learner| learner.matched >= least)
    }
}
