//! Counts the merges of tables that the member starts itself. fjall counts only those of its own thread.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub(super) struct Merges {
    running: AtomicU64,
    completed: AtomicU64,
    micros: AtomicU64,
}

impl Merges {
    /// Runs a merge, and counts it.
    pub(super) fn count<T>(&self, merge: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        self.running.fetch_add(1, Relaxed);
        let result = merge();
        self.running.fetch_sub(1, Relaxed);
        self.completed.fetch_add(1, Relaxed);
        self.micros.fetch_add(begun.elapsed().as_micros() as u64, Relaxed);
        result
    }

    /// Returns the number of running merges, the number of completed ones, and the time that those took.
    pub(super) fn figures(&self) -> (u64, u64, Duration) {
        let time = Duration::from_micros(self.micros.load(Relaxed));
        (self.running.load(Relaxed), self.completed.load(Relaxed), time)
    }
}
