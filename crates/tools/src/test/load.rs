//! The phase of a run in which clients and faults are active.

use super::plan::Plan;
use super::wait::{BACKOFF, Flag};
use super::workload::{Client, SUCCESSES_MIN, Shared};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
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
    /// True if the system has refused a damaged node.
    pub is_refused: bool,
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

    /// Runs a client until the end. All clients begin their operations together, so that these overlap.
    pub async fn drive(&self, client: &mut dyn Client, rate: u32) {
        let mut ticks = tokio::time::interval(Duration::from_secs(self.plan.clients as u64) / rate);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while self.stop.unless(ticks.tick()).await.is_some() {
            if !client.step().await {
                self.stop.sleep(BACKOFF).await;
            }
        }
    }

    /// Shows the progress until the load is over or interrupted, and then stops it.
    pub async fn supervise(&self, progress: &Progress, interrupt: &Flag) {
        while !self.is_over() && interrupt.sleep(BACKOFF).await {
            let (succeeded, faults) = (self.shared.log.borrow().succeeded(), self.bands.borrow().len());
            progress.set_message(format!("{succeeded} operations succeeded, {faults} faults"));
        }
        self.stop.set();
    }

    pub fn is_over(&self) -> bool {
        let (log, Plan { time, rounds, faults, .. }) = (self.shared.log.borrow(), self.plan);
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
            is_refused: false,
        });
        bands.len() - 1
    }

    pub fn end_fault(&self, band: usize, is_refused: bool) {
        let band = &mut self.bands.borrow_mut()[band];
        (band.to, band.is_refused) = (Some(self.now()), is_refused);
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
