//! A model of a file system that keeps only what POSIX promises.
//!
//! A sync of a file makes its contents and length durable, but not its name. A sync of a directory makes its
//! names durable. A power loss keeps any of the other sectors, and any of the other changes of names. Changes
//! of one name stay in order, and a rename is atomic.

use super::trace::{Call, Descriptor};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use synod_protocols::Rng;

const SECTOR_BYTES: usize = 512;
const ROOT: Inode = 0;

type Inode = usize;
type Names = BTreeMap<OsString, Inode>;
/// Names that change atomically. `None` removes one.
type Change = Vec<(OsString, Option<Inode>)>;

/// A tree of files, as running processes see it and as it is on disk.
#[derive(Clone)]
pub(super) struct Files {
    nodes: Vec<Node>,
    /// Number of calls so far.
    clock: u64,
    open: HashMap<Descriptor, Open>,
    /// Sync in progress of each thread, with the clock and the node at its beginning.
    syncing: HashMap<u64, (Inode, u64, Node)>,
}

#[derive(Clone)]
enum Node {
    File { current: Rc<Contents>, durable: Rc<Contents>, synced_at: u64 },
    Directory { current: Names, durable: Names, unsynced: Vec<(u64, Change)> },
}

/// Contents of a file: `bytes`, followed by zeros up to `len`.
#[derive(Clone, Default)]
struct Contents {
    bytes: Vec<u8>,
    len: usize,
}

#[derive(Clone)]
struct Open {
    inode: Inode,
    offset: usize,
    appends: bool,
}

impl Files {
    /// Creates an empty root directory.
    pub(super) fn new() -> Files {
        Files { nodes: vec![Node::directory()], clock: 0, open: HashMap::new(), syncing: HashMap::new() }
    }

    pub(super) fn apply(&mut self, call: &Call) {
        self.clock += 1;
        match call {
            Call::Open { file, path, flags } => self.on_open(file, path, flags),
            Call::Write { file, offset, bytes } => self.on_write(file, *offset, bytes),
            Call::Seek { file, offset } => {
                self.open.entry(file.clone()).and_modify(|open| open.offset = *offset);
            }
            Call::Truncate { file, len } => self.resize(file, |_| *len),
            Call::Allocate { file, len } => self.resize(file, |old| old.max(*len)),
            Call::BeginSync { file, thread } => {
                if let Some(&Open { inode, .. }) = self.open.get(file) {
                    self.syncing.insert(*thread, (inode, self.clock, self.nodes[inode].clone()));
                }
            }
            Call::EndSync { thread, .. } => {
                if let Some((inode, begun, before)) = self.syncing.remove(thread) {
                    self.nodes[inode].on_synced(begun, before);
                }
            }
            Call::CreateDirectory(path) => self.create(path, Node::directory()),
            Call::Rename(from, to) => {
                assert_eq!(from.parent(), to.parent(), "the model has no renames between directories");
                let inode = self.find(from).unwrap_or_else(|| panic!("{from:?} does not exist"));
                self.change(&[(from, None), (to, Some(inode))]);
            }
            Call::Remove(path) => self.change(&[(path, None)]),
        }
    }

    /// Kills all processes. Their writes stay visible, although they are not durable.
    pub(super) fn kill(&mut self) {
        self.open.clear();
        self.syncing.clear();
    }

    /// Simulates a power loss. It keeps none, half or most of the changes that are not durable.
    pub(super) fn lose_power(&mut self, rng: &mut Rng) {
        self.kill();
        let kept_of_eight = [0, 4, 7][rng.below(3) as usize];
        self.nodes.iter_mut().for_each(|node| node.lose_power(&mut || rng.chance(kept_of_eight, 8)));
    }

    /// Replaces the directory `root` by these files.
    pub(super) fn write_to(&self, root: &Path) {
        if root.exists() {
            fs::remove_dir_all(root).expect("the old files are removed");
        }
        self.visit(ROOT, root.to_owned(), &mut |path, node| match node {
            Node::Directory { .. } => fs::create_dir(path).expect("a directory is created"),
            Node::File { current, .. } => {
                let mut file = File::create(path).expect("a file is created");
                file.write_all(&current.bytes)
                    .and_then(|()| file.set_len(current.len as u64))
                    .expect("written");
            }
        });
    }

    /// Panics unless the directory `root` has these files. Otherwise the trace lacks a kind of call.
    pub(super) fn assert_equals(&self, root: &Path) {
        self.visit(ROOT, root.to_owned(), &mut |path, node| match node {
            Node::Directory { current, .. } => {
                let entries = fs::read_dir(path).expect("a directory").flatten();
                let names: BTreeSet<OsString> = entries.map(|entry| entry.file_name()).collect();
                assert_eq!(names, current.keys().cloned().collect(), "the model differs in {path:?}");
            }
            Node::File { current, .. } => {
                let mut file = File::open(path).expect("a file");
                let mut bytes = vec![0; current.bytes.len()];
                let len = file.metadata().expect("a length").len();
                let is_equal = file.read_exact(&mut bytes).is_ok() && bytes == current.bytes;
                assert!(is_equal && len == current.len as u64, "the model differs in {path:?}");
            }
        });
    }

