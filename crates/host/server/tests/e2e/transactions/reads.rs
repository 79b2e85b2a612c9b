//! Reads of keys that a transaction of another cluster has prepared.

use super::clusters::{Orders, prepare};
use super::*;
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Message, Stamp, TxnId, Vote};

on_every_protocol! {
    reads_wait_for_a_prepared_write_on_every_member_and_under_a_new_leader;
}

/// Id of a coordinator that answers no questions.
const SILENT: NodeId = NodeId(1 << 41);
const TXN: TxnId = TxnId { coordinator: SILENT, epoch: 1, number: 1 };

/// The reads that cover the account y, and that must not miss a commit.
const WAITING: [&str; 4] = ["/y", "/y?consistency=sequential", "?prefix=y", "?consistency=sequential"];

fn read(endpoint: &str, query: &str) -> Option<Answer> {
    exchange(endpoint, "GET", &format!("/v1/keyspaces/bank2/keys{query}"), &[], "")
}

/// Runs a function for each of the waiting reads at each member, concurrently.
fn each_read(endpoints: &[String], check: impl Fn(&str, &str) + Sync, meanwhile: impl FnOnce()) {
    std::thread::scope(|scope| {
        for (endpoint, query) in endpoints.iter().flat_map(|one| WAITING.map(|query| (one, query))) {
            let check = &check;
            scope.spawn(move || check(endpoint, query));
        }
        meanwhile();
    });
}

fn times_out(endpoint: &str, query: &str) {
    let refused = until("the read times out", || {
        let answer = read(endpoint, query)?;
        assert_ne!(answer.status, 200, "{query}: {answer:?}");
        (answer.code() == "in-doubt").then_some(answer)
    });
    assert!(refused.status == 503 && refused.text.contains(&TXN.to_string()), "{refused:?}");
}

fn reads_wait_for_a_prepared_write_on_every_member_and_under_a_new_leader(protocol: &str) {
    let (mut cluster, mut endpoints) = Cluster::with_short_timeout(protocol, 3).with_endpoints();
    bank(&endpoints[0], "bank2", &["x", "y"]);
    let orders = Orders { coordinator: SILENT, participant: NodeId(7), reply: "http://127.0.0.1:1".into() };
    until("the keyspace votes yes", || {
        let voted = orders.post(&endpoints[0], prepare(SILENT, 1, 1));
        matches!(&voted[..], [Message::Vote { vote: Vote::Yes { .. }, .. }]).then_some(())
    });
    // The linearizable read also makes the member apply the vote.
    endpoints.iter().for_each(|endpoint| assert_eq!(value(endpoint, "bank2", "x"), "100"));
    assert_eq!(value(&endpoints[0], "bank2", "y?consistency=eventual"), "100");
    each_read(&endpoints, times_out, || ());

    let leader = cluster.leader();
    cluster.down(leader);
    endpoints.remove(leader);
    cluster.leader();
    each_read(&endpoints, times_out, || ());

    let has_the_commit = |endpoint: &str, query: &str| {
        let found = until("an answer", || read(endpoint, query).filter(|answer| answer.status == 200));
        assert!(found.text.contains(r#""value":"110""#), "{query}: {found:?}");
    };
    each_read(&endpoints, has_the_commit, || {
        let stamp = Stamp { epoch: 1, floor: TXN };
        let commit = Message::Decide { stamp, txn: TXN, decision: Decision::Commit };
        until("it is acknowledged", || orders.post(&endpoints[0], commit.clone()).pop());
    });
}

#[test]
fn a_step_of_a_saga_waits_for_a_prepared_write() {
    let (_cluster, endpoints) = Cluster::start(1).with_endpoints();
    let there = &endpoints[0];
    bank(there, "bank2", &["y"]);
    let orders = Orders { coordinator: SILENT, participant: NodeId(7), reply: "http://127.0.0.1:1".into() };
    until("the keyspace votes", || orders.post(there, prepare(SILENT, 1, 1)).pop());
    // Only the prepared write makes the balance high enough.
    let step = json!({
        "name": "pay", "service": "bank2",
        "action": {"ops": [add("y", -110)]}, "compensation": {"ops": [add("y", 110)]},
    });
    let begun = surely(there, "POST", "/v1/sagas", &json!({"name": "payment", "steps": [step]})).json();
    let path = format!("/v1/sagas/{}", begun["saga"].as_str().expect("an id"));
    let saga = || surely(there, "GET", &path, &Value::Null).json();
    until("the step is repeated", || (saga()["steps"][0]["attempts"].as_u64()? > 1).then_some(()));
    let stamp = Stamp { epoch: 1, floor: TXN };
    orders.post(there, Message::Decide { stamp, txn: TXN, decision: Decision::Commit });
    until("the saga is done", || (saga()["state"] == "done").then_some(()));
    assert_eq!(value(there, "bank2", "y"), "0");
}
