//! Proxy for requests from the page to a member's HTTP API (`/v1/`).
//!
//! The page may only connect to its own server, so the server forwards its requests. Each request uses one
//! short connection with limits on time and size. The server only connects to members of the cluster, also
//! when it follows redirects.

use super::live::{LiveCluster, LiveNode};
use axum::http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use synod_http::client::{Answer, Connection, NoAnswer, Request};
use tokio::net::TcpStream;

/// Maximum time for a request to a given member. It is longer than a member's own timeout.
pub const MEMBER_WAIT_MAX: Duration = Duration::from_secs(10);

/// Maximum time for one of several members before the next one is tried.
const NEXT_AFTER: Duration = Duration::from_secs(2);

/// Maximum size of an answer in bytes; a longer one is an error.
pub const MEMBER_ANSWER_BYTES_MAX: usize = 1 << 20;

/// Maximum size of a path with its query, and of a session token, in bytes.
const LINE_BYTES_MAX: usize = 4 << 10;

/// Maximum number of requests to follow redirects to other members.
const HOPS_MAX: usize = 3;

/// A request from the page.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PageRequest {
    /// Target member. If missing, any member may answer.
    #[serde(default)]
    at: Option<String>,
    /// Member to try first if `at` is missing: the one that answered last time.
    #[serde(default)]
    first: Option<String>,
    method: String,
    /// Percent-encoded path, starting with `/v1/`.
    path: String,
    #[serde(default)]
    body: Option<Value>,
    /// Session token.
    #[serde(default)]
    session: Option<String>,
}

/// Status for a member that could not be reached, so that it is safe to try another.
const UNREACHED: StatusCode = StatusCode::SERVICE_UNAVAILABLE;

/// Status and message for a request without an answer.
type Failed = (StatusCode, String);

/// Sends a request and returns the answer: `{"at","status","body","session"}`.
///
/// # Errors
/// Status and message if the request is invalid, if the member does not exist, or if none answered.
pub(crate) async fn ask(cluster: &Arc<dyn LiveCluster>, asked: PageRequest) -> Result<Value, Failed> {
    asked.check()?;
    let nodes = cluster.describe().nodes;
    let (candidates, timeout): (Vec<&LiveNode>, _) = match &asked.at {
        Some(name) => {
            let named = nodes.iter().filter(|node| node.name == *name).collect();
            (named, MEMBER_WAIT_MAX)
        }
        None => {
            let is_awake = |node: &&LiveNode| node.pid.is_some() && !node.stopped;
            let mut awake: Vec<&LiveNode> = nodes.iter().filter(is_awake).collect();
            awake.sort_by_key(|node| asked.first.as_ref() != Some(&node.name));
            (awake, if asked.only_looks() { NEXT_AFTER } else { MEMBER_WAIT_MAX })
        }
    };
    let mut last = match &asked.at {
        Some(name) => Err((StatusCode::NOT_FOUND, format!("there is no member {name}"))),
        None => Err((StatusCode::BAD_GATEWAY, "no member is running: start one".to_owned())),
    };
    for node in candidates {
        let answer = tokio::time::timeout(timeout, follow(&nodes, node, &asked)).await;
        last = answer.unwrap_or_else(|_| {
            let why = format!(
                "{} did not respond within {} s: it is paused, or waits for members that it cannot reach{}",
                node.name,
                timeout.as_secs(),
                asked.outcome_unknown()
            );
            Err((StatusCode::GATEWAY_TIMEOUT, why))
        });
        // A write that may have been executed is not sent to another member, which could execute it again.
        let may_go_on = match &last {
            Ok((_, said)) => asked.may_go_on_after(said.status),
            Err((status, _)) => asked.only_looks() || *status == UNREACHED,
        };
        if !may_go_on {
            break;
        }
    }
    let (at, said) = last?;
    let session = said.header("synod-session").map(str::to_owned);
    let (status, body) = (said.status.as_u16(), understood(&said.body));
    Ok(json!({"at": at, "status": status, "body": body, "session": session}))
}

