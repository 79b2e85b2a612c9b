//! Limits that keep one client from stopping the service for the others.

use super::client::Client;
use super::client::etcd::{put, range, txn, watcher};
use super::host::Host;
use serde_json::{Value, json};
use synod_etcd::proto::authpb::Permission;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::request_op::Request::{self, RequestPut, RequestRange, RequestTxn};
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::{Code, Refusal};
use synod_protocols::NodeId;

/// Writes `count` keys that begin with `k`, in as few transactions as possible.
fn write_keys(client: &Client, count: usize, lease: i64) {
    let put = |number| RequestPut(pb::PutRequest { lease, ..put(&format!("k{number:05}"), "value") });
    for puts in Vec::from_iter((0..count).map(put)).chunks(128) {
        client.send("KV/Txn", &txn(puts.to_vec())).unwrap();
    }
}

fn read(client: &Client, request: pb::RangeRequest) -> pb::RangeResponse {
    client.call("KV/Range", &request).unwrap()
}

fn all_keys() -> pb::RangeRequest {
    range("k", "l")
}

fn count_keys() -> Request {
    RequestRange(pb::RangeRequest { count_only: true, ..all_keys() })
}

#[track_caller]
fn assert_exhausted(result: Result<(), Refusal>, option: &str) {
    let refusal = result.expect_err(option);
    assert_eq!((refusal.code, refusal.limit), (Code::ResourceExhausted, Some(option)));
    assert!(refusal.message.contains(option), "{refusal:?}");
}

#[test]
fn a_transaction_with_thousands_of_nested_counts_is_refused_before_it_enters_the_log() {
    let client = Client::of(Host::new(3));
    write_keys(&client, 100, 0);
    let applied = || client.host().cluster.replica(client.member).applied();
    let before = applied();

    // They would visit 378,200 keys.
    let reads = vec![RequestTxn(txn(vec![count_keys(); 62])); 61];
    let writes = [vec![RequestPut(put("a", ""))], reads.clone()].concat();
    for operations in [reads, writes] {
        assert_exhausted(client.send("KV/Txn", &txn(operations)), "txn-keys-max");
    }
    assert_eq!(applied(), before);
}

#[test]
fn a_transaction_that_outgrows_its_trial_is_stopped_and_then_repeated_at_its_full_price() {
    let client = Client::of(Host::new(1));
    let entries_of = |counts: usize| {
        let applied = || client.host().cluster.replica(client.member).applied().0;
        let before = applied();
        // Its trial finds no keys in the range.
        let prefix = format!("k{counts}/");
        let puts = (0..60).map(|number| RequestPut(put(&format!("{prefix}{number}"), "")));
        let count =
            RequestRange(pb::RangeRequest { count_only: true, ..range(&prefix, &format!("{prefix}z")) });
        let response: pb::TxnResponse = client.call("KV/Txn", &txn(puts.chain(vec![count; counts]))).unwrap();
        assert_eq!(response.responses.len(), 60 + counts);
        applied() - before
    };
    client.put("a", "").unwrap();
    assert_eq!([entries_of(1), entries_of(68)], [1, 2]);
    assert_eq!(read(&client, range("k68/0", "")).kvs[0].version, 1);
}

#[test]
fn a_committed_transaction_whose_earlier_revision_is_too_large_is_not_reported_as_refused() {
    let client = Client::of(Host::with(3, |config| {
        config.etcd.command_limits.result_bytes_max = 10_000;
        config.etcd.part_entries = 20;
    }));
    write_keys(&client, 256, 0);
    let past = |revision| RequestRange(pb::RangeRequest { revision, ..all_keys() });

    for operations in [vec![past(2)], vec![past(2), RequestPut(put("a", "1"))]] {
        let response: pb::TxnResponse = client.call("KV/Txn", &txn(operations)).unwrap();
        let Some(pb::response_op::Response::ResponseRange(found)) = &response.responses[0].response else {
            panic!("{response:?}")
        };
        assert_eq!((found.count, found.kvs.len()), (128, 128));
    }
    assert_exhausted(client.send("KV/Txn", &txn([past(3)])), "result-size-max");
    let error = client.send("KV/Txn", &txn([past(3), RequestPut(put("a", "2"))])).unwrap_err();
    assert_eq!((error.code, error.text_and_reason().0), (Code::Unavailable, &*Refusal::TIMEOUT.message));
    assert_eq!(client.get("a"), Ok(Some("2".into())));
}

#[test]
fn scans_of_a_keyspace_that_pass_too_many_old_versions_are_refused() {
    let client = Client::of(Host::new(1));
    client.create("queue", "linearizable");
    let run = |work: Vec<Value>, at: &Value| {
        let mut body = json!({"branches": [{"participant": "queue", "work": work}]});
        if !at.is_null() {
            body["at"] = at.clone();
        }
        client.http("POST /v1/transactions", body)
    };
    let keys = || (0..400).map(|number| format!("k{number}"));
    let scans = |count| vec![json!({"scan": {"prefix": "k"}}); count];
    let version = json!(run(vec![json!({"put": {"key": "a", "value": ""}})], &Value::Null).text("version"));
    run(keys().map(|key| json!({"put": {"key": key, "value": ""}})).collect(), &Value::Null);
    run(keys().map(|key| json!({"delete": {"key": key}})).collect(), &Value::Null);

    assert_eq!(run(scans(10), &version).status, 200);
    assert_eq!(run(scans(100), &version).error(), (413, "too-large"));
    assert_eq!(run(scans(100), &Value::Null).status, 200);
}

