//! The part of the reserve that [small](Growth::Small) writes may use while the cluster refuses data.
//!
//! Holders share it by the same rule as leases. Each member has an allowance of its own, and counts only the
//! writes that it has admitted since its start, so a holder finds room at every member.
//!
//! A write counts when it is admitted, and is given back as far as it cannot have lasted. No holder can have
//! added more than the whole state has grown in the meantime, nor more [`Records`] than it still has. For
//! other writes nobody records whose data is deleted, so they may be charged with the growth of others.

use crate::Models;
use crate::member::quotas::{Exhaustion, Holder, Quota, Shared, Unit};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::disk_space::Growth;
use synod_replica::holdings::Holdings;

/// Maximum number of holders with settled writes. Beyond it, small ones count only at wider levels.
const HOLDERS_MAX: usize = 16_384;

/// A kind of records whose number the state knows for each holder.
#[derive(Clone, Copy)]
pub(crate) enum Records {
    /// Those of a quota.
    Of(&'static Quota),
    /// Those that belong to a lease, with the function that counts them.
    Owned { owner: i64, count: fn(&Models, i64) -> u64 },
}

/// The id of a quota, or else an owner.
type RecordsId = Result<u8, i64>;

#[derive(Default)]
pub(super) struct Allowance {
    /// Its size in bytes.
    pub bytes: u64,
    spent: RefCell<Spent>,
    /// `None` unless the cluster was short of space at the last measurement.
    shortage: Option<Shortage>,
}

/// The admitted writes, in bytes.
#[derive(Default)]
struct Spent {
    /// The sum of the other fields.
    all: Holdings,
    /// Those of the current period, and of the one before it, which may not have been applied at its end.
    current: Holdings,
    previous: Holdings,
    /// The earlier ones, as far as the state has grown with them.
    settled: Holdings,
    /// Those that have created [`Records`], for each holder. They are in none of the periods.
    records: BTreeMap<(Vec<String>, RecordsId), Created>,
}

struct Created {
    kind: Records,
    bytes: u64,
    largest_bytes: u64,
    /// Number of periods that have ended since the last write. After two, all writes have been applied.
    idle_periods: u8,
}

/// Sizes of the state during a shortage.
struct Shortage {
    least_bytes: u64,
    /// At the beginning of the current period, and of the one before it.
    current_bytes: u64,
    previous_bytes: u64,
    period_ends: Time,
}

impl Records {
    /// Returns the number that a holder has now.
    pub(super) fn count(self, holder: &[String], models: &Models) -> u64 {
        match self {
            Records::Of(quota) => (quota.records)(models).0.holdings(quota.id).levels(holder)[holder.len()],
            Records::Owned { owner, count } => count(models, owner),
        }
    }

    fn id(self) -> RecordsId {
        match self {
            Records::Of(quota) => Ok(quota.id),
            Records::Owned { owner, .. } => Err(owner),
        }
    }
}

impl Allowance {
    /// Counts a write during a shortage. Returns false if it must be refused.
    pub(super) fn admit(&self, holder: &Holder, growth: Growth, records: Option<Records>) -> bool {
        let Growth::Small(bytes) = growth else { return growth == Growth::None };
        let holder = holder.names();
        let spent = &mut *self.spent.borrow_mut();
        let bytes = bytes as u64;
        if !self.shared(&spent.all).has_room(&holder, bytes) {
            return false;
        }

        spent.all.add(&holder, bytes);
        if let Some(kind) = records {
            let none = Created { kind, bytes: 0, largest_bytes: 0, idle_periods: 0 };
            let created = spent.records.entry((holder, kind.id())).or_insert(none);
            created.bytes += bytes;
            created.largest_bytes = created.largest_bytes.max(bytes);
            created.idle_periods = 0;
        } else {
            spent.current.add(&holder, bytes);
        }
        true
    }

    pub(super) fn exhaustion(&self) -> Option<Exhaustion> {
        self.shared(&self.spent.borrow().all).exhaustion()
    }

    /// Gives everything back, because the shortage has ended.
    pub(super) fn reset(&mut self) {
        *self = Allowance { bytes: self.bytes, ..Allowance::default() };
    }

    /// Gives back what has not lasted. An admitted write must be applied within `period`.
    pub(super) fn on_measured(
        &mut self,
        now: Time,
        period: Duration,
        state_bytes: u64,
        count: impl Fn(Records, &[String]) -> u64,
    ) {
        let shortage = self.shortage.get_or_insert(Shortage {
            least_bytes: state_bytes,
            current_bytes: state_bytes,
            previous_bytes: state_bytes,
            period_ends: now + period,
        });
        let Spent { all, current, previous, settled, records } = self.spent.get_mut();

        if now >= shortage.period_ends {
            let mut applied = mem::replace(previous, mem::take(current));
            applied.cap(state_bytes.saturating_sub(shortage.previous_bytes));
            settled.add_all(applied);
            settled.forget_small(HOLDERS_MAX);
            records.retain(|(holder, _), created| {
                created.idle_periods = created.idle_periods.saturating_add(1);
                created.idle_periods < 2 || count(created.kind, holder) > 0
            });
            shortage.previous_bytes = mem::replace(&mut shortage.current_bytes, state_bytes);
            shortage.period_ends = now + period;
        }

        shortage.least_bytes = shortage.least_bytes.min(state_bytes);
        let grown = state_bytes - shortage.least_bytes;
        for part in [&mut *current, previous, settled] {
            part.cap(grown);
        }
        *all = settled.clone();
        for ((holder, _), created) in records {
            all.add(holder, created.bytes.min(count(created.kind, holder) * created.largest_bytes));
        }
        all.cap(grown);
        all.add_all(previous.clone());
        all.add_all(current.clone());
    }

    fn shared<'a>(&self, holdings: &'a Holdings) -> Shared<'a> {
        let resource = "the reserve for locks and sessions";
        Shared { resource, unit: Unit::Bytes, capacity: self.bytes, holdings, used: holdings.total() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::sharing::Host;
    use core::net::{IpAddr, Ipv6Addr};

    #[test]
    fn a_user_with_more_hosts_than_are_remembered_gets_only_its_share() {
        const BYTES: u64 = 16 << 20;
        let period = Duration::from_secs(5);
        let mut allowance = Allowance { bytes: BYTES, ..Allowance::default() };
        let mut state_bytes = 0;
        for round in 0..12 {
            allowance.on_measured(Time::ZERO + period * round.into(), period, state_bytes, |_, _| 0);
            for host in round * 4_000..(round + 1) * 4_000 {
                let address = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, host, 0, 0, 0, 1));
                let holder = Holder::User("greedy".into(), Host::of(address));
                state_bytes += 512 * u64::from(allowance.admit(&holder, Growth::Small(512), None));
            }
        }
        assert!((BYTES / 2..=BYTES * 9 / 16).contains(&state_bytes), "{state_bytes}");
        assert!(allowance.spent.borrow().settled.holder_count() <= HOLDERS_MAX);
        assert!(allowance.exhaustion().expect("a finding").holder.contains("user `greedy`"));
    }
}
