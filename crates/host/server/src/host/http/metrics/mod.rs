//! The answer to `GET /metrics`. All values are read from the member for each request.

mod etcd;
mod groups;
mod integrity;
mod latency;
mod transactions;
pub(super) mod weak;
mod zookeeper;

use crate::engine::InFiles;
use crate::host::Runtime;
use crate::host::health::disk_bytes;
use synod_etcd::RECENT_BYTES_MAX;
use synod_keyspaces::transactions::Stats;
use synod_protocols::log::LogLimits;
use synod_runtime::metrics::{MetricType, Metrics};
use synod_runtime::transport::Link;
use synod_service::member::sharing::Resource;

/// Returns all metrics in Prometheus' text format.
pub(super) fn text(member: &Runtime, work: &Stats, reports: &groups::Reports) -> String {
    // Measure this only once, because it reads the metadata of every file.
    let (size, in_use) = disk_bytes(member);
    let mut out = Metrics::default();
    write_findings(member, &mut out);
    write_consensus(member, &mut out);
    write_clients(member, &mut out);
    crate::host::consul::write_metrics(member, &mut out);
    write_disk_space(member, &mut out);
    write_state(member, size, &mut out);
    write_memory(member, &mut out);
    write_peers(member, &mut out);
    write_backups(member, &mut out);
    weak::write(member, &mut out);
    integrity::write(member, &mut out);
    transactions::write(work, &mut out);
    groups::write(member, reports, &mut out);
    zookeeper::write(member, &mut out);
    latency::write(member, &mut out);
    etcd::write(member, (size, in_use), &mut out);
    out.finish()
}

fn write_findings(member: &Runtime, out: &mut Metrics) {
    out.describe("synod_finding", MetricType::Gauge, "1 for each finding that `synod status` shows.");
    for finding in &crate::host::services(member).health.diagnosis().findings {
        let group = finding.group.to_string();
        let name = finding.member.as_deref().unwrap_or_default().replace(['"', '\\', '\n'], "_");
        let labels = [
            ("code", &*finding.code),
            ("severity", finding.severity.name()),
            ("group", &group),
            ("member", &name),
        ];
        out.sample("synod_finding", &labels, 1);
    }
}

fn write_consensus(member: &Runtime, out: &mut Metrics) {
    let status = member.status();
    let counters = &member.counters;
    let is_ready = crate::host::health::problem(member).is_none();
    out.flag("synod_ready", "1 if this member can serve clients.", is_ready);
    out.flag("synod_has_leader", "1 if a leader is known.", status.log.leader.is_some());
    out.flag("synod_is_leader", "1 if this member is the leader.", status.log.leader == Some(member.id));
    out.gauge("synod_term", "Current term, or its equivalent in the protocol.", status.log.epoch.0);
    out.counter(
        "synod_leader_changes_total",
        "Leaders that this member has seen since its start.",
        counters.leader_changes.get(),
    );
    out.counter(
        "synod_elections_started_total",
        "Elections that this member has started.",
        counters.elections.get(),
    );
    out.gauge(
        "synod_format_version",
        "Version of the members' shared formats that the cluster uses.",
        status.version,
    );
    out.gauge("synod_log_last_index", "Index of the last log entry.", status.log.last.0);
    out.gauge(
        "synod_log_committed_index",
        "Index of the last log entry known to be committed.",
        status.log.committed.0,
    );
    out.gauge("synod_applied_index", "Index of the last log entry applied to the state.", status.applied.0);
    out.counter("synod_log_syncs_total", "Syncs of the log.", status.syncs);
    out.counter("synod_log_written_bytes_total", "Bytes written to the log.", status.bytes_written);
    out.counter(
        "synod_inputs_ignored_total",
        "Inputs ignored because they were malformed, stale or from a stranger.",
        status.log.ignored,
    );
    out.counter(
        "synod_heuristic_damage_total",
        "Transaction branches whose outcome contradicts the coordinator's decision.",
        crate::host::services(member).transactions.heuristic_damage,
    );
}

