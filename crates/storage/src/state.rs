//! The state engine: an ordered map with new writes in memory and the rest in the tables of fjall, an
//! embedded log-structured merge tree.
//!
//! ```text
//!   commit ──► memtable ──sealed──► memtable being flushed ──ingested──► fjall's tables
//!   get, scan: newest first, merged
//! ```
//!
//! The engine has its own memtables, and uses neither fjall's nor its journal: the replicated log already
//! serves as the journal. The flush thread writes a full memtable as one sorted run, so the member does not
//! wait for the tree's files. A crash loses whole memtables, the newest first. The replicated log restores
//! them. Large values are not in the tables, but in files of their own (`values.rs`).

mod error;
mod flush;
mod flush_schedule;
mod incremental_sync;
mod inventory;
mod memtable;
mod merges;
mod progress;
mod read_ahead;
mod row_cache;
mod snapshot;
mod tables;
mod trash;
mod values;

use super::directory::sync_directory;
use crate::STATE_THREAD;
use crate::space::allocated;
use bytes::Bytes;
use fjall::Database;
use flush::{Flusher, Work};
use incremental_sync::IncrementalSync;
use inventory::Inventory;
use memtable::Memtable;
use merges::Merges;
use progress::{Progress, Stored, ended};
use row_cache::RowCache;
use snapshot::Staging;
use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, thread};
use synod_protocols::log::Ticket;
use synod_replica::map::{OrderedMap, VisitWrite, WriteBatch, skip_removed};
use tables::{Published, TableList, Tree};
use tokio::sync::oneshot;

pub use error::StateError;
pub use flush_schedule::FlushSlot;
pub use snapshot::FileView;

/// Maximum number of unmerged runs in the tree. At this limit the next memtable waits in memory.
const RUNS_MAX: usize = 16;
/// Number of unmerged runs at which they are merged. Each merge also writes the tree's first level again, so
/// more runs mean fewer bytes written, and slower reads.
const RUNS_MERGED: u8 = 8;
/// Size of a merged table, in bytes. The first level holds [`RUNS_MERGED`] of them.
const TABLE_BYTES: u64 = 8 << 20;
/// Part of `state-cache` that holds the row cache, as a divisor. The rest holds the tree's blocks.
const ROW_CACHE_DIVISOR: u64 = 4;
/// Maximum size of that part, in bytes. It is allocated at once.
const ROW_CACHE_BYTES_MAX: u64 = 256 << 20;
/// Interval at which a map that is dropped checks if its thread has ended.
const END_POLL: Duration = Duration::from_millis(1);
/// Number of the tree's worker threads, which merge tables. With two, fjall 3.1 keeps one of them free for
/// its memtables: while the other merges, the free one sends itself the same message in a busy loop. With
/// one, it can deadlock when one of its memtables is full (fjall-rs/fjall#323). But the engine never writes
/// to those.
const WORKERS: usize = 1;

/// First bytes of the keys that the engine stores in a special way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPrefixes {
    /// Keys that are read before most writes. The row cache has copies of their pairs.
    pub cached: u8,
    /// Keys with large values, which are written once and in ascending order. The values are in files beside
    /// the tree. This prefix is part of the format: it must be the same whenever a map is opened.
    pub large: u8,
}

/// Limits of the state engine's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateOptions {
    /// Size of the block cache and the row cache together, in bytes. Default 32 MiB.
    pub cache_bytes: u64,
    /// Maximum size of all memtables, in bytes. At this size a commit waits for a flush. Default 256 MiB.
    pub buffer_bytes: u64,
}

impl Default for StateOptions {
    fn default() -> Self {
        StateOptions { cache_bytes: 32 << 20, buffer_bytes: 256 << 20 }
    }
}

