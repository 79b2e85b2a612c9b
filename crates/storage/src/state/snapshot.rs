//! Snapshots for other members: views for sending the state, and staging for receiving it.
//!
//! A received state is staged in a second tree. Installing it makes that tree the current one. A pointer
//! file, replaced by a rename, names the current tree. Opening the map removes all others.

use super::flush::Work;
use super::inventory::{Inventory, point_at};
use super::progress::{Progress, Stored, ended};
use super::read_ahead::ReadAhead;
use super::tables::{TableList, Tree};
use super::{FileMap, Memtable, RUNS_MERGED, StateError, TABLE_BYTES, borrowed, merged};
use crate::sync_directory;
use bytes::Bytes;
use fjall::compaction::Leveled;
use fjall::config::{BloomConstructionPolicy, FilterPolicy, FilterPolicyEntry, PartitioningPolicy};
use fjall::{KeyspaceCreateOptions, PersistMode};
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use synod_protocols::log::Ticket;
use synod_replica::StagingStep;
use synod_replica::map::{StateMap, VisitWrite, WriteBatch};

/// Name of the initial tree.
const FIRST_TREE: &str = "pairs";
/// Size of the runs in which staged pairs are stored, in bytes. Each run becomes a table that is not merged
/// later, and a start reads the end of every table.
const STAGE_BYTES: usize = 16 << 20;
/// Size of the newest memtable up to which a view copies it, in bytes. A larger one is sealed, because
/// copying it would delay the member.
const VIEW_COPY_BYTES_MAX: usize = 1 << 20;

/// An immutable view of the pairs after a commit.
pub struct FileView {
    /// `None` only while the view is being dropped.
    pairs: Option<(ReadAhead, Arc<Frozen>)>,
    work: mpsc::Sender<Work>,
}

/// The pairs of a view.
struct Frozen {
    /// Changes that are not in `tables` yet, newest first.
    memtables: Vec<Arc<Memtable>>,
    tables: Arc<TableList>,
}

impl Frozen {
    fn scan(&self, from: &[u8], visit: VisitWrite<'_>) -> Result<(), StateError> {
        let memtables = &mut self.memtables.iter().map(|memtable| &**memtable);
        merged(memtables, &self.tables, (from, None), visit)
    }
}

impl Drop for FileView {
    /// Drops the pairs on the flush thread. If that has ended, drops them here.
    fn drop(&mut self) {
        if let Some(pairs) = self.pairs.take() {
            let _ = self.work.send(Work::Free(Box::new(pairs)));
        }
    }
}

/// A received state that is not installed yet.
pub(super) struct Staging {
    name: String,
    tree: Tree,
    memtable: Memtable,
    /// The run that is being stored.
    storing: Option<mpsc::Receiver<Stored>>,
    /// True if all parts have arrived. The state is then installed or discarded as soon as the disk allows.
    pub(super) is_complete: bool,
}

impl Staging {
    /// Waits until the current run is stored.
    fn settle(&mut self, progress: &Progress) -> Stored {
        self.storing.take().map_or(Ok(()), |stored| progress.wait_for(&stored))
    }

    /// True while a run is being stored. Returns the error of a run that has failed, or is stuck.
    fn is_storing(&mut self, progress: &Progress) -> Result<bool, StateError> {
        match self.storing.as_ref().map(mpsc::Receiver::try_recv) {
            Some(Err(mpsc::TryRecvError::Empty)) if !progress.is_stuck() => return Ok(true),
            Some(Ok(result)) => {
                self.storing = None;
                result?;
            }
            _ => self.settle(progress)?,
        }
        Ok(false)
    }

    /// Starts to store `memtable` as the next run, after the current one.
    fn store(&mut self, memtable: Memtable, progress: &Progress, work: &mpsc::Sender<Work>) -> Stored {
        self.settle(progress)?;
        let (tell, stored) = mpsc::channel();
        self.storing = Some(stored);
        work.send(Work::Stage(self.tree.clone(), memtable, tell)).map_err(|_| ended())
    }
}

