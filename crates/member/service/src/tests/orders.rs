//! Orders and idempotency keys while users change, and the default fingerprint of a saga.

use super::client::Client;
use super::client::users::{keys, scoped};
use super::host::Host;
use super::keyspaces::add;
use serde_json::{Value, json};
use synod_auth::{PermissionType, Scope};
use synod_etcd::proto::etcdserverpb as pb;

const RUN: &str = "POST /v1/transactions";
const BEGIN: &str = "POST /v1/sagas";
const REUSED: (u16, &str) = (422, "order-reused");

fn payment() -> Value {
    json!({"branches": [{"participant": "default", "work": [add("ann", -100)]}]})
}

fn order(id: &str) -> Value {
    let mut request = payment();
    request["order"] = json!({"id": id, "result": "card 4111"});
    request
}

fn saga(id: &str, op: Value) -> Value {
    let step = json!({"name": "a", "service": "default", "action": {"ops": [op]}, "pivot": true});
    json!({"name": "pay", "steps": [step], "order": {"id": id}})
}

/// Returns the administrator of a cluster in which Ann has 500. Authentication is not enabled yet.
fn bank() -> Client {
    let root = Client::of(Host::new(1)).add_user("root");
    root.write("default", "ann", "500");
    root
}

/// Adds a user who may run transactions and sagas on the keys with a prefix.
fn add_shop(root: &Client, name: &str, prefix: &'static str) -> Client {
    let shop = root.add_user(name);
    let [transactions, sagas] =
        [Scope::Transactions, Scope::Sagas].map(|it| scoped(it, "", PermissionType::Write));
    root.permit(name, &[transactions, sagas, keys("default", prefix, PermissionType::Readwrite)]);
    shop
}

#[test]
fn orders_and_keys_take_effect_once_when_authentication_is_enabled_or_disabled() {
    for [before, between] in [["AuthDisable", "AuthEnable"], ["AuthEnable", "AuthDisable"]] {
        let root = bank();
        let shop = add_shop(&root, "shop", "");
        let attempt = || {
            let keyed = shop.with_header("idempotency-key", "k").http(RUN, payment());
            let begun = shop.http(BEGIN, saga("s", add("ann", -100)));
            root.show(&format!("/v1/sagas/{}?wait=1m", begun.text("saga")));
            [shop.http(RUN, order("o")).json, keyed.json, begun.json, shop.show("/v1/orders/o").json]
        };
        root.change(before, &());
        let first = attempt();
        root.change(between, &());
        assert_eq!(attempt(), first);
        assert_eq!(root.read("default", "ann"), "200");
    }
}

#[test]
fn an_order_without_a_login_is_neither_shown_to_nor_repeated_by_a_user_who_may_not_read_its_keyspace() {
    let root = bank();
    let shop = add_shop(&root, "shop", "ann");
    shop.http(RUN, order("o"));
    root.change("AuthEnable", &());

    assert_eq!(shop.show("/v1/orders/o").error(), REUSED);
    assert_eq!(shop.http(RUN, order("o")).error(), REUSED);
    assert_eq!(root.read("default", "ann"), "400");
}

#[test]
fn a_recreated_user_neither_reads_nor_repeats_the_orders_of_the_deleted_one() {
    let root = bank();
    root.change("AuthEnable", &());
    let shop = add_shop(&root, "shop", "ann");
    shop.http(RUN, order("o"));
    let path = format!("/v1/sagas/{}?wait=1m", shop.http(BEGIN, saga("s", add("ann", -100))).text("saga"));
    root.change_password("shop", "shop");
    assert_eq!([shop.show(&path).status, shop.show("/v1/orders/o").status], [200, 200]);

    root.change("UserDelete", &pb::AuthUserDeleteRequest { name: "shop".into() });
    root.change("RoleDelete", &pb::AuthRoleDeleteRequest { role: "shop".into() });
    let shop = add_shop(&root, "shop", "ann");
    assert_eq!(shop.show("/v1/orders/o").error(), REUSED);
    assert_eq!(shop.http(RUN, order("o")).error(), REUSED);
    assert_eq!(shop.http(BEGIN, saga("s", add("ann", -100))).error(), REUSED);
    assert_eq!(shop.show(&path).status, 404);
    assert_eq!(shop.show("/v1/sagas").json["sagas"], json!([]));

    // A user who may read the keyspace learns nothing new from the result.
    root.permit("shop", &[keys("default", "", PermissionType::Read)]);
    assert_eq!(shop.show("/v1/orders/o").json["transaction"]["result"], "card 4111");
    assert_eq!(root.read("default", "ann"), "300");
}

#[test]
fn the_default_fingerprint_of_a_saga_covers_only_what_its_steps_do() {
    let client = bank();
    let first = client.http(BEGIN, saga("s", json!({"put": {"key": "ab", "value": "hi"}}))).json;

    let put = json!({"put": {"key": {"join": ["a", "b"]}, "value": {"base64": "aGk="}, "ttl-ms": null}});
    let mut same = saga("s", put);
    same["name"] = "renamed".into();
    same["steps"][0]["timeout-ms"] = 1_234.into();
    same["steps"][0]["after"] = json!([]);
    assert_eq!(client.http(BEGIN, same).json, first);

    let other = saga("s", json!({"put": {"key": "ab", "value": "ho"}}));
    assert_eq!(client.http(BEGIN, other).error(), REUSED);
}

#[test]
fn a_saga_that_was_stored_with_the_fingerprint_of_a_client_matches_its_own_plan() {
    let client = bank();
    let mut stored = saga("s", add("ann", -100));
    stored["order"]["fingerprint"] = "digest of an earlier client".into();
    let first = client.http(BEGIN, &stored).json;

    assert_eq!(client.http(BEGIN, saga("s", add("ann", -100))).json, first);
    assert_eq!(client.http(BEGIN, saga("s", add("ann", -200))).error(), REUSED);
    stored["order"]["fingerprint"] = "other arguments".into();
    assert_eq!(client.http(BEGIN, stored).error(), REUSED);
}

#[test]
fn a_result_with_the_private_fields_of_a_json_library_is_stored_unchanged() {
    let client = bank();
    for field in ["$serde_json::private::RawValue", "$serde_json::private::Number"] {
        let request = json!({"branches": [], "order": {"id": field, "result": {field: "100"}}});
        assert_eq!(client.http(RUN, request).json["result"], json!({field: "100"}));
    }
}
