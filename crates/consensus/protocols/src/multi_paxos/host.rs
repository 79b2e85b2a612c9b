//! Interaction with the host: delivery, reads of older values from disk, and snapshots.

use super::MultiPaxos;
use super::membership::Membership;
use super::message::Message;
use super::record::{Pvalue, Record, Values, values_of};
use super::state::State;
use crate::contract::Effects;
use crate::host_read::messages;
use crate::log::{Committed, Index, LogAnswer, LogEvent, SnapshotPoint};
use alloc::vec::Vec;

/// Delivery.
impl MultiPaxos {
    /// Delivers chosen values that are durable on this member.
    pub(super) fn deliver(&mut self, out: &mut Effects<Self>) {
        let bytes_max = self.config.limits.message_bytes_max;
        let ready = self.log.ready();
        let first_in_memory = self.log.first_in_memory();
        if !self.hard.uncertain
            && let Some((from, to)) = self.delivery.next(ready, first_in_memory, bytes_max, out)
        {
            tell_committed(from, self.log.tail().entries(from, to), out);
        }
    }
}

fn tell_committed(first: Index, entries: Values, out: &mut Effects<MultiPaxos>) {
    if !entries.is_empty() {
        // Early: it names only values that a quorum and this member have stored durably.
        out.event_early(LogEvent::Committed(Committed { first, entries }));
    }
}

/// Requests to the host and their answers.
impl MultiPaxos {
    pub(super) fn on_answer(&mut self, answer: LogAnswer<Record>, out: &mut Effects<Self>) {
        let (from, records) = match answer {
            LogAnswer::Entries { from, records } => (from, records),
            LogAnswer::Snapshot { point } => return self.on_snapshot(point, out),
        };
        let pvalues = self.pvalues_of(from, records);
        let found = !pvalues.is_empty();
        let retry = self.now + self.config.timing.heartbeat;
        let to_deliver = self.delivery.read.on_answer(from, found, retry);
        let to_send = self.catch_up.on_answer(from, found, retry);
        if to_deliver {
            let count = self.delivery.next_of_answer(self.log.ready(), from, pvalues.len());
            tell_committed(from, values_of(pvalues[..count].to_vec()), out);
        }
        if to_send && found {
            self.send_from_host(from, &pvalues, out);
        }
        self.ignored += u64::from(!to_deliver && !to_send);
    }

    /// Returns the values from `from` on in the host's answer that belong to this log.
    ///
    /// A record may begin earlier, and later records may have replaced parts of it. A slot is only accepted
    /// again under a higher ballot, so the ballot identifies the current value.
    fn pvalues_of(&self, from: Index, records: Vec<Record>) -> Vec<Pvalue> {
        let mut next = from;
        let mut found = Vec::new();
        for record in records {
            let Record::Accepted { first, ballot, values, kept, .. } = record else { continue };
            let pvalues = values.iter().map(|value| Pvalue { ballot, value: value.clone() }).chain(kept);
            for (slot, pvalue) in (first.0..).map(Index).zip(pvalues) {
                if slot == next && self.log.ballot_at(slot) == Some(pvalue.ballot) {
                    found.push(pvalue);
                    next = next.next();
                }
            }
        }
        found
    }

    /// Requests values from the host that are no longer in memory, for lagging peers or for a proposer. The
    /// peer that lags most comes first; others at the same position share the answer.
    pub(super) fn ask_for_catch_up(&mut self, out: &mut Effects<Self>) {
        let limits = self.config.limits;
        let first_in_memory = self.log.first_in_memory();
        let read = match (&mut self.state, self.promise_wanted) {
            (State::Leader(leader), _) if leader.catch_up_wanted => {
                let waiting =
                    leader.progress.iter().filter(|peer| peer.waits_for_host(&limits, first_in_memory));
                let read = waiting.map(|peer| (peer.next, peer.window.read_ahead(&limits))).min();
                leader.catch_up_wanted = read.is_some();
                read
            }
            (State::Follower, Some((to, first))) if first <= self.log.base() => {
                // The log was truncated in the meantime. Only the host's state covers these slots.
                self.promise_wanted = None;
                self.send_promise(to, first, Vec::new(), out);
                None
            }
            (State::Follower, Some((_, first))) => Some((first, limits.message_bytes_max)),
            _ => None,
        };
        if let Some((from, bytes)) = read {
            self.catch_up.ask(from, first_in_memory.previous(), bytes, out);
        }
    }

    /// Sends values to the members that wait for them. The host has read these values from its disk.
    fn send_from_host(&mut self, from: Index, pvalues: &[Pvalue], out: &mut Effects<Self>) {
        let limits = self.config.limits;
        let size = |pvalue: &Pvalue| pvalue.value.cost();
        let wanted = self.promise_wanted.take_if(|(_, first)| *first == from);
        for (from, pvalues) in messages(from, pvalues, limits.message_bytes_max, size) {
            if let Some((to, first)) = wanted {
                return self.send_promise(to, first, pvalues.to_vec(), out);
            }
            for i in 0..self.progress().len() {
                let peer = &self.progress()[i];
                if peer.next == from && peer.waits_for_host(&limits, self.log.first_in_memory()) {
                    self.send_pipelined(i, values_of(pvalues.to_vec()), out);
                    self.replicate(i, out);
                }
            }
        }
    }
}

/// Snapshots.
impl MultiPaxos {
    /// Truncates the log, because the host's durable state covers it up to `point`.
    pub(super) fn on_compact(&mut self, point: SnapshotPoint, out: &mut Effects<Self>) {
        if point.index <= self.log.base() || point.index > self.delivery.delivered() {
            self.ignored += u64::from(point.index > self.delivery.delivered());
            return;
        }
        self.delivery.on_applied(point.index);
        self.begin_after(&point);
        self.replicate_to_all(out);
    }

    /// Handles the replacement of the host's state by a peer's. Values that this acceptor has accepted after
    /// the point stay, because they may be chosen.
    fn on_snapshot(&mut self, point: SnapshotPoint, out: &mut Effects<Self>) {
        let news = point.index > self.log.base() && point.index >= self.delivery.delivered();
        if !news || self.hard.uncertain {
            self.ignored += 1;
            return;
        }
        if point.index > self.log.chosen() && self.is_leader() {
            // Another leader has had values chosen in the meantime: a peer's state can be newer than this
            // ballot.
            self.become_follower(self.hard.ballot, None, out);
        }
        let is_ahead = point.index > self.log.chosen();
        if !self.begin_after(&point) {
            return;
        }
        if is_ahead {
            out.record(Record::Snapshot { upto: point.index });
        }
        self.delivery.skip_to(point.index);
        if let Some(leader) = self.leader.filter(|leader| *leader != self.config.id) {
            out.send(leader, Message::Accepted(self.accepted(0, true)));
        }
        self.proceed(out);
    }

    /// Truncates the log up to a point that the host's state covers. Returns false if the point cannot be
    /// decoded.
    fn begin_after(&mut self, point: &SnapshotPoint) -> bool {
        if point.index > self.log.chosen() {
            let founders = &self.config.members;
            let joined = self.hard.joined;
            let Some(membership) = Membership::after(point, founders, joined, self.alpha()) else {
                self.ignored += 1;
                return false;
            };
            self.membership = membership;
            self.members_changed = true;
        }
        self.log.compact(point.clone());
        self.upto = self.upto.max(self.log.chosen());
        let base = self.log.base();
        self.delivery.read.forget_up_to(base);
        self.catch_up.forget_up_to(base);
        true
    }
}
