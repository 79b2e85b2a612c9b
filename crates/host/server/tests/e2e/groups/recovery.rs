//! The recovery of one group, and the backup of the others.

use super::isolation::SlowShop;
use super::*;
use std::path::{Path, PathBuf};
use synod_etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use synod_keyspaces::GroupId;
use synod_server::{Omitted, recover_without, verify_snapshot};

/// Stops a group, and returns its recovered directory. All that the old one does later is lost history.
fn recovered(cluster: &mut Cluster, name: &str, omitted: &Omitted) -> PathBuf {
    stop(cluster);
    let to = cluster.directory.path().join(name);
    let done = recover_without(&cluster.configs[0].data_dir, &to, None, omitted, |it| it.is_one_of_groups);
    assert!(done.expect("it is intact"));
    to
}

fn stop(cluster: &mut Cluster) {
    if cluster.servers[0].is_some() {
        cluster.down(0);
    }
}

fn restart_with(cluster: &mut Cluster, directory: &Path) {
    stop(cluster);
    cluster.configs[0].data_dir = directory.to_owned();
    cluster.up(0);
}

fn recovery_until(endpoint: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    until("the recovery has got that far", || {
        Some(succeed(endpoint, "GET", "/v1/recovery", &Value::Null)).filter(&is_reached)
    })
}

fn assert_refuses_clients(endpoint: &str) {
    assert_eq!(ask(endpoint, "GET", "/v1/keyspaces/bank/keys/z", &[], "").code(), "group-unavailable");
    assert_eq!(ask(endpoint, "GET", "/readyz", &[], "").status, 503);
}

#[test]
fn a_group_reports_the_commit_that_its_survivor_lacks_and_fences_its_old_members() {
    let (mut clusters, [first, second]) = divided();
    let group = &mut clusters[1];
    commit(&first, &transfer());
    let old = group.configs[0].data_dir.clone();
    let [new, rival] = ["new", "rival"].map(|name| recovered(group, name, &Omitted::default()));
    group.up(0);
    let lost = commit(&first, &transfer());

    restart_with(group, &new);
    let report = recovery_until(&second, |it| it["state"] == "recovered")["report"].clone();
    let expected = json!({"transaction": lost["transaction"], "decision": "commit", "whole": false,
        "keys": [{"keyspace": "bank", "key": "a"}]});
    let half_applied =
        report["transactions"].as_array().expect("a list").iter().filter(|it| it["whole"] == false);
    assert_eq!(half_applied.collect::<Vec<_>>(), [&expected]);
    let abort = json!({"transaction": lost["transaction"], "decision": "abort"});
    assert_eq!(send(&second, "POST", "/v1/recovery/decisions", &abort).code(), "not-in-doubt");
    commit(&first, &transfer());
    assert_eq!(balances(&second), [-3, 2]);

    restart_with(group, &old);
    recovery_until(&second, |it| it["state"] == "fenced");
    assert_refuses_clients(&second);
    restart_with(group, &rival);
    recovery_until(&second, |it| it["waits-for"].to_string().contains("another recovery"));
    assert_refuses_clients(&second);
}

#[test]
fn a_commit_is_completed_after_first_its_coordinator_and_then_its_participant_have_lost_it() {
    let (mut clusters, [first, second]) = divided();
    let shop = SlowShop::register(&first);
    let before = recovered(&mut clusters[0], "new", &Omitted::default());
    clusters[0].up(0);
    balances(&first);

    let slow = json!({"timeout-ms": 60_000, "branches": [
        {"participant": "bank", "work": transfer()},
        {"participant": "shop", "work": [{}]},
    ]});
    let prepared = std::thread::scope(|scope| {
        scope.spawn(|| succeed(&first, "POST", "/v1/transactions", &slow));
        until("only the shop has yet to vote", || {
            let list = succeed(&first, "GET", "/v1/transactions", &Value::Null);
            (list["transactions"][0]["waits-for"] == json!(["shop"])).then_some(())
        });
        clusters[1].down(0);
        shop.may_vote.store(true, Ordering::Relaxed);
        let prepared = recovered(&mut clusters[1], "new", &Omitted::default());
        clusters[1].up(0);
        prepared
    });
    assert_eq!(balances(&second), [-1, 1]);

    restart_with(&mut clusters[0], &before);
    recovery_until(&first, |it| it["state"] == "recovered");
    restart_with(&mut clusters[1], &prepared);
    assert_eq!(balances(&second), [0, 1]);
}

#[test]
fn the_first_group_waits_for_the_others_and_takes_their_newer_layout() {
    let (mut clusters, [first, second]) = divided();
    let new = recovered(&mut clusters[0], "new", &Omitted::default());
    clusters[0].up(0);
    succeed(&first, "PUT", "/v1/keyspaces/later", &json!({"model": "linearizable"}));
    move_range(&first, "a", 2);
    commit(&second, &transfer());

    clusters[1].down(0);
    restart_with(&mut clusters[0], &new);
    recovery_until(&first, |it| it["waits-for"].to_string().contains("group 2"));
    assert_refuses_clients(&first);
    clusters[1].up(0);
    assert_eq!(balances(&first), [-1, 1]);
    succeed(&first, "GET", "/v1/keyspaces/later/keys", &Value::Null);
    move_range(&first, "a", 1);
    assert_eq!(balances(&second), [-1, 1]);
}

#[test]
fn without_a_lost_group_the_first_is_recovered_and_backed_up_with_a_list_of_the_gaps() {
    let (mut clusters, [first, _]) = divided();
    clusters[1].down(0);
    let omitted = Omitted { groups: vec![GroupId(2)], ..Omitted::default() };
    let new = recovered(&mut clusters[0], "new", &omitted);
    restart_with(&mut clusters[0], &new);
    assert_eq!(recovery_until(&first, |it| it["state"] == "recovered")["report"]["exhaustive"], false);

    let without = |group| {
        let request = SnapshotRequest { without_groups: vec![group] };
        stream::<_, SnapshotResponse>(&first, "/etcdserverpb.Maintenance/Snapshot", &request, CALL).ok()
    };
    assert!(without(1).is_none() && without(3).is_none());
    let parts = until("a snapshot is sent", || without(2));
    let file = clusters[0].directory.path().join("backup");
    std::fs::write(&file, parts.into_iter().flat_map(|part| part.blob).collect::<Vec<u8>>())
        .expect("written");

    let missing = verify_snapshot(&file).expect("it is intact").missing;
    assert!(missing[0].contains("group 2") && missing[1].contains(r#"bank from "m""#), "{missing:?}");
    let (cluster, left) = restored("raft", &file);
    assert_eq!(left, missing);
    assert_eq!(keys(&cluster.endpoint(cluster.leader())), ["a"]);
}
