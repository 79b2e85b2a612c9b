//! The keyspace `default` with its expiring keys, waiting reads, limited scans and orders.

use super::client::Client;
use super::client::users::{keys, scoped};
use super::host::Host;
use super::keyspaces::add;
use serde_json::{Value, json};
use std::time::Duration;
use synod_auth::{PermissionType, Scope};

const RUN: &str = "POST /v1/transactions";
const KEYS: &str = "/v1/keyspaces/default/keys";
const SECOND: Duration = Duration::from_secs(1);

fn put_for(client: &Client, key: &str, ttl_ms: u64) -> (u16, String) {
    let answer = client.http(&format!("PUT {KEYS}/{key}"), json!({"value": "1", "ttl-ms": ttl_ms}));
    (answer.status, answer.error().1.to_owned())
}

fn work(ops: impl Into<Value>) -> Value {
    json!({"branches": [{"participant": "default", "work": ops.into()}]})
}

fn put(key: &str) -> Value {
    json!({"put": {"key": key, "value": "1"}})
}

fn order(mut request: Value, order: Value) -> Value {
    request["order"] = order;
    request
}

fn version(client: &Client) -> String {
    client.show(KEYS).text("version").to_owned()
}

#[test]
fn the_default_keyspace_exists_from_the_start_and_for_ever() {
    let client = Client::of(Host::new(1));
    assert_eq!(client.show(&format!("{KEYS}/a?consistency=eventual")).status, 200);
    assert_eq!(client.read("default", "a"), Value::Null);
    assert_eq!(client.write("default", "a", "1").status, 200);
    assert_eq!(client.http("DELETE /v1/keyspaces/default?force=true", "").error(), (409, "refused"));
    assert_eq!(client.http("PUT /v1/keyspaces/default", json!({"model": "causal"})).status, 409);
    assert_eq!(client.read("default", "a"), "1");
}

#[test]
fn a_key_expires_within_a_second_after_its_last_write_has_run_out() {
    let client = Client::of(Host::new(1));
    // The time before a write must not count for it.
    client.write("default", "other", "1");
    client.pass(SECOND * 20);
    for key in ["renewed", "added", "kept", "left"] {
        put_for(&client, key, 3_000);
    }
    client.pass(SECOND * 2);
    put_for(&client, "renewed", 3_000);
    client.http(RUN, work([add("added", 1)]));
    client.write("default", "kept", "1");

    let names = || {
        Vec::from_iter(client.show(KEYS).json["keys"].as_array().unwrap().iter().map(|it| it["key"].clone()))
    };
    client.pass(SECOND * 9 / 10);
    assert_eq!(names(), ["added", "kept", "left", "other", "renewed"]);
    client.pass(SECOND * 2);
    assert_eq!(names(), ["added", "kept", "other", "renewed"]);
    client.pass(SECOND * 11 / 10);
    assert_eq!(names(), ["kept", "other"]);
}

#[test]
fn a_time_to_live_continues_under_the_next_leader() {
    let leader = Client::of(Host::new(3));
    put_for(&leader, "a", 20_000);
    leader.pass(SECOND * 10);
    let next = leader.at_next();
    leader.crash();
    next.pass(SECOND * 9);
    assert_eq!(next.read("default", "a"), "1");
    next.pass(SECOND * 2);
    assert_eq!(next.read("default", "a"), Value::Null);
}

#[test]
fn many_keys_expire_together() {
    let client = Client::of(Host::new(1));
    for batch in 0..30 {
        let expiring = |key| json!({"put": {"key": format!("{batch}/{key}"), "value": "", "ttl-ms": 1_000}});
        assert_eq!(client.http(RUN, work(Vec::from_iter((0..100).map(expiring)))).json["decision"], "commit");
    }
    client.pass(SECOND * 2);
    assert_eq!(client.show(KEYS).json["keys"], json!([]));
}

#[test]
fn invalid_times_and_waits_are_refused() {
    let client = Client::of(Host::new(1));
    assert_eq!(put_for(&client, "a", 0), (400, "ttl".into()));
    assert_eq!(put_for(&client, "a", u64::MAX), (400, "ttl".into()));
    assert_eq!(
        client.http(&format!("PUT {KEYS}/a"), json!({"value": null, "ttl-ms": 1})).error(),
        (400, "ttl")
    );
    for query in ["wait=1s", "since=x", "since=1&at=1", "since=1&consistency=eventual"] {
        assert_eq!(client.show(&format!("{KEYS}/a?{query}")).error(), (400, "since"), "{query}");
    }
}

#[test]
fn a_read_waits_until_its_own_keys_change() {
    let leader = Client::of(Host::new(3));
    leader.create("log", "sequential");
    for (keyspace, keys) in [("default", "/jobs%2F1?"), ("log", "?prefix=jobs%2F&")] {
        let target = format!("/v1/keyspaces/{keyspace}/keys{keys}");
        let since = leader.at_next().show(&target).text("version").to_owned();
        let began = leader.now();
        let waiting = leader.at_next().begin_http(&format!("GET {target}since={since}"), "");
        leader.write(keyspace, "jobs", "other");
        leader.pass(SECOND * 5);
        leader.write(keyspace, "jobs%2F1", "new");

        assert!(waiting().json.to_string().contains("new"), "{keyspace}");
        assert!(leader.now().since(began) < SECOND * 6, "{keyspace}");
    }
}

