//! The recovery of one group from a single member, which may lack the end of the group's history.
//!
//! The other groups have acted on that history: they have committed transactions with the lost members, and
//! exchanged ranges with them. So the recovered group is *suspended* until it agrees with them again.
//!
//! 1. It gets a new key. Each other group [fences](fence) the old one, so the lost history cannot grow there.
//! 2. Each then sends its [`Evidence`]: its layout, open transactions and [ledger] of recent commits.
//! 3. The group derives a [`Reconciliation`] from that, applies it as one log entry, and serves again.
//!
//! Two-phase commit presumes that a transaction has aborted if its coordinator has no record of it. That is
//! wrong after a loss: the coordinator may have lost the record, or dropped it after an acknowledgement that
//! the participant has lost. So the group keeps a list of the [`Affected`] transactions, and
//! [corrects](Keyspaces::correct_presumed_abort) their aborts. If no group knows an outcome, the transaction
//! stays in doubt until the operator decides. So does one with an [external] participant or coordinator.
//!
//! A suspended group still fences others and sends evidence, so several groups can recover at the same time.

mod evidence;
mod external;
mod fence;
mod ledger;
mod outcomes;
mod ownership;
mod reconciliation;

pub use evidence::Evidence;
pub use external::Orphan;
pub use fence::{Fence, Predecessor, Succession};
pub use ledger::WrittenKey;
pub use outcomes::Affected;
pub use reconciliation::{Reconciliation, RecoveryReport};

use super::{GroupId, GroupKey, LayoutError};
use crate::state::{Keyspaces, Version, decode};
use synod_protocols::commit::{Decision, Message, TxnId};
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

const RECOVERY_KEY: &[u8] = b"f";

/// A command about the recovery of this group or of another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryCommand {
    /// Replaces the key of a recovered group.
    Fence {
        /// The keys, whose succession the proposer has verified.
        fence: Fence,
    },
    /// Ends the suspension of this group.
    Reconcile {
        /// The conclusions from the evidence.
        reconciliation: Reconciliation,
    },
    /// Decides a transaction whose outcome was lost.
    Decide {
        /// The transaction.
        txn: TxnId,
        /// The operator's decision.
        decision: Decision,
    },
    /// Suspends these members for good, because their group was recovered without them.
    Retire,
    /// Lists transactions as [`Orphan`]s.
    ListOrphans {
        /// The aborts that the leader has withheld, each with its participant.
        withheld: Vec<(TxnId, NodeId)>,
    },
}

wire_format!(enum RecoveryCommand {
    1 => Fence { fence },
    2 => Reconcile { reconciliation },
    3 => Decide { txn, decision },
    4 => Retire,
    5 => ListOrphans { withheld },
});

/// A recovery that has yet to reconcile with the other groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRecovery {
    /// [`Keyspaces::intact_until`] after the last entry that the survivor knew to be committed.
    pub intact_until: Version,
    /// The groups that the operator has declared lost for good.
    pub without: Vec<GroupId>,
}

wire_format!(struct PendingRecovery { intact_until, without });

/// A group's state of recoveries.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// Proof that this group has replaced its earlier members, if it was ever recovered.
    pub succession: Option<Succession>,
    /// Its recovery in progress.
    pub pending: Option<PendingRecovery>,
    /// The result of its last completed recovery.
    pub report: Option<RecoveryReport>,
    /// True after [`RecoveryCommand::Retire`].
    pub is_retired: bool,
    /// The transactions that were prepared here at the end of that recovery.
    inherited: Vec<TxnId>,
    /// One for each group that was ever recovered.
    fences: Vec<Fence>,
    /// `None` until the first recovery.
    suspects: Option<external::Suspects>,
    /// In the order in which they were listed.
    orphans: Vec<Orphan>,
}

wire_format!(struct Recovery {
    succession, pending, report, is_retired, inherited, fences, suspects, orphans
});

impl Recovery {
    /// True if this state continues that of a survivor.
    pub fn has_lost_history(&self) -> bool {
        self.suspects.is_some()
    }

    /// Returns the transactions with other systems that wait for the operator's decision.
    pub fn undecided_orphans(&self) -> impl Iterator<Item = &Orphan> {
        self.orphans.iter().filter(|it| it.decision.is_none())
    }

    /// Returns the transactions of the report that wait for the operator's decision.
    pub fn undecided(&self) -> impl Iterator<Item = &Affected> {
        self.report.iter().flat_map(|report| &report.transactions).filter(|it| it.decision.is_none())
    }

    /// Returns the version at which the last recovery has ended, or 0.
    pub(crate) fn resumed_at(&self) -> Version {
        self.report.as_ref().map_or(Version(0), |report| report.resumed_at)
    }

    /// Returns the version of a commit that its coordinator may have forgotten.
    pub(crate) fn commit_version(&self, txn: TxnId) -> Option<Version> {
        self.affected(txn).filter(|it| it.decision == Some(Decision::Commit)).map(|it| it.version)
    }

