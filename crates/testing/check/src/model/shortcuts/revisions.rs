//! Linearizability of a store whose answers include revisions.
//!
//! Each successful write created one revision and returned it. Each other answer belongs between its revision
//! and the next one. So the order is known except for *gaps*: revisions that no successful write returned.
//! Writes of unknown outcome created them.
//!
//! The store is replayed from its first revision, with depth-first backtracking. In a gap, the candidates are
//! writes of unknown outcome. They must have been invoked before the first return at that revision or a later
//! one, and must pass the lookahead of [`Gaps`]. All remaining writes of unknown outcome had no visible
//! effect and are left out.
//!
//! A wrong choice that passes the lookahead can cost exponential time, while most other choices lead to an
//! order at once. So after some dead ends the replay *restarts* a few gaps earlier, with the candidates in
//! another order (Gomes, Selman and Kautz 1998). After too many steps, the general search takes over.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::gaps::{Gaps, Optional};
use super::sort_by_time;
use crate::model::{Effect, Entry, Etcd, EtcdAnswer, EtcdOp, EtcdState, Held, NEVER, Shortcut};

/// Maximum number of steps, in the unit of [`Gaps::cost`]. The first success at a revision is not counted.
const STEPS_MAX: u64 = 1 << 26;
/// Number of lookaheads for each gap that are allowed in addition, so that long histories get more steps.
const RETRIES_PER_GAP: u64 = 32;
/// Steps that one attempt to create a revision counts as, without the lookahead.
const ATTEMPT_STEPS: u64 = 16;
/// Steps after which the replay asks if it should stop.
const STOP_INTERVAL_STEPS: u64 = 1 << 12;
/// Number of dead ends before a restart of scale 1.
const RESTART_DEAD_ENDS: usize = 8;
/// Number of gaps that a restart of scale 1 takes back.
const RESTART_GAPS: usize = 8;

/// Returns true if the caller wants the check to end, and from then on.
type Stop<'a> = &'a mut dyn FnMut() -> bool;

/// Decides if a store is linearizable, by its revisions. Does not apply if an answer has no revision, or if a
/// delete's answer does not tell whether the key existed.
pub(crate) fn decide(first: &EtcdState, entries: &[Entry<Etcd>], stop: Stop<'_>) -> Shortcut {
    let is_detailed = |entry: &Entry<Etcd>| {
        entry
            .answer
            .as_ref()
            .is_none_or(|answer| answer.revision.is_some() && changes(&entry.op, answer).is_some())
    };
    if !entries.iter().all(is_detailed) || entries.iter().all(|entry| entry.ret == NEVER) {
        return Shortcut::None;
    }
    let found = order(first, entries, NEVER, stop);
    if let Found::Order(order) = found {
        return Shortcut::Order(order);
    }
    match (few(first, entries, stop), found) {
        (Some((kept, words)), _) => Shortcut::Few(kept, words),
        (None, Found::Nothing) => blocked(first, entries, stop),
        (None, _) => Shortcut::None,
    }
}

/// True if an operation with this answer created a revision; `None` if the answer does not tell.
fn changes(op: &EtcdOp, answer: &EtcdAnswer) -> Option<bool> {
    match op {
        EtcdOp::Get(_) | EtcdOp::Range(..) => Some(false),
        EtcdOp::Put(..) => Some(true),
        EtcdOp::Delete(_) | EtcdOp::Cas(..) => answer.done,
        EtcdOp::Txn(txn) => {
            let branch = txn.branch(answer.done?);
            if branch.iter().any(|op| matches!(op, EtcdOp::Put(..))) {
                return Some(true);
            }
            let mut deletes = branch.iter().enumerate().filter(|(_, op)| matches!(op, EtcdOp::Delete(_)));
            let found = |at: usize| answer.results.as_ref()?.get(at)?.done;
            // If there are only deletes, it depends on whether they found their keys.
            deletes.try_fold(false, |any, (at, _)| found(at).map(|found| any || found))
        }
    }
}

