//! Metrics, and the dashboard and the alert rules in `deploy/`.

use crate::client::page;
use crate::common::*;
use crate::limits::figure;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::path::Path;
use synod_etcd::proto::etcdserverpb as pb;

fn file(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../deploy/helm/files").join(name);
    std::fs::read_to_string(path).expect("a file in deploy/")
}

#[test]
fn the_dashboard_and_the_alert_rules_use_metrics_that_exist() {
    let cluster = Cluster::with(1, |config| config.backup_dir = Some(config.data_dir.with_extension("b")));
    let metrics = until("there are metrics", || {
        page(&cluster.endpoint(0), "/metrics").filter(|(status, _)| *status == 200).map(|(_, text)| text)
    });
    let known: BTreeSet<&str> =
        metrics.lines().filter_map(|line| line.trim_start_matches("# TYPE ").split(' ').next()).collect();
    for name in ["grafana-dashboard.json", "prometheus-rules.yaml"] {
        let text = file(name);
        let words = text.split(|character: char| !(character.is_ascii_lowercase() || character == '_'));
        let used: BTreeSet<&str> = words.filter(|word| word.starts_with("synod_")).collect();
        assert!(used.len() >= 3, "{name}: {used:?}");
        let unknown: Vec<_> = used.difference(&known).collect();
        assert!(unknown.is_empty(), "{name} uses unknown metrics: {unknown:?}");
    }
}

#[test]
fn every_panel_of_the_dashboard_shows_something() {
    let dashboard: Value = serde_json::from_str(&file("grafana-dashboard.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    for panel in panels {
        let targets = panel["targets"].as_array().expect("targets");
        let has_expression = |target: &Value| target["expr"].as_str().is_some_and(|expr| !expr.is_empty());
        assert!(!targets.is_empty() && targets.iter().all(has_expression), "{}", panel["title"]);
    }
    let ids: BTreeSet<u64> = panels.iter().filter_map(|panel| panel["id"].as_u64()).collect();
    assert_eq!(ids.len(), panels.len(), "each panel needs an id of its own");
}

#[test]
fn memory_use_is_shown_with_its_limits() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", &"v".repeat(100_000));
    let (_, metrics) = page(&endpoint, "/metrics").expect("an answer");
    let figure = |name: &str| -> u64 {
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("{name} is missing: {metrics}")).parse().expect("a number")
    };
    for name in [
        "synod_state_unstored_bytes",
        "synod_log_memory_bytes",
        "synod_request_buffer_bytes",
        "synod_incoming_request_bytes",
        "synod_unread_response_bytes",
        "synod_recent_change_bytes",
    ] {
        let used = figure(name);
        let limit = figure(&format!("{name}_limit"));
        assert!(used <= limit && limit > 0, "{name}: {used} of {limit}");
    }
    assert!(figure("synod_state_unstored_bytes") >= 100_000, "{metrics}");
    assert!(figure("synod_log_memory_bytes") >= 100_000, "{metrics}");
}

#[test]
fn exactly_the_synced_writes_are_timed() {
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].segment_size = 128 << 10;
    cluster.up(0);
    let endpoint = cluster.endpoint(0);
    // Most of these begin a segment, and cause the removal of another.
    for _ in 0..20 {
        put_surely(&endpoint, "a", &"v".repeat(100_000));
    }
    until("all syncs but the first are timed", || {
        let timed = figure(&endpoint, "synod_disk_seconds_count");
        (timed + 1 == figure(&endpoint, "synod_log_syncs_total")).then_some(())
    });
}

#[test]
fn the_lag_of_the_event_loop_is_measured_without_writes() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let samples = || figure(&endpoint, "synod_event_loop_lag_seconds_count");
    let before = samples();
    until("there are more samples", || (samples() > before + 10).then_some(()));
}

#[test]
fn each_thread_shows_its_processor_time() {
    if !Path::new("/proc/thread-self/schedstat").exists() {
        return synod_testkit::skip("/proc/thread-self/schedstat is missing. Use a kernel that has it");
    }
    let cluster = Cluster::start(1);
    for thread in ["event-loop", "log", "state", "merge"] {
        until(thread, || {
            let (_, metrics) = page(&cluster.endpoint(0), "/metrics")?;
            let seconds = |name: &str| {
                let name = format!("synod_thread_{name}_seconds_total{{thread=\"{thread}\"}} ");
                metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok())
            };
            seconds("cpu_wait").and(seconds("cpu")).filter(|running| *running > 0.0)
        });
    }
}

#[test]
fn a_metric_shows_when_compacted_history_is_removed() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    let shows = |value: u8| {
        let (_, metrics) = page(&endpoint, "/metrics")?;
        metrics.lines().any(|line| line == format!("synod_state_sweeping {value}")).then_some(())
    };
    let put = |key: u8| {
        let put = pb::PutRequest { key: vec![b'k', key].into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    let puts = pb::TxnRequest { success: (0..128).map(put).collect(), ..Default::default() };
    until("nothing is removed", || shows(0));
    // On a busy machine, a sweep can end before the test reads the metric.
    until("old versions are removed", || {
        let mut revision = 0;
        for _ in 0..40 {
            let written: pb::TxnResponse = call(&endpoint, "/etcdserverpb.KV/Txn", &puts, TIMEOUT).ok()?;
            revision = written.header?.revision;
        }
        let compaction = pb::CompactionRequest { revision, physical: false };
        let _: pb::CompactionResponse =
            call(&endpoint, "/etcdserverpb.KV/Compact", &compaction, TIMEOUT).ok()?;
        shows(1)
    });
    until("the removal ends", || shows(0));
}

#[test]
fn metrics_with_names_of_etcd_count_puts_deletions_and_calls() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    put_surely(&endpoint, "b", "1");
    let delete = pb::DeleteRangeRequest { key: "a".into(), ..Default::default() };
    let _: pb::DeleteRangeResponse =
        call(&endpoint, "/etcdserverpb.KV/DeleteRange", &delete, TIMEOUT).expect("deleted");
    for expected in [
        "etcd_mvcc_put_total 2",
        "etcd_mvcc_delete_total 1",
        "etcd_debugging_mvcc_keys_total 1",
        "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"DeleteRange\",\
         grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 1",
    ] {
        // A call is counted when its answer has been sent.
        until(expected, || {
            let (_, metrics) = page(&endpoint, "/metrics")?;
            metrics.lines().any(|line| line == expected).then_some(())
        });
    }
}

