//! The log in a member's memory: the latest entries, and the epoch of every entry (Raft's term, Viewstamped
//! Replication's view).
//!
//! Memory is bounded. Evicted entries are requested from the host when a peer or the state machine needs
//! them. Epochs are stored as runs, one for each change of epoch, so that positions of evicted entries can
//! still be compared. There are as many runs as successful elections since the base of the log, which
//! snapshots move up.
//!
//! The log also records up to where its entries are stored on this member's disk, and up to where they are
//! committed. Each protocol decides when that is the case.

use crate::log::Index;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::hash::Hash;

/// An entry of an [`EpochLog`].
pub trait LogEntry: Clone + Hash {
    /// Number that orders leaders.
    type Epoch: Copy + Ord + Hash + Debug;

    /// Epoch in which the entry was proposed.
    fn epoch(&self) -> Self::Epoch;

    /// Size in bytes that counts against windows and limits.
    fn cost(&self) -> usize;
}

/// A log whose epochs never decrease.
#[derive(Clone, Debug)]
pub struct EpochLog<E: LogEntry> {
    /// Position before the first entry: the point of the latest snapshot.
    base_index: Index,
    /// Epoch of the entry at `base_index`.
    base_epoch: E::Epoch,
    /// Start of each epoch, in ascending order. The first one begins right after the base.
    runs: Vec<Run<E::Epoch>>,
    /// Position of the first entry in memory.
    first: Index,
    tail: VecDeque<E>,
    /// Size of the entries in memory, in bytes.
    bytes: usize,
    /// Last entry known to be on this member's disk.
    stored: Index,
    /// Last entry known to be committed.
    committed: Index,
    /// Size of the uncommitted entries in memory, in bytes.
    uncommitted_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Run<T> {
    first: Index,
    epoch: T,
}

impl<E: LogEntry> EpochLog<E> {
    /// Creates an empty log after a snapshot.
    pub fn after(base_index: Index, base_epoch: E::Epoch) -> EpochLog<E> {
        EpochLog {
            base_index,
            base_epoch,
            runs: Vec::new(),
            first: base_index.next(),
            tail: VecDeque::new(),
            bytes: 0,
            stored: base_index,
            committed: base_index,
            uncommitted_bytes: 0,
        }
    }

    /// Position before the first entry.
    pub fn base(&self) -> Index {
        self.base_index
    }

    /// Epoch at the base.
    pub fn base_epoch(&self) -> E::Epoch {
        self.base_epoch
    }

    /// Position of the last entry; the base if there is none.
    pub fn last(&self) -> Index {
        Index(self.first.0 + self.tail.len() as u64 - 1)
    }

    /// Epoch of the last entry; that of the base if there is none.
    pub fn last_epoch(&self) -> E::Epoch {
        self.runs.last().map_or(self.base_epoch, |run| run.epoch)
    }

    /// First position in memory; `last + 1` if there is none.
    pub fn first_in_memory(&self) -> Index {
        self.first
    }

    /// Size of the entries in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Last entry known to be on this member's disk. Never after the end of the log.
    pub fn stored(&self) -> Index {
        self.stored
    }

    /// Last entry known to be committed.
    pub fn committed(&self) -> Index {
        self.committed
    }

    /// Last entry that is committed and on this member's disk, and so may be delivered.
    pub fn ready(&self) -> Index {
        self.committed.min(self.stored)
    }

    /// Size of the uncommitted entries in memory, in bytes.
    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// Records that this member's disk holds the log up to `index`. Returns true if that is new.
    pub fn store_to(&mut self, index: Index) -> bool {
        let news = index > self.stored && index <= self.last();
        if news {
            self.stored = index;
        }
        news
    }

