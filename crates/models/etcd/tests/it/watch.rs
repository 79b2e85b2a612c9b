//! Watchers: complete, in order and without duplicates, however far they are behind.

use crate::support::{Random, compact, delete, delete_op, put, put_op, range, txn};
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::watch_create_request::FilterType;
use synod_etcd::proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::proto::mvccpb::event::EventType;
use synod_etcd::{Command, Limits, Next, Revision, Store, Watched, WatcherId, Watchers, validate};
use synod_replica::map::MemoryMap;

type Memory = Store<MemoryMap>;

const ONE: WatcherId = WatcherId { stream: 1, watch: 0 };
const TWO: WatcherId = WatcherId { stream: 1, watch: 1 };

fn watch(key: &'static str, range_end: &'static str, start_revision: i64) -> WatchCreateRequest {
    let key = Bytes::from(key);
    let range_end = Bytes::from(range_end);
    WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

fn with(keys: &[&'static str]) -> Memory {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    keys.iter().for_each(|key| do_put(&mut store, key));
    store
}

fn do_put(store: &mut Memory, key: &'static str) {
    store.apply(&Command::Put(put(key, "x"))).unwrap();
}

fn do_delete(store: &mut Memory, key: &'static str, range_end: &'static str) {
    store.apply(&Command::DeleteRange(delete(key, range_end))).unwrap();
}

/// Returns the next changes of a watcher.
fn next(watchers: &mut Watchers, id: WatcherId, store: &Memory) -> Vec<Event> {
    match watchers.next(id, store).unwrap() {
        Watched::Events { events, .. } => events,
        Watched::Nothing => Vec::new(),
        Watched::Compacted { revision } => panic!("compacted at {revision}"),
    }
}

/// Revision, key and kind of a change.
type Short = (i64, Bytes, EventType);

fn change(revision: i64, key: &'static str, kind: EventType) -> Short {
    (revision, Bytes::from(key), kind)
}

fn short(events: &[Event]) -> Vec<Short> {
    let short = |event: &Event| {
        let kv = event.kv.as_ref().unwrap();
        (kv.mod_revision, kv.key.clone(), event.r#type())
    };
    events.iter().map(short).collect()
}

#[test]
fn a_watcher_is_woken_by_changes_of_its_keys_and_by_no_others() {
    let mut store = with(&["a"]);
    let mut watchers = Watchers::default();
    let ranges = [("a", ""), ("a", "b"), ("a", "\0"), ("\0", "\0"), ("a1", "a3"), ("b", "c")];
    for (i, (key, end)) in (0..).zip(ranges) {
        watchers.add(WatcherId { stream: 1, watch: i }, &watch(key, end, 0), &mut store).unwrap();
    }
    let mut woken = |watchers: &mut Watchers, key: &'static str| {
        do_put(&mut store, key);
        let mut woken: Vec<i64> = watchers.update(&mut store).iter().map(|id| id.watch).collect();
        woken.sort_unstable();
        for watch in &woken {
            let events = next(watchers, WatcherId { stream: 1, watch: *watch }, &store);
            assert_eq!(short(&events), [change(store.revision().0, key, EventType::Put)]);
        }
        woken
    };
    assert_eq!(woken(&mut watchers, "a"), [0, 1, 2, 3]);
    assert_eq!(woken(&mut watchers, "a2"), [1, 2, 3, 4]);
    assert_eq!(woken(&mut watchers, "a3"), [1, 2, 3]);
    assert_eq!(woken(&mut watchers, "b"), [2, 3, 5]);
    assert_eq!(woken(&mut watchers, "\0"), [3]);
    assert_eq!(watchers.behind(), 0);
}

#[test]
fn a_watcher_begins_in_the_past_now_or_in_the_future() {
    let mut store = with(&["a", "b", "a"]);
    do_delete(&mut store, "a", "");
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("a", "", 3), &mut store).unwrap();
    watchers.add(TWO, &watch("a", "", 7), &mut store).unwrap();
    let expected = [change(4, "a", EventType::Put), change(5, "a", EventType::Delete)];
    assert_eq!(short(&next(&mut watchers, ONE, &store)), expected);
    do_put(&mut store, "a");
    assert_eq!(watchers.update(&mut store), [ONE], "the other one begins at revision 7");
    assert_eq!(next(&mut watchers, ONE, &store).len(), 1);
    do_put(&mut store, "a");
    assert_eq!(watchers.update(&mut store).len(), 2);
    assert_eq!(short(&next(&mut watchers, TWO, &store)), [change(7, "a", EventType::Put)]);
}

#[test]
fn a_watcher_that_begins_within_a_gap_of_the_recorded_changes_misses_nothing() {
    let mut store = with(&["a"]);
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("a", "", 5), &mut store).unwrap();
    watchers.add(TWO, &watch("a", "", 7), &mut store).unwrap();
    // As with a snapshot, the changes up to revision 5 are not recorded.
    store.record_events(false);
    (0..3).for_each(|_| do_put(&mut store, "a"));
    store.record_events(true);
    do_put(&mut store, "a");
    assert_eq!(watchers.update(&mut store), [ONE]);
    let expected = [5, 6].map(|revision| change(revision, "a", EventType::Put));
    assert_eq!(short(&next(&mut watchers, ONE, &store)), expected);
    do_put(&mut store, "a");
    watchers.update(&mut store);
    assert_eq!(short(&next(&mut watchers, TWO, &store)), [change(7, "a", EventType::Put)]);
}