    fn orphan(&self, txn: TxnId) -> Option<&Orphan> {
        self.orphans.iter().find(|it| it.txn == txn)
    }

    fn affected(&self, txn: TxnId) -> Option<&Affected> {
        let all = &self.report.as_ref()?.transactions;
        all.binary_search_by_key(&txn, |it| it.txn).ok().map(|place| &all[place])
    }
}

impl Keyspaces {
    /// Returns this group's state of recoveries.
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// Returns the version up to which this state has, or has prepared, all writes to its ranges.
    pub fn intact_until(&self) -> Version {
        // The move of a frozen range may have ended already, and the other group may have written to it.
        self.frozen().map_or(self.version(), |moving| moving.id)
    }

    /// Gives the group a new key, and suspends it unless it is the only one. Call it only without a log.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn begin_recovery(
        &mut self,
        old: Predecessor,
        key: GroupKey,
        mut pending: PendingRecovery,
    ) -> Result<(), ModelError> {
        let Some(membership) = self.membership().cloned() else { return Ok(()) };
        let succession = Succession::after(self.recovery.succession.take(), membership.coordinator, old, key);
        if let Some(earlier) = &self.recovery.pending {
            pending.intact_until = earlier.intact_until;
        }

        self.recovery.set_fence(succession.fence(Vec::new()));
        self.recovery.succession = Some(succession);
        self.recovery.pending = self.division().map(|_| pending);
        self.store_recovery();
        self.install(membership.coordinator, membership.layout)
    }

    /// Returns the message to deliver to `to` in place of one that may presume an abort.
    pub(crate) fn correct_presumed_abort(&self, to: NodeId, mut message: Message) -> Option<Message> {
        match &mut message {
            Message::Decide { txn, decision, .. } if *decision == Decision::Abort => {
                if let Some(affected) = self.recovery.affected(*txn) {
                    *decision = affected.decision?;
                } else if let Some(orphan) = self.recovery.orphan(*txn)
                    && GroupId::of_participant(to).is_none()
                {
                    *decision = orphan.decision?;
                } else if self.is_suspect(*txn, to) {
                    return None;
                }
            }
            // A keyspace that has lost its vote would tell the others that the transaction has aborted.
            Message::Tell { txn, .. }
                if self.recovery.affected(*txn).is_some() || self.is_suspect(*txn, to) =>
            {
                return None;
            }
            _ => {}
        }
        Some(message)
    }

    /// True while no unowned key may be removed. A transaction from before the recovery may have been
    /// prepared on a range that has moved since, and it needs those values until it ends.
    pub(crate) fn must_delay_sweep(&self) -> bool {
        self.recovery.inherited.iter().any(|txn| self.is_prepared_anywhere(*txn))
    }

    /// Applies the command of the log entry `index`.
    pub(in crate::state) fn apply_to_recovery(
        &mut self,
        index: Index,
        command: RecoveryCommand,
    ) -> Result<Result<(), LayoutError>, ModelError> {
        let result = match (command, self.membership().cloned()) {
            (RecoveryCommand::ListOrphans { withheld }, _) => {
                withheld.into_iter().for_each(|(txn, participant)| self.maybe_list_orphan(txn, participant));
                Ok(())
            }
            (RecoveryCommand::Decide { txn, decision }, Some(membership))
                if self.recovery.affected(txn).is_some() =>
            {
                self.decide_lost(index, &membership, txn, decision)?
            }
            (RecoveryCommand::Decide { txn, decision }, _) => self.decide_orphan(index, txn, decision)?,
            (_, None) => return Ok(Err(LayoutError::SingleGroup)),
            (RecoveryCommand::Fence { fence }, Some(membership)) => self.fence(index, membership, fence)?,
            // The first group was recovered after it had sent this layout, and has not seen it.
            (RecoveryCommand::Reconcile { reconciliation }, _)
                if self.recovery.is_fenced_layout(&reconciliation.layout) =>
            {
                Err(LayoutError::Fenced)
            }
            (RecoveryCommand::Reconcile { reconciliation }, Some(membership)) => {
                self.reconcile(index, &membership, reconciliation).map(Ok)?
            }
            (RecoveryCommand::Retire, _) => {
                self.recovery.is_retired = true;
                Ok(())
            }
        };
        self.store_recovery();
        Ok(result)
    }

    /// Forgets all recoveries, for a restore. The operator's later decisions are not in the backup.
    pub(crate) fn forget_recovery(&mut self) {
        self.recovery = Recovery::default();
        self.table.remove(RECOVERY_KEY);
    }

    pub(super) fn load_recovery(&mut self) -> Result<(), ModelError> {
        self.recovery = self.table.get(RECOVERY_KEY)?.map(decode).transpose()?.unwrap_or_default();
        Ok(())
    }

    fn store_recovery(&mut self) {
        self.table.put(RECOVERY_KEY, self.recovery.to_bytes());
    }
}
