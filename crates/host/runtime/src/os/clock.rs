//! The host's clock.

use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, SystemTime};
use synod_protocols::Time;
use synod_replica::clock::READING_TIME_MAX;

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

/// Returns [`now`], and the wall clock's time since 1970 at the same moment. That one can jump.
pub(crate) fn both() -> (Time, Duration) {
    /// A machine that is always too slow gets an imprecise reading after this many attempts.
    const ATTEMPTS_MAX: u32 = 100;
    let mut attempts = 0;
    loop {
        let before = now();
        let wall = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        attempts += 1;
        if now().since(before) <= READING_TIME_MAX || attempts == ATTEMPTS_MAX {
            return (before, wall);
        }
    }
}

/// Returns the CPU time that all threads of this process have used.
pub fn processor_time() -> Duration {
    Duration::from_nanos(nanos(ClockId::ProcessCPUTime))
}

fn nanos(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}
