//! Simulations in progress: their progress, and their cancellation when the client leaves.

use axum::body::Bytes;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The simulations in progress.
#[derive(Default)]
pub(super) struct Running {
    runs: Mutex<Vec<Arc<Run>>>,
}

/// A simulation, shared with the request that waits for it.
pub(super) struct Run {
    script: Bytes,
    is_cancelled: AtomicBool,
    /// Percentage of the virtual time that has passed.
    percent: AtomicU32,
}

/// Cancels a simulation when it is dropped. That happens when the client leaves or the server stops.
pub(super) struct Waiting<'a> {
    running: &'a Running,
    run: Arc<Run>,
}

impl Running {
    pub(super) fn begin(&self, script: Bytes) -> Waiting<'_> {
        let run = Arc::new(Run { script, is_cancelled: false.into(), percent: 0.into() });
        self.runs().push(Arc::clone(&run));
        Waiting { running: self, run }
    }

    /// Returns the progress of a script's simulation in percent. `None` if it is not running.
    pub(super) fn percent(&self, script: &[u8]) -> Option<u32> {
        let runs = self.runs();
        let run = runs.iter().find(|run| run.script == script)?;
        Some(run.percent.load(Ordering::Relaxed))
    }

    fn runs(&self) -> MutexGuard<'_, Vec<Arc<Run>>> {
        self.runs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Run {
    /// Stores the progress. Returns `Break` if the simulation is cancelled.
    pub(super) fn observe(&self, percent: u32) -> ControlFlow<()> {
        self.percent.store(percent, Ordering::Relaxed);
        match self.is_cancelled.load(Ordering::Relaxed) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }
}

impl Waiting<'_> {
    pub(super) fn run(&self) -> Arc<Run> {
        Arc::clone(&self.run)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.run.is_cancelled.store(true, Ordering::Relaxed);
        self.running.runs().retain(|run| !Arc::ptr_eq(run, &self.run));
    }
}
