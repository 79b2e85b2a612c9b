//! Tests of the state engine as one map.

mod damage;
mod space;

use super::merge_policy::{Plan, RUNS_MAX, RUNS_MERGED};
use super::*;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Instant;

/// Returns the files whose names contain `part`, in order.
pub(super) fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let mut names = file::list(dir).unwrap_or_default();
    names.sort();
    names.iter().filter(|name| name.contains(part)).map(|name| dir.join(name)).collect()
}

/// Blocks the flush thread until the result is dropped.
pub(super) fn stall(map: &FileMap) -> mpsc::Sender<()> {
    struct Blocker(mpsc::Receiver<()>);
    impl Drop for Blocker {
        fn drop(&mut self) {
            let _ = self.0.recv();
        }
    }
    let (release, released) = mpsc::channel();
    map.free(Blocker(released));
    release
}

/// Executes a merge. The merge thread must have nothing to do.
fn merge(map: &FileMap, plan: &Plan) {
    let merger = Merger { tree: Arc::clone(&map.tree), hints: Arc::default(), stats: Arc::default() };
    merger.execute(&map.tree.current(), plan).expect("merges");
}

pub(super) fn merge_all(map: &FileMap) {
    merge(map, &merge_policy::everything(&map.tree.current().descriptors()));
}

pub(super) fn stored_pairs(map: &FileMap) -> u64 {
    map.tree.current().tables().map(|table| table.descriptor.pairs).sum()
}

pub(super) fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_done() {
        assert!(begun.elapsed() < Duration::from_secs(60), "timed out: {what}");
        thread::sleep(Duration::from_millis(2));
    }
}

fn map(directory: &tempfile::TempDir) -> FileMap {
    open_for_test(directory.path()).expect("opens")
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
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("root-a.new"), "SYN").expect("written");
    for _ in 0..2 {
        assert!(!map(&directory).is_damaged());
    }
}

#[test]
fn the_old_format_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("synod-tree"), "pairs\n").expect("written");
    assert!(matches!(open_for_test(directory.path()), Err(StateError::OldFormat)));
    assert_eq!(files(directory.path(), "").len(), 1);
}

/// The root has the checksum of each file, so this also pins the encodings of `lsm-tree`.
#[test]
fn the_format_is_pinned() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    store(&mut map, &[("a", Some("1")), ("ab", None), ("wa", Some("large")), ("wb", Some("2"))]);
    store(&mut map, &[("wb", None)]);
    let root = map.tree.current().root(root::Stamp { id: 1, generation: 2 }).encode();
    assert_eq!((root.len(), crc32fast::hash(&root)), (66, 937_186_373));
}

#[test]
fn a_removal_stays_until_it_reaches_the_level_of_its_pair() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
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
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    map.commit(batch(&[("b", Some("2")), ("a", Some("1")), ("c", Some("3"))])).expect("commits");
    assert_eq!(keys(&map, "a", Some("c"), 9), ["a", "b"]);
    assert_eq!(keys(&map, "b", None, 9), ["b", "c"]);
    assert_eq!(keys(&map, "a", None, 2), ["a", "b"]);
    assert!(keys(&map, "c", Some("a"), 9).is_empty());
    assert!(keys(&map, "b", Some("b"), 9).is_empty());
}

#[test]
fn memtables_and_tree_behave_as_one_map() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    let mut rng = synod_protocols::Rng::new(3);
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
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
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
    until("the deleted pairs are gone", || stored_pairs(&map) == u64::from(KEYS));
    (1..=20).for_each(|later| store(&mut map, RUNS_MERGED as u32 + later));
}

#[test]
fn a_memtable_is_stored_when_it_is_full_and_memory_stays_bounded() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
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
fn a_member_that_waits_for_the_flush_thread_does_not_wait_for_its_slot() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    let begun = Instant::now();
    // At any time, one of the two slots is minutes away.
    for number in [0, 500] {
        map.set_flush_slot(Some(FlushSlot { number, round: 1000 }));
        map.commit(batch(&[("a", Some("1"))])).expect("commits");
        map.store_all().expect("stores");
        assert!(map.sealed.is_empty() && !map.hints.hurry.load(Ordering::Relaxed));
    }
    assert!(begun.elapsed() < Duration::from_secs(60));
}

#[test]
fn reclaiming_space_does_not_wait_for_the_slot() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    let begun = Instant::now();
    // At any time, one of the two slots is minutes away.
    for number in [0, 500] {
        map.set_flush_slot(Some(FlushSlot { number, round: 1000 }));
        map.commit(batch(&[("a", Some("1"))])).expect("commits");
        while map.memory_bytes().0 > 0 {
            assert!(begun.elapsed() < Duration::from_secs(60), "it waits for its slot");
            thread::sleep(Duration::from_millis(1));
            map.poll(true).expect("stores");
        }
    }
}

