//! Placement of receipts, so that a retry finds its receipt even after a keyspace was dropped and created.
//!
//! A transaction is decided by its *home*: the owner of its first key in the newest of its keyspaces. If a
//! participant is missing or is not a linearizable keyspace, the home is the first group. The invariant is
//! that the current home of a request has its receipt. Three events change the home:
//!
//! 1. **A move.** The receipt moves with that key.
//! 2. **A drop.** The home becomes the first group, so that group first *collects* all receipts that name the
//!    keyspace. The keyspace is [closed](super::closing) by then, so there are no new ones.
//! 3. **A new keyspace with the name of a former participant.** It is the newest one, so it determines the
//!    home. It begins in the first group, and each of its moves copies the receipts of its predecessors.
//!
//! So a request never has to ask another group for a receipt, and a group without ranges has none that is
//! still needed.

use super::{Closing, GroupId, Layout, Span};
use crate::state::outcomes::KeptReceipt;
use crate::state::{IdempotencyKey, KeyspaceId, Keyspaces, Version};
use synod_protocols::wire_format;
use synod_replica::model::ModelError;

/// The first group's position in the receipts of a keyspace that is being dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collection {
    /// See [`Closing::id`].
    pub(crate) id: Version,
    /// The group that is being read.
    pub(crate) group: GroupId,
    /// Next and last place in its queue of outcomes; `None` before its first batch.
    places: Option<(Version, Version)>,
    /// The groups that follow.
    rest: Vec<GroupId>,
}

wire_format!(struct Collection { id, group, places, rest });

/// The receipts at one position of a [`Collection`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiptBatch {
    pub(crate) from: Collection,
    /// The places of the same group that are left.
    places: Option<(Version, Version)>,
    /// The sender's clock.
    clock: Version,
    receipts: Vec<KeptReceipt>,
}

wire_format!(struct ReceiptBatch { from, places, clock, receipts });

impl Collection {
    fn new(id: Version, mut groups: Vec<GroupId>) -> Option<Collection> {
        Some(Collection { id, group: groups.pop()?, places: None, rest: groups })
    }
}

impl Layout {
    /// Returns the groups, other than the first, that can be the home of a request that names a keyspace.
    pub(super) fn homes_of(&self, space: KeyspaceId) -> Vec<GroupId> {
        let is_home = |id: &GroupId| self.ranges.iter().any(|it| it.group == *id && it.span.space >= space);
        self.owners().filter(|id| *id != GroupId::FIRST).filter(is_home).collect()
    }
}

impl Keyspaces {
    /// True if this group may store an outcome under the key now.
    pub(crate) fn is_home_of(&self, key: &IdempotencyKey) -> bool {
        match &key.anchor {
            Some((space, anchor)) => self.serves(*space, anchor) && self.closed_participant(key).is_none(),
            None => self.membership().is_none_or(|it| it.own == GroupId::FIRST),
        }
    }

    /// Returns a keyspace of the request whose receipts may have been collected already.
    pub(in crate::state) fn closed_participant(&self, key: &IdempotencyKey) -> Option<KeyspaceId> {
        let closing = self.division().filter(|_| key.anchor.is_some())?.layout.closing;
        let mut spaces = key.participants.iter().map(|(space, _)| *space);
        spaces.find(|space| !self.is_divided(*space) || closing.is_some_and(|it| it.space == *space))
    }

    /// True if the owner of an interval needs this receipt.
    pub(super) fn moves_with(&self, key: &IdempotencyKey, span: &Span) -> bool {
        key.anchor.as_ref().is_some_and(|(space, anchor)| span.contains(*space, anchor.as_bytes()))
            || self.same_name_in(key, span.space).is_some_and(|id| id != span.space)
    }

    /// Begins or cancels the collection, before the first group installs a layout.
    pub(super) fn follow_closing(&mut self, layout: &Layout) {
        if self.closing() != layout.closing.as_ref() {
            let closed = layout.closing.filter(|it| it.has_keys.is_some());
            self.transfer.collection =
                closed.and_then(|it| Collection::new(it.id, layout.homes_of(it.space)));
            self.store_transfer();
        }
    }

    /// Reads a batch. Returns `None` unless this state knows that all owners have closed the keyspace. An
    /// older state, such as that of a replaced leader, may lack the last commits.
    pub(crate) fn receipt_batch(&self, from: Collection) -> Result<Option<ReceiptBatch>, ModelError> {
        let closed = self.closing().filter(|it| it.id == from.id && it.has_keys.is_some());
        let Some(&Closing { space, .. }) = closed else { return Ok(None) };

        let clock = self.version();
        let (first, last) = from.places.unwrap_or((Version(0), clock));
        let (receipts, next) =
            self.receipts_in(|key| self.same_name_in(key, space).is_some(), first..=last)?;
        Ok(Some(ReceiptBatch { from, places: next.map(|next| (next, last)), clock, receipts }))
    }

    /// Stores a batch in the first group, unless it is a duplicate.
    pub(super) fn collect_receipts(&mut self, batch: ReceiptBatch) -> Result<(), ModelError> {
        let ReceiptBatch { from, places, clock, receipts } = batch;
        if self.transfer.collection.as_ref() != Some(&from) {
            return Ok(());
        }

        // As in a move, the state must not have a receipt from after its own version.
        self.raise(clock);
        receipts.into_iter().try_for_each(|receipt| self.adopt_receipt(receipt))?;
        self.transfer.collection = match places {
            Some(_) => Some(Collection { places, ..from }),
            None => Collection::new(from.id, from.rest),
        };
        self.store_transfer();
        Ok(())
    }

    /// Returns the request's participant that had the name of this keyspace.
    fn same_name_in(&self, key: &IdempotencyKey, space: KeyspaceId) -> Option<KeyspaceId> {
        let space = self.registry.keyspace_on_log(space)?;
        key.participants.iter().find(|(_, name)| *name == space.name).map(|(id, _)| *id)
    }
}
