//! Verification of whole files against the root: in the background, and for a stopped member.
//!
//! Reads verify only the bytes that they need. Scrubbing finds damage in the others while peers still have
//! intact copies. It bypasses the page cache, so it sees the disk and evicts nothing.

use super::file::{Extent, check_length};
use super::root::{COPIES, Copies};
use super::table::Table;
use super::tree::Tree;
use super::{StateError, StateOptions, lock};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::{Duration, Instant};

/// Size of one read, in bytes.
const PIECE_BYTES: usize = 256 << 10;
/// Alignment of the memory for direct I/O, in bytes.
const ALIGNMENT: usize = 4096;
/// Pause after an error that is no damage, such as a lack of file descriptors.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Progress of scrubbing since the map was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// Number of complete passes, with or without damage.
    pub passes: u64,
    /// Number of bytes that all passes have read.
    pub bytes_total: u64,
    /// Part of `pass_bytes` that is done.
    pub pass_bytes_done: u64,
    /// Size of the files of the current pass, in bytes. During a pause, of the last pass.
    pub pass_bytes: u64,
}

/// Result of [`verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Number of checked files, including both copies of the root.
    pub files: u64,
    /// Size of the files that the root names, in bytes.
    pub bytes: u64,
    /// A description of each damaged file, with its path.
    pub problems: Vec<String>,
}

/// Verifies all files of the state in `path`, and changes nothing. Its member must not run. Calls `progress`
/// with the bytes that are done, and their total.
///
/// # Errors
/// An old format, and errors of the operating system that are no damage, such as a missing permission.
pub fn verify(path: &Path, progress: &mut dyn FnMut(u64, u64)) -> Result<Verified, StateError> {
    let Copies { mut valid, mut problems, .. } = Copies::read(path)?;
    let Some(root) = valid.pop() else {
        return Ok(Verified { files: problems.len() as u64, bytes: 0, problems });
    };
    let bytes = root.descriptors().map(|file| file.whole.len).sum();
    let mut done = 0;
    for file in root.descriptors() {
        let mut position = done;
        let result = verify_file(&path.join(file.name.text()), file.whole, &mut |read| {
            position += read;
            progress(position, bytes);
            ControlFlow::Continue(())
        });
        match result {
            Err(StateError::Damaged(problem)) => problems.push(problem),
            other => other?,
        }
        done += file.whole.len;
        progress(done, bytes);
    }
    Ok(Verified { files: (COPIES.len() + root.descriptors().count()) as u64, bytes, problems })
}

/// State that the scrubbing thread shares with the map.
pub(super) struct Scrubber {
    options: StateOptions,
    control: Mutex<Control>,
    interrupted: Condvar,
}

#[derive(Default)]
struct Control {
    status: ScrubStatus,
    must_restart: bool,
    must_end: bool,
}

impl Control {
    fn is_interrupted(&self) -> bool {
        self.must_restart || self.must_end
    }
}

impl Scrubber {
    pub(super) fn new(options: StateOptions) -> Scrubber {
        Scrubber { options, control: Mutex::default(), interrupted: Condvar::new() }
    }

    pub(super) fn status(&self) -> ScrubStatus {
        lock(&self.control).status
    }

    /// Abandons the current pass, and begins another. Returns the number of passes after that one.
    pub(super) fn restart(&self) -> u64 {
        let mut control = lock(&self.control);
        control.must_restart = true;
        self.interrupted.notify_one();
        control.status.passes + 1
    }

    pub(super) fn end(&self) {
        lock(&self.control).must_end = true;
        self.interrupted.notify_one();
    }

    /// Scrubs until [`Scrubber::end`].
    pub(super) fn run(&self, tree: &Tree) {
        while !lock(&self.control).must_end {
            lock(&self.control).must_restart = false;
            if self.pass(tree).is_continue() {
                let _ = self.pause(self.options.scrub_interval);
            }
        }
    }

