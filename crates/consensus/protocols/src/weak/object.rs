//! Convergent data types (CRDTs): last-writer-wins register, multi-value register, counter and set.
//!
//! Every object is a map from dots to cells. Replicas combine two versions with one function, [`merge`],
//! which also needs the causal context of each owner. A cell that is missing on the other side although that
//! side has seen it was replaced or removed there, and is dropped. A cell that the other side has not seen
//! stays. The result is then normalised according to its kind:
//!
//! | kind | cells | normal form |
//! |---|---|---|
//! | [`Kind::Register`] | the value, or a tombstone | only the highest timestamp: the last writer wins |
//! | [`Kind::Siblings`] | one for each write that was not replaced | all |
//! | [`Kind::Counter`] | one for each origin: the sum of all that it added | the latest of each origin |
//! | [`Kind::Set`] | one for each addition that was not removed | all |
//!
//! The function is commutative, associative and idempotent. So replicas that have seen the same updates have
//! the same state, in whatever order they saw them (Shapiro, Preguiça, Baquero and Zawirski, *Conflict-free
//! Replicated Data Types*, 2011).
//!
//! A removal from a set only removes the additions that it has seen. So an addition wins against a concurrent
//! removal, and neither sets nor siblings need tombstones (Bieniusa et al., *An Optimized Conflict-free
//! Replicated Set*, 2012). Only the deletion of a register leaves a **tombstone**, which must win against
//! older writes that are still in transit. [`super::roster`] defines when it may be removed.
//!
//! The same key can exist once for each kind. These objects are independent, so kinds cannot conflict.

use super::clock::{Stamp, WallTime};
use super::dots::{CausalContext, Dot, Origin};
use crate::wire::{DecodeError, Output, Reader, Wire};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use core::str::FromStr;
use litemap::LiteMap;

/// Data type of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Last-writer-wins register: one value.
    Register,
    /// Multi-value register: all concurrent values.
    Siblings,
    /// Counter.
    Counter,
    /// Set. An addition wins against a concurrent removal.
    Set,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 4] = [Kind::Register, Kind::Siblings, Kind::Counter, Kind::Set];
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Kind::Register => "register",
            Kind::Siblings => "siblings",
            Kind::Counter => "counter",
            Kind::Set => "set",
        })
    }
}

impl FromStr for Kind {
    type Err = UnknownKind;

    fn from_str(name: &str) -> Result<Kind, UnknownKind> {
        Kind::ALL.into_iter().find(|kind| kind.to_string() == name).ok_or_else(|| UnknownKind(name.into()))
    }
}

/// A name that is not that of a [`Kind`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownKind(String);

impl fmt::Display for UnknownKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Kind::ALL.map(|kind| kind.to_string()).join(", ");
        write!(f, "`{}` is not a kind: use one of {names}", self.0)
    }
}

impl core::error::Error for UnknownKind {}

/// Name of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    /// Its data type.
    pub kind: Kind,
    /// Its key.
    pub key: Bytes,
}

/// A part of an object, written by one update.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cell {
    /// Timestamp of the update.
    pub stamp: Stamp,
    /// The value.
    pub value: Value,
}

/// Contents of a cell.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Value {
    /// Marks a deleted register.
    Tombstone,
    /// Value of a register, a sibling, or an element of a set.
    Bytes {
        /// The value.
        bytes: Bytes,
    },
    /// Sum of everything that an origin has added to a counter.
    Sum {
        /// The sum, which wraps at the ends of 64 bits.
        units: i64,
    },
}

/// A version of an object: its cells by their dots.
pub type Object = LiteMap<Dot, Cell>;

/// A client's operation on one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets a register.
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Sets a register as if it had been written at an earlier time, so that all writes and deletions since
    /// then win. All writes of its update must be of this kind, and have the same time.
    Backdated {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The time.
        at: WallTime,
    },
    /// Deletes a register.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Replaces the siblings that the client has read by one value, or removes them. Other siblings stay.
    Replace {
        /// The key.
        key: Bytes,
        /// Dots of the siblings, as returned by the read.
        siblings: Vec<Dot>,
        /// The new value; `None` to remove the siblings.
        value: Option<Bytes>,
    },
    /// Adds to a counter.
    Add {
        /// The key.
        key: Bytes,
        /// Amount; negative to subtract.
        units: i64,
    },
    /// Adds an element to a set.
    Insert {
        /// Key of the set.
        key: Bytes,
        /// The element.
        element: Bytes,
    },
    /// Removes an element from a set.
    Remove {
        /// Key of the set.
        key: Bytes,
        /// The element.
        element: Bytes,
    },
}

impl Write {
    /// Name of the object.
    pub fn name(&self) -> Name {
        let (kind, key) = match self {
            Write::Put { key, .. } | Write::Backdated { key, .. } | Write::Delete { key } => {
                (Kind::Register, key)
            }
            Write::Replace { key, .. } => (Kind::Siblings, key),
            Write::Add { key, .. } => (Kind::Counter, key),
            Write::Insert { key, .. } | Write::Remove { key, .. } => (Kind::Set, key),
        };
        Name { kind, key: key.clone() }
    }

