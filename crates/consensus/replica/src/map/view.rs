//! Views: the pairs as of one commit, for reads on other threads.

use super::{MapError, MemoryMap, OrderedMap, StateMap, VisitWrite, WriteBatch, skip_removed};
use bytes::Bytes;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, TryRecvError};
use std::task::Poll;
use synod_protocols::log::Ticket;

/// The pairs of a map as of one commit. It is cheap to clone, and any thread may read it. Writes fail.
///
/// A view keeps the memory and the files of its commit, so it should not live longer than its read.
#[derive(Clone)]
pub struct View(Arc<dyn Frozen>);

/// A storage engine's side of a [`View`].
pub trait Frozen: Send + Sync + 'static {
    /// Same as [`OrderedMap::get`].
    ///
    /// # Errors
    /// Fails if the storage cannot be read, or detects damage.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError>;

    /// Same as [`StateMap::get_cached`].
    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, MapError>> {
        Poll::Ready(self.get(key))
    }

    /// Same as [`OrderedMap::scan_with_removed`].
    ///
    /// # Errors
    /// Fails if the storage cannot be read, or detects damage.
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: VisitWrite<'_>) -> Result<(), MapError>;

    /// Runs a read in the background. The default suits a map that never waits for a disk.
    fn spawn(&self, read: Box<dyn FnOnce() + Send>) {
        read();
    }
}

/// A read from [`View::spawn`] that may not have ended yet.
#[derive(Debug)]
pub struct Spawned<T>(mpsc::Receiver<T>);

impl View {
    /// Wraps the pairs of a storage engine.
    pub fn new(pairs: impl Frozen) -> View {
        View(Arc::new(pairs))
    }

    /// Runs a read in the storage engine's background, after those that were spawned before. This is for the
    /// replica's own work, which no client pays for.
    pub fn spawn<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Spawned<T> {
        let (done, result) = mpsc::channel();
        // Ignore send errors: the result is no longer wanted.
        self.0.spawn(Box::new(move || _ = done.send(read())));
        Spawned(result)
    }

    /// Returns the same view, whose scans fail with [`MapError::limit`] once they have together visited this
    /// many entries. Removed ones count too.
    pub fn limited(self, entries: u64) -> View {
        View::new(Limited { view: self, entries_max: entries, entries: AtomicU64::new(0) })
    }

    /// Returns the same view for a thread that must not wait for the disk. Only keys in the caches can be
    /// read, and scans fail.
    pub fn cached(self) -> View {
        View::new(Cached(self))
    }
}

impl<T> Spawned<T> {
    /// Returns the result once. It is an error if the storage engine has stopped before the read.
    pub fn poll(&self) -> Poll<Result<T, MapError>> {
        match self.0.try_recv() {
            Ok(result) => Poll::Ready(Ok(result)),
            Err(TryRecvError::Empty) => Poll::Pending,
            Err(TryRecvError::Disconnected) => {
                Poll::Ready(Err(MapError::new("its background job has ended")))
            }
        }
    }
}

impl OrderedMap for View {
    type Error = MapError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.0.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), MapError> {
        self.0.scan(from, to, &mut skip_removed(visit))
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), MapError> {
        self.0.scan(from, to, visit)
    }

    fn commit(&mut self, _: WriteBatch) -> Result<(), MapError> {
        Err(read_only())
    }
}

/// With this, a data model reads a view in the same way as the state itself.
impl StateMap for View {
    fn view(&self) -> View {
        self.clone()
    }

    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, MapError>> {
        self.0.get_cached(key)
    }

    fn persist(&mut self, _: Ticket) -> Result<(), MapError> {
        Err(read_only())
    }

    fn stage(&mut self, _: bool, _: Vec<(Bytes, Bytes)>) -> Result<(), MapError> {
        Err(read_only())
    }

    fn unstage(&mut self) {}

    fn install(&mut self, _: WriteBatch) -> Result<(), MapError> {
        Err(read_only())
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("View")
    }
}

impl Frozen for MemoryMap {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        OrderedMap::get(self, key).map_err(MapError::new)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: VisitWrite<'_>) -> Result<(), MapError> {
        self.scan_with_removed(from, to, visit).map_err(MapError::new)
    }
}

struct Limited {
    view: View,
    entries_max: u64,
    entries: AtomicU64,
}

impl Frozen for Limited {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.view.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: VisitWrite<'_>) -> Result<(), MapError> {
        self.view.scan_with_removed(from, to, &mut |key, value| {
            let is_within = self.entries.fetch_add(1, Relaxed) < self.entries_max;
            if is_within { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        if self.entries.load(Relaxed) > self.entries_max { Err(MapError::limit()) } else { Ok(()) }
    }
}

struct Cached(View);

impl Frozen for Cached {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let Poll::Ready(value) = self.0.get_cached(key) else { return Err(MapError::limit()) };
        value
    }

    fn scan(&self, _: &[u8], _: Option<&[u8]>, _: VisitWrite<'_>) -> Result<(), MapError> {
        Err(MapError::limit())
    }
}

fn read_only() -> MapError {
    MapError::new("a view cannot be changed")
}
