//! Inference of ordering constraints between transactions from reads and sessions.
//!
//! Each transaction has a vector clock: how many transactions of each session are in its past. Clocks are
//! only kept while a later transaction needs them. Two rules add constraints between writers of the same key.
//! In both, t3 read x from t1, and t2 also wrote x:
//!
//! - *arbitration*: if t2 is in the past of t3, then t2 comes before t1. Otherwise t3 would have read t2's
//!   value.
//! - *anti-dependency*: if t1 is in the past of t2, then t3 comes before t2.
//!
//! For each session, only the latest writer in a transaction's past matters, because the session orders the
//! others before it. This is the algorithm of Møldrup and Pavlogiannis for causal consistency (AWDIT, PLDI
//! 2025). Its time is linear in the length of the history times the number of sessions that write a key.
//! Applied repeatedly to its own results, with both rules, it is a saturation for serializability (Biswas and
//! Enea, OOPSLA 2019; Tan et al., OSDI 2020).

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::graph::Graph;
use super::observed::{Observed, Read};
use crate::answer::explain::{key_name, numbered};
use crate::answer::{Dependency, Link, Reason, anomaly};
use crate::history::History;
use rustc_hash::FxHashMap;

/// Reason for an inferred constraint between two transactions.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cause {
    /// `reader` read `key` from the later transaction, with the earlier one in its past.
    Arbitration { reader: u32, key: u32 },
    /// The earlier transaction read a value of `key` that the later one replaced. `from` is the writer of
    /// that value.
    Replaced { from: Option<u32>, key: u32 },
}

/// Number of visited transactions between two calls of the stop callback.
const STOP_INTERVAL: usize = 256;

/// Inference rules to apply.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) arbitration: Readers,
    pub(crate) anti_dependency: bool,
}

/// Transactions whose reads are used for arbitration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readers {
    All,
    /// Only the transactions of the chain with this number. A chain is a session, or a single operation of
    /// unknown outcome.
    Of(u32),
}

pub(crate) type Inferred = FxHashMap<(u32, u32), Cause>;

/// Result of one pass.
pub(crate) enum Pass {
    /// Number of new constraints.
    Added(usize),
    /// The known constraints form a cycle.
    Cycle(Vec<u32>),
    /// WriteCOInitRead: writer, reader and key. The reader read the initial value although the writer is in
    /// its past.
    Late(u32, u32, u32),
    /// The vector clocks would exceed the memory budget.
    TooLarge,
    /// The caller's `stop` returned true.
    Stopped,
}

/// Writers of each key, grouped by chain and in the order of the chain.
///
/// The groups of a key are next to each other in memory, because each read visits all of them.
pub(crate) struct Writers {
    /// Index of each key's first group, and the end of the last key's groups.
    keys: Vec<u32>,
    /// Chain of each group, and the index of its first writer. One more entry ends the last group.
    groups: Vec<(u32, u32)>,
    /// Writers with their places in their chains.
    writers: Vec<Writer>,
}

/// A transaction that wrote a key, and its place in its chain.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    pub(crate) place: u32,
    pub(crate) node: u32,
}

impl Writers {
    pub(crate) fn of(observed: &Observed) -> Writers {
        let mut all: Vec<(u32, u32, u32, u32)> = Vec::new();
        for (index, transaction) in (0..).zip(&observed.transactions) {
            all.extend(
                transaction.writes.iter().map(|key| (*key, transaction.chain, transaction.place, index)),
            );
        }
        all.sort_unstable();
        let mut found = Writers {
            keys: Vec::with_capacity(observed.keys.len() + 1),
            groups: Vec::new(),
            writers: Vec::with_capacity(all.len()),
        };
        let mut latest = None;
        for (key, chain, place, node) in all {
            if latest != Some((key, chain)) {
                latest = Some((key, chain));
                // Keys without writers have no groups.
                found.keys.resize(found.keys.len().max(key as usize + 1), found.groups.len() as u32);
                found.groups.push((chain, found.writers.len() as u32));
            }
            found.writers.push(Writer { place, node });
        }
        found.keys.resize(observed.keys.len() + 1, found.groups.len() as u32);
        found.groups.push((u32::MAX, found.writers.len() as u32));
        found
    }

