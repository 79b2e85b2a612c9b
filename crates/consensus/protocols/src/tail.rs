//! The end of a log in memory: consecutive entries, in the lists in which they were appended.
//!
//! Appending, sending and delivering a whole list takes the same time for any number of entries.

use crate::log::{Entries, Entry, Index};
use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

/// Consecutive entries with their positions. Entries are appended at the end, and removed at either end.
///
/// ```
/// use synod_protocols::log::{Entry, Epoch, Index, Payload};
/// use synod_protocols::tail::Tail;
///
/// let mut tail = Tail::after(Index(4));
/// tail.append((1..=3).map(|n| Entry { epoch: Epoch(n), payload: Payload::Noop }).collect());
/// tail.evict_to(Index(5));
/// assert_eq!((tail.first(), tail.last(), tail.len()), (Index(6), Index(7), 2));
/// ```
#[derive(Clone, Debug)]
pub struct Tail {
    first: Index,
    last: Index,
    chunks: VecDeque<Chunk>,
    /// Size of the entries before `first`, in bytes.
    bytes_evicted: u64,
    /// Size of the entries up to `last`, in bytes.
    bytes_appended: u64,
}

/// Entries that were appended together; at least one.
#[derive(Clone, Debug)]
struct Chunk {
    first: Index,
    /// Size of all earlier entries, in bytes. Sizes of ranges are differences of these sums.
    bytes_before: u64,
    entries: Entries,
}

impl Chunk {
    /// Returns the number of this chunk's entries before `index`.
    #[inline]
    fn count_before(&self, index: Index) -> usize {
        index.0.saturating_sub(self.first.0).min(self.entries.len() as u64) as usize
    }
}

/// Reading.
impl Tail {
    /// Position of the first entry; `last + 1` if there is none.
    #[inline]
    pub fn first(&self) -> Index {
        self.first
    }

    /// Position of the last entry; `first - 1` if there is none.
    #[inline]
    pub fn last(&self) -> Index {
        self.last
    }

