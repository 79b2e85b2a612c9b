//! Wall clock for weak replicas, as an offset: the wall time at which the monotonic clock was zero.

use crate::os::clock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_protocols::Time;
use synod_protocols::weak::WallTime;

/// Interval at which the wall clock is checked for changes.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Minimum change of the offset that is reported to the replicas.
const SET_BY: Duration = Duration::from_millis(1);

/// The wall clock's offset. See [the module](self).
#[derive(Debug, Default)]
pub(super) struct Wall {
    /// Offset that the replicas currently use.
    told: WallTime,
    looked: Option<Time>,
    /// Injected clock error, in milliseconds.
    ahead: i64,
}

impl Wall {
    /// Returns the offset for a replica that starts now.
    pub(super) fn at_zero(&mut self) -> WallTime {
        if self.looked.is_none() {
            self.told = self.read(clock::now());
        }
        self.told
    }

    /// Returns the new offset if the clock was changed. Checks at most once per [`LOOK_EVERY`].
    pub(super) fn changed(&mut self, now: Time) -> Option<WallTime> {
        if self.looked.is_some_and(|looked| now.since(looked) < LOOK_EVERY) {
            return None;
        }
        self.looked = Some(now);
        let read = self.read(clock::now());
        let moved = read.ahead_of(self.told).max(self.told.ahead_of(read));
        (moved >= SET_BY).then(|| {
            self.told = read;
            read
        })
    }

    /// Sets the injected clock error in milliseconds. Negative values set the clock behind.
    pub(super) fn set_ahead(&mut self, millis: i64) {
        self.ahead = millis;
        self.looked = None;
    }

    fn read(&self, now: Time) -> WallTime {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let wall = u64::try_from(since_1970.as_nanos()).unwrap_or(u64::MAX);
        WallTime(wall.saturating_sub(now.0).saturating_add_signed(self.ahead.saturating_mul(1_000_000)))
    }
}
