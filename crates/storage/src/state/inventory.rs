//! Check of the state's files before fjall opens them.
//!
//! fjall removes all files that it finds no reference to: trees that are not in its list, trees without the
//! file `current`, and tables that are not in a tree's manifest. That is right after a crash. But if a
//! reference is missing or damaged, it would delete an intact state. So a start first follows the references:
//!
//! ```text
//! synod-tree ──name──► list of trees ──id──► keyspaces/ID/current ──checksum──► manifest
//! ```
//!
//! If they are intact, everything else is the rest of an interrupted write, merge or installation.

use super::StateError;
use crate::sync_directory;
use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::{AbstractTree, AnyTree, SeqNo};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// Name of the pointer file, which contains the current tree's name.
const POINTER: &str = "synod-tree";
/// Folder with a folder for each tree.
const TREES: &str = "keyspaces";
/// Id of the tree in which fjall lists all others.
const LIST: u64 = 0;

/// A state whose references are intact.
#[derive(Debug)]
pub(super) struct Inventory {
    /// Name of the current tree.
    pub(super) current: String,
    /// First sequence number that the list of trees has not used.
    pub(super) list_sequence: SeqNo,
}

impl Inventory {
    /// Checks the state in `path`.
    ///
    /// # Errors
    /// Errors of the disk, and [`StateError::File`] if a reference is missing or damaged.
    pub(super) fn take(path: &Path) -> Result<Inventory, StateError> {
        let current = String::from_utf8_lossy(&read(path, POINTER)?).trim().to_owned();
        // Without this file, fjall would create a new database.
        read(path, "version")?;
        // Without a journal, fjall would use sequence numbers again, and old pairs would hide new ones.
        if !names(path, "")?.iter().any(|name| name.ends_with(".jnl")) {
            return Err(StateError::missing("0.jnl"));
        }
        check_manifest(path, LIST)?;
        let folder = path.join(TREES).join(LIST.to_string());
        let list = lsm_tree::Config::new(folder, Default::default(), Default::default()).open()?;
        let Some(id) = find_tree(path, &list, &current)? else {
            let problem = format!("names the tree {current:?}, which is missing");
            return Err(StateError::File { name: POINTER.to_owned(), problem });
        };
        check_manifest(path, id)?;
        // The lock has no content, but fjall does not create it again.
        File::options().append(true).create(true).open(path.join("lock"))?;
        let list_sequence = list.get_highest_persisted_seqno().map_or(0, |last| last + 1);
        Ok(Inventory { current, list_sequence })
    }
}

/// Makes a tree the current one, durably.
pub(super) fn point_at(path: &Path, name: &str) -> io::Result<()> {
    // fjall does not sync the name of a new tree's folder.
    sync_directory(&path.join(TREES))?;
    let temporary = path.join(format!("{POINTER}.new"));
    let mut file = File::create(&temporary)?;
    writeln!(file, "{name}")?;
    file.sync_all()?;
    fs::rename(&temporary, path.join(POINTER))?;
    sync_directory(path)
}

/// Returns the id of the tree with this name, if it is in the list and has a folder.
fn find_tree(path: &Path, list: &AnyTree, name: &str) -> Result<Option<u64>, StateError> {
    let mut found = None;
    for folder in names(path, TREES)?.iter().filter(|folder| path.join(TREES).join(folder).is_dir()) {
        // fjall would panic.
        let Ok(id) = folder.parse::<u64>() else {
            let problem = "does not belong to the state: move it elsewhere".to_owned();
            return Err(StateError::File { name: format!("{TREES}/{folder}"), problem });
        };
        let key = [&b"n"[..], &id.to_be_bytes()].concat();
        if list.get(key, SeqNo::MAX)?.is_some_and(|listed| *listed == *name.as_bytes()) {
            found = Some(id);
        }
    }
    Ok(found)
}

/// Checks that the file `current` of a tree refers to its newest manifest, and has its checksum.
fn check_manifest(path: &Path, tree: u64) -> Result<(), StateError> {
    let folder = format!("{TREES}/{tree}");
    let name = format!("{folder}/current");
    let damaged = |problem: String| Err(StateError::File { name: name.clone(), problem });
    let current = read(path, &name)?;
    let Some((version, checksum)) = current.split_first_chunk().and_then(|(version, rest)| {
        Some((u64::from_le_bytes(*version), u128::from_le_bytes(*rest.first_chunk()?)))
    }) else {
        return damaged("is truncated".to_owned());
    };
    let mut hasher = ChecksummedWriter::new(io::sink());
    hasher.write_all(&read(path, &format!("{folder}/v{version}"))?)?;
    if hasher.checksum().into_u128() != checksum {
        return damaged(format!(
            "has another checksum than `v{version}` beside it, so one of them is damaged"
        ));
    }
    // A crash can leave one manifest that is not current yet.
    let versions = names(path, &folder)?.into_iter().filter_map(|name| name.strip_prefix('v')?.parse().ok());
    match versions.max().filter(|newest: &u64| newest.saturating_sub(version) > 1) {
        Some(newest) => damaged(format!("is older than `v{newest}` beside it")),
        None => Ok(()),
    }
}

