//! Streamed gRPC calls.

use super::TIMEOUT;
use prost::Message;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_http_client::grpc::{Answers, Connection, Limits, Requests};
use tokio::runtime::{Builder, Runtime};

/// A streamed call on a connection of its own. The connection is served only while a test waits for a
/// message.
pub struct Stream {
    requests: Requests,
    answers: Answers,
    _connection: Connection,
    runtime: Runtime,
}

impl Stream {
    /// Opens a call. Waits for the response's headers.
    pub fn open(endpoint: &str, method: &str) -> Stream {
        Stream::open_with(endpoint, method, &[])
    }

    /// Opens a call with metadata.
    pub fn open_with(endpoint: &str, method: &str, metadata: &[(&'static str, &str)]) -> Stream {
        Stream::begin(endpoint, method, metadata, None)
    }

    /// Opens a call with its first request. Waits for the response's headers.
    pub fn answering(endpoint: &str, method: &str, request: &impl Message) -> Stream {
        Stream::begin(endpoint, method, &[], Some(super::framed(request)))
    }

    /// Opens a call with metadata, and with the frame of its first request if there is one.
    pub fn begin(
        endpoint: &str,
        method: &str,
        metadata: &[(&'static str, &str)],
        first: Option<bytes::Bytes>,
    ) -> Stream {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (connection, (requests, answers)) = runtime.block_on(async {
            let stream = tokio::net::TcpStream::connect(endpoint).await.expect("the member listens");
            // Small windows, so that a test that does not read soon blocks the member's stream.
            let limits = Limits { stream_window: 65_535, connection_window: 65_535, ..Limits::default() };
            let connection = Connection::new(stream, format!("http://{endpoint}"), limits).await;
            let mut connection = connection.expect("it speaks HTTP/2");
            for (name, value) in metadata {
                connection.metadata.insert(*name, value.parse().expect("text"));
            }
            let call = connection.send(method, first, false).await.expect("headers");
            (connection, call)
        });
        Stream { requests, answers, _connection: connection, runtime }
    }

    pub fn send(&mut self, message: &impl Message) {
        self.requests.send(message).expect("the call is open");
    }

    /// Returns the next message, or `None` if none arrives in time or the call has ended.
    pub fn next_within<M: Message + Default>(&mut self, wait: Duration) -> Option<M> {
        let next = async { tokio::time::timeout(wait, self.answers.next_encoded()).await };
        Some(M::decode(self.runtime.block_on(next).ok()?.ok()??).expect("a response"))
    }

    pub fn next<M: Message + Default>(&mut self) -> M {
        self.next_within(TIMEOUT).expect("a message arrives")
    }

    /// Waits until the member ends the call. Returns its status.
    pub fn status(&mut self) -> String {
        let Stream { runtime, answers, .. } = self;
        let ended = async {
            while answers.next_encoded().await.expect("the connection works").is_some() {}
            answers.headers()["grpc-status"].to_str().expect("a number").to_owned()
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
