//! Dots and causal contexts: the ids of updates, and sets of them.
//!
//! A *dot* identifies an update by its origin and a counter. A *causal context* is a set of dots. If updates
//! arrive in causal order, it is a version vector (Parker et al., 1983): one run from 1 for each origin. If
//! they arrive in any order, it has gaps that are filled later (Preguiça et al., *Dotted Version Vectors*,
//! 2010; Almeida, Shoker and Baquero, *Delta State Replicated Data Types*, 2018). One type serves both cases.

use crate::types::{Incarnation, NodeId};
use crate::wire::{DecodeError, Output, Reader, Wire, put_varint};
use alloc::vec::Vec;
use core::fmt;
use litemap::LiteMap;

/// Origin of updates: one incarnation of a member.
///
/// The incarnation is necessary because a disk may lose updates that others have seen. If the counter
/// continued after a restart, two updates could get the same dot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Origin {
    /// The member.
    pub node: NodeId,
    /// Its incarnation.
    pub since: Incarnation,
}

/// Id of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// Incarnation that accepted the update.
    pub origin: Origin,
    /// Number of the update within its origin, from 1.
    pub count: u64,
}

/// A set of dots, stored as runs of consecutive counts for each origin.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct CausalContext {
    /// First and last count of each run. Runs are sorted and neither empty, overlapping nor adjacent.
    runs: LiteMap<Origin, Vec<(u64, u64)>>,
}

impl CausalContext {
    /// Creates an empty context.
    pub const fn new() -> CausalContext {
        CausalContext { runs: LiteMap::new() }
    }

    /// True if the context is empty.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Number of dots.
    pub fn len(&self) -> u64 {
        self.runs.values().flatten().map(|(from, to)| to - from + 1).sum()
    }

    /// True if the context contains this dot.
    pub fn contains(&self, dot: Dot) -> bool {
        self.of(dot.origin).iter().any(|(from, to)| (*from..=*to).contains(&dot.count))
    }

    /// Returns the count up to which all updates of this origin are contained; 0 if the first is missing.
    pub fn up_to(&self, origin: Origin) -> u64 {
        match self.of(origin).first() {
            Some((1, to)) => *to,
            _ => 0,
        }
    }

    /// Highest count of this origin; 0 if there is none.
    pub fn highest(&self, origin: Origin) -> u64 {
        self.of(origin).last().map_or(0, |(_, to)| *to)
    }

    /// True if the context contains all dots of `other`.
    pub fn includes(&self, other: &CausalContext) -> bool {
        other.runs.iter().all(|(origin, runs)| {
            let own = self.of(*origin);
            runs.iter().all(|(from, to)| own.iter().any(|(start, end)| start <= from && to <= end))
        })
    }

    /// Adds a dot.
    pub fn insert(&mut self, dot: Dot) {
        self.insert_run(dot.origin, dot.count, dot.count);
    }

    /// Adds all dots of `other`.
    pub fn join(&mut self, other: &CausalContext) {
        for (origin, runs) in &other.runs {
            runs.iter().for_each(|(from, to)| self.insert_run(*origin, *from, *to));
        }
    }

    /// Returns the intersection with `other`.
    pub fn meet(&self, other: &CausalContext) -> CausalContext {
        let mut both = CausalContext::new();
        for (origin, runs) in &self.runs {
            for (from, to) in runs {
                for (start, end) in other.of(*origin) {
                    let from = *from.max(start);
                    let to = *to.min(end);
                    if from <= to {
                        both.insert_run(*origin, from, to);
                    }
                }
            }
        }
        both
    }

    /// Returns the number of dots that `other` does not contain.
    pub fn count_missing_in(&self, other: &CausalContext) -> u64 {
        self.len() - self.meet(other).len()
    }

    /// Origins with at least one dot.
    pub fn origins(&self) -> impl Iterator<Item = Origin> {
        self.runs.keys().copied()
    }

    /// First and last dot of each run.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (Dot, Dot)> {
        self.runs.iter().flat_map(|(origin, runs)| {
            let dot = |count| Dot { origin: *origin, count };
            runs.iter().map(move |(from, to)| (dot(*from), dot(*to)))
        })
    }

    /// Number of runs of consecutive counts of this origin.
    pub(super) fn run_count(&self, origin: Origin) -> usize {
        self.of(origin).len()
    }

    fn of(&self, origin: Origin) -> &[(u64, u64)] {
        self.runs.get(&origin).map_or(&[], Vec::as_slice)
    }

    fn insert_run(&mut self, origin: Origin, mut from: u64, mut to: u64) {
        let runs = self.runs.entry(origin).or_default();
        // Merge all runs that overlap or are adjacent to the new one.
        let first = runs.partition_point(|(_, end)| end.saturating_add(1) < from);
        let last = runs.partition_point(|(start, _)| *start <= to.saturating_add(1));
        if first < last {
            from = from.min(runs[first].0);
            to = to.max(runs[last - 1].1);
        }
        runs.splice(first..last, [(from, to)]);
    }
}

/// A short form of a causally closed context. It leaves out old origins on which other updates depend.
///
/// An update without a successor is never left out. So a causally closed context that includes the frontier
/// includes the whole context.
#[derive(Clone, Debug, Hash)]
pub(super) struct Frontier(CausalContext);

