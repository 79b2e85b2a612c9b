//! The file of a snapshot or a backup.
//!
//! ```text
//!   SYNODSN │ version (u8) │ state │ replicated metadata │ own metadata │ state's length (u64) │ CRC-32
//! ```
//!
//! `Application::snapshot` writes the state, and both parts of the metadata are byte strings.
//!
//! The metadata and the checksum come last, so that a state of unknown length is written in one pass.
//! Memory holds a checksum for each block, so that every later read is verified too.

use bytes::{Buf, Bytes};
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use synod_protocols::Wire;
use synod_replica::Stored;

/// First bytes of the file. The last one is the version of the format.
const MAGIC: &[u8; 8] = b"SYNODSN\x02";
const HEADER_BYTES: u64 = MAGIC.len() as u64;
/// Size of the footer, in bytes: the length of the state, and the checksum of all bytes before the checksum.
const FOOTER_BYTES: u64 = 8 + 4;
/// Size of the buffer for writing a file, in bytes.
const BUFFER_BYTES: usize = 256 << 10;
/// Size of the parts in which a file is read and verified, in bytes.
pub(super) const BLOCK_BYTES: u64 = 128 << 10;

/// Length and checksums of a file.
#[derive(Clone, Default)]
pub(super) struct Sums {
    bytes: u64,
    /// Checksum of the file up to the end of each block. The last block may be short.
    blocks: Vec<u32>,
}

impl Sums {
    pub(super) fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Checks the length and one block of the file at `path`.
    pub(super) fn verify(&self, path: &Path, block: usize) -> io::Result<()> {
        let file = File::open(path)?;
        if file.metadata()?.len() == self.bytes { self.read(&file, block).map(drop) } else { Err(damaged()) }
    }

    fn read(&self, file: &File, block: usize) -> io::Result<Bytes> {
        let bytes = block_at(file, block as u64 * BLOCK_BYTES, self.bytes)?;
        let before = self.blocks[..block].last().copied().unwrap_or(0);
        if checksum_after(before, &bytes) == self.blocks[block] { Ok(bytes) } else { Err(damaged()) }
    }

    /// Checksum of the whole file.
    fn total(&self) -> u32 {
        self.blocks.last().copied().unwrap_or(0)
    }

    fn append(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = BLOCK_BYTES - self.bytes % BLOCK_BYTES;
            let (part, rest) = bytes.split_at(bytes.len().min(room as usize));
            let checksum = checksum_after(self.total(), part);
            self.blocks.truncate((self.bytes / BLOCK_BYTES) as usize);
            self.blocks.push(checksum);
            self.bytes += part.len() as u64;
            bytes = rest;
        }
    }
}

/// A file to which a state is written.
pub(super) struct Writer(BufWriter<Summed>);

/// A file, with the length and the checksum of everything that was written to it.
struct Summed {
    file: File,
    sums: Sums,
    /// True after an error. A program that ignores one must not create a snapshot with a gap.
    has_failed: bool,
}

impl Writer {
    pub(super) fn create(path: &Path) -> io::Result<Writer> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        let summed = Summed { file, sums: Sums::default(), has_failed: false };
        let mut writer = Writer(BufWriter::with_capacity(BUFFER_BYTES, summed));
        writer.write_all(MAGIC)?;
        Ok(writer)
    }

    /// Size of the state so far, in bytes.
    pub(super) fn state_bytes(&self) -> u64 {
        self.0.get_ref().sums.bytes + self.0.buffer().len() as u64 - HEADER_BYTES
    }

    /// Returns the state so far, for reading.
    pub(super) fn snapshot(&mut self) -> io::Result<Snapshot> {
        self.flush()?;
        let Summed { file, sums, .. } = self.0.get_ref();
        Ok(Snapshot { file: file.try_clone()?, sums: sums.clone(), state_bytes: self.state_bytes() })
    }

    /// Completes the file, without a sync.
    pub(super) fn finish(mut self, stored: &Stored) -> io::Result<(File, Sums)> {
        let state_bytes = self.state_bytes();
        self.write_all(&(stored.replicated.clone(), stored.own.clone()).to_bytes())?;
        self.write_all(&state_bytes.to_le_bytes())?;
        self.flush()?;
        let (mut summed, _) = self.0.into_parts();
        summed.write_all(&summed.sums.total().to_le_bytes())?;
        Ok((summed.file, summed.sums))
    }
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Write for Summed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes).inspect_err(|_| self.has_failed = true)?;
        self.sums.append(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.has_failed { Err(io::Error::other("an earlier write has failed")) } else { Ok(()) }
    }
}

