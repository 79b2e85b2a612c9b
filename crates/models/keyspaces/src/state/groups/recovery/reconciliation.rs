//! The log entry that ends a recovery, and the operator's decisions after it.

use super::Evidence;
use super::ledger::COMMITS_MAX;
use super::outcomes::{Affected, Inquiry};
use super::ownership::{gained, is_within, newest_layout};
use crate::state::groups::decision_key;
use crate::state::{
    Group, GroupId, GroupState, Keyspaces, Layout, LayoutError, Membership, Span, Transfer, Version,
};
use std::collections::{BTreeMap, BTreeSet};
use synod_protocols::commit::{CoordinatorRecord, Decision, TxnId};
use synod_protocols::log::Index;
use synod_protocols::{Wire, wire_format};
use synod_replica::model::ModelError;

/// The conclusions of a recovered group from the evidence of all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reconciliation {
    pub(super) layout: Box<Layout>,
    report: RecoveryReport,
}

wire_format!(struct Reconciliation { layout, report });

/// The possible losses of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Writes to `ranges` with a later version may be lost.
    pub intact_until: Version,
    /// Version at which the group has continued. It refuses snapshots at earlier ones.
    pub resumed_at: Version,
    /// The group's ranges at that version, and that of a move which it has cancelled.
    pub ranges: Vec<Span>,
    /// The parts of them that have moved here in the lost history. Any of their keys may be missing or old.
    pub incomplete: Vec<Span>,
    /// The transactions that were open or are half applied, ordered by their ids.
    pub transactions: Vec<Affected>,
    /// False if other transactions may be half applied too.
    pub is_exhaustive: bool,
}

wire_format!(struct RecoveryReport {
    intact_until, resumed_at, ranges, incomplete, transactions, is_exhaustive
});

impl Keyspaces {
    /// Returns the groups whose evidence a suspended group needs, in order. Each piece of evidence may show
    /// groups that were added, moved or removed in the lost history.
    pub fn witnesses(&self, evidence: &BTreeMap<GroupId, Evidence>) -> Vec<Group> {
        let Some((membership, pending)) = self.membership().zip(self.recovery.pending.as_ref()) else {
            return Vec::new();
        };
        let others = evidence.values().map(|it| &*it.layout);
        let mut layouts: Vec<Layout> = others.chain([&membership.layout]).cloned().collect();
        layouts.sort_by_key(|layout| layout.version);
        layouts.iter_mut().for_each(|layout| self.recovery.apply_fences(layout));

        let mut newest = BTreeMap::new();
        newest.extend(layouts.into_iter().flat_map(|it| it.groups).map(|it| (it.id, it)));
        let is_needed = |it: &Group| {
            it.coordinator != membership.coordinator
                && it.state != GroupState::Removed
                && !pending.without.contains(&it.id)
        };
        newest.into_values().filter(is_needed).collect()
    }