/// An ordered map in memory and files.
pub struct FileMap {
    path: PathBuf,
    prefixes: KeyPrefixes,
    memtable: Memtable,
    /// Copies of pairs with the prefix [`KeyPrefixes::cached`].
    row_cache: RefCell<RowCache>,
    /// Maximum size of all memtables, in bytes. At this size a commit waits until the sealed ones are stored.
    buffer_bytes: usize,
    /// True if the next commit stores the newest memtable, whatever its size.
    must_store: Cell<bool>,
    /// Memtables that are being stored, oldest first. There is more than one only after a view was opened.
    sealed: VecDeque<Arc<Memtable>>,
    tree: Tree,
    /// The tree's tables. Reading them does not wait for the tree's lock.
    tables: Published,
    work: mpsc::Sender<Work>,
    stored: mpsc::Receiver<Stored>,
    failure: mpsc::Receiver<StateError>,
    /// Text of the error from `failure`. Its first reader may be a request that does not stop the member.
    cause: OnceCell<String>,
    progress: Arc<Progress>,
    merges: Arc<Merges>,
    flusher: Option<thread::JoinHandle<()>>,
    database: Database,
    /// A request to report when everything committed so far is durable. `None` once it was passed to the
    /// flush thread.
    persisting: Option<Ticket>,
    /// A received state that is not installed yet.
    staging: Option<Staging>,
    /// This member's slot for storing a memtable. Without one, it stores at any time.
    slot: Cell<Option<FlushSlot>>,
    /// True if the flush thread must not wait for the slot, because the member waits for the thread.
    hurry: Arc<AtomicBool>,
    /// See [`Flusher::has_removals`].
    has_removals: Arc<AtomicBool>,
    /// True after a call has met damaged data.
    is_damaged: Cell<bool>,
}

/// Creates an empty state. Writes it under a temporary name and renames it at the end, because the engine
/// cannot open an incomplete one.
fn create(path: &Path) -> Result<(), StateError> {
    let unfinished = path.with_extension("unfinished");
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished)?;
    }
    let database = Database::builder(&unfinished).open()?;
    snapshot::create_tree(&database, &unfinished)?;
    drop(database);
    fs::rename(&unfinished, path)?;
    Ok(sync_directory(path.parent().expect("it is in a data directory"))?)
}

impl FileMap {
    /// Opens the map in `path`, creating it if it does not exist. `options` has the limits of its
    /// memory. `persisted` is called on another thread when a requested `StateMap::persist` is complete.
    /// If it fails, the next commit or [`FileMap::check`] returns the error.
    pub fn open(
        path: &Path,
        prefixes: KeyPrefixes,
        options: StateOptions,
        persisted: impl Fn(Ticket) + Send + 'static,
    ) -> Result<FileMap, StateError> {
        assert!(prefixes.cached.max(prefixes.large) < values::RESERVED, "no key begins with 0xff");
        // Treat an empty directory like a missing one.
        if fs::remove_dir(path).is_ok() || !path.exists() {
            create(path)?;
        }
        let inventory = Inventory::take(path)?;
        let row_cache_bytes = ROW_CACHE_BYTES_MAX.min(options.cache_bytes / ROW_CACHE_DIVISOR);
        // All threads keep the member's priority. With a lower one they fall behind on a busy machine, and
        // the member has to wait for them.
        let database = Database::builder(path)
            .cache_size(options.cache_bytes - row_cache_bytes)
            .worker_threads(WORKERS)
            .manual_journal_persist(true)
            .open()?;
        let tree = snapshot::open_tree(&database, path, inventory, prefixes.large)?;
        let tables = Published::new(&tree);
        let progress = Arc::new(Progress::new());
        let incremental_sync = IncrementalSync::start(path, Arc::clone(&progress))?;
        let (work, incoming) = mpsc::channel();
        let (tell, stored) = mpsc::channel();
        let (failed, failure) = mpsc::channel();
        let hurry = Arc::new(AtomicBool::new(false));
        let has_removals = Arc::new(AtomicBool::new(false));
        let merges = Arc::new(Merges::default());
        let flusher = Flusher {
            database: database.clone(),
            incremental_sync,
            published: tables.clone(),
            progress: Arc::clone(&progress),
            merges: Arc::clone(&merges),
            hurry: Arc::clone(&hurry),
            has_removals: Arc::clone(&has_removals),
            persisted: Box::new(persisted),
            stored: Some(tell),
            failed: Some(failed),
            retired: Vec::new(),
            cleaning: None,
            trash: trash::Trash::start()?,
        };
        let run = move || flusher.run(incoming);
        let flusher = thread::Builder::new().name(STATE_THREAD.to_owned()).spawn(run)?;
        Ok(FileMap {
            path: path.to_owned(),
            prefixes,
            memtable: Memtable::default(),
            row_cache: RefCell::new(RowCache::new(row_cache_bytes as usize)),
            buffer_bytes: usize::try_from(options.buffer_bytes).unwrap_or(usize::MAX),
            must_store: Cell::new(false),
            sealed: VecDeque::new(),
            tree,
            tables,
            work,
            stored,
            failure,
            cause: OnceCell::new(),
            progress,
            merges,
            flusher: Some(flusher),
            database,
            persisting: None,
            staging: None,
            slot: Cell::new(None),
            hurry,
            has_removals,
            is_damaged: Cell::new(false),
        })
    }

