//! Timers that delete keys with a time to live (TTL), and old orders.
//!
//! A timer counts the state's [age](super::age), so it needs no wall clock, and continues after an election.
//! The age advances only with entries for expiry, by the time since the previous one, and a write may come
//! at the very end of that interval. So a write only lists its timer, and the next such entry starts it. A
//! key therefore expires a little late, but never early.
//!
//! The TTL is a part of the value, so it is versioned, moved and backed up with it. Timers are not: each
//! group starts a new one when it receives a value. The timer of an order has the order's retention as its
//! value, unless that is the default.

use super::values::parse_value_key;
use super::{Keyspaces, Order, Version, decode};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_protocols::commit::{Changes, Footprint, Item, KeyOp};
use synod_protocols::{Wire, wire_format};
use synod_replica::model::ModelError;

/// Minimum time between two entries for the sake of timers. It is their resolution.
pub(crate) const TIMER_INTERVAL: Duration = Duration::from_millis(250);

const LISTED: &[u8] = b"a";
const RUNNING: &[u8] = b"b";
const PLACES: &[u8] = b"q";
/// Length of a timer's place before its subject: the queue's letter, and a version or an age.
const PLACE_BYTES: usize = 9;
/// Number of timers that one log entry starts, and that it ends. The next entry continues at once.
const TIMERS_MAX: usize = 1_024;
/// Size of the values from which on an entry takes no further timer, in bytes.
const VALUE_BYTES_MAX: usize = 4 << 20;

/// The beginnings of the two queues of timers; `None` for an empty one. Scans start there, because the map
/// would have to pass all removed entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timers {
    /// No timer was listed before this version.
    listed: Option<u64>,
    /// No timer ends before this age, in microseconds.
    running: Option<u64>,
}

wire_format!(struct Timers { listed, running });

/// A timer that has started.
pub(super) struct RunningTimer {
    /// Its own key in the table.
    pub(super) place: Bytes,
    /// The key that it removes.
    pub(super) subject: Bytes,
    /// Lower bound of the time since the end of its order. `None` for the timer of a value.
    pub(super) order_age: Option<Duration>,
}

impl Keyspaces {
    /// Returns the time after the last expiry at which the next one has a timer to start or end.
    pub fn next_timer(&self) -> Option<Duration> {
        let Timers { listed, running } = self.clock.timers;
        let left = |end: u64| Duration::from_micros(end.saturating_sub(self.clock.age.micros));
        listed.map(|_| Duration::ZERO).or(running.map(left))
    }

    /// Replaces the timer of a value that is being written. `stored` is its key in the table.
    pub(super) fn reset_timer(&mut self, stored: &[u8], item: Option<&Item>) -> Result<(), ModelError> {
        let pointer = [PLACES, stored].concat();
        if let Some(place) = self.table.get(&pointer)? {
            self.table.remove(&[&place[..], stored].concat());
            self.table.remove(&pointer);
        }

        if item.is_some_and(|item| item.ttl.is_some()) {
            self.list_timer(stored, Bytes::new());
        }
        Ok(())
    }

    /// Lists the timer of an order that has just ended.
    pub(super) fn list_order_timer(&mut self, subject: &[u8], retention: Duration) {
        self.list_timer(subject, encode_retention(retention));
    }

    /// Starts a timer for a key of the table. Only an expiry may call this, because the age is exact then.
    pub(super) fn start_timer(&mut self, subject: &[u8], time: Duration) {
        self.run_timer(subject, time, Bytes::new());
    }

    /// Same as [`Keyspaces::start_timer`], for an order that has ended at least `age` ago.
    pub(super) fn start_order_timer(&mut self, subject: &[u8], retention: Duration, age: Duration) {
        self.run_timer(subject, retention.saturating_sub(age), encode_retention(retention));
    }

