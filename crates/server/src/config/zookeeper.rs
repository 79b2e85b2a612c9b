//! Options of the ports for ZooKeeper's clients.

use super::units::{duration, size};
use super::{Config, Url};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use std::time::Duration;
use synod_runtime::config::{REQUEST_BYTES_MAX_MAX, check_listen, check_range};
use synod_zookeeper::protocol::{FRAME_BYTES_MAX, Id};
use synod_zookeeper::{Limits, service};

/// Number of election timeouts without a leader that connections outlast. Most elections are shorter.
const LEADERLESS_ELECTIONS: u32 = 2;
/// Lowest limit of requests, in bytes. Java's client sets its watches again in parts of 128 KiB and one path.
const REQUEST_BYTES_MIN: u64 = 256 << 10;
/// Memory of watches for each of `watchers-max`, in bytes.
const WATCHER_BYTES: usize = 512;
/// Lowest limit for the memory of watches, in bytes. A connection's share has room for the longest path.
const WATCH_BYTES_MIN: usize = 1 << 20;
/// Fraction of `delete-buffer` for a session's ephemeral nodes. Their deletion also reads their records.
const EPHEMERAL_FRACTION: u64 = 32;

/// The table `zookeeper` of a member's configuration.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct ZooKeeperConfig {
    /// Listen address without TLS, `host:port`. Default none.
    pub listen: Option<String>,
    /// Listen address with the TLS options of the client port. Default none.
    pub listen_tls: Option<String>,
    /// True if clients need no user, although authentication is enabled. Default off.
    pub allow_anonymous: bool,
    /// Identity of the scheme `digest` to which no ACL applies: `user:hash`. Default none.
    pub super_digest: Option<String>,
    /// Minimum timeout of a session, at least 100 ms. Default 4 s.
    #[serde(deserialize_with = "duration")]
    pub session_timeout_min: Duration,
    /// Maximum timeout of a session, at most 24 h. Default 40 s.
    #[serde(deserialize_with = "duration")]
    pub session_timeout_max: Duration,
    /// Maximum size of a request in bytes, from 256 KiB to 16 MiB. Default 1,048,575, as `jute.maxbuffer`.
    #[serde(deserialize_with = "size")]
    pub request_size_max: u64,
    /// Maximum size of a new ACL in bytes, from 1 KiB to 64 KiB. Default 16 KiB.
    #[serde(deserialize_with = "size")]
    pub acl_size_max: u64,
    /// Maximum number of identities and logins of a connection, from 8 to 256. Default 64.
    pub credentials_max: usize,
}

impl Default for ZooKeeperConfig {
    fn default() -> Self {
        let service::Config { session_timeout_min, session_timeout_max, credentials_max, limits, .. } =
            service::Config::default();
        ZooKeeperConfig {
            listen: None,
            listen_tls: None,
            allow_anonymous: false,
            super_digest: None,
            session_timeout_min,
            session_timeout_max,
            request_size_max: FRAME_BYTES_MAX as u64,
            acl_size_max: limits.acl_bytes_max,
            credentials_max,
        }
    }
}

impl ZooKeeperConfig {
    /// Returns the listen addresses.
    pub(crate) fn urls(&self) -> Vec<Url> {
        let both = [(false, &self.listen), (true, &self.listen_tls)];
        both.into_iter()
            .filter_map(|(has_tls, address)| Some(Url { has_tls, address: address.clone()? }))
            .collect()
    }

    pub(crate) fn to_service(&self, member: &Config) -> service::Config {
        let answer_buffer = usize::try_from(member.answer_buffer).unwrap_or(usize::MAX);
        service::Config {
            session_timeout_min: self.session_timeout_min,
            session_timeout_max: self.session_timeout_max,
            leaderless_max: member.election_timeout * LEADERLESS_ELECTIONS,
            allows_anonymous: self.allow_anonymous,
            super_user: self.super_digest.as_ref().map(|name| Id::new("digest", name)),
            watch_bytes_max: member.watchers_max.saturating_mul(WATCHER_BYTES).max(WATCH_BYTES_MIN),
            event_bytes_max: answer_buffer / 2,
            unsent_bytes_max: answer_buffer / 4,
            credentials_max: self.credentials_max,
            limits: Limits {
                path_bytes_max: member.key_size_max,
                acl_bytes_max: self.acl_size_max,
                ephemeral_bytes_max: member.delete_buffer / EPHEMERAL_FRACTION,
                leases_max: member.leases_max as u64,
                result_bytes_max: member.result_size_max,
            },
        }
    }

    pub(super) fn check(&self, member: &Config, problems: &mut Vec<String>) {
        let option = "zookeeper.request-size-max";
        let bytes = self.request_size_max;
        check_range(option, bytes, REQUEST_BYTES_MIN..=REQUEST_BYTES_MAX_MAX as u64, problems);
        member.check_request_size(option, bytes, FRAME_BYTES_MAX, problems);
        check_range("zookeeper.acl-size-max", self.acl_size_max, 1 << 10..=64 << 10, problems);
        check_range("zookeeper.credentials-max", self.credentials_max as u64, 8..=256, problems);
        for Url { has_tls, address } in self.urls() {
            check_listen(
                if has_tls { "zookeeper-listen-tls" } else { "zookeeper-listen" },
                &address,
                problems,
            );
        }
        if self.listen_tls.is_some() && member.client_transport_security.cert_file.is_none() {
            problems.push("zookeeper-listen-tls needs a certificate: set cert-file and key-file".to_owned());
        }
        let min = self.session_timeout_min;
        let max = self.session_timeout_max;
        if ![Duration::from_millis(100), min, max, Duration::from_secs(24 * 3600)].is_sorted() {
            problems.push(format!(
                "zookeeper-session-timeout-min and -max: {min:?} to {max:?} is invalid: use 100ms to 24h"
            ));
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
