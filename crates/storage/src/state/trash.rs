//! Frees the space of removed files in pieces.
//!
//! A merge or a compaction makes hundreds of megabytes obsolete at once. While the file system discards their
//! blocks, syncs of the log wait. A thread therefore keeps these files open, and truncates them slowly after
//! their last user has removed them. If the process ends, the file system frees the rest.

use crate::files::file_limit;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};
use std::{io, thread};

/// Number of bytes that are freed at once, and the pause after that: 200 MB a second.
const PIECE_BYTES: u64 = 2 << 20;
const PAUSE: Duration = Duration::from_millis(10);
/// Interval at which the thread checks if its files were removed.
const POLL: Duration = Duration::from_millis(200);
/// Time after which a file is closed, removed or not. It may have another name, in a backup.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Maximum number of files that the thread has, and that wait for it. Further ones are freed at once.
const FILES_MAX: u64 = 256;

/// Handle of the thread. Dropping it ends the thread.
pub(super) struct Trash(mpsc::SyncSender<File>);

impl Trash {
    pub(super) fn start() -> io::Result<Trash> {
        let files_max = FILES_MAX.min(file_limit() / 32).max(1) as usize;
        let (add, added) = mpsc::sync_channel(files_max);
        thread::Builder::new().name("synod-trash".to_owned()).spawn(move || run(&added, files_max))?;
        Ok(Trash(add))
    }

    /// Adds a file that will be removed when nobody reads it any more.
    pub(super) fn add(&self, path: &Path) {
        // Ignore errors: only speed depends on this.
        let _ = File::options().write(true).open(path).map(|file| self.0.try_send(file));
    }
}

fn run(added: &mpsc::Receiver<File>, files_max: usize) {
    while let Ok(first) = added.recv() {
        let mut files = vec![(first, Instant::now())];
        while !files.is_empty() {
            while files.len() < files_max {
                match added.try_recv() {
                    Ok(file) => files.push((file, Instant::now())),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return,
                }
            }
            thread::sleep(POLL);
            files.retain(|(file, since)| {
                matches!(free_if_removed(file), Ok(false)) && since.elapsed() < WAIT_MAX
            });
        }
    }
}

/// Truncates a file in pieces and returns true, unless it still has a name.
fn free_if_removed(file: &File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 {
        return Ok(false);
    }
    for pieces in (0..metadata.len().div_ceil(PIECE_BYTES)).rev() {
        file.set_len(pieces * PIECE_BYTES)?;
        thread::sleep(PAUSE);
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_file_is_truncated_only_after_its_last_name_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let names = ["table", "backup"].map(|name| directory.path().join(name));
        let file = File::create(&names[0]).expect("created");
        file.set_len(PIECE_BYTES + 1).expect("written");
        fs::hard_link(&names[0], &names[1]).expect("linked");
        let free = || (free_if_removed(&file).expect("checked"), file.metadata().expect("a length").len());
        for name in &names {
            assert_eq!(free(), (false, PIECE_BYTES + 1));
            fs::remove_file(name).expect("removed");
        }
        assert_eq!(free(), (true, 0));
    }
}
