//! Removes obsolete files, and frees their space in pieces.
//!
//! A merge or a compaction makes hundreds of megabytes obsolete at once. While the file system discards their
//! blocks, syncs of the log wait. A thread therefore keeps removed files open, and truncates them slowly. If
//! the process ends, the file system frees the rest.

use crate::files::file_limit;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// Number of bytes that are freed at once, and the pause after that: 200 MB a second.
const PIECE_BYTES: u64 = 2 << 20;
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum number of files that the thread keeps open. Further ones are freed at once.
const FILES_MAX: u64 = 256;
/// The same for files that wait for the thread.
const QUEUED_MAX: usize = 16;

/// Handle of the thread, which starts for the first large file.
#[derive(Default)]
pub(super) struct Trash(OnceLock<mpsc::SyncSender<File>>);

impl Trash {
    /// Removes a file or directory.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let Some(file) = unlink(path)? else { return Ok(()) };
        let thread = self.0.get_or_init(|| {
            let (sender, incoming) = mpsc::sync_channel(QUEUED_MAX);
            let _ = thread::Builder::new().name("synod-truncate".to_owned()).spawn(move || run(&incoming));
            sender
        });
        // Ignore errors: the file is then freed at once.
        let _ = thread.try_send(file);
        Ok(())
    }
}

/// Frees the incoming files, until the handle is dropped.
fn run(incoming: &mpsc::Receiver<File>) {
    let files_max = FILES_MAX.min(file_limit() / 32) as usize;
    let mut files = Vec::new();
    loop {
        match incoming.recv_timeout(if files.is_empty() { Duration::MAX } else { PAUSE }) {
            Ok(file) => {
                files.push(file);
                files.truncate(files_max);
            }
            Err(RecvTimeoutError::Timeout) => _ = files.pop_if(|file| !free_piece(file).unwrap_or(false)),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Removes a name. Returns the open file if it is large and has no other name, as in a backup.
fn unlink(path: &Path) -> io::Result<Option<File>> {
    let is_large = fs::metadata(path).is_ok_and(|found| found.len() > PIECE_BYTES);
    let file = is_large.then(|| File::options().write(true).open(path).ok()).flatten();
    fs::remove_file(path).or_else(|error| fs::remove_dir_all(path).map_err(|_| error))?;
    Ok(file.filter(|file| file.metadata().is_ok_and(|found| found.nlink() == 0)))
}

/// Frees the end of a file. Returns true if more is left.
fn free_piece(file: &File) -> io::Result<bool> {
    let left = file.metadata()?.len().saturating_sub(PIECE_BYTES);
    file.set_len(left)?;
    Ok(left > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_truncated_only_after_its_last_name_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let [table, backup] = ["table", "backup"].map(|name| directory.path().join(name));
        File::create(&table).and_then(|file| file.set_len(PIECE_BYTES + 1)).expect("written");
        fs::hard_link(&table, &backup).expect("linked");
        assert!(unlink(&table).expect("removed").is_none());
        let file = unlink(&backup).expect("removed").expect("it has no name");
        assert_eq!([(); 2].map(|()| free_piece(&file).expect("truncated")), [true, false]);
    }
}
