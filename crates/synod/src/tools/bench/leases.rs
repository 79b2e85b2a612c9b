//! `synod bench leases`: cost of many leases that clients keep alive through streams.
//!
//! Each lease is renewed after a third of its time to live, as etcd's own client does. The renewals are
//! spread evenly, so any part of the interval costs the same.

use super::processes::{Meter, Processes, check};
use super::{call, connect, log_in, refused};
use crate::common::arguments::{Endpoints, Login};
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{self, Connection, NoAnswer};
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use crate::table;
use clap::Args;
use http::HeaderValue;
use serde::Serialize;
use std::cell::{Cell, RefCell};
use std::collections::{HashSet, VecDeque};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;
use synod_bench::{Histogram, Latency};
use synod_etcd::Code;
use synod_etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use synod_server::parse_duration;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, interval, sleep};

pub const EXAMPLE: &str = "\
Examples:
  synod bench leases
  synod bench leases --leases 1000 --ttl 10s --for 10s --json

The exit code is 1 if a lease ends early. All leases are revoked at the end. If
the command is interrupted, they end by themselves after their time to live.";

/// Maximum number of connections that grant and revoke the leases, each with one request in progress.
const CALLERS: usize = 64;
/// Minimum time to live. Servers extend shorter ones.
const TTL_MIN: Duration = Duration::from_secs(3);
/// Interval at which due renewals are sent.
const TICK: Duration = Duration::from_millis(10);
/// Timeout for the list of all leases.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Options of `synod bench leases`.
#[derive(Args, Debug)]
pub struct BenchLeases {
    #[command(flatten)]
    pub at: Endpoints,
    #[command(flatten)]
    pub login: Login,
    /// Number of leases
    #[arg(long, value_name = "NUMBER", default_value_t = 100_000,
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub leases: u32,
    /// Time to live of each lease, at least 3s; it is renewed after a third of it
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    pub ttl: Duration,
    /// Number of connections for the renewals, each with one stream
    #[arg(long, value_name = "NUMBER", default_value_t = 16,
          value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub connections: u32,
    /// Duration of the measurement
    #[arg(long = "for", value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub span: Duration,
    /// Warm-up time before the measurement, after all leases were granted
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Process ids of the servers, whose CPU time is reported
    #[arg(long = "server-pid", value_name = "PID", value_delimiter = ',')]
    pub server_pids: Vec<u32>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Results of the measurement.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Report {
    leases: u32,
    ttl_seconds: u64,
    connections: u32,
    seconds: f64,
    renewals: u64,
    renewals_per_second: f64,
    latency: Latency,
    /// Leases that ended although they were renewed in time.
    lost: usize,
    #[serde(flatten)]
    processes: Processes,
}

/// Leases of one stream. Each is in one of the queues, except those that have ended.
#[derive(Debug, Default)]
struct Stream {
    /// Ids of leases with the times of their next renewals, earliest first.
    waiting: VecDeque<(Instant, i64)>,
    /// Ids of leases with the times at which their renewals were sent. The answers have the same order.
    renewing: VecDeque<(Instant, i64)>,
}

/// All leases of the benchmark.
struct Leases {
    token: Option<HeaderValue>,
    ttl: Duration,
    /// Number of leases that were not granted yet.
    ungranted: Cell<u32>,
    streams: Vec<RefCell<Stream>>,
    /// Number of leases for which a renewal came too late.
    ended: Cell<usize>,
    latencies: RefCell<Histogram>,
    bar: Progress,
}

pub fn run(options: &BenchLeases) -> Done {
    check(&options.server_pids)?;
    if options.ttl < TTL_MIN {
        let text = format!("--ttl {:?} is too short: use at least {TTL_MIN:?}.", options.ttl);
        return Err(Failure::Usage(text));
    }
    let report = block_on(async { LocalSet::new().run_until(measure(options)).await })?;
    match options.json {
        true => println!("{}", serde_json::to_string(&report).expect("a report is plain data")),
        false => print(&report),
    }
    match report.lost {
        0 => Ok(()),
        lost => Err(Failure::No(format!("{lost} leases ended, although they were kept alive."))),
    }
}

async fn measure(options: &BenchLeases) -> Result<Report, Failure> {
    let streams = options.connections.min(options.leases);
    let leases = Rc::new(Leases {
        token: log_in(&options.login, &options.at.endpoints).await?,
        ttl: options.ttl,
        // Each stream begins with a lease of its own.
        ungranted: Cell::new(options.leases - streams),
        streams: (0..streams).map(|_| RefCell::default()).collect(),
        ended: Cell::new(0),
        latencies: RefCell::default(),
        bar: Progress::new(options.leases.into(), "leases"),
    });
    let mut keepers = JoinSet::new();
    for number in 0..streams as usize {
        let leases = Rc::clone(&leases);
        let endpoint = endpoint(options, number);
        keepers.spawn_local(async move {
            let Err(why) = leases.keep_alive(number, &endpoint).await;
            Failure::Unreachable(format!("The renewals at {endpoint} have failed: {why}"))
        });
    }
    let report = tokio::select! {
        report = measure_renewals(options, &leases) => report?,
        Some(failed) = keepers.join_next() => return Err(failed.expect("a stream does not panic")),
    };
    keepers.shutdown().await;
    leases.bar.set_message("revocation");
    let ids = Rc::new(RefCell::new(leases.ids()));
    // The first token may have expired during a long measurement.
    let token = log_in(&options.login, &options.at.endpoints).await?;
    call_concurrently(options, |endpoint| revoke(Rc::clone(&ids), endpoint, token.clone())).await?;
    Ok(report)
}

/// Grants the leases, measures their renewals, and checks that all leases still exist.
async fn measure_renewals(options: &BenchLeases, leases: &Rc<Leases>) -> Result<Report, Failure> {
    leases.bar.set_message("creation");
    call_concurrently(options, |endpoint| {
        let leases = Rc::clone(leases);
        async move { leases.grant_all(&endpoint).await }
    })
    .await?;
    while leases.ids().len() + leases.ended.get() < options.leases as usize {
        sleep(TICK).await;
    }
    leases.spread_renewals();
    leases.bar.set_message("measurement");
    sleep(options.warmup).await;
    leases.latencies.take();
    let began = Instant::now();
    let meter = Meter::start(&options.server_pids);
    sleep(options.span).await;
    let seconds = began.elapsed().as_secs_f64();
    let processes = meter.read();
    let latencies = leases.latencies.take();

    let listed: LeaseLeasesResponse = grpc::call_by(
        &options.login,
        &options.at.endpoints,
        LIST_TIMEOUT,
        "/etcdserverpb.Lease/LeaseLeases",
        &LeaseLeasesRequest {},
    )
    .await?;
    let listed: HashSet<i64> = listed.leases.iter().map(|lease| lease.id).collect();
    let unlisted = leases.ids().iter().filter(|id| !listed.contains(*id)).count();
    Ok(Report {
        leases: options.leases,
        ttl_seconds: options.ttl.as_secs(),
        connections: options.connections,
        seconds,
        renewals: latencies.count(),
        renewals_per_second: latencies.count() as f64 / seconds.max(f64::MIN_POSITIVE),
        latency: Latency::from(&latencies),
        lost: leases.ended.get() + unlisted,
        processes,
    })
}

impl Leases {
    /// Time between two renewals of a lease.
    fn interval(&self) -> Duration {
        self.ttl / 3
    }

