//! Fast leader election: selects the prospective leader.
//!
//! The election is only a hint. Nothing in it is durable, and only progress depends on it. Two members may
//! both believe that they were elected, and a member with an old history may be elected. Discovery handles
//! both cases.
//!
//! Each attempt is a *round*. Members that are looking send their votes. A vote for a newer history, or for a
//! larger id if they are equal, replaces the receiver's own. The candidate counts the votes. When a quorum
//! votes for it in its round, it leads and tells all others.

use super::message::{Message, Notification, State, Vote};
use super::record::Zxid;
use super::state::{Follower, Phase, ServerState};
use super::{NUMBER_MAX, Zab};
use crate::contract::Effects;
use crate::log::Refusal;
use crate::types::NodeId;

/// Role transitions.
impl Zab {
    /// Looks for a leader in a new round.
    pub(super) fn become_looking(&mut self, out: &mut Effects<Self>) {
        self.stop(out);
        self.election.hopeful = true;
        self.begin_round(self.election.round + 1, None, out);
    }

    /// Stops leading or following.
    pub(super) fn stop(&mut self, out: &mut Effects<Self>) {
        if let ServerState::Leading(mut leader) = core::mem::replace(&mut self.state, ServerState::Looking) {
            leader.refuse_reads(out);
            if let Some(ticket) = leader.change {
                // The change may still take effect.
                self.refuse(ticket, Refusal::LeadershipLost, out);
            }
        }
        self.forwarding.refuse(out);
        self.leader = None;
        self.election.heard.clear();
        self.election.votes.clear();
        self.draw_election_wait();
    }

    /// Joins `round`. `drawn_by` is the vote of another member, if that started the round. Its vote wins
    /// ties: the id decides only between members that started a round independently.
    fn begin_round(&mut self, round: u64, drawn_by: Option<Vote>, out: &mut Effects<Self>) {
        self.election.round = round.min(NUMBER_MAX);
        self.election.votes.clear();
        self.election.answered.clear();
        self.draw_election_wait();
        self.election.vote = self.better_vote(drawn_by);
        self.tell_vote(None, out);
        self.maybe_elected(out);
    }

    /// Sends a new vote.
    ///
    /// A vote for itself and a changed vote go to all members. A first vote for another member goes only to
    /// that candidate, who counts the votes; the others receive it with the next repetition.
    fn tell_vote(&mut self, had: Option<Vote>, out: &mut Effects<Self>) {
        match self.election.vote {
            Some(vote) if had.is_none() && vote.id != self.config.id => {
                self.repeat_at = self.now + self.config.timing.heartbeat;
                self.send_notification(vote.id, out);
            }
            _ => self.repeat_notifications(out),
        }
    }

    /// Chooses between the other vote and one for this member. The other vote wins if its history is at least
    /// as new as this one's, or if this member should not lead.
    fn better_vote(&mut self, other: Option<Vote>) -> Option<Vote> {
        let own = self.own_vote();
        let other = other.filter(|vote| vote.id != own.id || self.may_lead());
        if other.is_some_and(|vote| (vote.epoch, vote.zxid) >= (own.epoch, own.zxid)) || !self.may_lead() {
            return other;
        }
        // If this candidacy fails, the member must hear from a quorum before it tries again.
        self.election.hopeful = false;
        Some(own)
    }

    /// True if the member may vote for itself.
    ///
    /// A member that does not hear from a quorum would only keep others from voting for one that can lead
    /// (the quorum-loss and constrained-election scenarios of *OmniPaxos*).
    fn may_lead(&self) -> bool {
        self.is_participant()
            && !self.storage_full
            && !self.is_disk_stalled()
            && (self.election.hopeful || self.hears_quorum())
    }

    fn hears_quorum(&self) -> bool {
        let heard = &self.election.heard;
        self.membership.current().has_quorum(|id| id == self.config.id || heard.contains(&id))
    }

    pub(super) fn own_vote(&self) -> Vote {
        Vote { epoch: self.epochs.current, zxid: Zxid::last_of(&self.history), id: self.config.id }
    }

    /// Handles a round that ended without a leader. A member that hears from a quorum starts the next round.
    /// The others wait for one that does, and vote for nobody in the meantime.
    pub(super) fn on_round_failed(&mut self, out: &mut Effects<Self>) {
        if self.may_lead() {
            self.begin_round(self.election.round + 1, None, out);
        } else {
            self.draw_election_wait();
            self.election.vote = None;
            self.repeat_notifications(out);
        }
        self.election.heard.clear();
    }

    fn maybe_elected(&mut self, out: &mut Effects<Self>) {
        let own = self.config.id;
        let looking = matches!(self.state, ServerState::Looking);
        if !looking || self.election.vote.is_none_or(|vote| vote.id != own) {
            return;
        }
        let for_me = |id| {
            let vote = self.election.votes.iter().find(|(voter, _)| *voter == id).and_then(|(_, vote)| *vote);
            id == own || vote.is_some_and(|vote| vote.id == own)
        };
        if self.membership.current().has_quorum(for_me) {
            self.become_leading(out);
        }
    }
}

