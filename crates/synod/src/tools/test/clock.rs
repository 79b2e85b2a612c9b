//! Jumps of a node's wall clock, through libfaketime. Monotonic clocks are not changed.
//!
//! The library replaces the C library's functions, and takes the offset from a file. It silently does nothing
//! for static binaries and for Go, so a jump needs evidence: every process of the node must be of a kind that
//! the library reaches, and the file must have been read, which happens when a process asks for the time.

use super::programs::wrap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Time for which libfaketime may keep using the previous offset.
pub const CACHE_TIME: Duration = Duration::from_secs(2);
const LIBRARY: &str = "libfaketimeMT.so.1";
/// Type and owner of the ELF note that Go's linker writes.
const GO_NOTE: &[u8] = b"\x04\0\0\0Go\0\0";
/// Number of bytes at the beginning of a binary that are searched for that note.
const NOTES_BYTES_MAX: u64 = 32 << 10;

/// Returns the path of libfaketime.
///
/// # Errors
/// It is not installed.
pub fn library() -> io::Result<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let directories = [&multiarch, "/usr/lib64", "/usr/lib", "/usr/local/lib"];
    let mut files = directories.iter().map(|directory| Path::new(directory).join("faketime").join(LIBRARY));
    files
        .find(|file| file.is_file())
        .ok_or_else(|| io::Error::other("libfaketime is missing. On Linux, install the package libfaketime"))
}

/// The wall clock of one node.
pub struct Clock {
    file: PathBuf,
}

impl Clock {
    pub fn of(data: &Path) -> Clock {
        Clock { file: data.with_extension("clock") }
    }

    /// Makes a command use this clock, which starts without an offset.
    ///
    /// # Errors
    /// The library is missing, or the file cannot be written.
    pub fn attach(&self, command: &Command) -> io::Result<Command> {
        self.set(0)?;
        // With `env`, the library is not loaded into the other wrappers of the command.
        let mut env = Command::new("env");
        env.arg(format!("LD_PRELOAD={}", library()?.display()));
        env.arg(format!("FAKETIME_TIMESTAMP_FILE={}", self.file.display()));
        env.args(["FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"]);
        // This workaround ends timed waits at once, so that programs such as Java spin.
        env.arg("FAKETIME_FORCE_MONOTONIC_FIX=0").env_remove("FAKETIME");
        Ok(wrap(env, command))
    }

    /// Sets the offset from the true time.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set(&self, offset_s: i64) -> io::Result<()> {
        let next = self.file.with_extension("clock-next");
        fs::write(&next, format!("{offset_s:+}\n"))?;
        fs::rename(next, &self.file)
    }

    /// Returns a function that tells whether the node has read the current offset.
    ///
    /// # Errors
    /// The file cannot be watched.
    #[cfg(target_os = "linux")]
    pub fn watch(&self) -> io::Result<impl Fn() -> bool> {
        use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};
        let events = init(CreateFlags::CLOEXEC)?;
        add_watch(&events, &self.file, WatchFlags::ACCESS)?;
        Ok(move || rustix::io::ioctl_fionread(&events).is_ok_and(|bytes| bytes > 0))
    }

    /// # Errors
    /// Always, because only Linux has this fault.
    #[cfg(not(target_os = "linux"))]
    pub fn watch(&self) -> io::Result<fn() -> bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Returns the binary of a process if libfaketime cannot change its time.
pub fn immune_binary(id: u32) -> Option<PathBuf> {
    let binary = format!("/proc/{id}/exe");
    let mut head = Vec::new();
    File::open(&binary).ok()?.take(NOTES_BYTES_MAX).read_to_end(&mut head).ok()?;
    let is_go = head.windows(GO_NOTE.len()).any(|bytes| bytes == GO_NOTE);
    let is_loaded = fs::read_to_string(format!("/proc/{id}/maps")).ok()?.contains(LIBRARY);
    fs::read_link(binary).ok().filter(|_| is_go || !is_loaded)
}

/// Removes the shared memory that libfaketime leaves behind if a process is killed.
pub fn clean_up(id: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        // Ignore the error: only the first process of a node has these files.
        let _ = fs::remove_file(format!("/dev/shm/{name}_{id}"));
    }
}
