//! Schedules the checks of a node, and keeps their results. The host has the sockets.
//!
//! A check that hangs occupies a socket until its timeout, and sockets are limited. So each check runs in a
//! [`Pool`] with others that have behaved alike. A run that turns out to be slow leaves its pool at once.

use super::heartbeat::{ListedCheck, checksum};
use crate::catalog::shortened;
use crate::command::Report;
use crate::records::{Check, Index, Polling, Probe, Status, Transport};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::{self, discriminant};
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
    /// True if the previous run has succeeded, so that this one may use resources that the host reserves.
    pub was_healthy: bool,
}

/// The result of a [`ProbeRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

/// The part of a check that its agent needs.
#[derive(PartialEq, Eq)]
pub(super) struct Definition {
    id: String,
    /// Tells a check from a deleted one with the same id, if the catalog has the only copy.
    create_index: Index,
    probe: Probe,
    /// Time for which it may be critical before its service is removed.
    removal: Option<Duration>,
    initial: Option<ProbeResult>,
}

/// The checks of a node. Each HTTP, TCP or gRPC check is either in a queue or running.
#[derive(Default)]
pub(super) struct Checks {
    all: BTreeMap<String, Scheduled>,
    /// For each pool, the ids of its checks by the time of their next run.
    queues: [BTreeSet<(Time, String)>; POOLS.len()],
    running: BTreeMap<RunId, Run>,
    last_run: RunId,
    /// No result expires and no service is overdue before this time.
    expiry: Option<Time>,
    /// Runs that the host must cancel.
    pub(super) cancelled: Vec<RunId>,
    /// True if there may be results to report.
    pub(super) has_news: bool,
    pub(super) runs_finished: u64,
}

struct Scheduled {
    definition: Definition,
    /// `None` while the catalog lacks the check.
    stored: Option<Stored>,
    /// The last result that has reached its threshold. Without one, the catalog keeps its own.
    result: Option<ProbeResult>,
    /// Numbers of consecutive results. One of them is 0.
    successes: u64,
    failures: u64,
    output_due_at: Time,
    /// Time at which the check becomes critical, unless there is an update or a successful run.
    expires_at: Option<Time>,
    critical_since: Option<Time>,
}

/// The result in the catalog.
#[derive(Clone, Copy)]
struct Stored {
    modify_index: Index,
    status: Status,
    output_checksum: u64,
}

struct Run {
    id: String,
    pool: Pool,
    began: Time,
    timeout: Duration,
}

impl Definition {
    /// Returns a check of a member's node, if the agent must run it.
    pub(super) fn of_listed(listed: &ListedCheck) -> Option<Definition> {
        let polling = listed.polling.clone()?;
        let (probe, initial) = if polling.lacks_credentials() {
            (Probe::None, Some(critical("The backup had no credentials of this check: register it again")))
        } else {
            (Probe::Connect { polling }, None)
        };
        let id = listed.id.clone();
        Some(Definition { id, create_index: listed.create_index, probe, removal: None, initial })
    }

    /// Returns a check of a remote agent. It sends no requests until its registration is verified.
    pub(super) fn of_registered(check: &Check, is_verified: bool) -> Definition {
        let is_held = !is_verified && matches!(check.probe, Probe::Connect { .. });
        let has_removal = !is_held && !check.service.is_empty() && check.deregister_after_ms > 0;
        let initial = match is_held {
            true => critical("The check runs once a member has verified the token of its registration"),
            false => ProbeResult { status: check.status, output: check.output.clone() },
        };
        Definition {
            id: check.id.clone(),
            create_index: Index::default(),
            probe: if is_held { Probe::None } else { check.probe.clone() },
            removal: has_removal.then(|| Duration::from_millis(check.deregister_after_ms)),
            initial: Some(initial),
        }
    }
}

impl Checks {
    /// Replaces the checks. One of the same type keeps its result, and an equal one also its schedule.
    pub(super) fn assign(&mut self, now: Time, definitions: impl Iterator<Item = Definition>) {
        let mut old = mem::take(&mut self.all);
        let mut added = Vec::new();
        for definition in definitions {
            match old
                .remove(&definition.id)
                .filter(|it| it.definition.create_index == definition.create_index)
            {
                Some(kept) if kept.definition.probe == definition.probe => {
                    self.all.insert(definition.id.clone(), Scheduled { definition, ..kept });
                }
                predecessor => added.push(Scheduled::new(now, definition, predecessor)),
            }
        }

        for queue in &mut self.queues {
            queue.retain(|(_, id)| self.all.contains_key(id));
        }
        self.running.retain(|number, run| {
            let is_kept = self.all.contains_key(&run.id);
            self.cancelled.extend((!is_kept).then_some(*number));
            is_kept
        });

        for check in added {
            let id = check.definition.id.clone();
            if matches!(check.definition.probe, Probe::Connect { .. }) {
                self.queues[Pool::New as usize].insert((now, id.clone()));
            }
            self.has_news |= check.news(now).is_some();
            self.all.insert(id, check);
        }
        self.update_expiry();
    }

