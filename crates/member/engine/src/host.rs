//! The interface between the engine and its host: files, clocks and the scheduling of background work.

use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use synod_protocols::log::Ticket;

/// The directory of a state. Files are written once, from the beginning to the end.
///
/// Reads see each change at once. A crash may lose any of the bytes that were appended since the last
/// [`Files::sync`] of their file, and any subset of the creations, renames and removals since the last
/// [`Files::sync_directory`]. Each rename is atomic.
#[expect(clippy::missing_errors_doc, reason = "each method returns the errors of the operating system")]
pub trait Files: Send + Sync {
    /// Returns the path of a file for messages, or that of the directory for an empty name.
    fn path(&self, name: &str) -> String;

    /// Creates the directory durably, unless it exists.
    fn create_directory(&self) -> Result<(), FileError>;

    /// Returns the names in the directory, in any order.
    fn list(&self) -> Result<Vec<String>, FileError>;

    /// Returns the length of a file, in bytes.
    fn len(&self, name: &str) -> Result<u64, FileError>;

    /// Reads exactly `len` bytes. The file may stay open until [`Files::close`].
    fn read(&self, name: &str, offset: u64, len: usize) -> Result<Bytes, FileError>;

    /// Same as [`Files::read`], but returns `None` instead of waiting for the disk, if the system can tell.
    /// It then begins to fetch the bytes, so that a later read waits less.
    fn read_cached(&self, name: &str, offset: u64, len: usize) -> Result<Option<Bytes>, FileError>;

    /// Same as [`Files::read`], but it bypasses caches if possible. `offset` is a multiple of 4,096.
    fn read_uncached(&self, name: &str, offset: u64, len: usize) -> Result<Bytes, FileError>;

    /// Creates an empty file in place of any other with this name. It stays open until [`Files::close`].
    fn create(&self, name: &str) -> Result<(), FileError>;

    /// Appends to a file that was created and not closed.
    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError>;

    /// Makes the contents of such a file durable, but not its name.
    fn sync(&self, name: &str) -> Result<(), FileError>;

    /// Releases the resources of a file, if it has any.
    fn close(&self, name: &str);

    /// Renames a closed file, in place of any other with the new name.
    fn rename(&self, from: &str, to: &str) -> Result<(), FileError>;

    /// Removes a closed file.
    fn remove(&self, name: &str) -> Result<(), FileError>;

    /// Makes the names in the directory durable.
    fn sync_directory(&self) -> Result<(), FileError>;

    /// Returns the free space of the disk in bytes, or `None` if that is unknown.
    fn free_bytes(&self) -> Option<u64>;
}

/// A failed operation on [`Files`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct FileError {
    /// The cause, as far as it matters to the engine.
    pub kind: FileErrorKind,
    /// The message of the operating system.
    pub text: String,
}

/// Cause of a [`FileError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileErrorKind {
    /// The file or its directory does not exist.
    Missing,
    /// A read goes beyond the end of the file.
    Truncated,
    /// The disk or the user's quota is full.
    Full,
    /// The process lacks a permission, or the file system is read-only.
    Denied,
    /// The process lacks file descriptors or memory for now.
    Exhausted,
    /// Any other cause, such as an unreadable sector.
    Other,
}

/// Background work of the engine. It consists of steps, which may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Job {
    /// Flushes memtables, collects the garbage of value files, and writes received snapshots.
    Flush,
    /// Merges tables, and reclaims the space of dead pairs.
    Merge,
    /// Verifies all files.
    Scrub,
    /// Reads views for digests and snapshots.
    Read,
    /// Removes obsolete files.
    Trash,
}

impl Job {
    /// All jobs, in the order of their discriminants.
    pub const ALL: [Job; 5] = [Job::Flush, Job::Merge, Job::Scrub, Job::Read, Job::Trash];
}

/// Makes one step of a job. Returns the pause before its next one, or `None` if it waits to be woken.
///
/// Steps of different jobs may run at the same time as each other, and as calls of the map.
pub type Step = Arc<dyn Fn(Job) -> Option<Duration> + Send + Sync>;

/// Runs the jobs of one map, and provides its clocks.
pub trait Scheduler: Send + Sync {
    /// Begins to run all jobs.
    ///
    /// # Errors
    /// Fails if the operating system has no resources for them.
    fn start(&self, step: Step) -> Result<(), FileError>;

    /// Ends the current or the next pause of a job.
    fn wake(&self, job: Job);

    /// Blocks the map's caller until a step has ended since the last call, or for a fraction of a second.
    fn wait(&self);

    /// Waits for the running steps unless the disk `is_stuck`, and drops the [`Step`].
    fn stop(&self, is_stuck: &dyn Fn() -> bool);

    /// Reads a monotonic clock.
    fn now(&self) -> Duration;

    /// Returns the time since 1970. A wrong one costs only speed.
    fn wall_clock(&self) -> Duration;

    /// Reports that a call of `StateMap::persist` is complete.
    fn on_persisted(&self, ticket: Ticket);
}
