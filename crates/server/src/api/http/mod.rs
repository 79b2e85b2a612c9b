//! The HTTP API of a member, on the client port.
//!
//! [`routes`] maps each path to its handler. The OpenAPI document at `/openapi.json` ([`openapi`]) defines
//! all paths, except those of etcd's JSON API ([`gateway`]). Requests that it does not contain are refused
//! early. Each area has its own file, with its handlers and with `paths()` for the document. [`access`]
//! checks permissions.

mod access;
mod cluster;
#[cfg(test)]
mod codes;
mod elections;
mod errors;
mod fault;
mod groups;
mod health;
mod history;
mod idempotency;
mod integrity;
mod keys;
mod keyspaces;
mod leader;
mod level;
mod locks;
mod messages;
mod metrics;
mod observe;
mod openapi;
mod origin;
mod participants;
mod relay;
mod routes;
mod sagas;
mod space;
mod store;
mod transactions;
mod zookeeper;

use crate::config::Config;
use crate::host::{Access, Audited, Client, Credentials, Identity, Member, Route, session as session_text};
use crate::net::http1::body_bytes_max;
use crate::net::http1::{self, ApiError, Content, body};
use crate::net::{Caller, policy};
use crate::participants::check_numbers;
use crate::transactions::Transactions;
use axum::body::Body;
use bytes::Bytes;
use http::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use send_wrapper::SendWrapper;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;
use synod_runtime::task::spawn_local;
use synod_runtime::tls::Stream;

/// Time within which the headers of the next request must arrive.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for Consul's clients. They send heartbeats on idle connections, and do not repeat a lost one.
const CONSUL_IDLE_TIMEOUT: Duration = Duration::from_secs(900);

/// Result of a handler.
type Answer = Result<Response<Content>, ApiError>;

/// The client connection of a request. Handlers never leave the member's thread, but `axum` needs `Send`.
type Connection = SendWrapper<Rc<(Transactions, Caller)>>;

/// The users of a port.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Clients,
    /// They get only metrics and health checks, because the port may lack the protection of the others.
    Monitoring,
    /// They get only Consul's API.
    Consul,
}

/// Starts the background tasks of this API.
pub(crate) fn start(transactions: &Transactions) {
    spawn_local(history::record(Rc::clone(&transactions.member)));
    spawn_local(relay::serve(transactions.clone()));
}

/// Serves a client connection until it closes.
pub(crate) async fn serve(transactions: &Transactions, stream: Stream, caller: Caller, audience: Audience) {
    let config = &transactions.member.config;
    // Strangers may reach a port for monitoring. Their bodies must not use up the buffer of the clients.
    let reads_bodies = audience != Audience::Monitoring;
    let bounds = http1::Bounds {
        header_bytes_max: crate::config::HTTP_HEADER_BYTES_MAX,
        body_bytes_max: if reads_bodies { body_bytes_max(config) } else { 0 },
        answer_timeout: config.answer_timeout,
        idle_timeout: if audience == Audience::Consul { CONSUL_IDLE_TIMEOUT } else { IDLE_TIMEOUT },
    };
    let connection = Connection::new(Rc::new((transactions.clone(), caller)));
    let client = &connection.1.connection;
    http1::serve(stream, client, &policy(config), bounds, async |mut request, page| {
        let area = request.uri().path().split('/').nth(1);
        if audience == Audience::Monitoring
            && !matches!(area, Some("metrics" | "health" | "livez" | "readyz"))
        {
            let why = "this port serves only /metrics, /health, /livez and /readyz: use the port for clients";
            return http1::text(StatusCode::NOT_FOUND, why);
        }
        if audience == Audience::Monitoring {
            request.headers_mut().remove(relay::HEADER);
        }
        if let Some(page) = page.clone().filter(|_| origin::is_preflight(&request)) {
            return origin::preflight(&request, page);
        }
        request.extensions_mut().insert(connection.clone());
        let is_from_script = request.headers().contains_key("x-requested-with");
        let request = request.map(|body| if reads_bodies { Body::new(body) } else { Body::empty() });
        // The console reads Consul's data on its own port.
        let is_mounted = request.method() == Method::GET && request.uri().path().starts_with("/consul/v1/");
        let mut response = if is_mounted || audience == Audience::Consul {
            let mount = if is_mounted { "/consul" } else { "" };
            crate::api::consul::answer(
                &crate::host::handle(&transactions.member),
                &connection.1,
                mount,
                request,
            )
            .await
        } else {
            routes::dispatch(request).await
        };
        // Responses contain hostile keys and values, and have the origin of the console.
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        // For the scheme `Basic`, a browser would show a login dialog of its own.
        if is_from_script && let Some(challenge) = response.headers_mut().get_mut(WWW_AUTHENTICATE) {
            *challenge = HeaderValue::from_static("Bearer");
        }
        if let Some(page) = page {
            origin::allow(response.headers_mut(), page);
        }
        response
    })
    .await;
}

