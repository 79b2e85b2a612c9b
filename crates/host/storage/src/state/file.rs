//! Immutable files. Every read names the checksum that it expects, so no unverified byte leaves this module.

use super::block::{Block, BlockCache};
use super::error::{Damage, StateError};
use super::lock;
use crate::sync_directory;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use synod_protocols::wire::put_varint;
use synod_protocols::{DecodeError, Reader};

/// Number of bytes between two syncs. A sync of the log waits behind one such piece at most.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum number of files that a process keeps open. Others are opened for each read.
const OPEN_FILES_MAX: u64 = 2048;

/// Beginning of the name of an empty file. The name ends with the last number of a damaged state's files.
const REPAIR_MARKER: &str = "repair-after-";

static OPEN_FILES: AtomicU64 = AtomicU64::new(0);

/// Position and CRC-32 of some bytes of a file.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    pub(super) offset: u64,
    pub(super) len: u64,
    pub(super) checksum: u32,
}

impl Extent {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.offset);
        put_varint(out, self.len);
        out.extend_from_slice(&self.checksum.to_le_bytes());
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Extent, DecodeError> {
        Ok(Extent {
            offset: input.varint("an offset")?,
            len: input.varint("a length")?,
            checksum: u32::from_le_bytes(input.array("a checksum")?),
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Table,
    Values,
}

/// Name of an immutable file. No two files of a state have the same number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileName {
    pub(super) number: u64,
    pub(super) kind: Kind,
}

impl FileName {
    pub(super) fn parse(name: &str) -> Option<FileName> {
        // Parsed as signed, so that counting on from a stray file cannot overflow.
        let number = name.split_once('.')?.0.parse::<i64>().ok()?.unsigned_abs();
        let names = [Kind::Table, Kind::Values].map(|kind| FileName { number, kind });
        names.into_iter().find(|found| found.text() == name)
    }

    pub(super) fn text(self) -> String {
        match self.kind {
            Kind::Table => format!("{:08}.table", self.number),
            Kind::Values => format!("{:08}.values", self.number),
        }
    }
}

/// Returns the names in a directory, except the file system's own.
pub(super) fn list(dir: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.filter(|name| !matches!(name, Ok(name) if name == "lost+found")).collect()
}

/// Checks that a file exists and has `bytes` bytes.
pub(super) fn check_length(path: &Path, bytes: u64) -> Result<(), StateError> {
    match fs::metadata(path).map_err(|error| StateError::of_read(path, error))?.len() {
        found if found == bytes => Ok(()),
        found => Err(StateError::damaged(path, format!("it has {found} bytes instead of {bytes}"))),
    }
}

/// The state's directory, with the resources that its files share.
pub(super) struct StateDir {
    pub(super) path: PathBuf,
    cache: BlockCache,
    trash: mpsc::Sender<Option<PathBuf>>,
    last_number: AtomicU64,
    /// Names of all [`DataFile`]s.
    in_use: Mutex<BTreeSet<FileName>>,
}

impl StateDir {
    pub(super) fn new(path: &Path, cache_bytes: u64, trash: mpsc::Sender<Option<PathBuf>>) -> StateDir {
        StateDir {
            path: path.to_owned(),
            cache: BlockCache::new(cache_bytes),
            trash,
            last_number: AtomicU64::new(0),
            in_use: Mutex::default(),
        }
    }

    /// Removes the selected files in the background, unless they are in use.
    pub(super) fn remove_unused(&self, is_selected: impl Fn(&str) -> bool) {
        // Ignore errors: the next start tries again.
        for name in list(&self.path).unwrap_or_default().iter().filter(|name| is_selected(name)) {
            let parsed = FileName::parse(name).inspect(|name| self.reserve(*name));
            if !parsed.is_some_and(|name| lock(&self.in_use).contains(&name)) {
                self.remove(self.path.join(name));
            }
        }
    }

    /// Records durably that all further files belong to a repair, unless that is recorded already. A start
    /// may find no root, and could not tell them from the damaged state's files otherwise.
    pub(super) fn begin_repair(&self) -> io::Result<()> {
        let names = list(&self.path)?;
        names.iter().filter_map(|name| FileName::parse(name)).for_each(|name| self.reserve(name));
        if let Some(last) = self.repair_marker() {
            self.last_number.fetch_max(last, Relaxed);
            return Ok(());
        }
        File::create(self.path.join(format!("{REPAIR_MARKER}{}", self.last_number.load(Relaxed))))?;
        sync_directory(&self.path)
    }

    /// Undoes [`StateDir::begin_repair`]. The next write of a root makes that durable.
    pub(super) fn end_repair(&self) -> io::Result<()> {
        let marker = self.repair_marker().map(|last| self.path.join(format!("{REPAIR_MARKER}{last}")));
        marker.map_or(Ok(()), fs::remove_file)
    }

    /// Removes the files that an earlier process has written for a repair.
    pub(super) fn remove_interrupted_repair(&self) {
        if let Some(last) = self.repair_marker() {
            self.remove_unused(|name| FileName::parse(name).is_some_and(|name| name.number > last));
        }
    }

    fn repair_marker(&self) -> Option<u64> {
        let number = |name: &String| name.strip_prefix(REPAIR_MARKER)?.parse::<i64>().ok()?.try_into().ok();
        list(&self.path).ok()?.iter().find_map(number)
    }

    /// Ends the removal of files. The next start removes those that become obsolete later.
    pub(super) fn close(&self) {
        // Ignore send errors: the thread has ended.
        let _ = self.trash.send(None);
    }

    fn remove(&self, path: PathBuf) {
        // Ignore send errors: the directory is closed.
        let _ = self.trash.send(Some(path));
    }

    /// Keeps new files from taking this number.
    fn reserve(&self, name: FileName) {
        self.last_number.fetch_max(name.number, Relaxed);
    }
}

/// Use of the block cache. Merges bypass it, because they read each block once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caching {
    Use,
    Bypass,
}

