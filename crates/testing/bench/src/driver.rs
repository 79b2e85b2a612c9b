//! Event loop of the load generator. One thread serves all connections, keeps the configured number of calls
//! in progress on each, and moves connections away from failed members.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use rustix::io::Errno;
use rustls::pki_types::ServerName;

use crate::connection::{Finished, Protocol};
use crate::request::Requests;
use crate::socket::Socket;
use crate::stats::Stats;
use crate::usage::Usage;
use crate::{Api, Error, Limit, Options, Report, api};

/// Interval for checking timeouts, reconnections and pauses.
const TICK: Duration = Duration::from_millis(10);
/// Pause before a failed call is replaced by a new one. It prevents a busy loop if a member rejects
/// everything immediately.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);
/// Maximum time until the first connection is ready. Beyond it, the run fails.
const START_MAX: Duration = Duration::from_secs(5);
/// Maximum time until the peer's settings arrive on a new connection.
const HANDSHAKE_MAX: Duration = Duration::from_millis(500);
/// Maximum time until a connection with TLS is ready: a member needs up to a millisecond of CPU time
/// for each handshake. It also applies to the other APIs, whose handshake may need the log.
const SLOW_HANDSHAKE_MAX: Duration = Duration::from_secs(3);
/// Minimum and maximum pause before reconnecting. The pause doubles with each consecutive failure.
const BACK_OFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));
/// Maximum time to wait for pending calls at the end, so that the next run starts on an idle server.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// Maximum time without a successful call in a run with a fixed number of operations. Beyond it, the run ends
/// early.
const STALL_MAX: Duration = Duration::from_secs(60);
const PROGRESS_EVERY: Duration = Duration::from_millis(100);
const READ_BUFFER_BYTES: usize = 256 * 1024;
const EVENTS_MAX: usize = 1024;

/// Phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Calls run, but are not measured.
    Warmup,
    /// Calls are measured.
    Measuring,
}

/// Progress of a run, reported about ten times a second.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// Current phase.
    pub phase: Phase,
    /// Time since the phase started.
    pub elapsed: Duration,
    /// Completed fraction of the phase, from 0 to 1.
    pub share: f64,
    /// Number of successful calls in this phase.
    pub operations: u64,
    /// Number of failed calls in this phase.
    pub failures: u64,
}

/// Runs the load generator and returns the measurements. Blocks until the run is over, and calls `progress`
/// from this thread.
///
/// # Errors
/// If an option is invalid, a process in `server_pids` cannot be read, no endpoint answers within five
/// seconds, or the operating system cannot provide sockets. Failures after the first answer are part of the
/// report.
pub fn run(options: &Options, progress: &mut dyn FnMut(Progress)) -> Result<Report, Error> {
    options.check()?;
    if let Some(&pid) = options.server_pids.iter().find(|&&pid| Usage::of(pid).is_none()) {
        return Err(Error::NoProcess(pid));
    }
    Driver::new(options)?.run(progress)
}

#[derive(Debug)]
struct Endpoint {
    /// Endpoint as given by the user; also used as the authority of requests.
    name: String,
    addresses: Vec<SocketAddr>,
    /// Name in the server's certificate. `None` without TLS.
    certified: Option<ServerName<'static>>,
}

/// A client with its connection, which is replaced after a failure.
#[derive(Debug)]
struct Link {
    endpoint: usize,
    /// Number of consecutive attempts that failed before the peer's settings arrived.
    attempts: u32,
    state: LinkState,
    health: Health,
}

/// Recent results of a link's calls.
#[derive(Debug)]
struct Health {
    /// For each failed call, the time at which it may be replaced, earliest first.
    paused: VecDeque<Instant>,
    /// True if the last finished call failed.
    failing: bool,
    /// Time of the last successful call, or of the connection's start.
    last_success: Instant,
}

#[derive(Debug)]
enum LinkState {
    Waiting { until: Instant },
    Connected(Box<Wire>),
}

