//! The background jobs, and the map's handle for them.
//!
//! Each job is a state machine that the [`Scheduler`](crate::Scheduler) steps. A change of the tree takes two
//! steps, one that writes its files and one that publishes them. So the simulator meets every order in which
//! the threads of a server can finish.

mod flush;
mod flush_schedule;
mod merge;
mod reclaim;
mod scrub;

pub use flush_schedule::FlushSlot;
pub use merge::{Defragmentation, MergeStats};
pub use scrub::{ScrubStatus, Verified, verify};

pub(crate) use flush::{Flush, Work, nothing_staged};
pub(crate) use reclaim::{Findings, Survey};

use crate::error::StateError;
use crate::host::{Job, Step};
use crate::lock;
use crate::options::StateOptions;
use crate::tree::progress::STALL_MAX;
use crate::tree::version::Version;
use crate::tree::{Stored, Tree};
use flush::Flusher;
use merge::Merger;
use scrub::{ScrubControl, Scrubber};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, TryRecvError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Number of waits that must find a flush stuck. If the whole process was paused, the flush continues between
/// them.
const STUCK_WAITS: u32 = 10;

/// Result of a step, see [`Step`].
type Pause = Option<Duration>;
/// The job has more to do at once.
const AT_ONCE: Pause = Some(Duration::ZERO);

/// A step of [`Job::Read`].
type Read = Box<dyn FnOnce() + Send>;

/// Handle of a map's jobs.
pub(crate) struct Jobs {
    pub(crate) shared: Arc<Shared>,
    work: mpsc::Sender<Work>,
    reads: mpsc::Sender<Read>,
}

/// State that the jobs share with each other and with the map.
pub(crate) struct Shared {
    pub(crate) tree: Tree,
    pub(crate) merges: Mutex<MergeStats>,
    pub(crate) scrub: Mutex<ScrubControl>,
    /// True if a flush must not wait for its slot, because the member needs it soon.
    pub(crate) is_urgent: AtomicBool,
    /// True while the member is blocked. A flush then fails on a full disk, instead of waiting for space.
    is_awaited: AtomicBool,
    /// True if a merge waits for disk space.
    lacks_room: AtomicBool,
    /// Time since which a flush waits for disk space.
    full_since: Mutex<Option<Duration>>,
}

/// New files that are complete, with the change that adds them to the tree.
struct Prepared {
    /// The version with which the work began.
    base: Arc<Version>,
    change: Box<dyn FnOnce(&mut Version) + Send>,
}

impl Jobs {
    pub(crate) fn start(tree: Tree, options: StateOptions) -> Result<Arc<Jobs>, StateError> {
        let shared = Arc::new(Shared {
            tree,
            merges: Mutex::default(),
            scrub: Mutex::default(),
            is_urgent: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
            lacks_room: AtomicBool::new(false),
            full_since: Mutex::default(),
        });
        let (work, incoming) = mpsc::channel();
        let (reads, incoming_reads) = mpsc::channel();
        let scheduler = &shared.tree.dir.scheduler;
        scheduler
            .start(steps(Arc::clone(&shared), incoming, incoming_reads, options))
            .inspect_err(|_| scheduler.stop(&|| false))?;
        Ok(Arc::new(Jobs { shared, work, reads }))
    }

    /// Passes work to the flush job.
    pub(crate) fn give(&self, work: Work) {
        // If the job has ended, the channel for the work's result closes.
        let _ = self.work.send(work);
        self.shared.wake(Job::Flush);
    }

    /// Runs a read after the earlier ones. It is dropped if the jobs have ended.
    pub(crate) fn spawn_read(&self, read: Read) {
        let _ = self.reads.send(read);
        self.shared.wake(Job::Read);
    }

    /// Keeps flushes from waiting for their slot.
    pub(crate) fn hurry(&self) {
        if !self.shared.is_urgent.swap(true, Relaxed) {
            self.shared.wake(Job::Flush);
        }
    }

