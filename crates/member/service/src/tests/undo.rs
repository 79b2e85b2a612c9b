//! The steps of `synod undo`, and the audit records of deletions.

use super::client::Client;
use super::client::etcd::{put, txn};
use super::host::Host;
use crate::member::Notice;
use crate::undo::{Found, Item};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::{DeleteRangeRequest, request_op};
use synod_protocols::Wire;
use synod_replica::WallTime;
use synod_zookeeper::protocol::{Acl, Create, CreateForm, Id, Request, Response};

type Plan = Vec<(Item, Found)>;

fn plan(client: &Client, items: Vec<Item>) -> Plan {
    let answer = client.http("POST /v1/undo/compare", json!({"items": STANDARD.encode(items.to_bytes())}));
    let found = Vec::from_bytes(STANDARD.decode(answer.text("found")).expect("base64").into());
    items.into_iter().zip(found.expect("results")).collect()
}

/// Returns the number of written items.
fn step(client: &Client, number: u64, plan: &Plan) -> Value {
    let body =
        json!({"run": 7, "number": number, "compared-ms": 0, "changes": STANDARD.encode(plan.to_bytes())});
    client.http("POST /v1/undo/steps", body).json["written"].clone()
}

fn results(plan: &Plan) -> Vec<Found> {
    plan.iter().map(|(_, found)| found.clone()).collect()
}

fn old(key: &str, lease: i64) -> Item {
    Item::Etcd { key: key.to_owned().into(), value: "old".into(), lease, revision: None }
}

fn deletion(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
}

fn create(path: &str, flags: i32) -> Request {
    Request::Create(Create::new(path, "old".into(), flags))
}

fn delete(path: &str) -> Request {
    Request::Delete { path: path.to_owned(), version: -1 }
}

#[test]
fn a_step_keeps_the_writes_since_its_comparison() {
    let root = Client::root(Host::new(3));
    ["seen", "changed"].iter().for_each(|key| root.put(key, "seen").expect("written"));
    let plan = plan(&root, ["changed", "created", "missing", "seen"].map(|key| old(key, 0)).to_vec());
    ["changed", "created"].iter().for_each(|key| root.put(key, "later").expect("written"));

    let watch = root.watch("missing");
    assert_eq!(step(&root, 0, &plan), 2);
    assert_eq!(watch.next_value(), "old");
    let values = ["changed", "created", "seen"].map(|key| root.get(key).expect("read").expect("it exists"));
    assert_eq!(values, ["later", "later", "old"]);
}

#[test]
fn a_repeated_step_does_not_undo_a_later_deletion_even_at_a_new_leader() {
    let client = Client::of(Host::new(3));
    let plan = plan(&client, vec![old("job", 0)]);
    assert_eq!(step(&client, 0, &plan), 1);
    client.send("KV/DeleteRange", &deletion("job", "")).expect("deleted");
    client.transfer_leadership();
    assert_eq!(step(&client, 0, &plan), 1);
    assert_eq!(client.get("job"), Ok(None));
}

#[test]
fn a_key_that_was_created_and_deleted_again_stays_deleted_even_after_the_comparison() {
    let client = Client::of(Host::new(3));
    let keys = ["after", "before", "lost", "updated"];
    keys.iter().for_each(|key| client.put(key, "old").expect("written"));
    let revision = Some(1 + keys.len() as i64);
    client.put("updated", "new").expect("written");
    client.send("KV/DeleteRange", &deletion("a", "z")).expect("deleted");
    let recreate = |key| {
        client.put(key, "later").expect("written");
        client.send("KV/DeleteRange", &deletion(key, "")).expect("deleted");
    };

    recreate("before");
    let plan = plan(
        &client,
        keys.map(|key| Item::Etcd { key: key.into(), value: "old".into(), lease: 0, revision }).to_vec(),
    );
    assert_eq!(results(&plan), [Found::Missing, Found::DeletedAgain, Found::Missing, Found::Missing]);
    recreate("after");
    assert_eq!(
        step(&client, 0, &plan.into_iter().filter(|(_, found)| *found == Found::Missing).collect()),
        2
    );
    assert_eq!(keys.map(|key| client.get(key).expect("read").is_some()), [false, false, true, true]);
}

