//! Tests of the state engine as one map.

mod damage;
mod snapshots;
mod space;
mod values;

use super::*;
use crate::jobs::merge_now;
use crate::options::Scale;
use crate::simulated::{SimFaults, SimFiles, SimScheduler};
use crate::tree::merge_policy::{self, Plan, RUNS_MAX, RUNS_MERGED};
use crate::tree::root;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use synod_protocols::{NodeId, Rng};
use synod_replica::map::{StateMap, View};

type Dir = Arc<SimFiles>;

static LAST_ID: AtomicU64 = AtomicU64::new(0);

fn open(dir: &Dir) -> FileMap {
    open_with(dir, StateOptions { cache_bytes: 1 << 20, ..StateOptions::default() }).0
}

fn open_with(dir: &Dir, options: StateOptions) -> (FileMap, Arc<SimScheduler>) {
    let scheduler = Arc::new(SimScheduler::new(Rng::new(1), Duration::ZERO));
    let prefixes = KeyPrefixes { cached: b"c", large: b'w' };
    let id = LAST_ID.fetch_add(1, Ordering::Relaxed);
    let map = FileMap::open(dir.clone(), scheduler.clone(), prefixes, options, id);
    (map.expect("damage is no error"), scheduler)
}

/// Returns the names that contain `part`, in order.
fn files(dir: &Dir, part: &str) -> Vec<String> {
    dir.list().unwrap_or_default().into_iter().filter(|name| name.contains(part)).collect()
}

fn size(dir: &Dir, part: &str) -> u64 {
    files(dir, part).iter().flat_map(|name| dir.len(name)).sum()
}

/// Executes a merge. The merge job must have nothing to do.
fn merge(map: &FileMap, plan: &Plan) {
    merge_now(map.tree(), plan).expect("merges");
}

fn merge_all(map: &FileMap) {
    merge(map, &merge_policy::everything(&map.tree().current().descriptors(), Scale::FULL));
}

fn defragment(map: &mut FileMap) {
    let defragmentation = map.defragment();
    until(map, "it is defragmented", |_| defragmentation.result().is_some());
    defragmentation.result().expect("it has ended").expect("rewrites");
}

fn stored_pairs(map: &FileMap) -> u64 {
    map.tree().current().tables().map(|table| table.descriptor.pairs).sum()
}

/// Runs the jobs until a condition holds. They make no step otherwise, unless the map waits for them.
fn until(map: &mut FileMap, what: &str, mut is_done: impl FnMut(&mut FileMap) -> bool) {
    let end = map.tree().now() + Duration::from_secs(60);
    while !is_done(map) {
        assert!(map.tree().now() < end, "timed out: {what}");
        map.tree().dir.scheduler.wait();
    }
}

fn batch(pairs: &[(&'static str, Option<&'static str>)]) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for (key, value) in pairs {
        match value {
            Some(value) => batch.put((*key).into(), (*value).into()),
            None => batch.remove((*key).into()),
        }
    }
    batch
}

fn store(map: &mut FileMap, pairs: &[(&'static str, Option<&'static str>)]) {
    map.commit(batch(pairs)).expect("commits");
    map.store_all().expect("stores");
}

