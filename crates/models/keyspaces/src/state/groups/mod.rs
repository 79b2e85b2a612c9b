//! A group's share of a cluster with several groups: its copy of the layout, and the rules for its clock.
//!
//! # Ownership
//!
//! A group serves a key if its own copy of the layout says so, and the key is not frozen for a
//! [move](transfer). Every entry is checked when it is applied, so the leader's belief does not matter.
//!
//! # Timestamps
//!
//! The [versions](super::versions) of all groups form one serial order, as in Corbett et al., *Spanner*,
//! OSDI 2012, section 4. The leader puts the latest possible time into each entry, as a [`Timing`].
//!
//! 1. One-entry work and a prepare get a version above the group's clock and above that time.
//! 2. A decision gets a version above all votes. Every participant writes at that version, and raises its
//!    clock to it, also if it has only read.
//! 3. A read at a version waits until the applied clock has reached it, and for earlier prepared writes.
//! 4. The target of a move raises its clock to that of the source, with each chunk.
//!
//! These rules make histories serializable, whatever the wall clocks show. The host adds commit wait.

mod closing;
mod error;
mod export;
mod layout;
mod paging;
mod parts;
mod receipts;
mod recovery;
mod restore;
#[cfg(test)]
mod tests;
mod transfer;

pub use error::LayoutError;
pub use export::{Export, ExportError, ExportPart, ExportRequest, ExportStep, Gaps, HOLD_TIME};
pub(crate) use layout::GROUP_IDS_MAX;
pub use layout::{
    BOUNDARY_BYTES_MAX, CLOCK_ERROR_MAX, Change, GROUPS_MAX, Group, GroupId, GroupKey, GroupState, Layout,
    Move, RANGES_MAX, Range, Span,
};
pub use layout::{Closing, Hold};
pub use paging::{Pager, RangeQuery, Slice, Ttls};
pub(crate) use parts::{Assembly, Parts, participant_in};
pub use receipts::{Collection, ReceiptBatch};
pub use recovery::{
    Affected, Evidence, Fence, Orphan, PendingRecovery, Predecessor, Reconciliation, Recovery,
    RecoveryCommand, RecoveryReport, Succession, WrittenKey,
};
pub(super) use transfer::{Budget, Changed};
pub use transfer::{Chunk, Cursor, Transfer};

use super::{Command, KeyspaceId, Keyspaces, Model, ProcessId, Refusal, Secret, Version, View, decode};
use bytes::Bytes;
use parts::PLACEMENT_KEY;
use synod_protocols::commit::{self, CoordinatorRecord, KeyOp, ParticipantRecord, TxnId};
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

pub(super) const MEMBERSHIP_KEY: &[u8] = b"m";

/// Key prefix of the versions of unfinished commits.
const DECISIONS: &[u8] = b"t";

/// A command about groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupCommand {
    /// Changes the layout, in the first group.
    Change {
        /// The change.
        change: Change,
    },
    /// Makes an empty cluster a part of another one. It becomes a group with [`Change::Add`].
    Join {
        /// Id of this cluster's coordinator.
        coordinator: NodeId,
        /// The other cluster, from [`Layout::new`].
        invitation: Box<Layout>,
        /// This group's new secret. Anybody may have the old one, from a backup of the empty cluster.
        secret: Secret,
    },
    /// Replaces the copy of the layout, if this one is newer.
    Install {
        /// A layout that the first group has applied.
        layout: Box<Layout>,
    },
    /// Stops new work on the moving range, at its source.
    Freeze {
        /// The move.
        id: Version,
    },
    /// Lets the source accept work again, if the freeze still waits for a transaction.
    Thaw {
        /// The move.
        id: Version,
    },
    /// Stores a part of the moving range, at its target.
    Stage {
        /// The part.
        chunk: Box<Chunk>,
    },
    /// Removes some keys that the group does not own.
    Sweep,
    /// Asks the leader to begin no transaction with a sequencer for a moment, so that a backup can begin.
    PauseFenced,
    /// Raises the clock, for reads.
    Raise {
        /// Lowest new value.
        to: Version,
    },
    /// Forgets the holds that were not renewed in time. This needs no first group.
    Lapse {
        /// The newest renewal that is too old.
        renewed: Version,
    },
    /// Stores receipts of a keyspace that is being dropped, in the first group.
    Collect {
        /// The receipts.
        batch: ReceiptBatch,
    },
}

wire_format!(enum GroupCommand {
    1 => Change { change },
    2 => Join { coordinator, invitation, secret },
    3 => Install { layout },
    4 => Freeze { id },
    5 => Stage { chunk },
    6 => Sweep,
    7 => Raise { to },
    8 => Lapse { renewed },
    9 => Collect { batch },
    30 => Thaw { id },
    127 => PauseFenced,
});

