//! Alarms about space, and the requests that they refuse.

use super::client::Client;
use super::client::etcd::{put, txn};
use super::host::Host;
use super::keyspaces::{add, transfer, two_banks};
use super::sagas::saga;
use crate::member::Notice;
use crate::member::space::DiskLimits;
use serde_json::json;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::alarm_request::AlarmAction::{self, Activate, Deactivate, Get};
use synod_etcd::proto::etcdserverpb::request_op::Request::{RequestPut, RequestTxn};
use synod_etcd::{Code, Refusal};
use synod_replica::disk_space::Reserve;
use synod_zookeeper::protocol::{ANY_VERSION, Create, Request};

/// Starts a member with a quota in bytes, which soon forgets old versions.
fn with_quota(quota: u64) -> Host {
    Host::with(1, |config| {
        let interval = Duration::from_secs(1);
        let reserve = Reserve::Bytes(1 << 30);
        config.maintenance.disk =
            Some(DiskLimits { reserve, quota, is_quota_lasting: false, index_quota: 0, interval });
        config.transactions.retention.versions = interval;
    })
}

/// Makes a call about the alarm `NOSPACE`, and returns the members in its response.
fn alarm(client: &Client, action: AlarmAction, member_id: u64) -> Vec<u64> {
    let alarm = pb::AlarmType::Nospace.into();
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
    let response: pb::AlarmResponse = client.call("Maintenance/Alarm", &request).unwrap();
    assert!(response.alarms.iter().all(|found| found.alarm == alarm) && response.header.is_some());
    response.alarms.iter().map(|found| found.member_id).collect()
}

fn is_full(result: Result<(), Refusal>) -> bool {
    result == Err(Refusal::NO_SPACE.at_option("quota-backend-bytes"))
}

#[test]
fn clients_activate_and_disarm_alarms() {
    let client = Client::of(with_quota(0));
    assert!(alarm(&client, Deactivate, 0).is_empty());
    for member in [0, 1, 1] {
        assert_eq!(alarm(&client, Activate, member), [member]);
    }
    // Longer than a member needs to clear an alarm of its own.
    client.pass(Duration::from_secs(3));
    assert_eq!(alarm(&client, Get, 0), [0, 1]);
    assert!(is_full(client.put("a", "2")));

    assert_eq!(alarm(&client, Deactivate, 0), [0]);
    assert_eq!(alarm(&client, Get, 0), [1]);
    assert_eq!(alarm(&client, Deactivate, 1), [1]);
    assert_eq!(client.put("a", "3"), Ok(()));

    let alarm = pb::AlarmType::Corrupt.into();
    let corrupt = pb::AlarmRequest { action: Activate.into(), member_id: 0, alarm };
    assert_eq!(client.send("Maintenance/Alarm", &corrupt).unwrap_err().code, Code::Unimplemented);
}

/// etcd#22167.
#[test]
fn a_nested_put_does_not_pass_the_alarm() {
    let client = Client::of(Host::new(1));
    alarm(&client, Activate, 1);
    assert!(is_full(client.send("KV/Txn", &txn([RequestTxn(txn([RequestPut(put("a", ""))]))]))));
}

#[test]
fn above_the_quota_locks_and_all_kinds_of_deletions_work_and_writes_resume_by_themselves() {
    let client = Client::of(with_quota(50_000));
    client.create("a", "linearizable");
    let batch = |writes| client.status("POST /v1/keyspaces/a/batch", json!({"writes": writes}));
    assert_eq!(
        batch(json!(["x", "y", "z"].map(|key| json!({"key": key, "value": "v".repeat(30_000)})))),
        200
    );
    client.until("the quota is exceeded", || client.write("a", "small", "1").status == 507);

    assert_eq!(client.status("POST /v1/locks/a/claims", "{}"), 201);
    assert_eq!(batch(json!([{"key": "x", "value": null}, {"key": "new", "value": "1"}])), 507);
    assert_eq!(batch(json!([{"key": "x", "value": null}])), 200);
    assert_eq!(client.status("PUT /v1/keyspaces/a/keys/y", json!({"value": null})), 200);
    let branch = json!({"participant": "a", "work": [{"delete": {"key": "z"}}]});
    assert_eq!(client.status("POST /v1/transactions", json!({"branches": [branch]})), 200);

    client.until("writes resume", || client.write("a", "small", "1").status == 200);
    client.until("the alarm ends", || alarm(&client, Get, 0).is_empty());
}

#[test]
fn outcomes_count_for_the_quota_which_refuses_no_repetition_and_no_snapshot() {
    const RUN: &str = "POST /v1/transactions";
    let client = two_banks(with_quota(100_000));
    let with_key = |key: &str| client.with_header("idempotency-key", key);
    let requests = [
        (RUN, transfer("x", "y", 1)),
        ("POST /v1/sagas", saga("once", 0)),
        ("PUT /v1/keyspaces/bank1/keys/large", json!({"value": "v".repeat(20_000)})),
    ];
    let send_all = |prefix: &str| {
        requests.each_ref().map(|(line, body)| with_key(&format!("{prefix}{line}")).status(line, body))
    };
    assert_eq!(send_all("first"), [200, 201, 200]);

    // Only the outcome of this transaction is large.
    let read = json!({"get": {"key": "large"}});
    let large = json!({"branches": [{"participant": "bank1", "work": [read, add("x", 0)]}]});
    client.until("the alarm", || with_key(&format!("{:?}", client.now())).status(RUN, &large) == 507);
    assert_eq!((send_all("first"), send_all("new")), ([200, 201, 200], [507; 3]));
    let audit = json!({"branches": [{"participant": "bank1", "work": [read]}]});
    assert_eq!(with_key("audit").http(RUN, audit).json["decision"], "commit");
}

#[test]
fn above_the_quota_zookeepers_elections_and_deletions_work_and_other_writes_lose_their_connection() {
    let client = Client::of(with_quota(20_000));
    let create = |path, bytes, flags| Request::Create(Create::new(path, vec![7; bytes].into(), flags));
    let add = || create("/n", 1, Create::SEQUENTIAL);
    let mut session = client.zookeeper();
    session.succeed(create("/epoch", 1, Create::PERSISTENT));
    session.succeed(create("/large", 40_000, Create::PERSISTENT));
    client.until("the connection is closed", || session.call(add()).map(Result::unwrap).is_none());
    let is_counted = |notice: &&Notice| matches!(notice, Notice::Limit { name: "quota-backend-bytes", .. });
    assert_eq!(client.host().out.notices.iter().filter(is_counted).count(), 1);

    let mut session = client.zookeeper();
    let epoch = Request::SetData { path: "/epoch".into(), data: Some("2".into()), version: 0 };
    session.succeed(Request::Multi(vec![create("/leader", 1, Create::EPHEMERAL), epoch]));
    session.succeed(Request::GetData { path: "/leader".into(), watch: false });

    // The deletion takes effect although it shares its batch with a refused write.
    session.pipeline(&[Request::Delete { path: "/large".into(), version: ANY_VERSION }, add()]);
    client.until("the alarm ends", || client.zookeeper().call(add()).is_some());
}
