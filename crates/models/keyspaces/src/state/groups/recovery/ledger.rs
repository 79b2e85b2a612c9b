//! The *ledger*: a group's latest commits with each other group.
//!
//! Two-phase commit forgets a transaction as soon as all participants have it. Without a ledger, nobody could
//! tell a recovered group which commits it has lost. Each ledger is a ring without expiry, so it stops
//! changing when the other group fails, and is still complete however late the recovery comes.

use crate::state::{GroupId, KeyspaceId, Keyspaces, ProcessId, Version, decode};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use synod_protocols::commit::{ParticipantRecord, TxnId};
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

const LEDGERS: &[u8] = b"l";

/// Number of commits in a ledger. A survivor that lags by more gets an incomplete report, which says so.
pub(super) const COMMITS_MAX: u64 = 4_096;

/// Maximum number of keys that a group names for a transaction. The others are omitted.
const KEYS_MAX: usize = 4;

/// Length at which such a key is cut off, in bytes.
const KEY_BYTES_MAX: usize = 96;

/// A key by which the operator can recognise a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WrittenKey {
    /// The keyspace.
    pub space: KeyspaceId,
    /// The key, or the beginning of a long one.
    pub key: String,
}

wire_format!(struct WrittenKey { space, key });

/// A commit that one of two groups has coordinated, and the other has taken part in.
#[derive(Clone, Debug)]
pub(super) struct SharedCommit {
    pub(super) txn: TxnId,
    pub(super) version: Version,
    /// The participant's keyspaces. Its own ledger has one entry for each.
    pub(super) spaces: Vec<KeyspaceId>,
    /// Keys in the group that keeps the ledger.
    pub(super) keys: Vec<WrittenKey>,
}

wire_format!(struct SharedCommit { txn, version, spaces, keys });

/// The commits with one group.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    /// Ordered by their ids.
    pub(super) commits: Vec<SharedCommit>,
    /// Version up to which commits may be missing, because they were overwritten or lost.
    pub(super) complete_after: Version,
}

wire_format!(struct Ledger { commits, complete_after });

#[derive(Default)]
struct Head {
    count: u64,
    /// Highest version of the commits that were overwritten.
    overwritten: Version,
}

wire_format!(struct Head { count, overwritten });

impl Ledger {
    pub(super) fn find(&self, txn: TxnId) -> &[SharedCommit] {
        let rest = &self.commits[self.commits.partition_point(|it| it.txn < txn)..];
        &rest[..rest.partition_point(|it| it.txn == txn)]
    }

    pub(super) fn has(&self, txn: TxnId, space: KeyspaceId) -> bool {
        self.find(txn).iter().any(|it| it.spaces.contains(&space))
    }
}

impl Keyspaces {
    /// Records a new commit of this group's coordinator.
    pub(in crate::state) fn record_decision(
        &mut self,
        txn: TxnId,
        version: Version,
        participants: &[NodeId],
    ) -> Result<(), ModelError> {
        let mut groups = BTreeMap::<GroupId, Vec<KeyspaceId>>::new();
        for (group, space) in participants.iter().copied().filter_map(GroupId::of_participant) {
            groups.entry(group).or_default().push(space);
        }
        groups.into_iter().try_for_each(|(group, spaces)| {
            self.add_to_ledger(group, &SharedCommit { txn, version, spaces, keys: self.written_keys(txn) })
        })
    }

    /// Records the commits of other groups among a participant's records, before these are applied.
    pub(in crate::state) fn record_commits(
        &mut self,
        process: ProcessId,
        records: &[Bytes],
    ) -> Result<(), ModelError> {
        let (ProcessId::Keyspace(space), Some(_)) = (process, self.membership()) else { return Ok(()) };
        for record in records.iter().cloned().flat_map(ParticipantRecord::from_bytes) {
            if let ParticipantRecord::Committed { txn } = record
                && let Some(membership) = self.membership().filter(|it| it.coordinator != txn.coordinator)
                && let Some(group) = membership.layout.group_of(txn.coordinator).map(|it| it.id)
            {
                let version = self.timing.and_then(|timing| timing.commit).unwrap_or(self.version());
                let keys = self.written_keys(txn);
                self.add_to_ledger(group, &SharedCommit { txn, version, spaces: vec![space], keys })?;
            }
        }
        Ok(())
    }

