//! The objects of a replica, with a Merkle tree to find differences between replicas.
//!
//! Keys are distributed over [`LEAVES`] leaves of a two-level tree (Merkle 1987; as in Dynamo, section 4.7).
//! A leaf's digest is the sum over its cells, so that a write updates it without reading the others. The root
//! is the sum over the leaves. The digest of a cell covers its object and its dot, which determine its
//! contents.

use super::dots::{CausalContext, Dot};
use super::object::{Cell, Content, Delta, Kind, Name, Object, Value, content, merge, normalise};
use super::update::{Answer, Objects, Update};
use crate::fingerprint::Fingerprint;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::{Hash, Hasher};
use core::ops::Bound;
use litemap::LiteMap;

/// Number of leaves of the Merkle tree.
pub const LEAVES: usize = 256;
/// Estimated memory of a cell without its key and value, in bytes. It is the same on all platforms.
const CELL_BYTES: usize = 320;

/// The objects of a replica.
#[derive(Clone, Debug)]
pub struct Store {
    objects: BTreeMap<Name, Object>,
    memory_bytes: usize,
    leaves: Vec<u64>,
    tombstones: BTreeSet<(Dot, Name)>,
    /// Cells of missing updates that other updates have already replaced or removed. This occurs only at the
    /// eventual level, where an effect may arrive before its cause.
    covered: BTreeSet<(Dot, Name)>,
    covered_bytes: usize,
}

/// Changes of a merge, to be recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Removed cells.
    pub gone: Vec<(Name, Dot)>,
    /// Added cells.
    pub new: Vec<(Name, Dot, Cell)>,
    /// Cells of missing updates that are already replaced, as learned from the other replica.
    pub covered: Vec<(Dot, Name)>,
}

impl Default for Store {
    fn default() -> Store {
        Store {
            objects: BTreeMap::new(),
            memory_bytes: 0,
            leaves: vec![0; LEAVES],
            tombstones: BTreeSet::new(),
            covered: BTreeSet::new(),
            covered_bytes: 0,
        }
    }
}

impl Store {
    /// Returns the contents of an object as a client sees it.
    pub fn read(&self, name: &Name) -> Content {
        content(name.kind, self.objects.get(name))
    }

    /// All objects that have cells, tombstones included.
    pub fn objects(&self) -> impl Iterator<Item = (&Name, &Object)> {
        self.objects.iter()
    }

