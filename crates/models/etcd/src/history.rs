//! Earlier changes, for watchers that are behind.
//!
//! Every change since the last compaction is in one of the two tables, with its revision and sub-revision.
//! There is no index by revision, so a read scans all versions of the range, in parts. It returns the oldest
//! changes first, and as many as its limits allow.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::budget::KEY_VALUE_OVERHEAD_BYTES;
use crate::layout::{
    Record, Span, Stamp, VERSIONS, Version, current_key, split_version_key, unescape_version_prefix, user_key,
};
use crate::parts::Work;
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::refusal::Error;
use crate::store::{CURRENT_VALUES, OLD_VERSIONS, Store, corrupt};
use synod_replica::map::OrderedMap;

/// Maximum number of changes, and of their bytes, in one read. Changes of one revision are never separated,
/// so a single revision may exceed them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryLimits {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
}

/// Changes of a watcher's keys that are read in parts, so that the caller can do other work in between.
///
/// Commands that are applied in between add only later changes, which are ignored. They move earlier ones
/// from the table of current values to that of old versions, which is read last.
#[derive(Debug)]
pub struct HistoryReader {
    oldest: Oldest,
    /// Entry at which the next part begins. Empty before the first part.
    cursor: Bytes,
}

impl HistoryReader {
    /// Begins to read the changes from revision `from` to `to`. `from` must not be compacted before the end.
    pub(crate) fn new(from: i64, to: i64, limits: HistoryLimits) -> Self {
        let oldest = Oldest { from, through: to, limits, events: BTreeMap::new(), bytes: 0 };
        Self { oldest, cursor: Bytes::new() }
    }
}

impl<M: OrderedMap> Store<M> {
    /// Reads up to `entries_max` entries, at least one. Returns true after the last one.
    pub(crate) fn history_part(
        &self,
        reader: &mut HistoryReader,
        span: Span<'_>,
        entries_max: usize,
    ) -> Result<bool, Error<M::Error>> {
        let is_complete = self.collect_changes(reader, span, entries_max)?;
        // Newer versions come first, and older ones displace most of them. So values are read only now.
        for Change { event, unread } in reader.oldest.events.values_mut() {
            if let (Some(kv), Some(version)) = (&mut event.kv, unread.take()) {
                kv.value = self.value(&version)?;
            }
        }
        Ok(is_complete)
    }

    fn collect_changes(
        &self,
        HistoryReader { oldest, cursor }: &mut HistoryReader,
        span: Span<'_>,
        entries_max: usize,
    ) -> Result<bool, Error<M::Error>> {
        let mut work = Work::new(entries_max);
        if cursor.first() != Some(&VERSIONS) {
            let (first, end) = span.in_current();
            let from = if cursor.is_empty() { first } else { cursor.clone() };
            let next = self.scan_part((&from, &end), &mut work, &mut |entry, record| {
                let Some(record) = record else { return Ok(0) };
                let version = Version::decode(record).map_err(corrupt(CURRENT_VALUES))?;
                oldest.offer::<M::Error>(version.modified, || Ok(put(user_key(entry), version)))?;
                Ok(0)
            })?;
            if let Some(next) = next {
                *cursor = next;
                return Ok(false);
            }
            *cursor = span.in_versions().0;
        }
        let end = span.in_versions().1;
        let next = self.scan_part((cursor, &end), &mut work, &mut |entry, record| {
            let Some(record) = record else { return Ok(0) };
            let (prefix, stamp) = split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?;
            oldest.offer::<M::Error>(stamp, || {
                let key = unescape_version_prefix(prefix).map_err(corrupt(OLD_VERSIONS))?;
                Ok(match Record::decode(record).map_err(corrupt(OLD_VERSIONS))? {
                    Record::Live(version) => put(key, version),
                    Record::Tombstone => delete(key, stamp),
                })
            })?;
            Ok(0)
        })?;
        let is_complete = next.is_none();
        *cursor = next.unwrap_or_default();
        Ok(is_complete)
    }

