//! Views of the map, for reads on other threads.

use super::FileMap;
use super::gaps::{self, Gaps};
use super::snapshot::pending_if_uncached;
use crate::error::StateError;
use crate::jobs::{Jobs, Work};
use crate::tree::file::Caching;
use crate::tree::memtable::Memtable;
use crate::tree::version::Version;
use bytes::Bytes;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use synod_replica::map::{Frozen, MapError, VisitWrite};

/// The pairs after a commit.
pub(super) struct FileView {
    /// Changes that may not be in `version` yet, newest first.
    memtables: Vec<Memtable>,
    version: Arc<Version>,
    sequence: u64,
    gaps: Arc<Mutex<Gaps>>,
    jobs: Arc<Jobs>,
}

impl FileView {
    pub(super) fn of(map: &FileMap) -> FileView {
        FileView {
            // The tables may already contain the sealed memtables. That does no harm: memtables take
            // precedence.
            memtables: map.memtables().cloned().collect(),
            version: map.tree().current(),
            sequence: map.sequence,
            gaps: Arc::clone(&map.gaps),
            jobs: Arc::clone(&map.jobs),
        }
    }

    fn get_with(&self, key: &[u8], caching: Caching) -> Result<Option<Bytes>, StateError> {
        self.jobs.shared.tree.dir.visited.fetch_add(1, Relaxed);
        self.version.get(self.memtables.iter(), key, caching)
    }
}

impl Frozen for FileView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.get_with(key, Caching::Use).map_err(MapError::new)
    }

    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, MapError>> {
        pending_if_uncached(self.get_with(key, Caching::Only)).map_err(MapError::new)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: VisitWrite<'_>) -> Result<(), MapError> {
        let visited = &self.jobs.shared.tree.dir.visited;
        gaps::scan(
            &self.gaps,
            self.sequence,
            from,
            &|from, visit| self.version.scan(self.memtables.iter(), (from, to), Caching::Use, visited, visit),
            visit,
        )
        .map_err(MapError::new)
    }

    fn spawn(&self, read: Box<dyn FnOnce() + Send>) {
        self.jobs.spawn_read(read);
    }
}

impl Drop for FileView {
    /// Lets the flush job free a memtable that only this view has kept, because this may be the event loop.
    fn drop(&mut self) {
        if self.memtables.iter().any(|memtable| !memtable.is_empty() && memtable.is_last_clone()) {
            self.jobs.give(Work::Free(Box::new(mem::take(&mut self.memtables))));
        }
    }
}
