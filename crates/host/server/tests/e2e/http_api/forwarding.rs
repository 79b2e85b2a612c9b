//! The channels on which members forward requests. The crate `service` tests the decisions.

use super::{create, surely};
use crate::common::joining::{add_group, waiting_group};
use crate::common::*;
use crate::limits::figure;
use serde_json::json;
use std::io::Write;
use std::net::TcpStream;

const LONG_POLLS: u64 = 1_000;

/// Sends many requests to `near` that wait at `far`, the member `name`, and then closes their connections.
fn long_polls_delay_nothing_and_end_with_their_clients(near: &str, far: &str, name: Option<&str>) {
    let service = json!({"kind": "http", "url": "http://127.0.0.1:1"});
    assert!(surely(near, "PUT", "/v1/participants/shop", &[], &service.to_string()).status < 300);
    let step = json!({"name": "pay", "service": "shop", "action": {"post": {"path": "/pay"}}, "pivot": true});
    let begin = || surely(near, "POST", "/v1/sagas", &[], &json!({"name": "s", "steps": [step]}).to_string());
    let saga = begin().json()["saga"].as_str().expect("an id").to_owned();

    let header = name.map(|name| format!("synod-member: {name}\r\n")).unwrap_or_default();
    let request = format!("GET /v1/sagas/{saga}?wait=1m HTTP/1.1\r\nhost: {near}\r\n{header}\r\n");
    let clients = Vec::from_iter((0..LONG_POLLS).map(|_| {
        let mut client = TcpStream::connect(near).expect("it listens");
        client.write_all(request.as_bytes()).expect("sent");
        client
    }));
    let connections = || figure(far, "synod_client_connections");
    until("all of them wait", || (connections() >= LONG_POLLS).then_some(()));
    assert!(begin().status < 300);

    drop(clients);
    until("all of them end", || (connections() < LONG_POLLS / 10).then_some(()));
    assert!(begin().status < 300);
}

#[test]
fn many_long_polls_share_the_link_to_a_member() {
    let cluster = Cluster::steady(3);
    let leader = cluster.leader();
    let follower = cluster.endpoint((leader + 1) % 3);
    let name = &cluster.configs[leader].name;
    long_polls_delay_nothing_and_end_with_their_clients(&follower, &cluster.endpoint(leader), Some(name));
}

#[test]
fn many_long_polls_share_a_link_to_the_first_group() {
    let first = Cluster::steady(1);
    let (_second, near) = waiting_group(|_| ());
    add_group(&first.endpoint(first.leader()), &[], &near);
    long_polls_delay_nothing_and_end_with_their_clients(&near, &first.endpoint(0), None);
}

#[test]
fn large_requests_and_responses_are_forwarded() {
    let cluster = Cluster::with(2, |config| config.request_size_max = 16 << 20);
    let leader = cluster.leader();
    let follower = cluster.endpoint(1 - leader);
    create(&follower, "log", "linearizable");
    let key = "/v1/keyspaces/log/keys/large";
    let value = "x".repeat(9 << 20);
    assert_eq!(surely(&follower, "PUT", key, &[], &json!({"value": value}).to_string()).status, 200);

    let read = surely(&follower, "GET", key, &[("synod-member", &cluster.configs[leader].name)], "");
    assert!(read.json()["value"] == value);
    assert!(!read.session().is_empty());
}
