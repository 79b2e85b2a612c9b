//! The orchestrator of sagas: its clients, and the execution of its effects.

use super::hosted::Completion;
use super::instance::Output;
use super::{Failure, Notice, Outbox, Outcome, ProcessHost};
use crate::Limit;
use crate::state::{Keyspaces, ProcessId, SagaStart, Step};
use litemap::LiteMap;
use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::saga::{Config, Event, Orchestrator, Request, SagaId};
use synod_protocols::{Input, Time};
use synod_replica::model::ModelError;

/// Number of records after which a part of the unfinished sagas ends, see [`Request::Load`].
const LOADED_RECORDS: usize = 2_048;
/// See [`Config::tick`].
const TICK: Duration = Duration::from_secs(1);

/// Clients that wait for the orchestrator.
#[derive(Debug, Default)]
pub(super) struct SagaClients {
    /// Sagas that the requests are about; the default for a new saga.
    waiting: LiteMap<Ticket, SagaId>,
    /// Tickets of requests that wait until the orchestrator is running.
    held: LiteMap<Ticket, ()>,
}

impl SagaClients {
    /// Handles the end of the orchestrator's incarnation. The outcome of requests in progress is unknown.
    /// Held requests wait for the next incarnation.
    pub(super) fn on_incarnation_end(&mut self, out: &mut Outbox) {
        let held = &self.held;
        self.waiting.retain(|ticket, _| {
            let is_held = held.contains_key(ticket);
            if !is_held {
                out.fail(*ticket, Failure::UnknownOutcome);
            }
            is_held
        });
    }

    /// Ends all waits, because this member is no longer the leader. Held requests were not executed.
    pub(super) fn end(&mut self, out: &mut Outbox) {
        self.on_incarnation_end(out);
        self.held.clear();
        for (ticket, _) in std::mem::take(&mut self.waiting) {
            out.fail(ticket, Failure::NotLeader);
        }
    }
}

impl ProcessHost {
    pub(super) fn on_saga(&mut self, now: Time, request: Request, out: &mut Outbox) {
        let Some(ticket) = request.ticket() else {
            return self.orchestrate(now, Input::Request(request), out);
        };
        if self.saga_clients.waiting.len() >= self.config.waiting_max {
            return out.fail(ticket, Failure::Busy(Limit::Waiting));
        }
        let saga = match &request {
            Request::Begin { .. }
            | Request::Reserve { .. }
            | Request::Load { .. }
            | Request::WallClock { .. } => SagaId::default(),
            Request::Intervene { saga, .. } | Request::Settle { saga, .. } => *saga,
            Request::Report { message, .. } => message.step().0,
        };
        self.saga_clients.waiting.insert(ticket, saga);
        if self.orchestrator.running().is_none() {
            self.saga_clients.held.insert(ticket, ());
        }
        self.orchestrate(now, Input::Request(request), out);
    }

    /// Runs a reserved saga if its transaction has stored it, and otherwise drops it.
    pub(super) fn on_settle(
        &mut self,
        now: Time,
        start: &SagaStart,
        is_decided: bool,
        state: &Keyspaces,
        out: &mut Outbox,
    ) {
        if self.orchestrator.incarnation() != Some(start.incarnation) {
            return;
        }
        match state.is_open_saga(start.saga) {
            Ok(has_begun) if has_begun || is_decided => {
                self.orchestrate(now, Input::Request(Request::Settle { saga: start.saga, has_begun }), out);
            }
            // The next incarnation loads the saga, or its first entry keeps the transaction from committing.
            _ => {
                self.orchestrator.end_incarnation(now);
                self.saga_clients.on_incarnation_end(out);
            }
        }
    }

    pub(super) fn orchestrate(&mut self, now: Time, input: Input<Orchestrator>, out: &mut Outbox) {
        let output = self.orchestrator.step(now, input);
        self.take_orchestrator_output(output, out);
    }

    /// Passes the next unfinished sagas to a new incarnation, newest first.
    pub(super) fn maybe_load_sagas(&mut self, now: Time, state: &Keyspaces, out: &mut Outbox) {
        if !self.orchestrator().is_some_and(Orchestrator::is_loading) {
            return;
        }
        match self.next_sagas(state) {
            Ok(request) => self.orchestrate(now, Input::Request(request), out),
            Err(error) => {
                self.orchestrator.on_unreadable(now, &error.to_string(), state.registry(), out);
                self.saga_clients.on_incarnation_end(out);
            }
        }
    }

    fn next_sagas(&mut self, state: &Keyspaces) -> Result<Request, ModelError> {
        let mut records = Vec::new();
        while let Some(saga) = state.saga_below(self.unloaded, true)? {
            if records.len() >= LOADED_RECORDS {
                return Ok(Request::Load { records, is_last: false });
            }
            records.extend(state.saga_history(saga)?.into_iter().map(|(_, record)| record));
            self.unloaded = saga;
        }
        Ok(Request::Load { records, is_last: true })
    }

    /// True if the orchestrator runs, and knows this saga if it is unfinished.
    pub fn has_loaded(&self, saga: SagaId) -> bool {
        self.orchestrator().is_some_and(|orchestrator| !orchestrator.is_loading() || saga >= self.unloaded)
    }

    fn take_orchestrator_output(&mut self, output: Output<Orchestrator>, out: &mut Outbox) {
        let incarnation = self.orchestrator.incarnation();
        for entry in output.entries {
            self.propose(incarnation, Step::new(ProcessId::Orchestrator, entry), out);
        }
        out.services.extend(output.sends);
        for event in output.events {
            let (ticket, outcome) = match event {
                Event::Began { ticket, saga } => (ticket, Outcome::Saga(saga)),
                Event::Agreed { ticket } => {
                    let saga = self.saga_clients.waiting.get(&ticket).copied().unwrap_or_default();
                    (ticket, Outcome::Saga(saga))
                }
                Event::Refused { ticket, why } => (ticket, Outcome::SagaRefused(why)),
                Event::Paused { .. } | Event::Ended { .. } => {
                    out.notices.push(Notice::Saga(event));
                    continue;
                }
            };
            if self.saga_clients.waiting.remove(&ticket).is_some() {
                out.reply(ticket, outcome);
            }
        }
    }

    pub(super) fn on_orchestrator_completion(
        &mut self,
        now: Time,
        completion: Completion<Orchestrator>,
        state: &Keyspaces,
        out: &mut Outbox,
    ) {
        match completion {
            Completion::Accepted => {
                let output = self.orchestrator.accepted(now);
                self.take_orchestrator_output(output, out);
            }
            Completion::Begins(incarnation, records) => {
                let config = Config { is_kept: true, tick: Some(TICK), limits: self.config.orchestrator };
                let (output, held) = self.orchestrator.begin(now, incarnation, config, records);
                self.take_orchestrator_output(output, out);
                self.saga_clients.held.clear();
                self.unloaded =
                    SagaId(self.orchestrator().map_or(0, |orchestrator| orchestrator.last().0) + 1);
                self.maybe_load_sagas(now, state, out);
                held.into_iter().for_each(|input| self.orchestrate(now, input, out));
            }
            Completion::Ended(_) => self.saga_clients.on_incarnation_end(out),
            Completion::Nothing => {}
        }
    }
}
