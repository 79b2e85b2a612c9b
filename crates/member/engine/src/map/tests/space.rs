//! The space of dead pairs returns, and their tombstones do not slow reads down.

use super::*;

fn key(prefix: &str, number: u64) -> Bytes {
    format!("{prefix}{number:06}").into()
}

/// Commits values of `bytes` bytes, or removals.
fn write(map: &mut FileMap, prefix: &str, numbers: impl Iterator<Item = u64>, bytes: Option<usize>) {
    let value = bytes.map(|bytes| Bytes::from(vec![7; bytes]));
    let mut writes = WriteBatch::default();
    numbers.for_each(|number| _ = writes.set(key(prefix, number), value.clone()));
    map.commit(writes).expect("commits");
}

/// Polls the map as if the next survey were due.
fn poll(map: &mut FileMap, is_short: bool) {
    map.surveys.begun = None;
    map.poll(is_short).expect("polls");
}

fn shrink_to(map: &mut FileMap, dir: &Dir, bytes: u64, is_short: bool) {
    until(map, "the files have shrunk", |map| {
        poll(map, is_short);
        size(dir, "") < bytes
    });
}

#[test]
fn an_idle_map_frees_removed_and_replaced_values() {
    for (prefix, successor) in [("k", None), ("k", Some(1)), ("w", None)] {
        let directory = Dir::default();
        let mut map = open(&directory);
        write(&mut map, "a", 0..5000, Some(1));
        write(&mut map, prefix, 0..100, Some(100_000));
        map.store_all().expect("stores");

        write(&mut map, prefix, 0..100, successor);
        shrink_to(&mut map, &directory, 1 << 20, false);
        assert_eq!(keys(&map, "a", None, usize::MAX).len(), 5000 + successor.map_or(0, |_| 100));
    }
}

#[test]
fn a_map_that_is_short_of_space_also_frees_a_small_part() {
    for prefix in ["k", "w"] {
        let directory = Dir::default();
        let mut map = open(&directory);
        write(&mut map, prefix, 0..100, Some(20_000));
        map.store_all().expect("stores");

        write(&mut map, prefix, 0..20, None);
        shrink_to(&mut map, &directory, 1_700_000, true);
        assert_eq!(keys(&map, prefix, None, usize::MAX).len(), 80);
    }
}

#[test]
fn the_reader_of_a_queue_passes_each_tombstone_once() {
    let directory = Dir::default();
    let mut map = open(&directory);
    write(&mut map, "q", 0..1001, Some(1));
    write(&mut map, "q", 0..1000, None);
    for head in 1000..1500 {
        assert_eq!(keys(&map, "q", Some("r"), 1), [key("q", head)]);
        write(&mut map, "q", head + 1..head + 2, Some(1));
        write(&mut map, "q", head..head + 1, None);
    }
    assert_eq!(map.skipped_tombstones(), 1499);
}

#[test]
fn scattered_tombstones_are_dropped_if_reads_keep_passing_them() {
    let directory = Dir::default();
    let mut map = open(&directory);
    write(&mut map, "a", 0..10, Some(20_000));
    write(&mut map, "k", 0..2000, Some(1));
    map.store_all().expect("stores");
    write(&mut map, "k", (0..2000).filter(|number| number % 20 > 0), None);
    map.store_all().expect("stores");
    until(&mut map, "the tombstones are gone", |map| {
        assert_eq!(keys(map, "k", None, usize::MAX).len(), 100);
        poll(map, false);
        stored_pairs(map) == 110
    });
}

#[test]
fn reverted_removals_hide_nothing() {
    let directory = Dir::default();
    let mut map = open(&directory);
    write(&mut map, "k", 0..500, Some(1));
    write(&mut map, "k", 0..1, None);
    map.store_all().expect("stores");
    write(&mut map, "k", 0..500, None);
    assert!(keys(&map, "k", None, usize::MAX).is_empty());
    map.revert().expect("reverts");
    assert_eq!(keys(&map, "k", None, usize::MAX).len(), 499);
}

#[test]
fn rewrites_and_jumps_change_no_read() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let mut model = BTreeMap::new();
    let mut rng = Rng::new(8);
    for round in 0..300 {
        let first = rng.below(1500);
        let step = [1, 1, 7, 90][rng.below(4) as usize];
        let numbers = (first..first + rng.below(500)).step_by(step);
        let bytes = (step > 1 || rng.chance(1, 5)).then_some(round);
        model.extend(numbers.clone().map(|number| (key("k", number), bytes)));
        write(&mut map, "k", numbers, bytes);
        match rng.below(24) {
            0 => defragment(&mut map),
            1..4 => map.store_all().expect("stores"),
            4..8 => poll(&mut map, true),
            _ => {}
        }

        for _ in 0..3 {
            let start = rng.below(1500);
            let range = key("k", start)..key("k", start + rng.below(1000));
            let mut found = Vec::new();
            let mut visit = |key: &Bytes, value: &Bytes| {
                found.push((key.clone(), value.len()));
                ControlFlow::Continue(())
            };
            map.scan(&range.start, Some(&range.end), &mut visit).expect("scans");
            let expected = model.range(range).filter_map(|(key, bytes)| Some((key.clone(), (*bytes)?)));
            assert_eq!(found, Vec::from_iter(expected), "round {round}");
        }
    }
}