    /// Returns up to `max` running timers, from the place `from` on.
    pub(super) fn running_timers(&self, from: &[u8], max: usize) -> Result<Vec<RunningTimer>, ModelError> {
        let Some(first) = self.clock.timers.running else { return Ok(Vec::new()) };
        let mut pairs = Vec::new();
        self.table.scan_from(RUNNING, from.max(&Version(first).key(RUNNING)), &mut |place, value| {
            pairs.push((place, value.clone()));
            if pairs.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;

        let describe = |(place, value): (Bytes, Bytes)| {
            let left = Version::in_key(&place, RUNNING.len()).0.saturating_sub(self.clock.age.micros);
            let age = decode_retention(value)?.saturating_sub(Duration::from_micros(left));
            let subject = place.slice(PLACE_BYTES..);
            Ok(RunningTimer { order_age: (!is_value(&subject)).then_some(age), place, subject })
        };
        pairs.into_iter().map(describe).collect()
    }

    /// Moves the beginning of the running timers past those that were removed.
    pub(super) fn skip_removed_timers(&mut self) -> Result<(), ModelError> {
        let first = self.running_timers(b"", 1)?.pop();
        self.clock.timers.running = first.map(|timer| Version::in_key(&timer.place, RUNNING.len()).0);
        Ok(())
    }

    /// Starts and ends some timers. Returns true if more are due.
    pub(super) fn expire_timers(&mut self) -> Result<bool, ModelError> {
        let (listed, next) = self.take_timers(LISTED, self.clock.timers.listed, u64::MAX)?;
        self.clock.timers.listed = next;
        for (stored, ttl) in listed {
            match ttl {
                Some(ttl) if is_value(&stored) => self.start_timer(&stored, ttl),
                Some(retention) => self.start_order_timer(&stored, retention, Duration::ZERO),
                None => {}
            }
        }

        let (ended, next) = self.take_timers(RUNNING, self.clock.timers.running, self.clock.age.micros)?;
        self.clock.timers.running = next;
        let mut deletions = BTreeMap::<_, Changes>::new();
        for (subject, ttl) in ended {
            if !is_value(&subject) {
                self.remove_outcome(&subject)?;
                continue;
            }
            // A move or a drop removes values without their timers.
            let Some(ttl) = ttl else { continue };
            let (space, key) = parse_value_key(&subject);
            let deletion = [KeyOp::Put { key: key.clone(), value: None, ttl: None }];
            if !self.owns(space, key.as_bytes()) {
                self.start_timer(&subject, ttl.max(TIMER_INTERVAL));
            } else if self.lacks_timing()
                || self.recovery.pending.is_some()
                || self.misplacement(space, &deletion).is_some()
                || self.lock_against(space, &Footprint::of(&deletion)).is_some()
            {
                self.start_timer(&subject, TIMER_INTERVAL);
            } else {
                deletions.entry(space).or_default().insert(key, None);
            }
        }

        for (space, changes) in deletions {
            let version = self.tick();
            self.write(space, changes, version)?;
        }
        Ok(self.next_timer() == Some(Duration::ZERO))
    }

    fn list_timer(&mut self, subject: &[u8], value: Bytes) {
        let version = self.version();
        self.place_timer(subject, version.key(LISTED), value);
        self.clock.timers.listed.get_or_insert(version.0);
        self.store_clock();
    }

    fn run_timer(&mut self, subject: &[u8], time: Duration, value: Bytes) {
        let time = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let end = self.clock.age.micros.saturating_add(time);
        self.place_timer(subject, Version(end).key(RUNNING), value);
        self.clock.timers.running = Some(self.clock.timers.running.map_or(end, |first| first.min(end)));
    }

    fn place_timer(&mut self, subject: &[u8], place: Vec<u8>, value: Bytes) {
        self.table.put(&[&place[..], subject].concat(), value);
        if is_value(subject) {
            self.table.put(&[PLACES, subject].concat(), place.into());
        }
    }

    /// Removes the first timers of a queue, from the position `first` up to `last`. Returns their subjects
    /// with their TTLs or retentions, and the position of the next timer.
    #[expect(clippy::type_complexity, reason = "a list of pairs, and a position")]
    fn take_timers(
        &mut self,
        queue: &[u8],
        first: Option<u64>,
        last: u64,
    ) -> Result<(Vec<(Bytes, Option<Duration>)>, Option<u64>), ModelError> {
        let Some(from) = first.filter(|first| *first <= last) else { return Ok((Vec::new(), first)) };
        let position = |timer: &Bytes| Version::in_key(timer, queue.len()).0;
        let mut timers = Vec::new();
        self.table.scan_from(queue, &Version(from).key(queue), &mut |timer, value| {
            let is_taken = timers.len() < TIMERS_MAX && position(&timer) <= last;
            timers.push((timer, value.clone(), is_taken));
            if is_taken { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;

        let mut taken = Vec::new();
        let mut bytes = 0;
        for (timer, value, is_taken) in timers {
            if !is_taken || bytes >= VALUE_BYTES_MAX {
                return Ok((taken, Some(position(&timer))));
            }
            let subject = timer.slice(PLACE_BYTES..);
            self.table.remove(&timer);
            let mut ttl = Some(decode_retention(value)?);
            if is_value(&subject) {
                self.table.remove(&[PLACES, &subject].concat());
                let (space, key) = parse_value_key(&subject);
                let item = self.item(space, key.as_bytes())?.unwrap_or_default();
                bytes += item.value.len();
                ttl = item.ttl;
            }
            taken.push((subject, ttl));
        }
        Ok((taken, None))
    }
}

fn encode_retention(retention: Duration) -> Bytes {
    if retention == Order::DEFAULT_RETENTION { Bytes::new() } else { retention.to_bytes() }
}

/// A timer of cluster version 3 has no value either. Its order may have a longer retention, and be older.
fn decode_retention(value: Bytes) -> Result<Duration, ModelError> {
    if value.is_empty() { Ok(Order::DEFAULT_RETENTION) } else { decode(value) }
}

fn is_value(subject: &[u8]) -> bool {
    subject.starts_with(b"v")
}
