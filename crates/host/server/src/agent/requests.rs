//! Relays the HTTP requests of applications, each with its own token.

use super::Shared;
use super::members::relay;
use crate::api::consul::{redirect, reply_of, response};
use crate::config::HTTP_HEADER_BYTES_MAX;
use crate::net::grpc::SEQUENCER;
use crate::net::http1::{self, Bounds, Content};
use crate::net::{ClientConnection, Upload};
use axum::body::Body;
use http::header::{AUTHORIZATION, CONNECTION, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_console::origin::Policy;
use synod_consul::Key;
use synod_consul::agent::RelayKind;
use synod_consul::api::{ENDPOINTS, Endpoint, Reply, relayed};
use synod_http_client::http1::{self as client, Answer, NoAnswer};
use synod_runtime::config::REQUEST_BYTES_MAX_MAX;
use synod_runtime::tls::Stream;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The headers that are relayed.
static HEADERS: [HeaderName; 3] = [HeaderName::from_static("x-consul-token"), AUTHORIZATION, SEQUENCER];
/// Time within which the next request must begin. Clients keep idle connections for their renewals.
const IDLE_TIMEOUT: Duration = Duration::from_secs(900);
/// Time within which a client must send its body, and read some of its response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a registration waits for the node, since applications often start together with the agent.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves a connection until it closes.
pub(super) async fn serve(shared: Rc<Shared>, socket: TcpStream, connection: Arc<ClientConnection>) {
    let bounds = Bounds {
        header_bytes_max: HTTP_HEADER_BYTES_MAX,
        response_timeout: TRANSFER_TIMEOUT,
        idle_timeout: IDLE_TIMEOUT,
        is_agent: true,
    };
    let has_left = Cell::new(false);
    http1::serve(Stream::Plain(socket), &connection, &Policy::default(), bounds, async |request, _| {
        Box::pin(answer(&shared, &connection, request, &has_left)).await.unwrap_or_else(response)
    })
    .await;
    if has_left.get() {
        shared.left.notify_one();
    }
}

async fn answer(
    shared: &Shared,
    connection: &ClientConnection,
    request: Request<Body>,
    has_left: &Cell<bool>,
) -> Result<Response<Content>, Reply> {
    if let Some(response) = redirect(&request) {
        return Ok(response);
    }
    let (head, body) = request.into_parts();
    let (position, _) = Endpoint::find(head.method.as_str(), head.uri.path())?;
    let endpoint = &ENDPOINTS[position];
    // A blocking query has no use for a body, but would hold its memory for minutes.
    let body = if head.method.is_safe() { Body::empty() } else { body };
    let mut upload =
        Upload::begin(body, connection, REQUEST_BYTES_MAX_MAX, TRANSFER_TIMEOUT).await.map_err(reply_of)?;
    let body = upload.finish().await.map_err(reply_of)?;

    let key = if endpoint.needs_node() { await_key(shared).await? } else { Key::default() };
    let identity = relayed::header(&shared.agent, key);
    let request = client::Request {
        method: &head.method,
        path: &format!("{}{}", relayed::PREFIX, head.uri.path_and_query().map_or("", |it| it.as_str())),
        headers: &relayed_headers(&head.headers).chain([(relayed::HEADER, &*identity)]).collect::<Vec<_>>(),
        body: &body,
    };
    let kind = endpoint.relay_kind();
    let result = relay(shared, kind, &request, Some(&connection.memory)).await;
    let mut response = convert(result.map_err(|why| failure(kind, &why))?);

    if response.status().is_success() && endpoint.changes_checks() {
        shared.checks_changed.notify_one();
    } else if response.status().is_success() && endpoint.stops_agent() {
        has_left.set(true);
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

async fn await_key(shared: &Shared) -> Result<Key, Reply> {
    let mut contact = shared.contact.subscribe();
    // Ignore the timeout: the key is still missing then.
    let _ = timeout(JOIN_TIMEOUT, contact.wait_for(|contact| contact.key.is_some())).await;
    let key = contact.borrow().key;
    key.ok_or(Reply::text(500, "This agent's node is not in the catalog: see the agent's log"))
}

fn relayed_headers(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    HEADERS.iter().filter_map(|name| {
        Some((name.as_str(), str::from_utf8(headers.get(name)?.as_bytes()).unwrap_or("invalid")))
    })
}

fn convert(Answer { status, mut headers, body }: Answer) -> Response<Content> {
    let mut response = Response::new(Content::Whole(Some(body).filter(|body| !body.is_empty())));
    headers.remove(CONNECTION);
    headers.remove(TRANSFER_ENCODING);
    *response.headers_mut() = headers;
    // Consul's clients retry only after a 500.
    *response.status_mut() =
        if status == relayed::UNAVAILABLE { StatusCode::INTERNAL_SERVER_ERROR } else { status };
    response
}

fn failure(kind: RelayKind, why: &NoAnswer) -> Reply {
    let text = match (kind, why) {
        (RelayKind::Write, NoAnswer::Lost(_)) => {
            format!(
                "No response from the cluster ({why}): the change may or may not take effect. \
                 Read before you retry"
            )
        }
        _ => format!("No known Consul servers can be reached ({why}): see the agent's log"),
    };
    Reply::text(500, text)
}
