//! Work of the sweep, on a map that keeps removed keys as a storage engine does.

use crate::support::{compact, delete, put, range};
use bytes::Bytes;
use std::cell::Cell;
use std::convert::Infallible;
use std::ops::ControlFlow;
use synod_store::proto::etcdserverpb::RangeRequest;
use synod_store::{Command, OrderedMap, Store, VisitWrite, WriteBatch, skip_removed};

#[derive(Default)]
struct Engine {
    entries: WriteBatch,
    /// Number of entries that scans have passed.
    passed: Cell<usize>,
}

impl OrderedMap for Engine {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        Ok(self.entries.lookup(key).cloned().flatten())
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Infallible> {
        self.scan_with_removed(from, to, &mut skip_removed(visit))
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), Infallible> {
        let _ = self.entries.range(from, to).try_for_each(|(key, value)| {
            self.passed.set(self.passed.get() + 1);
            visit(key, value)
        });
        Ok(())
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), Infallible> {
        writes.into_writes().for_each(|(key, value)| drop(self.entries.set(key, value)));
        Ok(())
    }
}

/// Returns a store with many versions of a deleted key.
fn with_history() -> Store<Engine> {
    let mut store = Store::open(Engine::default()).unwrap();
    for _ in 0..5000 {
        store.apply(&Command::Put(put("a", "x"))).unwrap();
    }
    store.apply(&Command::DeleteRange(delete("a", ""))).unwrap();
    store.commit().unwrap();
    store
}

fn compact_all(store: &mut Store<Engine>) {
    store.apply(&Command::Put(put("b", "x"))).unwrap();
    store.apply(&compact(store.revision().0)).unwrap();
    store.apply(&Command::Put(put("b", "y"))).unwrap();
    store.commit().unwrap();
}

#[test]
fn a_step_passes_a_limited_number_of_removed_entries() {
    let mut store = with_history();
    for _ in 0..2 {
        compact_all(&mut store);
        assert!(store.map().passed.take() < 1100);
        while store.is_sweeping() {
            assert!(store.map().passed.get() < 300);
            let earlier = RangeRequest { revision: store.compacted_revision().0, ..range("a", "") };
            assert_eq!(store.range(&earlier).unwrap().count, 0);
            store.map().passed.set(0);
            store.sweep_if_idle().unwrap();
        }
        assert!(store.map().passed.take() < 300);
        let pairs = store.map().entries.iter().filter(|(_, value)| value.is_some());
        assert_eq!(pairs.count(), 3, "two versions of one key, and the store's numbers");
    }
}

#[test]
fn small_commits_sweep_in_proportion_to_their_writes() {
    let mut store = with_history();
    compact_all(&mut store);
    store.map().passed.set(0);
    for _ in 0..1000 {
        store.apply(&Command::Put(put("b", "x"))).unwrap();
        store.commit().unwrap();
    }
    assert!((3000..4500).contains(&store.map().passed.get()));
}

#[test]
fn an_idle_step_does_not_commit_applied_commands() {
    let mut store = with_history();
    compact_all(&mut store);
    let committed = store.revision();
    store.apply(&Command::Put(put("c", "x"))).unwrap();
    (0..2).for_each(|_| store.sweep_if_idle().unwrap());
    assert_eq!(Store::open(store.into_map()).unwrap().revision(), committed);
}

#[test]
fn a_read_of_a_missing_key_does_not_scan_its_history() {
    let mut store = with_history();
    compact_all(&mut store);
    store.sweep(usize::MAX).unwrap();
    store.commit().unwrap();
    store.map().passed.set(0);
    assert_eq!(store.range(&range("a", "")).unwrap().count, 0);
    assert_eq!(store.map().passed.get(), 0);
}

#[test]
fn a_sweep_in_progress_applies_a_later_compaction_to_the_remaining_keys() {
    let mut store = with_history();
    for _ in 0..10 {
        store.apply(&Command::Put(put("b", "x"))).unwrap();
    }
    store.apply(&compact(2)).unwrap();
    store.sweep(2).unwrap();
    store.apply(&compact(store.revision().0)).unwrap();
    store.sweep(usize::MAX).unwrap();
    // This begins the second sweep, but does not get beyond the first key.
    store.commit().unwrap();
    let versions = |key: &[u8]| {
        store.map().entries.iter().filter(|(entry, value)| entry.starts_with(key) && value.is_some()).count()
    };
    assert!(versions(b"va") > 0);
    assert_eq!(versions(b"vb"), 0);
}