    /// Returns the non-empty objects whose keys begin with `prefix` and that come after `after`, ordered by
    /// kind and key.
    pub fn shown<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a Name>,
    ) -> impl Iterator<Item = (&'a Name, Content)> {
        let of_kind = move |kind: Kind| {
            let first = Name { kind, key: Bytes::copy_from_slice(prefix) };
            let from = match after {
                Some(after) if *after >= first => Bound::Excluded(after.clone()),
                _ => Bound::Included(first),
            };
            let follows = move |name: &Name| name.kind == kind && name.key.starts_with(prefix);
            self.objects.range((from, Bound::Unbounded)).take_while(move |(name, _)| follows(name))
        };
        let found = Kind::ALL.into_iter().flat_map(of_kind);
        found
            .map(|(name, object)| (name, content(name.kind, Some(object))))
            .filter(|(_, content)| !content.is_nothing())
    }

    /// Estimated memory of all objects, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns [`Store::memory_bytes`] as it would be after these changes, one for each object.
    ///
    /// Existing counters are left out. They need a new cell after each restart, and cannot be deleted.
    pub(super) fn memory_bytes_after(&self, deltas: &[Delta]) -> usize {
        let mut bytes = self.memory_bytes;
        for Delta { object: name, covers, value } in deltas {
            if name.kind == Kind::Counter && self.objects.contains_key(name) {
                continue;
            }
            let covered = covers.iter().filter_map(|dot| self.objects.get(name)?.get(dot));
            bytes -= covered.map(|cell| cell_bytes(name, &cell.value)).sum::<usize>();
            bytes += value.as_ref().map_or(0, |value| cell_bytes(name, value));
        }
        bytes
    }

    /// Estimated memory for the replaced cells of missing updates, in bytes.
    pub(super) fn covered_bytes(&self) -> usize {
        self.covered_bytes
    }

    /// Number of tombstones of deleted registers.
    pub fn tombstones(&self) -> usize {
        self.tombstones.len()
    }

    /// Digest of the whole store. It is equal on replicas with the same cells and the same replaced cells of
    /// missing updates.
    pub fn root(&self) -> u64 {
        let covered = self.covered.iter().map(|(dot, name)| digest(name, *dot).rotate_left(1));
        self.leaves.iter().copied().chain(covered).fold(0, u64::wrapping_add)
    }

    pub(super) fn leaves(&self) -> &[u64] {
        &self.leaves
    }

    pub(super) fn object(&self, name: &Name) -> Option<&Object> {
        self.objects.get(name)
    }

    /// Applies a new update. `seen` is the context before it.
    pub(super) fn apply(&mut self, update: &Update, seen: &CausalContext) {
        for delta in &update.deltas {
            for dot in &delta.covers {
                self.remove(&delta.object, *dot);
                if !seen.contains(*dot) && self.covered.insert((*dot, delta.object.clone())) {
                    self.covered_bytes += covered_bytes(&delta.object);
                }
            }
            if self.covered.remove(&(update.dot, delta.object.clone())) {
                self.covered_bytes -= covered_bytes(&delta.object);
            } else if let Some(value) = &delta.value {
                let cell = Cell { stamp: update.stamp, value: value.clone() };
                self.insert(&delta.object, update.dot, cell);
                self.normalise(&delta.object);
            }
        }
    }

    /// Creates a store from its objects and the replaced cells of missing updates.
    pub(super) fn restore(objects: Objects, covered: Vec<(Dot, Name)>) -> Store {
        let mut store = Store { covered: covered.into_iter().collect(), ..Store::default() };
        store.count_covered();
        for (name, cells) in objects {
            cells.into_iter().for_each(|(dot, cell)| store.insert(&name, dot, cell));
        }
        store
    }

    pub(super) fn covered(&self) -> impl Iterator<Item = &(Dot, Name)> {
        self.covered.iter()
    }

    /// Returns the objects in these leaves.
    pub(super) fn of_leaves(&self, wanted: &[u64]) -> impl Iterator<Item = (&Name, &Object)> {
        let wanted = flags(wanted);
        self.objects.iter().filter(move |(name, _)| wanted[leaf(name) as usize])
    }

    /// Computes the changes of a merge with another replica.
    ///
    /// `theirs` contains all its objects in the leaves of `answer`. In the other leaves it had the same cells
    /// as this store before the updates in `since`.
    pub(super) fn merge(
        &self,
        seen: &CausalContext,
        answer: &Answer,
        theirs: &LiteMap<Name, Object>,
        since: &CausalContext,
    ) -> Changes {
        let leaves = flags(&answer.leaves);
        let mut changes = Changes::default();
        let nothing = Object::new();
        let names = self.objects.keys().chain(theirs.keys());
        let mut names: Vec<&Name> = names.filter(|name| leaves[leaf(name) as usize]).collect();
        names.sort();
        names.dedup();
        for name in names {
            let own = self.objects.get(name).unwrap_or(&nothing);
            let merged = merge(name.kind, own, seen, theirs.get(name).unwrap_or(&nothing), &answer.seen);
            let gone = own.keys().filter(|dot| !merged.contains_key(*dot));
            changes.gone.extend(gone.map(|dot| (name.clone(), *dot)));
            let is_covered = |dot: &Dot| self.covered.contains(&(*dot, name.clone()));
            let new = merged.iter().filter(|(dot, _)| !own.contains_key(*dot) && !is_covered(dot));
            changes.new.extend(new.map(|(dot, cell)| (name.clone(), *dot, cell.clone())));
        }
        // If an update has reached another leaf since then, and the sender had seen it, the sender has
        // already replaced it.
        for (name, object) in self.objects.iter().filter(|(name, _)| !leaves[leaf(name) as usize]) {
            let replaced = object.keys().filter(|dot| since.contains(**dot) && answer.seen.contains(**dot));
            changes.gone.extend(replaced.map(|dot| (name.clone(), *dot)));
        }
        for (dot, name) in &answer.covered {
            match seen.contains(*dot) {
                true => changes.gone.push((name.clone(), *dot)),
                false => changes.covered.push((*dot, name.clone())),
            }
        }
        changes
    }

    /// Applies the changes of a merge. `seen` is the context after it.
    pub(super) fn change(&mut self, changes: &Changes, seen: &CausalContext) {
        changes.gone.iter().for_each(|(name, dot)| self.remove(name, *dot));
        changes.new.iter().for_each(|(name, dot, cell)| self.insert(name, *dot, cell.clone()));
        self.covered.extend(changes.covered.iter().cloned());
        self.covered.retain(|(dot, _)| !seen.contains(*dot));
        self.count_covered();
    }

    fn count_covered(&mut self) {
        self.covered_bytes = self.covered.iter().map(|(_, name)| covered_bytes(name)).sum();
    }

    /// Removes the stable tombstones, and returns their number.
    pub(super) fn purge_tombstones(&mut self, stable: &CausalContext) -> usize {
        let dots: Vec<(Dot, Name)> =
            self.tombstones.iter().filter(|(dot, _)| stable.contains(*dot)).cloned().collect();
        dots.iter().for_each(|(dot, name)| self.remove(name, *dot));
        dots.len()
    }

    fn insert(&mut self, name: &Name, dot: Dot, cell: Cell) {
        if matches!(cell.value, Value::Tombstone) {
            self.tombstones.insert((dot, name.clone()));
        }
        let leaf = &mut self.leaves[leaf(name) as usize];
        self.memory_bytes += cell_bytes(name, &cell.value);
        // Most objects have one cell.
        let object = self.objects.entry(name.clone()).or_insert_with(|| Object::with_capacity(1));
        match object.insert(dot, cell) {
            Some(replaced) => self.memory_bytes -= cell_bytes(name, &replaced.value),
            None => *leaf = leaf.wrapping_add(digest(name, dot)),
        }
    }

    fn remove(&mut self, name: &Name, dot: Dot) {
        let Some(object) = self.objects.get_mut(name) else { return };
        let Some(cell) = object.remove(&dot) else { return };
        self.memory_bytes -= cell_bytes(name, &cell.value);
        if object.is_empty() {
            self.objects.remove(name);
        } else {
            shrink(object);
        }
        if matches!(cell.value, Value::Tombstone) {
            self.tombstones.remove(&(dot, name.clone()));
        }
        let leaf = &mut self.leaves[leaf(name) as usize];
        *leaf = leaf.wrapping_sub(digest(name, dot));
    }

    fn normalise(&mut self, name: &Name) {
        if !matches!(name.kind, Kind::Register | Kind::Counter) {
            return;
        }
        let Some(object) = self.objects.get(name).filter(|object| object.len() > 1) else { return };
        let mut wanted = object.clone();
        normalise(name.kind, &mut wanted);
        let gone: Vec<Dot> = object.keys().filter(|dot| !wanted.contains_key(*dot)).copied().collect();
        gone.into_iter().for_each(|dot| self.remove(name, dot));
    }
}

