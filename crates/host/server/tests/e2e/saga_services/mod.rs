//! Sagas between keyspaces and an HTTP service, in a cluster of processes whose leaders are killed.
//!
//! The service records every movement of money by its idempotency key. The test relies only on this record,
//! not on the cluster, to find movements that happened twice.

use crate::client::{Answer, exchange_json};
use crate::common::processes::Processes;
use crate::common::*;
use crate::external::bank::{Bank, Mishap};
use crate::external::web::Served;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

on_every_protocol! {
    http_services_act_exactly_once_despite_crashes_and_lost_messages;
}

const SAGAS: usize = 24;
const AMOUNT: i64 = 10;
/// Number of times that the leader is killed.
const KILLS: usize = 3;
/// A delay longer than the timeout of the service's step.
const TIMED_OUT: Duration = Duration::from_millis(2_500);

/// Repeats a request at all members until the answer is not about an election. The request must be
/// idempotent.
fn surely(endpoints: &[String], method: &str, target: &str, body: &Value) -> Answer {
    until("an answer", || {
        let answers = endpoints.iter().filter_map(|endpoint| exchange_json(endpoint, method, target, body));
        answers.into_iter().find(|answer| ![429, 503, 504].contains(&answer.status))
    })
}

fn value(endpoints: &[String], space: &str, key: &str) -> i64 {
    let answer = surely(endpoints, "GET", &format!("/v1/keyspaces/{space}/keys/{key}"), &Value::Null);
    answer.json()["value"]
        .as_str()
        .and_then(|value| value.parse().ok())
        .unwrap_or_else(|| panic!("{answer:?}"))
}

fn add(key: &str, by: impl Into<Value>) -> Value {
    json!({"add": {"key": key, "by": by.into(), "at-least": 0}})
}

/// A saga that moves money from ann, through the HTTP service, to bob at another keyspace. Bob gets the
/// amount that the service returned. In one of four sagas the service refuses. In another one bob's keyspace
/// refuses, after the service has acted.
fn transfer(number: usize) -> Value {
    let account = if number % 4 == 1 { "nobody" } else { "till" };
    let bob = if number % 4 == 3 { "nobody" } else { "bob" };
    let body = json!({"account": account, "amount": AMOUNT});
    json!({"name": format!("transfer {number}"), "steps": [
        {
            "name": "take", "service": "bank1",
            "action": {"ops": [add("ann", -AMOUNT), {"get": {"key": "ann"}}]},
            "compensation": {"ops": [add("ann", AMOUNT)]},
        },
        {
            "name": "hold", "service": "till", "after": ["take"], "timeout-ms": 2_000, "backoff-max-ms": 500,
            "action": {"post": {"path": "/credit", "body": body}},
            "compensation": {"post": {"path": "/debit", "body": body}},
        },
        {
            "name": "give", "service": "bank2", "after": ["hold", "take"],
            "action": {"ops": [
                add(bob, json!({"output": "hold/moved"})),
                {"put": {"key": "ann-had", "value": {"output": "take/0"}}},
            ]},
            "compensation": {"ops": [add(bob, json!({"output": "hold/moved", "negated": true}))]},
        },
    ]})
}

/// Creates the keyspaces: ann has 1,000 in one, and bob has 0 in the other.
fn make_banks(endpoints: &[String]) {
    for (space, key, balance) in [("bank1", "ann", "1000"), ("bank2", "bob", "0")] {
        let made =
            surely(endpoints, "PUT", &format!("/v1/keyspaces/{space}"), &json!({"model": "linearizable"}));
        assert!([200, 201].contains(&made.status), "{made:?}");
        let put = surely(
            endpoints,
            "PUT",
            &format!("/v1/keyspaces/{space}/keys/{key}"),
            &json!({"value": balance}),
        );
        assert_eq!(put.status, 200, "{put:?}");
    }
}

/// Failures of the service, one per request. Three of eight requests succeed.
fn mishaps() -> impl Iterator<Item = Mishap> {
    let well = Mishap::Late(Duration::ZERO);
    let round = [
        Mishap::DiesAfterActing,
        well,
        Mishap::Down,
        Mishap::HeldBack,
        well,
        Mishap::Says(503),
        Mishap::Late(Duration::from_millis(400)),
        well,
    ];
    round.into_iter().cycle().take(6 * round.len())
}

/// Waits until there are at least `count` sagas and all have ended. Returns them.
fn until_over(endpoints: &[String], count: usize) -> Vec<Value> {
    until("the end of every saga", || {
        let seen = surely(endpoints, "GET", "/v1/sagas", &Value::Null).json()["sagas"].clone();
        let all = seen.as_array().cloned().unwrap_or_default();
        let is_over = |saga: &Value| saga["state"] == "done" || saga["state"] == "compensated";
        (all.len() >= count && all.iter().all(is_over)).then_some(all)
    })
}

