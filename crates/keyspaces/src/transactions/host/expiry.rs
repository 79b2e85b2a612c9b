//! The leader's timer for the expiry of versions and outcomes. An idle cluster writes entries only until all
//! has expired.

use crate::{Retention, Version};
use std::time::Duration;
use synod_protocols::Time;

/// Maximum time from a change, or from an election, to the next expiry.
const DELAY_MAX: Duration = Duration::from_secs(60);
/// Minimum pause between two expiries, unless the first has left expired data.
const PAUSE_MIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Expiry {
    retention: Retention,
    /// Version of the state at the last poll. Every change that can expire raises it.
    seen: Version,
    due: Option<Time>,
    is_proposed: bool,
}

impl Expiry {
    pub(super) fn new(retention: Retention) -> Expiry {
        Expiry { retention, seen: Version(0), due: None, is_proposed: false }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due.filter(|_| !self.is_proposed)
    }

    /// Returns the retention if an expiry must be proposed now.
    pub(super) fn poll(&mut self, now: Time, version: Version) -> Option<Retention> {
        if std::mem::replace(&mut self.seen, version) != version {
            self.schedule(now + self.retention.versions.min(self.retention.outcomes).min(DELAY_MAX));
        }
        self.deadline().filter(|due| *due <= now)?;
        (self.due, self.is_proposed) = (None, true);
        Some(self.retention)
    }

    /// Handles an applied expiry. `next` is the time until more expires.
    pub(super) fn on_expired(&mut self, now: Time, next: Option<Duration>) {
        self.is_proposed = false;
        next.into_iter()
            .for_each(|next| self.schedule(if next.is_zero() { now } else { now + next.max(PAUSE_MIN) }));
    }

    pub(super) fn on_failed(&mut self, now: Time) {
        self.on_expired(now, Some(PAUSE_MIN));
    }

    pub(super) fn step_down(&mut self) {
        (self.seen, self.due) = (Version(0), None);
    }

    fn schedule(&mut self, time: Time) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }
}
