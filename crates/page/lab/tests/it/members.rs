//! The proxy to the members of a live cluster, and the histories of its keyspaces.

use crate::support::{Served, with_puppet};
use serde_json::{Value, json};
use std::time::Instant;

#[test]
fn the_proxy_serves_only_its_own_page_and_connects_only_to_members() {
    let (_puppet, lab) = with_puppet();
    assert_eq!(lab.get("/api/live/members/127.0.0.1:1/status").status, 404);
    let foreign = [("Origin", "http://other.example")];
    assert_eq!(lab.request("POST", "/api/live/members/n1/v3/kv/put", &foreign, "{}").status, 403);
    assert_eq!([lab.get("/ui/").status, Served::start().get("/ui/").status], [200, 404]);
}

#[test]
fn the_history_of_a_keyspace_is_checked_against_its_model() {
    let (puppet, lab) = with_puppet();
    let judged = |query: &str| lab.get(&format!("/api/history/live?keyspace=feed{query}")).json();
    assert_eq!(judged("")["none"], true, "nobody has asked it anything");
    let op = |t: u64, node: &str, more: Value| {
        let mut event = json!({"t": t, "k": "op", "c": format!("at {node}"), "node": node, "o": 1});
        for (name, value) in more.as_object().expect("an object") {
            event[name] = value.clone();
        }
        puppet.say(event);
    };
    let begins = |f: &str, level: &str| {
        json!({"phase": "invoke", "f": f, "key": "x", "value": "1", "kind": "register", "space": "feed", "id": 3,
            "model": "linearizable", "level": level})
    };
    op(10, "n1", begins("put", "linearizable"));
    op(20, "n1", json!({"phase": "ok"}));
    op(30, "n3", begins("get", "eventual"));
    op(40, "n3", json!({"phase": "ok", "value": null}));
    let start = Instant::now();
    let view = loop {
        let view = judged("");
        if view["operations"].as_array().is_some_and(|all| all.len() == 2 && all[1]["end"] == 40) {
            break view;
        }
        assert!(start.elapsed() < synod_testkit::browser::TIMEOUT, "{view}");
    };
    let of = |view: &Value, model: &str| {
        let models = view["judgement"]["models"].as_array().expect("models");
        models.iter().find(|found| found["model"] == model).expect("the model")["verdict"].clone()
    };
    assert_eq!((of(&view, "linearizable"), of(&view, "sequential")), (json!("no"), json!("yes")));
    let keyspace = &view["keyspace"];
    assert_eq!((&keyspace["verdict"], &keyspace["weaker"]), (&json!("yes"), &json!(1)), "it asked for less");
    assert_eq!(judged(&format!("&seen={}", keyspace["version"]))["same"], true);
    let listed = lab.get("/api/history/live/keyspaces").json();
    assert_eq!(
        listed["keyspaces"][0],
        json!({"name": "feed", "model": "linearizable", "operations": 2, "blind": false})
    );
    assert_eq!(Served::start().get("/api/history/live?keyspace=feed").status, 404, "no live cluster");
}
