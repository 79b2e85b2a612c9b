//! A thread for each job of the state engine.

use super::files::convert;
use crate::{MERGE_THREAD, STATE_THREAD};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};
use synod_engine::{FileError, Job, Scheduler, Step};
use synod_protocols::log::Ticket;

/// Maximum duration of a [`Scheduler::wait`].
const WAIT_MAX: Duration = Duration::from_millis(100);
/// Interval at which a map that is dropped checks if its threads have ended.
const END_POLL: Duration = Duration::from_millis(1);

pub(super) struct Threads {
    created: Instant,
    persisted: Box<dyn Fn(Ticket) + Send + Sync>,
    wakeups: [Arc<Signal>; Job::ALL.len()],
    /// Raised after each step of a flush.
    stepped: Arc<Signal>,
    running: Mutex<Vec<JoinHandle<()>>>,
}

/// A flag for which one thread waits.
#[derive(Default)]
struct Signal {
    state: Mutex<SignalState>,
    changed: Condvar,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum SignalState {
    #[default]
    Low,
    Raised,
    Closed,
}

impl Threads {
    pub(super) fn new(persisted: Box<dyn Fn(Ticket) + Send + Sync>) -> Threads {
        Threads {
            created: Instant::now(),
            persisted,
            wakeups: Default::default(),
            stepped: Arc::default(),
            running: Mutex::default(),
        }
    }
}

impl Scheduler for Threads {
    /// The threads have the member's priority. With a lower one they would fall behind on a busy machine.
    fn start(&self, step: Step) -> Result<(), FileError> {
        for job in Job::ALL {
            let step = Arc::clone(&step);
            let wakeup = Arc::clone(&self.wakeups[job as usize]);
            let stepped = Arc::clone(&self.stepped);
            let run = move || {
                let mut pause = Some(Duration::ZERO);
                while wakeup.wait(pause.unwrap_or(Duration::MAX)) != SignalState::Closed {
                    pause = step(job);
                    if job == Job::Flush {
                        stepped.set(SignalState::Raised);
                    }
                }
            };
            let thread = thread::Builder::new().name(thread_name(job).to_owned()).spawn(run);
            lock(&self.running).push(thread.map_err(convert)?);
        }
        Ok(())
    }

    fn wake(&self, job: Job) {
        self.wakeups[job as usize].set(SignalState::Raised);
    }

    fn wait(&self) {
        self.stepped.wait(WAIT_MAX);
    }

    fn stop(&self, is_stuck: &dyn Fn() -> bool) {
        self.wakeups.iter().for_each(|wakeup| wakeup.set(SignalState::Closed));
        while !lock(&self.running).iter().all(JoinHandle::is_finished) && !is_stuck() {
            thread::sleep(END_POLL);
        }
    }

    fn now(&self) -> Duration {
        self.created.elapsed()
    }

    fn wall_clock(&self) -> Duration {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    fn on_persisted(&self, ticket: Ticket) {
        (self.persisted)(ticket);
    }
}

impl Signal {
    fn set(&self, new: SignalState) {
        let mut state = lock(&self.state);
        if *state < new {
            *state = new;
            self.changed.notify_one();
        }
    }

    /// Waits until the flag is raised or closed, and lowers a raised one. Returns the state that it found.
    fn wait(&self, timeout: Duration) -> SignalState {
        let waited =
            self.changed.wait_timeout_while(lock(&self.state), timeout, |state| *state == SignalState::Low);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let found = *state;
        if found == SignalState::Raised {
            *state = SignalState::Low;
        }
        found
    }
}

fn thread_name(job: Job) -> &'static str {
    match job {
        Job::Flush => STATE_THREAD,
        Job::Merge => MERGE_THREAD,
        Job::Scrub => "synod-scrub",
        Job::Read => "synod-view",
        Job::Trash => "synod-trash",
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while it holds a lock")
}
