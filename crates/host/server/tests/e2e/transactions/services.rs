//! HTTP services at the server: credentials, late results, changed addresses, and two-phase commit.

use super::*;
use crate::external::web::{Served, WebRequest};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const TOKEN: &str = "Bearer open-sesame";
const IN_DOUBT: &str = r#"{"error": "half done", "in-doubt": true}"#;
const STORED: &str = r#"{"error": "sold out", "stored": true}"#;

/// A service that records its POST requests.
struct Service {
    served: Served,
    requests: Arc<Mutex<Vec<WebRequest>>>,
}

impl Service {
    /// Starts a service that answers each POST request with a status and a body.
    fn start(answer: impl Fn(&WebRequest) -> (u16, String) + Send + Sync + 'static) -> Service {
        let requests = Arc::<Mutex<Vec<WebRequest>>>::default();
        let record = Arc::clone(&requests);
        let served = Served::start(move |request| {
            let is_list = request.path == "/prepared";
            let (status, body) = if is_list { (200, r#"{"prepared": []}"#.into()) } else { answer(&request) };
            record.lock().expect("no panic").extend((!is_list).then_some(request));
            async move { Some((status, None, body)) }
        });
        Service { served, requests }
    }

    fn register(&self, endpoint: &str, token: &str) -> Answer {
        let headers = json!({"Authorization": token});
        let form = json!({"kind": "http", "url": self.served.url, "two-phase": true, "headers": headers});
        let answer = surely(endpoint, "PUT", "/v1/participants/shop", &form);
        assert!(answer.status < 300, "{answer:?}");
        answer
    }

    /// Waits for a request to a path, and returns one of its headers.
    fn header(&self, path: &str, name: &str) -> String {
        until(path, || {
            let requests = self.requests.lock().expect("no panic");
            let request = requests.iter().find(|request| request.path == path)?;
            Some(request.headers[name].to_str().expect("text").to_owned())
        })
    }
}

/// Begins a saga that pays at bank1, and then orders at the service. `more` are further fields of that step.
fn order(endpoint: &str, more: &Value) -> Value {
    let post = |path: &str| json!({"post": {"path": path}});
    let action = json!({"ops": [add("x", -10)]});
    let compensation = json!({"ops": [add("x", 10)]});
    let pay = json!({"name": "pay", "service": "bank1", "action": action, "compensation": compensation});
    let mut order = json!({
        "name": "order", "service": "shop", "after": ["pay"], "action": post("/order"),
        "compensation": post("/cancel"), "backoff-max-ms": 100,
    });
    order.as_object_mut().expect("an object").extend(more.as_object().cloned().unwrap_or_default());
    let plan = json!({"name": "order", "steps": [pay, order]}).to_string();
    ask(endpoint, "POST", "/v1/sagas", &[("traceparent", TRACE)], &plan).json()["saga"].take()
}

#[test]
fn a_wrong_token_is_shown_as_a_status_and_can_be_replaced_while_a_saga_waits() {
    let (cluster, endpoint) = two_banks(|_| {});
    let service = Service::start(|request| match request.headers["authorization"].to_str().expect("text") {
        TOKEN => (200, "{}".into()),
        other => (401, format!("{other} is wrong")),
    });
    let registered = service.register(&endpoint, "Bearer top-secret");
    let saga = order(&endpoint, &Value::Null);
    let shown = until("a failed attempt", || {
        let shown = saga_in(&endpoint, &saga, "running");
        shown["history"].as_array()?.iter().any(|event| event["status"] == 401).then_some(shown)
    });
    service.register(&endpoint, TOKEN);
    saga_in(&endpoint, &saga, "done");
    let listed = surely(&endpoint, "GET", "/v1/participants", &Value::Null);
    for secret in ["top-secret", "open-sesame"] {
        assert!(!format!("{registered:?}{shown}{listed:?}").contains(secret) && !cluster.has_logged(secret));
    }
    assert_eq!(service.header("/order", "traceparent"), TRACE);
}

#[test]
fn a_service_reports_the_result_of_an_accepted_step_later() {
    let (_cluster, endpoint) = two_banks(|_| {});
    for (result, state) in [(json!({"output": 7}), "done"), (json!({"refused": "sold out"}), "compensated")] {
        let service = Service::start(|_| (202, String::new()));
        service.register(&endpoint, TOKEN);
        let saga = order(&endpoint, &json!({"timeout-ms": 600_000}));
        let mut report = result;
        report["key"] = service.header("/order", "idempotency-key").into();
        for _ in 0..2 {
            assert_eq!(surely(&endpoint, "POST", "/v1/saga-results", &report).status, 200);
        }
        assert_eq!(saga_in(&endpoint, &saga, state)["steps"][1]["output"], report["output"]);
    }
    assert_eq!(value(&endpoint, "bank1", "x"), "90");
}

#[test]
fn an_operator_resolves_a_stuck_step_and_the_history_shows_it() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let service = Service::start(|_| (500, "broken".into()));
    service.register(&endpoint, TOKEN);
    let saga = order(&endpoint, &json!({"deadline-ms": 200}));
    until("it is stuck", || (saga_in(&endpoint, &saga, "compensating")["stuck"] == true).then_some(()));
    let (_, metrics) = crate::client::page(&endpoint, "/metrics").expect("metrics");
    assert!(metrics.contains("synod_service_steps_stuck{service=\"shop\"} 1"), "{metrics}");
    let resolved = surely(&endpoint, "POST", "/v1/sagas/s1/steps/order/resolve", &json!({"as": "undone"}));
    assert_eq!(resolved.status, 200, "{resolved:?}");
    let history = saga_in(&endpoint, &saga, "compensated")["history"].to_string();
    assert!(history.contains("resolved order as undone"), "{history}");
    assert_eq!(value(&endpoint, "bank1", "x"), "100");
}

#[test]
fn a_service_commits_or_aborts_together_with_a_keyspace_and_a_database() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let ledger = databases::Ledger::open();
    let service = Service::start(|request| match request.body.windows(4).any(|word| word == b"moon") {
        true => (409, "not for sale".into()),
        false => (200, "{}".into()),
    });
    service.register(&endpoint, TOKEN);
    assert_eq!(ledger.register(&endpoint).status, 201);
    let mut request = databases::payment(10);
    request["branches"]
        .as_array_mut()
        .expect("a list")
        .push(json!({"participant": "shop", "work": [{"buy": "moon"}]}));
    let refused = run(&endpoint, &request).json();
    assert_eq!((&refused["code"], &refused["why"]), (&json!("declined"), &json!("shop: not for sale")));
    assert_eq!(value(&endpoint, "bank1", "x"), "100");
    request["branches"][2]["work"][0]["buy"] = "book".into();
    assert_eq!(run(&endpoint, &request).json()["decision"], "commit");
    assert_eq!(service.header("/commit", "authorization"), TOKEN);
    assert_ne!(value(&endpoint, "bank1", "x"), "100");
}

