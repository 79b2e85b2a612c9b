//! Membership by slots: the window of α slots.
//!
//! A membership change is a value like any other. Its configuration takes effect α slots after its own slot
//! (*Paxos Made Simple*, section 3: "the state after executing command i specifies who executes instance i +
//! α"). A proposer proposes a value at a slot only if everything up to α slots before it is chosen, so it
//! knows the acceptors of that slot. Chosen values therefore determine the configuration of every slot that
//! may be open. Each slot is an instance of Paxos with one set of acceptors.
//!
//! A change from an earlier ballot can be chosen within the window of another, and then replaces that one
//! before it takes effect. The replaced change is never reported as done.
//!
//! A membership entry is complete: it contains the old and the new configuration, with the first slot of
//! each. A snapshot point within the window has the same format.

use crate::log::{Index, Member, MemberPart, SnapshotPoint};
use crate::membership::Configuration;
use crate::types::NodeId;
use crate::wire::{DecodeError, Reader, Wire};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// A configuration and the first slot at which it applies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Stage {
    from: Index,
    configuration: Configuration,
}

/// Result of an advance of the chosen slot: the configurations that took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advance {
    Nothing,
    /// A configuration with the same voters.
    Learners,
    /// A configuration with other voters.
    Voters,
}

/// Configurations of all slots that may be open.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Membership {
    alpha: u64,
    /// In ascending order; never empty. The first one applies to the first open slot.
    stages: Vec<Stage>,
    /// Voters of the configuration before the first one, if a quorum of that first one consists of others.
    replaced: Vec<NodeId>,
}

impl Membership {
    /// Creates the membership of a log without membership entries. A joining member does not know any
    /// configuration.
    pub(super) fn first(founders: &[NodeId], joined: bool, alpha: u64) -> Membership {
        let configuration = match joined {
            true => Configuration::unknown(),
            false => Configuration::initial(founders),
        };
        Membership { alpha, stages: vec![Stage { from: Index::ZERO, configuration }], replaced: Vec::new() }
    }

    /// Creates the membership after a snapshot point; `None` if it cannot be decoded.
    pub(super) fn after(
        point: &SnapshotPoint,
        founders: &[NodeId],
        joined: bool,
        alpha: u64,
    ) -> Option<Membership> {
        if point.membership.is_empty() {
            return Some(Membership::first(founders, joined, alpha));
        }
        let stages = Stages::from_bytes(point.membership.clone()).ok()?.0;
        let mut membership = Membership { alpha, stages, replaced: Vec::new() };
        membership.advance(point.index);
        Some(membership)
    }

    /// Encodes a membership with `member` as the only member.
    pub(super) fn alone(point: &SnapshotPoint, founders: &[NodeId], member: NodeId, context: Bytes) -> Bytes {
        let configuration = Membership::latest(point, founders).alone(member, context);
        Stages(vec![Stage { from: point.index, configuration }]).to_bytes()
    }

    /// Returns the latest configuration that is chosen at a snapshot point.
    pub(super) fn latest(point: &SnapshotPoint, founders: &[NodeId]) -> Configuration {
        let told =
            Stages::from_bytes(point.membership.clone()).ok().and_then(|Stages(mut stages)| stages.pop());
        told.map_or_else(|| Configuration::initial(founders), |stage| stage.configuration)
    }

    /// Configuration of the first open slot.
    pub(super) fn current(&self) -> &Configuration {
        &self.stages[0].configuration
    }

    /// Latest chosen configuration. It applies at the end of the window.
    pub(super) fn last(&self) -> &Configuration {
        &self.stages[self.stages.len() - 1].configuration
    }

    /// First slot of a configuration that is chosen and not in effect yet.
    pub(super) fn pending(&self) -> Option<Index> {
        self.stages.get(1..)?.last().map(|stage| stage.from)
    }

    /// Returns the configuration that applies to an open slot, and the last slot to which it applies, if
    /// known.
    pub(super) fn governing(&self, slot: Index) -> (&Configuration, Option<Index>) {
        let after = self.stages.partition_point(|stage| stage.from <= slot).max(1);
        let end = self.stages.get(after).map(|stage| stage.from.previous());
        (&self.stages[after - 1].configuration, end)
    }

    /// Last slot that may be open while everything up to `chosen` is chosen.
    pub(super) fn window_end(&self, chosen: Index) -> Index {
        Index(chosen.0.saturating_add(self.alpha))
    }

    /// Members of the configuration in effect. Members of later configurations are included as learners,
    /// because they already receive the log.
    pub(super) fn members(&self) -> Vec<Member> {
        let mut members = self.current().members().to_vec();
        for stage in &self.stages[1..] {
            for member in stage.configuration.members() {
                if !members.iter().any(|known| known.id == member.id) {
                    let part = MemberPart::Learner { promote: member.part != LEARNER };
                    members.push(Member { part, ..member.clone() });
                }
            }
        }
        members.sort_unstable_by_key(|member| member.id);
        members
    }

    /// Members of all configurations in the window, in ascending order.
    pub(super) fn everybody(&self) -> Vec<NodeId> {
        self.members().into_iter().map(|member| member.id).collect()
    }

    /// True if the member votes in any configuration of the window.
    pub(super) fn is_voter(&self, id: NodeId) -> bool {
        self.stages.iter().any(|stage| stage.configuration.is_voter(id))
    }

    /// True if the member was replaced by voters that may not know of the change, while `chosen` is the last
    /// slot that it knows to be chosen. They do know when they have chosen their first slot.
    pub(super) fn awaits_successors(&self, id: NodeId, chosen: Index) -> bool {
        chosen < self.stages[0].from && self.replaced.contains(&id)
    }

