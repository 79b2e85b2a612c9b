//! The client port of a member with etcd's API. It serves gRPC and HTTP/1.1.

mod secure;

use crate::config::Config;
use crate::etcd::{EtcdService, Member, api};
use crate::http;
use crate::transactions::Transactions;
use crate::transport::{Caller, ClientConnection};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_runtime::Error;
use synod_runtime::os::close_when_silent;
use synod_runtime::runtime::{Listener, Waits, is_public, listen};
use synod_runtime::task::spawn_local;
use synod_runtime::tls::{PortTls, Stream, client_port, outgoing};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// Timeout for detecting a new client's protocol.
const SNIFF_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for telling a client that the member has not started.
const REJECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for which a client of a new member waits until that has caught up. It is rejected then.
const ADMISSION_WAIT: Duration = Duration::from_millis(800);
/// Time without traffic after which the kernel sends keep-alives to a client.
const CLIENT_IDLE: Duration = Duration::from_secs(30);
/// Interval between keep-alives to a client.
const CLIENT_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The client port, before it is opened.
pub(crate) struct ClientPort {
    /// Runs when the member has started, before the first client is accepted.
    pub(crate) on_start: fn(&Rc<Member>),
}

/// The open client port, and its TLS configuration if it uses TLS.
pub(crate) struct OpenPort {
    port: ClientPort,
    listener: TcpListener,
    tls: Option<Rc<PortTls>>,
}

impl Listener<EtcdService> for ClientPort {
    type Open = OpenPort;

    async fn open(self, config: &Config) -> Result<(OpenPort, Option<SocketAddr>), Error> {
        let tls = client_port(&config.client_transport_security)
            .map_err(|why| Error::Config(vec![format!("clients: {why}")]))?;
        let (listener, address) = listen(config.client_address(), "clients").await?;
        outgoing::configure(&config.client_transport_security);
        if is_public(address) && config.client_transport_security.trusted_ca_file.is_none() {
            tracing::warn!(
                "other machines can reach the client port, and every client can read and change everything. \
                 To require certificates, see `synod cert --help`"
            );
        }
        Ok((OpenPort { port: self, listener, tls: tls.map(Rc::new) }, Some(address)))
    }

    async fn reject(OpenPort { listener, tls, .. }: &OpenPort, waits: &Waits) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let (tls, waits) = (tls.clone(), waits.borrow().clone());
                    spawn_local(async move { reject_client(tls.as_deref(), stream, waits).await });
                }
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    fn serve(member: &Rc<Member>, open: OpenPort) {
        (open.port.on_start)(member);
        spawn_local(accept_clients(Rc::clone(member), Transactions::start(member), open));
    }
}

/// Accepts client connections, forever.
async fn accept_clients(member: Rc<Member>, transactions: Transactions, open: OpenPort) {
    let OpenPort { listener, tls, .. } = open;
    let clients = Rc::clone(&member.service().clients);
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                if member.is_stopping() {
                    continue;
                }
                let Some(admitted) = clients.admit(address.ip()) else { continue };
                let (member, transactions, tls) = (Rc::clone(&member), transactions.clone(), tls.clone());
                spawn_local(async move {
                    // A connection without a request is idle, also before and during its handshake.
                    tokio::select! {
                        () = admitted.must_close() => {}
                        () = serve_client(&member, &transactions, tls.as_deref(), stream, admitted.client()) => {}
                    }
                });
            }
            // Probably out of file descriptors. Existing connections continue.
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Detects a client's protocol and serves the connection. With TLS, the handshake determines the protocol.
async fn serve_client(
    member: &Rc<Member>,
    transactions: &Transactions,
    tls: Option<&PortTls>,
    stream: TcpStream,
    client: &Rc<ClientConnection>,
) {
    // Otherwise connections to crashed clients would count forever.
    let tuned = stream
        .set_nodelay(true)
        .and_then(|()| close_when_silent(&stream, CLIENT_IDLE, CLIENT_PROBE_INTERVAL));
    if tuned.is_err() {
        return;
    }
    if !await_admission(member).await {
        let why = format!("this member is new, and has not caught up yet ({})", member.readiness());
        return reject_client(tls, stream, why).await;
    }
    let begun = match tls {
        Some(tls) => secure::begin(member, tls, stream, client).await,
        None => match timeout(SNIFF_TIMEOUT, speaks_http2(&stream)).await {
            Ok(Some(is_http2)) => Some((Stream::Plain(stream), is_http2)),
            Ok(None) | Err(_) => None,
        },
    };
    match begun {
        Some((stream, true)) => {
            let caller = Caller::new(&stream, client);
            api::serve(member, stream, &caller).await;
        }
        Some((stream, false)) => http::serve(transactions, stream, client).await,
        None => {}
    }
}

/// Waits until the state has the users that the cluster had when this member was added. Returns false after
/// [`ADMISSION_WAIT`].
async fn await_admission(member: &Member) -> bool {
    let deadline = Instant::now() + ADMISSION_WAIT;
    while !member.has_applied_admission() {
        let (next, left) =
            (member.applied_index().next(), deadline.saturating_duration_since(Instant::now()));
        if left.is_zero() || member.wait_for_index(next, left).await.is_err() {
            return false;
        }
    }
    true
}

/// Tells a client why the member has not started.
async fn reject_client(tls: Option<&PortTls>, stream: TcpStream, why: String) {
    let answer = async {
        let stream = match tls {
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

/// Returns true if a client begins HTTP/2, and `None` if it disconnects. HTTP/2 begins with `PRI`, which is
/// not an HTTP/1 method.
async fn speaks_http2(stream: &TcpStream) -> Option<bool> {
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
