mod orders;
mod saga_start;
mod timers;
mod work;

use super::*;
use synod_protocols::commit::Item;
use synod_replica::map::{AnyMap, MemoryState};

fn empty() -> Keyspaces {
    Keyspaces::open(SharedMap::new(AnyMap::new(MemoryState::default()))).expect("empty")
}

fn create(name: &str, model: Model) -> Command {
    let founders = vec![NodeId(2), NodeId(1)];
    Command::Create { name: name.to_owned(), model, founders, secret: Secret([1, 2]) }
}

fn apply(machine: &mut Keyspaces, index: u64, command: &Command) -> Result<Done, Refusal> {
    match machine
        .apply(&Context { index: Index(index), ..Context::default() }, command.to_log())
        .expect("a map in memory does not fail")
    {
        Response::Registry(done) => done,
        other => panic!("{other:?}"),
    }
}

fn put_value(machine: &mut Keyspaces, space: KeyspaceId, key: &[u8], value: Bytes) {
    machine.table.put(&value_key(space, key), Item::from(value).to_bytes());
}

#[test]
fn a_keyspace_is_named_by_its_entry_and_is_made_once() {
    let mut machine = empty();
    let made = apply(&mut machine, 7, &create("feed", Model::Causal));
    let space = Keyspace {
        id: KeyspaceId(107),
        name: "feed".into(),
        model: Model::Causal,
        founders: vec![NodeId(1), NodeId(2)],
    };
    assert_eq!(made, Ok(Done::Keyspace(space.clone())));
    assert_eq!(apply(&mut machine, 8, &create("feed", Model::Causal)), Ok(Done::Keyspace(space.clone())));
    let other = apply(&mut machine, 9, &create("feed", Model::Eventual));
    assert_eq!(other, Err(Refusal::OtherModel("feed".into(), Model::Causal)));
    let drop = Command::Drop { name: "feed".into(), force: false };
    assert_eq!(apply(&mut machine, 10, &drop), Ok(Done::Keyspace(space)));
    assert_eq!(apply(&mut machine, 11, &drop), Err(Refusal::Unknown("feed".into())));
}

#[test]
fn names_are_checked_and_shared_by_keyspaces_and_external_participants() {
    let mut machine = empty();
    for name in ["", "Feed", "9", "a/b", "a b", &"a".repeat(65)] {
        let refused = apply(&mut machine, 1, &create(name, Model::Causal));
        assert!(matches!(refused, Err(Refusal::Name(_))), "{name:?}");
    }
    apply(&mut machine, 2, &create("bank", Model::Linearizable)).expect("made");
    let register = |name: &str, text: &'static [u8]| Command::Register {
        name: name.into(),
        description: Bytes::from_static(text),
    };
    assert_eq!(apply(&mut machine, 3, &register("bank", b"x")), Err(Refusal::Taken("bank".into())));
    apply(&mut machine, 4, &register("pg", b"one")).expect("made");
    let again = apply(&mut machine, 5, &register("pg", b"two"));
    let moved = ExternalParticipant {
        id: KeyspaceId(104),
        name: "pg".into(),
        description: Bytes::from_static(b"two"),
    };
    assert_eq!(again, Ok(Done::ExternalParticipant(moved)));
    assert_eq!(apply(&mut machine, 6, &create("pg", Model::Causal)), Err(Refusal::Taken("pg".into())));
}

#[test]
fn the_registry_survives_a_restart_and_unreadable_commands_are_refused() {
    let mut machine = empty();
    apply(&mut machine, 1, &create("feed", Model::Causal)).expect("made");
    machine.commit().expect("committed");
    apply(&mut machine, 2, &create("lost", Model::Causal)).expect("made");
    let registry = {
        let again = Keyspaces::open(machine.table.map().clone()).expect("the same");
        again.registry().clone()
    };
    assert_eq!(
        registry.keyspaces().map(|space| space.name.as_str()).collect::<Vec<_>>(),
        ["default", "feed"]
    );
    assert_eq!(registry.secret(), Some(Secret([1, 2])));
    assert_eq!(Command::from_log(&Bytes::from_static(&[TAG, 99])), Some(Err(Refusal::Malformed)));
    assert_eq!(format!("{registry:?}").matches("Secret(..)").count(), 1, "it is not shown");
}

