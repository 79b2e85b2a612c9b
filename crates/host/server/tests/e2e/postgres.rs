//! PostgreSQL as a participant of two-phase commit. The server is real and gets killed, and the coordinator
//! crashes.

mod failovers;
mod roles;
mod statements;

use crate::external::coordinator::{Death, Journal, Running};
use crate::external::database::{PASSWORD, Server};
use crate::external::proxy::{Cut, Proxy};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_protocols::commit::{
    AbortReason, CannotResolve, CoordinatorRecord, Decision, HeuristicDecision, Message, Outcome, Refusal,
    Stamp, TxnId, Vote,
};
use synod_protocols::{Describe, NodeId, Rng};
use synod_server::participants::{Damage, Postgres, RegistrationError, Timing};
use tokio_postgres::Client;

const COORDINATOR: NodeId = NodeId(0x51);
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const PREPARES: &str = "max_prepared_transactions=64";
const TIMEOUT: Duration = Duration::from_secs(120);

/// Two banks in two databases of one server. In each, a has 1,000 and b has 0.
struct Banks {
    server: Server,
    adapters: BTreeMap<NodeId, Arc<Postgres>>,
    clients: BTreeMap<NodeId, Client>,
}

impl Banks {
    async fn start() -> Banks {
        let server = Server::start(&[PREPARES]);
        for bank in ["bank1", "bank2"] {
            server.create_bank(bank, &[("a", 1_000), ("b", 0)]).await;
        }
        let mut banks = Banks { server, adapters: BTreeMap::new(), clients: BTreeMap::new() };
        banks.connect().await;
        for adapter in banks.adapters.values() {
            adapter.register().await.expect("it can be a participant");
        }
        banks
    }

    /// Creates new adapters, as another member would, and new connections for the test.
    async fn connect(&mut self) {
        for (id, bank) in [(ONE, "bank1"), (TWO, "bank2")] {
            self.adapters.insert(id, Arc::new(adapter(&self.server.url(bank), id)));
            self.clients.insert(id, self.server.connect(bank).await);
        }
    }

    fn one(&self) -> &Postgres {
        &self.adapters[&ONE]
    }

    async fn balance(&self, bank: NodeId, account: &str) -> i64 {
        let sql = "SELECT balance FROM accounts WHERE name = $1";
        self.clients[&bank].query_one(sql, &[&account]).await.expect("an account").get(0)
    }

    async fn in_doubt(&self) -> usize {
        let mut count = 0;
        for adapter in self.adapters.values() {
            let begun = Instant::now();
            // The connection may be one that the test has broken on purpose.
            let found = loop {
                match adapter.in_doubt().await {
                    Ok(found) => break found,
                    Err(error) => assert!(begun.elapsed() < TIMEOUT, "it does not answer: {error}"),
                }
            };
            count += found.len();
        }
        count
    }