#[test]
fn filters_and_previous_values_are_as_requested_from_the_buffer_and_from_history() {
    let mut store = with(&["a"]);
    let mut watchers = Watchers::default();
    let deletions =
        WatchCreateRequest { filters: vec![FilterType::Noput as i32], prev_kv: true, ..watch("a", "", 1) };
    watchers.add(ONE, &deletions, &mut store).unwrap();
    do_put(&mut store, "a");
    do_delete(&mut store, "a", "");
    watchers.update(&mut store);
    // The first one has the history before it was added. The second one reads the buffer.
    let late = WatchCreateRequest { start_revision: 3, ..deletions.clone() };
    watchers.add(TWO, &late, &mut store).unwrap();
    for id in [ONE, TWO] {
        let events = next(&mut watchers, id, &store);
        assert_eq!(short(&events), [change(4, "a", EventType::Delete)]);
        assert_eq!(events[0].prev_kv.as_ref().map(|kv| (kv.mod_revision, kv.version)), Some((3, 2)));
    }
}

#[test]
fn a_watcher_that_needs_compacted_history_is_told_the_revision() {
    let mut store = with(&["a", "a", "a"]);
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("a", "", 2), &mut store).unwrap();
    store.apply(&compact(4)).unwrap();
    assert_eq!(watchers.add(TWO, &watch("a", "", 3), &mut store), Err(Revision(4)));
    assert_eq!(watchers.next(ONE, &store), Ok(Watched::Compacted { revision: 4 }));
    assert!(watchers.is_empty());
    watchers.add(ONE, &watch("a", "", 4), &mut store).unwrap();
    assert_eq!(next(&mut watchers, ONE, &store).len(), 1);
}

#[test]
fn a_watcher_that_begins_at_the_revision_of_a_compaction_misses_no_deletion() {
    let mut store = with(&["a", "b"]);
    do_delete(&mut store, "a", "");
    do_put(&mut store, "b");
    store.apply(&compact(4)).unwrap();
    while store.is_sweeping() {
        store.commit().unwrap();
    }
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("a", "c", 4), &mut store).unwrap();
    let expected = [change(4, "a", EventType::Delete), change(5, "b", EventType::Put)];
    assert_eq!(short(&next(&mut watchers, ONE, &store)), expected);
}

