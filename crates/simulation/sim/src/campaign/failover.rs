//! Measures the failover time: how long a cluster has no leader after it loses one. The result is a
//! distribution over many seeds.
//!
//! The seed determines the delays, and the time of the loss between two heartbeats. The measurement ends when
//! the next leader is elected. Each run must also complete a write after that.

use crate::report::event::NoTrace;
use crate::report::outcome::Outcome;
use crate::report::percentile;
use crate::script::dice::{Purpose, dice};
use crate::script::units::Span;
use crate::script::{Action, Mix, Progress, Script, Target, Timed, Workload};
use crate::workloads::run_script;
use crate::worlds::{UnknownProtocol, protocol_named};
use serde::{Serialize, Serializer};
use std::fmt;
use std::ops::Range;
use std::sync::Mutex;

/// Kind of leader failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The process crashes. Its machine closes the connections, so the other members notice it.
    Crash,
    /// The process hangs. The connections stay open, and the other members only notice missing messages.
    Hang,
}

impl Loss {
    /// All kinds.
    pub const ALL: [Loss; 2] = [Loss::Crash, Loss::Hang];

    /// Returns the name used in tables.
    pub const fn name(self) -> &'static str {
        match self {
            Loss::Crash => "crash",
            Loss::Hang => "hang",
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl Serialize for Loss {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Earliest time of the failure, when the cluster has a stable leader.
const SETTLED: Span = Span::secs(2);
/// Time limit for the next leader and the next write, in election timeouts.
const PROGRESS_ELECTIONS: u32 = 10;
/// Time from the failure to the end of the run, in election timeouts.
const RUN_ELECTIONS: u64 = 12;

/// Returns the script of a seed: two clients, default delays and timers, and a leader failure.
pub fn script(protocol: &str, nodes: u8, loss: Loss, seed: u64) -> Script {
    let quiet = Script { protocol: protocol.into(), nodes, seed, ..Script::default() };
    let mut rng = dice(seed, Purpose::Swarm, 0, 0, 1);
    let at = Span(SETTLED.0 + rng.below(quiet.election.0));
    let action = match loss {
        Loss::Crash => Action::Crash(Target::Leader),
        Loss::Hang => Action::Pause(Target::Leader),
    };
    Script {
        until: Span(at.0 + RUN_ELECTIONS * quiet.election.0),
        clients: Some(Workload { clients: 2, every: Span::millis(50), keys: 8, mix: Mix::default() }),
        progress: Some(Progress { elections: PROGRESS_ELECTIONS }),
        actions: vec![Timed { at, action }],
        ..quiet
    }
}

/// Failover times of many seeds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failovers {
    /// Time from the failure to the next leader in nanoseconds of virtual time, with the seed; ascending.
    pub times: Vec<(u64, u64)>,
    /// Seeds whose run violated a property or elected no other leader.
    pub failed: Vec<u64>,
}

impl Failovers {
    /// Returns a percentile of the times, in nanoseconds. 0 is the minimum and 100 the maximum.
    ///
    /// Returns `None` if there are no times.
    pub fn percentile(&self, percent: usize) -> Option<u64> {
        percentile(&self.times, percent).map(|(took, _)| took)
    }
}

/// Measures the failover time for all seeds, on `threads` threads. Each thread calls `watch` after every run.
///
/// # Errors
/// [`UnknownProtocol`].
pub fn failovers(
    protocol: &str,
    nodes: u8,
    loss: Loss,
    seeds: Range<u64>,
    threads: usize,
    watch: &(dyn Fn() + Sync),
) -> Result<Failovers, UnknownProtocol> {
    let next = Mutex::new(seeds);
    let found = Mutex::new(Failovers::default());
    let work = || {
        loop {
            let Some(seed) = next.lock().expect("no thread panics holding it").next() else { return Ok(()) };
            let outcome =
                run_script(protocol_named(protocol)?, &script(protocol, nodes, loss, seed), &mut NoTrace);
            let mut found = found.lock().expect("no thread panics holding it");
            match without_leader(&outcome).filter(|_| outcome.passed()) {
                Some(took) => found.times.push((took, seed)),
                None => found.failed.push(seed),
            }
            drop(found);
            watch();
        }
    };
    std::thread::scope(|scope| {
        let others: Vec<_> = (1..threads.max(1)).map(|_| scope.spawn(work)).collect();
        let own = work();
        others.into_iter().map(|thread| thread.join().expect("a run does not panic")).fold(own, Result::and)
    })?;
    let mut found = found.into_inner().expect("no thread panicked");
    found.times.sort_unstable();
    found.failed.sort_unstable();
    Ok(found)
}

/// Returns the time from the failure to the next leader, in nanoseconds.
fn without_leader(outcome: &Outcome) -> Option<u64> {
    let lost = outcome.script.actions.first()?.at.0;
    let next = outcome.marks.iter().find(|mark| mark.kind == "leader" && mark.t >= lost)?;
    Some(next.t - lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_times_that_were_measured() {
        let of = |count: u64| Failovers { times: (1..=count).map(|i| (i * 10, i)).collect(), failed: vec![] };
        let five = |found: &Failovers| [0, 50, 90, 99, 100].map(|percent| found.percentile(percent));
        assert_eq!(five(&of(0)), [None; 5]);
        assert_eq!(five(&of(1)), [Some(10); 5]);
        assert_eq!(five(&of(200)), [10, 1000, 1800, 1980, 2000].map(Some));
    }
}
