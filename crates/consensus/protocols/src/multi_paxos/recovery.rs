//! Recovery from the records on disk, and repair after a loss of records (protocol-aware recovery, FAST
//! 2018).
//!
//! A lost record cannot be treated as if it had never existed. The acceptor may have made the promise in it,
//! and a value may have been chosen because this acceptor accepted it. So the acceptor still counts towards
//! the size of every quorum, and its behaviour depends on what was lost:
//!
//! - If the last known promise comes before the damage, a later one may be lost. The acceptor *abstains*
//!   permanently.
//! - If it comes after all damage, only values are lost. (Hosts repeat the promise at the beginning of each
//!   segment.) The acceptor is *under repair*. It promises nothing and does not campaign, because a promise
//!   must report all accepted values. It drops its log, and accepts values from the leader like a learner.
//!
//! # When the repair is complete
//!
//! The acceptor asks the leader for the last slot with a value, proposed or waiting. The repair is complete
//! when its disk has all slots up to there, accepted under that leader's ballot or known to be chosen.
//!
//! Let that ballot be b, which is not below the acceptor's promise. There are two cases:
//!
//! - *Values accepted under lower ballots.* Phase 1 of b has found those that may be chosen. A quorum
//!   promised b. This acceptor was either not part of it, or promised before the damage with its whole log.
//!   The leader has had values for these slots since then.
//! - *Values accepted under b.* The leader had proposed them before it answered.
//!
//! So the acceptor has everything that may depend on it, and may promise again. During the repair, its
//! acknowledgements are true statements about its disk, and count.

use super::MultiPaxos;
use super::log::Log;
use super::membership::Membership;
use super::message::Message;
use super::record::{HardState, Pvalue, Record, Values};
use super::state::State;
use crate::ballot::Ballot;
use crate::contract::Effects;
use crate::delivery::Delivery;
use crate::fingerprint::Fingerprint;
use crate::log::{Index, LogBase, SnapshotPoint};
use crate::types::{NodeId, Time};
use core::hash::Hash;

/// Progress of a repair.
#[derive(Clone, Debug, Default)]
pub(super) struct Repair {
    /// Number of the request in this incarnation.
    pub(super) nonce: u64,
    asked: Option<Time>,
    /// Ballot of the leader that answered, and its last slot with a value.
    target: Option<(Ballot, Index)>,
}

impl Repair {
    /// Adds the state that affects future behaviour to `digest`, with times relative to `now`.
    pub(super) fn digest(&self, now: Time, digest: &mut Fingerprint) {
        (self.target, self.asked.map(|asked| now.since(asked).as_nanos() as u64)).hash(digest);
    }
}

/// Recovery.
impl MultiPaxos {
    /// Replays the records of the disk, with `None` for lost ones, and decides what the member may still
    /// promise. Only the end of the log stays in memory.
    ///
    /// `damaged` is true if the host knows that records are lost.
    pub(super) fn replay(
        &mut self,
        base: &LogBase,
        damaged: bool,
        records: &mut dyn Iterator<Item = Option<Record>>,
        out: &mut Effects<Self>,
    ) {
        let point = base.snapshot.clone().unwrap_or_default();
        let mut promise_is_certain = true;
        let mut log_is_certain = true;
        // Last slot up to which the records say what is chosen.
        let mut settled = Index::ZERO;
        for record in records {
            match record {
                None => (promise_is_certain, log_is_certain) = (false, false),
                Some(Record::Promised(hard)) => {
                    self.restore_hard_state(hard, &point);
                    promise_is_certain = !hard.uncertain;
                }
                Some(Record::Restarted { after }) => {
                    self.begin_log(&point);
                    (log_is_certain, settled) = (after <= point.index, after);
                }
                Some(Record::Snapshot { upto }) => {
                    log_is_certain &= upto <= point.index;
                    settled = settled.max(upto);
                }
                Some(Record::Accepted { first, ballot, values, kept, chosen }) => {
                    settled = settled.max(chosen);
                    let from_the_start = first <= point.index.next();
                    if from_the_start && !log_is_certain {
                        // The record repeats everything accepted after the point, so earlier losses do not
                        // matter.
                        self.begin_log(&point);
                        log_is_certain = true;
                    }
                    log_is_certain =
                        log_is_certain && self.take_accepted(first, ballot, values, &kept, chosen);
                }
            }
        }
        // A ballot is promised before, or in the same step as, a value is accepted under it.
        let accepted = self.log.highest_ballot();
        promise_is_certain &= accepted.is_none_or(|ballot| ballot <= self.hard.ballot);
        // Applied values were durable here, so the log has lost them.
        log_is_certain &= self.hard.repairing || base.applied <= self.log.last();
        if !promise_is_certain || !log_is_certain && !damaged {
            // The host claims that no record is missing, but the log is incomplete. Nothing can be relied on.
            self.hard.uncertain = true;
        } else if !log_is_certain {
            self.begin_log(&point);
            self.hard.repairing = true;
            // Earlier records must not be taken for this log again.
            out.record(Record::Restarted { after: point.index });
        } else if settled < base.installed {
            // A crash may have come between a snapshot and its record.
            out.record(Record::Snapshot { upto: base.installed });
        }
    }

