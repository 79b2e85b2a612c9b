//! HTTP/1.1 server for clients: connections, bodies, and errors as JSON.

use super::half_close::HalfClose;
use super::limits::{ClientConnection, InProgress, too_many_incomplete};
use super::origin;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::stream;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::cell::Cell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use synod_etcd::{Limit, Refusal};
use synod_http::origin::Policy;
use synod_runtime::tls::Stream;
use synod_service::member::http::Encoded;
pub(crate) use synod_service::member::http::{ApiError, check_json};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// Size that is reserved for a body of unknown length, in bytes.
const UNKNOWN_BODY_BYTES: u64 = 1 << 20;
/// A request may have one header for this many bytes of its limit.
const BYTES_PER_HEADER: usize = 512;
/// Size of the pieces in which a response is sent, in bytes. Each piece shows that the client has read the
/// previous one. A smaller response is not counted as unread, because a connection has only one.
const PIECE_BYTES: usize = 64 << 10;

/// Limits of a client connection.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// Maximum size of a request's path, query and headers, in bytes. At least 8 KiB.
    pub header_bytes_max: usize,
    /// Maximum number of bytes that are read of a body.
    pub body_bytes_max: usize,
    /// Time after which the connection is closed if the client does not read its answers.
    pub answer_timeout: Duration,
    /// Time after which the connection is closed if the client sends no complete headers.
    pub idle_timeout: Duration,
}

/// Serves a client connection until it closes. `answer` receives the requests that `policy` allows. Its
/// second argument is the origin of the web page that sent the request, if any.
pub(crate) async fn serve(
    stream: Stream,
    client: &Arc<ClientConnection>,
    policy: &Policy,
    Bounds { header_bytes_max, body_bytes_max, answer_timeout, idle_timeout }: Bounds,
    answer: impl AsyncFn(Request<Incoming>, Option<HeaderValue>) -> Response<Content>,
) {
    let answer = &answer;
    let is_local =
        stream.socket().local_addr().map_or(true, |address| address.ip().to_canonical().is_loopback());
    let is_plain = matches!(stream, Stream::Plain(_));
    let respond = |request: Request<Incoming>| async move {
        let sender = if is_local {
            policy.check_local(&request)
        } else if is_plain {
            policy.check_plain(&request)
        } else {
            policy.check_origin(&request)
        };
        let bytes =
            request.body().size_hint().upper().unwrap_or(UNKNOWN_BODY_BYTES).min(body_bytes_max as u64);
        let has_room = client.hold(bytes as usize) || bytes == 0;
        let response = match (sender, client.begin()) {
            (Ok(_), Ok(_)) if !has_room => busy(client, &too_many_incomplete()),
            (Ok(page), Ok(in_progress)) => {
                let is_read = request.method().is_safe();
                let response = answer(request, page).await;
                client.hold(0);
                if let Some(LimitReached { option, message }) = response.extensions().get() {
                    client.note_limit(option, message);
                }
                return Ok::<_, Infallible>(counted(response, in_progress, is_read));
            }
            (Ok(_), Err(refusal)) => busy(client, &refusal),
            (Err(refused), _) => error(&origin::refusal(&refused)),
        };
        client.hold(0);
        Ok(response.map(|content| Counted { content, request: None }))
    };

    let is_responding = &Cell::new(false);
    let stream = HalfClose::new(stream, is_responding);
    let service = service_fn(|request| {
        is_responding.set(true);
        respond(request).inspect(|_| is_responding.set(false))
    });
    let serving = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(idle_timeout)
        .max_buf_size(header_bytes_max)
        .max_header_size(header_bytes_max)
        .max_headers(header_bytes_max / BYTES_PER_HEADER)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        // Errors are caused by the client, which was told if possible.
        result = serving => if result.is_err_and(|error| error.is_parse_too_large()) {
            client.note_limit(Limit::HttpHeaderSize.name(), "the path, query and headers are too large");
        },
        () = client.stalls(answer_timeout) => {}
    }
}

fn busy(client: &ClientConnection, refusal: &Refusal) -> Response<Content> {
    client.note(refusal);
    error(&ApiError::new(StatusCode::TOO_MANY_REQUESTS, "busy", refusal.to_string()))
}

/// Counts the body of a response as unread. If there are too many unread answers, replaces it by an error.
/// For anything but a read, the error says that the outcome is unknown.
fn counted(response: Response<Content>, request: InProgress, is_read: bool) -> Response<Counted> {
    let (mut head, mut content) = response.into_parts();
    if let Content::Whole(Some(bytes)) = &mut content
        && bytes.len() > PIECE_BYTES
    {
        *bytes = request.count(bytes.clone()).unwrap_or_else(|refusal| {
            request.connection().note(&refusal);
            let error = match is_read {
                true => ApiError::new(StatusCode::TOO_MANY_REQUESTS, "busy", refusal.to_string()),
                false => ApiError::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    "unknown-outcome",
                    "too many answers are waiting for slow clients, so this one was dropped: a change may or \
                     may not have taken effect. Read before you repeat it",
                ),
            };
            head.status = error.status;
            head.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            error.encode().body
        });
    }
    Response::from_parts(head, Counted { content, request: Some(request) })
}

