//! Versions of the keyspaces on the log, for snapshot reads.
//!
//! All keyspaces share one clock. Each change gets the next [`Version`]: the time of its log entry in
//! microseconds, or one more than the last version if that is higher. So a version names one state of all
//! keyspaces, on every member.
//!
//! The map holds the newest values. An *undo log* holds each replaced value under its key and the version
//! that replaced it. The value at version `v` is in the key's first undo entry after `v`, or else in the map.
//! A queue lists the same entries by version. It serves expiry, conditions on prefixes, and pages at a
//! recent version, whose range may have many keys that were deleted before.
//!
//! Expiry raises the *horizon*: the oldest version that can still be read.

use super::age::Age;
use super::groups::{Budget, Changed, Span};
use super::timers::Timers;
use super::{KeyspaceId, Keyspaces, LIST_BYTES_MAX, decode, value_key};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_protocols::commit::{Changes, Item, KeyOp, Refusal};
use synod_protocols::saga::SagaId;
use synod_protocols::{Wire, wire_format};
use synod_replica::WallTime;
use synod_replica::model::ModelError;

const CLOCK_KEY: &[u8] = b"n";
const QUEUE: &[u8] = b"x";
/// Follows an escaped key in the undo log. It sorts before every continuation of the key.
const KEY_END: [u8; 2] = [0, 1];
/// Maximum number of changed keys that all conditions on prefixes of one keyspace examine. Beyond it the
/// version is too old.
pub(super) const EXAMINED_MAX: usize = 100_000;
/// Number of keys in the queue that take as long to examine as one key takes in the undo log.
const SEEK_KEYS: usize = 8;

/// Time after which an expiry is repeated that a backup has delayed.
const HELD_PAUSE: Duration = Duration::from_secs(1);

/// A state of all keyspaces on the log. It is close to the leader's time in microseconds since 1970, unless a
/// wrong clock has moved the versions ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

wire_format!(struct Version(_));

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Version {
    /// Returns a key that sorts by this version.
    pub(super) fn key(self, prefix: &[u8]) -> Vec<u8> {
        [prefix, &self.0.to_be_bytes()].concat()
    }

    /// Returns the version in the eight bytes of a key from `at` on.
    pub(super) fn in_key(key: &[u8], at: usize) -> Version {
        Version(key.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u64::from_be_bytes(*bytes)))
    }

    fn next(self) -> Version {
        Version(self.0.saturating_add(1))
    }
}

/// The clock, and the progress of expiry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    now: Version,
    pub(super) horizon: Version,
    /// Version of the last entry that has left the queue of versions. Scans begin there, because the map
    /// would have to pass all removed entries.
    swept: Version,
    /// The same for the queue of outcomes.
    pub(super) outcomes_swept: Version,
    /// The same for the queue of internal receipts.
    pub(super) internal_swept: Version,
    /// Highest id of a saga that has expired.
    pub(super) expired_saga: SagaId,
    pub(super) age: Age,
    /// Version of the last [mark](super::age) that was removed.
    pub(super) marks_swept: Version,
    pub(super) timers: Timers,
}

wire_format!(struct Clock {
    now, horizon, swept, outcomes_swept, internal_swept, expired_saga, age, marks_swept, timers
});

/// An entry of the undo log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Replaced {
    pub(super) key: String,
    /// The version that changed the key.
    pub(super) version: Version,
    /// The encoded value before that.
    pub(super) old: Bytes,
}

wire_format!(struct Replaced { key, version, old });

/// Values at an earlier version by key, up to a last key.
pub(super) struct Undone {
    pub(super) values: BTreeMap<Bytes, Option<Item>>,
    /// Last key that is covered. `None` for all keys with the prefix.
    pub(super) last: Option<Bytes>,
}

/// Returns the beginning of the undo entries of all keys with this prefix.
fn undo_prefix(space: KeyspaceId, prefix: &[u8]) -> Vec<u8> {
    let mut out = [&b"u"[..], &space.0.to_be_bytes()].concat();
    for byte in prefix {
        out.push(*byte);
        out.extend((*byte == 0).then_some(0xFF));
    }
    out
}

/// Returns the beginning of the undo entries of one key.
fn undo_entries(space: KeyspaceId, key: &[u8]) -> Vec<u8> {
    [&undo_prefix(space, key)[..], &KEY_END].concat()
}

