//! Recent writes in memory, in order of their keys.
//!
//! A memtable only grows, and is freed as a whole. So its writes follow each other in large chunks, and a B+
//! tree has 24 bytes for each key. A `BTreeMap` of shared slices needs 144, and reference counts for each
//! write.
//!
//! All keys of a node have the prefix that its two bounds share. An entry contains the 15 bytes after that
//! prefix, so that few comparisons read a chunk (Graefe, "Modern B-tree techniques", 2011, section 3.7). That
//! is enough to tell the versions of a key apart.
//!
//! A clone shares the records and all nodes but the root. A later write copies only the nodes on its path, so
//! a view costs the same for a memtable of any size.

use bytes::{BufMut, Bytes, BytesMut};
use std::sync::Arc;

/// Size of a chunk, in bytes, once the memtable has that size. A larger write gets a chunk of its own size.
const CHUNK_BYTES: usize = 256 << 10;
/// Size of the first chunk, in bytes.
const CHUNK_BYTES_MIN: usize = 4 << 10;
/// Number of entries at which a node is split.
const ENTRIES_MAX: usize = 32;
/// Number of a key's bytes in an entry.
const HEAD_BYTES: usize = 15;
/// Size of a record's header, in bytes: the lengths of its key and its value.
const HEADER_BYTES: usize = 8;
/// Size of a small record, in bytes, for estimates of their number.
const RECORD_BYTES_USUAL: usize = 32;
/// Length of the value in the header of a removal.
const REMOVED: u32 = u32::MAX;
/// Memory of a part of [`Records`], in bytes. It is fixed, so that WebAssembly flushes at the same moments.
const PART_BYTES: usize = 32;
/// Memory of a key in the tree, in bytes, if its node is only half full.
const ENTRY_BYTES: usize = 2 * size_of::<Entry>();

/// A key with its value. A removed key has none.
pub(crate) type Write<'a> = (&'a [u8], Option<&'a [u8]>);

/// Writes in order of their keys, with the last one for each key.
#[derive(Clone, Default)]
pub(crate) struct Memtable {
    records: Records,
    /// Unused rest of the last chunk.
    spare: BytesMut,
    root: Node,
    bytes: usize,
    /// Sequence number of its last commit.
    pub(crate) sequence: u64,
}

/// All writes in order of time, in parts of chunks.
#[derive(Clone, Default)]
struct Records(Arc<boxcar::Vec<Bytes>>);

/// Position of a record.
#[derive(Clone, Copy)]
struct Place {
    part: u32,
    offset: u32,
}

#[derive(Clone, Copy)]
struct Entry {
    head: Head,
    place: Place,
}

/// The [`HEAD_BYTES`] bytes of a key after its node's prefix, padded with zeros. Then their number, or one
/// more for a longer key. Different heads have the order of their keys.
type Head = [u64; 2];

#[derive(Clone, Default)]
struct Node {
    /// Length of the prefix that all keys in this node's range share, in bytes.
    shared: usize,
    /// In a leaf: the writes. In other nodes: the first key of each child but the first.
    entries: Vec<Entry>,
    children: Vec<Arc<Node>>,
}

/// The first key that a node may have, and the first one after its range. `None` means no bound.
type Bounds = (Option<Place>, Option<Place>);

/// Keys with the positions of their records.
type Keys<'a> = &'a [(&'a [u8], Place)];

/// A write in a memtable.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    part: &'a Bytes,
    pub(crate) key: &'a [u8],
    pub(crate) value: Option<&'a [u8]>,
}

impl Record<'_> {
    /// Returns the key and the value. They share the memory of the memtable.
    pub(crate) fn shared(self) -> (Bytes, Option<Bytes>) {
        (self.part.slice_ref(self.key), self.shared_value())
    }

    pub(crate) fn shared_value(self) -> Option<Bytes> {
        self.value.map(|value| self.part.slice_ref(value))
    }

    fn len(self) -> usize {
        record_bytes((self.key, self.value))
    }
}

fn record_bytes((key, value): Write<'_>) -> usize {
    HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

impl Records {
    #[inline]
    fn at(&self, place: Place) -> Record<'_> {
        let part = &self.0[place.part as usize];
        let (header, rest) = part[place.offset as usize..].split_first_chunk().expect("a record begins here");
        let lengths = u64::from_le_bytes(*header);
        let (key, rest) = rest.split_at(lengths as u32 as usize);
        let value = Some((lengths >> 32) as u32).filter(|len| *len != REMOVED);
        Record { part, key, value: value.map(|len| &rest[..len as usize]) }
    }
}

