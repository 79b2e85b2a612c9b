//! Transactions with other systems after a recovery.

use super::*;
use crate::{LayoutError, Orphan, RecoveryCommand};

const DATABASE: NodeId = NodeId(999);

/// Recovers the state, and returns its first leader.
fn recover(mut log: Log) -> (Log, ProcessHost) {
    let skipped = renumber(&mut log.state, NodeId(1), &mut log.index, Duration::from_secs(5)).unwrap();
    log.state.withhold_lost_aborts(coordinator_of(CLUSTER), skipped).unwrap();
    let mut log = log.reopen();
    let mut leader = host(2);
    log.run_with_external(&mut leader, Input::Role { leads: true });
    wait(&mut log, &mut leader);
    (log, leader)
}

/// Passes an input to the leader, and lists the orphans. Returns the decision that it sends, if any.
fn step(log: &mut Log, leader: &mut ProcessHost, input: Input) -> Option<Decision> {
    let out = log.run_with_external(leader, input);
    log.apply(&Command::Recovery { command: RecoveryCommand::ListOrphans { withheld: out.orphans } });
    out.messages.iter().find_map(|sent| match sent.message {
        Message::Decide { decision, .. } => Some(decision),
        _ => None,
    })
}

/// Lets the keyspaces in doubt ask a few times.
fn wait(log: &mut Log, leader: &mut ProcessHost) {
    for _ in 0..4 {
        log.now = log.now + TIMEOUT;
        step(log, leader, Input::Timeout);
    }
}

fn decide(log: &mut Log, txn: TxnId, decision: Decision) -> Response {
    log.apply(&Command::Recovery { command: RecoveryCommand::Decide { txn, decision } })
}

fn undecided(log: &Log) -> Vec<TxnId> {
    log.state.recovery().undecided_orphans().map(|it| it.txn).collect()
}

fn own(number: u64) -> TxnId {
    TxnId { coordinator: coordinator_of(CLUSTER), epoch: 1, number }
}

fn from_database(message: Message) -> Input {
    Input::Message(ProcessMessage { from: DATABASE, to: coordinator_of(CLUSTER), message })
}

fn ask(txn: TxnId) -> Input {
    from_database(Message::Ask { txn, incarnation: 0 })
}

/// Returns the transaction `own(2)`: a transfer that also has work for the database.
fn with_database() -> Input {
    let mut input = run(2, transfer(30));
    if let Input::Run { branches, .. } = &mut input {
        branches.insert(DATABASE, Bytes::new());
    }
    input
}

#[test]
fn a_database_gets_only_the_operators_decision_about_a_transaction_that_the_survivor_lacks() {
    let (mut log, mut leader) = recover(Log::new().0);
    let refused = Response::Groups(Err(LayoutError::NotUndecided));
    for (txn, decision) in [(own(7), Decision::Commit), (own(8), Decision::Abort)] {
        assert_eq!(decide(&mut log, txn, decision), refused);
        assert_eq!(step(&mut log, &mut leader, ask(txn)), None);
        assert_eq!(undecided(&log), [txn]);
        decide(&mut log, txn, decision);
        assert_eq!(step(&mut log, &mut leader, ask(txn)), Some(decision));
    }
    assert_eq!(decide(&mut log, own(7), Decision::Abort), refused);

    let new = TxnId { epoch: leader.coordinator().unwrap().epoch(), ..own(7) };
    assert_eq!(step(&mut log, &mut leader, ask(new)), Some(Decision::Abort));
}

#[test]
fn keyspaces_stay_in_doubt_about_a_transaction_that_a_database_may_have_committed() {
    for (decision, balances) in [(Decision::Commit, [70, 130]), (Decision::Abort, [100, 100])] {
        let (mut log, mut old) = Log::new();
        step(&mut log, &mut old, with_database());
        let (mut log, mut leader) = recover(log);
        assert_eq!(undecided(&log), [own(2)]);

        let before = log.latest();
        decide(&mut log, own(2), decision);
        assert_eq!(log.list(SPACES[1], ("", ""), 9).0, format!("account={}", balances[1]));
        wait(&mut log, &mut leader);
        assert_eq!(log.balances(), balances);
        assert!(!log.state.is_prepared_anywhere(own(2)));
        assert_eq!(log.state.visible_value(before, SPACES[1], b"account").unwrap().found, Some("100".into()));
        assert_eq!(step(&mut log, &mut leader, ask(own(2))), Some(decision));
    }
}

