//! The HTTP API, tested with clusters of three members in one process.

mod auth;
mod document;
mod etcd;
mod forwarding;
mod gateway;
mod log;
mod origin;
mod schema;
mod watched;
mod weak;

use crate::client::{Answer, ask};
use crate::common::*;

/// Starts three members and waits until they agree on a leader.
fn cluster() -> (Cluster, Vec<String>) {
    Cluster::start(3).with_endpoints()
}

/// Repeats a request while it is refused because of an election.
fn surely(endpoint: &str, method: &str, target: &str, headers: &[(&str, &str)], body: &str) -> Answer {
    until("an answer", || {
        let answer = ask(endpoint, method, target, headers, body);
        let is_lost = answer.status == 504 && can_be_repeated(method, body);
        (!is_lost && ![429, 503].contains(&answer.status)).then_some(answer)
    })
}

/// True if a request may be repeated although its outcome is unknown: a read, or a write of a value without a
/// condition.
fn can_be_repeated(method: &str, body: &str) -> bool {
    method == "GET" || (method == "PUT" && body.starts_with("{\"value\":") && !body.contains("\"if\":"))
}

fn create(endpoint: &str, name: &str, model: &str) {
    let body = format!("{{\"model\":\"{model}\"}}");
    let made = until("the keyspace is created", || {
        let made = surely(endpoint, "PUT", &format!("/v1/keyspaces/{name}"), &[], &body);
        (made.status != 504).then_some(made)
    });
    // An earlier request without an answer may have created it.
    assert!([200, 201].contains(&made.status), "{made:?}");
}
