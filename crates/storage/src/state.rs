//! The state engine: an ordered map with recent writes in memory and the rest in fjall, an embedded
//! log-structured merge tree.
//!
//! ```text
//!   commit ──► layer (in memory, newest) ──sealed──► layer being stored ──ingested──► fjall's tables
//!   get, scan: newest first, merged
//! ```
//!
//! The layers replace the tree's own journal and memtable. They are much cheaper, because the replicated log
//! already serves as the journal. A separate thread stores a full layer as one sorted run, so the member does
//! not wait for the tree's files. A crash loses whole layers, the newest first. The replicated log restores
//! them. Large values are not in the tables, but in [files of their own](values).

mod error;
mod inventory;
mod layer;
mod merges;
mod pieces;
mod progress;
mod read_ahead;
mod recent;
mod snapshot;
mod storer;
mod tables;
mod trash;
mod turns;
mod values;

use super::directory::sync_directory;
use crate::base::{Config, STATE_THREAD};
use bytes::Bytes;
use fjall::Database;
use inventory::Inventory;
use layer::Layer;
use merges::Merges;
use pieces::Pieces;
use progress::{Progress, Stored, ended};
use recent::Recent;
use snapshot::Staging;
use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, thread};
use storer::{Storer, Work};
use synod_etcd::{CURRENT, OrderedMap, Store, VisitWrite, WriteBatch, skip_removed};
use synod_protocols::log::Ticket;
use synod_replica::kv::AnyMap;
use tables::{Published, TableList, Tree};
use tokio::sync::oneshot;
use values::LARGE_KEYS;

pub(crate) use error::StateError;
pub use turns::Turn;

/// Maximum number of unmerged runs in the tree. At this limit the next layer waits in memory.
const RUNS_MAX: usize = 16;
/// Number of unmerged runs at which they are merged. Each merge also writes the tree's first level again, so
/// more runs mean fewer bytes written, and slower reads.
const RUNS_MERGED: u8 = 8;
/// Size of a merged table, in bytes. The first level holds [`RUNS_MERGED`] of them.
const TABLE_BYTES: u64 = 8 << 20;
/// Part of `state-cache` that holds [`Recent`] records, as a divisor. The rest holds the tree's blocks.
const RECENT_DIVISOR: u64 = 4;
/// Maximum size of that part, in bytes. It is allocated at once.
const RECENT_BYTES_MAX: u64 = 256 << 20;
/// Interval at which a map that is dropped checks if its thread has ended.
const END_POLL: Duration = Duration::from_millis(1);
/// Number of the tree's worker threads, which merge tables. With two, fjall 3.1 keeps one of them free for
/// memtables: while the other merges, the free one sends itself the same message in a busy loop. With one, it
/// can deadlock when a full memtable is written (fjall-rs/fjall#323). But layers are stored without
/// memtables.
const WORKERS: usize = 1;

/// An ordered map in memory and files.
pub struct FileMap {
    path: PathBuf,
    layer: Layer,
    /// Copies of pairs in the table of current values.
    recent: RefCell<Recent>,
    /// Maximum size of all layers, in bytes. At this size a commit waits until the sealed ones are stored.
    buffer_bytes: usize,
    /// True if the next commit stores the newest layer, whatever its size.
    must_store: Cell<bool>,
    /// Layers that are being stored, oldest first. There is more than one only after a view was opened.
    sealed: VecDeque<Arc<Layer>>,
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
    storer: Option<thread::JoinHandle<()>>,
    database: Database,
    /// A request to report when everything committed so far is durable. `None` once it was passed to the
    /// storing thread.
    persisting: Option<Ticket>,
    /// A received state that is not installed yet.
    staging: Option<Staging>,
    /// This member's turn for storing a layer. Without one, it stores at any time.
    turn: Cell<Option<Turn>>,
    /// True if the storing thread must not wait for the turn, because the member waits for the thread.
    hurry: Arc<AtomicBool>,
    /// See [`Storer::has_removals`].
    has_removals: Arc<AtomicBool>,
    /// True after a call has met damaged data.
    is_damaged: Cell<bool>,
}

/// Access to the [`FileMap`] below a member's store.
pub trait InFiles {
    fn files(&self) -> &FileMap;
    fn files_mut(&mut self) -> &mut FileMap;
}

