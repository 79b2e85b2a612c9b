//! The running checksum: shows if a map still holds what its data models have written.
//!
//! A storage engine computes new checksums whenever it rewrites pairs, so they do not show a pair that bad
//! memory or a bug has changed, dropped or brought back. A [comparison](crate::comparison) finds the
//! difference, but needs a majority to tell which state is wrong. With this checksum, the wrong state shows
//! that by itself, and so does each copy of it.
//!
//! The checksum is the sum of the pairs' hashes, and is stored in the map. Each commit adds the pairs that it
//! writes, and subtracts those that they replace. So a mismatch remains after the wrong pair is overwritten.

use super::DIGEST_STEP_ENTRIES;
use crate::map::{OrderedMap, WriteBatch};
use bytes::Bytes;
use std::hash::Hasher;
use std::ops::{ControlFlow, Range};
use synod_protocols::Fingerprint;

/// Location and extent of a map's running checksum.
#[derive(Clone, Copy, Debug)]
pub struct RunningChecksum {
    /// Key of the stored checksum, outside `covered`. If it is missing, the checksum is that of an empty map.
    pub key: &'static [u8],
    /// First bytes of the covered keys, ascending. Each write of such a key costs a read.
    pub covered: &'static [Range<u8>],
}

/// A computation of the checksum from all pairs of a map.
#[derive(Clone, Debug, Default)]
pub struct ChecksumScan {
    /// Key at which the next step begins.
    from: Vec<u8>,
    sum: u64,
}

impl RunningChecksum {
    /// Returns `sum` with this pair added.
    pub fn with_pair(&self, sum: u64, key: &[u8], value: &[u8]) -> u64 {
        if self.covers(key) { sum.wrapping_add(hash(key, value)) } else { sum }
    }

    /// Decodes a stored checksum. A malformed one counts as missing.
    pub fn decode(value: &[u8]) -> u64 {
        value.try_into().map_or(0, u64::from_le_bytes)
    }

    /// Returns the stored checksum.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn stored<M: OrderedMap>(&self, map: &M) -> Result<u64, M::Error> {
        Ok(map.get(self.key)?.map_or(0, |value| Self::decode(&value)))
    }

    /// Adds the write that stores `sum`.
    pub fn store(&self, sum: u64, writes: &mut WriteBatch) {
        writes.put(Bytes::from_static(self.key), Bytes::copy_from_slice(&sum.to_le_bytes()));
    }

    /// Reads about [`DIGEST_STEP_ENTRIES`] more pairs, and returns the checksum after the last one. The map
    /// must not change between the steps.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn step<M: OrderedMap>(&self, scan: &mut ChecksumScan, map: &M) -> Result<Option<u64>, M::Error> {
        let mut entries = 0;
        for range in self.covered {
            let from = scan.from.clone().max(vec![range.start]);
            if from[0] >= range.end {
                continue;
            }

            let mut next = None;
            map.scan_with_removed(&from, Some(&[range.end]), &mut |key, value| {
                if entries >= DIGEST_STEP_ENTRIES {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                entries += 1 + value.map_or(0, Bytes::len) / 1_024;
                scan.sum = scan.sum.wrapping_add(value.map_or(0, |value| hash(key, value)));
                ControlFlow::Continue(())
            })?;
            if let Some(next) = next {
                scan.from = next;
                return Ok(None);
            }
        }
        Ok(Some(scan.sum))
    }

    /// Adds the new checksum to writes that `map` is about to commit.
    pub(super) fn update<M: OrderedMap>(&self, map: &M, writes: &mut WriteBatch) -> Result<(), M::Error> {
        let mut change = 0u64;
        for (key, value) in writes.iter().filter(|(key, _)| self.covers(key)) {
            let old = map.get(key)?.map_or(0, |old| hash(key, &old));
            let new = value.map_or(0, |new| hash(key, new));
            change = change.wrapping_add(new).wrapping_sub(old);
        }
        if change != 0 {
            self.store(self.stored(map)?.wrapping_add(change), writes);
        }
        Ok(())
    }

    fn covers(&self, key: &[u8]) -> bool {
        key.first().is_some_and(|first| self.covered.iter().any(|range| range.contains(first)))
    }
}

fn hash(key: &[u8], value: &[u8]) -> u64 {
    let mut hasher = Fingerprint::new();
    hasher.write(key);
    hasher.write(value);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::MemoryMap;

    const CHECKSUM: RunningChecksum = RunningChecksum { key: b"#", covered: &[b'a'..b'c', b'd'..u8::MAX] };

    fn write(map: &mut MemoryMap, key: &str, value: Option<&'static str>) {
        let mut writes = WriteBatch::default();
        writes.set(key.to_owned().into(), value.map(Bytes::from));
        let Ok(()) = CHECKSUM.update(map, &mut writes);
        let Ok(()) = map.commit(writes);
    }

    fn matches(map: &MemoryMap) -> bool {
        let mut scan = ChecksumScan::default();
        loop {
            if let Ok(Some(sum)) = CHECKSUM.step(&mut scan, map) {
                return CHECKSUM.stored(map) == Ok(sum);
            }
        }
    }

    #[test]
    fn the_checksum_follows_writes_and_removals_over_several_steps() {
        let mut map = MemoryMap::new();
        assert!(matches(&map));
        for number in 0..3 * DIGEST_STEP_ENTRIES {
            for prefix in ["a", "b", "c", "d"] {
                write(&mut map, &format!("{prefix}{number}"), Some("new"));
                write(&mut map, &format!("{prefix}{}", number / 2), Some("changed"));
                write(&mut map, &format!("{prefix}{}", number / 5), None);
            }
        }
        assert!(matches(&map));
    }

    #[test]
    fn a_changed_lost_or_added_pair_shows_even_after_it_is_overwritten() {
        for (key, value) in [("a", Some("2")), ("a", None), ("d", Some(""))] {
            let mut map = MemoryMap::new();
            write(&mut map, "a", Some("1"));
            map.replace(key.into(), value.map(Bytes::from));
            assert!(!matches(&map));
            write(&mut map, key, Some("3"));
            assert!(!matches(&map));
        }
    }

    #[test]
    fn the_bytes_of_the_checksum_never_change() {
        let mut map = MemoryMap::new();
        write(&mut map, "a", Some("more than one word"));
        assert_eq!(map.get(b"#"), Ok(Some(Bytes::from_static(b"\x21\x5a\x90\x6f\xb6\x94\x7e\xf3"))));
    }
}
