//! Sorted blocks and Bloom filters.
//!
//! ```text
//!   block:  pair … │ offset of each restart (u32) … │ number of restarts (u32)
//!   pair:   shared │ unshared │ value's length + 1, or 0 for a removal │ rest of the key │ value
//! ```
//!
//! As in LevelDB, a key omits the prefix that it shares with the previous one, except at a *restart*. A
//! search bisects the restarts, and then decodes the pairs after one of them. The three numbers are varints.
//!
//! A block has no checksum of its own, because that would accept an intact block from another position or
//! file. Its parent has the checksum, and only verified bytes become a [`Block`].

use bytes::Bytes;
use std::hash::Hasher;
use std::ops::Range;
use synod_protocols::Fingerprint;
use synod_protocols::wire::put_varint;

/// Size at which a block is complete, in bytes.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// Distance between the restarts in a block of pairs. In an index, each pair is a restart.
const RESTART_INTERVAL: usize = 16;
/// Size of a filter. About one in a hundred absent keys passes it.
const FILTER_BITS_PER_KEY: usize = 10;
/// Number of bits that each key sets in a filter.
const FILTER_PROBES: u64 = 7;

/// A key with its value. A removed key has none.
pub(crate) type Pair = (Bytes, Option<Bytes>);

/// Sorted pairs, or a filter.
#[derive(Clone)]
pub(crate) struct Block(Bytes);

/// Position of a pair's parts in its block.
struct Encoded {
    shared: usize,
    unshared: Range<usize>,
    value: Option<Range<usize>>,
}

impl Block {
    pub(crate) fn from_verified(bytes: Bytes) -> Block {
        Block(bytes)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the pairs from `from` on. They share the memory of the block.
    pub(crate) fn pairs_from<'a>(&'a self, from: &'a [u8]) -> impl Iterator<Item = Pair> {
        let (pairs, restarts) = self.parts().unwrap_or_default();
        let offset_of = |restart: &[u8; 4]| u32::from_le_bytes(*restart) as usize;
        let reached = restarts.partition_point(|restart| {
            decode(pairs, offset_of(restart)).is_some_and(|pair| pairs[pair.unshared] <= *from)
        });
        let mut offset = restarts[..reached].last().map_or(0, offset_of);

        let mut key = Vec::new();
        std::iter::from_fn(move || {
            loop {
                let Encoded { shared, unshared, value } = decode(pairs, offset)?;
                offset = value.as_ref().unwrap_or(&unshared).end;
                key.truncate(shared);
                key.extend_from_slice(&pairs[unshared.clone()]);
                if *key >= *from {
                    let key = if shared == 0 { self.0.slice(unshared) } else { Bytes::copy_from_slice(&key) };
                    return Some((key, value.map(|value| self.0.slice(value))));
                }
            }
        })
    }

    /// True unless this filter excludes the key with this [`hash`].
    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        probes(hash, self.0.len()).all(|(byte, bit)| self.0.get(byte).is_none_or(|byte| byte & bit != 0))
    }

    /// Returns the encoded pairs and the restarts.
    fn parts(&self) -> Option<(&[u8], &[[u8; 4]])> {
        let (rest, count) = self.0.split_last_chunk()?;
        let restart_bytes = (u32::from_le_bytes(*count) as usize).checked_mul(4)?;
        let (pairs, restarts) = rest.split_at(rest.len().checked_sub(restart_bytes)?);
        Some((pairs, restarts.as_chunks().0))
    }
}

