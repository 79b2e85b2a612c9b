//! Renewals of a session, which every request implies.
//!
//! A client trusts its session for two thirds of the timeout after each reply. So each request waits for a
//! renewal, unless a quorum has confirmed one that was sent at most a quarter of the timeout before it
//! arrived. A member that is cut off thus falls silent in time. A busy client never waits, because its
//! session is renewed after each eighth.

use std::time::Duration;
use synod_protocols::Time;

#[derive(Debug)]
pub(super) struct Renewal {
    pub(super) timeout: Duration,
    /// Time at which the last confirmed renewal was sent. The session lasts for `timeout` from then on.
    confirmed: Time,
    /// Time at which the renewal in flight was sent.
    in_flight: Option<Time>,
    /// Earliest time of the next renewal, so that failures are not retried at once.
    not_before: Time,
    /// True if a request has arrived since the last renewal was sent.
    pub(super) is_owed: bool,
}

impl Renewal {
    pub(super) fn new(now: Time, timeout: Duration) -> Renewal {
        Renewal { timeout, confirmed: now, in_flight: None, not_before: now, is_owed: false }
    }

    /// True if a request that has arrived at this time may be answered from the member's own state.
    pub(super) fn covers(&self, arrived: Time) -> bool {
        arrived <= self.confirmed + self.timeout / 4
    }

    /// Returns the time from which the session may have ended.
    pub(super) fn end(&self) -> Time {
        self.confirmed + self.timeout
    }

    /// Returns the time of the next renewal.
    pub(super) fn due(&self) -> Option<Time> {
        (self.is_owed && self.in_flight.is_none())
            .then(|| self.not_before.max(self.confirmed + self.timeout / 8))
    }

    /// Returns true if a renewal must be sent now.
    pub(super) fn maybe_begin(&mut self, now: Time) -> bool {
        let is_due = self.due().is_some_and(|due| due <= now);
        if is_due {
            (self.in_flight, self.is_owed) = (Some(now), false);
        }
        is_due
    }

    /// Retries a renewal that no quorum has confirmed. The session may well outlast the trouble.
    pub(super) fn on_failed(&mut self) {
        self.not_before = self.in_flight.take().unwrap_or(self.confirmed) + self.timeout / 32;
        self.is_owed = true;
    }

    pub(super) fn on_confirmed(&mut self) {
        self.confirmed = self.in_flight.take().unwrap_or(self.confirmed);
    }
}
