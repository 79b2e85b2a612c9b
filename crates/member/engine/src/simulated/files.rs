//! A directory in memory. A crash does to it everything that [`Files`] allows.

use crate::host::{FileError, FileErrorKind, Files};
use crate::lock;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use synod_protocols::Rng;

/// Number of bytes that a disk writes completely or not at all.
const SECTOR_BYTES: usize = 512;

/// A simulated directory.
#[derive(Default)]
pub struct SimFiles(Mutex<Directory>);

/// Active faults of [`SimFiles`].
#[derive(Clone, Copy, Debug, Default)]
pub struct SimFaults {
    /// Appends fail, because the disk has no space.
    pub is_full: bool,
    /// Syncs report success, but keep nothing.
    pub lies: bool,
    /// Number of changes and syncs after which all further ones fail, until the next crash.
    pub operations_left: Option<u64>,
    /// Number of syncs after which one fails, unless a crash comes first. As in Linux, a file then loses its
    /// unsynced bytes, although later syncs succeed.
    pub syncs_left: Option<u64>,
}

#[derive(Clone, Default)]
struct Directory {
    exists: bool,
    names: Names,
    /// The names as of the last sync.
    synced_names: Names,
    unsynced: Vec<NameChange>,
    files: BTreeMap<FileId, File>,
    last_id: FileId,
    faults: SimFaults,
    /// True if a sync has kept nothing since the last crash.
    has_lied: bool,
    /// See [`SimFiles::disk_reads`].
    disk_reads: u64,
}

type FileId = u64;
type Names = BTreeMap<String, FileId>;

/// A creation, a removal, or both for a rename.
#[derive(Clone)]
struct NameChange {
    removed: Option<String>,
    added: Option<(String, FileId)>,
}

#[derive(Clone, Default)]
struct File {
    bytes: Vec<u8>,
    synced_len: usize,
    /// True if its bytes are not those that the engine has written.
    is_altered: bool,
    /// The sectors that are in the page cache. Only reads put them there, so that short runs miss it too.
    cached: BTreeSet<usize>,
}

impl SimFiles {
    /// Returns a copy of the files as a program would read them, including unsynced changes.
    pub fn copy(&self) -> SimFiles {
        let mut copy = Directory { faults: SimFaults::default(), has_lied: false, ..lock(&self.0).clone() };
        copy.sync_names();
        copy.files.values_mut().for_each(|file| file.synced_len = file.bytes.len());
        SimFiles(Mutex::new(copy))
    }

    /// Returns the active faults.
    pub fn faults(&self) -> SimFaults {
        lock(&self.0).faults
    }

    /// Replaces the active faults.
    pub fn set_faults(&self, faults: SimFaults) {
        lock(&self.0).faults = faults;
    }

    /// True if the next crash may lose something that was synced.
    pub fn has_lied(&self) -> bool {
        lock(&self.0).has_lied
    }

    /// Returns the number of reads that have waited for the disk, apart from scrubbing.
    pub fn disk_reads(&self) -> u64 {
        lock(&self.0).disk_reads
    }

    /// Empties the page cache.
    pub fn drop_caches(&self) {
        lock(&self.0).files.values_mut().for_each(|file| file.cached.clear());
    }

    /// Simulates a power loss. Each unsynced change of a name and each unsynced sector survives with a
    /// probability of `kept_percent`. Returns true if anything was lost.
    pub fn crash(&self, rng: &mut Rng, kept_percent: u64) -> bool {
        let dir = &mut *lock(&self.0);
        let mut has_lost = false;
        let mut is_kept = || {
            let is_kept = rng.chance(kept_percent, 100);
            has_lost |= !is_kept;
            is_kept
        };
        dir.names = std::mem::take(&mut dir.synced_names);
        dir.unsynced.iter().filter(|_| is_kept()).for_each(|change| change.apply(&mut dir.names));
        dir.sync_names();

        for file in dir.files.values_mut() {
            let mut len = file.synced_len;
            for start in (file.synced_len..file.bytes.len()).step_by(SECTOR_BYTES) {
                let end = file.bytes.len().min(start + SECTOR_BYTES);
                if is_kept() {
                    len = end;
                } else {
                    file.bytes[start..end].fill(0);
                    file.is_altered = true;
                }
            }
            file.bytes.truncate(len);
            file.synced_len = len;
            file.cached.clear();
        }
        dir.faults.operations_left = None;
        dir.faults.syncs_left = None;
        dir.has_lied = false;
        has_lost
    }

