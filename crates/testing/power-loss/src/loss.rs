//! A power loss in the real directory.
//!
//! The directory is changed in place, so that everything outside the model survives: owners, permissions,
//! symbolic links and scratch files.

use crate::contents::Contents;
use crate::error::Error;
use crate::replay::Files;
use crate::tree::{Inode, Node};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Temporary directory in the root, for files and directories whose names are being changed.
const STASH: &str = ".power-loss";

type Paths = BTreeMap<PathBuf, Inode>;

/// A path that a power loss has changed.
#[derive(Debug, PartialEq, Eq)]
pub struct Lost {
    /// The file or directory, relative to the root.
    pub path: PathBuf,
    /// The change.
    pub kind: LossKind,
}

/// A change by a power loss. A sync of the file would have prevented the first kind, and a sync of its parent
/// directory the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossKind {
    /// The file has lost writes, or a change of its length.
    Writes,
    /// The path no longer exists.
    Disappeared,
    /// The path refers to an earlier file or directory again.
    Reverted,
    /// The path exists again.
    Reappeared,
}

impl Files {
    /// Applies [`Files::lose_power_with_atomic_renames`] to the real directory, except to the `scratch` files
    /// and directories. Returns the changes, in the order of their kinds.
    ///
    /// # Errors
    /// Those of [`Files::verify`], in which case no file is changed, and [`Error::Io`].
    pub fn lose_power_on_disk(
        mut self,
        scratch: &[PathBuf],
        is_kept: &mut dyn FnMut() -> bool,
    ) -> Result<Vec<Lost>, Error> {
        self.verify(scratch)?;
        self.keep_names_around_interrupted_calls();
        let mut after = self.clone();
        after.lose_power_with_atomic_renames(is_kept);

        let old = self.affected_paths(scratch);
        let new = after.affected_paths(scratch);
        // `verify` has not seen the files that reappear.
        for (path, inode) in &new {
            if let Node::File(file) = after.tree.node(*inode)
                && let Some(method) = &file.untraceable
            {
                return Err(Error::Untraceable { path: path.clone(), method: method.clone() });
            }
        }

        let root = &self.tree.root;
        let unmoved = unmoved(root, &old, &new);
        let mut changes = changed_names(&old, &new, &unmoved);
        let created = after.store_names(&old, &new, &unmoved)?;
        for (path, inode) in &new {
            let (Node::File(was), Node::File(is)) = (self.tree.node(*inode), after.tree.node(*inode)) else {
                continue;
            };
            let is_clean = Arc::ptr_eq(&was.current, &is.current) && was.uncertain.is_empty();
            if created.contains(inode) {
                store_contents(path, &is.current)?;
            } else if !is_clean && store_contents(path, &is.current)? {
                changes.push((path, LossKind::Writes));
            }
        }
        changes.sort_by_key(|(_, kind)| *kind);
        let relative = |path: &Path| path.strip_prefix(root).expect("it is in the tree").to_owned();
        Ok(changes.into_iter().map(|(path, kind)| Lost { path: relative(path), kind }).collect())
    }

    /// The path of an interrupted call stays as it is. An earlier rename from that path must then stay too,
    /// or its file would be left without a name.
    fn keep_names_around_interrupted_calls(&mut self) {
        self.gaps.interrupted.iter().for_each(|path| self.tree.sync_ancestors(path));
    }

    fn affected_paths(&self, scratch: &[PathBuf]) -> Paths {
        let mut paths = self.tree.paths();
        paths.retain(|path, _| !self.is_exempt(path, scratch));
        paths
    }

    /// Changes the real names from `old` to `new`. Returns the inodes that had to be created again, whose
    /// files are still empty.
    fn store_names(
        &self,
        old: &Paths,
        new: &Paths,
        unmoved: &BTreeSet<&Path>,
    ) -> io::Result<BTreeSet<Inode>> {
        let stash = self.tree.root.join(STASH);
        fs::create_dir(&stash)?;
        let mut places = HashMap::new();
        for (number, (path, inode)) in old.iter().enumerate().rev() {
            let mut place = path.clone();
            if !unmoved.contains(&**path) {
                place = stash.join(number.to_string());
                fs::rename(path, &place)?;
            }
            places.insert(*inode, place);
        }

        let owner = self.tree.root.metadata()?;
        let mut created = BTreeSet::new();
        for (path, inode) in new.iter().filter(|(path, _)| !unmoved.contains(path.as_path())) {
            match (self.tree.node(*inode), places.get(inode)) {
                (Node::File(_), Some(place)) => fs::hard_link(place, path)?,
                (Node::Directory(_), Some(place)) => fs::rename(place, path)?,
                (node, None) => {
                    match node {
                        Node::File(_) => {
                            _ = File::options().write(true).create_new(true).mode(0o600).open(path)?
                        }
                        Node::Directory(_) => DirBuilder::new().mode(0o700).create(path)?,
                    }
                    chown(path, Some(owner.uid()), None)?;
                    places.insert(*inode, path.clone());
                    created.insert(*inode);
                }
            }
        }
        fs::remove_dir_all(stash)?;
        Ok(created)
    }
}

/// Returns the paths that refer to the same inode as before, as do all their ancestors.
fn unmoved<'a>(root: &'a Path, old: &'a Paths, new: &Paths) -> BTreeSet<&'a Path> {
    let mut unmoved = BTreeSet::from([root]);
    for (path, inode) in old {
        if new.get(path) == Some(inode) && path.parent().is_some_and(|parent| unmoved.contains(parent)) {
            unmoved.insert(path);
        }
    }
    unmoved
}

/// Returns the changed names, without those below a directory whose own name has changed.
fn changed_names<'a>(old: &'a Paths, new: &'a Paths, unmoved: &BTreeSet<&Path>) -> Vec<(&'a Path, LossKind)> {
    let all: BTreeSet<&Path> = old.keys().chain(new.keys()).map(PathBuf::as_path).collect();
    let is_topmost = |path: &&Path| {
        !unmoved.contains(path) && path.parent().is_some_and(|parent| unmoved.contains(parent))
    };
    let kind = |path: &Path| match (old.contains_key(path), new.contains_key(path)) {
        (true, true) => LossKind::Reverted,
        (true, false) => LossKind::Disappeared,
        (false, _) => LossKind::Reappeared,
    };
    all.into_iter().filter(is_topmost).map(|path| (path, kind(path))).collect()
}

/// Returns true if the real file had other contents.
fn store_contents(path: &Path, contents: &Contents) -> io::Result<bool> {
    let real = Contents::read(&File::open(path)?)?;
    let differs = !contents.explains(&real, &[]);
    if differs {
        contents.store(&File::options().write(true).open(path)?, &real)?;
    }
    Ok(differs)
}
