//! `synod agent`: the sockets and the file of a Consul agent on an application's machine.
//!
//! [`synod_consul::agent`] explains the design, and makes the decisions. Everything runs on one thread.

mod config;
mod dns;
mod file;
mod heartbeats;
mod local;
mod members;
mod requests;
mod tokens;

pub use config::{AgentConfig, AgentError};
pub use ipnet::IpNet;

use crate::api::consul::datagrams::Bound;
use crate::config::Config;
use crate::net::{ClientConnection, Clients};
use crate::probes::Lookups;
use file::Store;
use members::Members;
use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_consul::agent::{Contact, Runner, Start, Timing, Token};
use synod_consul::api::relayed;
use synod_consul::{Agent, Key};
use synod_protocols::Time;
use synod_runtime::runtime::is_public;
use synod_runtime::task::spawn_connection;
use synod_runtime::tls::{Security, outgoing};
use synod_storage::files::{file_limit, raise_file_limit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, timeout};

/// Maximum number of connections on both ports. As on a member, a new one then replaces an idle one.
const CONNECTIONS_MAX: u64 = 2_048;
/// Open files for each connection: its own, one to a member, and as many again for checks and heartbeats.
const FILES_PER_CONNECTION: u64 = 4;
/// Requests and responses get as much memory as on a member with this budget, in bytes. Additional ones wait.
const MEMORY_BYTES: u64 = 256 << 20;
/// Pause after a connection could not be accepted, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum time for which an agent tries to leave. Its lease then expires instead.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(8);
/// The file with Linux's id of the current boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The way in which an agent stops. It keeps its registrations in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It deletes its node from the catalog, which ends its sessions.
    Leave,
    /// It keeps its node, because it will start again within its lease.
    Restart,
}

/// The state that the tasks of an agent share.
struct Shared {
    agent: Agent,
    /// The value of [`relayed::HEADER`].
    identity: String,
    runner: RefCell<Runner>,
    store: Store,
    members: Members,
    /// Locked while the hash of a token is computed, so that these take at most one core.
    hashing: Arc<Mutex<()>>,
    /// The header `Authorization` of the agent's own requests.
    authorization: Option<String>,
    allows_unauthenticated: bool,
    networks: Vec<IpNet>,
    lookups: Lookups,
    clients: Arc<Clients>,
    started: Instant,
    contact: watch::Sender<Contact>,
    /// Notified when the runner must be polled.
    input: Notify,
    /// Notified after each poll.
    progress: Notify,
    is_leaving: Cell<bool>,
    /// Notified when a client has made the agent leave, and has its response.
    left: Notify,
}

/// Runs an agent until `stop` is ready, or a client tells it to leave. Dropping the future is like a crash.
///
/// # Errors
/// The configuration is invalid, or a port or the data directory cannot be used.
pub async fn run(config: AgentConfig, stop: impl Future<Output = Stop>) -> Result<(), AgentError> {
    let seeds = members::seeds(&config)?;
    let members = Members::new(&config)?;
    let start = Start {
        node: config.node.clone(),
        boot: std::fs::read_to_string(BOOT_ID).unwrap_or_default(),
        key: Key(RandomState::new().hash_one(())),
        seeds: seeds.clone(),
    };
    if !config.data_dir.exists() {
        config.former_data_dirs.iter().try_for_each(|former| file::check_former(former, start.clone()))?;
    }
    let (store, file) = Store::open(&config.data_dir, start)?;
    // The address must be the same after a restart, so the learned members count only as a last resort.
    let identify =
        |members: &[String]| config.identify(members.iter().map(|it| members::authority(it)), file.key());
    let agent = identify(&seeds).or_else(|_| identify(&file.members(None)))?;
    let failed = |option, address: &str| {
        let address = address.to_owned();
        move |source| AgentError::Listen { option, address, source }
    };
    let AgentConfig { listen, dns_listen, .. } = &config;
    let http = TcpListener::bind(listen).await.map_err(failed("--listen-consul", listen))?;
    let dns_tcp = TcpListener::bind(dns_listen).await.map_err(failed("--listen-dns", dns_listen))?;
    let dns_udp = dns_tcp.local_addr().and_then(Bound::new).map_err(failed("--listen-dns", dns_listen))?;
    tracing::info!("node {} at {}: HTTP at {listen}, DNS at {dns_listen}", agent.node, agent.address);

    raise_file_limit(0);
    outgoing::configure(&Security { trusted_ca_file: config.tls.trusted_ca.clone(), ..Security::default() });
    let runner = Runner::new(Time::ZERO, agent.clone(), Timing::REMOTE, file);
    let shared = Rc::new(Shared {
        networks: config.networks(&agent),
        identity: relayed::header(&agent),
        agent,
        store,
        members,
        hashing: Arc::default(),
        authorization: config.authorization,
        allows_unauthenticated: config.allows_unauthenticated,
        lookups: Lookups::default(),
        clients: Clients::new(&Config {
            memory: MEMORY_BYTES,
            client_connections_max: CONNECTIONS_MAX.min(file_limit() / FILES_PER_CONNECTION) as usize,
            ..Config::default()
        }),
        started: Instant::now(),
        contact: watch::Sender::new(runner.contact()),
        runner: RefCell::new(runner),
        input: Notify::new(),
        progress: Notify::new(),
        is_leaving: Cell::new(false),
        left: Notify::new(),
    });
    // A full disk must not take the existing services down. `keep_saving` tries again, and reports it.
    let saved = shared.store.save(&shared.runner).await;
    if shared.store.is_new {
        saved?;
    }

    let serve = async {
        tokio::select! {
            () = heartbeats::run(&shared) => {}
            () = heartbeats::keep_saving(&shared) => {}
            () = tokens::complete(&shared) => {}
            () = accept(&shared, http, requests::serve) => {}
            () = accept(&shared, dns_tcp, dns::serve_tcp) => {}
            () = dns::serve_udp(&shared, dns_udp) => {}
            () = async { shared.stop(stop.await).await } => {}
            () = shared.end_of_leaving() => {}
        }
    };
    LocalSet::new().run_until(serve).await;
    shared.store.save(&shared.runner).await
}

