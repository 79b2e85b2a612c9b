//! Damaged requests over HTTP/1.1 and gRPC to a running member.

#[path = "../../../../consensus/protocols/tests/driver/damage.rs"]
mod damage;

use crate::client::page;
use crate::common::*;
use prost::Message;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::panic;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;

/// Number of connections of each kind.
const CONNECTIONS: u64 = 400;
/// The beginning of a connection of HTTP/2, with empty settings.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Number of panics in the server's own code. Other tests in this process panic on purpose.
static PANICS: AtomicU64 = AtomicU64::new(0);

fn count_panics() {
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if info.location().is_some_and(|location| !location.file().contains("tests/")) {
            PANICS.fetch_add(1, Ordering::SeqCst);
        }
        before(info);
    }));
}

fn http(method: &str, path: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}")
        .into_bytes()
}

fn http_requests() -> Vec<Vec<u8>> {
    let branches = r#"{"branches":[{"participant":"accounts","work":[{"put":{"key":"k","value":"v"}}]}]}"#;
    let saga =
        r#"{"name":"s","steps":[{"name":"a","service":"accounts","action":{"ops":[{"get":{"key":"k"}}]}}]}"#;
    let envelope = r#"{"coordinator":"9","participant":"6","reply":[],"messages":["AQID"]}"#;
    vec![
        http("GET", "/status", ""),
        http("PUT", "/v1/keyspaces/accounts", r#"{"model":"linearizable"}"#),
        http(
            "PUT",
            "/v1/keyspaces/accounts/keys/k%20",
            r#"{"value":{"base64":"dGV4dA=="},"if":{"value":null}}"#,
        ),
        http("GET", "/v1/keyspaces/accounts/keys?prefix=k&limit=5", ""),
        http("POST", "/v1/transactions", branches),
        http("POST", "/v1/sagas", saga),
        http("POST", "/v1/participant/messages", envelope),
        http("POST", "/v3/kv/txn", r#"{"success":[{"request_put":{"key":"Zm9v","value":"YmFy"}}]}"#),
    ]
}

/// Appends a frame of HTTP/2.
pub(crate) fn put_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, body: &[u8]) {
    out.extend_from_slice(&(body.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(body);
}

/// Returns the bytes of a connection with one call.
fn grpc(method: &str, request: &impl Message) -> Vec<u8> {
    let mut out = PREFACE.to_vec();
    put_call(&mut out, 1, method, request);
    out
}

/// Appends the frames of a call with one request.
pub(crate) fn put_call(out: &mut Vec<u8>, stream: u32, method: &str, request: &impl Message) {
    let mut headers = Vec::new();
    let pairs = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", method),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("grpc-timeout", "5S"),
        ("synod-session", "new"),
    ];
    for (name, value) in pairs {
        // A literal that is not added to the table.
        headers.push(0);
        for text in [name, value] {
            headers.push(text.len() as u8);
            headers.extend_from_slice(text.as_bytes());
        }
    }
    let message = request.encode_to_vec();
    let mut body = vec![0];
    body.extend_from_slice(&(message.len() as u32).to_be_bytes());
    body.extend_from_slice(&message);
    put_frame(out, 1, 4, stream, &headers);
    put_frame(out, 0, 1, stream, &body);
}

fn grpc_calls() -> Vec<Vec<u8>> {
    let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let range = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let user = pb::AuthenticateRequest { name: "ann".into(), password: "apple".into() };
    vec![
        grpc("/etcdserverpb.Auth/Authenticate", &user),
        grpc("/etcdserverpb.KV/Put", &put),
        grpc("/etcdserverpb.KV/Range", &range),
        grpc("/etcdserverpb.Cluster/MemberPromote", &pb::MemberPromoteRequest { id: 9 }),
        grpc("/etcdserverpb.Maintenance/Snapshot", &pb::SnapshotRequest::default()),
        grpc("/etcdserverpb.Maintenance/Status", &pb::StatusRequest {}),
    ]
}

/// Sends bytes on a new connection, and returns the beginning of the answer if it comes within `wait`.
fn send(endpoint: &str, bytes: &[u8], wait: Duration) -> Vec<u8> {
    let Ok(mut stream) = TcpStream::connect(endpoint) else {
        // All local ports are in use for a moment.
        std::thread::sleep(Duration::from_millis(10));
        return Vec::new();
    };
    // Ignore errors: the member may close the connection early.
    let _ = stream.write_all(bytes);
    let _ = stream.shutdown(Shutdown::Write);
    let _ = stream.set_read_timeout(Some(wait));
    let mut answer = vec![0; 4096];
    let read = stream.read(&mut answer).unwrap_or_default();
    answer.truncate(read);
    answer
}

#[test]
fn damaged_requests_do_no_harm() {
    count_panics();
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let requests = http_requests();
    let calls = grpc_calls();
    until("an intact request is understood", || {
        send(&endpoint, &requests[0], Duration::from_secs(10)).starts_with(b"HTTP/1.1 200").then_some(())
    });
    let wait = Duration::from_millis(5);
    damage::decode_damaged("HTTP/1.1", &requests, CONNECTIONS, |request| {
        drop(send(&endpoint, request, wait))
    });
    damage::decode_damaged("gRPC", &calls, CONNECTIONS, |call| drop(send(&endpoint, call, wait)));
    put_surely(&endpoint, "later", "1");
    until("the member is alive", || page(&endpoint, "/livez").filter(|(status, _)| *status == 200));
    assert_eq!(PANICS.load(Ordering::SeqCst), 0, "see the messages above");
}
