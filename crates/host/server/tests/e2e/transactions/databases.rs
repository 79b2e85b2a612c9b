//! Transactions between a PostgreSQL database and a keyspace.

use super::*;
use crate::external::database::{PASSWORD, Server};
use std::sync::atomic::{AtomicBool, Ordering};

/// A database that is registered as `ledger`, with an account of 1,000. The runtime is for the test's own
/// queries.
pub(super) struct Ledger {
    pub(super) server: Server,
    pub(super) runtime: tokio::runtime::Runtime,
}

impl Ledger {
    pub(super) fn open() -> Ledger {
        let server = Server::start(&["max_prepared_transactions=64"]);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(server.create_bank("bank", &[("a", 1_000)]));
        Ledger { server, runtime }
    }

    pub(super) fn number(&self, sql: &str) -> i64 {
        self.runtime.block_on(async {
            self.server.connect("bank").await.query_one(sql, &[]).await.expect("a row").get(0)
        })
    }

    pub(super) fn text(&self, sql: &str) -> Option<String> {
        self.runtime.block_on(async {
            self.server.connect("bank").await.query_one(sql, &[]).await.expect("a row").get(0)
        })
    }

    pub(super) fn execute(&self, sql: &str) {
        self.try_execute(sql).expect("done");
    }

    pub(super) fn try_execute(&self, sql: &str) -> Result<(), tokio_postgres::Error> {
        self.runtime.block_on(async { self.server.connect("bank").await.batch_execute(sql).await })
    }

    pub(super) fn balance(&self) -> i64 {
        self.number("SELECT balance FROM accounts WHERE name = 'a'")
    }

    pub(super) fn in_doubt(&self) -> i64 {
        self.number("SELECT count(*) FROM pg_prepared_xacts")
    }

    pub(super) fn register(&self, endpoint: &str) -> Answer {
        let form = json!({"kind": "postgres", "url": self.server.url("bank")});
        surely(endpoint, "PUT", "/v1/participants/ledger", &form)
    }
}

/// Ends the payments when dropped, also after a panic.
pub(super) struct Stop<'a>(pub(super) &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A transfer from the database to the keyspace.
pub(super) fn payment(amount: i64) -> Value {
    let sql = "update accounts set balance = balance - $1 where name = 'a' returning balance";
    json!({"branches": [
        {"participant": "ledger", "work": [{"sql": sql, "parameters": [amount.to_string()], "rows": 1}]},
        {"participant": "bank1", "work": [add("x", amount)]},
    ]})
}

#[test]
fn a_registered_database_takes_part_and_its_password_is_never_shown() {
    let ledger = Ledger::open();
    let (_cluster, endpoints) = cluster();
    let endpoint = &endpoints[0];
    bank(endpoint, "bank1", &["x"]);
    let made = ledger.register(endpoint);
    assert_eq!(made.status, 201, "{made:?}");
    assert_eq!(ledger.register(endpoint).status, 200);
    for path in ["/v1/participants", "/v1/participants/ledger"] {
        let shown = surely(endpoint, "GET", path, &Value::Null);
        let text = shown.json().to_string();
        assert!(
            shown.status == 200 && text.contains("keeper@127.0.0.1") && !text.contains(PASSWORD),
            "{text}"
        );
    }

    let ended = run(endpoint, &payment(100));
    assert_eq!((ended.status, &ended.json()["decision"]), (200, &json!("commit")), "{ended:?}");
    assert_eq!(ended.json()["route"], "two-phase");
    assert_eq!(value(endpoint, "bank1", "x"), "200");
    until("the database has committed", || (ledger.balance() == 900).then_some(()));

    // If one side refuses, the other side is unchanged.
    let ended = run(endpoint, &payment(5_000));
    assert_eq!(ended.json()["decision"], "abort");
    assert!(ended.json()["why"].as_str().is_some_and(|why| why.contains("no_overdraft")), "{ended:?}");
    let mut refused = payment(100);
    refused["branches"][1]["work"] = json!([add("x", -1_000)]);
    assert_eq!(run(endpoint, &refused).json()["decision"], "abort");
    until("nothing is in doubt", || (ledger.in_doubt() == 0).then_some(()));
    assert_eq!((ledger.balance(), value(endpoint, "bank1", "x")), (900, json!("200")));

    // A database that is the only participant decides alone.
    let mut alone = payment(1);
    alone["branches"].as_array_mut().expect("a list").truncate(1);
    // Aborted work may still hold the account.
    until("it commits", || (run(endpoint, &alone).json()["decision"] == "commit").then_some(()));
    assert_eq!(ledger.balance(), 899);

    for (form, status, reason) in [
        (json!({"kind": "postgres", "url": "postgres://u:hunter2@h"}), 400, "at least one host"),
        (json!({"kind": "http", "url": "ftp://bank"}), 400, "neither with http://"),
        (json!({"kind": "fax", "url": "hunter2"}), 400, "is invalid"),
        (
            json!({"kind": "postgres", "url": ledger.server.url("bank").replace(PASSWORD, "hunter2")}),
            409,
            "password",
        ),
    ] {
        let refused = surely(endpoint, "PUT", "/v1/participants/other", &form);
        let text = refused.json().to_string();
        assert!(refused.status == status && text.contains(reason) && !text.contains("hunter2"), "{text}");
    }
    assert_eq!(surely(endpoint, "DELETE", "/v1/participants/ledger", &Value::Null).status, 200);
    assert_eq!(surely(endpoint, "DELETE", "/v1/participants/ledger", &Value::Null).status, 404);
    let mut gone = payment(1);
    gone["branches"][0]["work"] = json!([add("a", -1)]);
    assert_eq!(run(endpoint, &gone).status, 404);
}

