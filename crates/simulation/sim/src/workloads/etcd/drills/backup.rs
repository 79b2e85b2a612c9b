//! A backup in memory. The server keeps the same contents in a database file of etcd.

use super::Broken;
use crate::cluster::node::Node;
use crate::host::map::SimMap;
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::RangeRequest;
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::{Revision, Store, StoredChange};
use synod_replica::StateMachine;
use synod_replica::identity::Charter;
use synod_replica::map::{OrderedMap, WriteBatch};
use synod_replica::metadata::Metadata;
use synod_service::Machine;
use synod_service::backup::{Changes, ExportError, LargeValues, OtherPairs};

/// Size of the parts in which the state is read, in bytes. It is small, so that there are several.
const PART_BYTES: usize = 1024;

#[derive(Debug)]
pub(super) struct Backup {
    pub(super) charter: Charter,
    pub(super) metadata: Metadata,
    pub(super) revision: i64,
    pub(super) compacted: Revision,
    /// Changes with their values, in the order of their revisions.
    changes: Vec<StoredChange>,
    other_pairs: Vec<(Bytes, Bytes)>,
    /// The original's contents and the hash of its history, for the comparison after a restore.
    original: (Contents, u64),
}

/// Everything that a restore keeps. A bump of the revision only raises the versions of the keys.
#[derive(Debug, PartialEq)]
struct Contents {
    keys: Vec<KeyValue>,
    /// Ids of the leases, each with its keys.
    leases: Vec<(i64, Vec<Bytes>)>,
    users: Vec<String>,
}

impl Backup {
    /// Takes a backup of a member. Returns `None` if the member has failed in this step, before its commit.
    pub(super) fn take(member: &mut Node) -> Result<Option<Backup>, Broken> {
        let replica = member.host.replica.as_mut().expect("it has just answered");
        let (metadata, view) = replica.view()?;
        if metadata.applied < replica.applied() {
            return Ok(None);
        }
        let machine = replica.machine();
        let read = |from: &Bytes| {
            machine.read(&view, from, PART_BYTES).map_err(|error| ExportError::Unreadable(error.to_string()))
        };
        let compacted = machine.store().compacted_revision();
        let mut readable = Changes::open(&read, compacted)?;
        let mut changes =
            std::iter::from_fn(|| readable.next_change().transpose()).collect::<Result<Vec<_>, _>>()?;
        changes.sort_by_key(|change| (change.revision, change.sub));
        let mut large_values = LargeValues::open(&read);
        for change in &mut changes {
            if let Some(key) = &change.large_value {
                change.pair.value = large_values.get(key)?;
            }
        }
        let mut others = OtherPairs::open(&read);
        Ok(Some(Backup {
            charter: member.identity.as_ref().expect("it runs").charter.clone(),
            metadata,
            revision: machine.store().revision().0,
            compacted,
            changes,
            other_pairs: std::iter::from_fn(|| others.next_pair().transpose()).collect::<Result<_, _>>()?,
            original: (Contents::of(machine)?, machine.store().fingerprint()?),
        }))
    }

    /// Fills an empty map with the backup, and opens it.
    pub(super) fn import(&self, map: &SimMap) -> Result<Machine, Broken> {
        let mut store = Store::open(map.open()?)?;
        for StoredChange { revision, sub, pair, is_deletion, .. } in &self.changes {
            match is_deletion {
                true => store.import_deletion(*revision, *sub, &pair.key)?,
                false => store.import_put(*revision, *sub, pair)?,
            }
        }
        store.finish_import(Some(self.compacted).filter(|compacted| compacted.0 >= 0))?;
        store.commit()?;
        let mut map = store.into_map();
        let mut writes = WriteBatch::default();
        self.other_pairs.iter().cloned().for_each(|(key, value)| writes.put(key, value));
        map.commit(writes)?;
        Ok(Machine::open(map)?)
    }

    /// Compares a restored state with the original.
    pub(super) fn compare(&self, restored: &Machine, has_history: bool) -> Result<(), Broken> {
        let (expected, hash) = &self.original;
        let mut found = Contents::of(restored)?;
        if !has_history {
            for (kv, original) in found.keys.iter_mut().zip(&expected.keys) {
                kv.version = kv.version.min(original.version);
            }
        }
        if found != *expected {
            return Err(
                format!("a restored state differs\noriginal: {expected:?}\nrestored: {found:?}").into()
            );
        }
        match !has_history || restored.store().fingerprint()? == *hash {
            true => Ok(()),
            false => Err(format!("the restored history up to revision {} differs", self.revision).into()),
        }
    }
}

impl Contents {
    fn of(machine: &Machine) -> Result<Contents, Broken> {
        let store = machine.store();
        let all = Bytes::from_static(&[0]);
        let request = RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
        let leases = store.leases().iter().map(|(id, _)| store.lease_keys(id).map(|keys| (id, keys)));
        let leases = leases.collect::<Result<_, _>>()?;
        Ok(Contents { keys: store.range(&request)?.kvs, leases, users: machine.users().users() })
    }
}
