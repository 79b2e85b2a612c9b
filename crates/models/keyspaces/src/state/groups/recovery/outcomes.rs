//! The outcomes of the transactions that a recovered group has open, or lacks.
//!
//! - A transaction has **committed** if any group has a record of that.
//! - It has **aborted** if a group that would have such a record has none, and is not in doubt either.
//! - Otherwise its outcome is **unknown**. Its client may have been told that it has committed.
//!
//! The survivor's own record of a commit is the exception, because its log may end with entries that never
//! reached a quorum. A later leader has then presumed an abort. If a participant has acted on that, the
//! commit is *revoked*, since completing it would apply half of a transaction that no client has seen.

use super::evidence::{Evidence, OpenBranch};
use super::ledger::{Ledger, WrittenKey};
use crate::state::{GroupId, GroupState, KeyspaceId, Keyspaces, Layout, Version};
use std::collections::{BTreeMap, BTreeSet};
use synod_protocols::commit::{Decision, TxnId};
use synod_protocols::{NodeId, wire_format};
use synod_replica::model::ModelError;

/// A transaction that the lost history has, or may have, continued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Affected {
    /// The transaction.
    pub txn: TxnId,
    /// Its outcome. `None` until the operator decides.
    pub decision: Option<Decision>,
    /// Version of its commit, or 0.
    pub version: Version,
    /// True if no participant has lost its work. Otherwise a commit is, or may be, half applied.
    pub is_whole: bool,
    /// The participants that had yet to learn the outcome at the recovery.
    pub waiting: Vec<NodeId>,
    /// Some of the keys in the work that was not lost.
    pub keys: Vec<WrittenKey>,
}

wire_format!(struct Affected { txn, decision, version, is_whole, waiting, keys });

/// The knowledge of all groups about one transaction.
#[derive(Default)]
struct Traces {
    commit: Option<Version>,
    /// The participants that are in doubt.
    prepared: BTreeSet<NodeId>,
    /// The participants that need the outcome from this group or its coordinator, if that is known.
    expected: Option<Vec<NodeId>>,
    /// True if this group's coordinator has recorded the commit.
    is_recorded: bool,
    /// A version that a commit would have reached.
    floor: Version,
    keys: BTreeSet<WrittenKey>,
}

/// The sources from which a recovered group derives outcomes.
pub(super) struct Inquiry<'a> {
    pub(super) state: &'a Keyspaces,
    pub(super) coordinator: NodeId,
    /// The layout with which the group continues.
    pub(super) layout: &'a Layout,
    pub(super) evidence: &'a BTreeMap<GroupId, Evidence>,
    /// The group's own ledgers.
    pub(super) ledgers: BTreeMap<GroupId, Ledger>,
    /// Version after which the group's own commits may lack a quorum.
    pub(super) intact_until: Version,
}

