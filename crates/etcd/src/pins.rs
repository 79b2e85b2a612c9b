//! Revisions that the sweep keeps for reads in progress.

use std::sync::{Arc, Weak};

/// Number of compactions that a pinned revision survives. Then its read fails, so that a slow client cannot
/// fill the disk.
const PINNED_COMPACTIONS_MAX: u32 = 8;

/// The revisions that readers need, each with the number of compactions that it has survived.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins(Vec<(Weak<i64>, u32)>);

impl Pins {
    /// True if a reader needs a revision before `compacted`. The sweep waits meanwhile.
    pub(crate) fn hold_back(&self, compacted: i64) -> bool {
        self.0.iter().any(|(pin, _)| is_before(pin, compacted))
    }

    /// Releases the revisions that have survived too many compactions.
    pub(crate) fn on_compacted(&mut self, compacted: i64) {
        self.0.retain_mut(|(pin, survived)| {
            *survived += u32::from(is_before(pin, compacted));
            *survived <= PINNED_COMPACTIONS_MAX
        });
    }

    pub(crate) fn pin(&mut self, revision: i64) -> Arc<i64> {
        let pin = Arc::new(revision);
        self.0.retain(|(pin, _)| pin.strong_count() > 0);
        self.0.push((Arc::downgrade(&pin), 0));
        pin
    }

    pub(crate) fn has(&self, pin: &Arc<i64>) -> bool {
        self.0.iter().any(|(known, _)| known.as_ptr() == Arc::as_ptr(pin))
    }
}

fn is_before(pin: &Weak<i64>, compacted: i64) -> bool {
    pin.upgrade().is_some_and(|revision| *revision < compacted)
}
