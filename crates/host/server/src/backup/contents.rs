//! Reads the keys or nodes of a snapshot, for `synod undo`.
//!
//! The snapshot is restored into a temporary directory first. So this reads every file that a restore reads,
//! including older formats and the ranges of groups, and needs disk space instead of memory. A restore would
//! load the causal and eventual keyspaces into memory, so these are read from the file itself.

use super::bolt::Database;
use super::draft::open_state;
use super::etcd::HASH_BYTES;
use super::format::another_version;
use super::restore::{Scope, SnapshotInfo, restore_for_reading};
use super::sorter::Sorter;
use super::weak_objects::WeakObjects;
use bytes::Bytes;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use synod_consul::Content;
use synod_etcd::prefix_end;
use synod_keyspaces::KeyspaceId;
use synod_protocols::NodeId;
use synod_protocols::weak::Kind;
use synod_replica::WallTime;
use synod_runtime::Error;
use synod_service::Machine;
use synod_service::undo::Item;

/// Number of keys that are read at a time. It bounds the memory for large values.
const PAGE_KEYS: usize = 32;

type Visit<'a> = &'a mut dyn FnMut(Item) -> ControlFlow<()>;

/// The data of a snapshot.
///
/// Its methods visit items in ascending order, and fail if the temporary state cannot be read.
pub struct SnapshotContents {
    /// Description of the snapshot.
    pub info: SnapshotInfo,
    file: PathBuf,
    /// Directory for temporary files.
    directory: PathBuf,
    machine: Machine,
}

#[expect(clippy::missing_errors_doc, reason = "the type describes them")]
impl SnapshotContents {
    /// Restores a snapshot into an empty directory, which the caller removes. Fails as
    /// [`restore_snapshot`](super::restore_snapshot) does.
    pub fn open(file: &Path, directory: &Path) -> Result<SnapshotContents, Error> {
        let data = directory.join("data");
        let info = restore_for_reading(file, &data, Scope::OnLog)?;
        let machine = open_state(&data.join("state")).map_err(|why| Error::Directory { path: data, why })?;
        Ok(SnapshotContents { info, file: file.to_owned(), directory: directory.to_owned(), machine })
    }

    /// Visits etcd's keys with a prefix.
    pub fn etcd(&self, prefix: &[u8], visit: Visit<'_>) -> Result<(), Error> {
        self.visit_pages(visit, |after| {
            let key = [after, &[0]].concat().max(prefix.to_vec());
            let pairs = self.machine.store().first_pairs(&key, &prefix_end(prefix), PAGE_KEYS)?.into_iter();
            Ok(pairs
                .map(|pair| Item::Etcd {
                    key: pair.key,
                    value: pair.value,
                    lease: pair.lease,
                    revision: None,
                })
                .collect())
        })
    }

    /// Visits Consul's keys with a prefix.
    pub fn consul(&self, prefix: &[u8], visit: Visit<'_>) -> Result<(), Error> {
        self.visit_pages(visit, |after| {
            let entries = self.machine.consul().entries_after(prefix, after, PAGE_KEYS)?.into_iter();
            Ok(Vec::from_iter(entries.map(|entry| Item::Consul {
                key: entry.key,
                content: Content { value: entry.value, flags: entry.flags },
                session: entry.session,
            })))
        })
    }

    /// Visits a subtree of ZooKeeper's nodes, after its ancestors.
    pub fn zookeeper(&self, root: &str, visit: Visit<'_>) -> Result<(), Error> {
        let tree = &self.machine.models().zookeeper;
        let visited = tree.visit_saved(root, WallTime(self.info.taken_ms), &mut |node| {
            visit(Item::ZooKeeper { node: Box::new(node) })
        });
        visited.map_err(|error| self.failed(format!("cannot be read: {error}")))
    }

