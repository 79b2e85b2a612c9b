//! The isolation levels up to read atomic, except cursor stability, for registers whose values are written
//! once.
//!
//! Each level holds if its constraints between transactions have no cycle. Any topological order is then an
//! order of the versions.
//!
//! - *Read uncommitted* (Adya's PL-1): a transaction that read a key and then wrote it follows the writer.
//! - *Read committed* (PL-2): a transaction follows all writers that it read from.
//! - *Monotonic atomic view* (Bailis et al., VLDB 2014): also, if a transaction read from t2 and later read x
//!   from t1, and t2 wrote x too, then t2 comes before t1. Biswas and Enea (2019) call this read committed.
//! - *Read atomic*: the same for both orders of the two reads.

use super::causal::initial_reason;
use super::graph::Graph;
use super::infer::{Cause, Inferred, reason};
use super::observed::{Observed, Transaction};
use super::serial::real_time;
use super::{Isolation, Level};
use crate::answer::anomaly::FRACTURED_READ;
use crate::answer::{Answer, Dependency, Reason, anomaly};
use crate::history::History;
use crate::model::NEVER;

/// Checks one level. It respects sessions as far as `observed` has them.
pub(crate) fn decide(history: &History, observed: &Observed, level: Level) -> Answer {
    let found = match level.kind {
        Isolation::ReadUncommitted => {
            let impossible = observed.impossible.as_ref().or(observed.internal.as_ref());
            impossible.cloned().or_else(|| write_cycle(history, observed, level))
        }
        _ => (observed.broken().cloned())
            .or_else(|| cycle(history, observed, level, &Inferred::default()))
            .or_else(|| fractured_read(history, observed, level)),
    };
    found.map_or_else(|| Answer::yes(level.kind.words()), Answer::No)
}

fn cycle(history: &History, observed: &Observed, level: Level, inferred: &Inferred) -> Option<Reason> {
    let (moments, mut edges) = if level.real_time { real_time(observed) } else { (0, Vec::new()) };
    edges.extend(observed.causes().chain(inferred.keys().copied()));
    let cycle = Graph::new(observed.transactions.len() + moments, edges.iter().copied()).cycle()?;
    Some(reason(history, observed, &cycle, inferred))
}

fn write_cycle(history: &History, observed: &Observed, level: Level) -> Option<Reason> {
    // A dirty read does not show that a writer of unknown outcome has committed.
    let has_committed = |writer: u32| observed.transactions[writer as usize].ret != NEVER;
    let mut replaced = observed.clone();
    for Transaction { reads, writes, .. } in &mut replaced.transactions {
        reads.retain(|read| writes.contains(&read.key) && read.from.is_some_and(has_committed));
    }
    let mut found = cycle(history, &replaced, level, &Inferred::default())?;
    for link in found.links.iter_mut().filter(|link| link.dependency == Dependency::WriteRead) {
        link.dependency = Dependency::WriteWrite;
        link.why.push_str(", and replaced it");
    }
    Some(found)
}

fn fractured_read(history: &History, observed: &Observed, level: Level) -> Option<Reason> {
    if level.kind < Isolation::MonotonicAtomicView {
        return None;
    }
    let named = |found: Reason| {
        let words = "a transaction saw one write of another one, and an older version for a second write.";
        Reason { words: anomaly::sentence(FRACTURED_READ, words), anomaly: Some(FRACTURED_READ), ..found }
    };
    let mut inferred = Inferred::default();
    for (reader, reads) in (0..).zip(observed.transactions.iter().map(Transaction::each_read)) {
        for (place, read) in reads.iter().enumerate() {
            let others = if level.kind == Isolation::ReadAtomic { reads } else { &reads[..place] };
            let writers = others.iter().filter_map(|other| other.from).filter(|writer| {
                read.from != Some(*writer)
                    && observed.transactions[*writer as usize].writes.contains(&read.key)
            });
            for writer in writers {
                let Some(from) = read.from else {
                    return Some(named(initial_reason(history, observed, writer, reader, read.key)));
                };
                inferred.entry((writer, from)).or_insert(Cause::Arbitration { reader, key: read.key });
            }
        }
    }
    cycle(history, observed, level, &inferred).map(named)
}
