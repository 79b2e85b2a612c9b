//! A member's data directory.
//!
//! ```text
//! DIR/LOCK               lock file (flock); holds the process id of the owner
//! DIR/KEY                private key of this directory; created first, never copied
//! DIR/IDENTITY           cluster and member, as text; written when the member starts for the first time
//! DIR/DISPUTED           the directory's public key, and why its cluster must not run; usually absent
//! DIR/member             a note in the place of etcd's directory, so that etcd cannot start here
//! DIR/log/00000001.log   segments of the replicated log, preallocated
//! DIR/log/spare*         removed segments that will be reused
//! DIR/KEYSPACES          weak keyspaces that the member has taken part in, as text
//! DIR/keyspaces/ID/      log segments of a weak keyspace
//! DIR/state/             files of the state engine; can be rebuilt while the log is complete
//! ```

pub mod replacement;

use crate::DirectoryError;
use crate::key::DirectoryKey;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use synod_replica::identity::{Admission, DATA_FORMAT, Identity, IdentityError, LogState};

/// Maximum number of levels of directories below `DIR/state`.
const DEPTH_MAX: usize = 3;

/// Prefix of the name of an embedded cluster. It keeps replicas apart from members and data of `synod serve`.
pub const EMBEDDED_PREFIX: &str = "program/";

/// The member that opens a data directory.
#[derive(Clone, Copy, Debug)]
pub struct Owner<'a> {
    /// Name of the cluster.
    pub cluster: &'a str,
    /// Name of the consensus protocol.
    pub protocol: &'a str,
    /// Name of the member.
    pub member: &'a str,
    /// True if the member has started before. A blank directory is then refused.
    pub has_started: bool,
}

/// A data directory, locked by this process until the value is dropped.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    _lock: Lock,
    key: DirectoryKey,
    identity: Option<Identity>,
}

impl Directory {
    /// Locks a directory, creating it if it does not exist. Checks that it is blank or belongs to `owner`.
    ///
    /// # Errors
    /// Fails if the directory cannot be written, is locked by another process, is damaged, or has data that
    /// this member must not use, such as another member's or etcd's.
    pub fn open(path: &Path, owner: Owner<'_>) -> Result<Directory, DirectoryError> {
        let path = path.to_owned();
        let refused = |why: String| DirectoryError::Unusable { path: path.clone(), why };
        let unwritable = |error: io::Error| {
            refused(format!(
                "cannot be created or written ({error}): correct its permissions, or choose another \
                 directory with data-dir"
            ))
        };
        if has_etcd_data(&path) && !replacement::is_pending(&path) {
            let advice = if path.join("IDENTITY").exists() { MIXED } else { IMPORT };
            return Err(refused(advice.to_owned()));
        }
        create_private(&path).map_err(unwritable)?;
        let lock = lock(&path)?;
        replacement::complete(&path, &lock).map_err(unwritable)?;
        create_private(&path.join("log")).map_err(unwritable)?;
        sync_everything(&path).map_err(|error| {
            refused(format!("cannot be synced ({error}): check its disk and its permissions"))
        })?;
        let identity = match fs::read(path.join("IDENTITY")) {
            Ok(bytes) => Some(parse(&path, &bytes)?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(refused(format!("its file IDENTITY cannot be read: {error}"))),
        };
        let key = DirectoryKey::read(&path.join("KEY"))
            .map_err(|error| refused(format!("its file KEY cannot be read: {error}. {REPLACE}")))?;
        if let Some(identity) = &identity {
            check(&path, identity, owner)?;
        }
        let admitted = identity.as_ref().and_then(Identity::record).map(|record| record.admission);
        if key.as_ref().is_some_and(|key| admitted.is_some_and(|by| by != Admission::Key(key.public()))) {
            return Err(refused(format!("its file KEY belongs to another data directory. {REPLACE}")));
        }
        // Such a directory is also the rest of an interrupted `synod recover` or `synod snapshot restore`.
        if identity.is_none() && has_data(&path).map_err(unwritable)? {
            return Err(refused(format!("it contains data, but no file IDENTITY. {REPLACE}")));
        }
        let key = match (key, &identity) {
            (Some(key), _) => key,
            (None, Some(_)) => return Err(refused(format!("its file KEY is missing. {REPLACE}"))),
            (None, None) if owner.has_started => return Err(DirectoryError::Blank { path }),
            (None, None) => DirectoryKey::create(&path.join("KEY"))
                .and_then(|key| sync_directory(&path).map(|()| key))
                .map_err(unwritable)?,
        };
        if let Some(why) = dispute(&path, &key) {
            return Err(refused(why));
        }
        keep_etcd_out(&path).map_err(unwritable)?;
        Ok(Directory { path, _lock: lock, key, identity })
    }

    /// Returns the identity of the owning member, or `None` while the directory is blank.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// Returns the key pair of this directory.
    pub fn key(&self) -> &DirectoryKey {
        &self.key
    }

    /// Returns the path of this directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the log's segments.
    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Returns the directory of the state.
    pub fn state(&self) -> PathBuf {
        self.path.join("state")
    }

    /// Returns the advice for a failure of the state: to rebuild it if the log may be complete, and to
    /// replace the member otherwise.
    pub fn state_remedy(&self) -> &'static str {
        // A member that joined later usually began with a snapshot.
        let is_founder = self.identity.as_ref().is_none_or(Identity::is_founder);
        let is_whole = is_founder && self.log().join("00000001.log").exists();
        if is_whole { REBUILD } else { REPLACE }
    }

