//! Configuration of a member, and its validation.

use super::retention::{CompactionMode, Retention};
use super::tls::Security;
use serde::{Deserialize, Deserializer};
use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use synod_protocols::catalogue::{REPLICATED_LOGS, replicated_log};
use synod_replica::disk_space::Reserve;
use synod_replica::identity::{Digits, is_name};

/// Maximum number of members: votes and progress are counted in small sets.
pub const MEMBERS_MAX: usize = 31;
/// Maximum length of a cluster or member name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Upper limit of [`Config::request_size_max`], in bytes: a request has to fit into one peer frame.
pub const REQUEST_BYTES_MAX_MAX: usize = 16 << 20;
/// Consensus protocols that a member can run.
pub const PROTOCOLS: &[&str] = REPLICATED_LOGS;

/// Name and addresses of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MemberAddress {
    /// Member name: free text of at most [`NAME_BYTES_MAX`] bytes, as in `n1` or `berlin`. The cluster
    /// assigns the numeric id.
    pub name: String,
    /// Address for peers, `host:port`.
    pub peers: String,
    /// Address for clients, `host:port`. Clients see it in the member list and in redirects.
    #[serde(default)]
    pub clients: Option<String>,
}

impl FromStr for MemberAddress {
    type Err = String;

    /// Parses `n1=host:port` or `n1=host:port,host:port`: name, peer address, client address. The name is
    /// free text.
    fn from_str(text: &str) -> Result<Self, String> {
        let form =
            || format!("`{text}` is not a member: write n1=PEER-ADDRESS or n1=PEER-ADDRESS,CLIENT-ADDRESS");
        let (name, addresses) = text.rsplit_once('=').ok_or_else(form)?;
        let mut addresses = addresses.split(',').map(str::trim);
        let peers = addresses.next().filter(|address| !address.is_empty()).ok_or_else(form)?.to_owned();
        let clients = addresses.next().map(str::to_owned);
        if addresses.next().is_some() {
            return Err(form());
        }
        Ok(MemberAddress { name: name.trim().to_owned(), peers, clients })
    }
}

/// Behaviour of a member that starts with an empty data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Start {
    /// Found a new cluster, if all founding members are reachable and their directories are empty too.
    /// Otherwise the cluster already exists: the member needs a join token, or is refused because it has lost
    /// its disk.
    #[default]
    New,
    /// The cluster already exists. An empty directory means a lost disk and is refused, even if all
    /// directories are empty.
    Existing,
}

