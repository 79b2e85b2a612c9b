//! The job of the [automatic compaction](AutoCompaction).

use crate::member::{Context, Job, Ticket};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_etcd::service::AutoCompaction;
use synod_protocols::Time;
use synod_replica::Request;

/// Minimum time between two observations, however short the retention is.
const INTERVAL_MIN: Duration = Duration::from_micros(100);

/// History that automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// The revisions of this period.
    Period(Duration),
    /// This number of revisions.
    Revisions(i64),
}

pub(super) struct Compaction {
    policy: AutoCompaction,
    due: Time,
    proposal: Option<Ticket>,
}

impl Compaction {
    pub(super) fn new(retention: Retention) -> Compaction {
        let policy = match retention {
            Retention::Period(period) => AutoCompaction::keeping_period(period),
            Retention::Revisions(count) => AutoCompaction::keeping_revisions(count),
        };
        Compaction { policy, due: Time::ZERO, proposal: None }
    }
}

impl Job for Compaction {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(ticket) = self.proposal {
                // After an error, the next observation leads to the same compaction.
                let _ = ready!(cx.reply(ticket));
                self.proposal = None;
            }
            ready!(cx.until(self.due));
            self.due = cx.now + self.policy.interval().max(INTERVAL_MIN);

            let entry = self.policy.observe(cx.now, cx.state().store(), cx.conditions.is_leader);
            self.proposal = entry.map(|entry| cx.submit(Request::Command(entry)));
        }
    }
}
