//! `synod test`: starts a system, runs a workload, injects faults, and checks the history.
//!
//! A `target` says how a system starts, and which faults and workloads it has. Everything else is the same
//! for all systems: `sandbox` isolates the run, `cluster` has the processes, `network`, `disk`, `damage`
//! and `clock` what can fail around them, `faults` the schedule, and `run` the phases. A run without
//! `final_reads` at every node, enough successes, its faults or a write after them is *inconclusive*: it can
//! show a violation, but not that a model holds. `durability` finds lost writes under every model.

mod chart;
mod clock;
mod cluster;
mod damage;
mod disk;
mod durability;
mod faults;
mod final_reads;
mod injection;
mod leader;
mod load;
mod nemesis;
mod network;
mod plan;
mod programs;
mod repair;
mod report;
mod run;
mod sandbox;
mod targets;
mod timeline;
mod wait;
mod workload;

use crate::common::arguments::{Login, TlsOptions, protocol};
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use crate::tools::check::{self, INVALID, Judging, UNUSABLE};
use crate::tools::prefix::random_prefix;
use clap::{Args, value_parser};
use plan::{Aim, Plan};
use report::Report;
use run::Run;
use sandbox::Sandbox;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use synod_server::parse_duration;
use tokio::task::{LocalSet, spawn_local};
use wait::Flag;
use workload::postgres::Isolation;

pub const EXAMPLE: &str = "\
Examples, of up to a minute each:
  synod test etcd
  synod test zookeeper
  synod test postgres --isolation repeatable-read --require serializable
  synod test synod --workload txn-bank --faults kill,delay --protocol zab
  synod test postgres --faults power-loss -- --fsync=off
  # The pause of writes during a failover
  synod test synod --workload kv --faults kill,pause --aim leader
  # Any other system
  synod test examples/recipe/store.toml
  # A running system gets only the faults of your own command
  synod test --endpoints 127.0.0.1:23791 --workload append \\
    --nemesis 'while sleep 1; do synod move-leader; done'

Workloads; the first is the default:
  etcd:      watch, progress, lease, lock, served-lock, register, kv, revisions,
             append, bank
  zookeeper: zookeeper-append, zookeeper-register, zookeeper-bank,
             zookeeper-sequential
  synod:     all above, and txn-append, txn-bank, keyspace-linearizable,
             keyspace-sequential, keyspace-causal, keyspace-eventual
  groups:    txn-bank, txn-append, keyspace-linearizable. This is Synod with
             three groups, whose ranges move all the time
  postgres:  append, bank
  consul:    consul-append, consul-register, consul-kv, consul-bank,
             consul-lock. synod has them too

Faults:
  all:       kill, kill-all, pause, partition, one-way, bridge, delay
  etcd:      also compact, member
  synod:     also compact, member, lost-disk, older-copy, log-cut, two-processes
  groups:    also cut-group
  only with --faults: power-loss, power-loss-all, clock, bit-flip, truncate
  Each round has every fault once, and some again in overlapping pairs.

docs/how-to/testing.md describes them, and recipes.

Exit codes:
  0  valid: the required model holds. That is --require, or else the model
     that the target promises
  1  violation: it does not hold, or a node has crashed or lost a write
  2  inconclusive: too few operations succeeded, a fault was missing or had no
     effect, no write succeeded after the last fault, the final reads failed
     at a node, the test was interrupted, or the check reached a limit
  3  the options are invalid, or the system did not start or respond";

