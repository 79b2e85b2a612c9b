//! Summaries of measurements that are taken once in each round.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;
use synod_protocols::Time;

/// Maximum number of samples of a [`Latency`]. Older ones are dropped.
const SAMPLES_MAX: usize = 9;
/// Number of samples that a [`Latency`] needs for a result.
const SAMPLES_MIN: usize = 5;
/// Number of rounds without a sample after which a [`Latency`] is unknown again.
const IDLE_ROUNDS_MAX: u32 = 60;
/// Number of readings that an [`Increase`] keeps for its period.
const READINGS: u32 = 15;

/// Number and total duration of some operations, since the member's start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Total {
    /// Number of operations.
    pub count: u64,
    /// Sum of their durations.
    pub time: Duration,
}

/// The recent duration of an operation.
#[derive(Default)]
pub(super) struct Latency {
    total: Total,
    samples: VecDeque<Duration>,
    idle_rounds: u32,
}

impl Latency {
    /// Adds the mean since the last round as a sample, and returns it.
    pub(super) fn follow(&mut self, total: Total) -> Option<Duration> {
        let before = mem::replace(&mut self.total, total);
        let count = u32::try_from(total.count.saturating_sub(before.count)).unwrap_or(u32::MAX);
        let mean = total.time.saturating_sub(before.time).checked_div(count);
        match mean {
            Some(mean) => self.push(mean),
            None if self.idle_rounds < IDLE_ROUNDS_MAX => self.idle_rounds += 1,
            None => self.samples.clear(),
        }
        mean
    }

    pub(super) fn push(&mut self, sample: Duration) {
        self.idle_rounds = 0;
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(sample);
    }

    /// Returns the median, which a brief stall does not change.
    pub(super) fn typical(&self) -> Option<Duration> {
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        (sorted.len() >= SAMPLES_MIN).then(|| sorted[(sorted.len() - 1) / 2])
    }
}

/// The recent growth of a counter that began at zero.
#[derive(Default)]
pub(super) struct Increase {
    base: u64,
    readings: VecDeque<(Time, u64)>,
}

impl Increase {
    /// Returns the growth within about the last `period`.
    pub(super) fn follow(&mut self, now: Time, period: Duration, counter: u64) -> u64 {
        while let Some(&(_, old)) = self.readings.front().filter(|(time, _)| now.since(*time) >= period) {
            self.base = old;
            self.readings.pop_front();
        }
        if self.readings.back().is_none_or(|(time, _)| now.since(*time) >= period / READINGS) {
            self.readings.push_back((now, counter));
        }
        counter.saturating_sub(self.base)
    }
}

/// The time for which a condition has held without a break.
#[derive(Default)]
pub(super) struct Streak(Option<Time>);

impl Streak {
    pub(super) fn follow(&mut self, now: Time, holds: bool) -> Duration {
        self.0 = holds.then(|| self.0.unwrap_or(now));
        now.since(self.0.unwrap_or(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_ignores_outliers_and_expires() {
        let mut latency = Latency::default();
        [2, 900, 2, 900, 2].map(Duration::from_millis).into_iter().for_each(|sample| latency.push(sample));
        assert_eq!(latency.typical(), Some(Duration::from_millis(2)));
        (0..=IDLE_ROUNDS_MAX).for_each(|_| _ = latency.follow(Total::default()));
        assert_eq!(latency.typical(), None);
    }

    #[test]
    fn an_increase_is_forgotten_after_its_period() {
        let mut increase = Increase::default();
        let follow =
            |(ms, counter)| increase.follow(Time::from_millis(ms), Duration::from_millis(30), counter);
        assert_eq!([(0, 2), (20, 5), (30, 5), (50, 5)].map(follow), [2, 5, 3, 0]);
    }
}