impl InFiles for Store<AnyMap> {
    fn files(&self) -> &FileMap {
        self.map().downcast_ref().expect("a member's state is in files")
    }

    fn files_mut(&mut self) -> &mut FileMap {
        self.map_mut().downcast_mut().expect("a member's state is in files")
    }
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
    /// Opens the map in `path`, creating it if it does not exist. `config` has the limits of its
    /// memory. `persisted` is called on another thread when a requested `StateMap::persist` is complete.
    /// If it fails, the next commit or [`FileMap::check`] returns the error.
    pub fn open(
        path: &Path,
        config: &Config,
        persisted: impl Fn(Ticket) + Send + 'static,
    ) -> Result<FileMap, StateError> {
        // Treat an empty directory like a missing one.
        if fs::remove_dir(path).is_ok() || !path.exists() {
            create(path)?;
        }
        let inventory = Inventory::take(path)?;
        let recent_bytes = RECENT_BYTES_MAX.min(config.state_cache / RECENT_DIVISOR);
        // All threads keep the member's priority. With a lower one they fall behind on a busy machine, and
        // the member has to wait for them.
        let database = Database::builder(path)
            .cache_size(config.state_cache - recent_bytes)
            .worker_threads(WORKERS)
            .manual_journal_persist(true)
            .open()?;
        let tree = snapshot::open_tree(&database, path, inventory)?;
        let tables = Published::new(&tree);
        let progress = Arc::new(Progress::new());
        let pieces = Pieces::start(path, Arc::clone(&progress))?;
        let (work, incoming) = mpsc::channel();
        let (tell, stored) = mpsc::channel();
        let (failed, failure) = mpsc::channel();
        let hurry = Arc::new(AtomicBool::new(false));
        let has_removals = Arc::new(AtomicBool::new(false));
        let merges = Arc::new(Merges::default());
        let storer = Storer {
            database: database.clone(),
            pieces,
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
        let run = move || storer.run(incoming);
        let storer = thread::Builder::new().name(STATE_THREAD.to_owned()).spawn(run)?;
        Ok(FileMap {
            path: path.to_owned(),
            layer: Layer::default(),
            recent: RefCell::new(Recent::new(recent_bytes as usize)),
            buffer_bytes: usize::try_from(config.state_buffer).unwrap_or(usize::MAX),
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
            storer: Some(storer),
            database,
            persisting: None,
            staging: None,
            turn: Cell::new(None),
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
        self.layer.bytes() as u64
    }

    /// Returns the size of the layers in memory, including the one that is being stored, and its limit, in
    /// bytes.
    pub fn memory_bytes(&self) -> (usize, usize) {
        let sealed: usize = self.sealed.iter().map(|sealed| sealed.bytes()).sum();
        (self.layer.bytes() + sealed, self.buffer_bytes)
    }

    /// Approximate size of all pairs, in memory and on disk, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.tables.list().bytes + self.unstored_bytes()
    }

    /// Estimated memory of the indexes outside the cache, in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.tables.list().index_bytes
    }

    /// Removes the pairs that were deleted before the last [`FileMap::flush`] from all tables. No layer is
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

    /// Returns the first error of the storing thread, in every call from then on. The member must stop then.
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
    /// commit then does not wait for this member's turn.
    pub fn store_soon(&self) {
        self.must_store.set(true);
        self.hurry.store(true, Ordering::Relaxed);
    }

    /// Begins to store the newest layer. Returns false if that must wait, because another one is being
    /// stored.
    pub fn flush(&mut self) -> Result<bool, StateError> {
        self.settle(false)?;
        let is_ready = self.sealed.is_empty();
        if is_ready && !self.layer.is_empty() {
            self.seal(None);
        }
        Ok(is_ready)
    }

    /// True if optional writes should wait. If a full layer waits for an earlier one, they would soon block
    /// the member. If a received state is complete, each new layer would postpone its installation.
    pub fn is_behind(&mut self) -> Result<bool, StateError> {
        self.settle(false)?;
        Ok(self.is_layer_waiting() || self.staging.as_ref().is_some_and(|staging| staging.is_complete))
    }

    fn is_layer_waiting(&self) -> bool {
        !self.sealed.is_empty() && self.is_layer_full()
    }

    /// Sets this member's turn for storing layers.
    pub fn set_turn(&self, turn: Option<Turn>) {
        self.turn.set(turn);
    }

    /// True if the newest layer should be stored. With the default settings, one log segment does not fill
    /// it. So layers are usually stored when the log removes a segment, and not a second time in between.
    fn is_layer_full(&self) -> bool {
        self.layer.bytes() >= self.buffer_bytes / 4
    }

    /// Maximum size of the newest layer, in bytes. At this size a commit waits until the previous one is
    /// stored.
    fn layer_bytes_max(&self) -> usize {
        self.buffer_bytes / 2
    }

    /// Releases the sealed layers that have been stored. If `wait` is true, blocks until all of them are.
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
            // The thread reports the cause before it closes the channel of stored layers.
            result.map_err(|error| self.check().err().unwrap_or(error))?;
            if let Some(layer) = self.sealed.pop_front() {
                self.free(layer);
            }
        }
        // A received state is stored by the same thread, and the member waits for each of its parts.
        self.hurry.store(self.staging.is_some(), Ordering::Relaxed);
        self.go_on_persisting();
        Ok(())
    }

    /// Asks the storing thread to report when everything committed so far is durable. Does nothing while a
    /// layer is being stored.
    fn go_on_persisting(&mut self) {
        if !self.sealed.is_empty() {
            return;
        }
        let Some(ticket) = self.persisting.take() else { return };
        if self.layer.is_empty() {
            self.give(Work::Nothing(ticket));
        } else {
            self.seal(Some(ticket));
        }
    }

    /// Drops something large on the storing thread.
    fn free(&self, garbage: impl Any + Send) {
        self.give(Work::Free(Box::new(garbage)));
    }

    fn give(&self, work: Work) {
        // If the thread has ended, the next `settle` returns the error.
        let _ = self.work.send(work);
    }

    /// Seals the layer and sends it to the storing thread, which reports its completion under `ticket`.
    fn seal(&mut self, ticket: Option<Ticket>) {
        let layer = Arc::new(std::mem::take(&mut self.layer));
        let (tree, turn) = (self.tree.clone(), self.turn.get());
        self.give(Work::Store { tree, layer: Arc::clone(&layer), ticket, turn });
        self.sealed.push_back(layer);
    }

    /// Returns the layers in memory, newest first.
    fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&self.layer).chain(self.sealed.iter().rev().map(|sealed| &**sealed))
    }

    fn get_uncached(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        match self.layers().find_map(|layer| layer.get(key)) {
            Some(record) => Ok(record.shared_value()),
            None => self.noted(self.tables.get(key)),
        }
    }

    fn store_all(&mut self) -> Result<(), StateError> {
        self.settle(true)?;
        if !self.layer.is_empty() {
            self.seal(None);
            self.settle(true)?;
        }
        Ok(())
    }
}

