//! Interaction with the host: the disk, delivery, snapshots, and reads of older entries.

use super::Zab;
use super::history::History;
use super::message::Message;
use super::record::{Record, Zxid};
use super::state::{Phase, ServerState};
use crate::contract::Effects;
use crate::log::{Committed, Entries, Index, LogAnswer, LogEvent, Refusal, SnapshotPoint, Ticket};
use crate::membership::Membership;

/// End of every step.
impl Zab {
    /// Ends a step: delivers committed entries, evicts entries from memory, and records and reports what has
    /// changed.
    pub(super) fn settle(&mut self, out: &mut Effects<Self>) {
        self.maybe_end_repair(out);
        self.deliver(out);
        self.history.evict(self.delivery.applied(), self.config.limits.tail_bytes_max);
        if self.members_changed {
            self.sync_learners(out);
        }
        self.maybe_end_transfer(out);
        self.ask_for_catch_up(out);
        self.history.assert_invariants();
        assert!(self.epochs.accepted >= self.epochs_recorded.accepted, "the accepted epoch never decreases");
        if self.epochs != self.epochs_recorded {
            // In the same step as everything that depends on it, so that they become durable together. It
            // comes after the entries of the step, so that not even a torn write contains a currentEpoch
            // without its history.
            out.record(Record::Epochs(self.epochs));
            self.epochs_recorded = self.epochs;
        }
        let role = (self.role(), self.epochs.current, self.leader_known());
        if self.reported != Some(role) {
            self.reported = Some(role);
            let (role, epoch, leader) = role;
            // Early: it reports what this incarnation knows, and promises nothing. A quorum has stored
            // durably that a leader's epoch is its own.
            out.event_early(LogEvent::Role { role, epoch, leader });
        }
        assert!(
            self.delivery.delivered() <= self.history.committed() || self.epochs.repairing,
            "only what is committed is delivered"
        );
    }

    /// Delivers committed entries that are durable on this member.
    fn deliver(&mut self, out: &mut Effects<Self>) {
        let bytes_max = self.config.limits.message_bytes_max;
        let ready = self.history.ready();
        let first_in_memory = self.history.first_in_memory();
        if !self.epochs.uncertain
            && let Some((from, to)) = self.delivery.next(ready, first_in_memory, bytes_max, out)
        {
            tell_committed(from, self.history.entries(from, to), out);
        }
    }
}

/// The history and the disk.
impl Zab {
    pub(super) fn commit_to(&mut self, index: Index) {
        self.history.commit_to(index);
        self.members_changed |= self.membership.commit_to(index);
    }

    /// Appends entries to the history, in memory and on disk. A message to itself reports when they are
    /// durable.
    pub(super) fn append(&mut self, entries: Entries, out: &mut Effects<Self>) {
        let first = self.history.last().next();
        self.history.append(entries.clone());
        for (index, entry) in (first.0..).map(Index).zip(entries.outline()) {
            self.note_membership(entry, index);
        }
        out.record(Record::Entries { first, entries });
        self.send_to_self(Message::Stored { cuts: self.cuts, index: self.history.last() }, out);
    }

    /// Removes `from` and all later entries, none of which may be committed.
    pub(super) fn cut(&mut self, from: Index) {
        self.history.truncate(from);
        self.cuts += 1;
        self.members_changed |= self.membership.truncate(from);
    }

    /// Handles the report that all entries up to `index` are durable. If the history was truncated since, the
    /// report is ignored; later entries have their own reports.
    pub(super) fn on_stored(&mut self, cuts: u64, index: Index, out: &mut Effects<Self>) {
        let leads = matches!(self.leading(), Some(Phase::Synchronization | Phase::Broadcast));
        if cuts == self.cuts && self.history.store_to(index) && leads {
            self.maybe_commit(out);
        }
    }

    pub(super) fn send_to_self(&mut self, message: Message, out: &mut Effects<Self>) {
        self.loopback.send(self.config.id, self.now, message, out);
    }

    /// True if a message to itself has waited for the disk for an election timeout.
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.loopback.is_stalled(self.now, &self.config.timing)
    }

    pub(super) fn refuse(&self, ticket: Ticket, why: Refusal, out: &mut Effects<Self>) {
        // Early: a refused request has left no record, so the refusal stays true after a crash.
        out.event_early(LogEvent::Refused { ticket, why });
    }
}

