//! Values of locks, and requests that wait for them.

use super::client::Client;
use super::host::Host;
use serde_json::{Value, json};
use std::time::Duration;

const CLAIM: &str = "POST /v1/locks/boss/claims";

fn candidate(value: &str) -> Value {
    json!({"value": value, "queue": true, "ttl-ms": 3_600_000})
}

/// Returns the request that waits for the next change of the lock.
fn next_change(client: &Client) -> String {
    format!("GET /v1/locks/boss?since={}&wait=1m", client.show("/v1/locks/boss").text("version"))
}

#[test]
fn a_new_holder_wakes_readers_and_its_own_renewal_at_once() {
    let leader = Client::of(Host::new(3)).at_leader();
    let follower = leader.at_next();
    let [first, second] = ["ann", "bob"].map(|name| leader.http(CLAIM, candidate(name)));
    let reader = follower.begin_http(&next_change(&follower), "");
    let renewal = follower.begin_http(&format!("{CLAIM}/{}/renew?wait-ms=30000", second.text("claim")), "");
    leader.http(CLAIM, candidate("a longer queue is no change"));
    leader.pass(Duration::from_secs(5));

    let released = leader.now();
    leader.http(&format!("DELETE /v1/locks/boss/claims/{}", first.text("claim")), "");
    assert_eq!(reader().json["holders"][0]["value"], "bob");
    assert_eq!(renewal().text("state"), "held");
    assert!(leader.now().since(released) < Duration::from_secs(1));
}

#[test]
fn a_reader_sees_the_failure_of_a_holder_and_the_end_of_its_lock_delay() {
    let client = Client::of(Host::new(1));
    let began = client.now();
    client.http(CLAIM, json!({"value": "ann", "ttl-ms": 2_000, "lock-delay-ms": 2_000}));
    for state in ["lock-delay", "free"] {
        let lock = client.http(&next_change(&client), "");
        assert_eq!((lock.text("state"), &lock.json["holders"]), (state, &json!([])));
    }
    assert!(client.now().since(began) < Duration::from_secs(10));
}

#[test]
fn a_member_that_is_cut_off_does_not_keep_its_readers_waiting() {
    let leader = Client::of(Host::new(3)).at_leader();
    let follower = leader.at_next();
    let reader = follower.begin_http(&next_change(&follower), "");
    leader.pass(Duration::from_secs(1));

    let began = leader.now();
    follower.isolate();
    reader();
    assert!(leader.now().since(began) < Duration::from_secs(10));
}

#[test]
fn a_value_has_at_most_four_kibibytes_and_large_ones_shorten_a_list() {
    let client = Client::of(Host::new(1));
    assert_eq!(client.http(CLAIM, candidate(&"x".repeat(4_097))).error(), (413, "too-large"));

    let form = json!({"value": "x".repeat(4_096), "mode": "shared", "ttl-ms": 3_600_000});
    for _ in 0..256 {
        assert_eq!(client.status(CLAIM, &form), 201);
    }
    client.http("POST /v1/locks/other/claims", &form);
    assert_eq!(client.show("/v1/locks").text("next"), "boss");
}
