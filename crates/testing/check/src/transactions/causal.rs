//! Causal consistency in its three definitions, using the bad patterns of Bouajjani, Enea, Guerraoui and
//! Hamza, "On Verifying Causal Consistency" (POPL 2017).
//!
//! The causal order is the transitive closure of the session orders and the reads-from relation. A history is
//!
//! - *causally consistent* (CC) if the causal order has no cycle and neither of two patterns.
//!   WriteCOInitRead: a read of an initial value follows a write of the key. WriteCORead: a write of a key
//!   comes between another write and a read from it.
//! - *causally convergent* (CCv) if, in addition, all writes of a key fit one global order: the conflict
//!   order and the causal order together have no cycle (CyclicCF);
//! - a *causal memory* (CM) if, in addition to CC, each session has its own order that explains all its reads
//!   (WriteHBInitRead, CyclicHB).
//!
//! CCv and CM each imply CC; neither implies the other. CCv takes one pass of vector clocks
//! ([`super::infer`]). CC is only checked if CCv fails, and keeps all clocks in memory. CM repeats such
//! passes for each session until they infer nothing new; most sessions need one or two. A transaction counts
//! as one event. For single operations this is the definition of the papers.

use super::graph::Graph;
use super::infer::{Inferred, Pass, Readers, Rules, Writers, pass, reason};
use super::observed::{Observed, Read};
use crate::answer::explain::key_name;
use crate::answer::{Answer, Reason};
use crate::history::History;
use crate::search::limits::{OUT_OF_MEMORY, STOPPED};

/// Checks causal convergence (CCv).
pub(crate) fn convergent(
    history: &History,
    observed: &Observed,
    bytes_max: usize,
    stop: &mut dyn FnMut() -> bool,
) -> Answer {
    if let Some(found) = observed.broken() {
        return Answer::No(found.clone());
    }
    let count = observed.transactions.len();
    let writers = Writers::of(observed);
    let known = Graph::new(count, observed.causes());
    let mut inferred = Inferred::default();
    let rules = Rules { arbitration: Readers::All, anti_dependency: false };
    match pass(observed, &writers, &known, rules, &mut inferred, bytes_max, stop) {
        Pass::Cycle(cycle) => return Answer::No(reason(history, observed, &cycle, &Inferred::default())),
        Pass::Late(writer, reader, key) => {
            return Answer::No(initial_reason(history, observed, writer, reader, key));
        }
        Pass::TooLarge => return too_large(),
        Pass::Stopped => return Answer::Unknown(STOPPED.into()),
        Pass::Added(_) => {}
    }
    let edges = observed.causes().chain(inferred.keys().copied());
    match Graph::new(count, edges).cycle() {
        Some(cycle) => Answer::No(reason(history, observed, &cycle, &inferred)),
        None => Answer::yes(
            "effects never come before causes, and all writes of a key fit one order for everybody",
        ),
    }
}

fn too_large() -> Answer {
    Answer::Unknown(format!("{OUT_OF_MEMORY} by the vector clocks"))
}

/// Explains WriteCOInitRead: a read of the initial value although a write of the key is in its causal past.
pub(crate) fn initial_reason(
    history: &History,
    observed: &Observed,
    writer: u32,
    reader: u32,
    key: u32,
) -> Reason {
    let path = path(observed, writer, reader);
    let mut found = reason(history, observed, &path, &Inferred::default());
    found.links.pop();
    found.words = format!(
        "The last of these read the initial value of {}, which the first had written, and was caused by it.",
        key_name(&observed.keys[key as usize])
    );
    found
}

/// Finds a shortest path in the causal order.
fn path(observed: &Observed, from: u32, to: u32) -> Vec<u32> {
    let graph = Graph::new(observed.transactions.len(), observed.causes());
    graph.through(from, to).unwrap_or_else(|| vec![from, to])
}

/// Callback with a transaction, its vector clock, and the clocks of all transactions before it.
type Visit<'a> = dyn FnMut(u32, &[u32], &[Box<[u32]>]) + 'a;

/// Visits all transactions in causal order, with their vector clocks. `None` if the causal order has a cycle,
/// or if the clocks exceed `bytes_max`.
fn each_past(observed: &Observed, bytes_max: usize, visit: &mut Visit<'_>) -> Option<()> {
    let count = observed.transactions.len();
    if count.saturating_mul(observed.chains).saturating_mul(4) > bytes_max {
        return None;
    }
    let order = Graph::new(count, observed.causes()).sorted().ok()?;
    let mut rows: Vec<Box<[u32]>> = vec![Box::default(); count];
    for node in order {
        let transaction = &observed.transactions[node as usize];
        let mut row = vec![0u32; observed.chains].into_boxed_slice();
        let sources = transaction.reads.iter().filter_map(|read| read.from);
        for from in transaction.previous.into_iter().chain(sources) {
            row.iter_mut().zip(rows[from as usize].iter()).for_each(|(own, past)| *own = (*own).max(*past));
        }
        visit(node, &row, &rows);
        row[transaction.chain as usize] = transaction.place + 1;
        rows[node as usize] = row;
    }
    Some(())
}

