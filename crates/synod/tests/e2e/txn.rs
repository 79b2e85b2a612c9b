//! `synod txn` with real processes: transactions are atomic, and refusals state their reason.

use crate::database::{PASSWORD, Server};
use crate::support::{Demo, exchange};
use http::Method;
use serde_json::{Value, json};
use std::process::Command;
use synod_protocols::commit::{Decision, KeyOp, Message, Stamp, TxnId};
use synod_protocols::{NodeId, Wire};
use synod_server::participants::{Envelope, MESSAGES_PATH, RemoteKeyspace, To};

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn invalid_options_are_refused_before_a_request_is_sent() {
    for (arguments, words) in [
        (&["txn", "run"][..], "--at"),
        (&["txn", "run", "--at", "bank1"], "2 values"),
        (&["txn", "run", "--at", "bank1", "steal a"], "add KEY N [min N]"),
        (&["txn", "run", "--at", "bank1", "add a ten"], "not a whole number"),
        (&["txn", "run", "--at", "bank1", "get a", "--route", "fastest"], "two-phase"),
        (&["txn", "run", "--file", "/nowhere/x.json"], "Cannot read"),
        (&["txn", "resolve", "1.2.3", "--participant", "bank1"], "--commit"),
        (
            &["txn", "resolve", "1.2.3", "--participant", "bank1", "--commit", "--abort"],
            "cannot be used with",
        ),
        (&["participant", "add", "p"], "--postgres"),
        (&["participant", "add", "p", "--remote-cluster", "127.0.0.1:1"], "--keyspace"),
        (
            &[
                "participant",
                "add",
                "p",
                "--postgres",
                "postgres://u@h/d",
                "--password-env",
                "NO_SUCH_VARIABLE",
            ],
            "NO_SUCH",
        ),
        (&["participant", "add", "p", "--postgres", "h"], "scheme"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(arguments)
            .env("SYNOD_ENDPOINTS", "127.0.0.1:1")
            .output()
            .expect("synod runs");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {printed}");
        assert!(printed.contains(words), "{arguments:?}: {printed}");
    }
}

#[test]
fn a_cluster_that_is_not_there_is_said_to_be_unreachable_and_nothing_done() {
    let output = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["txn", "run", "--at", "bank1", "get a", "--timeout", "300ms", "--endpoints", "127.0.0.1:1"])
        .output()
        .expect("synod runs");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{printed}");
    assert!(printed.contains("nothing was changed") && printed.contains("127.0.0.1:1"), "{printed}");
}

