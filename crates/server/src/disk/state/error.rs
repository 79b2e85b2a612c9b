//! Errors of the state engine, in words for operators.

use std::io;

/// An error of the state's files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StateError {
    /// An error of the operating system, or of a value file. Its text is complete.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a table is damaged: it has a wrong checksum")]
    Checksum,
    #[error("another process uses its files")]
    Locked,
    /// fjall's other errors have only a name.
    #[error("its files are damaged, or cannot be written ({0})")]
    Other(String),
}

impl From<lsm_tree::Error> for StateError {
    fn from(error: lsm_tree::Error) -> StateError {
        match error {
            lsm_tree::Error::Io(error) => StateError::Io(error),
            lsm_tree::Error::ChecksumMismatch { .. } => StateError::Checksum,
            other => StateError::Other(format!("{other:?}")),
        }
    }
}

impl From<fjall::Error> for StateError {
    fn from(error: fjall::Error) -> StateError {
        match error {
            fjall::Error::Io(error) => StateError::Io(error),
            fjall::Error::Storage(error) => error.into(),
            fjall::Error::Locked => StateError::Locked,
            other => StateError::Other(format!("{other:?}")),
        }
    }
}
