//! Statistics about the requests of all APIs: totals, the busiest clients and keys, and slow requests.
//!
//! Each call has a `Trace`, which observes it from the outside, so the services need no code for this. The
//! exceptions are the calls with several requests: a batch, and a connection of ZooKeeper. Values are
//! never recorded.

mod operation;
mod ranking;
mod slow;
mod timeline;
mod trace;

pub use ranking::merge;
pub(super) use trace::{Trace, Traced};

use super::Timings;
use crate::Machine;
use operation::Operation;
use ranking::Rankings;
use slow::SlowLog;
use std::ops::AddAssign;
use std::time::Duration;
use synod_api::activity::Top;
use synod_protocols::Time;
use synod_replica::Replica;
use timeline::Timeline;

/// The requests that a member has served.
#[derive(Default)]
pub struct Activity {
    totals: Usage,
    rankings: Rankings,
    slow: SlowLog,
    timeline: Timeline,
}

/// The amount of some requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Number of answered reads.
    pub reads: u64,
    /// Number of answered writes.
    pub writes: u64,
    /// Number of requests that the cluster could not serve.
    pub failures: u64,
    /// Number of requests that were invalid, forbidden or beyond a limit.
    pub refusals: u64,
    /// Approximate size of the requests and responses.
    pub bytes: u64,
    /// Time that the member has spent on them.
    pub work: Duration,
}

impl Activity {
    /// Returns the totals since the start, without requests for monitoring.
    pub fn totals(&self) -> Usage {
        self.totals
    }

    /// Returns the recent load on this member, which has this name. The host adds [`Top::members`].
    pub fn top(&self, now: Time, member: &str) -> Top {
        Top { slow: self.slow.recent(now, member), ..self.rankings.top(now, member) }
    }

    /// Follows the replica at the beginning of a run.
    pub(super) fn follow(&mut self, now: Time, replica: &Replica<Machine>, host: Timings) {
        let log = replica.log_status();
        // Under load the disk is always busy. It counts only while the next entry to apply waits for it.
        let is_needed = log.durable <= replica.applied() || log.committed > replica.applied();
        self.timeline.advance(now, host.turn_time, host.writing_since.is_some() && is_needed);
    }

    fn count(&mut self, now: Time, source: ranking::Source, operation: &Operation, usage: Usage) {
        if !operation.is_monitoring {
            self.totals += usage;
        }
        self.rankings.add(now, source, operation, usage);
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.failures += other.failures;
        self.refusals += other.refusals;
        self.bytes += other.bytes;
        self.work += other.work;
    }
}