    pub(in crate::state) fn forget_ledgers(&mut self) -> Result<(), ModelError> {
        self.remove_all(LEDGERS)
    }

    pub(super) fn remove_from_ledgers(&mut self, txns: &BTreeSet<TxnId>) -> Result<(), ModelError> {
        let groups: Vec<GroupId> =
            self.membership().iter().flat_map(|it| &it.layout.groups).map(|group| group.id).collect();
        for group in groups {
            for (slot, commit) in self.slots(group)? {
                if txns.contains(&commit.txn) {
                    self.table.remove(&slot);
                }
            }
        }
        Ok(())
    }

    pub(super) fn ledger(&self, group: GroupId) -> Result<Ledger, ModelError> {
        let mut commits: Vec<SharedCommit> =
            self.slots(group)?.into_iter().map(|(_, commit)| commit).collect();
        commits.sort_by_key(|commit| commit.txn);
        let complete_after = self.ledger_head(group)?.overwritten.max(self.recovery.resumed_at());
        Ok(Ledger { commits, complete_after })
    }

    /// Returns some of the keys that a prepared transaction writes in this group.
    pub fn written_keys(&self, txn: TxnId) -> Vec<WrittenKey> {
        let shortened = |(space, key): (KeyspaceId, &str)| {
            let beginning = (0..=KEY_BYTES_MAX.min(key.len())).rev().find_map(|end| key.get(..end));
            WrittenKey { space, key: beginning.unwrap_or_default().to_owned() }
        };
        self.prepared.writes_of(txn).take(KEYS_MAX).map(shortened).collect()
    }

    /// Returns the commits in a ledger, each with its key in the table.
    fn slots(&self, group: GroupId) -> Result<Vec<(Bytes, SharedCommit)>, ModelError> {
        let mut stored = Vec::new();
        self.table.scan_from(&head_key(group), &slot_key(group, 0), &mut |slot, value| {
            stored.push((slot, value.clone()));
            ControlFlow::Continue(())
        })?;
        stored.into_iter().map(|(slot, value)| Ok((slot, decode(value)?))).collect()
    }

    fn add_to_ledger(&mut self, group: GroupId, commit: &SharedCommit) -> Result<(), ModelError> {
        let mut head = self.ledger_head(group)?;
        let slot = slot_key(group, head.count % COMMITS_MAX);
        if let Some(old) = self.table.get(&slot)? {
            head.overwritten = head.overwritten.max(decode::<SharedCommit>(old)?.version);
        }
        head.count += 1;
        self.table.put(&slot, commit.to_bytes());
        self.table.put(&head_key(group), head.to_bytes());
        Ok(())
    }

    fn ledger_head(&self, group: GroupId) -> Result<Head, ModelError> {
        Ok(self.table.get(&head_key(group))?.map(decode).transpose()?.unwrap_or_default())
    }
}

fn head_key(group: GroupId) -> Vec<u8> {
    [LEDGERS, &group.0.to_be_bytes()].concat()
}

fn slot_key(group: GroupId, slot: u64) -> Vec<u8> {
    [&head_key(group)[..], &slot.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_replica::map::{AnyMap, MemoryState};
    use synod_replica::model::{DataModel, SharedMap};

    #[test]
    fn a_full_ledger_says_which_versions_it_has_overwritten() {
        let mut state = Keyspaces::open(SharedMap::new(AnyMap::new(MemoryState::default()))).unwrap();
        let participants = [GroupId(2).participant(KeyspaceId(1))];
        for number in 1..=COMMITS_MAX + 3 {
            let txn = TxnId { coordinator: NodeId(9), epoch: 1, number };
            state.record_decision(txn, Version(number), &participants).unwrap();
        }
        let ledger = state.ledger(GroupId(2)).unwrap();
        assert_eq!(ledger.complete_after, Version(3));
        assert!(ledger.commits.iter().map(|it| it.version.0).eq(4..=COMMITS_MAX + 3));
        assert!(state.ledger(GroupId(3)).unwrap().commits.is_empty());
    }
}
