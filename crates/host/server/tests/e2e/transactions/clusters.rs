//! Transactions between keyspaces of two clusters, and recovery after one of the clusters was down.

use super::between::Proxy;
use super::*;
use crate::external::web::{Answered, WebRequest};
use std::time::Duration;
use synod_protocols::commit::{Decision, KeyOp, Message, Stamp, TxnId, Vote};
use synod_protocols::{NodeId, Wire};
use synod_server::participants::{Envelope, MESSAGES_PATH, RemoteKeyspace, To};

/// Starts a cluster with this name.
pub(super) fn named(name: &str, count: usize) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::stopped(count);
    for config in &mut cluster.configs {
        config.cluster = name.to_owned();
        // As in [`Cluster::steady`]. A single member keeps its leader anyway.
        if count > 1 {
            config.election_timeout = Duration::from_secs(2);
        }
    }
    (0..count).for_each(|i| cluster.up(i));
    cluster.with_endpoints()
}

pub(super) fn urls(endpoints: &[String]) -> Vec<String> {
    endpoints.iter().map(|endpoint| format!("http://{endpoint}")).collect()
}

pub(super) fn register(endpoint: &str, name: &str, there: &[String], keyspace: &str) -> Answer {
    let form = json!({"kind": "cluster", "endpoints": there, "keyspace": keyspace});
    surely(endpoint, "PUT", &format!("/v1/participants/{name}"), &form)
}

/// Creates accounts with a balance of 100: x in `bank1` of the first cluster, and y in `bank2` of the other.
/// That keyspace is registered as `far`.
pub(super) fn banks(here: &str, there: &[String], by: &[String]) {
    bank(here, "bank1", &["x"]);
    bank(&there[0], "bank2", &["y"]);
    let made = register(here, "far", by, "bank2");
    assert_eq!(made.status, 201, "{made:?}");
}

/// A transfer from x to y.
pub(super) fn payment(amount: i64) -> Value {
    json!({"branches": [
        {"participant": "bank1", "work": [add("x", -amount)]},
        {"participant": "far", "work": [add("y", amount)]},
    ]})
}

/// Reads both accounts in one transaction. Returns `None` if that was not possible.
fn audit(endpoint: &str) -> Option<(i64, i64)> {
    let get = |key: &str| json!([{"get": {"key": key}}]);
    let body = json!({"branches": [
        {"participant": "bank1", "work": get("x")}, {"participant": "far", "work": get("y")},
    ]});
    let read =
        exchange_json(endpoint, "POST", "/v1/transactions", &body).filter(|read| read.status == 200)?.json();
    let one = |name: &str| read["answers"][name][0].as_str()?.parse().ok();
    (read["decision"] == "commit").then_some(())?;
    Some((one("bank1")?, one("far")?))
}

/// Returns the open transactions that a cluster's leader lists.
fn open(endpoint: &str) -> Vec<Value> {
    let open = surely(endpoint, "GET", "/v1/transactions", &Value::Null).json();
    open["transactions"].as_array().expect("a list").clone()
}

/// A simulated coordinator, the participant id that it uses for `bank2`, and its reply address.
pub(super) struct Orders {
    pub(super) coordinator: NodeId,
    pub(super) participant: NodeId,
    pub(super) reply: String,
}

impl Orders {
    /// Sends a message to `bank2` of a cluster, and returns the answers.
    pub(super) fn post(&self, there: &str, message: Message) -> Vec<Message> {
        let id = surely(there, "GET", "/v1/keyspaces/bank2", &Value::Null).json()["id"].as_u64();
        let id = NodeId(id.expect("a number"));
        let to = To::Keyspace(RemoteKeyspace { cluster: coordinator(there), id, name: "bank2".into() });
        let Orders { coordinator, participant, reply } = self;
        let reply = vec![reply.clone()];
        let envelope = Envelope {
            coordinator: *coordinator,
            participant: *participant,
            to,
            reply,
            reply_token: String::new(),
            messages: vec![message],
        };
        let answered = post(there, &envelope);
        assert_eq!(answered.status, 200, "{answered:?}");
        Envelope::decode(answered.text.as_bytes()).expect("an envelope").messages
    }
}

fn nothing_is_open(endpoint: &str) {
    until("nothing is open", || open(endpoint).is_empty().then_some(()));
}

