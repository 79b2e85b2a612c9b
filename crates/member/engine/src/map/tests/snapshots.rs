//! Views, and received states.

use super::*;
use crate::map::snapshot::STAGE_BYTES;
use synod_replica::StagingStep;

fn batch(from: u32, to: u32, value: &str) -> WriteBatch {
    let mut batch = WriteBatch::default();
    (from..to).for_each(|i| batch.put(format!("k{i:05}").into(), value.to_owned().into()));
    batch
}

fn pairs(map: &FileMap, view: Option<&View>) -> Vec<(Bytes, Bytes)> {
    let mut pairs = Vec::new();
    let mut visit = |key: &Bytes, value: &Bytes| {
        pairs.push((key.clone(), value.clone()));
        ControlFlow::Continue(())
    };
    match view {
        Some(view) => view.scan(b"", None, &mut visit).expect("scans"),
        None => map.scan(b"a", None, &mut visit).expect("scans"),
    }
    pairs
}

fn wait_until_ready(map: &mut FileMap, next: StagingStep) {
    until(map, "it is ready", |map| map.poll_staging(next).expect("stores"));
}

#[test]
fn staging_takes_two_runs_without_waiting_for_the_disk() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.stage(true, Vec::new()).expect("stages");
    let theirs = ["k1", "k2"].map(|key| (Bytes::from(key), Bytes::from(vec![b'.'; STAGE_BYTES as usize])));
    for pair in &theirs {
        assert!(map.poll_staging(StagingStep::Stage).expect("polls"));
        map.stage(false, vec![pair.clone()]).expect("stages");
    }
    for next in [StagingStep::Stage, StagingStep::Unstage, StagingStep::Install] {
        assert!(!map.poll_staging(next).expect("polls"), "{next:?}");
    }
    wait_until_ready(&mut map, StagingStep::Install);
    assert_eq!(files(&directory, ".table").len(), 2, "both are stored before the installation");
    map.install(WriteBatch::default()).expect("installs");
    assert!(pairs(&map, None) == theirs);
}

#[test]
fn an_installation_is_postponed_while_a_memtable_of_the_old_state_is_stored() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
    wait_until_ready(&mut map, StagingStep::Install);
    map.commit(batch(0, 10, "mine")).expect("commits");
    map.seal(None);
    assert!(!map.poll_staging(StagingStep::Install).expect("polls"));
    wait_until_ready(&mut map, StagingStep::Install);
    map.install(WriteBatch::default()).expect("installs");
    assert_eq!(pairs(&map, None), [("k".into(), "theirs".into())]);
}

#[test]
fn polling_begins_a_request_to_persist_that_has_waited_for_a_flush() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.commit(batch(0, 1, "first")).expect("commits");
    map.seal(None);
    map.commit(batch(1, 2, "second")).expect("commits");
    map.persist(Ticket(1)).expect("it waits");
    until(&mut map, "both are stored", |map| map.poll(false).is_ok() && stored_pairs(map) == 2);
}

#[test]
fn optional_writes_wait_only_for_a_complete_snapshot() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
    for next in [StagingStep::Stage, StagingStep::Install, StagingStep::Unstage] {
        wait_until_ready(&mut map, next);
        assert_eq!(map.is_behind().expect("stores"), next == StagingStep::Install, "{next:?}");
    }
}

#[test]
fn a_snapshot_passes_many_removed_keys_in_several_parts() {
    use synod_replica::map::{read_pairs, read_part};

    let directories = [(); 2].map(|()| Dir::default());
    let mut map = open(&directories[0]);
    map.commit(batch(0, 25_001, "value")).expect("commits");
    let mut removal = WriteBatch::default();
    (0..25_000).for_each(|i| removal.remove(format!("k{i:05}").into()));
    map.commit(removal).expect("commits");
    let source = map;
    let mut target = open(&directories[1]);
    let view = source.view();
    let mut next = Some(Bytes::new());
    let mut parts = 0;
    while let Some(from) = next {
        let part = read_part(&view, &from, 1 << 20, |_| false).expect("reads");
        target.stage(parts == 0, read_pairs(part.bytes, None).expect("valid")).expect("stages");
        (next, parts) = (part.next, parts + 1);
    }
    assert_eq!(parts, 3);
    target.install(Default::default()).expect("installs");
    let value = |key: &[u8]| target.get(key).expect("reads");
    assert_eq!([value(b"k24999"), value(b"k25000")], [None, Some("value".into())]);
}