#[test]
fn a_transfer_happens_at_both_banks_or_at_none() {
    let demo = Demo::steady("txn");
    demo.make_keyspaces(&["bank1", "bank2"]);
    let run = |arguments: &[&str]| {
        let (code, out) = demo.synod(&[&["txn", "run", "--json"], arguments].concat());
        (code, if out.is_empty() { Value::Null } else { parsed(&out) })
    };
    let (code, answer) = run(&["--at", "bank1", "put a 500; put c 7", "--at", "bank2", "put b 0"]);
    assert_eq!((code, &answer["decision"]), (0, &"commit".into()), "{answer}");
    let balances = || {
        // A read without an answer, for example because the leader was killed, is repeated.
        let read = || {
            Some(run(&["--at", "bank1", "get a", "--at", "bank2", "get b"])).filter(|(code, _)| *code != 3)
        };
        let (code, answer) = (0..5).find_map(|_| read()).expect("the cluster answers");
        assert_eq!(code, 0, "{answer}");
        [answer["answers"]["bank1"][0].clone(), answer["answers"]["bank2"][0].clone()]
    };
    let (code, answer) =
        run(&["--route", "two-phase", "--at", "bank1", "add a -100 min 0", "--at", "bank2", "add b 100"]);
    assert_eq!((code, &answer["route"]), (0, &"two-phase".into()), "{answer}");
    assert_eq!(balances(), ["400", "100"]);

    // If one bank refuses its part, the other bank does nothing.
    for (one, other, word) in [
        ("add a -500 min 0", "add b 500", "a"),
        ("add nobody -1 min 0", "add b 1", "nobody"),
        ("add a -1 min 0", "add nobody 1", "nobody"),
        ("expect a 1; put a 2", "add b 1", "a"),
    ] {
        let (code, answer) = run(&["--at", "bank1", one, "--at", "bank2", other]);
        assert_eq!(code, 1, "{one}: {answer}");
        assert_eq!(answer["decision"], "abort", "{one}: {answer}");
        assert!(answer["why"].as_str().is_some_and(|why| why.contains(word)), "{one}: {answer}");
        assert_eq!(balances(), ["400", "100"], "after {one}");
    }

    // Work in one cluster is a single log entry. A repetition with its order id gets the first outcome.
    let once = ["--order-id", "k", "--at", "bank1", "add a -1 min 0; add c 1", "--at", "bank2", "get b"];
    let (code, answer) = run(&once);
    assert_eq!((code, &answer["route"]), (0, &"one-entry".into()), "{answer}");
    assert_eq!(run(&once).1["transaction"], answer["transaction"]);
    assert_eq!(run(&["--order-id", "k", "--at", "bank1", "add a -2"]).0, 1, "the id is taken");
    assert_eq!(balances(), ["399", "100"]);

    // Refused: an unknown participant, a request that is too large, and the resolution of a finished
    // transaction.
    assert_eq!(run(&["--at", "bank1", "add a 1", "--at", "bank9", "add b 1"]).0, 1);
    assert_eq!(balances(), ["399", "100"]);
    let large = std::env::temp_dir().join(format!("synod-txn-{}.json", std::process::id()));
    let value = "x".repeat(3 << 20);
    let request =
        json!({"branches": [{"participant": "bank1", "work": [{"put": {"key": "a", "value": value}}]}]});
    std::fs::write(&large, request.to_string()).expect("written");
    let (code, _) = run(&["--timeout", "60s", "--file", large.to_str().expect("UTF-8")]);
    std::fs::remove_file(&large).expect("removed");
    assert_eq!(code, 1, "larger than a transaction may be");
    assert_eq!(balances(), ["399", "100"]);
    let id = answer["transaction"].as_str().expect("a name").to_owned();
    let (code, _) = demo.synod(&["txn", "resolve", &id, "--participant", "bank1", "--abort", "--yes"]);
    assert_eq!(code, 1, "what is over is not in doubt");
    assert_eq!(balances(), ["399", "100"]);

    // A client gets its answer at the decision, and the transaction is open until all participants know it.
    demo.eventually("no open transaction", || {
        let out = demo.surely(&["txn", "list", "--state", "open", "--json"]);
        parsed(&out)["transactions"].as_array()?.is_empty().then_some(())
    });

    // After a coordinator crash, all balances are unchanged, and transfers continue.
    demo.act("kill", &demo.leader());
    assert_eq!(balances(), ["399", "100"]);
    let (code, answer) = run(&["--at", "bank1", "add a -99 min 0", "--at", "bank2", "add b 99"]);
    assert_eq!(code, 0, "{answer}");
    assert_eq!(balances(), ["300", "199"]);
}

/// Sends a message to a keyspace of the demo, from the coordinator of another cluster that never returns.
fn order(demo: &Demo, keyspace: &str, message: Message) {
    let hosts = || demo.endpoints.split(',');
    let ask = |path: &str| {
        let answer = hosts().find_map(|host| exchange(host, &Method::GET, path, &[], ""));
        answer.expect("somebody answers").json()
    };
    let id = ask(&format!("/v1/keyspaces/{keyspace}"))["id"].as_u64().expect("a number");
    let cluster = ask("/status")["cluster-id"].as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
    // Other clusters use this id for the coordinator.
    let cluster = NodeId(cluster.expect("a number") & (u64::MAX >> 1));
    let envelope = Envelope {
        coordinator: GONE,
        participant: NodeId(7),
        to: To::Keyspace(RemoteKeyspace { cluster, id: NodeId(id), name: keyspace.into() }),
        reply: vec!["http://127.0.0.1:1".into()],
        reply_token: String::new(),
        messages: vec![message],
    };
    let body = String::from_utf8(envelope.encode().to_vec()).expect("JSON");
    demo.eventually("the leader takes it", || {
        hosts().find(|host| {
            exchange(host, &Method::POST, MESSAGES_PATH, &[], &body)
                .is_some_and(|answer| answer.status == 200)
        })
    });
}

