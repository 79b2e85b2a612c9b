//! Transactions, and the queries that are not [listings](crate::listing).

use crate::blocking::Topic;
use crate::command::{Answer, Item, Op, Query, Refusal};
use crate::draft::{Draft, Step, Stop};
use crate::footprint;
use crate::layout::{SESSION, leased};
use crate::records::Row;
use synod_replica::model::locks;

/// Number of locks that are read at a time.
const LOCKS_PAGE: usize = 1_024;

impl Draft<'_> {
    /// Executes all operations, so that a refusal lists all that have failed.
    pub(crate) fn transact(&mut self, ops: &[Op]) -> Step<Vec<Item>> {
        self.table.remember_scans(ops.len() > 1);
        let result = self.execute_all(ops);
        self.table.remember_scans(false);
        result
    }

    fn execute_all(&mut self, ops: &[Op]) -> Step<Vec<Item>> {
        let mut items = Vec::new();
        let mut failures = Vec::new();
        self.table.map().clone().read_each(ops.iter().enumerate(), |(position, op)| {
            match self.execute(op) {
                Ok(results) => items.extend(results),
                Err(Stop::Refused(why)) if !matches!(why, Refusal::TooMuch(_) | Refusal::Denied(_)) => {
                    failures.push((position, why))
                }
                Err(stop) => return Err(stop),
            }
            Ok(())
        })?;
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
            _ => {
                let (topic, is_prefix) = Topic::of(query);
                self.marked(&topic, is_prefix)?
            }
        };
        Ok(Answer { index, items })
    }

    fn execute(&mut self, op: &Op) -> Step<Vec<Item>> {
        if let Op::Service { verb, node, .. } | Op::Check { verb, node, .. } = op
            && verb.sets()
        {
            self.permit_on_failed_node(node)?;
        }
        let row = match op {
            Op::Key { key, verb } => return self.on_key(key, verb),
            Op::Node { verb, node } => self.on_node(*verb, node)?,
            Op::Service { verb, node, service } => self.on_service(*verb, node, service)?,
            Op::Check { verb, node, check } => self.on_check(*verb, node, check)?,
            Op::KeepChecks { node, service, checks } => {
                self.permit_check(node, service)?;
                self.keep_checks(node, service, checks).map(|()| None)?
            }
        };
        Ok(row.into_iter().map(Item::from).collect())
    }

    fn items(&mut self, query: &Query) -> Step<Vec<Item>> {
        let session = |session| Item::Session(Box::new(session));
        let node = |node| Item::from(Row { node, ..Row::default() });
        Ok(match query {
            Query::Key(key) => self.key(key, true)?,
            Query::Locks => self.held()?,
            Query::Txn(ops) => self.transact(ops)?,
            Query::Session(id) => self.session(*id)?.into_iter().map(session).collect(),
            Query::NodeSessions(name) => {
                let leases = self.dependents(name, "")?.into_iter();
                leases.map(|lease| self.require(&leased(SESSION, lease)).map(session)).collect::<Step<_>>()?
            }
            Query::Node(name) => self.node(name)?.into_iter().map(node).collect(),
            _ => unreachable!("{query:?} is a listing"),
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
}
