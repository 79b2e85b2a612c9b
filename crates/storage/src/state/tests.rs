//! Tests of the state engine as one map.

use super::*;
use std::collections::BTreeMap;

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
    let path = directory.path().join("state");
    // State of an interrupted creation.
    let unfinished = directory.path().join("state.unfinished");
    fs::create_dir_all(unfinished.join("keyspaces")).expect("made");
    fs::write(unfinished.join("0.jnl"), "").expect("written");
    for _ in 0..2 {
        open_for_test(&path).expect("opens");
        assert!(path.exists() && !unfinished.exists());
    }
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
            _ => {}
        }
        let (from, to) = (format!("c{:02}", rng.below(40)), format!("c{:02}", rng.below(45)));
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
    // One of the last two memtables starts the merge.
    (1..=u32::from(RUNS_MERGED)).for_each(|memtable| store(&mut map, memtable));
    drop(map);
    let mut map = self::map(&directory);
    assert!(map.tree.keyspace.approximate_len() <= 4 * KEYS as usize, "the deleted pairs are gone");
    (1..=20).for_each(|later| store(&mut map, u32::from(RUNS_MERGED) + later));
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
fn a_memtable_is_stored_on_request() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    map.commit(batch(&[("a", Some("1"))])).expect("commits");
    assert!(map.sealed.is_empty() && map.unstored_bytes() > 0);
    map.store_soon();
    map.commit(batch(&[("b", Some("2"))])).expect("commits");
    assert!(!map.sealed.is_empty() && map.unstored_bytes() == 0);
    assert_eq!(keys(&map, "a", None, 9), ["a", "b"]);
}

#[test]
fn a_member_that_waits_for_the_flush_thread_does_not_wait_for_its_slot() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    let begun = std::time::Instant::now();
    // At any time, one of the two slots is minutes away.
    for number in [0, 500] {
        map.set_flush_slot(Some(FlushSlot { number, round: 1000 }));
        map.commit(batch(&[("a", Some("1"))])).expect("commits");
        map.store_all().expect("stores");
        assert!(map.sealed.is_empty() && !map.hurry.load(Ordering::Relaxed));
    }
    assert!(begun.elapsed() < Duration::from_secs(60));
}

#[test]
fn reclaiming_space_does_not_wait_for_the_slot() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = map(&directory);
    let begun = std::time::Instant::now();
    // At any time, one of the two slots is minutes away.
    for number in [0, 500] {
        map.set_flush_slot(Some(FlushSlot { number, round: 1000 }));
        map.store_soon();
        map.commit(batch(&[("a", Some("1"))])).expect("commits");
        while !map.sealed.is_empty() {
            assert!(begun.elapsed() < Duration::from_secs(60), "it waits for its slot");
            thread::sleep(Duration::from_millis(1));
            map.settle(false).expect("stores");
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
    fs::remove_dir_all(map.tree.keyspace.path().join("tables")).expect("removed");
    map.commit(batch(&[("a", Some("1"))])).expect("commits");
    synod_replica::map::StateMap::persist(&mut map, Ticket(1)).expect("begins");
    for result in [map.store_all(), map.check(), map.commit(batch(&[("b", Some("2"))]))] {
        let error = result.expect_err("the folder is missing").to_string();
        assert!(error.contains("No such file"), "{error}");
    }
    // A closed channel would stop the member without the cause.
    assert_eq!(persisted.try_recv(), Err(mpsc::TryRecvError::Empty));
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
    assert!(map.tree.keyspace.l0_table_count() <= RUNS_MAX);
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
    let tree = map.tree.clone();
    let blocked = tree.values();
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
