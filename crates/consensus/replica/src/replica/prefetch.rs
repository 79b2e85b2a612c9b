//! Fetches the data of new entries while the log syncs, so that applying them need not wait for the disk.
//!
//! For a state that is cached, this would only decode each command once more. So a sample of the entries
//! shows if it is needed.

use super::Replica;
use crate::dedup;
use crate::machine::StateMachine;
use synod_protocols::log::{Index, Payload};

/// One in this many entries is fetched in any case. It is a prime, because clients repeat patterns.
const SAMPLE_INTERVAL: u64 = 31;
/// Number of entries after a miss that are all fetched.
const COLD_ENTRIES: u64 = 4_096;
/// Maximum number of entries in one turn. A member that catches up gets to the others in later turns.
const TURN_ENTRIES_MAX: u64 = 1_024;

#[derive(Default)]
pub(super) struct Prefetch {
    /// Last entry that was considered.
    last: Index,
    /// Entries before this one are all fetched.
    cold_until: Index,
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn prefetch(&mut self) {
        let first = self.prefetch.last.max(self.applied()).next();
        self.prefetch.last = self.log_status.last.min(Index(first.0 + TURN_ENTRIES_MAX - 1));
        for index in (first.0..=self.prefetch.last.0).map(Index) {
            if (index < self.prefetch.cold_until || index.0.is_multiple_of(SAMPLE_INTERVAL))
                && let Some((_, Payload::Command(entry))) = self.process.entry(index)
                && let Ok((_, command)) = dedup::open(entry.clone())
                && self.state.machine.prefetch(command)
            {
                self.prefetch.cold_until = Index(index.0 + COLD_ENTRIES);
            }
        }
    }
}
