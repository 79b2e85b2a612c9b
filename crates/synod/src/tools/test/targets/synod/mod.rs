//! Synod. A member that has lost data must be refused, and every member must keep every acknowledged write.

mod log_cut;
mod writes;

use super::{Fault, Target, etcd, isolated, program};
use crate::common::http::HttpClient;
use crate::tools::supervisor::group_secret;
use crate::tools::test::Test;
use crate::tools::test::cluster::{Cluster, Node, Problem, SETTLE_TIMEOUT};
use crate::tools::test::load::Effect;
use crate::tools::test::wait::{Boxed, eventually, retry_for};
use crate::tools::test::workload::zookeeper::{self, Barrier};
use crate::tools::test::workload::{self, Endpoint, Workload};
use log_cut::{Cut, cut_log};
use serde_json::Value;
use std::cell::RefCell;
use std::io;
use std::mem::replace;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use synod_check::judge::Consistency;
use synod_protocols::rng::Rng;
use writes::Writers;

/// With small segments, a member often stores its state and truncates its log, and a new member needs a
/// snapshot.
const SEGMENT_SIZE: &str = "128KiB";
/// File beside the data directories with the secret that peers need if they are not on loopback.
const PEER_SECRET: &str = "peer.secret";
/// Exit code of a member whose data directory is refused.
const REFUSED: i32 = 4;
/// APIs with a port of their own: the beginning of their workloads' names, and the variable of the port.
const APIS: &[(&str, &str)] = &[("zookeeper-", "SYNOD_LISTEN_ZOOKEEPER"), ("consul-", "SYNOD_LISTEN_CONSUL")];

/// # Errors
/// The binary is not installed.
pub fn target(options: &Test) -> Result<Rc<dyn Target>, String> {
    let own = std::env::current_exe().unwrap_or_else(|_| "synod".into());
    let protocol = options.protocol.clone().unwrap_or_else(|| "raft".into());
    let workload = options.workload.as_deref().unwrap_or_default();
    let api_variable =
        APIS.iter().find(|(name, _)| workload.starts_with(name)).map(|(_, variable)| *variable);
    let program = program(options, &own, Vec::new())?;
    Ok(Rc::new(Synod { program, protocol, api_variable, writers: RefCell::default() }))
}

struct Synod {
    program: PathBuf,
    protocol: String,
    /// Variable that opens the port of the workload's API, if that is in [`APIS`].
    api_variable: Option<&'static str>,
    writers: RefCell<Option<Writers>>,
}

impl Target for Synod {
    fn workloads(&self) -> Vec<Workload> {
        workload::etcd::workloads()
            .into_iter()
            .chain(workload::keyspaces::workloads())
            .chain(zookeeper::workloads(Barrier::Sync))
            .chain(workload::consul::workloads())
            .collect()
    }

    fn faults(&self, workload: &Workload, nodes: usize) -> Vec<Fault> {
        use Fault::*;
        // A weak keyspace acknowledges a write that is on one disk.
        let is_weak = matches!(workload.model, Consistency::CausalConvergence | Consistency::Eventual);
        let losses: &[Fault] = if nodes < 3 || is_weak {
            &[]
        } else {
            &[BitFlip, Truncate, Member, LostDisk, OlderCopy, LogCut, TwoProcesses]
        };
        let compactions: &[Fault] = if self.api_variable.is_some() { &[] } else { &[Compact] };
        [&Fault::COMMON[..], &[Clock], compactions, losses].concat()
    }

    fn version(&self) -> Option<Command> {
        Some(self.synod(&["--version"]))
    }

    fn init(&self, nodes: &[Node], node: usize) -> io::Result<Option<Command>> {
        group_secret::read_or_create(&nodes[node].data.with_file_name(PEER_SECRET)).map(|_| None)
    }

    fn command(&self, nodes: &[Node], node: usize) -> Command {
        let Node { name, client, peer, peers, data, .. } = &nodes[node];
        let member =
            |(node, address): (&Node, _)| format!("--member={}={address},{}", node.name, node.client);
        let mut command = self.synod(&["serve", "--until-stdin-closes", "--protocol", &self.protocol]);
        command.args(["--name", name, "--data-dir"]).arg(data).args(nodes.iter().zip(peers).map(member));
        // These are variables, so that options can override them.
        command.env("SYNOD_SEGMENT_SIZE", SEGMENT_SIZE);
        command.env("SYNOD_LISTEN_PEERS", peer.to_string()).env("SYNOD_LISTEN_CLIENTS", client.to_string());
        command.env("SYNOD_PEER_SECRET_FILE", data.with_file_name(PEER_SECRET));
        // The clients are in another network namespace.
        command.env("SYNOD_ALLOW_UNAUTHENTICATED", "true");
        command.envs(self.api_variable.map(|variable| (variable, nodes[node].extra.to_string())));
        command
    }

    fn workload_address(&self, node: &Node) -> SocketAddr {
        if self.api_variable.is_some() { node.extra } else { node.client }
    }

    fn is_ready<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, bool> {
        Box::pin(async move {
            let mut client = HttpClient::new(&nodes[node].client.to_string());
            let answer = client.ask(&http::Method::GET, "/readyz", &[], String::new()).await;
            answer.is_ok_and(|answer| answer.status.is_success())
        })
    }

    fn is_leader<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, Option<bool>> {
        Box::pin(etcd::is_leader(nodes[node].client))
    }

