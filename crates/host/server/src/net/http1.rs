//! HTTP/1.1 server for clients: connections, bodies, and errors as JSON.

use super::connections::{ClientConnection, InProgress};
use super::half_close::HalfClose;
use super::memory::{Account, CALL_BYTES, PIECE_BYTES};
use super::origin;
use bytes::Bytes;
use futures_util::{FutureExt, TryStream, TryStreamExt, stream};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use send_wrapper::SendWrapper;
use std::cell::Cell;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use synod_console::origin::Policy;
use synod_runtime::tls::Stream;
use synod_service::member::Limit;
use synod_service::member::http::Encoded;
pub(crate) use synod_service::member::http::{ApiError, check_json};
use synod_service::member::sharing::Resource;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Time after which a repeated read gives up its reservation. It may be a blocking query.
const REREAD_TIME_MAX: Duration = Duration::from_secs(1);
/// A request may have one header for this many bytes of its limit.
const BYTES_PER_HEADER: usize = 512;

/// Limits of a client connection.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// Maximum size of a request's path, query and headers, in bytes. At least 8 KiB.
    pub header_bytes_max: usize,
    /// Time after which the connection is closed if the client does not read its answers.
    pub response_timeout: Duration,
    /// Time after which the connection is closed if the client sends no complete headers.
    pub idle_timeout: Duration,
    /// True for `synod agent`, whose refusals must not recommend the options of a member.
    pub is_agent: bool,
}

/// Serves a client connection until it closes. `answer` receives the requests that `policy` allows. Its
/// second argument is the origin of the web page that sent the request, if any.
pub(crate) async fn serve(
    stream: Stream,
    client: &Arc<ClientConnection>,
    policy: &Policy,
    Bounds { header_bytes_max, response_timeout, idle_timeout, is_agent }: Bounds,
    answer: impl AsyncFn(Request<axum::body::Body>, Option<HeaderValue>) -> Response<Content>,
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
        let in_progress = client.begin(client.memory.charge(Resource::Backlog, CALL_BYTES));
        let response = match sender {
            Ok(page) => {
                let (head, body) = request.into_parts();
                let read = head.method.is_safe().then(|| head.clone());
                let response =
                    answer(Request::from_parts(head, axum::body::Body::new(body)), page.clone()).await;
                let reread =
                    read.map(|head| move || answer(Request::from_parts(head, Default::default()), page));
                within_memory(client, response, reread).await
            }
            Err(refused) if is_agent => text(StatusCode::FORBIDDEN, &refused.to_string()),
            Err(refused) => error(&origin::refusal(&refused)),
        };
        note_limit(client, &response);
        Ok::<_, Infallible>(response.map(|content| Counted { content, request: in_progress }))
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
        () = client.stalls(response_timeout) => {}
    }
}

/// Counts and logs a response that refuses a request at a limit.
pub(crate) fn note_limit(client: &ClientConnection, response: &Response<Content>) {
    if let Some(LimitReached { option, message }) = response.extensions().get() {
        client.note_limit(option, message);
    }
}

/// Counts a large response as unread. If the client has no memory for that, a read is dropped, and `reread`
/// repeats it later. The response to a change cannot wait.
pub(crate) async fn within_memory<F: Future<Output = Response<Content>>>(
    client: &ClientConnection,
    mut response: Response<Content>,
    reread: Option<impl FnOnce() -> F>,
) -> Response<Content> {
    let bytes = response.body().size_hint().lower() as usize;
    match reread {
        // A connection has only one response, so small ones need not count.
        _ if bytes <= PIECE_BYTES => return response,
        Some(reread) if !client.memory.has_room(Resource::Responses, bytes) => {
            drop(response);
            let reserved = client.memory.reserve(Resource::Responses, bytes).await;
            let mut repeated = Box::pin(reread());
            let early = timeout(REREAD_TIME_MAX, &mut repeated).await;
            drop(reserved);
            response = match early {
                Ok(response) => response,
                Err(_) => repeated.await,
            };
        }
        None if client.memory.is_exhausted(Resource::Responses, bytes) => {
            let why = "this client has too many unread responses, so this one was dropped";
            return error(&ApiError::unknown_outcome(why).at(Limit::Memory.name()));
        }
        _ => {}
    }

    if let Content::Whole(body) = response.body_mut() {
        *body = body.take().map(|body| client.memory.unread(Resource::Responses, body));
    }
    response
}

/// Answers a request with an error, and closes the connection.
pub(crate) async fn refuse(stream: Stream, error: &ApiError) {
    let service = service_fn(|_: Request<Incoming>| async move { Ok::<_, Infallible>(self::error(error)) });
    let mut http = hyper::server::conn::http1::Builder::new();
    // Ignore the result: the client has disconnected.
    let _ = http.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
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
    request: InProgress,
}

impl Body for Counted {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Counted { content, request } = self.get_mut();
        if let Content::Whole(Some(bytes)) = content
            && bytes.len() > PIECE_BYTES
        {
            request.account().advance(PIECE_BYTES);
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

    /// Creates a body whose parts count as unread until they are sent. An error closes the connection, so
    /// that the client notices the missing end.
    pub(crate) fn counted_stream(
        parts: impl TryStream<Ok = Bytes, Error: Into<axum::BoxError>> + 'static,
        memory: &Account,
    ) -> Content {
        let memory = memory.clone();
        let pieces = parts.map_err(Into::into).map_ok(move |part| {
            let unread =
                |piece| Ok::<_, axum::BoxError>(memory.unread(Resource::Responses, part.slice_ref(piece)));
            stream::iter(Vec::from_iter(part.chunks(PIECE_BYTES).map(unread)))
        });
        // The body never leaves this thread, but `axum` requires `Send`.
        Content::Stream(axum::body::Body::from_stream(SendWrapper::new(pieces.try_flatten())))
    }

    /// Converts a response of the router, whose body has lost its type.
    pub(crate) async fn from_router(response: axum::response::Response) -> Response<Content> {
        let (head, body) = response.into_parts();
        if body.size_hint().exact().is_none() {
            return Response::from_parts(head, Content::Stream(body));
        }
        let bytes = axum::body::to_bytes(body, usize::MAX).await.ok();
        Response::from_parts(head, Content::Whole(bytes.filter(|bytes| !bytes.is_empty())))
    }
}

impl Body for Content {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match self.get_mut() {
            Content::Whole(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Content::Stream(body) => Pin::new(body).poll_frame(cx),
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
