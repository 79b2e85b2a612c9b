//! Metrics of weak keyspaces, for `GET /status` and `GET /metrics`.

use super::host::{Hosted, Weak};
use crate::metrics::{MetricType, Metrics};
use serde_json::{Map, Value, json};
use synod_keyspaces::KeyspaceId;
use synod_protocols::weak::ReplicaStatus;

struct Metric {
    name: &'static str,
    is_counter: bool,
    help: &'static str,
    read: Read,
}

type Read = fn(&Weak, KeyspaceId, &Hosted) -> u64;

const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, is_counter: false, help, read }
}

const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, is_counter: true, help, read }
}

/// The metrics, in the order in which they are displayed.
const METRICS: [Metric; 18] = [
    gauge("keys", "Number of objects, including deleted ones that are still stored.", |_, _, hosted| {
        hosted.replica.state().store().objects().count() as u64
    }),
    gauge("memory-bytes", "Estimated memory of the objects.", |_, _, hosted| {
        hosted.replica.state().store().memory_bytes() as u64
    }),
    gauge("memory-bytes-limit", "Quota of the objects' memory.", |_, _, hosted| {
        hosted.replica.state().quota_bytes() as u64
    }),
    gauge(
        "buffered-bytes",
        "Estimated memory of updates that wait for members or dependencies.",
        |_, _, hosted| hosted.replica.figures().buffered_bytes,
    ),
    gauge("updates", "Updates applied.", |_, _, hosted| hosted.replica.state().seen().len()),
    gauge(
        "behind",
        "Updates that another member has reported and this one does not have yet.",
        |_, _, hosted| {
            let seen = hosted.replica.state().seen();
            hosted.digests.latest().map(|theirs| theirs.seen.count_missing_in(seen)).max().unwrap_or(0)
        },
    ),
    gauge("tombstones", "Deleted registers that are still stored.", |_, _, hosted| {
        hosted.replica.state().store().tombstones() as u64
    }),
    gauge("waiting", "Requests in progress.", |weak, space, _| {
        weak.waiting.values().filter(|waiting| waiting.space == space).count() as u64
    }),
    counter("answered", "Answered requests.", |_, _, hosted| hosted.answered),
    counter("refused", "Refused requests.", |_, _, hosted| hosted.refused),
    counter("ignored", "Ignored messages: malformed, or from unknown members.", |_, _, hosted| {
        hosted.replica.state().ignored()
    }),
    counter("messages-sent", "Messages sent to other members.", |_, _, hosted| hosted.sent),
    counter("messages-received", "Messages received from other members.", |_, _, hosted| hosted.received),
    gauge("log-bytes", "Size of the log.", |_, _, hosted| hosted.replica.figures().log_bytes),
    counter("log-bytes-written", "Bytes written to the log.", |_, _, hosted| {
        hosted.replica.figures().bytes_written
    }),
    counter("log-syncs", "Syncs of the log.", |_, _, hosted| hosted.replica.figures().syncs),
    counter("log-compactions", "Truncations of the log.", |_, _, hosted| {
        hosted.replica.figures().compactions
    }),
    gauge("members", "Members of the keyspace.", |_, _, hosted| {
        hosted.replica.state().roster().members.len() as u64
    }),
];

fn status(hosted: &Hosted) -> &'static str {
    match hosted.replica.state().status() {
        ReplicaStatus::Member => "member",
        ReplicaStatus::Joining { .. } => "joining",
        ReplicaStatus::Removed => "removed",
        ReplicaStatus::Damaged => "damaged",
    }
}

impl Weak {
    /// Returns the status of all weak keyspaces, by name.
    pub fn status(&self) -> Value {
        let mut all = Map::new();
        for (id, hosted) in &self.hosted {
            let state = hosted.replica.state();
            let mut shown = json!({
                "id": id.0,
                "model": hosted.space.model.to_string(),
                "status": status(hosted),
                "roster": state.roster().to_string(),
                // Members with the same content have the same digest.
                "digest": format!("{:016x}", state.store().root()),
            });
            for Metric { name, read, .. } in METRICS {
                shown[name] = read(self, *id, hosted).into();
            }
            all.insert(hosted.space.name.clone(), shown);
        }
        Value::Object(all)
    }

    /// Adds the metrics of all weak keyspaces.
    pub fn metrics(&self, out: &mut Metrics) {
        for Metric { name, is_counter, help, read } in METRICS {
            let (kind, suffix) =
                if is_counter { (MetricType::Counter, "_total") } else { (MetricType::Gauge, "") };
            let name = format!("synod_keyspace_{}{suffix}", name.replace('-', "_"));
            out.describe(&name, kind, help);
            for (id, hosted) in &self.hosted {
                out.sample(&name, &[("keyspace", &hosted.space.name)], read(self, *id, hosted));
            }
        }
        for (name, help, value) in [
            ("unknown", "Messages for keyspaces that do not run on this member.", self.unknown),
            ("dropped", "Messages dropped because the queue for their receiver was full.", self.dropped()),
        ] {
            out.counter(&format!("synod_keyspace_messages_{name}_total"), help, value);
        }
    }
}
