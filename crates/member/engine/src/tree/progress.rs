//! Detects a flush that has stopped.
//!
//! A disk that does not answer can stop it for good. A member that waits for it would then hang without a
//! message.

use crate::host::Scheduler;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Time without progress after which the member no longer waits for a flush, and stops with an error.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(60);
/// Number of pairs that a flush or a merge handles between two reports.
pub(crate) const PAIRS_PER_REPORT: usize = 64;

/// Progress of the flush job, including the merges for which it waits.
pub(crate) struct Progress {
    clock: Arc<dyn Scheduler>,
    is_busy: AtomicBool,
    /// Time of the last progress, in milliseconds.
    last: AtomicU64,
}

impl Progress {
    pub(crate) fn new(clock: Arc<dyn Scheduler>) -> Progress {
        Progress { clock, is_busy: AtomicBool::new(false), last: AtomicU64::new(0) }
    }

    /// Reports that work begins.
    pub(crate) fn begin(&self) {
        self.advance();
        self.is_busy.store(true, Ordering::Release);
    }

    /// Reports that some work was done.
    pub(crate) fn advance(&self) {
        self.last.store(self.clock.now().as_millis() as u64, Ordering::Release);
    }

    /// Reports that the job waits for work.
    pub(crate) fn end(&self) {
        self.is_busy.store(false, Ordering::Release);
    }

    /// Returns the time since the last progress. Zero if there is no work.
    pub(crate) fn stalled(&self) -> Duration {
        if !self.is_busy.load(Ordering::Acquire) {
            return Duration::ZERO;
        }
        self.clock.now().saturating_sub(Duration::from_millis(self.last.load(Ordering::Acquire)))
    }

    /// True if the work may never end.
    pub(crate) fn is_stuck(&self) -> bool {
        self.stalled() >= STALL_MAX
    }
}
