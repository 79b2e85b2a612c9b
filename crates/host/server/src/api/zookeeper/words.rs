//! The four-letter commands. Programs parse the answers, so their labels are ZooKeeper's.

use crate::handle::Handle;
use crate::net::Caller;
use std::time::Duration;
use synod_etcd::Refusal;
use synod_runtime::os::descriptors;
use synod_service::member::zookeeper::{Request, Response, Summary};
use synod_service::member::{self, Rejection};
use synod_zookeeper::service::{ConnectionInfo, Stats};

/// The release whose behaviour clients may expect. Parsers of `srvr` need a date too.
const VERSION: &str = concat!("3.9.0-synod-", env!("CARGO_PKG_VERSION"), ", built on 01/01/1970 00:00 UTC");
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

pub(super) async fn answer(handle: &Handle, caller: &Caller, word: &str) -> String {
    let request = Request::Summary { is_detailed: matches!(word, "stat" | "cons" | "conf") };
    let mut not_serving = NOT_SERVING.to_owned();
    let summary = match handle.call(caller.with(None), member::Request::ZooKeeper(request)).await {
        Ok(member::Response::ZooKeeper(Response::Summary(summary))) => summary,
        Err(Rejection::Access(_)) => {
            return format!(
                "{word} needs the certificate of a user, because authentication is enabled. Use srvr.\n"
            );
        }
        Err(Rejection::Group(referral)) => {
            not_serving += &format!("{}\n", Refusal::from(referral));
            None
        }
        _ => None,
    };

    match (word, summary.as_deref()) {
        ("ruok", _) => "imok".to_owned(),
        ("isro", Some(_)) => "rw".to_owned(),
        ("isro", None) => "null".to_owned(),
        ("envi", _) => {
            format!("Environment:\nzookeeper.version={VERSION}\nos.name={}\n", std::env::consts::OS)
        }
        ("srvr" | "stat" | "mntr" | "wchs" | "cons" | "conf", None) => not_serving,
        ("srvr", Some(summary)) => format!("Zookeeper version: {VERSION}\n{}", server(summary)),
        ("stat", Some(summary)) => format!(
            "Zookeeper version: {VERSION}\nClients:\n{}\n{}",
            clients(summary, false),
            server(summary)
        ),
        ("cons", Some(summary)) => clients(summary, true) + "\n",
        ("mntr", Some(summary)) => monitoring(summary),
        ("wchs", Some(Summary { watching, watched_paths, watches, .. })) => {
            format!("{watching} connections watching {watched_paths} paths\nTotal watches:{watches}\n")
        }
        ("conf", Some(_)) => configuration(handle),
        _ => {
            format!("{word} is not supported. Use ruok, isro, srvr, stat, mntr, envi, conf, cons or wchs.\n")
        }
    }
}

fn configuration(handle: &Handle) -> String {
    let options = &handle.config().zookeeper;
    let port = |address: &Option<String>| {
        address.as_deref().and_then(|address| address.rsplit(':').next()).unwrap_or("-1").to_owned()
    };
    let lines = [
        ("clientPort", port(&handle.config().listen_zookeeper)),
        ("secureClientPort", port(&handle.config().listen_zookeeper_tls)),
        ("dataDir", handle.config().data_dir.display().to_string()),
        ("maxClientCnxns", handle.clients().connections_max.to_string()),
        ("minSessionTimeout", options.session_timeout_min.as_millis().to_string()),
        ("maxSessionTimeout", options.session_timeout_max.as_millis().to_string()),
        ("serverId", handle.config().id().0.to_string()),
    ];
    lines.map(|(name, value)| format!("{name}={value}\n")).concat()
}

fn server(summary: &Summary) -> String {
    let lines = [
        ("Latency min/avg/max", latencies_ms(summary).join("/")),
        ("Received", summary.stats.received.to_string()),
        ("Sent", (summary.stats.replies + summary.stats.events).to_string()),
        ("Connections", summary.connections.to_string()),
        ("Outstanding", summary.queued.to_string()),
        ("Zxid", summary.zxid.to_string()),
        ("Mode", summary.mode.to_owned()),
        ("Node count", summary.nodes.to_string()),
    ];
    lines.map(|(name, value)| format!("{name}: {value}\n")).concat()
}

fn monitoring(summary: &Summary) -> String {
    let [min, mean, max] = latencies_ms(summary);
    let mut lines = vec![
        ("version", VERSION.to_owned()),
        ("server_state", summary.mode.to_owned()),
        ("min_latency", min),
        ("avg_latency", mean),
        ("max_latency", max),
        ("packets_received", summary.stats.received.to_string()),
        ("packets_sent", (summary.stats.replies + summary.stats.events).to_string()),
        ("num_alive_connections", summary.connections.to_string()),
        ("outstanding_requests", summary.queued.to_string()),
        ("znode_count", summary.nodes.to_string()),
        ("watch_count", summary.watches.to_string()),
        ("ephemerals_count", summary.ephemerals.to_string()),
        ("global_sessions", summary.sessions.to_string()),
        ("approximate_data_size", summary.data_bytes.to_string()),
        ("uptime", summary.uptime.as_millis().to_string()),
    ];
    if let Some((open, limit)) = descriptors() {
        lines.push(("open_file_descriptor_count", open.to_string()));
        lines.push(("max_file_descriptor_count", limit.to_string()));
    }
    lines.extend(ensemble(summary));
    lines.iter().map(|(name, value)| format!("zk_{name}\t{value}\n")).collect()
}

/// Returns the fields of `mntr` that depend on the member's role.
fn ensemble(summary: &Summary) -> Vec<(&'static str, String)> {
    let state = match summary.mode {
        "leader" => "leading",
        "follower" => "following",
        "observer" => "observing",
        _ => return Vec::new(),
    };
    let mut lines =
        vec![("peer_state", format!("{state} - broadcast")), ("quorum_size", summary.voters.to_string())];
    if summary.mode == "leader" {
        lines.extend([
            ("learners", (summary.followers + summary.observers).to_string()),
            ("synced_followers", summary.followers.to_string()),
            ("synced_observers", summary.observers.to_string()),
            ("pending_syncs", summary.syncs.to_string()),
        ]);
    }
    lines
}

fn clients(summary: &Summary, has_sessions: bool) -> String {
    let line = |ConnectionInfo { address, session, timeout, queued, received, sent, .. }: &ConnectionInfo| {
        let session =
            session.filter(|_| has_sessions).map(|id| format!(",sid={id},to={}", timeout.as_millis()));
        let session = session.unwrap_or_default();
        format!(" /{address}[1](queued={queued},recved={received},sent={sent}{session})\n")
    };
    summary.clients.iter().map(line).collect()
}

/// Returns the minimum, the mean and the maximum.
fn latencies_ms(summary: &Summary) -> [String; 3] {
    let Stats { latency_min, latency_total, latency_max, replies, .. } = summary.stats;
    let whole = |latency: Duration| latency.as_millis().to_string();
    let mean = latency_total.as_secs_f64() * 1e3 / replies.max(1) as f64;
    [whole(latency_min), format!("{mean:.4}"), whole(latency_max)]
}