#[test]
fn only_a_status_about_the_data_declines_a_transaction() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let request = json!({"branches": [{"participant": "shop", "work": [{}]}], "timeout-ms": 25_000});
    for (status, body, code) in [(422, "{}", "declined"), (400, "{}", "failed"), (500, IN_DOUBT, "failed")] {
        let service = Service::start(move |_| (status, body.into()));
        service.register(&endpoint, TOKEN);
        assert_eq!(run(&endpoint, &request).json()["code"], code, "{status}");
    }
}

#[test]
fn a_step_in_doubt_is_stuck_at_once_and_continues_when_its_service_knows_the_outcome() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let doubtful = Service::start(|_| (500, IN_DOUBT.into()));
    doubtful.register(&endpoint, TOKEN);
    let saga = order(&endpoint, &Value::Null);
    let stuck =
        until("it is stuck", || Some(saga_in(&endpoint, &saga, "running")).filter(|it| it["stuck"] == true));
    assert_eq!(stuck["why"], "order is in doubt at its service: half done");
    assert_eq!(doubtful.header("/order", "synod-began-ms"), stuck["began-ms"].to_string());

    let repaired = Service::start(|_| (200, "{}".into()));
    repaired.register(&endpoint, TOKEN);
    assert_eq!(saga_in(&endpoint, &saga, "done")["stuck"], false);
}