    /// Returns the chains that write a key.
    pub(crate) fn chains(&self, key: u32) -> impl Iterator<Item = Chain<'_>> {
        let first = self.keys[key as usize] as usize;
        let end = self.keys[key as usize + 1] as usize;
        self.groups[first..=end].windows(2).map(|group| Chain {
            id: group[0].0,
            writers: (group[0].1, group[1].1),
            all: &self.writers,
        })
    }
}

/// The writers of one key in one chain.
pub(crate) struct Chain<'a> {
    pub(crate) id: u32,
    writers: (u32, u32),
    all: &'a [Writer],
}

impl Chain<'_> {
    pub(crate) fn writers(&self) -> &[Writer] {
        &self.all[self.writers.0 as usize..self.writers.1 as usize]
    }

    /// Returns the latest writer among the first `seen` transactions of the chain.
    pub(crate) fn latest(&self, seen: u32) -> Option<Writer> {
        let writers = self.writers();
        let within = writers.partition_point(|writer| writer.place < seen);
        within.checked_sub(1).map(|last| writers[last])
    }
}

/// Vector clocks of the transactions that are still needed.
struct Clocks {
    width: usize,
    rows: Vec<Option<Box<[u32]>>>,
    spare: Vec<Box<[u32]>>,
    live: usize,
}

impl Clocks {
    fn take(&mut self) -> Box<[u32]> {
        self.live += 1;
        match self.spare.pop() {
            Some(mut row) => {
                row.fill(0);
                row
            }
            None => vec![0; self.width].into(),
        }
    }

    fn free(&mut self, node: u32) {
        self.live -= 1;
        self.spare.extend(self.rows[node as usize].take());
    }
}

/// Visits all transactions in an order that respects `known`, and adds inferred constraints to `inferred`.
///
/// `known` must include the orders of sessions and reads if they count. It may have more nodes than there are
/// transactions: points in time, which only propagate the past.
pub(crate) fn pass(
    observed: &Observed,
    writers: &Writers,
    known: &Graph,
    rules: Rules,
    inferred: &mut Inferred,
    bytes_max: usize,
    stop: &mut dyn FnMut() -> bool,
) -> Pass {
    let count = observed.transactions.len();
    let mut waits = vec![0u32; known.nodes()];
    for node in 0..known.nodes() as u32 {
        known.next(node).iter().for_each(|target| waits[*target as usize] += 1);
    }
    // Reverse edges, to find the clocks that a node needs.
    let back =
        (0..known.nodes() as u32).flat_map(|node| known.next(node).iter().map(move |target| (*target, node)));
    let back = Graph::new(known.nodes(), back);
    let mut needed: Vec<u32> = (0..known.nodes() as u32).map(|node| known.next(node).len() as u32).collect();
    let mut clocks =
        Clocks { width: observed.chains, rows: vec![None; known.nodes()], spare: Vec::new(), live: 0 };
    let readers = if rules.anti_dependency { readers(observed) } else { ReadersOf::default() };
    let mut ready: BinaryHeap<Reverse<u32>> =
        (0..known.nodes() as u32).filter(|node| waits[*node as usize] == 0).map(Reverse).collect();
    let mut done = 0usize;
    let before = inferred.len();
    while let Some(Reverse(node)) = ready.pop() {
        done += 1;
        if done.is_multiple_of(STOP_INTERVAL) && stop() {
            return Pass::Stopped;
        }
        let mut row = clocks.take();
        if (clocks.live + clocks.spare.len()).saturating_mul(clocks.width * 4) > bytes_max {
            return Pass::TooLarge;
        }
        // The latest first: its past often includes the others, and then their clocks add nothing.
        for from in back.next(node).iter().rev() {
            let earlier = observed.transactions.get(*from as usize);
            if earlier.is_some_and(|earlier| row[earlier.chain as usize] > earlier.place) {
                continue;
            }
            let past = clocks.rows[*from as usize].as_ref().expect("kept until nobody waits for it");
            row.iter_mut().zip(past.iter()).for_each(|(own, past)| *own = (*own).max(*past));
        }
        if (node as usize) < count {
            let chain = observed.transactions[node as usize].chain;
            if (rules.arbitration == Readers::All || rules.arbitration == Readers::Of(chain))
                && let Some((writer, key)) = arbitrate(observed, writers, node, &row, &clocks, inferred)
            {
                return Pass::Late(writer, node, key);
            }
            if rules.anti_dependency {
                replace(observed, writers, &readers, node, &row, inferred);
            }
            let transaction = &observed.transactions[node as usize];
            row[transaction.chain as usize] = transaction.place + 1;
        }
        clocks.rows[node as usize] = Some(row);
        for from in back.next(node) {
            needed[*from as usize] -= 1;
            if needed[*from as usize] == 0 {
                clocks.free(*from);
            }
        }
        if needed[node as usize] == 0 {
            clocks.free(node);
        }
        for target in known.next(node) {
            waits[*target as usize] -= 1;
            if waits[*target as usize] == 0 {
                ready.push(Reverse(*target));
            }
        }
    }
    if done < known.nodes() {
        return Pass::Cycle(known.cycle().expect("what could not be sorted has a cycle"));
    }
    Pass::Added(inferred.len() - before)
}

