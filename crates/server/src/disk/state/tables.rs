//! Reads of a tree that do not wait for its lock.
//!
//! When the tables of a tree change, fjall syncs several files, and holds the lock that reads need meanwhile.
//! On a busy disk this takes hundreds of milliseconds, for each stored layer and each merge. The member
//! therefore reads a list of tables that the storing thread has published. An older list has the same pairs,
//! because a layer stays in memory until the list with its tables is published.

use super::StateError;
use super::values::{DESCRIPTORS, ValueFiles, is_large};
use bytes::Bytes;
use fjall::{Keyspace, Slice};
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, Table};
use std::collections::HashSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

/// Pairs in order of the keys. A removed key has no value.
pub(super) type Pairs<'a> = Box<dyn Iterator<Item = Result<(Bytes, Option<Bytes>), StateError>> + 'a>;

/// A tree with its value files. Only the storing thread changes it.
#[derive(Clone)]
pub(super) struct Tree {
    pub(super) keyspace: Keyspace,
    values: Arc<Mutex<ValueFiles>>,
}

impl Tree {
    pub(super) fn open(keyspace: Keyspace) -> Result<Tree, StateError> {
        Ok(Tree { values: Arc::new(Mutex::new(ValueFiles::open(&keyspace)?)), keyspace })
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
    /// Newer runs come first. The tables of a run are in the order of their keys, and do not overlap.
    runs: Vec<Vec<Table>>,
    values: ValueFiles,
}

impl TableList {
    /// Lists the current tables of a tree. May wait for its lock.
    fn of(tree: &Tree) -> TableList {
        let values = tree.values();
        let list = tree.keyspace.tree.current_version();
        let bytes = list.iter_levels().map(|level| level.size()).sum::<u64>() + values.live_bytes();
        let runs = list.iter_levels().flat_map(|level| level.iter()).map(|run| run.to_vec()).collect();
        TableList { tree: tree.clone(), bytes, runs, values: values.clone() }
    }

    /// Returns the paths of all tables and value files.
    pub(super) fn files(&self) -> HashSet<&Path> {
        self.runs.iter().flatten().map(|table| table.path.as_path()).chain(self.values.paths()).collect()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let hash = Bloom::get_hash(key);
        for run in &self.runs {
            let Some(pair) = get_in(run, key, hash)? else { continue };
            return Ok(match pair.is_tombstone() {
                true => None,
                false if is_large(key) => Some(self.values.read(key, pair.value.into())?),
                // Copied, because a slice would keep its whole block in memory.
                false => Some(Bytes::copy_from_slice(&pair.value)),
            });
        }
        Ok(None)
    }

    /// Returns the pairs from `from` (inclusive) to `to` (exclusive; `None` means the end).
    pub(super) fn range(&self, from: &[u8], to: Option<&[u8]>) -> Pairs<'_> {
        let end = &[DESCRIPTORS][..];
        let to = to.map_or(end, |to| to.min(end));
        if to <= from {
            return Box::new(std::iter::empty());
        }
        let bounds = Slice::from(from)..Slice::from(to);
        let runs = self.runs.iter().map(|run| {
            let bounds = bounds.clone();
            overlapping(run, from, to).iter().flat_map(move |table| Box::new(table.range(bounds.clone())))
        });
        Box::new(MvccStream::new(Merger::new(runs.collect())).map(|pair| {
            let pair = pair?;
            let value = match pair.is_tombstone() {
                true => None,
                false if is_large(&pair.key.user_key) => {
                    Some(self.values.read(&pair.key.user_key, pair.value.into())?)
                }
                false => Some(pair.value.into()),
            };
            Ok((pair.key.user_key.into(), value))
        }))
    }
}

/// Returns the values that the tree's current tables have for `keys`, which must be in order. Calls `advance`
/// from time to time.
///
/// Searches one run for all keys before the next one, so that its filter stays in the processor's cache.
pub(super) fn get_sorted(
    tree: &Keyspace,
    keys: &[&[u8]],
    advance: &dyn Fn(),
) -> Result<Vec<Option<Bytes>>, StateError> {
    let mut values = vec![None; keys.len()];
    let mut missing: Vec<(usize, u64)> = keys.iter().map(|key| Bloom::get_hash(key)).enumerate().collect();
    let list = tree.tree.current_version();
    for run in list.iter_levels().flat_map(|level| level.iter()) {
        for (count, (at, hash)) in std::mem::take(&mut missing).into_iter().enumerate() {
            match get_in(run, keys[at], hash)? {
                // Copied, because a slice would keep its whole block in memory.
                Some(pair) => {
                    values[at] = (!pair.is_tombstone()).then(|| Bytes::copy_from_slice(&pair.value))
                }
                None => missing.push((at, hash)),
            }
            if count % 1024 == 0 {
                advance();
            }
        }
    }
    Ok(values)
}

/// Returns the newest pair or tombstone that a run has for a key with this hash.
fn get_in(run: &[Table], key: &[u8], hash: u64) -> lsm_tree::Result<Option<InternalValue>> {
    overlapping(run, key, key)
        .iter()
        .find_map(|table| table.get(key, SeqNo::MAX, hash).transpose())
        .transpose()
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
        // Locked meanwhile, so that the storing thread drops an old list, and not the member.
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
    use synod_store::{OrderedMap, WriteBatch};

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
}