#[test]
fn a_refusal_after_a_lost_response_is_compensated_unless_it_is_the_stored_decision() {
    let (_cluster, endpoint) = two_banks(|_| {});
    for (refusal, paths) in [("{}", ["/order", "/order", "/cancel"].as_slice()), (STORED, &["/order"; 2])] {
        let count = AtomicU64::new(0);
        let service = Service::start(move |_| match count.fetch_add(1, Ordering::Relaxed) {
            0 => (502, "{}".into()),
            1 => (422, refusal.into()),
            _ => (200, "{}".into()),
        });
        service.register(&endpoint, TOKEN);
        saga_in(&endpoint, &order(&endpoint, &Value::Null), "compensated");
        let requests = service.requests.lock().expect("no panic");
        assert_eq!(Vec::from_iter(requests.iter().map(|request| &request.path)), paths);
    }
}

#[test]
fn a_request_whose_pooled_connection_closes_counts_as_an_attempt() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let paths = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&paths);
    let served = Served::start(move |request| {
        let mut paths = record.lock().expect("no panic");
        paths.extend((request.path != "/prepared").then(|| request.path.clone()));
        let status = match (&*request.path, paths.len()) {
            ("/order", 2) => None,
            ("/order", 3) => Some(422),
            _ => Some(200),
        };
        async move { Some((status?, None, r#"{"prepared": []}"#.into())) }
    });
    let service = Service { served, requests: Arc::default() };
    service.register(&endpoint, TOKEN);
    for state in ["done", "compensated"] {
        saga_in(&endpoint, &order(&endpoint, &Value::Null), state);
    }
    assert_eq!(*paths.lock().expect("no panic"), ["/order", "/order", "/order", "/cancel"]);
}

#[test]
fn a_prepare_with_an_unknown_outcome_is_aborted_before_the_next_attempt() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let failed = AtomicBool::new(false);
    let service =
        Service::start(move |_| (if failed.swap(true, Ordering::Relaxed) { 200 } else { 502 }, "{}".into()));
    service.register(&endpoint, TOKEN);
    let request = json!({"branches": [{"participant": "shop", "work": [{}]}], "timeout-ms": 25_000});
    assert_eq!(run(&endpoint, &request).json()["decision"], "commit");
    service.header("/commit", "authorization");
    let requests = service.requests.lock().expect("no panic");
    let paths: Vec<_> = requests.iter().take(4).map(|request| &request.path).collect();
    assert_eq!(paths, ["/prepare", "/abort", "/prepare", "/commit"]);
}

#[test]
fn a_failed_prepare_is_not_repeated_before_its_abort_is_acknowledged() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let count = AtomicU64::new(0);
    let service = Service::start(move |_| match count.fetch_add(1, Ordering::Relaxed) {
        0..5 => (502, "{}".into()),
        _ => (500, IN_DOUBT.into()),
    });
    service.register(&endpoint, TOKEN);
    let request = json!({"branches": [{"participant": "shop", "work": [{}]}], "timeout-ms": 25_000});
    for _ in 0..2 {
        assert_eq!(run(&endpoint, &request).json()["code"], "failed");
    }
    let requests = service.requests.lock().expect("no panic");
    assert_eq!(requests.iter().filter(|request| request.path == "/prepare").count(), 1);
}

#[test]
fn a_reservation_that_cannot_be_aborted_is_listed() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let prepared = Arc::new(Mutex::new(Vec::new()));
    let served = Served::start(move |request| {
        let mut prepared = prepared.lock().expect("no panic");
        if request.path == "/prepare" {
            let key = request.headers["idempotency-key"].to_str().expect("text");
            prepared.push(key.trim_end_matches("/prepare").to_owned());
        }
        let answer = match &*request.path {
            "/prepared" => (200, None, json!({"prepared": *prepared}).to_string()),
            _ => (500, None, IN_DOUBT.into()),
        };
        async move { Some(answer) }
    });
    let service = Service { served, requests: Arc::default() };
    service.register(&endpoint, TOKEN);
    let request = json!({"branches": [{"participant": "shop", "work": [{}]}], "timeout-ms": 25_000});
    assert_eq!(run(&endpoint, &request).json()["code"], "failed");
    until("it is listed", || {
        let listed = surely(&endpoint, "GET", "/v1/transactions", &Value::Null).json();
        (listed["transactions"][0]["state"] == "prepared").then_some(())
    });
}

