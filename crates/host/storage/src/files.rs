//! The process's limit of open files, and their use of the page cache.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Limit that a member requests: enough for its log, its state and the default maximum of client connections.
/// Apple's systems may refuse a higher one.
const FILES: u64 = if cfg!(target_vendor = "apple") { 10_240 } else { 16_384 };

/// Raises the limit of open files to 16,384, or to what `connections` need if that is more. The hard limit
/// remains. Many systems start programs with a limit of 1024 or even 256, for programs that still use
/// `select`.
pub fn raise_file_limit(connections: usize) {
    let limit = getrlimit(Resource::Nofile);
    let needed = if cfg!(target_vendor = "apple") { FILES } else { FILES.max(connections as u64 * 3 / 2) };
    let wanted = limit.maximum.map_or(needed, |hard| hard.min(needed));
    if limit.current.is_some_and(|soft| soft < wanted) {
        // Ignore errors: with the old limit, the member refuses connections earlier.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: limit.maximum });
    }
}

/// Returns the limit of open files.
pub fn file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Removes the synced contents of a file from the page cache. Does nothing on macOS.
pub(crate) fn evict_from_cache(_file: &std::fs::File) {
    // Ignore errors: only speed depends on this.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(_file, 0, None, rustix::fs::Advice::DontNeed);
}

/// Begins to read a part of a file into the page cache, without waiting. Does nothing on macOS.
pub(crate) fn begin_fetch(_file: &std::fs::File, _offset: u64, _len: usize) {
    // Ignore errors: only speed depends on this.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(_file, _offset, (_len as u64).try_into().ok(), rustix::fs::Advice::WillNeed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_and_never_lowered() {
        let before = getrlimit(Resource::Nofile);
        raise_file_limit(0);
        let after = getrlimit(Resource::Nofile);
        assert_eq!(after.maximum, before.maximum);
        let at_least = after.maximum.unwrap_or(FILES).min(FILES).max(before.current.unwrap_or(FILES));
        assert!(after.current.is_none_or(|soft| soft >= at_least), "{before:?} became {after:?}");
    }
}
