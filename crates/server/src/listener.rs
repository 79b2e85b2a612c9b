//! The ports for clients. All share the certificates, the limits on connections, and the wait for admission.

mod cors;
mod http;
mod secure;

use self::http::Audience;
use crate::api::consul;
use crate::config::{Config, Url};
use crate::host::{Host, Member};
use crate::net::{Caller, ClientConnection, Metered};
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use synod_replica::Readiness;
use synod_runtime::Error;
use synod_runtime::os::close_when_silent;
use synod_runtime::runtime::{Listener, Waits, is_public, listen};
use synod_runtime::task::spawn_local;
use synod_runtime::tls::{PortTls, Stream, client_port, outgoing};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

/// Timeout for detecting a new client's protocol.
const SNIFF_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for telling a client that the member has not started.
const REJECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for which a client of a new or restarted member waits for it. It is rejected then.
const ADMISSION_WAIT: Duration = Duration::from_millis(800);
/// Time without traffic after which the kernel sends keep-alives to a client.
const CLIENT_IDLE: Duration = Duration::from_secs(30);
/// Interval between keep-alives to a client.
const CLIENT_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which a starting member checks if it can serve clients.
const READY_POLL: Duration = Duration::from_millis(20);

/// The ports for clients and for monitoring, before they are opened.
pub(crate) struct ClientPorts {
    /// Set when the member can serve clients for the first time.
    pub(crate) has_been_ready: Arc<AtomicBool>,
}

/// An open port, and its TLS configuration if it uses TLS.
pub(crate) struct OpenPort {
    listener: TcpListener,
    tls: Option<Rc<PortTls>>,
    api: Api,
    /// The same port for UDP.
    datagrams: Option<UdpSocket>,
}

/// Protocol of a port.
#[derive(Clone, Copy, PartialEq)]
enum Api {
    /// Names of Consul's catalog.
    Dns,
    /// gRPC and HTTP/1.1.
    Etcd(Audience),
    ZooKeeper,
}

/// Returns the ports to open, with their names in messages. The first is the member's address for clients.
fn wanted_ports(config: &Config) -> Vec<(Vec<Url>, Api, &'static str)> {
    let [consul, dns] = config.consul_urls();
    vec![
        (config.client_urls(), Api::Etcd(Audience::Clients), "clients"),
        (consul, Api::Etcd(Audience::Consul), "Consul's clients"),
        (dns, Api::Dns, "DNS"),
        (config.listen_metrics_urls.clone(), Api::Etcd(Audience::Monitoring), "metrics"),
        (config.zookeeper.urls(), Api::ZooKeeper, "ZooKeeper's clients"),
    ]
}

impl Listener<Host> for ClientPorts {
    type Open = (ClientPorts, Vec<OpenPort>);

    async fn open(self, config: &Config) -> Result<(Self::Open, Option<SocketAddr>), Error> {
        let security = &config.client_transport_security;
        let tls =
            client_port(security).map_err(|why| Error::Config(vec![format!("clients: {why}")]))?.map(Rc::new);
        let mut ports = Vec::new();
        let mut first = None;
        for (urls, api, what) in wanted_ports(config) {
            for Url { has_tls, address } in &urls {
                let (listener, address) = listen(address, what).await?;
                let needs_certificates = *has_tls && security.trusted_ca_file.is_some();
                let is_read_only = matches!(api, Api::Etcd(Audience::Monitoring) | Api::Dns);
                if !is_read_only && is_public(address) && !needs_certificates {
                    tracing::warn!(
                        "other machines can reach the port for {what}, and every client can read and \
                         change everything. To require certificates, see `synod cert --help`"
                    );
                }
                first.get_or_insert(address);
                let datagrams = if api == Api::Dns { Some(bind_udp(address).await?) } else { None };
                ports.push(OpenPort { listener, datagrams, tls: tls.clone().filter(|_| *has_tls), api });
            }
        }
        outgoing::configure(security);
        Ok(((self, ports), first))
    }

    async fn reject((_, ports): &Self::Open, waits: &Waits) {
        join_all(ports.iter().map(|port| reject_clients(port, waits))).await;
    }

    fn serve(member: &Rc<Member>, (ClientPorts { has_been_ready }, ports): Self::Open) {
        crate::host::start(member);
        for port in ports {
            spawn_local(accept_clients(Rc::clone(member), port));
        }
        let member = Rc::clone(member);
        spawn_local(async move {
            while !(member.has_applied_admission()
                && matches!(member.readiness(), Readiness::Ready | Readiness::DiskFull))
            {
                sleep(READY_POLL).await;
            }
            if member.service().group_settings.is_further_group
                && member.state().keyspaces().division().is_none()
            {
                tracing::info!("serves no clients until `synod group add` has added this group");
            }
            has_been_ready.store(true, Ordering::Relaxed);
        });
    }
}

