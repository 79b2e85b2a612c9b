//! Data directory of a new cluster's member. It is prepared without a running member.

use crate::Error;
use std::path::{Path, PathBuf};
use std::{fs, io};
use synod_replica::identity::Identity;
use synod_storage::key::DirectoryKey;
use synod_storage::{
    create_private, keep_etcd_out, replacement, sync_directory, sync_parents, write_identity,
};

/// Files that are not copied: they identify the old directory, or hold no part of the log.
const OWN_FILES: [&str; 8] =
    ["LOCK", "KEY", "IDENTITY", "IDENTITY.new", "member", "new", "retired", "lost+found"];
/// Beginning of the names of removed segments, which are not copied either.
const SPARE: &[u8] = b"spare";
/// End of the temporary name.
pub const UNFINISHED: &str = ".unfinished";

/// A data directory under a temporary name. Dropping it removes what is not finished.
#[derive(Debug)]
pub struct Draft {
    to: PathBuf,
    work: PathBuf,
}

impl Draft {
    /// Begins a directory that will be called `to`, and must not exist. Removes the rest of an earlier
    /// attempt.
    ///
    /// # Errors
    /// The directory exists, or its temporary name is in use.
    pub fn begin(to: &Path) -> Result<Draft, Error> {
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

    /// Begins a directory like [`Draft::begin`], with a [`copy`] of the data directory `from`.
    ///
    /// # Errors
    /// Also if `to` is inside of `from` without being its [`replacement`], or if the copy fails.
    pub fn copy_of(from: &Path, to: &Path) -> Result<Draft, Error> {
        let draft = Draft::begin(to)?;
        let parent = fs::canonicalize(parent(to));
        if to != from.join(replacement::READY)
            && parent.is_ok_and(|parent| fs::canonicalize(from).is_ok_and(|from| parent.starts_with(from)))
        {
            let why = format!("is inside {}: choose a directory outside of it", from.display());
            return Err(Error::Directory { path: to.to_owned(), why });
        }
        copy(from, draft.path()).map_err(draft.failed("the data cannot be copied"))?;
        Ok(draft)
    }

    /// Path of the directory until it is finished.
    pub fn path(&self) -> &Path {
        &self.work
    }

    /// Returns a function that converts an I/O error. `doing` describes the failed operation.
    pub fn failed(&self, doing: &'static str) -> impl Fn(io::Error) -> Error + use<> {
        let path = self.to.clone();
        move |error| Error::Directory { path: path.clone(), why: format!("{doing}: {error}") }
    }

    /// Creates the directory's own key.
    ///
    /// # Errors
    /// The key cannot be written.
    pub fn create_key(&self) -> Result<DirectoryKey, Error> {
        DirectoryKey::create(&self.work.join("KEY")).map_err(self.failed("its file KEY cannot be written"))
    }

    /// Gives the directory its identity, an empty log and its name, durably.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn finish(self, identity: &Identity) -> Result<(), Error> {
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
    ///
    /// # Errors
    /// The directory cannot be renamed or synced.
    pub fn rename(self) -> Result<(), Error> {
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

/// Copies a directory recursively, except for the files that identify it and removed segments.
///
/// # Errors
/// A file cannot be read or written.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    create_private(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        let target = to.join(entry.file_name());
        if OWN_FILES.iter().any(|own| name == *own)
            || name.as_encoded_bytes().starts_with(SPARE)
            || replacement::is_own(&name)
        {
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
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
