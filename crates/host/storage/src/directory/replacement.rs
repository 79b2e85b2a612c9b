//! Replacement of the data inside a data directory, which may be a mount point that cannot be renamed.
//!
//! The new data is prepared in a subdirectory, whose rename to [`READY`] commits the replacement. All later
//! steps are renames that a start continues after a crash. The old data is kept in `replaced-N`.

use super::{Lock, create_private, sync_directory};
use std::ffi::OsStr;
use std::path::Path;
use std::{fs, io};

/// Subdirectory with the complete new data, while old data is still in its place.
pub const READY: &str = "replacement";
/// Name of that subdirectory once all old data has left.
const ARRIVING: &str = "replacement.arriving";
/// Subdirectory with the key of a member that is still bootstrapping its replacement.
pub const BOOTSTRAP: &str = "replacement.key";
/// Subdirectory with the old data, until it is complete and gets a number.
const REPLACED: &str = "replaced";

/// A member's data. Other files belong to the operator. `IDENTITY` is last, so it shows that a move is
/// incomplete.
const DATA: [&str; 6] = ["log", "state", "keyspaces", "KEYSPACES", "KEY", "IDENTITY"];
/// etcd's data, or the file that keeps etcd out.
const ETCD_DATA: &str = "member";

/// True if a replacement is committed, but not complete.
pub fn is_pending(directory: &Path) -> bool {
    [READY, ARRIVING].iter().any(|name| directory.join(name).exists())
}

/// True if this entry of a data directory belongs to a replacement, or has the data that one has replaced.
pub fn is_own(name: &OsStr) -> bool {
    [READY, REPLACED].iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}

/// Completes the committed replacement, if there is one.
///
/// # Errors
/// Fails if a file cannot be moved. The next call continues.
pub fn complete(directory: &Path, _lock: &Lock) -> io::Result<()> {
    // A killed process may have left its last rename unsynced.
    sync_directory(directory)?;
    while step(directory)? {}
    Ok(())
}

/// Moves a member's data away, but leaves etcd's in place.
///
/// # Errors
/// Fails if a file cannot be moved. The next call continues.
pub fn set_aside(directory: &Path, _lock: &Lock) -> io::Result<()> {
    while move_one(directory, &directory.join(REPLACED), &DATA)? {}
    number_replaced(directory).map(drop)
}

/// Makes one durable change. Returns false if none is left.
fn step(directory: &Path) -> io::Result<bool> {
    let ready = directory.join(READY);
    let arriving = directory.join(ARRIVING);
    if ready.try_exists()? {
        // The file that keeps etcd out is missing for as few steps as possible.
        if !move_one(directory, &directory.join(REPLACED), &[&DATA[..], &[ETCD_DATA]].concat())? {
            fs::rename(ready, arriving)?;
        }
    } else if !arriving.try_exists()? {
        return Ok(false);
    } else if !(move_one(&arriving, directory, &[&[ETCD_DATA], &DATA[..]].concat())?
        || move_one(directory, &arriving, &[BOOTSTRAP])?
        || number_replaced(directory)?)
    {
        fs::remove_dir_all(arriving)?;
    }
    sync_directory(directory).map(|()| true)
}

/// Moves the first of these entries that exists. Returns false if none does.
fn move_one(from: &Path, to: &Path, names: &[&str]) -> io::Result<bool> {
    for name in names {
        if from.join(name).try_exists()? {
            create_private(to)?;
            sync_directory(from)?;
            fs::rename(from.join(name), to.join(name))?;
            sync_directory(to)?;
            return sync_directory(from).map(|()| true);
        }
    }
    Ok(false)
}

/// Gives the old data its final name. Returns false if there is none.
fn number_replaced(directory: &Path) -> io::Result<bool> {
    if !directory.join(REPLACED).try_exists()? {
        return Ok(false);
    }
    let mut names = (1..).map(|number| directory.join(format!("{REPLACED}-{number}")));
    fs::rename(directory.join(REPLACED), names.find(|name| !name.exists()).expect("a number is free"))?;
    sync_directory(directory).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock;

    #[test]
    fn a_replacement_continues_after_any_step_and_keeps_the_old_data() {
        for steps in 0..20 {
            let home = tempfile::tempdir().expect("a directory");
            let path = home.path();
            let old = ["member/wal", "log/1", "keyspaces/1", "IDENTITY", "replaced-1/KEY", "notes"];
            let new = ["member", "log/2", "state/1", "IDENTITY"].map(|name| format!("{READY}/{name}"));
            for name in old.into_iter().chain(new.iter().map(String::as_str)) {
                create_private(path.join(name).parent().expect("a parent")).expect("created");
                fs::write(path.join(name), name).expect("written");
            }

            (0..steps).for_each(|_| _ = step(path).expect("a step"));
            if is_pending(path) {
                complete(path, &lock(path).expect("free")).expect("completed");
            }

            let read = |name: &str| fs::read_to_string(path.join(name)).unwrap_or_default();
            assert!(new.iter().all(|name| read(&name[READY.len() + 1..]) == *name), "after {steps}");
            assert!(
                old[..4].iter().all(|name| read(&format!("replaced-2/{name}")) == *name),
                "after {steps}"
            );
            assert!(old[4..].iter().all(|name| read(name) == *name), "after {steps}");
            assert!(!is_pending(path) && !path.join("keyspaces").exists());
        }
    }
}
