//! Listing of the transactions that are open or were resolved manually, as this member knows them.
//!
//! It reads the coordinator and the local keyspaces at one moment, and queries the databases afterwards.
//! Transactions of this cluster's coordinator that a database has prepared since that moment are omitted: the
//! coordinator's state does not include them.

use super::{participant_name, participant_names};
use crate::processes::ProcessHost;
use crate::state::LOCKS;
use crate::{GroupId, KeyspaceId, Keyspaces, Registry};
use litemap::LiteMap;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::commit::{Coordinator, Decision, HeuristicDecision, OpenTxn, Phase, TxnId};
use synod_protocols::{NodeId, Time};

/// The list of transactions.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The transactions, ordered by id.
    pub transactions: Vec<TransactionStatus>,
    /// Databases that could not be queried, with the reason.
    pub unreachable: Vec<UnreachableDatabase>,
}

/// A database that a [`Listing`] does not cover.
#[derive(Clone, Debug)]
pub struct UnreachableDatabase {
    /// Its name as a participant.
    pub name: String,
    /// The reason.
    pub why: String,
}

/// A lock of a transaction.
#[derive(Clone, Debug)]
pub struct HeldLock {
    /// Name of the participant.
    pub participant: String,
    /// The key, or the table of a database.
    pub key: String,
}

/// A transaction.
#[derive(Clone, Debug)]
pub struct TransactionStatus {
    /// The transaction.
    pub txn: TxnId,
    /// `coordinator` if this cluster coordinates the transaction, otherwise `participant`.
    pub role: &'static str,
    /// One of [`STATES`].
    pub state: &'static str,
    /// Names of the participants, as far as known.
    pub participants: Vec<String>,
    /// Names of the processes whose answers the transaction waits for.
    pub waits_for: Vec<String>,
    /// Endpoints of the coordinator, if it belongs to another cluster and is known here.
    pub coordinator_at: Vec<String>,
    /// Locks, each with its participant.
    pub locks: Vec<HeldLock>,
    /// Time since this member learned of the transaction, or since a database prepared it.
    pub age: Duration,
    /// True if a participant has prepared the transaction, and the decision is not known here.
    pub is_in_doubt: bool,
    /// State of the branches, by participant.
    pub branches: Vec<BranchStatus>,
}

/// A transaction's branch at one participant.
#[derive(Clone, Debug)]
pub struct BranchStatus {
    /// Name of the participant.
    pub participant: String,
    /// State of the branch.
    pub state: BranchState,
}

/// State of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BranchState {
    /// Prepared to commit.
    Prepared {
        /// Time since it was prepared.
        age: Duration,
    },
    /// Resolved manually, and not confirmed by the coordinator yet.
    HeuristicDecision {
        /// The heuristic decision.
        here: Decision,
    },
    /// Heuristic damage: the branch has ended differently than the coordinator decided.
    Damaged {
        /// Outcome at the participant. `None` if the branch has disappeared from a database.
        here: Option<Decision>,
        /// The coordinator's decision.
        decided: Decision,
    },
}

impl TransactionStatus {
    /// True if the transaction is open: it holds locks, or a participant does not know the decision yet.
    pub fn is_open(&self) -> bool {
        self.state != DAMAGED && self.state != HEURISTIC
    }

    /// True if there is heuristic damage at a participant.
    pub fn is_damaged(&self) -> bool {
        self.branches.iter().any(|branch| matches!(branch.state, BranchState::Damaged { .. }))
    }
}

/// State of a transaction of which only prepared participants are known, not its coordinator.
const PREPARED: &str = "prepared";
/// State of a transaction that an operator has decided at a participant.
const HEURISTIC: &str = "heuristic";
/// State of a transaction that an operator has decided differently from its coordinator.
const DAMAGED: &str = "damaged";
/// All states in which a transaction can be shown.
pub const STATES: [&str; 7] = ["open", "preparing", "alone", "committing", PREPARED, HEURISTIC, DAMAGED];