    /// Verifies the current files and the root. Breaks if it is interrupted.
    fn pass(&self, tree: &Tree) -> ControlFlow<()> {
        // A pass takes long, and must not keep obsolete files on the disk.
        let tables: Vec<(Weak<Table>, u64)> = tree
            .current()
            .tables()
            .map(|table| (Arc::downgrade(table), table.descriptor.whole.len))
            .collect();
        let mut done = 0;
        let total = tables.iter().map(|(_, bytes)| bytes).sum();
        self.report(|status| (status.pass_bytes_done, status.pass_bytes) = (0, total))?;
        for (table, bytes) in tables {
            self.retry(|| table.upgrade().map_or(Ok(()), |table| self.scrub(&table)))?;
            done += bytes;
            self.report(|status| status.pass_bytes_done = done)?;
        }
        // The root comes last, because it must not be healed if other files are damaged.
        self.retry(|| tree.heal_root())?;
        self.report(|status| status.passes += 1)
    }

    fn scrub(&self, table: &Table) -> Result<(), StateError> {
        let mut begun = Instant::now();
        let result = verify_file(&table.file.path, table.descriptor.whole, &mut |bytes| {
            self.report(|status| {
                status.bytes_total += bytes;
                status.pass_bytes_done = status.pass_bytes.min(status.pass_bytes_done + bytes);
            })?;
            let time =
                Duration::from_secs_f64(bytes as f64 / self.options.scrub_bytes_per_second.max(1) as f64);
            self.pause(time.saturating_sub(begun.elapsed()))?;
            begun = Instant::now();
            if table.file.is_needed() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result.inspect_err(|error| table.file.damage.note(error))
    }

    /// Repeats a check until it succeeds or finds damage, so that a complete pass has omitted nothing.
    fn retry(&self, check: impl Fn() -> Result<(), StateError>) -> ControlFlow<()> {
        while check().is_err_and(|error| !error.is_damage()) {
            self.pause(RETRY_PAUSE)?;
        }
        ControlFlow::Continue(())
    }

    /// Changes the status, or breaks if the pass is interrupted.
    fn report(&self, change: impl FnOnce(&mut ScrubStatus)) -> ControlFlow<()> {
        let mut control = lock(&self.control);
        if control.is_interrupted() {
            return ControlFlow::Break(());
        }
        change(&mut control.status);
        ControlFlow::Continue(())
    }

    /// Waits, or breaks as soon as the pass is interrupted.
    fn pause(&self, time: Duration) -> ControlFlow<()> {
        drop(
            self.interrupted
                .wait_timeout_while(lock(&self.control), time, |control| !control.is_interrupted()),
        );
        self.report(|_| {})
    }
}

/// Compares a file with its length and checksum. `on_read` gets the size of each read, and may end the check.
fn verify_file(
    path: &Path,
    whole: Extent,
    on_read: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<(), StateError> {
    check_length(path, whole.len)?;
    let found = match open_uncached(path).and_then(|file| checksum(&file, whole.len, on_read)) {
        // The file system has no direct I/O, or needs another alignment.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            File::open(path).and_then(|file| checksum(&file, whole.len, on_read))
        }
        other => other,
    };
    match found.map_err(|error| StateError::of_read(path, error))? {
        Some(found) if found != whole.checksum => Err(StateError::damaged(path, "it has a wrong checksum")),
        _ => Ok(()),
    }
}

/// Returns the CRC-32 of a file of `len` bytes. `None` if `on_read` breaks.
fn checksum(
    file: &File,
    len: u64,
    on_read: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> io::Result<Option<u32>> {
    let mut memory = vec![0; PIECE_BYTES + ALIGNMENT];
    let padding = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let piece = &mut memory[padding..][..PIECE_BYTES];
    let mut hasher = crc32fast::Hasher::new();
    let mut offset = 0;
    while offset < len {
        let read = file.read_at(piece, offset)?;
        if read == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        hasher.update(&piece[..read]);
        offset += read as u64;
        if on_read(read as u64).is_break() {
            return Ok(None);
        }
    }
    Ok(Some(hasher.finalize()))
}

#[cfg(target_os = "linux")]
fn open_uncached(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    File::options().read(true).custom_flags(rustix::fs::OFlags::DIRECT.bits() as i32).open(path)
}

/// Other systems have no flag that bypasses pages which are already cached.
#[cfg(not(target_os = "linux"))]
fn open_uncached(path: &Path) -> io::Result<File> {
    File::open(path)
}