#[test]
fn a_memtable_that_cannot_be_stored_is_reported_with_its_cause() {
    let directory = tempfile::tempdir().expect("a directory");
    let (tell, persisted) = mpsc::channel();
    let tell = move |ticket| tell.send(ticket).expect("the test listens");
    let mut map = FileMap::open(directory.path(), crate::state::TEST_PREFIXES, StateOptions::default(), tell)
        .expect("opens");
    fs::create_dir(directory.path().join("root-a.new")).expect("created");
    map.commit(batch(&[("a", Some("1"))])).expect("commits");
    synod_replica::map::StateMap::persist(&mut map, Ticket(1)).expect("begins");
    for result in [map.store_all(), map.check(), map.commit(batch(&[("b", Some("2"))]))] {
        let error = result.expect_err("the root cannot be written").to_string();
        assert!(error.contains("Is a directory"), "{error}");
    }
    // A closed channel would stop the member without the cause.
    assert_eq!(persisted.try_recv(), Err(mpsc::TryRecvError::Empty));
}

#[test]
fn a_tree_that_outgrows_its_first_level_keeps_the_newest_writes() {
    const KEYS: u64 = 4000;
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    let mut model = BTreeMap::new();
    let mut rng = synod_protocols::Rng::new(4);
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
    until("all merges are done", || {
        merge_policy::next(&map.tree.current().descriptors(), u64::MAX).is_none()
    });
    drop(map);
    let map = self::map(&directory);
    let version = map.tree.current();
    assert!(!version.runs[version.unmerged_runs() + 1].is_empty());
    assert!(model.iter().all(|(key, value)| map.get(key).expect("reads") == *value));
    assert_eq!(keys(&map, "k", None, usize::MAX).len(), model.values().flatten().count());
    assert_eq!(files(directory.path(), ".table").len(), version.tables().count());
}

#[test]
fn one_worker_merges_all_runs() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    // The tree has no room for so many runs.
    for i in 0..3 * RUNS_MAX {
        let mut writes = batch(&[("a", Some("1"))]);
        writes.put(format!("k{i:02}").into(), "v".into());
        map.commit(writes).expect("commits");
        map.store_all().expect("stores");
    }
    assert!(map.tree.current().unmerged_runs() <= RUNS_MAX);
    assert_eq!(keys(&map, "k", None, 99).len(), 3 * RUNS_MAX);
}

#[test]
fn stored_values_survive_reopening() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut first = map(&directory);
    first.commit(batch(&[("a", Some("1")), ("b", Some("2"))])).expect("commits");
    first.store_all().expect("stores");
    first.commit(batch(&[("a", None), ("b", Some("3"))])).expect("commits");
    drop(first);
    let second = map(&directory);
    assert_eq!(second.get(b"a").expect("reads"), None);
    assert_eq!(second.get(b"b").expect("reads"), Some("3".into()));
}

#[test]
fn the_map_is_behind_before_a_commit_would_wait() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = StateOptions { buffer_bytes: 8 << 20, ..StateOptions::default() };
    let mut map =
        FileMap::open(directory.path(), crate::state::TEST_PREFIXES, config, |_| {}).expect("opens");
    let blocked = stall(&map);
    let mut commits = 0;
    while !map.is_behind().expect("no error") {
        let mut writes = WriteBatch::default();
        writes.put(format!("{commits}").into(), vec![0; 100_000].into());
        map.commit(writes).expect("it does not wait for the blocked thread");
        commits += 1;
    }
    drop(blocked);
    assert!(commits > 20, "{commits}");
    map.settle(true).expect("stores");
    assert!(!map.is_behind().expect("no error"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_read_does_not_load_a_whole_index_or_filter_that_is_too_large_for_the_cache() {
    let read_bytes = || -> Option<usize> {
        let text = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        text.lines().find_map(|line| line.strip_prefix("rchar: "))?.parse().ok()
    };
    // Long keys make the index large, and many keys the filter.
    for (keys, len) in [(2_000, 1_000), (150_000, 6)] {
        let directory = tempfile::tempdir().expect("a directory");
        let config = StateOptions { cache_bytes: 1 << 20, ..Default::default() };
        let mut map = FileMap::open(directory.path(), TEST_PREFIXES, config, |_| {}).expect("opens");
        let key = |number: usize| Bytes::from(format!("{number:.<len$}"));
        let mut writes = WriteBatch::default();
        (0..keys).for_each(|number| writes.put(key(number), "value".into()));
        map.commit(writes).expect("commits");
        map.store_all().expect("stores");
        let before = read_bytes().expect("the kernel counts the I/O of each thread");
        (0..100).for_each(|number| assert!(map.get(&key(number * 17)).expect("reads").is_some()));
        let each = (read_bytes().expect("it counts") - before) / 100;
        assert!((1..20_000).contains(&each), "{each} bytes for a read of one of {keys} keys");
    }
}

#[test]
fn defragmentation_frees_the_index_of_deleted_keys() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open_for_test(directory.path()).expect("opens");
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
    map.defragment().blocking_recv().expect("it ends").expect("merges");
    assert!(map.index_bytes() < 50_000, "{}", map.index_bytes());
    assert_eq!([0, 1].map(|number| map.get(&key(number)).expect("reads")), [Some("value".into()), None]);
}
