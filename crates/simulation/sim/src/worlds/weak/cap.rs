//! Measures the CAP trade-off: the effect of one network partition on each consistency level.
//!
//! One member is isolated from the others for a while. Each session uses its own member, so one side of the
//! partition is a minority of one member. All figures come from the sessions' requests. The partition
//! ends with the last request. After that, the time until all members converge is measured.

use super::world::run;
use super::{Level, Scenario};
use crate::report::percentile;
use crate::script::units::Span;
use crate::script::{Action, Member, Target, Timed};
use litemap::LiteMap;
use serde::Serialize;
use std::time::Duration;
use synod_check::history::{History, Operation, Outcome};
use synod_protocols::log::Timing;

/// Settings of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct CapScenario {
    /// Number of members, from 3 to 9. The first one is isolated.
    pub members: u64,
    /// Seed of all random choices.
    pub seed: u64,
    /// Duration of the load before the partition.
    pub calm: Duration,
    /// Duration of the partition.
    pub partition: Duration,
    /// Latency of every message.
    pub delay: Duration,
    /// Duration of every disk sync.
    pub sync: Duration,
}

impl Default for CapScenario {
    /// Three members, 5 s before the partition, and a partition of 5 s. Messages take 10 ms and syncs 2 ms.
    fn default() -> CapScenario {
        CapScenario {
            members: 3,
            seed: 1,
            calm: Duration::from_secs(5),
            partition: Duration::from_secs(5),
            delay: Duration::from_millis(10),
            sync: Duration::from_millis(2),
        }
    }
}

/// Results of the sessions on one side of the partition.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Side {
    /// Number of requests.
    pub asked: u64,
    /// Number of requests that were refused or not answered within a second.
    pub refused: u64,
    /// Number of successful reads.
    pub reads: u64,
    /// Number of stale reads: a newer write was acknowledged before the read began. A write is newer if it
    /// began after the write of the returned value was acknowledged.
    pub stale: u64,
    /// Median latency of successful puts, in milliseconds.
    pub put_ms_p50: f64,
    /// 99th percentile of the latency of successful puts, in milliseconds.
    pub put_ms_p99: f64,
    /// Median latency of successful gets, in milliseconds.
    pub get_ms_p50: f64,
    /// 99th percentile of the latency of successful gets, in milliseconds.
    pub get_ms_p99: f64,
}

/// Effects of the partition on one consistency level.
#[derive(Clone, Debug, Serialize)]
pub struct Cap {
    /// Consistency level.
    #[serde(serialize_with = "crate::report::as_text")]
    pub level: Level,
    /// All sessions, before the partition.
    pub calm: Side,
    /// Sessions of the isolated member, during the partition.
    pub minority: Side,
    /// All other sessions, during the partition.
    pub majority: Side,
    /// Time from the end of the partition until all members had the same state, in milliseconds; `None` if
    /// longer than a minute.
    pub convergence_ms: Option<f64>,
    /// Total number of messages divided by the number of successful requests.
    pub messages_per_request: f64,
    /// Violations of the consistency level; normally empty.
    pub violations: Vec<String>,
}

/// Maximum message latency for which the default timeouts of a replicated log are suitable.
const DELAY_USUAL: Duration = Duration::from_millis(10);

impl CapScenario {
    /// Returns the timeouts of the linearizable and sequential levels.
    ///
    /// A read at a follower may take twelve message latencies: the way to the leader, a round in progress, a
    /// round of its own, the way back, and the same again for earlier reads. The election timeout is
    /// therefore at least twenty latencies. The heartbeat is at least five, which is longer than a round
    /// trip.
    pub fn timing(&self) -> Timing {
        let Timing { heartbeat, election } = Timing::default();
        let longer = |usual: Duration| {
            let nanos = usual.as_nanos().saturating_mul(self.delay.max(DELAY_USUAL).as_nanos());
            let nanos = u64::try_from(nanos / DELAY_USUAL.as_nanos()).unwrap_or(u64::MAX);
            Duration::from_nanos(nanos)
        };
        Timing { heartbeat: longer(heartbeat), election: longer(election) }
    }

    /// Returns the time of the first request. A keyspace on the log is created by then.
    fn begin(&self, level: Level) -> Duration {
        self.timing().election.saturating_mul(if level.is_on_log() { 10 } else { 5 }) / 2
    }
}

