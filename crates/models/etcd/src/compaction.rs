//! Compaction of history: immediate for readers, incremental in the map.
//!
//! After a compaction to revision C, reads before C are refused. A *sweep* removes the unreadable versions.
//! It scans the table of versions, and then the index of changes, in steps of a bounded number of entries,
//! and stores its position in the same commit as the removals. It advances in proportion to new writes, and
//! when the host has time for it. Clients cannot see how far the sweep is, so replicas may sweep at different
//! speeds. A sweep waits while a read in progress needs a revision before its target.
//!
//! A version is still needed if it is newer than C. It is also needed if it is the newest of its key up to C,
//! is not a tombstone, and the current value is newer than C. All changes of revision C itself are kept until
//! the next compaction, because a watcher may begin at C. A tombstone is removed only after all older
//! versions of its key. Otherwise a deleted value could reappear between two steps.
//!
//! Under load, further compactions arrive during a sweep. Each key is judged by the latest one, so that its
//! versions do not wait for another sweep. A key that an earlier step has begun is judged by the compaction
//! that started the sweep. A later one could remove a tombstone before versions that the earlier step kept.

use std::mem;
use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};

use crate::layout::{
    CHANGES, Record, Stamp, Sweep, VERSIONS, current_key, first_change_key, large_value_key,
    split_version_key, unescape_version_prefix, version_key,
};
use crate::proto::etcdserverpb::{CompactionRequest, CompactionResponse};
use crate::refusal::{Error, Refusal};
use crate::store::{OLD_VERSIONS, Store, VisitEntry, corrupt, header};
use crate::values::with_large_value;
use synod_replica::map::OrderedMap;

/// Minimum number of entries in a step of the sweep. Each step has to find its position in the map first.
const STEP_ENTRIES_MIN: usize = 256;
/// Number of entries that must be due before a commit with writes makes a step. In a storage engine, finding
/// the position can cost as much as checking 200 entries.
const STEP_ENTRIES_DUE: usize = 1024;
/// Maximum number of entries in a step, so that a large batch does not cause a long pause. If large batches
/// follow each other, the steps grow with them. Otherwise the sweep would fall behind for ever.
const STEP_ENTRIES_MAX: usize = 4096;
/// Number of entries to check for each new version. The sweep passes a version while it is needed, when it
/// removes it, and while the map still has it as a removed entry.
const ENTRIES_PER_VERSION: usize = 4;
/// Maximum number of versions that a commit removes for 100 new ones. A removal costs about as much as a new
/// version, so a large compaction would otherwise halve the rate of writes.
///
/// It must be above 133. Of the time for one sweep, removed entries can take 1 / [`ENTRIES_PER_VERSION`], and
/// removals 100 / this number. If the sum reached 1, each sweep would take longer than the one before.
const REMOVALS_PER_100_VERSIONS: usize = 150;

impl<M: OrderedMap> Store<M> {
    pub(crate) fn compact(
        &mut self,
        compaction: &CompactionRequest,
    ) -> Result<CompactionResponse, Error<M::Error>> {
        let target = compaction.revision;
        if target <= self.meta.compacted {
            return Err(Refusal::COMPACTED.into());
        }
        if target > self.meta.revision {
            return Err(Refusal::FUTURE_REVISION.into());
        }
        self.meta.compacted = target;
        self.pins.on_compacted(target);
        self.pace.due += STEP_ENTRIES_DUE;
        // A sweep in progress continues; the next one starts after it.
        self.meta.sweep.get_or_insert_with(|| Sweep { target, cursor: Bytes::new() });
        Ok(CompactionResponse { header: header(self.meta.revision) })
    }

    /// True while unreadable history is still in the map. Commits and [`Store::sweep_if_idle`] remove it.
    pub fn is_sweeping(&self) -> bool {
        self.meta.sweep.is_some()
    }

    /// Makes a short step of the sweep and writes it to the map, unless a commit has made one since the last
    /// call. A host calls it at regular intervals, so that the sweep also ends without new writes.
    ///
    /// Does nothing while there are uncommitted changes: those must reach the map with the host's applied
    /// index.
    ///
    /// # Errors
    /// As [`Store::commit`].
    pub fn sweep_if_idle(&mut self) -> Result<(), Error<M::Error>> {
        if mem::take(&mut self.pace.has_stepped) || !self.is_committed() {
            return Ok(());
        }
        self.sweep_step(STEP_ENTRIES_MAX)?;
        self.write_pending()
    }

    /// Makes a step if enough versions were added since the last one, or if the commit has no writes.
    pub(crate) fn sweep_for_commit(&mut self) -> Result<(), Error<M::Error>> {
        let versions = mem::take(&mut self.pace.versions);
        if self.meta.sweep.is_none() {
            self.pace.due = 0;
            return Ok(());
        }
        let overdue = self.pace.due;
        let added = ENTRIES_PER_VERSION * versions;
        self.pace.due += added;
        if self.map.pending_len() == 0 || self.pace.due >= STEP_ENTRIES_DUE {
            self.pace.has_stepped = true;
            self.sweep_step(STEP_ENTRIES_MAX.max(added.min(overdue)))?;
        }
        Ok(())
    }

