//! Immutable files. Every read names the checksum that it expects, so no unverified byte leaves this module.

use super::block::Block;
use super::block_cache::BlockCache;
use crate::error::{Damage, StateError};
use crate::host::{FileError, Files, Job, Scheduler};
use crate::lock;
use crate::options::Scale;
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use synod_protocols::wire::put_varint;
use synod_protocols::{DecodeError, Reader};

/// Number of bytes between two syncs. A sync of the log waits behind one such piece at most.
const PIECE_BYTES: usize = 1 << 20;

/// Beginning of the name of an empty file. The name ends with the last number of a damaged state's files.
const REPAIR_MARKER: &str = "repair-after-";

/// Position and CRC-32 of some bytes of a file.
#[derive(Clone, Copy)]
pub(crate) struct Extent {
    pub(crate) offset: u64,
    pub(crate) len: u64,
    pub(crate) checksum: u32,
}

impl Extent {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.offset);
        put_varint(out, self.len);
        out.extend_from_slice(&self.checksum.to_le_bytes());
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Extent, DecodeError> {
        Ok(Extent {
            offset: input.varint("an offset")?,
            len: input.varint("a length")?,
            checksum: u32::from_le_bytes(input.array("a checksum")?),
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Table,
    Values,
}

/// Name of an immutable file. No two files of a state have the same number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    pub(crate) number: u64,
    pub(crate) kind: Kind,
}

impl FileName {
    pub(crate) fn parse(name: &str) -> Option<FileName> {
        // Parsed as signed, so that counting on from a stray file cannot overflow.
        let number = name.split_once('.')?.0.parse::<i64>().ok()?.unsigned_abs();
        let names = [Kind::Table, Kind::Values].map(|kind| FileName { number, kind });
        names.into_iter().find(|found| found.text() == name)
    }

    pub(crate) fn text(self) -> String {
        match self.kind {
            Kind::Table => format!("{:08}.table", self.number),
            Kind::Values => format!("{:08}.values", self.number),
        }
    }
}

/// Checks that a file exists and has `bytes` bytes.
pub(crate) fn check_length(files: &dyn Files, name: &str, bytes: u64) -> Result<(), StateError> {
    match files.len(name).map_err(|error| StateError::of_read(&files.path(name), error))? {
        found if found == bytes => Ok(()),
        found => {
            Err(StateError::damaged(&files.path(name), format!("it has {found} bytes instead of {bytes}")))
        }
    }
}

/// Creates a file without contents. Its name is not durable yet.
pub(crate) fn create_empty(files: &dyn Files, name: &str) -> Result<(), FileError> {
    files.create(name)?;
    files.close(name);
    Ok(())
}

/// The state's directory, with the resources that its files share.
pub(crate) struct StateDir {
    pub(crate) files: Arc<dyn Files>,
    pub(crate) scheduler: Arc<dyn Scheduler>,
    pub(crate) scale: Scale,
    /// Number of bytes that were read from the files, apart from scrubbing.
    pub(crate) read_bytes: AtomicU64,
    /// See [`WorkDone::pairs`](crate::WorkDone::pairs).
    pub(crate) visited: AtomicU64,
    cache: BlockCache,
    /// Names of the obsolete files.
    trash: Mutex<VecDeque<String>>,
    last_number: AtomicU64,
    /// Names of all [`DataFile`]s.
    in_use: Mutex<BTreeSet<FileName>>,
}

impl StateDir {
    pub(crate) fn new(
        files: Arc<dyn Files>,
        scheduler: Arc<dyn Scheduler>,
        cache_bytes: u64,
        scale: Scale,
    ) -> StateDir {
        StateDir {
            files,
            scheduler,
            scale,
            read_bytes: AtomicU64::new(0),
            visited: AtomicU64::new(0),
            cache: BlockCache::new(cache_bytes),
            trash: Mutex::default(),
            last_number: AtomicU64::new(0),
            in_use: Mutex::default(),
        }
    }

    /// Classifies a failed change of the directory.
    pub(crate) fn write_error(&self, error: FileError) -> StateError {
        StateError::of_write(&self.files.path(""), error)
    }

    /// Keeps new files from taking the number of an existing one. A damaged state keeps the files that its
    /// root does not name.
    pub(crate) fn reserve_existing(&self) -> Result<(), FileError> {
        self.files
            .list()?
            .iter()
            .filter_map(|name| FileName::parse(name))
            .for_each(|name| self.reserve(name));
        Ok(())
    }

    /// Removes the selected files in the background, unless they are in use.
    pub(crate) fn remove_unused(&self, is_selected: impl Fn(&str) -> bool) {
        // Ignore errors: the next start tries again.
        for name in self.files.list().unwrap_or_default().iter().filter(|name| is_selected(name)) {
            let parsed = FileName::parse(name).inspect(|name| self.reserve(*name));
            if !parsed.is_some_and(|name| lock(&self.in_use).contains(&name)) {
                self.discard(name.clone());
            }
        }
    }

    /// Records durably that all further files belong to a repair, unless that is recorded already. A start
    /// may find no root, and could not tell them from the damaged state's files otherwise.
    pub(crate) fn begin_repair(&self) -> Result<(), FileError> {
        self.reserve_existing()?;
        if let Some(last) = self.repair_marker() {
            self.last_number.fetch_max(last, Relaxed);
            return Ok(());
        }
        create_empty(&*self.files, &format!("{REPAIR_MARKER}{}", self.last_number.load(Relaxed)))?;
        self.files.sync_directory()
    }

    /// Undoes [`StateDir::begin_repair`]. The next write of a root makes that durable.
    pub(crate) fn end_repair(&self) -> Result<(), FileError> {
        self.repair_marker().map_or(Ok(()), |last| self.files.remove(&format!("{REPAIR_MARKER}{last}")))
    }

    /// Removes the files that an earlier process has written for a repair.
    pub(crate) fn remove_interrupted_repair(&self) {
        if let Some(last) = self.repair_marker() {
            self.remove_unused(|name| FileName::parse(name).is_some_and(|name| name.number > last));
        }
    }

    fn repair_marker(&self) -> Option<u64> {
        let number = |name: &String| name.strip_prefix(REPAIR_MARKER)?.parse::<i64>().ok()?.try_into().ok();
        self.files.list().ok()?.iter().find_map(number)
    }

    /// Removes the next obsolete file. Returns false if there is none.
    pub(crate) fn remove_obsolete(&self) -> bool {
        let Some(name) = lock(&self.trash).pop_front() else { return false };
        // Ignore errors: the next start tries again.
        let _ = self.files.remove(&name);
        true
    }

    fn discard(&self, name: String) {
        lock(&self.trash).push_back(name);
        self.scheduler.wake(Job::Trash);
    }

    /// Keeps new files from taking this number.
    fn reserve(&self, name: FileName) {
        self.last_number.fetch_max(name.number, Relaxed);
    }
}

/// Use of the caches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caching {
    Use,
    /// Without the block cache. It is for merges, which read each block once.
    Bypass,
    /// Fails with [`StateError::Uncached`] unless the block cache or the operating system has the bytes.
    Only,
}

