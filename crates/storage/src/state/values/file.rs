//! One file of large values. It contains only their bytes; lengths and checksums are in its index.

use super::Indexed;
use super::index::Builder;
use bytes::Bytes;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Number of bytes between two syncs. A sync of the log waits behind one such piece at most.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum number of value files that a process keeps open. Others are opened for each read.
const OPEN_FILES_MAX: u64 = 1024;

static OPEN_FILES: AtomicU64 = AtomicU64::new(0);

/// Position of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Pointer {
    pub(super) offset: u64,
    pub(super) len: u64,
    /// CRC-32 of the key and the value.
    pub(super) checksum: u32,
}

/// A file of values. Dropping it removes the file, unless the tree needs it.
pub(super) struct ValueFile {
    pub(super) path: PathBuf,
    open: OnceLock<File>,
    is_needed: AtomicBool,
}

impl ValueFile {
    /// Checks that a file exists and has `bytes` bytes.
    pub(super) fn existing(folder: &Path, number: u64, bytes: u64) -> io::Result<ValueFile> {
        let file = ValueFile::new(folder, number, true);
        match fs::metadata(&file.path) {
            Ok(found) if found.len() == bytes => Ok(file),
            Ok(found) => Err(damaged(&file.path, format!("it has {} bytes instead of {bytes}", found.len()))),
            Err(error) if error.kind() == ErrorKind::NotFound => Err(damaged(&file.path, "it is missing")),
            Err(error) => Err(error),
        }
    }

    fn new(folder: &Path, number: u64, is_needed: bool) -> ValueFile {
        ValueFile {
            path: folder.join(number.to_string()),
            open: OnceLock::new(),
            is_needed: is_needed.into(),
        }
    }

    pub(super) fn set_needed(&self, is_needed: bool) {
        self.is_needed.store(is_needed, Ordering::Relaxed);
    }

    /// Reads and verifies the value of `key`.
    pub(super) fn read(&self, key: &[u8], pointer: Pointer) -> io::Result<Bytes> {
        let mut value = vec![0; pointer.len as usize];
        self.read_at(&mut value, pointer.offset)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", self.path.display())))?;
        if checksum(key, &value) != pointer.checksum {
            return Err(damaged(
                &self.path,
                format!("the value at byte {} has a wrong checksum", pointer.offset),
            ));
        }
        Ok(value.into())
    }

    fn read_at(&self, value: &mut [u8], offset: u64) -> io::Result<()> {
        if let Some(file) = self.open.get() {
            return file.read_exact_at(value, offset);
        }
        let file = File::open(&self.path)?;
        file.read_exact_at(value, offset)?;
        // Clients may use three quarters of the limit.
        let open_max = OPEN_FILES_MAX.min(crate::files::file_limit() / 16);
        if OPEN_FILES.load(Ordering::Relaxed) < open_max && self.open.set(file).is_ok() {
            OPEN_FILES.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Drop for ValueFile {
    fn drop(&mut self) {
        if self.open.get().is_some() {
            OPEN_FILES.fetch_sub(1, Ordering::Relaxed);
        }
        if !*self.is_needed.get_mut() {
            // Ignore errors: the next start removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// A file that is being written.
pub(super) struct Writer {
    number: u64,
    file: ValueFile,
    out: File,
    piece: Vec<u8>,
    index: Builder,
}

impl Writer {
    pub(super) fn create(folder: &Path, number: u64) -> io::Result<Writer> {
        let out = File::create_new(folder.join(number.to_string()))?;
        let file = ValueFile::new(folder, number, false);
        Ok(Writer { number, file, out, piece: Vec::new(), index: Builder::default() })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Adds the value of a key. Keys must ascend.
    pub(super) fn append(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.index.add(key, value.len() as u64, checksum(key, value));
        // Pieces end at the boundaries of blocks, so that no block is written twice.
        let mut rest = value;
        while let Some((part, after)) = rest.split_at_checked(PIECE_BYTES - self.piece.len()) {
            self.piece.extend_from_slice(part);
            self.sync()?;
            rest = after;
        }
        self.piece.extend_from_slice(rest);
        Ok(())
    }

    /// Writes and syncs all values so far.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.out.write_all(&self.piece)?;
        self.piece.clear();
        self.out.sync_data()
    }

    /// Returns the file with the pages of its index.
    ///
    /// # Panics
    /// If it is not synced.
    pub(super) fn finish(self) -> (Indexed, Vec<Vec<u8>>) {
        assert!(self.piece.is_empty(), "a file is synced before the tree refers to it");
        let (descriptor, pages) = self.index.finish();
        (Indexed::new(self.number, descriptor, self.file), pages)
    }
}

fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize()
}

pub(super) fn damaged(path: &Path, what: impl Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{} is damaged: {what}", path.display()))
}
