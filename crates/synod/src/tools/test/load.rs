//! The phase of a run in which clients and faults are active.

use super::cluster::{CALL_TIMEOUT, Node};
use super::leader::{Claims, LeaderChange};
use super::plan::Plan;
use super::wait::{BACKOFF, Flag, backoff};
use super::workload::{Client, SUCCESSES_MIN, Shared};
use crate::common::progress::Progress;
use futures_util::future::join_all;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;
use synod_check::history::Nanos;
use tokio::time::MissedTickBehavior;

/// Maximum number of operations, which are all in memory. The load ends there.
const OPERATIONS_MAX: usize = 1_000_000;
/// Time up to which a load without `--for` goes on while it has few successes.
const SLOW_LOAD_MAX: Duration = Duration::from_secs(60);
/// Pause before a node is asked again whether it is the leader.
const LEADER_POLL: Duration = Duration::from_millis(250);

/// The period of a fault, in the time of the history.
#[derive(Default)]
pub struct Band {
    pub fault: String,
    pub nodes: String,
    pub from: Duration,
    /// `None` while the fault lasts.
    pub to: Option<Duration>,
    pub effect: Effect,
    /// Particulars for the timeline, such as the length of a delay.
    pub detail: String,
    /// The other fault of a pair, such as `during partition n1`, if this is the second one.
    pub overlap: Option<String>,
    /// Each path that a power loss or damage has changed, with the change.
    pub files: Vec<String>,
    /// True if another node took over. `None` unless the fault has waited for that.
    pub has_failed_over: Option<bool>,
}

/// Result of an injection.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Effect {
    #[default]
    Applied,
    /// The fault was applied, and the system has refused the damaged node.
    Refused,
    /// The fault has met no traffic, no write or no reading of the clock.
    Missed,
    /// A power loss has discarded nothing, because the node's writes could not be followed.
    Skipped,
    /// The fault was left out, because of a node that stays out of service.
    Withheld,
}

impl Effect {
    /// True if the injection has tested nothing.
    pub fn is_void(self) -> bool {
        matches!(self, Effect::Missed | Effect::Skipped | Effect::Withheld)
    }
}

pub struct Load<'a> {
    pub plan: &'a Plan,
    pub shared: Rc<Shared>,
    /// Set at the end of the load.
    pub stop: Flag,
    bands: RefCell<Vec<Band>>,
    rounds_begun: Cell<u64>,
    healed_at: Cell<Duration>,
    /// Number of times that all nodes were ready again after a fault.
    recoveries: Cell<u64>,
    claims: RefCell<Claims>,
    leaders: RefCell<Vec<LeaderChange>>,
}

impl<'a> Load<'a> {
    pub fn new(plan: &'a Plan, shared: Rc<Shared>) -> Load<'a> {
        Load {
            plan,
            shared,
            stop: Flag::default(),
            bands: RefCell::default(),
            rounds_begun: Cell::new(0),
            healed_at: Cell::default(),
            recoveries: Cell::new(0),
            claims: RefCell::default(),
            leaders: RefCell::default(),
        }
    }

    /// Runs a client until the end. After each fault it returns to its first node, because otherwise nobody
    /// might ask that node again.
    pub async fn drive(&self, client: &mut dyn Client, rate: u32) {
        let home = client.route().at();
        let mut recoveries = 0;
        let step = async || {
            if std::mem::replace(&mut recoveries, self.recoveries.get()) < recoveries {
                client.move_to(home);
            }
            client.step().await
        };
        self.repeat(&self.stop, rate, step).await;
    }

    /// Runs the clients until a change has succeeded that began after `since`, and after the last fault was
    /// healed. Returns false if that takes too long. They stop at the first one, because more could overwrite
    /// the traces of a loss.
    pub async fn drive_until_change(
        &self,
        clients: &mut [Box<dyn Client>],
        rate: u32,
        since: Duration,
    ) -> bool {
        let since = since.max(self.healed_at.get());
        let has_change = |first| self.has_change(first, since);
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

    /// True if a change has succeeded among the operations from the index `first` and the time `since` on.
    pub fn has_change(&self, first: usize, since: Duration) -> bool {
        let log = self.shared.log.borrow();
        let since = Some(Nanos(since.as_nanos() as u64));
        let mut recent =
            log.so_far().operations[first..].iter().rev().take_while(|it| it.invoked.time >= since);
        recent.any(|operation| self.plan.workload.is_change(operation))
    }

    /// Repeats a client's step. All clients begin their operations together, so that these overlap.
    async fn repeat(&self, stop: &Flag, rate: u32, mut step: impl AsyncFnMut() -> bool) {
        let mut ticks = tokio::time::interval(Duration::from_secs(self.plan.clients as u64) / rate);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut succeeded_at = self.now();
        while stop.unless(ticks.tick()).await.is_some() {
            if step().await {
                succeeded_at = self.now();
            } else {
                stop.sleep(backoff(self.now() - succeeded_at)).await;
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
        bands.push(Band { fault: fault.into(), nodes: nodes.into(), from: self.now(), ..Band::default() });
        bands.len() - 1
    }

    /// Notes the end of a fault, and returns its effect.
    pub fn end_fault(&self, band: usize, effect: Effect) -> Effect {
        let mut band = self.band(band);
        band.to = Some(self.now());
        band.effect = effect;
        self.note(&format!("{} ends", band.fault));
        effect
    }

    /// Notes that a fault was healed only now, after the end of its band.
    pub fn mark_healed(&self) {
        self.healed_at.set(self.now());
    }

    /// Notes that all nodes are ready again after a fault.
    pub fn mark_recovered(&self) {
        self.recoveries.set(self.recoveries.get() + 1);
    }

    pub fn band(&self, band: usize) -> RefMut<'_, Band> {
        RefMut::map(self.bands.borrow_mut(), |bands| &mut bands[band])
    }

    /// Asks a node again and again whether it is the leader, and notes each change of leader. A node that
    /// does not respond keeps its last role.
    pub async fn watch_role(&self, nodes: &[Node], node: usize) {
        loop {
            let role = tokio::time::timeout(CALL_TIMEOUT, self.plan.target.is_leader(nodes, node)).await;
            if let Ok(Some(is_leader)) = role {
                self.claims.borrow_mut().observe(node, is_leader);
                let name = &nodes[node].name;
                let mut leaders = self.leaders.borrow_mut();
                if self.claims().newest() == Some(node)
                    && leaders.last().is_none_or(|last| last.node != *name)
                {
                    self.note(&format!("{name} is the leader"));
                    leaders.push(LeaderChange { at: self.now(), node: name.clone() });
                }
            }
            tokio::time::sleep(LEADER_POLL).await;
        }
    }

    pub fn claims(&self) -> Ref<'_, Claims> {
        self.claims.borrow()
    }

    pub fn take_leaders(&self) -> Vec<LeaderChange> {
        self.leaders.take()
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
