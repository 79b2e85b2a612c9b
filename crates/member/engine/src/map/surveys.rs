//! The event loop's part of reclaiming space: it requests surveys, and flushes for them.

use super::FileMap;
use crate::error::StateError;
use crate::jobs::{Findings, Survey, Work};
use crate::lock;
use crate::tree::garbage::Effort;
use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

/// Minimum time between two surveys.
const INTERVAL: Duration = Duration::from_secs(4);
/// The same while the member is short of space.
const INTERVAL_SHORT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Surveys {
    pub(crate) begun: Option<Duration>,
    running: Option<mpsc::Receiver<Findings>>,
    dead_bytes: u64,
}

impl FileMap {
    /// Continues the work that no commit drives: it notices the end of a flush, begins one that has waited,
    /// and reclaims the space of dead pairs. Call it about once a second. While the member `is_short` of
    /// space, the engine works harder for smaller gains.
    ///
    /// # Errors
    /// The state cannot be stored.
    pub fn poll(&mut self, is_short: bool) -> Result<(), StateError> {
        self.settle(false)?;
        let findings = match self.surveys.running.as_ref().map(mpsc::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return Ok(()),
            result => result.and_then(Result::ok),
        };
        self.surveys.running = None;

        if let Some(Findings { dead_bytes, wants_flush }) = findings {
            self.surveys.dead_bytes = dead_bytes;
            // A received state is about to replace all files, and a flush would postpone that.
            if wants_flush && self.staging.is_none() && self.flush()? && is_short {
                self.jobs.hurry();
            }
        }
        self.maybe_survey(is_short);
        Ok(())
    }

    /// Estimated size of the removed and replaced pairs that are still on the disk, in bytes.
    pub fn dead_bytes(&self) -> u64 {
        self.surveys.dead_bytes
    }

    /// Number of tombstones that scans have passed one by one since the start.
    pub fn skipped_tombstones(&self) -> u64 {
        lock(&self.gaps).skipped
    }

    fn maybe_survey(&mut self, is_short: bool) {
        let interval = if is_short { INTERVAL_SHORT } else { INTERVAL };
        let now = self.tree().now();
        let is_due = self.surveys.begun.is_none_or(|begun| begun + interval <= now);
        // A survey that waits for a merge would keep flushed memtables in memory.
        if !is_due || self.is_damaged() || self.merges().is_running {
            return;
        }

        let (done, findings) = mpsc::channel();
        let memtables = std::iter::once(Arc::new(self.memtable.clone()));
        let survey = Survey {
            memtables: memtables.chain(self.frozen.iter().rev().cloned()).collect(),
            skipped: lock(&self.gaps).take_skipped(),
            effort: if is_short { Effort::Short } else { Effort::Normal },
            done,
        };
        self.jobs.give(Work::Survey(survey));
        self.surveys.begun = Some(now);
        self.surveys.running = Some(findings);
    }
}
