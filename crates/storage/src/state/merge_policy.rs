//! Selection of the tables to merge: leveled compaction, as in LevelDB. These functions are pure.
//!
//! Each flush adds a run. Several of them are merged into the first level. A level that is too large passes
//! some tables to the next one, which may be ten times as large.
//!
//! A compaction of the history removes pairs all over the tree. The removals would move from level to level,
//! and rewrite each many times. So a small tree with many of them is merged as a whole.

use super::table::Descriptor;
use std::ops::Range;

pub(super) const LEVELS: usize = 4;
/// Size of each level, in bytes, above which tables move to the next one.
const LEVEL_BYTES_MAX: [u64; LEVELS] = [64 << 20, 640 << 20, 6400 << 20, u64::MAX];
/// Number of unmerged runs at which they are merged. Each merge also writes the first level again, so more
/// runs mean fewer bytes written, and slower reads.
pub(super) const RUNS_MERGED: usize = 8;
/// Maximum number of unmerged runs. At this limit the next flush waits.
pub(super) const RUNS_MAX: usize = 16;
/// Size of a tree, in bytes, up to which it is merged as a whole to drop removals.
const SMALL_TREE_BYTES: u64 = 256 << 20;
/// Number of removals that are worth a merge, if they are also a large enough part of all pairs.
const REMOVALS_MIN: u64 = 10_000;
/// Divisor of that part: for an idle member, and for one that flushes.
const REMOVALS_DIVISOR_IDLE: u64 = 16;
const REMOVALS_DIVISOR_BUSY: u64 = 8;

/// The tables of [`Version::runs`](super::version::Version::runs).
type Runs = [Vec<Descriptor>];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// Positions of the tables to merge, for each run.
    pub(super) inputs: Vec<Range<usize>>,
    /// Level of the result, from 0.
    pub(super) level: usize,
}

/// Returns the most urgent merge. Optional merges write at most `room` bytes.
pub(super) fn next(runs: &Runs, room: u64, is_idle: bool) -> Option<Plan> {
    let unmerged = runs.len() - LEVELS;
    let divisor = if is_idle { REMOVALS_DIVISOR_IDLE } else { REMOVALS_DIVISOR_BUSY };
    let pairs: u64 = runs.iter().flatten().map(|table| table.pairs).sum();
    let has_many_removals = removals(runs) >= REMOVALS_MIN.max(pairs / divisor);
    let is_small = bytes(runs.iter().flatten()) <= SMALL_TREE_BYTES.min(room);
    if has_many_removals && is_small && (is_idle || unmerged >= RUNS_MERGED) {
        return Some(everything(runs));
    }
    let percent = |level: usize| 100 * bytes(&runs[unmerged + level]) / LEVEL_BYTES_MAX[level];
    let fullest = (0..LEVELS).max_by_key(|level| percent(*level))?;
    if (100 * unmerged / RUNS_MERGED) as u64 >= percent(fullest).max(100) {
        return Some(into_first_level(runs));
    }
    if percent(fullest) >= 100 {
        return push_down(runs, fullest, |_| true);
    }
    if is_idle && has_many_removals {
        let size = |plan: &Plan| bytes(runs.iter().zip(&plan.inputs).flat_map(|(run, at)| &run[at.clone()]));
        return push_removals_down(runs).filter(|plan| size(plan) <= room);
    }
    None
}

/// Returns the merge of all tables, which drops all removals.
pub(super) fn everything(runs: &Runs) -> Plan {
    Plan { inputs: runs.iter().map(|run| 0..run.len()).collect(), level: level_for(runs) }
}

/// Returns the first level that can hold all these tables.
pub(super) fn level_for(runs: &Runs) -> usize {
    let bytes = bytes(runs.iter().flatten());
    LEVEL_BYTES_MAX.partition_point(|bytes_max| *bytes_max < bytes)
}

pub(super) fn bytes<'a>(tables: impl IntoIterator<Item = &'a Descriptor>) -> u64 {
    tables.into_iter().map(|table| table.whole.len).sum()
}

pub(super) fn removals(runs: &Runs) -> u64 {
    runs.iter().flatten().map(|table| table.removals).sum()
}

fn into_first_level(runs: &Runs) -> Plan {
    let mut inputs = everything(runs).inputs;
    inputs[runs.len() - LEVELS + 1..].fill(0..0);
    Plan { inputs, level: 0 }
}

/// Moves the newest removals one level towards the pairs that they remove.
fn push_removals_down(runs: &Runs) -> Option<Plan> {
    if removals(&runs[..runs.len() - LEVELS]) > 0 {
        return Some(into_first_level(runs));
    }
    (0..LEVELS - 1).find_map(|level| push_down(runs, level, |table| table.removals > 0))
}

/// Merges one candidate of a level into the next level: the one that rewrites the least for its size.
fn push_down(runs: &Runs, level: usize, is_candidate: fn(&Descriptor) -> bool) -> Option<Plan> {
    let upper = runs.len() - LEVELS + level;
    let lower = &runs[upper + 1];
    let overlap = |table: &Descriptor| {
        let start = lower.partition_point(|other| other.last < table.first);
        start..lower.partition_point(|other| other.first <= table.last)
    };
    let candidates = runs[upper].iter().enumerate().filter(|(_, table)| is_candidate(table));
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
        assert_eq!(next(&runs[1..], 0, true), None);
        let inputs = (0..runs.len()).map(|run| 0..usize::from(run <= RUNS_MERGED)).collect();
        assert_eq!(next(&runs, 0, false), Some(Plan { inputs, level: 0 }));
    }

    #[test]
    fn a_full_level_passes_on_the_table_with_the_least_overlap() {
        let upper = vec![table("a", "c", 40, 0), table("e", "g", 40, 0)];
        let lower =
            vec![table("a", "b", 90, 0), table("d", "e", 8, 0), table("g", "h", 8, 0), table("i", "j", 8, 0)];
        let plan = Plan { inputs: vec![1..2, 1..3, 0..0, 0..0], level: 1 };
        assert_eq!(next(&[upper, lower, vec![], vec![]], 0, false), Some(plan));
    }

    #[test]
    fn an_idle_member_merges_many_removals_if_the_disk_has_room() {
        let runs =
            |size| [vec![table("a", "z", 1, REMOVALS_MIN)], vec![], vec![table("a", "z", size, 0)], vec![]];
        assert_eq!(next(&runs(10), u64::MAX, false), None);
        assert_eq!(next(&runs(10), 0, true), None);
        assert_eq!(next(&runs(10), u64::MAX, true), Some(everything(&runs(10))));
        let one_step = Plan { inputs: vec![0..1, 0..0, 0..0, 0..0], level: 1 };
        assert_eq!(next(&runs(1000), u64::MAX, true), Some(one_step));
    }
}
