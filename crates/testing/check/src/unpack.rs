//! Decompression of histories with gzip or zstd. The format is detected from the first bytes.

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use std::io::{BufRead, BufReader, Cursor, Error, ErrorKind, Read, Result};

const GZIP: [u8; 2] = [0x1f, 0x8b];
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Bytes 1 to 3 of a zstd frame without content. Some programs write one first. Byte 0 is 0x50 to 0x5f.
const ZSTD_SKIPPABLE: [u8; 3] = [0x2a, 0x4d, 0x18];
const BUFFER_BYTES: usize = 1 << 20;

/// Returns the content of `input`, decompressed if necessary.
///
/// # Errors
///
/// If `input` cannot be read. Reading the content fails if it is damaged, and with
/// [`ErrorKind::FileTooLarge`] after `bytes_max` decompressed bytes.
pub fn unpacked(mut input: Box<dyn BufRead>, bytes_max: u64) -> Result<Box<dyn BufRead>> {
    let mut start = Vec::new();
    input.by_ref().take(ZSTD.len() as u64).read_to_end(&mut start)?;
    let is_gzip = start.starts_with(&GZIP);
    let is_zstd = start == ZSTD || start.len() == 4 && start[0] >> 4 == 5 && start[1..] == ZSTD_SKIPPABLE;
    let input = Cursor::new(start).chain(input);
    let content: Box<dyn Read> = match (is_gzip, is_zstd) {
        (true, _) => Box::new(MultiGzDecoder::new(input)),
        (_, true) => Box::new(Frames { input, decoder: FrameDecoder::new(), is_open: false }),
        _ => return Ok(Box::new(input)),
    };
    let limited = Limited { content, left: bytes_max, bytes_max };
    Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, limited)))
}

/// Decompressed content that ends with an error if it exceeds the limit.
struct Limited {
    content: Box<dyn Read>,
    left: u64,
    bytes_max: u64,
}

impl Read for Limited {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let read = self.content.read(buffer)?;
        let left = self.left.checked_sub(read as u64);
        self.left = left.ok_or_else(|| {
            let problem = format!("the decompressed history has more than {} bytes", self.bytes_max);
            Error::new(ErrorKind::FileTooLarge, problem)
        })?;
        Ok(read)
    }
}

/// The content of all zstd frames of a file, one after the other.
struct Frames<R> {
    input: R,
    decoder: FrameDecoder,
    /// True if a frame was begun and not read completely.
    is_open: bool,
}

impl<R: BufRead> Frames<R> {
    /// Begins the next frame. False at the end of the file.
    fn begin(&mut self) -> Result<bool> {
        while !self.input.fill_buf()?.is_empty() {
            match self.decoder.init(&mut self.input) {
                Ok(()) => return Ok(true),
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    let length = u64::from(length);
                    let skipped = std::io::copy(&mut self.input.by_ref().take(length), &mut std::io::sink())?;
                    if skipped < length {
                        return Err(ErrorKind::UnexpectedEof.into());
                    }
                }
                Err(error) => return Err(damaged(error)),
            }
        }
        Ok(false)
    }

    fn end(&mut self) -> Result<()> {
        self.is_open = false;
        match self.decoder.get_checksum_from_data() {
            Some(expected) if self.decoder.get_calculated_checksum() != Some(expected) => {
                Err(damaged("a checksum does not match"))
            }
            _ => Ok(()),
        }
    }
}

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        loop {
            if !self.is_open && !self.begin()? {
                return Ok(0);
            }
            self.is_open = true;
            while self.decoder.can_collect() == 0 && !self.decoder.is_finished() {
                let blocks = BlockDecodingStrategy::UptoBlocks(1);
                self.decoder.decode_blocks(&mut self.input, blocks).map_err(damaged)?;
            }
            let read = self.decoder.read(buffer)?;
            if read > 0 {
                return Ok(read);
            }
            self.end()?;
        }
    }
}

fn damaged(problem: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::InvalidData, format!("the zstd data is damaged: {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    use std::io::Write;

    fn read(bytes: Vec<u8>, bytes_max: u64) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        unpacked(Box::new(Cursor::new(bytes)), bytes_max)?.read_to_end(&mut content)?;
        Ok(content)
    }

    fn gzip(content: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(content).expect("memory takes all");
        encoder.finish().expect("memory takes all")
    }

    fn zstd(content: &[u8]) -> Vec<u8> {
        compress_to_vec(content, CompressionLevel::Fastest)
    }

    #[test]
    fn content_is_the_same_plain_and_compressed() {
        let content: Vec<u8> = (0..300_000u32).flat_map(|number| (number % 977).to_le_bytes()).collect();
        let all: [&[u8]; 4] = [b"", b"{", b"abcde", &content];
        for plain in all {
            assert_eq!(read(plain.to_vec(), 0).expect("plain files have no limit here"), plain);
            for packed in [gzip(plain), zstd(plain)] {
                assert_eq!(read(packed, u64::MAX).expect("compressed"), plain);
            }
        }
    }

    #[test]
    fn concatenated_parts_are_all_read() {
        let skippable = [&[0x50u8, 0x2a, 0x4d, 0x18, 3, 0, 0, 0][..], b"abc"].concat();
        for packed in [
            [gzip(b"first "), gzip(b"second")].concat(),
            [zstd(b"first "), zstd(b"second")].concat(),
            [skippable.clone(), zstd(b"first "), skippable, zstd(b"second")].concat(),
        ] {
            assert_eq!(read(packed, 100).expect("two parts"), b"first second");
        }
    }

    #[test]
    fn files_that_are_cut_off_damaged_or_too_large_are_errors() {
        let content = b"a history that is long enough to be cut ".repeat(100);
        for packed in [gzip(&content), zstd(&content)] {
            assert!(read(packed[..packed.len() - 5].to_vec(), u64::MAX).is_err());
            let error = read(packed.clone(), 100).expect_err("4,000 bytes");
            assert!(error.to_string().contains("more than 100 bytes"), "{error}");
            let garbage = [packed, b"garbage behind it".to_vec()].concat();
            assert!(read(garbage, u64::MAX).is_err());
        }
    }
}
