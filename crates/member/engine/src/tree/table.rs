//! Tables: immutable files of sorted pairs.
//!
//! ```text
//!   root ──► top index ──► index and filter of a partition ──► block of pairs
//! ```
//!
//! Each arrow is an [`Extent`]: the parent has the checksum of its child. So a block from another position,
//! file, time or member is detected like a flipped bit. An index has the last key of each child. Only the top
//! index stays in memory.

use super::block::{BLOCK_BYTES, Block, BlockBuilder, Pair, encode_filter, hash};
use super::file::{Caching, DataFile, Extent, FileName, FileWriter, Kind, StateDir};
use super::scan::{Entry, KeyRange, Source};
use crate::error::{Damage, StateError};
use crate::options::Scale;
use bytes::Bytes;
use std::sync::Arc;
use synod_protocols::wire::put_varint;
use synod_protocols::{Reader, Rng};

/// Size at which a table is complete, in bytes.
const TABLE_BYTES: u64 = 8 << 20;
/// Size at which a value file is complete, in bytes.
pub(crate) const VALUE_FILE_BYTES: u64 = 32 << 20;
/// Number of keys at which a partition is complete. Its filter then has about the size of a block.
const PARTITION_KEYS: usize = 3000;
/// Number of pairs that a scan first decodes of a table. Many scans end before they need more.
const FIRST_PAIRS: usize = 8;
/// Maximum size of an encoded [`Extent`] with a number, in bytes, in a file below 32 GiB.
const POINTER_BYTES_MAX: usize = 19;

/// Tables in order of their keys. They do not overlap.
pub(crate) type Run = Vec<Arc<Table>>;

/// A table's entry in the root.
#[derive(Clone)]
pub(crate) struct Descriptor {
    pub(crate) name: FileName,
    /// Length and checksum of the file.
    pub(crate) whole: Extent,
    pub(crate) top_index: Extent,
    pub(crate) first: Bytes,
    pub(crate) last: Bytes,
    /// Number of pairs, including removals.
    pub(crate) pairs: u64,
    pub(crate) removals: u64,
    /// Total size of the large values in the file.
    pub(crate) value_bytes: u64,
}

pub(crate) struct Table {
    pub(crate) descriptor: Descriptor,
    pub(crate) file: DataFile,
    top_index: Result<Block, StateError>,
}

/// A key that [`Table::sample`] has drawn.
pub(crate) struct Sample {
    pub(crate) key: Bytes,
    pub(crate) is_removal: bool,
}

impl Table {
    /// Checks the length of a table, and reads its top index. Damage is recorded, and is no error.
    pub(crate) fn open(
        dir: &Arc<StateDir>,
        damage: &Damage,
        descriptor: Descriptor,
    ) -> Result<Arc<Table>, StateError> {
        let file = DataFile::new(dir, damage, descriptor.name);
        if let Err(error) = file.check_length(descriptor.whole.len) {
            damage.note(&error);
        }
        match file.read_block(descriptor.top_index, Caching::Bypass) {
            Err(error) if !error.is_damage() => Err(error),
            top_index => Ok(Arc::new(Table { descriptor, file, top_index })),
        }
    }

    /// Makes the checks of [`Table::open`], and returns damage as an error.
    pub(crate) fn check(&self) -> Result<(), StateError> {
        self.file.check_length(self.descriptor.whole.len)?;
        self.file.read(self.descriptor.top_index, Caching::Bypass).map(drop)
    }

