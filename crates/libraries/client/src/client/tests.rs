//! Failover, orders and snapshots with scripted members. The tests with real clusters are in
//! `crates/synod/tests/e2e/clients`.

use super::*;
use crate::{Order, Saga, Transaction};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver};

/// An address at which nobody listens.
const GONE: &str = "127.0.0.1:1";
/// The response that closes the connection instead.
const LOST: &str = "";

struct Member {
    address: String,
    requests: Receiver<String>,
}

/// Starts a member that sends the response for each request. It ignores a request for which there is none.
fn scripted(respond: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Member {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let (sender, requests) = mpsc::channel();
    let respond = Arc::new(respond);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (sender, respond) = (sender.clone(), Arc::clone(&respond));
            std::thread::spawn(move || {
                let mut request = [0; 4096];
                while let Ok(length @ 1..) = stream.read(&mut request) {
                    let request = String::from_utf8_lossy(&request[..length]);
                    let _ = sender.send(request.to_string());
                    match respond(&request) {
                        Some(response) if response == LOST => return,
                        Some(response) => drop(stream.write_all(response.as_bytes())),
                        None => {}
                    }
                }
            });
        }
    });
    Member { address, requests }
}

/// Starts a member that always sends this response.
fn member(response: String) -> Member {
    scripted(move |_| Some(response.clone()))
}

/// Starts a member that sends these responses in order.
fn in_turn<const N: usize>(responses: [String; N]) -> Member {
    let responses = Mutex::new(responses.into_iter());
    scripted(move |_| responses.lock().expect("no panic").next())
}