/// The timestamps that the leader of a group adds to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The clock is raised to this version first.
    pub(crate) floor: Version,
    /// Version of the transaction that the entry commits, if another group has decided it, or if it was
    /// fixed before the check of a sequencer.
    pub(crate) commit: Option<Version>,
}

wire_format!(struct Timing { floor, commit });

/// A group's place in its cluster.
#[derive(Clone, Debug)]
pub struct Membership {
    pub(super) coordinator: NodeId,
    /// Its number. It is 0 from its join until it learns a layout that contains it.
    pub own: GroupId,
    /// Its copy of the layout.
    pub layout: Layout,
}

wire_format!(struct Membership { coordinator, own, layout });

impl Membership {
    /// True if the group was added, and is not removed.
    pub fn is_live(&self) -> bool {
        self.layout.live_groups().any(|group| group.id == self.own)
    }
}

/// True for the condition that [`Parts`] adds. It is not about a stored key.
pub(crate) fn is_placement(op: &KeyOp) -> bool {
    matches!(op, KeyOp::Unchanged { key, .. } if key == PLACEMENT_KEY)
}

fn decision_key(txn: TxnId) -> Vec<u8> {
    [DECISIONS, &txn.to_bytes()].concat()
}

/// Ownership.
impl Keyspaces {
    /// Returns this group's place in its cluster, if that has ever had several groups.
    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// Same as [`Keyspaces::membership`], unless this is the only group. That one needs no clock.
    pub fn division(&self) -> Option<&Membership> {
        self.membership().filter(|it| it.own != GroupId::FIRST || it.layout.live_groups().nth(1).is_some())
    }

    /// True if requests for this keyspace are routed by the layout.
    pub fn is_divided(&self, space: KeyspaceId) -> bool {
        self.division().is_some_and(|it| it.layout.keyspaces.iter().any(|known| known.id == space))
    }

    /// True if this group accepts work on a key now.
    pub fn serves(&self, space: KeyspaceId, key: &str) -> bool {
        self.owns(space, key.as_bytes()) && self.frozen().is_none_or(|it| !it.span.meets(space, key, false))
    }

    pub(super) fn owns(&self, space: KeyspaceId, key: &[u8]) -> bool {
        self.division().is_none_or(|it| it.layout.owner(space, key) == it.own)
    }

    /// Returns this group's intervals of a keyspace, in order.
    pub(super) fn own_spans(&self, space: KeyspaceId) -> Vec<Span> {
        let Some(Membership { own, layout, .. }) = self.division().filter(|_| self.is_divided(space)) else {
            return vec![Span::whole(space)];
        };
        let ranges = layout.ranges.iter().filter(|range| (range.span.space, range.group) == (space, *own));
        ranges.map(|range| range.span.clone()).collect()
    }

    /// Returns the reason why this group cannot do the work now. It may succeed later, or in another group.
    pub(crate) fn misplacement(&self, space: KeyspaceId, ops: &[KeyOp]) -> Option<commit::Refusal> {
        let Membership { own, layout, .. } = self.membership()?;
        if layout.closing.is_some_and(|closing| closing.space == space) {
            return Some(commit::Refusal::Unavailable { why: "the keyspace is being dropped".into() });
        }
        let is_part = ops.last().is_some_and(is_placement);
        let refusal = |op: &KeyOp| {
            if let KeyOp::Unchanged { since, .. } = op
                && is_placement(op)
            {
                return (*since != layout.placement.0).then(|| "a range has just moved".to_owned());
            }
            if let Some(it) = self.frozen().filter(|it| it.span.meets(space, op.key(), op.is_prefix())) {
                return Some(format!("`{}` is moving from {} to {}", op.key(), it.from, it.to));
            }
            let other = layout.ranges_of(space, op).iter().find(|range| range.group != *own)?;
            (!is_part || !op.is_prefix()).then(|| format!("`{}` is in {}", op.key(), other.group))
        };
        ops.iter().find_map(refusal).map(|why| commit::Refusal::Unavailable { why })
    }

    /// Returns the version from which on all ranges of a keyspace can be read.
    pub(crate) fn last_move_of(&self, space: KeyspaceId) -> Version {
        let ranges = self.membership().into_iter().flat_map(|it| &it.layout.ranges);
        ranges.filter(|range| range.span.space == space).map(|range| range.since).max().unwrap_or_default()
    }

    /// True if the work needs versions that had expired before their range moved.
    pub(super) fn predates_move(&self, view: View<'_>, space: KeyspaceId, ops: &[KeyOp]) -> bool {
        let Some(Membership { layout, .. }) = self.membership() else { return false };
        ops.iter().filter(|op| !is_placement(op)).any(|op| {
            let oldest = match (op, view) {
                (KeyOp::Unchanged { since, .. }, _) => Version(*since),
                (_, View::At(at)) => at,
                _ => return false,
            };
            layout.ranges_of(space, op).iter().any(|range| oldest < range.since)
        })
    }
}