    fn compact<'a>(&'a self, endpoint: &'a str) -> Boxed<'a, bool> {
        Box::pin(etcd::compact(endpoint))
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        fault: Fault,
        node: usize,
        mut rng: Rng,
    ) -> Boxed<'a, Result<Effect, Problem>> {
        Box::pin(async move {
            // A new data directory would hide an earlier loss.
            let acknowledged = self.writers.borrow().as_ref().map(Writers::acknowledged);
            writes::check(&cluster.nodes[node], &acknowledged.unwrap_or_default()).await?;
            match fault {
                Fault::Member => return self.replace(cluster, node).await.map(|()| Effect::Applied),
                Fault::TwoProcesses => return start_twin(cluster, node).await.map(|()| Effect::Refused),
                Fault::LogCut => {
                    cluster.kill(node);
                    let cut = Cut::ALL[rng.below(Cut::ALL.len() as u64) as usize];
                    cut_log(&cluster.nodes[node].data.join("log"), cut, &mut rng)?;
                }
                _ => cluster.lose_data(node, fault).await?,
            }
            cluster.start(node).await?;
            match cluster.ready_or_ended(node).await? {
                // If the lost records were never acknowledged, the member may start.
                None if fault == Fault::LogCut => Ok(Effect::Applied),
                None => Err(Problem::Violation("the member took part although it had lost data".into())),
                Some(status) if status.code() == Some(REFUSED) => {
                    self.replace(cluster, node).await.map(|()| Effect::Refused)
                }
                Some(status) => Err(cluster.crashed(node, status)),
            }
        })
    }

    fn announces_refusal(&self) -> bool {
        true
    }

    fn replace_damaged<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        node: usize,
        status: Option<ExitStatus>,
    ) -> Boxed<'a, Result<bool, Problem>> {
        Box::pin(async move {
            match status {
                Some(status) if status.code() != Some(REFUSED) => Err(cluster.crashed(node, status)),
                _ => self.replace(cluster, node).await.map(|()| true),
            }
        })
    }

    fn begin_audit(&self, cluster: &Cluster, workload: &Workload) {
        let endpoint = |node: &Node| Endpoint { name: node.name.clone(), address: node.client.to_string() };
        let endpoints: Vec<_> = cluster.nodes.iter().map(endpoint).collect();
        // The history of the object `etcd` must have every write.
        self.writers.replace((workload.object != "etcd").then(|| Writers::start(&endpoints)));
    }

    fn end_audit<'a>(&'a self, cluster: &'a Cluster) -> Boxed<'a, Result<Option<String>, Problem>> {
        Box::pin(async move {
            let Some(acknowledged) = self.writers.take().as_ref().map(Writers::acknowledged) else {
                return Ok(None);
            };
            for node in &cluster.nodes {
                writes::check(node, &acknowledged).await?;
            }
            acknowledged.summary().map(Some)
        })
    }
}

impl Synod {
    fn synod(&self, arguments: &[&str]) -> Command {
        isolated(&self.program, "SYNOD_", arguments)
    }

    /// Replaces a member as an operator would, and waits until its successor votes. Before that, another
    /// fault could cost the quorum.
    async fn replace(&self, cluster: &mut Cluster, node: usize) -> Result<(), Problem> {
        let name = cluster.nodes[node].name.clone();
        let others = cluster.others(node);
        let run = async |force: Option<&str>| {
            let mut command =
                tokio::process::Command::from(self.synod(&["member", "replace", &name, "--json"]));
            command.args(["--timeout", "30s", "--endpoints", &others.join(",")]).args(force);
            command.kill_on_drop(true).output().await
        };
        let attempt = async || {
            let mut output = run(None).await?;
            // The cluster gives this reason only if the others have all data that it knows of.
            if [&output.stdout, &output.stderr]
                .iter()
                .any(|it| String::from_utf8_lossy(it).contains("does not report its replica"))
            {
                output = run(Some("--force")).await?;
            }
            let response: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            response["token"].as_str().map(str::to_owned).zip(response["id"].as_u64()).ok_or_else(|| {
                let why = String::from_utf8_lossy(&output.stderr);
                Problem::Inconclusive(format!("{name} cannot be replaced: {}", why.trim()))
            })
        };
        let (token, id) = retry_for(SETTLE_TIMEOUT, attempt).await?;
        cluster.lose_data(node, Fault::LostDisk).await?;
        cluster.nodes[node].joining = vec!["--token".into(), token];
        cluster.start(node).await?;
        cluster.settle().await?;
        let votes = async || {
            etcd::members(&others[0])
                .await
                .iter()
                .flatten()
                .any(|member| member.id == id && !member.is_learner)
        };
        match eventually(SETTLE_TIMEOUT, votes).await {
            true => Ok(()),
            false => {
                Err(Problem::Inconclusive(format!("the new {name} did not vote within {SETTLE_TIMEOUT:?}")))
            }
        }
    }
}

/// Starts a second process on a copy of a member's data. Fails unless it is refused.
async fn start_twin(cluster: &mut Cluster, node: usize) -> Result<(), Problem> {
    let copy = cluster.copy_data(node).await?;
    let original = replace(&mut cluster.nodes[node].data, copy.clone());
    let mut command = cluster.command(node);
    cluster.nodes[node].data = original;
    command.args(["--listen-peers", "127.0.0.1:0", "--listen-clients", "127.0.0.1:0"]);
    for (_, variable) in APIS {
        command.env_remove(variable);
    }
    let mut twin = cluster.launch(node, command)?;
    match tokio::time::timeout(SETTLE_TIMEOUT, twin.ended()).await {
        Ok(Ok(status)) if status.code() == Some(REFUSED) => Ok(std::fs::remove_dir_all(copy)?),
        Ok(status) => Err(Problem::Violation(format!("the second process failed with {}", status?))),
        Err(_) => Err(Problem::Violation("the second process was not refused".into())),
    }
}
