//! The objects of a replica, with a Merkle tree to find differences between replicas.
//!
//! Keys are distributed over [`LEAVES`] leaves of a two-level tree (Merkle 1987; as in Dynamo, section 4.7).
//! A leaf's digest is the sum over its cells, so that a write updates it without reading the others. The root
//! is the sum over the leaves. The digest of a cell covers its object and its dot, which determine its
//! contents.

use super::cells::Cells;
use super::dots::{CausalContext, Dot};
use super::object::{Cell, Content, Delta, Kind, Name, Object, Value, content, merge, normalise};
use super::update::{Answer, Objects, Update};
use crate::fingerprint::Fingerprint;
use alloc::borrow::Cow;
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
    objects: BTreeMap<Name, Cells>,
    /// The objects that have only tombstones. They are apart, so that lists do not pass them.
    deleted: BTreeMap<Name, Cells>,
    memory_bytes: usize,
    leaves: Vec<u64>,
    tombstones: BTreeSet<(Dot, Name)>,
    /// Cells of missing updates that other updates have already replaced or removed. This occurs only at the
    /// eventual level, where an effect may arrive before its cause.
    covered: BTreeSet<(Dot, Name)>,
    covered_bytes: usize,
    covered_digest: u64,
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

impl Changes {
    /// Estimated memory of the changed cells in bytes, without the values of removed ones.
    pub fn memory_bytes(&self) -> usize {
        let new = self.new.iter().map(|(name, _, cell)| cell_bytes(name, &cell.value));
        new.chain(self.gone.iter().map(|(name, _)| covered_bytes(name))).sum()
    }
}

impl Default for Store {
    fn default() -> Store {
        Store {
            objects: BTreeMap::new(),
            deleted: BTreeMap::new(),
            memory_bytes: 0,
            leaves: vec![0; LEAVES],
            tombstones: BTreeSet::new(),
            covered: BTreeSet::new(),
            covered_bytes: 0,
            covered_digest: 0,
        }
    }
}

impl Store {
    /// Returns the contents of an object as a client sees it.
    pub fn read(&self, name: &Name) -> Content {
        content(name.kind, self.objects.get(name).map(Cells::to_object).as_deref())
    }

    /// Number of objects, including deleted ones that still have a tombstone.
    pub fn object_count(&self) -> usize {
        self.objects.len() + self.deleted.len()
    }

