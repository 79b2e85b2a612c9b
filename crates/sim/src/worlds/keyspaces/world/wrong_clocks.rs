//! Wall clocks that are wrong by years, and the check that they leave no damage.

use super::super::clocks::years_off;
use super::super::invariants::Violation;
use super::super::{CLOCK_REJECTED, SPAN, VERSIONS_AHEAD};
use super::{Alarm, Clusters, SETTLE_SECONDS_MAX, cluster_of_member, members_of};
use crate::engine::World;
use crate::engine::hosts::index;
use crate::report::event::Event;
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::clock::{ClockStatus, TOLERANCE, Witness};

/// Interval between two comparisons of the clocks.
const INTERVAL: Duration = Duration::from_millis(200);

impl Clusters<'_> {
    /// Lets the members compare their clocks. Some then jump, and are used before the next comparison.
    pub(super) fn tick_clocks(&mut self) {
        let now = self.hosts.now();
        self.hosts.alarm(now + INTERVAL, Alarm::Clocks);
        self.check_retention();
        for id in self.hosts.ids() {
            if self.hosts.is_awake(id) {
                let witnesses = members_of(cluster_of_member(id)).map(|other| (other, Witness::peer(None)));
                self.clocks.compare(&self.hosts, id, witnesses);
                if self.clocks.reading(id, self.hosts.local_time(id)).status == ClockStatus::Disputed {
                    self.hosts.run.reach(CLOCK_REJECTED);
                }
            }
        }

        let mut errors = self.clocks.errors_us.borrow_mut();
        let Some(rng) = self.clock_faults.as_mut().filter(|_| now < Time(SPAN.0)) else {
            // Even correct clocks differ, so a new leader can be behind the time of the log.
            *errors = self.hosts.ids().map(|id| id.0 as i64 % 3 * 300_000).collect();
            return;
        };
        errors.resize(self.hosts.ids().count(), 0);
        if now == Time::ZERO || rng.chance(1, 4) {
            let error = if rng.chance(1, 4) { 0 } else { years_off(rng) };
            self.hosts
                .ids()
                .filter(|_| rng.chance(1, 2))
                .for_each(|id| errors[usize::from(index(id))] = error);
            self.hosts.run.show(&Event::Note { text: format!("the wall clocks are off by {errors:?} µs") });
        }
    }

    /// Continues until the wrong clocks have no effect any more.
    pub(super) fn outlast_wrong_clocks(&mut self) -> Result<(), Violation> {
        let tomorrow = self.clocks.true_time(self.hosts.now()) + Duration::from_secs(86_400);
        if self.snapshots.iter().any(|it| Duration::from_micros(it.version.0) > tomorrow) {
            self.hosts.run.reach(VERSIONS_AHEAD);
        }
        for _ in 0..SETTLE_SECONDS_MAX {
            if self.clock_damage().is_none() {
                break;
            }
            self.advance(self.hosts.now() + Duration::from_secs(1));
        }
        self.clock_damage().map_or(Ok(()), |detail| Err(("a wrong clock does no lasting damage", detail)))
    }

    /// The retention of outcomes is longer than a run, so their queue must always begin with the same one.
    /// Retries alone would rarely notice an early expiry, because they follow their request so soon.
    fn check_retention(&mut self) {
        for id in self.hosts.ids() {
            let Ok(Some(oldest)) = self.hosts.machine(id).service().first_key(b"Kky") else { continue };
            let previous = self.first_outcomes[cluster_of_member(id)].replace(oldest.clone());
            if previous.is_some_and(|previous| previous != oldest) {
                self.report("no outcome expires early", format!("{id} has lost its oldest outcome"));
            }
        }
    }

    fn clock_damage(&self) -> Option<String> {
        self.clocks.now.set(self.hosts.now());
        self.hosts.ids().filter(|id| self.hosts.is_awake(*id)).find_map(|id| {
            let local = self.hosts.local_time(id);
            let clock = self.clocks.read(id, local);
            let error = clock.time(local).abs_diff(self.clocks.true_time(self.hosts.now()));
            if clock.status() != ClockStatus::Checked || error > TOLERANCE {
                return Some(format!("the clock of {id} is {:?}, and off by {error:?}", clock.status()));
            }
            let has_replaced = self.hosts.machine(id).service().stores(b"Kku");
            has_replaced.then(|| format!("{id} still stores a replaced value"))
        })
    }
}
