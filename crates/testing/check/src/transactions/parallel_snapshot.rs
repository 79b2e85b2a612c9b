//! Parallel snapshot isolation (Sovran et al., SOSP 2011).
//!
//! A transaction sees those that it read from, the earlier writers of the keys that it writes, and all that
//! these have seen. It must read the latest version among them. So the level holds if the writers of each key
//! have an order in which no path of ww and wr edges leads from a writer to a transaction that has missed its
//! write (Cerone and Gotsman, "Analysing Snapshot Isolation", PODC 2016).
//!
//! The search *guesses* that order by sorting the edges that are known, and looks for such paths. One of the
//! guessed edges of each path must be reversed. If there is only one, that is certain. Otherwise the search
//! reverses one, and keeps it instead if that fails.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;

use super::Isolation;
use super::graph::Graph;
use super::observed::{Observed, Read};
use crate::answer::{Answer, Reason};
use crate::history::OperationIndex;
use crate::search::limits::{OUT_OF_CONFIGURATIONS, STOPPED};

/// Maximum number of visits to transactions. After that, the verdict is "unknown".
const VISITS_MAX: usize = 200_000_000;

type Edge = (u32, u32);

/// A transaction with its reads of other transactions' writes.
pub(super) struct Accesses {
    pub(super) operation: OperationIndex,
    pub(super) reads: Vec<Read>,
    /// The keys that it wrote, each once.
    pub(super) writes: Vec<u32>,
}

/// Checks a history of registers.
pub(crate) fn of_registers(observed: &Observed, stop: &mut dyn FnMut() -> bool) -> Answer {
    if let Some(found) = observed.broken() {
        return Answer::No(found.clone());
    }
    let transactions = observed.transactions.iter().map(|transaction| Accesses {
        operation: transaction.operation,
        reads: transaction.reads.clone(),
        writes: transaction.writes.clone(),
    });
    decide(&transactions.collect::<Vec<_>>(), observed.causes().collect(), stop)
}

/// Checks transactions. `known` has all wr edges, and the ww edges that the history shows.
pub(super) fn decide(
    transactions: &[Accesses],
    mut known: Vec<Edge>,
    stop: &mut dyn FnMut() -> bool,
) -> Answer {
    // The places in `known` of the edges that were reversed by choice.
    let mut choices: Vec<usize> = Vec::new();
    let mut visits = 0;
    while visits < VISITS_MAX {
        if stop() {
            return Answer::Unknown(STOPPED.into());
        }
        match examine(transactions, &known, &mut visits) {
            Progress::Holds => return Answer::yes(Isolation::ParallelSnapshot.words()),
            Progress::Forced(edges) => known.extend(edges),
            Progress::Choice(edge) => {
                choices.push(known.len());
                known.push(edge);
            }
            Progress::Conflict(nodes) => {
                let Some(place) = choices.pop() else { return Answer::No(reason(transactions, &nodes)) };
                let (from, to) = known[place];
                known.truncate(place);
                known.push((to, from));
            }
            Progress::Spent => break,
        }
    }
    Answer::Unknown(format!("{OUT_OF_CONFIGURATIONS} in the search for an order of the writes"))
}

/// Result of one guess.
enum Progress {
    Holds,
    /// These edges follow from the known ones.
    Forced(Vec<Edge>),
    /// This edge would remove a forbidden path, but others would too.
    Choice(Edge),
    /// The known edges between these transactions violate the level.
    Conflict(Vec<u32>),
    Spent,
}

fn examine(transactions: &[Accesses], known: &[Edge], visits: &mut usize) -> Progress {
    *visits += transactions.len() + known.len();
    let certain = Graph::new(transactions.len(), known.iter().copied());
    let Some(order) = certain.sorted_by_number() else {
        return Progress::Conflict(certain.cycle().expect("what cannot be sorted has a cycle"));
    };
    let mut places = vec![0; order.len()];
    (0..).zip(&order).for_each(|(place, node)| places[*node as usize] = place);
    let successors = successors(transactions, &order);
    let ww = successors.iter().filter_map(|((_, from), to)| Some(((*from)?, *to)));
    let guessed = Graph::new(order.len(), known.iter().copied().chain(ww));

    let mut forced = Vec::new();
    let mut choice = None;
    for (reader, transaction) in (0..).zip(transactions) {
        for Read { key, from } in &transaction.reads {
            let Some(&missed) = successors.get(&(*key, *from)).filter(|next| **next != reader) else {
                continue;
            };
            if *visits >= VISITS_MAX {
                return Progress::Spent;
            }
            let mut path = |graph, from, to| path(graph, &places, (from, to), visits);
            let Some(seen) = path(&guessed, missed, reader) else { continue };
            let seen = path(&certain, missed, reader).unwrap_or(seen);

            let nodes: Vec<u32> = from.iter().copied().chain(seen).collect();
            let open = nodes.windows(2).filter(|pair| path(&certain, pair[0], pair[1]).is_none());
            match open.map(|pair| (pair[1], pair[0])).take(2).collect::<Vec<Edge>>()[..] {
                [] => return Progress::Conflict(nodes),
                [reversed] => forced.push(reversed),
                [reversed, ..] => choice = choice.or(Some(reversed)),
            }
        }
    }
    if forced.is_empty() {
        choice.map_or(Progress::Holds, Progress::Choice)
    } else {
        Progress::Forced(forced)
    }
}

/// Returns the transaction that replaces each version in this order. A version is a key and its writer.
fn successors(transactions: &[Accesses], order: &[u32]) -> FxHashMap<(u32, Option<u32>), u32> {
    let mut latest = FxHashMap::default();
    let mut successors = FxHashMap::default();
    for node in order {
        for key in &transactions[*node as usize].writes {
            successors.insert((*key, latest.insert(*key, *node)), *node);
        }
    }
    successors
}

/// Finds a shortest path. `places` are those of a topological order, so that only the nodes between the two
/// are visited.
fn path(graph: &Graph, places: &[u32], (from, to): Edge, visits: &mut usize) -> Option<Vec<u32>> {
    let mut came_from = FxHashMap::default();
    let mut queue = VecDeque::from([from]);
    while let Some(node) = queue.pop_front() {
        if node == to {
            let mut path: Vec<u32> =
                std::iter::successors(Some(to), |node| came_from.get(node).copied()).collect();
            path.reverse();
            return Some(path);
        }
        *visits += graph.next(node).len();
        for next in graph.next(node).iter().filter(|next| places[**next as usize] <= places[to as usize]) {
            came_from.entry(*next).or_insert_with(|| {
                queue.push_back(*next);
                node
            });
        }
    }
    None
}

fn reason(transactions: &[Accesses], nodes: &[u32]) -> Reason {
    let mut operations: Vec<_> = nodes.iter().map(|node| transactions[*node as usize].operation).collect();
    operations.sort_unstable();
    operations.dedup();
    let words =
        "In every order of the writes, a transaction misses a write that is among its causes.".to_owned();
    Reason { operations, words, ..Reason::default() }
}
