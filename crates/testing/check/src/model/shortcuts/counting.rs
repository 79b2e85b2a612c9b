//! Linearizability of a counter in O(n log n), if all steps are equal or each answer is a different sum.
//!
//! **Equal steps**, for instance increments. Answers may or may not include the sum. A sum tells how many
//! additions came before. A read of k steps comes between the k-th addition and the next one. An addition
//! that returned the sum of k steps is the k-th.
//!
//! So each place k in the order has a time window. It starts after the invocation of every operation that saw
//! fewer steps, and ends before the return of every operation that saw k steps or more. Both ends increase
//! with k. An addition without a sum can take any place whose window it overlaps. Places are filled in order,
//! each by the addition that returns first among those invoked before the window ends (earliest deadline
//! first, Jackson 1955). By an exchange argument this choice is optimal. So an empty place, or an addition
//! that comes too late, proves that there is no order. The two answers that define the windows' ends are the
//! evidence.
//!
//! **Distinct sums** (steps may differ, and be negative). Each state occurs once, and each addition tells the
//! state before it and the state after it. So there is at most one order, and two answers show a
//! contradiction in it.
//!
//! Unknown outcomes: with equal steps, an addition of unknown outcome may fill a place, with a return after
//! all others; otherwise it is left out. With different steps its place is unknown. If one is missing, the
//! search decides.
//!
//! Every order is replayed before it is returned.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use super::sort_by_time;
use crate::model::{Counter, CounterOp, Entry, Model, NEVER, Shortcut};

/// Decides if a counter is linearizable. Applies only if all steps are equal, or if all answers are different
/// sums.
pub(crate) fn decide(counter: &Counter, entries: &[Entry<Counter>]) -> Shortcut {
    let mut steps = entries.iter().filter_map(step);
    let Some(first) = steps.next() else { return Shortcut::None };
    let found = if first != 0 && steps.all(|other| other == first) {
        Places::of(counter.init(), first, entries).and_then(|places| places.order())
    } else {
        chain(counter.init(), entries)
    };
    match found {
        Ok(order) if is_order(counter, entries, &order) => Shortcut::Order(order),
        Ok(_) => Shortcut::None,
        Err(found) => found,
    }
}

/// Amount that an operation adds; `None` for a read.
fn step(entry: &Entry<Counter>) -> Option<i64> {
    match entry.op {
        CounterOp::Add(_, amount) => Some(amount),
        CounterOp::Read(_) => None,
    }
}

fn seen(entry: &Entry<Counter>) -> Option<i64> {
    entry.answer.flatten()
}

fn few<const N: usize>(kept: [u32; N], words: String) -> Shortcut {
    let mut kept = kept.to_vec();
    kept.sort_unstable();
    kept.dedup();
    Shortcut::Few(kept, words)
}

fn is_order(counter: &Counter, entries: &[Entry<Counter>], order: &[u32]) -> bool {
    let mut sum = counter.init();
    let mut latest_invoke = 0;
    let mut required = 0;
    for index in order {
        let entry = &entries[*index as usize];
        if entry.ret < latest_invoke {
            return false;
        }
        latest_invoke = latest_invoke.max(entry.invoke);
        required += usize::from(entry.ret != NEVER);
        match counter.step(&sum, &entry.op, entry.answer.as_ref()) {
            Some(after) => sum = after,
            None => return false,
        }
    }
    required == entries.iter().filter(|entry| entry.ret != NEVER).count()
}

/// An operation that limits a window, with the time of its event.
#[derive(Clone, Copy)]
struct Witness {
    at: u64,
    index: u32,
}

/// Places in the order of equal steps. Place k has the index k - 1.
struct Places<'a> {
    entries: &'a [Entry<Counter>],
    /// Addition whose answer assigns it to this place.
    fixed: Vec<Option<u32>>,
    /// Reads by the number of steps that they saw, ordered by invocation.
    reads: Vec<Vec<u32>>,
    /// Additions without a sum in their answer, ordered by invocation.
    loose: Vec<u32>,
    /// Start of each window: the latest invocation among the operations that come before this place. The last
    /// entry is for everything after the last place.
    starts: Vec<Option<Witness>>,
    /// End of each window: the earliest return among the operations that saw this place.
    ends: Vec<Option<Witness>>,
}

