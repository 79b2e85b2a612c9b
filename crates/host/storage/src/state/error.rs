//! Errors of the state engine, in words for operators.

use rustix::io::Errno;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// An error of the state's files.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// An error of the operating system. The files may be intact.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Stored bytes are wrong, missing or unreadable. The text names the file.
    #[error("{0}")]
    Damaged(String),
    /// The files have the format of an earlier version.
    #[error(
        "it has the format of an earlier version of Synod. Save a backup with that version, and restore it \
         with this one"
    )]
    OldFormat,
}

impl StateError {
    /// True if stored bytes are wrong, missing or unreadable.
    pub fn is_damage(&self) -> bool {
        matches!(self, StateError::Damaged(_))
    }

    /// True if the operating system refuses to use files that may be intact.
    pub fn is_denial(&self) -> bool {
        use ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        matches!(self, StateError::Io(error)
            if matches!(error.kind(), PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull))
    }

    pub(super) fn is_full(&self) -> bool {
        matches!(self, StateError::Io(error)
            if matches!(error.kind(), ErrorKind::QuotaExceeded | ErrorKind::StorageFull))
    }

    pub(super) fn damaged(path: &Path, what: impl Display) -> StateError {
        StateError::Damaged(format!("{} is damaged: {what}", path.display()))
    }

    /// Classifies a failed read. It is damage, unless the process lacks a permission or a resource.
    pub(super) fn of_read(path: &Path, error: io::Error) -> StateError {
        match Errno::from_io_error(&error) {
            Some(Errno::ACCESS | Errno::PERM | Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::INTR) => {
                StateError::with_path(path, &error)
            }
            Some(Errno::NOENT) => StateError::damaged(path, "it is missing"),
            _ if error.kind() == ErrorKind::UnexpectedEof => StateError::damaged(path, "it is truncated"),
            _ => StateError::damaged(path, format!("it cannot be read: {error}")),
        }
    }

    /// Classifies a failed write. It is damage only if the file or its directory has disappeared.
    pub(super) fn of_write(path: &Path, error: io::Error) -> StateError {
        match error.kind() {
            ErrorKind::NotFound => StateError::damaged(path, "it is missing"),
            _ => StateError::with_path(path, &error),
        }
    }

    fn with_path(path: &Path, error: &io::Error) -> StateError {
        io::Error::new(error.kind(), format!("{}: {error}", path.display())).into()
    }

    /// Returns an error of the same kind, with the same text.
    pub(super) fn duplicate(&self) -> StateError {
        match self {
            StateError::Io(error) => io::Error::new(error.kind(), error.to_string()).into(),
            StateError::Damaged(text) => StateError::Damaged(text.clone()),
            StateError::OldFormat => StateError::OldFormat,
        }
    }
}

/// The first damage of one state. All its files and versions share it. An installed state has a new one.
#[derive(Clone, Default)]
pub(super) struct Damage(Arc<OnceLock<String>>);

impl Damage {
    pub(super) fn get(&self) -> Option<&String> {
        self.0.get()
    }

    /// Returns the damage as an error.
    pub(super) fn check(&self) -> Result<(), StateError> {
        self.get().map_or(Ok(()), |text| Err(StateError::Damaged(text.clone())))
    }

    /// Records `error` if it is the first damage.
    pub(super) fn note(&self, error: &StateError) {
        if let StateError::Damaged(text) = error {
            self.0.get_or_init(|| text.clone());
        }
    }

    pub(super) fn is_of_same_state(&self, other: &Damage) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_sector_is_damage_and_a_missing_permission_or_descriptor_is_not() {
        let is_damage = |errno: Errno| StateError::of_read(Path::new("file"), errno.into()).is_damage();
        assert_eq!([Errno::IO, Errno::ACCESS, Errno::MFILE].map(is_damage), [true, false, false]);
    }
}
