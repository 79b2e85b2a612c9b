//! The map as its caller sees it: memtables, caches, and the decisions to flush.

mod gaps;
mod row_cache;
mod snapshot;
mod surveys;
#[cfg(test)]
mod tests;
mod view;

use crate::error::StateError;
use crate::host::{Files, Scheduler};
use crate::jobs::{Defragmentation, Flush, FlushSlot, Jobs, MergeStats, ScrubStatus, Work};
use crate::lock;
use crate::options::{KeyPrefixes, StateOptions};
use crate::tree::file::{Caching, StateDir};
use crate::tree::memtable::{self, Memtable};
use crate::tree::scan::KeyRange;
use crate::tree::{Stored, Tree};
use bytes::Bytes;
use gaps::Gaps;
use row_cache::RowCache;
use snapshot::Staging;
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::mem;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use surveys::Surveys;
use synod_protocols::log::Ticket;
use synod_replica::Histogram;
use synod_replica::map::{OrderedMap, VisitWrite, WriteBatch, skip_removed};

/// Part of the cache that holds the row cache, as a divisor. The rest holds the tree's blocks.
const ROW_CACHE_DIVISOR: u64 = 4;
/// Maximum size of that part, in bytes. It is allocated at once.
const ROW_CACHE_BYTES_MAX: u64 = 256 << 20;
/// Size below which a memtable is never full, in bytes.
const MEMTABLE_BYTES_MIN: u64 = 4 << 10;

/// Work of a map since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkDone {
    /// Number of pairs that reads, views and commits have visited, including tombstones and replaced
    /// versions.
    pub pairs: u64,
    /// Number of bytes that reads, flushes and merges have not found in a cache.
    pub read_bytes: u64,
    /// Number of bytes of keys and values that commits have written.
    pub committed_bytes: u64,
}

/// An ordered map in memory and files.
pub struct FileMap {
    prefixes: KeyPrefixes,
    memtable: Memtable,
    /// Memtables that a request to persist has ended, oldest first. They count towards the size of
    /// `memtable`, and are flushed with it.
    frozen: Vec<Arc<Memtable>>,
    /// Memtables that were passed to the flush job, oldest first. They stay here if the flush fails.
    sealed: Vec<Arc<Memtable>>,
    /// Size of the state when they were sealed. Their files appear before they leave, and would count twice.
    used_at_seal: u64,
    /// Result of the running flush.
    flushing: Option<mpsc::Receiver<Stored>>,
    /// A request to persist that waits for the running flush, and the number of frozen memtables before it.
    persisting: Option<(Ticket, usize)>,
    /// Copies of pairs with a prefix in [`KeyPrefixes::cached`].
    row_cache: RefCell<RowCache>,
    /// Maximum size of all memtables, in bytes. At this size a commit waits until the sealed ones are stored.
    buffer_bytes: usize,
    /// Shared with the views.
    gaps: Arc<Mutex<Gaps>>,
    surveys: Surveys,
    /// This member's slot for storing a memtable. Without one, it stores at any time.
    slot: Cell<Option<FlushSlot>>,
    /// A received state that is not installed yet.
    staging: Option<Staging>,
    /// See [`FileMap::sequence`].
    sequence: u64,
    committed_bytes: u64,
    jobs: Arc<Jobs>,
}

impl FileMap {
    /// Opens the map in a directory, creating it if it does not exist. Nobody else may use the directory.
    /// `new_id` is a random number, by which a new state recognises the files of others.
    ///
    /// If a `StateMap::persist` fails, [`FileMap::check`] or `StateMap::damage` returns the cause.
    ///
    /// Reads the root and the top index of each file. If they are damaged, the map opens with
    /// `StateMap::damage` set, and no file is changed.
    ///
    /// # Errors
    /// Errors of the operating system that are no damage, such as a full disk.
    pub fn open(
        files: Arc<dyn Files>,
        scheduler: Arc<dyn Scheduler>,
        prefixes: KeyPrefixes,
        options: StateOptions,
        new_id: u64,
    ) -> Result<FileMap, StateError> {
        assert!(
            !prefixes.cached.contains(&u8::MAX) && prefixes.large < u8::MAX,
            "the next byte ends the range of a prefix"
        );
        let row_cache_bytes = ROW_CACHE_BYTES_MAX.min(options.cache_bytes / ROW_CACHE_DIVISOR);
        let dir = StateDir::new(files, scheduler, options.cache_bytes - row_cache_bytes, options.scale);
        let tree = Tree::open(dir, prefixes.large, new_id)?;
        Ok(FileMap {
            prefixes,
            memtable: Memtable::default(),
            frozen: Vec::new(),
            sealed: Vec::new(),
            used_at_seal: 0,
            flushing: None,
            persisting: None,
            row_cache: RefCell::new(RowCache::new(row_cache_bytes as usize)),
            buffer_bytes: usize::try_from(options.buffer_bytes).unwrap_or(usize::MAX),
            gaps: Arc::new(Mutex::new(Gaps::new(options.scale, tree.current().sequence))),
            surveys: Surveys::default(),
            slot: Cell::new(None),
            staging: None,
            sequence: tree.current().sequence,
            committed_bytes: 0,
            jobs: Jobs::start(tree, options)?,
        })
    }

