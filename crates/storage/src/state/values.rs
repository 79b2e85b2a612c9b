//! Files for large values, beside the tree.
//!
//! A tree writes each pair again in every merge. So large values are kept apart, as in WiscKey (Lu et al.,
//! FAST 2016, section 3). The values of a memtable follow each other in a new file, which never changes.
//! Their keys ascend, so the tree needs no pointer for each value. It has an [index] of each file instead,
//! with one pair for hundreds of values.
//!
//! # Crashes
//! A file is synced before the run that refers to it. Indexes change atomically with all other pairs of a
//! memtable, in one run. A file is removed after the run that removes its index, once nobody reads it. So a
//! crash can only leave files without an index, and the next start removes them.
//!
//! # Garbage collection
//! The remaining values of sparse or small files are stored again, like a memtable. That removes them from
//! those files.

mod file;
mod garbage;
mod index;
mod pointers;

use super::flush::make_room;
use super::merges::Merges;
use super::tables::Runs;
use super::{Memtable, StateError};
use crate::sync_directory;
use bytes::Bytes;
use file::{ValueFile, Writer, damaged};
use fjall::{Database, Keyspace};
use index::{Cursor, DESCRIPTORS, Descriptor, descriptor_key, page_key};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

/// First byte of the tree's keys for the indexes. The map has no such keys.
pub(super) const RESERVED: u8 = 0xff;
/// Name of the folder with the files. It is in the tree's folder, so fjall removes it with the tree.
const FOLDER: &str = "large-values";
/// Size at which a file is complete, in bytes. Further values of the same memtable begin another one.
const FILE_BYTES: u64 = 32 << 20;

/// The value files of a tree after one run. The files exist at least as long as this list.
///
/// A key has a value in at most one file. In others, it is marked as removed.
#[derive(Clone)]
pub(super) struct ValueFiles {
    folder: PathBuf,
    /// First byte of the keys whose values are in the files.
    pub(super) prefix: u8,
    /// In order of their first keys. Their ranges overlap only if keys were not written in ascending order.
    files: Vec<Indexed>,
    next_number: u64,
}

/// A file with its descriptor.
#[derive(Clone)]
struct Indexed {
    number: u64,
    descriptor: Descriptor,
    file: Arc<ValueFile>,
    /// Greatest key of this file and of those before it.
    reach: Bytes,
}

impl Indexed {
    fn new(number: u64, descriptor: Descriptor, file: ValueFile) -> Indexed {
        Indexed { number, descriptor, file: Arc::new(file), reach: Bytes::new() }
    }
}

impl ValueFiles {
    /// Reads the descriptors of a tree, and removes files without one. Converts files of the first format.
    ///
    /// # Errors
    /// Errors of the disk, and files that are missing or have the wrong length. Nothing is removed then.
    pub(super) fn open(database: &Database, tree: &Keyspace, prefix: u8) -> Result<ValueFiles, StateError> {
        let folder = tree.path().join(FOLDER);
        let mut files = Vec::new();
        for pair in tree.prefix(DESCRIPTORS) {
            let (key, value) = pair.into_inner()?;
            let number = key[DESCRIPTORS.len()..].try_into().map(u64::from_be_bytes);
            let descriptor = Descriptor::decode(&value).filter(|found| found.first().starts_with(&[prefix]));
            let (Ok(number), Some(descriptor)) = (number, descriptor) else {
                return Err(damaged(&folder, "the descriptor of a file is invalid").into());
            };
            let file = ValueFile::existing(&folder, number, descriptor.bytes)?;
            files.push(Indexed::new(number, descriptor, file));
        }
        let old_files = pointers::old_files(tree, &folder)?;
        let numbers = files.iter().map(|file| file.number).chain(old_files.iter().map(|old| old.number));
        let numbers: Vec<u64> = numbers.collect();
        if folder.exists() {
            for entry in fs::read_dir(&folder)? {
                let entry = entry?;
                let number: Option<u64> = entry.file_name().to_str().and_then(|name| name.parse().ok());
                if number.is_some_and(|number| !numbers.contains(&number)) {
                    fs::remove_file(entry.path())?;
                }
            }
        }
        let next_number = numbers.iter().max().map_or(1, |number| number + 1);
        let mut opened = ValueFiles { folder, prefix, files, next_number };
        opened.sort();
        for old in old_files {
            make_room(database, tree, &Merges::default(), || {})?;
            pointers::convert(old, tree, &mut opened)?;
        }
        Ok(opened)
    }

