//! Tools of the end-to-end tests: the programs that they need, a [`browser`] and a real [`etcd`].
//!
//! A missing program fails the test, because a package provides it. Only a test that needs something else,
//! such as a feature of the kernel, may [`skip`] itself.

pub mod browser;
pub mod etcd;

use std::io::Write;
use std::path::PathBuf;

/// Returns the path of a program in `PATH`.
pub fn find(program: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// Fails the current test unless a program is in `PATH`.
#[track_caller]
pub fn require(program: &str) {
    if find(program).is_none() {
        not_installed(program);
    }
}

/// Fails the current test because a tool is missing.
#[track_caller]
pub fn not_installed(tool: &str) -> ! {
    panic!("{tool} is not installed. On Debian, `.ci/run e2e` installs all tools and runs these tests.")
}

/// Reports that the current test is skipped, because it lacks something that no package provides. `reason`
/// says what is missing, then what to do.
///
/// The test counts as passed, so the notice must not be hidden. It bypasses the capture of Rust's harness,
/// and nextest shows it if the test is listed in `.config/nextest.toml`. Call this on the test's own thread,
/// whose name is the name of the test.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let notice = format!("SKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
    // One write, so that the lines of other tests do not split it.
    std::io::stderr().write_all(notice.as_bytes()).expect("standard error is open");
}
