//! A fleet of machines that come and go, two of which claim the same node name, and a user who attacks them.
//!
//! - An instance enters DNS only if its machine has found it healthy since it last left DNS.
//! - A node never has the service of another machine.
//! - A node stays healthy and keeps its agent for the time that a heartbeat has promised.
//! - A relayed write takes effect at most once, and an older result of a check never replaces a newer one.
//! - A user with other permissions changes nothing about these nodes and their service.
//! - In the end, DNS names exactly the healthy instances, and the catalog has only the running machines.

use super::machine::{Machine, RELAYED_KEY, SERVICE};
use super::{AGENT_RETURNED, Cluster, INTRUDER_DENIED, LOST_SERVICE_PUBLISHED, NODE_REMOVED, NODE_REPLACED};
use super::{RESULT_STORED, read};
use crate::cluster::Output;
use crate::script::Script;
use crate::script::dice::pick;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use synod_auth::{Auth, Names};
use synod_consul::{
    Agent, Author, CatalogVerb, Check, Command, Consul, Grants, Item, Limits, MEMBER_CHECK, Node, Op, Probe,
    Proposal, Query, Refusal, Response, Row, Service, Status, Verb, dns,
};
use synod_protocols::Rng;
use synod_service::member::TaskId;

/// The node that has only one machine.
const SINGLE: &str = "m1";
const CONTESTED: &str = "m2";
const INTRUDER: &str = "intruder";
/// The author of deletions that stand for a restore from an older backup.
const RESTORE: &str = "restore";

pub(super) struct Agents {
    /// The last one is replaced from time to time.
    machines: [Machine; 4],
    /// Number of machines so far.
    created: u64,
    /// By address, the last virtual time at which a machine has found its instance healthy.
    vouched_at: BTreeMap<String, u64>,
    /// By address, the last virtual time at which an instance has left DNS.
    unnamed_at: BTreeMap<String, u64>,
    /// The nodes whose service was deleted by [`RESTORE`].
    lost: BTreeSet<String>,
    /// The flags of all relayed writes that have taken effect.
    written: BTreeSet<u64>,
    /// Virtual time of the newest result that was stored for [`SINGLE`].
    probed_at: u64,
    /// The instances of the service, and the checks of the remote agents, after the previous command.
    instances: Vec<Item>,
    nodes: BTreeMap<String, Check>,
}

impl Agents {
    pub(super) fn new(script: &Script) -> Agents {
        let machines = [(SINGLE, 1), (CONTESTED, 2), (CONTESTED, 3), ("m4", 4)];
        Agents {
            machines: machines.map(|(node, number)| Machine::new(script, node, number)),
            created: 4,
            vouched_at: BTreeMap::new(),
            unnamed_at: BTreeMap::new(),
            lost: BTreeSet::new(),
            written: BTreeSet::new(),
            probed_at: 0,
            instances: Vec::new(),
            nodes: BTreeMap::new(),
        }
    }

