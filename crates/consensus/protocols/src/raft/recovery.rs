//! Recovery of a server from the records on its disk.
//!
//! Records arrive in the order in which they were emitted, but the oldest may be missing. A host removes old
//! segments that its state covers, and repeats the hard state at the beginning of each segment. So the first
//! entries may begin at any position up to the one directly after the host's snapshot point.
//!
//! Entries before that point may still exist. Entries after it may contradict it, if the host's state was
//! fetched from a peer and the server crashed before it could record this. Such entries were never committed,
//! and are dropped.

use super::Raft;
use super::record::{HardState, Log, Record, Term, term_of};
use crate::contract::Effects;
use crate::delivery::Delivery;
use crate::log::{Entries, Index, LogBase, Payload};
use crate::membership::{Configuration, Membership};
use crate::wire::Wire;
use alloc::vec::Vec;

/// State of the replay.
pub(super) struct Replay {
    /// Position before the first log entry, according to the host's state.
    point: Index,
    tail_bytes_max: usize,
    hard: HardState,
    /// The log, after the first record about it. The term of its base is 0 if unknown.
    log: Option<Log>,
    configurations: Vec<(Index, Configuration)>,
    /// True if no record that could affect term and vote is lost.
    hard_is_certain: bool,
    /// True if no lost record can affect the log after `point`.
    log_is_certain: bool,
    /// True if a server of this version can have written these records.
    sound: bool,
}

impl Replay {
    pub(super) fn new(base: &LogBase, tail_bytes_max: usize) -> Replay {
        Replay {
            point: base.snapshot.as_ref().map_or(Index::ZERO, |point| point.index),
            tail_bytes_max,
            hard: HardState::default(),
            log: None,
            configurations: Vec::new(),
            hard_is_certain: true,
            log_is_certain: true,
            sound: true,
        }
    }

    pub(super) fn take(&mut self, record: Option<Record>) {
        match record {
            None => {
                self.hard_is_certain = false;
                self.lose_log();
            }
            Some(Record::HardState(hard)) => {
                self.hard = hard;
                self.hard_is_certain = !hard.uncertain;
            }
            Some(Record::Snapshot { index, term }) => {
                self.begin_log(Log::after(index, term));
                self.log_is_certain = true;
            }
            Some(Record::Entries { first, after_term, entries }) => {
                self.take_entries(first, after_term, entries)
            }
        }
    }

    fn take_entries(&mut self, first: Index, after_term: Term, entries: Entries) {
        let log = match &mut self.log {
            Some(log) if first > log.base() && first <= log.last().next() => {
                log.truncate(first);
                self.configurations.retain(|(index, _)| *index < first);
                log
            }
            other => {
                // Earlier losses and gaps do not matter if everything after the point is here. A gap need not
                // have a `Snapshot` record, because a host may withhold records that its state covers.
                self.log_is_certain = first <= self.point.next();
                self.configurations.clear();
                other.insert(Log::after(first.previous(), after_term))
            }
        };
        for entry in entries.iter() {
            if term_of(entry) < log.last_epoch() {
                self.sound = false;
                return;
            }
            if let Payload::Membership(bytes) = &entry.payload {
                match Configuration::from_bytes(bytes.clone()) {
                    Ok(configuration) => self.configurations.push((log.last().next(), configuration)),
                    Err(_) => self.sound = false,
                }
            }
            log.push(entry.clone());
        }
        while log.bytes() > self.tail_bytes_max {
            log.evict_first();
        }
    }

    fn begin_log(&mut self, log: Log) {
        self.log = Some(log);
        self.configurations.clear();
    }

    /// Handles a lost record, which may have appended or truncated entries. The log is unknown until a later
    /// record defines it.
    fn lose_log(&mut self) {
        self.log = None;
        self.configurations.clear();
        self.log_is_certain = false;
    }
}

/// Result of a replay.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Whole,
    /// Term and vote are certain, but the log is not.
    LogLost,
    /// The server may have promised anything.
    Uncertain,
}