impl Drop for FileMap {
    /// Stores all layers, which saves work at the next start. If that fails, the log restores them.
    fn drop(&mut self) {
        let _ = self.store_all();
        self.give(Work::End);
        let Some(storer) = self.storer.take() else { return };
        // The thread may still wait for a merge.
        while !storer.is_finished() && !self.progress.is_stuck() {
            thread::sleep(END_POLL);
        }
        if storer.is_finished() {
            let _ = storer.join();
        }
    }
}

/// Returns the disk space allocated to the files below `path`, in bytes. Ignores files that disappear
/// meanwhile.
pub(super) fn allocated(path: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => allocated(&entry.path()),
            Ok(metadata) => metadata.blocks() * BLOCK_BYTES,
            Err(_) => 0,
        })
        .sum()
}

/// Visits the pairs and removed keys of a range in order. If several layers have a key, the first one wins.
/// The tables come last.
fn merged(
    layers: &mut dyn Iterator<Item = &Layer>,
    tables: &TableList,
    (from, to): (&[u8], Option<&[u8]>),
    visit: VisitWrite<'_>,
) -> Result<(), StateError> {
    let mut layers: Vec<_> = layers.map(|layer| layer.range(from, to).peekable()).collect();
    let mut pairs = tables.range(from, to);
    let mut stored = pairs.next().transpose()?;
    loop {
        // Returns the first of equal keys.
        let newest =
            layers.iter_mut().filter_map(|layer| layer.peek().copied()).min_by_key(|record| record.key);
        let newest = newest.filter(|record| stored.as_ref().is_none_or(|(key, _)| *record.key <= **key));
        let shared = newest.map(|record| record.shared());
        let Some((key, value)) = shared.as_ref().or(stored.as_ref()) else { return Ok(()) };
        if visit(key, value.as_ref()).is_break() {
            return Ok(());
        }
        if let Some(newest) = newest {
            layers.iter_mut().for_each(|layer| _ = layer.next_if(|next| next.key == newest.key));
        }
        if newest.is_none() || stored.as_ref().is_some_and(|(next, _)| next == key) {
            stored = pairs.next().transpose()?;
        }
    }
}

