//! Files for large values, beside the tree.
//!
//! A tree writes each pair again in every merge. So it holds only a *pointer* for each large value, as in
//! WiscKey (Lu et al., FAST 2016, section 3). The values of a layer follow each other in a new file, which
//! never changes. The tree also has a *descriptor* of each file, with the number of bytes that pointers refer
//! to.
//!
//! # Crashes
//! A file is synced before the run that refers to it. Pointers and descriptors change atomically, in one run.
//! A file is removed after the run that removes its descriptor, once nobody reads it. So a crash can only
//! leave files without a descriptor, and the next start removes them.
//!
//! # Garbage collection
//! The remaining values of sparse or small files are stored again, like a layer. That leaves those files
//! without pointers. Unlike in WiscKey, files contain no keys: the keys of large values ascend, so the
//! pointers to a file are neighbours in the tree.

mod file;
mod garbage;

use super::Layer;
use super::StateError;
use super::tables::get_sorted;
use crate::disk::sync_directory;
use bytes::Bytes;
use file::{Pointer, ValueFile, Writer, damaged};
use fjall::Keyspace;
use litemap::LiteMap;
use std::fs;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_protocols::wire::{put_bytes, put_varint};
use synod_protocols::{DecodeError, Reader};
use synod_store::LARGE_VALUES;

/// First byte of the keys of descriptors. The file's number follows. The map has no such keys.
pub(super) const DESCRIPTORS: u8 = 0xff;
/// Name of the folder with the files. It is in the tree's folder, so fjall removes it with the tree.
const FOLDER: &str = "large-values";
/// Size at which a file is complete, in bytes. Further values of the same layer begin another one.
const FILE_BYTES: u64 = 32 << 20;

/// True if the tree has a pointer for this key, instead of the value.
pub(super) fn is_large(key: &[u8]) -> bool {
    key.first() == Some(&LARGE_VALUES)
}

/// The value files of a tree after one run. The files exist at least as long as this list.
#[derive(Clone)]
pub(super) struct ValueFiles {
    folder: PathBuf,
    files: LiteMap<u64, (Descriptor, Arc<ValueFile>)>,
    next_number: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Descriptor {
    bytes: u64,
    /// Number and total size of the values that have pointers.
    live: u64,
    live_bytes: u64,
    /// Keys of the first and the last value.
    first: Bytes,
    last: Bytes,
    /// `live_bytes` before the latest layer. It is not stored.
    earlier_bytes: u64,
}

impl ValueFiles {
    /// Reads the descriptors of a tree, and removes files without one.
    ///
    /// # Errors
    /// Errors of the disk, and files that are missing or have the wrong length. Nothing is removed then.
    pub(super) fn open(tree: &Keyspace) -> Result<ValueFiles, StateError> {
        let folder = tree.path().join(FOLDER);
        let mut files = LiteMap::new();
        for pair in tree.prefix([DESCRIPTORS]) {
            let (key, value) = pair.into_inner()?;
            let (Ok(number), Ok(descriptor)) = (
                key[1..].try_into().map(u64::from_be_bytes),
                Descriptor::decode(Bytes::copy_from_slice(&value)),
            ) else {
                return Err(damaged(&folder, "the descriptor of a file is invalid").into());
            };
            let file = ValueFile::existing(&folder, number, descriptor.bytes)?;
            files.insert(number, (descriptor, Arc::new(file)));
        }
        if folder.exists() {
            for entry in fs::read_dir(&folder)? {
                let entry = entry?;
                let number: Option<u64> = entry.file_name().to_str().and_then(|name| name.parse().ok());
                if number.is_some_and(|number| !files.contains_key(&number)) {
                    // After a killed process, the run that removed the descriptor may not be durable yet.
                    sync_directory(tree.path())?;
                    fs::remove_file(entry.path())?;
                }
            }
        }
        let next_number = files.last().map_or(1, |(number, _)| number + 1);
        Ok(ValueFiles { folder, files, next_number })
    }

    /// Total size of the values that have pointers, in bytes.
    pub(super) fn live_bytes(&self) -> u64 {
        self.files.values().map(|(descriptor, _)| descriptor.live_bytes).sum()
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.values().map(|(_, file)| file.path.as_path())
    }

    /// Reads and verifies the value of `key`, for which the tree has `pointer`.
    pub(super) fn read(&self, key: &[u8], pointer: Bytes) -> io::Result<Bytes> {
        let pointer = self.decode(pointer)?;
        self.files[&pointer.file].1.read(key, pointer)
    }

    /// Forgets which files lost values. Call it before each layer of the member.
    pub(super) fn begin_layer(&mut self) {
        for (_, (descriptor, _)) in self.files.iter_mut() {
            descriptor.earlier_bytes = descriptor.live_bytes;
        }
    }