    pub(super) fn tick(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        for machine in &mut self.machines {
            // Random times would seldom fall between the failure of a node and its removal.
            let has_failed =
                self.nodes.get(&machine.agent.node).is_some_and(|it| it.status == Status::Critical);
            if has_failed && rng.chance(1, 4) {
                machine.come_back();
            }
            machine.tick(cluster, rng);
            self.vouched_at.insert(machine.agent.address.clone(), machine.vouched_at);
        }
        if cluster.is_settling {
            return;
        }

        let [single, .., last] = &mut self.machines;
        // Random faults would seldom let a node fail with a passing check, and return without a new result.
        let passes = |row: &Row| {
            row.node.name == SINGLE
                && row.checks.iter().any(|check| check.id == SERVICE && check.status == Status::Passing)
        };
        if single.is_running() && rows(&self.instances).any(passes) && rng.chance(1, 16) {
            single.hang(cluster);
        }
        if rng.chance(1, if last.is_running() { 32 } else { 2 }) {
            self.created += 1;
            let node = if rng.chance(1, 2) { last.agent.node.clone() } else { format!("m{}", self.created) };
            last.stop(cluster);
            *last = Machine::new(cluster.run.script, &node, self.created);
        }

        let is_registered = rows(&self.instances).any(|row| row.node.name == SINGLE);
        let (op, author) = match rng.below(32) {
            0..4 if is_registered => attack(rng),
            4 => {
                let node = pick(rng, &[SINGLE, CONTESTED]);
                loss(rng, node)
            }
            _ => return,
        };
        if let Some(member) = cluster.any_member(0, rng) {
            let users_revision = cluster.logged_users().and_then(Auth::checked);
            let command = Command::Txn { ops: vec![op] };
            let proposal = Proposal { command, users_revision, author, limits: Limits::default() };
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
        let before = mem::replace(&mut self.instances, read(reference, &Query::Health(SERVICE.into())).items);
        match (&proposal.command, response) {
            (command, _) if proposal.author.user == INTRUDER && before != self.instances => {
                return Err(format!("a user without the permission has executed {command:?}"));
            }
            (_, Err(Refusal::Denied(_))) => cluster.run.reach(INTRUDER_DENIED),
            (Command::Txn { .. }, _) if proposal.author.user == RESTORE => {
                let kept = BTreeSet::from_iter(rows(&self.instances).map(|row| &row.node.name));
                self.lost
                    .extend(rows(&before).map(|row| row.node.name.clone()).filter(|it| !kept.contains(it)));
            }
            (Command::Txn { ops }, Ok(_)) => {
                if let [Op::Key { key, verb: Verb::Set { content } }] = &ops[..]
                    && key == RELAYED_KEY
                    && !self.written.insert(content.flags)
                {
                    return Err("a relayed write was executed twice".into());
                }
            }
            (Command::Publish { agent, .. }, Ok(_)) if self.lost.remove(&agent.node) => {
                cluster.run.reach(LOST_SERVICE_PUBLISHED);
            }
            (Command::Report { .. }, _) if before != self.instances => cluster.run.reach(RESULT_STORED),
            _ => {}
        }
        self.observe_nodes(cluster, reference, proposal)?;
        self.observe_dns(cluster.run.now, &before)?;

        match check(reference, SINGLE, SERVICE).and_then(|check| check.output.parse().ok()) {
            Some(time) if time < self.probed_at => {
                return Err("an older result has replaced a newer one".into());
            }
            time => self.probed_at = time.unwrap_or(self.probed_at),
        }
        Ok(())
    }

    fn observe_nodes(
        &mut self,
        cluster: &mut Cluster<'_>,
        reference: &Consul,
        proposal: &Proposal,
    ) -> Result<(), String> {
        for (node, old) in mem::replace(&mut self.nodes, remote_nodes(reference)) {
            match self.nodes.get(&node) {
                None if matches!(proposal.command, Command::Leave { .. }) => {}
                None if proposal.author.user == RESTORE => {
                    let machines = self.machines.iter_mut().filter(|machine| machine.agent.node == node);
                    machines.for_each(|machine| machine.void_promises(cluster.run.now));
                }
                None => cluster.run.reach(NODE_REMOVED),
                Some(new) if new.probe != old.probe => cluster.run.reach(NODE_REPLACED),
                Some(new) if new.status < old.status => cluster.run.reach(AGENT_RETURNED),
                Some(_) => {}
            }
        }

        let mut promises = self.machines.iter().filter_map(|machine| machine.promise.as_ref());
        match promises.find(|(agent, until)| cluster.run.lease_now() < *until && !has_node(reference, agent))
        {
            Some((agent, _)) => Err(format!("the agent at {} has lost its node early", agent.address)),
            None => Ok(()),
        }
    }

    fn observe_dns(&mut self, now: u64, before: &[Item]) -> Result<(), String> {
        let is_foreign = |row: &&Row| row.service.as_ref().is_some_and(|it| it.address != row.node.address);
        if let Some(row) = rows(&self.instances).find(is_foreign) {
            return Err(format!("{} has inherited {:?}", row.node.address, row.service));
        }

        let [old, new] = [before, &self.instances].map(named);
        self.unnamed_at.extend(old.difference(&new).map(|address| (address.clone(), now)));
        let is_doubtful =
            |address: &&String| self.vouched_at[*address] < *self.unnamed_at.get(*address).unwrap_or(&1);
        match new.difference(&old).find(is_doubtful) {
            Some(address) => {
                Err(format!("DNS names {address}, which has not been healthy since it left DNS"))
            }
            None => Ok(()),
        }
    }

    /// Describes a node or a check whose record is not yet the real one.
    pub(super) fn unfinished(&self, reference: &Consul) -> Option<String> {
        let running = || self.machines.iter().filter(|machine| machine.is_running());
        let present = || running().filter(|machine| has_node(reference, &machine.agent));
        let nodes = BTreeSet::from_iter(running().map(|machine| &machine.agent.node));
        if !self.nodes.keys().eq(nodes.iter().copied()) || present().count() != nodes.len() {
            return Some(format!("the machines are {nodes:?}, but the catalog has {:?}", self.nodes));
        }
        let expected = BTreeSet::from_iter(present().filter_map(Machine::healthy_instance));
        let targets = dns::targets(&self.instances, None, "").into_iter();
        let found =
            BTreeSet::from_iter(targets.filter_map(|it| Some((it.address?.to_string(), it.service?.port))));
        if found != expected {
            return Some(format!("the healthy instances are {expected:?}, but DNS names {found:?}"));
        }

        // The target of a member's check names its result.
        check(reference, "n1", MEMBER_CHECK).filter(|own| own.status == Status::Passing)?;
        let checks = read(reference, &Query::NodeChecks("n1".into())).items;
        let wrong = rows(&checks).flat_map(|row| &row.checks).find(|check| {
            let Probe::Connect { polling } = &check.probe else { return false };
            (polling.target == "up") != (check.status == Status::Passing)
        })?;
        Some(format!("n1 has not run {wrong:?}"))
    }
}

fn attack(rng: &mut Rng) -> (Op, Author) {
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
    (op, Author { user: INTRUDER.to_owned(), grants: Some(grants) })
}

/// Returns the deletion of a node or of its service.
fn loss(rng: &mut Rng, node: &str) -> (Op, Author) {
    let verb = CatalogVerb::Delete;
    let node = node.to_owned();
    let op = match rng.chance(1, 2) {
        true => Op::Node { verb, node: Node { name: node, ..Node::default() } },
        false => {
            Op::Service { verb, node, service: Service { id: SERVICE.to_owned(), ..Service::default() } }
        }
    };
    (op, Author { user: RESTORE.to_owned(), grants: None })
}

/// Returns the addresses that DNS names.
fn named(instances: &[Item]) -> BTreeSet<String> {
    dns::targets(instances, None, "").into_iter().filter_map(|it| Some(it.address?.to_string())).collect()
}

fn remote_nodes(reference: &Consul) -> BTreeMap<String, Check> {
    let own_check = |row: &Row| {
        let check = row.checks.first().filter(|check| matches!(check.probe, Probe::Agent { .. }))?;
        Some((row.node.name.clone(), check.record.clone()))
    };
    rows(&read(reference, &Query::Agents).items).filter_map(own_check).collect()
}

fn rows(items: &[Item]) -> impl Iterator<Item = &Row> {
    items.iter().filter_map(Item::row)
}

fn has_node(reference: &Consul, agent: &Agent) -> bool {
    reference.lease_of(agent).expect("memory does not fail").is_some()
}

fn check(reference: &Consul, node: &str, id: &str) -> Option<Check> {
    reference.check(node, id).expect("memory does not fail").map(|check| check.record)
}