#[derive(Debug)]
struct Wire {
    socket: Socket,
    connection: Box<dyn Protocol>,
    /// Number of bytes of the connection's `out` already written.
    written: usize,
    writable: bool,
    /// True if the peer has closed its side. The remaining data is still read.
    closing: bool,
    /// Start of the connection attempt.
    began: Instant,
    /// Time at which data was last received.
    heard: Instant,
}

/// State shared by all links.
#[derive(Debug)]
struct Shared<'a> {
    options: &'a Options,
    requests: Requests,
    stats: Stats,
    buffer: Vec<u8>,
    finished: Vec<Finished>,
    /// True if new calls may start.
    issuing: bool,
    /// Number of calls that may still be measured.
    countable: u64,
}

#[derive(Debug)]
struct Driver<'a> {
    poll: Poll,
    endpoints: Vec<Endpoint>,
    links: Vec<Link>,
    shared: Shared<'a>,
    /// Reason why the last connection attempt failed.
    last_error: String,
}

impl<'a> Driver<'a> {
    fn new(options: &'a Options) -> Result<Self, Error> {
        let endpoints = options.endpoints.iter().map(|name| resolve(name)).collect::<Result<Vec<_>, _>>()?;
        let now = Instant::now();
        let links = (0..options.clients).map(|client| Link {
            endpoint: client % endpoints.len(),
            attempts: 0,
            state: LinkState::Waiting { until: now },
            health: Health { paused: VecDeque::new(), failing: false, last_success: now },
        });
        Ok(Self {
            poll: Poll::new()?,
            links: links.collect(),
            endpoints,
            shared: Shared {
                options,
                requests: Requests::new(options),
                stats: Stats::begin(options, now),
                buffer: vec![0; READ_BUFFER_BYTES],
                finished: Vec::new(),
                issuing: true,
                countable: u64::MAX,
            },
            last_error: "nothing at all".into(),
        })
    }

    fn run(mut self, progress: &mut dyn FnMut(Progress)) -> Result<Report, Error> {
        let options = self.shared.options;
        self.connect_first()?;
        let over = |stats: &Stats, now: Instant| (now - stats.began() >= options.warmup).then_some(None);
        if !options.warmup.is_zero() {
            self.shared.stats = Stats::begin(options, Instant::now());
            self.phase(Phase::Warmup, &over, progress)?;
        }
        self.shared.stats = Stats::begin(options, Instant::now());
        if let Limit::Operations(operations) = options.limit {
            self.shared.countable = operations;
        }
        let over = |stats: &Stats, now: Instant| match options.limit {
            Limit::Time(limit) => (now - stats.began() >= limit).then_some(None),
            Limit::Operations(limit) if stats.succeeded() + stats.failed() >= limit => Some(None),
            Limit::Operations(_) => (now - stats.last_success() >= STALL_MAX)
                .then(|| Some(format!("no call succeeded for {} s", STALL_MAX.as_secs()))),
        };
        let ended_early = self.phase(Phase::Measuring, &over, progress)?;
        let now = Instant::now();
        // Take the results before draining, because the remaining calls must not be measured.
        let stats = std::mem::replace(&mut self.shared.stats, Stats::begin(options, now));
        let report = stats.report(options, now, ended_early);
        self.drain()?;
        Ok(report)
    }

    /// Runs the event loop until one connection is ready.
    fn connect_first(&mut self) -> Result<(), Error> {
        let began = Instant::now();
        let mut events = Events::with_capacity(EVENTS_MAX);
        while !self.links.iter().any(Link::is_ready) {
            if began.elapsed() >= START_MAX {
                return Err(Error::NoEndpoint {
                    seconds: START_MAX.as_secs(),
                    last: self.last_error.clone(),
                });
            }
            self.tick(Instant::now())?;
            self.turn(&mut events)?;
        }
        Ok(())
    }

