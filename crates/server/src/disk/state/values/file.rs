//! One file of large values. It contains only their bytes; lengths and checksums are in the pointers.

use super::Descriptor;
use bytes::Bytes;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use synod_protocols::wire::put_varint;
use synod_protocols::{DecodeError, Reader};

/// Number of bytes between two syncs. A sync of the log waits behind one such piece at most.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum number of value files that a process keeps open. Others are opened for each read.
const OPEN_FILES_MAX: u64 = 1024;

static OPEN_FILES: AtomicU64 = AtomicU64::new(0);

/// Position of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pointer {
    pub(super) file: u64,
    pub(super) offset: u64,
    pub(super) len: u64,
    /// CRC-32 of the key and the value.
    pub(super) checksum: u32,
}

impl Pointer {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(16);
        [self.file, self.offset, self.len].into_iter().for_each(|number| put_varint(&mut out, number));
        out.extend_from_slice(&self.checksum.to_le_bytes());
        out
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Pointer, DecodeError> {
        let mut reader = Reader::new(bytes);
        Ok(Pointer {
            file: reader.varint("a file")?,
            offset: reader.varint("an offset")?,
            len: reader.varint("a length")?,
            checksum: u32::from_le_bytes(reader.array("a checksum")?),
        })
    }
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
        let open_max = OPEN_FILES_MAX.min(crate::base::file_limit() / 16);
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
    descriptor: Descriptor,
}

impl Writer {
    pub(super) fn create(folder: &Path, number: u64) -> io::Result<Writer> {
        let out = File::create_new(folder.join(number.to_string()))?;
        let file = ValueFile::new(folder, number, false);
        Ok(Writer { number, file, out, piece: Vec::new(), descriptor: Descriptor::default() })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.descriptor.bytes
    }

    /// Adds the value of a key. Keys must ascend.
    pub(super) fn append(&mut self, key: &Bytes, value: &[u8]) -> io::Result<Pointer> {
        let (offset, len) = (self.descriptor.bytes, value.len() as u64);
        if self.descriptor.live == 0 {
            self.descriptor.first = key.clone();
        }
        self.descriptor.last = key.clone();
        self.descriptor.live += 1;
        self.descriptor.bytes += len;
        // Pieces end at the boundaries of blocks, so that no block is written twice.
        let mut rest = value;
        while let Some((part, after)) = rest.split_at_checked(PIECE_BYTES - self.piece.len()) {
            self.piece.extend_from_slice(part);
            self.sync()?;
            rest = after;
        }
        self.piece.extend_from_slice(rest);
        Ok(Pointer { file: self.number, offset, len, checksum: checksum(key, value) })
    }

    /// Writes and syncs all values so far.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.out.write_all(&self.piece)?;
        self.piece.clear();
        self.out.sync_data()
    }

    /// Returns the file with its number and its descriptor.
    ///
    /// # Panics
    /// If it is not synced.
    pub(super) fn into_file(self) -> (u64, Descriptor, ValueFile) {
        assert!(self.piece.is_empty(), "a file is synced before the tree refers to it");
        let Descriptor { bytes, live, first, last, .. } = self.descriptor;
        // Copied, because the keys would keep the memory of their layer.
        let (first, last) = (Bytes::copy_from_slice(&first), Bytes::copy_from_slice(&last));
        (
            self.number,
            Descriptor { bytes, live, live_bytes: bytes, first, last, earlier_bytes: bytes },
            self.file,
        )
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
