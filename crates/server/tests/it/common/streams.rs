//! Streamed gRPC calls.

use super::{TIMEOUT, connected, framed};
use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use tokio::runtime::{Builder, Runtime};

/// A streamed call on a connection of its own. The connection is served only while a test waits for a
/// message.
pub struct Stream {
    runtime: Runtime,
    requests: h2::SendStream<Bytes>,
    responses: h2::RecvStream,
    received: BytesMut,
}

impl Stream {
    /// Opens a call. Waits for the response's headers.
    pub fn open(endpoint: &str, method: &str) -> Stream {
        Stream::open_with(endpoint, method, false)
    }

    /// Opens a call that may end when the member has no leader.
    pub fn open_with(endpoint: &str, method: &str, needs_leader: bool) -> Stream {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (requests, responses) = runtime.block_on(async {
            let client = connected(endpoint).await;
            let head = http::Request::post(format!("http://{endpoint}{method}"))
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .header("hasleader", needs_leader.to_string())
                .body(())
                .expect("a request");
            let mut client = client.ready().await.expect("a connection");
            let (response, requests) = client.send_request(head, false).expect("a stream");
            (requests, response.await.expect("headers").into_body())
        });
        Stream { runtime, requests, responses, received: BytesMut::new() }
    }

    pub fn send(&mut self, message: &impl Message) {
        self.requests.send_data(framed(message), false).expect("the call is open");
    }

    /// Returns the next message, or `None` if none arrives in time or the call has ended.
    pub fn next_within<M: Message + Default>(&mut self, wait: Duration) -> Option<M> {
        let Stream { runtime, responses, received, .. } = self;
        runtime.block_on(async {
            let message = async {
                loop {
                    if let Some(length) = received.get(1..5) {
                        let length = u32::from_be_bytes(length.try_into().expect("four bytes")) as usize;
                        if received.len() >= 5 + length {
                            let mut message = received.split_to(5 + length);
                            message.advance(5);
                            return Some(M::decode(message.freeze()).expect("a response"));
                        }
                    }
                    let data = responses.data().await?.ok()?;
                    let _ = responses.flow_control().release_capacity(data.len());
                    received.extend_from_slice(&data);
                }
            };
            tokio::time::timeout(wait, message).await.ok().flatten()
        })
    }

    pub fn next<M: Message + Default>(&mut self) -> M {
        self.next_within(TIMEOUT).expect("a message arrives")
    }

    /// Waits until the member ends the call. Returns its status.
    pub fn status(&mut self) -> String {
        let Stream { runtime, responses, .. } = self;
        let ended = async {
            while let Some(Ok(_)) = responses.data().await {}
            let trailers = responses.trailers().await.expect("the connection works").expect("trailers");
            trailers["grpc-status"].to_str().expect("a number").to_owned()
        };
        runtime.block_on(async { tokio::time::timeout(TIMEOUT, ended).await.expect("it ends") })
    }
}

/// A stream of watches.
pub struct Watch(pub Stream);

impl Watch {
    /// Opens a stream without watchers.
    pub fn open(endpoint: &str) -> Watch {
        Watch(Stream::open(endpoint, "/etcdserverpb.Watch/Watch"))
    }

    pub fn request(&mut self, request: RequestUnion) {
        self.0.send(&pb::WatchRequest { request_union: Some(request) });
    }

    /// Creates a watcher and returns the first response.
    pub fn create(&mut self, request: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.request(RequestUnion::CreateRequest(request));
        let created: pb::WatchResponse = self.0.next();
        assert!(created.created, "{created:?}");
        created
    }

    /// Opens a stream that watches the keys with a prefix of one letter.
    pub fn prefix(endpoint: &str, letter: &str, start_revision: i64) -> Watch {
        let mut watch = Watch::open(endpoint);
        let end = vec![letter.as_bytes()[0] + 1];
        let key = letter.to_owned().into();
        watch.create(pb::WatchCreateRequest {
            key,
            range_end: end.into(),
            start_revision,
            ..Default::default()
        });
        watch
    }

    /// Returns revision and value of the next `count` changes.
    pub fn values(&mut self, count: usize) -> Vec<(i64, String)> {
        let mut values = Vec::new();
        while values.len() < count {
            let response: pb::WatchResponse = self.0.next();
            assert!(!response.canceled, "{response:?}");
            values.extend(
                response
                    .events
                    .into_iter()
                    .filter_map(|event| event.kv)
                    .map(|kv| (kv.mod_revision, String::from_utf8_lossy(&kv.value).into_owned())),
            );
        }
        values
    }
}
