//! The members as Consul's agents, and their DNS.

use super::client::Client;
use super::client::consul::site;
use super::host::Host;
use crate::member::consul::Response;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use synod_consul::{Agent, Query, Role};
use synod_etcd::proto::etcdserverpb as pb;

fn cluster(members: usize) -> Client {
    Client::of(Host::with(members, |config| {
        let role = Role::Member { id: config.id, port: 1 };
        config.consul.agent = Some(Agent { node: config.id.to_string(), role, ..site().agent });
    }))
}

#[track_caller]
fn call(client: &Client, line: &str, body: Value) -> Value {
    let reply = client.consul(line, body.to_string()).unwrap();
    assert_eq!(reply.status, 200, "{line}: {reply:?}");
    serde_json::from_slice(&reply.body).unwrap_or_default()
}

#[test]
fn a_removed_member_that_keeps_running_fails_and_only_then_can_be_forced_to_leave() {
    let leader = cluster(3).at_leader();
    let id = leader.at_next().member as u64 + 1;
    let status = || call(&leader, &format!("GET /v1/health/node/n{id}"), Value::Null)[0]["Status"].clone();
    let force = || call(&leader, &format!("PUT /v1/agent/force-leave/n{id}"), Value::Null);
    leader.pass(Duration::from_secs(3));
    force();
    assert_eq!(status(), "passing");

    leader.send("Cluster/MemberRemove", &pb::MemberRemoveRequest { id, force: false }).unwrap();
    leader.pass(Duration::from_secs(15));
    assert_eq!(status(), "critical");
    force();
    assert_eq!(status(), Value::Null);
}

#[test]
fn dns_keeps_the_records_of_a_large_service_until_it_has_changed() {
    let client = cluster(1);
    let register = |number: u8, status: &str| {
        let check = json!({"Name": "up", "Status": status});
        let address = format!("10.0.0.{number}");
        let body = json!({
            "Node": format!("m{number}"), "Address": address, "Service": {"Service": "web"}, "Check": check,
        });
        call(&client, "PUT /v1/catalog/register", body);
    };
    let resolve = || match client.resolve(Query::Health("web".into())) {
        Response::Records(Ok(records)) => records,
        other => panic!("{other:?}"),
    };
    (0..20).for_each(|number| register(number, "passing"));
    let first = resolve();
    call(&client, "PUT /v1/kv/other", json!(1));
    assert!(Arc::ptr_eq(&first, &resolve()));

    register(3, "critical");
    assert_eq!([first.ipv4.len(), resolve().ipv4.len()], [20, 19]);

    (0..=255).for_each(|number| register(number, "warning"));
    register(0, "critical");
    assert_eq!(resolve().ipv4.len(), 255);
}

#[test]
fn dns_reads_a_service_again_after_a_change_that_is_too_large_for_an_update() {
    let client = cluster(1);
    let register = |field: &str, value: Value| {
        call(&client, "PUT /v1/catalog/register", json!({"Node": "m", "Address": "10.0.0.1", field: value}));
    };
    let targets = || match client.resolve(Query::Health("web".into())) {
        Response::Records(Ok(records)) => records.targets.len(),
        other => panic!("{other:?}"),
    };
    for port in 1..=300 {
        register("Service", json!({"Service": "web", "ID": format!("web{port}"), "Port": port}));
    }
    for (status, count) in [("passing", 300), ("critical", 0), ("warning", 300)] {
        register("Check", json!({"Name": "up", "Status": status}));
        assert_eq!(targets(), count);
    }
}
