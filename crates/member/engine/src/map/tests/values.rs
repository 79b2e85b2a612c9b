//! Large values in their own files.

use super::*;
use crate::tree::table::VALUE_FILE_BYTES;
use crate::tree::values::ValueFile;
use std::ops::Range;

const VALUE_BYTES: u64 = 1000;

fn key(number: u64) -> Bytes {
    format!("w{number:06}").into()
}

fn value(number: u64) -> Bytes {
    number.to_be_bytes().repeat(VALUE_BYTES as usize / 8).into()
}

/// Stores one memtable.
fn store(map: &mut FileMap, put: Range<u64>, removed: Range<u64>) {
    let mut writes = WriteBatch::default();
    writes.put("m".into(), "1".into());
    put.for_each(|number| writes.put(key(number), value(number)));
    removed.for_each(|number| writes.remove(key(number)));
    map.commit(writes).expect("commits");
    map.store_all().expect("stores");
}

/// Waits until the value files have this total size, and at most 4 % more for their indexes.
fn wait_for_bytes(map: &mut FileMap, dir: &Dir, expected: u64) {
    let sizes = expected..=expected + expected / 25;
    until(map, "the value files have the expected size", |_| sizes.contains(&size(dir, ".values")));
}

fn pairs(view: &View) -> BTreeMap<Bytes, Bytes> {
    let mut pairs = BTreeMap::new();
    let mut visit = |key: &Bytes, value: &Bytes| {
        pairs.insert(key.clone(), value.clone());
        ControlFlow::Continue(())
    };
    view.scan(b"w", None, &mut visit).expect("scans");
    pairs
}

#[test]
fn merges_do_not_copy_large_values() {
    let directory = Dir::default();
    let mut map = open(&directory);
    store(&mut map, 0..2000, 0..0);
    store(&mut map, 2000..4000, 0..0);
    let before = files(&directory, ".values");
    merge_all(&map);
    assert_eq!(files(&directory, ".values"), before);
    assert!(map.used_bytes() > 4000 * VALUE_BYTES);
    wait_for_bytes(&mut map, &directory, 4000 * VALUE_BYTES);
    assert_eq!(map.get(&key(3999)).expect("reads"), Some(value(3999)));
}

#[test]
fn a_large_memtable_has_several_files() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let count = VALUE_FILE_BYTES / VALUE_BYTES + 10;
    store(&mut map, 0..count, 0..0);
    assert_eq!(files(&directory, ".values").len(), 2);
    assert!((0..count).all(|number| map.get(&key(number)).expect("reads") == Some(value(number))));
}

#[test]
fn the_space_of_removed_values_is_freed_after_the_last_view() {
    let directory = Dir::default();
    let mut map = open(&directory);
    store(&mut map, 0..100, 0..0);
    store(&mut map, 100..200, 0..0);
    let view = map.view();
    store(&mut map, 0..0, 0..190);
    store(&mut map, 0..0, 0..0);
    wait_for_bytes(&mut map, &directory, 210 * VALUE_BYTES);
    assert_eq!(pairs(&view).len(), 200);
    drop(view);
    wait_for_bytes(&mut map, &directory, 10 * VALUE_BYTES);
    assert_eq!(map.get(&key(189)).expect("reads"), None);
    assert_eq!(map.get(&key(190)).expect("reads"), Some(value(190)));
}

#[test]
fn random_writes_collections_and_restarts_keep_all_values() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let mut model = BTreeMap::new();
    let mut rng = Rng::new(5);
    for round in 0..200 {
        let mut writes = WriteBatch::default();
        for _ in 0..rng.below(20) {
            let key = key(round / 2 + rng.below(60));
            if rng.chance(1, 2) {
                model.remove(&key);
                writes.remove(key);
            } else {
                let value = value(round).slice(..rng.below(4) as usize * 300);
                model.insert(key.clone(), value.clone());
                writes.put(key, value);
            }
        }
        map.commit(writes).expect("commits");
        match rng.below(20) {
            0 => {
                drop(map);
                map = open(&directory);
                let bytes: usize = model.values().map(Bytes::len).sum();
                let live = |file: &ValueFile| file.table.descriptor.value_bytes - file.removed.bytes;
                assert_eq!(
                    map.tree().current().values.files().map(live).sum::<u64>(),
                    bytes as u64,
                    "round {round}"
                );
            }
            1..10 => map.store_all().expect("stores"),
            _ => {}
        }
        let view = map.view();
        assert_eq!(pairs(&view), model, "round {round}");
    }
}

