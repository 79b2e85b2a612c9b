//! Changes of nodes, services and checks.
//!
//! A check has at most one *timer*, which is a lease. While the check is critical, the timer removes its
//! service, or the node of a failed agent. Otherwise it makes a TTL check critical. Every write of such a
//! check replaces the lease. So a successful renewal proves that the check is still as the renewing member
//! has read it.

use crate::blocking::Topic;
use crate::command::{CatalogVerb, Refusal};
use crate::draft::{Draft, Effect, InstanceId, Step, subtract, validate};
use crate::footprint;
use crate::layout::{CHECK, CHECK_TIMER, INSTANCE, NODE, SERVICE, SERVICE_CHECK, TIMER, leased, named};
use crate::records::{Check, Index, Indexed, Node, Probe, Row, Service, Status};
use std::collections::BTreeSet;
use std::mem::discriminant;
use std::time::Duration;

/// Maximum size of a check's output, in bytes. The rest is dropped.
pub(crate) const OUTPUT_BYTES_MAX: usize = 4_096;
const AGENT_FAILED: &str = "Agent not live or unreachable";

/// Reads.
impl Draft<'_> {
    pub(crate) fn node(&self, name: &str) -> Step<Option<Indexed<Node>>> {
        self.get(&named(NODE, name, &[]))
    }

    pub(crate) fn registered(&self, node: &str) -> Step<Indexed<Node>> {
        Ok(self.node(node)?.ok_or_else(|| Refusal::Invalid("Missing node registration".to_owned()))?)
    }

    pub(crate) fn service(&self, node: &str, id: &str) -> Step<Option<Indexed<Service>>> {
        self.get(&named(SERVICE, node, &[id]))
    }

    pub(crate) fn services(&self, node: &str) -> Step<Vec<Indexed<Service>>> {
        Ok(self.list(&named(SERVICE, node, &[]))?.into_iter().map(|(_, service)| service).collect())
    }

    pub(crate) fn check(&self, node: &str, id: &str) -> Step<Option<Indexed<Check>>> {
        self.get(&named(CHECK, node, &[id]))
    }

    /// Returns the checks that decide the health of an instance: those of its node, and then its own.
    pub(crate) fn instance_checks(&self, node: &str, service: &str) -> Step<Vec<Indexed<Check>>> {
        let ids_of = |service| self.list::<String>(&named(SERVICE_CHECK, node, &[service]));
        let mut ids = ids_of("")?;
        ids.append(&mut ids_of(service)?);

        // A check is large, and a list holds thousands of these vectors.
        let mut checks = Vec::with_capacity(ids.len());
        for (_, id) in ids {
            checks.push(self.require(&named(CHECK, node, &[&id]))?);
        }
        Ok(checks)
    }

    pub(crate) fn check_row(&self, node: &str, check: Indexed<Check>) -> Step<Row> {
        let service = self.service(node, &check.service)?;
        Ok(Row { node: self.registered(node)?, service, checks: vec![check] })
    }

    pub(crate) fn timer(&self, node: &str, check: &str) -> Step<Option<i64>> {
        self.get(&named(CHECK_TIMER, node, &[check]))
    }
}

