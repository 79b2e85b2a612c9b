//! Reads of keys that a transaction of another cluster has prepared.

use super::client::Client;
use super::host::Host;
use super::keyspaces::{add, two_banks};
use crate::member::transactions::{Envelope, MESSAGES_PATH, RemoteKeyspace, To};
use serde_json::json;
use synod_keyspaces::processes::coordinator_of;
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_protocols::commit::{Decision, KeyOp, Message, Stamp, TxnId, Vote};
use synod_protocols::{NodeId, Wire};
use synod_replica::ClusterId;

/// A transaction whose coordinator answers no questions.
pub(super) const TXN: TxnId = TxnId { coordinator: NodeId(1 << 41), epoch: 1, number: 1 };
pub(super) const STAMP: Stamp = Stamp { epoch: 1, floor: TXN };
const COMMIT: Message = Message::Decide { stamp: STAMP, txn: TXN, decision: Decision::Commit };

/// The reads that cover the account y, and that must not miss a commit.
const WAITING: [&str; 4] = ["/y", "/y?consistency=sequential", "?prefix=y", "?consistency=sequential"];

/// Sends a message of that coordinator to `bank2`, and returns the responses.
fn post(leader: &Client, message: Message) -> Vec<Message> {
    post_to(leader, "bank2", message)
}

pub(super) fn post_to(leader: &Client, keyspace: &str, message: Message) -> Vec<Message> {
    let id = NodeId(leader.show(&format!("/v1/keyspaces/{keyspace}")).json["id"].as_u64().expect("a number"));
    let envelope = Envelope {
        coordinator: TXN.coordinator,
        participant: NodeId(7),
        to: To::Keyspace(RemoteKeyspace { cluster: coordinator_of(ClusterId(1)), id, name: keyspace.into() }),
        reply: vec!["http://silent".into()],
        reply_token: String::new(),
        messages: vec![message],
    };
    let answer = leader.http(&format!("POST {MESSAGES_PATH}"), String::from_utf8_lossy(&envelope.encode()));
    assert_eq!(answer.status, 200, "{answer:?}");
    Envelope::decode(answer.json.to_string().as_bytes()).expect("an envelope").messages
}

/// Returns a client of the leader, after the transaction has prepared to add 10 to the account y.
fn prepared(host: Host) -> Client {
    let leader = two_banks(host);
    let work = Some(vec![KeyOp::Add { key: "y".into(), by: 10, at_least: None }].to_bytes());
    let prepare =
        Message::Prepare { stamp: STAMP, txn: TXN, addresses: vec![], peers: vec![], incarnation: 0, work };
    assert!(matches!(post(&leader, prepare)[..], [Message::Vote { vote: Vote::Yes { .. }, .. }]));
    leader
}

#[test]
fn reads_wait_for_a_prepared_write_on_every_member_and_under_a_new_leader() {
    let begin_reads = |clients: &[Client]| {
        let lines = WAITING.map(|query| format!("GET /v1/keyspaces/bank2/keys{query}"));
        Vec::from_iter(clients.iter().flat_map(|client| lines.iter().map(|line| client.begin_http(line, ""))))
    };
    let assert_in_doubt = |clients: &[Client]| {
        for refused in begin_reads(clients).into_iter().map(|read| read()) {
            assert_eq!(refused.error(), (503, "in-doubt"));
            assert!(refused.message().contains(&TXN.to_string()), "{refused:?}");
        }
    };

    for protocol in REPLICATED_LOGS {
        let leader = prepared(Host::of(protocol, 3, |_| {}));
        let clients = [leader.clone(), leader.at_next(), leader.at_next().at_next()];
        // The linearizable read also makes the member apply the vote.
        clients.iter().for_each(|client| assert!(client.read("bank2", "other").is_null()));
        assert_eq!(leader.read("bank2", "y?consistency=eventual"), "100");
        assert_in_doubt(&clients);

        leader.crash();
        let leader = leader.at_leader();
        assert_in_doubt(&clients[1..]);

        let reads = begin_reads(&clients[1..]);
        assert!(!post(&leader, COMMIT).is_empty(), "it is acknowledged");
        for found in reads.into_iter().map(|read| read()) {
            assert!(found.json.to_string().contains(r#""value":"110""#), "{protocol}: {found:?}");
        }
    }
}

#[test]
fn a_step_of_a_saga_waits_for_a_prepared_write() {
    let client = prepared(Host::new(1));
    // Only the prepared write makes the balance high enough.
    let step = json!({
        "name": "pay", "service": "bank2",
        "action": {"ops": [add("y", -110)]}, "compensation": {"ops": [add("y", 110)]},
    });
    client.http("POST /v1/sagas", json!({"name": "payment", "steps": [step]}));
    let attempts = || client.show("/v1/sagas/s1").json["steps"][0]["attempts"].as_u64();
    client.until("the step is retried", || attempts() > Some(1));

    post(&client, COMMIT);
    assert_eq!(client.show("/v1/sagas/s1?wait=50s").text("state"), "done");
    assert_eq!(client.read("bank2", "y"), "0");
}
