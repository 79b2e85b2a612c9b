//! Clusters with several groups. Each group has one member here: `synod test groups` has nine processes.

mod data;
mod isolation;
mod recovery;

use crate::backup::{restored, save};
use crate::client::{Answer, ask};
use crate::common::joining::{add_group, give_secret, invitation, waiting_group};
use crate::common::*;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use synod_server::{Founders, restore_snapshot};

/// Sends a request until it has an answer that is not about a busy machine. All repetitions have one key.
fn send(endpoint: &str, method: &str, path: &str, body: &Value) -> Answer {
    static KEYS: AtomicU64 = AtomicU64::new(0);
    // The stored samples have the keys of another process.
    let key = format!("{endpoint}/{}", KEYS.fetch_add(1, Ordering::Relaxed));
    until(path, || {
        Some(ask(endpoint, method, path, &[("idempotency-key", &key)], &body.to_string()))
            .filter(|it| it.status < 500)
    })
}

fn succeed(endpoint: &str, method: &str, path: &str, body: &Value) -> Value {
    let answer = send(endpoint, method, path, body);
    assert!(answer.status < 300, "{path}: {answer:?}");
    answer.json()
}

pub(crate) fn commit(endpoint: &str, work: &Value) -> Value {
    let body = json!({"branches": [{"participant": "bank", "work": work}]});
    let ended = until("it is decided", || {
        Some(succeed(endpoint, "POST", "/v1/transactions", &body)).filter(|it| it["retry"] != true)
    });
    assert_eq!(ended["decision"], "commit", "{ended}");
    ended
}

pub(crate) fn transfer() -> Value {
    json!([{"add": {"key": "a", "by": -1}}, {"add": {"key": "z", "by": 1}}])
}

pub(crate) fn balances(endpoint: &str) -> [i64; 2] {
    let read = commit(endpoint, &json!([{"get": {"key": "a"}}, {"get": {"key": "z"}}]));
    [0, 1].map(|at| read["answers"]["bank"][at].as_str().expect("a value").parse().expect("a number"))
}

/// Writes values of 64 KiB, half of them on each side of `m`.
fn fill(endpoint: &str, count: usize) {
    for number in 0..count {
        let key = format!("{}{number:03}", ["b", "y"][number % 2]);
        commit(endpoint, &json!([{"put": {"key": key, "value": "v".repeat(64 << 10)}}]));
    }
}

/// Lists all keys in small pages.
fn keys(endpoint: &str) -> Vec<Value> {
    let mut keys = Vec::new();
    let mut query = String::new();
    loop {
        let page = succeed(endpoint, "GET", &format!("/v1/keyspaces/bank/keys?limit=7{query}"), &Value::Null);
        keys.extend(page["keys"].as_array().expect("keys").iter().map(|pair| pair["key"].clone()));
        let Some(next) = page["next"].as_str() else { return keys };
        query = format!("&after={next}");
    }
}

fn invite(first: &str, new: &str) -> Answer {
    send(first, "POST", "/v1/groups", &invitation(new))
}

fn layout(first: &str) -> Value {
    succeed(first, "GET", "/v1/groups", &Value::Null)
}

/// Starts separate clusters. The first has the accounts `a` and `z`, and the others wait to be added.
fn start<const N: usize>() -> ([Cluster; N], [String; N]) {
    start_with(|_| ())
}

fn start_with<const N: usize>(change: fn(&mut synod_server::Config)) -> ([Cluster; N], [String; N]) {
    let clusters: [Cluster; N] = std::array::from_fn(|place| {
        Cluster::with(1, |config| {
            config.request_timeout = Duration::from_secs(3);
            if place > 0 {
                give_secret(config);
            }
            change(config);
        })
    });
    let endpoints = clusters.each_ref().map(|cluster| cluster.endpoint(cluster.leader()));
    succeed(&endpoints[0], "PUT", "/v1/keyspaces/bank", &json!({"model": "linearizable"}));
    commit(&endpoints[0], &["a", "z"].map(|key| json!({"put": {"key": key, "value": "0"}})).into());
    (clusters, endpoints)
}

/// Starts groups without a balancer. The second has the keys from `m` on.
fn divided<const N: usize>() -> ([Cluster; N], [String; N]) {
    divided_with(|_| ())
}

pub(crate) fn divided_with<const N: usize>(
    change: fn(&mut synod_server::Config),
) -> ([Cluster; N], [String; N]) {
    let (clusters, endpoints) = start_with(change);
    let first = &endpoints[0];
    endpoints[1..].iter().for_each(|new| add_group(first, &[], new));
    succeed(first, "PUT", "/v1/balancer", &json!({"on": false}));
    succeed(first, "POST", "/v1/ranges", &json!({"action": "split", "keyspace": "bank", "key": "m"}));
    move_range(first, "m", 2);
    (clusters, endpoints)
}