    /// Assigns the directory to a member, durably.
    ///
    /// # Errors
    /// Fails if the file IDENTITY cannot be written or synced.
    pub fn adopt(&mut self, identity: Identity) -> Result<(), DirectoryError> {
        write_identity(&self.path, &identity).map_err(|error| DirectoryError::Unusable {
            path: self.path.clone(),
            why: format!("its file IDENTITY cannot be written: {error}"),
        })?;
        self.identity = Some(identity);
        Ok(())
    }

    /// Writes the file IDENTITY again and returns true, if it is damaged or missing.
    ///
    /// # Errors
    /// Fails if the file IDENTITY cannot be written or synced.
    pub fn heal_identity(&self) -> io::Result<bool> {
        let Some(identity) = &self.identity else { return Ok(false) };
        let found = fs::read(self.path.join("IDENTITY"));
        if found.is_ok_and(|bytes| bytes == identity.to_text().as_bytes()) {
            return Ok(false);
        }
        write_identity(&self.path, identity).map(|()| true)
    }

    /// Writes the file KEY again and returns true, if it is damaged or missing.
    ///
    /// # Errors
    /// Fails if the file cannot be written or synced.
    pub fn heal_key(&self) -> io::Result<bool> {
        let path = self.path.join("KEY");
        if matches!(DirectoryKey::read(&path), Ok(Some(found)) if found.public() == self.key.public()) {
            return Ok(false);
        }
        self.key.write(&path)?;
        sync_directory(&self.path).map(|()| true)
    }

    /// Records durably that the member has started and written to its log. From now on an empty log means
    /// data loss.
    ///
    /// # Errors
    /// Fails if the file IDENTITY cannot be written or synced.
    pub fn mark_started(&mut self) -> Result<(), DirectoryError> {
        self.mark(LogState::Started)
    }

    /// Records durably that a peer proved data loss in this directory. The member never starts on it again.
    ///
    /// # Errors
    /// Fails if the file IDENTITY cannot be written or synced.
    pub fn mark_refused(&mut self) -> Result<(), DirectoryError> {
        self.mark(LogState::Refused)
    }

    /// Records durably that this directory holds a second cluster by mistake. It is then refused with the
    /// reason `why`, until an operator deletes the file.
    ///
    /// # Errors
    /// Fails if the file DISPUTED cannot be written or synced.
    pub fn mark_disputed(&self, why: &str) -> io::Result<()> {
        let mut file = File::create(self.path.join("DISPUTED"))?;
        file.write_all(format!("{}\n{why}\n", self.key.public()).as_bytes())?;
        file.sync_all()?;
        sync_directory(&self.path)
    }

    /// Records durably that the member was removed. It never starts on this directory again.
    ///
    /// # Errors
    /// Fails if the file IDENTITY cannot be written or synced.
    pub fn mark_removed(&mut self) -> Result<(), DirectoryError> {
        if self.was_emptied() { Ok(()) } else { self.mark(LogState::Removed) }
    }

    /// True if somebody has deleted the data of the running member, as `kubeadm reset` does. A file that is
    /// written afterwards would keep a new member from using the directory.
    pub fn was_emptied(&self) -> bool {
        matches!(self.log().try_exists(), Ok(false))
    }

    fn mark(&mut self, log: LogState) -> Result<(), DirectoryError> {
        match &self.identity {
            Some(identity) if identity.log != log => self.adopt(Identity { log, ..identity.clone() }),
            _ => Ok(()),
        }
    }
}

/// True if etcd has stored data in this directory.
pub fn has_etcd_data(path: &Path) -> bool {
    ["member/snap", "member/wal"].iter().any(|name| path.join(name).is_dir())
}

