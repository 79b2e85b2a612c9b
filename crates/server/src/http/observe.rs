//! Monitoring: status, metrics and the event stream.

#[cfg(test)]
use super::openapi::{answer, operation, page};
use crate::base::clock;
use crate::disk::InFiles;
use crate::member::{WATCHERS_MAX, role_name};
use crate::store::Member;
use crate::transport::http1::{Content, text};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use serde_json::json;
use std::fmt::Write;
use std::rc::Rc;
use synod_node::Readiness;
use synod_protocols::log::LogLimits;
use synod_store::RECENT_BYTES_MAX;

pub(super) fn status(member: &Member) -> serde_json::Value {
    let core = member.core.borrow();
    let status = core.node.status();
    let readiness = member.health();
    let store = core.node.machine().store();
    let peers: serde_json::Map<_, _> = core
        .links
        .iter()
        .map(|(peer, link)| {
            let fault = link.fault();
            let value = json!({
                "connected": link.connection.is_some(),
                "incarnation": link.connection.as_ref().map_or(0, |c| c.introduction.start.incarnation.0),
                "format-version-max": link.connection.as_ref().map(|c| c.introduction.versions.newest),
                "messages-sent": link.messages_sent,
                "bytes-sent": link.bytes_sent(),
                "bytes-received": link.bytes_received,
                "block-in": fault.block_in,
                "block-out": fault.block_out,
                "delay-ms": fault.delay.as_millis() as u64,
            });
            (core.members.name(*peer), value)
        })
        .collect();
    json!({
        "cluster": member.config.cluster,
        "cluster-id": format!("{:x}", member.config.cluster_id().0),
        "name": member.config.name,
        "id": member.id.0,
        "protocol": member.protocol,
        "incarnation": status.incarnation.0,
        "format-version": status.version,
        "role": role_name(status.log.role),
        "ready": readiness == Readiness::Ready,
        "readiness": readiness.to_string(),
        "term": status.log.epoch.0,
        "leader": status.log.leader.map(|leader| core.members.name(leader)),
        "last": status.log.last.0,
        "durable": status.log.durable.0,
        "committed": status.log.committed.0,
        "applied": status.applied.0,
        "revision": store.revision().0,
        "compacted-revision": store.compacted_revision().0,
        "keys": store.key_count(),
        "requests-waiting": member.calls.borrow().waiting(),
        "log-syncs": status.syncs,
        "log-bytes-written": status.bytes_written,
        "steps": status.steps,
        "turns": member.counters.turns.get(),
        "inputs": member.counters.inputs.get(),
        "turn-us-max": member.counters.turn_micros_max.get(),
        "disk-us": member.counters.disk_micros.get(),
        "disk-us-max": member.counters.disk_micros_max.get(),
        "elections-started": member.counters.elections.get(),
        "leader-changes": member.counters.leader_changes.get(),
        "client-connections": member.calls.borrow().clients.connections(),
        "fault-injection": member.config.fault_injection,
        "peers": peers,
        "keyspaces": core.weak.status(),
    })
}

