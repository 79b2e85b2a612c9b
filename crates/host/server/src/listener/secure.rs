//! TLS connections of clients.

use super::connection::speaks_http2;
use crate::handle::Handle;
use crate::net::grpc::{self, Accepted, Bounds};
use crate::net::http1::{self, ApiError};
use crate::net::{Caller, ClientConnection, policy};
use http::StatusCode;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use synod_api::error::ErrorCode;
use synod_etcd::{Code, Refusal};
use synod_protocols::NodeId;
use synod_runtime::tls::{self, PortTls, Presented, Stream};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Time for which a client without TLS is told to use it.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two looks at the files of the client port.
const FILES_POLL: Duration = Duration::from_secs(1);
/// First byte of every TLS connection.
const TLS_HANDSHAKE: u8 = 22;
/// Answer to a client without TLS.
const USE_TLS: &str = "this member accepts only TLS connections: use https:// in its address";

/// Performs the handshake with a client. Returns the connection, and true if the client speaks HTTP/2.
async fn accept(tls: &PortTls, socket: TcpStream) -> io::Result<(Stream, bool)> {
    let accepted = tls::accept(Arc::clone(&tls.current().config), socket).await?;
    let is_http2 = accepted.get_ref().1.alpn_protocol().is_some_and(|name| name == b"h2");
    Ok((Stream::Tls(Box::new(accepted.into())), is_http2))
}

/// Begins the connection of a client, as [`accept`]. Returns `None` if there is none: the client has
/// disconnected, was refused, or was told to use TLS.
pub(super) async fn begin(
    handle: &Handle,
    tls: &PortTls,
    socket: TcpStream,
    client: &Arc<ClientConnection>,
) -> Option<(Stream, bool)> {
    let address = socket.peer_addr().ok()?;
    let handshake = async {
        if is_plain(&socket).await? {
            let explaining = explain(handle, socket, client);
            // Ignore a timeout: the client had time enough to read the answer.
            let _ = timeout(EXPLAIN_TIMEOUT, explaining).await;
            return Ok(None);
        }
        accept(tls, socket).await.map(Some)
    };
    let limit = client.handshake_timeout();
    let why = match timeout(limit, handshake).await {
        Ok(Ok(accepted)) => return accepted,
        // Other errors come from clients that only test the port.
        Ok(Err(error)) => tls::explain(error.get_ref()?.downcast_ref::<rustls::Error>()?),
        Err(_) => format!("no handshake within {limit:?}. On a slow network, raise election-timeout"),
    };
    handle.clients().warnings.warn(NodeId(0), format!("refused a client from {}: TLS: {why}", address.ip()));
    None
}

/// Waits until the port would no longer accept a client's certificate, and logs that.
pub(super) async fn revoked(handle: &Handle, tls: Option<&PortTls>, presented: &Presented, caller: &Caller) {
    let Some(tls) = tls else { return pending().await };
    let why = tls::explain(&tls.revoked(presented).await);
    let host = caller.address.map_or("an unknown address".to_owned(), |address| address.ip().to_string());
    handle.clients().warnings.warn(NodeId(0), format!("closed a connection from {host}: TLS: {why}"));
}

/// Looks for changed files, forever. Otherwise only a new connection would notice a revocation.
pub(super) async fn follow_files(tls: Arc<PortTls>) {
    loop {
        sleep(FILES_POLL).await;
        tls.current();
    }
}

/// Begins the connection of a client while the member has not started. Returns `None` as [`begin`] does.
pub(super) async fn begin_before_start(tls: &PortTls, socket: TcpStream) -> Option<Stream> {
    if is_plain(&socket).await.ok()? {
        refuse_http1(socket).await;
        return None;
    }
    accept(tls, socket).await.ok().map(|(stream, _)| stream)
}

/// True if a client begins without TLS.
async fn is_plain(socket: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    Ok(socket.peek(&mut first).await? == 1 && first[0] != TLS_HANDSHAKE)
}

/// Answers the requests of a client without TLS with the advice to use it.
async fn explain(handle: &Handle, socket: TcpStream, client: &Arc<ClientConnection>) {
    match speaks_http2(&socket).await {
        Some(true) => {
            let bounds = Bounds {
                streams_max: 1,
                message_bytes_max: 0,
                header_bytes_max: 16 << 10,
                response_timeout: EXPLAIN_TIMEOUT,
                is_gateway: false,
            };
            let refuse = |_: &str| Err::<(), Refusal>(Refusal::new(Code::FailedPrecondition, USE_TLS));
            let policy = policy(handle.config());
            let ignore = |_: Accepted<()>| ();
            let methods = (refuse, |(): &()| false);
            grpc::serve(Stream::Plain(socket), client, &policy, bounds, || false, methods, ignore).await;
        }
        Some(false) => refuse_http1(socket).await,
        None => {}
    }
}

async fn refuse_http1(socket: TcpStream) {
    let error = ApiError::new(StatusCode::BAD_REQUEST, ErrorCode::TlsRequired, USE_TLS);
    http1::refuse(Stream::Plain(socket), &error).await;
}