    /// Returns the bytes allocated on disk, and how many of them hold pairs. Reads the metadata of every
    /// file.
    pub fn disk_bytes(&self) -> (u64, u64) {
        // Some files are preallocated and sparse, so their lengths would be misleading.
        (allocated(&self.path), self.tables.list().bytes)
    }

    /// Size of the newest pairs, which are only in memory, in bytes.
    pub fn unstored_bytes(&self) -> u64 {
        self.memtable.bytes() as u64
    }

    /// Returns the size of the memtables in memory, including the one that is being stored, and its limit, in
    /// bytes.
    pub fn memory_bytes(&self) -> (usize, usize) {
        let sealed: usize = self.sealed.iter().map(|sealed| sealed.bytes()).sum();
        (self.memtable.bytes() + sealed, self.buffer_bytes)
    }

    /// Approximate size of all pairs, in memory and on disk, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.tables.list().bytes + self.unstored_bytes()
    }

    /// Estimated memory of the indexes outside the cache, in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.tables.list().index_bytes
    }

    /// Removes the pairs that were deleted before the last [`FileMap::flush`] from all tables. No memtable is
    /// stored meanwhile. The channel closes without a result if the member must stop.
    pub fn defragment(&self) -> oneshot::Receiver<Stored> {
        let (done, result) = oneshot::channel();
        self.give(Work::Defragment(done));
        result
    }

    /// Returns the time since storing or merging last made progress. Zero if there is nothing to store.
    pub fn stalled(&self) -> Duration {
        self.progress.stalled()
    }

    /// Returns the first error of the flush thread, in every call from then on. The member must stop then.
    pub fn check(&self) -> Result<(), StateError> {
        if let Ok(error) = self.failure.try_recv() {
            self.cause.get_or_init(|| error.to_string());
            return self.noted(Err(error));
        }
        self.cause.get().map_or(Ok(()), |cause| Err(io::Error::other(cause.clone()).into()))
    }

    /// True if a call has failed because of damaged files.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged.get()
    }

    /// Returns `result`, and remembers if it reports damage.
    fn noted<T>(&self, result: Result<T, StateError>) -> Result<T, StateError> {
        result.inspect_err(|error| self.is_damaged.set(self.is_damaged.get() || error.is_damage()))
    }

    /// Returns the number of merges that are running, the number of completed ones, and the time that those
    /// took.
    pub fn merges(&self) -> (u64, u64, Duration) {
        let (running, completed, time) = self.merges.figures();
        (
            running + self.database.active_compactions() as u64,
            completed + self.database.compactions_completed() as u64,
            time + self.database.time_compacting(),
        )
    }

    /// Lets the next commit store everything, so that the tree can reclaim the space of removed pairs. The
    /// commit then does not wait for this member's slot.
    pub fn store_soon(&self) {
        self.must_store.set(true);
        self.hurry.store(true, Ordering::Relaxed);
    }

    /// Begins to store the newest memtable. Returns false if that must wait, because another one is being
    /// stored.
    pub fn flush(&mut self) -> Result<bool, StateError> {
        self.settle(false)?;
        let is_ready = self.sealed.is_empty();
        if is_ready && !self.memtable.is_empty() {
            self.seal(None);
        }
        Ok(is_ready)
    }

    /// True if optional writes should wait. If a full memtable waits for an earlier one, they would soon
    /// block the member. If a received state is complete, each new memtable would postpone its installation.
    pub fn is_behind(&mut self) -> Result<bool, StateError> {
        self.settle(false)?;
        Ok(self.is_memtable_waiting() || self.staging.as_ref().is_some_and(|staging| staging.is_complete))
    }

    fn is_memtable_waiting(&self) -> bool {
        !self.sealed.is_empty() && self.is_memtable_full()
    }

    /// Sets this member's slot for storing memtables.
    pub fn set_flush_slot(&self, slot: Option<FlushSlot>) {
        self.slot.set(slot);
    }

    /// True if the newest memtable should be stored. With the default settings, one log segment does not fill
    /// it. So memtables are usually stored when the log removes a segment, and not a second time in between.
    fn is_memtable_full(&self) -> bool {
        self.memtable.bytes() >= self.buffer_bytes / 4
    }

    /// Maximum size of the newest memtable, in bytes. At this size a commit waits until the previous one is
    /// stored.
    fn memtable_bytes_max(&self) -> usize {
        self.buffer_bytes / 2
    }

    /// Releases the sealed memtables that have been stored. If `wait` is true, blocks until all of them are.
    fn settle(&mut self, wait: bool) -> Result<(), StateError> {
        if self.sealed.is_empty() {
            return Ok(());
        }
        if wait {
            self.hurry.store(true, Ordering::Relaxed);
        }
        while !self.sealed.is_empty() {
            let result = match wait {
                true => self.progress.wait_for(&self.stored),
                false => match self.stored.try_recv() {
                    Ok(result) => result,
                    Err(mpsc::TryRecvError::Empty) => return Ok(()),
                    Err(mpsc::TryRecvError::Disconnected) => Err(ended()),
                },
            };
            // The thread reports the cause before it closes the channel of stored memtables.
            result.map_err(|error| self.check().err().unwrap_or(error))?;
            if let Some(memtable) = self.sealed.pop_front() {
                self.free(memtable);
            }
        }
        // A received state is stored by the same thread, and the member waits for each of its parts.
        self.hurry.store(self.staging.is_some(), Ordering::Relaxed);
        self.go_on_persisting();
        Ok(())
    }

    /// Asks the flush thread to report when everything committed so far is durable. Does nothing while a
    /// memtable is being stored.
    fn go_on_persisting(&mut self) {
        if !self.sealed.is_empty() {
            return;
        }
        let Some(ticket) = self.persisting.take() else { return };
        if self.memtable.is_empty() {
            self.give(Work::Nothing(ticket));
        } else {
            self.seal(Some(ticket));
        }
    }

    /// Drops something large on the flush thread.
    fn free(&self, garbage: impl Any + Send) {
        self.give(Work::Free(Box::new(garbage)));
    }

    fn give(&self, work: Work) {
        // If the thread has ended, the next `settle` returns the error.
        let _ = self.work.send(work);
    }

    /// Seals the memtable and sends it to the flush thread, which reports its completion under `ticket`.
    fn seal(&mut self, ticket: Option<Ticket>) {
        let memtable = Arc::new(std::mem::take(&mut self.memtable));
        let (tree, slot) = (self.tree.clone(), self.slot.get());
        self.give(Work::Flush { tree, memtable: Arc::clone(&memtable), ticket, slot });
        self.sealed.push_back(memtable);
    }

    /// Returns the memtables in memory, newest first.
    fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.memtable).chain(self.sealed.iter().rev().map(|sealed| &**sealed))
    }

    fn get_uncached(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        match self.memtables().find_map(|memtable| memtable.get(key)) {
            Some(record) => Ok(record.shared_value()),
            None => self.noted(self.tables.get(key)),
        }
    }

    fn store_all(&mut self) -> Result<(), StateError> {
        self.settle(true)?;
        if !self.memtable.is_empty() {
            self.seal(None);
            self.settle(true)?;
        }
        Ok(())
    }
}

