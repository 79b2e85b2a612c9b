//! Elections: pre-vote, votes, check-quorum, and stepping down when the disk stalls.

use super::lease::LeaseState;
use super::message::{Message, RequestVote};
use super::record::Term;
use super::state::{Candidate, Leader};
use super::{Participation, Raft, State};
use crate::contract::Effects;
use crate::log::{Index, Payload};
use crate::reading::Rounds;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use core::time::Duration;

/// Times until which a server does not vote for another one than the current leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stickiness {
    /// Time of the last message from the current leader; `None` if the connection to it is lost.
    pub(super) contact: Option<Time>,
    /// Time until which a restarted voter grants no votes.
    pub(super) silent_until: Time,
    /// End of the promise to the current leader not to vote for another, if leases are enabled.
    pub(super) promised_until: Time,
}

/// Role transitions.
impl Raft {
    /// Starts a pre-vote: asks whether an election could be won, without disrupting the current leader
    /// (section 9.6).
    pub(super) fn become_pre_candidate(&mut self, out: &mut Effects<Self>) {
        self.draw_election_wait();
        self.election_timer.restart(self.now);
        if self.is_disk_stalled() {
            // It could not store a vote for itself. Let others lead, and try again later.
            return;
        }
        self.state = State::PreCandidate(Candidate::default());
        self.leave_leader(out);
        self.stickiness.contact = None;
        self.fetch = None;
        let term = self.hard.term.next();
        let request = self.vote_request(term, false);
        // Its own vote counts like the others', once all earlier records are durable.
        self.send_to_self(Message::PreVote { term, granted: true }, out);
        for peer in self.voting_peers() {
            // Early: the request promises nothing.
            out.send_early(peer, Message::RequestPreVote(request));
        }
    }

    /// Campaigns, after a pre-vote or at the leader's request (`transfer`).
    pub(super) fn become_candidate(&mut self, transfer: bool, out: &mut Effects<Self>) {
        let asked = matches!(self.state, State::PreCandidate(_));
        assert!(transfer || asked, "a campaign begins with a pre-vote");
        assert!(self.may_campaign(), "only a voter campaigns");
        if transfer {
            self.leave_leader(out);
            self.stickiness.contact = None;
        }
        self.state = State::Candidate(Candidate::default());
        self.fetch = None;
        self.hard.term = self.hard.term.next();
        self.hard.voted_for = Some(self.config.id);
        self.draw_election_wait();
        self.election_timer.restart(self.now);
        let term = self.hard.term;
        let request = self.vote_request(term, transfer);
        self.send_to_self(Message::Vote { term, granted: true }, out);
        for peer in self.voting_peers() {
            // Held until its vote for itself is durable. Otherwise it might crash, forget the term, campaign
            // in it again with a shorter log, and be elected by votes for the longer one.
            out.send(peer, Message::RequestVote(request));
        }
    }

    fn become_leader(&mut self, out: &mut Effects<Self>) {
        assert!(matches!(self.state, State::Candidate(_)), "only a candidate is elected");
        self.state = State::Leader(Leader {
            progress: Vec::new(),
            progress_stale: false,
            heartbeat_deadline: self.now + self.config.timing.heartbeat,
            quorum_deadline: self.now + self.config.timing.election,
            catch_up_wanted: false,
            change: None,
            reads: Rounds::default(),
            lease: LeaseState::default(),
        });
        self.leader = Some(self.config.id);
        self.stickiness.contact = None;
        self.end_transfer(out);
        self.sync_progress();
        // An entry of its own term, which will commit all earlier ones (section 3.6.2).
        self.append_as_leader([Payload::Noop].into_iter(), out);
    }