impl<'a> Places<'a> {
    fn of(init: i64, step: i64, entries: &'a [Entry<Counter>]) -> Result<Places<'a>, Shortcut> {
        let additions = entries.iter().filter(|entry| self::step(entry).is_some()).count();
        let mut levels: Vec<(usize, u32)> = Vec::new();
        let mut loose = Vec::new();
        for (index, entry) in (0..).zip(entries) {
            let Some(sum) = seen(entry) else {
                if self::step(entry).is_some() {
                    loose.push(index);
                }
                continue;
            };
            let way = i128::from(sum) - i128::from(init);
            let step = i128::from(step);
            let adds = i128::from(self::step(entry).is_some());
            let level = way / step;
            if way % step != 0 || level < adds || level > additions as i128 {
                let words = format!(
                    "It returned {sum}, which {additions} additions of {step} cannot reach from {init}."
                );
                return Err(few([index], words));
            }
            levels.push((level as usize, index));
        }
        let last = levels.iter().map(|(level, _)| *level).max().unwrap_or(0);
        let mut places = Places {
            entries,
            fixed: vec![None; last],
            reads: vec![Vec::new(); last + 1],
            loose,
            starts: vec![None; last + 1],
            ends: vec![None; last],
        };
        sort_by_time(&mut places.loose, |index| entries[index as usize].invoke);
        for (level, index) in levels {
            places.saw(level, index)?;
        }
        places.reads.iter_mut().for_each(|own| sort_by_time(own, |index| entries[index as usize].invoke));
        places.spread();
        Ok(places)
    }

    fn saw(&mut self, level: usize, index: u32) -> Result<(), Shortcut> {
        let entry = &self.entries[index as usize];
        let adds = step(entry).is_some();
        if !adds {
            self.reads[level].push(index);
        } else if let Some(other) = self.fixed[level - 1].replace(index) {
            return Err(few([other, index], "Both additions returned the same sum.".into()));
        }
        // A read of k steps comes before place k + 1. The k-th addition comes before place k + 1 too, and may
        // define the start of its own window.
        let start = &mut self.starts[if adds { level - 1 } else { level }];
        if start.is_none_or(|known| known.at < entry.invoke) {
            *start = Some(Witness { at: entry.invoke, index });
        }
        if let Some(end) = level.checked_sub(1).map(|place| &mut self.ends[place])
            && end.is_none_or(|known| entry.ret < known.at)
        {
            *end = Some(Witness { at: entry.ret, index });
        }
        Ok(())
    }

    /// Propagates the limits: window starts to all later places, window ends to all earlier ones.
    fn spread(&mut self) {
        for place in 1..self.starts.len() {
            let before = self.starts[place - 1];
            let own = &mut self.starts[place];
            if let Some(before) = before.filter(|before| own.is_none_or(|own| own.at < before.at)) {
                *own = Some(before);
            }
        }
        for place in (1..self.ends.len()).rev() {
            let behind = self.ends[place];
            let own = &mut self.ends[place - 1];
            if let Some(behind) = behind.filter(|behind| own.is_none_or(|own| behind.at < own.at)) {
                *own = Some(behind);
            }
        }
    }

    fn order(&self) -> Result<Vec<u32>, Shortcut> {
        let ret = |index: u32| self.entries[index as usize].ret;
        let mut arrivals = self.loose.iter().copied().peekable();
        let mut waiting: BinaryHeap<Reverse<(u64, u32)>> = BinaryHeap::new();
        let mut filled: Vec<u32> = Vec::with_capacity(self.fixed.len());
        for (place, fixed) in self.fixed.iter().enumerate() {
            let end = self.ends[place].expect("somebody saw the last place, and so more than every other");
            if let Some(start) = self.starts[place].filter(|start| start.at > end.at) {
                let words = "One returned before the other was invoked, although it saw more additions.";
                return Err(few([end.index, start.index], words.into()));
            }
            while let Some(index) = arrivals.next_if(|index| self.entries[*index as usize].invoke < end.at) {
                waiting.push(Reverse((ret(index), index)));
            }
            if let Some(index) = fixed {
                filled.push(*index);
                continue;
            }
            let Some(Reverse((returned, index))) = waiting.pop() else {
                let words = format!(
                    "It saw more than {place} additions, but at most {place} can have been made before it \
                     returned."
                );
                return Err(few([end.index], words));
            };
            if let Some(start) = self.starts[place].filter(|start| returned < start.at) {
                return Err(self.too_many(place, &filled, start));
            }
            filled.push(index);
        }
        let mut rest: Vec<u32> =
            waiting.into_iter().map(|Reverse((_, index))| index).chain(arrivals).collect();
        rest.retain(|index| ret(*index) != NEVER);
        sort_by_time(&mut rest, |index| self.entries[index as usize].invoke);
        let last = self.starts[filled.len()];
        if let Some(start) = last.filter(|start| rest.iter().any(|index| ret(*index) < start.at)) {
            return Err(self.too_many(filled.len(), &filled, start));
        }
        let mut order = self.reads[0].clone();
        for (index, reads) in filled.iter().zip(&self.reads[1..]) {
            order.push(*index);
            order.extend(reads);
        }
        order.extend(rest);
        Ok(order)
    }

    /// Explains an addition that returned before `start` was invoked, but found no place before `place`.
    ///
    /// The search goes back to the last place taken by an addition that could have waited. All places after
    /// it were taken by additions invoked after its window's end.
    fn too_many(&self, place: usize, filled: &[u32], start: Witness) -> Shortcut {
        let could_wait =
            |at: &usize| self.fixed[*at].is_none() && self.entries[filled[*at] as usize].ret >= start.at;
        match (0..place).rev().find(could_wait) {
            None => {
                let count = place + 1;
                let words = format!(
                    "At least {count} additions were made before it was invoked, but it saw at most {place}."
                );
                few([start.index], words)
            }
            Some(at) => {
                let end = self.ends[at].expect("somebody saw the last place, and so more than every other");
                let words = format!(
                    "At least {} additions were made between the return of the first and the invocation of \
                     the second, but what they saw differs by at most {}.",
                    place - at,
                    place - at - 1,
                );
                few([end.index, start.index], words)
            }
        }
    }
}

/// Builds the only order in which every addition starts from the sum that its answer implies. The error is a
/// contradiction, or [`Shortcut::None`] if the algorithm does not apply.
fn chain(init: i64, entries: &[Entry<Counter>]) -> Result<Vec<u32>, Shortcut> {
    let mut from: HashMap<i64, u32> = HashMap::new();
    let mut made: HashMap<i64, u32> = HashMap::new();
    let mut reads: HashMap<i64, Vec<u32>> = HashMap::new();
    let mut unknown = false;
    let mut twice = None;
    for (index, entry) in (0..).zip(entries) {
        match (step(entry), entry.answer, seen(entry)) {
            (None, _, Some(sum)) => reads.entry(sum).or_default().push(index),
            (None, ..) => {}
            (Some(_), None, _) => unknown = true,
            (Some(_), Some(_), None) => return Err(Shortcut::None),
            (Some(amount), _, Some(sum)) => {
                let Some(before) = sum.checked_sub(amount) else {
                    return Err(few([index], "The sum before it would not fit into 64 bits.".into()));
                };
                if sum == init || made.insert(sum, index).is_some() {
                    return Err(Shortcut::None);
                }
                twice = twice.or(from.insert(before, index).map(|other| (other, index)));
            }
        }
    }
    if unknown
        && (twice.is_some()
            || reads.keys().chain(from.keys()).any(|sum| *sum != init && !made.contains_key(sum)))
    {
        return Err(Shortcut::None);
    }
    if let Some((one, other)) = twice {
        return Err(few([one, other], "Both started from the same sum, which existed only once.".into()));
    }
    let mut order: Vec<u32> = Vec::with_capacity(entries.len());
    let mut sum = init;
    loop {
        let mut own = reads.remove(&sum).unwrap_or_default();
        sort_by_time(&mut own, |index| entries[index as usize].invoke);
        order.extend(own);
        let Some(next) = from.remove(&sum) else { break };
        order.push(next);
        sum = seen(&entries[next as usize]).expect("it said which sum it made");
    }
    if let Some((sum, index)) =
        from.iter().chain(reads.iter().map(|(sum, own)| (sum, &own[0]))).min_by_key(|(_, index)| **index)
    {
        if unknown {
            return Err(Shortcut::None);
        }
        return Err(few(
            [*index],
            format!("It returned the sum {sum}, which the additions do not reach from {init}."),
        ));
    }
    let mut latest: Option<(u64, u32)> = None;
    for index in &order {
        let entry = &entries[*index as usize];
        if let Some((_, other)) = latest.filter(|(invoke, _)| entry.ret < *invoke) {
            if unknown {
                return Err(Shortcut::None);
            }
            let words =
                "One returned before the other was invoked, but their answers require the opposite order.";
            return Err(few([other, *index], words.into()));
        }
        latest = latest.max(Some((entry.invoke, *index)));
    }
    Ok(order)
}
