//! The interface of an ordered map, and batches of writes.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::convert::Infallible;
use std::fmt;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

/// Maximum length of a key of an [`OrderedMap`], in bytes: a common limit of storage engines.
pub const MAP_KEY_BYTES_MAX: usize = u16::MAX as usize;

/// An ordered map from byte strings to byte strings. [`MemoryMap`] is used in tests, and a storage engine
/// on servers and in the simulator.
///
/// Keys are ordered bytewise. They have 1 to [`MAP_KEY_BYTES_MAX`] bytes, and do not begin with `ff`.
pub trait OrderedMap {
    /// Error of the map.
    type Error: fmt::Debug + fmt::Display;

    /// Returns the value of a key.
    ///
    /// # Errors
    /// Fails if the storage cannot be read, or detects damage.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Self::Error>;

    /// Calls `visit` for the pairs from `from` (inclusive) to `to` (exclusive; `None` means the end), in
    /// order of the keys, until it breaks.
    ///
    /// Pairs are passed as `Bytes`, so that the caller can keep them without copying; an engine should pass
    /// its own buffers if possible. If `to` is not greater than `from`, there are no pairs. `visit` may read
    /// the map.
    ///
    /// # Errors
    /// Fails if the storage cannot be read, or detects damage.
    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Self::Error>;

    /// Same as [`OrderedMap::scan`], but also visits each removed key that the map has to pass, with `None`.
    ///
    /// A storage engine may keep millions of them for a while. A caller that counts them can limit its time.
    ///
    /// # Errors
    /// Fails if the storage cannot be read, or detects damage.
    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), Self::Error> {
        self.scan(from, to, &mut |key, value| visit(key, Some(value)))
    }

    /// Applies all writes atomically, also in case of a crash.
    ///
    /// The writes need not be durable when this returns. Lost commits are replayed from the replicated log.
    /// But commits must survive in order: a later one never without the earlier ones.
    ///
    /// # Errors
    /// Fails if the storage cannot apply the changes.
    fn commit(&mut self, writes: WriteBatch) -> Result<(), Self::Error>;
}

/// Callback for a key with its value, or with `None` if it was removed. It can end the scan.
pub type VisitWrite<'a> = &'a mut dyn FnMut(&Bytes, Option<&Bytes>) -> ControlFlow<()>;

/// Adapts the callback of [`OrderedMap::scan`] to a scan that also visits removed keys.
pub fn skip_removed(
    visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
) -> impl FnMut(&Bytes, Option<&Bytes>) -> ControlFlow<()> {
    |key, value| value.map_or(ControlFlow::Continue(()), |value| visit(key, value))
}

/// Returns the first key after all keys with this prefix. A scan needs this end even if it stops at the first
/// other key: a storage engine may visit many deleted pairs before it finds one.
///
/// # Panics
/// If all bytes of the prefix are `ff`.
pub fn end_of_prefix(prefix: &[u8]) -> Bytes {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX).expect("a key follows the prefix");
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}

/// A set of writes that are applied atomically: at most one per key, ordered by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    writes: BTreeMap<Key, Option<Bytes>>,
}

impl WriteBatch {
    /// Sets `key` to `value`.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.set(key, Some(value));
    }

    /// Removes `key`.
    pub fn remove(&mut self, key: Bytes) {
        self.set(key, None);
    }

    /// Number of keys written or removed.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// True if there are no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the writes in order of the keys. `None` means removal.
    pub fn iter(&self) -> Writes<'_> {
        self.range(&[], None)
    }

    /// Returns the writes from `from` (inclusive) to `to` (exclusive; `None` means the end).
    pub fn range(&self, from: &[u8], to: Option<&[u8]>) -> Writes<'_> {
        Writes(self.writes.range::<[u8], _>(bounds(from, to)))
    }

    /// Returns the write of `key`, if there is one. `Some(None)` means removal.
    pub fn lookup(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        Key::find(&self.writes, key)
    }

    /// Sets `key` to `value`, or removes it. Returns its earlier write.
    pub fn set(&mut self, key: Bytes, value: Option<Bytes>) -> Option<Option<Bytes>> {
        self.writes.insert(Key::new(key), value)
    }

    /// Returns the writes in order of the keys. `None` means removal.
    pub fn into_writes(self) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        self.writes.into_iter().map(|(key, value)| (key.bytes, value))
    }

    /// Returns the first and the last key.
    pub(crate) fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.writes.first_key_value()?.0.bytes, &self.writes.last_key_value()?.0.bytes))
    }

    /// Adds later writes.
    pub(crate) fn merge(&mut self, mut later: WriteBatch) {
        // Inserts the writes of the smaller batch into the larger one.
        if later.len() <= self.len() {
            return self.writes.extend(later.writes);
        }
        std::mem::swap(self, &mut later);
        for (key, earlier) in later.writes {
            self.writes.entry(key).or_insert(earlier);
        }
    }

    /// Adds many writes. If their keys ascend, the time is linear in their number and in the size of the
    /// batch.
    pub(crate) fn set_all(&mut self, writes: impl Iterator<Item = (Bytes, Option<Bytes>)>) {
        self.writes.append(&mut writes.map(|(key, value)| (Key::new(key), value)).collect());
    }

    pub(crate) fn forget(&mut self, key: &[u8]) {
        self.writes.remove(key);
    }
}

