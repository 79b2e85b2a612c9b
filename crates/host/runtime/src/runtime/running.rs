//! A member's thread, from opening its ports to unlocking its data directory.

use super::admission::{self, Waits};
use super::watchdog::Watchdog;
use super::{Listener, Runtime, Service, protection};
use crate::Error;
use crate::config::{Config, REQUEST_BYTES_MAX_MAX, Settings};
use crate::keys::{random, random_number};
use crate::os::clock;
use crate::task::{Supervisor, describe_panic, spawn_local};
use crate::tls::PeerTls;
use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use synod_protocols::log::{Lease, LogLimits, Role, Timing};
use synod_replica::bootstrap::Applicant;
use synod_replica::identity::{Identity, LogState, Origin};
use synod_replica::{Change, Request};
use synod_replica::{LogProtocol, Outbox, Replica, ReplicaConfig, ReplicaLimits, StartError, StateMachine};
use synod_storage::{Directory, DirectoryError, DiskThread, FileDisk};
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::{Notify, mpsc as mpsc_async};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::dispatcher;
use tracing::subscriber::NoSubscriber;

/// Allowance for log entries that are larger than a client's request, in bytes. Transactions and sagas record
/// more than the request.
const PROCESS_BYTES_MAX: usize = 4 << 20;
/// Interval at which a member dials unconnected members. A member that lost its disk or was removed does not
/// dial by itself, and learns of it from this connection.
const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which a stopping member continues to send completed responses.
const FAREWELL: Duration = Duration::from_millis(50);
/// Maximum time for which a member finishes its requests before a planned stop.
const DRAIN_MAX: Duration = Duration::from_secs(6);
/// Interval at which it checks for their end.
const DRAIN_POLL: Duration = Duration::from_millis(2);
/// Maximum time for the leadership transfer before a planned stop, unless the election timeout is longer.
const TRANSFER_MAX: Duration = Duration::from_secs(3);
/// Time for which the old leader hands its requests over, and declines those that others still forward.
const LINGER: Duration = Duration::from_millis(500);

/// A running member. Dropping it stops the member.
#[derive(Debug)]
pub struct Running {
    stop: Stop,
    thread: Option<JoinHandle<Result<(), Error>>>,
    /// Listen addresses.
    pub addresses: Addresses,
}

/// Listen addresses of a member.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    /// Address for clients, if the service has one.
    pub clients: Option<SocketAddr>,
    /// Address for peers.
    pub peers: SocketAddr,
}

/// Handle to stop a member, usable from any thread.
#[derive(Clone, Debug)]
pub struct Stop(Arc<Requests>);

#[derive(Debug, Default)]
struct Requests {
    at_once: Notify,
    planned: Notify,
}

impl Stop {
    /// Requests the stop. The member ends within a fraction of a second.
    pub fn stop(&self) {
        self.0.at_once.notify_one();
    }

    /// Requests a planned stop. A leader first finishes its requests and transfers the leadership, which
    /// takes up to ten seconds by default. The clients of other members then see no errors.
    pub fn stop_after_transfer(&self) {
        self.0.planned.notify_one();
    }
}

impl Running {
    /// Starts a member with the service and the listener that `service` creates from `service_config`.
    /// Returns when the member has started, or with the error that prevented it.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, a port or the data directory cannot be used, or the cluster
    /// rejects the member.
    pub fn begin<S: Service, D: Listener<S>>(
        config: Config,
        service_config: S::Config,
        service: impl FnOnce(&S::Config) -> (S, D) + Send + 'static,
    ) -> Result<Running, Error> {
        let problems = config.problems();
        if !problems.is_empty() {
            return Err(Error::Config(problems));
        }
        let stop = Stop(Arc::default());
        let asked = Arc::clone(&stop.0);
        let (ready, started) = mpsc::channel();
        // Without a subscriber, the thread follows the global one, which the program may install later.
        let subscriber = dispatcher::get_default(|own| (!own.is::<NoSubscriber>()).then(|| own.clone()));
        let body = move || {
            let _subscriber = subscriber.as_ref().map(dispatcher::set_default);
            // With the highest level, so that no filter removes the name from a message.
            let _span = tracing::error_span!("member", name = config.name).entered();
            let service = service(&service_config);
            run(config, service_config, service, &asked, &ready)
        };
        let thread = thread::Builder::new()
            .name("synod".to_owned())
            .spawn(body)
            .map_err(|error| Error::System { what: "a thread", error })?;
        match started.recv() {
            Ok(addresses) => Ok(Running { stop, thread: Some(thread), addresses }),
            Err(_) => match thread.join() {
                Ok(Err(error)) => Err(error),
                Err(panic) => Err(panicked(&*panic)),
                Ok(Ok(())) => Err(Error::Fatal(
                    "the member ended before it had started: see the earlier log messages".to_owned(),
                )),
            },
        }
    }

