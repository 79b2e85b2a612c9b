//! A number that the threads of all connections share.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A count or a size. It orders no other memory.
#[derive(Default)]
pub(crate) struct Counter(AtomicUsize);

impl Counter {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn add(&self, more: usize) {
        self.0.fetch_add(more, Relaxed);
    }

    pub(super) fn subtract(&self, less: usize) {
        self.0.fetch_sub(less, Relaxed);
    }

    /// Adds one, unless the number has reached `limit`. Returns true if it has added.
    pub(super) fn increment_below(&self, limit: usize) -> bool {
        let has_room = self.0.fetch_add(1, Relaxed) < limit;
        if !has_room {
            self.subtract(1);
        }
        has_room
    }
}
