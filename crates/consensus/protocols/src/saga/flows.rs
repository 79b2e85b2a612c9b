//! The order of the requests to one service.
//!
//! Steps with the same name usually call the same code, so they hang or fail together. Their first attempts
//! form one *flow*, and their retries another. The flow with the fewest calls goes first, and none may take
//! all the room that the others have left (Choudhury and Hahne, "Dynamic queue length thresholds", 1998). So
//! a healthy step need not wait for those in trouble.

use super::SagaId;
use super::progress::{Call, Saga};
use crate::types::Time;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

/// Maximum ratio of a flow's calls to the service's free ones. So one flow can have three quarters of all.
const CALLS_PER_FREE_MAX: usize = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct Flows {
    flows: BTreeMap<FlowId, Flow>,
    /// The oldest request of each flow, behind the number of that flow's calls.
    heads: BTreeSet<(usize, Due)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FlowId {
    step: String,
    is_retry: bool,
}

#[derive(Clone, Debug, Default)]
struct Flow {
    calls: usize,
    queue: BTreeSet<Due>,
}

/// A step whose request is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    since: Time,
    saga: SagaId,
    step: usize,
}

impl Flows {
    pub(super) fn insert(&mut self, id: SagaId, saga: &Saga, step: usize) {
        match saga.steps[step].call {
            Call::Queued { since } if !saga.is_suspended => {
                self.change(saga, step, |flow| _ = flow.queue.insert(Due { since, saga: id, step }));
            }
            Call::Sent { .. } | Call::Cooling { .. } => self.change(saga, step, |flow| flow.calls += 1),
            _ => {}
        }
    }

    /// Removes a step that has not changed since it was inserted.
    pub(super) fn remove(&mut self, id: SagaId, saga: &Saga, step: usize) {
        match saga.steps[step].call {
            Call::Queued { since } => {
                self.change(saga, step, |flow| _ = flow.queue.remove(&Due { since, saga: id, step }));
            }
            Call::Sent { .. } | Call::Cooling { .. } => self.change(saga, step, |flow| flow.calls -= 1),
            _ => {}
        }
    }

    /// Returns the step to call next, if the service has room for `free` more calls.
    pub(super) fn next_call(&self, free: usize) -> Option<(SagaId, usize)> {
        let (calls, due) = self.heads.first()?;
        (*calls < free.saturating_mul(CALLS_PER_FREE_MAX)).then_some((due.saga, due.step))
    }

    fn change(&mut self, saga: &Saga, step: usize, change: impl FnOnce(&mut Flow)) {
        let id = FlowId { step: saga.plan.steps[step].name.clone(), is_retry: saga.steps[step].attempts > 0 };
        let mut flow = self.flows.remove(&id).unwrap_or_default();
        if let Some(head) = flow.head() {
            self.heads.remove(&head);
        }

        change(&mut flow);
        self.heads.extend(flow.head());
        if flow.calls > 0 || !flow.queue.is_empty() {
            self.flows.insert(id, flow);
        }
    }
}

impl Flow {
    fn head(&self) -> Option<(usize, Due)> {
        Some((self.calls, *self.queue.first()?))
    }
}
