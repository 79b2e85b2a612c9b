//! Changes of a group's members, and members that have lost data.

use super::super::cluster::{OPERATOR, tell};
use super::super::{LOST_DATA_PROVED, MEMBER_REPLACED, SNAPSHOT_IN_MOVE, STATE_REPAIRED};
use super::{Alarm, GROUPS, Groups};
use crate::engine::Machines;
use crate::engine::hosts::index;
use crate::script::{DiskAction, OperatorChange};
use crate::worlds::cluster::member::record;
use crate::worlds::keyspaces::member::ClientRequest;
use synod_protocols::NodeId;
use synod_protocols::log::{MemberPart, MembershipChange};
use synod_replica::Change;
use synod_replica::identity::Admission;

impl Groups<'_> {
    /// Adapts a script's change, which knows no groups. Each group replaces at most one member by its spare.
    pub(super) fn change_members(&mut self, change: OperatorChange) {
        let leader = self.shape.leader(&self.hosts, 1 + self.rng.below(GROUPS));
        let old = match (change, leader) {
            (OperatorChange::Remove(member), _) => NodeId(member.0.into()),
            (OperatorChange::Add { .. }, Some(leader)) => leader,
            (_, Some(leader)) => {
                return tell(self, leader, OPERATOR, ClientRequest::Change(Change::TransferLeadership(None)));
            }
            (_, None) => return,
        };
        if let Some(group) = (1..=GROUPS).find(|group| self.shape.founders_of(*group).any(|id| id == old)) {
            self.replaced.entry(group).or_insert(Some(old));
        }
    }

    /// Takes the next step of each replacement. A member without its disk leaves first, and any other last.
    pub(super) fn replace_members(&mut self) {
        for (group, old) in self.replaced.clone() {
            let (Some(old), Some(new), Some(leader)) =
                (old, self.shape.spare_of(group), self.shape.leader(&self.hosts, group))
            else {
                continue;
            };
            let members = self.hosts.machine(leader).replica().expect("it leads").process().members();
            let part = |id| members.iter().find(|it| it.id == id).map(|it| it.part);
            let change = match (part(old), part(new)) {
                (None, Some(MemberPart::Voter)) => {
                    self.hosts.run.reach(MEMBER_REPLACED);
                    self.replaced.insert(group, None);
                    continue;
                }
                (Some(_), new)
                    if new == Some(MemberPart::Voter) || self.hosts.machine(old).has_lost_data() =>
                {
                    MembershipChange::Remove(old)
                }
                (_, None) => {
                    let context = record(index(new), Admission::Address).to_context();
                    MembershipChange::Add { id: new, context, promote: true }
                }
                _ => continue,
            };
            tell(self, leader, OPERATOR, ClientRequest::Change(Change::Members(change)));
        }
    }

    /// Connects the peers to a second process of a member, once in a run, or to the first one again.
    pub(super) fn change_twin(&mut self, id: NodeId, is_start: bool) -> bool {
        let member = self.hosts.machine_mut(id);
        if let Some(first) = self.twin.take_if(|_| !is_start) {
            *member = first;
            self.hosts.run.network.lose_all_from(index(id));
            // This continues its disk and its timer.
            self.inject_disk_fault(index(id), DiskAction::Clear);
        } else if is_start && !member.has_lost_data() {
            let second = member.twin(member.service().twin());
            self.twin = Some(std::mem::replace(member, second));
            self.hosts.run.network.lose_all_from(index(id));
            self.start(index(id));
        } else {
            return false;
        }
        true
    }

    /// Stops a member if a peer can prove that it has lost data, as the handshake of a connection does.
    pub(super) fn observe_member(&mut self, id: NodeId) {
        let has_installed = std::mem::take(&mut self.hosts.machine_mut(id).has_installed);
        let member = self.hosts.machine(id);
        let Some(replica) = member.replica() else { return };
        let mut peers = self.shape.members_of(self.shape.group_of(id)).filter(|peer| *peer != id);
        let is_refused = member.has_lost_data()
            && !member.is_refused
            && replica.introduction().is_some_and(|own| {
                peers.any(|peer| {
                    self.hosts.machine(peer).replica().is_some_and(|it| it.judge(id, &own).is_err())
                })
            });
        let reached = [
            (LOST_DATA_PROVED, is_refused),
            (SNAPSHOT_IN_MOVE, has_installed && replica.machine().keyspaces().own_move().is_some()),
            (STATE_REPAIRED, replica.repair_status().completed > 0 && self.repaired.insert(id)),
        ];
        if is_refused || member.failure().is_some() {
            self.hosts.machine_mut(id).is_refused |= is_refused;
            self.hosts.run.network.lose_all_from(index(id));
            self.hosts.alarm(self.hosts.now(), Alarm::Crash(id));
        }
        reached.into_iter().filter(|(_, is)| *is).for_each(|(it, _)| self.hosts.run.reach(it));
    }
}
