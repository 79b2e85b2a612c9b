//! Reads that would have waited for the disk. Another thread makes them, so that the next attempt finds their
//! data in the caches.

use crate::map::{OrderedMap, View};
use bytes::Bytes;
use std::ops::ControlFlow;

/// Maximum number of recorded reads. A later attempt finds the others.
const MISSES_MAX: usize = 1_024;
/// Number of entries that a scan reads ahead at least.
const AHEAD_ENTRIES_MIN: u64 = 64;
/// Size of the pairs after which a fetch ends, in bytes. Those that a scan had passed do not count.
const NEW_BYTES_MAX: usize = 8 << 20;

/// The reads that have failed in [`SharedMap::without_waiting`](super::SharedMap::without_waiting).
#[derive(Debug, Default)]
pub struct Misses(Vec<Miss>);

#[derive(Debug)]
pub(super) enum Miss {
    Get(Vec<u8>),
    Scan {
        from: Vec<u8>,
        to: Option<Vec<u8>>,
        /// Number of entries before the one that was not cached.
        passed: u64,
    },
}

impl Misses {
    /// Makes the reads, and waits for the disk. A scan goes twice as far as before, because only its caller
    /// knows where it ends. So the number of attempts is logarithmic in its length.
    pub fn fetch(self, view: &View) {
        let mut new_bytes = 0;
        // Ignore errors: the next attempt meets them.
        for miss in self.0 {
            match miss {
                _ if new_bytes > NEW_BYTES_MAX => break,
                Miss::Get(key) => new_bytes += view.get(&key).ok().flatten().map_or(0, |value| value.len()),
                Miss::Scan { from, to, passed } => {
                    let mut entries = 0;
                    _ = view.scan_with_removed(&from, to.as_deref(), &mut |key, value| {
                        entries += 1;
                        new_bytes +=
                            if entries > passed { key.len() + value.map_or(0, Bytes::len) } else { 0 };
                        let is_far = entries > 2 * passed + AHEAD_ENTRIES_MIN || new_bytes > NEW_BYTES_MAX;
                        if is_far { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                    });
                }
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, miss: Miss) {
        if self.0.len() < MISSES_MAX {
            self.0.push(miss);
        }
    }
}