#[test]
fn costly_transactions_within_a_raised_limit_wait_for_each_other() {
    let client = Client::of(Host::with(1, |config| config.etcd.command_limits.txn_cost_max = 200_000));
    write_keys(&client, 1_000, 0);
    let calls = [(); 6].map(|()| client.begin_call("KV/Txn", &txn(vec![count_keys(); 128])));
    assert!(calls.iter().all(|call| call.message() == Ok(())));
}

#[test]
fn a_large_range_is_read_in_parts_and_is_complete() {
    let client = Client::of(Host::with(1, |config| config.etcd.part_entries = 200));
    write_keys(&client, 450, 0);
    for serializable in [false, true] {
        let response = read(&client, pb::RangeRequest { serializable, ..all_keys() });
        assert_eq!((response.count, response.kvs.len(), response.more), (450, 450, false));
        assert!(response.kvs.is_sorted_by(|a, b| a.key < b.key));
        let header = response.header.expect("a header");
        assert!(header.member_id == 1 && header.cluster_id != 0 && header.revision > 1, "{header:?}");
    }

    let first = read(&client, pb::RangeRequest { limit: 3, ..all_keys() });
    assert_eq!((first.count, first.kvs.len(), first.more), (450, 3, true));
    let future = pb::RangeRequest { revision: 1 << 40, ..all_keys() };
    assert_eq!(client.send("KV/Range", &future), Err(Refusal::FUTURE_REVISION));
}

#[test]
fn requests_during_long_reads_of_the_history_lose_and_repeat_no_change() {
    let client = Client::of(Host::with(1, |config| config.etcd.part_entries = 20));
    write_keys(&client, 600, 0);
    let all = pb::WatchCreateRequest { range_end: "l".into(), start_revision: 1, ..watcher("k") };
    let watches = [(); 24].map(|()| client.open_watch());
    watches.iter().for_each(|watch| watch.request(RequestUnion::CreateRequest(all.clone())));

    for watch in watches {
        let mut keys = Vec::new();
        while keys.len() < 600 {
            watch.request(RequestUnion::CreateRequest(watcher("a")));
            keys.extend(watch.next().events.into_iter().filter_map(|event| Some(event.kv?.key)));
        }
        assert!(keys.len() == 600 && keys.is_sorted_by(|a, b| a < b));
    }
}

#[test]
fn members_with_different_limits_agree_on_each_deletion() {
    let client = Client::of(Host::with(3, |config| {
        if config.id == NodeId(1) {
            config.etcd.command_limits.deletion_bytes_max = 1 << 20;
        }
    }));
    write_keys(&client, 2_000, 0);
    let all = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let counts = || [0, 1, 2].map(|member| read(&client.at(member), all_keys()).count);

    assert_exhausted(client.at(0).send("KV/DeleteRange", &all), "delete-buffer");
    assert_eq!(counts(), [2_000; 3]);
    client.at(1).send("KV/DeleteRange", &all).unwrap();
    assert_eq!(counts(), [0; 3]);
}

#[test]
fn grants_are_refused_at_the_maximum_number_of_leases() {
    let client = Client::of(Host::with(1, |config| config.etcd.leases_max = 2));
    let [id, _] = [600; 2].map(|ttl| client.grant(ttl));
    assert_exhausted(
        client.send("Lease/LeaseGrant", &pb::LeaseGrantRequest { id: 0, ttl: 600 }),
        "leases-max",
    );
    client.send("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id }).unwrap();
    client.grant(600);
}

#[test]
fn concurrent_grants_exceed_neither_the_size_of_a_role_nor_the_quota() {
    let client = Client::of(Host::with(3, |config| {
        config.etcd.auth_limits.record_bytes_max = 45_000;
        config.etcd.auth_limits.total_bytes_max = 65_000;
    }))
    .at_next();
    for (role, grants, limit) in [("a", 4, "auth-record-size-max"), ("b", 6, "auth-quota")] {
        client.change("RoleAdd", &pb::AuthRoleAddRequest { name: role.into() });
        let grant = |byte: u8| {
            let perm = Some(Permission { key: vec![byte; 10_000].into(), ..Default::default() });
            let request = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm };
            client.begin_call("Auth/RoleGrantPermission", &request)
        };
        // The member checks all of these before it has applied any.
        client.isolate();
        let calls = Vec::from_iter((0..12).map(grant));
        client.heal();
        calls.iter().for_each(|call| _ = call.message::<()>());

        let refused = (12..20).map(|byte| grant(byte).message()).find(Result::is_err);
        assert_exhausted(refused.expect("there is a limit"), limit);
        let bytes = client.host().cluster.replica(client.member).machine().users().memory_bytes();
        assert_eq!(bytes / 10_000, grants);
    }
}

#[test]
fn large_responses_of_the_http_api_wait_for_memory() {
    let client = Client::of(Host::new(1));
    client.create("a", "linearizable");
    client.write("a", "k", &"v".repeat(100_000));
    let get = json!({"branches": [{"participant": "a", "work": [{"get": {"key": "k"}}]}]}).to_string();
    let requests = [
        ("GET /v1/keyspaces/a/keys/k", ""),
        ("GET /v1/keyspaces/a/keys", ""),
        ("POST /v1/transactions", &get),
    ];
    for (line, body) in requests {
        client.host().environment.room_bytes = 200_000;
        let response = client.begin_http(line, body);
        client.pass(std::time::Duration::from_millis(100));
        assert!(client.host().unread.values().all(|outputs| outputs.is_empty()), "{line}");

        client.host().environment.room_bytes = usize::MAX;
        assert_eq!(response().status, 200);
    }
}
