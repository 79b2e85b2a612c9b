//! Compares four consistency levels under the same network, workload and faults.
//!
//! [`run`] is a pure function of a [`Scenario`]. There are members of one consistency level, sessions that
//! read and write, occasional membership changes, and faults drawn from the seed.
//!
//! All members run the server's own code on a simulated disk. Causal and eventual ones are replicas of one
//! keyspace (`weak_host.rs`). Linearizable and sequential ones have a keyspace on Raft (`on_log.rs`). As over
//! HTTP, they forward writes to the leader.
//!
//! At the end, all faults stop. The members must then converge to the same state and accept writes. The
//! checker tests the sessions' history against the consistency models of the level.
//!
//! [`Matrix`] runs every level under every one of the [`FAULTS`]. A simulated operator adds, removes and
//! replaces causal and eventual members (`operator.rs`).
//!
//! [`separate`] finds a small history that satisfies one level but not the next stronger one. [`cap`]
//! measures the effects of a partition on each level.

mod cap;
mod faults;
mod kinds;
mod matrix;
mod member;
mod on_log;
mod operator;
mod outcome;
mod separate;
mod weak_host;
mod world;

pub use cap::{Cap, CapScenario, Side, cap};
pub use faults::FAULTS;
pub use matrix::{Cell, Matrix};
pub use outcome::Outcome;
pub use separate::{Separation, judged, separate};
pub use synod_keyspaces::Model as Level;
pub use world::run;

use crate::report::situations::{Situation, situations};
use crate::script::swarm::Faults;
use crate::script::units::Span;
use crate::script::{Delay, Script, Transport};
use std::time::Duration;
use synod_check::judge::Consistency;
use synod_protocols::log::Timing;
use synod_protocols::weak::Kind;

/// Maximum number of initial members.
pub const MEMBERS_MAX: u64 = 9;

situations! {
    /// The list behind [`SITUATIONS`].
    ALL {
        LAST_REPLICA_KEPT = "removal of the last complete replica delayed",
        FOUNDERS_REPLACED = "all founders replaced",
        REMOVAL_FORCED = "damaged member replaced by force",
    }
}

/// Situations that a campaign with changes of members and lost disks must reach at the weak levels.
pub const SITUATIONS: &[Situation] = ALL;

/// Returns the consistency models that histories of a level must satisfy.
fn models(level: Level) -> &'static [Consistency] {
    use Consistency::*;
    match level {
        Level::Linearizable => &[Linearizable],
        Level::Sequential => &[Sequential],
        Level::Causal => {
            &[CausalConvergence, ReadYourWrites, MonotonicReads, MonotonicWrites, WritesFollowReads, Eventual]
        }
        Level::Eventual => &[Eventual],
    }
}

/// Settings of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// Consistency level.
    pub level: Level,
    /// Data type of the keys. Linearizable and sequential members support only registers and ignore this.
    pub kind: Kind,
    /// Number of initial members, from 2 to [`MEMBERS_MAX`].
    pub members: u64,
    /// Seed of all random choices.
    pub seed: u64,
    /// Faults to inject.
    pub fault: Faults,
    /// Number of sessions that read and write.
    pub sessions: u64,
    /// Number of keys.
    pub keys: u64,
    /// True if sessions sometimes use another member than their own.
    pub roams: bool,
    /// Time after which a session gives up waiting for a response.
    pub give_up: Duration,
    /// Maximum pause of a session between a response and its next request.
    pub think: Duration,
    /// Time of the first request. A keyspace on the log is created by then.
    pub begin: Duration,
    /// End of the load and the faults.
    pub span: Duration,
    /// True if the faults last beyond `span`, until all open requests have ended.
    pub drains: bool,
    /// Minimum and maximum latency of a message.
    pub latency: (Duration, Duration),
    /// Duration of a disk sync.
    pub sync: Duration,
    /// Timeouts of the linearizable and sequential levels.
    pub timing: Timing,
}

impl Scenario {
    /// Creates a scenario with defaults for the other settings: registers, four sessions on three keys for 3
    /// s, message latencies of 1 to 20 ms, and syncs of 2 ms.
    pub fn new(level: Level, members: u64, seed: u64, fault: Faults) -> Scenario {
        Scenario {
            level,
            kind: Kind::Register,
            members,
            seed,
            fault,
            sessions: 4,
            keys: 3,
            roams: true,
            give_up: Duration::from_secs(3),
            think: Duration::from_millis(120),
            begin: Duration::from_millis(if level.is_on_log() { 1_000 } else { 500 }),
            span: Duration::from_secs(3),
            drains: false,
            latency: (Duration::from_millis(1), Duration::from_millis(20)),
            sync: Duration::from_millis(2),
            timing: Timing::default(),
        }
    }

    /// Returns the command that repeats this run, if all other settings have their defaults.
    pub fn command(&self) -> String {
        let Scenario { level, kind, members, fault, seed, .. } = self;
        format!(
            "synod sim weak --consistency {level} --kind {kind} --nodes {members} --faults {fault} --seed {seed}"
        )
    }

    /// Converts the scenario to a script with its faults.
    fn script(&self) -> Script {
        let span = |span: Duration| Span(span.as_nanos() as u64);
        let mut script = Script {
            protocol: self.level.to_string(),
            nodes: self.members as u8,
            seed: self.seed,
            transport: Transport::Datagrams,
            latency: Delay::Uniform(span(self.latency.0), span(self.latency.1)),
            disk: Delay::Fixed(span(self.sync)),
            ..Script::default()
        };
        script.actions = faults::actions(self, &script);
        script
    }
}
