//! Syncs the tree's tables in pieces while they are written.
//!
//! fjall syncs a table once, when it is complete. The disk then gets tens of megabytes at once, and every
//! sync of the log waits behind them. With this thread, it waits behind a small piece only.

use super::progress::Progress;
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Size of a piece, in bytes. It is larger if the tables grow faster than the disk writes.
const PIECE_BYTES: u64 = 1 << 20;
/// Interval between two searches for tables that have grown.
const POLL: Duration = Duration::from_millis(25);
/// Number of searches without a result after which the thread waits for the next memtable.
const POLLS_QUIET: u32 = 40;
/// Number of the newest tables of a tree that are examined. Older ones are almost always complete.
const NEWEST_TABLES: usize = 4;

/// Handle of the thread. Dropping it ends the thread.
#[derive(Debug)]
pub(super) struct IncrementalSync {
    wake: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl IncrementalSync {
    /// Starts the thread for the tree files in `path`. A table that grows is `progress`.
    pub(super) fn start(path: &Path, progress: Arc<Progress>) -> std::io::Result<IncrementalSync> {
        let (wake, woken) = mpsc::channel();
        let mut tables = Tables::new(path);
        let thread = thread::Builder::new().name("synod-sync".to_owned()).spawn(move || {
            let mut quiet = 0;
            loop {
                let report = match quiet < POLLS_QUIET {
                    true => woken.recv_timeout(POLL),
                    false => woken.recv().map_err(|_| RecvTimeoutError::Disconnected),
                };
                quiet = match report {
                    Err(RecvTimeoutError::Disconnected) => return,
                    // A merge on the flush thread can pause, and nobody reports when it continues.
                    Err(RecvTimeoutError::Timeout) if !tables.sync_grown() => match progress.is_busy() {
                        true => 0,
                        false => quiet + 1,
                    },
                    Err(RecvTimeoutError::Timeout) => {
                        progress.advance();
                        0
                    }
                    Ok(()) => 0,
                };
            }
        })?;
        Ok(IncrementalSync { wake: Some(wake), thread: Some(thread) })
    }

    /// Reports that tables will be written now. Merges follow without a further report.
    pub(super) fn wake(&self) {
        if let Some(wake) = &self.wake {
            // Ignore send errors: without the thread, fjall syncs whole tables.
            let _ = wake.send(());
        }
    }
}

impl Drop for IncrementalSync {
    fn drop(&mut self) {
        self.wake = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The tables of all trees, with the length of each at its last sync.
struct Tables {
    path: PathBuf,
    synced: HashMap<PathBuf, u64>,
}

impl Tables {
    /// Finds the existing tables, which are synced already.
    fn new(path: &Path) -> Tables {
        let path = path.join("keyspaces");
        let synced = list(&path);
        Tables { path, synced }
    }

    /// Syncs every table that has grown by a piece. Returns false if there was none.
    fn sync_grown(&mut self) -> bool {
        let mut found = false;
        let mut tables = list(&self.path);
        for (table, len) in &mut tables {
            let synced = self.synced.get(table).copied().unwrap_or(0);
            if *len < synced + PIECE_BYTES {
                *len = synced;
                continue;
            }
            found = true;
            // Ignore errors: the table may have been removed. fjall's own sync reports an error of the disk
            // again, because the kernel reports it once for each open file.
            let _ = File::open(table).and_then(|file| file.sync_data());
        }
        self.synced = tables;
        found
    }
}

/// Returns the newest tables of each tree in a folder, with their lengths in bytes.
fn list(path: &Path) -> HashMap<PathBuf, u64> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let newest = |tree: fs::DirEntry| {
        let mut tables: Vec<_> = entries(&tree.path().join("tables")).collect();
        tables.sort_by_cached_key(|table| table.file_name().to_str()?.parse::<u64>().ok());
        tables.into_iter().rev().take(NEWEST_TABLES)
    };
    entries(path)
        .flat_map(newest)
        .filter_map(|table| Some((table.path(), table.metadata().ok()?.len())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn tables_are_synced_again_after_each_piece() {
        let directory = tempfile::tempdir().expect("a directory");
        let folder = directory.path().join("keyspaces/1/tables");
        fs::create_dir_all(&folder).expect("created");
        let write = |name: &str, len: u64| {
            File::create(folder.join(name)).and_then(|file| file.set_len(len)).expect("written");
        };
        write("1", 9 * PIECE_BYTES);
        let mut tables = Tables::new(directory.path());
        assert!(!tables.sync_grown(), "the existing table is complete");
        write("2", PIECE_BYTES - 1);
        assert!(!tables.sync_grown());
        write("2", PIECE_BYTES);
        assert!(tables.sync_grown());
        assert!(!tables.sync_grown());
        write("2", 2 * PIECE_BYTES - 1);
        assert!(!tables.sync_grown());
        write("2", 2 * PIECE_BYTES);
        assert!(tables.sync_grown());
        fs::remove_file(folder.join("2")).expect("removed");
        assert!(!tables.sync_grown());
        assert_eq!(tables.synced.len(), 1);
    }

    #[test]
    fn a_merge_makes_progress_after_a_pause() {
        let directory = tempfile::tempdir().expect("a directory");
        let folder = directory.path().join("keyspaces/1/tables");
        fs::create_dir_all(&folder).expect("created");
        let progress = Arc::new(Progress::new());
        let sync = IncrementalSync::start(directory.path(), Arc::clone(&progress)).expect("a thread");
        progress.begin();
        sync.wake();
        let pause = POLL * POLLS_QUIET * 3 / 2;
        thread::sleep(pause);
        assert!(progress.stalled() >= pause);
        File::create(folder.join("1")).and_then(|file| file.set_len(PIECE_BYTES)).expect("written");
        let begun = Instant::now();
        while progress.stalled() >= pause {
            assert!(begun.elapsed() < Duration::from_secs(60), "nobody noticed that the table has grown");
            thread::sleep(POLL);
        }
    }

    #[test]
    fn the_trees_tables_are_found() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = super::super::open_for_test(directory.path()).expect("opens");
        let mut writes = synod_replica::map::WriteBatch::default();
        writes.put("key".into(), "value".into());
        synod_replica::map::OrderedMap::commit(&mut map, writes).expect("commits");
        drop(map);
        assert!(list(&directory.path().join("keyspaces")).values().any(|len| *len > 0));
    }
}
