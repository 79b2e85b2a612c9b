//! Readiness, findings, the busiest clients and slow requests, on real members.

use crate::client::page;
use crate::common::processes::Processes;
use crate::common::*;
use crate::consul;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::process::Command;
use synod_api::activity::{Api, Top};
use synod_api::diagnosis::{Condition, Diagnosis};
use synod_api::monitoring::History;
use synod_etcd::proto::etcdserverpb as pb;
use synod_launcher::{Process, Signal};
use synod_service::member::health::FINDINGS;

fn fetch<T: DeserializeOwned>(endpoint: &str, path: &str) -> T {
    until(path, || serde_json::from_str(&page(endpoint, path)?.1).ok())
}

fn finds(endpoint: &str, code: &str, member: Option<&str>) -> bool {
    let diagnosis: Diagnosis = fetch(endpoint, "/diagnosis");
    diagnosis.findings.iter().any(|it| it.code == code && it.member.as_deref() == member)
}

#[test]
fn every_finding_is_documented_with_its_severity() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/how-to/monitoring.md");
    let text = std::fs::read_to_string(path).expect("the document");
    for kind in FINDINGS {
        assert!(text.contains(&format!("| `{}` | {} |", kind.code, kind.severity)), "{}", kind.code);
    }
}

#[test]
fn the_diagnosis_the_metrics_and_the_log_report_a_lost_quorum() {
    let mut cluster = Cluster::start(3);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "k", "v");
    cluster.down(1);
    cluster.down(2);

    let is_found =
        || finds(&endpoint, "no-quorum", None) && finds(&endpoint, "member-unreachable", Some("n3"));
    until("both findings", || is_found().then_some(()));
    assert_eq!(fetch::<Diagnosis>(&endpoint, "/diagnosis").condition, Condition::Critical);
    let (_, metrics) = page(&endpoint, "/metrics").expect("an answer");
    assert!(metrics.contains(r#"synod_finding{code="no-quorum",severity="critical",group="1",member=""} 1"#));
    assert!(cluster.has_logged("no-quorum"));
    assert_eq!(fetch::<Top>(&endpoint, "/top").missing, ["n2", "n3"]);

    cluster.up(1);
    until("it is resolved", || (!finds(&endpoint, "no-quorum", None)).then_some(()));
}

#[test]
fn a_member_whose_disk_hangs_is_not_ready_but_serves_stale_reads() {
    synod_testkit::require("strace");
    let cluster = Processes::start("raft", 3);
    let hung = cluster.endpoint(0);
    let other = cluster.endpoint(1);
    put_surely(&hung, "k", "v");

    let pid = cluster.children[0].as_ref().expect("it runs").id();
    let options =
        format!("-fqq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_enter=600s -p {pid}");
    let mut tracer = Process::start(Command::new("strace").args(options.split(' ')), None).expect("strace");
    let is_traced = until("another member reports the disk", || {
        put_surely(&other, "other", "v");
        let has_ended = tracer.try_wait().expect("a child").is_some();
        (has_ended || finds(&other, "disk-stalled", Some("n1"))).then_some(!has_ended)
    });
    if !is_traced {
        return synod_testkit::skip("strace may not attach to a process");
    }

    let status = |path| until(path, || page(&hung, path)).0;
    assert_eq!(["/readyz", "/health"].map(status), [503; 2]);
    assert_eq!(["/livez", "/status", "/health?serializable=true"].map(status), [200; 3]);
    let stale = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    assert_eq!(range(&hung, &stale).expect("an answer").count, 1);

    tracer.signal(Signal::KILL).expect("it runs");
    until("it is ready again", || (status("/readyz") == 200).then_some(()));
}

#[test]
fn top_and_the_history_count_other_apis_and_members() {
    let cluster = Cluster::with(2, consul::open_ports);
    until("both prefixes are listed", || {
        put_surely(&cluster.endpoint(0), "jobs/1", "v");
        consul::surely(&cluster.configs[1], "PUT", "kv/flags/a", &json!(1));
        let top: Top = fetch(&cluster.endpoint(0), "/top");
        let has = |api, prefix| {
            top.prefixes.iter().any(|it| it.api == api && it.prefix == prefix && it.rates.writes > 0.0)
        };
        let client = top.clients.iter().find(|it| it.client.api == Api::Consul)?;
        assert_eq!(client.members, ["n2"]);
        (has(Api::Etcd, "jobs/") && has(Api::Consul, "flags/")).then_some(())
    });

    consul::surely(&cluster.configs[1], "GET", "kv/flags/a", &Value::Null);
    until("a sample has the read", || {
        let history: History = fetch(&cluster.endpoint(1), "/history");
        history.samples.into_iter().find(|it| it.reads > 0.0)
    });
}

#[test]
fn a_slow_request_is_logged_with_its_cause_but_without_its_value() {
    let cluster = Cluster::with(2, |config| config.fault_injection = true);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "k", "v");
    assert_eq!(post_fault(&endpoint, r#"{"delay":{"n2":"300ms"}}"#).0, 200);
    until("a request has waited for the quorum", || {
        put_surely(&endpoint, "jobs/\n", "confidential");
        let top: Top = fetch(&endpoint, "/top");
        top.slow.into_iter().find(|it| it.key == r"jobs/\n" && it.quorum_ms > it.total_ms / 2)
    });
    assert!(cluster.has_logged(r#"operation="Put" key="jobs/\n""#) && !cluster.has_logged("confidential"));
}
