//! Permissions for sagas.

use super::*;
use Type::{Read, Readwrite, Write};

/// Starts one member with the keyspace `bank`. The user `ann` may start sagas on its prefix `a`.
fn with_ann() -> (Cluster, As, As) {
    let (cluster, root) = single();
    root.create("bank", "linearizable");
    let ann = root.add_user("ann");
    root.set("ann", &[scoped(Scope::Sagas, "", Write), keys("bank", "a", Readwrite)]);
    (cluster, root, ann)
}

#[test]
fn neither_a_reference_nor_a_compensation_leads_out_of_the_permitted_keys() {
    let (_cluster, _, ann) = with_ann();
    let start = |key: &str, compensated: &str| {
        let put = |key: &str| json!({"ops": [{"put": {"key": key, "value": "1"}}]});
        let read = json!({"ops": [{"get": {"key": "a"}}]});
        let steps = json!([
            {"name": "read", "service": "bank", "action": read, "compensation": put(compensated)},
            {"name": "write", "service": "bank", "action": put(key), "after": ["read"], "pivot": true},
        ]);
        ann.status("POST", "/v1/sagas", &json!({"name": "t", "steps": steps}))
    };
    assert_eq!([start("a${read/0}", "a"), start("a$${", "a")], [201, 201]);
    assert_eq!([start("${read/0}", "a"), start("a", "b"), start("a", "${read/0}a")], [403; 3]);
}

#[test]
fn only_its_user_and_readers_of_all_sagas_see_and_control_a_saga() {
    let (_cluster, root, ann) = with_ann();
    let get = json!({"ops": [{"get": {"key": "a"}}]});
    let step =
        json!({"name": "s", "service": "bank", "action": get, "compensation": get, "waits-for-person": true});
    let started = ann.http("POST", "/v1/sagas", &json!({"name": "t", "steps": [step]})).json();
    let path = format!("/v1/sagas/{}", started["saga"].as_str().expect("an id"));
    assert_eq!(ann.get(&path).json()["user"], "ann");
    let bob = root.add_user("bob");
    let post = |client: &As, action: &str| client.status("POST", &format!("{path}/{action}"), &Value::Null);
    for (access, listed, shown) in [(Write, 0, 404), (Read, 1, 200)] {
        root.set("bob", &[scoped(Scope::Sagas, "", access)]);
        assert_eq!(bob.get("/v1/sagas").json()["sagas"].as_array().map(Vec::len), Some(listed));
        assert_eq!(
            [bob.get(&path).status, post(&bob, "cancel"), post(&bob, "steps/s/resume")],
            [shown, 403, 403]
        );
    }
    assert_eq!(post(&ann, "cancel"), 200);
}

#[test]
fn the_marks_of_sagas_cannot_be_listed() {
    let (_cluster, root, ann) = with_ann();
    let step =
        json!({"name": "s", "service": "bank", "action": {"ops": [{"get": {"key": "a"}}]}, "pivot": true});
    let started = ann.http("POST", "/v1/sagas", &json!({"name": "t", "steps": [step]})).json();
    let path = format!("/v1/sagas/{}", started["saga"].as_str().expect("an id"));
    until("the saga is done", || (ann.get(&path).json()["state"] == "done").then_some(()));
    assert_eq!(root.get("/v1/keyspaces/bank/keys?prefix=%00").status, 400);
    assert_eq!(root.get("/v1/keyspaces/bank/keys").json()["keys"], json!([]));
}

#[test]
fn results_are_reported_only_for_sagas_that_the_user_may_see() {
    let (_cluster, root, ann) = with_ann();
    root.status("PUT", "/v1/participants/shop", &json!({"kind": "http", "url": "http://127.0.0.1:1"}));
    let step = json!({"name": "s", "service": "shop", "action": {"post": {"path": "/"}}, "pivot": true});
    assert_eq!(root.status("POST", "/v1/sagas", &json!({"name": "t", "steps": [step]})), 201);
    let id = root.get("/status").json()["cluster-id"].take();
    let key = format!("synod-{}/s1/s/act", id.as_str().expect("text").trim_start_matches('0'));
    assert_eq!(root.status("POST", "/v1/saga-results", &json!({"key": key})), 400, "it has no result");
    let report = json!({"key": key, "output": null});
    let shop = scoped(Scope::Participant, "shop", Readwrite);
    let reader = scoped(Scope::Sagas, "", Read);
    let other = scoped(Scope::Participant, "other", Readwrite);
    for (permissions, status) in
        [(vec![shop.clone()], 403), (vec![other, reader.clone()], 403), (vec![shop, reader], 200)]
    {
        root.set("ann", &permissions);
        assert_eq!(ann.status("POST", "/v1/saga-results", &report), status);
    }
    assert_eq!(root.get("/v1/sagas/s1").json()["state"], "done");
}
