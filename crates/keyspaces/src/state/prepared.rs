//! Reads of keyspaces on the log that respect prepared writes.
//!
//! A transaction takes effect when its coordinator decides. A keyspace changes its values later, so a read of
//! the values alone could miss an acknowledged commit. Every member therefore keeps the writes of prepared
//! transactions in memory. It derives them from the journals, so they survive restarts and changes of leader.
//!
//! - The decisions of **this cluster's coordinator** are in the same log. A read includes the writes of the
//!   transactions that are decided, and comes before the others. It never waits.
//! - The decision of **another cluster's coordinator** is unknown until it arrives. A read names such a
//!   transaction in [`Visible::in_doubt`], and its host waits.
//!
//! The limits of a participant bound the number and the size of prepared transactions.

use super::{KeyspaceId, Keyspaces, ProcessId, Resolution};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::BTreeMap;
use synod_protocols::commit::{
    Changes, CoordinatorRecord, KeyOp, Keyspace, ParticipantRecord, Resource, TxnId,
};
use synod_protocols::{NodeId, Wire};
use synod_replica::model::ModelError;

/// Result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visible<T> {
    /// The data, with all commits that this member knows of.
    pub found: T,
    /// A prepared transaction of another cluster that would change the data. It may be acknowledged already.
    pub in_doubt: Option<TxnId>,
}

/// The transactions that are prepared at keyspaces.
#[derive(Debug, Default)]
pub(super) struct Prepared(LiteMap<(KeyspaceId, TxnId), Promise>);

#[derive(Debug)]
struct Promise {
    /// The operations that write, ordered by key. Those on one key are in their original order.
    writes: Vec<KeyOp>,
    /// True if this cluster's coordinator has recorded the commit.
    is_committed: bool,
}

/// The keys of a read: those from `first` on, for as long as `contains` is true.
struct Keys<'a> {
    first: &'a [u8],
    contains: &'a dyn Fn(&[u8]) -> bool,
}

impl Keyspaces {
    /// Reads a key for a client. `own` is the id of this cluster's coordinator.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn visible_value(
        &self,
        own: NodeId,
        space: KeyspaceId,
        key: &[u8],
    ) -> Result<Visible<Option<Bytes>>, ModelError> {
        let keys = Keys { first: key, contains: &|other| other == key };
        let found = match self.committed_changes(space, &keys)?.pop_first() {
            Some((_, changed)) => changed,
            None => self.value(space, key)?,
        };
        Ok(Visible { found, in_doubt: self.prepared.in_doubt(own, space, &keys) })
    }

    /// Reads a page of keys for a client, as [`Keyspaces::values`] does. `own` is the id of this
    /// cluster's coordinator.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn visible_values(
        &self,
        own: NodeId,
        space: KeyspaceId,
        (prefix, after): (&[u8], &[u8]),
        max: usize,
    ) -> Result<Visible<Vec<(Bytes, Bytes)>>, ModelError> {
        let next = [after, &[0]].concat();
        let first = prefix.max(&next);
        let changes =
            self.committed_changes(space, &Keys { first, contains: &|key| key.starts_with(prefix) })?;
        let page = self.page(space, (prefix, after), max, changes)?;
        let last = page.pairs.last().filter(|_| page.is_full()).map(|(key, _)| &key[..]);
        let contains = &|key: &[u8]| key.starts_with(prefix) && last.is_none_or(|last| key <= last);
        let in_doubt = self.prepared.in_doubt(own, space, &Keys { first, contains });
        Ok(Visible { found: page.pairs, in_doubt })
    }

    /// True if a keyspace has prepared this transaction, and has not ended it.
    pub fn is_prepared(&self, space: KeyspaceId, txn: TxnId) -> bool {
        self.prepared.0.contains_key(&(space, txn))
    }

    /// Returns the changes of these keys that are committed, but not in the values yet.
    fn committed_changes(&self, space: KeyspaceId, keys: &Keys<'_>) -> Result<Changes, ModelError> {
        let mut changes = Changes::new();
        for (txn, promise) in self.prepared.at(space).filter(|(_, promise)| promise.is_committed) {
            // The transaction's locks have kept these values unchanged since it was prepared.
            let (work, mut values) = (promise.writes_to(keys).cloned().collect::<Vec<_>>(), BTreeMap::new());
            for key in work.iter().filter(|op| op.reads()).map(KeyOp::key) {
                values.extend(self.value(space, key.as_bytes())?.map(|value| (key.to_owned(), value)));
            }
            let mut keyspace = Keyspace::kept(values);
            let corrupt =
                |_| ModelError::Corrupt { table: "journals", what: "prepared work cannot be repeated" };
            keyspace.work(txn, &work).map_err(corrupt)?;
            keyspace.commit(txn);
            changes.append(&mut keyspace.take_committed());
        }
        Ok(changes)
    }

    /// Finds the prepared transactions, after the state was loaded or installed.
    pub(super) fn load_prepared(&mut self) -> Result<(), ModelError> {
        let mut prepared = Prepared::default();
        // The coordinator follows the keyspaces, as its decisions follow their votes.
        for process in self.must_run.keys().filter(|process| **process != ProcessId::Orchestrator) {
            prepared.apply(*process, &self.records(*process)?, Resolution::InDoubt);
        }
        self.prepared = prepared;
        Ok(())
    }
}

