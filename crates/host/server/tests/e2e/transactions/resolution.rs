//! Transactions in doubt: inspection, manual resolution, and detection of wrong resolutions (heuristic
//! damage).

use super::clusters::{Orders, named, payment, prepare, urls};
use super::databases::Ledger;
use super::*;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Message, Stamp, TxnId, Vote};

/// Coordinator of another cluster that never returns, and its unreachable address.
const GONE: NodeId = NodeId(1 << 41);
const NOBODY: &str = "http://127.0.0.1:1";

fn of(coordinator: NodeId, number: u64) -> TxnId {
    TxnId { coordinator, epoch: 1, number }
}

fn decide(txn: TxnId, decision: Decision) -> Message {
    let stamp = Stamp { epoch: 1, floor: TxnId { number: 1, ..txn } };
    Message::Decide { stamp, txn, decision }
}

/// Returns all transactions that the leader lists.
fn seen(endpoint: &str) -> Vec<Value> {
    let seen = surely(endpoint, "GET", "/v1/transactions", &Value::Null).json();
    seen["transactions"].as_array().unwrap_or_else(|| panic!("a list: {seen}")).clone()
}

fn show(endpoint: &str, txn: TxnId) -> Answer {
    surely(endpoint, "GET", &format!("/v1/transactions/{txn}"), &Value::Null)
}

fn resolve(endpoint: &str, txn: TxnId, participant: &str, decision: Decision) -> Answer {
    let form = json!({
        "participant": participant, "decision": decision.to_string(), "i-know-that-this-can-break-atomicity": true,
    });
    surely(endpoint, "POST", &format!("/v1/transactions/{txn}/resolve"), &form)
}