/// Applies the arbitration rule to the reads of `node`. Returns a writer and a key if `node` read the initial
/// value although that writer is in its past.
fn arbitrate(
    observed: &Observed,
    writers: &Writers,
    node: u32,
    row: &[u32],
    clocks: &Clocks,
    inferred: &mut Inferred,
) -> Option<(u32, u32)> {
    for Read { key, from } in &observed.transactions[node as usize].reads {
        let past = from.and_then(|from| clocks.rows[from as usize].as_deref());
        for chain in writers.chains(*key) {
            let seen = row[chain.id as usize];
            // Writers in the past of `from` come before it anyway.
            let implied = past.map_or(0, |past| past[chain.id as usize]);
            if seen <= implied {
                continue;
            }
            let Some(other) = chain.latest(seen).filter(|other| other.place >= implied) else { continue };
            let Some(from) = from else { return Some((other.node, *key)) };
            if other.node != *from && other.node != node {
                let because = Cause::Arbitration { reader: node, key: *key };
                inferred.entry((other.node, *from)).or_insert(because);
            }
        }
    }
    None
}

/// Readers of each version: its writer (`None` for the initial one) and its key.
pub(super) type ReadersOf = FxHashMap<(Option<u32>, u32), Vec<u32>>;

pub(super) fn readers(observed: &Observed) -> ReadersOf {
    let mut readers = ReadersOf::default();
    for (index, transaction) in (0..).zip(&observed.transactions) {
        for read in &transaction.reads {
            readers.entry((read.from, read.key)).or_default().push(index);
        }
    }
    readers
}

fn replace(
    observed: &Observed,
    writers: &Writers,
    readers: &ReadersOf,
    node: u32,
    row: &[u32],
    inferred: &mut Inferred,
) {
    for key in &observed.transactions[node as usize].writes {
        let replaced = writers.chains(*key).filter_map(|chain| chain.latest(row[chain.id as usize]));
        let replaced = replaced.map(|writer| Some(writer.node));
        for from in replaced.chain([None]) {
            for reader in readers.get(&(from, *key)).into_iter().flatten() {
                let transaction = &observed.transactions[*reader as usize];
                let implied = row[transaction.chain as usize] > transaction.place;
                if *reader != node && !implied {
                    inferred.entry((*reader, node)).or_insert(Cause::Replaced { from, key: *key });
                }
            }
        }
    }
}

