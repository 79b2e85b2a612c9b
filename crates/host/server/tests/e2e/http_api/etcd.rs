//! Sessions of the etcd store, with tokens in the metadata of calls.

use super::{cluster, create, surely};
use crate::common::*;
use prost::Message;
use std::time::{Duration, Instant};
use synod_etcd::proto::etcdserverpb as pb;

/// Makes a call with `synod-session` in its metadata. Returns the response and the session's next token, or
/// the status.
fn call<Response: Message + Default>(
    endpoint: &str,
    method: &str,
    session: Option<&str>,
    request: &impl Message,
) -> Result<(Response, Option<String>), Status> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let session = session.map(|token| ("synod-session", token));
    let answer = runtime.block_on(async {
        let stream = tokio::net::TcpStream::connect(endpoint).await?;
        call_with_metadata(stream, method, session.as_slice(), framed(request), TIMEOUT).await
    });
    let (metadata, message) = answer.expect("the connection lasts")?;
    let token = metadata.get("synod-session").map(|token| token.to_str().expect("text").to_owned());
    Ok((Response::decode(message.slice(5..)).expect("a response"), token))
}

fn put_in(endpoint: &str, session: Option<&str>, value: &str) -> Option<String> {
    let request = pb::PutRequest { key: "k".into(), value: value.to_owned().into(), ..Default::default() };
    let put = || call::<pb::PutResponse>(endpoint, "/etcdserverpb.KV/Put", session, &request).ok();
    until("a put is accepted", put).1
}

/// Makes a serializable read. Returns the value and the session's next token.
fn read_in(endpoint: &str, session: Option<&str>) -> Result<(String, Option<String>), Status> {
    let request = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let (response, token) = call::<pb::RangeResponse>(endpoint, "/etcdserverpb.KV/Range", session, &request)?;
    let value = response.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
    Ok((value.unwrap_or_default(), token))
}

#[test]
fn serializable_reads_are_sequential_only_within_a_session() {
    let (cluster, endpoints) = cluster();
    assert_eq!(put_in(&endpoints[0], None, "old"), None, "who asks for no session hears of none");
    // No keyspace exists yet: the secret that seals tokens is created with the first session.
    let first = put_in(&endpoints[1], Some("new"), "old").expect("a token");
    let away = (0..3).find(|i| *i != cluster.leader()).expect("a follower");
    let (value, token) = until("it has caught up", || read_in(&endpoints[away], Some(&first)).ok());
    assert_eq!(value, "old");
    assert!(token.is_some());
    let others: Vec<String> = (0..3).filter(|i| *i != away).map(|i| format!("\"n{}\"", i + 1)).collect();
    assert_eq!(post_fault(&endpoints[away], &format!("{{\"block\":[{}]}}", others.join(","))).0, 200);
    let near = &endpoints[(away + 1) % 3];
    let second = put_in(near, token.as_deref(), "new").expect("a token");

    assert_eq!(read_in(&endpoints[away], None).expect("a stale prefix").0, "old");
    let begun = Instant::now();
    let behind = read_in(&endpoints[away], Some(&second)).expect_err("the session has seen more");
    assert_eq!(behind.code, 14, "{behind:?}");
    assert!(behind.message.contains("has seen the log up to"), "{behind:?}");
    assert!(begun.elapsed().as_secs() >= 2, "it took {:?}", begun.elapsed());
    let (value, third) = until("it has applied that", || read_in(near, Some(&second)).ok());
    assert_eq!(value, "new");
    let nothing = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(pb::RangeRequest {
                key: "k".into(),
                serializable: true,
                ..Default::default()
            })),
        }],
        ..Default::default()
    };
    let txn = call::<pb::TxnResponse>(&endpoints[away], "/etcdserverpb.KV/Txn", third.as_deref(), &nothing);
    assert_eq!(txn.map(|_| ()).expect_err("read-only transactions too").code, 14);
    assert_eq!(post_fault(&endpoints[away], &format!("{{\"unblock\":[{}]}}", others.join(","))).0, 200);
    let (value, _) = until("it catches up", || read_in(&endpoints[away], third.as_deref()).ok());
    assert_eq!(value, "new");
    // A waiting read is answered as soon as this member has caught up, not when the timeout expires. A busy
    // machine may delay some of them.
    let mut slow = 0;
    for round in 0..20 {
        let written = put_in(near, Some("new"), &round.to_string()).expect("a token");
        let begun = Instant::now();
        let (value, _) = until("it has caught up", || read_in(&endpoints[away], Some(&written)).ok());
        assert_eq!(value, round.to_string());
        slow += u32::from(begun.elapsed() >= Duration::from_secs(2));
    }
    assert!(slow < 10, "{slow} of 20 reads took 2 s or more");
}

#[test]
fn session_tokens_of_other_stores_are_refused() {
    let (_cluster, endpoints) = cluster();
    let at = &endpoints[0];
    let ours = put_in(at, Some("new"), "1").expect("a token");
    create(at, "log", "sequential");
    let other = surely(at, "PUT", "/v1/keyspaces/log/keys/a", &[], r#"{"value":"1"}"#).session();
    let mut forged = ours.clone();
    let last = if forged.ends_with('A') { "Q" } else { "A" };
    forged.replace_range(
        forged.len() - 4..forged.len() - 3,
        if &forged[forged.len() - 4..forged.len() - 3] == last { "B" } else { last },
    );
    for (token, text) in [
        ("nonsense", "not a session token"),
        (&forged, "the session token was altered"),
        (&other, "belongs to keyspace"),
        (&"A".repeat(12_000), "not a session token"),
    ] {
        let refused = read_in(at, Some(token)).expect_err("no token of this store");
        assert_eq!(refused.code, 3, "{refused:?}");
        assert!(refused.message.contains(text), "{refused:?}");
    }
    let theirs = surely(at, "GET", "/v1/keyspaces/log/keys/a", &[("synod-session", &ours)], "");
    assert_eq!(theirs.code(), "session-other-keyspace", "{theirs:?}");
    let status = call::<pb::StatusResponse>(
        at,
        "/etcdserverpb.Maintenance/Status",
        Some(&ours),
        &pb::StatusRequest::default(),
    );
    assert!(status.expect("answered").1.is_some(), "every answer has a token");
}