/// Creates the regular file `member` durably, unless it exists. etcd needs a directory of that name. Without
/// the file, it would ignore Synod's data and serve an empty store.
///
/// # Errors
/// Fails if `member` is a directory with contents, or if the file cannot be created durably.
pub fn keep_etcd_out(path: &Path) -> io::Result<()> {
    let marker = path.join("member");
    if marker.is_file() {
        return Ok(());
    }
    let named = |error: io::Error| io::Error::new(error.kind(), format!("`member` must be a file: {error}"));
    if marker.is_dir() {
        // This removes only an empty directory.
        fs::remove_dir(&marker).map_err(named)?;
    }
    let mut file = File::create(marker).map_err(named)?;
    // Ignore errors: on a full disk, an empty file does as well.
    let _ = file.write_all(MEMBER_NOTE.as_bytes()).and_then(|()| file.sync_all());
    sync_directory(path)
}

/// True if a directory belongs to a replica of `synod-embed`, whose state only its own program can read.
pub fn is_embedded(path: &Path) -> bool {
    let has = |name| path.join("state").join(name).exists();
    let identity = fs::read(path.join("IDENTITY")).ok().and_then(|bytes| parse(path, &bytes).ok());
    // A young replica has no snapshot yet, and the name of a server's cluster may have the prefix too.
    let has_prefix = identity.is_some_and(|identity| identity.charter.name.starts_with(EMBEDDED_PREFIX));
    has("snapshot") || has_prefix && !has("root-a") && !has("root-b")
}

/// Locks a member's data directory without checking it against a configuration.
///
/// # Errors
/// Fails if the file IDENTITY is missing or damaged, or if the directory cannot be locked.
pub fn hold(path: &Path) -> Result<(Lock, Identity), DirectoryError> {
    let bytes = fs::read(path.join("IDENTITY")).map_err(|error| DirectoryError::Unusable {
        path: path.to_owned(),
        why: format!("is not the data directory of a member: its file IDENTITY cannot be read ({error})"),
    })?;
    let lock = lock(path)?;
    Ok((lock, parse(path, &bytes)?))
}

/// Writes the IDENTITY file durably.
///
/// # Errors
/// Fails if the file IDENTITY cannot be written or synced.
pub fn write_identity(path: &Path, identity: &Identity) -> io::Result<()> {
    let temporary = path.join("IDENTITY.new");
    let mut file = File::create(&temporary)?;
    file.write_all(identity.to_text().as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path.join("IDENTITY"))?;
    sync_directory(path)
}

/// Returns the reason in the file DISPUTED. It does not apply to other data that was put in the same place.
fn dispute(path: &Path, key: &DirectoryKey) -> Option<String> {
    let text = fs::read_to_string(path.join("DISPUTED")).ok()?;
    Some(text.strip_prefix(&key.public().to_string())?.trim().to_owned())
}

const IMPORT: &str = "it contains data of etcd, and was not changed. Save them with `etcdctl snapshot save \
    etcd.snapshot`, and import them with `synod snapshot restore --from-etcd etcd.snapshot --data-dir NEW`. \
    See docs/how-to/migrating-from-etcd.md";

const MIXED: &str = "it contains data of both Synod and etcd, and was not changed. If etcd was started here \
    by mistake, stop it, move the directory `member` away, and start Synod again. Writes that etcd has \
    accepted meanwhile are only in that directory";

const MEMBER_NOTE: &str = "This is a data directory of Synod. Do not delete this file: without it, etcd \
    would start here\nand serve an empty store. See docs/how-to/migrating-from-etcd.md.\n";

const REPLACE: &str = "If files of this directory were moved, move them back. If this is the only member, \
    keep its files and restore a backup (`synod snapshot restore --help`). Otherwise replace the member: run \
    `synod member replace NAME`, then the command that it prints. If a majority of the members is lost, see \
    `synod recover --help`";

const REBUILD: &str = "If files of this directory were moved, move them back. If the cluster was not created \
    by `synod snapshot restore` or `synod recover`, the state can be rebuilt: move the directory `state` \
    away, and start the member again. Otherwise, or if it then keeps abstaining, replace the member \
    (`synod member replace NAME`), or restore a backup if it is the only one";

/// Syncs a directory, which makes creations, renames and removals in it durable.
///
/// # Errors
/// Fails if the directory cannot be opened or synced.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Makes a data directory durable, with its own name. A killed process may have left changes that are visible
/// and not synced, and a start removes the files that they replace. `cp` does not sync a copy either.
fn sync_everything(path: &Path) -> io::Result<()> {
    for name in ["log", "keyspaces", "state"] {
        sync_tree(&path.join(name), DEPTH_MAX)?;
    }
    sync_tree(path, 0)?;
    sync_parents(path)
}

