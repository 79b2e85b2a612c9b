//! Configuration of a replica.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use synod_runtime::Error;
use synod_runtime::config::{Config as RuntimeConfig, MemberAddress, Start, check_form, check_range};
use synod_runtime::tls::Security;
use synod_storage::EMBEDDED_PREFIX;

/// Configuration of a replica. Create it with [`Config::new`], and then change its fields.
///
/// ```
/// use std::time::Duration;
/// use synod_embed::{Config, Member, Protocol};
///
/// let mut config = Config::new("bank", "n1", [Member::new("n1", "127.0.0.1:7001".parse()?)]);
/// config.protocol = Protocol::MultiPaxos;
/// config.election_timeout = Duration::from_secs(2);
/// # Ok::<(), synod_embed::InvalidAddress>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Config {
    /// Name of the cluster. Members and data of clusters with different names never mix.
    pub cluster: String,
    /// Name of this member, one of `members` or `join`.
    pub name: String,
    /// Initial members. The list must be the same on all members, and never changes.
    pub members: Vec<Member>,
    /// Members that joined later, each named after its id from
    /// [`Handle::add_member`](crate::Handle::add_member). A joining member includes itself, and the earlier
    /// ones that it must reach. Default none.
    pub join: Vec<Member>,
    /// Directory of this member's log and snapshots. Default `NAME.data`.
    pub data_dir: PathBuf,
    /// Behaviour with an empty data directory. Default [`Start::New`].
    pub start: Start,
    /// Consensus protocol. It must be the same on all members. Default Raft.
    pub protocol: Protocol,
    /// Listen address for peers. Default: this member's address in `members` or `join`.
    pub listen_peers: Option<Address>,
    /// File with a secret that all members share. It encrypts and authenticates their connections. Addresses
    /// other than loopback need it, or `peer_transport_security`. Default none.
    pub peer_secret_file: Option<PathBuf>,
    /// Certificates for the connections between members. Default none.
    pub peer_transport_security: Security,
    /// Interval between heartbeats of an idle leader. Default 50 ms.
    pub heartbeat: Duration,
    /// Minimum time without contact with the leader before an election, from three heartbeats to 60 s.
    /// Default 1 s.
    pub election_timeout: Duration,
    /// Election priority. Among the members that could lead, the one with the highest number is preferred. A
    /// member with 0 leads only if no other can. Default 1.
    pub priority: u8,
    /// Enables lease reads: the leader answers reads without asking a majority. Safe only if the members'
    /// clocks run at nearly the same rate. Must be the same on all members. Default off.
    pub lease_reads: bool,
    /// Time after which a request fails, at least the election timeout. Default 4 s.
    pub request_timeout: Duration,
    /// Maximum size of an encoded command with its request id, in bytes, from 1 KiB to 16 MiB. Default 1.5
    /// MiB.
    pub request_size_max: u64,
    /// Maximum number of pending requests. More are refused. Default 65,536.
    pub requests_max: usize,
    /// Size of a log segment, in bytes, from 64 KiB to 1 GiB. There is at most one snapshot for each segment.
    /// Default 16 MiB.
    pub segment_size: u64,
    /// Maximum rate at which scrubbing reads the log or the snapshot, in bytes per second. Default 16 MiB.
    pub scrub_bytes_per_second: u64,
    /// Pause before each scrubbing pass; `None` for no regular passes. Default 10 min.
    pub scrub_interval: Option<Duration>,
    /// Pause between two comparisons of the replicas' states. Every start of a member causes one too. Default
    /// 10 min.
    pub compare_interval: Duration,
    /// Number of commands that are kept for a slow [`Subscription`](crate::Subscription), from 1 to 2^20. It
    /// is rounded up to a power of two. Default 1,024.
    pub subscription_capacity: usize,
}

impl Config {
    /// Creates the default configuration for the member `name` of a cluster with these initial members.
    pub fn new(cluster: &str, name: &str, members: impl IntoIterator<Item = Member>) -> Config {
        let default = RuntimeConfig::default();
        Config {
            cluster: cluster.to_owned(),
            name: name.to_owned(),
            members: members.into_iter().collect(),
            join: Vec::new(),
            data_dir: format!("{name}.data").into(),
            start: default.start,
            protocol: Protocol::default(),
            listen_peers: None,
            peer_secret_file: None,
            peer_transport_security: Security::default(),
            heartbeat: default.heartbeat,
            election_timeout: default.election_timeout,
            priority: default.priority,
            lease_reads: default.lease_reads,
            request_timeout: default.request_timeout,
            request_size_max: default.request_size_max,
            requests_max: default.requests_max,
            segment_size: default.segment_size,
            scrub_bytes_per_second: default.scrub_bytes_per_second,
            scrub_interval: default.scrub_interval,
            compare_interval: Duration::from_secs(600),
            subscription_capacity: 1024,
        }
    }

