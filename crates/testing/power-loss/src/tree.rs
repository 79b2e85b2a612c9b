//! Files and directories, as processes see them and as they are on disk.
//!
//! A sync of a file makes its contents and length durable, but not its name. A write with `O_DSYNC` makes
//! only its own sectors durable, and earlier truncations and allocations. A sync of a directory makes its
//! names durable. A power loss keeps any of the other sectors, and any of the other changes of names. Changes
//! of one name stay in order, and a rename within a directory is atomic.

use crate::contents::Contents;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) type Inode = usize;
type Names = BTreeMap<OsString, Inode>;

const ROOT: Inode = 0;

/// All paths are absolute. Those outside `root` do not exist, and changes to them are ignored.
#[derive(Clone)]
pub(crate) struct Tree {
    pub(crate) root: PathBuf,
    nodes: Vec<Node>,
    /// Number of syncs that have begun.
    clock: u64,
    /// Number of renames between two directories.
    moves: u64,
}

#[derive(Clone)]
pub(crate) enum Node {
    File(File),
    Directory(Directory),
}

#[derive(Clone, Default)]
pub(crate) struct File {
    pub(crate) current: Arc<Contents>,
    pub(crate) durable: Arc<Contents>,
    synced_at: u64,
    /// Truncations and allocations that are not durable, each with its clock.
    resizes: Vec<(u64, Resize)>,
    /// Ranges of writes that were in progress when the program was killed.
    pub(crate) uncertain: Vec<Range<u64>>,
    /// The mechanism by which the file was changed invisibly, if it was.
    pub(crate) untraceable: Option<String>,
}

/// A truncation or an allocation.
#[derive(Clone)]
pub(crate) struct Resize {
    pub(crate) zeroed: Range<u64>,
    /// Length of the file afterwards.
    pub(crate) len: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Directory {
    current: Names,
    durable: Names,
    unsynced: Vec<Change>,
}

/// Names that change atomically. `None` removes one.
#[derive(Clone)]
struct Change {
    clock: u64,
    /// Number of moves between directories so far.
    moves: u64,
    names: BTreeMap<OsString, Option<Inode>>,
    /// Number of the rename between two directories, if this is one of its halves.
    half_of: Option<u64>,
    /// True if the coming power loss undoes this change, because it undoes the other half.
    is_undone: bool,
}

/// A sync in progress. It covers only what was written before it began.
#[derive(Clone)]
pub(crate) struct PendingSync {
    pub(crate) inode: Inode,
    clock: u64,
    contents: Arc<Contents>,
}

impl Tree {
    pub(crate) fn new(root: &Path) -> Tree {
        Tree { root: root.to_owned(), nodes: vec![Node::Directory(Directory::default())], clock: 0, moves: 0 }
    }

    pub(crate) fn find(&self, path: &Path) -> Option<Inode> {
        path.strip_prefix(&self.root).ok()?.iter().try_fold(ROOT, |inode, name| match &self.nodes[inode] {
            Node::Directory(directory) => directory.current.get(name).copied(),
            Node::File(_) => None,
        })
    }

    /// Returns all nodes by path, so each directory precedes its entries.
    pub(crate) fn list(&self) -> BTreeMap<PathBuf, &Node> {
        self.paths().into_iter().map(|(path, inode)| (path, self.node(inode))).collect()
    }

    /// Same as [`Tree::list`], with the numbers of the nodes.
    pub(crate) fn paths(&self) -> BTreeMap<PathBuf, Inode> {
        let mut paths = BTreeMap::new();
        let mut directories = BTreeSet::new();
        let mut pending = vec![(self.root.clone(), ROOT)];
        while let Some((path, inode)) = pending.pop() {
            if let Node::Directory(directory) = &self.nodes[inode]
                && directories.insert(inode)
            {
                pending.extend(directory.current.iter().map(|(name, inode)| (path.join(name), *inode)));
            }
            paths.insert(path, inode);
        }
        paths
    }

