//! Events about clients' operations on keyspaces, and about the messages between causal members.

use super::{cluster, create, surely};
use crate::common::*;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

/// Collects all events of some members from now on. Each thread ends with its connection.
#[derive(Clone, Default)]
struct Watcher {
    events: Arc<Mutex<Vec<Value>>>,
}

impl Watcher {
    fn watch(&self, endpoint: &str) {
        let mut told = crate::client::events(endpoint);
        let begun = told.next().expect("a first event").to_string();
        assert!(begun.contains("watching"), "{begun}");
        let events = Arc::clone(&self.events);
        std::thread::spawn(move || told.for_each(|event| events.lock().expect("no panic").push(event)));
    }

    fn all(&self, kind: &str) -> Vec<Value> {
        let events = self.events.lock().expect("no panic");
        events.iter().filter(|event| event["k"] == kind).cloned().collect()
    }

    /// Waits for this many operations at a member. Returns the events of their start and end.
    fn operations(&self, node: &str, count: usize) -> Vec<(Value, Value)> {
        until("the operations", || {
            let all = self.all("op");
            let of = |phase: bool| {
                move |event: &&Value| event["node"] == node && (event["phase"] == "invoke") == phase
            };
            let ends: Vec<&Value> = all.iter().filter(of(false)).collect();
            let both = all.iter().filter(of(true)).filter_map(|begun| {
                let end = ends.iter().find(|end| end["o"] == begun["o"])?;
                Some((begun.clone(), (*end).clone()))
            });
            let both: Vec<(Value, Value)> = both.collect();
            (both.len() >= count).then_some(both)
        })
    }
}

#[test]
fn operations_and_results_are_events_without_session_tokens() {
    let (cluster, endpoints) = Cluster::steady(3).with_endpoints();
    create(&endpoints[0], "feed", "causal");
    create(&endpoints[0], "accounts", "linearizable");
    // Once all members serve both keyspaces, no request is refused and repeated.
    for path in ["feed", "accounts"] {
        for endpoint in &endpoints {
            surely(endpoint, "GET", &format!("/v1/keyspaces/{path}/keys/x"), &[], "");
        }
    }
    let watcher = Watcher::default();
    endpoints.iter().for_each(|endpoint| watcher.watch(endpoint));
    let leader = cluster.leader();
    let key = "/v1/keyspaces/feed/keys/x";
    let put = surely(&endpoints[0], "PUT", key, &[], r#"{"value":"1"}"#);
    let token = put.session();
    surely(&endpoints[0], "GET", key, &[("synod-session", &token)], "");
    surely(&endpoints[0], "PUT", "/v1/keyspaces/feed/keys/n", &[], r#"{"kind":"counter","add":2}"#);
    surely(&endpoints[0], "GET", &format!("{key}?consistency=linearizable"), &[], "");
    let seen = watcher.operations("n1", 3);
    assert_eq!(seen.len(), 3, "what is no request of a keyspace is none of its operations: {seen:?}");
    let [(put, written), (get, read), (add, _)] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!((&put["f"], &put["key"], &put["value"]), (&json!("put"), &json!("x"), &json!("1")));
    assert_eq!(
        (&put["space"], &put["model"], &put["session"]),
        (&json!("feed"), &json!("causal"), &json!(null))
    );
    assert_eq!(
        (&get["f"], &get["session"]),
        (&json!("get"), &written["session"]),
        "the same session goes on"
    );
    assert_eq!((&read["phase"], &read["value"]), (&json!("ok"), &json!("1")));
    assert!(put["t"].as_u64() <= written["t"].as_u64() && written["t"].as_u64() <= get["t"].as_u64());
    assert_eq!((&add["kind"], &add["f"], &add["value"]), (&json!("counter"), &json!("add"), &json!(2)));
    let told = watcher.events.lock().expect("no panic").iter().map(Value::to_string).collect::<String>();
    assert!(!told.contains(&token), "a token opens a session for whoever has it");
    // The leader reports a write on the log, whichever member received the request. A write whose condition
    // fails has no effect.
    let key = "/v1/keyspaces/accounts/keys/a";
    let near = format!("n{}", leader + 1);
    let far = &endpoints[(leader + 1) % 3];
    let before = watcher.operations(&near, 0).len();
    surely(far, "PUT", key, &[], r#"{"value":"1"}"#);
    surely(far, "PUT", key, &[], r#"{"value":"2","if":{"value":"0"}}"#);
    let seen = watcher.operations(&near, before + 2);
    let (refused, ended) = seen.last().expect("two");
    assert_eq!((&refused["if"], &ended["phase"]), (&json!("0"), &json!("fail")));
    assert_eq!(ended["error"], "precondition");
    assert_eq!(
        watcher
            .operations(&format!("n{}", (leader + 1) % 3 + 1), 0)
            .iter()
            .filter(|(one, _)| one["space"] == "accounts")
            .count(),
        0
    );
    // Writes of a transaction are not reported as operations. A `hole` event reports this gap.
    let work = r#"{"branches":[{"participant":"accounts","work":[{"put":{"key":"a","value":"9"}}]}]}"#;
    surely(far, "POST", "/v1/transactions", &[], work);
    until("the hole", || watcher.all("hole").first().map(|hole| assert_eq!(hole["text"], "transactions")));
}

#[test]
fn messages_of_causal_keyspaces_are_events_at_sender_and_receiver() {
    let (cluster, endpoints) = cluster();
    create(&endpoints[0], "feed", "causal");
    let watcher = Watcher::default();
    endpoints.iter().for_each(|endpoint| watcher.watch(endpoint));
    for value in 0..40 {
        surely(
            &endpoints[0],
            "PUT",
            "/v1/keyspaces/feed/keys/x",
            &[],
            &json!({"value": value.to_string()}).to_string(),
        );
    }
    let pair = until("an update that was sent and received", || {
        let received = watcher.all("recv");
        watcher.all("send").into_iter().find(|sent| {
            sent["name"] == "Updates"
                && sent["m"].is_string()
                && received.iter().any(|event| event["m"] == sent["m"])
        })
    });
    assert!(pair["detail"].as_str().expect("words").starts_with("feed: "), "{pair}");
    assert_eq!(pair["lost"], json!(null));
    // The two members number their messages separately, but no event confuses one message with another:
    // sender and receiver match.
    let sends = watcher.all("send");
    for received in watcher.all("recv") {
        let of: Vec<&Value> = sends.iter().filter(|sent| sent["m"] == received["m"]).collect();
        assert!(
            of.iter().all(|sent| sent["to"] == received["to"] && sent["from"] == received["from"]),
            "{received} {of:?}"
        );
    }
    let updates: Vec<u64> = watcher
        .all("send")
        .iter()
        .filter(|sent| sent["name"] == "Updates" && sent["from"] == "n1" && sent["to"] == "n2")
        .filter_map(|sent| sent["t"].as_u64())
        .collect();
    assert!(updates.windows(2).all(|two| two[1] - two[0] >= 49_000_000), "a sample: {updates:?}");
    // During a partition the messages are reported as lost.
    let (code, text) = post_fault(&cluster.endpoint(2), r#"{"block":["n1","n2"]}"#);
    assert_eq!(code, 200, "{text}");
    until("one that is lost", || {
        let lost =
            |event: &Value| event["name"] == "Digest" && event["from"] == "n3" && event["lost"].is_string();
        watcher.all("send").iter().any(lost).then_some(())
    });
}
