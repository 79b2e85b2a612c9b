//! Ids, revisions and tokens of clusters that continue from the same older data, one after the other.

use super::between::Proxy;
use super::clusters::{self, banks, named, urls};
use super::databases::{self, Ledger};
use super::*;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::{Founders, RevisionBump, new_token, recover, restore_snapshot};

on_every_protocol! {
    recoveries_from_the_same_directory_repeat_no_id_and_accept_no_token;
    a_member_with_a_new_id_joins_a_recovered_cluster_and_leads_it;
}

/// Returns a copy of the only member's directory. The member continues.
fn older_copy(cluster: &mut Cluster) -> PathBuf {
    cluster.down(0);
    let older = cluster.directory.path().join("older");
    crate::identity::copy(&cluster.configs[0].data_dir, &older);
    cluster.up(0);
    older
}

/// Replaces the only member by one that is recovered from `older`.
fn go_back(cluster: &mut Cluster, older: &Path, name: &str) {
    cluster.down(0);
    let to = cluster.directory.path().join(name);
    assert!(recover(older, &to, Some(RevisionBump::Clock), |_| true).expect("it is whole"));
    cluster.configs[0].data_dir = to;
    cluster.up(0);
    cluster.leader();
}

/// Registers a service that accepts everything. Returns it with the idempotency keys that it receives.
fn shop(endpoint: &str) -> (Proxy, Arc<Mutex<HashSet<String>>>) {
    let keys = Arc::new(Mutex::new(HashSet::new()));
    let received = Arc::clone(&keys);
    let door = Proxy::open(move |asked| {
        let key = asked.headers.get("idempotency-key").and_then(|key| key.to_str().ok());
        received.lock().expect("no panic").extend(key.map(str::to_owned));
        Some((200, None, "{}".into()))
    });
    let made = surely(endpoint, "PUT", "/v1/participants/shop", &json!({"kind": "http", "url": door.url}));
    assert_eq!(made.status, 201, "{made:?}");
    (door, keys)
}

fn activate(endpoint: &str) {
    assert_eq!(surely(endpoint, "POST", "/v1/activate-participants", &Value::Null).status, 200);
}

/// Begins a saga with one step at the shop. Returns its id.
fn order(endpoint: &str, waits: bool) -> String {
    let post = json!({"post": {"path": "/order", "body": {}}});
    let step = json!({
        "name": "order", "service": "shop", "action": post, "compensation": post, "waits-for-person": waits
    });
    let begun = surely(endpoint, "POST", "/v1/sagas", &json!({"name": "order", "steps": [step]}));
    begun.json()["saga"].as_str().unwrap_or_else(|| panic!("{begun:?}")).to_owned()
}

fn wait_until_done(endpoint: &str, saga: &str) {
    let path = format!("/v1/sagas/{saga}");
    until("the saga is done", || {
        (surely(endpoint, "GET", &path, &Value::Null).json()["state"] == "done").then_some(())
    });
}

fn next_revision(endpoint: &str) -> i64 {
    until("a put is accepted", || put(endpoint, "k", "v").ok()).header.expect("a header").revision
}

/// Adds a member that never starts. Returns its id.
fn add_member(endpoint: &str) -> u64 {
    let request = pb::MemberAddRequest {
        peer_urls: vec!["http://127.0.0.1:1".into()],
        is_learner: true,
        ..Default::default()
    };
    let added: pb::MemberAddResponse =
        until("it is added", || call(endpoint, "/etcdserverpb.Cluster/MemberAdd", &request, CALL).ok());
    added.member.expect("a member").id
}

