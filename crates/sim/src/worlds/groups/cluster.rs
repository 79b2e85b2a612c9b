//! The machines of a cluster with several groups, and the operator's access to them.

use super::Scenario;
use super::workload::{COUNTERS, KEYSPACES};
use crate::engine::{Hosts, Machine as _, MachineInput, World};
use crate::worlds::keyspaces::clocks::WallClocks;
use crate::worlds::keyspaces::member::{ClientRequest, KeyspaceMember, Setup, keyspace_member};
use crate::worlds::replica_host::{MemberSettings, Options};
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::{Change, Command, GroupCommand, GroupKey, Keyspaces, Layout, Model, Secret};
use synod_protocols::NodeId;
use synod_protocols::log::{Lease, Ticket, Timing};
use synod_replica::{ClusterId, LogProtocol};

/// Ticket of the operator's requests. Those of clients are lower.
pub(super) const OPERATOR: Ticket = Ticket(u64::MAX);

/// The machines of a world. Groups count from 1, and are added in order.
#[derive(Clone)]
pub(super) struct Shape {
    pub(super) groups: u64,
    pub(super) members: u64,
    /// True if each group has a further machine, which may replace a member. These have the last ids.
    pub(super) has_spares: bool,
    pub(super) clock_error: Duration,
    pub(super) clocks: Rc<WallClocks>,
}

impl Shape {
    pub(super) fn founders_of(&self, group: u64) -> impl Iterator<Item = NodeId> + use<> {
        ((group - 1) * self.members + 1..=group * self.members).map(NodeId)
    }

    pub(super) fn spare_of(&self, group: u64) -> Option<NodeId> {
        self.has_spares.then_some(NodeId(self.groups * self.members + group))
    }

    pub(super) fn members_of(&self, group: u64) -> impl Iterator<Item = NodeId> + use<> {
        self.founders_of(group).chain(self.spare_of(group))
    }

    pub(super) fn machines(&self) -> u64 {
        self.groups * (self.members + u64::from(self.has_spares))
    }

    pub(super) fn group_of(&self, member: NodeId) -> u64 {
        let founders = self.groups * self.members;
        if member.0 > founders { member.0 - founders } else { member.0.div_ceil(self.members) }
    }

    pub(super) fn add_machines<A>(&self, scenario: &Scenario, hosts: &mut Hosts<'_, KeyspaceMember, A>) {
        for id in (1..=self.machines()).map(NodeId) {
            let group = self.group_of(id);
            // The owners of the newer keyspace coordinate, and the workload expects that of the left one.
            let [left, right, orders] = KEYSPACES.map(|name| (name, Model::Linearizable));
            let keyspaces = [right, left, orders].into_iter().filter(|_| group == 1);
            let clocks = Some(Rc::clone(&self.clocks));
            let setup =
                Setup { keyspaces: keyspaces.collect(), counters: &COUNTERS, clocks, ..Setup::default() };
            let settings = MemberSettings {
                protocol: LogProtocol::named(scenario.log.name()).expect("a `Log` is a known protocol"),
                cluster: cluster_id(group),
                id,
                members: self.founders_of(group).collect(),
                seed: scenario.seed,
                timing: Timing::default(),
            };
            let mut member = Box::new(keyspace_member(settings, setup));
            member.options = Options {
                spare: self.spare_of(group),
                lease: hosts.run.script.lease.map(|drift| Lease { drift_ppm: drift.0 }),
                compare_interval: hosts.run.script.verify.map(|span| Duration::from_nanos(span.0)),
            };
            hosts.add(member);
        }
    }

    pub(super) fn leader<A>(&self, hosts: &Hosts<'_, KeyspaceMember, A>, group: u64) -> Option<NodeId> {
        let leaders = self.members_of(group).filter(|id| hosts.machine(*id).service().leads());
        leaders.max_by_key(|id| hosts.machine(*id).replica().map(|replica| replica.log_status().epoch))
    }

    /// Returns the state of a group's running member that has applied the most, and has lost no data.
    pub(super) fn state<'s, A>(
        &self,
        hosts: &'s Hosts<'_, KeyspaceMember, A>,
        group: u64,
    ) -> Option<&'s Keyspaces> {
        let intact = self.members_of(group).map(|id| hosts.machine(id)).filter(|it| !it.has_lost_data());
        let replicas = intact.filter_map(KeyspaceMember::replica);
        Some(replicas.max_by_key(|replica| replica.applied())?.machine().keyspaces())
    }

    /// Takes the next step of adding a group.
    pub(super) fn add<'a>(&self, world: &mut impl World<'a, Machine = KeyspaceMember>, group: u64) {
        let endpoints = |group| self.founders_of(group).map(|id| id.0.to_string()).collect();
        let first =
            Layout::new(coordinator_of(cluster_id(1)), endpoints(1), self.clock_error, GroupKey([1; 32]));
        let key = GroupKey([group as u8; 32]);
        let secret = Secret([3, 4]);
        let invitation = Box::new(first);
        let coordinator = coordinator_of(cluster_id(group));
        match self.state(world.hosts(), group).and_then(Keyspaces::membership) {
            None => self.command(world, group, GroupCommand::Join { coordinator, invitation, secret }),
            Some(_) => {
                self.change(world, Change::Add { invitation, coordinator, key, endpoints: endpoints(group) })
            }
        }
    }

    pub(super) fn change<'a>(&self, world: &mut impl World<'a, Machine = KeyspaceMember>, change: Change) {
        self.command(world, 1, GroupCommand::Change { change });
    }

    pub(super) fn command<'a>(
        &self,
        world: &mut impl World<'a, Machine = KeyspaceMember>,
        group: u64,
        command: GroupCommand,
    ) {
        if let Some(leader) = self.leader(world.hosts(), group) {
            tell(world, leader, OPERATOR, ClientRequest::Command(Command::Groups { command }));
        }
    }
}

/// Passes a request to a member, if that is running.
pub(super) fn tell<'a>(
    world: &mut impl World<'a, Machine = KeyspaceMember>,
    member: NodeId,
    ticket: Ticket,
    request: ClientRequest,
) {
    if world.hosts().machine(member).is_up() {
        world.feed(member, MachineInput::Request((ticket, request)));
    }
}

pub(super) fn cluster_id(group: u64) -> ClusterId {
    ClusterId(group << 40)
}
