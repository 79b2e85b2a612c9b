//! A version: the open files of one root.

use super::file::{Caching, StateDir};
use super::memtable::Memtable;
use super::merge_policy::LEVELS;
use super::root::{Root, Stamp};
use super::scan::{self, KeyRange, Scan};
use super::table::{self, Descriptor, Run, Table};
use super::values::{ValueFile, ValueFiles};
use crate::error::{Damage, StateError};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use synod_replica::map::VisitWrite;

/// The stored pairs at one time. The engine keeps their files at least as long as the version.
#[derive(Clone)]
pub(crate) struct Version {
    /// Newest first: a run for each flush that is not merged yet, then [`LEVELS`] levels, which may be empty.
    pub(crate) runs: Vec<Run>,
    pub(crate) values: ValueFiles,
    /// Sequence number of the last commit that it contains.
    pub(crate) sequence: u64,
    pub(crate) damage: Damage,
    /// See [`KeyPrefixes::large`](crate::KeyPrefixes::large).
    pub(crate) large: u8,
    /// True if there is no valid root, so that the pairs are unknown.
    pub(crate) is_lost: bool,
}

impl Version {
    /// Returns the first version of a new state.
    pub(crate) fn empty(large: u8) -> Version {
        let runs = vec![Run::new(); LEVELS];
        Version {
            runs,
            values: ValueFiles::default(),
            sequence: 0,
            damage: Damage::default(),
            large,
            is_lost: false,
        }
    }

    /// Returns a version in which all reads fail with `problem`.
    pub(crate) fn lost(large: u8, problem: String) -> Version {
        let version = Version { is_lost: true, ..Version::empty(large) };
        version.damage.note(&StateError::Damaged(problem));
        version
    }

    /// Opens the files of a root. Damage is recorded, and is no error.
    pub(crate) fn open(dir: &Arc<StateDir>, root: Root, large: u8) -> Result<Version, StateError> {
        let damage = Damage::default();
        let open = |descriptor| Table::open(dir, &damage, descriptor);
        let runs = root.runs.into_iter().map(|run| run.into_iter().map(open).collect());
        let runs = runs.collect::<Result<_, _>>()?;
        let values = root.values.into_iter().map(|(file, removed)| Ok(ValueFile::new(open(file)?, removed)));
        let values = ValueFiles::new(values.collect::<Result<_, StateError>>()?);
        Ok(Version { runs, values, sequence: root.sequence, damage, large, is_lost: false })
    }

    pub(crate) fn root(&self, stamp: Stamp) -> Root {
        let values = self.values.files().map(|file| (file.table.descriptor.clone(), file.removed.clone()));
        Root { stamp, sequence: self.sequence, runs: self.descriptors(), values: values.collect() }
    }

    /// Returns the descriptors of each run.
    pub(crate) fn descriptors(&self) -> Vec<Vec<Descriptor>> {
        self.runs.iter().map(|run| run.iter().map(|table| table.descriptor.clone()).collect()).collect()
    }

    /// Returns all tables, including the value files.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.runs.iter().flatten().chain(self.values.files().map(|file| &file.table))
    }

    /// Returns the tables of the tree, each with the position of its run. The oldest run comes first.
    pub(crate) fn tables_by_age(&self) -> impl Iterator<Item = (usize, &Arc<Table>)> {
        self.runs.iter().enumerate().rev().flat_map(|(at, run)| run.iter().map(move |table| (at, table)))
    }

    pub(crate) fn unmerged_runs(&self) -> usize {
        self.runs.len() - LEVELS
    }

    /// Size of all files without the removed large values, in bytes.
    pub(crate) fn used_bytes(&self) -> u64 {
        let removed: u64 = self.values.files().map(|file| file.removed.bytes).sum();
        self.tables().map(|table| table.descriptor.whole.len).sum::<u64>() - removed
    }

    /// Estimated memory outside the cache, in bytes.
    pub(crate) fn index_bytes(&self) -> u64 {
        let bits: usize = self.values.files().map(|file| file.removed.bits.len()).sum();
        self.tables().map(|table| table.memory_bytes()).sum::<u64>() + bits as u64
    }

    /// True if the value of this key belongs in a value file.
    pub(crate) fn is_large(&self, key: &[u8]) -> bool {
        key.first() == Some(&self.large)
    }

    /// Returns the value of a key. `memtables` take precedence, the newest first.
    pub(crate) fn get<'a>(
        &self,
        mut memtables: impl Iterator<Item = &'a Memtable>,
        key: &[u8],
        caching: Caching,
    ) -> Result<Option<Bytes>, StateError> {
        if let Some(record) = memtables.find_map(|memtable| memtable.get(key)) {
            return Ok(record.shared_value());
        }
        self.check_root()?;
        if self.is_large(key) {
            return self.values.get(key, caching);
        }
        // Copied, because a slice would keep its whole block in memory.
        let found = table::find(&self.runs, key, caching)?;
        Ok(found.and_then(|(_, value)| value.as_deref().map(Bytes::copy_from_slice)))
    }

    /// Visits the pairs and removed keys of a range in order. `memtables` take precedence, the newest first.
    /// Adds the number of entries that it passes to `visited`.
    pub(crate) fn scan<'a>(
        &'a self,
        memtables: impl Iterator<Item = &'a Memtable>,
        range: KeyRange<'a>,
        caching: Caching,
        visited: &AtomicU64,
        visit: VisitWrite<'_>,
    ) -> Result<(), StateError> {
        self.check_root()?;
        let memtables = memtables.map(|memtable| scan::of_memtable(memtable, range));
        let runs = self.runs.iter().filter_map(|run| table::source(run, range, caching));
        let mut scan = Scan::new(memtables.chain(runs).chain(self.values.sources(range, caching)));
        let last = scan
            .find(|pair| !pair.as_ref().is_ok_and(|(key, value)| visit(key, value.as_ref()).is_continue()));
        visited.fetch_add(scan.visited, Relaxed);
        last.transpose().map(drop)
    }

    fn check_root(&self) -> Result<(), StateError> {
        if self.is_lost { self.damage.check() } else { Ok(()) }
    }
}
