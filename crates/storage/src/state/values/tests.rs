use super::super::snapshot::FileView;
use super::super::{FileMap, open_for_test as open};
use super::*;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};
use synod_protocols::Rng;
use synod_replica::map::{OrderedMap, StateMap, WriteBatch};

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

fn folder(map: &FileMap) -> PathBuf {
    map.tree.keyspace.path().join(FOLDER)
}

/// Waits until the value files have this total size.
fn wait_for_bytes(folder: &Path, expected: u64) {
    let begun = Instant::now();
    loop {
        let files = fs::read_dir(folder).into_iter().flatten().flatten();
        let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        if bytes == expected {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{bytes} bytes instead of {expected}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn pairs(map: &FileMap, view: &FileView) -> BTreeMap<Bytes, Bytes> {
    let mut pairs = BTreeMap::new();
    let mut visit = |key: &Bytes, value: &Bytes| {
        pairs.insert(key.clone(), value.clone());
        ControlFlow::Continue(())
    };
    map.scan_view(view, b"w", &mut synod_replica::map::skip_removed(&mut visit)).expect("scans");
    pairs
}

#[test]
fn merges_do_not_copy_large_values() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..2000, 0..0);
    store(&mut map, 2000..4000, 0..0);
    map.tree.keyspace.major_compact().expect("merges");
    assert!(map.tree.keyspace.disk_space() < 4000 * 12);
    assert!(map.used_bytes() > 4000 * VALUE_BYTES);
    wait_for_bytes(&folder(&map), 4000 * VALUE_BYTES);
    assert_eq!(map.get(&key(3999)).expect("reads"), Some(value(3999)));
}

#[test]
fn a_large_memtable_has_several_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    let count = FILE_BYTES / VALUE_BYTES + 10;
    store(&mut map, 0..count, 0..0);
    assert_eq!(fs::read_dir(folder(&map)).expect("a list").count(), 2);
    assert!((0..count).all(|number| map.get(&key(number)).expect("reads") == Some(value(number))));
}

#[test]
fn the_space_of_removed_values_is_freed_after_the_last_view() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..100, 0..0);
    store(&mut map, 100..200, 0..0);
    let view = map.view().expect("a view");
    store(&mut map, 0..0, 0..190);
    store(&mut map, 0..0, 0..0);
    wait_for_bytes(&folder(&map), 210 * VALUE_BYTES);
    assert_eq!(pairs(&map, &view).len(), 200);
    drop(view);
    wait_for_bytes(&folder(&map), 10 * VALUE_BYTES);
    assert_eq!(map.get(&key(189)).expect("reads"), None);
    assert_eq!(map.get(&key(190)).expect("reads"), Some(value(190)));
}

#[test]
fn values_are_not_copied_while_a_slow_sweep_removes_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..100, 0..0);
    store(&mut map, 0..0, 0..60);
    // Without a memtable for twelve seconds, the flush thread checks if the member is idle.
    for number in 60..90 {
        let mut writes = WriteBatch::default();
        writes.remove(key(number));
        map.commit(writes).expect("commits");
        std::thread::sleep(Duration::from_millis(450));
    }
    assert!(!folder(&map).join("2").exists(), "the values were copied");
    store(&mut map, 0..0, 0..0);
    store(&mut map, 0..0, 0..0);
    wait_for_bytes(&folder(&map), 10 * VALUE_BYTES);
}

#[test]
fn random_writes_collections_and_restarts_keep_all_values() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    let (mut model, mut rng) = (BTreeMap::new(), Rng::new(5));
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
                map = open(directory.path()).expect("opens");
                let bytes: usize = model.values().map(Bytes::len).sum();
                assert_eq!(map.tree.values().live_bytes(), bytes as u64, "round {round}");
            }
            1..10 => map.store_all().expect("stores"),
            _ => {}
        }
        let view = map.view().expect("a view");
        assert_eq!(pairs(&map, &view), model, "round {round}");
    }
}

#[test]
fn a_file_that_a_crash_left_without_its_run_is_removed() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..10, 0..0);
    let folder = folder(&map);
    drop(map);
    fs::write(folder.join("2"), "incomplete").expect("written");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 10..20, 0..0);
    wait_for_bytes(&folder, 20 * VALUE_BYTES);
}

#[test]
fn a_missing_or_truncated_file_is_refused_at_the_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..10, 0..0);
    let file = folder(&map).join("1");
    drop(map);
    let refusal = || open(directory.path()).err().expect("refused").to_string();
    fs::write(&file, "short").expect("written");
    assert!(refusal().contains("has 5 bytes instead of 10000"), "{}", refusal());
    fs::remove_file(&file).expect("removed");
    assert!(refusal().contains("is missing"), "{}", refusal());
}

#[test]
fn a_damaged_value_is_neither_returned_nor_copied() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..10, 0..0);
    let file = folder(&map).join("1");
    let mut bytes = fs::read(&file).expect("read");
    bytes[9500] ^= 1;
    fs::write(&file, bytes).expect("written");
    let error = map.get(&key(9)).expect_err("damaged").to_string();
    assert_eq!(error, format!("{} is damaged: the value at byte 9000 has a wrong checksum", file.display()));
    store(&mut map, 0..0, 0..8);
    // The collection after this memtable finds the damage. It ends before the next memtable is stored.
    store(&mut map, 0..0, 0..0);
    store(&mut map, 0..0, 0..0);
    assert_eq!(map.check().expect_err("damaged").to_string(), error);
}