#[test]
fn a_view_is_unchanged_by_later_writes() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.commit(batch(0, 300, "old")).expect("commits");
    map.store_all().expect("stores");
    map.commit(batch(100, 200, "sealed")).expect("commits");
    map.seal(None);
    let mut removal = batch(150, 400, "memtable");
    removal.remove("k00000".into());
    map.commit(removal).expect("commits");
    let expected = pairs(&map, None);
    let view = map.view();
    map.commit(batch(0, 500, "new")).expect("commits");
    map.store_all().expect("stores");
    merge_all(&map);
    assert_eq!(pairs(&map, Some(&view)), expected);
    assert_ne!(pairs(&map, None), expected);
}

#[test]
fn a_view_causes_no_flush_and_a_revert_goes_back_behind_it() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.commit(batch(0, 1, &"v".repeat(4 << 20))).expect("commits");
    let view = map.view();
    assert_eq!((map.frozen.len(), map.sealed.len()), (0, 0));
    map.revert().expect("reverts");
    assert_eq!((pairs(&map, None).len(), pairs(&map, Some(&view)).len()), (0, 1));
}

#[test]
fn a_revert_keeps_the_commits_before_a_waiting_request_to_persist() {
    let directory = Dir::default();
    let mut map = open(&directory);
    for number in 0..2 {
        map.commit(batch(number, number + 1, "kept")).expect("commits");
        map.persist(Ticket(number.into())).expect("begins");
    }
    let expected = pairs(&map, None);
    let mut writes = batch(0, 3, "discarded");
    writes.put("cached".into(), "discarded".into());
    map.commit(writes).expect("commits");
    map.revert().expect("reverts");
    assert_eq!(map.get(b"cached").expect("reads"), None);
    drop(map);
    assert_eq!(pairs(&open(&directory), None), expected);
}

#[test]
fn room_for_changes_is_limited_only_while_a_memtable_is_being_stored() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.commit(batch(0, 10, "stored")).expect("commits");
    assert_eq!(map.room_bytes(), usize::MAX);
    map.seal(None);
    assert_eq!(map.room_bytes(), map.memtable_bytes_max());
    map.memtable.write(&mut borrowed(&batch(0, 10, "new")));
    assert_eq!(map.room_bytes(), map.memtable_bytes_max() - map.memtable.bytes());
    map.settle(true).expect("stores");
    assert_eq!(map.room_bytes(), usize::MAX);
}

#[test]
fn cached_records_of_the_old_state_are_not_read_after_an_installation() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let mut writes = WriteBatch::default();
    writes.put("changed".into(), "mine".into());
    writes.put("cleared".into(), "mine".into());
    map.commit(writes).expect("commits");
    map.stage(true, vec![("changed".into(), "theirs".into())]).expect("stages");
    map.install(WriteBatch::default()).expect("installs");
    assert_eq!(map.get(b"changed").expect("reads"), Some("theirs".into()));
    assert_eq!(map.get(b"cleared").expect("reads"), None);
}

#[test]
fn an_installed_state_replaces_the_old_one_and_survives_reopening() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.commit(batch(0, 100, "mine")).expect("commits");
    map.store_all().expect("stores");
    map.commit(batch(100, 200, "mine too")).expect("commits");
    let theirs: Vec<_> =
        (50..20_000).map(|i| (Bytes::from(format!("k{i:05}")), Bytes::from(vec![b'.'; 1000]))).collect();
    for (i, part) in theirs.chunks(500).enumerate() {
        map.stage(i == 0, part.to_vec()).expect("stages");
        wait_until_ready(&mut map, StagingStep::Stage);
    }
    assert_eq!(pairs(&map, None).len(), 200, "it goes on serving");
    map.install(batch(60, 61, "ours")).expect("installs");
    let mut expected = theirs;
    expected[10].1 = "ours".into();
    assert_eq!(pairs(&map, None), expected);
    map.commit(batch(0, 1, "later")).expect("commits");
    drop(map);
    let map = open(&directory);
    assert_eq!(pairs(&map, None).len(), expected.len() + 1);
    assert_eq!(files(&directory, ".table").len(), map.tree().current().tables().count());
}

#[test]
fn a_restart_before_the_installation_leaves_the_old_state() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.commit(batch(0, 100, "mine")).expect("commits");
    map.store_all().expect("stores");
    map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
    wait_until_ready(&mut map, StagingStep::Install);
    drop(map);
    let mut map = open(&directory);
    assert_eq!((pairs(&map, None).len(), files(&directory, ".table").len()), (100, 1));
    // It can be staged again.
    map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
    map.install(WriteBatch::default()).expect("installs");
    assert_eq!(pairs(&map, None), [("k".into(), "theirs".into())]);
}

