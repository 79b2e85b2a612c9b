//! The members' wall clocks, with the server's checks of them.

use super::member::KeyspaceMember;
use crate::engine::Hosts;
use crate::engine::hosts::index;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::{NodeId, Rng, Time};
use synod_replica::clock::{Clock, ClockReading, ClockSample, ClockStatus, Witness};

/// Returns an error of one to ten years in either direction, in microseconds.
pub(crate) fn years_off(rng: &mut Rng) -> i64 {
    const YEAR_US: i64 = 365 * 86_400 * 1_000_000;
    rng.between(1, 10) as i64 * if rng.chance(1, 2) { YEAR_US } else { -YEAR_US }
}

/// The wall clocks of all members. They follow virtual time, whatever the monotonic clocks do.
#[derive(Default)]
pub(crate) struct WallClocks {
    pub(crate) now: Cell<Time>,
    /// Error of each member's clock, in microseconds. It outlasts a restart.
    pub(crate) errors_us: RefCell<Vec<i64>>,
    /// Tolerance of the checks. Without one, every clock passes, like one whose error is too small to notice.
    pub(crate) tolerance: Cell<Option<Duration>>,
    checks: RefCell<BTreeMap<NodeId, Clock>>,
}

impl WallClocks {
    /// Returns the time since 1970. It is that of the replica whose own clock is the most ahead.
    pub(crate) fn true_time(&self, now: Time) -> Duration {
        Duration::from_millis(crate::worlds::wall_clock(Time::ZERO, 3).0) + now.since(Time::ZERO)
    }

    /// Reads the clock of a member whose monotonic clock shows `local`.
    pub(crate) fn read(&self, member: NodeId, local: Time) -> Clock {
        let error = self.errors_us.borrow().get(usize::from(index(member))).copied().unwrap_or(0);
        let wall_us = (self.true_time(self.now.get()).as_micros() as u64).saturating_add_signed(error);
        let mut checks = self.checks.borrow_mut();
        let clock = checks.entry(member).or_default();
        clock.read(local, Duration::from_micros(wall_us), self.tolerance.get().unwrap_or_default());
        *clock
    }

    /// Same as [`WallClocks::read`], for the host of transactions.
    pub(crate) fn reading(&self, member: NodeId, local: Time) -> ClockReading {
        let reading = self.read(member, local).sample().reading;
        match self.tolerance.get() {
            Some(_) => reading,
            None => ClockReading { status: ClockStatus::Checked, ..reading },
        }
    }

    /// Forgets a member's checks, as a crash does.
    pub(crate) fn forget(&self, member: NodeId) {
        self.checks.borrow_mut().remove(&member);
    }

    /// Lets a member compare its clock with those of the witnesses that it can reach.
    pub(crate) fn compare<A>(
        &self,
        hosts: &Hosts<'_, KeyspaceMember, A>,
        member: NodeId,
        witnesses: impl Iterator<Item = (NodeId, Witness)>,
    ) {
        self.now.set(hosts.now());
        let local = hosts.local_time(member);
        let is_cut = |from, to| from != to && hosts.run.network.is_cut(index(from), index(to));
        let ask = |(other, witness)| {
            let is_reachable = hosts.is_awake(other) && !is_cut(member, other) && !is_cut(other, member);
            let reading = is_reachable.then(|| self.reading(other, hosts.local_time(other)));
            let sample = reading.map(|reading| ClockSample { asked: local, answered: local, reading });
            Witness { sample, ..witness }
        };
        let witnesses: Vec<Witness> = witnesses.map(ask).collect();
        let mut clock = self.read(member, local);
        clock.compare(&witnesses);
        self.checks.borrow_mut().insert(member, clock);
    }
}
