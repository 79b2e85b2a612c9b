//! `synod probe`: runs a workload against an etcd v3 endpoint, records what the clients observe, and judges
//! the history.
//!
//! Several clients run the workload until the time is up, each with one request in progress. Meanwhile the
//! user's own command may inject faults. At the end every client reads all data once more, which reveals lost
//! writes that were acknowledged. A run without these reads, without a successful write or without its faults
//! is *inconclusive*: it can show a violation, but not that a model holds.
//!
//! The recording keeps the real-time order: an invocation is recorded before its request is sent, and an
//! outcome after its answer has arrived. A request without an answer has an *unknown* outcome. Only a request
//! that a member certainly refused has *failed*.
//!
//! All keys begin with a random prefix, and are deleted at the end.

pub(crate) mod log;
mod nemesis;
mod session;
mod workload;

use crate::check::{self, Judging, UNUSABLE};
use crate::prefix::random_prefix;
use clap::Args;
use log::Log;
use session::Session;
use std::cell::RefCell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};
use synod_check::history::History;
use synod_client::arguments::Endpoints;
use synod_client::runtime::{asked_to_stop, block_on};
use synod_protocols::rng::Rng;
use synod_server::parse_duration;
use tokio::sync::watch;
use tokio::task::{JoinHandle, LocalSet};
pub use workload::Workload;
use workload::{Client, Shared};

pub const EXAMPLE: &str = "\
Examples:
  synod probe --endpoints 127.0.0.1:2379 --workload append --for 30s
  synod probe --workload kv --history history.jsonl --html why.html
  # Watches, and locks with leases
  synod probe --workload lease
  # Inject faults: here, leadership moves every second
  synod probe --nemesis 'while sleep 1; do synod move-leader; done'

The command of --nemesis runs in `sh`, with the members in SYNOD_ENDPOINTS.

Exit codes, as for `synod check`:
  0  the required model holds: --require, or else the strongest model of the
     workload's object
  1  it does not hold
  2  undecided: a limit of time or memory was reached, no write succeeded, the
     final reads failed, or the nemesis failed
  3  the options are invalid, no member answered, or the nemesis could not run";

/// Pause of a client after a request without success.
const BACKOFF: Duration = Duration::from_millis(50);

/// Time for which a client repeats each of its final reads. After that the run is inconclusive.
const LAST_READS: Duration = Duration::from_secs(10);

/// Timeout of the first and the last request of a run.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Options of `synod probe`.
#[derive(Args, Debug)]
pub struct Probe {
    /// API of the endpoints
    #[arg(long, value_enum, default_value_t = Target::Etcd)]
    pub target: Target,
    #[command(flatten)]
    pub at: Endpoints,
    /// Operations of the clients
    #[arg(long, value_enum, default_value_t = Workload::Register)]
    pub workload: Workload,
    /// Duration of the load
    #[arg(long = "for", value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub span: Duration,
    /// Number of clients, from 1 to 1000, each with one request in progress
    #[arg(long, value_name = "NUMBER", default_value = "5", value_parser = clients)]
    pub clients: usize,
    /// Operations per second of all clients together [default: unlimited]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// Timeout of a request, after which its outcome is unknown
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_duration)]
    pub timeout: Duration,
    /// Shell command that injects faults. It starts after a quarter of the time, and its output becomes notes
    /// in the history
    #[arg(long, value_name = "COMMAND")]
    pub nemesis: Option<String>,
    /// Record and check revisions and ranges too; for the workload `kv`, if nobody else writes to the cluster
    #[arg(long)]
    pub exclusive: bool,
    /// Seed of the clients' choices [default: from the clock]
    #[arg(long, value_name = "NUMBER")]
    pub seed: Option<u64>,
    /// File for the history, which is written during the run
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    #[command(flatten)]
    pub judging: Judging,
}

/// API of the endpoints of a probe.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Target {
    /// etcd's v3 API, which etcd and Synod support
    Etcd,
}

fn clients(text: &str) -> Result<usize, String> {
    let number: usize = text.parse().map_err(|error: std::num::ParseIntError| error.to_string())?;
    (1..=1000).contains(&number).then_some(number).ok_or_else(|| "the number must be from 1 to 1000".into())
}