/// The state in a file.
pub(crate) struct Snapshot {
    file: File,
    sums: Sums,
    state_bytes: u64,
}

impl Snapshot {
    /// Opens a complete file, if it exists, and verifies all its bytes. Damage is an error of the kind
    /// [`ErrorKind::InvalidData`].
    pub(super) fn open(path: &Path) -> io::Result<Option<(Snapshot, Stored)>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let contents = file.metadata()?.len().checked_sub(HEADER_BYTES + FOOTER_BYTES).ok_or_else(damaged)?;
        let footer = HEADER_BYTES + contents;
        let mut sums = Sums::default();
        while sums.bytes < footer + 8 {
            sums.append(&block_at(&file, sums.bytes, footer + 8)?);
        }
        let checksum = sums.total().to_le_bytes();
        if array_at(&file, footer + 8)? != checksum {
            return Err(damaged());
        }
        if array_at(&file, 0)? != *MAGIC {
            return Err(io::Error::other("another version of Synod wrote the snapshot"));
        }
        sums.append(&checksum);
        let state_bytes = u64::from_le_bytes(array_at(&file, footer)?);
        let mut metadata = vec![0; contents.checked_sub(state_bytes).ok_or_else(damaged)? as usize];
        file.read_exact_at(&mut metadata, HEADER_BYTES + state_bytes)?;
        let (replicated, own) = Wire::from_bytes(metadata.into()).map_err(|_| damaged())?;
        Ok(Some((Snapshot { file, sums, state_bytes }, Stored { replicated, own })))
    }

    pub(super) fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    /// Returns the state as a stream.
    pub(super) fn state(&self) -> impl Read {
        Section { snapshot: self, offset: HEADER_BYTES, rest: Bytes::new() }.take(self.state_bytes)
    }

    /// Returns at most `bytes_max` bytes of the state. `offset` must not be beyond its end.
    pub(super) fn part(&self, offset: u64, bytes_max: usize) -> io::Result<Bytes> {
        let mut part = vec![0; (self.state_bytes - offset).min(bytes_max as u64) as usize];
        Section { snapshot: self, offset: HEADER_BYTES + offset, rest: Bytes::new() }
            .read_exact(&mut part)?;
        Ok(part.into())
    }

    /// Checks all bytes.
    pub(super) fn verify(&self) -> io::Result<()> {
        (0..self.sums.blocks()).try_for_each(|block| self.sums.read(&self.file, block).map(drop))
    }

    pub(super) fn into_sums(self) -> Sums {
        self.sums
    }

    pub(super) fn into_file(self) -> File {
        self.file
    }
}

/// A reader of verified bytes. It does not move the file's position, which a [`Writer`] may share.
struct Section<'a> {
    snapshot: &'a Snapshot,
    offset: u64,
    /// Bytes from `offset` to the end of its block, if they were read.
    rest: Bytes,
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Snapshot { file, sums, .. } = self.snapshot;
        if self.rest.is_empty() && self.offset < sums.bytes {
            self.rest = sums.read(file, (self.offset / BLOCK_BYTES) as usize)?;
            self.rest.advance((self.offset % BLOCK_BYTES) as usize);
        }
        let count = buffer.len().min(self.rest.len());
        self.rest.copy_to_slice(&mut buffer[..count]);
        self.offset += count as u64;
        Ok(count)
    }
}

fn array_at<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}

/// Reads one block from `offset`, but not beyond `end`.
fn block_at(file: &File, offset: u64, end: u64) -> io::Result<Bytes> {
    let mut bytes = vec![0; (end - offset).min(BLOCK_BYTES) as usize];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes.into())
}

fn checksum_after(before: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(before);
    hasher.update(bytes);
    hasher.finalize()
}

fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the snapshot is damaged")
}
