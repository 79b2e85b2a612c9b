//! Histograms of durations, for metrics.

use std::cell::Cell;
use std::time::Duration;

/// Number of buckets with an upper bound. The first bound is 1 ms, and each one doubles it, up to 8.192 s.
/// etcd's histograms of disk operations have the same bounds.
const BOUNDS: usize = 14;

/// Numbers of durations by length.
#[derive(Clone, Debug, Default)]
pub struct Histogram {
    /// Number of durations in each bucket. The last bucket has no upper bound.
    buckets: [Cell<u64>; BOUNDS + 1],
    sum: Cell<Duration>,
}

impl Histogram {
    /// Counts a duration.
    pub fn observe(&self, duration: Duration) {
        let is_within = |bound: &usize| duration <= Duration::from_millis(1 << *bound);
        let bucket = &self.buckets[(0..BOUNDS).find(is_within).unwrap_or(BOUNDS)];
        bucket.set(bucket.get() + 1);
        self.sum.set(self.sum.get() + duration);
    }

    /// Returns the upper bound of each bucket, and the number of durations in it. The last has no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        let bounds = (0..BOUNDS).map(|i| Some(Duration::from_millis(1 << i))).chain([None]);
        bounds.zip(self.buckets.iter().map(Cell::get))
    }

    /// Returns the mean and the 99th percentile of the durations since an earlier copy, if there are any. The
    /// percentile is the upper bound of its bucket.
    pub fn since(&self, earlier: &Histogram) -> Option<[Duration; 2]> {
        let mut counts = self.buckets.iter().zip(&earlier.buckets).map(|(now, then)| now.get() - then.get());
        let total = counts.clone().sum::<u64>();
        let mut seen = 0;
        let mean =
            self.sum.get().saturating_sub(earlier.sum.get()).checked_div(u32::try_from(total).ok()?)?;
        let bucket = counts.position(|count| {
            seen += count;
            seen * 100 >= total * 99
        })?;
        Some([mean, Duration::from_millis(1 << bucket)])
    }

    /// Returns the sum of all durations.
    pub fn sum(&self) -> Duration {
        self.sum.get()
    }
}