/// Versions of two-phase commit.
impl Keyspaces {
    /// Returns the version of a commit of this group's coordinator, until all have acknowledged it.
    pub(crate) fn decided_version(&self, txn: TxnId) -> Result<Option<Version>, ModelError> {
        self.table.get(&decision_key(txn))?.map(decode).transpose()
    }

    /// True if a commit of this group's coordinator is not acknowledged by all, or may still be decided.
    pub(crate) fn has_decisions(&self) -> Result<bool, ModelError> {
        Ok(self.first(DECISIONS, DECISIONS)?.is_some() || self.recovery.undecided().next().is_some())
    }

    /// Returns the groups whose decisions are missing for transactions that were prepared up to a version.
    pub(crate) fn awaited_groups(&self, at: Version) -> Vec<GroupId> {
        let groups = self.membership().into_iter().flat_map(|it| it.layout.live_groups());
        groups.filter(|group| self.prepared.awaits(group.coordinator, at)).map(|group| group.id).collect()
    }

    /// Gives each new commit among the coordinator's records its version.
    pub(super) fn follow_decisions(&mut self, records: &[Bytes]) -> Result<(), ModelError> {
        if self.membership().is_none() {
            return Ok(());
        }
        for record in records.iter().cloned().flat_map(CoordinatorRecord::from_bytes) {
            match record {
                CoordinatorRecord::Committed { txn, participants }
                    if self.decided_version(txn)?.is_none() =>
                {
                    let version = self.prepared.version(txn).unwrap_or_else(|| self.tick());
                    self.table.put(&decision_key(txn), version.to_bytes());
                    self.record_decision(txn, version, &participants)?;
                }
                CoordinatorRecord::Ended { txn } => self.table.remove(&decision_key(txn)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the prepared transaction of another group that these records commit.
    pub(crate) fn commit_of_other_group(&self, process: ProcessId, records: &[Bytes]) -> Option<TxnId> {
        let (ProcessId::Keyspace(space), Some(it)) = (process, self.membership()) else { return None };
        let is_other =
            |txn: TxnId| it.layout.group_of(txn.coordinator).is_some_and(|group| group.id != it.own);
        records.iter().cloned().flat_map(ParticipantRecord::from_bytes).find_map(|record| match record {
            ParticipantRecord::Committed { txn } if is_other(txn) && self.is_prepared(space, txn) => {
                Some(txn)
            }
            _ => None,
        })
    }

    /// True if the current entry needs a [`Timing`], but its proposer did not know of the other groups yet.
    pub(super) fn lacks_timing(&self) -> bool {
        self.timing.is_none() && self.division().is_some()
    }
}

/// Changes of the layout.
impl Keyspaces {
    pub(super) fn load_membership(&mut self) -> Result<(), ModelError> {
        let stored = self.table.get(MEMBERSHIP_KEY)?;
        self.membership = stored.map(decode).transpose()?;
        self.load_recovery()?;
        self.load_transfer()
    }

    /// Applies a command.
    pub(super) fn apply_to_groups(
        &mut self,
        command: GroupCommand,
    ) -> Result<Result<(), LayoutError>, ModelError> {
        match command {
            GroupCommand::Change { change } => return self.change_layout(change),
            GroupCommand::Join { coordinator, invitation, secret } => {
                return self.join(coordinator, *invitation, secret);
            }
            GroupCommand::Install { layout } if self.recovery.is_fenced_layout(&layout) => {
                return Ok(Err(LayoutError::Fenced));
            }
            GroupCommand::Install { layout } => {
                let is_older =
                    |it: &&Membership| it.own != GroupId::FIRST && it.layout.version < layout.version;
                if let Some(coordinator) = self.membership().filter(is_older).map(|it| it.coordinator) {
                    self.adopt_keyspaces(&layout)?;
                    self.install(coordinator, *layout)?;
                }
            }
            GroupCommand::Freeze { id } => self.freeze(id),
            GroupCommand::Thaw { id } => self.thaw(id),
            GroupCommand::Stage { chunk } => self.stage(*chunk)?,
            GroupCommand::Collect { batch } => self.collect_receipts(batch)?,
            GroupCommand::PauseFenced => self.pauses += 1,
            GroupCommand::Sweep => self.sweep_unowned()?,
            GroupCommand::Raise { to } => self.raise(to),
            GroupCommand::Lapse { renewed } => {
                if let Some(Membership { coordinator, mut layout, .. }) = self.membership().cloned() {
                    layout.holds.retain(|hold| hold.renewed > renewed);
                    self.install(coordinator, layout)?;
                }
            }
        }
        Ok(Ok(()))
    }

    /// Returns the reason why the groups do not allow a change of the registry.
    pub(super) fn refusal_reason(&self, command: &Command) -> Option<Refusal> {
        let Membership { own, layout, .. } = self.division()?;
        let space = match command {
            Command::Seal { .. } => return None,
            _ if *own != GroupId::FIRST => return Some(Refusal::OtherGroup),
            Command::Contact { space, .. } => self.registry.keyspace_on_log(*space)?,
            _ => return None,
        };
        (!layout.is_gathered(space.id)).then(|| Refusal::Spread(space.name.clone()))
    }

    /// Copies a change of the first group's keyspaces to the layout.
    pub(super) fn publish_keyspaces(&mut self) -> Result<(), ModelError> {
        let Some(it) = self.membership().filter(|it| it.own == GroupId::FIRST).cloned() else {
            return Ok(());
        };
        let layout = self.next_layout(it.layout);
        self.install(it.coordinator, layout)
    }

    fn next_layout(&mut self, mut layout: Layout) -> Layout {
        let linearizable = self.registry.keyspaces().filter(|space| space.model == Model::Linearizable);
        layout.set_keyspaces(linearizable.cloned().collect());
        Layout { version: self.tick(), ..layout }
    }

    fn change_layout(&mut self, change: Change) -> Result<Result<(), LayoutError>, ModelError> {
        let old = match (self.membership(), &change) {
            (Some(it), _) if it.own != GroupId::FIRST => return Ok(Err(LayoutError::OtherGroup)),
            _ if self.recovery.pending.is_some() => return Ok(Err(LayoutError::Recovering)),
            (Some(it), _) => it.layout.clone(),
            (None, Change::Add { invitation, .. }) if !invitation.groups.is_empty() => (**invitation).clone(),
            (None, _) => return Ok(Err(LayoutError::SingleGroup)),
        };
        match &change {
            Change::Move { space, .. } if self.has_contacts(*space)? => {
                return Ok(Err(LayoutError::Shared));
            }
            Change::Hold { floor, .. } => self.raise(*floor),
            _ => {}
        }
        let mut layout = self.next_layout(old);
        match layout.change(change) {
            Ok(()) => self.install(layout.groups[0].coordinator, layout).map(Ok),
            Err(why) => Ok(Err(why)),
        }
    }

    fn join(
        &mut self,
        coordinator: NodeId,
        invitation: Layout,
        secret: Secret,
    ) -> Result<Result<(), LayoutError>, ModelError> {
        let is_used = self.registry.keyspaces().any(|space| space.id != KeyspaceId::DEFAULT)
            || self.registry.external_participants().next().is_some();
        let first = |layout: &Layout| layout.group(GroupId::FIRST).map(|first| first.key);
        let why = match self.membership() {
            _ if invitation.group_of(coordinator).is_some() => "these members are the first group",
            Some(it) if it.own == GroupId::FIRST => "these members are the first group of a cluster",
            Some(it) if first(&it.layout) == first(&invitation) => return Ok(Ok(())),
            Some(_) => "these members belong to another cluster with groups",
            // The ids of dropped keyspaces could be those of the first group's keyspaces.
            None if is_used || self.version() > Version(0) => "these members have used keyspaces",
            None => {
                self.registry.replace_secret(secret);
                self.table.put(super::REGISTRY_KEY, self.registry.to_bytes());
                return self.install(coordinator, invitation).map(Ok);
            }
        };
        Ok(Err(LayoutError::CannotJoin(why)))
    }

    fn adopt_keyspaces(&mut self, layout: &Layout) -> Result<(), ModelError> {
        for dropped in self.registry.replace_linearizable(&layout.keyspaces) {
            self.forget_space(dropped)?;
        }
        self.table.put(super::REGISTRY_KEY, self.registry.to_bytes());
        Ok(())
    }

    fn install(&mut self, coordinator: NodeId, mut layout: Layout) -> Result<(), ModelError> {
        self.recovery.apply_fences(&mut layout);
        let own = layout.group_of(coordinator).map_or(GroupId(0), |group| group.id);
        let ended = self.own_move().filter(|old| layout.moving.as_ref() != Some(old)).cloned();
        self.raise(layout.version);
        if own == GroupId::FIRST {
            self.follow_closing(&layout);
        }
        if self.membership().is_none_or(|old| old.layout.placement != layout.placement) {
            self.changed_keys.lose();
        }
        let membership = Membership { coordinator, own, layout };
        self.table.put(MEMBERSHIP_KEY, membership.to_bytes());
        self.membership = Some(membership);
        self.generation += 1;
        ended.map_or(Ok(()), |ended| self.end_transfer(ended))
    }
}
