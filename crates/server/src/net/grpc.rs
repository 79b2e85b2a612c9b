//! gRPC server over HTTP/2, built on `h2`: unary calls, and calls with several messages.
//!
//! One task drives each connection. It accepts calls, collects their bodies and sends queued responses, with
//! as few writes as possible. Unary calls get no task of their own. Streamed calls are passed on when their
//! headers have arrived.

mod compression;
mod messages;
mod requests;

pub(crate) use compression::Payload;
pub(crate) use messages::{Disconnected, Messages};
pub(crate) use requests::{Requests, StreamedCall};

use super::authority::Corrected;
use super::call_counts::CountedCall;
use super::limits::{ClientConnection, Held, InProgress, too_many_incomplete};
use super::origin;
use bytes::{Bytes, BytesMut};
use compression::Encoding;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use synod_etcd::{Code, Limit, Refusal};
use synod_http::grpc::PREFIX_BYTES;
use synod_http::origin::{Policy, Refused};
use synod_protocols::Time;
use synod_runtime::os::clock;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Flow-control windows in bytes: per call, and per connection.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Multiple of the limit up to which headers are read. `h2` itself refuses larger ones, without a reason.
pub(crate) const HEADER_READ_FACTOR: usize = 2;
/// Size that HTTP/2 counts for a header besides its name and value, in bytes.
const HEADER_OVERHEAD_BYTES: usize = 32;
const FRAME_BYTES_MAX: u32 = 1 << 20;
/// Allowance for encoding overhead, in bytes: a message that exceeds the request limit by more is not read.
/// As in etcd.
const OVERHEAD_BYTES: usize = 512 << 10;
/// Maximum size of a response that is queued whole, in bytes. Larger ones are sent in pieces, under flow
/// control.
const ANSWER_AT_ONCE_BYTES: usize = 64 << 10;
/// Minimum size in bytes of a message that counts as incomplete while its call waits. Smaller ones, such as
/// lease renewals, need no room.
const HELD_MESSAGE_BYTES_MIN: usize = 4 << 10;
/// Maximum number of compressed messages that a connection passes on before other tasks run.
const DECOMPRESSIONS_MAX: usize = 4;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// Set to `true` by clients that want to leave a member without a leader.
const NEEDS_LEADER: HeaderName = HeaderName::from_static("hasleader");
/// Explanation of an error whose message is etcd's.
const REASON: HeaderName = HeaderName::from_static("synod-reason");
/// Session token, in the metadata of requests and responses.
const SESSION: HeaderName = HeaderName::from_static("synod-session");
/// Sequencer on which a write depends, in the metadata of a call or as a header of HTTP.
pub(crate) const SEQUENCER: HeaderName = HeaderName::from_static("synod-sequencer");
/// Token of a user: the names of etcd's clients and of its JSON API.
const TOKEN: [HeaderName; 2] = [HeaderName::from_static("token"), AUTHORIZATION];
const APPLICATION_GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Limits of a client connection.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// Maximum number of concurrent calls.
    pub(crate) streams_max: u32,
    /// Maximum size of a request message, in bytes.
    pub(crate) message_bytes_max: usize,
    /// Maximum size of a call's headers, in bytes.
    pub(crate) header_bytes_max: usize,
    /// Time after which the connection is closed if the client does not read its answers.
    pub(crate) answer_timeout: Duration,
}

/// A complete incoming call.
pub(crate) struct Call<M> {
    pub(crate) method: M,
    pub(crate) payload: Payload,
    pub(crate) responder: Responder,
    /// Time at which the client stops waiting.
    pub(crate) deadline: Option<Time>,
    /// Session token of the call.
    pub(crate) session: Option<HeaderValue>,
    pub(crate) sequencer: Option<HeaderValue>,
    /// Token of the user.
    pub(crate) token: Option<HeaderValue>,
}

/// A call to handle.
pub(crate) enum Accepted<M> {
    /// A call with one request and one response.
    Unary(Call<M>),
    Streamed(StreamedCall<M>),
}

