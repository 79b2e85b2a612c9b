//! The changes with which a client follows a prefix.

use super::client::Client;
use super::host::Host;
use super::keyspaces::{add, two_banks};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::Rng;

/// A client's copy of the prefix `k` in the keyspace `bank1`.
#[derive(Default)]
struct Mirror {
    keys: BTreeMap<String, Value>,
    query: String,
}

impl Mirror {
    fn request(&self, wait: &str) -> String {
        format!("GET /v1/keyspaces/bank1/changes?prefix=k&wait={wait}{}", self.query)
    }

    /// Returns the number of keys in the page, and true if it has begun a complete list.
    fn apply(&mut self, page: &Value) -> (usize, bool) {
        let entries = page["keys"].as_array().unwrap_or_else(|| panic!("{page}"));
        if page["reset"] == true {
            self.keys.clear();
        }
        for entry in entries {
            self.keys.insert(entry["key"].as_str().expect("text").to_owned(), entry["value"].clone());
        }
        self.keys.retain(|_, value| !value.is_null());
        self.query = format!("&after={}", page["next"].as_str().expect("text"));
        (entries.len(), page["reset"] == true)
    }

    fn fetch(&mut self, client: &Client) -> (usize, bool) {
        self.apply(&client.http(&self.request("0s"), "").json)
    }
}

fn run(client: &Client, work: impl IntoIterator<Item = Value>) {
    let branches = json!([{"participant": "bank1", "work": Value::from_iter(work)}]);
    assert_eq!(
        client.http("POST /v1/transactions", json!({"branches": branches})).text("decision"),
        "commit"
    );
}

fn put(number: u64, value: u64) -> Value {
    json!({"put": {"key": format!("k{number:04}"), "value": value.to_string()}})
}

#[test]
fn after_the_list_only_changed_keys_are_sent_and_all_pages_show_one_state() {
    let client = two_banks(Host::new(3)).at_next();
    let mut mirror = Mirror::default();
    run(&client, (0..1_500).map(|number| put(number, 0)));
    assert_eq!(mirror.fetch(&client), (1_000, true));
    run(&client, [json!({"delete": {"key": "k0000"}}), put(1_499, 1), add("x", 1)]);
    assert_eq!((mirror.fetch(&client), &mirror.keys["k1499"]), ((500, false), &json!("0")));
    assert_eq!((mirror.fetch(&client), mirror.keys.len()), ((2, false), 1_499));

    let began = client.now();
    let waiting = client.begin_http(&mirror.request("1m"), "");
    run(&client, [add("x", 1)]);
    client.pass(Duration::from_secs(1));
    run(&client, (1..1_500).map(|number| put(number, 2)));
    assert_eq!(mirror.apply(&waiting().json), (1_000, false));
    assert!(client.now().since(began) < Duration::from_secs(2));
    run(&client, [put(1_499, 3)]);
    assert_eq!(mirror.fetch(&client), (499, false));
    assert!(mirror.keys.values().all(|value| value == "2"));
    assert_eq!([mirror.fetch(&client), mirror.fetch(&client)], [(1, false), (0, false)]);
}

#[test]
fn the_list_begins_again_if_the_changes_have_expired_or_the_keyspace_is_another() {
    let client = two_banks(Host::with(1, |it| it.transactions.retention.versions = Duration::from_secs(1)));
    let mut mirror = Mirror::default();
    run(&client, [put(1, 1), put(2, 1)]);
    mirror.fetch(&client);
    run(&client, [json!({"delete": {"key": "k0001"}})]);
    client.pass(Duration::from_secs(10));
    assert_eq!(mirror.fetch(&client), (1, true));

    assert_eq!(client.status("DELETE /v1/keyspaces/bank1?force=true", ""), 200);
    client.create("bank1", "linearizable");
    assert_eq!(mirror.fetch(&client), (0, true));
}

#[test]
fn a_copy_is_a_snapshot_during_two_phase_commits() {
    let client = two_banks(Host::new(3));
    let mut rng = Rng::new(1);
    let mut mirror = Mirror::default();
    run(&client, (0..5).map(|number| put(number, 100)));
    mirror.fetch(&client);
    for _ in 0..20 {
        let [from, to] = [(); 2].map(|()| format!("k{:04}", rng.below(5)));
        let branches = json!([
            {"participant": "bank1", "work": [add(&from, -1), add(&to, 1)]},
            {"participant": "bank2", "work": [add("y", 1)]},
        ]);
        let waiting = client.at_next().begin_http(&mirror.request("100ms"), "");
        client.http("POST /v1/transactions", json!({"branches": branches, "route": "two-phase"}));
        mirror.apply(&waiting().json);
        assert!(mirror.keys.iter().all(|(key, value)| client.read("bank1", key) == *value), "{from} to {to}");
    }
}

#[test]
fn invalid_requests_are_refused() {
    let client = two_banks(Host::new(1));
    client.create("feed", "causal");
    for (target, code) in [
        ("feed/changes", "since"),
        ("bank1/changes?consistency=eventual", "since"),
        ("bank1/changes?after=AA", "after"),
        ("bank1/changes?prefix=%00", "key"),
    ] {
        assert_eq!(client.show(&format!("/v1/keyspaces/{target}")).error(), (400, code), "{target}");
    }
}
