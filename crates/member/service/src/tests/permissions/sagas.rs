//! Permissions for sagas.

use super::*;

/// Returns `root`, and `ann`, who may start sagas on the prefix `a` of the keyspace `bank`.
fn root_and_ann() -> (Client, Client) {
    let root = single();
    root.create("bank", "linearizable");
    let ann = root.add_user("ann");
    root.permit("ann", &[scoped(Scope::Sagas, "", Write), keys("bank", "a", Readwrite)]);
    (root, ann)
}

fn start(client: &Client, steps: Value) -> u16 {
    client.status("POST /v1/sagas", json!({"name": "t", "steps": steps}))
}

fn read() -> Value {
    json!({"ops": [{"get": {"key": "a"}}]})
}

#[test]
fn a_saga_in_a_transaction_needs_the_permissions_of_both() {
    let (root, ann) = root_and_ann();
    let bob = root.add_user("bob");
    root.permit("bob", &[scoped(Scope::Transactions, "", Write), keys("bank", "a", Readwrite)]);
    let run = |client: &Client, key: &str| {
        let action = json!({"ops": [{"get": {"key": key}}]});
        let steps = json!([{"name": "read", "service": "bank", "action": action, "pivot": true}]);
        client.status("POST /v1/transactions", json!({"branches": [], "saga": {"name": "t", "steps": steps}}))
    };
    assert_eq!([run(&ann, "a"), run(&bob, "a")], [403, 403]);

    let cy = root.add_user("cy");
    let scopes = [Scope::Transactions, Scope::Sagas].map(|scope| scoped(scope, "", Write));
    root.permit("cy", &[&scopes[..], &[keys("bank", "a", Readwrite)]].concat());
    assert_eq!([run(&cy, "a"), run(&cy, "b")], [200, 403]);
}

#[test]
fn neither_a_reference_nor_a_compensation_leads_out_of_the_permitted_keys() {
    let (_, ann) = root_and_ann();
    let start = |key: Value, compensated: &str| {
        let put = |key: Value| json!({"ops": [{"put": {"key": key, "value": "1"}}]});
        let steps = json!([
            {"name": "read", "service": "bank", "action": read(), "compensation": put(compensated.into())},
            {"name": "write", "service": "bank", "action": put(key), "after": ["read"], "pivot": true},
        ]);
        start(&ann, steps)
    };
    let output = json!({"output": "read/0"});
    let join = |first: &Value, second: &Value| json!({"join": [first, second]});
    let [a, b, empty] = ["a", "b", ""].map(Value::from);
    assert_eq!([start(join(&a, &output), "a"), start(join(&empty, &a), "a")], [201, 201]);
    for key in [join(&output, &a), join(&empty, &output), join(&b, &output), join(&empty, &b), output] {
        assert_eq!(start(key, "a"), 403);
    }
    assert_eq!(start(a, "b"), 403);
}

#[test]
fn only_its_user_and_readers_of_all_sagas_see_and_control_a_saga() {
    let (root, ann) = root_and_ann();
    let step = json!({
        "name": "s", "service": "bank", "action": read(), "compensation": read(), "waits-for-person": true,
    });
    start(&ann, json!([step]));
    assert_eq!(ann.show("/v1/sagas/s1").json["user"], "ann");

    let bob = root.add_user("bob");
    let post = |client: &Client, action: &str| client.status(&format!("POST /v1/sagas/s1/{action}"), "");
    for (access, listed, shown) in [(Write, 0, 404), (Read, 1, 200)] {
        root.permit("bob", &[scoped(Scope::Sagas, "", access)]);
        assert_eq!(bob.show("/v1/sagas").json["sagas"].as_array().map(Vec::len), Some(listed));
        assert_eq!(bob.show("/v1/sagas/s1").status, shown);
        assert_eq!([post(&bob, "cancel"), post(&bob, "steps/s/resume")], [403; 2]);
    }
    assert_eq!(post(&ann, "cancel"), 200);
}

#[test]
fn the_marks_of_sagas_cannot_be_listed() {
    let (root, ann) = root_and_ann();
    start(&ann, json!([{"name": "s", "service": "bank", "action": read(), "pivot": true}]));
    assert_eq!(ann.show("/v1/sagas/s1?wait=10s").json["state"], "done");
    assert_eq!(root.show("/v1/keyspaces/bank/keys?prefix=%00").status, 400);
    assert_eq!(root.show("/v1/keyspaces/bank/keys").json["keys"], json!([]));
}

#[test]
fn results_are_reported_only_for_sagas_that_the_user_may_see() {
    let (root, ann) = root_and_ann();
    root.http("PUT /v1/participants/shop", json!({"kind": "http", "url": "http://shop"}));
    let step = json!({"name": "s", "service": "shop", "action": {"post": {"path": "/"}}, "pivot": true});
    assert_eq!(start(&root, json!([step])), 201);
    let key = "synod-1/s1/s/act";
    assert_eq!(root.status("POST /v1/saga-results", json!({"key": key})), 400, "it has no result");

    let shop = named(Scope::Participant, "shop");
    let other = named(Scope::Participant, "other");
    let reader = scoped(Scope::Sagas, "", Read);
    for (permissions, status) in
        [(vec![shop.clone()], 403), (vec![other, reader.clone()], 403), (vec![shop, reader], 200)]
    {
        root.permit("ann", &permissions);
        assert_eq!(ann.status("POST /v1/saga-results", json!({"key": key, "output": null})), status);
    }
    assert_eq!(root.show("/v1/sagas/s1").json["state"], "done");
}