    /// Lets the checks of an agent that has restarted continue with the results in the catalog. An HTTP, TCP
    /// or gRPC check must have had a successful run by the `deadline`, if there is one. The checks in
    /// `critical` keep their initial result instead.
    pub(super) fn resume(&mut self, deadline: Option<Time>, critical: &[String]) {
        for check in self.all.values_mut().filter(|it| critical.binary_search(&it.definition.id).is_err()) {
            match check.definition.probe {
                Probe::Connect { .. } => check.expires_at = deadline,
                Probe::Ttl { .. } => {}
                _ => continue,
            }
            check.result = None;
            check.critical_since = None;
        }
        self.update_expiry();
    }

    /// Returns the ids of the TTL checks that are critical, in ascending order.
    pub(super) fn critical_ttl_checks(&self) -> Vec<String> {
        let is_ttl = |check: &&Scheduled| matches!(check.definition.probe, Probe::Ttl { .. });
        let critical = self.all.values().filter(is_ttl).filter(|check| check.critical_since.is_some());
        critical.map(|check| check.definition.id.clone()).collect()
    }

    /// Makes all HTTP, TCP and gRPC checks critical until they have run again.
    pub(super) fn fail_probes(&mut self, now: Time) {
        for check in self.all.values_mut().filter(|it| matches!(it.definition.probe, Probe::Connect { .. })) {
            check.set_result(now, critical("The agent was suspended, and has not run the check since"));
            self.has_news = true;
        }
        self.update_expiry();
    }

    /// Takes the results that the catalog has.
    pub(super) fn on_stored(&mut self, now: Time, listed: &[ListedCheck]) {
        let listed = BTreeMap::from_iter(listed.iter().map(|check| (&check.id, check)));
        for (id, check) in &mut self.all {
            let stored =
                listed.get(id).map(|&&ListedCheck { modify_index, status, output_checksum, .. }| Stored {
                    modify_index,
                    status,
                    output_checksum,
                });
            let checksums = [check.stored, stored].map(|it| it.map(|it| it.output_checksum));
            if matches!(checksums, [Some(old), Some(new)] if old != new) {
                check.output_due_at = now + OUTPUT_INTERVAL;
            }
            check.stored = stored;
            self.has_news |= check.news(now).is_some();
        }
    }

    /// Takes the update of a TTL check.
    pub(super) fn update(&mut self, now: Time, id: &str, result: ProbeResult) {
        let Some(check) = self.all.get_mut(id) else { return };
        check.set_result(now, result);
        check.renew(now);
        self.has_news |= check.news(now).is_some();
        self.expiry = self.expiry.into_iter().chain(check.next_expiry()).min();
    }

    /// Makes expired checks critical. Returns those whose services must be removed.
    pub(super) fn expire(&mut self, now: Time) -> Vec<String> {
        if self.expiry.is_none_or(|time| now < time) {
            return Vec::new();
        }
        let mut overdue = Vec::new();
        for (id, check) in &mut self.all {
            if check.expires_at.take_if(|time| now >= *time).is_some() {
                let is_ttl = matches!(check.definition.probe, Probe::Ttl { .. });
                let output = if is_ttl { "TTL expired" } else { "No successful run since the agent's start" };
                check.set_result(now, critical(output));
                self.has_news = true;
            }
            overdue.extend(check.removal_at().filter(|time| now >= *time).map(|_| id.clone()));
        }
        self.update_expiry();
        overdue
    }

    /// Returns the result of a check, or else the status in the catalog.
    pub(super) fn result(&self, id: &str) -> Option<ProbeResult> {
        let check = self.all.get(id)?;
        check
            .result
            .clone()
            .or_else(|| Some(ProbeResult { status: check.stored?.status, output: String::new() }))
    }

