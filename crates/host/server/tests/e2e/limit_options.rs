//! The limits of etcd's API. Members may set those that are options differently.

use crate::auth::change;
use crate::client::{ask, exchange, page};
use crate::common::streams::Watch;
use crate::common::*;
use crate::limits::figure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::json;
use std::io::Write;
use synod_etcd::proto::authpb::Permission;
use synod_etcd::proto::etcdserverpb::{self as pb, request_op::Request};
use synod_etcd::{KEY_BYTES_MAX, Limit, Refusal, TXN_DEPTH_MAX};
use synod_server::Config;

pub(crate) fn refusals(endpoint: &str, option: &str) -> u64 {
    figure(endpoint, &format!(r#"synod_limit_refusals_total{{limit="{option}"}}"#))
}

/// Starts members that keep their leader. The first has changed options.
fn start(count: usize, change: impl Fn(&mut Config)) -> (Cluster, Vec<String>) {
    let cluster = Cluster::with(count, |config| {
        (config.request_timeout, config.election_timeout) = (CALL, std::time::Duration::from_secs(2));
        if config.name == "n1" {
            change(config);
        }
    });
    cluster.leader();
    cluster.with_endpoints()
}

fn send(endpoint: &str, method: &str, request: &impl prost::Message) -> Answer<Bytes> {
    raw_call(endpoint, &format!("/etcdserverpb.{method}"), framed(request), CALL)
}

#[track_caller]
fn assert_refused<T>(endpoint: &str, option: &str, call: impl FnOnce() -> Answer<T>) {
    let before = refusals(endpoint, option);
    let refused = call().map(drop).expect_err(option);
    assert!(refused.message.contains(option), "{refused:?}");
    assert_eq!(refusals(endpoint, option), before + 1);
}

fn post(endpoint: &str, path: &str, body: &str) -> Answer<String> {
    let answer = ask(endpoint, "POST", path, &[], body);
    if answer.status == 200 { Ok(answer.text) } else { Err(Status { code: 0, message: answer.text }) }
}

/// Grants the role `r` a key that repeats one byte.
fn grant(endpoint: &str, byte: u8, length: usize) -> Answer<Bytes> {
    let perm = Some(Permission { key: vec![byte; length].into(), ..Default::default() });
    send(endpoint, "Auth/RoleGrantPermission", &pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm })
}

#[test]
fn each_label_of_the_refusals_is_documented_and_named_by_its_errors() {
    let (_cluster, endpoints) = start(1, |_| {});
    let (_, metrics) = until("metrics", || page(&endpoints[0], "/metrics"));
    let labels = metrics.lines().filter_map(|line| line.strip_prefix("synod_limit_refusals_total{limit=\""));
    let labels: Vec<&str> = labels.filter_map(|rest| rest.split('"').next()).collect();
    assert!(Limit::NAMES.iter().all(|name| labels.contains(name)));
    let guide = include_str!("../../../../../docs/reference/configuration.md");
    let keys: String = guide.lines().filter_map(|row| row.split('|').nth(1)).collect();
    for name in labels.into_iter().filter(|name| *name != "fixed") {
        assert!(keys.contains(&format!("`{name}`")), "{name}");
    }
    assert!(Refusal::BUSY.text_and_reason().1.contains("overload"));
}

#[test]
fn leases_roles_and_keys_of_transactions_follow_their_options() {
    let (cluster, endpoints) = start(1, |config| {
        config.leases_max = 1;
        config.auth_quota = 1 << 20;
        config.txn_keys_max = 1_000;
    });
    let endpoint = &endpoints[0];
    crate::leases::grant(endpoint, 600);
    assert_refused(endpoint, "leases-max", || post(endpoint, "/v3/lease/grant", r#"{"TTL":600}"#));
    assert_eq!(figure(endpoint, "synod_leases_limit"), 1);

    change(endpoint, "RoleAdd", &pb::AuthRoleAddRequest { name: "r".into() });
    grant(endpoint, 1, 600_000).expect("there is room");
    assert_refused(endpoint, "auth-quota", || grant(endpoint, 2, 600_000));
    assert_eq!(figure(endpoint, "synod_auth_bytes") / 100_000, 6);

    (0..10).for_each(|key| put_surely(endpoint, &key.to_string(), ""));
    let counts =
        json!({"success": vec![json!({"request_range": {"key": "AA==", "range_end": "AA=="}}); 128]});
    assert_refused(endpoint, "txn-keys-max", || post(endpoint, "/v3/kv/txn", &counts.to_string()));
    assert!(cluster.has_logged("the limit txn-keys-max has refused a request"));
}

#[test]
fn a_member_with_the_lowest_limits_reads_watches_and_deletes_the_longest_key() {
    let (mut cluster, endpoints) = start(2, |config| {
        config.request_size_max = 1 << 10;
        config.memory = 256 << 20;
    });
    let low = &endpoints[0];
    let high = &endpoints[1];
    let key = "k".repeat(KEY_BYTES_MAX);
    assert_refused(high, "key-size-max", || put(high, &format!("{key}k"), "1"));
    put_surely(high, &key, "1");
    assert_eq!(get_surely(low, &key), Some("1".into()));
    // Now the key is in a table.
    cluster.down(0);
    cluster.up(0);
    // The next page of a list begins here.
    let next = format!("{key}\0");
    assert_eq!([get_surely(low, &next), get_surely(high, &key.repeat(3))], [None, None]);
    for (first, revision, count) in [(&key, 0, 1), (&next, 0, 0), (&next, 1, 0)] {
        let key = first.clone().into();
        let range_end = "l".repeat(next.len()).into();
        let page = pb::RangeRequest { key, range_end, revision, ..Default::default() };
        assert_eq!(until("a page", || range(low, &page).ok()).count, count);
    }
    let body = json!({"key": STANDARD.encode(&key), "serializable": true}).to_string();
    assert!(post(low, "/v3/kv/range", &body).expect("read").contains("MQ=="));
    let first = Bytes::from(key.clone());
    let range_end = Bytes::from(next);
    let mut watch = Watch::open(low);
    let delete = pb::DeleteRangeRequest { key: first.clone(), range_end: range_end.clone(), prev_kv: true };
    watch.create(pb::WatchCreateRequest { key: first, range_end, start_revision: 1, ..Default::default() });
    assert_eq!(watch.values(1)[0].1, "1");
    until("it is deleted", || send(low, "KV/DeleteRange", &delete).ok());
    assert_eq!(get_surely(high, &key), None);
}

/// Returns a transaction whose innermost level puts and reads the key `a`.
fn nested(levels: usize) -> pb::TxnRequest {
    let op = |request| pb::RequestOp { request: Some(request) };
    let put = pb::PutRequest { key: "a".into(), value: levels.to_string().into(), ..Default::default() };
    let get = pb::RangeRequest { key: "a".into(), ..Default::default() };
    let txn = |success| pb::TxnRequest { success, ..Default::default() };
    let innermost = txn(vec![op(Request::RequestPut(put)), op(Request::RequestRange(get))]);
    (1..levels).fold(innermost, |inner, _| txn(vec![op(Request::RequestTxn(inner))]))
}

#[test]
fn the_deepest_transaction_is_replicated_and_a_deeper_one_is_refused() {
    let (_cluster, endpoints) = start(2, |_| {});
    let endpoint = &endpoints[0];
    let _: pb::TxnResponse =
        until("it is applied", || call(endpoint, "/etcdserverpb.KV/Txn", &nested(TXN_DEPTH_MAX), CALL).ok());
    let in_json = |levels: usize| {
        let begin = r#"{"success":[{"request_txn":"#.repeat(levels - 1);
        let end = "}]}".repeat(levels - 1);
        begin + r#"{"success":[{"request_range":{"key":"YQ=="}}]}"# + &end
    };
    assert!(
        until("it is read", || post(endpoint, "/v3/kv/txn", &in_json(TXN_DEPTH_MAX)).ok()).contains("kvs")
    );
    for levels in [TXN_DEPTH_MAX + 1, 60] {
        assert_refused(endpoint, "txn-depth-max", || send(endpoint, "KV/Txn", &nested(levels)));
        assert_refused(endpoint, "txn-depth-max", || post(endpoint, "/v3/kv/txn", &in_json(levels)));
    }
    assert_eq!(get_surely(&endpoints[1], "a"), Some(TXN_DEPTH_MAX.to_string()));
}

#[test]
fn the_largest_values_are_read_in_pages_within_the_lowest_size_of_answers() {
    let (_cluster, endpoints) =
        start(1, |config| (config.request_size_max, config.response_size_max) = (16 << 20, 32 << 20));
    let endpoint = &endpoints[0];
    for (key, bytes) in [("a", (16 << 20) - 16), ("b", (16 << 20) - 16), ("c", 1 << 10)] {
        let put = pb::PutRequest { key: key.into(), value: vec![0; bytes].into(), ..Default::default() };
        until("it is written", || send(endpoint, "KV/Put", &put).ok());
    }
    let all = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    assert_refused(endpoint, "response-size-max", || send(endpoint, "KV/Range", &all));
    send(endpoint, "KV/Range", &pb::RangeRequest { limit: 1, ..all }).expect("a page");
}

#[test]
fn names_json_headers_and_learners_are_limited() {
    let (_cluster, endpoints) = start(1, |config| {
        config.json_values_max = 1_000;
        config.learners_max = 2;
    });
    let endpoint = &endpoints[0];
    let role = |bytes| pb::AuthRoleAddRequest { name: "r".repeat(bytes) };
    change(endpoint, "RoleAdd", &role(1_024));
    assert_refused(endpoint, "auth-name-size-max", || send(endpoint, "Auth/RoleAdd", &role(1_025)));
    let values = json!({"key": "YQ==", "other": vec![0; 1_000]}).to_string();
    assert_refused(endpoint, "json-values-max", || post(endpoint, "/v3/kv/range", &values));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let with_header = |bytes: usize| {
        runtime.block_on(async {
            let stream = tokio::net::TcpStream::connect(endpoint).await.expect("it listens");
            let method = "/etcdserverpb.Maintenance/Status";
            let body = framed(&pb::StatusRequest {});
            call_with_metadata(stream, method, &[("x", &"x".repeat(bytes))], body, CALL).await.expect("sent")
        })
    };
    with_header(15 << 10).expect("accepted");
    assert_refused(endpoint, "header-size-max", || with_header(16 << 10));

    let add = |port: u16| {
        let peer_urls = vec![format!("http://127.0.0.1:{port}")];
        let request = pb::MemberAddRequest { peer_urls, is_learner: true, ..Default::default() };
        send(endpoint, "Cluster/MemberAdd", &request)
    };
    (1..=2).for_each(|port| drop(until("a learner", || add(port).ok())));
    assert!(add(3).is_err() && refusals(endpoint, "learners-max") == 1);
}

#[test]
fn the_largest_role_reaches_a_member_with_a_lower_quota_in_a_snapshot() {
    let (mut cluster, endpoints) = start(2, |config| config.auth_quota = 1 << 20);
    let low = &endpoints[0];
    let high = &endpoints[1];
    change(high, "RoleAdd", &pb::AuthRoleAddRequest { name: "r".into() });
    (1..=11).for_each(|byte| drop(until("it is granted", || grant(high, byte, 380_000).ok())));
    assert_refused(high, "auth-record-size-max", || grant(high, 12, 380_000));
    let data_dir = cluster.configs[0].data_dir.clone();
    until("the log is compacted", || {
        put_surely(low, "a", &"x".repeat(500_000));
        (!data_dir.join("log/00000001.log").exists()).then_some(())
    });
    cluster.down(0);
    std::fs::remove_dir_all(data_dir.join("state")).expect("removed");
    cluster.up(0);
    let read = || send(low, "Auth/RoleGet", &pb::AuthRoleGetRequest { role: "r".into() }).ok();
    assert!(until("the role is read", read).len() > 4_180_000);
    until("the role is gone", || {
        let refused = send(low, "Auth/RoleDelete", &pb::AuthRoleDeleteRequest { role: "r".into() }).err()?;
        refused.message.contains("role name not found").then_some(())
    });
}

#[test]
fn the_size_and_number_of_http_headers_are_limited() {
    let (_cluster, endpoints) = start(1, |_| {});
    let endpoint = &endpoints[0];
    // The member closes the connection after a refusal, so its answer may be lost.
    let status = |count: usize, bytes: usize| {
        let answer = exchange(endpoint, "GET", "/version", &vec![("x", &*"x".repeat(bytes)); count], "");
        answer.map_or(431, |answer| answer.status)
    };
    assert_eq!([status(1, 47 << 10), status(90, 1)], [200; 2]);
    assert_eq!([status(1, 48 << 10), status(97, 1)], [431; 2]);
    until("both are counted", || (refusals(endpoint, "http-header-size-max") == 2).then_some(()));
}

#[test]
fn the_json_api_names_the_option_beside_the_text_of_etcd() {
    let (_cluster, endpoints) = start(1, |config| config.txn_ops_max = 1);
    let endpoint = &endpoints[0];
    let read = json!({"request_range": {"key": "YQ=="}});
    put_surely(endpoint, "a", "1");
    let answer = ask(endpoint, "POST", "/v3/kv/txn", &[], &json!({"success": [read, read]}).to_string());
    assert_eq!(answer.json()["message"], *Refusal::TOO_MANY_OPS.message);
    assert!(answer.header("synod-reason").expect("a reason").contains("txn-ops-max"));
    assert_eq!(refusals(endpoint, "txn-ops-max"), 1);

    let token = "x".repeat(47 << 10);
    let answer = ask(endpoint, "POST", "/v3/kv/put", &[("authorization", &token)], r#"{"key":"YQ=="}"#);
    assert_eq!((answer.status, refusals(endpoint, "header-size-max")), (400, 1), "{answer:?}");
}

#[test]
fn a_body_that_never_arrives_is_counted() {
    let (_cluster, endpoints) =
        start(1, |config| config.response_timeout = std::time::Duration::from_secs(1));
    let endpoint = &endpoints[0];
    for line in ["POST /v3/kv/put", "POST /v1/transactions"] {
        let before = refusals(endpoint, "response-timeout");
        let mut client = std::net::TcpStream::connect(endpoint).expect("it listens");
        write!(client, "{line} HTTP/1.1\r\nhost: {endpoint}\r\ncontent-length: 9\r\n\r\n").expect("sent");
        until(line, || (refusals(endpoint, "response-timeout") > before).then_some(()));
    }
}
