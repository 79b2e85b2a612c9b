//! Scans with a limit on their work, for reads that leave time for writes between their parts.
//!
//! Work is counted in entries of the map, not in results. A few keys can have millions of old versions, and
//! a storage engine still has to pass removed entries. Large values count as several entries.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::refusal::Error;
use crate::store::{Store, VisitEntry};
use synod_replica::map::OrderedMap;

/// Number of entries in one part of a read that is executed at once. It bounds the memory.
pub(crate) const PART_ENTRIES: usize = 4_096;

/// Size of values that counts as one more entry, in bytes.
const ENTRY_BYTES: usize = 1_024;

/// Remaining work of a part, in entries.
pub(crate) struct Work(usize);

impl Work {
    /// Allows `entries_max` entries, and at least one.
    pub(crate) fn new(entries_max: usize) -> Self {
        Self(entries_max.max(1))
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.0 == 0
    }

    /// Counts an entry for which `value_bytes` were read.
    pub(crate) fn spend(&mut self, value_bytes: usize) {
        self.0 = self.0.saturating_sub(1 + value_bytes / ENTRY_BYTES);
    }
}

impl<M: OrderedMap> Store<M> {
    /// Visits entries until the work is spent. Returns the next entry, if there is one.
    ///
    /// `visit` returns the size of the values that it has read, in bytes.
    pub(crate) fn scan_part(
        &self,
        (from, to): (&[u8], &[u8]),
        work: &mut Work,
        visit: VisitEntry<'_, usize, M::Error>,
    ) -> Result<Option<Bytes>, Error<M::Error>> {
        let mut next = None;
        self.scan_with_removed(from, to, &mut |entry, record| {
            if work.is_spent() {
                next = Some(entry.clone());
                return Ok(ControlFlow::Break(()));
            }
            work.spend(visit(entry, record)?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(next)
    }
}
