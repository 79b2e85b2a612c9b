//! Transactions that begin a saga: its reservation before the job, and its release after it.
//!
//! [`SagaStart`] has the safety argument. A saga runs only when its client gets the response, after the wait
//! for acknowledgements, so that its first step finds the commit in external participants too.

use super::super::queue::{Job, Owner, Recipient};
use super::super::{HostError, Transaction};
use super::{Context, TransactionHost, Waiter};
use crate::{SagaStart, processes};
use synod_protocols::log::Ticket;
use synod_protocols::saga::{self, Plan, SagaId};

impl TransactionHost {
    pub(super) fn reserve_saga(&mut self, client: Ticket, asked: Transaction, plan: Plan) {
        self.keys.extend(asked.key.as_ref().map(|key| key.id.clone()));
        let ticket = self.register(Waiter::Reservation(client, Box::new(asked)));
        self.inputs.push_back(processes::Input::Saga(saga::Request::Reserve { ticket, plan }));
    }

    /// Begins the transaction whose saga has got its id.
    pub(super) fn on_reserved(
        &mut self,
        client: Ticket,
        asked: Transaction,
        saga: SagaId,
        context: &mut Context<'_>,
    ) {
        let Some(incarnation) = self.processes.orchestrator_incarnation() else {
            return context.reply(client, Err(HostError::Unavailable));
        };
        let plan = asked.saga.clone().expect("it was reserved");
        self.reserved.insert(client, SagaStart { incarnation, saga, plan });
        if let Err(error) = self.begin_transaction(client, asked, false, context) {
            self.settle_saga(client, true);
            context.reply(client, Err(error));
        }
    }

    /// Returns the saga that a job begins, if any.
    pub(super) fn saga_of(&self, job: &Job) -> Option<&SagaStart> {
        let Owner::Client { recipient: Recipient::Client(client), .. } = &job.owner else { return None };
        self.reserved.get(client)
    }

    /// Returns the saga for a job's next attempt. Fails if the reservation has ended with its incarnation.
    pub(super) fn saga_for_attempt(&self, job: &Job) -> Result<Option<SagaStart>, HostError> {
        match self.saga_of(job) {
            Some(start) if self.processes.orchestrator_incarnation() != Some(start.incarnation) => {
                Err(HostError::Unavailable)
            }
            start => Ok(start.cloned()),
        }
    }

    /// Ends a client's reservation, if it has one. `is_decided` is false if its transaction may still commit.
    pub(super) fn settle_saga(&mut self, client: Ticket, is_decided: bool) {
        if let Some(start) = self.reserved.remove(&client) {
            self.inputs.push_back(processes::Input::Settle { start, is_decided });
        }
    }
}