impl Frontier {
    /// Creates the frontier of a context whose dependencies are unknown. It leaves out nothing.
    pub(super) fn whole(seen: &CausalContext) -> Frontier {
        Frontier(seen.clone())
    }

    pub(super) fn context(&self) -> &CausalContext {
        &self.0
    }

    /// Number of origins whose member has a later one.
    pub(super) fn old_origins(&self) -> usize {
        (0..self.0.runs.len()).filter(|place| self.is_old(*place)).count()
    }

    /// Adds an update that depends on `after`.
    pub(super) fn advance(&mut self, dot: Dot, after: &CausalContext) {
        self.0.insert_run(dot.origin, 1, dot.count);
        // Backwards, so that a removal moves few origins.
        for origin in after.runs.keys().rev() {
            let is_old = self.0.runs.find_index(origin).is_ok_and(|place| self.is_old(place));
            if is_old && self.0.highest(*origin) <= after.up_to(*origin) {
                self.0.runs.remove(origin);
            }
        }
    }

    fn is_old(&self, place: usize) -> bool {
        let node = |place| self.0.runs.get_indexed(place).map(|(origin, _)| origin.node);
        node(place) == node(place + 1)
    }
}

/// Writes `n1:1-7 n2:1-3,5-5`; a later incarnation of a member as `n1'2:1-4`.
impl fmt::Display for CausalContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (origin, runs)) in self.runs.iter().enumerate() {
            let space = if place == 0 { "" } else { " " };
            write!(f, "{space}{origin}")?;
            for (place, (from, to)) in runs.iter().enumerate() {
                write!(f, "{}{from}-{to}", if place == 0 { ':' } else { ',' })?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.since {
            Incarnation(0 | 1) => write!(f, "{}", self.node),
            Incarnation(since) => write!(f, "{}'{since}", self.node),
        }
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.origin, self.count)
    }
}

crate::wire_format!(struct Origin { node, since });

crate::wire_format!(struct Dot { origin, count });

impl Wire for CausalContext {
    fn encode(&self, out: &mut Output) {
        put_varint(out, self.runs.len() as u64);
        for (origin, runs) in &self.runs {
            origin.encode(out);
            crate::wire::put_list(out, runs, |(from, to), out| {
                put_varint(out, *from);
                put_varint(out, to - from);
            });
        }
    }

    fn decode(input: &mut Reader) -> Result<CausalContext, DecodeError> {
        let run = |input: &mut Reader| {
            let from = input.varint("run")?;
            let more = input.varint("length of a run")?;
            let to = from.checked_add(more).filter(|to| from > 0 && *to < u64::MAX);
            to.map(|to| (from, to)).ok_or(DecodeError::Invalid { what: "run", value: from })
        };
        let origins =
            input.list("context", |input| Ok((Origin::decode(input)?, input.list("runs", run)?)))?;
        let mut context = CausalContext::new();
        for (origin, runs) in origins {
            runs.into_iter().for_each(|(from, to)| context.insert_run(origin, from, to));
        }
        Ok(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;
    use alloc::collections::BTreeSet;

    fn dot(node: u64, count: u64) -> Dot {
        Dot { origin: Origin { node: NodeId(node), since: Incarnation(1) }, count }
    }

    #[test]
    fn a_context_is_the_set_of_its_dots() {
        for seed in 0..300 {
            let mut rng = Rng::new(seed);
            let mut draw = || {
                let mut context = CausalContext::new();
                let mut set = BTreeSet::new();
                for _ in 0..rng.below(25) {
                    let dot = dot(1 + rng.below(2), 1 + rng.below(12));
                    context.insert(dot);
                    set.insert(dot);
                }
                (context, set)
            };
            let (one, of_one) = draw();
            let (other, of_other) = draw();
            let mut joined = one.clone();
            joined.join(&other);
            let union = &of_one | &of_other;
            let meet = one.meet(&other);
            for node in 1..3 {
                for count in 1..14 {
                    let dot = dot(node, count);
                    assert_eq!(one.contains(dot), of_one.contains(&dot), "{seed}: {one}");
                    assert_eq!(joined.contains(dot), union.contains(&dot), "{seed}: {joined}");
                    assert_eq!(
                        meet.contains(dot),
                        of_one.contains(&dot) && of_other.contains(&dot),
                        "{seed}"
                    );
                }
            }
            assert_eq!(joined.len(), union.len() as u64, "{seed}: {joined}");
            assert_eq!(one.includes(&other), of_one.is_superset(&of_other), "{seed}");
            assert!(joined.includes(&one) && one.includes(&meet));
            assert_eq!(CausalContext::from_bytes(joined.to_bytes()), Ok(joined), "{seed}");
        }
    }

    #[test]
    fn holes_end_the_first_run() {
        let mut context = CausalContext::new();
        [1, 2, 5].into_iter().for_each(|count| context.insert(dot(1, count)));
        let origin = dot(1, 1).origin;
        assert_eq!((context.up_to(origin), context.highest(origin)), (2, 5));
        assert_eq!(alloc::format!("{context}"), "n1:1-2,5-5");
    }
}
