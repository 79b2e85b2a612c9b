//! Counts and logs the requests that a limit has refused.

use std::cell::Cell;
use std::time::Duration;
use synod_etcd::{Limit, Refusal};
use synod_protocols::Time;
use synod_runtime::os::clock;

/// Minimum time between two lines of the log about one limit.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// For each limit: its refusals since the start, and the earliest time of its next line in the log.
#[derive(Default)]
pub(crate) struct LimitCounts([(Cell<u64>, Cell<Time>); Limit::ALL.len()]);

impl LimitCounts {
    /// Counts a refusal if a limit has caused it.
    pub(crate) fn note(&self, refusal: &Refusal) {
        let Some(limit) = refusal.limit else { return };
        let ((count, log_at), now) = (&self.0[limit as usize], clock::now());
        count.set(count.get() + 1);
        if now >= log_at.get() {
            log_at.set(now + LOG_PAUSE);
            let (name, count, refusal) = (limit.name(), count.get(), refusal.message.replace('\n', ": "));
            tracing::warn!("the limit {name} has refused a request ({count} since the start): {refusal}");
        }
    }

    /// Returns each limit with the number of its refusals.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (Limit, u64)> {
        Limit::ALL.iter().copied().zip(self.0.iter().map(|(count, _)| count.get()))
    }
}
