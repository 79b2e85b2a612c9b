//! The orchestrator of sagas: its clients, and the execution of its effects.

use super::hosted::{HELD_MAX, Heard};
use super::instance::Output;
use super::{Failure, Notice, Outbox, Outcome, ProcessHost};
use crate::state::{ProcessId, Step};
use litemap::LiteMap;
use synod_protocols::log::Ticket;
use synod_protocols::saga::{Event, Orchestrator, Request, SagaId};
use synod_protocols::{Input, Time};

/// Clients that wait for the orchestrator.
#[derive(Debug, Default)]
pub(super) struct SagaClients {
    /// Sagas that the requests are about; the default for a new saga. At most [`HELD_MAX`], so that none of
    /// them is dropped while the orchestrator is not running. More are refused.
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

/// Returns the ticket of a request.
pub(super) fn ticket_of(request: &Request) -> Ticket {
    match request {
        Request::Begin { ticket, .. } | Request::Cancel { ticket, .. } | Request::Resume { ticket, .. } => {
            *ticket
        }
    }
}

impl ProcessHost {
    pub(super) fn on_saga(&mut self, now: Time, request: Request, out: &mut Outbox) {
        let ticket = ticket_of(&request);
        if self.saga_clients.waiting.len() >= HELD_MAX {
            return out.fail(ticket, Failure::Busy);
        }
        let saga = match &request {
            Request::Begin { .. } => SagaId::default(),
            Request::Cancel { saga, .. } | Request::Resume { saga, .. } => *saga,
        };
        self.saga_clients.waiting.insert(ticket, saga);
        if self.orchestrator.running().is_none() {
            self.saga_clients.held.insert(ticket, ());
        }
        self.orchestrate(now, Input::Request(request), out);
    }

    pub(super) fn orchestrate(&mut self, now: Time, input: Input<Orchestrator>, out: &mut Outbox) {
        let output = self.orchestrator.step(now, input);
        self.take_orchestrator_output(output, out);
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

    pub(super) fn on_orchestrator_heard(&mut self, now: Time, heard: Heard<Orchestrator>, out: &mut Outbox) {
        match heard {
            Heard::Accepted => {
                let output = self.orchestrator.accepted(now);
                self.take_orchestrator_output(output, out);
            }
            Heard::Begins(incarnation, records) => {
                let config = self.config.orchestrator;
                let (output, held) = self.orchestrator.begin(now, incarnation, config, records);
                self.take_orchestrator_output(output, out);
                self.saga_clients.held.clear();
                held.into_iter().for_each(|input| self.orchestrate(now, input, out));
            }
            Heard::Ended(_) => self.saga_clients.on_incarnation_end(out),
            Heard::Nothing => {}
        }
    }
}