impl Memtable {
    pub(crate) fn is_empty(&self) -> bool {
        self.root.entries.is_empty()
    }

    /// True if no clone shares its records, so that dropping it frees them.
    pub(crate) fn is_last_clone(&self) -> bool {
        Arc::strong_count(&self.records.0) == 1
    }

    /// Size in memory, in bytes. Overwritten values stay in their chunks, so they count.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds writes. They replace earlier ones of the same keys. Ascending keys are the fastest.
    ///
    /// # Panics
    /// If a write has 4 GiB or more.
    pub(crate) fn write(&mut self, writes: &mut dyn Iterator<Item = Write<'_>>) {
        for (key, value) in writes {
            let bytes = record_bytes((key, value));
            assert!(bytes < REMOVED as usize, "the limit of requests is far lower");
            if self.spare.capacity() - self.spare.len() < bytes {
                self.insert_written();
                self.spare =
                    BytesMut::with_capacity(bytes.max(self.bytes.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES)));
            }
            self.spare.put_u32_le(key.len() as u32);
            self.spare.put_u32_le(value.map_or(REMOVED, |value| value.len() as u32));
            self.spare.put_slice(key);
            self.spare.put_slice(value.unwrap_or_default());
        }
        self.insert_written();
    }

    /// Adds the records in `spare` to the tree.
    fn insert_written(&mut self) {
        let len = self.spare.len();
        if len == 0 {
            return;
        }
        let part = self.records.0.push(self.spare.split().freeze());
        let mut place = Place { part: part as u32, offset: 0 };
        self.bytes += len + PART_BYTES;
        let mut keys = Vec::with_capacity(len.min(CHUNK_BYTES) / RECORD_BYTES_USUAL);
        while (place.offset as usize) < len {
            let record = self.records.at(place);
            keys.push((record.key, place));
            place.offset += record.len() as u32;
        }
        let mut tree = Insertion { records: &self.records, added: 0 };
        for mut ascending in keys.chunk_by(|(one, _), (next, _)| one < next) {
            while let Some((first, right)) = tree.insert(&mut self.root, &mut ascending, (None, None)) {
                let entries = vec![Entry { head: head(self.records.at(first).key, 0), place: first }];
                let children = [std::mem::take(&mut self.root), right].map(Arc::new).into();
                self.root = Node { shared: 0, entries, children };
            }
        }
        self.bytes += tree.added * ENTRY_BYTES;
    }

    /// Returns the last write of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Record<'_>> {
        let mut node = &self.root;
        while !node.children.is_empty() {
            node = &node.children[node.child_for(&self.records, key)];
        }
        let at = node.search(&self.records, key).ok()?;
        Some(self.records.at(node.entries[at].place))
    }

    /// Returns the writes from `from` (inclusive) to `to` (exclusive; `None` means the end).
    pub(crate) fn range<'a>(&'a self, from: &[u8], to: Option<&'a [u8]>) -> Writes<'a> {
        let mut node = &self.root;
        let mut above = Vec::new();
        while !node.children.is_empty() {
            let at = node.child_for(&self.records, from);
            above.push(node.children[at + 1..].iter());
            node = &node.children[at];
        }
        let first = node.search(&self.records, from).unwrap_or_else(|at| at);
        Writes { records: &self.records, leaf: node.entries[first..].iter(), above, to }
    }
}

/// Returns the head of a key whose first `shared` bytes are the prefix.
fn head(key: &[u8], shared: usize) -> Head {
    let rest = &key[shared..];
    let bytes = match (rest.first_chunk(), key.last_chunk()) {
        (Some(first), _) => u128::from_be_bytes(*first) & !0xff,
        (None, Some(last)) => u128::from_be_bytes(*last).unbounded_shl(8 * (16 - rest.len() as u32)),
        (None, None) => padded(key) << (8 * shared),
    };
    [(bytes >> 64) as u64, bytes as u64 | rest.len().min(HEAD_BYTES + 1) as u64]
}

/// Returns a key of fewer than 16 bytes as a number, padded with zeros.
fn padded(key: &[u8]) -> u128 {
    let word = |bytes: &[u8; 8]| u128::from(u64::from_be_bytes(*bytes));
    match key.first_chunk().zip(key.last_chunk()) {
        // The two words overlap.
        Some((first, last)) => word(first) << 64 | word(last) << (8 * (16 - key.len())),
        None => u128::from(key.iter().rfold(0, |word, byte| word >> 8 | u64::from(*byte) << 56)) << 64,
    }
}

