//! The HTTP API of a member, on the client port.
//!
//! The OpenAPI document at `/openapi.json` ([`openapi`]) defines all paths, except those of etcd's JSON API
//! ([`gateway`]). Requests that it does not contain are refused early. Each area has its own file, with
//! `paths()` for the document and `answer` for the requests. [`access`] checks permissions.

mod access;
#[cfg(test)]
mod codes;
mod errors;
mod fault;
mod gateway;
mod health;
mod keys;
mod keyspaces;
mod leader;
mod level;
mod messages;
mod metrics;
mod observe;
mod openapi;
mod origin;
mod participants;
mod sagas;
mod transactions;

use crate::etcd::api::VERSION;
use crate::etcd::{Access, AskError, Audited, Client, Credentials, Member, Route, session as session_text};
use crate::transactions::Transactions;
use crate::transport::http1::{self, ApiError, Content, body, json_response, respond};
use crate::transport::{Caller, ClientConnection, policy};
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::convert::Infallible;
use std::rc::Rc;
use synod_replica::{ClientError, Readiness};
use synod_runtime::base::Config;
use synod_runtime::base::tls::Stream;

/// Maximum body size of a fault injection request, in bytes.
const FAULT_BYTES_MAX: usize = 64 << 10;
/// Factor of the maximum size of a JSON body, relative to the largest request. Base64 takes four bytes for
/// three.
const JSON_FACTOR: usize = 2;
/// Additional size that a JSON body may have, in bytes.
const JSON_OVERHEAD_BYTES: usize = 64 << 10;

/// Serves a client connection until it closes.
pub(crate) async fn serve(transactions: &Transactions, stream: Stream, client: &Rc<ClientConnection>) {
    let config = &transactions.member.config;
    let bounds = (body_bytes_max(config), config.answer_timeout);
    let caller = &Caller::new(&stream, client);
    http1::serve(stream, client, &policy(config), bounds, async |request, page| match page {
        None => answer(transactions, caller, request).await,
        Some(page) => answer_page(transactions, caller, request, page).await,
    })
    .await;
}

/// Returns the maximum size of a request's body, in bytes.
fn body_bytes_max(config: &Config) -> usize {
    usize::try_from(config.request_size_max)
        .unwrap_or(usize::MAX)
        .saturating_mul(JSON_FACTOR)
        .saturating_add(JSON_OVERHEAD_BYTES)
}

/// Responds to a client before the member has started, with the reason `waits`. A gRPC client sees a closed
/// connection, and tries another member.
pub(crate) async fn reject(stream: Stream, waits: String) {
    let service = service_fn(|request: Request<Incoming>| {
        let answer = match request.uri().path() {
            "/livez" => http1::text(StatusCode::OK, "ok"),
            _ => ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "not-started", waits.clone()).response(),
        };
        async { Ok::<_, Infallible>(answer) }
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    let _ = http.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
}

/// Responds to a web page from an allowed origin.
async fn answer_page(
    transactions: &Transactions,
    caller: &Caller,
    request: Request<Incoming>,
    page: HeaderValue,
) -> Response<Content> {
    if origin::is_preflight(&request) {
        return origin::preflight(&request, page);
    }
    let mut response = answer(transactions, caller, request).await;
    origin::allow(response.headers_mut(), page);
    response
}

async fn answer(
    transactions: &Transactions,
    caller: &Caller,
    request: Request<Incoming>,
) -> Response<Content> {
    if gateway::routes::has(request.uri().path()) {
        return gateway::answer(&transactions.member, caller, request).await;
    }
    let call = match taken_apart(&transactions.member, caller, request).await {
        Ok(call) => call,
        Err(error) => return error.response(),
    };
    // Cancelling and resuming a saga are an operator's decisions too.
    let is_admin = call.route.access == Access::Admin || call.route.name.starts_with("POST /v1/sagas/");
    // The query may contain anything, also a secret that was sent by mistake.
    let path = call.target.split('?').next().unwrap_or_default();
    let audited = Audited::begin(&call.client, call.route.name, is_admin, path.to_owned());
    let answer = permitted(transactions, &call).await;
    match &answer {
        Ok(response) if response.status().is_success() => audited.end(None),
        Ok(response) => audited.end(Some(&response.status().to_string())),
        Err(error) if access::is_refusal(error) => audited.refuse(error.message()),
        Err(error) if error.outcome().0.is_redirection() => audited.redirect(),
        Err(error) => audited.end(Some(error.message())),
    }
    answer.unwrap_or_else(|error| error.response())
}

/// Executes a request if its user may make it.
async fn permitted(transactions: &Transactions, call: &Call) -> Result<Response<Content>, ApiError> {
    access::admit(call).await?;
    let answer = routed(transactions, call).await;
    if call.method == Method::GET {
        access::permit_route(call).await?;
    }
    answer
}

/// A parsed API request.
struct Call {
    client: Client,
    route: Route,
    method: Method,
    /// Path and query as received.
    target: String,
    /// Path segments, decoded, without the leading `v1`. Only keys can contain bytes that are not UTF-8; use
    /// `segments` for them.
    path: Vec<String>,
    /// Path segments as bytes.
    segments: Vec<Bytes>,
    /// Query parameters, decoded.
    query: Vec<(String, Bytes)>,
    headers: HeaderMap,
    body: Bytes,
}

impl Call {
    /// Returns a query parameter as text.
    fn query(&self, name: &str) -> Option<&str> {
        let (_, value) = self.query.iter().find(|(key, _)| key == name)?;
        std::str::from_utf8(value).ok()
    }

    /// Returns a query parameter as bytes.
    fn query_bytes(&self, name: &str) -> Option<Bytes> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone())
    }

    /// Returns a header as text.
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Parses the body as JSON. An error message shows the expected `form`.
    fn json<T: DeserializeOwned>(&self, form: &str) -> Result<T, ApiError> {
        serde_json::from_slice(&self.body)
            .map_err(|error| ApiError::malformed(format!("the body is invalid ({error}): send {form}")))
    }
}

