//! Bounds on the work that one request causes: the cost of transactions, and reads in parts.

use crate::support::{compact, delete, op, put, put_op, range, txn, txn_op};
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest};
use synod_etcd::{Command, Error, Limits, Refusal, Revision, Store, TXN_COST_MAX, validate};
use synod_replica::map::MemoryMap;

type Memory = Store<MemoryMap>;

/// Creates a store with `count` keys that begin with each of these prefixes.
fn with_keys(count: usize, prefixes: &[&str]) -> Memory {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    for prefix in prefixes {
        add_keys(&mut store, count, prefix);
    }
    store
}

fn add_keys(store: &mut Memory, count: usize, prefix: &str) {
    for i in 0..count {
        let key = Bytes::from(format!("{prefix}{i:05}"));
        store.apply(&Command::Put(PutRequest { key, ..PutRequest::default() })).unwrap();
    }
}

fn count_op(revision: i64) -> RequestOp {
    op(Request::RequestRange(RangeRequest { count_only: true, revision, ..range("k", "l") }))
}

/// A transaction that writes a key, and counts the keys with the prefix `k` this many times.
fn counts(times: usize) -> TxnRequest {
    let counts = std::iter::repeat_with(|| count_op(0)).take(times);
    txn(vec![], std::iter::once(put_op("a", "")).chain(counts).collect(), vec![])
}

fn refused(store: &mut Memory, txn: TxnRequest) -> bool {
    let before = store.fingerprint();
    match store.apply(&Command::Txn(txn)) {
        Ok(_) => false,
        Err(error) => {
            assert_eq!(error, Error::Refused(Refusal::TXN_TOO_COSTLY));
            assert_eq!(store.fingerprint(), before, "a refused transaction changes nothing");
            true
        }
    }
}

#[test]
fn a_transaction_pays_for_every_key_in_its_ranges() {
    // Each count costs 1,002: itself, the keys, and the key that the transaction puts.
    let most = (TXN_COST_MAX as usize - 1) / 1002;
    let mut store = with_keys(1000, &["k"]);
    assert!(refused(&mut store, counts(most + 1)));
    assert!(!refused(&mut store, counts(most)));
    let mut store = with_keys(1000, &["k", "x"]);
    assert!(!refused(&mut store, counts(most)), "keys outside of the ranges are free");
    assert!(refused(&mut store, counts(most + 1)));
}

#[test]
fn the_cost_is_that_of_the_operations_and_their_keys() {
    let store = with_keys(30, &["k", "x"]);
    assert_eq!(store.cost(&counts(2), 100), Ok(1 + 2 * (1 + 1 + 30)));
    assert_eq!(store.cost(&counts(2), 64), Err(Error::Refused(Refusal::TXN_TOO_COSTLY)));
}

#[test]
fn thousands_of_nested_counts_are_refused_although_each_list_is_short() {
    let inner = || txn_op(txn(vec![], vec![count_op(0); 62], vec![]));
    let outer = txn(vec![], std::iter::repeat_with(inner).take(62).collect(), vec![]);
    assert_eq!(validate(&Command::Txn(outer.clone()), &Limits::default()), Ok(()));
    let mut store = with_keys(30, &["k"]);
    assert_eq!(store.check_cost(&outer), Err(Error::Refused(Refusal::TXN_TOO_COSTLY)));
    assert_eq!(store.read_txn(&outer), Err(Error::Refused(Refusal::TXN_TOO_COSTLY)));
    assert!(refused(&mut store, outer));
}

#[test]
fn replicas_refuse_a_transaction_alike_if_keys_were_added_after_its_check() {
    let mut replicas = [with_keys(900, &["k"]), with_keys(900, &["k"])];
    let txn = counts(100);
    assert_eq!(replicas[0].check_cost(&txn), Ok(()));
    for store in &mut replicas {
        add_keys(store, 200, "kk");
        assert!(refused(store, txn.clone()));
    }
    assert_eq!(replicas[0].fingerprint(), replicas[1].fingerprint());
}

#[test]
fn ranges_at_earlier_revisions_have_a_fixed_cost_and_pay_for_the_current_keys() {
    let mut store = with_keys(2, &["k"]);
    let past = |times| txn(vec![], vec![count_op(2); times], vec![]);
    assert!(!refused(&mut store, past(15)));
    assert!(refused(&mut store, past(17)));
    add_keys(&mut store, 500, "kk");
    assert!(refused(&mut store, past(15)));
}

