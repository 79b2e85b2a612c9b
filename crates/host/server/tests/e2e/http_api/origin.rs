//! Requests from web pages of other sites: refused on every path, unless their origin is allowed.

use crate::client::{Answer, exchange};
use crate::common::*;

const FRIEND: &str = "http://friend.example:8080";

/// Starts a member that allows the pages of one other site.
fn member() -> (Cluster, String) {
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].allow_origin = vec![FRIEND.to_owned()];
    cluster.up(0);
    cluster.leader();
    let endpoint = cluster.endpoint(0);
    (cluster, endpoint)
}

fn refused(answer: &Answer, remedy: &str) {
    assert_eq!((answer.status, answer.code().as_str()), (403, "foreign-origin"), "{answer:?}");
    assert!(answer.text.contains(remedy), "{answer:?}");
    let cors = answer.headers.iter().find(|(name, _)| name.to_lowercase().starts_with("access-control-"));
    assert_eq!(cors, None);
}

#[test]
fn requests_from_pages_of_other_sites_are_refused() {
    let (_cluster, endpoint) = member();
    let body = "{\"model\":\"linearizable\"}";
    let evil = ("origin", "https://evil.example");
    // Headers of a `fetch` with `mode: "no-cors"`.
    let no_cors = [
        evil,
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-mode", "no-cors"),
        ("content-type", "text/plain"),
    ];
    for (method, target, body) in [
        ("POST", "/v1/keyspaces/a/batch", "{\"writes\":[]}"),
        ("PUT", "/v1/keyspaces/a", body),
        ("POST", "/fault", "{\"block\":[]}"),
        ("GET", "/status", ""),
    ] {
        let answer = exchange(&endpoint, method, target, &no_cors, body).expect("an answer");
        refused(&answer, "--allow-origin https://evil.example");
        let older = exchange(&endpoint, method, target, &[evil], body).expect("an answer");
        refused(&older, "--allow-origin https://evil.example");
    }
    for site in ["cross-site", "same-site"] {
        let answer =
            exchange(&endpoint, "GET", "/events", &[("sec-fetch-site", site)], "").expect("an answer");
        refused(&answer, "--allow-origin");
    }
    // Requests of programs may have any content type.
    let curl = [("content-type", "application/x-www-form-urlencoded")];
    let made = until("a leader", || {
        exchange(&endpoint, "PUT", "/v1/keyspaces/a", &curl, body).filter(|answer| answer.status != 503)
    });
    assert_eq!(made.status, 201, "{made:?}");
}

#[test]
fn requests_for_other_host_names_are_refused_on_loopback() {
    let (_cluster, endpoint) = member();
    let port = endpoint.rsplit(':').next().expect("a port");
    for (host, status) in [("evil.example", 403), ("localhost", 200), ("127.0.0.1", 200), ("[::1]", 200)] {
        let host = format!("{host}:{port}");
        let answer = exchange(&endpoint, "GET", "/version", &[("host", &host)], "").expect("an answer");
        assert_eq!(answer.status, status, "{host}: {answer:?}");
        if status == 403 {
            refused(&answer, "--allow-origin");
        }
    }
}

#[test]
fn pages_of_an_allowed_origin_can_read_every_response() {
    let (_cluster, endpoint) = member();
    let page = [("origin", FRIEND), ("sec-fetch-site", "cross-site")];
    let answer = exchange(&endpoint, "GET", "/version", &page, "").expect("an answer");
    let allowed = |answer: &Answer| answer.header("access-control-allow-origin").map(str::to_owned);
    assert_eq!((answer.status, allowed(&answer).as_deref()), (200, Some(FRIEND)));
    let error = exchange(&endpoint, "GET", "/nothing", &page, "").expect("an answer");
    assert_eq!((error.status, allowed(&error).as_deref()), (404, Some(FRIEND)));

    let preflight = |origin| {
        let asks = [("origin", origin), ("access-control-request-method", "PUT")];
        exchange(&endpoint, "OPTIONS", "/v1/keyspaces/a", &asks, "").expect("an answer")
    };
    let answer = preflight(FRIEND);
    assert_eq!((answer.status, allowed(&answer).as_deref()), (204, Some(FRIEND)), "{answer:?}");
    let headers = answer.header("access-control-allow-headers").unwrap_or_default();
    assert!(headers.contains("content-type") && headers.contains("synod-session"), "{answer:?}");
    assert!(answer.header("access-control-allow-methods").is_some_and(|methods| methods.contains("PUT")));
    refused(&preflight("https://evil.example"), "--allow-origin https://evil.example");
}

#[test]
fn http_2_requests_from_other_sites_are_refused() {
    let (_cluster, endpoint) = member();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let call = |origin: Option<&str>| {
        runtime.block_on(async {
            let client = connected(&endpoint).await;
            let mut head = http::Request::post(format!("http://{endpoint}/etcdserverpb.Maintenance/Status"))
                .header("content-type", "application/grpc");
            if let Some(origin) = origin {
                head = head.header("origin", origin);
            }
            let head = head.body(()).expect("a request");
            let (response, mut body) =
                client.ready().await.expect("ready").send_request(head, false).expect("sent");
            // Ignore send errors: a refusal may arrive before the whole body was sent.
            let _ = body.send_data(vec![0; 5].into(), true);
            let (head, mut body) = response.await.expect("an answer").into_parts();
            let first = body.data().await.and_then(Result::ok).unwrap_or_default();
            (head.status.as_u16(), String::from_utf8_lossy(&first).into_owned())
        })
    };
    assert_eq!(call(None).0, 200);
    assert_eq!(call(Some(FRIEND)).0, 200);
    let (status, body) = call(Some("https://evil.example"));
    assert!(status == 403 && body.contains("--allow-origin https://evil.example"), "{status} {body}");
}
