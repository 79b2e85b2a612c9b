//! Histories with repeated values, in which some reads have several possible writers.
//!
//! - *No* is sound if it follows from the other reads alone. The models here require orders that explain the
//!   reads, and an order remains valid without a read, or without a write of unknown outcome that no other
//!   operation read.
//! - *Yes* is sound if it follows for one choice of writers, because that choice explains all reads.
//! - *No* also follows if every choice has failed.
//!
//! If there are few choices, all are tried. Otherwise the first choice takes for each read the last write
//! invoked before the read returned. Each further choice changes a read that the contradiction involves.

use std::collections::HashSet;

use super::observed::{Choice, Observed, Open};
use crate::answer::{Answer, Reason};
use crate::history::History;

/// Maximum number of choices tried.
const CHOICES_MAX: usize = 256;
/// Maximum number of operations processed for all choices together.
const WORK_MAX: usize = 20_000_000;

/// Checks a model for possible choices of writers. `answer` decides the model for one choice, and `why` is
/// the answer if no choice decides it. `None` if the history cannot be checked for another reason than
/// repeated values.
pub(crate) fn decide(
    history: &History,
    why: &str,
    answer: &mut dyn FnMut(&Observed) -> Answer,
) -> Option<Answer> {
    let open = Observed::open(history).ok()?;
    let left_out: Choice = open.iter().map(|open| (open.read, None)).collect();
    let certain = Observed::chosen(history, &left_out).ok()?;
    match answer(&certain) {
        Answer::No(reason) if open.is_empty() => return Some(Answer::No(reason)),
        Answer::No(reason) => {
            let words = format!(
                "{} This holds for every possible assignment of writers to the {} reads of repeated values.",
                reason.words,
                open.len()
            );
            return Some(Answer::No(Reason { words, ..reason }));
        }
        found if open.is_empty() => return Some(found),
        _ => {}
    }
    let all = open.iter().try_fold(1usize, |all, open| all.checked_mul(open.from.len()));
    let mut next: Vec<Vec<u8>> = vec![open.iter().map(|open| likely(history, open)).collect()];
    let mut known: HashSet<Vec<u8>> = next.iter().cloned().collect();
    let tries = (WORK_MAX / history.operations.len().max(1)).clamp(1, CHOICES_MAX);
    let mut failed = 0;
    let mut last = None;
    while let Some(choice) = next.pop().filter(|_| failed < tries) {
        failed += 1;
        let made = open.iter().zip(&choice);
        let made: Choice = made.map(|(open, at)| (open.read, Some(open.from[*at as usize]))).collect();
        let few = all.is_some_and(|all| all <= CHOICES_MAX);
        let suspects: Vec<usize> = match answer(&Observed::chosen(history, &made).ok()?) {
            Answer::Yes(mut proof) => {
                proof.words = format!(
                    "{} (written values repeat; this holds for one choice of writers for the {} reads of \
                     such values)",
                    proof.words,
                    open.len()
                );
                return Some(Answer::Yes(proof));
            }
            Answer::No(reason) => {
                let named = |open: &Open| reason.operations.iter().any(|index| index.0 == open.read.0);
                let suspects = (0..open.len()).filter(|at| few || named(&open[*at])).collect();
                last = Some(reason);
                suspects
            }
            Answer::Unknown(spent) => {
                return Some(Answer::Unknown(format!("{why}; with one choice of writers: {spent}")));
            }
        };
        for at in suspects {
            for other in 0..open[at].from.len().min(CHOICES_MAX) {
                let mut changed = choice.clone();
                changed[at] = other as u8;
                if known.len() < CHOICES_MAX * 8 && known.insert(changed.clone()) {
                    next.push(changed);
                }
            }
        }
    }
    Some(match last.filter(|_| all == Some(failed)) {
        Some(reason) => {
            let words = format!(
                "None of the {failed} possible assignments of writers to reads is valid. For one of them: {}",
                reason.words
            );
            Answer::No(Reason { words, minimal: false, ..reason })
        }
        None => Answer::Unknown(format!(
            "{why}; {failed} assignments of writers to reads were tried without success"
        )),
    })
}

/// Index of the last write invoked before the read returned.
fn likely(history: &History, open: &Open) -> u8 {
    let returned = history.operations[open.read.0].returned.map_or(u64::MAX, |returned| returned.order);
    let before =
        |from: &Option<usize>| from.is_none_or(|from| history.operations[from].invoked.order < returned);
    let last = open.from.iter().rposition(before).unwrap_or(0);
    u8::try_from(last).unwrap_or(u8::MAX)
}