/// Serves a client connection until it closes. `method` maps a path to a method, `is_streamed` describes it,
/// and `take` receives the calls. Once `is_stopping` returns true, shuts the connection down gracefully.
pub(crate) async fn serve<M>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: &Arc<ClientConnection>,
    policy: &Policy,
    Bounds { streams_max, message_bytes_max, header_bytes_max, answer_timeout }: Bounds,
    is_stopping: impl Fn() -> bool,
    (method, is_streamed): (impl Fn(&str) -> Result<M, Refusal>, impl Fn(&M) -> bool),
    mut take: impl FnMut(Accepted<M>),
) {
    let handshake = builder(streams_max, header_bytes_max).handshake::<_, Bytes>(Corrected::new(stream));
    let Ok(Ok(mut connection)) = timeout(HANDSHAKE_TIMEOUT, handshake).await else {
        return;
    };
    let body_max = message_bytes_max + OVERHEAD_BYTES;
    let mut incoming: Vec<Incoming<M>> = Vec::new();
    let mut said_goodbye = false;
    let mut received = 0;
    let [mut reading, mut sending] = [(); 2].map(|()| Stall { client, timeout: answer_timeout, timer: None });
    poll_fn(|cx| {
        client.driven_by(cx);
        if is_stopping() && !said_goodbye {
            said_goodbye = true;
            connection.graceful_shutdown();
        }
        loop {
            if client.is_congested(cx) {
                // Sends answers, and leaves further requests to the flow control.
                if connection.poll_closed(cx).is_ready() {
                    return Poll::Ready(());
                }
                if client.is_congested(cx) {
                    // Incomplete requests do not arrive now, which is not the client's fault.
                    let _ = sending.poll(cx, None);
                    return reading.poll(cx, client.unread().progress());
                }
            }
            match connection.poll_accept(cx) {
                Poll::Ready(Some(Ok((request, respond)))) => {
                    // The Host header is not checked: gRPC clients may send any host. Browsers get HTTP/1.1,
                    // with and without TLS.
                    if let Err(refused) = policy.check_origin(&request) {
                        refuse_page(respond, &refused);
                    } else if let Err(refusal) = check_headers(client, request.headers(), header_bytes_max) {
                        refuse(respond, &refusal);
                    } else if let Some(call) = Incoming::new(client, &request, respond, &method) {
                        if is_streamed(&call.method) {
                            if let Some(call) = StreamedCall::accept(client, call, request, body_max) {
                                take(Accepted::Streamed(call));
                            }
                        } else {
                            incoming.push(call.with_body(request.into_body()));
                        }
                    }
                }
                Poll::Ready(Some(Err(_)) | None) => return Poll::Ready(()),
                Poll::Pending => break,
            }
        }
        let mut i = 0;
        let mut decompressions = 0;
        while i < incoming.len() && decompressions < DECOMPRESSIONS_MAX {
            let Poll::Ready(result) = incoming[i].poll(cx, body_max, &mut received) else {
                i += 1;
                continue;
            };
            decompressions += usize::from(result.as_ref().is_ok_and(|frame| is_compressed(frame)));
            if let Some(call) = incoming.swap_remove(i).complete(client, result, body_max) {
                take(Accepted::Unary(call));
            }
        }
        if i < incoming.len() {
            cx.waker().wake_by_ref();
        }
        bound_bodies(&mut incoming, client);
        if sending.poll(cx, (!incoming.is_empty()).then_some(received)).is_ready() {
            return Poll::Ready(());
        }
        reading.poll(cx, client.unread().progress())
    })
    .await;
}

fn builder(streams_max: u32, header_bytes_max: usize) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size((HEADER_READ_FACTOR * header_bytes_max) as u32)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(streams_max);
    builder
}

fn check_headers(client: &ClientConnection, headers: &HeaderMap, bytes_max: usize) -> Result<(), Refusal> {
    let sizes = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES);
    if sizes.sum::<usize>() <= bytes_max {
        return Ok(());
    }
    let text = format!("the headers exceed header-size-max ({bytes_max} bytes): send fewer");
    let refusal = Refusal::new(Code::InvalidArgument, text).at(Limit::HeaderSize);
    client.note(&refusal);
    Err(refusal)
}

/// Timer that detects a client that does not read its answers, or does not send the rest of its requests.
struct Stall<'a> {
    client: &'a ClientConnection,
    timeout: Duration,
    /// Timer, and the progress when it was set.
    timer: Option<(Pin<Box<Sleep>>, usize)>,
}

