//! Runs swarm scripts for many seeds. It counts the results and keeps failures with the command that replays
//! them.

pub mod costs;
pub mod failover;
pub mod group_costs;
pub(crate) mod matrix;
pub(crate) mod pairs;

use crate::Invalid;
use crate::report::event::NoTrace;
use crate::report::outcome::{Counts, Outcome, Violation};
use crate::report::situations::{Situation, Situations};
use crate::script::Api;
use crate::script::dice::{Purpose, dice, pick};
use crate::script::swarm::{Drawn, Swarm, service_swarm};
use crate::workloads::{self, run_script};
use crate::worlds::{UnknownProtocol, protocol_named};
use pairs::Pairs;
use serde::Serialize;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use synod_protocols::log::ReplicatedLog;
use synod_replica::LogProtocol;

/// Maximum number of failures in a report. Further ones are only counted.
pub const FAILURES_MAX: usize = 100;

/// The part of the seeds that this machine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    /// Number of this part, from 1 to `count`.
    pub index: u64,
    /// Number of parts.
    pub count: u64,
}

impl std::str::FromStr for Shard {
    type Err = Invalid;

    /// Parses a shard such as `3/8`.
    fn from_str(text: &str) -> Result<Shard, Invalid> {
        let parts = text.split_once('/').and_then(|(i, n)| Some((i.parse().ok()?, n.parse().ok()?)));
        match parts {
            Some((index, count)) if (1..=count).contains(&index) => Ok(Shard { index, count }),
            _ => Err(Invalid(format!(
                "found `{text}`, expected a part and the number of parts, beginning with 1/1; for example: \
                 `3/8`"
            ))),
        }
    }
}

/// Settings of a campaign, which runs the swarm scripts of many seeds.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// Settings that all scripts share.
    pub swarm: Swarm,
    /// APIs whose clients run in all scripts.
    pub apis: Vec<Api>,
    /// True if each seed draws the number of members, instead of using that of `swarm`.
    pub draws_nodes: bool,
    /// Seeds of all shards.
    pub seeds: Range<u64>,
    /// Part of the seeds to run.
    pub shard: Shard,
    /// Number of threads; 0 means 1.
    pub threads: usize,
    /// True if the campaign stops at the first failure.
    pub stop_at_first: bool,
}

impl Campaign {
    /// Creates a campaign that runs all these seeds on one thread and does not stop at failures.
    pub fn new(swarm: Swarm, seeds: Range<u64>) -> Campaign {
        Campaign {
            swarm,
            apis: Vec::new(),
            draws_nodes: false,
            seeds,
            shard: Shard { index: 1, count: 1 },
            threads: 1,
            stop_at_first: false,
        }
    }

    /// Returns the situations that a long campaign with these settings must reach. They need a cluster of at
    /// least three members, and some hundred seeds.
    pub fn situations(&self) -> Vec<Situation> {
        workloads::situations(&self.apis, self.swarm.only)
    }

    /// Generates the script of a seed.
    pub fn draw(&self, seed: u64) -> Drawn {
        let mut swarm = self.swarm.clone();
        if self.draws_nodes {
            swarm.nodes = pick(&mut dice(seed, Purpose::Swarm, 6, 0, 0), &[1, 2, 3, 3, 3, 3, 4, 5, 5, 5]);
        }
        service_swarm(seed, &swarm, &self.apis)
    }

    /// Returns the seeds of this shard: every `count`-th one.
    fn seeds(&self) -> impl Iterator<Item = u64> {
        let skip = usize::try_from(self.shard.index - 1).unwrap_or(usize::MAX);
        self.seeds.clone().skip(skip).step_by(usize::try_from(self.shard.count).unwrap_or(usize::MAX))
    }

    /// Runs the campaign. Each thread calls `watch` after every run. If it returns false, the campaign stops.
    ///
    /// # Errors
    /// [`UnknownProtocol`].
    pub fn run(&self, watch: &(dyn Fn(Progress) -> bool + Sync)) -> Result<CampaignReport, UnknownProtocol> {
        Ok(self.run_scripts(protocol_named(&self.swarm.protocol)?, watch))
    }

    /// Runs the campaign with the protocol `P` instead of the one named in the settings.
    pub fn run_with<P: ReplicatedLog>(&self, watch: &(dyn Fn(Progress) -> bool + Sync)) -> CampaignReport {
        self.run_scripts(LogProtocol::of::<P>(), watch)
    }

