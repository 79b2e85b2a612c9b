//! Lists and deletions of Consul's trees that have more keys than a transaction may visit.

use super::client::Client;
use super::host::Host;
use crate::member::consul::Config;
use serde_json::{Value, json};
use std::time::Duration;

const KEYS: usize = 1_200;

fn filled(change: fn(&mut Config)) -> Client {
    let client = Client::of(Host::with(1, |config| {
        config.consul.limits.records_max = 1_000;
        config.consul.limits.bytes_max = 100_000;
        change(&mut config.consul);
    }));
    for keys in Vec::from_iter(0..KEYS).chunks(100) {
        let sets = keys.iter().map(|key| op("set", &format!("tree/{key}")));
        assert_eq!(call(&client, "PUT /v1/txn", sets.collect()).0, 200);
    }
    client
}

fn op(verb: &str, key: &str) -> Value {
    json!({"KV": {"Verb": verb, "Key": key, "Value": "dmFs".repeat(30)}})
}

/// Returns the status, the length of the list in the body, and the exceeded limit.
fn call(client: &Client, line: &str, body: Value) -> (u16, usize, Option<&'static str>) {
    let reply = client.consul(line, body.to_string()).expect("a reply");
    let length = serde_json::from_slice::<Vec<Value>>(&reply.body).map_or(0, |list| list.len());
    (reply.status, length, reply.limit)
}

#[test]
fn a_large_tree_is_listed_and_deleted() {
    let client = filled(|_| {});
    for line in ["GET /v1/kv/tree/?keys", "GET /v1/kv/tree/?recurse"] {
        assert_eq!(call(&client, line, Value::Null), (200, KEYS, None));
    }
    assert_eq!(call(&client, "DELETE /v1/kv/tree/?recurse", Value::Null).0, 200);
    assert_eq!(call(&client, "GET /v1/kv/?keys", Value::Null), (200, 0, None));
}

#[test]
fn a_transaction_replaces_a_large_tree_unless_it_also_reads_one() {
    let client = filled(|_| {});
    let reading = json!([op("get-tree", "tree/"), op("delete-tree", "tree/")]);
    assert_eq!(call(&client, "PUT /v1/txn", reading).0, 413);
    assert_eq!(
        call(&client, "PUT /v1/txn", json!([op("delete-tree", "tree/"), op("set", "tree/new")])).0,
        200
    );
    assert_eq!(call(&client, "GET /v1/kv/?keys", Value::Null), (200, 1, None));
}

#[test]
fn a_deletion_beyond_the_memory_is_refused_with_the_name_of_an_option() {
    let client = filled(|config| config.deletion_bytes_max = 1 << 20);
    assert_eq!(call(&client, "DELETE /v1/kv/tree/?recurse", Value::Null), (413, 0, Some("delete-buffer")));
    assert_eq!(call(&client, "DELETE /v1/kv/tree/1?recurse", Value::Null).0, 200);
}

#[test]
fn a_tree_beyond_the_memory_is_sent_in_parts_of_one_state() {
    let client = filled(in_small_parts);
    let before = filled(|_| {}).consul("GET /v1/kv/tree/?recurse", "");
    let list = client.begin_consul("GET /v1/kv/tree/?recurse", "");
    client.pass(Duration::from_secs(60));
    assert_eq!(Vec::from_iter(client.host().unread.values().map(|parts| parts.len())), [1]);
    assert_eq!(call(&client, "GET /v1/kv/tree/?keys", Value::Null), (200, KEYS, None));

    assert_eq!(call(&client, "DELETE /v1/kv/tree/?recurse", Value::Null).0, 200);
    assert_eq!(list(), before);
}

#[test]
fn a_query_of_a_tree_beyond_the_memory_blocks_until_that_changes() {
    let client = filled(in_small_parts);
    let last = client.consul(&format!("GET /v1/kv/tree/{}", KEYS - 1), "").expect("a reply");
    let index = &serde_json::from_slice::<Value>(&last.body).expect("an entry")[0]["ModifyIndex"];
    let list = client.begin_consul(&format!("GET /v1/kv/tree/?keys&index={index}"), "");
    assert_eq!(call(&client, "PUT /v1/kv/other", Value::Null).0, 200);
    client.pass(Duration::from_secs(10));

    assert_eq!(call(&client, "PUT /v1/kv/tree/new", Value::Null).0, 200);
    let keys: Vec<String> = serde_json::from_slice(&list().expect("a reply").body).expect("a list");
    assert_eq!(keys.len(), KEYS + 1);
}

fn in_small_parts(config: &mut Config) {
    config.list_bytes_max = 20_000;
    config.part_records = 64;
}