fn move_range(first: &str, key: &str, to: u64) {
    let form = json!({"action": "move", "keyspace": "bank", "key": key, "to": to});
    until("the range has moved", || {
        // On a busy machine, a move may also end because it is cancelled.
        let layout = succeed(first, "POST", "/v1/ranges", &form);
        let mut ranges = layout["ranges"].as_array().expect("ranges").iter();
        let range = ranges.rfind(|it| it["keyspace"] == "bank" && it["start"].as_str() <= Some(key))?;
        (layout["moving"].is_null() && range["group"] == to).then_some(())
    });
}

/// Runs transfers during some work. Returns their number.
fn under_load(endpoint: &str, work: impl FnOnce() + Send) -> i64 {
    let has_begun = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let work = scope.spawn(|| {
            until("the load has begun", || has_begun.load(Ordering::Relaxed).then_some(()));
            work();
        });
        let mut transfers = 0;
        while !work.is_finished() {
            commit(endpoint, &transfer());
            transfers += 1;
            assert_eq!(balances(endpoint), [-transfers, transfers]);
            has_begun.store(true, Ordering::Relaxed);
            // The pause leaves CPU time for the other tests.
            std::thread::sleep(Duration::from_millis(100));
        }
        transfers
    })
}

#[test]
fn a_cluster_grows_to_three_groups_and_shrinks_again_under_load() {
    let (mut clusters, [first, second, third]) = start();
    fill(&first, 24);
    let before = keys(&first);
    let groups = || layout(&first)["groups"].as_array().expect("groups").clone();
    let transfers = under_load(&first, || {
        for new in [&second, &third] {
            add_group(&first, &[], new);
        }
        succeed(&first, "POST", "/v1/ranges", &json!({"action": "split", "keyspace": "bank", "key": "m"}));
        move_range(&first, "a", 2);
        move_range(&first, "m", 3);
        for group in [2, 3] {
            succeed(&first, "DELETE", &format!("/v1/groups/{group}"), &Value::Null);
        }
        until("the groups are removed", || (groups().len() == 1).then_some(()));
    });
    clusters[1..].iter_mut().for_each(|cluster| cluster.down(0));
    assert_eq!((keys(&first), balances(&first)), (before, [-transfers, transfers]));
}

#[test]
fn a_backup_has_all_groups_at_one_version() {
    let (clusters, [first, second]) = divided();
    fill(&second, 10);
    commit(&second, &json!([{"delete": {"key": "b000"}}]));
    let file = clusters[0].directory.path().join("backup");
    let before = keys(&second);
    let transfers = under_load(&second, || {
        // The first group takes no part in this write.
        commit(&second, &json!([{"put": {"key": "zz", "value": ""}}]));
        save(&first, &file);
    });
    let (cluster, left) = restored("raft", &file);
    let new = cluster.endpoint(cluster.leader());
    let [a, z] = balances(&new);
    assert!(a + z == 0 && (1..=transfers).contains(&z) && left.is_empty(), "{a}, {z}, {left:?}");
    assert_eq!((before.len(), keys(&new)), (11, [before, vec![json!("zz")]].concat()));
    assert_eq!(commit(&new, &transfer())["route"], "one-entry");
    assert_eq!(invite(&new, &second).status, 409, "an old group must not bring its data");
}

#[test]
fn a_lost_group_affects_only_its_ranges_and_is_named() {
    let (mut clusters, [first, second, third]) = divided();
    move_range(&first, "a", 3);
    // Both know the layout after this.
    assert_eq!(commit(&second, &transfer())["route"], "two-phase");
    clusters[0].down(0);
    commit(&second, &transfer());
    assert_eq!(balances(&third), [-2, 2]);

    clusters[1].down(0);
    commit(&third, &json!([{"add": {"key": "a", "by": 0}}]));
    for work in [transfer(), json!([{"get": {"key": "z"}}]), json!([{"add": {"key": "z", "by": 0}}])] {
        let body =
            json!({"branches": [{"participant": "bank", "work": work}], "timeout-ms": 300}).to_string();
        until("the group is named", || {
            ask(&third, "POST", "/v1/transactions", &[], &body).text.contains("group 2").then_some(())
        });
    }
    clusters[1].up(0);
    assert_eq!(balances(&third), [-2, 2]);
}

