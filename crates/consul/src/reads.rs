//! Queries and transactions.

use crate::blocking::Topic;
use crate::command::{Answer, Item, Op, Query, Refusal};
use crate::draft::{Draft, Step, Stop};
use crate::footprint;
use crate::layout::{CHECK, INSTANCE, NODE, SERVICE, SESSION, leased, named};
use crate::records::Row;
use std::borrow::Cow;
use synod_replica::model::locks;

/// Number of locks that are read at a time.
const LOCKS_PAGE: usize = 1_024;

impl Draft<'_> {
    /// Executes all operations, so that a refusal lists all that have failed.
    pub(crate) fn transact(&mut self, ops: &[Op]) -> Step<Vec<Item>> {
        let mut items = Vec::new();
        let mut failures = Vec::new();
        for (position, op) in ops.iter().enumerate() {
            match self.execute(op) {
                Ok(results) => items.extend(results),
                Err(Stop::Refused(why)) if !matches!(why, Refusal::TooMuch(_)) => {
                    failures.push((position, why))
                }
                Err(stop) => return Err(stop),
            }
        }
        if failures.is_empty() { Ok(items) } else { Err(Refusal::Failed(failures).into()) }
    }

    /// Answers a query. [`crate::blocking`] explains the index.
    pub(crate) fn answer(&mut self, query: &Query) -> Step<Answer> {
        let items = self.items(query)?;
        let modified =
            |item: &Item| if let Item::Entry(entry) = item { Some(entry.modify_index) } else { None };
        let index = match (query, items.iter().filter_map(modified).max()) {
            (Query::Locks | Query::Txn(_), _) => self.staged.header.index,
            (Query::Key(_), Some(index)) => index,
            (_, highest) => {
                let (topic, is_prefix) = Topic::of(query);
                self.marked(&topic, is_prefix)?.max(highest.unwrap_or_default())
            }
        };
        Ok(Answer { index, items })
    }

    fn execute(&mut self, op: &Op) -> Step<Vec<Item>> {
        let row = match op {
            Op::Key { key, verb } => return self.on_key(key, verb),
            Op::Node { verb, node } => self.on_node(*verb, node)?,
            Op::Service { verb, node, service } => self.on_service(*verb, node, service)?,
            Op::Check { verb, node, check } => self.on_check(*verb, node, check)?,
            Op::KeepChecks { node, service, checks } => {
                self.keep_checks(node, service, checks).map(|()| None)?
            }
        };
        Ok(row.into_iter().map(item).collect())
    }

    fn items(&mut self, query: &Query) -> Step<Vec<Item>> {
        let session = |session| Item::Session(Box::new(session));
        let node = |node| item(Row { node, ..Row::default() });
        Ok(match query {
            Query::Key(key) => self.key(key, true)?,
            Query::Tree(prefix) => self.tree(prefix, true)?,
            Query::Keys(prefix) => self.tree(prefix, false)?,
            Query::Locks => self.held()?,
            Query::Txn(ops) => self.transact(ops)?,
            Query::Session(id) => self.session(*id)?.into_iter().map(session).collect(),
            Query::Sessions => self.list(&[SESSION])?.into_iter().map(|(_, one)| session(one)).collect(),
            Query::NodeSessions(name) => {
                let leases = self.dependents(name, "")?.into_iter();
                leases.map(|lease| self.require(&leased(SESSION, lease)).map(session)).collect::<Step<_>>()?
            }
            Query::Nodes => self.list(&[NODE])?.into_iter().map(|(_, one)| node(one)).collect(),
            Query::Node(name) => self.node(name)?.into_iter().map(node).collect(),
            Query::NodeServices(name) => {
                let services = self.service_items(&named(SERVICE, name, &[]))?;
                self.node(name)?.into_iter().map(node).chain(services).collect()
            }
            Query::NodeChecks(name) => self.check_items(&named(CHECK, name, &[]))?,
            Query::Services => self.service_items(&[SERVICE])?,
            Query::Service(name) => self.instances(name, false)?,
            Query::Health(name) => self.instances(name, true)?,
            Query::Checks => self.check_items(&[CHECK])?,
        })
    }

    fn held(&self) -> Step<Vec<Item>> {
        let mut items = Vec::new();
        let mut from = Vec::new();
        loop {
            let page = locks::list(self.table, &from, LOCKS_PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(items) };
            from = [&last[..], &[0]].concat();
            for (key, lock) in &page {
                self.charge(1, footprint::of_encoded(key))?;
                // The list also has the locks in a lock-delay.
                if !lock.holders.is_empty() {
                    items.extend(self.key(key, false)?);
                }
            }
        }
    }

    fn service_items(&self, prefix: &[u8]) -> Step<Vec<Item>> {
        let mut items = Vec::new();
        for (key, service) in self.list(prefix)? {
            let node = self.registered(&node_of(&key))?;
            items.push(item(Row { node, service: Some(service), checks: Vec::new() }));
        }
        Ok(items)
    }

    fn check_items(&self, prefix: &[u8]) -> Step<Vec<Item>> {
        self.list(prefix)?
            .into_iter()
            .map(|(key, one)| self.check_row(&node_of(&key), one).and_then(|row| self.charged(row)))
            .collect()
    }

    fn instances(&self, name: &str, with_checks: bool) -> Step<Vec<Item>> {
        let mut items = Vec::new();
        for (_, (node, id)) in self.list::<(String, String)>(&named(INSTANCE, name, &[]))? {
            let mut checks = Vec::new();
            if with_checks {
                checks = self.checks(&node, "")?;
                checks.extend(self.checks(&node, &id)?);
            }
            let row = Row { node: self.registered(&node)?, service: self.service(&node, &id)?, checks };
            items.push(self.charged(row)?);
        }
        Ok(items)
    }

    /// Counts the tags of a result against the limits. They can be much larger than the stored records.
    fn charged(&self, row: Row) -> Step<Item> {
        self.charge(0, row.tags_bytes() as u64)?;
        Ok(item(row))
    }
}

fn item(row: Row) -> Item {
    Item::Row(Box::new(row))
}

fn node_of(key: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(key.split(|byte| *byte == 0).next().unwrap_or_default())
}
