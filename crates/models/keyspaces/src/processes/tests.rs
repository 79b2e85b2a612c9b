mod orphans;

use super::*;
use crate::state::{Command, Journal, Model, Resolution, Response, Secret, Version};
use bytes::Bytes;
use synod_protocols::commit::{self, Decision, KeyOp, TxnId};
use synod_protocols::log::Ticket;
use synod_protocols::{Wire, saga};
use synod_replica::ClusterId;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::{DataModel, SharedMap};

const CLUSTER: ClusterId = ClusterId(COORDINATOR_MIN + 1);
const TIMEOUT: Duration = Duration::from_secs(10);
/// The keyspaces that the first two entries create.
const SPACES: [KeyspaceId; 2] = [KeyspaceId(101), KeyspaceId(102)];
const BALANCE: u64 = 100;

/// A log whose entries are applied at once, and the clock of its members.
struct Log {
    state: Keyspaces,
    index: Index,
    now: Time,
    /// All notices of the hosts.
    notices: Vec<Notice>,
}

fn host(member: u64) -> ProcessHost {
    host_of(CLUSTER, member)
}

fn host_of(cluster: ClusterId, member: u64) -> ProcessHost {
    let coordinator = commit::Config::new(coordinator_of(cluster));
    ProcessHost::new(HostConfig {
        member: NodeId(member),
        coordinator,
        orchestrator: saga::Limits::default(),
        waiting_max: hosted::HELD_MAX + 1,
    })
}

impl Log {
    /// Creates a log with an account in each keyspace. Also returns the leader.
    fn new() -> (Log, ProcessHost) {
        let state = Keyspaces::open(SharedMap::new(AnyMap::new(MemoryState::default()))).expect("empty");
        let mut log = Log { state, index: Index::ZERO, now: Time::from_millis(1), notices: Vec::new() };
        for name in ["one", "two"] {
            let model = Model::Linearizable;
            let secret = Secret([1, 2]);
            log.apply(&Command::Create { name: name.into(), model, founders: vec![NodeId(1)], secret });
        }
        let mut leader = host(1);
        log.run(&mut leader, Input::Role { leads: true }, usize::MAX);
        let value = || Some(Bytes::from(BALANCE.to_string()));
        let put = || vec![KeyOp::Put { key: "account".into(), value: value(), ttl: None }];
        assert_eq!(log.decision(&mut leader, 1, [put(), put()]), Some(Decision::Commit));
        (log, leader)
    }

    fn apply(&mut self, command: &Command) -> Response {
        self.index = self.index.next();
        self.state.execute(self.index, command.clone()).expect("a map in memory does not fail")
    }

    fn propose(&mut self, Proposal { id, step }: Proposal) -> Input {
        let Response::Process(verdict) = self.apply(&Command::Process { step }) else {
            panic!("an entry of a process is answered in kind")
        };
        Input::Proposed { proposal: id, outcome: Ok((self.index, verdict)) }
    }

    /// Passes an input to a host, and applies its proposals until there are no more, or until `entries_max`
    /// of them are applied. Returns the replies and the remaining proposals.
    fn run(
        &mut self,
        host: &mut ProcessHost,
        input: Input,
        entries_max: usize,
    ) -> (Vec<Reply>, VecDeque<Proposal>) {
        let mut replies = Vec::new();
        let mut proposals = VecDeque::new();
        let mut next = Some(input);
        let mut entries = 0;
        while let Some(input) = next {
            let mut out = Outbox::default();
            host.step(self.now, input, &self.state, &mut out);
            // A participant in doubt may also ask a keyspace that was deleted.
            out.messages.retain(|sent| !matches!(sent.message, commit::Message::Ask { .. }));
            assert!(out.messages.is_empty() && out.services.is_empty(), "all processes are on this log");
            replies.extend(out.replies);
            self.notices.extend(out.notices);
            proposals.extend(out.proposals);
            let proposal = if entries < entries_max { proposals.pop_front() } else { None };
            entries += usize::from(proposal.is_some());
            next = proposal.map(|proposal| self.propose(proposal));
        }
        (replies, proposals)
    }

