//! Automatic compaction of the history, as in etcd.
//!
//! All members observe the revision, so that a new leader knows which revisions are old. The leader proposes
//! the compactions.

use super::Member;
use crate::config::Retention;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::Command;
use synod_etcd::proto::etcdserverpb::CompactionRequest;
use synod_protocols::Time;
use synod_replica::Request;
use synod_runtime::os::clock;
use tokio::time::sleep;

/// Number of observations in the period that is kept.
const OBSERVATIONS: u32 = 10;
/// Interval of observations if a number of revisions is kept.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(10);

/// Compacts the history for as long as the member runs.
pub(crate) async fn run(member: Rc<Member>) {
    let config = &member.config;
    let parsed = Retention::parse(config.auto_compaction_mode, &config.auto_compaction_retention);
    // The configuration has been validated.
    let Ok(Some(retention)) = parsed else { return };
    let interval = match retention {
        Retention::Period(period) => period / OBSERVATIONS,
        Retention::Revisions(_) => REVISIONS_INTERVAL,
    };
    let mut observed = Observed::default();
    while !member.is_stopping() {
        let (revision, compacted) = {
            let state = member.state();
            let store = state.store();
            (store.revision().0, store.compacted_revision().0)
        };
        let old = observed.old_revision(clock::now(), revision, retention);
        let is_leader = member.status().log.leader == Some(member.id);
        if let Some(revision) = old.filter(|old| is_leader && *old > compacted) {
            let compaction = Command::Compact(CompactionRequest { revision, physical: false });
            // After an error, the next observation leads to the same compaction.
            let _ = member.request(Request::Command(compaction.encode())).await;
        }
        sleep(interval).await;
    }
}

/// Revisions of the last period, oldest first.
#[derive(Debug, Default)]
struct Observed(VecDeque<(Time, i64)>);

impl Observed {
    /// Adds an observation, and returns the newest revision whose history is no longer kept.
    fn old_revision(&mut self, now: Time, revision: i64, retention: Retention) -> Option<i64> {
        let period = match retention {
            Retention::Revisions(count) => return Some(revision - count).filter(|old| *old > 0),
            Retention::Period(period) => period,
        };
        self.0.push_back((now, revision));
        while self.0.get(1).is_some_and(|(at, _)| now.since(*at) >= period) {
            self.0.pop_front();
        }
        self.0.front().filter(|(at, _)| now.since(*at) >= period).map(|(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_of_the_period_is_kept() {
        let retention = Retention::Period(Duration::from_secs(10));
        let mut observed = Observed::default();
        let mut at = |second: u64, revision: i64| {
            observed.old_revision(Time::from_millis(second * 1000), revision, retention)
        };
        assert_eq!([at(0, 5), at(5, 7), at(9, 8)], [None; 3]);
        assert_eq!([at(10, 9), at(14, 9), at(15, 9), at(40, 9)], [Some(5), Some(5), Some(7), Some(9)]);
    }

    #[test]
    fn the_last_revisions_are_kept() {
        let mut observed = Observed::default();
        let mut at =
            |revision| observed.old_revision(Time::from_millis(0), revision, Retention::Revisions(100));
        assert_eq!([at(100), at(101), at(250)], [None, Some(1), Some(150)]);
    }
}