/// Finds the first return at which the history stops having an order. Bisection works because every prefix of
/// a history with an order has one.
fn blocked(first: &EtcdState, entries: &[Entry<Etcd>], stop: Stop<'_>) -> Shortcut {
    let mut returns: Vec<u32> =
        (0..entries.len() as u32).filter(|index| entries[*index as usize].ret != NEVER).collect();
    sort_by_time(&mut returns, |index| entries[index as usize].ret);
    let at = returns.partition_point(|index| {
        stop() || !matches!(order(first, entries, entries[*index as usize].ret, stop), Found::Nothing)
    });
    // After a stop, the bisection ends at a later return. The whole history is known to have no order.
    returns
        .get(at)
        .or(returns.last().filter(|_| stop()))
        .map_or(Shortcut::None, |index| Shortcut::Stuck(*index))
}

/// Finds one or two answers that contradict each other, with the reason. May return `None` although the
/// history has no order.
fn few(first: &EtcdState, entries: &[Entry<Etcd>], stop: Stop<'_>) -> Option<(Vec<u32>, String)> {
    let mut answered: Vec<Answered> = Vec::new();
    for (index, entry) in (0..).zip(entries) {
        let Some(answer) = &entry.answer else { continue };
        let revision = answer.revision?;
        let makes = changes(&entry.op, answer)?;
        if revision < first.revision + i64::from(makes) {
            let words = format!("The store was at revision {} before the first operation.", first.revision);
            return Some((vec![index], words));
        }
        answered.push(Answered { revision, reads: !makes, invoke: entry.invoke, index });
    }
    answered.sort_unstable();
    let mut latest = None::<(u64, u32)>;
    let mut made = None::<(i64, u32)>;
    let mut written: HashMap<&str, u32> = HashMap::new();
    for Answered { revision, reads, invoke, index } in answered {
        let entry = &entries[index as usize];
        if let Some((_, later)) = latest.filter(|(invoke, _)| entry.ret < *invoke) {
            let words = "One returned before the other was invoked, although its revision is not lower.";
            return Some((vec![index, later], words.into()));
        }
        latest = latest.max(Some((invoke, index)));
        if !reads {
            if let Some((_, other)) = made.filter(|(made, _)| *made == revision) {
                return Some((
                    vec![other, index],
                    format!("Both report that they made revision {revision}."),
                ));
            }
            made = Some((revision, index));
            let done = entry.answer.as_ref().and_then(|answer| answer.done);
            written.extend(entry.op.writes(done).into_iter().map(|(key, _)| (key, index)));
        } else if let Some(found) = shown_otherwise(entries, index, &written, stop) {
            return Some(found);
        }
    }
    None
}

/// Finds a read that differs from the last write of its key, if no write of unknown outcome explains it.
fn shown_otherwise(
    entries: &[Entry<Etcd>],
    index: u32,
    written: &HashMap<&str, u32>,
    stop: Stop<'_>,
) -> Option<(Vec<u32>, String)> {
    let entry = &entries[index as usize];
    entry.answer.iter().flat_map(|answer| &answer.seen).find_map(|seen| {
        let key = match &entry.op {
            EtcdOp::Get(key) => key,
            _ => seen.key.as_deref()?,
        };
        let value = Some(&seen.value).filter(|value| !value.is_null());
        let last = written.get(key).copied();
        let (left, at) = last.map_or((None, None), |last| {
            let Entry { op, answer, .. } = &entries[last as usize];
            let answer = answer.as_ref();
            let writes = op.writes(answer.and_then(|answer| answer.done));
            let left = writes.into_iter().find(|(written, _)| *written == key);
            (left.and_then(|(_, value)| value), answer.and_then(|answer| answer.revision))
        });
        let agrees =
            left == value && (value.is_none() || seen.modified.is_none_or(|modified| Some(modified) == at));
        let explains =
            |other: &Entry<Etcd>| other.answer.is_none() && other.op.writes(None).contains(&(key, value));
        if agrees || stop() || entries.iter().any(explains) {
            return None;
        }
        let words = match last {
            Some(_) => {
                format!("The answer for {key:?} differs from the last write of it before that revision.")
            }
            None => format!("The answer has a value for {key:?}, which nobody had written at that revision."),
        };
        Some((last.into_iter().chain([index]).collect(), words))
    })
}

