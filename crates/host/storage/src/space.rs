//! Measurement of free disk space.

use rustix::fs::statvfs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use synod_replica::disk_space::DiskSpace;

/// Size up to which the whole state may be merged at once, in bytes. Only parts of a larger state are: the
/// newest runs, and a level of up to 640 MiB.
const MERGED_BYTES_MAX: u64 = 768 << 20;

/// Measures the space on the file system of a data directory. `unstored` is the size of everything that the
/// member may soon write. Reads the metadata of all files of the state, so call it on a thread of its own.
///
/// # Errors
/// Fails if the directory is inaccessible, or its file system does not report its size.
pub fn measure(directory: &Path, unstored: u64) -> io::Result<DiskSpace> {
    let (free, total) = free_and_total(directory)?;
    // A merge writes the new tables before it removes the old ones, and deletions keep the values until the
    // next compaction.
    let merged = 2 * allocated(&directory.join("state")).min(MERGED_BYTES_MAX);
    // The log of a causal or eventual keyspace shrinks only after a checkpoint of all its data.
    let checkpoints = allocated(&directory.join("keyspaces"));
    Ok(DiskSpace { free, total, needed: unstored.saturating_add(merged + checkpoints) })
}

/// Returns the free space and the size of a directory's file system, in bytes. Does not wait for the disk.
///
/// # Errors
/// Fails if the directory is inaccessible, or its file system does not report its size.
pub fn free_and_total(directory: &Path) -> io::Result<(u64, u64)> {
    let found = statvfs(directory)?;
    // Some network file systems report only zeros. The alarm would never end.
    if found.f_blocks == 0 {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "the file system does not report its size"));
    }
    Ok((found.f_bavail.saturating_mul(found.f_frsize), found.f_blocks.saturating_mul(found.f_frsize)))
}

/// Returns the disk space allocated to the files below `path`, in bytes. Ignores files that disappear
/// meanwhile.
pub fn allocated(path: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => allocated(&entry.path()),
            Ok(metadata) => metadata.blocks() * BLOCK_BYTES,
            Err(_) => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_need_grows_with_the_state_and_with_unstored_data() {
        let directory = tempfile::tempdir().expect("a directory");
        let empty = measure(directory.path(), 1_000).expect("measured");
        assert!(empty.free <= empty.total && empty.total > 0 && empty.needed == 1_000, "{empty:?}");
        std::fs::create_dir(directory.path().join("state")).expect("created");
        std::fs::write(directory.path().join("state/table"), vec![7; 1 << 20]).expect("written");
        let needed = measure(directory.path(), 0).expect("measured").needed;
        assert!(needed >= 2 << 20, "{needed}");
        assert!(measure(&directory.path().join("missing"), 0).is_err());
    }

    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        // This one reports zeros on Linux, and is missing elsewhere.
        assert!(measure(Path::new("/proc"), 0).is_err());
    }
}