async fn bind_udp(address: SocketAddr) -> Result<UdpSocket, Error> {
    UdpSocket::bind(address).await.map_err(|error| {
        Error::Config(vec![format!("cannot listen at {address} for UDP ({error}): choose another port")])
    })
}

/// Rejects client connections, forever.
async fn reject_clients(OpenPort { listener, tls, api, .. }: &OpenPort, waits: &Waits) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let tls = tls.clone();
                let api = *api;
                let waits = waits.borrow().clone();
                spawn_local(async move { reject_client((tls.as_deref(), api), stream, waits).await });
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Accepts client connections, forever.
async fn accept_clients(member: Rc<Member>, open: OpenPort) {
    let OpenPort { listener, tls, api, datagrams } = open;
    if let Some(socket) = datagrams {
        spawn_local(consul::dns::serve_udp(crate::host::handle(&member), socket));
    }
    let clients = Arc::clone(&member.service().clients);
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                if member.is_stopping() {
                    continue;
                }
                let Some(admitted) = clients.admit(address.ip()) else { continue };
                let member = Rc::clone(&member);
                let tls = tls.clone();
                synod_runtime::task::spawn_connection(async move {
                    let port = (tls.as_deref(), api);
                    // A connection without a request is idle, also before and during its handshake.
                    tokio::select! {
                     () = admitted.must_close() => {}
                     _ = serve_client(&member,  port, stream, admitted.client()) => {}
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

    (tls, api): (Option<&PortTls>, Api),
    stream: TcpStream,
    client: &Arc<ClientConnection>,
) -> Option<()> {
    // Otherwise connections to crashed clients would count forever.
    let tuned = stream
        .set_nodelay(true)
        .and_then(|()| close_when_silent(&stream, CLIENT_IDLE, CLIENT_PROBE_INTERVAL));
    tuned.ok()?;
    if !await_admission(member).await {
        let why = format!(
            "this member is new or has restarted, and has not caught up yet ({})",
            member.readiness()
        );
        Box::pin(reject_client((tls, api), stream, why)).await;
        return None;
    }
    if api == Api::Etcd(Audience::Clients) && is_link(&stream).await? {
        return Box::pin(crate::groups::serve(&crate::host::handle(member), stream, client)).await;
    }
    let begun = match tls {
        Some(tls) => Box::pin(secure::begin(member, tls, stream, client)).await,
        None => match timeout(SNIFF_TIMEOUT, speaks_http2(&stream)).await {
            Ok(Some(is_http2)) => Some((Stream::Plain(stream), is_http2)),
            Ok(None) | Err(_) => None,
        },
    };
    let (stream, is_http2) = begun?;
    let caller = Caller::new(&stream, client, &member.config);
    serve_api(member, (api, is_http2), stream, caller).await;
    Some(())
}

/// Serves a client that is identified. `subject` is that of its certificate.
async fn serve_api(member: &Member, (api, is_http2): (Api, bool), stream: Stream, caller: Caller) {
    match api {
        Api::Etcd(Audience::Clients) if is_http2 => {
            let clients = Arc::clone(&member.service().clients);
            // Without the boxes, each connection would need the memory of the largest protocol.
            Box::pin(crate::api::etcd::serve(
                &crate::host::handle(member),
                Metered { stream, traffic: &clients.calls.traffic },
                &caller,
            ))
            .await;
        }
        _ if is_http2 => {}
        Api::Dns => Box::pin(consul::dns::serve_tcp(&crate::host::handle(member), stream)).await,
        Api::ZooKeeper => {
            Box::pin(crate::api::zookeeper::serve(&crate::host::handle(member), stream, caller)).await
        }
        Api::Etcd(audience) => {
            Box::pin(http::serve(&crate::host::handle(member), stream, caller, audience)).await
        }
    }
}

/// Waits until the state has the users from when this member was added, or last ran. Returns false after
/// [`ADMISSION_WAIT`].
async fn await_admission(member: &Member) -> bool {
    let deadline = Instant::now() + ADMISSION_WAIT;
    while !member.has_applied_admission() {
        let next = member.applied_index().next();
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || member.wait_for_index(next, left).await.is_err() {
            return false;
        }
    }
    true
}

/// Tells a client why the member has not started.
async fn reject_client((tls, api): (Option<&PortTls>, Api), stream: TcpStream, why: String) {
    // That protocol has no message for it.
    if api == Api::ZooKeeper {
        return;
    }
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

/// Returns true if a connection is a link from a group, and `None` if it sends nothing.
async fn is_link(stream: &TcpStream) -> Option<bool> {
    let mut first = [0];
    let count = timeout(SNIFF_TIMEOUT, stream.peek(&mut first)).await.ok()?.ok()?;
    (count == 1).then_some(first[0] == crate::groups::MARK)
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