impl Stall<'_> {
    /// Returns `Ready` if `progress` was the same for the whole timeout. `None` means that nothing is
    /// expected from the client.
    fn poll(&mut self, cx: &mut Context<'_>, progress: Option<usize>) -> Poll<()> {
        let Some(progress) = progress else {
            self.timer = None;
            return Poll::Pending;
        };
        let end = Instant::now() + self.timeout;
        let (timer, before) = self.timer.get_or_insert_with(|| (Box::pin(sleep_until(end)), progress));
        if *before != progress {
            *before = progress;
            timer.as_mut().reset(end);
        }
        timer.as_mut().poll(cx).map(|()| self.client.note_stall())
    }
}

/// Refuses a web page's request with a JSON error, as over HTTP/1.1: the sender may not speak gRPC.
fn refuse_page(mut respond: SendResponse<Bytes>, refused: &Refused) {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::FORBIDDEN;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    // Ignore send errors: the client has disconnected.
    if let Ok(mut stream) = respond.send_response(response, false) {
        let _ = stream.send_data(origin::refusal(refused).encode().body, true);
    }
}

/// Refuses the newest calls while incomplete bodies exceed their limits.
fn bound_bodies<M>(incoming: &mut Vec<Incoming<M>>, client: &ClientConnection) {
    let mut bytes: usize = incoming.iter().map(|call| call.bytes().len()).sum();
    while !client.hold(bytes) {
        let Some(call) = incoming.pop() else { return };
        bytes -= call.bytes().len();
        refuse_counted(call.respond, call.counted, &too_many_incomplete());
    }
}

/// A call whose body is still arriving.
struct Incoming<M> {
    method: M,
    respond: SendResponse<Bytes>,
    body: Option<RecvStream>,
    received: BytesMut,
    first: Bytes,
    encoding: Encoding,
    deadline: Option<Time>,
    session: Option<HeaderValue>,
    sequencer: Option<HeaderValue>,
    token: Option<HeaderValue>,
    counted: CountedCall,
}

impl<M> Incoming<M> {
    /// Checks a call's headers. Responds to invalid calls at once, and returns `None` for them.
    fn new(
        client: &ClientConnection,
        request: &Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
        method: impl Fn(&str) -> Result<M, Refusal>,
    ) -> Option<Incoming<M>> {
        let is_grpc = request
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        let status = match (request.method(), is_grpc) {
            (&Method::POST, true) => None,
            (&Method::POST, false) => Some(StatusCode::UNSUPPORTED_MEDIA_TYPE),
            _ => Some(StatusCode::METHOD_NOT_ALLOWED),
        };
        if let Some(status) = status {
            let mut response = Response::new(());
            *response.status_mut() = status;
            let _ = respond.send_response(response, true);
            return None;
        }
        let method = match method(request.uri().path()) {
            Ok(method) => method,
            Err(refusal) => {
                refuse(respond, &refusal);
                return None;
            }
        };
        let deadline =
            request.headers().get("grpc-timeout").and_then(parse_timeout).map(|span| clock::now() + span);
        Some(Incoming {
            method,
            respond,
            body: None,
            received: BytesMut::new(),
            first: Bytes::new(),
            encoding: Encoding::of(request.headers()),
            deadline,
            session: request.headers().get(SESSION).cloned(),
            sequencer: request.headers().get(SEQUENCER).cloned(),
            token: TOKEN.iter().find_map(|name| request.headers().get(name)).cloned(),
            counted: client.count_call(request.uri().path()),
        })
    }

    fn with_body(mut self, body: RecvStream) -> Incoming<M> {
        self.body = Some(body);
        self
    }

    /// Begins the call with the result of [`Incoming::poll`], or refuses it.
    fn complete(
        self,
        client: &Arc<ClientConnection>,
        frame: Result<Bytes, Option<Refusal>>,
        body_max: usize,
    ) -> Option<Call<M>> {
        let Incoming { method, respond, encoding, deadline, session, sequencer, token, counted, .. } = self;
        match frame.and_then(|frame| Ok((client.begin()?, Payload::new(&frame, encoding, body_max)))) {
            Ok((request, payload)) => {
                let held = held_message(client, payload.bytes.len());
                let responder = Responder { respond, session: None, request, counted, held };
                Some(Call { method, payload, responder, deadline, session, sequencer, token })
            }
            Err(refusal) => {
                refuse_counted(respond, counted, &refusal?);
                None
            }
        }
    }

