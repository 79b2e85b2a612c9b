//! Statistics of the demo: outcomes of transfers, and the totals that readers found.

use super::banks::Ended;
use serde_json::{Value, json};
use std::time::Duration;
use synod_bench::Histogram;

/// Statistics of the demo so far.
#[derive(Debug)]
pub struct Summary {
    /// Number of committed transfers.
    pub committed: u64,
    /// Transfers aborted because another transaction held a lock.
    pub in_the_way: u64,
    /// Transfers refused for lack of money, or for another reason.
    pub refused: u64,
    /// Transfers that no member served in time, for example without a leader.
    pub unserved: u64,
    /// Transfers with an unknown outcome.
    pub unknown: u64,
    /// Kills of members.
    pub kills: u64,
    /// Kills of the leader, which is the coordinator.
    pub coordinators_killed: u64,
    /// Latest number of transactions in doubt.
    pub in_doubt: u64,
    /// Highest number of transactions in doubt.
    pub in_doubt_max: u64,
    /// Totals that readers found.
    pub money: Money,
    /// Latencies of committed transfers.
    latencies: Histogram,
}

/// Totals that readers found.
#[derive(Debug)]
pub struct Money {
    /// Correct total.
    pub expected: i64,
    /// Number of successful reads of all accounts.
    pub reads: u64,
    /// Number of successful reads that found a wrong total.
    pub wrong: u64,
    /// Reads that were not served.
    pub unserved: u64,
    /// Total found by the last read.
    pub last: Option<i64>,
    /// Smallest total found.
    pub least: i64,
    /// Largest total found.
    pub most: i64,
    /// Total time during which readers found a wrong total.
    pub wrong_time: Duration,
    /// Longest period during which readers found a wrong total.
    pub wrong_longest: Duration,
    /// Start of the current period with a wrong total, if there is one.
    wrong_since: Option<Duration>,
}

impl Money {
    fn new(expected: i64) -> Money {
        Money {
            expected,
            reads: 0,
            wrong: 0,
            unserved: 0,
            last: None,
            least: expected,
            most: expected,
            wrong_time: Duration::ZERO,
            wrong_longest: Duration::ZERO,
            wrong_since: None,
        }
    }

    /// Records a read that found this sum. `now` is the time since the start.
    pub fn seen(&mut self, now: Duration, sum: i64) {
        self.reads += 1;
        self.last = Some(sum);
        self.least = self.least.min(sum);
        self.most = self.most.max(sum);
        if sum != self.expected {
            self.wrong += 1;
            self.wrong_since.get_or_insert(now);
        } else if let Some(since) = self.wrong_since.take() {
            let stretch = now.saturating_sub(since);
            self.wrong_time += stretch;
            self.wrong_longest = self.wrong_longest.max(stretch);
        }
    }
}

impl Summary {
    /// Creates empty statistics for banks with this total.
    pub fn new(expected: i64) -> Summary {
        Summary {
            committed: 0,
            in_the_way: 0,
            refused: 0,
            unserved: 0,
            unknown: 0,
            kills: 0,
            coordinators_killed: 0,
            in_doubt: 0,
            in_doubt_max: 0,
            money: Money::new(expected),
            latencies: Histogram::default(),
        }
    }

    /// Records the outcome and the latency of a transfer.
    pub fn count(&mut self, ended: &Ended, took: Duration) {
        match ended {
            Ended::Done(_) => self.commit(took),
            Ended::InTheWay(_) => self.in_the_way += 1,
            Ended::Refused(_) => self.refused += 1,
            Ended::Unserved(_) => self.unserved += 1,
            Ended::Unknown(_) => self.unknown += 1,
        }
    }

    fn commit(&mut self, took: Duration) {
        self.committed += 1;
        self.latencies.record(took);
    }

    /// Records the current number of transactions in doubt.
    pub fn doubt(&mut self, count: u64) {
        self.in_doubt = count;
        self.in_doubt_max = self.in_doubt_max.max(count);
    }

    /// Returns a percentile of the latencies of committed transfers, in milliseconds.
    /// `None` if there are none.
    pub fn percentile_ms(&self, percent: u8) -> Option<f64> {
        let latency = self.latencies.quantile(f64::from(percent) / 100.0);
        (self.committed > 0).then_some(latency.as_secs_f64() * 1e3)
    }