    /// Returns a handle that can stop the member from any thread.
    pub fn stop_handle(&self) -> Stop {
        self.stop.clone()
    }

    /// True until the member's thread has ended.
    pub fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Waits until the member has stopped.
    ///
    /// # Errors
    /// Returns the error that stopped the member. A panic becomes [`Error::Fatal`].
    pub fn join(&mut self) -> Result<(), Error> {
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(result)) => result,
            Some(Err(panic)) => Err(panicked(&*panic)),
            None => Ok(()),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.stop();
        let _ = self.join();
    }
}

/// Agrees on a new cluster with the other founders, which must all have the backup `origin`, and returns this
/// member's identity. Blocks until all of them run. `directory` is blank, and provides the member's key.
///
/// # Errors
/// Fails if the peer port cannot be used, or if the others reject this member.
pub fn bootstrap_restored(
    config: &Config,
    directory: &Directory,
    clients: Option<String>,
    origin: Origin,
) -> Result<Identity, Error> {
    let me = Applicant { origin: Some(origin), ..admission::applicant(config, directory, clients) };
    event_loop()?.block_on(async {
        let (peers, address) = listen(config.peer_address(), "peers").await?;
        admission::seek(config, &me, (&peers, &protect(config, address)?), &Waits::default()).await
    })
}

fn event_loop() -> Result<LocalRuntime, Error> {
    let built = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    built.map_err(|error| Error::System { what: "an event loop", error })
}

fn panicked(panic: &(dyn Any + Send)) -> Error {
    Error::Fatal(format!("{}. Please report this bug", describe_panic(panic)))
}

/// Runs a member on this thread, from start to stop.
fn run<S: Service, D: Listener<S>>(
    config: Config,
    service_config: S::Config,
    (mut service, listener): (S, D),
    stop: &Arc<Requests>,
    ready: &mpsc::Sender<Addresses>,
) -> Result<(), Error> {
    let system = |what| move |error| Error::System { what, error };
    let runtime = event_loop()?;
    runtime
        .block_on(async {
            // Open the ports first: if one is taken, the start must not touch the disk.
            let (listener, clients) = listener.open(&service_config).await?;
            let (peers, address) = listen(config.peer_address(), "peers").await?;
            let tls = Arc::new(protect(&config, address)?);
            let addresses = Addresses { clients, peers: address };

            let mut directory = Directory::open(&config.data_dir, config.owner())?;
            if directory.identity().is_none() {
                // Report the start now: the caller may have to start other members before this one is
                // admitted.
                let _ = ready.send(addresses);
                let waits = Waits::default();
                let me = admission::applicant(&config, &directory, S::clients_at(&service_config));
                tokio::select! {
                    biased;
                    sought = admission::seek(&config, &me, (&peers, &*tls), &waits) => {
                        directory.adopt(sought?)?
                    }
                    () = D::reject(&listener, &waits) => unreachable!("clients are turned away for ever"),
                    () = stop.at_once.notified() => return Ok(Rc::new(RefCell::new(directory))),
                    () = stop.planned.notified() => return Ok(Rc::new(RefCell::new(directory))),
                }
            }
            protection::keep(&config)?;
            let identity = directory.identity().expect("it belongs to a member now").clone();
            let service_config = Settings::new(service_config, identity.clone(), Arc::clone(&tls));
            let settings = Settings::new(config, identity, tls);
            let mut disk = FileDisk::open(directory.log()).with_spares();
            let (persisted, done) = mpsc_async::unbounded_channel();
            let machine = service.machine(&service_config, &directory, persisted)?;
            let (replica, outbox) = start_replica(&settings, &directory, &mut disk, machine)?;
            let (disk, replies) = DiskThread::start(disk).map_err(system("a thread"))?;
            let watchdog =
                Watchdog::start(settings.election_timeout, replica.applying()).map_err(system("a thread"))?;

            let directory = Rc::new(RefCell::new(directory));
            let holds = (settings, Rc::clone(&directory));
            let member = Runtime::new(holds, (service_config, service), (replica, outbox), (disk, watchdog));
            supervise(Rc::clone(&member));
            let begun = Rc::clone(&member);
            spawn_local(async move {
                begun.begin().await;
                spawn_local(Rc::clone(&begun).accept_peers(peers));
                begun.introduce_to_all().await;
                begun.take_part();
                loop {
                    sleep(CALL_INTERVAL).await;
                    begun.call_unconnected().await;
                }
            });
            spawn_local(Rc::clone(&member).measure_lag());
            spawn_local(Rc::clone(&member).measure_round_trips());
            spawn_local(Rc::clone(&member).follow_tls_files());
            spawn_local(stop_as_planned(Rc::clone(&member), Arc::clone(stop)));
            D::serve(&member, listener);
            let _ = ready.send(addresses);
            let result = member.run(replies, done, &stop.at_once).await.map_err(|error| match error {
                Error::Fatal(why) if member.state().damage().is_some() => {
                    Error::of_state(&directory.borrow(), why)
                }
                other => other,
            });
            member.wind_up();
            S::after_turn(&member);
            sleep(FAREWELL).await;
            // Unlock the directory last, after the disk thread has ended with the member.
            drop(member);
            result.map(|()| directory)
        })
        .map(|directory| {
            drop(runtime);
            drop(directory);
        })
}

