//! Restart of a whole cluster after all members were killed at once. Open transactions and sagas must finish
//! without any request to the cluster. Each test observes this from outside, at a service, a coordinator or a
//! database.

use super::between::Proxy;
use super::clusters::{Orders, prepare};
use super::database_steps::Wire;
use super::databases::{Ledger, payment};
use super::pair::first;
use super::*;
use crate::common::processes::Processes;
use crate::external::database::{PASSWORD, Server};
use crate::external::proxy::Cut;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use synod_protocols::commit::{Decision, Message, Stamp, TxnId, Vote};
use synod_protocols::{Describe, NodeId};
use synod_server::participants::Envelope;

on_every_protocol! {
    a_saga_completes_after_a_restart_of_all_members;
    a_prepared_transaction_ends_after_a_restart_of_all_members;
}

impl Processes {
    fn restart_all(&mut self) {
        self.kill_all();
        self.heal();
    }
}

/// Waits for a message from the outside system.
fn heard<T>(responses: &Receiver<T>, what: &str) -> T {
    responses.recv_timeout(TIMEOUT).unwrap_or_else(|_| panic!("waited {TIMEOUT:?}, but not so: {what}"))
}

fn a_saga_completes_after_a_restart_of_all_members(protocol: &str) {
    let (tell, asked) = channel();
    let tell = Mutex::new(tell);
    let is_open = Arc::new(AtomicBool::new(false));
    let opened = Arc::clone(&is_open);
    let shop = Proxy::open(move |asked| {
        // Ignore send errors: the test may have ended.
        let _ = tell.lock().expect("no panic").send(asked.path.clone());
        let status = if opened.load(Ordering::Relaxed) { 200 } else { 503 };
        Some((status, None, "{}".into()))
    });
    let mut cluster = Processes::start(protocol, 3);
    let endpoint = cluster.endpoint(cluster.lead());
    bank(&endpoint, "bank1", &["a"]);
    let made =
        surely(&endpoint, "PUT", "/v1/participants/shop", &json!({"kind": "http", "url": shop.url.clone()}));
    assert_eq!(made.status, 201, "{made:?}");
    let post = |path: &str| json!({"post": {"path": path, "body": {}}});
    let steps = json!([
        {"name": "order", "service": "shop", "action": post("/order"), "compensation": post("/cancel")},
        {
            "name": "pay", "service": "bank1", "after": ["order"],
            "action": {"ops": [add("a", -30)]}, "compensation": {"ops": [add("a", 30)]},
        },
        {"name": "send", "service": "shop", "after": ["pay"], "action": post("/send"), "compensation": post("/return")},
    ]);
    let begun = surely(&endpoint, "POST", "/v1/sagas", &json!({"name": "purchase", "steps": steps}));
    assert_eq!(begun.status, 201, "{begun:?}");
    assert_eq!(heard(&asked, "the shop is asked"), "/order");

    cluster.restart_all();
    is_open.store(true, Ordering::Relaxed);
    until("the last step is asked for", || (heard(&asked, "the saga goes on") == "/send").then_some(()));
    assert_eq!(value(&cluster.endpoint(cluster.lead()), "bank1", "a"), "70");
}

fn a_prepared_transaction_ends_after_a_restart_of_all_members(protocol: &str) {
    let coordinator = NodeId((1 << 40) + 63);
    let txn = TxnId { coordinator, epoch: 1, number: 1 };
    let (tell, responses) = channel();
    let tell = Mutex::new(tell);
    // The coordinator has decided, and answers every question with a commit.
    let door = Proxy::open(move |asked| {
        let envelope = Envelope::decode(&asked.body).expect("an envelope");
        let asks = envelope.messages.iter().any(|message| matches!(message, Message::Ask { .. }));
        let decide = || {
            let stamp = Stamp { epoch: 1, floor: txn };
            Message::Decide { stamp, txn, decision: Decision::Commit }
        };
        let answers: Vec<Message> = asks.then(decide).into_iter().collect();
        for message in &envelope.messages {
            // Ignore send errors: the test may have ended.
            let _ = tell.lock().expect("no panic").send(message.name());
        }
        let answer = Envelope { messages: answers, ..envelope };
        Some((200, None, String::from_utf8(answer.encode().to_vec()).expect("JSON")))
    });
    let mut cluster = Processes::start(protocol, 3);
    let endpoint = cluster.endpoint(cluster.lead());
    bank(&endpoint, "bank2", &["y"]);
    let orders = Orders { coordinator, participant: NodeId(7), reply: door.url.clone() };
    let voted = orders.post(&endpoint, prepare(coordinator, 1, 1));
    assert!(matches!(&voted[..], [Message::Vote { vote: Vote::Yes { .. }, .. }]), "{voted:?}");

    cluster.restart_all();
    until("the decision has arrived", || (heard(&responses, "the keyspace asks") == "Ack").then_some(()));
    assert_eq!(value(&cluster.endpoint(cluster.lead()), "bank2", "y"), "110");
}

