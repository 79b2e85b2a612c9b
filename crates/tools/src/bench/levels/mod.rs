//! `synod bench levels`: throughput, latency and staleness of each consistency level, with and without a
//! partition.
//!
//! Each level runs on a new cluster of three real members with one keyspace, so that levels do not affect
//! each other.

mod cluster;
mod history;
mod load;
mod report;

use clap::Args;
use cluster::{Cluster, KEYSPACE};
use history::WriteHistory;
use load::{KEYS, Limit, Load, Stats, VALUE_BYTES};
use report::{Convergence, Level, Row, Side, Table};
use serde_json::json;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_client::arguments::protocol;
use synod_client::failure::{Done, Failure};
use synod_client::progress::Progress;
use synod_client::runtime::block_on;
use synod_server::parse_duration;
use tokio::time::sleep;

pub const EXAMPLE: &str = "\
Examples:
  # All four levels, in about seven minutes
  synod bench levels
  synod bench levels --level causal,eventual --json
  # A few seconds: a test of the command, not a measurement
  synod bench levels --quick";

/// Steps of the progress bar per level.
const STEPS: u64 = 6;

/// Percentage of reads in the mixed loads, as in `synod sim cap`.
const MIXED_READS: u64 = 60;

/// Options of `synod bench levels`.
#[derive(Args, Debug)]
pub struct Levels {
    /// Levels to measure
    #[arg(
        long,
        value_name = "LEVEL",
        value_delimiter = ',',
        default_value = "linearizable,sequential,causal,eventual",
        value_parser = ["linearizable", "sequential", "causal", "eventual"]
    )]
    pub level: Vec<String>,
    /// Consensus protocol of the two stronger levels: raft, multi-paxos, zab or viewstamped
    #[arg(long, value_name = "NAME", default_value = "raft", value_parser = protocol)]
    pub protocol: String,
    /// Number of clients at each member, each with one request in progress
    #[arg(long, value_name = "NUMBER", default_value_t = 16,
          value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub clients: u16,
    /// Duration of each load; the warm-up takes a fifth of it in addition
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub span: Duration,
    /// Minimum duration of the partition with conflicting writes
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    pub partition: Duration,
    /// Number of writes in that partition, half of them on each side
    #[arg(long, value_name = "NUMBER", default_value_t = 100_000,
          value_parser = clap::value_parser!(u64).range(2..=10_000_000))]
    pub writes: u64,
    /// Finish in a few seconds, to test the command. The figures mean nothing
    #[arg(long, conflicts_with_all = ["clients", "span", "partition", "writes"])]
    pub quick: bool,
    /// Folder for the clusters' data, on the disk to measure [default: a temporary folder]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Size of the measurement.
#[derive(Clone, Copy, Debug)]
struct Plan {
    clients: u16,
    span: Duration,
    partition: Duration,
    writes: u64,
}

impl Plan {
    fn new(options: &Levels) -> Plan {
        if options.quick {
            return Plan {
                clients: 2,
                span: Duration::from_millis(500),
                partition: Duration::from_secs(1),
                writes: 400,
            };
        }
        Plan {
            clients: options.clients,
            span: options.span,
            partition: options.partition,
            writes: options.writes,
        }
    }
}

pub fn run(options: &Levels) -> Done {
    block_on(measure(options))
}

async fn measure(options: &Levels) -> Done {
    let plan = Plan::new(options);
    let folder = options
        .data_dir
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("synod-levels-{}", std::process::id())));
    let steps = STEPS * options.level.len() as u64;
    let bar = Progress::new(steps, "steps");
    let mut found = Vec::new();
    for level in &options.level {
        let outcome = measure_level(&folder.join(level), &options.protocol, level, plan, &bar).await;
        if options.data_dir.is_none() {
            let _ = std::fs::remove_dir_all(Path::new(&folder));
        }
        found.push(outcome?);
    }
    drop(bar);
    if options.json {
        let json = json!({
            "protocol": options.protocol, "members": 3, "clients-per-member": plan.clients, "keys": KEYS,
            "value-bytes": VALUE_BYTES, "span-s": plan.span.as_secs_f64(), "levels": found,
        });
        println!("{json}");
    } else {
        println!(
            "three members, {}, {} clients at each, {KEYS} keys, values of {VALUE_BYTES} bytes, {:?} for \
             each load\n",
            options.protocol, plan.clients, plan.span
        );
        print!("{}", Table(&found));
    }
    Ok(())
}

