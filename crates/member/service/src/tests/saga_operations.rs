//! The status of sagas, the search for them, and the retention and the room of orders.

use super::client::Client;
use super::client::users::{keys, scoped};
use super::host::Host;
use super::keyspaces::add;
use crate::member::Config;
use crate::member::space::DiskLimits;
use serde_json::{Value, json};
use std::time::Duration;
use synod_auth::{PermissionType, Scope};
use synod_replica::disk_space::Reserve;

const SECOND: Duration = Duration::from_secs(1);
const BEGIN: &str = "POST /v1/sagas";
const RUN: &str = "POST /v1/transactions";
const PRUNE: &str = "POST /v1/prune-orders";

/// Returns an administrator, and two users who may run transactions and sagas.
fn cluster(change: impl Fn(&mut Config)) -> [Client; 3] {
    let root = Client::root(Host::with(1, |config| {
        config.diagnosis_interval = Some(SECOND);
        change(config);
    }));
    root.write("default", "seats", "10");
    let [ann, bob] = ["ann", "bob"].map(|name| {
        let user = root.add_user(name);
        let [transactions, sagas] =
            [Scope::Transactions, Scope::Sagas].map(|it| scoped(it, "", PermissionType::Write));
        root.permit(name, &[transactions, sagas, keys("default", "", PermissionType::Readwrite)]);
        user
    });
    [root, ann, bob]
}

/// Returns a saga that takes a seat in its pivot, and then more. It is stuck if those are too many.
fn saga(name: &str, order_id: &str, more: i64) -> Value {
    let ops = json!({"ops": [add("seats", -1), {"get": {"key": "seats"}}]});
    json!({"name": name, "order": {"id": order_id}, "steps": [
        {"name": "pay", "service": "default", "action": ops, "pivot": true},
        {"name": "seat", "service": "default", "action": {"ops": [add("seats", -more)]}, "after": ["pay"]},
    ]})
}

fn run(client: &Client, saga: Value) -> Value {
    client.show(&format!("/v1/sagas/{}?wait=1s", client.http(BEGIN, saga).text("saga"))).json
}

fn found(client: &Client, query: &str) -> Vec<Value> {
    let page = client.show(&format!("/v1/sagas?{query}")).json;
    page["sagas"].as_array().expect("a list").iter().map(|saga| saga["saga"].clone()).collect()
}

fn evidence(root: &Client, code: &str) -> Option<String> {
    root.pass(3 * SECOND);
    let diagnosis = root.show("/diagnosis").json;
    let finding = diagnosis["findings"].as_array().expect("a list").iter().find(|it| it["code"] == code)?;
    finding["evidence"].as_str().map(str::to_owned)
}

#[test]
fn a_stuck_saga_shows_its_order_plan_and_error_and_its_finding_names_it() {
    let [root, ann, _] = cluster(|_| {});
    run(&ann, saga("buy", "first", 1));
    let requested = saga("buy", "order-17", 99);
    let stuck = run(&ann, requested.clone());

    assert_eq!((&stuck["order-id"], &stuck["last-error"]["step"]), (&json!("order-17"), &json!("seat")));
    assert_eq!(stuck["plan"][1]["action"], requested["steps"][1]["action"]);
    assert!(stuck["steps"][0]["ended-ms"].is_u64() && stuck["steps"][1]["stuck"] == true, "{stuck}");
    assert!(evidence(&root, "saga-stuck").expect("a finding").contains("`synod saga show s2`"));
}