    /// Returns the frame when it has arrived. Returns a refusal if the body is invalid, and `Err(None)` if
    /// the client has disconnected. Adds the number of bytes that have arrived to `received`.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        body_max: usize,
        received: &mut usize,
    ) -> Poll<Result<Bytes, Option<Refusal>>> {
        loop {
            if let Some(refusal) = self.announced().and_then(|len| too_long(len, body_max)) {
                return Poll::Ready(Err(Some(refusal)));
            }
            // Do not wait for the end of the stream: a unary call is complete with its first message.
            if let Some(frame) = self.frame() {
                return Poll::Ready(frame.map_err(Some));
            }
            let Some(body) = &mut self.body else { return Poll::Ready(Err(None)) };
            match body.poll_data(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(data))) => {
                    let _ = body.flow_control().release_capacity(data.len());
                    *received += data.len();
                    if self.first.is_empty() && self.received.is_empty() {
                        self.first = data;
                    } else {
                        if self.received.is_empty() {
                            self.received.extend_from_slice(&self.first);
                            self.first = Bytes::new();
                        }
                        self.received.extend_from_slice(&data);
                    }
                }
                Poll::Ready(Some(Err(_))) => return Poll::Ready(Err(None)),
                Poll::Ready(None) => {
                    let refusal = Refusal::new(
                        Code::Internal,
                        "grpc: the request ended before its message was complete",
                    );
                    return Poll::Ready(Err(Some(refusal)));
                }
            }
        }
    }

    fn bytes(&self) -> &[u8] {
        if self.received.is_empty() { &self.first } else { &self.received }
    }

    fn announced(&self) -> Option<usize> {
        let prefix = self.bytes().get(..PREFIX_BYTES)?;
        Some(u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize)
    }

    fn frame(&mut self) -> Option<Result<Bytes, Refusal>> {
        let len = self.announced()?;
        if self.bytes().len() < PREFIX_BYTES + len {
            return None;
        }
        if self.bytes().len() > PREFIX_BYTES + len {
            return Some(Err(Refusal::new(
                Code::Internal,
                "grpc: the call has more than one message: send exactly one",
            )));
        }
        let all = if self.received.is_empty() { self.first.clone() } else { self.received.split().freeze() };
        Some(Ok(all))
    }
}

fn held_message(client: &Arc<ClientConnection>, bytes: usize) -> Option<(Held, usize)> {
    (bytes >= HELD_MESSAGE_BYTES_MIN).then(|| (Held::new(client), bytes))
}

fn is_compressed(frame: &[u8]) -> bool {
    frame.first().is_some_and(|flag| *flag != 0)
}

/// Returns the refusal of a message that exceeds the limit.
fn too_long(len: usize, max: usize) -> Option<Refusal> {
    let text = || format!("grpc: received message larger than max ({len} vs. {max})");
    (len > max).then(|| Refusal::exhausted(Limit::RequestSize, text()))
}