    /// Follows `leader`, if known, in `term`, which must not be below its own.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>, out: &mut Effects<Self>) {
        assert!(term >= self.hard.term, "a term never goes back");
        if term > self.hard.term {
            self.hard.term = term;
            self.hard.voted_for = None;
            self.stickiness.contact = None;
        }
        let followed = matches!(self.state, State::Follower);
        if !followed && let State::Leader(mut leading) = core::mem::replace(&mut self.state, State::Follower)
        {
            leading.refuse_reads(out);
            leading.abandon_change(out);
        }
        if self.leader != leader {
            self.leave_leader(out);
            self.leader = leader;
            if leader.is_some() {
                self.end_transfer(out);
            }
        }
        if !followed {
            self.stickiness.contact = None;
            self.draw_election_wait();
            self.election_timer.restart(self.now);
        }
    }

    /// Forgets the leader, and refuses the reads that were forwarded to it.
    fn leave_leader(&mut self, out: &mut Effects<Self>) {
        self.leader = None;
        self.forwarding.refuse(out);
    }

    /// Check-quorum: a leader that has not heard from a quorum for an election timeout steps down (section
    /// 6.2).
    ///
    /// Its clients can then turn to another server. Its messages no longer make voters stick to a leader that
    /// cannot commit.
    pub(super) fn check_quorum(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &self.state else { return };
        if self.now < leader.quorum_deadline {
            return;
        }
        let heard = self.reached(self.now, |peer| peer.heard).unwrap_or(Time::ZERO);
        let deadline = heard + self.config.timing.election;
        if self.now >= deadline {
            self.become_follower(self.hard.term, None, out);
        } else if let State::Leader(leader) = &mut self.state {
            leader.quorum_deadline = deadline;
        }
    }

    /// Handles [`LogRequest::PeerBusy`](crate::log::LogRequest::PeerBusy).
    pub(super) fn on_peer_busy(&mut self, id: NodeId) {
        if let State::Leader(leader) = &mut self.state {
            if let Some(peer) = leader.peer_mut(id) {
                peer.heard = self.now;
            }
        } else if self.leader == Some(id) {
            self.stickiness.contact = Some(self.now);
            self.election_timer.restart(self.now);
        }
    }

    /// Handles [`LogRequest::Resumed`](crate::log::LogRequest::Resumed).
    pub(super) fn on_resumed(&mut self, after: Duration) {
        self.loopback.on_resumed(self.now, after);
        if let State::Leader(leader) = &mut self.state {
            leader.progress.iter_mut().for_each(|peer| peer.heard = self.now.min(peer.heard + after));
        }
    }

    /// Steps down if this leader's disk has been stalled for too long. Its heartbeats would prevent the
    /// election of a leader with a working disk.
    pub(super) fn check_disk(&mut self, out: &mut Effects<Self>) {
        if self.is_leader() && self.disk_deadline().is_some_and(|deadline| self.now >= deadline) {
            self.become_follower(self.hard.term, None, out);
        }
    }
}

/// Votes.
impl Raft {
    pub(super) fn on_request_pre_vote(
        &mut self,
        from: NodeId,
        request: RequestVote,
        out: &mut Effects<Self>,
    ) {
        let term = self.hard.term;
        if request.term > term && self.is_sticky() || self.storage_full {
            return;
        }
        // Decide as for a real vote, without changing the vote, the leader or the timer.
        let free = request.term > term
            || request.term == term && self.hard.voted_for.is_none_or(|id| id == from) && !self.is_sticky();
        if free && self.may_vote() && !self.is_up_to_date(&request) {
            // Only its log is behind: it may fetch the missing entries (see `fetch`).
            let (last_term, last_index) = self.log_end();
            return out.send(from, Message::LogAhead { term, last_index, last_term });
        }
        let granted = free && self.may_vote() && self.is_up_to_date(&request);
        let term = if granted { request.term } else { term };
        out.send(from, Message::PreVote { term, granted });
    }

    pub(super) fn on_pre_vote(&mut self, from: NodeId, term: Term, granted: bool, out: &mut Effects<Self>) {
        if !granted {
            return self.observe_term(term, out);
        }
        let asked = term == self.hard.term.next() && self.may_campaign();
        if let State::PreCandidate(candidate) = &mut self.state
            && asked
            && candidate.count(from, self.membership.current())
        {
            self.become_candidate(false, out);
        }
    }

    pub(super) fn on_request_vote(&mut self, from: NodeId, request: RequestVote, out: &mut Effects<Self>) {
        if request.term > self.hard.term {
            // A leadership transfer overrides stickiness to the leader that requested it.
            if self.is_sticky() && !request.transfer {
                return;
            }
            self.observe_term(request.term, out);
        }
        if self.storage_full {
            return;
        }
        let term = self.hard.term;
        let granted = request.term == term
            && self.may_vote()
            && self.hard.voted_for.is_none_or(|id| id == from)
            && (!self.is_promised() || request.transfer)
            && self.is_up_to_date(&request);
        if granted {
            self.hard.voted_for = Some(from);
            self.election_timer.restart(self.now);
        }
        out.send(from, Message::Vote { term, granted });
    }

