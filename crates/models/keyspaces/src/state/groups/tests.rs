//! Moves and exports with more data than the simulator has.

use super::*;
use crate::state::values::Start;
use crate::state::{
    Elapsed, Entry, Executed, IdempotencyKey, Once, Receipt, Resolution, Retention, Secret, Step,
};
use std::time::Duration;
use synod_protocols::log::Index;
use synod_replica::map::{AnyMap, MemoryState, OrderedMap, WriteBatch};
use synod_replica::model::{DataModel, SharedMap};

const BANK: KeyspaceId = KeyspaceId(101);

/// Returns two groups. The first has the ranges before and after `m`.
fn two_groups() -> [Keyspaces; 2] {
    let empty = |()| Keyspaces::open(SharedMap::new(AnyMap::new(MemoryState::default()))).unwrap();
    let mut groups = [(); 2].map(empty);
    let secret = Secret([1, 2]);
    let create =
        Command::Create { name: "bank".into(), model: Model::Linearizable, founders: Vec::new(), secret };
    groups[0].execute(Index(1), create).unwrap();
    let invitation = Layout::new(NodeId(11), Vec::new(), Duration::ZERO, GroupKey([1; 32]));
    groups[1].install(NodeId(12), invitation.clone()).unwrap();
    change(
        &mut groups,
        Change::Add {
            invitation: invitation.into(),
            coordinator: NodeId(12),
            key: GroupKey([2; 32]),
            endpoints: Vec::new(),
        },
    );
    change(&mut groups, Change::Split { space: BANK, key: "m".into() });
    groups.iter_mut().for_each(Keyspaces::go_offline);
    groups
}

fn change([first, second]: &mut [Keyspaces; 2], change: Change) {
    first.change_layout(change).unwrap().unwrap();
    let layout = Box::new(first.membership().unwrap().layout.clone());
    second.apply_to_groups(GroupCommand::Install { layout }).unwrap().unwrap();
}

/// Writes a key, with a receipt.
fn write(state: &mut Keyspaces, key: &str) -> IdempotencyKey {
    let id = state.version().to_bytes();
    let work = vec![(BANK, vec![KeyOp::Put { key: key.into(), value: Some(id.clone()), ttl: None }])];
    let anchor = Some((BANK, key.into()));
    let key = IdempotencyKey {
        anchor,
        participants: vec![(BANK, "bank".into())],
        ..IdempotencyKey::new(id, Bytes::new())
    };
    state.execute_work(&work, Once::Key { key: key.clone() }).unwrap();
    key
}

/// Moves the second range, with some load before each chunk. Returns the number of chunks in the freeze.
fn move_range(groups: &mut [Keyspaces; 2], load: impl Fn(&mut Keyspaces)) -> usize {
    change(groups, Change::Move { space: BANK, key: "m".into(), to: GroupId(2) });
    let moving = groups[0].own_move().unwrap().clone();
    let mut frozen = 0;
    for _ in 0..30 {
        let [source, target] = groups;
        if let Some(since) = target.transfer.cursor.end {
            change(groups, Change::Finish { id: moving.id, since });
            return frozen;
        }
        load(source);
        if target.transfer.cursor.is_caught_up {
            source.freeze(moving.id);
            frozen += 1;
        }
        target.stage(source.chunk(&moving, &target.transfer.cursor).unwrap()).unwrap();
    }
    panic!("the move does not end");
}

