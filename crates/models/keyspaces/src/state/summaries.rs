//! The part of a saga that lasts as long as its order: a summary, and an entry in the index of order ids.
//!
//! A retry of the order returns the saga's id, and its client then reads the outcome. So when the plan and
//! the history expire, a [`Summary`] replaces them. It has a [timer](super::timers) of its own, because the
//! order may be that of a transaction, and may be replaced by a later one with the same id.

use super::sagas::saga_key;
use super::{History, Keyspaces, Label, Version, decode};
use bytes::Bytes;
use std::hash::Hasher;
use std::time::Duration;
use synod_protocols::saga::{SagaId, SagaRecord};
use synod_protocols::{Fingerprint, NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

const SUMMARIES: &[u8] = b"S";
const INDEX: &[u8] = b"O";

/// The order that a saga executes, in its [label](Label).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SagaOrder {
    /// Id that the client gave the order.
    pub id: String,
    /// See [`Order::retention`](super::Order::retention).
    pub retention: Duration,
}

wire_format!(struct SagaOrder { id, retention });

/// The outcome of a saga whose plan and history have expired.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    pub name: String,
    pub user: String,
    pub user_created: u64,
    pub order_id: String,
    pub began_ms: u64,
    pub ended_ms: u64,
    /// Reason, if it was compensated.
    pub backward: Option<String>,
    pub steps: Vec<StepSummary>,
}

wire_format!(struct Summary { name, user, user_created, order_id, began_ms, ended_ms, backward, steps });

#[derive(Clone, Debug)]
pub(crate) struct StepSummary {
    pub name: String,
    pub service: Option<NodeId>,
    pub end: StepEnd,
}

wire_format!(struct StepSummary { name, service, end });

/// The state of a step in a finished saga.
#[derive(Clone, Debug)]
pub(crate) enum StepEnd {
    Pending,
    Done { output: Bytes },
    Refused,
    Undone,
}

wire_format!(enum StepEnd { 0 => Pending, 1 => Done { output }, 2 => Refused, 3 => Undone });

impl Summary {
    /// Summarizes a finished saga that has an order. It reads the records directly, because the result is
    /// replicated, and must not change with the rules of the orchestrator.
    fn of(history: &History) -> Option<Summary> {
        let (began, SagaRecord::Began { plan, .. }) = history.first()? else { return None };
        let (Label { name, user, .. }, user_created) = Label::with_owner(plan);
        let steps = plan.steps.iter().map(|step| StepSummary {
            name: step.name.clone(),
            service: (!step.action.is_empty()).then_some(step.service),
            end: StepEnd::Pending,
        });
        let mut summary = Summary {
            name,
            user,
            user_created,
            order_id: Label::order_of(plan)?.id,
            began_ms: began.0,
            ended_ms: history.last()?.0.0,
            backward: None,
            steps: steps.collect(),
        };

        for (_, record) in history {
            let step = record.subject().1.and_then(|step| summary.steps.get_mut(step));
            match (record, step) {
                (SagaRecord::Backward { why, .. }, _) => summary.backward = Some(why.clone()),
                (SagaRecord::Done { output, .. }, Some(step)) => {
                    step.end = StepEnd::Done { output: output.clone() };
                }
                (SagaRecord::Refused { .. }, Some(step)) => step.end = StepEnd::Refused,
                (SagaRecord::Undone { .. }, Some(step)) => step.end = StepEnd::Undone,
                _ => {}
            }
        }
        Some(summary)
    }
}

/// Returns the saga if a key of the table is that of a summary.
pub(super) fn with_key(key: &[u8]) -> Option<SagaId> {
    key.starts_with(SUMMARIES).then(|| SagaId(!Version::in_key(key, SUMMARIES.len()).0))
}

fn index_prefix(order_id: &str) -> Vec<u8> {
    let mut hash = Fingerprint::new();
    hash.write(order_id.as_bytes());
    [INDEX, &hash.finish().to_be_bytes()].concat()
}

impl Keyspaces {
    /// Returns the newest saga up to `highest` whose order id has the same hash as this one.
    pub(crate) fn saga_of_order(
        &self,
        order_id: &str,
        highest: SagaId,
    ) -> Result<Option<SagaId>, ModelError> {
        let prefix = index_prefix(order_id);
        let found = self.first(&prefix, &saga_key(&prefix, highest))?;
        Ok(found.map(|(key, _)| SagaId(!Version::in_key(&key, prefix.len()).0)))
    }

    pub(crate) fn summary(&self, saga: SagaId) -> Result<Option<Summary>, ModelError> {
        self.table.get(&saga_key(SUMMARIES, saga))?.map(decode).transpose()
    }

    pub(super) fn index_saga(&mut self, saga: SagaId, order: &SagaOrder) {
        self.table.put(&saga_key(&index_prefix(&order.id), saga), Bytes::new());
    }

    /// Keeps the outcome of a saga for the rest of its order's retention. It has ended `age` ago.
    pub(super) fn summarize(
        &mut self,
        saga: SagaId,
        order: &SagaOrder,
        age: Duration,
    ) -> Result<(), ModelError> {
        let history = if order.retention > age { self.saga_history(saga)? } else { History::new() };
        let Some(summary) = Summary::of(&history) else {
            self.table.remove(&saga_key(&index_prefix(&order.id), saga));
            return Ok(());
        };

        let place = saga_key(SUMMARIES, saga);
        self.put_counted(&place, summary.to_bytes(), &summary.user);
        self.start_order_timer(&place, order.retention, age);
        Ok(())
    }

    pub(super) fn remove_summary(&mut self, saga: SagaId) -> Result<(), ModelError> {
        let place = saga_key(SUMMARIES, saga);
        let Some(record) = self.table.get(&place)? else { return Ok(()) };
        let Summary { user, order_id, .. } = decode(record.clone())?;
        self.table.remove(&saga_key(&index_prefix(&order_id), saga));
        self.remove_counted(&place, &record, &user);
        Ok(())
    }
}
