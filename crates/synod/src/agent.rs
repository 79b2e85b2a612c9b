//! `synod agent`: the Consul agent of an application's machine.

use crate::common::arguments::{Login, TlsOptions};
use crate::common::failure::{Done, Failure};
use crate::common::runtime::{asked_to_stop, block_on};
use crate::serve::Logger;
use clap::Args;
use std::process::Command;
use std::sync::Arc;
use synod_server::Config;
use synod_server::agent::{self, AgentConfig, IpNet};

pub const EXAMPLE: &str = "\
Example: beside `synod demo`, which has the usual ports on this machine:
  export SYNOD_AGENT_JOIN=localhost:8500,localhost:8501,localhost:8502
  synod agent --node app1 --listen-consul 127.0.0.1:8510 \\
      --listen-dns 127.0.0.1:8610 &

Applications register their services and sessions at the agent, so that these
depend on their own machine, and not on a member. The agent runs their checks,
and relays each request with the token of its caller. It uses --user only for
its heartbeats and for DNS. See docs/reference/consul.md.";

/// Options of `synod agent`.
#[derive(Args, Debug)]
pub struct Agent {
    /// Addresses of the members' Consul ports, separated by commas; with https:// for TLS
    #[arg(long, env = "SYNOD_AGENT_JOIN", value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub join: Vec<String>,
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
    /// Networks to which checks may connect, in addition to loopback and this machine's address
    #[arg(long, env = "SYNOD_AGENT_CHECK_NETWORKS", value_name = "CIDR", value_delimiter = ',',
          value_parser = parse_network)]
    pub check_networks: Vec<IpNet>,
    #[command(flatten)]
    pub login: Login,
    #[command(flatten)]
    pub tls: TlsOptions,
}

pub fn run(options: Agent) -> Done {
    let config = AgentConfig {
        members: options.join,
        node: options.node.map_or_else(host_name, Ok)?,
        advertise: options.advertise,
        listen: options.listen_consul,
        dns_listen: options.listen_dns,
        check_networks: options.check_networks,
        authorization: options.login.basic().map_err(|why| Failure::Usage(why.to_string()))?,
        tls: options.tls.into(),
    };
    let logger = Arc::new(Logger::open(&Config { name: config.node.clone(), ..Config::default() })?);
    logger.install();

    let result = block_on(async {
        tokio::select! {
            result = agent::run(config) => result,
            () = asked_to_stop() => Ok(()),
        }
    });
    logger.finish();
    result.map_err(|why| Failure::Usage(why.to_string()))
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