const GONE: NodeId = NodeId(1 << 41);

fn txn(number: u64) -> TxnId {
    TxnId { coordinator: GONE, epoch: 1, number }
}

fn stamp() -> Stamp {
    Stamp { epoch: 1, floor: txn(1) }
}

/// Asks the participant to prepare a transaction that adds 10 to an account.
fn prepare(number: u64, account: &str) -> Message {
    let work = vec![KeyOp::Add { key: account.into(), by: 10, at_least: None }].to_bytes();
    Message::Prepare {
        stamp: stamp(),
        txn: txn(number),
        addresses: vec![],
        peers: vec![],
        incarnation: 0,
        work: Some(work),
    }
}

#[test]
fn a_keyspace_in_doubt_is_resolved_manually_and_heuristic_damage_is_shown() {
    let demo = Demo::steady("txn-doubt");
    demo.make_keyspaces(&["bank1"]);
    let read = |key: &str| {
        let (code, out) = demo.synod(&["get", key, "--keyspace", "bank1"]);
        assert_eq!(code, 0, "{out}");
        out.trim().to_owned()
    };
    assert_eq!(demo.synod(&["txn", "run", "--at", "bank1", "put a 100"]).0, 0);
    for (number, decision, balance) in [(1, "--commit", "110"), (2, "--abort", "110")] {
        let id = txn(number).to_string();
        order(&demo, "bank1", prepare(number, "a"));
        let (code, list) = demo.synod(&["txn", "list", "--state", "open"]);
        assert!(code == 0 && list.contains(&id) && list.contains("IN DOUBT  bank1 (in doubt for "), "{list}");
        let (code, drawn) = demo.synod(&["txn", "show", &id]);
        assert_eq!(code, 0, "{drawn}");
        for words in [
            "last reached at http://127.0.0.1:1",
            "bank1  in doubt for",
            "locks a",
            "waits for n2199023255552",
        ] {
            assert!(drawn.contains(words), "{words}: {drawn}");
        }
        let (code, _, printed) = demo.synod_said(&["txn", "run", "--at", "bank1", "put a 0"]);
        assert_eq!(code, 1, "it is locked: {printed}");

        // Nothing happens for the wrong participant, or without confirmation.
        let resolve = ["txn", "resolve", &id, "--participant", "bank1", decision];
        let (code, _, printed) =
            demo.synod_said(&["txn", "resolve", &id, "--participant", "bank2", decision, "--yes"]);
        assert!(code == 1 && printed.contains("is in doubt at bank1, and not at bank2"), "{printed}");
        let (code, _, printed) = demo.synod_said(&resolve);
        assert!(code == 2 && printed.contains("Warning") && printed.contains("--yes"), "{printed}");
        let (_, shown) = demo.synod(&["txn", "show", &id, "--json"]);
        assert_eq!(parsed(&shown)["in-doubt"], true, "{shown}");

        let (code, out, printed) = demo.synod_said(&[&resolve[..], &["--yes"]].concat());
        assert!(
            code == 0
                && printed.contains("Warning")
                && printed.contains("Ask the operators of the coordinator first"),
            "{printed}"
        );
        assert!(
            out.contains("Resolved transaction") && out.contains("if the coordinator decides otherwise"),
            "{out}"
        );
        assert_eq!(read("a"), balance);
        assert_eq!(demo.synod(&["txn", "run", "--at", "bank1", "add a 0"]).0, 0, "the lock is free");
        let (code, _, printed) = demo.synod_said(&[&resolve[..], &["--yes"]].concat());
        assert!(code == 1 && printed.contains("was resolved manually already"), "{printed}");
    }
    let (_, open) = demo.synod(&["txn", "list", "--state", "open"]);
    assert_eq!(open, "There are no open transactions.\n");
    let (code, _, printed) =
        demo.synod_said(&["txn", "resolve", "n9.9.9", "--participant", "bank1", "--abort", "--yes"]);
    assert!(code == 1 && printed.contains("there is no open transaction"), "{printed}");

    // The coordinator returns. Its decision differs from one manual resolution and matches the other.
    for number in [1, 2] {
        order(
            &demo,
            "bank1",
            Message::Decide { stamp: stamp(), txn: txn(number), decision: Decision::Abort },
        );
    }
    let list = demo.eventually("the damage is shown", || {
        let (_, list) = demo.synod(&["txn", "list"]);
        (list.contains("DAMAGE") && !list.contains(&txn(2).to_string())).then_some(list)
    });
    assert!(list.contains("bank1 (DAMAGE: committed, but the decision was abort)"), "{list}");
    let (code, drawn) = demo.synod(&["txn", "show", &txn(1).to_string()]);
    assert!(code == 0 && drawn.contains("repair them manually") && drawn.contains("not in doubt"), "{drawn}");
    let (_, shown) = demo.synod(&["txn", "show", &txn(1).to_string(), "--json"]);
    assert_eq!(
        (&parsed(&shown)["damage"], &parsed(&shown)["state"]),
        (&json!(true), &json!("damaged")),
        "{shown}"
    );
    assert_eq!(read("a"), "110", "people mend it");
}

