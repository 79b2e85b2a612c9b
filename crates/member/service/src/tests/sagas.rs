//! Sagas on keyspaces: invalid plans, pauses, waits, lists, and the outputs of steps.

use super::client::Client;
use super::client::users::{keys, scoped};
use super::host::Host;
use super::keyspaces::{add, two_banks};
use serde_json::{Value, json};
use std::time::Duration;
use synod_auth::PermissionType::Readwrite;
use synod_auth::Scope;

const BEGIN: &str = "POST /v1/sagas";

/// Returns a saga that takes an amount from the account x.
pub(super) fn saga(name: &str, amount: i64) -> Value {
    json!({"name": name, "steps": [step("take", "x", -amount)]})
}

fn step(name: &str, key: &str, by: i64) -> Value {
    json!({
        "name": name, "service": "bank1", "action": {"ops": [add(key, by), {"get": {"key": key}}]},
        "compensation": {"ops": [add(key, -by)]},
    })
}

#[test]
fn invalid_saga_plans_are_refused_with_a_reason() {
    let client = two_banks(Host::new(1));
    client.create("feed", "causal");
    let plain = || step("take", "x", -1);
    let with = |field: &str, value: Value| {
        let mut step = plain();
        step[field] = value;
        vec![step]
    };
    for (steps, code, why) in [
        (vec![], "plan", "a saga has 1 to 64 steps"),
        (vec![plain(), plain()], "plan", "two steps are called take"),
        (with("after", json!(["nothing"])), "plan", "take comes after nothing, which is not a step"),
        (with("after", json!(["a", "a"])), "plan", "name each earlier step once"),
        (with("after", json!(["take"])), "plan", "wait for each other: take"),
        (with("compensation", Value::Null), "plan", "take has no compensation and is before the pivot"),
        (with("service", json!("nobody")), "participant-unknown", "`nobody` is neither a keyspace"),
        (with("service", json!("feed")), "not-on-the-log", "the keyspace `feed` is causal"),
        (
            with("action", json!({"post": {"path": "/x"}})),
            "plan",
            "the action of take: the work of a keyspace has another form",
        ),
        (with("action", json!({"ops": [{"take": {}}]})), "operation", "`take` does not exist"),
        (with("name", json!("")), "plan", "is empty or too long"),
        (
            with("action", json!({"ops": [{"put": {"key": "k", "value": output("nobody/0")}}]})),
            "plan",
            "the action of take: `nobody/0`: there is no step nobody",
        ),
        (
            with("action", json!({"ops": [{"get": {"key": output("take/0")}}]})),
            "plan",
            "only its compensation can use it",
        ),
        (
            with("compensation", json!({"ops": [{"get": {"key": output("take/7")}}]})),
            "plan",
            "the compensation of take: `take/7`: take has only the outputs take/0 to take/0",
        ),
        (
            vec![plain(), planned("give", "bank1", json!([get(output("take/0"))]), json!([]), &[])],
            "plan",
            "the action of give: `take/0`: give does not run after take: add take to its `after`",
        ),
        (
            with("action", json!({"ops": [{"add": {"key": "a", "by": 1, "at-least": output("take/0")}}]})),
            "operation",
            "`at-least` has an invalid reference",
        ),
        (
            with("action", json!({"ops": [{"add": {"key": "a", "by": "one"}}]})),
            "operation",
            "`by` is not a whole number",
        ),
    ] {
        let refused = client.http(BEGIN, json!({"name": "wrong", "steps": steps}));
        assert!([(400, code), (404, code)].contains(&refused.error()), "{refused:?}");
        assert!(refused.message().contains(why), "{refused:?}");
    }
    assert_eq!(client.show("/v1/sagas").json, json!({"sagas": [], "more": false}));
}