/// Configuration of a member. Every field except `members` has a default. [`Config::validate`] checks the
/// values.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Config {
    /// Cluster name. Members and data of clusters with different names never mix. Default `synod`.
    pub cluster: String,
    /// Name of this member, one of `members` or `join`. Default `n1`.
    pub name: String,
    /// Founding members. The list must be the same on all of them at the first start. Later it only provides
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
    /// Listen address for clients, `host:port`. Default: this member's `clients` address in `members`, or
    /// else `127.0.0.1:2379`.
    pub listen_clients: Option<String>,
    /// Listen address for peers, `host:port`. Default: this member's `peers` address in `members`.
    pub listen_peers: Option<String>,
    /// TLS of the client port, and of connections to other clusters, services and databases. Default none.
    pub client_transport_security: Security,
    /// TLS of the connections between members. Default none.
    pub peer_transport_security: Security,
    /// File with a secret that all members share, instead of certificates for the connections between them.
    /// Default none.
    pub peer_secret_file: Option<PathBuf>,
    /// Interval between heartbeats of an idle leader. Default 50 ms.
    #[serde(deserialize_with = "duration")]
    pub heartbeat: Duration,
    /// Minimum election timeout. Each timeout is drawn at random between this value and twice this value. At
    /// least three heartbeats. Default 1 s, as in etcd.
    #[serde(deserialize_with = "duration")]
    pub election_timeout: Duration,
    /// Time after which a client's request fails with a timeout. Default 4 s, because etcd's
    /// clients give up after 5 s.
    #[serde(deserialize_with = "duration")]
    pub request_timeout: Duration,
    /// Maximum request size in bytes, at most [`REQUEST_BYTES_MAX_MAX`]. Default 1.5 MiB, as in etcd.
    #[serde(deserialize_with = "size")]
    pub request_size_max: u64,
    /// Unit of `auto_compaction_retention`. Default `periodic`.
    pub auto_compaction_mode: CompactionMode,
    /// History of the etcd store that automatic compaction keeps: a period such as `30m`, or a number of
    /// revisions. Default `0`: no automatic compaction.
    pub auto_compaction_retention: String,
    /// Size of the state in bytes above which a member raises an alarm that refuses writes until a client
    /// disarms it, as in etcd. Default 0: no quota.
    #[serde(deserialize_with = "size")]
    pub quota_backend_bytes: u64,
    /// Maximum number of operations in each list of a transaction. Default 128, as in etcd.
    pub txn_ops_max: usize,
    /// Maximum number of pending requests. More are refused, and clients are told to slow down. Default
    /// 65,536.
    pub requests_max: usize,
    /// Maximum size of all pending commands, in bytes. More are refused, and clients are told to slow down.
    /// Default 64 MiB.
    #[serde(deserialize_with = "size")]
    pub request_buffer: u64,
    /// Maximum size of all answers that clients have not read yet, in bytes. More are refused. One connection
    /// may have a quarter of it. Default 256 MiB.
    #[serde(deserialize_with = "size")]
    pub answer_buffer: u64,
    /// Time after which a connection is closed if the client does not read its answers, or does not send the
    /// rest of a request. Default 30 s.
    #[serde(deserialize_with = "duration")]
    pub answer_timeout: Duration,
    /// Maximum number of client connections, at most three quarters of the process's limit of open files. For
    /// a new connection, the one that has been idle for the longest time is closed. One client address may
    /// have half of them, except loopback. Default 10,000.
    pub client_connections_max: usize,
    /// Maximum number of concurrent calls on one client connection. Default 4,096.
    pub client_streams_max: u32,
    /// Size of a log segment, in bytes. Default 16 MiB.
    #[serde(deserialize_with = "size")]
    pub segment_size: u64,
    /// Free disk space that is kept for deletions and compactions, in addition to what the member needs to
    /// store its state. With less, it raises the alarm `NOSPACE`. Default 1 GiB.
    #[serde(deserialize_with = "reserve")]
    pub disk_reserve: Reserve,
    /// Size of the state's caches for blocks and for records of keys, in bytes. Default 32 MiB.
    #[serde(deserialize_with = "size")]
    pub state_cache: u64,
    /// Maximum size of the state's changes that are not stored yet, in bytes, from 128 MiB to 4 GiB. Near it,
    /// the leader accepts writes more slowly. Default 256 MiB.
    #[serde(deserialize_with = "size")]
    pub state_buffer: u64,
    /// Maximum estimated memory for the deletion of a range or a lease, in bytes, from 1 MiB to 64 GiB. A
    /// larger deletion is refused. Default 512 MiB.
    #[serde(deserialize_with = "size")]
    pub delete_buffer: u64,
    /// Maximum estimated memory of each causal or eventual keyspace, in bytes, from 1 MiB to 512 MiB. Writes
    /// that add memory beyond it are refused. Default 128 MiB.
    #[serde(deserialize_with = "size")]
    pub weak_keyspace_quota: u64,
    /// Number of leases in the cluster at which this member refuses to grant more. Default 1,000,000.
    pub leases_max: usize,
    /// Maximum estimated memory of all users, roles and permissions, in bytes, from 1 MiB to 1 GiB. Changes
    /// that add memory beyond it are refused. Default 64 MiB.
    #[serde(deserialize_with = "size")]
    pub auth_quota: u64,
    /// Memory of the state's indexes above which the member raises the alarm `NOSPACE`, in bytes, from 1 MiB
    /// to 1 TiB. Default 128 MiB.
    #[serde(deserialize_with = "size")]
    pub state_index_quota: u64,
    /// Allowed origins: web pages that may send requests to this member, such as `https://example.org`.
    /// Default none.
    pub allow_origin: Vec<String>,
    /// Enables fault injection: `POST /fault` can then cut and delay this member's links. Not for production.
    /// Default off.
    pub fault_injection: bool,
    /// File to record this member's inputs to, for `synod replay`. Default none.
    pub flight_recorder: Option<PathBuf>,
    /// Maximum size of the recording, in bytes. Default 256 MiB.
    #[serde(deserialize_with = "size")]
    pub flight_recorder_size_max: u64,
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
            listen_clients: None,
            listen_peers: None,
            client_transport_security: Security::default(),
            peer_transport_security: Security::default(),
            peer_secret_file: None,
            heartbeat: Duration::from_millis(50),
            election_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(4),
            request_size_max: 1536 << 10,
            auto_compaction_mode: CompactionMode::default(),
            auto_compaction_retention: "0".to_owned(),
            quota_backend_bytes: 0,
            txn_ops_max: 128,
            requests_max: 65_536,
            request_buffer: 64 << 20,
            answer_buffer: 256 << 20,
            answer_timeout: Duration::from_secs(30),
            client_connections_max: 10_000,
            client_streams_max: 4_096,
            segment_size: 16 << 20,
            disk_reserve: Reserve::Bytes(1 << 30),
            state_cache: 32 << 20,
            state_buffer: 256 << 20,
            delete_buffer: 512 << 20,
            weak_keyspace_quota: 128 << 20,
            leases_max: 1_000_000,
            auth_quota: 64 << 20,
            state_index_quota: 128 << 20,
            allow_origin: Vec::new(),
            fault_injection: false,
            flight_recorder: None,
            flight_recorder_size_max: 256 << 20,
            priority: 1,
            lease_reads: false,
            seed: None,
        }
    }
}

