//! Endpoints of the demos that run on this machine. Client commands use those of the latest demo by default.
//!
//! Each demo has a file, which it locks as long as it runs. So the file of a demo that was killed is
//! recognised and deleted.

use crate::common::state_folder;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Description of a running demo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningDemo {
    /// Client addresses of the members, separated by commas.
    pub endpoints: String,
    /// Lines with the other addresses and the data directory, which `synod status` prints.
    pub details: String,
}

/// File of a running demo. Dropping it deletes the file.
#[derive(Debug)]
pub struct Entry {
    path: PathBuf,
    _locked: File,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Saves the description of this process's demo.
///
/// # Errors
/// There is no state directory, or it cannot be written.
pub fn save(demo: &RunningDemo) -> io::Result<Entry> {
    let folder =
        state_folder::path().ok_or_else(|| io::Error::other("neither HOME nor XDG_STATE_HOME is set"))?;
    save_in(&folder.join("demos"), demo)
}

/// Returns the latest demo that still runs.
pub fn latest() -> Option<RunningDemo> {
    latest_in(&state_folder::path()?.join("demos"))
}

fn save_in(folder: &Path, demo: &RunningDemo) -> io::Result<Entry> {
    fs::create_dir_all(folder)?;
    // No two demos have the same port.
    let name = demo.endpoints.rsplit(':').next().unwrap_or_default();
    let path = folder.join(name);
    let hidden = folder.join(format!(".{name}"));
    let mut file = File::create(&hidden)?;
    file.lock()?;
    write!(file, "{}\n{}", demo.endpoints, demo.details)?;
    // The file becomes visible when it is locked and complete.
    fs::rename(hidden, &path)?;
    Ok(Entry { path, _locked: file })
}

fn latest_in(folder: &Path) -> Option<RunningDemo> {
    let mut found: Vec<(SystemTime, PathBuf)> = Vec::new();
    for entry in fs::read_dir(folder).ok()?.flatten() {
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if !is_hidden && let Ok(changed) = entry.metadata().and_then(|metadata| metadata.modified()) {
            found.push((changed, entry.path()));
        }
    }
    found.sort_unstable_by(|a, b| b.cmp(a));
    found.into_iter().find_map(|(_, path)| read(&path))
}

/// Reads the description of a demo. Deletes the file and returns `None` if the demo has ended.
fn read(path: &Path) -> Option<RunningDemo> {
    let file = File::open(path).ok()?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => {
            let text = fs::read_to_string(path).ok()?;
            let (endpoints, details) = text.split_once('\n')?;
            Some(RunningDemo { endpoints: endpoints.to_owned(), details: details.to_owned() })
        }
        _ => {
            let _ = fs::remove_file(path);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_demo_that_still_runs_is_found() {
        let folder = std::env::temp_dir().join(format!("synod-demos-{}", std::process::id()));
        let demo = |port: u16| RunningDemo {
            endpoints: format!("127.0.0.1:{port},127.0.0.1:{}", port + 1),
            details: "two\nlines".into(),
        };
        assert_eq!(latest_in(&folder), None);
        let first = save_in(&folder, &demo(10)).expect("saved");
        std::thread::sleep(std::time::Duration::from_millis(20));
        let second = save_in(&folder, &demo(20)).expect("saved");
        assert_eq!(latest_in(&folder), Some(demo(20)));
        drop(second);
        assert_eq!(latest_in(&folder), Some(demo(10)));
        // A demo that was killed leaves its file, without the lock.
        fs::write(folder.join("30"), "127.0.0.1:30").expect("written");
        assert_eq!(latest_in(&folder), Some(demo(10)));
        assert!(!folder.join("30").exists());
        drop(first);
        assert_eq!(fs::read_dir(&folder).expect("a folder").count(), 0);
        fs::remove_dir_all(folder).expect("removed");
    }
}