    /// Returns the ids of all leases that have not ended.
    fn ids(&self) -> Vec<i64> {
        let mut ids = Vec::new();
        for stream in &self.streams {
            let stream = stream.borrow();
            ids.extend(stream.waiting.iter().chain(&stream.renewing).map(|(_, id)| *id));
        }
        ids
    }

    async fn grant(&self, connection: &mut Connection) -> Result<i64, NoAnswer> {
        let ttl = i64::try_from(self.ttl.as_secs()).unwrap_or(i64::MAX);
        let request = LeaseGrantRequest { id: 0, ttl };
        let granted: LeaseGrantResponse =
            call(connection, "/etcdserverpb.Lease/LeaseGrant", &request).await?.map_err(refused)?;
        self.bar.inc(1);
        Ok(granted.id)
    }

    /// Grants leases on one connection until there are enough, and distributes them over the streams.
    async fn grant_all(&self, endpoint: &str) -> Result<(), NoAnswer> {
        let mut connection = connect(endpoint, self.token.clone()).await?;
        while let Some(ungranted) = self.ungranted.get().checked_sub(1) {
            self.ungranted.set(ungranted);
            let id = self.grant(&mut connection).await?;
            let stream = &self.streams[ungranted as usize % self.streams.len()];
            stream.borrow_mut().waiting.push_back((Instant::now() + self.interval(), id));
        }
        Ok(())
    }

