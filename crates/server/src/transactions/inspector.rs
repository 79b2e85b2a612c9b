//! The inspector: lists transactions that are open or were resolved manually, as this member knows them.
//!
//! It reads the coordinator and the local keyspaces at one moment, and queries the databases afterwards.
//! Transactions of this cluster's coordinator that a database has prepared since that moment are omitted: the
//! coordinator's state does not include them.

use super::adapters::DatabaseState;
use super::host::Host;
use crate::participants::InDoubt;
use litemap::LiteMap;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_keyspaces::KeyspaceId;
use synod_protocols::commit::{Coordinator, Decision, HeuristicDecision, OpenTxn, Phase, TxnId};
use synod_protocols::{NodeId, Time};
use synod_runtime::task::spawn_local;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Channel to the client that requested the list.
pub(crate) type ListingSender = oneshot::Sender<Listing>;

/// The list of transactions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) transactions: Vec<Seen>,
    /// Databases that could not be queried, with the reason.
    pub(crate) not_asked: Vec<(String, String)>,
}

/// A transaction.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) txn: TxnId,
    /// `coordinator` if this cluster coordinates the transaction, otherwise `participant`.
    pub(crate) role: &'static str,
    pub(crate) state: &'static str,
    /// Names of the participants, as far as known.
    pub(crate) participants: Vec<String>,
    /// Names of the processes whose answers the transaction waits for.
    pub(crate) waits_for: Vec<String>,
    /// Endpoints of the coordinator, if it belongs to another cluster and is known here.
    pub(crate) coordinator_at: Vec<String>,
    /// Locks, each with its participant.
    pub(crate) locks: Vec<(String, String)>,
    pub(crate) age: Duration,
    /// True if a participant has prepared the transaction, and the decision is not known here.
    pub(crate) is_in_doubt: bool,
    /// State of the branches, by participant.
    pub(crate) branches: Vec<SeenBranch>,
}

/// A transaction's branch at one participant.
#[derive(Clone, Debug)]
pub(crate) struct SeenBranch {
    pub(crate) participant: String,
    pub(crate) state: BranchState,
}

/// State of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BranchState {
    /// Prepared to commit, for this long.
    Prepared { age: Duration },
    /// Resolved manually, and not confirmed by the coordinator yet.
    HeuristicDecision { here: Decision },
    /// Heuristic damage: the branch has ended differently than the coordinator decided. `here` is `None` if
    /// the branch has disappeared from a database.
    Damaged { here: Option<Decision>, decided: Decision },
}

impl Seen {
    /// True if the transaction is open: it holds locks, or a participant does not know the decision yet.
    pub(crate) fn is_open(&self) -> bool {
        self.state != DAMAGED && self.state != HEURISTIC
    }

    /// True if there is heuristic damage at a participant.
    pub(crate) fn is_damaged(&self) -> bool {
        self.branches.iter().any(|branch| matches!(branch.state, BranchState::Damaged { .. }))
    }
}

/// State of a transaction of which only prepared participants are known, not its coordinator.
const PREPARED: &str = "prepared";
/// State of a transaction that an operator has decided at a participant.
const HEURISTIC: &str = "by-hand";
/// State of a transaction that an operator has decided differently from its coordinator.
const DAMAGED: &str = "damaged";
/// All states in which a transaction can be shown.
#[cfg(test)]
pub(crate) const STATES: [&str; 7] =
    ["open", "preparing", "alone", "committing", PREPARED, HEURISTIC, DAMAGED];

/// Returns the name of a coordinator's phase.
pub(super) fn state(phase: Phase) -> &'static str {
    match phase {
        Phase::Open => "open",
        Phase::Preparing => "preparing",
        Phase::Alone => "alone",
        Phase::Committing => "committing",
    }
}

impl Host {
    /// Sends the list when all databases have answered or timed out.
    pub(super) fn look(&mut self, now: Time, answer: ListingSender) {
        let sketch = self.sketch(now);
        let mut asked = {
            let state = self.member.state();
            self.adapters.ask_all(state.registry())
        };
        let begun = Instant::now();
        spawn_local(async move {
            let mut sketch = sketch;
            while let Some(said) = asked.join_next().await {
                match said {
                    Ok((id, Ok(state))) => sketch.add_database(id, state, begun.elapsed()),
                    Ok((id, Err(why))) => sketch.not_asked.push((sketch.name(id), why)),
                    // The member stops.
                    Err(_) => return,
                }
            }
            // Ignore send errors: the client has disconnected.
            let _ = answer.send(sketch.finish());
        });
    }

