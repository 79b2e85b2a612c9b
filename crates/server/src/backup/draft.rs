//! Data directory of a new cluster's member. It is prepared without a running member.

use crate::engine::InFiles;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, SystemTime};
use std::{fs, io};
use synod_protocols::log::Ticket;
use synod_replica::identity::Identity;
use synod_replica::map::AnyMap;
use synod_replica::{Salvaged, StateMachine};
use synod_runtime::Error;
use synod_service::Machine;
use synod_service::backup::{RevisionBump, Skip};
use synod_storage::key::DirectoryKey;
use synod_storage::state::{FileMap, StateOptions};
use synod_storage::{create_private, keep_etcd_out, sync_directory, sync_parents, write_identity};

/// Files that are not copied: they identify the old directory, or hold no part of the log.
const OWN_FILES: [&str; 7] = ["LOCK", "KEY", "IDENTITY", "IDENTITY.new", "member", "new", "retired"];
/// Beginning of the names of removed segments, which are not copied either.
const SPARE: &[u8] = b"spare";
/// End of the temporary name.
pub(super) const UNFINISHED: &str = ".unfinished";
/// Interval at which a state that is being stored is asked to continue.
const POLL: Duration = Duration::from_millis(20);

/// A data directory under a temporary name. Dropping it removes what is not finished.
pub(super) struct Draft {
    to: PathBuf,
    work: PathBuf,
}

impl Draft {
    /// Begins a directory that will be called `to`, and must not exist. Removes the rest of an earlier
    /// attempt.
    pub(super) fn begin(to: &Path) -> Result<Draft, Error> {
        // Without a slash at the end, which would put the temporary name inside of `to`.
        let to: &Path = &to.components().collect::<PathBuf>();
        let refused = |why: String| Error::Directory { path: to.to_owned(), why };
        if to.exists() {
            return Err(refused("already exists: choose a new directory".to_owned()));
        }
        let work = PathBuf::from(format!("{}{UNFINISHED}", to.display()));
        // A draft is never locked. This may even be the directory that is being recovered.
        if work.join("LOCK").exists() {
            let why = format!("{} is a member's data directory: choose another name", work.display());
            return Err(refused(why));
        }
        if work.exists() {
            fs::remove_dir_all(&work).map_err(|error| {
                refused(format!("the rest of an earlier attempt cannot be removed: {error}"))
            })?;
        }
        Ok(Draft { to: to.to_owned(), work })
    }

    /// Path of the directory until it is finished.
    pub(super) fn path(&self) -> &Path {
        &self.work
    }

    /// Returns a function that converts an I/O error. `doing` describes the failed operation.
    pub(super) fn failed(&self, doing: &'static str) -> impl Fn(io::Error) -> Error + use<> {
        let path = self.to.clone();
        move |error| Error::Directory { path: path.clone(), why: format!("{doing}: {error}") }
    }

    /// Creates the directory's own key.
    pub(super) fn create_key(&self) -> Result<DirectoryKey, Error> {
        DirectoryKey::create(&self.work.join("KEY")).map_err(self.failed("its file KEY cannot be written"))
    }

    /// Gives the directory its identity, an empty log and its name, durably.
    pub(super) fn finish(self, identity: &Identity) -> Result<(), Error> {
        let finish = || {
            let log = self.work.join("log");
            if log.exists() {
                fs::remove_dir_all(&log)?;
            }
            fs::create_dir(&log)?;
            keep_etcd_out(&self.work)?;
            write_identity(&self.work, identity)
        };
        finish().map_err(self.failed("the new directory cannot be completed"))?;
        self.rename()
    }

    /// Gives the directory its name, durably.
    pub(super) fn rename(self) -> Result<(), Error> {
        let rename = || {
            fs::rename(&self.work, &self.to)?;
            sync_directory(parent(&self.to))?;
            sync_parents(parent(&self.to))
        };
        rename().map_err(self.failed("the new directory cannot be completed"))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After a successful end there is nothing under this name.
        let _ = fs::remove_dir_all(&self.work);
    }
}

