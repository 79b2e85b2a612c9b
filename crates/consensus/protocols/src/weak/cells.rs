//! The stored form of an object.
//!
//! Most objects have one cell, for which a sorted vector is smallest. A set may have hundreds of thousands,
//! so beyond [`FEW_MAX`] they move into trees, where a change takes logarithmic time.

use super::dots::{Dot, Origin};
use super::object::{Cell, Delta, Object, Value, Write};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;

/// Maximum number of cells in a vector. They return to one at half of this.
const FEW_MAX: usize = 32;

/// The cells of an object, in the order of their dots.
#[derive(Clone, Debug)]
pub(super) enum Cells {
    Few(Object),
    Many(Box<Trees>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Trees {
    cells: BTreeMap<Dot, Cell>,
    by_value: BTreeSet<(Bytes, Dot)>,
}

impl Cells {
    /// Creates an object with room for one cell.
    pub(super) fn new() -> Cells {
        Cells::Few(Object::with_capacity(1))
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Cells::Few(few) => few.len(),
            Cells::Many(trees) => trees.cells.len(),
        }
    }

    pub(super) fn get(&self, dot: &Dot) -> Option<&Cell> {
        match self {
            Cells::Few(few) => few.get(dot),
            Cells::Many(trees) => trees.cells.get(dot),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Dot, &Cell)> {
        let (few, many) = match self {
            Cells::Few(few) => (Some(few), None),
            Cells::Many(trees) => (None, Some(&trees.cells)),
        };
        few.into_iter().flatten().chain(many.into_iter().flatten())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Dot> {
        self.iter().map(|(dot, _)| dot)
    }

    /// True if there are only tombstones.
    pub(super) fn is_deleted(&self) -> bool {
        self.iter().all(|(_, cell)| cell.value == Value::Tombstone)
    }

    /// Returns a copy that shares the values, and has no spare capacity.
    pub(super) fn to_vec(&self) -> Vec<(Dot, Cell)> {
        let mut cells = Vec::with_capacity(self.len());
        cells.extend(self.iter().map(|(dot, cell)| (*dot, cell.clone())));
        cells
    }

    pub(super) fn to_object(&self) -> Cow<'_, Object> {
        match self {
            Cells::Few(few) => Cow::Borrowed(few),
            Cells::Many(_) => Cow::Owned(Object::from_sorted_store_unchecked(self.to_vec())),
        }
    }

    /// Adds a cell, and returns the one that had this dot.
    pub(super) fn insert(&mut self, dot: Dot, cell: Cell) -> Option<Cell> {
        match self {
            Cells::Few(few) if few.len() < FEW_MAX => few.insert(dot, cell),
            Cells::Few(few) => {
                let few = core::mem::take(few);
                *self = Cells::Many(Box::default());
                few.into_iter().for_each(|(dot, cell)| drop(self.insert(dot, cell)));
                self.insert(dot, cell)
            }
            Cells::Many(trees) => {
                let replaced = trees.remove(&dot);
                trees.by_value.extend(bytes_of(&cell).map(|bytes| (bytes.clone(), dot)));
                trees.cells.insert(dot, cell);
                replaced
            }
        }
    }

    /// Removes a cell and frees its room, so that the estimate of the remaining ones covers the object.
    pub(super) fn remove(&mut self, dot: &Dot) -> Option<Cell> {
        match self {
            Cells::Few(few) => {
                let cell = few.remove(dot)?;
                let mut cells = core::mem::take(few).into_tuple_vec();
                if cells.capacity() >= 3 * cells.len().max(1) {
                    cells.shrink_to_fit();
                }
                *few = Object::from_sorted_store_unchecked(cells);
                Some(cell)
            }
            Cells::Many(trees) => {
                let cell = trees.remove(dot)?;
                if trees.cells.len() <= FEW_MAX / 2 {
                    *self = Cells::Few(self.to_object().into_owned());
                }
                Some(cell)
            }
        }
    }

    /// Returns the dots of the cells with this value, in ascending order.
    fn holding(&self, element: &Bytes) -> Vec<Dot> {
        match self {
            Cells::Few(few) => {
                few.iter().filter(|(_, cell)| bytes_of(cell) == Some(element)).map(|(dot, _)| *dot).collect()
            }
            Cells::Many(trees) => {
                let first = (element.clone(), Dot { origin: Origin::default(), count: 0 });
                let equal = trees.by_value.range(first..).take_while(|(value, _)| value == element);
                equal.map(|(_, dot)| *dot).collect()
            }
        }
    }
}

impl Trees {
    fn remove(&mut self, dot: &Dot) -> Option<Cell> {
        let cell = self.cells.remove(dot)?;
        if let Some(bytes) = bytes_of(&cell) {
            self.by_value.remove(&(bytes.clone(), *dot));
        }
        Some(cell)
    }
}

/// Computes the change that `write` makes to `object`, the version on this replica.
///
/// Its key and value are copies, because a slice would keep the whole request in memory.
pub(super) fn delta(write: &Write, object: Option<&Cells>, own: Origin) -> Delta {
    let nothing = Cells::Few(Object::new());
    let cells = object.unwrap_or(&nothing);
    let bytes = |bytes: &Bytes| Value::Bytes { bytes: Bytes::copy_from_slice(bytes) };
    let (covers, value) = match write {
        Write::Put { value, .. } | Write::Backdated { value, .. } => {
            (cells.keys().copied().collect(), Some(bytes(value)))
        }
        Write::Delete { .. } => (cells.keys().copied().collect(), Some(Value::Tombstone)),
        Write::Replace { siblings, value, .. } => {
            // Only existing siblings, each once: a client must not declare other updates as seen.
            let existing: BTreeSet<&Dot> = siblings.iter().filter(|dot| cells.get(dot).is_some()).collect();
            (existing.into_iter().copied().collect(), value.as_ref().map(bytes))
        }
        Write::Add { units, .. } => {
            let mine = cells.iter().filter(|(dot, _)| dot.origin == own).last();
            let sum = match mine {
                Some((_, Cell { value: Value::Sum { units: sum }, .. })) => *sum,
                _ => 0,
            };
            let units = sum.wrapping_add(*units);
            (mine.map(|(dot, _)| *dot).into_iter().collect(), Some(Value::Sum { units }))
        }
        Write::Insert { element, .. } => (cells.holding(element), Some(bytes(element))),
        Write::Remove { element, .. } => (cells.holding(element), None),
    };
    let mut object = write.name();
    object.key = Bytes::copy_from_slice(&object.key);
    Delta { object, covers, value }
}

fn bytes_of(cell: &Cell) -> Option<&Bytes> {
    match &cell.value {
        Value::Bytes { bytes } => Some(bytes),
        Value::Tombstone | Value::Sum { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Stamp, WallTime};
    use super::*;
    use crate::rng::Rng;

    fn dot(count: u64) -> Dot {
        Dot { origin: Origin::default(), count }
    }

    fn cell(byte: u8) -> Cell {
        let stamp = Stamp { wall: WallTime(0), logical: 0, origin: Origin::default() };
        Cell { stamp, value: Value::Bytes { bytes: alloc::vec![byte].into() } }
    }

    #[test]
    fn both_forms_have_the_same_cells() {
        let mut rng = Rng::new(1);
        let mut cells = Cells::new();
        let mut expected = Object::new();
        for step in 0..4_000 {
            let dot = dot(rng.below(100));
            let byte = rng.below(10) as u8;
            // Phases of growth and of removal cross both thresholds.
            match step / 500 % 2 {
                0 => assert_eq!(cells.insert(dot, cell(byte)), expected.insert(dot, cell(byte))),
                _ => assert_eq!(cells.remove(&dot), expected.remove(&dot)),
            }
            assert_eq!(*cells.to_object(), expected);
            let element = alloc::vec![byte].into();
            assert_eq!(cells.holding(&element), Cells::Few(expected.clone()).holding(&element));
        }
    }

    #[test]
    fn removed_cells_free_their_memory() {
        let mut cells = Cells::new();
        (1..=100).for_each(|count| drop(cells.insert(dot(count), cell(0))));
        (2..=100).for_each(|count| drop(cells.remove(&dot(count))));
        let Cells::Few(few) = cells else { panic!("one cell needs no tree") };
        assert!(few.into_tuple_vec().capacity() < 3);
    }
}
