//! Requests with an idempotency key, the retention of outcomes, and planned stops of the leader.

use super::*;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

fn keyed(endpoint: &str, (method, path): (&str, &str), key: &str, body: &Value) -> Answer {
    until("an answer", || {
        let answer = ask(endpoint, method, path, &[("idempotency-key", key)], &body.to_string());
        (![503, 504].contains(&answer.status)).then_some(answer)
    })
}

fn saga(name: &str, amount: i64) -> Value {
    let action = json!({"ops": [add("x", -amount)]});
    let compensation = json!({"ops": [add("x", amount)]});
    let step = json!({"name": "take", "service": "bank1", "action": action, "compensation": compensation});
    json!({"name": name, "steps": [step]})
}

const TRANSACTIONS: (&str, &str) = ("POST", "/v1/transactions");
const SAGAS: (&str, &str) = ("POST", "/v1/sagas");

#[test]
fn a_repetition_gets_the_first_response_also_from_the_next_leader() {
    let (mut cluster, endpoints) = Cluster::start(3).with_endpoints();
    bank(&endpoints[0], "bank1", &["x", "z"]);
    bank(&endpoints[0], "bank2", &["y"]);
    let mut two_phase = transfer("x", "y", 2);
    two_phase["route"] = "two-phase".into();
    let requests = [
        (TRANSACTIONS, transfer("x", "y", 1)),
        (TRANSACTIONS, two_phase),
        (TRANSACTIONS, transfer("z", "y", 101)),
        (SAGAS, saga("once", 4)),
        (("PUT", "/v1/keyspaces/bank1/keys/z"), json!({"value": "1"})),
    ];
    let send_all = |endpoint: &str| -> Vec<Value> {
        let send = |(key, (target, body)): (usize, &(_, Value))| {
            let mut response = keyed(endpoint, *target, &key.to_string(), body).json();
            response["session"].take();
            response
        };
        requests.iter().enumerate().map(send).collect()
    };
    let first = send_all(&endpoints[0]);
    assert_eq!((&first[2]["code"], &first[2]["retry"]), (&json!("overdraft"), &json!(false)));
    saga_in(&endpoints[0], &first[3]["saga"], "done");
    // Now the refused transfer would be possible, and the write would change the value.
    keyed(&endpoints[0], requests[4].0, "other", &json!({"value": "500"}));
    let leader = cluster.leader();
    cluster.down(leader);
    let next = &endpoints[cluster.leader()];
    assert_eq!(send_all(next), first);
    let moved = if first[1]["decision"] == "commit" { 7 } else { 5 };
    assert_eq!(
        [value(next, "bank1", "x"), value(next, "bank1", "z")],
        [(100 - moved).to_string(), "500".into()]
    );
}

#[test]
fn a_key_with_another_request_is_refused() {
    let (_cluster, endpoint) = two_banks(|_| {});
    assert_eq!(keyed(&endpoint, TRANSACTIONS, "k", &transfer("x", "y", 1)).json()["decision"], "commit");
    for (target, body) in [(TRANSACTIONS, transfer("x", "y", 2)), (SAGAS, saga("other", 1))] {
        let refused = keyed(&endpoint, target, "k", &body);
        assert_eq!((refused.status, refused.code().as_str()), (422, "idempotency-key-reused"), "{refused:?}");
    }
    assert_eq!(value(&endpoint, "bank1", "x"), "99");
}

#[test]
fn concurrent_requests_with_one_key_begin_one_saga() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let begun: Vec<Value> = std::thread::scope(|scope| {
        let clients = [(); 8].map(|()| scope.spawn(|| keyed(&endpoint, SAGAS, "k", &saga("once", 1)).json()));
        clients.map(|client| client.join().expect("no panic")).into()
    });
    assert!(begun.iter().all(|one| one["saga"] == "s1"), "{begun:?}");
    saga_in(&endpoint, &begun[0]["saga"], "done");
    assert_eq!(value(&endpoint, "bank1", "x"), "99");
}

#[test]
fn an_expired_saga_differs_from_an_unknown_one() {
    let (_cluster, endpoint) = two_banks(|config| config.outcome_retention = Duration::from_secs(1));
    assert_eq!(keyed(&endpoint, SAGAS, "k", &saga("brief", 1)).json()["saga"], "s1");
    let show = |id: &str| surely(&endpoint, "GET", &format!("/v1/sagas/{id}"), &Value::Null);
    until("its expiry", || (show("s1").status == 410).then_some(()));
    assert_eq!((show("s1").code().as_str(), show("s2").status), ("saga-expired", 404));
    assert_eq!(keyed(&endpoint, SAGAS, "k", &saga("brief", 2)).json()["saga"], "s2", "the key is free again");
}

#[test]
fn a_planned_stop_of_the_leader_causes_no_errors_at_the_other_members() {
    let (mut cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["x"]);
    bank(&endpoints[0], "bank2", &["y"]);
    let leader = cluster.leader();
    let stop = AtomicBool::new(false);
    let answers = AtomicU64::new(0);
    let follower = &endpoints[(leader + 1) % 3];
    let mut two_phase = transfer("x", "y", 0);
    two_phase["route"] = "two-phase".into();
    let post = |path: &str, body: &Value| {
        let answer = exchange_json(follower, "POST", path, body).expect("an answer");
        assert!(answer.status < 300 && answer.json()["decision"] != "abort", "{answer:?}");
    };
    let requests: [&(dyn Fn() + Sync); 4] = [
        &|| post("/v1/transactions", &transfer("x", "y", 0)),
        &|| post("/v1/transactions", &two_phase),
        &|| post("/v1/sagas", &saga("nothing", 0)),
        &|| drop(put(follower, "key", "value").expect("etcd's put succeeds")),
    ];
    std::thread::scope(|scope| {
        let clients = requests.map(|request| {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    request();
                    answers.fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        let _stop = databases::Stop(&stop);
        let more_answers = || {
            let enough = answers.load(Ordering::Relaxed) + 40;
            let has_failed = || clients.iter().any(|client| client.is_finished());
            until("answers", || (answers.load(Ordering::Relaxed) >= enough || has_failed()).then_some(()));
        };
        more_answers();
        let server = cluster.servers[leader].take().expect("it runs");
        server.stop_handle().stop_after_transfer();
        server.wait().expect("it stops in order");
        more_answers();
    });
}
