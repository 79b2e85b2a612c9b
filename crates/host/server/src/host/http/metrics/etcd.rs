//! Metrics under etcd's names, for dashboards and alerts that were made for etcd.
//! docs/how-to/migrating-from-etcd.md lists those whose meaning differs.

use crate::engine::InFiles;
use crate::host::Runtime;
use crate::host::health::{is_learning, quota_bytes};
use crate::net::Clients;
use synod_runtime::metrics::{MetricType, Metrics};
use synod_runtime::os::{clock, descriptors, resident_bytes};
use synod_runtime::transport::Link;
use synod_service::member::etcd::{MINOR_VERSION, VERSION};

/// Adds the metrics. `disk_bytes` are the size of the state's files, and the part of it that holds data.
pub(super) fn write(member: &Runtime, disk_bytes: (u64, u64), out: &mut Metrics) {
    write_server(member, out);
    write_store(member, disk_bytes, out);
    write_calls(&member.service().clients, out);
    write_disk(member, disk_bytes.0, out);
    write_network(member, out);
    write_process(out);
}

fn write_process(out: &mut Metrics) {
    out.counter(
        "process_cpu_seconds_total",
        "CPU time of all threads.",
        clock::processor_time().as_secs_f64(),
    );
    if let Some((open, limit)) = descriptors() {
        out.gauge("process_open_fds", "Open file descriptors.", open);
        out.gauge("process_max_fds", "Maximum number of open file descriptors.", limit);
    }
    if let Some(bytes) = resident_bytes() {
        out.gauge("process_resident_memory_bytes", "Resident memory size in bytes.", bytes);
    }
}

fn write_server(member: &Runtime, out: &mut Metrics) {
    let status = member.status();
    let id = format!("{:x}", member.id.0);
    let minor = MINOR_VERSION.strip_suffix(".0").unwrap_or(MINOR_VERSION);
    for (name, help, label) in [
        ("etcd_server_id", "Id of this member, in hexadecimal.", ("server_id", id.as_str())),
        ("etcd_server_version", "Version of etcd whose API is supported.", ("server_version", VERSION)),
        ("etcd_cluster_version", "Version that all members support.", ("cluster_version", minor)),
    ] {
        out.describe(name, MetricType::Gauge, help);
        out.sample(name, &[label], 1);
    }
    out.flag("etcd_server_has_leader", "1 if a leader is known.", status.log.leader.is_some());
    out.flag(
        "etcd_server_is_leader",
        "1 if this member is the leader.",
        status.log.leader == Some(member.id),
    );
    out.flag("etcd_server_is_learner", "1 if this member does not vote.", is_learning(member));
    out.counter(
        "etcd_server_leader_changes_seen_total",
        "Leaders that this member has seen since its start.",
        member.counters.leader_changes.get(),
    );
    out.gauge(
        "etcd_server_proposals_committed_total",
        "Index of the last log entry known to be committed.",
        status.log.committed.0,
    );
    out.gauge(
        "etcd_server_proposals_applied_total",
        "Index of the last log entry applied to the state.",
        status.applied.0,
    );
    out.gauge("etcd_server_proposals_pending", "Requests in progress.", member.service().waiting());
    let stats = crate::host::services(member).etcd.stats;
    out.counter(
        "etcd_server_proposals_failed_total",
        "Requests that timed out or could not be served.",
        stats.timed_out + stats.failed,
    );
    out.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log.", status.bytes_written);
}

