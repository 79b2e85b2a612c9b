//! Schedules the HTTP, TCP and gRPC checks of a node. The host has the sockets.
//!
//! A check that hangs occupies a socket until its timeout, and sockets are limited. So each check runs in a
//! [`Pool`] with others that have behaved alike. A run that turns out to be slow leaves its pool at once.

use super::heartbeat::{Assigned, checksum};
use crate::catalog::shortened;
use crate::command::Report;
use crate::records::{Status, Transport};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;
use synod_protocols::Time;

/// Maximum number of checks that run at once in each pool. The others wait.
const POOL_RUNS_MAX: usize = 128;
/// Duration after which a run is slow.
const SLOW: Duration = Duration::from_millis(500);
/// Minimum time between two writes that change only the output. Outputs often contain a time.
const OUTPUT_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum size of the results in one heartbeat, in bytes. The others follow in the next ones.
pub(crate) const REPORTS_BYTES_MAX: usize = 32 << 10;

/// Id of one run of a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunId(u64);

/// One run of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRequest {
    /// See [`Polling::target`](crate::Polling::target).
    pub target: String,
    /// The protocol.
    pub transport: Transport,
    /// See [`Polling::is_remote`](crate::Polling::is_remote).
    pub is_remote: bool,
    /// True if the previous run has succeeded, so that this one may use resources that the host reserves.
    pub was_healthy: bool,
}

/// The result of a [`ProbeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    /// The status, before the check's thresholds.
    pub status: Status,
    /// Text for people.
    pub output: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pool {
    /// The check has not run yet.
    New,
    /// Its last run was quick, with any result.
    Quick,
    /// It is slow, but not critical.
    Slow,
    /// It is slow and critical.
    Hanging,
}

const POOLS: [Pool; 4] = [Pool::New, Pool::Quick, Pool::Slow, Pool::Hanging];

/// The checks of a node. Each is either in a queue or running.
#[derive(Default)]
pub(super) struct Checks {
    all: BTreeMap<String, Scheduled>,
    /// For each pool, the ids of its checks by the time of their next run.
    queues: [BTreeSet<(Time, String)>; POOLS.len()],
    running: BTreeMap<RunId, Run>,
    last_run: RunId,
    /// Runs that the host must cancel.
    pub(super) cancelled: Vec<RunId>,
    /// True if there may be results to report.
    pub(super) has_news: bool,
    pub(super) runs_finished: u64,
}

struct Scheduled {
    stored: Assigned,
    /// The last result that has reached its threshold.
    result: Option<ProbeResult>,
    /// Numbers of consecutive results. One of them is 0.
    successes: u64,
    failures: u64,
    output_due_at: Time,
}

struct Run {
    id: String,
    pool: Pool,
    began: Time,
    timeout: Duration,
}

impl Checks {
    /// Replaces the checks. One whose definition is unchanged keeps its schedule and its results.
    pub(super) fn assign(&mut self, now: Time, checks: Vec<Assigned>) {
        let mut old = mem::take(&mut self.all);
        let mut added = Vec::new();
        for stored in checks {
            let is_same = |it: &Scheduled| {
                it.stored.create_index == stored.create_index && it.stored.polling == stored.polling
            };
            let Some(mut kept) = old.remove(&stored.id).filter(is_same) else {
                added.push(stored);
                continue;
            };
            if kept.stored.output_checksum != stored.output_checksum {
                kept.output_due_at = now + OUTPUT_INTERVAL;
            }
            kept.stored = stored;
            self.has_news |= kept.news(now).is_some();
            self.all.insert(kept.stored.id.clone(), kept);
        }

        for queue in &mut self.queues {
            queue.retain(|(_, id)| self.all.contains_key(id));
        }
        self.running.retain(|number, run| {
            let is_kept = self.all.contains_key(&run.id);
            self.cancelled.extend((!is_kept).then_some(*number));
            is_kept
        });

        for stored in added {
            let id = stored.id.clone();
            self.queues[Pool::New as usize].insert((now, id.clone()));
            self.all.insert(
                id,
                Scheduled { stored, result: None, successes: 0, failures: 0, output_due_at: now },
            );
        }
    }

    /// Handles runs that are late, and returns the runs to begin.
    pub(super) fn poll(&mut self, now: Time) -> Vec<(RunId, ProbeRequest)> {
        let late = self.running.iter().filter(|(_, run)| run.deadline() <= now);
        for number in late.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.on_late(now, number);
        }

