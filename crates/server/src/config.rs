//! Configuration of a server, with the names of its file and its flags.

mod consul;
mod http_api;
mod retention;
mod units;
mod url;
mod zookeeper;

pub use http_api::HttpApiConfig;
pub use retention::CompactionMode;
pub(crate) use retention::Retention;
pub use units::{parse_duration, parse_size};
pub use url::Url;
pub use zookeeper::ZooKeeperConfig;

use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;
use synod_etcd::auth::{AuthLimits, NAME_BYTES_MAX};
use synod_etcd::{CommandLimits, KEY_BYTES_MAX, Limits, TXN_DEPTH_MAX};
use synod_replica::disk_space::Reserve;
use synod_runtime::config::{
    Config as RuntimeConfig, MEMBERS_MAX, MemberAddress, Start, check_listen, check_range, is_wildcard,
};
use synod_runtime::tls::Security;
use synod_storage::state::StateOptions;
use units::{duration, reserve, size};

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
    /// Consensus protocol, one of [`PROTOCOLS`](crate::PROTOCOLS). Default `raft`.
    pub protocol: String,
    /// Behaviour with an empty data directory. Default `new`.
    pub start: Start,
    /// Listen address for clients, `host:port`. Default: this member's `clients` address in `members`, or
    /// else `127.0.0.1:2379`.
    pub listen_clients: Option<String>,
    /// Several listen addresses for clients, in place of `listen_clients`. Each uses TLS if its scheme says
    /// so. Clients are told the scheme of the first. Default none.
    pub listen_client_urls: Vec<Url>,
    /// Further listen addresses, which serve only metrics and health checks. Default none.
    pub listen_metrics_urls: Vec<Url>,
    /// Listen address for peers, `host:port`. Default: this member's `peers` address in `members`.
    pub listen_peers: Option<String>,
    /// Limits of keyspaces, transactions and sagas.
    pub http_api: HttpApiConfig,
    /// Ports for ZooKeeper's clients. Default none.
    pub zookeeper: ZooKeeperConfig,
    /// TLS of the client port, and of connections to other clusters, services and databases. Default none.
    pub client_transport_security: Security,
    /// True if the common name of a client's certificate counts as a user. Default on.
    pub certificate_login: bool,
    /// TLS of the connections between members. Default none.
    pub peer_transport_security: Security,
    /// File with a secret that all members share, instead of certificates for the connections between them.
    /// Default none.
    pub peer_secret_file: Option<PathBuf>,
    /// File with the secret that `synod group add` needs. It founds a further group of another cluster, and
    /// appends `.further-group` to `cluster`. Clients are refused until the group is added. Default none.
    pub group_secret_file: Option<PathBuf>,
    /// True if peers on other machines may connect without certificates or a secret. Only `synod etcd` sets
    /// it, for peer URLs with `http://`. Default off.
    #[serde(skip)]
    pub allows_plain_peers: bool,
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
    /// Maximum request size in bytes, at most 16 MiB. Default 1.5 MiB, as in etcd.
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
    /// Maximum number of operations in each list of an etcd transaction, and of writes in a keyspace's batch.
    /// Default 128, as in etcd.
    pub txn_ops_max: usize,
    /// Maximum number of keys that a transaction visits, from 1,000 to 100,000,000. Default 100,000.
    pub txn_keys_max: u64,
    /// Maximum number of levels of a transaction, from 1 to 42. Default 42.
    pub txn_depth_max: usize,
    /// Maximum length of a key that is put into the etcd store, from 64 to 65,520 bytes. Default 65,520.
    #[serde(deserialize_with = "size")]
    pub key_size_max: u64,
    /// Maximum size of the answer to Range, in bytes, from 32 MiB to 2 GiB. Default 2 GiB.
    #[serde(deserialize_with = "size")]
    pub answer_size_max: u64,
    /// Number of compactions that a range survives while it is sent, from 1 to 1,000,000. Default 8.
    pub answer_compactions_max: u32,
    /// Maximum size of a gRPC call's headers, in bytes, from 8 KiB to 64 KiB. Default 16 KiB.
    #[serde(deserialize_with = "size")]
    pub header_size_max: u64,
    /// Maximum size of the path, query and headers of an HTTP/1.1 request, in bytes, from 48 KiB to 1 MiB.
    /// Default 48 KiB.
    #[serde(deserialize_with = "size")]
    pub http_header_size_max: u64,
    /// Maximum number of values in a body of etcd's JSON API, from 1,000 to 10,000,000. Default 100,000.
    pub json_values_max: usize,
    /// Maximum estimated memory of one user or role, in bytes, from 64 KiB to 16 MiB. Default 4 MiB.
    #[serde(deserialize_with = "size")]
    pub auth_record_size_max: u64,
    /// Maximum length of the name of a new user or role, from 16 to 1,024 bytes. Default 1,024.
    #[serde(deserialize_with = "size")]
    pub auth_name_size_max: u64,
    /// Maximum number of passwords that wait for their hash, from 1 to 1,000,000. Default 1,000.
    pub logins_max: usize,
    /// Maximum number of backups that this member sends at a time, from 1 to 16. Default 2.
    pub snapshots_max: usize,
    /// Number of learners at which this member refuses to add more, from 1 to 30. Default 1, as in etcd.
    pub learners_max: usize,
    /// Maximum number of clients of `/events`, from 1 to 1,024. Default 16.
    pub event_streams_max: usize,
    /// Number of unread events above which a client of `/events` is disconnected, from 1 to 1,000,000.
    /// Default 4,096.
    pub event_backlog_max: usize,
    /// Maximum size of a result that is built as a whole, in bytes, from 32 MiB to 1 GiB: that of a
    /// transaction or a deletion, or the keys of a sorted range. Default 64 MiB.
    #[serde(deserialize_with = "size")]
    pub result_size_max: u64,
    /// Interval of progress notifications for watchers without changes, from 100 ms to 30 days. Default
    /// 10 min, as in etcd.
    #[serde(deserialize_with = "duration")]
    pub watch_progress_notify_interval: Duration,
    /// Maximum number of watchers. Default 1,000,000.
    pub watchers_max: usize,
    /// Maximum number of open streams from loopback. Any other client address may have half as many. Default
    /// 262,144.
    pub open_streams_max: usize,
    /// Maximum number of pending requests. More are refused, and clients are told to slow down. Default
    /// 65,536.
    pub requests_max: usize,
    /// Maximum size of all pending commands, in bytes. More are refused, and clients are told to slow down.
    /// Default 64 MiB.
    #[serde(deserialize_with = "size")]
    pub request_buffer: u64,
    /// Maximum size of all answers that clients have not read yet, in bytes. More reads wait. One connection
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
    /// Maximum rate at which scrubbing reads the state, in bytes per second. The logs have the same limit.
    /// Default 16 MiB.
    #[serde(deserialize_with = "size")]
    pub scrub_bytes_per_second: u64,
    /// Pause between two scrubbing passes, from 100 ms to 30 days. Default 10 min.
    #[serde(deserialize_with = "duration")]
    pub scrub_interval: Duration,
    /// Pause between two comparisons of the members' states, from 100 ms to 30 days. Default 10 min.
    #[serde(deserialize_with = "duration")]
    pub compare_interval: Duration,
    /// Time for which replaced values of keyspaces stay readable, from 1 s to 30 days. Default 5 min.
    #[serde(deserialize_with = "duration")]
    pub version_retention: Duration,
    /// Time for which finished sagas and idempotency keys are kept, from 1 s to 365 days. Default 24 h.
    #[serde(deserialize_with = "duration")]
    pub outcome_retention: Duration,
    /// Maximum estimated memory for the deletion of a range or a lease, in bytes, from 1 MiB to 64 GiB. A
    /// larger deletion is refused. Default 512 MiB.
    #[serde(deserialize_with = "size")]
    pub delete_buffer: u64,
    /// Maximum estimated memory of each causal or eventual keyspace, in bytes, from 1 MiB to 512 MiB. Writes
    /// that add memory beyond it are refused. Default 128 MiB.
    #[serde(deserialize_with = "size")]
    pub weak_keyspace_quota: u64,
    /// Number of leases in the cluster at which this member refuses to grant more. Claims on locks have the
    /// same limit. Default 1,000,000.
    pub leases_max: usize,
    /// Maximum estimated memory of all users, roles and permissions, in bytes, from 1 MiB to 1 GiB. Changes
    /// that add memory beyond it are refused. Default 64 MiB.
    #[serde(deserialize_with = "size")]
    pub auth_quota: u64,
    /// Memory of the state's indexes above which the member raises the alarm `NOSPACE`, in bytes, from 1 MiB
    /// to 1 TiB. Default 128 MiB.
    #[serde(deserialize_with = "size")]
    pub state_index_quota: u64,
    /// Listen address for Consul's HTTP API, `host:port`. It uses TLS if the client port has a certificate.
    /// Default none.
    pub consul_listen: Option<String>,
    /// Listen address for DNS over UDP and TCP, `host:port`. Default none.
    pub consul_dns_listen: Option<String>,
    /// Name of this member in Consul's catalog. Default: `name`.
    pub consul_node: Option<String>,
    /// Name of Consul's datacenter. Default `dc1`.
    pub consul_datacenter: String,
    /// Networks to which health checks may connect, such as `10.0.0.0/8`. Default: loopback.
    pub consul_check_networks: Vec<String>,
    /// User whose permissions DNS queries have while authentication is enabled. Default none.
    pub consul_dns_user: Option<String>,
    /// Maximum length of a key that is written through Consul's API, from 64 bytes to 15 KiB. Default 4 KiB.
    #[serde(deserialize_with = "size")]
    pub consul_key_size_max: u64,
    /// Maximum size of its value, in bytes, from 1 KiB to 16 MiB. Default 512 KiB, as in Consul.
    #[serde(deserialize_with = "size")]
    pub consul_value_size_max: u64,
    /// Maximum size of a session, node, service or check, in bytes, from 1 KiB to 512 KiB. Default 32 KiB.
    #[serde(deserialize_with = "size")]
    pub consul_record_size_max: u64,
    /// Maximum number of Consul's sessions, of its held locks, and of the records in its catalog, from 1 to
    /// 262,144. Default 65,536.
    pub consul_records_max: u64,
    /// Directory for scheduled backups. Default none: no scheduled backups.
    pub backup_dir: Option<PathBuf>,
    /// Time between two scheduled backups, from 1 s to 30 days. Default 1 h.
    #[serde(deserialize_with = "duration")]
    pub backup_interval: Duration,
    /// Number of scheduled backups that this member keeps, from 1 to 10,000. Default 24.
    pub backup_keep: usize,
    /// Allowed origins: web pages that may send requests to this member, such as `https://example.org`.
    /// Default none.
    pub allow_origin: Vec<String>,
    /// Enables fault injection: `POST /fault` can then cut and delay this member's links, and damage its
    /// files. Not for production. Default off.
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
        let shared = RuntimeConfig::default();
        let state = StateOptions::default();
        let limits = Limits::default();
        let auth = AuthLimits::default();
        let consul = synod_consul::api::RequestLimits::default();
        Config {
            cluster: shared.cluster,
            name: shared.name,
            members: shared.members,
            join: shared.join,
            token: shared.token,
            data_dir: shared.data_dir,
            protocol: shared.protocol,
            start: shared.start,
            listen_clients: None,
            listen_client_urls: Vec::new(),
            listen_metrics_urls: Vec::new(),
            listen_peers: shared.listen_peers,
            http_api: HttpApiConfig::default(),
            zookeeper: ZooKeeperConfig::default(),
            client_transport_security: Security::default(),
            certificate_login: true,
            peer_transport_security: shared.peer_transport_security,
            peer_secret_file: shared.peer_secret_file,
            group_secret_file: None,
            allows_plain_peers: shared.allows_plain_peers,
            heartbeat: shared.heartbeat,
            election_timeout: shared.election_timeout,
            request_timeout: shared.request_timeout,
            request_size_max: shared.request_size_max,
            auto_compaction_mode: CompactionMode::default(),
            auto_compaction_retention: "0".to_owned(),
            quota_backend_bytes: 0,
            txn_ops_max: limits.txn_ops_max,
            txn_depth_max: limits.txn_depth_max,
            key_size_max: limits.key_bytes_max as u64,
            answer_size_max: 2 << 30,
            answer_compactions_max: limits.answer_compactions_max,
            header_size_max: 16 << 10,
            http_header_size_max: 48 << 10,
            json_values_max: 100_000,
            auth_record_size_max: auth.record_bytes_max,
            auth_name_size_max: auth.name_bytes_max as u64,
            logins_max: 1_000,
            snapshots_max: 2,
            learners_max: 1,
            event_streams_max: 16,
            event_backlog_max: 4_096,
            txn_keys_max: CommandLimits::default().txn_cost_max,
            result_size_max: CommandLimits::default().result_bytes_max,
            watch_progress_notify_interval: Duration::from_secs(600),
            watchers_max: 1_000_000,
            open_streams_max: 1 << 18,
            requests_max: shared.requests_max,
            request_buffer: shared.request_buffer,
            answer_buffer: shared.answer_buffer,
            answer_timeout: Duration::from_secs(30),
            client_connections_max: 10_000,
            client_streams_max: 4_096,
            segment_size: shared.segment_size,
            disk_reserve: Reserve::Bytes(1 << 30),
            state_cache: state.cache_bytes,
            state_buffer: state.buffer_bytes,
            scrub_bytes_per_second: state.scrub_bytes_per_second,
            scrub_interval: state.scrub_interval,
            compare_interval: Duration::from_secs(600),
            version_retention: synod_keyspaces::Retention::default().versions,
            outcome_retention: synod_keyspaces::Retention::default().outcomes,
            delete_buffer: shared.delete_buffer,
            weak_keyspace_quota: shared.weak_keyspace_quota,
            leases_max: 1_000_000,
            auth_quota: auth.total_bytes_max,
            state_index_quota: 128 << 20,
            consul_listen: None,
            consul_dns_listen: None,
            consul_node: None,
            consul_datacenter: "dc1".to_owned(),
            consul_check_networks: vec!["127.0.0.0/8".to_owned(), "::1/128".to_owned()],
            consul_dns_user: None,
            consul_key_size_max: consul.key_bytes_max as u64,
            consul_value_size_max: consul.value_bytes_max as u64,
            consul_record_size_max: consul.record_bytes_max as u64,
            consul_records_max: synod_consul::Limits::default().count_max,
            backup_dir: None,
            backup_interval: Duration::from_secs(3600),
            backup_keep: 24,
            allow_origin: Vec::new(),
            fault_injection: false,
            flight_recorder: shared.flight_recorder,
            flight_recorder_size_max: shared.flight_recorder_size_max,
            priority: shared.priority,
            lease_reads: shared.lease_reads,
            seed: shared.seed,
        }
    }
}

