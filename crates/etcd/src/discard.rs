//! Removal of any number of the node's own pairs, in short steps.
//!
//! The node no longer reads a discarded range, so replicas may remove it at different speeds. Its remaining
//! part is stored in the same commit as the removals. So a restart or a snapshot continues the work.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Bytes;

use crate::layout::{DISCARDED, decode_discarded, discarded_key, end_of_prefix, node_key};
use crate::map::OrderedMap;
use crate::parts::Work;
use crate::refusal::Error;
use crate::store::{Store, corrupt};

/// Minimum number of entries in a step.
const STEP_ENTRIES_MIN: usize = 256;
/// Number of entries in a step for each write of its commit, so that steps grow with the load.
const ENTRIES_PER_WRITE: usize = 2;

impl<M: OrderedMap> Store<M> {
    /// Removes the node's own pairs whose keys start with `prefix`. Do not read or write them afterwards.
    ///
    /// A few are removed at once. Commits and [`Store::sweep_if_idle`] remove the others.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn node_discard(&mut self, prefix: &[u8]) -> Result<(), Error<M::Error>> {
        let prefix = node_key(prefix);
        self.discard_from(&prefix, &prefix, STEP_ENTRIES_MIN)
    }

    /// Continues with the first discarded range, if there is one.
    pub(crate) fn discard_step(&mut self) -> Result<(), Error<M::Error>> {
        let Some((prefix, first)) = self.discarded.pop_first() else { return Ok(()) };
        self.map.remove(discarded_key(&prefix));
        self.discard_from(&prefix, &first, STEP_ENTRIES_MIN.max(ENTRIES_PER_WRITE * self.map.pending_len()))
    }

    fn discard_from(&mut self, prefix: &Bytes, first: &[u8], entries: usize) -> Result<(), Error<M::Error>> {
        let mut keys = Vec::new();
        let next =
            self.scan_part((first, &end_of_prefix(prefix)), &mut Work::new(entries), &mut |key, value| {
                keys.extend(value.map(|_| key.clone()));
                Ok(value.map_or(0, Bytes::len))
            })?;
        keys.into_iter().for_each(|key| self.map.remove(key));
        if let Some(next) = next {
            self.map.put(discarded_key(prefix), next.clone());
            self.discarded.insert(prefix.clone(), next);
        }
        Ok(())
    }

    pub(crate) fn load_discarded(&mut self) -> Result<(), Error<M::Error>> {
        let mut discarded = BTreeMap::new();
        self.scan(&[DISCARDED], &[DISCARDED + 1], &mut |key, first| {
            discarded
                .insert(decode_discarded(key, first).map_err(corrupt("discarded ranges"))?, first.clone());
            Ok(ControlFlow::Continue(()))
        })?;
        self.discarded = discarded;
        Ok(())
    }
}