impl Inquiry<'_> {
    /// Returns the transactions for which an abort must not be presumed, in order.
    pub(super) fn affected(&self) -> Result<Vec<Affected>, ModelError> {
        let mut affected = Vec::new();
        for (txn, mut traces) in self.traces()? {
            self.add_commits(txn, &mut traces);
            if traces.commit.is_none() && self.may_leave_to_coordinator(txn, &traces) {
                continue;
            }

            let is_revoked = self.has_aborted_elsewhere(txn, &traces)?;
            let commit = traces.commit.filter(|_| !is_revoked);
            let expected = || traces.expected.iter().flatten().copied();
            let is_whole = traces.expected.is_some() && expected().all(|id| self.has_work(txn, &traces, id));
            let external = expected().filter(|id| self.is_external(*id));
            affected.push(Affected {
                txn,
                decision: if is_revoked { Some(Decision::Abort) } else { commit.map(|_| Decision::Commit) },
                version: commit.unwrap_or_default(),
                is_whole,
                waiting: traces.prepared.iter().copied().chain(external).collect(),
                keys: traces.keys.iter().cloned().collect(),
            });
        }
        Ok(affected)
    }

    /// Collects the transactions that are open in any group, or missing in this one.
    fn traces(&self) -> Result<BTreeMap<TxnId, Traces>, ModelError> {
        let mut all = BTreeMap::<TxnId, Traces>::new();
        for branch in self.state.open_branches()? {
            let id = NodeId(branch.space.0);
            if self.layout.group_of(branch.txn.coordinator).is_some() && !self.is_dropped(branch.space) {
                let traces = all.entry(branch.txn).or_default();
                traces.add_branch(id, &branch);
                let is_own = branch.txn.coordinator == self.coordinator;
                traces.expected = is_own.then(|| branch.peers.into_iter().chain([id]).collect());
            }
        }
        for (txn, participants) in self.state.open_commits()? {
            let traces = all.entry(txn).or_default();
            traces.commit = Some(self.state.decided_version(txn)?.unwrap_or(traces.floor));
            traces.expected = Some(participants);
            traces.is_recorded = true;
        }

        for (group, evidence) in self.evidence {
            for branch in &evidence.branches {
                all.entry(branch.txn).or_default().add_branch(group.participant(branch.space), branch);
            }
            let Some(own) = self.ledgers.get(group) else { continue };
            for commit in evidence.ledger.commits.iter().filter(|it| it.version > own.complete_after) {
                if !commit.spaces.iter().all(|space| own.has(commit.txn, *space)) {
                    all.entry(commit.txn).or_default();
                }
            }
        }
        Ok(all)
    }

    fn add_commits(&self, txn: TxnId, traces: &mut Traces) {
        let others = || self.evidence.values().flat_map(|it| it.ledger.find(txn));
        for commit in others().chain(self.ledgers.values().flat_map(|it| it.find(txn))) {
            traces.commit.get_or_insert(commit.version);
            traces.keys.extend(commit.keys.iter().cloned());
        }
        traces.commit = traces.commit.or(self.state.recovery.commit_version(txn));
        if let Some(decision) = others().next().filter(|_| txn.coordinator != self.coordinator) {
            traces.expected = Some(decision.spaces.iter().map(|space| NodeId(space.0)).collect());
        }
    }

    /// True if the coordinator's answer will be right, for a transaction of which no group has a commit.
    fn may_leave_to_coordinator(&self, txn: TxnId, traces: &Traces) -> bool {
        let would_remember = |it: &Evidence| !it.is_suspended && it.ledger.complete_after < traces.floor;
        if txn.coordinator == self.coordinator {
            let unprepared = traces.expected.iter().flatten().filter(|id| !traces.prepared.contains(id));
            let mut groups = unprepared.filter_map(|id| self.evidence.get(&GroupId::of_participant(*id)?.0));
            return groups.any(would_remember);
        }

        let Some(group) = self.layout.group_of(txn.coordinator) else { return true };
        match self.evidence.get(&group.id) {
            // A suspended coordinator makes its own inquiry, which finds this branch.
            Some(it) => it.is_suspended || it.remembered.binary_search(&txn).is_ok() || would_remember(it),
            // A lost coordinator gives no answer, but all transactions of a removed one count as aborted.
            None => group.state != GroupState::Removed,
        }
    }

    /// True if this group has recorded a commit that another group has aborted, and nobody has applied.
    fn has_aborted_elsewhere(&self, txn: TxnId, traces: &Traces) -> Result<bool, ModelError> {
        let Some(version) = traces.commit.filter(|it| traces.is_recorded && *it > self.intact_until) else {
            return Ok(false);
        };
        // It may be the step of a saga, whose mark names no transaction and so cannot be revoked.
        if self.state.has_open_sagas()? || self.evidence.values().any(|it| !it.ledger.find(txn).is_empty()) {
            return Ok(false);
        }

        let would_remember = |it: &Evidence| !it.is_suspended && it.ledger.complete_after < version;
        let mut has_aborted = false;
        for id in traces.expected.iter().flatten() {
            let is_prepared = traces.prepared.contains(id);
            match GroupId::of_participant(*id) {
                Some((group, _)) if self.evidence.get(&group).is_some_and(would_remember) => {
                    has_aborted |= !is_prepared;
                }
                None if is_prepared || self.is_external(*id) => {}
                _ => return Ok(false),
            }
        }
        Ok(has_aborted)
    }

    /// True if a participant has applied its work, or can still apply it.
    fn has_work(&self, txn: TxnId, traces: &Traces, id: NodeId) -> bool {
        match GroupId::of_participant(id) {
            _ if traces.prepared.contains(&id) => true,
            Some((group, space)) => self.evidence.get(&group).is_some_and(|it| it.ledger.has(txn, space)),
            None if self.is_external(id) => traces.commit.is_some(),
            None if txn.coordinator == self.coordinator => traces.is_recorded,
            None => self.ledgers.values().any(|ledger| ledger.has(txn, KeyspaceId(id.0))),
        }
    }

    fn is_external(&self, id: NodeId) -> bool {
        self.state.registry.external_participants().any(|external| external.id.0 == id.0)
    }

    fn is_dropped(&self, space: KeyspaceId) -> bool {
        self.state.is_divided(space) && self.layout.keyspaces.iter().all(|it| it.id != space)
    }
}

impl Traces {
    fn add_branch(&mut self, participant: NodeId, branch: &OpenBranch) {
        self.prepared.insert(participant);
        self.floor = self.floor.max(branch.version);
        self.keys.extend(branch.keys.iter().cloned());
    }
}
