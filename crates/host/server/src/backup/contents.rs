//! Reads the keys or nodes of a snapshot, for `synod undo`.
//!
//! The snapshot is restored into a temporary directory first. So this reads every file that a restore reads,
//! including older formats and the ranges of groups, and needs disk space instead of memory.

use super::bolt::Database;
use super::draft::open_state;
use super::etcd::HASH_BYTES;
use super::format::{another_version, read_keyspaces};
use super::new_cluster::Founders;
use super::restore::{SnapshotInfo, restore_snapshot};
use bytes::Bytes;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use synod_consul::Content;
use synod_etcd::prefix_end;
use synod_keyspaces::KeyspaceId;
use synod_protocols::NodeId;
use synod_protocols::weak::Kind;
use synod_protocols::weak::object::Value;
use synod_replica::WallTime;
use synod_runtime::Error;
use synod_runtime::config::MemberAddress;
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
    machine: Machine,
}

#[expect(clippy::missing_errors_doc, reason = "the type describes them")]
impl SnapshotContents {
    /// Restores a snapshot into an empty directory, which the caller removes. Fails as [`restore_snapshot`]
    /// does.
    pub fn open(file: &Path, directory: &Path) -> Result<SnapshotContents, Error> {
        let data = directory.join("data");
        let member =
            MemberAddress { name: "n1".to_owned(), peers: "127.0.0.1:2380".to_owned(), clients: None };
        let info = restore_snapshot(file, &data, Founders::One(&member), None, None)?.snapshot;
        let machine = open_state(&data.join("state")).map_err(|why| Error::Directory { path: data, why })?;
        Ok(SnapshotContents { info, file: file.to_owned(), machine })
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
            return self.weak_keyspace(space.id, prefix, visit).map_err(|why| self.failed(why));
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

    /// Unlike the others, these keyspaces are read into memory. Their quota limits them.
    fn weak_keyspace(&self, id: KeyspaceId, prefix: &[u8], visit: Visit<'_>) -> Result<u64, String> {
        let input = File::open(&self.file).map_err(|error| format!("cannot be opened: {error}"))?;
        let database = Database::open(&input, self.info.bytes - HASH_BYTES);
        let contents = read_keyspaces(&mut database.map_err(|why| another_version(&why))?)?.remove(&id);
        let mut objects = contents.map(|contents| contents.objects).unwrap_or_default();
        objects.retain(|(name, _)| name.key.starts_with(prefix));
        objects.sort_by(|(one, _), (other, _)| one.cmp(other));

        let mut others = 0;
        for (name, cells) in objects {
            if name.kind != Kind::Register {
                others += 1;
            } else if let Some(Value::Bytes { bytes }) = cells.into_iter().next().map(|(_, cell)| cell.value)
                && visit(Item::Keyspace { key: name.key, value: bytes, ttl_ms: None }).is_break()
            {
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