#[test]
fn the_read_of_an_order_waits_for_its_transaction() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let (arrived, arrival) = std::sync::mpsc::channel();
    let served = Served::start(move |request| {
        let is_prepare = request.path == "/prepare" && arrived.send(()).is_ok();
        async move {
            tokio::time::sleep(Duration::from_millis(if is_prepare { 500 } else { 0 })).await;
            Some((200, None, r#"{"prepared": []}"#.into()))
        }
    });
    let service = Service { served, requests: Arc::default() };
    service.register(&endpoint, TOKEN);
    let branches = json!([{"participant": "shop", "work": [{}]}]);
    let request = json!({"branches": branches, "order": {"id": "17"}, "timeout-ms": 25_000});
    std::thread::scope(|scope| {
        scope.spawn(|| run(&endpoint, &request));
        arrival.recv().expect("a prepare");
        let order = surely(&endpoint, "GET", "/v1/orders/17", &Value::Null).json();
        assert_eq!(order["transaction"]["decision"], "commit", "{order}");
    });
}

/// Commits a transaction at a service that never acknowledges it.
fn unacknowledged_commit(endpoint: &str) -> Service {
    let service = Service::start(|request| (if request.path == "/commit" { 500 } else { 200 }, "{}".into()));
    service.register(endpoint, TOKEN);
    let request = json!({"branches": [{"participant": "shop", "work": [{}]}], "timeout-ms": 25_000});
    assert_eq!(run(endpoint, &request).json()["decision"], "commit");
    service
}

#[test]
fn an_unacknowledged_commit_is_listed_with_its_age() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let _service = unacknowledged_commit(&endpoint);
    until("an age", || {
        let listed = surely(&endpoint, "GET", "/v1/transactions", &Value::Null).json();
        listed["transactions"][0]["age-ms"].as_u64().filter(|age| *age > 0)
    });
}

#[test]
fn a_service_with_an_unacknowledged_commit_moves_only_with_two_phase() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let _old = unacknowledged_commit(&endpoint);
    let new = Service::start(|_| (200, "{}".into()));
    let form = json!({"kind": "http", "url": new.served.url});
    let refused = surely(&endpoint, "PUT", "/v1/participants/shop", &form);
    assert!(refused.json().to_string().contains("keep `two-phase`"), "{refused:?}");
    new.register(&endpoint, TOKEN);
    assert_eq!(new.header("/commit", "authorization"), TOKEN);
}

