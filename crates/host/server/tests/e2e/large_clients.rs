//! Honest clients that ask for much: large revisions, many streams, and many cancellations.

use crate::client::ask;
use crate::common::streams::Watch;
use crate::common::*;
use crate::hostile_clients::{PREFACE, put_call, put_frame};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const RANGE: &str = "/etcdserverpb.KV/Range";
/// Types of HTTP/2's frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const GO_AWAY: u8 = 7;

fn member(change: fn(&mut synod_server::Config)) -> (Cluster, String) {
    let mut cluster = Cluster::stopped(1);
    change(&mut cluster.configs[0]);
    cluster.up(0);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    (cluster, endpoint)
}

fn watcher() -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Sends frames at once, and reads until a stream has a response. Returns the streams that have ended without.
fn exchange_until(endpoint: &str, frames: &[u8], awaited: u32) -> Vec<u32> {
    let mut connection = TcpStream::connect(endpoint).expect("the member listens");
    connection.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    connection.write_all(&[PREFACE, frames].concat()).expect("written");
    let mut refused = Vec::new();
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).expect("a frame");
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let length = u32::from_be_bytes([0, high, middle, low]);
        connection.read_exact(&mut vec![0; length as usize]).expect("its content");
        match (kind, u32::from_be_bytes(stream)) {
            (GO_AWAY, _) => panic!("the member closes the connection"),
            (DATA, stream) if stream == awaited => return refused,
            (HEADERS, stream) if flags & 1 == 1 => refused.push(stream),
            _ => {}
        }
    }
}

#[test]
fn a_large_deletion_is_one_response_over_grpc_and_one_line_of_json() {
    const KEYS: usize = 18;
    let (_cluster, endpoint) = member(|_| ());
    let value = "v".repeat(1 << 20);
    (0..KEYS).for_each(|number| put_surely(&endpoint, &format!("k{number}"), &value));
    let mut watch = Watch::open(&endpoint);
    let all = pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    watch.create(pb::WatchCreateRequest { prev_kv: true, ..all });
    let range = json!({"key": "aw==", "range_end": "bA=="}).to_string();
    assert_eq!(ask(&endpoint, "POST", "/v3/kv/deleterange", &[], &range).status, 200);

    let response: pb::WatchResponse = watch.0.next();
    let previous = response.events.iter().filter_map(|event| event.prev_kv.as_ref());
    assert_eq!(previous.filter(|kv| kv.value == value).count(), KEYS);

    let start = response.header.expect("a header").revision;
    let create = json!({"key": "aw==", "range_end": "bA==", "prev_kv": true, "start_revision": start});
    let body = json!({"create_request": create}).to_string();
    // With HTTP/1.0, the body has no chunks.
    let mut connection = TcpStream::connect(&endpoint).expect("the member listens");
    let head = format!("POST /v3/watch HTTP/1.0\r\nhost: {endpoint}\r\ncontent-length: {}", body.len());
    connection.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).expect("written");
    let line = BufReader::new(connection).lines().map_while(Result::ok).find(|it| it.contains("events"));
    let result = serde_json::from_str::<Value>(&line.expect("a line")).expect("JSON")["result"].take();
    assert_eq!((result["events"].as_array().map(Vec::len), result.get("fragment")), (Some(KEYS), None));
}

#[test]
fn a_connection_outlives_many_cancelled_calls() {
    let (_cluster, endpoint) = member(|_| ());
    let get = pb::RangeRequest { key: "a".into(), ..Default::default() };
    let mut frames = Vec::new();
    for stream in (1..200).step_by(2) {
        put_call(&mut frames, stream, RANGE, &get);
        put_frame(&mut frames, RESET, 0, stream, &8_u32.to_be_bytes());
    }
    put_call(&mut frames, 201, RANGE, &get);
    exchange_until(&endpoint, &frames, 201);
}

#[test]
fn the_stream_beyond_the_limit_is_refused_instead_of_held_back() {
    let (_cluster, endpoint) = member(|config| config.client_streams_max = 2);
    let mut frames = Vec::new();
    [1, 3, 5].into_iter().for_each(|stream| put_call(&mut frames, stream, WATCH, &watcher()));
    assert_eq!(exchange_until(&endpoint, &frames, 3), [5]);
}
