//! Keyspaces on the log: replication, sizes and encodings.

use super::{cluster, create, surely};
use crate::client::exchange;
use serde_json::json;

#[test]
fn a_linearizable_keyspace_has_the_same_content_on_every_member() {
    let (cluster, endpoints) = cluster();
    create(&endpoints[0], "accounts", "linearizable");
    let key = "/v1/keyspaces/accounts/keys/alice";
    for (i, endpoint) in endpoints.iter().enumerate() {
        let put = surely(endpoint, "PUT", key, &[], &format!("{{\"value\":\"{i}\"}}"));
        assert_eq!((put.status, put.json()["written"].as_u64()), (200, Some(1)), "{put:?}");
        for reader in &endpoints {
            let read = surely(reader, "GET", key, &[], "").json();
            assert_eq!(
                (&read["value"], &read["consistency"]),
                (&json!(i.to_string()), &json!("linearizable"))
            );
        }
    }
    let follower = (cluster.leader() + 1) % 3;
    assert_eq!(surely(&endpoints[follower], "DELETE", key, &[], "").status, 200);
    assert_eq!(surely(&endpoints[0], "GET", key, &[], "").json()["value"], json!(null));
}

#[test]
fn values_above_the_size_limit_are_refused() {
    let (cluster, endpoints) = cluster();
    create(&endpoints[0], "log", "linearizable");
    let limit = cluster.configs[0].request_size_max as usize;
    let key = "/v1/keyspaces/log/keys/large";
    let body = |bytes: usize| format!("{{\"value\":\"{}\"}}", "x".repeat(bytes));
    assert_eq!(surely(&endpoints[0], "PUT", key, &[], &body(limit - 200)).status, 200);
    assert_eq!(surely(&endpoints[0], "PUT", key, &[], &body(limit + 1)).status, 413);
    assert_eq!(
        surely(&endpoints[0], "GET", key, &[], "").json()["value"].as_str().map(str::len),
        Some(limit - 200)
    );
    let begun = exchange(&endpoints[0], "PUT", key, &[], &body(3 * limit));
    assert!(begun.is_some_and(|answer| answer.status == 413));
}

#[test]
fn keys_can_contain_any_bytes_and_lists_can_be_continued() {
    let (_cluster, endpoints) = cluster();
    let at = &endpoints[0];
    create(at, "log", "linearizable");
    create(at, "cache", "eventual");
    let keys = ["a%2Fb", "a%20b", "k%C3%A4se", "a+b", "%25", "%FF%00"];
    for (i, key) in keys.iter().enumerate() {
        // Keyspaces on the log accept only text as keys.
        let space = if *key == "%FF%00" { "cache" } else { "log" };
        let target = format!("/v1/keyspaces/{space}/keys/{key}");
        let body = format!("{{\"value\":{{\"base64\":\"{}\"}}}}", ["/wA=", "YQ=="][i % 2]);
        assert_eq!(surely(at, "PUT", &target, &[], &body).status, 200, "{key}");
        let read = surely(at, "GET", &target, &[], "").json();
        let expected = [json!({"base64": "/wA="}), json!("a")];
        assert_eq!(read["value"], expected[i % 2], "{key}");
    }
    let mut found = Vec::new();
    let mut next = String::new();
    loop {
        let target = format!("/v1/keyspaces/log/keys?limit=2{next}");
        let page = surely(at, "GET", &target, &[], "").json();
        let keys = page["keys"].as_array().expect("keys");
        assert!(keys.len() <= 2);
        found.extend(keys.iter().map(|entry| entry["key"].clone()));
        match page["next"].as_str() {
            Some(text) => next = format!("&after={text}"),
            None => break,
        }
        assert_eq!(page["more"], true);
    }
    let sorted = [json!("%"), json!("a b"), json!("a+b"), json!("a/b"), json!("k\u{e4}se")];
    assert_eq!(found, sorted);
    let some = surely(at, "GET", "/v1/keyspaces/log/keys?prefix=a+b", &[], "").json();
    assert_eq!(some["keys"].as_array().map(Vec::len), Some(1), "a plus in a query is a space: {some}");
    let bytes = surely(at, "GET", "/v1/keyspaces/cache/keys?prefix=%FF", &[], "").json();
    assert_eq!(bytes["keys"][0]["key"], json!({"base64": "/wA="}));
}

#[test]
fn a_keyspace_with_keys_is_deleted_only_with_force() {
    let (_cluster, endpoints) = cluster();
    let at = &endpoints[1];
    create(at, "log", "linearizable");
    surely(at, "PUT", "/v1/keyspaces/log/keys/a", &[], r#"{"value":"1"}"#);
    let refused = surely(at, "DELETE", "/v1/keyspaces/log", &[], "");
    assert_eq!((refused.status, refused.code().as_str()), (409, "keyspace-holds-keys"));
    assert_eq!(surely(at, "DELETE", "/v1/keyspaces/log?force=true", &[], "").status, 200);
    assert_eq!(surely(at, "GET", "/v1/keyspaces/log/keys/a", &[], "").code(), "keyspace-unknown");
    create(at, "log", "sequential");
    assert_eq!(surely(at, "GET", "/v1/keyspaces/log/keys/a", &[], "").json()["value"], json!(null));
    let again = surely(at, "PUT", "/v1/keyspaces/log", &[], r#"{"model":"sequential"}"#);
    assert_eq!((again.status, &again.json()["levels"]), (200, &json!(["sequential", "causal", "eventual"])));
}
