//! Configuration of a server. `options` declares the options, and this file checks how they fit together.

mod consul;
mod declaration;
mod memory;
mod options;
mod recipients;
mod retention;
mod tls;
mod url;
mod value;
mod zookeeper;

pub use declaration::{About, Declaration};
pub use options::{Config, HttpApiConfig, ZooKeeperConfig};
pub(crate) use recipients::Identity;
pub use recipients::Recipients;
pub use retention::CompactionMode;
pub(crate) use retention::parse_retention;
pub use units::{parse_duration, parse_size};
pub use url::Url;
pub use value::Arity;

use std::net::SocketAddr;
use std::sync::LazyLock;
use synod_engine::StateOptions;
use synod_runtime::config::{Config as RuntimeConfig, MemberAddress, check_listen, is_wildcard, units};
use synod_runtime::runtime::is_public;

/// Maximum size of a gRPC call's headers. A call with more is refused.
pub(crate) const HEADER_BYTES_MAX: usize = 16 << 10;
/// Maximum size of the path, query and headers of an HTTP/1.1 request. A larger one gets the status 431.
pub(crate) const HTTP_HEADER_BYTES_MAX: usize = 48 << 10;
/// Maximum number of backups that a member sends at a time. More are refused, because each can keep
/// the state's write buffer in memory.
pub(crate) const SNAPSHOTS_MAX: usize = 2;
/// Maximum number of clients of `/events`. More are refused.
pub(crate) const EVENT_STREAMS_MAX: usize = 16;
/// Number of unread events above which a client of `/events` is disconnected.
pub(crate) const EVENT_BACKLOG_MAX: usize = 4_096;

/// Format of a member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain lines.
    Text,
    /// One JSON object per line.
    Json,
}

impl Config {
    /// Returns the declarations of all options, grouped by their headings.
    pub fn options() -> &'static [Declaration] {
        static OPTIONS: LazyLock<Vec<Declaration>> = LazyLock::new(|| {
            let mut options = Config::declarations();
            options.extend(ZooKeeperConfig::declarations());
            options.extend(HttpApiConfig::declarations());
            options.extend(tls::declarations());
            options
        });
        &OPTIONS
    }

    /// Returns the number of threads for client connections: `workers`, or the default for this machine.
    pub fn worker_count(&self) -> usize {
        self.workers.unwrap_or_else(|| match std::thread::available_parallelism().map_or(1, usize::from) {
            // The member, its log and its state already have a thread each.
            ..4 => 0,
            cores => (cores / 2).min(8),
        })
    }

    /// Returns the limits of a request to etcd's API.
    pub(crate) fn etcd_limits(&self) -> synod_etcd::Limits {
        synod_etcd::Limits {
            request_bytes_max: usize::try_from(self.request_size_max).unwrap_or(usize::MAX),
            answer_bytes_max: synod_etcd::MESSAGE_BYTES_MAX.min(self.response_size_max as usize),
            txn_ops_max: self.txn_ops_max,
            ..synod_etcd::Limits::default()
        }
    }

    /// Validates everything that can be checked without touching disk or network.
    ///
    /// # Errors
    /// Returns one line for each problem, which names the option and the remedy.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut problems = self.to_runtime().problems();
        problems.extend(declaration::check_ranges(self));
        if let Some(address) = &self.listen_clients {
            check_listen("listen-clients", address, &mut problems);
        }
        self.check_consul(&mut problems);
        self.check_memory(&mut problems);
        self.check_urls(&mut problems);
        let recipients = Recipients::parse(&self.backup_recipient);
        problems.extend(recipients.err().map(|why| format!("backup-recipient: {why}")));
        let retention = parse_retention(self.auto_compaction_mode, &self.auto_compaction_retention);
        problems.extend(retention.err().map(|why| format!("auto-compaction-retention: {why}")));
        self.client_transport_security.check("client-transport-security", &mut problems);
        self.zookeeper.check(self, &mut problems);
        let origins = self
            .allow_origin
            .iter()
            .filter_map(|text| synod_console::origin::parse_origin(text).err())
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
            other_client_urls: self.other_client_urls.clone(),
            peer_transport_security: self.peer_transport_security.clone(),
            peer_secret_file: self.peer_secret_file.clone(),
            allows_plain_peers: self.allows_plain_peers,
            peer_auto_tls: self.peer_auto_tls,
            protections: self.protections(),
            allows_weaker_tls: self.allow_weaker_tls,
            heartbeat: self.heartbeat,
            election_timeout: self.election_timeout,
            request_timeout: self.request_timeout,
            request_size_max: self.request_size_max,
            requests_max: self.replica_requests_max(),
            request_buffer: self.replica_buffer_bytes(),
            answer_buffer: self.replica_buffer_bytes(),
            segment_size: self.segment_size,
            delete_buffer: self.delete_buffer,
            weak_keyspace_quota: self.weak_keyspace_quota,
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
            cache_bytes: self.state_cache_bytes(),
            buffer_bytes: self.state_buffer_bytes(),
            scrub_bytes_per_second: self.scrub_bytes_per_second,
            scrub_interval: self.scrub_interval,
            ..StateOptions::default()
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

    /// True if a client without a certificate is served only while authentication is enabled.
    pub(crate) fn needs_authentication(&self, client: Option<SocketAddr>) -> bool {
        client.is_none_or(is_public) && !self.allow_unauthenticated
    }

    /// Returns the listen address for peers, if other machines can connect there without any proof.
    pub(crate) fn unprotected_peer_address(&self) -> Option<SocketAddr> {
        let is_protected =
            self.peer_transport_security.cert_file.is_some() || self.peer_secret_file.is_some();
        self.peer_address().parse().ok().filter(|address| !is_protected && is_public(*address))
    }

    /// Returns all configured members, both initial and joined.
    #[doc(hidden)]
    pub fn known(&self) -> impl Iterator<Item = &MemberAddress> {
        self.members.iter().chain(&self.join)
    }

    pub(crate) fn me(&self) -> Option<&MemberAddress> {
        self.known().find(|member| member.name == self.name)
    }
}

impl HttpApiConfig {
    pub(crate) fn limits(&self) -> synod_keyspaces::Limits {
        synod_keyspaces::Limits {
            operations_max: self.operations_max,
            timeout_max: self.timeout_max,
            waiting_max: self.waiting_max,
            commits_max: self.commits_max,
            sagas_max: self.sagas_max,
            saga_bytes_max: self.saga_quota,
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests;
