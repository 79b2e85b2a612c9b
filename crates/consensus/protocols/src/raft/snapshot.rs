//! Log compaction and snapshots (dissertation, chapter 5).
//!
//! A snapshot never passes through the protocol. A leader whose log was truncated *offers* its state. The
//! follower asks its host to fetch it from the leader's host. The host answers when the fetched state has
//! durably replaced its own, and only then does the follower's log change.
//!
//! A crash can occur at three points:
//!
//! 1. Before the state is durable: nothing has changed.
//! 2. After the state is durable, and before the process has recorded the change of its log: recovery makes
//!    the same change, based on the host's snapshot point.
//! 3. After that: the record contains the change.

use super::message::{AppendEntriesReply, InstallSnapshot, Message, Outcome};
use super::progress::Sending;
use super::record::{Log, Record, Term};
use super::{Raft, State};
use crate::contract::Effects;
use crate::delivery::Delivery;
use crate::log::{Index, LogAsk, SnapshotPoint};
use crate::membership::{Configuration, Membership};
use crate::types::NodeId;
use crate::wire::Wire;

/// Handling of the member's own snapshot.
impl Raft {
    /// Truncates the log, because the host's durable state covers it up to `point`.
    pub(super) fn on_compact(&mut self, point: SnapshotPoint, out: &mut Effects<Self>) {
        if point.index <= self.log.base() {
            return;
        }
        let term = Term(point.epoch.0);
        if point.index <= self.delivery.delivered() && self.log.epoch_at(point.index) == Some(term) {
            self.log.compact(point.index, term);
            self.offer_where_cut(out);
        } else if self.hard.repairing && point.index <= self.delivery.delivered() {
            // The log is under repair, and the host's state is ahead of it.
            self.on_snapshot(point, out);
        } else {
            self.ignore();
        }
    }

    /// Offers a snapshot to the peers that still need the truncated entries.
    fn offer_where_cut(&mut self, out: &mut Effects<Self>) {
        for i in 0..self.progress().len() {
            if self.progress()[i].next <= self.log.base() {
                self.replicate(i, out);
            }
        }
    }

    #[cold]
    pub(super) fn send_snapshot_offer(&mut self, i: usize, out: &mut Effects<Self>) {
        let index = self.log.base();
        let index_term = self.log.epoch_at(index).unwrap_or_default();
        let State::Leader(leader) = &mut self.state else { return };
        let peer = &mut leader.progress[i];
        if peer.sending != Sending::Snapshot {
            peer.offer_snapshot();
        }
        let offer = InstallSnapshot { term: self.hard.term, index, index_term, round: leader.reads.latest() };
        // Early: the state is on this host's disk, and this server never leads in this term again after a
        // restart.
        out.send_early(peer.id, Message::InstallSnapshot(offer));
    }
}

/// A member that needs a snapshot.
impl Raft {
    pub(super) fn on_install_snapshot(
        &mut self,
        from: NodeId,
        offer: InstallSnapshot,
        out: &mut Effects<Self>,
    ) {
        let InstallSnapshot { term, index, index_term, round } = offer;
        if term < self.hard.term {
            let reply = AppendEntriesReply { term: self.hard.term, round: 0, outcome: Outcome::Stale };
            return out.send(from, Message::AppendEntriesReply(reply));
        }
        if self.storage_full && term > self.hard.term {
            return;
        }
        let second_leader = term == self.hard.term && self.leader.is_some_and(|leader| leader != from);
        if second_leader || index_term > term || index == Index::ZERO {
            return self.ignore();
        }
        self.hear_from_leader(from, term, out);
        self.commit_heard = self.commit_heard.max(index);
        let covered = index <= self.log.committed() || self.log.epoch_at(index) == Some(index_term);
        let outcome = if covered {
            // A snapshot covers only committed entries.
            self.commit_to(index);
            Outcome::Matched { index }
        } else {
            if !self.storage_full {
                out.ask(LogAsk::Snapshot { from, index });
            }
            Outcome::Fetching
        };
        self.note_repaired(from, covered.then_some(index), out);
        self.answer_leader(from, round, outcome, index, out);
    }

    /// Handles the replacement of the host's state by one that covers the log up to `point`.
    pub(super) fn on_snapshot(&mut self, point: SnapshotPoint, out: &mut Effects<Self>) {
        let index = point.index;
        let term = Term(point.epoch.0);
        let configuration = self.configuration_at(&point);
        let delivered = self.delivery.delivered();
        let news = index > self.log.base() && (index >= delivered || self.hard.repairing);
        let (true, Some(configuration)) = (news, configuration) else {
            return self.ignore();
        };
        if self.log.epoch_at(index) == Some(term) {
            // Logs that agree at one position are equal before it. Only the state was behind.
            self.commit_to(index);
            self.log.compact(index, term);
            self.offer_where_cut(out);
        } else {
            // The entries in this log from there on were never committed. This server may have been leader or
            // candidate of an older term, because a peer's state can be newer than that.
            if term > self.hard.term || !matches!(self.state, State::Follower) {
                self.become_follower(self.hard.term.max(term), None, out);
            }
            self.begin_log_after(index, term, configuration);
            out.record(Record::Snapshot { index, term });
        }
        self.delivery = Delivery::after(index.max(delivered));
        if let Some(leader) = self.leader
            && !self.is_leader()
        {
            self.note_repaired(leader, Some(index), out);
            // The leader's log also contains `index`, because that entry is committed.
            self.answer_leader(leader, 0, Outcome::Matched { index }, Index::ZERO, out);
        }
    }

    /// Starts an empty log after a point that the host's state covers.
    pub(super) fn begin_log_after(&mut self, index: Index, term: Term, configuration: Configuration) {
        self.log = Log::after(index, term);
        self.truncations += 1;
        self.fetch = None;
        self.membership = Membership::after(index, configuration);
        self.note_membership();
    }

    /// Returns the configuration at a snapshot point; `None` if it cannot be decoded.
    pub(super) fn configuration_at(&self, point: &SnapshotPoint) -> Option<Configuration> {
        if point.membership.is_empty() {
            return Some(self.first_configuration());
        }
        Configuration::from_bytes(point.membership.clone()).ok()
    }

    /// Returns the configuration before the first membership entry.
    pub(super) fn first_configuration(&self) -> Configuration {
        match self.hard.joined {
            true => Configuration::unknown(),
            false => Configuration::initial(&self.config.members),
        }
    }
}
