//! Indexes of the unfinished sagas: their timers, and the load of each service.
//!
//! The indexes follow from the sagas. A saga is removed before each change, and inserted again afterwards. So
//! no step of the orchestrator visits sagas that it does not concern.

use super::SagaId;
use super::flows::Flows;
use super::progress::{Call, Saga};
use crate::types::{NodeId, Time};
use alloc::collections::BTreeSet;
use litemap::LiteMap;

/// The unfinished work of one service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Number of unfinished sagas with a step at the service.
    pub sagas: usize,
    /// Size of their work and their outputs, in bytes.
    pub bytes: usize,
    /// Number of requests in progress.
    pub calls: usize,
    /// Number of steps that are [stuck](super::Progress::is_stuck). A suspended saga counts as one.
    pub stuck: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    /// The next timer of each saga that has one.
    timers: BTreeSet<(Time, SagaId)>,
    /// The first time of the wall clock that each saga waits for, in milliseconds since 1970.
    alarms: BTreeSet<(u64, SagaId)>,
    /// Number of sagas with a deadline that counts.
    counting: usize,
    /// Those among them whose deadline a restart would begin again.
    volatile: BTreeSet<SagaId>,
    /// Sagas that need an operator.
    stuck: BTreeSet<SagaId>,
    services: LiteMap<NodeId, Service>,
}

#[derive(Clone, Debug, Default)]
struct Service {
    load: Load,
    flows: Flows,
    /// The sagas with a step at the service.
    sagas: BTreeSet<SagaId>,
}

impl Schedule {
    pub(super) fn insert(&mut self, id: SagaId, saga: &Saga) {
        self.timers.extend(timer(saga).map(|time| (time, id)));
        self.alarms.extend(alarm(saga).map(|time_ms| (time_ms, id)));
        if is_counting(saga) {
            self.counting += 1;
            self.volatile
                .extend((0..saga.steps.len()).any(|step| saga.is_deadline_volatile(step)).then_some(id));
        }
        for (step, planned) in saga.plan.steps.iter().enumerate() {
            let service = self.services.entry(planned.service).or_default();
            service.load = service.load.combine(load_of(saga, step), |sum, part| sum + part);
            service.flows.insert(id, saga, step);
            self.stuck.extend((saga.is_suspended || saga.steps[step].is_stuck()).then_some(id));
            service.sagas.insert(id);
        }
    }

    /// Removes a saga that has not changed since it was inserted.
    pub(super) fn remove(&mut self, id: SagaId, saga: &Saga) {
        self.counting -= usize::from(is_counting(saga));
        self.volatile.remove(&id);
        self.stuck.remove(&id);
        if let Some(time) = timer(saga) {
            self.timers.remove(&(time, id));
        }
        if let Some(time_ms) = alarm(saga) {
            self.alarms.remove(&(time_ms, id));
        }
        for (step, planned) in saga.plan.steps.iter().enumerate() {
            let service = self.services.get_mut(&planned.service).expect("the saga was inserted");
            service.load = service.load.combine(load_of(saga, step), |sum, part| sum - part);
            service.flows.remove(id, saga, step);
            service.sagas.remove(&id);
        }
    }

    pub(super) fn has_deadlines(&self) -> bool {
        self.counting > 0
    }

    pub(super) fn first_volatile(&self) -> Option<SagaId> {
        self.volatile.first().copied()
    }

    pub(super) fn first_stuck(&self) -> Option<SagaId> {
        self.stuck.first().copied()
    }

    /// Returns the earliest timer with its saga.
    pub(super) fn first_timer(&self) -> Option<(Time, SagaId)> {
        self.timers.first().copied()
    }

    /// Returns the earliest time of the wall clock that a saga waits for, with that saga.
    pub(super) fn first_alarm(&self) -> Option<(u64, SagaId)> {
        self.alarms.first().copied()
    }

    /// Returns the oldest saga with a step at a service.
    pub(super) fn oldest_at(&self, service: NodeId) -> Option<SagaId> {
        self.services.get(&service)?.sagas.first().copied()
    }

    /// Returns a step whose request is due, and whose service has room for it among its `calls_max` calls.
    pub(super) fn next_call(&self, calls_max: usize) -> Option<(SagaId, usize)> {
        self.services.values().find_map(|it| it.flows.next_call(calls_max.saturating_sub(it.load.calls)))
    }

    pub(super) fn load(&self, service: NodeId) -> Load {
        self.services.get(&service).map(|service| service.load).unwrap_or_default()
    }
}

impl Load {
    fn combine(self, other: Load, combine: fn(usize, usize) -> usize) -> Load {
        Load {
            sagas: combine(self.sagas, other.sagas),
            bytes: combine(self.bytes, other.bytes),
            calls: combine(self.calls, other.calls),
            stuck: combine(self.stuck, other.stuck),
        }
    }
}

/// Returns the load that a step causes. The saga itself counts for the first step at each service.
fn load_of(saga: &Saga, step: usize) -> Load {
    let planned = &saga.plan.steps;
    let progress = &saga.steps[step];
    let is_first = planned[..step].iter().all(|earlier| earlier.service != planned[step].service);
    Load {
        sagas: usize::from(is_first),
        bytes: if is_first { saga.bytes() } else { 0 },
        calls: usize::from(matches!(progress.call, Call::Sent { .. } | Call::Cooling { .. })),
        stuck: usize::from(progress.is_stuck() || is_first && saga.is_suspended),
    }
}

fn is_counting(saga: &Saga) -> bool {
    !saga.is_suspended && (0..saga.steps.len()).any(|step| saga.deadline(step).is_some())
}

fn alarm(saga: &Saga) -> Option<u64> {
    (0..saga.steps.len()).filter_map(|step| saga.alarm(step)).min().filter(|_| !saga.is_suspended)
}

fn timer(saga: &Saga) -> Option<Time> {
    if saga.is_suspended {
        return None;
    }
    let calls = saga.steps.iter().filter_map(|progress| match progress.call {
        Call::Backoff { until } | Call::Sent { until, .. } | Call::Cooling { until, .. } => Some(until),
        Call::Idle | Call::Queued { .. } => None,
    });
    calls.chain((0..saga.steps.len()).filter_map(|step| saga.deadline(step))).min()
}
