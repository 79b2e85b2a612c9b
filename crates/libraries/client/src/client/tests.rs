//! Failover with scripted members. The tests with real clusters are in `crates/synod/tests/e2e/clients`.

use super::*;
use http::Method;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};

/// An address at which nobody listens.
const GONE: &str = "127.0.0.1:1";

struct Member {
    address: String,
    requests: Receiver<String>,
}

/// Starts a member that always sends this response. `SELF` in it stands for its own address.
fn member(response: String) -> Member {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let response = response.replace("SELF", &address);
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let length = stream.read(&mut request).unwrap_or(0);
            let _ = sender.send(String::from_utf8_lossy(&request[..length]).into_owned());
            let _ = stream.write_all(response.as_bytes());
        }
    });
    Member { address, requests }
}

fn responds(status: u16, headers: &str, body: &str) -> Member {
    member(format!(
        "HTTP/1.1 {status} X\r\ncontent-length: {}\r\nconnection: close\r\n{headers}\r\n{body}",
        body.len()
    ))
}

fn refuses(status: u16, code: &str) -> Member {
    responds(status, "", &format!(r#"{{"error":{{"code":"{code}","message":"because {code}"}}}}"#))
}

fn client(endpoints: &[&str]) -> Client {
    Client::new(Config::new(endpoints.iter().copied())).expect("valid")
}

fn change() -> Request {
    Request::new(Method::POST, "/v1/sagas").json(&"plan")
}

#[tokio::test]
async fn a_call_follows_the_redirect_to_the_leader_and_stays_there() {
    let leader = responds(201, "", "7");
    let follower = responds(307, &format!("location: http://{}/v1/sagas\r\n", leader.address), "");
    let client = client(&[&follower.address]);
    assert_eq!(client.call::<u8>(&change()).await.expect("a response"), 7);
    assert_eq!(client.endpoint(), leader.address);
    assert!(leader.requests.recv().expect("a request").ends_with("\"plan\""));
}

#[tokio::test]
async fn a_loop_of_redirects_has_pauses() {
    let member = responds(307, "location: http://SELF/\r\n", "");
    let client = client(&[&member.address]).with_timeout(Duration::from_secs(1));
    client.call::<()>(&change()).await.expect_err("no leader");
    assert!(member.requests.try_iter().count() <= 150);
}

#[tokio::test]
async fn a_member_that_is_gone_or_knows_no_leader_is_passed_over() {
    let client = client(&[GONE, &refuses(503, "no-leader").address, &responds(200, "", "").address]);
    client.call::<()>(&change()).await.expect("a response");
}

#[tokio::test]
async fn only_reads_and_changes_with_a_key_are_retried_after_an_unknown_outcome() {
    for first in [member(String::new()), refuses(504, "unknown-outcome"), responds(502, "", "a gateway")] {
        let second = responds(200, "", "");
        let call = async |request| client(&[&first.address, &second.address]).call::<()>(&request).await;
        assert!(matches!(call(change()).await, Err(Error::OutcomeUnknown(_))));
        assert!(second.requests.try_recv().is_err());
        call(change().idempotency_key("k")).await.expect("retried");
        assert!(second.requests.recv().expect("a request").contains("idempotency-key: k\r\n"));
        call(Request::new(Method::GET, "/")).await.expect("retried");
    }
}

#[tokio::test]
async fn only_a_conclusive_refusal_ends_an_unknown_outcome() {
    for (status, code) in [(409, "precondition"), (401, "unauthenticated"), (404, ""), (507, "keyspace-full")]
    {
        let client = client(&[&member(String::new()).address, &refuses(status, code).address]);
        let error = client.call::<()>(&change().idempotency_key("k")).await.expect_err("refused");
        assert_eq!(error.is_not_applied(), status == 409, "{status}");
    }
}

#[tokio::test]
async fn an_unknown_outcome_names_the_refusal_before_it() {
    let client = client(&[&refuses(503, "group-unavailable").address, &member(String::new()).address]);
    let result = client.call::<()>(&change()).await;
    assert!(
        matches!(&result, Err(Error::OutcomeUnknown(why)) if why.contains("group-unavailable")),
        "{result:?}"
    );
}

#[tokio::test]
async fn a_change_that_reached_nobody_is_not_applied() {
    let result = client(&[GONE]).with_timeout(Duration::from_secs(1)).call::<()>(&change()).await;
    assert!(matches!(&result, Err(Error::Unavailable(tried)) if tried[0].endpoint == GONE), "{result:?}");
}

#[test]
fn a_redirect_never_leaves_tls() {
    let redirect = |to: &'static str| {
        let headers = [(http::header::LOCATION, HeaderValue::from_static(to))].into_iter().collect();
        let answer = Answer { status: StatusCode::TEMPORARY_REDIRECT, headers, body: Bytes::new() };
        classify(&Endpoint::parse("https://a:1").expect("valid"), answer)
    };
    assert!(
        matches!(redirect("https://[::1]:1/x"), Attempt::Redirected(to) if to.to_string() == "https://[::1]:1")
    );
    for to in ["http://b:1/x", "b:1", "//b:1", "HTTP://b:1"] {
        assert!(matches!(redirect(to), Attempt::NotDone(_)), "{to}");
    }
}

#[test]
fn invalid_endpoints_are_refused() {
    for endpoints in [&[][..], &[""], &["host"], &["ftp://host:1"], &["http://user:secret@host:1"]] {
        assert!(matches!(Client::new(Config::new(endpoints.iter().copied())), Err(Error::Invalid(_))));
    }
    let mut config = Config::new(["https://a:1", "b:1"]);
    config.tls.skip_verification = true;
    assert!(matches!(Client::new(config), Err(Error::Invalid(_))));
}