/// An immutable file. Dropping it removes the file, unless it is needed.
pub(super) struct DataFile {
    pub(super) path: PathBuf,
    pub(super) damage: Damage,
    name: FileName,
    dir: Arc<StateDir>,
    open: OnceLock<File>,
    /// True if a root on the disk may name the file.
    is_needed: AtomicBool,
}

impl DataFile {
    /// Refers to a needed file, without opening it.
    pub(super) fn new(dir: &Arc<StateDir>, damage: &Damage, name: FileName) -> DataFile {
        dir.reserve(name);
        lock(&dir.in_use).insert(name);
        DataFile {
            path: dir.path.join(name.text()),
            damage: damage.clone(),
            name,
            dir: Arc::clone(dir),
            open: OnceLock::new(),
            is_needed: AtomicBool::new(true),
        }
    }

    pub(super) fn name(&self) -> FileName {
        self.name
    }

    pub(super) fn is_needed(&self) -> bool {
        self.is_needed.load(Relaxed)
    }

    pub(super) fn set_needed(&self, is_needed: bool) {
        self.is_needed.store(is_needed, Relaxed);
    }

    /// Reads and verifies some bytes. Records damage before it returns it.
    pub(super) fn read(&self, Extent { offset, len, checksum }: Extent) -> Result<Bytes, StateError> {
        let mut bytes = vec![0; len as usize];
        self.read_at(&mut bytes, offset)
            .map_err(|error| StateError::of_read(&self.path, error))
            .inspect_err(|error| self.damage.note(error))?;
        if crc32fast::hash(&bytes) != checksum {
            return Err(self.damaged(format!("the {len} bytes at offset {offset} have a wrong checksum")));
        }
        Ok(bytes.into())
    }

    pub(super) fn read_block(&self, extent: Extent, caching: Caching) -> Result<Block, StateError> {
        let cache = (caching == Caching::Use).then_some(&self.dir.cache);
        if let Some(block) = cache.and_then(|cache| cache.get(self.name.number, extent.offset)) {
            return Ok(block);
        }
        let block = Block::from_verified(self.read(extent)?);
        if let Some(cache) = cache {
            cache.insert(self.name.number, extent.offset, &block);
        }
        Ok(block)
    }

    /// Records damage of this file, and returns it.
    pub(super) fn damaged(&self, what: impl Display) -> StateError {
        let error = StateError::damaged(&self.path, what);
        self.damage.note(&error);
        error
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        if let Some(file) = self.open.get() {
            return file.read_exact_at(bytes, offset);
        }
        let file = File::open(&self.path)?;
        file.read_exact_at(bytes, offset)?;
        // Clients may use three quarters of the limit.
        let open_max = OPEN_FILES_MAX.min(crate::files::file_limit() / 8);
        if OPEN_FILES.load(Relaxed) < open_max && self.open.set(file).is_ok() {
            OPEN_FILES.fetch_add(1, Relaxed);
        }
        Ok(())
    }
}

impl Drop for DataFile {
    fn drop(&mut self) {
        // Closed first: the last close of a removed file frees its space, and this may be the event loop.
        if self.open.take().is_some() {
            OPEN_FILES.fetch_sub(1, Relaxed);
        }
        lock(&self.dir.in_use).remove(&self.name);
        if !self.is_needed() {
            self.dir.remove(self.path.clone());
        }
    }
}

/// A file that is being written. Dropping it removes the file.
pub(super) struct FileWriter {
    out: File,
    file: DataFile,
    piece: Vec<u8>,
    bytes: u64,
    checksum: crc32fast::Hasher,
}

impl FileWriter {
    pub(super) fn create(dir: &Arc<StateDir>, damage: &Damage, kind: Kind) -> Result<Self, StateError> {
        loop {
            let number = dir.last_number.fetch_add(1, Relaxed) + 1;
            let file = DataFile::new(dir, damage, FileName { number, kind });
            let out = match File::create_new(&file.path) {
                // A damaged state keeps the files that its root does not name.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
                result => result.map_err(|error| StateError::of_write(&dir.path, error))?,
            };
            file.set_needed(false);
            return Ok(FileWriter { out, file, piece: Vec::new(), bytes: 0, checksum: Default::default() });
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn append(&mut self, mut bytes: &[u8]) -> Result<Extent, StateError> {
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
    pub(super) fn finish(mut self) -> Result<(DataFile, Extent), StateError> {
        self.sync()?;
        Ok((self.file, Extent { offset: 0, len: self.bytes, checksum: self.checksum.finalize() }))
    }

    fn sync(&mut self) -> Result<(), StateError> {
        self.checksum.update(&self.piece);
        let result = self.out.write_all(&self.piece).and_then(|()| self.out.sync_data());
        self.piece.clear();
        result.map_err(|error| StateError::of_write(&self.file.path, error))
    }
}