    /// Returns a result of the flush job, or `None` while the job works on it.
    pub(crate) fn poll(&self, stored: &mpsc::Receiver<Stored>) -> Option<Stored> {
        match stored.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => self.shared.tree.check().err().map(Err),
            Err(TryRecvError::Disconnected) => Some(Err(ended())),
        }
    }

    /// Waits for a result of the flush job, as long as the job makes progress.
    pub(crate) fn wait_for(&self, stored: &mpsc::Receiver<Stored>) -> Stored {
        let tree = &self.shared.tree;
        self.shared.is_awaited.store(true, Relaxed);
        self.shared.wake(Job::Flush);
        let mut stuck_waits = 0;
        let result = loop {
            if let Some(result) = self.poll(stored) {
                break result;
            }
            stuck_waits = if tree.progress.is_stuck() { stuck_waits + 1 } else { 0 };
            if stuck_waits > STUCK_WAITS {
                break Err(StateError::other(format!(
                    "storing the state has made no progress for {} s: check the disk, then start the member \
                     again",
                    STALL_MAX.as_secs()
                )));
            }
            tree.dir.scheduler.wait();
        };
        self.shared.is_awaited.store(false, Relaxed);
        result
    }

    /// Ends all jobs. Nothing writes to the directory afterwards, unless the disk is stuck.
    pub(crate) fn stop(&self) {
        let tree = &self.shared.tree;
        tree.close();
        let deadline = tree.now() + STALL_MAX;
        let is_stuck = || tree.progress.is_stuck() || tree.now() > deadline;
        tree.dir.scheduler.stop(&is_stuck);
        while !is_stuck() && tree.dir.remove_obsolete() {}
    }
}

impl Shared {
    /// Returns the time for which flushes have made no progress, or have waited for space.
    pub(crate) fn stalled(&self) -> Duration {
        let full_since = *lock(&self.full_since);
        self.tree.progress.stalled().max(full_since.map_or(Duration::ZERO, |since| self.tree.now() - since))
    }

    pub(crate) fn wake(&self, job: Job) {
        self.tree.dir.scheduler.wake(job);
    }
}

impl Prepared {
    fn new(base: &Arc<Version>, change: impl FnOnce(&mut Version) + Send + 'static) -> Prepared {
        Prepared { base: Arc::clone(base), change: Box::new(change) }
    }

    fn publish(self, tree: &Tree) -> Stored {
        tree.update(&self.base, self.change)?;
        tree.progress.advance();
        Ok(())
    }
}

/// Executes a merge at once.
#[cfg(test)]
pub(crate) fn merge_now(tree: &Tree, plan: &crate::tree::merge_policy::Plan) -> Stored {
    merge::prepare(tree, &tree.current(), plan)?.publish(tree)
}

/// Creates the jobs.
fn steps(
    shared: Arc<Shared>,
    incoming: mpsc::Receiver<Work>,
    reads: mpsc::Receiver<Read>,
    options: StateOptions,
) -> Step {
    let (request, requests) = mpsc::channel();
    let flusher = Mutex::new(Flusher::new(Arc::clone(&shared), incoming, request));
    let merger = Mutex::new(Merger::new(Arc::clone(&shared), requests));
    let scrubber = Mutex::new(Scrubber::new(Arc::clone(&shared), options));
    let reads = Mutex::new(reads);
    Arc::new(move |job| {
        let on_panic = FailOnDrop(&shared.tree);
        let pause = match job {
            Job::Flush => lock(&flusher).step(),
            Job::Merge => lock(&merger).step(),
            Job::Scrub => lock(&scrubber).step(),
            Job::Read => lock(&reads).try_recv().ok().map(|read| read()).and(AT_ONCE),
            Job::Trash => AT_ONCE.filter(|_| shared.tree.dir.remove_obsolete()),
        };
        std::mem::forget(on_panic);
        pause
    })
}

/// Stops the member after a panic in a job, because it would otherwise look healthy.
struct FailOnDrop<'a>(&'a Tree);

impl Drop for FailOnDrop<'_> {
    fn drop(&mut self) {
        self.0.fail(ended());
    }
}

fn ended() -> StateError {
    StateError::other("a background job of the state has ended")
}
