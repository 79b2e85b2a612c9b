//! Transactions that are prepared at keyspaces on the log: their locks, writes and versions.
//!
//! A transaction takes effect when its coordinator decides. A keyspace changes its values later, so a read of
//! the values alone could miss an acknowledged commit. Every member therefore keeps the prepared transactions
//! in memory. It derives them from the journals, so they survive restarts and changes of leader.
//!
//! - The decisions of **this cluster's coordinator** are in the same log. The transaction gets the version of
//!   its decision. A snapshot from that version on includes its writes, and never waits.
//! - The decision of **another cluster's coordinator** is unknown until it arrives. The transaction gets the
//!   version at which the last keyspace here has prepared it. It has all of its locks here from then on. A
//!   snapshot from that version on names it as in doubt, and its host waits. Another **group** is
//!   treated in the same way, but its decision brings a higher version.
//! - A transaction with a **sequencer** is in doubt in the same way, with any coordinator. It must precede
//!   all reads of the lock's next holder, and those may come before its decision.
//!
//! In each case, a transaction has one version in all keyspaces of this log. The limits of a participant
//! bound the number and the size of prepared transactions.

use super::holders::Holders;
use super::values::Range;
use super::{KeyspaceId, Keyspaces, ProcessId, Span, Version, decode, is_placement};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use synod_protocols::commit::{
    Changes, CoordinatorRecord, Decision, Footprint, KeyOp, ParticipantRecord, Refusal, TxnId, Values,
    execute,
};
use synod_protocols::{NodeId, Wire};
use synod_replica::model::ModelError;

/// Id of the participant that checks a transaction's sequencer. All others have a log index in their id.
pub(crate) const LOCKS: NodeId = NodeId(0);

/// The transactions that are prepared at keyspaces.
#[derive(Debug, Default)]
pub(super) struct Prepared {
    promises: BTreeMap<TxnId, Promise>,
    /// The locks of all branches.
    holders: BTreeMap<KeyspaceId, Holders>,
}

#[derive(Debug, Default)]
struct Promise {
    version: Version,
    /// True if this cluster's coordinator has recorded the commit.
    is_committed: bool,
    /// True if this cluster coordinates it, and it depends on a sequencer.
    is_fenced: bool,
    /// The branches that have not ended.
    branches: BTreeMap<KeyspaceId, Branch>,
}

impl Promise {
    fn awaits_locks(&self) -> bool {
        self.is_fenced && !self.is_committed
    }
}

#[derive(Debug)]
struct Branch {
    locks: Footprint,
    /// The operations that write, ordered by key. Those on one key are in their original order.
    writes: Vec<KeyOp>,
    /// The keys that it only reads. The flag is true for a prefix.
    reads: Vec<(String, bool)>,
}

pub(super) fn version_key(txn: TxnId) -> Vec<u8> {
    [&b"p"[..], &txn.to_bytes()].concat()
}

impl Keyspaces {
    /// True if a keyspace has prepared this transaction, and has not ended it.
    pub fn is_prepared(&self, space: KeyspaceId, txn: TxnId) -> bool {
        self.prepared.promises.get(&txn).is_some_and(|promise| promise.branches.contains_key(&space))
    }

    /// True if this group's coordinator may still commit at or below the current version. A copy of this
    /// state would lack that commit, but a snapshot of all groups at its version would have it.
    pub fn has_undecided_fenced(&self) -> bool {
        self.prepared.promises.values().any(Promise::awaits_locks)
    }

    pub(crate) fn is_prepared_anywhere(&self, txn: TxnId) -> bool {
        self.prepared.promises.contains_key(&txn)
    }

    /// Returns [`Refusal::Locked`] if a prepared transaction has a lock that conflicts with `footprint`.
    pub(crate) fn lock_against(&self, space: KeyspaceId, footprint: &Footprint) -> Option<Refusal> {
        let rivals = self.prepared.find(space, |holders| holders.rivals(footprint));
        self.prepared.branches(space, rivals).find_map(|(holder, _, branch)| {
            footprint.conflict(&branch.locks).map(|name| Refusal::Locked { name: name.into(), holder })
        })
    }

