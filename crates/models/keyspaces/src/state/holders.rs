//! The locks of the transactions that are prepared at one keyspace, by key.
//!
//! Reads and writes compare themselves only with the transactions that this index returns, so their cost does
//! not depend on the others. A result may have more transactions than conflict, but never fewer.

use super::values::Range;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use synod_protocols::commit::{Footprint, TxnId};

#[derive(Debug, Default)]
pub(super) struct Holders {
    writes: ByKey,
    reads: ByKey,
    prefixes: ByKey,
}

#[derive(Debug, Default)]
struct ByKey(BTreeMap<Box<[u8]>, BTreeSet<TxnId>>);

impl Holders {
    pub(super) fn insert(&mut self, txn: TxnId, locks: &Footprint) {
        locks.written_keys().for_each(|key| self.writes.insert(key, txn));
        locks.read_keys().for_each(|key| self.reads.insert(key, txn));
        locks.read_prefixes().for_each(|prefix| self.prefixes.insert(prefix, txn));
    }

    pub(super) fn remove(&mut self, txn: TxnId, locks: &Footprint) {
        locks.written_keys().for_each(|key| self.writes.remove(key, txn));
        locks.read_keys().for_each(|key| self.reads.remove(key, txn));
        locks.read_prefixes().for_each(|prefix| self.prefixes.remove(prefix, txn));
    }

    pub(super) fn is_empty(&self) -> bool {
        [&self.writes, &self.reads, &self.prefixes].iter().all(|keys| keys.0.is_empty())
    }

    /// Returns the transactions that write to a range.
    pub(super) fn writers(&self, range: Range<'_>) -> BTreeSet<TxnId> {
        let rest = self.writes.0.range::<[u8], _>((Included(range.prefix.max(range.after)), Unbounded));
        let own = rest.take_while(|(key, _)| range.is_after(key) || range.contains(key));
        own.flat_map(|(_, holders)| holders).copied().collect()
    }

    /// Returns the transactions whose locks may conflict with a footprint.
    pub(super) fn rivals(&self, footprint: &Footprint) -> BTreeSet<TxnId> {
        let mut rivals = BTreeSet::new();
        for key in footprint.written_keys() {
            rivals.extend(self.writes.of(key).chain(self.reads.of(key)));
            self.prefixes.add_prefixes_of(key.as_bytes(), &mut rivals);
        }
        rivals.extend(footprint.read_keys().flat_map(|key| self.writes.of(key)));

        // The prefixes are sorted, and one that extends another has no further keys.
        let mut covered: Option<&str> = None;
        for prefix in footprint.read_prefixes() {
            if covered.is_none_or(|covered| !prefix.starts_with(covered)) {
                rivals.extend(self.writers(Range { prefix: prefix.as_bytes(), after: b"", last: None }));
                covered = Some(prefix);
            }
        }
        rivals
    }
}

impl ByKey {
    fn insert(&mut self, key: &str, txn: TxnId) {
        self.0.entry(key.as_bytes().into()).or_default().insert(txn);
    }

    fn remove(&mut self, key: &str, txn: TxnId) {
        let Some(holders) = self.0.get_mut(key.as_bytes()) else { return };
        holders.remove(&txn);
        if holders.is_empty() {
            self.0.remove(key.as_bytes());
        }
    }

    fn of(&self, key: &str) -> impl Iterator<Item = TxnId> {
        self.0.get(key.as_bytes()).into_iter().flatten().copied()
    }

    /// Adds the holders of all entries with which a key begins. Each search shortens the candidate.
    fn add_prefixes_of(&self, key: &[u8], found: &mut BTreeSet<TxnId>) {
        let mut end = Included(key);
        while let Some((entry, holders)) = self.0.range::<[u8], _>((Unbounded, end)).next_back() {
            let common = entry.iter().zip(key).take_while(|(one, other)| one == other).count();
            if common == entry.len() {
                found.extend(holders);
                end = Excluded(&key[..common]);
            } else {
                end = Included(&key[..common]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::commit::KeyOp;
    use synod_protocols::{NodeId, Rng};

    fn text(rng: &mut Rng) -> String {
        (0..rng.below(4)).map(|_| ['a', 'b', 'c'][rng.below(3) as usize]).collect()
    }

    fn footprint(rng: &mut Rng) -> Footprint {
        Footprint::of(&[(); 2].map(|()| match rng.below(4) {
            0 => KeyOp::Get { key: text(rng) },
            1 => KeyOp::Scan { prefix: text(rng), after: String::new(), limit: 1 },
            _ => KeyOp::Put { key: text(rng) + "a", value: None, ttl: None },
        }))
    }

    #[test]
    fn the_index_finds_exactly_the_conflicts_and_forgets_ended_transactions() {
        let mut rng = Rng::new(1);
        let mut holders = Holders::default();
        let mut held = BTreeMap::new();
        for _ in 0..2_000 {
            let txn = TxnId { coordinator: NodeId(1), epoch: 1, number: rng.below(16) };
            match held.remove(&txn) {
                Some(locks) => holders.remove(txn, &locks),
                None => holders.insert(txn, held.entry(txn).or_insert(footprint(&mut rng))),
            }

            let wanted = footprint(&mut rng);
            let conflicts = held.iter().filter(|(_, locks)| wanted.conflict(locks).is_some());
            assert_eq!(holders.rivals(&wanted), conflicts.map(|(txn, _)| *txn).collect(), "{wanted:?}");

            let [prefix, after, last] = [(); 3].map(|()| text(&mut rng));
            let last = Some(last.as_bytes()).filter(|last| !last.is_empty());
            let range = Range { prefix: prefix.as_bytes(), after: after.as_bytes(), last };
            let found = holders.writers(range);
            for (txn, locks) in &held {
                assert!(
                    found.contains(txn) || !locks.written_keys().any(|key| range.contains(key.as_bytes()))
                );
            }
        }
        held.iter().for_each(|(txn, locks)| holders.remove(*txn, locks));
        assert!(holders.is_empty());
    }
}
