//! Runs the jobs in virtual time, in an order that a seed determines.

use crate::host::{FileError, Job, Scheduler, Step};
use crate::lock;
use std::sync::Mutex;
use std::time::Duration;
use synod_protocols::Rng;
use synod_protocols::log::Ticket;

/// Time that passes in a [`Scheduler::wait`] without a step.
const WAIT: Duration = Duration::from_millis(100);
/// One in this many steps takes this many times as long, so that other jobs overtake it.
const SLOW_STEPS: u64 = 8;
/// A read is this many times as fast as the other steps, which sync.
const READ_SPEEDUP: u64 = 32;

/// A [`Scheduler`] whose steps take a random time, and take effect at its end.
///
/// Its clock advances only in [`SimScheduler::run_until`] and [`SimScheduler::skip_to`], and while the map's
/// caller is blocked.
pub struct SimScheduler(Mutex<State>);

struct State {
    step: Option<Step>,
    rng: Rng,
    now: Duration,
    /// Usual maximum duration of a step.
    step_time: Duration,
    /// No step ends before this time.
    stalled_until: Duration,
    /// End of the next step of each job.
    due: [Option<Duration>; Job::ALL.len()],
    persisted: Vec<Ticket>,
}

impl SimScheduler {
    /// Creates a scheduler whose clock shows `now`, and whose steps take up to a millisecond.
    pub fn new(rng: Rng, now: Duration) -> SimScheduler {
        SimScheduler(Mutex::new(State {
            step: None,
            rng,
            now,
            step_time: Duration::from_millis(1),
            stalled_until: Duration::ZERO,
            due: [None; Job::ALL.len()],
            persisted: Vec::new(),
        }))
    }

    /// Sets the usual maximum duration of further steps, and the time before which none ends.
    pub fn set_speed(&self, step_time: Duration, stalled_until: Duration) {
        let mut state = lock(&self.0);
        state.step_time = step_time;
        state.stalled_until = stalled_until;
    }

    /// Returns the time of the next step.
    pub fn deadline(&self) -> Option<Duration> {
        lock(&self.0).next().map(|(time, _)| time)
    }

    /// Advances the clock without running a step. It never goes back.
    pub fn skip_to(&self, time: Duration) {
        let mut state = lock(&self.0);
        state.now = state.now.max(time);
    }

    /// Runs all steps up to a time.
    pub fn run_until(&self, end: Duration) {
        while self.run_next(end) {}
        self.skip_to(end);
    }

    /// Runs the next step, unless it ends after `end`. Returns true if it did.
    pub fn run_next(&self, end: Duration) -> bool {
        let mut state = lock(&self.0);
        let Some((time, job)) = state.next().filter(|(time, _)| *time <= end) else { return false };
        let step = state.step.clone().expect("only started jobs are due");
        state.now = state.now.max(time);
        state.due[job as usize] = None;
        drop(state);

        if let Some(pause) = step(job) {
            lock(&self.0).schedule(job, pause);
        }
        true
    }

    /// Returns the requests to persist that were completed since the last call.
    pub fn take_persisted(&self) -> Vec<Ticket> {
        std::mem::take(&mut lock(&self.0).persisted)
    }
}

impl State {
    fn next(&self) -> Option<(Duration, Job)> {
        let due = self.due.into_iter().zip(Job::ALL).filter_map(|(due, job)| Some((due?, job)));
        due.min().filter(|_| self.step.is_some()).map(|(time, job)| (time.max(self.stalled_until), job))
    }

    /// Begins a step after a pause, unless an earlier one ends first.
    fn schedule(&mut self, job: Job, pause: Duration) {
        let factor = if self.rng.chance(1, SLOW_STEPS) { SLOW_STEPS } else { 1 };
        let speedup = if job == Job::Read { READ_SPEEDUP } else { 1 };
        let nanos = 1 + self.rng.below(self.step_time.as_nanos() as u64 * factor / speedup + 1);
        let end = self.now.saturating_add(pause).saturating_add(Duration::from_nanos(nanos));
        let due = &mut self.due[job as usize];
        *due = Some(due.map_or(end, |earlier| earlier.min(end)));
    }
}

impl Scheduler for SimScheduler {
    fn start(&self, step: Step) -> Result<(), FileError> {
        lock(&self.0).step = Some(step);
        Job::ALL.into_iter().for_each(|job| self.wake(job));
        Ok(())
    }

    fn wake(&self, job: Job) {
        lock(&self.0).schedule(job, Duration::ZERO);
    }

    fn wait(&self) {
        let end = self.now() + WAIT;
        if !self.run_next(end) {
            self.skip_to(end);
        }
    }

    fn stop(&self, _: &dyn Fn() -> bool) {
        // Dropping the jobs may wake some, so the lock must be free.
        let step = lock(&self.0).step.take();
        drop(step);
    }

    fn now(&self) -> Duration {
        lock(&self.0).now
    }

    fn wall_clock(&self) -> Duration {
        self.now()
    }

    fn on_persisted(&self, ticket: Ticket) {
        lock(&self.0).persisted.push(ticket);
    }
}