pub(super) fn metrics(member: &Member) -> String {
    let mut out = String::new();
    let mut figure = |name: &str, kind: &str, help: &str, value: u64| {
        let _ = writeln!(out, "# HELP synod_{name} {help}\n# TYPE synod_{name} {kind}\nsynod_{name} {value}");
    };
    let status = member.status();
    let (calls, waiting) = {
        let calls = member.calls.borrow();
        (calls.figures, calls.waiting() as u64)
    };
    let counters = &member.counters;
    let is_ready = member.health() == Readiness::Ready && member.stall().is_none();
    figure("ready", "gauge", "1 if this member can serve clients.", u64::from(is_ready));
    figure("has_leader", "gauge", "1 if a leader is known.", u64::from(status.log.leader.is_some()));
    figure(
        "is_leader",
        "gauge",
        "1 if this member is the leader.",
        u64::from(status.log.leader == Some(member.id)),
    );
    figure("term", "gauge", "Current term, or its equivalent in the protocol.", status.log.epoch.0);
    figure(
        "leader_changes_total",
        "counter",
        "Leaders that this member has seen since its start.",
        counters.leader_changes.get(),
    );
    figure(
        "elections_started_total",
        "counter",
        "Elections that this member has started.",
        counters.elections.get(),
    );
    figure(
        "format_version",
        "gauge",
        "Version of the members' shared formats that the cluster uses.",
        status.version.into(),
    );
    figure("log_last_index", "gauge", "Index of the last log entry.", status.log.last.0);
    figure(
        "log_committed_index",
        "gauge",
        "Index of the last log entry known to be \
        committed.",
        status.log.committed.0,
    );
    figure("applied_index", "gauge", "Index of the last log entry applied to the state.", status.applied.0);
    figure("log_syncs_total", "counter", "Syncs of the log.", status.syncs);
    figure("log_written_bytes_total", "counter", "Bytes written to the log.", status.bytes_written);
    figure(
        "inputs_ignored_total",
        "counter",
        "Inputs ignored because they were malformed, stale or from a \
        stranger.",
        status.log.ignored,
    );
    figure(
        "turns_total",
        "counter",
        "Turns of the event loop. Each one handles a batch of \
        inputs.",
        counters.turns.get(),
    );
    figure("inputs_total", "counter", "Inputs handled by the event loop.", counters.inputs.get());
    figure(
        "turn_microseconds_max",
        "gauge",
        "Longest turn of the event loop since the start.",
        counters.turn_micros_max.get(),
    );
    figure(
        "disk_microseconds_total",
        "counter",
        "Time spent on log writes and syncs.",
        counters.disk_micros.get(),
    );
    figure(
        "disk_microseconds_max",
        "gauge",
        "Longest log write or sync since the start.",
        counters.disk_micros_max.get(),
    );
    figure("commands_total", "counter", "Answered write requests.", calls.commands);
    figure("reads_total", "counter", "Answered read requests.", calls.reads);
    figure("requests_refused_total", "counter", "Invalid requests that were refused.", calls.refused);
    figure("requests_timed_out_total", "counter", "Requests that timed out.", calls.timed_out);
    figure("requests_failed_total", "counter", "Requests that could not be served.", calls.failed);
    figure("requests_waiting", "gauge", "Requests in progress.", waiting);
    figure(
        "heuristic_damage_total",
        "counter",
        "Transaction branches whose outcome contradicts the coordinator's decision.",
        counters.heuristic_damage.get(),
    );
    let clients = Rc::clone(&member.calls.borrow().clients);
    let (open, unread) = (clients.connections() as u64, clients.unread_bytes() as u64);
    figure("client_connections", "gauge", "Open client connections.", open);
    figure(
        "client_connections_closed_total",
        "counter",
        "Idle client connections that were closed for newer ones.",
        clients.closed.get(),
    );
    figure(
        "client_connections_refused_total",
        "counter",
        "Client connections that were refused because there were too many.",
        clients.refused.get(),
    );
    figure("unread_answer_bytes", "gauge", "Size of the answers that clients have not read.", unread);
    let config = &member.config;
    for (name, help, limit) in [
        ("client_connections_limit", "Maximum number of client connections.", clients.connections_max as u64),
        ("requests_waiting_limit", "Maximum number of requests in progress.", config.requests_max as u64),
        ("leases_limit", "Number of leases at which grants are refused.", config.leases_max as u64),
        ("deletion_bytes_limit", "Maximum estimated memory of one deletion.", config.delete_buffer),
        (
            "unread_answer_bytes_limit",
            "Maximum size of the answers that clients have not read.",
            config.answer_buffer,
        ),
    ] {
        figure(name, "gauge", help, limit);
    }
    let disk = member.calls.borrow().disk_alarm();
    figure(
        "disk_free_bytes",
        "gauge",
        "Free space on the file system of the data directory.",
        disk.space.free,
    );
    figure(
        "disk_reserve_bytes",
        "gauge",
        "Free space below which this member raises the alarm NOSPACE.",
        disk.space.limit(config.disk_reserve),
    );
    figure("disk_alarm", "gauge", "1 if this member has too little free disk space.", u64::from(disk.is_low));
    let recent = (member.calls.borrow().recent_bytes(), RECENT_BYTES_MAX);
    let core = member.core.borrow();
    let (size, _) = core.node.machine().store().files().disk_bytes();
    // Ignore the error: a state that cannot be read also fails requests.
    let (entries, bytes) = core.node.machine().journals_size().unwrap_or_default();
    figure("journal_entries", "gauge", "Records of transactions and sagas in the state.", entries);
    figure("journal_bytes", "gauge", "Size of the records of transactions and sagas.", bytes);
    figure("state_disk_bytes", "gauge", "Size of the state on disk.", size);
    let store = core.node.machine().store();
    figure(
        "state_sweeping",
        "gauge",
        "1 while this member removes compacted history, or the values of deleted keyspaces.",
        u64::from(store.is_sweeping()),
    );
    let (running, completed, time) = store.files().merges();
    figure("state_merges", "gauge", "Merges of the state's tables that are running.", running);
    figure("state_merges_total", "counter", "Merges of the state's tables since the start.", completed);
    figure(
        "state_merge_microseconds_total",
        "counter",
        "Time spent on merging the state's tables.",
        time.as_micros() as u64,
    );
    figure(
        "state_stalled_seconds",
        "gauge",
        "Time for which storing the state has made no progress.",
        store.files().stalled().as_secs(),
    );
    // Everything that can use much memory, with its limit. docs/configuration.md has the same list.
    let log = LogLimits::default();
    for (name, help, (used, limit)) in [
        (
            "state_unstored_bytes",
            "Size of the newest changes of the state, which are only in memory and in the log.",
            store.files().memory_bytes(),
        ),
        (
            "state_index_bytes",
            "Estimated memory of the state's indexes, outside the cache.",
            (store.files().index_bytes() as usize, config.state_index_quota as usize),
        ),
        (
            "auth_bytes",
            "Estimated memory of users, roles and permissions.",
            (store.auth().memory_bytes() as usize, config.auth_quota as usize),
        ),
        (
            "log_memory_bytes",
            "Size of the log entries in memory.",
            (status.log_memory_bytes, log.tail_bytes_max + log.uncommitted_bytes_max),
        ),
        (
            "request_buffer_bytes",
            "Size of the commands that wait to be applied.",
            (status.request_bytes, config.request_buffer as usize),
        ),
        (
            "incoming_request_bytes",
            "Size of the requests that have not arrived completely.",
            clients.incoming_bytes(),
        ),
        ("recent_change_bytes", "Size of the latest changes, kept for watchers.", recent),
    ] {
        figure(name, "gauge", help, used as u64);
        figure(&format!("{name}_limit"), "gauge", &format!("Limit of synod_{name}."), limit as u64);
    }
    figure("keys", "gauge", "Number of keys.", store.key_count());
    figure("leases", "gauge", "Number of leases.", store.leases().len() as u64);
    for (name, help, value) in [
        (
            "peer_sent_bytes_total",
            "Bytes sent to a peer.",
            (|link| link.bytes_sent()) as fn(&crate::transport::Link) -> u64,
        ),
        ("peer_received_bytes_total", "Bytes received from a peer.", |link| link.bytes_received),
    ] {
        let _ = writeln!(out, "# HELP synod_{name} {help}\n# TYPE synod_{name} counter");
        for (peer, link) in &core.links {
            let _ = writeln!(out, "synod_{name}{{peer=\"{peer}\"}} {}", value(link));
        }
    }
    let queued = "synod_peer_queued_bytes";
    let _ =
        writeln!(out, "# HELP {queued} Size of the messages that wait for a peer.\n# TYPE {queued} gauge");
    for (peer, link) in &core.links {
        let _ = writeln!(out, "{queued}{{peer=\"{peer}\"}} {}", link.held_bytes());
    }
    core.weak.metrics(&mut out);
    out
}

