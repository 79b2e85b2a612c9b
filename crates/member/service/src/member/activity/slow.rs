//! The log of slow requests.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;
use synod_api::activity::SlowRequest;
use synod_protocols::Time;

/// Duration from which a request is slow.
pub(super) const SLOW: Duration = Duration::from_millis(250);
/// Maximum number of requests that `synod top` can show. Older ones are only in the log.
pub(super) const RECENT_MAX: usize = 20;
/// Time for which it shows a request.
const AGE_MAX: Duration = Duration::from_secs(300);
/// Average time between two entries, and the number that may come at once. Other requests are only counted.
const INTERVAL: Duration = Duration::from_secs(1);
const BURST: u32 = 5;

#[derive(Default)]
pub(super) struct SlowLog {
    recent: VecDeque<(Time, SlowRequest)>,
    /// Time at which a whole burst is permitted again.
    rested_at: Time,
    omitted: u64,
}

impl SlowLog {
    /// Applies the rate limit to a request. If it passes, returns the number of requests omitted before it.
    pub(super) fn admit(&mut self, now: Time) -> Option<u64> {
        if self.rested_at.since(now) > INTERVAL * (BURST - 1) {
            self.omitted += 1;
            return None;
        }
        self.rested_at = self.rested_at.max(now) + INTERVAL;
        Some(mem::take(&mut self.omitted))
    }

    pub(super) fn keep(&mut self, now: Time, request: SlowRequest) {
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front((now, request));
    }

    pub(super) fn recent(&self, now: Time, member: &str) -> Vec<SlowRequest> {
        let describe = |(ended, request): &(Time, SlowRequest)| SlowRequest {
            age_ms: now.since(*ended).as_millis() as u64,
            member: member.to_owned(),
            ..request.clone()
        };
        self.recent.iter().filter(|(ended, _)| now.since(*ended) < AGE_MAX).map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_beyond_the_rate_limit_are_only_counted() {
        let mut log = SlowLog::default();
        assert_eq!((0..100).filter_map(|_| log.admit(Time::ZERO)).count(), 5);
        assert_eq!([999, 1_000, 1_001].map(|ms| log.admit(Time::from_millis(ms))), [None, Some(96), None]);
    }
}
