//! Sessions of the etcd store, with tokens in the metadata of calls.

use super::{cluster, create, surely};
use crate::common::*;
use prost::Message;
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
fn session_tokens_of_other_stores_are_refused() {
    let (_cluster, endpoints) = cluster();
    let at = &endpoints[0];
    assert_eq!(put_in(at, None, "1"), None, "a client without a session gets no token");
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
