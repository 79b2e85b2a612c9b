//! The commands of [agents](crate::agent): joining and leaving the catalog, and correcting their records.

use crate::blocking::Topic;
use crate::command::{CatalogVerb, Limits, Publication, Refusal, Report, Stray};
use crate::draft::{Draft, Step, check_work};
use crate::identity::Agent;
use crate::layout::MEMBERS;
use crate::records::{Check, Index, Indexed, MEMBER_CHECK, MEMBER_SERVICE, Node, Probe, Row, Status};
use synod_protocols::NodeId;

impl Draft<'_> {
    /// Registers an agent as healthy. It gets the name of a failed one, but none of its records.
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
                self.on_node(CatalogVerb::Delete, &agent.record())?;
            }
        }

        self.on_node(CatalogVerb::Set, &agent.record())?;
        if let Some(service) = agent.service() {
            self.on_service(CatalogVerb::Set, node, &service)?;
        }
        self.set_check(node, agent.check())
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