/// An insertion of many keys. Neighbours share their way through the tree.
struct Insertion<'a> {
    records: &'a Records,
    /// Number of keys that were new.
    added: usize,
}

impl Insertion<'_> {
    /// Inserts or replaces ascending keys of a node's range, and takes them out of `keys`. Stops if the node
    /// has to be split. Then returns the new node after it, with the first key of that node's range.
    fn insert(&mut self, node: &mut Node, keys: &mut Keys<'_>, bounds: Bounds) -> Option<(Place, Node)> {
        let records = self.records;
        while node.entries.len() < ENTRIES_MAX {
            let &(key, place) = keys.first()?;
            if node.children.is_empty() {
                match node.search(records, key) {
                    Ok(at) => node.entries[at].place = place,
                    Err(at) => {
                        node.entries.insert(at, Entry { head: head(key, node.shared), place });
                        self.added += 1;
                    }
                }
                *keys = &keys[1..];
                continue;
            }
            let at = node.child_for(records, key);
            let bound = |at: usize| node.entries.get(at).map(|entry| entry.place);
            let inner = (at.checked_sub(1).and_then(bound).or(bounds.0), bound(at).or(bounds.1));
            let count = node.count_for(records, at, keys);
            let mut own = &keys[..count];
            if let Some((first, right)) = self.insert(Arc::make_mut(&mut node.children[at]), &mut own, inner)
            {
                let head = head(records.at(first).key, node.shared);
                node.entries.insert(at, Entry { head, place: first });
                node.children.insert(at + 1, Arc::new(right));
            }
            *keys = &keys[count - own.len()..];
        }
        Some(node.split(records, bounds))
    }
}

impl Node {
    /// Finds a key of this node's range, as `binary_search` does.
    fn search(&self, records: &Records, key: &[u8]) -> Result<usize, usize> {
        let number = |[high, low]: Head| u128::from(high) << 64 | u128::from(low);
        let head = head(key, self.shared);
        // A linear search loads all cache lines at once, and a binary one each after the other.
        let start = self.entries.iter().filter(|entry| number(entry.head) < number(head)).count();
        let equal = self.entries[start..].iter().take_while(|entry| entry.head == head).count();
        if key.len() - self.shared <= HEAD_BYTES {
            return if equal == 0 { Err(start) } else { Ok(start) };
        }
        let found =
            self.entries[start..][..equal].binary_search_by(|entry| records.at(entry.place).key.cmp(key));
        found.map(|at| start + at).map_err(|at| start + at)
    }

    fn child_for(&self, records: &Records, key: &[u8]) -> usize {
        self.search(records, key).map_or_else(|at| at, |at| at + 1)
    }

    /// Returns the number of keys that belong to the child `at`. The keys ascend, and the first one does.
    fn count_for(&self, records: &Records, at: usize, keys: Keys<'_>) -> usize {
        let Some(end) = self.entries.get(at) else { return keys.len() };
        let is_within = |(key, _): &(&[u8], Place)| {
            head(key, self.shared).cmp(&end.head).then_with(|| (*key).cmp(records.at(end.place).key)).is_lt()
        };
        // Near the leaves, the first key is usually the only one.
        if keys.get(1).is_some_and(is_within) { keys.partition_point(is_within) } else { 1 }
    }

    /// Moves the upper half to a new node. Returns it with the first key of its range.
    fn split(&mut self, records: &Records, (low, high): Bounds) -> (Place, Node) {
        let middle = ENTRIES_MAX / 2;
        let first = self.entries[middle].place;
        let mut right =
            Node { shared: self.shared, entries: Vec::with_capacity(ENTRIES_MAX), children: Vec::new() };
        right.entries.extend(self.entries.drain(middle..));
        if !self.children.is_empty() {
            right.entries.remove(0);
            right.children = self.children.split_off(middle + 1);
        }
        self.narrow(records, (low, Some(first)));
        right.narrow(records, (Some(first), high));
        (first, right)
    }

    /// Extends the prefix to the one that the node's new bounds share. That reads all its records, so it is
    /// only done if two heads are equal.
    fn narrow(&mut self, records: &Records, bounds: Bounds) {
        let (Some(low), Some(high)) = bounds else { return };
        if self.entries.is_sorted_by(|one, next| one.head != next.head) {
            return;
        }
        let low = records.at(low).key;
        let high = records.at(high).key;
        let shared = low.iter().zip(high).take_while(|(low, high)| low == high).count();
        if shared > self.shared {
            self.shared = shared;
            self.entries.iter_mut().for_each(|entry| entry.head = head(records.at(entry.place).key, shared));
        }
    }
}

