//! Recovery of a member from the records on its disk.

use super::Zab;
use super::discovery::are_readable;
use super::history::History;
use super::record::{Epochs, Record, Zxid};
use super::repair::Repair;
use super::state::{Election, ServerState};
use crate::contract::Effects;
use crate::delivery::Delivery;
use crate::election_timer::ElectionTimer;
use crate::host_read::HostRead;
use crate::log::{Entries, Epoch, Index, LogBase, LogConfig};
use crate::loopback::Loopback;
use crate::membership::{Configuration, Membership};
use crate::reading::Forwarding;
use crate::rng::Rng;
use crate::types::Time;
use core::time::Duration;

impl Zab {
    pub(super) fn blank(config: LogConfig, base: &LogBase, now: Time) -> Zab {
        let membership = first_membership(base, &config);
        let point = base.snapshot.as_ref();
        let base = point.map_or(Zxid::ZERO, |point| Zxid { epoch: point.epoch, counter: point.index });
        let peers = membership.everybody().into_iter().filter(|id| *id != config.id).collect();
        let election = Election { hopeful: true, ..Election::default() };
        let mut zab = Zab {
            membership,
            peers,
            members_changed: false,
            rng: Rng::new(config.seed),
            now,
            epochs: Epochs::default(),
            epochs_recorded: Epochs::default(),
            history: History::after(base.counter, base.epoch),
            cuts: 0,
            repair: Repair::default(),
            loopback: Loopback::default(),
            storage_full: false,
            commit_heard: base.counter,
            delivery: Delivery::after(base.counter),
            catch_up: HostRead::Idle,
            state: ServerState::Looking,
            leader: None,
            election,
            election_timer: ElectionTimer { wait: Duration::ZERO, deadline: now },
            repeat_at: now,
            accepted_seen: Epoch(0),
            commit_pinged: Index::ZERO,
            transfer: None,
            forwarding: Forwarding::default(),
            reported: None,
            ignored: 0,
            config,
        };
        zab.forwarding = Forwarding::starting_at(zab.rng.next());
        zab.draw_election_wait();
        zab
    }

    /// Replays the records of the disk, with `None` for lost ones, and decides what the member may still
    /// promise. Only the end of the history stays in memory.
    ///
    /// `damaged` is true if the host knows that records are lost.
    pub(super) fn replay(
        &mut self,
        from: &LogBase,
        damaged: bool,
        records: &mut dyn Iterator<Item = Option<Record>>,
        out: &mut Effects<Self>,
    ) {
        let base = Zxid::base_of(&self.history);
        // True if the records so far contradict the snapshot, which had therefore replaced them.
        let mut replaced = false;
        let mut promises_known = true;
        let mut history_known = true;
        // Position at which the recorded history ends.
        let mut end = Index::ZERO;
        for record in records {
            end = match &record {
                Some(Record::Truncated { after }) => *after,
                Some(Record::Entries { first, entries }) => Index(first.previous().0 + entries.len() as u64),
                Some(Record::Epochs(_)) | None => end,
            };
            // If a record begins at the base or before it, earlier losses do not matter.
            let begins = match &record {
                Some(Record::Truncated { after }) => *after <= base.counter,
                Some(Record::Entries { first, .. }) => *first <= base.counter.next(),
                Some(Record::Epochs(_)) | None => false,
            };
            if begins && !history_known {
                self.begin_history(from);
                (history_known, replaced) = (true, false);
            }
            match record {
                None => (promises_known, history_known) = (false, false),
                Some(Record::Epochs(epochs)) => {
                    self.epochs = epochs;
                    promises_known = !epochs.uncertain;
                }
                Some(_) if !history_known => {}
                // The state that replaced these entries is lost.
                Some(Record::Truncated { after }) if after > base.counter => history_known = false,
                Some(Record::Truncated { .. }) => {
                    replaced = false;
                    self.cut_replayed(base.counter.next());
                }
                Some(Record::Entries { first, entries }) => {
                    match self.take_entries(first, entries, &mut replaced) {
                        Taken::Follows => {}
                        Taken::LeavesGap => history_known = false,
                        Taken::Unreadable => (promises_known, history_known) = (false, false),
                    }
                }
            }
        }
        self.epochs_recorded = self.epochs;
        self.raise_epochs(base);
        // If the history is newer than every recorded promise, a record was lost.
        promises_known &= self.epochs.accepted >= self.epochs.current.max(self.history.last_epoch());
        // Applied entries were durable here, so the disk has lost them.
        history_known &= self.epochs.repairing || from.applied <= self.history.last();
        if !promises_known || !history_known && !damaged {
            // The host claims that no record is missing, but the history is incomplete. Nothing can be relied
            // on.
            self.epochs.uncertain = true;
        } else if !history_known {
            self.begin_history(from);
            self.epochs.repairing = true;
            // Earlier records must not be taken for this history again.
            out.record(Record::Truncated { after: base.counter });
        } else if replaced || end < base.counter {
            // A crash may have come between a snapshot and its record.
            out.record(Record::Truncated { after: base.counter });
        }
    }

    /// Starts an empty history after the point that the host's state covers.
    fn begin_history(&mut self, from: &LogBase) {
        self.history = History::after(self.history.base(), self.history.base_epoch());
        self.membership = first_membership(from, &self.config);
    }

    fn cut_replayed(&mut self, first: Index) {
        if first <= self.history.last() {
            self.history.truncate(first);
            self.membership.truncate(first);
        }
    }

    fn take_entries(&mut self, first: Index, entries: Entries, replaced: &mut bool) -> Taken {
        let base = Zxid::base_of(&self.history);
        let at_base = base.counter.0.checked_sub(first.0).and_then(|i| entries.get(i as usize));
        if let Some(entry) = at_base {
            *replaced = entry.epoch != base.epoch;
        }
        if first > self.history.last().next() && !*replaced {
            return Taken::LeavesGap;
        }
        // Skip the entries that a snapshot covers. Later ones are replaced in any case.
        let covered = base.counter.next().0.saturating_sub(first.0) as usize;
        self.cut_replayed(first.max(base.counter.next()));
        // The record that would show the contradiction may have been removed.
        let next = entries.get(covered);
        *replaced |=
            self.history.last() == base.counter && next.is_some_and(|entry| entry.epoch < base.epoch);
        if *replaced {
            return Taken::Follows;
        }
        for entry in entries.iter().skip(covered) {
            if entry.epoch < self.history.last_epoch() || !are_readable([entry]) {
                return Taken::Unreadable;
            }
            self.history.push(entry.clone());
            self.note_membership(entry, self.history.last());
        }
        while self.history.bytes() > self.config.limits.tail_bytes_max {
            self.history.evict_first();
        }
        Taken::Follows
    }

    /// Continues after the last entry that the host's state machine has applied. That entry was committed.
    pub(super) fn resume_at(&mut self, applied: Index) {
        let base = self.history.base();
        let last = self.history.last();
        let committed = applied.clamp(base, last);
        self.history.store_to(last);
        self.history.commit_to(committed);
        self.membership.commit_to(committed);
        // During a repair the history is behind the state.
        self.delivery = Delivery::after(if self.epochs.repairing { applied.max(base) } else { committed });
    }
}

/// Result of replaying a record with entries.
enum Taken {
    Follows,
    /// A record before this one is missing.
    LeavesGap,
    /// No member of this version can have written the record.
    Unreadable,
}

fn first_membership(base: &LogBase, config: &LogConfig) -> Membership {
    match &base.snapshot {
        Some(point) => Membership::of(point, &config.members),
        None => Membership::after(Index::ZERO, Configuration::initial(&config.members)),
    }
}