    /// Validates the configuration, and returns that of the runtime.
    pub(crate) fn to_runtime(&self) -> Result<RuntimeConfig, Error> {
        let mut config = RuntimeConfig {
            cluster: self.cluster.clone(),
            name: self.name.clone(),
            members: self.members.iter().map(Member::to_runtime).collect(),
            join: self.join.iter().map(Member::to_runtime).collect(),
            data_dir: self.data_dir.clone(),
            start: self.start,
            protocol: self.protocol.to_string(),
            listen_peers: self.listen_peers.as_ref().map(Address::to_string),
            peer_secret_file: self.peer_secret_file.clone(),
            peer_transport_security: self.peer_transport_security.clone(),
            heartbeat: self.heartbeat,
            election_timeout: self.election_timeout,
            priority: self.priority,
            lease_reads: self.lease_reads,
            request_timeout: self.request_timeout,
            request_size_max: self.request_size_max,
            requests_max: self.requests_max,
            segment_size: self.segment_size,
            scrub_bytes_per_second: self.scrub_bytes_per_second,
            scrub_interval: self.scrub_interval,
            compare_interval: Some(self.compare_interval),
            ..RuntimeConfig::default()
        };
        // Before the prefix is added, which would hide an empty name.
        let mut problems = config.problems();
        check_range("subscription-capacity", self.subscription_capacity as u64, 1..=1 << 20, &mut problems);
        config.cluster.insert_str(0, EMBEDDED_PREFIX);
        if problems.is_empty() { Ok(config) } else { Err(Error::Config(problems)) }
    }
}

/// A consensus protocol. All give the same guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Protocol {
    /// Raft.
    #[default]
    Raft,
    /// Multi-Paxos.
    MultiPaxos,
    /// Zab, the protocol of ZooKeeper.
    Zab,
    /// Viewstamped Replication. It cannot bootstrap a cluster of two members.
    Viewstamped,
}

impl Protocol {
    /// All protocols.
    pub const ALL: &[Protocol] =
        &[Protocol::Raft, Protocol::MultiPaxos, Protocol::Zab, Protocol::Viewstamped];
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protocol::Raft => "raft",
            Protocol::MultiPaxos => "multi-paxos",
            Protocol::Zab => "zab",
            Protocol::Viewstamped => "viewstamped",
        })
    }
}

/// Name and addresses of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Name: free text of at most 128 bytes.
    pub name: String,
    /// Address at which the other members reach this one.
    pub peers: Address,
    /// Address of the program's own API, if it has one. Synod only passes it on, see
    /// [`Handle::members`](crate::Handle::members).
    pub clients: Option<Address>,
}

impl Member {
    /// Creates a member without an address for clients.
    pub fn new(name: &str, peers: Address) -> Member {
        Member { name: name.to_owned(), peers, clients: None }
    }

    fn to_runtime(&self) -> MemberAddress {
        let clients = self.clients.as_ref().map(Address::to_string);
        MemberAddress { name: self.name.clone(), peers: self.peers.to_string(), clients }
    }
}

/// A host and a port, parsed from `host:port` or converted from a [`SocketAddr`]. A host name is resolved for
/// each connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Address(String);

/// Error of parsing an [`Address`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid address: {why}")]
pub struct InvalidAddress {
    pub(crate) text: String,
    pub(crate) why: String,
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Address, InvalidAddress> {
        match check_form(text) {
            Ok(()) => Ok(Address(text.to_owned())),
            Err(why) => Err(InvalidAddress { text: text.to_owned(), why: why.to_string() }),
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address(address.to_string())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_protocol_of_the_runtime_has_a_variant() {
        let names: Vec<String> = Protocol::ALL.iter().map(Protocol::to_string).collect();
        assert_eq!(names, synod_runtime::config::PROTOCOLS);
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        assert_eq!("n1.example:7".parse::<Address>().expect("valid").to_string(), "n1.example:7");
        let error = "nowhere".parse::<Address>().expect_err("it has no port").to_string();
        assert!(error.contains("\"nowhere\" is not a valid address: write host:port"), "{error}");
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let config = Config { subscription_capacity: 0, ..Config::new("", "one", []) };
        let error = config.to_runtime().expect_err("nothing fits").to_string();
        for problem in ["cluster: \"\" is not a valid name", "members: is empty", "subscription-capacity: 0"]
        {
            assert!(error.contains(problem), "{error}");
        }
    }
}