/// Notifications.
impl Zab {
    pub(super) fn repeat_notifications(&mut self, out: &mut Effects<Self>) {
        self.repeat_at = self.now + self.config.timing.heartbeat;
        self.election.answered.clear();
        self.peers.iter().for_each(|id| self.send_notification(*id, out));
    }

    /// Tells this member's vote to one that is behind, at most once between two repetitions.
    ///
    /// If rounds change faster than messages arrive, each answer is outdated and causes another one. Without
    /// the limit no notification would ever end, and their number would grow.
    fn answer_notification(&mut self, to: NodeId, out: &mut Effects<Self>) {
        if !self.election.answered.contains(&to) {
            self.election.answered.push(to);
            self.send_notification(to, out);
        }
    }

    pub(super) fn send_notification(&self, to: NodeId, out: &mut Effects<Self>) {
        let (state, vote) = match self.state {
            ServerState::Looking => (State::Looking, self.election.vote),
            ServerState::Following(_) => {
                let follow = |id| Vote { id, ..self.own_vote() };
                (State::Following, self.leader.map(follow))
            }
            ServerState::Leading(_) => (State::Leading, Some(self.own_vote())),
        };
        // Early: it promises nothing, and a member that relies on it verifies it.
        out.send_early(to, Message::Notification(Notification { round: self.election.round, state, vote }));
    }

    pub(super) fn on_notification(&mut self, from: NodeId, other: Notification, out: &mut Effects<Self>) {
        match (&self.state, other.state) {
            (ServerState::Looking, _) => {
                if !self.election.heard.contains(&from) {
                    self.election.heard.push(from);
                }
                match other.state {
                    State::Looking => self.on_vote(from, other, out),
                    State::Leading => self.become_following(from, other.round, out),
                    State::Following => self.on_following(other, out),
                }
            }
            (ServerState::Leading(_), State::Looking) if self.is_transferee(from, &other) => {
                self.step_down_for(other.vote.map(|vote| vote.id), other.round, out);
            }
            // Answer a member that is looking with the current state. If the member's own leader is looking
            // in a later round, it no longer leads.
            (ServerState::Following(_), State::Looking | State::Following)
                if self.leader == Some(from) && other.round > self.election.round =>
            {
                self.stop(out);
                self.election.hopeful = true;
                self.election.heard.push(from);
                match other.state {
                    State::Looking => self.on_vote(from, other, out),
                    _ => self.begin_round(self.election.round + 1, None, out),
                }
            }
            // A follower's own timeout is longer than one election timeout. But if another member's has
            // expired, and the leader has been silent for an election timeout, there is no reason to stay.
            (ServerState::Following(_), State::Looking) if self.leader_is_silent() => {
                self.stop(out);
                self.election.hopeful = true;
                self.on_vote(from, other, out);
            }
            (_, State::Looking) => self.send_notification(from, out),
            // The sender may follow another leader. Discovery and the election timer resolve that.
            (_, State::Following | State::Leading) => {}
        }
    }

    /// True if the leader was silent for an election timeout, or the connection to it is lost.
    fn leader_is_silent(&self) -> bool {
        self.now + self.election_timer.wait >= self.election_timer.deadline + self.config.timing.election
    }

    fn on_vote(&mut self, from: NodeId, mut other: Notification, out: &mut Effects<Self>) {
        // This member would not follow a removed one. Its vote could still elect it in every round, and so
        // keep members that lag away from the real leader.
        other.vote.take_if(|vote| self.membership.excludes(vote.id));
        if other.round < self.election.round {
            return self.answer_notification(from, out);
        }
        if other.round > self.election.round {
            self.begin_round(other.round, other.vote, out);
        } else if self.election.vote.is_none() || other.vote > self.election.vote {
            let had = self.election.vote;
            self.election.vote = if had.is_none() { self.better_vote(other.vote) } else { other.vote };
            if self.election.vote != had {
                self.tell_vote(had, out);
            }
        } else if other.vote < self.election.vote {
            self.answer_notification(from, out);
        }
        self.election.votes.retain(|(id, _)| *id != from);
        self.election.votes.push((from, other.vote));
        self.maybe_elected(out);
    }

    /// Handles a notification from a member that follows a leader.
    ///
    /// If that leader were reachable, it would answer itself. If it was this member, in a forgotten
    /// incarnation or round, the followers must be told to look for a new one.
    fn on_following(&mut self, other: Notification, out: &mut Effects<Self>) {
        if other.round >= self.election.round && other.vote.is_some_and(|vote| vote.id == self.config.id) {
            self.begin_round(other.round + 1, None, out);
        }
    }

    fn become_following(&mut self, leader: NodeId, round: u64, out: &mut Effects<Self>) {
        self.stop(out);
        self.election.round = round;
        self.state = ServerState::Following(Follower::new(Phase::Discovery));
        self.leader = Some(leader);
        self.send_follower_info(out);
    }
}