impl Config {
    /// Validates everything that can be checked without touching disk or network.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut problems = Vec::new();
        self.check_cluster(&mut problems);
        self.check_members(&mut problems);
        self.check_times(&mut problems);
        self.check_sizes(&mut problems);
        self.check_security(&mut problems);
        let origins =
            self.allow_origin.iter().filter_map(|text| synod_http::origin::parse_origin(text).err());
        problems.extend(origins.map(|why| format!("allow-origin: {why}")));
        if problems.is_empty() { Ok(()) } else { Err(problems) }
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
                "members: is empty: list all founding members, this one included, such as n1=127.0.0.1:2380"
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
        // A member that joins lists the existing members, so only founding members are checked.
        if self.members.len() == 2 && !self.joins() && replicated_log(&self.protocol) == Some("viewstamped") {
            problems.push(
                "members: Viewstamped Replication needs 2f + 1 replicas to tolerate f failures, so two \
                 replicas tolerate none: found the cluster with one or three members"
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
                "name: {:?} is not among the members {}: correct it, or add a founding member to `members` \
                 and a joining member to `join`",
                self.name,
                known.join(", ")
            ));
        }
        for (option, address) in
            [("listen-clients", &self.listen_clients), ("listen-peers", &self.listen_peers)]
        {
            if let Some(address) = address {
                problems.extend(check_form(address).err().map(|why| invalid(option, address, &why)));
            }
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
        if !(Duration::from_millis(100)..=Duration::from_secs(3600)).contains(&self.answer_timeout) {
            problems
                .push(format!("answer-timeout: {:?} is out of range: use 100ms to 1h", self.answer_timeout));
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
        let retention = Retention::parse(self.auto_compaction_mode, &self.auto_compaction_retention);
        problems.extend(retention.err().map(|why| format!("auto-compaction-retention: {why}")));
        let mut within = |option: &str, value: u64, min: u64, max: u64| {
            if !(min..=max).contains(&value) {
                problems.push(format!("{option}: {value} is out of range: use {min} to {max}"));
            }
        };
        within("request-size-max", self.request_size_max, 1 << 10, REQUEST_BYTES_MAX_MAX as u64);
        within("txn-ops-max", self.txn_ops_max as u64, 1, 1 << 16);
        within("requests-max", self.requests_max as u64, 1, 1 << 24);
        within(
            "request-buffer",
            self.request_buffer,
            self.request_size_max.min(REQUEST_BYTES_MAX_MAX as u64),
            1 << 34,
        );
        within("answer-buffer", self.answer_buffer, 64 << 20, 1 << 36);
        within("client-connections-max", self.client_connections_max as u64, 1, 1 << 20);
        within("client-streams-max", u64::from(self.client_streams_max), 1, 1 << 20);
        within("segment-size", self.segment_size, 64 << 10, 1 << 30);
        within("state-buffer", self.state_buffer, 128 << 20, 4 << 30);
        within("delete-buffer", self.delete_buffer, 1 << 20, 1 << 36);
        // Checkpoints and repairs copy a whole keyspace in one step.
        within("weak-keyspace-quota", self.weak_keyspace_quota, 1 << 20, 512 << 20);
        within("leases-max", self.leases_max as u64, 1, 1 << 30);
        within("auth-quota", self.auth_quota, 1 << 20, 1 << 30);
        within("state-index-quota", self.state_index_quota, 1 << 20, 1 << 40);
        within("state-cache", self.state_cache, 1 << 20, 1 << 36);
        within("flight-recorder-size-max", self.flight_recorder_size_max, 1 << 16, u64::MAX);
    }

    fn check_security(&self, problems: &mut Vec<String>) {
        self.client_transport_security.check("client-transport-security", problems);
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

    /// Returns `https` if the client port uses TLS, otherwise `http`. The other members have the same scheme.
    #[doc(hidden)]
    pub fn client_scheme(&self) -> &'static str {
        if self.client_transport_security.cert_file.is_some() { "https" } else { "http" }
    }

    /// Returns the listen address for clients.
    pub fn client_address(&self) -> &str {
        self.listen_clients.as_deref().or_else(|| self.me()?.clients.as_deref()).unwrap_or("127.0.0.1:2379")
    }

    /// Returns the client address that the member tells clients and other clusters: its address in `members`,
    /// or else its listen address. A wildcard is replaced by the host of its address for peers.
    pub fn advertised_client_address(&self) -> Option<String> {
        let (me, listen) = (self.me()?, self.client_address());
        if me.clients.is_some() || !is_wildcard(listen) {
            return Some(me.clients.as_deref().unwrap_or(listen).to_owned());
        }
        Some(format!("{}:{}", me.peers.rsplit_once(':')?.0, listen.rsplit_once(':')?.1))
    }

    /// Returns the listen address for peers.
    pub fn peer_address(&self) -> &str {
        self.listen_peers.as_deref().or_else(|| Some(self.me()?.peers.as_str())).unwrap_or("127.0.0.1:2380")
    }

    /// True if this member joins an existing cluster.
    pub(crate) fn joins(&self) -> bool {
        self.token.is_some() || self.join.iter().any(|member| member.name == self.name)
    }

    /// Returns all configured members, both founding and joined.
    #[doc(hidden)]
    pub fn known(&self) -> impl Iterator<Item = &MemberAddress> {
        self.members.iter().chain(&self.join)
    }

    pub(crate) fn me(&self) -> Option<&MemberAddress> {
        self.known().find(|member| member.name == self.name)
    }
}