/// Measures the effects of a partition on one level.
pub fn cap(level: Level, what: &CapScenario) -> Cap {
    let split = what.begin(level) + what.calm;
    let end = split + what.partition;
    let scenario = Scenario {
        level,
        members: what.members,
        seed: what.seed,
        keys: 3,
        sessions: 2 * what.members,
        roams: false,
        give_up: Duration::from_secs(1),
        think: Duration::from_millis(40),
        begin: what.begin(level),
        span: end,
        timing: what.timing(),
        latency: (what.delay, what.delay),
        sync: what.sync,
    };
    let isolate = Action::Isolate(Target::Node(Member(1)));
    let plan = vec![Timed { at: Span(split.as_nanos() as u64), action: isolate }];
    let outcome = run(&scenario, plan);
    let seen = seen(&outcome.history, scenario.give_up);
    let between = |from: Duration, to: Duration| seen.iter().filter(move |one| one.at >= from && one.at < to);
    Cap {
        level,
        // Requests in flight when the partition begins count for neither period.
        calm: side(between(Duration::ZERO, split - scenario.give_up)),
        minority: side(between(split, end).filter(|one| one.is_alone)),
        majority: side(between(split, end).filter(|one| !one.is_alone)),
        convergence_ms: outcome.convergence.map(milliseconds),
        messages_per_request: outcome.messages as f64 / outcome.answered.max(1) as f64,
        violations: outcome.violations,
    }
}

/// One request, as its session saw it.
struct Seen {
    /// Start of the request, since the start of the simulation.
    at: Duration,
    is_alone: bool,
    is_put: bool,
    /// Latency of a successful request.
    took: Option<Duration>,
    is_refused: bool,
    is_stale: bool,
}

/// Returns all requests of the sessions, in order of their start.
fn seen(history: &History, give_up: Duration) -> Vec<Seen> {
    let replaced = Replaced::new(history);
    let is_asked = |operation: &&Operation| operation.client.starts_with('s');
    let one = |operation: &Operation| {
        let at = operation.invoked.time.unwrap_or_default();
        let returned = operation.returned.and_then(|moment| moment.time);
        let span = returned.map(|to| Duration::from_nanos(to.0 - at.0));
        let is_ok = matches!(operation.outcome, Outcome::Ok(_));
        Seen {
            at: Duration::from_nanos(at.0),
            is_alone: operation.node.as_deref() == Some("n1"),
            is_put: &*operation.call.op == "put",
            took: span.filter(|_| is_ok),
            is_refused: !is_ok || span.is_none_or(|span| span > give_up),
            is_stale: replaced.is_stale(operation),
        }
    };
    history.operations.iter().filter(is_asked).map(one).collect()
}

fn side<'a>(seen: impl Iterator<Item = &'a Seen>) -> Side {
    let seen: Vec<&Seen> = seen.collect();
    let spans = |is_put: bool| {
        let of_kind = seen.iter().filter(|one| one.is_put == is_put);
        let mut spans: Vec<f64> = of_kind.filter_map(|one| one.took).map(milliseconds).collect();
        spans.sort_by(f64::total_cmp);
        spans
    };
    let puts = spans(true);
    let gets = spans(false);
    Side {
        asked: seen.len() as u64,
        refused: seen.iter().filter(|one| one.is_refused).count() as u64,
        reads: gets.len() as u64,
        stale: seen.iter().filter(|one| one.is_stale).count() as u64,
        put_ms_p50: percentile(&puts, 50).unwrap_or_default(),
        put_ms_p99: percentile(&puts, 99).unwrap_or_default(),
        get_ms_p50: percentile(&gets, 50).unwrap_or_default(),
        get_ms_p99: percentile(&gets, 99).unwrap_or_default(),
    }
}

/// The acknowledged puts of each key, to find stale reads.
struct Replaced<'a>(LiteMap<Option<&'a str>, Vec<&'a Operation>>);

impl<'a> Replaced<'a> {
    fn new(history: &'a History) -> Replaced<'a> {
        let mut puts: LiteMap<Option<&str>, Vec<&Operation>> = LiteMap::new();
        for put in &history.operations {
            if &*put.call.op == "put" && matches!(put.outcome, Outcome::Ok(_)) {
                puts.entry(put.call.key.as_deref()).or_default().push(put);
            }
        }
        Replaced(puts)
    }

    /// True for a read that began after a newer write was acknowledged.
    fn is_stale(&self, read: &Operation) -> bool {
        let (Outcome::Ok(reply), "get") = (&read.outcome, &*read.call.op) else { return false };
        let Some(puts) = self.0.get(&read.call.key.as_deref()) else { return false };
        let own = puts.iter().find(|put| put.call.value == reply.value).and_then(|put| put.returned);
        let known = match (own, reply.value.as_ref().is_none_or(serde_json::Value::is_null)) {
            (Some(acknowledged), _) => acknowledged.order,
            (None, true) => 0,
            // The write of this value was never acknowledged, so its age is unknown.
            (None, false) => return false,
        };
        let later = puts.iter().filter(|put| put.invoked.order > known);
        later.filter_map(|put| put.returned).any(|moment| moment.order < read.invoked.order)
    }
}

fn milliseconds(span: Duration) -> f64 {
    span.as_micros() as f64 / 1_000.0
}
