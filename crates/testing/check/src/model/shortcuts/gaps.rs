//! Lookahead for [`super::revisions`]: can the unused writes still fill the remaining gaps?
//!
//! When a paused server resumes, it executes many writes whose clients have given up. They create consecutive
//! gaps, and a wrong choice for the first gap may show only after the last. The lookahead finds most wrong
//! choices at once. It treats gaps as time slots, and each [`Span`] as a number of jobs of one slot each:
//!
//! - the writes that the spans need must fit into the gaps;
//! - the writes that the spans allow must cover the gaps.
//!
//! Scheduling by earliest deadline decides both (Glover 1967, matching in convex bipartite graphs). The
//! lookahead never rejects a choice that leads to an order. It may accept one that does not, because it knows
//! little about comparisons.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use serde_json::Value;

use super::spans::{Span, Timeline, Timelines};
use crate::model::{EtcdAnswer, EtcdOp, EtcdState, Knowledge};
use rustc_hash::FxHashMap;

/// Number of gaps that the lookahead schedules.
const HORIZON: usize = 512;

/// A write that may fill a gap.
pub(super) struct Optional<'a> {
    pub(super) op: &'a EtcdOp,
    /// Index of the first gap that real time allows.
    pub(super) first: usize,
}

/// The gaps of a history, and the writes that may fill them.
#[derive(Default)]
pub(super) struct Gaps<'a> {
    /// Revisions of the gaps, in order.
    pub(super) revisions: Vec<i64>,
    writes: Vec<Unanswered<'a>>,
    /// Keys of `writes`, ordered by name.
    keys: Vec<Key<'a>>,
    /// For each gap, the keys with a span that ends there.
    ending: Vec<Vec<usize>>,
    sources: FxHashMap<(&'a str, &'a Value), Source>,
}

struct Unanswered<'a> {
    first: usize,
    /// Contents that keys must have, or the write has no effect.
    needs: Vec<(&'a str, Knowledge<'a>)>,
    /// Maximum number of keys that it changes.
    keys: usize,
}

struct Key<'a> {
    name: &'a str,
    /// Cover all gaps. Their `puts` count only the gaps that are not filled.
    spans: Vec<Span<'a>>,
    /// Writes of the key, ordered by their first gap, with true for a put.
    writes: Vec<(usize, bool)>,
    /// See [`Timeline::shown`].
    shown: Vec<i64>,
}

/// Writes that give a key one value.
#[derive(Default)]
struct Source {
    /// Revision of the last answered one.
    answered: Option<i64>,
    optional: Vec<usize>,
}

/// Minimum and maximum number of writes of a key in some gaps.
struct Jobs {
    gaps: Range<usize>,
    least: i64,
    most: i64,
}

impl<'a> Gaps<'a> {
    /// Prepares the lookahead for a store that was empty at the revision `first`. `optional` is ordered by
    /// first gaps. `answers` are in order, each with the revisions before and after it.
    pub(super) fn new(
        first: i64,
        revisions: Vec<i64>,
        optional: &[Optional<'a>],
        answers: impl Iterator<Item = (&'a EtcdOp, &'a EtcdAnswer, i64, i64)>,
    ) -> Gaps<'a> {
        let mut gaps = Gaps { ending: vec![Vec::new(); revisions.len()], revisions, ..Gaps::default() };
        if gaps.revisions.is_empty() {
            return gaps;
        }
        let names = optional.iter().flat_map(|write| write.op.writes(None));
        let mut timelines = Timelines(names.map(|(name, _)| (name, Timeline::default())).collect());
        answers.for_each(|(op, answer, before, revision)| timelines.add(op, answer, before, revision));
        for (name, timeline) in timelines.0 {
            let spans = timeline.spans(first, &gaps.revisions);
            spans.iter().for_each(|span| gaps.ending[span.gaps.end - 1].push(gaps.keys.len()));
            gaps.keys.push(Key { name, spans, writes: Vec::new(), shown: timeline.shown() });
            for (revision, value) in timeline.puts {
                gaps.sources.entry((name, value)).or_default().answered = Some(revision);
            }
        }
        for (index, Optional { op, first }) in optional.iter().enumerate() {
            let writes = op.writes(None);
            // A key that is only compared has no timeline.
            let needs = op.needs().into_iter().filter(|(name, _)| gaps.key(name).is_some()).collect();
            gaps.writes.push(Unanswered { first: *first, needs, keys: writes.len() });
            for (name, value) in writes {
                let key = gaps.key(name).expect("each written key has a timeline");
                gaps.keys[key].writes.push((index, value.is_some()));
                if let Some(value) = value {
                    gaps.sources.entry((name, value)).or_default().optional.push(index);
                }
            }
        }
        gaps
    }

