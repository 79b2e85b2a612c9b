//! Merges sorted sources into one sequence of pairs, for reads, flushes and merges of tables.
//!
//! A source reports an error as an entry at the first key that it may lack. So the pairs of all sources
//! before that key come first, and an older value never takes the place of an unreadable one.

use super::block::Pair;
use super::file::{Caching, DataFile, Extent};
use super::memtable::Memtable;
use crate::error::StateError;
use bytes::Bytes;

/// The keys from the first (inclusive) to the second (exclusive; `None` means the end).
pub(crate) type KeyRange<'a> = (&'a [u8], Option<&'a [u8]>);

pub(crate) const ALL_KEYS: KeyRange<'static> = (&[], None);

/// Entries in order of their keys.
pub(crate) type Source<'a> = Box<dyn Iterator<Item = (Bytes, Entry<'a>)> + 'a>;

pub(crate) enum Entry<'a> {
    /// A value, or a removal.
    Write(Option<Bytes>),
    /// A large value. It is read only if the scan reaches it, and no newer source has its key.
    Large(&'a DataFile, Extent, Caching),
    /// A large value that was removed or replaced. It hides no other entry. Skipping it in its source would
    /// delay scans that end before it.
    Obsolete,
    /// The source cannot be read from this key on.
    Unreadable(StateError),
}

pub(crate) fn of_memtable<'a>(memtable: &'a Memtable, (from, to): KeyRange<'a>) -> Source<'a> {
    let pairs = memtable.range(from, to).map(|record| record.shared());
    Box::new(pairs.map(|(key, value)| (key, Entry::Write(value))))
}

/// The newest write of each key, in order of the keys. It must not be used after an error.
pub(crate) struct Scan<'a> {
    sources: Vec<Source<'a>>,
    /// The next key of each source, in descending order.
    heads: Vec<Head<'a>>,
    /// The source whose head was taken last. It advances only if the scan continues.
    taken: Option<usize>,
    last_key: Option<Bytes>,
    /// Number of entries so far, including hidden ones, and at least one for each source.
    pub(crate) visited: u64,
}

struct Head<'a> {
    key: Bytes,
    /// Position in [`Scan::sources`].
    source: usize,
    entry: Entry<'a>,
}

impl<'a> Scan<'a> {
    /// Merges sources, of which the newest comes first.
    pub(crate) fn new(sources: impl Iterator<Item = Source<'a>>) -> Scan<'a> {
        let mut scan =
            Scan { sources: sources.collect(), heads: Vec::new(), taken: None, last_key: None, visited: 0 };
        (0..scan.sources.len()).for_each(|source| scan.advance(source));
        scan
    }

    fn advance(&mut self, source: usize) {
        self.visited += 1;
        if let Some((key, entry)) = self.sources[source].next() {
            let at = self.heads.partition_point(|head| (&head.key, head.source) > (&key, source));
            self.heads.insert(at, Head { key, source, entry });
        }
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Pair, StateError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(source) = self.taken.take() {
                self.advance(source);
            }
            let Head { key, source, entry } = self.heads.pop()?;
            self.taken = Some(source);
            let value = match entry {
                Entry::Unreadable(error) => Err(error),
                Entry::Obsolete => continue,
                _ if self.last_key.as_ref() == Some(&key) => continue,
                Entry::Write(value) => Ok(value),
                Entry::Large(file, extent, caching) => file.read(extent, caching).map(Some),
            };
            self.last_key = Some(key.clone());
            return Some(value.map(|value| (key, value)));
        }
    }
}