#[test]
fn a_request_with_wait_returns_when_the_saga_has_ended_or_the_time_is_up() {
    let client = two_banks(Host::new(1));
    let mut plan = saga("paused", 1);
    plan["steps"][0]["waits-for-person"] = true.into();
    (0..3).for_each(|_| assert_eq!(client.status(BEGIN, &plan), 201));

    let waiters = [(); 3].map(|()| client.begin_http("GET /v1/sagas/s2?wait=1h", ""));
    assert_eq!(client.show("/v1/sagas/s2?wait=300ms").text("state"), "paused");
    client.http("POST /v1/sagas/s2/steps/take/resume", "");
    for waiter in waiters {
        assert_eq!(waiter().text("state"), "done");
    }

    assert_eq!(client.show("/v1/sagas/s2?wait=1m"), client.show("/v1/sagas/s2"));
    assert_eq!(client.show("/v1/sagas/s99?wait=1m").error(), (404, "saga-unknown"));
    for invalid in ["", "30", "-1s", "soon"] {
        assert_eq!(client.show(&format!("/v1/sagas/s2?wait={invalid}")).error(), (400, "malformed"));
    }
}

#[test]
fn the_leader_responds_to_a_waiting_client_as_soon_as_its_saga_ends() {
    let client = two_banks(Host::new(1));
    let mut plan = saga("approved", 1);
    plan["steps"][0]["waits-for-person"] = true.into();
    let id = client.http(BEGIN, &plan).text("saga").to_owned();
    let waiter = client.begin_http(&format!("GET /v1/sagas/{id}?wait=1m"), "");
    client.pass(Duration::from_secs(1));

    // The pauses between the checks of the state have reached their maximum.
    let resumed = client.now();
    client.http(&format!("POST /v1/sagas/{id}/steps/take/resume"), "");
    assert_eq!(waiter().text("state"), "done");
    assert!(client.now().since(resumed) < Duration::from_millis(20), "{:?}", client.now().since(resumed));
}

#[test]
fn the_costly_step_of_one_user_overtakes_those_of_another() {
    const STEPS: usize = 30;
    let root = Client::root(Host::new(3));
    root.create("list", "linearizable");
    let puts = Vec::from_iter((0..100).map(|key| json!({"put": {"key": format!("k{key}"), "value": ""}})));
    assert_eq!(
        root.status("POST /v1/transactions", json!({"branches": [{"participant": "list", "work": puts}]})),
        200
    );
    root.write("list", "position", "0");
    let [greedy, modest] = ["greedy", "modest"].map(|name| {
        let client = root.add_user(name);
        root.permit(name, &[scoped(Scope::Sagas, "", Readwrite), keys("list", "", Readwrite)]);
        client
    });

    // The output of a step is its position among all costly ones.
    let mut ops = vec![add("position", 1), get(json!("position"))];
    ops.extend(vec![json!({"scan": {"prefix": "k"}}); 20]);
    let costly = |name: &str, after| planned(name, "list", json!(ops), json!([]), after);
    let parallel = Vec::from_iter((0..STEPS).map(|number| costly(&format!("s{number}"), &[])));
    let late =
        [planned("first", "list", json!([put("other", "")]), json!([]), &[]), costly("second", &["first"])];
    // Both sagas begin when the leader has a quorum again.
    root.isolate();
    let begun = [(greedy, json!(parallel)), (modest, json!(late))]
        .map(|(client, steps)| client.begin_http(BEGIN, json!({"name": "costly", "steps": steps})));
    root.heal();

    let [_, shown] =
        begun.map(|begun| root.show(&format!("/v1/sagas/{}?wait=1m", begun().text("saga"))).json);
    let position: usize =
        shown["steps"][1]["output"][0].as_str().and_then(|it| it.parse().ok()).expect("a number");
    assert!(position < STEPS / 2, "{position}");
}

#[test]
fn a_service_cannot_be_unregistered_while_a_saga_uses_it() {
    let client = Client::of(Host::new(1));
    assert_eq!(
        client.status("PUT /v1/participants/shop", json!({"kind": "http", "url": "http://shop"})),
        201
    );
    let call = json!({"post": {"path": "/order", "body": {}}});
    let order = json!({
        "name": "order", "service": "shop", "action": call, "compensation": call, "waits-for-person": true,
    });
    client.http(BEGIN, json!({"name": "order", "steps": [order]}));
    assert_eq!(client.http("DELETE /v1/participants/shop", "").error(), (409, "participant-in-transaction"));

    client.http("POST /v1/sagas/s1/cancel", "");
    assert_eq!(client.show("/v1/sagas/s1?wait=10s").text("state"), "compensated");
    assert_eq!(client.status("DELETE /v1/participants/shop", ""), 200);
}