#[test]
fn a_transfer_between_clusters_is_atomic() {
    let (_one, here) = named("here", 3);
    let (_other, there) = named("there", 3);
    banks(&here[0], &there, &urls(&there));
    assert_eq!(register(&here[1], "far", &urls(&there), "bank2").status, 200, "once more is the same");
    let shown = surely(&here[2], "GET", "/v1/participants/far", &Value::Null).json();
    assert_eq!((&shown["kind"], &shown["keyspace"]), (&json!("cluster"), &json!("bank2")), "{shown}");
    assert_eq!(shown["endpoints"], json!(urls(&there)));

    let ended = run(&here[0], &payment(30)).json();
    assert_eq!((&ended["decision"], &ended["route"]), (&json!("commit"), &json!("two-phase")), "{ended}");
    assert_eq!(until("a read of both", || audit(&here[0])), (70, 130));
    assert_eq!(value(&there[0], "bank2", "y"), "130");

    // If one side refuses, the other side is unchanged.
    for (amount, whose) in [(71, "bank1"), (-131, "far")] {
        let ended = run(&here[0], &payment(amount)).json();
        let why = ended["why"].as_str().unwrap_or_default();
        assert!(ended["decision"] == "abort" && why.starts_with(whose), "{ended}");
    }
    assert_eq!(until("a read of both", || audit(&here[0])), (70, 130));

    // A single participant decides alone, even in another cluster.
    let alone = json!({"branches": [{"participant": "far", "work": [add("y", 1)]}]});
    assert_eq!(run(&here[0], &alone).json()["decision"], "commit");
    assert_eq!(value(&there[0], "bank2", "y"), "131");
    let mut one_entry = alone.clone();
    one_entry["route"] = "one-entry".into();
    assert_eq!(run(&here[0], &one_entry).code(), "apart");
    let sql = json!({"branches": [{"participant": "far", "work": [{"sql": "select 1"}]}]});
    assert_eq!(run(&here[0], &sql).status, 400);

    nothing_is_open(&here[0]);
    nothing_is_open(&there[0]);
    assert_eq!(surely(&here[0], "DELETE", "/v1/participants/far", &Value::Null).status, 200);
    assert_eq!(run(&here[0], &payment(1)).status, 404);
}

#[test]
fn invalid_participants_are_refused_with_a_reason() {
    let (_one, here) = named("here", 1);
    let (_other, there) = named("there", 1);
    let (_third, third) = named("third", 1);
    banks(&here[0], &there, &urls(&there));
    bank(&here[0], "bank2", &["y"]);
    surely(&there[0], "PUT", "/v1/keyspaces/feed", &json!({"model": "causal"}));
    let dead = synod_server::local_addresses(1).expect("a free port")[0];
    let mixed = urls(&[there[0].clone(), third[0].clone()]);
    for (name, endpoints, keyspace, status, reason) in [
        ("more", urls(&there), "bank9", 409, "has no keyspace `bank9`: create it there first"),
        ("more", urls(&there), "feed", 409, "is causal"),
        ("more", urls(&there), "../status", 400, "not a valid name of a keyspace"),
        ("more", urls(&here), "bank2", 409, "belongs to this cluster"),
        ("more", urls(&there), "bank2", 409, "as `far`"),
        ("more", mixed, "bank2", 409, "belong to different clusters"),
        ("more", vec![format!("http://{dead}")], "bank2", 409, "does not answer"),
        ("more", vec![], "bank2", 400, "use 1 to 16"),
        ("more", vec!["http://h".into(); 17], "bank2", 400, "use 1 to 16"),
        ("more", vec!["ftp://h".into()], "bank2", 400, "neither with http://"),
        ("bank1", urls(&there), "bank2", 409, "already registered as"),
    ] {
        let refused = register(&here[0], name, &endpoints, keyspace);
        assert!(refused.status == status && refused.text.contains(reason), "{reason}: {refused:?}");
    }

    // Messages with a wrong receiver or a wrong sender.
    let coordinator = coordinator(&here[0]);
    let good = order(&here[0], &there[0], prepare(coordinator, 1, 1));
    let with = |change: fn(&mut Envelope)| {
        let mut envelope = good.clone();
        change(&mut envelope);
        post(&there[0], &envelope)
    };
    let keyspace = |envelope: &mut Envelope, change: fn(&mut RemoteKeyspace)| match &mut envelope.to {
        To::Keyspace(there) => change(there),
        To::Coordinator => unreachable!("it is for a keyspace"),
    };
    let mut elsewhere = good.clone();
    keyspace(&mut elsewhere, |there| there.cluster = NodeId(77));
    let mut another = good.clone();
    keyspace(&mut another, |there| there.id = NodeId(77));
    let mut unknown = good.clone();
    keyspace(&mut unknown, |there| there.name = "bank9".into());
    for (answer, status, code) in [
        (post(&there[0], &elsewhere), 409, "other-cluster"),
        (post(&there[0], &another), 404, "keyspace-unknown"),
        (post(&there[0], &unknown), 404, "keyspace-unknown"),
        // These endpoints now belong to another cluster.
        (post(&third[0], &good), 409, "other-cluster"),
        (with(|envelope| envelope.coordinator = NodeId(3)), 400, "malformed"),
        (
            with(|envelope| {
                envelope.messages = vec![Message::Ack {
                    txn: TxnId { coordinator: envelope.coordinator, epoch: 1, number: 1 },
                }]
            }),
            400,
            "malformed",
        ),
        (with(|envelope| (envelope.to, envelope.messages) = (To::Coordinator, vec![])), 409, "other-cluster"),
        (with(|envelope| envelope.reply = vec![]), 400, "address"),
        (surely(&there[0], "POST", MESSAGES_PATH, &json!({"x": 1})), 400, "malformed"),
    ] {
        assert_eq!((answer.status, answer.code().as_str()), (status, code), "{answer:?}");
    }
    assert!(open(&there[0]).is_empty(), "nothing was promised");
}

