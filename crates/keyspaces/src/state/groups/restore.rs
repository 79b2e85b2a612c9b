//! The restore of a cluster with several groups, as a cluster of one.
//!
//! A backup has the state of the first group, and an *export*: a snapshot of all linearizable keyspaces at
//! that state's version. The export replaces the stored values of these keyspaces.

use super::{Budget, DECISIONS, MEMBERSHIP_KEY, Span, Timing, Transfer};
use crate::state::{KeyspaceId, Keyspaces, PREFIX, Version, value_key};
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_replica::model::ModelError;

/// Prefix of the export in the table. The key of a value follows it.
const EXPORT: &[u8] = b"z";

impl Keyspaces {
    /// Returns the map key under which a restore expects an exported value.
    pub fn export_key(space: KeyspaceId, key: &str) -> Vec<u8> {
        // A table keeps its pairs under `k`.
        [&[PREFIX, b'k'], EXPORT, &value_key(space, key.as_bytes())].concat()
    }

    /// Lets processes run without a log, and so without a leader's timestamps.
    pub(crate) fn go_offline(&mut self) {
        self.timing = Some(Timing { floor: Version(0), commit: None });
    }

    /// Forgets all other groups. [`Keyspaces::absorb_export`] must follow.
    pub(crate) fn leave_groups(&mut self) -> Result<(), ModelError> {
        let exported = self.division().into_iter().flat_map(|it| &it.layout.keyspaces);
        let exported: Vec<Span> = exported.map(|space| Span::whole(space.id)).collect();
        if let Some(moving) = self.own_move().cloned() {
            self.end_transfer(moving)?;
        }
        self.transfer = Transfer { unowned: exported, ..Transfer::default() };
        (self.membership, self.timing) = (None, None);
        self.table.remove(MEMBERSHIP_KEY);
        self.remove_all(DECISIONS)
    }

    /// Replaces some stored values by exported ones. Commit, and call it again with the returned position,
    /// until there is none. The first position is empty.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn absorb_export(&mut self, position: Bytes) -> Result<Option<Bytes>, ModelError> {
        if !self.transfer.unowned.is_empty() {
            return self.sweep_unowned().map(|()| Some(position));
        }
        let (mut pairs, mut budget) = (Vec::new(), Budget::default());
        self.table.scan_from(EXPORT, &position, &mut |key, value| {
            pairs.push((key, value.clone()));
            if budget.take(value.len()) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        for (key, value) in &pairs {
            self.table.remove(key);
            self.table.put(&key[EXPORT.len()..], value.clone());
        }
        Ok(pairs.pop().map(|(key, _)| key))
    }
}
