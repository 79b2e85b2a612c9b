//! Values that are stored apart from their records. The random commands of the other tests have some, too.

use crate::large_ranges::read_in_parts;
use crate::support::{compact, delete, put, range};
use synod_etcd::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use synod_etcd::proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use synod_etcd::{Command, Error, LARGE_VALUES, Store, Watched, WatcherId, Watchers};
use synod_replica::map::MemoryMap;

const VALUE: &[u8] = &[7; 1000];

fn large_put(key: &'static str) -> Command {
    Command::Put(PutRequest { value: VALUE.into(), ..put(key, "") })
}

fn after_one_put() -> Store<MemoryMap> {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    store.apply(&large_put("k")).unwrap();
    store.commit().unwrap();
    store
}

/// Returns a store whose only key has lost its value, so that every read of the value fails.
fn without_the_value() -> Store<MemoryMap> {
    let mut map = after_one_put().into_map();
    let key = map.iter().map(|(key, _)| key.clone()).find(|key| key[0] == LARGE_VALUES).unwrap();
    map.replace(key, None);
    Store::open(map).unwrap()
}

#[test]
fn a_missing_value_is_reported() {
    assert!(matches!(without_the_value().range(&range("k", "")), Err(Error::Corrupt { .. })));
}

#[test]
fn counting_overwriting_deleting_and_compacting_do_not_read_values() {
    let mut store = without_the_value();
    let watch = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
    Watchers::default().add(WatcherId { stream: 1, watch: 1 }, &watch, &mut store).unwrap();
    store.apply(&large_put("a")).unwrap();
    for request in [
        RangeRequest { count_only: true, ..range("a", "z") },
        RangeRequest { keys_only: true, ..range("a", "z") },
        RangeRequest { limit: 1, ..range("a", "z") },
    ] {
        assert_eq!(store.range(&request).unwrap().count, 2);
    }
    store.clone().apply(&Command::DeleteRange(delete("k", ""))).unwrap();
    store.apply(&large_put("k")).unwrap();
    store.apply(&compact(store.revision().0)).unwrap();
    store.commit().unwrap();
    assert!(!store.is_sweeping());
}

#[test]
fn a_sorted_range_reads_only_the_values_within_its_limit() {
    let mut store = without_the_value();
    store.apply(&large_put("z")).unwrap();
    let sort_order = SortOrder::Descend as i32;
    let sort_target = SortTarget::Mod as i32;
    let newest = RangeRequest { limit: 1, sort_order, sort_target, ..range("a", "zz") };
    let response = store.range(&newest).unwrap();
    assert_eq!((response.count, response.more, response.kvs.len()), (2, true, 1));
    assert_eq!((&response.kvs[0].key[..], &response.kvs[0].value[..]), (&b"z"[..], VALUE));
    assert_eq!(read_in_parts(&mut store, &newest, 1, |_, _| {}).unwrap(), response);
}

#[test]
fn the_first_watcher_of_previous_values_gets_them_for_earlier_changes_too() {
    let mut store = after_one_put();
    let mut watchers = Watchers::default();
    let [first, second] = [1, 2].map(|watch| WatcherId { stream: 1, watch });
    let watch = WatchCreateRequest { key: "k".into(), start_revision: 3, ..WatchCreateRequest::default() };
    watchers.add(first, &watch, &mut store).unwrap();
    store.apply(&large_put("k")).unwrap();
    watchers.add(second, &WatchCreateRequest { prev_kv: true, ..watch }, &mut store).unwrap();
    for _ in 0..2 {
        let Ok(Watched::Events { events, .. }) = watchers.next(second, &store) else { panic!("no change") };
        assert_eq!(events[0].prev_kv.as_ref().unwrap().value, VALUE);
        store.apply(&large_put("k")).unwrap();
        watchers.update(&mut store);
    }
}

#[test]
fn a_watcher_reads_only_the_values_of_its_batch() {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    for key in ["z", "k"] {
        store.apply(&Command::Put(PutRequest { value: vec![7; 1 << 20].into(), ..put(key, "") })).unwrap();
    }
    store.commit().unwrap();
    // The newer value is visited first. Every read of it fails.
    let mut map = store.into_map();
    let newer = map.iter().map(|(key, _)| key.clone()).filter(|key| key[0] == LARGE_VALUES).last();
    map.replace(newer.unwrap(), None);
    let mut store = Store::open(map).unwrap();
    let mut watchers = Watchers::default();
    let id = WatcherId { stream: 1, watch: 0 };
    let all = WatchCreateRequest { range_end: "zz".into(), start_revision: 2, ..Default::default() };
    watchers.add(id, &all, &mut store).unwrap();
    assert!(matches!(watchers.next(id, &store), Ok(Watched::Events { through: 2, .. })));
    assert!(watchers.next(id, &store).is_err());
}
