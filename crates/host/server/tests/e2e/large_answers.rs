//! Answers that exceed the member's buffers, alone or together.

use crate::client::page;
use crate::common::streams::Stream;
use crate::common::*;
use crate::limits::figure;
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use synod_etcd::proto::etcdserverpb as pb;
use synod_http_client::grpc::{Connection, Limits};

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

/// Starts a member with the least memory, and writes values of 1 MiB.
fn with_mebibytes(count: usize) -> (Cluster, String) {
    let cluster = Cluster::with(1, |config| {
        (config.memory, config.response_timeout, config.request_timeout) = (256 << 20, TIMEOUT, CALL);
    });
    let endpoint = cluster.endpoint(0);
    (0..count).for_each(|i| put_surely(&endpoint, &format!("k{i:02}"), &format!("{i:02}").repeat(1 << 19)));
    (cluster, endpoint)
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

fn is_complete(response: &pb::RangeResponse, count: usize) -> bool {
    let are_right = response.kvs.iter().all(|kv| kv.value == kv.key[1..].repeat(1 << 19));
    are_right && (response.kvs.len(), response.count, response.more) == (count, count as i64, false)
}

#[test]
fn a_range_may_be_larger_than_the_buffer() {
    let (_cluster, endpoint) = with_mebibytes(70);
    for (sort_order, first) in [(0, "k00"), (2, "k69")] {
        let found =
            call(&endpoint, RANGE, &pb::RangeRequest { sort_order, ..all_keys() }, TIMEOUT).expect("read");
        assert!(is_complete(&found, 70) && found.kvs[0].key == first);
    }
}

#[test]
fn a_slow_client_needs_little_memory_and_sees_one_revision() {
    let (_cluster, endpoint) = with_mebibytes(12);
    let mut slow = Stream::answering(&endpoint, RANGE, &all_keys());
    let all = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let deleted: pb::DeleteRangeResponse =
        call(&endpoint, "/etcdserverpb.KV/DeleteRange", &all, CALL).expect("deleted");
    let compaction =
        pb::CompactionRequest { revision: deleted.header.expect("a header").revision, physical: false };
    let _: pb::CompactionResponse =
        call(&endpoint, "/etcdserverpb.KV/Compact", &compaction, CALL).expect("compacted");
    assert!(figure(&endpoint, "synod_unread_response_bytes") < 7 << 20);
    assert!(is_complete(&slow.next(), 12));
    until("the history is removed", || (figure(&endpoint, "synod_state_sweeping") == 0).then_some(()));
}

#[test]
fn concurrent_reads_wait_for_room_and_none_is_refused() {
    let (_cluster, endpoint) = with_mebibytes(5);
    let one = pb::RangeRequest { key: "k01".into(), ..Default::default() };
    let requests = [vec![(all_keys(), 5); 20], vec![(one, 1); 60]].concat();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let connection = connect(&endpoint).await;
        join_all(requests.iter().map(async |(request, count)| {
            let found = connection.call(RANGE, request).await.expect("an answer").expect("no refusal");
            assert!(is_complete(&found, *count));
        }))
        .await;
    });
}

#[test]
fn writing_transactions_wait_for_the_memory_of_their_results_and_none_is_dropped() {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let (_cluster, endpoint) = with_mebibytes(1);
    let put = RequestPut(pb::PutRequest { key: "other".into(), ..Default::default() });
    let get = RequestRange(pb::RangeRequest { key: "k00".into(), ..Default::default() });
    let operations = [vec![put], vec![get; 7]].concat().into_iter();
    let success = operations.map(|request| pb::RequestOp { request: Some(request) }).collect();
    let txn = pb::TxnRequest { success, ..Default::default() };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let connection = connect(&endpoint).await;
        join_all((0..30).map(async |_| {
            let answer = connection.call("/etcdserverpb.KV/Txn", &txn).await.expect("an answer");
            let _: pb::TxnResponse = answer.expect("no refusal");
        }))
        .await;
    });
}

#[test]
fn a_read_without_memory_waits_until_a_frozen_connection_is_closed_while_short_ones_continue() {
    let (_cluster, endpoint) = with_mebibytes(3);
    let _frozen = Vec::from_iter((0..8).map(|_| Stream::answering(&endpoint, RANGE, &all_keys())));
    assert!(get_surely(&endpoint, "k00").is_some());
    assert!(is_complete(&call(&endpoint, RANGE, &all_keys(), TIMEOUT / 2).expect("it gets memory"), 3));
    until("a finding names the holder", || {
        page(&endpoint, "/diagnosis")
            .filter(|(_, text)| text.contains("responses (`memory`), host 127.0.0.1"))
    });
}

