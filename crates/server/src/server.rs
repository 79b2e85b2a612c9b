//! A member that serves the etcd v3 API and the HTTP API: start, stop and client connections.

mod secure;

use crate::base::spawn_local;
use crate::base::tls::{PortTls, Stream, client_port};
use crate::base::{Config, Error, LogMessage, close_when_silent, raise_file_limit};
use crate::http;
use crate::member::{Door, Log, Running, Stop, Waits, listen};
use crate::store::{Calls, Member, auto_compaction, disk_alarm, etcd, stall, sweep};
use crate::transactions::Transactions;
use crate::transport::{Caller, ClientConnection};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// Timeout for detecting a new client's protocol.
const SNIFF_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for telling a client that the member has not started.
const TURN_AWAY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time without traffic after which the kernel sends keep-alives to a client.
const CLIENT_IDLE: Duration = Duration::from_secs(30);
/// Interval between keep-alives to a client.
const CLIENT_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// A running member that serves the etcd v3 API. Dropping it stops the member like [`Server::stop`].
#[derive(Debug)]
pub struct Server {
    running: Running,
    clients: SocketAddr,
}

impl Server {
    /// Starts a member on its own thread. It writes its log messages to standard error, and waits while that
    /// is blocked. [`Server::start_with_log`] can avoid this.
    ///
    /// Raises this process's limit of open files, as far as the system allows.
    ///
    /// # Errors
    /// The reason why the member did not start, with a recommendation.
    pub fn start(config: Config) -> Result<Server, Error> {
        let name = config.name.clone();
        // Unlike `eprintln`, this does not panic if standard error was closed.
        Self::start_with_log(config, move |message| drop(writeln!(io::stderr(), "{name}: {message}")))
    }

    /// Starts a member like [`Server::start`], and sends its log messages to `log`.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_with_log(
        config: Config,
        log: impl Fn(&LogMessage<'_>) + Send + 'static,
    ) -> Result<Server, Error> {
        Self::begin(config, Box::new(log))
    }

    /// Starts a member. This function is not generic, so that the member is compiled with this crate, and not
    /// again in every program that starts one.
    fn begin(config: Config, log: Log) -> Result<Server, Error> {
        raise_file_limit(config.client_connections_max);
        let running = Running::begin(config, log, |config| (Calls::new(config), ClientPort))?;
        let clients = running.addresses.clients.expect("the API has an address");
        Ok(Server { running, clients })
    }

    /// Returns the listen address for clients.
    pub fn client_address(&self) -> SocketAddr {
        self.clients
    }

    /// Returns the listen address for peers.
    pub fn peer_address(&self) -> SocketAddr {
        self.running.addresses.peers
    }

    /// Returns a handle that can stop the member from any thread.
    pub fn stop_handle(&self) -> Stop {
        self.running.stop_handle()
    }

    /// True if the member is running.
    pub fn is_running(&self) -> bool {
        self.running.is_running()
    }

    /// Waits until the member stops.
    ///
    /// # Errors
    /// The reason for the stop, if it was not requested.
    pub fn wait(mut self) -> Result<(), Error> {
        self.running.join()
    }

    /// Stops the member. Waiting clients are told, and no acknowledged write is lost.
    ///
    /// # Errors
    /// The reason, if the member had already stopped because of an error.
    pub fn stop(mut self) -> Result<(), Error> {
        self.running.stop_handle().stop();
        self.running.join()
    }
}

struct ClientPort;

/// The open client port, and its TLS configuration if it uses TLS.
struct OpenPort {
    listener: TcpListener,
    tls: Option<Rc<PortTls>>,
}

impl Door<Calls> for ClientPort {
    type Open = OpenPort;

    async fn open(self, config: &Config) -> Result<(OpenPort, Option<SocketAddr>), Error> {
        let tls = client_port(&config.client_transport_security)
            .map_err(|why| Error::Config(vec![format!("clients: {why}")]))?;
        let (listener, address) = listen(config.client_address(), "clients").await?;
        Ok((OpenPort { listener, tls: tls.map(Rc::new) }, Some(address)))
    }

    async fn turn_away(OpenPort { listener, tls }: &OpenPort, waits: &Waits) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let (tls, waits) = (tls.clone(), waits.borrow().clone());
                    let answer = async move {
                        let stream = match tls {
                            Some(tls) => {
                                secure::accept(&tls, stream, |_| ()).await.ok().map(|(stream, _)| stream)
                            }
                            None => Some(Stream::Plain(stream)),
                        };
                        if let Some(stream) = stream {
                            http::turn_away(stream, waits).await;
                        }
                    };
                    tokio::task::spawn_local(timeout(TURN_AWAY_TIMEOUT, answer));
                }
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    fn welcome(member: &Rc<Member>, port: OpenPort) {
        spawn_local(auto_compaction::run(Rc::clone(member)));
        spawn_local(disk_alarm::watch(Rc::clone(member)));
        spawn_local(sweep::run(Rc::clone(member)));
        spawn_local(stall::watch(Rc::clone(member)));
        spawn_local(accept_clients(Transactions::start(member), port));
    }
}

/// Accepts client connections, forever.
async fn accept_clients(transactions: Transactions, OpenPort { listener, tls }: OpenPort) {
    let member = &transactions.member;
    let clients = Rc::clone(&member.calls.borrow().clients);
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                if member.is_stopping() {
                    continue;
                }
                let Some(admitted) = clients.admit(address.ip()) else { continue };
                let (transactions, tls) = (transactions.clone(), tls.clone());
                spawn_local(async move {
                    // A connection without a request is idle, also before and during its handshake.
                    tokio::select! {
                        () = admitted.must_close() => {}
                        () = serve_client(&transactions, tls.as_deref(), stream, admitted.client()) => {}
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
    let begun = match tls {
        Some(tls) => secure::begin(&transactions.member, tls, stream, client).await,
        None => match timeout(SNIFF_TIMEOUT, speaks_http2(&stream)).await {
            Ok(Some(is_http2)) => Some((Stream::Plain(stream), is_http2)),
            Ok(None) | Err(_) => None,
        },
    };
    match begun {
        Some((stream, true)) => {
            let caller = Caller::new(&stream, client);
            etcd::serve(&transactions.member, stream, &caller).await;
        }
        Some((stream, false)) => http::serve(transactions, stream, client).await,
        None => {}
    }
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
