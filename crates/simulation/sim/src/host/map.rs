//! Storage of a simulated state machine: an ordered map in memory. A crash may revert it to an earlier
//! commit.
//!
//! The storage maintains a digest of its contents. The checkers compare replicas after every commit without
//! reading all pairs.

mod damage;

use crate::script::StateFault;
use bytes::Bytes;
use damage::{BadPairs, Detector, Unreadable};
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::hash::Hasher;
use std::ops::ControlFlow;
use std::rc::Rc;
use synod_etcd::StoredChange;
use synod_protocols::log::Ticket;
use synod_protocols::{Fingerprint, Rng};
use synod_replica::StagingStep;
use synod_replica::map::{MemoryMap, OrderedMap, StateMap, VisitWrite, WriteBatch};
use synod_service::is_own;

/// Maximum number of commits of the current incarnation that a crash reverts, unless it reverts everything
/// that is not durable.
const UNDO_MAX: u64 = 8;

/// Key of the pair that makes a state diverge. It belongs to the etcd store, which never reads it.
const STRAY_KEY: &[u8] = b"b";
/// Key of such a pair beside the metadata, which comparisons cover and the running checksum does not.
const MISWRITTEN_KEY: &[u8] = b"#r?";

/// Shared handle to a machine's storage. The storage outlives the state machine that uses it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimMap(Rc<RefCell<Storage>>);

/// An ordered map in memory whose last commits a crash may revert.
#[derive(Debug, Default)]
struct Storage {
    map: MemoryMap,
    digest: u64,
    /// Number of commits.
    commits: u64,
    /// Number of durable commits.
    durable: u64,
    /// Number of commits before this incarnation.
    before: u64,
    /// Last commits: the digest before each, and the number of pairs that it replaced. These are all commits
    /// that are not durable, unless there is a `durable_state`.
    undo: VecDeque<(u64, u32)>,
    /// Previous values of the replaced pairs, in the same order.
    replaced: VecDeque<(Bytes, Option<Bytes>)>,
    /// Pairs and digest as of the last durable commit, once more pairs than these were replaced since then.
    durable_state: Option<(MemoryMap, u64)>,
    /// Ticket of the current persist request, and the number of commits that it covers.
    persisting: Option<(Ticket, u64)>,
    /// Pairs received so far of another member's snapshot.
    staged: WriteBatch,
    staging_polls: u64,
    bad: BadPairs,
    quarantined_keys: BTreeSet<Bytes>,
    detector: Detector,
}

impl SimMap {
    pub(crate) fn new() -> SimMap {
        SimMap::default()
    }

    /// Returns a digest of all pairs. It does not depend on the order of writes.
    pub(crate) fn digest(&self) -> u64 {
        self.0.borrow().digest
    }

    /// Returns the size of all pairs.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.borrow().map.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    /// Simulates a crash: reverts a random number of commits that are not durable.
    pub(crate) fn crash(&self, rng: &mut Rng) {
        if rng.chance(1, 8) {
            return self.lose();
        }
        let mut storage = self.0.borrow_mut();
        let undoable = (storage.commits - storage.durable.max(storage.before)).min(UNDO_MAX);
        let undone = rng.below(undoable + 1);
        storage.undo(undone);
        storage.begin_incarnation();
    }

    /// Copies the current contents.
    pub(crate) fn copy(&self) -> SimMap {
        let Storage { map, digest, commits, .. } = &*self.0.borrow();
        let map = map.clone();
        let digest = *digest;
        let commits = *commits;
        let copy = Storage { map, digest, commits, durable: commits, before: commits, ..Storage::default() };
        SimMap(Rc::new(RefCell::new(copy)))
    }

    /// Injects a fault at one of `size` members. Returns false if there is nothing to damage.
    pub(crate) fn inject(&self, fault: StateFault, member: u8, size: u8, rng: &mut Rng) -> bool {
        let storage = &mut *self.0.borrow_mut();
        match fault {
            StateFault::Damage => storage.bad.add(&storage.map, member, size, rng),
            StateFault::Loss => storage.bad = BadPairs::All,
            StateFault::Divergence | StateFault::Miswrite => {
                let key = if fault == StateFault::Miswrite { MISWRITTEN_KEY } else { STRAY_KEY };
                let durable = storage.durable_state.as_mut().map(|(map, _)| map);
                for map in durable.into_iter().chain([&mut storage.map]) {
                    map.replace(Bytes::from_static(key), Some(vec![member].into()));
                }
            }
        }
        // Stands for the scrubber. Otherwise a request, a snapshot or a comparison finds the damage.
        if !storage.bad.is_empty() && rng.chance(1, 3) {
            storage.detector.detect();
        }
        fault != StateFault::Damage || !storage.bad.is_empty()
    }