#[test]
fn waiting_lists_are_cancelled_when_their_client_disconnects() {
    let mut cluster = Cluster::with(3, |config| config.request_timeout = 2 * TIMEOUT);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "k00", "");
    (1..3).for_each(|member| cluster.down(member));
    let list = async |times: usize| {
        let (connection, request) = (connect(&endpoint).await, all_keys());
        join_all((0..times).map(|_| connection.call::<_, pb::RangeResponse>(RANGE, &request))).await;
    };
    let until_counted = async |metric: &'static str, count: u64| {
        let endpoint = endpoint.clone();
        let is_so = move || {
            let (_, text) = page(&endpoint, "/metrics")?;
            let lines = text.lines().filter(|line| line.starts_with(metric) && line.contains("\"Range\""));
            let samples = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
            (samples.sum::<u64>() == count).then_some(())
        };
        tokio::task::spawn_blocking(move || until(metric, is_so)).await.expect("the count is reached");
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let leaving = async {
            tokio::select! {
                () = list(20) => panic!("there is no quorum"),
                () = until_counted("grpc_server_started_total", 21) => {}
            }
            until_counted("grpc_server_handled_total", 20).await;
        };
        tokio::select! {
            () = list(1) => panic!("there is no quorum"),
            () = leaving => {}
        }
    });
}

#[test]
fn a_stream_and_the_json_api_have_the_same_range() {
    let (_cluster, endpoint) = with_mebibytes(6);
    let request = pb::RangeRequest { limit: 5, ..all_keys() };
    let messages: Vec<pb::RangeStreamResponse> =
        stream(&endpoint, RANGE_STREAM, &request, CALL).expect("read");
    let parts: Vec<_> = messages.into_iter().filter_map(|message| message.range_response).collect();
    assert_eq!(parts.iter().map(|part| part.header.is_some()).collect::<Vec<_>>(), [false, false, true]);
    let mut merged = pb::RangeResponse::default();
    parts.iter().for_each(|part| merged.merge(&*part.encode_to_vec()).expect("a message"));
    assert!(merged == range(&endpoint, &request).expect("read"));

    let body = r#"{"key":"aw==","range_end":"bA==","limit":5}"#;
    let json = crate::client::whole_body(&endpoint, "/v3/kv/range", body);
    assert_eq!(json["kvs"].as_array().map(Vec::len), Some(5));
    assert!(json["count"] == "6" && json["more"] == true && json["header"]["member_id"] == "1");
    assert!(json["kvs"][4]["key"] == "azA0");
}

#[test]
fn large_requests_beyond_the_share_of_a_client_wait_and_none_is_refused() {
    let (_cluster, endpoint) = with_mebibytes(1);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let put_all = async |count: usize, bytes: usize| {
        let put = pb::PutRequest { key: "k".into(), value: vec![7; bytes].into(), ..Default::default() };
        let connection = connect(&endpoint).await;
        join_all((0..count).map(async |_| {
            let answer = connection.call("/etcdserverpb.KV/Put", &put).await.expect("an answer");
            let _: pb::PutResponse = answer.expect("no refusal");
        }))
        .await;
    };
    // A request of 250 kB fits into the first window of its call.
    for (connections, count, bytes) in [(1, 20, 1 << 20), (1, 200, 250_000), (300, 1, 250_000)] {
        runtime.block_on(join_all((0..connections).map(|_| put_all(count, bytes))));
    }
}

#[test]
fn renewals_continue_while_the_large_requests_of_their_connection_wait() {
    let (_cluster, endpoint) = with_mebibytes(1);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let connection = connect(&endpoint).await;
        let renewals = connection.send("/etcdserverpb.Lease/LeaseKeepAlive", None, false).await;
        let (mut requests, mut answers) = renewals.expect("headers");
        let mut renew = async || {
            requests.send(&pb::LeaseKeepAliveRequest { id: i64::MAX }).expect("the call is open");
            answers.next_encoded().await.expect("the connection works").expect("an answer");
        };
        // They use more of their window than a narrow one has.
        for _ in 0..1_500 {
            renew().await;
        }

        // These announce 1 MiB each, and never end.
        let beginning = Bytes::from([&[0, 0, 16, 0, 0][..], &[0; 8_000]].concat());
        let mut puts = Vec::new();
        for _ in 0..12 {
            let put = connection.send("/etcdserverpb.KV/Put", Some(beginning.clone()), false);
            puts.push(Box::pin(put));
        }
        let renew_often = async {
            for _ in 0..200 {
                renew().await;
            }
        };
        tokio::select! {
            biased;
            _ = join_all(puts) => panic!("the renewals have waited for the puts"),
            () = renew_often => {}
        }
    });
}

async fn connect(endpoint: &str) -> Connection {
    let socket = tokio::net::TcpStream::connect(endpoint).await.expect("the port is open");
    Connection::new(socket, format!("http://{endpoint}"), Limits::default()).await.expect("HTTP/2")
}