/// Returns the key of an undo entry.
fn key_of(entry: &[u8]) -> Bytes {
    let end = entry.len().saturating_sub(KEY_END.len() + size_of::<u64>());
    let mut key = Vec::new();
    let mut bytes = entry.get(1 + size_of::<u64>()..end).unwrap_or_default().iter();
    while let Some(byte) = bytes.next() {
        key.push(*byte);
        if *byte == 0 {
            bytes.next();
        }
    }
    key.into()
}

impl Keyspaces {
    /// Version of the applied state.
    pub fn version(&self) -> Version {
        self.clock.now
    }

    /// True if the state at this version can be read.
    pub fn has_version(&self, version: Version) -> bool {
        (self.clock.horizon..=self.clock.now).contains(&version)
    }

    /// Returns the earliest time whose state can still be read, or 0 if no version has expired.
    pub fn history_start(&self) -> WallTime {
        WallTime(if self.clock.horizon == Version(0) { 0 } else { self.clock.horizon.0 / 1_000 + 1 })
    }

    /// Continues at `version`, and refuses all earlier ones. A lost history may have used them differently.
    pub(crate) fn skip_versions(&mut self, version: Version) {
        (self.clock.now, self.clock.horizon) = (version, version);
        self.store_clock();
    }

    pub(super) fn load_clock(&mut self) -> Result<(), ModelError> {
        self.clock = self.table.get(CLOCK_KEY)?.map(decode).transpose()?.unwrap_or_default();
        Ok(())
    }

    pub(super) fn store_clock(&mut self) {
        self.table.put(CLOCK_KEY, self.clock.to_bytes());
    }

    /// Raises the clock to at least `version`.
    pub(super) fn raise(&mut self, version: Version) {
        if version > self.clock.now {
            self.clock.now = version;
            self.store_clock();
        }
    }

    /// Advances the clock, and returns the new version.
    pub(super) fn tick(&mut self) -> Version {
        // Among several groups, only a time that the leader has compared with other clocks counts.
        let time = if self.division().is_some() { 0 } else { self.time.0.saturating_mul(1_000) };
        self.clock.now = self.clock.now.next().max(Version(time));
        self.store_clock();
        self.clock.now
    }

    /// Changes values, and keeps the old ones. `version` may be earlier than the clock, if locks have kept
    /// the keys unchanged since then.
    pub(super) fn write(
        &mut self,
        space: KeyspaceId,
        changes: impl IntoIterator<Item = (String, Option<Item>)>,
        version: Version,
    ) -> Result<(), ModelError> {
        let mut changed = Vec::new();
        for (key, item) in changes {
            let stored = value_key(space, key.as_bytes());
            let old: Option<Item> = self.table.get(&stored)?.map(decode).transpose()?;
            let has_ttl = old.iter().chain(&item).any(|item| item.ttl.is_some());
            if has_ttl {
                self.reset_timer(&stored, item.as_ref())?;
            }
            // A renewal changes nothing that can be read, but the target of a move must restart its timer.
            if has_ttl || old != item {
                self.note_change(space, &key, |key| Changed::Value { key });
            }
            if old == item {
                continue;
            }

            match item {
                Some(item) => self.table.put(&stored, item.to_bytes()),
                None => self.table.remove(&stored),
            }
            self.changed_keys.push(space, &key);
            if version > self.clock.swept {
                self.table.put(&version.key(&undo_entries(space, key.as_bytes())), old.to_bytes());
                self.note_change(space, &key, |key| Changed::Replaced { key, version });
                changed.push(key);
            }
        }
        self.queue_changes(space, version, changed)
    }

    fn queue_changes(
        &mut self,
        space: KeyspaceId,
        version: Version,
        mut changed: Vec<String>,
    ) -> Result<(), ModelError> {
        if !changed.is_empty() {
            let place = [&version.key(QUEUE)[..], &space.0.to_be_bytes()].concat();
            // Two groups may give the same version to transactions that do not conflict.
            if self.membership.is_some()
                && let Some(other) = self.table.get(&place)?
            {
                changed.extend(decode::<(KeyspaceId, Vec<String>)>(other)?.1);
            }
            self.table.put(&place, (space, changed).to_bytes());
        }
        Ok(())
    }

    /// Returns the value that a key had at a version, if it has changed since then.
    pub(super) fn replaced_value(
        &self,
        space: KeyspaceId,
        key: &[u8],
        at: Version,
    ) -> Result<Option<Option<Item>>, ModelError> {
        if at >= self.clock.now {
            return Ok(None);
        }
        let entries = undo_entries(space, key);
        self.first(&entries, &at.next().key(&entries))?.map(|(_, old)| decode(old)).transpose()
    }