fn http_services_act_exactly_once_despite_crashes_and_lost_messages(protocol: &str) {
    let folder = tempfile::tempdir().expect("a directory");
    let till = Bank::open(folder.path().join("till"), &[("till", 0)]);
    till.will(mishaps());
    let service = Arc::clone(&till);
    let served = Served::start(move |asked| Arc::clone(&service).serve(asked));
    let mut members = Processes::start(protocol, 3);
    members.leader(&[0, 1, 2]);
    let endpoints: Vec<String> = (0..3).map(|i| members.endpoint(i)).collect();
    make_banks(&endpoints);
    let described = json!({"kind": "http", "url": served.url});
    let registered = surely(&endpoints, "PUT", "/v1/participants/till", &described);
    assert!([200, 201].contains(&registered.status), "{registered:?}");

    for number in 0..SAGAS {
        // A lost answer may start the saga twice. That is intended: the checks below cover all sagas.
        let begun = surely(&endpoints, "POST", "/v1/sagas", &transfer(number));
        assert_eq!(begun.status, 201, "{begun:?}");
        if (number + 1) % (SAGAS / KILLS) == 0 {
            // Some sagas are in progress at this moment.
            let leader = members.leader(&[0, 1, 2]);
            members.kill(leader);
            let others: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
            members.leader(&others);
            members.up(leader);
            members.leader(&[0, 1, 2]);
        }
    }
    let mut sagas = until_over(&endpoints, SAGAS);
    // The time of the timeout passes once only, because it does not depend on the protocol.
    if protocol == "raft" {
        // Now without kills: the cluster gives up on an answer that takes too long, and repeats the request.
        till.will_only([Mishap::Late(TIMED_OUT)]);
        surely(&endpoints, "POST", "/v1/sagas", &transfer(SAGAS));
        sagas = until_over(&endpoints, SAGAS + 1);
    }

    judge(protocol, &endpoints, &till, &sagas);
}

/// Checks that each effect happened exactly once or not at all, as the state of its saga says. Uses the
/// record of the service and the balances.
fn judge(protocol: &str, endpoints: &[String], till: &Bank, sagas: &[Value]) {
    // Requests that were delayed until now must not move money.
    let before = till.movements();
    let late = till.release();
    assert_eq!(till.movements(), before, "late requests moved money: {late:?}");

    let mut times: BTreeMap<String, usize> = BTreeMap::new();
    before.into_iter().for_each(|key| *times.entry(key).or_default() += 1);
    assert!(times.values().all(|count| *count == 1), "moved twice: {times:?}");
    let mut done = 0;
    for saga in sagas {
        let id = saga["saga"].as_str().expect("a name");
        let name = saga["name"].as_str().expect("a name");
        // The key begins with the cluster's name and id.
        let moved = |kind: &str| times.keys().any(|key| key.ends_with(&format!("/{id}/hold/{kind}")));
        let number: usize = name.rsplit(' ').next().and_then(|number| number.parse().ok()).expect("a number");
        if saga["state"] == "done" {
            done += 1;
            assert!(moved("act") && !moved("compensate"), "done, and not once at the till: {saga}");
            assert!(number % 4 != 1 && number % 4 != 3, "what was refused is not done: {saga}");
        } else {
            assert_eq!(moved("act"), moved("compensate"), "undone by half at the till: {saga}");
        }
    }
    assert_eq!(till.balance("till"), (done * AMOUNT) as u64);
    assert_eq!(value(endpoints, "bank1", "ann"), 1_000 - done * AMOUNT);
    assert_eq!(value(endpoints, "bank2", "bob"), done * AMOUNT);

    let requests = till.requests.lock().expect("no panic");
    let keys: BTreeSet<&String> = requests.iter().map(|(key, _)| key).collect();
    // A compensation contains the result of its action, if that result had arrived.
    let told = requests.iter().filter(|(key, body)| {
        key.ends_with("/compensate") && body.pointer("/given/hold/moved") == Some(&json!(AMOUNT))
    });
    let told = told.count();
    println!(
        "{protocol}: {} sagas, {done} done, {KILLS} leaders killed; the till was asked {} times for {} things and moved money {} times; \
         {told} compensations knew what they undo",
        sagas.len(),
        requests.len(),
        keys.len(),
        times.len(),
    );
    assert!(requests.len() > keys.len() && told > 0 && done > 0, "nothing was asked twice, undone or done");
}