    fn on_open(&mut self, file: &Descriptor, path: &Path, flags: &str) {
        if flags.contains("O_CREAT") && self.find(path).is_none() {
            let empty = Rc::<Contents>::default();
            self.create(path, Node::File { current: Rc::clone(&empty), durable: empty, synced_at: 0 });
        }
        match self.find(path) {
            Some(inode) => {
                self.open.insert(file.clone(), Open { inode, offset: 0, appends: flags.contains("O_APPEND") })
            }
            // Another thread is removing the file.
            None => self.open.remove(file),
        };
        if flags.contains("O_TRUNC") {
            self.resize(file, |_| 0);
        }
    }

    fn on_write(&mut self, file: &Descriptor, offset: Option<usize>, bytes: &[u8]) {
        let open = self.open.get_mut(file).unwrap_or_else(|| panic!("{file:?} is not open"));
        let contents = self.nodes[open.inode].contents();
        let start = if open.appends { contents.len } else { offset.unwrap_or(open.offset) };
        let end = start + bytes.len();
        if offset.is_none() {
            open.offset = end;
        }
        contents.len = contents.len.max(end);
        contents.bytes.extend_from_slice(&vec![0; end.saturating_sub(contents.bytes.len())]);
        contents.bytes[start..end].copy_from_slice(bytes);
    }

    fn resize(&mut self, file: &Descriptor, len: impl Fn(usize) -> usize) {
        let Some(open) = self.open.get(file) else { return };
        let contents = self.nodes[open.inode].contents();
        contents.len = len(contents.len);
        contents.bytes.truncate(contents.len);
    }

    fn create(&mut self, path: &Path, node: Node) {
        self.nodes.push(node);
        self.change(&[(path, Some(self.nodes.len() - 1))]);
    }

    /// Changes names of one directory.
    fn change(&mut self, paths: &[(&Path, Option<Inode>)]) {
        let parent = paths[0].0.parent().and_then(|parent| self.find(parent));
        let Some(Node::Directory { current, unsynced, .. }) = parent.map(|inode| &mut self.nodes[inode])
        else {
            panic!("{:?} is in no directory", paths[0].0);
        };
        let name = |path: &Path| path.file_name().expect("it is not the root").to_owned();
        let change = paths.iter().map(|(path, inode)| (name(path), *inode)).collect();
        rename(current, &change);
        unsynced.push((self.clock, change));
    }

    fn find(&self, path: &Path) -> Option<Inode> {
        path.iter().try_fold(ROOT, |inode, name| match &self.nodes[inode] {
            Node::Directory { current, .. } => current.get(name).copied(),
            Node::File { .. } => None,
        })
    }

    /// Visits a node, and then all nodes below it.
    fn visit(&self, inode: Inode, path: PathBuf, visit: &mut dyn FnMut(&Path, &Node)) {
        visit(&path, &self.nodes[inode]);
        if let Node::Directory { current, .. } = &self.nodes[inode] {
            current.iter().for_each(|(name, inode)| self.visit(*inode, path.join(name), visit));
        }
    }
}

impl Node {
    fn directory() -> Node {
        Node::Directory { current: Names::new(), durable: Names::new(), unsynced: Vec::new() }
    }

    fn contents(&mut self) -> &mut Contents {
        let Node::File { current, .. } = self else { panic!("a directory is written like a file") };
        Rc::make_mut(current)
    }

    /// Completes a sync. It covers the node as it was `before`, at the clock `begun`.
    fn on_synced(&mut self, begun: u64, before: Node) {
        match (self, before) {
            (Node::File { durable, synced_at, .. }, Node::File { current, .. }) if begun > *synced_at => {
                (*durable, *synced_at) = (current, begun);
            }
            (Node::File { .. }, _) => {}
            (Node::Directory { durable, unsynced, .. }, _) => {
                let covered = unsynced.partition_point(|(clock, _)| *clock < begun);
                unsynced.drain(..covered).for_each(|(_, change)| rename(durable, &change));
            }
        }
    }

    fn lose_power(&mut self, is_kept: &mut dyn FnMut() -> bool) {
        match self {
            Node::File { current, durable, .. } if Rc::ptr_eq(current, durable) => {}
            Node::File { current, durable, .. } => {
                let len = if is_kept() { current.len } else { durable.len };
                let mut bytes = vec![0; current.bytes.len().max(durable.bytes.len()).min(len)];
                for (number, sector) in bytes.chunks_mut(SECTOR_BYTES).enumerate() {
                    let source = if is_kept() { &current.bytes } else { &durable.bytes };
                    let rest = source.get(number * SECTOR_BYTES..).unwrap_or_default();
                    let len = rest.len().min(sector.len());
                    sector[..len].copy_from_slice(&rest[..len]);
                }
                *durable = Rc::new(Contents { bytes, len });
                *current = Rc::clone(durable);
            }
            Node::Directory { current, durable, unsynced } => {
                let mut lost = BTreeSet::new();
                for (_, change) in unsynced.drain(..) {
                    match change.iter().all(|(name, _)| !lost.contains(name)) && is_kept() {
                        true => rename(durable, &change),
                        false => lost.extend(change.into_iter().map(|(name, _)| name)),
                    }
                }
                current.clone_from(durable);
            }
        }
    }
}

fn rename(names: &mut Names, change: &Change) {
    for (name, inode) in change {
        match inode {
            Some(inode) => names.insert(name.clone(), *inode),
            None => names.remove(name),
        };
    }
}