/// Returns the sum of a metric's samples, if it has any.
fn total(endpoint: &str, name: &str) -> Option<f64> {
    let (_, metrics) = page(endpoint, "/metrics")?;
    let samples = metrics.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
    samples.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).reduce(|sum: f64, value| sum + value)
}

#[test]
fn the_metrics_of_the_dashboard_and_the_alerts_of_etcd_are_measured() {
    let mut cluster = Cluster::with(2, |config| config.segment_size = 64 << 10);
    let endpoint = cluster.endpoint(0);
    let grows = |name: &str| total(&endpoint, name).filter(|total| *total > 0.0);
    let names = "\
        etcd_disk_backend_commit_duration_seconds_bucket etcd_disk_wal_fsync_duration_seconds_bucket \
        etcd_mvcc_db_total_size_in_bytes etcd_mvcc_db_total_size_in_use_in_bytes etcd_server_has_leader \
        etcd_network_client_grpc_received_bytes_total etcd_network_client_grpc_sent_bytes_total \
        etcd_network_peer_received_bytes_total etcd_network_peer_sent_bytes_total process_open_fds \
        etcd_network_peer_round_trip_time_seconds_bucket etcd_server_leader_changes_seen_total \
        etcd_server_proposals_applied_total etcd_server_proposals_committed_total process_cpu_seconds_total \
        etcd_server_quota_backend_bytes grpc_server_handled_total grpc_server_handling_seconds_bucket \
        grpc_server_started_total";
    for name in names.split(' ') {
        until(name, || {
            put_surely(&endpoint, "a", &"v".repeat(50_000));
            grows(name)
        });
    }
    let size = figure(&endpoint, "etcd_mvcc_db_total_size_in_bytes");
    assert!(size < figure(&endpoint, "etcd_server_quota_backend_bytes") / 100 * 95, "the alert is silent");
    let failures = || total(&endpoint, "etcd_network_peer_sent_failures_total");
    let before = failures();
    cluster.down(1);
    until("a member is down", || (failures() > before).then_some(()));
    until("a proposal fails", || {
        put(&endpoint, "a", "1").err().and(grows("etcd_server_proposals_failed_total"))
    });
}

#[test]
fn the_port_for_metrics_serves_the_probes_of_etcd_and_no_data() {
    let mut cluster = Cluster::stopped(2);
    let port = synod_server::local_addresses(1).expect("a free port")[0].to_string();
    cluster.configs[0].listen_metrics_urls = vec![format!("http://{port}").parse().expect("a URL")];
    let answers = |status: u16, paths: &[&str]| {
        for path in paths {
            until(path, || page(&port, path).filter(|(found, _)| *found == status));
        }
    };
    cluster.up(0);
    answers(200, &["/livez"]);
    answers(503, &["/readyz"]);
    cluster.up(1);
    answers(
        200,
        &["/readyz/linearizable_read", "/readyz/non_learner", "/livez/serializable_read", "/metrics"],
    );
    answers(404, &["/readyz/other", "/status", "/v1/keyspaces", "/v3/kv/range", "/metrics/../status"]);
    assert!(put(&port, "a", "1").is_err());

    let alarm = r#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":1}"#;
    until("an alarm", || {
        crate::client::exchange(&cluster.endpoint(0), "POST", "/v3/maintenance/alarm", &[], alarm)
            .filter(|answer| answer.status == 200)
    });
    answers(503, &["/health", "/health?exclude=CORRUPT"]);
    answers(200, &["/health?exclude=CORRUPT&exclude=NOSPACE"]);
    cluster.down(1);
    answers(503, &["/readyz", "/readyz/linearizable_read", "/health?exclude=NOSPACE"]);
    answers(200, &["/readyz?exclude=linearizable_read", "/health?exclude=NOSPACE&serializable=true"]);
}

#[test]
fn a_request_to_the_port_for_metrics_holds_no_buffer_for_its_body() {
    let mut cluster = Cluster::stopped(1);
    let port = synod_server::local_addresses(1).expect("a free port")[0].to_string();
    cluster.configs[0].listen_metrics_urls = vec![format!("http://{port}").parse().expect("a URL")];
    cluster.up(0);
    until("it is ready", || page(&port, "/readyz").filter(|(status, _)| *status == 200));
    let mut stream = std::net::TcpStream::connect(&port).expect("connected");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let head = "GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Length: 999\r\n\r\n";
    stream.write_all(head.as_bytes()).expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response before the body");
    // This is the fixed charge for one call.
    assert!(response.contains("\nsynod_incoming_request_bytes 2048\n"), "{response}");
}
