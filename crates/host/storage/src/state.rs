//! The state engine: an ordered map as a log-structured merge tree that detects all damage to its files.
//!
//! ```text
//!   commit ──► memtable ──► frozen memtables ──► sealed memtables ──flush──► runs ──merge──► levels
//!   get, scan: newest first, merged
//! ```
//!
//! The replicated log serves as the journal, so a commit only writes to memory. A crash loses whole
//! memtables, the newest first, and the log restores them. Large values are in files of their own
//! (`values.rs`). One policy (`garbage.rs`) decides when files are rewritten without their dead pairs.
//!
//! # Damage
//! A chain of checksums leads from the root (`root.rs`) to every stored byte (`table.rs`). Each read verifies
//! its part of the chain, and `scrub.rs` verifies everything. After the first damage, the engine no longer
//! flushes or merges. It keeps its files and serves their intact parts, until a received state replaces them
//! (`snapshot.rs`).

mod block;
mod error;
mod file;
mod flush;
mod flush_schedule;
mod gaps;
mod garbage;
mod memtable;
mod merge;
mod merge_policy;
mod progress;
mod read_ahead;
mod reclaim;
mod root;
mod row_cache;
mod scan;
mod scrub;
mod snapshot;
mod surveys;
mod table;
mod trash;
mod tree;
mod values;
mod version;

use crate::space::allocated;
use crate::{MERGE_THREAD, STATE_THREAD};
use bytes::Bytes;
use file::StateDir;
use flush::{Flush, Flusher, Hints, Work};
use gaps::Gaps;
use memtable::Memtable;
pub use merge::MergeStats;
use merge::Merger;
use progress::{Progress, Stored};
use row_cache::RowCache;
use scrub::Scrubber;
use snapshot::Staging;
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{io, mem};
use surveys::Surveys;
use synod_protocols::log::Ticket;
use synod_replica::map::{OrderedMap, VisitWrite, WriteBatch, skip_removed};
use tokio::sync::oneshot;
use tree::Tree;

pub use error::StateError;
pub use flush_schedule::FlushSlot;
pub use scrub::{ScrubStatus, Verified, verify};
pub use snapshot::FileView;

/// Part of the cache that holds the row cache, as a divisor. The rest holds the tree's blocks.
const ROW_CACHE_DIVISOR: u64 = 4;
/// Maximum size of that part, in bytes. It is allocated at once.
const ROW_CACHE_BYTES_MAX: u64 = 256 << 20;
/// Interval at which a map that is dropped checks if its threads have ended.
const END_POLL: Duration = Duration::from_millis(1);

/// First bytes of the keys that the engine stores in a special way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPrefixes {
    /// Keys that are read before most writes. The row cache has copies of their pairs.
    pub cached: &'static [u8],
    /// Keys with large values, which are written once and in ascending order. The values are in files beside
    /// the tree. This prefix is part of the format: it must be the same whenever a map is opened.
    pub large: u8,
}

/// Limits of the state engine's memory and of its scrubbing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateOptions {
    /// Size of the block cache and the row cache together, in bytes. Default 32 MiB.
    pub cache_bytes: u64,
    /// Maximum size of all memtables, in bytes. At this size a commit waits for a flush. Default 256 MiB.
    pub buffer_bytes: u64,
    /// Maximum rate at which scrubbing reads, at least 1. Default 16 MiB.
    pub scrub_bytes_per_second: u64,
    /// Pause between two passes of scrubbing. The first pass begins at once. Default 10 minutes.
    pub scrub_interval: Duration,
}

impl Default for StateOptions {
    fn default() -> Self {
        StateOptions {
            cache_bytes: 32 << 20,
            buffer_bytes: 256 << 20,
            scrub_bytes_per_second: 16 << 20,
            scrub_interval: Duration::from_secs(600),
        }
    }
}

