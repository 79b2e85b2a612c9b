//! Isolation levels of list-append transactions, in time linear in the history.
//!
//! Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations" (VLDB 2020).
//! Every element is appended once, so a list that was read shows all its earlier versions and their writers.
//! This yields the dependencies of Adya (1999):
//!
//! - *ww*: to the transaction that appended next;
//! - *wr*: to a transaction that read the version;
//! - *rw*: from a transaction that read a version to the one that appended next.
//!
//! A history has an isolation level if its dependency graph has no forbidden cycle:
//!
//! - read uncommitted: no cycle of ww (G0);
//! - read committed: no cycle of ww and wr (G0, G1c), and no reads of failed (G1a) or unfinished (G1b)
//!   transactions;
//! - read atomic: also, a transaction that saw one element of another one misses none. For a monotonic atomic
//!   view, only its later reads count;
//! - cursor stability: read committed, and nobody appends to a list between another's read and append;
//! - prefix consistency: no cycle in which each rw follows a wr;
//! - parallel snapshot isolation: no cycle with at most one rw;
//! - snapshot isolation: no cycle without two adjacent rw (Cerone and Gotsman, 2018);
//! - serializable: no cycle. *Strong session* levels include the order of each session, and strict
//!   serializability includes real time.
//!
//! Unlike Elle, this module can also prove that a level holds. An element of a committed transaction that no
//! read shows comes after every version that was read, because lists only grow. The order among such elements
//! is free. So if the graph has no cycle, any topological order is a witness.
//!
//! A transaction of unknown outcome counts once one of its elements was read. Its own reads are unknown.

mod levels;
mod lists;
mod versions;

use super::observed::overlap;
use super::serial::moments;
use crate::answer::Reason;
use crate::history::{History, OperationIndex, Outcome};
use crate::model::NEVER;
use lists::{List, Micro, Parsed, UNSEEN, micros};
use rustc_hash::FxHashMap;

pub(crate) use lists::{retain_elements, without_dirty_reads};

const WW: u8 = 1;
const WR: u8 = 2;
const RW: u8 = 4;
const SESSION: u8 = 8;
const REAL_TIME: u8 = 16;
/// Kind of edge: from a node that gathers readers to the transactions that come after all of them. It
/// continues an `RW` edge.
const THROUGH: u8 = 32;
/// Kind of edge: between two appends whose order no read shows, if one of the transactions had read the list
/// without the other's append. If lost updates are forbidden, that transaction comes first.
const CONFLICT: u8 = 64;
/// Kind of edge: a copy of an `RW` edge whose reader appended to the same list, after the other transaction.
const STALE_UPDATE: u8 = 128;

#[derive(Clone, Copy)]
struct Edge {
    from: u32,
    to: u32,
    kind: u8,
    key: u32,
}

/// Dependency graph of a history.
pub(crate) struct Dependencies<'a> {
    history: &'a History,
    /// Operation of each transaction's node. Further nodes have none.
    operations: Vec<OperationIndex>,
    nodes: usize,
    edges: Vec<Edge>,
    keys: Vec<&'a str>,
    /// Transactions with appends that no read shows, for each key that has several.
    unseen: Vec<Vec<u32>>,
    /// An anomaly that every isolation level forbids.
    broken: Option<Reason>,
    /// A read of some, but not all appends of a transaction to one list. Read uncommitted allows it.
    intermediate: Option<Reason>,
    parsed: Parsed<'a>,
    lists: Vec<List<'a>>,
    /// See [`overlap`].
    overlap: Option<String>,
}