#[test]
fn a_planned_stop_moves_a_slow_transaction_to_the_next_leader() {
    let (mut cluster, endpoints) = cluster();
    let prepares = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&prepares);
    let served = Served::start(move |request| {
        let hangs = request.path == "/prepare" && count.fetch_add(1, Ordering::Relaxed) == 0;
        async move {
            if hangs {
                std::future::pending::<()>().await;
            }
            Some((200, None, r#"{"prepared": []}"#.into()))
        }
    });
    let service = Service { served, requests: Arc::default() };
    service.register(&endpoints[0], TOKEN);
    let leader = cluster.leader();
    let request = json!({"branches": [{"participant": "shop", "work": [{}]}], "timeout-ms": 25_000});
    std::thread::scope(|scope| {
        let client = scope.spawn(|| run(&endpoints[(leader + 1) % 3], &request).json());
        until("the first prepare", || (prepares.load(Ordering::Relaxed) > 0).then_some(()));
        let server = cluster.servers[leader].take().expect("it runs");
        server.stop_handle().stop_after_transfer();
        let ended = client.join().expect("no panic");
        assert_eq!(ended["decision"], "commit", "{ended}");
    });
}

/// Acquires a lock. Returns its sequencer, and a function that releases it.
fn hold(endpoint: &str) -> (String, impl Fn()) {
    let held = surely(endpoint, "POST", "/v1/locks/shop/claims", &json!({"ttl-ms": 3_600_000})).json();
    let [claim, sequencer] = ["claim", "sequencer"].map(|it| held[it].as_str().expect("a text").to_owned());
    let path = format!("/v1/locks/shop/claims/{claim}");
    (sequencer, move || assert!(surely(endpoint, "DELETE", &path, &Value::Null).status < 300))
}

#[test]
fn a_transaction_aborts_if_its_lock_is_lost_before_the_last_vote() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let is_open = Arc::new(AtomicBool::new(true));
    let gate = Arc::clone(&is_open);
    let service = Service::start(move |request| {
        until("it may vote", || (request.path != "/prepare" || gate.load(Ordering::Relaxed)).then_some(()));
        (200, "{}".into())
    });
    service.register(&endpoint, TOKEN);
    let (sequencer, release) = hold(&endpoint);
    let mut request = transfer("x", "y", 10);
    request["branches"][1] = json!({"participant": "shop", "work": [{"buy": "book"}]});
    request["timeout-ms"] = 60_000.into();
    let buy = |key| {
        let headers = [("synod-sequencer", sequencer.as_str()), ("idempotency-key", key)];
        ask(&endpoint, "POST", "/v1/transactions", &headers, &request.to_string())
    };
    assert_eq!(buy("first").json()["decision"], "commit");
    is_open.store(false, Ordering::Relaxed);
    std::thread::scope(|scope| {
        let late = scope.spawn(|| buy("second"));
        let branch = json!({"participant": "bank1", "work": [{"get": {"key": "x"}}]});
        let read = json!({"branches": [branch], "timeout-ms": 50});
        until("readers wait", || (run(&endpoint, &read).json()["code"] == "locked").then_some(()));
        release();
        is_open.store(true, Ordering::Relaxed);
        assert_eq!(late.join().expect("no panic").code(), "sequencer-stale");
    });
    service.header("/abort", "authorization");
    assert_eq!(buy("first").json()["decision"], "commit");
    assert_eq!(value(&endpoint, "bank1", "x"), "90");
}

#[test]
fn a_saga_that_loses_its_lock_is_compensated_unless_its_pivot_is_done() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let service = Service::start(|_| (200, "{}".into()));
    service.register(&endpoint, TOKEN);
    let ops = |key, by| json!({"ops": [add(key, by)]});
    let post = |path| json!({"post": {"path": path}});
    for (next, action, undo, is_pivot, state) in [
        ("bank2", ops("y", 10), ops("y", -10), false, "compensated"),
        ("shop", post("/order"), post("/cancel"), false, "compensated"),
        ("bank2", ops("y", 10), Value::Null, true, "done"),
    ] {
        let (sequencer, release) = hold(&endpoint);
        let plan = json!({"name": "order", "steps": [
            {"name": "look", "service": "shop", "action": post("/look"), "compensation": post("/leave")},
            {"name": "pay", "service": "bank1", "after": ["look"], "pivot": is_pivot,
             "action": ops("x", -10), "compensation": (!is_pivot).then(|| ops("x", 10))},
            {"name": "next", "service": next, "after": ["pay"], "waits-for-person": true,
             "action": action, "compensation": undo},
        ]});
        let begin =
            || ask(&endpoint, "POST", "/v1/sagas", &[("synod-sequencer", &sequencer)], &plan.to_string());
        let saga = begin().json()["saga"].take();
        until("it has paid", || (value(&endpoint, "bank1", "x") == "90").then_some(()));
        release();
        let resume = format!("/v1/sagas/{}/steps/next/resume", saga.as_str().expect("an id"));
        until("it resumes", || {
            (surely(&endpoint, "POST", &resume, &Value::Null).status == 200).then_some(())
        });
        assert_eq!(saga_in(&endpoint, &saga, state).to_string().contains("stale"), !is_pivot);
        assert_eq!(begin().code(), "sequencer-stale");
    }
    assert_eq!([value(&endpoint, "bank1", "x"), value(&endpoint, "bank2", "y")], ["90", "110"]);
    assert!(service.requests.lock().expect("no panic").iter().all(|request| request.path != "/order"));
}