/// Parses a request, and checks it against the OpenAPI document.
async fn taken_apart(
    member: &Rc<Member>,
    caller: &Caller,
    request: Request<Incoming>,
) -> Result<Call, ApiError> {
    let (parts, incoming) = request.into_parts();
    let path = parts.uri.path().trim_start_matches('/');
    let mut segments = path.split('/').map(|part| decoded(part, false)).collect::<Result<Vec<_>, _>>()?;
    let pairs = parts.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let query = pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = String::from_utf8_lossy(&decoded(name, true)?).into_owned();
        Ok::<_, ApiError>((name, decoded(value, true)?))
    });
    let query = query.collect::<Result<Vec<_>, _>>()?;
    let route = openapi::check(&parts.method, &segments, &query)?;
    let bytes_max = match path {
        "fault" => FAULT_BYTES_MAX,
        _ => body_bytes_max(&member.config),
    };
    let target = parts.uri.path_and_query().map_or_else(String::new, ToString::to_string);
    if segments.first().is_some_and(|first| first == "v1") {
        // The API depends on the replicated state, which a damaged member no longer receives.
        if member.readiness() == Readiness::Abstaining {
            return Err(AskError::Replica(ClientError::Damaged).into());
        }
        segments.remove(0);
    }
    let path = segments.iter().map(|part| String::from_utf8_lossy(part).into_owned()).collect();
    let body = body(incoming, bytes_max, member.config.answer_timeout).await?;
    let credentials = Credentials::new(caller, parts.headers.get(AUTHORIZATION));
    let client = Client { member: Rc::clone(member), credentials };
    Ok(Call {
        client,
        route,
        method: parts.method,
        target,
        path,
        segments,
        query,
        headers: parts.headers,
        body,
    })
}

/// Dispatches a request to its handler.
async fn routed(transactions: &Transactions, call: &Call) -> Result<Response<Content>, ApiError> {
    let member = &transactions.member;
    let path: Vec<&str> = call.path.iter().map(String::as_str).collect();
    let grows = matches!(
        (&call.method, path.as_slice()),
        (&Method::PUT, ["keyspaces" | "participants", ..])
            | (&Method::POST, ["keyspaces", _, "batch"] | ["transactions"] | ["sagas"])
    );
    if grows && crate::etcd::disk_alarm::is_out_of_space(member) {
        return Err(AskError::Replica(ClientError::DiskFull).into());
    }
    Ok(match path.as_slice() {
        ["keyspaces", _, "keys" | "batch", ..] => keys::answer(transactions, call).await?,
        ["keyspaces", ..] => keyspaces::answer(member, call).await?,
        ["participant", ..] => messages::answer(transactions, call).await?,
        ["participants", ..] => participants::answer(transactions, call).await?,
        ["transactions", ..] => transactions::answer(transactions, call).await?,
        ["sagas", ..] => sagas::answer(transactions, call).await?,
        ["openapi.json"] => respond(StatusCode::OK, "application/json", openapi::text().to_owned()),
        ["health"] => health::health(member, call),
        ["livez"] => health::livez(call),
        ["readyz"] => health::readyz(member, call),
        ["version"] => json_response(
            StatusCode::OK,
            &json!({"etcdserver": VERSION, "etcdcluster": "3.4.0", "synod": env!("CARGO_PKG_VERSION")}),
        ),
        ["status"] => json_response(StatusCode::OK, &observe::status(member)),
        ["metrics"] => respond(StatusCode::OK, "text/plain; version=0.0.4", metrics::text(member)),
        ["events"] => observe::events(call),
        ["fault"] => fault::fault(member, &call.body),
        _ => return Err(no_such_path(call)),
    })
}

fn no_such_path(call: &Call) -> ApiError {
    openapi::no_such_path(&call.method, &call.target)
}

/// Decodes percent-encoded text. In a query, a plus sign is a space.
fn decoded(part: &str, is_query: bool) -> Result<Bytes, ApiError> {
    let wrong = || {
        let part: String = part.chars().take(200).collect();
        ApiError::malformed(format!(
            "`{part}` is not percent-encoded: write each special byte as % and two hexadecimal digits"
        ))
    };
    let mut bytes = Vec::with_capacity(part.len());
    let mut rest = part.bytes();
    while let Some(byte) = rest.next() {
        match byte {
            b'%' => {
                let mut digit =
                    || rest.next().and_then(|byte| char::from(byte).to_digit(16)).ok_or_else(wrong);
                bytes.push((digit()? * 16 + digit()?) as u8);
            }
            b'+' if is_query => bytes.push(b' '),
            _ => bytes.push(byte),
        }
    }
    Ok(bytes.into())
}
