//! Serializability and snapshot isolation by choosing an order for each pair of writes.
//!
//! The reads-from relation is known. Then a history is serializable if its writes of each key can be ordered
//! so that the dependencies have no cycle (a polygraph; Papadimitriou 1979). For each pair of writes of a key
//! there are two possibilities. One writes first, and all that read its version come before the other one; or
//! the other way round.
//!
//! Snapshot isolation is the same for a graph of *events*: each transaction begins and commits. A dependency
//! leads from a commit to a begin, and an anti-dependency from a begin to a commit. So a cycle needs no two
//! adjacent anti-dependencies (Cerone and Gotsman 2018). For serializability both events are one.
//!
//! First, pairs are decided whose one order would close a cycle with known dependencies, until there are no
//! more (PolySI, VLDB 2023). Most histories are decided here. [`super::acyclic`] decides the rest.
//!
//! Every order that is found is replayed.

use std::collections::{HashMap, HashSet};

use super::acyclic::{Constraints, Solved, solve};
use super::graph::Graph;
use super::infer::{ReadersOf, readers};
use super::observed::{Observed, Transaction};
use super::reach::{Layout, Reach};
use super::serial::{Wanted, real_time};
use crate::search::limits::{OUT_OF_MEMORY, STOPPED};

/// Number of steps between two calls of the stop callback.
const STOP_INTERVAL: usize = 1 << 10;
/// Maximum number of pairs of writes.
const PAIRS_MAX: usize = 50_000_000;
/// Maximum number of decided pairs in an explanation. Beyond it, all transactions are reported.
const EXPLAINED_MAX: usize = 10_000;

/// Result of [`decide`].
pub(super) enum Decided {
    /// The transactions in the order of their commits.
    Order(Vec<u32>),
    /// There is no order, not even of these transactions.
    Impossible(Vec<u32>),
    /// A limit was reached.
    Spent(&'static str),
    /// The history is too large for this algorithm.
    TooLarge,
}

/// Searches for an order of all transactions. `observed` must not have anomalies of its own.
pub(super) fn decide(
    observed: &Observed,
    wanted: Wanted,
    bytes_max: usize,
    stop: &mut dyn FnMut() -> bool,
) -> Decided {
    let moments = if wanted.real_time { real_time(observed) } else { (0, Vec::new()) };
    let events = Events { snapshots: wanted.snapshots, transactions: observed.transactions.len() as u32 };
    let nodes = events.count() + moments.0;
    let pairs = pairs(observed);
    let chain_of = |node| events.transaction(node).map(|index| observed.transactions[index as usize].chain);
    // The points in real time are one more chain.
    let chains = (0..nodes as u32).map(|node| chain_of(node).unwrap_or(observed.chains as u32));
    let layout = Layout::new(chains.collect(), observed.chains + 1);
    if pairs.len() > PAIRS_MAX || layout.bytes() + pairs.len() * size_of::<Pair>() > bytes_max / 2 {
        return Decided::TooLarge;
    }
    let readers = readers(observed);
    let known = events.known(observed, &readers, moments.1);
    let mut polygraph = Polygraph { observed, events, nodes, readers, known, pairs, forced: Vec::new() };
    if let Some(decided) = polygraph.prune(&layout, bytes_max / 4, stop) {
        return decided;
    }
    let mut constraints = Constraints::new();
    for pair in &polygraph.pairs {
        constraints.push(polygraph.edges(*pair, false));
        constraints.push(polygraph.edges(*pair, true));
    }
    if constraints.bytes() > bytes_max / 4 {
        return Decided::Spent(OUT_OF_MEMORY);
    }
    let Some(order) = polygraph.graph().sorted_by_number() else {
        return Decided::Impossible(polygraph.all());
    };
    let known = polygraph.known.iter().map(|edge| (edge.from, edge.to));
    match solve(&order, known, &constraints, bytes_max / 2, stop) {
        Solved::Order(order) => polygraph.replayed(&order, wanted),
        Solved::Impossible(cycles) => Decided::Impossible(polygraph.explain_cycles(&cycles)),
        Solved::Spent(what) => Decided::Spent(what),
    }
}

/// Two transactions that wrote the same key.
#[derive(Clone, Copy)]
struct Pair {
    key: u32,
    one: u32,
    other: u32,
}

fn pairs(observed: &Observed) -> Vec<Pair> {
    let mut writers: Vec<Vec<u32>> = vec![Vec::new(); observed.keys.len()];
    for (index, transaction) in (0..).zip(&observed.transactions) {
        transaction.writes.iter().for_each(|key| writers[*key as usize].push(index));
    }
    let mut pairs = Vec::new();
    for (key, writers) in (0..).zip(&writers) {
        for (at, other) in writers.iter().enumerate() {
            pairs.extend(writers[..at].iter().map(|one| Pair { key, one: *one, other: *other }));
            if pairs.len() > PAIRS_MAX {
                return pairs;
            }
        }
    }
    pairs
}

/// Nodes of the graph: one or two events for each transaction, then points in real time.
#[derive(Clone, Copy)]
struct Events {
    /// True if transactions begin and commit separately.
    snapshots: bool,
    transactions: u32,
}

impl Events {
    fn count(self) -> usize {
        self.transactions as usize * if self.snapshots { 2 } else { 1 }
    }

