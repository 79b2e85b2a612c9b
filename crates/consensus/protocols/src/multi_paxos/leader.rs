//! Phase 2: the leader proposes values, counts acceptors, and announces what is chosen.

use super::MultiPaxos;
use super::message::{Accept, Accepted, Message};
use super::progress::Sending;
use super::record::{Value, Values};
use super::state::State;
use crate::contract::Effects;
use crate::log::Index;
use crate::types::NodeId;

/// Sending.
impl MultiPaxos {
    pub(super) fn replicate_to_all(&mut self, out: &mut Effects<Self>) {
        for i in 0..self.progress().len() {
            self.replicate(i, out);
        }
    }

    /// Sends a peer the values that it needs, as far as its window allows.
    pub(super) fn replicate(&mut self, i: usize, out: &mut Effects<Self>) {
        loop {
            let base = self.log.base();
            let State::Leader(leader) = &mut self.state else { return };
            let peer = &mut leader.progress[i];
            if peer.next <= base {
                // The log no longer has the values that the peer needs. Early: the message describes this
                // member's durable state.
                peer.probe(base.next(), true);
                let to = peer.id;
                let ballot = self.hard.ballot;
                return out.send_early(to, Message::Compacted { ballot, base });
            }
            let next = peer.next;
            match peer.sending {
                Sending::Probe { waiting: true } => return,
                Sending::Probe { waiting: false } => {
                    peer.sending = Sending::Probe { waiting: true };
                    let values = if next >= self.log.first_in_memory() {
                        self.log.batch(next, self.config.limits.message_bytes_max)
                    } else {
                        Values::default()
                    };
                    return self.send_accept(i, values, true, out);
                }
                Sending::Pipeline if next > self.log.last() => return,
                Sending::Pipeline if next < self.log.first_in_memory() => {
                    leader.catch_up_wanted = true;
                    return;
                }
                Sending::Pipeline => {
                    let room = peer.window.room(&self.config.limits);
                    let cost = self.log.tail().get(next).map_or(0, Value::cost);
                    if !peer.window.takes(cost, room) {
                        return;
                    }
                    self.send_pipelined(i, self.log.batch(next, room), out);
                }
            }
        }
    }

    pub(super) fn send_pipelined(&mut self, i: usize, values: Values, out: &mut Effects<Self>) {
        let last = Index(self.progress()[i].next.0 + values.len() as u64 - 1);
        let cost = values.cost();
        self.send_accept(i, values, true, out);
        if let State::Leader(leader) = &mut self.state {
            leader.progress[i].sent(last, cost);
        }
    }

    /// Sends the given values, which begin at the peer's `next`.
    fn send_accept(&mut self, i: usize, values: Values, reply: bool, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else { return };
        let peer = &mut leader.progress[i];
        peer.chosen_sent = self.log.chosen();
        let accept = Accept {
            ballot: self.hard.ballot,
            first: peer.next,
            chosen: self.log.chosen(),
            read_round: leader.reads.latest(),
            reply,
            values,
        };
        // Early, before this member's own disk has the values. A proposer that crashes and loses them never
        // uses this ballot again, because its own promise was durable before it asked for others. So no other
        // value is ever proposed at these slots under this ballot. The leader counts itself only after its
        // own disk has the values.
        out.send_early(peer.id, Message::Accept(accept));
    }

    /// Sends a heartbeat to each peer: an Accept without values after the last one sent. The answer says that
    /// all values have arrived, or that some were lost. A peer that is being probed is probed again.
    pub(super) fn send_heartbeats(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else { return };
        leader.heartbeat_deadline = self.now + self.config.timing.heartbeat;
        leader.chosen_at_heartbeat = self.log.chosen();
        for i in 0..self.progress().len() {
            self.send_accept(i, Values::default(), true, out);
        }
        self.repeat_hand_over(out);
    }

    /// Sends the latest chosen slot to a peer that has all chosen values, unless another message has already
    /// sent it.
    fn maybe_push_chosen(&mut self, i: usize, out: &mut Effects<Self>) {
        let peer = &self.progress()[i];
        if peer.sending == Sending::Pipeline
            && peer.chosen_sent < self.log.chosen()
            && peer.accepted >= self.log.chosen()
            && peer.next > self.log.last()
        {
            self.send_accept(i, Values::default(), false, out);
        }
    }
}

/// Answers.
impl MultiPaxos {
    pub(super) fn on_accepted(&mut self, from: NodeId, accepted: Accepted, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else { return };
        if accepted.ballot != self.hard.ballot {
            return;
        }
        let Some(i) = leader.progress.iter().position(|peer| peer.id == from) else {
            self.ignored += 1;
            return;
        };
        if accepted.upto > self.log.last() || accepted.read_round > leader.reads.latest() {
            self.ignored += 1;
            return;
        }
        let peer = &mut leader.progress[i];
        peer.heard = self.now;
        peer.answered = true;
        peer.told |= accepted.clear;
        peer.read_round = peer.read_round.max(accepted.read_round);
        if accepted.gap {
            peer.on_gap(accepted.upto);
        } else if peer.acknowledge(accepted.upto) && accepted.upto > self.log.chosen() {
            self.maybe_choose(out);
        }
        self.maybe_confirm_round(out);
        self.replicate(i, out);
        self.maybe_push_chosen(i, out);
        self.maybe_hand_over(out);
    }

    /// Learns which slots are chosen after an answer: those that a quorum has accepted under this ballot, and
    /// everything before them. An acceptor of a slot has accepted all earlier slots, or knows that they are
    /// chosen.
    pub(super) fn maybe_choose(&mut self, out: &mut Effects<Self>) {
        let before = self.log.chosen();
        while let Some(chosen) = self.next_chosen() {
            self.learn(chosen);
        }
        if self.log.chosen() == before {
            return;
        }
        for i in 0..self.progress().len() {
            self.maybe_push_chosen(i, out);
        }
        self.maybe_begin_round(out);
    }

    /// Returns the last slot that a quorum has accepted, within the configuration of the first open slot.
    /// `None` if no further slot is chosen.
    fn next_chosen(&self) -> Option<Index> {
        let (configuration, end) = self.membership.governing(self.log.chosen().next());
        let accepted = |id| match id == self.config.id {
            true => Some(self.log.stored()),
            false => self.peer(id).map(|peer| peer.accepted),
        };
        let reached = configuration.reached(accepted)?.min(self.upto);
        Some(end.map_or(reached, |end| reached.min(end))).filter(|reached| *reached > self.log.chosen())
    }

    /// Handles a new connection. Everything that was in flight may be lost, so sending resumes after the last
    /// accepted slot.
    pub(super) fn on_link_up(&mut self, peer: NodeId, out: &mut Effects<Self>) {
        match &mut self.state {
            State::Preparing(_) if self.peers.contains(&peer) => self.send_prepare(peer, out),
            State::Leader(leader) => {
                let Some(i) = leader.progress.iter().position(|progress| progress.id == peer) else { return };
                let next = leader.progress[i].accepted.max(self.log.base()).next();
                leader.progress[i].probe(next, false);
                self.replicate(i, out);
            }
            _ => {}
        }
    }

    /// Handles a lost connection. The peer gets only heartbeats until it answers again.
    pub(super) fn on_link_down(&mut self, peer: NodeId) {
        match &mut self.state {
            State::Leader(leader) => {
                if let Some(progress) = leader.peer_mut(peer) {
                    progress.probe(progress.accepted.max(self.log.base()).next(), true);
                    progress.answered = false;
                }
            }
            State::Follower if self.hard.ballot.id == peer => self.hasten_election(),
            _ => {}
        }
    }
}
