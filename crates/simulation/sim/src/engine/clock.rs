//! A machine's monotonic clock, with its own origin and rate.

use crate::script::units::{Factor, Span};
use synod_protocols::Time;

/// Converts between virtual time, which all machines share, and one machine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Clock {
    /// Virtual time of the last change of the rate or jump, in nanoseconds.
    since: u64,
    /// Reading of the clock at `since`, in nanoseconds.
    shown: u64,
    rate: Factor,
}

impl Clock {
    pub(crate) fn new(origin: u64) -> Clock {
        Clock { since: 0, shown: origin, rate: Factor::ONE }
    }

    pub(crate) fn since(&self) -> u64 {
        self.since
    }

    pub(crate) fn rate(&self) -> Factor {
        self.rate
    }

    /// Returns the clock's reading at the virtual time `now`.
    pub(crate) fn at(&self, now: u64) -> Time {
        let passed = now - self.since;
        if self.rate == Factor::ONE {
            return Time(self.shown + passed);
        }
        Time(self.shown + (u128::from(passed) * u128::from(self.rate.0) / 1_000_000) as u64)
    }

    /// Returns the first virtual time at which the clock shows `time` or later.
    pub(crate) fn when(&self, time: Time) -> u64 {
        let ahead = time.0.saturating_sub(self.shown);
        if self.rate == Factor::ONE {
            return self.since.saturating_add(ahead);
        }
        let passed = (u128::from(ahead) * 1_000_000).div_ceil(u128::from(self.rate.0));
        self.since.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// Returns a lower bound for how far the clock has advanced between two virtual times, in nanoseconds.
    pub(crate) fn passed(&self, from: u64, now: u64) -> u64 {
        self.at(now).0 - self.at(from.max(self.since)).0
    }

    pub(crate) fn set_rate(&mut self, now: u64, rate: Factor) {
        self.shown = self.at(now).0;
        self.since = now;
        self.rate = rate;
    }

    pub(crate) fn jump(&mut self, now: u64, span: Span) {
        self.shown = self.at(now).0.saturating_add(span.0);
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_met_and_not_before() {
        let mut clock = Clock::new(1_000_003);
        for (now, rate) in [(10, 1_100_000), (77, 900_001), (1234, 1_000_000), (5000, 3_333_333)] {
            clock.set_rate(now, Factor(rate));
            for ahead in 1..2000 {
                let deadline = Time(clock.at(now).0 + ahead);
                let when = clock.when(deadline);
                assert!(clock.at(when) >= deadline && clock.at(when - 1) < deadline);
            }
        }
    }

    #[test]
    fn a_jump_goes_ahead_and_keeps_the_rate() {
        let mut clock = Clock::new(0);
        clock.set_rate(0, Factor(2_000_000));
        clock.jump(100, Span(50));
        assert_eq!(clock.at(110), Time(270));
    }
}
