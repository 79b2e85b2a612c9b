//! Checks the independent parts of a history, on several threads if the history is long enough.
//!
//! The result does not depend on the number of threads. Each part has its own budget, and parts are taken in
//! order. The first part without a linearization decides: all parts before it are checked, and results of
//! later parts are discarded. Memory is divided evenly among the maximum number of threads. A part that needs
//! more is checked again afterwards, with the whole budget.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::just_in_time::{Answer, Budget, Exhausted, Furthest};
use super::limits::Limits;
use super::typed::{Decoder, Operations};
use crate::Error;
use crate::history::{History, OperationIndex, Outcome};
use crate::model::{NEVER, Shortcut};
use rustc_hash::FxHashMap;

/// Maximum number of threads, and number of shares of the memory budget.
const THREADS_MAX: usize = 16;
/// Minimum number of operations for using threads. Smaller histories are checked faster than threads start.
const PARALLEL_ENTRIES_MIN: usize = 2_048;
/// Interval between two calls of the caller's `stop` while threads are working.
const STOP_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum number of operations, and of configurations, in a search for better evidence of a known violation.
const BRIEF_ENTRIES_MAX: usize = 200;
const BRIEF_CONFIGURATIONS_MAX: u64 = 100_000;

/// One decoded part of a history. `operations[i]` is the operation with the number `i` in `entries`.
pub(super) struct Part<'a> {
    pub(super) name: Option<String>,
    pub(super) entries: Box<dyn Operations + 'a>,
    pub(super) operations: Vec<OperationIndex>,
}

impl Part<'_> {
    pub(super) fn indices(&self, order: &[u32]) -> Vec<OperationIndex> {
        order.iter().map(|entry| self.operations[*entry as usize]).collect()
    }
}

/// Result for one part.
pub(super) enum Decided {
    /// Linearizable, with an order. True if the model's own algorithm found it.
    Order(Vec<u32>, bool),
    /// Not linearizable according to the model's own algorithm: these entries have no order. The second field
    /// is the index in this list of the entry at whose return they stop having one.
    Short(Vec<u32>, u32),
    /// Not linearizable: these entries contradict each other, for the given reason. [`Shortcut::Anomaly`] has
    /// a name too.
    Few(Vec<u32>, Option<&'static str>, String),
    /// Not linearizable: the search found no order. The second field describes the states at the end of the
    /// longest prefix that has one.
    Impossible(Furthest, Vec<String>),
    /// A limit was reached first.
    Exhausted(Exhausted, Furthest),
}

impl Decided {
    fn is_no(&self) -> bool {
        matches!(self, Decided::Short(..) | Decided::Few(..) | Decided::Impossible(..))
    }
}

/// Cost of checking a part.
#[derive(Clone, Copy, Default)]
pub(super) struct Spent {
    pub(super) configurations: u64,
    pub(super) bytes_peak: usize,
}

type Results = Vec<Option<(Decided, Spent)>>;

/// Decodes a history and divides it into parts, smallest first, so that many parts are decided early.
pub(super) fn divide<'a>(decoder: &mut dyn Decoder<'a>, history: &History) -> Result<Vec<Part<'a>>, Error> {
    let mut operations = Vec::with_capacity(history.operations.len());
    // Index of each part, and of each operation's part.
    let mut places: FxHashMap<String, usize> = FxHashMap::default();
    let mut part_of = Vec::with_capacity(history.operations.len());
    for (index, operation) in history.operations.iter().enumerate() {
        let reply = match &operation.outcome {
            Outcome::Fail { .. } => continue,
            Outcome::Ok(reply) => Some(reply),
            Outcome::Unknown { .. } => None,
        };
        let bad =
            |problem| Error::NotOfThisObject { operation: index, call: operation.call.to_string(), problem };
        let invoke = operation.invoked.order;
        let ret = match (reply, operation.returned) {
            (Some(_), Some(returned)) if returned.order > invoke && returned.order < NEVER => {
                Some(returned.order)
            }
            (Some(_), _) => None,
            (None, _) => Some(NEVER),
        };
        decoder.decode(operation, invoke, ret.unwrap_or(NEVER)).map_err(bad)?;
        if ret.is_none() {
            return Err(bad(
                "it succeeded, so it needs a moment of return after that of its invocation".into()
            ));
        }
        if let Some(name) = decoder.part(operations.len()) {
            let next = places.len();
            part_of.push(places.get(name).copied().unwrap_or_else(|| {
                places.insert(name.to_owned(), next);
                next
            }));
        }
        operations.push(OperationIndex(index));
    }
    let mut names = vec![None; places.len()];
    places.into_iter().for_each(|(name, place)| names[place] = Some(name));
    if part_of.len() < operations.len() {
        // An operation may access several parts.
        (names, part_of) = (vec![None], vec![0; operations.len()]);
    }
    Ok(collect(decoder, names, &part_of, operations))
}

/// Builds the parts with these names. `part_of` has the index of each operation's part.
fn collect<'a>(
    decoder: &mut dyn Decoder<'a>,
    names: Vec<Option<String>>,
    part_of: &[usize],
    operations: Vec<OperationIndex>,
) -> Vec<Part<'a>> {
    let mut members = vec![Vec::new(); names.len()];
    for (operation, part) in operations.into_iter().zip(part_of) {
        members[*part].push(operation);
    }
    let sizes: Vec<usize> = members.iter().map(Vec::len).collect();
    let entries = decoder.take(part_of, &sizes);
    let parts = names.into_iter().zip(entries).zip(members);
    let mut parts: Vec<Part<'_>> =
        parts.map(|((name, entries), operations)| Part { name, entries, operations }).collect();
    parts.sort_by_cached_key(|part| (part.operations.len(), part.name.clone()));
    parts
}

