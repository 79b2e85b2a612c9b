//! Metrics of ZooKeeper's tree and clients.

use crate::host::Runtime;
use synod_runtime::metrics::Metrics;

pub(super) fn write(member: &Runtime, out: &mut Metrics) {
    let state = member.state();
    let calls = member.service();
    let tree = &state.models().zookeeper;
    let service = calls.member().services().zookeeper.service();
    let (watches, queued) = service
        .connections()
        .fold((0, 0), |(watches, queued), one| (watches + one.watches, queued + one.queued));
    let stats = service.stats();
    let ephemerals = tree.sessions().map(|session| session.ephemerals).sum::<u64>();
    out.gauge("synod_zookeeper_zxid", "Zxid of the last applied change.", tree.zxid().0);
    out.gauge("synod_zookeeper_nodes", "Nodes in the tree.", tree.node_count());
    out.gauge("synod_zookeeper_ephemerals", "Ephemeral nodes in the tree.", ephemerals);
    out.gauge("synod_zookeeper_sessions", "Sessions in the cluster.", tree.sessions().len());
    out.gauge("synod_zookeeper_connections", "Connections at this member.", service.connections().len());
    out.gauge("synod_zookeeper_watches", "Watches at this member.", watches);
    out.gauge("synod_zookeeper_queued_requests", "Requests without a reply.", queued);
    out.counter("synod_zookeeper_requests_total", "Answered requests, including pings.", stats.replies);
    out.counter("synod_zookeeper_writes_total", "Answered writes.", stats.writes);
    out.counter("synod_zookeeper_events_total", "Sent events.", stats.events);
    out.counter(
        "synod_zookeeper_request_seconds_total",
        "Sum of the times from a request to its reply.",
        stats.latency_total.as_secs_f64(),
    );
    out.counter(
        "synod_zookeeper_dropped_connections_total",
        "Connections closed because of a fault. The log has the reasons.",
        stats.dropped,
    );
}