    fn restore_hard_state(&mut self, hard: HardState, point: &SnapshotPoint) {
        if hard.joined && !self.hard.joined && self.log.last() == self.log.base() {
            self.hard.joined = true;
            self.begin_log(point);
        }
        let joined = self.hard.joined || hard.joined;
        self.hard = HardState { ballot: hard.ballot.max(self.hard.ballot), joined, ..hard };
        self.hard_recorded = self.hard;
    }

    /// Adds accepted values to the log. Returns false if there is a gap before them, because a record is
    /// missing.
    fn take_accepted(
        &mut self,
        first: Index,
        ballot: Ballot,
        mut values: Values,
        kept: &[Pvalue],
        chosen: Index,
    ) -> bool {
        // Skip the slots that a snapshot covers.
        let covered = self.log.base().next().0.saturating_sub(first.0) as usize;
        if covered >= values.len() + kept.len() {
            return true;
        }
        let first = first.max(self.log.base().next());
        if first > self.log.last().next() || first < self.log.first_in_memory() {
            return false;
        }
        let kept = &kept[covered.saturating_sub(values.len())..];
        values.discard(covered);
        if Index(first.0 + (values.len() + kept.len()) as u64) <= self.log.chosen() {
            // An acceptor never drops a value, so this record cannot follow the earlier ones.
            return false;
        }
        self.log.accept(first, ballot, values, kept);
        if chosen > self.log.last() {
            return false;
        }
        self.note_chosen(chosen);
        while self.log.tail().bytes() > self.config.limits.tail_bytes_max
            && self.log.first_in_memory() <= self.log.chosen()
        {
            self.log.evict_first();
        }
        true
    }

    /// Starts an empty log after the point that the host's state covers.
    fn begin_log(&mut self, point: &SnapshotPoint) {
        self.log = Log::after(point.clone());
        match Membership::after(point, &self.config.members, self.hard.joined, self.alpha()) {
            Some(membership) => self.membership = membership,
            None => self.hard.uncertain = true,
        }
    }

    /// Continues after the last slot that the host's state machine has applied. That slot was chosen.
    pub(super) fn resume_at(&mut self, applied: Index) {
        self.round_seen = self.hard.ballot.round;
        let base = self.log.base();
        let last = self.log.last();
        let chosen = applied.clamp(base, last);
        self.note_chosen(chosen);
        // During a repair the log is behind the state.
        let done = if self.hard.repairing { applied.max(base) } else { chosen };
        self.delivery = Delivery::after(done);
        self.log.store_to(last);
        self.writing = self.hard.ballot;
        self.upto = self.log.chosen();
        while self.log.ballot_at(self.upto.next()) == Some(self.hard.ballot) {
            self.upto = self.upto.next();
        }
    }
}

/// Repair.
impl MultiPaxos {
    /// Asks the leader of the promised ballot for its last slot with a value, if a repair needs that.
    pub(super) fn maybe_ask_for_the_end(&mut self, leader: NodeId, out: &mut Effects<Self>) {
        let recently = self.repair.asked.is_some_and(|asked| self.now < asked + self.config.timing.heartbeat);
        let known = self.repair.target.is_some_and(|(ballot, _)| ballot == self.hard.ballot);
        if self.hard.repairing && !known && !recently {
            self.repair.asked = Some(self.now);
            // Early: the request promises nothing.
            out.send_early(leader, Message::RequestLogEnd { nonce: self.repair.nonce });
        }
    }

    pub(super) fn on_request_log_end(&mut self, from: NodeId, nonce: u64, out: &mut Effects<Self>) {
        if let State::Leader(leader) = &mut self.state {
            if let Some(peer) = leader.peer_mut(from) {
                // The peer lost values that it had acknowledged.
                peer.accepted = Index::ZERO;
            }
            let ballot = self.hard.ballot;
            let last = leader.last_wanted(self.upto);
            // Early: if the leader crashes and loses some of these values, the peer waits for more than
            // necessary.
            out.send_early(from, Message::LogEnd { nonce, ballot, last });
        }
    }

    pub(super) fn on_log_end(&mut self, from: NodeId, nonce: u64, ballot: Ballot, last: Index) {
        let expected = self.hard.repairing && nonce == self.repair.nonce && ballot.id == from;
        if !expected {
            self.ignored += 1;
        } else if ballot == self.hard.ballot && self.repair.target.is_none_or(|(of, _)| of != ballot) {
            self.repair.target = Some((ballot, last));
        }
    }

    /// Ends the repair when the disk holds the log up to the required slot.
    pub(super) fn maybe_end_repair(&mut self) {
        let held = self.upto.min(self.log.stored());
        let complete = |(ballot, last)| ballot == self.hard.ballot && last <= held;
        // The host's state contains only chosen values, and the leader had all of them.
        if self.hard.repairing
            && self.repair.target.is_some_and(complete)
            && self.delivery.delivered() <= held
        {
            self.learn(self.delivery.delivered());
            // Recorded with this step. After a crash before that, only the end of the repair is repeated.
            self.hard.repairing = false;
            self.draw_election_wait();
            self.election_timer.restart(self.now);
        }
    }
}