/// Returns the name of a coordinator's phase.
pub(super) fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Open => "open",
        Phase::Preparing => "preparing",
        Phase::Alone => "alone",
        Phase::Committing => "committing",
    }
}

/// State of the transactions in one database.
#[derive(Clone, Debug)]
pub struct DatabaseState {
    /// Transactions in doubt.
    pub prepared: Vec<PreparedBranch>,
    /// Heuristic decisions that are not confirmed by the coordinator yet.
    pub heuristics: Vec<HeuristicDecision>,
    /// Committed transactions of which the database has neither a prepared transaction nor a mark.
    pub lost: Vec<TxnId>,
}

/// A transaction that is prepared in a database.
#[derive(Clone, Debug)]
pub struct PreparedBranch {
    /// The transaction.
    pub txn: TxnId,
    /// Time since it was prepared.
    pub age: Duration,
    /// Tables in which it holds locks.
    pub tables: Vec<String>,
}

/// A [`Listing`] that may still lack the databases, and the endpoints of other clusters.
#[derive(Debug)]
pub struct PartialListing {
    /// Time at which the coordinator and the keyspaces were read.
    read_at: Time,
    names: LiteMap<NodeId, String>,
    /// Id of this cluster's coordinator.
    own: NodeId,
    /// True if that coordinator is running, so the list of its open transactions is complete.
    knows_own: bool,
    transactions: BTreeMap<TxnId, TransactionStatus>,
    /// The branches at keyspaces that wait for their coordinators.
    in_doubt: Vec<(KeyspaceId, TxnId)>,
    unreachable: Vec<UnreachableDatabase>,
}

impl PartialListing {
    pub(super) fn new(now: Time, processes: &ProcessHost, registry: &Registry) -> PartialListing {
        let mut listing = PartialListing {
            read_at: now,
            names: participant_names(registry).map(|(id, name)| (id, name.to_owned())).collect(),
            own: processes.coordinator_id(),
            knows_own: processes.coordinator().is_some(),
            transactions: BTreeMap::new(),
            in_doubt: Vec::new(),
            unreachable: Vec::new(),
        };
        let is_implicit = |id: NodeId| id == LOCKS || GroupId::of_participant(id).is_some();
        for open in processes.coordinator().into_iter().flat_map(Coordinator::transactions) {
            // The registry lacks the locks, and the keyspaces in other groups.
            for id in open.participants.iter().filter(|id| is_implicit(**id)) {
                listing.names.insert(*id, participant_name(registry, *id));
            }
            listing.add_open(open);
        }
        for (space, participant) in processes.participants() {
            let id = NodeId(space.0);
            // A dropped keyspace's process may still be running for a while.
            if !listing.names.contains_key(&id) {
                continue;
            }
            for doubt in participant.in_doubt() {
                listing.add_prepared(id, doubt.txn, now.since(doubt.since));
                listing.in_doubt.push((space, doubt.txn));
            }
            participant.heuristics().into_iter().for_each(|one| listing.add_heuristic(id, one));
            for (key, txn) in participant.locks() {
                listing.add_lock(id, txn, key);
            }
        }
        listing
    }

    fn name(&self, id: NodeId) -> String {
        self.names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }

    /// Returns the entry of a transaction. Creates it in the state `prepared` if it does not exist.
    fn entry(&mut self, txn: TxnId) -> &mut TransactionStatus {
        let is_own = txn.coordinator == self.own;
        self.transactions.entry(txn).or_insert_with(|| TransactionStatus {
            txn,
            role: if is_own { "coordinator" } else { "participant" },
            state: PREPARED,
            participants: Vec::new(),
            waits_for: Vec::new(),
            coordinator_at: Vec::new(),
            locks: Vec::new(),
            age: Duration::ZERO,
            is_in_doubt: false,
            branches: Vec::new(),
        })
    }

    /// Adds an open transaction of this cluster's coordinator.
    fn add_open(&mut self, open: OpenTxn) {
        let age = self.read_at.since(open.since);
        let participants = open.participants.iter().map(|id| self.name(*id)).collect();
        let waits_for = open.waits_for.iter().map(|id| self.name(*id)).collect();
        let status = self.entry(open.txn);
        (status.state, status.age) = (phase_name(open.phase), age);
        (status.participants, status.waits_for) = (participants, waits_for);
    }