fn keys(map: &FileMap, from: &str, to: Option<&str>, max: usize) -> Vec<Bytes> {
    let mut keys = Vec::new();
    map.scan(from.as_bytes(), to.map(str::as_bytes), &mut |key, _| {
        keys.push(key.clone());
        if keys.len() == max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .expect("scans");
    keys
}

#[test]
fn an_interrupted_creation_is_repeated() {
    let directory = Dir::default();
    directory.alter("root-a.new", Some("SYN".into()));
    for _ in 0..2 {
        assert!(!open(&directory).is_damaged());
    }
}

/// The root has the checksum of each file, so this also pins the encodings of blocks and filters.
#[test]
fn the_format_is_pinned() {
    let directory = Dir::default();
    let mut map = open(&directory);
    store(&mut map, &[("a", Some("1")), ("ab", None), ("wa", Some("large")), ("wb", Some("2"))]);
    store(&mut map, &[("wb", None)]);
    let root = map.tree().current().root(root::Stamp { id: 1, generation: 2 }).encode();
    assert_eq!((root.len(), crc32fast::hash(&root)), (64, 1_853_961_281));
}

#[test]
fn a_removal_stays_until_it_reaches_the_level_of_its_pair() {
    let directory = Dir::default();
    let mut map = open(&directory);
    store(&mut map, &[("a", Some("1")), ("b", Some("2"))]);
    merge(&map, &Plan { inputs: vec![0..1, 0..0], level: 1 });
    store(&mut map, &[("a", None), ("z", None)]);
    merge(&map, &Plan { inputs: vec![0..1, 0..0], level: 0 });
    assert_eq!((stored_pairs(&map), keys(&map, "a", None, 9)), (3, vec!["b".into()]));
    merge(&map, &Plan { inputs: vec![0..1, 0..1], level: 1 });
    assert_eq!((stored_pairs(&map), keys(&map, "a", None, 9)), (1, vec!["b".into()]));
}

#[test]
fn scans_are_ordered_and_keep_their_bounds() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.commit(batch(&[("b", Some("2")), ("a", Some("1")), ("c", Some("3"))])).expect("commits");
    assert_eq!(keys(&map, "a", Some("c"), 9), ["a", "b"]);
    assert_eq!(keys(&map, "b", None, 9), ["b", "c"]);
    assert_eq!(keys(&map, "a", None, 2), ["a", "b"]);
    assert!(keys(&map, "c", Some("a"), 9).is_empty());
    assert!(keys(&map, "b", Some("b"), 9).is_empty());
}

#[test]
fn memtables_and_tree_behave_as_one_map() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    let mut rng = Rng::new(3);
    for round in 0..400 {
        let mut batch = WriteBatch::default();
        for _ in 0..rng.below(6) {
            let key = format!("c{:02}", rng.below(40)).into_bytes();
            if rng.chance(1, 3) {
                model.remove(&key);
                batch.remove(key.into());
            } else {
                let value = round.to_string().into_bytes();
                model.insert(key.clone(), value.clone());
                batch.put(key.into(), value.into());
            }
        }
        map.commit(batch).expect("commits");
        match rng.below(20) {
            0 if map.sealed.is_empty() && !map.memtable.is_empty() => map.seal(None),
            1 => map.store_all().expect("stores"),
            2..5 => map.freeze(),
            _ => {}
        }
        let from = format!("c{:02}", rng.below(40));
        let to = format!("c{:02}", rng.below(45));
        let mut seen = Vec::new();
        map.scan(from.as_bytes(), Some(to.as_bytes()), &mut |key, value| {
            seen.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })
        .expect("scans");
        let expected: Vec<_> = model
            .iter()
            .filter(|(key, _)| **key >= from.as_bytes().to_vec() && **key < to.as_bytes().to_vec())
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        assert_eq!(seen, expected, "round {round}");
        assert_eq!(
            map.get(from.as_bytes()).expect("reads").map(|v| v.to_vec()),
            model.get(from.as_bytes()).cloned()
        );
    }
}

#[test]
fn a_tree_with_many_deleted_pairs_is_merged_as_a_whole_while_memtables_are_stored() {
    const KEYS: u32 = 3000;
    let directory = Dir::default();
    let mut map = open(&directory);
    let key = |memtable: u32, number: u32| Bytes::from(format!("k{number:04}-{memtable:02}"));
    let store = |map: &mut FileMap, memtable: u32| {
        let mut batch = WriteBatch::default();
        for number in 0..KEYS {
            batch.remove(key(memtable - 1, number));
            batch.put(key(memtable, number), "value".into());
        }
        map.commit(batch).expect("commits");
        map.store_all().expect("stores");
        assert_eq!(keys(map, "k", None, usize::MAX).len(), KEYS as usize);
    };
    // The last memtable starts the merge.
    (1..=RUNS_MERGED as u32).for_each(|memtable| store(&mut map, memtable));
    until(&mut map, "the deleted pairs are gone", |map| stored_pairs(map) == u64::from(KEYS));
    (1..=20).for_each(|later| store(&mut map, RUNS_MERGED as u32 + later));
}

#[test]
fn a_memtable_is_stored_when_it_is_full_and_memory_stays_bounded() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let value = Bytes::from(vec![7; 1 << 20]);
    for i in 0..200 {
        let mut batch = WriteBatch::default();
        batch.put(format!("k{i:03}").into(), value.clone());
        map.commit(batch).expect("commits");
        assert!(map.memtable.bytes() < map.memtable_bytes_max() + (2 << 20));
    }
    assert!(map.memtable.range(&[], None).count() < 200, "a part is elsewhere");
    assert_eq!(keys(&map, "k", None, 999).len(), 200);
}