    /// Records that the log is committed up to `index`.
    pub fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last(), "what is committed is in the log");
        if index > self.committed {
            self.uncommitted_bytes -= self.range(self.committed.next(), index).map(E::cost).sum::<usize>();
            self.committed = index;
        }
    }

    /// Returns the epoch at `index`, if it is between the base and the last entry.
    pub fn epoch_at(&self, index: Index) -> Option<E::Epoch> {
        if index < self.base_index || index > self.last() {
            return None;
        }
        Some(self.epoch_before_end(index))
    }

    fn epoch_before_end(&self, index: Index) -> E::Epoch {
        // The index is almost always in the last run.
        match self.runs.last() {
            Some(run) if index >= run.first => run.epoch,
            _ => match self.runs.partition_point(|run| run.first <= index) {
                0 => self.base_epoch,
                after => self.runs[after - 1].epoch,
            },
        }
    }

    /// Returns the last position at or before `index` whose epoch is at most `epoch`, with its epoch. Returns
    /// the base if there is none.
    pub fn last_not_above(&self, index: Index, epoch: E::Epoch) -> (Index, E::Epoch) {
        let index = index.min(self.last()).max(self.base_index);
        let found = self.epoch_before_end(index);
        if found <= epoch || index == self.base_index {
            return (index, found);
        }
        let after = self.runs.partition_point(|run| run.epoch <= epoch);
        // All runs from `after` on are above `epoch`, including the one that holds `index`.
        let end = self.runs[after].first.previous();
        (end, self.epoch_before_end(end))
    }

    /// Returns the entry at `index`, if it is in memory.
    pub fn get(&self, index: Index) -> Option<&E> {
        let offset = index.0.checked_sub(self.first.0)?;
        self.tail.get(usize::try_from(offset).ok()?)
    }

    /// Appends an entry, whose epoch must not be below that of the last one.
    pub fn push(&mut self, entry: E) {
        assert!(entry.epoch() >= self.last_epoch(), "epochs never go back in a log");
        if self.runs.last().is_none_or(|run| run.epoch < entry.epoch()) {
            self.runs.push(Run { first: self.last().next(), epoch: entry.epoch() });
        }
        self.bytes += entry.cost();
        self.uncommitted_bytes += entry.cost();
        self.tail.push_back(entry);
    }

    /// Removes the entries from `from` on, none of which may be committed.
    pub fn truncate(&mut self, from: Index) {
        assert!(from > self.committed, "what is committed stays");
        while self.last() >= from {
            let Some(entry) = self.tail.pop_back() else {
                self.first = from;
                break;
            };
            self.bytes -= entry.cost();
            self.uncommitted_bytes -= entry.cost();
        }
        while self.runs.last().is_some_and(|run| run.first >= from) {
            self.runs.pop();
        }
        self.stored = self.stored.min(from.previous());
    }

    /// Moves the base up to `index`, because a durable snapshot covers the log up to there.
    ///
    /// `epoch` is the epoch of `index`. The log already knows it, except possibly for the base itself, whose
    /// stored epoch may be too low.
    pub fn compact(&mut self, index: Index, epoch: E::Epoch) {
        assert!(index >= self.base_index && index <= self.last(), "the base moves up within the log");
        self.commit_to(index);
        self.store_to(index);
        let last = self.last();
        while self.first <= index && !self.tail.is_empty() {
            self.evict_first();
        }
        let begun = self.runs.partition_point(|run| run.first <= index);
        // The last of these runs continues after `index`, unless another run begins there.
        let goes_on =
            begun > 0 && index < last && self.runs.get(begun).is_none_or(|run| run.first > index.next());
        if goes_on {
            self.runs[begun - 1].first = index.next();
        }
        self.runs.drain(..begun - usize::from(goes_on));
        (self.base_index, self.base_epoch) = (index, epoch);
    }

    /// Evicts the first entry from memory. It stays in the log.
    pub fn evict_first(&mut self) {
        if let Some(entry) = self.tail.pop_front() {
            self.bytes -= entry.cost();
            if self.first > self.committed {
                self.uncommitted_bytes -= entry.cost();
            }
            self.first = self.first.next();
        }
    }

    /// Evicts committed entries up to `applied` from memory, until the remaining committed ones have at most
    /// `bytes_max`.
    pub fn evict(&mut self, applied: Index, bytes_max: usize) {
        while self.bytes - self.uncommitted_bytes > bytes_max && self.first <= applied {
            self.evict_first();
        }
    }

    /// Returns the entries from `from` on whose total size is at most `bytes_max`, but at least one, with
    /// their size. `from` must be in memory.
    pub fn batch(&self, from: Index, bytes_max: usize) -> (Vec<E>, usize) {
        self.batch_until(from, self.last(), bytes_max)
    }

    /// Like [`EpochLog::batch`], with no entry after `to`.
    pub fn batch_until(&self, from: Index, to: Index, bytes_max: usize) -> (Vec<E>, usize) {
        assert!(from >= self.first, "only entries in memory can be sent");
        let start = ((from.0 - self.first.0) as usize).min(self.tail.len());
        let mut cost = 0;
        let mut count = 0;
        for entry in self.range(from, to) {
            if count > 0 && cost + entry.cost() > bytes_max {
                break;
            }
            cost += entry.cost();
            count += 1;
        }
        (self.tail.range(start..start + count).cloned().collect(), cost)
    }

    /// Returns the last entries of the log with the position before them: those from `from` on, but at most
    /// `bytes_max`.
    pub fn suffix(&self, from: Index, bytes_max: usize) -> (Index, Vec<E>) {
        let (mut cost, mut after) = (0, self.last());
        for entry in self.tail.iter().rev() {
            cost += entry.cost();
            if after < from || cost > bytes_max {
                break;
            }
            after = after.previous();
        }
        (after, self.range(after.next(), self.last()).cloned().collect())
    }

    /// Returns the entries from `from` on. `parts` are the parts of the log that the host has read from its
    /// disk.
    ///
    /// Each part has the position of its first entry. A part may begin before `from`, and may contain entries
    /// that were replaced since.
    pub fn of_parts(&self, from: Index, parts: impl Iterator<Item = (Index, Vec<E>)>) -> Vec<E> {
        let mut next = from;
        let mut found = Vec::new();
        for (first, entries) in parts {
            for (index, entry) in (first.0..).map(Index).zip(entries) {
                if index == next && self.epoch_at(index) == Some(entry.epoch()) {
                    found.push(entry);
                    next = next.next();
                }
            }
        }
        found
    }

    /// Returns those of the entries `from..=to` that are in memory.
    pub fn range(&self, from: Index, to: Index) -> impl Iterator<Item = &E> {
        let start = from.0.saturating_sub(self.first.0).min(self.tail.len() as u64) as usize;
        let end = to.next().0.saturating_sub(self.first.0).min(self.tail.len() as u64) as usize;
        self.tail.range(start..end.max(start))
    }
}