    /// Distributes the next renewals evenly over the interval. No lease waits longer than two thirds of its
    /// time to live.
    fn spread_renewals(&self) {
        let now = Instant::now();
        for stream in &self.streams {
            let waiting = &mut stream.borrow_mut().waiting;
            let count = waiting.len() as f64;
            for (number, (due, _)) in waiting.iter_mut().enumerate() {
                *due = now + self.interval().mul_f64(number as f64 / count);
            }
        }
    }

    /// Opens a stream with a new lease, and renews the leases of the stream until its connection fails.
    async fn keep_alive(&self, number: usize, endpoint: &str) -> Result<Infallible, NoAnswer> {
        let stream = &self.streams[number];
        let mut connection = connect(endpoint, self.token.clone()).await?;
        let first = LeaseKeepAliveRequest { id: self.grant(&mut connection).await? };
        stream.borrow_mut().renewing.push_back((Instant::now(), first.id));
        let (mut requests, mut answers) =
            connection.exchange("/etcdserverpb.Lease/LeaseKeepAlive", &[first]).await?;
        let mut ticks = interval(TICK);
        loop {
            tokio::select! {
                answer = answers.next::<LeaseKeepAliveResponse>() => match answer? {
                    Ok(Some(answer)) => self.on_answer(&mut stream.borrow_mut(), &answer)?,
                    Ok(None) => return Err("the member has ended the stream".into()),
                    Err(status) => return Err(refused(status)),
                },
                _ = ticks.tick() => {
                    for id in stream.borrow_mut().take_due(Instant::now()) {
                        requests.send(&LeaseKeepAliveRequest { id })?;
                    }
                }
            }
        }
    }