/// Returns the id of the cluster's coordinator.
pub(super) fn coordinator(endpoint: &str) -> NodeId {
    let status = surely(endpoint, "GET", "/status", &Value::Null).json();
    let id = u64::from_str_radix(status["cluster-id"].as_str().expect("a number"), 16).expect("a number");
    NodeId(id & (u64::MAX >> 1))
}

/// A Prepare message that adds 10 to y, from any epoch of a coordinator.
pub(super) fn prepare(coordinator: NodeId, epoch: u64, number: u64) -> Message {
    let txn = TxnId { coordinator, epoch, number };
    let stamp = Stamp { epoch, floor: TxnId { number: 1, ..txn } };
    let work = vec![KeyOp::Add { key: "y".into(), by: 10, at_least: None }].to_bytes();
    Message::Prepare { stamp, txn, addresses: vec![], peers: vec![], incarnation: 0, work: Some(work) }
}

/// Wraps a message in an envelope from the coordinator of one cluster to `bank2` of another.
pub(super) fn order(here: &str, there: &str, message: Message) -> Envelope {
    let id =
        surely(there, "GET", "/v1/keyspaces/bank2", &Value::Null).json()["id"].as_u64().expect("a number");
    let known = surely(here, "GET", "/v1/participants/far", &Value::Null).json()["id"].as_u64();
    Envelope {
        coordinator: coordinator(here),
        participant: NodeId(known.expect("a number")),
        to: To::Keyspace(RemoteKeyspace {
            cluster: coordinator(there),
            id: NodeId(id),
            name: "bank2".into(),
        }),
        reply: vec![format!("http://{here}")],
        reply_token: String::new(),
        messages: vec![message],
    }
}

pub(super) fn post(endpoint: &str, envelope: &Envelope) -> Answer {
    let body = serde_json::from_slice(&envelope.encode()).expect("JSON");
    surely(endpoint, "POST", MESSAGES_PATH, &body)
}

#[test]
fn a_keyspace_in_doubt_asks_its_coordinator_after_a_restart() {
    let (mut one, here) = named("here", 1);
    let (mut other, there) = named("there", 1);
    banks(&here[0], &there, &urls(&there));
    assert_eq!(run(&here[0], &payment(1)).json()["decision"], "commit", "both have lived");
    let ordered = order(&here[0], &there[0], prepare(coordinator(&here[0]), 1, 1_000));
    one.down(0);
    let voted = Envelope::decode(post(&there[0], &ordered).text.as_bytes()).expect("an envelope");
    assert!(matches!(&voted.messages[..], [Message::Vote { vote: Vote::Yes { .. }, .. }]), "{voted:?}");
    for _ in 0..2 {
        // The transaction is in doubt again soon after a restart, once the keyspace's next incarnation has
        // started.
        until("it is in doubt", || open(&there[0]).iter().any(|open| open["in-doubt"] == true).then_some(()));
        let held = surely(&there[0], "PUT", "/v1/keyspaces/bank2/keys/y", &json!({"value": "0"}));
        assert_eq!(held.code(), "locked", "{held:?}");
        other.down(0);
        other.up(0);
        other.leader();
    }
    one.up(0);
    nothing_is_open(&there[0]);
    assert_eq!(until("a read of both", || audit(&here[0])), (99, 101));
}

/// Messages that the proxy between the clusters drops. It answers such a request with an unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lost {
    Votes,
    Decisions,
}

/// Starts a proxy to a member that drops these messages.
fn gate(to: String, lost: Lost) -> Proxy {
    Proxy::open(move |asked| pass(&to, asked, lost))
}

