//! Settings of the engine.

use std::time::Duration;

/// First bytes of the keys that the engine stores in a special way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPrefixes {
    /// Keys that are read before most writes. The row cache has copies of their pairs.
    pub cached: &'static [u8],
    /// Keys with large values, which are written once and in ascending order. The values are in files beside
    /// the tree. This prefix is part of the format: it must be the same whenever a map is opened.
    pub large: u8,
}

/// Limits of the state engine's memory, of its files and of its scrubbing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateOptions {
    /// Size of the block cache and the row cache together, in bytes. Default 32 MiB.
    pub cache_bytes: u64,
    /// Maximum size of all memtables, in bytes. At this size a commit waits for a flush. Default 256 MiB.
    pub buffer_bytes: u64,
    /// Maximum rate at which scrubbing reads, at least 1. Default 16 MiB.
    pub scrub_bytes_per_second: u64,
    /// Pause between two passes of scrubbing, for each 512 MiB of files, and at least once. The first pass
    /// begins at once. Default 10 minutes.
    pub scrub_interval: Duration,
    /// Default [`Scale::FULL`].
    pub scale: Scale,
}

impl Default for StateOptions {
    fn default() -> Self {
        StateOptions {
            cache_bytes: 32 << 20,
            buffer_bytes: 256 << 20,
            scrub_bytes_per_second: 16 << 20,
            scrub_interval: Duration::from_secs(600),
            scale: Scale::FULL,
        }
    }
}

/// Reduces the sizes of memtables, tables and levels alike, so that a few kilobytes behave like gigabytes.
/// It is not part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scale {
    /// Number of times that each size is halved, below 64.
    pub halvings: u32,
}

impl Scale {
    /// The sizes of a server.
    pub const FULL: Scale = Scale { halvings: 0 };

    /// Scales a size, to at least 1.
    pub(crate) fn of(self, size: u64) -> u64 {
        (size >> self.halvings).max(1)
    }

    /// Scales the size of a part of a table. It shrinks less than the table, because pairs keep their size.
    pub(crate) fn of_part(self, size: usize) -> usize {
        (size >> (self.halvings / 3)).max(1)
    }
}
