//! An acceptor's log: the values that it has accepted, without gaps.
//!
//! Only the end of the log is in memory, and its size is bounded. Evicted values are chosen, and so never
//! replaced. The ballots of all slots are stored as runs. They also show whether a value that the host reads
//! back is the current one.
//!
//! There are few runs, because the ballots of chosen slots never decrease. A slot is known to be chosen only
//! if it and all earlier ones were accepted under one ballot, or were already known to be chosen.

use super::record::{Pvalue, Values, values_of};
use crate::ballot::Ballot;
use crate::log::{Epoch, Index, SnapshotPoint};
use crate::tail::Tail;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

#[derive(Clone, Debug)]
pub(super) struct Log {
    /// Point of the latest snapshot. The log begins after it.
    base: SnapshotPoint,
    /// Slots at which the ballot changes, in ascending order.
    runs: Vec<Run>,
    /// The values in memory.
    tail: Tail,
    /// Epoch in which the value before those in memory was first proposed.
    epoch_before: Epoch,
    /// Last slot known to be on this member's disk.
    stored: Index,
    /// Last slot known to be chosen with the value in this log. All earlier ones are chosen as well.
    chosen: Index,
    /// Size of the values in memory that are not known to be chosen, in bytes.
    open_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Run {
    first: Index,
    ballot: Ballot,
}

impl Log {
    /// Creates an empty log after a snapshot.
    pub(super) fn after(base: SnapshotPoint) -> Log {
        Log {
            runs: Vec::new(),
            tail: Tail::after(base.index),
            epoch_before: base.epoch,
            stored: base.index,
            chosen: base.index,
            open_bytes: 0,
            base,
        }
    }

    /// Slot before the first one.
    pub(super) fn base(&self) -> Index {
        self.base.index
    }

    pub(super) fn last(&self) -> Index {
        self.tail.last()
    }

    /// Epoch in which the last value was first proposed.
    pub(super) fn last_epoch(&self) -> Epoch {
        self.tail.get(self.last()).map_or(self.epoch_before, |value| value.epoch)
    }

    /// First slot in memory; `last + 1` if there is none.
    pub(super) fn first_in_memory(&self) -> Index {
        self.tail.first()
    }

    /// The values in memory.
    pub(super) fn tail(&self) -> &Tail {
        &self.tail
    }

    /// Last slot known to be on this member's disk.
    pub(super) fn stored(&self) -> Index {
        self.stored
    }

    /// Last slot known to be chosen with the value in this log.
    pub(super) fn chosen(&self) -> Index {
        self.chosen
    }

    /// Last slot that is chosen and on this member's disk, and so may be delivered.
    pub(super) fn ready(&self) -> Index {
        self.chosen.min(self.stored)
    }

    /// Size of the values in memory that are not known to be chosen, in bytes.
    pub(super) fn open_bytes(&self) -> usize {
        self.open_bytes
    }

    /// Records that this member's disk holds the values up to `slot`. Returns true if that is new.
    pub(super) fn store_to(&mut self, slot: Index) -> bool {
        let news = slot > self.stored && slot <= self.last();
        if news {
            self.stored = slot;
        }
        news
    }

    /// Records that all slots up to this one are chosen with the values in this log.
    pub(super) fn choose_to(&mut self, slot: Index) {
        if slot > self.chosen {
            self.open_bytes = self.tail.bytes_after(slot);
            self.chosen = slot;
        }
    }

    /// Returns the ballot under which `slot` was last accepted.
    pub(super) fn ballot_at(&self, slot: Index) -> Option<Ballot> {
        let run = self.runs.partition_point(|run| run.first <= slot).checked_sub(1)?;
        (self.base() < slot && slot <= self.last()).then(|| self.runs[run].ballot)
    }

    /// Returns the highest ballot under which a value in this log was accepted.
    pub(super) fn highest_ballot(&self) -> Option<Ballot> {
        self.runs.iter().map(|run| run.ballot).max()
    }

    /// Returns the values in memory from `from` on, with their ballots. `from` must not be evicted.
    pub(super) fn pvalues(&self, from: Index) -> impl Iterator<Item = Pvalue> {
        (from.0..).map(Index).zip(self.tail.range(from, self.last())).map(|(slot, value)| Pvalue {
            ballot: self.ballot_at(slot).expect("every value has a ballot"),
            value: value.clone(),
        })
    }

    /// Returns the values from `from` on whose total size is at most `bytes_max`, but at least one. `from`
    /// must be in memory.
    pub(super) fn batch(&self, from: Index, bytes_max: usize) -> Values {
        self.tail.batch(from, self.last(), bytes_max)
    }

    /// Removes the values from `from` on. The caller appends others for all of these slots.
    pub(super) fn truncate(&mut self, from: Index) {
        assert!(from >= self.tail.first() && from <= self.last().next(), "what is evicted is never replaced");
        if from <= self.last() {
            self.tail.truncate(from);
            self.runs.retain(|run| run.first < from);
            self.open_bytes = self.tail.bytes_after(self.chosen);
        }
    }

    /// Appends values that were accepted under `ballot`.
    pub(super) fn append(&mut self, ballot: Ballot, values: Values) {
        if !values.is_empty() && self.runs.last().is_none_or(|run| run.ballot != ballot) {
            self.runs.push(Run { first: self.last().next(), ballot });
        }
        let open_bytes = (self.last() >= self.chosen).then(|| self.open_bytes + values.cost());
        self.tail.append(values);
        // Only a replay appends at chosen slots.
        self.open_bytes = open_bytes.unwrap_or_else(|| self.tail.bytes_after(self.chosen));
    }

    /// Appends values that were accepted under various ballots.
    pub(super) fn extend(&mut self, pvalues: &[Pvalue]) {
        for run in pvalues.chunk_by(|one, next| one.ballot == next.ballot) {
            self.append(run[0].ballot, values_of(run.to_vec()));
        }
    }

    /// Replaces everything from `from` on by `values` and `kept`, which are not on this member's disk yet.
    pub(super) fn accept(&mut self, from: Index, ballot: Ballot, values: Values, kept: &[Pvalue]) {
        self.truncate(from);
        self.append(ballot, values);
        self.extend(kept);
        self.stored = self.stored.min(from.previous());
    }

    /// Evicts chosen values up to `applied` from memory, until the remaining chosen ones have at most
    /// `bytes_max`.
    pub(super) fn evict(&mut self, applied: Index, bytes_max: usize) {
        while self.tail.bytes() - self.open_bytes > bytes_max && self.tail.first() <= applied {
            self.evict_first();
        }
    }

    /// Evicts the first value from memory. It must be chosen, and stays in the log.
    pub(super) fn evict_first(&mut self) {
        let first = self.tail.first();
        let Some(value) = self.tail.get(first) else { return };
        self.epoch_before = value.epoch;
        self.tail.evict_to(first);
    }

    /// Truncates the log up to `point`, because a durable snapshot covers it. Later values stay.
    pub(super) fn compact(&mut self, point: SnapshotPoint) {
        self.choose_to(point.index);
        self.stored = self.stored.max(point.index);
        if self.tail.first() <= point.index {
            self.tail.evict_to(point.index);
            self.epoch_before = point.epoch;
        }
        // The run that contains the point may also cover later slots.
        let first = point.index.next();
        let continued = self.ballot_at(first).map(|ballot| Run { first, ballot });
        self.runs.splice(..self.runs.partition_point(|run| run.first <= first), continued);
        self.base = point;
    }
}

impl Hash for Log {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.base, &self.runs, self.tail.first(), self.epoch_before, &self.tail).hash(state);
    }
}