#[test]
fn sagas_are_listed_in_pages_with_filters() {
    let client = two_banks(Host::new(1));
    for number in 1..=150 {
        let plan = if number % 50 == 0 { saga("large", 1_000) } else { saga("small", 0) };
        assert_eq!(client.status(BEGIN, plan), 201);
    }
    let list = |filter: &str| {
        let mut ids = Vec::new();
        let mut after = String::new();
        loop {
            let page = client.show(&format!("/v1/sagas?{filter}{after}")).json;
            ids.extend(page["sagas"].as_array().expect("a list").iter().map(|saga| saga["saga"].clone()));
            let Some(next) = page["next"].as_str() else { return ids };
            after = format!("&after={next}");
        }
    };

    client.until("their end", || list("state=open").is_empty());
    assert_eq!(list("limit=7"), (1..=150).rev().map(|number| format!("s{number}")).collect::<Vec<_>>());
    for filter in ["state=compensated&limit=2", "name=large&service=bank1"] {
        assert_eq!(list(filter), ["s150", "s100", "s50"]);
    }
    assert!(list("service=bank2").is_empty());
}

#[test]
fn a_paused_step_can_be_resumed_and_a_saga_cancelled() {
    let client = two_banks(Host::new(1));
    let mut give = planned("give", "bank2", json!([add("y", 1)]), json!([add("y", -1)]), &["take"]);
    give["waits-for-person"] = true.into();
    let plan = json!({"name": "transfer", "steps": [step("take", "x", -1), give]});
    let post = |path: &str| client.http(&format!("POST /v1/sagas/{path}"), "");
    let wait = |id: &str| client.show(&format!("/v1/sagas/{id}?wait=1s")).json;
    for id in ["s1", "s2"] {
        client.http(BEGIN, &plan);
        let paused = wait(id);
        assert_eq!([&paused["state"], &paused["steps"][1]["state"]], ["paused"; 2], "{paused}");
    }

    assert_eq!(post("s1/steps/take/resume").error(), (409, "not-paused"));
    assert_eq!([post("s1/steps/give/resume").status, post("s2/cancel").status], [200; 2]);
    assert_eq!([&wait("s1")["state"], &wait("s2")["state"]], ["done", "compensated"]);
    assert_eq!((post("s2/cancel").error(), post("s99/cancel").status), ((409, "too-late"), 404));
    assert_eq!([client.read("bank1", "x"), client.read("bank2", "y")], ["99", "101"]);
}

fn planned(name: &str, service: &str, action: Value, compensation: Value, after: &[&str]) -> Value {
    json!({
        "name": name, "service": service, "after": after,
        "action": {"ops": action}, "compensation": {"ops": compensation},
    })
}

fn put(key: impl Into<Value>, value: impl Into<Value>) -> Value {
    json!({"put": {"key": key.into(), "value": value.into()}})
}

fn get(key: impl Into<Value>) -> Value {
    json!({"get": {"key": key.into()}})
}

fn output(path: &str) -> Value {
    json!({"output": path})
}

fn join(first: impl Into<Value>, second: impl Into<Value>) -> Value {
    json!({"join": [first.into(), second.into()]})
}

/// Returns a saga with these steps after its end.
fn run(client: &Client, steps: &[&Value]) -> Value {
    let begun = client.http(BEGIN, json!({"name": "run", "steps": steps}));
    client.show(&format!("/v1/sagas/{}?wait=10s", begun.text("saga"))).json
}

/// Runs a saga that reads keys of `bank2` in the step `look`, and then executes an operation at `bank1`.
fn run_with_output(client: &Client, keys: &[&str], operation: Value) -> Value {
    let look = planned("look", "bank2", keys.iter().copied().map(get).collect(), json!([get("y")]), &[]);
    run(client, &[&look, &planned("use", "bank1", json!([operation]), json!([get("x")]), &["look"])])
}

