//! Sends the requests that the member forwards. All those for one destination share a *channel*: HTTP/2 in a
//! tunnel to a member of this group, or on a link to the first group.

use crate::groups;
use crate::host::Runtime;
use crate::net::multiplex;
use bytes::Bytes;
use h2::Ping;
use h2::client::{ResponseFuture, SendRequest};
use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;
use synod_runtime::task::spawn_connection;
use synod_service::member::http::{Destination, Encoded, ForwardError, Forwarded, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Pause between two pings. A channel is closed if one gets no answer within the request timeout.
const PING_PAUSE: Duration = Duration::from_millis(500);
/// Maximum size of a response, in bytes. The most that a transaction reads fits, even if JSON escapes every
/// byte. A larger response counts as lost.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// The channels that are open or opening.
#[derive(Default)]
pub(super) struct Channels(RefCell<Vec<(Destination, Channel)>>);

/// Has a value once the other member has responded, and is closed when the connection ends.
type Channel = watch::Receiver<Option<SendRequest<Bytes>>>;

/// Lets another member execute a request. Dropping the future cancels the call there.
pub(super) async fn send(
    member: &Rc<Runtime>,
    to: Destination,
    request: &Forwarded,
) -> Result<Response, ForwardError> {
    let response = deliver(member, to, request).await.ok_or(ForwardError::NotExecuted)?;
    let (head, body) = response.await.map_err(|_| ForwardError::Lost)?.into_parts();
    if head.status == multiplex::DECLINED {
        return Err(ForwardError::NotExecuted);
    }

    let body = multiplex::read(body, RESPONSE_BYTES_MAX).await.ok_or(ForwardError::Lost)?;
    let headers = head.headers.iter();
    let headers =
        headers.filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
    Ok(Response::Encoded(Encoded { status: head.status, headers: headers.collect(), body }))
}

/// Returns `None` only if the other member cannot have received the whole request.
async fn deliver(member: &Rc<Runtime>, to: Destination, request: &Forwarded) -> Option<ResponseFuture> {
    let mut channel = channel_to(member, to);
    let mut sender = channel.wait_for(Option::is_some).await.ok()?.clone()?;
    let head = http::Request::post("http://member/").body(()).expect("the URL is valid");
    let Ok((response, mut stream)) = sender.send_request(head, false) else {
        // The connection has failed, or has used up its stream ids.
        member.service().http.channels.0.borrow_mut().retain(|(_, other)| !other.same_channel(&channel));
        return None;
    };
    multiplex::write(&mut stream, request.encode()).await.ok()?;
    Some(response)
}

fn channel_to(member: &Rc<Runtime>, to: Destination) -> Channel {
    let host = member.service();
    let mut channels = host.http.channels.0.borrow_mut();
    channels.retain(|(_, channel)| channel.has_changed().is_ok());
    if let Some((_, channel)) = channels.iter().find(|(destination, _)| *destination == to) {
        return channel.clone();
    }

    let (publisher, channel) = watch::channel(None);
    channels.push((to.clone(), channel.clone()));
    let member = Rc::clone(member);
    spawn_connection(async move {
        let limit = member.config.request_timeout;
        match to {
            Destination::Member(peer) => {
                if let Some(tunnel) = member.open_tunnel(peer) {
                    drive(tunnel, &publisher, limit).await;
                }
            }
            Destination::FirstGroup(route) => {
                if let Ok(Some(link)) = timeout(limit, groups::dial_for_forwarding(route)).await {
                    drive(link, &publisher, limit).await;
                }
            }
        }
    });
    channel
}

/// Runs a connection until it fails, or a ping takes longer than `limit`. Its requests are then lost.
async fn drive(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    publisher: &watch::Sender<Option<SendRequest<Bytes>>>,
    limit: Duration,
) {
    let Ok((sender, mut connection)) = multiplex::client().handshake(stream).await else { return };
    let mut pings = connection.ping_pong().expect("it is taken once");
    let mut unpublished = Some(sender);
    let pinging = async {
        // Requests wait for the first answer, so that they are not lost with a member that is unreachable.
        while let Ok(Ok(_)) = timeout(limit, pings.ping(Ping::opaque())).await {
            if let Some(sender) = unpublished.take() {
                publisher.send_replace(Some(sender));
            }
            sleep(PING_PAUSE).await;
        }
    };
    // Without a sender, the connection ends after its last response.
    let retiring = async {
        publisher.closed().await;
        publisher.send_replace(None);
        pending().await
    };
    tokio::select! {
        biased;
        _ = connection => {}
        () = pinging => {}
        () = retiring => {}
    }
}
