//! The host's clock.

use rustix::time::{ClockId, clock_gettime};
use synod_protocols::Time;

/// Clock that also advances while the machine is suspended.
#[cfg(not(target_vendor = "apple"))]
const CLOCK: ClockId = ClockId::Boottime;
/// Clock that also advances while the machine is suspended: Apple's monotonic clock does, unlike Linux's.
#[cfg(target_vendor = "apple")]
const CLOCK: ClockId = ClockId::Monotonic;

/// Returns the time since boot, including time spent suspended.
/// Members on one machine read the same clock. Clocks of different machines are unrelated.
pub fn now() -> Time {
    let time = clock_gettime(CLOCK);
    Time(time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs())
}
