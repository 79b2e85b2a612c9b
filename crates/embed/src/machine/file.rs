//! The file of a snapshot: a header, the state, the replica's metadata, and a footer. See `docs/formats.md`.
//!
//! The metadata and the checksum come last, so that a state of unknown length is written in one pass.

use bytes::Bytes;
use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use synod_protocols::Wire;
use synod_replica::Stored;

/// First bytes of the file. The last one is the version of the format.
const MAGIC: &[u8; 8] = b"SYNODSN\x02";
const HEADER_BYTES: u64 = MAGIC.len() as u64;
/// Size of the footer, in bytes: the length of the state, and the checksum of all bytes before the checksum.
const FOOTER_BYTES: u64 = 8 + 4;
/// Size of the buffer for reading or writing a file, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// A file to which a state is written.
pub(super) struct Writer(BufWriter<Summed>);

/// A file, with the length and the checksum of everything that was written to it.
struct Summed {
    file: File,
    bytes: u64,
    checksum: crc32fast::Hasher,
    /// True after an error. A program that ignores one must not create a snapshot with a gap.
    has_failed: bool,
}

impl Writer {
    pub(super) fn create(path: &Path) -> io::Result<Writer> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        let summed = Summed { file, bytes: 0, checksum: crc32fast::Hasher::new(), has_failed: false };
        let mut writer = Writer(BufWriter::with_capacity(BUFFER_BYTES, summed));
        writer.write_all(MAGIC)?;
        Ok(writer)
    }

    /// Size of the state so far, in bytes.
    pub(super) fn state_bytes(&self) -> u64 {
        self.0.get_ref().bytes + self.0.buffer().len() as u64 - HEADER_BYTES
    }

    /// Returns the state so far, for reading.
    pub(super) fn snapshot(&mut self) -> io::Result<Snapshot> {
        self.flush()?;
        Ok(Snapshot { file: self.0.get_ref().file.try_clone()?, state_bytes: self.state_bytes() })
    }

    /// Completes the file, without a sync.
    pub(super) fn finish(mut self, stored: &Stored) -> io::Result<File> {
        let state_bytes = self.state_bytes();
        self.write_all(&(stored.replicated.clone(), stored.own.clone()).to_bytes())?;
        self.write_all(&state_bytes.to_le_bytes())?;
        self.flush()?;
        let (Summed { mut file, checksum, .. }, _) = self.0.into_parts();
        file.write_all(&checksum.finalize().to_le_bytes())?;
        Ok(file)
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
        self.checksum.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.has_failed { Err(io::Error::other("an earlier write has failed")) } else { Ok(()) }
    }
}

/// The state in a file.
pub(crate) struct Snapshot {
    file: File,
    state_bytes: u64,
}

impl Snapshot {
    /// Opens a complete file, if it exists, and verifies all its bytes.
    pub(super) fn open(path: &Path) -> io::Result<Option<(Snapshot, Stored)>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let damaged = || {
            io::Error::new(
                ErrorKind::InvalidData,
                "the snapshot is damaged, or another version of Synod wrote it",
            )
        };
        let contents = file.metadata()?.len().checked_sub(HEADER_BYTES + FOOTER_BYTES).ok_or_else(damaged)?;
        let footer = HEADER_BYTES + contents;
        if array_at(&file, 0)? != *MAGIC || array_at(&file, footer + 8)? != checksum(&file, footer + 8)? {
            return Err(damaged());
        }
        let state_bytes = u64::from_le_bytes(array_at(&file, footer)?);
        let mut metadata = vec![0; contents.checked_sub(state_bytes).ok_or_else(damaged)? as usize];
        file.read_exact_at(&mut metadata, HEADER_BYTES + state_bytes)?;
        let (replicated, own) = Wire::from_bytes(metadata.into()).map_err(|_| damaged())?;
        Ok(Some((Snapshot { file, state_bytes }, Stored { replicated, own })))
    }

    pub(super) fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    /// Returns the state as a stream.
    pub(super) fn state(&self) -> impl Read {
        let range = Section { file: &self.file, offset: HEADER_BYTES };
        BufReader::with_capacity(BUFFER_BYTES, range.take(self.state_bytes))
    }

    /// Returns at most `bytes_max` bytes of the state. `offset` must not be beyond its end.
    pub(super) fn part(&self, offset: u64, bytes_max: usize) -> io::Result<Bytes> {
        let mut part = vec![0; (self.state_bytes - offset).min(bytes_max as u64) as usize];
        self.file.read_exact_at(&mut part, HEADER_BYTES + offset)?;
        Ok(part.into())
    }

    pub(super) fn into_file(self) -> File {
        self.file
    }
}

/// A reader that does not move the file's position, which a [`Writer`] may share.
struct Section<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buffer, self.offset).inspect(|count| self.offset += *count as u64)
    }
}

fn array_at<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}

/// Returns the checksum of a file's first `len` bytes.
fn checksum(file: &File, len: u64) -> io::Result<[u8; 4]> {
    let (mut checksum, mut buffer) = (crc32fast::Hasher::new(), vec![0; BUFFER_BYTES]);
    for offset in (0..len).step_by(BUFFER_BYTES) {
        let part = &mut buffer[..(len - offset).min(BUFFER_BYTES as u64) as usize];
        file.read_exact_at(part, offset)?;
        checksum.update(part);
    }
    Ok(checksum.finalize().to_le_bytes())
}