enum Found {
    Order(Vec<u32>),
    Nothing,
    /// The limit on steps was reached, or the caller has stopped the check.
    Lost,
}

/// Finds an order of all operations that returned up to `cut`, and of other operations invoked before it as
/// needed.
fn order(first: &EtcdState, entries: &[Entry<Etcd>], cut: u64, stop: Stop<'_>) -> Found {
    match Walk::new(first, entries, cut) {
        Some(walk) => walk.run(stop),
        None => Found::Nothing,
    }
}

/// An operation with a response. The order of the fields is the order in which such operations take effect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Answered {
    revision: i64,
    /// False if it created this revision.
    reads: bool,
    invoke: u64,
    index: u32,
}

struct Walk<'a> {
    entries: &'a [Entry<Etcd>],
    state: EtcdState,
    last: i64,
    /// All operations that returned up to the cut, in order. No two of them created the same revision.
    answered: Vec<Answered>,
    /// Writes that may be left out: of unknown outcome, or returned after the cut. Ordered by invocation.
    /// Each has the index of the first gap that it may fill.
    optional: Vec<(u32, usize)>,
    /// For each of `optional`, true if it fills a gap.
    used: Vec<bool>,
    gaps: Gaps<'a>,
    effort: Effort,
}

/// Decides when the replay restarts and when it gives up.
#[derive(Default)]
struct Effort {
    /// Highest number of revisions replayed so far.
    furthest: usize,
    /// Remaining steps.
    steps: u64,
    /// Steps since the caller was asked if the replay should stop.
    unasked: u64,
    /// Dead ends since the last restart.
    dead_ends: usize,
    /// Restarts since `furthest` grew.
    restarts: usize,
    /// All restarts; determines the order of candidates.
    round: usize,
}

impl Effort {
    /// Counts steps, also those of a first success. Leaves no further ones if the caller stops the check.
    fn maybe_stop(&mut self, steps: u64, stop: Stop<'_>) {
        self.unasked += steps;
        if self.unasked >= STOP_INTERVAL_STEPS {
            self.unasked = 0;
            self.steps = if stop() { 0 } else { self.steps };
        }
    }

    /// Returns the number of gaps to take back if it is time for a restart. The scales are 1, 2, 1, 4, 1, 2,
    /// 1, 8 and so on, so that a large enough one comes at last.
    fn restart(&mut self, replayed: usize) -> Option<usize> {
        if replayed > self.furthest {
            (self.furthest, self.dead_ends, self.restarts) = (replayed, 0, 0);
        }
        let scale = 1 << (self.restarts + 1).trailing_zeros();
        (self.dead_ends >= RESTART_DEAD_ENDS * scale).then(|| {
            (self.dead_ends, self.restarts, self.round) = (0, self.restarts + 1, self.round + 1);
            RESTART_GAPS * scale
        })
    }
}

/// A replayed revision and the candidates for its write.
struct Level {
    /// Index of the gap, if the revision is one.
    gap: Option<usize>,
    /// In a gap, indices of optional writes. Otherwise the index of one entry.
    candidates: Vec<u32>,
    next: usize,
    /// Old contents of the changed keys, for undo. Empty if no candidate is applied.
    before: Vec<(String, Option<Held>)>,
}

