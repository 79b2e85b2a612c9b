//! Remote agents, two of which claim the same node name, and a user who attacks their records.
//!
//! - A node stays healthy and keeps its agent for the time that a heartbeat has promised.
//! - A registration takes effect at most once, and only from the agent that has the node.
//! - An older result of a check never replaces a newer one, and in the end all results are right.
//! - A user with other permissions changes nothing about these nodes and their service.

use super::machine::{Machine, SERVICE};
use super::{Cluster, INTRUDER_DENIED, RESULT_STORED, read};
use crate::cluster::Output;
use crate::script::Script;
use crate::script::dice::pick;
use std::collections::BTreeSet;
use synod_auth::{Auth, Names};
use synod_consul::{
    Author, CatalogVerb, Check, Command, Consul, Grants, Item, Limits, MEMBER_CHECK, Node, Op, Probe,
    Proposal, Query, Refusal, Response, Service, Status,
};
use synod_protocols::Rng;
use synod_service::member::TaskId;

/// The node that has only one agent.
const SINGLE: &str = "m1";
const CONTESTED: &str = "m2";
const INTRUDER: &str = "intruder";

pub(super) struct Agents {
    machines: [Machine; 3],
    /// The ports of all registrations that have taken effect.
    registered: BTreeSet<u64>,
    /// Virtual time of the newest result that was stored for [`SINGLE`].
    probed_at: u64,
    /// The instances of the service after the previous command.
    instances: Vec<Item>,
}

impl Agents {
    pub(super) fn new(script: &Script) -> Agents {
        let machines = [(SINGLE, "::a"), (CONTESTED, "::b"), (CONTESTED, "::c")];
        Agents {
            machines: machines.map(|(node, address)| Machine::new(script, node, address)),
            registered: BTreeSet::new(),
            probed_at: 0,
            instances: Vec::new(),
        }
    }

    pub(super) fn tick(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        self.machines.iter_mut().for_each(|machine| machine.tick(cluster, rng));
        let is_registered = self.instances.iter().filter_map(Item::row).any(|row| row.node.name == SINGLE);
        if is_registered
            && !cluster.is_settling
            && rng.chance(1, 8)
            && let Some(member) = cluster.any_member(0, rng)
        {
            let proposal = attack(rng, cluster.logged_users().and_then(Auth::checked));
            cluster.submit(member, synod_replica::Request::Command(proposal.to_log()));
        }
    }

    pub(super) fn on_output(&mut self, cluster: &mut Cluster<'_>, call: TaskId, output: &Output) {
        self.machines.iter_mut().for_each(|machine| machine.on_output(cluster, call, output));
    }

    /// Checks the reference after a command.
    pub(super) fn observe(
        &mut self,
        cluster: &mut Cluster<'_>,
        reference: &Consul,
        proposal: &Proposal,
        response: &Response,
    ) -> Result<(), String> {
        let is_lost = |it: &&Machine| cluster.run.lease_now() < it.healthy_until && !has_node(reference, it);
        if let Some(machine) = self.machines.iter().find(is_lost) {
            return Err(format!("the agent at {} has lost its node early", machine.agent.address));
        }

        let before =
            std::mem::replace(&mut self.instances, read(reference, &Query::Health(SERVICE.into())).items);
        match (&proposal.command, response) {
            (command, _) if proposal.author.user == INTRUDER && before != self.instances => {
                return Err(format!("a user without the permission has executed {command:?}"));
            }
            (_, Err(Refusal::Denied(_))) => cluster.run.reach(INTRUDER_DENIED),
            (Command::Txn { ops }, Ok(items)) if matches!(ops[..], [Op::RequireKey { .. }, ..]) => {
                let row = items[0].row().expect("the first result is the service");
                let service = row.service.as_ref().expect("it was registered");
                if service.address != row.node.address || !self.registered.insert(service.port) {
                    return Err(format!("{service:?} was registered twice, or by the wrong agent"));
                }
            }
            (Command::Report { .. }, _) if before != self.instances => cluster.run.reach(RESULT_STORED),
            _ => {}
        }

        match check(reference, SINGLE, SERVICE).and_then(|check| check.output.parse().ok()) {
            Some(time) if time < self.probed_at => {
                return Err("an older result has replaced a newer one".into());
            }
            time => self.probed_at = time.unwrap_or(self.probed_at),
        }
        Ok(())
    }

    /// Describes a node or a check whose stored health is not yet the real one.
    pub(super) fn unfinished(&self, reference: &Consul) -> Option<String> {
        for node in [SINGLE, CONTESTED] {
            let Some(machine) =
                self.machines.iter().find(|it| it.agent.node == node && has_node(reference, it))
            else {
                return Some(format!("{node} has no healthy agent"));
            };
            if check(reference, node, SERVICE)
                .is_some_and(|it| it.status != machine.health.unwrap_or_default())
            {
                return Some(format!("the check of {node} is not {:?}", machine.health));
            }
        }

        // The target of a member's check names its result.
        check(reference, "n1", MEMBER_CHECK).filter(|own| own.status == Status::Passing)?;
        let checks = read(reference, &Query::NodeChecks("n1".into())).items;
        let wrong = checks.iter().filter_map(Item::row).flat_map(|row| &row.checks).find(|check| {
            let Probe::Connect { polling } = &check.probe else { return false };
            (polling.target == "up") != (check.status == Status::Passing)
        })?;
        Some(format!("n1 has not run {wrong:?}"))
    }
}

fn attack(rng: &mut Rng, users_revision: Option<u64>) -> Proposal {
    let verb = pick(rng, &[CatalogVerb::Set, CatalogVerb::Delete]);
    let node = SINGLE.to_owned();
    let id = pick(rng, &[SERVICE, INTRUDER, MEMBER_CHECK]).to_owned();
    let name = pick(rng, &[SERVICE, INTRUDER]).to_owned();
    let op = match rng.below(6) {
        0 => Op::Node { verb, node: Node { name: node, ..Node::default() } },
        1 => Op::KeepChecks { node, service: name, checks: Vec::new() },
        2 | 3 => Op::Service { verb, node, service: Service { id, name, ..Service::default() } },
        _ => Op::Check { verb, node, check: Check { id, service: name, ..Check::default() } },
    };
    let grants = Grants { services: Names::only(INTRUDER), nodes: Names::only(INTRUDER) };
    let author = Author { user: INTRUDER.to_owned(), grants: Some(grants) };
    Proposal { command: Command::Txn { ops: vec![op] }, users_revision, author, limits: Limits::default() }
}

fn has_node(reference: &Consul, machine: &Machine) -> bool {
    check(reference, &machine.agent.node, MEMBER_CHECK).is_some_and(|check| {
        check.status == Status::Passing
            && matches!(check.probe, Probe::Agent { address, .. } if address == machine.agent.address)
    })
}

fn check(reference: &Consul, node: &str, id: &str) -> Option<Check> {
    reference.check(node, id).expect("memory does not fail").map(|check| check.record)
}