    /// True if the state has diverged, or has damage that every comparison finds.
    pub(crate) fn needs_repair(&self) -> bool {
        let storage = self.0.borrow();
        storage.bad.has_needed_pair(&storage.map)
            || [STRAY_KEY, MISWRITTEN_KEY].iter().any(|key| matches!(storage.map.get(key), Ok(Some(_))))
    }

    /// Returns the first key with this prefix, without meeting or revealing damage.
    pub(crate) fn first_key(&self, prefix: &[u8]) -> Option<Bytes> {
        let mut first = None;
        let Ok(()) = self.0.borrow().map.scan(prefix, None, &mut |key, _| {
            first = key.starts_with(prefix).then(|| key.clone());
            ControlFlow::Break(())
        });
        first
    }

    /// True if a pair is unreadable.
    pub(crate) fn is_damaged(&self) -> bool {
        !self.0.borrow().bad.is_empty()
    }

    /// True if all pairs are unreadable.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(self.0.borrow().bad, BadPairs::All)
    }

    /// True if a range of keys is unreadable in all of these copies. A bad pair hides everything since the
    /// pair before it. So different pairs can hide the same range, if only some copies have swept one of them.
    pub(crate) fn have_common_damage(copies: &[&SimMap]) -> bool {
        let copies = Vec::from_iter(copies.iter().map(|copy| copy.0.borrow()));
        let hides = |copy: &Storage, key: &Bytes| {
            copy.quarantined_keys.range(key.clone()..).next().is_some_and(|next| copy.bad.contains(next))
        };
        let mut keys = copies.iter().flat_map(|copy| &copy.quarantined_keys);
        keys.any(|key| copies.iter().all(|copy| hides(copy, key)))
    }

    /// Records the keys at the start of a repair, which may then revert and reapply commits.
    pub(crate) fn on_quarantined(&self) {
        let storage = &mut *self.0.borrow_mut();
        storage.quarantined_keys = storage.map.iter().map(|(key, _)| key.clone()).collect();
    }

    /// Lets all reads succeed while `is_hidden`, so that checkers neither meet damage nor reveal it.
    pub(crate) fn hide_damage(&self, is_hidden: bool) {
        self.0.borrow_mut().detector.is_off = is_hidden;
    }

    /// Reverts all commits that are not durable.
    pub(crate) fn lose(&self) {
        let mut storage = self.0.borrow_mut();
        storage.lose();
        storage.begin_incarnation();
    }
}

impl Storage {
    fn undo(&mut self, commits: u64) {
        for _ in 0..commits {
            let (digest, count) = self.undo.pop_back().expect("a crash reverts only the last commits");
            for (key, old) in self.replaced.drain(self.replaced.len() - count as usize..) {
                self.map.replace(key, old);
            }
            self.digest = digest;
            self.commits -= 1;
        }
    }

    fn lose(&mut self) {
        match self.durable_state.take() {
            None => self.undo(self.commits - self.durable),
            Some((map, digest)) => {
                (self.map, self.digest, self.commits) = (map, digest, self.durable);
                self.undo.clear();
                self.replaced.clear();
            }
        }
    }

    /// Discards the state that only a running member has.
    fn begin_incarnation(&mut self) {
        self.before = self.commits;
        self.detector = Detector::default();
        self.persisting = None;
        self.staged = WriteBatch::default();
    }

    fn commit(&mut self, writes: WriteBatch) {
        let before = self.digest;
        let count = writes.len() as u32;
        for (key, value) in writes.into_writes() {
            if let Some(value) = &value {
                self.digest = self.digest.wrapping_add(pair_digest(&key, value));
            }
            self.bad.overwrite(&key);
            let (key, old) = self.map.replace(key, value);
            if let Some(old) = &old {
                self.digest = self.digest.wrapping_sub(pair_digest(&key, old));
            }
            self.replaced.push_back((key, old));
        }
        self.commits += 1;
        self.undo.push_back((before, count));
        self.shorten_undo();
    }

    /// Copies the durable state as soon as that is cheaper than to keep all pairs replaced since then. A
    /// member may persist rarely, and the replaced pairs would fill more memory than its state.
    fn shorten_undo(&mut self) {
        if self.durable_state.is_none() {
            let is_short = self.undo.len() as u64 <= UNDO_MAX || self.replaced.len() <= self.map.len();
            let Some((digest, _)) = self.undo.front().filter(|_| !is_short) else { return };
            let mut map = self.map.clone();
            for (key, old) in self.replaced.iter().rev() {
                map.replace(key.clone(), old.clone());
            }
            self.durable_state = Some((map, *digest));
        }
        // The commits after those that are being persisted will be all that are not durable.
        let after = self.persisting.map_or(0, |(_, commits)| self.commits - commits);
        self.forget_all_but(after.max(UNDO_MAX));
    }