/// Stops the member when a background task panics.
fn supervise<S: Service>(member: Rc<Runtime<S>>) {
    let (supervisor, mut failures) = Supervisor::new();
    supervisor.install();
    spawn_local(async move {
        if let Some(why) = failures.recv().await {
            member.fail(Error::Fatal(why));
        }
    });
}

/// Waits for the request of a planned stop, and then lets the member stop as soon as nobody depends on it.
async fn stop_as_planned<S: Service>(member: Rc<Runtime<S>>, stop: Arc<Requests>) {
    stop.planned.notified().await;
    let has_peer = member.links().values().any(|link| link.connection.is_some());
    let deadline = Instant::now() + DRAIN_MAX;
    if has_peer {
        member.service_mut().begin_to_drain();
        drain(&member, deadline).await;
    }
    if has_peer && member.log_status().role == Role::Leader {
        let limit = TRANSFER_MAX.max(member.settings.peer_timeout());
        match timeout(limit, member.request(Request::Change(Change::TransferLeadership(None)))).await {
            Ok(Ok(_)) => {
                sleep(LINGER).await;
                drain(&member, deadline).await;
            }
            _ => tracing::warn!("no other member has taken the leadership: stopping nevertheless"),
        }
    }
    stop.at_once.notify_one();
}

/// Waits for the requests in progress. Those that take too long get an unknown outcome.
async fn drain<S: Service>(member: &Runtime<S>, deadline: Instant) {
    let drained = async {
        while !member.service().is_drained() {
            sleep(DRAIN_POLL).await;
        }
    };
    let _ = timeout_at(deadline, drained).await;
}

/// Listens on an address. Also returns the actual address, which differs if the port is 0. `[::]` stands for
/// all addresses, also on a machine without IPv6.
///
/// # Errors
/// [`Error::Listen`] if the address is in use, not local, or not permitted.
pub async fn listen(address: &str, what: &'static str) -> Result<(TcpListener, SocketAddr), Error> {
    let bound = match address.strip_prefix("[::]:") {
        Some(port) if TcpSocket::new_v6().is_err() => TcpListener::bind(format!("0.0.0.0:{port}")).await,
        _ => TcpListener::bind(address).await,
    };
    let listener = bound.map_err(|error| {
        let why = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "the port is in use: stop the program that uses it, or choose another port".to_owned()
            }
            io::ErrorKind::AddrNotAvailable => {
                let option =
                    if what == "metrics" { "metrics-urls http://".to_owned() } else { format!("{what} ") };
                format!(
                    "this machine does not have this address: use one that it has, or \
                     --listen-{option}0.0.0.0:PORT"
                )
            }
            io::ErrorKind::PermissionDenied => "permission denied: choose a port above 1023".to_owned(),
            _ => error.to_string(),
        };
        Error::Listen { address: address.to_owned(), what, why }
    })?;
    let address = listener.local_addr().map_err(|error| Error::System { what: "an address", error })?;
    Ok((listener, address))
}

