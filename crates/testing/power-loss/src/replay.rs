//! Replay of system calls: the processes with their descriptors, and each call's effect on the tree.

use crate::contents::Contents;
use crate::trace::{Call, Descriptor, Event, WriteMode};
use crate::tree::{Inode, PendingSync, Resize, Tree};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};

const STDERR: u64 = 2;

/// A model of a directory, and of the processes that write to it.
#[derive(Clone)]
pub struct Files {
    pub(crate) tree: Tree,
    pub(crate) gaps: Gaps,
    kernel: Kernel,
    /// Working directory of the first process.
    working_directory: PathBuf,
    writes: u64,
}

/// Activity whose effect the model does not know.
#[derive(Clone, Default)]
pub(crate) struct Gaps {
    /// Paths that were being created, resized, renamed or removed when the program was killed.
    pub(crate) interrupted: Vec<PathBuf>,
    pub(crate) synced_outside: BTreeSet<PathBuf>,
    pub(crate) asynchronous_io: Option<&'static str>,
}

/// State that ends with the processes.
#[derive(Clone, Default)]
struct Kernel {
    /// Index in `processes` of each thread.
    threads: HashMap<u64, usize>,
    processes: Vec<Process>,
    open_files: Vec<OpenFile>,
    syncs: HashMap<u64, Vec<PendingSync>>,
}

#[derive(Clone, Default)]
struct Process {
    /// Index in `open_files` of each descriptor. After `dup` and `fork`, several share one offset.
    descriptors: HashMap<u64, usize>,
    working_directory: PathBuf,
    /// Shared mappings that were created read-only.
    mappings: Vec<Mapping>,
}

#[derive(Clone, Copy)]
struct OpenFile {
    inode: Inode,
    offset: u64,
    mode: WriteMode,
}

#[derive(Clone)]
struct Mapping {
    inode: Inode,
    addresses: Range<u64>,
}

impl Files {
    /// Creates the model of an empty directory, for a program that starts in `working_directory`. Both paths
    /// must be canonical, like those in a trace.
    pub fn new(root: &Path, working_directory: &Path) -> Files {
        Files {
            tree: Tree::new(root),
            gaps: Gaps::default(),
            kernel: Kernel::default(),
            working_directory: working_directory.to_owned(),
            writes: 0,
        }
    }

    /// Replays an event. If it cannot be followed, [`Files::verify`] fails later.
    pub fn apply(&mut self, event: &Event) {
        if event.is_interrupted {
            self.on_interrupted(event.thread, &event.call);
        } else {
            self.on_completed(event.thread, &event.call);
        }
    }

    /// Returns the number of writes to the directory so far.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// Makes everything durable, as the kernel's writeback does after a while.
    pub fn sync_all(&mut self) {
        self.tree.sync_all();
    }

    /// Kills all processes. Their writes stay visible, although they are not durable.
    pub fn kill(&mut self) {
        self.kernel = Kernel::default();
    }

    /// Loses power in the model. `is_kept` decides on each sector, length and name that is not durable.
    pub fn lose_power(&mut self, is_kept: &mut dyn FnMut() -> bool) {
        self.kill();
        self.tree.lose_power(is_kept);
    }

    /// Same as [`Files::lose_power`], but a rename between two directories is kept or undone as a whole, as
    /// on a file system with a journal.
    pub fn lose_power_with_atomic_renames(&mut self, is_kept: &mut dyn FnMut() -> bool) {
        self.tree.settle_moves(is_kept);
        self.lose_power(is_kept);
    }