impl<'a> Walk<'a> {
    /// Returns `None` if the answers contradict the order of revisions.
    fn new(first: &EtcdState, entries: &'a [Entry<Etcd>], cut: u64) -> Option<Walk<'a>> {
        let mut answered: Vec<Answered> = Vec::new();
        let mut optional: Vec<u32> = Vec::new();
        for (index, entry) in (0..).zip(entries).filter(|(_, entry)| entry.invoke < cut) {
            match &entry.answer {
                Some(answer) if entry.ret <= cut => {
                    answered.push(Answered {
                        revision: answer.revision?,
                        reads: !changes(&entry.op, answer)?,
                        invoke: entry.invoke,
                        index,
                    });
                }
                Some(answer) if changes(&entry.op, answer) != Some(true) => {}
                _ if entry.op.writes(None).is_empty() => {}
                _ => optional.push(index),
            }
        }
        answered.sort_unstable();
        sort_by_time(&mut optional, |index| entries[index as usize].invoke);
        let revisions = gaps_between(first.revision, &answered, optional.len())?;
        // For each answer, the earliest return of it and all after it.
        let mut deadlines: Vec<u64> =
            answered.iter().map(|answer| entries[answer.index as usize].ret).collect();
        for at in (1..deadlines.len()).rev() {
            deadlines[at - 1] = deadlines[at - 1].min(deadlines[at]);
        }
        if answered.iter().zip(&deadlines).any(|(answer, deadline)| answer.invoke > *deadline) {
            return None;
        }
        let write = |index: &u32| {
            let Entry { op, invoke, .. } = &entries[*index as usize];
            let earlier = answered[..deadlines.partition_point(|deadline| deadline < invoke)].last();
            let first =
                revisions.partition_point(|gap| earlier.is_some_and(|earlier| *gap <= earlier.revision));
            Optional { op, first }
        };
        let writes: Vec<Optional<'a>> = optional.iter().map(write).collect();
        let answers = answered.iter().filter_map(|Answered { revision, reads, index, .. }| {
            let Entry { op, answer, .. } = &entries[*index as usize];
            Some((op, answer.as_ref()?, revision - i64::from(!reads), *revision))
        });
        Some(Walk {
            entries,
            state: first.clone(),
            last: answered.last().map_or(first.revision, |last| last.revision),
            gaps: Gaps::new(first.revision, revisions, &writes, answers),
            answered,
            used: vec![false; optional.len()],
            optional: optional.into_iter().zip(writes.iter().map(|write| write.first)).collect(),
            effort: Effort::default(),
        })
    }

    /// Index in `answered` of the first operation at this revision or a later one.
    fn first_from(&self, revision: i64) -> usize {
        self.answered.partition_point(|other| other.revision < revision)
    }

    /// Operations answered at a revision that did not create it, ordered by invocation.
    fn others(&self, revision: i64) -> impl Iterator<Item = u32> {
        let own = self.answered[self.first_from(revision)..].iter();
        own.take_while(move |other| other.revision == revision).filter(|own| own.reads).map(|own| own.index)
    }

    fn run(mut self, stop: Stop<'_>) -> Found {
        if !self.others_fit() {
            return Found::Nothing;
        }
        self.effort.steps = STEPS_MAX + RETRIES_PER_GAP * self.gaps.revisions.len() as u64 * self.gaps.cost();
        let mut levels: Vec<Level> = Vec::new();
        while self.state.revision < self.last {
            levels.push(self.level());
            loop {
                let is_repeated = levels.len() <= self.effort.furthest;
                let Some(level) = levels.last_mut() else { return Found::Nothing };
                let is_answer = level.gap.is_none() && level.next == 0;
                if self.advance(level, is_repeated, stop) {
                    break;
                }
                if self.effort.steps == 0 {
                    return Found::Lost;
                }
                if is_answer && self.gaps.is_settled(self.state.revision) {
                    return Found::Nothing;
                }
                self.effort.dead_ends += usize::from(level.gap.is_some());
                levels.pop();
            }
            // The level before the first one taken back keeps its choice, so no order is missed.
            let mut gaps = self.effort.restart(levels.len()).unwrap_or(0);
            while gaps > 0
                && let Some(mut level) = levels.pop()
            {
                self.undo(&mut level);
                gaps -= usize::from(level.gap.is_some());
            }
        }
        let mut order: Vec<u32> = Vec::with_capacity(self.entries.len());
        let first = self.last - levels.len() as i64;
        order.extend(self.others(first));
        for (revision, level) in (first + 1..).zip(&levels) {
            order.push(self.chosen(level));
            order.extend(self.others(revision));
        }
        Found::Order(order)
    }

    /// Returns the level of the next revision.
    fn level(&self) -> Level {
        let revision = self.state.revision + 1;
        if let Some(Answered { revision: made, reads: false, index: writer, .. }) =
            self.answered.get(self.first_from(revision))
            && *made == revision
        {
            return Level { gap: None, candidates: vec![*writer], next: 0, before: Vec::new() };
        }
        let gap = self.gaps.up_to(self.state.revision);
        let may = |write: &u32| {
            let (index, first) = self.optional[*write as usize];
            let reported = self.entries[index as usize].answer.as_ref().and_then(|answer| answer.revision);
            !self.used[*write as usize]
                && first <= gap
                && reported.is_none_or(|reported| reported == revision)
        };
        let mut candidates: Vec<u32> = (0..self.optional.len() as u32).filter(may).collect();
        if self.effort.round > 0 {
            // A linear hash such as FxHash would only rotate one order, and some candidates would hardly ever
            // come before their neighbours.
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            candidates.sort_by_cached_key(|write| hasher.hash_one((write, self.effort.round)));
        }
        Level { gap: Some(gap), candidates, next: 0, before: Vec::new() }
    }

    /// Index of the entry that a level tried last.
    fn chosen(&self, level: &Level) -> u32 {
        let candidate = level.candidates[level.next - 1];
        if level.gap.is_some() { self.optional[candidate as usize].0 } else { candidate }
    }

    /// Replaces the choice of a level with the next candidate that fits. False if there is none, or if the
    /// steps have run out.
    fn advance(&mut self, level: &mut Level, is_repeated: bool, stop: Stop<'_>) -> bool {
        self.undo(level);
        while level.next < level.candidates.len() && self.effort.steps > 0 {
            level.next += 1;
            let mut steps = ATTEMPT_STEPS;
            let mut fits = self.apply(level) && self.others_fit();
            if fits && level.gap.is_some() {
                steps += self.gaps.cost();
                fits = self.gaps.may_fill_rest(&self.state, &self.used);
            }
            if is_repeated || !fits {
                self.effort.steps = self.effort.steps.saturating_sub(steps);
            }
            self.effort.maybe_stop(steps, stop);
            if fits {
                return true;
            }
            self.undo(level);
        }
        false
    }

    /// Creates the next revision with a level's choice. False if that contradicts its answer or the spans.
    fn apply(&mut self, level: &mut Level) -> bool {
        let Entry { op, answer, .. } = &self.entries[self.chosen(level) as usize];
        let Effect { changes, done } = self.state.effect(op);
        if changes.is_empty() || answer.as_ref().is_some_and(|answer| !self.state.fits(op, answer, done)) {
            return false;
        }
        for (key, held) in changes {
            level.before.push((key.to_owned(), self.state.set(key, held)));
        }
        self.state.revision += 1;
        self.count(level, 1);
        let changed = level.before.iter().map(|(key, _)| key.as_str());
        level.gap.is_none_or(|gap| self.gaps.agrees(gap, changed, &self.state))
    }

    /// Counts that a level's choice fills its gap (`writes` is 1), or takes that back (-1).
    fn count(&mut self, level: &Level, writes: i64) {
        let Some(gap) = level.gap else { return };
        self.used[level.candidates[level.next - 1] as usize] = writes > 0;
        level.before.iter().for_each(|(key, _)| self.gaps.count(gap, key, writes));
    }

    fn undo(&mut self, level: &mut Level) {
        if level.before.is_empty() {
            return;
        }
        self.count(level, -1);
        for (key, held) in level.before.drain(..).rev() {
            self.state.set(&key, held);
        }
        self.state.revision -= 1;
    }

    /// True if all answers at this revision that did not create it are correct.
    fn others_fit(&self) -> bool {
        self.others(self.state.revision).all(|index| {
            let Entry { op, answer, .. } = &self.entries[index as usize];
            let Effect { changes, done } = self.state.effect(op);
            changes.is_empty() && answer.as_ref().is_none_or(|answer| self.state.fits(op, answer, done))
        })
    }
}

/// Returns the revisions after `first` that no answered operation created. `None` if they are more than
/// `most`, or if an answer has a revision that it cannot have.
fn gaps_between(first: i64, answered: &[Answered], most: usize) -> Option<Vec<i64>> {
    let mut gaps = Vec::new();
    let mut current = first;
    for Answered { revision, reads, .. } in answered {
        let before = revision.checked_sub(i64::from(!reads)).filter(|before| *before >= current)?;
        if before.abs_diff(current) > (most - gaps.len()) as u64 {
            return None;
        }
        gaps.extend((current..before).map(|revision| revision + 1));
        current = *revision;
    }
    Some(gaps)
}
