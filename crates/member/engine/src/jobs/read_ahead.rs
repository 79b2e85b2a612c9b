//! Views of the map, and the job that reads them before the member does.
//!
//! The member reads each part of a snapshot in its event loop. If it waits for the disk there, its clients
//! and peers wait too. After this job, it finds the part in the page cache.

use super::{AT_ONCE, Pause};
use crate::error::StateError;
use crate::lock;
use crate::options::Scale;
use crate::tree::memtable::Memtable;
use crate::tree::version::Version;
use bytes::Bytes;
use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use synod_replica::map::VisitWrite;

/// Number of bytes that the job reads beyond what the member has read. They last for half a second at 130 MB
/// a second.
const LEAD_BYTES: u64 = 64 << 20;
/// Number of steps in which it reads them.
const LEAD_STEPS: i64 = 16;

/// The pairs after a commit.
pub(crate) struct View {
    /// Changes that are not in `version` yet, newest first.
    pub(crate) memtables: Vec<Arc<Memtable>>,
    pub(crate) version: Arc<Version>,
    /// Number of bytes of keys and values that the job has yet to read for its lead.
    owed_bytes: AtomicI64,
    step_bytes: i64,
    /// Key at which the job continues. `None` at the end.
    next: Mutex<Option<Bytes>>,
}

/// The open views.
#[derive(Default)]
pub(crate) struct ReadAhead(Mutex<Vec<Weak<View>>>);

impl ReadAhead {
    /// Creates a view that the job reads.
    pub(crate) fn open(
        &self,
        memtables: Vec<Arc<Memtable>>,
        version: Arc<Version>,
        scale: Scale,
    ) -> Arc<View> {
        let lead_bytes = scale.of(LEAD_BYTES) as i64;
        let view = Arc::new(View {
            memtables,
            version,
            owed_bytes: AtomicI64::new(lead_bytes),
            step_bytes: lead_bytes / LEAD_STEPS,
            next: Mutex::new(Some(Bytes::new())),
        });
        let mut views = lock(&self.0);
        views.retain(|view| view.strong_count() > 0);
        views.push(Arc::downgrade(&view));
        view
    }

    pub(super) fn step(&self) -> Pause {
        let views = lock(&self.0).clone();
        let read = views.iter().filter_map(Weak::upgrade).filter(|view| view.read_ahead()).count();
        AT_ONCE.filter(|_| read > 0)
    }
}

impl View {
    pub(crate) fn scan(
        &self,
        from: &[u8],
        visited: &Cell<u64>,
        visit: VisitWrite<'_>,
    ) -> Result<(), StateError> {
        self.version.scan(self.memtables.iter().map(Arc::as_ref), (from, None), visited, visit)
    }

    /// Records that the member has read this many more bytes of keys and values. Returns true if the job has
    /// to continue.
    pub(crate) fn on_read(&self, bytes: usize) -> bool {
        self.owed_bytes.fetch_add(bytes as i64, Relaxed) + bytes as i64 >= self.step_bytes
    }

    /// Reads some pairs, and discards them. Returns false if it is far enough ahead.
    fn read_ahead(&self) -> bool {
        let mut next = lock(&self.next);
        let Some(from) = next.take_if(|_| self.owed_bytes.load(Relaxed) >= self.step_bytes) else {
            return false;
        };
        let mut bytes = 0;
        // Ignore errors: the member meets them when it reads the same pairs.
        let _ = self.scan(&from, &Cell::new(0), &mut |key, value| {
            if bytes > self.step_bytes {
                *next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            bytes += (key.len() + value.map_or(0, Bytes::len)) as i64;
            ControlFlow::Continue(())
        });
        self.owed_bytes.fetch_sub(bytes, Relaxed);
        true
    }
}
