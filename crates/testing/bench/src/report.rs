//! Results of a run, as text and as data.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::{Histogram, Mix};

/// Measurements of a run, without the warm-up.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Report {
    /// Number of connections.
    pub clients: usize,
    /// Number of concurrent calls per connection.
    pub outstanding_per_connection: usize,
    /// Length of a key in bytes.
    pub key_bytes: usize,
    /// Length of a value in bytes.
    pub value_bytes: usize,
    /// Relative frequency of each operation.
    pub mix: Mix,
    /// Duration of the measurement in seconds.
    pub seconds: f64,
    /// Number of successful calls.
    pub operations: u64,
    /// Successful calls per second.
    pub operations_per_second: f64,
    /// Latency of the successful calls.
    pub latency: Latency,
    /// Failed calls by reason, most frequent first.
    pub errors: Vec<ErrorCount>,
    /// Number of failed puts that may have taken effect: without an answer, or with an error that leaves it
    /// open.
    pub puts_unknown: u64,
    /// Number of connections that were lost or abandoned.
    pub connections_lost: u64,
    /// CPU time of the load generator, in microseconds per finished call.
    pub generator_us_per_operation: f64,
    /// Resource usage of the servers. `None` unless their process ids were given.
    pub servers: Option<Servers>,
    /// Longest time without a successful put. `None` if the mix has no puts.
    pub longest_write_gap: Option<Gap>,
    /// Reason why the run ended before its limit, if it did.
    pub ended_early: Option<String>,
}

/// Latencies in microseconds, from encoding the request to reading the response. Quantiles are at most 1 %
/// too high, and never too low.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Latency {
    /// Exact mean.
    pub mean_us: f64,
    /// Median.
    pub p50_us: f64,
    /// 90th percentile.
    pub p90_us: f64,
    /// 99th percentile.
    pub p99_us: f64,
    /// 99.9th percentile.
    pub p999_us: f64,
    /// Exact maximum.
    pub max_us: f64,
}

impl From<&Histogram> for Latency {
    fn from(histogram: &Histogram) -> Self {
        let us = |duration: Duration| duration.as_nanos() as f64 / 1000.0;
        let quantile = |share| us(histogram.quantile(share));
        Self {
            mean_us: us(histogram.mean()),
            p50_us: quantile(0.5),
            p90_us: quantile(0.9),
            p99_us: quantile(0.99),
            p999_us: quantile(0.999),
            max_us: us(histogram.max()),
        }
    }
}

/// Calls that failed for the same reason.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct ErrorCount {
    /// Name of the gRPC status, or a description if there was none.
    pub code: String,
    /// Number of calls.
    pub count: u64,
    /// Message of the first failure.
    pub first_message: String,
    /// Time of the first failure, in seconds since the start of the measurement.
    pub first_at_seconds: f64,
}

/// Resource usage of the servers during the measurement.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Servers {
    /// CPU time of all members, in microseconds per successful call. `None` if a member ended during
    /// the run, because its usage is lost.
    pub processor_us_per_operation: Option<f64>,
    /// Bytes written to storage by all members, per successful call. `None` if the kernel does not report it.
    pub written_bytes_per_operation: Option<f64>,
    /// Usage of each member, in the order of the process ids.
    pub members: Vec<Member>,
}

/// Resource usage of one member during the measurement.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Member {
    /// Process id.
    pub pid: u32,
    /// CPU time in seconds, with a resolution of 10 ms. `None` if the member ended during the run.
    pub processor_seconds: Option<f64>,
    /// Resident memory at the end, in bytes. `None` if the member ended during the run.
    pub resident_bytes: Option<u64>,
}

/// A period without a successful put.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Gap {
    /// Duration in milliseconds.
    pub ms: f64,
    /// Start, in seconds since the start of the measurement.
    pub began_at_seconds: f64,
    /// True if the run ended before another put succeeded.
    pub open: bool,
}

impl Report {
    /// Returns the number of failed calls.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.errors.iter().map(|error| error.count).sum()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Table(std::slice::from_ref(self)))
    }
}

/// Formats several runs as an aligned table, followed by their errors.
#[derive(Clone, Copy, Debug)]
pub struct Table<'a>(
    /// The runs, one per row.
    pub &'a [Report],
);

const COLUMNS: [&str; 12] = [
    "clients",
    "each",
    "ops/s",
    "p50 ms",
    "p90 ms",
    "p99 ms",
    "p99.9 ms",
    "max ms",
    "server µs/op",
    "disk B/op",
    "generator µs/op",
    "longest gap ms",
];

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows: Vec<[String; COLUMNS.len()]> = self.0.iter().map(cells).collect();
        let width = |column: usize| {
            let longest = rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
            longest.max(COLUMNS[column].chars().count())
        };
        let line = |f: &mut fmt::Formatter<'_>, cells: &[String]| {
            for (column, cell) in cells.iter().enumerate() {
                let separator = if column == 0 { "" } else { "  " };
                write!(f, "{separator}{cell:>width$}", width = width(column))?;
            }
            writeln!(f)
        };
        line(f, &COLUMNS.map(str::to_owned))?;
        for row in &rows {
            line(f, row)?;
        }
        for report in self.0 {
            notes(f, report)?;
        }
        Ok(())
    }
}

