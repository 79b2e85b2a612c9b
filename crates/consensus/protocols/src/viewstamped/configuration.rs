//! Configurations and epochs: the replicas, their quorums, and the primary of each view.
//!
//! An *epoch* (section 7) is a period with one group of replicas. Learners are not replicas; they can be
//! added and removed within an epoch.

use super::OpNumber;
use super::record::{EpochNumber, ViewNumber};
use crate::log::{Entry, Index, MemberIds, MemberPart, Payload, SnapshotPoint};
use crate::membership;
use crate::types::NodeId;
use crate::wire::{DecodeError, Reader, Wire, put_varint};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// Contents of a membership entry: the epoch, its replicas and its learners.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Configuration {
    pub(super) epoch: EpochNumber,
    members: membership::Configuration,
    /// Replicas in the order in which they become primary: ascending ids. (The paper sorts by address.)
    replicas: Vec<NodeId>,
    /// Replicas of the previous epoch that are not members of this one.
    replaced: Vec<NodeId>,
}

impl Configuration {
    fn new(epoch: EpochNumber, members: membership::Configuration, replaced: Vec<NodeId>) -> Configuration {
        let replicas = members.voters().collect();
        Configuration { epoch, members, replicas, replaced }
    }

    pub(super) fn initial(members: &[NodeId]) -> Configuration {
        Configuration::new(EpochNumber(0), membership::Configuration::initial(members), Vec::new())
    }

    /// Configuration of a joining member that does not know the members yet.
    pub(super) fn unknown() -> Configuration {
        Configuration::new(EpochNumber(0), membership::Configuration::unknown(), Vec::new())
    }

    /// Encodes a membership with `member` as the only member. The epoch does not change, because no other
    /// member is left whose views could be confused with the new ones.
    pub(super) fn alone(point: &SnapshotPoint, founders: &[NodeId], member: NodeId, context: Bytes) -> Bytes {
        let last = Epochs::of(Some(point), Configuration::initial(founders)).current;
        let epoch = last.epoch.max(ViewNumber(point.epoch.0).epoch_number());
        Configuration::new(epoch, last.members.alone(member, context), Vec::new()).to_bytes()
    }

    /// Returns the ids of the members at a snapshot point.
    pub(super) fn member_ids(point: &SnapshotPoint, founders: &[NodeId]) -> MemberIds {
        Epochs::of(Some(point), Configuration::initial(founders)).current.members.ids()
    }

    /// Returns the configuration after a change to these members. A change of the replicas begins a new
    /// epoch, and takes one step.
    pub(super) fn followed_by(&self, planned: &membership::Configuration) -> Configuration {
        let members = planned.settled();
        if members.voters().eq(self.members.voters()) {
            return Configuration::new(self.epoch, members, self.replaced.clone());
        }
        let left = |id: &NodeId| members.part(*id).is_none();
        let replaced = self.replicas.iter().copied().filter(left).collect();
        Configuration::new(EpochNumber(self.epoch.0 + 1), members, replaced)
    }

    pub(super) fn members(&self) -> &membership::Configuration {
        &self.members
    }

    pub(super) fn part(&self, id: NodeId) -> Option<MemberPart> {
        self.members.part(id)
    }

    /// Replicas in ascending order of ids.
    pub(super) fn replicas(&self) -> &[NodeId] {
        &self.replicas
    }

    /// Replicas of the previous epoch that are not members of this one.
    pub(super) fn replaced(&self) -> &[NodeId] {
        &self.replaced
    }

    pub(super) fn is_replica(&self, id: NodeId) -> bool {
        self.replicas.binary_search(&id).is_ok()
    }

    /// True if the member is known to have been removed. Replicas of the previous epoch are not excluded,
    /// because the new ones may still need them.
    pub(super) fn excludes(&self, id: NodeId) -> bool {
        let gone = self.part(id).is_none() && !self.replaced.contains(&id);
        id == NodeId(0) || id <= self.members.highest() && gone
    }

