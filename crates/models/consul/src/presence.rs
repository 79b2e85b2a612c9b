//! The commands of [agents](crate::agent): joining the catalog, and storing the results of checks.

use crate::command::{CatalogVerb, Limits, Refusal, Report};
use crate::draft::{Draft, Step, check_work};
use crate::identity::Agent;
use crate::records::{Check, Indexed, Key, MEMBER_CHECK, MEMBER_SERVICE, Node, Probe, Row, Status};

impl Draft<'_> {
    /// Registers an agent as healthy. It takes over the node of a failed one, with all registrations.
    pub(crate) fn join(&mut self, agent: &Agent) -> Step {
        let node = &agent.node;
        let old = self.check(node, MEMBER_CHECK)?;
        let rival = old.as_deref().filter(|old| !agent.owns(old)).and_then(|old| match &old.probe {
            Probe::Member { .. } if agent.is_remote() => Some("a member".to_owned()),
            _ if old.status == Status::Critical => None,
            Probe::Member { .. } => Some("another healthy member".to_owned()),
            Probe::Agent { address, .. } => Some(format!("the healthy agent at {address}")),
            _ => None,
        });
        if let Some(rival) = rival {
            let option = if agent.is_remote() { "--node" } else { "--consul-node" };
            return Err(Refusal::Invalid(format!("{rival} has the node name {node}: set {option}")).into());
        }

        self.on_node(CatalogVerb::Set, &agent.record())?;
        if let Some(service) = agent.service() {
            self.on_service(CatalogVerb::Set, node, &service)?;
        }
        self.set_check(node, agent.check(old.as_deref()))
    }

    /// Stores results. It skips those that are outdated or exceed the limits, because the agent sends them
    /// again.
    pub(crate) fn store_reports(&mut self, node: &str, reports: Vec<Report>, limits: Limits) -> Step {
        for Report { id, index, status, output } in reports {
            if check_work(self.work.get(), limits).is_err() {
                break;
            }
            if let Some(old) = self.check(node, &id)?
                && old.modify_index == index
                && matches!(old.probe, Probe::Connect { .. })
            {
                self.set_check(node, Check { status, output, ..old.record })?;
            }
        }
        Ok(())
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

    pub(crate) fn require_key(&self, node: &str, key: Key) -> Step {
        if self.check(node, MEMBER_CHECK)?.and_then(|check| check.key()) == Some(key) {
            return Ok(());
        }
        Err(Refusal::Invalid(format!("This agent does not have the node {node}: see the agent's log")).into())
    }
}
