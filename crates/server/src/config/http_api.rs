//! Limits of keyspaces, transactions and sagas.

use super::units::{duration, size};
use serde::Deserialize;
use std::time::Duration;
use synod_keyspaces::{EXTERNAL_PARTICIPANTS_MAX, KEYSPACES_MAX, Limit, Limits};
use synod_runtime::config::check_range;

/// The table `http-api` of a member's configuration. A request beyond a limit is refused.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct HttpApiConfig {
    /// Maximum number of keyspaces, from 1 to 256. Default 64.
    pub keyspaces_max: usize,
    /// Maximum number of registered participants, and of the clusters that use one keyspace, from 1 to 256.
    /// Default 64.
    pub participants_max: usize,
    /// Maximum length of a key that gets a value, from 64 bytes to 8 KiB. Default 4 KiB.
    #[serde(deserialize_with = "size")]
    pub key_size_max: u64,
    /// Maximum number of operations in a transaction or a step, from 2 to 65,536. Default 10,000.
    pub operations_max: usize,
    /// Maximum timeout of a transaction, from 5 s to 10 min. Default 60 s.
    #[serde(deserialize_with = "duration")]
    pub timeout_max: Duration,
    /// Maximum number of requests in each of the leader's queues, from 1 to 1,000,000. Default 20,000.
    pub waiting_max: usize,
    /// Maximum number of two-phase commits that wait for one participant, from 1 to 4,096. Default 1,024.
    pub commits_max: usize,
    /// Maximum number of unfinished sagas at one service, from 1 to 10,000,000. Default 200,000.
    pub sagas_max: usize,
    /// Maximum size of their work and outputs, in bytes, from 1 KiB to 64 GiB. Default 256 MiB.
    #[serde(deserialize_with = "size")]
    pub saga_quota: u64,
}

impl Default for HttpApiConfig {
    fn default() -> Self {
        let limits = Limits::default();
        HttpApiConfig {
            keyspaces_max: 64,
            participants_max: 64,
            key_size_max: limits.key_bytes_max as u64,
            operations_max: limits.operations_max,
            timeout_max: limits.timeout_max,
            waiting_max: limits.waiting_max,
            commits_max: limits.commits_max,
            sagas_max: limits.sagas_max,
            saga_quota: limits.saga_bytes_max,
        }
    }
}

impl HttpApiConfig {
    pub(crate) fn limits(&self) -> Limits {
        Limits {
            key_bytes_max: self.key_size_max as usize,
            operations_max: self.operations_max,
            timeout_max: self.timeout_max,
            waiting_max: self.waiting_max,
            commits_max: self.commits_max,
            sagas_max: self.sagas_max,
            saga_bytes_max: self.saga_quota,
        }
    }

    pub(super) fn check(&self, problems: &mut Vec<String>) {
        let highest = Limits::HIGHEST;
        let timeout = self.timeout_max;
        for (limit, value, min, max) in [
            (Limit::Keyspaces, self.keyspaces_max, 1, KEYSPACES_MAX),
            (Limit::Participants, self.participants_max, 1, EXTERNAL_PARTICIPANTS_MAX),
            // A conditional write has two operations.
            (Limit::Operations, self.operations_max, 2, highest.operations_max),
            (Limit::Waiting, self.waiting_max, 1, highest.waiting_max),
            (Limit::Commits, self.commits_max, 1, highest.commits_max),
            (Limit::Sagas, self.sagas_max, 1, highest.sagas_max),
        ] {
            check_range(limit.name(), value as u64, min..=max as u64, problems);
        }
        check_range(Limit::KeySize.name(), self.key_size_max, 64..=highest.key_bytes_max as u64, problems);
        check_range(Limit::SagaQuota.name(), self.saga_quota, 1 << 10..=highest.saga_bytes_max, problems);
        // The default timeout of a transaction must stay valid.
        if !(Duration::from_secs(5)..=highest.timeout_max).contains(&timeout) {
            problems.push(format!("{}: {timeout:?} is out of range: use 5s to 10m", Limit::Timeout.name()));
        }
    }
}