/// Options of new trees. fjall stores them with the tree.
fn options() -> KeyspaceCreateOptions {
    let strategy = Leveled::default().with_l0_threshold(RUNS_MERGED).with_table_target_size(TABLE_BYTES);
    // fjall's filters for new runs test twice as many bits. Each is a cache miss, for every put.
    let filters = FilterPolicy::all(FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0)));
    KeyspaceCreateOptions::default()
        .compaction_strategy(Arc::new(strategy))
        .filter_policy(filters)
        // The cache has four shards for each core, and keeps no block that is larger than a shard. Every read
        // would load such an index or filter again.
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
}

/// Creates the first tree of a new database.
pub(super) fn create_tree(database: &fjall::Database, path: &Path) -> Result<(), StateError> {
    database.keyspace(FIRST_TREE, options)?;
    Ok(point_at(path, FIRST_TREE)?)
}

/// Opens the current tree. If that succeeds, removes all others.
pub(super) fn open_tree(
    database: &fjall::Database,
    path: &Path,
    Inventory { current, list_sequence }: Inventory,
    large: u8,
) -> Result<Tree, StateError> {
    // After a restart, fjall continues from the numbers in the trees themselves, and uses the ids of removed
    // trees again. The old removal could then hide a new tree in the list, and the next start would delete
    // it.
    database.supervisor.seqno.fetch_max(list_sequence);
    // The last process may have been killed before its change of the pointer was durable.
    sync_directory(path)?;
    let tree = Tree::open(database, database.keyspace(&current, options)?, large)?;
    for other in database.list_keyspace_names() {
        if *other != *current {
            remove_tree(database, &other)?;
        }
    }
    Ok(tree)
}

fn remove_tree(database: &fjall::Database, name: &str) -> Result<(), StateError> {
    let tree = database.keyspace(name, KeyspaceCreateOptions::default)?;
    Ok(database.delete_keyspace(tree)?)
}

impl StateMap for FileMap {
    type View = FileView;

    fn view(&mut self) -> Result<FileView, StateError> {
        self.settle(false)?;
        if self.memtable.bytes() > VIEW_COPY_BYTES_MAX {
            self.seal(None);
        }
        let sealed = self.sealed.iter().rev().cloned();
        // The tables may already contain the sealed memtables. That does no harm: memtables take precedence.
        let memtables = std::iter::once(Arc::new(self.memtable.clone())).chain(sealed).collect();
        let pairs = Arc::new(Frozen { memtables, tables: self.tables.list() });
        let same = Arc::clone(&pairs);
        // Ignore errors: the member meets them when it reads the same pairs.
        let ahead = ReadAhead::start(move |visit| drop(same.scan(b"", visit)));
        Ok(FileView { pairs: Some((ahead, pairs)), work: self.work.clone() })
    }

    fn scan_view(&self, view: &FileView, from: &[u8], visit: VisitWrite<'_>) -> Result<(), StateError> {
        let Some((ahead, pairs)) = &view.pairs else { return Ok(()) };
        let mut bytes = 0;
        let result = pairs.scan(from, &mut |key, value| {
            // Do not count the last pair of the previous part, or the first one of the next.
            visit(key, value)?;
            bytes += if key == from { 0 } else { key.len() + value.map_or(0, Bytes::len) };
            ControlFlow::Continue(())
        });
        ahead.advance(bytes);
        self.noted(result)
    }

    fn get_in_view(&self, view: &FileView, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let Some((_, pairs)) = &view.pairs else { return Ok(None) };
        match pairs.memtables.iter().find_map(|memtable| memtable.get(key)) {
            Some(record) => Ok(record.shared_value()),
            None => self.noted(pairs.tables.get(key)),
        }
    }

