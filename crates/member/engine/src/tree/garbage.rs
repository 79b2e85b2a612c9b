//! The policy for reclaiming space, for tables and value files alike. These functions are pure.
//!
//! A file is rewritten when the gain is large enough for the live bytes that must be copied. The gain is its
//! dead bytes, and the time that scans have spent on its tombstones. So the work is proportional to what was
//! removed or wasted. When none is left to do, the files have less than twice the size of their live pairs.

use crate::options::Scale;
use std::ops::Range;

/// Number of dead bytes that weigh as much as one tombstone that a scan has passed.
pub(crate) const BYTES_PER_SKIP: u64 = 8;
/// Number of passed tombstones that each sampled one stands for.
pub(crate) const TOMBSTONES_PER_SAMPLE: u64 = 8192;
/// Maximum size of the pairs that one rewrite copies, in bytes, unless they are all in one file.
const COPIED_BYTES_MAX: u64 = 16 << 20;
/// The same for the size of its files.
const READ_BYTES_MAX: u64 = 32 << 20;
/// Size below which a file is small, in bytes.
const SMALL_BYTES: u64 = 1 << 20;
/// Number of small neighbours that are joined even without garbage.
const SMALL_FILES_MIN: usize = 16;
/// Gain below which a tree with enough space is left alone, in bytes.
const GAIN_BYTES_MIN: u64 = 256 << 10;
/// Gain for which a member that is short of space flushes a state of any size, in bytes.
const SHORT_FLUSH_BYTES: u64 = 4 << 20;

/// The work that freeing space is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effort {
    /// Flushes wait for the work, so half of a file must be dead.
    Busy,
    /// A third of a file must be dead.
    Normal,
    /// The member is short of space, so a sixteenth is enough.
    Short,
}

/// Limits of a rewrite.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    /// Maximum size of the live pairs that it copies.
    pub(crate) room_bytes: u64,
    pub(crate) effort: Effort,
    pub(crate) scale: Scale,
}

/// Sizes of the pairs in a file, in bytes.
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) live_bytes: u64,
    /// `live_bytes` before the latest flush.
    pub(crate) earlier_bytes: u64,
    /// Cost of the tombstones that scans have passed, see [`BYTES_PER_SKIP`].
    pub(crate) skipped_bytes: u64,
}

/// Sizes of the changes that are only in memory, in bytes.
pub(crate) struct Unflushed {
    pub(crate) bytes: u64,
    /// Size of the stored pairs that they remove or replace.
    pub(crate) hidden_bytes: u64,
    /// Cost of their tombstones for the scans since the last survey.
    pub(crate) skipped_bytes: u64,
}

/// Returns the run and the tables to rewrite next. `runs` has the newest first.
pub(crate) fn select_in_tree(runs: &[Vec<Usage>], budget: Budget) -> Option<(usize, Range<usize>)> {
    let gain: u64 = runs.iter().flatten().map(Usage::gain).sum();
    if budget.effort != Effort::Short && gain < budget.scale.of(GAIN_BYTES_MIN) {
        return None;
    }
    // A tombstone dies only after the older values of its key are gone.
    (0..runs.len()).rev().map(|run| (run, select(&runs[run], budget))).find(|(_, at)| !at.is_empty())
}

/// Returns the files to rewrite next; none if nothing is worth it. `files` are in the order of their keys.
/// The selected ones are neighbours, so the keys of the new file overlap with those of no other one.
pub(crate) fn select(files: &[Usage], Budget { room_bytes, effort, scale }: Budget) -> Range<usize> {
    let mut most = 0;
    let mut best = 0..0;
    for start in 0..files.len() {
        let mut read = 0;
        let mut copied = 0;
        let mut gain = 0;
        for (end, file) in files.iter().enumerate().skip(start) {
            read += file.bytes;
            copied += file.live_bytes;
            gain += file.gain();
            let is_large = copied > scale.of(COPIED_BYTES_MAX) || read > scale.of(READ_BYTES_MAX);
            if !file.is_candidate(effort, scale) || copied > room_bytes || (is_large && end > start) {
                break;
            }
            let group = start..end + 1;
            let is_worth = effort.is_worth(gain, copied) || group.len() >= SMALL_FILES_MIN;
            if is_worth && (gain, group.len()) > (most, best.len()) {
                (most, best) = (gain, group);
            }
        }
    }
    best
}