impl Drop for FileMap {
    /// Stores all memtables, which saves work at the next start. If that fails, the log restores them.
    fn drop(&mut self) {
        let _ = self.store_all();
        self.give(Work::End);
        let Some(flusher) = self.flusher.take() else { return };
        // The thread may still wait for a merge.
        while !flusher.is_finished() && !self.progress.is_stuck() {
            thread::sleep(END_POLL);
        }
        if flusher.is_finished() {
            let _ = flusher.join();
        }
    }
}

/// Visits the pairs and removed keys of a range in order. If several memtables have a key, the first one
/// wins. The tables come last.
fn merged(
    memtables: &mut dyn Iterator<Item = &Memtable>,
    tables: &TableList,
    (from, to): (&[u8], Option<&[u8]>),
    visit: VisitWrite<'_>,
) -> Result<(), StateError> {
    let mut memtables: Vec<_> = memtables.map(|memtable| memtable.range(from, to).peekable()).collect();
    let mut pairs = tables.range(from, to);
    let mut stored = pairs.next().transpose()?;
    loop {
        // Returns the first of equal keys.
        let newest = memtables
            .iter_mut()
            .filter_map(|memtable| memtable.peek().copied())
            .min_by_key(|record| record.key);
        let newest = newest.filter(|record| stored.as_ref().is_none_or(|(key, _)| *record.key <= **key));
        let shared = newest.map(|record| record.shared());
        let Some((key, value)) = shared.as_ref().or(stored.as_ref()) else { return Ok(()) };
        if visit(key, value.as_ref()).is_break() {
            return Ok(());
        }
        if let Some(newest) = newest {
            memtables.iter_mut().for_each(|memtable| _ = memtable.next_if(|next| next.key == newest.key));
        }
        if newest.is_none() || stored.as_ref().is_some_and(|(next, _)| next == key) {
            stored = pairs.next().transpose()?;
        }
    }
}

