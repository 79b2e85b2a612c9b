//! Cursor stability and prefix consistency of registers, as serializability of a changed history.

use rustc_hash::FxHashMap;

use super::Isolation;
use super::observed::{Observed, Read, Transaction};
use super::serial::{self, Wanted};
use crate::answer::{Answer, Reason};
use crate::history::History;
use crate::search::limits::Limits;

/// Checks cursor stability (Adya's PL-CS), for which a transaction's cursor stays on each key that it has
/// read until it writes that key. Its other reads only have to follow their writers, so each is moved to a
/// key that nobody overwrites.
pub(crate) fn cursor_stability(
    history: &History,
    observed: &Observed,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Answer {
    if let Some(found) = observed.broken().cloned().or_else(|| lost_update(observed)) {
        return Answer::No(found);
    }

    let mut changed = observed.clone();
    for (reader, Transaction { reads, writes, .. }) in observed.transactions.iter().enumerate() {
        changed.transactions[reader].reads.retain(|read| writes.contains(&read.key));
        for Read { key, from } in reads.iter().filter(|read| !writes.contains(&read.key)) {
            let Some(writer) = *from else { continue };
            let copy = changed.keys.len() as u32;
            changed.keys.push(observed.keys[*key as usize].clone());
            changed.transactions[writer as usize].writes.push(copy);
            changed.transactions[reader].reads.push(Read { key: copy, from: *from });
        }
    }
    serializable(history, &changed, Isolation::CursorStability, limits, stop)
}

/// Checks prefix consistency. Each transaction is split into one with its reads, and a later one with its
/// writes (Biswas and Enea, OOPSLA 2019, section 4.2). `observed` must not have sessions.
pub(crate) fn prefix(
    history: &History,
    observed: &Observed,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Answer {
    let halves = (0..).zip(&observed.transactions).flat_map(|(index, whole)| {
        let of_half = |read: &Read| Read { from: read.from.map(|from| 2 * from + 1), ..*read };
        let reads = whole.reads.iter().map(of_half).collect();
        let first = Transaction { reads, writes: Vec::new(), ..whole.clone() };
        [first, Transaction { reads: Vec::new(), place: 1, previous: Some(2 * index), ..whole.clone() }]
    });
    let split = Observed { transactions: halves.collect(), ..observed.clone() };
    serializable(history, &split, Isolation::Prefix, limits, stop)
}

/// Finds two transactions that have replaced the version that both read. This takes only linear time.
fn lost_update(observed: &Observed) -> Option<Reason> {
    let mut replaced_by = FxHashMap::default();
    for Transaction { operation, reads, writes, .. } in &observed.transactions {
        for Read { key, from } in reads.iter().filter(|read| writes.contains(&read.key)) {
            if let Some(other) = replaced_by.insert((*key, *from), *operation) {
                let source = from.map(|from| observed.transactions[from as usize].operation);
                let operations = source.into_iter().chain([other, *operation]).collect();
                let words = "Two transactions have replaced the version that both had read.".to_owned();
                return Some(Reason { operations, words, ..Reason::default() });
            }
        }
    }
    None
}

/// Decides a changed history, and words the answer for the original one.
fn serializable(
    history: &History,
    changed: &Observed,
    level: Isolation,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Answer {
    match serial::decide(history, changed, Wanted { real_time: false, snapshots: false }, limits, stop) {
        Answer::Yes(_) => Answer::yes(level.words()),
        Answer::No(mut reason) => {
            reason.operations.dedup();
            reason.links.retain(|link| link.from != link.to);
            Answer::No(reason)
        }
        unknown @ Answer::Unknown(_) => unknown,
    }
}