    /// Formats the current state as one line.
    pub fn line(&self, now: Duration) -> String {
        let rate = self.committed as f64 / now.as_secs_f64().max(0.001);
        let total = self.money.last.map_or("not read yet".to_owned(), |sum| {
            let mark = if sum == self.money.expected { "=" } else { "INSTEAD OF" };
            format!("{} {mark} {}", thousands(sum), thousands(self.money.expected))
        });
        format!(
            "{rate:.0}/s  committed {}  aborted {}  unknown {}  in doubt {}  kills {} ({} of the \
             coordinator)  total {total}",
            self.committed,
            self.in_the_way + self.refused + self.unserved,
            self.unknown,
            self.in_doubt,
            self.kills,
            self.coordinators_killed
        )
    }

    /// Returns all statistics as JSON.
    pub fn json(&self, span: Duration) -> Value {
        let ms = |time: Duration| (time.as_secs_f64() * 1e3).round();
        json!({
            "seconds": span.as_secs_f64(),
            "transfers-per-second": self.committed as f64 / span.as_secs_f64().max(0.001),
            "committed": self.committed,
            "aborted": {"in-the-way": self.in_the_way, "refused": self.refused, "unserved": self.unserved},
            "unknown": self.unknown,
            "kills": self.kills,
            "coordinators-killed": self.coordinators_killed,
            "in-doubt-max": self.in_doubt_max,
            "p50-ms": self.percentile_ms(50),
            "p99-ms": self.percentile_ms(99),
            "money": {
                "expected": self.money.expected,
                "last": self.money.last,
                "reads": self.money.reads,
                "wrong-reads": self.money.wrong,
                "unserved-reads": self.money.unserved,
                "least": self.money.least,
                "most": self.money.most,
                "wrong-ms": ms(self.money.wrong_time),
                "wrong-ms-longest": ms(self.money.wrong_longest),
            },
        })
    }
}

/// Formats a number with a comma between groups of three digits.
pub fn thousands(number: i64) -> String {
    let digits = number.unsigned_abs().to_string();
    let mut out = if number < 0 { "-".to_owned() } else { String::new() };
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_window_lasts_from_the_first_read_that_misses_money_to_the_next_that_does_not() {
        let mut money = Money::new(100);
        for (at, sum) in [(10, 100), (20, 70), (35, 60), (50, 100), (60, 110), (65, 100)] {
            money.seen(ms(at), sum);
        }
        assert_eq!((money.reads, money.wrong), (6, 3));
        assert_eq!((money.least, money.most, money.last), (60, 110, Some(100)));
        assert_eq!((money.wrong_time, money.wrong_longest), (ms(35), ms(30)));
    }

    #[test]
    fn percentiles_are_of_what_was_committed() {
        let mut summary = Summary::new(0);
        assert_eq!(summary.percentile_ms(50), None);
        (1..=200).rev().for_each(|took| summary.commit(ms(took)));
        for (percent, exact) in [(50, 100.0), (99, 198.0), (100, 200.0)] {
            let found = summary.percentile_ms(percent).expect("there are latencies");
            assert!((exact..exact * 1.02).contains(&found), "{percent}: {found} instead of {exact}");
        }
    }

    #[test]
    fn a_wrong_total_cannot_be_overlooked() {
        let mut summary = Summary::new(16_000);
        assert!(summary.line(ms(1)).contains("not read yet"));
        summary.money.seen(ms(1), 16_000);
        assert!(summary.line(ms(1)).ends_with("total 16,000 = 16,000"));
        summary.money.seen(ms(2), 15_900);
        assert!(summary.line(ms(1)).ends_with("total 15,900 INSTEAD OF 16,000"));
    }

    #[test]
    fn the_highest_number_in_doubt_is_kept() {
        let mut summary = Summary::new(0);
        [1, 3, 0].into_iter().for_each(|count| summary.doubt(count));
        assert_eq!((summary.in_doubt, summary.in_doubt_max), (0, 3));
    }

    #[test]
    fn large_numbers_can_be_read() {
        assert_eq!([0, 999, 1000, -1234567].map(thousands), ["0", "999", "1,000", "-1,234,567"]);
    }
}