/// An immutable file. Dropping it removes the file, unless it is needed.
pub(crate) struct DataFile {
    /// Its name in the directory.
    pub(crate) text: String,
    pub(crate) damage: Damage,
    name: FileName,
    dir: Arc<StateDir>,
    /// True if a root on the disk may name the file.
    is_needed: AtomicBool,
}

impl DataFile {
    /// Refers to a needed file, without opening it.
    pub(crate) fn new(dir: &Arc<StateDir>, damage: &Damage, name: FileName) -> DataFile {
        dir.reserve(name);
        lock(&dir.in_use).insert(name);
        DataFile {
            text: name.text(),
            damage: damage.clone(),
            name,
            dir: Arc::clone(dir),
            is_needed: AtomicBool::new(true),
        }
    }

    pub(crate) fn name(&self) -> FileName {
        self.name
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed.load(Relaxed)
    }

    pub(crate) fn set_needed(&self, is_needed: bool) {
        self.is_needed.store(is_needed, Relaxed);
    }

    /// Reads and verifies some bytes. Records damage before it returns it.
    pub(crate) fn read(&self, extent: Extent, caching: Caching) -> Result<Bytes, StateError> {
        let Extent { offset, len, checksum } = extent;
        let read = match caching {
            Caching::Only => self.dir.files.read_cached(&self.text, offset, len as usize),
            Caching::Use | Caching::Bypass => self.dir.files.read(&self.text, offset, len as usize).map(Some),
        };
        let bytes = read
            .map_err(|error| StateError::of_read(&self.path(), error))
            .inspect_err(|error| self.damage.note(error))?
            .ok_or(StateError::Uncached)?;
        self.dir.read_bytes.fetch_add(len, Relaxed);
        if crc32fast::hash(&bytes) != checksum {
            return Err(self.damaged(format!("the {len} bytes at offset {offset} have a wrong checksum")));
        }
        Ok(bytes)
    }

