//! Limit on the work that transactions cause.
//!
//! A member executes a transaction at once, and sends no heartbeat meanwhile. A transaction that visits many
//! keys can be a short message, so a client could send thousands of them in a moment. A member therefore
//! accepts only as many costly transactions as it can execute beside its other work. The others wait.

use std::time::Duration;
use synod_protocols::Time;

/// Cost up to which a transaction is always accepted.
pub(super) const CHEAP: u64 = 1_000;
/// Time that is allotted to one unit of cost. The transaction is counted twice and then executed, which takes
/// about half of it.
const UNIT: Duration = Duration::from_micros(2);
/// Maximum allotted time that is still to pass when the next costly transaction is accepted.
const AHEAD_MAX: Duration = Duration::from_millis(200);

/// Work of the transactions that a member has accepted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TxnWork {
    /// End of the time that is allotted to the accepted transactions.
    until: Time,
}

impl TxnWork {
    /// Returns the time until which a costly transaction has to wait, if it has to.
    pub(super) fn busy_until(self, now: Time) -> Option<Time> {
        (self.until > now + AHEAD_MAX).then(|| now + self.until.since(now + AHEAD_MAX))
    }

    /// Adds a transaction of this cost.
    pub(super) fn add(&mut self, now: Time, cost: u64) {
        if cost > CHEAP {
            self.until = self.until.max(now) + UNIT * u32::try_from(cost).unwrap_or(u32::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costly_transactions_are_spread_over_time_and_cheap_ones_are_always_accepted() {
        let mut work = TxnWork::default();
        let now = Time(1 << 40);
        let accepted = (0..1_000).filter(|_| {
            let has_room = work.busy_until(now).is_none();
            work.add(now, if has_room { 100_000 } else { CHEAP });
            has_room
        });
        assert_eq!(accepted.count(), 2, "a burst is short");
        assert_eq!(work.busy_until(now), Some(now + UNIT * 100_000));
        assert_eq!(work.busy_until(now + UNIT * 100_000), None);
    }
}
