//! Times of leases.
//!
//! # A lease never ends early
//!
//! The deletion of a key happened before any answer that shows it or a later revision. So it was early if
//! such an answer arrived while a client could still rely on the key's lease.
//!
//! # A lease ends soon afterwards
//!
//! The time counts from the last request that may have renewed the lease. If a new leader is observed before
//! the lease has ended, the time counts anew from that leader's first write. The lease is over after its time
//! to live and 0.1 % more for the drift of clocks.
//!
//! The deletion is a write, so it may have to wait for a quorum. It is late only if a write succeeded that
//! was sent after the lease was over, and if later than `grace` after that, another write still came before
//! the deletion.

use super::locks::Held;
use super::log::Log;
use super::violation;
use super::watches::Seen;
use crate::answer::Reason;

/// Checks the ends of all leases with locks. Returns the number of locks whose lease has ended.
pub(super) fn on_time(log: &Log<'_>, seen: &Seen<'_>, held: &[Held<'_>]) -> Result<usize, Reason> {
    refusals(log)?;
    let times = Times::of(log, seen);
    let mut expired = 0;
    for lock in held.iter().filter(|lock| !lock.is_released) {
        let Some(lease) = log.leases.get(lock.lease) else { continue };
        let Some((relied, renewal)) = lease.relied else { continue };
        expired += usize::from(lock.until.is_some());
        let deleted_by = lock.until.and_then(|until| times.returned_from(until));
        if let Some((by, witness)) = deleted_by
            && by < relied
        {
            let words = format!(
                "{} was deleted at least {} before its lease {} ended.",
                lock.key,
                seconds(relied - by),
                lock.lease
            );
            return Err(violation("early expiry", [lock.operation, renewal, witness], words));
        }
        let Some(due) = times.due(log, lease.renewed, lease.ttl) else { continue };
        let until = lock.until.unwrap_or(seen.end());
        if let Some((existed_at, witness)) = times.invoked_before(until)
            && existed_at > due
        {
            let words = format!(
                "{} still existed {} after its lease {} should have ended at the latest.",
                lock.key,
                seconds(existed_at - due),
                lock.lease
            );
            return Err(violation("late expiry", [lock.operation, witness], words));
        }
    }
    Ok(expired)
}

/// Checks that no lease was reported as ended before its time.
fn refusals(log: &Log<'_>) -> Result<(), Reason> {
    for (name, operation) in &log.refused {
        let relied = log.leases.get(name).and_then(|lease| lease.relied);
        if let (Some((relied, renewal)), Some(returned)) = (relied, log.returned(*operation))
            && returned < relied
        {
            let early = seconds(relied - returned);
            let words = format!("The lease {name} was reported as ended {early} before its time.");
            return Err(violation("early expiry", [renewal, *operation], words));
        }
    }
    Ok(())
}

/// A time in nanoseconds, and the operation that proves it.
type Proof = (u64, usize);

/// Bounds for the time of each revision.
struct Times {
    /// For each answer, its revision, and the first return of an answer with this or a later one.
    returned: Vec<(u64, Proof)>,
    /// For each write, its revision, and the last invocation of a write with this or an earlier one.
    invoked: Vec<(u64, Proof)>,
    /// For each write, its invocation, and the first return of a write invoked then or later.
    succeeded: Vec<(u64, Proof)>,
}

impl Times {
    fn of(log: &Log<'_>, seen: &Seen<'_>) -> Times {
        let mut times = Times { returned: Vec::new(), invoked: Vec::new(), succeeded: Vec::new() };
        for write in &log.writes {
            let at = write.operation;
            let revision = write.revision;
            if let (Some(invoked), Some(returned)) = (log.invoked(at), log.returned(at)) {
                times.returned.push((revision, (returned, at)));
                times.invoked.push((revision, (invoked, at)));
                times.succeeded.push((invoked, (returned, at)));
            }
        }
        for (revision, changes) in &seen.changes {
            let returned = log.returned(changes.operation).map(|time| (time, changes.operation));
            times.returned.extend(returned.map(|proof| (*revision, proof)));
        }
        for pairs in [&mut times.returned, &mut times.succeeded] {
            pairs.sort_unstable();
            for at in (1..pairs.len()).rev() {
                pairs[at - 1].1 = pairs[at - 1].1.min(pairs[at].1);
            }
        }
        times.invoked.sort_unstable();
        for at in 1..times.invoked.len() {
            times.invoked[at].1 = times.invoked[at].1.max(times.invoked[at - 1].1);
        }
        times
    }

    /// Returns a time before which this revision existed.
    fn returned_from(&self, revision: u64) -> Option<Proof> {
        first_from(&self.returned, revision)
    }

    /// Returns a time after which this revision was created.
    fn invoked_before(&self, revision: u64) -> Option<Proof> {
        let earlier = self.invoked.partition_point(|(other, _)| *other < revision);
        self.invoked[..earlier].last().map(|(_, proof)| *proof)
    }

    /// Returns the time at which a lease must have ended. `None` if no write has succeeded after it was over.
    fn due(&self, log: &Log<'_>, renewed: u64, ttl: u64) -> Option<u64> {
        let mut since = renewed;
        let longest = log.longest(ttl);
        for elected in &log.terms {
            let latest = since.saturating_add(longest).saturating_add(log.grace);
            if (since..=latest).contains(elected) {
                since = first_from(&self.succeeded, *elected)?.0;
            }
        }
        let (written, _) = first_from(&self.succeeded, since.saturating_add(longest))?;
        Some(written.saturating_add(log.grace))
    }
}

fn first_from(pairs: &[(u64, Proof)], from: u64) -> Option<Proof> {
    pairs.get(pairs.partition_point(|(key, _)| *key < from)).map(|(_, proof)| *proof)
}

/// Formats nanoseconds as seconds, with three decimals.
fn seconds(nanos: u64) -> String {
    format!("{}.{:03} s", nanos / 1_000_000_000, nanos / 1_000_000 % 1000)
}