fn check_name(what: &str, name: &str, problems: &mut Vec<String>) {
    if name.len() > NAME_BYTES_MAX || !is_name(name) {
        problems.push(format!(
            "{what}: {name:?} is not a valid name: use 1 to {NAME_BYTES_MAX} bytes of printable text, without \
             white space at its ends"
        ));
    }
}

fn invalid(what: &str, address: &str, why: &str) -> String {
    format!("{what}: {address:?} is not a valid address: {why}")
}

/// Checks that an address has the form `host:port`, and that others can connect to it.
pub fn check_advertised(address: &str) -> Result<(), String> {
    check_form(address)?;
    if is_wildcard(address) {
        let why = "nobody can connect to a wildcard: write the name or the address of the member's machine. \
                   To listen on all interfaces, set --listen-peers and --listen-clients";
        return Err(why.to_owned());
    }
    Ok(())
}

/// True if the host of an address stands for all interfaces, as `0.0.0.0` and `[::]` do.
fn is_wildcard(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    // Resolvers also accept short forms, such as `0`.
    host.chars().all(|c| matches!(c, '0' | '.'))
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_unspecified())
}

/// Checks that an address has the form `host:port`. Host names are resolved later, so that a temporary DNS
/// failure does not prevent a start.
fn check_form(address: &str) -> Result<(), String> {
    let form = || "write host:port, such as 127.0.0.1:2380".to_owned();
    if address.contains("://") {
        let why = "write host:port, without http:// or https://: the TLS options decide about encryption";
        return Err(why.to_owned());
    }
    let (host, port) = address.rsplit_once(':').ok_or_else(form)?;
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err("write an IPv6 address in brackets, followed by the port, such as [::1]:2380".to_owned());
    }
    let is_text = |c: char| !c.is_whitespace() && !c.is_control() && c != ',' && c != '/';
    if host.is_empty() || !host.chars().all(is_text) || port.parse::<u16>().is_err() {
        return Err(form());
    }
    Ok(())
}

