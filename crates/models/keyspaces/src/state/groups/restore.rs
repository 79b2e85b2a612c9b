//! The restore of a cluster with several groups, as a cluster of one.
//!
//! A backup has the state of the first group, and an [export](super::export) at that state's version. The
//! export replaces the stored values of all linearizable keyspaces, and adds the other groups' receipts.

use super::{Budget, DECISIONS, Gaps, MEMBERSHIP_KEY, Span, Timing, Transfer};
use crate::state::{Keyspaces, PREFIX, Version, decode, value_key};
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_replica::model::ModelError;

/// Prefix of the export in the table. The key of a value follows it, or `i` and a receipt's number.
const EXPORT: &[u8] = b"z";

/// Key of the [`Gaps`] in the export. It sorts after all values.
pub(super) const GAPS_KEY: &[u8] = b"w";

/// Returns the map key under which a restore expects an exported item.
pub(super) fn export_key(key: &[u8]) -> Bytes {
    // A table keeps its pairs under `k`.
    [&[PREFIX, b'k'], EXPORT, key].concat().into()
}

impl Keyspaces {
    /// Returns the parts that a backup lacks, if it is partial. Call it before the export is absorbed.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn backup_gaps(&self) -> Result<Option<Gaps>, ModelError> {
        self.table.get(&[EXPORT, GAPS_KEY].concat())?.map(decode).transpose()
    }

    /// Takes the writes that other clusters have prepared out of the export. A restore aborts them, but
    /// they may have committed below the cut while the export was read.
    pub(crate) fn exclude_other_clusters(&mut self) -> Result<(), ModelError> {
        let Some(it) = self.division() else { return Ok(()) };
        let written = self.prepared.written_by(|id| it.layout.group_of(id).is_none());
        let keys: Vec<_> = written.map(|(space, key)| value_key(space, key.as_bytes())).collect();
        for key in keys {
            match self.table.get(&key)? {
                Some(locked) => self.table.put(&[EXPORT, &key].concat(), locked),
                None => self.table.remove(&[EXPORT, &key].concat()),
            }
        }
        Ok(())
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
        self.forget_ledgers()?;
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
        let mut pairs = Vec::new();
        let mut budget = Budget::default();
        self.table.scan_from(EXPORT, &position, &mut |key, value| {
            pairs.push((key, value.clone()));
            if budget.take(value.len()) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        for (key, value) in &pairs {
            self.table.remove(key);
            match &key[EXPORT.len()..] {
                [b'i', ..] => self.adopt_receipt(decode(value.clone())?)?,
                GAPS_KEY => {}
                key => self.adopt_value(key, Some(value.clone()))?,
            }
        }
        Ok(pairs.pop().map(|(key, _)| key))
    }
}