    /// Runs the event loop until `over` returns a value: the reason if the phase ended early.
    fn phase(
        &mut self,
        phase: Phase,
        over: &dyn Fn(&Stats, Instant) -> Option<Option<String>>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Option<String>, Error> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut now = Instant::now();
        let mut next_tick = now;
        let mut next_progress = now;
        loop {
            if let Some(ended_early) = over(&self.shared.stats, now) {
                progress(self.progress(phase, now));
                return Ok(ended_early);
            }
            if now >= next_tick {
                self.tick(now)?;
                next_tick = now + TICK;
            }
            if now >= next_progress {
                progress(self.progress(phase, now));
                next_progress = now + PROGRESS_EVERY;
            }
            now = self.turn(&mut events)?;
        }
    }

    fn progress(&self, phase: Phase, now: Instant) -> Progress {
        let Shared { options, stats, .. } = &self.shared;
        let elapsed = now.saturating_duration_since(stats.began());
        let ended = stats.succeeded() + stats.failed();
        let share = match (phase, options.limit) {
            (Phase::Warmup, _) => elapsed.as_secs_f64() / options.warmup.as_secs_f64(),
            (Phase::Measuring, Limit::Time(limit)) => elapsed.as_secs_f64() / limit.as_secs_f64(),
            (Phase::Measuring, Limit::Operations(limit)) => ended as f64 / limit as f64,
        };
        Progress {
            phase,
            elapsed,
            share: share.min(1.0),
            operations: stats.succeeded(),
            failures: stats.failed(),
        }
    }

    /// Waits for pending calls, so that they do not affect the next run.
    fn drain(&mut self) -> Result<(), Error> {
        self.shared.issuing = false;
        let began = Instant::now();
        let mut events = Events::with_capacity(EVENTS_MAX);
        while began.elapsed() < DRAIN_MAX && self.links.iter().any(|link| link.open() > 0) {
            self.turn(&mut events)?;
        }
        Ok(())
    }

    /// Waits for socket events, at most for one tick, and processes them. Returns the current time.
    fn turn(&mut self, events: &mut Events) -> Result<Instant, Error> {
        if let Err(error) = self.poll.poll(events, Some(TICK)) {
            if error.kind() == ErrorKind::Interrupted {
                return Ok(Instant::now());
            }
            return Err(error.into());
        }
        for event in events.iter() {
            let link = &mut self.links[event.token().0];
            if let LinkState::Connected(wire) = &mut link.state {
                wire.writable |= event.is_writable();
                wire.closing |= event.is_read_closed() || event.is_error();
            }
            if let Err(why) = link.serve(&mut self.shared) {
                self.lose(event.token().0, &why);
            }
        }
        Ok(Instant::now())
    }

    /// Reconnects, applies timeouts, and ends pauses.
    fn tick(&mut self, now: Instant) -> Result<(), Error> {
        for index in 0..self.links.len() {
            let link = &mut self.links[index];
            if let LinkState::Waiting { until } = link.state {
                if now >= until && self.shared.issuing {
                    self.connect(index, now)?;
                }
                continue;
            }
            if let Err(why) = link.tick(&mut self.shared, now) {
                self.lose(index, &why);
            }
        }
        Ok(())
    }

