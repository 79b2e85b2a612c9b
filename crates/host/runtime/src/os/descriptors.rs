//! File descriptors of this process.

use rustix::process::{Resource, getrlimit};
use std::fs;

/// Returns the number of open file descriptors, and their limit. `None` if either is unknown.
pub fn descriptors() -> Option<(usize, u64)> {
    let open = fs::read_dir("/proc/self/fd").or_else(|_| fs::read_dir("/dev/fd")).ok()?.count();
    Some((open, getrlimit(Resource::Nofile).current?))
}