    /// Returns `None`, like all handlers, if the call concerns no file of the model.
    fn on_completed(&mut self, thread: u64, call: &Call) -> Option<()> {
        match call {
            Call::Spawn { child, shares_files } => self.on_spawn(thread, *child, *shares_files),
            Call::ChangeDirectory(path) => {
                self.process(thread).working_directory = self.resolve(thread, path)
            }
            Call::Open { file, creates, truncates, mode } => {
                let inode = self.on_open(thread, file, *creates, *mode)?;
                if *truncates && self.tree.file(inode)?.current.len() > 0 {
                    self.tree.truncate(inode, 0)?;
                }
            }
            Call::Duplicate { from, to } => {
                let descriptors = &mut self.process(thread).descriptors;
                match descriptors.get(from).copied() {
                    Some(open) => descriptors.insert(*to, open),
                    None => descriptors.remove(to),
                };
            }
            Call::SetAppend { number, appends } => self.open_file(thread, *number)?.mode.appends = *appends,
            Call::Close(number) => _ = self.process(thread).descriptors.remove(number),
            Call::Read { number, len } => self.open_file(thread, *number)?.offset += len,
            Call::Seek { number, offset } => self.open_file(thread, *number)?.offset = *offset,
            Call::Write { file, offset, bytes, mode } => {
                let target = self.begin_write(thread, file, *offset, bytes, *mode)?;
                self.tree.contents(target.inode)?.write(target.offset, bytes);
                if target.mode.syncs || mode.syncs {
                    self.on_synced_write(target.inode, target.offset..target.offset + bytes.len() as u64);
                }
            }
            Call::Truncate { file, len } => {
                let inode = self.inode(thread, file)?;
                self.tree.truncate(inode, *len)?;
            }
            Call::TruncatePath { path, len } => {
                let path = self.resolve(thread, path);
                self.tree.truncate(self.tree.find(&path)?, *len)?;
            }
            Call::Allocate { file, range, grows, zeroes } => {
                let inode = self.inode(thread, file)?;
                let len = self.tree.file(inode)?.current.len().max(if *grows { range.end } else { 0 });
                self.tree
                    .resize(inode, Resize { zeroed: if *zeroes { range.clone() } else { 0..0 }, len })?;
            }
            Call::BeginSync(file) => self.on_begin_sync(thread, file),
            Call::EndSync(_) => {
                self.kernel.syncs.remove(&thread)?.into_iter().for_each(|sync| self.tree.end_sync(sync));
            }
            Call::SyncAll => self.tree.sync_all(),
            Call::Map { file, addresses } => {
                let inode = self.inode(thread, file)?;
                self.process(thread).mappings.push(Mapping { inode, addresses: addresses.clone() });
            }
            Call::MakeWritable(range) => {
                for Mapping { inode, addresses } in self.process(thread).mappings.clone() {
                    if addresses.start < range.end && range.start < addresses.end {
                        self.mark_untraceable(inode, "mmap");
                    }
                }
            }
            Call::SyncMappings => {
                self.process(thread)
                    .mappings
                    .clone()
                    .iter()
                    .for_each(|mapping| self.tree.sync(mapping.inode));
            }
            Call::Unmap(range) => {
                let mappings = &mut self.process(thread).mappings;
                mappings.retain(|it| it.addresses.start < range.start || it.addresses.end > range.end);
            }
            Call::CreateDirectory(path) => {
                let path = self.resolve(thread, path);
                self.tree.create_directory(&path);
            }
            Call::Rename { from, to, exchanges } => self.on_rename(thread, from, to, *exchanges),
            Call::Link { from, to } => self.on_link(thread, from, to)?,
            Call::Remove(path) => {
                let path = self.resolve(thread, path);
                self.tree.set_names(&[(&path, None)]);
            }
            Call::Untraceable { file, method } => {
                let inode = self.inode(thread, file)?;
                self.mark_untraceable(inode, method);
            }
            Call::AsynchronousIo(method) => self.gaps.asynchronous_io = Some(method),
            Call::Irrelevant => {}
        }
        Some(())
    }

    fn on_interrupted(&mut self, thread: u64, call: &Call) -> Option<()> {
        let paths = match call {
            Call::Write { file, offset, bytes, mode } => {
                let OpenFile { inode, offset, .. } = self.begin_write(thread, file, *offset, bytes, *mode)?;
                self.tree.file(inode)?.uncertain.push(offset..offset + bytes.len() as u64);
                return Some(());
            }
            Call::Open { file, creates, truncates, .. } if *creates || *truncates => vec![&file.path],
            Call::Truncate { file, .. } | Call::Allocate { file, .. } => vec![&file.path],
            Call::TruncatePath { path, .. } | Call::CreateDirectory(path) | Call::Remove(path) => vec![path],
            Call::Rename { from, to, .. } | Call::Link { from, to } => vec![from, to],
            Call::Untraceable { .. } | Call::AsynchronousIo(_) => return self.on_completed(thread, call),
            _ => return None,
        };
        for path in paths {
            let path = self.resolve(thread, path);
            if path.parent().is_some_and(|parent| parent.starts_with(&self.tree.root)) {
                self.gaps.interrupted.push(path);
            }
        }
        Some(())
    }

    fn on_spawn(&mut self, thread: u64, child: u64, shares_files: bool) {
        let copy = self.process(thread).clone();
        let Kernel { threads, processes, .. } = &mut self.kernel;
        if shares_files {
            threads.insert(child, threads[&thread]);
        } else {
            threads.insert(child, processes.len());
            processes.push(copy);
        }
    }

    fn on_open(&mut self, thread: u64, file: &Descriptor, creates: bool, mode: WriteMode) -> Option<Inode> {
        self.process(thread).descriptors.remove(&file.number);
        if creates && !file.is_deleted && self.tree.find(&file.path).is_none() {
            self.tree.create_file(&file.path, Contents::default());
        }

        let inode = self.inode_by_path(file)?;
        let index = self.kernel.open_files.len();
        self.kernel.open_files.push(OpenFile { inode, offset: 0, mode });
        self.process(thread).descriptors.insert(file.number, index);
        Some(inode)
    }

