//! The data in a sample: something of every data model.
//!
//! `requests.json` lists the writes and reads that use HTTP. A sample keeps its own copy of the reads, with
//! their results, so later releases can extend that list.

use crate::client::exchange;
use crate::common::*;
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use synod_etcd::proto::etcdserverpb as pb;
use synod_zookeeper::protocol::{ConnectRequest, Create, Request};

/// Revision of the last compaction, and an earlier state that is still readable.
const COMPACTED: i64 = 10;
const EARLIER: i64 = 21;

/// Writes to all data models but the alarms. The etcd store comes last, with 30 values of at least this size.
pub(super) fn fill(cluster: &Cluster, value_bytes: usize) {
    let mut id = String::new();
    for mut write in requests("writes") {
        write["request"] = text(&write, "request").replace("{id}", &id).into();
        let response = until(text(&write, "request"), || send(cluster, &write));
        id = response["ID"].as_str().unwrap_or_default().to_owned();
    }
    fill_tree(cluster.configs[0].listen_zookeeper.as_ref().expect("an open port"));
    fill_store(&cluster.endpoint(0), value_bytes);
}

/// Stores the results of all reads in a sample.
pub(super) fn record(cluster: &Cluster, sample: &Path) {
    let mut reads = requests("reads");
    for read in &mut reads {
        let is_complete = |result: &Value| result.to_string().contains(text(read, "contains"));
        let result = until(text(read, "request"), || send(cluster, read).filter(is_complete));
        read["result"] = result;
    }
    fs::write(sample.join("reads.json"), format!("{:#}\n", Value::from(reads))).expect("written");
    fs::write(sample.join("contents.txt"), contents(&cluster.endpoint(0))).expect("written");
}

/// Repeats the reads of a sample, and compares their results.
pub(super) fn verify(cluster: &Cluster, sample: &Path) {
    let expected = fs::read_to_string(sample.join("contents.txt")).expect("the summary");
    assert_eq!(contents(&cluster.endpoint(0)), expected, "{}", sample.display());
    for read in load(&sample.join("reads.json")).as_array().expect("a list") {
        let found = until(text(read, "request"), || send(cluster, read));
        assert!(
            includes(&found, &read["result"]),
            "{}: {found} is not the result of {read}",
            sample.display()
        );
    }
}

/// Raises, lists or disarms a lasting alarm, and returns the alarms in the response.
pub(super) fn alarm(cluster: &Cluster, action: &str) -> Value {
    let body = json!({"action": action, "memberID": "0", "alarm": "NOSPACE"});
    until(action, || send(cluster, &json!({"request": "POST /v3/maintenance/alarm", "body": body})))["alarms"]
        .take()
}

/// Creates a persistent node, and an ephemeral one whose session stays open.
fn fill_tree(address: &str) {
    let mut frames = Vec::new();
    ConnectRequest { timeout_ms: i32::MAX, ..Default::default() }.encode(&mut frames);
    Request::Create(Create::new("/app", "settings".into(), 0)).encode(1, &mut frames);
    Request::Create(Create::new("/app/owner", "".into(), 1)).encode(2, &mut frames);

    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.write_all(&frames).expect("sent");
    for _ in 0..3 {
        let mut length = [0; 4];
        stream.read_exact(&mut length).expect("a reply");
        stream.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize]).expect("a reply");
    }
}

fn fill_store(endpoint: &str, value_bytes: usize) {
    let lease = pb::LeaseGrantRequest { id: 7, ttl: 1_000_000_000 };
    let _: pb::LeaseGrantResponse =
        until("a lease is granted", || call(endpoint, "/etcdserverpb.Lease/LeaseGrant", &lease, CALL).ok());
    for i in 0..30 {
        put_surely(endpoint, &format!("k{}", i % 20), &i.to_string().repeat(value_bytes));
    }
    let put = pb::PutRequest { key: "leased".into(), value: "1".into(), lease: 7, ..Default::default() };
    let _: pb::PutResponse = call(endpoint, "/etcdserverpb.KV/Put", &put, CALL).expect("put");
    let delete = pb::DeleteRangeRequest { key: "k3".into(), ..Default::default() };
    let _: pb::DeleteRangeResponse =
        call(endpoint, "/etcdserverpb.KV/DeleteRange", &delete, CALL).expect("deleted");
    let compaction = pb::CompactionRequest { revision: COMPACTED, physical: false };
    let _: pb::CompactionResponse =
        call(endpoint, "/etcdserverpb.KV/Compact", &compaction, CALL).expect("compacted");
}

/// Returns a line for each key, at an earlier revision and now.
fn contents(endpoint: &str) -> String {
    let mut text = String::new();
    for revision in [EARLIER, 0] {
        let key = vec![0].into();
        let all = pb::RangeRequest { key, range_end: vec![0].into(), revision, ..Default::default() };
        let response = until("all keys are read", || range(endpoint, &all).ok());
        let _ = writeln!(text, "revision {revision}");
        for kv in response.kvs {
            let _ = writeln!(
                text,
                "{} created {} changed {} version {} lease {} value of {} bytes {:08x}",
                String::from_utf8_lossy(&kv.key),
                kv.create_revision,
                kv.mod_revision,
                kv.version,
                kv.lease,
                kv.value.len(),
                crc32fast::hash(&kv.value)
            );
        }
    }
    text
}

/// Returns the response to a request, or the part at its `pointer`. Returns `None` after a failure.
fn send(cluster: &Cluster, request: &Value) -> Option<Value> {
    let endpoint = cluster.endpoint(0);
    let address =
        if request["consul"] == true { crate::consul::address(&cluster.configs[0]) } else { &endpoint };
    let (method, target) = text(request, "request").split_once(' ').expect("a method and a target");
    let body = request.get("body").map(Value::to_string).unwrap_or_default();
    let answer = exchange(address, method, target, &[], &body)?;
    if answer.status >= 300 {
        eprintln!("{target}: {answer:?}");
        return None;
    }
    answer.json().pointer(text(request, "pointer")).cloned()
}

/// True if two results are equal, except for fields that a later release has added.
fn includes(found: &Value, recorded: &Value) -> bool {
    match (found, recorded) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().all(|(name, it)| includes(&found[name], it))
        }
        (Value::Array(found), Value::Array(items)) => {
            found.len() == items.len() && found.iter().zip(items).all(|(found, it)| includes(found, it))
        }
        _ => found == recorded,
    }
}

fn requests(kind: &str) -> Vec<Value> {
    load(&super::stored().join("requests.json"))[kind].as_array().expect("a list").clone()
}

fn load(file: &Path) -> Value {
    fs::read_to_string(file).expect("a file").parse().expect("JSON")
}

fn text<'a>(request: &'a Value, field: &str) -> &'a str {
    request[field].as_str().unwrap_or_default()
}