    fn sketch(&self, now: Time) -> Sketch {
        let mut sketch = Sketch {
            names: self.names(),
            own: self.processes.coordinator_id(),
            knows_own: self.processes.coordinator().is_some(),
            seen: BTreeMap::new(),
            not_asked: Vec::new(),
        };
        for open in self.processes.coordinator().into_iter().flat_map(Coordinator::transactions) {
            let age = self.processes.age(now, open.txn).unwrap_or_default();
            sketch.add_open(open, age);
        }
        for (space, participant) in self.processes.participants() {
            let id = NodeId(space.0);
            // A dropped keyspace's process may still be running for a while.
            if !sketch.names.contains_key(&id) {
                continue;
            }
            for doubt in participant.in_doubt() {
                sketch.add_prepared(id, doubt.txn, now.since(doubt.since));
                sketch.seen(doubt.txn).coordinator_at = self.coordinator_at(space, doubt.txn.coordinator);
            }
            participant.heuristics().into_iter().for_each(|one| sketch.add_heuristic(id, one));
            for (key, txn) in participant.locks() {
                sketch.add_lock(id, txn, key);
            }
        }
        sketch
    }

    /// Returns the endpoints through which a keyspace reaches a coordinator in another cluster.
    fn coordinator_at(&self, space: KeyspaceId, coordinator: NodeId) -> Vec<String> {
        let state = self.member.state();
        let contact = state.keyspaces().contact(space, coordinator).ok().flatten();
        contact.map(|contact| contact.endpoints).unwrap_or_default()
    }
}

/// An incomplete [`Listing`].
struct Sketch {
    names: LiteMap<NodeId, String>,
    /// Id of this cluster's coordinator.
    own: NodeId,
    /// True if that coordinator is running, so the list of its open transactions is complete.
    knows_own: bool,
    seen: BTreeMap<TxnId, Seen>,
    not_asked: Vec<(String, String)>,
}

impl Sketch {
    fn name(&self, id: NodeId) -> String {
        self.names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }

    /// Returns the entry of a transaction. Creates it in the state `prepared` if it does not exist.
    fn seen(&mut self, txn: TxnId) -> &mut Seen {
        let is_own = txn.coordinator == self.own;
        self.seen.entry(txn).or_insert_with(|| Seen {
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
    fn add_open(&mut self, open: OpenTxn, age: Duration) {
        let participants = open.participants.iter().map(|id| self.name(*id)).collect();
        let waits_for = open.waits_for.iter().map(|id| self.name(*id)).collect();
        let seen = self.seen(open.txn);
        (seen.state, seen.age) = (state(open.phase), age);
        (seen.participants, seen.waits_for) = (participants, waits_for);
    }

    fn add_branch(&mut self, id: NodeId, txn: TxnId, state: BranchState) -> &mut Seen {
        let participant = self.name(id);
        let seen = self.seen(txn);
        if !seen.participants.contains(&participant) {
            seen.participants.push(participant.clone());
        }
        seen.branches.push(SeenBranch { participant, state });
        seen
    }

    fn add_prepared(&mut self, id: NodeId, txn: TxnId, age: Duration) {
        let seen = self.add_branch(id, txn, BranchState::Prepared { age });
        seen.age = seen.age.max(age);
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
        if let Some(seen) = self.seen.get_mut(&txn) {
            seen.locks.push((participant, key));
        }
    }

    /// Adds the state of a database, which was read `later` than the rest.
    fn add_database(&mut self, id: NodeId, state: DatabaseState, later: Duration) {
        let is_too_late = |one: &InDoubt| {
            let is_open = !self.knows_own || self.seen.contains_key(&one.txn);
            one.txn.coordinator == self.own && !is_open && one.age <= later
        };
        let in_doubt: Vec<InDoubt> = state.in_doubt.into_iter().filter(|one| !is_too_late(one)).collect();
        for one in in_doubt {
            self.add_prepared(id, one.txn, one.age);
            one.locks.into_iter().for_each(|table| self.add_lock(id, one.txn, format!("rows of {table}")));
        }
        state.heuristics.into_iter().for_each(|one| self.add_heuristic(id, one));
        for txn in state.lost {
            let damaged = BranchState::Damaged { here: None, decided: Decision::Commit };
            self.add_branch(id, txn, damaged);
        }
    }

    fn finish(mut self) -> Listing {
        let mut transactions: Vec<Seen> = std::mem::take(&mut self.seen).into_values().collect();
        for seen in transactions.iter_mut().filter(|seen| seen.state == PREPARED) {
            let is_prepared = |branch: &SeenBranch| matches!(branch.state, BranchState::Prepared { .. });
            if seen.branches.iter().any(is_prepared) {
                seen.is_in_doubt = true;
                seen.waits_for = vec![self.name(seen.txn.coordinator)];
            } else {
                seen.state = if seen.is_damaged() { DAMAGED } else { HEURISTIC };
            }
        }
        Listing { transactions, not_asked: self.not_asked }
    }
}