fn borrowed(writes: &WriteBatch) -> impl Iterator<Item = memtable::Write<'_>> {
    writes.iter().map(|(key, value)| (&key[..], value.map(|value| &value[..])))
}

impl OrderedMap for FileMap {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if key.first() != Some(&self.prefixes.cached) {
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
        self.noted(merged(&mut self.memtables(), &self.tables.list(), (from, to), visit))
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        self.settle(false)?;
        self.memtable.write(&mut borrowed(&writes));
        let KeyPrefixes { cached, large } = self.prefixes;
        for (key, value) in writes.range(&[cached], Some(&[cached + 1])) {
            self.row_cache.get_mut().set(key, value.map(|value| &value[..]));
        }
        if writes.range(&[large], Some(&[large + 1])).any(|(_, value)| value.is_none()) {
            self.has_removals.store(true, Ordering::Relaxed);
        }
        if self.is_memtable_waiting() {
            self.hurry.store(true, Ordering::Relaxed);
        }
        let (bytes, bytes_max) = self.memory_bytes();
        if self.memtable.bytes() >= self.memtable_bytes_max() || bytes >= bytes_max {
            self.settle(true)?;
        }
        if self.sealed.is_empty() && (self.is_memtable_full() || self.must_store.get()) {
            if self.must_store.take() {
                self.hurry.store(true, Ordering::Relaxed);
            }
            self.seal(None);
        }
        Ok(())
    }
}

#[cfg(test)]
const TEST_PREFIXES: KeyPrefixes = KeyPrefixes { cached: b'c', large: b'w' };

#[cfg(test)]
fn open_for_test(path: &Path) -> Result<FileMap, StateError> {
    FileMap::open(path, TEST_PREFIXES, StateOptions::default(), |_| {})
}

#[cfg(test)]
mod tests;