/// Runs the workload, records and judges the history, and returns the exit code.
pub fn run(options: &Probe) -> ExitCode {
    let recorded = block_on(async { LocalSet::new().run_until(record(options)).await });
    let judged = recorded.and_then(|Recording { history, inconclusive }| {
        let shown = match &options.history {
            Some(path) => path.display().to_string(),
            None => format!("{} on {}", options.workload.name(), options.at.endpoints.join(",")),
        };
        check::judge_and_tell(
            &history,
            &check::Subject { shown, inconclusive, ..check::Subject::default() },
            &options.judging,
        )
    });
    ExitCode::from(judged.unwrap_or_else(|problem| {
        eprintln!("synod: {problem}");
        UNUSABLE
    }))
}

/// Result of a run.
struct Recording {
    history: History,
    /// Reason why the run cannot show that a model holds.
    inconclusive: Option<String>,
}

async fn record(options: &Probe) -> Result<Recording, String> {
    let clock = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let seed = options.seed.unwrap_or(clock.as_nanos() as u64);
    let prefix = random_prefix("synod-probe/");
    let mut first = Session::new(&options.at.endpoints, 0, options.timeout);
    let header = workload::prepare(options, &prefix, seed, &mut first, TIMEOUT).await?;
    let shared = Rc::new(Shared::new(options, prefix, &header));
    let log = Rc::new(RefCell::new(Log::new(header, options.history.as_deref())?));

    let (ended, stop) = stop_after(options.span);
    let nemesis = options.nemesis.clone().map(|command| {
        let (endpoints, wait) = (options.at.endpoints.join(","), options.span / 4);
        let (stop, log, ended) = (stop.clone(), log.clone(), ended.clone());
        tokio::task::spawn_local(async move {
            let outcome = nemesis::run(command, endpoints, wait, stop, log).await;
            if outcome.is_err() {
                // Without its faults, the rest of the run would be useless.
                ended.send_replace(true);
            }
            outcome
        })
    });
    let mut seeds = Rng::new(seed);
    let pause = options.rate.map(|rate| Duration::from_secs_f64(options.clients as f64 / rate as f64));
    let clients = (0..options.clients).map(|number| {
        let session = Session::new(&options.at.endpoints, number, options.timeout);
        let client = Client::new(number, session, Rng::new(seeds.next()), shared.clone(), log.clone());
        tokio::task::spawn_local(drive(client, stop.clone(), pause))
    });
    let clients = joined(clients.collect()).await?;
    let injected = joined(nemesis.into_iter().collect()).await?.pop().unwrap_or(Ok(None));
    let unread = if injected.is_ok() { read_finally(clients).await? } else { None };
    shared.clean_up(&mut first, TIMEOUT).await;
    let uninjected = injected?;
    let history = log.borrow().history()?;
    let inconclusive = unread.or_else(|| options.workload.untested(&history)).or(uninjected);
    Ok(Recording { history, inconclusive })
}

/// Lets every client read all data. Returns the reason if some could not.
async fn read_finally(clients: Vec<Client>) -> Result<Option<String>, String> {
    let reads = clients.into_iter().map(|client| tokio::task::spawn_local(client.read_all(LAST_READS)));
    let finished = joined(reads.collect()).await?;
    let (failed, all) = (finished.iter().filter(|has_finished| !**has_finished).count(), finished.len());
    Ok((failed > 0).then(|| {
        format!(
            "the final reads of {failed} of {all} clients failed, so writes may be lost. End all faults \
             before the load ends"
        )
    }))
}

/// Returns both ends of a channel that becomes true when the time is up, or when the user interrupts the
/// probe.
fn stop_after(span: Duration) -> (watch::Sender<bool>, watch::Receiver<bool>) {
    let (sender, stop) = watch::channel(false);
    let ended = sender.clone();
    tokio::task::spawn_local(async move {
        tokio::select! {
            () = tokio::time::sleep(span) => {}
            () = asked_to_stop() => {}
        }
        ended.send_replace(true);
        // Keep the sender until all receivers are gone: they could not wait on a closed channel.
        ended.closed().await;
    });
    (sender, stop)
}

async fn joined<T>(tasks: Vec<JoinHandle<T>>) -> Result<Vec<T>, String> {
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.map_err(|error| error.to_string())?);
    }
    Ok(results)
}

/// Runs one client until the end. With `pause`, operations start at this interval.
async fn drive(mut client: Client, mut stop: watch::Receiver<bool>, pause: Option<Duration>) -> Client {
    let mut next = Instant::now();
    while !*stop.borrow() {
        next += pause.unwrap_or_default();
        if !client.step().await {
            next = next.max(Instant::now() + BACKOFF);
        }
        if next > Instant::now() {
            // The wait ends early when the probe stops.
            let _ = tokio::time::timeout_at(next.into(), stop.wait_for(|stop| *stop)).await;
        }
    }
    client
}
