//! The coordinator of transactions: its requests, and the execution of its effects.

use super::clients::Overdue;
use super::hosted::Completion;
use super::instance::Output;
use super::{Failure, Outbox, ProcessHost, ProcessMessage};
use crate::Limit;
use crate::state::{KeyspaceId, ProcessId, Step};
use std::time::Duration;
use synod_protocols::commit::{self, Coordinator};
use synod_protocols::log::Ticket;
use synod_protocols::{Input, NodeId, Time};

impl ProcessHost {
    pub(super) fn run(
        &mut self,
        now: Time,
        ticket: Ticket,
        request: commit::Request,
        timeout: Duration,
        out: &mut Outbox,
    ) {
        match self.clients.take(now, ticket, timeout, self.config.waiting_max) {
            true => self.coordinate(now, Input::Request(request), out),
            false => out.fail(ticket, Failure::Busy(Limit::Waiting)),
        }
    }

    /// Returns the ticket of the request that waits for a transaction's decision.
    pub(crate) fn ticket_of(&self, txn: commit::TxnId) -> Option<Ticket> {
        self.clients.named.get(&txn).copied()
    }

    /// Aborts the transactions of clients that have timed out.
    pub(super) fn expire_clients(&mut self, now: Time, out: &mut Outbox) {
        let is_running = self.coordinator.running().is_some();
        for Overdue { ticket, txn } in self.clients.expire(now, is_running, out) {
            self.coordinate(now, Input::Request(commit::Request::Abort { ticket, txn }), out);
        }
    }

    pub(super) fn coordinate(&mut self, now: Time, input: Input<Coordinator>, out: &mut Outbox) {
        let output = self.coordinator.step(now, input);
        self.take_coordinator_output(now, output, out);
    }

    fn take_coordinator_output(&mut self, now: Time, output: Output<Coordinator>, out: &mut Outbox) {
        let incarnation = self.coordinator.incarnation();
        for entry in output.entries {
            self.propose(incarnation, Step::new(ProcessId::Coordinator, entry), out);
        }
        let from = self.coordinator.id;
        let sent = output.sends.into_iter().map(|(to, message)| ProcessMessage { from, to, message });
        self.messages.extend(sent);
        for event in output.events {
            match event {
                commit::Event::Opened { ticket, txn } => self.clients.opened(ticket, txn),
                commit::Event::Refused { ticket, why } => self.clients.refused(ticket, why, out),
                commit::Event::Decided { txn, decision, answers, why } => {
                    self.clients.decided(txn, decision, answers, why, out);
                }
                commit::Event::Forgotten { ticket } => self.clients.forgotten(ticket, out),
                commit::Event::Deposed { .. } => {
                    self.coordinator.end_incarnation(now);
                    self.clients.on_incarnation_end(out);
                }
                // Not used here: requests always include their work.
                commit::Event::Worked { .. } => {}
            }
        }
        if let Some(coordinator) = self.coordinator.running() {
            let is_here = |id: NodeId| self.keyspaces.contains_key(&KeyspaceId(id.0));
            self.clients.settle(coordinator, is_here, out);
        }
    }

    pub(super) fn on_coordinator_completion(
        &mut self,
        now: Time,
        completion: Completion<Coordinator>,
        out: &mut Outbox,
    ) {
        match completion {
            Completion::Accepted => {
                let output = self.coordinator.accepted(now);
                self.take_coordinator_output(now, output, out);
            }
            Completion::Begins(incarnation, records) => {
                let config = self.config.coordinator.clone();
                let (output, held) = self.coordinator.begin(now, incarnation, config, records);
                self.take_coordinator_output(now, output, out);
                for input in held {
                    // A client that has timed out was told that nothing was done.
                    let is_over =
                        matches!(&input, Input::Request(request) if !self.clients.waits(request.ticket()));
                    if !is_over {
                        self.coordinate(now, input, out);
                    }
                }
            }
            Completion::Ended(_) => self.clients.on_incarnation_end(out),
            Completion::Nothing => {}
        }
    }
}
