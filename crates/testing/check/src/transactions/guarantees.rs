//! The four session guarantees (Terry et al., "Session Guarantees for Weakly Consistent Replicated Data",
//! PDIS 1994), each checked separately, and eventual consistency.
//!
//! A read shows which version its server had. Each guarantee requires that the server also had certain other
//! writes, which must then be older than the version read. Together with the order in which each session
//! wrote a key, these constraints must not form a cycle:
//!
//! - *read your writes*: the session's own earlier writes;
//! - *monotonic reads*: the versions that the session read before;
//! - *monotonic writes*: for each write, the earlier writes of its session;
//! - *writes follow reads*: for each write, the versions that its session had read before.
//!
//! The first two are checked for each session separately, and sessions may see different orders. So causal
//! memory implies them. The last two require one order for all sessions. Constraints never span several keys,
//! because a server's contents are only visible through reads of single keys.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::Value;

use super::graph::Graph;
use super::observed::{Micro, Observed, Read, Transaction, micros};
use crate::answer::explain::{at, client, key_name, numbered};
use crate::answer::{Answer, Dependency, Link, Reason};
use crate::history::{History, Operation, OperationIndex, Outcome};
use crate::model::NEVER;
use rustc_hash::FxHashMap;

/// Part of the words of [`eventual`] if the history does not show that the replicas agree.
pub(crate) const AGREEMENT_UNTESTED: &str = "agreement is not tested";

/// A session guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guarantee {
    ReadYourWrites,
    MonotonicReads,
    MonotonicWrites,
    WritesFollowReads,
}

/// A constraint: version `from` of a key must be older than version `to`.
#[derive(Clone, Copy)]
struct Older {
    key: u32,
    from: u32,
    to: u32,
    /// The transaction that shows it; `None` if one session wrote both versions.
    reader: Option<u32>,
}

/// Checks one session guarantee.
pub(crate) fn decide(history: &History, observed: &Observed, guarantee: Guarantee) -> Answer {
    let misses_own_write = observed.internal.as_ref().filter(|_| guarantee == Guarantee::ReadYourWrites);
    if let Some(found) = observed.unwritten().or(misses_own_write) {
        return Answer::No(found.clone());
    }
    let mut chains: Vec<Vec<u32>> = vec![Vec::new(); observed.chains];
    for (index, transaction) in (0..).zip(&observed.transactions) {
        chains[place_in_session(observed, transaction).0 as usize].push(index);
    }
    let own_reads = matches!(guarantee, Guarantee::ReadYourWrites | Guarantee::MonotonicReads);
    let mut all = Vec::new();
    for chain in &chains {
        match shown(observed, chain, guarantee) {
            Ok(older) if own_reads => {
                if let Some(found) = circle(history, observed, &older) {
                    return Answer::No(found);
                }
            }
            Ok(older) => all.extend(older),
            Err((writer, reader, key)) => {
                let operation = |node: u32| observed.transactions[node as usize].operation;
                let words = format!(
                    "The second read the initial value of {}, although the first, which wrote it, must have been \
                     there.",
                    key_name(&observed.keys[key as usize])
                );
                let mut operations = vec![operation(writer), operation(reader)];
                operations.dedup();
                return Answer::No(Reason { operations, words, ..Reason::default() });
            }
        }
    }
    match circle(history, observed, &all) {
        Some(found) => Answer::No(found),
        None if guarantee == Guarantee::MonotonicWrites => {
            Answer::yes("every value read was written; reads of single keys cannot show more")
        }
        None => Answer::yes("every read respects this guarantee"),
    }
}

/// Returns the chain of a transaction's session and its place there. The last field is true if its outcome is
/// unknown: it then follows the transaction at that place, and precedes nothing.
fn place_in_session(observed: &Observed, transaction: &Transaction) -> (u32, u32, bool) {
    let is_unknown = transaction.ret == NEVER;
    let previous = transaction.previous.filter(|_| is_unknown);
    let anchor = previous.map_or(transaction, |previous| &observed.transactions[previous as usize]);
    (anchor.chain, anchor.place, is_unknown)
}

