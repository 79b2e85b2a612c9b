//! The member's wall clock. [`synod_replica::clock`] has the rules, and pings carry the peers' readings.

use super::{Core, Runtime, Service};
use crate::os::clock;
use std::cell::Cell;
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::clock::{Clock, ClockNotice, TOLERANCE, Witness};

#[derive(Default)]
pub(super) struct WallClock {
    checked: Cell<Clock>,
    /// Injected error, in milliseconds.
    ahead_ms: Cell<i64>,
}

impl<S: Service> Runtime<S> {
    /// Returns the best estimate of the time since 1970.
    pub fn wall_time(&self) -> Duration {
        self.wall_clock().time(clock::now())
    }

    /// Reads the wall clock, and returns it with the state of its checks within this group.
    pub fn wall_clock(&self) -> Clock {
        let (now, wall) = self.read_unchecked_clocks();
        let mut clock = self.wall_clock.checked.get();
        clock.read(now, wall, TOLERANCE);
        match clock.take_notice() {
            Some(notice @ ClockNotice::Recovered) => tracing::info!("{notice}"),
            Some(notice) => tracing::warn!("{notice}"),
            None => {}
        }
        self.wall_clock.checked.set(clock);
        clock
    }

    /// Returns the monotonic time and the machine's time since 1970, for [`Clock::read`].
    pub fn read_unchecked_clocks(&self) -> (Time, Duration) {
        let (now, wall) = clock::both();
        let ahead_ms = self.wall_clock.ahead_ms.get();
        let error = Duration::from_millis(ahead_ms.unsigned_abs());
        (now, if ahead_ms < 0 { wall.saturating_sub(error) } else { wall.saturating_add(error) })
    }

    /// Fault injection: sets the wall clock ahead by this many milliseconds, or behind if negative.
    pub fn set_clock_ahead(&self, millis: i64) {
        self.wall_clock.ahead_ms.set(millis);
    }

    /// Compares the wall clock with the latest readings of the peers.
    pub(super) fn compare_clocks(&self, core: &Core<S>) {
        let mut clock = self.wall_clock();
        let samples = self.peers(core).into_iter().map(|peer| core.links.get(&peer)?.clock);
        let witnesses: Vec<Witness> = samples.chain([Some(clock.sample())]).map(Witness::peer).collect();
        clock.compare(&witnesses);
        self.wall_clock.checked.set(clock);
    }
}
