//! The time in which leases, sessions, lock-delays and times to live are promised.
//!
//! A leader counts these on its own clock. If that jumps, or runs faster than [`DRIFT_PPM`] allows, they end
//! early through no fault of the service. *Lease time* is virtual time plus exactly these gains, so a check
//! excuses only the faults that hit a leader while the lease lasted.

use super::clock::Clock;
use crate::script::units::{Factor, Span};
use synod_protocols::Time;
use synod_replica::expiry::DRIFT_PPM;

/// The clocks of all machines since the start of a run, and the lease time that follows from them.
pub(crate) struct LeaseTime {
    machines: Vec<ClockHistory>,
    /// Follows the leaders of the first group, which has all leases and sessions.
    first_group: ClockHistory,
    /// Follows all members, for times to live. A key may move to another group, and a new leader also counts
    /// the time that it has measured as a follower.
    all_groups: ClockHistory,
}

/// The states of a clock, each from its last change on.
#[derive(Clone, Default)]
struct ClockHistory(Vec<Clock>);

/// The gain of the leaders' clocks at one moment.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Gain {
    jump: Span,
    rate: Factor,
}

impl LeaseTime {
    pub(crate) fn new(size: u8) -> LeaseTime {
        LeaseTime {
            machines: vec![ClockHistory::default(); size.into()],
            first_group: ClockHistory(vec![Clock::new(0)]),
            all_groups: ClockHistory(vec![Clock::new(0)]),
        }
    }

    /// Returns the current lease time, in nanoseconds.
    pub(crate) fn now(&self, now: u64) -> u64 {
        self.first_group.latest().at(now).0
    }

    /// Returns the lease time at an earlier virtual time, before any jump at that moment.
    pub(crate) fn at(&self, time: u64) -> u64 {
        self.first_group.at(time).0
    }

    /// Returns the lease time that has passed for a key of any group.
    pub(crate) fn passed_in_any_group(&self, since: u64, now: u64) -> u64 {
        self.all_groups.latest().at(now).0 - self.all_groups.at(since).0
    }

    /// Returns the virtual time at which a machine's clock showed `span` less than at `time`.
    pub(crate) fn earlier_on(&self, machine: u8, time: u64, span: u64) -> u64 {
        let history = &self.machines[usize::from(machine)];
        history.when(Time(history.at(time).0.saturating_sub(span)))
    }

    /// Records the clocks of all machines after an event. `led_by` returns the group that a machine believes
    /// it leads.
    pub(crate) fn follow(
        &mut self,
        now: u64,
        clocks: impl Iterator<Item = Clock>,
        led_by: impl Fn(u8) -> Option<u8>,
    ) {
        let mut first_group = Gain::NONE;
        let mut all_groups = Gain::NONE;
        for ((index, clock), history) in (0..).zip(clocks).zip(&mut self.machines) {
            let gain = Gain { jump: history.record(now, clock), rate: beyond_drift(clock.rate()) };
            all_groups.include(gain);
            if gain != Gain::NONE && led_by(index) == Some(0) {
                first_group.include(gain);
            }
        }
        self.first_group.apply(now, first_group);
        self.all_groups.apply(now, all_groups);
    }
}

impl ClockHistory {
    fn latest(&self) -> Clock {
        *self.0.last().expect("a clock is recorded from the start")
    }

    fn at(&self, time: u64) -> Time {
        let earlier = self.0.partition_point(|clock| clock.since() < time);
        self.0[earlier.saturating_sub(1)].at(time)
    }

    /// Returns the first virtual time at which the clock showed `shown` or later.
    fn when(&self, shown: Time) -> u64 {
        let reached_before_change =
            |pair: &[Clock]| Some(pair[0].when(shown)).filter(|time| *time <= pair[1].since());
        self.0.windows(2).find_map(reached_before_change).unwrap_or_else(|| self.latest().when(shown))
    }

    /// Adds the current state of the clock. Returns its jump since the last one.
    fn record(&mut self, now: u64, clock: Clock) -> Span {
        let last = self.0.last().copied();
        if last == Some(clock) {
            return Span(0);
        }
        // A second process on the same files brings its own clock, which may have an earlier last change.
        self.0.truncate(self.0.partition_point(|old| old.since() <= clock.since()));
        self.0.push(clock);
        Span(last.map_or(0, |last| clock.at(now).0.saturating_sub(last.at(now).0)))
    }

    fn apply(&mut self, now: u64, gain: Gain) {
        let mut clock = self.latest();
        if gain.jump.0 > 0 || gain.rate != clock.rate() {
            clock.jump(now, gain.jump);
            clock.set_rate(now, gain.rate);
            self.0.push(clock);
        }
    }
}

impl Gain {
    const NONE: Gain = Gain { jump: Span(0), rate: Factor::ONE };

    fn include(&mut self, other: Gain) {
        self.jump = self.jump.max(other.jump);
        self.rate = Factor(self.rate.0.max(other.rate.0));
    }
}

/// Returns the factor by which a clock runs faster than leases allow, and 1 if it does not.
fn beyond_drift(rate: Factor) -> Factor {
    let allowed = Factor::ONE.0 + u64::from(DRIFT_PPM);
    Factor((rate.0 * Factor::ONE.0).div_ceil(allowed).max(Factor::ONE.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gains_count_only_while_they_last_and_for_leases_only_at_the_leader() {
        let mut time = LeaseTime::new(3);
        let mut clocks = [Clock::new(7); 3];
        let led_by = |machine| [Some(0), None, Some(1)][usize::from(machine)];
        time.follow(0, clocks.into_iter(), led_by);

        clocks.iter_mut().zip([1, 20, 300]).for_each(|(clock, jump)| clock.jump(1_000, Span(jump)));
        clocks[0].set_rate(1_000, Factor(2_002_000));
        clocks[1].set_rate(1_000, Factor(3_000_000));
        time.follow(1_000, clocks.into_iter(), led_by);
        time.follow(2_000, clocks.into_iter(), |_| None);

        assert_eq!([1_000, 1_500, 2_000, 3_000].map(|at| time.at(at)), [1_000, 2_001, 3_001, 4_001]);
        assert_eq!(time.passed_in_any_group(0, 3_000), 7_294);
        assert_eq!([300, 3_010, 3_520].map(|span| time.earlier_on(1, 2_000, span)), [1_900, 1_000, 500]);
    }
}
