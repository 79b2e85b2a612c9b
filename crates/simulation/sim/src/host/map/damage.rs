//! Unreadable pairs of a simulated state.

use bytes::Bytes;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::ControlFlow;
use synod_etcd::StoredChange;
use synod_protocols::Rng;
use synod_replica::map::{MemoryMap, OrderedMap};

/// Number of pairs that one fault damages.
const PAIRS_PER_FAULT: usize = 3;

/// Error of a read that needs a damaged pair.
#[derive(Debug, PartialEq)]
pub(crate) struct Unreadable;

/// The pairs with a wrong checksum.
#[derive(Clone, Debug)]
pub(crate) enum BadPairs {
    Keys(BTreeSet<Bytes>),
    All,
}

/// Fails the reads of bad pairs, and remembers that for one incarnation.
#[derive(Debug, Default)]
pub(super) struct Detector {
    has_detected: Cell<bool>,
    pub(super) is_off: bool,
}

impl BadPairs {
    /// Damages some keys, versions or values of clients. Each belongs to one of the `size` members.
    pub(super) fn add(&mut self, map: &MemoryMap, member: u8, size: u8, rng: &mut Rng) {
        let BadPairs::Keys(bad) = self else { return };
        let owner = |key: &Bytes| key.iter().fold(0, |sum: u8, byte| sum.wrapping_add(*byte)) % size;
        let has_groups = map.iter().any(|(key, _)| key == "Kkm");
        let is_of_client = |key: &Bytes| {
            has_groups && key.starts_with(b"Kk")
                || key[0] == StoredChange::CURRENT
                || key[0] >= StoredChange::OLD
        };
        let keys = map.iter().map(|(key, _)| key).filter(|key| is_of_client(key) && owner(key) == member);
        let keys: Vec<&Bytes> = keys.collect();
        for _ in 0..PAIRS_PER_FAULT.min(keys.len()) {
            bad.insert(keys[rng.below(keys.len() as u64) as usize].clone());
        }
    }

    /// Handles a write, which hides the old pair.
    pub(super) fn overwrite(&mut self, key: &Bytes) {
        if let BadPairs::Keys(bad) = self {
            bad.remove(key);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(self, BadPairs::Keys(bad) if bad.is_empty())
    }

    /// True if `map` has a bad pair that is certainly needed. Old versions may only await their removal.
    pub(super) fn has_needed_pair(&self, map: &MemoryMap) -> bool {
        !self.is_empty() && map.iter().any(|(key, _)| self.contains(key) && !StoredChange::is_swept(key))
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        !matches!(self, BadPairs::Keys(bad) if !bad.contains(key))
    }
}

impl Detector {
    pub(super) fn get(
        &self,
        map: &MemoryMap,
        bad: &BadPairs,
        key: &[u8],
    ) -> Result<Option<Bytes>, Unreadable> {
        let Ok(value) = map.get(key);
        self.check(bad, key).map(|()| value)
    }

    pub(super) fn scan(
        &self,
        map: &MemoryMap,
        bad: &BadPairs,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Unreadable> {
        let mut result = Ok(());
        let Ok(()) = map.scan(from, to, &mut |key, value| {
            result = self.check(bad, key);
            if result.is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        });
        result
    }

    pub(super) fn detect(&self) {
        self.has_detected.set(true);
    }

    pub(super) fn has_detected(&self) -> bool {
        self.has_detected.get()
    }

    fn check(&self, bad: &BadPairs, key: &[u8]) -> Result<(), Unreadable> {
        if self.is_off || !bad.contains(key) {
            return Ok(());
        }
        self.detect();
        Err(Unreadable)
    }
}

impl Default for BadPairs {
    fn default() -> Self {
        BadPairs::Keys(BTreeSet::new())
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a pair has a wrong checksum")
    }
}
