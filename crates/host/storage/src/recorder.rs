//! Flight recorder: writes a member's inputs to a file.
//!
//! A recording is one line of JSON with the member's configuration, followed by the replica's tape unchanged.
//! A separate thread writes it, so the member never waits for the file. If the thread cannot keep up, the
//! recording ends: it never has a gap.
//!
//! The member hands over the tape at the end of every turn. If it is killed, it loses what the thread has not
//! yet written: at most [`WAITING_MAX`] turns, usually none. The file is never synced, so a power failure
//! loses more.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use tokio::sync::mpsc::{self, error::TrySendError};

/// Maximum number of pieces of tape that wait to be written. If there are more, the recording ends.
const WAITING_MAX: usize = 4096;
/// Size of the write buffer, in bytes.
const GATHERED_BYTES: usize = 64 << 10;

/// A recording in progress.
#[derive(Debug)]
pub struct Recorder {
    path: PathBuf,
    pieces: Option<mpsc::Sender<Vec<u8>>>,
    writer: Option<thread::JoinHandle<io::Result<()>>>,
    written: u64,
    bytes_max: u64,
}

impl Recorder {
    /// Starts a recording with `header`, one line of JSON.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or the thread cannot be created.
    pub fn start(path: &Path, header: &str, bytes_max: u64) -> io::Result<Recorder> {
        // It contains everything that clients write.
        let file = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(path)?;
        let mut file = BufWriter::with_capacity(GATHERED_BYTES, file);
        writeln!(file, "{header}")?;
        file.flush()?;
        let (pieces, mut incoming) = mpsc::channel::<Vec<u8>>(WAITING_MAX);
        let write = move || {
            while let Some(mut piece) = incoming.blocking_recv() {
                mask_passwords(&mut piece);
                file.write_all(&piece)?;
                if incoming.is_empty() {
                    file.flush()?;
                }
            }
            file.flush()
        };
        let writer = thread::Builder::new().name("synod-recorder".to_owned()).spawn(write)?;
        Ok(Recorder {
            path: path.to_owned(),
            pieces: Some(pieces),
            writer: Some(writer),
            written: header.len() as u64 + 1,
            bytes_max,
        })
    }

    /// Returns true unless the recording has ended, and the number of bytes that it has accepted.
    pub fn status(&self) -> (bool, u64) {
        (self.pieces.as_ref().is_some_and(|pieces| !pieces.is_closed()), self.written)
    }

    /// Records a piece of tape. Returns a log message if the recording ends here.
    pub fn record(&mut self, tape: &mut Vec<u8>) -> Option<String> {
        let pieces = self.pieces.as_ref()?;
        if tape.is_empty() {
            return None;
        }
        if self.written + tape.len() as u64 > self.bytes_max {
            let line = format!(
                "the flight recorder stopped: {} has reached its limit of {} bytes \
                 (flight-recorder-size-max)",
                self.path.display(),
                self.bytes_max
            );
            self.pieces = None;
            return Some(line);
        }
        let bytes = tape.len() as u64;
        match pieces.try_send(std::mem::take(tape)) {
            Ok(()) => {
                self.written += bytes;
                None
            }
            Err(error) => {
                let why = match error {
                    TrySendError::Full(_) => "the disk is too slow for its file",
                    TrySendError::Closed(_) => "its file cannot be written",
                };
                self.pieces = None;
                Some(format!("the flight recorder stopped: {why} ({})", self.path.display()))
            }
        }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.pieces = None;
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

/// Overwrites the passwords in URLs of PostgreSQL databases. Keeps all lengths, so that a replay takes the
/// same steps.
fn mask_passwords(tape: &mut [u8]) {
    const SCHEME: &[u8] = b"postgres";
    const OPTION: &[u8] = b"password=";
    let mut from = 0;
    while let Some(found) = tape[from..].windows(SCHEME.len()).position(|bytes| bytes == SCHEME) {
        from += found + SCHEME.len();
        let rest = &tape[from..];
        let separator = [&b"://"[..], b"ql://"].into_iter().find(|separator| rest.starts_with(separator));
        let Some(separator) = separator else { continue };
        from += separator.len();
        // The URL is in JSON, where a quotation mark inside of it follows a backslash.
        let mut before = 0;
        let is_end =
            |byte: &u8| *byte <= b' ' || std::mem::replace(&mut before, *byte) != b'\\' && *byte == b'"';
        let len = tape[from..].iter().position(is_end).unwrap_or(tape.len() - from);
        let url = &mut tape[from..from + len];
        if let Some(at) = url.iter().rposition(|byte| *byte == b'@')
            && let Some(colon) = url[..at].iter().position(|byte| *byte == b':')
        {
            url[colon + 1..at].fill(b'x');
        }
        if let Some(option) = url.windows(OPTION.len()).position(|bytes| bytes == OPTION) {
            let value = &mut url[option + OPTION.len()..];
            let end = value.iter().position(|byte| *byte == b'&').unwrap_or(value.len());
            value[..end].fill(b'x');
        }
        from += len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_of_databases_are_not_recorded() {
        for (url, expected) in [
            (r#""postgres://ada:s3:c\"@t@db:5432/a" b@c"#, r#""postgres://ada:xxxxxxxx@db:5432/a" b@c"#),
            ("postgresql://bob@h/d?password=secret&a=b", "postgresql://bob@h/d?password=xxxxxx&a=b"),
            ("postgres://ada:secret@", "postgres://ada:xxxxxx@"),
            ("postgres: a:b@c", "postgres: a:b@c"),
        ] {
            let mut tape = [&b"\x01"[..], url.as_bytes(), b"\0postgres"].concat();
            mask_passwords(&mut tape);
            assert_eq!(tape, [&b"\x01"[..], expected.as_bytes(), b"\0postgres"].concat(), "{url}");
        }
    }

    #[test]
    fn a_recording_is_its_header_and_the_tape_up_to_the_limit() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("tape");
        let mut recorder = Recorder::start(&path, "{}", 10).expect("starts");
        assert_eq!(recorder.record(&mut b"abcd".to_vec()), None);
        assert_eq!(recorder.record(&mut b"efg".to_vec()), None);
        let line = recorder.record(&mut b"h".to_vec()).expect("the limit is reached");
        assert!(line.contains("has reached its limit of 10 bytes"), "{line}");
        assert_eq!(recorder.record(&mut b"i".to_vec()), None, "it has said so once");
        drop(recorder);
        assert_eq!(std::fs::read(&path).expect("reads"), b"{}\nabcdefg");
    }
}
