//! Work of reads in parts, among many old versions, removed entries and large values.

use crate::engine::Engine;
use crate::large_ranges::read_in_parts;
use crate::support::{Random, compact, delete, each_seed, range};
use synod_etcd::proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use synod_etcd::{Command, Next, Revision, Store, WatcherId, Watchers};

const PART: usize = 100;

fn put(store: &mut Store<Engine>, key: String, value_bytes: usize) {
    let put = PutRequest { key: key.into(), value: vec![7; value_bytes].into(), ..Default::default() };
    store.apply(&Command::Put(put)).unwrap();
}

/// Returns a store after 5,000 puts to a number of keys, their deletion, and two other puts.
fn with_deleted(keys: usize, is_swept: bool) -> Store<Engine> {
    let mut store = Store::open(Engine::default()).unwrap();
    (0..5_000).for_each(|i| put(&mut store, format!("k{}", i % keys), 1));
    store.apply(&Command::DeleteRange(delete("k", "l"))).unwrap();
    (0..2).for_each(|_| put(&mut store, "x".into(), 1));
    if is_swept {
        store.apply(&compact(store.revision().0 - 1)).unwrap();
        store.sweep(usize::MAX).unwrap();
    }
    store.commit().unwrap();
    store.map().passed.set(0);
    store
}

fn stores() -> impl Iterator<Item = Store<Engine>> {
    [1, 5_000].into_iter().flat_map(|keys| [false, true].map(|is_swept| with_deleted(keys, is_swept)))
}

/// Calls `part` until it returns true, and checks the work of each call. Returns the number of calls.
fn short_parts(store: &Store<Engine>, mut part: impl FnMut() -> bool) -> usize {
    let mut is_last = || {
        let is_last = part();
        let passed = store.map().passed.take();
        assert!(passed <= 3 * PART, "a part has passed {passed} entries");
        is_last
    };
    1 + std::iter::from_fn(|| (!is_last()).then_some(())).count()
}

#[test]
fn each_part_of_a_range_passes_few_entries() {
    for mut store in stores() {
        for revision in [0, store.revision().0 - 1] {
            for (request, count) in [(range("a", "z"), 1), (range("k0", ""), 0)] {
                let request = RangeRequest { revision, ..request };
                let check = |store: &mut _, _| _ = short_parts(store, || true);
                assert_eq!(read_in_parts(&mut store, &request, PART, check).unwrap().count, count);
                check(&mut store, 0);
            }
        }
    }
}

#[test]
fn each_part_of_a_hash_passes_few_entries() {
    for store in stores() {
        let mut reader = store.begin_hash(Revision(0)).unwrap();
        short_parts(&store, || store.hash_part(&mut reader, PART).unwrap());
        assert_eq!(Ok(reader.finish()), store.fingerprint());
    }
}

#[test]
fn each_part_of_the_history_passes_few_entries() {
    for mut store in stores() {
        let mut watchers = Watchers::default();
        let id = WatcherId { stream: 1, watch: 0 };
        let key = "a".into();
        let range_end = "z".into();
        let start_revision = store.revision().0;
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        watchers.add(id, &request, &mut store).unwrap();
        short_parts(&store, || {
            let Next::History(read) = watchers.poll(id, store.compacted_revision()) else { return true };
            watchers.on_history(id, store.read_history(read, PART).unwrap());
            false
        });
    }
}

#[test]
fn a_range_at_an_earlier_revision_skips_most_versions_of_a_key() {
    let store = with_deleted(2, false);
    let found = store.range(&RangeRequest { revision: 2_500, ..range("k", "l") }).unwrap();
    assert_eq!(found.kvs.iter().map(|kv| kv.mod_revision).collect::<Vec<_>>(), [2_500, 2_499]);
    assert!(store.map().passed.get() < 200);
}

#[test]
fn a_part_reads_few_large_values() {
    let mut store = Store::open(Engine::default()).unwrap();
    (0..11).for_each(|i| put(&mut store, format!("k{i}"), 1 << 20));
    for revision in [0, 11] {
        let request = RangeRequest { revision, ..range("k", "l") };
        let mut parts = 1;
        read_in_parts(&mut store, &request, PART, |_, _| parts += 1).unwrap();
        assert!(parts >= 10);
    }
    let mut reader = store.begin_hash(Revision(0)).unwrap();
    assert!(short_parts(&store, || store.hash_part(&mut reader, PART).unwrap()) >= 10);
}

/// Applies a random write, at times very often, and a step of the sweep.
fn change(store: &mut Store<Engine>, random: &mut Random) {
    let command = random.command(store.revision().0);
    if !matches!(command, Command::Compact(_)) {
        (0..random.pick(&[1, 1, 1, 2, 31, 70])).for_each(|_| drop(store.apply(&command)));
    }
    store.sweep(random.below(8) as usize).unwrap();
    if random.one_in(4) {
        store.commit().unwrap();
    }
}

#[test]
fn writes_and_the_sweep_between_parts_do_not_change_a_range_or_a_hash() {
    each_seed(100, |seed| {
        let random = &mut Random(seed);
        let engine = Engine { merges: random.one_in(2), ..Engine::default() };
        let mut store = Store::open(engine).unwrap();
        (0..40).for_each(|_| change(&mut store, random));
        let Revision(revision) = store.revision();
        store.apply(&compact(1 + random.below(revision as u64) as i64)).unwrap();
        let request = RangeRequest { revision, ..range("\0", "\0") };
        let expected = (store.range(&request).unwrap().kvs, store.fingerprint().unwrap());
        let mut hash = store.begin_hash(Revision(0)).unwrap();
        let range = read_in_parts(&mut store, &request, random.pick(&[1, 2, 50]), |store, _| {
            store.hash_part(&mut hash, 1).unwrap();
            change(store, random);
        });
        while !store.hash_part(&mut hash, random.pick(&[1, 2, 50])).unwrap() {
            change(&mut store, random);
        }
        assert_eq!((range.unwrap().kvs, hash.finish()), expected);
    });
}

#[test]
fn a_range_is_not_scanned_for_its_second_count() {
    let mut store = Store::open(Engine::default()).unwrap();
    (0..1_000).for_each(|i| put(&mut store, format!("k{i}"), 1));
    let request = RangeRequest { count_only: true, ..range("k", "l") };
    read_in_parts(&mut store, &request, PART, |store, _| put(store, "k-new".into(), 1)).unwrap();
    store.commit().unwrap();
    store.map().passed.set(0);
    assert_eq!(read_in_parts(&mut store, &request, PART, |_, _| ()).unwrap().count, 1_001);
    assert!(store.map().passed.get() < PART);
}

#[test]
fn repeated_counts_follow_all_writes() {
    each_seed(30, |seed| {
        let random = &mut Random(seed);
        let mut store = Store::open(Engine::default()).unwrap();
        let some =
            RangeRequest { key: random.key(), range_end: random.range_end(), limit: 1, ..Default::default() };
        let all = RangeRequest { count_only: true, ..range("\0", "\0") };
        for request in [&some, &all].repeat(20) {
            change(&mut store, random);
            let Ok(expected) = store.range(request) else { continue };
            assert_eq!(
                read_in_parts(&mut store, request, 1, |store, _| change(store, random)).unwrap(),
                expected
            );
        }
    });
}
