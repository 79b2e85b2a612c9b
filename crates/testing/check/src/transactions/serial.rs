//! Search for one order of all transactions, if every value is written once. It checks sequential
//! consistency, serializability with and without real time, and snapshot isolation.
//!
//! The first phase is saturation ([`super::infer`]): it infers constraints until there are no new ones or a
//! cycle appears. Most histories that violate these models end here, with a short cycle.
//!
//! Otherwise a depth-first search places one transaction at a time (Biswas and Enea, "On the Complexity of
//! Checking Transactional Consistency", OOPSLA 2019). A write can only be placed after all reads of the value
//! that it replaces. So the set of placed transactions determines the current value of every key, and failed
//! sets can be cached.
//!
//! For snapshot isolation, a transaction has two steps: it begins and reads committed values, then it
//! commits. Between the two steps, no other transaction may commit a write of the same keys.
//!
//! The search finds an order at once if the database committed roughly in the order of invocation. If it has
//! to try many, [`super::polygraph`] continues. Only histories that are too large for that are searched on.

use std::collections::BTreeSet;

use super::causal::initial_reason;
use super::graph::Graph;
use super::infer::{Inferred, Pass, Readers, Rules, Writers, pass, reason};
use super::observed::Observed;
use super::polygraph::{self, Decided};
use crate::answer::{Answer, Reason};
use crate::history::History;
use crate::model::{NEVER, sort_by_time};
use crate::search::limits::{Limits, OUT_OF_CONFIGURATIONS, OUT_OF_MEMORY, STOPPED};
use rustc_hash::{FxHashMap, FxHashSet};

/// Maximum number of saturation passes.
const PASSES_MAX: usize = 12;
/// Number of configurations of the first search, in addition to two for each transaction.
const FIRST_CONFIGURATIONS: u64 = 10_000;
/// Number of steps between two calls of the stop callback.
const STOP_INTERVAL: u64 = 256;

/// Required properties of the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// True if the order must respect real time.
    pub(crate) real_time: bool,
    /// True for snapshot isolation: transactions read from a snapshot, and only writes conflict.
    pub(crate) snapshots: bool,
}

