//! Results of the consistency levels, as JSON and as a table.

use super::cluster::Counters;
use super::load::Stats;
use serde::Serialize;
use std::fmt;
use std::time::Duration;
use synod_bench::Histogram;

/// Results of one consistency level.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Level {
    pub level: String,
    pub writes: Row,
    pub reads: Row,
    /// Mixed load without a partition.
    pub well: Side,
    /// Mixed load on the side of the isolated member.
    pub minority: Side,
    /// Mixed load on the side of the other two members.
    pub majority: Side,
    pub convergence: Convergence,
}

/// Reads alone or writes alone, at all members.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Row {
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub refused: u64,
    /// Processor time of all three members per answered request, in microseconds.
    pub processor_us: f64,
    /// Messages between members per answered request.
    pub messages: f64,
}

/// Statistics of a mixed load.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Side {
    pub reads: u64,
    pub writes: u64,
    /// Reads that were refused or timed out.
    pub reads_refused: u64,
    pub writes_refused: u64,
    pub reads_stale: u64,
    /// Median age of the oldest acknowledged write that a stale read missed.
    pub stale_p50_ms: f64,
    pub stale_max_ms: f64,
}

/// Convergence after a partition in which both sides wrote to the same keys.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Convergence {
    pub partition_s: f64,
    pub writes_minority: u64,
    pub writes_majority: u64,
    pub keys: usize,
    /// Time from healing the links until all three members list the same keys and values.
    pub ms: f64,
}

impl Row {
    /// Summarises the reads or the writes of a load, with the members' resource usage.
    pub fn of(kind: fn(&Stats) -> (&Histogram, u64), stats: &Stats, used: Counters) -> Row {
        let (latencies, refused) = kind(stats);
        let count = (latencies.count() as f64).max(1.0);
        Row {
            per_second: latencies.count() as f64 / stats.span.as_secs_f64(),
            p50_ms: ms(latencies.quantile(0.5)),
            p99_ms: ms(latencies.quantile(0.99)),
            refused,
            processor_us: used.processor.as_secs_f64() * 1e6 / count,
            messages: used.messages as f64 / count,
        }
    }
}

impl From<Stats> for Side {
    fn from(stats: Stats) -> Side {
        Side {
            reads: stats.reads.count(),
            writes: stats.writes.count(),
            reads_refused: stats.reads_refused,
            writes_refused: stats.writes_refused,
            reads_stale: stats.stale.count(),
            stale_p50_ms: ms(stats.stale.quantile(0.5)),
            stale_max_ms: ms(stats.stale.max()),
        }
    }
}

impl Side {
    fn refused(&self) -> String {
        let refused = self.reads_refused + self.writes_refused;
        let share = share(refused, refused + self.reads + self.writes);
        match (self.reads_refused, self.writes_refused) {
            (0, 0) => "none".into(),
            (0, _) if self.writes == 0 => format!("{share} (every write)"),
            _ if self.reads + self.writes == 0 => "all".into(),
            _ => share,
        }
    }

    fn stale(&self) -> String {
        match (self.reads, self.reads_stale) {
            (0, _) => "no read".into(),
            (_, 0) => "none".into(),
            (reads, stale) => share(stale, reads),
        }
    }

    fn age(&self) -> String {
        match self.reads_stale {
            0 => "-".into(),
            _ => format!("{} / {}", brief(self.stale_p50_ms), brief(self.stale_max_ms)),
        }
    }
}

/// Table with one column per level.
pub struct Table<'a>(pub &'a [Level]);

/// Line of the table: a label, and a function that formats the value of a level.
type Line = (&'static str, fn(&Level) -> String);

const LINES: &[Line] = &[
    ("writes per second", |l| format!("{:.0}", l.writes.per_second)),
    ("  p50 / p99, ms", |l| format!("{} / {}", brief(l.writes.p50_ms), brief(l.writes.p99_ms))),
    ("  server processor time, us", |l| format!("{:.0}", l.writes.processor_us)),
    ("  messages", |l| format!("{:.2}", l.writes.messages)),
    ("reads per second", |l| format!("{:.0}", l.reads.per_second)),
    ("  p50 / p99, ms", |l| format!("{} / {}", brief(l.reads.p50_ms), brief(l.reads.p99_ms))),
    ("  server processor time, us", |l| format!("{:.0}", l.reads.processor_us)),
    ("  messages", |l| format!("{:.2}", l.reads.messages)),
    ("without faults: stale reads", |l| l.well.stale()),
    ("  staleness, p50 / maximum, ms", |l| l.well.age()),
    ("partition, minority: refused", |l| l.minority.refused()),
    ("  stale reads", |l| l.minority.stale()),
    ("  staleness, p50 / maximum, ms", |l| l.minority.age()),
    ("partition, majority: refused", |l| l.majority.refused()),
    ("  stale reads", |l| l.majority.stale()),
    ("  staleness, p50 / maximum, ms", |l| l.majority.age()),
    ("conflicting writes, minority + majority", |l| {
        format!("{} + {}", l.convergence.writes_minority, l.convergence.writes_majority)
    }),
    ("  convergence after healing, ms", |l| brief(l.convergence.ms)),
];

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<40}", "")?;
        self.0.iter().try_for_each(|level| write!(f, "{:>24}", level.level))?;
        for (what, told) in LINES {
            write!(f, "\n{what:<40}")?;
            self.0.iter().try_for_each(|level| write!(f, "{:>24}", told(level)))?;
        }
        writeln!(f)
    }
}

fn share(part: u64, whole: u64) -> String {
    format!("{:.1} %", 100.0 * part as f64 / whole.max(1) as f64)
}

/// Formats milliseconds, with one decimal below ten.
fn brief(ms: f64) -> String {
    if ms < 10.0 { format!("{ms:.1}") } else { format!("{ms:.0}") }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