#[test]
fn a_database_in_doubt_is_found_and_resolved_manually() {
    let server = Server::start(&["max_prepared_transactions=8"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(server.create_bank("ledger", &[("a", 1_000)]));
    let balance = || {
        let sql = "SELECT balance FROM accounts WHERE name = 'a'";
        runtime.block_on(async {
            server.connect("ledger").await.query_one(sql, &[]).await.expect("a row").get::<_, i64>(0)
        })
    };
    let demo = Demo::steady("txn-ledger");
    let url = server.url("ledger");
    let (code, out) = demo.synod(&["participant", "add", "ledger", "--postgres", &url, "--json"]);
    assert!(code == 0 && !out.contains(PASSWORD), "{out}");
    let participant = parsed(&out)["id"].as_u64().expect("a number");
    for (number, decision, left) in [(1, "--commit", 993), (2, "--abort", 993)] {
        // Leaves a prepared transaction, as after a coordinator crash.
        let sql = format!(
            "BEGIN; UPDATE accounts SET balance = balance - 7 WHERE name = 'a'; \
             PREPARE TRANSACTION 'synod/{:x}/1.{number}/{participant}'",
            GONE.0
        );
        runtime
            .block_on(async { server.connect("ledger").await.batch_execute(&sql).await.expect("prepared") });
        let id = txn(number).to_string();
        let (code, list) = demo.synod(&["txn", "list", "--state", "open"]);
        assert!(
            code == 0 && list.contains(&id) && list.contains("IN DOUBT  ledger (in doubt for "),
            "{list}"
        );
        let (code, drawn) = demo.synod(&["txn", "show", &id]);
        assert!(code == 0 && drawn.contains(r#"locks "rows of accounts""#), "{drawn}");
        let update = "sql \"update accounts set balance = balance - 1 where name = 'a'\" rows 1";
        let (code, _, printed) = demo.synod_said(&["txn", "run", "--at", "ledger", update]);
        assert_eq!(code, 1, "the row is locked: {printed}");
        let resolve = ["txn", "resolve", &id, "--participant", "ledger", decision];
        let (code, _, printed) = demo.synod_said(&resolve);
        assert!(code == 2 && printed.contains("Warning") && printed.contains("--yes"), "{printed}");
        assert_eq!(balance(), if number == 1 { 1_000 } else { 993 }, "nothing was done");
        let (code, out, _) = demo.synod_said(&[&resolve[..], &["--yes"]].concat());
        assert!(code == 0 && out.contains("Resolved transaction"), "{out}");
        assert_eq!(balance(), left);
        let (code, _, printed) = demo.synod_said(&[&resolve[..], &["--yes"]].concat());
        assert!(code == 1 && printed.contains("was resolved manually already"), "{printed}");
        let nothing = "sql \"update accounts set balance = balance + 0 where name = 'a'\" rows 1";
        assert_eq!(demo.synod(&["txn", "run", "--at", "ledger", nothing]).0, 0, "the lock is free");
    }
}
