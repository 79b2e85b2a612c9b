//! The ports for clients. All share the certificates, the limits on connections, and the wait for admission.

mod connection;
mod cors;
mod http;
mod secure;
mod workers;

use self::connection::{Api, Port};
use self::http::Audience;
use self::workers::Workers;
use crate::api::consul;
use crate::api::http::forwarded;
use crate::config::{Config, Url};
use crate::handle::Handle;
use crate::host::{self, Host, Runtime};
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_replica::Readiness;
use synod_runtime::Error;
use synod_runtime::runtime::{Listener, Waits, is_public, listen};
use synod_runtime::task::{spawn_connection, spawn_local};
use synod_runtime::tls::{client_port, outgoing};
use synod_service::member::health::Exposure;
use tokio::io::DuplexStream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;

/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Interval at which a starting member checks if it can serve clients.
const READY_POLL: Duration = Duration::from_millis(20);

/// The ports for clients and for monitoring, before they are opened.
pub(crate) struct ClientPorts {
    /// Set when the member can serve clients for the first time.
    pub(crate) has_been_ready: Arc<AtomicBool>,
}

/// An open port.
pub(crate) struct OpenPort {
    listener: TcpListener,
    port: Port,
    /// The same port for UDP.
    datagrams: Option<consul::datagrams::Bound>,
    /// Its description, if other machines can ask for data there without a certificate.
    exposure: Option<String>,
}

/// Returns the ports to open, with their names in messages. The first is the member's address for clients.
fn wanted_ports(config: &Config) -> Vec<(Vec<Url>, Api, &'static str)> {
    let [consul, dns] = config.consul_urls();
    vec![
        (config.client_urls(), Api::Etcd(Audience::Clients), "clients"),
        (consul, Api::Etcd(Audience::Consul), "Consul's clients"),
        (dns, Api::Dns, "DNS"),
        (config.listen_metrics_urls.clone(), Api::Etcd(Audience::Monitoring), "metrics"),
        (config.zookeeper_urls(), Api::ZooKeeper, "ZooKeeper's clients"),
    ]
}

impl Listener<Host> for ClientPorts {
    type Open = (ClientPorts, Vec<OpenPort>);

    async fn open(self, config: &Config) -> Result<(Self::Open, Option<SocketAddr>), Error> {
        let security = &config.client_transport_security;
        let tls = client_port(security)
            .map_err(|why| Error::Config(vec![format!("clients: {why}")]))?
            .map(Arc::new);
        let mut ports = Vec::new();
        let mut first = None;
        for (urls, api, what) in wanted_ports(config) {
            for Url { has_tls, address } in &urls {
                let (listener, address) = listen(address, what).await?;
                let needs_certificates = *has_tls && security.trusted_ca_file.is_some();
                let has_data = api != Api::Etcd(Audience::Monitoring);
                let exposure = (has_data && is_public(address) && !needs_certificates)
                    .then(|| format!("{address} ({what})"));
                first.get_or_insert(address);
                let datagrams = if api == Api::Dns { Some(bind_udp(address)?) } else { None };
                let port = Port { api, tls: tls.clone().filter(|_| *has_tls) };
                ports.push(OpenPort { listener, port, datagrams, exposure });
            }
        }
        outgoing::configure(security);
        Ok(((self, ports), first))
    }

    async fn reject((_, ports): &Self::Open, waits: &Waits) {
        join_all(ports.iter().map(|port| reject_clients(port, waits))).await;
    }

    fn serve(member: &Rc<Runtime>, (ClientPorts { has_been_ready }, ports): Self::Open) {
        let exposure = Exposure {
            client_ports: ports.iter().filter_map(|port| port.exposure.clone()).collect(),
            allows_unauthenticated: member.config.allow_unauthenticated,
            peer_port: member.config.unprotected_peer_address(),
        };
        member.service().exposure.replace(exposure);
        host::start(member);
        let workers = Rc::new(match member.config.worker_count() {
            0 => Workers::on_this_thread(host::handle(member)),
            count => match Workers::start((0..count).map(|_| host::connect(member))) {
                Ok(workers) => workers,
                Err(error) => return member.fail(Error::System { what: "a thread", error }),
            },
        });
        if let Some(tls) = ports.iter().find_map(|open| open.port.tls.clone()) {
            spawn_local(secure::follow_files(tls));
        }
        for port in ports {
            spawn_local(accept_clients(host::handle(member), Rc::clone(&workers), port));
        }
        spawn_local(accept_tunnels(member.accept_tunnels(), workers));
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

fn bind_udp(address: SocketAddr) -> Result<consul::datagrams::Bound, Error> {
    consul::datagrams::Bound::new(address).map_err(|error| {
        Error::Config(vec![format!("cannot listen at {address} for UDP ({error}): choose another port")])
    })
}

/// Rejects client connections, forever.
async fn reject_clients(open: &OpenPort, waits: &Waits) {
    loop {
        let (stream, _) = accept(&open.listener).await;
        let port = open.port.clone();
        let why = waits.borrow().clone();
        spawn_connection(async move { connection::reject(&port, stream, why).await });
    }
}

/// Accepts client connections and assigns them to the workers, forever.
async fn accept_clients(handle: Handle, workers: Rc<Workers>, open: OpenPort) {
    if let Some(socket) = open.datagrams {
        workers.assign(|handle, _| {
            spawn_local(consul::dns::serve_udp(handle, socket));
        });
    }

    loop {
        let (stream, address) = accept(&open.listener).await;
        if !handle.is_stopping()
            && let Ok(socket) = stream.into_std()
        {
            let admitted = handle.clients().admit(address.ip());
            let port = open.port.clone();
            workers.assign(|handle, load| {
                spawn_connection(async move {
                    connection::serve(handle, port, socket, admitted).await;
                    drop(load);
                });
            });
        }
    }
}

/// Assigns the tunnels in which other members forward requests to the workers, forever.
async fn accept_tunnels(mut tunnels: UnboundedReceiver<DuplexStream>, workers: Rc<Workers>) {
    while let Some(tunnel) = tunnels.recv().await {
        workers.assign(|handle, load| {
            spawn_connection(async move {
                forwarded::serve(&handle, tunnel, None).await;
                drop(load);
            });
        });
    }
}

async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            // Probably out of file descriptors. Existing connections continue.
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}