/// Parses a duration: a number and `ns`, `us`, `ms`, `s`, `m` or `h`, as in `200ms` or `1.5s`.
///
/// # Errors
/// A message with the expected syntax.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    const UNITS: [(&str, f64); 6] =
        [("ns", 1e-9), ("us", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];
    let (number, unit) = split_unit(text);
    UNITS
        .iter()
        .find(|(name, _)| *name == unit)
        .and_then(|(_, factor)| Duration::try_from_secs_f64(number? * factor).ok())
        .ok_or_else(|| format!("{text:?} is not a duration: write a number and a unit, such as 200ms or 5s"))
}

/// Parses a size in bytes: a number, alone or with `B`, `KiB`, `MiB`, `GiB`, `kB`, `MB` or `GB`, as in
/// `64MiB`.
///
/// # Errors
/// A message with the expected syntax.
pub fn parse_size(text: &str) -> Result<u64, String> {
    const UNITS: [(&str, u64); 8] = [
        ("", 1),
        ("B", 1),
        ("KiB", 1 << 10),
        ("MiB", 1 << 20),
        ("GiB", 1 << 30),
        ("kB", 1_000),
        ("MB", 1_000_000),
        ("GB", 1_000_000_000),
    ];
    let (number, unit) = split_unit(text);
    UNITS
        .iter()
        .find(|(name, _)| *name == unit)
        .zip(number)
        .map(|((_, factor), number)| number * *factor as f64)
        .filter(|bytes| *bytes >= 0.0 && *bytes < u64::MAX as f64)
        .map(|bytes| bytes as u64)
        .ok_or_else(|| format!("{text:?} is not a size: write a number and a unit, such as 64MiB"))
}

/// Parses a reserve: a size, as in `2GiB`, or a percentage of at most 50, as in `5%`.
fn parse_reserve(text: &str) -> Result<Reserve, String> {
    let Some(percent) = text.trim().strip_suffix('%') else { return parse_size(text).map(Reserve::Bytes) };
    let percent = percent.trim().parse::<u8>().ok().filter(|percent| *percent <= 50);
    percent
        .map(Reserve::Percent)
        .ok_or_else(|| format!("{text:?} is not a reserve: write a size such as 2GiB, or 0% to 50%"))
}

