//! Sagas that start with the commit of a transaction.

use super::client::Client;
use super::host::{Fault, Host};
use super::keyspaces::{transfer, two_banks};
use super::sagas::saga;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_protocols::log::Ticket;
use synod_replica::{Change, Request};

const RUN: &str = "POST /v1/transactions";
const ROUTES: [&str; 2] = ["one-entry", "two-phase"];
/// Number of steps within which a transaction and its saga end without a fault.
const STEPS: usize = 36;

const FAULTS: [Fault; 3] = [
    |cluster| cluster.crash(cluster.find_leader().expect("there is one")),
    |cluster| cluster.isolate(cluster.find_leader().expect("there is one")),
    |cluster| {
        let transfer = Request::Change(Change::TransferLeadership(None));
        cluster.submit(cluster.find_leader().expect("there is one"), Ticket(0), transfer);
    },
];

/// Returns a transfer from x to y, whose saga takes a fee of 1 from x.
fn order(route: &str, amount: i64) -> Value {
    let mut request = transfer("x", "y", amount);
    request["route"] = route.into();
    request["order"] = json!({"id": format!("{route}/{amount}")});
    request["saga"] = saga("fee", 1);
    request
}

/// Returns the two balances, and the ids of all sagas.
fn state(client: &Client) -> (Value, Value, Vec<Value>) {
    client.pass(Duration::from_millis(100));
    let sagas = client.show("/v1/sagas").json["sagas"].take();
    let ids = sagas.as_array().expect("a list").iter().map(|saga| saga["saga"].clone()).collect();
    (client.read("bank1", "x"), client.read("bank2", "y"), ids)
}

#[test]
fn a_saga_exists_exactly_if_the_writes_do_wherever_the_leader_changes() {
    let thorough = std::env::var_os("SYNOD_THOROUGH").is_some();
    for protocol in &REPLICATED_LOGS[..if thorough { REPLICATED_LOGS.len() } else { 1 }] {
        for (route, (kind, fault)) in
            ROUTES.into_iter().flat_map(|it| [it; 3]).zip((0..3).zip(FAULTS).cycle())
        {
            let outcomes = (0..STEPS).map(|steps| {
                let case = format!("{protocol}, {route}, fault {kind} after {steps} steps");
                commits_in_spite_of(Host::of(protocol, 3, |_| ()), route, (steps, fault), &case)
            });
            let outcomes = BTreeSet::from_iter(outcomes);
            assert!(outcomes.contains(&true) && (outcomes.contains(&false) || kind == 2), "{route}, {kind}");
        }
    }
}

/// Runs an order with a fault, and retries it. Returns true if the first attempt has committed.
fn commits_in_spite_of(host: Host, route: &str, fault: (usize, Fault), case: &str) -> bool {
    let old = two_banks(host);
    old.host().fault = Some(fault);
    let _unanswered = old.begin_http(RUN, order(route, 10));
    old.pass(Duration::from_secs(1));
    let new = old.at_leader();

    let before = state(&new);
    let has_committed = !before.2.is_empty();
    let retried = new.http(RUN, order(route, 10));
    let once = (json!("89"), json!("110"), vec![retried.json["saga"].clone()]);
    assert_eq!(
        before,
        if has_committed { once.clone() } else { (json!("100"), json!("100"), vec![]) },
        "{case}"
    );
    assert_eq!(state(&new), once, "{case}");
    has_committed
}

#[test]
fn a_retry_gets_the_same_saga_and_so_does_a_read_of_the_order() {
    for route in ROUTES {
        let client = two_banks(Host::new(3)).at_next();
        let mut keyed = order(route, 10);
        keyed["order"].take();
        let with_key = client.with_header("idempotency-key", "k");
        let attempts = [(); 2].map(|()| with_key.begin_http(RUN, &keyed));
        assert_eq!(attempts.map(|attempt| attempt().json["saga"].take()), ["s1", "s1"]);

        let first = client.http(RUN, order(route, 10));
        assert_eq!((first.text("route"), first.text("saga")), (route, "s2"));
        assert_eq!(first.json["answers"], json!({"bank1": [], "bank2": []}));
        assert_eq!(client.show(&format!("/v1/orders/{route}%2F10")).text("saga"), "s2");
        assert_eq!(client.http(RUN, keyed).text("saga"), "s3");
        assert_eq!(state(&client), (json!("67"), json!("130"), vec![json!("s3"), json!("s2"), json!("s1")]));
    }
}

#[test]
fn an_abort_starts_no_saga_and_frees_its_room() {
    let client = two_banks(Host::with(1, |config| config.transactions.limits.sagas_max = 1));
    for route in ROUTES {
        let mut unrecorded = order(route, 200);
        unrecorded["order"].take();
        for request in [order(route, 200), order(route, 200), unrecorded] {
            let aborted = client.http(RUN, request);
            assert_eq!((aborted.text("code"), &aborted.json["saga"]), ("overdraft", &Value::Null));
        }
    }
    assert_eq!(
        client.http(RUN, json!({"branches": [], "saga": saga("alone", 1)})).text("decision"),
        "commit"
    );
    let (x, y, sagas) = state(&client);
    assert_eq!((x, y, sagas.len()), (json!("99"), json!("100"), 1));
}

#[test]
fn a_refused_saga_prevents_the_writes() {
    let client = two_banks(Host::with(1, |config| config.transactions.limits.sagas_max = 1));
    let with = |pointer: &str, value: Value| {
        let mut request = order("auto", 10);
        *request.pointer_mut(pointer).expect("it exists") = value;
        client.http(RUN, request)
    };
    assert_eq!(with("/saga/steps", json!([])).error(), (400, "plan"));
    assert_eq!(with("/saga/steps/0/service", json!("nobody")).error(), (404, "participant-unknown"));
    assert_eq!(
        with("/saga", json!({"name": "a", "steps": [], "order": {"id": "a"}})).error(),
        (400, "order")
    );
    assert_eq!(with("/branches/0/participant", json!("nobody")).error(), (404, "participant-unknown"));

    let mut paused = saga("paused", 1);
    paused["steps"][0]["waits-for-person"] = true.into();
    assert_eq!(client.status("POST /v1/sagas", paused), 201);
    assert_eq!(client.http(RUN, order("auto", 10)).error(), (429, "busy"));
    let (x, y, sagas) = state(&client);
    assert_eq!((x, y, sagas.len()), (json!("100"), json!("100"), 1));
}