#[test]
fn a_keyspace_that_holds_keys_is_dropped_with_force_alone_and_leaves_nothing() {
    let mut machine = empty();
    for (index, name) in [(1, "one"), (2, "two")] {
        apply(&mut machine, index, &create(name, Model::Linearizable)).expect("made");
        for key in ["a", "ab", "b"] {
            put_value(&mut machine, KeyspaceId::created_by(Index(index)), key.as_bytes(), "x".into());
        }
    }
    let keys = |machine: &Keyspaces, space, prefix: &[u8], after: &[u8], max| {
        let values = machine
            .values(KeyspaceId::created_by(Index(space)), prefix, after, max)
            .expect("a map in memory does not fail");
        values.into_iter().map(|(key, _)| String::from_utf8_lossy(&key).into_owned()).collect::<Vec<_>>()
    };
    assert_eq!(keys(&machine, 1, b"a", b"", 9), ["a", "ab"]);
    assert_eq!(keys(&machine, 1, b"", b"a", 1), ["ab"]);
    let mut drop = |force| apply(&mut machine, 9, &Command::Drop { name: "one".into(), force });
    assert_eq!(drop(false), Err(Refusal::HoldsKeys("one".into())));
    assert!(drop(true).is_ok());
    assert_eq!(keys(&machine, 1, b"", b"", 9), [""; 0]);
    assert_eq!(keys(&machine, 2, b"", b"", 9), ["a", "ab", "b"]);
}

#[test]
fn the_first_secret_is_never_replaced() {
    let mut machine = empty();
    let seal = |secret| Command::Seal { secret: Secret(secret) };
    assert_eq!(apply(&mut machine, 1, &seal([7, 8])), Ok(Done::Sealed));
    assert_eq!(apply(&mut machine, 2, &seal([9, 9])), Ok(Done::Sealed));
    apply(&mut machine, 3, &create("feed", Model::Causal)).expect("made");
    assert_eq!(machine.registry().secret(), Some(Secret([7, 8])));
}

fn step(machine: &mut Keyspaces, index: u64, step: Step) -> Verdict {
    match machine.execute(Index(index), Command::Process { step }).expect("a map in memory does not fail") {
        Response::Process(verdict) => verdict,
        other => panic!("{other:?}"),
    }
}

fn begin(machine: &mut Keyspaces, index: u64, process: ProcessId) -> Verdict {
    step(machine, index, Step::new(process, Entry::Begin { member: NodeId(1), nonce: 1 }))
}