#[test]
fn history_that_is_read_in_parts_is_complete_though_its_keys_change_meanwhile() {
    let kinds = [EventType::Put; 5].into_iter().chain([EventType::Delete]);
    let expected: Vec<Short> = ["a", "b", "c", "a", "d", "b"]
        .into_iter()
        .zip(kinds)
        .zip(2..)
        .map(|((key, kind), at)| change(at, key, kind))
        .collect();
    for entries_max in [1, 2, 5, 1_000] {
        let mut store = with(&["a", "b", "c", "a", "d"]);
        do_delete(&mut store, "b", "");
        let mut watchers = Watchers::default();
        watchers.add(ONE, &watch("a", "z", 2), &mut store).unwrap();
        let mut events = Vec::new();
        while let Next::History(read) = watchers.poll(ONE, store.compacted_revision()) {
            let part = store.read_history(read, entries_max).unwrap();
            ["a", "d", "b"].into_iter().for_each(|key| do_put(&mut store, key));
            watchers.update(&mut store);
            if let Watched::Events { events: more, .. } = watchers.on_history(ONE, part) {
                events.extend(short(&more));
            }
            if events.len() >= expected.len() {
                break;
            }
        }
        events.extend(short(&next(&mut watchers, ONE, &store)));
        assert_eq!(events[..expected.len()], expected, "in parts of {entries_max}");
        assert_eq!(events.len() as i64, store.revision().0 - 1);
    }
}

#[test]
fn a_watcher_that_has_taken_the_id_of_another_gets_none_of_its_history() {
    let mut store = with(&["a", "b"]);
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("a", "", 2), &mut store).unwrap();
    let Next::History(read) = watchers.poll(ONE, store.compacted_revision()) else { panic!("no buffer") };
    watchers.remove(ONE);
    watchers.add(ONE, &watch("b", "", 2), &mut store).unwrap();
    assert_eq!(watchers.on_history(ONE, store.read_history(read, 100).unwrap()), Watched::Nothing);
    assert_eq!(short(&next(&mut watchers, ONE, &store)), [change(3, "b", EventType::Put)]);
}

#[test]
fn changes_of_a_slow_watcher_survive_a_compaction_while_they_are_in_the_buffer() {
    let mut store = with(&["a"]);
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("a", "", 0), &mut store).unwrap();
    (0..3).for_each(|_| do_put(&mut store, "a"));
    watchers.update(&mut store);
    store.apply(&compact(5)).unwrap();
    assert_eq!(next(&mut watchers, ONE, &store).len(), 3);
}

#[test]
fn changes_of_one_revision_stay_together_even_if_they_exceed_a_batch() {
    let mut store = with(&[]);
    let keys: Vec<Bytes> = (0..9_000).map(|i| Bytes::from(format!("k{i:05}"))).collect();
    for key in &keys {
        store
            .apply(&Command::Put(synod_etcd::proto::etcdserverpb::PutRequest {
                key: key.clone(),
                ..Default::default()
            }))
            .unwrap();
    }
    let before = store.revision().0;
    do_delete(&mut store, "k", "l");
    do_put(&mut store, "k");
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("k", "l", before + 1), &mut store).unwrap();
    assert_eq!(next(&mut watchers, ONE, &store).len(), 9_000);
    assert_eq!(short(&next(&mut watchers, ONE, &store)), [change(before + 2, "k", EventType::Put)]);
    watchers.add(TWO, &watch("k", "l", 1), &mut store).unwrap();
    let mut revisions = Vec::new();
    while watchers.behind() > 0 {
        let events = next(&mut watchers, TWO, &store);
        revisions.extend(short(&events).into_iter().map(|(revision, ..)| revision));
    }
    assert!(revisions.is_sorted());
    assert_eq!(revisions.len(), 9_000 + 9_000 + 1);
}

/// Applies random commands, and watches with random delays. Every watcher must be able to rebuild its range.
#[test]
fn a_watcher_of_all_changes_can_rebuild_the_state() {
    for seed in 0..150 {
        let mut random = Random(seed);
        let mut store = Store::open(MemoryMap::new()).unwrap();
        let mut watchers = Watchers::default();
        let mut known = std::collections::BTreeMap::<Bytes, (i64, Bytes)>::new();
        let mut last = 0;
        let request = watch("\0", "\0", 1);
        for step in 0..150 {
            if step == 10 {
                watchers.add(ONE, &request, &mut store).unwrap();
            }
            let command = random.command(store.revision().0);
            if !matches!(command, Command::Compact(_)) && validate(&command, &Limits::default()).is_ok() {
                let _ = store.apply(&command);
            }
            if random.one_in(3) {
                watchers.update(&mut store);
            }
            if random.one_in(4) || step == 149 {
                watchers.update(&mut store);
                let events = if step < 10 { Vec::new() } else { next(&mut watchers, ONE, &store) };
                for event in events {
                    let kv = event.kv.clone().unwrap();
                    assert!(kv.mod_revision >= last, "seed {seed}, step {step}");
                    last = kv.mod_revision;
                    match event.r#type() {
                        EventType::Put => known.insert(kv.key, (kv.mod_revision, kv.value)),
                        EventType::Delete => known.remove(&kv.key),
                    };
                }
            }
        }
        let state = store.range(&range("\0", "\0")).unwrap().kvs;
        let state: std::collections::BTreeMap<_, _> =
            state.into_iter().map(|kv| (kv.key, (kv.mod_revision, kv.value))).collect();
        assert_eq!(known, state, "seed {seed}");
    }
}