    fn begin(self, transaction: u32) -> u32 {
        if self.snapshots { transaction * 2 } else { transaction }
    }

    fn commit(self, transaction: u32) -> u32 {
        if self.snapshots { transaction * 2 + 1 } else { transaction }
    }

    /// Returns the transaction of an event. `None` for a point in real time.
    fn transaction(self, node: u32) -> Option<u32> {
        let transaction = if self.snapshots { node / 2 } else { node };
        (transaction < self.transactions).then_some(transaction)
    }

    /// Returns the edges that follow from sessions, reads and real time.
    fn known(self, observed: &Observed, readers: &ReadersOf, moments: Vec<(u32, u32)>) -> Vec<Edge> {
        let mut edges = moments;
        let point = |node: u32| node.checked_sub(self.transactions).map(|point| point + self.count() as u32);
        for (from, to) in &mut edges {
            (*from, *to) =
                (point(*from).unwrap_or(self.commit(*from)), point(*to).unwrap_or(self.begin(*to)));
        }
        if self.snapshots {
            edges.extend((0..self.transactions).map(|node| (self.begin(node), self.commit(node))));
        }
        edges.extend(observed.causes().map(|(from, to)| (self.commit(from), self.begin(to))));
        for (writer, transaction) in (0..).zip(&observed.transactions) {
            for key in &transaction.writes {
                let of_initial = readers.get(&(None, *key)).into_iter().flatten();
                let of_initial = of_initial.filter(|reader| **reader != writer);
                edges.extend(of_initial.map(|reader| (self.begin(*reader), self.commit(writer))));
            }
        }
        edges.into_iter().map(|(from, to)| Edge { from, to, pair: GIVEN }).collect()
    }
}

/// Edge that does not follow from a decided pair.
const GIVEN: u32 = 0;

#[derive(Clone, Copy)]
struct Edge {
    from: u32,
    to: u32,
    /// Number of the decided pair in [`Polygraph::forced`], from 1, or [`GIVEN`].
    pair: u32,
}

/// A decided pair, and the edge of the opposite order that would have closed a cycle.
struct Forced {
    pair: Pair,
    impossible: (u32, u32),
}

struct Polygraph<'a> {
    observed: &'a Observed,
    events: Events,
    nodes: usize,
    readers: ReadersOf,
    known: Vec<Edge>,
    /// Undecided pairs.
    pairs: Vec<Pair>,
    forced: Vec<Forced>,
}