    /// Estimated memory outside the cache, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let Descriptor { top_index, first, last, .. } = &self.descriptor;
        top_index.len + (size_of::<Table>() + first.len() + last.len()) as u64
    }

    /// Returns the pair of a key in this table's range. It shares the memory of a block.
    pub(crate) fn get(&self, key: &[u8], caching: Caching) -> Result<Option<Pair>, StateError> {
        let (index, filter) = self.partition(key)?;
        match self.file.read_block(filter, caching) {
            Ok(filter) if !filter.may_contain(hash(key)) => return Ok(None),
            Err(StateError::Uncached) => return Err(StateError::Uncached),
            // The read does not need a damaged filter. The damage is recorded.
            Ok(_) | Err(_) => {}
        }
        let (_, mut child) = self.child(&self.file.read_block(index, caching)?, key)?;
        let block = self.file.read_block(self.extent(&mut child)?, caching)?;
        Ok(block.pairs_from(key).next().filter(|(found, _)| found == key))
    }

    pub(crate) fn entries<'a>(&'a self, (from, to): KeyRange<'a>, caching: Caching) -> Entries<'a> {
        let unread = Some(from.max(&self.descriptor.first).to_vec());
        Entries { table: self, caching, unread, to, index: None, pairs: Vec::new().into_iter() }
    }

    /// Divides the pairs into `count` parts of equal size, and returns the key at a random byte of each.
    pub(crate) fn sample(&self, count: u64) -> Result<Vec<Sample>, StateError> {
        let mut blocks = Vec::new();
        for index in self.children(self.top_index.as_ref().map_err(Clone::clone)?)? {
            blocks.extend(self.children(&self.file.read_block(index, Caching::Bypass)?)?);
        }
        let bytes: u64 = blocks.iter().map(|block| block.len).sum();
        let pair_bytes = |(key, value): &Pair| (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64;

        let mut rng = Rng::new(self.descriptor.name.number);
        let draw = |part| {
            let offset = (part * bytes + rng.below(bytes)) / count;
            let extent = at_offset(&blocks, offset, |block| block.len).ok_or_else(|| self.invalid())?;
            let block = self.file.read_block(*extent, Caching::Bypass)?;
            let pairs: Vec<Pair> = block.pairs_from(&self.descriptor.first).collect();

            let offset = rng.below(pairs.iter().map(pair_bytes).sum());
            let (key, value) = at_offset(&pairs, offset, pair_bytes).ok_or_else(|| self.invalid())?;
            // Copied, because a slice would keep its whole block in memory.
            Ok(Sample { key: Bytes::copy_from_slice(key), is_removal: value.is_none() })
        };
        (0..count).map(draw).collect()
    }

    /// Decodes a pair's value in a value file: the extent of the large value, and its number in the file.
    pub(crate) fn pointer(&self, value: Option<Bytes>) -> Result<(Extent, usize), StateError> {
        let mut input = Reader::new(value.unwrap_or_default());
        Ok((self.extent(&mut input)?, input.varint("a number").map_err(|_| self.invalid())? as usize))
    }

    /// Returns the index and the filter of the partition for a key.
    fn partition(&self, key: &[u8]) -> Result<(Extent, Extent), StateError> {
        let (_, mut child) = self.child(self.top_index.as_ref().map_err(Clone::clone)?, key)?;
        Ok((self.extent(&mut child)?, self.extent(&mut child)?))
    }

    /// Returns the last key and the extents of an index's child for a key.
    fn child(&self, index: &Block, key: &[u8]) -> Result<(Bytes, Reader), StateError> {
        match index.pairs_from(key).next() {
            Some((last, Some(extents))) => Ok((last, Reader::new(extents))),
            _ => Err(self.invalid()),
        }
    }

    /// Returns the extents of all blocks that an index points to, without the filters.
    fn children(&self, index: &Block) -> Result<Vec<Extent>, StateError> {
        let children = index.pairs_from(&self.descriptor.first);
        children.map(|(_, extents)| self.extent(&mut Reader::new(extents.unwrap_or_default()))).collect()
    }

    fn extent(&self, input: &mut Reader) -> Result<Extent, StateError> {
        let extent = Extent::decode(input).ok().filter(|extent| extent.len <= self.descriptor.whole.len);
        extent.ok_or_else(|| self.invalid())
    }

    fn invalid(&self) -> StateError {
        self.file.damaged("its index is invalid")
    }
}

/// Returns the item that has the byte at `offset`, if all items follow each other.
fn at_offset<T>(items: &[T], offset: u64, bytes: impl Fn(&T) -> u64) -> Option<&T> {
    let mut end = 0;
    items.iter().find(|item| {
        end += bytes(item);
        offset < end
    })
}

