//! Errors that prevent a member from starting, or stop it.

use std::path::PathBuf;
use synod_replica::identity::replace_command;
use synod_storage::{Directory, DirectoryError};

/// An error that prevents a member from starting, or stops it. The message says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration is invalid.
    #[error("{}", .0.join("\n"))]
    Config(Vec<String>),
    /// The data directory cannot be used.
    #[error("the data directory {}: {why}", path.display())]
    Directory {
        /// The data directory.
        path: PathBuf,
        /// The reason, and what to do.
        why: String,
    },
    /// The data directory is locked, blank, or belongs to another member or version.
    #[error(transparent)]
    Storage(DirectoryError),
    /// At an earlier start, a peer proved that the data directory had lost data.
    #[error("another member has proved that the data directory {} lost data, so the member cannot start with \
        it. If a newer directory exists, start the member with that one. Otherwise replace the member: run \
        `synod member replace NAME`, then the command that it prints", path.display())]
    Refused {
        /// The data directory.
        path: PathBuf,
    },
    /// The cluster already exists and did not admit this data directory.
    #[error("the data directory {} is empty, but the cluster already exists: {why}", path.display())]
    NotAdmitted {
        /// The data directory.
        path: PathBuf,
        /// The reason, and what to do.
        why: String,
    },
    /// A peer proved that the data directory lost data that this member had acknowledged.
    #[error("{name} stops, because {peer} has proof of lost data: {why}. If a newer data directory exists, \
        start {name} with that one. Otherwise replace the member: run `{}`, then the command that it prints. \
        Do not start {name} with {} again", replace_command(name), path.display())]
    Distrusted {
        /// The member.
        name: String,
        /// Its data directory.
        path: PathBuf,
        /// The peer.
        peer: String,
        /// The proof.
        why: String,
    },
    /// The log has unreadable records that may have been acknowledged.
    #[error("the log in {} is damaged, and the member cannot start without the unreadable records: {what}. \
        Nothing was changed. If files of this directory were moved, move them back. Otherwise replace the \
        member: run `synod member replace NAME`, then the command that it prints. If a majority of the \
        members is lost, see `synod recover --help`", path.display())]
    Damaged {
        /// The data directory.
        path: PathBuf,
        /// Position and kind of the damage.
        what: String,
    },
    /// Cannot listen on an address.
    #[error("cannot listen on {address} for {what}: {why}")]
    Listen {
        /// The address.
        address: String,
        /// Purpose of the address.
        what: &'static str,
        /// The reason, and what to do.
        why: String,
    },
    /// The state engine failed, or the state contradicts the log.
    #[error("the state in {}: {why}. {remedy}", path.display())]
    State {
        /// Directory of the state.
        path: PathBuf,
        /// The reason.
        why: String,
        /// Recommended action.
        remedy: &'static str,
    },
    /// A fatal failure while the member ran, such as a disk failure.
    #[error(
        "this member stopped: {0}. Acknowledged writes are safe while a majority of the members keep their \
         disks. Fix the cause, and start the member again"
    )]
    Fatal(String),
    /// The member was removed from the cluster.
    #[error(
        "{name} was removed from the cluster and stops. It cannot use its data directory {} again. To bring \
         it back, add it as a new member (`synod member add`), and start it with an empty \
         directory", path.display()
    )]
    Removed {
        /// Name of the member.
        name: String,
        /// Its data directory, which is no longer used.
        path: PathBuf,
    },
    /// A snapshot file cannot be used.
    #[error("the snapshot {} {why}", path.display())]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// The reason, and what to do. Begins with a verb.
        why: String,
    },
    /// Another system call failed.
    #[error("the operating system did not provide {what}: {error}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error.
        error: std::io::Error,
    },
}

impl Error {
    /// Creates the error for a failure of the state in `directory`, with the remedy that its log allows.
    pub fn of_state(directory: &Directory, why: String) -> Error {
        Error::State { path: directory.state(), why, remedy: directory.state_remedy() }
    }
}

impl From<DirectoryError> for Error {
    fn from(error: DirectoryError) -> Error {
        match error {
            DirectoryError::Unusable { path, why } => Error::Directory { path, why },
            other => Error::Storage(other),
        }
    }
}