fn recoveries_from_the_same_directory_repeat_no_id_and_accept_no_token(protocol: &str) {
    let (mut cluster, here) = Cluster::of(protocol, 1).with_endpoints();
    let (_other, there) = named("there", 1);
    let here = &here[0];
    banks(here, &there, &urls(&there));
    let (_shop, keys) = shop(here);
    let waiting = order(here, true);
    assert_eq!(waiting, "s1");
    let older = older_copy(&mut cluster);
    let mut ids = HashSet::new();
    let mut revision = 0;
    let mut token = None::<String>;
    for (round, next) in (1..).zip([Some("first"), Some("second"), None]) {
        let saga = order(here, false);
        wait_until_done(here, &saga);
        assert_eq!(keys.lock().expect("no panic").len(), round, "each saga has a new key");
        let paid = run(here, &clusters::payment(1)).json();
        assert_eq!(paid["decision"], "commit", "{paid}");
        assert_eq!(value(&there[0], "bank2", "y"), (100 + round).to_string());
        let space = surely(here, "PUT", "/v1/keyspaces/new", &json!({"model": "linearizable"})).json();
        let space = format!("keyspace {}", space["id"]);
        let member = format!("member {}", add_member(here));
        for id in [saga, paid["transaction"].to_string(), space, member] {
            assert!(ids.insert(id.clone()), "{id} is used again");
        }
        let before = std::mem::replace(&mut revision, next_revision(here));
        assert!(revision > before, "{revision} follows {before}");
        let path = "/v1/keyspaces/bank1/keys/x";
        if let Some(token) = &token {
            let refused = exchange(here, "GET", path, &[("synod-session", token)], "").expect("an answer");
            assert_eq!(refused.code(), "session-forged", "{refused:?}");
        }
        token = surely(here, "GET", path, &Value::Null).json()["session"].as_str().map(str::to_owned);
        assert!(token.is_some());
        if let Some(name) = next {
            go_back(&mut cluster, &older, name);
        }
    }
    assert_eq!(surely(here, "GET", "/v1/sagas/s1", &Value::Null).json()["restored"], true);
    // The saga that continues keeps its key.
    let resumed = surely(here, "POST", "/v1/sagas/s1/steps/order/resume", &Value::Null);
    assert!(resumed.status < 300, "{resumed:?}");
    wait_until_done(here, &waiting);
    let keys = keys.lock().expect("no panic");
    let prefixes: HashSet<_> = keys.iter().filter_map(|key| key.split('/').next()).collect();
    assert!(prefixes.len() == 1 && keys.iter().any(|key| key.ends_with("/s1/order/act")), "{keys:?}");
}

fn a_member_with_a_new_id_joins_a_recovered_cluster_and_leads_it(protocol: &str) {
    let mut cluster = Cluster::stopped(2);
    cluster.configs.iter_mut().for_each(|config| config.protocol = protocol.to_owned());
    cluster.configs[0].members.truncate(1);
    cluster.up(0);
    let [first, second] = [0, 1].map(|i| cluster.endpoint(i));
    put_surely(&first, "a", "1");
    let older = older_copy(&mut cluster);
    go_back(&mut cluster, &older, "recovered");
    let (token, digest) = new_token().expect("random numbers");
    let request = pb::MemberAddRequest {
        peer_urls: vec![format!("http://{}", cluster.configs[1].peer_address())],
        name: "n2".into(),
        token_digest: digest.to_vec().into(),
        ..Default::default()
    };
    let added: pb::MemberAddResponse =
        until("it is added", || call(&first, "/etcdserverpb.Cluster/MemberAdd", &request, CALL).ok());
    cluster.configs[1].token = Some(token);
    cluster.up(1);
    let request =
        pb::MoveLeaderRequest { target_id: added.member.expect("a member").id, ..Default::default() };
    until("it leads", || {
        let _: Result<pb::MoveLeaderResponse, _> =
            call(&first, "/etcdserverpb.Maintenance/MoveLeader", &request, CALL);
        leader_name(&second).filter(|name| name == "n2")
    });
    put_surely(&second, "b", "2");
    assert_eq!(get_surely(&second, "a"), Some("1".into()));
}

#[test]
fn a_database_executes_the_new_transactions_of_a_recovered_cluster() {
    let ledger = Ledger::open();
    let (mut cluster, here) = Cluster::start(1).with_endpoints();
    bank(&here[0], "bank1", &["x"]);
    assert_eq!(ledger.register(&here[0]).status, 201);
    let older = older_copy(&mut cluster);
    for (balance, next) in [(990, Some("first")), (980, Some("second")), (970, None)] {
        let paid = run(&here[0], &databases::payment(10)).json();
        assert_eq!(paid["decision"], "commit", "{paid}");
        until("the database has committed", || (ledger.balance() == balance).then_some(()));
        if let Some(name) = next {
            go_back(&mut cluster, &older, name);
        }
    }
}