impl<'a> Dependencies<'a> {
    /// Builds the dependency graph. The error says why the history is not a valid list-append history.
    pub(crate) fn of(history: &'a History) -> Result<Dependencies<'a>, String> {
        let mut keys: FxHashMap<&str, u32> = FxHashMap::default();
        let count = history.operations.len();
        let mut parsed =
            Parsed { micros: Vec::with_capacity(count * 2), starts: Vec::with_capacity(count + 1) };
        let mut lists: Vec<List<'_>> = Vec::new();
        parsed.starts.push(0);
        for (index, operation) in (0..).zip(&history.operations) {
            micros(operation, index, &mut keys, &mut parsed.micros, &mut lists)?;
            parsed.starts.push(parsed.micros.len());
        }
        let mut names = vec![""; keys.len()];
        keys.iter().for_each(|(name, key)| names[*key as usize] = name);
        for (list, name) in lists.iter_mut().zip(&names) {
            list.index();
            if let Some(element) = list.twice() {
                return Err(format!(
                    "{element} is appended to {name:?} twice, so the writer of a read is ambiguous"
                ));
            }
        }
        let mut found = Dependencies {
            history,
            operations: Vec::new(),
            nodes: 0,
            edges: Vec::new(),
            keys: names,
            unseen: Vec::new(),
            broken: None,
            intermediate: None,
            parsed: Parsed::default(),
            lists: Vec::new(),
            overlap: overlap(history),
        };
        found.build(&parsed, &mut lists);
        Ok(Dependencies { parsed, lists, ..found })
    }

    fn build(&mut self, parsed: &Parsed<'a>, lists: &mut [List<'a>]) {
        let versions = self.versions(parsed, lists);
        // Number every transaction that took effect: all that succeeded, and those that a read shows.
        let mut taken: Vec<bool> =
            self.history.operations.iter().map(|o| matches!(o.outcome, Outcome::Ok(_))).collect();
        let shown = lists.iter().flat_map(|list| &list.all).filter(|known| known.position != UNSEEN);
        shown.for_each(|known| taken[known.operation as usize] = true);
        let mut number = vec![u32::MAX; taken.len()];
        for (index, _) in taken.iter().enumerate().filter(|(_, taken)| **taken) {
            number[index] = self.operations.len() as u32;
            self.operations.push(OperationIndex(index));
        }
        self.nodes = self.operations.len();
        self.edges.reserve(parsed.micros.len() * 3);
        let makers: Vec<Vec<u32>> = versions
            .iter()
            .zip(lists.iter())
            .map(|(version, list)| {
                let of = |at: &u32| number[list.all[*at as usize].operation as usize];
                version.iter().map(of).collect()
            })
            .collect();
        for (key, makers) in (0..).zip(&makers) {
            for pair in makers.windows(2).filter(|pair| pair[0] != pair[1]) {
                self.edges.push(Edge { from: pair[0], to: pair[1], kind: WW, key });
            }
        }
        let mut up_to_date: Vec<Vec<u32>> = vec![Vec::new(); versions.len()];
        let mut unseen: Vec<Vec<u32>> = vec![Vec::new(); versions.len()];
        for (index, micros) in parsed.each().enumerate().filter(|(index, _)| taken[*index]) {
            let own = number[index];
            for (place, micro) in micros.iter().enumerate() {
                match micro {
                    Micro::Append(key, at) => {
                        if lists[*key as usize].all[*at as usize].position == UNSEEN {
                            unseen[*key as usize].push(own);
                        }
                    }
                    Micro::Read(key, list) => {
                        let before =
                            micros[..place].iter().filter(|m| matches!(m, Micro::Append(k, _) if k == key));
                        let seen = list.len().saturating_sub(before.count());
                        let makers = &makers[*key as usize];
                        if let Some(maker) =
                            seen.checked_sub(1).and_then(|last| makers.get(last)).filter(|m| **m != own)
                        {
                            self.edges.push(Edge { from: *maker, to: own, kind: WR, key: *key });
                        }
                        match makers.get(seen) {
                            Some(next) if *next != own => {
                                self.edges.push(Edge { from: own, to: *next, kind: RW, key: *key });
                                if micros.iter().any(|m| matches!(m, Micro::Append(k, _) if k == key)) {
                                    self.edges.push(Edge {
                                        from: own,
                                        to: *next,
                                        kind: STALE_UPDATE,
                                        key: *key,
                                    });
                                }
                            }
                            None => up_to_date[*key as usize].push(own),
                            _ => {}
                        }
                    }
                }
            }
        }
        for key in 0..versions.len() {
            self.link_unseen(key as u32, makers[key].last().copied(), &up_to_date[key], &mut unseen[key]);
        }
        self.link_times();
    }

    /// Orders elements that no read shows after the last version that was read, and after its readers.
    fn link_unseen(&mut self, key: u32, last: Option<u32>, readers: &[u32], unseen: &mut Vec<u32>) {
        unseen.sort_unstable();
        unseen.dedup();
        for later in unseen.iter().filter(|later| last.is_some_and(|last| last != **later)) {
            self.edges.push(Edge { from: last.expect("filtered"), to: *later, kind: WW, key });
        }
        if unseen.is_empty() {
            return;
        }
        if unseen.len() > 1 {
            self.unseen.push(unseen.clone());
        }
        let gather = self.nodes as u32;
        let mut gathered = false;
        for reader in readers {
            if unseen.binary_search(reader).is_ok() {
                for later in unseen.iter().filter(|later| *later != reader) {
                    self.edges.push(Edge { from: *reader, to: *later, kind: RW, key });
                    self.edges.push(Edge { from: *reader, to: *later, kind: CONFLICT, key });
                }
            } else {
                gathered = true;
                self.edges.push(Edge { from: *reader, to: gather, kind: RW, key });
            }
        }
        if gathered {
            self.nodes += 1;
            for later in unseen.iter() {
                self.edges.push(Edge { from: gather, to: *later, kind: THROUGH, key });
            }
        }
    }

    fn link_times(&mut self) {
        let operation = |index: &OperationIndex| &self.history.operations[index.0];
        let mut last: FxHashMap<&str, (u32, bool)> = FxHashMap::default();
        for (node, index) in (0..).zip(&self.operations) {
            let operation = operation(index);
            let session = operation.session.as_deref().unwrap_or(&operation.client);
            let known = matches!(operation.outcome, Outcome::Ok(_));
            if let Some((before, _)) = last.get(session) {
                self.edges.push(Edge { from: *before, to: node, kind: SESSION, key: 0 });
            }
            // The client did not wait for an operation of unknown outcome, so the session's next operation
            // may come before it.
            if known {
                last.insert(session, (node, known));
            }
        }
        let times = self.operations.iter().map(|index| {
            let operation = operation(index);
            let returned = operation.returned.filter(|_| matches!(operation.outcome, Outcome::Ok(_)));
            (operation.invoked.order, returned.map_or(NEVER, |returned| returned.order))
        });
        let (count, edges) = moments(times);
        let transactions = self.operations.len() as u32;
        let offset = self.nodes as u32;
        let node = |node: u32| if node < transactions { node } else { node - transactions + offset };
        for (from, to) in edges {
            self.edges.push(Edge { from: node(from), to: node(to), kind: REAL_TIME, key: 0 });
        }
        self.nodes += count;
    }
}
