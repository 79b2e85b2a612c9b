//! Earlier changes, for watchers that are behind.
//!
//! The index of changes has the key of every change since the last compaction, in their order. A read scans
//! it, and loads the records of the watcher's keys. So its work does not depend on the number of other keys.
//! If the watcher's own keys have few versions, the read finds their changes there, and jumps over those of
//! other keys.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::budget::KEY_VALUE_OVERHEAD_BYTES;
use crate::layout::{
    Damage, Record, Span, Stamp, Version, current_key, first_change_key, is_mark, split_version_key,
    stamp_of_change, unescape_version_prefix, user_key, version_key,
};
use crate::parts::Work;
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::range::first_version_at;
use crate::refusal::Error;
use crate::store::{CURRENT_VALUES, INDEX, OLD_VERSIONS, Store, corrupt};
use synod_replica::map::OrderedMap;

/// Maximum number of changes that a watcher receives at once. A single revision may have more.
const BATCH_EVENTS_MAX: usize = 4_096;
/// Size of changes after which a batch ends with the current revision, in bytes.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Number of entries of a watcher's own keys that a read visits before the index. Most watchers have one key.
const FEW_ENTRIES: usize = 16;

/// The changes that a watcher needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRead {
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
    /// First revision.
    pub(crate) from: i64,
    pub(crate) has_previous: bool,
    /// True if the read ends before a [large revision](crate::LargeRevision).
    pub(crate) stops_at_large: bool,
}

/// The first changes for a [`HistoryRead`].
#[derive(Debug)]
pub struct HistoryPart {
    pub(crate) read: HistoryRead,
    pub(crate) events: Vec<Event>,
    /// Revision up to which they are complete.
    pub(crate) through: i64,
    /// True if there are none, because the next revision is large.
    pub(crate) is_next_large: bool,
}

/// Changes that a watcher receives at once.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) events: Vec<Event>,
    bytes: usize,
}

impl Batch {
    pub(crate) fn push(&mut self, event: Event) {
        self.bytes += event_bytes(&event);
        self.events.push(event);
    }

    /// True if it takes no changes of another revision.
    pub(crate) fn is_full(&self) -> bool {
        self.events.len() >= BATCH_EVENTS_MAX || self.bytes >= BATCH_BYTES_MAX
    }
}