    /// True if the catalog lacks the result of a check.
    pub(super) fn is_news(&self, id: &str) -> bool {
        self.all.get(id).is_some_and(|check| check.news(Time::ZERO).is_some())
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
                let timeout = Duration::from_millis(check.polling().timeout_ms.max(1));
                self.last_run.0 += 1;
                requests.push((self.last_run, check.request()));
                self.running.insert(self.last_run, Run { id, pool, began: now, timeout });
            }
        }
        requests
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let starts = POOLS.into_iter().filter_map(|pool| self.next_run_at(pool));
        self.running.values().map(Run::deadline).chain(starts).chain(self.expiry).min()
    }

    pub(super) fn on_result(&mut self, now: Time, number: RunId, result: ProbeResult) {
        let Some(run) = self.running.remove(&number) else { return };
        let check = self.all.get_mut(&run.id).expect("a run is cancelled when its check is removed");
        check.count(now, result);
        self.expiry = self.expiry.into_iter().chain(check.next_expiry()).min();
        self.runs_finished += 1;
        self.has_news |= check.news(now).is_some();

        let pool = if now.since(run.began) < SLOW.min(run.timeout) { Pool::Quick } else { check.slow_pool() };
        let pause = Duration::from_millis(check.polling().interval_ms);
        self.queues[pool as usize].insert((now + pause, run.id));
    }

    /// Returns the results for one heartbeat. Changes of the status come first, and among them the checks
    /// that were stored longest ago, so that checks which keep changing cannot starve the others.
    pub(super) fn reports(&mut self, now: Time) -> Vec<Report> {
        self.has_news = false;
        let mut news: Vec<_> =
            self.all.iter().filter_map(|(id, it)| Some((id, it.stored?, it.news(now)?))).collect();
        news.sort_by_key(|(_, stored, result)| (stored.status == result.status, stored.modify_index));

        let mut reports = Vec::new();
        let mut bytes = 0;
        for (id, stored, result) in news {
            bytes += size_of::<Report>() + id.len() + result.output.len();
            if bytes > REPORTS_BYTES_MAX {
                break;
            }
            let ProbeResult { status, output } = result.clone();
            reports.push(Report { id: id.clone(), index: stored.modify_index, status, output });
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

    fn update_expiry(&mut self) {
        self.expiry = self.all.values().filter_map(Scheduled::next_expiry).min();
    }

    fn next_run_at(&self, pool: Pool) -> Option<Time> {
        self.queues[pool as usize].first().filter(|_| self.has_room(pool)).map(|(time, _)| *time)
    }

    fn has_room(&self, pool: Pool) -> bool {
        self.running.values().filter(|run| run.pool == pool).count() < POOL_RUNS_MAX
    }
}

impl Scheduled {
    fn new(now: Time, definition: Definition, predecessor: Option<Scheduled>) -> Scheduled {
        let mut check = Scheduled {
            stored: predecessor.as_ref().and_then(|old| old.stored),
            result: None,
            successes: 0,
            failures: 0,
            output_due_at: now,
            expires_at: None,
            critical_since: None,
            definition,
        };
        let has_same_type =
            |old: &Scheduled| discriminant(&old.definition.probe) == discriminant(&check.definition.probe);
        if let Some(old) = predecessor.filter(has_same_type) {
            check = Scheduled { definition: check.definition, output_due_at: now, ..old };
        } else if let Some(initial) = check.definition.initial.clone() {
            check.set_result(now, initial);
        }
        check.renew(now);
        check
    }

    fn polling(&self) -> &Polling {
        let Probe::Connect { polling } = &self.definition.probe else {
            unreachable!("only these checks run")
        };
        polling
    }

    fn request(&self) -> ProbeRequest {
        let polling = self.polling();
        ProbeRequest {
            target: polling.target.clone(),
            transport: polling.transport.clone(),
            was_healthy: self.successes > 0,
        }
    }

    fn count(&mut self, now: Time, result: ProbeResult) {
        let thresholds = self.polling().thresholds;
        let has_reached_threshold = if result.status == Status::Critical {
            self.successes = 0;
            self.failures += 1;
            self.failures >= thresholds.failures
        } else {
            self.failures = 0;
            self.successes += 1;
            self.expires_at = None;
            self.successes >= thresholds.successes
        };
        if has_reached_threshold {
            self.expires_at = None;
            self.set_result(now, result);
        }
    }

    fn set_result(&mut self, now: Time, result: ProbeResult) {
        let is_critical = result.status == Status::Critical;
        self.critical_since = is_critical.then(|| self.critical_since.unwrap_or(now));
        self.result = Some(ProbeResult { output: shortened(&result.output).to_owned(), ..result });
    }

    /// Restarts the timer of a TTL check.
    fn renew(&mut self, now: Time) {
        if let Probe::Ttl { ttl_ms } = self.definition.probe {
            self.expires_at = Some(now + Duration::from_millis(ttl_ms));
        }
    }

    fn removal_at(&self) -> Option<Time> {
        Some(self.critical_since? + self.definition.removal?)
    }

    fn next_expiry(&self) -> Option<Time> {
        self.expires_at.into_iter().chain(self.removal_at()).min()
    }

    /// Returns the result if it should be stored. A client's output is never delayed.
    fn news(&self, now: Time) -> Option<&ProbeResult> {
        let stored = self.stored?;
        let is_output_due =
            now >= self.output_due_at || !matches!(self.definition.probe, Probe::Connect { .. });
        self.result.as_ref().filter(|result| {
            result.status != stored.status
                || (is_output_due && checksum(result.output.as_bytes()) != stored.output_checksum)
        })
    }

    fn slow_pool(&self) -> Pool {
        let status = self.result.as_ref().map(|result| result.status).or(self.stored.map(|it| it.status));
        if status.unwrap_or_default() == Status::Critical { Pool::Hanging } else { Pool::Slow }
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

fn critical(output: &str) -> ProbeResult {
    ProbeResult { status: Status::Critical, output: output.to_owned() }
}