/// Syncs `path` if it is a directory, its files, and the directories up to `depth` levels below it.
fn sync_tree(path: &Path, depth: usize) -> io::Result<()> {
    if !path.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            // A file that cannot be opened is either not the member's, or is reported when it is needed.
            let Ok(file) = File::open(entry.path()) else { continue };
            // Unlike `sync_all`, this does not empty the disk's cache on macOS. The directory's sync does.
            rustix::fs::fsync(file)?;
        } else if depth > 0 && entry.file_name() != "lost+found" {
            sync_tree(&entry.path(), depth - 1)?;
        }
    }
    sync_directory(path)
}

/// Syncs the directories above `path`, which may have been created with it. Skips those that this process
/// may not sync, because it has not created them.
///
/// # Errors
/// Fails if `path` does not exist, or if a sync reports an I/O error.
pub fn sync_parents(path: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    let path = path.canonicalize()?;
    let device = fs::metadata(&path)?.dev();
    let is_on_device = |parent: &&Path| fs::metadata(parent).is_ok_and(|found| found.dev() == device);
    for parent in path.ancestors().skip(1).take_while(is_on_device) {
        sync_directory(parent).or_else(|error| match error.kind() {
            InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported => Ok(()),
            _ => Err(error),
        })?;
    }
    Ok(())
}

/// Creates a directory and its parents. Only their owner can read them, because the state contains passwords
/// of databases.
///
/// # Errors
/// Fails if a directory cannot be created. An existing one is not an error.
pub fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// True if a directory contains a log, a state or weak keyspaces.
fn has_data(path: &Path) -> io::Result<bool> {
    if ["state", "keyspaces"].iter().any(|name| path.join(name).exists()) {
        return Ok(true);
    }
    for entry in fs::read_dir(path.join("log"))? {
        if entry?.path().extension().is_some_and(|extension| extension == "log") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The lock of a data directory, held until the value is dropped.
#[derive(Debug)]
pub struct Lock(File);

impl Drop for Lock {
    /// Unlocks the file. Closing it is not enough, because a child process shares it until its `exec`.
    fn drop(&mut self) {
        // Ignore errors: the lock then ends with the last descriptor.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// Locks a data directory without reading any of its files.
///
/// # Errors
/// Fails if another process holds the lock, or if the file LOCK cannot be written.
pub fn lock(path: &Path) -> Result<Lock, DirectoryError> {
    let refused = |error: io::Error| DirectoryError::Unusable {
        path: path.to_owned(),
        why: format!(
            "cannot be written ({error}): correct its permissions, or choose another directory with data-dir"
        ),
    };
    let mut file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .open(path.join("LOCK"))
        .map_err(refused)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => {
            let mut owner = String::new();
            let _ = file.take(64).read_to_string(&mut owner);
            let owner = match owner.trim().parse::<u32>() {
                Ok(pid) => format!("process {pid}"),
                Err(_) => "another process".to_owned(),
            };
            return Err(DirectoryError::InUse { path: path.to_owned(), owner });
        }
        Err(error) => return Err(refused(error.into())),
    }
    let write = |file: &mut File| -> io::Result<()> {
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "{}", std::process::id())
    };
    write(&mut file).map_err(refused)?;
    Ok(Lock(file))
}

fn parse(path: &Path, bytes: &[u8]) -> Result<Identity, DirectoryError> {
    Identity::parse(&String::from_utf8_lossy(bytes)).map_err(|error| match error {
        IdentityError::Format(found) => DirectoryError::Format {
            path: path.to_owned(),
            found: found.trim_start_matches("synod-data ").to_owned(),
            read: DATA_FORMAT.trim_start_matches("synod-data "),
        },
        IdentityError::Damaged => DirectoryError::Unusable {
            path: path.to_owned(),
            why: format!("its file IDENTITY is damaged. {REPLACE}"),
        },
    })
}

/// Refuses a directory that belongs to another cluster, protocol or member.
fn check(path: &Path, identity: &Identity, owner: Owner<'_>) -> Result<(), DirectoryError> {
    let name = identity.record().map(|record| record.name.as_str()).unwrap_or_default();
    let pairs = [
        ("cluster", identity.charter.name.as_str(), owner.cluster),
        ("protocol", &identity.charter.protocol, owner.protocol),
        ("member", name, owner.member),
    ];
    match pairs.into_iter().find(|(_, there, here)| there != here) {
        Some((what, there, here)) => Err(DirectoryError::Foreign {
            path: path.to_owned(),
            what: format!("{what} {there}, but this member is configured as {what} {here}"),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_ends_while_a_child_process_still_has_its_descriptor() {
        let directory = tempfile::tempdir().expect("a directory");
        let first = lock(directory.path()).expect("it is free");
        let _inherited = first.0.try_clone().expect("a descriptor");
        assert!(matches!(lock(directory.path()), Err(DirectoryError::InUse { .. })));
        drop(first);
        lock(directory.path()).expect("it is free again");
    }
}