/// Collects the constraints of one session. The error is a read of the initial value that violates the
/// guarantee: writer, reader and key.
fn shown(observed: &Observed, chain: &[u32], guarantee: Guarantee) -> Result<Vec<Older>, (u32, u32, u32)> {
    let mut older = Vec::new();
    let mut wrote: HashMap<u32, u32> = HashMap::new();
    let mut read: HashMap<u32, u32> = HashMap::new();
    for node in chain {
        let transaction = &observed.transactions[*node as usize];
        for Read { key, from } in transaction.each_read() {
            let there = match guarantee {
                Guarantee::ReadYourWrites => wrote.get(key).copied(),
                Guarantee::MonotonicReads => read.get(key).copied(),
                Guarantee::MonotonicWrites | Guarantee::WritesFollowReads => None,
            };
            match (there, from) {
                (Some(there), None) => return Err((there, *node, *key)),
                (Some(there), Some(from)) if there != *from => {
                    older.push(Older { key: *key, from: there, to: *from, reader: Some(*node) });
                }
                _ => {}
            }
            if let Some(from) = from {
                read.insert(*key, *from);
            }
        }
        for key in &transaction.writes {
            match guarantee {
                Guarantee::MonotonicWrites => {
                    let before = wrote.get(key).map(|before| (*before, *node));
                    older.extend(before.map(|(from, to)| Older { key: *key, from, to, reader: None }));
                }
                Guarantee::WritesFollowReads => {
                    older.extend(read.get(key).map(|from| Older {
                        key: *key,
                        from: *from,
                        to: *node,
                        reader: Some(*node),
                    }));
                }
                Guarantee::ReadYourWrites | Guarantee::MonotonicReads => {}
            }
            if transaction.ret != NEVER {
                wrote.insert(*key, *node);
            }
        }
    }
    Ok(older)
}

/// Finds a cycle among the versions of a key, including the order in which each session wrote them.
fn circle(history: &History, observed: &Observed, older: &[Older]) -> Option<Reason> {
    let mut nodes: FxHashMap<(u32, u32), u32> = FxHashMap::default();
    let mut names = Vec::new();
    let mut id = |key: u32, node: u32| {
        *nodes.entry((key, node)).or_insert_with(|| {
            names.push(node);
            names.len() as u32 - 1
        })
    };
    let mut edges: Vec<(u32, u32)> =
        older.iter().map(|pair| (id(pair.key, pair.from), id(pair.key, pair.to))).collect();
    let in_session = |((key, node), id): ((u32, u32), u32)| {
        (key, place_in_session(observed, &observed.transactions[node as usize]), id)
    };
    let mut all: Vec<_> = nodes.into_iter().map(in_session).collect();
    all.sort_unstable();
    for session in all.chunk_by(|one, next| (one.0, one.1.0) == (next.0, next.1.0)) {
        let mut last = None;
        for (_, (.., is_unknown), id) in session {
            edges.extend(last.map(|last| (last, *id)));
            last = if *is_unknown { last } else { Some(*id) };
        }
    }
    // A session can read the value of its own later write.
    let own = edges.iter().find(|(from, to)| from == to).map(|(node, _)| vec![*node]);
    let cycle = own.or_else(|| Graph::new(names.len(), edges.iter().copied()).cycle())?;
    let operation = |node: u32| observed.transactions[names[node as usize] as usize].operation;
    let mut links = Vec::new();
    let mut operations = Vec::new();
    for (from, to) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
        let pair = older.iter().zip(&edges).find(|(_, edge)| **edge == (*from, *to)).map(|(pair, _)| pair);
        let (dependency, why) = match pair.and_then(|pair| pair.reader) {
            Some(reader) => {
                let reader = observed.transactions[reader as usize].operation;
                operations.push(reader);
                let shown = &history.operations[reader.0];
                (Dependency::Inferred, format!("{} shows that the first is older", numbered(shown)))
            }
            None => (Dependency::Session, "one session wrote both, in this order".into()),
        };
        links.push(Link { from: operation(*from), to: operation(*to), dependency, why });
        operations.push(operation(*from));
    }
    operations.sort_unstable();
    operations.dedup();
    let words =
        "Each of these versions would have to be older than the next, and the last older than the first."
            .into();
    Some(Reason { operations, links, words, ..Reason::default() })
}