impl Unflushed {
    /// True if a flush would let enough space or time be reclaimed, in a state with files of `stored_bytes`.
    pub(crate) fn is_worth_flushing(&self, stored_bytes: u64, effort: Effort, scale: Scale) -> bool {
        let gain_min = scale.of(GAIN_BYTES_MIN);
        let frees_space = match effort {
            // Quotas and the reserve also count the memtables, including their replaced values.
            Effort::Short => {
                self.hidden_bytes + self.bytes > scale.of(SHORT_FLUSH_BYTES).min(stored_bytes / 32)
            }
            Effort::Normal | Effort::Busy => self.hidden_bytes >= gain_min.max(stored_bytes / 8),
        };
        frees_space || self.skipped_bytes >= gain_min.max(self.bytes)
    }
}

impl Effort {
    fn is_worth(self, gain: u64, copied: u64) -> bool {
        let copied_per_gain = match self {
            Effort::Busy => 1,
            Effort::Normal => 2,
            Effort::Short => 15,
        };
        gain * copied_per_gain >= copied.max(1)
    }
}

impl Usage {
    pub(crate) fn dead_bytes(&self) -> u64 {
        self.bytes - self.live_bytes
    }

    fn gain(&self) -> u64 {
        self.dead_bytes() + self.skipped_bytes
    }

    fn is_candidate(&self, effort: Effort, scale: Scale) -> bool {
        // A compaction of the history removes values from all files, over several memtables. Values that are
        // copied meanwhile would soon be garbage too.
        let is_shrinking = effort == Effort::Busy && self.earlier_bytes - self.live_bytes > self.bytes / 64;
        !is_shrinking && (effort.is_worth(self.gain(), self.live_bytes) || self.bytes < scale.of(SMALL_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Selects among files with these sizes in KiB: in all, before the latest memtable, and now.
    fn selected(sizes: &[[u64; 3]]) -> Vec<usize> {
        let describe = |sizes: &[u64; 3]| {
            let [bytes, earlier_bytes, live_bytes] = sizes.map(|size| size << 10);
            Usage { bytes, earlier_bytes, live_bytes, skipped_bytes: 0 }
        };
        let files: Vec<Usage> = sizes.iter().map(describe).collect();
        select(&files, Budget { room_bytes: 25 << 20, effort: Effort::Busy, scale: Scale::FULL }).collect()
    }

    #[test]
    fn a_file_is_collected_when_half_of_it_is_garbage() {
        assert!(selected(&[[8000, 4001, 4001]]).is_empty());
        assert_eq!(selected(&[[8000, 4000, 4000]]), [0]);
    }

    #[test]
    fn a_file_that_still_loses_values_is_not_collected() {
        assert!(selected(&[[8000, 3000, 2000]]).is_empty());
    }

    #[test]
    fn the_neighbours_with_the_most_garbage_are_collected_together() {
        let sparse = [8000, 10, 10];
        let full = [8000; 3];
        let small = [10; 3];
        assert_eq!(selected(&[sparse, full, small, sparse, sparse, full]), [2, 3, 4]);
    }

    #[test]
    fn a_collection_copies_a_limited_number_of_bytes() {
        assert_eq!(selected(&[[16_000, 8000, 8000]; 5]), [0, 1]);
        assert_eq!(selected(&[[40_000, 20_000, 20_000]; 2]), [0]);
        assert!(selected(&[[60_000, 30_000, 30_000]]).is_empty(), "the disk has no room");
    }

    #[test]
    fn a_dead_table_is_dropped_on_a_disk_without_room() {
        let table =
            |live_bytes| Usage { bytes: 8 << 20, live_bytes, earlier_bytes: live_bytes, skipped_bytes: 0 };
        let runs = [vec![table(1), table(0)], vec![table(1)]];
        let budget = Budget { room_bytes: 0, effort: Effort::Normal, scale: Scale::FULL };
        assert_eq!(select_in_tree(&runs, budget), Some((0, 1..2)));
    }

    #[test]
    fn memtables_are_flushed_for_what_they_hide_and_for_slow_reads_but_not_for_their_size() {
        let flushes = |hidden_bytes, skipped_bytes, effort| {
            Unflushed { bytes: 8 << 20, hidden_bytes, skipped_bytes }.is_worth_flushing(
                80 << 20,
                effort,
                Scale::FULL,
            )
        };
        assert!(!flushes(9 << 20, 7 << 20, Effort::Normal));
        assert!(flushes(10 << 20, 0, Effort::Normal) && flushes(0, 8 << 20, Effort::Normal));
        assert!(flushes(0, 0, Effort::Short));
    }

    #[test]
    fn many_small_files_are_joined() {
        assert!(selected(&[[10; 3]; SMALL_FILES_MIN - 1]).is_empty());
        assert_eq!(selected(&[[10; 3]; SMALL_FILES_MIN]).len(), SMALL_FILES_MIN);
    }
}