    /// Returns the sequence number of the last commit or installation. Each one that writes a pair has a
    /// higher number than the previous one. After a crash or a revert, this tells which of them are left.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns the sequence number up to which commits are durable. `None` if the state has lost its root.
    pub fn stored_sequence(&self) -> Option<u64> {
        Some(self.tree().current()).filter(|version| !version.is_lost).map(|version| version.sequence)
    }

    /// Returns the work since the map was opened.
    pub fn work_done(&self) -> WorkDone {
        let read_bytes = self.tree().dir.read_bytes.load(Ordering::Relaxed);
        let pairs = self.tree().dir.visited.load(Ordering::Relaxed);
        WorkDone { pairs, read_bytes, committed_bytes: self.committed_bytes }
    }

    /// Size of the pairs in files, in bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.tree().current().used_bytes()
    }

    /// Returns the size of all memtables, including those that are being stored, and its limit, in bytes.
    pub fn memory_bytes(&self) -> (usize, usize) {
        (self.memtables().map(Memtable::bytes).sum(), self.buffer_bytes)
    }

    /// Approximate size of all pairs, in memory and on disk, in bytes.
    pub fn used_bytes(&self) -> u64 {
        let older =
            if self.sealed.is_empty() { self.tree().current().used_bytes() } else { self.used_at_seal };
        older + self.unsealed_bytes() as u64
    }

    /// Estimated memory of the indexes outside the cache, in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.tree().current().index_bytes()
    }

    /// Frees the space of the pairs that were removed or replaced before the last [`FileMap::flush`]. Only
    /// value files keep some, up to a sixteenth.
    pub fn defragment(&self) -> Defragmentation {
        let defragmentation = Defragmentation::default();
        self.jobs.give(Work::Defragment(defragmentation.request()));
        defragmentation
    }

    /// Returns the time since storing or merging last made progress. Zero if there is nothing to store.
    pub fn stalled(&self) -> Duration {
        self.jobs.shared.stalled()
    }

    /// Returns the first failed write of a background job, in every call from then on. The member must
    /// stop then. Damage is not such an error.
    ///
    /// # Errors
    /// Fails once a flush or a merge has been unable to write.
    pub fn check(&self) -> Result<(), StateError> {
        self.tree().check()
    }

    /// True if `StateMap::damage` is set.
    pub fn is_damaged(&self) -> bool {
        self.tree().damage().is_some()
    }

    /// Abandons the current pass of scrubbing, and starts a fresh one. Returns the value that
    /// [`ScrubStatus::passes`] has when that pass is complete.
    pub fn scrub_now(&self) -> u64 {
        self.jobs.shared.restart_scrub()
    }

    /// Returns the progress of scrubbing.
    pub fn scrub_status(&self) -> ScrubStatus {
        lock(&self.jobs.shared.scrub).status
    }

    /// Returns the names of the immutable files that the root names.
    pub fn names(&self) -> Vec<String> {
        self.tree().current().tables().map(|table| table.file.text.clone()).collect()
    }

    /// Number of damaged copies of the root that this map has replaced. They do not set `StateMap::damage`.
    pub fn healed_roots(&self) -> u64 {
        self.tree().healed_roots.load(Ordering::Relaxed)
    }

    /// Returns the statistics of the merges since the start.
    pub fn merges(&self) -> MergeStats {
        *lock(&self.jobs.shared.merges)
    }

    /// Returns the durations of syncing a new root, which ends each flush and each merge.
    pub fn commit_times(&self) -> Histogram {
        lock(&self.tree().commit_times).clone()
    }

    /// Begins to store all memtables. Returns false if that must wait for another flush, or for a repair.
    ///
    /// # Errors
    /// Fails once a flush or a merge has been unable to write.
    pub fn flush(&mut self) -> Result<bool, StateError> {
        self.settle(false)?;
        let is_ready = self.can_seal();
        if is_ready && self.unsealed_bytes() > 0 {
            self.seal(None);
        }
        Ok(is_ready)
    }

    /// True if optional writes should wait. If a full memtable waits for an earlier one, or the state is
    /// damaged, they would fill the memory. If a received state is complete, each new memtable would postpone
    /// its installation.
    ///
    /// # Errors
    /// Fails once a flush or a merge has been unable to write.
    pub fn is_behind(&mut self) -> Result<bool, StateError> {
        self.settle(false)?;
        let is_installing = self.staging.as_ref().is_some_and(|staging| staging.is_complete);
        Ok(self.is_memtable_waiting() || self.is_damaged() || is_installing)
    }

    /// Sets this member's slot for storing memtables.
    pub fn set_flush_slot(&self, slot: Option<FlushSlot>) {
        self.slot.set(slot);
    }

    fn tree(&self) -> &Tree {
        &self.jobs.shared.tree
    }

    fn unsealed_bytes(&self) -> usize {
        self.memtable.bytes() + self.frozen.iter().map(|frozen| frozen.bytes()).sum::<usize>()
    }

    fn is_memtable_waiting(&self) -> bool {
        !self.sealed.is_empty() && self.is_memtable_full()
    }

    /// True if the newest memtable should be stored. With the default settings, one log segment does not fill
    /// it. So memtables are usually stored when the log removes a segment, and not a second time in between.
    fn is_memtable_full(&self) -> bool {
        let bytes_max = self.tree().dir.scale.of(self.buffer_bytes as u64 / 4).max(MEMTABLE_BYTES_MIN);
        self.unsealed_bytes() as u64 >= bytes_max
    }

    /// Maximum size of the newest memtable, in bytes. At this size a commit waits until the previous one is
    /// stored.
    fn memtable_bytes_max(&self) -> usize {
        self.buffer_bytes / 2
    }

    /// Unused part of the limit of all memtables, in bytes.
    fn free_bytes(&self) -> usize {
        self.buffer_bytes.saturating_sub(self.memory_bytes().0)
    }

    fn can_seal(&self) -> bool {
        self.sealed.is_empty() && !self.is_damaged()
    }

    /// Releases the sealed memtables if they have been stored. If `wait` is true, blocks until their flush
    /// ends. A waiting request to persist then begins the next flush.
    fn settle(&mut self, wait: bool) -> Result<(), StateError> {
        self.check()?;
        let Some(flushing) = &self.flushing else { return Ok(()) };
        let result = if wait {
            self.jobs.hurry();
            Some(self.jobs.wait_for(flushing))
        } else {
            self.jobs.poll(flushing)
        };
        let Some(result) = result else { return Ok(()) };
        self.flushing = None;
        if let Err(error) = result {
            self.tree().report(&self.tree().current(), &error);
            return self.check();
        }
        let stored = mem::take(&mut self.sealed);
        self.free(stored);
        // A received state is stored by the same job, and the member waits for each of its parts.
        self.jobs.shared.is_urgent.store(self.staging.is_some(), Ordering::Relaxed);
        self.maybe_persist();
        Ok(())
    }

    /// Passes a waiting request to persist to the flush job, if a flush can begin.
    fn maybe_persist(&mut self) {
        if !self.can_seal() {
            return;
        }
        match self.persisting.take() {
            Some((ticket, _)) if self.unsealed_bytes() == 0 => self.jobs.give(Work::Nothing(ticket)),
            Some((ticket, _)) => self.seal(Some(ticket)),
            None => {}
        }
    }

    /// Drops something large in the flush job.
    fn free(&self, garbage: impl Any + Send) {
        self.jobs.give(Work::Free(Box::new(garbage)));
    }

    /// Begins a new memtable, and keeps the old one in memory.
    fn freeze(&mut self) {
        if !self.memtable.is_empty() {
            self.frozen.push(Arc::new(mem::take(&mut self.memtable)));
        }
    }

    /// Sends all memtables to the flush job, which reports their completion under `ticket`.
    fn seal(&mut self, ticket: Option<Ticket>) {
        assert!(self.sealed.is_empty() && self.persisting.is_none(), "flushes follow each other in order");
        self.used_at_seal = self.used_bytes();
        self.freeze();
        self.sealed = mem::take(&mut self.frozen);
        let (done, result) = mpsc::channel();
        self.flushing = Some(result);
        self.jobs.give(Work::Flush(Flush {
            memtables: self.sealed.clone(),
            ticket,
            slot: self.slot.get(),
            done,
        }));
    }

    /// Returns the frozen and the sealed memtables, newest first.
    fn immutable_memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        self.sealed.iter().chain(&self.frozen).rev()
    }

    /// Returns all memtables, newest first.
    fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.memtable).chain(self.immutable_memtables().map(Arc::as_ref))
    }

    fn get_with(&self, key: &[u8], caching: Caching) -> Result<Option<Bytes>, StateError> {
        self.tree().dir.visited.fetch_add(1, Ordering::Relaxed);
        let get = || self.tree().current().get(self.memtables(), key, caching);
        if !key.first().is_some_and(|first| self.prefixes.cached.contains(first)) {
            return get();
        }
        let mut row_cache = self.row_cache.borrow_mut();
        if let Some(value) = row_cache.get(key) {
            return Ok(Some(Bytes::copy_from_slice(value)));
        }
        let value = get()?;
        row_cache.set(key, value.as_deref());
        Ok(value)
    }

    fn scan_with(
        &self,
        (from, to): KeyRange<'_>,
        caching: Caching,
        visit: VisitWrite<'_>,
    ) -> Result<(), StateError> {
        let version = self.tree().current();
        let visited = &self.tree().dir.visited;
        gaps::scan(
            &self.gaps,
            self.sequence,
            from,
            &|from, visit| version.scan(self.memtables(), (from, to), caching, visited, visit),
            visit,
        )
    }

    /// Stores all memtables and waits for that, unless the state is damaged.
    ///
    /// # Errors
    /// Fails once a flush or a merge has been unable to write.
    pub fn store_all(&mut self) -> Result<(), StateError> {
        self.settle(true)?;
        self.flush()?;
        self.settle(true)
    }
}

