//! The short wait between a commit and its response, so that a client can read its commit everywhere.
//!
//! The transaction has ended before the wait, so a slow participant delays only the response, and keeps no
//! keys of this cluster locked. The outcome is known, so every end of the wait reports the commit.

use super::super::participant_name;
use super::{Context, TransactionHost};
use crate::transactions::HostError;
use crate::{Outcome, ProcessId, Route};
use std::time::Duration;
use synod_protocols::commit::TxnId;
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};

/// Longest wait for the acknowledgements of a commit. The response then names those that are missing.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A client whose commit some external participants have not acknowledged.
#[derive(Debug)]
pub(super) struct Unacknowledged {
    ticket: Ticket,
    txn: TxnId,
    outcome: Outcome,
    participants: Vec<NodeId>,
    pub(super) until: Time,
}

impl TransactionHost {
    /// Gives a client its outcome, after the acknowledgements of a commit or at `deadline`. `timeout` is that
    /// of its request.
    pub(super) fn reply_when_acknowledged(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        (timeout, deadline): (Duration, Time),
        context: &mut Context<'_>,
    ) {
        let participants = external_participants(&outcome, context);
        let Some(txn) = outcome.txn.filter(|_| !participants.is_empty()) else {
            return self.reply(ticket, outcome, timeout, Vec::new(), context);
        };
        let has_room = self.unacknowledged.len() < self.limits.waiting_max;
        let until = if has_room { deadline.min(context.now + WAIT_MAX) } else { context.now };
        self.unacknowledged.push(Unacknowledged { ticket, txn, outcome, participants, until });
    }

    /// Gives a client the stored outcome of an earlier request. Only the leader knows its acknowledgements.
    pub(super) fn replay(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        timeout: Duration,
        context: &mut Context<'_>,
    ) -> Result<(), HostError> {
        if !self.leads() && !external_participants(&outcome, context).is_empty() {
            return Err(HostError::NotLeader);
        }
        let wait = if timeout.is_zero() { WAIT_MAX } else { timeout };
        self.reply_when_acknowledged(ticket, outcome, (timeout, context.now + wait.min(WAIT_MAX)), context);
        Ok(())
    }

    /// Responds to the clients whose wait is over.
    pub(super) fn poll_acknowledgements(&mut self, context: &mut Context<'_>) {
        for mut waiting in std::mem::take(&mut self.unacknowledged) {
            match self.processes.coordinator() {
                Some(coordinator) => {
                    waiting
                        .participants
                        .retain(|id| coordinator.unacknowledged(waiting.txn).any(|it| it == *id));
                }
                // A coordinator with unfinished commits is about to start.
                None if context.state.must_run().contains_key(&ProcessId::Coordinator) => {}
                None => waiting.participants.clear(),
            }
            if !waiting.participants.is_empty() && context.now < waiting.until && self.leads() {
                self.unacknowledged.push(waiting);
                continue;
            }

            let name = |id| participant_name(context.state.registry(), id);
            let names = waiting.participants.into_iter().map(name).collect();
            self.reply(waiting.ticket, waiting.outcome, Duration::ZERO, names, context);
        }
    }
}

/// Returns the databases, services and remote keyspaces that have promised to apply a commit.
fn external_participants(outcome: &Outcome, context: &Context<'_>) -> Vec<NodeId> {
    let registry = context.state.registry();
    let is_external = |id: &NodeId| registry.external_participants().any(|external| external.id.0 == id.0);
    let answers = outcome.result.iter().flatten().filter(|_| outcome.route == Route::TwoPhase);
    answers.map(|(id, _)| *id).filter(is_external).collect()
}
