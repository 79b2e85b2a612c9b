//! Compares four consistency levels under the same network and workload, for the page.
//!
//! Sessions read and write registers. Causal and eventual members run the server's host of such keyspaces
//! (`off_log.rs`). Linearizable and sequential ones run its whole member on Raft (`on_log.rs`), and forward
//! writes to the leader. At the end, the members must converge, and the history must satisfy the level.
//!
//! [`cap`] measures the effects of a partition on each level. [`separate`] finds a small history that
//! satisfies one level but not the next stronger one. All other faults meet these keyspaces in the simulation
//! of the service, as [`Api::Weak`](crate::Api::Weak).

mod cap;
mod member;
mod off_log;
mod on_log;
mod separate;
mod world;

pub use cap::{Cap, CapScenario, Side, cap};
pub use separate::{Separation, judged, separate};
pub use synod_keyspaces::Model as Level;

use crate::script::units::Span;
use crate::script::{Delay, Script, Transport};
use std::time::Duration;
use synod_protocols::log::Timing;

/// Maximum number of members.
pub const MEMBERS_MAX: u64 = 9;

/// Settings of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Scenario {
    /// Consistency level.
    level: Level,
    /// Number of members, from 2 to [`MEMBERS_MAX`].
    members: u64,
    /// Seed of all random choices.
    seed: u64,
    /// Number of sessions that read and write.
    sessions: u64,
    /// Number of keys.
    keys: u64,
    /// True if sessions sometimes use another member than their own.
    roams: bool,
    /// Time after which a session gives up waiting for a response.
    give_up: Duration,
    /// Maximum pause of a session between a response and its next request.
    think: Duration,
    /// Time of the first request. A keyspace on the log is created by then.
    begin: Duration,
    /// End of the load. The faults last until all open requests have ended.
    span: Duration,
    /// Minimum and maximum latency of a message.
    latency: (Duration, Duration),
    /// Duration of a disk sync.
    sync: Duration,
    /// Timeouts of the linearizable and sequential levels.
    timing: Timing,
}

impl Scenario {
    /// Converts the scenario to a script without faults.
    fn script(&self) -> Script {
        let span = |span: Duration| Span(span.as_nanos() as u64);
        Script {
            protocol: self.level.to_string(),
            nodes: self.members as u8,
            seed: self.seed,
            transport: Transport::Datagrams,
            latency: Delay::Uniform(span(self.latency.0), span(self.latency.1)),
            disk: Delay::Fixed(span(self.sync)),
            ..Script::default()
        }
    }
}
