//! Transactions between two clusters that both check permissions.

use super::*;
use crate::transactions::between::Proxy;
use Type::Readwrite;
use synod_protocols::commit::{Decision, KeyOp, Message, Stamp, TxnId};
use synod_protocols::{NodeId, Wire};
use synod_server::participants::{Envelope, MESSAGES_PATH, RemoteKeyspace, To};

/// Two clusters. The keyspace `bank` of `there` is the participant `far` of `here`, which logs in as `hq`.
struct Pair {
    _clusters: [Cluster; 2],
    here: As,
    there: As,
}

impl Pair {
    fn start() -> Pair {
        let (one, here) = single();
        let (other, there) = single();
        here.create("bank", "linearizable");
        there.create("bank", "linearizable");
        there.add_user("hq");
        there.set("hq", &[coordinator("bank", coordinator_id(&here).0), keys("bank", "a", Readwrite)]);
        let pair = Pair { _clusters: [one, other], here, there };
        assert!(pair.register("wrong").text.contains("refuses the login"));
        let registered = pair.register("hq");
        assert!(
            registered.status == 201
                && !registered.text.contains("password")
                && !registered.text.contains("token"),
            "{registered:?}"
        );
        pair
    }

    fn register(&self, password: &str) -> client::Answer {
        let endpoints = [format!("http://{}", self.there.endpoint)];
        let form = json!({
            "kind": "cluster", "endpoints": endpoints, "keyspace": "bank", "user": "hq", "password": password,
        });
        until("the other cluster answers in time", || {
            Some(self.here.http("PUT", "/v1/participants/far", &form))
                .filter(|message| !message.text.contains("not answer"))
        })
    }

    /// Writes a key in both clusters.
    fn put(&self, key: &str) -> Value {
        let work = json!([{"put": {"key": key, "value": "1"}}]);
        let branches = json!([{"participant": "bank", "work": work}, {"participant": "far", "work": work}]);
        self.here.http("POST", "/v1/transactions", &json!({"branches": branches})).json()
    }

    /// Returns an envelope without messages, from the coordinator of `here` to the keyspace.
    fn envelope(&self) -> Envelope {
        let far = self.here.get("/v1/participants/far").json();
        let found =
            |name: &str| NodeId(far["found"][name].as_str().expect("an id").parse().expect("a number"));
        Envelope {
            coordinator: coordinator_id(&self.here),
            participant: NodeId(far["id"].as_u64().expect("an id")),
            to: To::Keyspace(RemoteKeyspace {
                cluster: found("cluster"),
                id: found("id"),
                name: "bank".into(),
            }),
            reply: vec![format!("http://{}", self.here.endpoint)],
            reply_token: String::new(),
            messages: Vec::new(),
        }
    }
}

fn coordinator_id(cluster: &As) -> NodeId {
    let status = cluster.get("/status").json();
    let id = u64::from_str_radix(status["cluster-id"].as_str().expect("an id"), 16).expect("a number");
    synod_keyspaces::processes::coordinator_of(synod_replica::ClusterId(id))
}

fn post(client: &As, envelope: &Envelope) -> u16 {
    client.status("POST", MESSAGES_PATH, &serde_json::from_slice(&envelope.encode()).expect("JSON"))
}

#[test]
fn another_cluster_works_with_the_permissions_of_its_user() {
    let pair = Pair::start();
    assert_eq!(pair.put("a1")["decision"], "commit");
    let refused = pair.put("b1");
    assert!(refused["why"].as_str().is_some_and(|why| why.contains("the key `b1`")), "{refused}");
}

#[test]
fn nobody_else_speaks_for_a_coordinator_or_a_participant() {
    let pair = Pair::start();
    let envelope = pair.envelope();
    let txn = TxnId { coordinator: envelope.coordinator, epoch: 1, number: 1 };
    let abort =
        Message::Decide { stamp: Stamp { epoch: 1 << 60, floor: txn }, txn, decision: Decision::Abort };
    let forged = Envelope { messages: vec![abort], ..envelope.clone() };
    let rival = pair.there.add_user("rival");
    pair.there.set("rival", &[coordinator("bank", u64::MAX >> 1), keys("bank", "", Readwrite)]);
    assert_eq!([post(&rival, &forged), post(&rival.nobody(), &forged)], [403, 401]);
    assert_eq!(pair.put("a1")["decision"], "commit", "the coordinator was not fenced");

    let answer = Envelope { to: To::Coordinator, messages: vec![Message::Ack { txn }], ..envelope };
    let local = pair.here.add_user("local");
    pair.here.set("local", &[coordinator("bank", answer.coordinator.0), named(Scope::Participant, "far")]);
    let guess = As { authorization: Some(format!("Synod-Reply {}", "0".repeat(64))), ..local.clone() };
    assert_eq!(
        [post(&local, &answer), post(&local.nobody(), &answer), post(&guess, &answer)],
        [403, 401, 401]
    );
}