/// Checks eventual consistency, as far as a history can show it. Every value read was written by an operation
/// that did not fail. After all writes have returned, the final reads of each key agree. Only the recorder
/// knows which reads are final: any other may be stale, because the model has no deadline.
pub(crate) fn eventual(history: &History) -> Answer {
    let mut written: HashMap<(&str, &Value), bool> = HashMap::new();
    let mut in_doubt: HashSet<(&str, &Value)> = HashSet::new();
    let mut quiet_from = 0;
    let mut parsed: Vec<(usize, &Operation, Vec<Micro<'_>>)> = Vec::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let failed = matches!(operation.outcome, Outcome::Fail { .. });
        match writes_at_least(operation).map_or_else(|| micros(operation), Ok) {
            Ok(found) => parsed.push((index, operation, found)),
            Err(_) if failed => {}
            Err(why) => return Answer::Unknown(why),
        }
    }
    for (_, operation, micros) in &parsed {
        let failed = matches!(operation.outcome, Outcome::Fail { .. });
        for micro in micros {
            if let Micro::Write(key, value) = micro {
                let possible = written.entry((key, value)).or_default();
                *possible |= !failed;
                if matches!(operation.outcome, Outcome::Unknown { .. }) {
                    in_doubt.insert((key, value));
                }
                if !failed {
                    quiet_from = quiet_from.max(operation.returned.unwrap_or(operation.invoked).order);
                }
            }
        }
    }
    // A client may retry its final reads while the nodes catch up, so only the last one at each node counts.
    let mut finals = BTreeMap::new();
    for (index, operation, micros) in &parsed {
        for micro in micros {
            let Micro::Read(key, Some(value)) = micro else { continue };
            let initial = **value == history.header.initial;
            if !initial && written.get(&(*key, *value)) != Some(&true) {
                let words = format!("{} read {}, which nobody wrote.", client(operation), at(key, value));
                return Answer::No(Reason::named("garbage read", &[*index], &words));
            }
            if operation.call.is_final() && operation.invoked.order > quiet_from {
                finals.insert((*key, &operation.client, &operation.node), (*value, *index));
            }
        }
    }
    let mut of_key: HashMap<&str, (&Value, usize)> = HashMap::new();
    // A write of unknown outcome may take effect at any later time, so its value is compared last.
    let (doubtful, certain): (Vec<_>, Vec<_>) =
        finals.iter().partition(|((key, ..), (value, _))| in_doubt.contains(&(*key, *value)));
    for ((key, ..), (value, index)) in certain.into_iter().chain(doubtful) {
        match of_key.get(key) {
            Some((other, _)) if other != value && in_doubt.contains(&(*key, *value)) => {
                return untested("a write of unknown outcome may explain that the final reads differ");
            }
            Some((other, by)) if other != value => {
                let words = format!(
                    "These are final reads of {} after the last write, and they disagree.",
                    key_name(key)
                );
                let mut operations = vec![OperationIndex(*by), OperationIndex(*index)];
                operations.sort_unstable();
                return Answer::No(Reason { operations, minimal: true, words, ..Reason::default() });
            }
            _ => drop(of_key.insert(key, (value, *index))),
        }
    }
    match of_key.len() {
        0 => untested("no read after the last write is marked as final"),
        keys => Answer::yes(format!(
            "every read value was written, and the final reads after the last write agree (keys: {keys})"
        )),
    }
}

fn untested(why: &str) -> Answer {
    Answer::yes(format!("every read value was written; {AGREEMENT_UNTESTED}, because {why}"))
}

/// Writes that a `cas` or `delete` may have made; `None` for other operations. Their reads do not matter
/// here.
fn writes_at_least(operation: &Operation) -> Option<Vec<Micro<'_>>> {
    let call = &operation.call;
    let key = call.key.as_deref().unwrap_or_default();
    match (&*call.op, &operation.outcome) {
        ("cas", Outcome::Ok(reply)) if reply.value != Some(Value::Bool(true)) => Some(Vec::new()),
        ("cas", Outcome::Unknown { .. }) => Some(vec![Micro::Write(key, call.value.as_ref()?)]),
        ("delete", _) => Some(vec![Micro::Write(key, &Value::Null)]),
        _ => None,
    }
}

/// Checks conservation of money: the sum of all balances is the same in every read.
pub(crate) fn conservation(history: &History) -> Answer {
    let sum = |value: &Value| -> Option<i64> {
        let balances = value.as_object()?.values().filter(|balance| !balance.is_null());
        balances.map(Value::as_i64).try_fold(0i64, |sum, balance| sum.checked_add(balance?))
    };
    let stated = history.header.more.get("total").and_then(Value::as_i64).or(sum(&history.header.initial));
    let mut first: Option<(i64, Option<usize>)> = stated.map(|total| (total, None));
    let mut reads = 0u64;
    for (index, operation) in history.operations.iter().enumerate() {
        let (Outcome::Ok(reply), "read") = (&operation.outcome, &*operation.call.op) else { continue };
        let Some(total) = reply.value.as_ref().and_then(sum) else {
            return Answer::Unknown(format!(
                "operation {} did not return an object of balances",
                operation.id
            ));
        };
        reads += 1;
        match first {
            None => first = Some((total, Some(index))),
            Some((expected, by)) if expected != total => {
                let operations = by.into_iter().chain([index]).map(OperationIndex).collect();
                let words = format!("The balances sum up to {expected} and then to {total}.");
                let anomaly = Some("wrong total");
                return Answer::No(Reason { operations, minimal: true, words, anomaly, ..Reason::default() });
            }
            Some(_) => {}
        }
    }
    match first {
        Some((_, Some(_))) if reads == 1 => {
            Answer::Unknown("the balances were read only once, and their initial sum is not known".into())
        }
        Some((total, _)) if reads > 0 => Answer::yes(format!("all {reads} reads sum up to {total}")),
        _ => Answer::Unknown("the balances were never read".into()),
    }
}
