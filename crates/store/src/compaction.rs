//! Compaction of history: immediate for readers, incremental in the map.
//!
//! After a compaction to revision C, reads before C are refused. A *sweep* removes the unreadable versions.
//! It scans the table of versions, advances by a bounded number of entries with every commit, and stores its
//! position in the same commit. Clients cannot see how far the sweep is, so replicas may sweep at different
//! speeds.
//!
//! A version is still needed if it is newer than C. It is also needed if it is the newest of its key up to C,
//! is not a tombstone, and the current value is newer than C. A tombstone of revision C itself is kept until
//! the next compaction, because a watcher may begin at C. A tombstone is removed only after all older
//! versions of its key. Otherwise a deleted value could reappear between two steps.

use alloc::vec::Vec;
use core::mem;
use core::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};

use crate::layout::{
    Record, Sweep, VERSIONS, current_key, large_value_key, split_version_key, unescape_version_prefix,
};
use crate::map::OrderedMap;
use crate::proto::etcdserverpb::{CompactionRequest, CompactionResponse};
use crate::refusal::{Error, Refusal};
use crate::store::{OLD_VERSIONS, Store, corrupt, header};
use crate::values::with_large_value;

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
        // A sweep in progress continues; the next one starts after it.
        self.meta.sweep.get_or_insert_with(|| Sweep { target, cursor: Bytes::new() });
        Ok(CompactionResponse { header: header(self.meta.revision) })
    }

    /// True while unreadable history is still in the map. Every commit removes some of it. Before a physical
    /// compaction, a host should commit until this is false.
    pub fn is_sweeping(&self) -> bool {
        self.meta.sweep.is_some()
    }

    /// Continues the sweep, if there is one, by up to `entries_max` entries (at least two). The next commit
    /// writes the removals. Commits sweep automatically; call this to use idle time.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn sweep(&mut self, entries_max: usize) -> Result<(), Error<M::Error>> {
        let Some(sweep) = self.meta.sweep.clone() else {
            return Ok(());
        };
        let mut judge = Judge::resume(sweep.target, &sweep.cursor)?;
        let mut from = BytesMut::from(&sweep.cursor[..]);
        // The first entry after the cursor, or the first of the table if the cursor is empty.
        from.put_u8(if sweep.cursor.is_empty() { VERSIONS } else { 0 });
        let mut removals = Vec::new();
        // Tombstone of the current key, and the last entry that is completely processed.
        let mut tombstone = None;
        let mut cursor = sweep.cursor.clone();
        let mut visited = 0;
        let mut finished = true;
        self.scan(&from, &[VERSIONS + 1], &mut |entry, record| {
            if visited >= entries_max.max(2) {
                finished = false;
                return Ok(ControlFlow::Break(()));
            }
            visited += 1;
            if judge.is_of_another_key(entry)? {
                removals.extend(tombstone.take());
            }
            match judge.judge(self, entry, record)? {
                Verdict::Needed => {}
                Verdict::Superseded => {
                    removals.push(entry.clone());
                    removals
                        .extend(with_large_value(record)?.map(|version| large_value_key(version.modified)));
                }
                Verdict::DeadTombstone => tombstone = Some(entry.clone()),
            }
            if tombstone.is_none() {
                cursor = entry.clone();
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if finished {
            removals.extend(tombstone);
            let target = self.meta.compacted;
            self.meta.sweep = (sweep.target < target).then(|| Sweep { target, cursor: Bytes::new() });
        } else {
            self.meta.sweep = Some(Sweep { target: sweep.target, cursor });
        }
        for entry in removals {
            self.map.remove(entry);
        }
        Ok(())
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
    target: i64,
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
            return Ok(Self { target, prefix: Bytes::new(), is_first: true, is_settled: false });
        }
        let (prefix, stamp) = split_version_key(cursor).map_err(corrupt(OLD_VERSIONS))?;
        let prefix = cursor.slice(..prefix.len());
        Ok(Self { target, prefix, is_first: false, is_settled: stamp.main <= target })
    }

    pub(crate) fn is_of_another_key<E>(&self, entry: &Bytes) -> Result<bool, Error<E>> {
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
            self.is_first = true;
            self.is_settled = false;
        }
        let is_first = mem::replace(&mut self.is_first, false);
        if stamp.main > self.target {
            return Ok(Verdict::Needed);
        }
        if mem::replace(&mut self.is_settled, true) {
            return Ok(Verdict::Superseded);
        }
        if Record::is_tombstone(record) {
            let is_watchable = stamp.main == self.target;
            return Ok(if is_watchable { Verdict::Needed } else { Verdict::DeadTombstone });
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