/// Takes a backup, and restores it. `meanwhile` runs after the cut.
fn restored(groups: &mut [Keyspaces; 2], meanwhile: impl Fn(&mut [Keyspaces; 2])) -> Keyspaces {
    let mut export = Export::new(7, &groups[0]).unwrap();
    let mut writes = WriteBatch::default();
    let mut last = Bytes::new();
    loop {
        match export.poll(&groups[0]) {
            ExportStep::Change(step) => change(groups, step),
            ExportStep::Read(group, request) => {
                for (key, value) in
                    export.on_part(groups[group.0 as usize - 1].export(&request).unwrap().unwrap())
                {
                    assert!(std::mem::replace(&mut last, key.clone()) < key);
                    writes.put(key, value);
                }
            }
            ExportStep::Cut => {
                assert!(export.cut(&groups[0]));
                groups[0].commit().unwrap();
                meanwhile(groups);
            }
            ExportStep::Done => break,
        }
    }
    let mut map = groups[0].table.map().clone();
    map.commit(writes).unwrap();
    let mut state = Keyspaces::open(map).unwrap();
    let mut position = Bytes::new();
    crate::processes::detach(&mut state, synod_replica::ClusterId(1), NodeId(1), Index(100)).unwrap();
    while let Some(next) = state.absorb_export(position).unwrap() {
        position = next;
    }
    state
}

#[test]
fn the_receipts_of_other_ranges_do_not_lengthen_a_freeze() {
    let load =
        |source: &mut Keyspaces| ["a"; 2_500].iter().chain(&["z"]).for_each(|key| _ = write(source, key));
    assert_eq!(move_range(&mut two_groups(), load), 1);
}

#[test]
fn each_chunk_raises_the_clock_of_the_target() {
    let mut groups = two_groups();
    change(&mut groups, Change::Move { space: BANK, key: "m".into(), to: GroupId(2) });
    let [source, target] = &mut groups;
    let moving = source.own_move().unwrap().clone();
    source.freeze(moving.id);
    for _ in 0..4 {
        let read = Version(source.version().0 + 1_000);
        source.raise(read);
        target.stage(source.chunk(&moving, &target.transfer.cursor).unwrap()).unwrap();
        assert!(target.version() >= read);
    }
    assert!(target.transfer.cursor.end.is_some());
}

#[test]
fn versions_and_receipts_of_many_parts_are_moved_and_exported() {
    let mut groups = two_groups();
    let names = || (0..2_500).map(|number| format!("m{number}"));
    let all = |state: &Keyspaces, at| {
        state
            .page_in(View::At(at), Start { space: BANK, prefix: b"", after: b"", last: None }, usize::MAX)
            .unwrap()
            .pairs
    };
    let keys: Vec<_> = names().chain(["m".into()]).map(|name| write(&mut groups[0], &name)).collect();
    let at = groups[0].version();
    names().for_each(|name| _ = write(&mut groups[0], &name));
    let old = all(&groups[0], at);
    move_range(&mut groups, |_| ());
    assert!(all(&groups[1], at) == old && keys.iter().all(|key| groups[1].receipt(key) != Ok(None)));

    let keys: Vec<_> = names().map(|name| write(&mut groups[1], &name)).collect();
    let current = all(&groups[1], groups[1].version());
    let state =
        restored(&mut groups, |[_, second]| names().for_each(|name| _ = write(second, &(name + "0"))));
    assert!(all(&state, state.version()) == current && keys.iter().all(|key| state.receipt(key) != Ok(None)));
}

#[test]
fn a_transaction_that_a_restore_reports_as_aborted_has_no_effect() {
    let mut groups = two_groups();
    let process = ProcessId::Keyspace(BANK);
    let txn = TxnId { coordinator: NodeId(99 << 40), epoch: 1, number: 1 };
    let step = |sequence, record: ParticipantRecord| {
        Step::new(
            process,
            Entry::Records { incarnation: 2, sequence, replaces: false, records: vec![record.to_bytes()] },
        )
    };
    let work = vec![vec![KeyOp::Put { key: "a".into(), value: Some("1".into()), ttl: None }].to_bytes()];
    let prepared =
        ParticipantRecord::Prepared { txn, floor: txn, addresses: Vec::new(), peers: Vec::new(), work };
    groups[0].take_step(Index(2), Step::new(process, Entry::Begin { member: NodeId(1), nonce: 0 })).unwrap();
    groups[0].take_step(Index(3), Step { resolution: Resolution::InDoubt, ..step(0, prepared) }).unwrap();
    let state = restored(&mut groups, |[first, _]| {
        let committed = step(1, ParticipantRecord::Committed { txn });
        first.take_step(Index(4), committed.with_writes([("a".into(), Some("1".into()))].into())).unwrap();
        assert_ne!(first.value(BANK, b"a"), Ok(None));
    });
    assert_eq!(state.value(BANK, b"a"), Ok(None));
}