/// Reads a range in parts, and calls `meanwhile` after each part but the last.
fn read_in_parts(
    store: &mut Memory,
    request: &RangeRequest,
    keys_max: usize,
    mut meanwhile: impl FnMut(&mut Memory),
) -> Result<RangeResponse, Error<std::convert::Infallible>> {
    let mut reader = store.begin_range(request)?;
    while !store.read_part(&mut reader, keys_max)? {
        meanwhile(store);
    }
    Ok(reader.finish())
}

#[test]
fn a_range_read_in_parts_is_that_of_its_beginning() {
    let requests = [
        range("k", "l"),
        range("k00007", "\0"),
        range("k00007", ""),
        RangeRequest { limit: 10, ..range("k", "l") },
        RangeRequest { limit: 10, sort_order: 2, sort_target: 3, ..range("k", "l") },
        RangeRequest { count_only: true, ..range("k", "l") },
        RangeRequest { revision: 20, ..range("k", "l") },
    ];
    for request in requests {
        for keys_max in [0, 1, 7, 1000] {
            let mut store = with_keys(50, &["k"]);
            let expected = store.range(&request).unwrap();
            let mut changes = 0;
            let response = read_in_parts(&mut store, &request, keys_max, |store| {
                changes += 1;
                let key = Bytes::from(format!("k{:05}", changes * 13 % 60));
                store.apply(&Command::Put(PutRequest { key, ..PutRequest::default() })).unwrap();
                store.apply(&Command::DeleteRange(delete("k00040", "k00044"))).unwrap();
            });
            assert_eq!(response, Ok(expected), "{request:?} in parts of {keys_max}");
        }
    }
}

#[test]
fn a_hash_in_parts_is_that_of_its_beginning() {
    for entries_max in [0, 1, 7, 1000] {
        let mut store = with_keys(50, &["k"]);
        for key in ["k00003", "k00030", "new", "\0"] {
            store.apply(&Command::Put(put(key, "changed"))).unwrap();
            store.apply(&Command::Put(put(key, "again"))).unwrap();
        }
        store.apply(&Command::DeleteRange(delete("k00010", "k00020"))).unwrap();
        store.apply(&compact(store.revision().0 - 3)).unwrap();
        let expected = store.fingerprint();
        let mut reader = store.begin_hash(Revision(0)).unwrap();
        let mut changes = 0;
        while !store.hash_part(&mut reader, entries_max).unwrap() {
            let key = Bytes::from(format!("k{:05}", changes * 13 % 60));
            store.apply(&Command::Put(PutRequest { key, ..PutRequest::default() })).unwrap();
            store.apply(&Command::DeleteRange(delete("k00040", "k00044"))).unwrap();
            store.commit().unwrap();
            changes += 1;
        }
        assert_eq!(Ok(reader.finish()), expected, "in parts of {entries_max}");
    }
}

#[test]
fn a_range_read_in_parts_survives_a_compaction_unless_it_asked_for_a_revision() {
    let compact_once = |is_done: &mut bool, store: &mut Memory| {
        if !std::mem::replace(is_done, true) {
            store.apply(&Command::Put(put("kk", "new"))).unwrap();
            store.apply(&compact(store.revision().0)).unwrap();
        }
    };
    let mut store = with_keys(50, &["k"]);
    let mut is_done = false;
    let response =
        read_in_parts(&mut store, &range("k", "l"), 20, |store| compact_once(&mut is_done, store)).unwrap();
    assert_eq!((response.count, response.kvs.len()), (51, 51));
    assert_eq!(response, store.range(&range("k", "l")).unwrap());

    let mut store = with_keys(50, &["k"]);
    let mut is_done = false;
    let past = RangeRequest { revision: 30, ..range("k", "l") };
    let response = read_in_parts(&mut store, &past, 20, |store| compact_once(&mut is_done, store));
    assert_eq!(response, Err(Error::Refused(Refusal::COMPACTED)));
}

#[test]
fn a_sorted_range_with_a_limit_may_fill_most_of_a_response() {
    let mut store = with_keys(0, &[]);
    let value = Bytes::from(vec![7; 1 << 20]);
    for i in 0..80 {
        let key = Bytes::from(format!("k{i:02}"));
        store.apply(&Command::Put(PutRequest { key, value: value.clone(), ..put("", "") })).unwrap();
    }
    let last = |limit| store.range(&RangeRequest { limit, sort_order: 2, ..range("k", "l") });
    let keys: Vec<Bytes> = last(58).unwrap().kvs.into_iter().map(|kv| kv.key).collect();
    assert_eq!(keys, (22..80).rev().map(|i| format!("k{i}")).collect::<Vec<_>>());
    assert!(last(64).is_err());
}
