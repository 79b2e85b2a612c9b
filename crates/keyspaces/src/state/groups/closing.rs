//! The drop of a keyspace that has ranges outside the first group.
//!
//! 1. The command finds such ranges, and *closes* the keyspace in the layout. Its owners refuse new work.
//! 2. Each owner waits for its open transactions, and reports if it has keys.
//! 3. The first group records the result. The repeated command then drops the keyspace, or opens it again.
//!
//! So no group acknowledges a write after the drop, and the test for keys covers all groups at one time. The
//! first group's leader opens a keyspace that stays closed for some seconds.

use super::{Change, Closing, GroupId, Span};
use crate::state::{Keyspace, Keyspaces, Refusal, Version};
use synod_replica::model::ModelError;

impl Keyspaces {
    /// Returns the drop in progress.
    pub fn closing(&self) -> Option<&Closing> {
        self.membership()?.layout.closing.as_ref()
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
        let others = it.layout.owners_of(space).filter(|group| *group != GroupId::FIRST).collect();
        let (change, refusal) = match it.layout.closing {
            _ if !it.layout.holds.is_empty() => {
                let own = it.layout.closing.filter(|closing| closing.space == space);
                (own.map(|closing| Change::Cancel { id: closing.id }), Some(Refusal::InBackup(name)))
            }
            _ if it.layout.is_gathered(space) => (None, None),
            Some(Closing { id, space: closed, has_keys: Some(has_keys) }) if closed == space => {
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