    /// Draws the conclusions from the evidence of all [witnesses](Keyspaces::witnesses). `now` is the latest
    /// possible time. Returns `None` while the first group is suspended too, because it decides the layout.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn reconciliation(
        &self,
        evidence: &BTreeMap<GroupId, Evidence>,
        now: Version,
    ) -> Result<Option<Reconciliation>, ModelError> {
        let Some((membership, pending)) = self.membership().zip(self.recovery.pending.as_ref()) else {
            return Ok(None);
        };
        let Membership { coordinator, layout: old, .. } = membership;
        let layout = match evidence.get(&GroupId::FIRST) {
            _ if membership.own == GroupId::FIRST => newest_layout(old, evidence),
            Some(first) if !first.is_suspended => &*first.layout,
            _ => return Ok(None),
        };
        let own = layout.group_of(*coordinator).map_or(membership.own, |group| group.id);

        let owned = layout.ranges.iter().filter(|range| range.group == own).map(|range| &range.span);
        // The first group cancels the open move, which the lost history may have finished.
        let has_lost = |id: GroupId| evidence.get(&id).is_none_or(|it| it.is_suspended);
        let undone =
            layout.moving.iter().filter(|it| own == GroupId::FIRST && it.from != own && has_lost(it.to));
        let ranges = owned.chain(undone.map(|moving| &moving.span)).cloned().collect();

        let mut incomplete = gained(old, layout, own);
        if let Some(arrived) = self.own_move().filter(|_| self.transfer.cursor.end.is_some()) {
            incomplete.retain(|span| !is_within(span, &arrived.span));
        }

        let ledgers = layout.groups.iter().map(|group| Ok((group.id, self.ledger(group.id)?)));
        let ledgers = ledgers.collect::<Result<_, ModelError>>()?;
        let inquiry = Inquiry {
            state: self,
            coordinator: *coordinator,
            layout,
            evidence,
            ledgers,
            intact_until: pending.intact_until,
        };
        let mut transactions = inquiry.affected()?;
        let open = self.open_commits()?;
        // The report is one log entry, so it names only as many finished transactions as one ledger has.
        let mut finished = 0;
        transactions.retain(|it| {
            let is_open = !it.waiting.is_empty() || open.contains_key(&it.txn);
            finished += u64::from(!is_open);
            is_open || finished <= COMMITS_MAX
        });

        // A move carries the halves of transactions that no ledger has, such as those within one group.
        let is_exhaustive = finished <= COMMITS_MAX
            && layout.placement <= pending.intact_until
            && pending.without.is_empty()
            && evidence
                .values()
                .all(|it| !it.is_suspended && it.ledger.complete_after <= pending.intact_until);
        let report = RecoveryReport {
            intact_until: pending.intact_until,
            resumed_at: evidence.values().map(|it| it.clock).fold(now, Version::max),
            ranges,
            incomplete,
            transactions,
            is_exhaustive,
        };
        Ok(Some(Reconciliation { layout: Box::new(layout.clone()), report }))
    }

    pub(super) fn reconcile(
        &mut self,
        index: Index,
        membership: &Membership,
        Reconciliation { layout, mut report }: Reconciliation,
    ) -> Result<(), ModelError> {
        if self.recovery.pending.take().is_none() {
            return Ok(());
        }
        self.raise(report.resumed_at);
        self.continue_with(membership, *layout)?;

        self.revoke_commits(&report)?;
        let is_own_decision =
            |it: &&Affected| it.txn.coordinator == membership.coordinator && it.decision.is_some();
        self.resume_commits(index, report.transactions.iter().filter(is_own_decision))?;

        // The lost history has answered reads at the earlier versions differently.
        report.resumed_at = self.tick();
        self.skip_versions(report.resumed_at);
        self.recovery.orphans.retain(|orphan| report.transactions.iter().all(|it| it.txn != orphan.txn));
        self.recovery.report = Some(report);
        self.recovery.inherited = self.prepared.transactions().collect();
        Ok(())
    }

    pub(super) fn decide_lost(
        &mut self,
        index: Index,
        membership: &Membership,
        txn: TxnId,
        decision: Decision,
    ) -> Result<Result<(), LayoutError>, ModelError> {
        let now = self.tick();
        let mut all = self.recovery.report.iter_mut().flat_map(|report| &mut report.transactions);
        let affected = match all.find(|it| it.txn == txn) {
            Some(it) if it.decision == Some(decision) => return Ok(Ok(())),
            Some(it) if it.decision.is_none() => it,
            _ => return Ok(Err(LayoutError::NotUndecided)),
        };

        affected.decision = Some(decision);
        if decision == Decision::Commit {
            affected.version = now;
            if txn.coordinator == membership.coordinator {
                let commit = affected.clone();
                self.resume_commits(index, [&commit].into_iter())?;
            }
        }
        Ok(Ok(()))
    }

    /// Installs a layout that may be many moves ahead of the survivor's.
    fn continue_with(&mut self, membership: &Membership, mut layout: Layout) -> Result<(), ModelError> {
        self.adopt_keyspaces(&layout)?;
        if membership.own == GroupId::FIRST {
            layout = self.next_layout(Layout { moving: None, closing: None, holds: Vec::new(), ..layout });
        }
        let spans: Vec<Span> = layout.ranges.iter().map(|range| range.span.clone()).collect();
        self.install(membership.coordinator, layout)?;

        // The old list of unowned keys may name a range that has come back.
        self.transfer = Transfer { steps: self.transfer.steps, ..Transfer::default() };
        for span in spans {
            if !self.owns(span.space, span.start.as_bytes()) && !self.stored_in(&span, "")?.0.is_empty() {
                self.transfer.unowned.push(span);
            }
        }
        self.store_transfer();
        Ok(())
    }

    /// Removes the effects of the survivor's commits that a new report lists as aborted.
    fn revoke_commits(&mut self, report: &RecoveryReport) -> Result<(), ModelError> {
        let aborted = report.transactions.iter().filter(|it| it.decision == Some(Decision::Abort));
        let revoked: BTreeSet<TxnId> = aborted.map(|it| it.txn).collect();
        if revoked.is_empty() {
            return Ok(());
        }
        revoked.iter().for_each(|txn| self.prepared.forget_commit(*txn));
        self.remove_from_ledgers(&revoked)?;
        self.remove_receipts(&revoked, report.intact_until)
    }

    /// Makes the coordinator send these commits to exactly the participants that wait for them, and forget
    /// the revoked ones.
    fn resume_commits<'a>(
        &mut self,
        index: Index,
        commits: impl Iterator<Item = &'a Affected>,
    ) -> Result<(), ModelError> {
        let mut records = Vec::new();
        for &Affected { txn, decision, version, ref waiting, .. } in commits {
            if waiting.is_empty() || decision == Some(Decision::Abort) {
                self.table.remove(&decision_key(txn));
                records.push(CoordinatorRecord::Ended { txn }.to_bytes());
                continue;
            }
            if self.decided_version(txn)?.is_none() {
                self.table.put(&decision_key(txn), version.to_bytes());
                self.record_decision(txn, version, waiting)?;
                self.commit_promise(txn, version);
            }
            records.push(CoordinatorRecord::Committed { txn, participants: waiting.clone() }.to_bytes());
        }
        self.restart_coordinator(index, records)
    }
}
