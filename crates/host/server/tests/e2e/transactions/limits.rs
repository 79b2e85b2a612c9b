//! Each limit of keyspaces, transactions, sagas and locks follows its option, and is logged and counted.

use super::clusters::{coordinator, post, prepare};
use super::two_banks;
use crate::client::{Answer, ask, exchange};
use crate::common::{CALL, Cluster, until};
use crate::limit_options::refusals;
use serde_json::{Value, json};
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use synod_keyspaces::Limits;
use synod_server::participants::{Envelope, RemoteKeyspace, To};
use synod_server::{Config, NodeId};

const RUN: &str = "POST /v1/transactions";
const BEGIN: &str = "POST /v1/sagas";

/// A cluster of one member, with the linearizable keyspaces `bank1` and `bank2`.
struct Member(Cluster, String);

impl Member {
    fn start(change: impl Fn(&mut Config)) -> Member {
        let (cluster, endpoint) = two_banks(|config| {
            (config.request_timeout, config.election_timeout) = (CALL, Duration::from_secs(2));
            change(config);
        });
        Member(cluster, endpoint)
    }

    fn restart(mut self, change: impl Fn(&mut Config)) -> Member {
        self.0.down(0);
        change(&mut self.0.configs[0]);
        self.0.up(0);
        self.0.leader();
        self
    }

    #[track_caller]
    fn refuses(&self, option: &str, status: u16, request: &str, body: &Value) {
        let before = refusals(&self.1, option);
        let answer = outcome(&self.1, request, body);
        assert_eq!(answer.status, status, "{}", answer.text);
        assert_eq!(answer.text.contains(option), option != "fixed", "{}", answer.text);
        assert!(refusals(&self.1, option) > before, "{option}");
        until("it is logged", || self.0.has_logged(&format!("the limit {option} has refused")).then_some(()));
    }

    fn accepts(&self, request: &str, body: &Value) -> Value {
        accepted(&self.1, request, body)
    }
}

