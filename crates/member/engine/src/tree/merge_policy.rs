//! Selection of the tables to merge: leveled compaction, as in LevelDB. These functions are pure.
//!
//! Each flush adds a run. Several of them are merged into the first level. A level that is too large passes
//! some tables to the next one, which may be ten times as large.
//!
//! A compaction of the history removes pairs all over the tree. The removals would move from level to level,
//! and rewrite each many times. So a small tree with many of them is merged as a whole.

use super::table::Descriptor;
use crate::options::Scale;
use std::ops::Range;

pub(crate) const LEVELS: usize = 4;
/// Size of each level, in bytes, above which tables move to the next one.
const LEVEL_BYTES_MAX: [u64; LEVELS] = [64 << 20, 640 << 20, 6400 << 20, u64::MAX];
/// Number of unmerged runs at which they are merged. Each merge also writes the first level again, so more
/// runs mean fewer bytes written, and slower reads.
pub(crate) const RUNS_MERGED: usize = 8;
/// Maximum number of unmerged runs. At this limit the next flush waits.
pub(crate) const RUNS_MAX: usize = 16;
/// The same while the disk has no room for a merge. Deletions must still be flushed then.
pub(crate) const RUNS_MAX_WITHOUT_ROOM: usize = 128;
/// Size of a tree, in bytes, up to which it is merged as a whole to drop removals.
const SMALL_TREE_BYTES: u64 = 256 << 20;
/// Number of removals that are worth a merge, if they are also a large enough part of all pairs.
const REMOVALS_MIN: u64 = 10_000;
/// Divisor of that part.
const REMOVALS_DIVISOR: u64 = 8;

/// The tables of [`Version::runs`](super::version::Version::runs).
type Runs = [Vec<Descriptor>];

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Positions of the tables to merge, for each run.
    pub(crate) inputs: Vec<Range<usize>>,
    /// Level of the result, from 0.
    pub(crate) level: usize,
}

/// Returns the most urgent merge that writes at most `room` bytes.
pub(crate) fn next(runs: &Runs, room: u64, scale: Scale) -> Option<Plan> {
    let unmerged = runs.len() - LEVELS;
    let pairs: u64 = runs.iter().flatten().map(|table| table.pairs).sum();
    let has_many_removals = removals(runs) >= scale.of(REMOVALS_MIN).max(pairs / REMOVALS_DIVISOR);
    let is_small = bytes(runs.iter().flatten()) <= scale.of(SMALL_TREE_BYTES).min(room);
    if has_many_removals && is_small && unmerged >= RUNS_MERGED {
        return Some(everything(runs, scale));
    }

    let fits =
        |plan: &Plan| bytes(runs.iter().zip(&plan.inputs).flat_map(|(run, at)| &run[at.clone()])) <= room;
    let percent = |level: usize| 100 * bytes(&runs[unmerged + level]) / scale.of(LEVEL_BYTES_MAX[level]);
    let fullest = (0..LEVELS).max_by_key(|level| percent(*level))?;
    if (100 * unmerged / RUNS_MERGED) as u64 >= percent(fullest).max(100)
        && let Some(plan) = (0..unmerged).map(|kept| into_first_level(runs, kept)).find(fits)
    {
        return Some(plan);
    }
    if percent(fullest) >= 100 { push_down(runs, fullest).filter(fits) } else { None }
}

/// Returns the merge of all tables, which drops all removals.
pub(crate) fn everything(runs: &Runs, scale: Scale) -> Plan {
    Plan { inputs: runs.iter().map(|run| 0..run.len()).collect(), level: level_for(runs, scale) }
}

/// Returns the first level that can hold all these tables.
pub(crate) fn level_for(runs: &Runs, scale: Scale) -> usize {
    let bytes = bytes(runs.iter().flatten());
    LEVEL_BYTES_MAX.partition_point(|bytes_max| scale.of(*bytes_max) < bytes)
}

fn bytes<'a>(tables: impl IntoIterator<Item = &'a Descriptor>) -> u64 {
    tables.into_iter().map(|table| table.whole.len).sum()
}

fn removals(runs: &Runs) -> u64 {
    runs.iter().flatten().map(|table| table.removals).sum()
}

/// Returns the merge of the first level with all unmerged runs except the `kept` newest.
fn into_first_level(runs: &Runs, kept: usize) -> Plan {
    let mut inputs: Vec<_> = runs.iter().map(|run| 0..run.len()).collect();
    inputs[..kept].fill(0..0);
    inputs[runs.len() - LEVELS + 1..].fill(0..0);
    Plan { inputs, level: 0 }
}

/// Merges one table of a level into the next level: the one that rewrites the least for its size.
fn push_down(runs: &Runs, level: usize) -> Option<Plan> {
    let upper = runs.len() - LEVELS + level;
    let lower = &runs[upper + 1];
    let overlap = |table: &Descriptor| {
        let start = lower.partition_point(|other| other.last < table.first);
        start..lower.partition_point(|other| other.first <= table.last)
    };
    let candidates = runs[upper].iter().enumerate();
    let (at, table) =
        candidates.min_by_key(|(_, table)| 100 * bytes(&lower[overlap(table)]) / table.whole.len)?;
    let mut inputs = vec![0..0; runs.len()];
    (inputs[upper], inputs[upper + 1]) = (at..at + 1, overlap(table));
    Some(Plan { inputs, level: level + 1 })
}

#[cfg(test)]
mod tests {
    use super::super::file::{Extent, FileName, Kind};
    use super::*;

    fn table(first: &'static str, last: &'static str, mebibytes: u64, removals: u64) -> Descriptor {
        let whole = Extent { offset: 0, len: mebibytes << 20, checksum: 0 };
        let name = FileName { number: 1, kind: Kind::Table };
        let first = first.into();
        let last = last.into();
        Descriptor { name, whole, top_index: whole, first, last, pairs: 20_000, removals, value_bytes: 0 }
    }

    #[test]
    fn enough_runs_are_merged_with_the_first_level() {
        let runs = vec![vec![table("a", "z", 1, 0)]; RUNS_MERGED + LEVELS];
        assert_eq!(next(&runs[1..], u64::MAX, Scale::FULL), None);
        let inputs = (0..runs.len()).map(|run| 0..usize::from(run <= RUNS_MERGED)).collect();
        assert_eq!(next(&runs, u64::MAX, Scale::FULL), Some(Plan { inputs, level: 0 }));
    }

    #[test]
    fn a_full_level_passes_on_the_table_with_the_least_overlap() {
        let upper = vec![table("a", "c", 40, 0), table("e", "g", 40, 0)];
        let lower =
            vec![table("a", "b", 90, 0), table("d", "e", 8, 0), table("g", "h", 8, 0), table("i", "j", 8, 0)];
        let plan = Plan { inputs: vec![1..2, 1..3, 0..0, 0..0], level: 1 };
        assert_eq!(next(&[upper, lower, vec![], vec![]], u64::MAX, Scale::FULL), Some(plan));
    }

    #[test]
    fn with_little_room_only_the_oldest_runs_are_merged() {
        let runs = vec![vec![table("a", "z", 1, 0)]; RUNS_MERGED + LEVELS];
        let is_merged = |run| (RUNS_MERGED - 2..=RUNS_MERGED).contains(&run);
        let inputs = (0..runs.len()).map(|run| 0..usize::from(is_merged(run))).collect();
        assert_eq!(next(&runs, 3 << 20, Scale::FULL), Some(Plan { inputs, level: 0 }));
        assert_eq!(next(&runs, 1 << 20, Scale::FULL), None);
    }
}