/// True if a key is in the table of current values, which every command reads.
fn is_current(key: &[u8]) -> bool {
    key.first() == Some(&CURRENT)
}

fn borrowed(writes: &WriteBatch) -> impl Iterator<Item = layer::Write<'_>> {
    writes.iter().map(|(key, value)| (&key[..], value.map(|value| &value[..])))
}

impl OrderedMap for FileMap {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if !is_current(key) {
            return self.get_uncached(key);
        }
        let mut recent = self.recent.borrow_mut();
        if let Some(value) = recent.get(key) {
            return Ok(Some(Bytes::copy_from_slice(value)));
        }
        let value = self.get_uncached(key)?;
        recent.set(key, value.as_deref());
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
        self.noted(merged(&mut self.layers(), &self.tables.list(), (from, to), visit))
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        self.settle(false)?;
        self.layer.write(&mut borrowed(&writes));
        for (key, value) in writes.range(&[CURRENT], Some(&[CURRENT + 1])) {
            self.recent.get_mut().set(key, value.map(|value| &value[..]));
        }
        if writes.range(LARGE_KEYS.0, Some(LARGE_KEYS.1)).any(|(_, value)| value.is_none()) {
            self.has_removals.store(true, Ordering::Relaxed);
        }
        if self.is_layer_waiting() {
            self.hurry.store(true, Ordering::Relaxed);
        }
        let (bytes, bytes_max) = self.memory_bytes();
        if self.layer.bytes() >= self.layer_bytes_max() || bytes >= bytes_max {
            self.settle(true)?;
        }
        if self.sealed.is_empty() && (self.is_layer_full() || self.must_store.get()) {
            if self.must_store.take() {
                self.hurry.store(true, Ordering::Relaxed);
            }
            self.seal(None);
        }
        Ok(())
    }
}

#[cfg(test)]
fn open_for_test(path: &Path) -> Result<FileMap, StateError> {
    FileMap::open(path, &Config::default(), |_| {})
}