    /// True if the value of this key is in a file, and not in the tree.
    pub(super) fn is_large(&self, key: &[u8]) -> bool {
        key.first() == Some(&self.prefix)
    }

    fn sort(&mut self) {
        self.files.sort_unstable_by(|one, other| one.descriptor.first().cmp(other.descriptor.first()));
        let mut reach = Bytes::new();
        for file in &mut self.files {
            reach = reach.max(file.descriptor.last.clone());
            file.reach = reach.clone();
        }
    }

    /// Total size of the values that are not removed, in bytes.
    pub(super) fn live_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.descriptor.live_bytes).sum()
    }

    /// Estimated memory of the descriptors, in bytes.
    pub(super) fn index_bytes(&self) -> usize {
        self.files.iter().map(|file| file.descriptor.memory_bytes()).sum()
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|file| file.file.path.as_path())
    }

    /// Returns the files that may have `key` or later ones, in order of their first keys.
    fn from(&self, key: &[u8]) -> &[Indexed] {
        &self.files[self.files.partition_point(|file| *file.reach < *key)..]
    }

    /// Reads and verifies the value of a key. `runs` are those of the tree when it had these files.
    pub(super) fn get(&self, runs: &Runs, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let files = self.from(key).iter().take_while(|file| **file.descriptor.first() <= *key);
        for file in files.filter(|file| *key <= *file.descriptor.last) {
            let mut cursor = Cursor::new(runs, file);
            if cursor.find(key)? {
                return cursor.value().map(Some);
            }
        }
        Ok(None)
    }

    /// Returns the keys and values from `from` (inclusive) to `to` (exclusive), in order.
    pub(super) fn range<'a>(
        &'a self,
        runs: &'a Runs,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StateError>> + use<'a> {
        let (mut files, from, to) = (self.from(from).iter().peekable(), from.to_vec(), to.to_vec());
        let mut cursors: Vec<Cursor<'a>> = Vec::new();
        let mut next = move || {
            let may_be_next = |first: &[u8], cursors: &[Cursor<'_>]| {
                *first < *to && cursors.iter().all(|cursor| *first <= *cursor.key)
            };
            while let Some(file) = files.next_if(|file| may_be_next(file.descriptor.first(), &cursors)) {
                let mut cursor = Cursor::new(runs, file);
                if cursor.first_from(&from)? {
                    cursors.push(cursor);
                }
            }
            let least = (0..cursors.len()).min_by_key(|at| &cursors[*at].key);
            let Some(at) = least.filter(|at| cursors[*at].key < to) else { return Ok(None) };
            let pair = (Bytes::copy_from_slice(&cursors[at].key), cursors[at].value()?);
            if !cursors[at].next()? {
                cursors.swap_remove(at);
            }
            Ok(Some(pair))
        };
        std::iter::from_fn(move || next().transpose())
    }

    /// Forgets which files lost values. Call it before each memtable of the member.
    pub(super) fn begin_memtable(&mut self) {
        for Indexed { descriptor, .. } in &mut self.files {
            descriptor.earlier_bytes = descriptor.live_bytes;
        }
    }

    /// Adds a memtable to the tree as its newest run, atomically. Calls `advance` from time to time. Returns
    /// the size of the memtable's values, in bytes.
    ///
    /// # Errors
    /// Errors of the disk. The list then has the same files as before.
    pub(super) fn store(
        &mut self,
        tree: &Keyspace,
        memtable: &Memtable,
        advance: &dyn Fn(),
    ) -> Result<u64, StateError> {
        let mut changed = self.release(&Runs::of(tree), memtable, advance)?;
        let mut writers: Vec<Writer> = Vec::new();
        let mut bytes = 0;
        let mut run = tree.start_ingestion()?;
        for (count, record) in memtable.range(&[], None).enumerate() {
            if record.key.first() == Some(&RESERVED) {
                return Err(io::Error::other("a key of the state begins with the reserved byte 0xff").into());
            }
            bytes += record.value.map_or(0, |value| value.len() as u64);
            match (self.is_large(record.key), record.value) {
                (true, Some(value)) => self.writer(&mut writers, advance)?.append(record.key, value)?,
                (true, None) => {}
                (false, _) => match record.shared() {
                    (key, Some(value)) => run.write(key, value)?,
                    (key, None) => run.write_tombstone(key)?,
                },
            }
            if count % 64 == 0 {
                advance();
            }
        }
        if let Some(last) = writers.last_mut() {
            last.sync()?;
            sync_directory(&self.folder)?;
        }
        changed.extend(writers.into_iter().map(Writer::finish));
        changed.sort_unstable_by_key(|(file, _)| file.number);
        for (Indexed { number, descriptor, file, .. }, _) in &changed {
            match descriptor.live {
                0 => run.write_tombstone(descriptor_key(*number))?,
                _ => run.write(descriptor_key(*number), descriptor.encode())?,
            }
            // The run may become durable even if it reports an error.
            file.set_needed(true);
        }
        for (Indexed { number, descriptor, .. }, pages) in &mut changed {
            let removed = if descriptor.live == 0 { descriptor.pages.len() } else { 0 };
            (0..removed).try_for_each(|page| run.write_tombstone(page_key(*number, page)))?;
            (0..)
                .zip(pages.drain(..))
                .try_for_each(|(page, bytes)| run.write(page_key(*number, page), bytes))?;
        }
        run.finish()?;
        self.files
            .retain(|file| changed.binary_search_by_key(&file.number, |(file, _)| file.number).is_err());
        for (file, _) in changed {
            file.file.set_needed(file.descriptor.live > 0);
            self.files.extend((file.descriptor.live > 0).then_some(file));
        }
        self.sort();
        Ok(bytes)
    }

    /// Selects files for garbage collection. Returns their remaining values as a memtable, and the number of
    /// bytes that storing it frees. `None` if no file is worth it. The values have at most `room` bytes.
    pub(super) fn survivors(
        &self,
        tree: &Keyspace,
        room: u64,
    ) -> Result<Option<(Memtable, u64)>, StateError> {
        let descriptors: Vec<&Descriptor> = self.files.iter().map(|file| &file.descriptor).collect();
        let files = &self.files[garbage::select(&descriptors, room)];
        if files.is_empty() {
            return Ok(None);
        }
        let (runs, mut memtable, mut freed) = (Runs::of(tree), Memtable::default(), 0);
        for file in files {
            freed += file.descriptor.bytes - file.descriptor.live_bytes;
            let mut cursor = Cursor::new(&runs, file);
            while cursor.next()? {
                memtable.write(&mut [(&cursor.key[..], Some(&cursor.value()?[..]))].into_iter());
            }
        }
        Ok((!memtable.is_empty()).then_some((memtable, freed)))
    }

    /// Returns the files that have values which a memtable replaces or removes, with those values removed.
    fn release(&self, runs: &Runs, memtable: &Memtable, advance: &dyn Fn()) -> Result<Changed, StateError> {
        let mut changed = Vec::new();
        for file in &self.files {
            let (mut cursor, mut after) = (Cursor::new(runs, file), None);
            let records = memtable.range(file.descriptor.first(), None);
            for record in records.take_while(|record| *record.key <= *file.descriptor.last) {
                if cursor.find(record.key)? {
                    let descriptor = &mut after.get_or_insert_with(|| file.clone()).descriptor;
                    let removed = descriptor.remove(cursor.number(), cursor.pointer.len);
                    removed.ok_or_else(|| damaged(&file.file.path, "its index has too many values"))?;
                }
            }
            changed.extend(after.map(|file| (file, Vec::new())));
            advance();
        }
        Ok(changed)
    }

    /// Returns the last writer. Adds one first if there is none, or if its file is complete.
    fn writer<'a>(&mut self, writers: &'a mut Vec<Writer>, advance: &dyn Fn()) -> io::Result<&'a mut Writer> {
        if writers.last().is_none_or(|writer| writer.bytes() >= FILE_BYTES) {
            writers.last_mut().map(Writer::sync).transpose()?;
            advance();
            if self.files.is_empty() {
                fs::create_dir_all(&self.folder)?;
                sync_directory(self.folder.parent().expect("it is in the tree's folder"))?;
            }
            self.next_number += 1;
            writers.push(Writer::create(&self.folder, self.next_number - 1)?);
        }
        Ok(writers.last_mut().expect("there is one now"))
    }
}

/// Files that a memtable adds or changes. A new one comes with the pages of its index.
type Changed = Vec<(Indexed, Vec<Vec<u8>>)>;

#[cfg(test)]
mod tests;