    /// Returns [`Refusal::Locked`] if the snapshot of these reads depends on an unknown decision. `own` is
    /// the id of this cluster's coordinator.
    pub(crate) fn doubt_about(
        &self,
        (own, at): (NodeId, Version),
        space: KeyspaceId,
        reads: &Footprint,
    ) -> Option<Refusal> {
        let rivals = self.prepared.find(space, |holders| holders.rivals(reads));
        self.prepared.undecided((own, at), space, rivals).find_map(|(holder, branch)| {
            branch.locks.write_within(reads).map(|name| Refusal::Locked { name: name.into(), holder })
        })
    }

    /// Returns the changes in a range that are committed up to a version, but not in the values yet.
    pub(super) fn committed_changes(
        &self,
        space: KeyspaceId,
        range: Range<'_>,
        at: Version,
    ) -> Result<Changes, ModelError> {
        let mut changes = Changes::new();
        let writers = self.prepared.find(space, |holders| holders.writers(range));
        for (.., branch) in self
            .prepared
            .branches(space, writers)
            .filter(|(_, promise, _)| promise.is_committed && promise.version <= at)
        {
            // The transaction's locks have kept these values unchanged since it was prepared.
            let work = branch.writes_to(range);
            let mut values = Values::new();
            for key in work.iter().filter(|op| matches!(op, KeyOp::Add { .. })).map(KeyOp::key) {
                values.extend(self.item(space, key.as_bytes())?.map(|item| (key.to_owned(), item)));
            }
            let corrupt =
                |_| ModelError::Corrupt { table: "journals", what: "prepared work cannot be repeated" };
            execute(work, &values, &mut changes).map_err(corrupt)?;
        }
        Ok(changes)
    }

    /// Finds the prepared transactions, after the state was loaded or installed.
    pub(super) fn load_prepared(&mut self) -> Result<(), ModelError> {
        let mut prepared = Prepared::default();
        // The coordinator follows the keyspaces, as its decisions follow their votes.
        for process in self.must_run.keys().filter(|process| **process != ProcessId::Orchestrator) {
            self.records(*process)?.into_iter().for_each(|record| _ = prepared.follow(*process, record));
        }
        prepared.promises.retain(|_, promise| !promise.branches.is_empty());
        for (txn, promise) in &mut prepared.promises {
            promise.version = decode(self.table.get(&version_key(*txn))?.unwrap_or_default())?;
        }
        self.prepared = prepared;
        Ok(())
    }

    /// Follows the next records of a process. Returns the version of the prepared work that they commit.
    ///
    /// A checkpoint needs no special case: it repeats the transactions that are still prepared.
    pub(super) fn follow_promises(&mut self, process: ProcessId, records: &[Bytes]) -> Option<Version> {
        let mut committed = None;
        for record in records {
            match self.prepared.follow(process, record.clone()) {
                Some((txn, None)) => {
                    let version = match self.prepared.promises[&txn] {
                        Promise { is_fenced: true, is_committed: true, version, .. } => {
                            self.timing.and_then(|timing| timing.commit).unwrap_or(version)
                        }
                        _ => self.tick(),
                    };
                    self.prepared.promises.entry(txn).or_default().version = version;
                    self.table.put(&version_key(txn), version.to_bytes());
                }
                Some((txn, Some(decision))) => {
                    let version = self.prepared.promises.get(&txn).map(|promise| promise.version);
                    committed = version.filter(|_| decision == Decision::Commit).or(committed);
                    self.maybe_forget_promise(txn);
                }
                None => {}
            }
        }
        committed
    }

    /// Marks a transaction of this group's coordinator as committed, with a version that it had before.
    pub(super) fn commit_promise(&mut self, txn: TxnId, version: Version) {
        if let Some(promise) = self.prepared.promises.get_mut(&txn) {
            promise.is_committed = true;
            promise.version = version;
            self.table.put(&version_key(txn), version.to_bytes());
        }
    }