fn records(incarnation: u64, sequence: u64, replaces: bool, records: &[&'static str]) -> Entry {
    let records = records.iter().map(|record| Bytes::from(*record)).collect();
    Entry::Records { incarnation, sequence, replaces, records }
}

fn texts(machine: &Keyspaces, process: ProcessId) -> Vec<String> {
    let records = machine.records(process).expect("a map in memory does not fail");
    records.iter().map(|record| String::from_utf8_lossy(record).into_owned()).collect()
}

#[test]
fn only_records_of_the_current_incarnation_are_added_and_they_survive_a_restart() {
    let mut machine = empty();
    let process = ProcessId::Coordinator;
    assert_eq!(begin(&mut machine, 3, process), Verdict::Began);
    let one = step(&mut machine, 4, Step::new(process, records(3, 0, false, &["a", "b"])));
    let other = step(&mut machine, 5, Step::new(ProcessId::Orchestrator, records(3, 1, false, &["x"])));
    assert_eq!((one, other), (Verdict::Accepted, Verdict::Stale));
    assert_eq!(begin(&mut machine, 6, process), Verdict::Began);
    let stale = step(&mut machine, 7, Step::new(process, records(3, 1, true, &["c"])));
    let broken = step(&mut machine, 8, Step::new(process, records(6, 1, true, &["c"])));
    assert_eq!((stale, broken), (Verdict::Stale, Verdict::Broken));
    assert_eq!(step(&mut machine, 9, Step::new(process, records(6, 0, false, &["d"]))), Verdict::Accepted);
    assert_eq!(texts(&machine, process), ["a", "b", "d"]);
    let (entries, more) = machine.journals_size().expect("a map in memory does not fail");
    assert_eq!(entries, 2, "what counts, and no more");
    assert_eq!(step(&mut machine, 10, Step::new(process, records(6, 1, true, &["e"]))), Verdict::Accepted);
    machine.commit().expect("committed");
    assert_eq!(
        step(&mut machine, 11, Step::new(process, records(6, 2, false, &["lost"]))),
        Verdict::Accepted
    );
    let machine = Keyspaces::open(machine.table.map().clone()).expect("the same");
    assert_eq!(texts(&machine, process), ["e"]);
    let (entries, less) = machine.journals_size().expect("a map in memory does not fail");
    assert!(entries == 1 && less > 0 && less < more, "{less} bytes after {more}");
    assert_eq!(machine.journal(process), Ok(Journal { incarnation: Index(6), entries: 2 }));
}

#[test]
fn values_are_written_with_the_records_that_count_and_with_no_others() {
    let mut machine = empty();
    apply(&mut machine, 1, &create("bank", Model::Linearizable)).expect("made");
    let space = KeyspaceId(101);
    let process = ProcessId::Keyspace(KeyspaceId(101));
    let put = |machine: &mut Keyspaces, index, incarnation, sequence, value: &'static str| {
        let writes = vec![("k".to_owned(), Some(Item::from(value)))];
        let entry = records(incarnation, sequence, false, &["r"]);
        step(machine, index, Step { writes, resolution: Resolution::InDoubt, ..Step::new(process, entry) })
    };
    begin(&mut machine, 2, process);
    assert_eq!(put(&mut machine, 3, 2, 0, "one"), Verdict::Accepted);
    begin(&mut machine, 4, process);
    assert_eq!(put(&mut machine, 5, 2, 1, "two"), Verdict::Stale);
    assert_eq!(machine.value(space, b"k"), Ok(Some(Bytes::from("one"))));
    let drop = Command::Drop { name: "bank".into(), force: true };
    assert_eq!(apply(&mut machine, 6, &drop), Err(Refusal::InTransaction("bank".into())));
    let entry = records(4, 0, true, &["s"]);
    step(&mut machine, 7, Step { resolution: Resolution::Manual, ..Step::new(process, entry) });
    assert_eq!(machine.resolution(space), Ok(Resolution::Manual));
    assert!(apply(&mut machine, 8, &drop).is_ok(), "what a person has ended does not keep it");
    assert_eq!(machine.resolution(space), Ok(Resolution::Settled));
    assert_eq!(machine.value(space, b"k"), Ok(None));
    assert_eq!(texts(&machine, process), [""; 0]);
    assert_eq!(put(&mut machine, 9, 4, 1, "late"), Verdict::Stale, "the keyspace is gone");
    assert_eq!(begin(&mut machine, 10, process), Verdict::Stale);
}

#[test]
fn processes_that_must_run_are_known_as_soon_as_the_log_says_so_and_after_a_restart() {
    let mut machine = empty();
    apply(&mut machine, 1, &create("bank", Model::Linearizable)).expect("made");
    let bank = ProcessId::Keyspace(KeyspaceId(101));
    begin(&mut machine, 2, bank);
    assert!(machine.must_run().is_empty(), "it has promised nothing");
    begin(&mut machine, 3, ProcessId::Coordinator);
    let stands = |machine: &mut Keyspaces, index, sequence, resolution| {
        let entry = records(2, sequence, true, &["r"]);
        step(machine, index, Step { resolution, ..Step::new(bank, entry) })
    };
    stands(&mut machine, 4, 0, Resolution::InDoubt);
    let both = MustRun::from_iter([(bank, Index(2)), (ProcessId::Coordinator, Index(3))]);
    assert_eq!(machine.must_run(), &both);
    machine.commit().expect("committed");
    let mut machine = Keyspaces::open(machine.table.map().clone()).expect("the same");
    assert_eq!(machine.must_run(), &both);
    stands(&mut machine, 5, 1, Resolution::Settled);
    begin(&mut machine, 6, ProcessId::Coordinator);
    assert_eq!(machine.must_run(), &MustRun::from_iter([(ProcessId::Coordinator, Index(6))]));
}

