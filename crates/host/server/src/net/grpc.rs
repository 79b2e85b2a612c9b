//! gRPC server over HTTP/2, built on `h2`: unary calls, and calls with several messages.
//!
//! One task drives each connection. It accepts calls, collects their bodies and sends queued responses, with
//! as few writes as possible. Unary calls get no task of their own. Streamed calls are passed on when their
//! headers have arrived.

mod body;
mod compression;
mod messages;
mod pacing;
mod requests;
mod window;

pub(crate) use compression::{Payload, decompress};
pub(crate) use messages::{Disconnected, Messages};
pub(crate) use requests::{Requests, StreamedCall};

use super::authority::Corrected;
use super::call_counts::CountedCall;
use super::connections::{ClientConnection, InProgress};
use super::conversion::JSON_COPIES;
use super::memory::{CALL_BYTES, Charge, PIECE_BYTES, out_of_memory};
use super::origin;
use body::{Body, Next};
use bytes::Bytes;
use compression::Encoding;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use pacing::{Pace, Paced};
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use synod_console::origin::{Policy, Refused};
use synod_etcd::{Code, Refusal};
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_service::member::Limit;
use synod_service::member::sharing::Resource;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, timeout};
use window::Window;

/// The window of a connection is never reached, so that calls that wait for memory do not block the others.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Multiple of the limit up to which headers are read. `h2` itself refuses larger ones, without a reason.
pub(crate) const HEADER_READ_FACTOR: usize = 2;
/// Size that HTTP/2 counts for a header besides its name and value, in bytes.
const HEADER_OVERHEAD_BYTES: usize = 32;
/// Allowance for encoding overhead, in bytes: a message that exceeds the request limit by more is not read.
/// As in etcd.
const OVERHEAD_BYTES: usize = 512 << 10;
/// Maximum number of calls that are cancelled before they are accepted. More close the connection, but do not
/// fit into the bytes that one poll reads.
const RESETS_PER_POLL_MAX: usize = 8_192;
/// Size below which a response needs no room, in bytes. It takes the place of its request.
const SMALL_RESPONSE_BYTES: usize = 256;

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
    /// Maximum number of open streams.
    pub(crate) streams_max: u32,
    /// Maximum size of a request message, in bytes.
    pub(crate) message_bytes_max: usize,
    /// Maximum size of a call's headers, in bytes.
    pub(crate) header_bytes_max: usize,
    /// Time after which the connection is closed if the client does not read its answers.
    pub(crate) response_timeout: Duration,
    /// True for a call of the JSON API, whose request has already waited for memory.
    pub(crate) is_gateway: bool,
}

impl Bounds {
    /// Returns the number of additional copies that are made of a response.
    fn copies(self) -> usize {
        if self.is_gateway { JSON_COPIES } else { 0 }
    }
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
    /// A large request is arriving before any login. With a valid token, it may use the memory of its user.
    Token(M, HeaderValue),
}