#[test]
fn a_cut_waits_for_a_fenced_transaction_even_if_the_other_group_was_removed() {
    let mut groups = two_groups();
    let mut export = Export::new(7, &groups[0]).unwrap();
    change(&mut groups, Change::Drain { group: GroupId(2) });
    let [first, _] = &mut groups;
    let placement = first.membership().unwrap().layout.placement;
    first.change_layout(Change::Remove { group: GroupId(2), placement }).unwrap().unwrap();
    assert!(first.division().is_none());
    while let ExportStep::Change(change) = export.poll(first) {
        first.change_layout(change).unwrap().unwrap();
    }

    let txn = TxnId { coordinator: NodeId(11), epoch: 1, number: 1 };
    let work = vec![vec![KeyOp::Put { key: "a".into(), value: None, ttl: None }].to_bytes()];
    let peers = vec![commit::Peer { id: crate::state::LOCKS, incarnation: 0 }];
    let prepared = ParticipantRecord::Prepared { txn, floor: txn, addresses: Vec::new(), peers, work };
    for (record, is_cut) in [(prepared, false), (ParticipantRecord::Aborted { txn }, true)] {
        first.follow_promises(ProcessId::Keyspace(BANK), &[record.to_bytes()]);
        assert_eq!(export.cut(first), is_cut);
    }
}

#[test]
fn a_drop_waits_until_the_first_group_has_all_receipts() {
    let mut groups = two_groups();
    move_range(&mut groups, |_| ());
    let keys: Vec<_> = (0..2_500).map(|_| write(&mut groups[1], "z")).collect();
    let try_drop = |first: &mut Keyspaces| {
        first.execute(Index(9), Command::Drop { name: "bank".into(), force: true }).unwrap();
        first.registry().keyspace("bank").is_none()
    };
    assert!(!try_drop(&mut groups[0]));
    let id = groups[0].closing().unwrap().id;
    change(&mut groups, Change::Closed { id, has_keys: true });

    let [first, second] = &mut groups;
    assert!(!second.is_home_of(&keys[0]), "a new abort would not be collected");
    while !try_drop(first) {
        let batch = second.receipt_batch(first.transfer.collection.clone().unwrap()).unwrap().unwrap();
        first.collect_receipts(batch).unwrap();
    }
    assert!(keys.iter().all(|key| first.receipt(key) != Ok(None)));
}

#[test]
fn a_receipt_moves_to_a_group_where_another_request_has_its_key() {
    let mut groups = two_groups();
    let keys = ["one", "other"].map(|request| IdempotencyKey {
        anchor: Some((BANK, "z".into())),
        ..IdempotencyKey::new("reused".into(), request.into())
    });
    for (group, key) in groups.iter_mut().zip(keys.clone()) {
        group.execute_work(&Vec::new(), Once::Key { key }).unwrap();
    }
    move_range(&mut groups, |_| ());
    assert!(keys.iter().all(|key| matches!(groups[1].receipt(key), Ok(Some(Receipt::Transaction { .. })))));
}

