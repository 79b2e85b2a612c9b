//! Counts and logs the requests that a limit has refused.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use synod_etcd::Refusal;
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_runtime::task::lock;

/// Minimum time between two lines of the log about one limit.
const LOG_PAUSE: Duration = Duration::from_secs(10);
/// Options of all data models. Their counters exist from the start, so that alerts see the first refusal.
const OPTIONS: &[&[&str]] = &[
    synod_service::member::Limit::NAMES,
    synod_etcd::Limit::NAMES,
    synod_keyspaces::Limit::NAMES,
    synod_zookeeper::Limit::NAMES,
    synod_consul::Limit::NAMES,
];

/// For each option: its refusals since the start, and the earliest time of its next line in the log.
pub(crate) struct LimitCounts(Mutex<BTreeMap<&'static str, (u64, Time)>>);

impl Default for LimitCounts {
    fn default() -> Self {
        LimitCounts(Mutex::new(OPTIONS.concat().into_iter().map(|name| (name, (0, Time::ZERO))).collect()))
    }
}

impl LimitCounts {
    /// Counts a refusal of etcd's API if a limit has caused it.
    pub(crate) fn note(&self, refusal: &Refusal) {
        if let Some(limit) = refusal.limit {
            self.count(limit, &refusal.message);
        }
    }

    /// Counts a refusal by the limit that `option` sets. The message is logged, so it must have no secrets.
    pub(crate) fn count(&self, option: &'static str, message: &str) {
        let mut counts = lock(&self.0);
        let now = clock::now();
        let (count, log_at) = counts.entry(option).or_default();
        *count += 1;
        if now >= *log_at {
            *log_at = now + LOG_PAUSE;
            let message = message.replace('\n', ": ");
            tracing::warn!("the limit {option} has refused a request ({count} since the start): {message}");
        }
    }

    /// Returns each option with the number of its refusals.
    pub(crate) fn counts(&self) -> Vec<(&'static str, u64)> {
        lock(&self.0).iter().map(|(option, (count, _))| (*option, *count)).collect()
    }
}
