//! Work on one log: its single entry, snapshots, and read-modify-write.

use super::*;
use crate::client::page;

fn at_bank1(work: Value) -> Value {
    json!({"branches": [{"participant": "bank1", "work": work}]})
}

#[test]
fn a_transfer_between_keyspaces_is_one_log_entry_and_a_read_is_none() {
    let (_cluster, endpoint) = two_banks(|_| {});
    let applied = || -> u64 {
        let (_, text) = page(&endpoint, "/metrics").expect("metrics");
        let line = text.lines().find_map(|line| line.strip_prefix("synod_applied_index "));
        line.and_then(|index| index.parse().ok()).expect("the applied index")
    };
    let read = at_bank1(json!([{"get": {"key": "x"}}]));
    for (request, route, entries) in [(transfer("x", "y", 0), "one-entry", 1), (read, "snapshot", 0)] {
        // The cluster writes entries of its own, such as comparisons of the state.
        let least = (0..5).map(|number| {
            let before = applied();
            let key = format!("{route}{number}");
            let answer = ask(
                &endpoint,
                "POST",
                "/v1/transactions",
                &[("idempotency-key", &key)],
                &request.to_string(),
            );
            assert_eq!(
                (&answer.json()["decision"], &answer.json()["route"]),
                (&json!("commit"), &json!(route))
            );
            applied() - before
        });
        assert_eq!(least.min(), Some(entries), "{route}");
    }
}

#[test]
fn all_pages_of_a_list_and_other_keyspaces_are_read_at_one_version() {
    let (_cluster, endpoint) = two_banks(|_| {});
    bank(&endpoint, "bank1", &["w"]);
    let get = |path: String| surely(&endpoint, "GET", &path, &Value::Null).json();
    let first = get("/v1/keyspaces/bank1/keys?limit=1".into());
    run(&endpoint, &transfer("x", "y", 30));
    let next = first["next"].as_str().expect("a page");
    let version = first["version"].as_str().expect("text");
    let second = get(format!("/v1/keyspaces/bank1/keys?limit=1&after={next}"));
    assert_eq!(
        (&second["keys"][0]["key"], &second["keys"][0]["value"]),
        (&json!("x"), &json!("100")),
        "{second}"
    );
    assert_eq!(get(format!("/v1/keyspaces/bank2/keys/y?at={version}"))["value"], "100");
    let mut scan = at_bank1(json!([{"scan": {"prefix": "x"}}]));
    assert_eq!(
        run(&endpoint, &scan).json()["answers"]["bank1"][0]["keys"],
        json!([{"key": "x", "value": "70"}])
    );
    scan["at"] = version.into();
    assert_eq!(
        run(&endpoint, &scan).json()["answers"]["bank1"][0]["keys"],
        json!([{"key": "x", "value": "100"}])
    );
}

#[test]
fn of_two_writes_that_depend_on_the_same_read_one_aborts_and_may_be_retried() {
    let (_cluster, endpoint) = two_banks(|_| {});
    for route in ["auto", "two-phase"] {
        let since =
            run(&endpoint, &at_bank1(json!([{"scan": {"prefix": "shift/"}}]))).json()["version"].take();
        let [first, second] = ["ann", "bob"].map(|name| {
            let put = json!({"put": {"key": format!("shift/{name}"), "value": route}});
            let mut request = at_bank1(json!([{"unchanged": {"prefix": "shift/", "since": since}}, put]));
            request["route"] = route.into();
            run(&endpoint, &request).json()
        });
        assert_eq!(first["decision"], "commit", "{first}");
        assert_eq!((&second["code"], &second["retry"]), (&json!("changed"), &json!(true)), "{second}");
    }
}

#[test]
fn an_eventual_read_has_no_version() {
    let (_cluster, endpoint) = two_banks(|_| {});
    for path in ["keys/x?consistency=eventual", "keys?consistency=eventual"] {
        let get =
            |more: &str| surely(&endpoint, "GET", &format!("/v1/keyspaces/bank1/{path}{more}"), &Value::Null);
        assert_eq!((get("").status, get("").json()["version"].take()), (200, Value::Null));
        assert_eq!(get("&at=1").status, 400);
    }
}