fn write_store(member: &Runtime, (size, in_use): (u64, u64), out: &mut Metrics) {
    let services = crate::host::services(member);
    let watchers = services.etcd.watchers().len();
    let behind = services.etcd.watchers().behind();
    let state = member.state();
    let store = state.store();
    let (puts, deletions) = store.written();
    let number = |value: i64| u64::try_from(value).unwrap_or_default();
    out.gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the state on disk.", size);
    out.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Size of the part of the state that holds data.",
        in_use,
    );
    out.counter("etcd_mvcc_put_total", "Puts since the start of this member.", puts);
    out.counter("etcd_mvcc_delete_total", "Deleted keys since the start of this member.", deletions);
    out.gauge("etcd_debugging_mvcc_watcher_total", "Number of watchers.", watchers);
    out.gauge(
        "etcd_debugging_mvcc_slow_watcher_total",
        "Watchers that have not received everything yet.",
        behind,
    );
    out.gauge("etcd_debugging_mvcc_keys_total", "Number of keys.", store.key_count());
    out.gauge("etcd_debugging_mvcc_current_revision", "Current revision.", number(store.revision().0));
    out.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the last compaction.",
        number(store.compacted_revision().0),
    );
}

fn write_disk(member: &Runtime, size: u64, out: &mut Metrics) {
    out.histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "Durations of log writes with their syncs.",
        &member.counters.disk_times,
    );
    out.histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "Durations of the syncs that end a flush or a merge of the state.",
        &member.state().files().commit_times(),
    );
    let Some(quota) = quota_bytes(member, size) else { return };
    let help = "Size of the state above which writes are refused. Without a quota, the disk decides.";
    out.gauge("etcd_server_quota_backend_bytes", help, quota);
}

fn write_network(member: &Runtime, out: &mut Metrics) {
    let traffic = &member.service().clients.calls.traffic;
    out.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from gRPC clients.",
        traffic.received.get(),
    );
    out.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to gRPC clients.",
        traffic.sent.get(),
    );
    let mut counter = |name: &str, label: &str, help: &str, value: fn(&Link) -> u64| {
        out.describe(name, MetricType::Counter, help);
        for (peer, link) in member.links().iter() {
            out.sample(name, &[(label, &format!("{:x}", peer.0))], value(link));
        }
    };
    counter("etcd_network_peer_sent_bytes_total", "To", "Bytes sent to a peer.", Link::bytes_sent);
    counter("etcd_network_peer_received_bytes_total", "From", "Bytes received from a peer.", |link| {
        link.bytes_received
    });
    counter("etcd_network_peer_sent_failures_total", "To", "Messages without a connection.", |link| {
        link.send_failures
    });
    let name = "etcd_network_peer_round_trip_time_seconds";
    out.describe(name, MetricType::Histogram, "Round trips to a peer.");
    for (peer, link) in member.links().iter() {
        out.histogram_samples(name, &[("To", &format!("{:x}", peer.0))], &link.round_trips);
    }
}

/// Adds the numbers of gRPC calls, as gRPC's libraries for Prometheus write them.
fn write_calls(clients: &Clients, out: &mut Metrics) {
    let started = "grpc_server_started_total";
    let handled = "grpc_server_handled_total";
    out.describe(started, MetricType::Counter, "gRPC calls that have started.");
    clients.calls.for_each(|path, calls| {
        let Some(labels) = method_labels(path) else { return };
        out.sample(started, &labels, calls.started());
    });
    out.describe(handled, MetricType::Counter, "gRPC calls that have ended, by status code.");
    clients.calls.for_each(|path, calls| {
        let Some([method, service, kind]) = method_labels(path) else { return };
        for (code, number) in calls.ended() {
            out.sample(handled, &[("grpc_code", code), method, service, kind], number);
        }
    });
    let durations = "grpc_server_handling_seconds";
    out.describe(durations, MetricType::Histogram, "Durations of gRPC calls.");
    clients.calls.for_each(|path, calls| {
        let Some(labels) = method_labels(path) else { return };
        out.histogram_samples(durations, &labels, &calls.durations);
    });
}

fn method_labels(path: &str) -> Option<[(&str, &str); 3]> {
    let (service, method) = path.trim_start_matches('/').split_once('/')?;
    let kind = match method {
        "Watch" | "LeaseKeepAlive" => "bidi_stream",
        "Snapshot" | "Observe" => "server_stream",
        _ => "unary",
    };
    Some([("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)])
}