    fn room_bytes(&self) -> usize {
        if self.sealed.is_empty() {
            // The newest memtable can be sealed when it is full.
            return usize::MAX;
        }
        let (bytes, bytes_max) = self.memory_bytes();
        self.memtable_bytes_max().saturating_sub(self.memtable.bytes()).min(bytes_max.saturating_sub(bytes))
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), StateError> {
        self.persisting = Some(ticket);
        self.settle(false)?;
        self.go_on_persisting();
        Ok(())
    }

    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), StateError> {
        if first {
            self.unstage();
            let unused = |number: &u64| {
                let name = format!("{FIRST_TREE}-{number}");
                !self.database.keyspace_exists(&name)
            };
            let number = (1..).find(unused).unwrap_or_default();
            let name = format!("{FIRST_TREE}-{number}");
            let tree =
                Tree::open(&self.database, self.database.keyspace(&name, options)?, self.prefixes.large)?;
            self.staging = Some(Staging {
                name,
                tree,
                memtable: Memtable::default(),
                storing: None,
                is_complete: false,
            });
            self.hurry.store(true, Ordering::Relaxed);
        }
        let Some(staging) = &mut self.staging else { return Ok(()) };
        staging.memtable.write(&mut pairs.iter().map(|(key, value)| (&key[..], Some(&value[..]))));
        Ok(())
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, StateError> {
        let Some(staging) = &mut self.staging else { return Ok(true) };
        staging.is_complete = next == StagingStep::Install;
        let has_run = match next {
            // One run is gathered while the previous one is stored.
            StagingStep::Stage if staging.memtable.bytes() < STAGE_BYTES => return Ok(true),
            StagingStep::Stage | StagingStep::Install => !staging.memtable.is_empty(),
            StagingStep::Unstage => false,
        };
        if staging.is_storing(&self.progress)? {
            return Ok(false);
        }
        if has_run {
            let memtable = std::mem::take(&mut staging.memtable);
            staging.store(memtable, &self.progress, &self.work)?;
            return Ok(next == StagingStep::Stage);
        }
        // An installation also waits for the memtables of the old state.
        self.settle(false)?;
        Ok(next != StagingStep::Install || self.sealed.is_empty())
    }

    fn unstage(&mut self) {
        if let Some(mut staging) = self.staging.take() {
            // If the removal fails, it happens when the map is opened again.
            let _ = staging.settle(&self.progress);
            let _ = self.database.delete_keyspace(staging.tree.keyspace.clone());
            // The last user of a deleted tree removes its files.
            self.free(staging.tree);
        }
    }

    fn install(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        let Some(mut staging) = self.staging.take() else {
            return Err(io::Error::other("there is no received state to install").into());
        };
        let memtable = std::mem::take(&mut staging.memtable);
        staging.store(memtable, &self.progress, &self.work)?;
        let mut memtable = Memtable::default();
        memtable.write(&mut borrowed(&writes));
        staging.store(memtable, &self.progress, &self.work)?;
        staging.settle(&self.progress)?;
        self.database.persist(PersistMode::SyncAll)?;
        // No write to the old state may still be in progress.
        self.persisting = None;
        self.settle(true)?;
        point_at(&self.path, &staging.name)?;
        self.memtable = Memtable::default();
        self.row_cache.get_mut().clear();
        let old = std::mem::replace(&mut self.tree, staging.tree);
        let old_tables = self.tables.replace(&self.tree);
        self.database.delete_keyspace(old.keyspace.clone())?;
        // The last user of a deleted tree removes its files.
        self.free((old, old_tables));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;
    use std::time::{Duration, Instant};
    use synod_replica::map::OrderedMap;

    fn open(path: &Path) -> FileMap {
        super::super::open_for_test(path).expect("opens")
    }

    fn batch(from: u32, to: u32, value: &str) -> WriteBatch {
        let mut batch = WriteBatch::default();
        (from..to).for_each(|i| batch.put(format!("k{i:05}").into(), value.to_owned().into()));
        batch
    }

    fn pairs(map: &FileMap, view: Option<&FileView>) -> Vec<(Bytes, Bytes)> {
        let mut pairs = Vec::new();
        let mut visit = |key: &Bytes, value: &Bytes| {
            pairs.push((key.clone(), value.clone()));
            ControlFlow::Continue(())
        };
        match view {
            Some(view) => {
                map.scan_view(view, b"", &mut synod_replica::map::skip_removed(&mut visit)).expect("scans")
            }
            None => map.scan(b"a", None, &mut visit).expect("scans"),
        }
        pairs
    }

    fn wait_until_ready(map: &mut FileMap, next: StagingStep) {
        while !map.poll_staging(next).expect("stores") {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn staging_takes_two_runs_without_waiting_for_the_disk() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.stage(true, Vec::new()).expect("stages");
        let tree = map.staging.as_ref().expect("it is staged").tree.clone();
        // The flush thread waits for this lock.
        let stall = tree.values();
        let theirs = ["k1", "k2"].map(|key| (Bytes::from(key), Bytes::from(vec![b'.'; STAGE_BYTES])));
        for pair in &theirs {
            assert!(map.poll_staging(StagingStep::Stage).expect("polls"));
            map.stage(false, vec![pair.clone()]).expect("stages");
        }
        for next in [StagingStep::Stage, StagingStep::Unstage, StagingStep::Install] {
            assert!(!map.poll_staging(next).expect("polls"), "{next:?}");
        }
        drop(stall);
        wait_until_ready(&mut map, StagingStep::Install);
        assert_eq!(tree.keyspace.len().expect("counts"), 2, "both are stored before the installation");
        map.install(WriteBatch::default()).expect("installs");
        assert!(pairs(&map, None) == theirs);
    }

    #[test]
    fn an_installation_is_postponed_while_a_memtable_of_the_old_state_is_stored() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
        wait_until_ready(&mut map, StagingStep::Install);
        let old = map.tree.clone();
        // The flush thread waits for this lock.
        let stall = old.values();
        map.commit(batch(0, 10, "mine")).expect("commits");
        map.seal(None);
        assert!(!map.poll_staging(StagingStep::Install).expect("polls"));
        drop(stall);
        wait_until_ready(&mut map, StagingStep::Install);
        map.install(WriteBatch::default()).expect("installs");
        assert_eq!(pairs(&map, None), [("k".into(), "theirs".into())]);
    }

    #[test]
    fn optional_writes_wait_only_for_a_complete_snapshot() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
        for next in [StagingStep::Stage, StagingStep::Install, StagingStep::Unstage] {
            wait_until_ready(&mut map, next);
            assert_eq!(map.is_behind().expect("stores"), next == StagingStep::Install, "{next:?}");
        }
    }

    #[test]
    fn a_snapshot_passes_many_removed_keys_in_several_parts() {
        use synod_replica::map::{read_pairs, read_part};

        let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let mut map = open(directories[0].path());
        map.commit(batch(0, 25_001, "value")).expect("commits");
        let mut removal = WriteBatch::default();
        (0..25_000).for_each(|i| removal.remove(format!("k{i:05}").into()));
        map.commit(removal).expect("commits");
        let (mut source, mut target) = (map, open(directories[1].path()));
        let view = source.view().expect("a view");
        let (mut next, mut parts) = (Some(Bytes::new()), 0);
        while let Some(from) = next {
            let part = read_part(&source, &view, &from, 1 << 20, |_| false).expect("reads");
            target.stage(parts == 0, read_pairs(part.bytes, None).expect("valid")).expect("stages");
            (next, parts) = (part.next, parts + 1);
        }
        assert_eq!(parts, 3);
        target.install(Default::default()).expect("installs");
        let value = |key: &[u8]| target.get(key).expect("reads");
        assert_eq!([value(b"k24999"), value(b"k25000")], [None, Some("value".into())]);
    }

    #[test]
    fn a_view_is_unchanged_by_later_writes() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 300, "old")).expect("commits");
        map.store_all().expect("stores");
        map.commit(batch(100, 200, "sealed")).expect("commits");
        map.seal(None);
        let mut removal = batch(150, 400, "memtable");
        removal.remove("k00000".into());
        map.commit(removal).expect("commits");
        let expected = pairs(&map, None);
        let view = map.view().expect("a view");
        map.commit(batch(0, 500, "new")).expect("commits");
        map.store_all().expect("stores");
        map.tree.keyspace.major_compact().expect("compacts");
        assert_eq!(pairs(&map, Some(&view)), expected);
        assert_ne!(pairs(&map, None), expected);
    }

    #[test]
    fn room_for_changes_is_limited_only_while_a_memtable_is_being_stored() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 10, "stored")).expect("commits");
        assert_eq!(map.room_bytes(), usize::MAX);
        map.seal(None);
        assert_eq!(map.room_bytes(), map.memtable_bytes_max());
        map.memtable.write(&mut borrowed(&batch(0, 10, "new")));
        assert_eq!(map.room_bytes(), map.memtable_bytes_max() - map.memtable.bytes());
        map.settle(true).expect("stores");
        assert_eq!(map.room_bytes(), usize::MAX);
    }

    #[test]
    fn cached_records_of_the_old_state_are_not_read_after_an_installation() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        let mut writes = WriteBatch::default();
        writes.put("changed".into(), "mine".into());
        writes.put("cleared".into(), "mine".into());
        map.commit(writes).expect("commits");
        map.stage(true, vec![("changed".into(), "theirs".into())]).expect("stages");
        map.install(WriteBatch::default()).expect("installs");
        assert_eq!(map.get(b"changed").expect("reads"), Some("theirs".into()));
        assert_eq!(map.get(b"cleared").expect("reads"), None);
    }

    #[test]
    fn an_installed_state_replaces_the_old_one_and_survives_reopening() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 100, "mine")).expect("commits");
        map.store_all().expect("stores");
        map.commit(batch(100, 200, "mine too")).expect("commits");
        let theirs: Vec<_> =
            (50..20_000).map(|i| (Bytes::from(format!("k{i:05}")), Bytes::from(vec![b'.'; 1000]))).collect();
        for (i, part) in theirs.chunks(500).enumerate() {
            map.stage(i == 0, part.to_vec()).expect("stages");
            wait_until_ready(&mut map, StagingStep::Stage);
        }
        assert_eq!(pairs(&map, None).len(), 200, "it goes on serving");
        map.install(batch(60, 61, "ours")).expect("installs");
        let mut expected = theirs;
        expected[10].1 = "ours".into();
        assert_eq!(pairs(&map, None), expected);
        map.commit(batch(0, 1, "later")).expect("commits");
        drop(map);
        let map = open(directory.path());
        assert_eq!(pairs(&map, None).len(), expected.len() + 1);
        assert_eq!(map.database.keyspace_count(), 1, "the old tree is gone");
    }

    #[test]
    fn a_crash_before_the_pointer_moves_leaves_the_old_state() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 100, "mine")).expect("commits");
        map.store_all().expect("stores");
        map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
        let mut staging = map.staging.take().expect("it is staged");
        let memtable = std::mem::take(&mut staging.memtable);
        staging.store(memtable, &map.progress, &map.work).expect("begins");
        staging.settle(&map.progress).expect("stores");
        drop(staging);
        drop(map);
        let mut map = open(directory.path());
        assert_eq!((pairs(&map, None).len(), map.database.keyspace_count()), (100, 1));
        // It can be staged again.
        map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
        map.install(WriteBatch::default()).expect("installs");
        assert_eq!(pairs(&map, None), [("k".into(), "theirs".into())]);
    }

    #[test]
    fn an_installed_state_survives_after_an_abandoned_one_and_a_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let theirs = || vec![(Bytes::from("k"), Bytes::from("theirs"))];
        let mut map = open(directory.path());
        for _ in 0..3 {
            map.stage(true, theirs()).expect("stages");
            map.unstage();
            drop(map);
            map = open(directory.path());
            map.stage(true, theirs()).expect("stages");
            map.install(WriteBatch::default()).expect("installs");
            drop(map);
            map = open(directory.path());
            assert_eq!(pairs(&map, None), theirs());
        }
    }

    #[test]
    fn staging_again_discards_earlier_parts() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.stage(true, vec![("a".into(), "1".into())]).expect("stages");
        map.stage(true, vec![("b".into(), "2".into())]).expect("stages");
        map.install(WriteBatch::default()).expect("installs");
        assert_eq!(pairs(&map, None), [("b".into(), "2".into())]);
    }

    #[test]
    fn persisted_values_are_in_the_tree() {
        let directory = tempfile::tempdir().expect("a directory");
        let told = Arc::new(AtomicU64::new(0));
        let tell = Arc::clone(&told);
        let mut map = FileMap::open(
            directory.path(),
            crate::state::TEST_PREFIXES,
            Default::default(),
            move |ticket: Ticket| tell.store(ticket.0, Ordering::SeqCst),
        )
        .expect("opens");
        let wait_for = |map: &mut FileMap, ticket| {
            let begun = Instant::now();
            while told.load(Ordering::SeqCst) < ticket {
                assert!(begun.elapsed() < Duration::from_secs(60), "nobody told that {ticket} is done");
                map.settle(false).expect("stores");
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        map.persist(Ticket(1)).expect("there is nothing to store");
        wait_for(&mut map, 1);
        map.commit(batch(0, 10, "sealed")).expect("commits");
        map.seal(None);
        map.commit(batch(10, 20, "memtable")).expect("commits");
        map.persist(Ticket(2)).expect("begins");
        wait_for(&mut map, 2);
        assert_eq!(map.tree.keyspace.len().expect("counts"), 20);
    }
}
