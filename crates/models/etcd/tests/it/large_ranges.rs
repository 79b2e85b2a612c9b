//! Ranges in parts: their length, their revision, and the work of a list in pages.

use crate::engine::Engine;
use crate::support::{Random, compact, delete, each_seed, range};
use bytes::Bytes;
use prost::Message;
use synod_etcd::proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use synod_etcd::{Command, Error, Limit, RangeProgress, Refusal, Store};
use synod_replica::map::OrderedMap;

/// Memory for sorting, in bytes.
const SORTED_BYTES_MAX: u64 = 1 << 20;

/// Reads a range in parts, and checks its announced length. Calls `meanwhile` after each part but the last,
/// with the number of pairs so far.
pub(crate) fn read_in_parts<M: OrderedMap>(
    store: &mut Store<M>,
    request: &RangeRequest,
    entries_max: usize,
    mut meanwhile: impl FnMut(&mut Store<M>, usize),
) -> Result<RangeResponse, Error<M::Error>> {
    let mut reader = store.begin_range(request, SORTED_BYTES_MAX, 8)?;
    let mut kvs = Vec::new();
    loop {
        match store.read_part(&mut reader, entries_max)? {
            RangeProgress::Pending => {}
            RangeProgress::Pairs(pairs) => kvs.extend(pairs),
            RangeProgress::Last(mut response) => {
                response.kvs.splice(..0, kvs);
                let (summary, pairs_len) = reader.summary();
                assert_eq!(summary.encoded_len() + pairs_len as usize, response.encoded_len());
                return Ok(response);
            }
        }
        meanwhile(store, kvs.len());
    }
}

fn put(store: &mut Store<Engine>, number: usize, value_bytes: usize) {
    let key = format!("k{number:05}").into();
    let value = vec![7; value_bytes].into();
    store.apply(&Command::Put(PutRequest { key, value, ..Default::default() })).unwrap();
}

fn with_keys(count: usize, value_bytes: usize) -> Store<Engine> {
    let mut store = Store::open(Engine::default()).unwrap();
    (0..count).for_each(|number| put(&mut store, number, value_bytes));
    store.commit().unwrap();
    store
}

fn delete_and_compact(store: &mut Store<Engine>) {
    store.apply(&Command::DeleteRange(delete("k", "l"))).unwrap();
    put(store, 0, 1);
    store.apply(&compact(store.revision().0)).unwrap();
    store.sweep(usize::MAX).unwrap();
    store.commit().unwrap();
}

fn key_after(response: &RangeResponse) -> Bytes {
    [&response.kvs.last().unwrap().key[..], &[0]].concat().into()
}

#[test]
fn random_ranges_are_the_same_in_parts_and_at_once() {
    each_seed(20, |seed| {
        let random = &mut Random(seed);
        let mut store = with_keys(0, 0);
        for _ in 0..300 {
            drop(store.apply(&random.command(store.revision().0)));
            let mut request = random.range(store.revision().0);
            // The later requests may find the marks of the first.
            for _ in 0..3 {
                let found = read_in_parts(&mut store, &request, random.pick(&[1, 2, 40]), |_, _| {});
                assert_eq!(found, store.range(&request), "{request:?}");
                request.key = random.range(1).key;
            }
        }
    });
}

#[test]
fn a_list_takes_linear_time_although_its_pages_go_to_different_members() {
    const KEYS: usize = 10_000;
    let mut members = [(); 3].map(|()| with_keys(KEYS, 1));
    let mut request = RangeRequest { limit: 100, revision: members[0].revision().0, ..range("k", "l") };
    for page in 0..KEYS / 100 {
        let store = &mut members[page % 3];
        put(store, KEYS + page, 1);
        let found = read_in_parts(store, &request, 400, |_, _| {}).unwrap();
        assert_eq!((found.kvs.len(), found.count as usize), (100, KEYS - 100 * page));
        assert_eq!(found.more, found.count > 100);
        request.key = key_after(&found);
    }
    let passed: usize = members.iter().map(|store| store.map().passed.get()).sum();
    assert!(passed < 5 * KEYS, "{passed} entries were passed");
}

#[test]
fn a_read_keeps_its_revision_from_the_sweep_until_it_ends() {
    for compacted_after in [0, 10] {
        let mut store = with_keys(50, 200);
        let expected = store.range(&range("k", "l"));
        let found = read_in_parts(&mut store, &range("k", "l"), 10, |store, pairs| {
            if pairs == compacted_after && store.key_count() > 1 {
                delete_and_compact(store);
            }
        });
        assert_eq!((found, store.is_sweeping()), (expected, true));
        store.sweep(usize::MAX).unwrap();
        assert!(!store.is_sweeping());
    }
}

#[test]
fn overlapping_reads_do_not_stop_the_sweep() {
    let mut store = with_keys(50, 1);
    let first = store.begin_range(&range("k", "l"), SORTED_BYTES_MAX, 8).unwrap();
    delete_and_compact(&mut store);
    let expected = store.range(&range("k", "l")).unwrap();
    let mut second = store.begin_range(&range("k", "l"), SORTED_BYTES_MAX, 8).unwrap();
    delete_and_compact(&mut store);
    drop(first);
    store.sweep(usize::MAX).unwrap();
    store.commit().unwrap();
    assert!(store.map().entries.values().flatten().count() < 50);
    assert_eq!(store.read_part(&mut second, 1_000).unwrap(), RangeProgress::Last(expected));
}

#[test]
fn a_read_fails_after_many_compactions_and_never_mixes_revisions() {
    let found = read_in_parts(&mut with_keys(50, 200), &range("k", "l"), 2, |store, pairs| {
        if pairs > 0 {
            delete_and_compact(store);
        }
    });
    assert_eq!(found, Err(Refusal::READ_INTERRUPTED.at(synod_etcd::Limit::ResponseCompactions).into()));
}

#[test]
fn a_read_that_has_returned_nothing_begins_again_after_a_snapshot() {
    let read = |revision| {
        read_in_parts(
            &mut with_keys(50, 200),
            &RangeRequest { revision, ..range("k", "l") },
            10,
            |store, _| {
                if store.key_count() > 1 {
                    store.replace(|_| Ok(())).unwrap();
                    delete_and_compact(store);
                }
            },
        )
    };
    assert_eq!(read(0).unwrap().count, 1);
    assert_eq!(read(30), Err(Refusal::COMPACTED.into()));
}

#[test]
fn a_sorted_range_needs_memory_for_its_values_only_if_it_compares_them() {
    let mut store = with_keys(20, 100_000);
    let mut read = |sort_target| {
        read_in_parts(
            &mut store,
            &RangeRequest { sort_order: 2, sort_target, ..range("k", "l") },
            10,
            |_, _| {},
        )
    };
    assert_eq!(read(3).unwrap().kvs[0].key, "k00019");
    assert_eq!(read(4).unwrap_err().refusal().unwrap().limit, Some(Limit::ResultSize.name()));
}