    /// Lets time pass until the host waits for nothing.
    fn settle(&mut self, host: &mut ProcessHost) {
        for _ in 0..1_000 {
            self.run(host, Input::Timeout, usize::MAX);
            let Some(deadline) = host.deadline() else { return };
            self.now = self.now.max(deadline);
        }
        panic!("the host never rests");
    }

    /// Runs a transaction and returns its outcome.
    fn decision(&mut self, host: &mut ProcessHost, ticket: u64, work: [Vec<KeyOp>; 2]) -> Option<Decision> {
        let (replies, _) = self.run(host, run(ticket, work), usize::MAX);
        decision(&replies)
    }

    /// Opens the state again, as after a restart.
    fn reopen(mut self) -> Log {
        self.state.commit().expect("committed");
        Log { state: Keyspaces::open(self.state.table.map().clone()).expect("the same"), ..self }
    }

    /// Passes an input to a host, and applies all its proposals. Returns its other effects.
    fn run_with_external(&mut self, host: &mut ProcessHost, input: Input) -> Outbox {
        let mut out = Outbox::default();
        host.step(self.now, input, &self.state, &mut out);
        while !out.proposals.is_empty() {
            let input = self.propose(out.proposals.remove(0));
            host.step(self.now, input, &self.state, &mut out);
        }
        out
    }

    /// Returns the position of a read that sees all commits.
    fn latest(&self) -> (NodeId, Version) {
        (coordinator_of(CLUSTER), self.state.version())
    }

    /// Lists a keyspace for a client. Returns `key=value` for each pair, and the transaction in doubt.
    fn list(&self, space: KeyspaceId, (prefix, after): (&str, &str), max: usize) -> (String, Option<TxnId>) {
        let range = (prefix.as_bytes(), after.as_bytes());
        let page = self.state.visible_values(self.latest(), space, range, max).expect("readable");
        let pair = |(key, item): &(Bytes, synod_protocols::commit::Item)| {
            format!("{}={}", key.escape_ascii(), item.value.escape_ascii())
        };
        (page.found.iter().map(pair).collect::<Vec<_>>().join(" "), page.in_doubt)
    }

    fn balances(&self) -> [u64; 2] {
        SPACES.map(|space| {
            let value = self.state.value(space, b"account").expect("a map in memory does not fail");
            String::from_utf8_lossy(&value.expect("an account")).parse().expect("a number")
        })
    }
}

fn run(ticket: u64, work: [Vec<KeyOp>; 2]) -> Input {
    let branches = SPACES.map(|space| NodeId(space.0)).into_iter().zip(work.map(|ops| ops.to_bytes()));
    Input::Run { ticket: Ticket(ticket), branches: branches.collect(), timeout: TIMEOUT }
}

fn transfer(amount: i64) -> [Vec<KeyOp>; 2] {
    [-amount, amount].map(|by| vec![KeyOp::Add { key: "account".into(), by, at_least: Some(0) }])
}

fn decision(replies: &[Reply]) -> Option<Decision> {
    replies.iter().find_map(|reply| match &reply.outcome {
        Outcome::Decided { decision, .. } => Some(*decision),
        _ => None,
    })
}

#[test]
fn another_member_can_take_over_after_every_entry() {
    let mut moved = 0;
    let mut unmoved = 0;
    for entries in 0.. {
        let (mut log, mut old) = Log::new();
        let (replies, late) = log.run(&mut old, run(2, transfer(30)), entries);
        let is_complete = late.is_empty();
        let mut new = host(2);
        log.run(&mut new, Input::Role { leads: true }, usize::MAX);
        log.settle(&mut new);
        // The log may still contain proposals of the old leader.
        for proposal in late {
            log.propose(proposal);
        }
        log.settle(&mut new);
        let balances = log.balances();
        assert!([[100, 100], [70, 130]].contains(&balances), "after {entries} entries: {balances:?}");
        for space in SPACES {
            assert_eq!(log.state.resolution(space), Ok(Resolution::Settled), "after {entries} entries");
        }
        let is_moved = balances == [70, 130];
        if let Some(decision) = decision(&replies) {
            assert_eq!(decision == Decision::Commit, is_moved, "after {entries} entries");
        }
        (moved, unmoved) = (moved + u64::from(is_moved), unmoved + u64::from(!is_moved));
        if is_complete {
            break;
        }
    }
    assert!(moved > 2 && unmoved > 1, "{moved} {unmoved}");
}

