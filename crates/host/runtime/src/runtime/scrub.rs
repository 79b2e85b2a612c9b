//! Scrubbing of all files except the state.
//!
//! The replica's schedule begins a pass. After its log follow the small files, and then the logs of the weak
//! keyspaces one by one. So all of them together keep the configured rate.

use super::{Core, Runtime, Service};
use synod_replica::LogScrub;

/// Progress beyond the replica's own log.
#[derive(Debug, Default)]
pub(super) struct Scrubbing {
    /// Last pass of the replica that is being continued, or was completed.
    begun: u64,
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

    /// Returns the progress of scrubbing and repair, for all files except the state.
    pub fn log_scrub(&self) -> LogScrub {
        let core = self.core.borrow();
        let log = core.replica.log_scrub();
        let weak = core.weak.log_scrub();
        let own = &core.scrubbing;
        LogScrub {
            passes: own.passes,
            bytes_total: log.bytes_total + weak.bytes_total,
            pass_bytes_done: log.pass_bytes_done + weak.pass_bytes_done,
            pass_bytes: log.pass_bytes + weak.pass_bytes,
            repairs: log.repairs + weak.repairs + own.repairs,
            is_repairing: log.is_repairing || weak.is_repairing || own.has_failed,
        }
    }

    /// Continues a pass that the replica has completed for its log.
    pub(super) fn continue_scrub(&self, core: &mut Core<S>) {
        let log_passes = core.replica.log_scrub().passes;
        while core.scrubbing.passes < log_passes {
            if core.scrubbing.begun == core.scrubbing.passes {
                core.scrubbing.begun = log_passes;
                self.scrub_small_files(core);
                core.weak.begin_scrub();
            }
            if !core.weak.continue_scrub() {
                return;
            }
            core.scrubbing.passes = core.scrubbing.begun;
        }
    }

    fn scrub_small_files(&self, core: &mut Core<S>) {
        let directory = self.directory.borrow();
        if directory.was_emptied() {
            return;
        }
        let results = [
            ("IDENTITY", directory.heal_identity()),
            ("KEY", directory.heal_key()),
            ("KEYSPACES", core.weak.heal_list()),
        ];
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
