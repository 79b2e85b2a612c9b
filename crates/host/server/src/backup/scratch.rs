//! Temporary file that detects damage when it is read back.
//!
//! A snapshot's hash is computed from such files, so it would cover their damage too. The checksums stay in
//! memory, so they also detect lost and misdirected writes.

use bytes::{Buf, Bytes};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Length of a block in bytes. The checksums of 16 GiB need 1 MiB of memory.
const BLOCK_BYTES: usize = 64 << 10;

/// A buffered file with a checksum for each block. Writes must leave no gaps.
pub(crate) struct ScratchFile {
    file: File,
    checksums: Vec<u32>,
    /// Number and contents of the block that is being written.
    unflushed: Option<(usize, Vec<u8>)>,
    /// Position of the next write, in bytes.
    position: u64,
}

impl ScratchFile {
    /// Begins with an empty file.
    pub(super) fn new(file: File) -> ScratchFile {
        ScratchFile { file, checksums: Vec::new(), unflushed: None, position: 0 }
    }

    /// Returns a buffered reader for a range of bytes. The file must be flushed.
    pub(crate) fn section(&self, unread: Range<u64>) -> Section<'_> {
        assert!(self.unflushed.is_none(), "the file is flushed");
        Section { file: self, unread, buffered: Bytes::new() }
    }

    fn read_block(&self, number: usize) -> io::Result<Vec<u8>> {
        let mut block = vec![0; BLOCK_BYTES];
        self.file.read_exact_at(&mut block, start_of(number))?;
        if self.checksums.get(number) != Some(&crc32fast::hash(&block)) {
            let why = "the disk has damaged a temporary file";
            return Err(io::Error::new(ErrorKind::InvalidData, why));
        }
        Ok(block)
    }
}

impl Write for ScratchFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (number, offset) = locate(self.position);
        if self.unflushed.as_ref().is_some_and(|(other, _)| *other != number) {
            self.flush()?;
        }
        let mut block = match self.unflushed.take() {
            Some((_, block)) => block,
            None if number < self.checksums.len() => self.read_block(number)?,
            None => vec![0; BLOCK_BYTES],
        };
        let len = bytes.len().min(BLOCK_BYTES - offset);
        block[offset..offset + len].copy_from_slice(&bytes[..len]);
        self.unflushed = Some((number, block));
        self.position += len as u64;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        let Some((number, block)) = self.unflushed.take() else { return Ok(()) };
        self.checksums.resize(self.checksums.len().max(number + 1), 0);
        self.checksums[number] = crc32fast::hash(&block);
        self.file.write_all_at(&block, start_of(number))
    }
}

impl Seek for ScratchFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Start(position) = to else { return Err(ErrorKind::Unsupported.into()) };
        self.position = position;
        Ok(position)
    }
}

/// A part of a [`ScratchFile`]. It returns no byte of a damaged block.
pub(crate) struct Section<'a> {
    file: &'a ScratchFile,
    unread: Range<u64>,
    /// Rest of the current block.
    buffered: Bytes,
}

impl Section<'_> {
    /// True if all bytes were read.
    pub(super) fn has_ended(&self) -> bool {
        self.unread.is_empty()
    }
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.buffered.is_empty() && !self.has_ended() {
            let (number, offset) = locate(self.unread.start);
            self.buffered = Bytes::from(self.file.read_block(number)?).slice(offset..);
        }
        let left = usize::try_from(self.unread.end - self.unread.start).unwrap_or(usize::MAX);
        let len = buffer.len().min(self.buffered.len()).min(left);
        self.buffered.copy_to_slice(&mut buffer[..len]);
        self.unread.start += len as u64;
        Ok(len)
    }
}

/// Returns the number of a position's block, and the offset in it.
fn locate(position: u64) -> (usize, usize) {
    ((position / BLOCK_BYTES as u64) as usize, (position % BLOCK_BYTES as u64) as usize)
}

fn start_of(block: usize) -> u64 {
    block as u64 * BLOCK_BYTES as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 200_000;

    fn filled() -> (ScratchFile, Vec<u8>) {
        let mut file = ScratchFile::new(tempfile::tempfile().expect("a file"));
        let bytes: Vec<u8> = (0..BYTES).map(|i| (i % 251) as u8).collect();
        file.write_all(&bytes).expect("written");
        file.flush().expect("written");
        (file, bytes)
    }

    fn read(file: &ScratchFile, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        file.section(range).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    #[test]
    fn sections_return_the_bytes_that_were_written_last() {
        let (mut file, mut bytes) = filled();
        file.rewind().expect("moved");
        file.write_all(b"new").expect("written");
        file.flush().expect("written");
        bytes[..3].copy_from_slice(b"new");
        assert_eq!(read(&file, 0..BYTES).expect("intact"), bytes);
        assert_eq!(read(&file, 60_000..70_000).expect("intact"), bytes[60_000..70_000]);
    }

    #[test]
    fn a_flipped_bit_is_detected() {
        for at in [0, start_of(1), BYTES - 1] {
            let (file, bytes) = filled();
            file.file.write_all_at(&[bytes[at as usize] ^ 1], at).expect("written");
            assert_eq!(read(&file, 0..BYTES).expect_err("damaged").kind(), ErrorKind::InvalidData);
        }
    }

    #[test]
    fn a_write_does_not_give_a_damaged_block_a_new_checksum() {
        let (mut file, _) = filled();
        file.file.write_all_at(b"damage", 1_000).expect("written");
        file.rewind().expect("moved");
        assert!(file.write_all(b"new").is_err());
    }
}