#[test]
fn only_keys_of_running_leases_return_and_none_queues_for_a_lock() {
    let client = Client::of(Host::new(1));
    let lease = client.grant(10);
    let plan =
        plan(&client, vec![old("a", lease), old("b", lease + 1), old(&format!("lock/{lease:x}"), lease)]);
    assert_eq!(results(&plan), [Found::Missing, Found::Ended, Found::Queued]);
    assert_eq!(step(&client, 0, &plan), 1);
    client.pass(Duration::from_secs(12));
    assert_eq!(client.get("a"), Ok(None));
}

#[test]
fn consuls_keys_keep_their_flags_and_only_ephemeral_ones_their_session() {
    let client = Client::of(Host::new(1));
    let call = |line: &str, body: String| client.consul(line, body).expect("a reply").body;
    call("PUT /v1/catalog/register", json!({"Node": "app", "Address": "::2"}).to_string());
    for (key, behavior) in [("ended", "release"), ("ephemeral", "delete"), ("lock", "release")] {
        let session = json!({"Node": "app", "Behavior": behavior, "NodeChecks": [], "LockDelay": "0s"});
        let created: Value =
            serde_json::from_slice(&call("PUT /v1/session/create", session.to_string())).expect("JSON");
        call(
            &format!("PUT /v1/kv/{key}?flags=7&acquire={}", created["ID"].as_str().expect("an id")),
            "old".into(),
        );
    }
    let entries = || client.host().cluster.models(0).consul.entries_after(b"", b"", 9).expect("readable");
    let saved = entries();
    call(&format!("PUT /v1/session/destroy/{}", saved[0].session.expect("it is locked")), String::new());
    call("DELETE /v1/kv/?recurse", String::new());

    let items = saved.iter().cloned().map(|entry| {
        let content = synod_consul::Content { value: entry.value, flags: entry.flags };
        Item::Consul { key: entry.key, content, session: entry.session }
    });
    assert_eq!(step(&client, 0, &plan(&client, items.collect())), 2);
    let back = Vec::from_iter(entries().into_iter().map(|entry| (entry.key, entry.flags, entry.session)));
    assert_eq!(back, [("ephemeral".into(), 7, saved[1].session), ("lock".into(), 7, None)]);
}

