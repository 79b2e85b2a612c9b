//! The commands of [agents](crate::agent): joining and leaving the catalog, and correcting their records.

use crate::blocking::Topic;
use crate::catalog::unknown;
use crate::command::{CatalogVerb, Command, Limits, Op, Publication, Refusal, Report, Stray};
use crate::draft::{Draft, Step, check_work};
use crate::identity::Agent;
use crate::layout::{MEMBERS, SERVICE_CHECK, named};
use crate::records::{
    Check, Index, Indexed, MEMBER_CHECK, MEMBER_SERVICE, Node, Probe, Row, Service, Status,
};
use core::net::IpAddr;
use synod_protocols::NodeId;
use synod_replica::Versions;

impl Draft<'_> {
    /// Registers an agent as healthy. It gets the name of a failed one, but no record that may belong to
    /// another machine.
    pub(crate) fn join(&mut self, agent: &Agent) -> Step {
        let node = &agent.node;
        let old = self.check(node, MEMBER_CHECK)?.map(|old| old.record);
        if !old.as_ref().is_some_and(|old| agent.owns(old)) {
            if let Some(rival) = old.as_ref().and_then(|old| rival(agent, old)) {
                let option = if agent.is_remote() { "--node" } else { "--consul-node" };
                return Err(
                    Refusal::Invalid(format!("{rival} has the node name {node}: set {option}")).into()
                );
            }
            // A restore or a replacement gives a member another id, but its machine stays the same.
            let was_remote = old.is_some_and(|old| matches!(old.probe, Probe::Agent { .. }));
            let is_same_machine =
                |it: &Node| !agent.is_remote() && !was_remote && it.address == agent.address;
            if self.node(node)?.is_some_and(|it| !is_same_machine(&it)) {
                if agent.is_remote() || was_remote || self.version < Versions::SECOND {
                    self.on_node(CatalogVerb::Delete, &agent.record())?;
                } else {
                    self.forget_machine(node)?;
                }
            }
        }

        self.on_node(CatalogVerb::Set, &agent.record())?;
        if let Some(service) = agent.service() {
            self.on_service(CatalogVerb::Set, node, &service)?;
        }
        self.set_check(node, agent.check())
    }

    /// Deletes the sessions and checks of a node, and the services that ran on its machine.
    fn forget_machine(&mut self, node: &str) -> Step {
        let machine = self.registered(node)?.record.address;
        for service in self.services(node)?.iter().filter(|service| runs_on(service, &machine)) {
            self.on_service(CatalogVerb::Delete, node, service)?;
        }
        self.keep_checks(node, "", &[])?;
        self.end_dependents(node, "")
    }

    /// Same as [`Draft::join`], but a failed node stays so unless its inventory has the index `reconciled`.
    pub(crate) fn join_remote(&mut self, agent: &Agent, reconciled: Index) -> Step {
        let has_failed = self.status_of(agent)? == Some(Status::Critical);
        if has_failed && self.inventory_index(&agent.node)? != reconciled { Ok(()) } else { self.join(agent) }
    }

    pub(crate) fn leave(&mut self, agent: &Agent) -> Step {
        if self.status_of(agent)?.is_some() {
            self.on_node(CatalogVerb::Delete, &agent.record())?;
        }
        Ok(())
    }

    /// See [`Consul::forced_leave`](crate::Consul::forced_leave).
    pub(crate) fn forced_leave(&self, node: &str, members: &[NodeId]) -> Step<Option<Command>> {
        let own = self.check(node, MEMBER_CHECK)?.filter(|own| own.probe.is_agent());
        let own = own.ok_or_else(|| unknown("agent", node))?;
        let is_member = matches!(own.probe, Probe::Member { member, .. } if members.contains(&member));
        if own.status != Status::Critical || (is_member && self.has_registrations(node)?) {
            return Ok(None);
        }

        // The check changes if the agent returns meanwhile.
        let verb = CatalogVerb::DeleteCas { index: own.modify_index };
        let check = Check { id: MEMBER_CHECK.to_owned(), ..Check::default() };
        let record = Node { name: node.to_owned(), ..Node::default() };
        let ops = vec![
            Op::Check { verb, node: node.to_owned(), check },
            Op::Node { verb: CatalogVerb::Delete, node: record },
        ];
        Ok(Some(Command::Txn { ops }))
    }

    /// True if the node of a failed agent, which has this check, stays beyond its time. The catalog has the
    /// only copy of the registrations at a member.
    pub(crate) fn outlasts_agent(&self, node: &str, own: &Check) -> Step<bool> {
        let is_member = matches!(own.probe, Probe::Member { .. });
        Ok(is_member && self.version >= Versions::SECOND && self.has_registrations(node)?)
    }

    /// True if a member's node has more than the member's own service and check.
    fn has_registrations(&self, node: &str) -> Step<bool> {
        let checks = self.list::<String>(&named(SERVICE_CHECK, node, &[]))?;
        Ok(checks.iter().any(|(_, id)| id != MEMBER_CHECK)
            || self.services(node)?.iter().any(|service| service.id != MEMBER_SERVICE))
    }

    pub(crate) fn publish(&mut self, agent: &Agent, publication: &Publication, limits: Limits) -> Step {
        let node = &agent.node;
        if self.status_of(agent)?.is_none() || self.inventory_index(node)? != publication.seen {
            return Err(Refusal::Condition(format!("the node {node} has changed")).into());
        }
        self.limit(limits);
        for service in &publication.services {
            self.on_service(CatalogVerb::Set, node, service)?;
        }
        for check in &publication.checks {
            self.on_check(CatalogVerb::Ensure, node, check)?;
        }
        Ok(())
    }

    /// Stores results and deletes strays. It skips those that are outdated or exceed the limits, because the
    /// agent sends them again.
    pub(crate) fn correct(
        &mut self,
        agent: &Agent,
        reports: &[Report],
        strays: &[Stray],
        limits: Limits,
    ) -> Step {
        let node = &agent.node;
        let Some(own_status) = self.status_of(agent)? else { return Ok(()) };
        // The checks of a failed node stay critical, because its agent may not return.
        for Report { id, index, status, output } in reports.iter().filter(|_| own_status != Status::Critical)
        {
            if check_work(self.work.get(), limits).is_ok()
                && let Some(old) = self.check(node, id)?
                && old.modify_index == *index
                && old.probe.is_reported()
            {
                self.set_check(node, Check { status: *status, output: output.clone(), ..old.record })?;
            }
        }
        for stray in strays {
            if check_work(self.work.get(), limits).is_ok() {
                self.delete_stray(node, stray)?;
            }
        }
        Ok(())
    }

    fn delete_stray(&mut self, node: &str, stray: &Stray) -> Step {
        match stray {
            Stray::Service { id, index } => {
                if let Some(service) = self.service(node, id)?.filter(|it| it.modify_index == *index) {
                    self.on_service(CatalogVerb::Delete, node, &service)?;
                }
            }
            Stray::Check { id, index } => {
                if let Some(check) = self.check(node, id)?.filter(|it| it.modify_index == *index) {
                    self.on_check(CatalogVerb::Delete, node, &check)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn advertise(&mut self, member: NodeId, address: &str, members: &[NodeId]) -> Step {
        let mut addresses = self.member_addresses()?;
        addresses.retain(|(id, _)| *id != member && members.contains(id));
        addresses.extend((!address.is_empty()).then(|| (member, address.to_owned())));
        addresses.sort();
        self.put(MEMBERS.to_vec(), &addresses);
        Ok(())
    }

    pub(crate) fn member_addresses(&self) -> Step<Vec<(NodeId, String)>> {
        Ok(self.get(MEMBERS)?.unwrap_or_default())
    }

    pub(crate) fn inventory_index(&self, node: &str) -> Step<Index> {
        let index_of = |topic: Topic<'_>| self.marked(&topic.encode(), false);
        Ok(index_of(Topic::Node(node))?.max(index_of(Topic::NodeChecks(node))?))
    }

    /// Returns a node with the records of its agent, if it has one.
    pub(crate) fn agent_row(&self, node: Indexed<Node>) -> Step<Row> {
        let check = self.check(&node.name, MEMBER_CHECK)?;
        let service = match check.as_ref().map(|check| &check.probe) {
            Some(Probe::Member { .. }) => self.service(&node.name, MEMBER_SERVICE)?,
            Some(Probe::Agent { .. }) => None,
            _ => return Ok(Row { node, ..Row::default() }),
        };
        Ok(Row { node, service, checks: Vec::from_iter(check) })
    }

    /// Returns the status of an agent's node, if it has that node.
    fn status_of(&self, agent: &Agent) -> Step<Option<Status>> {
        Ok(self.check(&agent.node, MEMBER_CHECK)?.filter(|own| agent.owns(own)).map(|own| own.status))
    }
}

/// True unless a service names another machine than the one with this address.
fn runs_on(service: &Service, machine: &str) -> bool {
    ["", "localhost", machine].contains(&&*service.address)
        || service.address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Describes the owner of another agent's check, if it keeps its node name.
fn rival(agent: &Agent, old: &Check) -> Option<String> {
    match &old.probe {
        Probe::Member { .. } if agent.is_remote() => Some("a member".to_owned()),
        _ if old.status == Status::Critical => None,
        Probe::Member { .. } => Some("another healthy member".to_owned()),
        Probe::Agent { address, .. } => Some(format!("until its lease expires, the agent at {address}")),
        _ => None,
    }
}
