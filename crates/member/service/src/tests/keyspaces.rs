//! Refusals and pages of the HTTP API for keyspaces, transactions and locks.

use super::client::Client;
use super::host::Host;
use serde_json::{Value, json};

const RUN: &str = "POST /v1/transactions";

/// Creates the keyspaces `bank1` and `bank2`, whose accounts x and y have 100 each.
pub(super) fn two_banks(host: Host) -> Client {
    let client = Client::of(host);
    for (bank, account) in [("bank1", "x"), ("bank2", "y")] {
        client.create(bank, "linearizable");
        assert_eq!(client.write(bank, account, "100").status, 200);
    }
    client
}

pub(super) fn add(key: &str, by: i64) -> Value {
    json!({"add": {"key": key, "by": by, "at-least": 0}})
}

/// Returns a transfer from an account of `bank1` to one of `bank2`.
pub(super) fn transfer(from: &str, to: &str, amount: i64) -> Value {
    json!({"branches": [
        {"participant": "bank1", "work": [add(from, -amount)]},
        {"participant": "bank2", "work": [add(to, amount)]},
    ]})
}

#[test]
fn invalid_requests_are_refused_with_advice() {
    let client = Client::of(Host::new(1));
    client.create("log", "sequential");
    let long_key = format!("GET /v1/keyspaces/log/keys/{}", "k".repeat(synod_keyspaces::KEY_BYTES_MAX + 1));
    let many = json!({"writes": vec![json!({"key": "a", "value": "1"}); 129]}).to_string();
    let put = "PUT /v1/keyspaces/log/keys/a";
    let batch = "POST /v1/keyspaces/log/batch";
    for (line, body, status, code) in [
        ("GET /v1/keyspaces/none/keys/a", "", 404, "keyspace-unknown"),
        ("GET /v1/keyspaces/none", "", 404, "keyspace-unknown"),
        ("DELETE /v1/keyspaces/none", "", 404, "keyspace-unknown"),
        ("PUT /v1/keyspaces/log", r#"{"model":"causal"}"#, 409, "keyspace-exists"),
        ("PUT /v1/keyspaces/new", r#"{"model":"strong"}"#, 400, "consistency-unknown"),
        ("PUT /v1/keyspaces/New", r#"{"model":"causal"}"#, 400, "name"),
        ("PUT /v1/keyspaces/new", r#"{"modell":"causal"}"#, 400, "malformed"),
        ("GET /v1/keyspaces/log/keys/a?consistency=linearizable", "", 400, "consistency-too-strong"),
        ("GET /v1/keyspaces/log/keys/a?consistency=strong", "", 400, "consistency-unknown"),
        ("GET /v1/keyspaces/log/keys/a?kind=counter", "", 400, "kind-not-here"),
        ("GET /v1/keyspaces/log/keys/a?kind=list", "", 400, "kind-unknown"),
        ("GET /v1/keyspaces/log/keys/a?consistenci=causal", "", 400, "parameter-unknown"),
        ("GET /v1/keyspaces/log/keys/", "", 400, "key-empty"),
        ("GET /v1/keyspaces/log/keys/a/b", "", 404, "no-such-path"),
        ("GET /v1/keyspaces/log/keys/%zz", "", 400, "malformed"),
        ("GET /v1/keyspaces/log/keys?limit=0", "", 400, "limit"),
        ("GET /v1/keyspaces/log/keys?limit=1001", "", 400, "limit"),
        ("GET /v1/keyspaces/log/keys?after=%3F", "", 400, "after"),
        (&long_key, "", 413, "too-large"),
        ("PUT /v1/keyspaces/log/keys/%FF", r#"{"value":"1"}"#, 400, "key"),
        ("PUT /v1/keyspaces/log/keys/%00a", r#"{"value":"1"}"#, 400, "key"),
        ("GET /v1/keyspaces/log/keys/%00a", "", 400, "key"),
        (put, "", 400, "malformed"),
        (put, "{}", 400, "malformed"),
        (put, r#"{"value":1}"#, 400, "malformed"),
        (put, r#"{"value":{"base64":"?"}}"#, 400, "malformed"),
        (put, r#"{"value":"1","more":2}"#, 400, "malformed"),
        (put, r#"{"value":"1","key":"b"}"#, 400, "malformed"),
        (put, r#"{"value":"1","add":2}"#, 400, "malformed"),
        (put, r#"{"kind":"counter","add":1}"#, 400, "kind-not-here"),
        (batch, r#"{"writes":[]}"#, 400, "empty"),
        (batch, r#"{"writes":[{"value":"1"}]}"#, 400, "malformed"),
        (batch, r#"{"writes":[{"key":"a","value":"1"},{"key":"a","value":"2"}]}"#, 400, "twice"),
        (batch, &many, 413, "too-large"),
        ("DELETE /v1/keyspaces/log?force=yes", "", 400, "force"),
    ] {
        let answer = client.http(line, body);
        assert_eq!(answer.error(), (status, code), "{line} {body}");
        assert_eq!(answer.message().lines().count(), 1, "{answer:?}");
    }

    let eventual = client.with_header("synod-consistency", "eventual");
    assert_eq!(eventual.show("/v1/keyspaces/log/keys/a?consistency=causal").error(), (400, "malformed"));
    assert_eq!(eventual.show("/v1/keyspaces/log/keys/a").text("consistency"), "eventual");
}

#[test]
fn only_one_of_two_conditional_writes_succeeds() {
    let client = Client::of(Host::new(1));
    client.create("names", "linearizable");
    let claim =
        |who| client.http("PUT /v1/keyspaces/names/keys/ada", json!({"value": who, "if": {"value": null}}));
    assert_eq!(claim("one").status, 200);
    let refused = claim("two");
    assert_eq!(refused.error(), (409, "precondition"));
    assert!(refused.message().contains("the value of `ada` does not match"), "{refused:?}");

    let batch = r#"{"writes":[{"key":"grace","value":"x"},{"key":"ada","value":"y","if":{"value":"two"}}]}"#;
    assert_eq!(client.http("POST /v1/keyspaces/names/batch", batch).error(), (409, "precondition"));
    assert_eq!(client.show("/v1/keyspaces/names/keys").json["keys"], json!([{"key": "ada", "value": "one"}]));
}

#[test]
fn a_refusal_of_one_participant_aborts_the_transaction() {
    let client = two_banks(Host::new(1));
    client.write("bank2", "word", "word");
    let mut unexpected = transfer("x", "y", 1);
    unexpected["branches"][1]["work"] = json!([{"expect": {"key": "y", "value": "99"}}]);
    for (body, why) in [
        (transfer("x", "y", 101), "bank1: x has only 100"),
        (transfer("nobody", "y", 1), "bank1: nobody does not exist"),
        (transfer("x", "nobody", 1), "bank2: nobody does not exist"),
        (transfer("x", "word", 1), "bank2: the value of word is not a whole number"),
        (unexpected, "bank2: y does not have the expected value"),
    ] {
        let ended = client.http(RUN, body);
        assert_eq!((ended.text("decision"), ended.text("why")), ("abort", why));
    }
    assert_eq!([client.read("bank1", "x"), client.read("bank2", "y")], ["100"; 2]);
    assert_eq!(client.show("/v1/transactions?state=open").json, json!({"transactions": []}));
}

#[test]
fn invalid_transactions_are_refused_with_a_reason() {
    let client = two_banks(Host::new(1));
    client.create("feed", "causal");
    let branch =
        |participant: &str, work: Value| json!({"branches": [{"participant": participant, "work": work}]});
    let get = json!([{"get": {"key": "a"}}]);
    let many: Vec<Value> = (0..10_001).map(|_| json!({"get": {"key": "a"}})).collect();
    let large = json!([{"put": {"key": "k", "value": "v".repeat(1600 << 10)}}]);
    let mut hasty = branch("bank1", get.clone());
    hasty["timeout-ms"] = 0.into();
    for (body, status, code, why) in [
        (branch("nobody", get.clone()), 404, "participant-unknown", "`nobody` is neither a keyspace"),
        (branch("feed", get.clone()), 400, "not-on-the-log", "the keyspace `feed` is causal"),
        (branch("bank1", json!([])), 400, "empty", "the transaction is empty"),
        (json!({"branches": []}), 400, "empty", "the transaction is empty"),
        (branch("bank1", json!([{"take": {}}])), 400, "operation", "`take` does not exist"),
        (branch("bank1", json!([{"get": {"key": ""}}])), 400, "key", "a key is empty"),
        (branch("bank1", json!([{"get": {"key": "\u{0}x"}}])), 400, "key", "such keys are reserved"),
        (branch("bank1", json!(many)), 413, "too-large", "10001 operations"),
        (branch("bank1", large), 413, "too-large", "bytes"),
        (hasty, 400, "timeout", "the timeout is zero"),
        (json!({"branch": []}), 400, "malformed", "unknown field `branch`"),
    ] {
        let refused = client.http(RUN, body);
        assert_eq!(refused.error(), (status, code), "{refused:?}");
        assert!(refused.message().contains(why), "{refused:?}");
    }
    assert_eq!(client.show("/v1/transactions/n1.2.3").error(), (404, "transaction-unknown"));
    assert_eq!(client.show("/v1/transactions/seven").error(), (400, "malformed"));
}

#[test]
fn a_long_queue_of_a_lock_is_shown_in_pages() {
    let client = Client::of(Host::new(1));
    let form = json!({"ttl-ms": 3_600_000, "queue": true});
    let claims = Vec::from_iter((0..102).map(|_| client.http("POST /v1/locks/job/claims", &form)));

    let first = client.show("/v1/locks/job");
    let second = client.show(&format!("/v1/locks/job?after={}", first.text("next"))).json;
    assert_eq!((&first.json["more"], &second["more"]), (&json!(true), &json!(false)));
    let last = second["waiting"].as_array().and_then(|waiting| waiting.last()).expect("a claim");
    assert_eq!(last["claim"], claims[101].text("claim"));
}