    fn connect(&mut self, index: usize, now: Instant) -> Result<(), Error> {
        let link = &mut self.links[index];
        let endpoint = &self.endpoints[link.endpoint];
        // Each round over the endpoints tries the next address of a name that has several.
        let round = link.attempts as usize / self.endpoints.len();
        let address = endpoint.addresses[round % endpoint.addresses.len()];
        let opened = TcpStream::connect(address).and_then(|mut socket| {
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.poll.registry().register(&mut socket, Token(index), interest)?;
            Socket::new(socket, self.shared.options.tls.as_ref().zip(endpoint.certified.as_ref()))
        });
        match opened {
            Ok(socket) => {
                link.health.failing = false;
                link.health.last_success = now;
                link.state = LinkState::Connected(Box::new(Wire {
                    socket,
                    connection: api::connect(
                        self.shared.options,
                        &endpoint.name,
                        endpoint.certified.is_some(),
                    ),
                    written: 0,
                    writable: false,
                    closing: false,
                    began: now,
                    heard: now,
                }));
                Ok(())
            }
            Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => Err(Error::BadOption {
                option: "clients",
                problem: format!(
                    "{} connections exceed the limit of open files: raise it with `ulimit -n`, or use fewer \
                     clients",
                    self.links.len()
                ),
            }),
            Err(error) => {
                self.lose(index, &error.to_string());
                Ok(())
            }
        }
    }

    /// Closes a connection and schedules a new one to the next endpoint.
    fn lose(&mut self, index: usize, why: &str) {
        let now = Instant::now();
        let link = &mut self.links[index];
        let endpoint = &self.endpoints[link.endpoint];
        self.last_error = format!("{}: {why}", endpoint.name);
        if let LinkState::Connected(wire) = &mut link.state {
            if wire.connection.is_ready() && !wire.connection.is_spent() {
                self.shared.stats.lost_connection();
            }
            wire.connection.lose(&self.last_error, &mut self.shared.finished);
            // Try to send the GOAWAY, if there is one.
            let _ = wire.flush();
        }
        let pause = BACK_OFF.0.saturating_mul(1 << link.attempts.min(16)).min(BACK_OFF.1);
        link.state = LinkState::Waiting { until: now + pause };
        link.attempts += 1;
        link.endpoint = (link.endpoint + 1) % self.endpoints.len();
        self.shared.record(&mut link.health, now);
    }
}

impl Link {
    fn open(&self) -> usize {
        match &self.state {
            LinkState::Connected(wire) => wire.connection.open(),
            LinkState::Waiting { .. } => 0,
        }
    }

    fn is_ready(&self) -> bool {
        matches!(&self.state, LinkState::Connected(wire) if wire.connection.is_ready())
    }

    /// Reads received data, starts new calls, and writes. After an error the connection must be closed.
    fn serve(&mut self, shared: &mut Shared<'_>) -> Result<(), String> {
        let LinkState::Connected(wire) = &mut self.state else {
            return Ok(());
        };
        wire.read(shared)?;
        if wire.connection.is_ready() {
            self.attempts = 0;
        }
        let now = wire.heard;
        shared.record(&mut self.health, now);
        self.start_and_flush(shared, now, false)
    }

    fn tick(&mut self, shared: &mut Shared<'_>, now: Instant) -> Result<(), String> {
        let LinkState::Connected(wire) = &mut self.state else {
            return Ok(());
        };
        let is_slow = shared.options.tls.is_some() || shared.options.api != Api::Etcd;
        let handshake_max = if is_slow { SLOW_HANDSHAKE_MAX } else { HANDSHAKE_MAX };
        if !wire.connection.is_ready() && now - wire.began > handshake_max.min(shared.options.timeout) {
            return Err(format!("no handshake within {} ms", (now - wire.began).as_millis()));
        }
        if let Some(limit) = now.checked_sub(shared.options.timeout) {
            wire.connection.time_out(limit, &mut shared.finished);
            if !shared.finished.is_empty() && wire.heard < limit {
                return Err(format!("no data received for {} ms", (now - wire.heard).as_millis()));
            }
        }
        shared.record(&mut self.health, now);
        let Health { failing, last_success, .. } = self.health;
        if failing && shared.options.endpoints.len() > 1 && now - last_success >= shared.options.timeout {
            return Err(format!("no call succeeded for {} ms", (now - last_success).as_millis()));
        }
        self.start_and_flush(shared, now, true)
    }