fn write_clients(member: &Runtime, out: &mut Metrics) {
    let calls = member.service();
    let clients = &calls.clients;
    let config = &member.config;
    out.counter(
        "synod_commands_total",
        "Answered write requests.",
        crate::host::services(member).etcd.stats.commands,
    );
    out.counter(
        "synod_reads_total",
        "Answered read requests.",
        crate::host::services(member).etcd.stats.reads,
    );
    out.counter(
        "synod_requests_refused_total",
        "Invalid requests that were refused.",
        crate::host::services(member).etcd.stats.refused,
    );
    out.counter(
        "synod_requests_timed_out_total",
        "Requests that timed out.",
        crate::host::services(member).etcd.stats.timed_out,
    );
    out.counter(
        "synod_requests_failed_total",
        "Requests that could not be served.",
        crate::host::services(member).etcd.stats.failed,
    );
    let refusals = "synod_limit_refusals_total";
    out.describe(refusals, MetricType::Counter, "Requests that a limit has refused.");
    for (option, count) in clients.calls.limits.counts() {
        out.sample(refusals, &[("limit", option)], count);
    }
    out.gauge("synod_requests_waiting", "Requests in progress.", calls.waiting());
    out.gauge("synod_client_connections", "Open client connections.", clients.connections());
    out.counter(
        "synod_client_connections_closed_total",
        "Client connections that were closed for newer ones.",
        clients.memory.closed.get(),
    );
    out.gauge(
        "synod_client_connections_limit",
        "Maximum number of client connections.",
        clients.connections_max,
    );
    out.gauge(
        "synod_requests_waiting_limit",
        "Maximum number of requests in progress.",
        config.replica_requests_max(),
    );
    out.gauge(
        "synod_leases_limit",
        "Maximum number of leases, of which each client gets a share.",
        config.leases_max,
    );
    out.gauge(
        "synod_deletion_bytes_limit",
        "Maximum estimated memory of one deletion.",
        config.delete_buffer,
    );
    out.gauge(
        "synod_memory_budget_bytes",
        "Memory from which the sizes of caches and buffers are derived.",
        config.memory_bytes(),
    );
}

fn write_disk_space(member: &Runtime, out: &mut Metrics) {
    let disk = crate::host::kernel(member).space.disk;
    out.gauge(
        "synod_disk_free_bytes",
        "Free space on the file system of the data directory.",
        disk.measured.space.free,
    );
    out.gauge(
        "synod_disk_reserve_bytes",
        "Free space below which this member raises the alarm NOSPACE.",
        disk.measured.space.limit(member.config.disk_reserve),
    );
    out.flag("synod_disk_alarm", "1 if this member has too little free disk space.", disk.is_low);
}

fn write_state(member: &Runtime, disk_bytes: u64, out: &mut Metrics) {
    let state = member.state();
    let store = state.store();
    out.gauge("synod_keys", "Number of keys.", store.key_count());
    out.gauge("synod_leases", "Number of leases.", store.leases().len());
    // Ignore the error: a state that cannot be read also fails requests.
    let (entries, bytes) = state.keyspaces().journals_size().unwrap_or_default();
    out.gauge("synod_journal_entries", "Records of transactions and sagas in the state.", entries);
    out.gauge("synod_journal_bytes", "Size of the records of transactions and sagas.", bytes);
    out.gauge("synod_state_disk_bytes", "Size of the state on disk.", disk_bytes);
    out.gauge(
        "synod_state_dead_bytes",
        "Estimated size of the deleted and replaced data that is still on the disk.",
        state.files().dead_bytes(),
    );
    out.counter(
        "synod_state_skipped_tombstones_total",
        "Tombstones of deleted data that reads had to pass.",
        state.files().skipped_tombstones(),
    );
    out.flag(
        "synod_state_sweeping",
        "1 while this member removes compacted history, or the values of deleted keyspaces.",
        store.is_sweeping(),
    );
    let synod_engine::MergeStats { is_running, completed, time } = state.files().merges();
    let running = u64::from(is_running);
    out.gauge("synod_state_merges_running", "Merges of the state's tables that are running.", running);
    out.counter("synod_state_merges_total", "Merges of the state's tables since the start.", completed);
    out.counter(
        "synod_state_merge_seconds_total",
        "Time spent on merging the state's tables.",
        time.as_secs_f64(),
    );
    out.gauge(
        "synod_state_stalled_seconds",
        "Time for which storing the state has made no progress.",
        state.files().stalled().as_secs(),
    );
}