#[test]
fn the_deletion_of_a_keyspace_leaves_no_commit_open_for_the_next_leader() {
    for entries in 0.. {
        let (mut log, mut old) = Log::new();
        let (_, late) = log.run(&mut old, run(2, transfer(30)), entries);
        let delete = Command::Drop { name: "two".into(), force: true };
        log.apply(&delete);
        let mut new = host(2);
        log.run(&mut new, Input::Role { leads: true }, usize::MAX);
        log.settle(&mut new);
        assert_eq!(new.coordinator().map(Coordinator::open), Some(0), "after {entries} entries");
        log.apply(&delete);
        assert!(log.state.registry().keyspace("two").is_none(), "after {entries} entries");
        if late.is_empty() {
            break;
        }
    }
}

#[test]
fn a_detached_state_has_every_transaction_completely_or_not_at_all() {
    let mut moved = 0;
    let mut unmoved = 0;
    for entries in 0.. {
        let (mut log, mut leader) = Log::new();
        let (_, late) = log.run(&mut leader, run(2, transfer(30)), entries);
        let (unfinished, applied) =
            detach(&mut log.state, CLUSTER, NodeId(7), log.index).expect("it settles");
        assert_eq!(unfinished, Unfinished::default(), "after {entries} entries");
        let balances = log.balances();
        assert!([[100, 100], [70, 130]].contains(&balances), "after {entries} entries: {balances:?}");
        let is_moved = balances == [70, 130];
        (moved, unmoved) = (moved + u64::from(is_moved), unmoved + u64::from(!is_moved));
        assert_eq!(log.state.journals_size(), Ok((0, 0)));
        assert!(log.state.registry().keyspaces().all(|space| space.founders == [NodeId(7)]));

        // No lock is left, and the new cluster's coordinator begins from scratch.
        log.index = applied;
        let mut next = host_of(ClusterId(CLUSTER.0 + 1), 7);
        log.run(&mut next, Input::Role { leads: true }, usize::MAX);
        assert_eq!(log.decision(&mut next, 1, transfer(10)), Some(Decision::Commit));
        if late.is_empty() {
            break;
        }
    }
    assert!(moved > 2 && unmoved > 1, "{moved} {unmoved}");
}

#[test]
fn a_transaction_of_another_cluster_in_doubt_is_aborted_in_a_detached_state() {
    let (mut log, mut leader) = Log::new();
    let elsewhere = coordinator_of(ClusterId(CLUSTER.0 + 1));
    let txn = TxnId { coordinator: elsewhere, epoch: 1, number: 1 };
    let [work, _] = transfer(30);
    let prepare = commit::Message::Prepare {
        stamp: commit::Stamp { epoch: 1, floor: txn },
        txn,
        addresses: vec![elsewhere],
        peers: Vec::new(),
        incarnation: 0,
        work: Some(work.to_bytes()),
    };
    let to = NodeId(SPACES[0].0);
    log.run_with_external(
        &mut leader,
        Input::Message(ProcessMessage { from: elsewhere, to, message: prepare }),
    );
    assert_eq!(log.state.resolution(SPACES[0]), Ok(Resolution::InDoubt));
    let (unfinished, _) = detach(&mut log.state, CLUSTER, NodeId(1), log.index).expect("it settles");
    assert_eq!(unfinished, Unfinished { aborted: vec![(txn, "one".into())], ..Unfinished::default() });
    assert_eq!((log.balances(), log.state.resolution(SPACES[0])), ([100, 100], Ok(Resolution::Settled)));
}

