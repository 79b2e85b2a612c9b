//! Metrics of weak keyspaces, for `GET /status` and `GET /metrics`.

use crate::host::{Runtime, weak};
use std::collections::BTreeMap;
use synod_api::monitoring::WeakReplica;
use synod_keyspaces::weak::host::Hosted;
use synod_protocols::weak::ReplicaStatus;
use synod_runtime::metrics::{MetricType, Metrics};

struct Metric {
    name: &'static str,
    is_counter: bool,
    help: &'static str,
    read: Read,
}

type Read = fn(&Hosted) -> u64;

const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, is_counter: false, help, read }
}

const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, is_counter: true, help, read }
}

/// The metrics, in the order in which they are displayed.
const METRICS: [Metric; 18] = [
    gauge("keys", "Number of objects, including deleted ones that are still stored.", |hosted| {
        hosted.state().store().object_count() as u64
    }),
    gauge("memory-bytes", "Estimated memory of the objects.", |hosted| {
        hosted.state().store().memory_bytes() as u64
    }),
    gauge("memory-bytes-limit", "Quota of the objects' memory.", |hosted| {
        hosted.state().quota_bytes() as u64
    }),
    gauge("buffered-bytes", "Estimated memory of updates that wait for members or dependencies.", |hosted| {
        hosted.stats().buffered_bytes
    }),
    gauge("updates", "Updates applied.", |hosted| hosted.state().seen().len()),
    gauge(
        "behind",
        "Updates that another member has reported and this one does not have yet.",
        Hosted::updates_behind,
    ),
    gauge("tombstones", "Deleted registers that are still stored.", |hosted| {
        hosted.state().store().tombstones() as u64
    }),
    gauge("waiting", "Requests in progress.", |hosted| hosted.requests_waiting() as u64),
    counter("answered", "Answered requests.", |hosted| hosted.counters.answered),
    counter("refused", "Refused requests.", |hosted| hosted.counters.refused),
    counter("ignored", "Ignored messages: malformed, or from unknown members.", |hosted| {
        hosted.state().ignored()
    }),
    counter("messages-sent", "Messages sent to other members.", |hosted| hosted.counters.sent),
    counter("messages-received", "Messages received from other members.", |hosted| hosted.counters.received),
    gauge("log-bytes", "Size of the log.", |hosted| hosted.stats().log_bytes),
    counter("log-bytes-written", "Bytes written to the log.", |hosted| hosted.stats().bytes_written),
    counter("log-syncs", "Syncs of the log.", |hosted| hosted.stats().syncs),
    counter("log-compactions", "Truncations of the log.", |hosted| hosted.stats().compactions),
    gauge("members", "Members of the keyspace.", |hosted| hosted.state().roster().members.len() as u64),
];

/// Returns the status of all weak keyspaces, by name.
pub(in crate::host::http) fn status(member: &Runtime) -> BTreeMap<String, WeakReplica> {
    weak(member).replicas().map(|hosted| (hosted.space.name.clone(), describe(hosted))).collect()
}

pub(super) fn write(member: &Runtime, out: &mut Metrics) {
    let weak = weak(member);
    for Metric { name, is_counter, help, read } in METRICS {
        let (kind, suffix) =
            if is_counter { (MetricType::Counter, "_total") } else { (MetricType::Gauge, "") };
        let name = format!("synod_keyspace_{}{suffix}", name.replace('-', "_"));
        out.describe(&name, kind, help);
        for hosted in weak.replicas() {
            out.sample(&name, &[("keyspace", &hosted.space.name)], read(hosted));
        }
    }
    for (name, help, value) in [
        ("unknown", "Messages for keyspaces that do not run on this member.", weak.unknown_messages()),
        (
            "dropped",
            "Messages dropped because the queue for their receiver was full.",
            weak.dropped_messages(),
        ),
    ] {
        out.counter(&format!("synod_keyspace_messages_{name}_total"), help, value);
    }
}

fn describe(hosted: &Hosted) -> WeakReplica {
    let state = hosted.state();
    let status = match state.status() {
        ReplicaStatus::Member => "member",
        ReplicaStatus::Joining { .. } => "joining",
        ReplicaStatus::Removed => "removed",
        ReplicaStatus::Damaged => "damaged",
    };
    WeakReplica {
        id: hosted.space.id.0,
        model: hosted.space.model.to_string().parse().expect("the API has all levels"),
        status: status.to_owned(),
        roster: state.roster().to_string(),
        digest: format!("{:016x}", state.store().root()),
        metrics: METRICS.iter().map(|metric| (metric.name.to_owned(), (metric.read)(hosted))).collect(),
    }
}