    /// Starts new calls and writes `out`. Responses to pings alone are only written on a tick.
    fn start_and_flush(&mut self, shared: &mut Shared<'_>, now: Instant, tick: bool) -> Result<(), String> {
        let LinkState::Connected(wire) = &mut self.state else {
            return Ok(());
        };
        while self.health.paused.front().is_some_and(|&until| until <= now) {
            self.health.paused.pop_front();
        }
        let connection = &mut wire.connection;
        let places = shared.options.outstanding_per_connection.saturating_sub(self.health.paused.len());
        while shared.issuing && connection.open() < places && connection.can_start() {
            connection.start(&mut shared.requests, now);
        }
        if connection.is_spent() {
            return Err(connection
                .take_close_reason()
                .unwrap_or_else(|| "the connection has no stream ids left".into()));
        }
        if tick || wire.connection.is_flush_due() || wire.socket.holds_data() {
            wire.flush().map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

impl Wire {
    fn read(&mut self, shared: &mut Shared<'_>) -> Result<(), String> {
        loop {
            match self.socket.read(&mut shared.buffer) {
                Ok(0) => {
                    let close_reason = self.connection.take_close_reason();
                    return Err(close_reason.unwrap_or_else(|| "the connection was closed".into()));
                }
                Ok(bytes) => {
                    self.heard = Instant::now();
                    let received = self.connection.receive(&shared.buffer[..bytes], &mut shared.finished);
                    received.map_err(|fault| fault.message)?;
                    // A short read means that the socket is empty, and later data raises a new event. But if
                    // the end of the stream came together with the last data, there is no further event.
                    if bytes < shared.buffer.len() && !self.closing {
                        return Ok(());
                    }
                }
                Err(error) if is_not_yet(&error) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        while self.writable && self.written < self.connection.out().len() {
            match self.socket.write(&self.connection.out()[self.written..]) {
                Ok(bytes) => self.written += bytes,
                Err(error) if is_not_yet(&error) => self.writable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.written == self.connection.out().len() {
            self.connection.flushed();
            self.written = 0;
        }
        if self.writable && self.socket.holds_data() {
            match self.socket.flush() {
                Err(error) if is_not_yet(&error) => self.writable = false,
                flushed => return flushed,
            }
        }
        Ok(())
    }
}

/// True if the socket is not ready, or still connecting.
fn is_not_yet(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected)
}

impl Shared<'_> {
    /// Records the finished calls. Each failed call pauses one slot.
    fn record(&mut self, health: &mut Health, now: Instant) {
        for call in self.finished.drain(..) {
            health.failing = call.failure.is_some();
            if health.failing {
                health.paused.push_back(now + FAILURE_PAUSE);
            } else {
                health.last_success = now;
            }
            if self.countable > 0 {
                self.countable -= 1;
                self.stats.record(call, now);
            }
        }
    }
}

fn resolve(name: &str) -> Result<Endpoint, Error> {
    let bad = |problem: String| Error::BadOption { option: "endpoints", problem };
    let (name, is_secure) = match name.strip_prefix("https://") {
        Some(name) => (name, true),
        None => (name.trim_start_matches("http://"), false),
    };
    let name = name.trim_end_matches('/');
    let host = name.rsplit_once(':').map_or(name, |(host, _)| host).trim_matches(['[', ']']);
    let certified = match is_secure {
        true => Some(
            ServerName::try_from(host.to_owned())
                .map_err(|_| bad(format!("{host:?} is neither a host name nor an IP address")))?,
        ),
        false => None,
    };
    let addresses: Vec<SocketAddr> = name
        .to_socket_addrs()
        .map_err(|error| {
            bad(format!("cannot resolve {name}: {error}. Write host:port, such as 127.0.0.1:2379"))
        })?
        .collect();
    if addresses.is_empty() {
        return Err(bad(format!("{name} does not resolve to any address")));
    }
    Ok(Endpoint { name: name.to_owned(), addresses, certified })
}