/// Copies a directory recursively, except for [`OWN_FILES`] and removed segments.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    create_private(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        let target = to.join(entry.file_name());
        if OWN_FILES.iter().any(|own| name == *own) || name.as_encoded_bytes().starts_with(SPARE) {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => copy(&entry.path(), &target)?,
            false => {
                fs::copy(entry.path(), &target)?;
                fs::File::open(&target)?.sync_all()?;
            }
        }
    }
    sync_directory(to)
}

/// Returns the directory that contains a path.
pub(super) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Returns the settings for skipping the ids of a lost history, with the present time.
pub(super) fn skip(bump: Option<RevisionBump>) -> Result<Skip, Error> {
    let clock = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_err(|_| Error::System {
        what: "the time",
        error: io::Error::other("the clock of this machine is before 1970, and must be set first"),
    })?;
    Ok(Skip { clock, bump })
}

/// Completions of [`StateMachine::persist`](synod_replica::StateMachine::persist).
pub(super) type Persisted = mpsc::Receiver<Ticket>;

/// Opens the state in a data directory.
pub(super) fn open_state(path: &Path) -> Result<(Machine, Persisted), String> {
    let (map, persisted) = open_map(path)?;
    Ok((Machine::open(map).map_err(|error| error.to_string())?, persisted))
}

/// Opens the map below the state in a data directory.
pub(super) fn open_map(path: &Path) -> Result<(AnyMap, Persisted), String> {
    let (tell, told) = mpsc::channel();
    let persisted = move |ticket| {
        // Ignore send errors: the draft was given up.
        let _ = tell.send(ticket);
    };
    let map = FileMap::open(path, crate::engine::PREFIXES, StateOptions::default(), persisted);
    let map = map.map_err(|error| error.to_string())?;
    check_intact(&map)?;
    Ok((AnyMap::new(map), told))
}

/// Returns the damage of a map as an error. A damaged map never persists, and no peer can repair this one.
fn check_intact(map: &FileMap) -> Result<(), String> {
    synod_replica::map::StateMap::damage(map).map_or(Ok(()), Err)
}

/// Closes the state after it has persisted [`Salvaged::TICKET`].
pub(super) fn close_state(mut machine: Machine, persisted: &Persisted) -> Result<(), String> {
    let failed = |why: String| format!("the new state cannot be written: {why}");
    loop {
        match persisted.recv_timeout(POLL) {
            Ok(_) => return Ok(()),
            // If an earlier part was still being stored, the state waits for the next call to continue.
            // That call also returns errors.
            Err(RecvTimeoutError::Timeout) => {
                check_intact(&machine.files())?;
                machine.persist(Salvaged::TICKET).map_err(|error| failed(error.to_string()))?;
            }
            Err(RecvTimeoutError::Disconnected) => {
                return Err("the thread that writes the state has ended: see the earlier messages".to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_replica::Stored;
    use synod_replica::map::{OrderedMap, WriteBatch};

    #[test]
    fn a_large_state_is_stored_before_it_is_closed() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("state");
        let (mut map, persisted) = open_map(&path).expect("opened");
        // So much that the state begins to store it at once.
        let mut writes = WriteBatch::default();
        (0..40_u8).for_each(|i| writes.put(vec![b'x', i].into(), vec![i; 1 << 20].into()));
        map.commit(writes).expect("committed");
        let mut machine = Machine::open(map).expect("opened");
        let stored = Stored { replicated: "metadata".into(), own: "log".into() };
        machine.commit(stored.clone()).expect("committed");
        machine.persist(Salvaged::TICKET).expect("begun");
        close_state(machine, &persisted).expect("stored and closed");
        let (machine, _persisted) = open_state(&path).expect("opened again");
        assert_eq!(machine.metadata().expect("readable"), Some(stored));
    }
}