    fn sweep_step(&mut self, entries_max: usize) -> Result<(), Error<M::Error>> {
        let entries = self.pace.due.clamp(STEP_ENTRIES_MIN, entries_max);
        self.pace.due = self.pace.due.saturating_sub(entries);
        let removals_max = match self.map.pending_len() {
            0 => usize::MAX,
            _ => entries / ENTRIES_PER_VERSION * REMOVALS_PER_100_VERSIONS / 100,
        };
        self.sweep_at_most(entries, removals_max)
    }

    /// Continues the sweep, if there is one, by up to `entries_max` entries (at least two). The next commit
    /// writes the removals.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn sweep(&mut self, entries_max: usize) -> Result<(), Error<M::Error>> {
        self.sweep_at_most(entries_max, usize::MAX)
    }

    /// Same as [`Store::sweep`], but also ends when it has found `removals_max` versions to remove.
    fn sweep_at_most(&mut self, entries_max: usize, removals_max: usize) -> Result<(), Error<M::Error>> {
        let is_held_back = |target: i64| self.pins.hold_back(target);
        let Some(sweep) = self.meta.sweep.clone().filter(|sweep| !is_held_back(sweep.target)) else {
            return Ok(());
        };
        if sweep.cursor.first() == Some(&CHANGES) {
            return self.sweep_index(&sweep, entries_max, removals_max);
        }

        // Overlapping reads can hold back the newest compaction forever, so the sweep does not wait for it.
        let next_target = if is_held_back(self.meta.compacted) { sweep.target } else { self.meta.compacted };
        let mut judge = Judge { next_target, ..Judge::resume(sweep.target, &sweep.cursor)? };
        let mut from = BytesMut::from(&sweep.cursor[..]);
        // The first entry after the cursor, or the first of the table if the cursor is empty.
        from.put_u8(if sweep.cursor.is_empty() { VERSIONS } else { 0 });
        let mut removals = Removals::default();
        // Tombstone of the current key that waits for the removal of the older versions.
        let mut tombstone = self.waiting_tombstone(&sweep)?;
        let mut entries_left = entries_max.max(2);
        let last = self.visit_entries((&from, &[VERSIONS + 1]), entries_left, &mut |entry, record| {
            entries_left -= 1;
            if let Some(waiting) = &tombstone
                && judge.is_of_another_key(entry)?
            {
                removals.add(waiting);
                tombstone = None;
            }
            // A removed entry can be the cursor too: all older versions of its key are unreadable.
            let Some(record) = record else { return Ok(ControlFlow::Continue(())) };
            match judge.judge(self, entry, record)? {
                Verdict::Needed => {}
                Verdict::Superseded => {
                    removals.add(entry);
                    removals.large_values.extend(with_large_value(record)?.map(|large| large.modified));
                }
                Verdict::DeadTombstone => tombstone = Some(entry.clone()),
            }
            Ok(if removals.len() < removals_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        if let (None, Some(waiting)) = (&last, tombstone) {
            removals.add(&waiting);
        }
        let removals_left = removals_max.saturating_sub(removals.len());
        self.map.write_all(removals.into_keys().map(|key| (key, None)));
        let Some(cursor) = last else {
            let sweep = Sweep { cursor: Bytes::from_static(&[CHANGES]), ..sweep };
            return self.sweep_index(&sweep, entries_left, removals_left);
        };
        self.meta.sweep = Some(Sweep { cursor, ..sweep });
        Ok(())
    }

    /// Removes the next changes before the last compaction from the index. The sweep ends with the last one.
    fn sweep_index(
        &mut self,
        sweep: &Sweep,
        entries_max: usize,
        removals_max: usize,
    ) -> Result<(), Error<M::Error>> {
        let from = [&sweep.cursor[..], &[0]].concat();
        let to = first_change_key(self.meta.compacted);
        let mut removals = Removals::default();
        let last = self.visit_entries((&from, &to), entries_max.max(1), &mut |entry, key| {
            if key.is_some() {
                removals.add(entry);
            }
            Ok(if removals.len() < removals_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;

        let target = self.meta.compacted;
        self.meta.sweep = match last {
            Some(cursor) => Some(Sweep { target: sweep.target, cursor }),
            None => (sweep.target < target).then(|| Sweep { target, cursor: Bytes::new() }),
        };
        self.map.write_all(removals.into_keys().map(|key| (key, None)));
        Ok(())
    }

    /// Returns the tombstone that earlier steps have passed, and left for the end of its key.
    fn waiting_tombstone(&self, sweep: &Sweep) -> Result<Option<Bytes>, Error<M::Error>> {
        if sweep.cursor.is_empty() {
            return Ok(None);
        }
        let (prefix, _) = split_version_key(&sweep.cursor).map_err(corrupt(OLD_VERSIONS))?;
        let key = unescape_version_prefix(prefix).map_err(corrupt(OLD_VERSIONS))?;
        let from = version_key(&key, Stamp { main: (sweep.target - 1).max(0), sub: u32::MAX });
        // It was the first of these entries. Since then, the key's current value may have moved before it.
        // If it follows removed entries, it may not be found, and stays until the next sweep.
        let mut found = None;
        self.visit_entries((&from, &[&sweep.cursor[..], &[0]].concat()), 2, &mut |entry, record| {
            if found.is_none() && record.is_some_and(Record::is_tombstone) {
                found = Some(entry.clone());
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    /// Visits the first `count` entries of a range, at least one. Removed entries count too. Returns the last
    /// one if there were that many, or if `visit` breaks.
    fn visit_entries(
        &self,
        (from, to): (&[u8], &[u8]),
        mut count: usize,
        visit: VisitEntry<'_, ControlFlow<()>, M::Error>,
    ) -> Result<Option<Bytes>, Error<M::Error>> {
        let mut last = Ok(None);
        let mut counted = |entry: &Bytes, record: Option<&Bytes>| {
            count -= 1;
            last = visit(entry, record).map(|flow| (count == 0 || flow.is_break()).then(|| entry.clone()));
            if matches!(last, Ok(None)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        self.map.scan_with_removed(from, Some(to), &mut counted).map_err(Error::Map)?;
        last
    }
}

/// Versions that a step removes.
#[derive(Default)]
struct Removals {
    /// Their map keys, one after the other. A step has hundreds, which would each need an allocation.
    keys: Vec<u8>,
    key_lengths: Vec<usize>,
    large_values: Vec<Stamp>,
}

impl Removals {
    fn add(&mut self, key: &[u8]) {
        self.keys.extend_from_slice(key);
        self.key_lengths.push(key.len());
    }

    fn len(&self) -> usize {
        self.key_lengths.len()
    }

    /// Returns all map keys. They ascend, except for those of tombstones.
    fn into_keys(mut self) -> impl Iterator<Item = Bytes> {
        self.large_values.sort_unstable();
        let mut keys = Bytes::from(self.keys);
        let versions = self.key_lengths.into_iter().map(move |len| keys.split_to(len));
        versions.chain(self.large_values.into_iter().map(large_value_key))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A client can still read the version.
    Needed,
    /// No client can read the version any more.
    Superseded,
    /// A tombstone that can be removed once all older versions of its key are gone.
    DeadTombstone,
}

/// Classifies the entries of the table of versions, in order.
pub(crate) struct Judge {
    /// Revision of the compaction for the current key, and for later keys.
    target: i64,
    next_target: i64,
    /// Common prefix of the current key's versions.
    prefix: Bytes,
    /// True if no newer version of the current key was visited.
    is_first: bool,
    /// True if the newest version up to the target was visited.
    is_settled: bool,
}

impl Judge {
    /// Resumes after the entry `cursor`, or starts at the beginning if it is empty.
    pub(crate) fn resume<E>(target: i64, cursor: &Bytes) -> Result<Self, Error<E>> {
        if cursor.is_empty() {
            return Ok(Self {
                target,
                next_target: target,
                prefix: Bytes::new(),
                is_first: true,
                is_settled: false,
            });
        }
        let (prefix, stamp) = split_version_key(cursor).map_err(corrupt(OLD_VERSIONS))?;
        let prefix = cursor.slice(..prefix.len());
        Ok(Self { target, next_target: target, prefix, is_first: false, is_settled: stamp.main <= target })
    }

    fn is_of_another_key<E>(&self, entry: &Bytes) -> Result<bool, Error<E>> {
        let (prefix, _) = split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?;
        Ok(prefix != self.prefix)
    }

    pub(crate) fn judge<M: OrderedMap>(
        &mut self,
        store: &Store<M>,
        entry: &Bytes,
        record: &Bytes,
    ) -> Result<Verdict, Error<M::Error>> {
        let (prefix, stamp) = split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?;
        if prefix != self.prefix {
            self.prefix = entry.slice(..prefix.len());
            self.target = self.next_target;
            self.is_first = true;
            self.is_settled = false;
        }
        let is_first = mem::replace(&mut self.is_first, false);
        if stamp.main > self.target {
            return Ok(Verdict::Needed);
        }
        let was_settled = mem::replace(&mut self.is_settled, true);
        // A watcher may begin at the target. A transaction can change a key twice in that revision.
        if stamp.main == self.target {
            return Ok(Verdict::Needed);
        }
        if was_settled {
            return Ok(Verdict::Superseded);
        }
        if Record::is_tombstone(record) {
            return Ok(Verdict::DeadTombstone);
        }
        if is_first {
            let key = unescape_version_prefix(prefix).map_err(corrupt(OLD_VERSIONS))?;
            if let Some((current, _)) = store.current(&current_key(&key))?
                && current.modified.main <= self.target
            {
                return Ok(Verdict::Superseded);
            }
        }
        Ok(Verdict::Needed)
    }
}
