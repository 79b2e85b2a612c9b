//! A record of what the log has recently waited for.
//!
//! Entries are applied in order, so all requests that wait for the log at one moment wait for the same thing.
//! One record for the member therefore explains each of them, and fast requests pay nothing for it.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;
use synod_protocols::Time;

/// Minimum time between two points. Shorter waits are not worth explaining.
pub(super) const RESOLUTION: Duration = Duration::from_millis(20);
/// Maximum number of points. A longer wait is explained by its end.
const POINTS_MAX: usize = 512;

/// Time that was spent on waiting for the log, by its cause.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Waits {
    pub disk: Duration,
    pub quorum: Duration,
    pub apply: Duration,
}

#[derive(Default)]
pub(super) struct Timeline {
    points: VecDeque<Point>,
    latest: Point,
    turn_time: Duration,
    waits_for_disk: bool,
}

/// Totals up to a time.
#[derive(Clone, Copy, Default)]
struct Point {
    at: Time,
    disk: Duration,
    apply: Duration,
}

impl Waits {
    pub(super) fn total(self) -> Duration {
        self.disk + self.quorum + self.apply
    }

    /// Divides another duration in the same proportions.
    pub(super) fn scaled_to(self, total: Duration) -> Waits {
        let scale = |part: Duration| {
            let nanos = (part.as_nanos() * total.as_nanos()).checked_div(self.total().as_nanos());
            Duration::from_nanos(nanos.unwrap_or(0) as u64)
        };
        Waits { disk: scale(self.disk), quorum: scale(self.quorum), apply: scale(self.apply) }
    }
}

impl Timeline {
    pub(super) fn advance(&mut self, now: Time, turn_time: Duration, waits_for_disk: bool) {
        if self.points.back().is_none_or(|last| now.since(last.at) >= RESOLUTION) {
            if self.points.len() == POINTS_MAX {
                self.points.pop_front();
            }
            self.points.push_back(self.latest);
        }

        let elapsed = now.since(mem::replace(&mut self.latest.at, now));
        let turns = turn_time.saturating_sub(mem::replace(&mut self.turn_time, turn_time)).min(elapsed);
        self.latest.apply += turns;
        if mem::replace(&mut self.waits_for_disk, waits_for_disk) {
            self.latest.disk += elapsed - turns;
        }
    }

    /// Adds the time from `start` until now to `waits`.
    pub(super) fn explain(&self, start: Time, waits: &mut Waits) {
        let before = self.points.partition_point(|point| point.at <= start).saturating_sub(1);
        let Some(from) = self.points.get(before) else { return };
        let disk = self.latest.disk - from.disk;
        let apply = self.latest.apply - from.apply;
        let quorum = self.latest.at.since(from.at).saturating_sub(disk + apply);
        let more = Waits { disk, quorum, apply }.scaled_to(self.latest.at.since(start));
        waits.disk += more.disk;
        waits.quorum += more.quorum;
        waits.apply += more.apply;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_divided_among_disk_quorum_and_apply() {
        let ms = Duration::from_millis;
        let mut timeline = Timeline::default();
        for (now, turns, waits_for_disk) in
            [(0, 0, true), (1_000, 7, true), (1_300, 7, false), (1_600, 107, false)]
        {
            timeline.advance(Time::from_millis(now), ms(turns), waits_for_disk);
        }
        let mut waits = Waits::default();
        timeline.explain(Time::from_millis(1_000), &mut waits);
        assert_eq!(waits, Waits { disk: ms(300), quorum: ms(200), apply: ms(100) });
    }
}
