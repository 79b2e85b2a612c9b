//! The I/O of a cluster with several groups. [`synod_service::member::groups`] makes the decisions.

pub(crate) mod bootstrap;
mod link;

pub(crate) use link::{Dialler, MARK};

use crate::handle::Handle;
use crate::net::ClientConnection;
use bytes::Bytes;
use link::{Incoming, RESPONSE_BYTES_MAX, Route, STRANGER_BYTES_MAX};
use std::rc::Rc;
use std::sync::Arc;
use synod_keyspaces::transactions::PARTICIPANTS_MAX;
use synod_keyspaces::{GroupKey, LIST_BYTES_MAX};
use synod_protocols::Wire;
use synod_protocols::commit::READ_BYTES_MAX;
use synod_runtime::tls::Stream;
use synod_service::member::groups::{
    LinkCall, LinkRequest, LinkResponse, LinkRoute, Request, Response, base_timeout,
};
use synod_service::member::{self, Caller, Rejection, Selector, select};
use synod_service::selector;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time for the only request on a link with an unknown key, and for its response, in base timeouts. The link
/// is closed then.
const STRANGER_TIMEOUTS: u32 = 15;

/// Executes the member's call to another member.
pub(crate) async fn call(dialler: Rc<Dialler>, call: LinkCall) -> Result<LinkResponse, String> {
    let LinkCall { endpoint, private, recipient, version, request, .. } = call;
    let mut message = vec![version];
    request.encode(&mut message);
    let route = Route { own: private.0, endpoint, pinned: recipient };
    let response = dialler.call(route, &message).await.map_err(|error| error.to_string())?;
    LinkResponse::from_bytes(response).map_err(|why| format!("its response is invalid: {why}"))
}

/// Opens a link on which this member forwards requests of the HTTP API.
pub(crate) async fn dial_for_forwarding(route: LinkRoute) -> Option<Stream> {
    let route = Route { own: route.private.0, endpoint: route.endpoint, pinned: Some(route.recipient) };
    link::dial_for_forwarding(&route).await.ok()
}

/// Serves an incoming link until it closes. One for forwarded requests goes to `serve_forwarded`.
pub(crate) async fn serve(
    handle: &Handle,
    socket: TcpStream,
    connection: &Arc<ClientConnection>,
    serve_forwarded: impl AsyncFnOnce(Stream, GroupKey),
) -> Option<()> {
    let (recipient, private) =
        match request(handle, Request::Keys, selector!(Response::Keys(keys) => keys)).await {
            Ok(Some((public, private))) => (Some(public), private.0),
            // The first contact with a new group pins no key.
            _ => (None, synod_runtime::keys::random().ok()?),
        };
    let base = base_timeout(handle.config().election_timeout);
    let mut link = Incoming::accept(socket, &private, base).await.ok()?;

    if request_bytes_max(handle, link.sender).await.is_none() {
        let exchange = async {
            let message = receive(handle, &mut link).await?;
            respond(handle, &mut link, recipient, message).await
        };
        return timeout(base * STRANGER_TIMEOUTS, exchange).await.ok()?;
    }
    // With an open stream, the connection is not closed to make room for a client.
    let _stream = connection.begin_stream();
    loop {
        connection.memory.trust();
        let message = receive(handle, &mut link).await?;
        if message.is_empty() {
            let sender = link.sender;
            serve_forwarded(link.into_stream(), sender).await;
            return Some(());
        }
        respond(handle, &mut link, recipient, message).await?;
    }
}

/// Waits for a request. Returns `None` if the link has failed.
async fn receive(handle: &Handle, link: &mut Incoming) -> Option<Bytes> {
    let sender = link.sender;
    let fits = async |bytes| {
        bytes <= STRANGER_BYTES_MAX || request_bytes_max(handle, sender).await.is_some_and(|max| bytes <= max)
    };
    link.request(fits).await.ok()
}

/// Serves a request. Returns `None` if the link has failed.
async fn respond(
    handle: &Handle,
    link: &mut Incoming,
    recipient: Option<GroupKey>,
    message: Bytes,
) -> Option<()> {
    let sender = link.sender;
    let version = *message.first()?;
    let received = LinkRequest::from_bytes(message.slice(1..)).ok()?;
    let message = Request::Message { sender, recipient, version, request: received };
    let response = request(handle, message, selector!(Response::Message(response) => response)).await;
    let response = response.unwrap_or_else(|why| LinkResponse::Refused { why: why.to_string() });
    link.respond(&response.to_bytes()).await.ok()
}

/// Makes a request to this member's service for groups.
pub(crate) async fn request<T>(
    handle: &Handle,
    request: Request,
    selector: Selector<Response, T>,
) -> Result<T, Rejection> {
    let response = handle.call(Caller::default(), member::Request::Link(request)).await?;
    Ok(select(response.into_link(), selector))
}

/// Returns the maximum size of a group's request in bytes, or `None` for a stranger. It has room for a batch,
/// for two values of any member, and for a page or the most that a transaction reads. Encoded small pairs are
/// up to twice as large.
async fn request_bytes_max(handle: &Handle, sender: GroupKey) -> Option<usize> {
    let keyspaces = request(handle, Request::Sender(sender), selector!(Response::Sender(count) => count))
        .await
        .ok()??;
    Some(RESPONSE_BYTES_MAX + 2 * LIST_BYTES_MAX.max(keyspaces.min(PARTICIPANTS_MAX) * READ_BYTES_MAX))
}
