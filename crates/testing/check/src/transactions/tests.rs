//! Compares the solvers with trying all combinations, and with the search.

use std::collections::BTreeSet;

use super::acyclic::{Constraints, Solved, solve};
use super::graph::Graph;
use super::observed::{Observed, Read, Transaction};
use super::polygraph::{self, Decided};
use super::serial::{Wanted, has_order};
use crate::history::OperationIndex;
use crate::model::NEVER;

/// A small generator (xorshift).
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u32) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        ((self.0 >> 33) % u64::from(bound)) as u32
    }
}

#[test]
fn choices_agree_with_trying_all_combinations() {
    let mut possible = 0;
    let mut impossible = 0;
    for seed in 1..6_000u64 {
        let random = &mut Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let nodes = 4 + random.below(4);
        let count = 2 + random.below(7);
        let mut fixed = Vec::new();
        for _ in 0..random.below(4) {
            let from = random.below(nodes - 1);
            fixed.push((from, from + 1 + random.below(nodes - 1 - from)));
        }
        let mut constraints = Constraints::new();
        let mut sides = Vec::new();
        for _ in 0..count * 2 {
            let length = 1 + random.below(3);
            let side: Vec<(u32, u32)> =
                (0..length).map(|_| (random.below(nodes), random.below(nodes))).collect();
            constraints.push(side.iter().copied());
            sides.push(side);
        }
        let is_acyclic = |choice: u32| {
            let chosen = (0..count).flat_map(|at| &sides[(at * 2 + ((choice >> at) & 1)) as usize]);
            let edges: Vec<(u32, u32)> = fixed.iter().chain(chosen).copied().collect();
            Graph::new(nodes as usize, edges.iter().copied()).sorted().is_ok()
        };
        let expected = (0..1u32 << count).any(is_acyclic);
        let order: Vec<u32> = (0..nodes).collect();
        match solve(&order, fixed.iter().copied(), &constraints, usize::MAX, &mut || false) {
            Solved::Order(order) => {
                let place = |node: u32| order.iter().position(|other| *other == node);
                let follows = |(from, to): &(u32, u32)| place(*from) < place(*to);
                let chosen = sides.chunks(2).all(|pair| pair.iter().any(|side| side.iter().all(follows)));
                assert!(expected && chosen && fixed.iter().all(follows), "seed {seed}: {order:?}");
                possible += 1;
            }
            Solved::Impossible(_) => {
                assert!(!expected, "seed {seed}");
                impossible += 1;
            }
            Solved::Spent(what) => panic!("seed {seed}: {what}"),
        }
    }
    assert!(possible > 500 && impossible > 500, "{possible} possible, {impossible} impossible");
}

/// Generates transactions of which most read the latest version. Some read any version.
fn transactions(random: &mut Random, overlap: bool) -> Observed {
    let count = 2 + random.below(6);
    let keys = 1 + random.below(4);
    let writes: Vec<Vec<u32>> =
        (0..count).map(|_| (0..keys).filter(|_| random.below(2) == 0).collect()).collect();
    let mut transactions: Vec<Transaction> = Vec::new();
    for index in 0..count {
        let mut reads = Vec::new();
        for key in (0..keys).filter(|_| random.below(2) == 0).collect::<Vec<u32>>() {
            let wrote = |other: &u32| *other != index && writes[*other as usize].contains(&key);
            let writers: Vec<u32> = (0..count).filter(wrote).collect();
            let from = match random.below(4) {
                0 if !writers.is_empty() => Some(writers[random.below(writers.len() as u32) as usize]),
                1 => None,
                _ => writers.iter().rfind(|writer| **writer < index).copied(),
            };
            reads.push(Read { key, from });
        }
        let invoke = u64::from(index) * 2;
        transactions.push(Transaction {
            operation: OperationIndex(index as usize),
            chain: index,
            place: 0,
            repeating: Vec::new(),
            previous: (!overlap && index > 0 && random.below(3) == 0).then(|| random.below(index)),
            invoke,
            ret: if random.below(5) == 0 { NEVER } else { invoke + 1 + u64::from(random.below(4)) * 2 },
            reads,
            writes: writes[index as usize].clone(),
        });
    }
    observed(transactions, keys)
}

/// Returns a history in which each transaction has its own session.
fn observed(transactions: Vec<Transaction>, keys: u32) -> Observed {
    Observed {
        chains: transactions.len(),
        transactions,
        keys: (0..keys).map(|key| key.to_string()).collect(),
        impossible: None,
        aborted: None,
        intermediate: None,
        internal: None,
    }
}