fn pass(to: &str, asked: &WebRequest, lost: Lost) -> Answered {
    let silence = Some((503, None, String::new()));
    let text = String::from_utf8(asked.body.to_vec()).expect("text");
    let Ok(envelope) = Envelope::decode(&asked.body) else {
        return exchange(to, "GET", &asked.path, &[], "").map(|output| (output.status, None, output.text));
    };
    let is_decision = |message: &Message| matches!(message, Message::Decide { .. });
    let is_decided = envelope.messages.iter().any(is_decision);
    if is_decided {
        return silence;
    }
    let output = exchange(to, "POST", &asked.path, &[], &text)?;
    if lost == Lost::Votes { silence } else { Some((output.status, None, output.text)) }
}

#[test]
fn a_keyspace_asks_for_a_lost_commit_message() {
    let (_one, here) = named("here", 1);
    let (_other, there) = named("there", 1);
    let gate = gate(there[0].clone(), Lost::Decisions);
    banks(&here[0], &there, std::slice::from_ref(&gate.url));
    assert_eq!(run(&here[0], &payment(30)).json()["decision"], "commit");
    // The proxy drops every decision, so the keyspace must have asked.
    assert_eq!(value(&there[0], "bank2", "y"), "130");
    nothing_is_open(&there[0]);
    // The keyspace has acknowledged the commit.
    nothing_is_open(&here[0]);
}

#[test]
fn a_restarted_coordinator_aborts_undecided_transactions() {
    let (mut one, here) = named("here", 1);
    let (_other, there) = named("there", 1);
    let gate = gate(there[0].clone(), Lost::Votes);
    banks(&here[0], &there, std::slice::from_ref(&gate.url));
    std::thread::scope(|scope| {
        let client = scope.spawn(|| exchange_json(&here[0], "POST", "/v1/transactions", &payment(30)));
        until("it is promised there", || {
            open(&there[0]).iter().any(|open| open["in-doubt"] == true).then_some(())
        });
        one.down(0);
        let answer = client.join().expect("no panic");
        assert!(answer.is_none_or(|answer| answer.status != 200), "nothing is decided");
    });
    assert_eq!(open(&there[0]).len(), 1, "it waits");
    one.up(0);
    one.leader();
    nothing_is_open(&there[0]);
    nothing_is_open(&here[0]);
    assert_eq!((value(&here[0], "bank1", "x"), value(&there[0], "bank2", "y")), (json!("100"), json!("100")));
}

#[test]
fn a_keyspace_or_participant_can_be_removed_right_after_a_commit() {
    let (_one, here) = named("here", 1);
    let (_other, there) = named("there", 1);
    banks(&here[0], &there, &urls(&there));
    let commit_and_remove = |path: &str| {
        assert_eq!(run(&here[0], &payment(1)).json()["decision"], "commit");
        let removed = surely(&here[0], "DELETE", path, &Value::Null);
        assert_eq!(removed.status, 200, "{removed:?}");
    };

    for _ in 0..5 {
        commit_and_remove("/v1/keyspaces/bank1?force=true");
        bank(&here[0], "bank1", &["x"]);
        commit_and_remove("/v1/participants/far");
        assert_eq!(register(&here[0], "far", &urls(&there), "bank2").status, 201);
    }
}

#[test]
fn a_deleted_keyspace_acknowledges_a_repeated_commit() {
    let (_other, there) = named("there", 1);
    bank(&there[0], "bank2", &["y"]);
    let id = surely(&there[0], "GET", "/v1/keyspaces/bank2", &Value::Null).json()["id"].as_u64();
    let id = NodeId(id.expect("a number"));
    assert_eq!(surely(&there[0], "DELETE", "/v1/keyspaces/bank2?force=true", &Value::Null).status, 200);
    let to = To::Keyspace(RemoteKeyspace { cluster: coordinator(&there[0]), id, name: "bank2".into() });
    let txn = TxnId { coordinator: NodeId(u64::MAX >> 1), epoch: 1, number: 1 };
    let messages =
        vec![Message::Decide { stamp: Stamp { epoch: 1, floor: txn }, txn, decision: Decision::Commit }];
    let envelope = Envelope {
        coordinator: txn.coordinator,
        participant: NodeId(7),
        to,
        reply: Vec::new(),
        reply_token: String::new(),
        messages,
    };
    let answered = post(&there[0], &envelope);
    assert_eq!(answered.status, 200, "{answered:?}");
    assert_eq!(
        Envelope::decode(answered.text.as_bytes()).expect("an envelope").messages,
        [Message::Ack { txn }]
    );
}