    /// Returns the primary of a view in this epoch. The replicas take turns, beginning with view 1.
    pub(super) fn primary(&self, view: ViewNumber) -> Option<NodeId> {
        if view.epoch_number() != self.epoch {
            return None;
        }
        let turn = view.number().checked_sub(1)? % (self.replicas.len() as u64).max(1);
        self.replicas.get(turn as usize).copied()
    }

    /// Returns the first view after `view` whose primary is `id`, which must be a replica.
    pub(super) fn next_view_of(&self, id: NodeId, view: ViewNumber) -> ViewNumber {
        ViewNumber(view.0 + self.turns_until(id, view))
    }

    /// Returns the number of views after `view` until `id` is the primary. If `id` is the current primary or
    /// not a replica, this is the number of replicas.
    pub(super) fn turns_until(&self, id: NodeId, view: ViewNumber) -> u64 {
        let count = (self.replicas.len() as u64).max(1);
        let found = (1..=count).find(|turns| self.primary(ViewNumber(view.0 + turns)) == Some(id));
        found.unwrap_or(count)
    }

    /// True if the members that satisfy `holds` are a quorum: f + 1 of 2f + 1.
    pub(super) fn has_quorum(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        self.members.has_quorum(holds)
    }

    /// Returns the largest value that a quorum has reached.
    pub(super) fn reached<T: Ord + Copy>(&self, value: impl Fn(NodeId) -> Option<T>) -> Option<T> {
        self.members.reached(value)
    }

    /// Decodes the configuration in a log entry, if it contains one.
    pub(super) fn of_entry(entry: &Entry) -> Option<Configuration> {
        match &entry.payload {
            Payload::Membership(bytes) => Configuration::from_bytes(bytes.clone()).ok(),
            _ => None,
        }
    }
}

impl Wire for Configuration {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.epoch.0);
        self.replaced.encode(out);
        self.members.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let epoch = EpochNumber(input.varint("epoch-number")?);
        let replaced = Vec::decode(input)?;
        let members = membership::Configuration::decode(input)?;
        match epoch <= EpochNumber::MAX && !members.is_joint() {
            true => Ok(Configuration::new(epoch, members, replaced)),
            false => Err(DecodeError::Invalid { what: "epoch-number", value: epoch.0 }),
        }
    }
}

/// The configurations in a log: the last committed one, which is in effect, and all later ones.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Epochs {
    pub(super) current: Configuration,
    /// Later configurations with the positions of their entries, in ascending order of positions and epochs.
    pending: VecDeque<(OpNumber, Configuration)>,
}

impl Epochs {
    /// Creates the list from a snapshot point, or from `otherwise` if the point has no configuration.
    pub(super) fn of(point: Option<&SnapshotPoint>, otherwise: Configuration) -> Epochs {
        let told = point.and_then(|point| Configuration::from_bytes(point.membership.clone()).ok());
        Epochs { current: told.unwrap_or(otherwise), pending: VecDeque::new() }
    }

    /// Adds the configuration in an entry that was appended at `op`, if it contains one.
    pub(super) fn note(&mut self, op: OpNumber, entry: &Entry) {
        if let Some(next) = Configuration::of_entry(entry)
            && next.epoch >= self.last().epoch
        {
            self.pending.push_back((op, next));
        }
    }

    /// Removes the configurations of the entries from `from` on.
    pub(super) fn truncate(&mut self, from: OpNumber) {
        while self.pending.back().is_some_and(|(op, _)| *op >= from) {
            self.pending.pop_back();
        }
    }

    /// Records that everything up to `commit` is committed. Returns true if another configuration has taken
    /// effect.
    pub(super) fn commit_to(&mut self, commit: OpNumber) -> bool {
        let mut changed = false;
        while self.pending.front().is_some_and(|(op, _)| *op <= commit)
            && let Some((_, next)) = self.pending.pop_front()
        {
            self.current = next;
            changed = true;
        }
        changed
    }