/// Operations. Those of transactions return the record as it is afterwards.
impl Draft<'_> {
    pub(crate) fn on_node(&mut self, verb: CatalogVerb, node: &Node) -> Step<Option<Row>> {
        validate(&[&node.name])?;
        let old = self.node(&node.name)?;
        admit(verb, ("node", &node.name), old.as_ref().map(|old| old.modify_index))?;
        match (verb, old) {
            (CatalogVerb::Get | CatalogVerb::Ensure, Some(_)) => {}
            (_, old) if verb.sets() => self.set_node(old.as_ref(), node)?,
            (_, Some(old)) => self.delete_node(&old)?,
            (_, None) => {}
        }
        Ok(self.node(&node.name)?.map(|node| Row { node, ..Row::default() }))
    }

    pub(crate) fn on_service(&mut self, verb: CatalogVerb, node: &str, new: &Service) -> Step<Option<Row>> {
        validate(&[node, &new.id])?;
        let old = self.service(node, &new.id)?;
        if verb != CatalogVerb::Get {
            let mut changed = old.as_deref().into_iter().chain(verb.sets().then_some(new));
            changed.try_for_each(|service| self.permit_service(&service.name))?;
        }
        admit(verb, ("service", &new.id), old.as_ref().map(|old| old.modify_index))?;
        match old {
            old if verb.sets() => self.set_service(node, old.as_ref(), new)?,
            Some(old) if verb != CatalogVerb::Get => self.delete_service(node, &old)?,
            _ => {}
        }
        let Some(service) = self.service(node, &new.id)? else { return Ok(None) };
        Ok(Some(Row { node: self.registered(node)?, service: Some(service), checks: Vec::new() }))
    }

    pub(crate) fn on_check(&mut self, verb: CatalogVerb, node: &str, new: &Check) -> Step<Option<Row>> {
        validate(&[node, &new.id])?;
        let old = self.check(node, &new.id)?;
        if verb != CatalogVerb::Get {
            let mut changed = old.as_deref().into_iter().chain(verb.sets().then_some(new));
            changed.try_for_each(|check| self.permit_check(node, &check.service))?;
        }
        admit(verb, ("check", &new.id), old.as_ref().map(|old| old.modify_index))?;
        match old {
            Some(old)
                if verb == CatalogVerb::Ensure && discriminant(&old.probe) == discriminant(&new.probe) =>
            {
                let check = Check { status: old.status, output: old.output.clone(), ..new.clone() };
                // A repeated registration does not prove health, so it leaves the timer running.
                if check != old.record {
                    self.set_check(node, check)?;
                }
            }
            _ if verb.sets() => self.set_check(node, new.clone())?,
            Some(old) if verb != CatalogVerb::Get => {
                self.delete_check(node, &old)?;
                self.mark_checks(node, &old.service)?;
            }
            _ => {}
        }
        self.check(node, &new.id)?.map(|check| self.check_row(node, check)).transpose()
    }

    pub(crate) fn keep_checks(&mut self, node: &str, service: &str, kept: &[String]) -> Step {
        validate(&[node])?;
        let kept: BTreeSet<&String> = kept.iter().collect();
        let mut ids = self.list::<String>(&named(SERVICE_CHECK, node, &[service]))?;
        ids.retain(|(_, id)| !kept.contains(id));
        // One at a time, because the outputs of all checks may not fit into memory.
        for (_, id) in &ids {
            let check: Indexed<Check> = self.require(&named(CHECK, node, &[id]))?;
            self.delete_check(node, &check)?;
        }
        if ids.is_empty() { Ok(()) } else { self.mark_checks(node, service) }
    }

    pub(crate) fn update_check(&mut self, node: &str, id: &str, status: Status, output: String) -> Step {
        let old = self.check(node, id)?.ok_or_else(|| unknown("check", id))?.record;
        self.permit_check(node, &old.service)?;
        require_ttl(&old)?;
        self.set_check(node, Check { status, output, ..old })
    }

    pub(crate) fn on_timer(&mut self, lease: i64) -> Step {
        let (node, id): (String, String) = self.require(&leased(TIMER, lease))?;
        let check = self.require::<Indexed<Check>>(&named(CHECK, &node, &[&id]))?.record;
        match (check.status, check.probe.is_agent()) {
            (Status::Critical, true) if self.outlasts_agent(&node, &check)? => {
                self.set_timer(&node, &id, check.deregister_after_ms)
            }
            (Status::Critical, true) => self.delete_node(&self.registered(&node)?.record),
            (Status::Critical, false) => {
                let service: Indexed<Service> = self.require(&named(SERVICE, &node, &[&check.service]))?;
                self.delete_service(&node, &service)
            }
            (_, true) => {
                self.fail_reported_checks(&node)?;
                self.set_check(&node, failed(check, AGENT_FAILED))
            }
            (_, false) => self.set_check(&node, failed(check, "TTL expired")),
        }
    }

    /// Makes the checks critical that a failed agent can no longer report. The caller marks the change.
    fn fail_reported_checks(&mut self, node: &str) -> Step {
        // One at a time, because the outputs of all checks may not fit into memory.
        for (_, id) in self.list::<String>(&named(SERVICE_CHECK, node, &[]))? {
            let check: Indexed<Check> = self.require(&named(CHECK, node, &[&id]))?;
            if check.probe.is_reported() && check.status != Status::Critical {
                self.store_check(node, failed(check.record, AGENT_FAILED))?;
            }
        }
        Ok(())
    }
}