#[test]
fn few_records_replace_many_and_the_next_leader_continues_from_them() {
    let (mut log, mut leader) = Log::new();
    let processes = [ProcessId::Coordinator, ProcessId::Keyspace(SPACES[0]), ProcessId::Keyspace(SPACES[1])];
    for ticket in 2..150 {
        let amount = if ticket % 2 == 0 { 1 } else { -1 };
        assert_eq!(log.decision(&mut leader, ticket, transfer(amount)), Some(Decision::Commit));
        for process in processes {
            let records = log.state.records(process).expect("a map in memory does not fail").len();
            assert!(records <= 2 * CHECKPOINT_RECORDS, "{process:?} keeps {records} records");
        }
    }
    let mut next = host(2);
    log.run(&mut next, Input::Role { leads: true }, usize::MAX);
    log.settle(&mut next);
    assert_eq!(log.decision(&mut next, 1, transfer(30)), Some(Decision::Commit));
    assert_eq!(log.balances(), [70, 130]);
}

#[test]
fn a_request_that_timed_out_before_its_process_began_is_not_executed() {
    let (mut log, _) = Log::new();
    let mut leader = host(2);
    log.run(&mut leader, Input::Role { leads: true }, usize::MAX);
    let (_, begin) = log.run(&mut leader, run(1, transfer(30)), 0);
    log.now = log.now + TIMEOUT;
    let (replies, _) = log.run(&mut leader, Input::Timeout, 0);
    let unavailable = Reply { ticket: Ticket(1), outcome: Outcome::Failed(Failure::Unavailable) };
    assert_eq!(replies, [unavailable]);
    for proposal in begin {
        let input = log.propose(proposal);
        log.run(&mut leader, input, usize::MAX);
    }
    log.settle(&mut leader);
    assert_eq!((log.balances(), leader.coordinator().map(Coordinator::open)), ([BALANCE; 2], Some(0)));
}

#[test]
fn a_member_that_does_not_lead_refuses_its_clients() {
    let (mut log, mut leader) = Log::new();
    log.run(&mut leader, Input::Role { leads: false }, usize::MAX);
    let (replies, proposals) = log.run(&mut leader, run(7, transfer(30)), usize::MAX);
    let refused = Reply { ticket: Ticket(7), outcome: Outcome::Failed(Failure::NotLeader) };
    assert_eq!((replies, proposals.len()), (vec![refused], 0));
}

#[test]
fn a_process_with_an_unreadable_record_does_not_run_and_is_reported_once() {
    let (mut log, _) = Log::new();
    let process = ProcessId::Coordinator;
    let Journal { incarnation, entries } = log.state.journal(process).expect("a map in memory does not fail");
    let records = vec![Bytes::from_static(b"\xFF")];
    let entry = Entry::Records { incarnation: incarnation.0, sequence: entries, replaces: false, records };
    let written = log.apply(&Command::Process { step: Step::new(process, entry) });
    assert_eq!(written, Response::Process(Verdict::Accepted));
    let mut next = host(2);
    log.run(&mut next, Input::Role { leads: true }, usize::MAX);
    for _ in 0..3 {
        log.run(&mut next, Input::Timeout, usize::MAX);
        log.now = next.deadline().expect("it tries again");
    }
    assert!(next.coordinator().is_none());
    let reports: Vec<&Notice> =
        log.notices.iter().filter(|notice| matches!(notice, Notice::Unreadable(_))).collect();
    let [Notice::Unreadable(why)] = &reports[..] else { panic!("{reports:?}") };
    assert!(why.starts_with("the transaction coordinator cannot run on this member"), "{why}");
}

#[test]
fn requests_about_sagas_beyond_the_limit_are_refused_at_once() {
    let (mut log, _) = Log::new();
    let mut leader = host(2);
    log.run(&mut leader, Input::Role { leads: true }, usize::MAX);
    let ask = |ticket| {
        Input::Saga(saga::Request::Intervene {
            ticket: Ticket(ticket),
            saga: saga::SagaId(1),
            by: String::new(),
            what: saga::Intervention::Cancel,
        })
    };
    let limit = hosted::HELD_MAX as u64 + 1;
    for ticket in 0..limit {
        assert!(log.run(&mut leader, ask(ticket), 0).0.is_empty());
    }
    let busy =
        Reply { ticket: Ticket(limit), outcome: Outcome::Failed(Failure::Busy(crate::Limit::Waiting)) };
    assert_eq!(log.run(&mut leader, ask(limit), 0).0, [busy]);
}