    pub(crate) fn node(&self, inode: Inode) -> &Node {
        &self.nodes[inode]
    }

    pub(crate) fn file(&mut self, inode: Inode) -> Option<&mut File> {
        match &mut self.nodes[inode] {
            Node::File(file) => Some(file),
            Node::Directory(_) => None,
        }
    }

    pub(crate) fn contents(&mut self, inode: Inode) -> Option<&mut Contents> {
        Some(Arc::make_mut(&mut self.file(inode)?.current))
    }

    pub(crate) fn truncate(&mut self, inode: Inode, len: u64) -> Option<()> {
        self.resize(inode, Resize { zeroed: 0..0, len })
    }

    pub(crate) fn resize(&mut self, inode: Inode, resize: Resize) -> Option<()> {
        let clock = self.clock;
        resize.apply(self.contents(inode)?);
        self.file(inode)?.resizes.push((clock, resize));
        Some(())
    }

    pub(crate) fn create_file(&mut self, path: &Path, contents: Contents) {
        self.create(path, Node::File(File { current: Arc::new(contents), ..File::default() }));
    }

    pub(crate) fn create_directory(&mut self, path: &Path) {
        self.create(path, Node::Directory(Directory::default()));
    }

    /// Points paths to inodes, or removes them.
    pub(crate) fn set_names(&mut self, paths: &[(&Path, Option<Inode>)]) {
        let mut changes: BTreeMap<Inode, BTreeMap<_, _>> = BTreeMap::new();
        for (path, inode) in paths {
            if let Some(parent) = path.parent().and_then(|parent| self.find(parent))
                && let Some(name) = path.file_name()
            {
                changes.entry(parent).or_default().insert(name.to_owned(), *inode);
            }
        }
        let half_of = (changes.len() == 2).then_some(self.moves);
        self.moves += u64::from(half_of.is_some());
        for (parent, names) in changes {
            if let Node::Directory(directory) = &mut self.nodes[parent] {
                let change =
                    Change { clock: self.clock, moves: self.moves, names, half_of, is_undone: false };
                change.apply(&mut directory.current);
                directory.unsynced.push(change);
            }
        }
    }

    pub(crate) fn begin_sync(&mut self, inode: Inode) -> PendingSync {
        self.clock += 1;
        let contents = self.file(inode).map(|file| file.current.clone()).unwrap_or_default();
        PendingSync { inode, clock: self.clock, contents }
    }

    pub(crate) fn end_sync(&mut self, sync: PendingSync) {
        match &mut self.nodes[sync.inode] {
            Node::File(file) if sync.clock > file.synced_at => {
                file.durable = sync.contents;
                file.synced_at = sync.clock;
                file.resizes.retain(|(clock, _)| *clock >= sync.clock);
            }
            // A later sync has overtaken this one.
            Node::File(_) => {}
            Node::Directory(Directory { durable, unsynced, .. }) => {
                let covered = unsynced.partition_point(|change| change.clock < sync.clock);
                unsynced.drain(..covered).for_each(|change| change.apply(durable));
            }
        }
    }

    pub(crate) fn sync(&mut self, inode: Inode) {
        let sync = self.begin_sync(inode);
        self.end_sync(sync);
    }

    /// Makes a written range durable. No other sync of the file may be in progress, because its end would
    /// restore older contents.
    pub(crate) fn sync_range(&mut self, inode: Inode, range: Range<u64>) {
        let Some(file) = self.file(inode) else { return };
        // The write also commits the earlier changes of the file's blocks, but not the data in them.
        for (_, resize) in file.resizes.drain(..) {
            resize.apply(Arc::make_mut(&mut file.durable));
        }
        if !range.is_empty() {
            Arc::make_mut(&mut file.durable).copy_sectors(&file.current, range);
        }
    }

