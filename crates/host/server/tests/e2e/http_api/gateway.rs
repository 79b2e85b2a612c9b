//! etcd's JSON API below `/v3`. The expected answers are those of etcd 3.4.

use crate::client::{Answer, exchange, lines};
use crate::common::*;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

fn member() -> (Cluster, String) {
    let cluster = Cluster::start(1);
    cluster.leader();
    let endpoint = cluster.endpoint(0);
    (cluster, endpoint)
}

fn post(endpoint: &str, path: &str, body: &str) -> Answer {
    exchange(endpoint, "POST", path, &[], body).expect("an answer")
}

/// Returns the response to a successful call, without its header.
fn call(endpoint: &str, path: &str, body: &Value) -> Value {
    let answer = post(endpoint, path, &body.to_string());
    assert_eq!(answer.status, 200, "{path} {body}: {answer:?}");
    let mut response = answer.json();
    response.as_object_mut().expect("an object").remove("header");
    response
}

/// Keys and values in base64.
const FOO: &str = "Zm9v";
const BAR: &str = "YmFy";

#[test]
fn keys_are_written_and_read_in_the_form_of_etcd() {
    let (_cluster, endpoint) = member();
    put_surely(&endpoint, "other", "1");
    let put = post(&endpoint, "/v3/kv/put", &json!({"key": FOO, "value": BAR}).to_string());
    assert_eq!(put.header("content-type"), Some("application/json"));
    let header = &put.json()["header"];
    assert_eq!((&header["member_id"], &header["revision"]), (&json!("1"), &json!("3")), "{put:?}");
    let kv = json!({"key": FOO, "create_revision": "3", "mod_revision": "3", "version": "1", "value": BAR});
    let found = json!({"kvs": [kv], "count": "1"});
    for path in ["/v3/kv/range", "/v3beta/kv/range"] {
        assert_eq!(call(&endpoint, path, &json!({"key": FOO})), found);
    }
    let request = json!({
        "compare": [{"key": FOO, "target": "VERSION", "version": "0"}],
        "success": [],
        "failure": [{"request_range": {"key": FOO}}, {"requestPut": {"key": FOO}}],
    });
    let response = call(&endpoint, "/v3/kv/txn", &request);
    assert_eq!(response["responses"][0]["response_range"]["kvs"], found["kvs"], "{response}");
    assert_eq!(response["responses"][1]["response_put"]["header"], json!({"revision": "4"}), "{response}");
    assert_eq!(call(&endpoint, "/v3/kv/deleterange", &json!({"key": FOO})), json!({"deleted": "1"}));
    assert_eq!(call(&endpoint, "/v3/kv/compaction", &json!({"revision": 4})), json!({}));
    let members = call(&endpoint, "/v3/cluster/member/list", &json!({}));
    let url = format!("http://{endpoint}");
    assert_eq!(members["members"][0]["clientURLs"], json!([url]), "{members}");
    assert_eq!(members["members"][0]["ID"], "1", "{members}");
    assert_eq!(call(&endpoint, "/v3/maintenance/status", &json!({}))["version"], "3.6.14");
}

