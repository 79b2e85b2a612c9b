//! Decides isolation levels on the dependency graph, and explains its cycles.

use super::lists::Micro;
use super::{CONFLICT, Dependencies, Edge, REAL_TIME, RW, SESSION, STALE_UPDATE, THROUGH, WR, WW};
use crate::answer::explain::{key_name, returned};
use crate::answer::{Answer, Dependency, Link, Reason, anomaly};
use crate::history::OperationIndex;
use crate::model::sort_by_time;
use crate::transactions::acyclic::{Constraints, Solved, solve};
use crate::transactions::graph::Graph;
use crate::transactions::observed::Read;
use crate::transactions::parallel_snapshot::{self, Accesses};
use crate::transactions::{Isolation, Level};

/// Maximum number of pairs of appends to one list that no read shows.
const UNSEEN_PAIRS_MAX: usize = 1_000_000;
/// Maximum number of times that the solver may ask if it has to stop.
const SOLVER_CALLS_MAX: u32 = 20_000;
/// Maximum memory of the solver in bytes.
const SOLVER_BYTES_MAX: usize = 512 << 20;

impl Dependencies<'_> {
    /// Checks one isolation level.
    pub(crate) fn decide(&self, level: Level) -> Answer {
        let is_dirty = level.kind == Isolation::ReadUncommitted;
        if let Some(found) = self.broken.as_ref().or(self.intermediate.as_ref().filter(|_| !is_dirty)) {
            return Answer::No(found.clone());
        }
        if matches!(level.kind, Isolation::ReadAtomic | Isolation::MonotonicAtomicView)
            && let Some(found) = self.fractured_read(level.kind)
        {
            return Answer::No(found);
        }
        let mut kinds = if is_dirty { WW } else { WW | WR };
        match level.kind {
            Isolation::Prefix => return self.prefix(),
            Isolation::ParallelSnapshot => return self.parallel_snapshot(),
            Isolation::CursorStability => kinds |= CONFLICT | STALE_UPDATE,
            Isolation::Snapshot | Isolation::Serializable => kinds |= RW | THROUGH,
            _ => {}
        }
        match &self.overlap {
            None if level.sessions => kinds |= SESSION,
            // Real time has the known part of the order.
            Some(why) if level.sessions && !level.real_time => return Answer::Unknown(why.clone()),
            _ => {}
        }
        if level.real_time {
            kinds |= REAL_TIME;
        }
        let edges = self.edges.iter().filter(|edge| edge.kind & kinds != 0);
        if level.kind == Isolation::Snapshot {
            return self.snapshot(kinds | CONFLICT);
        }
        let graph = Graph::new(self.nodes, edges.map(|edge| (edge.from, edge.to)));
        match graph.sorted() {
            Ok(order) => {
                let order: Vec<OperationIndex> =
                    order.iter().filter_map(|node| self.operations.get(*node as usize)).copied().collect();
                match level.kind {
                    Isolation::Serializable => Answer::ordered(order, level.kind.words()),
                    _ => Answer::yes(level.kind.words()),
                }
            }
            Err(()) => {
                let cycle = graph.cycle().expect("what cannot be sorted has a cycle");
                Answer::No(self.reason(&cycle, kinds))
            }
        }
    }

    /// Checks prefix consistency on a graph with two nodes for each transaction: its begin and its commit.
    fn prefix(&self) -> Answer {
        let count = self.nodes as u32;
        let edges = self.edges.iter().filter_map(|edge| match edge.kind {
            RW => Some((edge.from, edge.to + count)),
            WR => Some((edge.from + count, edge.to)),
            WW | THROUGH => Some((edge.from + count, edge.to + count)),
            _ => None,
        });
        let edges = edges.chain((0..count).map(|node| (node, node + count)));
        let Some(events) = Graph::new(self.nodes * 2, edges).cycle() else {
            return Answer::yes(Isolation::Prefix.words());
        };
        let steps =
            events.iter().zip(events.iter().cycle().skip(1)).map(|(from, to)| (from % count, to % count));
        let cycle: Vec<u32> = steps.filter(|(from, to)| from != to).map(|(from, _)| from).collect();
        Answer::No(self.reason(&cycle, WW | WR | RW | THROUGH))
    }

    fn parallel_snapshot(&self) -> Answer {
        let transactions: Vec<Accesses> = self.operations.iter().map(|index| self.accesses(*index)).collect();
        let known = self.edges.iter().filter(|edge| edge.kind & (WW | WR) != 0);
        parallel_snapshot::decide(
            &transactions,
            known.map(|edge| (edge.from, edge.to)).collect(),
            &mut || false,
        )
    }

    /// Treats each list as a register, whose version is its last element.
    fn accesses(&self, operation: OperationIndex) -> Accesses {
        let mut accesses = Accesses { operation, reads: Vec::new(), writes: Vec::new() };
        for micro in self.parsed.of(operation.0 as u32) {
            match *micro {
                Micro::Append(key, _) if accesses.writes.contains(&key) => {}
                Micro::Append(key, _) => accesses.writes.push(key),
                Micro::Read(key, elements) => {
                    let list = &self.lists[key as usize];
                    let appended = elements.iter().rev().filter_map(|element| list.find(element, 0));
                    let mut writers =
                        appended.map(|at| OperationIndex(list.all[at as usize].operation as usize));
                    let writer = writers.find(|writer| *writer != operation);
                    let from = writer.and_then(|writer| self.operations.binary_search(&writer).ok());
                    accesses.reads.push(Read { key, from: from.map(|from| from as u32) });
                }
            }
        }
        accesses
    }

    /// Checks snapshot isolation on a graph with two copies of each node. One is reached by rw edges, and no
    /// rw edge leaves it. The other one is for all other edges.
    ///
    /// Commits that write the same key are ordered, even if no read shows the order. So the graph must have
    /// no forbidden cycle for *some* order of them. If the history is serializable, there is one. Otherwise
    /// two orders are tried first: the topological order of the graph, and the order of invocation.
    fn snapshot(&self, kinds: u8) -> Answer {
        let count = self.nodes as u32;
        let edges = self.edges.iter().filter(|edge| edge.kind & kinds != 0);
        let doubled = edges.flat_map(|edge| match edge.kind {
            RW => [Some((edge.from, edge.to + count)), None],
            THROUGH => [Some((edge.from + count, edge.to + count)), None],
            _ => [Some((edge.from, edge.to)), Some((edge.from + count, edge.to))],
        });
        let doubled: Vec<(u32, u32)> = doubled.flatten().collect();
        let graph = Graph::new(self.nodes * 2, doubled.iter().copied());
        let Ok(order) = graph.sorted() else {
            let cycle = graph.cycle().expect("what cannot be sorted has a cycle");
            let cycle: Vec<u32> = cycle.into_iter().map(|node| node % count).collect();
            return Answer::No(self.reason(&cycle, kinds));
        };
        let serial = self.edges.iter().filter(|edge| edge.kind & kinds != 0).map(|edge| (edge.from, edge.to));
        if self.unseen.is_empty() || Graph::new(self.nodes, serial).sorted().is_ok() {
            return Answer::yes(Isolation::Snapshot.words());
        }
        let mut place = vec![0; self.nodes * 2];
        (0u32..).zip(&order).for_each(|(at, node)| place[*node as usize] = at);
        let by_order = |node: &u32| place[*node as usize];
        let by_invocation = |node: &u32| *node;
        let orders: [&dyn Fn(&u32) -> u32; 2] = [&by_order, &by_invocation];
        let fits = |key: &&dyn Fn(&u32) -> u32| {
            let unseen = self.unseen.iter().flat_map(|unseen| {
                let mut sorted = unseen.clone();
                sort_by_time(&mut sorted, |node| key(&node).into());
                let pairs: Vec<(u32, u32)> = sorted.windows(2).map(|pair| (pair[0], pair[1])).collect();
                pairs.into_iter().flat_map(|(from, to)| [(from, to), (from + count, to)])
            });
            Graph::new(self.nodes * 2, doubled.iter().copied().chain(unseen)).sorted().is_ok()
        };
        if orders.iter().any(fits) {
            return Answer::yes(Isolation::Snapshot.words());
        }
        self.order_unseen(&order, &doubled)
    }

    /// Searches for an order of the appends that no read shows, on the graph with two copies of each node.
    fn order_unseen(&self, order: &[u32], doubled: &[(u32, u32)]) -> Answer {
        let unknown = || {
            let words = "there is no forbidden cycle among what was read, but some appends were not read, and no \
                         order was found for them";
            Answer::Unknown(words.into())
        };
        let pairs = self.unseen.iter().map(|unseen| unseen.len() * unseen.len() / 2).sum::<usize>();
        if pairs > UNSEEN_PAIRS_MAX {
            return unknown();
        }
        let count = self.nodes as u32;
        let mut constraints = Constraints::new();
        for unseen in &self.unseen {
            for (at, other) in unseen.iter().enumerate() {
                for one in &unseen[..at] {
                    constraints.push([(*one, *other), (*one + count, *other)].into_iter());
                    constraints.push([(*other, *one), (*other + count, *one)].into_iter());
                }
            }
        }
        let mut left = SOLVER_CALLS_MAX;
        let mut stop = || {
            left -= 1;
            left == 0
        };
        match solve(order, doubled.iter().copied(), &constraints, SOLVER_BYTES_MAX, &mut stop) {
            Solved::Order(_) => Answer::yes(Isolation::Snapshot.words()),
            Solved::Spent(_) => unknown(),
            Solved::Impossible(_) => {
                let mut all: Vec<u32> = self.unseen.iter().flatten().copied().collect();
                all.sort_unstable();
                all.dedup();
                // This may be a part of a history, so the words must not claim that the appends are unread.
                let words = "No order of the appends of these transactions explains all reads.".to_owned();
                let operations = all.into_iter().map(|node| self.operations[node as usize]).collect();
                Answer::No(Reason { operations, words, ..Reason::default() })
            }
        }
    }

    fn reason(&self, cycle: &[u32], kinds: u8) -> Reason {
        let own: Vec<u32> =
            cycle.iter().copied().filter(|node| (*node as usize) < self.operations.len()).collect();
        let links = own.iter().zip(own.iter().cycle().skip(1)).map(|(from, to)| {
            let (dependency, why) = self.why(*from, *to, kinds);
            let [from, to] = [from, to].map(|node| self.operations[*node as usize]);
            Link { from, to, dependency, why }
        });
        let mut links: Vec<Link> = links.collect();
        name_conflicts(&mut links);
        let mut operations: Vec<OperationIndex> =
            own.iter().map(|node| self.operations[*node as usize]).collect();
        operations.sort_unstable();
        operations.dedup();
        let words = anomaly::cycle(operations.len());
        Reason { operations, links, words, ..Reason::default() }
    }

    /// Returns the kind of a constraint, and the reason for it.
    fn why(&self, from: u32, to: u32, kinds: u8) -> (Dependency, String) {
        let direct = |edge: &&Edge| {
            edge.kind & kinds != 0 && edge.from == from && (edge.to == to || self.leads_through(edge, to))
        };
        // Snapshot isolation allows adjacent anti-dependencies, so its cycles rest on the other kinds.
        let is_weak = |edge: &&Edge| edge.kind == RW && kinds & CONFLICT != 0;
        let [first, second] =
            [from, to].map(|node| &self.history.operations[self.operations[node as usize].0]);
        let precedes = kinds & REAL_TIME != 0 && returned(first).is_some_and(|at| at < second.invoked.order);
        let edge = self.edges.iter().filter(direct).min_by_key(|edge| (is_weak(edge), edge.kind));
        let edge = edge.filter(|edge| !(precedes && is_weak(edge)));
        let returned =
            || (Dependency::RealTime, "the first returned before the second was invoked".to_owned());
        let Some(edge) = edge else { return returned() };
        let key = key_name(self.keys.get(edge.key as usize).copied().unwrap_or_default());
        match edge.kind {
            WW => (Dependency::WriteWrite, format!("the second appended to {key} after the first")),
            WR => (Dependency::WriteRead, format!("the second read what the first appended to {key}")),
            RW | STALE_UPDATE => {
                (Dependency::ReadWrite, format!("the first read {key} without what the second appended"))
            }
            CONFLICT => (
                Dependency::Inferred,
                format!("both appended to {key}, and the first did not see the second"),
            ),
            SESSION => (Dependency::Session, "both are of one session, in this order".to_owned()),
            _ => returned(),
        }
    }

    fn leads_through(&self, edge: &Edge, to: u32) -> bool {
        edge.kind == RW
            && edge.to as usize >= self.operations.len()
            && self.edges.iter().any(|next| next.kind == THROUGH && next.from == edge.to && next.to == to)
    }
}

/// Gives each conflict in a cycle its kind. No read shows the order of its two appends. Either the first came
/// first, which is a ww dependency, or the two form a cycle of their own with one anti-dependency. So the
/// cycle may only be classified as one that has an anti-dependency.
fn name_conflicts(cycle: &mut [Link]) {
    let mut has_anti = cycle.iter().any(|link| link.dependency == Dependency::ReadWrite);
    for link in cycle.iter_mut().filter(|link| link.dependency == Dependency::Inferred) {
        link.dependency = if has_anti { Dependency::WriteWrite } else { Dependency::ReadWrite };
        has_anti = true;
    }
}
