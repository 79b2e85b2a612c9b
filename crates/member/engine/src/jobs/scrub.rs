//! Verification of whole files against the root: in the background, and for a stopped member.
//!
//! Reads verify only the bytes that they need. Scrubbing finds damage in the others while peers still have
//! intact copies. It bypasses the page cache, so it sees the disk and evicts nothing.

use super::{AT_ONCE, Pause, Shared};
use crate::error::StateError;
use crate::host::{Files, Job};
use crate::lock;
use crate::options::StateOptions;
use crate::tree::file::check_length;
use crate::tree::root::{COPIES, Copies};
use crate::tree::table::{Descriptor, Table};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Size of one read, in bytes.
const PIECE_BYTES: u64 = 256 << 10;
/// Size of the files beyond which the pause after a pass grows in proportion, in bytes. So a large state is
/// read no faster on average than a small one.
const BYTES_PER_INTERVAL: u64 = 512 << 20;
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

/// Verifies all files of a state, and changes nothing. Its member must not run. Calls `progress`
/// with the bytes that are done, and their total.
///
/// # Errors
/// Errors of the operating system that are no damage, such as a missing permission.
pub fn verify(files: &dyn Files, progress: &mut dyn FnMut(u64, u64)) -> Result<Verified, StateError> {
    let Copies { mut valid, mut problems, .. } = Copies::read(files)?;
    let Some(root) = valid.pop() else {
        return Ok(Verified { files: problems.len() as u64, bytes: 0, problems });
    };
    let bytes = root.descriptors().map(|file| file.whole.len).sum();
    let mut done = 0;
    for file in root.descriptors() {
        let mut check = FileCheck::default();
        loop {
            match check.read_piece(files, file) {
                Ok(_) if check.is_done => break,
                Ok(_) => progress(done + check.offset, bytes),
                Err(StateError::Damaged(problem)) => break problems.push(problem),
                Err(error) => return Err(error),
            }
        }
        done += file.whole.len;
        progress(done, bytes);
    }
    Ok(Verified { files: (COPIES.len() + root.descriptors().count()) as u64, bytes, problems })
}

/// State that the scrubbing job shares with the map.
#[derive(Default)]
pub(crate) struct ScrubControl {
    pub(crate) status: ScrubStatus,
    must_restart: bool,
}

impl Shared {
    /// Abandons the current pass, and begins another. Returns the number of passes after that one.
    pub(crate) fn restart_scrub(&self) -> u64 {
        let mut control = lock(&self.scrub);
        control.must_restart = true;
        self.wake(Job::Scrub);
        control.status.passes + 1
    }
}

pub(super) struct Scrubber {
    shared: Arc<Shared>,
    options: StateOptions,
    /// The files that the current pass has yet to verify, the next one last, each with its size. A pass takes
    /// long, so it must not keep obsolete files on the disk. `None` between two passes.
    left: Option<Vec<(Weak<Table>, u64)>>,
    check: FileCheck,
}

impl Scrubber {
    pub(super) fn new(shared: Arc<Shared>, options: StateOptions) -> Scrubber {
        Scrubber { shared, options, left: None, check: FileCheck::default() }
    }

    pub(super) fn step(&mut self) -> Pause {
        let must_restart = std::mem::take(&mut lock(&self.shared.scrub).must_restart);
        let mut left = self.left.take().filter(|_| !must_restart).unwrap_or_else(|| self.begin_pass());
        let pause = match left.last() {
            // A complete pass must omit nothing.
            Some((table, _)) => self.scrub_piece(table).unwrap_or(Some(RETRY_PAUSE)),
            None => return self.end_pass(),
        };
        if self.check.is_done {
            self.check = FileCheck::default();
            left.pop();
        }

        let status = &mut lock(&self.shared.scrub).status;
        let left_bytes: u64 = left.iter().map(|(_, bytes)| bytes).sum();
        status.pass_bytes_done = status.pass_bytes - left_bytes + self.check.offset;
        self.left = Some(left);
        pause
    }

    fn begin_pass(&mut self) -> Vec<(Weak<Table>, u64)> {
        let version = self.shared.tree.current();
        let mut tables =
            Vec::from_iter(version.tables().map(|table| (Arc::downgrade(table), table.descriptor.whole.len)));
        tables.reverse();
        self.check = FileCheck::default();

        let status = &mut lock(&self.shared.scrub).status;
        status.pass_bytes = tables.iter().map(|(_, bytes)| bytes).sum();
        status.pass_bytes_done = 0;
        tables
    }

    /// Verifies the next piece of a table. Damage is recorded, and is no error.
    fn scrub_piece(&mut self, table: &Weak<Table>) -> Result<Pause, StateError> {
        let Some(table) = table.upgrade().filter(|table| table.file.is_needed()) else {
            self.check.is_done = true;
            return Ok(AT_ONCE);
        };
        let tree = &self.shared.tree;
        let begun = tree.now();
        match self.check.read_piece(&*tree.dir.files, &table.descriptor) {
            Ok(bytes) => {
                lock(&self.shared.scrub).status.bytes_total += bytes;
                let nanos = bytes * 1_000_000_000 / self.options.scrub_bytes_per_second.max(1);
                Ok(Some(Duration::from_nanos(nanos).saturating_sub(tree.now() - begun)))
            }
            Err(error) if error.is_damage() => {
                table.file.damage.note(&error);
                self.check.is_done = true;
                Ok(AT_ONCE)
            }
            Err(error) => Err(error),
        }
    }

    /// Verifies the root. It comes last, because it must not be healed if other files are damaged.
    fn end_pass(&mut self) -> Pause {
        if self.shared.tree.heal_root().is_err_and(|error| !error.is_damage()) {
            self.left = Some(Vec::new());
            return Some(RETRY_PAUSE);
        }
        let mut control = lock(&self.shared.scrub);
        control.status.passes += u64::from(!control.must_restart);
        let intervals = (control.status.pass_bytes / BYTES_PER_INTERVAL).max(1);
        Some(self.options.scrub_interval.saturating_mul(intervals.try_into().unwrap_or(u32::MAX)))
    }
}

/// A comparison of a file with its length and checksum.
#[derive(Default)]
struct FileCheck {
    offset: u64,
    checksum: crc32fast::Hasher,
    is_done: bool,
}

impl FileCheck {
    /// Returns the number of bytes that it has read.
    fn read_piece(&mut self, files: &dyn Files, file: &Descriptor) -> Result<u64, StateError> {
        let name = file.name.text();
        if self.offset == 0 {
            check_length(files, &name, file.whole.len)?;
        }
        let len = PIECE_BYTES.min(file.whole.len - self.offset);
        let piece = files.read_uncached(&name, self.offset, len as usize);
        self.checksum.update(&piece.map_err(|error| StateError::of_read(&files.path(&name), error))?);
        self.offset += len;

        self.is_done = self.offset == file.whole.len;
        if self.is_done && self.checksum.clone().finalize() != file.whole.checksum {
            return Err(StateError::damaged(&files.path(&name), "it has a wrong checksum"));
        }
        Ok(len)
    }
}
