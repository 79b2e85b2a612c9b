//! The phases of a run: it starts the clients, waits for a connection, warms up and measures.

use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, LocalSet};
use tokio::time::timeout;

use crate::client::{self, Load};
use crate::stats::Stats;
use crate::usage::Usage;
use crate::{Error, Limit, Options, Report};

/// Maximum time until the first connection is ready. Beyond it, the run fails.
const START_MAX: Duration = Duration::from_secs(5);
/// Maximum time to wait for pending calls at the end, so that the next run starts on an idle server.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// Maximum time without a successful call in a run with a fixed number of operations. Beyond it, the run ends
/// early.
const STALL_MAX: Duration = Duration::from_secs(60);
const PROGRESS_EVERY: Duration = Duration::from_millis(100);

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

    let load = Rc::new(Load::new(options)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let mut clients = JoinSet::new();
        for number in 0..options.clients {
            clients.spawn_local(client::run(Rc::clone(&load), number));
        }
        let report = tokio::select! {
            report = measure(&load, progress) => report?,
            Err(error) = join(&mut clients) => return Err(error),
        };

        load.is_over.set(true);
        // Ignore the result: the report is complete.
        let _ = timeout(DRAIN_MAX, join(&mut clients)).await;
        Ok(report)
    })
}

/// Waits until all clients have ended, or one has failed.
async fn join(clients: &mut JoinSet<Result<(), Error>>) -> Result<(), Error> {
    while let Some(ended) = clients.join_next().await {
        ended.expect("clients do not panic")?;
    }
    Ok(())
}

async fn measure(load: &Load, progress: &mut dyn FnMut(Progress)) -> Result<Report, Error> {
    if timeout(START_MAX, load.connected.notified()).await.is_err() {
        return Err(Error::NoEndpoint { seconds: START_MAX.as_secs(), last: load.last_error.take() });
    }

    let options = &load.options;
    if !options.warmup.is_zero() {
        run_phase(load, Phase::Warmup, Limit::Time(options.warmup), progress).await;
    }
    let ended_early = run_phase(load, Phase::Measuring, options.limit, progress).await;
    Ok(load.stats.borrow().report(options, Instant::now(), ended_early))
}

/// Resets the stats, and reports progress until the limit is reached. Returns the reason if it ends early.
async fn run_phase(
    load: &Load,
    phase: Phase,
    limit: Limit,
    progress: &mut dyn FnMut(Progress),
) -> Option<String> {
    let began = Instant::now();
    load.stats.replace(Stats::begin(&load.options, began));
    if let Limit::Operations(operations) = limit {
        load.calls_left.set(operations);
    }

    loop {
        let current = progress_of(&load.stats.borrow(), phase, limit);
        progress(current);
        if current.share >= 1.0 {
            return None;
        }

        let pause = match limit {
            Limit::Time(limit) => PROGRESS_EVERY.min(limit.saturating_sub(began.elapsed())),
            Limit::Operations(_) if load.stats.borrow().last_success().elapsed() >= STALL_MAX => {
                return Some(format!("no call succeeded for {} s", STALL_MAX.as_secs()));
            }
            Limit::Operations(_) => PROGRESS_EVERY,
        };
        let _ = timeout(pause, load.counted.notified()).await;
    }
}

fn progress_of(stats: &Stats, phase: Phase, limit: Limit) -> Progress {
    let elapsed = stats.began().elapsed();
    let share = match limit {
        Limit::Time(limit) => elapsed.div_duration_f64(limit),
        Limit::Operations(limit) => (stats.succeeded() + stats.failed()) as f64 / limit as f64,
    };
    Progress {
        phase,
        elapsed,
        share: share.min(1.0),
        operations: stats.succeeded(),
        failures: stats.failed(),
    }
}
