//! The operations of transactions on lists, and the elements of each list.

use serde_json::Value;

use crate::history::{History, Operation, Outcome};
use crate::transactions::observed::check_matches_request;
use rustc_hash::FxHashMap;

/// One operation of a transaction on a list: the key with the appended element's index, or with the list that
/// was read.
#[derive(Clone, Copy)]
pub(super) enum Micro<'a> {
    Append(u32, u32),
    Read(u32, &'a [Value]),
}

/// Operations of all transactions, concatenated.
#[derive(Default)]
pub(super) struct Parsed<'a> {
    pub(super) micros: Vec<Micro<'a>>,
    /// Start index of each transaction's operations, and the end of the last.
    pub(super) starts: Vec<usize>,
}

impl<'a> Parsed<'a> {
    pub(super) fn each(&self) -> impl Iterator<Item = &[Micro<'a>]> {
        self.starts.windows(2).map(|range| &self.micros[range[0]..range[1]])
    }

    pub(super) fn of(&self, transaction: u32) -> &[Micro<'a>] {
        &self.micros[self.starts[transaction as usize]..self.starts[transaction as usize + 1]]
    }
}

pub(super) struct Appended<'a> {
    pub(super) element: &'a Value,
    pub(super) operation: u32,
    /// True if this is the transaction's last append to the key.
    pub(super) last: bool,
    /// Index in the longest version that was read; [`UNSEEN`] if no read shows it.
    pub(super) position: u32,
}

/// Position of elements that no read shows.
pub(super) const UNSEEN: u32 = u32::MAX;

/// Maximum length of a list for linear search.
const FEW: usize = 32;

/// All elements appended to one list, ordered by invocation.
#[derive(Default)]
pub(super) struct List<'a> {
    pub(super) all: Vec<Appended<'a>>,
    /// Index of each element, for long lists.
    places: FxHashMap<&'a Value, u32>,
}

impl<'a> List<'a> {
    pub(super) fn index(&mut self) {
        if self.all.len() > FEW {
            self.places = self.all.iter().map(|known| known.element).zip(0..).collect();
        }
    }

    /// Finds the index of an element. `likely` is checked first.
    pub(super) fn find(&self, element: &Value, likely: usize) -> Option<u32> {
        if self.all.get(likely).is_some_and(|known| known.element == element) {
            return Some(likely as u32);
        }
        match self.all.len() {
            0..=FEW => (0..).zip(&self.all).find(|(_, known)| known.element == element).map(|(at, _)| at),
            _ => self.places.get(element).copied(),
        }
    }

    /// Returns an element that was appended twice.
    pub(super) fn twice(&self) -> Option<&'a Value> {
        let again = |(at, known): &(u32, &Appended<'_>)| self.find(known.element, usize::MAX) != Some(*at);
        (0..).zip(&self.all).find(again).map(|(_, known)| known.element)
    }
}

/// Parses the operations of a transaction, and adds its appends to the lists.
pub(super) fn micros<'a>(
    operation: &'a Operation,
    index: u32,
    keys: &mut FxHashMap<&'a str, u32>,
    found: &mut Vec<Micro<'a>>,
    lists: &mut Vec<List<'a>>,
) -> Result<(), String> {
    let call = &operation.call;
    if &*call.op != "txn" {
        return Err(format!("`{}` is no operation of list-append; it has txn", call.op));
    }
    let asked = call.more.get("ops").ok_or("`txn` needs `ops`")?;
    let reply = match &operation.outcome {
        Outcome::Ok(reply) => reply.value.as_ref(),
        Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
    };
    if matches!(operation.outcome, Outcome::Ok(_)) && reply.is_none() {
        return Err("a `txn` that succeeded needs its operations with reads filled in as its `value`".into());
    }
    let ops = reply.unwrap_or(asked).as_array().ok_or("the `ops` of a `txn` are an array")?;
    check_matches_request(asked, ops)?;
    let first = found.len();
    for op in ops {
        let wrong = || format!("expected [\"append\", key, element] or [\"r\", key, list], found {op}");
        let [function, key, value] = op.as_array().map(Vec::as_slice).ok_or_else(wrong)? else {
            return Err(wrong());
        };
        let next = keys.len() as u32;
        let key = *keys.entry(key.as_str().ok_or_else(wrong)?).or_insert(next);
        if key == next {
            lists.push(List::default());
        }
        match (function.as_str(), value) {
            (Some("append"), Value::Null) => return Err(wrong()),
            (Some("append"), element) => {
                let all = &mut lists[key as usize].all;
                for micro in &found[first..] {
                    if let Micro::Append(other, at) = micro
                        && *other == key
                    {
                        all[*at as usize].last = false;
                    }
                }
                found.push(Micro::Append(key, all.len() as u32));
                all.push(Appended { element, operation: index, last: true, position: UNSEEN });
            }
            (Some("r"), Value::Array(list)) if reply.is_some() => found.push(Micro::Read(key, list)),
            (Some("r"), Value::Null) if reply.is_some() => found.push(Micro::Read(key, &[])),
            (Some("r"), _) if reply.is_none() => {}
            _ => return Err(wrong()),
        }
    }
    Ok(())
}

/// Returns a history of some operations, whose reads have only some elements. `keeps` receives the one of
/// these operations that appended an element.
pub(crate) fn retain_elements(
    history: &History,
    operations: &[&Operation],
    keeps: fn(Option<&Operation>) -> bool,
) -> History {
    let name = |key: &Value, element: &Value| format!("{key} {element}");
    let mut writers: FxHashMap<String, usize> = FxHashMap::default();
    for (index, operation) in operations.iter().enumerate() {
        let ops = operation.call.more.get("ops").and_then(Value::as_array).into_iter().flatten();
        for op in ops.filter(|op| op[0] == "append") {
            writers.insert(name(&op[1], &op[2]), index);
        }
    }
    let mut changed: Vec<Operation> = operations.iter().copied().cloned().collect();
    for operation in &mut changed {
        let Outcome::Ok(reply) = &mut operation.outcome else { continue };
        for op in reply.value.as_mut().and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some([function, key, Value::Array(list)]) = op.as_array_mut().map(Vec::as_mut_slice)
                && *function == "r"
            {
                list.retain(|element| keeps(writers.get(&name(key, element)).map(|at| operations[*at])));
            }
        }
    }
    History { header: history.header.clone(), operations: changed, notes: Vec::new() }
}

/// Returns a history whose reads lack the elements of all transactions that may have aborted.
pub(crate) fn without_dirty_reads(history: &History) -> History {
    let all: Vec<&Operation> = history.operations.iter().collect();
    retain_elements(history, &all, |writer| {
        writer.is_none_or(|found| matches!(found.outcome, Outcome::Ok(_)))
    })
}
