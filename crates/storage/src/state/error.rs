//! Errors of the state engine, in words for operators.

use std::io::{self, ErrorKind};

/// An error of the state's files.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// An error of the operating system, or of a value file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The tree's files contain something that fjall did not write. Its errors do not name the file.
    #[error("a file of its tables is damaged: {0}")]
    Tables(String),
    /// A file that refers to others is missing or wrong. Its name is relative to the state's directory.
    #[error("`{name}` {problem}. No data was deleted")]
    File {
        /// Name of the file.
        name: String,
        /// The defect, beginning with a verb.
        problem: String,
    },
    /// Another process has opened the state.
    #[error("another process uses its files")]
    Locked,
    /// fjall refuses writes after a failed one.
    #[error("an earlier write to its files has failed")]
    Poisoned,
}

impl StateError {
    pub(super) fn missing(name: &str) -> StateError {
        StateError::File { name: name.to_owned(), problem: "is missing".to_owned() }
    }

    /// True if stored bytes are wrong or missing, so that another attempt would fail too.
    pub fn is_damage(&self) -> bool {
        match self {
            StateError::Io(error) => {
                matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
            }
            StateError::Tables(_) | StateError::File { .. } => true,
            StateError::Locked | StateError::Poisoned => false,
        }
    }

    /// True if the operating system refuses to use files that may be intact.
    pub fn is_denial(&self) -> bool {
        use ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        matches!(self, StateError::Io(error)
            if matches!(error.kind(), PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull))
    }
}

impl From<lsm_tree::Error> for StateError {
    fn from(error: lsm_tree::Error) -> StateError {
        match error {
            // A damaged offset or length leads outside the file.
            lsm_tree::Error::Io(error)
                if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::UnexpectedEof) =>
            {
                StateError::Tables(error.to_string())
            }
            lsm_tree::Error::Io(error) => StateError::Io(error),
            lsm_tree::Error::ChecksumMismatch { .. } => StateError::Tables("it has a wrong checksum".into()),
            lsm_tree::Error::Unrecoverable => StateError::Tables("it is missing or unreadable".into()),
            other => StateError::Tables(format!("fjall reports {other:?}")),
        }
    }
}

impl From<fjall::Error> for StateError {
    fn from(error: fjall::Error) -> StateError {
        match error {
            fjall::Error::Io(error) => StateError::Io(error),
            fjall::Error::Storage(error) => error.into(),
            fjall::Error::Locked => StateError::Locked,
            fjall::Error::Poisoned => StateError::Poisoned,
            other => StateError::Tables(format!("fjall reports {other:?}")),
        }
    }
}