#[test]
fn contacts_of_a_keyspace_are_limited_and_deleted_with_it() {
    let mut machine = empty();
    apply(&mut machine, 1, &create("bank", Model::Linearizable)).expect("made");
    apply(&mut machine, 2, &create("feed", Model::Causal)).expect("made");
    let contact = |endpoints: &[&str]| Contact {
        participant: NodeId(9),
        endpoints: endpoints.iter().map(|&endpoint| endpoint.to_owned()).collect(),
        reply_token: "token".to_owned(),
        user: "ann".to_owned(),
    };
    let keep = |space: u64, coordinator: u64, contact: &Contact| Command::Contact {
        space: KeyspaceId::created_by(Index(space)),
        coordinator: NodeId(coordinator),
        contact: contact.clone(),
    };
    let first = contact(&["http://a:1"]);
    let moved = contact(&["http://b:1", "http://b:2"]);
    assert_eq!(apply(&mut machine, 3, &keep(1, 100, &first)), Ok(Done::Contact));
    assert_eq!(apply(&mut machine, 4, &keep(1, 100, &moved)), Ok(Done::Contact), "the latest counts");
    for (space, contact, refusal) in [
        (7, &first, Refusal::Unknown("keyspace 107".into())),
        (2, &first, Refusal::Unknown("keyspace 102".into())),
        (1, &contact(&[]), Refusal::Endpoints),
        (1, &contact(&["http://a"; CONTACT_ENDPOINTS_MAX + 1]), Refusal::Endpoints),
        (1, &contact(&[&"x".repeat(CONTACT_ENDPOINT_BYTES_MAX + 1)]), Refusal::Endpoints),
    ] {
        assert_eq!(apply(&mut machine, 5, &keep(space, 101, contact)), Err(refusal));
    }
    for more in 1..CONTACTS_MAX as u64 {
        assert_eq!(apply(&mut machine, 5 + more, &keep(1, 100 + more, &first)), Ok(Done::Contact));
    }
    assert_eq!(apply(&mut machine, 100, &keep(1, 999, &first)), Err(Refusal::Coordinators));
    assert_eq!(apply(&mut machine, 101, &keep(1, 100, &first)), Ok(Done::Contact), "known ones may move");
    machine.commit().expect("committed");
    let mut machine = Keyspaces::open(machine.table.map().clone()).expect("the same");
    assert_eq!(machine.contact(KeyspaceId(101), NodeId(100)).expect("read"), Some(first.clone()));
    assert_eq!(machine.contact(KeyspaceId(102), NodeId(100)).expect("read"), None);
    let drop = Command::Drop { name: "bank".into(), force: false };
    apply(&mut machine, 102, &drop).expect("dropped");
    assert_eq!(machine.contact(KeyspaceId(101), NodeId(100)).expect("read"), None);
}

#[test]
fn no_scan_of_a_journal_begins_before_its_last_checkpoint() {
    let mut machine = empty();
    let process = ProcessId::Coordinator;
    begin(&mut machine, 3, process);
    step(&mut machine, 9, Step::new(process, records(3, 0, true, &["a"])));
    // It stands for the removed records that a storage engine would have to pass.
    let earlier = [&b"r"[..], &[0xff; 8], &5_u64.to_be_bytes()].concat();
    machine.table.put(&earlier, vec![Bytes::from("passed")].to_bytes());
    assert_eq!(texts(&machine, process), ["a"]);
    assert_eq!(machine.journals_size().map(|(entries, _)| entries), Ok(1));
    step(&mut machine, 10, Step::new(process, records(3, 1, true, &["b"])));
    assert!(machine.table.get(&earlier).is_ok_and(|record| record.is_some()));
}