pub(super) fn events(member: &Member) -> Response<Content> {
    let watcher = member.core.borrow_mut().events.watch(clock::now(), member.protocol);
    let Some(receiver) = watcher else {
        return text(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!(
                "{WATCHERS_MAX} clients already watch the \
            events, which is the limit: close one of them"
            ),
        );
    };
    member.wake();
    let mut response = Response::new(Content::Events(receiver));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> serde_json::Value {
    let object = || json!({"type": "object"});
    json!({
        "/version": {"get": operation(
            "Show the versions of the etcd API and of Synod", "", [],
            [answer(200, "The versions.", object())],
        )},
        "/status": {"get": operation(
            "Show the member's status", "", [], [answer(200, "The status.", object())],
        )},
        "/metrics": {"get": operation(
            "Show metrics in the Prometheus text format", "", [], [page(200, "The metrics.", "text/plain")],
        )},
        "/events": {"get": operation(
            "Watch events of this member", "Server-Sent Events in the format of the simulator's traces.", [],
            [
                page(200, "An endless stream of events.", "text/event-stream"),
                page(503, "Too many clients watch the events.", "text/plain"),
            ],
        )},
        "/openapi.json": {"get": operation(
            "Show this document", "", [], [answer(200, "The OpenAPI document.", object())],
        )},
    })
}
