//! Import of a history that another store with the same semantics has recorded, such as etcd's.

use bytes::Bytes;
use std::ops::ControlFlow;

use crate::layout::{
    KEY_BYTES_MAX, Record, Span, Stamp, Version, attached_key, change_key, current_key, user_key, version_key,
};
use crate::proto::authpb::{Role, User};
use crate::proto::etcdserverpb::CompactionRequest;
use crate::proto::mvccpb::KeyValue;
use crate::refusal::{Code, Error, Refusal};
use crate::store::{CURRENT_VALUES, Revision, Store, corrupt};
use crate::validate::check_new_key;
use synod_replica::map::OrderedMap;

/// Number of keys that one call of [`Store::skip_versions`] changes.
const PART_KEYS: usize = 4_096;

impl<M: OrderedMap> Store<M> {
    /// Adds a put of another store, with its revisions, version and lease. `sub` is its number within the
    /// revision, from 0.
    ///
    /// An import begins with a store that has only the leases. It has the changes in their order. Some may be
    /// missing, because a compaction removed them. [`Store::finish_import`] ends the import. Commit from time
    /// to time, because uncommitted changes stay in memory.
    ///
    /// # Errors
    /// A refusal if this store cannot hold the key, or if its revisions contradict each other. Errors of the
    /// map.
    pub fn import_put(
        &mut self,
        revision: Revision,
        sub: u32,
        put: &KeyValue,
    ) -> Result<(), Error<M::Error>> {
        check_new_key(&put.key, KEY_BYTES_MAX)?;
        let created = put.create_revision;
        if put.mod_revision != revision.0 || !(1..=revision.0).contains(&created) || put.version < 1 {
            let text = "the revisions of a key contradict each other";
            return Err(Refusal::new(Code::InvalidArgument, text).into());
        }
        if !self.retire(&put.key)? {
            self.meta.key_count += 1;
            self.totals.add(&put.key, 1);
        }
        let modified = Stamp { main: revision.0, sub };
        let version = Version {
            created,
            modified,
            version: put.version,
            lease: put.lease,
            value: self.store_value(modified, &put.value),
        };
        self.map.put(current_key(&put.key), version.encode());
        self.map.put(change_key(modified), Bytes::copy_from_slice(&put.key));
        if put.lease != 0 {
            self.map.put(attached_key(put.lease, &put.key), Bytes::from_static(&[1]));
        }
        self.meta.revision = self.meta.revision.max(revision.0);
        Ok(())
    }

    /// Adds a deletion of another store. See [`Store::import_put`].
    ///
    /// # Errors
    /// A refusal if this store cannot hold the key. Errors of the map.
    pub fn import_deletion(
        &mut self,
        revision: Revision,
        sub: u32,
        key: &Bytes,
    ) -> Result<(), Error<M::Error>> {
        check_new_key(key, KEY_BYTES_MAX)?;
        if self.retire(key)? {
            self.map.remove(current_key(key));
            self.meta.key_count = self.meta.key_count.saturating_sub(1);
            self.totals.add(key, -1);
        }
        let stamp = Stamp { main: revision.0, sub };
        self.map.put(version_key(key, stamp), Record::TOMBSTONE);
        self.map.put(change_key(stamp), Bytes::copy_from_slice(key));
        self.meta.revision = self.meta.revision.max(revision.0);
        Ok(())
    }

    /// Adds a revision of another store that has changed no key.
    pub fn import_revision(&mut self, revision: Revision) {
        self.meta.revision = self.meta.revision.max(revision.0);
    }

    /// Adds the users and roles of another store, with the hashes of their passwords. `revision` is the
    /// number of their changes.
    ///
    /// # Errors
    /// A refusal if this store cannot hold a user or a role. The store must then be dropped.
    pub fn import_auth(
        &mut self,
        (users, roles): (Vec<User>, Vec<Role>),
        is_enabled: bool,
        revision: u64,
    ) -> Result<(), Error<M::Error>> {
        for (key, value) in self.auth.import(users, roles, is_enabled, revision)? {
            self.map.put(key, value.unwrap_or_default());
        }
        Ok(())
    }

    /// Same as [`Auth::inherit_key`](synod_auth::Auth::inherit_key), for a state that has no log.
    pub fn inherit_key(&mut self, public_key: [u8; 32]) {
        for (key, value) in self.auth.inherit_key(public_key) {
            self.map.write(key, value);
        }
    }

    /// Ends an import. `compacted` is the revision of the other store's last compaction, if there was one.
    ///
    /// # Errors
    /// A refusal if the revision is negative. Errors of the map.
    pub fn finish_import(&mut self, compacted: Option<Revision>) -> Result<(), Error<M::Error>> {
        // If the last changes were deletions, the compaction may have removed all traces of them.
        compacted.map_or(Ok(()), |revision| self.skip_to(revision))
    }

    /// Raises the store's revision to at least this one, and compacts the history before it. The keys keep
    /// their revisions.
    ///
    /// # Errors
    /// A refusal if this revision is compacted already. Errors of the map.
    pub fn skip_to(&mut self, Revision(revision): Revision) -> Result<(), Error<M::Error>> {
        self.meta.revision = self.meta.revision.max(revision);
        self.compact(&CompactionRequest { revision, physical: false }).map(drop)
    }

    /// Adds to the versions of some keys, because a lost history may have written them that often. Begins at
    /// the key `from`, and returns the key for the next call, or `None` after the last one.
    ///
    /// # Errors
    /// Errors of the map, and damaged records.
    pub fn skip_versions(&mut self, from: &[u8], skipped: i64) -> Result<Option<Bytes>, Error<M::Error>> {
        let mut records = Vec::new();
        let mut next = None;
        let (from, to) = Span::From(from).in_current();
        let mut visit = |key: &Bytes, record: &Bytes| {
            if records.len() == PART_KEYS {
                next = Some(user_key(key));
                return ControlFlow::Break(());
            }
            records.push((key.clone(), record.clone()));
            ControlFlow::Continue(())
        };
        self.map.scan(&from, Some(&to), &mut visit).map_err(Error::Map)?;

        for (key, record) in records {
            let mut current = Version::decode(&record).map_err(corrupt(CURRENT_VALUES))?;
            current.version = current.version.saturating_add(skipped);
            self.map.put(key, current.encode());
        }
        Ok(next)
    }

    /// Moves the current value of a key to the old versions, and detaches the key from its lease. Returns
    /// false if the key does not exist.
    fn retire(&mut self, key: &Bytes) -> Result<bool, Error<M::Error>> {
        let Some((old, record)) = self.current(&current_key(key))? else { return Ok(false) };
        self.map.put(version_key(key, old.modified), record);
        if old.lease != 0 {
            self.map.remove(attached_key(old.lease, key));
        }
        Ok(true)
    }
}