/// Returns the member's counter of heuristic damage since its start.
fn damage_counted(endpoint: &str) -> u64 {
    let metrics = exchange(endpoint, "GET", "/metrics", &[], "").expect("figures").text;
    let line = metrics.lines().find(|line| line.starts_with("synod_heuristic_damage_total"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or_else(|| panic!("{metrics}"))
}

/// Checks that the damage is counted once. It is counted as soon as it is durable.
fn is_counted_once(endpoint: &str) {
    until("it is counted", || (damage_counted(endpoint) > 0).then_some(()));
    assert_eq!(damage_counted(endpoint), 1);
}

/// Returns the description of a transaction without its ages.
fn without_ages(mut shown: Value) -> Value {
    let shown_at = shown.as_object_mut().expect("an object");
    shown_at.remove("age-ms").expect("an age");
    for branch in shown["branches"].as_array_mut().expect("branches") {
        branch.as_object_mut().expect("an object").remove("age-ms");
    }
    shown
}

#[test]
fn a_transaction_in_doubt_is_listed_and_resolved_manually() {
    let (mut cluster, there) = named("there", 1);
    bank(&there[0], "bank2", &["y"]);
    let orders = Orders { coordinator: GONE, participant: NodeId(7), reply: NOBODY.into() };
    let mut expected = 100;
    for (number, decision, money) in [(1, Decision::Commit, 10), (2, Decision::Abort, 0)] {
        let txn = of(GONE, number);
        let voted = orders.post(&there[0], prepare(GONE, 1, number));
        assert!(matches!(&voted[..], [Message::Vote { vote: Vote::Yes { .. }, .. }]), "{voted:?}");
        let shown = show(&there[0], txn).json();
        assert_eq!(
            without_ages(shown),
            json!({
                "id": txn.to_string(), "state": "prepared", "role": "participant", "participants": ["bank2"],
                "waits-for": [GONE.to_string()], "coordinator-at": [NOBODY], "in-doubt": true, "damage": false,
                "locks": [{"participant": "bank2", "key": "y"}],
                "branches": [{"participant": "bank2", "state": "prepared"}],
            })
        );
        let locked = surely(&there[0], "PUT", "/v1/keyspaces/bank2/keys/y", &json!({"value": "0"}));
        assert_eq!(locked.code(), "locked", "{locked:?}");

        let resolved = resolve(&there[0], txn, "bank2", decision);
        assert_eq!((resolved.status, &resolved.json()["decision"]), (200, &json!(decision.to_string())));
        assert!(resolved.text.contains("Synod cannot repair it"), "{resolved:?}");
        expected += money;
        assert_eq!(value(&there[0], "bank2", "y"), json!(expected.to_string()));
        let shown = without_ages(show(&there[0], txn).json());
        assert_eq!((&shown["state"], &shown["in-doubt"]), (&json!("heuristic"), &json!(false)), "{shown}");
        assert_eq!(
            shown["branches"],
            json!([{"participant": "bank2", "state": "heuristic", "here": decision.to_string()}])
        );
        assert_eq!(shown["locks"], json!([]));
        let again = resolve(&there[0], txn, "bank2", decision);
        assert_eq!(again.code(), "not-in-doubt", "{again:?}");
        assert!(again.text.contains("it has already ended here"), "{again:?}");
    }
    // No lock is left, and no transaction is open.
    let written = surely(&there[0], "PUT", "/v1/keyspaces/bank2/keys/y", &json!({"value": "110"}));
    assert_eq!(written.status, 200, "{written:?}");
    let open = surely(&there[0], "GET", "/v1/transactions?state=open", &Value::Null).json();
    assert_eq!(open, json!({"transactions": []}));
    let wrong = surely(&there[0], "GET", "/v1/transactions?state=closed", &Value::Null);
    assert_eq!((wrong.status, wrong.code().as_str()), (400, "malformed"), "{wrong:?}");

    // The coordinator returns. The first resolution was wrong and the second right. Both were remembered
    // across a restart.
    cluster.down(0);
    cluster.up(0);
    cluster.leader();
    until("both are seen again", || (seen(&there[0]).len() == 2).then_some(()));
    for number in [1, 2] {
        orders.post(&there[0], decide(of(GONE, number), Decision::Abort));
    }
    let is_damaged = |shown: &Value| shown["state"] == "damaged" && shown["damage"] == true;
    let shown = until("the damage is seen", || {
        let seen = seen(&there[0]);
        (seen.len() == 1 && is_damaged(&seen[0])).then(|| seen[0].clone())
    });
    assert_eq!(
        (&shown["id"], &shown["branches"]),
        (
            &json!(of(GONE, 1).to_string()),
            &json!([{"participant": "bank2", "state": "damaged", "here": "commit", "decided": "abort"}])
        )
    );
    is_counted_once(&there[0]);
    assert!(cluster.has_logged("HEURISTIC DAMAGE"));
    cluster.down(0);
    cluster.up(0);
    cluster.leader();
    until("the damage is seen after a restart", || seen(&there[0]).iter().any(is_damaged).then_some(()));
    assert_eq!(surely(&there[0], "DELETE", "/v1/keyspaces/bank2?force=true", &Value::Null).status, 200);
    assert_eq!(seen(&there[0]), [] as [Value; 0], "it went with its keyspace");
}

#[test]
fn a_keyspace_in_doubt_is_not_deleted() {
    let (_cluster, there) = named("there", 1);
    bank(&there[0], "bank2", &["y"]);
    let orders = Orders { coordinator: GONE, participant: NodeId(7), reply: NOBODY.into() };
    orders.post(&there[0], prepare(GONE, 1, 1));
    let refused = surely(&there[0], "DELETE", "/v1/keyspaces/bank2?force=true", &Value::Null);
    assert_eq!(refused.code(), "keyspace-in-transaction", "{refused:?}");
}

#[test]
fn heuristic_damage_is_detected_after_a_restart() {
    let (mut one, here) = named("here", 1);
    let (mut other, there) = named("there", 1);
    clusters::banks(&here[0], &there, &urls(&there));
    assert_eq!(run(&here[0], &payment(1)).json()["decision"], "commit", "both have lived");
    let coordinator = clusters::coordinator(&here[0]);
    let ordered = clusters::order(&here[0], &there[0], prepare(coordinator, 1, 1_000));
    one.down(0);
    assert_eq!(clusters::post(&there[0], &ordered).status, 200);
    let txn = of(coordinator, 1_000);
    assert_eq!(show(&there[0], txn).json()["coordinator-at"], json!(urls(&here)));
    assert_eq!(resolve(&there[0], txn, "bank2", Decision::Commit).status, 200);
    other.down(0);
    other.up(0);
    other.leader();
    one.up(0);
    let shown =
        until("the damage is found", || seen(&there[0]).into_iter().find(|seen| seen["damage"] == true));
    assert_eq!(shown["id"], json!(txn.to_string()));
    is_counted_once(&there[0]);
    assert_eq!(value(&there[0], "bank2", "y"), "111", "it stays as it was decided by hand");
}

#[test]
fn a_transaction_with_an_active_coordinator_cannot_be_resolved_manually() {
    let (_one, here) = named("here", 1);
    let (mut other, there) = named("there", 1);
    clusters::banks(&here[0], &there, &urls(&there));
    let ended = run(&here[0], &payment(1)).json();
    let over: TxnId = ended["transaction"].as_str().and_then(|id| id.parse().ok()).expect("a name");
    until("it is over", || seen(&here[0]).is_empty().then_some(()));
    for decision in [Decision::Commit, Decision::Abort] {
        let refused = resolve(&here[0], over, "bank1", decision);
        assert_eq!((refused.status, refused.code().as_str()), (400, "not-in-doubt"), "{refused:?}");
    }
    assert_eq!(show(&here[0], over).code(), "transaction-unknown");
    assert_eq!(resolve(&here[0], of(GONE, 5), "bank1", Decision::Commit).code(), "not-in-doubt", "never was");
    assert_eq!(resolve(&here[0], over, "bank9", Decision::Commit).code(), "participant-unknown");
    assert_eq!(value(&here[0], "bank1", "x"), "99");

    // The vote of the other cluster is missing. The coordinator is running and waits for it.
    other.down(0);
    until("the request comes before the transaction's timeout", || refused_while_preparing(&here[0]));
    assert_eq!(value(&here[0], "bank1", "x"), "99");
}

/// Tries to resolve a transaction whose coordinator waits for a vote. Returns `None` if the transaction has
/// timed out before that, as can happen on a busy machine.
fn refused_while_preparing(here: &str) -> Option<()> {
    let mut body = payment(1);
    body["timeout-ms"] = 3_000.into();
    std::thread::scope(|scope| {
        let client = scope.spawn(|| run(here, &body));
        let mut waiting = None;
        while waiting.is_none() && !client.is_finished() {
            waiting = seen(here).into_iter().find(|seen| seen["waits-for"] == json!(["far"]));
        }
        let refused = waiting.as_ref().map(|waiting| {
            let txn: TxnId = waiting["id"].as_str().and_then(|id| id.parse().ok()).expect("a name");
            resolve(here, txn, "bank1", Decision::Commit)
        });
        assert_eq!(client.join().expect("no panic").json()["decision"], "abort");
        let waiting = waiting?;
        let refused = refused?;
        assert_eq!(refused.code(), "not-in-doubt");
        // The test harness shows this only if the test fails.
        println!("{waiting}: {refused:?}");
        let is_preparing = refused.text.contains("is still coordinated by this cluster (preparing)");
        let state = (&waiting["state"], &waiting["in-doubt"], &waiting["branches"][0]["state"]);
        (is_preparing && state == (&json!("preparing"), &json!(false), &json!("prepared"))).then_some(())
    })
}

#[test]
fn transactions_in_doubt_at_a_database_are_listed_with_locks_and_resolved() {
    let mut ledger = Ledger::open();
    let (_cluster, endpoints) = cluster();
    let endpoint = &endpoints[0];
    let id = ledger.register(endpoint).json()["id"].as_u64().expect("a number");
    // Leaves prepared transactions, as a coordinator of another cluster would that no longer exists.
    let gone = NodeId(0x63);
    for (number, decision, balance) in [(1, Decision::Commit, 993), (2, Decision::Abort, 993)] {
        let txn = of(gone, number);
        ledger.execute(&format!(
            "BEGIN; UPDATE accounts SET balance = balance - 7 WHERE name = 'a'; \
             PREPARE TRANSACTION 'synod/63/1.{number}/{id}'"
        ));
        let shown = show(endpoint, txn);
        let age = shown.json()["branches"][0]["age-ms"].as_u64();
        assert!(age.is_some_and(|ms| ms < 60_000), "{shown:?}");
        assert_eq!(
            without_ages(shown.json()),
            json!({
                "id": txn.to_string(), "state": "prepared", "role": "participant", "participants": ["ledger"],
                "waits-for": ["n99"], "in-doubt": true, "damage": false,
                "locks": [{"participant": "ledger", "key": "rows of accounts"}],
                "branches": [{"participant": "ledger", "state": "prepared"}],
            })
        );
        assert_eq!(seen(endpoint).iter().filter(|seen| seen["in-doubt"] == true).count(), 1);
        let resolved = resolve(endpoint, txn, "ledger", decision);
        assert_eq!(resolved.status, 200, "{resolved:?}");
        assert_eq!((ledger.in_doubt(), ledger.balance()), (0, balance));
        let shown = show(endpoint, txn).json();
        assert_eq!(
            shown["branches"],
            json!([{"participant": "ledger", "state": "heuristic", "here": decision.to_string()}]),
            "{shown}"
        );
    }
    // If a database cannot be asked, the answer says so instead of claiming that nothing is in doubt.
    ledger.server.kill();
    let list = surely(endpoint, "GET", "/v1/transactions", &Value::Null).json();
    assert_eq!(list["not-asked"][0]["participant"], "ledger", "{list}");
    let why = list["not-asked"][0]["why"].as_str().unwrap_or_default();
    assert!(why.contains("PostgreSQL"), "{why}");
    let unknown = show(endpoint, of(gone, 1));
    assert!(unknown.code() == "transaction-unknown" && unknown.text.contains("which could not be queried"));
}

#[test]
fn a_manual_commit_contradicted_by_an_abort_is_damage() {
    let ledger = Ledger::open();
    let (cluster, endpoints) = cluster();
    let id = ledger.register(&endpoints[0]).json()["id"].as_u64().expect("a number");
    let own = clusters::coordinator(&endpoints[0]);
    // The adapter asks this cluster's coordinator every two seconds. The coordinator does not know the
    // transaction and answers with an abort, so the manual commit must come first.
    let txn = until("a person is faster", || {
        let number = ledger.number("SELECT 1000 + count(*) FROM synod_transactions");
        ledger.execute(&format!(
            "BEGIN; UPDATE accounts SET balance = balance - 7 WHERE name = 'a'; \
             PREPARE TRANSACTION 'synod/{:x}/1.{number}/{id}'",
            own.0
        ));
        let txn = of(own, u64::try_from(number).expect("a count"));
        (resolve(&endpoints[0], txn, "ledger", Decision::Commit).status == 200).then_some(txn)
    });
    let shown =
        until("the damage is found", || seen(&endpoints[0]).into_iter().find(|seen| seen["damage"] == true));
    assert_eq!((&shown["id"], &shown["state"]), (&json!(txn.to_string()), &json!("damaged")), "{shown}");
    assert_eq!(
        shown["branches"],
        json!([{"participant": "ledger", "state": "damaged", "here": "commit", "decided": "abort"}])
    );
    is_counted_once(&endpoints[cluster.leader()]);
    assert!(cluster.has_logged("HEURISTIC DAMAGE"));
    std::thread::sleep(Duration::from_millis(2_500));
    assert_eq!(damage_counted(&endpoints[cluster.leader()]), 1, "once, however often it is asked");
    assert_eq!(ledger.balance(), 993);
}

#[test]
fn a_missing_prepared_transaction_is_damage_if_its_coordinator_commits() {
    let ledger = Ledger::open();
    let (cluster, endpoints) = cluster();
    let id = ledger.register(&endpoints[0]).json()["id"].as_u64().expect("a number");
    ledger.runtime.block_on(ledger.server.create_bank("other", &[("b", 0)]));
    let form = json!({"kind": "postgres", "url": ledger.server.url("other")});
    assert_eq!(surely(&endpoints[0], "PUT", "/v1/participants/other", &form).status, 201);
    // The other database takes a second to prepare. Meanwhile the first one's prepared transaction is rolled
    // back manually.
    let update = |name: &str, by: i64| json!({"sql": format!("update accounts set balance = balance + {by} where name = '{name}'"), "rows": 1});
    let body = json!({"branches": [
        {"participant": "ledger", "work": [update("a", -7)]},
        {"participant": "other", "work": [update("b", 7), {"sql": "select 1 from pg_sleep(1)"}]},
    ]});
    let balance = until("the rollback comes before the commit", || {
        until("nothing is prepared", || (ledger.in_doubt() == 0).then_some(()));
        let balance = ledger.balance();
        std::thread::scope(|scope| {
            let client = scope.spawn(|| run(&endpoints[0], &body));
            let gid = until("the first has promised", || {
                let gid = ledger.text("SELECT min(gid) FROM pg_prepared_xacts");
                // On a busy machine, the transaction may have ended already.
                gid.or_else(|| client.is_finished().then(String::new))
            });
            let rolled_back = ledger.try_execute(&format!("ROLLBACK PREPARED '{gid}'"));
            let ended = client.join().expect("no panic");
            assert_eq!(ended.json()["decision"], "commit", "{ended:?}");
            rolled_back.ok().map(|()| balance)
        })
    });
    let shown =
        until("the loss is seen", || seen(&endpoints[0]).into_iter().find(|seen| seen["damage"] == true));
    assert_eq!((&shown["state"], &shown["role"]), (&json!("committing"), &json!("coordinator")), "{shown}");
    let lost = json!({"participant": "ledger", "state": "damaged", "here": "lost", "decided": "commit"});
    assert!(shown["branches"].as_array().is_some_and(|branches| branches.contains(&lost)), "{shown}");
    is_counted_once(&endpoints[cluster.leader()]);
    assert!(cluster.has_logged("is neither prepared nor marked at `ledger`"));
    assert_eq!(ledger.balance(), balance);

    // An administrator repeats the work manually, and records that with a marker.
    let txn: TxnId = shown["id"].as_str().and_then(|id| id.parse().ok()).expect("a name");
    let TxnId { coordinator, epoch, number } = txn;
    ledger.execute(&format!(
        "BEGIN; UPDATE accounts SET balance = balance - 7 WHERE name = 'a'; \
         INSERT INTO synod_transactions VALUES ({}, {id}, {epoch}, {number}, true, ''); COMMIT",
        coordinator.0
    ));
    until("it is over", || seen(&endpoints[0]).is_empty().then_some(()));
}
