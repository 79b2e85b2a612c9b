//! Reads of a tree that do not wait for its lock.
//!
//! When the tables of a tree change, fjall syncs several files, and holds the lock that reads need meanwhile.
//! On a busy disk this takes hundreds of milliseconds, for each stored memtable and each merge. The member
//! therefore reads a list of tables that the flush thread has published. An older list has the same pairs,
//! because a memtable stays in memory until the list with its tables is published.

use super::StateError;
use super::values::{RESERVED, ValueFiles};
use crate::sync_directory;
use bytes::Bytes;
use fjall::{Database, Keyspace, Slice};
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{AbstractTree, SeqNo, Table};
use std::collections::HashSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

/// Pairs in order of the keys. A removed key has no value.
pub(super) type Pairs<'a> = Box<dyn Iterator<Item = Result<(Bytes, Option<Bytes>), StateError>> + 'a>;

/// A tree with its value files. Only the flush thread changes it.
#[derive(Clone)]
pub(super) struct Tree {
    pub(super) keyspace: Keyspace,
    values: Arc<Mutex<ValueFiles>>,
}

impl Tree {
    pub(super) fn open(database: &Database, keyspace: Keyspace, large: u8) -> Result<Tree, StateError> {
        // fjall does not sync the name of a new tree's folder.
        sync_directory(keyspace.path().parent().expect("it is in the state's folder"))?;
        Ok(Tree { values: Arc::new(Mutex::new(ValueFiles::open(database, &keyspace, large)?)), keyspace })
    }

    /// Locks the value files. No run is added to the tree meanwhile.
    pub(super) fn values(&self) -> MutexGuard<'_, ValueFiles> {
        self.values.lock().expect("no thread panics while it holds this lock")
    }
}

/// An immutable list of a tree's tables. Their files exist at least as long as the list.
pub(super) struct TableList {
    pub(super) tree: Tree,
    /// Size of the tables and of the values that they refer to, in bytes.
    pub(super) bytes: u64,
    /// Estimated memory of their indexes outside the cache, in bytes.
    pub(super) index_bytes: u64,
    runs: Runs,
    values: ValueFiles,
}

impl TableList {
    /// Lists the current tables of a tree. May wait for its lock.
    fn of(tree: &Tree) -> TableList {
        let values = tree.values();
        let runs = Runs::of(&tree.keyspace);
        let bytes = runs.tables().map(|table| table.metadata.file_size).sum::<u64>() + values.live_bytes();
        let index_bytes = (runs.tables().map(pinned_bytes).sum::<usize>() + values.index_bytes()) as u64;
        TableList { tree: tree.clone(), bytes, index_bytes, runs, values: values.clone() }
    }

    /// Returns the paths of all tables and value files.
    pub(super) fn files(&self) -> HashSet<&Path> {
        self.runs.tables().map(|table| table.path.as_path()).chain(self.values.paths()).collect()
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if self.values.is_large(key) {
            return self.values.get(&self.runs, key);
        }
        // Copied, because a slice would keep its whole block in memory.
        Ok(self.runs.get(key)?.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Returns the pairs from `from` (inclusive) to `to` (exclusive; `None` means the end).
    pub(super) fn range(&self, from: &[u8], to: Option<&[u8]>) -> Pairs<'_> {
        let prefix = self.values.prefix;
        let (first_large, after_large, end) = (&[prefix][..], &[prefix + 1][..], &[RESERVED][..]);
        let to = to.map_or(end, |to| to.min(end));
        if to <= first_large {
            return self.runs.range(from, to);
        }
        let large =
            self.values.range(&self.runs, from, to).map(|pair| pair.map(|(key, value)| (key, Some(value))));
        Box::new(
            self.runs.range(from, first_large).chain(large).chain(self.runs.range(from.max(after_large), to)),
        )
    }
}

/// The tables of a tree. Newer runs come first. The tables of a run are in the order of their keys, and do
/// not overlap.
pub(super) struct Runs(Vec<Vec<Table>>);

impl Runs {
    /// Lists the current tables of a tree. May wait for its lock.
    pub(super) fn of(tree: &Keyspace) -> Runs {
        let list = tree.tree.current_version();
        Runs(list.iter_levels().flat_map(|level| level.iter()).map(|run| run.to_vec()).collect())
    }

    fn tables(&self) -> impl Iterator<Item = &Table> {
        self.0.iter().flatten()
    }

    /// Returns the value of a key. It shares the memory of a block.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let hash = Bloom::get_hash(key);
        for table in self.0.iter().flat_map(|run| overlapping(run, key, key)) {
            if let Some(pair) = table.get(key, SeqNo::MAX, hash)? {
                return Ok((!pair.is_tombstone()).then(|| pair.value.into()));
            }
        }
        Ok(None)
    }

    /// Returns the pairs from `from` (inclusive) to `to` (exclusive).
    fn range(&self, from: &[u8], to: &[u8]) -> Pairs<'_> {
        if to <= from {
            return Box::new(std::iter::empty());
        }
        let bounds = Slice::from(from)..Slice::from(to);
        let runs = self.0.iter().map(|run| {
            let bounds = bounds.clone();
            overlapping(run, from, to).iter().flat_map(move |table| Box::new(table.range(bounds.clone())))
        });
        Box::new(MvccStream::new(Merger::new(runs.collect())).map(|pair| {
            let pair = pair?;
            let value = if pair.is_tombstone() { None } else { Some(pair.value.into()) };
            Ok((pair.key.user_key.into(), value))
        }))
    }
}

