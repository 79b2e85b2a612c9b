//! The agent's data directory, which has its file and a lock.

use super::AgentError;
use bytes::Bytes;
use std::cell::RefCell;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_consul::agent::{AgentFile, FileError, Runner, Start};
use synod_storage::{create_private, sync_directory, sync_parents};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

const NAME: &str = "AGENT";

/// The writer of the file.
pub(super) struct Store {
    directory: PathBuf,
    /// The content that is not durable yet, because its write has failed or is in progress.
    unsaved: Arc<Mutex<Option<Bytes>>>,
    /// True if the directory had no file at the start.
    pub(super) is_new: bool,
    _lock: File,
}

impl Store {
    /// Locks the directory, and reads the file.
    pub(super) fn open(directory: &Path, start: Start) -> Result<(Store, AgentFile), AgentError> {
        let failed = |source| AgentError::Directory { path: directory.to_owned(), source };
        create_private(directory).and_then(|()| sync_parents(directory)).map_err(failed)?;
        let lock = File::open(directory).map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => failed(io::Error::other("another agent uses it")),
            TryLockError::Error(error) => failed(error),
        })?;

        let path = directory.join(NAME);
        let content = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            content => Some(content.map_err(failed)?.into()),
        };
        let is_new = content.is_none();
        let file = AgentFile::open(content, start).map_err(|source| AgentError::File { path, source })?;
        Ok((Store { directory: directory.to_owned(), unsaved: Arc::default(), is_new, _lock: lock }, file))
    }

    /// Makes all changes so far durable. Concurrent calls share a write.
    pub(super) async fn save(&self, runner: &RefCell<Runner>) -> Result<(), AgentError> {
        let mut unsaved = Arc::clone(&self.unsaved).lock_owned().await;
        let newer = runner.borrow_mut().take_unsaved();
        *unsaved = newer.or(unsaved.take());
        let Some(content) = unsaved.clone() else { return Ok(()) };

        let directory = self.directory.clone();
        // The thread keeps the lock even if this future is dropped, so that writes never overlap.
        let written = spawn_blocking(move || write(&directory, &content).map(|()| *unsaved = None)).await;
        written
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|source| AgentError::Directory { path: self.directory.clone(), source })
    }
}

/// Refuses to abandon the registrations in a directory that the agent has used under another name.
pub(super) fn check_former(directory: &Path, start: Start) -> Result<(), AgentError> {
    let path = directory.join(NAME);
    let is_unused = File::open(directory).is_ok_and(|lock| lock.try_lock_shared().is_ok());
    match AgentFile::open(fs::read(&path).ok().filter(|_| is_unused).map(Bytes::from), start) {
        Err(source @ FileError::OtherNode(_)) => Err(AgentError::File { path, source }),
        _ => Ok(()),
    }
}

fn write(directory: &Path, content: &[u8]) -> io::Result<()> {
    let draft = directory.join(NAME).with_extension("new");
    // The content has the tickets of applications, and the hashes of their tokens.
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(draft, directory.join(NAME))?;
    sync_directory(directory)
}
