//! The error type.

use std::io;
use std::path::PathBuf;

/// Reason why a power loss cannot be simulated faithfully.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file was changed by a call whose data is not in the trace.
    #[error("{path} is written through {method}, which cannot be followed. Configure plain writes instead")]
    Untraceable {
        /// The file.
        path: PathBuf,
        /// The system call or mechanism.
        method: String,
    },
    /// The program submits I/O through a queue, which hides both writes and syncs.
    #[error("the program uses {0}, which cannot be followed. Turn its asynchronous I/O off")]
    AsynchronousIo(&'static str),
    /// A file exists only in the directory, or only in the model.
    #[error("{0} was created or removed in a way that cannot be followed. Check that no other process does")]
    NameMismatch(PathBuf),
    /// A file's contents differ from the model. That can also happen by chance: databases keep appending to
    /// a log buffer while it is written, so the kernel may copy newer bytes than `strace` did.
    #[error("{0} has contents that the trace does not explain. Check that no other process writes to it")]
    ContentMismatch(PathBuf),
    /// The program keeps data where the power loss does not reach it.
    #[error("the program keeps {0} outside its data directory. Move it there")]
    Outside(PathBuf),
    /// The files exceed this number of bytes, which are all kept in memory.
    #[error("the data directory is larger than {} MiB. Configure smaller files", .0 >> 20)]
    TooLarge(u64),
    /// A line of the trace, given by its beginning, has an unknown format.
    #[error("cannot parse the trace at `{0}`. Use strace 5.15 or later")]
    Syntax(String),
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
}