    /// Visits the keys of a keyspace with a prefix. Returns the number of counters, sets and siblings among
    /// them, which are left out. Also fails if the snapshot lacks the keyspace.
    pub fn keyspace(&self, name: &str, prefix: &[u8], visit: Visit<'_>) -> Result<u64, Error> {
        let space = self.machine.registry().keyspace(name);
        let space = space.ok_or_else(|| self.failed(format!("has no keyspace {name:?}: check the name")))?;
        if !space.model.is_on_log() {
            return self.weak_keyspace(space.id, prefix, visit);
        }
        let state = self.machine.keyspaces();
        self.visit_pages(visit, |after| {
            let page =
                state.visible_values((NodeId(0), state.version()), space.id, (prefix, after), PAGE_KEYS)?;
            Ok(Vec::from_iter(page.found.into_iter().map(|(key, item)| Item::Keyspace {
                key,
                value: item.value,
                ttl_ms: item.ttl.map(|ttl| ttl.as_millis() as u64),
            })))
        })?;
        Ok(0)
    }

    /// The snapshot has these objects in any order, so they are sorted in a temporary file.
    fn weak_keyspace(&self, id: KeyspaceId, prefix: &[u8], visit: Visit<'_>) -> Result<u64, Error> {
        let bad = |why| self.failed(why);
        let unsorted = |error| Error::Directory {
            path: self.directory.clone(),
            why: format!("the keys cannot be sorted there ({error}): check its free space"),
        };
        let input = File::open(&self.file).map_err(|error| bad(format!("cannot be opened: {error}")))?;
        let database = Database::open(&input, self.info.bytes - HASH_BYTES);
        let mut database = database.map_err(|why| bad(another_version(&why)))?;
        let mut objects = WeakObjects::open(&mut database, id).map_err(bad)?;

        let mut sorter = Sorter::new(tempfile::tempfile_in(&self.directory).map_err(unsorted)?);
        let mut others = 0;
        while let Some((name, value)) = objects.next_object().map_err(bad)? {
            match (name.kind, value) {
                _ if !name.key.starts_with(prefix) => {}
                (Kind::Register, Some(value)) => {
                    sorter.push(name.key.into(), value.into()).map_err(unsorted)?
                }
                (Kind::Register, None) => {}
                _ => others += 1,
            }
        }

        let mut sorted = sorter.merge().map_err(unsorted)?;
        while let Some((key, value)) = sorted.next_pair().map_err(unsorted)? {
            if visit(Item::Keyspace { key: key.into(), value: value.into(), ttl_ms: None }).is_break() {
                break;
            }
        }
        Ok(others)
    }

    /// Visits pages until one is empty. `read` gets the last key of the previous page.
    fn visit_pages(
        &self,
        visit: Visit<'_>,
        read: impl Fn(&[u8]) -> Result<Vec<Item>, Box<dyn std::error::Error>>,
    ) -> Result<(), Error> {
        let mut after = Bytes::new();
        loop {
            let page = read(&after).map_err(|error| self.failed(format!("cannot be read: {error}")))?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Bytes::copy_from_slice(last.key());
            if page.into_iter().try_for_each(&mut *visit).is_break() {
                return Ok(());
            }
        }
    }

    fn failed(&self, why: String) -> Error {
        Error::Snapshot { path: self.file.clone(), why }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::weak_files::LOGS;
    use synod_protocols::Wire;

    #[test]
    fn weak_keyspaces_of_each_release_are_read_without_being_restored() {
        for release in ["3874351b", "0.1", "version-4"] {
            let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/stored").join(release);
            let directory = tempfile::tempdir().expect("a directory");
            let contents = SnapshotContents::open(&stored.join("log-only/backup.snapshot"), directory.path());
            let contents = contents.expect("it is intact");
            assert!(!directory.path().join("data").join(LOGS).exists(), "{release}");

            let read = |keyspace| {
                let mut items = Vec::new();
                let others = contents.keyspace(keyspace, b"", &mut |item| {
                    items.push(item.to_bytes());
                    ControlFlow::Continue(())
                });
                (items, others.expect("it is readable"))
            };
            let item = Item::Keyspace { key: "a".into(), value: "1".into(), ttl_ms: None };
            assert_eq!(read("feed"), (vec![item.to_bytes()], 0), "{release}");
            assert!(matches!(read("likes"), (_, 1..)), "{release}");
        }
    }
}