    /// Forgets the transactions that are prepared at a keyspace.
    pub(super) fn forget_promises(&mut self, space: KeyspaceId) {
        for txn in self.prepared.at(space).map(|(txn, ..)| txn).collect::<Vec<_>>() {
            self.prepared.end(space, txn);
            self.maybe_forget_promise(txn);
        }
    }

    fn maybe_forget_promise(&mut self, txn: TxnId) {
        if self.prepared.promises.get(&txn).is_some_and(|promise| promise.branches.is_empty()) {
            self.prepared.promises.remove(&txn);
            self.table.remove(&version_key(txn));
        }
    }
}

impl Prepared {
    /// Returns a transaction with an unknown decision that may have written to a range up to `at`.
    pub(super) fn in_doubt(
        &self,
        own: (NodeId, Version),
        space: KeyspaceId,
        range: Range<'_>,
    ) -> Option<TxnId> {
        let writers = self.find(space, |holders| holders.writers(range));
        self.undecided(own, space, writers)
            .find(|(_, branch)| !branch.writes_to(range).is_empty())
            .map(|(txn, _)| txn)
    }

    pub(super) fn version(&self, txn: TxnId) -> Option<Version> {
        self.promises.get(&txn).map(|promise| promise.version)
    }

    /// True if a transaction has a lock in the interval.
    pub(super) fn uses(&self, span: &Span) -> bool {
        self.users_of(span).next().is_some()
    }

    /// Returns the transactions that have a lock in the interval, with their versions.
    pub(super) fn users_of(&self, span: &Span) -> impl Iterator<Item = (Version, TxnId)> {
        let users = self.at(span.space).filter(move |(.., branch)| {
            branch.writes.iter().any(|op| span.meets(span.space, op.key(), false))
                || branch.reads.iter().any(|(key, is_prefix)| span.meets(span.space, key, *is_prefix))
        });
        users.map(|(txn, promise, _)| (promise.version, txn))
    }

    /// Returns the keys that transactions of some coordinators want to write.
    pub(super) fn written_by(
        &self,
        is_selected: impl Fn(NodeId) -> bool,
    ) -> impl Iterator<Item = (KeyspaceId, &str)> {
        let promises = self.promises.iter().filter(move |(txn, _)| is_selected(txn.coordinator));
        let branches = promises.flat_map(|(_, promise)| &promise.branches);
        branches.flat_map(|(space, branch)| branch.writes.iter().map(|op| (*space, op.key())))
    }

    pub(super) fn awaits(&self, coordinator: NodeId, at: Version) -> bool {
        self.awaiting(coordinator, at).next().is_some()
    }

    /// Returns a coordinator's transactions that were prepared up to a version, and lack its decision.
    pub(super) fn awaiting(&self, coordinator: NodeId, at: Version) -> impl Iterator<Item = TxnId> {
        let undecided = self.promises.iter().filter(move |(_, it)| !it.is_committed && it.version <= at);
        undecided.map(|(txn, _)| *txn).filter(move |txn| txn.coordinator == coordinator)
    }

    pub(super) fn transactions(&self) -> impl Iterator<Item = TxnId> {
        self.promises.keys().copied()
    }

    pub(super) fn writes_of(&self, txn: TxnId) -> impl Iterator<Item = (KeyspaceId, &str)> {
        let branches = self.promises.get(&txn).into_iter().flat_map(|promise| &promise.branches);
        branches.flat_map(|(space, branch)| branch.writes.iter().map(|op| (*space, op.key())))
    }

