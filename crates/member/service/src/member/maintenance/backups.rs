//! The schedule of backups. A restart continues it.

use super::{Effect, execute};
use crate::member::{Context, EffectTicket, Job};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::Readiness;

/// Time after which a failed backup is retried, unless the interval is shorter.
const RETRY: Duration = Duration::from_secs(300);
/// Interval at which a due backup checks if the member has a leader and has caught up.
const READY_POLL: Duration = Duration::from_millis(500);

/// Results of the scheduled backups. Times count from 1970.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupStats {
    /// Time of the newest verified backup, also from before this start.
    pub last_success: Option<Duration>,
    /// Number of failures since the start.
    pub failures: u64,
    /// Time of the last failure.
    pub last_failure: Option<Duration>,
}

pub(super) struct Schedule {
    interval: Duration,
    /// `None` until the newest backup is known.
    due: Option<Time>,
    pending: Option<EffectTicket<Option<Duration>>>,
}

impl Schedule {
    pub(super) fn new(interval: Duration) -> Schedule {
        Schedule { interval, due: None, pending: None }
    }

    fn execute(
        &mut self,
        cx: &mut Context<'_>,
        effect: impl FnOnce(EffectTicket<Option<Duration>>) -> Effect,
    ) -> Poll<Option<Duration>> {
        let time = ready!(execute(cx, &mut self.pending, effect));
        let stats = &mut cx.services.maintenance.backups;
        stats.last_success = time.or(stats.last_success);
        Poll::Ready(time)
    }
}

impl Job for Schedule {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let Some(due) = self.due else {
                let newest = ready!(self.execute(cx, Effect::FindBackup));
                let age = newest.and_then(|time| cx.wall_time().checked_sub(time)).unwrap_or(self.interval);
                self.due = Some(cx.now + self.interval.saturating_sub(age));
                continue;
            };

            if self.pending.is_none() {
                ready!(cx.until(due));
                if matches!(cx.replica.readiness(), Readiness::NoLeader | Readiness::CatchingUp { .. }) {
                    self.due = Some(cx.now + READY_POLL);
                    continue;
                }
                self.due = Some(cx.now + self.interval);
            }

            let time = cx.wall_time();
            if ready!(self.execute(cx, |ticket| Effect::SaveBackup { time, ticket })).is_none() {
                let stats = &mut cx.services.maintenance.backups;
                stats.failures += 1;
                stats.last_failure = Some(time);
                self.due = Some(cx.now + RETRY.min(self.interval));
            }
        }
    }

    /// A backup fails then, and the operator must see that.
    fn runs_in_quarantine(&self) -> bool {
        true
    }
}
