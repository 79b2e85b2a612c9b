//! Preparation and removal of segment files, on helper threads.
//!
//! ```text
//!   zeros ──┐
//!           ├──► next segment ──► in use ──► removed ──► spare
//!   spare ──┘                                    └─────► deleted, if there are enough spares already
//! ```
//!
//! Filling a file with zeros costs as many bytes as the log itself, so a removed segment becomes a later one.
//! Its old frames are harmless: a frame's checksum covers the number of its segment. Its old header would
//! make the member refuse the log, so the header is cleared before the file becomes a spare.
//!
//! Under load, several segments are removed at once, when the state covers them. One spare would not last
//! until the next removal.
//!
//! Without a spare, zeros are written slowly, so that the log's own writes do not wait behind them. If the
//! log needs the segment earlier, the rest of the file is only allocated. Syncs there take longer, because
//! the file system has to record which blocks are in use.

use crate::files::evict_from_cache;
use crate::{free_and_total, sync_directory};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use synod_replica::SegmentId;
use synod_replica::frame::SEGMENT_HEADER_BYTES;

/// Size of one write of zeros to a new segment, in bytes: one page. The kernel keeps a longer write as one
/// large folio, and a later small write marks all of it dirty.
const ZEROS_BYTES: usize = 4 << 10;
/// Bytes of zeros between two syncs.
const ZEROS_SYNCED_BYTES: u64 = 1 << 20;
/// Maximum number of spares of one log. Further segments are deleted.
pub(super) const SPARES_MAX: usize = 8;
/// Part of the file system that further spares after the first may take, as a divisor. They are never freed.
const SPARES_DIVISOR: u64 = 32;

/// Returns the path of a segment.
pub(super) fn path(directory: &Path, segment: SegmentId) -> PathBuf {
    directory.join(format!("{:08}.log", segment.0))
}

/// Returns the path of a spare. The first one has the name that all releases know.
fn spare(directory: &Path, number: usize) -> PathBuf {
    match number {
        0 => directory.join("spare"),
        _ => directory.join(format!("spare-{number}")),
    }
}

/// True if the file exists and has `bytes` bytes.
pub(super) fn has_size(file: &Path, bytes: u64) -> bool {
    fs::metadata(file).is_ok_and(|found| found.len() == bytes)
}

/// Creates a segment durably, from a spare if there is one of the right size. Otherwise calls `has_time`
/// between two parts of the zeros. When it returns false, the rest is only allocated.
pub(super) fn prepare(
    directory: &Path,
    segment: SegmentId,
    bytes: u64,
    has_time: impl FnMut() -> bool,
) -> io::Result<()> {
    let mut spares = (0..SPARES_MAX).map(|number| spare(directory, number));
    let source = match spares.find(|spare| has_size(spare, bytes)) {
        Some(spare) => spare,
        None => {
            let new = directory.join("new");
            make_zeros(&new, bytes, has_time)?;
            new
        }
    };
    fs::rename(source, path(directory, segment))?;
    sync_directory(directory)
}

/// Removes a segment if it exists. Its file becomes a spare if there are fewer than `spares`, and if it has
/// `bytes` bytes.
pub(super) fn retire(directory: &Path, segment: SegmentId, bytes: u64, spares: usize) -> io::Result<()> {
    let retired = directory.join("retired");
    match fs::rename(path(directory, segment), &retired) {
        Err(error) if error.kind() == ErrorKind::NotFound => return sync_directory(directory),
        result => result?,
    }
    // A crash must not bring the segment back without its header.
    sync_directory(directory)?;
    let room = free_and_total(directory).map_or(u64::MAX, |(_, total)| total / SPARES_DIVISOR);
    let spares = (spares as u64).min(1 + room / bytes) as usize;
    // A spare of another size is replaced: the configured size has changed.
    let place = (0..spares).map(|number| spare(directory, number)).find(|spare| !has_size(spare, bytes));
    let Some(place) = place.filter(|_| has_size(&retired, bytes)) else {
        return fs::remove_file(retired);
    };
    let file = OpenOptions::new().write(true).open(&retired)?;
    file.write_all_at(&[0; SEGMENT_HEADER_BYTES], 0)?;
    file.sync_data()?;
    // Large batches have left large folios, see `ZEROS_BYTES`.
    evict_from_cache(&file);
    fs::rename(retired, place)
}

/// Creates a file that reads as zeros and syncs it, but not its directory entry: a rename and its sync
/// follow. Syncs in small steps, because the log's own syncs would have to wait for one long sync. When
/// `has_time` returns false, the rest of the file is allocated without writing it.
fn make_zeros(path: &Path, bytes: u64, mut has_time: impl FnMut() -> bool) -> io::Result<()> {
    let zeros = vec![0; ZEROS_BYTES];
    let file = OpenOptions::new().create(true).write(true).truncate(true).open(path)?;
    let mut offset = 0;
    while offset < bytes {
        let len = (bytes - offset).min(ZEROS_BYTES as u64) as usize;
        file.write_all_at(&zeros[..len], offset)?;
        offset += len as u64;
        if offset % ZEROS_SYNCED_BYTES == 0 && offset < bytes {
            file.sync_data()?;
            // Some file systems cannot allocate. They get all zeros, without pauses.
            if !has_time() && fallocate(&file, FallocateFlags::empty(), offset, bytes - offset).is_ok() {
                break;
            }
        }
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_segment_that_is_needed_is_allocated_without_writing_it() {
        const BYTES: u64 = 8 << 20;
        let directory = tempfile::tempdir().expect("a directory");
        let mut parts = 0;
        let has_time = || {
            parts += 1;
            parts < 3
        };
        prepare(directory.path(), SegmentId(1), BYTES, has_time).expect("prepared");
        assert_eq!(parts, 3, "no more zeros were written");
        let segment = fs::read(path(directory.path(), SegmentId(1))).expect("readable");
        assert_eq!(segment.len() as u64, BYTES);
        assert!(segment.iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_spare_of_another_size_is_replaced_and_not_used() {
        let directory = tempfile::tempdir().expect("a directory");
        let directory = directory.path();
        let segment = |number: u64, byte: u8, len: usize| {
            fs::write(path(directory, SegmentId(number)), vec![byte; len]).expect("written");
        };
        segment(1, 1, 4096);
        retire(directory, SegmentId(1), 4096, 1).expect("removed");
        prepare(directory, SegmentId(5), 8192, || true).expect("prepared");
        assert!(has_size(&spare(directory, 0), 4096), "it has the wrong size for the new segment");
        segment(2, 2, 8192);
        retire(directory, SegmentId(2), 8192, 1).expect("removed");
        assert!(has_size(&spare(directory, 0), 8192) && !spare(directory, 1).exists());
    }
}