/// Sends a request to a member and follows redirects.
async fn follow(
    nodes: &[LiveNode],
    node: &LiveNode,
    asked: &PageRequest,
) -> Result<(String, Answer), Failed> {
    let (mut at, mut path) = (node, asked.path.clone());
    for _ in 0..HOPS_MAX {
        let said = exchange(at, &path, asked).await?;
        let location = said.header("location").filter(|_| matches!(said.status.as_u16(), 307 | 308));
        let Some(location) = location.map(str::to_owned) else { return Ok((at.name.clone(), said)) };
        let place = location.strip_prefix("http://").and_then(|rest| rest.split_once('/'));
        let next = place.and_then(|(authority, rest)| {
            nodes.iter().find(|node| address(node) == authority).map(|node| (node, format!("/{rest}")))
        });
        let Some((next, rest)) = next else {
            let why = format!("{} redirects to {location}, which is not a member of this cluster", at.name);
            return Err((StatusCode::BAD_GATEWAY, why));
        };
        check_path(&rest)?;
        (at, path) = (next, rest);
    }
    Err((
        StatusCode::BAD_GATEWAY,
        "the members redirect to each other: try again when there is a leader".into(),
    ))
}

/// Sends one request on a new connection.
async fn exchange(node: &LiveNode, path: &str, asked: &PageRequest) -> Result<Answer, Failed> {
    let method = Method::from_bytes(asked.method.as_bytes());
    let method = &method.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let session = asked.session.as_deref().map(|token| ("synod-session", token));
    let body = &asked.body.as_ref().map(Value::to_string).unwrap_or_default().into();
    let request = Request { method, path, headers: session.as_slice(), body };
    let unreached = |why: String| {
        (UNREACHED, format!("cannot connect to {} ({why}): check that it is running", node.name))
    };
    let stream = TcpStream::connect(address(node)).await.map_err(|error| unreached(error.to_string()))?;
    let answered = match Connection::new(stream, address(node)).await {
        Ok(connection) => connection.ask(&request, MEMBER_ANSWER_BYTES_MAX).await,
        Err(error) => Err(error),
    };
    match answered {
        Ok((answer, _)) => Ok(answer),
        Err(NoAnswer::NotSent(why)) => Err(unreached(why)),
        Err(NoAnswer::Lost(why)) => {
            let why = format!("no answer from {}: {why}{}", node.name, asked.outcome_unknown());
            Err((StatusCode::BAD_GATEWAY, why))
        }
    }
}

/// Parses a body. If it is not JSON, it is a line of text and returned as a string.
fn understood(body: &[u8]) -> Value {
    serde_json::from_slice(body).unwrap_or_else(|_| String::from_utf8_lossy(body).trim().into())
}

/// Client address without the scheme.
fn address(node: &LiveNode) -> &str {
    node.client.trim_start_matches("http://").trim_end_matches('/')
}

impl PageRequest {
    /// True if the request is a read, so that it can be repeated.
    fn only_looks(&self) -> bool {
        self.method == "GET"
    }

    /// True if another member can be tried after an answer with this status. After a timeout (504) this is
    /// only safe for a read, because the outcome of a write is unknown.
    fn may_go_on_after(&self, status: StatusCode) -> bool {
        status == StatusCode::SERVICE_UNAVAILABLE
            || status == StatusCode::GATEWAY_TIMEOUT && self.only_looks()
    }

