//! Hash of everything that clients can read, to compare replicas.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Bytes;

use crate::compaction::{Judge, Verdict};
use crate::layout::{
    CURRENT, LARGE_VALUE_BYTES_MIN, Record, Stamp, VERSIONS, Value, Version, current_key, large_value_key,
    split_version_key, unescape_version_prefix, user_key, version_prefix,
};
use crate::map::OrderedMap;
use crate::refusal::{Error, Refusal};
use crate::store::{CURRENT_VALUES, OLD_VERSIONS, Revision, Store, corrupt};

/// Number of entries of each table in one part of a hash that is computed at once. It bounds the memory.
const PART_ENTRIES: usize = 4_096;

/// A hash that is computed in parts, so that the caller can do other work in between.
///
/// A part contains all entries of some keys. Later changes of these keys do not change the hash, because they
/// are newer than its revision.
pub struct HashReader {
    asked: Revision,
    at: i64,
    /// Compacted revision at the beginning.
    compacted: i64,
    /// First key of the next part. `None` after the last one.
    next: Option<Bytes>,
    /// Map key of the next large value after the compacted revision. Clients can read all of these, so they
    /// are added last and in their own order, which is much faster. `None` after the last one.
    next_value: Option<Bytes>,
    /// A sum, which does not depend on the order: a version may be in either table, depending on later
    /// writes.
    sum: u64,
}

impl HashReader {
    /// Returns the revision that is hashed, and that of the last compaction before it.
    pub fn revisions(&self) -> (Revision, Revision) {
        (Revision(self.at), Revision(self.compacted))
    }

    /// Returns the hash, once [`Store::hash_part`] has returned true.
    pub fn finish(self) -> u64 {
        mix(self.sum)
    }
}

