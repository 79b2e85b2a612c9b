//! The leader's timer for the expiry of versions, outcomes and keys. It also measures the time by which they
//! expire, see `state/age.rs`. An idle cluster writes entries only until all has expired.

use crate::state::{Age, TIMER_INTERVAL};
use crate::{Command, Elapsed, Keyspaces, Retention, Version};
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::expiry::DRIFT_PPM;

/// Maximum time between two expiries while any data waits for one. A crash loses at most this much of the
/// measured time.
const DELAY_MAX: Duration = Duration::from_secs(60);
/// Minimum pause between two expiries, unless the first has left expired data.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Number of batches of changes after which the next expiry follows within [`PAUSE_MIN`]. All changes between
/// two expiries are later removed together, which must not hold up a busy cluster.
const CHANGES_MAX: u64 = 1_024;

#[derive(Debug)]
pub(super) struct Expiry {
    retention: Retention,
    /// Version of the state at the last poll. Every change that can expire raises it.
    seen: Version,
    /// Number of times that `seen` has changed since the last proposal.
    changes: u64,
    /// Age of the state, and the time at which this member first saw it.
    observed: Option<(Age, Time)>,
    due: Option<Time>,
    /// Time at which a timer of the state starts or ends.
    timer_due: Option<Time>,
    /// Time before which timers cause no proposal, after a failure.
    paused_until: Time,
    is_proposed: bool,
}

impl Expiry {
    pub(super) fn new(retention: Retention) -> Expiry {
        Expiry {
            retention,
            seen: Version(0),
            changes: 0,
            observed: None,
            due: None,
            timer_due: None,
            paused_until: Time::ZERO,
            is_proposed: false,
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due.into_iter().chain(self.timer_due).min().filter(|_| !self.is_proposed)
    }

    /// Notes the age of the applied state, in any role.
    pub(super) fn observe(&mut self, now: Time, age: Age) {
        self.observed = self.observed.filter(|(known, _)| *known == age).or(Some((age, now)));
    }

    /// Returns the time since the state's age has last advanced.
    pub(super) fn elapsed(&self, now: Time) -> Option<Elapsed> {
        self.observed.map(|(age, since)| Elapsed::new(age, now.since(since)))
    }

    /// Returns an expiry if one must be proposed now.
    pub(super) fn poll(&mut self, now: Time, state: &Keyspaces) -> Option<Command> {
        let (age, since) = self.observed?;
        self.timer_due = state.next_timer().map(|left| {
            let left = left.clamp(TIMER_INTERVAL, DELAY_MAX);
            // The measurement is reduced by the drift, and must still reach the timer.
            self.paused_until.max(since + left + left * 2 * DRIFT_PPM / 1_000_000)
        });

        let version = state.version();
        if std::mem::replace(&mut self.seen, version) != version {
            self.changes += 1;
            let delay_max = if self.changes < CHANGES_MAX { DELAY_MAX } else { PAUSE_MIN };
            self.schedule(now + self.retention.versions.min(self.retention.outcomes).min(delay_max));
        }
        self.deadline().filter(|due| *due <= now)?;
        self.due = None;
        self.changes = 0;
        self.is_proposed = true;
        Some(Command::Expire { retention: self.retention, elapsed: Elapsed::new(age, now.since(since)) })
    }

    /// Handles an applied expiry. `next` is the time until more expires.
    pub(super) fn on_expired(&mut self, now: Time, next: Option<Duration>) {
        self.is_proposed = false;
        if let Some(next) = next {
            self.schedule(if next.is_zero() { now } else { now + next.clamp(PAUSE_MIN, DELAY_MAX) });
        }
    }

    pub(super) fn on_failed(&mut self, now: Time) {
        self.paused_until = now + PAUSE_MIN;
        self.on_expired(now, Some(PAUSE_MIN));
    }

    /// Keeps the deadline and the measurement, so that data also expires if no leader lasts for long.
    pub(super) fn step_down(&mut self) {
        self.seen = Version(0);
    }

    fn schedule(&mut self, time: Time) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }
}
