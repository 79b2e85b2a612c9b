//! etcd's API. Methods are named like `KV/Put`, and with their package if that is not `etcdserverpb`.

use super::{Call, Client};
use crate::member::etcd::{Batches, Outcome, Request, Response};
use crate::member::{self, Output};
use bytes::{Bytes, BytesMut};
use prost::Message;
use synod_api::header;
use synod_etcd::Refusal;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{self as pb, request_op};
use synod_etcd::service::{self, Rpc, RpcKind};

/// A watch stream.
pub(crate) struct Watch(pub Call);

impl Client {
    pub(crate) fn call<M: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<M, Refusal> {
        self.begin_call(method, request).message()
    }

    /// Same as [`Client::call`], but ignores the content of the response.
    pub(crate) fn send(&self, method: &str, request: &impl Message) -> Result<(), Refusal> {
        self.call(method, request)
    }

    pub(crate) fn begin_call(&self, method: &str, request: &impl Message) -> Call {
        self.begin_encoded(&path_of(method), request.encode_to_vec().into())
    }

    pub(crate) fn begin_encoded(&self, path: &str, message: Bytes) -> Call {
        let rpc = Rpc::of(path).expect("the method exists");
        let message = (rpc.kind != RpcKind::Watch).then_some(message);
        let session = self.headers.get(header::SESSION).map(|token| token.to_str().expect("text").to_owned());
        self.open(member::Request::Etcd(Request { session, ..Request::new(rpc, message) }))
    }

    /// Begins one batch of small requests. The result waits for the outcome of each.
    pub(crate) fn begin_batch(
        &self,
        method: &str,
        requests: &[impl Message],
    ) -> impl FnOnce() -> Vec<Outcome> {
        let rpc = Rpc::of(&path_of(method)).expect("the method exists");
        let mut batches = Batches::default();
        for request in requests {
            let request = Request::new(rpc, Some(request.encode_to_vec().into()));
            batches.push(Default::default(), request.prepared(&Default::default()), ());
        }
        let (_, request, waiting) = batches.into_calls().next().expect("there is a request");
        let call = self.open(request);

        move || {
            let mut outcomes = Vec::new();
            let output = call.next();
            let room_bytes = call.client.host().environment.room_bytes;
            waiting.finish(output, |(), bytes| bytes <= room_bytes, |(), outcome| outcomes.push(outcome));
            outcomes
        }
    }

    pub(crate) fn put(&self, key: &str, value: &str) -> Result<(), Refusal> {
        self.send("KV/Put", &put(key, value))
    }

    pub(crate) fn get(&self, key: &str) -> Result<Option<String>, Refusal> {
        let response: pb::RangeResponse = self.call("KV/Range", &range(key, ""))?;
        Ok(response.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
    }

    /// Grants a lease with a time to live in seconds, and returns its id.
    pub(crate) fn grant(&self, ttl: i64) -> i64 {
        let request = pb::LeaseGrantRequest { id: 0, ttl };
        let granted: pb::LeaseGrantResponse = self.call("Lease/LeaseGrant", &request).expect("a lease");
        assert!(granted.id > 0 && granted.ttl == ttl, "{granted:?}");
        granted.id
    }

    /// Opens a stream without watchers.
    pub(crate) fn open_watch(&self) -> Watch {
        Watch(self.begin_call("Watch/Watch", &()))
    }

    /// Opens a stream that watches one key.
    pub(crate) fn watch(&self, key: &str) -> Watch {
        let watch = self.open_watch();
        assert_eq!(watch.create(watcher(key)).cancel_reason, "");
        watch
    }
}

impl Call {
    /// Waits for the next message, or for the error that ends the call.
    pub(crate) fn message<M: Message + Default>(&self) -> Result<M, Refusal> {
        self.message_and_token().map(|(message, _)| message)
    }

    /// Same as [`Call::message`], with the next token of the client's session.
    pub(crate) fn message_and_token<M: Message + Default>(&self) -> Result<(M, Option<String>), Refusal> {
        let mut encoded = BytesMut::new();
        let mut announced = None;
        let token = loop {
            let output = self.next();
            let is_last = matches!(output, Output::End(_));
            let response = match output {
                Output::Part(member::Response::Etcd(response))
                | Output::End(Ok(member::Response::Etcd(response))) => response,
                Output::End(Err(rejection)) => return Err(rejection.into()),
                other => panic!("not etcd's API: {other:?}"),
            };
            match response {
                Response::Refused(refusal) => return Err(refusal),
                Response::Opened(_) | Response::Taken(_) => continue,
                Response::Ended => {}
                Response::Notice(notice) => notice.encode_raw(&mut encoded),
                Response::Changes(parts) => parts.iter().for_each(|part| part.encode_raw(&mut encoded)),
                Response::Message(message, token) => {
                    message.encode_message(&mut encoded);
                    if !is_last && matches!(message, service::Response::RangePiece { .. }) {
                        continue;
                    }
                    if let service::Response::WatchPiece { whole_len, .. } = message {
                        announced = announced.or(whole_len);
                        if announced != Some(encoded.len() as u32) {
                            continue;
                        }
                    }
                    break token;
                }
            }
            break None;
        };
        Ok((M::decode(encoded).expect("the response has this type"), token))
    }
}

impl Watch {
    pub(crate) fn request(&self, request: RequestUnion) {
        self.0.send_frames(vec![pb::WatchRequest { request_union: Some(request) }.encode_to_vec().into()]);
    }

    /// Creates a watcher, and returns the first response.
    pub(crate) fn create(&self, request: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.request(RequestUnion::CreateRequest(request));
        let created = self.next();
        assert!(created.created, "{created:?}");
        created
    }

    pub(crate) fn next(&self) -> pb::WatchResponse {
        self.0.message().expect("the stream is open")
    }

    /// Returns the value of the only change in the next response.
    pub(crate) fn next_value(&self) -> String {
        let response = self.next();
        let [event] = &response.events[..] else { panic!("not one change: {response:?}") };
        String::from_utf8_lossy(&event.kv.as_ref().expect("a key").value).into_owned()
    }
}

/// Returns the gRPC path of a method.
pub(crate) fn path_of(method: &str) -> String {
    let package = if method.contains('.') { "" } else { "etcdserverpb." };
    format!("/{package}{method}")
}

pub(crate) fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

pub(crate) fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), ..Default::default() }
}

pub(crate) fn watcher(key: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.to_owned().into(), ..Default::default() }
}

/// Returns a transaction without conditions.
pub(crate) fn txn(operations: impl IntoIterator<Item = request_op::Request>) -> pb::TxnRequest {
    let success = operations.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}
