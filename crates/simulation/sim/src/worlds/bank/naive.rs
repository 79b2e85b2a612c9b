//! Transfers without a protocol: a client debits one account and then credits the other.

use super::actor::{Actor, Balances, BankRequest, Told};
use super::parts::{Leg, movements, ticket_name};
use crate::engine::{Machine, MachineInput, OutboxOf};
use crate::script::DiskAction;
use crate::worlds::packet::Packet;
use litemap::LiteMap;
use std::collections::VecDeque;
use synod_protocols::commit::{ByParticipant, Decision};
use synod_protocols::log::Ticket;
use synod_protocols::saga::{Message, SagaId, ServiceFloor};
use synod_protocols::{NodeId, Rng, Time, Wire};

/// The remaining steps of each transfer, kept only in memory. If the client crashes, a bank refuses the
/// second step, or a message is lost, then the transfer stays incomplete and nothing repairs it.
#[derive(Default)]
pub(super) struct Naive {
    is_up: bool,
    steps: u64,
    open: LiteMap<u64, VecDeque<(NodeId, Message)>>,
}

impl Naive {
    fn next(&mut self, ticket: u64, out: &mut OutboxOf<Self>) {
        match self.open.get(&ticket).and_then(|steps| steps.front()) {
            Some((to, message)) => out.sends.push((*to, Packet::new(message, out.is_watched), true)),
            None => self.end(ticket, Decision::Commit, out),
        }
    }

    fn end(&mut self, ticket: u64, decision: Decision, out: &mut OutboxOf<Self>) {
        if self.open.remove(&ticket).is_some() {
            out.events.push(Told::Decided(ticket_name(Ticket(ticket)), decision, ByParticipant::new()));
        }
    }

    fn run(&mut self, ticket: Ticket, asked: &BankRequest, out: &mut OutboxOf<Self>) {
        let BankRequest::Run(branches) = asked else { return };
        let Some(all) = movements(branches) else { return };
        let saga = SagaId(ticket.0);
        let step = |Leg { name: step, bank, action, .. }| {
            let floor = SagaId(0);
            let work = action.to_bytes();
            let given = Vec::new();
            (
                bank,
                Message::Act {
                    floor,
                    service_floor: ServiceFloor::LOWEST,
                    saga,
                    step,
                    work,
                    given,
                    is_final: true,
                },
            )
        };
        self.open.insert(ticket.0, all.into_iter().map(step).collect());
        out.events.push(Told::Opened(ticket, ticket_name(ticket)));
        self.next(ticket.0, out);
    }
}

impl Machine for Naive {
    type Message = Packet;
    type Request = (Ticket, BankRequest);
    type Event = Told;

    fn start(&mut self, _: u32, _: Time, _: &mut OutboxOf<Self>) {
        self.is_up = true;
    }

    fn is_up(&self) -> bool {
        self.is_up
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn step(
        &mut self,
        _: Time,
        input: MachineInput<Packet, (Ticket, BankRequest)>,
        out: &mut OutboxOf<Self>,
    ) {
        if !self.is_up {
            return;
        }
        self.steps += 1;
        let message = match input {
            MachineInput::Request((ticket, asked)) => return self.run(ticket, &asked, out),
            MachineInput::Message { message, .. } => message.open(),
            _ => return,
        };
        match message {
            Some(Message::Acted { saga, .. }) => {
                if let Some(steps) = self.open.get_mut(&saga.0) {
                    steps.pop_front();
                    self.next(saga.0, out);
                }
            }
            Some(Message::Failed { saga, .. }) => self.end(saga.0, Decision::Abort, out),
            _ => {}
        }
    }

    // It writes nothing to disk.

    fn synced(&mut self, _: u32, _: Time, _: &mut OutboxOf<Self>) -> bool {
        true
    }

    fn unsynced(&self) -> Option<u32> {
        None
    }

    fn waits_for_room(&self) -> bool {
        false
    }

    fn crash(&mut self, _: &mut Rng) -> (u32, u32) {
        *self = Naive { steps: self.steps, ..Naive::default() };
        (0, 0)
    }

    fn inject_disk_fault(&mut self, _: DiskAction, _: Time, _: &mut Rng, _: &mut OutboxOf<Self>) -> bool {
        false
    }

    fn steps(&self) -> u64 {
        self.steps
    }
}

impl Actor for Naive {
    fn takes(&self, asked: &BankRequest) -> bool {
        self.is_up && matches!(asked, BankRequest::Run(branches) if movements(branches).is_some())
    }

    fn is_damaged(&self) -> bool {
        false
    }

    fn locks(&self) -> Vec<String> {
        Vec::new()
    }

    fn open_sagas(&self) -> Vec<String> {
        Vec::new()
    }

    fn balances(&self) -> Balances {
        Balances::new()
    }
}
