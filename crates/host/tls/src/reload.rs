//! Configurations that follow changes of their files, without a restart.

use super::TlsError;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, fs};
use tokio::sync::watch;

/// Minimum time between two checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Metadata that changes with a file's content.
#[derive(PartialEq)]
struct Stamp {
    inode: u64,
    size: u64,
    ctime: i64,
    ctime_nsec: i64,
}

/// A function that creates a configuration from files, or says why it cannot.
type Load<T> = Box<dyn Fn() -> Result<T, TlsError> + Send + Sync>;

/// A configuration made from files. It is made again when they change.
pub struct Reloading<T> {
    files: Vec<PathBuf>,
    load: Load<T>,
    state: Mutex<State<T>>,
    /// Number of successful loads after the first one.
    reloads: watch::Sender<u64>,
}

struct State<T> {
    current: Arc<T>,
    /// Stamps of the files at the latest attempt to load them.
    stamps: Vec<Option<Stamp>>,
    checked: Instant,
}

impl<T> Reloading<T> {
    /// Loads the configuration for the first time.
    ///
    /// # Errors
    /// The message of `load`.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Reloading<T>, TlsError> {
        // Read the stamps first: a change during the load then causes another load.
        let stamps = files.iter().map(|path| stamp(path)).collect();
        let current = Arc::new(load()?);
        let state = Mutex::new(State { current, stamps, checked: Instant::now() });
        Ok(Reloading { files, load: Box::new(load), state, reloads: watch::Sender::new(0) })
    }

    /// Returns the configuration for a new connection. If its files have changed, loads them first. If that
    /// fails, the previous configuration stays in use. Both results are logged.
    pub fn current(&self) -> Arc<T> {
        let mut state = self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if state.checked.elapsed() >= CHECK_INTERVAL {
            state.checked = Instant::now();
            let stamps: Vec<Option<Stamp>> = self.files.iter().map(|path| stamp(path)).collect();
            if stamps != state.stamps {
                state.stamps = stamps;
                match (self.load)() {
                    Ok(loaded) => {
                        state.current = Arc::new(loaded);
                        self.reloads.send_modify(|count| *count += 1);
                        tracing::info!("uses the changed TLS files for new connections");
                    }
                    Err(why) => tracing::warn!(
                        "cannot use the changed TLS files, and continues with the previous ones: {why}"
                    ),
                }
            }
        }
        Arc::clone(&state.current)
    }

    /// Returns the number of reloads. They happen only in [`Reloading::current`].
    pub(crate) fn reloads(&self) -> watch::Receiver<u64> {
        self.reloads.subscribe()
    }
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloading").field("files", &self.files).finish_non_exhaustive()
    }
}

fn stamp(path: &Path) -> Option<Stamp> {
    let found = fs::metadata(path).ok()?;
    Some(Stamp {
        inode: found.ino(),
        size: found.size(),
        ctime: found.ctime(),
        ctime_nsec: found.ctime_nsec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_is_loaded_and_a_broken_one_is_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("number");
        fs::write(&path, "1").expect("written");
        let file = path.clone();
        let load = move || {
            let text = fs::read_to_string(&file).map_err(|error| TlsError(error.to_string()))?;
            text.parse::<u32>().map_err(|_| TlsError("it is not a number".to_owned()))
        };
        let reloading = Reloading::new(vec![path.clone()], load).expect("a number");
        let poll = || {
            // The next call has to look at the file.
            let long_ago = Instant::now().checked_sub(CHECK_INTERVAL).expect("the machine runs for a second");
            reloading.state.lock().expect("no panic").checked = long_ago;
            let log = directory.path().join("log");
            let subscriber = tracing_subscriber::fmt().with_writer(fs::File::create(&log).expect("created"));
            let current = tracing::subscriber::with_default(subscriber.finish(), || *reloading.current());
            (current, fs::read_to_string(log).expect("readable"))
        };
        assert_eq!(poll(), (1, String::new()));
        fs::write(&path, "22").expect("written");
        let (current, logged) = poll();
        assert!(current == 22 && logged.contains("uses the changed"), "{current} {logged}");
        fs::write(&path, "broken").expect("written");
        let (current, logged) = poll();
        assert!(current == 22 && logged.contains("it is not a number"), "{current} {logged}");
        assert_eq!(poll(), (22, String::new()), "one message for each change");
        fs::write(&path, "333").expect("written");
        assert_eq!(poll().0, 333);
    }
}