#[test]
fn a_file_that_a_crash_left_without_its_run_is_removed() {
    let directory = Dir::default();
    let mut map = open(&directory);
    store(&mut map, 0..10, 0..0);
    let dir = &directory;
    drop(map);
    dir.alter("00000003.values", Some(vec![0; 5000]));
    let mut map = open(&directory);
    store(&mut map, 10..20, 0..0);
    wait_for_bytes(&mut map, dir, 20 * VALUE_BYTES);
}

#[test]
fn a_damaged_value_is_neither_returned_nor_copied() {
    let directory = Dir::default();
    let mut map = open(&directory);
    store(&mut map, 0..10, 0..0);
    let file = files(&directory, ".values").remove(0);
    until(&mut map, "the first pass has ended", |map| map.scrub_status().passes == 1);
    let mut bytes = directory.contents()[&file].clone();
    bytes[9500] ^= 1;
    directory.alter(&file, Some(bytes));
    store(&mut map, 0..0, 0..8);
    store(&mut map, 0..0, 0..0);
    until(&mut map, "the collection finds the damage", |map| map.is_damaged());
    let error = map.get(&key(9)).expect_err("damaged").to_string();
    let what = "the 1000 bytes at offset 9000 have a wrong checksum";
    assert_eq!(error, format!("state/{file} is damaged: {what}"));
    assert_eq!(map.get(&key(8)).expect("reads"), Some(value(8)));
    map.check().expect("damage does not stop the member");
}

#[test]
fn an_installed_state_replaces_the_value_files() {
    let directory = Dir::default();
    let mut map = open(&directory);
    store(&mut map, 0..10, 0..0);
    let old = files(&directory, ".values").remove(0);
    let view = map.view();
    map.stage(true, vec![(key(0), value(77))]).expect("stages");
    map.install(WriteBatch::default()).expect("installs");
    assert_eq!(pairs(&view)[&key(0)], value(0));
    drop((view, map));
    let map = open(&directory);
    assert_eq!(map.get(&key(0)).expect("reads"), Some(value(77)));
    assert!(directory.len(&old).is_err());
}

#[test]
fn files_with_many_blocks_have_the_values_that_were_not_removed() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let mut model = BTreeMap::new();
    let mut rng = Rng::new(6);
    // Odd numbers are never keys.
    let mut end = 0;
    for (round, count) in [256, 1, 700, 512, 255, 257, 0, 0, 0].into_iter().enumerate() {
        let mut writes = WriteBatch::default();
        for _ in 0..end / 8 {
            let key = key(rng.below(end));
            model.remove(&key);
            writes.remove(key);
        }
        for number in (end..end + 2 * count).step_by(2) {
            model.insert(key(number), value(number).slice(..number as usize % 200));
            writes.put(key(number), model[&key(number)].clone());
        }
        end += 2 * count;
        map.commit(writes).expect("commits");
        drop(map);
        map = open(&directory);
        for key in (0..end + 2).map(key) {
            assert_eq!(map.get(&key).expect("reads").as_ref(), model.get(&key), "round {round}");
        }
        for _ in 0..20 {
            let from = key(rng.below(end));
            let to = key(rng.below(end + 9));
            let mut found = Vec::new();
            let mut visit = |key: &Bytes, value: &Bytes| {
                found.push((key.clone(), value.clone()));
                ControlFlow::Continue(())
            };
            map.scan(&from, Some(&to), &mut visit).expect("scans");
            let expected = model.range(from..).take_while(|(key, _)| **key < to);
            assert!(found.iter().map(|(key, value)| (key, value)).eq(expected), "round {round}");
        }
    }
}

#[test]
fn a_scan_has_the_large_values_between_the_other_pairs() {
    let directory = Dir::default();
    let mut map = open(&directory);
    let mut writes = WriteBatch::default();
    ["v", "w", "wz", "x"].into_iter().for_each(|key| writes.put(key.into(), key.into()));
    map.commit(writes).expect("commits");
    map.store_all().expect("stores");
    for (from, to, expected) in
        [("", "y", "vwwzx"), ("", "w", "v"), ("wa", "x", "wz"), ("x", "z", "x"), ("x", "wz", "")]
    {
        let mut found = Vec::new();
        let mut visit = |_: &Bytes, value: &Bytes| {
            found.extend_from_slice(value);
            ControlFlow::Continue(())
        };
        map.scan(from.as_bytes(), Some(to.as_bytes()), &mut visit).expect("scans");
        assert_eq!(found, expected.as_bytes());
    }
}