#[test]
fn writes_in_all_groups_depend_on_a_sequencer_and_let_a_backup_begin() {
    let (clusters, [first, second]) = divided();
    let held = succeed(&first, "POST", "/v1/locks/bank/claims", &json!({"ttl-ms": 3_600_000}));
    let [claim, sequencer] = ["claim", "sequencer"].map(|field| held[field].as_str().expect("a text"));
    let write = |keys: &str, value: &str| {
        let work: Value = keys.chars().map(|key| json!({"put": {"key": key, "value": value}})).collect();
        let body = json!({"branches": [{"participant": "bank", "work": work}]}).to_string();
        until("it is decided", || {
            Some(ask(&second, "POST", "/v1/transactions", &[("synod-sequencer", sequencer)], &body))
                .filter(|it| it.status < 500 && it.json()["retry"] != true)
        })
    };
    let all = ["a", "z", "by", "cx"];
    let file = clusters[0].directory.path().join("backup");
    let commits = |keys| assert_eq!(write(keys, "1").json()["decision"], "commit");
    all.into_iter().for_each(commits);
    std::thread::scope(|scope| {
        let backup = scope.spawn(|| save(&first, &file));
        let load = |keys| std::iter::repeat(keys).take_while(|_| !backup.is_finished()).for_each(commits);
        std::thread::scope(|scope| all.into_iter().for_each(|keys| _ = scope.spawn(move || load(keys))));
    });
    succeed(&first, "DELETE", &format!("/v1/locks/bank/claims/{claim}"), &Value::Null);
    for keys in ["a", "z", "az"] {
        assert_eq!(write(keys, "2").code(), "sequencer-stale", "{keys}");
    }
    assert_eq!(balances(&second), [1, 1]);
}

#[test]
fn a_member_with_a_wrong_clock_refuses_work() {
    let (_clusters, [first, second, _]) = divided();
    let version = |endpoint| {
        commit(endpoint, &transfer())["version"]
            .as_str()
            .expect("it has one")
            .parse::<u64>()
            .expect("a number")
    };
    let before = version(&second);
    let read = || ask(&second, "GET", "/v1/keyspaces/bank/keys/z", &[], "");
    assert_eq!(post_fault(&second, r#"{"clock-ahead-ms": 3600000}"#).0, 200);
    until("it refuses", || (read().code() == "wrong-clock").then_some(()));
    until("it is listed", || (layout(&first)["groups"][1]["problem"] == "wrong-clock").then_some(()));
    for (endpoint, line) in [
        (&second, "synod_clock_wrong 1"),
        (&second, "synod_clock_offset_seconds 3"),
        (&second, r#"synod_group_info{group="2"} 1"#),
        (&first, "synod_clock_wrong 0"),
        (&first, "synod_moves_completed_total 1"),
        (&first, r#"synod_group_up{group="3"} 1"#),
        (&first, r#"synod_group_ranges{group="2"} 1"#),
    ] {
        let is_shown = || ask(endpoint, "GET", "/metrics", &[], "").text.contains(&format!("\n{line}"));
        until(line, || is_shown().then_some(()));
    }
    post_fault(&second, r#"{"clock-ahead-ms": 0}"#);
    assert!(version(&second) - before < 1_800_000_000, "the versions have followed the wrong clock");
}

#[test]
fn requests_that_would_hide_or_lose_data_are_refused() {
    let (_clusters, [first, second]) = divided();
    let (_other, [used]) = start();
    for (answer, words) in [
        (invite(&first, &used), "empty directories"),
        (invite(&first, &first), "first group"),
        (invite(&used, &second), "not from this member's cluster"),
        (send(&used, "POST", "/v1/groups", &json!({"members": ["http://127.0.0.1:1"]})), "clock-error-max"),
        (send(&second, "DELETE", "/v1/keyspaces/bank", &Value::Null), "contains keys"),
        (send(&second, "DELETE", "/v1/groups/1", &Value::Null), "cannot be removed"),
        (
            send(&first, "POST", "/v1/ranges", &json!({"action": "merge", "keyspace": "bank", "key": "m"})),
            "move one",
        ),
        (send(&second, "GET", "/v1/keyspaces/bank/keys/z?at=9000000000000000", &Value::Null), "too-old"),
    ] {
        assert!(answer.status >= 400 && answer.text.contains(words), "{words}: {answer:?}");
    }

    move_range(&first, "m", 1);
    succeed(&second, "DELETE", "/v1/keyspaces/bank?force=true", &Value::Null);
}

#[test]
fn a_restored_cluster_that_has_only_a_lock_does_not_join() {
    let (_clusters, [first]) = start();
    let (old, endpoints) = Cluster::start(1).with_endpoints();
    succeed(&endpoints[0], "POST", "/v1/locks/backup/claims", &json!({}));
    let file = old.directory.path().join("backup");
    save(&endpoints[0], &file);
    let (_new, new) = waiting_group(|config| {
        let founder = Founders::One(&config.members[0]);
        let name = Some("synod.additional-group");
        restore_snapshot(&file, &config.data_dir, founder, name, None).expect("restored");
    });
    until("it refuses", || invite(&first, &new).text.contains("have keys or users").then_some(()));
}