async fn measure_level(
    folder: &Path,
    protocol: &str,
    level: &str,
    plan: Plan,
    bar: &Progress,
) -> Result<Level, Failure> {
    let cluster = Cluster::start(folder, protocol, level).await?;
    let mut measured =
        Measured { cluster, plan, history: Rc::new(RefCell::new(WriteHistory::new(KEYS))), loads: 0 };
    let outcome = measured.all(level, bar).await;
    measured.cluster.stop().await;
    outcome
}

struct Measured {
    cluster: Cluster,
    plan: Plan,
    /// Writes of all loads together.
    history: Rc<RefCell<WriteHistory>>,
    loads: u64,
}

impl Measured {
    async fn all(&mut self, level: &str, bar: &Progress) -> Result<Level, Failure> {
        let step = |what: &str| {
            bar.set_message(format!("{level}: {what}"));
            bar.inc(1);
        };
        step("writes");
        let writes = self.row(0, |stats| (&stats.writes, stats.writes_refused)).await?;
        step("reads");
        let reads = self.row(100, |stats| (&stats.reads, stats.reads_refused)).await?;
        step("reads and writes");
        let everywhere = self.cluster.endpoints();
        let well = self.load(everywhere, MIXED_READS, Limit::Time(self.plan.span)).await.into();
        step("reads and writes in a partition");
        let (minority, majority) = self.divided().await?;
        step("conflicting writes in a partition");
        let convergence = self.conflict().await?;
        step("done");
        Ok(Level { level: level.into(), writes, reads, well, minority, majority, convergence })
    }

    /// Measures reads alone or writes alone, with the members' resource usage.
    async fn row(
        &mut self,
        reads: u64,
        kind: fn(&Stats) -> (&synod_bench::Histogram, u64),
    ) -> Result<Row, Failure> {
        let everywhere = self.cluster.endpoints();
        self.load(everywhere.clone(), reads, Limit::Time(self.plan.span / 5)).await;
        let before = self.cluster.figures().await?;
        let stats = self.load(everywhere, reads, Limit::Time(self.plan.span)).await;
        let after = self.cluster.figures().await?;
        if kind(&stats).0.count() == 0 {
            return Err(Failure::Unreachable("No request of a load was answered.".into()));
        }
        Ok(Row::of(kind, &stats, after.since(before)))
    }

    /// Runs the mixed load on both sides of a partition.
    async fn divided(&mut self) -> Result<(Side, Side), Failure> {
        let sides = self.cluster.cut().await?;
        let limit = Limit::Time(self.plan.span);
        let minority = self.load(sides.minority, MIXED_READS, limit);
        let majority = self.load(sides.majority, MIXED_READS, limit);
        let (minority, majority) = tokio::join!(minority, majority);
        self.cluster.heal().await?;
        self.cluster.converge().await?;
        Ok((minority.into(), majority.into()))
    }

    /// Writes to the same keys on both sides of a partition, then measures the time until the members
    /// converge.
    async fn conflict(&mut self) -> Result<Convergence, Failure> {
        let begun = Instant::now();
        let sides = self.cluster.cut().await?;
        let limit = Limit::Writes(self.plan.writes / 2, self.plan.partition);
        let minority = self.load(sides.minority, 0, limit);
        let majority = self.load(sides.majority, 0, limit);
        let (minority, majority) = tokio::join!(minority, majority);
        sleep(self.plan.partition.saturating_sub(begun.elapsed())).await;
        let partition_s = begun.elapsed().as_secs_f64();
        let healed = Instant::now();
        self.cluster.heal().await?;
        let keys = self.cluster.converge().await?;
        Ok(Convergence {
            partition_s,
            writes_minority: minority.writes.count(),
            writes_majority: majority.writes.count(),
            keys,
            ms: healed.elapsed().as_secs_f64() * 1e3,
        })
    }

    /// Returns a future that runs a load.
    fn load(&mut self, side: Vec<String>, reads: u64, limit: Limit) -> impl Future<Output = Stats> + use<> {
        self.loads += 1;
        let keyspace = KEYSPACE.to_owned();
        let load = Load { keyspace, side, clients: self.plan.clients, reads, limit, seed: self.loads };
        load::run(load, Rc::clone(&self.history))
    }
}