// The tests are a third of this file. They stay here, beside the one type that they cover.
#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn map(directory: &tempfile::TempDir) -> FileMap {
        open_for_test(directory.path()).expect("opens")
    }

    fn batch(pairs: &[(&'static str, Option<&'static str>)]) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for (key, value) in pairs {
            match value {
                Some(value) => batch.put((*key).into(), (*value).into()),
                None => batch.remove((*key).into()),
            }
        }
        batch
    }

    fn keys(map: &FileMap, from: &str, to: Option<&str>, max: usize) -> Vec<Bytes> {
        let mut keys = Vec::new();
        map.scan(from.as_bytes(), to.map(str::as_bytes), &mut |key, _| {
            keys.push(key.clone());
            if keys.len() == max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
        .expect("scans");
        keys
    }

    #[test]
    fn an_interrupted_creation_is_repeated() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("state");
        // State of an interrupted creation.
        let unfinished = directory.path().join("state.unfinished");
        fs::create_dir_all(unfinished.join("keyspaces")).expect("made");
        fs::write(unfinished.join("0.jnl"), "").expect("written");
        for _ in 0..2 {
            open_for_test(&path).expect("opens");
            assert!(path.exists() && !unfinished.exists());
        }
    }

    #[test]
    fn scans_are_ordered_and_keep_their_bounds() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = map(&directory);
        map.commit(batch(&[("b", Some("2")), ("a", Some("1")), ("c", Some("3"))])).expect("commits");
        assert_eq!(keys(&map, "a", Some("c"), 9), ["a", "b"]);
        assert_eq!(keys(&map, "b", None, 9), ["b", "c"]);
        assert_eq!(keys(&map, "a", None, 2), ["a", "b"]);
        assert!(keys(&map, "c", Some("a"), 9).is_empty());
        assert!(keys(&map, "b", Some("b"), 9).is_empty());
    }

    #[test]
    fn layers_and_tree_behave_as_one_map() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = map(&directory);
        let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        let mut rng = synod_protocols::Rng::new(3);
        for round in 0..400 {
            let mut batch = WriteBatch::default();
            for _ in 0..rng.below(6) {
                let key = format!("c{:02}", rng.below(40)).into_bytes();
                if rng.chance(1, 3) {
                    model.remove(&key);
                    batch.remove(key.into());
                } else {
                    let value = round.to_string().into_bytes();
                    model.insert(key.clone(), value.clone());
                    batch.put(key.into(), value.into());
                }
            }
            map.commit(batch).expect("commits");
            match rng.below(20) {
                0 if map.sealed.is_empty() && !map.layer.is_empty() => map.seal(None),
                1 => map.store_all().expect("stores"),
                _ => {}
            }
            let (from, to) = (format!("c{:02}", rng.below(40)), format!("c{:02}", rng.below(45)));
            let mut seen = Vec::new();
            map.scan(from.as_bytes(), Some(to.as_bytes()), &mut |key, value| {
                seen.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            })
            .expect("scans");
            let expected: Vec<_> = model
                .iter()
                .filter(|(key, _)| **key >= from.as_bytes().to_vec() && **key < to.as_bytes().to_vec())
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            assert_eq!(seen, expected, "round {round}");
            assert_eq!(
                map.get(from.as_bytes()).expect("reads").map(|v| v.to_vec()),
                model.get(from.as_bytes()).cloned()
            );
        }
    }

    #[test]
    fn a_tree_with_many_deleted_pairs_is_merged_as_a_whole_while_layers_are_stored() {
        const KEYS: u32 = 3000;
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = map(&directory);
        let key = |layer: u32, number: u32| Bytes::from(format!("k{number:04}-{layer:02}"));
        let store = |map: &mut FileMap, layer: u32| {
            let mut batch = WriteBatch::default();
            for number in 0..KEYS {
                batch.remove(key(layer - 1, number));
                batch.put(key(layer, number), "value".into());
            }
            map.commit(batch).expect("commits");
            map.store_all().expect("stores");
            assert_eq!(keys(map, "k", None, usize::MAX).len(), KEYS as usize);
        };
        // One of the last two layers starts the merge.
        (1..=u32::from(RUNS_MERGED)).for_each(|layer| store(&mut map, layer));
        drop(map);
        let mut map = self::map(&directory);
        assert!(map.tree.keyspace.approximate_len() <= 4 * KEYS as usize, "the deleted pairs are gone");
        (1..=20).for_each(|later| store(&mut map, u32::from(RUNS_MERGED) + later));
    }

    #[test]
    fn a_layer_is_stored_when_it_is_full_and_memory_stays_bounded() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = map(&directory);
        let value = Bytes::from(vec![7; 1 << 20]);
        for i in 0..200 {
            let mut batch = WriteBatch::default();
            batch.put(format!("k{i:03}").into(), value.clone());
            map.commit(batch).expect("commits");
            assert!(map.layer.bytes() < map.layer_bytes_max() + (2 << 20));
        }
        assert!(map.layer.range(&[], None).count() < 200, "a part is elsewhere");
        assert_eq!(keys(&map, "k", None, 999).len(), 200);
    }

    #[test]
    fn a_layer_is_stored_on_request() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = map(&directory);
        map.commit(batch(&[("a", Some("1"))])).expect("commits");
        assert!(map.sealed.is_empty() && map.unstored_bytes() > 0);
        map.store_soon();
        map.commit(batch(&[("b", Some("2"))])).expect("commits");
        assert!(!map.sealed.is_empty() && map.unstored_bytes() == 0);
        assert_eq!(keys(&map, "a", None, 9), ["a", "b"]);
    }

    #[test]
    fn a_member_that_waits_for_the_storing_thread_does_not_wait_for_its_turn() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = map(&directory);
        let begun = std::time::Instant::now();
        // At any time, one of the two turns is minutes away.
        for number in [0, 500] {
            map.set_turn(Some(Turn { number, round: 1000 }));
            map.commit(batch(&[("a", Some("1"))])).expect("commits");
            map.store_all().expect("stores");
            assert!(map.sealed.is_empty() && !map.hurry.load(Ordering::Relaxed));
        }
        assert!(begun.elapsed() < Duration::from_secs(60));
    }

    #[test]
    fn reclaiming_space_does_not_wait_for_the_turn() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = map(&directory);
        let begun = std::time::Instant::now();
        // At any time, one of the two turns is minutes away.
        for number in [0, 500] {
            map.set_turn(Some(Turn { number, round: 1000 }));
            map.store_soon();
            map.commit(batch(&[("a", Some("1"))])).expect("commits");
            while !map.sealed.is_empty() {
                assert!(begun.elapsed() < Duration::from_secs(60), "it waits for its turn");
                thread::sleep(Duration::from_millis(1));
                map.settle(false).expect("stores");
            }
        }
    }

    #[test]
    fn a_layer_that_cannot_be_stored_is_reported_with_its_cause() {
        let directory = tempfile::tempdir().expect("a directory");
        let (tell, persisted) = mpsc::channel();
        let tell = move |ticket| tell.send(ticket).expect("the test listens");
        let mut map = FileMap::open(directory.path(), &Config::default(), tell).expect("opens");
        fs::remove_dir_all(map.tree.keyspace.path().join("tables")).expect("removed");
        map.commit(batch(&[("a", Some("1"))])).expect("commits");
        synod_replica::kv::StateMap::persist(&mut map, Ticket(1)).expect("begins");
        for result in [map.store_all(), map.check(), map.commit(batch(&[("b", Some("2"))]))] {
            let error = result.expect_err("the folder is missing").to_string();
            assert!(error.contains("No such file"), "{error}");
        }
        // A closed channel would stop the member without the cause.
        assert_eq!(persisted.try_recv(), Err(mpsc::TryRecvError::Empty));
    }

    #[test]
    fn one_worker_merges_all_runs() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = map(&directory);
        // The tree has no room for so many runs.
        for i in 0..3 * RUNS_MAX {
            let mut writes = batch(&[("a", Some("1"))]);
            writes.put(format!("k{i:02}").into(), "v".into());
            map.commit(writes).expect("commits");
            map.store_all().expect("stores");
        }
        assert!(map.tree.keyspace.l0_table_count() <= RUNS_MAX);
        assert_eq!(keys(&map, "k", None, 99).len(), 3 * RUNS_MAX);
    }

    #[test]
    fn stored_values_survive_reopening() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut first = map(&directory);
        first.commit(batch(&[("a", Some("1")), ("b", Some("2"))])).expect("commits");
        first.store_all().expect("stores");
        first.commit(batch(&[("a", None), ("b", Some("3"))])).expect("commits");
        drop(first);
        let second = map(&directory);
        assert_eq!(second.get(b"a").expect("reads"), None);
        assert_eq!(second.get(b"b").expect("reads"), Some("3".into()));
    }

    #[test]
    fn the_map_is_behind_before_a_commit_would_wait() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = Config { state_buffer: 8 << 20, ..Config::default() };
        let mut map = FileMap::open(directory.path(), &config, |_| {}).expect("opens");
        let tree = map.tree.clone();
        let blocked = tree.values();
        let mut commits = 0;
        while !map.is_behind().expect("no error") {
            let mut writes = WriteBatch::default();
            writes.put(format!("{commits}").into(), vec![0; 100_000].into());
            map.commit(writes).expect("it does not wait for the blocked thread");
            commits += 1;
        }
        drop(blocked);
        assert!(commits > 20, "{commits}");
        map.settle(true).expect("stores");
        assert!(!map.is_behind().expect("no error"));
    }
}
