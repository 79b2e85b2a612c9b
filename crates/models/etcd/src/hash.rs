//! Hash of everything that clients can read, to compare replicas.

use bytes::Bytes;

use crate::compaction::{Judge, Verdict};
use crate::layout::{
    CURRENT, LARGE_VALUE_BYTES_MIN, Record, Stamp, VERSIONS, Value, Version, current_key, large_value_key,
    split_version_key, unescape_version_prefix, user_key, version_prefix,
};
use crate::parts::{PART_ENTRIES, Work};
use crate::refusal::{Error, Refusal};
use crate::store::{CURRENT_VALUES, OLD_VERSIONS, Revision, Store, corrupt};
use synod_replica::map::{OrderedMap, end_of_prefix};

/// A hash that is computed in parts, so that the caller can do other work in between.
///
/// A key's current value is in the same part as its newest old version. So a later change, which moves the
/// value before that version, does not change the hash.
pub struct HashReader {
    asked: Revision,
    at: i64,
    /// Compacted revision at the beginning.
    compacted: i64,
    /// First key of the next part. `None` after the last one.
    next: Option<Bytes>,
    /// Position among the versions of the key before `next`, if some of them are left.
    unfinished: Option<Position>,
    /// Map key of the next large value after the compacted revision. Clients can read all of these, so they
    /// are added last and in their own order, which is much faster. `None` after the last one.
    next_value: Option<Bytes>,
    /// A sum, which does not depend on the order: a version may be in either table, depending on later
    /// writes.
    sum: u64,
}

/// Position between two entries of the table of versions.
struct Position {
    /// Empty before the first version of a key.
    last: Bytes,
    next: Bytes,
}

impl HashReader {
    /// Returns the revision that is hashed, and that of the last compaction before it.
    pub fn revisions(&self) -> (Revision, Revision) {
        (Revision(self.at), Revision(self.compacted))
    }

    /// Returns the hash, once [`Store::hash_part`] has returned true.
    pub fn finish(&self) -> u64 {
        mix(self.sum)
    }

    fn add(&mut self, hash: u64) {
        self.sum = self.sum.wrapping_add(hash);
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
        Ok(HashReader {
            asked: revision,
            at,
            compacted,
            next: Some(Bytes::new()),
            unfinished: None,
            next_value,
            sum,
        })
    }

    /// Adds the next part, with about `entries_max` entries of each table. Returns true if it was the last
    /// one. Begins again after a compaction.
    ///
    /// # Errors
    /// As [`Store::hash_at`].
    pub fn hash_part(&self, reader: &mut HashReader, entries_max: usize) -> Result<bool, Error<M::Error>> {
        if reader.compacted != self.meta.compacted {
            *reader = self.begin_hash(reader.asked)?;
        }
        if let Some(position) = reader.unfinished.take() {
            let end = end_of_prefix(prefix_of(&position.next)?);
            reader.unfinished = self.hash_versions(reader, position, &end, entries_max)?;
        } else if let Some(first) = reader.next.take() {
            self.hash_keys(reader, &first, entries_max)?;
        } else {
            return self.hash_values(reader, entries_max);
        }
        Ok(false)
    }

    /// Adds the current values and old versions of some keys, beginning with `first`.
    fn hash_keys(
        &self,
        reader: &mut HashReader,
        first: &[u8],
        entries_max: usize,
    ) -> Result<(), Error<M::Error>> {
        let mut current = Vec::new();
        let mut work = Work::new(entries_max);
        let next =
            self.scan_part((&current_key(first), &[CURRENT + 1]), &mut work, &mut |entry, record| {
                let Some(record) = record else { return Ok(0) };
                let version = Version::decode(record).map_err(corrupt(CURRENT_VALUES))?;
                if version.modified.main <= reader.at {
                    current.push((user_key(entry), version.modified, record.clone()));
                }
                Ok(version.value.len())
            })?;
        // Key at which this part ends.
        let mut end = next.as_ref().map(user_key);
        let to = end.as_ref().map_or(Bytes::from_static(&[VERSIONS + 1]), |end| version_prefix(end));
        let from = Position { last: Bytes::new(), next: version_prefix(first) };
        if let Some(position) = self.hash_versions(reader, from, &to, entries_max)? {
            let prefix = prefix_of(&position.next)?;
            let key = unescape_version_prefix(prefix).map_err(corrupt(OLD_VERSIONS))?;
            if position.last.starts_with(prefix) {
                end = Some([&key[..], &[0]].concat().into());
                reader.unfinished = Some(position);
            } else {
                end = Some(key);
            }
        }
        current.retain(|(key, ..)| end.as_ref().is_none_or(|end| key < end));
        for (key, stamp, record) in current {
            self.hash_version(reader, &version_prefix(&key), stamp, &record)?;
        }
        reader.next = end;
        Ok(())
    }

    /// Adds some old versions before the map key `to`. Returns the position after them, if more are left.
    fn hash_versions(
        &self,
        reader: &mut HashReader,
        Position { mut last, next }: Position,
        to: &[u8],
        entries_max: usize,
    ) -> Result<Option<Position>, Error<M::Error>> {
        let mut judge = Judge::resume(self.meta.compacted, &last)?;
        let next = self.scan_part((&next, to), &mut Work::new(entries_max), &mut |entry, record| {
            last = entry.clone();
            let Some(record) = record else { return Ok(0) };
            let (prefix, stamp) = split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?;
            if judge.judge(self, entry, record)? != Verdict::Needed || stamp.main > reader.at {
                return Ok(0);
            }
            self.hash_version(reader, prefix, stamp, record)
        })?;
        Ok(next.map(|next| Position { last, next }))
    }

    /// Adds some large values. Returns true after the last one.
    fn hash_values(&self, reader: &mut HashReader, entries_max: usize) -> Result<bool, Error<M::Error>> {
        let Some(from) = reader.next_value.take() else { return Ok(true) };
        let to = first_value_after(reader.at);
        reader.next_value =
            self.scan_part((&from, &to), &mut Work::new(entries_max), &mut |key, value| {
                let Some(value) = value else { return Ok(0) };
                reader.add(value_hash(key, value));
                Ok(value.len())
            })?;
        Ok(reader.next_value.is_none())
    }

    /// Adds a version, without what [`Store::hash_values`] adds. The sum of both is the same if the record
    /// contains a large value itself, as in the first format. Returns the size of a large value that it adds.
    fn hash_version(
        &self,
        reader: &mut HashReader,
        prefix: &[u8],
        stamp: Stamp,
        record: &Bytes,
    ) -> Result<usize, Error<M::Error>> {
        let version = match Record::decode(record).map_err(corrupt(OLD_VERSIONS))? {
            Record::Live(version) if version.value.len() >= LARGE_VALUE_BYTES_MIN => version,
            _ => {
                reader.add(entry_hash(prefix, stamp, record));
                return Ok(0);
            }
        };
        let len = version.value.len();
        reader.add(entry_hash(
            prefix,
            stamp,
            &Version { value: Value::Large(len as u32), ..version }.encode(),
        ));
        if matches!(version.value, Value::Large(_)) && stamp.main > self.meta.compacted {
            return Ok(0);
        }
        reader.add(value_hash(&large_value_key(stamp), &self.value(&version)?));
        Ok(len)
    }
}

fn prefix_of<E>(entry: &[u8]) -> Result<&[u8], Error<E>> {
    Ok(split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?.0)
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
