//! Alarms about quotas, and those that clients raise.

use crate::client::page;
use crate::common::*;
use crate::limits::figure;
use serde_json::json;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::alarm_request::AlarmAction;

const NO_SPACE: i32 = pb::AlarmType::Nospace as i32;

/// Makes a call, and returns the members with an alarm in its response.
fn alarm(endpoint: &str, action: AlarmAction, member_id: u64, alarm: i32) -> Answer<Vec<u64>> {
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
    let response: pb::AlarmResponse = call(endpoint, "/etcdserverpb.Maintenance/Alarm", &request, TIMEOUT)?;
    assert!(response.alarms.iter().all(|found| found.alarm == NO_SPACE) && response.header.is_some());
    Ok(response.alarms.iter().map(|found| found.member_id).collect())
}

fn is_full(refused: &Status) -> bool {
    (refused.code, refused.message.as_str()) == (8, "etcdserver: mvcc: database space exceeded")
}

#[test]
fn a_full_cluster_refuses_new_data_from_another_cluster_and_accepts_its_deletions() {
    let clusters = [Cluster::start(1), Cluster::start(1)];
    let [here, there] = clusters.each_ref().map(|it| it.endpoint(0));
    let send = |endpoint: &str, method: &str, path: &str, body: serde_json::Value| {
        until(path, || {
            let answer = crate::client::ask(endpoint, method, path, &[], &body.to_string());
            (answer.status < 300).then(|| answer.json()).filter(|it| it["retry"] != true)
        })
    };
    for endpoint in [&here, &there] {
        send(endpoint, "PUT", "/v1/keyspaces/bank", json!({"model": "linearizable"}));
    }
    let far = json!({"kind": "cluster", "endpoints": [format!("http://{there}")], "keyspace": "bank"});
    send(&here, "PUT", "/v1/participants/far", far);
    assert_eq!(alarm(&there, AlarmAction::Activate, 1, NO_SPACE), Ok(vec![1]));

    for participants in [&["far"][..], &["bank", "far"]] {
        let branches = |op: serde_json::Value| {
            Vec::from_iter(participants.iter().map(|name| json!({"participant": name, "work": [op]})))
        };
        let put =
            json!({"branches": branches(json!({"put": {"key": "a", "value": "1"}})), "timeout-ms": 500});
        until("the put is refused for the time being", || {
            let ended = crate::client::ask(&here, "POST", "/v1/transactions", &[], &put.to_string()).json();
            assert_ne!(ended["decision"], "commit");
            (ended["code"] == "unavailable").then_some(())
        });
        let delete = json!({"branches": branches(json!({"delete": {"key": "a"}}))});
        assert_eq!(send(&here, "POST", "/v1/transactions", delete)["decision"], "commit");
    }
}

#[test]
fn with_etcds_rule_a_state_above_its_quota_refuses_writes_until_the_alarm_is_disarmed() {
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].quota_backend_bytes = 200_000;
    cluster.configs[0].is_quota_lasting = true;
    cluster.up(0);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let value = "v".repeat(4_096);
    until("the quota is exceeded", || put(&endpoint, "a", &value).err().filter(is_full));
    assert_eq!(crate::limit_options::refusals(&endpoint, "quota-backend-bytes"), 1);
    assert_eq!(alarm(&endpoint, AlarmAction::Get, 0, 0), Ok(vec![1]));
    assert_eq!(page(&endpoint, "/health"), Some((503, "{\"health\":\"false\"}".to_owned())));
    cluster.down(0);
    cluster.configs[0].quota_backend_bytes = 0;
    cluster.up(0);
    until("the alarm is still there after a restart", || put(&endpoint, "a", "2").err().filter(is_full));
    assert_eq!(alarm(&endpoint, AlarmAction::Deactivate, 1, NO_SPACE), Ok(vec![1]));
    put(&endpoint, "a", "3").expect("accepted at once");
}

#[test]
fn an_index_above_its_quota_refuses_writes_until_its_keys_are_removed() {
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].state_index_quota = 1 << 20;
    cluster.configs[0].segment_size = 256 << 10;
    cluster.up(0);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "/last", "v");
    let mut keys = (0..).map(|number| format!("{number:.<60000}"));
    until("the quota is exceeded", || put(&endpoint, &keys.next()?, "v").err().filter(is_full));
    assert_eq!(crate::limit_options::refusals(&endpoint, "state-index-quota"), 1);
    until("the alarm is listed", || (alarm(&endpoint, AlarmAction::Get, 0, 0) == Ok(vec![1])).then_some(()));
    let delete = |key: &'static str| -> pb::DeleteRangeResponse {
        let rest = pb::DeleteRangeRequest { key: key.into(), range_end: "a".into(), prev_kv: false };
        call(&endpoint, "/etcdserverpb.KV/DeleteRange", &rest, TIMEOUT).expect("deleted")
    };
    delete("0");
    // A compaction keeps the changes of its own revision.
    let deleted = delete("/last");
    let compact =
        pb::CompactionRequest { revision: deleted.header.expect("a header").revision, physical: false };
    let _: pb::CompactionResponse =
        call(&endpoint, "/etcdserverpb.KV/Compact", &compact, TIMEOUT).expect("compacted");
    let _: pb::DefragmentResponse =
        call(&endpoint, "/etcdserverpb.Maintenance/Defragment", &pb::DefragmentRequest {}, TIMEOUT)
            .expect("merged");
    let bytes = figure(&endpoint, "synod_state_index_bytes");
    assert!(bytes < 200_000, "{bytes}");
    until("the alarm ends by itself", || put(&endpoint, "a", "1").ok());
}
