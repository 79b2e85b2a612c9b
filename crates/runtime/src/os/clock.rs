//! The host's clock.

use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, SystemTime};
use synod_protocols::Time;
use synod_replica::WallTime;

/// Clock that also advances while the machine is suspended.
#[cfg(not(target_vendor = "apple"))]
const CLOCK: ClockId = ClockId::Boottime;
/// Clock that also advances while the machine is suspended: Apple's monotonic clock does, unlike Linux's.
#[cfg(target_vendor = "apple")]
const CLOCK: ClockId = ClockId::Monotonic;

/// Returns the time since boot, including time spent suspended.
/// Members on one machine read the same clock. Clocks of different machines are unrelated.
pub fn now() -> Time {
    Time(nanos(CLOCK))
}

/// Returns the time of the wall clock. It can jump in both directions.
pub(crate) fn wall() -> WallTime {
    WallTime(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
}

/// Returns the processor time that all threads of this process have used.
pub fn processor_time() -> Duration {
    Duration::from_nanos(nanos(ClockId::ProcessCPUTime))
}

fn nanos(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}