/// Changes.
impl Draft<'_> {
    fn set_node(&mut self, old: Option<&Indexed<Node>>, node: &Node) -> Step {
        if old.is_some_and(|old| old.record == *node) {
            return Ok(());
        }
        self.permit_node(&node.name)?;
        self.count(old.map(|old| footprint::of(&old.record)), footprint::of(node))?;
        self.put(named(NODE, &node.name, &[]), &self.indexed(old, node.clone()));
        for service in self.services(&node.name)? {
            self.mark_service(&node.name, &service);
        }
        self.mark(&[Topic::Nodes, Topic::Node(&node.name), Topic::NodeChecks(&node.name), Topic::Checks]);
        Ok(())
    }

    fn delete_node(&mut self, record: &Node) -> Step {
        let node = record.name.as_str();
        self.permit_node(node)?;
        for service in self.services(node)? {
            self.delete_service(node, &service)?;
        }
        self.keep_checks(node, "", &[])?;
        self.end_dependents(node, "")?;
        self.remove(named(NODE, node, &[]));
        self.mark(&[Topic::Nodes, Topic::Node(node)]);
        subtract(&mut self.staged.header.catalog, footprint::of(record))
    }

    fn set_service(&mut self, node: &str, old: Option<&Indexed<Service>>, service: &Service) -> Step {
        validate(&[&service.name])?;
        self.registered(node)?;
        match old {
            Some(old) if old.record == *service => return Ok(()),
            Some(old) => {
                self.remove(instance_key(node, old));
                self.mark_service(node, old);
                // Checks show the name and the tags of their service.
                self.mark(&[Topic::NodeChecks(node), Topic::Checks]);
            }
            None => {}
        }
        self.count(old.map(|old| footprint::of(&old.record)), footprint::of(service))?;
        self.put(named(SERVICE, node, &[&service.id]), &self.indexed(old, service.clone()));
        self.put(instance_key(node, service), &(node.to_owned(), service.id.clone()));
        self.mark_service(node, service);
        Ok(())
    }

    fn delete_service(&mut self, node: &str, service: &Service) -> Step {
        self.keep_checks(node, &service.id, &[])?;
        self.remove(named(SERVICE, node, &[&service.id]));
        self.remove(instance_key(node, service));
        self.mark_service(node, service);
        subtract(&mut self.staged.header.catalog, footprint::of(service))
    }

    pub(crate) fn set_check(&mut self, node: &str, check: Check) -> Step {
        let service = check.service.clone();
        if self.store_check(node, check)? { self.mark_checks(node, &service) } else { Ok(()) }
    }

    /// Writes a check. Returns true if it has changed, which the caller must mark.
    fn store_check(&mut self, node: &str, mut check: Check) -> Step<bool> {
        self.registered(node)?;
        if !check.service.is_empty() && self.service(node, &check.service)?.is_none() {
            return Err(unknown("service", &check.service).into());
        }
        check.output.truncate(shortened(&check.output).len());
        let old = self.check(node, &check.id)?;
        let removal = |check: &Check| (check.status == Status::Critical).then(|| timer_ms(check));
        if removal(&check).is_none() || removal(&check) != old.as_deref().and_then(removal) {
            self.set_timer(node, &check.id, timer_ms(&check))?;
        }
        match &old {
            Some(old) if old.record == check => return Ok(false),
            Some(old) if old.service == check.service => {}
            Some(old) => {
                self.remove(named(SERVICE_CHECK, node, &[&old.service, &old.id]));
                self.mark_checks(node, &old.service)?;
            }
            None => {}
        }
        self.count(old.as_deref().map(check_footprint), check_footprint(&check))?;
        if check.status == Status::Critical {
            self.end_dependents(node, &check.id)?;
        }
        self.put(named(SERVICE_CHECK, node, &[&check.service, &check.id]), &check.id);
        self.put(named(CHECK, node, &[&check.id]), &self.indexed(old.as_ref(), check));
        Ok(true)
    }

    /// Deletes a check. The caller marks the change, once for all checks of a service.
    fn delete_check(&mut self, node: &str, check: &Check) -> Step {
        self.set_timer(node, &check.id, 0)?;
        self.end_dependents(node, &check.id)?;
        self.remove(named(CHECK, node, &[&check.id]));
        self.remove(named(SERVICE_CHECK, node, &[&check.service, &check.id]));
        subtract(&mut self.staged.header.catalog, check_footprint(check))
    }

    /// Replaces the timer of a check. With 0 milliseconds, it has none.
    fn set_timer(&mut self, node: &str, check: &str, ms: u64) -> Step {
        if let Some(lease) = self.timer(node, check)? {
            self.staged.effects.push(Effect::Revoke(lease));
            self.remove(leased(TIMER, lease));
            self.remove(named(CHECK_TIMER, node, &[check]));
        }
        if ms > 0 {
            self.staged.header.last_timer += 1;
            let lease = self.staged.header.last_timer;
            self.staged.effects.push(Effect::Grant(lease, Duration::from_millis(ms)));
            self.put(leased(TIMER, lease), &(node.to_owned(), check.to_owned()));
            self.put(named(CHECK_TIMER, node, &[check]), &lease);
        }
        Ok(())
    }

    /// Counts a record by its footprint, in place of the `old` one.
    fn count(&mut self, old: Option<u64>, new: u64) -> Step {
        let catalog = &mut self.staged.header.catalog;
        catalog.add(new);
        old.map_or(Ok(()), |old| subtract(catalog, old))
    }

    fn mark_service(&mut self, node: &str, service: &Service) {
        self.mark(&[Topic::Services, Topic::Node(node), Topic::Service(&service.name)]);
        self.mark_health(node, service);
    }

    fn mark_health(&mut self, node: &str, service: &Service) {
        self.mark(&[Topic::Health(&service.name)]);
        self.staged.instances.insert(InstanceId::new(&service.name, node, &service.id));
    }

    /// Marks a change of the checks of a service, or with an empty id of the node itself.
    fn mark_checks(&mut self, node: &str, service: &str) -> Step {
        let services = match service {
            "" => self.services(node)?,
            id => Vec::from_iter(self.service(node, id)?),
        };
        services.iter().for_each(|service| self.mark_health(node, service));
        self.mark(&[Topic::NodeChecks(node), Topic::Checks]);
        Ok(())
    }
}

