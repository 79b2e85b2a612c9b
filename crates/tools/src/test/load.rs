//! The phase of a run in which clients and faults are active.

use super::plan::Plan;
use super::wait::{BACKOFF, Flag};
use super::workload::{Client, SUCCESSES_MIN, Shared};
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use synod_check::history::Nanos;
use synod_client::progress::Progress;
use tokio::time::MissedTickBehavior;

/// Maximum number of operations, which are all in memory. The load ends there.
const OPERATIONS_MAX: usize = 1_000_000;
/// Time up to which a load without `--for` goes on while it has few successes.
const SLOW_LOAD_MAX: Duration = Duration::from_secs(60);

/// The period of a fault, in the time of the history.
pub struct Band {
    pub fault: String,
    pub nodes: String,
    pub from: Duration,
    /// `None` while the fault lasts.
    pub to: Option<Duration>,
    pub effect: Effect,
}

/// Result of an injection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Applied,
    /// The fault was applied, and the system has refused the damaged node.
    Refused,
    /// A partition or a delay has met no traffic.
    Missed,
}

pub struct Load<'a> {
    pub plan: &'a Plan,
    pub shared: Rc<Shared>,
    /// Set at the end of the load.
    pub stop: Flag,
    bands: RefCell<Vec<Band>>,
    rounds_begun: Cell<u64>,
}

impl<'a> Load<'a> {
    pub fn new(plan: &'a Plan, shared: Rc<Shared>) -> Load<'a> {
        Load { plan, shared, stop: Flag::default(), bands: RefCell::default(), rounds_begun: Cell::new(0) }
    }

    /// Runs a client until the end.
    pub async fn drive(&self, client: &mut dyn Client, rate: u32) {
        self.repeat(&self.stop, rate, async || client.step().await).await;
    }

    /// Runs the clients until a change that began at `since` or later has succeeded. Returns false if that
    /// takes too long. They stop at the first one, because more could overwrite the traces of a loss.
    pub async fn drive_until_change(
        &self,
        clients: &mut [Box<dyn Client>],
        rate: u32,
        since: Duration,
    ) -> bool {
        let has_change = |first: usize| {
            let log = self.shared.log.borrow();
            let since = Some(Nanos(since.as_nanos() as u64));
            let mut recent =
                log.so_far().operations[first..].iter().rev().take_while(|it| it.invoked.time >= since);
            recent.any(|operation| self.plan.workload.is_change(operation))
        };
        if has_change(0) {
            return true;
        }

        let stop = &Flag::default();
        let until = self.now() + self.plan.retry;
        let drivers = clients.iter_mut().map(|client| {
            self.repeat(stop, rate, async move || {
                let first = self.shared.operations();
                let has_succeeded = client.step().await;
                if has_change(first) || self.now() >= until || self.shared.fatal.get().is_some() {
                    stop.set();
                }
                has_succeeded
            })
        });
        join_all(drivers).await;
        has_change(0)
    }

    /// Repeats a client's step. All clients begin their operations together, so that these overlap.
    async fn repeat(&self, stop: &Flag, rate: u32, mut step: impl AsyncFnMut() -> bool) {
        let mut ticks = tokio::time::interval(Duration::from_secs(self.plan.clients as u64) / rate);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while stop.unless(ticks.tick()).await.is_some() {
            if !step().await {
                stop.sleep(BACKOFF).await;
            }
        }
    }

    /// Shows the progress until the load is over or interrupted, and then stops it.
    pub async fn supervise(&self, progress: &Progress, interrupt: &Flag) {
        while !self.is_over() && interrupt.sleep(BACKOFF).await {
            let succeeded = self.shared.log.borrow().succeeded();
            let faults = self.bands.borrow().len();
            progress.set_message(format!("{succeeded} operations succeeded, {faults} faults"));
        }
        self.stop.set();
    }

    pub fn is_over(&self) -> bool {
        let log = self.shared.log.borrow();
        let Plan { time, rounds, faults, .. } = self.plan;
        let has_rounds = faults.is_empty() || self.rounds_begun.get() > *rounds;
        let has_successes = log.succeeded() >= 10 * SUCCESSES_MIN as u64 || self.now() >= SLOW_LOAD_MAX;
        self.stop.is_set()
            || self.shared.fatal.get().is_some()
            || log.so_far().operations.len() >= OPERATIONS_MAX
            || self.now() >= *time && (*rounds == 0 || has_rounds && has_successes)
    }

    pub fn begin_round(&self) {
        self.rounds_begun.set(self.rounds_begun.get() + 1);
    }

    /// Notes the beginning of a fault, and returns the number of its band.
    pub fn begin_fault(&self, fault: &str, nodes: &str) -> usize {
        self.note(format!("{fault} {nodes}").trim_end());
        let mut bands = self.bands.borrow_mut();
        bands.push(Band {
            fault: fault.into(),
            nodes: nodes.into(),
            from: self.now(),
            to: None,
            effect: Effect::Applied,
        });
        bands.len() - 1
    }

    pub fn end_fault(&self, band: usize, effect: Effect) {
        let band = &mut self.bands.borrow_mut()[band];
        (band.to, band.effect) = (Some(self.now()), effect);
        self.note(&format!("{} ends", band.fault));
    }

    pub fn note(&self, text: &str) {
        self.shared.log.borrow_mut().note(text);
    }

    /// Returns all bands. Those that still last end now.
    pub fn take_bands(&self) -> Vec<Band> {
        self.bands.take().into_iter().map(|band| Band { to: band.to.or(Some(self.now())), ..band }).collect()
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.shared.log.borrow().now().0)
    }
}
