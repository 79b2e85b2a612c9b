//! Fault injection into a transfer between a PostgreSQL database and a keyspace of three processes, at each
//! important statement. The fault occurs before the database receives the statement, or after it was executed
//! but not acknowledged. It kills the leader or the database with SIGKILL, or breaks the connection.

use super::databases::{Ledger, payment};
use super::pair::{first, is_true, open};
use super::*;
use crate::common::processes::Processes;
use crate::external::database::Server;
use crate::external::proxy::{Cut, Proxy};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread::JoinHandle;
use std::time::Instant;
use tokio::sync::oneshot;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Kills the leader of the coordinator's cluster. The next leader finishes the transaction.
    KillLeader,
    /// Kills the database, which then restarts.
    KillDatabase,
    /// Breaks the connection.
    Break,
    /// Kills the leader. Its statement reaches the database after the next leader has taken over.
    Ghost,
}

/// Required outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Must {
    Commit,
    Abort,
    /// Undecided at the time of the fault: both outcomes are correct.
    Either,
}

use Fault::{Break, Ghost, KillDatabase, KillLeader};
use Must::{Abort, Commit, Either};

type Step = (&'static str, Cut, &'static [(Fault, Must)]);

const UNDECIDED: &[(Fault, Must)] = &[(KillLeader, Abort), (KillDatabase, Either), (Break, Either)];
const COMMITTED: &[(Fault, Must)] = &[(KillLeader, Commit), (KillDatabase, Commit), (Break, Commit)];
const ABORTED: &[(Fault, Must)] = &[(KillLeader, Abort), (KillDatabase, Abort), (Break, Abort)];

const STEPS: &[Step] = &[
    ("PREPARE TRANSACTION", Cut::Before, UNDECIDED),
    ("PREPARE TRANSACTION", Cut::Before, &[(Ghost, Abort)]),
    ("PREPARE TRANSACTION", Cut::AfterAnswer, UNDECIDED),
    ("COMMIT PREPARED", Cut::Before, COMMITTED),
    ("COMMIT PREPARED", Cut::Before, &[(Ghost, Commit)]),
    ("COMMIT PREPARED", Cut::AfterAnswer, COMMITTED),
    (ROLLBACK, Cut::Before, ABORTED),
    (ROLLBACK, Cut::AfterAnswer, &[(KillLeader, Abort)]),
];

/// Statement that the database receives if another participant refuses after the database has prepared.
const ROLLBACK: &str = "ROLLBACK PREPARED";

/// Sum of both accounts.
const WHOLE: i64 = 1_100;

/// Environment variable that selects cases: only those whose name contains its value are run.
const ONLY: &str = "SYNOD_STEPS_ONLY";

#[test]
fn a_transfer_with_a_database_survives_a_fault_at_each_statement() {
    let only = std::env::var(ONLY).unwrap_or_default();
    let mut scene = Scene::start();
    for (at, cut, faults) in STEPS {
        for (fault, must) in *faults {
            let name = format!("{cut:?} {at} {fault:?}");
            if name.contains(&only) {
                // The test harness shows this output only on failure. The last line names the failed case.
                println!("{name} ({ONLY}='{name}' carries out this one alone)");
                let begun = Instant::now();
                let ended = scene.inject((at, *cut), *fault, *must);
                println!("  {ended} after {:.1} s", begun.elapsed().as_secs_f64());
            }
        }
    }
}

/// The proxy to the database, on its own thread.
pub(super) struct Wire {
    pub(super) proxy: Arc<Proxy>,
    over: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Wire {
    pub(super) fn to(port: u16) -> Wire {
        let (over, is_over) = oneshot::channel();
        let (tell, known) = channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async move {
                tell.send(Arc::new(Proxy::start(port))).expect("it is waited for");
                let _ = is_over.await;
            });
        });
        Wire { proxy: known.recv().expect("a wire"), over: Some(over), thread: Some(thread) }
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        drop(self.over.take());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Scene {
    cluster: Processes,
    endpoints: Vec<String>,
    wire: Wire,
    ledger: Ledger,
}