impl Config {
    /// Validates everything that can be checked without touching disk or network.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut problems = self.to_runtime().problems();
        if let Some(address) = &self.listen_clients {
            check_listen("listen-clients", address, &mut problems);
        }
        self.check_consul(&mut problems);
        self.check_urls(&mut problems);
        self.check_limits(&mut problems);
        self.http_api.check(&mut problems);
        self.client_transport_security.check("client-transport-security", &mut problems);
        self.zookeeper.check(self, &mut problems);
        let origins = self
            .allow_origin
            .iter()
            .filter_map(|text| synod_http::origin::parse_origin(text).err())
            .map(|error| error.to_string());
        problems.extend(origins.map(|why| format!("allow-origin: {why}")));
        if problems.is_empty() { Ok(()) } else { Err(problems) }
    }

    fn check_urls(&self, problems: &mut Vec<String>) {
        if self.listen_clients.is_some() && !self.listen_client_urls.is_empty() {
            problems.push("listen-clients and listen-client-urls exclude each other: remove one".to_owned());
        }
        let urls: Vec<&Url> = self.listen_client_urls.iter().chain(&self.listen_metrics_urls).collect();
        for (place, url) in urls.iter().enumerate() {
            if url.has_tls && self.client_transport_security.cert_file.is_none() {
                problems.push(format!("{url} needs a certificate: set cert-file and key-file"));
            }
            if !url.address.ends_with(":0") && urls[..place].iter().any(|other| other.address == url.address)
            {
                problems.push(format!("{url} has the address of another URL: give each a port of its own"));
            }
        }
    }

    fn check_limits(&self, problems: &mut Vec<String>) {
        if !(Duration::from_millis(100)..=Duration::from_secs(3600)).contains(&self.answer_timeout) {
            problems
                .push(format!("answer-timeout: {:?} is out of range: use 100ms to 1h", self.answer_timeout));
        }
        for (option, pause) in [
            ("scrub-interval", self.scrub_interval),
            ("compare-interval", self.compare_interval),
            ("watch-progress-notify-interval", self.watch_progress_notify_interval),
        ] {
            if !(Duration::from_millis(100)..=Duration::from_secs(720 * 3600)).contains(&pause) {
                problems.push(format!("{option}: {pause:?} is out of range: use 100ms to 720h"));
            }
        }
        for (option, time, hours) in [
            ("version-retention", self.version_retention, 720),
            ("backup-interval", self.backup_interval, 720),
            ("outcome-retention", self.outcome_retention, 8_760),
        ] {
            if !(Duration::from_secs(1)..=Duration::from_secs(hours * 3600)).contains(&time) {
                problems.push(format!("{option}: {time:?} is out of range: use 1s to {hours}h"));
            }
        }
        let retention = Retention::parse(self.auto_compaction_mode, &self.auto_compaction_retention);
        problems.extend(retention.err().map(|why| format!("auto-compaction-retention: {why}")));
        let mut within =
            |option: &str, value: u64, min: u64, max: u64| check_range(option, value, min..=max, problems);
        within("txn-ops-max", self.txn_ops_max as u64, 1, 1 << 16);
        within("txn-keys-max", self.txn_keys_max, 1_000, 100_000_000);
        within("txn-depth-max", self.txn_depth_max as u64, 1, TXN_DEPTH_MAX as u64);
        within("key-size-max", self.key_size_max, 64, KEY_BYTES_MAX as u64);
        within("answer-size-max", self.answer_size_max, 32 << 20, 2 << 30);
        within("answer-compactions-max", self.answer_compactions_max.into(), 1, 1_000_000);
        within("header-size-max", self.header_size_max, 8 << 10, 64 << 10);
        within("http-header-size-max", self.http_header_size_max, 48 << 10, 1 << 20);
        within("json-values-max", self.json_values_max as u64, 1_000, 10_000_000);
        within("auth-record-size-max", self.auth_record_size_max, 64 << 10, 16 << 20);
        within("auth-name-size-max", self.auth_name_size_max, 16, NAME_BYTES_MAX as u64);
        within("logins-max", self.logins_max as u64, 1, 1_000_000);
        within("snapshots-max", self.snapshots_max as u64, 1, 16);
        within("learners-max", self.learners_max as u64, 1, MEMBERS_MAX as u64 - 1);
        within("event-streams-max", self.event_streams_max as u64, 1, 1_024);
        within("event-backlog-max", self.event_backlog_max as u64, 1, 1_000_000);
        within("result-size-max", self.result_size_max, 32 << 20, 1 << 30);
        within("watchers-max", self.watchers_max as u64, 1, 1 << 30);
        within("open-streams-max", self.open_streams_max as u64, 1, 1 << 30);
        within("client-connections-max", self.client_connections_max as u64, 1, 1 << 20);
        within("client-streams-max", u64::from(self.client_streams_max), 1, 1 << 20);
        within("state-buffer", self.state_buffer, 128 << 20, 4 << 30);
        within("backup-keep", self.backup_keep as u64, 1, 10_000);
        within("leases-max", self.leases_max as u64, 1, 1 << 30);
        within("auth-quota", self.auth_quota, 1 << 20, 1 << 30);
        within("state-index-quota", self.state_index_quota, 1 << 20, 1 << 40);
        within("state-cache", self.state_cache, 1 << 20, 1 << 36);
    }

    /// Checks an API's own limit of requests. Above its default, it needs room in bodies and log entries.
    fn check_request_size(&self, option: &str, bytes: u64, default: usize, problems: &mut Vec<String>) {
        if bytes > self.request_size_max.max(default as u64) {
            problems.push(format!("{option}: {bytes} is above request-size-max: raise that option too"));
        }
    }

    /// Returns the options of the runtime.
    pub(crate) fn to_runtime(&self) -> RuntimeConfig {
        RuntimeConfig {
            cluster: self.cluster.clone(),
            name: self.name.clone(),
            members: self.members.clone(),
            join: self.join.clone(),
            token: self.token.clone(),
            data_dir: self.data_dir.clone(),
            protocol: self.protocol.clone(),
            start: self.start,
            listen_peers: self.listen_peers.clone(),
            peer_transport_security: self.peer_transport_security.clone(),
            peer_secret_file: self.peer_secret_file.clone(),
            allows_plain_peers: self.allows_plain_peers,
            heartbeat: self.heartbeat,
            election_timeout: self.election_timeout,
            request_timeout: self.request_timeout,
            request_size_max: self.request_size_max,
            requests_max: self.requests_max,
            request_buffer: self.request_buffer,
            answer_buffer: self.answer_buffer,
            segment_size: self.segment_size,
            delete_buffer: self.delete_buffer,
            weak_keyspace_quota: self.weak_keyspace_quota,
            flight_recorder: self.flight_recorder.clone(),
            flight_recorder_size_max: self.flight_recorder_size_max,
            priority: self.priority,
            lease_reads: self.lease_reads,
            seed: self.seed,
            scrub_bytes_per_second: self.scrub_bytes_per_second,
            scrub_interval: Some(self.scrub_interval),
            compare_interval: Some(self.compare_interval),
        }
    }

    /// Returns the options of the state engine.
    pub(crate) fn state_options(&self) -> StateOptions {
        StateOptions {
            cache_bytes: self.state_cache,
            buffer_bytes: self.state_buffer,
            scrub_bytes_per_second: self.scrub_bytes_per_second,
            scrub_interval: self.scrub_interval,
        }
    }

    /// Returns `https` if the client port uses TLS, otherwise `http`. The other members have the same scheme.
    #[doc(hidden)]
    pub fn client_scheme(&self) -> &'static str {
        self.client_urls()[0].scheme()
    }

    /// Returns all listen addresses for clients: at least one.
    pub(crate) fn client_urls(&self) -> Vec<Url> {
        if !self.listen_client_urls.is_empty() {
            return self.listen_client_urls.clone();
        }
        let has_tls = self.client_transport_security.cert_file.is_some();
        vec![Url { has_tls, address: self.client_address().to_owned() }]
    }

    /// Returns the first listen address for clients.
    pub fn client_address(&self) -> &str {
        let first = self.listen_client_urls.first().map(|url| url.address.as_str());
        first
            .or(self.listen_clients.as_deref())
            .or_else(|| self.me()?.clients.as_deref())
            .unwrap_or("127.0.0.1:2379")
    }

    /// Returns the client address that the member tells clients and other clusters: its address in `members`,
    /// or else its listen address. A wildcard is replaced by the host of its address for peers.
    pub fn advertised_client_address(&self) -> Option<String> {
        let me = self.me()?;
        let listen = self.client_address();
        if me.clients.is_some() || !is_wildcard(listen) {
            return Some(me.clients.as_deref().unwrap_or(listen).to_owned());
        }
        Some(format!("{}:{}", me.peers.rsplit_once(':')?.0, listen.rsplit_once(':')?.1))
    }

    /// Returns the listen address for peers.
    pub fn peer_address(&self) -> &str {
        self.listen_peers.as_deref().or_else(|| Some(self.me()?.peers.as_str())).unwrap_or("127.0.0.1:2380")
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

#[cfg(test)]
mod tests;