        let mut requests = Vec::new();
        for pool in POOLS {
            while self.next_run_at(pool).is_some_and(|time| time <= now)
                && let Some((_, id)) = self.queues[pool as usize].pop_first()
            {
                let check = &self.all[&id];
                let timeout = Duration::from_millis(check.stored.polling.timeout_ms.max(1));
                self.last_run.0 += 1;
                requests.push((self.last_run, check.request()));
                self.running.insert(self.last_run, Run { id, pool, began: now, timeout });
            }
        }
        requests
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let starts = POOLS.into_iter().filter_map(|pool| self.next_run_at(pool));
        self.running.values().map(Run::deadline).chain(starts).min()
    }

    pub(super) fn on_result(&mut self, now: Time, number: RunId, result: ProbeResult) {
        let Some(run) = self.running.remove(&number) else { return };
        let check = self.all.get_mut(&run.id).expect("a run is cancelled when its check is removed");
        check.count(result);
        self.runs_finished += 1;
        self.has_news |= check.news(now).is_some();

        let pool = if now.since(run.began) < SLOW.min(run.timeout) { Pool::Quick } else { check.slow_pool() };
        let pause = Duration::from_millis(check.stored.polling.interval_ms);
        self.queues[pool as usize].insert((now + pause, run.id));
    }

    /// Returns the results for one heartbeat. Changes of the status come first, and among them the checks
    /// that were stored longest ago, so that checks which keep changing cannot starve the others.
    pub(super) fn reports(&mut self, now: Time) -> Vec<Report> {
        self.has_news = false;
        let mut news: Vec<_> = self.all.values().filter_map(|it| Some((&it.stored, it.news(now)?))).collect();
        news.sort_by_key(|(stored, result)| (stored.status == result.status, stored.modify_index));

        let mut reports = Vec::new();
        let mut bytes = 0;
        for (stored, result) in news {
            bytes += size_of::<Report>() + stored.id.len() + result.output.len();
            if bytes > REPORTS_BYTES_MAX {
                break;
            }
            let ProbeResult { status, output } = result.clone();
            reports.push(Report { id: stored.id.clone(), index: stored.modify_index, status, output });
        }
        reports
    }

    /// Fails a run at its timeout. Before that, it moves to a pool for slow runs, or waits for room in it.
    fn on_late(&mut self, now: Time, number: RunId) {
        let run = &self.running[&number];
        let pool = self.all[&run.id].slow_pool();
        if now >= run.began + run.timeout {
            let output = format!("no answer within {:?}", run.timeout);
            self.cancelled.push(number);
            self.on_result(now, number, ProbeResult { status: Status::Critical, output });
        } else if self.has_room(pool) {
            self.running.entry(number).and_modify(|run| run.pool = pool);
        } else if let Some(run) = self.running.remove(&number) {
            self.cancelled.push(number);
            self.queues[pool as usize].insert((now, run.id));
        }
    }

    fn next_run_at(&self, pool: Pool) -> Option<Time> {
        self.queues[pool as usize].first().filter(|_| self.has_room(pool)).map(|(time, _)| *time)
    }

    fn has_room(&self, pool: Pool) -> bool {
        self.running.values().filter(|run| run.pool == pool).count() < POOL_RUNS_MAX
    }
}

impl Scheduled {
    fn request(&self) -> ProbeRequest {
        let polling = &self.stored.polling;
        ProbeRequest {
            target: polling.target.clone(),
            transport: polling.transport.clone(),
            is_remote: polling.is_remote,
            was_healthy: self.successes > 0,
        }
    }

    fn count(&mut self, result: ProbeResult) {
        let thresholds = self.stored.polling.thresholds;
        let has_reached_threshold = if result.status == Status::Critical {
            self.successes = 0;
            self.failures += 1;
            self.failures >= thresholds.failures
        } else {
            self.failures = 0;
            self.successes += 1;
            self.successes >= thresholds.successes
        };
        if has_reached_threshold {
            self.result = Some(ProbeResult { output: shortened(&result.output).to_owned(), ..result });
        }
    }

    /// Returns the result if it should be stored.
    fn news(&self, now: Time) -> Option<&ProbeResult> {
        self.result.as_ref().filter(|result| {
            let has_new_output =
                now >= self.output_due_at && checksum(&result.output) != self.stored.output_checksum;
            result.status != self.stored.status || has_new_output
        })
    }

    fn slow_pool(&self) -> Pool {
        let status = self.result.as_ref().map_or(self.stored.status, |result| result.status);
        if status == Status::Critical { Pool::Hanging } else { Pool::Slow }
    }
}

impl Run {
    fn deadline(&self) -> Time {
        match self.pool {
            Pool::New | Pool::Quick => self.began + SLOW.min(self.timeout),
            Pool::Slow | Pool::Hanging => self.began + self.timeout,
        }
    }
}