    /// True if the undo log has a creation of the key after a version, among its first changes since then.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn was_created_since(
        &self,
        space: KeyspaceId,
        key: &[u8],
        since: Version,
    ) -> Result<bool, ModelError> {
        let entries = undo_entries(space, key);
        let absent = None::<Item>.to_bytes();
        let mut was_created = false;
        let mut examined = 0;
        self.table.scan_from(&entries, &since.next().key(&entries), &mut |_, old| {
            was_created = *old == absent;
            examined += 1;
            if was_created || examined == EXAMINED_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok(was_created)
    }

    /// Same as [`Keyspaces::replaced_value`] for the keys with a prefix, after `after` and up to `last`. Ends
    /// earlier after `max` keys, or after a page of bytes.
    pub(super) fn replaced_values(
        &self,
        space: KeyspaceId,
        (prefix, after): (&[u8], &[u8]),
        (last, max): (Option<Bytes>, usize),
        at: Version,
    ) -> Result<Undone, ModelError> {
        let mut undone = Undone { values: BTreeMap::new(), last };
        if at >= self.clock.now {
            return Ok(undone);
        }

        let mut bytes = 0;
        let mut after = Bytes::copy_from_slice(after);
        let mut unchanged: usize = 0;
        // The remaining keys, once the queue has turned out to be the shorter way to them.
        let mut changed: Option<BTreeSet<Bytes>> = None;
        loop {
            let next = match &mut changed {
                Some(keys) => keys.pop_first(),
                None => {
                    let from = Version(u64::MAX).key(&undo_entries(space, &after));
                    self.first(&undo_prefix(space, prefix), &from)?.map(|(entry, _)| key_of(&entry))
                }
            };
            let Some(next) = next else { break };
            after = next;
            if undone.last.as_ref().is_some_and(|last| after > *last) {
                break;
            }
            if let Some(old) = self.replaced_value(space, &after, at)? {
                bytes += after.len() + old.as_ref().map_or(0, |old| old.value.len());
                undone.values.insert(after.clone(), old);
            } else {
                unchanged += 1;
                if changed.is_none() && unchanged.is_power_of_two() {
                    changed = self.changed_since(space, (prefix, &after), at, unchanged * SEEK_KEYS)?;
                }
            }
            if undone.values.len() >= max || bytes > LIST_BYTES_MAX {
                undone.last = Some(after);
                break;
            }
        }
        Ok(undone)
    }

    /// Returns the keys with a prefix after `after` that have changed since a version, unless more than
    /// `keys_max` keys of any kind have.
    pub(super) fn changed_since(
        &self,
        space: KeyspaceId,
        (prefix, after): (&[u8], &[u8]),
        since: Version,
        keys_max: usize,
    ) -> Result<Option<BTreeSet<Bytes>>, ModelError> {
        let mut changed = BTreeSet::new();
        let mut examined = Ok(0);
        self.table.scan_from(QUEUE, &since.next().key(QUEUE), &mut |_, entry| {
            examined = decode(entry.clone()).map(|(at, keys): (KeyspaceId, Vec<String>)| {
                let examined = examined.clone().unwrap_or(0) + keys.len();
                let keys = keys.into_iter().map(Bytes::from);
                changed.extend(keys.filter(|key| at == space && key.starts_with(prefix) && key > after));
                examined
            });
            let may_continue = examined.as_ref().is_ok_and(|examined| *examined <= keys_max);
            if may_continue { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok((examined? <= keys_max).then_some(changed))
    }

    /// Checks that the keys of an operation have not changed since a version. `pending` are changes
    /// that are not applied yet. `examined` counts the changes that the work has examined.
    pub(super) fn check_unchanged<'a>(
        &self,
        space: KeyspaceId,
        op: &KeyOp,
        since: Version,
        mut pending: impl Iterator<Item = &'a Changes>,
        examined: &mut usize,
    ) -> Result<Result<(), Refusal>, ModelError> {
        let name = op.key();
        let covers = |key: &String| op.covers(key);
        let changed = || Err(Refusal::Changed { name: name.into() });
        if !self.has_version(since) {
            return Ok(Err(Refusal::TooOld));
        }
        if pending.any(|changes| changes.keys().any(covers)) {
            return Ok(changed());
        }
        if !op.is_prefix() {
            return Ok(self.replaced_value(space, name.as_bytes(), since)?.map_or(Ok(()), |_| changed()));
        }
        let mut result = Ok(Ok(()));
        self.table.scan_from(QUEUE, &since.next().key(QUEUE), &mut |_, entry| {
            result = decode(entry.clone()).map(|(at, keys): (KeyspaceId, Vec<String>)| {
                *examined += keys.len();
                match at == space && keys.iter().any(covers) {
                    true => changed(),
                    false if *examined > EXAMINED_MAX => Err(Refusal::TooOld),
                    false => Ok(()),
                }
            });
            if result == Ok(Ok(())) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result
    }

    /// Removes about `keys_max` replaced values that are older than `retention`. Returns the time until the
    /// next one expires, if there is one.
    pub(super) fn expire_versions(
        &mut self,
        retention: Duration,
        keys_max: usize,
    ) -> Result<Option<Duration>, ModelError> {
        let (due, left) = self.due(QUEUE, self.clock.swept, retention, keys_max)?;
        let held = self.membership().and_then(|it| it.layout.holds.iter().map(|hold| hold.from).min());
        let mut removed = 0;
        for (place, entry) in due {
            if removed >= keys_max {
                return Ok(Some(Duration::ZERO));
            }
            let version = Version::in_key(&place, QUEUE.len());
            let (space, keys): (KeyspaceId, Vec<String>) = decode(entry)?;
            if held.is_some_and(|from| version > from) {
                return Ok(Some(HELD_PAUSE));
            }
            keys.iter().for_each(|key| self.table.remove(&version.key(&undo_entries(space, key.as_bytes()))));
            self.table.remove(&place);
            (self.clock.swept, self.clock.horizon) = (version, self.clock.horizon.max(version));
            removed += keys.len();
        }
        Ok(left)
    }

    /// Returns the oldest version whose replaced values have not expired.
    pub(super) fn oldest_replaced(&self) -> Result<Option<Version>, ModelError> {
        self.oldest_in(QUEUE, self.clock.swept)
    }
}

/// The undo log in a move.
impl Keyspaces {
    /// Returns some entries of an interval up to the version `last`, and the position of the next ones. The
    /// first position is empty.
    pub(super) fn replaced_in(
        &self,
        span: &Span,
        position: &[u8],
        last: Version,
    ) -> Result<(Vec<Replaced>, Option<Bytes>), ModelError> {
        let mut found = Vec::new();
        let mut next = None;
        let mut budget = Budget::default();
        let all = undo_prefix(span.space, b"");
        let first = undo_prefix(span.space, span.start.as_bytes());
        self.table.scan_from(&all, position.max(&first[..]), &mut |entry, old| {
            let key = key_of(&entry);
            let version = Version::in_key(&entry, entry.len() - size_of::<u64>());
            if !span.contains(span.space, &key) {
                return ControlFlow::Break(());
            }
            if !budget.take(key.len() + old.len()) {
                // The new entries of a busy key must not keep the scan from its end.
                let version = if version > last { Version(u64::MAX) } else { version };
                next = Some(version.key(&undo_entries(span.space, &key)).into());
                return ControlFlow::Break(());
            }
            if self.clock.horizon < version && version <= last {
                let key = String::from_utf8_lossy(&key).into_owned();
                found.push(Replaced { key, version, old: old.clone() });
            }
            ControlFlow::Continue(())
        })?;
        Ok((found, next))
    }

    pub(super) fn replaced_at(
        &self,
        space: KeyspaceId,
        key: &str,
        version: Version,
    ) -> Result<Option<Bytes>, ModelError> {
        self.table.get(&version.key(&undo_entries(space, key.as_bytes())))
    }

    /// Adds entries of another group. They stay true after further moves, so they simply expire.
    pub(super) fn adopt_replaced(
        &mut self,
        space: KeyspaceId,
        entries: Vec<Replaced>,
    ) -> Result<(), ModelError> {
        let mut changed = BTreeMap::<Version, Vec<String>>::new();
        for Replaced { key, version, old } in entries {
            if self.clock.swept < version && self.replaced_at(space, &key, version)?.is_none() {
                self.table.put(&version.key(&undo_entries(space, key.as_bytes())), old);
                changed.entry(version).or_default().push(key);
            }
        }
        changed.into_iter().try_for_each(|(version, keys)| self.queue_changes(space, version, keys))
    }
}