#[test]
fn a_transaction_with_a_database_ends_after_a_restart_of_all_members() {
    let ledger = Ledger::open();
    let wire = Wire::to(ledger.server.port());
    let mut cluster = Processes::start("raft", 3);
    let endpoints = cluster.endpoints();
    bank(&endpoints[0], "bank1", &["x"]);
    let form = json!({"kind": "postgres", "url": Server::url_at(wire.proxy.port(), "bank")});
    let made = surely(&endpoints[0], "PUT", "/v1/participants/ledger", &form);
    assert_eq!(made.status, 201, "{made:?}");
    for (at, balance) in [("COMMIT PREPARED", 999), ("PREPARE TRANSACTION", 999)] {
        let (client, still) = until("the transaction comes to this statement", || {
            let still = wire.proxy.stop(Cut::AfterAnswer, at);
            let endpoint = endpoints[cluster.lead()].clone();
            let client =
                std::thread::spawn(move || exchange_json(&endpoint, "POST", "/v1/transactions", &payment(1)));
            first(&still.stands, || client.is_finished())?;
            Some((client, still))
        });
        cluster.restart_all();
        drop(still);
        client.join().expect("no panic");
        until("nothing is prepared", || (ledger.in_doubt() == 0).then_some(()));
        assert_eq!(ledger.balance(), balance, "{at}");
    }
    assert_eq!(value(&endpoints[cluster.lead()], "bank1", "x"), "101");
}

#[test]
fn what_the_former_user_of_a_database_has_prepared_ends_after_a_restart_of_all_members() {
    let ledger = Ledger::open();
    let wire = Wire::to(ledger.server.port());
    let mut cluster = Processes::start("raft", 1);
    let endpoint = cluster.endpoints().remove(0);
    bank(&endpoint, "bank1", &["x"]);
    let register = |user: &str| {
        let url = Server::url_at(wire.proxy.port(), "bank").replace("keeper", user);
        surely(&endpoint, "PUT", "/v1/participants/ledger", &json!({"kind": "postgres", "url": url})).status
    };
    assert_eq!(register("keeper"), 201);
    ledger.execute(&format!(
        "CREATE USER blue PASSWORD '{PASSWORD}'; CREATE USER green PASSWORD '{PASSWORD}';
         GRANT ALL ON ALL TABLES IN SCHEMA public TO blue, green"
    ));
    assert_eq!(register("blue"), 200);

    let (client, still) = until("the transaction is prepared", || {
        let still = wire.proxy.stop(Cut::AfterAnswer, "PREPARE TRANSACTION");
        let endpoint = endpoint.clone();
        let client =
            std::thread::spawn(move || exchange_json(&endpoint, "POST", "/v1/transactions", &payment(1)));
        first(&still.stands, || client.is_finished())?;
        Some((client, still))
    });
    let next = "SELECT regexp_replace(gid, '\\.', '.9') FROM pg_prepared_xacts";
    let unfinished = ledger.text(next).expect("an id");
    drop(still);
    client.join().expect("no panic");
    assert_eq!(register("green"), 200);

    // The old leader's last statement arrives.
    cluster.restart_all();
    ledger.execute(&format!("SET ROLE blue; BEGIN; PREPARE TRANSACTION '{unfinished}'"));
    until("nothing is prepared", || (ledger.in_doubt() == 0).then_some(()));
}