    /// Returns the name and the bytes of each file.
    pub fn contents(&self) -> BTreeMap<String, Vec<u8>> {
        let dir = lock(&self.0);
        dir.names.iter().map(|(name, id)| (name.clone(), dir.files[id].bytes.clone())).collect()
    }

    /// Replaces the bytes of a file durably, or creates it. `None` removes the file.
    pub fn alter(&self, name: &str, bytes: Option<Vec<u8>>) {
        let dir = &mut *lock(&self.0);
        let Some(bytes) = bytes else {
            dir.names.remove(name);
            dir.synced_names.remove(name);
            return;
        };
        let id = dir.names.get(name).copied().unwrap_or_else(|| {
            dir.last_id += 1;
            dir.names.insert(name.to_owned(), dir.last_id);
            dir.synced_names.insert(name.to_owned(), dir.last_id);
            dir.last_id
        });
        dir.exists = true;
        dir.files.insert(id, File { synced_len: bytes.len(), bytes, is_altered: true, ..File::default() });
    }

    /// True if [`SimFiles::alter`] or a crash has changed or removed this file.
    pub fn is_altered(&self, name: &str) -> bool {
        lock(&self.0).file(name).map_or(true, |file| file.is_altered)
    }

    /// Deletes the directory with all its files.
    pub fn wipe(&self) {
        let dir = &mut *lock(&self.0);
        *dir = Directory { faults: dir.faults, ..Directory::default() };
    }

    /// Begins an operation that changes the directory.
    fn change(&self) -> Result<MutexGuard<'_, Directory>, FileError> {
        let mut dir = lock(&self.0);
        if let Some(left) = &mut dir.faults.operations_left {
            *left = left.checked_sub(1).ok_or_else(|| error(FileErrorKind::Other, "the disk has failed"))?;
        }
        if dir.exists { Ok(dir) } else { Err(missing()) }
    }
}

impl Directory {
    fn file(&mut self, name: &str) -> Result<&mut File, FileError> {
        self.names.get(name).and_then(|id| self.files.get_mut(id)).ok_or_else(missing)
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced.push(change);
    }

    fn sync_names(&mut self) {
        self.unsynced.clear();
        self.synced_names.clone_from(&self.names);
        let mut files = std::mem::take(&mut self.files);
        self.files = self.names.values().filter_map(|id| files.remove_entry(id)).collect();
    }

    /// Counts a sync. Returns true if it is the one that fails.
    fn fails_sync(&mut self) -> bool {
        let left = self.faults.syncs_left;
        self.faults.syncs_left = left.and_then(|left| left.checked_sub(1));
        left == Some(0)
    }

    /// True if a sync has an effect.
    fn is_honest(&mut self) -> bool {
        self.has_lied |= self.faults.lies;
        !self.faults.lies
    }
}

impl File {
    fn read(&self, offset: u64, len: usize) -> Result<Bytes, FileError> {
        let bytes = self.bytes.get(offset as usize..).and_then(|rest| rest.get(..len));
        bytes.map(Bytes::copy_from_slice).ok_or_else(|| error(FileErrorKind::Truncated, "the file has ended"))
    }
}