    /// Returns the names of the non-empty objects whose keys begin with `prefix` and that come after `after`,
    /// ordered by kind and key.
    pub fn shown<'a>(&'a self, prefix: &'a [u8], after: Option<&'a Name>) -> impl Iterator<Item = &'a Name> {
        let of_kind = move |kind: Kind| {
            let first = Name { kind, key: Bytes::copy_from_slice(prefix) };
            let from = match after {
                Some(after) if *after >= first => Bound::Excluded(after.clone()),
                _ => Bound::Included(first),
            };
            let follows = move |name: &Name| name.kind == kind && name.key.starts_with(prefix);
            self.objects.range((from, Bound::Unbounded)).take_while(move |(name, _)| follows(name))
        };
        Kind::ALL.into_iter().flat_map(of_kind).map(|(name, _)| name)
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
            let covered = covers.iter().filter_map(|dot| self.object(name)?.get(dot));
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
        self.leaves.iter().copied().fold(self.covered_digest, u64::wrapping_add)
    }

    pub(super) fn leaves(&self) -> &[u64] {
        &self.leaves
    }

    pub(super) fn object(&self, name: &Name) -> Option<&Cells> {
        self.objects.get(name).or_else(|| self.deleted.get(name))
    }

    /// All objects in the order of their names, including deleted ones.
    pub(super) fn objects(&self) -> impl Iterator<Item = (&Name, &Cells)> {
        let mut objects = self.objects.iter().peekable();
        let mut deleted = self.deleted.iter().peekable();
        core::iter::from_fn(move || {
            let next = objects.peek().map(|(name, _)| *name);
            deleted.next_if(|(name, _)| next.is_none_or(|next| *name < next)).or_else(|| objects.next())
        })
    }

    /// Applies a new update. `seen` is the context before it.
    pub(super) fn apply(&mut self, update: &Update, seen: &CausalContext) {
        for delta in &update.deltas {
            for dot in &delta.covers {
                self.remove(&delta.object, *dot);
                if !seen.contains(*dot) {
                    self.cover(&delta.object, *dot);
                }
            }
            let is_replaced = self.uncover(&delta.object, update.dot);
            if !is_replaced && let Some(value) = &delta.value {
                let cell = Cell { stamp: update.stamp, value: value.clone() };
                self.insert(&delta.object, update.dot, cell);
                self.normalise(&delta.object);
            }
        }
    }

    /// Creates a store from its objects and the replaced cells of missing updates.
    pub(super) fn restore(objects: Objects, covered: Vec<(Dot, Name)>) -> Store {
        let mut store = Store::default();
        covered.into_iter().for_each(|(dot, name)| store.cover(&name, dot));
        for (name, cells) in objects {
            cells.into_iter().for_each(|(dot, cell)| store.insert(&name, dot, cell));
        }
        store
    }

    pub(super) fn covered(&self) -> impl Iterator<Item = &(Dot, Name)> {
        self.covered.iter()
    }

    /// Returns the objects in these leaves.
    pub(super) fn of_leaves(&self, wanted: &[u64]) -> impl Iterator<Item = (&Name, &Cells)> {
        let wanted = flags(wanted);
        self.objects().filter(move |(name, _)| wanted[leaf(name) as usize])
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
        let names = self.objects().map(|(name, _)| name).chain(theirs.keys());
        let mut names: Vec<&Name> = names.filter(|name| leaves[leaf(name) as usize]).collect();
        names.sort();
        names.dedup();
        for name in names {
            let own = self.object(name).map_or(Cow::Borrowed(&nothing), Cells::to_object);
            let merged = merge(name.kind, &own, seen, theirs.get(name).unwrap_or(&nothing), &answer.seen);
            let gone = own.keys().filter(|dot| !merged.contains_key(*dot));
            changes.gone.extend(gone.map(|dot| (name.clone(), *dot)));
            let is_covered = |dot: &Dot| self.covered.contains(&(*dot, name.clone()));
            let new = merged.iter().filter(|(dot, _)| !own.contains_key(*dot) && !is_covered(dot));
            changes.new.extend(new.map(|(dot, cell)| (name.clone(), *dot, cell.clone())));
        }
        // If an update has reached another leaf since then, and the sender had seen it, the sender has
        // already replaced it.
        for (name, object) in self.objects().filter(|(name, _)| !leaves[leaf(name) as usize]) {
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
        changes.covered.iter().for_each(|(dot, name)| self.cover(name, *dot));
        for (dot, name) in within(&self.covered, seen) {
            self.uncover(&name, dot);
        }
    }

    /// Removes the stable tombstones, without visiting the others.
    pub(super) fn purge_tombstones(&mut self, stable: &CausalContext) {
        for (dot, name) in within(&self.tombstones, stable) {
            self.remove(&name, dot);
        }
    }

    /// Remembers that a cell of a missing update is already replaced.
    fn cover(&mut self, name: &Name, dot: Dot) {
        if self.covered.insert((dot, name.clone())) {
            self.covered_bytes += covered_bytes(name);
            self.covered_digest = self.covered_digest.wrapping_add(digest(name, dot).rotate_left(1));
        }
    }

    /// Forgets such a cell. Returns false if it was not replaced.
    fn uncover(&mut self, name: &Name, dot: Dot) -> bool {
        let was_covered = self.covered.remove(&(dot, name.clone()));
        if was_covered {
            self.covered_bytes -= covered_bytes(name);
            self.covered_digest = self.covered_digest.wrapping_sub(digest(name, dot).rotate_left(1));
        }
        was_covered
    }

    fn insert(&mut self, name: &Name, dot: Dot, cell: Cell) {
        let is_tombstone = cell.value == Value::Tombstone;
        self.memory_bytes += cell_bytes(name, &cell.value);
        let (name, mut cells) = self.take(name).unwrap_or_else(|| (name.clone(), Cells::new()));
        let leaf = &mut self.leaves[leaf(&name) as usize];
        match cells.insert(dot, cell) {
            Some(replaced) => self.memory_bytes -= cell_bytes(&name, &replaced.value),
            None => *leaf = leaf.wrapping_add(digest(&name, dot)),
        }
        if is_tombstone {
            self.tombstones.insert((dot, name.clone()));
        }
        self.put_back(name, cells);
    }

    fn remove(&mut self, name: &Name, dot: Dot) {
        let Some((own_name, mut cells)) = self.take(name) else { return };
        let removed = cells.remove(&dot);
        self.put_back(own_name, cells);
        let Some(cell) = removed else { return };

        self.memory_bytes -= cell_bytes(name, &cell.value);
        if cell.value == Value::Tombstone {
            self.tombstones.remove(&(dot, name.clone()));
        }
        let leaf = &mut self.leaves[leaf(name) as usize];
        *leaf = leaf.wrapping_sub(digest(name, dot));
    }

    /// Takes an object out for a change, after which it may belong to the other map.
    fn take(&mut self, name: &Name) -> Option<(Name, Cells)> {
        self.objects.remove_entry(name).or_else(|| self.deleted.remove_entry(name))
    }

    fn put_back(&mut self, name: Name, cells: Cells) {
        if cells.len() > 0 {
            let map = if cells.is_deleted() { &mut self.deleted } else { &mut self.objects };
            map.insert(name, cells);
        }
    }

    fn normalise(&mut self, name: &Name) {
        if !matches!(name.kind, Kind::Register | Kind::Counter) {
            return;
        }
        let Some(cells) = self.object(name).filter(|cells| cells.len() > 1) else { return };
        let mut wanted = cells.to_object().into_owned();
        normalise(name.kind, &mut wanted);
        let gone: Vec<Dot> = cells.keys().filter(|dot| !wanted.contains_key(*dot)).copied().collect();
        gone.into_iter().for_each(|dot| self.remove(name, dot));
    }
}

/// Returns the cells whose dots are in `context`.
fn within(cells: &BTreeSet<(Dot, Name)>, context: &CausalContext) -> Vec<(Dot, Name)> {
    let of_range = |(first, last): (Dot, Dot)| {
        let lowest = Name { kind: Kind::ALL[0], key: Bytes::new() };
        cells.range((first, lowest)..).take_while(move |(dot, _)| *dot <= last)
    };
    context.ranges().flat_map(of_range).cloned().collect()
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