    /// Handles the end of a commit. Only one that a recovery has revoked is still prepared by then.
    pub(super) fn forget_commit(&mut self, txn: TxnId) {
        if let Some(promise) = self.promises.get_mut(&txn) {
            promise.is_committed = false;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.promises.is_empty()
    }

    /// Follows one record. Returns its transaction if that needs a new version, or with the decision if a
    /// branch has ended. The process's host reports unreadable records.
    fn follow(&mut self, process: ProcessId, record: Bytes) -> Option<(TxnId, Option<Decision>)> {
        let ProcessId::Keyspace(space) = process else {
            let is_decisive = process == ProcessId::Coordinator && !self.promises.is_empty();
            let record = is_decisive.then(|| CoordinatorRecord::from_bytes(record).ok())??;
            if let CoordinatorRecord::Ended { txn } = record {
                self.forget_commit(txn);
            }
            let CoordinatorRecord::Committed { txn, .. } = record else { return None };
            let was_committed = std::mem::replace(&mut self.promises.get_mut(&txn)?.is_committed, true);
            return (!was_committed).then_some((txn, None));
        };
        let (txn, decision) = match ParticipantRecord::from_bytes(record).ok()? {
            ParticipantRecord::Prepared { txn, work, peers, .. } => {
                let old = self.end(space, txn);
                let branch = Branch::new(work);
                self.holders.entry(space).or_default().insert(txn, &branch.locks);
                let promise = self.promises.entry(txn).or_default();
                promise.is_fenced = peers.iter().any(|peer| peer.id == LOCKS);
                promise.branches.insert(space, branch);
                return old.is_none().then_some((txn, None));
            }
            ParticipantRecord::Committed { txn } => (txn, Decision::Commit),
            ParticipantRecord::Aborted { txn } => (txn, Decision::Abort),
            ParticipantRecord::HeuristicDecision { txn, decision, .. } => (txn, decision),
            _ => return None,
        };
        self.end(space, txn).map(|_| (txn, Some(decision)))
    }

    fn end(&mut self, space: KeyspaceId, txn: TxnId) -> Option<Branch> {
        let branch = self.promises.get_mut(&txn)?.branches.remove(&space)?;
        if let Some(holders) = self.holders.get_mut(&space) {
            holders.remove(txn, &branch.locks);
            if holders.is_empty() {
                self.holders.remove(&space);
            }
        }
        Some(branch)
    }

    fn find(&self, space: KeyspaceId, search: impl FnOnce(&Holders) -> BTreeSet<TxnId>) -> BTreeSet<TxnId> {
        self.holders.get(&space).map(search).unwrap_or_default()
    }

    /// Same as [`Prepared::at`], for only some transactions.
    fn branches(
        &self,
        space: KeyspaceId,
        txns: BTreeSet<TxnId>,
    ) -> impl Iterator<Item = (TxnId, &Promise, &Branch)> {
        txns.into_iter().map(move |txn| {
            let promise = &self.promises[&txn];
            (txn, promise, &promise.branches[&space])
        })
    }

    fn at(&self, space: KeyspaceId) -> impl Iterator<Item = (TxnId, &Promise, &Branch)> {
        self.promises
            .iter()
            .filter_map(move |(txn, promise)| Some((*txn, promise, promise.branches.get(&space)?)))
    }

    fn undecided(
        &self,
        (own, at): (NodeId, Version),
        space: KeyspaceId,
        txns: BTreeSet<TxnId>,
    ) -> impl Iterator<Item = (TxnId, &Branch)> {
        let undecided = self.branches(space, txns).filter(move |(txn, promise, _)| {
            (txn.coordinator != own || promise.awaits_locks()) && promise.version <= at
        });
        undecided.map(|(txn, _, branch)| (txn, branch))
    }
}

impl Branch {
    fn new(work: Vec<Bytes>) -> Branch {
        let mut ops: Vec<KeyOp> = work.into_iter().flat_map(Vec::<KeyOp>::from_bytes).flatten().collect();
        let locks = Footprint::of(&ops);
        let reads = ops.iter().filter(|op| !op.writes() && !is_placement(op));
        let reads = reads.map(|op| (op.key().to_owned(), op.is_prefix())).collect();
        ops.retain(KeyOp::writes);
        ops.sort_by(|one, other| one.key().cmp(other.key()));
        Branch { locks, writes: ops, reads }
    }

    fn writes_to(&self, range: Range<'_>) -> &[KeyOp] {
        let rest = &self.writes[self.writes.partition_point(|op| range.is_after(op.key().as_bytes()))..];
        &rest[..rest.partition_point(|op| range.contains(op.key().as_bytes()))]
    }
}