/// Decodes the pair at `offset`. `None` at the end.
fn decode(pairs: &[u8], mut offset: usize) -> Option<Encoded> {
    let mut varint = || {
        let mut number = 0;
        for shift in (0..32).step_by(7) {
            let byte = *pairs.get(offset)?;
            offset += 1;
            number |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    };
    let shared = varint()?;
    let unshared_len = varint()?;
    let value_len = varint()?.checked_sub(1);

    let key_end = offset.checked_add(unshared_len)?;
    let end = key_end.checked_add(value_len.unwrap_or(0)).filter(|end| *end <= pairs.len())?;
    Some(Encoded { shared, unshared: offset..key_end, value: value_len.map(|_| key_end..end) })
}

/// Pairs for the next block.
pub(crate) struct BlockBuilder {
    bytes: Vec<u8>,
    bytes_max: usize,
    restarts: Vec<u32>,
    restart_interval: usize,
    pairs: usize,
    last_key: Vec<u8>,
}

impl BlockBuilder {
    pub(crate) fn for_pairs(bytes_max: usize) -> BlockBuilder {
        BlockBuilder {
            bytes: Vec::new(),
            bytes_max,
            restarts: Vec::new(),
            restart_interval: RESTART_INTERVAL,
            pairs: 0,
            last_key: Vec::new(),
        }
    }

    pub(crate) fn for_index(bytes_max: usize) -> BlockBuilder {
        BlockBuilder { restart_interval: 1, ..BlockBuilder::for_pairs(bytes_max) }
    }

    /// Adds a pair. Keys must ascend.
    pub(crate) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        let shared = if self.pairs.is_multiple_of(self.restart_interval) {
            self.restarts.push(self.bytes.len() as u32);
            0
        } else {
            key.iter().zip(&self.last_key).take_while(|(one, other)| one == other).count()
        };
        put_varint(&mut self.bytes, shared as u64);
        put_varint(&mut self.bytes, (key.len() - shared) as u64);
        put_varint(&mut self.bytes, value.map_or(0, |value| value.len() as u64 + 1));
        self.bytes.extend_from_slice(&key[shared..]);
        self.bytes.extend_from_slice(value.unwrap_or_default());

        self.pairs += 1;
        key.clone_into(&mut self.last_key);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= self.bytes_max
    }

    /// Returns the last key and the encoded block, and begins the next one. `None` if there is no pair.
    pub(crate) fn take(&mut self) -> Option<(&[u8], Vec<u8>)> {
        if std::mem::take(&mut self.pairs) == 0 {
            return None;
        }
        let mut block = std::mem::replace(&mut self.bytes, Vec::with_capacity(2 * self.bytes_max));
        let count = self.restarts.len() as u32;
        block.extend(self.restarts.drain(..).chain([count]).flat_map(u32::to_le_bytes));
        Some((&self.last_key, block))
    }
}

/// Returns the hash of a key for filters.
pub(crate) fn hash(key: &[u8]) -> u64 {
    let mut hasher = Fingerprint::new();
    hasher.write(key);
    hasher.finish()
}

/// Encodes a filter for at least one key.
pub(crate) fn encode_filter(hashes: &[u64]) -> Vec<u8> {
    let mut filter = vec![0; (hashes.len() * FILTER_BITS_PER_KEY).div_ceil(8)];
    for hash in hashes {
        probes(*hash, filter.len()).for_each(|(byte, bit)| filter[byte] |= bit);
    }
    filter
}

/// Returns the bits of a key in a filter of `bytes` bytes, each as the position of its byte and a mask. Two
/// halves of one hash yield all of them (Kirsch and Mitzenmacher, "Less hashing, same performance", 2006).
fn probes(hash: u64, bytes: usize) -> impl Iterator<Item = (usize, u8)> {
    (0..FILTER_PROBES).map(move |probe| {
        let mixed = hash.wrapping_add(probe * (hash >> 32)) as u32;
        let bit = (u64::from(mixed) * 8 * bytes as u64) >> 32;
        (bit as usize / 8, 1 << (bit % 8))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_returns_the_pairs_from_any_key_on() {
        let pair = |number: usize| -> Pair {
            let value = (!number.is_multiple_of(3)).then(|| vec![7; number * number % 300].into());
            (format!("key/{:03}", 2 * number).into(), value)
        };
        let pairs: Vec<Pair> = (0..50).map(pair).collect();
        for mut builder in [BlockBuilder::for_pairs(BLOCK_BYTES), BlockBuilder::for_index(BLOCK_BYTES)] {
            pairs.iter().for_each(|(key, value)| builder.add(key, value.as_deref()));
            let block = Block::from_verified(builder.take().expect("it has pairs").1.into());
            for number in 0..101_usize {
                let found: Vec<Pair> = block.pairs_from(format!("key/{number:03}").as_bytes()).collect();
                assert_eq!(found, pairs[number.div_ceil(2)..]);
            }
        }
    }

    #[test]
    fn a_filter_passes_its_keys_and_about_one_in_a_hundred_others() {
        let hash_of = |number: u64| hash(&[&b"k/registry/"[..], &number.to_be_bytes()].concat());
        let filter = Block::from_verified(encode_filter(&Vec::from_iter((0..3000).map(hash_of))).into());
        assert!((0..3000).all(|number| filter.may_contain(hash_of(number))));
        let passed = (3000..103_000).filter(|number| filter.may_contain(hash_of(*number))).count();
        assert!(passed < 1200, "{passed}");
    }
}