impl Scene {
    fn start() -> Scene {
        let ledger = Ledger::open();
        let wire = Wire::to(ledger.server.port());
        let cluster = Processes::start("raft", 3);
        cluster.lead();
        let endpoints = cluster.endpoints();
        bank(&endpoints[0], "bank1", &["x"]);
        let form = json!({"kind": "postgres", "url": Server::url_at(wire.proxy.port(), "bank")});
        let made = surely(&endpoints[0], "PUT", "/v1/participants/ledger", &form);
        assert_eq!(made.status, 201, "{made:?}");
        ledger.runtime.block_on(ledger.server.create_bank("other", &[("a", 0)]));
        let form = json!({"kind": "postgres", "url": ledger.server.url("other")});
        let made = surely(&endpoints[0], "PUT", "/v1/participants/direct", &form);
        assert_eq!(made.status, 201, "{made:?}");
        Scene { cluster, endpoints, wire, ledger }
    }

    fn inject(&mut self, (at, cut): (&'static str, Cut), fault: Fault, must: Must) -> &'static str {
        let mut body = payment(1);
        if at == ROLLBACK {
            // After an earlier refusal, the database would not prepare at all.
            let work = json!([{"sql": "select 1 from pg_sleep(1)", "rows": 0}]);
            let late = json!({"participant": "direct", "work": work});
            body["branches"].as_array_mut().expect("a list").push(late);
        }
        let (before, client, still) = until("the transaction comes to this statement", || {
            let before = self.rest();
            let still = self.wire.proxy.stop(cut, at);
            let endpoint = self.endpoints[self.cluster.lead()].clone();
            let body = body.clone();
            let client =
                std::thread::spawn(move || exchange_json(&endpoint, "POST", "/v1/transactions", &body));
            first(&still.stands, || client.is_finished())?;
            Some((before, client, still))
        });
        match fault {
            KillLeader | Ghost => self.cluster.kill(self.cluster.lead()),
            KillDatabase => self.ledger.server.kill(),
            Break => {}
        }
        if fault == Ghost {
            self.cluster.lead();
            until("the next leader has begun", || open(&self.endpoints));
            still.let_through();
        } else {
            drop(still);
        }
        if fault == KillDatabase {
            self.ledger.server.up();
        }
        let answer = client.join().expect("no panic");
        let after = self.rest();
        self.cluster.heal();

        let committed = after == (before.0 - 1, before.1 + 1);
        assert!(committed || after == before, "{before:?} became {after:?}");
        match must {
            Commit => assert!(committed, "it was decided: {before:?} became {after:?}, {answer:?}"),
            Abort => assert!(!committed, "it was not decided: {before:?} became {after:?}, {answer:?}"),
            Either => {}
        }
        assert!(is_true(answer.as_ref(), committed), "committed: {committed}, but {answer:?}");
        let alone = (self.ledger.balance(), value(&self.endpoints[self.cluster.lead()], "bank1", "x"));
        assert_eq!(alone, (after.0, json!(after.1.to_string())), "what each of the two itself shows");
        if committed { "committed" } else { "aborted" }
    }

    /// Waits until no transaction is open, and returns both balances.
    fn rest(&self) -> (i64, i64) {
        self.cluster.lead();
        let read = || {
            let (a, x) = until("both accounts can be read", || self.read());
            assert_eq!(a + x, WHOLE, "money is gone or made");
            (a, x)
        };
        // This read reaches both participants, so every remaining transaction is listed after it.
        read();
        self.settle();
        let found = read();
        // Waits for the end of the read itself.
        self.settle();
        found
    }

    fn settle(&self) {
        let mut before = None;
        until("nothing is open, and no lock is held", || {
            let open = open(&self.endpoints);
            if open != before {
                // The test harness shows this only if the test fails.
                println!("  open: {open:?}");
                before.clone_from(&open);
            }
            open?.is_empty().then_some(())
        });
        until("nothing is prepared", || (self.ledger.in_doubt() == 0).then_some(()));
    }

    /// Reads both accounts in one transaction. Returns `None` if that was not possible.
    fn read(&self) -> Option<(i64, i64)> {
        let sql = "select balance from accounts where name = 'a' for share";
        let body = json!({"branches": [
            {"participant": "ledger", "work": [{"sql": sql, "rows": 1}]},
            {"participant": "bank1", "work": [{"get": {"key": "x"}}]},
        ], "timeout-ms": 1_000});
        let ask = |endpoint: &String| exchange_json(endpoint, "POST", "/v1/transactions", &body);
        let read = self.endpoints.iter().filter_map(ask).find(|read| read.status == 200)?.json();
        (read["decision"] == "commit").then_some(())?;
        let found: Value = serde_json::from_str(read["answers"]["ledger"][0].as_str()?).expect("JSON");
        let balance = found[0]["values"][0]["balance"].as_i64().expect("a balance");
        Some((balance, read["answers"]["bank1"][0].as_str()?.parse().ok()?))
    }
}