#[test]
fn restorations_of_the_same_snapshot_repeat_no_saga_and_no_revision() {
    let (mut cluster, here) = Cluster::start(1).with_endpoints();
    let (here, (_shop, keys)) = (&here[0], shop(&here[0]));
    let saved = next_revision(here);
    let file = cluster.directory.path().join("a.snapshot");
    crate::backup::save(here, &file);
    let mut sagas = HashSet::from([order(here, false)]);
    let mut revision = next_revision(here);
    wait_until_done(here, "s1");
    for name in ["first", "second"] {
        cluster.down(0);
        let config = &mut cluster.configs[0];
        config.data_dir = cluster.directory.path().join(name);
        let bump = Some(RevisionBump::Clock);
        restore_snapshot(&file, &config.data_dir, Founders::One(&config.members[0]), None, bump)
            .expect("it is restored");
        cluster.up(0);
        activate(here);
        let saga = order(here, false);
        wait_until_done(here, &saga);
        assert!(sagas.insert(saga) && keys.lock().expect("no panic").len() == sagas.len(), "{sagas:?}");
        let current = range(here, &pb::RangeRequest { key: "k".into(), ..Default::default() });
        assert_eq!(current.expect("a read").kvs[0].mod_revision, saved, "keys keep their revisions");
        let lost = range(here, &pb::RangeRequest { key: "k".into(), revision, ..Default::default() });
        assert!(lost.is_err_and(|refused| refused.message.contains("compacted")));
        let before = std::mem::replace(&mut revision, next_revision(here));
        assert!(revision > before, "{revision} follows {before}");
    }
}

#[test]
fn a_restored_cluster_calls_no_service_until_its_participants_are_activated() {
    let (cluster, old) = Cluster::start(1).with_endpoints();
    let (_shop, keys) = shop(&old[0]);
    let saga = order(&old[0], true);
    let file = cluster.directory.path().join("a.snapshot");
    crate::backup::save(&old[0], &file);
    let (mut restored, left) = crate::backup::restored("raft", &file);
    assert!(left.iter().any(|line| line.contains("synod participant activate")), "{left:?}");
    restored.down(0);
    restored.up(0);
    let here = &restored.endpoint(0);
    let shows =
        |path: &str, text: &str| surely(here, "GET", path, &Value::Null).json().to_string().contains(text);
    until("the finding", || shows("/diagnosis", "participants-inactive").then_some(()));

    let database =
        json!({"kind": "postgres", "url": format!("postgres://synod@{}/db", old[0].replace("http://", ""))});
    let refused = surely(here, "PUT", "/v1/participants/ledger", &database);
    assert!(refused.json().to_string().contains("synod participant activate"), "{refused:?}");
    surely(here, "POST", &format!("/v1/sagas/{saga}/resume"), &Value::Null);
    surely(here, "POST", &format!("/v1/sagas/{saga}/steps/order/resume"), &Value::Null);
    until("the step fails", || {
        shows(&format!("/v1/sagas/{saga}"), "synod participant activate").then_some(())
    });
    assert!(keys.lock().expect("no panic").is_empty());

    activate(here);
    wait_until_done(here, &saga);
    assert_eq!(keys.lock().expect("no panic").len(), 1);
    until("the end of the finding", || (!shows("/diagnosis", "participants-inactive")).then_some(()));
}

#[test]
fn a_saga_keeps_its_keys_through_two_restores() {
    let (mut cluster, here) = Cluster::start(1).with_endpoints();
    let here = &here[0];
    let (_shop, keys) = shop(here);
    let saga = order(here, true);
    let approve = || surely(here, "POST", &format!("/v1/sagas/{saga}/steps/order/resume"), &Value::Null);
    for name in ["first", "second"] {
        let file = cluster.directory.path().join(format!("{name}.snapshot"));
        crate::backup::save(here, &file);
        activate(here);
        approve();
        wait_until_done(here, &saga);

        cluster.down(0);
        let config = &mut cluster.configs[0];
        config.data_dir = cluster.directory.path().join(name);
        restore_snapshot(&file, &config.data_dir, Founders::One(&config.members[0]), None, None)
            .expect("it is restored");
        cluster.up(0);
        assert_eq!(surely(here, "GET", &format!("/v1/sagas/{saga}"), &Value::Null).json()["restored"], true);
    }
    activate(here);
    approve();
    wait_until_done(here, &saga);

    let keys = Vec::from_iter(keys.lock().expect("no panic").clone());
    assert_eq!(keys.len(), 1, "{keys:?}");
    let reported = surely(here, "POST", "/v1/saga-results", &json!({"key": keys[0], "output": null}));
    assert_eq!(reported.status, 200, "{reported:?}");
}
