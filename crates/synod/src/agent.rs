//! `synod agent`: the Consul agent of an application's machine.

use crate::common::arguments::{Login, TlsOptions};
use crate::common::failure::{Done, Failure};
use crate::common::runtime::{asked_to_stop, block_on};
use crate::serve::Logger;
use clap::Args;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use synod_server::Config;
use synod_server::agent::{self, AgentConfig, AgentError, IpNet, Stop};
use tokio::signal::unix::{SignalKind, signal};

pub const EXAMPLE: &str = "\
Example: beside `synod demo`, which has the usual ports on this machine:
  export SYNOD_AGENT_JOIN=localhost:8500
  synod agent --node app1 --listen-consul 127.0.0.1:8510 \\
      --listen-dns 127.0.0.1:8610 &

Applications register their services and sessions at the agent, so that these
depend on their own machine, and not on a member. The agent runs their checks,
and relays each request with the token of its caller. It uses --user only for
its heartbeats and for DNS. See docs/reference/consul.md.

On SIGTERM or SIGINT the agent leaves the catalog, which frees its locks. On
SIGUSR2 it exits without leaving, and loses nothing if it is back within 10 s.";

/// Beginning of the name of the default data directory.
const DIR_PREFIX: &str = "agent-";

/// Options of `synod agent`.
#[derive(Args, Debug)]
pub struct Agent {
    /// Addresses of members' Consul ports, separated by commas; with https:// for TLS. The agent learns
    /// those of the other members
    #[arg(long, env = "SYNOD_AGENT_JOIN", value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub join: Vec<String>,
    /// Directory for the registrations [default: agent-NODE-HOST-PORT.data, from --node and
    /// --listen-consul]
    #[arg(long, env = "SYNOD_AGENT_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Name of this machine in the catalog [default: its host name]
    #[arg(long, env = "SYNOD_AGENT_NODE", value_name = "NAME")]
    pub node: Option<String>,
    /// Address of this machine in the catalog [default: the one from which it reaches the members]
    #[arg(long, env = "SYNOD_AGENT_ADVERTISE", value_name = "HOST")]
    pub advertise: Option<String>,
    /// Listen address for Consul's HTTP API, without TLS
    #[arg(
        long,
        env = "SYNOD_AGENT_LISTEN_CONSUL",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:8500"
    )]
    pub listen_consul: String,
    /// Listen address for DNS over UDP and TCP
    #[arg(long, env = "SYNOD_AGENT_LISTEN_DNS", value_name = "HOST:PORT", default_value = "127.0.0.1:8600")]
    pub listen_dns: String,
    /// Serve other machines while the cluster's authentication is not enabled. Everybody who can connect
    /// may then read and change all of Consul's data
    #[arg(long, env = "SYNOD_AGENT_ALLOW_UNAUTHENTICATED", value_name = "BOOL", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    pub allow_unauthenticated: Option<bool>,
    /// Networks to which checks may connect, in addition to loopback and this machine's address
    #[arg(long, env = "SYNOD_AGENT_CHECK_NETWORKS", value_name = "CIDR", value_delimiter = ',',
          value_parser = parse_network)]
    pub check_networks: Vec<IpNet>,
    /// Treat SIGTERM like SIGUSR2, for a supervisor that has only one signal for stops and restarts
    #[arg(long)]
    pub no_leave: bool,
    #[command(flatten)]
    pub login: Login,
    #[command(flatten)]
    pub tls: TlsOptions,
}

pub fn run(options: Agent) -> Done {
    let node = options.node.map_or_else(host_name, Ok)?;
    // Several agents may run in one directory.
    let suffix = format!("-{}.data", options.listen_consul).replace([':', '/'], "-");
    let default_dir = format!("{DIR_PREFIX}{node}{suffix}").replace([':', '/'], "-");
    let config = AgentConfig {
        members: options.join,
        former_data_dirs: if options.data_dir.is_none() { default_dirs(&suffix) } else { Vec::new() },
        data_dir: options.data_dir.unwrap_or(default_dir.into()),
        node,
        advertise: options.advertise,
        listen: without_needless_brackets(options.listen_consul),
        dns_listen: without_needless_brackets(options.listen_dns),
        allows_unauthenticated: options.allow_unauthenticated.unwrap_or_default(),
        check_networks: options.check_networks,
        authorization: options.login.basic().map_err(|why| Failure::Usage(why.to_string()))?,
        tls: options.tls.into(),
    };
    let logger = Arc::new(Logger::open(&Config { name: config.node.clone(), ..Config::default() })?);
    logger.install();

    let result = block_on(async {
        // Scripts send SIGHUP to reload Consul's agent. This one has nothing to reload, and keeps running.
        let _hangups = signal(SignalKind::hangup()).expect("SIGHUP can be handled");
        let mut restarts = signal(SignalKind::user_defined2()).expect("SIGUSR2 can be handled");
        let stop = async {
            tokio::select! {
                () = asked_to_stop() => if options.no_leave { Stop::Restart } else { Stop::Leave },
                _ = restarts.recv() => Stop::Restart,
            }
        };
        agent::run(config, stop).await
    });
    logger.finish();
    result.map_err(|why| match why {
        AgentError::Directory { .. } | AgentError::File { .. } => Failure::Storage(why.to_string()),
        _ => Failure::Usage(why.to_string()),
    })
}

/// Returns the default data directories of all nodes that have listened at the same address.
fn default_dirs(suffix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(".").into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.starts_with(DIR_PREFIX) && name.ends_with(suffix)).map(PathBuf::from).collect()
}

fn host_name() -> Result<String, Failure> {
    let printed = || String::from_utf8(Command::new("uname").arg("-n").output().ok()?.stdout).ok();
    // A container may have no other program.
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok().or_else(printed);
    name.map(|name| name.trim().to_owned())
        .ok_or(Failure::Usage("Cannot find this machine's name. Set --node.".into()))
}

fn parse_network(text: &str) -> Result<IpNet, &'static str> {
    text.parse().map_err(|_| "write a network such as 172.17.0.0/16")
}

/// Accepts `[10.0.0.1]:8500` as Go does, because a manifest cannot know the family of its node's address.
fn without_needless_brackets(address: String) -> String {
    if address.matches(':').count() == 1 { address.replace(['[', ']'], "") } else { address }
}