/// An ordered map in memory and files.
pub struct FileMap {
    prefixes: KeyPrefixes,
    memtable: Memtable,
    /// Memtables that a view or a request to persist has ended, oldest first. They count towards the size of
    /// `memtable`, and are flushed with it.
    frozen: Vec<Arc<Memtable>>,
    /// Memtables that were passed to the flush thread, oldest first. They stay here if the flush fails.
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
    gaps: RefCell<Gaps>,
    surveys: Surveys,
    /// This member's slot for storing a memtable. Without one, it stores at any time.
    slot: Cell<Option<FlushSlot>>,
    /// A received state that is not installed yet.
    staging: Option<Staging>,
    tree: Arc<Tree>,
    work: mpsc::Sender<Work>,
    hints: Arc<Hints>,
    merges: Arc<Mutex<MergeStats>>,
    scrubber: Arc<Scrubber>,
    /// The threads that flush, merge and scrub.
    workers: Vec<JoinHandle<()>>,
    /// The thread that removes files. It ends last.
    trash: JoinHandle<()>,
}

impl FileMap {
    /// Opens the map in `path`, creating it if it does not exist. The caller must have locked the data
    /// directory. `persisted` is called on another thread when a requested `StateMap::persist` is complete.
    /// If it fails, [`FileMap::check`] or `StateMap::damage` returns the cause.
    ///
    /// Reads the root and the top index of each file. If they are damaged, the map opens with
    /// `StateMap::damage` set, and no file is changed.
    ///
    /// # Errors
    /// An old format, and errors of the operating system that are no damage, such as a full disk.
    pub fn open(
        path: &Path,
        prefixes: KeyPrefixes,
        options: StateOptions,
        persisted: impl Fn(Ticket) + Send + 'static,
    ) -> Result<FileMap, StateError> {
        assert!(
            !prefixes.cached.contains(&u8::MAX) && prefixes.large < u8::MAX,
            "the next byte ends the range of a prefix"
        );
        let row_cache_bytes = ROW_CACHE_BYTES_MAX.min(options.cache_bytes / ROW_CACHE_DIVISOR);
        let (trash, obsolete) = mpsc::channel();
        let dir = StateDir::new(path, options.cache_bytes - row_cache_bytes, trash);
        let tree = Arc::new(Tree::open(dir, prefixes.large)?);
        let (work, incoming) = mpsc::channel();
        let mut map = FileMap {
            prefixes,
            memtable: Memtable::default(),
            frozen: Vec::new(),
            sealed: Vec::new(),
            used_at_seal: 0,
            flushing: None,
            persisting: None,
            row_cache: RefCell::new(RowCache::new(row_cache_bytes as usize)),
            buffer_bytes: usize::try_from(options.buffer_bytes).unwrap_or(usize::MAX),
            gaps: RefCell::default(),
            surveys: Surveys::default(),
            slot: Cell::new(None),
            staging: None,
            tree: Arc::clone(&tree),
            work,
            hints: Arc::default(),
            merges: Arc::default(),
            scrubber: Arc::new(Scrubber::new(options)),
            workers: Vec::new(),
            trash: spawn("synod-trash", move || trash::run(&obsolete))?,
        };
        let (request, requests) = mpsc::channel();
        let flusher = Flusher::new(Arc::clone(&tree), Arc::clone(&map.hints), request, Box::new(persisted));
        let merger =
            Merger { tree: Arc::clone(&tree), hints: Arc::clone(&map.hints), stats: Arc::clone(&map.merges) };
        let scrubber = Arc::clone(&map.scrubber);
        map.workers.push(spawn(STATE_THREAD, move || flusher.run(&incoming))?);
        map.workers.push(spawn(MERGE_THREAD, move || merger.run(&requests))?);
        map.workers.push(spawn("synod-scrub", move || scrubber.run(&tree))?);
        Ok(map)
    }

    /// Returns the bytes allocated on disk, and how many of them hold pairs. Reads the metadata of every
    /// file.
    pub fn disk_bytes(&self) -> (u64, u64) {
        (allocated(&self.tree.dir.path), self.tree.current().used_bytes())
    }

    /// Returns the size of all memtables, including those that are being stored, and its limit, in bytes.
    pub fn memory_bytes(&self) -> (usize, usize) {
        (self.memtables().map(Memtable::bytes).sum(), self.buffer_bytes)
    }

    /// Approximate size of all pairs, in memory and on disk, in bytes.
    pub fn used_bytes(&self) -> u64 {
        let older = if self.sealed.is_empty() { self.tree.current().used_bytes() } else { self.used_at_seal };
        older + self.unsealed_bytes() as u64
    }