    /// Size of key and value in bytes.
    pub fn len(&self) -> usize {
        match self {
            Write::Put { key, value } | Write::Backdated { key, value, .. } => key.len() + value.len(),
            Write::Delete { key } | Write::Add { key, .. } => key.len(),
            Write::Replace { key, value, .. } => key.len() + value.as_ref().map_or(0, Bytes::len),
            Write::Insert { key, element } | Write::Remove { key, element } => key.len() + element.len(),
        }
    }

    /// True if key and value are empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Contents of an object, as returned by a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// Value of a register; `None` if it was never written, or was deleted.
    Value(Option<Bytes>),
    /// All siblings with their dots, for [`Write::Replace`].
    Siblings(Vec<(Dot, Bytes)>),
    /// Value of a counter, which wraps at the ends of 64 bits.
    Sum(i64),
    /// Elements of a set, each once, in ascending order.
    Elements(Vec<Bytes>),
}

impl Content {
    /// True if the object looks as if it was never written. Always false for counters.
    pub fn is_nothing(&self) -> bool {
        match self {
            Content::Value(value) => value.is_none(),
            Content::Siblings(siblings) => siblings.is_empty(),
            Content::Sum(_) => false,
            Content::Elements(elements) => elements.is_empty(),
        }
    }
}

/// Change of one object by an update: removes some cells and may add one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Delta {
    /// Name of the object.
    pub object: Name,
    /// Cells to remove.
    pub covers: Vec<Dot>,
    /// Contents of the new cell, whose dot is that of the update.
    pub value: Option<Value>,
}

/// Merges two versions of an object, each with its owner's causal context.
///
/// ```text
/// both have the cell                      it stays
/// one has it, the other has seen it       it was removed there, and is dropped
/// one has it, the other has not seen it   it stays
/// ```
pub fn merge(
    kind: Kind,
    one: &Object,
    seen_by_one: &CausalContext,
    other: &Object,
    seen_by_other: &CausalContext,
) -> Object {
    let stays = |(dot, _): &(&Dot, &Cell)| other.contains_key(*dot) || !seen_by_other.contains(**dot);
    let comes = |(dot, _): &(&Dot, &Cell)| !seen_by_one.contains(**dot);
    let cells = one.iter().filter(stays).chain(other.iter().filter(comes));
    let mut object: Object = cells.map(|(dot, cell)| (*dot, cell.clone())).collect();
    normalise(kind, &mut object);
    object
}

/// Reduces an object to the normal form of its kind.
pub(super) fn normalise(kind: Kind, object: &mut Object) {
    match kind {
        Kind::Siblings | Kind::Set => {}
        Kind::Register => {
            if let Some(last) = object.values().map(|cell| cell.stamp).max() {
                object.retain(|_, cell| cell.stamp == last);
            }
        }
        Kind::Counter => {
            // Dots are ordered by origin and then by count.
            let origins: Vec<Origin> = object.keys().map(|dot| dot.origin).collect();
            let mut next = origins.into_iter().skip(1);
            object.retain(|dot, _| next.next() != Some(dot.origin));
        }
    }
}

/// Returns the contents of an object as a client sees it.
pub(super) fn content(kind: Kind, object: Option<&Object>) -> Content {
    let cells = || object.into_iter().flatten();
    let values = || {
        cells().filter_map(|(dot, cell)| match &cell.value {
            Value::Bytes { bytes } => Some((*dot, bytes.clone())),
            Value::Tombstone | Value::Sum { .. } => None,
        })
    };
    match kind {
        Kind::Register => Content::Value(values().next().map(|(_, bytes)| bytes)),
        Kind::Siblings => Content::Siblings(values().collect()),
        Kind::Set => {
            let mut elements: Vec<Bytes> = values().map(|(_, bytes)| bytes).collect();
            elements.sort();
            elements.dedup();
            Content::Elements(elements)
        }
        Kind::Counter => Content::Sum(cells().fold(0, |sum, (_, cell)| match cell.value {
            Value::Sum { units } => sum.wrapping_add(units),
            Value::Tombstone | Value::Bytes { .. } => sum,
        })),
    }
}

crate::wire_format!(enum Kind { 1 => Register, 2 => Siblings, 3 => Counter, 4 => Set });

impl Wire for Value {
    fn encode(&self, out: &mut Output) {
        match self {
            Value::Tombstone => out.push(1),
            Value::Bytes { bytes } => {
                out.push(2);
                bytes.encode(out);
            }
            Value::Sum { units } => {
                out.push(3);
                units.encode(out);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Value, DecodeError> {
        match input.byte("value")? {
            1 => Ok(Value::Tombstone),
            2 => Ok(Value::Bytes { bytes: copied(input, "value")? }),
            3 => Ok(Value::Sum { units: i64::decode(input)? }),
            other => Err(DecodeError::Invalid { what: "value", value: u64::from(other) }),
        }
    }
}

impl Wire for Name {
    fn encode(&self, out: &mut Output) {
        self.kind.encode(out);
        self.key.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Name, DecodeError> {
        Ok(Name { kind: Kind::decode(input)?, key: copied(input, "key")? })
    }
}

/// Reads bytes into memory of their own. A shared slice would keep a whole receive buffer or log segment in
/// memory for as long as the object exists.
fn copied(input: &mut Reader, what: &'static str) -> Result<Bytes, DecodeError> {
    Ok(Bytes::copy_from_slice(&input.bytes(what)?))
}

crate::wire_format!(struct Cell { stamp, value });
crate::wire_format!(struct Delta { object, covers, value });