    /// Advances the descriptor, and returns the file with the offset at which the bytes belong.
    fn begin_write(
        &mut self,
        thread: u64,
        file: &Descriptor,
        offset: Option<u64>,
        bytes: &[u8],
        mode: WriteMode,
    ) -> Option<OpenFile> {
        let Some(open) = self.open_file(thread, file.number).copied() else {
            self.mark_untraceable(self.inode_by_path(file)?, "a descriptor from another process");
            return None;
        };

        let target = self.tree.file(open.inode)?;
        let end = target.uncertain.iter().map(|range| range.end).fold(target.current.len(), u64::max);
        let start = if open.mode.appends || mode.appends { end } else { offset.unwrap_or(open.offset) };
        if offset.is_none() {
            self.open_file(thread, file.number)?.offset = start + bytes.len() as u64;
        }
        self.writes += 1;
        Some(OpenFile { offset: start, ..open })
    }

    fn on_synced_write(&mut self, inode: Inode, range: Range<u64>) {
        // A whole sync overtakes the one in progress, which is about to keep the other writes anyway.
        if self.kernel.syncs.values().flatten().any(|sync| sync.inode == inode) {
            self.tree.sync(inode);
        } else {
            self.tree.sync_range(inode, range);
        }
    }

    fn on_begin_sync(&mut self, thread: u64, file: &Descriptor) {
        if file.path.is_absolute() && !file.path.starts_with(&self.tree.root) {
            if file.number > STDERR {
                self.gaps.synced_outside.insert(file.path.clone());
            }
            return;
        }

        // These differ during a concurrent rename. In doubt, it is safe to sync too much.
        let inodes: BTreeSet<Inode> =
            self.inode(thread, file).into_iter().chain(self.inode_by_path(file)).collect();
        if inodes.is_empty() && !file.is_deleted {
            self.tree.sync_all();
        }
        let syncs = inodes.into_iter().map(|inode| self.tree.begin_sync(inode)).collect();
        self.kernel.syncs.insert(thread, syncs);
    }

    fn on_rename(&mut self, thread: u64, from: &Path, to: &Path, exchanges: bool) {
        let from = self.resolve(thread, from);
        let to = self.resolve(thread, to);
        if self.gaps.synced_outside.remove(&from) {
            self.gaps.synced_outside.insert(to.clone());
        }

        let moved = self.tree.find(&from);
        let replaced = self.tree.find(&to);
        if moved != replaced {
            self.tree.set_names(&[(&from, replaced.filter(|_| exchanges)), (&to, moved)]);
        }
    }

    fn on_link(&mut self, thread: u64, from: &Path, to: &Path) -> Option<()> {
        let from = self.resolve(thread, from);
        let to = self.resolve(thread, to);
        let inode = self.tree.find(&from)?;
        self.tree.set_names(&[(&to, Some(inode))]);
        if !to.starts_with(&self.tree.root) {
            self.mark_untraceable(inode, "a link outside the data directory");
        }
        Some(())
    }

    fn mark_untraceable(&mut self, inode: Inode, method: &str) {
        if let Some(file) = self.tree.file(inode) {
            file.untraceable = Some(method.to_owned());
        }
    }

    fn process(&mut self, thread: u64) -> &mut Process {
        let Kernel { threads, processes, .. } = &mut self.kernel;
        let index = *threads.entry(thread).or_insert_with(|| {
            processes
                .push(Process { working_directory: self.working_directory.clone(), ..Process::default() });
            processes.len() - 1
        });
        &mut processes[index]
    }

    fn open_file(&mut self, thread: u64, number: u64) -> Option<&mut OpenFile> {
        let index = *self.process(thread).descriptors.get(&number)?;
        Some(&mut self.kernel.open_files[index])
    }

    fn inode(&mut self, thread: u64, file: &Descriptor) -> Option<Inode> {
        // `exec` closes descriptors without a call of its own, so the number alone may be stale.
        if !file.path.starts_with(&self.tree.root) {
            return None;
        }
        self.open_file(thread, file.number).map(|open| open.inode).or_else(|| self.inode_by_path(file))
    }

    fn inode_by_path(&self, file: &Descriptor) -> Option<Inode> {
        self.tree.find(&file.path).filter(|_| !file.is_deleted)
    }

    /// Returns an absolute path without `.` and `..`.
    fn resolve(&mut self, thread: u64, path: &Path) -> PathBuf {
        let mut resolved = self.process(thread).working_directory.clone();
        for component in path.components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => _ = resolved.pop(),
                other => resolved.push(other),
            }
        }
        resolved
    }
}
