//! Configuration of the runtime, and its validation. The server and the library convert theirs into it.

mod address;
mod settings;
pub mod units;

pub use address::{MemberAddress, check_advertised, check_form, is_wildcard};
pub use settings::Settings;

use crate::tls::Security;
use address::invalid;
use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;
use synod_protocols::catalogue::{REPLICATED_LOGS, replicated_log};
use synod_replica::identity::{Digits, is_name};
use synod_storage::Owner;

/// Maximum number of members: votes and progress are counted in small sets.
pub const MEMBERS_MAX: usize = 31;
/// Maximum length of a cluster or member name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Upper limit of [`Config::request_size_max`], in bytes: a request has to fit into one peer frame.
pub const REQUEST_BYTES_MAX_MAX: usize = 16 << 20;
/// Consensus protocols that a member can run.
pub const PROTOCOLS: &[&str] = REPLICATED_LOGS;
/// Minimum of [`Config::peer_timeout`]. The kernel counts keep-alives in seconds.
const PEER_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Error of parsing an address, a duration or a size. The message has the expected form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(pub String);

/// Behaviour of a member that starts with an empty data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Start {
    /// Found a new cluster, if all initial members are reachable and their directories are empty too.
    /// Otherwise the cluster already exists: the member needs a join token, or is refused because it has lost
    /// its disk.
    #[default]
    New,
    /// The cluster already exists. An empty directory means a lost disk and is refused, even if all
    /// directories are empty.
    Existing,
}

/// Configuration of a member's runtime. Every field except `members` has a default.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Cluster name. Members and data of clusters with different names never mix. Default `synod`.
    pub cluster: String,
    /// Name of this member, one of `members` or `join`. Default `n1`.
    pub name: String,
    /// Initial members. The list must be the same on all of them at the first start. Later it only provides
    /// addresses.
    pub members: Vec<MemberAddress>,
    /// Members that joined later, including this one if it did. Provides their addresses. Default none.
    pub join: Vec<MemberAddress>,
    /// Join token, as printed by `synod member add` and `synod member replace`. It admits this member to an
    /// existing cluster, once, with an empty data directory. Default none.
    pub token: Option<String>,
    /// Directory of this member's log and state. Default `synod.data`.
    pub data_dir: PathBuf,
    /// Consensus protocol, one of [`PROTOCOLS`]. Default `raft`.
    pub protocol: String,
    /// Behaviour with an empty data directory. Default `new`.
    pub start: Start,
    /// Listen address for peers, `host:port`. Default: this member's `peers` address in `members`.
    pub listen_peers: Option<String>,
    /// Additional URLs at which clients reach this member. Default none.
    pub other_client_urls: Vec<String>,
    /// TLS of the connections between members. Default none.
    pub peer_transport_security: Security,
    /// File with a secret that all members share, instead of certificates for the connections between them.
    /// Default none.
    pub peer_secret_file: Option<PathBuf>,
    /// True if peers on other machines may connect without certificates or a secret. Only `synod etcd` sets
    /// it, for peer URLs with `http://`. Default off.
    pub allows_plain_peers: bool,
    /// True if connections between members are encrypted even without certificates or a secret, like with
    /// etcd's `--peer-auto-tls`. Default off.
    pub peer_auto_tls: bool,
    /// Flags of the TLS options in use that keep strangers from the data, without their dashes. New members
    /// and later starts must have them too. Default none.
    pub protections: Vec<String>,
    /// True if the member starts even if it lacks such an option. Default off.
    pub allows_weaker_tls: bool,
    /// Interval between heartbeats of an idle leader. Default 50 ms.
    pub heartbeat: Duration,
    /// Minimum election timeout. Each timeout is drawn at random between this value and twice this value. At
    /// least three heartbeats. Default 1 s, as in etcd.
    pub election_timeout: Duration,
    /// Time after which a client's request fails with a timeout. Default 4 s, because etcd's
    /// clients give up after 5 s.
    pub request_timeout: Duration,
    /// Maximum request size in bytes, at most [`REQUEST_BYTES_MAX_MAX`]. Default 1.5 MiB, as in etcd.
    pub request_size_max: u64,
    /// Maximum number of pending requests. More are refused, and clients are told to slow down. Default
    /// 65,536.
    pub requests_max: usize,
    /// Maximum size of all pending commands, in bytes. More are refused, and clients are told to slow down.
    /// Default 64 MiB.
    pub request_buffer: u64,
    /// Maximum size of all answers that clients have not read yet, in bytes. More are refused. One connection
    /// may have a quarter of it. Default 256 MiB.
    pub answer_buffer: u64,
    /// Size of a log segment, in bytes. Default 16 MiB.
    pub segment_size: u64,
    /// Maximum rate at which scrubbing reads the logs, in bytes per second. Default 16 MiB.
    pub scrub_bytes_per_second: u64,
    /// Pause before each scrubbing pass; `None` for no regular passes. Default 10 min.
    pub scrub_interval: Option<Duration>,
    /// Pause between two comparisons of the members' states. It needs a state machine with digests. Default
    /// none.
    pub compare_interval: Option<Duration>,
    /// Maximum estimated memory for the deletion of a range or a lease, in bytes, from 1 MiB to 64 GiB. A
    /// larger deletion is refused. Default 512 MiB.
    pub delete_buffer: u64,
    /// Maximum estimated memory of each causal or eventual keyspace, in bytes, from 1 MiB to 512 MiB. Writes
    /// that add memory beyond it are refused. Default 128 MiB.
    pub weak_keyspace_quota: u64,
    /// Election priority. Among the members that could lead, the one with the highest number is preferred. A
    /// member with 0 leads only if no other can. Default 1.
    pub priority: u8,
    /// Enables lease reads: the leader answers reads without asking a majority. Safe only if the members'
    /// clocks run at nearly the same rate. Must be the same on all members. Default off.
    pub lease_reads: bool,
    /// Seed for this process's random numbers. Default: drawn from the operating system.
    pub seed: Option<u64>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            cluster: "synod".to_owned(),
            name: "n1".to_owned(),
            members: Vec::new(),
            join: Vec::new(),
            token: None,
            data_dir: PathBuf::from("synod.data"),
            protocol: "raft".to_owned(),
            start: Start::New,
            listen_peers: None,
            other_client_urls: Vec::new(),
            peer_transport_security: Security::default(),
            peer_secret_file: None,
            allows_plain_peers: false,
            protections: Vec::new(),
            allows_weaker_tls: false,
            peer_auto_tls: false,
            heartbeat: Duration::from_millis(50),
            election_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(4),
            request_size_max: 1536 << 10,
            requests_max: 65_536,
            request_buffer: 64 << 20,
            answer_buffer: 256 << 20,
            segment_size: 16 << 20,
            scrub_bytes_per_second: 16 << 20,
            scrub_interval: Some(Duration::from_secs(600)),
            compare_interval: None,
            delete_buffer: 512 << 20,
            weak_keyspace_quota: 128 << 20,
            priority: 1,
            lease_reads: false,
            seed: None,
        }
    }
}

