//! Membership changes without downtime: joint consensus (dissertation, section 4.3), learners (4.2.1), and
//! the conditions under which a leader begins a change.
//!
//! # Why it is safe
//!
//! Two leaders in one term, or a leader without all committed entries, would need two quorums without a
//! common member. Leaders and candidates use the last configuration in their logs.
//!
//! - A change of voters goes through a joint configuration. Its quorums are majorities of the old *and* of
//!   the new voters, so the quorums of consecutive configurations always intersect.
//! - The next step begins only when the previous one is committed. So two configurations that are not
//!   consecutive can never both be the last one in the log of an electable server.
//! - A leader begins no change before an entry of its own term is committed. Otherwise an earlier leader's
//!   change that it does not know might still become committed (the bug of single-server changes, raft-dev
//!   2015).
//!
//! A change of learners affects no quorum and is one entry.
//!
//! # Single-server changes
//!
//! A change of one voter could be one entry (section 4.1). It takes the same two steps as all others: such
//! changes are rare, and one rule is easier to get right than two.

use super::record::Term;
use super::state::Leader;
use super::{Raft, State};
use crate::contract::Effects;
use crate::log::{ChangeRefusal, LogEvent, MembershipChange, Payload, Refusal, Ticket};
use crate::membership::{Configuration, Peers, Plan};
use crate::types::NodeId;
use crate::wire::Wire;

impl Raft {
    pub(super) fn on_change(&mut self, ticket: Ticket, change: MembershipChange, out: &mut Effects<Self>) {
        if let Some(why) = Refusal::of_disk(self.hard.uncertain, self.storage_full) {
            return self.refuse(ticket, why, out);
        }
        let State::Leader(leader) = &self.state else {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        };
        if leader.change.is_some() || self.transfer.is_some() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        if !self.own_term_committed() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::NotYet), out);
        }
        if self.is_change_under_way() {
            return self.refuse(ticket, Refusal::Change(ChangeRefusal::InProgress), out);
        }
        let plan = self.membership.current().plan(change, self.config.limits.members_max, self);
        match plan {
            Plan::Append(next) => {
                if let State::Leader(leader) = &mut self.state {
                    leader.change = Some(ticket);
                }
                self.append_configuration(&next, out);
            }
            // Early: it reports what is committed.
            Plan::Nothing => out.event_early(LogEvent::Done { ticket }),
            Plan::Refuse(why) => self.refuse(ticket, Refusal::Change(why), out),
        }
    }

    /// Continues a change whose last step is committed: from a joint configuration to the new one, or from a
    /// learner that has caught up to a voter.
    ///
    /// Every leader does so, whether it received the request or found the change in its log.
    pub(super) fn maybe_advance_change(&mut self, out: &mut Effects<Self>) {
        let own_term_committed = self.own_term_committed();
        let State::Leader(leader) = &mut self.state else { return };
        if !own_term_committed || self.membership.current_index() > self.log.committed() {
            return;
        }
        let current = self.membership.current();
        if current.is_joint() {
            let next = current.settled();
            return self.append_configuration(&next, out);
        }
        if let Some(ticket) = leader.change.take() {
            // Early: it reports what is committed.
            out.event_early(LogEvent::Done { ticket });
        }
        if current.part(self.config.id).is_none() {
            return self.leave(out);
        }
        if current.to_promote().any(|id| self.is_caught_up(id)) && self.transfer.is_none() {
            self.promote_learners(out);
        }
    }

    /// Makes voters of the learners that have caught up and wait for it.
    fn promote_learners(&mut self, out: &mut Effects<Self>) {
        let current = self.membership.current();
        let ready = current.to_promote().filter(|id| self.is_caught_up(*id));
        if let Plan::Append(next) = current.plan_voters(current.voters().chain(ready).collect(), self) {
            self.append_configuration(&next, out);
        }
    }

    /// Steps down after committing a change that removes this leader. Until then it was needed, and did not
    /// count itself (section 4.2.2). The best candidate is asked to campaign at once.
    fn leave(&mut self, out: &mut Effects<Self>) {
        if let Some(transferee) = self.best_transferee() {
            self.send_timeout_now(transferee, out);
        }
        self.become_follower(self.hard.term, None, out);
    }

    fn append_configuration(&mut self, next: &Configuration, out: &mut Effects<Self>) {
        self.append_as_leader([Payload::Membership(next.to_bytes())].into_iter(), out);
    }

    /// True if the configuration in effect is joint or uncommitted.
    fn is_change_under_way(&self) -> bool {
        self.membership.current().is_joint() || self.membership.current_index() > self.log.committed()
    }

    /// True if an entry of this term is committed. Only then does a leader know all earlier committed
    /// entries.
    pub(super) fn own_term_committed(&self) -> bool {
        self.hard.term > Term(0) && self.log.epoch_at(self.log.committed()) == Some(self.hard.term)
    }

    /// Handles a change of the configuration in effect.
    pub(super) fn note_membership(&mut self) {
        self.members_changed = true;
        self.sync_progress();
    }
}

impl Leader {
    /// Reports the outcome of a change as unknown after a loss of leadership: another leader may complete it.
    pub(super) fn abandon_change(&mut self, out: &mut Effects<Raft>) {
        if let Some(ticket) = self.change.take() {
            // Held, unlike other refusals: the entry may have been recorded in this step.
            out.event(LogEvent::Refused { ticket, why: Refusal::LeadershipLost });
        }
    }
}

impl Peers for Raft {
    /// True if the peer keeps up with the leader's log, and has the configuration in effect.
    fn is_caught_up(&self, id: NodeId) -> bool {
        let now = self.now;
        let election = self.config.timing.election;
        self.is_reachable(id)
            && self.peer(id).is_some_and(|peer| {
                peer.pace.keeps_up(now, election) && peer.matched >= self.membership.current_index()
            })
    }

    /// True if the peer answered within the last election timeout.
    fn is_reachable(&self, id: NodeId) -> bool {
        let now = self.now;
        let election = self.config.timing.election;
        id == self.config.id || self.peer(id).is_some_and(|peer| peer.answered && now < peer.heard + election)
    }
}