    /// Removes the oldest commits from the undo list, until at most `commits` are left.
    fn forget_all_but(&mut self, commits: u64) {
        while self.undo.len() as u64 > commits
            && let Some((_, count)) = self.undo.pop_front()
        {
            self.replaced.drain(..count as usize);
        }
    }

    /// Marks the first `commits` commits as durable.
    fn keep(&mut self, commits: u64) {
        self.forget_all_but(self.commits - commits);
        (self.durable, self.durable_state) = (commits, None);
    }
}

impl OrderedMap for SimMap {
    type Error = Unreadable;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Unreadable> {
        let storage = self.0.borrow();
        storage.detector.get(&storage.map, &storage.bad, key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Unreadable> {
        let storage = self.0.borrow();
        storage.detector.scan(&storage.map, &storage.bad, from, to, visit)
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), Unreadable> {
        self.0.borrow_mut().commit(writes);
        Ok(())
    }
}

impl StateMap for SimMap {
    type View = (MemoryMap, BadPairs);

    fn view(&mut self) -> Result<Self::View, Unreadable> {
        let storage = self.0.borrow();
        Ok((storage.map.clone(), storage.bad.clone()))
    }

    fn scan_view(
        &self,
        (map, bad): &Self::View,
        from: &[u8],
        visit: VisitWrite<'_>,
    ) -> Result<(), Unreadable> {
        self.0.borrow().detector.scan(map, bad, from, None, &mut |key, value| visit(key, Some(value)))
    }

    fn get_in_view(&self, (map, bad): &Self::View, key: &[u8]) -> Result<Option<Bytes>, Unreadable> {
        self.0.borrow().detector.get(map, bad, key)
    }

    fn damage(&self) -> Option<String> {
        self.0.borrow().detector.has_detected().then(|| Unreadable.to_string())
    }

    fn revert(&mut self) -> Result<(), Unreadable> {
        let mut storage = self.0.borrow_mut();
        if let Some((_, commits)) = storage.persisting.take() {
            storage.keep(commits);
        }
        storage.lose();
        storage.before = storage.commits;
        Ok(())
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), Unreadable> {
        let mut storage = self.0.borrow_mut();
        storage.persisting = Some((ticket, storage.commits));
        Ok(())
    }

    fn persisted(&mut self, ticket: Ticket) {
        let mut storage = self.0.borrow_mut();
        if let Some((_, commits)) = storage.persisting.take_if(|(asked, _)| *asked == ticket) {
            storage.keep(commits);
        }
    }

    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), Unreadable> {
        if first {
            self.unstage();
        }
        let mut storage = self.0.borrow_mut();
        pairs.into_iter().for_each(|(key, value)| storage.staged.put(key, value));
        Ok(())
    }

    /// Reports a busy disk in every fifth call, so that faults also occur while the node postpones a step.
    fn poll_staging(&mut self, _next: StagingStep) -> Result<bool, Unreadable> {
        let mut storage = self.0.borrow_mut();
        storage.staging_polls += 1;
        Ok(!storage.staging_polls.is_multiple_of(5))
    }

    fn unstage(&mut self) {
        self.0.borrow_mut().staged = WriteBatch::default();
    }

    fn install(&mut self, writes: WriteBatch) -> Result<(), Unreadable> {
        let mut storage = self.0.borrow_mut();
        // The old state cannot come back, so nothing about it is kept.
        let commits = storage.commits;
        storage.keep(commits);
        (storage.map, storage.digest) = (MemoryMap::new(), 0);
        (storage.bad, storage.detector) = Default::default();
        let staged = std::mem::take(&mut storage.staged);
        storage.commit(staged);
        storage.commit(writes);
        storage.persisting = None;
        let commits = storage.commits;
        storage.keep(commits);
        Ok(())
    }
}

/// Returns the digest of a pair. Digests are added, so that their order does not matter. Keys that are
/// private to a member count as 0. So do old versions, which each member removes at its own speed after a
/// compaction, and an injected divergence.
fn pair_digest(key: &[u8], value: &[u8]) -> u64 {
    if is_own(key) || key == STRAY_KEY || key == MISWRITTEN_KEY || StoredChange::is_swept(key) {
        return 0;
    }
    let mut digest = Fingerprint::new();
    digest.write(key);
    digest.write(value);
    digest.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(map: &mut SimMap, key: &'static str, value: &'static str) {
        let mut batch = WriteBatch::default();
        batch.put(Bytes::from(key), Bytes::from(value));
        map.commit(batch).expect("nothing is damaged");
    }

    #[test]
    fn the_digest_depends_on_what_is_there_alone() {
        let mut a = SimMap::new();
        let mut b = SimMap::new();
        put(&mut a, "x", "1");
        put(&mut a, "y", "2");
        put(&mut b, "y", "3");
        put(&mut b, "y", "2");
        assert_ne!(a.digest(), b.digest());
        put(&mut b, "x", "1");
        assert_eq!(a.digest(), b.digest());
    }

    #[test]
    fn damage_to_different_pairs_overlaps_only_if_a_copy_lacks_the_earlier_one() {
        let copy = |keys: &[&'static str], bad: &'static str| {
            let mut map = SimMap::new();
            keys.iter().for_each(|key| put(&mut map, key, ""));
            map.0.borrow_mut().bad = BadPairs::Keys([Bytes::from(bad)].into());
            map.on_quarantined();
            map
        };
        let unswept = copy(&["a", "b"], "a");
        assert!(!SimMap::have_common_damage(&[&unswept, &copy(&["a", "b"], "b")]));
        assert!(SimMap::have_common_damage(&[&unswept, &copy(&["b"], "b")]));
    }

    #[test]
    fn durable_commits_survive_every_crash() {
        for seed in 0..100 {
            let mut map = SimMap::new();
            put(&mut map, "a", "1");
            map.persist(Ticket(1)).expect("nothing is damaged");
            put(&mut map, "b", "2");
            map.persisted(Ticket(1));
            map.crash(&mut Rng::new(seed));
            assert_eq!(map.get(b"a"), Ok(Some(Bytes::from("1"))), "seed {seed}");
        }
    }

    /// Replaces a pair, adds one, and removes an earlier one.
    fn commit(map: &mut SimMap, number: u32) {
        let mut batch = WriteBatch::default();
        batch.put(Bytes::from_static(b"last"), Bytes::from(number.to_string()));
        batch.put(Bytes::from(format!("key {number}")), Bytes::new());
        batch.remove(Bytes::from(format!("key {}", number / 2)));
        map.commit(batch).expect("nothing is damaged");
    }

    #[test]
    fn a_loss_leaves_the_durable_commits_however_many_followed() {
        for (durable, meanwhile, later) in [(0, 0, 300), (9, 0, 3), (100, 50, 300), (300, 9, 1)] {
            let mut map = SimMap::new();
            (0..durable).for_each(|number| commit(&mut map, number));
            let expected = map.copy();
            map.persist(Ticket(1)).expect("nothing is damaged");
            (0..meanwhile).for_each(|number| commit(&mut map, durable + number));
            map.persisted(Ticket(1));
            (0..later).for_each(|number| commit(&mut map, durable + meanwhile + number));
            map.lose();
            assert_eq!(map.digest(), expected.digest(), "{durable} {meanwhile} {later}");
            assert_eq!(map.0.borrow().map, expected.0.borrow().map);
        }
    }

    #[test]
    fn crashes_after_many_commits_revert_only_the_last_ones_or_all() {
        for seed in 0..100 {
            let mut map = SimMap::new();
            let mut rng = Rng::new(seed);
            let mut digests = vec![map.digest()];
            for commits in [200, 5, 20] {
                let before = digests.len();
                for _ in 0..commits {
                    commit(&mut map, digests.len() as u32);
                    digests.push(map.digest());
                }
                map.crash(&mut rng);
                let left = digests.iter().position(|digest| *digest == map.digest()).expect("a prefix") + 1;
                let is_recent = left >= before && left + UNDO_MAX as usize >= digests.len();
                assert!(left == 1 || is_recent, "seed {seed}: {left} of {}", digests.len());
                digests.truncate(left);
            }
        }
    }

    #[test]
    fn an_installed_state_replaces_the_old_one_and_survives_a_crash() {
        for seed in 0..20 {
            let mut map = SimMap::new();
            put(&mut map, "a", "1");
            map.stage(true, vec![(Bytes::from("b"), Bytes::from("2"))]).expect("nothing is damaged");
            map.install(WriteBatch::default()).expect("nothing is damaged");
            map.crash(&mut Rng::new(seed));
            assert_eq!((map.get(b"a"), map.get(b"b")), (Ok(None), Ok(Some(Bytes::from("2")))));
            let mut same = SimMap::new();
            put(&mut same, "b", "2");
            assert_eq!(map.digest(), same.digest());
        }
    }

    #[test]
    fn a_crash_leaves_a_prefix_of_the_commits() {
        let mut lengths = std::collections::BTreeSet::new();
        for seed in 0..300 {
            let mut map = SimMap::new();
            let mut digests = vec![map.digest()];
            for (key, value) in [("a", "1"), ("bb", "2"), ("a", "3"), ("c", "4")] {
                put(&mut map, key, value);
                digests.push(map.digest());
            }
            map.crash(&mut Rng::new(seed));
            let kept = digests.iter().position(|digest| *digest == map.digest()).expect("a prefix");
            lengths.insert(kept);
        }
        assert_eq!(lengths.into_iter().collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    }
}