fn read(path: &Path, name: &str) -> Result<Vec<u8>, StateError> {
    fs::read(path.join(name)).map_err(|error| match error.kind() {
        ErrorKind::NotFound => StateError::missing(name),
        _ => error.into(),
    })
}

/// Returns the names in a folder of the state.
fn names(path: &Path, folder: &str) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(path.join(folder))?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::super::open_for_test;
    use super::*;
    use synod_replica::map::{OrderedMap, WriteBatch};

    fn store(path: &Path, key: &'static str) {
        let mut map = open_for_test(path).expect("opens");
        for _ in 0..2 {
            let mut writes = WriteBatch::default();
            writes.put(key.into(), "value".into());
            map.commit(writes).expect("commits");
            map.store_all().expect("stores");
        }
    }

    /// Checks that the state is refused with `expected` while a file has other bytes, and is intact later.
    fn assert_refused_with(path: &Path, name: &str, bytes: &[u8], expected: &str) {
        let original = fs::read(path.join(name)).expect("it exists");
        fs::write(path.join(name), bytes).expect("written");
        let error = open_for_test(path).err().expect("it is refused").to_string();
        assert!(error.contains(expected), "{name}: {error}");
        fs::write(path.join(name), original).expect("written");
        assert_eq!(open_for_test(path).expect("opens").get(b"a").expect("reads"), Some("value".into()));
    }

    #[test]
    fn a_damaged_manifest_is_refused_and_its_tables_are_kept() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        store(path, "a");
        for tree in [0, 1] {
            let current = fs::read(path.join(format!("{TREES}/{tree}/current"))).expect("it exists");
            let name = format!("{TREES}/{tree}/v{}", current[0]);
            let mut manifest = fs::read(path.join(&name)).expect("it exists");
            manifest[20] ^= 1;
            assert_refused_with(path, &name, &manifest, "has another checksum");
            assert_refused_with(path, &format!("{TREES}/{tree}/current"), &current[..12], "is truncated");
        }
    }

    #[test]
    fn an_older_reference_is_refused_and_the_newer_tables_are_kept() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        drop(open_for_test(path).expect("opens"));
        let older =
            ["current", "v0"].map(|name| fs::read(path.join("keyspaces/1").join(name)).expect("read"));
        store(path, "a");
        fs::write(path.join("keyspaces/1/v0"), &older[1]).expect("written");
        assert_refused_with(path, "keyspaces/1/current", &older[0], "is older than");
    }

    #[test]
    fn a_pointer_to_an_unknown_tree_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        store(directory.path(), "a");
        for name in ["", "pairs-1\n"] {
            assert_refused_with(directory.path(), POINTER, name.as_bytes(), "which is missing");
        }
    }

    #[test]
    fn an_installed_state_without_its_pointer_is_refused_and_kept() {
        use synod_replica::map::StateMap;
        let directory = tempfile::tempdir().expect("a directory");
        let (path, aside) = (directory.path().join("state"), directory.path().join("aside"));
        let mut map = open_for_test(&path).expect("opens");
        map.stage(true, vec![("a".into(), "theirs".into())]).expect("stages");
        map.install(WriteBatch::default()).expect("installs");
        drop(map);
        fs::rename(path.join(POINTER), &aside).expect("moved");
        let error = open_for_test(&path).err().expect("it is refused").to_string();
        assert!(error.contains("`synod-tree` is missing"), "{error}");
        fs::rename(&aside, path.join(POINTER)).expect("moved");
        assert_eq!(open_for_test(&path).expect("opens").get(b"a").expect("reads"), Some("theirs".into()));
    }

    #[test]
    fn a_foreign_folder_among_the_trees_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        store(directory.path(), "a");
        fs::create_dir(directory.path().join("keyspaces/1.old")).expect("created");
        let error = open_for_test(directory.path()).err().expect("it is refused").to_string();
        assert!(error.contains("`keyspaces/1.old` does not belong"), "{error}");
    }
}