#[test]
fn outputs_of_a_step_are_used_by_later_steps_and_its_compensation() {
    let client = two_banks(Host::new(1));
    let seal = json!({"base64": "/wA="});
    client.write("bank2", "owner", "x");
    client.write("bank2", "price", "30");
    client.http("PUT /v1/keyspaces/bank2/keys/seal", json!({"value": seal}));

    let action = json!([add("y", -1), get("owner"), get("price"), get("seal")]);
    let look = planned(
        "look",
        "bank2",
        action,
        json!([add("y", 1), put("undone", join("price was ", output("look/1")))]),
        &[],
    );
    let action = json!([
        {"add": {"key": output("look/0"), "by": {"output": "look/1", "negated": true}, "at-least": 0}},
        put(join("paid/", output("look/0")), join(output("look/1"), " of ${price}")),
        put("seal", output("look/2")),
        get(output("look/0")),
    ]);
    let undo = json!([
        {"add": {"key": output("look/0"), "by": output("look/1")}},
        {"delete": {"key": join("paid/", output("look/0"))}},
    ]);
    let pay = planned("pay", "bank1", action, undo, &["look"]);

    let done = run(&client, &[&look, &pay]);
    assert_eq!(done["state"], "done");
    assert_eq!(
        [&done["steps"][0]["output"], &done["steps"][1]["output"]],
        [&json!(["x", "30", seal]), &json!(["70"])]
    );
    assert_eq!([client.read("bank1", "x"), client.read("bank1", "paid%2Fx")], ["70", "30 of ${price}"]);
    assert_eq!(client.read("bank1", "seal"), seal);

    // Each compensation can use the results of its own action and of earlier steps.
    let fail = planned("fail", "bank1", json!([add("nobody", 1)]), json!([get("x")]), &["pay"]);
    assert_eq!(run(&client, &[&look, &pay, &fail])["state"], "compensated");
    assert_eq!(client.read("bank2", "undone"), "price was 30");
    assert_eq!([client.read("bank2", "y"), client.read("bank1", "x")], ["99", "70"]);
}

#[test]
fn data_that_looks_like_a_reference_is_stored_unchanged() {
    let client = two_banks(Host::new(1));
    for note in ["${look/0}", "$${5}", r#"{"output":"look/0"}"#] {
        client.write("bank2", "note", note);
        for (key, value) in [("given", json!(note)), ("read", output("look/1"))] {
            assert_eq!(run_with_output(&client, &["y", "note"], put(key, value))["state"], "done");
            assert_eq!(client.read("bank1", key), note);
        }
    }
}

#[test]
fn a_missing_output_refuses_the_step_permanently() {
    let client = two_banks(Host::new(3));
    client.write("bank2", "large", &"x".repeat(600_000));
    client.write("bank2", "own", "\u{0}saga-floor");
    assert_eq!(
        run_with_output(&client, &["y"], put(join(output("look/0"), output("look/0")), "x"))["state"],
        "done"
    );

    let mut ended = Value::Null;
    for (key, operation, why) in [
        ("y", put("k", output("look/1")), "use: `look/1`: the output of that step does not have this part"),
        ("large", json!({"add": {"key": "x", "by": output("look/0")}}), "which is not an integer"),
        ("large", put("k", join(output("look/0"), output("look/0"))), "larger than 1048576 bytes"),
        ("large", put(output("look/0"), "x"), "a key has 600000 bytes"),
        // Otherwise a step could write its own marker, and appear to be done.
        ("own", put(output("look/0"), "9"), "such keys are reserved"),
    ] {
        ended = run_with_output(&client, &[key, "nothing"], operation);
        assert_eq!(ended["state"], "compensated", "{why}");
        assert!(ended["why"].as_str().is_some_and(|found| found.contains(why)), "{}", ended["why"]);
    }

    // The next leader knows the reasons of the refusals, too.
    client.crash();
    let next = client.at_leader();
    assert_eq!(next.show("/v1/sagas/s6").json["why"], ended["why"]);
    assert_eq!(next.read("bank1", "x"), "100");
}

#[test]
fn a_step_can_read_a_large_value_of_control_characters() {
    let client = two_banks(Host::new(1));
    // A million zero bytes.
    let zeros = json!({"value": {"base64": "AAAA".repeat(340_000)}});
    assert_eq!(client.status("PUT /v1/keyspaces/bank2/keys/zeros", zeros), 200);
    let look = planned("look", "bank2", json!([get("zeros")]), json!([get("y")]), &[]);
    let pay = planned("pay", "bank1", json!([add("x", 1)]), json!([add("x", -1)]), &["look"]);
    client.http(BEGIN, json!({"name": "zeros", "steps": [look, pay]}));
    client.until("the next step has acted", || client.read("bank1", "x") == "101");
}
