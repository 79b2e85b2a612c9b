//! Work that takes one log entry: its versions, its receipts and their expiry.

use super::*;
use crate::state::values::View;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::Rng;
use synod_protocols::commit::{self, AbortReason, KeyOp};

const BANK: KeyspaceId = KeyspaceId(101);

fn bank() -> Keyspaces {
    let mut machine = empty();
    apply(&mut machine, 1, &create("bank", Model::Linearizable)).expect("made");
    machine
}

fn put(key: &str, value: Option<&str>) -> KeyOp {
    KeyOp::Put { key: key.into(), value: value.map(|value| value.to_owned().into()), ttl: None }
}

fn execute(machine: &mut Keyspaces, ops: Vec<KeyOp>, once: Once) -> Executed {
    machine.execute_work(&vec![(BANK, ops)], once).expect("a map in memory does not fail")
}

/// Executes work. Returns its version, or the reason for its refusal.
fn commit(machine: &mut Keyspaces, ops: Vec<KeyOp>) -> Result<Version, commit::Refusal> {
    match execute(machine, ops, Once::Untracked) {
        Executed::Ended(Outcome { version, result: Ok(_), .. }) => Ok(version),
        Executed::Ended(Outcome { result: Err(AbortReason::No { why, .. }), .. }) => Err(why),
        other => panic!("{other:?}"),
    }
}

/// Lists the keys with a prefix at a version, page by page.
fn list(machine: &Keyspaces, at: Version, prefix: &str, page: usize) -> Vec<(Bytes, Bytes)> {
    let mut all: Vec<(Bytes, Bytes)> = Vec::new();
    loop {
        let after = all.last().map(|(key, _)| key.clone()).unwrap_or_default();
        let read = machine.visible_values((NodeId(9), at), BANK, (prefix.as_bytes(), &after), page);
        let found = read.expect("a map in memory does not fail").found;
        let is_last = found.len() < page;
        all.extend(found.into_iter().map(|(key, item)| (key, item.value)));
        if is_last {
            return all;
        }
    }
}

#[test]
fn scans_cannot_visit_tiny_pairs_without_limit() {
    let mut machine = bank();
    commit(&mut machine, (0..600).map(|key| put(&key.to_string(), Some(""))).collect()).expect("stored");
    // Each scan loads one more pair for each deletion.
    let scan = KeyOp::Scan { prefix: String::new(), after: String::new(), limit: 1 };
    let ops = [vec![put("none", None); 600], vec![scan; 600]].concat();
    assert_eq!(commit(&mut machine, ops), Err(commit::Refusal::TooMuch));
}

#[test]
fn every_version_is_read_as_it_was_by_key_and_in_pages_of_any_size() {
    const KEYS: [&str; 8] = ["a", "a\0", "a\0\u{1}", "aa", "ab", "abc", "b", "b\0b"];
    let mut machine = bank();
    let mut rng = Rng::new(1);
    let mut values = BTreeMap::<Bytes, Bytes>::new();
    let mut versions = Vec::new();
    for round in 0..60 {
        let mut ops = Vec::new();
        for key in (0..3).map(|_| KEYS[rng.below(8) as usize]).collect::<Vec<_>>() {
            let value = rng.chance(2, 3).then(|| round.to_string());
            ops.push(put(key, value.as_deref()));
            values.remove(key.as_bytes());
            values.extend(value.map(|value| (key.into(), value.into())));
        }
        versions.push((commit(&mut machine, ops).expect("it has no conditions"), values.clone()));
    }
    for (at, values) in versions {
        for key in KEYS {
            let read = machine.visible_value((NodeId(9), at), BANK, key.as_bytes()).expect("readable");
            assert_eq!(
                read.found.map(|item| item.value).as_ref(),
                values.get(key.as_bytes()),
                "{key:?} at {at}"
            );
        }
        for (prefix, page) in [("", 1), ("", 3), ("", 99), ("a", 2), ("a\0", 1), ("ab", 2)] {
            let wanted = values.clone().into_iter().filter(|(key, _)| key.starts_with(prefix.as_bytes()));
            assert_eq!(list(&machine, at, prefix, page), wanted.collect::<Vec<_>>(), "{prefix:?} at {at}");
        }
    }
}