/// Options of `synod test`.
#[derive(Args, Debug)]
#[command(mut_arg("html", |html| html.help("File for the report [default: report.html in --out]")))]
#[command(mut_arg("user", |user| user.help("User and password for the Synod or etcd cluster at --endpoints")))]
pub struct Test {
    /// System to test: synod, groups, etcd, consul, postgres, zookeeper, or a recipe FILE.toml [default with
    /// --endpoints: etcd]
    #[arg(required_unless_present = "endpoints")]
    target: Option<String>,
    /// Additional arguments for each node's binary
    #[arg(last = true)]
    arguments: Vec<String>,
    /// Workload of the clients, from the list below
    #[arg(long, value_name = "NAME")]
    workload: Option<String>,
    /// Faults, separated by commas, or none [default: see below]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    faults: Vec<String>,
    /// Duration of each fault. One that disables the leader lasts at least until a failover, for up to 60s
    /// [default: about 3s, and 1s for kills]
    #[arg(long, value_name = "TIME", value_parser = fault_time)]
    fault_duration: Option<Duration>,
    /// Time between the recovery from one fault and the next fault
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = fault_time)]
    fault_interval: Duration,
    /// Nodes that the faults hit [default: both in alternate rounds, if the target has a leader]
    #[arg(long, value_name = "NODES", value_enum)]
    aim: Option<Aim>,
    /// Run on this machine's own network. Most systems then cannot be partitioned
    #[arg(long)]
    no_namespaces: bool,
    /// Duration of the load [default: 30s, and until each fault was injected]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    span: Option<Duration>,
    /// End the load after this many rounds of faults
    #[arg(long, value_name = "NUMBER", conflicts_with = "span", value_parser = value_parser!(u64).range(1..))]
    rounds: Option<u64>,
    /// Seed of the workload and the faults. It does not repeat the run, whose timing differs [default:
    /// random]
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    /// Number of nodes, from 1 to 9 [default: 3 for synod, etcd, zookeeper and consul]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u8).range(1..=targets::NODES_MAX as i64))]
    nodes: Option<u8>,
    /// Binary that the nodes run [default: etcd, java, consul or postgres from PATH, or this binary]
    #[arg(long = "binary", value_name = "FILE")]
    program: Option<PathBuf>,
    /// Consensus protocol of synod: raft, multi-paxos, zab or viewstamped [default: raft]
    #[arg(long, value_name = "NAME", value_parser = protocol)]
    protocol: Option<String>,
    /// Isolation level of postgres [default: serializable]
    #[arg(long, value_name = "LEVEL", value_enum)]
    isolation: Option<Isolation>,
    /// Addresses of a running system, separated by commas; URLs for postgres. Nothing is started, and nothing
    /// is injected or compacted
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',',
          conflicts_with_all = ["faults", "rounds", "nodes", "program", "protocol", "arguments",
                                "fault_duration", "fault_interval", "aim"])]
    endpoints: Vec<String>,
    #[command(flatten)]
    login: Login,
    /// Shell command that injects faults, with the nodes in SYNOD_ENDPOINTS. It starts after a quarter of the
    /// time, and its output becomes notes in the history
    #[arg(long, value_name = "COMMAND")]
    nemesis: Option<String>,
    /// Number of clients, from 1 to 1000 [default: two for each node, at least 6]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u16).range(1..=1000))]
    clients: Option<u16>,
    /// Maximum operations per second of all clients together
    #[arg(long, value_name = "NUMBER", default_value_t = 200,
          value_parser = value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Timeout of a request, after which its outcome is unknown
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_duration)]
    timeout: Duration,
    /// New directory for the report, the history, and the nodes' logs and data [default: a temporary one,
    /// from which the data is deleted]
    #[arg(long = "out", value_name = "DIR")]
    dir: Option<PathBuf>,
    /// File for the history, which is written during the run [default: history.jsonl in --out]
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    #[command(flatten)]
    judging: Judging,
    #[command(flatten)]
    #[allow(dead_code, reason = "`tls::configure` reads them before the command starts")]
    tls: TlsOptions,
}

impl Test {
    fn target(&self) -> &str {
        self.target.as_deref().unwrap_or("etcd")
    }
}

fn fault_time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    let allowed = Duration::from_millis(10)..=Duration::from_secs(3_600);
    if allowed.contains(&time) { Ok(time) } else { Err("use a time from 10ms to 1h".into()) }
}

/// Runs the test, and returns the exit code.
pub fn run(options: &Test) -> ExitCode {
    ExitCode::from(test(options).unwrap_or_else(|problem| {
        eprintln!("synod: {problem}");
        UNUSABLE
    }))
}

