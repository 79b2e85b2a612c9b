//! `synod demo`: a cluster of processes, and the laboratory page.

mod bank;
mod groups;

use crate::common::arguments::protocol;
use crate::common::failure::{Done, Failure};
use crate::common::running_demos::{self, RunningDemo};
use crate::common::runtime::{asked_to_stop, block_on};
use crate::table;
use crate::tools::supervisor::{MEMBERS_MAX, Ports, Supervisor};
use clap::{Args, Subcommand};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use synod_lab::{BoundLab, Lab};

pub const EXAMPLE: &str = "\
Examples:
  synod demo
  synod demo --nodes 5 --protocol zab --data-dir zab-data
  synod demo bank

The client commands, such as `synod status` and `synod put`, use the latest
running demo, unless --endpoints or SYNOD_ENDPOINTS names another cluster.";

/// Default address of the page.
const PAGE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8411);

/// Options of `synod demo`.
#[derive(Args, Debug, Clone)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Demo {
    #[command(subcommand)]
    pub command: Option<DemoCommand>,
    /// Directory for the members' data, which is kept between runs
    #[arg(long, value_name = "DIR", env = "SYNOD_DEMO_DATA_DIR", default_value = "synod-data")]
    pub data_dir: PathBuf,
    /// Listen address of the page. If the default port is in use, another one is chosen
    #[arg(long = "listen-page", value_name = "HOST:PORT", default_value_t = PAGE)]
    pub page: SocketAddr,
    /// Number of members, from 1 to 9
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
          value_parser = clap::value_parser!(u64).range(1..=MEMBERS_MAX))]
    pub nodes: u64,
    /// Number of groups, from 1 to 4, each with --nodes members. Several groups are experimental
    #[arg(long, value_name = "NUMBER", default_value_t = 1,
          value_parser = clap::value_parser!(u64).range(1..=groups::GROUPS_MAX))]
    pub groups: u64,
    /// Consensus protocol: raft, multi-paxos, zab or viewstamped. Each needs a data directory of its own
    #[arg(long, value_name = "NAME", default_value = "raft", value_parser = protocol)]
    pub protocol: String,
    /// Let the members listen on any free ports, for tests
    #[arg(long, hide = true)]
    pub any_ports: bool,
    /// Print the addresses as one line of JSON
    #[arg(long)]
    pub json: bool,
}

/// Other demos.
#[derive(Subcommand, Debug, Clone)]
pub enum DemoCommand {
    /// Transfer money between two banks while members are killed, and check that none is lost
    #[command(after_help = bank::EXAMPLE)]
    Bank(bank::DemoBank),
}

/// # Errors
/// Fails if a port or the data directory cannot be used, the cluster does not start, or the bank's totals are
/// wrong.
pub fn run(options: &Demo) -> Done {
    match &options.command {
        Some(DemoCommand::Bank(options)) => bank::run(options),
        None => block_on(start(options)),
    }
}

async fn start(options: &Demo) -> Done {
    std::fs::create_dir_all(&options.data_dir).map_err(|e| {
        let directory = options.data_dir.display();
        Failure::Storage(format!("Cannot create {directory}: {e}. Choose another folder with --data-dir."))
    })?;
    let directory = options.data_dir.canonicalize().unwrap_or_else(|_| options.data_dir.clone());
    let ports = if options.any_ports { Ports::Any } else { Ports::Usual };
    let started = Supervisor::start_majority(&directory, &options.protocol, options.nodes, ports).await;
    let (supervisor, absent) = started.map_err(Failure::Storage)?;
    for why in absent {
        eprintln!("{why}\nThe others run without it.");
    }
    supervisor.resume_bank();
    let groups = groups::start(options, &directory, &supervisor).await.map_err(Failure::Storage)?;
    let page = match bind(options.page, &supervisor).await {
        Ok(page) => page,
        Err(why) => {
            supervisor.stop().await;
            return Err(Failure::Usage(why));
        }
    };
    // A signal is handled from now on, also if it follows the announcement at once.
    let stop = tokio::spawn(asked_to_stop());
    tokio::task::yield_now().await;
    let earlier = running_demos::latest().map(|demo| demo.endpoints);
    let directory = directory.display().to_string();
    let saved = running_demos::save(&describe(&page.url(), &supervisor, &directory));
    announce(options, &page.url(), &supervisor, &directory);
    match (&saved, earlier) {
        (Err(why), _) => eprintln!(
            "The endpoints cannot be saved for the client commands ({why}). Set them: export \
             SYNOD_ENDPOINTS={}",
            supervisor.endpoints().join(",")
        ),
        (Ok(_), Some(earlier)) => eprintln!(
            "Another demo runs at {earlier}. Until this one stops, `synod status` and the other client \
             commands use this one."
        ),
        (Ok(_), None) => {}
    }
    let served = page.serve(async { drop(stop.await) }).await;
    futures_util::future::join_all(groups.iter().chain([&supervisor]).map(Supervisor::stop)).await;
    served.map_err(|e| Failure::No(e.to_string()))
}

/// Binds the page to the wanted address. If that is the default and not free, binds it to any free port.
async fn bind(wanted: SocketAddr, supervisor: &Supervisor) -> Result<BoundLab, String> {
    let lab = |address| Lab::new(address).with_live(Arc::new(supervisor.clone()));
    match lab(wanted).bind().await {
        Err(_) if wanted == PAGE => {
            lab(SocketAddr::new(wanted.ip(), 0)).bind().await.map_err(|e| e.to_string())
        }
        other => other.map_err(|e| e.to_string()),
    }
}

/// Returns the description that the client commands read.
fn describe(page: &str, supervisor: &Supervisor, directory: &str) -> RunningDemo {
    let endpoints = supervisor.endpoints().join(",");
    let mut rows =
        vec![("page", page.to_owned()), ("console", format!("{page}ui/")), ("etcd", endpoints.clone())];
    rows.extend(supervisor.api_endpoints());
    rows.push(("data", directory.to_owned()));

    let details = table::format(rows.iter().map(|(name, value)| row![name, value])).trim_end().to_owned();
    RunningDemo { endpoints, details }
}

/// Prints the next steps for a person, or all addresses for a program.
fn announce(options: &Demo, page: &str, supervisor: &Supervisor, directory: &str) {
    if options.json {
        let endpoints = supervisor.endpoints().join(",");
        let mut line = serde_json::json!({"page": page, "endpoints": endpoints, "data-dir": directory});
        for (name, addresses) in supervisor.api_endpoints() {
            line[name] = addresses.into();
        }
        println!("{line}");
    } else {
        println!("Open {page} in your browser.");
        println!("To see the cluster and its addresses, run in another terminal: {} status", own_command());
        println!("Press Ctrl-C to stop.");
    }
}

/// Returns a shell word that runs this binary from any directory. After `cargo run`, it is not in `PATH`.
fn own_command() -> String {
    let mut command = PathBuf::from(std::env::args_os().next().unwrap_or_else(|| "synod".into()));
    if command.components().count() > 1 {
        command = std::path::absolute(&command).unwrap_or(command);
    }

    let command = command.display().to_string();
    let is_plain = command.chars().all(|character| character.is_alphanumeric() || "/._-".contains(character));
    if is_plain { command } else { format!("'{}'", command.replace('\'', r"'\''")) }
}
