//! Links: TLS connections between the members of all groups, on their client ports.
//!
//! A link begins with [`PREFACE`] in both directions. Then both sides prove the keys of their groups in a TLS
//! handshake, whether or not the port has certificates. After that, requests and responses alternate. An
//! empty request ends that, and leaves the link to forwarded requests of the HTTP API.

use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_keyspaces::GroupKey;
use synod_runtime::config::REQUEST_BYTES_MAX_MAX;
use synod_runtime::task::spawn_local;
use synod_runtime::tls::{KeyPair, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// First byte of a link. Neither HTTP nor TLS begins with it.
pub(crate) const MARK: u8 = 0;
/// Version of the handshake and the framing. Another one is refused. Messages follow the cluster's version,
/// which is the first byte of each request.
const FORMAT: u8 = 2;
const PREFACE: [u8; 2] = [MARK, FORMAT];

/// Maximum size of a message from an unknown key, in bytes. A larger one closes the link.
pub(crate) const STRANGER_BYTES_MAX: usize = 16 << 10;
/// Maximum size of a response, in bytes. A page with two of the largest values fits. A larger response closes
/// the link.
pub(crate) const RESPONSE_BYTES_MAX: usize = 2 * (REQUEST_BYTES_MAX_MAX + (1 << 20));
/// Timeout of a handshake, in [base timeouts](synod_service::member::groups::base_timeout).
const HANDSHAKE_TIMEOUTS: u32 = 10;
/// Time after which the dialling side closes an unused link.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Time in which the accepting side must receive the next request, or send a response, in base timeouts. It
/// closes the link then.
const MESSAGE_TIMEOUTS: u32 = 120;
/// Maximum number of unused links to one member. Additional ones are closed.
const IDLE_LINKS_MAX: usize = 12;

/// The private key of a group.
pub(crate) type Seed = [u8; 32];

/// The two ends of an outgoing link.
#[derive(Clone, PartialEq)]
pub(crate) struct Route {
    pub(crate) own: Seed,
    pub(crate) endpoint: String,
    /// The key that the other side must prove. With `None`, anybody may respond.
    pub(crate) pinned: Option<GroupKey>,
}

/// A pool of outgoing links.
pub(crate) struct Dialler {
    base_timeout: Duration,
    /// The endpoints with a handshake in the background.
    dialling: RefCell<BTreeSet<String>>,
    idle: RefCell<Vec<IdleLink>>,
}

struct IdleLink {
    route: Route,
    stream: Stream,
    since: Instant,
}

impl Dialler {
    pub(crate) fn new(base_timeout: Duration) -> Dialler {
        Dialler { base_timeout, dialling: RefCell::default(), idle: RefCell::default() }
    }

    /// Sends a request, possibly twice, and returns the response. Dropping the future closes the link.
    pub(crate) async fn call(self: &Rc<Self>, route: Route, request: &[u8]) -> io::Result<Bytes> {
        let bytes_max = if route.pinned.is_some() { RESPONSE_BYTES_MAX } else { STRANGER_BYTES_MAX };
        // The other side may have closed an idle link.
        if let Some(mut stream) = self.take(&route)
            && send(&mut stream, request).await.is_ok()
            && let Ok(response) = receive(&mut stream, async |bytes| bytes <= bytes_max).await
        {
            self.keep(route, stream);
            return Ok(response);
        }

        let mut stream = self.dial(route.clone()).await?;
        send(&mut stream, request).await?;
        let response = receive(&mut stream, async |bytes| bytes <= bytes_max).await?;
        self.keep(route, stream);
        Ok(response)
    }

    /// Opens a link. That takes three round trips, which on a slow network is more than a call waits. So one
    /// handshake with each member outlives its call, and leaves its link for the next one.
    async fn dial(self: &Rc<Self>, route: Route) -> io::Result<Stream> {
        let is_detached = route.pinned.is_some() && self.dialling.borrow_mut().insert(route.endpoint.clone());
        if !is_detached {
            return Box::pin(connect(&route)).await;
        }

        let (sender, receiver) = oneshot::channel();
        let dialler = Rc::clone(self);
        spawn_local(async move {
            let result = timeout(dialler.base_timeout * HANDSHAKE_TIMEOUTS, connect(&route)).await;
            dialler.dialling.borrow_mut().remove(&route.endpoint);
            if let Err(Ok(Ok(stream))) = sender.send(result) {
                dialler.keep(route, stream);
            }
        });
        receiver.await.map_err(io::Error::other)??
    }

    fn take(&self, route: &Route) -> Option<Stream> {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|link| link.since.elapsed() < IDLE_MAX);
        let newest = idle.iter().rposition(|link| link.route == *route)?;
        Some(idle.remove(newest).stream)
    }

    fn keep(&self, route: Route, stream: Stream) {
        let mut idle = self.idle.borrow_mut();
        if route.pinned.is_some() && idle.iter().filter(|link| link.route == route).count() < IDLE_LINKS_MAX {
            idle.push(IdleLink { route, stream, since: Instant::now() });
        }
    }
}

/// Opens a link for forwarded requests.
pub(crate) async fn dial_for_forwarding(route: &Route) -> io::Result<Stream> {
    let mut stream = connect(route).await?;
    send(&mut stream, &[]).await?;
    Ok(stream)
}