/// Checks causal consistency (CC) for histories that are not convergent.
pub(crate) fn consistent(history: &History, observed: &Observed, bytes_max: usize) -> Answer {
    if let Some(found) = observed.broken() {
        return Answer::No(found.clone());
    }
    let writers = Writers::of(observed);
    if let Some(cycle) = Graph::new(observed.transactions.len(), observed.causes()).cycle() {
        return Answer::No(reason(history, observed, &cycle, &Inferred::default()));
    }
    let mut found: Option<OverwrittenRead> = None;
    let mut late: Option<InitialRead> = None;
    let walked = each_past(observed, bytes_max, &mut |node, row, rows| {
        for Read { key, from } in &observed.transactions[node as usize].reads {
            for chain in writers.chains(*key) {
                let Some(between) = chain.latest(row[chain.id as usize]) else { continue };
                let between = between.node;
                match from {
                    None => {
                        late = late.or(Some(InitialRead {
                            writer: chain.writers()[0].node,
                            reader: node,
                            key: *key,
                        }))
                    }
                    Some(from) => {
                        let source = &observed.transactions[*from as usize];
                        let follows = rows[between as usize][source.chain as usize] > source.place;
                        if between != *from && follows {
                            found = found.or(Some(OverwrittenRead {
                                from: *from,
                                between,
                                reader: node,
                                key: *key,
                            }));
                        }
                    }
                }
            }
        }
    });
    if walked.is_none() {
        return too_large();
    }
    if let Some(InitialRead { writer, reader, key }) = late {
        return Answer::No(initial_reason(history, observed, writer, reader, key));
    }
    let Some(OverwrittenRead { from, between, reader, key }) = found else {
        return Answer::yes("effects never come before causes");
    };
    let mut way = path(observed, from, between);
    way.extend(path(observed, between, reader).into_iter().skip(1));
    let mut shown = reason(history, observed, &way, &Inferred::default());
    shown.links.pop();
    shown.words = format!(
        "The last of these read {} from the first, although a later write of it was among its causes.",
        key_name(&observed.keys[key as usize])
    );
    Answer::No(shown)
}

/// A read of the value of `from`, although the later write `between` is among its causes.
#[derive(Clone, Copy)]
struct OverwrittenRead {
    from: u32,
    between: u32,
    reader: u32,
    key: u32,
}

/// A read of the initial value, although a write is among its causes.
#[derive(Clone, Copy)]
struct InitialRead {
    writer: u32,
    reader: u32,
    key: u32,
}

/// Checks causal memory (CM): the reads of each session fit one order of everything in its past.
pub(crate) fn memory(
    history: &History,
    observed: &Observed,
    bytes_max: usize,
    stop: &mut dyn FnMut() -> bool,
) -> Answer {
    if let Some(found) = observed.broken() {
        return Answer::No(found.clone());
    }
    let writers = Writers::of(observed);
    let mut reads = vec![false; observed.chains];
    for transaction in &observed.transactions {
        reads[transaction.chain as usize] |= !transaction.reads.is_empty();
    }
    let sessions = reads.iter().filter(|reads| **reads).count();
    for (done, chain) in (0..).zip((0..).zip(&reads).filter(|(_, reads)| **reads).map(|(chain, _)| chain)) {
        let rules = Rules { arbitration: Readers::Of(chain), anti_dependency: false };
        let mut inferred = Inferred::default();
        let stopped = || {
            Answer::Unknown(format!(
                "{STOPPED}; {done} of {sessions} sessions that read have an order of their own"
            ))
        };
        loop {
            if stop() {
                return stopped();
            }
            let edges = observed.causes().chain(inferred.keys().copied());
            let known = Graph::new(observed.transactions.len(), edges);
            match pass(observed, &writers, &known, rules, &mut inferred, bytes_max, stop) {
                Pass::Cycle(cycle) => return Answer::No(reason(history, observed, &cycle, &inferred)),
                Pass::Late(writer, reader, key) => {
                    return Answer::No(initial_reason(history, observed, writer, reader, key));
                }
                Pass::TooLarge => return too_large(),
                Pass::Stopped => return stopped(),
                Pass::Added(0) => break,
                Pass::Added(_) => {}
            }
        }
    }
    Answer::yes("each session's reads fit one order of all that is in their past")
}