fn split_unit(text: &str) -> (Option<f64>, &str) {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    (text[..end].parse().ok(), text[end..].trim())
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    parse_duration(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

fn reserve<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Reserve, D::Error> {
    parse_reserve(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    struct Size;
    impl serde::de::Visitor<'_> for Size {
        type Value = u64;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a size, such as \"64MiB\" or a number of bytes")
        }
        fn visit_u64<E: serde::de::Error>(self, bytes: u64) -> Result<u64, E> {
            Ok(bytes)
        }
        fn visit_i64<E: serde::de::Error>(self, bytes: i64) -> Result<u64, E> {
            u64::try_from(bytes).map_err(|_| E::custom(format!("{bytes} is not a size")))
        }
        fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<u64, E> {
            parse_size(text).map_err(E::custom)
        }
    }
    deserializer.deserialize_any(Size)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Config {
        let members = ["n1=127.0.0.1:1", "n2=127.0.0.1:2", "n3=127.0.0.1:3,127.0.0.1:4"];
        Config {
            members: members.iter().map(|m| m.parse().expect("a member")).collect(),
            ..Config::default()
        }
    }

    fn certified(trusted_ca_file: Option<PathBuf>) -> Security {
        let (cert_file, key_file) = (Some("a.pem".into()), Some("a.key".into()));
        Security { cert_file, key_file, trusted_ca_file, ..Security::default() }
    }

    fn problem(change: impl FnOnce(&mut Config)) -> String {
        let mut config = three();
        assert_eq!(config.validate(), Ok(()));
        change(&mut config);
        let problems = config.validate().expect_err("this does not fit");
        assert_eq!(problems.len(), 1, "one line for one problem: {problems:?}");
        problems[0].clone()
    }

    #[test]
    fn each_problem_is_one_line_that_names_its_option_and_remedy() {
        let cases = [
            (problem(|c| c.cluster.clear()), "cluster: \"\" is not a valid name"),
            (problem(|c| c.token = Some("abc".into())), "token: is not 64 hexadecimal digits"),
            (problem(|c| c.members[1].peers = "fd00::2:2380".into()), "write an IPv6 address in brackets"),
            (
                problem(|c| c.protocol = "gossip".into()),
                "protocol: \"gossip\" is unknown: use one of raft, multi-paxos, zab, viewstamped",
            ),
            (problem(|c| c.members.clear()), "members: is empty: list all founding members"),
            (
                problem(|c| {
                    c.protocol = "vr".into();
                    c.members.truncate(2);
                }),
                "two replicas tolerate none: found the cluster with one or three",
            ),
            (problem(|c| c.name = "n4".into()), "name: \"n4\" is not among the members n1, n2, n3"),
            (problem(|c| c.members[1].name = " two".into()), "members: \" two\" is not a valid name"),
            (
                problem(|c| c.members[1].peers = "127.0.0.1:1".into()),
                "the address 127.0.0.1:1 is listed twice",
            ),
            (
                problem(|c| c.listen_peers = Some("2380".into())),
                "listen-peers: \"2380\" is not a valid address",
            ),
            (problem(|c| c.heartbeat = Duration::from_millis(500)), "less than three heartbeats"),
            (problem(|c| c.request_timeout = Duration::from_millis(1)), "request-timeout: 1ms"),
            (problem(|c| c.request_size_max = 1 << 30), "request-size-max: 1073741824 is out of range"),
            (problem(|c| c.segment_size = 1), "segment-size: 1 is out of range"),
            (
                problem(|c| c.auto_compaction_retention = "1ms".into()),
                "auto-compaction-retention: \"1ms\" is too",
            ),
            (problem(|c| c.allow_origin = vec!["*".into()]), "allow-origin: \"*\" is not an origin"),
            (
                problem(|c| c.client_transport_security.client_cert_auth = true),
                "client-transport-security: cert-file is not set",
            ),
            (
                problem(|c| c.peer_transport_security = certified(None)),
                "peer-transport-security: trusted-ca-file is not set",
            ),
            (
                problem(|c| {
                    c.peer_transport_security = certified(Some("ca.pem".into()));
                    c.peer_secret_file = Some("secret".into());
                }),
                "peer-secret-file: is not needed with certificates",
            ),
        ];
        for (said, expected) in cases {
            assert!(said.contains(expected), "{said:?} does not say {expected:?}");
            assert!(!said.contains('\n'));
        }
    }

    #[test]
    fn host_names_are_not_resolved_and_a_replaced_members_address_can_be_reused() {
        let mut config = three();
        config.members[1].peers = "nobody.invalid:2380".into();
        config.join = vec!["spare=127.0.0.1:3,127.0.0.1:4".parse().expect("a member")];
        assert_eq!(config.validate(), Ok(()));
        assert!(!config.joins());
        config.name = "spare".into();
        assert!(config.joins());
    }

    #[test]
    fn durations_and_sizes_are_parsed_with_their_units() {
        assert_eq!(parse_duration("200ms"), Ok(Duration::from_millis(200)));
        assert_eq!(parse_duration("1.5 s"), Ok(Duration::from_millis(1500)));
        assert!(parse_duration("200").is_err());
        assert!(parse_duration("fast").is_err());
        assert_eq!(parse_size("64MiB"), Ok(64 << 20));
        assert_eq!(parse_size("1.5 MiB"), Ok(1536 << 10));
        assert_eq!(parse_size("17"), Ok(17));
        assert!(parse_size("64 bananas").is_err());
        assert!(parse_size("-1").is_err());
        assert_eq!(parse_reserve("2GiB"), Ok(Reserve::Bytes(2 << 30)));
        assert_eq!(parse_reserve(" 5 % "), Ok(Reserve::Percent(5)));
        assert!(
            parse_reserve("51%").is_err() && parse_reserve("-1%").is_err() && parse_reserve("x").is_err()
        );
    }

    #[test]
    fn unknown_fields_of_a_configuration_are_refused() {
        let json = r#"{"name": "n2", "election-timeout": "300ms", "segment-size": "1MiB", "request-buffer": 1048576,
                       "members": [{"name": "n2", "peers": "127.0.0.1:2380"}]}"#;
        let config: Config = serde_json::from_str(json).expect("a configuration");
        assert_eq!(config.election_timeout, Duration::from_millis(300));
        assert_eq!((config.segment_size, config.request_buffer), (1 << 20, 1 << 20));
        let error = serde_json::from_str::<Config>(r#"{"elections": "300ms"}"#).expect_err("unknown");
        assert!(error.to_string().contains("unknown field `elections`"), "{error}");
    }

    #[test]
    fn a_member_address_is_parsed() {
        let member: MemberAddress = "n3=a:1,b:2".parse().expect("a member");
        assert_eq!((member.name.as_str(), member.peers.as_str()), ("n3", "a:1"));
        assert_eq!(member.clients.as_deref(), Some("b:2"));
        for text in ["n3", "n3=", "n3=a:1,b:2,c:3"] {
            assert!(text.parse::<MemberAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_wildcard_is_not_the_address_of_a_member() {
        for wildcard in ["0.0.0.0:9", "0:9", "[::]:9", "[0:0::0]:9", "[::ffff:0.0.0.0]:9"] {
            for member in [format!("n1={wildcard}"), format!("n1=a:1,{wildcard}")] {
                let config = Config { members: vec![member.parse().expect("a member")], ..Config::default() };
                let problems = config.validate().expect_err("it is refused");
                assert!(problems[0].contains("wildcard"), "{problems:?}");
            }
        }
    }

    #[test]
    fn the_advertised_address_is_never_a_wildcard() {
        for (member, listen, advertised) in [
            ("n1=a:1,b:2", Some("0.0.0.0:3"), "b:2"),
            ("n1=a:1,b:2", Some("10.0.0.1:3"), "b:2"),
            ("n1=a:1", Some("10.0.0.1:3"), "10.0.0.1:3"),
            ("n1=a:1", Some("0.0.0.0:3"), "a:3"),
            ("n1=[::1]:1", Some("[::]:3"), "[::1]:3"),
            ("n1=a:1", None, "127.0.0.1:2379"),
        ] {
            let members = vec![member.parse().expect("a member")];
            let config = Config { members, listen_clients: listen.map(str::to_owned), ..Config::default() };
            assert_eq!(config.advertised_client_address().as_deref(), Some(advertised));
        }
    }

    #[test]
    fn an_address_has_a_port_and_no_scheme() {
        for valid in ["10.0.0.1:2380", "n1.example:2380", "[::1]:2380"] {
            assert_eq!(check_form(valid), Ok(()), "{valid}");
        }
        for (address, expected) in [
            ("https://10.0.0.1:2380", "without http:// or https://"),
            ("::1:2380", "in brackets"),
            ("10.0.0.1", "write host:port"),
            ("10.0.0.1:99999", "write host:port"),
        ] {
            let error = check_form(address).expect_err("invalid");
            assert!(error.contains(expected), "{address}: {error}");
        }
    }
}