impl<M: OrderedMap> Store<M> {
    /// Reads the first changes for a watcher, in whole revisions. It visits about `entries_max` entries of
    /// the index, and as many of the watcher's keys. The first revision must not be compacted.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn read_history(
        &self,
        read: HistoryRead,
        entries_max: usize,
    ) -> Result<HistoryPart, Error<M::Error>> {
        let span = Span::new(&read.key, &read.range_end);
        let now = self.meta.revision;
        let mut work = Work::new(entries_max);
        let mut batch = Batch::default();
        let mut revision = read.from - 1;
        let mut room_in_revision = Work::new(entries_max);
        let mut through = now;
        let mut is_next_large = false;
        let mut visit = |stamp: Stamp, key: &[u8]| {
            if stamp.main != revision {
                if work.is_spent() || batch.is_full() {
                    through = revision;
                    return Ok(ControlFlow::Break(()));
                }
                revision = stamp.main;
                room_in_revision = Work::new(entries_max / 2);
            }
            work.spend(key.len());
            if !span.contains(key) {
                return Ok(ControlFlow::Continue(()));
            }
            if read.stops_at_large && room_in_revision.is_spent() {
                through = revision - 1;
                batch.events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision < revision));
                is_next_large = batch.events.is_empty();
                return Ok(ControlFlow::Break(()));
            }
            // Copied, because the key shares the memory of a whole block of the index.
            let event = self.event(Bytes::copy_from_slice(key), stamp, read.has_previous)?;
            room_in_revision.spend(event_bytes(&event));
            batch.push(event);
            Ok(ControlFlow::Continue(()))
        };

        match self.own_changes(span, read.from - 1, FEW_ENTRIES)? {
            Some(changes) => {
                for (stamp, key) in changes {
                    if visit(stamp, &key)?.is_break() {
                        break;
                    }
                }
            }
            None => {
                self.scan(&first_change_key(read.from), &first_change_key(now + 1), &mut |entry, key| {
                    if is_mark(entry) {
                        return Ok(ControlFlow::Continue(()));
                    }
                    visit(stamp_of_change(entry).map_err(corrupt(INDEX))?, key)
                })?
            }
        }

        if batch.events.is_empty()
            && through < now
            && !is_next_large
            && let Some(changes) = self.own_changes(span, through, entries_max)?
        {
            through = changes.keys().next().map_or(now, |stamp| stamp.main - 1);
        }
        Ok(HistoryPart { read, events: batch.events, through, is_next_large })
    }

    /// Returns the revision at which a deleted key was last created, unless its deletion is compacted.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn last_creation(&self, key: &Bytes) -> Result<Option<i64>, Error<M::Error>> {
        let (from, to) = Span::One(key).in_versions();
        let mut deleted = None;
        self.scan_with_removed(&from, &to, &mut |entry, _| {
            deleted = Some(split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?.1.main);
            Ok(ControlFlow::Break(()))
        })?;
        // Members sweep compacted versions at different times, so only the later ones may decide anything.
        let previous = deleted.map(|revision| self.previous(key, revision)).transpose()?;
        Ok(previous.flatten().map(|pair| pair.create_revision))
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

    /// Reads a change that the index has.
    pub(crate) fn event(
        &self,
        key: Bytes,
        stamp: Stamp,
        has_previous: bool,
    ) -> Result<Event, Error<M::Error>> {
        let record = match self.current(&current_key(&key))? {
            Some((version, _)) if version.modified == stamp => Record::Live(version),
            _ => {
                let record = self.map.get(&version_key(&key, stamp)).map_err(Error::Map)?;
                let record = record.ok_or(Damage("a change without its version")).map_err(corrupt(INDEX))?;
                Record::decode(&record).map_err(corrupt(OLD_VERSIONS))?
            }
        };
        let (kind, kv) = match record {
            Record::Live(version) => (EventType::Put, self.key_value(key, &version)?),
            Record::Tombstone => {
                (EventType::Delete, KeyValue { key, mod_revision: stamp.main, ..KeyValue::default() })
            }
        };
        // A put that creates its key has no previous value, also after a deletion in the same revision.
        let prev_kv =
            if has_previous && kv.version != 1 { self.previous(&kv.key, stamp.main)? } else { None };
        Ok(Event { r#type: kind as i32, kv: Some(kv), prev_kv })
    }

    /// Returns the keys of the changes of `span` that follow the revision `after`, without the index. Returns
    /// `None` if these keys have more than `entries_max` entries.
    fn own_changes(
        &self,
        span: Span<'_>,
        after: i64,
        entries_max: usize,
    ) -> Result<Option<BTreeMap<Stamp, Bytes>>, Error<M::Error>> {
        let mut work = Work::new(entries_max);
        let mut changes = BTreeMap::new();
        let (from, to) = span.in_current();
        let unread_current = self.scan_part((&from, &to), &mut work, &mut |entry, record| {
            let version = record.map(Version::decode).transpose().map_err(corrupt(CURRENT_VALUES))?;
            changes.extend(
                version.filter(|it| it.modified.main > after).map(|it| (it.modified, user_key(entry))),
            );
            Ok(0)
        })?;
        let (from, to) = span.in_versions();
        let to = if let Span::One(key) = span { first_version_at(key, after) } else { to };
        let unread_versions = self.scan_part((&from, &to), &mut work, &mut |entry, record| {
            let (prefix, stamp) = split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?;
            if record.is_some() && stamp.main > after {
                changes.insert(stamp, unescape_version_prefix(prefix).map_err(corrupt(OLD_VERSIONS))?);
            }
            Ok(0)
        })?;
        Ok(unread_current.or(unread_versions).is_none().then_some(changes))
    }
}

/// Size that is counted for a change, in bytes.
pub(crate) fn event_bytes(event: &Event) -> usize {
    let pair = |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
    KEY_VALUE_OVERHEAD_BYTES + pair(&event.kv) + pair(&event.prev_kv)
}
