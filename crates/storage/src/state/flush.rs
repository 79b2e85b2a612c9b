//! The thread that flushes memtables.
//!
//! fjall merges tables on a thread of its own. That thread attempts one merge for each stored run, which may
//! be too few, and it ends after an error. A thread that only waits for it could wait forever. While the tree
//! has too many runs, the flush thread therefore merges too: it either makes progress or gets the error.
//!
//! A compaction of the history deletes pairs all over the tree. fjall would move them from level to level,
//! and rewrite each level many times before they reach the pairs that they delete. So a tree with many of
//! them is merged as a whole, by a helper thread.
//!
//! After a memtable has failed, the thread stores no later one, but stays until the map is dropped. The
//! member learns the cause from [`FileMap::check`](super::FileMap::check).

use super::flush_schedule::FlushSlot;
use super::incremental_sync::IncrementalSync;
use super::merges::Merges;
use super::progress::{Progress, Stored};
use super::tables::{Published, TableList, Tree};
use super::trash::Trash;
use super::{Memtable, RUNS_MAX, RUNS_MERGED, StateError, TABLE_BYTES};
use crate::space::free_and_total;
use fjall::{Database, Keyspace};
use lsm_tree::AbstractTree;
use std::any::Any;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use synod_protocols::log::Ticket;
use tokio::sync::oneshot;

/// Interval at which the number of unmerged runs is checked.
const RUNS_POLL: Duration = Duration::from_millis(20);
/// Number of merges that may leave as many runs as before. Then the whole tree is merged, because fjall's
/// strategy can prefer a level in which it finds nothing to merge.
const ATTEMPTS_MAX: u32 = 500;
/// Interval at which the thread searches for completed merges, to publish their tables.
const MERGES_POLL: Duration = Duration::from_millis(100);
/// Number of searches without a merge after which the thread waits for work.
const MERGES_POLLS_QUIET: u32 = 20;
/// Time without work after which the member counts as idle.
const IDLE: Duration = Duration::from_secs(10);
/// Pause between two removals of deleted pairs, as a multiple of the time that the first one took.
const CLEANING_PAUSE_FACTOR: u32 = 50;
/// Size of a tree, in bytes, up to which all tables are merged to remove deleted pairs. This takes a few
/// seconds.
const CLEANED_BYTES_MAX: u64 = 256 << 20;
/// Number of deleted pairs that are worth it, if they are also a large enough part of all pairs.
const DELETED_PAIRS_MIN: u64 = 10_000;
/// Divisor of that part: for an idle member, and for one that stores memtables.
const DELETED_DIVISOR_IDLE: u64 = 16;
const DELETED_DIVISOR_BUSY: u64 = 8;

/// A command for the flush thread.
pub(super) enum Work {
    /// Stores a memtable in this member's slot. If there is a ticket, reports that the state is durable up to
    /// this memtable.
    Flush { tree: Tree, memtable: Arc<Memtable>, ticket: Option<Ticket>, slot: Option<FlushSlot> },
    /// Reports that everything is already stored.
    Nothing(Ticket),
    /// Stores a part of a state received from another member.
    Stage(Tree, Memtable, mpsc::Sender<Stored>),
    /// Drops something. A memtable consists of thousands of allocations, and a list of tables may be the last
    /// user of many files. Both would delay the member.
    Free(Box<dyn Any + Send>),
    /// Frees the space of deleted pairs, in a tree of any size.
    Defragment(oneshot::Sender<Stored>),
    /// Ends the thread.
    End,
}

/// State of the thread.
pub(super) struct Flusher {
    pub(super) database: Database,
    pub(super) incremental_sync: IncrementalSync,
    pub(super) trash: Trash,
    pub(super) published: Published,
    pub(super) progress: Arc<Progress>,
    pub(super) merges: Arc<Merges>,
    /// True if the thread must not wait for its slot.
    pub(super) hurry: Arc<AtomicBool>,
    /// True if the member has removed large values since the thread last looked. With few writes, a sweep of
    /// the history takes longer than [`IDLE`] to fill a memtable.
    pub(super) has_removals: Arc<AtomicBool>,
    pub(super) persisted: Box<dyn Fn(Ticket) + Send>,
    /// Reports each stored memtable. `None` after one has failed.
    pub(super) stored: Option<mpsc::Sender<Stored>>,
    /// Takes the first error of a memtable or a garbage collection. `None` after one.
    pub(super) failed: Option<mpsc::Sender<StateError>>,
    /// Old lists that the member may still read. This thread drops them, because that may remove files.
    pub(super) retired: Vec<Arc<TableList>>,
    /// The helper thread that merges all tables.
    pub(super) cleaning: Option<JoinHandle<Stored>>,
}

