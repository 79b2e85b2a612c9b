//! Random requests, independent of the API.

use bytes::Bytes;
use serde::Serialize;

use crate::{Mix, Options};

/// Number of different offsets at which values are cut from a buffer of random bytes. Varying offsets prevent
/// a server from compressing a value with the help of the previous one.
const VALUE_OFFSETS: usize = 64 * 1024;

/// An operation of the load generator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// `KV.Put` of one key.
    Put,
    /// Linearizable `KV.Range` of one key.
    Get,
    /// Serializable `KV.Range` of one key: answered from the member's local state.
    SerializableGet,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) operation: Operation,
    pub(crate) key: String,
    /// Empty unless the operation is a put.
    pub(crate) value: Bytes,
}

/// Source of the requests of a run.
#[derive(Debug)]
pub(crate) struct Requests {
    random: Random,
    mix: Mix,
    key_prefix: String,
    key_digits: usize,
    key_space: u64,
    value_bytes: usize,
    noise: Bytes,
}

impl Requests {
    /// The options must have passed [`Options::check`].
    pub(crate) fn new(options: &Options) -> Self {
        let mut random = Random(options.seed);
        let noise = (0..options.value_bytes + VALUE_OFFSETS).map(|_| random.next() as u8).collect();
        Self {
            random,
            mix: options.mix,
            key_prefix: options.key_prefix.clone(),
            key_digits: options.key_bytes - options.key_prefix.len(),
            key_space: options.key_space,
            value_bytes: options.value_bytes,
            noise,
        }
    }

    pub(crate) fn draw(&mut self) -> Request {
        let operation = self.draw_operation();
        let number = self.random.below(self.key_space);
        let key = format!("{}{number:0digits$}", self.key_prefix, digits = self.key_digits);
        let value = if operation == Operation::Put { self.draw_value() } else { Bytes::new() };
        Request { operation, key, value }
    }

    fn draw_operation(&mut self) -> Operation {
        let puts = u64::from(self.mix.put);
        let gets = u64::from(self.mix.get);
        let drawn = self.random.below(puts + gets + u64::from(self.mix.serializable_get));
        if drawn < puts {
            Operation::Put
        } else if drawn < puts + gets {
            Operation::Get
        } else {
            Operation::SerializableGet
        }
    }

    fn draw_value(&mut self) -> Bytes {
        let offset = self.random.below(VALUE_OFFSETS as u64) as usize;
        self.noise.slice(offset..offset + self.value_bytes)
    }
}

/// A small and fast pseudorandom number generator (SplitMix64: Steele, Lea and Flood, OOPSLA 2014).
#[derive(Debug)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number from 0 (inclusive) to `bound` (exclusive). The bias is below 2^-32 for the bounds in
    /// use.
    fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(mix: Mix) -> Requests {
        Requests::new(&Options { key_space: 1000, mix, ..Options::default() })
    }

    #[test]
    fn keys_cover_the_space_and_stay_inside_it() {
        let mut requests = requests(Mix::default());
        let keys: std::collections::BTreeSet<String> = (0..20_000).map(|_| requests.draw().key).collect();
        assert_eq!(keys.len(), 1000);
        assert_eq!(keys.first().unwrap(), "00000000");
        assert_eq!(keys.last().unwrap(), "00000999");
    }

    #[test]
    fn all_keys_begin_with_the_prefix() {
        let mut requests =
            Requests::new(&Options { key_space: 1000, key_prefix: "sb/".into(), ..Options::default() });
        for _ in 0..1_000 {
            let key = requests.draw().key;
            assert!(key.starts_with("sb/00") && key.len() == 8, "{key}");
        }
    }

    #[test]
    fn the_mix_follows_its_weights() {
        let mut requests = requests(Mix { put: 1, get: 2, serializable_get: 1 });
        let mut drawn = [0_u32; 3];
        for _ in 0..40_000 {
            drawn[requests.draw().operation as usize] += 1;
        }
        assert!((9_000..11_000).contains(&drawn[0]), "{drawn:?}");
        assert!((19_000..21_000).contains(&drawn[1]), "{drawn:?}");
    }

    #[test]
    fn the_same_seed_gives_the_same_requests() {
        let mix = Mix { put: 1, get: 1, serializable_get: 0 };
        let mut one = requests(mix);
        let mut two = requests(mix);
        for _ in 0..100 {
            assert_eq!(one.draw(), two.draw());
        }
    }
}