/// Returns the estimated memory of a cell. Each counts its key, as the record of a merge does.
fn cell_bytes(name: &Name, value: &Value) -> usize {
    let value_bytes = match value {
        Value::Bytes { bytes } => bytes.len(),
        Value::Tombstone | Value::Sum { .. } => 0,
    };
    CELL_BYTES + name.key.len() + value_bytes
}

/// Returns the estimated memory for a replaced cell of a missing update.
pub(super) fn covered_bytes(name: &Name) -> usize {
    cell_bytes(name, &Value::Tombstone)
}

/// Frees the room of removed cells, so that the estimate of the remaining ones covers the object.
fn shrink(object: &mut Object) {
    let mut cells = core::mem::take(object).into_tuple_vec();
    if cells.capacity() >= 3 * cells.len() {
        cells.shrink_to_fit();
    }
    *object = Object::from_sorted_store_unchecked(cells);
}

/// Returns, for each leaf, true if it is one of `leaves`.
fn flags(leaves: &[u64]) -> Vec<bool> {
    (0..LEAVES as u64).map(|leaf| leaves.contains(&leaf)).collect()
}

/// Returns the leaf of an object.
fn leaf(name: &Name) -> u64 {
    let mut digest = Fingerprint::new();
    name.hash(&mut digest);
    digest.finish() % LEAVES as u64
}

fn digest(name: &Name, dot: Dot) -> u64 {
    let mut digest = Fingerprint::new();
    (name, dot).hash(&mut digest);
    digest.finish()
}

#[cfg(test)]
mod tests {
    use super::super::{Origin, Stamp, WallTime};
    use super::*;
    use crate::types::{Incarnation, NodeId};

    #[test]
    fn removed_cells_free_their_memory() {
        let origin = Origin { node: NodeId(1), since: Incarnation(1) };
        let stamp = Stamp { wall: WallTime(0), logical: 0, origin };
        let cell = Cell { stamp, value: Value::Bytes { bytes: "v".into() } };
        let mut store = Store::default();
        let name = Name { kind: Kind::Siblings, key: "k".into() };
        (1..=100).for_each(|count| store.insert(&name, Dot { origin, count }, cell.clone()));
        (2..=100).for_each(|count| store.remove(&name, Dot { origin, count }));
        assert_eq!(store.memory_bytes(), CELL_BYTES + 2);
        assert!(store.objects.remove(&name).expect("one cell is left").into_tuple_vec().capacity() < 3);
    }
}
