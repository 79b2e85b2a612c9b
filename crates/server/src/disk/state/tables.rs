//! Reads of a tree that do not wait for its lock.
//!
//! When the tables of a tree change, fjall syncs several files, and holds the lock that reads need meanwhile.
//! On a busy disk this takes hundreds of milliseconds, for each stored layer and each merge. The member
//! therefore reads a list of tables that the storing thread has published. An older list has the same pairs,
//! because a layer stays in memory until the list with its tables is published.

use super::values::{DESCRIPTORS, ValueFiles, is_large};
use bytes::Bytes;
use fjall::{Keyspace, Slice};
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{AbstractTree, SeqNo};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

/// Pairs in order of the keys.
pub(super) type Pairs = Box<dyn Iterator<Item = Result<(Bytes, Bytes), fjall::Error>>>;

type Get = dyn Fn(&[u8]) -> Result<Option<Bytes>, fjall::Error> + Send + Sync;
type Range = dyn Fn(Bound<&[u8]>, Bound<&[u8]>) -> Pairs + Send + Sync;

/// A tree with its value files. Only the storing thread changes it.
#[derive(Clone)]
pub(super) struct Tree {
    pub(super) keyspace: Keyspace,
    values: Arc<Mutex<ValueFiles>>,
}

impl Tree {
    pub(super) fn open(keyspace: Keyspace) -> Result<Tree, fjall::Error> {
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
    // These are functions, because the tree's types for lists have no public names.
    get: Box<Get>,
    range: Box<Range>,
}

impl TableList {
    /// Lists the current tables of a tree. May wait for its lock.
    fn of(tree: &Tree) -> TableList {
        let locked = tree.values();
        let (values, same_values) = (locked.clone(), Arc::new(locked.clone()));
        let list = tree.keyspace.tree.current_version();
        let bytes = list.iter_levels().map(|level| level.size()).sum::<u64>() + values.live_bytes();
        let get = move |key: &[u8]| -> Result<Option<Bytes>, fjall::Error> {
            let hash = Bloom::get_hash(key);
            // Newer tables come first.
            let runs = list.iter_levels().flat_map(|level| level.iter());
            for table in runs.filter_map(|run| run.get_for_key(key)) {
                if let Some(pair) = table.get(key, SeqNo::MAX, hash)? {
                    return Ok(match pair.is_tombstone() {
                        true => None,
                        false if is_large(key) => Some(values.read(key, pair.value.into())?),
                        // Copied, because a slice would keep its whole block in memory.
                        false => Some(Bytes::copy_from_slice(&pair.value)),
                    });
                }
            }
            Ok(None)
        };
        let list = tree.keyspace.tree.get_version_history_lock().latest_version();
        let range = move |from: Bound<&[u8]>, to: Bound<&[u8]>| -> Pairs {
            let bounds = (from.map(Slice::from), to.map(Slice::from));
            let pairs =
                lsm_tree::Tree::create_internal_range::<Slice, _>(list.clone(), &bounds, SeqNo::MAX, None);
            let values = Arc::clone(&same_values);
            let pairs =
                pairs.take_while(|pair| !matches!(pair, Ok(pair) if pair.key.user_key[0] == DESCRIPTORS));
            Box::new(pairs.map(move |pair| {
                let pair = pair?;
                let (key, stored) = (Bytes::from(pair.key.user_key), Bytes::from(pair.value));
                let value = if is_large(&key) { values.read(&key, stored)? } else { stored };
                Ok((key, value))
            }))
        };
        TableList { tree: tree.clone(), bytes, get: Box::new(get), range: Box::new(range) }
    }

    /// Returns the pairs between two keys.
    pub(super) fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Pairs {
        (self.range)(from, to)
    }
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
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, fjall::Error> {
        // Locked meanwhile, so that the storing thread drops an old list, and not the member.
        (self.lock().get)(key)
    }

    /// Returns the list.
    pub(super) fn list(&self) -> Arc<TableList> {
        Arc::clone(&self.lock())
    }

    /// Publishes the current tables of the same tree.
    pub(super) fn renew(&self) {
        let mut list = Arc::new(TableList::of(&self.list().tree));
        let mut published = self.lock();
        // Another tree may have replaced it.
        if Arc::ptr_eq(&published.tree.values, &list.tree.values) {
            std::mem::swap(&mut *published, &mut list);
        }
        // Unlock first: dropping the old list may remove files.
        drop(published);
        drop(list);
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