fn test(options: &Test) -> Result<u8, String> {
    let cannot_isolate = |error| format!("Cannot run in namespaces: {error}. Try --no-namespaces.");
    let sandbox = if let Some(sandbox) = Sandbox::current() {
        sandbox.prepare().map_err(cannot_isolate)?;
        Ok(sandbox)
    } else if options.no_namespaces || !options.endpoints.is_empty() {
        Err("--no-namespaces is set. Remove it".to_owned())
    } else if let Err(why) = sandbox::probe() {
        Err(why.to_string())
    } else {
        return block_on(sandbox::run_inside()).map_err(cannot_isolate);
    };

    let plan = Plan::of(options, sandbox)?;
    let prefix = random_prefix("synod-test/");
    let files = Files::create(options, &prefix)?;
    if !options.judging.json {
        println!("{}", report::introduction(options, &plan));
    }
    let recorded = block_on(LocalSet::new().run_until(async {
        let interrupt = interruption();
        let progress = Progress::spinner();
        Run { options, plan: &plan, files: &files, prefix: &prefix, interrupt, progress }.record().await
    }));
    let problem = recorded.as_ref().ok().and_then(|recording| recording.problem.clone());
    // The files of a node that has crashed or lost a write are evidence.
    let has_failed = matches!(problem, Some(cluster::Problem::Violation(_)));
    if options.dir.is_none() && !has_failed {
        // Ignore the error: a running system has no data here.
        let _ = fs::remove_dir_all(files.directory.join("data"));
    }
    let recording = recorded?;
    let with_history = |problem| format!("{problem}\nThe history is in {}.", files.history.display());
    let program = plan.target.model().map(|words| check::Model::start(&words).map(Arc::new));
    let program = program.transpose().map_err(with_history)?;
    // The handlers of the signals stay installed, and the check must still be interruptible.
    check::exit_when_interrupted(program.as_ref());
    let subject = check::Subject {
        shown: recording.history.header.source.clone().unwrap_or_default(),
        program,
        model: Some(plan.required),
        inconclusive: problem.map(|problem| problem.message().to_owned()),
        ..check::Subject::default()
    };
    let progress = Progress::spinner();
    progress.set_message("the history is checked");
    let check::Decision { judgement, code, .. } =
        check::decide(&recording.history, &subject, &options.judging).map_err(with_history)?;
    drop(progress);
    let code = if has_failed { INVALID } else { code };
    let report =
        Report { options, plan: &plan, files: &files, recording: &recording, judgement: &judgement, code };
    println!("{}", if options.judging.json { report.json().to_string() } else { report.text() });
    fs::write(&files.report, report.html()).map_err(|error| cannot_write(&files.report, &error))?;
    Ok(code)
}

/// Returns a flag that Ctrl-C, SIGTERM and the loss of the terminal set from now on.
fn interruption() -> Flag {
    let flag = Flag::default();
    let mut interruptions = sandbox::interruptions();
    let shared = flag.clone();
    spawn_local(async move {
        interruptions.recv().await;
        shared.set();
    });
    flag
}

/// Files of a run. The directory is always new, so nothing in it belongs to somebody else.
struct Files {
    directory: PathBuf,
    history: PathBuf,
    report: PathBuf,
}

impl Files {
    fn create(options: &Test, prefix: &str) -> Result<Files, String> {
        let temporary = || std::env::temp_dir().join(prefix.trim_end_matches('/').replace('/', "-"));
        let directory = options.dir.clone().unwrap_or_else(temporary);
        let directory =
            fs::create_dir(&directory).and_then(|()| directory.canonicalize()).map_err(|error| {
                format!("Cannot create {}: {error}. Choose a new directory with --out.", directory.display())
            })?;
        let history = options.history.clone().unwrap_or_else(|| directory.join("history.jsonl"));
        let report = options.judging.html.clone().unwrap_or_else(|| directory.join("report.html"));
        let files = Files { directory, history, report };
        // A wrong path must not show only after the run.
        for path in options.judging.html.iter().chain(&options.judging.junit) {
            fs::write(path, "").map_err(|error| cannot_write(path, &error))?;
        }
        Ok(files)
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        // Ignore the error: only an empty directory is removed.
        let _ = fs::remove_dir(&self.directory);
    }
}

fn cannot_write(path: &Path, error: &std::io::Error) -> String {
    format!("Cannot write {}: {error}.", path.display())
}
