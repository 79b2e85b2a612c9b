//! Minimizes a contradiction between transactions.
//!
//! If a history satisfies a model, it still does without some of its transactions, provided that reads from
//! them are removed too: the same order explains the rest. So ever smaller runs of transactions are removed
//! (after ddmin, Zeller and Hildebrandt 2002), and the rest is checked again. At the end, each remaining
//! transaction was removed once on its own, and the others then satisfied the model. The minimization starts
//! with the operations of the contradiction if they violate the model on their own, otherwise with all.
//!
//! Reports may omit what the remaining transactions show of the removed ones, such as elements of lists. The
//! history keeps it.

use super::append::{Dependencies, retain_elements};
use super::observed::Observed;
use super::{Level, infer};
use crate::answer::{Answer, Link, Reason};
use crate::history::{History, OperationIndex};
use crate::search::limits::Limits;

/// Budget for all attempts, in vector clock entries or operations.
const WORK_MAX: usize = 100_000_000;
/// Cost of one attempt in addition to that of its operations, in the units of [`WORK_MAX`].
const WORK_EACH: usize = 1_000;
/// Maximum number of configurations in the search of one attempt. If it runs out, the attempt counts as
/// having found an order.
const ATTEMPT_CONFIGURATIONS_MAX: u64 = 20_000;

/// Returns true if the minimization has to end.
type Stop<'a> = &'a mut dyn FnMut() -> bool;

/// Returns true if some transactions violate the model, and `None` if it cannot decide.
type Attempt<'a> = dyn FnMut(&[u32], Stop<'_>) -> Option<bool> + 'a;

/// Limits of one attempt.
pub(crate) fn attempt(limits: &Limits) -> Limits {
    Limits { configurations_max: limits.configurations_max.min(ATTEMPT_CONFIGURATIONS_MAX), ..*limits }
}

/// Minimizes a violation found on `observed`. `sessions` is true if the order of sessions matters. `answer`
/// checks the model for a subset of the transactions.
pub(crate) fn observed(
    history: &History,
    observed: &Observed,
    sessions: bool,
    found: Answer,
    stop: Stop<'_>,
    answer: &mut dyn FnMut(&Observed, Stop<'_>) -> Answer,
) -> Answer {
    let found = match found {
        Answer::No(reason) if !reason.minimal => reason,
        other => return other,
    };
    let all: Vec<u32> = (0..observed.transactions.len() as u32).collect();
    let operation = |index: &u32| observed.transactions[*index as usize].operation;
    let mut of_reason = found.operations.clone();
    of_reason.sort_unstable();
    let named =
        all.iter().copied().filter(|index| of_reason.binary_search(&operation(index)).is_ok()).collect();
    let mut last: Option<Reason> = None;
    let kept = minimise(named, all.clone(), observed.chains, stop, &mut |kept, stop| match answer(
        &observed.part(kept),
        stop,
    ) {
        Answer::No(reason) => {
            last = Some(reason);
            Some(true)
        }
        Answer::Yes(_) => Some(false),
        Answer::Unknown(_) => None,
    });
    let (Some((kept, minimal)), Some(mut reason)) = (kept, last) else { return Answer::No(found) };
    let part = observed.part(&kept);
    if reason.links.is_empty() {
        // There is no cycle to show, so list the constraints from reads and sessions.
        reason.links = infer::links(history, &part, sessions);
        reason.words = format!("No order of these {} explains all that they read.", kept.len());
    }
    reason.operations = kept.iter().map(operation).collect();
    Answer::No(Reason { minimal, ..reason })
}

/// Minimizes a violation in a list-append history.
pub(crate) fn appends(history: &History, found: Answer, level: Level, stop: Stop<'_>) -> Answer {
    let found = match found {
        Answer::No(reason) if !reason.minimal => reason,
        other => return other,
    };
    let all: Vec<u32> = (0..history.operations.len() as u32).collect();
    let named = found.operations.iter().map(|index| index.0 as u32).collect();
    let mut last: Option<Reason> = None;
    let kept = minimise(named, all, 8, stop, &mut |kept, _| {
        let part = part(history, kept);
        match Dependencies::of(&part).map(|dependencies| dependencies.decide(level)) {
            Ok(Answer::No(mut reason)) => {
                let whole = |index: &mut OperationIndex| index.0 = kept[index.0] as usize;
                reason.operations.iter_mut().for_each(whole);
                for Link { from, to, .. } in &mut reason.links {
                    whole(from);
                    whole(to);
                }
                last = Some(reason);
                Some(true)
            }
            Ok(Answer::Yes(_)) => Some(false),
            Ok(Answer::Unknown(_)) | Err(_) => None,
        }
    });
    let (Some((kept, minimal)), Some(reason)) = (kept, last) else { return Answer::No(found) };
    let operations = kept.iter().map(|index| OperationIndex(*index as usize)).collect();
    Answer::No(Reason { operations, minimal, ..reason })
}

/// Builds a history of some operations, without the elements that the others appended.
fn part(history: &History, kept: &[u32]) -> History {
    let operations: Vec<_> = kept.iter().map(|index| &history.operations[*index as usize]).collect();
    retain_elements(history, &operations, |writer| writer.is_some())
}

/// Finds a minimal set of transactions that violates the model, and true if each was shown to be necessary.
///
/// `None` if not even the whole set violates the model, or if it is too large. `contradicts` returns `None`
/// if it cannot decide. Its last call that returned true was for the result.
fn minimise(
    named: Vec<u32>,
    all: Vec<u32>,
    width: usize,
    stop: Stop<'_>,
    contradicts: &mut Attempt<'_>,
) -> Option<(Vec<u32>, bool)> {
    let mut left = WORK_MAX;
    let mut unsure = false;
    let mut attempt = |kept: &[u32]| {
        let work = kept.len().saturating_mul(width) + WORK_EACH;
        let affordable = work <= left && !stop();
        left = left.saturating_sub(work);
        let found = affordable.then(|| contradicts(kept, stop))?;
        unsure |= found.is_none();
        Some(found.unwrap_or(false))
    };
    let mut kept = match attempt(&named)? {
        true => named,
        false => attempt(&all)?.then_some(all)?,
    };
    let mut run = kept.len().div_ceil(2).max(1);
    let minimal = 'done: loop {
        let before = kept.len();
        let mut from = 0;
        while from < kept.len() {
            let mut fewer = kept.clone();
            fewer.drain(from..(from + run).min(kept.len()));
            match attempt(&fewer) {
                Some(true) => kept = fewer,
                Some(false) => from += run,
                None => break 'done false,
            }
        }
        if run == 1 && kept.len() == before {
            break true;
        }
        run = run.div_ceil(2);
    };
    Some((kept, minimal && !unsure))
}