    fn key(&self, name: &str) -> Option<usize> {
        self.keys.binary_search_by_key(&name, |key| key.name).ok()
    }

    /// Number of gaps up to a revision (inclusive).
    pub(super) fn up_to(&self, revision: i64) -> usize {
        self.revisions.partition_point(|gap| *gap <= revision)
    }

    /// True if the state at a revision is the same however the gaps were filled. That is so if answers since
    /// the last gap and before the revision have shown all keys.
    pub(super) fn is_settled(&self, revision: i64) -> bool {
        let last = self.revisions[..self.up_to(revision)].last();
        last.is_none_or(|gap| {
            let first_shown =
                |key: &Key<'_>| key.shown.get(key.shown.partition_point(|at| at < gap)).copied();
            self.keys.iter().all(|key| first_shown(key).is_some_and(|shown| shown < revision))
        })
    }

    /// Approximate number of steps of [`Gaps::may_fill_rest`].
    pub(super) fn cost(&self) -> u64 {
        (self.keys.len() + self.writes.len() + self.revisions.len().min(HORIZON)) as u64
    }

    /// Counts that a gap changed a key (`writes` is 1), or takes that back (-1).
    pub(super) fn count(&mut self, gap: usize, name: &str, writes: i64) {
        let key = self.key(name).expect("only optional writes fill gaps");
        let spans = &mut self.keys[key].spans;
        let span = spans.partition_point(|span| span.gaps.end <= gap);
        spans[span].puts = spans[span].puts.map(|puts| puts.saturating_sub(writes));
    }

    /// True if the state after filling a gap agrees with the spans of the changed keys, and with the spans
    /// that end there.
    pub(super) fn agrees<'k>(
        &self,
        gap: usize,
        changed: impl Iterator<Item = &'k str>,
        state: &EtcdState,
    ) -> bool {
        changed.filter_map(|name| self.key(name)).chain(self.ending[gap].iter().copied()).all(|key| {
            let key = &self.keys[key];
            let span = &key.spans_from(gap)[0];
            let remaining = (span.gaps.end - gap - 1) as i64;
            let is_open = span.puts.is_none() && remaining > 0;
            span.puts.is_none_or(|puts| (0..=remaining).contains(&puts))
                && (is_open || span.ends.is(state.keys.get(key.name)))
        })
    }

    /// False if the writes that are not `used` cannot fill the gaps after the state's revision.
    pub(super) fn may_fill_rest(&self, state: &EtcdState, used: &[bool]) -> bool {
        let next = self.up_to(state.revision);
        let horizon = next..self.revisions.len().min(next + HORIZON);
        if horizon.is_empty() {
            return true;
        }
        let usable = |(write, used_up): (&Unanswered<'a>, &bool)| {
            !used_up && write.needs.iter().all(|(name, has)| self.may_have(name, *has, state, |at| !used[at]))
        };
        let usable: Vec<bool> = self.writes.iter().zip(used).map(usable).collect();
        let mut jobs = Vec::new();
        if !self.keys.iter().all(|key| self.add_jobs(key, &horizon, state, &usable, &mut jobs)) {
            return false;
        }
        jobs.sort_unstable_by_key(|jobs| jobs.gaps.start);
        // A transaction can do the jobs of several keys in one gap.
        let mut writes = self.writes.iter().zip(&usable).peekable();
        let mut spare = 0;
        let fit = schedule(&jobs, horizon.clone(), |jobs| jobs.least).all(|Slot { gap, missed, .. }| {
            while let Some((write, usable)) = writes.next_if(|(write, _)| write.first <= gap) {
                spare += i64::from(*usable) * (write.keys as i64 - 1);
            }
            missed <= spare
        });
        fit && schedule(&jobs, horizon, |jobs| jobs.most).all(|slot| slot.is_filled)
    }

    /// False if a key neither has the given value nor can get it later.
    fn may_have(
        &self,
        name: &str,
        has: Knowledge<'_>,
        state: &EtcdState,
        usable: impl Fn(usize) -> bool,
    ) -> bool {
        let Knowledge::Value(value) = has else { return true };
        has.is(state.keys.get(name))
            || self.sources.get(&(name, value)).is_some_and(|source| {
                source.answered > Some(state.revision) || source.optional.iter().copied().rev().any(usable)
            })
    }

    /// Adds the jobs of a key's spans within the horizon. False if the usable writes are too few for them.
    fn add_jobs(
        &self,
        key: &Key<'a>,
        horizon: &Range<usize>,
        state: &EtcdState,
        usable: &[bool],
        jobs: &mut Vec<Jobs>,
    ) -> bool {
        let mut writes = key.writes.iter().filter(|(write, _)| usable[*write]).peekable();
        // Usable writes that no span so far needs.
        let mut puts = 0;
        let mut deletes = 0;
        let mut spans = Vec::new();
        for span in key.spans_from(horizon.start).iter().take_while(|span| span.gaps.start < horizon.end) {
            while let Some((_, is_put)) = writes.next_if(|(at, _)| self.writes[*at].first < span.gaps.end) {
                *(if *is_put { &mut puts } else { &mut deletes }) += 1;
            }
            let begins = match span.gaps.start < horizon.start {
                true => {
                    state.keys.get(key.name).map_or(Knowledge::Nothing, |held| Knowledge::Value(&held.value))
                }
                false => span.begins,
            };
            let needs = match (span.puts, span.ends) {
                (Some(puts), _) => (puts, 0),
                (None, ends) if !begins.excludes(ends) => (0, 0),
                (None, Knowledge::Nothing) => (0, 1),
                (None, _) => (1, 0),
            };
            if !(0..=puts).contains(&needs.0) || needs.1 > deletes {
                return false;
            }
            (puts, deletes) = (puts - needs.0, deletes - needs.1);
            if let (1.., Knowledge::Value(value)) = (needs.0, span.ends) {
                let source = self.sources.get(&(key.name, value));
                if !source.is_some_and(|source| source.optional.iter().any(|write| usable[*write])) {
                    return false;
                }
            }
            spans.push((span, begins, needs, (puts, deletes)));
        }
        // A span may only take writes that later spans do not need either.
        for (span, begins, needs, left) in spans.into_iter().rev() {
            (puts, deletes) = (puts.min(left.0), deletes.min(left.1));
            let most = span.puts.unwrap_or(most_writes(begins, span.ends, puts + needs.0, deletes + needs.1));
            jobs.push(Jobs { gaps: span.gaps.clone(), least: needs.0 + needs.1, most });
        }
        true
    }
}