#[test]
fn both_changes_of_a_key_in_the_revision_of_a_compaction_are_kept() {
    let mut store = with(&["b"]);
    let twice = txn(vec![], vec![put_op("b", "1"), delete_op("a", "\0")], vec![]);
    store.apply(&Command::Txn(twice)).unwrap();
    store.apply(&compact(3)).unwrap();
    while store.is_sweeping() {
        store.commit().unwrap();
    }
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("b", "", 3), &mut store).unwrap();
    let expected = [change(3, "b", EventType::Put), change(3, "b", EventType::Delete)];
    assert_eq!(short(&next(&mut watchers, ONE, &store)), expected);
}

#[test]
fn previous_values_count_towards_the_size_of_a_batch() {
    let mut store = with(&[]);
    for key in ["a", "b", "c"] {
        store.apply(&Command::Put(PutRequest { value: vec![0; 1 << 20].into(), ..put(key, "") })).unwrap();
    }
    ["a", "b", "c"].iter().for_each(|key| do_delete(&mut store, key, ""));
    let mut watchers = Watchers::default();
    watchers.add(ONE, &WatchCreateRequest { prev_kv: true, ..watch("a", "d", 5) }, &mut store).unwrap();
    for (revision, key) in [(5, "a"), (6, "b"), (7, "c")] {
        assert_eq!(short(&next(&mut watchers, ONE, &store)), [change(revision, key, EventType::Delete)]);
    }
    assert_eq!(watchers.key_bytes(), 2);
    watchers.remove(ONE);
    assert_eq!(watchers.key_bytes(), 0);
}

#[test]
fn previous_values_are_those_before_the_revision_also_if_it_changes_a_key_twice() {
    let put = || put_op("b", "new");
    let delete = || delete_op("a", "\0");
    for (ops, expected) in [([put(), delete()], [Some(2), Some(2)]), ([delete(), put()], [Some(2), None])] {
        let mut store = with(&["b"]);
        let mut watchers = Watchers::default();
        let request = WatchCreateRequest { prev_kv: true, ..watch("b", "", 3) };
        watchers.add(ONE, &request, &mut store).unwrap();
        store.apply(&Command::Txn(txn(vec![], ops.into(), vec![]))).unwrap();
        watchers.update(&mut store);
        let live = next(&mut watchers, ONE, &store);
        let previous = live.iter().map(|event| event.prev_kv.as_ref().map(|kv| kv.mod_revision));
        assert_eq!(previous.collect::<Vec<_>>(), expected);
        let mut later = Watchers::default();
        later.add(ONE, &request, &mut store).unwrap();
        assert_eq!(next(&mut later, ONE, &store), live);
    }
}

#[test]
fn a_very_large_batch_is_not_kept_for_watchers_and_they_miss_nothing() {
    let mut store = with(&[]);
    let mut watchers = Watchers::default();
    watchers.add(ONE, &watch("a", "", 0), &mut store).unwrap();
    let large = Command::Put(PutRequest { value: vec![7; 1 << 20].into(), ..put("b", "") });
    for _ in 0..70 {
        do_put(&mut store, "a");
        store.apply(&large).unwrap();
    }
    assert!(store.clone().take_events().len() < 2 * 64);
    assert_eq!(watchers.update(&mut store), [ONE]);
    let events: Vec<_> = (0..70).flat_map(|_| next(&mut watchers, ONE, &store)).collect();
    assert_eq!(short(&events), Vec::from_iter((1..=70).map(|i| change(2 * i, "a", EventType::Put))));
}