fn cells(report: &Report) -> [String; COLUMNS.len()] {
    let ms = |us: f64| format!("{:.2}", us / 1000.0);
    let servers = report.servers.as_ref();
    let optional = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.1}"));
    [
        report.clients.to_string(),
        report.outstanding_per_connection.to_string(),
        format!("{:.0}", report.operations_per_second),
        ms(report.latency.p50_us),
        ms(report.latency.p90_us),
        ms(report.latency.p99_us),
        ms(report.latency.p999_us),
        ms(report.latency.max_us),
        optional(servers.and_then(|servers| servers.processor_us_per_operation)),
        servers
            .and_then(|servers| servers.written_bytes_per_operation)
            .map_or_else(|| "-".to_owned(), |bytes| format!("{bytes:.0}")),
        format!("{:.1}", report.generator_us_per_operation),
        optional(report.longest_write_gap.map(|gap| gap.ms)),
    ]
}

fn notes(f: &mut fmt::Formatter<'_>, report: &Report) -> fmt::Result {
    let row = format!("{} x {}", report.clients, report.outstanding_per_connection);
    for error in &report.errors {
        let ErrorCount { code, count, first_message, first_at_seconds } = error;
        write!(f, "{row}: {count} x {code}, first after {first_at_seconds:.2} s")?;
        if !first_message.is_empty() {
            write!(f, ": {first_message}")?;
        }
        writeln!(f)?;
    }
    if report.puts_unknown > 0 {
        writeln!(f, "{row}: {} failed puts may have taken effect", report.puts_unknown)?;
    }
    if report.connections_lost > 0 {
        writeln!(f, "{row}: {} connections lost", report.connections_lost)?;
        if let Some(gap) = report.longest_write_gap {
            let end = if gap.open { ", not over at the end of the run" } else { "" };
            writeln!(
                f,
                "{row}: longest gap without a successful put {:.1} ms, from {:.3} s{end}",
                gap.ms, gap.began_at_seconds
            )?;
        }
    }
    if let Some(reason) = &report.ended_early {
        writeln!(f, "{row}: ended early: {reason}")?;
    }
    Ok(())
}

/// Returns the standard name of a gRPC status.
pub(crate) fn status_name(status: u32) -> String {
    const NAMES: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    NAMES.get(status as usize).map_or_else(|| format!("status {status}"), |name| (*name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        Report {
            clients: 64,
            outstanding_per_connection: 16,
            key_bytes: 8,
            value_bytes: 256,
            mix: Mix::default(),
            seconds: 10.0,
            operations: 114_810,
            operations_per_second: 11_481.0,
            latency: Latency { p50_us: 85_000.0, max_us: 210_500.0, ..Latency::default() },
            errors: vec![ErrorCount {
                code: status_name(14),
                count: 3,
                first_message: "etcdserver: leader changed".into(),
                first_at_seconds: 4.25,
            }],
            puts_unknown: 3,
            connections_lost: 1,
            generator_us_per_operation: 6.1,
            servers: Some(Servers {
                processor_us_per_operation: Some(129.4),
                written_bytes_per_operation: None,
                members: Vec::new(),
            }),
            longest_write_gap: Some(Gap { ms: 1234.5, began_at_seconds: 4.2, open: false }),
            ended_early: None,
        }
    }

    #[test]
    fn the_table_is_aligned_and_lists_failures() {
        let text = Table(&[report(), Report { clients: 1, ..report() }]).to_string();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0].chars().count(), lines[1].chars().count());
        assert_eq!(lines[1].chars().count(), lines[2].chars().count());
        assert!(lines[1].contains("11481") && lines[1].contains("129.4") && lines[1].contains("85.00"));
        assert_eq!(lines[3], "64 x 16: 3 x UNAVAILABLE, first after 4.25 s: etcdserver: leader changed");
        assert!(text.contains("longest gap without a successful put 1234.5 ms, from 4.200 s"));
    }

    #[test]
    fn json_carries_units_in_its_names() {
        let json = serde_json::to_value(report()).unwrap();
        assert_eq!(json["latency"]["p50-us"], 85_000.0);
        assert_eq!(json["servers"]["processor-us-per-operation"], 129.4);
        assert_eq!(json["errors"][0]["code"], "UNAVAILABLE");
        assert_eq!(json["longest-write-gap"]["ms"], 1234.5);
    }

    #[test]
    fn an_unknown_status_is_shown_as_a_number() {
        assert_eq!(status_name(99), "status 99");
    }
}