    /// Number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        (self.last.next().0 - self.first.0) as usize
    }

    /// True if there are no entries.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Sum of [`Entry::cost`], in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        (self.bytes_appended - self.bytes_evicted) as usize
    }

    /// Returns the size of the entries after `index`, in bytes.
    #[inline]
    pub fn bytes_after(&self, index: Index) -> usize {
        if index >= self.last { 0 } else { (self.bytes_appended - self.bytes_before(index.next())) as usize }
    }

    /// Returns the entry at `index`, if it is in this tail.
    #[inline]
    pub fn get(&self, index: Index) -> Option<&Entry> {
        let chunk = self.chunks.get(self.chunk_of(index))?;
        chunk.entries.get(usize::try_from(index.0.checked_sub(chunk.first.0)?).ok()?)
    }

    /// Returns those of the entries `from..=to` that are in this tail.
    pub fn range(&self, from: Index, to: Index) -> impl DoubleEndedIterator<Item = &Entry> {
        self.chunks_with(from, to)
            .flat_map(move |chunk| &chunk.entries[chunk.count_before(from)..chunk.count_before(to.next())])
    }

    /// Like [`Tail::range`], with positions. It skips commands that are not in the
    /// [outline](Entries::outline) of their list.
    pub fn outline(&self, from: Index, to: Index) -> impl Iterator<Item = (Index, &Entry)> {
        self.chunks_with(from, to).flat_map(move |chunk| {
            let start = chunk.count_before(from);
            let outline = chunk.entries.outline().get(start..).unwrap_or_default();
            (chunk.first.0 + start as u64..=to.0).map(Index).zip(outline)
        })
    }

    /// Returns the entries `from..=to`. They are copied only if they were not appended together.
    ///
    /// # Panics
    /// If one of them is not in this tail.
    #[inline]
    pub fn entries(&self, from: Index, to: Index) -> Entries {
        match self.last_list(from, to) {
            Some(entries) => entries.clone(),
            None => self.collect(from, to),
        }
    }

    /// Returns the longest prefix of `from..=to` whose size is at most `bytes_max`, but at least one entry if
    /// there is any.
    ///
    /// # Panics
    /// If `from` is before this tail.
    #[inline]
    pub fn batch(&self, from: Index, to: Index, bytes_max: usize) -> Entries {
        let to = to.min(self.last);
        match self.last_list(from, to) {
            Some(entries) if entries.cost() <= bytes_max => entries.clone(),
            _ => self.collect(from, self.last_that_fits(from, to, bytes_max)),
        }
    }

    /// Returns the list that was appended last, if it is `from..=to`. That is the usual case.
    #[inline]
    fn last_list(&self, from: Index, to: Index) -> Option<&Entries> {
        self.chunks.back().filter(|chunk| (chunk.first, self.last) == (from, to)).map(|chunk| &chunk.entries)
    }

    #[inline(never)]
    fn last_that_fits(&self, from: Index, to: Index, bytes_max: usize) -> Index {
        assert!(from >= self.first, "only entries in memory can be sent");
        if from > to || self.bytes_after(from.previous()) - self.bytes_after(to) <= bytes_max {
            return to;
        }
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.cost();
            bytes <= bytes_max
        };
        Index(from.0 + self.range(from, to).take_while(fits).count().saturating_sub(1) as u64)
    }

    #[inline(never)]
    fn collect(&self, from: Index, to: Index) -> Entries {
        if from > to {
            return Entries::default();
        }
        assert!(from >= self.first && to <= self.last, "the entries are in memory");
        let chunk = &self.chunks[self.chunk_of(to)];
        if from >= chunk.first {
            return chunk.entries.slice(chunk.count_before(from)..chunk.count_before(to.next()));
        }
        // The length of a range is known, so the list is allocated once.
        let mut entries = self.range(from, to);
        (from.0..=to.0).map(|_| entries.next().expect("chunks have no gaps").clone()).collect()
    }

    /// Returns the size of the entries before `index`, in bytes. All evicted entries count.
    #[inline(never)]
    fn bytes_before(&self, index: Index) -> u64 {
        let Some(chunk) = self.chunks.get(self.chunk_of(index)) else { return self.bytes_appended };
        let earlier = &chunk.entries[..chunk.count_before(index)];
        chunk.bytes_before + earlier.iter().map(Entry::cost).sum::<usize>() as u64
    }

    /// Returns the chunks that may have entries of `from..=to`.
    #[inline]
    fn chunks_with(&self, from: Index, to: Index) -> impl DoubleEndedIterator<Item = &Chunk> {
        let is_empty = from > to || self.is_empty();
        let places = if is_empty { 0..0 } else { self.chunk_of(from)..self.chunk_of(to) + 1 };
        places.map(|place| &self.chunks[place])
    }

    /// Returns the place of the last chunk that begins at or before `index`; 0 if there is none.
    #[inline]
    fn chunk_of(&self, index: Index) -> usize {
        let last_place = self.chunks.len().saturating_sub(1) as u64;
        if self.chunks.back().is_none_or(|chunk| chunk.first <= index) {
            return last_place as usize;
        }
        // No chunk is empty, so an index near either end of the log is in one of the chunks there.
        let mut low = last_place.saturating_sub(self.last.0 - index.0) as usize;
        let mut high = last_place.min(index.next().0.saturating_sub(self.first.0)) as usize;
        while low + 1 < high {
            let middle = low.midpoint(high);
            if self.chunks[middle].first <= index { low = middle } else { high = middle }
        }
        low
    }
}

/// Changes.
impl Tail {
    /// Creates an empty tail. Its first entry will follow `index`.
    pub fn after(index: Index) -> Tail {
        Tail {
            first: index.next(),
            last: index,
            chunks: VecDeque::new(),
            bytes_evicted: 0,
            bytes_appended: 0,
        }
    }

    /// Appends entries without copying them.
    #[inline(always)]
    pub fn append(&mut self, entries: Entries) {
        if !entries.is_empty() {
            let first = self.last.next();
            let bytes_before = self.bytes_appended;
            self.last.0 += entries.len() as u64;
            self.bytes_appended += entries.cost() as u64;
            self.chunks.push_back(Chunk { first, bytes_before, entries });
        }
    }

    /// Removes the entries from `from` on, which may be before the first one.
    pub fn truncate(&mut self, from: Index) {
        if from > self.last {
            return;
        }
        self.bytes_appended = self.bytes_before(from);
        self.chunks.truncate(self.chunks.partition_point(|chunk| chunk.first < from));
        if let Some(chunk) = self.chunks.back_mut() {
            chunk.entries.truncate((from.0 - chunk.first.0) as usize);
        }
        (self.first, self.last) = (self.first.min(from), from.previous());
    }

    /// Removes the entries up to `index`. If that is after the last one, the next entry will follow `index`.
    pub fn evict_to(&mut self, index: Index) {
        while let Some(chunk) = self.chunks.front_mut()
            && chunk.first <= index
        {
            let count = chunk.count_before(index.next());
            let cost = chunk.entries.cost();
            if count == chunk.entries.len() {
                self.bytes_evicted += cost as u64;
                self.chunks.pop_front();
            } else {
                chunk.entries.skip(count);
                self.bytes_evicted += (cost - chunk.entries.cost()) as u64;
                (chunk.first, chunk.bytes_before) = (index.next(), self.bytes_evicted);
            }
        }
        (self.first, self.last) = (self.first.max(index.next()), self.last.max(index));
    }

