//! The drop of a keyspace that may have ranges or receipts outside the first group.
//!
//! 1. The command *closes* the keyspace in the layout. Its owners refuse new work.
//! 2. Each owner waits for its open transactions, and reports if it has keys.
//! 3. The first group records the result, and [collects the receipts](super::receipts).
//! 4. The repeated command then drops the keyspace, or opens it again.
//!
//! So no group acknowledges a write after the drop, and the test for keys covers all groups at one time. The
//! first group's leader opens a keyspace that stays closed for some seconds without progress.

use super::{Change, Closing, Span};
use crate::state::{Keyspace, KeyspaceId, Keyspaces, Refusal, Version};
use synod_replica::model::ModelError;

impl Keyspaces {
    /// Returns the drop in progress.
    pub fn closing(&self) -> Option<&Closing> {
        self.membership()?.layout.closing.as_ref()
    }

    /// True while a drop must wait for other groups, or for the drop of another keyspace.
    pub fn must_delay_drop(&self, space: KeyspaceId, force: bool) -> bool {
        self.closing().is_some_and(|closing| match closing.has_keys {
            _ if closing.space != space => true,
            None => true,
            // The refusal needs no receipts.
            Some(true) if !force => false,
            Some(_) => self.transfer.collection.is_some(),
        })
    }

    /// Returns the id of the drop in progress once this group is ready for it, with true if it has keys.
    pub(crate) fn closed(&self) -> Option<(Version, bool)> {
        let &Closing { id, space, .. } = self.closing()?;
        if self.prepared.uses(&Span::whole(space)) || self.is_in_open_commit(space).ok()? {
            return None;
        }
        Some((id, !self.values(space, b"", b"", 1).ok()?.is_empty()))
    }

    /// Takes the next step of a drop. Returns the reason why the groups do not allow it now.
    pub(in crate::state) fn prepare_drop(
        &mut self,
        Keyspace { id: space, name, .. }: Keyspace,
        force: bool,
    ) -> Result<Option<Refusal>, ModelError> {
        let Some(it) = self.division().filter(|_| self.is_divided(space)) else { return Ok(None) };
        let others = it.layout.homes_of(space);
        let (change, refusal) = match it.layout.closing {
            _ if !it.layout.holds.is_empty() => {
                let own = it.layout.closing.filter(|closing| closing.space == space);
                (own.map(|closing| Change::Cancel { id: closing.id }), Some(Refusal::InBackup(name)))
            }
            _ if it.layout.is_gathered(space) && others.is_empty() => (None, None),
            Some(Closing { id, has_keys: Some(has_keys), .. }) if !self.must_delay_drop(space, force) => {
                (Some(Change::Cancel { id }), (has_keys && !force).then_some(Refusal::HoldsKeys(name)))
            }
            Some(_) => (None, Some(Refusal::Closing(name, others))),
            None => (Some(Change::Close { space }), Some(Refusal::Closing(name, others))),
        };
        if let Some(change) = change {
            let changed = self.change_layout(change)?;
            assert!(changed.is_ok(), "the change follows from the layout");
        }
        Ok(refusal)
    }
}