#[test]
fn a_participant_is_removed_only_after_the_end_of_its_commits() {
    use commit::CoordinatorRecord::{Committed, Ended};
    let (mut log, _) = Log::new();
    log.apply(&Command::Register { name: "ledger".into(), description: "{}".into() });
    let process = ProcessId::Coordinator;
    let participants = vec![NodeId(KeyspaceId::created_by(log.index).0)];
    let txn = TxnId { coordinator: coordinator_of(CLUSTER), epoch: 1, number: 9 };
    for (record, remaining) in [(Committed { txn, participants }, 1), (Ended { txn }, 0)] {
        let Journal { incarnation, entries } = log.state.journal(process).expect("it is in memory");
        let records = vec![record.to_bytes()];
        let entry =
            Entry::Records { incarnation: incarnation.0, sequence: entries, replaces: false, records };
        log.apply(&Command::Process { step: Step::new(process, entry) });
        log.apply(&Command::Unregister { name: "ledger".into() });
        assert_eq!(log.state.registry().external_participants().count(), remaining);
    }
}

#[test]
fn the_leader_keeps_no_values_of_a_keyspace_in_memory() {
    let (mut log, mut leader) = Log::new();
    assert_eq!(log.decision(&mut leader, 2, transfer(30)), Some(Decision::Commit));
    let values = leader.participants().map(|(_, participant)| participant.resource().values().len());
    assert_eq!(values.collect::<Vec<_>>(), [0, 0]);
    assert!(leader.unapplied.values().all(VecDeque::is_empty));
}

#[test]
fn work_sees_earlier_commits_that_are_not_applied_yet() {
    let key = || "account".to_owned();
    let add = |by| KeyOp::Add { key: key(), by, at_least: None };
    let works = [
        vec![add(1)],
        vec![add(2)],
        vec![
            KeyOp::Expect { key: key(), value: Some("103".into()) },
            KeyOp::Put { key: key(), value: None, ttl: None },
        ],
        vec![
            KeyOp::Expect { key: key(), value: None },
            KeyOp::Put { key: key(), value: Some("5".into()), ttl: None },
        ],
        vec![add(2)],
    ];
    for unapplied_max in 0..works.len() {
        let (mut log, mut leader) = Log::new();
        let mut proposals = VecDeque::new();
        for (ticket, work) in (2..).map(Ticket).zip(&works) {
            let branches = [(NodeId(SPACES[0].0), work.to_bytes())].into_iter().collect();
            proposals.extend(log.run(&mut leader, Input::Run { ticket, branches, timeout: TIMEOUT }, 0).1);
            while proposals.len() > unapplied_max {
                let input = log.propose(proposals.pop_front().expect("there is one"));
                proposals.extend(log.run(&mut leader, input, 0).1);
            }
        }
        assert_eq!(proposals.len(), unapplied_max);
        proposals.into_iter().for_each(|proposal| drop(log.propose(proposal)));
        assert_eq!(log.balances(), [7, BALANCE], "with {unapplied_max} unapplied entries");
    }
}

#[test]
fn a_replaced_participant_does_not_read_the_values_of_its_successor() {
    let (mut log, mut old) = Log::new();
    let mut new = host(2);
    log.run(&mut new, Input::Role { leads: true }, usize::MAX);
    assert_eq!(log.decision(&mut new, 1, transfer(30)), Some(Decision::Commit));
    let from = coordinator_of(ClusterId(CLUSTER.0 + 1));
    let txn = TxnId { coordinator: from, epoch: 1, number: 1 };
    let stamp = commit::Stamp { epoch: 1, floor: txn };
    let work = vec![KeyOp::Get { key: "account".into() }].to_bytes();
    let message = commit::Message::Work { stamp, txn, sequence: 0, addresses: vec![from], work };
    log.run(&mut old, Input::Message(ProcessMessage { from, to: NodeId(SPACES[0].0), message }), 0);
    assert!(old.participants().all(|(space, _)| space != SPACES[0]));
}

