//! gRPC client of this member, over a connection in memory.

use crate::api::etcd;
use crate::handle::Handle;
use crate::net::grpc::{HEADER_READ_FACTOR, SEQUENCER};
use crate::net::{Caller, Charge, JSON_COPIES};
use bytes::Bytes;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use prost_reflect::MethodDescriptor;
use synod_etcd::service::Rpc;
use synod_etcd::{Code, Refusal};
use synod_http_client::grpc::{Answers, Connection, Limits, NoAnswer, frame_encoded};
use synod_service::member::Limit;
use synod_service::member::sharing::Resource;
use tokio::sync::OwnedSemaphorePermit;

/// Capacity of the connection in each direction, in bytes.
const CONNECTION_BYTES: usize = 64 << 10;
/// Flow-control window for responses, in bytes.
const WINDOW_BYTES: u32 = 256 << 10;
/// The window for streamed responses. They may be many and small, and each has an overhead while it waits.
const STREAM_WINDOW_BYTES: u32 = 32 << 10;

/// Headers of a request that are passed on to the call.
const PASSED_ON: [HeaderName; 3] = [AUTHORIZATION, SEQUENCER, HeaderName::from_static("grpc-timeout")];

/// Responses to a call, as they arrive. Dropping it cancels the call.
pub(super) struct Responses {
    _stream: OwnedSemaphorePermit,
    /// The last response, while it is received and converted.
    memory: Charge,
    answers: Answers,
    _connection: Connection,
}

impl Responses {
    /// Makes a call with these encoded requests, and waits until the response begins.
    pub(super) async fn to(
        handle: &Handle,
        caller: &Caller,
        method: &MethodDescriptor,
        headers: &HeaderMap,
        requests: Vec<Bytes>,
    ) -> Result<Responses, Refusal> {
        let stream = caller.connection.gateway_calls().acquire_owned().await;
        let memory = caller.connection.memory.charge(Resource::Responses, 0);
        let (near, far) = tokio::io::duplex(CONNECTION_BYTES);
        // As in etcd, calls of the JSON API need a token, also with a certificate.
        let own_caller = Caller { copies: JSON_COPIES, ..caller.without_certificate() };
        let own_handle = handle.clone();
        let serving = async move { etcd::serve(&own_handle, far, &own_caller, true).await };
        handle.executor().spawn(&caller.connection, serving);
        let stream_window = if is_stream(method) { STREAM_WINDOW_BYTES } else { WINDOW_BYTES };
        // The member limits its answers itself.
        let limits = Limits { stream_window, connection_window: WINDOW_BYTES, message_max: usize::MAX };
        let mut connection =
            Connection::new(near, "http://localhost".into(), limits).await.map_err(stopped)?;
        let passed_on = PASSED_ON
            .into_iter()
            .filter_map(|name| metadata(headers, &name).map(|value| (name, value.clone())));
        // HTTP/2 would close the connection for very large headers, as if the member had stopped.
        let bytes: usize = passed_on.clone().map(|(_, value)| value.len()).sum();
        if bytes > HEADER_READ_FACTOR * crate::config::HEADER_BYTES_MAX {
            return Err(headers_too_large());
        }
        connection.metadata.extend(passed_on);
        let frames = requests.into_iter().map(|request| frame_encoded(&request));
        let (_, answers) = connection.send(&path(method), frames, true).await.map_err(stopped)?;
        Ok(Responses { _stream: stream.expect("nobody closes it"), memory, answers, _connection: connection })
    }

    /// Returns the next encoded response, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        self.memory.set(0);
        let bytes = self.answers.next_len().await.map_err(stopped)?;
        self.memory.set(bytes);
        match self.answers.next_encoded().await.map_err(stopped)? {
            Some(message) => {
                self.memory.set((1 + JSON_COPIES) * bytes);
                Ok(Some(message))
            }
            None => outcome(self.answers.headers()).map(|()| None),
        }
    }
}

/// Checks that a client may have a large body parsed. The gRPC call checks its content.
pub(super) async fn admit_large(
    handle: &Handle,
    caller: &Caller,
    method: &MethodDescriptor,
    headers: &HeaderMap,
) -> Result<(), Refusal> {
    let route = Rpc::of(&path(method))?.route;
    let caller = etcd::caller_of(&caller.without_certificate(), metadata(headers, &AUTHORIZATION), None);
    etcd::admit_large(handle, &caller, route).await
}

fn path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

fn metadata<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a HeaderValue> {
    // etcd's gateway takes metadata with this prefix.
    headers.get(name).or_else(|| headers.get(format!("grpc-metadata-{name}")))
}

/// True if the HTTP client gets a stream. The parts of a range are joined.
fn is_stream(method: &MethodDescriptor) -> bool {
    method.is_server_streaming() && method.name() != "RangeStream"
}

/// Converts an error of the connection, which breaks only when the member stops.
fn stopped(_: NoAnswer) -> Refusal {
    Refusal::STOPPED
}

fn headers_too_large() -> Refusal {
    let why = "the request's headers are too large: send fewer";
    Limit::HeaderSize.refusal(Code::InvalidArgument, why)
}

/// Returns the call's error, if it has failed.
fn outcome(headers: &HeaderMap) -> Result<(), Refusal> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let Some(number) = text("grpc-status").and_then(|number| number.parse::<u8>().ok()) else {
        return Err(headers_too_large());
    };
    if number == 0 {
        return Ok(());
    }
    let lines =
        ["grpc-message", "synod-reason"].map(|name| Some(Vec::from_iter(percent_decode_str(text(name)?))));
    let message = lines.into_iter().flatten().collect::<Vec<_>>().join(&b'\n');
    let code = Code::from_number(number).unwrap_or(Code::Unknown);
    Err(Refusal::new(code, String::from_utf8_lossy(&message).into_owned()))
}