#[test]
fn zookeepers_nodes_return_with_their_ancestors_acls_kinds_and_counters() {
    let client = Client::of(Host::new(1));
    let mut owner = client.zookeeper();
    let mut ending = client.zookeeper();
    let acl = vec![Acl { permissions: Acl::READ, id: Id::new("world", "anyone") }];
    let of_form =
        |form, path, flags| Request::Create(Create { form, ..Create::new(path, "old".into(), flags) });
    for request in [
        create("/top", Create::PERSISTENT),
        of_form(CreateForm::Container, "/top/app", Create::CONTAINER),
        create("/top/app/alive", Create::EPHEMERAL),
        create("/top/app/lock-", Create::EPHEMERAL_SEQUENTIAL),
        of_form(CreateForm::Ttl(1_000), "/top/app/ttl", Create::TTL),
        create("/top/app/job-", Create::SEQUENTIAL),
        Request::SetAcl { path: "/top/app/job-0000000003".into(), acl: acl.clone(), version: -1 },
    ] {
        owner.succeed(request);
    }
    ending.succeed(create("/top/app/ended", Create::EPHEMERAL));
    let mut items = Vec::new();
    let mut save = |node| {
        items.push(Item::ZooKeeper { node: Box::new(node) });
        ControlFlow::Continue(())
    };
    client
        .host()
        .cluster
        .models(0)
        .zookeeper
        .visit_saved("/top/app", WallTime(0), &mut save)
        .expect("readable");
    let later = owner.call(create("/top/app/job-", Create::SEQUENTIAL));
    let Some(Ok(Response::Created(later, _))) = later else { panic!("{later:?}") };
    owner.succeed(delete(&later));
    items.iter().rev().for_each(|item| owner.succeed(delete(str::from_utf8(item.key()).expect("a path"))));
    ending.call(Request::Close);
    client.pass(Duration::from_secs(2));

    let mut parents = plan(&client, items);
    let children = parents.split_off(2);
    assert_eq!(
        results(&children),
        [Found::Missing, Found::Ended, Found::Missing, Found::Queued, Found::Ended]
    );
    assert_eq!(step(&client, 0, &parents), 2);
    client.pass(synod_zookeeper::CONTAINER_DELAY * 2);
    assert_eq!(step(&client, 1, &children), 2);

    let node = |path| client.host().cluster.models(0).zookeeper.node(path).expect("readable");
    let job = node("/top/app/job-0000000003").expect("it is back");
    assert_eq!(job.acl, acl);
    assert!(job.stat.version > 1_000_000, "it may have had later versions");
    let next = owner.call(create("/top/app/job-", Create::SEQUENTIAL));
    let Some(Ok(Response::Created(next, _))) = next else { panic!("{next:?}") };
    assert!(next > later, "{next} follows {later}");
    owner.succeed(Request::Multi(vec![delete(&job.path), delete(&next)]));
    owner.call(Request::Close);
    client.pass(synod_zookeeper::CONTAINER_DELAY * 2);
    assert!(node("/top/app").is_none() && node("/top").is_some());
}

#[test]
fn deletions_of_ranges_and_trees_are_audited_with_user_and_size_in_every_api() {
    let root = Client::root(Host::new(1));
    let records = || {
        root.pass(Duration::from_secs(2));
        let notices = std::mem::take(&mut root.host().out.notices);
        Vec::from_iter(notices.into_iter().filter_map(|notice| match notice {
            Notice::Audit(audit) => Some(format!("{} {} {}", audit.user?, audit.target, audit.deleted?.keys)),
            _ => None,
        }))
    };

    let puts = ["a1", "a2", "b1", "c1"].map(|key| request_op::Request::RequestPut(put(key, "v")));
    root.send("KV/Txn", &txn(puts)).expect("written");
    for range in [deletion("a", "b"), deletion("a", "b"), deletion("c1", "")] {
        root.send("KV/DeleteRange", &range).expect("deleted");
    }
    root.send("KV/Txn", &txn([request_op::Request::RequestDeleteRange(deletion("b", "c"))]))
        .expect("deleted");
    assert_eq!(records(), ["root a to b 2", "root b to c 1"]);

    for line in ["PUT /v1/kv/a/1", "PUT /v1/kv/a/2", "DELETE /v1/kv/a/?recurse"] {
        assert_eq!(root.consul(line, "").expect("a reply").status, 200);
    }
    assert_eq!(records(), ["root prefix a/ 2"]);

    for keys in [["a/11", "a/12"], ["a/21", "a/22"]] {
        let writes = keys.map(|key| json!({"key": key, "value": null}));
        assert_eq!(root.status("POST /v1/keyspaces/default/batch", json!({"writes": writes})), 200);
    }
    assert_eq!(records(), ["root keyspace default, prefix a/1 2", "root keyspace default, prefix a/ 4"]);

    let mut session = root.nobody().zookeeper();
    session.succeed(Request::Auth { scheme: "synod".into(), credential: "root:root".into() });
    ["/a", "/a/1", "/a/2", "/b"].iter().for_each(|path| session.succeed(create(path, Create::PERSISTENT)));
    session.succeed(delete("/b"));
    assert_eq!(records(), [""; 0]);
    session.succeed(Request::Multi(vec![delete("/a/2"), delete("/a/1")]));
    session.succeed(delete("/a"));
    assert_eq!(records(), ["root prefix /a 3"]);
}