    fn run_scripts(
        &self,
        protocol: LogProtocol,
        watch: &(dyn Fn(Progress) -> bool + Sync),
    ) -> CampaignReport {
        let total = self.seeds().count() as u64;
        let next = Mutex::new(self.seeds());
        let stop = AtomicBool::new(false);
        let failed = AtomicU64::new(0);
        let report = Mutex::new(CampaignReport::default());
        let work = || {
            while !stop.load(Ordering::Relaxed) {
                let Some(seed) = next.lock().expect("no thread panics holding it").next() else { return };
                let drawn = self.draw(seed);
                let outcome = run_script(protocol, &drawn.script, &mut NoTrace);
                let failures = if outcome.passed() { 0 } else { 1 };
                let failures = failed.fetch_add(failures, Ordering::Relaxed) + failures;
                let mut report = report.lock().expect("no thread panics holding it");
                report.add(self, &outcome);
                report.pairs.add(&drawn);
                let progress = Progress {
                    done: report.runs,
                    total,
                    failures,
                    last_failed_seed: report.failures.last().map(|failure| failure.seed),
                    steps: report.counts.steps,
                };
                drop(report);
                if !watch(progress) || (self.stop_at_first && failures > 0) {
                    stop.store(true, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 1..self.threads.max(1) {
                scope.spawn(work);
            }
            work();
        });
        let mut report = report.into_inner().expect("no thread panicked");
        report.failures.sort_by_key(|failure| failure.seed);
        report
    }
}

/// Progress of a campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Number of completed runs.
    pub done: u64,
    /// Total number of runs.
    pub total: u64,
    /// Number of failed runs.
    pub failures: u64,
    /// Seed of the latest failure in the report, so that it can be replayed while the campaign continues.
    pub last_failed_seed: Option<u64>,
    /// Number of protocol steps in the completed runs.
    pub steps: u64,
}

/// A run that violated a safety or liveness property.
#[derive(Clone, Debug, Serialize)]
pub struct Failure {
    /// Seed of the run.
    pub seed: u64,
    /// First violation.
    pub violation: Violation,
    /// Text of the script.
    pub script: String,
    /// Hash of the run.
    pub hash: String,
    /// Command that repeats the run.
    pub replay: String,
}

impl Failure {
    /// Creates a failure from the outcome of a swarm script. Returns `None` if the run passed.
    pub fn of(swarm: &Swarm, outcome: &Outcome) -> Option<Failure> {
        if outcome.passed() {
            return None;
        }
        let contradiction = || Violation {
            t: outcome.script.until.0,
            promise: "linearizability",
            detail: outcome.verdict.detail.clone(),
        };
        let swarm = Swarm { nodes: outcome.script.nodes, ..swarm.clone() };
        Some(Failure {
            seed: outcome.script.seed,
            violation: outcome.verdict.violations.first().cloned().unwrap_or_else(contradiction),
            script: outcome.script.to_string(),
            hash: outcome.hash_text(),
            replay: replay_command(&swarm, outcome.script.seed),
        })
    }
}

/// Returns the command that repeats the swarm script of a seed.
pub fn replay_command(swarm: &Swarm, seed: u64) -> String {
    let Swarm { protocol, nodes, until, only } = swarm;
    let only = only.map_or(String::new(), |fault| format!("={fault}"));
    format!("synod sim --protocol {protocol} --nodes {nodes} --seed {seed} --swarm{only} --for {until}")
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Violation { t, promise, detail } = &self.violation;
        let at = crate::report::outcome::seconds(*t);
        write!(f, "seed {}: {promise} is violated at {at}: {detail}\n  to replay: {}", self.seed, self.replay)
    }
}

/// Results of a campaign.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CampaignReport {
    /// Number of completed runs.
    pub runs: u64,
    /// Sum of the runs' virtual time, in nanoseconds.
    pub virtual_nanos: u128,
    /// Sums of all counters.
    pub counts: Counts,
    /// Situations that the runs have reached.
    pub situations: Situations,
    /// Workloads and faults that have met.
    #[serde(skip)]
    pub pairs: Pairs,
    /// Number of runs that violated a safety property, or whose history is undecided.
    pub unsafe_runs: u64,
    /// Number of safe runs without the required progress.
    pub stalled_runs: u64,
    /// Failed runs in order of their seeds; at most [`FAILURES_MAX`].
    pub failures: Vec<Failure>,
}

impl CampaignReport {
    fn add(&mut self, campaign: &Campaign, outcome: &Outcome) {
        self.runs += 1;
        self.virtual_nanos += u128::from(outcome.script.until.0);
        self.counts.add(&outcome.counts);
        self.situations.add(&outcome.situations);
        let is_stalled = outcome.verdict.safe && outcome.verdict.live == Some(false);
        self.stalled_runs += u64::from(is_stalled);
        self.unsafe_runs += u64::from(!is_stalled && !outcome.passed());
        if self.failures.len() < FAILURES_MAX
            && let Some(mut failure) = Failure::of(&campaign.swarm, outcome)
        {
            failure.replay.extend(campaign.apis.iter().flat_map(|api| [" --api ", api.name()]));
            self.failures.push(failure);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_divide_the_seeds() {
        let mut campaign = Campaign::new(Swarm::default(), 10..30);
        let mut all = Vec::new();
        for index in 1..=3 {
            campaign.shard = Shard { index, count: 3 };
            all.extend(campaign.seeds());
        }
        all.sort_unstable();
        assert_eq!(all, (10..30).collect::<Vec<_>>());
        assert_eq!("3/8".parse(), Ok(Shard { index: 3, count: 8 }));
        for text in ["0/8", "9/8", "1", "a/b", "1/0"] {
            assert!(text.parse::<Shard>().is_err(), "{text}");
        }
    }
}