    /// Estimated memory of the indexes outside the cache, in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.tree.current().index_bytes()
    }

    /// Frees the space of the pairs that were removed or replaced before the last [`FileMap::flush`]. Only
    /// value files keep some, up to a sixteenth. Dropping the receiver cancels the work.
    pub fn defragment(&self) -> oneshot::Receiver<Stored> {
        let (done, result) = oneshot::channel();
        self.give(Work::Defragment(done));
        result
    }

    /// Returns the time since storing or merging last made progress. Zero if there is nothing to store.
    pub fn stalled(&self) -> Duration {
        self.tree.progress.stalled()
    }

    /// Returns the first failed write of a background thread, in every call from then on. The member must
    /// stop then. Damage is not such an error.
    ///
    /// # Errors
    /// Fails once a flush or a merge has been unable to write.
    pub fn check(&self) -> Result<(), StateError> {
        self.tree.check()
    }

    /// True if `StateMap::damage` is set.
    pub fn is_damaged(&self) -> bool {
        self.tree.damage().is_some()
    }

    /// Abandons the current pass of scrubbing, and starts a fresh one. Returns the value that
    /// [`ScrubStatus::passes`] has when that pass is complete.
    pub fn scrub_now(&self) -> u64 {
        self.scrubber.restart()
    }

    /// Returns the progress of scrubbing.
    pub fn scrub_status(&self) -> ScrubStatus {
        self.scrubber.status()
    }

    /// Returns the paths of the immutable files that the root names.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.tree.current().tables().map(|table| table.file.path.clone()).collect()
    }

    /// Number of damaged copies of the root that this map has replaced. They do not set `StateMap::damage`.
    pub fn healed_roots(&self) -> u64 {
        self.tree.healed_roots.load(Ordering::Relaxed)
    }

    /// Returns the statistics of the merges since the start.
    pub fn merges(&self) -> MergeStats {
        *lock(&self.merges)
    }

    /// Returns the durations of syncing a new root, which ends each flush and each merge.
    pub fn commit_times(&self) -> crate::Histogram {
        lock(&self.tree.commit_times).clone()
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

    fn unsealed_bytes(&self) -> usize {
        self.memtable.bytes() + self.frozen.iter().map(|frozen| frozen.bytes()).sum::<usize>()
    }

    fn is_memtable_waiting(&self) -> bool {
        !self.sealed.is_empty() && self.is_memtable_full()
    }

    /// True if the newest memtable should be stored. With the default settings, one log segment does not fill
    /// it. So memtables are usually stored when the log removes a segment, and not a second time in between.
    fn is_memtable_full(&self) -> bool {
        self.unsealed_bytes() >= self.buffer_bytes / 4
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

    fn hurry(&self) {
        self.hints.hurry.store(true, Ordering::Relaxed);
    }

    /// Releases the sealed memtables if they have been stored. If `wait` is true, blocks until their flush
    /// ends. A waiting request to persist then begins the next flush.
    fn settle(&mut self, wait: bool) -> Result<(), StateError> {
        self.check()?;
        let Some(flushing) = &self.flushing else { return Ok(()) };
        let result = if wait {
            self.hurry();
            Some(self.tree.progress.wait_for(flushing))
        } else {
            Progress::poll(flushing)
        };
        let Some(result) = result else { return Ok(()) };
        self.flushing = None;
        if let Err(error) = result {
            self.tree.report(&self.tree.current(), &error);
            return self.check();
        }
        let stored = mem::take(&mut self.sealed);
        self.free(stored);
        // A received state is stored by the same thread, and the member waits for each of its parts.
        self.hints.hurry.store(self.staging.is_some(), Ordering::Relaxed);
        self.maybe_persist();
        Ok(())
    }

    /// Passes a waiting request to persist to the flush thread, if a flush can begin.
    fn maybe_persist(&mut self) {
        if !self.can_seal() {
            return;
        }
        match self.persisting.take() {
            Some((ticket, _)) if self.unsealed_bytes() == 0 => self.give(Work::Nothing(ticket)),
            Some((ticket, _)) => self.seal(Some(ticket)),
            None => {}
        }
    }

    /// Drops something large on the flush thread.
    fn free(&self, garbage: impl Any + Send) {
        self.give(Work::Free(Box::new(garbage)));
    }

    fn give(&self, work: Work) {
        // If the thread has ended, the channel for the work's result closes.
        let _ = self.work.send(work);
    }

    /// Begins a new memtable, and keeps the old one in memory.
    fn freeze(&mut self) {
        if !self.memtable.is_empty() {
            self.frozen.push(Arc::new(mem::take(&mut self.memtable)));
        }
    }

    /// Sends all memtables to the flush thread, which reports their completion under `ticket`.
    fn seal(&mut self, ticket: Option<Ticket>) {
        assert!(self.sealed.is_empty() && self.persisting.is_none(), "flushes follow each other in order");
        self.used_at_seal = self.used_bytes();
        self.freeze();
        self.sealed = mem::take(&mut self.frozen);
        let (done, result) = mpsc::channel();
        self.flushing = Some(result);
        self.give(Work::Flush(Flush { memtables: self.sealed.clone(), ticket, slot: self.slot.get(), done }));
    }

    /// Returns the frozen and the sealed memtables, newest first.
    fn immutable_memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        self.sealed.iter().chain(&self.frozen).rev()
    }

    /// Returns all memtables, newest first.
    fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.memtable).chain(self.immutable_memtables().map(Arc::as_ref))
    }

    fn get_uncached(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        match self.memtables().find_map(|memtable| memtable.get(key)) {
            Some(record) => Ok(record.shared_value()),
            None => self.tree.current().get(key),
        }
    }

    /// Stores all memtables and waits for that, unless the state is damaged.
    fn store_all(&mut self) -> Result<(), StateError> {
        self.settle(true)?;
        self.flush()?;
        self.settle(true)
    }

    /// Waits until a thread ends, or the disk is stuck.
    fn wait_for_end(&self, thread: &JoinHandle<()>) {
        while !thread.is_finished() && !self.tree.progress.is_stuck() {
            thread::sleep(END_POLL);
        }
    }
}