    fn add_branch(&mut self, id: NodeId, txn: TxnId, state: BranchState) -> &mut TransactionStatus {
        let participant = self.name(id);
        let status = self.entry(txn);
        if !status.participants.contains(&participant) {
            status.participants.push(participant.clone());
        }
        status.branches.push(BranchStatus { participant, state });
        status
    }

    fn add_prepared(&mut self, id: NodeId, txn: TxnId, age: Duration) {
        let status = self.add_branch(id, txn, BranchState::Prepared { age });
        status.age = status.age.max(age);
    }

    fn add_heuristic(&mut self, id: NodeId, one: HeuristicDecision) {
        let HeuristicDecision { txn, decision: here, is_damage } = one;
        let decided = if here == Decision::Commit { Decision::Abort } else { Decision::Commit };
        self.add_branch(
            id,
            txn,
            match is_damage {
                true => BranchState::Damaged { here: Some(here), decided },
                false => BranchState::HeuristicDecision { here },
            },
        );
    }

    /// Adds a lock if its transaction is listed. Locks of unprepared transactions are short-lived, and are
    /// only shown by the cluster that coordinates them.
    fn add_lock(&mut self, id: NodeId, txn: TxnId, key: String) {
        let participant = self.name(id);
        if let Some(status) = self.transactions.get_mut(&txn) {
            status.locks.push(HeldLock { participant, key });
        }
    }

    /// Adds the endpoints of the coordinators in other clusters, as far as they can be read. It is safe to
    /// repeat.
    pub fn add_contacts(&mut self, state: &Keyspaces) {
        for (space, txn) in &self.in_doubt {
            if let Ok(Some(contact)) = state.contact(*space, txn.coordinator) {
                self.transactions.entry(*txn).and_modify(|status| status.coordinator_at = contact.endpoints);
            }
        }
    }

    /// Adds the state of a database, which has arrived at `now`.
    pub fn add_database(&mut self, now: Time, id: NodeId, state: DatabaseState) {
        let later = now.since(self.read_at);
        let is_too_late = |one: &PreparedBranch| {
            let is_open = !self.knows_own || self.transactions.contains_key(&one.txn);
            one.txn.coordinator == self.own && !is_open && one.age <= later
        };
        let in_doubt: Vec<PreparedBranch> =
            state.prepared.into_iter().filter(|one| !is_too_late(one)).collect();
        for one in in_doubt {
            self.add_prepared(id, one.txn, one.age);
            one.tables.into_iter().for_each(|table| self.add_lock(id, one.txn, format!("rows of {table}")));
        }
        state.heuristics.into_iter().for_each(|one| self.add_heuristic(id, one));
        for txn in state.lost {
            let damaged = BranchState::Damaged { here: None, decided: Decision::Commit };
            self.add_branch(id, txn, damaged);
        }
    }

    /// Adds a database that could not be queried, with the reason.
    pub fn add_unreachable(&mut self, id: NodeId, why: String) {
        self.unreachable.push(UnreachableDatabase { name: self.name(id), why });
    }

    /// Takes the listing.
    pub fn finish(&mut self) -> Listing {
        let mut transactions: Vec<TransactionStatus> =
            std::mem::take(&mut self.transactions).into_values().collect();
        for status in transactions.iter_mut().filter(|status| status.state == PREPARED) {
            let is_prepared = |branch: &BranchStatus| matches!(branch.state, BranchState::Prepared { .. });
            if status.branches.iter().any(is_prepared) {
                status.is_in_doubt = true;
                status.waits_for = vec![self.name(status.txn.coordinator)];
            } else {
                status.state = if status.is_damaged() { DAMAGED } else { HEURISTIC };
            }
        }
        Listing { transactions, unreachable: std::mem::take(&mut self.unreachable) }
    }
}
