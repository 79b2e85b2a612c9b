//! Calls that wait until their clients have memory for a response.
//!
//! Memory is freed on the host's other threads, so the member checks for it periodically.

use super::Host;
use crate::member::{Caller, ConnectionId, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_protocols::Time;

/// Maximum time between two checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of calls that one check wakes. Each one that finds room causes another check.
const WOKEN_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct RoomWaiters {
    lines: BTreeMap<Line, BTreeMap<u64, (TaskId, usize)>>,
    arrivals: u64,
    /// The count of arrivals at which each waiting host last found room. Its other calls count as that new,
    /// so that hosts take turns however many calls they have.
    served: BTreeMap<Host, u64>,
    check_at: Time,
}

/// A call's place. It keeps it until it has found room, so a host's oldest call is always woken first.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    line: Line,
    arrival: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    host: Host,
    connection: ConnectionId,
    /// Logarithm of the size, so that a small response does not wait behind a large one.
    size_class: u32,
}

impl RoomWaiters {
    pub(crate) fn wait(&mut self, place: &mut Option<Place>, task: TaskId, caller: &Caller, bytes: usize) {
        self.arrivals += 1;
        let line =
            Line { host: caller.host(), connection: caller.connection, size_class: bytes.max(1).ilog(4) };
        let place = place.get_or_insert(Place { line, arrival: self.arrivals });
        self.lines.entry(place.line).or_default().insert(place.arrival, (task, bytes));
    }

    pub(crate) fn leave(&mut self, place: Option<Place>) {
        if let Some(place) = place {
            self.remove(place);
            self.arrivals += 1;
            self.served.insert(place.line.host, self.arrivals);
            self.check_soon();
        }
    }

    pub(crate) fn check_soon(&mut self) {
        self.check_at = Time::ZERO;
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.lines.is_empty()).then_some(self.check_at)
    }

    /// Returns the calls to wake.
    pub(crate) fn check(&mut self, now: Time, has_room: impl Fn(ConnectionId, usize) -> bool) -> Vec<TaskId> {
        if now < self.check_at {
            return Vec::new();
        }
        self.check_at = now + CHECK_INTERVAL;

        let mut found = Vec::from_iter(self.lines.iter().filter_map(|(&line, calls)| {
            let (&arrival, &(task, bytes)) = calls.first_key_value()?;
            has_room(line.connection, bytes).then_some((Place { line, arrival }, task))
        }));
        let hosts = BTreeSet::from_iter(self.lines.keys().map(|line| line.host));
        self.served.retain(|host, _| hosts.contains(host));
        found.sort_by_key(|(Place { line, arrival }, _)| {
            (self.served.get(&line.host).copied().unwrap_or(0).max(*arrival), *arrival)
        });
        found.truncate(WOKEN_MAX);
        found.iter().for_each(|(place, _)| self.remove(*place));
        found.into_iter().map(|(_, task)| task).collect()
    }

    fn remove(&mut self, place: Place) {
        let Some(calls) = self.lines.get_mut(&place.line) else { return };
        calls.remove(&place.arrival);
        if calls.is_empty() {
            self.lines.remove(&place.line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_has_found_room_waits_behind_the_others() {
        let mut waiters = RoomWaiters::default();
        let places = Vec::from_iter((0..100).map(|id| {
            let address = Some(([192, 0, 2, u8::from(id == 99)], 1).into());
            let mut place = None;
            let caller = Caller { connection: ConnectionId(id), address, ..Caller::default() };
            waiters.wait(&mut place, TaskId(id), &caller, 1);
            place
        }));
        waiters.leave(places[0]);
        assert_eq!(waiters.check(Time::ZERO, |_, _| true)[..2], [TaskId(99), TaskId(1)]);
    }
}