impl<'a> Key<'a> {
    /// The span that contains a gap, and all later ones.
    fn spans_from(&self, gap: usize) -> &[Span<'a>] {
        &self.spans[self.spans.partition_point(|span| span.gaps.end <= gap)..]
    }
}

/// Maximum number of changes of a key between two contents. A delete changes only a key that exists.
fn most_writes(begins: Knowledge<'_>, ends: Knowledge<'_>, puts: i64, deletes: i64) -> i64 {
    let lives = puts + i64::from(begins != Knowledge::Nothing) - i64::from(ends.excludes(Knowledge::Nothing));
    if ends == Knowledge::Nothing && deletes == 0 { 0 } else { puts + deletes.min(lives.max(0)) }
}

/// A gap in a schedule.
struct Slot {
    gap: usize,
    is_filled: bool,
    /// Number of jobs that got none of their gaps, up to this one.
    missed: i64,
}

/// Gives each gap a job with the earliest deadline. `jobs` are ordered by their first gap.
fn schedule(jobs: &[Jobs], gaps: Range<usize>, number: fn(&Jobs) -> i64) -> impl Iterator<Item = Slot> {
    let mut jobs = jobs.iter().filter(move |jobs| number(jobs) > 0).peekable();
    let mut waiting: BinaryHeap<(Reverse<usize>, i64)> = BinaryHeap::new();
    let mut missed = 0;
    gaps.map(move |gap| {
        while let Some(jobs) = jobs.next_if(|jobs| jobs.gaps.start <= gap) {
            waiting.push((Reverse(jobs.gaps.end), number(jobs)));
        }
        let first = waiting.pop();
        waiting.extend(first.filter(|(_, left)| *left > 1).map(|(end, left)| (end, left - 1)));
        while waiting.peek().is_some_and(|(Reverse(end), _)| *end == gap + 1) {
            missed += waiting.pop().map_or(0, |(_, left)| left);
        }
        Slot { gap, is_filled: first.is_some(), missed }
    })
}