    async fn until_locks_are_awaited(&self, count: usize) {
        let waiting = "SELECT FROM pg_locks WHERE NOT granted";
        while self.clients[&ONE].query(waiting, &[]).await.expect("the locks").len() < count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn until_nothing_is_in_doubt(&self) {
        let begun = Instant::now();
        while self.in_doubt().await > 0 {
            assert!(begun.elapsed() < TIMEOUT, "transactions stay in doubt");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn adapter(url: &str, id: NodeId) -> Postgres {
    Postgres::new(url, id, Timing::default()).expect("an address")
}

fn add(account: &str, amount: i64) -> Bytes {
    let sql = "update accounts set balance = balance + $1 where name = $2 returning balance";
    let work = serde_json::json!([{"sql": sql, "parameters": [amount.to_string(), account], "rows": 1}]);
    Bytes::from(work.to_string())
}

/// Work that consists of these statements, without parameters.
fn statements(all: &[&str]) -> Bytes {
    Bytes::from(
        serde_json::Value::from_iter(all.iter().map(|sql| serde_json::json!({"sql": sql}))).to_string(),
    )
}

/// A transfer of $100 from a at the first bank to b at the second.
fn transfer() -> BTreeMap<NodeId, Bytes> {
    BTreeMap::from([(ONE, add("a", -100)), (TWO, add("b", 100))])
}

fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(async { tokio::time::timeout(4 * TIMEOUT, test).await.expect("the test ends") });
}

/// Messages of a coordinator with this epoch. `floor` is the number of its first unfinished transaction.
#[derive(Clone, Copy)]
struct Says {
    epoch: u64,
    floor: u64,
}

const SAYS: Says = Says { epoch: 1, floor: 1 };

impl Says {
    fn txn(self, number: u64) -> TxnId {
        TxnId { coordinator: COORDINATOR, epoch: self.epoch, number }
    }

    fn stamp(self) -> Stamp {
        Stamp { epoch: self.epoch, floor: self.txn(self.floor) }
    }

    fn prepare(self, number: u64, work: &Bytes) -> Message {
        let stamp = self.stamp();
        let txn = self.txn(number);
        let addresses = vec![COORDINATOR];
        let peers = Vec::new();
        let work = Some(work.clone());
        Message::Prepare { stamp, txn, addresses, peers, incarnation: 0, work }
    }

    fn one_phase(self, number: u64, work: &Bytes) -> Message {
        Message::OnePhase {
            stamp: self.stamp(),
            txn: self.txn(number),
            incarnation: 0,
            work: Some(work.clone()),
        }
    }

    fn decide(self, number: u64, decision: Decision) -> Message {
        Message::Decide { stamp: self.stamp(), txn: self.txn(number), decision }
    }
}

/// Sends a message and returns the answer, if there is one.
async fn say(adapter: &Postgres, message: Message) -> Option<Message> {
    let mut answers = adapter.handle(message, TIMEOUT).await;
    assert!(answers.len() <= 1, "more than one answer: {answers:?}");
    answers.pop()
}

fn is_yes(answer: &Option<Message>) -> bool {
    matches!(answer, Some(Message::Vote { vote: Vote::Yes { .. }, .. }))
}

/// Returns the reason for a no vote, or for the abort of a one-phase commit.
fn no(answer: Option<Message>) -> Refusal {
    match answer {
        Some(
            Message::Vote { vote: Vote::No { why }, .. }
            | Message::Finished { outcome: Outcome::Aborted { why }, .. },
        ) => why,
        other => panic!("not a no: {other:?}"),
    }
}

/// Returns that reason as text.
fn why(answer: Option<Message>) -> String {
    no(answer).detail()
}

#[test]
fn a_transfer_between_two_databases_commits_and_returns_its_reads() {
    run(async {
        let banks = Banks::start().await;
        let coordinator = Running::start(COORDINATOR, &Journal::default(), &banks.adapters, None);
        let outcome = coordinator.transact(transfer()).await.expect("it lives");
        assert_eq!(outcome.decision, Decision::Commit, "{:?}", outcome.why);
        assert_eq!(outcome.answers[&ONE], r#"[{"rows":1,"values":[{"balance":900}]}]"#);
        banks.until_nothing_is_in_doubt().await;
        assert_eq!((banks.balance(ONE, "a").await, banks.balance(TWO, "b").await), (900, 100));

        // A single participant decides alone.
        let alone = BTreeMap::from([(ONE, add("b", 7))]);
        assert_eq!(coordinator.transact(alone).await.expect("it lives").decision, Decision::Commit);
        assert_eq!(banks.balance(ONE, "b").await, 7);
    });
}

#[test]
fn repeated_and_late_messages_are_idempotent() {
    run(async {
        let banks = Banks::start().await;
        let one = banks.one();
        let work = add("a", -100);
        let yes = say(one, SAYS.prepare(1, &work)).await;
        assert!(is_yes(&yes), "{yes:?}");
        assert_eq!(say(one, SAYS.prepare(1, &work)).await, yes, "the same vote, and the same answer");
        let ack = Some(Message::Ack { txn: SAYS.txn(1) });
        assert_eq!(say(one, SAYS.decide(1, Decision::Commit)).await, ack);
        assert_eq!(say(one, SAYS.decide(1, Decision::Commit)).await, ack);
        assert_eq!(no(say(one, SAYS.prepare(1, &work)).await), Refusal::Over);

        // A rollback arrives before its Prepare.
        assert_eq!(say(one, SAYS.decide(2, Decision::Abort)).await, None);
        assert_eq!(no(say(one, SAYS.prepare(2, &work)).await), Refusal::Over);

        // A rollback after the vote.
        assert!(is_yes(&say(one, SAYS.prepare(3, &work)).await));
        assert_eq!(say(one, SAYS.decide(3, Decision::Abort)).await, None);
        assert_eq!(no(say(one, SAYS.prepare(3, &work)).await), Refusal::Over);

        // A one-phase commit happens only once, and a new adapter remembers its result.
        let finished = say(one, SAYS.one_phase(4, &work)).await;
        assert!(matches!(&finished, Some(Message::Finished { outcome: Outcome::Committed { .. }, .. })));
        let another = adapter(&banks.server.url("bank1"), ONE);
        assert_eq!(say(&another, SAYS.one_phase(4, &work)).await, finished);
        assert_eq!(banks.balance(ONE, "a").await, 800, "two of four were to happen, once each");

        // Two simultaneous messages have one effect. The second gets no answer, and a coordinator would
        // repeat it.
        let at_once = tokio::join!(say(one, SAYS.prepare(5, &work)), say(one, SAYS.prepare(5, &work)));
        assert!(is_yes(&at_once.0) && at_once.1.is_none(), "{at_once:?}");
        say(one, SAYS.decide(5, Decision::Abort)).await;

        // Two adapters at the same time: the marker makes the second wait until the first has finished.
        let at_once = tokio::join!(
            say(one, SAYS.one_phase(6, &add("a", -1))),
            say(&another, SAYS.one_phase(6, &add("a", -1)))
        );
        let first = at_once.0.or(at_once.1.clone());
        let second = at_once.1;
        assert!(
            matches!(&first, Some(Message::Finished { outcome: Outcome::Committed { .. }, .. })),
            "{first:?}"
        );
        assert!(second.is_none() || second == first, "{second:?}");
        assert_eq!(say(&another, SAYS.one_phase(6, &add("a", -1))).await, first);
        assert_eq!(banks.balance(ONE, "a").await, 799);

        // A new adapter recognises a commit by its marker alone.
        assert_eq!(say(&another, SAYS.decide(1, Decision::Commit)).await, ack);
        assert_eq!(banks.in_doubt().await, 0);
    });
}

#[test]
fn an_abort_during_the_work_leaves_no_lock() {
    run(async {
        let banks = Banks::start().await;
        let timing = Timing { lock: TIMEOUT, statement: TIMEOUT, answer: TIMEOUT, open: TIMEOUT };
        let one = &Postgres::new(&banks.server.url("bank1"), ONE, timing).expect("an address");
        let client = &banks.clients[&ONE];
        let work = add("a", -100);
        let lock = "BEGIN; SET LOCAL lock_timeout = '20s'; SELECT FROM accounts FOR UPDATE";
        client.batch_execute(lock).await.expect("the accounts are free");
        for number in [1, 2] {
            let abort = async {
                banks.until_locks_are_awaited(1).await;
                say(one, SAYS.decide(number, Decision::Abort)).await;
                client.batch_execute("ROLLBACK").await.expect("the lock is released");
            };
            assert_eq!(tokio::join!(say(one, SAYS.prepare(number, &work)), abort).0, None);
            client.batch_execute(lock).await.expect("the accounts are free again");
        }
    });
}

#[test]
fn an_abort_during_a_repeated_prepare_rolls_back_and_one_during_a_commit_does_not() {
    run(async {
        let banks = Banks::start().await;
        let one = banks.one();
        let work = add("a", -100);
        let messages = [(1, SAYS.prepare(1, &work), 1_000), (2, SAYS.decide(2, Decision::Commit), 900)];
        for (number, message, balance) in messages {
            assert!(is_yes(&say(one, SAYS.prepare(number, &work)).await));
            tokio::join!(say(one, message), say(one, SAYS.decide(number, Decision::Abort)));
            assert_eq!((banks.in_doubt().await, banks.balance(ONE, "a").await), (0, balance));
        }
    });
}

#[test]
fn aborted_work_leaves_the_queue_and_a_decision_does_not_wait_for_blocked_work() {
    run(async {
        let banks = Banks::start().await;
        let timing = Timing { lock: TIMEOUT, statement: TIMEOUT, answer: TIMEOUT, open: TIMEOUT };
        let one = Arc::new(Postgres::new(&banks.server.url("bank1"), ONE, timing).expect("an address"));
        assert!(is_yes(&say(&one, SAYS.prepare(1_000, &add("a", -100))).await));
        // These take all sessions for work, and hold the fence.
        for number in 1_001..=1_016 {
            let one = Arc::clone(&one);
            tokio::spawn(async move { say(&one, SAYS.one_phase(number, &add("a", 0))).await });
        }
        banks.until_locks_are_awaited(16).await;

        let prepare = SAYS.prepare(2_000, &add("b", 1));
        let abort = SAYS.decide(2_000, Decision::Abort);
        let aborted = async { tokio::join!(say(&one, prepare), say(&one, abort)) };
        assert_eq!(tokio::time::timeout(TIMEOUT / 2, aborted).await, Ok((None, None)));
        let commit = say(&one, Says { floor: 1_000, ..SAYS }.decide(1_000, Decision::Commit));
        let ack = Some(Message::Ack { txn: SAYS.txn(1_000) });
        assert_eq!(tokio::time::timeout(TIMEOUT / 2, commit).await, Ok(ack));
    });
}

#[test]
fn new_one_phase_commits_do_not_pass_the_deletion_of_old_marks() {
    run(async {
        let banks = Banks::start().await;
        let timing = Timing { lock: TIMEOUT, statement: TIMEOUT, answer: TIMEOUT, open: TIMEOUT };
        let one = Arc::new(Postgres::new(&banks.server.url("bank1"), ONE, timing).expect("an address"));
        let start = |message| {
            let one = Arc::clone(&one);
            tokio::spawn(async move { say(&one, message).await })
        };
        say(&one, SAYS.one_phase(1, &add("b", 1))).await;
        assert!(is_yes(&say(&one, SAYS.prepare(1_000, &add("a", -100))).await));
        start(SAYS.one_phase(1_001, &add("a", 0)));
        banks.until_locks_are_awaited(1).await;
        let later = Says { floor: 1_000, ..SAYS };
        start(later.one_phase(1_002, &add("a", 0)));
        banks.until_locks_are_awaited(2).await;

        let mut next = start(later.one_phase(1_003, &add("b", 1)));
        assert!(tokio::time::timeout(Duration::from_secs(1), &mut next).await.is_err(), "it has passed");
        say(&one, later.decide(1_000, Decision::Abort)).await;
        next.await.expect("no panic");
        let old = banks.clients[&ONE].query("SELECT FROM synod_transactions WHERE number = 1", &[]).await;
        assert!(old.expect("the marks").is_empty());
    });
}

#[test]
fn refused_work_is_rolled_back_with_a_reason() {
    run(async {
        let banks = Banks::start().await;
        let one = banks.one();
        let work = |work: serde_json::Value| Bytes::from(work.to_string());
        let sql = |sql: &str| work(serde_json::json!([{ "sql": sql }]));
        let half = serde_json::json!([
            {"sql": "update accounts set balance = balance + 1 where name = 'b'"},
            {"sql": "update accounts set balance = 5 where name = 'nobody'", "rows": 1},
        ]);
        let cases = [
            (add("a", -1_001), "no_overdraft"),
            (add("nobody", 1), "affected 0 rows instead of 1"),
            (work(half), "statement 2 affected 0 rows instead of 1"),
            (sql("selectt 1"), "use one of SELECT"),
            (sql("COMMIT"), "cannot begin with \"COMMIT\""),
            (sql("select 1; commit"), "multiple commands"),
            (sql("select * from generate_series(1, 2000)"), "select less"),
            (sql("select repeat('x', 1000000)"), "select less"),
            (sql("select 1 as a, 2 as a"), "two columns have the name"),
            (sql("select 'a\0'"), "zero byte"),
            (work(serde_json::json!([{"sql": "select $1::numeric", "parameters": [1e21]}])), "as a string"),
            (sql("select * from missing"), "does not exist"),
            (sql("select $1::text"), "takes 1 parameters, but 0 were given"),
            (work(serde_json::json!({"sql": "select 1"})), "is invalid"),
            (work(serde_json::json!([])), "use 1 to"),
            (
                work(serde_json::json!([{"sql": "select $1::int", "parameters": [{}]}])),
                "use a string, a number",
            ),
        ];
        for (number, (work, reason)) in (1..).zip(&cases) {
            let output = why(say(one, SAYS.prepare(number, work)).await);
            assert!(output.contains(reason), "{output}");
            assert!(!output.contains('\n'), "on one line: {output}");
            let refusal = no(say(one, SAYS.one_phase(100 + number, work)).await);
            assert!(refusal.detail().contains(reason), "{refusal:?}");
            // Only the first three cases depend on the data.
            assert_eq!(refusal.name(), if number <= 3 { "declined" } else { "failed" }, "{refusal:?}");
            // The refusal is final.
            assert_eq!(no(say(one, SAYS.prepare(number, &add("b", 1))).await), Refusal::Over);
            assert!(why(say(one, SAYS.one_phase(100 + number, &add("b", 1))).await).contains(reason));
        }

        // A statement waits only briefly for the lock of another transaction.
        assert!(is_yes(&say(one, SAYS.prepare(50, &add("a", -100))).await));
        let output = why(say(one, SAYS.prepare(51, &add("a", -100))).await);
        assert!(output.contains("holds the lock: try again"), "{output}");
        say(one, SAYS.decide(50, Decision::Abort)).await;
        assert!(is_yes(&say(one, SAYS.prepare(52, &add("a", -100))).await), "the lock is free");
        say(one, SAYS.decide(52, Decision::Abort)).await;

        assert_eq!((banks.balance(ONE, "a").await, banks.balance(ONE, "b").await), (1_000, 0));
        assert_eq!(banks.in_doubt().await, 0);
    });
}

fn sleep(seconds: &[f64]) -> Bytes {
    let statement = |seconds| serde_json::json!({"sql": format!("select 1 from pg_sleep({seconds})")});
    Bytes::from(serde_json::Value::from_iter(seconds.iter().map(statement)).to_string())
}

#[test]
fn statements_run_until_the_deadline_of_their_transaction_and_a_timeout_does_not_decline_it() {
    run(async {
        let banks = Banks::start().await;
        let second = Duration::from_secs(1);
        let timing = Timing { statement: second, answer: 2 * second, ..Timing::default() };
        let one = Postgres::new(&banks.server.url("bank1"), ONE, timing).expect("an address");
        assert!(is_yes(&say(&one, SAYS.prepare(1, &sleep(&[2.5]))).await), "{:?}", one.trouble());

        let work = sleep(&[0.4, 0.4, 0.4]);
        for message in [SAYS.prepare(2, &work), SAYS.one_phase(3, &work)] {
            let refusal = no(one.handle(message, second).await.pop());
            assert_eq!(refusal.name(), "unavailable", "{refusal:?}");
        }
    });
}

#[test]
fn an_abort_cancels_a_long_statement() {
    run(async {
        let banks = Banks::start().await;
        let until_sleepers_are = async |count| {
            let sleeping = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
            while banks.clients[&ONE].query(sleeping, &[]).await.expect("the sessions").len() != count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let abort = async {
            until_sleepers_are(1).await;
            say(banks.one(), SAYS.decide(1, Decision::Abort)).await;
            tokio::time::timeout(TIMEOUT / 2, until_sleepers_are(0)).await.expect("it is cancelled");
        };
        assert_eq!(tokio::join!(say(banks.one(), SAYS.prepare(1, &sleep(&[600.0]))), abort).0, None);
    });
}

#[test]
fn the_next_coordinator_aborts_transactions_without_a_decision() {
    run(async {
        let mut banks = Banks::start().await;
        let journal = Journal::default();
        let coordinator = Running::start(COORDINATOR, &journal, &banks.adapters, Some(Death::BeforeDecision));
        assert!(coordinator.transact(transfer()).await.is_none(), "it is dead");
        coordinator.until_dead().await;
        assert_eq!(banks.in_doubt().await, 2, "both have promised");
        let output = why(say(banks.one(), SAYS.prepare(9, &add("a", 1))).await);
        assert!(output.contains("holds the lock"), "{output}");

        // Another member takes over, with new adapters.
        banks.connect().await;
        let _coordinator = Running::start(COORDINATOR, &journal, &banks.adapters, None);
        banks.until_nothing_is_in_doubt().await;
        assert_eq!((banks.balance(ONE, "a").await, banks.balance(TWO, "b").await), (1_000, 0));
    });
}

#[test]
fn the_next_coordinator_completes_decided_transactions() {
    run(async {
        let mut banks = Banks::start().await;
        let journal = Journal::default();
        let coordinator = Running::start(COORDINATOR, &journal, &banks.adapters, Some(Death::AfterDecision));
        assert!(coordinator.transact(transfer()).await.is_none(), "it is dead");
        coordinator.until_dead().await;
        assert_eq!(banks.in_doubt().await, 2);

        // The database crashes, too, and keeps its prepared transactions.
        banks.server.kill();
        banks.server.up();
        banks.connect().await;
        assert_eq!(banks.in_doubt().await, 2);
        let _coordinator = Running::start(COORDINATOR, &journal, &banks.adapters, None);
        banks.until_nothing_is_in_doubt().await;
        assert_eq!((banks.balance(ONE, "a").await, banks.balance(TWO, "b").await), (900, 100));
    });
}

#[test]
fn prepared_transactions_survive_a_crash_of_the_database() {
    run(async {
        let mut banks = Banks::start().await;
        assert!(is_yes(&say(banks.one(), SAYS.prepare(1, &add("a", -100))).await));
        banks.server.kill();
        let ack = Some(Message::Ack { txn: SAYS.txn(1) });
        assert_eq!(
            say(banks.one(), SAYS.decide(1, Decision::Commit)).await,
            None,
            "nobody is there to commit"
        );
        let trouble = banks.one().trouble().expect("it says why");
        assert!(trouble.contains("cannot connect to PostgreSQL"), "{trouble}");
        // New transactions cannot be prepared, and are refused at once.
        let output = why(say(banks.one(), SAYS.prepare(2, &add("a", -100))).await);
        assert!(output.contains("cannot connect to PostgreSQL"), "{output}");
        assert_eq!(
            say(banks.one(), SAYS.prepare(1, &add("a", -100))).await,
            None,
            "a promise is not taken back"
        );

        banks.server.up();
        assert_eq!(say(banks.one(), SAYS.decide(1, Decision::Commit)).await, ack);
        assert_eq!(banks.one().trouble(), None);
        banks.connect().await;
        assert_eq!(banks.balance(ONE, "a").await, 900);
    });
}

#[test]
fn the_outcome_is_queried_after_a_lost_connection() {
    run(async {
        let banks = Banks::start().await;
        let work = add("a", -100);
        let proxy = Proxy::start(banks.server.port());
        let one = adapter(&Server::url_at(proxy.port(), "bank1"), ONE);

        // The transaction is prepared, but the answer is lost.
        proxy.cut(Cut::AfterAnswer, "PREPARE TRANSACTION");
        assert!(is_yes(&say(&one, SAYS.prepare(1, &work)).await), "{:?}", one.trouble());
        // The transaction is committed, but the answer is lost.
        proxy.cut(Cut::AfterAnswer, "COMMIT PREPARED");
        let ack = Some(Message::Ack { txn: SAYS.txn(1) });
        assert_eq!(say(&one, SAYS.decide(1, Decision::Commit)).await, None, "it is not known");
        assert_eq!(say(&one, SAYS.decide(1, Decision::Commit)).await, ack);
        assert_eq!(banks.balance(ONE, "a").await, 900);

        // The database never receives PREPARE TRANSACTION. There is no vote, and a repeated message does the
        // work again.
        proxy.cut(Cut::Before, "PREPARE TRANSACTION");
        assert_eq!(say(&one, SAYS.prepare(2, &work)).await, None);
        assert_eq!(banks.in_doubt().await, 0);
        assert!(is_yes(&say(&one, SAYS.prepare(2, &work)).await), "{:?}", one.trouble());
        proxy.cut(Cut::Before, "COMMIT PREPARED");
        assert_eq!(say(&one, SAYS.decide(2, Decision::Commit)).await, None);
        assert_eq!(banks.balance(ONE, "a").await, 900);
        say(&one, SAYS.decide(2, Decision::Commit)).await.expect("acknowledged");
        assert_eq!(banks.balance(ONE, "a").await, 800);

        // One-phase commit, with a failure before and after the statement.
        for (number, cut) in [(3, Cut::AfterAnswer), (4, Cut::Before)] {
            proxy.cut(cut, "COMMIT");
            let mut finished = say(&one, SAYS.one_phase(number, &work)).await;
            if finished.is_none() {
                finished = say(&one, SAYS.one_phase(number, &work)).await;
            }
            assert!(
                matches!(&finished, Some(Message::Finished { outcome: Outcome::Committed { .. }, .. })),
                "{cut:?}: {finished:?}"
            );
        }
        assert_eq!(banks.balance(ONE, "a").await, 600, "each of four once");

        // After a failure during the work, nothing is prepared.
        proxy.cut(Cut::Before, "update accounts");
        let fresh = adapter(&Server::url_at(proxy.port(), "bank1"), ONE);
        assert!(matches!(no(say(&fresh, SAYS.prepare(5, &work)).await), Refusal::Unavailable { .. }));
        assert_eq!((banks.in_doubt().await, banks.balance(ONE, "a").await), (0, 600));
    });
}

#[test]
fn a_manual_rollback_is_never_reported_as_committed() {
    run(async {
        let banks = Banks::start().await;
        assert!(is_yes(&say(banks.one(), SAYS.prepare(1, &add("a", -100))).await));
        assert_eq!(banks.one().lost(), []);
        let gid: String = banks.clients[&ONE]
            .query_one("SELECT gid FROM pg_prepared_xacts", &[])
            .await
            .expect("one")
            .get(0);
        banks.clients[&ONE].batch_execute(&format!("ROLLBACK PREPARED '{gid}'")).await.expect("rolled back");
        for _ in 0..2 {
            assert_eq!(say(banks.one(), SAYS.decide(1, Decision::Commit)).await, None);
        }
        assert_eq!(banks.one().lost(), [SAYS.txn(1)]);
        let news = Damage { txn: SAYS.txn(1), here: None, decided: Decision::Commit };
        assert_eq!(banks.one().take_news(), [news], "once, although it was said twice");
        let trouble = banks.one().trouble().expect("it says so");
        assert!(
            trouble.contains("neither the prepared transaction nor a mark of its commit")
                && !trouble.contains(PASSWORD),
            "{trouble}"
        );
        assert_eq!(banks.balance(ONE, "a").await, 1_000);
    });
}

#[test]
fn a_presumed_abort_after_an_acknowledged_commit_is_not_damage() {
    run(async {
        let banks = Banks::start().await;
        assert!(is_yes(&say(banks.one(), SAYS.prepare(1, &add("a", -100))).await));
        // The transaction is found in doubt, and the adapter asks the coordinator about it, just before the
        // decision arrives.
        assert_eq!(banks.one().in_doubt().await.expect("it answers").len(), 1);
        let acknowledged = Some(Message::Ack { txn: SAYS.txn(1) });
        assert_eq!(say(banks.one(), SAYS.decide(1, Decision::Commit)).await, acknowledged);
        // The question reaches the coordinator after it has forgotten the transaction, so it answers with an
        // abort.
        assert_eq!(say(banks.one(), SAYS.decide(1, Decision::Abort)).await, None);
        assert_eq!(banks.one().take_news(), []);
        assert_eq!(banks.one().heuristics().await.as_deref(), Ok(&[][..]));
        assert_eq!(banks.balance(ONE, "a").await, 900);
    });
}

#[test]
fn a_manual_resolution_is_kept_until_the_coordinator_confirms_or_contradicts_it() {
    run(async {
        use Decision::{Abort, Commit};
        let banks = Banks::start().await;
        let one = banks.one();
        let work = add("a", -100);
        let noted = |number: u64, decision, is_damage| HeuristicDecision {
            txn: SAYS.txn(number),
            decision,
            is_damage,
        };
        let over = |decision| Ok(Err(CannotResolve::Over { decision }));
        for (number, heuristic) in [(1, Commit), (2, Commit), (3, Abort), (4, Abort)] {
            assert!(is_yes(&say(one, SAYS.prepare(number, &work)).await), "{:?}", one.trouble());
            let in_doubt = one.in_doubt().await.expect("it answers");
            assert_eq!((in_doubt.len(), &in_doubt[0].locks[..]), (1, &["accounts".to_owned()][..]));
            assert_eq!(one.resolve(SAYS.txn(number), heuristic).await, Ok(Ok(())));
            assert_eq!(
                one.resolve(SAYS.txn(number), Commit).await,
                over(heuristic),
                "it is not in doubt any more"
            );
            // A manual resolution is not sent to others as the decision.
            assert_eq!(say(one, Message::Ask { txn: SAYS.txn(number), incarnation: 0 }).await, None);
        }
        assert_eq!(one.resolve(SAYS.txn(9), Abort).await, Ok(Err(CannotResolve::Unknown)));
        assert_eq!(banks.balance(ONE, "a").await, 800);
        let all = [
            noted(1, Commit, false),
            noted(2, Commit, false),
            noted(3, Abort, false),
            noted(4, Abort, false),
        ];
        // Every adapter knows the manual resolutions.
        let another = adapter(&banks.server.url("bank1"), ONE);
        assert_eq!(another.heuristics().await.as_deref(), Ok(&all[..]));
        // A coordinator that has missed the vote can still commit a transaction that was manually committed
        // here.
        assert!(is_yes(&say(&another, SAYS.prepare(1, &work)).await));
        assert_eq!(no(say(&another, SAYS.prepare(3, &work)).await), Refusal::Over);

        // Two manual resolutions match the coordinator's decisions.
        let ack = |number: u64| Some(Message::Ack { txn: SAYS.txn(number) });
        assert_eq!(say(&another, SAYS.decide(1, Commit)).await, ack(1));
        assert_eq!(say(&another, SAYS.decide(3, Abort)).await, None);
        assert_eq!(
            one.heuristics().await.as_deref(),
            Ok(&[noted(2, Commit, false), noted(4, Abort, false)][..])
        );
        assert_eq!(another.take_news(), []);
        // Two do not match. The wrong commit is acknowledged, since the decision was received. The abort for
        // the other comes later, after the coordinator's floor has passed the marker.
        let later = Says { epoch: 1, floor: 300 };
        let late = Message::Decide { stamp: later.stamp(), txn: SAYS.txn(2), decision: Abort };
        for _ in 0..2 {
            assert_eq!(say(&another, SAYS.decide(4, Commit)).await, ack(4));
        }
        for _ in 0..2 {
            assert_eq!(say(&another, late.clone()).await, None);
        }
        let news = |number: u64, here, decided| Damage { txn: SAYS.txn(number), here: Some(here), decided };
        assert_eq!(another.take_news(), [news(4, Abort, Commit), news(2, Commit, Abort)]);
        assert_eq!(
            one.heuristics().await.as_deref(),
            Ok(&[noted(2, Commit, true), noted(4, Abort, true)][..])
        );
        assert_eq!((another.take_news(), banks.balance(ONE, "a").await), (Vec::new(), 800));

        // A prepared transaction that was committed with SQL leaves a marker, but no record of a manual
        // resolution.
        assert!(is_yes(&say(one, later.prepare(300, &work)).await));
        let sql = format!("COMMIT PREPARED 'synod/{:x}/1.300/1'", COORDINATOR.0);
        banks.clients[&ONE].batch_execute(&sql).await.expect("committed");
        assert_eq!(say(one, later.decide(300, Abort)).await, None);
        assert_eq!(one.take_news(), [news(300, Commit, Abort)]);
        assert_eq!(one.lost(), []);
    });
}

#[test]
fn earlier_incarnations_of_the_coordinator_are_fenced() {
    run(async {
        let banks = Banks::start().await;
        let one = banks.one();
        let old = Says { epoch: 3, floor: 1 };
        let work = add("a", -1);
        let new = Says { epoch: 4, floor: 1 };
        assert!(is_yes(&say(one, old.prepare(1, &work)).await));
        assert!(is_yes(&say(one, new.prepare(1, &add("b", 1))).await));
        // A new adapter, which knows no epoch: the fence is stored in the database.
        let another = adapter(&banks.server.url("bank1"), ONE);
        let fenced = Some(Message::Fenced { coordinator: COORDINATOR, epoch: 4 });
        assert_eq!(say(&another, old.prepare(2, &work)).await, fenced);
        assert_eq!(say(&another, old.one_phase(3, &work)).await, fenced);
        assert_eq!(say(&another, old.decide(1, Decision::Commit)).await, fenced);
        assert_eq!(banks.in_doubt().await, 2);
        // The new epoch finishes the transaction of the old one, although its floor is higher.
        let abort = Message::Decide { stamp: new.stamp(), txn: old.txn(1), decision: Decision::Abort };
        assert_eq!(say(one, abort).await, None);
        say(one, new.decide(1, Decision::Commit)).await.expect("acknowledged");
        assert_eq!((banks.in_doubt().await, banks.balance(ONE, "a").await), (0, 1_000));

        // After 300 more transactions, markers below the floor are deleted, and those transactions cannot
        // start again.
        let later = Says { epoch: 4, floor: 300 };
        assert!(is_yes(&say(one, later.prepare(300, &work)).await));
        say(one, later.decide(300, Decision::Commit)).await.expect("acknowledged");
        let marks: i64 = banks.clients[&ONE]
            .query_one("SELECT count(*) FROM synod_transactions", &[])
            .await
            .expect("a count")
            .get(0);
        assert_eq!(marks, 1);
        assert_eq!(say(one, new.prepare(1, &work)).await, None);
        assert_eq!(say(one, new.one_phase(1, &work)).await, None);
        let ack = Some(Message::Ack { txn: new.txn(1) });
        assert_eq!(
            say(one, new.decide(1, Decision::Commit)).await,
            ack,
            "it was, or the floor would be lower"
        );
    });
}

#[test]
fn a_query_of_another_participant_aborts_an_unprepared_transaction() {
    run(async {
        let banks = Banks::start().await;
        let one = banks.one();
        let work = add("a", -100);
        let ask = |number: u64| Message::Ask { txn: SAYS.txn(number), incarnation: 0 };
        let tell = |number: u64, decision: Decision| Message::Tell { txn: SAYS.txn(number), decision };
        assert!(is_yes(&say(one, SAYS.prepare(1, &work)).await));
        assert_eq!(say(one, ask(1)).await, None, "it does not know either");
        assert_eq!(say(one, tell(1, Decision::Abort)).await, None);
        assert_eq!(banks.in_doubt().await, 1, "only those may tell who take part");
        say(one, SAYS.decide(1, Decision::Commit)).await.expect("acknowledged");
        assert_eq!(say(one, ask(1)).await, Some(tell(1, Decision::Commit)));

        assert_eq!(say(one, ask(2)).await, Some(tell(2, Decision::Abort)));
        assert_eq!(no(say(one, SAYS.prepare(2, &work)).await), Refusal::Over, "it has said abort");
    });
}

#[test]
fn registration_refuses_databases_without_prepared_transactions() {
    run(async {
        let server = Server::start(&["max_prepared_transactions=0"]);
        let refusal = adapter(&server.url("postgres"), ONE).register().await.expect_err("it cannot prepare");
        assert!(matches!(&refusal, RegistrationError::Prepare(_)), "{refusal}");
        assert!(refusal.to_string().contains("ALTER SYSTEM SET max_prepared_transactions = 64"), "{refusal}");

        let wrong = server.url("postgres").replace(PASSWORD, "hunter2");
        let refusal = adapter(&wrong, ONE).register().await.expect_err("the password is wrong");
        assert!(
            matches!(&refusal, RegistrationError::Reach(why) if why.contains("password authentication failed"))
        );
        assert!(!refusal.to_string().contains("hunter2"));

        let shown = adapter(&server.url("postgres"), ONE);
        for text in [shown.url().to_owned(), format!("{shown:?}")] {
            assert!(text.contains("127.0.0.1") && !text.contains(PASSWORD), "{text}");
        }
        let malformed = [
            "mysql://u:hunter2@h/d",
            "postgres://u:hunter2@h/d?hunter2",
            "postgres://u:hunter2@h",
            "host=h password=hunter2",
        ];
        for url in malformed {
            let error = Postgres::new(url, ONE, Timing::default()).expect_err(url).to_string();
            assert!(error.contains("postgres://USER") && !error.contains("hunter2"), "{error}");
        }
        drop(server);

        let server = Server::start(&[PREPARES, "fsync=off"]);
        let refusal = adapter(&server.url("postgres"), ONE).register().await.expect_err("it forgets");
        assert!(refusal.to_string().contains("fsync is off"), "{refusal}");
        // Enables `fsync` again.
        let client = server.connect("postgres").await;
        client.batch_execute("ALTER SYSTEM SET fsync = on").await.expect("set");
        drop(client);
    });
}

#[test]
fn missing_privileges_are_named_at_registration() {
    run(async {
        let server = Server::start(&[PREPARES]);
        server.create_bank("bank1", &[]).await;
        let client = server.connect("bank1").await;
        client.batch_execute("CREATE ROLE guest LOGIN PASSWORD 'guest'").await.expect("created");
        let guest = server.url("bank1").replace("keeper", "guest").replace(PASSWORD, "guest");
        // Since version 15, other users cannot create tables in the public schema. This has the same effect
        // in older versions.
        client.batch_execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC").await.expect("revoked");
        let refusal = adapter(&guest, ONE).register().await.expect_err("it may not make tables");
        assert!(
            matches!(&refusal, RegistrationError::Permission(why) if why.contains("CREATE TABLE")),
            "{refusal}"
        );

        adapter(&server.url("bank1"), ONE).register().await.expect("the owner may");
        let refusal = adapter(&guest, ONE).register().await.expect_err("it may not write");
        assert!(
            matches!(&refusal, RegistrationError::Permission(why) if why.contains("SELECT, INSERT")),
            "{refusal}"
        );
        let grant = "GRANT SELECT, INSERT, UPDATE, DELETE ON synod_transactions, synod_coordinators, synod_heuristics TO guest";
        client.batch_execute(grant).await.expect("granted");
        adapter(&guest, ONE).register().await.expect("now it may");
    });
}

/// Concurrent transfers between two databases, while coordinators crash and connections break. Set SYNOD_SEED
/// to replay a run.
#[test]
fn concurrent_transfers_are_atomic_despite_crashes_and_lost_connections() {
    const ACCOUNTS: u64 = 12;
    const INCARNATIONS: usize = 5;
    run(async {
        let mut banks = Banks::start().await;
        let seed = std::env::var("SYNOD_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(7);
        println!(
            "replay: SYNOD_SEED={seed} cargo test --workspace --test e2e concurrent_transfers_are_atomic"
        );
        let mut rng = Rng::new(seed);
        for client in banks.clients.values() {
            for account in 0..ACCOUNTS {
                let name = format!("x{account}");
                client.execute("INSERT INTO accounts VALUES ($1, 100)", &[&name]).await.expect("inserted");
            }
        }
        let journal = Journal::default();
        for incarnation in 0..INCARNATIONS {
            banks.connect().await;
            let coordinator = Running::start(COORDINATOR, &journal, &banks.adapters, None);
            let mut transfers = tokio::task::JoinSet::new();
            let orders: Vec<_> = (0..24)
                .map(|_| {
                    let from = rng.below(ACCOUNTS);
                    let to = rng.below(ACCOUNTS);
                    let amount = rng.below(60) as i64 + 1;
                    let (here, there) = if rng.below(2) == 0 { (ONE, TWO) } else { (TWO, ONE) };
                    BTreeMap::from([
                        (here, add(&format!("x{from}"), -amount)),
                        (there, add(&format!("x{to}"), amount)),
                    ])
                })
                .collect();
            let coordinator = Arc::new(coordinator);
            for order in orders {
                let coordinator = Arc::clone(&coordinator);
                transfers.spawn(async move { coordinator.transact(order).await });
            }
            // Every coordinator except the last crashes in the middle of its work.
            let end = if incarnation + 1 == INCARNATIONS {
                TIMEOUT
            } else {
                Duration::from_millis(20 + rng.below(200))
            };
            let all = async {
                while let Some(done) = transfers.join_next().await {
                    done.expect("no panic");
                }
            };
            let _ = tokio::time::timeout(end, all).await;
            if incarnation % 2 == 0 {
                let kill =
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'synod'";
                banks.clients[&ONE].batch_execute(kill).await.expect("killed");
            }
            if incarnation + 1 == INCARNATIONS {
                // On a busy machine all transfers may have aborted because of locks.
                while coordinator.transact(transfer()).await.expect("it lives").decision != Decision::Commit {
                }
                banks.until_nothing_is_in_doubt().await;
                drop(coordinator);
            }
            transfers.abort_all();
        }
        let mut total = 0;
        for client in banks.clients.values() {
            let sum = "SELECT sum(balance)::bigint FROM accounts WHERE name LIKE 'x%'";
            total += client.query_one(sum, &[]).await.expect("a sum").get::<_, i64>(0);
            assert_marks_match(client, &journal).await;
        }
        assert_eq!(total, 2 * 100 * ACCOUNTS as i64, "money is neither made nor lost");
    });
}

/// Asserts that a database has committed exactly what the log says. It keeps its marks from its floor on.
async fn assert_marks_match(client: &Client, journal: &Journal) {
    let ids = async |sql: &str| -> BTreeSet<(i64, i64)> {
        client.query(sql, &[]).await.expect("rows").iter().map(|row| (row.get(0), row.get(1))).collect()
    };
    let marks = ids("SELECT epoch, number FROM synod_transactions WHERE committed").await;
    let floor = ids("SELECT floor_epoch, floor_number FROM synod_coordinators").await.pop_first();
    // A commit is recorded again if only some participants have acknowledged it.
    let decided = BTreeSet::from_iter(journal.records().into_iter().filter_map(|record| match record {
        CoordinatorRecord::Committed { txn, .. } => Some((txn.epoch as i64, txn.number as i64)),
        _ => None,
    }));
    let kept = BTreeSet::from_iter(decided.range(floor.expect("a fence")..).copied());
    assert!(!kept.is_empty() && kept.is_subset(&marks), "{marks:?} lacks some of {kept:?}");
    assert!(marks.is_subset(&decided), "{marks:?} has more than {decided:?}");
}

#[test]
fn a_no_vote_aborts_the_transfer_at_the_other_participant() {
    run(async {
        let banks = Banks::start().await;
        let coordinator = Running::start(COORDINATOR, &Journal::default(), &banks.adapters, None);
        let overdraft = BTreeMap::from([(ONE, add("b", -1)), (TWO, add("b", 1))]);
        let outcome = coordinator.transact(overdraft).await.expect("it lives");
        assert_eq!(outcome.decision, Decision::Abort);
        let Some(AbortReason::No { participant: ONE, why }) = outcome.why else {
            panic!("{:?}", outcome.why)
        };
        assert!(why.detail().contains("no_overdraft"), "{}", why.detail());
        banks.until_nothing_is_in_doubt().await;
        assert_eq!((banks.balance(ONE, "b").await, banks.balance(TWO, "b").await), (0, 0));
    });
}

#[test]
fn the_settings_of_one_transaction_do_not_reach_the_next() {
    run(async {
        let banks = Banks::start().await;
        for (number, sql) in [
            (1, "select set_config('synchronous_commit', 'off', false);"),
            (2, "select 1 as given where current_setting('synchronous_commit') <> 'off'"),
        ] {
            let work = Bytes::from(serde_json::json!([{ "sql": sql, "rows": 1 }]).to_string());
            let answer = say(banks.one(), SAYS.one_phase(number, &work)).await;
            let is_committed =
                matches!(answer, Some(Message::Finished { outcome: Outcome::Committed { .. }, .. }));
            assert!(is_committed, "{answer:?}");
        }
    });
}