/// Adds everything that can use much memory, with its limit. docs/reference/configuration.md has the same
/// list.
fn write_memory(member: &Runtime, out: &mut Metrics) {
    let status = member.status();
    let config = &member.config;
    let state = member.state();
    let usage = |resources: &[Resource]| {
        let used = member
            .service()
            .clients
            .memory
            .with(|ledger| resources.iter().map(|it| ledger.total(*it)).sum::<u64>());
        (used as usize, resources.iter().map(|it| it.budget(config.memory_bytes()) as usize).sum())
    };
    let log = LogLimits::default();
    for (name, help, (used, limit)) in [
        (
            "synod_state_unstored_bytes",
            "Size of the newest changes of the state, which are only in memory and in the log.",
            state.files().memory_bytes(),
        ),
        (
            "synod_state_index_bytes",
            "Estimated memory of the state's indexes, outside the cache.",
            (state.files().index_bytes() as usize, config.state_index_quota as usize),
        ),
        (
            "synod_auth_bytes",
            "Estimated memory of users, roles and permissions.",
            (state.users().memory_bytes() as usize, config.auth_quota as usize),
        ),
        (
            "synod_log_memory_bytes",
            "Size of the log entries in memory.",
            (status.log_memory_bytes, log.tail_bytes_max + log.uncommitted_bytes_max),
        ),
        (
            "synod_request_buffer_bytes",
            "Size of the commands that wait to be applied.",
            (status.request_bytes, config.replica_buffer_bytes() as usize),
        ),
        (
            "synod_incoming_request_bytes",
            "Memory of the requests that are arriving or in progress.",
            usage(&[Resource::Backlog, Resource::Requests]),
        ),
        (
            "synod_unread_response_bytes",
            "Memory of unread responses and of long reads.",
            usage(&[Resource::Responses]),
        ),
        (
            "synod_stream_bytes",
            "Estimated memory of open streams and their watchers.",
            usage(&[Resource::Streams]),
        ),
        (
            "synod_recent_change_bytes",
            "Size of the latest changes, kept for watchers.",
            (crate::host::services(member).etcd.watchers().recent_bytes(), RECENT_BYTES_MAX),
        ),
    ] {
        out.gauge(name, help, used);
        out.gauge(&format!("{name}_limit"), &format!("Limit of {name}."), limit);
    }
}

fn write_backups(member: &Runtime, out: &mut Metrics) {
    if member.config.backup_dir.is_none() {
        return;
    }
    let backups = crate::host::services(member).maintenance.backups;
    let last = backups.last_success;
    out.gauge(
        "synod_backup_last_success_timestamp_seconds",
        "Time of the newest scheduled backup since 1970; 0 if there is none.",
        last.unwrap_or_default().as_secs(),
    );
    out.gauge(
        "synod_backup_interval_seconds",
        "Time between two scheduled backups.",
        member.config.backup_interval.as_secs(),
    );
    out.counter("synod_backup_failures_total", "Scheduled backups that have failed.", backups.failures);
}

fn write_peers(member: &Runtime, out: &mut Metrics) {
    use MetricType::{Counter, Gauge};

    let mut write = |name: &str, kind: MetricType, help: &str, value: fn(&Link) -> u64| {
        out.describe(name, kind, help);
        for (peer, link) in member.links().iter() {
            out.sample(name, &[("peer", &peer.to_string())], value(link));
        }
    };
    write("synod_peer_sent_bytes_total", Counter, "Bytes sent to a peer.", Link::bytes_sent);
    write("synod_peer_received_bytes_total", Counter, "Bytes received from a peer.", |link| {
        link.bytes_received
    });
    write("synod_peer_queued_bytes", Gauge, "Size of the messages that wait for a peer.", |link| {
        link.held_bytes() as u64
    });
}