impl Polygraph<'_> {
    /// Returns the edges if the pair is in this order, or `swapped`.
    fn edges(&self, pair: Pair, swapped: bool) -> impl Iterator<Item = (u32, u32)> {
        let (first, second) = if swapped { (pair.other, pair.one) } else { (pair.one, pair.other) };
        let events = self.events;
        let readers = self.readers.get(&(Some(first), pair.key)).into_iter().flatten();
        let before = readers.filter(move |reader| **reader != second);
        std::iter::once((events.commit(first), events.begin(second)))
            .chain(before.map(move |reader| (events.begin(*reader), events.commit(second))))
    }

    /// Decides pairs until there are no more whose one order is impossible. Returns the result if neither
    /// order is possible, or if a limit was reached. `bytes_max` applies to the edges.
    fn prune(
        &mut self,
        layout: &Layout,
        bytes_max: usize,
        stop: &mut dyn FnMut() -> bool,
    ) -> Option<Decided> {
        loop {
            let graph = self.graph();
            let Some(order) = graph.sorted_by_number() else {
                return Some(Decided::Impossible(self.explain_cycle()));
            };
            let Some(reach) = Reach::of(layout, &graph, &order, stop) else {
                return Some(Decided::Spent(STOPPED));
            };
            let before = self.known.len();
            let mut open = Vec::new();
            for (done, pair) in std::mem::take(&mut self.pairs).into_iter().enumerate() {
                if done.is_multiple_of(STOP_INTERVAL) && stop() {
                    return Some(Decided::Spent(STOPPED));
                }
                let impossible =
                    |swapped: bool| self.edges(pair, swapped).find(|(from, to)| reach.closes(*from, *to));
                let (swapped, impossible) = match (impossible(false), impossible(true)) {
                    (None, None) => {
                        open.push(pair);
                        continue;
                    }
                    (Some(one), Some(other)) => {
                        let paths = vec![(one.1, one.0, u32::MAX), (other.1, other.0, u32::MAX)];
                        return Some(Decided::Impossible(self.explain(&[pair], paths)));
                    }
                    (Some(one), None) => (true, one),
                    (None, Some(other)) => (false, other),
                };
                // Most edges follow from others, which explain them as well.
                let edges = self.edges(pair, swapped).filter(|(from, to)| !reach.has(*from, *to));
                let edges: Vec<(u32, u32)> = edges.collect();
                if edges.is_empty() {
                    continue;
                }
                self.forced.push(Forced { pair, impossible });
                let number = self.forced.len() as u32;
                self.known.extend(edges.into_iter().map(|(from, to)| Edge { from, to, pair: number }));
                if self.known.len() * size_of::<Edge>() > bytes_max {
                    return Some(Decided::Spent(OUT_OF_MEMORY));
                }
            }
            self.pairs = open;
            if self.known.len() == before {
                return None;
            }
        }
    }

    fn graph(&self) -> Graph {
        Graph::new(self.nodes, self.known.iter().map(|edge| (edge.from, edge.to)))
    }

    fn all(&self) -> Vec<u32> {
        (0..self.events.transactions).collect()
    }

    /// Returns transactions that contradict each other, if the known edges have a cycle.
    fn explain_cycle(&self) -> Vec<u32> {
        let Some(cycle) = self.graph().cycle() else { return self.all() };
        let steps = cycle.iter().zip(cycle.iter().cycle().skip(1));
        let paths = steps.map(|(from, to)| (*from, *to, u32::MAX)).collect();
        self.explain(&[], paths)
    }

    /// Returns transactions that contradict each other, if these cycles exclude every choice. Each edge has
    /// the index of its undecided pair, or `None` if it is known.
    fn explain_cycles(&self, cycles: &[(u32, u32, Option<u32>)]) -> Vec<u32> {
        let pairs: Vec<Pair> =
            cycles.iter().filter_map(|(_, _, pair)| Some(self.pairs[(*pair)? as usize])).collect();
        let paths = cycles.iter().flat_map(|(from, to, pair)| match pair {
            // The pair justifies this edge.
            Some(_) => [(*from, *from, u32::MAX), (*to, *to, u32::MAX)],
            None => [(*from, *to, u32::MAX), (*to, *to, u32::MAX)],
        });
        self.explain(&pairs, paths.collect())
    }

    /// Collects the transactions that justify these paths. A path consists of its first and last node and a
    /// number: it only uses edges of pairs that were decided before.
    fn explain(&self, pairs: &[Pair], mut paths: Vec<(u32, u32, u32)>) -> Vec<u32> {
        let mut next: Vec<Vec<Edge>> = vec![Vec::new(); self.nodes];
        self.known.iter().for_each(|edge| next[edge.from as usize].push(*edge));
        let mut involved: HashSet<u32> = pairs.iter().flat_map(|pair| [pair.one, pair.other]).collect();
        let mut explained = HashSet::new();
        while let Some((from, to, before)) = paths.pop() {
            let Some(path) = path(&next, from, to, before) else { return self.all() };
            involved.extend([from, to].into_iter().filter_map(|node| self.events.transaction(node)));
            for edge in path {
                involved.extend(self.events.transaction(edge.from));
                if edge.pair == GIVEN || !explained.insert(edge.pair) {
                    continue;
                }
                if explained.len() > EXPLAINED_MAX {
                    return self.all();
                }
                let Forced { pair, impossible } = &self.forced[edge.pair as usize - 1];
                involved.extend([pair.one, pair.other]);
                paths.push((impossible.1, impossible.0, edge.pair));
            }
        }
        let mut involved: Vec<u32> = involved.into_iter().collect();
        involved.sort_unstable();
        involved
    }

    /// Executes the transactions in this order of events, and checks every read and every conflict.
    fn replayed(&self, order: &[u32], wanted: Wanted) -> Decided {
        let transactions = &self.observed.transactions;
        let mut begun = vec![0; transactions.len()];
        let mut committed = vec![0; transactions.len()];
        let mut latest: Vec<Option<u32>> = vec![None; self.observed.keys.len()];
        let mut commits = Vec::with_capacity(transactions.len());
        let mut latest_invoke = 0;
        let events =
            (1u64..).zip(order).filter_map(|(at, node)| Some((at, *node, self.events.transaction(*node)?)));
        for (at, node, index) in events {
            let transaction: &Transaction = &transactions[index as usize];
            if node == self.events.begin(index) {
                begun[index as usize] = at;
                let follows = transaction.previous.is_none_or(|previous| committed[previous as usize] > 0);
                let reads = transaction.reads.iter().all(|read| latest[read.key as usize] == read.from);
                latest_invoke = latest_invoke.max(transaction.invoke);
                if !(follows && reads) {
                    return Decided::TooLarge;
                }
            }
            if node == self.events.commit(index) {
                if wanted.real_time && transaction.ret < latest_invoke {
                    return Decided::TooLarge;
                }
                committed[index as usize] = at;
                for key in &transaction.writes {
                    let replaced = latest[*key as usize].replace(index);
                    let conflicts = |other: u32| committed[other as usize] > begun[index as usize];
                    if self.events.snapshots && replaced.is_some_and(conflicts) {
                        return Decided::TooLarge;
                    }
                }
                commits.push(index);
            }
        }
        Decided::Order(commits)
    }
}

/// Finds a shortest path of edges whose pairs were decided before the one with this number.
fn path(next: &[Vec<Edge>], from: u32, to: u32, before: u32) -> Option<Vec<Edge>> {
    if from == to {
        return Some(Vec::new());
    }
    let mut came_from: HashMap<u32, Edge> = HashMap::new();
    let mut queue = vec![from];
    let mut at = 0;
    while at < queue.len() {
        let node = queue[at];
        at += 1;
        for edge in next[node as usize].iter().filter(|edge| edge.pair < before) {
            if edge.to == from || came_from.contains_key(&edge.to) {
                continue;
            }
            came_from.insert(edge.to, *edge);
            if edge.to == to {
                let mut path = vec![*edge];
                let mut node = edge.from;
                while node != from {
                    let edge = came_from[&node];
                    path.push(edge);
                    node = edge.from;
                }
                return Some(path);
            }
            queue.push(edge.to);
        }
    }
    None
}