#[test]
fn work_that_a_keyspace_refuses_at_once_is_not_sent_to_other_participants() {
    let (mut log, mut leader) = Log::new();
    log.apply(&Command::Register { name: "far".into(), description: "somewhere".into() });
    for (ticket, amount, messages) in [(2, 1_000, 0), (3, 1, 1)] {
        let participants = [NodeId(SPACES[0].0), NodeId(log.index.0)];
        let branches = participants.into_iter().zip(transfer(amount).map(|ops| ops.to_bytes())).collect();
        let input = Input::Run { ticket: Ticket(ticket), branches, timeout: TIMEOUT };
        let mut out = Outbox::default();
        leader.step(log.now, input, &log.state, &mut out);
        assert_eq!((out.messages.len(), out.replies.len()), (messages, 1 - messages));
    }
}

#[test]
fn work_is_refused_before_it_has_loaded_too_many_values() {
    let (mut log, mut leader) = Log::new();
    let keys = (0..80).map(|key| format!("k{key}"));
    let large = Bytes::from(vec![0; 1 << 19]);
    let mut decide = |work| log.decision(&mut leader, 2, [work, transfer(0)[1].clone()]);
    for key in keys.clone() {
        assert_eq!(
            decide(vec![KeyOp::Put { key, value: Some(large.clone()), ttl: None }]),
            Some(Decision::Commit)
        );
    }
    // This work returns nothing, so only the limit of the host applies.
    let work: Vec<KeyOp> = keys
        .flat_map(|key| [KeyOp::Put { key: key.clone(), value: None, ttl: None }, KeyOp::Get { key }])
        .collect();
    assert_eq!(decide(work.clone()), Some(Decision::Abort));
    assert_eq!(decide(work[..40].to_vec()), Some(Decision::Commit));
}

fn put(key: &str, value: Option<&'static str>) -> KeyOp {
    KeyOp::Put { key: key.into(), value: value.map(Bytes::from), ttl: None }
}

#[test]
fn reads_see_a_transaction_in_all_keyspaces_from_the_entry_with_its_decision() {
    let mut decided_and_unapplied = 0;
    for entries in 0.. {
        let (mut log, mut leader) = Log::new();
        let first = [vec![put("b", Some("1")), put("d", Some("1"))], vec![]];
        assert_eq!(log.decision(&mut leader, 2, first), Some(Decision::Commit));
        let mut work = transfer(30);
        work[0].extend([put("e", Some("2")), put("c", Some("1")), put("b", None)]);
        work[0].push(KeyOp::Add { key: "c".into(), by: 1, at_least: None });
        let (_, late) = log.run(&mut leader, run(3, work), entries);
        let is_commit = |record: &Bytes| {
            let record = commit::CoordinatorRecord::from_bytes(record.clone());
            matches!(record, Ok(commit::CoordinatorRecord::Committed { txn, .. }) if txn.number == 3)
        };
        let is_decided = log.state.records(ProcessId::Coordinator).expect("readable").iter().any(is_commit);
        decided_and_unapplied += usize::from(is_decided && log.balances() != [70, 130]);
        let (all, page, balance) = match is_decided {
            true => ("account=70 c=2 d=1 e=2", "c=2 d=1", "130"),
            false => ("account=100 b=1 d=1", "b=1 d=1", "100"),
        };
        for _ in 0..2 {
            assert_eq!(log.list(SPACES[0], ("", ""), 9), (all.into(), None), "after {entries} entries");
            assert_eq!(log.list(SPACES[0], ("", "account"), 2).0, page, "after {entries} entries");
            assert_eq!(log.list(SPACES[0], ("d", ""), 9).0, "d=1", "after {entries} entries");
            let read = log.state.visible_value(log.latest(), SPACES[1], b"account").expect("readable");
            assert_eq!((read.found, read.in_doubt), (Some(balance.into()), None), "after {entries} entries");
            log = log.reopen();
        }
        if late.is_empty() {
            break;
        }
    }
    assert_eq!(decided_and_unapplied, 2);
}