#[test]
fn a_commit_that_the_survivor_has_needs_no_operator() {
    let (mut log, mut old) = Log::new();
    step(&mut log, &mut old, with_database());
    let vote = commit::Vote::Yes { answer: Bytes::new() };
    step(&mut log, &mut old, from_database(Message::Vote { txn: own(2), vote }));

    let (mut log, mut leader) = recover(log);
    assert_eq!(step(&mut log, &mut leader, ask(own(2))), Some(Decision::Commit));
    step(&mut log, &mut leader, from_database(Message::Ack { txn: own(2) }));
    step(&mut log, &mut leader, ask(own(2)));
    assert!(undecided(&log).is_empty());
}

#[test]
fn a_transaction_between_keyspaces_of_one_group_needs_no_operator() {
    for entries in 0..8 {
        let (mut log, mut old) = Log::new();
        log.run(&mut old, run(2, transfer(30)), entries);
        let (log, _) = recover(log);
        assert!(!log.state.is_prepared_anywhere(own(2)), "after {entries} entries");
        assert_eq!(log.balances().iter().sum::<u64>(), 2 * BALANCE, "after {entries} entries");
    }
}

#[test]
fn another_cluster_may_have_forgotten_a_commit_that_the_lost_members_have_acknowledged() {
    let from = coordinator_of(ClusterId(CLUSTER.0 + 1));
    let txn = TxnId { coordinator: from, ..own(1) };
    let stamp = commit::Stamp { epoch: 1, floor: txn };
    let sent = |message| Input::Message(ProcessMessage { from, to: NodeId(SPACES[0].0), message });
    let work = Some(transfer(30)[0].to_bytes());
    let prepare = Message::Prepare { stamp, txn, addresses: vec![from], peers: vec![], incarnation: 0, work };
    let abort = || sent(Message::Decide { stamp, txn, decision: Decision::Abort });
    let (mut log, mut old) = Log::new();
    step(&mut log, &mut old, sent(prepare));

    let (mut log, mut leader) = recover(log);
    step(&mut log, &mut leader, abort());
    assert_eq!(undecided(&log), [txn]);
    decide(&mut log, txn, Decision::Commit);
    step(&mut log, &mut leader, abort());
    assert_eq!(log.balances(), [70, 100]);
}

#[test]
fn an_orphan_beyond_the_limit_stays_in_doubt_until_another_is_decided() {
    let (mut log, mut leader) = recover(Log::new().0);
    let withheld = (10..).take(Orphan::LISTED_MAX).map(|number| (own(number), DATABASE)).collect();
    log.apply(&Command::Recovery { command: RecoveryCommand::ListOrphans { withheld } });
    for is_listed in [false, true] {
        assert_eq!(step(&mut log, &mut leader, ask(own(7))), None);
        assert_eq!(undecided(&log).contains(&own(7)), is_listed);
        decide(&mut log, own(10), Decision::Abort);
    }
}

#[test]
fn many_orphans_displace_neither_a_decision_nor_those_of_another_participant() {
    let (mut log, _) = recover(Log::new().0);
    let list = |withheld| Command::Recovery { command: RecoveryCommand::ListOrphans { withheld } };
    log.apply(&list(vec![(own(7), DATABASE)]));
    decide(&mut log, own(7), Decision::Commit);

    let flood = (10..2_000).map(|number| (own(number), NodeId(DATABASE.0 + 1)));
    log.apply(&list(flood.chain([(own(7), DATABASE), (own(8), DATABASE)]).collect()));
    assert!(!undecided(&log).contains(&own(7)));
    assert!(undecided(&log).contains(&own(8)));
}
