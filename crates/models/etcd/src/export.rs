//! Export of the history for another store with the same semantics, such as etcd's. The module `import` does
//! the opposite.

use std::mem;

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::layout::{
    ATTACHED, CHANGES, CURRENT, Damage, LARGE_VALUES, META, Record, VERSIONS, Value, Version,
    large_value_key, split_version_key, unescape_version_prefix, user_key,
};
use crate::proto::mvccpb::KeyValue;
use crate::store::Revision;

/// A change of a key, as the map contains it.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredChange {
    /// Revision of the change.
    pub revision: Revision,
    /// Number of the change within its revision, from 0.
    pub sub: u32,
    /// The key with its value. Contains only the key after a deletion.
    pub pair: KeyValue,
    /// Map key of the value if it is large. The value in `pair` is then empty. These keys have the order of
    /// the changes.
    pub large_value: Option<Bytes>,
    /// True if the change deleted the key.
    pub is_deletion: bool,
}

impl StoredChange {
    /// Beginning of the map keys of current values. They are in the order of the clients' keys.
    pub const CURRENT: u8 = CURRENT;
    /// Beginning of the map keys of old versions. They are in the order of the clients' keys, and the newest
    /// version of each key comes first.
    pub const OLD: u8 = VERSIONS;

    /// First bytes of the map keys that an import of all changes does not create. They include the pairs of
    /// all other data models.
    pub const NOT_IMPORTED: [RangeInclusive<u8>; 4] =
        [0..=ATTACHED - 1, CURRENT + 1..=META - 1, META + 1..=VERSIONS - 1, CHANGES + 1..=u8::MAX];

    /// Decodes a pair of one of the two tables.
    ///
    /// # Errors
    /// If the key or the record is malformed.
    pub fn decode(key: &Bytes, record: &Bytes) -> Result<StoredChange, Damage> {
        if key.first() == Some(&CURRENT) {
            return Ok(Self::put(user_key(key), Version::decode(record)?));
        }
        let (prefix, stamp) = split_version_key(key)?;
        let key = unescape_version_prefix(prefix)?;
        Ok(match Record::decode(record)? {
            Record::Live(version) => Self::put(key, version),
            Record::Tombstone => StoredChange {
                revision: Revision(stamp.main),
                sub: stamp.sub,
                pair: KeyValue { key, ..KeyValue::default() },
                large_value: None,
                is_deletion: true,
            },
        })
    }

    /// True if the sweep after a compaction may change the pair with this map key. Such pairs can differ
    /// between replicas that have applied the same commands.
    pub fn is_swept(map_key: &[u8]) -> bool {
        matches!(map_key.first(), Some(&(CHANGES | LARGE_VALUES | META | VERSIONS)))
    }

    fn put(key: Bytes, version: Version) -> StoredChange {
        let revision = Revision(version.modified.main);
        let sub = version.modified.sub;
        let (value, large_value) = match &version.value {
            Value::Inline(value) => (value.clone(), None),
            Value::Large(_) => (Bytes::new(), Some(large_value_key(version.modified))),
        };
        StoredChange {
            revision,
            sub,
            pair: version.to_key_value(key, value),
            large_value,
            is_deletion: false,
        }
    }
}

/// Selects the changes that clients can still read or watch after a compaction. The map may contain others,
/// which another store would take for existing keys.
#[derive(Debug)]
pub struct Readable {
    compacted: Revision,
    /// Key of the last change.
    key: Bytes,
    /// True if the current value of this key is as old as the compaction, so that no client can read a value
    /// before it.
    is_current_old: bool,
    /// True if the newest old version up to the compaction was visited.
    is_settled: bool,
}

impl Readable {
    /// Begins with the first key. `compacted` is the store's [`compacted_revision`].
    ///
    /// [`compacted_revision`]: crate::Store::compacted_revision
    pub const fn new(compacted: Revision) -> Readable {
        Readable { compacted, key: Bytes::new(), is_current_old: false, is_settled: false }
    }

    /// Returns true if the change is needed. The changes of a key must follow each other, from the newest to
    /// the oldest.
    pub fn contains(&mut self, change: &StoredChange) -> bool {
        let is_old = change.revision <= self.compacted;
        if change.pair.key != self.key {
            self.key = change.pair.key.clone();
            self.is_settled = false;
            // The newest change of an existing key is its current value.
            self.is_current_old = is_old && !change.is_deletion;
            if !change.is_deletion {
                return true;
            }
        }
        if !is_old {
            return true;
        }
        let was_settled = mem::replace(&mut self.is_settled, true);
        // A watcher may begin at the revision of the compaction, and must see all its changes.
        change.revision == self.compacted || !(was_settled || change.is_deletion || self.is_current_old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_that_clients_can_read_are_selected() {
        // Revisions of a key from the newest to the oldest, negative for deletions, and the needed ones. The
        // compaction has revision 5.
        let cases: [(&[i64], &[i64]); 10] = [
            (&[9, 7, 4, 3], &[9, 7, 4]),
            (&[5, 4, 3], &[5]),
            (&[4, 3], &[4]),
            (&[-4, 3, 2], &[]),
            (&[-5, 3, 2], &[-5]),
            (&[-7, 4, 3], &[-7, 4]),
            (&[8, -4, 3], &[8]),
            (&[8, -5, 3], &[8, -5]),
            (&[-5, 5, 3], &[-5, 5]),
            (&[8, 5, -5, 3], &[8, 5, -5]),
        ];
        let mut readable = Readable::new(Revision(5));
        for (key, (changes, needed)) in (b'a'..).zip(cases) {
            let is_needed = |number: &&i64| {
                readable.contains(&StoredChange {
                    revision: Revision(number.abs()),
                    sub: 0,
                    pair: KeyValue { key: Bytes::copy_from_slice(&[key]), ..KeyValue::default() },
                    large_value: None,
                    is_deletion: **number < 0,
                })
            };
            assert!(changes.iter().filter(is_needed).eq(needed), "{changes:?}");
        }
    }
}