#[test]
fn a_saga_offers_exactly_the_interventions_that_succeed() {
    let hold = |undo| {
        json!({"name": "x", "service": "default", "action": {"ops": []},
            "compensation": {"ops": [undo]}})
    };
    let refused = json!({"name": "y", "service": "default", "action": {"ops": [add("none", 1)]},
        "pivot": true, "after": ["x"]});
    let mut waiting = hold(add("seats", 1));
    waiting["waits-for-person"] = true.into();
    let mut after_pivot = saga("buy", "", 99)["steps"].take();
    after_pivot[1]["name"] = "x".into();
    let cases = [
        (after_pivot, &["retry", "resolve --done"][..]),
        (json!([hold(add("none", 1)), refused]), &["retry", "resolve --undone"]),
        (json!([waiting]), &["cancel", "approve", "refuse"]),
        (json!([hold(add("seats", 1))]), &[]),
    ];
    let requests = [
        ("resume", "resume", ""),
        ("cancel", "cancel", ""),
        ("approve", "steps/x/approve", "{}"),
        ("refuse", "steps/x/refuse", r#"{"why": "no"}"#),
        ("skip-wait", "steps/x/skip-wait", ""),
        ("resolve --done", "steps/x/resolve", r#"{"as": "done"}"#),
        ("resolve --undone", "steps/x/resolve", r#"{"as": "undone"}"#),
    ];
    let offers = |saga: &Value| {
        let all = saga["interventions"].as_array().into_iter().flatten();
        Vec::from_iter(all.map(|it| it["command"].as_str().expect("a command").to_owned()))
    };

    let [root, ann, _] = cluster(|_| {});
    root.write("default", "seats", "50");
    for (steps, expected) in cases {
        let plan = json!({"name": "case", "steps": steps});
        let own = offers(&run(&ann, plan.clone()));
        assert!(own.iter().eq(expected.iter().filter(|it| !it.starts_with("resolve"))), "{own:?}");
        for (command, path, body) in &requests {
            let saga = run(&root, plan.clone());
            assert_eq!(offers(&saga), expected);
            let line = format!("POST /v1/sagas/{}/{path}", saga["saga"].as_str().expect("an id"));
            assert_eq!(root.status(&line, body) == 200, expected.contains(command), "{command}: {saga}");
        }
    }
}

#[test]
fn sagas_are_found_by_order_id_by_a_part_of_their_name_and_by_time() {
    let [root, ann, bob] = cluster(|_| {});
    let began = [(&ann, "Buy ticket", "17"), (&bob, "refund", "17"), (&ann, "rebuy", "18")].map(
        |(user, name, id)| {
            root.pass(SECOND);
            run(user, saga(name, id, 0))["began-ms"].clone()
        },
    );

    assert_eq!(found(&root, "order-id=17"), ["s2", "s1"]);
    assert_eq!(found(&root, "order-id=17&after=s2"), ["s1"]);
    assert_eq!(found(&ann, "order-id=17"), ["s1"]);
    assert!(found(&root, "order-id=1").is_empty());
    assert_eq!(found(&root, "name-contains=buY"), ["s3", "s1"]);
    assert_eq!(found(&root, &format!("since-ms={}&until-ms={}", began[1], began[2])), ["s2"]);
    assert_eq!(root.show("/v1/sagas?since-ms=today").error(), (400, "malformed"));
}

#[test]
fn a_retry_gets_the_outcome_of_a_saga_whose_plan_and_history_have_expired() {
    let [root, ann, bob] = cluster(|config| config.transactions.retention.outcomes = SECOND);
    let first = run(&ann, saga("buy", "17", 0));
    root.pass(5 * SECOND);

    let retried = run(&ann, saga("buy", "17", 0));
    assert_eq!((retried.get("plan"), retried.get("history")), (None, None));
    for part in ["/saga", "/state", "/order-id", "/user", "/began-ms", "/ended-ms", "/steps/0/output"] {
        assert_eq!(retried.pointer(part).expect("it is kept"), first.pointer(part).expect("it was shown"));
    }
    assert_eq!(root.read("default", "seats"), "9");
    assert_eq!(found(&root, "order-id=17"), ["s1"]);
    assert_eq!(bob.show("/v1/sagas/s1").status, 404);
}

#[test]
fn the_limit_of_open_sagas_is_a_finding_until_one_ends() {
    let [root, ann, _] = cluster(|config| config.transactions.limits.sagas_max = 1);
    run(&ann, saga("buy", "17", 99));
    assert!(
        evidence(&root, "saga-limit")
            .expect("a finding")
            .contains("`default` has reached `http-api.sagas-max`")
    );

    root.http("POST /v1/sagas/s1/steps/seat/resolve", json!({"as": "done"}));
    assert_eq!(evidence(&root, "saga-limit"), None);
}

#[test]
fn an_order_with_a_short_retention_runs_again_only_after_it() {
    let [root, ann, _] = cluster(|_| {});
    let order = |retention_ms| {
        let branch = json!({"participant": "default", "work": [add("seats", -1)]});
        ann.http(RUN, json!({"branches": [branch], "order": {"id": "17", "retention-ms": retention_ms}}))
    };
    assert_eq!(order(59_999).error(), (400, "order"));
    for (seconds, seats) in [(0, "9"), (59, "9"), (3, "8")] {
        root.pass(seconds * SECOND);
        order(60_000);
        assert_eq!(root.read("default", "seats"), seats);
    }
}

#[test]
fn the_orders_of_one_user_leave_room_for_others_and_can_be_pruned() {
    let [root, ann, bob] = cluster(|config| {
        let reserve = Reserve::Bytes(1 << 20);
        config.maintenance.disk = Some(DiskLimits {
            reserve,
            quota: 1 << 20,
            is_quota_lasting: false,
            index_quota: 0,
            interval: SECOND,
        });
    });
    let order = |user: &Client, id: usize| {
        user.status(
            RUN,
            json!({"branches": [], "order": {"id": id.to_string(), "result": "r".repeat(20_000)}}),
        )
    };
    let stored = (0..100).take_while(|id| order(&ann, *id) == 200).count();
    assert!((36..=40).contains(&stored), "{stored}");
    assert!(evidence(&root, "orders-filling").expect("a finding").contains("user `ann`"));
    assert_eq!([order(&ann, stored), order(&ann, 0), order(&bob, 0)], [507, 200, 200]);
    assert_eq!([ann.status(BEGIN, saga("buy", "new", 0)), ann.write("default", "k", "v").status], [507, 200]);

    let mut request = json!({"older-than-ms": 2_000, "user": "ann"});
    assert_eq!(root.http(PRUNE, &request).error(), (400, "order"));
    request["i-know-that-retries-run-again"] = true.into();
    assert_eq!(root.http(PRUNE, &request).json, json!({"pruned": stored}));
    assert_eq!([ann.show("/v1/orders/0").status, bob.show("/v1/orders/0").status], [404, 200]);
    assert_eq!(order(&ann, stored), 200);
    assert_eq!(evidence(&root, "orders-filling"), None);
}
