//! Text files that users write: configurations, scripts, sagas, passwords and certificates.
//!
//! A file means the same however an editor has saved it. It is UTF-8, or UTF-16 with a byte-order mark, and
//! its lines end with LF, CRLF or CR. Parsers get it without the mark, and with LF.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Maximum size of a file whose kind has no limit of its own, in bytes.
pub const BYTES_MAX: u64 = 16 << 20;

/// Reads a text file of at most [`BYTES_MAX`].
///
/// # Errors
/// As [`read_from`].
pub fn read(path: &Path) -> io::Result<String> {
    read_at_most(path, BYTES_MAX)
}

/// Reads a text file of at most `bytes_max`.
///
/// # Errors
/// As [`read_from`].
pub fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<String> {
    read_from(File::open(path)?, bytes_max)
}

/// Reads text to the end of the input.
///
/// # Errors
/// The input cannot be read, is larger than `bytes_max`, or is not text. No error shows its content, which
/// may be secret.
pub fn read_from(input: impl Read, bytes_max: u64) -> io::Result<String> {
    decode(&read_bytes(input, bytes_max)?)
}

/// Reads input that may be binary instead of text.
///
/// # Errors
/// The input cannot be read, or is larger than `bytes_max`.
pub fn read_bytes(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("it is larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Converts the content of a file to text.
///
/// # Errors
/// It is binary, or has another encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");

    // UTF-16 without a mark is often valid UTF-8, with a zero after each letter.
    let is_wrong = |character| character == '\0' || is_malformed && character == char::REPLACEMENT_CHARACTER;
    match text.lines().position(|line| line.contains(is_wrong)) {
        None => Ok(text),
        Some(index) => {
            let why = format!("line {} is not UTF-8 text, so save the file as UTF-8", index + 1);
            Err(io::Error::new(ErrorKind::InvalidData, why))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_encodings_and_line_ends_give_the_same_text() {
        for end in ["\n", "\r\n", "\r"] {
            let marked = format!("\u{feff}a: ü{end}{end}b: \u{fffd}{end}");
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
            let files: [Vec<u8>; 4] =
                [marked[3..].into(), marked[..].into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)];
            for file in files {
                assert_eq!(decode(&file).expect("text"), "a: ü\n\nb: \u{fffd}\n", "{file:?}");
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_with_their_line() {
        for (file, line) in [(&b"a\rZ\xfcrich"[..], "line 2 "), (b"a\0b\0", "line 1 ")] {
            let error = decode(file).expect_err("it is not UTF-8");
            assert!(error.to_string().starts_with(line), "{error}");
        }
    }

    #[test]
    fn endless_input_is_refused() {
        assert_eq!(read_from(io::repeat(b'a'), 9).expect_err("large").kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_from(io::repeat(b'a').take(9), 9).expect("it fits").len(), 9);
    }
}
