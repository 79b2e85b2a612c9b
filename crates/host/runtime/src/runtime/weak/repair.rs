//! Scrubbing of the weak keyspaces' logs, and replacement of a log that a start finds damaged.
//!
//! A damaged log moves to `DIR/keyspaces/ID.damaged`, and stays there until the replica has caught up.

use super::host::Weak;
use std::path::{Path, PathBuf};
use std::{fs, io};
use synod_keyspaces::KeyspaceId;
use synod_replica::LogScrub;
use synod_storage::sync_directory;

/// State of a pass over all logs, and counters that outlast a keyspace.
#[derive(Debug, Default)]
pub(super) struct Scrubs {
    waiting: Vec<KeyspaceId>,
    /// The log being checked, and its number of passes after that.
    current: Option<(KeyspaceId, u64)>,
    bytes_total: u64,
    pub(super) repairs: u64,
}

impl Weak {
    pub(crate) fn begin_scrub(&mut self) {
        self.scrubs.waiting = self.hosted.keys().copied().collect();
    }

    /// Begins with the next log if the last one is checked. Returns true when all are.
    pub(crate) fn continue_scrub(&mut self) -> bool {
        let Weak { scrubs, hosted, .. } = self;
        loop {
            if let Some((id, passes)) = scrubs.current
                && let Some(progress) = hosted.get(&id).map(|hosted| hosted.replica.log_scrub())
            {
                if progress.passes < passes {
                    return false;
                }
                scrubs.bytes_total += progress.pass_bytes_done;
            }
            scrubs.current = None;
            let Some(id) = scrubs.waiting.pop() else { return true };
            scrubs.current = hosted.get_mut(&id).map(|hosted| (id, hosted.replica.scrub_now()));
        }
    }

    /// Returns the progress of all logs together. It counts no passes.
    pub(crate) fn log_scrub(&self) -> LogScrub {
        let Scrubs { bytes_total, repairs, .. } = self.scrubs;
        let mut sum = LogScrub { bytes_total, repairs, ..LogScrub::default() };
        for hosted in self.hosted.values() {
            let progress = hosted.replica.log_scrub();
            sum.pass_bytes_done += progress.pass_bytes_done;
            sum.pass_bytes += progress.pass_bytes;
            sum.is_repairing |=
                progress.is_repairing || hosted.aside.is_some() || hosted.replica.damage().is_some();
        }
        sum
    }

    /// Writes the file KEYSPACES again and returns true, if it is damaged or missing.
    pub(crate) fn heal_list(&mut self) -> io::Result<bool> {
        self.begun.heal()
    }
}

/// Returns the place where the log in `directory` is kept during a repair.
pub(super) fn aside(directory: &Path) -> PathBuf {
    directory.with_extension("damaged")
}

/// Moves a damaged log aside and leaves an empty directory, durably.
pub(super) fn move_aside(directory: &Path) -> io::Result<()> {
    match aside(directory).try_exists()? {
        // The log of an interrupted repair has accepted no writes.
        true => fs::remove_dir_all(directory)?,
        false => fs::rename(directory, aside(directory))?,
    }
    fs::create_dir(directory)?;
    sync_parent(directory)
}

/// Removes a log that was moved aside, durably.
pub(super) fn remove_aside(aside: &Path) -> io::Result<()> {
    if_present(fs::remove_dir_all(aside))?;
    sync_parent(aside)
}

/// Treats a missing file as success.
pub(super) fn if_present(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn sync_parent(directory: &Path) -> io::Result<()> {
    sync_directory(directory.parent().expect("it is in a data directory"))
}