    /// Returns the changes that were read, in order, and the revision up to which they are complete.
    pub(crate) fn finish_history(
        &self,
        reader: HistoryReader,
        with_previous: bool,
    ) -> Result<(Vec<Event>, i64), Error<M::Error>> {
        let Oldest { events: changes, through, limits, .. } = reader.oldest;
        let mut events = Vec::with_capacity(changes.len());
        let mut bytes = 0;
        let mut last = 0;
        for ((revision, _), Change { mut event, .. }) in changes {
            // Previous values count towards the limit too.
            if revision != last && bytes > limits.bytes {
                return Ok((events, revision - 1));
            }
            // A put that creates its key has no previous value, also after a deletion in the same revision.
            if let Some(kv) = event.kv.as_ref().filter(|kv| with_previous && kv.version != 1) {
                event.prev_kv = self.previous(&kv.key, revision)?;
            }
            (bytes, last) = (bytes + event_bytes(&event), revision);
            events.push(event);
        }
        Ok((events, through))
    }

    /// Returns a key as it was before a revision, unless that is compacted.
    pub(crate) fn previous(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, Error<M::Error>> {
        let before = revision - 1;
        if before < self.meta.compacted {
            return Ok(None);
        }
        let version = self.version_at(&current_key(key), before, revision)?;
        version.map(|(version, _)| self.key_value(key.clone(), &version)).transpose()
    }
}

/// A collected change.
#[derive(Debug)]
struct Change {
    event: Event,
    /// The version of a put whose value is not in the event yet.
    unread: Option<Version>,
}

impl Change {
    fn bytes(&self) -> usize {
        event_bytes(&self.event) + self.unread.as_ref().map_or(0, |version| version.value.len())
    }
}

fn put(key: Bytes, version: Version) -> Change {
    let kv = Some(version.to_key_value(key, Bytes::new()));
    Change { event: Event { r#type: EventType::Put as i32, kv, prev_kv: None }, unread: Some(version) }
}

fn delete(key: Bytes, stamp: Stamp) -> Change {
    let kv = Some(KeyValue { key, mod_revision: stamp.main, ..KeyValue::default() });
    Change { event: Event { r#type: EventType::Delete as i32, kv, prev_kv: None }, unread: None }
}

/// Collects the oldest changes within the limits.
#[derive(Debug)]
struct Oldest {
    from: i64,
    /// Last revision whose changes may be collected.
    through: i64,
    limits: HistoryLimits,
    events: BTreeMap<(i64, u32), Change>,
    bytes: usize,
}

impl Oldest {
    fn offer<E>(
        &mut self,
        stamp: Stamp,
        change: impl FnOnce() -> Result<Change, Error<E>>,
    ) -> Result<(), Error<E>> {
        if stamp.main < self.from || stamp.main > self.through {
            return Ok(());
        }
        let change = change()?;
        self.bytes += change.bytes();
        // A version may have moved to the other table since it was read.
        if let Some(same) = self.events.insert((stamp.main, stamp.sub), change) {
            self.bytes -= same.bytes();
        }
        while (self.events.len() > self.limits.events || self.bytes > self.limits.bytes) && self.drop_newest()
        {
        }
        Ok(())
    }

    /// Drops the changes of the newest revision. Returns false if there is only one revision.
    fn drop_newest(&mut self) -> bool {
        let revision = |pair: Option<(&(i64, u32), &Change)>| pair.map(|((main, _), _)| *main);
        let first = revision(self.events.first_key_value());
        let last = revision(self.events.last_key_value());
        let Some(last) = last.filter(|last| first != Some(*last)) else { return false };
        for (_, change) in self.events.split_off(&(last, 0)) {
            self.bytes -= change.bytes();
        }
        self.through = last - 1;
        true
    }
}

/// Size that is counted for a change, in bytes.
pub(crate) fn event_bytes(event: &Event) -> usize {
    let pair = |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
    KEY_VALUE_OVERHEAD_BYTES + pair(&event.kv) + pair(&event.prev_kv)
}