#[test]
fn an_installed_state_survives_after_an_abandoned_one_and_a_restart() {
    let directory = Dir::default();
    let theirs = || vec![(Bytes::from("k"), Bytes::from("theirs"))];
    let mut map = open(&directory);
    for _ in 0..3 {
        map.stage(true, theirs()).expect("stages");
        map.unstage();
        drop(map);
        map = open(&directory);
        map.stage(true, theirs()).expect("stages");
        map.install(WriteBatch::default()).expect("installs");
        drop(map);
        map = open(&directory);
        assert_eq!(pairs(&map, None), theirs());
    }
}

#[test]
fn staging_again_discards_earlier_parts() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.stage(true, vec![("a".into(), "1".into())]).expect("stages");
    map.stage(true, vec![("b".into(), "2".into())]).expect("stages");
    map.install(WriteBatch::default()).expect("installs");
    assert_eq!(pairs(&map, None), [("b".into(), "2".into())]);
}

#[test]
fn persisted_values_are_in_the_tree() {
    let directory = Dir::default();
    let (mut map, scheduler) = open_with(&directory, StateOptions::default());
    let wait_for = |map: &mut FileMap, ticket| {
        until(map, "it is persisted", |map| {
            map.settle(false).is_ok() && scheduler.take_persisted() == [Ticket(ticket)]
        });
    };
    map.persist(Ticket(1)).expect("there is nothing to store");
    wait_for(&mut map, 1);
    map.commit(batch(0, 10, "sealed")).expect("commits");
    map.seal(None);
    map.commit(batch(10, 20, "memtable")).expect("commits");
    map.persist(Ticket(2)).expect("begins");
    wait_for(&mut map, 2);
    assert_eq!(stored_pairs(&map), 20);
}

#[test]
fn a_cached_read_never_waits_for_the_disk_and_finds_what_a_view_has_read() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let mut writes = batch(0, 1_000, "v");
    writes.put("w".into(), "large".into());
    map.commit(writes).expect("commits");
    drop(map);

    let map = open(&directory);
    directory.drop_caches();
    let before = directory.disk_reads();
    let count = |map: &FileMap| {
        let mut count = 0;
        let scanned = map.scan_cached(b"k", None, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        });
        scanned.map(|result| result.map(|()| count).expect("scans"))
    };
    assert!(
        count(&map).is_pending()
            && map.get_cached(b"k00001").is_pending()
            && map.get_cached(b"w").is_pending()
    );
    assert_eq!((directory.disk_reads(), map.damage()), (before, None));

    pairs(&map, Some(&map.view()));
    assert_eq!(count(&map), std::task::Poll::Ready(1_001));
}

#[test]
fn views_and_the_map_share_only_the_gaps_that_hold_for_both() {
    let mut removal = WriteBatch::default();
    (0..1_000).for_each(|i| removal.remove(format!("k{i:05}").into()));
    let mut map = open(&Dir::default());
    map.commit(batch(0, 1_000, "v")).expect("commits");
    let full = map.view();
    map.commit(removal.clone()).expect("commits");
    let empty = map.view();
    map.commit(batch(500, 501, "new")).expect("commits");
    assert_eq!((pairs(&map, Some(&empty)).len(), pairs(&map, None).len()), (0, 1));
    assert_eq!(pairs(&map, Some(&full)).len(), 1_000);

    let mut map = open(&Dir::default());
    map.commit(removal).expect("commits");
    let empty = map.view();
    map.commit(batch(2_000, 2_001, "elsewhere")).expect("commits");
    pairs(&map, Some(&empty));
    pairs(&map, None);
    assert_eq!(map.skipped_tombstones(), 1_000);
}

/// Returns a map that has staged a state, and whose flush then waits for space.
fn waiting_for_space(directory: &Dir) -> FileMap {
    let mut map = open(directory);
    map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
    wait_until_ready(&mut map, StagingStep::Install);
    directory.set_faults(SimFaults { is_full: true, ..SimFaults::default() });
    map.commit(batch(0, 10, "mine")).expect("commits");
    map.persist(Ticket(1)).expect("begins");
    until(&mut map, "it waits", |map| map.stalled() > Duration::from_secs(5));
    map
}

#[test]
fn an_abandoned_state_is_removed_while_a_flush_waits_for_space() {
    let directory = Dir::default();
    let mut map = waiting_for_space(&directory);
    map.unstage();
    until(&mut map, "its files are gone", |_| files(&directory, ".table").is_empty());
}

#[test]
fn a_flush_that_waits_for_space_adds_nothing_to_an_installed_state() {
    let directory = Dir::default();
    let mut map = waiting_for_space(&directory);
    directory.set_faults(SimFaults::default());
    map.install(WriteBatch::default()).expect("installs");
    let end = map.tree().now() + Duration::from_secs(30);
    until(&mut map, "the flush would have ended", |map| map.tree().now() > end);
    assert_eq!(pairs(&map, None), [("k".into(), "theirs".into())]);
}