/// Returns the estimated memory that a table needs while it exists, in bytes.
fn pinned_bytes(table: &Table) -> usize {
    let keys = &table.metadata.key_range;
    table.pinned_block_index_size() + table.pinned_filter_size() + keys.min().len() + keys.max().len()
}

/// Returns the tables of a run that may have keys from `first` to `last`, both inclusive.
fn overlapping<'a>(run: &'a [Table], first: &[u8], last: &[u8]) -> &'a [Table] {
    let rest = &run[run.partition_point(|table| **table.metadata.key_range.max() < *first)..];
    &rest[..rest.partition_point(|table| **table.metadata.key_range.min() <= *last)]
}

/// The list that the member reads.
#[derive(Clone)]
pub(super) struct Published(Arc<Mutex<Arc<TableList>>>);

impl Published {
    /// Publishes the current tables of a tree.
    pub(super) fn new(tree: &Tree) -> Published {
        Published(Arc::new(Mutex::new(Arc::new(TableList::of(tree)))))
    }

    /// Returns the value of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        // Locked meanwhile, so that the flush thread drops an old list, and not the member.
        self.lock().get(key)
    }

    /// Returns the list.
    pub(super) fn list(&self) -> Arc<TableList> {
        Arc::clone(&self.lock())
    }

    /// Publishes the current tables of the same tree. Returns the old list; dropping it may remove files.
    pub(super) fn renew(&self) -> Arc<TableList> {
        let mut list = Arc::new(TableList::of(&self.list().tree));
        let mut published = self.lock();
        // Another tree may have replaced it.
        if Arc::ptr_eq(&published.tree.values, &list.tree.values) {
            std::mem::swap(&mut *published, &mut list);
        }
        list
    }

    /// Publishes the tables of another tree. Returns the old list.
    pub(super) fn replace(&self, tree: &Tree) -> Arc<TableList> {
        let list = Arc::new(TableList::of(tree));
        std::mem::replace(&mut *self.lock(), list)
    }

    fn lock(&self) -> MutexGuard<'_, Arc<TableList>> {
        self.0.lock().expect("no thread panics while it holds this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::ControlFlow;
    use synod_replica::map::{OrderedMap, WriteBatch};

    #[test]
    fn reads_do_not_wait_for_the_lock_of_the_tree() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = super::super::open_for_test(directory.path()).expect("opens");
        let mut writes = WriteBatch::default();
        writes.put("key".into(), "value".into());
        map.commit(writes).expect("commits");
        map.store_all().expect("stores");
        // A read that needed this lock would wait forever.
        let lock = map.tree.keyspace.tree.get_version_history_lock();
        assert_eq!(map.get(b"key").expect("reads"), Some("value".into()));
        let mut found = 0;
        map.scan(b"", None, &mut |_, _| {
            found += 1;
            ControlFlow::Continue(())
        })
        .expect("scans");
        assert_eq!(found, 1);
        assert!(map.used_bytes() > 0);
        drop(lock);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_read_does_not_load_a_whole_index_or_filter_that_is_too_large_for_the_cache() {
        let read_bytes = || -> Option<usize> {
            let text = std::fs::read_to_string("/proc/thread-self/io").ok()?;
            text.lines().find_map(|line| line.strip_prefix("rchar: "))?.parse().ok()
        };
        // Long keys make the index large, and many keys the filter.
        for (keys, len) in [(2_000, 1_000), (150_000, 6)] {
            let directory = tempfile::tempdir().expect("a directory");
            let config = crate::state::StateOptions { cache_bytes: 1 << 20, ..Default::default() };
            let mut map =
                super::super::FileMap::open(directory.path(), crate::state::TEST_PREFIXES, config, |_| {})
                    .expect("opens");
            let key = |number: usize| Bytes::from(format!("{number:.<len$}"));
            let mut writes = WriteBatch::default();
            (0..keys).for_each(|number| writes.put(key(number), "value".into()));
            map.commit(writes).expect("commits");
            map.store_all().expect("stores");
            let Some(before) = read_bytes() else {
                return synod_skip::unavailable("/proc/thread-self/io is missing. Use a kernel that has it");
            };
            (0..100).for_each(|number| assert!(map.get(&key(number * 17)).expect("reads").is_some()));
            let each = (read_bytes().expect("it counts") - before) / 100;
            assert!((1..20_000).contains(&each), "{each} bytes for a read of one of {keys} keys");
        }
    }

    #[test]
    fn defragmentation_frees_the_index_of_deleted_keys() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = super::super::open_for_test(directory.path()).expect("opens");
        let key = |number: usize| Bytes::from(format!("{number:.<5000}"));
        let (mut puts, mut removals) = (WriteBatch::default(), WriteBatch::default());
        (0..200).for_each(|number| puts.put(key(number), "value".into()));
        (1..200).for_each(|number| removals.remove(key(number)));
        map.commit(puts).expect("commits");
        map.store_all().expect("stores");
        map.commit(removals).expect("commits");
        map.store_all().expect("stores");
        assert!(map.index_bytes() > 1_000_000, "{}", map.index_bytes());
        map.defragment().blocking_recv().expect("it ends").expect("merges");
        assert!(map.index_bytes() < 50_000, "{}", map.index_bytes());
        assert_eq!([0, 1].map(|number| map.get(&key(number)).expect("reads")), [Some("value".into()), None]);
    }
}
