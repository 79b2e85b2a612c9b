//! The pairs that the engine must have, and the commits that a crash may undo.

use super::faults::DIVERGENT_KEYS;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::hash::Hasher;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use synod_etcd::StoredChange;
use synod_protocols::Fingerprint;
use synod_service::is_own;

pub(super) type Pairs = BTreeMap<Bytes, Bytes>;

#[derive(Clone, Default)]
pub(super) struct Model {
    /// Views share them until the next commit.
    pub(super) pairs: Arc<Pairs>,
    /// Sum of the digests of all pairs.
    pub(super) digest: u64,
    /// Sequence number of the last commit that must survive.
    durable: u64,
    /// The later commits, oldest first.
    undo: VecDeque<Undo>,
}

#[derive(Clone)]
struct Undo {
    sequence: u64,
    /// Previous values, in the order of the writes.
    replaced: Vec<(Bytes, Option<Bytes>)>,
}

impl Model {
    pub(super) fn commit(&mut self, sequence: u64, writes: impl Iterator<Item = (Bytes, Option<Bytes>)>) {
        let replaced = writes.map(|(key, value)| (key.clone(), self.write(key, value))).collect();
        self.undo.push_back(Undo { sequence, replaced });
    }

    pub(super) fn make_durable(&mut self, sequence: u64) {
        self.durable = self.durable.max(sequence);
        self.undo.drain(..self.count_until(sequence));
    }

    /// Undoes the commits after `sequence`. Fails if one of them is durable.
    pub(super) fn revert_to(&mut self, sequence: u64) -> Result<(), String> {
        for commit in self.undo.split_off(self.count_until(sequence)).into_iter().rev() {
            commit.replaced.into_iter().rev().for_each(|(key, value)| _ = self.write(key, value));
        }
        if sequence < self.durable {
            return Err(format!("the state ends with commit {sequence}, but {} was durable", self.durable));
        }
        Ok(())
    }

    fn count_until(&self, sequence: u64) -> usize {
        self.undo.partition_point(|commit| commit.sequence <= sequence)
    }

    /// Returns the previous value.
    fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Option<Bytes> {
        let digest_of = |value: &Option<Bytes>| value.as_ref().map_or(0, |value| pair_digest(&key, value));
        let added = digest_of(&value);
        let old = match value {
            Some(value) => Arc::make_mut(&mut self.pairs).insert(key.clone(), value),
            None => Arc::make_mut(&mut self.pairs).remove(&key),
        };
        self.digest = self.digest.wrapping_add(added).wrapping_sub(digest_of(&old));
        old
    }
}

/// Returns the pairs from `from` (inclusive) to `to` (exclusive; `None` means the end).
pub(super) fn range<'a>(
    pairs: &'a Pairs,
    from: &[u8],
    to: Option<&[u8]>,
) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> + use<'a> {
    pairs.range::<[u8], _>((Included(from), to.map_or(Unbounded, |to| Excluded(to.max(from)))))
}

/// Returns the digest of a pair. Keys that are private to a member count as 0. So do old versions, which each
/// member removes at its own speed after a compaction, and an injected divergence.
fn pair_digest(key: &[u8], value: &[u8]) -> u64 {
    if is_own(key) || DIVERGENT_KEYS.contains(&key) || StoredChange::is_swept(key) {
        return 0;
    }
    let mut digest = Fingerprint::new();
    digest.write(key);
    digest.write(value);
    digest.finish()
}