#[test]
fn a_tree_that_outgrows_its_first_level_keeps_the_newest_writes() {
    const KEYS: u64 = 4000;
    let directory = Dir::default();
    let mut map = open(&directory);
    let mut model = BTreeMap::new();
    let mut rng = Rng::new(4);
    let key = |number: u64| Bytes::from(format!("k{number:04}"));
    for round in 0..3 * RUNS_MERGED {
        let mut writes = WriteBatch::default();
        let value = Bytes::from(vec![round as u8; 40_000]);
        for _ in 0..KEYS / 12 {
            let key = key(rng.below(KEYS));
            let value = rng.chance(3, 4).then(|| value.clone());
            model.insert(key.clone(), value.clone());
            writes.set(key, value);
        }
        map.commit(writes).expect("commits");
        map.store_all().expect("stores");
    }
    until(&mut map, "all merges are done", |map| {
        merge_policy::next(&map.tree().current().descriptors(), u64::MAX, Scale::FULL).is_none()
    });
    drop(map);
    let map = open(&directory);
    let version = map.tree().current();
    assert!(!version.runs[version.unmerged_runs() + 1].is_empty());
    assert!(model.iter().all(|(key, value)| map.get(key).expect("reads") == *value));
    assert_eq!(keys(&map, "k", None, usize::MAX).len(), model.values().flatten().count());
    assert_eq!(files(&directory, ".table").len(), version.tables().count());
}

#[test]
fn flushes_wait_for_merges() {
    let directory = Dir::default();
    let mut map = open(&directory);
    // The tree has no room for so many runs.
    for i in 0..3 * RUNS_MAX {
        let mut writes = batch(&[("a", Some("1"))]);
        writes.put(format!("k{i:02}").into(), "v".into());
        map.commit(writes).expect("commits");
        map.store_all().expect("stores");
    }
    assert!(map.tree().current().unmerged_runs() <= RUNS_MAX);
    assert_eq!(keys(&map, "k", None, 99).len(), 3 * RUNS_MAX);
}

#[test]
fn stored_values_survive_reopening() {
    let directory = Dir::default();
    let mut first = open(&directory);
    first.commit(batch(&[("a", Some("1")), ("b", Some("2"))])).expect("commits");
    first.store_all().expect("stores");
    first.commit(batch(&[("a", None), ("b", Some("3"))])).expect("commits");
    drop(first);
    let second = open(&directory);
    assert_eq!(second.get(b"a").expect("reads"), None);
    assert_eq!(second.get(b"b").expect("reads"), Some("3".into()));
}

#[test]
fn the_map_is_behind_before_a_commit_would_wait() {
    let directory = Dir::default();
    let config = StateOptions { buffer_bytes: 8 << 20, ..StateOptions::default() };
    let (mut map, _) = open_with(&directory, config);
    let mut commits = 0;
    while !map.is_behind().expect("no error") {
        let mut writes = WriteBatch::default();
        writes.put(format!("{commits}").into(), vec![0; 100_000].into());
        map.commit(writes).expect("it does not wait for the flush");
        commits += 1;
    }
    assert!(commits > 20, "{commits}");
    map.settle(true).expect("stores");
    assert!(!map.is_behind().expect("no error"));
}

#[test]
fn a_read_does_not_load_a_whole_index_or_filter_that_is_too_large_for_the_cache() {
    // Long keys make the index large, and many keys the filter.
    for (keys, len) in [(2_000, 1_000), (150_000, 6)] {
        let directory = Dir::default();
        let config = StateOptions { cache_bytes: 1 << 20, ..Default::default() };
        let (mut map, _) = open_with(&directory, config);
        let key = |number: usize| Bytes::from(format!("{number:.<len$}"));
        let mut writes = WriteBatch::default();
        (0..keys).for_each(|number| writes.put(key(number), "value".into()));
        map.commit(writes).expect("commits");
        map.store_all().expect("stores");
        let before = map.work_done().read_bytes;
        (0..100).for_each(|number| assert!(map.get(&key(number * 17)).expect("reads").is_some()));
        let each = (map.work_done().read_bytes - before) / 100;
        assert!((1..20_000).contains(&each), "{each} bytes for a read of one of {keys} keys");
    }
}

