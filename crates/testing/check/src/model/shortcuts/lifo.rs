//! Linearizability of a stack in about O(n log n), if each value is pushed once.
//!
//! On a stack, the intervals in which two values are inside are either disjoint or nested. A value is
//! *certainly* inside from the return of its push to the invocation of its pop. If push and pop overlap, they
//! can take effect at one instant without affecting other values, so they are set aside.
//!
//! The other values are removed one at a time, following the decrease-and-conquer idea of Lee and Mathur
//! (arXiv 2410.04581; see also Abdulla et al., PLDI 2025, and Gibbons and Korach 1997):
//!
//! - The certain intervals of the values form *stretches*: maximal intervals (s, e) without a gap. During a
//!   stretch the stack is never empty. So if its values have an order, one of them is at the bottom
//!   throughout: its push was invoked before s, and its pop returned after e.
//! - *Any* such value can be chosen. If it is pushed at s and popped at e, all other values of the stretch
//!   can be pushed after s and popped before e. Removing one value from a valid order of a stack leaves a
//!   valid order, so the rest still has an order if the whole had one. The rest forms smaller stretches,
//!   which are decided in the same way.
//! - A stretch without such a value has no order. A shortest chain of values that covers it is a
//!   contradiction, because it has the same s and e.
//! - An answer "empty" only needs a moment outside of all stretches.
//!
//! The order is replayed before it is returned, and a contradiction is confirmed by a search.
//!
//! The cost is O(n log n), times the number of concurrent pushes if that is large: candidates for the bottom
//! are among the pushes open at s.
//!
//! Unknown outcomes: for pushes, see [`super::elements`]. A *pop* of unknown outcome may be left out of an
//! order. It may also have removed a value that no other pop returned. So only values with a known pop count
//! for contradictions; since values can be removed from any order, such a contradiction holds for the whole
//! history. Otherwise the search decides.

use std::cmp::Reverse;

use super::elements::{Element, Elements, cover, replayed};
use crate::model::{Entry, NEVER, Sequence, Shortcut};

/// Decides if a stack is linearizable. Does not apply if a value is pushed twice.
pub(crate) fn decide(entries: &[Entry<Sequence>]) -> Shortcut {
    let mut elements = match Elements::of(entries) {
        Ok(elements) => elements,
        Err(found) => return found,
    };
    match nested(entries, &elements) {
        Ok(order) => replayed(Sequence::Stack, entries, order).map_or(Shortcut::None, Shortcut::Order),
        Err(kept) if !elements.unknown_takes => Shortcut::Contradiction(kept),
        Err(_) => {
            elements.all.retain(|element| element.take.is_some());
            nested(entries, &elements).map_or_else(Shortcut::Contradiction, |_| Shortcut::None)
        }
    }
}

/// Position of an operation in the order: its time, then the rank among operations at the same time.
type Place = (u64, u8, Reverse<usize>);

/// Builds an order of all pushes, pops and answers "empty". The error is a set of operations that have no
/// order.
fn nested(entries: &[Entry<Sequence>], elements: &Elements) -> Result<Vec<u32>, Vec<u32>> {
    let moments = elements.quiet_moments(entries)?;
    let mut placed: Vec<(Place, u32)> = Vec::with_capacity(entries.len());
    let (sure, transient): (Vec<&Element>, Vec<&Element>) =
        elements.by_put_return().partition(|element| element.is_certain());
    // Finite times are distinct, except that nested stretches may share a start or an end.
    for element in transient {
        let at = element.put_invoke.max(element.take_invoke);
        placed.extend(element.put.map(|put| ((at, PUT, Reverse(0)), put)));
        placed.extend(element.take.map(|take| ((at, TAKE, Reverse(0)), take)));
    }
    placed.extend(elements.empties.iter().zip(moments).map(|(index, at)| ((at, EMPTY, Reverse(0)), *index)));
    let mut stretches = Stretches::of(&sure);
    let mut count = 0;
    while let Some((first, start, end)) = stretches.leftmost() {
        let Some(bottom) = stretches.bottom(first, start, end) else {
            let left: Vec<&Element> =
                (first..sure.len()).filter(|at| stretches.is_left(*at)).map(|at| sure[at]).collect();
            let mut kept = cover(&left, start + 1, end);
            kept.sort_unstable();
            return Err(kept);
        };
        stretches.remove(bottom);
        count += 1;
        // Values deeper in the stack were found earlier; they are pushed before this one and popped after it.
        placed.extend(sure[bottom].put.map(|put| ((start, PUT, Reverse(usize::MAX - count)), put)));
        placed.extend(sure[bottom].take.map(|take| ((end, TAKE, Reverse(count)), take)));
    }
    placed.sort_unstable();
    Ok(placed.into_iter().map(|(_, index)| index).collect())
}

const PUT: u8 = 0;
const TAKE: u8 = 1;
const EMPTY: u8 = 2;

/// Values not yet removed, and the times at which at least one is certainly inside.
struct Stretches<'a> {
    /// All values, ordered by the return of their pushes.
    sure: &'a [&'a Element],
    /// Lower bound for the index of the first remaining value.
    first: usize,
    /// All starts and ends of certain intervals.
    moments: Vec<u64>,
    covered: Cover,
    invoked: Earliest,
}