/// Checks parts in order, up to the first one without a linearization, which is the last in the results.
/// `None` stands for a part that was not started.
pub(super) fn decide_all(parts: &[Part<'_>], limits: &Limits, stop: &mut dyn FnMut() -> bool) -> Results {
    let entries: usize = parts.iter().map(|part| part.operations.len()).sum();
    let threads = limits.threads_max.min(THREADS_MAX).min(parts.len());
    let alone = parts.len() == 1;
    let share = Limits {
        bytes_max: if alone { limits.bytes_max } else { limits.bytes_max / THREADS_MAX },
        ..*limits
    };
    let mut results = match threads > 1 && entries >= PARALLEL_ENTRIES_MIN {
        true => on_threads(parts, &share, threads, stop),
        false => one_by_one(parts, &share, stop),
    };
    for (part, result) in parts.iter().zip(&mut results) {
        if !alone && matches!(result, Some((Decided::Exhausted(Exhausted::Bytes, _), _))) {
            *result = Some(decide(part, limits, stop));
        }
    }
    let first = results.iter().position(|result| result.as_ref().is_some_and(|(decided, _)| decided.is_no()));
    results.truncate(first.map_or(parts.len(), |first| first + 1));
    results
}

fn one_by_one(parts: &[Part<'_>], limits: &Limits, stop: &mut dyn FnMut() -> bool) -> Results {
    let mut results = Results::new();
    for part in parts {
        let result = decide(part, limits, stop);
        let last = match &result.0 {
            Decided::Exhausted(why, _) => *why == Exhausted::Stopped,
            decided => decided.is_no(),
        };
        results.push(Some(result));
        if last {
            break;
        }
    }
    results.resize_with(parts.len(), || None);
    results
}

fn on_threads(
    parts: &[Part<'_>],
    limits: &Limits,
    threads: usize,
    stop: &mut dyn FnMut() -> bool,
) -> Results {
    let next = AtomicUsize::new(0);
    let first_no = AtomicUsize::new(usize::MAX);
    let stopped = AtomicBool::new(false);
    let mut results = Results::new();
    results.resize_with(parts.len(), || None);
    let results = Mutex::new(results);
    let work = || loop {
        let index = next.fetch_add(1, Relaxed);
        let is_pointless = || stopped.load(Relaxed) || first_no.load(Relaxed) < index;
        let Some(part) = parts.get(index).filter(|_| !is_pointless()) else { return };
        let result = decide(part, limits, &mut || is_pointless());
        if result.0.is_no() {
            first_no.fetch_min(index, Relaxed);
        }
        results.lock().unwrap_or_else(PoisonError::into_inner)[index] = Some(result);
    };
    std::thread::scope(|scope| {
        // Nothing is sent. The channel closes when the last worker ends, even by a panic, which the scope
        // propagates.
        let (working, ended) = channel::<()>();
        for _ in 0..threads {
            let working = working.clone();
            scope.spawn(move || {
                let _working = working;
                work();
            });
        }
        drop(working);
        while ended.recv_timeout(STOP_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if stop() {
                stopped.store(true, Relaxed);
            }
        }
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn decide(part: &Part<'_>, limits: &Limits, stop: &mut dyn FnMut() -> bool) -> (Decided, Spent) {
    let mut budget = Budget::new(limits, stop);
    let decided = decide_within(part.entries.as_ref(), &mut budget);
    (decided, Spent { configurations: budget.spent, bytes_peak: budget.bytes_peak })
}

fn decide_within(entries: &dyn Operations, budget: &mut Budget<'_>) -> Decided {
    let shortcut = entries.shortcut(&mut || budget.is_stopped());
    match shortcut {
        Shortcut::Order(order) => return Decided::Order(order, true),
        Shortcut::Contradiction(kept) => {
            // Confirm the contradiction with the search, which is independent of the shortcut.
            if let Some(Answer::Impossible(Furthest { blocked: Some(blocked), .. })) =
                entries.search_some(&kept, None, NEVER, budget)
            {
                return Decided::Short(kept, blocked);
            }
        }
        Shortcut::Few(kept, words) => return Decided::Few(kept, None, words),
        Shortcut::Anomaly(kept, name, words) => return Decided::Few(kept, Some(name), words),
        Shortcut::Fallback(kept, name, words) => {
            return brief_refutation(entries, budget).unwrap_or(Decided::Few(kept, Some(name), words));
        }
        Shortcut::Stuck(blocked) => return Decided::Short((0..entries.count() as u32).collect(), blocked),
        Shortcut::None => {}
    }
    match entries.search(budget) {
        (Answer::Found(order), _) => Decided::Order(order, false),
        (Answer::Impossible(furthest), states) => Decided::Impossible(furthest, states),
        (Answer::Exhausted(why, furthest), _) => Decided::Exhausted(why, furthest),
    }
}

/// Searches a short part for its earliest contradiction, unless that takes long.
fn brief_refutation(entries: &dyn Operations, budget: &mut Budget<'_>) -> Option<Decided> {
    if entries.count() > BRIEF_ENTRIES_MAX {
        return None;
    }
    let mut brief =
        Budget::of(budget.configurations.min(BRIEF_CONFIGURATIONS_MAX), budget.bytes, budget.stop);
    let (answer, states) = entries.search(&mut brief);
    budget.spent += brief.spent;
    let Answer::Impossible(furthest) = answer else { return None };
    Some(Decided::Impossible(furthest, states))
}
