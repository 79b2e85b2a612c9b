//! Histograms of durations for `/metrics`.

use std::cell::Cell;
use std::fmt::Write;
use std::time::Duration;

/// Number of buckets with an upper bound. The first bound is 1 ms, and each one doubles it, up to 8.192 s.
/// etcd's histograms of disk operations have the same bounds.
const BOUNDS: usize = 14;

/// Numbers of durations by length.
#[derive(Debug, Default)]
pub struct Histogram {
    /// Number of durations in each bucket. The last bucket has no upper bound.
    buckets: [Cell<u64>; BOUNDS + 1],
    sum: Cell<Duration>,
}

impl Histogram {
    /// Counts a duration.
    pub(crate) fn observe(&self, duration: Duration) {
        let is_within = |bound: &usize| duration <= Duration::from_millis(1 << *bound);
        let bucket = &self.buckets[(0..BOUNDS).find(is_within).unwrap_or(BOUNDS)];
        bucket.set(bucket.get() + 1);
        self.sum.set(self.sum.get() + duration);
    }

    /// Appends the histogram in Prometheus' text format.
    pub fn write(&self, name: &str, help: &str, out: &mut String) {
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} histogram");
        let mut count = 0;
        for (i, bucket) in self.buckets.iter().enumerate() {
            count += bucket.get();
            let bound = match i < BOUNDS {
                true => Duration::from_millis(1 << i).as_secs_f64().to_string(),
                false => "+Inf".to_owned(),
            };
            let _ = writeln!(out, "{name}_bucket{{le=\"{bound}\"}} {count}");
        }
        let _ = writeln!(out, "{name}_sum {}\n{name}_count {count}", self.sum.get().as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_count_all_durations_up_to_their_bound() {
        let histogram = Histogram::default();
        for millis in [0, 1, 2, 497, 9000] {
            histogram.observe(Duration::from_millis(millis));
        }
        let mut text = String::new();
        histogram.write("disk_seconds", "Time.", &mut text);
        for line in [
            "# TYPE disk_seconds histogram",
            "disk_seconds_bucket{le=\"0.001\"} 2",
            "disk_seconds_bucket{le=\"0.002\"} 3",
            "disk_seconds_bucket{le=\"0.256\"} 3",
            "disk_seconds_bucket{le=\"0.512\"} 4",
            "disk_seconds_bucket{le=\"8.192\"} 4",
            "disk_seconds_bucket{le=\"+Inf\"} 5",
            "disk_seconds_sum 9.5",
            "disk_seconds_count 5",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
    }
}