    pub(crate) fn read_block(&self, extent: Extent, caching: Caching) -> Result<Block, StateError> {
        let address = (self.name.number, extent.offset);
        let cache = (caching != Caching::Bypass).then_some(&self.dir.cache);
        if let Some(block) = cache.and_then(|cache| cache.get(address)) {
            return Ok(block);
        }
        let block = Block::from_verified(self.read(extent, caching)?);
        if let Some(cache) = cache {
            cache.insert(address, &block);
        }
        Ok(block)
    }

    /// Records damage of this file, and returns it.
    pub(crate) fn damaged(&self, what: impl Display) -> StateError {
        let error = StateError::damaged(&self.path(), what);
        self.damage.note(&error);
        error
    }

    pub(crate) fn check_length(&self, bytes: u64) -> Result<(), StateError> {
        check_length(&*self.dir.files, &self.text, bytes)
    }

    pub(crate) fn path(&self) -> String {
        self.dir.files.path(&self.text)
    }
}

impl Drop for DataFile {
    fn drop(&mut self) {
        // Closed first: the last close of a removed file frees its space, and this may be the event loop.
        self.dir.files.close(&self.text);
        lock(&self.dir.in_use).remove(&self.name);
        if !self.is_needed() {
            self.dir.discard(self.text.clone());
        }
    }
}

/// A file that is being written. Dropping it removes the file.
pub(crate) struct FileWriter {
    file: DataFile,
    piece: Vec<u8>,
    bytes: u64,
    checksum: crc32fast::Hasher,
}

impl FileWriter {
    pub(crate) fn create(dir: &Arc<StateDir>, damage: &Damage, kind: Kind) -> Result<Self, StateError> {
        let number = dir.last_number.fetch_add(1, Relaxed) + 1;
        let file = DataFile::new(dir, damage, FileName { number, kind });
        dir.files.create(&file.text).map_err(|error| dir.write_error(error))?;
        file.set_needed(false);
        Ok(FileWriter { file, piece: Vec::new(), bytes: 0, checksum: Default::default() })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8]) -> Result<Extent, StateError> {
        let extent = Extent { offset: self.bytes, len: bytes.len() as u64, checksum: crc32fast::hash(bytes) };
        self.bytes += extent.len;
        // Pieces end at the boundaries of the disk's blocks, so that no block is written twice.
        while let Some((part, rest)) = bytes.split_at_checked(PIECE_BYTES - self.piece.len()) {
            self.piece.extend_from_slice(part);
            self.sync()?;
            bytes = rest;
        }
        self.piece.extend_from_slice(bytes);
        Ok(extent)
    }

    /// Syncs the file. Returns it with the extent of all its bytes.
    pub(crate) fn finish(mut self) -> Result<(DataFile, Extent), StateError> {
        self.sync()?;
        self.file.dir.files.close(&self.file.text);
        Ok((self.file, Extent { offset: 0, len: self.bytes, checksum: self.checksum.finalize() }))
    }

    fn sync(&mut self) -> Result<(), StateError> {
        self.checksum.update(&self.piece);
        let files = &self.file.dir.files;
        let result = files.append(&self.file.text, &self.piece).and_then(|()| files.sync(&self.file.text));
        self.piece.clear();
        result.map_err(|error| StateError::of_write(&self.file.path(), error))
    }
}