    /// True if the member is known to have been removed. An id above all known ones may have been added
    /// since.
    pub(super) fn excludes(&self, id: NodeId) -> bool {
        let lists = |stage: &Stage| stage.configuration.part(id).is_some();
        id == NodeId(0) || id <= self.last().highest() && !self.stages.iter().any(lists)
    }

    /// True if the members that satisfy `holds` are a quorum of every configuration in the window.
    pub(super) fn has_quorum(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        self.stages.iter().all(|stage| stage.configuration.has_quorum(&holds))
    }

    /// Returns the largest value that a quorum of every configuration in the window has reached.
    pub(super) fn reached<T: Ord + Copy>(&self, value: impl Fn(NodeId) -> Option<T>) -> Option<T> {
        let reached = self.stages.iter().map(|stage| stage.configuration.reached(&value));
        reached.min().flatten()
    }

    /// Encodes the membership entry to propose at `slot`, for `next` to take effect α slots later.
    pub(super) fn change(&self, slot: Index, next: Configuration) -> Bytes {
        let mut stages = self.stages.clone();
        stages.push(Stage { from: self.window_end(slot), configuration: next });
        Stages(stages).to_bytes()
    }

    /// Adopts a membership entry that is chosen at `slot`. Returns false, and changes nothing, if a member
    /// with the same α cannot have proposed it.
    pub(super) fn note(&mut self, slot: Index, entry: &Bytes) -> bool {
        let Ok(Stages(stages)) = Stages::from_bytes(entry.clone()) else { return false };
        let fits = stages.last().is_some_and(|stage| stage.from == self.window_end(slot));
        if fits {
            self.stages = stages;
        }
        fits
    }

    /// Adds the configurations of a membership entry that may be chosen at an open slot.
    pub(super) fn consider(&mut self, entry: &Bytes) {
        let Ok(Stages(stages)) = Stages::from_bytes(entry.clone()) else { return };
        for stage in stages {
            if !self.stages.contains(&stage) {
                self.stages.push(stage);
            }
        }
        self.stages.sort_by_key(|stage| stage.from);
    }

    /// Records that everything up to `chosen` is chosen. Returns what has taken effect.
    pub(super) fn advance(&mut self, chosen: Index) -> Advance {
        let open = chosen.next();
        let begun = self.stages.iter().filter(|stage| stage.from <= open).count();
        if begun <= 1 {
            return Advance::Nothing;
        }
        let passed: Vec<Stage> = self.stages.drain(..begun - 1).collect();
        let before = &passed[begun - 2].configuration;
        self.replaced = match self.current().has_quorum(|id| !before.is_voter(id)) {
            true => before.voters().collect(),
            false => Vec::new(),
        };
        match passed.iter().any(|stage| !stage.configuration.voters().eq(self.current().voters())) {
            true => Advance::Voters,
            false => Advance::Learners,
        }
    }
}

const LEARNER: MemberPart = MemberPart::Learner { promote: false };

/// A membership entry: the configurations from its slot on. The last one takes effect α slots later.
struct Stages(Vec<Stage>);

crate::wire_format!(struct Stage { from, configuration });

impl Wire for Stages {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let stages = Vec::<Stage>::decode(input)?;
        if let Some(pair) = stages.windows(2).find(|pair| pair[1].from <= pair[0].from) {
            return Err(DecodeError::Invalid { what: "first slot governed", value: pair[1].from.0 });
        }
        match stages.is_empty() {
            true => Err(DecodeError::Invalid { what: "number of configurations", value: 0 }),
            false => Ok(Stages(stages)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn changed() -> (Membership, Bytes) {
        let mut membership = Membership::first(&ids(&[1, 2, 3]), false, 4);
        let entry = membership.change(Index(6), Configuration::initial(&ids(&[4, 5, 6])));
        assert!(membership.note(Index(6), &entry));
        (membership, entry)
    }

    #[test]
    fn a_change_governs_from_the_end_of_its_window_on() {
        let (mut membership, _) = changed();
        assert_eq!(membership.governing(Index(9)).1, Some(Index(9)));
        assert!(membership.governing(Index(9)).0.is_voter(NodeId(1)));
        assert!(membership.governing(Index(10)).0.is_voter(NodeId(4)));
        assert_eq!((membership.advance(Index(8)), membership.pending()), (Advance::Nothing, Some(Index(10))));
        assert_eq!((membership.advance(Index(9)), membership.pending()), (Advance::Voters, None));
        assert!(membership.excludes(NodeId(1)) && !membership.excludes(NodeId(7)));
    }

    #[test]
    fn within_the_window_a_quorum_of_each_configuration_is_needed() {
        let (membership, _) = changed();
        assert!(!membership.has_quorum(|id| id.0 <= 3) && !membership.has_quorum(|id| id.0 > 3));
        assert!(membership.has_quorum(|id| [1, 3, 4, 6].contains(&id.0)));
        assert_eq!(membership.reached(|id| Some(id.0)), Some(2));
    }

    #[test]
    fn a_snapshot_within_the_window_knows_both_configurations() {
        let (membership, entry) = changed();
        let point =
            |index| SnapshotPoint { index: Index(index), membership: entry.clone(), ..Default::default() };
        let after = |index| Membership::after(&point(index), &ids(&[1, 2, 3]), true, 4).expect("readable");
        assert_eq!(after(6), membership);
        assert_eq!(after(9).members().len(), 3);
        assert!(after(9).current().is_voter(NodeId(4)));
    }

    #[test]
    fn an_entry_of_another_window_is_refused() {
        let (mut membership, entry) = changed();
        assert!(!membership.note(Index(7), &entry));
        assert!(!membership.note(Index(6), &Bytes::from_static(&[0])));
    }
}
