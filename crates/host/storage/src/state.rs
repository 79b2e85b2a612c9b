//! The server's host of the state engine: real files, and a thread for each background job.

mod files;
mod threads;
mod trash;

use files::StateFiles;
use std::io;
use std::path::Path;
use std::sync::Arc;
use synod_engine::{FileMap, KeyPrefixes, StateError, StateOptions, Verified};
use synod_protocols::log::Ticket;
use threads::Threads;

/// Opens the state in `path`, as [`FileMap::open`] does. The caller must have locked the data directory.
/// `persisted` is called on another thread when a requested `StateMap::persist` is complete.
///
/// # Errors
/// Errors of the operating system that are no damage, such as a full disk.
pub fn open(
    path: &Path,
    prefixes: KeyPrefixes,
    options: StateOptions,
    persisted: impl Fn(Ticket) + Send + Sync + 'static,
) -> Result<FileMap, StateError> {
    let new_id = getrandom::u64().map_err(|error| files::convert(io::Error::other(error.to_string())))?;
    let scheduler = Arc::new(Threads::new(Box::new(persisted)));
    FileMap::open(Arc::new(StateFiles::new(path)), scheduler, prefixes, options, new_id)
}

/// Verifies the state in `path`, as [`synod_engine::verify`] does.
///
/// # Errors
/// Errors of the operating system that are no damage, such as a missing permission.
pub fn verify(path: &Path, progress: &mut dyn FnMut(u64, u64)) -> Result<Verified, StateError> {
    synod_engine::verify(&StateFiles::new(path), progress)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::sync::mpsc;
    use synod_replica::map::{OrderedMap, StateMap, WriteBatch};

    const PREFIXES: KeyPrefixes = KeyPrefixes { cached: b"c", large: b'w' };

    fn put(map: &mut FileMap, key: String, bytes: usize) {
        let mut writes = WriteBatch::default();
        writes.put(key.into(), vec![7; bytes].into());
        map.commit(writes).expect("commits");
    }

    #[test]
    fn the_threads_flush_and_merge_and_leave_only_needed_files() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("state");
        let (tell, persisted) = mpsc::channel();
        let tell = move |ticket| tell.send(ticket).expect("the test listens");
        let mut map = open(&path, PREFIXES, StateOptions::default(), tell).expect("opens");
        for number in 0..20 {
            put(&mut map, format!("{}{number}", ["k", "k", "k", "w"][number % 4]), 300_001);
            map.persist(Ticket(number as u64)).expect("begins");
            assert_eq!(persisted.recv(), Ok(Ticket(number as u64)));
        }
        drop(map);

        let verified = verify(&path, &mut |_, _| {}).expect("verifies");
        assert_eq!(verified.problems, [""; 0]);
        assert_eq!(fs::read_dir(&path).expect("lists").count() as u64, verified.files + 1, "and a stamp");
        let map = open(&path, PREFIXES, StateOptions::default(), drop).expect("opens");
        assert_eq!(map.get(b"w19").expect("reads"), Some(vec![7; 300_001].into()));
    }

    #[test]
    fn missing_truncated_and_unreadable_files_are_damage() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let mut map = open(path, PREFIXES, StateOptions::default(), drop).expect("opens");
        put(&mut map, "k".to_owned(), 1);
        put(&mut map, "w".to_owned(), 1);
        drop(map);

        fs::remove_file(path.join("00000001.table")).expect("removed");
        fs::write(path.join("00000002.values"), "").expect("truncated");
        fs::remove_file(path.join("root-a"))
            .and_then(|()| fs::create_dir(path.join("root-a")))
            .expect("replaced");
        assert_eq!(verify(path, &mut |_, _| {}).expect("damage is no error").problems.len(), 3);
        let map = open(path, PREFIXES, StateOptions::default(), drop).expect("damage is no error");
        assert!([b"k", b"w"].iter().all(|key| map.get(*key).is_err_and(|error| error.is_damage())));
    }
}
