//! Errors of a data directory.

use std::path::PathBuf;

/// Reason why a data directory cannot be used. The message says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// A file is missing, damaged or not accessible.
    #[error("the data directory {}: {why}", path.display())]
    Unusable {
        /// The data directory.
        path: PathBuf,
        /// The reason, and what to do.
        why: String,
    },
    /// Another process uses the data directory.
    #[error("the data directory {} is in use by {owner}: stop that process, or choose another directory for \
        this member", path.display())]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The process that holds the lock.
        owner: String,
    },
    /// The data directory belongs to another cluster, member or protocol.
    #[error("the data directory {} belongs to {what}: correct the option, or choose another \
        directory", path.display())]
    Foreign {
        /// The data directory.
        path: PathBuf,
        /// The owner found, and the one that was expected.
        what: String,
    },
    /// The data directory has a format that this version cannot read.
    #[error("the data directory {} has format {found}, but this version of Synod reads format {read}. Start \
        the version that wrote it. If that is an earlier one, save a snapshot with it, and restore that with \
        this version: see `synod snapshot --help`", path.display())]
    Format {
        /// The data directory.
        path: PathBuf,
        /// The format found.
        found: String,
        /// The format that this program reads.
        read: &'static str,
    },
    /// The directory is empty, but the member has started before.
    #[error("the data directory {} has no log, although this member has started before: its disk was lost. \
        If the original directory still exists, start the member with it. Otherwise replace the member: run \
        `synod member replace NAME`, then the command that it prints. If a majority of the members is lost, \
        see `synod recover --help`", path.display())]
    Blank {
        /// The data directory.
        path: PathBuf,
    },
}