impl Config {
    /// Returns one line for each problem that can be found without touching disk or network.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        self.check_cluster(&mut problems);
        self.check_members(&mut problems);
        self.check_times(&mut problems);
        self.check_sizes(&mut problems);
        self.check_security(&mut problems);
        problems
    }

    /// True if this member joins an existing cluster.
    pub fn joins(&self) -> bool {
        self.token.is_some() || self.join.iter().any(|member| member.name == self.name)
    }

    /// Returns all configured members, both initial and joined.
    pub(crate) fn known(&self) -> impl Iterator<Item = &MemberAddress> {
        self.members.iter().chain(&self.join)
    }

    /// Returns the entry of this member.
    pub fn me(&self) -> Option<&MemberAddress> {
        self.known().find(|member| member.name == self.name)
    }

    /// Returns the listen address for peers.
    pub(crate) fn peer_address(&self) -> &str {
        self.listen_peers.as_deref().or_else(|| Some(self.me()?.peers.as_str())).unwrap_or("127.0.0.1:2380")
    }

    /// Returns the time that a message to a peer and its response may take. All timeouts of connections
    /// between members derive from it, because operators raise the election timeout for a slow network.
    pub(crate) fn peer_timeout(&self) -> Duration {
        self.election_timeout.max(PEER_TIMEOUT_MIN)
    }

    /// Returns the time for a new connection to a peer, which takes up to five round trips.
    pub(crate) fn handshake_timeout(&self) -> Duration {
        2 * self.peer_timeout()
    }

    pub(crate) fn owner(&self) -> Owner<'_> {
        let has_started = self.start == Start::Existing;
        Owner { cluster: &self.cluster, protocol: &self.protocol, member: &self.name, has_started }
    }

    fn check_cluster(&self, problems: &mut Vec<String>) {
        check_name("cluster", &self.cluster, problems);
        if replicated_log(&self.protocol).is_none() {
            problems.push(format!(
                "protocol: {:?} is unknown: use one of {}",
                self.protocol,
                PROTOCOLS.join(", ")
            ));
        }
        if self.token.as_deref().is_some_and(|token| Digits::parse(token.trim()).is_none()) {
            problems.push(
                "token: is not 64 hexadecimal digits: copy it from the output of `synod member add`"
                    .to_owned(),
            );
        }
        if self.data_dir.as_os_str().is_empty() {
            problems.push("data-dir: is empty: set a directory that only this member uses".to_owned());
        }
    }

    fn check_members(&self, problems: &mut Vec<String>) {
        if self.members.is_empty() {
            problems.push(
                "members: is empty: list all initial members, this one included, such as n1=127.0.0.1:2380"
                    .to_owned(),
            );
            return;
        }
        if self.members.len() > MEMBERS_MAX {
            problems.push(format!(
                "members: {} members are too many: use at most {MEMBERS_MAX}",
                self.members.len()
            ));
        }
        // A member that joins lists the existing members, so only initial members are checked.
        if self.members.len() == 2 && !self.joins() && replicated_log(&self.protocol) == Some("viewstamped") {
            problems.push(
                "members: Viewstamped Replication needs 2f + 1 replicas to tolerate f failures, so two \
                 replicas tolerate none: bootstrap the cluster with one or three members"
                    .to_owned(),
            );
        }
        let mut names = HashSet::new();
        // A joining member may reuse the address of the member that it replaces.
        for (option, members) in [("members", &self.members), ("join", &self.join)] {
            let mut addresses = HashSet::new();
            for member in members {
                check_name(option, &member.name, problems);
                if !names.insert(&member.name) {
                    problems.push(format!("{option}: {} is listed twice", member.name));
                }
                for address in [Some(&member.peers), member.clients.as_ref()].into_iter().flatten() {
                    let what = format!("{option}: {}", member.name);
                    problems.extend(check_advertised(address).err().map(|why| invalid(&what, address, &why)));
                    if !addresses.insert(address) {
                        problems.push(format!("{option}: the address {address} is listed twice"));
                    }
                }
            }
        }
        if !names.contains(&self.name) {
            let known: Vec<&str> =
                self.members.iter().chain(&self.join).map(|member| member.name.as_str()).collect();
            problems.push(format!(
                "name: {:?} is not among the members {}: correct it, or add an initial member to `members` \
                 and a joining member to `join`",
                self.name,
                known.join(", ")
            ));
        }
        if let Some(address) = &self.listen_peers {
            check_listen("listen-peers", address, problems);
        }
    }

    fn check_times(&self, problems: &mut Vec<String>) {
        if self.heartbeat < Duration::from_millis(1) {
            problems.push("heartbeat: is too short: use at least 1 ms".to_owned());
        }
        if self.election_timeout < self.heartbeat * 3 {
            problems.push(format!(
                "election-timeout: {:?} is less than three heartbeats of {:?}, so one late heartbeat would \
                 cause an election: use a longer timeout",
                self.election_timeout, self.heartbeat
            ));
        }
        if self.election_timeout > Duration::from_secs(60) {
            problems
                .push(format!("election-timeout: {:?} is too long: use at most 60 s", self.election_timeout));
        }
        if self.request_timeout < self.election_timeout {
            problems.push(format!(
                "request-timeout: {:?} is less than the election timeout of {:?}, so requests would fail \
                 during each election: use a longer timeout",
                self.request_timeout, self.election_timeout
            ));
        }
    }

    fn check_sizes(&self, problems: &mut Vec<String>) {
        let mut within =
            |option: &str, value: u64, min: u64, max: u64| check_range(option, value, min..=max, problems);
        within("request-size-max", self.request_size_max, 1 << 10, REQUEST_BYTES_MAX_MAX as u64);
        within("requests-max", self.requests_max as u64, 1, 1 << 24);
        within(
            "request-buffer",
            self.request_buffer,
            self.request_size_max.min(REQUEST_BYTES_MAX_MAX as u64),
            1 << 34,
        );
        within("answer-buffer", self.answer_buffer, 64 << 20, 1 << 36);
        within("segment-size", self.segment_size, 64 << 10, 1 << 30);
        within("scrub-bytes-per-second", self.scrub_bytes_per_second, 1 << 10, 1 << 40);
        within("delete-buffer", self.delete_buffer, 1 << 20, 1 << 36);
        // Checkpoints and repairs copy a whole keyspace in one step.
        within("weak-keyspace-quota", self.weak_keyspace_quota, 1 << 20, 512 << 20);
    }

    fn check_security(&self, problems: &mut Vec<String>) {
        let peers = &self.peer_transport_security;
        peers.check("peer-transport-security", problems);
        if peers.cert_file.is_some() && peers.trusted_ca_file.is_none() {
            problems.push(
                "peer-transport-security: trusted-ca-file is not set, but members always verify each other: \
                 set it to the authority that signs their certificates"
                    .to_owned(),
            );
        }
        if peers.cert_file.is_some() && self.peer_secret_file.is_some() {
            problems.push(
                "peer-secret-file: is not needed with certificates for peers: remove one of both".to_owned(),
            );
        }
    }
}

/// Adds a problem if the value of an option is outside its range.
pub fn check_range(option: &str, value: u64, range: RangeInclusive<u64>, problems: &mut Vec<String>) {
    if !range.contains(&value) {
        problems.push(format!("{option}: {value} is out of range: use {} to {}", range.start(), range.end()));
    }
}

/// Adds a problem if the value of an option is not a listen address.
pub fn check_listen(option: &str, address: &str, problems: &mut Vec<String>) {
    problems.extend(check_form(address).err().map(|why| invalid(option, address, &why)));
}

fn check_name(what: &str, name: &str, problems: &mut Vec<String>) {
    if name.len() > NAME_BYTES_MAX || !is_name(name) {
        problems.push(format!(
            "{what}: {name:?} is not a valid name: use 1 to {NAME_BYTES_MAX} bytes of printable text, without \
             white space at its ends"
        ));
    }
}
