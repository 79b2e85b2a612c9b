//! Decisions of a member's background work: automatic compaction, and the pace of the sweep.

use crate::proto::etcdserverpb::CompactionRequest;
use crate::{Command, Store};
use bytes::Bytes;
use std::collections::VecDeque;
use std::mem;
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::model::SharedMap;

/// Number of observations in the period that is kept.
const OBSERVATIONS: u32 = 10;
/// Interval of observations if a number of revisions is kept.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(10);

/// Pause between two steps of the sweep. An idle member then checks about 20,000 old versions a second.
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// Pause between two steps while clients write. A step delays their requests, and their commits advance the
/// sweep too.
const STEP_PAUSE_BUSY: Duration = Duration::from_millis(50);

/// Automatic compaction of the history, as in etcd.
///
/// All members observe the revision, so that a new leader knows which revisions are old. The leader proposes
/// the compactions. If one fails, the next observation leads to the same one.
#[derive(Debug)]
pub struct AutoCompaction(Kept);

#[derive(Debug)]
enum Kept {
    /// The history of a period, with the revisions that were observed in it, oldest first.
    Period(Duration, VecDeque<(Time, i64)>),
    Revisions(i64),
}

impl AutoCompaction {
    /// Keeps the history of a period.
    pub fn keeping_period(period: Duration) -> AutoCompaction {
        AutoCompaction(Kept::Period(period, VecDeque::new()))
    }

    /// Keeps the history of this number of revisions.
    pub fn keeping_revisions(count: i64) -> AutoCompaction {
        AutoCompaction(Kept::Revisions(count))
    }

    /// Returns the time between two calls of [`AutoCompaction::observe`].
    pub fn interval(&self) -> Duration {
        match self.0 {
            Kept::Period(period, _) => period / OBSERVATIONS,
            Kept::Revisions(_) => REVISIONS_INTERVAL,
        }
    }

    /// Observes the revision. Returns the log entry that this member proposes now, if any.
    pub fn observe(&mut self, now: Time, store: &Store<SharedMap>, is_leader: bool) -> Option<Bytes> {
        let revision = self.old_revision(now, store.revision().0)?;
        let compaction = Command::Compact(CompactionRequest { revision, physical: false });
        (is_leader && revision > store.compacted_revision().0).then(|| compaction.encode())
    }

    /// Adds an observation, and returns the newest revision whose history is no longer kept.
    fn old_revision(&mut self, now: Time, revision: i64) -> Option<i64> {
        match &mut self.0 {
            Kept::Revisions(count) => Some(revision - *count).filter(|old| *old > 0),
            Kept::Period(period, observed) => {
                let is_old = |(at, _): &(Time, i64)| now.since(*at) >= *period;
                observed.push_back((now, revision));
                while observed.get(1).is_some_and(is_old) {
                    observed.pop_front();
                }
                observed.front().copied().filter(is_old).map(|(_, revision)| revision)
            }
        }
    }
}

/// Removes compacted history and deleted keyspaces while clients write little or nothing.
///
/// Under load, commits advance the store's sweep. Without these steps, an idle member would never free the
/// space.
#[derive(Debug, Default)]
pub struct Sweeper {
    /// Revision of the store at the last step.
    revision: i64,
    /// Pause after the last step of a sweep.
    pause: Duration,
    /// Users and roles that are on their way to the disk, see [`Auth::checked`](crate::auth::Auth::checked).
    permissions: Option<u64>,
    /// Users and roles at the last step.
    checked: Option<u64>,
}

/// Result of [`Sweeper::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SweepStep {
    /// True if the host should let the data models sweep, see [`Store::sweep_if_idle`].
    pub sweeps: bool,
    /// True if the host should flush the state. It calls [`Sweeper::on_flushed`] if that has begun.
    pub flushes: bool,
    /// Time until the next step.
    pub pause: Duration,
}

impl Sweeper {
    /// Interval at which a member looks for a new compaction.
    pub const INTERVAL: Duration = Duration::from_secs(1);

    /// Decides the next step. `is_sweeping` is true while any data model has something to remove. The sweep
    /// waits while the disk `is_behind`: with long keys, it is faster than the disk.
    pub fn step(&mut self, store: &Store<SharedMap>, is_sweeping: bool, is_behind: bool) -> SweepStep {
        // After a crash, a member without a quorum cannot replay its log. It serves causal and eventual
        // keyspaces by the stored permissions, so these must not be old.
        let has_new_permissions = store.auth().checked() != self.permissions;
        let written = store.revision().0 - mem::replace(&mut self.revision, store.revision().0);
        self.checked = store.auth().checked();
        if !is_sweeping {
            return SweepStep { sweeps: false, flushes: has_new_permissions, pause: Self::INTERVAL };
        }
        self.pause = if is_behind || is_busy(written, self.pause) { STEP_PAUSE_BUSY } else { STEP_PAUSE };
        SweepStep { sweeps: !is_behind, flushes: has_new_permissions, pause: self.pause }
    }

    /// Notes that the state of the last step is on its way to the disk.
    pub fn on_flushed(&mut self) {
        self.permissions = self.checked;
    }
}

/// True if clients have written more than once for each [`STEP_PAUSE`]. Fewer writes must not slow the sweep
/// down, because they hardly advance it.
fn is_busy(written: i64, elapsed: Duration) -> bool {
    written as f64 > elapsed.div_duration_f64(STEP_PAUSE).max(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_modest_writer_does_not_keep_the_sweep_in_its_long_pauses() {
        assert!(is_busy(2, STEP_PAUSE));
        assert!(!is_busy(2, STEP_PAUSE_BUSY));
        assert!(is_busy(10, STEP_PAUSE_BUSY));
    }

    #[test]
    fn the_history_of_the_period_is_kept() {
        let mut compaction = AutoCompaction::keeping_period(Duration::from_secs(10));
        let mut at =
            |second: u64, revision| compaction.old_revision(Time::from_millis(second * 1000), revision);
        assert_eq!([at(0, 5), at(5, 7), at(9, 8)], [None; 3]);
        assert_eq!([at(10, 9), at(14, 9), at(15, 9), at(40, 9)], [Some(5), Some(5), Some(7), Some(9)]);
    }

    #[test]
    fn the_last_revisions_are_kept() {
        let mut compaction = AutoCompaction::keeping_revisions(100);
        let mut at = |revision| compaction.old_revision(Time::from_millis(0), revision);
        assert_eq!([at(100), at(101), at(250)], [None, Some(1), Some(150)]);
    }
}