impl Raft {
    /// Adopts the replayed state. `damaged` is true if the host knows that records are lost.
    pub(super) fn take_replay(
        &mut self,
        replay: Replay,
        base: &LogBase,
        damaged: bool,
        out: &mut Effects<Self>,
    ) {
        // A member that is not in its own configuration cannot have bootstrapped the cluster.
        let joined = self.hard.joined || !self.config.members.contains(&self.config.id);
        self.hard = HardState { joined: replay.hard.joined || joined, ..replay.hard };
        self.hard_recorded = replay.hard;
        let hard_is_certain = replay.hard_is_certain;
        let sound = replay.sound;
        let mut verdict = if !sound || !hard_is_certain { Verdict::Uncertain } else { Verdict::Whole };
        let point = base.snapshot.clone().unwrap_or_default();
        let Some(configuration) = self.configuration_at(&point) else {
            self.abstain();
            return;
        };
        self.begin_log_after(point.index, Term(point.epoch.0), configuration);
        if verdict == Verdict::Whole {
            verdict = match replay.log_is_certain {
                false => Verdict::LogLost,
                true => self.rebase(replay, Term(point.epoch.0), out),
            };
        }
        if self.log.last() < base.applied && verdict == Verdict::Whole && !self.hard.repairing {
            // Applied entries were on this disk, so the log has lost them. A log under repair is known to be
            // behind the state, and keeps what it has received again.
            verdict = Verdict::LogLost;
        }
        if self.hard.term < self.log.last_epoch() && self.log.last() > self.log.base() {
            // Entries are always recorded together with their term.
            verdict = Verdict::Uncertain;
        }
        let base_term = self.log.epoch_at(self.log.base()).unwrap_or_default();
        if self.hard.term < base_term {
            // A fetched state became durable before the term of its leader did. The server promised nothing
            // in that term, in particular no vote.
            self.hard = HardState { term: base_term, voted_for: None, ..self.hard };
        }
        match verdict {
            Verdict::Whole => {}
            Verdict::LogLost if damaged || self.hard.repairing => {
                let index = self.log.base();
                let term = self.log.epoch_at(index).unwrap_or_default();
                let configuration = self.membership.committed().clone();
                self.begin_log_after(index, term, configuration);
                self.begin_repair(out);
            }
            // The host claims that no record is missing, but the log is incomplete. Nothing can be relied on.
            Verdict::LogLost | Verdict::Uncertain => self.abstain(),
        }
    }

    /// Keeps the log after the host's snapshot point, unless it contradicts that point.
    fn rebase(&mut self, replay: Replay, term: Term, out: &mut Effects<Self>) -> Verdict {
        let index = replay.point;
        let Some(mut log) = replay.log else { return Verdict::Whole };
        if log.base() > index {
            // The log begins after a state that the host no longer has.
            return Verdict::LogLost;
        }
        let follows = match log.epoch_at(index) {
            // The first record does not say which term it follows.
            Some(Term(0)) if index == log.base() => {
                log.epoch_at(index.next()).is_none_or(|first| first >= term)
            }
            found => found == Some(term),
        };
        if !follows {
            out.record(Record::Snapshot { index, term });
            return Verdict::Whole;
        }
        log.compact(index, term);
        self.log = log;
        let mut membership = Membership::after(index, self.membership.current().clone());
        for (at, configuration) in replay.configurations.into_iter().filter(|(at, _)| *at > index) {
            membership.push(at, configuration);
        }
        self.membership = membership;
        self.note_membership();
        Verdict::Whole
    }

    /// Continues after the last entry that the host's state machine has applied. That entry was committed.
    pub(super) fn resume_at(&mut self, applied: Index) {
        let base = self.log.base();
        let last = self.log.last();
        self.log.store_to(last);
        if self.hard.repairing {
            // The log is behind the state. If it came from a deposed leader, it even has other entries.
            self.delivery = Delivery::after(applied.max(base));
        } else {
            self.commit_to(applied.clamp(base, last));
            self.delivery = Delivery::after(self.log.committed());
        }
    }

    /// Makes the server abstain, in this and all later incarnations. The flag is recorded, because the host
    /// repeats the hard state at the beginning of the next segment, where it would otherwise pass for
    /// certain.
    fn abstain(&mut self) {
        self.hard.uncertain = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Entry, Epoch, SnapshotPoint};
    use alloc::vec;

    #[test]
    fn a_gap_between_entries_is_no_loss_if_the_state_covers_it() {
        for (point, is_covered) in [(3, false), (4, true), (5, true)] {
            let point = SnapshotPoint { index: Index(point), epoch: Epoch(1), ..SnapshotPoint::default() };
            let base = LogBase { applied: point.index, installed: point.index, snapshot: Some(point) };
            let mut replay = Replay::new(&base, usize::MAX);
            for (first, after_term) in [(Index(1), Term(0)), (Index(5), Term(1))] {
                let entries = vec![Entry { epoch: Epoch(1), payload: Payload::Noop }].into();
                replay.take(Some(Record::Entries { first, after_term, entries }));
            }
            assert_eq!(replay.log_is_certain, is_covered);
        }
    }
}