    fn on_answer(&self, stream: &mut Stream, answer: &LeaseKeepAliveResponse) -> Result<(), String> {
        let Some((sent, id)) = stream.renewing.pop_front().filter(|(_, id)| *id == answer.id) else {
            return Err(format!(
                "the member has answered for lease {:x}, but another one was renewed before it",
                answer.id
            ));
        };
        self.latencies.borrow_mut().record(sent.elapsed());
        match answer.ttl > 0 {
            true => stream.waiting.push_back((sent + self.interval(), id)),
            false => self.ended.set(self.ended.get() + 1),
        }
        Ok(())
    }
}

impl Stream {
    /// Returns the leases to renew now, and expects answers for them.
    fn take_due(&mut self, now: Instant) -> Vec<i64> {
        let mut due = Vec::new();
        while let Some(&(at, id)) = self.waiting.front() {
            if at > now {
                break;
            }
            self.waiting.pop_front();
            self.renewing.push_back((now, id));
            due.push(id);
        }
        due
    }
}

/// Revokes leases on one connection until none is left. Ignores those that have ended.
async fn revoke(
    ids: Rc<RefCell<Vec<i64>>>,
    endpoint: String,
    token: Option<HeaderValue>,
) -> Result<(), NoAnswer> {
    let mut connection = connect(&endpoint, token).await?;
    loop {
        let Some(id) = ids.borrow_mut().pop() else { return Ok(()) };
        let request = LeaseRevokeRequest { id };
        let revoked: Result<LeaseRevokeResponse, _> =
            call(&mut connection, "/etcdserverpb.Lease/LeaseRevoke", &request).await?;
        if let Err(status) = revoked
            && status.0 != u32::from(Code::NotFound.number())
        {
            return Err(refused(status));
        }
    }
}

/// Runs one task for each of the connections that grant and revoke leases.
async fn call_concurrently<Task>(options: &BenchLeases, task: impl Fn(String) -> Task) -> Result<(), Failure>
where
    Task: Future<Output = Result<(), NoAnswer>> + 'static,
{
    let mut tasks = JoinSet::new();
    for number in 0..CALLERS.min(options.leases as usize) {
        let endpoint = endpoint(options, number);
        let task = task(endpoint.clone());
        tasks.spawn_local(async move {
            task.await.map_err(|why| Failure::Unreachable(format!("{endpoint}: {why}")))
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended.expect("a task does not panic")?;
    }
    Ok(())
}

/// Returns the endpoint for a connection.
fn endpoint(options: &BenchLeases, number: usize) -> String {
    let endpoints = &options.at.endpoints;
    endpoints[number % endpoints.len()].clone()
}

fn print(report: &Report) {
    let Report { leases, ttl_seconds, renewals_per_second, latency, lost, processes, .. } = report;
    println!("{leases} leases of {ttl_seconds} s, each renewed after a third of it: {lost} lost\n");
    let [p50, p99, p999, max] = [latency.p50_us, latency.p99_us, latency.p999_us, latency.max_us]
        .map(|us| format!("{:.2}", us / 1e3));
    let rows = [
        row!["renewals/s", "p50 ms", "p99 ms", "p99.9 ms", "max ms"],
        row![format!("{renewals_per_second:.0}"), p50, p99, p999, max],
    ];
    println!("{}", table::format_with_numbers(rows, 0..5));
    print!("{processes}");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leases(ids: &[i64]) -> Leases {
        let now = Instant::now();
        let waiting = ids.iter().map(|id| (now, *id)).collect();
        Leases {
            token: None,
            ttl: Duration::from_secs(3),
            ungranted: Cell::new(0),
            streams: vec![RefCell::new(Stream { waiting, renewing: VecDeque::new() })],
            ended: Cell::new(0),
            latencies: RefCell::default(),
            bar: Progress::spinner(),
        }
    }

    fn answer(id: i64, ttl: i64) -> LeaseKeepAliveResponse {
        LeaseKeepAliveResponse { id, ttl, ..LeaseKeepAliveResponse::default() }
    }

    #[test]
    fn a_lease_that_ended_is_counted_and_not_renewed_again() {
        let leases = leases(&[1, 2]);
        let stream = &mut leases.streams[0].borrow_mut();
        assert_eq!(stream.take_due(Instant::now()), [1, 2]);
        leases.on_answer(stream, &answer(1, 0)).expect("the next answer");
        leases.on_answer(stream, &answer(2, 3)).expect("the next answer");
        assert_eq!((leases.ended.get(), stream.waiting.len(), stream.renewing.len()), (1, 1, 0));
        assert!(stream.take_due(Instant::now()).is_empty(), "the next renewal is due in a second");
        assert!(leases.on_answer(stream, &answer(2, 3)).is_err(), "nobody has asked");
    }

    #[test]
    fn renewals_are_spread_over_the_interval() {
        let leases = leases(&[1, 2, 3, 4]);
        leases.spread_renewals();
        let stream = leases.streams[0].borrow();
        let due: Vec<_> = stream.waiting.iter().map(|(due, _)| *due - stream.waiting[0].0).collect();
        assert_eq!(due, [0, 250, 500, 750].map(Duration::from_millis));
    }
}
