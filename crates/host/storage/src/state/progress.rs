//! Detects a flush thread that has stopped.
//!
//! A disk that does not answer can stop the thread for good. A member that waits for it would then hang
//! without a message.

use super::StateError;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Time without progress after which the member no longer waits for the thread, and stops with an error.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Interval at which a waiting member checks the thread's progress.
const STALL_POLL: Duration = Duration::from_millis(100);
/// Number of checks that must find no progress. If the whole process was paused, the thread continues
/// between them.
const STALL_POLLS: u32 = 10;

/// Number of pairs that a flush or a merge handles between two reports.
pub(super) const PAIRS_PER_REPORT: usize = 64;

/// Result of storing a memtable.
pub(super) type Stored = Result<(), StateError>;

/// Progress of the flush thread, including the merges for which it waits.
#[derive(Debug)]
pub(super) struct Progress {
    created: Instant,
    is_busy: AtomicBool,
    /// Time of the last progress, in milliseconds since `created`.
    last: AtomicU64,
}

impl Progress {
    pub(super) fn new() -> Progress {
        Progress { created: Instant::now(), is_busy: AtomicBool::new(false), last: AtomicU64::new(0) }
    }

    /// Reports that work begins.
    pub(super) fn begin(&self) {
        self.advance();
        self.is_busy.store(true, Ordering::Release);
    }

    /// Reports that some work was done.
    pub(super) fn advance(&self) {
        self.last.store(self.created.elapsed().as_millis() as u64, Ordering::Release);
    }

    /// Reports that the thread waits for work.
    pub(super) fn end(&self) {
        self.is_busy.store(false, Ordering::Release);
    }

    /// True if the thread has work.
    fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Acquire)
    }

    /// Returns the time since the last progress. Zero if there is no work.
    pub(super) fn stalled(&self) -> Duration {
        if !self.is_busy() {
            return Duration::ZERO;
        }
        self.created.elapsed().saturating_sub(Duration::from_millis(self.last.load(Ordering::Acquire)))
    }

    /// True if the thread may never end.
    pub(super) fn is_stuck(&self) -> bool {
        self.stalled() >= STALL_MAX
    }

    /// Returns a result of the flush thread, or `None` while the thread works on it.
    pub(super) fn poll(stored: &mpsc::Receiver<Stored>) -> Option<Stored> {
        match stored.try_recv() {
            Ok(result) => Some(result),
            Err(mpsc::TryRecvError::Empty) => None,
            Err(mpsc::TryRecvError::Disconnected) => Some(Err(ended())),
        }
    }

    /// Waits for a result of the flush thread, as long as the thread makes progress.
    pub(super) fn wait_for(&self, stored: &mpsc::Receiver<Stored>) -> Stored {
        let mut stalls = 0;
        loop {
            match stored.recv_timeout(STALL_POLL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => return Err(ended()),
                Err(RecvTimeoutError::Timeout) if !self.is_stuck() => stalls = 0,
                Err(RecvTimeoutError::Timeout) if stalls < STALL_POLLS => stalls += 1,
                Err(RecvTimeoutError::Timeout) => {
                    let seconds = STALL_MAX.as_secs();
                    let why = format!(
                        "storing the state has made no progress for {seconds} s: check the disk, then start \
                         the member again"
                    );
                    return Err(io::Error::new(io::ErrorKind::TimedOut, why).into());
                }
            }
        }
    }
}

/// The error if the flush thread has ended.
fn ended() -> StateError {
    io::Error::other("the thread that writes the state has ended").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_thread_can_stall() {
        let progress = Progress { created: Instant::now() - 2 * STALL_MAX, ..Progress::new() };
        assert_eq!(progress.stalled(), Duration::ZERO);
        progress.is_busy.store(true, Ordering::Release);
        assert!(progress.stalled() >= STALL_MAX);
        progress.advance();
        assert!(progress.stalled() < STALL_MAX);
        progress.end();
        assert_eq!(progress.stalled(), Duration::ZERO);
    }

    #[test]
    fn a_thread_may_continue_after_a_long_pause_of_the_process() {
        let progress = Progress { created: Instant::now() - 2 * STALL_MAX, ..Progress::new() };
        progress.is_busy.store(true, Ordering::Release);
        let (tell, stored) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(3 * STALL_POLL);
                progress.advance();
                std::thread::sleep(2 * STALL_POLL);
                tell.send(Ok(())).expect("the member waits");
            });
            progress.wait_for(&stored).expect("the thread has continued");
        });
    }

    #[test]
    fn waiting_for_a_stalled_thread_ends_with_an_error() {
        let (told, stored) = mpsc::channel();
        let progress = Progress { created: Instant::now() - 2 * STALL_MAX, ..Progress::new() };
        progress.is_busy.store(true, Ordering::Release);
        let error = progress.wait_for(&stored).expect_err("it has stalled");
        assert!(error.to_string().contains("no progress"), "{error}");
        told.send(Ok(())).expect("sent");
        progress.wait_for(&stored).expect("the result has arrived");
        drop(told);
        let error = progress.wait_for(&stored).expect_err("the thread has ended");
        assert!(error.to_string().contains("ended"), "{error}");
    }
}