/// Repeats a request until it has an outcome.
fn outcome(endpoint: &str, request: &str, body: &Value) -> Answer {
    let (method, path) = request.split_once(' ').expect("a path");
    let body = body.to_string();
    until("an outcome", || {
        let answer = exchange(endpoint, method, path, &[], &body)?;
        (!matches!(answer.status, 503 | 504)
            && !answer.text.contains("overload")
            && !answer.text.contains(r#""retry":true"#))
        .then_some(answer)
    })
}

fn accepted(endpoint: &str, request: &str, body: &Value) -> Value {
    let answer = outcome(endpoint, request, body);
    assert!(answer.status < 300, "{}", answer.text);
    answer.json()
}

fn text(bytes: usize) -> String {
    "x".repeat(bytes)
}

fn put(key: &str, bytes: usize) -> Value {
    json!({"put": {"key": key, "value": text(bytes)}})
}

fn transaction(work: &[Value]) -> Value {
    json!({"branches": [{"participant": "bank1", "work": work}]})
}

fn paused_saga(service: &str, work: &[Value]) -> Value {
    json!({"name": "s", "steps": [{
        "name": "a", "service": service, "action": {"ops": work}, "compensation": {"ops": []},
        "waits-for-person": true,
    }]})
}

#[test]
fn sizes_of_requests_follow_their_options() {
    let member = Member::start(|config| {
        config.request_size_max = 20_000;
        config.txn_ops_max = 2;
        config.http_api.operations_max = 8;
    });
    for model in ["linearizable", "sequential", "causal", "eventual"] {
        member.accepts(&format!("PUT /v1/keyspaces/{model}"), &json!({"model": model}));
        let key = |bytes| format!("PUT /v1/keyspaces/{model}/keys/{}", text(bytes));
        member.accepts(&key(4_096), &json!({"value": "1"}));
        member.refuses("http-api.key-size-max", 413, &key(4_097), &json!({"value": "1"}));
        member.refuses("request-size-max", 413, &key(1), &json!({"value": text(20_000)}));
        let batch = format!("POST /v1/keyspaces/{model}/batch");
        let writes = [1, 2, 3].map(text);
        let writes = writes.map(|key| json!({"key": key, "value": "1"}));
        member.accepts(&batch, &json!({"writes": writes[..2]}));
        member.refuses("txn-ops-max", 413, &batch, &json!({"writes": writes}));
    }
    let set = json!({"kind": "set", "insert": ["a", "b", "c"]});
    member.refuses("txn-ops-max", 413, "PUT /v1/keyspaces/causal/keys/s", &set);
    for (option, work) in [
        ("http-api.key-size-max", vec![put(&text(4_097), 1)]),
        ("http-api.operations-max", vec![put("k", 1); 9]),
        ("request-size-max", vec![put("k", 20_000)]),
    ] {
        member.refuses(option, 413, RUN, &transaction(&work));
        member.refuses(option, 413, BEGIN, &paused_saga("bank1", &work));
    }
    let mut slow = transaction(&vec![put("k", 1); 8]);
    slow["timeout-ms"] = u64::MAX.into();
    assert_eq!(member.accepts(RUN, &slow)["decision"], "commit");
    // The connection may be closed before the whole body was sent.
    let before = refusals(&member.1, "request-size-max");
    exchange(&member.1, "POST", "/v1/sagas", &[], &text(1 << 20));
    until("the body is counted", || (refusals(&member.1, "request-size-max") > before).then_some(()));
}

#[test]
fn numbers_of_keyspaces_participants_and_claims_follow_their_options() {
    let member = Member::start(|config| {
        (config.http_api.keyspaces_max, config.http_api.participants_max, config.leases_max) = (4, 1, 1);
    });
    for (option, path, body) in [
        ("http-api.keyspaces-max", "keyspaces", json!({"model": "sequential"})),
        ("http-api.participants-max", "participants", json!({"kind": "http", "url": "http://127.0.0.1:1"})),
    ] {
        member.accepts(&format!("PUT /v1/{path}/{path}"), &body);
        member.refuses(option, 409, &format!("PUT /v1/{path}/other"), &body);
        member.accepts(&format!("PUT /v1/{path}/{path}"), &body);
    }
    let id = NodeId(member.accepts("GET /v1/keyspaces/bank2", &Value::Null)["id"].as_u64().expect("an id"));
    let from = |other| Envelope {
        coordinator: NodeId(other),
        participant: NodeId(7),
        to: To::Keyspace(RemoteKeyspace { cluster: coordinator(&member.1), id, name: "bank2".into() }),
        reply: vec!["http://127.0.0.1:1".into()],
        reply_token: String::new(),
        messages: vec![prepare(NodeId(other), 1, 1)],
    };
    until("one cluster is known", || (post(&member.1, &from(1 << 50)).status == 200).then_some(()));
    until("the next is refused", || {
        post(&member.1, &from(1 << 51)).text.contains("participants-max").then_some(())
    });
    let longest = json!({"ttl-ms": synod_locks::TTL_MAX.as_millis()}).to_string();
    let claim = || {
        let answer = ask(&member.1, "POST", "/v1/locks/a/claims", &[("idempotency-key", "1")], &longest);
        (answer.status == 201).then(|| answer.json()["claim"].clone())
    };
    let first = until("a claim", claim);
    member.refuses("leases-max", 409, "POST /v1/locks/b/claims", &json!({}));
    assert_eq!(until("its repetition", claim), first);
}

#[test]
fn stored_data_follows_its_quotas() {
    let member = Member::start(|config| {
        (config.http_api.sagas_max, config.http_api.saga_quota) = (2, 10_000);
        config.weak_keyspace_quota = 1 << 20;
    });
    for (option, saga) in [
        ("http-api.sagas-max", paused_saga("bank1", &[put("k", 1)])),
        ("http-api.saga-quota", paused_saga("bank2", &[put("k", 10_000)])),
    ] {
        assert!((0..3).any(|_| outcome(&member.1, BEGIN, &saga).status == 429));
        member.refuses(option, 429, BEGIN, &saga);
    }
    let large = json!({"value": text(1_100_000)});
    member.accepts("PUT /v1/keyspaces/feed", &json!({"model": "causal"}));
    member.refuses("weak-keyspace-quota", 507, "PUT /v1/keyspaces/feed/keys/k", &large);
    member.accepts("PUT /v1/keyspaces/bank1/keys/k", &large);
    let mut read = transaction(&[json!({"get": {"key": "k"}})]);
    read["timeout-ms"] = 60_000.into();
    member.refuses("fixed", 200, RUN, &read);
    let order = |id: &str| {
        let step =
            json!({"name": "a", "service": "default", "action": {"ops": [put("k", 1)]}, "pivot": true});
        json!({"name": "order", "steps": [step], "order": {"id": id}})
    };
    member.accepts(BEGIN, &order("started"));
    let member = member.restart(|config| config.quota_backend_bytes = 200_000);
    until("an alarm", || (ask(&member.1, "POST", "/v1/sagas", &[], "").status == 507).then_some(()));
    member.refuses("quota-backend-bytes", 507, RUN, &transaction(&[put("k", 1)]));
    member.refuses("quota-backend-bytes", 507, BEGIN, &order("new"));
    member.accepts(BEGIN, &order("started"));

    let mut deletion = transaction(&[json!({"delete": {"key": "k"}})]);
    member.accepts(RUN, &deletion);
    deletion["order"] = json!({"id": "17"});
    member.refuses("quota-backend-bytes", 507, RUN, &deletion);
    member.accepts("PUT /v1/keyspaces/bank1/keys/alive", &json!({"value": "v", "ttl-ms": 5_000}));
}

#[test]
fn transactions_that_wait_for_a_silent_service_are_limited() {
    let member = Member::start(|config| (config.http_api.commits_max, config.http_api.waiting_max) = (1, 2));
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", silent.local_addr().expect("an address"));
    member.accepts("PUT /v1/participants/shop", &json!({"kind": "http", "url": url, "two-phase": true}));
    let mut clients = Vec::new();
    // Only the first kind has a common key.
    for (option, work) in [("http-api.waiting-max", vec![put("k", 1)]), ("http-api.commits-max", vec![])] {
        let branches = json!([{"participant": "shop", "work": [{}]}, {"participant": "bank1", "work": work}]);
        let body = json!({"branches": branches, "timeout-ms": 60_000}).to_string();
        until(option, || {
            let mut client = TcpStream::connect(&member.1).expect("it listens");
            let length = body.len();
            let request =
                format!("{RUN} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}");
            client.write_all(request.as_bytes()).expect("sent");
            clients.insert(0, client);
            clients.truncate(64);
            (refusals(&member.1, option) > 0).then_some(())
        });
    }
}

#[test]
fn after_limits_are_lowered_keys_are_read_and_deleted_and_sagas_end() {
    let key = text(Limits::default().key_bytes_max);
    let member = Member::start(|config| {
        config.request_size_max = 16 << 20;
    });
    member.accepts("PUT /v1/keyspaces/feed", &json!({"model": "causal"}));
    let paths =
        ["bank1", "feed"].map(|space| format!("/v1/keyspaces/{space}/keys/{}", "%78".repeat(key.len())));
    paths.iter().for_each(|path| _ = member.accepts(&format!("PUT {path}"), &json!({"value": "1"})));
    let saga = member.accepts(BEGIN, &paused_saga("bank2", &[put(&key, 4_300_000)]));
    let member = member.restart(|config| {
        config.request_size_max = 1 << 10;
        config.http_api.keyspaces_max = 1;
    });
    for path in paths {
        assert_eq!(member.accepts(&format!("GET {path}"), &Value::Null)["value"], "1");
        member.accepts(&format!("DELETE {path}"), &Value::Null);
        assert_eq!(member.accepts(&format!("GET {path}"), &Value::Null)["value"], Value::Null);
    }
    let path = format!("/v1/sagas/{}", saga["saga"].as_str().expect("an id"));
    until("the step is done", || {
        ask(&member.1, "POST", &format!("{path}/steps/a/resume"), &[], "");
        (member.accepts(&format!("GET {path}"), &Value::Null)["steps"][0]["state"] == "done").then_some(())
    });
}

#[test]
fn a_member_with_a_low_limit_gets_large_weak_writes_and_counts_relayed_refusals() {
    let cluster = Cluster::with(2, |config| {
        config.request_size_max = if config.name == "n1" { 1 << 10 } else { 1 << 20 };
    });
    let low = cluster.endpoint(0);
    let high = cluster.endpoint(1);
    let body = json!({"value": text(5_000)});
    for model in ["causal", "eventual"] {
        let path = format!("/v1/keyspaces/{model}/keys/k");
        accepted(&high, &format!("PUT /v1/keyspaces/{model}"), &json!({"model": model}));
        let read = || accepted(&low, &format!("GET {path}"), &Value::Null);
        // Now the replica has joined, so it gets the write as an update.
        read();
        accepted(&high, &format!("PUT {path}"), &body);
        until("the write arrives", || (read()["value"] == body["value"]).then_some(()));
        let relay = || ask(&high, "PUT", &path, &[("synod-member", "n1")], &body.to_string());
        until("it is refused", || (relay().status == 413).then_some(()));
    }
    assert!(refusals(&low, "request-size-max") >= 2);
}
