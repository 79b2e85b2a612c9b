//! Keys, transactions, sessions and locks.

use super::*;
use synod_consul::{Content, Op, Refusal, Verb};

#[test]
fn an_equal_put_keeps_the_index_for_small_and_large_values() {
    let mut member = Member::new();
    for value in ["v".repeat(2_000), "v".to_owned(), "w".repeat(2_000)] {
        member.put("kv/k", &*value);
        let before = member.get("kv/k");
        member.restart();
        member.put("kv/k", &*value);
        assert_eq!((member.get("kv/k"), member.get("kv/k?raw")), (before, value.into()));
    }
}

#[test]
fn conditional_writes_need_the_current_index() {
    let mut member = Member::new();
    assert_eq!([9, 0, 0].map(|cas| member.put(&format!("kv/k?cas={cas}"), "v")), [false, true, false]);
    let index = member.consul.index().0;
    let deleted =
        [0, index + 1, index, index].map(|cas| member.call(&format!("DELETE kv/k?cas={cas}"), "").1);
    assert_eq!(deleted, [false, false, true, true]);
}

#[test]
fn a_separator_folds_keys() {
    let mut member = Member::new();
    member.put("txn", ["d/a", "d/a/b", "d/a/c", "dx"].map(|key| op("set", key, "")));
    assert_eq!(member.get("kv/d/?keys&separator=/"), json!(["d/a", "d/a/"]));
}

#[test]
fn a_transaction_sees_its_own_writes_and_passes_a_lock_on() {
    let mut member = Member::new();
    let [a, b] = [(); 2].map(|()| member.session(json!({})));
    member.put("txn", [op("lock", "k", &a), op("set", "kx", "")]);
    member.put("txn", [op("delete-tree", "k", ""), op("check-not-exists", "kx", ""), op("lock", "k", &b)]);
    member.put(&format!("session/destroy/{a}"), "");
    assert_eq!(member.column("synod/locks", "/Session"), json!([b]));
}

#[test]
fn a_failed_transaction_changes_nothing_and_lists_all_errors() {
    let mut member = Member::new();
    let id = member.session(json!({}));
    let before = (member.consul.index(), member.consul.counts());
    let drop_node = json!({"Node": {"Verb": "delete", "Node": {"Node": "m"}}});
    let (status, body) =
        member.call("PUT txn", [op("lock", "k", &id), op("get", "x", ""), drop_node, op("cas", "k", "")]);
    assert_eq!(
        json!([status, body["Errors"][0]["OpIndex"], body["Errors"][1]["OpIndex"]]),
        json!([409, 1, 3])
    );
    assert_eq!((member.consul.index(), member.consul.counts()), before);
    assert_eq!(member.get("kv/k"), "");
}

#[test]
fn the_lock_delay_follows_an_expiry_and_survives_a_restart() {
    for (behavior, lock_index) in [("release", 2), ("delete", 1)] {
        let mut member = Member::new();
        let holder = member.session(json!({"TTL": "10s", "LockDelay": 3, "Behavior": behavior}));
        let acquire = format!("kv/k?acquire={}", member.session(json!({})));
        assert_eq!(
            [member.put(&format!("kv/k?acquire={holder}"), ""), member.put(&acquire, "")],
            [true, false]
        );
        assert_eq!(member.expire(Duration::from_secs(20)), 1, "a session lasts twice its TTL");
        member.restart();
        assert_eq!(member.call("PUT txn", [op("check-session", "k", &holder)]).0, 409);
        assert_eq!(member.put(&acquire, ""), false);
        member.expire(Duration::from_secs(3));
        assert_eq!(member.put(&acquire, ""), true);
        assert_eq!(member.get("kv/k")[0]["LockIndex"], lock_index);
    }
}

#[test]
fn a_prefix_beyond_the_limits_is_neither_read_nor_deleted() {
    let mut member = Member::new();
    member.put("txn", ["a", "b", "c"].map(|key| op("set", key, "")));
    for limits in [Limits { records_max: 2, ..member.limits }, Limits { bytes_max: 20, ..member.limits }] {
        member.limits = limits;
        assert_eq!(["GET kv/?recurse", "DELETE kv/?recurse"].map(|line| member.call(line, "").0), [413, 413]);
        assert_eq!(member.get("kv/a?raw"), "v");
    }
}

#[test]
fn only_small_locks_may_use_the_reserve() {
    use synod_replica::disk_space::Growth;
    let growth = |verb| Command::Txn { ops: vec![Op::Key { key: "k".into(), verb }] }.growth();
    let content = |bytes| Content { value: vec![0; bytes].into(), flags: 0 };
    let session = Default::default();
    assert!(matches!(growth(Verb::Lock { content: content(9), session }), Growth::Small(_)));
    assert_eq!(
        [Verb::DeleteTree, Verb::Unlock { content: content(9), session }].map(growth),
        [Growth::None; 2]
    );
    let refused = [
        Verb::Set { content: content(9) },
        Verb::Lock { content: content(9_000), session },
        Verb::Unlock { content: content(9_000), session },
    ];
    assert_eq!(refused.map(growth), [Growth::Data; 3]);
}

#[test]
fn the_log_refuses_outdated_permissions() {
    let mut member = Member::new();
    let command = |verb| Command::Txn { ops: vec![Op::Key { key: "k".into(), verb }] };
    assert_eq!(member.apply(command(Verb::Delete)), Ok(Vec::new()));
    member.context.cluster.users_revision = Some(1);
    assert_eq!(member.apply(command(Verb::Delete)), Err(Refusal::UsersChanged));
}

#[test]
fn a_put_has_these_bytes_in_the_log_and_in_the_table() {
    let mut member = Member::new();
    let content = Content { value: "v".into(), flags: 7 };
    let command = Command::Txn { ops: vec![Op::Key { key: "k".into(), verb: Verb::Set { content } }] };
    member.apply(command.clone()).expect("applied");
    let limits = Limits { records_max: 4, bytes_max: 5, marks_max: 6, count_max: 8 };
    let entry = Proposal { command, users_revision: None, author: Author::default(), limits }.to_log();
    assert_eq!(entry[..], [0x70, 0, 0, 0, 4, 5, 6, 8, 1, 1, 1, 1, b'k', 1, 1, b'v', 7]);
    assert_eq!(member.consul.table().get(b"ek"), Ok(Some(vec![3, 3, 1, 1, b'v', 7, 0, 0].into())));
}

#[test]
fn locks_beyond_a_lowered_limit_are_listed_and_released() {
    let mut member = Member::new();
    let id = member.session(json!({}));
    (0..1_100).for_each(|key| drop(member.put(&format!("kv/{key}?acquire={id}"), "")));
    member.limits.count_max = 1;
    assert_eq!(member.call(&format!("PUT kv/new?acquire={id}"), "").0, 429);
    assert_eq!(member.put(&format!("kv/0?release={id}"), ""), true);
    assert_eq!(member.read(&Query::Locks).items.len(), 1_099);
    member.limits.records_max = 1_098;
    assert_eq!(member.call("GET synod/locks", "").0, 413);
    member.put(&format!("session/destroy/{id}"), "");
    assert_eq!(member.consul.counts().locks, 0);
}
