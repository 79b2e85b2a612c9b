//! The row cache: a cache of the records of recently used keys.
//!
//! Every put reads its key's record. Without this cache, that searches the memtables, a filter of each run,
//! and a block. Here it reads one bucket: a few neighbouring cache lines, which the write then changes in
//! place.

use crate::tree::block::hash;
use std::ops::Range;

/// Size of a bucket, in bytes. A pair that does not fit into an empty one is not cached.
const BUCKET_BYTES: usize = 256;
/// Size of a pair's header, in bytes: the lengths of its key and its value.
const HEADER_BYTES: usize = 2;

/// Pairs that follow each other, the last written one first. An empty key ends them.
type Bucket = [u8; BUCKET_BYTES];

/// Some pairs of a map, in a fixed amount of memory. Keys must not be empty.
pub(crate) struct RowCache {
    /// The buckets. The operating system provides their memory when they are first written.
    bytes: Vec<u8>,
}

impl RowCache {
    /// Creates an empty cache of at most `bytes` bytes, but with at least one bucket.
    pub(crate) fn new(bytes: usize) -> RowCache {
        RowCache { bytes: vec![0; (bytes / BUCKET_BYTES).max(1) * BUCKET_BYTES] }
    }

    /// Forgets all pairs.
    pub(crate) fn clear(&mut self) {
        *self = RowCache::new(self.bytes.len());
    }

    /// Returns the value of a key, if it is cached.
    pub(crate) fn get(&mut self, key: &[u8]) -> Option<&[u8]> {
        let bucket = self.bucket(key);
        let pair = find(bucket, key)?;
        Some(&bucket[pair.start + HEADER_BYTES + key.len()..pair.end])
    }

    /// Sets the value of a key, or forgets the key. The oldest pairs of its bucket make room.
    pub(crate) fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let bucket = self.bucket(key);
        let mut used = pairs(bucket).last().map_or(0, |last| last.end);
        if let Some(old) = find(bucket, key) {
            bucket.copy_within(old.end..used, old.start);
            used -= old.len();
            bucket[used] = 0;
        }
        let Some(value) = value else { return };
        let len = HEADER_BYTES + key.len() + value.len();
        // One byte is left for the empty key at the end.
        let Some(room) = (BUCKET_BYTES - 1).checked_sub(len) else { return };
        if used > room {
            used = pairs(bucket).map(|pair| pair.end).take_while(|end| *end <= room).last().unwrap_or(0);
        }
        bucket.copy_within(..used, len);
        bucket[len + used] = 0;
        (bucket[0], bucket[1]) = (key.len() as u8, value.len() as u8);
        bucket[HEADER_BYTES..][..key.len()].copy_from_slice(key);
        bucket[len - value.len()..len].copy_from_slice(value);
    }

    fn bucket(&mut self, key: &[u8]) -> &mut Bucket {
        let (buckets, _) = self.bytes.as_chunks_mut();
        let count = buckets.len() as u64;
        &mut buckets[(hash(key) % count) as usize]
    }
}

/// Returns the positions of a bucket's pairs, with their headers.
fn pairs(bucket: &Bucket) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end;
        let key_len = usize::from(bucket[end]);
        (key_len > 0).then(|| {
            end += HEADER_BYTES + key_len + usize::from(bucket[start + 1]);
            start..end
        })
    })
}

fn find(bucket: &Bucket, key: &[u8]) -> Option<Range<usize>> {
    pairs(bucket).find(|pair| bucket[pair.start + HEADER_BYTES..][..usize::from(bucket[pair.start])] == *key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;
    use synod_protocols::Rng;

    #[test]
    fn a_cached_value_is_the_last_one_that_was_set() {
        let mut row_cache = RowCache::new(3 * BUCKET_BYTES);
        let mut model = HashMap::new();
        let mut rng = Rng::new(1);
        let key = |rng: &mut Rng| vec![rng.below(4) as u8; [1, 2, 30, 253, 256, 257][rng.below(6) as usize]];
        for round in 0..100_000_u32 {
            let written = key(&mut rng);
            let len_max = [3, 40, 300][rng.below(3) as usize];
            let value = rng.chance(9, 10).then(|| vec![round as u8; rng.below(len_max) as usize]);
            row_cache.set(&written, value.as_deref());
            let fits = |value: &&[u8]| HEADER_BYTES + written.len() + value.len() < BUCKET_BYTES;
            assert_eq!(row_cache.get(&written), value.as_deref().filter(fits));
            model.insert(written, value);
            let read = key(&mut rng);
            assert!(row_cache.get(&read).is_none_or(|found| model[&read].as_deref() == Some(found)));
        }
    }

    #[test]
    fn a_full_bucket_loses_the_pair_that_was_written_first() {
        let mut row_cache = RowCache::new(0);
        [b"a", b"b", b"c", b"a", b"d"].into_iter().for_each(|key| row_cache.set(key, Some(&[0; 80])));
        assert_eq!(
            [b"a", b"b", b"c", b"d"].map(|key| row_cache.get(key).is_some()),
            [true, false, true, true]
        );
    }
}
