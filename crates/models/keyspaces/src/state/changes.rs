//! Support for clients that wait for a change of a key or a prefix.
//!
//! The [undo log](super::versions) tells if something has changed before a client began to wait. For later
//! changes, the state lists the keys that it writes. Both may report a change that has not happened, but
//! neither misses one. A commit that is applied later than its version is listed when it is applied.

use super::values::Range;
use super::versions::EXAMINED_MAX;
use super::{GroupId, KeyspaceId, Keyspaces, Membership, Version, View, Visible};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::mem;
use synod_protocols::commit::{Bounds, Item, KeyOp};
use synod_protocols::{NodeId, wire_format};
use synod_replica::model::ModelError;

/// Size of a list of changed keys above which it is given up, in bytes.
const LIST_BYTES_MAX: usize = 1 << 20;
/// Size that each key counts in addition to its length, in bytes.
const KEY_OVERHEAD_BYTES: usize = 32;

/// Keys in order, each with its content. `None` stands for a deleted key.
pub type Entries = Vec<(Bytes, Option<Item>)>;

/// The keys that a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    /// The keyspace.
    pub space: KeyspaceId,
    /// The key, or the beginning of the keys.
    pub key: String,
    /// True if `key` is a prefix.
    pub is_prefix: bool,
    /// The version that the client has read.
    pub since: Version,
}

wire_format!(struct Watched { space, key, is_prefix, since });

impl Watched {
    fn condition(&self) -> KeyOp {
        let Watched { key, is_prefix, since, .. } = self.clone();
        KeyOp::Unchanged { key, is_prefix, bounds: Bounds::default(), since: since.0 }
    }
}

/// The keys that some log entries have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedKeys {
    keys: Vec<(KeyspaceId, String)>,
    bytes: u64,
    is_lost: bool,
}

wire_format!(struct ChangedKeys { keys, bytes, is_lost });

impl ChangedKeys {
    /// Returns the keys, or `None` if any key may have changed.
    pub fn keys(&self) -> Option<&[(KeyspaceId, String)]> {
        (!self.is_lost).then_some(&self.keys)
    }

    /// True if no key has changed.
    pub fn is_empty(&self) -> bool {
        self.keys().is_some_and(<[_]>::is_empty)
    }

    /// Returns the size that the list counts, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds the keys of later entries.
    pub fn extend(&mut self, later: &ChangedKeys) {
        match later.keys() {
            Some(keys) => keys.iter().for_each(|(space, key)| self.push(*space, key)),
            None => self.lose(),
        }
    }

    /// Records that any key may have changed.
    pub fn lose(&mut self) {
        *self = ChangedKeys { is_lost: true, ..ChangedKeys::default() };
    }

    pub(super) fn push(&mut self, space: KeyspaceId, key: &str) {
        self.bytes += (key.len() + KEY_OVERHEAD_BYTES) as u64;
        match self.is_lost || self.bytes > LIST_BYTES_MAX as u64 {
            true => self.lose(),
            false => self.keys.push((space, key.to_owned())),
        }
    }
}

impl Keyspaces {
    /// Returns the keys that have changed since the last call. After a move, a drop or a new state, those
    /// may be all keys.
    pub fn take_changed_keys(&mut self) -> ChangedKeys {
        mem::take(&mut self.changed_keys)
    }

    /// True if this group's part of the keys may have changed since the client's version. `examined` counts
    /// the work of all checks for one request, which is limited.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn may_have_changed(&self, watched: &Watched, examined: &mut usize) -> Result<bool, ModelError> {
        let Watched { space, since, .. } = *watched;
        let condition = watched.condition();
        // A read across groups can be ahead of this one. Otherwise the version is unknown here.
        let since = if self.is_divided(space) { since.min(self.version()) } else { since };
        Ok(self.predates_move(View::Stored, space, std::slice::from_ref(&condition))
            || self.check_unchanged(space, &condition, since, std::iter::empty(), examined)?.is_err())
    }

    /// Same as [`Keyspaces::visible_values`] for the keys that may have changed after `since`. Returns `None`
    /// if those are no longer known, or if too many keys of any kind have changed.
    pub(crate) fn visible_changes(
        &self,
        (own, at): (NodeId, Version),
        (space, since): (KeyspaceId, Version),
        (prefix, after): (&[u8], &[u8]),
        max: usize,
    ) -> Result<Option<Visible<Entries>>, ModelError> {
        if !self.has_version(since) || since < self.last_move_of(space) {
            return Ok(None);
        }
        let Some(mut keys) = self.changed_since(space, (prefix, after), since, EXAMINED_MAX)? else {
            return Ok(None);
        };
        // A commit is visible before it reaches the undo log.
        let range = Range { prefix, after, last: None };
        keys.extend(self.committed_changes(space, range, at)?.into_keys().map(Bytes::from));

        let mut found = Entries::new();
        let mut bytes = 0;
        for key in keys.into_iter().take(max) {
            let item = self.value_in(View::At(at), space, &key)?;
            bytes += key.len() + item.as_ref().map_or(0, |item| item.value.len());
            found.push((key, item));
            if bytes > super::LIST_BYTES_MAX && found.len() > 1 {
                break;
            }
        }
        Ok(Some(Visible { found, in_doubt: self.prepared.in_doubt((own, at), space, range) }))
    }

    /// Returns the other groups that own some of the keys.
    pub fn other_owners(&self, watched: &Watched) -> BTreeSet<GroupId> {
        let Some(Membership { own, layout, .. }) = self.division() else { return BTreeSet::new() };
        let ranges = layout.ranges_of(watched.space, &watched.condition());
        ranges.iter().map(|range| range.group).filter(|group| group != own).collect()
    }
}
