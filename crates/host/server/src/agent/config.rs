//! The options of an agent, and their defaults.

use ipnet::IpNet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;
use synod_consul::agent::FileError;
use synod_consul::api::relayed;
use synod_consul::{Agent, Key};
use synod_runtime::tls::{ClientFiles, TlsError};

/// Options of an agent.
#[derive(Clone, Default)]
pub struct AgentConfig {
    /// Addresses of some members' ports for Consul's HTTP API, with `https://` for TLS.
    pub members: Vec<String>,
    /// Directory for the registrations, and for the addresses of all members.
    pub data_dir: PathBuf,
    /// Directories that this agent would have used under another name of its node. It refuses to begin a new
    /// `data_dir` while one of them has registrations, and no agent runs there.
    pub former_data_dirs: Vec<PathBuf>,
    /// Name of the node.
    pub node: String,
    /// Address of the node. By default, the one from which this machine reaches the members.
    pub advertise: Option<String>,
    /// Listen address for HTTP.
    pub listen: String,
    /// Listen address for DNS.
    pub dns_listen: String,
    /// True if it serves other machines while the cluster's authentication is not enabled.
    pub allows_unauthenticated: bool,
    /// Networks to which checks may connect, in addition to loopback and the node's address.
    pub check_networks: Vec<IpNet>,
    /// The header `Authorization` of heartbeats and DNS queries.
    pub authorization: Option<String>,
    /// Files for connections to the members.
    pub tls: ClientFiles,
}

/// Reason why an agent cannot start.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The address of a member is invalid.
    #[error(
        "--join: {0:?} is not an address. Write HOST:PORT or https://HOST:PORT, with a member's Consul port."
    )]
    Member(String),
    /// The name or the address of the node is invalid.
    #[error(
        "The node {0} cannot be used in DNS. Set --node to a host name, and --advertise to an IP address."
    )]
    Node(String),
    /// The address of the node cannot be determined.
    #[error("Cannot find this machine's address, because there is no route to any member. Set --advertise.")]
    NoRoute,
    /// A port cannot be opened.
    #[error("Cannot listen on {address}: {source}. Stop the process that uses it, or set {option}.")]
    Listen {
        /// The option with the address.
        option: &'static str,
        /// The address.
        address: String,
        /// The system's error.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error("Cannot use the directory {}: {source}. Correct that, or set --data-dir.", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The agent's file is invalid, or belongs to another node.
    #[error(
        "Cannot use {}: {source}. To start without its registrations, move it away. Applications must then \
         register again.",
        path.display()
    )]
    File {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: FileError,
    },
    /// A certificate or a key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl AgentConfig {
    pub(super) fn identify<'a>(
        &self,
        members: impl Iterator<Item = &'a str>,
        key: Key,
    ) -> Result<Agent, AgentError> {
        let detect = || {
            let routes =
                members.flat_map(|it| it.to_socket_addrs().into_iter().flatten()).filter_map(source_for);
            // The choice must not depend on the order, because the address identifies the agent after a
            // restart.
            routes.min_by_key(|address| (address.is_loopback(), *address)).map(|address| address.to_string())
        };
        let address = self.advertise.clone().or_else(detect).ok_or(AgentError::NoRoute)?;
        relayed::agent(&self.node, &address, key)
            .ok_or_else(|| AgentError::Node(format!("{:?} at {address:?}", self.node)))
    }

    /// Returns all networks to which checks may connect.
    pub(super) fn networks(&self, agent: &Agent) -> Vec<IpNet> {
        let loopback =
            [IpNet::new_assert(Ipv4Addr::LOCALHOST.into(), 8), IpAddr::V6(Ipv6Addr::LOCALHOST).into()];
        let own =
            (agent.address.as_str(), 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip().into());
        loopback.into_iter().chain(own).chain(self.check_networks.iter().copied()).collect()
    }
}

/// Returns the address from which this machine would send to another. No packet is sent.
fn source_for(destination: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if destination.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