/// The accepting side of a link.
pub(crate) struct Incoming {
    stream: Stream,
    message_timeout: Duration,
    /// The key that the other side has proven. It may be that of a stranger.
    pub(crate) sender: GroupKey,
}

impl Incoming {
    pub(crate) async fn accept(
        mut socket: TcpStream,
        own: &Seed,
        base_timeout: Duration,
    ) -> io::Result<Incoming> {
        let handshake = async {
            exchange_prefaces(&mut socket).await?;
            KeyPair::from_seed(own).map_err(io::Error::other)?.accept(socket).await
        };
        let (stream, sender) = timeout(base_timeout * HANDSHAKE_TIMEOUTS, handshake).await??;
        Ok(Incoming { stream, message_timeout: base_timeout * MESSAGE_TIMEOUTS, sender: GroupKey(sender) })
    }

    /// Returns the next request, if its size in bytes `fits`.
    pub(crate) async fn request(&mut self, fits: impl AsyncFnOnce(usize) -> bool) -> io::Result<Bytes> {
        timeout(self.message_timeout, receive(&mut self.stream, fits)).await?
    }

    pub(crate) async fn respond(&mut self, response: &[u8]) -> io::Result<()> {
        timeout(self.message_timeout, send(&mut self.stream, response)).await?
    }

    pub(crate) fn into_stream(self) -> Stream {
        self.stream
    }
}

async fn connect(Route { own, endpoint, pinned }: &Route) -> io::Result<Stream> {
    let address = endpoint.split_once("://").map_or(endpoint.as_str(), |(_, address)| address);
    let mut socket = synod_http_client::tcp::connect(address.trim_end_matches('/')).await?;
    socket.set_nodelay(true)?;
    exchange_prefaces(&mut socket).await?;

    let keys = KeyPair::from_seed(own).map_err(io::Error::other)?;
    keys.connect(socket, pinned.map(|key| key.0)).await.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => io::Error::other("it lacks the key of its group: check the address"),
        _ => error,
    })
}

async fn exchange_prefaces(socket: &mut TcpStream) -> io::Result<()> {
    let mut preface = [0; PREFACE.len()];
    socket.write_all(&PREFACE).await?;
    socket.read_exact(&mut preface).await?;
    match preface {
        PREFACE => Ok(()),
        [MARK, format] => Err(io::Error::other(format!(
            "it uses the format {format} instead of {FORMAT}: run the same release of Synod in all groups"
        ))),
        _ => Err(io::Error::other("it is still starting, or this is not the client port of a member")),
    }
}

async fn send(stream: &mut Stream, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?.to_be_bytes();
    stream.write_all_buf(&mut bytes::Buf::chain(&length[..], message)).await?;
    stream.flush().await
}

async fn receive(stream: &mut Stream, fits: impl AsyncFnOnce(usize) -> bool) -> io::Result<Bytes> {
    let length = stream.read_u32().await? as usize;
    if !fits(length).await {
        return Err(io::Error::other(format!("a message of {length} bytes is too large")));
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;
    use tokio::task::LocalSet;

    use synod_auth::Issuer;

    const CLIENT: u64 = 1;
    const SERVER: u64 = 2;
    const TIMEOUT: Duration = Duration::from_secs(10);

    fn keys(group: u64) -> Issuer {
        Issuer::new([0, 0], group)
    }

    fn route(listener: &TcpListener, pinned: u64) -> Route {
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        Route { own: keys(CLIENT).seed(), endpoint, pinned: Some(GroupKey(keys(pinned).public())) }
    }

    /// Calls a server that accepts four bytes, and responds with the key of its client.
    async fn call(pinned: u64, request: &[u8]) -> io::Result<Bytes> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let server = async {
            let mut link =
                Incoming::accept(listener.accept().await?.0, &keys(SERVER).seed(), TIMEOUT).await?;
            let sender = link.sender;
            link.request(async |bytes| bytes <= 4).await?;
            link.respond(&sender.0).await
        };
        let dialler = Rc::new(Dialler::new(TIMEOUT));
        let client = dialler.call(route(&listener, pinned), request);
        LocalSet::new().run_until(async { tokio::join!(client, server).0 }).await
    }

    #[tokio::test]
    async fn a_handshake_that_outlasts_its_call_leaves_a_link_for_the_next_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let dialler = Rc::new(Dialler::new(TIMEOUT));
        let test = async {
            let (socket, _) = tokio::select! {
                accepted = listener.accept() => accepted.expect("a connection"),
                _ = dialler.call(route(&listener, SERVER), b"ping") => unreachable!("nobody responds"),
            };
            let _link = Incoming::accept(socket, &keys(SERVER).seed(), TIMEOUT).await.expect("a handshake");
            while !dialler.dialling.borrow().is_empty() {
                tokio::task::yield_now().await;
            }
        };
        LocalSet::new().run_until(test).await;
        assert!(dialler.take(&route(&listener, SERVER)).is_some());
    }

    #[tokio::test]
    async fn a_link_authenticates_both_groups() {
        assert_eq!(call(SERVER, b"ping").await.expect("a response")[..], keys(CLIENT).public());
        assert!(call(3, b"ping").await.is_err());
    }

    #[tokio::test]
    async fn an_oversized_request_closes_the_link() {
        assert!(call(SERVER, b"large").await.is_err());
    }
}
