//! A client's own count of the lease of its claim: jeopardy and the grace period (Chubby, §2.8).
//!
//! The client counts from the moment at which it *sent* the last request that was answered. The leader
//! counts from a later moment, and never less. So a running client is in jeopardy
//! before its lock can pass on, if the drift of the clocks is bounded.

use std::time::Duration;

/// Part of the lease by which jeopardy begins early: a tenth. The client needs that time to stop its work.
const MARGIN_DIVISOR: u32 = 10;
/// Number of renewals in one time to live.
const RENEWALS: u32 = 3;

/// A client's knowledge about its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The lease lasts. The client may work.
    Safe,
    /// The lease may have ended. The client suspends its work, and keeps trying to renew.
    Jeopardy,
    /// The lease has ended, or the grace period has. The client abandons its work.
    Expired,
}

/// The time until which a lease certainly lasts, on the client's clock. Times count from its origin.
#[derive(Clone, Copy, Debug)]
pub struct Estimate {
    renew_at: Duration,
    jeopardy_at: Duration,
    grace: Duration,
    is_expired: bool,
}

impl Estimate {
    /// Begins to count. The request was sent at `sent`, and its response has promised `remaining`. Jeopardy
    /// lasts at most for `grace`.
    pub fn new(sent: Duration, remaining: Duration, grace: Duration) -> Estimate {
        let jeopardy_at = sent + (remaining - remaining / MARGIN_DIVISOR);
        Estimate { renew_at: sent + remaining / RENEWALS, jeopardy_at, grace, is_expired: false }
    }

    /// Handles the response to a renewal that was sent at `sent`. `None`: the lease has ended.
    pub fn on_renewal(&mut self, sent: Duration, remaining: Option<Duration>) {
        match remaining.map(|remaining| Estimate::new(sent, remaining, self.grace)) {
            Some(renewed) if !self.is_expired && renewed.jeopardy_at > self.jeopardy_at => *self = renewed,
            Some(_) => {}
            None => self.is_expired = true,
        }
    }

    /// Returns the standing at `now`.
    pub fn standing(&self, now: Duration) -> Standing {
        if self.is_expired {
            Standing::Expired
        } else if now < self.jeopardy_at {
            Standing::Safe
        } else if now - self.jeopardy_at < self.grace {
            Standing::Jeopardy
        } else {
            Standing::Expired
        }
    }

    /// Time from which the next renewal is due.
    pub fn renew_at(&self) -> Duration {
        self.renew_at
    }

    /// Time at which jeopardy begins without a renewal.
    pub fn jeopardy_at(&self) -> Duration {
        self.jeopardy_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jeopardy_begins_before_the_lease_ends_and_lasts_for_the_grace_period() {
        use Standing::{Expired, Jeopardy, Safe};
        let at = Duration::from_nanos;
        let ttl = Duration::from_nanos(100);
        let mut estimate = Estimate::new(at(0), ttl, Duration::from_nanos(50));
        assert_eq!(
            [89, 90, 139, 140].map(|now| estimate.standing(at(now))),
            [Safe, Jeopardy, Jeopardy, Expired]
        );
        estimate.on_renewal(at(120), Some(ttl));
        estimate.on_renewal(at(30), Some(ttl));
        assert_eq!([209, 210].map(|now| estimate.standing(at(now))), [Safe, Jeopardy]);
        estimate.on_renewal(at(130), None);
        estimate.on_renewal(at(140), Some(ttl));
        assert_eq!(estimate.standing(at(150)), Expired);
    }
}