impl Shared {
    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    async fn sleep_until(&self, time: Time) {
        tokio::time::sleep_until(self.started + time.since(Time::ZERO)).await;
    }

    /// True if a client may use the agent now. Members see only the agent's address and certificate, so they
    /// cannot keep other machines out while authentication is not enabled.
    fn serves(&self, client: Option<SocketAddr>) -> bool {
        !client.is_none_or(is_public) || self.allows_unauthenticated || self.runner.borrow().needs_tokens()
    }

    /// Waits until a condition about the runner is true.
    async fn until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            self.progress.notified().await;
        }
    }

    /// Waits for a member's response, but not while the heartbeats reach none.
    async fn unless_failing<T>(&self, response: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.until(|| self.contact.borrow().is_failing) => None,
            response = response => Some(response),
        }
    }

    /// Prepares the end of the process.
    async fn stop(&self, stop: Stop) {
        if stop == Stop::Restart {
            return self.runner.borrow_mut().hand_over();
        }
        self.is_leaving.set(true);
        self.runner.borrow_mut().leave();
        self.input.notify_one();
        match timeout(LEAVE_TIMEOUT, self.until(|| self.runner.borrow().has_left())).await {
            Ok(()) => tracing::info!("the agent has left"),
            Err(_) => {
                tracing::warn!("cannot leave, because no member responds: the node fails with its lease")
            }
        }
    }

    /// Waits until a client has made the agent leave, even if it disconnects before its response.
    async fn end_of_leaving(&self) {
        self.until(|| self.is_leaving.get()).await;
        let _ = timeout(2 * LEAVE_TIMEOUT, self.left.notified()).await;
    }

    /// Returns the headers of a request that the agent makes for an application.
    fn headers_for<'a>(&'a self, Token(token): &'a Token) -> Vec<(&'a str, &'a str)> {
        let authorization = (!token.is_empty()).then_some(("authorization", token.as_str()));
        authorization.into_iter().chain([(relayed::HEADER, self.identity.as_str())]).collect()
    }

    fn own_headers(&self) -> Vec<(&str, &str)> {
        self.authorization.iter().map(|value| ("authorization", value.as_str())).collect()
    }
}

async fn accept<F: Future<Output = ()> + 'static>(
    shared: &Rc<Shared>,
    listener: TcpListener,
    serve: fn(Rc<Shared>, TcpStream, Arc<ClientConnection>) -> F,
) {
    loop {
        let Ok((socket, address)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let admitted = shared.clients.admit(address.ip());
        // Ignore errors: only latency depends on this.
        let _ = socket.set_nodelay(true);
        let serving = serve(Rc::clone(shared), socket, Arc::clone(admitted.client()));
        spawn_connection(async move {
            tokio::select! {
                () = admitted.must_close() => {}
                () = serving => {}
            }
        });
    }
}