#[test]
fn unchanged_notices_a_value_that_came_back_and_a_new_key_with_the_prefix() {
    let mut machine = bank();
    let since = commit(&mut machine, vec![put("a/1", Some("1")), put("b/1", Some("1"))]).expect("it commits");
    for op in [put("a/1", Some("2")), put("a/1", Some("1")), put("c/1", Some("1"))] {
        commit(&mut machine, vec![op]).expect("it commits");
    }
    for (key, is_prefix, holds) in
        [("a/1", false, false), ("b/1", false, true), ("b/", true, true), ("c/", true, false)]
    {
        let result = commit(
            &mut machine,
            vec![KeyOp::Unchanged { key: key.into(), is_prefix, since: since.0, bounds: Default::default() }],
        );
        assert_eq!(result.err(), (!holds).then(|| commit::Refusal::Changed { name: key.into() }));
    }
}

/// Applies two expiries with this many seconds between them. Returns the time until more expires.
fn pass(machine: &mut Keyspaces, seconds: u64) -> Option<Duration> {
    let [_, left] = [0, seconds].map(|seconds| {
        let elapsed = Elapsed::new(machine.age(), Duration::from_secs(seconds));
        machine.expire(Retention::default(), elapsed).expect("the map is in memory")
    });
    left
}

/// Writes a key twice, and returns the first version.
fn overwrite(machine: &mut Keyspaces) -> Version {
    ["1", "2"].map(|value| commit(machine, vec![put("a", Some(value))]).expect("it commits"))[0]
}

#[test]
fn the_wall_clock_neither_hastens_nor_delays_expiry() {
    for (written, later) in [(1, 1 << 42), (1 << 42, 1)] {
        let mut machine = bank();
        machine.time = WallTime(written);
        let old = overwrite(&mut machine);
        machine.time = WallTime(later);
        pass(&mut machine, 300);
        assert!(machine.has_version(old));
        let newer = overwrite(&mut machine);
        pass(&mut machine, 1);
        assert!(!machine.has_version(old) && machine.has_version(newer));
    }
}

#[test]
fn time_that_two_leaders_have_measured_counts_once() {
    let mut machine = bank();
    let old = overwrite(&mut machine);
    pass(&mut machine, 0);
    let elapsed = Elapsed::new(machine.age(), Duration::from_secs(200));
    for _ in 0..2 {
        machine.expire(Retention::default(), elapsed).expect("the map is in memory");
    }
    assert!(machine.has_version(old));
}

#[test]
fn a_key_is_used_once_until_its_outcome_expires() {
    let mut machine = bank();
    let key = |request: &'static str| IdempotencyKey::new("id".into(), request.into());
    let run = |machine: &mut Keyspaces, request| {
        execute(machine, vec![put("a", Some(request))], Once::Key { key: key(request) })
    };
    let Executed::Ended(outcome) = run(&mut machine, "first") else { panic!("it was not executed") };
    machine.time.0 += 48 * 3_600_000;
    assert!(pass(&mut machine, 23 * 3_600) >= Some(Duration::from_secs(3_600)));
    assert_eq!(
        [run(&mut machine, "first"), run(&mut machine, "other")],
        [Executed::Skipped, Executed::Skipped]
    );
    assert_eq!(machine.receipt(&key("first")), Ok(Some(Receipt::Transaction { outcome })));
    assert_eq!(machine.receipt(&key("other")), Ok(Some(Receipt::OtherRequest)));
    assert_eq!(pass(&mut machine, 3_700), None);
    assert!(matches!(run(&mut machine, "other"), Executed::Ended(_)));
}