impl Drop for FileMap {
    /// Stores all memtables, which saves work at the next start. If that fails, the log restores them.
    fn drop(&mut self) {
        let _ = self.store_all();
        // Nothing may write to the directory after its lock is released.
        self.jobs.stop();
    }
}

fn borrowed(writes: &WriteBatch) -> impl Iterator<Item = memtable::Write<'_>> {
    writes.iter().map(|(key, value)| (&key[..], value.map(|value| &value[..])))
}

impl OrderedMap for FileMap {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.get_with(key, Caching::Use)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.scan_with_removed(from, to, &mut skip_removed(visit))
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), StateError> {
        self.scan_with((from, to), Caching::Use, visit)
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        self.settle(false)?;
        if self.free_bytes() == 0 {
            // No flush makes room in a damaged state.
            self.tree().current().damage.check()?;
        }
        self.memtable.write(&mut borrowed(&writes).inspect(|(key, value)| {
            self.committed_bytes += (key.len() + value.map_or(0, <[u8]>::len)) as u64;
        }));
        self.sequence += u64::from(!writes.is_empty());
        self.memtable.sequence = self.sequence;
        self.tree().dir.visited.fetch_add(writes.len() as u64, Ordering::Relaxed);
        let has_views = Arc::strong_count(&self.gaps) > 1;
        lock(&self.gaps).on_commit(self.sequence, &writes, has_views);
        let cached = self.prefixes.cached;
        for (key, value) in cached.iter().flat_map(|first| writes.range(&[*first], Some(&[first + 1]))) {
            self.row_cache.get_mut().set(key, value.map(|value| &value[..]));
        }
        if self.is_memtable_waiting() {
            self.jobs.hurry();
        }
        let is_at_limit = self.unsealed_bytes() >= self.memtable_bytes_max() || self.free_bytes() == 0;
        if is_at_limit && !self.is_damaged() {
            self.settle(true)?;
        }
        if self.is_memtable_full() && self.unsealed_bytes() > 0 && self.can_seal() {
            self.seal(None);
        }
        Ok(())
    }
}