impl<M: OrderedMap> Store<M> {
    /// Returns a hash of everything that clients can read at the current revision, including history. It is
    /// equal on replicas that applied the same commands. Scans the whole store.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn fingerprint(&self) -> Result<u64, Error<M::Error>> {
        self.hash_at(self.revision())
    }

    /// Returns the same hash for an earlier revision, to compare with a replica that is behind. Both must
    /// have the same [`Store::compacted_revision`]. A revision of 0 or less means the current one.
    ///
    /// # Errors
    /// A refusal if the revision is compacted or in the future, and errors of the map.
    pub fn hash_at(&self, revision: Revision) -> Result<u64, Error<M::Error>> {
        let mut reader = self.begin_hash(revision)?;
        while !self.hash_part(&mut reader, PART_ENTRIES)? {}
        Ok(reader.finish())
    }

    /// Begins to compute the hash of [`Store::hash_at`] in parts.
    ///
    /// # Errors
    /// A refusal if the revision is compacted or in the future.
    pub fn begin_hash(&self, revision: Revision) -> Result<HashReader, Refusal> {
        let at = self.revision_to_read(revision.0, self.meta.revision)?;
        let compacted = self.meta.compacted;
        let sum = mix(at as u64).wrapping_add(mix(!compacted as u64));
        let next_value = Some(first_value_after(compacted));
        Ok(HashReader { asked: revision, at, compacted, next: Some(Bytes::new()), next_value, sum })
    }

    /// Adds the next part, with about `entries_max` entries of each table, and at least one key. Returns true
    /// if it was the last one. Begins again after a compaction.
    ///
    /// # Errors
    /// As [`Store::hash_at`].
    pub fn hash_part(&self, reader: &mut HashReader, entries_max: usize) -> Result<bool, Error<M::Error>> {
        if reader.compacted != self.meta.compacted {
            *reader = self.begin_hash(reader.asked)?;
        }
        let Some(first) = reader.next.take() else { return self.hash_values(reader, entries_max.max(1)) };
        let (at, entries_max) = (reader.at, entries_max.max(1));
        // Key at which this part ends.
        let mut end: Option<Bytes> = None;
        let mut current: Vec<(Bytes, u64)> = Vec::new();
        self.scan(&current_key(&first), &[CURRENT + 1], &mut |entry, record| {
            if current.len() == entries_max {
                end = Some(user_key(entry));
                return Ok(ControlFlow::Break(()));
            }
            let version = Version::decode(record).map_err(corrupt(CURRENT_VALUES))?;
            let key = user_key(entry);
            if version.modified.main <= at {
                let hash = self.version_hash(&version_prefix(&key), version.modified, record)?;
                current.push((key, hash));
            } else {
                current.push((key, 0));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let versions_end =
            end.as_ref().map_or(Bytes::from_static(&[VERSIONS + 1]), |end| version_prefix(end));
        let mut judge = Judge::resume(self.meta.compacted, &Bytes::new())?;
        let mut visited = 0;
        self.scan(&version_prefix(&first), &versions_end, &mut |entry, record| {
            let (prefix, stamp) = split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?;
            if visited >= entries_max && judge.is_of_another_key(entry)? {
                end = Some(unescape_version_prefix(prefix).map_err(corrupt(OLD_VERSIONS))?);
                return Ok(ControlFlow::Break(()));
            }
            visited += 1;
            if judge.judge(self, entry, record)? == Verdict::Needed && stamp.main <= at {
                reader.sum = reader.sum.wrapping_add(self.version_hash(prefix, stamp, record)?);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        for (_, hash) in current.iter().filter(|(key, _)| end.as_ref().is_none_or(|end| key < end)) {
            reader.sum = reader.sum.wrapping_add(*hash);
        }
        reader.next = end;
        Ok(false)
    }

    /// Adds up to `left` large values. Returns true after the last one.
    fn hash_values(&self, reader: &mut HashReader, mut left: usize) -> Result<bool, Error<M::Error>> {
        let Some(from) = reader.next_value.take() else { return Ok(true) };
        self.scan(&from, &first_value_after(reader.at), &mut |key, value| {
            if left == 0 {
                reader.next_value = Some(key.clone());
                return Ok(ControlFlow::Break(()));
            }
            left -= 1;
            reader.sum = reader.sum.wrapping_add(value_hash(key, value));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(reader.next_value.is_none())
    }

    /// Returns the hash of a version, without what [`Store::hash_values`] adds. The sum of both is the same
    /// if the record contains a large value itself, as in the first format.
    fn version_hash(&self, prefix: &[u8], stamp: Stamp, record: &Bytes) -> Result<u64, Error<M::Error>> {
        let version = match Record::decode(record).map_err(corrupt(OLD_VERSIONS))? {
            Record::Live(version) if version.value.len() >= LARGE_VALUE_BYTES_MIN => version,
            _ => return Ok(entry_hash(prefix, stamp, record)),
        };
        let of_value = match version.value {
            Value::Large(_) if stamp.main > self.meta.compacted => 0,
            _ => value_hash(&large_value_key(stamp), &self.value(&version)?),
        };
        let record = Version { value: Value::Large(version.value.len() as u32), ..version }.encode();
        Ok(entry_hash(prefix, stamp, &record).wrapping_add(of_value))
    }
}

fn first_value_after(revision: i64) -> Bytes {
    large_value_key(Stamp { main: revision.saturating_add(1), sub: 0 })
}

/// Hash of a large value. Its map key contains the stamp.
fn value_hash(key: &[u8], value: &[u8]) -> u64 {
    entry_hash(key, Stamp { main: 0, sub: 0 }, value)
}

/// FNV-1a hash of one version, with a finalizer, so that sums of hashes do not cancel out. It is stable
/// across platforms and releases, but not collision-resistant.
fn entry_hash(prefix: &[u8], stamp: Stamp, record: &[u8]) -> u64 {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let main = stamp.main.to_be_bytes();
    let sub = stamp.sub.to_be_bytes();
    // The prefix has a terminator and the stamp has a fixed length, so different versions never have the same
    // bytes.
    let bytes = prefix.iter().chain(&main).chain(&sub).chain(record);
    mix(bytes.fold(OFFSET, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME)))
}

/// Finalizer of SplitMix64.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