/// Searches for an order. It respects sessions as far as `observed` has them.
pub(crate) fn decide(
    history: &History,
    observed: &Observed,
    wanted: Wanted,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Answer {
    if let Some(found) = observed.broken() {
        return Answer::No(found.clone());
    }
    let inferred = match saturate(history, observed, wanted, limits.bytes_max / 2, stop) {
        Ok(inferred) => inferred,
        Err(answer) => return *answer,
    };
    let first = observed.transactions.len() as u64 * 2 + FIRST_CONFIGURATIONS;
    let few = Limits { configurations_max: limits.configurations_max.min(first), ..*limits };
    if wanted.snapshots {
        // Serializability implies snapshot isolation, and has fewer orders to try.
        let mut search = Search::new(observed, Wanted { snapshots: false, ..wanted }, &inferred);
        if let Outcome::Found = search.run(&few, stop) {
            return ordered(observed, search.committed());
        }
    }
    let mut search = Search::new(observed, wanted, &inferred);
    let mut outcome = search.run(&few, stop);
    if let Outcome::Spent(OUT_OF_CONFIGURATIONS) = outcome {
        match polygraph::decide(observed, wanted, limits.bytes_max, stop) {
            Decided::Order(order) => return ordered(observed, order.into_iter()),
            Decided::Impossible(transactions) => {
                let words = format!("No order of these {} explains all that they read.", transactions.len());
                let operation = |node: u32| observed.transactions[node as usize].operation;
                let operations = transactions.into_iter().map(operation).collect();
                return Answer::No(Reason { operations, words, ..Reason::default() });
            }
            Decided::Spent(what) => outcome = Outcome::Spent(what),
            Decided::TooLarge => {
                search = Search::new(observed, wanted, &inferred);
                outcome = search.run(limits, stop);
            }
        }
    }
    match outcome {
        Outcome::Found => ordered(observed, search.committed()),
        Outcome::Impossible => {
            let words = match search.furthest {
                Some(node) => {
                    let operation = &history.operations[observed.transactions[node as usize].operation.0];
                    format!(
                        "Every order was tried, and none gets past operation {} of {}.",
                        operation.id, operation.client
                    )
                }
                None => "Every order was tried, and none explains all reads.".into(),
            };
            let operations = search.furthest.map(|node| observed.transactions[node as usize].operation);
            let operations = operations.into_iter().collect();
            Answer::No(Reason { operations, words, ..Reason::default() })
        }
        Outcome::Spent(what) => Answer::Unknown(format!(
            "{what}; no cycle follows from what was read, and {} of {} transactions were put in order",
            search.most_placed / search.steps_each,
            observed.transactions.len()
        )),
    }
}

/// Builds the answer from an order of the transactions.
fn ordered(observed: &Observed, order: impl Iterator<Item = u32>) -> Answer {
    let order = order.map(|node| observed.transactions[node as usize].operation).collect();
    Answer::ordered(order, "one order of all explains every read")
}

/// Infers constraints that hold in every valid order. The error is the answer if they form a cycle.
fn saturate(
    history: &History,
    observed: &Observed,
    wanted: Wanted,
    bytes_max: usize,
    stop: &mut dyn FnMut() -> bool,
) -> Result<Inferred, Box<Answer>> {
    let count = observed.transactions.len();
    let writers = Writers::of(observed);
    let mut inferred = Inferred::default();
    let moments = if wanted.real_time { real_time(observed) } else { (0, Vec::new()) };
    let nodes = count + moments.0;
    let moments = moments.1;
    let rules = Rules { arbitration: Readers::All, anti_dependency: !wanted.snapshots };
    for _ in 0..PASSES_MAX {
        let edges = observed.causes().chain(moments.iter().copied()).chain(inferred.keys().copied());
        let known = Graph::new(nodes, edges);
        match pass(observed, &writers, &known, rules, &mut inferred, bytes_max, stop) {
            Pass::Cycle(cycle) => {
                return Err(Box::new(Answer::No(reason(history, observed, &cycle, &inferred))));
            }
            Pass::Late(writer, reader, key) => {
                return Err(Box::new(Answer::No(initial_reason(history, observed, writer, reader, key))));
            }
            Pass::Stopped => {
                return Err(Box::new(Answer::Unknown(format!("{STOPPED} before its search began"))));
            }
            // All constraints found so far are valid, and the search does not depend on having all of them.
            Pass::TooLarge | Pass::Added(0) => break,
            Pass::Added(_) => {}
        }
    }
    Ok(inferred)
}

/// Returns real time as a linear number of edges between transactions and additional nodes (after Elle, VLDB
/// 2020).
///
/// The additional nodes are a sequence of points in time, one after each return. Each transaction has an edge
/// to the point after its return, and each point has edges to the transactions invoked next.
pub(crate) fn real_time(observed: &Observed) -> (usize, Vec<(u32, u32)>) {
    let times = observed.transactions.iter().map(|transaction| (transaction.invoke, transaction.ret));
    moments(times)
}

/// Returns the same nodes and edges as `real_time`, for a list of intervals.
pub(crate) fn moments(times: impl Iterator<Item = (u64, u64)>) -> (usize, Vec<(u32, u32)>) {
    let mut events: Vec<(u64, bool, u32)> = Vec::new();
    let mut count = 0;
    for (invoke, ret) in times {
        events.push((invoke, false, count));
        if ret != NEVER {
            events.push((ret, true, count));
        }
        count += 1;
    }
    events.sort_unstable();
    let mut edges = Vec::with_capacity(events.len() * 2);
    let mut latest: Option<u32> = None;
    let mut next = count;
    for (at, (_, returns, node)) in events.iter().enumerate() {
        if !returns {
            edges.extend(latest.map(|latest| (latest, *node)));
            continue;
        }
        // Consecutive returns share one point.
        let after_return = at > 0 && events[at - 1].1;
        if !after_return || latest.is_none() {
            edges.extend(latest.map(|latest| (latest, next)));
            latest = Some(next);
            next += 1;
        }
        edges.extend(latest.map(|latest| (*node, latest)));
    }
    ((next - count) as usize, edges)
}

enum Outcome {
    Found,
    Impossible,
    Spent(&'static str),
}

/// A version of a key: its initial value, or one written by a transaction.
type Version = u32;

struct Step {
    reads: Vec<(u32, Version)>,
    writes: Vec<(u32, Version)>,
    /// Keys that no other transaction may write until this one commits (snapshot isolation).
    holds: Vec<u32>,
    frees: Vec<u32>,
    invoke: u64,
    ret: u64,
}

struct Search {
    steps: Vec<Step>,
    steps_each: usize,
    after: Vec<Vec<u32>>,
    waits: Vec<u32>,
    ready: BTreeSet<u32>,
    current: Vec<Version>,
    /// Number of unplaced steps that read each version.
    pending: Vec<u32>,
    held: Vec<bool>,
    /// Placed steps in order, each with the versions that its writes replaced.
    placed: Vec<(u32, Vec<Version>)>,
    done: Vec<u64>,
    low: usize,
    by_return: Vec<u32>,
    earliest: usize,
    real_time: bool,
    failed: FxHashSet<Box<[u64]>>,
    bytes: usize,
    most_placed: usize,
    furthest: Option<u32>,
}

impl Search {
    fn new(observed: &Observed, wanted: Wanted, inferred: &Inferred) -> Search {
        let count = observed.transactions.len();
        let mut versions: FxHashMap<(Option<u32>, u32), Version> = FxHashMap::default();
        let mut current = Vec::new();
        for key in 0..observed.keys.len() as u32 {
            versions.insert((None, key), key);
            current.push(key);
        }
        for (index, transaction) in (0..).zip(&observed.transactions) {
            for key in &transaction.writes {
                let next = versions.len() as Version;
                versions.insert((Some(index), *key), next);
            }
        }
        let mut pending = vec![0; versions.len()];
        let mut steps = Vec::new();
        for (index, transaction) in (0..).zip(&observed.transactions) {
            let reads = transaction.reads.iter().map(|read| (read.key, versions[&(read.from, read.key)]));
            let reads: Vec<(u32, Version)> = reads.collect();
            reads.iter().for_each(|(_, version)| pending[*version as usize] += 1);
            let writes =
                transaction.writes.iter().map(|key| (*key, versions[&(Some(index), *key)])).collect();
            let invoke = transaction.invoke;
            let ret = transaction.ret;
            let begin = Step { reads, writes, holds: Vec::new(), frees: Vec::new(), invoke, ret };
            if wanted.snapshots {
                let keys = transaction.writes.clone();
                let writes = begin.writes;
                steps.push(Step { writes: Vec::new(), holds: keys.clone(), ..begin });
                steps.push(Step { reads: Vec::new(), writes, holds: Vec::new(), frees: keys, invoke, ret });
            } else {
                steps.push(begin);
            }
        }
        let each = if wanted.snapshots { 2 } else { 1 };
        let mut after = vec![Vec::new(); steps.len()];
        let mut waits = vec![0; steps.len()];
        let mut edge = |from: u32, to: u32| {
            after[from as usize].push(to);
            waits[to as usize] += 1;
        };
        for (from, to) in observed.causes() {
            edge(from * each + each - 1, to * each);
        }
        for (from, to) in inferred.keys() {
            // Under snapshot isolation these constraints order commits.
            edge(from * each + each - 1, to * each + each - 1);
        }
        if wanted.snapshots {
            (0..count as u32).for_each(|node| edge(node * 2, node * 2 + 1));
        }
        // `collect` would compile another sort function.
        let mut ready = BTreeSet::new();
        ready.extend((0..steps.len() as u32).filter(|step| waits[*step as usize] == 0));
        let mut by_return: Vec<u32> = (0..steps.len() as u32).collect();
        sort_by_time(&mut by_return, |step| steps[step as usize].ret);
        Search {
            done: vec![0; steps.len() / 64 + 1],
            steps,
            steps_each: each as usize,
            after,
            waits,
            ready,
            current,
            pending,
            held: vec![false; observed.keys.len()],
            placed: Vec::new(),
            low: 0,
            by_return,
            earliest: 0,
            real_time: wanted.real_time,
            failed: FxHashSet::default(),
            bytes: 0,
            most_placed: 0,
            furthest: None,
        }
    }

    /// Returns the placed transactions in the order of their commits.
    fn committed(&self) -> impl Iterator<Item = u32> {
        self.placed.iter().filter_map(|(step, _)| self.transaction_of(*step))
    }

    /// Returns the transaction that takes effect with a step; `None` for the first of two steps.
    fn transaction_of(&self, step: u32) -> Option<u32> {
        let each = self.steps_each as u32;
        (step % each == each - 1).then_some(step / each)
    }

    fn run(&mut self, limits: &Limits, stop: &mut dyn FnMut() -> bool) -> Outcome {
        let mut tried = vec![0u32];
        let mut spent = 0u64;
        loop {
            if self.placed.len() == self.steps.len() {
                return Outcome::Found;
            }
            spent += 1;
            if spent > limits.configurations_max {
                return Outcome::Spent(OUT_OF_CONFIGURATIONS);
            }
            if self.bytes > limits.bytes_max {
                return Outcome::Spent(OUT_OF_MEMORY);
            }
            if spent.is_multiple_of(STOP_INTERVAL) && stop() {
                return Outcome::Spent(STOPPED);
            }
            let from = *tried.last().expect("one for every step placed, and one");
            if let Some(step) = self.candidate(from) {
                *tried.last_mut().expect("as above") = step + 1;
                self.place(step);
                if self.failed.contains(&self.key()) {
                    self.undo();
                } else {
                    tried.push(0);
                }
                continue;
            }
            if self.placed.len() >= self.most_placed {
                self.most_placed = self.placed.len();
                self.furthest = self.ready.first().map(|step| step / self.steps_each as u32);
            }
            let key = self.key();
            self.bytes += key.len() * 8 + 48;
            self.failed.insert(key);
            tried.pop();
            if tried.is_empty() {
                return Outcome::Impossible;
            }
            self.undo();
        }
    }

    /// Returns the next step with at least this number that can be placed.
    fn candidate(&self, from: u32) -> Option<u32> {
        let deadline = match self.real_time {
            true => self.by_return.get(self.earliest).map_or(NEVER, |step| self.steps[*step as usize].ret),
            false => NEVER,
        };
        let in_time = |step: &&u32| self.steps[**step as usize].invoke <= deadline;
        // Steps are ordered by invocation, so the first one that is too late ends the search.
        self.ready.range(from..).take_while(in_time).copied().find(|step| self.fits(*step))
    }

    fn fits(&self, step: u32) -> bool {
        let Step { reads, writes, holds, .. } = &self.steps[step as usize];
        reads.iter().all(|(key, version)| self.current[*key as usize] == *version)
            && holds.iter().all(|key| !self.held[*key as usize])
            && writes.iter().all(|(key, _)| {
                let replaced = self.current[*key as usize];
                let own = reads.iter().any(|(_, version)| *version == replaced);
                self.pending[replaced as usize] == u32::from(own)
            })
    }

    fn place(&mut self, step: u32) {
        let Step { reads, writes, holds, frees, .. } = &self.steps[step as usize];
        reads.iter().for_each(|(_, version)| self.pending[*version as usize] -= 1);
        holds.iter().for_each(|key| self.held[*key as usize] = true);
        frees.iter().for_each(|key| self.held[*key as usize] = false);
        let replaced = writes
            .iter()
            .map(|(key, version)| std::mem::replace(&mut self.current[*key as usize], *version))
            .collect();
        self.placed.push((step, replaced));
        self.done[step as usize / 64] |= 1 << (step % 64);
        self.ready.remove(&step);
        for later in &self.after[step as usize] {
            self.waits[*later as usize] -= 1;
            if self.waits[*later as usize] == 0 {
                self.ready.insert(*later);
            }
        }
        while self.low < self.done.len() && self.done[self.low] == u64::MAX {
            self.low += 1;
        }
        while self.by_return.get(self.earliest).is_some_and(|step| self.is_done(*step)) {
            self.earliest += 1;
        }
    }

    fn is_done(&self, step: u32) -> bool {
        self.done[step as usize / 64] & (1 << (step % 64)) != 0
    }

    fn undo(&mut self) {
        let Some((step, replaced)) = self.placed.pop() else { return };
        for later in &self.after[step as usize] {
            if self.waits[*later as usize] == 0 {
                self.ready.remove(later);
            }
            self.waits[*later as usize] += 1;
        }
        let Step { reads, writes, holds, frees, ret, .. } = &self.steps[step as usize];
        reads.iter().for_each(|(_, version)| self.pending[*version as usize] += 1);
        holds.iter().for_each(|key| self.held[*key as usize] = false);
        frees.iter().for_each(|key| self.held[*key as usize] = true);
        writes.iter().zip(replaced).for_each(|((key, _), version)| self.current[*key as usize] = version);
        let returns = self.by_return.partition_point(|other| self.steps[*other as usize].ret < *ret);
        self.earliest = self.earliest.min(returns);
        self.done[step as usize / 64] &= !(1 << (step % 64));
        self.low = self.low.min(step as usize / 64);
        self.ready.insert(step);
    }

    /// Returns the set of placed steps, without redundant words at both ends.
    fn key(&self) -> Box<[u64]> {
        let end =
            self.done.iter().rposition(|word| *word != 0).map_or(self.low, |last| (last + 1).max(self.low));
        let mut key = Vec::with_capacity(end - self.low + 1);
        key.push(self.low as u64);
        key.extend_from_slice(&self.done[self.low..end]);
        key.into()
    }
}

/// True if an order exists, by search alone.
#[cfg(test)]
pub(super) fn has_order(observed: &Observed, wanted: Wanted) -> bool {
    let mut search = Search::new(observed, wanted, &Inferred::default());
    matches!(search.run(&Limits::default(), &mut || false), Outcome::Found)
}

/// Removes the session order: each transaction gets its own chain.
pub(crate) fn without_sessions(observed: &Observed) -> Observed {
    let mut observed = observed.clone();
    observed.chains = observed.transactions.len();
    for (index, transaction) in (0..).zip(&mut observed.transactions) {
        (transaction.chain, transaction.place, transaction.previous) = (index, 0, None);
    }
    observed
}