/// Serves a client connection until it closes. `method` maps a path to a method, `is_streamed` describes it,
/// and `take` receives the calls. Once `is_stopping` returns true, shuts the connection down gracefully.
pub(crate) async fn serve<M: Copy>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: &Arc<ClientConnection>,
    policy: &Policy,
    bounds: Bounds,
    is_stopping: impl Fn() -> bool,
    (method, is_streamed): (impl Fn(&str) -> Result<M, Refusal>, impl Fn(&M) -> bool),
    mut take: impl FnMut(Accepted<M>),
) {
    let _tab = client.memory.open_tab();
    let pace = &Pace::new();
    let stream = Paced { stream: Corrected::new(stream), pace };
    let handshake = builder(bounds.streams_max, bounds.header_bytes_max).handshake::<_, Bytes>(stream);
    let Ok(Ok(mut connection)) = timeout(client.handshake_timeout(), handshake).await else {
        return;
    };
    let mut incoming: Vec<Incoming<M>> = Vec::new();
    let mut said_goodbye = false;
    let mut has_shown_token = false;
    let mut window = Window::default();
    let mut alarm = Alarm::default();

    // Returns true if the connection is still open, but other tasks should run.
    let mut poll = |cx: &mut Context<'_>| {
        client.memory.begin_poll(cx);
        if is_stopping() && !mem::replace(&mut said_goodbye, true) {
            connection.graceful_shutdown();
        }

        pace.begin_poll(client);
        let mut calls = 0;
        while let Poll::Ready(accepted) = connection.poll_accept(cx) {
            let Some(Ok((request, respond))) = accepted else { return Poll::Ready(false) };
            calls += 1;
            // The Host header is not checked: gRPC clients may send any host. Browsers get HTTP/1.1, with and
            // without TLS.
            if let Err(refused) = policy.check_origin(&request) {
                refuse_page(respond, &refused);
            } else if let Some(call) = Incoming::new(client, request, respond, bounds, &method) {
                if is_streamed(&call.method) && window.has_streams(bounds.streams_max as usize) {
                    refuse_counted(call.respond, call.counted, &too_many_streams(bounds.streams_max));
                } else if is_streamed(&call.method) {
                    if let Some(call) = StreamedCall::accept(client, call) {
                        window.follow(&call.requests.body);
                        take(Accepted::Streamed(call));
                    }
                } else if !bounds.is_gateway && client.memory.is_exhausted(Resource::Backlog, 0) {
                    refuse_counted(call.respond, call.counted, &out_of_memory("requests"));
                } else {
                    incoming.push(call);
                }
            }
        }

        let mut wake_at = None;
        for mut call in mem::take(&mut incoming) {
            match call.poll(cx) {
                Ok(Next::Frame(frame, reserved)) => {
                    take(Accepted::Unary(call.complete(client, &frame, reserved)))
                }
                Ok(Next::Wait(until)) => {
                    if let Some(token) = &call.token
                        && call.body.is_large()
                        && client.memory.is_stranger()
                        && !mem::replace(&mut has_shown_token, true)
                    {
                        take(Accepted::Token(call.method, token.clone()));
                    }
                    wake_at = earliest([wake_at, until, call.deadline]);
                    incoming.push(call);
                }
                Err(Some(refusal)) => refuse_counted(call.respond, call.counted, &refusal),
                Ok(Next::End) | Err(None) => {}
            }
        }

        client.memory.end_poll();
        if let Some(bytes) = window.wanted(client, incoming.is_empty())
            && connection.set_initial_window_size(bytes).is_ok()
        {
            window.set(bytes);
            cx.waker().wake_by_ref();
        }

        let closes_at = client.waits_since().map(|since| since + bounds.response_timeout);
        if closes_at.is_some_and(|time| time <= clock::now()) {
            client.note_stall();
            return Poll::Ready(false);
        }
        alarm.set(cx, earliest([wake_at, closes_at, pace.end_poll(client, calls)]));
        if pace.must_yield() { Poll::Ready(true) } else { Poll::Pending }
    };
    while poll_fn(&mut poll).await {
        yield_now().await;
    }
}

fn too_many_streams(max: u32) -> Refusal {
    let text =
        format!("this connection has client-streams-max ({max}) streams: use another one, or raise it");
    Limit::Streams.refusal(Code::ResourceExhausted, text)
}

fn earliest(times: [Option<Time>; 3]) -> Option<Time> {
    times.into_iter().flatten().min()
}

fn builder(streams_max: u32, header_bytes_max: usize) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(window::WIDE_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size((HEADER_READ_FACTOR * header_bytes_max) as u32)
        .max_pending_accept_reset_streams(RESETS_PER_POLL_MAX)
        // A client holds further calls back without a word. So one can always pass the streams, if only to be
        // refused.
        .max_concurrent_streams(streams_max + 1);
    builder
}

/// Returns the size of the headers in bytes, unless they are too large.
fn check_headers(client: &ClientConnection, headers: &HeaderMap, bytes_max: usize) -> Result<usize, Refusal> {
    let sizes = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES);
    let bytes = sizes.sum();
    if bytes <= bytes_max {
        return Ok(bytes);
    }
    let text = format!("the headers exceed header-size-max ({bytes_max} bytes): send fewer");
    let refusal = Limit::HeaderSize.refusal(Code::InvalidArgument, text);
    client.note(&refusal);
    Err(refusal)
}

/// A timer that exists only while it is needed.
#[derive(Default)]
struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    /// Wakes the task at a time, if there is one.
    fn set(&mut self, cx: &mut Context<'_>, time: Option<Time>) {
        let Some(left) = time.map(|time| time.since(clock::now())) else {
            self.0 = None;
            return;
        };
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep(left)));
        timer.as_mut().reset(Instant::now() + left);
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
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