    /// True if a configuration is not committed yet.
    pub(super) fn is_changing(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the configuration that the log's last entry begins, if that entry ends the epoch. No other
    /// entry of this epoch may follow it.
    pub(super) fn ending(&self, last: OpNumber) -> Option<&Configuration> {
        let (op, next) = self.pending.back()?;
        (*op == last && next.epoch > self.current.epoch).then_some(next)
    }

    /// Latest configuration, committed or not.
    fn last(&self) -> &Configuration {
        self.pending.back().map_or(&self.current, |(_, next)| next)
    }
}

/// Returns the position before the first log entry, and its view.
pub(super) fn point(snapshot: Option<&SnapshotPoint>) -> (OpNumber, ViewNumber) {
    snapshot.map_or((Index::ZERO, ViewNumber(0)), |point| (point.index, ViewNumber(point.epoch.0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::MembershipChange;
    use crate::membership::{Peers, Plan};
    use bytes::Bytes;

    struct Well;

    impl Peers for Well {
        fn is_reachable(&self, _: NodeId) -> bool {
            true
        }

        fn is_caught_up(&self, _: NodeId) -> bool {
            true
        }
    }

    fn three() -> Configuration {
        Configuration::initial(&[NodeId(3), NodeId(1), NodeId(2), NodeId(1)])
    }

    fn after(configuration: &Configuration, change: MembershipChange) -> Configuration {
        match configuration.members().plan(change, 9, &Well) {
            Plan::Append(next) => configuration.followed_by(&next),
            plan => panic!("{plan:?}"),
        }
    }

    #[test]
    fn replicas_take_turns() {
        let turns: Vec<_> = (0..5).map(|view| three().primary(ViewNumber(view)).map(|id| id.0)).collect();
        assert_eq!(turns, [None, Some(1), Some(2), Some(3), Some(1)]);
        assert_eq!(three().primary(ViewNumber::of(EpochNumber(1), 1)), None);
    }

    #[test]
    fn the_next_view_of_a_replica_is_after_the_given_one() {
        assert_eq!(three().next_view_of(NodeId(2), ViewNumber(0)), ViewNumber(2));
        assert_eq!(three().next_view_of(NodeId(2), ViewNumber(2)), ViewNumber(5));
        assert_eq!(three().turns_until(NodeId(3), ViewNumber(2)), 1);
        assert_eq!(three().turns_until(NodeId(9), ViewNumber(2)), 3);
    }

    #[test]
    fn only_a_change_of_the_replicas_begins_an_epoch() {
        let add = MembershipChange::Add { id: NodeId(4), context: Bytes::new(), promote: false };
        let learning = after(&three(), add);
        assert_eq!((learning.epoch, learning.replicas()), (EpochNumber(0), three().replicas()));
        let next = after(&learning, MembershipChange::Replace([2, 3, 4].map(NodeId).to_vec()));
        assert_eq!((next.epoch, next.replaced()), (EpochNumber(1), &[NodeId(1)][..]));
        assert_eq!(next.replicas(), [NodeId(2), NodeId(3), NodeId(4)]);
        assert_eq!(Configuration::from_bytes(next.to_bytes()), Ok(next));
    }

    #[test]
    fn a_configuration_is_in_effect_when_it_is_committed() {
        let mut epochs = Epochs::of(None, three());
        let next = after(&three(), MembershipChange::Remove(NodeId(3)));
        let entry = Entry { epoch: ViewNumber(1).epoch(), payload: Payload::Membership(next.to_bytes()) };
        epochs.note(Index(4), &entry);
        assert_eq!((epochs.ending(Index(4)), epochs.ending(Index(5))), (Some(&next), None));
        assert!(!epochs.commit_to(Index(3)) && epochs.is_changing());
        let mut taken_back = epochs.clone();
        taken_back.truncate(Index(4));
        assert!(!taken_back.commit_to(Index(4)));
        assert!(epochs.commit_to(Index(4)) && epochs.current == next);
    }
}
