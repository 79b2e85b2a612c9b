//! The keys that work on a keyspace locks.

use super::keyspace::{Bounds, KeyOp};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use core::ops::Bound;

/// The keys that some operations write, and the keys and prefixes that they only read.
///
/// Two footprints conflict if one writes a key that the other covers. A prefix also covers keys that do not
/// exist, which prevents phantoms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Footprint {
    writes: BTreeSet<String>,
    reads: BTreeSet<String>,
    prefixes: BTreeSet<(String, Bounds)>,
}

impl Footprint {
    /// Returns the footprint of these operations.
    pub fn of(ops: &[KeyOp]) -> Footprint {
        let mut footprint = Footprint::default();
        for op in ops {
            let key = op.key().into();
            match op {
                _ if op.writes() => footprint.writes.insert(key),
                _ if !op.is_prefix() => footprint.reads.insert(key),
                KeyOp::Unchanged { bounds, .. } => footprint.prefixes.insert((key, bounds.clone())),
                _ => footprint.prefixes.insert((key, Bounds::default())),
            };
        }
        footprint
    }

    /// Returns a key on which the footprints conflict.
    pub fn conflict<'a>(&'a self, other: &'a Footprint) -> Option<&'a str> {
        self.write_within(other).or_else(|| other.write_within(self))
    }

    /// Returns a key that this footprint writes, and that `other` covers.
    pub fn write_within<'a>(&'a self, other: &'a Footprint) -> Option<&'a str> {
        let with_prefix = |(prefix, bounds): &(String, Bounds)| {
            let after = bounds.after.as_str();
            let first = if after < prefix.as_str() {
                Bound::Included(prefix.as_str())
            } else {
                Bound::Excluded(after)
            };
            let mut from = self.writes.range::<str, _>((first, Bound::Unbounded));
            from.next().filter(|key| key.starts_with(prefix.as_str()) && bounds.contains(key))
        };
        let mut common =
            self.writes.intersection(&other.writes).chain(self.writes.intersection(&other.reads));
        common.next().or_else(|| other.prefixes.iter().find_map(with_prefix)).map(String::as_str)
    }

    /// Returns the keys that are written, in order.
    pub fn written_keys(&self) -> impl Iterator<Item = &str> {
        self.writes.iter().map(String::as_str)
    }

    /// Returns the keys that are read, in order.
    pub fn read_keys(&self) -> impl Iterator<Item = &str> {
        self.reads.iter().map(String::as_str)
    }

    /// Returns the prefixes that are read, in order and without their bounds.
    pub fn read_prefixes(&self) -> impl Iterator<Item = &str> {
        self.prefixes.iter().map(|(prefix, _)| prefix.as_str())
    }

    pub(super) fn add(&mut self, mut other: Footprint) {
        self.writes.append(&mut other.writes);
        self.reads.append(&mut other.reads);
        self.prefixes.append(&mut other.prefixes);
    }

    /// Returns the keys, and the prefixes with a `*` at their end.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        let prefixes = self.prefixes.iter().map(|(prefix, _)| format!("{prefix}*"));
        self.writes.union(&self.reads).cloned().chain(prefixes)
    }
}