#[test]
fn a_read_does_not_wait_after_a_change_or_with_an_unknown_version() {
    let client = Client::of(Host::new(1));
    let before = version(&client);
    client.write("default", "a", "1");
    let after = version(&client);
    let waited = |since: &str| {
        let began = client.now();
        assert_eq!(client.show(&format!("{KEYS}/a?since={since}&wait=3s")).json["value"], "1");
        client.now().since(began).as_secs()
    };
    assert_eq!([&before, &after, &u64::MAX.to_string()].map(|since| waited(since)), [0, 3, 0]);

    client.write("default", "b", "1");
    (0..10).for_each(|_| client.pass(SECOND * 45));
    assert_eq!(waited(&after), 0, "the version has expired");
}

#[test]
fn a_member_that_is_cut_off_sends_its_waiting_clients_away() {
    let follower = Client::of(Host::new(3)).at_next();
    let wait = format!("{KEYS}/a?since={}&wait=50s", version(&follower));
    let began = follower.now();
    let waiting = follower.begin_http(&format!("GET {wait}"), "");
    follower.isolate();

    assert_eq!([waiting().status, follower.show(&wait).status], [503, 503]);
    let waited = follower.now().since(began);
    assert!(waited < SECOND * 30, "{waited:?}");
}

#[test]
fn a_scan_with_a_limit_conflicts_only_with_what_it_has_read() {
    let client = Client::of(Host::new(1));
    for (written, decision) in
        [("job/1", "commit"), ("job/2", "abort"), ("job/5", "abort"), ("job/6", "commit")]
    {
        let unchanged =
            json!({"prefix": "job/", "after": "job/1", "last": "job/5", "since": version(&client)});
        client.http(RUN, work([put(written)]));
        assert_eq!(client.http(RUN, work([json!({"unchanged": unchanged})])).json["decision"], decision);
    }
}

#[test]
fn an_order_runs_once_whatever_its_requests_contain() {
    let client = Client::of(Host::new(1));
    let run = |request, result| {
        client.http(RUN, order(request, json!({"id": "o", "fingerprint": "$5", "result": result})))
    };
    assert_eq!(client.show("/v1/orders/o").error(), (404, "order-unknown"));
    assert_eq!(run(json!({"branches": []}), "first").json["result"], "first");
    assert_eq!(run(work([put("a")]), "second").json["result"], "first");
    assert_eq!(client.read("default", "a"), Value::Null);
    let stored = client.show("/v1/orders/o").json;
    assert_eq!((&stored["fingerprint"], &stored["transaction"]["result"]), (&json!("$5"), &json!("first")));

    let other = order(work([put("a")]), json!({"id": "o", "fingerprint": "$6"}));
    assert_eq!(client.http(RUN, other).error(), (422, "order-reused"));
    let saga = order(saga(), json!({"id": "o", "fingerprint": "$5"}));
    assert_eq!(client.http("POST /v1/sagas", saga).error(), (422, "order-reused"));
}

#[test]
fn only_a_refusal_of_current_reads_is_the_outcome_of_an_order() {
    let client = Client::of(Host::new(1));
    client.create("other", "linearizable");
    client.write("default", "ann", "1");
    let outdated = version(&client);
    client.write("other", "price", "1");
    let pay = |by, since: &str| {
        let branches = json!([
            {"participant": "default", "work": [add("ann", by)]},
            {"participant": "other", "work": [{"unchanged": {"key": "price", "since": since}}]},
        ]);
        client.http(RUN, json!({"branches": branches, "order": {"id": "o"}})).json["code"].clone()
    };
    assert_eq!([pay(-1, &outdated), pay(-5, &outdated)], ["changed", "changed"]);
    assert_eq!(client.show("/v1/orders/o").status, 404);

    assert_eq!([pay(-5, &version(&client)), pay(-1, &version(&client))], ["overdraft", "overdraft"]);
    assert_eq!(client.show("/v1/orders/o").json["transaction"]["code"], "overdraft");
}

#[test]
fn a_stale_sequencer_leaves_an_order_to_the_next_holder() {
    let client = Client::of(Host::new(1));
    let claim = client.http("POST /v1/locks/l/claims", json!({}));
    let old = client.with_header("synod-sequencer", claim.text("sequencer"));
    let run = |client: &Client, id| client.http(RUN, order(work([put(id)]), json!({"id": id})));
    assert_eq!(run(&old, "done").json["decision"], "commit");
    client.http(&format!("DELETE /v1/locks/l/claims/{}", claim.text("claim")), "");

    assert_eq!(run(&old, "done").json["decision"], "commit");
    assert_eq!(run(&old, "open").error(), (409, "sequencer-stale"));
    assert_eq!(run(&client, "open").json["decision"], "commit");
}

#[test]
fn each_user_has_their_own_orders_and_needs_no_administrator() {
    let root = Client::root(Host::new(1));
    let [ann, bob] = ["ann", "bob"].map(|name| root.add_user(name));
    let access = PermissionType::Readwrite;
    root.permit("ann", &[scoped(Scope::Transactions, "", access), keys("default", "a", access)]);

    assert_eq!(ann.http(RUN, order(work([put("a")]), json!({"id": "o"}))).json["decision"], "commit");
    assert_eq!([&ann, &bob, &root].map(|user| user.show("/v1/orders/o").status), [200, 404, 404]);
    assert_eq!(bob.show(&format!("{KEYS}/a?since=1")).status, 403);
}

fn saga() -> Value {
    json!({"name": "s", "steps": [{"name": "a", "service": "default", "action": {"ops": [put("s")]}, "pivot": true}]})
}
