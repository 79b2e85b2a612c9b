//! Steps of sagas that wait for a time or for a person.

use super::client::Client;
use super::client::users::{keys, scoped};
use super::cluster::Cluster;
use super::host::Host;
use serde_json::{Value, json};
use std::time::Duration;
use synod_auth::PermissionType::{Readwrite, Write};
use synod_auth::Scope;
use synod_replica::Versions;
use synod_replica::map::{AnyMap, MemoryState};

const BEGIN: &str = "POST /v1/sagas";
const SECOND: Duration = Duration::from_secs(1);

/// Returns a plan that holds a seat, runs the step `wait` with these fields, and issues a ticket.
fn plan(mut wait: Value, ticket: Value) -> Value {
    wait["name"] = "wait".into();
    wait["after"] = json!(["hold"]);
    let issue = json!({"ops": [{"put": {"key": "ticket", "value": ticket}}]});
    let mut hold = action();
    hold["name"] = "hold".into();
    let issue =
        json!({"name": "issue", "service": "shop", "action": issue, "after": ["wait"], "pivot": true});
    json!({"name": "booking", "steps": [hold, wait, issue]})
}

fn action() -> Value {
    json!({
        "service": "shop", "action": {"ops": [{"put": {"key": "seat", "value": "held"}}]},
        "compensation": {"ops": [{"put": {"key": "seat", "value": "free"}}]},
    })
}

fn approval() -> Value {
    json!({"waits-for-person": true, "deadline-ms": 60_000})
}

fn approved_action(deadline_ms: Option<u64>) -> Value {
    let mut step = action();
    step["waits-for-person"] = true.into();
    step["deadline-ms"] = deadline_ms.into();
    step
}

fn shop(client: Client) -> Client {
    client.create("shop", "linearizable");
    client
}

fn decide(client: &Client, saga: &str, action: &str, body: Value) -> u16 {
    client.status(&format!("POST /v1/sagas/{saga}/steps/wait/{action}"), body)
}

fn state(client: &Client, saga: &str) -> String {
    client.show(&format!("/v1/sagas/{saga}?wait=200ms")).text("state").to_owned()
}

#[test]
fn contradictory_waits_are_refused_with_a_reason() {
    let client = shop(Client::of(Host::new(1)));
    let mut delayed = action();
    delayed["wait-ms"] = 1.into();
    for (wait, why) in [
        (json!({}), "does nothing"),
        (json!({"service": "shop"}), "only one of"),
        (delayed, "a step of its own"),
        (json!({"wait-ms": 1, "waits-for-person": true}), "several waits"),
        (json!({"wait-ms": 1, "deadline-ms": 1}), "remove its deadline"),
        (json!({"wait-ms": 1, "compensation": {"ops": []}}), "remove its compensation"),
        (json!({"wait-ms": u64::MAX}), "a wait of at most 365 days"),
        (json!({"wait-until-ms": 1_900_000_000}), "check the unit"),
        (json!({"waits-for-person": true}), "without a deadline"),
    ] {
        let refused = client.http(BEGIN, plan(wait, "ann".into()));
        assert!(refused.error() == (400, "plan") && refused.message().contains(why), "{refused:?}");
    }
    let misuse = client.http(BEGIN, plan(json!({"wait-ms": 1}), json!({"output": "wait"})));
    assert!(misuse.message().contains("is a timer, and has no output"), "{misuse:?}");
    let idle = client.http(BEGIN, json!({"name": "idle", "steps": [{"name": "wait", "wait-ms": 1}]}));
    assert_eq!(idle.error(), (400, "plan"));
}

#[test]
fn a_timer_continues_under_the_next_leader() {
    let client = shop(Client::of(Host::new(3)));
    client.http(BEGIN, plan(json!({"wait-ms": 20_000}), "ann".into()));
    client.pass(12 * SECOND);
    client.transfer_leadership();
    client.pass(6 * SECOND);
    let shown = client.show("/v1/sagas/s1").json;
    assert_eq!([&shown["state"], &shown["steps"][1]["state"]], ["running", "started"]);
    client.pass(4 * SECOND);
    assert_eq!(state(&client, "s1"), "done");
}

#[test]
fn an_approval_gives_later_steps_its_value_and_can_be_repeated_after_the_end() {
    let client = shop(Client::of(Host::new(3))).at_next();
    client.http(BEGIN, plan(approval(), json!({"output": "wait/name"})));
    let approve = |name: &str| decide(&client, "s1", "approve", json!({"value": {"name": name}}));
    assert_eq!((approve("ann"), state(&client, "s1")), (200, "done".into()));
    assert_eq!(
        [approve("ann"), approve("bob"), decide(&client, "s1", "refuse", json!({"why": ""}))],
        [200, 409, 409]
    );
    assert_eq!(client.read("shop", "ticket"), "ann");
}

#[test]
fn only_a_given_deadline_limits_the_approval_of_an_action() {
    let client = shop(Client::of(Host::new(1)));
    client.http(BEGIN, plan(approved_action(None), "ann".into()));
    client.http(BEGIN, plan(approved_action(Some(5_000)), "ann".into()));
    (0..20).for_each(|_| client.pass(35 * SECOND));
    assert_eq!([state(&client, "s1"), state(&client, "s2")], ["paused", "compensated"]);
    assert_eq!(decide(&client, "s1", "approve", json!({"value": 1})), 400, "its action has the output");
}

#[test]
fn an_approver_cannot_start_sagas_and_a_starter_can_approve_only_actions() {
    let root = shop(Client::root(Host::new(1)));
    let [app, boss] = ["app", "boss"].map(|name| root.add_user(name));
    root.permit("app", &[scoped(Scope::Sagas, "", Write), keys("shop", "", Readwrite)]);
    root.permit("boss", &[scoped(Scope::Approval, "wait", Readwrite)]);
    assert_eq!(boss.status(BEGIN, plan(approval(), "ann".into())), 403);
    app.http(BEGIN, plan(approval(), "ann".into()));
    app.http(BEGIN, plan(approved_action(None), "ann".into()));

    assert_eq!(state(&app, "s1"), "paused");
    assert_eq!(
        [decide(&app, "s1", "approve", json!({})), decide(&app, "s1", "resume", json!({}))],
        [403, 409]
    );
    assert_eq!(
        [decide(&boss, "s1", "approve", json!({})), decide(&app, "s2", "approve", json!({}))],
        [200; 2]
    );
    let history = app.show("/v1/sagas/s1").json["history"].clone();
    let event = history.as_array().and_then(|events| events.iter().find(|it| it["event"] == "intervened"));
    assert_eq!(event.map(|it| [&it["user"], &it["why"]]).expect("an event"), ["boss", "approved wait"]);
}

#[test]
fn before_an_upgrade_is_finalized_only_the_approvals_of_the_first_release_work() {
    let cluster = Cluster::with_version("raft", vec![AnyMap::new(MemoryState::default())], Versions::FIRST);
    let client = shop(Client::of(Host::on(cluster, |config| config.auto_finalize = None)));
    assert_eq!(client.http(BEGIN, plan(approval(), "ann".into())).error(), (409, "refused"));
    client.http(BEGIN, plan(approved_action(Some(1_000)), "ann".into()));
    client.pass(3 * SECOND);
    assert_eq!(decide(&client, "s1", "refuse", json!({"why": ""})), 409);
    assert_eq!((decide(&client, "s1", "approve", json!({})), state(&client, "s1")), (200, "done".into()));
}