#[test]
fn an_internal_receipt_lasts_exactly_while_a_duplicate_could_be_accepted() {
    let mut groups = two_groups();
    let key = |number: u64| IdempotencyKey {
        anchor: Some((BANK, "z".into())),
        expires: Some(Version(1_000_000)),
        ..IdempotencyKey::new(format!("forwarded {number}").into(), Bytes::new())
    };
    let is_executed = |state: &mut Keyspaces, number| {
        state.execute_work(&Vec::new(), Once::Key { key: key(number) }) != Ok(Executed::Skipped)
    };
    let mut lasting = Vec::new();
    for number in 0..2_500 {
        assert!(is_executed(&mut groups[0], number));
        lasting.push(write(&mut groups[0], "z"));
    }
    move_range(&mut groups, |_| ());

    let target = &mut groups[1];
    for (version, is_kept) in [(1_000_000, true), (1_000_001, false)] {
        target.raise(Version(version));
        let elapsed = Elapsed::new(target.age(), Duration::ZERO);
        while target.expire(Retention::default(), elapsed) == Ok(Some(Duration::ZERO)) {}
        for number in 0..2_500 {
            assert_eq!(target.receipt(&key(number)) != Ok(None), is_kept);
            assert!(!is_executed(target, number));
        }
    }
    assert!(lasting.iter().all(|key| target.receipt(key) != Ok(None)));
}

#[test]
fn a_range_stays_frozen_once_its_last_chunk_may_have_been_sent() {
    let mut groups = two_groups();
    change(&mut groups, Change::Move { space: BANK, key: "m".into(), to: GroupId(2) });
    let source = &mut groups[0];
    let id = source.own_move().unwrap().id;
    let txn = TxnId { coordinator: NodeId(12), epoch: 1, number: 1 };
    let work = vec![vec![KeyOp::Get { key: "z".into() }].to_bytes()];
    let prepared =
        ParticipantRecord::Prepared { txn, floor: txn, addresses: Vec::new(), peers: Vec::new(), work };
    for (record, is_thawed) in [(prepared, true), (ParticipantRecord::Aborted { txn }, false)] {
        source.follow_promises(ProcessId::Keyspace(BANK), &[record.to_bytes()]);
        source.freeze(id);
        source.thaw(id);
        assert_eq!(source.serves(BANK, "n"), is_thawed);
    }
}

#[test]
fn a_page_asks_only_the_owners_of_its_keys() {
    let mut groups = two_groups();
    ["a", "l", "lü", "m", "m\0", "z"].iter().for_each(|key| _ = write(&mut groups[0], key));
    change(&mut groups, Change::Split { space: BANK, key: "x".into() });
    move_range(&mut groups, |_| ());
    let list = |prefix: &str, after: &str, limit| {
        let mut pager = Pager::new(BANK, &KeyOp::Scan { prefix: prefix.into(), after: after.into(), limit });
        let mut asked = Vec::new();
        loop {
            let GroupId(owner) = pager.owner(&groups[0].membership().unwrap().layout);
            asked.push(owner);
            let state = &groups[owner as usize - 1];
            let (slice, ttls) = state.read_range(pager.query(), state.version()).unwrap().unwrap().found;
            if let Some(commit::Found::Pairs { pairs, .. }) = pager.on_slice(slice, ttls) {
                return (Vec::from_iter(pairs.into_iter().map(|(key, _)| key)).join(" "), asked);
            }
        }
    };
    assert_eq!(list("", "", 9), ("a l lü m m\0 z".into(), vec![1, 2, 1]));
    assert_eq!(list("", "", 3), ("a l lü".into(), vec![1]));
    assert_eq!(list("l", "a", 9), ("l lü".into(), vec![1]));
    assert_eq!(list("m", "m", 9), ("m\0".into(), vec![2]));
    assert_eq!(list("", "x", 9), ("z".into(), vec![1]));
}

#[test]
fn only_the_read_of_a_recently_changed_key_reveals_its_own_version() {
    let [mut state, _] = two_groups();
    write(&mut state, "a");
    let put = KeyOp::Put { key: "b".into(), value: Some("1".into()), ttl: None };
    state.execute_work(&vec![(BANK, vec![put])], Once::Untracked).unwrap();
    let revealed = |key: &str| {
        let pager = Pager::new(BANK, &KeyOp::Get { key: key.into() });
        state.read_range(pager.query(), state.version()).unwrap().unwrap().found.0.revealed
    };
    assert!(revealed("a") < state.version());
    assert_eq!(revealed("b"), state.version());
}
