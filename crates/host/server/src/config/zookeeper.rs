//! Options of the ports for ZooKeeper's clients.

use super::{Config, Url, ZooKeeperConfig};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use synod_runtime::config::check_listen;
use synod_zookeeper::protocol::{FRAME_BYTES_MAX, Id};
use synod_zookeeper::{Limits, service};

/// Number of election timeouts without a leader that all connections outlast. Most elections are shorter.
const LEADERLESS_ELECTIONS: u32 = 2;
/// Memory of watches for each of `watchers-max`, in bytes.
const WATCHER_BYTES: usize = 512;
/// Lowest limit for the memory of watches, in bytes. A connection's share has room for the longest path.
const WATCH_BYTES_MIN: usize = 1 << 20;
/// Fraction of `delete-buffer` for a session's ephemeral nodes. Their deletion also reads their records.
const EPHEMERAL_FRACTION: u64 = 32;

impl Config {
    /// Returns the listen addresses for ZooKeeper's clients.
    pub(crate) fn zookeeper_urls(&self) -> Vec<Url> {
        let both = [(false, &self.listen_zookeeper), (true, &self.listen_zookeeper_tls)];
        both.into_iter()
            .filter_map(|(has_tls, address)| Some(Url { has_tls, address: address.clone()? }))
            .collect()
    }
}

impl ZooKeeperConfig {
    pub(crate) fn to_service(&self, member: &Config) -> service::Config {
        let answer_buffer = usize::try_from(member.replica_buffer_bytes()).unwrap_or(usize::MAX);
        service::Config {
            session_timeout_min: self.session_timeout_min,
            session_timeout_max: self.session_timeout_max,
            stall_grace: member.election_timeout * LEADERLESS_ELECTIONS,
            allows_anonymous: self.allow_anonymous,
            super_user: self.super_digest.as_ref().map(|name| Id::new("digest", name)),
            watch_bytes_max: member.watchers_max.saturating_mul(WATCHER_BYTES).max(WATCH_BYTES_MIN),
            event_bytes_max: answer_buffer / 2,
            unsent_bytes_max: answer_buffer / 4,
            limits: Limits {
                acl_bytes_max: self.acl_size_max,
                ephemeral_bytes_max: member.delete_buffer / EPHEMERAL_FRACTION,
                leases_max: member.leases_max as u64,
                result_bytes_max: member.result_size_max,
                ..Limits::default()
            },
            ..service::Config::default()
        }
    }

    pub(super) fn check(&self, member: &Config, problems: &mut Vec<String>) {
        let option = "zookeeper.request-size-max";
        let bytes = self.request_size_max;
        member.check_request_size(option, bytes, FRAME_BYTES_MAX, problems);
        for Url { has_tls, address } in member.zookeeper_urls() {
            check_listen(
                if has_tls { "listen-zookeeper-tls" } else { "listen-zookeeper" },
                &address,
                problems,
            );
        }
        if member.listen_zookeeper_tls.is_some() && member.client_transport_security.cert_file.is_none() {
            problems.push("listen-zookeeper-tls needs a certificate: set cert-file and key-file".to_owned());
        }
        if self.session_timeout_min > self.session_timeout_max {
            problems.push("zookeeper.session-timeout-min: is above the maximum: lower it".to_owned());
        }
        let is_hash = |(_, hash): (&str, &str)| STANDARD.decode(hash).is_ok_and(|hash| hash.len() == 20);
        if self.super_digest.as_ref().is_some_and(|text| !text.split_once(':').is_some_and(is_hash)) {
            problems.push(
                "zookeeper-super-digest: write USER:HASH, where HASH is the SHA-1 of USER:PASSWORD in base64"
                    .to_owned(),
            );
        }
    }
}
