//! Revisions that the sweep keeps for reads in progress.

use std::sync::{Arc, Weak};

/// The revisions that readers need, each with the number of compactions that it still survives.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins(Vec<(Weak<i64>, u32)>);

impl Pins {
    /// True if a reader needs a revision before `compacted`. The sweep waits meanwhile.
    pub(crate) fn hold_back(&self, compacted: i64) -> bool {
        self.0.iter().any(|(pin, _)| is_before(pin, compacted))
    }

    /// Releases the revisions that have survived too many compactions.
    pub(crate) fn on_compacted(&mut self, compacted: i64) {
        self.0.retain_mut(|(pin, left)| {
            left.checked_sub(is_before(pin, compacted).into()).map(|rest| *left = rest).is_some()
        });
    }

    pub(crate) fn pin(&mut self, revision: i64, compactions_max: u32) -> Arc<i64> {
        let pin = Arc::new(revision);
        self.0.retain(|(pin, _)| pin.strong_count() > 0);
        self.0.push((Arc::downgrade(&pin), compactions_max));
        pin
    }

    pub(crate) fn has(&self, pin: &Arc<i64>) -> bool {
        self.0.iter().any(|(known, _)| known.as_ptr() == Arc::as_ptr(pin))
    }
}

fn is_before(pin: &Weak<i64>, compacted: i64) -> bool {
    pin.upgrade().is_some_and(|revision| *revision < compacted)
}
