//! Transactions with databases, services and other clusters after a recovery, also in a cluster of one group.
//!
//! These systems keep no ledger, so no evidence shows how the lost history has ended a transaction with them.
//! An abort may be wrong, and is therefore *withheld*, if it is
//!
//! - for an external participant, about an unknown transaction from before the recovery, or
//! - for a keyspace that had prepared a transaction with an external participant or coordinator by then.
//!
//! A participant in doubt keeps asking. So the leader learns of each such transaction however late its
//! participant comes back, and lists it as an [`Orphan`]. The operator's decision then replaces the aborts.

use crate::state::{GroupId, KeyspaceId, Keyspaces, LOCKS, LayoutError};
use synod_protocols::commit::{CoordinatorRecord, Decision, TxnId};
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

/// A transaction with an external participant or coordinator, whose outcome a recovery may have lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphan {
    /// The transaction.
    pub txn: TxnId,
    /// The operator's decision, once there is one.
    pub decision: Option<Decision>,
    /// The participants that have asked for it.
    pub participants: Vec<NodeId>,
}

wire_format!(struct Orphan { txn, decision, participants });

impl Orphan {
    /// Maximum number of undecided orphans that were first reported by the same participant. Others stay in
    /// doubt without being listed until there is room. Decided ones are kept, because a participant may ask
    /// at any later time, and only an administrator can add to them.
    pub(crate) const LISTED_MAX: usize = 256;
    /// The same for all participants together.
    const ALL_LISTED_MAX: usize = 1_024;
    /// Maximum number of participants that are named for an orphan. The others get its decision too.
    const PARTICIPANTS_MAX: usize = 16;
}

/// The transactions for which the last recovery has made an abort unreliable.
#[derive(Clone, Debug)]
pub(super) struct Suspects {
    /// Upper bound of the ids that this coordinator has used in its lost history.
    last: TxnId,
    /// The exceptions: its commits that the survivor has, in order. Only an outdated question aborts them.
    recorded: Vec<TxnId>,
    /// The suspects that were prepared at keyspaces here, in order.
    prepared: Vec<TxnId>,
}

wire_format!(struct Suspects { last, recorded, prepared });

impl Keyspaces {
    /// Stops presuming aborts for the transactions with other systems that the lost history may have
    /// committed. `epoch` is the last one that `coordinator` may have used. Call it only without a log.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn withhold_lost_aborts(&mut self, coordinator: NodeId, epoch: u64) -> Result<(), ModelError> {
        let recorded = self.open_commits()?;
        let mut prepared = Vec::new();
        for branch in self.open_branches()? {
            let is_suspect = if branch.txn.coordinator == coordinator {
                // With several groups, the reconciliation covers all of the group's own transactions.
                self.division().is_none()
                    && !recorded.contains_key(&branch.txn)
                    && branch.peers.iter().any(|peer| self.is_external_participant(*peer))
            } else {
                self.membership().is_none_or(|it| it.layout.group_of(branch.txn.coordinator).is_none())
            };
            prepared.extend(is_suspect.then_some(branch.txn));
        }

        let last = TxnId { coordinator, epoch, number: u64::MAX };
        self.recovery.suspects = Some(Suspects { last, recorded: recorded.into_keys().collect(), prepared });
        self.store_recovery();
        Ok(())
    }

    /// True if an abort for this participant may contradict the lost history.
    pub(super) fn is_suspect(&self, txn: TxnId, participant: NodeId) -> bool {
        let Some(Suspects { last, recorded, prepared }) = &self.recovery.suspects else { return false };
        if !self.is_external_participant(participant) {
            return prepared.binary_search(&txn).is_ok() && self.is_prepared(KeyspaceId(participant.0), txn);
        }
        txn.coordinator == last.coordinator
            && txn <= *last
            && recorded.binary_search(&txn).is_err()
            // The reconciliation has examined these.
            && !self.recovery.inherited.contains(&txn)
    }

    /// True if the list of orphans lacks this participant of a transaction, and has room for it.
    pub(crate) fn is_new_orphan(&self, txn: TxnId, participant: NodeId) -> bool {
        let recovery = &self.recovery;
        let is_missing = match recovery.orphan(txn) {
            Some(Orphan { participants, .. }) => {
                participants.len() < Orphan::PARTICIPANTS_MAX && !participants.contains(&participant)
            }
            None => {
                let own =
                    recovery.undecided_orphans().filter(|it| it.participants.first() == Some(&participant));
                own.count() < Orphan::LISTED_MAX
                    && recovery.undecided_orphans().count() < Orphan::ALL_LISTED_MAX
            }
        };
        is_missing && recovery.affected(txn).is_none() && self.is_suspect(txn, participant)
    }

    pub(super) fn maybe_list_orphan(&mut self, txn: TxnId, participant: NodeId) {
        if !self.is_new_orphan(txn, participant) {
            return;
        }
        let orphans = &mut self.recovery.orphans;
        match orphans.iter_mut().find(|it| it.txn == txn) {
            Some(orphan) => orphan.participants.push(participant),
            None => orphans.push(Orphan { txn, decision: None, participants: vec![participant] }),
        }
    }

    pub(super) fn decide_orphan(
        &mut self,
        index: Index,
        txn: TxnId,
        decision: Decision,
    ) -> Result<Result<(), LayoutError>, ModelError> {
        match self.recovery.orphans.iter_mut().find(|it| it.txn == txn) {
            Some(it) if it.decision == Some(decision) => return Ok(Ok(())),
            Some(it) if it.decision.is_none() => it.decision = Some(decision),
            _ => return Ok(Err(LayoutError::NotUndecided)),
        }

        // Reads do not wait for this coordinator's transactions, so the commit must take effect in all
        // keyspaces at once, and at a new version.
        let is_own = self.recovery.suspects.as_ref().is_some_and(|it| it.last.coordinator == txn.coordinator);
        if decision == Decision::Commit && is_own && self.is_prepared_anywhere(txn) {
            let spaces = self.registry.keyspaces().filter(|space| self.is_prepared(space.id, txn));
            let participants = spaces.map(|space| NodeId(space.id.0)).collect();
            let records = vec![CoordinatorRecord::Committed { txn, participants }.to_bytes()];
            let version = self.tick();
            self.commit_promise(txn, version);
            self.follow_decisions(&records)?;
            self.restart_coordinator(index, records)?;
        }
        Ok(Ok(()))
    }

    /// The registry cannot tell, because the lost history may have registered the participant.
    fn is_external_participant(&self, id: NodeId) -> bool {
        id != LOCKS
            && GroupId::of_participant(id).is_none()
            && self.registry.keyspace_on_log(KeyspaceId(id.0)).is_none()
    }
}
