//! A group's knowledge about its work with a recovered group.

use super::ledger::{Ledger, WrittenKey};
use crate::state::{Group, KeyspaceId, Keyspaces, LOCKS, Layout, Membership, ProcessId, Version};
use std::collections::BTreeMap;
use synod_protocols::commit::{ParticipantRecord, TxnId};
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

/// The part of a group's state that a recovered group needs. It must be read after the fence.
#[derive(Clone, Debug)]
pub struct Evidence {
    /// True if the sender has lost history too, and has not reconciled yet.
    pub is_suspended: bool,
    pub(super) layout: Box<Layout>,
    pub(super) clock: Version,
    /// See [`Transfer::is_frozen`](crate::Transfer::is_frozen).
    pub(super) is_frozen: bool,
    pub(super) ledger: Ledger,
    /// Its branches that wait for the recovered group's coordinator.
    pub(super) branches: Vec<OpenBranch>,
    /// The transactions for which its own coordinator does not presume an abort, in order.
    pub(super) remembered: Vec<TxnId>,
}

wire_format!(struct Evidence { is_suspended, layout, clock, is_frozen, ledger, branches, remembered });

/// A transaction's work at one keyspace that is prepared, or was resolved manually without a known outcome.
#[derive(Clone, Debug)]
pub(super) struct OpenBranch {
    pub(super) txn: TxnId,
    pub(super) space: KeyspaceId,
    /// A version that its commit would reach or exceed.
    pub(super) version: Version,
    /// The other participants. Only the coordinator's group knows them.
    pub(super) peers: Vec<NodeId>,
    pub(super) keys: Vec<WrittenKey>,
}

wire_format!(struct OpenBranch { txn, space, version, peers, keys });

impl Keyspaces {
    /// Returns the evidence for a recovered group. `membership` is that of this state.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn evidence(&self, membership: &Membership, recovered: &Group) -> Result<Evidence, ModelError> {
        let reported = self.recovery.report.iter().flat_map(|it| &it.transactions).map(|it| it.txn);
        let mut remembered: Vec<TxnId> = self.open_commits()?.into_keys().chain(reported).collect();
        remembered.sort_unstable();
        let mut branches = self.open_branches()?;
        branches.retain(|branch| branch.txn.coordinator == recovered.coordinator);
        Ok(Evidence {
            is_suspended: self.recovery.pending.is_some(),
            layout: Box::new(membership.layout.clone()),
            clock: self.version(),
            is_frozen: self.transfer.is_frozen,
            ledger: self.ledger(recovered.id)?,
            branches,
            remembered,
        })
    }

    pub(super) fn open_branches(&self) -> Result<Vec<OpenBranch>, ModelError> {
        let mut open = BTreeMap::new();
        for process in self.must_run.keys() {
            let ProcessId::Keyspace(space) = *process else { continue };
            for record in self.records(*process)?.into_iter().flat_map(ParticipantRecord::from_bytes) {
                match record {
                    ParticipantRecord::Prepared { txn, peers, .. }
                    | ParticipantRecord::HeuristicDecision { txn, peers, .. } => {
                        open.insert((txn, space), peers);
                    }
                    ParticipantRecord::Committed { txn }
                    | ParticipantRecord::Aborted { txn }
                    | ParticipantRecord::Damage { txn } => {
                        open.remove(&(txn, space));
                    }
                    _ => {}
                }
            }
        }
        let branches = open.into_iter().map(|((txn, space), peers)| OpenBranch {
            txn,
            space,
            version: self.prepared.version(txn).unwrap_or_default(),
            peers: peers.iter().map(|peer| peer.id).filter(|id| *id != LOCKS).collect(),
            keys: self.written_keys(txn),
        });
        Ok(branches.collect())
    }
}
