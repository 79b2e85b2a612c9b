//! Sorted blocks, Bloom filters and the block cache of `lsm-tree`. No other file uses that crate.
//!
//! Its documented `Tree` and its tables verify a block against a checksum in the same block. So they accept
//! an intact block from another position or file. The engine therefore does all I/O itself, and needs these
//! hidden items. None of them touches a file.
//!
//! | hidden item | reason |
//! |---|---|
//! | `DataBlock`, `InternalValue`, `ParsedItem` | encode and search pairs with prefix compression |
//! | `standard_bloom` | builds and queries filters |
//! | `Cache::get_block`, `Cache::insert_block`, `BlockOffset` | the only access to the documented cache |
//! | `Block`, `Header`, `BlockType`, `Checksum` | the wrapper in which `DataBlock` and `Cache` take bytes |
//!
//! The library trusts the bytes of a block. Only bytes with a verified checksum may become a [`Block`].

use bytes::Bytes;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::filter::standard_bloom::{Builder, StandardBloomFilterReader};
use lsm_tree::table::{self, BlockOffset, DataBlock};
use lsm_tree::{Cache, Checksum, InternalValue, ValueType};

/// Size at which a block is complete, in bytes of keys and values.
const BLOCK_BYTES: usize = 4096;
/// Size of a filter. About one in a hundred absent keys passes it.
const FILTER_BITS_PER_KEY: f32 = 10.0;

/// A key with its value. A removed key has none.
pub(super) type Pair = (Bytes, Option<Bytes>);

/// Sorted pairs, or a filter.
pub(super) struct Block(DataBlock);

impl Block {
    pub(super) fn from_verified(bytes: Bytes) -> Block {
        let header = Header {
            block_type: BlockType::Data,
            checksum: Checksum::from_raw(0),
            data_length: bytes.len() as u32,
            uncompressed_length: bytes.len() as u32,
        };
        Block(DataBlock::new(table::Block { header, data: bytes.into() }))
    }

    /// Returns the pairs from `from` on. They share the memory of the block.
    pub(super) fn pairs_from(&self, from: &[u8]) -> impl Iterator<Item = Pair> {
        let mut items = self.0.iter();
        items.seek(from);
        items.map(|item| {
            let InternalValue { key, value } = item.materialize(self.0.as_slice());
            (key.user_key.into(), (key.value_type == ValueType::Value).then(|| value.into()))
        })
    }

    /// True unless this filter excludes the key with this [`hash`].
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        StandardBloomFilterReader::new(self.0.as_slice()).map_or(true, |filter| filter.contains_hash(hash))
    }
}

/// Pairs for the next block.
pub(super) struct BlockBuilder {
    items: Vec<InternalValue>,
    bytes: usize,
    /// Distance between keys without prefix compression. A search decodes up to this many pairs.
    restart_interval: u8,
}

impl BlockBuilder {
    pub(super) fn for_pairs() -> BlockBuilder {
        BlockBuilder { items: Vec::new(), bytes: 0, restart_interval: 16 }
    }

    pub(super) fn for_index() -> BlockBuilder {
        BlockBuilder { restart_interval: 1, ..BlockBuilder::for_pairs() }
    }

    /// Adds a pair. Keys must ascend, and have 1 to 65,535 bytes.
    pub(super) fn add(&mut self, key: Bytes, value: Option<Bytes>) {
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
        self.items.push(InternalValue::from_components(key, value.unwrap_or_default(), 0, kind));
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BLOCK_BYTES
    }

    /// Returns the last key and the encoded block, and begins the next one. `None` if there is no pair.
    pub(super) fn take(&mut self) -> Option<(Bytes, Vec<u8>)> {
        // Copied, because a slice would keep a whole block or chunk in memory.
        let last = Bytes::copy_from_slice(&self.items.last()?.key.user_key);
        let mut block = Vec::with_capacity(std::mem::take(&mut self.bytes) + BLOCK_BYTES);
        DataBlock::encode_into(&mut block, &self.items, self.restart_interval, 0.0)
            .expect("writing to memory cannot fail");
        self.items.clear();
        Some((last, block))
    }
}

/// Returns the hash of a key for filters.
pub(super) fn hash(key: &[u8]) -> u64 {
    Builder::get_hash(key)
}

/// Encodes a filter for at least one key.
pub(super) fn encode_filter(hashes: &[u64]) -> Vec<u8> {
    let mut filter = Builder::with_bpk(hashes.len(), FILTER_BITS_PER_KEY);
    hashes.iter().for_each(|hash| filter.set_with_hash(*hash));
    filter.build()
}

/// Recently used blocks, by the number of their file and their offset.
pub(super) struct BlockCache(Cache);

impl BlockCache {
    pub(super) fn new(bytes: u64) -> BlockCache {
        BlockCache(Cache::with_capacity_bytes(bytes))
    }

    pub(super) fn get(&self, file: u64, offset: u64) -> Option<Block> {
        self.0.get_block((0, file).into(), BlockOffset(offset)).map(DataBlock::new).map(Block)
    }

    pub(super) fn insert(&self, file: u64, offset: u64, block: &Block) {
        self.0.insert_block((0, file).into(), BlockOffset(offset), block.0.inner.clone());
    }
}