/// Returns the first table of these runs that has a key, and the key's value there.
pub(crate) fn find<'a>(
    runs: impl IntoIterator<Item = &'a Run>,
    key: &[u8],
    caching: Caching,
) -> Result<Option<(&'a Table, Option<Bytes>)>, StateError> {
    for table in runs.into_iter().filter_map(|run| Some(&*run[position(run, key)?])) {
        if let Some((_, value)) = table.get(key, caching)? {
            return Ok(Some((table, value)));
        }
    }
    Ok(None)
}

/// True if the tables ascend, and do not overlap.
pub(crate) fn is_run(tables: &[Arc<Table>]) -> bool {
    tables.is_sorted_by(|one, next| one.descriptor.last < next.descriptor.first)
}

/// Returns the position of the table in a run whose range has `key`.
pub(crate) fn position(run: &[impl AsRef<Table>], key: &[u8]) -> Option<usize> {
    let at = run.partition_point(|table| *table.as_ref().descriptor.last < *key);
    (*run.get(at)?.as_ref().descriptor.first <= *key).then_some(at)
}

/// Returns the tables of a run that may have keys of a range.
pub(crate) fn overlapping<'a, T: AsRef<Table>>(run: &'a [T], (from, to): KeyRange<'_>) -> &'a [T] {
    let rest = &run[run.partition_point(|table| *table.as_ref().descriptor.last < *from)..];
    &rest[..rest.partition_point(|table| to.is_none_or(|to| *table.as_ref().descriptor.first < *to))]
}

/// Returns the entries of a run in a range. `None` if no table overlaps it.
pub(crate) fn source<'a>(run: &'a Run, range: KeyRange<'a>, caching: Caching) -> Option<Source<'a>> {
    let tables = Some(overlapping(run, range)).filter(|tables| !tables.is_empty())?;
    Some(Box::new(tables.iter().flat_map(move |table| table.entries(range, caching))))
}

/// Entries of a table in order of their keys.
pub(crate) struct Entries<'a> {
    table: &'a Table,
    caching: Caching,
    /// Least possible key after `pairs`. `None` at the end.
    unread: Option<Vec<u8>>,
    to: Option<&'a [u8]>,
    /// Offset and contents of the current partition's index.
    index: Option<(u64, Block)>,
    /// Decoded pairs of the current block.
    pairs: std::vec::IntoIter<Pair>,
}

impl Entries<'_> {
    fn is_in_range(&self, key: &[u8]) -> bool {
        self.to.is_none_or(|to| key < to)
    }

    fn read_block(&mut self, from: &[u8]) -> Result<(), StateError> {
        let table = self.table;
        let pairs_max = if self.index.is_none() { FIRST_PAIRS } else { usize::MAX };
        let (extent, _) = table.partition(from)?;
        let index = match self.index.take() {
            Some((offset, index)) if offset == extent.offset => index,
            _ => table.file.read_block(extent, self.caching)?,
        };
        let (last, mut child) = table.child(&index, from)?;
        let block = table.file.read_block(table.extent(&mut child)?, self.caching)?;
        let pairs: Vec<Pair> =
            block.pairs_from(from).take_while(|(key, _)| self.is_in_range(key)).take(pairs_max).collect();
        let last = pairs.get(pairs_max - 1).map_or(last, |(key, _)| key.clone());
        self.pairs = pairs.into_iter();
        self.index = Some((extent.offset, index));
        self.unread = (last < table.descriptor.last).then(|| [&last[..], &[0]].concat());
        Ok(())
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (Bytes, Entry<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.pairs.len() == 0 {
            let from = self.unread.take().filter(|from| self.is_in_range(from))?;
            if let Err(error) = self.read_block(&from) {
                return Some((from.into(), Entry::Unreadable(error)));
            }
        }
        self.pairs.next().map(|(key, value)| (key, Entry::Write(value)))
    }
}

/// Writes ascending pairs into new files. They are removed again unless a root names them.
pub(crate) struct RunWriter<'a> {
    dir: &'a Arc<StateDir>,
    damage: &'a Damage,
    kind: Kind,
    current: Option<TableWriter>,
    complete: Run,
}