/// True if other machines can reach a listen address.
pub fn is_public(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

/// Loads the protection of connections between members. Without any, peers must be on this machine: anybody
/// who can connect could take part in the bootstrap of a cluster, and change what the members tell each
/// other.
fn protect(config: &Config, peers: SocketAddr) -> Result<PeerTls, Error> {
    let unusable = |why| Error::Config(vec![format!("peers: {why}")]);
    let tls = PeerTls::load(&config.peer_transport_security, config.peer_secret_file.as_deref())
        .map_err(unusable)?;
    if config.peer_auto_tls && !tls.is_on() {
        tracing::warn!(
            "peer-auto-tls encrypts the connections between members, but whoever connects can take the place \
             of a new member. Use certificates, or set SYNOD_PEER_SECRET_FILE on all members"
        );
        let seed = random().map_err(|error| Error::System { what: "random numbers", error })?;
        return PeerTls::anonymous(seed).map_err(unusable);
    }
    if tls.is_on() || !is_public(peers) {
        return Ok(tls);
    }
    if config.allows_plain_peers {
        tracing::warn!(
            "other machines can reach the peer port, which has no TLS. Whoever connects can take the \
             place of a new member, and the network sees all data. Use https:// with certificates, or set \
             SYNOD_PEER_SECRET_FILE on all members"
        );
        return Ok(tls);
    }
    let why = "other machines can reach this address, but peers would not be authenticated. Give all members \
               the same secret (`openssl rand -hex 32 > peer.secret`, then --peer-secret-file peer.secret), or \
               certificates (`synod cert --help`). For a cluster on this machine, use 127.0.0.1";
    Err(Error::Listen { address: peers.to_string(), what: "peers", why: why.to_owned() })
}

/// Starts the replica with the configured protocol, and returns it with its first effects.
fn start_replica<M: StateMachine>(
    settings: &Settings,
    directory: &Directory,
    disk: &mut FileDisk,
    machine: M,
) -> Result<(Replica<M>, Outbox<M>), Error> {
    let config = replica_config(settings)?;
    let name = &settings.protocol;
    let unknown = || Error::Config(vec![format!("protocol: {name:?} is unknown")]);
    let protocol = LogProtocol::named(name).ok_or_else(unknown)?;
    let mut outbox = Outbox::default();
    let replica = Replica::start(protocol, config, disk, machine, clock::now(), &mut outbox);
    Ok((replica.map_err(|error| start_error(directory, error))?, outbox))
}

fn replica_config(config: &Settings) -> Result<ReplicaConfig, Error> {
    let identity = config.identity();
    let bytes = |size: u64| usize::try_from(size).unwrap_or(usize::MAX);
    Ok(ReplicaConfig {
        cluster: config.cluster_id(),
        id: config.id(),
        members: identity.charter.founders(),
        bootstrap: identity.bootstrap(),
        timing: Timing { heartbeat: config.heartbeat, election: config.election_timeout },
        log: LogLimits::default(),
        priority: config.priority,
        lease: config.lease_reads.then(Lease::default),
        limits: ReplicaLimits {
            request_timeout: config.request_timeout,
            requests_max: config.requests_max,
            request_bytes_max: bytes(config.request_buffer),
            reply_bytes_max: bytes(config.answer_buffer),
            deletion_bytes_max: config.delete_buffer,
            segment_bytes: config.segment_size,
            scrub_bytes_per_second: config.scrub_bytes_per_second,
            scrub_interval: config.scrub_interval,
            compare_interval: config.compare_interval,
            // The size of a client's request is checked on arrival. A transaction or saga may record more
            // than that: values read, and its own state. A leader with a higher limit may have begun it.
            command_bytes_max: REQUEST_BYTES_MAX_MAX + PROCESS_BYTES_MAX,
            ..ReplicaLimits::default()
        },
        seed: match config.seed {
            Some(seed) => seed,
            None => random_number()?,
        },
        nonce: random_number()?,
        salt: random_number()?,
    })
}

fn start_error(directory: &Directory, error: StartError) -> Error {
    let path = directory.path().to_owned();
    match error {
        StartError::Foreign { what } => Error::Directory { path, why: what },
        StartError::Blank => DirectoryError::Blank { path }.into(),
        StartError::Refused => match directory.identity() {
            Some(identity) if identity.log == LogState::Removed => {
                let name = identity.record().map(|record| record.name.clone()).unwrap_or_default();
                Error::Removed { name, path }
            }
            _ => Error::Refused { path },
        },
        StartError::Damaged { what } => Error::Damaged { path: directory.log(), what },
        StartError::Disk(fault) => Error::Directory { path, why: fault.to_string() },
        StartError::Machine(why) => Error::of_state(directory, why),
    }
}
