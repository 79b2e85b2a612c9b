//! A member's wall clock as an interval, and its comparison with the clocks of other members.
//!
//! A sample is tied to this member's monotonic clock. So a jump of the wall clock is noticed at its next use,
//! before it can move a group's versions far ahead.

use super::ClockInterval;
use crate::Version;
use std::time::Duration;
use synod_protocols::Time;

/// Time by which a version of another group may be ahead of all correct clocks, in microseconds. Later ones
/// are refused, because all following requests would wait for them.
const AHEAD_US_MAX: u64 = 1_000_000;

/// The monotonic clock may drift by one part in this many. That is twice the limit of NTP.
const DRIFT_DIVISOR: u64 = 1_000;

/// A reading of a member's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockSample {
    /// Time of the request, by this member's monotonic clock.
    pub asked: Time,
    /// Time of the response.
    pub answered: Time,
    /// The reading, as time since 1970.
    pub wall: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Clock {
    /// Time since 1970, in microseconds.
    pub(crate) wall: u64,
    /// Declared error, in microseconds.
    pub(crate) error: u64,
    /// The last round of readings; `None` before the first.
    pub(crate) samples: Option<Vec<ClockSample>>,
}

impl Clock {
    pub(crate) fn interval(&self) -> ClockInterval {
        ClockInterval::around(self.wall, self.error)
    }

    pub(crate) fn latest(&self) -> Version {
        self.interval().latest
    }

    pub(crate) fn is_far_ahead(&self, version: Version) -> bool {
        version.0 > self.wall.saturating_add(3 * self.error + AHEAD_US_MAX)
    }

    /// True if most of the members that have answered agree with this clock.
    pub(crate) fn is_trusted(&self, now: Time) -> bool {
        let micros = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        let agrees = |sample: &&ClockSample| {
            let margin = 2 * self.error + micros(now.since(sample.asked)) / DRIFT_DIVISOR;
            let [low, high] =
                [sample.answered, sample.asked].map(|then| micros(sample.wall + now.since(then)));
            (low.saturating_sub(margin)..=high.saturating_add(margin)).contains(&self.wall)
        };
        let is_majority = |all: &Vec<_>| all.is_empty() || 2 * all.iter().filter(agrees).count() > all.len();
        self.samples.as_ref().is_some_and(is_majority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares a clock with readings that were taken a second ago. All are in milliseconds.
    fn is_trusted(own: u64, others: &[u64]) -> bool {
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        let sample =
            |wall: &u64| ClockSample { asked: at(0), answered: at(2), wall: Duration::from_millis(*wall) };
        let samples = Some(others.iter().map(sample).collect());
        Clock { wall: own * 1_000, error: 10_000, samples }.is_trusted(at(1_000))
    }

    #[test]
    fn two_clocks_may_differ_by_twice_the_error() {
        assert!(is_trusted(6_020, &[5_000]) && is_trusted(5_980, &[5_000]));
        assert!(!is_trusted(6_025, &[5_000]) && !is_trusted(5_975, &[5_000]));
    }

    #[test]
    fn a_minority_of_wrong_clocks_is_ignored() {
        assert!(is_trusted(6_000, &[5_000, 5_000, 9_000]));
        assert!(!is_trusted(10_000, &[5_000, 5_000, 9_000]));
    }

    #[test]
    fn a_clock_is_not_trusted_before_its_first_comparison() {
        assert!(!Clock::default().is_trusted(Time::ZERO));
    }
}