/// Parses `grpc-timeout`: up to eight digits and a unit.
fn parse_timeout(value: &HeaderValue) -> Option<Duration> {
    let text = value.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

/// Sends the response to a call.
pub(crate) struct Responder {
    respond: SendResponse<Bytes>,
    /// Session token to return with the response.
    session: Option<HeaderValue>,
    request: InProgress,
    counted: CountedCall,
    /// The count of a large request, and its size in bytes.
    held: Option<(Held, usize)>,
}

impl Responder {
    /// Adds a session token to the response.
    pub(crate) fn in_session(mut self, token: Option<String>) -> Responder {
        self.session = token.and_then(|token| token.try_into().ok());
        self
    }

    pub(crate) fn connection(&self) -> Arc<ClientConnection> {
        Arc::clone(self.request.connection())
    }

    /// Returns the call's message. A compressed one costs its client little, so it counts from now on.
    pub(crate) fn unpack(&mut self, payload: &Payload) -> Result<Bytes, Refusal> {
        let message = payload.unpack()?;
        if payload.encoding.is_some() {
            self.held = held_message(self.request.connection(), message.len());
            self.hold_request()?;
        }
        Ok(message)
    }

    /// Counts a large request as incomplete until its response, because it may stay in memory for long.
    pub(crate) fn hold_request(&mut self) -> Result<(), Refusal> {
        let has_room = self.held.as_mut().is_none_or(|(held, bytes)| held.set(*bytes));
        if has_room { Ok(()) } else { Err(too_many_incomplete()) }
    }

    /// Waits until the client cancels the call or disconnects.
    pub(crate) async fn abandoned(&mut self) {
        // Both a reset and an error of the connection end the call.
        let _ = poll_fn(|cx| self.respond.poll_reset(cx)).await;
    }

    /// Sends a response of the etcd service.
    pub(crate) fn respond(self, response: &synod_etcd::service::Response) {
        let frame = messages::encode(response);
        if response.is_change() {
            return self.send_result(frame);
        }
        // The member has reserved the room for a read.
        let frame = self.request.count_reserved(frame);
        self.send(frame);
    }

    /// Sends the result of a request that was carried out. If there are too many unread answers, the client
    /// is told that the outcome is unknown: a refusal would mean that nothing was done.
    fn send_result(self, frame: Bytes) {
        match self.request.count(frame) {
            Ok(frame) => self.send(frame),
            Err(_) => self.refuse(&Refusal::TIMEOUT.at(Limit::AnswerBuffer)),
        }
    }

    /// Sends a frame that is counted as unread.
    fn send(mut self, frame: Bytes) {
        self.counted.set_status(None);
        let Ok(mut stream) = self.respond.send_response(head(self.session), false) else { return };
        if frame.len() > ANSWER_AT_ONCE_BYTES {
            messages::send_large(stream, self.request, self.counted, frame);
        } else if stream.send_data(frame, false).is_ok() {
            finish(&mut stream);
        }
    }

    /// Responds with an error.
    pub(crate) fn refuse(self, refusal: &Refusal) {
        refuse_counted(self.respond, self.counted, refusal);
    }
}

/// Returns the headers of a response.
fn head(session: Option<HeaderValue>) -> Response<()> {
    let mut response = Response::new(());
    response.headers_mut().insert(CONTENT_TYPE, APPLICATION_GRPC);
    if let Some(token) = session {
        response.headers_mut().insert(SESSION, token);
    }
    response
}

fn refuse_counted(respond: SendResponse<Bytes>, mut counted: CountedCall, refusal: &Refusal) {
    counted.set_refusal(refusal);
    refuse(respond, refusal);
}

/// Responds with an error, in a response without a body.
fn refuse(mut respond: SendResponse<Bytes>, refusal: &Refusal) {
    let mut response = head(None);
    response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static("gzip"));
    add_error(response.headers_mut(), refusal);
    // Ignore send errors: the client has disconnected.
    let _ = respond.send_response(response, true);
}

/// Adds the status of a failed call to its headers or trailers.
fn add_error(headers: &mut HeaderMap, refusal: &Refusal) {
    headers.insert(GRPC_STATUS, HeaderValue::from(u16::from(refusal.code.number())));
    headers.insert(GRPC_MESSAGE, percent_encoded(refusal.text_and_reason().0));
    add_reason(headers, refusal);
}

/// Adds the explanation of a refusal, if it has one.
pub(crate) fn add_reason(headers: &mut HeaderMap, refusal: &Refusal) {
    let (_, reason) = refusal.text_and_reason();
    if !reason.is_empty() {
        headers.insert(REASON, percent_encoded(&reason));
    }
}

fn finish(stream: &mut SendStream<Bytes>) {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
    let _ = stream.send_trailers(trailers);
}

/// Percent-encodes text for `grpc-message`: all bytes except printable ASCII without `%`.
fn percent_encoded(text: &str) -> HeaderValue {
    const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b'%');
    let text = percent_encoding::utf8_percent_encode(text, ESCAPED).to_string();
    HeaderValue::from_str(&text).unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeouts_are_parsed() {
        let parsed = |text: &str| parse_timeout(&HeaderValue::from_str(text).expect("ASCII"));
        assert_eq!(parsed("4999900u"), Some(Duration::from_micros(4_999_900)));
        assert_eq!(parsed("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parsed("2H"), Some(Duration::from_secs(7200)));
        for text in ["", "S", "5", "5x", "-5S", "+5S", "123456789S", "5 S"] {
            assert_eq!(parsed(text), None, "{text:?}");
        }
    }

    #[test]
    fn messages_in_headers_are_printable_ascii() {
        assert_eq!(percent_encoded("100% käse\n"), "100%25 k%C3%A4se%0A");
    }
}
