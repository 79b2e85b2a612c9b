//! The current version, which the event loop reads and the background jobs replace.
//!
//! A change writes new files, then the root, and then publishes the version. Files that the new root omits
//! are removed after their last reader. So a crash can only leave files that no root names.

pub(crate) mod block;
mod block_cache;
pub(crate) mod file;
pub(crate) mod garbage;
pub(crate) mod memtable;
pub(crate) mod merge_policy;
pub(crate) mod progress;
pub(crate) mod root;
pub(crate) mod scan;
pub(crate) mod table;
pub(crate) mod values;
pub(crate) mod version;

use crate::error::StateError;
use crate::lock;
use file::{FileName, StateDir};
use garbage::{Budget, Effort};
use progress::Progress;
use root::{Copies, Stamp};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use synod_replica::Histogram;
use version::Version;

/// Result of a change of the files.
pub(crate) type Stored = Result<(), StateError>;

pub(crate) struct Tree {
    pub(crate) dir: Arc<StateDir>,
    pub(crate) progress: Progress,
    /// Number of damaged copies of the root that were replaced.
    pub(crate) healed_roots: AtomicU64,
    /// Durations of making a new version durable.
    pub(crate) commit_times: Mutex<Histogram>,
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
    /// A state without a root gets the id `new_id`.
    pub(crate) fn open(dir: StateDir, large: u8, new_id: u64) -> Result<Tree, StateError> {
        let dir = Arc::new(dir);
        dir.files.create_directory()?;
        let mut copies = Copies::read(&*dir.files)?;
        let new_stamp = Stamp { id: new_id, generation: 0 };
        let (stamp, version) = match copies.valid.pop() {
            Some(root) => (root.stamp, Version::open(&dir, root, large)?),
            None if copies.problems.is_empty() => (new_stamp, Version::empty(large)),
            None => (new_stamp, Version::lost(large, copies.problems.join("; "))),
        };
        let tree = Tree {
            progress: Progress::new(Arc::clone(&dir.scheduler)),
            dir,
            healed_roots: AtomicU64::new(0),
            commit_times: Mutex::default(),
            current: Mutex::new(Arc::new(version)),
            stamp: Mutex::new(stamp),
            failure: OnceLock::new(),
            is_closed: AtomicBool::new(false),
        };
        if tree.damage().is_none() {
            // The last process may have been killed before its root was durable.
            tree.dir.files.sync_directory()?;
            tree.dir.end_repair()?;
            tree.heal_root()?;
            tree.dir.remove_unused(|name| FileName::parse(name).is_some());
        } else {
            tree.dir.remove_interrupted_repair();
        }
        Ok(tree)
    }

    pub(crate) fn current(&self) -> Arc<Version> {
        Arc::clone(&lock(&self.current))
    }

    /// Returns the space that a merge, a rewrite or an early flush may use. The rest is for the log, and for
    /// the other jobs.
    pub(crate) fn room_bytes(&self) -> u64 {
        self.dir.files.free_bytes().map_or(u64::MAX, |free| free / 2)
    }

    pub(crate) fn budget(&self, effort: Effort) -> Budget {
        Budget { room_bytes: self.room_bytes(), effort, scale: self.dir.scale }
    }

    pub(crate) fn now(&self) -> Duration {
        self.dir.scheduler.now()
    }

    /// Same as [`Tree::report`], for work that can wait until the disk has space.
    pub(crate) fn report_unless_full(&self, base: &Version, error: &StateError) {
        if !error.is_full() {
            self.report(base, error);
        }
    }

    pub(crate) fn damage(&self) -> Option<String> {
        lock(&self.current).damage.get().cloned()
    }

    /// Returns the error that must stop the member.
    pub(crate) fn check(&self) -> Result<(), StateError> {
        self.failure.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Checks that work which began with the version `base` may continue.
    pub(crate) fn check_writable(&self, base: &Version) -> Result<(), StateError> {
        self.check()?;
        base.damage.check()?;
        if self.is_closed.load(Relaxed) || !base.damage.is_of_same_state(&self.current().damage) {
            return Err(StateError::other("the state was closed or replaced"));
        }
        Ok(())
    }

    /// Records the error of work that began with `base`: as damage, or as the reason to stop the member.
    pub(crate) fn report(&self, base: &Version, error: &StateError) {
        base.damage.note(error);
        if self.check_writable(base).is_ok() {
            self.fail(error.clone());
        }
    }

    /// Records the reason to stop the member, unless there is an earlier one.
    pub(crate) fn fail(&self, error: StateError) {
        self.failure.get_or_init(|| error);
    }

    /// Changes the current version durably. It may be newer than `base`, with which the work began.
    pub(crate) fn update(&self, base: &Version, change: impl FnOnce(&mut Version)) -> Result<(), StateError> {
        let mut stamp = lock(&self.stamp);
        self.check_writable(base)?;
        let mut version = Version::clone(&self.current());
        change(&mut version);
        let begun = self.now();
        self.publish(&mut stamp, version)?;
        lock(&self.commit_times).observe(self.now() - begun);
        Ok(())
    }

    /// Replaces the state durably, even a damaged one. Then removes all other files.
    pub(crate) fn install(&self, version: Version) -> Result<(), StateError> {
        let mut stamp = lock(&self.stamp);
        self.check()?;
        self.dir.end_repair().map_err(|error| self.dir.write_error(error))?;
        self.publish(&mut stamp, version)?;
        self.dir.remove_unused(|name| !root::owns(name));
        Ok(())
    }

    /// Writes the root again unless the disk has two current copies. Does not change a damaged state.
    pub(crate) fn heal_root(&self) -> Result<(), StateError> {
        let mut stamp = lock(&self.stamp);
        let copies = Copies::read(&*self.dir.files)?;
        let version = self.current();
        if copies.common_stamp() != Some(*stamp) && self.check_writable(&version).is_ok() {
            self.publish(&mut stamp, Version::clone(&version))?;
            self.healed_roots.fetch_add(copies.problems.len() as u64, Relaxed);
        }
        Ok(())
    }

    /// Cancels running merges, and refuses further updates.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    fn publish(&self, stamp: &mut Stamp, version: Version) -> Result<(), StateError> {
        let old = self.current();
        let files = &*self.dir.files;
        let root = version.root(Stamp { generation: stamp.generation + 1, ..*stamp });
        // No root names the new files yet, so the caller may continue without them.
        let drafted = root.write_drafts(files).map_err(|error| self.dir.write_error(error));
        drafted.inspect_err(|error| old.damage.note(error))?;
        // The root may become durable even if its write reports an error.
        version.tables().for_each(|table| table.file.set_needed(true));
        *stamp = root.stamp;
        let replaced = root.replace_copies(files).map_err(|error| self.dir.write_error(error));
        replaced.inspect_err(|error| self.report(&old, error))?;
        let kept: BTreeSet<FileName> = version.tables().map(|table| table.descriptor.name).collect();
        old.tables().for_each(|table| table.file.set_needed(kept.contains(&table.descriptor.name)));
        *lock(&self.current) = Arc::new(version);
        Ok(())
    }
}