#[test]
fn a_keyspace_in_doubt_reaches_its_coordinator_with_the_reply_token() {
    let pair = Pair::start();
    // A proxy learns the token, so that the test can send a message that the coordinator has forgotten.
    let (seen, sent) = std::sync::mpsc::channel();
    let hq = pair.there.user("hq");
    let behind = pair.there.user("hq");
    let proxy = Proxy::open(move |request| {
        let method = if request.body.is_empty() { "GET" } else { "POST" };
        let answer =
            behind.http(method, &request.path, &serde_json::from_slice(&request.body).unwrap_or_default());
        let _ = Envelope::decode(&request.body).map(|envelope| seen.send(envelope).is_ok());
        Some((answer.status, None, answer.text))
    });
    let form = json!({"kind": "cluster", "endpoints": [proxy.url], "keyspace": "bank"});
    assert_eq!(pair.here.status("PUT", "/v1/participants/far", &form), 200);
    assert_eq!(pair.put("a1")["decision"], "commit");
    let mut envelope: Envelope = sent.recv().expect("an envelope");
    let (Message::Prepare { stamp, txn, .. } | Message::Work { stamp, txn, .. }) = envelope.messages[0]
    else {
        panic!("{envelope:?}")
    };
    // The coordinator has no record of this transaction.
    let txn = TxnId { number: 1_000, ..txn };
    let work = vec![KeyOp::Put { key: "a2".into(), value: Some("2".into()), ttl: None }].to_bytes();
    envelope.messages = vec![Message::Prepare {
        stamp,
        txn,
        addresses: vec![],
        peers: vec![],
        incarnation: 0,
        work: Some(work),
    }];
    let Pair { _clusters: [mut one, _other], here, there } = pair;
    one.down(0);
    assert_eq!(post(&hq, &envelope), 200);
    let open = || there.get("/v1/transactions").json()["transactions"].as_array().map_or(0, Vec::len);
    assert_eq!(open(), 1);
    // The token is also valid after a recovery, which replaces the secret of all other tokens.
    let recovered = one.directory.path().join("recovered");
    assert!(
        synod_server::recover(&one.configs[0].data_dir, &recovered, None, |_| true).expect("it is whole")
    );
    one.configs[0].data_dir = recovered;
    one.up(0);
    // The lost history may have committed the transaction, so only the operator can end it.
    let orphans = json!([{"transaction": txn.to_string(), "participants": ["far"], "keys": []}]);
    let root = here.user("root");
    until("it is listed", || (root.get("/v1/recovery").json()["orphans"] == orphans).then_some(()));
    assert_eq!(open(), 1);
    let decision = json!({"transaction": txn.to_string(), "decision": "commit"});
    assert_eq!(root.status("POST", "/v1/recovery/decisions", &decision), 200);
    until("the doubt has ended", || (open() == 0).then_some(()));
    assert_eq!(there.get("/v1/keyspaces/bank/keys/a2").json()["value"], "2");

    let participant = NodeId(envelope.participant.0 + 1);
    let other = Envelope { to: To::Coordinator, participant, messages: Vec::new(), ..envelope.clone() };
    assert_eq!(
        post(&As { authorization: Some(envelope.reply_token), ..here }, &other),
        401,
        "it is for one participant"
    );
}

#[test]
fn registration_adds_the_endpoints_of_the_other_members() {
    let (_cluster, here) = single();
    let (_other, there) = Cluster::steady(3).with_endpoints();
    here.nobody().at(&there[0]).create("bank", "linearizable");
    let form = json!({"kind": "cluster", "endpoints": [format!("http://{}", there[0])], "keyspace": "bank"});
    let all: Vec<String> = there.iter().map(|endpoint| format!("http://{endpoint}")).collect();
    assert_eq!(here.http("PUT", "/v1/participants/far", &form).json()["endpoints"], json!(all));
}
