//! The current version, which the event loop reads and the background threads replace.
//!
//! A change writes new files, then the root, and then publishes the version. Files that the new root omits
//! are removed after their last reader. So a crash can only leave files that no root names.

use super::file::{FileName, StateDir};
use super::progress::Progress;
use super::root::{self, Copies, Stamp};
use super::version::Version;
use super::{StateError, lock};
use crate::Histogram;
use crate::space::free_and_total;
use crate::{create_private, sync_directory};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

pub(super) struct Tree {
    pub(super) dir: Arc<StateDir>,
    pub(super) progress: Progress,
    /// Number of damaged copies of the root that were replaced.
    pub(super) healed_roots: AtomicU64,
    /// Durations of making a new version durable.
    pub(super) commit_times: Mutex<Histogram>,
    /// Never locked during I/O.
    current: Mutex<Arc<Version>>,
    /// Stamp of the last root. Its lock orders all changes, and the event loop never takes it.
    stamp: Mutex<Stamp>,
    /// The first error that must stop the member.
    failure: OnceLock<StateError>,
    is_closed: AtomicBool,
}

impl Tree {
    /// Opens or creates a state. If it finds damage that it cannot heal, it records that and keeps its files.
    pub(super) fn open(dir: StateDir, large: u8) -> Result<Tree, StateError> {
        let dir = Arc::new(dir);
        create_state_dir(&dir.path)?;
        let mut copies = Copies::read(&dir.path)?;
        let (stamp, version) = match copies.valid.pop() {
            Some(root) => (root.stamp, Version::open(&dir, root, large)?),
            None if copies.problems.is_empty() => (Stamp::random()?, Version::empty(large)),
            None => (Stamp::random()?, Version::lost(large, copies.problems.join("; "))),
        };
        let tree = Tree {
            dir,
            progress: Progress::new(),
            healed_roots: AtomicU64::new(0),
            commit_times: Mutex::default(),
            current: Mutex::new(Arc::new(version)),
            stamp: Mutex::new(stamp),
            failure: OnceLock::new(),
            is_closed: AtomicBool::new(false),
        };
        if tree.damage().is_none() {
            // The last process may have been killed before its root was durable.
            sync_directory(&tree.dir.path)?;
            tree.dir.end_repair()?;
            tree.heal_root()?;
            tree.dir.remove_unused(|name| FileName::parse(name).is_some());
        } else {
            tree.dir.remove_interrupted_repair();
        }
        Ok(tree)
    }

    pub(super) fn current(&self) -> Arc<Version> {
        Arc::clone(&lock(&self.current))
    }

    /// Returns the space that a merge, a rewrite or an early flush may use. The rest is for the log, and for
    /// the other threads.
    pub(super) fn room_bytes(&self) -> u64 {
        free_and_total(&self.dir.path).map_or(u64::MAX, |(free, _)| free / 2)
    }

    /// Same as [`Tree::report`], for work that can wait until the disk has space.
    pub(super) fn report_unless_full(&self, base: &Version, error: &StateError) {
        if !error.is_full() {
            self.report(base, error);
        }
    }

    pub(super) fn damage(&self) -> Option<String> {
        lock(&self.current).damage.get().cloned()
    }

    /// Returns the error that must stop the member.
    pub(super) fn check(&self) -> Result<(), StateError> {
        self.failure.get().map_or(Ok(()), |error| Err(error.duplicate()))
    }

    /// Checks that work which began with the version `base` may continue.
    pub(super) fn check_writable(&self, base: &Version) -> Result<(), StateError> {
        self.check()?;
        base.damage.check()?;
        if self.is_closed.load(Relaxed) || !base.damage.is_of_same_state(&self.current().damage) {
            return Err(io::Error::other("the state was closed or replaced").into());
        }
        Ok(())
    }

    /// Records the error of work that began with `base`: as damage, or as the reason to stop the member.
    pub(super) fn report(&self, base: &Version, error: &StateError) {
        base.damage.note(error);
        if self.check_writable(base).is_ok() {
            self.failure.get_or_init(|| error.duplicate());
        }
    }

    /// Changes the current version durably. It may be newer than `base`, with which the work began.
    pub(super) fn update(&self, base: &Version, change: impl FnOnce(&mut Version)) -> Result<(), StateError> {
        let mut stamp = lock(&self.stamp);
        self.check_writable(base)?;
        let mut version = Version::clone(&self.current());
        change(&mut version);
        let begun = Instant::now();
        self.publish(&mut stamp, version)?;
        lock(&self.commit_times).observe(begun.elapsed());
        Ok(())
    }

    /// Replaces the state durably, even a damaged one. Then removes all other files.
    pub(super) fn install(&self, version: Version) -> Result<(), StateError> {
        let mut stamp = lock(&self.stamp);
        self.check()?;
        self.dir.end_repair().map_err(|error| StateError::of_write(&self.dir.path, error))?;
        self.publish(&mut stamp, version)?;
        self.dir.remove_unused(|name| !root::owns(name));
        Ok(())
    }

    /// Writes the root again unless the disk has two current copies. Does not change a damaged state.
    pub(super) fn heal_root(&self) -> Result<(), StateError> {
        let mut stamp = lock(&self.stamp);
        let copies = Copies::read(&self.dir.path)?;
        let version = self.current();
        if copies.common_stamp() != Some(*stamp) && self.check_writable(&version).is_ok() {
            self.publish(&mut stamp, Version::clone(&version))?;
            self.healed_roots.fetch_add(copies.problems.len() as u64, Relaxed);
        }
        Ok(())
    }

    /// Cancels running merges, and refuses further updates.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    fn publish(&self, stamp: &mut Stamp, version: Version) -> Result<(), StateError> {
        let old = self.current();
        let path = &self.dir.path;
        let root = version.root(Stamp { generation: stamp.generation + 1, ..*stamp });
        // No root names the new files yet, so the caller may continue without them.
        let drafted = root.write_drafts(path).map_err(|error| StateError::of_write(path, error));
        drafted.inspect_err(|error| old.damage.note(error))?;
        // The root may become durable even if its write reports an error.
        version.tables().for_each(|table| table.file.set_needed(true));
        *stamp = root.stamp;
        let replaced = root.replace_copies(path).map_err(|error| StateError::of_write(path, error));
        replaced.inspect_err(|error| self.report(&old, error))?;
        let kept: BTreeSet<FileName> = version.tables().map(|table| table.descriptor.name).collect();
        old.tables().for_each(|table| table.file.set_needed(kept.contains(&table.descriptor.name)));
        *lock(&self.current) = Arc::new(version);
        Ok(())
    }
}

/// Creates the state's directory durably, unless it exists.
pub(super) fn create_state_dir(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }
    create_private(path)?;
    sync_directory(path.parent().expect("it is in a data directory"))
}