#[test]
fn errors_have_the_status_and_the_form_of_etcd() {
    let (_cluster, endpoint) = member();
    put_surely(&endpoint, "foo", "bar");
    let future = "etcdserver: mvcc: required revision is a future revision";
    let missing = "etcdserver: member not found";
    for (path, body, status, code, message) in [
        ("kv/range", "{}", 400, 3, "etcdserver: key is not provided"),
        ("kv/range", "", 400, 3, "etcdserver: key is not provided"),
        ("kv/range", r#"{"key":"Zm9v","revision":"99"}"#, 400, 11, future),
        ("cluster/member/remove", r#"{"ID":"77"}"#, 404, 5, missing),
    ] {
        let answer = post(&endpoint, &format!("/v3/{path}"), body);
        // Clients compare the text, so the order of the fields matters.
        let expected = format!(r#"{{"error":"{message}","message":"{message}","code":{code}}}"#);
        assert_eq!((answer.status, answer.text), (status, expected), "{path} {body}");
    }
    let invalid = post(&endpoint, "/v3/kv/range", r#"{"key":"Zm9v","sort_order":"UP"}"#);
    assert_eq!((invalid.status, &invalid.json()["code"]), (400, &json!(3)), "{invalid:?}");
    let large = json!({"key": FOO, "value": "A".repeat(2 << 20)}).to_string();
    let refused = post(&endpoint, "/v3/kv/put", &large);
    assert_eq!((refused.status, &refused.json()["error"]), (400, &json!("etcdserver: request is too large")));
    assert_eq!(post(&endpoint, "/v3/nothing", "{}").status, 404);
    let get = exchange(&endpoint, "GET", "/v3/kv/range", &[], "").expect("an answer");
    assert_eq!((get.status, get.header("allow")), (405, Some("POST")));
}

#[test]
fn streamed_answers_have_a_line_for_each_message() {
    let (_cluster, endpoint) = member();
    put_surely(&endpoint, "foo", "bar");
    let lease = call(&endpoint, "/v3/lease/grant", &json!({"ID": "7", "TTL": 20}));
    assert_eq!(lease, json!({"ID": "7", "TTL": "20"}));
    let kept = lines(&endpoint, "/v3/lease/keepalive", &[], r#"{"ID":7}{"ID":"7"}"#);
    assert_eq!(kept.len(), 2, "{kept:?}");
    assert_eq!((&kept[0]["result"]["ID"], &kept[0]["result"]["TTL"]), (&json!("7"), &json!("20")));
    // The call's own timeout ends the watch. On a busy machine that can be before the first event.
    let create = json!({"create_request": {"key": FOO, "start_revision": 1}}).to_string();
    let seen = until("an event arrives in time", || {
        Some(lines(&endpoint, "/v3/watch", &[("grpc-timeout", "1S")], &create)).filter(|seen| seen.len() > 2)
    });
    assert_eq!(seen[0]["result"]["created"], true, "{seen:?}");
    assert_eq!(seen[1]["result"]["events"][0]["kv"]["value"], BAR, "{seen:?}");
    assert_eq!(seen[2]["error"]["grpc_code"], 4, "{seen:?}");
}

#[test]
fn locks_and_elections_have_answers_of_one_message() {
    let (_cluster, endpoint) = member();
    put_surely(&endpoint, "ready", "yes");
    call(&endpoint, "/v3/lease/grant", &json!({"ID": "10", "TTL": 60}));
    let locked = call(&endpoint, "/v3/lock/lock", &json!({"name": FOO, "lease": "10"}));
    // The key is `foo/a`.
    assert_eq!(locked, json!({"key": "Zm9vL2E="}));
    assert_eq!(call(&endpoint, "/v3/lock/unlock", &locked), json!({}));
    let nobody = post(&endpoint, "/v3/election/leader", &json!({"name": FOO}).to_string());
    assert_eq!((nobody.status, &nobody.json()["error"]), (500, &json!("election: no leader")));
    let elected =
        call(&endpoint, "/v3/election/campaign", &json!({"name": FOO, "lease": "10", "value": BAR}));
    assert_eq!(elected["leader"]["key"], "Zm9vL2E=", "{elected}");
    let leader = call(&endpoint, "/v3/election/leader", &json!({"name": FOO}));
    assert_eq!(leader["kv"]["value"], BAR, "{leader}");
}

#[test]
fn web_pages_of_other_sites_cannot_write() {
    let (_cluster, endpoint) = member();
    let page = [("origin", "http://evil.example"), ("content-type", "text/plain")];
    let answer = exchange(&endpoint, "POST", "/v3/kv/put", &page, r#"{"key":"Zm9v"}"#).expect("an answer");
    assert_eq!(answer.status, 403, "{answer:?}");
    assert_eq!(get_surely(&endpoint, "foo"), None);
}

#[test]
fn many_large_answers_at_the_same_time_are_complete() {
    let (_cluster, endpoint) = member();
    put_surely(&endpoint, "foo", &"x".repeat(1 << 20));
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let found = call(&endpoint, "/v3/kv/range", &json!({"key": FOO}));
                let value = found["kvs"][0]["value"].as_str().expect("a value");
                // Base64 takes four bytes for three.
                assert_eq!(value.len(), (1_usize << 20).div_ceil(3) * 4);
            });
        }
    });
}

#[test]
fn calls_wait_while_there_are_too_many() {
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].client_streams_max = 1;
    cluster.up(0);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "foo", "bar");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..4 {
                    assert_eq!(call(&endpoint, "/v3/kv/range", &json!({"key": FOO}))["count"], "1");
                }
            });
        }
    });
}

#[test]
fn streams_count_for_the_limit_on_calls() {
    for (calls_max, has_room) in [(1, false), (2, true)] {
        let mut cluster = Cluster::stopped(1);
        cluster.configs[0].client_streams_max = calls_max;
        cluster.up(0);
        let endpoint = cluster.endpoint(0);
        put_surely(&endpoint, "foo", "bar");
        let open = || {
            let body = json!({"create_request": {"key": FOO}}).to_string();
            let length = body.len();
            let head = format!("POST /v3/watch HTTP/1.1\r\nhost: {endpoint}\r\ncontent-length: {length}");
            let mut watch = TcpStream::connect(&endpoint).expect("the member listens");
            watch.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).expect("written");
            watch
        };
        let mut watch = open();
        let mut begin = [0; 12];
        watch.read_exact(&mut begin).expect("an answer");
        assert_eq!(&begin, b"HTTP/1.1 200");
        std::thread::scope(|scope| {
            let range = scope.spawn(|| call(&endpoint, "/v3/kv/range", &json!({"key": FOO})));
            if !has_room {
                std::thread::sleep(std::time::Duration::from_millis(300));
                assert!(!range.is_finished(), "as in etcd, it waits for the watch");
                watch.shutdown(std::net::Shutdown::Both).expect("it is open");
            }
            assert_eq!(range.join().expect("an answer")["count"], "1");
        });
    }
}