impl NameChange {
    fn apply(&self, names: &mut Names) {
        if let Some(name) = &self.removed {
            names.remove(name);
        }
        if let Some((name, id)) = &self.added {
            // A file has one name, even if a crash has kept only the later one of two renames.
            names.retain(|_, other| other != id);
            names.insert(name.clone(), *id);
        }
    }
}

impl Files for SimFiles {
    fn path(&self, name: &str) -> String {
        format!("state/{name}")
    }

    fn create_directory(&self) -> Result<(), FileError> {
        lock(&self.0).exists = true;
        Ok(())
    }

    fn list(&self) -> Result<Vec<String>, FileError> {
        let dir = lock(&self.0);
        dir.exists.then(|| dir.names.keys().cloned().collect()).ok_or_else(missing)
    }

    fn len(&self, name: &str) -> Result<u64, FileError> {
        Ok(lock(&self.0).file(name)?.bytes.len() as u64)
    }

    fn read(&self, name: &str, offset: u64, len: usize) -> Result<Bytes, FileError> {
        let mut dir = lock(&self.0);
        let file = dir.file(name)?;
        let bytes = file.read(offset, len)?;
        let before = file.cached.len();
        file.cached.extend(sectors(offset, len));
        dir.disk_reads += u64::from(file.cached.len() > before);
        Ok(bytes)
    }

    fn read_cached(&self, name: &str, offset: u64, len: usize) -> Result<Option<Bytes>, FileError> {
        let mut dir = lock(&self.0);
        let file = dir.file(name)?;
        let bytes = file.read(offset, len)?;
        Ok(sectors(offset, len).all(|sector| file.cached.contains(&sector)).then_some(bytes))
    }

    fn read_uncached(&self, name: &str, offset: u64, len: usize) -> Result<Bytes, FileError> {
        lock(&self.0).file(name)?.read(offset, len)
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        let mut dir = self.change()?;
        dir.last_id += 1;
        let id = dir.last_id;
        dir.files.insert(id, File::default());
        dir.change_names(NameChange { removed: None, added: Some((name.to_owned(), id)) });
        Ok(())
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        let mut dir = self.change()?;
        if dir.faults.is_full {
            return Err(error(FileErrorKind::Full, "no space is left"));
        }
        dir.file(name)?.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        let mut dir = self.change()?;
        if dir.fails_sync() {
            let file = dir.file(name)?;
            file.bytes[file.synced_len..].fill(0);
            file.is_altered = true;
            return Err(failed_sync());
        }
        if dir.is_honest() {
            let file = dir.file(name)?;
            file.synced_len = file.bytes.len();
        }
        Ok(())
    }

    fn close(&self, _: &str) {}

    fn rename(&self, from: &str, to: &str) -> Result<(), FileError> {
        let mut dir = self.change()?;
        let id = *dir.names.get(from).ok_or_else(missing)?;
        dir.change_names(NameChange { removed: Some(from.to_owned()), added: Some((to.to_owned(), id)) });
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        let mut dir = self.change()?;
        dir.file(name)?;
        dir.change_names(NameChange { removed: Some(name.to_owned()), added: None });
        Ok(())
    }

    fn sync_directory(&self) -> Result<(), FileError> {
        let mut dir = self.change()?;
        if dir.fails_sync() {
            return Err(failed_sync());
        }
        if dir.is_honest() {
            dir.sync_names();
        }
        Ok(())
    }

    fn free_bytes(&self) -> Option<u64> {
        lock(&self.0).faults.is_full.then_some(0)
    }
}

fn sectors(offset: u64, len: usize) -> Range<usize> {
    offset as usize / SECTOR_BYTES..(offset as usize + len).div_ceil(SECTOR_BYTES)
}

fn missing() -> FileError {
    error(FileErrorKind::Missing, "there is no such file")
}

fn failed_sync() -> FileError {
    error(FileErrorKind::Other, "the sync has failed")
}

fn error(kind: FileErrorKind, text: &str) -> FileError {
    FileError { kind, text: text.to_owned() }
}