#[test]
fn reads_name_a_transaction_of_another_cluster_while_it_may_change_their_result() {
    let (mut log, mut leader) = Log::new();
    let from = coordinator_of(ClusterId(CLUSTER.0 + 1));
    let to = NodeId(SPACES[0].0);
    let txn = TxnId { coordinator: from, epoch: 1, number: 1 };
    let stamp = commit::Stamp { epoch: 1, floor: txn };
    let work = Some(vec![KeyOp::Get { key: "account".into() }, put("new", Some("1"))].to_bytes());
    let message = Message::Prepare { stamp, txn, addresses: vec![from], peers: vec![], incarnation: 0, work };
    log.run_with_external(&mut leader, Input::Message(ProcessMessage { from, to, message }));
    // A checkpoint replaces the record of the vote.
    for ticket in 2..2 + CHECKPOINT_RECORDS as u64 {
        let work = [vec![put("other", Some("1"))], vec![]];
        assert_eq!(log.decision(&mut leader, ticket, work), Some(Decision::Commit));
    }
    for _ in 0..2 {
        let in_doubt = |key| log.state.visible_value(log.latest(), SPACES[0], key).expect("a read").in_doubt;
        assert_eq!([&b"new"[..], b"ne", b"account"].map(in_doubt), [Some(txn), None, None]);
        for (range, max) in [(("", ""), 2), (("n", ""), 1), (("", "account"), 1)] {
            assert_eq!(log.list(SPACES[0], range, max).1, Some(txn), "{range:?}");
        }
        for (range, max) in [(("", ""), 1), (("a", ""), 9), (("", "new"), 9)] {
            assert_eq!(log.list(SPACES[0], range, max).1, None, "{range:?}");
        }
        assert_eq!(log.list(SPACES[1], ("", ""), 9).1, None);
        log = log.reopen();
    }
    let message = Message::Decide { stamp, txn, decision: Decision::Commit };
    log.run_with_external(&mut leader, Input::Message(ProcessMessage { from, to, message }));
    assert_eq!(log.list(SPACES[0], ("n", ""), 9), ("new=1".into(), None));
}

#[test]
fn after_renumbering_new_work_has_new_ids_and_unfinished_sagas_keep_theirs() {
    let begin = || {
        let steps = vec![saga::Step::new("step", NodeId(99), "act".into(), "undo".into())];
        Input::Saga(saga::Request::Begin { ticket: Ticket(1), plan: saga::Plan::new(steps) })
    };
    let asked = |out: Outbox| -> Vec<u64> {
        let saga = |(_, message)| match message {
            saga::Message::Act { saga, .. } => saga.0,
            other => panic!("{other:?}"),
        };
        out.services.into_iter().map(saga).collect()
    };
    let (mut log, mut old) = Log::new();
    assert_eq!(asked(log.run_with_external(&mut old, begin())), [1]);
    let skipped = renumber(&mut log.state, NodeId(1), &mut log.index, Duration::from_secs(5));
    assert_eq!(skipped, Ok(5_000_000));
    // The second leader recovers from a checkpoint.
    let mut last = 5_000_000;
    for (member, epoch) in [(1, 5_000_001), (2, 5_000_002)] {
        let mut leader = host(member);
        log.run_with_external(&mut leader, Input::Role { leads: true });
        assert_eq!(asked(log.run_with_external(&mut leader, Input::Timeout)).first(), Some(&1));
        assert_eq!(leader.coordinator().map(Coordinator::epoch), Some(epoch));
        for _ in 0..CHECKPOINT_RECORDS {
            last += 1;
            assert_eq!(asked(log.run_with_external(&mut leader, begin())), [last]);
        }
    }
    // This clock is behind the one of the first renumbering.
    let skipped = renumber(&mut log.state, NodeId(1), &mut log.index, Duration::from_secs(2));
    assert_eq!(skipped, Ok(last + 2_000_000));
}
