//! The HTTP requests of applications. Most are relayed, each with its own token.

use super::members::{Relayed, relay};
use super::{Shared, local};
use crate::api::consul::{authorization, check_namespace, redirect, reply_of, response};
use crate::config::HTTP_HEADER_BYTES_MAX;
use crate::net::grpc::SEQUENCER;
use crate::net::http1::{self, Bounds, Content};
use crate::net::{Account, ClientConnection, Upload};
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use http::header::{AUTHORIZATION, CONNECTION, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_console::origin::Policy;
use synod_consul::agent::{RelayKind, Token};
use synod_consul::api::{self, Cluster, Description, ENDPOINTS, Endpoint, Reply, relayed};
use synod_http_client::http1::{self as client, Answer, NoAnswer, Pieces};
use synod_runtime::config::REQUEST_BYTES_MAX_MAX;
use synod_runtime::tls::Stream;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The headers that are relayed.
static HEADERS: [HeaderName; 3] = [HeaderName::from_static("x-consul-token"), AUTHORIZATION, SEQUENCER];
/// Time within which the next request must begin. Clients keep idle connections for their renewals.
const IDLE_TIMEOUT: Duration = Duration::from_secs(900);
/// Time within which a client must send its body, and a client or a member must continue with a response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of values in the JSON of a registration, as on a member by default. More are refused.
const JSON_VALUES_MAX: usize = 100_000;
/// Time for which a new session waits for the node, since applications often start together with the agent.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

const LOOPBACK_ONLY: &str = "Permission denied: this agent serves only clients on loopback until it learns \
    that the cluster has run `synod auth enable`. With --allow-unauthenticated, it serves everybody who can \
    connect";

/// Serves a connection until it closes.
pub(super) async fn serve(shared: Rc<Shared>, socket: TcpStream, connection: Arc<ClientConnection>) {
    let bounds = Bounds {
        header_bytes_max: HTTP_HEADER_BYTES_MAX,
        response_timeout: TRANSFER_TIMEOUT,
        idle_timeout: IDLE_TIMEOUT,
        is_agent: true,
    };
    let has_left = Cell::new(false);
    let client = socket.peer_addr().ok();
    http1::serve(Stream::Plain(socket), &connection, &Policy::default(), bounds, async |request, _| {
        if !shared.serves(client) {
            // A new agent learns from its first heartbeat if authentication is enabled.
            local::site(&shared).await;
        }
        if !shared.serves(client) {
            return response(Reply::text(403, LOOPBACK_ONLY));
        }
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
    let (position, rest) = Endpoint::find(head.method.as_str(), head.uri.path())?;
    let endpoint = &ENDPOINTS[position];
    check_namespace(&head.headers)?;
    if endpoint.is_internal() {
        return Err(Reply::text(404, "This is an agent, and not a member"));
    }
    // A blocking query has no use for a body, but would hold its memory for minutes.
    let body = if head.method.is_safe() { Body::empty() } else { body };
    let mut upload =
        Upload::begin(body, connection, REQUEST_BYTES_MAX_MAX, TRANSFER_TIMEOUT).await.map_err(reply_of)?;
    let body = upload.finish().await.map_err(reply_of)?;

    if endpoint.is_local() {
        let mut response = response(answer_locally(shared, endpoint, &head, rest, body).await?);
        if endpoint.stops_agent() && response.status().is_success() {
            has_left.set(true);
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        return Ok(response);
    }
    if endpoint.needs_node() {
        await_node(shared).await?;
    }

    let identity = (relayed::HEADER, shared.identity.as_str());
    let request = client::Request {
        method: &head.method,
        path: &format!("{}{}", relayed::PREFIX, head.uri.path_and_query().map_or("", |it| it.as_str())),
        headers: &relayed_headers(&head.headers).chain([identity]).collect::<Vec<_>>(),
        body: &body,
    };
    let kind = endpoint.relay_kind();
    let relaying = relay(shared, kind, &request, Some(&connection.memory));
    if !endpoint.describes_agent() {
        return Ok(convert(relaying.await.map_err(|why| failure(kind, &why))?, &connection.memory));
    }
    match shared.unless_failing(relaying).await {
        Some(Ok(it)) if !it.answer.status.is_server_error() => Ok(convert(it, &connection.memory)),
        _ => Ok(response(Description::Agent.reply(&local::site(shared).await, &Cluster::default()))),
    }
}

async fn answer_locally(
    shared: &Shared,
    endpoint: &Endpoint,
    head: &Parts,
    rest: &str,
    body: Bytes,
) -> Result<Reply, Reply> {
    if head.headers.contains_key(SEQUENCER) {
        return Err(Reply::text(400, "An agent's registrations cannot depend on a sequencer"));
    }
    let target = (rest, head.uri.query().unwrap_or_default());
    let site = local::site(shared).await;
    let token =
        authorization(&head.headers, api::Request::new(&site, target, Bytes::new(), &|| 0)?.text("token"));
    // Such a token could never be sent to a member.
    HeaderValue::from_str(&token).map_err(|_| Reply::text(403, "ACL not found"))?;

    let admitted = local::admit(shared, Token(token)).await?;
    http1::check_json(&body, JSON_VALUES_MAX).map_err(reply_of)?;
    local::answer(shared, admitted, endpoint, target, body).await
}

async fn await_node(shared: &Shared) -> Result<(), Reply> {
    let joined = timeout(JOIN_TIMEOUT, shared.until(|| shared.contact.borrow().has_node)).await;
    joined.map_err(|_| Reply::text(500, "This agent's node is not in the catalog: see the agent's log"))
}

fn relayed_headers(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    HEADERS.iter().filter_map(|name| {
        Some((name.as_str(), str::from_utf8(headers.get(name)?.as_bytes()).unwrap_or("invalid")))
    })
}

fn convert(Relayed { answer, pieces }: Relayed, memory: &Account) -> Response<Content> {
    let Answer { status, mut headers, body } = answer;
    let mut response = Response::new(match pieces {
        Some(pieces) => Content::counted_stream(stream::try_unfold(pieces, next_piece), memory),
        None => Content::Whole(Some(body).filter(|body| !body.is_empty())),
    });
    headers.remove(CONNECTION);
    headers.remove(TRANSFER_ENCODING);
    *response.headers_mut() = headers;
    // Consul's clients retry only after a 500.
    *response.status_mut() =
        if status == relayed::UNAVAILABLE { StatusCode::INTERNAL_SERVER_ERROR } else { status };
    response
}

async fn next_piece(mut pieces: Pieces) -> Result<Option<(Bytes, Pieces)>, axum::BoxError> {
    let piece = timeout(TRANSFER_TIMEOUT, pieces.next_piece()).await??;
    Ok(piece.map(|piece| (piece, pieces)))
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
