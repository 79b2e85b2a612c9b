//! Delivery of committed entries to the host, in order. Each is delivered once, unless the host rewinds.

use crate::contract::{Effects, Process};
use crate::fingerprint::Fingerprint;
use crate::host_read::HostRead;
use crate::log::{Index, LogAsk};
use crate::types::Time;
use core::hash::Hash;

/// Progress of the delivery.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// Never decreases, because protocols rely on it: the host may have acted on these entries.
    delivered: Index,
    /// Entry after which the delivery continues; below `delivered` only after [`Delivery::rewind`].
    position: Index,
    /// Last entry that the host has applied; never above `delivered`.
    applied: Index,
    /// Read of committed entries that are no longer in memory.
    pub read: HostRead,
}

impl Delivery {
    /// Starts after `index`, for a host whose state covers the log up to there.
    pub fn after(index: Index) -> Delivery {
        Delivery { delivered: index, position: index, applied: index, read: HostRead::Idle }
    }

    /// Last entry delivered to the host as committed.
    pub fn delivered(&self) -> Index {
        self.delivered
    }

    /// Last entry that the host has durably applied. It does not need earlier ones in memory.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Records that the host has durably applied the log up to `index`.
    pub fn on_applied(&mut self, index: Index) {
        self.applied = self.applied.max(index.min(self.delivered));
    }

    /// Continues after `index`, because the host's state was replaced by one that covers the log up to there.
    pub fn skip_to(&mut self, index: Index) {
        (self.delivered, self.position, self.applied) = (index, index, index);
    }

    /// Delivers the entries after `index` again.
    pub fn rewind(&mut self, index: Index) {
        self.position = index.min(self.delivered);
    }

    /// Returns the first and last entry to deliver now, and counts them as delivered.
    ///
    /// `ready` is the last entry that is committed and durable on this member. Entries before
    /// `first_in_memory` are requested from the host instead.
    pub fn next<P>(
        &mut self,
        ready: Index,
        first_in_memory: Index,
        bytes_max: usize,
        out: &mut Effects<P>,
    ) -> Option<(Index, Index)>
    where
        P: Process<Ask = LogAsk>,
    {
        let from = self.position.next();
        if from > ready {
            return None;
        }
        if from < first_in_memory {
            // After a restart these entries are only on disk.
            self.read.ask(from, ready.min(first_in_memory.previous()), bytes_max, out);
            return None;
        }
        self.advance_to(ready);
        Some((from, ready))
    }

    /// Handles `count` entries, from `from` on, that the host has read back. Returns how many of them to
    /// deliver now, and counts those as delivered.
    pub fn next_of_answer(&mut self, ready: Index, from: Index, count: usize) -> usize {
        if from != self.position.next() {
            return 0;
        }
        let count = (count as u64).min(ready.0.saturating_sub(self.position.0));
        self.advance_to(Index(self.position.0 + count));
        count as usize
    }

    fn advance_to(&mut self, index: Index) {
        (self.position, self.delivered) = (index, self.delivered.max(index));
    }

    /// Adds the state that affects future behaviour to `digest`, with times relative to `now`.
    pub fn digest(&self, now: Time, digest: &mut Fingerprint) {
        (self.delivered, self.position, self.applied).hash(digest);
        self.read.digest(now, digest);
    }
}