/// A call whose body is still arriving.
struct Incoming<M> {
    method: M,
    respond: SendResponse<Bytes>,
    body: Body,
    needs_leader: bool,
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
        client: &Arc<ClientConnection>,
        request: Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
        bounds: Bounds,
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
        let checked = check_headers(client, request.headers(), bounds.header_bytes_max);
        let (header_bytes, method) =
            match checked.and_then(|bytes| Ok((bytes, method(request.uri().path())?))) {
                Ok(valid) => valid,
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
            needs_leader: request.headers().get(NEEDS_LEADER).is_some_and(|is| is == "true"),
            encoding: Encoding::of(request.headers()),
            deadline,
            session: request.headers().get(SESSION).cloned(),
            sequencer: request.headers().get(SEQUENCER).cloned(),
            token: TOKEN.iter().find_map(|name| request.headers().get(name)).cloned(),
            counted: client.count_call(request.uri().path()),
            body: Body::new(request.into_body(), bounds, client, CALL_BYTES + header_bytes),
        })
    }

    /// Continues to receive a unary call, which is complete with its first message. The error is `None` if
    /// the client has cancelled it.
    fn poll(&mut self, cx: &mut Context<'_>) -> Result<Next, Option<Refusal>> {
        self.body.receive(cx)?;
        match self.body.next(true)? {
            Next::Frame(..) if !self.body.data().is_empty() => Err(Some(Refusal::new(
                Code::Internal,
                "grpc: the call has more than one message: send exactly one",
            ))),
            Next::Wait(_) if self.deadline.is_some_and(|it| it <= clock::now()) => {
                Err(Some(Refusal::DEADLINE_EXCEEDED))
            }
            next @ Next::Wait(_) => Ok(self.body.check_backlog().map(|()| next)?),
            next => Ok(next),
        }
    }

    fn complete(self, client: &Arc<ClientConnection>, frame: &Bytes, reserved: Option<Charge>) -> Call<M> {
        let Incoming {
            method, respond, body, encoding, deadline, session, sequencer, token, counted, ..
        } = self;
        let payload = Payload::new(frame, encoding, body.message_bytes_max());
        let copies = body.bounds.copies();
        let mut request = client.begin(body.close());
        request.reserved = reserved;
        let responder = Responder { respond, session: None, request, copies, counted };
        Call { method, payload, responder, deadline, session, sequencer, token }
    }
}

fn is_compressed(frame: &[u8]) -> bool {
    frame.first().is_some_and(|flag| *flag != 0)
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
    /// Number of additional copies that the JSON API will make of the response.
    copies: usize,
    counted: CountedCall,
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

    /// Decompresses the call's message after `admission`, unless the call is abandoned first.
    pub(crate) async fn unpack(
        &mut self,
        payload: &Payload,
        admission: impl Future<Output = Result<(), Refusal>>,
    ) -> Result<Bytes, Refusal> {
        let client = self.connection();
        tokio::select! {
            biased;
            _ = poll_fn(|cx| self.respond.poll_reset(cx)) => Err(Refusal::CANCELLED),
            message = payload.unpack(&client, &mut self.request.reserved, admission) => message,
        }
    }

    /// Waits until the client cancels the call or disconnects.
    pub(crate) async fn abandoned(&mut self) {
        // Both a reset and an error of the connection end the call.
        let _ = poll_fn(|cx| self.respond.poll_reset(cx)).await;
    }

    /// True if the client has the memory for a response of this size, in bytes.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        let resource = resource_of(bytes);
        resource == Resource::Backlog || self.request.account().has_room(resource, (1 + self.copies) * bytes)
    }

    /// Sends a response of the etcd service.
    pub(crate) fn respond(mut self, response: &synod_etcd::service::Response) {
        let bytes = response.message_len();
        let account = self.request.account();
        let resource = resource_of(bytes);
        // A read has waited for room. A change was made, and a refusal would claim the opposite.
        if resource == Resource::Responses && response.is_change() && account.is_exhausted(resource, bytes) {
            return self.refuse(&Refusal::TIMEOUT.at_option(Limit::Memory.name()));
        }
        let frame = account.unread(resource, messages::encode(response));
        self.request.reserved = Some(account.charge(resource, self.copies * bytes));
        self.send(frame);
    }

    /// Sends a frame that is counted as unread.
    fn send(mut self, frame: Bytes) {
        self.counted.set_status(None);
        let Ok(mut stream) = self.respond.send_response(head(self.session), false) else { return };
        if frame.len() > PIECE_BYTES {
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

/// Returns the memory that counts a response. A small one, such as a renewal, must not wait for large ones.
fn resource_of(bytes: usize) -> Resource {
    if bytes < SMALL_RESPONSE_BYTES { Resource::Backlog } else { Resource::Responses }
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