impl Drop for FileMap {
    /// Stores all memtables, which saves work at the next start. If that fails, the log restores them.
    fn drop(&mut self) {
        let _ = self.store_all();
        // Nothing may write to the directory after its lock is released.
        self.tree.close();
        self.scrubber.end();
        self.hurry();
        self.give(Work::End);
        self.workers.iter().for_each(|worker| self.wait_for_end(worker));
        self.tree.dir.close();
        self.wait_for_end(&self.trash);
    }
}

/// Starts a thread with the member's priority. With a lower one it would fall behind on a busy machine.
fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(run)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while it holds a lock")
}

fn borrowed(writes: &WriteBatch) -> impl Iterator<Item = memtable::Write<'_>> {
    writes.iter().map(|(key, value)| (&key[..], value.map(|value| &value[..])))
}

impl OrderedMap for FileMap {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if !key.first().is_some_and(|first| self.prefixes.cached.contains(first)) {
            return self.get_uncached(key);
        }
        let mut row_cache = self.row_cache.borrow_mut();
        if let Some(value) = row_cache.get(key) {
            return Ok(Some(Bytes::copy_from_slice(value)));
        }
        let value = self.get_uncached(key)?;
        row_cache.set(key, value.as_deref());
        Ok(value)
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
        let version = self.tree.current();
        gaps::scan(&self.gaps, from, &|from, visit| version.scan(self.memtables(), (from, to), visit), visit)
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        self.settle(false)?;
        if self.free_bytes() == 0 {
            // No flush makes room in a damaged state.
            self.tree.current().damage.check()?;
        }
        self.memtable.write(&mut borrowed(&writes));
        self.gaps.get_mut().on_commit(&writes);
        let cached = self.prefixes.cached;
        for (key, value) in cached.iter().flat_map(|first| writes.range(&[*first], Some(&[first + 1]))) {
            self.row_cache.get_mut().set(key, value.map(|value| &value[..]));
        }
        if self.is_memtable_waiting() {
            self.hurry();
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

#[cfg(test)]
const TEST_PREFIXES: KeyPrefixes = KeyPrefixes { cached: b"c", large: b'w' };

#[cfg(test)]
fn open_for_test(path: &Path) -> Result<FileMap, StateError> {
    FileMap::open(path, TEST_PREFIXES, StateOptions::default(), |_| {})
}

#[cfg(test)]
mod tests;