/// Explains a cycle of transactions.
pub(crate) fn reason(history: &History, observed: &Observed, cycle: &[u32], inferred: &Inferred) -> Reason {
    // Nodes for points in time are not operations. Their neighbours did not overlap.
    let own: Vec<u32> =
        cycle.iter().copied().filter(|node| (*node as usize) < observed.transactions.len()).collect();
    let operation = |node: u32| observed.transactions[node as usize].operation;
    let pairs = own.iter().zip(own.iter().cycle().skip(1));
    let links = pairs.map(|(from, to)| {
        let (dependency, why) = why(history, observed, *from, *to, inferred);
        Link { from: operation(*from), to: operation(*to), dependency, why }
    });
    let links: Vec<Link> = links.collect();
    let mut operations: Vec<_> = own.iter().map(|node| operation(*node)).collect();
    operations.sort_unstable();
    operations.dedup();
    let words = anomaly::cycle(operations.len());
    // An inferred constraint depends on a third transaction.
    for (from, to) in own.iter().zip(own.iter().cycle().skip(1)) {
        operations.extend(inferred.get(&(*from, *to)).and_then(|because| match because {
            Cause::Arbitration { reader, .. } => Some(operation(*reader)),
            Cause::Replaced { from, .. } => from.map(operation),
        }));
    }
    operations.sort_unstable();
    operations.dedup();
    Reason { operations, links, words, ..Reason::default() }
}

/// Lists the ordering constraints from reads, and from sessions if they count.
pub(crate) fn links(history: &History, observed: &Observed, sessions: bool) -> Vec<Link> {
    let operation = |node: u32| observed.transactions[node as usize].operation;
    let all = || (0..).zip(&observed.transactions);
    let mut inferred = Inferred::default();
    for (reader, transaction) in all() {
        for Read { key, .. } in transaction.reads.iter().filter(|read| read.from.is_none()) {
            let writers = all().filter(|(writer, other)| *writer != reader && other.writes.contains(key));
            inferred.extend(
                writers.map(|(writer, _)| ((reader, writer), Cause::Replaced { from: None, key: *key })),
            );
        }
    }
    let read = |(from, to): &(u32, u32)| {
        observed.transactions[*to as usize].reads.iter().any(|read| read.from == Some(*from))
    };
    let mut pairs: Vec<(u32, u32)> = observed.causes().filter(|pair| sessions || read(pair)).collect();
    pairs.extend(inferred.keys());
    pairs.sort_unstable();
    pairs.dedup();
    let link = |(from, to): (u32, u32)| {
        let (dependency, why) = why(history, observed, from, to, &inferred);
        Link { from: operation(from), to: operation(to), dependency, why }
    };
    pairs.into_iter().map(link).collect()
}

/// Returns the kind of a constraint, and the reason for it.
fn why(
    history: &History,
    observed: &Observed,
    from: u32,
    to: u32,
    inferred: &Inferred,
) -> (Dependency, String) {
    let first = &observed.transactions[from as usize];
    let second = &observed.transactions[to as usize];
    let key = |key: u32| key_name(&observed.keys[key as usize]);
    if let Some(read) = second.reads.iter().find(|read| read.from == Some(from)) {
        let why = format!("the second read what the first wrote to {}", key(read.key));
        return (Dependency::WriteRead, why);
    }
    let name = |node: u32| numbered(&history.operations[observed.transactions[node as usize].operation.0]);
    match inferred.get(&(from, to)) {
        Some(Cause::Arbitration { reader, key: read }) => (
            Dependency::Inferred,
            format!(
                "{} read {} from the second although it already followed the first, which wrote it too",
                name(*reader),
                key(*read)
            ),
        ),
        Some(Cause::Replaced { from: None, key: read }) => (
            Dependency::ReadWrite,
            format!("the first read {} before anybody wrote it, and the second wrote it", key(*read)),
        ),
        Some(Cause::Replaced { from: Some(writer), key: read }) => (
            Dependency::ReadWrite,
            format!(
                "the first read {} from {}, and the second replaced that value",
                key(*read),
                name(*writer)
            ),
        ),
        None if first.ret < second.invoke && first.chain != second.chain => {
            (Dependency::RealTime, "the first returned before the second was invoked".into())
        }
        None => (Dependency::Session, "both are of one session, in this order".into()),
    }
}
