//! Dimensions of the keyspaces that consist of registrations and unfinished work.

use super::*;
use crate::tests::prepared::{STAMP, TXN, post_to};
use synod_protocols::Wire;
use synod_protocols::commit::{Decision, KeyOp, Message, TxnId, Vote};

/// Each keyspace has had a transaction, so that its process runs.
pub(super) fn keyspaces(client: &Client, count: usize) -> Box<dyn Any> {
    repeat(count / BOUNDED_DIVISOR, |i| {
        let name = format!("k{i}");
        client.create(&name, "linearizable");
        prepare(client, &name, i);
        let txn = TxnId { number: 1 + i as u64, ..TXN };
        post_to(client, &name, Message::Decide { stamp: STAMP, txn, decision: Decision::Commit });
    })
}

pub(super) fn participants(client: &Client, count: usize) -> Box<dyn Any> {
    repeat(count / BOUNDED_DIVISOR, |i| register_service(client, &format!("p{i}")))
}

/// Their coordinator is in another cluster, and never decides.
pub(super) fn prepared_transactions(client: &Client, count: usize) -> Box<dyn Any> {
    repeat(count, |i| prepare(client, "s", i))
}

pub(super) fn waiting_sagas(client: &Client, count: usize) -> Box<dyn Any> {
    register_service(client, "shop");
    let call = json!({"post": {"path": "/order", "body": {}}});
    let step = json!({
        "name": "order", "service": "shop", "action": call, "compensation": call, "waits-for-person": true,
    });
    let saga = json!({"name": "order", "steps": [step]}).to_string();
    repeat(count, |_| _ = http(client, "POST /v1/sagas", &saga))
}

pub(super) fn waiting_reads(client: &Client, count: usize) -> Box<dyn Any> {
    let version = write(client, "a");
    let begin = |i| {
        let keys = if i % 2 == 0 { format!("/k{i}?") } else { format!("?prefix=k{i}/&") };
        client.begin_http(&format!("GET /v1/keyspaces/s/keys{keys}since={version}&wait=1m"), "")
    };
    Box::new(Vec::from_iter((0..count).map(begin)))
}

fn register_service(client: &Client, name: &str) {
    http(client, &format!("PUT /v1/participants/{name}"), r#"{"kind": "http", "url": "http://shop"}"#);
}

fn prepare(client: &Client, keyspace: &str, number: usize) {
    let txn = TxnId { number: 1 + number as u64, ..TXN };
    let work =
        Some(vec![KeyOp::Put { key: format!("k{number}"), value: Some("v".into()), ttl: None }].to_bytes());
    let prepare =
        Message::Prepare { stamp: STAMP, txn, addresses: vec![], peers: vec![], incarnation: 0, work };
    let votes = post_to(client, keyspace, prepare);
    assert!(matches!(votes[..], [Message::Vote { vote: Vote::Yes { .. }, .. }]), "{votes:?}");
}
