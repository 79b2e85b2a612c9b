//! `synod failover`: pause of writes after the leader crashes, hangs or is partitioned. Runs a cluster of its
//! own under load.

use crate::supervisor::{Ports, Supervisor};
use clap::Args;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_bench::{Limit, Options};
use synod_client::arguments::protocol;
use synod_client::failure::{Done, Failure};
use synod_client::progress::Progress;
use synod_client::runtime::block_on;
use synod_lab::{LiveAction, LiveCluster, LiveVerb};

/// Number of client connections.
const CLIENTS: usize = 16;

/// Duration of the load before the fault.
const BEFORE: Duration = Duration::from_secs(2);

/// Duration of the load after the fault.
const AFTER: Duration = Duration::from_secs(4);

/// Timeout of a call. A connection that exceeds it is closed, which is how the load detects a paused member.
const CALL_TIMEOUT: Duration = Duration::from_millis(300);

/// Pause between runs, in which the faulty member recovers and catches up.
const REST: Duration = Duration::from_secs(2);

pub const EXAMPLE: &str = "\
Examples:
  synod failover
  synod failover --protocol zab --runs 3 --json

The command starts a cluster of three processes, and injects each of the three
faults under load.";

/// Options of `synod failover`.
#[derive(Args, Debug)]
pub struct Failover {
    /// Consensus protocol: raft, multi-paxos, zab or viewstamped
    #[arg(long, value_name = "NAME", default_value = "raft", value_parser = protocol)]
    pub protocol: String,
    /// Number of runs for each fault
    #[arg(long, value_name = "NUMBER", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub runs: u64,
    /// Folder for the cluster's data, on the disk to measure [default: a temporary folder]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Fault injected into the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    Stop,
    Partition,
}

pub fn run(options: &Failover) -> Done {
    block_on(measure(options))
}

async fn measure(options: &Failover) -> Done {
    let folder = options
        .data_dir
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("synod-failover-{}", std::process::id())));
    let started = Supervisor::start(&folder, &options.protocol, 3, Ports::Any).await;
    let supervisor = started.map_err(Failure::Storage)?;
    let outcome = rows(options, &supervisor).await;
    supervisor.stop().await;
    if options.data_dir.is_none() {
        let _ = std::fs::remove_dir_all(Path::new(&folder));
    }
    outcome
}

async fn rows(options: &Failover, supervisor: &Supervisor) -> Done {
    let bar = Progress::new(3 * options.runs, "runs");
    if !options.json {
        println!(
            "{:<34} {:>6} {:>10} {:>10} {:>10}",
            "longest pause of writes after", "runs", "median ms", "min ms", "max ms"
        );
    }
    for (fault, name) in [
        (Fault::Kill, "kill -9 of the leader"),
        (Fault::Stop, "SIGSTOP of the leader"),
        (Fault::Partition, "partition of the leader"),
    ] {
        let mut gaps = Vec::new();
        for _ in 0..options.runs {
            bar.set_message(name);
            gaps.push(inject(supervisor, fault).await?);
            bar.inc(1);
        }
        gaps.sort_by(f64::total_cmp);
        let least = gaps[0];
        let median = gaps[gaps.len() / 2];
        let most = gaps[gaps.len() - 1];
        if options.json {
            println!("{}", json!({"protocol": options.protocol, "fault": name, "gaps-ms": gaps}));
        } else {
            bar.suspend(|| {
                println!("{name:<34} {:>6} {median:>10.0} {least:>10.0} {most:>10.0}", gaps.len())
            });
        }
    }
    Ok(())
}

/// Injects one fault under load. Returns the longest time without a successful put, in milliseconds.
async fn inject(supervisor: &Supervisor, fault: Fault) -> Result<f64, Failure> {
    let load = Options {
        endpoints: supervisor.endpoints(),
        clients: CLIENTS,
        limit: Limit::Time(BEFORE + AFTER),
        warmup: Duration::from_millis(500),
        timeout: CALL_TIMEOUT,
        ..Options::default()
    };
    let load = tokio::task::spawn_blocking(move || synod_bench::run(&load, &mut |_| {}));
    tokio::time::sleep(BEFORE).await;
    let leader = supervisor.leader().await?;
    let act = |verb, node: &str, peer: Option<&str>| {
        let action = LiveAction { verb, node: Some(node.into()), peer: peer.map(String::from) };
        supervisor.act(&action).map_err(Failure::No)
    };
    let others: Vec<String> = supervisor.names().into_iter().filter(|name| *name != leader).collect();
    match fault {
        Fault::Kill => act(LiveVerb::Kill, &leader, None)?,
        Fault::Stop => act(LiveVerb::Stop, &leader, None)?,
        Fault::Partition => others.iter().try_for_each(|other| act(LiveVerb::Cut, &leader, Some(other)))?,
    }
    let report =
        load.await.map_err(|e| Failure::No(e.to_string()))?.map_err(|e| Failure::No(e.to_string()))?;
    match fault {
        Fault::Kill => act(LiveVerb::Start, &leader, None)?,
        Fault::Stop => act(LiveVerb::Cont, &leader, None)?,
        Fault::Partition => others.iter().try_for_each(|other| act(LiveVerb::Heal, &leader, Some(other)))?,
    }
    tokio::time::sleep(REST).await;
    let gap = report.longest_write_gap.ok_or_else(|| Failure::No("No put succeeded.".into()))?;
    Ok(gap.ms)
}