fn response(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn refusal(status: u16, code: ErrorCode) -> String {
    let error = ErrorDetail::new(code, format!("because {code}"));
    response(status, &json!({"error": error}).to_string())
}

/// Returns the outcome of a transaction, which is a commit unless `fields` says otherwise.
fn outcome(mut fields: Value) -> String {
    let object = fields.as_object_mut().expect("an object");
    for (name, value) in [("transaction", "1"), ("decision", "commit"), ("route", "one-entry")] {
        object.entry(name).or_insert(value.into());
    }
    response(200, &fields.to_string())
}

fn responds(status: u16, body: &str) -> Member {
    member(response(status, body))
}

fn refuses(status: u16, code: ErrorCode) -> Member {
    member(refusal(status, code))
}

async fn write(tx: Transaction) -> Result<()> {
    tx.put("a", "1");
    Ok(())
}

fn client(endpoints: &[&str]) -> Client {
    Client::new(Config::new(endpoints.iter().copied())).expect("valid")
}

fn change() -> Request {
    Request::new(Method::POST, "/v1/sagas").json(&"plan")
}

#[tokio::test]
async fn a_member_that_is_gone_or_knows_no_leader_is_passed_over() {
    let client = client(&[GONE, &refuses(503, ErrorCode::NoLeader).address, &responds(200, "").address]);
    client.call::<()>(&change()).await.expect("a response");
}

#[tokio::test]
async fn only_reads_and_changes_with_a_key_are_retried_after_an_unknown_outcome() {
    for first in
        [member(LOST.to_owned()), refuses(504, ErrorCode::UnknownOutcome), responds(502, "a gateway")]
    {
        let second = responds(200, "");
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
    for (status, code) in [
        (409, ErrorCode::Precondition),
        (401, ErrorCode::Unauthenticated),
        (404, ErrorCode::Other),
        (507, ErrorCode::KeyspaceFull),
    ] {
        let client = client(&[&member(LOST.to_owned()).address, &refuses(status, code).address]);
        let error = client.call::<()>(&change().idempotency_key("k")).await.expect_err("refused");
        assert_eq!(error.is_not_applied(), status == 409, "{status}");
    }
}

#[tokio::test]
async fn an_unknown_outcome_names_the_refusal_before_it() {
    let client =
        client(&[&refuses(503, ErrorCode::GroupUnavailable).address, &member(LOST.to_owned()).address]);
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

#[tokio::test]
async fn a_refused_change_is_not_retried_when_its_response_could_be_too_late() {
    let deadline = after(Duration::from_secs(10));
    let is_in_time = move || after(Duration::from_millis(200)) < deadline;
    let member = scripted(move |_| is_in_time().then(|| refusal(503, ErrorCode::NoLeader)));
    let result = client(&[&member.address]).call_until::<()>(&change(), deadline).await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
}

#[tokio::test]
async fn a_long_poll_leaves_a_frozen_member_before_its_wait_is_over() {
    let frozen = scripted(|_| None);
    let healthy = responds(200, "1");
    let client = client(&[&frozen.address, &healthy.address]).with_timeout(Duration::from_secs(2));
    let poll = Request::new(Method::GET, "/").wait(Duration::from_secs(1_000));
    assert_eq!(client.call_until::<u8>(&poll, after(Duration::from_secs(100))).await, Ok(1));
}

#[tokio::test]
async fn a_slow_commit_gets_all_of_the_callers_time_but_a_frozen_member_does_not() {
    let frozen = scripted(|_| None);
    let slow = scripted(|request| {
        if request.starts_with("POST") {
            std::thread::sleep(Duration::from_millis(1_500));
        }
        Some(outcome(json!({})))
    });
    let client = client(&[&frozen.address, &slow.address]).with_timeout(Duration::from_secs(2));
    // The health checks have the interval of a client with this timeout.
    let request = Request::new(Method::POST, "/").json(&json!({})).with_timeout().idempotency_key("k");
    client.call_until::<Value>(&request, after(Duration::from_secs(100))).await.expect("committed");

    let commits: Vec<String> =
        slow.requests.try_iter().filter(|request| request.starts_with("POST")).collect();
    let body: Value =
        serde_json::from_str(commits[0].split_once("\r\n\r\n").expect("a body").1).expect("JSON");
    assert!(body["timeout-ms"].as_u64().is_some_and(|left| (50_000..98_500).contains(&left)), "{body}");
    assert_eq!(commits.len(), 1);
}

#[test]
fn a_client_does_not_depend_on_the_runtime_that_used_it_before() {
    let client = client(&[&responds(200, "7").address]);
    let runtimes = [0; 2].map(|_| tokio::runtime::Builder::new_current_thread().enable_all().build());
    for runtime in runtimes.iter().flatten() {
        assert_eq!(runtime.block_on(client.call::<u8>(&change())), Ok(7));
    }
}

#[tokio::test]
async fn an_order_that_cannot_be_read_may_have_been_applied() {
    for endpoint in [GONE.to_owned(), refuses(401, ErrorCode::Unauthenticated).address] {
        let client = client(&[&endpoint]).with_timeout(Duration::from_millis(200));
        assert!(matches!(client.transact_once("17", write).await, Err(Error::OutcomeUnknown(_))));
        assert!(matches!(client.start_saga_once("17", &Saga::new("")).await, Err(Error::OutcomeUnknown(_))));
    }
}

#[tokio::test]
async fn a_failure_that_is_not_stored_says_nothing_about_an_earlier_call_of_the_order() {
    let aborted =
        |code: &str, retry: bool| outcome(json!({"decision": "abort", "code": code, "retry": retry}));
    let read = async |tx: Transaction| tx.get("a").await.map(drop);
    for failure in [
        aborted("unavailable", true),
        aborted("failed", false),
        refusal(403, ErrorCode::PermissionDenied),
        refusal(507, ErrorCode::KeyspaceFull),
        refusal(429, ErrorCode::Busy),
    ] {
        let is_abort = failure.starts_with("HTTP/1.1 200");
        let member = scripted(move |request| match request.starts_with("GET") {
            true => Some(refusal(404, ErrorCode::OrderUnknown)),
            false => Some(failure.clone()),
        });
        let client = client(&[&member.address]).with_timeout(Duration::from_millis(300));
        let mut results = vec![
            client.transact_once("17", write).await,
            client.transact_once("17", read).await,
            client.execute(Default::default(), Some("17".into())).await.map(drop),
        ];
        if !is_abort {
            results.push(client.start_saga_once("17", &Saga::new("")).await.map(drop));
        }
        assert!(results.iter().all(|it| matches!(it, Err(Error::OutcomeUnknown(_)))), "{results:?}");
    }
}

#[tokio::test]
async fn an_invalid_plan_is_refused_only_if_it_identifies_its_order() {
    let client = client(&[&refuses(400, ErrorCode::Plan).address]);
    for (order, is_refused) in [(Order::new("17"), true), (Order::new("17").fingerprint("ann"), false)] {
        let error = client.start_saga_once(order, &Saga::new("")).await.expect_err("refused");
        assert_eq!(error.is_not_applied(), is_refused);
    }
}

#[tokio::test]
async fn the_error_of_a_rerun_does_not_hide_a_commit_whose_response_was_lost() {
    let unknown = || refusal(404, ErrorCode::OrderUnknown);
    let conflict = || outcome(json!({"decision": "abort", "retry": true}));
    let committed = json!({"transaction": "1", "decision": "commit", "route": "one-entry"});
    let stored = response(200, &json!({"id": "17", "fingerprint": "", "transaction": committed}).to_string());
    for (at_last, is_known) in [(stored, true), (unknown(), false)] {
        let member = in_turn([unknown(), LOST.to_owned(), conflict(), at_last]);
        let mut runs = 0;
        let function = |tx| {
            runs += 1;
            let is_rerun = runs > 1;
            async move { if is_rerun { Err(Error::Invalid("no money".into())) } else { write(tx).await } }
        };
        let result = client(&[&member.address]).transact_once("17", function).await;
        assert!(
            matches!((&result, is_known), (Ok(()), true) | (Err(Error::OutcomeUnknown(_)), false)),
            "{result:?}"
        );
    }
}

#[tokio::test]
async fn a_transaction_that_ignores_a_failed_read_does_not_commit() {
    let member = in_turn([refusal(403, ErrorCode::PermissionDenied), outcome(json!({}))]);
    let careless = async |tx: Transaction| {
        tx.get("a").await.unwrap_or_default();
        write(tx).await
    };
    let result = client(&[&member.address]).transact(careless).await;
    assert_eq!(result.map_err(|error| error.code()), Err(Some(ErrorCode::PermissionDenied)));
}

#[tokio::test]
async fn first_reads_that_race_see_one_snapshot() {
    let read = |version: &str| outcome(json!({"version": version, "answers": {"default": [version]}}));
    let first_reads = Mutex::new(vec![read("1"), read("2")]);
    let member = scripted(move |request| match request.split_once(r#""at":""#) {
        Some((_, version)) => Some(read(&version[..1])),
        None => first_reads.lock().expect("no panic").pop(),
    });
    let both = async |tx: Transaction| tokio::try_join!(tx.get("a"), tx.get("b"));
    let (a, b) = client(&[&member.address]).transact(both).await.expect("read");
    assert_eq!((a, member.requests.try_iter().count()), (b, 3));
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
