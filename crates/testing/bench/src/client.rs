//! A client of the load generator. It keeps calls in progress on one connection, and moves to the next
//! endpoint if that connection fails.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::api::Connection;
use crate::endpoint::Endpoint;
use crate::failure::{Failure, Reason};
use crate::request::Requests;
use crate::stats::{Finished, Stats};
use crate::{Api, Error, Options};

/// Pause before a failed call is replaced by a new one. It prevents a busy loop if a member rejects
/// everything immediately.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);
/// Maximum time until a new connection is ready. Beyond it, the client tries the next endpoint.
const HANDSHAKE_MAX: Duration = Duration::from_millis(500);
/// The same with TLS: a member needs up to a millisecond of CPU time for each handshake. It also applies to
/// the APIs other than etcd's, whose handshake may need the log.
const SLOW_HANDSHAKE_MAX: Duration = Duration::from_secs(3);
/// Minimum and maximum pause before reconnecting. The pause doubles with each consecutive failure.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// State that the clients of a run share with its driver.
pub(crate) struct Load {
    pub(crate) options: Options,
    endpoints: Vec<Endpoint>,
    requests: RefCell<Requests>,
    pub(crate) stats: RefCell<Stats>,
    /// Number of calls that may still be measured.
    pub(crate) calls_left: Cell<u64>,
    /// Notified when `calls_left` reaches zero.
    pub(crate) counted: Notify,
    /// Notified when a connection is ready.
    pub(crate) connected: Notify,
    /// Reason why the last connection attempt failed.
    pub(crate) last_error: RefCell<String>,
    /// True if no more calls may start.
    pub(crate) is_over: Cell<bool>,
}

/// A connection with the state that its concurrent callers share.
struct Link {
    connection: Connection,
    authority: String,
    /// Time of the last successful call, or of the handshake.
    last_success: Cell<Instant>,
    /// True if no more calls may start on this connection.
    is_abandoned: Cell<bool>,
}

impl Load {
    /// The options must have passed [`Options::check`].
    pub(crate) fn new(options: &Options) -> Result<Self, Error> {
        let endpoints = options
            .endpoints
            .iter()
            .map(|endpoint| Endpoint::resolve(endpoint, options.tls.as_ref()))
            .collect::<Result<_, _>>()
            .map_err(|problem| Error::BadOption { option: "endpoints", problem })?;
        Ok(Self {
            options: options.clone(),
            endpoints,
            requests: RefCell::new(Requests::new(options)),
            stats: RefCell::new(Stats::begin(options, Instant::now())),
            calls_left: Cell::new(u64::MAX),
            counted: Notify::new(),
            connected: Notify::new(),
            last_error: RefCell::new("nothing at all".into()),
            is_over: Cell::new(false),
        })
    }

    fn record(&self, call: Finished, now: Instant) {
        let Some(calls_left) = self.calls_left.get().checked_sub(1) else { return };
        self.calls_left.set(calls_left);
        self.stats.borrow_mut().record(call, now);
        if calls_left == 0 {
            self.counted.notify_one();
        }
    }
}

/// Runs the client with this number until the load is over. Fails only if it cannot get a socket.
pub(crate) async fn run(load: Rc<Load>, number: usize) -> Result<(), Error> {
    let mut backoff = BACKOFF_MIN;
    for endpoint in load.endpoints.iter().cycle().skip(number % load.endpoints.len()) {
        match connect(endpoint, &load.options).await {
            Ok(link) => {
                load.connected.notify_one();
                backoff = BACKOFF_MIN;
                keep_busy(&load, link).await;
            }
            Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => {
                return Err(too_many_files(load.options.clients));
            }
            Err(error) => *load.last_error.borrow_mut() = format!("{}: {error}", endpoint.authority),
        }
        if load.is_over.get() {
            break;
        }

        sleep(backoff).await;
        backoff = (2 * backoff).min(BACKOFF_MAX);
    }
    Ok(())
}

async fn connect(endpoint: &Endpoint, options: &Options) -> io::Result<Link> {
    let is_slow = options.tls.is_some() || options.api != Api::Etcd;
    let limit = options.timeout.min(if is_slow { SLOW_HANDSHAKE_MAX } else { HANDSHAKE_MAX });
    let connection = timeout(limit, Connection::open(endpoint, options))
        .await
        .map_err(|_| io::Error::other(format!("no handshake within {} ms", limit.as_millis())))??;
    Ok(Link {
        connection,
        authority: endpoint.authority.clone(),
        last_success: Cell::new(Instant::now()),
        is_abandoned: Cell::new(false),
    })
}

/// Runs the callers of a connection until all have ended, so that no call in progress is cut off.
async fn keep_busy(load: &Rc<Load>, link: Link) {
    let link = Rc::new(link);
    let mut callers = JoinSet::new();
    for _ in 0..load.options.outstanding_per_connection {
        callers.spawn_local(call_repeatedly(Rc::clone(load), Rc::clone(&link)));
    }
    callers.join_all().await;
}

/// Makes one call after the other, until the load is over or the connection is abandoned.
async fn call_repeatedly(load: Rc<Load>, link: Rc<Link>) {
    while !load.is_over.get() && !link.is_abandoned.get() {
        let request = load.requests.borrow_mut().draw();
        let operation = request.operation;
        let started = Instant::now();
        let response = timeout(load.options.timeout, link.connection.call(request)).await;
        let now = Instant::now();

        let Err(mut failure) = response.unwrap_or_else(|_| Err(Failure::new(Reason::TimedOut, ""))) else {
            link.last_success.set(now);
            load.record(Finished { operation, started, failure: None }, now);
            continue;
        };

        let is_stalled = now - link.last_success.get() >= load.options.timeout;
        let must_leave = failure.reason.ends_connection() || is_stalled && load.endpoints.len() > 1;
        if must_leave && !link.is_abandoned.replace(true) {
            load.stats.borrow_mut().lost_connection();
        }

        if failure.reason == Reason::ConnectionLost {
            failure.message = format!("{}: {}", link.authority, failure.message);
        }
        // Other clients send such a call again on their next connection, so it is not the server's failure.
        if failure.reason != Reason::NotSent {
            load.record(Finished { operation, started, failure: Some(failure) }, now);
        }
        if !must_leave {
            sleep(FAILURE_PAUSE).await;
        }
    }
}

fn too_many_files(clients: usize) -> Error {
    let problem = format!(
        "{clients} connections exceed the limit of open files: raise it with `ulimit -n`, or use fewer \
         clients"
    );
    Error::BadOption { option: "clients", problem }
}