/// Snapshots and reads of older entries.
impl Zab {
    /// Truncates the log, because the host's durable state covers it up to `point`.
    pub(super) fn on_compact(&mut self, point: &SnapshotPoint, out: &mut Effects<Self>) {
        let base = Zxid { epoch: point.epoch, counter: point.index };
        if base.counter <= self.history.base() {
            return;
        }
        if self.delivery.delivered() > self.history.last() {
            // The history is under repair, and the host's state is ahead of it.
            return self.on_snapshot(point, out);
        }
        if base.counter > self.delivery.delivered().min(self.history.stored()) || !base.is_in(&self.history) {
            self.ignored += 1;
            return;
        }
        self.history.compact(base.counter, base.epoch);
        // Learners that still need the truncated entries get the state instead.
        self.replicate_all(out);
    }

    /// Handles the replacement of the host's state by a peer's snapshot. It covers only committed entries, so
    /// it is valid under any leader.
    fn on_snapshot(&mut self, point: &SnapshotPoint, out: &mut Effects<Self>) {
        let base = Zxid { epoch: point.epoch, counter: point.index };
        let news = base.counter > self.history.base() && base.counter >= self.delivery.delivered();
        if !news || self.epochs.uncertain {
            self.ignored += 1;
            return;
        }
        if base.is_in(&self.history) {
            self.commit_to(base.counter);
            self.history.compact(base.counter, base.epoch);
        } else {
            // The old history is older than the snapshot, or contradicts committed entries.
            if let ServerState::Leading(leader) = &self.state
                && (leader.phase != Phase::Discovery || leader.epoch <= Some(base.epoch))
            {
                // A peer's state can be newer than the request for it. Another leader has committed it.
                self.become_looking(out);
            }
            self.history = History::after(base.counter, base.epoch);
            self.cuts += 1;
            self.membership = Membership::of(point, &self.config.members);
            self.members_changed = true;
            out.record(Record::Truncated { after: base.counter });
            if let ServerState::Following(follower) = &mut self.state {
                follower.agreed = false;
            }
        }
        self.delivery.skip_to(base.counter);
        self.raise_epochs(base);
        self.request_resync_from_leader(out);
        self.resume_fetch(out);
    }

    /// Raises the epochs to that of a snapshot. A snapshot that ends within an epoch includes its NEWLEADER.
    pub(super) fn raise_epochs(&mut self, base: Zxid) {
        self.epochs.current = self.epochs.current.max(base.epoch);
        if self.epochs.accepted < base.epoch {
            self.epochs.accepted = base.epoch;
            self.epochs.accepted_from = None;
        }
    }

    pub(super) fn on_answer(&mut self, answer: LogAnswer<Record>, out: &mut Effects<Self>) {
        let (from, records) = match answer {
            LogAnswer::Snapshot { point } => return self.on_snapshot(&point, out),
            LogAnswer::Entries { from, records } => (from, records),
        };
        let parts = records.into_iter().filter_map(|record| match record {
            Record::Entries { first, entries } => Some((first, entries)),
            Record::Epochs(_) | Record::Truncated { .. } => None,
        });
        let entries = self.history.of_parts(from, parts);
        let found = !entries.is_empty();
        let retry = self.now + self.config.timing.heartbeat;
        let to_deliver = self.delivery.read.on_answer(from, found, retry);
        let to_send = self.catch_up.on_answer(from, found, retry);
        if to_deliver {
            let count = self.delivery.next_of_answer(self.history.ready(), from, entries.len());
            tell_committed(from, entries.slice(0..count), out);
        }
        if to_send && found {
            match self.leading() {
                Some(_) => self.send_from_host(from, &entries, out),
                None => self.answer_fetch(from, &entries, out),
            }
        }
        self.ignored += u64::from(!to_deliver && !to_send);
    }
}

fn tell_committed(first: Index, entries: Entries, out: &mut Effects<Zab>) {
    if !entries.is_empty() {
        // Early: it names only entries that a quorum and this member have stored durably.
        out.event_early(LogEvent::Committed(Committed { first, entries }));
    }
}
