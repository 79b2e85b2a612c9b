//! Prometheus' text format (version 0.0.4).

use std::fmt::{Display, Write};
pub use synod_replica::Histogram;

/// Type of a metric.
#[derive(Clone, Copy, Debug)]
pub enum MetricType {
    /// A value that only grows until the member restarts.
    Counter,
    /// A value that can grow and shrink.
    Gauge,
    /// Numbers of observations by size.
    Histogram,
}

/// The answer to `GET /metrics`, while it is written.
///
/// Nothing is escaped. Descriptions and labels must not contain quotes, backslashes or line breaks.
#[derive(Debug, Default)]
pub struct Metrics(String);

impl Metrics {
    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.describe(name, MetricType::Counter, help);
        self.sample(name, &[], value);
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.describe(name, MetricType::Gauge, help);
        self.sample(name, &[], value);
    }

    /// Adds a gauge that is 1 for true, and 0 for false.
    pub fn flag(&mut self, name: &str, help: &str, value: bool) {
        self.gauge(name, help, u8::from(value));
    }

    /// Adds a histogram, in seconds.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.describe(name, MetricType::Histogram, help);
        self.histogram_samples(name, &[], histogram);
    }

    /// Adds a histogram with labels to the current metric.
    pub fn histogram_samples(&mut self, name: &str, labels: &[(&str, &str)], histogram: &Histogram) {
        let mut count = 0;
        for (bound, durations) in histogram.buckets() {
            count += durations;
            let bound = bound.map_or_else(|| "+Inf".to_owned(), |bound| bound.as_secs_f64().to_string());
            self.sample(&format!("{name}_bucket"), &[labels, &[("le", &bound)]].concat(), count);
        }
        self.sample(&format!("{name}_sum"), labels, histogram.sum().as_secs_f64());
        self.sample(&format!("{name}_count"), labels, count);
    }

    /// Begins a metric. All its [samples](Metrics::sample) must follow before the next one begins.
    pub fn describe(&mut self, name: &str, kind: MetricType, help: &str) {
        let kind = match kind {
            MetricType::Counter => "counter",
            MetricType::Gauge => "gauge",
            MetricType::Histogram => "histogram",
        };
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// Adds a sample to the current metric. Each label is a name and a value.
    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<_> = labels.iter().map(|(name, value)| format!("{name}=\"{value}\"")).collect();
        let _ = match labels.is_empty() {
            true => writeln!(self.0, "{name} {value}"),
            false => writeln!(self.0, "{name}{{{}}} {value}", labels.join(",")),
        };
    }

    /// Returns the text of all metrics.
    pub fn finish(self) -> String {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_summary_covers_only_the_durations_since_the_copy() {
        let histogram = Histogram::default();
        histogram.observe(Duration::from_secs(5));
        let copy = histogram.clone();
        assert_eq!(histogram.since(&copy), None);
        for millis in [3; 99].into_iter().chain([703]) {
            histogram.observe(Duration::from_millis(millis));
        }
        assert_eq!(histogram.since(&copy), Some([10, 4].map(Duration::from_millis)));
    }

    #[test]
    fn buckets_count_all_durations_up_to_their_bound() {
        let histogram = Histogram::default();
        for millis in [0, 1, 2, 497, 9000] {
            histogram.observe(Duration::from_millis(millis));
        }
        let mut metrics = Metrics::default();
        metrics.histogram("disk_seconds", "Time.", &histogram);
        let text = metrics.finish();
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
