//! Selection of value files for garbage collection.
//!
//! A collection copies at most as many bytes as it frees, or it joins many small files. When none is left to
//! do, the files have less than twice the size of their remaining values.

use std::ops::Range;

/// Maximum size of the values that one collection copies, in bytes, unless they are all in one file.
const COPIED_BYTES_MAX: u64 = 16 << 20;
/// Size below which a file is small, in bytes.
const SMALL_BYTES: u64 = 1 << 20;
/// Number of small neighbours that are joined even without garbage.
const SMALL_FILES_MIN: usize = 16;

/// Sizes of the values in a file, in bytes.
pub(super) struct Usage {
    pub(super) bytes: u64,
    /// Size of the values that are not removed.
    pub(super) live_bytes: u64,
    /// `live_bytes` before the latest flush.
    pub(super) earlier_bytes: u64,
}

/// Returns the files to collect next; none if nothing is worth it. `files` are in the order of their keys.
/// The selected ones are neighbours, so the keys of the new file overlap with those of no other one. It has
/// at most `room` bytes.
pub(super) fn select(files: &[Usage], room: u64) -> Range<usize> {
    let mut most = 0;
    let mut best = 0..0;
    for start in 0..files.len() {
        let mut copied = 0;
        let mut freed = 0;
        for (end, file) in files.iter().enumerate().skip(start) {
            copied += file.live_bytes;
            freed += file.bytes - file.live_bytes;
            if !is_candidate(file) || copied > room || (copied > COPIED_BYTES_MAX && end > start) {
                break;
            }
            let group = start..end + 1;
            let is_worth = freed >= copied.max(1) || group.len() >= SMALL_FILES_MIN;
            if is_worth && (freed, group.len()) > (most, best.len()) {
                (most, best) = (freed, group);
            }
        }
    }
    best
}

fn is_candidate(file: &Usage) -> bool {
    // A compaction of the history removes values from all files, over several memtables. Values that are
    // copied meanwhile would soon be garbage too.
    let is_shrinking = file.earlier_bytes - file.live_bytes > file.bytes / 64;
    !is_shrinking && (file.live_bytes <= file.bytes / 2 || file.bytes < SMALL_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Selects among files with these sizes in KiB: in all, before the latest memtable, and now.
    fn selected(sizes: &[[u64; 3]]) -> Vec<usize> {
        let describe = |sizes: &[u64; 3]| {
            let [bytes, earlier_bytes, live_bytes] = sizes.map(|size| size << 10);
            Usage { bytes, earlier_bytes, live_bytes }
        };
        let files: Vec<Usage> = sizes.iter().map(describe).collect();
        select(&files, 25 << 20).collect()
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
    fn many_small_files_are_joined() {
        assert!(selected(&[[10; 3]; SMALL_FILES_MIN - 1]).is_empty());
        assert_eq!(selected(&[[10; 3]; SMALL_FILES_MIN]).len(), SMALL_FILES_MIN);
    }
}
