//! Notices of tests that cannot run on this machine.
//!
//! Rust's test harness cannot skip a test while it runs. A test that returns early counts as passed, and the
//! harness hides what it printed with `eprintln!`. These functions write to standard error directly, which
//! the harness does not capture. Call them on the test's own thread: its name is the name of the test.

pub mod browser;

use std::io::Write;
use std::path::PathBuf;

/// Environment variable that turns a missing tool into a failure.
const REQUIRE_TOOLS: &str = "SYNOD_REQUIRE_TOOLS";

/// Debian's packages of the programs whose package has another name.
const PACKAGES: [(&str, &str); 5] = [
    ("etcd", "etcd-server"),
    ("etcdctl", "etcd-client"),
    ("go", "golang-go"),
    ("initdb", "postgresql"),
    ("node", "nodejs"),
];

/// True if a program is in `PATH`. Otherwise calls [`not_installed`].
#[must_use = "the test must return if the program is missing"]
pub fn has(program: &str) -> bool {
    let is_found = find(program).is_some();
    if !is_found {
        not_installed(program);
    }
    is_found
}

/// Returns the path of a program in `PATH`. Reports nothing.
pub fn find(program: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// Reports that the current test is skipped because a program is missing, and names its package.
///
/// # Panics
///
/// If `SYNOD_REQUIRE_TOOLS` is set.
pub fn not_installed(program: &str) {
    let package = PACKAGES.iter().find(|(name, _)| *name == program).map_or(program, |(_, package)| package);
    missing(&format!("{program} is not installed. On Debian: apt-get install {package}"));
}

/// Reports that the current test is skipped because it lacks something that a build server must have.
/// `reason` says what is missing, then what to do.
///
/// # Panics
///
/// If `SYNOD_REQUIRE_TOOLS` is set.
pub fn missing(reason: &str) {
    assert!(std::env::var_os(REQUIRE_TOOLS).is_none(), "{REQUIRE_TOOLS} is set, but {reason}");
    unavailable(reason);
}

/// Reports that the current test is skipped because it lacks something that no package provides, such as a
/// feature of the kernel. `reason` says what is missing, then what to do.
pub fn unavailable(reason: &str) {
    let thread = std::thread::current();
    let notice = format!("SKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
    // One write, so that the lines of other tests do not split it.
    std::io::stderr().write_all(notice.as_bytes()).expect("standard error is open");
}
