//! Limits for checking one consistency model.

use std::num::NonZeroUsize;

/// Part of the text of [`Answer::Unknown`](crate::answer::Answer::Unknown) if the caller's `stop` returned
/// true.
pub const STOPPED: &str = "the caller stopped the check";

/// Part of the same text if [`Limits::bytes_max`] was reached.
pub const OUT_OF_MEMORY: &str = "the memory limit was reached";

/// Part of the same text if [`Limits::configurations_max`] was reached.
pub(crate) const OUT_OF_CONFIGURATIONS: &str = "the limit of configurations was reached";

/// Limits of a check. A configuration is one partial order that the search tries; it takes a few hundred
/// nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of configurations for each independent part. Default: 50 million.
    pub configurations_max: u64,
    /// Maximum memory in bytes, estimated. Default: 2 GiB.
    pub bytes_max: usize,
    /// Maximum number of configurations for minimizing a contradiction. Default: 2 million.
    pub minimise_configurations_max: u64,
    /// Maximum number of threads for independent parts, at most 16. It does not affect the result. Default:
    /// the number of available cores.
    pub threads_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            configurations_max: 50_000_000,
            bytes_max: 2 << 30,
            minimise_configurations_max: 2_000_000,
            threads_max: std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
        }
    }
}
