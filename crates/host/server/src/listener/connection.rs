//! A new connection on a worker: finds its protocol, and passes it to that front end.

use super::http::{self, Audience};
use super::secure;
use crate::api::{consul, etcd, zookeeper};
use crate::handle::{Handle, Phase};
use crate::net::{Admitted, Caller, ClientConnection, Metered};
use std::sync::Arc;
use std::time::Duration;
use synod_runtime::os::close_when_silent;
use synod_runtime::tls::{PortTls, Presented, Stream};
use synod_service::member::Rejection;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Timeout for telling a client that the member has not started.
const REJECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for which a client of a new or restarted member waits for it. It is rejected then.
const ADMISSION_WAIT: Duration = Duration::from_millis(800);
/// Time without traffic after which the kernel sends keep-alives to a client.
const CLIENT_IDLE: Duration = Duration::from_secs(30);
/// Interval between keep-alives to a client.
const CLIENT_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Protocol of a port.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Api {
    /// Names of Consul's catalog.
    Dns,
    /// gRPC and HTTP/1.1.
    Etcd(Audience),
    ZooKeeper,
}

/// Protocol and protection of a port.
#[derive(Clone)]
pub(super) struct Port {
    pub api: Api,
    pub tls: Option<Arc<PortTls>>,
}

/// Serves a connection until it closes, or must make room for a newer one.
pub(super) async fn serve(handle: Handle, port: Port, socket: std::net::TcpStream, admitted: Admitted) {
    let Ok(stream) = TcpStream::from_std(socket) else { return };
    let own_handle = handle.clone();
    let client = Arc::clone(admitted.client());
    let serving = Box::pin(async move { _ = serve_client(&own_handle, &port, stream, &client).await });
    // A connection without a request is idle, also before and during its handshake.
    handle.executor().run_until(admitted.client(), serving, admitted.must_close()).await;
}

/// Detects a client's protocol and serves the connection. With TLS, the handshake determines the protocol.
async fn serve_client(
    handle: &Handle,
    port: &Port,
    stream: TcpStream,
    client: &Arc<ClientConnection>,
) -> Option<()> {
    // Otherwise connections to crashed clients would count forever.
    let tuned = stream
        .set_nodelay(true)
        .and_then(|()| close_when_silent(&stream, CLIENT_IDLE, CLIENT_PROBE_INTERVAL));
    tuned.ok()?;
    if let Err(why) = await_start(handle).await {
        Box::pin(reject(port, stream, why.to_string())).await;
        return None;
    }
    if port.api == Api::Etcd(Audience::Clients) && is_link(&stream, client).await? {
        let forward = async |link, group| crate::api::http::forwarded::serve(handle, link, Some(group)).await;
        return Box::pin(crate::groups::serve(handle, stream, client, forward)).await;
    }
    let begun = match &port.tls {
        Some(tls) => Box::pin(secure::begin(handle, tls, stream, client)).await,
        None => match timeout(client.handshake_timeout(), speaks_http2(&stream)).await {
            Ok(Some(is_http2)) => Some((Stream::Plain(stream), is_http2)),
            Ok(None) | Err(_) => None,
        },
    };
    let (stream, is_http2) = begun?;
    let caller = Caller::new(&stream, client, handle.config());
    let presented = Presented::by(&stream);
    tokio::select! {
        biased;
        () = Box::pin(secure::revoked(handle, port.tls.as_deref(), &presented, &caller)) => {}
        () = serve_api(handle, port.api, is_http2, stream, caller.clone()) => {}
    }
    Some(())
}

/// Serves a client that is identified.
async fn serve_api(handle: &Handle, api: Api, is_http2: bool, stream: Stream, caller: Caller) {
    match api {
        Api::Etcd(Audience::Clients) if is_http2 => {
            let traffic = &handle.clients().calls.traffic;
            // Without the boxes, each connection would need the memory of the largest protocol.
            Box::pin(etcd::serve(handle, Metered { stream, traffic }, &caller, false)).await;
        }
        _ if is_http2 => {}
        Api::Dns => Box::pin(consul::dns::serve_tcp(handle, stream, caller.with(None))).await,
        Api::ZooKeeper => Box::pin(zookeeper::serve(handle, stream, caller)).await,
        Api::Etcd(audience) => Box::pin(http::serve(handle, stream, caller, audience)).await,
    }
}

/// Waits until the state has the users from when this member was added, or last ran. Fails after
/// [`ADMISSION_WAIT`].
async fn await_start(handle: &Handle) -> Result<(), Rejection> {
    let mut phase = handle.phase();
    // Ignore the result: the phase has it.
    let _ = timeout(ADMISSION_WAIT, phase.wait_for(|phase| !matches!(phase, Phase::Starting(_)))).await;
    match &*phase.borrow() {
        Phase::Starting(why) => Err(why.clone()),
        Phase::Serving | Phase::Stopping => Ok(()),
    }
}

/// Tells a client why the member has not started.
pub(super) async fn reject(port: &Port, stream: TcpStream, why: String) {
    // That protocol has no message for it.
    if port.api == Api::ZooKeeper {
        return;
    }
    let answer = async {
        let stream = match &port.tls {
            Some(tls) => secure::begin_before_start(tls, stream).await,
            None => Some(Stream::Plain(stream)),
        };
        if let Some(stream) = stream {
            http::reject(stream, why).await;
        }
    };
    // Ignore a timeout: the client had time enough to read the answer.
    let _ = timeout(REJECT_TIMEOUT, answer).await;
}

/// Returns true if a connection is a link from a group, and `None` if it sends nothing.
async fn is_link(stream: &TcpStream, client: &ClientConnection) -> Option<bool> {
    let mut first = [0];
    let count = timeout(client.handshake_timeout(), stream.peek(&mut first)).await.ok()?.ok()?;
    (count == 1).then_some(first[0] == crate::groups::MARK)
}

/// Returns true if a client begins HTTP/2, and `None` if it disconnects. HTTP/2 begins with `PRI`, which is
/// not an HTTP/1 method.
pub(super) async fn speaks_http2(stream: &TcpStream) -> Option<bool> {
    let mut first = [0; 3];
    let mut pause = Duration::from_millis(5);
    loop {
        match stream.peek(&mut first).await {
            Ok(0) | Err(_) => return None,
            Ok(count) if first[..count] != b"PRI"[..count] => return Some(false),
            Ok(3) => return Some(true),
            // The socket is already readable, so waiting for readiness would return at once. The pauses grow,
            // because thousands of clients may stop here.
            Ok(_) => {
                sleep(pause).await;
                pause *= 2;
            }
        }
    }
}