/// Responds to a client before the member has started, with the reason `waits`. A gRPC client sees a closed
/// connection, and tries another member.
pub(crate) async fn reject(stream: Stream, waits: String) {
    let service = service_fn(|request: Request<Incoming>| {
        let answer = match request.uri().path() {
            path if path.split('/').nth(1) == Some("livez") => http1::text(StatusCode::OK, "ok"),
            _ => ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "not-started", waits.clone()).response(),
        };
        async { Ok::<_, Infallible>(answer) }
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    let _ = http.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
}

/// Parses a request to the route `path`, checks its permission, runs its handler and audits the result.
async fn handle(
    connection: &Connection,
    path: &'static str,
    request: Request<Body>,
    handler: impl AsyncFn(&Call) -> Answer,
) -> Response<Content> {
    let call = match parse(connection, path, request).await {
        Ok(call) => call,
        Err(error) => return error.response(),
    };
    // Interventions in a saga and reported results decide about money too.
    let is_admin = call.route.access == Access::Admin
        || call.route.name.starts_with("POST /v1/sagas/")
        || call.route.name == "POST /v1/saga-results";
    // The query may contain anything, also a secret that was sent by mistake.
    let path = call.target.split('?').next().unwrap_or_default();
    let audited = Audited::begin(&call.client, call.route.name, is_admin, path.to_owned());
    let answer =
        integrity::guard(&call, leader::await_election(&call, async || permitted(&call, &handler).await))
            .await;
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
async fn permitted(call: &Call, handler: &impl AsyncFn(&Call) -> Answer) -> Answer {
    groups::require_added(call)?;
    if groups::is_foreign(call).await? {
        return groups::redirect(call);
    }
    if let Some(answer) = relay::maybe_pass_on(call).await {
        return answer;
    }
    access::admit(call).await?;
    locks::require_guarded(call)?;
    // Synod itself writes these bodies, and cannot split them to fit this member's limit.
    let exempt = ["/v1/participant/messages", "/v1/zookeeper/import"];
    if !exempt.iter().any(|path| call.route.name.ends_with(path)) {
        http1::check_json(&call.body, call.member().config.json_values_max)?;
    }
    let answer = handler(call).await;
    history::count(call, &answer);
    if call.method == Method::GET {
        access::permit_route(call).await?;
    }
    answer
}

/// A parsed API request.
struct Call {
    transactions: Transactions,
    client: Client,
    route: Route,
    method: Method,
    /// Path and query as received.
    target: String,
    /// Path parameters, decoded: as bytes, and as text. Only keys can contain bytes that are not UTF-8.
    parameters: Vec<(&'static str, Bytes, String)>,
    /// Query parameters, decoded.
    query: Vec<(String, Bytes)>,
    headers: HeaderMap,
    body: Bytes,
}

impl Call {
    fn member(&self) -> &Rc<Member> {
        &self.client.member
    }

    /// Returns a parameter of the route's path as text.
    fn parameter(&self, name: &str) -> &str {
        self.parameters.iter().find(|(known, ..)| *known == name).map_or("", |(_, _, text)| text)
    }

    /// Returns the key in the path, if the route has one.
    fn key(&self) -> Option<&Bytes> {
        self.parameters.iter().find(|(known, ..)| *known == "key").map(|(_, bytes, _)| bytes)
    }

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

    /// Returns the header `traceparent` of W3C Trace Context, or nothing if it is missing or invalid.
    fn traceparent(&self) -> &str {
        let is_hex = |part: &str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let is_valid =
            |value: &&str| value.split('-').map(str::len).eq([2, 32, 16, 2]) && value.split('-').all(is_hex);
        self.header("traceparent").filter(is_valid).unwrap_or_default()
    }

    /// Returns the query parameter `limit`: the length of a page, from 1 to `max`.
    fn limit(&self, default: usize, max: usize) -> Result<usize, ApiError> {
        let Some(text) = self.query("limit") else { return Ok(default) };
        text.parse().ok().filter(|limit| (1..=max).contains(limit)).ok_or_else(|| {
            level::bad_request(
                "limit",
                format!("the limit `{text}` is invalid: use a number from 1 to {max}"),
            )
        })
    }

    /// Parses the body as JSON. An error message shows the expected `form`.
    fn json<T: DeserializeOwned>(&self, form: &str) -> Result<T, ApiError> {
        check_numbers(&String::from_utf8_lossy(&self.body))
            .map_err(|why| ApiError::malformed(why.to_string()))?;
        serde_json::from_slice(&self.body)
            .map_err(|error| ApiError::malformed(format!("the body is invalid ({error}): send {form}")))
    }
}

/// Parses a request, and checks it against the OpenAPI document.
async fn parse(
    connection: &Connection,
    path: &'static str,
    request: Request<Body>,
) -> Result<Call, ApiError> {
    let (transactions, caller) = &***connection;
    let member = &transactions.member;
    let (parts, incoming) = request.into_parts();
    // The extractors of `axum` accept only UTF-8.
    let mut parameters = Vec::new();
    for (pattern, segment) in path.split('/').zip(parts.uri.path().split('/')) {
        if let Some(name) = pattern.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            let bytes = decoded(segment, false)?;
            parameters.push((name, bytes.clone(), String::from_utf8_lossy(&bytes).into_owned()));
        }
    }
    let pairs = parts.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let query = pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = String::from_utf8_lossy(&decoded(name, true)?).into_owned();
        Ok::<_, ApiError>((name, decoded(value, true)?))
    });
    let query = query.collect::<Result<Vec<_>, _>>()?;
    let route = openapi::check(&parts.method, path, &query)?;
    let bytes_max = body_bytes_max(&member.config);
    let target = parts.uri.path_and_query().map_or_else(String::new, ToString::to_string);
    let body = body(incoming, bytes_max, member.config.answer_timeout).await?;
    let credentials = match parts.extensions.get::<Identity>() {
        Some(relayed) => relayed.clone().into(),
        None => Credentials::new(caller, parts.headers.get(AUTHORIZATION)),
    };
    let client = Client { member: Rc::clone(member), credentials };
    Ok(Call {
        transactions: transactions.clone(),
        client,
        route,
        method: parts.method,
        target,
        parameters,
        query,
        headers: parts.headers,
        body,
    })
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
