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

    // These are too many for an update.
    (0..=255).for_each(|number| register(number, "warning"));
    register(0, "critical");
    assert_eq!(resolve().ipv4.len(), 255);
}