    /// Suffix for errors without an answer.
    fn outcome_unknown(&self) -> &'static str {
        match self.only_looks() {
            true => "",
            false => ". The request may or may not have taken effect: check before you repeat it",
        }
    }

    fn check(&self) -> Result<(), Failed> {
        if !["GET", "PUT", "POST", "DELETE"].contains(&self.method.as_str()) {
            let why = format!("the method `{}` is not supported: use GET, PUT, POST or DELETE", self.method);
            return Err((StatusCode::BAD_REQUEST, why));
        }
        check_path(&self.path)?;
        let is_token = |token: &String| token.len() <= LINE_BYTES_MAX && is_one_word(token);
        if !self.session.as_ref().is_none_or(is_token) {
            return Err((
                StatusCode::BAD_REQUEST,
                "the session token is invalid: begin a new session".into(),
            ));
        }
        Ok(())
    }
}

fn check_path(path: &str) -> Result<(), Failed> {
    let is_ours = path.starts_with("/v1/") && path.len() <= LINE_BYTES_MAX && is_one_word(path);
    if is_ours {
        Ok(())
    } else {
        let why = format!(
            "the path is invalid: begin it with /v1/, percent-encode it, and use at most \
            {LINE_BYTES_MAX} bytes"
        );
        Err((StatusCode::BAD_REQUEST, why))
    }
}

/// True if the text cannot break the request line or a header: it has no spaces and control characters.
fn is_one_word(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn asked(method: &str, path: &str, session: Option<&str>) -> PageRequest {
        PageRequest {
            at: None,
            first: None,
            method: method.into(),
            path: path.into(),
            body: None,
            session: session.map(Into::into),
        }
    }

    #[test]
    fn only_the_members_own_api_is_asked_and_nothing_is_smuggled_into_a_request() {
        asked("GET", "/v1/keyspaces/a%20b/keys/x?consistency=causal", Some("dG9rZW4"))
            .check()
            .expect("a request");
        let long = format!("/v1/{}", "x".repeat(LINE_BYTES_MAX));
        for (method, path, session) in [
            ("PATCH", "/v1/keyspaces", None),
            ("GET", "/fault", None),
            ("GET", "/v1/x HTTP/1.0\r\nx: y", None),
            ("GET", "/v1/\u{e4}", None),
            ("GET", long.as_str(), None),
            ("GET", "/v1/keyspaces", Some("a\r\nhost: b")),
        ] {
            let (status, why) = asked(method, path, session).check().expect_err("no request of ours");
            assert_eq!(status, StatusCode::BAD_REQUEST, "{why}");
        }
    }

    /// Sends a request to a member that answers with these bytes and closes the connection.
    async fn answered(bytes: &'static [u8]) -> Result<Answer, Failed> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let client = listener.local_addr().expect("an address").to_string();
        let member = async {
            let (mut stream, _) = listener.accept().await.expect("a request");
            let _ = stream.read(&mut [0; 1024]).await;
            stream.write_all(bytes).await.expect("answered");
        };
        let (name, peer, data) = ("n1".into(), String::new(), String::new());
        let node = LiveNode { name, pid: None, stopped: false, client, peer, data };
        let asked = asked("GET", "/v1/keyspaces", None);
        tokio::join!(exchange(&node, "/v1/keyspaces", &asked), member).0
    }

    #[tokio::test]
    async fn an_answer_is_taken_apart_whatever_its_body_is() {
        let said =
            answered(b"HTTP/1.1 200 OK\r\nSynod-Session: abc\r\n\r\n{\"a\":1}").await.expect("an answer");
        assert_eq!((said.status, said.header("synod-session")), (StatusCode::OK, Some("abc")));
        assert_eq!(understood(&said.body), json!({"a": 1}));
        let said = answered(b"HTTP/1.0 404 Not Found\r\n\r\ntry /health\n").await.expect("an answer");
        assert_eq!((said.status, understood(&said.body)), (StatusCode::NOT_FOUND, json!("try /health")));
        for nonsense in [&b"SSH-2.0-x\r\n\r\n"[..], b"", b"HTTP/1.1 OK\r\n\r\n", b"\xff\xfe"] {
            let (status, _) = answered(nonsense).await.expect_err("no answer");
            assert_eq!(status, StatusCode::BAD_GATEWAY, "{nonsense:?}");
        }
    }
}