/// Writes of a [`Memtable`] in order of their keys.
pub(crate) struct Writes<'a> {
    records: &'a Records,
    leaf: std::slice::Iter<'a, Entry>,
    /// For each level above the leaf, the nodes that are left.
    above: Vec<std::slice::Iter<'a, Arc<Node>>>,
    to: Option<&'a [u8]>,
}

impl<'a> Iterator for Writes<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        loop {
            if let Some(entry) = self.leaf.next() {
                let record = self.records.at(entry.place);
                return self.to.is_none_or(|to| record.key < to).then_some(record);
            }
            match self.above.last_mut()?.next() {
                None => _ = self.above.pop(),
                Some(node) if node.children.is_empty() => self.leaf = node.entries.iter(),
                Some(node) => self.above.push(node.children.iter()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use synod_protocols::Rng;

    /// Returns a key. Many have long common prefixes, end in zeros, or are prefixes of others.
    fn key(rng: &mut Rng, ascending: u64) -> Vec<u8> {
        let prefix = [&b""[..], b"k", b"/registry/pods/kube-system/", b"w"][rng.below(4) as usize];
        let rest: Vec<u8> = match prefix {
            b"w" => ascending.to_be_bytes().into(),
            _ => {
                let mut rest = vec![0; [0, 0, 10, 20][rng.below(4) as usize]];
                rest.extend((0..rng.below(12)).map(|_| [0, 1, 255][rng.below(3) as usize]));
                rest
            }
        };
        [prefix, &rest].concat()
    }

    #[test]
    fn a_memtable_behaves_like_an_ordered_map() {
        let mut memtable = Memtable::default();
        let mut model = BTreeMap::new();
        let mut rng = Rng::new(1);
        let owned = |record: Record<'_>| (record.key.to_vec(), record.value.map(<[u8]>::to_vec));
        for round in 0..1000 {
            let mut write = |number| {
                let len = if rng.chance(1, 5000) { CHUNK_BYTES } else { rng.below(40) as usize };
                (key(&mut rng, round * 100 + number), rng.chance(3, 4).then(|| vec![round as u8; len]))
            };
            let mut writes: Vec<_> = (0..round % 100).map(&mut write).collect();
            if round % 3 > 0 {
                writes.sort();
            }
            memtable.write(&mut writes.iter().map(|(key, value)| (&key[..], value.as_deref())));
            model.extend(writes);
            for _ in 0..10 {
                let from = key(&mut rng, round * 50);
                let to = key(&mut rng, round * 60);
                assert_eq!(memtable.get(&from).map(|record| owned(record).1).as_ref(), model.get(&from));
                let expected = model.range(from.clone()..).take_while(|(key, _)| **key < to).take(100);
                let expected: Vec<_> = expected.map(|(key, value)| (key.clone(), value.clone())).collect();
                assert_eq!(
                    memtable.range(&from, Some(&to)).take(100).map(owned).collect::<Vec<_>>(),
                    expected
                );
            }
        }
        assert!(!memtable.root.children[0].children.is_empty(), "inner nodes were split too");
        assert!(
            model.iter().all(|(key, value)| memtable.get(key).is_some_and(|found| owned(found).1 == *value))
        );
        assert!(memtable.range(&[], None).map(owned).eq(model));
    }

    #[test]
    fn a_clone_keeps_its_writes_and_shares_the_unchanged_nodes() {
        let write = |memtable: &mut Memtable, number: u32, value: &[u8]| {
            memtable.write(&mut [(&number.to_be_bytes()[..], Some(value))].into_iter());
        };
        let mut memtable = Memtable::default();
        (0..5_000).for_each(|number| write(&mut memtable, 2 * number, b"old"));
        let clone = memtable.clone();
        (0..100).for_each(|number| write(&mut memtable, number, b"new"));

        assert!(clone.range(&[], None).map(|record| record.value).eq([Some(&b"old"[..]); 5_000]));
        let is_shared = |node: &&Arc<Node>| Arc::strong_count(node) == 2;
        assert_eq!(clone.root.children.iter().filter(is_shared).count(), clone.root.children.len() - 1);
    }

    #[test]
    fn overwritten_values_count_towards_the_size() {
        let mut memtable = Memtable::default();
        memtable.write(&mut [(&b"key"[..], Some(&b"12345"[..])), (b"key", None)].into_iter());
        assert_eq!(memtable.bytes(), 2 * (HEADER_BYTES + 3) + 5 + ENTRY_BYTES + PART_BYTES);
        assert_eq!(memtable.get(b"key").map(|record| record.value), Some(None));
    }
}
