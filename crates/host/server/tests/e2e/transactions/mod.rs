//! Transactions and sagas, tested with clusters of three members.

pub(crate) mod between;
mod clusters;
mod contention;
mod database_steps;
mod databases;
mod judged;
mod keyspaces;
mod limits;
mod lost_history;
mod once;
mod pair;
mod records;
mod resolution;
mod restarts;
mod sagas;
mod sequencers;
mod services;
mod steps;
mod versions;

use crate::client::{Answer, ask, exchange, exchange_json};
use crate::common::*;
use serde_json::{Value, json};

/// Repeats a request while it is refused because of an election. Reads are also repeated without an answer.
fn surely(endpoint: &str, method: &str, target: &str, body: &Value) -> Answer {
    until("an answer", || {
        exchange_json(endpoint, method, target, body)
            .filter(|answer| ![429, 503].contains(&answer.status))
            .filter(|answer| answer.status != 504 || method != "GET")
    })
}

/// Starts three members and waits until they agree on a leader. They keep it, because the outcome of a
/// transaction can be unknown after a change, and it cannot simply be repeated.
fn cluster() -> (Cluster, Vec<String>) {
    Cluster::steady(3).with_endpoints()
}

/// Creates a keyspace in which each of these accounts has 100.
fn bank(endpoint: &str, name: &str, accounts: &[&str]) {
    let made = surely(endpoint, "PUT", &format!("/v1/keyspaces/{name}"), &json!({"model": "linearizable"}));
    assert!([200, 201].contains(&made.status), "{made:?}");
    let writes: Vec<Value> = accounts.iter().map(|key| json!({"key": key, "value": "100"})).collect();
    // The write is idempotent, so it can be repeated if an election left its outcome unknown.
    let written = until("the accounts are written", || {
        let path = format!("/v1/keyspaces/{name}/batch");
        let written = surely(endpoint, "POST", &path, &json!({"writes": writes}));
        (written.status != 504).then_some(written)
    });
    assert_eq!(written.status, 200, "{written:?}");
}

/// Starts one member with `bank1` and `bank2`, whose accounts x and y have 100 each.
fn two_banks(change: impl Fn(&mut synod_server::Config)) -> (Cluster, String) {
    let (cluster, mut endpoints) = Cluster::with(1, change).with_endpoints();
    bank(&endpoints[0], "bank1", &["x"]);
    bank(&endpoints[0], "bank2", &["y"]);
    (cluster, endpoints.remove(0))
}

/// Waits until a saga is in a state, and returns it.
fn saga_in(endpoint: &str, saga: &Value, state: &str) -> Value {
    let path = format!("/v1/sagas/{}", saga.as_str().expect("the id of a saga"));
    until(state, || {
        Some(surely(endpoint, "GET", &path, &Value::Null).json()).filter(|saga| saga["state"] == state)
    })
}

fn add(key: &str, by: i64) -> Value {
    json!({"add": {"key": key, "by": by, "at-least": 0}})
}

/// A transfer from an account of `bank1` to one of `bank2`.
fn transfer(from: &str, to: &str, amount: i64) -> Value {
    json!({"branches": [
        {"participant": "bank1", "work": [add(from, -amount)]},
        {"participant": "bank2", "work": [add(to, amount)]},
    ]})
}

fn run(endpoint: &str, body: &Value) -> Answer {
    surely(endpoint, "POST", "/v1/transactions", body)
}

fn value(endpoint: &str, bank: &str, key: &str) -> Value {
    surely(endpoint, "GET", &format!("/v1/keyspaces/{bank}/keys/{key}"), &Value::Null).json()["value"].clone()
}
