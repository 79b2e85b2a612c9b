//! The thread that serializes states and syncs their files, one job after the other.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use synod_storage::STATE_THREAD;

/// A job, or `None` to end the thread.
type Job = Option<Box<dyn FnOnce() + Send>>;

/// Owner of the thread. Dropping it waits for all jobs, so that nothing writes to the data directory after
/// its lock is released.
pub(super) struct Worker {
    pub(super) queue: Queue,
    thread: Option<JoinHandle<()>>,
}

/// Queue of the thread. It is short, because the replica has only a few snapshots and digests in flight.
#[derive(Clone)]
pub(super) struct Queue(mpsc::Sender<Job>);

/// Result of a job. Dropping it cancels the job, unless that has begun.
pub(crate) struct Task<T>(Arc<OnceLock<io::Result<T>>>);

impl Worker {
    pub(super) fn start() -> io::Result<Worker> {
        let (jobs, incoming) = mpsc::channel::<Job>();
        let work = move || {
            while let Ok(Some(job)) = incoming.recv() {
                job();
            }
        };
        let thread = thread::Builder::new().name(STATE_THREAD.to_owned()).spawn(work)?;
        Ok(Worker { queue: Queue(jobs), thread: Some(thread) })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Ignore errors: the thread has ended already.
        let _ = self.queue.0.send(None);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Queue {
    pub(super) fn run<T: Send + Sync + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Task<T> {
        let task = Task(Arc::default());
        let result = Arc::downgrade(&task.0);
        // Ignore send errors: the state machine is gone, so nobody waits.
        let _ = self.0.send(Some(Box::new(move || {
            if let Some(result) = result.upgrade() {
                result.get_or_init(|| without_panic(job));
            }
        })));
        task
    }
}

impl<T> Task<T> {
    pub(super) fn done(value: T) -> Task<T> {
        Task(Arc::new(OnceLock::from(Ok(value))))
    }

    /// Returns the result, or `None` while the job is incomplete.
    pub(crate) fn poll(&self) -> io::Result<Option<&T>> {
        self.0.get().map(|_| self.wait()).transpose()
    }

    pub(super) fn wait(&self) -> io::Result<&T> {
        self.0.wait().as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }
}

/// Runs code of the program, and turns its panic into an error.
pub(super) fn without_panic<T>(job: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let panicked = |_| Err(io::Error::other("the program has panicked: see the earlier messages"));
    catch_unwind(AssertUnwindSafe(job)).unwrap_or_else(panicked)
}