impl Flusher {
    /// Does the incoming work until it ends.
    pub(super) fn run(mut self, incoming: mpsc::Receiver<Work>) {
        self.serve(&incoming);
        // Nothing may write to the directory after its lock is released.
        self.progress.begin();
        self.incremental_sync.wake();
        self.end_cleaning();
    }

    fn serve(&mut self, incoming: &mpsc::Receiver<Work>) {
        let mut merges = 0;
        let mut quiet = 0;
        let mut clean_from = Instant::now();
        loop {
            self.retired.retain(|list| Arc::strong_count(list) > 1);
            if self.cleaning.as_ref().is_some_and(JoinHandle::is_finished) {
                self.end_cleaning();
            }
            let is_quiet = quiet >= MERGES_POLLS_QUIET;
            match incoming.recv_timeout(if is_quiet { IDLE } else { MERGES_POLL }) {
                Ok(work) => {
                    quiet = 0;
                    self.progress.begin();
                    let next = self.perform(work);
                    self.progress.end();
                    if next.is_break() {
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    // Otherwise this thread would copy values and pairs that the next memtable removes.
                    let is_idle = is_quiet && !self.has_removals.swap(false, Ordering::Relaxed);
                    if is_idle {
                        self.published.list().tree.values().begin_memtable();
                    }
                    self.progress.begin();
                    let has_collected = self.collect_garbage().is_some();
                    self.progress.end();
                    // Read first, so that the next search finds a merge that ends meanwhile.
                    let is_merging = self.database.active_compactions() > 0 || self.cleaning.is_some();
                    let completed = self.database.compactions_completed();
                    quiet = if has_collected || is_merging || completed != merges { 0 } else { quiet + 1 };
                    if completed != merges {
                        merges = completed;
                        self.publish();
                    }
                    let begun = Instant::now();
                    if is_idle && quiet > 0 && begun >= clean_from {
                        let tree = self.published.list().tree.keyspace.clone();
                        if self.failed.is_some() && is_worth_cleaning(&tree, DELETED_DIVISOR_IDLE) {
                            match clean(&self.database, &tree, &self.merges) {
                                Ok(()) => self.publish(),
                                // It needed more space than there is. The member can do without it.
                                Err(error) if error.is_denial() => {}
                                Err(error) => self.fail(error),
                            }
                        }
                        clean_from = begun + begun.elapsed() * CLEANING_PAUSE_FACTOR;
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn perform(&mut self, work: Work) -> ControlFlow<()> {
        match work {
            // Without the failed memtable, no later one may be stored.
            Work::Flush { .. } | Work::Nothing(_) if self.stored.is_none() => {}
            Work::Flush { tree, memtable, ticket, slot } => {
                if let Some(slot) = slot {
                    slot.wait(&self.hurry);
                }
                self.has_removals.store(false, Ordering::Relaxed);
                tree.values().begin_memtable();
                let result = self.store(&tree, &memtable);
                // Drop this reference first, so that the map holds the last one.
                drop(memtable);
                let mut bytes = match result {
                    Ok(bytes) => bytes,
                    Err(error) => {
                        self.fail(error);
                        self.stored = None;
                        return ControlFlow::Continue(());
                    }
                };
                self.publish();
                if let Some(ticket) = ticket {
                    (self.persisted)(ticket);
                }
                if self.stored.as_ref().is_some_and(|stored| stored.send(Ok(())).is_err()) {
                    return ControlFlow::Break(());
                }
                self.maybe_begin_cleaning(&tree.keyspace);
                // Frees at least as much as the memtable added, so that garbage cannot pile up under load.
                while let Some(freed) = self.collect_garbage()
                    && freed < bytes
                {
                    bytes -= freed;
                }
            }
            Work::Nothing(ticket) => (self.persisted)(ticket),
            Work::Stage(tree, memtable, stored) => {
                // Ignore send errors: the staging may have been cancelled.
                let _ = stored.send(self.store(&tree, &memtable).map(drop));
            }
            Work::Free(garbage) => drop(garbage),
            Work::Defragment(done) if done.is_closed() => {}
            Work::Defragment(done) => match self.defragment() {
                Err(error) if !error.is_denial() => self.fail(error),
                // Ignore send errors: the client has left.
                result if self.failed.is_some() => drop(done.send(result)),
                _ => {}
            },
            Work::End => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    /// Collects the garbage of the value files, and merges all tables if they have deleted pairs.
    fn defragment(&mut self) -> Stored {
        self.end_cleaning();
        let tree = self.published.list().tree.clone();
        tree.values().begin_memtable();
        while self.collect_garbage().is_some() {}
        if self.failed.is_some() && tree.keyspace.tree.tombstone_count() > 0 {
            if !has_room_for_copy(&tree.keyspace) {
                let needed = (2 * tree.keyspace.disk_space()).div_ceil(1 << 20);
                let why = format!("it needs {needed} MiB of free disk space. Free some, or raise the quota");
                return Err(io::Error::new(io::ErrorKind::StorageFull, why).into());
            }
            self.incremental_sync.wake();
            // A merge writes nothing while it reads deleted pairs, which would look like a stall.
            self.progress.end();
            clean(&self.database, &tree.keyspace, &self.merges)?;
        }
        self.publish();
        Ok(())
    }

    /// Begins to merge all tables if that is worth it, just before fjall would merge the newest runs.
    fn maybe_begin_cleaning(&mut self, tree: &Keyspace) {
        let is_due = tree.l0_table_count() + 1 == usize::from(RUNS_MERGED);
        if is_due && self.cleaning.is_none() && is_worth_cleaning(tree, DELETED_DIVISOR_BUSY) {
            let (database, tree, merges) = (self.database.clone(), tree.clone(), Arc::clone(&self.merges));
            let helper = thread::Builder::new().name("synod-cleaning".to_owned());
            // Without a thread, fjall merges the runs.
            self.cleaning = helper.spawn(move || clean(&database, &tree, &merges)).ok();
        }
    }

    /// Waits for the helper thread, if there is one, and publishes its tables.
    fn end_cleaning(&mut self) {
        match self.cleaning.take().map(JoinHandle::join) {
            None => {}
            Some(Ok(Ok(()))) => self.publish(),
            Some(Ok(Err(error))) => self.fail(error),
            Some(Err(_)) => {
                self.fail(io::Error::other("the thread that merges all tables has panicked").into())
            }
        }
    }

    /// Reports an error that must stop the member, unless there was an earlier one.
    fn fail(&mut self, error: StateError) {
        let is_damage = error.is_damage();
        if let Some(failed) = self.failed.take() {
            // Ignore send errors: the member has stopped.
            let _ = failed.send(error);
        }
        if !is_damage {
            // After a failed sync, the next memtable could overwrite the list of tables that the disk names.
            self.stored = None;
        }
    }

    /// Publishes the tree's current tables, and retires the old list.
    fn publish(&mut self) {
        let (old, new) = (self.published.renew(), self.published.list());
        old.files().difference(&new.files()).for_each(|file| self.trash.add(file));
        self.retired.push(old);
    }

    /// Adds a memtable to the tree as its newest run, atomically. Returns the size of its values, in bytes.
    fn store(&self, tree: &Tree, memtable: &Memtable) -> Result<u64, StateError> {
        if memtable.is_empty() {
            return Ok(0);
        }
        make_room(&self.database, &tree.keyspace, &self.merges, || self.incremental_sync.wake())?;
        tree.values().store(&tree.keyspace, memtable, &|| self.progress.advance())
    }

    /// Collects the garbage of some value files. Returns the number of freed bytes, or `None` if it did
    /// nothing.
    ///
    /// The values are the newest ones in the tree, because only this thread adds runs. Memtables in memory
    /// are stored later, so their changes still take precedence.
    fn collect_garbage(&mut self) -> Option<u64> {
        self.failed.as_ref()?;
        let tree = self.published.list().tree.clone();
        // A collection must not fill the disk: the log and merges need space too.
        let room = free_and_total(tree.keyspace.path()).map_or(u64::MAX, |(free, _)| free / 4);
        let survivors = tree.values().survivors(&tree.keyspace, room).transpose()?;
        match survivors.and_then(|(memtable, freed)| self.store(&tree, &memtable).map(|_| freed)) {
            Ok(freed) => {
                self.publish();
                Some(freed)
            }
            Err(error) => {
                self.fail(error);
                None
            }
        }
    }
}

/// Waits until the tree has room for another run, and merges its tables if nobody else does. Calls `wake` at
/// every check.
pub(super) fn make_room(database: &Database, tree: &Keyspace, merges: &Merges, wake: impl Fn()) -> Stored {
    let mut runs_min = usize::MAX;
    let mut attempts = 0;
    loop {
        wake();
        let runs = tree.l0_table_count();
        if runs < RUNS_MAX {
            return Ok(());
        }
        if runs < runs_min {
            (runs_min, attempts) = (runs, 0);
        }
        if attempts == ATTEMPTS_MAX {
            attempts = 0;
            merges.count(|| tree.major_compact())?;
        } else if database.active_compactions() == 0 {
            attempts += 1;
            let strategy = tree.config.compaction_strategy.clone();
            // Nobody reads old versions of a pair: lists of tables keep the files that they need.
            merges.count(|| tree.tree.compact(strategy, database.visible_seqno().saturating_sub(1)))?;
        }
        thread::sleep(RUNS_POLL);
    }
}

/// True if a tree is small, the disk has room for a copy, and one of `divisor` pairs is deleted.
fn is_worth_cleaning(tree: &Keyspace, divisor: u64) -> bool {
    tree.disk_space() <= CLEANED_BYTES_MAX
        && tree.tree.tombstone_count() >= DELETED_PAIRS_MIN.max(tree.approximate_len() as u64 / divisor)
        && has_room_for_copy(tree)
}

fn has_room_for_copy(tree: &Keyspace) -> bool {
    free_and_total(tree.path()).is_ok_and(|(free, _)| free / 2 >= tree.disk_space())
}

/// Merges all tables of a tree, which removes its deleted pairs. Scans visit these pairs until then.
fn clean(database: &Database, tree: &Keyspace, merges: &Merges) -> Stored {
    // Nobody reads old versions of a pair: lists of tables keep the files that they need.
    merges.count(|| tree.tree.major_compact(TABLE_BYTES, database.visible_seqno()))?;
    // Otherwise the tree would keep the replaced tables until its next merge.
    Ok(tree.tree.get_version_history_lock().maintenance(tree.path(), database.visible_seqno())?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fjall::KeyspaceCreateOptions;

    #[test]
    fn a_full_tree_is_merged_without_fjalls_thread() {
        let directory = tempfile::tempdir().expect("a directory");
        let database = Database::builder(directory.path()).worker_threads_unchecked(0).open().expect("opens");
        let tree = database.keyspace("pairs", KeyspaceCreateOptions::default).expect("created");
        for i in 0..RUNS_MAX {
            let mut run = tree.start_ingestion().expect("begins");
            run.write("a", i.to_string().as_bytes()).expect("written");
            run.write(format!("k{i:02}").as_bytes(), "v").expect("written");
            run.finish().expect("stored");
        }
        assert_eq!(tree.l0_table_count(), RUNS_MAX, "nobody merges");
        let merges = Merges::default();
        make_room(&database, &tree, &merges, || {}).expect("merges");
        assert!(matches!(merges.figures(), (0, 1.., _)), "the metrics include it");
        assert!(tree.l0_table_count() < RUNS_MAX);
        let newest = tree.get("a").expect("reads").expect("a value");
        assert_eq!(*newest, *(RUNS_MAX - 1).to_string().as_bytes());
        assert_eq!(tree.len().expect("counts"), RUNS_MAX + 1);
    }

    #[test]
    fn deleted_pairs_are_removed_from_a_small_tree() {
        let directory = tempfile::tempdir().expect("a directory");
        let database = Database::builder(directory.path()).worker_threads_unchecked(0).open().expect("opens");
        let tree = database.keyspace("pairs", KeyspaceCreateOptions::default).expect("created");
        let published = Published::new(&Tree::open(&database, tree.clone(), b'w').expect("opens"));
        let key = |i| format!("k{i:06}").into_bytes();
        let mut run = tree.start_ingestion().expect("begins");
        (0..=DELETED_PAIRS_MIN).for_each(|i| run.write(key(i), "v").expect("written"));
        run.finish().expect("stored");
        let mut run = tree.start_ingestion().expect("begins");
        (1..DELETED_PAIRS_MIN).for_each(|i| run.write_tombstone(key(i)).expect("written"));
        run.finish().expect("stored");
        assert!(!is_worth_cleaning(&tree, DELETED_DIVISOR_IDLE), "too few for a merge");

        let mut run = tree.start_ingestion().expect("begins");
        run.write_tombstone(key(DELETED_PAIRS_MIN)).expect("written");
        run.finish().expect("stored");
        assert!(is_worth_cleaning(&tree, DELETED_DIVISOR_IDLE));
        let merges = Merges::default();
        clean(&database, &tree, &merges).expect("merges");
        assert!(matches!(merges.figures(), (0, 1, _)), "the metrics include it");
        published.renew();
        assert_eq!(tree.tree.tombstone_count(), 0);
        assert_eq!(tree.len().expect("counts"), 1);
        assert_eq!(std::fs::read_dir(tree.path().join("tables")).expect("a list").count(), 1);
        assert_eq!(published.get(&key(0)).expect("reads").as_deref(), Some(&b"v"[..]));
        assert_eq!(published.get(&key(1)).expect("reads"), None);
    }
}