#[test]
fn a_large_keyspace_is_unreadable_at_once_and_removed_in_steps() {
    const KEYS: u32 = 5_000;
    let mut machine = empty();
    for (index, name) in [(1, "one"), (2, "two"), (3, "three")] {
        apply(&mut machine, index, &create(name, Model::Linearizable)).expect("made");
        (0..KEYS).for_each(|key| {
            put_value(
                &mut machine,
                KeyspaceId::created_by(Index(index)),
                key.to_string().as_bytes(),
                "x".into(),
            )
        });
    }
    machine.commit().expect("committed");
    for (index, name) in [(4, "one"), (5, "three")] {
        apply(&mut machine, index, &Command::Drop { name: name.into(), force: true }).expect("dropped");
    }
    assert_eq!(machine.value(KeyspaceId(101), b"999"), Ok(None));
    assert_eq!(machine.values(KeyspaceId(101), b"", b"", 9), Ok(Vec::new()));
    machine.commit().expect("committed");

    let mut before = 3 * KEYS;
    for round in 0.. {
        let left = stored_values(&machine);
        // The first round includes both commands and their commit.
        let most = if round == 0 { 2_000 } else { 300 };
        assert!((1..most).contains(&(before - left)), "from {before} values to {left}");
        before = left;
        machine = match round % 3 {
            0 => Keyspaces::open(machine.table.map().clone()).expect("the same"),
            1 => machine.reload().map(|()| machine).expect("the same"),
            _ => machine,
        };
        match (machine.is_sweeping(), round % 2) {
            (false, _) => break,
            (true, 0) => machine.commit().expect("committed"),
            (true, _) => machine.sweep_if_idle().expect("swept"),
        }
    }
    assert_eq!(before, KEYS);
    assert_eq!(machine.values(KeyspaceId(102), b"", b"", usize::MAX).expect("read").len(), KEYS as usize);
}

/// Counts the values of all keyspaces in the map, including dropped ones.
fn stored_values(machine: &Keyspaces) -> u32 {
    let mut count = 0;
    let mut visit = |_: Bytes, _: &Bytes| {
        count += 1;
        ControlFlow::Continue(())
    };
    machine.table.scan(b"v", &mut visit).expect("a map in memory does not fail");
    count
}

#[test]
fn a_list_reads_one_value_more_than_fits_into_its_page() {
    let mut machine = empty();
    apply(&mut machine, 1, &create("one", Model::Linearizable)).expect("made");
    for (bytes, count) in [(1, 9), (LIST_BYTES_MAX / 4, 4), (LIST_BYTES_MAX, 2)] {
        let value = Bytes::from(vec![0; bytes]);
        (1..10).for_each(|key| put_value(&mut machine, KeyspaceId(101), &[key], value.clone()));
        assert_eq!(machine.values(KeyspaceId(101), b"", b"", 99).expect("read").len(), count);
    }
}

#[test]
fn the_first_group_does_not_join_even_with_its_own_key() {
    let from = |first| Box::new(Layout::new(NodeId(first), Vec::new(), Duration::ZERO, GroupKey([1; 32])));
    let change = Change::Add {
        invitation: from(1),
        coordinator: NodeId(2),
        key: GroupKey([2; 32]),
        endpoints: Vec::new(),
    };
    let mut machine = empty();
    assert!(matches!(machine.apply_to_groups(GroupCommand::Change { change }), Ok(Ok(()))));
    let join = GroupCommand::Join { coordinator: NodeId(1), invitation: from(2), secret: Secret([1, 2]) };
    assert!(matches!(machine.apply_to_groups(join), Ok(Err(_))));
}

#[test]
fn joining_replaces_the_secret_once() {
    let mut machine = empty();
    machine.registry.seal(Secret([1, 2]));
    for secret in [Secret([3, 4]), Secret([5, 6])] {
        let invitation = Box::new(Layout::new(NodeId(1), Vec::new(), Duration::ZERO, GroupKey([1; 32])));
        let join = GroupCommand::Join { coordinator: NodeId(2), invitation, secret };
        assert!(matches!(machine.apply_to_groups(join), Ok(Ok(()))));
        assert_eq!(machine.registry().secret(), Some(Secret([3, 4])));
    }
}
