//! gRPC client of this member, over a connection in memory.

use crate::etcd::{Member, STOPPED, api};
use crate::http::decoded;
use crate::transport::Caller;
use crate::transport::grpc::{PREFIX_BYTES, frame};
use bytes::{Buf, Bytes, BytesMut};
use h2::RecvStream;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, TE};
use prost_reflect::MethodDescriptor;
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::LocalKey;
use synod_etcd::{Code, Refusal};
use synod_runtime::base::spawn_local;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Capacity of the connection in each direction, in bytes.
const CONNECTION_BYTES: usize = 64 << 10;
/// Flow-control window for responses, in bytes.
const WINDOW_BYTES: u32 = 256 << 10;
/// The window for streamed responses. They may be many and small, and each has an overhead while it waits.
const STREAM_WINDOW_BYTES: u32 = 32 << 10;
/// Overhead of small frames at which h2 closes the connection. It is so high that flow control acts first.
const FRAME_BUDGET_BYTES: usize = 64 * WINDOW_BYTES as usize;
/// Size above which a response is large, in bytes.
const LARGE_BYTES: usize = 256 << 10;
/// Maximum number of large responses that are received and converted at the same time. Others wait as unread
/// answers of their client, which are limited.
const LARGE_MAX: usize = 4;

/// Part of the room for calls that long ones leave free. With a low limit there is no such part.
const RESERVED_PART: usize = 256;

/// Headers of a request that are passed on to the call.
const PASSED_ON: [HeaderName; 2] = [AUTHORIZATION, HeaderName::from_static("grpc-timeout")];

thread_local! {
    /// Room for all calls. As in etcd, they wait if there are too many. A thread-local suffices, because
    /// a member is one thread.
    static ROOM: OnceCell<Arc<Semaphore>> = const { OnceCell::new() };
    /// Room for calls that may take any time. Each also needs room for a call.
    static LONG_ROOM: OnceCell<Arc<Semaphore>> = const { OnceCell::new() };
    /// Permits for large responses.
    static LARGE: Arc<Semaphore> = Arc::new(Semaphore::new(LARGE_MAX));
}

/// Responses to a call, as they arrive. Dropping it cancels the call.
pub(super) struct Responses {
    _room: OwnedSemaphorePermit,
    _long_room: Option<OwnedSemaphorePermit>,
    /// Permit for a large response. Streamed responses have small messages, and need none.
    large: Option<OwnedSemaphorePermit>,
    is_stream: bool,
    headers: HeaderMap,
    body: RecvStream,
    received: BytesMut,
}

impl Responses {
    /// Makes a call with these encoded requests, and waits until the response begins.
    pub(super) async fn to(
        member: &Rc<Member>,
        caller: &Caller,
        method: &MethodDescriptor,
        headers: &HeaderMap,
        requests: Vec<Bytes>,
    ) -> Result<Responses, Refusal> {
        let calls_max = member.config.client_streams_max as usize;
        let long_room = match is_long(method) {
            true => Some(enter(&LONG_ROOM, calls_max - calls_max / RESERVED_PART).await?),
            false => None,
        };
        let room = enter(&ROOM, calls_max).await?;
        let (near, far) = tokio::io::duplex(CONNECTION_BYTES);
        // As in etcd, calls of the JSON API need a token, also with a certificate.
        api::serve_in_memory(Rc::clone(member), far, caller.without_certificate());
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(if method.is_server_streaming() {
                STREAM_WINDOW_BYTES
            } else {
                WINDOW_BYTES
            })
            .initial_connection_window_size(WINDOW_BYTES)
            .data_frame_budget(FRAME_BUDGET_BYTES);
        let (client, connection) = builder.handshake::<_, Bytes>(near).await.map_err(stopped)?;
        spawn_local(async move {
            // Ignore errors: the call fails too.
            let _ = connection.await;
        });

        let uri = format!("http://localhost/{}/{}", method.parent_service().full_name(), method.name());
        let mut request = Request::post(uri).body(()).expect("names of the schema need no encoding");
        let passed_on =
            PASSED_ON.into_iter().filter_map(|name| Some((name.clone(), headers.get(name)?.clone())));
        request.headers_mut().extend(passed_on);
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        let mut client = client.ready().await.map_err(stopped)?;
        let (response, mut stream) = client.send_request(request, false).map_err(stopped)?;
        // Ignore send errors: the response may have begun before the last request.
        for request in requests {
            let _ = stream.send_data(frame(request.len(), |out| out.extend_from_slice(&request)), false);
        }
        let _ = stream.send_data(Bytes::new(), true);
        let (head, body) = response.await.map_err(stopped)?.into_parts();
        Ok(Responses {
            _room: room,
            _long_room: long_room,
            large: None,
            is_stream: method.is_server_streaming(),
            headers: head.headers,
            body,
            received: BytesMut::new(),
        })
    }

    /// Returns the next encoded response, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        loop {
            if let Some(message) = self.complete() {
                return Ok(Some(message));
            }
            if self.received.len() > LARGE_BYTES && !self.is_stream && self.large.is_none() {
                let permits = LARGE.with(Arc::clone);
                self.large = Some(permits.acquire_owned().await.map_err(|_| STOPPED)?);
            }
            match self.body.data().await {
                Some(Ok(data)) => {
                    // Ignore errors: the next read reports them.
                    let _ = self.body.flow_control().release_capacity(data.len());
                    self.received.extend_from_slice(&data);
                }
                Some(Err(error)) => return Err(stopped(error)),
                None => break,
            }
        }
        let trailers = self.body.trailers().await.map_err(stopped)?;
        // An error without any response is in the headers.
        outcome(trailers.as_ref().unwrap_or(&self.headers)).map(|()| None)
    }

    fn complete(&mut self) -> Option<Bytes> {
        let prefix = self.received.get(..PREFIX_BYTES)?;
        let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        if self.received.len() < PREFIX_BYTES + len {
            return None;
        }
        self.received.advance(PREFIX_BYTES);
        Some(self.received.split_to(len).freeze())
    }
}

/// Waits for a place in a room with `places_max` places.
async fn enter(
    room: &'static LocalKey<OnceCell<Arc<Semaphore>>>,
    places_max: usize,
) -> Result<OwnedSemaphorePermit, Refusal> {
    let room = room.with(|room| Arc::clone(room.get_or_init(|| Arc::new(Semaphore::new(places_max)))));
    room.acquire_owned().await.map_err(|_| STOPPED)
}

/// True for streams, and for calls that wait for a lock or an election. They must not keep others from being
/// served.
fn is_long(method: &MethodDescriptor) -> bool {
    method.is_server_streaming() || !method.parent_service().full_name().starts_with("etcdserverpb.")
}

/// Converts an error of the connection, which breaks only when the member stops.
fn stopped(_: h2::Error) -> Refusal {
    STOPPED
}

/// Returns the call's error, if it has failed.
fn outcome(headers: &HeaderMap) -> Result<(), Refusal> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let Some(number) = text("grpc-status").and_then(|number| number.parse::<u8>().ok()) else {
        return Err(Refusal::new(Code::InvalidArgument, "the request's headers are too large: send fewer"));
    };
    if number == 0 {
        return Ok(());
    }
    let message = decoded(text("grpc-message").unwrap_or_default(), false).unwrap_or_default();
    let code = Code::from_number(number).unwrap_or(Code::Unknown);
    Err(Refusal::new(code, String::from_utf8_lossy(&message).into_owned()))
}
