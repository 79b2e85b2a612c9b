//! Time of the leases, as the leader counts it in memory.
//!
//! # A lease never ends early
//!
//! A client may rely on its lease from the moment at which it *sent* the last request that was answered, for
//! the time to live that it was granted. This holds for the following reasons:
//!
//! - The leader renews a lease only after a quorum has confirmed its leadership, with the mechanism of
//!   linearizable reads. The request for the confirmation follows the arrival of the client's request. So any
//!   later leader is elected after the client has sent its request.
//! - A later leader gives every lease its full time to live, from the moment at which its own term began
//!   ([`LeaseTerm`](crate::leases::LeaseTerm)). It counts less only if its predecessor tells it the time that
//!   was left after the last renewal, see [`Expiry::inherit`].
//! - A command that expires a lease names the term in which it was decided, and has no effect in a later one.
//! - Once this leader has decided to expire a lease, it does not renew that lease any more.
//! - The leader counts [`DRIFT_PPM`] more than the time to live. So its clock may run faster than the
//!   client's, by up to that share. A pause of the leader only delays its decisions.
//!
//! # A lease ends soon afterwards
//!
//! Under a lasting leader, a lease ends at most 0.1 % more than its time to live after the renewal, plus the
//! time for two log entries. If thousands of leases are over at once, they end in several commands, one after
//! the other, so that no member is busy for long. A leadership transfer adds its own duration, and up to one
//! election timeout. Any other change of leader begins the time anew: it adds the time without a leader, and
//! up to one TTL. Long steps also delay the end, see [`Expiry::suspend`].

use crate::types::LeaseTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_protocols::Time;

/// Share by which the leader counts longer than the time to live, in parts per million. It is the same drift
/// of clocks that [`Lease`](synod_protocols::log::Lease) allows by default.
pub const DRIFT_PPM: u32 = 1_000;

/// A lease with its time.
#[derive(Clone, Copy, Debug)]
struct Counted {
    /// Granted time to live.
    ttl: Duration,
    /// Time at which the lease ends, or at which its expiry is decided again.
    at: Time,
    /// True once its expiry was decided.
    is_expired: bool,
    /// True if it was neither granted nor renewed in this term.
    is_inherited: bool,
}

impl Counted {
    fn new(now: Time, ttl: Duration) -> Counted {
        Counted { ttl, at: now + with_drift(ttl), is_expired: false, is_inherited: false }
    }

    /// False if this leader has decided the expiry, or if an earlier one has deleted some of the keys.
    fn is_alive(&self) -> bool {
        !self.is_expired && !self.ttl.is_zero()
    }
}

/// Time of all leases of one data model, during one term of a leader.
#[derive(Debug, Default)]
pub struct Expiry {
    leases: BTreeMap<i64, Counted>,
    /// The same leases in the order of their ends.
    order: BTreeSet<(Time, i64)>,
    /// Number of leases whose expiry was decided, but that still exist.
    expired: usize,
    /// Time at which more leases are expired although some of these still exist.
    retry_at: Time,
    suspension: Option<Suspension>,
}

/// A time in which no lease expires.
#[derive(Clone, Copy, Debug)]
struct Suspension {
    until: Time,
    /// Maximum of `until`, so that abandoned leases end even if long steps never do.
    limit: Time,
}

impl Expiry {
    /// Begins to count. Every lease has its full time to live from now on. `leases` are ids with the granted
    /// time to live.
    pub fn begin(now: Time, leases: impl IntoIterator<Item = (i64, Duration)>) -> Expiry {
        let mut expiry = Expiry::default();
        for (id, ttl) in leases {
            expiry.count(id, Counted { is_inherited: true, ..Counted::new(now, ttl) });
        }
        expiry
    }

    /// Handles a lease that was granted, with its time to live, or that has ended (`None`).
    pub fn set(&mut self, now: Time, id: i64, ttl: Option<Duration>) {
        if let Some(old) = self.leases.remove(&id) {
            self.order.remove(&(old.at, id));
            self.expired = self.expired.checked_sub(old.is_expired.into()).expect("it was counted");
        }
        if let Some(ttl) = ttl {
            self.count(id, Counted::new(now, ttl));
        }
    }

