//! Errors of the state engine, in words for operators.

use crate::host::{FileError, FileErrorKind};
use std::fmt::Display;
use std::sync::{Arc, OnceLock};

/// An error of the state's files.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StateError {
    /// An error of the operating system. The files may be intact.
    #[error(transparent)]
    Io(#[from] FileError),
    /// Stored bytes are wrong, missing or unreadable. The text names the file.
    #[error("{0}")]
    Damaged(String),
    /// The bytes are in no cache, and the read must not wait for the disk. The map never returns it.
    #[error("a read would wait for the disk")]
    Uncached,
}

impl StateError {
    /// True if stored bytes are wrong, missing or unreadable.
    pub fn is_damage(&self) -> bool {
        matches!(self, StateError::Damaged(_))
    }

    /// True if the operating system refuses to use files that may be intact.
    pub fn is_denial(&self) -> bool {
        matches!(self.kind(), Some(FileErrorKind::Denied | FileErrorKind::Full))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.kind() == Some(FileErrorKind::Full)
    }

    pub(crate) fn other(text: impl Into<String>) -> StateError {
        FileError { kind: FileErrorKind::Other, text: text.into() }.into()
    }

    pub(crate) fn damaged(path: &str, what: impl Display) -> StateError {
        StateError::Damaged(format!("{path} is damaged: {what}"))
    }

    /// Classifies a failed read. It is damage, unless the process lacks a permission or a resource.
    pub(crate) fn of_read(path: &str, error: FileError) -> StateError {
        match error.kind {
            FileErrorKind::Denied | FileErrorKind::Exhausted => StateError::with_path(path, error),
            FileErrorKind::Missing => StateError::damaged(path, "it is missing"),
            FileErrorKind::Truncated => StateError::damaged(path, "it is truncated"),
            FileErrorKind::Full | FileErrorKind::Other => {
                StateError::damaged(path, format!("it cannot be read: {error}"))
            }
        }
    }

    /// Classifies a failed write. It is damage only if the file or its directory has disappeared.
    pub(crate) fn of_write(path: &str, error: FileError) -> StateError {
        match error.kind {
            FileErrorKind::Missing => StateError::damaged(path, "it is missing"),
            _ => StateError::with_path(path, error),
        }
    }

    fn with_path(path: &str, error: FileError) -> StateError {
        FileError { text: format!("{path}: {error}"), ..error }.into()
    }

    fn kind(&self) -> Option<FileErrorKind> {
        match self {
            StateError::Io(error) => Some(error.kind),
            StateError::Damaged(_) | StateError::Uncached => None,
        }
    }
}

/// The first damage of one state. All its files and versions share it. An installed state has a new one.
#[derive(Clone, Default)]
pub(crate) struct Damage(Arc<OnceLock<String>>);

impl Damage {
    pub(crate) fn get(&self) -> Option<&String> {
        self.0.get()
    }

    /// Returns the damage as an error.
    pub(crate) fn check(&self) -> Result<(), StateError> {
        self.get().map_or(Ok(()), |text| Err(StateError::Damaged(text.clone())))
    }

    /// Records `error` if it is the first damage.
    pub(crate) fn note(&self, error: &StateError) {
        if let StateError::Damaged(text) = error {
            self.0.get_or_init(|| text.clone());
        }
    }

    pub(crate) fn is_of_same_state(&self, other: &Damage) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
