//! Work of the sweep, on a map that keeps removed keys as a storage engine does.

use crate::engine::Engine;
use crate::support::{compact, delete, put, range};
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::{PutRequest, RangeRequest};
use synod_etcd::{Command, Store};

/// Number of revisions that a steady load does not compact.
const KEPT: usize = 2000;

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
        assert_eq!(pairs.count(), 5, "two versions of one key, their changes, and the store's numbers");
    }
}

/// Makes one commit for each of `count` puts.
fn overwrite(store: &mut Store<Engine>, count: usize) {
    for _ in 0..count {
        store.apply(&Command::Put(put("b", "x"))).unwrap();
        store.commit().unwrap();
    }
}

/// Returns the number of old versions whose key begins with `prefix`.
fn versions(store: &Store<Engine>, prefix: &str) -> usize {
    let prefix = format!("v{prefix}");
    let is_version = |entry: &Bytes| entry.starts_with(prefix.as_bytes());
    store.map().entries.iter().filter(|(entry, value)| is_version(entry) && value.is_some()).count()
}

#[test]
fn small_commits_sweep_in_proportion_to_their_writes() {
    let mut store = with_history();
    store.apply(&compact(2)).unwrap();
    overwrite(&mut store, 1);
    store.map().passed.set(0);
    overwrite(&mut store, 500);
    assert!((3000..4500).contains(&store.map().passed.get()));
}

#[test]
fn commits_remove_at_most_three_entries_for_two_new_ones() {
    let mut store = with_history();
    compact_all(&mut store);
    let before = versions(&store, "a");
    // Each put adds a version and a change.
    overwrite(&mut store, 1024);
    assert!((2600..=3072).contains(&(before - versions(&store, "a"))));
}

/// Makes commits of `puts` puts without a pause, and compacts all but the last [`KEPT`] revisions. Returns
/// the number of old versions at the end. At the start, there are 20 times as many as are kept.
fn versions_after_steady_load(puts: usize) -> usize {
    let mut store = Store::open(Engine { merges: true, ..Engine::default() }).unwrap();
    for n in 1..=120 * KEPT {
        let key = format!("{:03}", n % 500).into();
        store.apply(&Command::Put(PutRequest { key, ..put("", "x") })).unwrap();
        if n >= 20 * KEPT && n % (KEPT / 4) == 0 {
            store.apply(&compact(store.revision().0 - KEPT as i64)).unwrap();
        }
        if n % puts == 0 {
            store.commit().unwrap();
        }
    }
    versions(&store, "")
}

#[test]
fn sweeps_catch_up_with_small_commits_that_never_pause() {
    let left = versions_after_steady_load(10);
    assert!(left < 4 * KEPT, "{left}");
}

/// A step had a fixed limit, so the history grew without bound if each commit was larger.
#[test]
fn sweeps_catch_up_with_large_commits_that_never_pause() {
    let left = versions_after_steady_load(4000);
    assert!(left < 4 * KEPT, "{left}");
}

#[test]
fn one_large_commit_does_not_make_a_long_step() {
    let mut store = with_history();
    compact_all(&mut store);
    store.map().passed.set(0);
    for _ in 0..20_000 {
        store.apply(&Command::Put(put("b", "x"))).unwrap();
    }
    for _ in 0..3 {
        overwrite(&mut store, 1);
        assert!(store.map().passed.take() < 4200);
    }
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
    assert!(versions(&store, "a") > 0);
    assert_eq!(versions(&store, "b"), 0);
}
