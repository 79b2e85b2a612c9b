//! Minimizes a contradiction to linearizability.
//!
//! Operations cannot simply be removed: without a write, a correct read may become wrong. Instead they are
//! *set free*. A free operation may take effect at any time, any number of times, or never, with any answer.
//! (If its answer shows that it changed nothing, as for a failed comparison, it still changes nothing.)
//!
//! An order that explains a history also explains it with some operations set free. So if the remaining
//! operations still have no order, they are a contradiction. [`Model::free_states`] returns the states that
//! free operations may lead to. If a model does not support it, only reads are set free.
//!
//! Other models define *strands* ([`Model::strand`]): groups of operations that can be removed together.
//!
//! [`Model::free_states`]: crate::model::Model::free_states
//! [`Model::strand`]: crate::model::Model::strand

use super::just_in_time::{Answer, Budget, Exhausted};
use super::limits::Limits;
use super::typed::Operations;
use crate::model::sort_by_time;
use rustc_hash::FxHashMap;

/// Maximum number of configurations for one attempt. If it runs out, the attempt counts as having found an
/// order.
const ATTEMPT_CONFIGURATIONS_MAX: u64 = 20_000;
/// Number of operations before the end of the contradiction in the first attempt.
const FIRST_WINDOW: usize = 8;

pub(super) struct Kept {
    pub(super) entries: Vec<u32>,
    pub(super) minimal: bool,
}

/// Reduces a contradiction to operations that have no order even if all others are free, see [the
/// module](self).
///
/// First it looks for a small window before the end that has a contradiction. Then it sets ever smaller runs
/// of it free, oldest first (after ddmin, Zeller and Hildebrandt 2002). `entries` are the operations
/// of `part` that have no order. `blocked` and the result are indices of `entries`.
pub(super) fn minimise(
    part: &dyn Operations,
    entries: &[u32],
    blocked: u32,
    limits: &Limits,
    budget: &mut Budget<'_>,
) -> Kept {
    let times = |index: &u32| part.times(entries[*index as usize]);
    let (_, cut) = times(&blocked);
    let mut all: Vec<u32> = (0..entries.len() as u32).filter(|index| times(index).0 < cut).collect();
    sort_by_time(&mut all, |index| times(&index).0);
    let left = limits.minimise_configurations_max;
    let strands = strands(part, entries, &all);
    let mut attempts = Attempts { part, entries, all, cut, left, unsure: false, drops: strands.is_some() };
    let mut kept = match strands {
        Some(strands) => strands,
        None => attempts.window(blocked, budget).into_iter().map(|index| vec![index]).collect(),
    };
    let mut run = kept.len().div_ceil(2).max(1);
    loop {
        let before = kept.len();
        attempts.unsure = false;
        let mut from = 0;
        while from < kept.len() && attempts.left > 0 {
            let to = (from + run).min(kept.len());
            let mut fewer = kept.clone();
            fewer.drain(from..to);
            let keeps_end = kept[from..to].iter().all(|unit| !unit.contains(&blocked));
            if keeps_end && attempts.contradict(&fewer.concat(), budget) {
                kept = fewer;
            } else {
                from = to;
            }
        }
        if attempts.left == 0 {
            return Kept { entries: kept.concat(), minimal: false };
        }
        if run == 1 && kept.len() == before {
            return Kept { entries: kept.concat(), minimal: !attempts.unsure };
        }
        run = run.div_ceil(2);
    }
}

/// Groups the operations by strand, ordered by first invocation. `None` if the model has no strands.
fn strands(part: &dyn Operations, entries: &[u32], all: &[u32]) -> Option<Vec<Vec<u32>>> {
    let mut of_name: FxHashMap<String, usize> = FxHashMap::default();
    let mut strands: Vec<Vec<u32>> = Vec::new();
    for index in all {
        let strand = part.strand(entries[*index as usize])?;
        let at = *of_name.entry(strand).or_insert(strands.len());
        if at == strands.len() {
            strands.push(Vec::new());
        }
        strands[at].push(*index);
    }
    Some(strands)
}

struct Attempts<'a> {
    part: &'a dyn Operations,
    /// Numbers in `part` of the operations that have no order. All other fields use the indices of this list.
    entries: &'a [u32],
    /// All operations invoked before the cut.
    all: Vec<u32>,
    cut: u64,
    left: u64,
    /// True if an attempt ran out of its budget.
    unsure: bool,
    /// True if operations are removed instead of set free.
    drops: bool,
}

impl Attempts<'_> {
    /// Finds a contradiction among the last operations and those that may have caused what `blocked`
    /// returned.
    fn window(&mut self, blocked: u32, budget: &mut Budget<'_>) -> Vec<u32> {
        let all = self.all.clone();
        let asked = self.entries[blocked as usize];
        let mut last = FIRST_WINDOW;
        while last < all.len() && self.left > 0 {
            let from = all.len() - last;
            let explains = |index: u32| self.part.may_explain(self.entries[index as usize], asked);
            let chosen = all
                .iter()
                .enumerate()
                .filter(|(at, index)| *at >= from || **index == blocked || explains(**index));
            let window: Vec<u32> = chosen.map(|(_, index)| *index).collect();
            if self.contradict(&window, budget) {
                return window;
            }
            last *= 2;
        }
        all
    }

    /// True if these operations have no order up to the cut when all others are free.
    fn contradict(&mut self, kept: &[u32], budget: &mut Budget<'_>) -> bool {
        let mut is_kept = vec![false; self.entries.len()];
        kept.iter().for_each(|index| is_kept[*index as usize] = true);
        let whole = |index: &u32| self.entries[*index as usize];
        let free: Option<Vec<u32>> = (!self.drops).then(|| {
            let others = self.all.iter().filter(|index| !is_kept[**index as usize]).map(whole);
            others.filter(|operation| !self.part.is_read_only(*operation)).collect()
        });
        let kept: Vec<u32> = kept.iter().map(whole).collect();
        let mut own = Budget::of(self.left.min(ATTEMPT_CONFIGURATIONS_MAX), budget.bytes, budget.stop);
        let Some(answer) = self.part.search_some(&kept, free.as_deref(), self.cut, &mut own) else {
            return false;
        };
        // Preparing an attempt costs as much as some configurations, so it is charged too.
        self.left = self.left.saturating_sub(own.spent + 1 + self.all.len() as u64 / 16);
        budget.spent += own.spent;
        budget.bytes_peak = budget.bytes_peak.max(own.bytes_peak);
        match answer {
            Answer::Found(_) => false,
            Answer::Impossible(_) => true,
            Answer::Exhausted(why, _) => {
                if why == Exhausted::Stopped {
                    self.left = 0;
                }
                self.unsure = true;
                false
            }
        }
    }
}