#[test]
fn a_database_does_not_mistake_a_new_cluster_for_an_earlier_one() {
    let ledger = Ledger::open();
    for (name, balance) in [("earlier", 900), ("new", 800)] {
        let (_cluster, endpoints) = clusters::named(name, 1);
        bank(&endpoints[0], "bank1", &["x"]);
        assert_eq!(ledger.register(&endpoints[0]).status, 201);

        let ended = run(&endpoints[0], &payment(100));
        assert_eq!(ended.json()["decision"], "commit", "{ended:?}");
        until("the database has committed", || (ledger.balance() == balance).then_some(()));
        assert_eq!(ledger.in_doubt(), 0);
    }
}

#[test]
fn the_next_leader_completes_prepared_transactions_at_a_database() {
    let ledger = Ledger::open();
    let (mut cluster, endpoints) = Cluster::start(3).with_endpoints();
    bank(&endpoints[0], "bank1", &["x"]);
    until("it is registered", || (ledger.register(&endpoints[0]).status < 300).then_some(()));
    // The money must last, however fast the payments are.
    ledger.execute("UPDATE accounts SET balance = 1000000");
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    // Ignore the outcome: some payments are lost with their leader.
                    for endpoint in &endpoints {
                        let _ = exchange_json(endpoint, "POST", "/v1/transactions", &payment(1));
                    }
                }
            });
        }
        let _stop = Stop(&stop);
        let await_payments = || {
            let before = ledger.balance();
            until("several payments are made", || (ledger.balance() <= before - 5).then_some(()));
        };
        for _ in 0..2 {
            await_payments();
            let leader = cluster.leader();
            cluster.down(leader);
            cluster.up(leader);
            cluster.leader();
        }
        await_payments();
    });
    until("nothing is in doubt", || (ledger.in_doubt() == 0).then_some(()));
    until("what was taken has arrived", || {
        let x = value(&endpoints[0], "bank1", "x");
        let x: i64 = x.as_str().and_then(|x| x.parse().ok()).expect("a number");
        (x + ledger.balance() == 1_000_100).then_some(())
    });
}

#[test]
fn only_transactions_in_doubt_can_be_resolved_at_a_database() {
    let ledger = Ledger::open();
    let (_cluster, endpoints) = cluster();
    let endpoint = &endpoints[0];
    bank(endpoint, "bank1", &["x"]);
    let made = ledger.register(endpoint);
    let id = made.json()["id"].as_u64().expect("a number");
    // Leaves prepared transactions, as a coordinator of another cluster would that no longer exists.
    for number in [1, 2] {
        ledger.runtime.block_on(async {
            let sql = format!(
                "BEGIN; UPDATE accounts SET balance = balance - 7 WHERE name = 'a'; \
                 PREPARE TRANSACTION 'synod/63/1.{number}/{id}'"
            );
            ledger.server.connect("bank").await.batch_execute(&sql).await.expect("prepared");
        });
        assert_eq!(ledger.in_doubt(), 1);
        let path = format!("/v1/transactions/n99.1.{number}/resolve");
        let decision = if number == 1 { "commit" } else { "abort" };
        let resolve = |participant: &str, is_meant: bool| {
            let form = json!({"participant": participant, "decision": decision, "i-know-that-this-can-break-atomicity": is_meant});
            surely(endpoint, "POST", &path, &form)
        };
        assert_eq!(resolve("ledger", false).code(), "malformed");
        assert_eq!(resolve("nobody", true).code(), "participant-unknown");
        let refused = resolve("bank1", true);
        assert_eq!(refused.code(), "not-in-doubt", "{refused:?}");
        assert!(refused.text.contains("it is not known here"), "{refused:?}");
        assert_eq!(ledger.in_doubt(), 1, "nothing was done");
        let resolved = resolve("ledger", true);
        assert_eq!((resolved.status, &resolved.json()["decision"]), (200, &json!(decision)), "{resolved:?}");
        assert_eq!((ledger.in_doubt(), ledger.balance()), (0, 993));
        assert_eq!(resolve("ledger", true).code(), "not-in-doubt");
    }
}

#[test]
fn a_database_gets_a_new_password_and_is_removed_with_force_when_it_is_lost() {
    let mut ledger = Ledger::open();
    let (_cluster, endpoints) = cluster();
    let endpoint = &endpoints[0];
    let path = "/v1/participants/ledger";
    bank(endpoint, "bank1", &["x"]);
    assert_eq!(ledger.register(endpoint).status, 201);
    ledger.execute("ALTER USER keeper PASSWORD 'renewed'");
    let register = |database| {
        let url = ledger.server.url(database).replace(PASSWORD, "renewed");
        surely(endpoint, "PUT", path, &json!({"kind": "postgres", "url": url})).status
    };
    assert_eq!(register("postgres"), 409, "the old database may have prepared transactions");
    assert_eq!(register("bank"), 200);
    let mut alone = payment(1);
    alone["branches"].as_array_mut().expect("a list").truncate(1);
    assert_eq!(run(endpoint, &alone).json()["decision"], "commit");

    ledger.server.kill();
    assert_eq!(surely(endpoint, "DELETE", path, &Value::Null).status, 409);
    assert_eq!(surely(endpoint, "DELETE", &format!("{path}?force=true"), &Value::Null).status, 200);
}
