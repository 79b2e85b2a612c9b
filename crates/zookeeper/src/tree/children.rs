//! A cache of the names of children.
//!
//! Locks and queues create, list and delete children all the time. A scan of the map would pass every
//! recently deleted one. Writes keep the cache current, and never read it.

use crate::path;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum memory of the cache, in bytes. It is emptied at this size.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Approximate memory of a name besides its text, in bytes.
const NAME_BYTES: usize = 48;
/// Approximate memory of a list besides its path and its names, in bytes.
const LIST_BYTES: usize = 400;

#[derive(Debug, Default)]
pub(super) struct ChildCache {
    lists: BTreeMap<String, BTreeSet<String>>,
    bytes: usize,
}

impl ChildCache {
    pub(super) fn get(&self, parent: &str) -> Option<Vec<String>> {
        Some(self.lists.get(parent)?.iter().cloned().collect())
    }

    /// Adds a list, unless it would displace most others.
    pub(super) fn insert(&mut self, parent: &str, names: &[String]) {
        let bytes = list_bytes(parent, names);
        if bytes <= CACHE_BYTES_MAX / 2 {
            self.lists.insert(parent.to_owned(), names.iter().cloned().collect());
            self.grow(bytes);
        }
    }

    pub(super) fn on_created(&mut self, path: &str) {
        if let Some((parent, name)) = path::split(path)
            && self.lists.get_mut(parent).is_some_and(|names| names.insert(name.to_owned()))
        {
            self.grow(NAME_BYTES + name.len());
        }
    }

    pub(super) fn on_deleted(&mut self, path: &str) {
        self.bytes -= self.lists.remove(path).map_or(0, |names| list_bytes(path, &names));
        if let Some((parent, name)) = path::split(path)
            && self.lists.get_mut(parent).is_some_and(|names| names.remove(name))
        {
            self.bytes -= NAME_BYTES + name.len();
        }
    }

    fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes > CACHE_BYTES_MAX {
            *self = ChildCache::default();
        }
    }
}

fn list_bytes<'a>(parent: &str, names: impl IntoIterator<Item = &'a String>) -> usize {
    LIST_BYTES + parent.len() + names.into_iter().map(|name| NAME_BYTES + name.len()).sum::<usize>()
}