    /// Renews a lease. Returns `None` if there is no such lease, or if its time is over.
    ///
    /// The caller must have confirmed its leadership after the client's request arrived.
    pub fn renew(&mut self, now: Time, id: i64) -> Option<LeaseTime> {
        let counted = self.leases.get(&id).copied().filter(|counted| counted.is_alive())?;
        self.order.remove(&(counted.at, id));
        self.count(id, Counted { at: now + with_drift(counted.ttl), is_inherited: false, ..counted });
        Some(LeaseTime { granted: counted.ttl, left: counted.ttl })
    }

    /// Returns the time that this leader would still count for each lease.
    pub fn remaining(&self, now: Time) -> impl Iterator<Item = (i64, Duration)> {
        let earliest = self.suspension.map_or(now, |suspension| suspension.until.max(now));
        self.leases.iter().map(move |(id, counted)| (*id, counted.at.max(earliest).since(now)))
    }

    /// Ends a lease at `end` at the latest, unless it was granted or renewed in this term.
    ///
    /// `end` must cover all renewals of earlier terms. So it must follow from the [remaining
    /// time](Expiry::remaining) of the same grant, at the end of the term directly before this one.
    pub fn inherit(&mut self, id: i64, end: Time) {
        if let Some(counted) = self.leases.get(&id).copied()
            && counted.is_inherited
            && counted.is_alive()
        {
            self.order.remove(&(counted.at, id));
            self.count(id, Counted { at: counted.at.min(end), ..counted });
        }
    }

    /// Expires no lease before `until`, because clients cannot renew them. A suspension that has begun
    /// already keeps its `limit`.
    pub fn suspend(&mut self, until: Time, limit: Time) {
        self.suspension.get_or_insert(Suspension { until, limit });
        self.prolong_suspension(until);
    }

    /// Moves the end of the suspension, if there is one, but not beyond its limit.
    pub fn prolong_suspension(&mut self, until: Time) {
        if let Some(suspension) = &mut self.suspension {
            suspension.until = until.min(suspension.limit);
        }
    }

    /// Returns the time that a lease has left. `None` if there is no such lease, or if its time is over.
    pub fn time(&self, now: Time, id: i64) -> Option<LeaseTime> {
        let counted = self.leases.get(&id).filter(|counted| counted.is_alive())?;
        Some(LeaseTime { granted: counted.ttl, left: counted.at.since(now).min(counted.ttl) })
    }

    /// Returns up to `max` leases whose time is over. From then on they are not renewed. Returns no others
    /// until all of them have ended. If some still exist after `retry`, they are returned again, because the
    /// command may have been lost.
    pub fn take_due(&mut self, now: Time, retry: Duration, max: usize) -> Vec<i64> {
        self.suspension.take_if(|suspension| suspension.until <= now);
        if self.deadline().is_none_or(|deadline| deadline > now) {
            return Vec::new();
        }
        let retry_at = now + retry.max(Duration::from_millis(1));
        let due: Vec<(Time, i64)> =
            self.order.iter().take_while(|(at, _)| *at <= now).take(max).copied().collect();
        for (at, id) in &due {
            self.order.remove(&(*at, *id));
            let counted = self.leases[id];
            self.expired += usize::from(!counted.is_expired);
            self.count(*id, Counted { at: retry_at, is_expired: true, ..counted });
        }
        self.retry_at = retry_at;
        due.into_iter().map(|(_, id)| id).collect()
    }

    /// Lets [`Expiry::take_due`] return the leases again that it returned last and that still exist, without
    /// further delay.
    pub fn retry(&mut self, now: Time) {
        let last = (self.retry_at, i64::MIN)..=(self.retry_at, i64::MAX);
        let expired: Vec<i64> =
            self.order.range(last).map(|(_, id)| *id).filter(|id| self.leases[id].is_expired).collect();
        for id in expired {
            self.order.remove(&(self.retry_at, id));
            self.count(id, Counted { at: now, ..self.leases[&id] });
        }
        self.retry_at = now;
    }

    /// Time at which [`Expiry::take_due`] returns the next lease.
    pub fn deadline(&self) -> Option<Time> {
        let (at, _) = self.order.first()?;
        let at = self.suspension.map_or(*at, |suspension| suspension.until.max(*at));
        Some(if self.expired > 0 { self.retry_at.max(at) } else { at })
    }

    fn count(&mut self, id: i64, counted: Counted) {
        self.order.insert((counted.at, id));
        self.leases.insert(id, counted);
        assert_eq!(self.order.len(), self.leases.len(), "each lease has one end");
    }
}

