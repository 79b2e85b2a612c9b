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

use crate::log::{Entries, Entry, Epoch, Index};
use crate::tail::Tail;
use alloc::vec::Vec;
use core::hash::Hash;

/// A log whose epochs never decrease. `T` is the protocol's own type for epochs.
#[derive(Clone, Debug)]
pub struct EpochLog<T> {
    /// Position before the first entry: the point of the latest snapshot.
    base_index: Index,
    /// Epoch of the entry at `base_index`.
    base_epoch: T,
    /// Start of each epoch, in ascending order. The first one begins right after the base.
    runs: Vec<Run<T>>,
    /// Copy of the last run; the base if there is none. Almost all lookups need only this one.
    last_run: Run<T>,
    /// The entries in memory.
    tail: Tail,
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

impl<T: Copy + Ord + From<Epoch>> EpochLog<T> {
    /// Creates an empty log after a snapshot.
    pub fn after(base_index: Index, base_epoch: T) -> EpochLog<T> {
        EpochLog {
            base_index,
            base_epoch,
            runs: Vec::new(),
            last_run: Run { first: base_index, epoch: base_epoch },
            tail: Tail::after(base_index),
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
    pub fn base_epoch(&self) -> T {
        self.base_epoch
    }

    /// Position of the last entry; the base if there is none.
    pub fn last(&self) -> Index {
        self.tail.last()
    }

    /// Epoch of the last entry; that of the base if there is none.
    pub fn last_epoch(&self) -> T {
        self.last_run.epoch
    }

    /// First position in memory; `last + 1` if there is none.
    pub fn first_in_memory(&self) -> Index {
        self.tail.first()
    }

    /// Size of the entries in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.tail.bytes()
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

    /// Checks the order of the log's positions. A protocol calls it at the end of each step.
    ///
    /// # Panics
    /// If the protocol has a bug. No message or record can cause that.
    pub fn assert_invariants(&self) {
        let log = self.base_index..=self.last();
        assert!(log.contains(&self.committed), "the commit index is in the log");
        assert!(log.contains(&self.stored), "the stored entries are in the log");
        assert!(self.first_in_memory() > self.base_index, "no entry before the base is in memory");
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
    #[inline(always)]
    pub fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last(), "what is committed is in the log");
        if index > self.committed {
            self.uncommitted_bytes = self.tail.bytes_after(index);
            self.committed = index;
        }
    }

    /// Returns the epoch at `index`, if it is between the base and the last entry.
    #[inline(always)]
    pub fn epoch_at(&self, index: Index) -> Option<T> {
        match index {
            _ if index > self.last() => None,
            _ if index >= self.last_run.first => Some(self.last_run.epoch),
            _ => (index >= self.base_index).then(|| self.epoch_before_end(index)),
        }
    }

    #[cold]
    fn epoch_before_end(&self, index: Index) -> T {
        match self.runs.partition_point(|run| run.first <= index) {
            0 => self.base_epoch,
            after => self.runs[after - 1].epoch,
        }
    }

    /// Returns the last position at or before `index` whose epoch is at most `epoch`, with its epoch. Returns
    /// the base if there is none.
    pub fn last_not_above(&self, index: Index, epoch: T) -> (Index, T) {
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
    pub fn get(&self, index: Index) -> Option<&Entry> {
        self.tail.get(index)
    }

    /// Appends an entry, whose epoch must not be below that of the last one.
    pub fn push(&mut self, entry: Entry) {
        self.append(entry.into());
    }

    /// Appends entries without copying them. Their epochs must not decrease.
    #[inline]
    pub fn append(&mut self, entries: Entries) {
        for (entry, index) in entries.outline().iter().zip(self.last().next().0..) {
            let epoch = T::from(entry.epoch);
            if epoch != self.last_epoch() || self.runs.is_empty() {
                self.begin_run(Run { first: Index(index), epoch });
            }
        }
        self.uncommitted_bytes += entries.cost();
        self.tail.append(entries);
    }

    #[cold]
    fn begin_run(&mut self, run: Run<T>) {
        assert!(run.epoch >= self.last_epoch(), "epochs never go back in a log");
        self.runs.push(run);
        self.copy_last_run();
    }

    fn copy_last_run(&mut self) {
        self.last_run = *self.runs.last().unwrap_or(&Run { first: self.base_index, epoch: self.base_epoch });
    }

    /// Removes the entries from `from` on, none of which may be committed.
    pub fn truncate(&mut self, from: Index) {
        assert!(from > self.committed, "what is committed stays");
        self.tail.truncate(from);
        self.uncommitted_bytes = self.tail.bytes_after(self.committed);
        while self.runs.last().is_some_and(|run| run.first >= from) {
            self.runs.pop();
        }
        self.copy_last_run();
        self.stored = self.stored.min(from.previous());
    }

    /// Moves the base up to `index`, because a durable snapshot covers the log up to there.
    ///
    /// `epoch` is the epoch of `index`. The log already knows it, except possibly for the base itself, whose
    /// stored epoch may be too low.
    pub fn compact(&mut self, index: Index, epoch: T) {
        assert!(index >= self.base_index && index <= self.last(), "the base moves up within the log");
        self.commit_to(index);
        self.store_to(index);
        let last = self.last();
        self.tail.evict_to(index);
        let begun = self.runs.partition_point(|run| run.first <= index);
        // The last of these runs continues after `index`, unless another run begins there.
        let goes_on =
            begun > 0 && index < last && self.runs.get(begun).is_none_or(|run| run.first > index.next());
        if goes_on {
            self.runs[begun - 1].first = index.next();
        }
        self.runs.drain(..begun - usize::from(goes_on));
        (self.base_index, self.base_epoch) = (index, epoch);
        self.copy_last_run();
    }

    /// Evicts the first entry from memory. It stays in the log.
    #[inline(never)]
    pub fn evict_first(&mut self) {
        self.tail.evict_to(self.tail.first().min(self.last()));
        self.uncommitted_bytes = self.uncommitted_bytes.min(self.bytes());
    }

    /// Evicts committed entries up to `applied` from memory, until the remaining committed ones have at most
    /// `bytes_max`.
    #[inline]
    pub fn evict(&mut self, applied: Index, bytes_max: usize) {
        while self.bytes() - self.uncommitted_bytes > bytes_max && self.tail.first() <= applied {
            self.evict_first();
        }
    }

    /// Returns the entries from `from` on whose total size is at most `bytes_max`, but at least one. `from`
    /// must be in memory.
    pub fn batch(&self, from: Index, bytes_max: usize) -> Entries {
        self.batch_until(from, self.last(), bytes_max)
    }

    /// Like [`EpochLog::batch`], with no entry after `to`.
    pub fn batch_until(&self, from: Index, to: Index, bytes_max: usize) -> Entries {
        self.tail.batch(from, to, bytes_max)
    }

    /// Returns the last entries of the log with the position before them: those from `from` on, but at most
    /// `bytes_max`.
    pub fn suffix(&self, from: Index, bytes_max: usize) -> (Index, Entries) {
        let mut cost = 0;
        let mut after = self.last();
        for entry in self.tail.range(Index::ZERO, self.last()).rev() {
            cost += entry.cost();
            if after < from || cost > bytes_max {
                break;
            }
            after = after.previous();
        }
        (after, self.entries(after.next(), self.last()))
    }

    /// Returns the entries from `from` on. `parts` are the parts of the log that the host has read from its
    /// disk.
    ///
    /// Each part has the position of its first entry. A part may begin before `from`, and may contain entries
    /// that were replaced since.
    pub fn of_parts(&self, from: Index, parts: impl Iterator<Item = (Index, Entries)>) -> Entries {
        let mut next = from;
        let mut found = Vec::new();
        for (first, entries) in parts {
            for (index, entry) in (first.0..).map(Index).zip(entries.iter()) {
                if index == next && self.epoch_at(index) == Some(entry.epoch.into()) {
                    found.push(entry.clone());
                    next = next.next();
                }
            }
        }
        found.into()
    }

    /// Returns the entries `from..=to`, which must be in memory. They are copied only if they were not
    /// appended together.
    pub fn entries(&self, from: Index, to: Index) -> Entries {
        self.tail.entries(from, to)
    }
}

impl<T: Hash> Hash for EpochLog<T> {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        (self.base_index, &self.base_epoch, &self.runs, self.tail.first(), &self.tail).hash(state);
    }
}

/// True if entries that follow `after` answer a request for the position and epoch `asked`. Such an answer
/// begins at the sender's [`EpochLog::last_not_above`]. `first` is the epoch of its first entry.
///
/// Only such an answer may cause the next request. Otherwise each duplicated message would start another
/// sequence of requests, and their number would grow exponentially with the length of the transfer.
pub fn is_answer<T: Ord>(asked: (Index, T), after: Index, first: Option<T>) -> bool {
    after == asked.0 || after < asked.0 && first.is_none_or(|first| first > asked.1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Payload;
    use crate::rng::Rng;

    /// A protocol's type for epochs.
    type Log = EpochLog<u64>;

    impl From<Epoch> for u64 {
        fn from(epoch: Epoch) -> u64 {
            epoch.0
        }
    }

    fn entry(epoch: u64) -> Entry {
        Entry { epoch: Epoch(epoch), payload: Payload::Noop }
    }

    fn log(terms: &[u64]) -> Log {
        let mut log = Log::after(Index::ZERO, 0);
        log.append(terms.iter().copied().map(entry).collect());
        log
    }

    #[test]
    fn the_sizes_of_appended_lists_change_no_result() {
        for seed in 0..300 {
            let mut rng = Rng::new(seed);
            let mut log = log(&[]);
            let mut plain = Vec::new();
            for _ in 0..40 {
                let last = log.last().0;
                let committed = log.committed().0;
                match rng.below(6) {
                    0 => log.evict_first(),
                    1 => log.commit_to(Index(rng.below(last + 1))),
                    2 => {
                        let kept = committed + rng.below(last - committed + 1);
                        log.truncate(Index(kept + 1));
                        plain.truncate(kept as usize);
                    }
                    _ => {
                        let mut epoch = log.last_epoch();
                        plain.extend((0..rng.below(5)).map(|size| {
                            epoch += rng.below(2);
                            let payload = Payload::Command(alloc::vec![0; size as usize].into());
                            Entry { epoch: Epoch(epoch), payload }
                        }));
                        log.append(plain[last as usize..].to_vec().into());
                    }
                }
                assert_equals(&log, &plain, rng.below(last + 3), rng.below(last + 3), seed);
            }
        }
    }

    /// Compares a log with a list of all its entries, in total and in the range `from..=to`.
    fn assert_equals(log: &Log, plain: &[Entry], from: u64, to: u64, seed: u64) {
        let first = log.first_in_memory().0;
        let last = plain.len() as u64;
        let part = |from: u64, to: u64| (from.max(first)..=to.min(last)).map(|at| &plain[at as usize - 1]);
        let cost = |from| part(from, last).map(Entry::cost).sum::<usize>();
        let sizes = (log.last().0, log.bytes(), log.uncommitted_bytes());
        assert_eq!(sizes, (last, cost(first), cost(log.committed().0 + 1)), "seed {seed}");
        assert_eq!(log.get(Index(from)), part(from, from).next(), "seed {seed}");
        let entries = log.entries(Index(from.max(first)), Index(to.min(last)));
        assert!(entries.iter().eq(part(from, to)), "seed {seed}");
        assert!((1..).zip(plain).all(|(at, entry)| log.epoch_at(Index(at)) == Some(entry.epoch.0)));
    }

    #[test]
    fn the_last_position_that_a_record_may_have_can_be_appended() {
        let mut log = Log::after(Index(u64::MAX - 2), 0);
        log.push(entry(1));
        assert_eq!(log.get(Index(u64::MAX - 1)), Some(&entry(1)));
    }

    #[test]
    fn entries_that_were_appended_together_are_not_copied() {
        let log = log(&[1, 1, 2]);
        let batch = log.batch(Index(2), 1 << 20);
        assert!(core::ptr::eq(&batch[0], log.get(Index(2)).unwrap()));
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
        log.push(entry(7));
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
                log.push(entry(7));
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
        assert_eq!(log.batch(Index(2), 0).len(), 1);
        assert_eq!(log.batch(Index(2), 1 << 20).len(), 2);
        assert_eq!(log.batch(Index(4), 1 << 20).len(), 0);
    }

    #[test]
    fn a_suffix_holds_as_much_as_fits() {
        let log = log(&[1, 1, 2, 5, 5]);
        let cost = log.get(Index(1)).map_or(0, Entry::cost);
        assert_eq!(log.suffix(Index(4), 1 << 20).0, Index(3));
        assert_eq!(log.suffix(Index(1), 3 * cost).0, Index(2));
        assert_eq!(log.suffix(Index(1), cost - 1), (Index(5), Entries::default()));
        assert_eq!(log.suffix(Index(1), 1 << 20).1.len(), 5);
    }
}
