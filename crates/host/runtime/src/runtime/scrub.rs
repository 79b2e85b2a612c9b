//! Scrubbing of the log and the small files.
//!
//! The replica's schedule begins a pass over its log, and the small files follow.

use super::{Core, Runtime, Service};
use synod_replica::LogScrub;

/// Progress beyond the replica's own log.
#[derive(Debug, Default)]
pub(super) struct Scrubbing {
    /// Last pass of the replica after which the small files were checked.
    passes: u64,
    /// Number of small files that were written again.
    repairs: u64,
    /// True if the last pass could not replace a damaged small file.
    has_failed: bool,
}

impl<S: Service> Runtime<S> {
    /// Requests a fresh scrubbing pass over all files except the state. Returns the value that
    /// [`LogScrub::passes`] has at least when that pass is complete.
    pub fn scrub_now(&self) -> u64 {
        self.wake();
        self.core.borrow_mut().replica.scrub_now()
    }

    /// Returns the progress of scrubbing and repair, for the log and the small files.
    pub fn log_scrub(&self) -> LogScrub {
        let core = self.core.borrow();
        let log = core.replica.log_scrub();
        let own = &core.scrubbing;
        LogScrub {
            passes: own.passes,
            repairs: log.repairs + own.repairs,
            is_repairing: log.is_repairing || own.has_failed,
            ..log
        }
    }

    /// Continues a pass that the replica has completed for its log.
    pub(super) fn maybe_scrub_small_files(&self, core: &mut Core<S>) {
        let log_passes = core.replica.log_scrub().passes;
        if std::mem::replace(&mut core.scrubbing.passes, log_passes) == log_passes {
            return;
        }
        let directory = self.directory.borrow();
        if directory.was_emptied() {
            return;
        }
        let results = [("IDENTITY", directory.heal_identity()), ("KEY", directory.heal_key())];
        core.scrubbing.has_failed = results.iter().any(|(_, result)| result.is_err());
        for (name, result) in results {
            match result {
                Ok(false) => {}
                Ok(true) => {
                    core.scrubbing.repairs += 1;
                    tracing::warn!("repaired the file {name}, which was damaged or missing. Check the disk");
                }
                Err(error) => tracing::error!(
                    "the file {name} is damaged or missing, and cannot be written ({error}). Correct that \
                     before you stop this member"
                ),
            }
        }
    }
}
