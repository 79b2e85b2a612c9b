//! Causal and eventual keyspaces. One of three members is absent, so tombstones and updates are kept.

use super::*;

/// Number of keys for each unit of a dimension. Work in memory takes few instructions for each.
const BATCH: usize = 5;

pub(super) const CAUSAL: Model = Model {
    name: "causal keyspaces",
    start: without_one_member,
    prepare: |client| prepare(client, "causal"),
    dimensions: &[
        ("other keys", |client, count| repeat(count, |i| put_batch(client, "k", i, json!("v")))),
        ("old versions", |client, count| repeat(count, |_| put_batch(client, "k", 0, json!("v")))),
        ("deleted keys", |client, count| repeat(count, |i| put_batch(client, "q/", i, Value::Null))),
        ("elements of the set", |client, count| {
            repeat(count, |i| {
                let elements = Vec::from_iter((0..BATCH).map(|j| format!("{i}.{j}")));
                change(client, "s", json!({"kind": "set", "insert": elements}));
            })
        }),
        ("siblings of the register", |client, count| {
            repeat(BATCH * count, |_| change(client, "s", json!({"kind": "siblings", "value": "v"})))
        }),
        ("other keyspaces", |client, count| {
            repeat(count / BOUNDED_DIVISOR, |i| client.create(&format!("k{i}"), "causal"))
        }),
        ("additions to the counter", |client, count| repeat(count, |_| add(client))),
    ],
    reads: &[
        ("get", |client| _ = http(client, "GET /v1/keyspaces/s/keys/a", "")),
        ("counter", |client| _ = http(client, "GET /v1/keyspaces/s/keys/s?kind=counter", "")),
        ("list", |client| _ = http(client, "GET /v1/keyspaces/s/keys?prefix=l/", "")),
        ("head of a queue", |client| _ = http(client, "GET /v1/keyspaces/s/keys?prefix=q/&limit=1", "")),
        ("page before a set", |client| _ = http(client, "GET /v1/keyspaces/s/keys?kind=set&limit=1", "")),
    ],
    writes: &[
        ("put", |client| change(client, "a", json!({"value": "v"}))),
        ("addition", add),
        ("element", |client| {
            change(client, "s", json!({"kind": "set", "insert": ["new"]}));
            change(client, "s", json!({"kind": "set", "remove": ["new"]}));
        }),
        ("sibling", |client| change(client, "s", json!({"kind": "siblings", "value": "v"}))),
        IDLE,
    ],
};

pub(super) const EVENTUAL: Model =
    Model { name: "eventual keyspaces", prepare: |client| prepare(client, "eventual"), ..CAUSAL };

fn without_one_member(_: StateOptions) -> Client {
    let client = Client::of(
        Host::with(3, |config| {
            config.weak.segment_bytes = 1 << 20;
            allow_many_keyspaces(config);
        })
        .with_weak_files(),
    );
    let other = client.at_next().member;
    client.host().link_weak(client.member, other);
    client
}

fn prepare(client: &Client, model: &str) {
    client.create("s", model);
    KEYS.iter().for_each(|key| change(client, &key.replace('/', "%2F"), json!({"value": "v"})));
    change(client, "a", json!({"kind": "set", "insert": ["v"]}));
}

fn put_batch(client: &Client, prefix: &str, number: usize, value: Value) {
    let writes = (0..BATCH).map(|j| json!({"key": format!("{prefix}{number}.{j}"), "value": value}));
    http(client, "POST /v1/keyspaces/s/batch", &json!({"writes": Value::from_iter(writes)}).to_string());
}

fn add(client: &Client) {
    change(client, "s", json!({"kind": "counter", "add": 1}));
}

fn change(client: &Client, key: &str, body: Value) {
    http(client, &format!("PUT /v1/keyspaces/s/keys/{key}"), &body.to_string());
}
