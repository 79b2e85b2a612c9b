//! The machines' wall clocks, and their comparison within each group.

use super::Cluster;
use crate::engine::Machines;
use crate::engine::queue::Due;
use crate::script::units::Span;
use std::time::Duration;
use synod_protocols::{Rng, Time};
use synod_replica::Input;
use synod_replica::clock::{Clock, ClockSample, TOLERANCE, Witness};

/// Interval between two comparisons.
const INTERVAL: Span = Span::millis(200);

/// A wall clock. It follows virtual time, whatever the monotonic clock does.
#[derive(Clone, Copy, Default)]
pub(crate) struct WallClock {
    /// Error in microseconds. It outlasts a restart.
    pub(crate) error_us: i64,
    pub(crate) checked: Clock,
}

impl WallClock {
    /// Returns what the clock shows at a virtual time.
    pub(super) fn shown(&self, now: u64) -> Duration {
        Duration::from_micros((true_time(now).as_micros() as u64).saturating_add_signed(self.error_us))
    }

    /// Reads the clock at the virtual time `now`, when the monotonic clock shows `local`.
    pub(super) fn read(&mut self, local: Time, now: u64) -> Clock {
        self.checked.read(local, self.shown(now), TOLERANCE);
        self.checked
    }
}

/// Converts a virtual time to the time since 1970.
pub(crate) fn true_time(now: u64) -> Duration {
    Duration::from_secs(1_700_000_000) + Duration::from_nanos(now)
}

/// Returns an error of one to ten years in either direction, in microseconds.
pub(crate) fn years_off(rng: &mut Rng) -> i64 {
    const YEAR_US: i64 = 365 * 86_400 * 1_000_000;
    rng.between(1, 10) as i64 * if rng.chance(1, 2) { YEAR_US } else { -YEAR_US }
}

impl Cluster<'_> {
    /// Returns the reading of a machine's monotonic clock.
    pub(crate) fn local_time(&self, index: u8) -> Time {
        self.node(index).state.clock.at(self.run.now)
    }

    /// Updates the lease time after an event, which may have changed a monotonic clock or a leader.
    pub(super) fn follow_clocks(&mut self) {
        let led_by = |index: u8| {
            let node = &self.nodes[usize::from(index)];
            node.leads().then_some(node.group)
        };
        self.run.lease_time.follow(self.run.now, self.nodes.iter().map(|node| node.state.clock), led_by);
    }

    /// Lets each member compare its clock with those of the peers that it can reach, as the runtime does.
    pub(super) fn compare_clocks(&mut self) {
        self.run.queue.push(self.run.now + INTERVAL.0, Due::Clocks);
        for node in self.nodes.iter_mut().filter(|node| node.is_awake()) {
            node.wall.read(node.state.clock.at(self.run.now), self.run.now);
        }

        for index in self.all() {
            let node = self.node(index);
            let Some(replica) = node.replica().filter(|_| node.is_awake()) else { continue };
            let local = self.local_time(index);
            let sample = |other: u8| {
                let is_cut = self.run.network.is_cut(index, other) || self.run.network.is_cut(other, index);
                let reading = self.node(other).wall.checked.sample().reading;
                (self.node(other).is_awake() && !is_cut).then_some(ClockSample {
                    asked: local,
                    answered: local,
                    reading,
                })
            };
            let peers = replica.process().members().into_iter().map(|it| self.logs[index].machine_of(it.id));
            let witnesses: Vec<Witness> = peers.map(sample).map(Witness::peer).collect();

            let clock = &mut self.nodes[usize::from(index)].wall.checked;
            clock.compare(&witnesses);
            let time = clock.log_time(local);
            self.feed(index, Input::WallClock(time));
        }
    }
}
