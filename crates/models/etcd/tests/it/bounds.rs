//! Bounds on the work that one request causes: the cost of transactions, and reads in parts.

use crate::large_ranges::read_in_parts;
use crate::support::{compact, delete, op, put, put_op, range, txn, txn_op};
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use synod_etcd::proto::etcdserverpb::range_request::SortTarget;
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use synod_etcd::{
    Command, CommandLimits, Error, Limit, Limits, Refusal, Response, Revision, Store, limited_entry, validate,
};
use synod_replica::map::MemoryMap;
use synod_replica::model::{RANGE_COST_MIN, VALUE_COST_MIN};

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

fn trial(store: &Memory, txn: TxnRequest) -> Result<u64, Refusal> {
    let result = store.trial(&Command::Txn(txn), None, CommandLimits::default());
    result.map_err(|error| error.refusal().expect("memory does not fail").clone())
}

#[test]
fn a_transaction_pays_for_every_key_in_its_ranges() {
    for prefixes in [&["k"][..], &["k", "x"]] {
        let mut store = with_keys(1000, prefixes);
        assert!(refused(&mut store, counts(101)));
        assert!(!refused(&mut store, counts(100)), "keys outside of the ranges are free");
    }
}

#[test]
fn comparisons_deletions_and_long_keys_count_too() {
    let mut store = with_keys(1000, &["k"]);
    let compare = Compare { key: "k".into(), range_end: "l".into(), result: 1, ..Compare::default() };
    assert!(refused(&mut store, txn(vec![compare.clone(); 101], vec![put_op("a", "")], vec![])));
    let deletion = op(Request::RequestDeleteRange(delete("k", "l")));
    assert!(refused(&mut store, txn(vec![compare; 100], vec![deletion], vec![])));
    assert!(refused(&mut with_keys(500, &[&"k".repeat(1_024)]), counts(101)));
}

#[test]
fn a_trial_visits_both_branches_and_looks_up_values_beyond_the_first_two() {
    let mut store = with_keys(30, &["k", "x"]);
    let both = txn(vec![], vec![count_op(0)], vec![count_op(0)]);
    assert_eq!(trial(&store, both), Ok(RANGE_COST_MIN + 2 * (1 + 30)));

    store.apply(&Command::Put(PutRequest { value: vec![7; 100 << 10].into(), ..put("large", "") })).unwrap();
    let reads = |count| txn(vec![], vec![op(Request::RequestRange(range("large", ""))); count], vec![]);
    assert_eq!(trial(&store, reads(2)), Ok(2 * (1 + VALUE_COST_MIN)));
    assert_eq!(trial(&store, reads(5)), Ok(5 * (1 + VALUE_COST_MIN) + 300));
}

#[test]
fn thousands_of_nested_counts_are_refused_although_each_list_is_short() {
    let inner = || txn_op(txn(vec![], vec![count_op(0); 62], vec![]));
    let outer = txn(vec![], std::iter::repeat_with(inner).take(62).collect(), vec![]);
    assert_eq!(validate(&Command::Txn(outer.clone()), &Limits::default()), Ok(()));
    let mut store = with_keys(30, &["k"]);
    assert_eq!(trial(&store, outer.clone()), Err(Refusal::TXN_TOO_COSTLY));
    assert_eq!(
        store.read_txn(&outer, CommandLimits::default()),
        Err(Error::Refused(Refusal::TXN_TOO_COSTLY))
    );
    assert!(refused(&mut store, outer));
}

#[test]
fn replicas_refuse_a_transaction_alike_if_keys_were_added_after_its_check() {
    let mut replicas = [with_keys(900, &["k"]), with_keys(900, &["k"])];
    let txn = counts(100);
    assert!(trial(&replicas[0], txn.clone()).is_ok());
    for store in &mut replicas {
        add_keys(store, 200, "kk");
        assert!(refused(store, txn.clone()));
    }
    assert_eq!(replicas[0].fingerprint(), replicas[1].fingerprint());
}

#[test]
fn a_range_at_an_earlier_revision_is_read_after_its_transaction_despite_later_compactions() {
    let mut store = with_keys(50, &["k"]);
    let past = op(Request::RequestRange(RangeRequest { revision: 31, ..range("k", "l") }));
    let deletion = op(Request::RequestDeleteRange(delete("k", "l")));
    let nested = txn_op(txn(vec![], vec![count_op(11)], vec![count_op(5)]));
    let txn = txn(vec![], vec![deletion, past, count_op(0), nested], vec![]);
    let expected = store.clone().apply(&Command::Txn(txn.clone())).unwrap();

    let mut reads = store.begin_past_reads(&txn, 1 << 20, 8).expect("it has some");
    let Ok(Response::Txn(mut response)) = store.apply_entry(Command::Txn(txn).encode()) else { panic!() };
    assert_ne!(Response::Txn(response.clone()), expected);
    store.apply(&compact(store.revision().0)).unwrap();
    let mut parts = 0;
    while store.prepare_past_part(&mut reads, &mut response, 7).unwrap() {
        store.read_past_part(&mut reads).unwrap();
        store.commit().unwrap();
        store.sweep_if_idle().unwrap();
        parts += 1;
    }
    assert!(parts > 10);
    assert_eq!(Response::Txn(response), expected);
}

#[test]
fn the_limits_in_an_entry_decide_a_transaction() {
    let mut store = with_keys(1000, &["k"]);
    let default = CommandLimits::default();
    let mut is_applied = |txn, limits| {
        let command = Command::Txn(txn);
        store.apply_entry(limited_entry(&command, command.encode(), limits)).is_ok()
    };
    assert!(!is_applied(counts(101), default));
    assert!(is_applied(counts(101), CommandLimits { txn_cost_max: 200_000, ..default }));
    let read = txn(vec![], vec![put_op("a", ""), op(Request::RequestRange(range("k", "l")))], vec![]);
    assert!(is_applied(read.clone(), default));
    assert!(!is_applied(read, CommandLimits { result_bytes_max: 10_000, ..default }));
}

#[test]
fn a_transaction_pays_for_the_stored_values_that_it_loads_without_returning_them() {
    let keys = ["a", "b", "c", "d", "e"];
    let mut store = with_keys(0, &[]);
    for key in keys {
        store.apply(&Command::Put(PutRequest { value: vec![7; 9_000].into(), ..put(key, "") })).unwrap();
    }
    let mut compare = Compare { key: "a".into(), ..Compare::default() };
    compare.set_target(CompareTarget::Value);
    compare.set_result(CompareResult::NotEqual);
    let sort = RangeRequest { sort_target: SortTarget::Value.into(), keys_only: true, ..range("a", "b") };
    let copy = |key| op(Request::RequestPut(PutRequest { ignore_value: true, ..put(key, "") }));

    let before = store.fingerprint();
    for txn in [
        txn(vec![compare; 5], vec![], vec![]),
        txn(vec![], vec![op(Request::RequestRange(sort)); 5], vec![]),
        txn(vec![], ["a", "b", "c"].map(copy).into(), vec![]),
        txn(vec![], keys.map(|key| put_op(key, "")).into(), vec![]),
    ] {
        let command = Command::Txn(txn);
        let limits = CommandLimits { result_bytes_max: 10_000, ..CommandLimits::default() };
        let result = store.apply_entry(limited_entry(&command, command.encode(), limits));
        assert!(matches!(result, Err(Error::Refused(why)) if why.limit == Some(Limit::ResultSize.name())));
        assert_eq!(store.fingerprint(), before);
    }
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
            let response = read_in_parts(&mut store, &request, keys_max, |store, _| {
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