impl<'a> RunWriter<'a> {
    pub(crate) fn new(dir: &'a Arc<StateDir>, damage: &'a Damage, kind: Kind) -> RunWriter<'a> {
        RunWriter { dir, damage, kind, current: None, complete: Vec::new() }
    }

    pub(crate) fn add(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), StateError> {
        let table = match &mut self.current {
            Some(table) => table,
            none => {
                let file = FileWriter::create(self.dir, self.damage, self.kind)?;
                none.insert(TableWriter::new(file, &key, self.dir.scale))
            }
        };
        let (value, bytes_max) = match self.kind {
            Kind::Table => (value, TABLE_BYTES),
            Kind::Values => (value.map(|value| table.append_large(&value)).transpose()?, VALUE_FILE_BYTES),
        };
        table.add(&key, value.as_deref())?;
        if let Some(full) = self.current.take_if(|table| table.file.bytes() >= self.dir.scale.of(bytes_max)) {
            self.complete.push(full.finish()?);
        }
        Ok(())
    }

    /// Returns the tables. Their contents are synced, but not their names.
    pub(crate) fn finish(mut self) -> Result<Run, StateError> {
        self.complete.extend(self.current.map(TableWriter::finish).transpose()?);
        Ok(self.complete)
    }
}

struct TableWriter {
    file: FileWriter,
    block: BlockBuilder,
    index: BlockBuilder,
    top_index: BlockBuilder,
    /// Hashes of the current partition's keys.
    hashes: Vec<u64>,
    partition_keys: usize,
    first: Bytes,
    pairs: u64,
    removals: u64,
    value_bytes: u64,
}

impl TableWriter {
    fn new(file: FileWriter, first: &[u8], scale: Scale) -> TableWriter {
        let block_bytes = scale.of_part(BLOCK_BYTES);
        TableWriter {
            file,
            block: BlockBuilder::for_pairs(block_bytes),
            index: BlockBuilder::for_index(block_bytes),
            top_index: BlockBuilder::for_index(block_bytes),
            hashes: Vec::new(),
            partition_keys: scale.of_part(PARTITION_KEYS),
            first: Bytes::copy_from_slice(first),
            pairs: 0,
            removals: 0,
            value_bytes: 0,
        }
    }

    /// Writes the value of the next pair outside of the blocks. Returns its [pointer](Table::pointer).
    fn append_large(&mut self, value: &[u8]) -> Result<Bytes, StateError> {
        let mut pointer = Vec::with_capacity(POINTER_BYTES_MAX);
        self.file.append(value)?.encode(&mut pointer);
        put_varint(&mut pointer, self.pairs);
        self.value_bytes += value.len() as u64;
        Ok(pointer.into())
    }

    fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StateError> {
        self.pairs += 1;
        self.removals += u64::from(value.is_none());
        self.hashes.push(hash(key));
        self.block.add(key, value);
        if self.block.is_full() {
            self.end_block()?;
            if self.index.is_full() || self.hashes.len() >= self.partition_keys {
                self.end_partition()?;
            }
        }
        Ok(())
    }

    fn end_block(&mut self) -> Result<(), StateError> {
        let Some((last, block)) = self.block.take() else { return Ok(()) };
        let mut extent = Vec::new();
        self.file.append(&block)?.encode(&mut extent);
        self.index.add(last, Some(&extent));
        Ok(())
    }

    fn end_partition(&mut self) -> Result<(), StateError> {
        let Some((last, index)) = self.index.take() else { return Ok(()) };
        let mut extents = Vec::new();
        self.file.append(&index)?.encode(&mut extents);
        self.file.append(&encode_filter(&self.hashes))?.encode(&mut extents);
        self.hashes.clear();
        self.top_index.add(last, Some(&extents));
        Ok(())
    }

    fn finish(mut self) -> Result<Arc<Table>, StateError> {
        self.end_block()?;
        self.end_partition()?;
        let (last, block) = self.top_index.take().expect("a table is created for its first pair");
        let last = Bytes::copy_from_slice(last);
        let top_index = self.file.append(&block)?;
        let TableWriter { file, first, pairs, removals, value_bytes, .. } = self;
        let (file, whole) = file.finish()?;
        let descriptor =
            Descriptor { name: file.name(), whole, top_index, first, last, pairs, removals, value_bytes };
        let top_index = Ok(Block::from_verified(Bytes::copy_from_slice(&block)));
        Ok(Arc::new(Table { descriptor, file, top_index }))
    }
}