#[test]
fn orders_exist_exactly_if_the_search_finds_one() {
    for (real_time, snapshots) in [(false, false), (true, false), (false, true), (true, true)] {
        let wanted = Wanted { real_time, snapshots };
        let mut yes = 0;
        let mut no = 0;
        for seed in 1..6_000u64 {
            let observed = transactions(&mut Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)), real_time);
            let expected = has_order(&observed, wanted);
            match polygraph::decide(&observed, wanted, usize::MAX, &mut || false) {
                Decided::Order(order) => {
                    assert!(
                        expected && order.len() == observed.transactions.len(),
                        "{wanted:?}, seed {seed}"
                    );
                    yes += 1;
                }
                Decided::Impossible(few) => {
                    assert!(!expected, "{wanted:?}, seed {seed}");
                    assert!(!has_order(&observed.part(&few), wanted), "{wanted:?}, seed {seed}: {few:?}");
                    no += 1;
                }
                Decided::Spent(what) => panic!("{wanted:?}, seed {seed}: {what}"),
                Decided::TooLarge => panic!("{wanted:?}, seed {seed}: the order cannot be replayed"),
            }
        }
        assert!(yes > 500 && no > 500, "{wanted:?}: {yes} yes, {no} no");
    }
}

const SESSIONS: u32 = 20;
const TRANSACTIONS: u32 = 2_000;
const KEYS: u32 = 10_000;

/// Generates the history of a database with snapshot isolation, in the size of PolySI's histories. Sessions
/// follow one after another. Three quarters of the operations are writes, and most of them are never read.
fn mostly_writes(random: &mut Random) -> Observed {
    let index = |commit: u32| commit % SESSIONS * (TRANSACTIONS / SESSIONS) + commit / SESSIONS;
    let mut commits: Vec<Vec<u32>> = vec![Vec::new(); KEYS as usize];
    let mut transactions = Vec::new();
    for commit in 0..TRANSACTIONS {
        let mut reads = BTreeSet::new();
        let mut writes = BTreeSet::new();
        for _ in 0..15 {
            let key = random.below(KEYS);
            let keys = if random.below(4) == 0 { &mut reads } else { &mut writes };
            keys.insert(key);
        }
        // The snapshot has the latest versions of the keys that the transaction writes.
        let replaced = writes.iter().filter_map(|key| commits[*key as usize].last());
        let begin = commit.saturating_sub(random.below(SESSIONS)).max(replaced.max().map_or(0, |at| at + 1));
        let read = |key: u32| {
            let from = commits[key as usize].iter().rfind(|at| **at < begin);
            Read { key, from: from.map(|at| index(*at)) }
        };
        let reads = reads.into_iter().map(read).collect();
        writes.iter().for_each(|key| commits[*key as usize].push(commit));
        let index = index(commit);
        transactions.push(Transaction {
            operation: OperationIndex(index as usize),
            chain: index,
            place: 0,
            repeating: Vec::new(),
            previous: None,
            invoke: u64::from(index) * 2,
            ret: u64::from(index) * 2 + 1,
            reads,
            writes: writes.into_iter().collect(),
        });
    }
    transactions.sort_by_key(|transaction| transaction.invoke);
    observed(transactions, KEYS)
}

#[test]
fn thousands_of_unread_writes_need_little_work() {
    let wanted = Wanted { real_time: false, snapshots: true };
    for seed in 1..4u64 {
        let observed = mostly_writes(&mut Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        // The solver asks after every 16,000 steps.
        let mut calls = 0;
        let mut stop = || {
            calls += 1;
            calls > 2_000
        };
        match polygraph::decide(&observed, wanted, usize::MAX, &mut stop) {
            Decided::Order(order) => assert_eq!(order.len(), observed.transactions.len()),
            Decided::Spent(what) => panic!("seed {seed}: {what}"),
            Decided::Impossible(_) => panic!("seed {seed}: the database was correct"),
            Decided::TooLarge => panic!("seed {seed}: the order cannot be replayed"),
        }
    }
}

#[test]
fn a_contradiction_without_any_forced_pair_has_only_its_own_transactions() {
    // The first two write key 2, and the third reads it. Then there are two writes of key 0, two of key 1,
    // and a read of each combination. Each order of two writes is possible on its own.
    let writes = [2, 2, 9, 0, 0, 1, 1, 9, 9, 9, 9];
    let reads = |index: u32| match index {
        2 => vec![(2, 0)],
        7 => vec![(0, 3), (1, 5)],
        8 => vec![(0, 3), (1, 6)],
        9 => vec![(0, 4), (1, 5)],
        10 => vec![(0, 4), (1, 6)],
        _ => Vec::new(),
    };
    let transactions = (0..).zip(writes).map(|(index, key)| Transaction {
        operation: OperationIndex(index as usize),
        chain: index,
        place: 0,
        repeating: Vec::new(),
        previous: None,
        invoke: u64::from(index) * 2,
        ret: u64::from(index) * 2 + 1,
        reads: reads(index).into_iter().map(|(key, from)| Read { key, from: Some(from) }).collect(),
        writes: if key == 9 { Vec::new() } else { vec![key] },
    });
    let observed = observed(transactions.collect(), 3);
    for snapshots in [false, true] {
        let wanted = Wanted { real_time: false, snapshots };
        match polygraph::decide(&observed, wanted, usize::MAX, &mut || false) {
            Decided::Impossible(few) => assert_eq!(few, (3..11).collect::<Vec<u32>>(), "{wanted:?}"),
            _ => panic!("{wanted:?}: these reads have no order"),
        }
    }
}