    /// Removes and returns the first `count` entries. They do not keep the others in memory.
    ///
    /// # Panics
    /// If there are fewer.
    pub fn take(&mut self, count: usize) -> Entries {
        let last = Index(self.first.previous().0 + count as u64);
        let entries = self.entries(self.first, last);
        self.evict_to(last);
        if self.is_empty() { entries } else { entries.to_vec().into() }
    }
}

/// Hashes the entries, but neither their positions nor their division into lists.
impl Hash for Tail {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.range(self.first, self.last).for_each(|entry| entry.hash(state));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Epoch, Payload};
    use crate::rng::Rng;
    use alloc::collections::BTreeMap;
    use alloc::vec;
    use alloc::vec::Vec;

    fn entry(rng: &mut Rng) -> Entry {
        let command = Payload::Command(vec![0; rng.below(40) as usize].into());
        Entry {
            epoch: Epoch(rng.below(9) / 8),
            payload: if rng.chance(1, 6) { Payload::Noop } else { command },
        }
    }

    #[test]
    fn a_tail_equals_a_map_of_its_entries_after_any_changes() {
        for seed in 0..500 {
            let mut rng = Rng::new(seed);
            let mut tail = Tail::after(Index(3));
            let mut plain = BTreeMap::new();
            for _ in 0..60 {
                let index = Index(rng.between(1, tail.last().0 + 2));
                match rng.below(10) {
                    0 => {
                        tail.evict_to(index);
                        plain.retain(|at, _| *at > index);
                    }
                    1 => {
                        tail.truncate(index);
                        plain.retain(|at, _| *at < index);
                    }
                    2 => {
                        let taken = tail.take(plain.len() / 2);
                        assert!(
                            taken.iter().all(|entry| *entry == plain.pop_first().unwrap().1),
                            "seed {seed}"
                        );
                    }
                    _ => {
                        let entries: Entries = (0..rng.below(5)).map(|_| entry(&mut rng)).collect();
                        plain.extend((tail.last().next().0..).map(Index).zip(entries.to_vec()));
                        tail.append(entries);
                    }
                }
                let to = Index(rng.below(tail.last().0 + 3));
                assert_equals(&tail, &plain, (index, to), rng.below(400) as usize, seed);
            }
        }
    }

    #[test]
    fn taken_entries_do_not_keep_later_ones_in_memory() {
        let command = bytes::Bytes::from(vec![1]);
        let payloads = [Payload::Noop, Payload::Command(command.clone())];
        let mut tail = Tail::after(Index::ZERO);
        tail.append(payloads.into_iter().map(|payload| Entry { epoch: Epoch(1), payload }).collect());
        let taken = tail.take(1);
        drop(tail);
        assert!(command.is_unique() && taken.len() == 1);
    }

    /// Compares in total, and in the range `from..=to`.
    fn assert_equals(
        tail: &Tail,
        plain: &BTreeMap<Index, Entry>,
        (from, to): (Index, Index),
        bytes_max: usize,
        seed: u64,
    ) {
        let bytes_after = |index: Index| plain.range(index.next()..).map(|(_, entry)| entry.cost()).sum();
        assert!(plain.keys().copied().eq((tail.first().0..=tail.last().0).map(Index)), "seed {seed}");
        assert_eq!(
            (tail.bytes(), tail.bytes_after(to)),
            (bytes_after(Index(0)), bytes_after(to)),
            "seed {seed}"
        );
        assert_eq!((tail.get(from), tail.len()), (plain.get(&from), plain.len()), "seed {seed}");

        let part = plain.range(from..).take_while(|(at, _)| **at <= to).map(|(at, entry)| (*at, entry));
        let is_noop = |(_, entry): &(Index, &Entry)| entry.payload == Payload::Noop;
        assert!(tail.outline(from, to).filter(is_noop).eq(part.clone().filter(is_noop)), "seed {seed}");
        let mut part: Vec<Entry> = part.map(|(_, entry)| entry.clone()).collect();
        assert!(tail.range(from, to).eq(&part), "seed {seed}");
        assert_eq!(*tail.entries(from.max(tail.first()), to.min(tail.last())), part, "seed {seed}");
        while part.len() > 1 && part.iter().map(Entry::cost).sum::<usize>() > bytes_max {
            part.pop();
        }
        assert_eq!(*tail.batch(from.max(tail.first()), to, bytes_max), part, "seed {seed}");
    }
}