/// Returns the part of a check's output that is stored.
pub(crate) fn shortened(output: &str) -> &str {
    (0..=OUTPUT_BYTES_MAX.min(output.len())).rev().find_map(|end| output.get(..end)).unwrap_or_default()
}

/// Checks the condition of an operation on a record with the modify index `current`.
fn admit(verb: CatalogVerb, (kind, id): (&str, &str), current: Option<Index>) -> Result<(), Refusal> {
    match verb {
        CatalogVerb::Get if current.is_none() => Err(unknown(kind, id)),
        CatalogVerb::Cas { index } | CatalogVerb::DeleteCas { index }
            if index != current.unwrap_or_default() =>
        {
            Err(Refusal::Condition(format!("{kind} \"{id}\" has changed, index is stale")))
        }
        _ => Ok(()),
    }
}

pub(crate) fn require_ttl(check: &Check) -> Result<(), Refusal> {
    match check.probe {
        Probe::Ttl { .. } => Ok(()),
        _ => Err(Refusal::Invalid(format!("CheckID \"{}\" does not have associated TTL", check.id))),
    }
}

fn failed(check: Check, output: &str) -> Check {
    Check { status: Status::Critical, output: output.to_owned(), ..check }
}

pub(crate) fn unknown(kind: &str, id: &str) -> Refusal {
    Refusal::Missing(format!("Unknown {kind} ID \"{id}\""))
}

fn timer_ms(check: &Check) -> u64 {
    match (check.status, &check.probe) {
        (Status::Critical, probe) if check.service.is_empty() && !probe.is_agent() => 0,
        (Status::Critical, _) => check.deregister_after_ms,
        (_, Probe::Ttl { ttl_ms } | Probe::Member { ttl_ms, .. } | Probe::Agent { ttl_ms, .. }) => *ttl_ms,
        _ => 0,
    }
}

fn instance_key(node: &str, service: &Service) -> Vec<u8> {
    named(INSTANCE, &service.name, &[&node.to_ascii_lowercase(), &service.id])
}

/// Omits the output, which has its own limit, so that a result is stored even if the catalog is full.
pub(crate) fn check_footprint(check: &Check) -> u64 {
    footprint::of(check) - footprint::of(&check.output)
}