    /// Adds a layer to the tree as its newest run, atomically. Calls `advance` from time to time. Returns the
    /// size of the layer's values, in bytes.
    ///
    /// # Errors
    /// Errors of the disk. The list then has the same files as before.
    pub(super) fn store(
        &mut self,
        tree: &Keyspace,
        layer: &Layer,
        advance: &dyn Fn(),
    ) -> Result<u64, StateError> {
        let mut changed = LiteMap::new();
        let mut existed = self.release(tree, layer, &mut changed, advance)?.into_iter();
        let mut writers: Vec<Writer> = Vec::new();
        let mut bytes = 0;
        let mut run = tree.start_ingestion()?;
        for (count, (key, value)) in layer.iter().enumerate() {
            if key.first() == Some(&DESCRIPTORS) {
                return Err(io::Error::other("a key of the state begins with the reserved byte 0xff").into());
            }
            let is_large = is_large(key);
            let may_exist = !is_large || existed.next() == Some(true);
            bytes += value.map_or(0, |value| value.len() as u64);
            match value {
                Some(value) if is_large => {
                    let writer = self.writer(&mut writers, advance)?;
                    run.write(key.clone(), writer.append(key, value)?.encode())?;
                }
                Some(value) => run.write(key.clone(), value.clone())?,
                None if may_exist => run.write_tombstone(key.clone())?,
                None => {}
            }
            if count % 64 == 0 {
                advance();
            }
        }
        if let Some(last) = writers.last_mut() {
            last.sync()?;
            sync_directory(&self.folder)?;
        }
        for (number, descriptor, file) in writers.into_iter().map(Writer::into_file) {
            changed.insert(number, (descriptor, Arc::new(file)));
        }
        for (number, (descriptor, file)) in &changed {
            let key = [&[DESCRIPTORS][..], &number.to_be_bytes()].concat();
            match descriptor.live {
                0 => run.write_tombstone(key)?,
                _ => run.write(key, descriptor.encode())?,
            }
            // The run may become durable even if it reports an error.
            file.set_needed(true);
        }
        run.finish()?;
        for (number, (descriptor, file)) in changed {
            file.set_needed(descriptor.live > 0);
            match descriptor.live {
                0 => self.files.remove(&number),
                _ => self.files.insert(number, (descriptor, file)),
            };
        }
        Ok(bytes)
    }

    /// Selects files for garbage collection. Returns their remaining values as a layer, and the number of
    /// bytes that storing it frees. `None` if no file is worth it. The values have at most `room` bytes.
    pub(super) fn survivors(&self, tree: &Keyspace, room: u64) -> Result<Option<(Layer, u64)>, StateError> {
        let files = self.files.iter().map(|(number, (descriptor, _))| (*number, descriptor)).collect();
        let (mut layer, mut freed) = (Layer::default(), 0);
        for (number, descriptor) in garbage::select(files, room) {
            freed += descriptor.bytes - descriptor.live_bytes;
            let keys = (Bound::Included(&descriptor.first[..]), Bound::Included(&descriptor.last[..]));
            for pair in tree.range::<&[u8], _>(keys) {
                let (key, pointer) = pair.into_inner()?;
                let pointer = self.decode(pointer.into())?;
                if pointer.file == number {
                    let value = self.files[&number].1.read(&key, pointer)?;
                    layer.put(Bytes::copy_from_slice(&key), value);
                }
            }
        }
        Ok((!layer.is_empty()).then_some((layer, freed)))
    }

    /// Decodes a pointer, and checks that it refers to a part of a file in this list.
    fn decode(&self, pointer: Bytes) -> io::Result<Pointer> {
        let is_within = |pointer: &Pointer| {
            let end = pointer.offset.saturating_add(pointer.len);
            self.files.get(&pointer.file).is_some_and(|(descriptor, _)| end <= descriptor.bytes)
        };
        let pointer = Pointer::decode(pointer).ok().filter(is_within);
        pointer.ok_or_else(|| damaged(&self.folder, "a pointer refers to no file"))
    }

    /// Subtracts the values that a layer replaces or removes from their files' descriptors in `changed`.
    ///
    /// Returns for each large key of the layer if it had a value. New keys at the end are left out.
    fn release(
        &self,
        tree: &Keyspace,
        layer: &Layer,
        changed: &mut LiteMap<u64, (Descriptor, Arc<ValueFile>)>,
        advance: &dyn Fn(),
    ) -> Result<Vec<bool>, StateError> {
        let greatest = self.files.values().map(|(descriptor, _)| &descriptor.last).max();
        let keys = layer.range(&[LARGE_VALUES], None).map(|(key, _)| key);
        let keys: Vec<&[u8]> = keys.take_while(|key| Some(*key) <= greatest).map(|key| &key[..]).collect();
        let pointers = get_sorted(tree, &keys, advance)?;
        for pointer in pointers.iter().flatten() {
            let pointer = self.decode(pointer.clone())?;
            let (descriptor, _) =
                changed.entry(pointer.file).or_insert_with(|| self.files[&pointer.file].clone());
            let rest = descriptor.live.checked_sub(1).zip(descriptor.live_bytes.checked_sub(pointer.len));
            (descriptor.live, descriptor.live_bytes) =
                rest.ok_or_else(|| damaged(&self.folder, "a file has more pointers than values"))?;
        }
        Ok(pointers.iter().map(Option::is_some).collect())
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

impl Descriptor {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        [self.bytes, self.live, self.live_bytes].into_iter().for_each(|number| put_varint(&mut out, number));
        put_bytes(&mut out, &self.first);
        put_bytes(&mut out, &self.last);
        out
    }

    fn decode(bytes: Bytes) -> Result<Descriptor, DecodeError> {
        let mut reader = Reader::new(bytes);
        let (bytes, live) = (reader.varint("a length")?, reader.varint("a count")?);
        let live_bytes = reader.varint("a size")?.min(bytes);
        let (first, last) = (reader.bytes("a key")?, reader.bytes("a key")?);
        Ok(Descriptor { bytes, live, live_bytes, first, last, earlier_bytes: live_bytes })
    }
}

#[cfg(test)]
mod tests;