    /// Makes the names of all directories above a path durable.
    pub(crate) fn sync_ancestors(&mut self, path: &Path) {
        for directory in path.ancestors().skip(1) {
            if let Some(inode) = self.find(directory) {
                self.sync(inode);
            }
        }
    }

    pub(crate) fn sync_all(&mut self) {
        (0..self.nodes.len()).for_each(|inode| self.sync(inode));
    }

    /// Decides on each rename between two directories as a whole. The latest comes first, because keeping it
    /// also keeps the earlier changes of its directories.
    pub(crate) fn settle_moves(&mut self, is_kept: &mut dyn FnMut() -> bool) {
        for number in (0..self.moves).rev() {
            let halves = Vec::from_iter(self.nodes.iter_mut().filter_map(|node| {
                let Node::Directory(directory) = node else { return None };
                let at = directory.unsynced.iter().position(|change| change.half_of == Some(number))?;
                Some((directory, at))
            }));
            if halves.is_empty() {
                continue;
            }
            let is_durable = halves.len() < 2 || is_kept();
            for (Directory { durable, unsynced, .. }, at) in halves {
                if is_durable {
                    unsynced.drain(..=at).for_each(|change| change.apply(durable));
                } else {
                    unsynced[at].is_undone = true;
                }
            }
            self.keep_reachable(number, is_durable);
        }
    }

    /// Makes sure that the file of the move `number` has a path. If the move is durable, so are the
    /// directories that were created before. Otherwise nothing was removed after it.
    fn keep_reachable(&mut self, number: u64, is_durable: bool) {
        let is_directory = Vec::from_iter(self.nodes.iter().map(|node| matches!(node, Node::Directory(_))));
        let names_directory =
            |change: &Change| change.names.values().flatten().any(|inode| is_directory[*inode]);
        for node in &mut self.nodes {
            let Node::Directory(Directory { durable, unsynced, .. }) = node else { continue };
            if !is_durable {
                let later = unsynced.iter_mut().filter(|it| it.moves > number && it.half_of.is_none());
                later.for_each(|change| change.is_undone |= change.names.values().all(Option::is_none));
            } else if let Some(at) = unsynced.iter().rposition(|it| it.moves <= number && names_directory(it))
            {
                unsynced.drain(..=at).for_each(|change| change.apply(durable));
            }
        }
    }

    pub(crate) fn lose_power(&mut self, is_kept: &mut dyn FnMut() -> bool) {
        for node in &mut self.nodes {
            match node {
                Node::File(file) if Arc::ptr_eq(&file.current, &file.durable) => {}
                Node::File(file) => {
                    file.resizes.clear();
                    file.durable = Arc::new(file.durable.torn(&file.current, is_kept));
                    file.current = file.durable.clone();
                }
                Node::Directory(directory) => directory.lose_power(is_kept),
            }
        }
    }

    fn create(&mut self, path: &Path, node: Node) {
        if path.starts_with(&self.root) {
            self.nodes.push(node);
            self.set_names(&[(path, Some(self.nodes.len() - 1))]);
        }
    }
}

impl Directory {
    fn lose_power(&mut self, is_kept: &mut dyn FnMut() -> bool) {
        let mut lost = BTreeSet::new();
        for change in self.unsynced.drain(..) {
            if !change.is_undone && change.names.keys().all(|name| !lost.contains(name)) && is_kept() {
                change.apply(&mut self.durable);
            } else {
                lost.extend(change.names.into_keys());
            }
        }
        self.current.clone_from(&self.durable);
    }
}

impl Resize {
    fn apply(&self, contents: &mut Contents) {
        contents.zero(self.zeroed.clone());
        contents.resize(self.len);
    }
}

impl Change {
    fn apply(&self, names: &mut Names) {
        for (name, inode) in &self.names {
            match inode {
                Some(inode) => names.insert(name.clone(), *inode),
                None => names.remove(name),
            };
        }
    }
}
