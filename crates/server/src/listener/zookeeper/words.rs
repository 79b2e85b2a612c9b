//! The four-letter commands. Programs parse the answers, so their labels are ZooKeeper's.

use super::users::Proofs;
use crate::host::Member;
use crate::host::groups::{is_outside_first, referral};
use std::time::Duration;
use synod_protocols::log::Role;
use synod_replica::Readiness;
use synod_zookeeper::protocol::Zxid;
use synod_zookeeper::service::{Access, ConnectionInfo, Stats};

/// The release whose behaviour clients may expect. Parsers of `srvr` need a date too.
const VERSION: &str = concat!("3.9.0-synod-", env!("CARGO_PKG_VERSION"), ", built on 01/01/1970 00:00 UTC");
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

pub(super) async fn answer(member: &Member, word: &str, proofs: &mut Proofs) -> String {
    let is_admitted = member.config.zookeeper.allow_anonymous
        || member.state().users().checked().is_none()
        || proofs.verify(None).await > Some(Access::Denied);
    let is_serving = member.log_status().leader.is_some()
        && !is_outside_first(member)
        && matches!(member.readiness(), Readiness::Ready)
        && !member.state().models().zookeeper.is_importing();
    match word {
        "ruok" => "imok".to_owned(),
        "isro" => if is_serving { "rw" } else { "null" }.to_owned(),
        "envi" => format!("Environment:\nzookeeper.version={VERSION}\nos.name={}\n", std::env::consts::OS),
        "srvr" | "stat" | "mntr" | "wchs" | "cons" | "conf" if is_outside_first(member) => {
            format!("{NOT_SERVING}{}\n", referral(member).message)
        }
        "srvr" | "stat" | "mntr" | "wchs" | "cons" | "conf" if !is_serving => NOT_SERVING.to_owned(),
        "stat" | "cons" | "conf" if !is_admitted => {
            format!("{word} needs the certificate of a user, because authentication is enabled. Use srvr.\n")
        }
        "srvr" => format!("Zookeeper version: {VERSION}\n{}", Summary::of(member).server()),
        "stat" => {
            let summary = Summary::of(member);
            format!(
                "Zookeeper version: {VERSION}\nClients:\n{}\n{}",
                summary.clients(false),
                summary.server()
            )
        }
        "cons" => Summary::of(member).clients(true) + "\n",
        "mntr" => Summary::of(member).monitoring(),
        "wchs" => Summary::of(member).watches(),
        "conf" => configuration(member),
        _ => {
            format!("{word} is not supported. Use ruok, isro, srvr, stat, mntr, envi, conf, cons or wchs.\n")
        }
    }
}

fn configuration(member: &Member) -> String {
    let options = &member.config.zookeeper;
    let port = |address: &Option<String>| {
        address.as_deref().and_then(|address| address.rsplit(':').next()).unwrap_or("-1").to_owned()
    };
    let lines = [
        ("clientPort", port(&options.listen)),
        ("secureClientPort", port(&options.listen_tls)),
        ("dataDir", member.config.data_dir.display().to_string()),
        ("maxClientCnxns", member.service().clients.connections_max.div_ceil(2).to_string()),
        ("minSessionTimeout", options.session_timeout_min.as_millis().to_string()),
        ("maxSessionTimeout", options.session_timeout_max.as_millis().to_string()),
        ("serverId", member.id.0.to_string()),
    ];
    lines.map(|(name, value)| format!("{name}={value}\n")).concat()
}

struct Summary {
    stats: Stats,
    connections: Vec<ConnectionInfo>,
    watched_paths: usize,
    mode: &'static str,
    zxid: Zxid,
    nodes: u64,
    sessions: usize,
    ephemerals: u64,
}

impl Summary {
    fn of(member: &Member) -> Summary {
        let state = member.state();
        let calls = member.service();
        let tree = &state.models().zookeeper;
        let service = calls.zookeeper.service.borrow();
        Summary {
            stats: service.stats(),
            connections: service.connections().collect(),
            watched_paths: service.watched_paths(),
            mode: match member.log_status().role {
                Role::Leader if member.members().len() == 1 => "standalone",
                Role::Leader => "leader",
                Role::Learner => "observer",
                _ => "follower",
            },
            zxid: tree.zxid(),
            nodes: tree.node_count(),
            sessions: tree.sessions().len(),
            ephemerals: tree.sessions().map(|session| session.ephemerals).sum(),
        }
    }

    fn server(&self) -> String {
        let lines = [
            ("Latency min/avg/max", self.latencies_ms().join("/")),
            ("Received", self.stats.received.to_string()),
            ("Sent", (self.stats.replies + self.stats.events).to_string()),
            ("Connections", self.connections.len().to_string()),
            ("Outstanding", self.sum(|connection| connection.queued)),
            ("Zxid", self.zxid.to_string()),
            ("Mode", self.mode.to_owned()),
            ("Node count", self.nodes.to_string()),
        ];
        lines.map(|(name, value)| format!("{name}: {value}\n")).concat()
    }

    fn monitoring(&self) -> String {
        let [min, mean, max] = self.latencies_ms();
        let lines = [
            ("version", VERSION.to_owned()),
            ("server_state", self.mode.to_owned()),
            ("min_latency", min),
            ("avg_latency", mean),
            ("max_latency", max),
            ("packets_received", self.stats.received.to_string()),
            ("packets_sent", (self.stats.replies + self.stats.events).to_string()),
            ("num_alive_connections", self.connections.len().to_string()),
            ("outstanding_requests", self.sum(|connection| connection.queued)),
            ("znode_count", self.nodes.to_string()),
            ("watch_count", self.sum(|connection| connection.watches)),
            ("ephemerals_count", self.ephemerals.to_string()),
            ("global_sessions", self.sessions.to_string()),
        ];
        lines.map(|(name, value)| format!("zk_{name}\t{value}\n")).concat()
    }

    fn watches(&self) -> String {
        let watching = self.sum(|one| one.watches.min(1));
        let total = self.sum(|one| one.watches);
        format!("{watching} connections watching {} paths\nTotal watches:{total}\n", self.watched_paths)
    }

    fn clients(&self, has_sessions: bool) -> String {
        let line =
            |ConnectionInfo { address, session, timeout, queued, received, sent, .. }: &ConnectionInfo| {
                let session = session
                    .filter(|_| has_sessions)
                    .map(|id| format!(",sid={id},to={}", timeout.as_millis()));
                let session = session.unwrap_or_default();
                format!(" /{address}[1](queued={queued},recved={received},sent={sent}{session})\n")
            };
        self.connections.iter().map(line).collect()
    }

    /// Returns the minimum, the mean and the maximum.
    fn latencies_ms(&self) -> [String; 3] {
        let Stats { latency_min, latency_total, latency_max, replies, .. } = self.stats;
        let whole = |latency: Duration| latency.as_millis().to_string();
        let mean = latency_total.as_secs_f64() * 1e3 / replies.max(1) as f64;
        [whole(latency_min), format!("{mean:.4}"), whole(latency_max)]
    }

    fn sum(&self, figure: fn(&ConnectionInfo) -> usize) -> String {
        self.connections.iter().map(figure).sum::<usize>().to_string()
    }
}