/// Answers a request with an error, and closes the connection.
pub(crate) async fn refuse(stream: Stream, error: &ApiError) {
    let service = service_fn(|_: Request<Incoming>| async move { Ok::<_, Infallible>(self::error(error)) });
    let mut http = hyper::server::conn::http1::Builder::new();
    // Ignore the result: the client has disconnected.
    let _ = http.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
}

/// Reads a request's whole body, up to `bytes_max` bytes. All of it must arrive within `wait`.
pub(crate) async fn body(
    mut body: axum::body::Body,
    bytes_max: usize,
    wait: Duration,
) -> Result<Bytes, ApiError> {
    let mut bytes = BytesMut::new();
    let deadline = Instant::now() + wait;
    loop {
        let frame = timeout_at(deadline, poll_fn(|cx| Pin::new(&mut body).poll_frame(cx))).await;
        let frame = frame.map_err(|_| {
            ApiError::malformed("the request did not arrive in time").at(Limit::AnswerTimeout.name())
        })?;
        let Some(frame) = frame else { return Ok(bytes.freeze()) };
        let frame = frame.map_err(|_| ApiError::malformed("the request was incomplete"))?;
        if let Some(data) = frame.data_ref() {
            if bytes.len() + data.len() > bytes_max {
                return Err(ApiError::new(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "too-large",
                    format!("the body is too large: send at most {bytes_max} bytes"),
                )
                .at(Limit::RequestSize.name()));
            }
            bytes.extend_from_slice(data);
        }
    }
}

pub(crate) fn text(status: StatusCode, text: &str) -> Response<Content> {
    respond(status, "text/plain; charset=utf-8", format!("{text}\n"))
}

/// Converts a response of the member. Omits headers that are not valid in HTTP.
pub(crate) fn response(Encoded { status, headers, body }: Encoded) -> Response<Content> {
    let mut response = Response::new(Content::Whole(Some(body)));
    *response.status_mut() = status;
    let header = |(name, value)| HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
    response.headers_mut().extend(headers.into_iter().filter_map(header));
    response
}

/// Creates an error response, with the limit that [`serve`] counts.
pub(crate) fn error(error: &ApiError) -> Response<Content> {
    let mut response = response(error.encode());
    if let Some(option) = error.limit {
        response.extensions_mut().insert(LimitReached { option, message: error.message.clone() });
    }
    response
}

pub(crate) fn respond(status: StatusCode, kind: &'static str, text: String) -> Response<Content> {
    let mut response = Response::new(Content::Whole(Some(Bytes::from(text))));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Extension of a response that refuses a request at a limit. [`serve`] logs and counts it.
#[derive(Clone)]
pub(crate) struct LimitReached {
    /// Name of the option that sets the limit.
    pub option: &'static str,
    pub message: String,
}

/// Body of a response whose request is in progress until the body has been sent.
struct Counted {
    content: Content,
    request: Option<InProgress>,
}

impl Body for Counted {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Counted { content, request } = self.get_mut();
        if let (Content::Whole(Some(bytes)), Some(request)) = (&mut *content, request)
            && bytes.len() > PIECE_BYTES
        {
            request.unread().advance(PIECE_BYTES);
            return Poll::Ready(Some(Ok(Frame::data(bytes.split_to(PIECE_BYTES)))));
        }
        Pin::new(content).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        self.content.size_hint()
    }
}

/// Body of a response.
pub(crate) enum Content {
    Whole(Option<Bytes>),
    Stream(axum::body::Body),
}

impl Content {
    /// Creates a body that ends when the channel is closed.
    pub(crate) fn stream(mut pieces: mpsc::Receiver<Bytes>) -> Content {
        let pieces =
            stream::poll_fn(move |cx| pieces.poll_recv(cx).map(|piece| piece.map(Ok::<_, Infallible>)));
        Content::Stream(axum::body::Body::from_stream(pieces))
    }

    /// Converts a response of the router, whose body has lost its type.
    pub(crate) async fn from_router(response: axum::response::Response) -> Response<Content> {
        let (mut head, body) = response.into_parts();
        if body.size_hint().exact().is_none() {
            return Response::from_parts(head, Content::Stream(body));
        }
        // The body may still be replaced by an error.
        head.headers.remove(CONTENT_LENGTH);
        let bytes = axum::body::to_bytes(body, usize::MAX).await.ok();
        Response::from_parts(head, Content::Whole(bytes.filter(|bytes| !bytes.is_empty())))
    }
}

impl Body for Content {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Content::Whole(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Content::Stream(body) => Pin::new(body).poll_frame(cx).map(|frame| frame?.ok().map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Content::Whole(None))
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        match self {
            Content::Whole(bytes) => {
                hyper::body::SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64)
            }
            Content::Stream(_) => hyper::body::SizeHint::default(),
        }
    }
}

/// Factor of the maximum size of a JSON body, relative to the largest request. Base64 takes four bytes for
/// three.
const JSON_FACTOR: usize = 2;

/// Additional size that a JSON body may have, in bytes.
const JSON_OVERHEAD_BYTES: usize = 64 << 10;

/// Returns the maximum size of a request's body, in bytes.
pub(crate) fn body_bytes_max(config: &crate::config::Config) -> usize {
    usize::try_from(config.request_size_max)
        .unwrap_or(usize::MAX)
        .max(synod_etcd::BOUNDS_BYTES)
        .saturating_mul(JSON_FACTOR)
        .saturating_add(JSON_OVERHEAD_BYTES)
}
