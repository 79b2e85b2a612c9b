//! `GET /history`: samples of this member's main figures for the last hour. They are kept in memory.

#[cfg(test)]
use super::openapi::{answer, list_of, object_with, operation, query_parameter};
use super::{Answer, Call};
use crate::host::Member;
use crate::host::health::disk_bytes;
use crate::net::http1::{ApiError, json_response};
use http::{Method, StatusCode};
use serde::Serialize;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};
use synod_runtime::metrics::Histogram;
use synod_runtime::tls;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// Interval between two samples.
const INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of samples. Older ones are dropped.
const SAMPLES_MAX: usize = 720;
/// Number of samples after which the certificates are read again.
const CERTIFICATE_SAMPLES: usize = 12;

thread_local! {
    /// A thread-local suffices, because a member is one thread.
    static HISTORY: RefCell<History> = RefCell::default();
}

#[derive(Default)]
struct History {
    samples: VecDeque<Sample>,
    /// Reads, writes and failures of keyspaces, transactions and sagas since the start.
    requests: [u64; 3],
    state_bytes: u64,
    certificates: Vec<Value>,
}

/// Rates per second. Durations are the mean and the 99th percentile, if there were any.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Sample {
    time_ms: i64,
    reads: f64,
    writes: f64,
    failures: f64,
    syncs: f64,
    read_us: Option<[u64; 2]>,
    write_us: Option<[u64; 2]>,
    sync_us: Option<[u64; 2]>,
    state_bytes: u64,
    keys: u64,
    alarms: Vec<&'static str>,
}

/// Counters since the start, in the order of the fields of [`Sample`].
struct Totals {
    at: Instant,
    counts: [u64; 4],
    times: [Histogram; 3],
}

pub(super) async fn show(call: &Call) -> Answer {
    let since = call.query("since").unwrap_or("0").parse::<i64>();
    let since =
        since.map_err(|_| ApiError::malformed("`since` is invalid: send the `time-ms` of a sample"))?;
    HISTORY.with_borrow(|history| {
        let samples: Vec<_> = history.samples.iter().filter(|sample| sample.time_ms > since).collect();
        Ok(json_response(StatusCode::OK, &json!({"samples": samples})))
    })
}

/// Takes samples for as long as the member runs.
pub(super) async fn record(member: Rc<Member>) {
    let mut before = Totals::of(&member);
    HISTORY.with_borrow_mut(|history| history.state_bytes = disk_bytes(&member).0);
    loop {
        let certificates = certificates(&member).await;
        HISTORY.with_borrow_mut(|history| history.certificates = certificates);
        for _ in 0..CERTIFICATE_SAMPLES {
            sleep(INTERVAL).await;
            let now = Totals::of(&member);
            let sample = now.sample(&before, &member);
            before = now;
            HISTORY.with_borrow_mut(|history| {
                if history.samples.len() == SAMPLES_MAX {
                    history.samples.pop_front();
                }
                history.state_bytes = sample.state_bytes;
                history.samples.push_back(sample);
            });
        }
    }
}

/// Counts a request that this member has executed. The etcd API counts its own.
pub(super) fn count(call: &Call, answer: &Answer) {
    let kind = match answer {
        _ if !call.target.starts_with("/v1/") || call.target.starts_with("/v1/group") => return,
        Ok(_) => usize::from(call.method != Method::GET),
        Err(error) if error.outcome().0.is_server_error() => 2,
        Err(_) => return,
    };
    HISTORY.with_borrow_mut(|history| history.requests[kind] += 1);
}

/// Returns the size of the state in bytes and the certificates, as they were last read from their files.
pub(super) fn files() -> (u64, Value) {
    HISTORY.with_borrow(|history| (history.state_bytes, history.certificates.clone().into()))
}

/// Returns the alarms that concern this member.
pub(super) fn alarms(member: &Member) -> Vec<&'static str> {
    let alarms = [
        ("disk", crate::host::services(member).maintenance.disk.is_low),
        ("quota", !member.state().lasting_alarms().is_empty()),
        ("corrupt", crate::host::integrity::has_alarm(member)),
    ];
    alarms.into_iter().filter_map(|(name, is_raised)| is_raised.then_some(name)).collect()
}

/// Returns the time in microseconds since 1970.
pub(super) fn wall_micros() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64
}

impl Totals {
    fn of(member: &Member) -> Totals {
        let stats = crate::host::services(member).etcd.stats;
        let counters = &member.counters;
        let [reads, writes, failures] = HISTORY.with_borrow(|history| history.requests);
        Totals {
            at: Instant::now(),
            counts: [
                reads + stats.reads,
                writes + stats.commands,
                failures + stats.failed + stats.timed_out,
                member.status().syncs,
            ],
            times: [&counters.read_times, &counters.command_times, &counters.disk_times]
                .map(Histogram::clone),
        }
    }

    fn sample(&self, before: &Totals, member: &Member) -> Sample {
        let seconds = (self.at - before.at).as_secs_f64();
        let rate = |i: usize| {
            (self.counts[i].saturating_sub(before.counts[i]) as f64 * 10.0 / seconds).round() / 10.0
        };
        let micros =
            |i: usize| Some(self.times[i].since(&before.times[i])?.map(|time| time.as_micros() as u64));
        let [reads, writes, failures, syncs] = std::array::from_fn(rate);
        let [read_us, write_us, sync_us] = std::array::from_fn(micros);
        let time_ms = wall_micros() / 1_000;
        let state_bytes = disk_bytes(member).0;
        let alarms = alarms(member);
        let keys = member.state().store().key_count();
        Sample {
            time_ms,
            reads,
            writes,
            failures,
            syncs,
            read_us,
            write_us,
            sync_us,
            state_bytes,
            keys,
            alarms,
        }
    }
}

async fn certificates(member: &Member) -> Vec<Value> {
    let clients = &member.config.client_transport_security;
    let peers = &member.config.peer_transport_security;
    let mut found = Vec::new();
    for (option, path) in [
        ("cert-file", &clients.cert_file),
        ("trusted-ca-file", &clients.trusted_ca_file),
        ("peer-cert-file", &peers.cert_file),
        ("peer-trusted-ca-file", &peers.trusted_ca_file),
    ] {
        let Some(path) = path.clone() else { continue };
        let expiry = spawn_blocking(move || tls::expiry(&path)).await.ok().flatten();
        found.push(json!({"option": option, "expires-ms": expiry.map(|time| time.as_millis() as u64)}));
    }
    found
}

/// OpenAPI description of this path.
#[cfg(test)]
pub(super) fn paths() -> Value {
    let integer = json!({"type": "integer"});
    let rate = json!({"description": "Number per second."});
    let times = json!({
        "description": "Mean and 99th percentile, in microseconds. The latter is rounded up \
            to 1, 2, 4, … ms.",
        "oneOf": [{"type": "array", "items": integer}, {"type": "null"}]
    });
    let samples = list_of(json!({
        "time-ms": integer, "reads": rate, "writes": rate, "failures": rate, "syncs": rate,
        "read-us": times, "write-us": times, "sync-us": times, "state-bytes": integer, "keys": integer,
        "alarms": {"type": "array", "items": {"type": "string", "enum": ["disk", "quota", "corrupt"]}},
    }));
    json!({"/history": {"get": operation(
        "Show this member's requests, latency, syncs and size for the last hour",
        "One sample every five seconds, since the member's start.",
        [query_parameter("since", "Lists only samples with a later `time-ms`.", integer, json!(0))],
        [answer(200, "The samples, oldest first.", object_with(json!({"samples": samples})))],
    )}})
}