impl<E: LogEntry> Hash for EpochLog<E> {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        (self.base_index, self.base_epoch, &self.runs, self.first, self.tail.len()).hash(state);
        for entry in &self.tail {
            entry.hash(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An entry that consists of its epoch.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    struct Term(u64);

    impl LogEntry for Term {
        type Epoch = u64;

        fn epoch(&self) -> u64 {
            self.0
        }

        fn cost(&self) -> usize {
            10
        }
    }

    type Log = EpochLog<Term>;

    fn log(terms: &[u64]) -> Log {
        let mut log = Log::after(Index::ZERO, 0);
        for &term in terms {
            log.push(Term(term));
        }
        log
    }

    #[test]
    fn terms_are_known_although_entries_are_evicted() {
        let mut log = log(&[1, 1, 2, 5, 5]);
        for _ in 0..4 {
            log.evict_first();
        }
        let terms: Vec<_> = (0..7).map(|i| log.epoch_at(Index(i))).collect();
        assert_eq!(terms, [Some(0), Some(1), Some(1), Some(2), Some(5), Some(5), None]);
        assert_eq!((log.first_in_memory(), log.last()), (Index(5), Index(5)));
    }

    #[test]
    fn truncation_below_memory_leaves_an_empty_tail() {
        let mut log = log(&[1, 1, 2, 5, 5]);
        for _ in 0..4 {
            log.evict_first();
        }
        log.truncate(Index(3));
        assert_eq!((log.last(), log.last_epoch(), log.bytes()), (Index(2), 1, 0));
        log.push(Term(7));
        assert_eq!((log.last(), log.epoch_at(Index(3))), (Index(3), Some(7)));
    }

    #[test]
    fn compaction_keeps_the_terms_of_what_is_left() {
        for base in 0..=5 {
            for evicted in 0..=5 {
                let mut log = log(&[1, 1, 2, 5, 5]);
                (0..evicted).for_each(|_| log.evict_first());
                log.compact(Index(base), log.epoch_at(Index(base)).unwrap());
                let terms: Vec<_> = (0..7).map(|i| log.epoch_at(Index(i))).collect();
                let all = [Some(0), Some(1), Some(1), Some(2), Some(5), Some(5), None];
                assert_eq!(terms[base as usize..], all[base as usize..], "base {base}");
                assert_eq!((log.base(), log.last()), (Index(base), Index(5)));
                assert_eq!(log.first_in_memory(), Index(base.max(evicted) + 1));
                log.push(Term(7));
                assert_eq!((log.last(), log.epoch_at(Index(6))), (Index(6), Some(7)));
                if base < 5 {
                    log.truncate(Index(base + 1));
                    assert_eq!((log.last(), log.last_epoch()), (Index(base), log.base_epoch));
                }
            }
        }
    }

    #[test]
    fn hints_skip_whole_terms() {
        let log = log(&[1, 1, 2, 5, 5]);
        assert_eq!(log.last_not_above(Index(9), 9), (Index(5), 5));
        assert_eq!(log.last_not_above(Index(5), 4), (Index(3), 2));
        assert_eq!(log.last_not_above(Index(4), 1), (Index(2), 1));
        assert_eq!(log.last_not_above(Index(4), 0), (Index(0), 0));
    }

    #[test]
    fn a_batch_holds_at_least_one_entry() {
        let log = log(&[1, 1, 2]);
        assert_eq!(log.batch(Index(2), 0).0.len(), 1);
        assert_eq!(log.batch(Index(2), 1 << 20).0.len(), 2);
        assert_eq!(log.batch(Index(4), 1 << 20).0.len(), 0);
    }

    #[test]
    fn a_suffix_holds_as_much_as_fits() {
        let log = log(&[1, 1, 2, 5, 5]);
        let cost = log.get(Index(1)).map_or(0, LogEntry::cost);
        assert_eq!(log.suffix(Index(4), 1 << 20).0, Index(3));
        assert_eq!(log.suffix(Index(1), 3 * cost).0, Index(2));
        assert_eq!(log.suffix(Index(1), cost - 1), (Index(5), Vec::new()));
        assert_eq!(log.suffix(Index(1), 1 << 20).1.len(), 5);
    }
}
