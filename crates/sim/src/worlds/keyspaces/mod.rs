//! Plain reads beside transactions and sagas, on the keyspaces of two clusters.
//!
//! [`run`] is a pure function of a [`Scenario`]. Each cluster has three members and two keyspaces on its log.
//! The members run the server's own code (`member.rs`). Clients write single keys, run transactions within
//! and across the clusters, begin and cancel sagas, and read keys and pages at all four consistency levels.
//! They read snapshots, read them again later, and write on condition that they are unchanged. They repeat
//! requests with the same idempotency key. Sagas also call a service that is slow, fails and moves
//! (`shop.rs`).
//!
//! `invariants.rs` checks every read. At the end, all faults stop. All transactions and sagas must then end,
//! each with all of its changes or none.
//!
//! In half of the runs with faults, any number of wall clocks are wrong by years, from the start or after
//! jumps. No idempotency key may expire because of that. After the faults, all members must use the true time
//! again, and old versions must expire.

pub(crate) mod clocks;
mod invariants;
pub(crate) mod member;
mod shop;
mod workload;
mod world;

pub use world::run;

use super::bank::Log;
use crate::report::situations::{Situation, Situations, situations};
use crate::script::swarm::{self, Fault, Faults};
use crate::script::units::Span;
use crate::script::{Delay, Member, Script, Transport};
use std::fmt;
use synod_keyspaces::Model;
use synod_protocols::Rng;

/// All faults of this world.
pub const FAULTS: [Fault; 22] = [
    Fault::Crash,
    Fault::CrashTwice,
    Fault::PowerLoss,
    Fault::Tear,
    Fault::LoseUnsynced,
    Fault::Pause,
    Fault::Cut,
    Fault::OneWayCut,
    Fault::Isolate,
    Fault::Partition,
    Fault::Loss,
    Fault::Duplicate,
    Fault::Reorder,
    Fault::Late,
    Fault::Latency,
    Fault::ClockRate,
    Fault::ClockJump,
    Fault::Timeout,
    Fault::Slow,
    Fault::Stall,
    Fault::Full,
    Fault::FailSync,
];

situations! {
    /// The list behind [`SITUATIONS`].
    ALL {
        COMMIT_ACROSS_CLUSTERS = "transaction committed across clusters",
        ABORT_BY_LOCK = "transaction aborted by a lock",
        OUTCOME_UNKNOWN = "outcome of a transaction unknown to its client",
        COMMIT_WITHOUT_ANSWER = "transaction committed without an answer",
        READ_WAITED_FOR_SESSION = "read waited for its session",
        READ_WAITED_FOR_OUTCOME = "read waited for a prepared write",
        READ_OF_UNAPPLIED_COMMIT = "read included a commit that its keyspace had not applied",
        STALE_READ = "weaker read missed an acknowledged write",
        SAGA_DONE = "saga done",
        SAGA_COMPENSATED = "saga compensated",
        SAGA_CANCELLED = "saga cancelled",
        REPEAT_AFTER_UNKNOWN = "repeated request learned its outcome",
        OLD_SNAPSHOT_READ = "snapshot read again after a change",
        ABORT_BY_CHANGE = "transaction aborted because its snapshot had changed",
        SERVICE_MOVED = "request sent to the old address of a service",
        SERVICE_LATE = "service answered after the timeout",
        CLOCK_REJECTED = "member replaced the time of its wrong clock",
        VERSIONS_AHEAD = "wrong clocks moved the versions years ahead",
        RESULT_REPORTED = "service reported a result later",
    }
}

/// Situations that a campaign of [`CAMPAIGN_SEEDS_MIN`] seeds with all faults must reach.
pub const SITUATIONS: &[Situation] = ALL;
/// Number of seeds from which on a campaign must reach all [`SITUATIONS`].
pub const CAMPAIGN_SEEDS_MIN: u64 = 20;

/// Number of members in each cluster.
const MEMBERS: u64 = 3;
/// Duration of the load and the faults.
pub(super) const SPAN: Span = Span::secs(5);

/// The keyspaces. The first half belongs to the first cluster.
const KEYSPACES: [(&str, Model); 4] = [
    ("a1", Model::Linearizable),
    ("a2", Model::Linearizable),
    ("b1", Model::Linearizable),
    ("b2", Model::Sequential),
];

/// Returns the cluster of a keyspace. Both count from 0.
fn cluster_of(keyspace: usize) -> usize {
    keyspace / 2
}

/// Settings of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// Seed of all random choices.
    pub seed: u64,
    /// Replicated log of all clusters or groups.
    pub log: Log,
    /// Faults to inject.
    pub faults: Faults,
}

impl Scenario {
    /// Creates a scenario with all faults. The replicated logs take turns with the seeds.
    pub fn new(seed: u64) -> Scenario {
        let logs: Vec<Log> = Log::all().collect();
        Scenario { seed, log: logs[(seed % logs.len() as u64) as usize], faults: Faults::All }
    }

    /// Converts the scenario to a script with its faults.
    pub(super) fn script(&self, nodes: u8, latency: Delay) -> Script {
        let mut script = Script {
            protocol: self.log.to_string(),
            nodes,
            seed: self.seed,
            transport: Transport::Datagrams,
            latency,
            disk: Delay::Fixed(Span::millis(2)),
            ..Script::default()
        };
        let mut rng = Rng::new(self.seed ^ 0xfa17);
        let kinds = match self.faults {
            Faults::None => Vec::new(),
            Faults::Only(fault) => vec![fault],
            Faults::All => {
                (0..rng.between(1, 4)).map(|_| FAULTS[rng.below(FAULTS.len() as u64) as usize]).collect()
            }
        };
        script.actions = swarm::faults(&script, &kinds, Member(1), SPAN);
        script
    }
}

/// Outcome of a scenario.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Name of the world in `synod sim`.
    pub world: &'static str,
    /// Settings of the run.
    pub scenario: Scenario,
    /// Number of checked reads.
    pub reads: u64,
    /// Number of committed writes and transactions.
    pub commits: u64,
    /// Number of injected faults.
    pub faults: u64,
    /// Situations that the run has reached.
    pub situations: Situations,
    /// Violated invariants, each with its name first.
    pub violations: Vec<String>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Outcome {
            world, scenario: Scenario { seed, log, faults: kinds }, reads, commits, faults, ..
        } = self;
        writeln!(f, "{world} on {log}, faults: {kinds}, seed {seed}")?;
        writeln!(f, "  requests   {reads} reads, {commits} commits; injected faults: {faults}")?;
        write!(f, "{}", self.situations)?;
        match self.violations.first() {
            None => write!(f, "  verdict    all guarantees held"),
            Some(first) => {
                writeln!(f, "  verdict    VIOLATED: {first}")?;
                write!(f, "  replay     synod sim {world} --log {log} --faults {kinds} --seed {seed}")
            }
        }
    }
}