    pub(super) fn on_vote(&mut self, from: NodeId, term: Term, granted: bool, out: &mut Effects<Self>) {
        self.observe_term(term, out);
        if let State::Candidate(candidate) = &mut self.state
            && granted
            && term == self.hard.term
            && candidate.count(from, self.membership.current())
        {
            self.become_leader(out);
        }
    }

    /// Adopts a higher term, unless the disk is too full to record it.
    pub(super) fn observe_term(&mut self, term: Term, out: &mut Effects<Self>) {
        if term > self.hard.term && !self.storage_full {
            self.become_follower(term, None, out);
        }
    }

    fn vote_request(&self, term: Term, transfer: bool) -> RequestVote {
        RequestVote { term, last_index: self.log.last(), last_term: self.log.last_epoch(), transfer }
    }

    /// Voters other than this server.
    fn voting_peers(&self) -> Vec<NodeId> {
        let current = self.membership.current();
        let ids = current.members().iter().map(|member| member.id);
        ids.filter(|id| *id != self.config.id && current.is_voter(*id)).collect()
    }

    /// True if this server may grant votes.
    ///
    /// That is not limited to voters. A candidate's configuration may already contain this server as a voter
    /// although its own does not, and the candidate counts only its voters (section 4.2.2). But a server that
    /// joined and is not in its own configuration may not vote: it might be a former member that returned
    /// with a blank disk.
    pub(super) fn may_vote(&self) -> bool {
        let unheard_of = self.hard.joined && !self.membership.lists(self.config.id);
        !self.hard.uncertain && !self.hard.repairing && !unheard_of && !self.has_forgotten()
    }

    /// True if the candidate's log is at least as up to date as this one (section 3.6.1).
    fn is_up_to_date(&self, request: &RequestVote) -> bool {
        let own: (Term, Index) = self.log_end();
        (request.last_term, request.last_index) >= own
    }

    /// True if there is probably a working leader: this server leads, it heard from a leader within an
    /// election timeout, or it has just restarted and cannot know.
    pub(super) fn is_sticky(&self) -> bool {
        let election = self.config.timing.election;
        self.is_leader()
            || self.is_promised()
            || self.stickiness.contact.is_some_and(|heard| self.now < heard + election)
    }

    /// True if a leader's lease may rely on this server not voting. A higher term does not change that.
    fn is_promised(&self) -> bool {
        self.now < self.stickiness.silent_until
            || self.config.lease.is_some() && self.now < self.stickiness.promised_until
    }
}

/// Election timer.
impl Raft {
    /// True if the server campaigns when its timer fires.
    pub(super) fn may_campaign(&self) -> bool {
        self.participation() == Participation::Voter && !self.storage_full
    }

    /// Chooses a random wait of one to two election timeouts, so that servers rarely campaign at the same
    /// time. The priority shifts the range.
    pub(super) fn draw_election_wait(&mut self) {
        let election = nanos(self.config.timing.election);
        let (from, span) = self.election_slot(election);
        self.election_timer.wait = Duration::from_nanos(self.rng.between(from, from + span - 1));
    }

    /// Returns the start and length of the time span in which this server campaigns, in nanoseconds, after a
    /// loss of the leader.
    ///
    /// With the default priority 1 it is the second election timeout. A higher priority uses only a first
    /// part of it, so that such servers mostly campaign first. Priority 0 comes after all others. Every voter
    /// campaigns eventually, so priority never decides whether there is a leader.
    fn election_slot(&self, span: u64) -> (u64, u64) {
        match self.config.priority {
            0 => (2 * span, span),
            1 => (span, span),
            higher => (span, (span / 4 / u64::from(higher)).max(1)),
        }
    }

    /// Shortens the election timer after the connection to the leader was lost. A small random delay keeps
    /// the followers apart.
    ///
    /// If the leader works, the other followers still hear from it and ignore the pre-vote. So only a leader
    /// that a quorum has lost is replaced. Safety does not depend on timers.
    pub(super) fn hasten_election(&mut self) {
        let heartbeat = nanos(self.config.timing.heartbeat);
        let (from, span) = match self.config.priority {
            0 => (3 * heartbeat, heartbeat),
            1 => (heartbeat / 4, 2 * heartbeat - heartbeat / 4),
            _ => (heartbeat / 8, heartbeat / 8),
        };
        let delay = Duration::from_nanos(self.rng.between(from, from + span));
        self.stickiness.contact = None;
        self.election_timer.hasten(self.now + delay);
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX / 2).min(u64::MAX / 2)
}
