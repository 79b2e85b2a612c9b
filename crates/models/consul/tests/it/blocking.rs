//! Indexes of results, and the queries that a change wakes.

use super::*;
use std::collections::BTreeSet;
use synod_consul::{Index, SessionId, Waiters};

#[test]
fn every_change_of_a_result_raises_its_index_and_wakes_its_query() {
    let mut queries = vec![Query::Locks, Query::Sessions, Query::Nodes, Query::Services, Query::Checks];
    queries.push(Query::Session(SessionId(1)));
    queries.extend([Query::Key, Query::Tree].map(|query| query("ab".into())));
    queries
        .extend(["", "b"].map(|separator| Query::Keys { prefix: "a".into(), separator: separator.into() }));
    queries.extend([Query::Service, Query::Health].map(|query| query("s".into())));
    let of_node = [Query::Node, Query::NodeServices, Query::NodeChecks, Query::NodeSessions];
    queries.extend(of_node.map(|query| query("m".into())));
    let mut changed = BTreeSet::new();
    for seed in 0..8 {
        let mut member = Member::new();
        let mut random = seed;
        member.limits.marks_max = [1, 5, 20, 4_096][seed as usize % 4];
        let mut known: Vec<_> = queries.iter().map(|query| member.read(query)).collect();
        for step in 0..400 {
            let mut waiters = Waiters::default();
            queries.iter().enumerate().for_each(|(i, query)| drop(waiters.insert(query, i)));
            change(&mut member, &mut random, true);
            let woken = waiters.wake(&member.consul.take_changes());
            for (i, (query, old)) in queries.iter().zip(&mut known).enumerate() {
                let new = member.read(query);
                assert!(new.index >= old.index, "seed {seed}, step {step}: {query:?}");
                if new.items != old.items {
                    assert!(
                        new.index > old.index && woken.contains(&i),
                        "seed {seed}, step {step}: {query:?}"
                    );
                    changed.insert(i);
                }
                *old = new;
            }
        }
    }
    assert_eq!(changed.len(), queries.len());
}

#[test]
fn the_cached_index_of_a_queue_equals_the_stored_one() {
    let mut members = [Member::new(), Member::new()];
    let queue = Query::Tree("queue/".into());
    for item in 0..400 {
        let folder = if item < 150 && item % 5 > 0 { "queue" } else { "other" };
        for member in &mut members {
            member.limits.marks_max = 100;
            member.put(&format!("kv/{folder}/{item}"), "job");
            assert_eq!(member.call(&format!("DELETE kv/{folder}/{item}"), "").0, 200);
        }
        members[1].restart();
        assert_eq!(members[0].read(&queue).index, members[1].read(&queue).index, "item {item}");
    }
}

#[test]
fn other_keys_and_equal_registrations_disturb_no_query() {
    let mut member = Member::new().with_web();
    let mut waiters = Waiters::default();
    let queries = [Query::Key("a".into()), Query::Tree("a/".into()), Query::Health("web".into())];
    let before = queries.each_ref().map(|query| member.read(query));
    queries.iter().for_each(|query| drop(waiters.insert(query, ())));
    member.consul.take_changes();
    member.put("txn", [op("set", "ab", ""), op("delete", "ab", "")]);
    member.put("agent/service/register", json!({"Name": "webx"}));
    let mut member = member.with_web();
    assert!(waiters.wake(&member.consul.take_changes()).is_empty());
    assert_eq!(queries.map(|query| member.read(&query)), before);
}

#[test]
fn an_index_of_a_lost_history_does_not_block() {
    let mut member = Member::new();
    let query = Query::Key("k".into());
    member.put("kv/k", "v");
    member.consul.skip_to(Index(100)).expect("memory");
    member.restart();
    let index = member.read(&query).index;
    assert_eq!(
        [Index(50), index, Index(200)].map(|seen| member.consul.is_news(index, seen)),
        [true, false, false]
    );
    member.put("kv/k", "w");
    assert_eq!(member.read(&query).index, Index(101));
}

/// Makes a random change, which may be refused.
pub(crate) fn change(member: &mut Member, state: &mut u64, may_restart: bool) {
    let mut pick = |choices: &[&'static str]| {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        choices[(*state >> 33) as usize % choices.len()]
    };
    let node = pick(&["m", "M", "n"]);
    let id = pick(&["", "x", "y"]);
    let check = pick(&["", "c", "d"]);
    let session = SessionId(member.last_id.get()).to_string();
    let path = pick(&[
        "txn",
        "txn",
        "catalog/register",
        "catalog/register",
        "catalog/deregister",
        "agent/check/register",
        "session/create",
        "expire",
        "restart",
    ]);
    let body = match path {
        "expire" => {
            member.expire(Duration::from_secs(60));
            return;
        }
        "restart" if may_restart => return member.restart(),
        "restart" => return,
        "txn" => {
            let verbs = ["set", "lock", "lock", "unlock", "delete", "delete-tree"];
            [(); 2].map(|()| op(pick(&verbs), pick(&["a", "ab", "abc", "b"]), &session)).into()
        }
        "session/create" => json!({
            "Node": node, "Checks": Vec::from_iter((!check.is_empty()).then_some(check)), "TTL": "30s",
            "LockDelay": pick(&["0s", "1m"]), "Behavior": pick(&["release", "delete"]),
        }),
        "catalog/register" => json!({
            "Node": node, "Address": pick(&["a", "b"]), "SkipNodeUpdate": node != "M",
            "Service": {"ID": id, "Service": pick(&["s", "t"]), "Tags": [pick(&["a", "b"])]},
            "Check": {"Name": check, "ServiceID": id, "Status": pick(&["passing", "passing", "critical"])},
        }),
        _ => json!({
            "Node": node, "ServiceID": id, "CheckID": check, "Name": check, "Status": "passing",
            "TTL": "1m", "DeregisterCriticalServiceAfter": "1m",
        }),
    };
    member.call(&format!("PUT {path}"), body);
}
