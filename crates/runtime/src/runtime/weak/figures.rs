//! Metrics of weak keyspaces, for `GET /status` and `GET /metrics`.

use super::host::{Hosted, Weak};
use crate::metrics::{MetricType, Metrics};
use serde_json::{Map, Value, json};
use synod_keyspaces::KeyspaceId;
use synod_protocols::weak::ReplicaStatus;

/// A metric: name, true if it is a counter, description, and function that returns its value.
type Figure = (&'static str, bool, &'static str, fn(&Weak, KeyspaceId, &Hosted) -> u64);

/// The metrics, in the order in which they are displayed.
const FIGURES: [Figure; 18] = [
    ("keys", false, "Number of objects, including deleted ones that are still stored.", |_, _, hosted| {
        hosted.replica.state().store().objects().count() as u64
    }),
    ("memory-bytes", false, "Estimated memory of the objects.", |_, _, hosted| {
        hosted.replica.state().store().memory_bytes() as u64
    }),
    ("memory-bytes-limit", false, "Quota of the objects' memory.", |_, _, hosted| {
        hosted.replica.state().quota_bytes() as u64
    }),
    (
        "buffered-bytes",
        false,
        "Estimated memory of updates that wait for members or dependencies.",
        |_, _, hosted| hosted.replica.figures().buffered_bytes,
    ),
    ("updates", false, "Updates applied.", |_, _, hosted| hosted.replica.state().seen().len()),
    (
        "behind",
        false,
        "Updates that another member has reported and this one does not have yet.",
        |_, _, hosted| {
            let seen = hosted.replica.state().seen();
            hosted.digests.latest().map(|theirs| theirs.seen.count_missing_in(seen)).max().unwrap_or(0)
        },
    ),
    ("tombstones", false, "Deleted registers that are still stored.", |_, _, hosted| {
        hosted.replica.state().store().tombstones() as u64
    }),
    ("waiting", false, "Requests in progress.", |weak, space, _| {
        weak.waiting.values().filter(|waiting| waiting.space == space).count() as u64
    }),
    ("answered", true, "Answered requests.", |_, _, hosted| hosted.answered),
    ("refused", true, "Refused requests.", |_, _, hosted| hosted.refused),
    ("ignored", true, "Ignored messages: malformed, or from strangers.", |_, _, hosted| {
        hosted.replica.state().ignored()
    }),
    ("messages-sent", true, "Messages sent to other members.", |_, _, hosted| hosted.sent),
    ("messages-received", true, "Messages received from other members.", |_, _, hosted| hosted.received),
    ("log-bytes", false, "Size of the log.", |_, _, hosted| hosted.replica.figures().log_bytes),
    ("log-bytes-written", true, "Bytes written to the log.", |_, _, hosted| {
        hosted.replica.figures().bytes_written
    }),
    ("log-syncs", true, "Syncs of the log.", |_, _, hosted| hosted.replica.figures().syncs),
    ("log-compactions", true, "Truncations of the log.", |_, _, hosted| hosted.replica.figures().compactions),
    ("members", false, "Members of the keyspace.", |_, _, hosted| {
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
            for (name, _, _, figure) in FIGURES {
                shown[name] = figure(self, *id, hosted).into();
            }
            all.insert(hosted.space.name.clone(), shown);
        }
        Value::Object(all)
    }

    /// Adds the metrics of all weak keyspaces.
    pub fn metrics(&self, out: &mut Metrics) {
        for (name, grows, help, figure) in FIGURES {
            let (kind, suffix) =
                if grows { (MetricType::Counter, "_total") } else { (MetricType::Gauge, "") };
            let name = format!("synod_keyspace_{}{suffix}", name.replace('-', "_"));
            out.describe(&name, kind, help);
            for (id, hosted) in &self.hosted {
                out.sample(&name, &[("keyspace", &hosted.space.name)], figure(self, *id, hosted));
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
