//! Support for clients that wait for a change of a key or a prefix.
//!
//! The [undo log](super::versions) tells if something has changed before a client began to wait. For later
//! changes, the state lists the keys that it writes. Both may report a change that has not happened, but
//! neither misses one. A commit that is applied later than its version is listed when it is applied.

use super::{GroupId, KeyspaceId, Keyspaces, Membership, Version, View};
use std::collections::BTreeSet;
use std::mem;
use synod_protocols::commit::{Bounds, KeyOp};
use synod_protocols::wire_format;
use synod_replica::model::ModelError;

/// Size of a list of changed keys above which it is given up, in bytes.
const LIST_BYTES_MAX: usize = 1 << 20;
/// Size that each key counts in addition to its length, in bytes.
const KEY_OVERHEAD_BYTES: usize = 32;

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

    /// Returns the other groups that own some of the keys.
    pub fn other_owners(&self, watched: &Watched) -> BTreeSet<GroupId> {
        let Some(Membership { own, layout, .. }) = self.division() else { return BTreeSet::new() };
        let ranges = layout.ranges_of(watched.space, &watched.condition());
        ranges.iter().map(|range| range.group).filter(|group| group != own).collect()
    }
}
