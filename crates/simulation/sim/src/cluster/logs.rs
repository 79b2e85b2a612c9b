//! The groups of a run: their members, their leaders, and the checks of their logs.

use super::Cluster;
use super::node::{Fate, Membership, Node};
use crate::invariants::log::Checkers;
use crate::script::Script;
use crate::script::dice::pick;
use std::ops::{Index, IndexMut};
use synod_protocols::Rng;
use synod_protocols::log::Role;
use synod_replica::LogProtocol;
use synod_service::Machine;

/// The checks of all logs. The index of any machine selects those of its group.
pub(crate) struct Logs {
    /// The checks of each group, followed by those of the members that recoveries have replaced.
    checkers: Vec<Checkers>,
    /// Position of each machine's checks.
    positions: Vec<usize>,
    groups: usize,
}

impl Logs {
    pub(super) fn new(protocol: LogProtocol, script: &Script) -> Logs {
        let checkers =
            |group| Checkers::new(protocol, script.founders(group), script.size(), script.limits.alpha);
        Logs {
            checkers: (0..script.logs()).map(checkers).collect(),
            groups: script.logs().into(),
            positions: (0..script.size()).map(|index| script.group_of(index).into()).collect(),
        }
    }

    pub(super) fn elections(&self) -> u64 {
        self.checkers.iter().map(|log| log.elections).sum()
    }

    /// Returns the number of committed entries in each group.
    pub(super) fn committed(&self) -> Vec<u64> {
        self.checkers[..self.groups].iter().map(Checkers::committed).collect()
    }

    /// Gives a recovered group a new history. Its old members continue the old one.
    pub(super) fn fork(&mut self, protocol: LogProtocol, survivor: u8) {
        let group = self.positions[usize::from(survivor)];
        let new = self.checkers[group].fork(protocol, survivor);
        let old = std::mem::replace(&mut self.checkers[group], new);
        for position in self.positions.iter_mut().filter(|position| **position == group) {
            *position = self.checkers.len();
        }
        self.positions[usize::from(survivor)] = group;
        self.checkers.push(old);
    }
}

impl Index<u8> for Logs {
    type Output = Checkers;

    fn index(&self, machine: u8) -> &Checkers {
        &self.checkers[self.positions[usize::from(machine)]]
    }
}

impl IndexMut<u8> for Logs {
    fn index_mut(&mut self, machine: u8) -> &mut Checkers {
        &mut self.checkers[self.positions[usize::from(machine)]]
    }
}

impl Node {
    pub(super) fn leads(&self) -> bool {
        self.replica().is_some_and(|replica| replica.log_status().role == Role::Leader)
    }
}

impl Cluster<'_> {
    pub(crate) fn node(&self, index: u8) -> &Node {
        &self.nodes[usize::from(index)]
    }

    /// Returns the number of committed entries in the first group.
    pub(crate) fn committed(&self) -> u64 {
        self.logs.checkers[0].committed()
    }

    /// Returns all machines of a group, including those that are removed or not added yet.
    pub(crate) fn machines_of(&self, group: u8) -> impl Iterator<Item = u8> + Clone {
        let current = (0..).zip(&self.nodes).filter(|(_, node)| node.fate != Fate::Replaced);
        current.filter(move |(_, node)| node.group == group).map(|(index, _)| index)
    }

    pub(super) fn are_peers(&self, one: u8, other: u8) -> bool {
        self.node(one).group == self.node(other).group && self.node(one).fate == self.node(other).fate
    }

    /// True if a machine believes that it leads its group.
    pub(crate) fn leads(&self, index: u8) -> bool {
        self.node(index).leads()
    }

    /// Returns the leader of a group in the highest epoch.
    pub(crate) fn leader_of(&self, group: u8) -> Option<u8> {
        let epoch = |index: &u8| self.node(*index).replica().map(|replica| replica.log_status().epoch);
        self.machines_of(group).filter(|index| self.leads(*index)).max_by_key(epoch)
    }

    /// Returns a random member of a group that accepts connections. It may be paused or in quarantine.
    pub(crate) fn any_member(&self, group: u8, rng: &mut Rng) -> Option<u8> {
        let accepts =
            |index: &u8| self.node(*index).is_up() && self.node(*index).membership != Membership::Removed;
        let members: Vec<u8> = self.machines_of(group).filter(accepts).collect();
        (!members.is_empty()).then(|| pick(rng, &members))
    }

    /// Returns the machine of a group that has applied the most, among those that trust their states.
    pub(crate) fn newest(&self, group: u8) -> Option<u8> {
        let applied =
            self.machines_of(group).filter_map(|index| Some((self.node(index).trusted()?.applied(), index)));
        applied.max().map(|(_, index)| index)
    }

    /// Returns the state of [`Cluster::newest`].
    pub(crate) fn state_of(&self, group: u8) -> Option<&Machine> {
        Some(self.node(self.newest(group)?).replica()?.machine())
    }

    /// Returns all members of a group, including learners and those being removed. The leader's membership
    /// counts, or without a leader, that of the member that has applied most.
    pub(crate) fn known_members(&self, group: u8) -> Vec<u8> {
        let Some(best) = self.leader_of(group).or_else(|| self.newest(group)) else { return Vec::new() };
        let members = self.node(best).replica().expect("it runs").process().members();
        members.iter().map(|member| self.logs[best].machine_of(member.id)).collect()
    }
}
