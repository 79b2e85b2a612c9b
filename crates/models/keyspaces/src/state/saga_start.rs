//! Sagas that begin with the commit of a transaction.
//!
//! The orchestrator first reserves the saga's id. The entry that commits the transaction then stores the
//! saga's first record, so no state has one without the other. That entry counts only during the incarnation
//! that made the reservation. So either that incarnation knows the saga, or the next one loads it.

use super::{Keyspaces, ProcessId};
use bytes::Bytes;
use synod_protocols::log::Index;
use synod_protocols::saga::{Plan, SagaId, SagaRecord};
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

/// A reserved saga.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SagaStart {
    /// Incarnation of the orchestrator that has reserved it.
    pub(crate) incarnation: Index,
    pub(crate) saga: SagaId,
    pub(crate) plan: Plan,
}

wire_format!(struct SagaStart { incarnation, saga, plan });

impl SagaStart {
    /// Id of the participant whose answer, in the outcome of a transaction, is the id of its saga.
    pub const PARTICIPANT: NodeId = NodeId(u64::MAX);

    pub(crate) fn answer(&self) -> (NodeId, Bytes) {
        (SagaStart::PARTICIPANT, self.saga.to_bytes())
    }

    /// Removes that answer, and returns its saga.
    pub(crate) fn take_answer(answers: &mut Vec<(NodeId, Bytes)>) -> Option<SagaId> {
        let (_, saga) = answers.pop_if(|(id, _)| *id == SagaStart::PARTICIPANT)?;
        SagaId::from_bytes(saga).ok()
    }
}

impl Keyspaces {
    pub(super) fn is_reserved(&self, start: &SagaStart) -> Result<bool, ModelError> {
        Ok(self.journal(ProcessId::Orchestrator)?.incarnation == start.incarnation)
    }

    /// Stores the beginning of a saga in the entry `index`, and returns the transaction's additional answer.
    pub(super) fn start_saga(
        &mut self,
        index: Index,
        start: SagaStart,
    ) -> Result<(NodeId, Bytes), ModelError> {
        let answer = start.answer();
        let began = SagaRecord::Began { saga: start.saga, plan: start.plan };
        // The orchestrator's journal has had the id since the reservation.
        self.store_saga_records(index, vec![began.to_bytes()])?;
        Ok(answer)
    }
}