#[test]
fn defragmentation_frees_the_index_of_deleted_keys() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let key = |number: usize| Bytes::from(format!("{number:.<5000}"));
    let mut puts = WriteBatch::default();
    let mut removals = WriteBatch::default();
    (0..200).for_each(|number| puts.put(key(number), "value".into()));
    (1..200).for_each(|number| removals.remove(key(number)));
    map.commit(puts).expect("commits");
    map.store_all().expect("stores");
    map.commit(removals).expect("commits");
    map.store_all().expect("stores");
    assert!(map.index_bytes() > 1_000_000, "{}", map.index_bytes());
    defragment(&mut map);
    assert!(map.index_bytes() < 50_000, "{}", map.index_bytes());
    assert_eq!([0, 1].map(|number| map.get(&key(number)).expect("reads")), [Some("value".into()), None]);
}

#[test]
fn a_flush_waits_for_its_slot_unless_the_member_needs_it() {
    let slot = FlushSlot::of(NodeId(3), [1, 2, 3].map(NodeId).into());
    let time_to_store = |store: fn(&mut FileMap)| {
        let mut map = open(&Dir::default());
        map.set_flush_slot(slot);
        map.commit(batch(&[("a", Some("1"))])).expect("commits");
        store(&mut map);
        until(&mut map, "it is stored", |map| stored_pairs(map) == 1);
        map.tree().now().as_millis() / 1000
    };
    assert_eq!(time_to_store(|map| _ = map.flush()), 1);
    assert_eq!(time_to_store(|map| _ = map.store_all()), 0);
    let reclaim =
        |map: &mut FileMap| until(map, "it flushes", |map| map.poll(true).is_ok() && map.flushing.is_some());
    assert_eq!(time_to_store(reclaim), 0);
}

#[test]
fn a_memtable_that_cannot_be_stored_is_reported_with_its_cause() {
    let directory = Dir::default();
    let (mut map, scheduler) = open_with(&directory, StateOptions::default());
    directory.set_faults(SimFaults { operations_left: Some(4), ..SimFaults::default() });
    map.commit(batch(&[("a", Some("1"))])).expect("commits");
    map.persist(Ticket(1)).expect("begins");
    for result in [map.store_all(), map.check(), map.commit(batch(&[("b", Some("2"))]))] {
        let error = result.expect_err("the root cannot be written").to_string();
        assert!(error.contains("the disk has failed"), "{error}");
    }
    assert_eq!(scheduler.take_persisted(), []);
}

#[test]
fn a_flush_waits_for_space_unless_the_member_is_blocked() {
    let directory = Dir::default();
    let (mut map, scheduler) = open_with(&directory, StateOptions::default());
    let set_full = |is_full| directory.set_faults(SimFaults { is_full, ..SimFaults::default() });
    set_full(true);
    map.commit(batch(&[("a", Some("1"))])).expect("commits");
    map.persist(Ticket(1)).expect("begins");
    scheduler.run_until(Duration::from_secs(100));
    map.check().expect("the member continues");
    assert!(map.stalled() > Duration::from_secs(90), "it reports the wait");
    set_full(false);
    scheduler.run_until(Duration::from_secs(102));
    assert_eq!(scheduler.take_persisted(), [Ticket(1)]);

    set_full(true);
    map.commit(batch(&[("b", Some("2"))])).expect("commits");
    assert!(map.store_all().is_err_and(|error| error.is_full()));
}

#[test]
fn waiting_for_a_disk_that_hangs_ends_with_an_error() {
    let (mut map, scheduler) = open_with(&Dir::default(), StateOptions::default());
    map.commit(batch(&[("a", Some("1"))])).expect("commits");
    map.flush().expect("begins");
    until(&mut map, "the flush has begun", |map| !map.stalled().is_zero());
    scheduler.set_speed(Duration::from_millis(1), Duration::MAX);
    let error = map.store_all().expect_err("it has stalled");
    assert!(error.to_string().contains("no progress"), "{error}");
}

#[test]
fn reads_count_the_tombstones_and_old_versions_that_they_pass() {
    let mut map = open(&Dir::default());
    let mut pairs_of_scan = |pairs: &[(&'static str, Option<&'static str>)]| {
        store(&mut map, pairs);
        let before = map.work_done().pairs;
        assert_eq!(keys(&map, "a", None, 9).last().expect("it stays"), "z");
        map.work_done().pairs - before
    };
    let fresh = pairs_of_scan(&[("a", Some("1")), ("b", Some("1")), ("z", Some("1"))]);
    assert!(pairs_of_scan(&[("a", None), ("b", Some("2"))]) >= fresh + 2);
}