#[test]
fn an_installed_state_replaces_the_value_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..10, 0..0);
    let (old, view) = (folder(&map), map.view().expect("a view"));
    map.stage(true, vec![(key(0), value(77))]).expect("stages");
    map.install(WriteBatch::default()).expect("installs");
    assert_eq!(pairs(&map, &view)[&key(0)], value(0));
    drop((view, map));
    let map = open(directory.path()).expect("opens");
    assert_eq!(map.get(&key(0)).expect("reads"), Some(value(77)));
    assert!(!old.exists());
}

#[test]
fn files_with_many_pages_have_the_values_that_were_not_removed() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    let (mut model, mut rng) = (BTreeMap::new(), Rng::new(6));
    // Some files end with a full page. Odd numbers are never keys.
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
        map = open(directory.path()).expect("opens");
        for key in (0..end + 2).map(key) {
            assert_eq!(map.get(&key).expect("reads").as_ref(), model.get(&key), "round {round}");
        }
        for _ in 0..20 {
            let (from, to) = (key(rng.below(end)), key(rng.below(end + 9)));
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
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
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

#[test]
fn the_index_of_a_file_is_removed_with_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..600, 0..0);
    assert_eq!(map.tree.keyspace.prefix([RESERVED]).count(), 4);
    store(&mut map, 0..0, 0..600);
    assert_eq!(map.tree.keyspace.prefix([RESERVED]).count(), 0);
}

#[test]
fn a_missing_or_invalid_page_is_damage() {
    for page in [None, Some(&b"\x00\x00\x01w\xff\xff\x7f1234"[..]), Some(b"\x00\x00\x01w\x011234")] {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path()).expect("opens");
        store(&mut map, 0..10, 0..0);
        let mut run = map.tree.keyspace.start_ingestion().expect("begins");
        match page {
            None => run.write_tombstone(page_key(1, 0)).expect("written"),
            Some(page) => run.write(page_key(1, 0), page).expect("written"),
        }
        run.finish().expect("stored");
        map.tables.renew();
        let error = map.get(&key(5)).expect_err("damaged");
        assert!(error.is_damage() && error.to_string().contains("a page of its index"), "{error}");
    }
}

#[test]
fn files_with_a_pointer_for_each_value_are_converted() {
    const FILES: u8 = 20;
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    let key = |file: u8, last: u8| Bytes::from(vec![b'w', file, last]);
    // An earlier conversion has crashed between its two runs.
    let mut writes = WriteBatch::default();
    writes.put(key(2, 0), "one".into());
    writes.put(key(2, 2), "two".into());
    map.commit(writes).expect("commits");
    map.store_all().expect("stores");
    let (folder, mut expected) = (folder(&map), BTreeMap::new());
    let mut run = map.tree.keyspace.start_ingestion().expect("begins");
    for file in 2..2 + FILES {
        fs::write(folder.join(file.to_string()), "onegonetwo").expect("written");
        for (key, offset, value) in [(key(file, 0), 0, "one"), (key(file, 2), 7, "two")] {
            let checksum = crc32fast::hash(&[&key, value.as_bytes()].concat()).to_le_bytes();
            run.write(key.clone(), [&[file, offset, 3][..], &checksum].concat()).expect("written");
            expected.insert(key, Bytes::from(value));
        }
    }
    for file in 2..2 + FILES {
        let descriptor = [10, 2, 6, 3, b'w', file, 0, 3, b'w', file, 2];
        run.write([RESERVED, 0, 0, 0, 0, 0, 0, 0, file], descriptor).expect("written");
    }
    run.finish().expect("stored");
    drop(map);
    for _ in 0..2 {
        let mut map = open(directory.path()).expect("opens");
        let view = map.view().expect("a view");
        assert_eq!(pairs(&map, &view), expected);
        drop(view);
        assert_eq!(map.tree.keyspace.range(&b"w"[..]..&DESCRIPTORS[..]).count(), 0);
        wait_for_bytes(&folder, 6 * u64::from(FILES));
    }
}

#[test]
fn the_format_is_pinned() {
    let mut index = index::Builder::default();
    index.add(b"wa", 200, 0x0102_0304);
    index.add(b"wbc", 100, 5);
    let (mut descriptor, pages) = index.finish();
    assert_eq!(pages, [b"\x00\x00\x02wa\xc8\x01\x04\x03\x02\x01\x01\x02bc\x64\x05\0\0\0"]);
    descriptor.remove(1, 100).expect("it has the value");
    descriptor.earlier_bytes = 200;
    assert_eq!(descriptor.encode(), b"\xac\x02\x01\xc8\x01\x01\x02wa\x03wbc\x01\x02");
    assert_eq!(Descriptor::decode(&descriptor.encode()), Some(descriptor));
    assert_eq!(descriptor_key(3), b"\xff\x01\0\0\0\0\0\0\0\x03");
    assert_eq!(page_key(3, 4), b"\xff\x02\0\0\0\0\0\0\0\x03\0\0\0\x04");
}
