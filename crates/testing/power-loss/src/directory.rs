//! The real directory: loading it into the model, comparing the two, and replacing it by the model.

use crate::contents::Contents;
use crate::error::Error;
use crate::replay::Files;
use crate::tree::Node;
use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum disk space of a directory. A larger one is refused, because the model is in memory.
const DIRECTORY_BYTES_MAX: u64 = 2 << 30;
/// Unit of [`MetadataExt::blocks`].
const BLOCK_BYTES: u64 = 512;

impl Files {
    /// Same as [`Files::new`], with the present files of `root`. They count as durable.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::Outside`] for a symbolic link that leaves `root`, and [`Error::Io`].
    pub fn load(root: &Path, working_directory: &Path) -> Result<Files, Error> {
        let mut files = Files::new(root, working_directory);
        let mut inodes = HashMap::new();
        for (path, metadata) in list(root)? {
            if metadata.is_dir() {
                files.tree.create_directory(&path);
            } else if let Some(inode) = inodes.get(&metadata.ino()) {
                files.tree.set_names(&[(&path, *inode)]);
            } else {
                files.tree.create_file(&path, Contents::read(&File::open(&path)?)?);
                inodes.insert(metadata.ino(), files.tree.find(&path));
            }
        }
        files.sync_all();
        Ok(files)
    }

    /// Prepares the model for the next start of a program whose processes have ended. Their unsynced changes
    /// stay unsynced, as they do in the page cache. Changes that the replayed events do not explain are taken
    /// from the real directory, and count as durable. The `scratch` files and directories are ignored.
    ///
    /// # Errors
    /// As [`Files::load`].
    pub fn restart(&mut self, scratch: &[PathBuf]) -> Result<(), Error> {
        self.kill();
        let interrupted = std::mem::take(&mut self.gaps.interrupted);
        let mut real = list(&self.tree.root)?;
        real.retain(|path, _| !self.is_exempt(path, scratch));

        for (path, inode) in self.tree.paths() {
            let is_directory = matches!(self.tree.node(inode), Node::Directory(_));
            let is_known = real.get(&path).is_some_and(|metadata| metadata.is_dir() == is_directory);
            if (!is_known || interrupted.contains(&path)) && !self.is_exempt(&path, scratch) {
                self.tree.set_names(&[(&path, None)]);
                self.tree.sync_ancestors(&path);
            }
        }
        for (path, metadata) in real {
            if self.tree.find(&path).is_none() {
                if metadata.is_dir() {
                    self.tree.create_directory(&path);
                } else {
                    self.tree.create_file(&path, Contents::default());
                }
                self.tree.sync_ancestors(&path);
            }
            if metadata.is_file() {
                self.adopt_contents(&path, Contents::read(&File::open(&path)?)?);
            }
        }
        Ok(())
    }

    /// Gives a file of the model its real contents.
    fn adopt_contents(&mut self, path: &Path, real: Contents) -> Option<()> {
        let inode = self.tree.find(path)?;
        let file = self.tree.file(inode)?;
        let uncertain = std::mem::take(&mut file.uncertain);
        let is_explained = file.untraceable.is_none() && file.current.explains(&real, &uncertain);
        if !is_explained || !uncertain.is_empty() {
            file.current = Arc::new(real);
        }
        if !is_explained {
            self.tree.sync(inode);
        }
        Some(())
    }

    /// Checks that the replayed events explain the real directory, whose processes must have ended. The
    /// `scratch` files and directories, relative to the root, are ignored.
    ///
    /// # Errors
    /// A reason why the model cannot be trusted. It is [`Error::ContentMismatch`] only if there is no other.
    pub fn verify(&self, scratch: &[PathBuf]) -> Result<(), Error> {
        if let Some(method) = self.gaps.asynchronous_io {
            return Err(Error::AsynchronousIo(method));
        }
        let is_checked = |path: &&PathBuf| !self.is_exempt(path, scratch);
        if let Some(path) = self.gaps.synced_outside.iter().filter(is_checked).find(|path| path.is_file()) {
            return Err(Error::Outside(path.clone()));
        }

        let real = list(&self.tree.root)?;
        let model = self.tree.list();
        let unknown = real.keys().filter(|path| !model.contains_key(*path));
        let mut result = Ok(());
        for path in model.keys().chain(unknown).filter(is_checked) {
            match model.get(path).zip(real.get(path)) {
                Some((Node::Directory(_), metadata)) if metadata.is_dir() => {}
                Some((Node::File(file), metadata)) if metadata.is_file() => {
                    if let Some(method) = &file.untraceable {
                        return Err(Error::Untraceable { path: path.clone(), method: method.clone() });
                    }
                    if !file.current.explains(&Contents::read(&File::open(path)?)?, &file.uncertain) {
                        result = Err(Error::ContentMismatch(path.clone()));
                    }
                }
                _ => return Err(Error::NameMismatch(path.clone())),
            }
        }
        result
    }

    /// Replaces a directory by the files of the model, as processes would see them.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn write_to(&self, directory: &Path) -> Result<(), Error> {
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        for (path, node) in self.tree.list() {
            let path = directory.join(path.strip_prefix(&self.tree.root).expect("it is in the tree"));
            match node {
                Node::Directory(_) => fs::create_dir(path)?,
                Node::File(file) => file.current.store(&File::create(path)?, &Contents::default())?,
            }
        }
        Ok(())
    }

    /// True if a path stays as it is. That is always safe, because the kernel may write back at any time.
    pub(crate) fn is_exempt(&self, path: &Path, scratch: &[PathBuf]) -> bool {
        scratch.iter().any(|scratch| path.starts_with(self.tree.root.join(scratch)))
            || self.gaps.interrupted.iter().any(|interrupted| path.starts_with(interrupted))
    }
}

/// Returns `root` and all directories and regular files below it.
fn list(root: &Path) -> Result<BTreeMap<PathBuf, Metadata>, Error> {
    let mut listed = BTreeMap::new();
    let mut bytes = 0;
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata()?;
        bytes += metadata.blocks() * BLOCK_BYTES;
        if bytes > DIRECTORY_BYTES_MAX {
            return Err(Error::TooLarge(DIRECTORY_BYTES_MAX));
        }
        if metadata.is_symlink()
            && let Ok(target) = path.canonicalize()
            && !target.starts_with(root)
        {
            return Err(Error::Outside(target));
        }

        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
        if metadata.is_dir() || metadata.is_file() {
            listed.insert(path, metadata);
        }
    }
    Ok(listed)
}
