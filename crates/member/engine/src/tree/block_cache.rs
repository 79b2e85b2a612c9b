//! Recently used blocks, with the CLOCK policy. A block that was read only once is evicted first, so a long
//! scan does not displace the indexes and filters. A large cache has several shards, so that the threads
//! which read it rarely wait for each other.

use super::block::Block;
use crate::lock;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

/// Memory for managing one block, in bytes.
const OVERHEAD_BYTES: u64 = 128;
/// Maximum number of used blocks that one insertion spares. Otherwise it could visit the whole cache.
const SPARED_MAX: usize = 64;
/// Minimum size of a shard, in bytes. It has room for the largest blocks.
const SHARD_BYTES_MIN: u64 = 8 << 20;
/// Maximum number of shards.
const SHARDS_MAX: u64 = 16;

/// The number of a block's file, and its offset there.
type Address = (u64, u64);

pub(crate) struct BlockCache(Box<[Mutex<Shard>]>);

struct Shard {
    blocks: BTreeMap<Address, Cached>,
    /// The addresses of all blocks, in the order in which they are considered for eviction.
    clock: VecDeque<Address>,
    bytes: u64,
    bytes_max: u64,
}

struct Cached {
    block: Block,
    /// True if it was read since it was last considered.
    is_used: bool,
}

impl BlockCache {
    pub(crate) fn new(bytes_max: u64) -> BlockCache {
        let count = (bytes_max / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX);
        BlockCache((0..count).map(|_| Mutex::new(Shard::new(bytes_max / count))).collect())
    }

    pub(crate) fn get(&self, address: Address) -> Option<Block> {
        lock(self.shard(address)).get(address)
    }

    pub(crate) fn insert(&self, address: Address, block: &Block) {
        lock(self.shard(address)).insert(address, block);
    }

    fn shard(&self, (file, offset): Address) -> &Mutex<Shard> {
        // Fibonacci hashing, because the offsets of equal blocks have a pattern.
        let hash = file.wrapping_add(offset).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        &self.0[hash as usize % self.0.len()]
    }
}

impl Shard {
    fn new(bytes_max: u64) -> Shard {
        Shard { blocks: BTreeMap::new(), clock: VecDeque::new(), bytes: 0, bytes_max }
    }

    fn get(&mut self, address: Address) -> Option<Block> {
        let cached = self.blocks.get_mut(&address)?;
        cached.is_used = true;
        Some(cached.block.clone())
    }

    /// Adds a block, unless it would displace half of the shard.
    fn insert(&mut self, address: Address, block: &Block) {
        if weight(block) > self.bytes_max / 2 || self.blocks.contains_key(&address) {
            return;
        }
        self.bytes += weight(block);
        let mut considered = 0;
        while self.bytes > self.bytes_max {
            self.consider_oldest(considered < SPARED_MAX);
            considered += 1;
        }
        self.blocks.insert(address, Cached { block: block.clone(), is_used: false });
        self.clock.push_back(address);
    }

    fn consider_oldest(&mut self, may_spare: bool) {
        let address = self.clock.pop_front().expect("the cache is full");
        let cached = self.blocks.get_mut(&address).expect("each address has its block");
        if std::mem::take(&mut cached.is_used) && may_spare {
            self.clock.push_back(address);
        } else {
            self.bytes -= weight(&cached.block);
            self.blocks.remove(&address);
        }
    }
}

fn weight(block: &Block) -> u64 {
    block.len() as u64 + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_does_not_displace_a_block_that_is_in_use() {
        let block = Block::from_verified(vec![0; 1000].into());
        let mut cache = Shard::new(10 * weight(&block));
        for offset in 0..100 {
            cache.insert((1, offset), &block);
            assert!(cache.get((1, 0)).is_some() && cache.blocks.len() <= 10);
        }
    }
}
