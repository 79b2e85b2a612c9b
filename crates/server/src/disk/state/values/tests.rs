use super::super::snapshot::FileView;
use super::super::{FileMap, open_for_test as open};
use super::*;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};
use synod_node::kv::StateMap;
use synod_protocols::Rng;
use synod_store::{OrderedMap, WriteBatch};

const VALUE_BYTES: u64 = 1000;

fn key(number: u64) -> Bytes {
    format!("w{number:06}").into()
}

fn value(number: u64) -> Bytes {
    number.to_be_bytes().repeat(VALUE_BYTES as usize / 8).into()
}

/// Stores one layer.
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
    map.scan_view(view, b"w", &mut visit).expect("scans");
    pairs
}

#[test]
fn merges_do_not_copy_large_values() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut map = open(directory.path()).expect("opens");
    store(&mut map, 0..2000, 0..0);
    store(&mut map, 2000..4000, 0..0);
    map.tree.keyspace.major_compact().expect("merges");
    assert!(map.tree.keyspace.disk_space() < 4000 * 32);
    assert!(map.used_bytes() > 4000 * VALUE_BYTES);
    wait_for_bytes(&folder(&map), 4000 * VALUE_BYTES);
    assert_eq!(map.get(&key(3999)).expect("reads"), Some(value(3999)));
}

#[test]
fn a_large_layer_has_several_files() {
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
    // The collection after this layer finds the damage. It ends before the next layer is stored.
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
fn the_format_is_pinned() {
    let pointer = Pointer { file: 3, offset: 300, len: 128, checksum: 0x0102_0304 };
    assert_eq!(pointer.encode(), b"\x03\xac\x02\x80\x01\x04\x03\x02\x01");
    let (first, last) = ("wa".into(), "wb".into());
    let descriptor = Descriptor { bytes: 300, live: 2, live_bytes: 100, first, last, earlier_bytes: 100 };
    assert_eq!(descriptor.encode(), b"\xac\x02\x02\x64\x02wa\x02wb");
    assert_eq!(Descriptor::decode(descriptor.encode().into()), Ok(descriptor));
}
