//! Latency histogram: `hdrhistogram` in units of [`Duration`].

use std::time::Duration;

/// Number of significant decimal digits of a bucket.
const DIGITS: u8 = 2;

/// A latency histogram. A quantile is never too low, and at most 1 % too high.
#[derive(Clone, Debug)]
pub struct Histogram {
    nanos: hdrhistogram::Histogram<u64>,
    sum: Duration,
    max: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        let nanos = hdrhistogram::Histogram::new_with_max(u64::MAX, DIGITS).expect("the limits are valid");
        Self { nanos, sum: Duration::ZERO, max: Duration::ZERO }
    }
}

impl Histogram {
    /// Adds a sample.
    pub fn record(&mut self, latency: Duration) {
        self.nanos.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
        self.sum = self.sum.saturating_add(latency);
        self.max = self.max.max(latency);
    }

    /// Returns the number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.nanos.len()
    }

    /// Returns the exact maximum.
    #[must_use]
    pub fn max(&self) -> Duration {
        self.max
    }

    /// Returns the exact mean; zero if there are no samples.
    #[must_use]
    pub fn mean(&self) -> Duration {
        let mean = self.sum.as_nanos().checked_div(self.count().into()).unwrap_or(0);
        Duration::from_nanos(u64::try_from(mean).unwrap_or(u64::MAX))
    }

    /// Returns the latency that a fraction `quantile` (0 to 1) of the samples does not exceed. It is rounded
    /// up to the end of its bucket, but not above the maximum. Zero if there are no samples.
    #[must_use]
    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.nanos.value_at_quantile(quantile)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_of_a_uniform_thousand_are_within_their_bucket() {
        let mut histogram = Histogram::default();
        for us in 1..=1000 {
            histogram.record(Duration::from_micros(us));
        }
        for (quantile, exact_us) in [(0.5, 500.0), (0.9, 900.0), (0.99, 990.0), (0.999, 999.0)] {
            let us = histogram.quantile(quantile).as_nanos() as f64 / 1000.0;
            assert!(us >= exact_us && us <= exact_us * (1.0 + 1.0 / 64.0), "{quantile}: {us} for {exact_us}");
        }
        assert_eq!(histogram.quantile(1.0), Duration::from_millis(1));
        assert_eq!(histogram.mean(), Duration::from_nanos(500_500));
        assert_eq!(histogram.count(), 1000);
    }

    #[test]
    fn an_empty_histogram_returns_zero() {
        let histogram = Histogram::default();
        assert_eq!(histogram.quantile(0.99), Duration::ZERO);
        assert_eq!(histogram.mean(), Duration::ZERO);
        assert_eq!(histogram.max(), Duration::ZERO);
    }

    #[test]
    fn a_lone_outlier_is_the_maximum_and_not_the_median() {
        let mut histogram = Histogram::default();
        for _ in 0..999 {
            histogram.record(Duration::from_micros(100));
        }
        histogram.record(Duration::from_secs(3));
        assert!(histogram.quantile(0.5) < Duration::from_micros(102));
        assert!(histogram.quantile(0.999) < Duration::from_micros(102));
        assert_eq!(histogram.max(), Duration::from_secs(3));
    }
}