impl Prepared {
    /// Follows the next records of a process. `resolution` is its state after them.
    ///
    /// A checkpoint needs no special case: it repeats the transactions that are still prepared. The process's
    /// host reports unreadable records.
    pub(super) fn apply(&mut self, process: ProcessId, records: &[Bytes], resolution: Resolution) {
        let records = records.iter().cloned();
        match process {
            ProcessId::Keyspace(_) if resolution != Resolution::InDoubt => self.forget(process),
            ProcessId::Keyspace(space) => {
                records.flat_map(Wire::from_bytes).for_each(|record| self.on_participant(space, record));
            }
            ProcessId::Coordinator if !self.0.is_empty() => {
                records.flat_map(Wire::from_bytes).for_each(|record| self.on_coordinator(record));
            }
            ProcessId::Coordinator | ProcessId::Orchestrator => {}
        }
    }

    /// Forgets the transactions that are prepared at a process.
    pub(super) fn forget(&mut self, process: ProcessId) {
        self.0.retain(|(space, _), _| ProcessId::Keyspace(*space) != process);
    }

    fn on_participant(&mut self, space: KeyspaceId, record: ParticipantRecord) {
        match record {
            ParticipantRecord::Prepared { txn, work, .. } => {
                self.0.entry((space, txn)).or_insert_with(|| Promise::new(work));
            }
            ParticipantRecord::Committed { txn }
            | ParticipantRecord::Aborted { txn }
            | ParticipantRecord::HeuristicDecision { txn, .. } => drop(self.0.remove(&(space, txn))),
            _ => {}
        }
    }

    fn on_coordinator(&mut self, record: CoordinatorRecord) {
        let CoordinatorRecord::Committed { txn, participants } = record else { return };
        for participant in participants {
            if let Some(promise) = self.0.get_mut(&(KeyspaceId(participant.0), txn)) {
                promise.is_committed = true;
            }
        }
    }

    fn at(&self, space: KeyspaceId) -> impl Iterator<Item = (TxnId, &Promise)> {
        self.0.iter().filter(move |((at, _), _)| *at == space).map(|((_, txn), promise)| (*txn, promise))
    }

    /// Returns a transaction of another coordinator than `own` that writes one of these keys.
    fn in_doubt(&self, own: NodeId, space: KeyspaceId, keys: &Keys<'_>) -> Option<TxnId> {
        let mut foreign = self.at(space).filter(|(txn, _)| txn.coordinator != own);
        foreign.find(|(_, promise)| promise.writes_to(keys).next().is_some()).map(|(txn, _)| txn)
    }
}

impl Promise {
    fn new(work: Vec<Bytes>) -> Promise {
        let ops = work.into_iter().flat_map(Vec::<KeyOp>::from_bytes).flatten();
        let mut writes: Vec<KeyOp> = ops.filter(KeyOp::writes).collect();
        writes.sort_by(|one, other| one.key().cmp(other.key()));
        Promise { writes, is_committed: false }
    }

    fn writes_to(&self, keys: &Keys<'_>) -> impl Iterator<Item = &KeyOp> {
        let first = self.writes.partition_point(|op| op.key().as_bytes() < keys.first);
        self.writes[first..].iter().take_while(|op| (keys.contains)(op.key().as_bytes()))
    }
}
