//! Options of the ports for ZooKeeper's clients.

use super::Url;
use super::units::duration;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use std::time::Duration;
use synod_runtime::config::check_listen;
use synod_zookeeper::protocol::Id;
use synod_zookeeper::service;

/// Number of election timeouts without a leader that connections outlast. Most elections are shorter.
const LEADERLESS_ELECTIONS: u32 = 2;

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
}

impl Default for ZooKeeperConfig {
    fn default() -> Self {
        let service::Config { session_timeout_min, session_timeout_max, .. } = service::Config::default();
        ZooKeeperConfig {
            listen: None,
            listen_tls: None,
            allow_anonymous: false,
            super_digest: None,
            session_timeout_min,
            session_timeout_max,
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

    pub(crate) fn to_service(&self, election_timeout: Duration) -> service::Config {
        service::Config {
            session_timeout_min: self.session_timeout_min,
            session_timeout_max: self.session_timeout_max,
            leaderless_max: election_timeout * LEADERLESS_ELECTIONS,
            allows_anonymous: self.allow_anonymous,
            super_user: self.super_digest.as_ref().map(|name| Id::new("digest", name)),
            ..service::Config::default()
        }
    }

    pub(super) fn check(&self, has_certificate: bool, problems: &mut Vec<String>) {
        for Url { has_tls, address } in self.urls() {
            check_listen(
                if has_tls { "zookeeper-listen-tls" } else { "zookeeper-listen" },
                &address,
                problems,
            );
        }
        if self.listen_tls.is_some() && !has_certificate {
            problems.push("zookeeper-listen-tls needs a certificate: set cert-file and key-file".to_owned());
        }
        let (min, max) = (self.session_timeout_min, self.session_timeout_max);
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