#[test]
fn an_expired_version_is_refused_and_leaves_nothing_in_the_map() {
    let mut machine = bank();
    let [old, new] =
        ["1", "2"].map(|value| commit(&mut machine, vec![put("a", Some(value))]).expect("it commits"));
    assert_eq!(pass(&mut machine, 301), None);
    assert_eq!([old, new].map(|version| machine.has_version(version)), [false, true]);
    let unchanged =
        KeyOp::Unchanged { key: "a".into(), is_prefix: false, since: old.0, bounds: Default::default() };
    assert_eq!(commit(&mut machine, vec![unchanged]), Err(commit::Refusal::TooOld));
    for table in [b"u", b"x", b"e"] {
        machine.table.scan(table, &mut |key, _| panic!("{key:?} is left")).expect("readable");
    }
}

#[test]
fn a_vote_does_not_count_if_earlier_work_has_changed_what_it_read() {
    let mut machine = bank();
    let process = ProcessId::Keyspace(BANK);
    let ops = [KeyOp::Scan { prefix: "a/".into(), after: String::new(), limit: 9 }];
    begin(&mut machine, 2, process);
    for (sequence, key, counts) in [(0, "b/1", true), (1, "a/1", false)] {
        let values = machine.load(View::Stored, BANK, &ops).expect("readable").expect("it is small");
        commit(&mut machine, vec![put(key, Some("1"))]).expect("it commits");
        let vote = Step::new(process, records(2, sequence, false, &["vote"]));
        let verdict =
            step(&mut machine, 3 + sequence, Step { check: ReadCheck::new(&ops, &values, false), ..vote });
        assert_eq!(verdict == Verdict::Accepted, counts, "{key}");
    }
}

#[test]
fn a_step_that_an_operator_has_resolved_is_not_executed_later() {
    use synod_protocols::saga::{Intervention, Plan, SagaId, SagaRecord};
    let saga = SagaId(1);
    let step = || "pay".to_owned();
    let done = Intervention::Done { step: step(), output: Bytes::new() };
    for (what, is_executed) in
        [(Intervention::Cancel, true), (Intervention::Undone { step: step() }, false), (done, false)]
    {
        let mut machine = bank();
        let began = SagaRecord::Began { saga, plan: Plan::new(Vec::new()) };
        let records = [began, SagaRecord::Intervened { saga, by: String::new(), what }];
        machine.store_saga_records(Index(2), records.map(|record| record.to_bytes()).into()).expect("stored");
        let late =
            execute(&mut machine, vec![put("a", None)], Once::Action { saga, step: step(), is_final: true });
        assert_eq!(late != Executed::Skipped, is_executed);
    }
}

#[test]
fn conditions_on_prefixes_share_one_limit_on_their_cost() {
    let mut machine = bank();
    let writes = (0..1_000).map(|key| put(&key.to_string(), Some("1"))).collect();
    commit(&mut machine, writes).expect("it commits");
    let unchanged =
        KeyOp::Unchanged { key: "other/".into(), is_prefix: true, since: 0, bounds: Default::default() };
    assert!(commit(&mut machine, vec![unchanged.clone(); 100]).is_ok());
    assert_eq!(commit(&mut machine, vec![unchanged; 101]), Err(commit::Refusal::TooOld));
}

#[test]
fn work_aborts_if_its_receipt_would_be_too_large_to_move() {
    let mut machine = bank();
    let mut branches = vec![(BANK, vec![put("a", Some("1"))])];
    for id in 2..6 {
        apply(&mut machine, id, &create(&format!("s{id}"), Model::Linearizable)).expect("made");
        let space = KeyspaceId::created_by(Index(id));
        put_value(&mut machine, space, b"k", vec![b'v'; 1_000_000].into());
        branches.push((space, vec![KeyOp::Get { key: "k".into() }]));
    }
    let key = IdempotencyKey::new("id".into(), "request".into());
    for (once, commits) in [(Once::Key { key }, false), (Once::Untracked, true)] {
        let executed = machine.execute_work(&branches, once).expect("a map in memory does not fail");
        assert!(matches!(executed, Executed::Ended(outcome) if outcome.result.is_ok() == commits));
        assert_eq!(machine.value(BANK, b"a").expect("readable").is_some(), commits);
    }
}