fn with_drift(ttl: Duration) -> Duration {
    ttl.saturating_add(ttl / (1_000_000 / DRIFT_PPM))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETRY: Duration = Duration::from_secs(5);

    fn at(seconds: f64) -> Time {
        Time::ZERO + Duration::from_secs_f64(seconds)
    }

    /// Begins with leases whose time to live is in seconds.
    fn begin<const N: usize>(now: Time, leases: [(i64, u64); N]) -> Expiry {
        Expiry::begin(now, leases.map(|(id, ttl)| (id, Duration::from_secs(ttl))))
    }

    #[test]
    fn a_lease_ends_after_its_time_and_the_drift_unless_it_is_renewed() {
        let mut expiry = begin(at(0.0), [(1, 10), (2, 20)]);
        assert!(expiry.take_due(at(10.0), RETRY, 9).is_empty());
        assert_eq!(expiry.renew(at(10.0), 1).map(|time| time.left), Some(Duration::from_secs(10)));
        assert_eq!(expiry.time(at(15.0), 2).map(|time| time.left.as_secs()), Some(5));
        assert!(expiry.take_due(at(20.0), RETRY, 9).is_empty());
        assert_eq!(expiry.take_due(at(20.03), RETRY, 9), [1, 2]);
    }

    #[test]
    fn an_expired_lease_is_not_renewed_and_is_reported_until_it_has_ended() {
        let mut expiry = begin(at(0.0), [(1, 1)]);
        assert_eq!(expiry.take_due(at(2.0), RETRY, 9), [1]);
        assert_eq!((expiry.renew(at(2.0), 1), expiry.time(at(2.0), 1)), (None, None));
        assert!(expiry.take_due(at(6.9), RETRY, 9).is_empty());
        assert_eq!(expiry.deadline(), Some(at(7.0)));
        assert_eq!(expiry.take_due(at(7.0), RETRY, 9), [1]);
        expiry.set(at(7.1), 1, None);
        assert_eq!(expiry.deadline(), None);
        expiry.set(at(8.0), 1, Some(Duration::from_secs(1)));
        assert!(expiry.renew(at(8.5), 1).is_some(), "another lease with the same id");
    }

    #[test]
    fn leases_are_expired_in_the_order_of_their_ends_and_in_bounded_numbers() {
        let mut expiry = begin(at(0.0), [(1, 3), (2, 1), (3, 2)]);
        assert_eq!(expiry.take_due(at(9.0), RETRY, 2), [2, 3]);
        expiry.set(at(9.1), 2, None);
        assert!(expiry.take_due(at(9.1), RETRY, 2).is_empty(), "the first ones have not ended");
        assert_eq!(expiry.deadline(), Some(at(14.0)));
        expiry.retry(at(9.2));
        assert_eq!(expiry.take_due(at(9.2), RETRY, 2), [1, 3], "the command has not ended all");
        expiry.set(at(9.3), 3, None);
        expiry.set(at(9.3), 1, None);
        assert_eq!(expiry.deadline(), None);
    }

    #[test]
    fn a_new_leader_ends_a_partly_deleted_lease_and_does_not_renew_it() {
        let mut expiry = begin(at(1.0), [(1, 0)]);
        assert_eq!((expiry.renew(at(1.0), 1), expiry.time(at(1.0), 1)), (None, None));
        assert_eq!(expiry.take_due(at(1.0), RETRY, 9), [1]);
    }

    #[test]
    fn the_longest_lease_does_not_overflow() {
        let expiry = Expiry::begin(at(1e9), [(1, crate::leases::TTL_MAX)]);
        assert!(expiry.deadline() > Some(at(9e9)));
    }

    #[test]
    fn no_lease_expires_during_a_suspension_up_to_its_limit() {
        let at = |seconds: u64| Time::from_millis(seconds * 1_000);
        let due = |expiry: &mut Expiry, seconds| expiry.take_due(at(seconds), Duration::from_secs(1), 9);
        let mut expiry = begin(at(0), [(1, 2), (2, 2)]);
        expiry.suspend(at(10), at(20));
        expiry.prolong_suspension(at(15));
        assert!(due(&mut expiry, 14).is_empty());
        expiry.suspend(at(30), at(40));
        assert!(expiry.renew(at(19), 2).is_some());
        assert_eq!(due(&mut expiry, 20), [1]);
        expiry.prolong_suspension(at(30));
        assert_eq!(due(&mut expiry, 22), [1, 2], "the suspension is over");
    }
}
