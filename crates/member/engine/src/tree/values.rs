//! Files for large values, beside the tree.
//!
//! A tree writes each pair again in every merge. So large values are kept apart, as in WiscKey (Lu et al.,
//! FAST 2016, section 3). Their keys ascend, so the tree needs no pointers to them. A value file is a table
//! that is never merged. Its values lie between its blocks, and its pairs point to them.
//!
//! Removing a value only sets a bit in the root. Garbage collection copies the remaining values of sparse or
//! small files into a new one.

use super::file::{Caching, Extent};
use super::garbage::{self, Budget, Usage};
use super::scan::{Entry, KeyRange, Source};
use super::table::{Run, Table, overlapping, position};
use crate::error::StateError;
use bytes::Bytes;
use std::sync::Arc;

/// The value files of one version. A key has a value in at most one file. In others, it is marked as removed.
#[derive(Clone, Default)]
pub(crate) struct ValueFiles {
    /// Runs of files that do not overlap. There are several only if keys were not written in ascending order.
    runs: Vec<Vec<ValueFile>>,
}

#[derive(Clone)]
pub(crate) struct ValueFile {
    pub(crate) table: Arc<Table>,
    pub(crate) removed: Removed,
    /// Size of the values that the latest flush has removed, in bytes.
    lost_bytes: u64,
}

/// The removed values of a file.
#[derive(Clone, Default)]
pub(crate) struct Removed {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    /// A bit for each value, lowest bit first. Zeros at the end are left out.
    pub(crate) bits: Arc<Vec<u8>>,
}

impl ValueFiles {
    /// Arranges files in runs. Omits those whose values are all removed.
    pub(crate) fn new(mut files: Vec<ValueFile>) -> ValueFiles {
        files.retain(|file| file.removed.count < file.table.descriptor.pairs);
        files.sort_by(|one, other| one.table.descriptor.first.cmp(&other.table.descriptor.first));
        let mut runs: Vec<Vec<ValueFile>> = Vec::new();
        for file in files {
            let is_before = |other: &ValueFile| other.table.descriptor.last < file.table.descriptor.first;
            match runs.iter_mut().find(|run| run.last().is_some_and(is_before)) {
                Some(run) => run.push(file),
                None => runs.push(vec![file]),
            }
        }
        ValueFiles { runs }
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &ValueFile> {
        self.runs.iter().flatten()
    }

    pub(crate) fn get(&self, key: &[u8], caching: Caching) -> Result<Option<Bytes>, StateError> {
        self.locate(key, caching)?.map(|(file, extent)| file.table.file.read(extent, caching)).transpose()
    }

    /// Returns the size of a key's value, or 0 if there is none.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> Result<u64, StateError> {
        Ok(self.locate(key, Caching::Use)?.map_or(0, |(_, extent)| extent.len))
    }

    fn locate(&self, key: &[u8], caching: Caching) -> Result<Option<(&ValueFile, Extent)>, StateError> {
        for file in self.runs.iter().filter_map(|run| Some(&run[position(run, key)?])) {
            if let Some((extent, _)) = file.find(key, caching)? {
                return Ok(Some((file, extent)));
            }
        }
        Ok(None)
    }

    pub(crate) fn sources<'a>(
        &'a self,
        range: KeyRange<'a>,
        caching: Caching,
    ) -> impl Iterator<Item = Source<'a>> {
        let runs = self.runs.iter().map(move |run| overlapping(run, range)).filter(|run| !run.is_empty());
        runs.map(move |run| {
            Box::new(run.iter().flat_map(move |file| file.source(range, caching))) as Source<'a>
        })
    }

    /// Forgets which files have lost values.
    pub(crate) fn begin_flush(&mut self) {
        self.runs.iter_mut().flatten().for_each(|file| file.lost_bytes = 0);
    }

    /// Marks the value of a key as removed, if there is one.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Result<(), StateError> {
        for file in self.runs.iter_mut().filter_map(|run| position(run, key).map(|at| &mut run[at])) {
            if let Some((extent, number)) = file.find(key, Caching::Use)? {
                file.removed.insert(number, extent.len);
                file.lost_bytes += extent.len;
            }
        }
        Ok(())
    }

    /// Returns these files without `old`, and with `new`.
    pub(crate) fn replaced(&self, old: &[ValueFile], new: Run) -> ValueFiles {
        let kept = self.files().filter(|file| !old.iter().any(|old| Arc::ptr_eq(&old.table, &file.table)));
        let new = new.into_iter().map(|table| ValueFile::new(table, Removed::default()));
        ValueFiles::new(kept.cloned().chain(new).collect())
    }

    /// Selects files for garbage collection.
    pub(crate) fn select_garbage(&self, budget: Budget) -> Option<&[ValueFile]> {
        let usage = |file: &ValueFile| {
            let bytes = file.table.descriptor.value_bytes;
            let live_bytes = bytes - file.removed.bytes;
            Usage { bytes, live_bytes, earlier_bytes: live_bytes + file.lost_bytes, skipped_bytes: 0 }
        };
        self.runs.iter().find_map(|run| {
            let usages: Vec<Usage> = run.iter().map(usage).collect();
            Some(&run[garbage::select(&usages, budget)]).filter(|files| !files.is_empty())
        })
    }
}

impl ValueFile {
    pub(crate) fn new(table: Arc<Table>, removed: Removed) -> ValueFile {
        ValueFile { table, removed, lost_bytes: 0 }
    }

    pub(crate) fn source<'a>(&'a self, range: KeyRange<'a>, caching: Caching) -> Source<'a> {
        Box::new(self.table.entries(range, caching).map(move |(key, entry)| {
            let Entry::Write(pointer) = entry else { return (key, entry) };
            match self.table.pointer(pointer) {
                Ok((_, number)) if self.removed.contains(number) => (key, Entry::Obsolete),
                Ok((extent, _)) => (key, Entry::Large(&self.table.file, extent, caching)),
                Err(error) => (key, Entry::Unreadable(error)),
            }
        }))
    }

    /// Returns the extent and the number of a key's value, unless it is removed.
    fn find(&self, key: &[u8], caching: Caching) -> Result<Option<(Extent, usize)>, StateError> {
        let pointer =
            self.table.get(key, caching)?.map(|(_, pointer)| self.table.pointer(pointer)).transpose()?;
        Ok(pointer.filter(|(_, number)| !self.removed.contains(*number)))
    }
}

impl AsRef<Table> for ValueFile {
    fn as_ref(&self) -> &Table {
        &self.table
    }
}

impl Removed {
    fn contains(&self, number: usize) -> bool {
        self.bits.get(number / 8).is_some_and(|byte| byte >> (number % 8) & 1 == 1)
    }

    fn insert(&mut self, number: usize, bytes: u64) {
        self.count += 1;
        self.bytes += bytes;
        let bits = Arc::make_mut(&mut self.bits);
        bits.resize(bits.len().max(number / 8 + 1), 0);
        bits[number / 8] |= 1 << (number % 8);
    }
}
