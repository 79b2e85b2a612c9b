//! Wrong wall clocks, and the checks that they neither spread nor do lasting damage.
//!
//! - Unless most clocks are wrong, no member of a group takes a time for checked that is off by years.
//! - No stored outcome expires early.
//! - After the faults, all members use the true time again, and old versions expire.

use super::{MS, ranges, rng_of};
use crate::cluster::clocks::{true_time, years_off};
use crate::cluster::{Cluster, Workload};
use crate::report::situations::situations;
use crate::script::dice::pick;
use crate::script::{Api, Script, WallClocks};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::Rng;
use synod_protocols::log::Role;
use synod_replica::clock::{Clock, ClockStatus, TOLERANCE};

situations! {
    /// Situations of wrong clocks.
    ALL {
        CLOCK_REJECTED = "member replaced the time of its wrong clock",
        VERSIONS_AHEAD = "wrong clocks moved the versions years ahead",
    }
}

const INTERVAL: u64 = 50 * MS;
/// Maximum error of a wrong clock that the members do not notice, in microseconds.
const UNNOTICED_US: i64 = 150_000;
/// More than any fault of a monotonic clock explains.
pub(super) const FAR: Duration = Duration::from_secs(86_400);

pub(super) struct Clocks {
    rng: Rng,
    /// Key of the first outcome that each group has stored.
    first_outcomes: BTreeMap<u8, Bytes>,
}

/// Returns the maximum error of a clock that the operator declares for the groups.
pub(super) fn declared_error(script: &Script) -> Duration {
    Duration::from_millis(pick(&mut rng_of(script, Api::Ranges, 3), &[2, 40]))
}

/// True if no check can keep the members from using a wrong time.
pub(super) fn are_misleading(script: &Script) -> bool {
    script.wall_clocks.is_some_and(WallClocks::are_misleading)
}

impl Clocks {
    pub(super) fn new(script: &Script) -> Clocks {
        Clocks { rng: rng_of(script, Api::Ranges, 4), first_outcomes: BTreeMap::new() }
    }

    fn set_errors(&mut self, cluster: &mut Cluster<'_>, kind: WallClocks) {
        let script = cluster.run.script;
        let is_start = cluster.run.now == 0;
        let rng = &mut self.rng;
        let any = rng.below(cluster.nodes.len() as u64) as usize;
        let years = years_off(rng);
        let mut errors: Vec<i64> = cluster.nodes.iter().map(|node| node.wall.error_us).collect();
        match kind {
            _ if !cluster.has_faults() => {
                // Even correct clocks differ, so a new leader can be behind the time of the log.
                let step =
                    if script.groups > 1 { declared_error(script).as_micros() as i64 } else { 300_000 };
                errors.iter_mut().zip(0..).for_each(|(error, index)| *error = (index % 3 - 1) * step);
            }
            WallClocks::Arbitrary if is_start || rng.chance(1, 16) => {
                let new = if rng.chance(1, 4) { 0 } else { years };
                errors.iter_mut().filter(|_| rng.chance(1, 2)).for_each(|error| *error = new);
            }
            WallClocks::WrongFromStart if is_start => errors.fill(years),
            _ if cluster.run.now < script.setup_end().0 => {}
            WallClocks::WrongFromStart if rng.chance(1, 12) => errors[any] = 0,
            WallClocks::WrongFromStart | WallClocks::Arbitrary => {}
            _ => {
                let ahead = ranges::group_ahead(cluster);
                if !rng.chance(1, if ahead.is_some() { 2 } else { 10 }) {
                    return;
                }
                let max = if kind == WallClocks::Unnoticed {
                    UNNOTICED_US
                } else {
                    declared_error(script).as_micros() as i64
                };
                for (error, node) in errors.iter_mut().zip(&cluster.nodes) {
                    *error = match ahead {
                        Some(group) if group == node.group => max,
                        Some(_) => -max,
                        None => pick(rng, &[-max, 0, max]),
                    };
                }
                if kind == WallClocks::OneJumps {
                    errors[any] = years;
                } else if kind == WallClocks::GroupJumps && script.groups > 1 && rng.chance(2, 3) {
                    let group = rng.between(1, u64::from(script.groups) - 1) as u8;
                    script.founders(group).for_each(|index| errors[usize::from(index)] = years);
                }
            }
        }

        if cluster.nodes.iter().zip(&errors).any(|(node, error)| node.wall.error_us != *error) {
            cluster.note(|| format!("the wall clocks are off by {errors:?} µs"));
            cluster.nodes.iter_mut().zip(errors).for_each(|(node, error)| node.wall.error_us = error);
        }
    }

    /// The retention of outcomes is longer than a run, so their queue must always begin with the same one.
    /// Retries alone would rarely notice an early expiry, because they follow their request so soon.
    fn check_retention(&mut self, cluster: &mut Cluster<'_>, index: u8) {
        let node = cluster.node(index);
        // Among several groups, outcomes move with their ranges.
        let has_moves = cluster.run.script.groups > 1 && node.group < cluster.run.script.groups;
        let Some(oldest) = node.map.first_key(b"Kky").filter(|_| !has_moves) else { return };
        if self.first_outcomes.insert(node.group, oldest.clone()).is_some_and(|previous| previous != oldest) {
            cluster
                .violation("no outcome expires early", format!("n{} has lost its oldest outcome", index + 1));
        }
    }
}

impl Workload for Clocks {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        self.on_alarm(cluster, 0);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, _: u32) {
        cluster.set_alarm(INTERVAL, 0);
        for index in 0..cluster.nodes.len() as u8 {
            let Some(clock) = cluster.member(index).map(|member| member.services().groups.clock()) else {
                continue;
            };
            if clock.status() == ClockStatus::Checked
                && error_of(cluster, index, &clock) > FAR
                && !are_misleading(cluster.run.script)
            {
                cluster.violation(
                    "a wrong clock is not confirmed",
                    format!("n{} trusts a clock that is off by years", index + 1),
                );
            }
            if cluster.node(index).wall.checked.status() == ClockStatus::Disputed {
                cluster.run.reach(CLOCK_REJECTED);
            }
            self.check_retention(cluster, index);
        }
        if let Some(kind) = cluster.run.script.wall_clocks {
            self.set_errors(cluster, kind);
        }
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        (0..cluster.run.script.logs()).flat_map(|group| cluster.known_members(group)).find_map(|index| {
            let node = cluster.node(index);
            node.replica().filter(|replica| replica.log_status().role != Role::Abstaining)?;
            let status = node.wall.checked.status();
            let error = error_of(cluster, index, &node.wall.checked);
            if status != ClockStatus::Checked || error > TOLERANCE {
                return Some(format!("the clock of n{} is {status:?}, and off by {error:?}", index + 1));
            }
            node.map.first_key(b"Kku").map(|_| format!("n{} still stores a replaced value", index + 1))
        })
    }

    fn finish(&mut self, cluster: &mut Cluster<'_>, _: bool) {
        let version = cluster.state_of(0).map(|state| Duration::from_micros(state.keyspaces().version().0));
        if version > Some(true_time(cluster.run.now) + FAR) {
            cluster.run.reach(VERSIONS_AHEAD);
        }
    }
}

fn error_of(cluster: &Cluster<'_>, index: u8, clock: &Clock) -> Duration {
    clock.time(cluster.local_time(index)).abs_diff(true_time(cluster.run.now))
}
