//! Large requests are decompressed and parsed only after the login, and within limits.
//!
//! The requests here are invalid at their end, so the error shows how far the member has read them.

use super::*;
use crate::common::streams::Stream;
use crate::current_etcd::compressed_frame;
use synod_etcd::{Code, Refusal};

#[test]
fn a_large_message_is_decompressed_only_for_a_user() {
    let (_cluster, root) = single();
    let put = pb::PutRequest { key: "k".into(), value: vec![0; 100_000].into(), ..Default::default() };
    let intact = compressed_frame(&put);
    let mut damaged = intact.to_vec();
    *damaged.last_mut().expect("a trailer") ^= 1;
    let status = |client: &As, method: &str, frame: &[u8]| -> u8 {
        let mut metadata = vec![("grpc-encoding", "gzip")];
        metadata.extend(client.authorization.as_deref().map(|login| ("authorization", login)));
        let mut call = Stream::begin(&client.endpoint, method, &metadata, Some(frame.to_vec().into()));
        call.status().parse().expect("a number")
    };

    assert_eq!(status(&root, "/etcdserverpb.KV/Put", &intact), 0);
    for method in [
        "/etcdserverpb.KV/Txn",
        "/etcdserverpb.Watch/Watch",
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "/v3lockpb.Lock/Lock",
    ] {
        assert_eq!(status(&root.nobody(), method, &damaged), Refusal::USER_EMPTY.code.number(), "{method}");
        assert_eq!(status(&root, method, &damaged), Code::Internal.number(), "{method}");
    }
    for method in ["/etcdserverpb.Auth/Authenticate", "/grpc.health.v1.Health/Check"] {
        assert_eq!(status(&root.nobody(), method, &damaged), Code::InvalidArgument.number(), "{method}");
    }
}

#[test]
fn the_operations_of_a_transaction_are_counted_before_they_are_decoded() {
    let (_cluster, root) = single();
    let message = [b"\x12\x00".repeat(10_000), vec![0xff]].concat();
    let answer = root.grpc("/etcdserverpb.KV/Txn", synod_http_client::grpc::frame_encoded(&message), CALL);
    assert_eq!(answer.expect_err("invalid").message, Refusal::TOO_MANY_OPS.message);
}

#[test]
fn large_json_is_parsed_only_for_a_user_and_up_to_a_number_of_values() {
    let (_cluster, root) = single();
    let invalid = json!({"key": "*".repeat(10_000)});
    assert_eq!(
        root.nobody().http("POST", "/v3/kv/put", &invalid).json()["error"],
        *Refusal::USER_EMPTY.message
    );
    assert_eq!(root.status("POST", "/v3/kv/put", &json!({"key": "aw==", "value": "A".repeat(10_000)})), 200);

    let many = json!({"\"": vec![0; 100_001]});
    for target in ["/v1/transactions", "/v1/sagas"] {
        assert_eq!([&root.nobody(), &root].map(|client| client.status("POST", target, &many)), [401, 413]);
    }
    root.create("bank", "linearizable");
    assert_eq!(root.put("bank", "k", &many.to_string()), 200, "the content of a string does not count");
}