/// Writes of a [`WriteBatch`] in order of the keys. `None` means removal.
#[derive(Clone, Debug)]
pub struct Writes<'a>(btree_map::Range<'a, Key, Option<Bytes>>);

impl<'a> Iterator for Writes<'a> {
    type Item = (&'a Bytes, Option<&'a Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, value)| (&key.bytes, value.as_ref()))
    }
}

/// An [`OrderedMap`] in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryMap {
    pairs: BTreeMap<Key, Bytes>,
}

/// Number of a key's bytes in its head.
const HEAD_BYTES: usize = 23;

/// A key with its first bytes as integers. Most keys differ in them, so a search compares integers without
/// accessing other memory.
#[derive(Clone, Debug)]
struct Key {
    /// The first [`HEAD_BYTES`] bytes, padded with zeros. Then the length, or `HEAD_BYTES` + 1 for a longer
    /// key.
    head: [u64; 3],
    bytes: Bytes,
}

impl Key {
    fn new(bytes: Bytes) -> Self {
        Self { head: Self::head(&bytes), bytes }
    }

    /// Reads whole words where possible. A copy to a padded array would need a call, and reading it back at
    /// once would stall the processor.
    #[inline]
    fn head(key: &[u8]) -> [u64; 3] {
        let word = |at: usize| {
            let rest = key.get(at..).unwrap_or_default();
            match rest.first_chunk() {
                Some(word) => u64::from_be_bytes(*word),
                None => rest.iter().rfold(0, |word, byte| word >> 8 | u64::from(*byte) << 56),
            }
        };
        [word(0), word(8), word(16) & !0xFF | key.len().min(HEAD_BYTES + 1) as u64]
    }

    /// Returns the value of `key`. A short key is found by its head alone.
    fn find<'a, V>(map: &'a BTreeMap<Key, V>, key: &[u8]) -> Option<&'a V> {
        match key.len() <= HEAD_BYTES {
            true => map.get(&Self { head: Self::head(key), bytes: Bytes::new() }),
            false => map.get(key),
        }
    }
}

impl Ord for Key {
    /// Compares bytewise. If the padded bytes are equal, the shorter key is a prefix of the other one.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        for word in 0..self.head.len() {
            let own = self.head[word];
            let others = other.head[word];
            if own != others {
                return own.cmp(&others);
            }
        }
        let is_long = usize::from(self.head[2] as u8) > HEAD_BYTES;
        if is_long { self.bytes.cmp(&other.bytes) } else { Ordering::Equal }
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}

/// Valid because `Key` has the same order as its bytes.
impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.bytes
    }
}

impl MemoryMap {
    /// Creates an empty map.
    pub const fn new() -> Self {
        Self { pairs: BTreeMap::new() }
    }

    /// Number of pairs.
    pub fn len(&self) -> usize {
        self.pairs.len()
    }

    /// True if the map is empty.
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Returns the pairs in order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.pairs.iter().map(|(key, value)| (&key.bytes, value))
    }

    /// Sets or removes the value of a key. Returns the key, sharing memory with the map, and the old value.
    pub fn replace(&mut self, key: Bytes, value: Option<Bytes>) -> (Bytes, Option<Bytes>) {
        let Some(value) = value else {
            let removed = self.pairs.remove_entry(&key[..]);
            return removed.map_or((key, None), |(key, old)| (key.bytes, Some(old)));
        };
        match self.pairs.entry(Key::new(key)) {
            btree_map::Entry::Occupied(mut pair) => (pair.key().bytes.clone(), Some(pair.insert(value))),
            btree_map::Entry::Vacant(place) => {
                let key = place.key().bytes.clone();
                place.insert(value);
                (key, None)
            }
        }
    }
}

impl OrderedMap for MemoryMap {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        Ok(Key::find(&self.pairs, key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Infallible> {
        for (key, value) in self.pairs.range::<[u8], _>(bounds(from, to)) {
            if visit(&key.bytes, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), Infallible> {
        for (key, value) in writes.writes {
            match value {
                Some(value) => self.pairs.insert(key, value),
                None => self.pairs.remove(&key),
            };
        }
        Ok(())
    }
}

/// Bounds of `from..to`. If `to` is less than `from`, the range is empty; `BTreeMap::range` would panic.
fn bounds<'a>(from: &'a [u8], to: Option<&'a [u8]>) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    let end = match to {
        Some(to) => Bound::Excluded(to.max(from)),
        None => Bound::Unbounded,
    };
    (Bound::Included(from), end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_the_order_of_their_bytes() {
        let mut keys: Vec<Vec<u8>> = vec![Vec::new()];
        for len in [1, 2, 8, 9, 16, 17, 22, 23, 24, 25, 40] {
            for fill in [0, 1, 0xff] {
                let mut key = vec![fill; len];
                keys.push(key.clone());
                for last in [0, 1, 0xff] {
                    *key.last_mut().expect("it is not empty") = last;
                    keys.push(key.clone());
                }
            }
        }
        let key = |bytes: &Vec<u8>| Key::new(Bytes::copy_from_slice(bytes));
        for one in &keys {
            for other in &keys {
                assert_eq!(key(one).cmp(&key(other)), one.cmp(other), "{one:?} {other:?}");
                assert_eq!(key(one) == key(other), one == other);
                assert_eq!(Key::find(&BTreeMap::from([(key(one), ())]), other).is_some(), one == other);
            }
        }
    }
}