impl<'a> Stretches<'a> {
    fn of(sure: &'a [&'a Element]) -> Stretches<'a> {
        let both = sure.iter().flat_map(|element| [element.put_return, element.take_invoke]);
        let mut moments: Vec<u64> = both.collect();
        moments.sort_unstable();
        moments.dedup();
        let mut stretches = Stretches {
            sure,
            first: 0,
            covered: Cover::of(moments.len() + 1),
            moments,
            invoked: Earliest::of(sure.iter().map(|element| element.put_invoke)),
        };
        (0..sure.len()).for_each(|at| stretches.count(at, 1));
        stretches
    }

    fn count(&mut self, at: usize, change: i32) {
        let slot = |moment: u64| self.moments.partition_point(|known| *known < moment);
        let Element { put_return, take_invoke, .. } = self.sure[at];
        self.covered.add(slot(*put_return), slot(*take_invoke), change);
    }

    /// Returns the first remaining value, and the start and end of its stretch.
    fn leftmost(&mut self) -> Option<(usize, u64, u64)> {
        while self.first < self.sure.len() && !self.is_left(self.first) {
            self.first += 1;
        }
        let start = self.sure.get(self.first)?.put_return;
        let slot = self.moments.partition_point(|known| *known < start);
        // The slot after the last time is never covered.
        let end = self.covered.first_free(slot).and_then(|slot| self.moments.get(slot).copied());
        Some((self.first, start, end.unwrap_or(NEVER)))
    }

    /// Finds a value that can be at the bottom of the stretch that starts with `first`.
    fn bottom(&self, first: usize, start: u64, end: u64) -> Option<usize> {
        let until = self.sure.partition_point(|element| element.put_return < end);
        let mut from = first;
        // The push of `first` returns at `start`, so it was invoked before.
        while let Some(at) = self.invoked.next_below(from, until, start + 1) {
            if self.sure[at].take_return >= end {
                return Some(at);
            }
            from = at + 1;
        }
        None
    }

    fn is_left(&self, at: usize) -> bool {
        self.invoked.at(at) != NEVER
    }

    fn remove(&mut self, at: usize) {
        self.count(at, -1);
        self.invoked.set(at, NEVER);
    }
}

/// Number of certain intervals that cover each slot: a segment tree with range updates.
struct Cover {
    leaves: usize,
    /// For each node, the pending change of its subtree, and the minimum of the subtree including that
    /// change.
    nodes: Vec<(i32, i32)>,
}

impl Cover {
    fn of(slots: usize) -> Cover {
        let leaves = slots.next_power_of_two();
        Cover { leaves, nodes: vec![(0, 0); leaves * 2] }
    }

    fn add(&mut self, from: usize, to: usize, change: i32) {
        let mut low = from + self.leaves;
        let mut high = to + self.leaves;
        let ends = [low, high.max(low + 1) - 1];
        while low < high {
            for node in
                [(low & 1 == 1).then_some(low), (high & 1 == 1).then(|| high - 1)].into_iter().flatten()
            {
                self.nodes[node].0 += change;
                self.nodes[node].1 += change;
            }
            (low, high) = (low.div_ceil(2), high / 2);
        }
        for end in ends {
            let mut node = end / 2;
            while node > 0 {
                self.nodes[node].1 =
                    self.nodes[node].0 + self.nodes[node * 2].1.min(self.nodes[node * 2 + 1].1);
                node /= 2;
            }
        }
    }

    /// Returns the first uncovered slot at or after `from`.
    fn first_free(&self, from: usize) -> Option<usize> {
        let above = |node: usize| -> i32 {
            std::iter::successors(Some(node / 2), |node| Some(node / 2))
                .take_while(|node| *node > 0)
                .map(|node| self.nodes[node].0)
                .sum()
        };
        // Go up and to the right until a subtree has an uncovered slot, then down to it.
        let mut node = from + self.leaves;
        while self.nodes[node].1 + above(node) > 0 {
            while node & 1 == 1 {
                node /= 2;
            }
            if node == 0 {
                return None;
            }
            node += 1;
        }
        let mut over = above(node);
        while node < self.leaves {
            over += self.nodes[node].0;
            node *= 2;
            if self.nodes[node].1 + over > 0 {
                node += 1;
            }
        }
        Some(node - self.leaves)
    }
}

/// A segment tree that finds the minimum time of a range.
struct Earliest {
    leaves: usize,
    nodes: Vec<u64>,
}

impl Earliest {
    fn of(moments: impl ExactSizeIterator<Item = u64>) -> Earliest {
        let leaves = moments.len().next_power_of_two();
        let mut nodes = vec![NEVER; leaves * 2];
        nodes[leaves..].iter_mut().zip(moments).for_each(|(node, moment)| *node = moment);
        for node in (1..leaves).rev() {
            nodes[node] = nodes[node * 2].min(nodes[node * 2 + 1]);
        }
        Earliest { leaves, nodes }
    }

    fn at(&self, index: usize) -> u64 {
        self.nodes[index + self.leaves]
    }

    fn set(&mut self, index: usize, moment: u64) {
        let mut node = index + self.leaves;
        self.nodes[node] = moment;
        while node > 1 {
            node /= 2;
            self.nodes[node] = self.nodes[node * 2].min(self.nodes[node * 2 + 1]);
        }
    }

    /// Returns the first index in a range whose time is before `moment`.
    fn next_below(&self, from: usize, until: usize, moment: u64) -> Option<usize> {
        if from >= until {
            return None;
        }
        let mut node = from + self.leaves;
        while self.nodes[node] >= moment {
            while node & 1 == 1 {
                node /= 2;
            }
            if node == 0 {
                return None;
            }
            node += 1;
        }
        while node < self.leaves {
            node *= 2;
            if self.nodes[node] >= moment {
                node += 1;
            }
        }
        Some(node - self.leaves).filter(|index| *index < until)
    }
}
