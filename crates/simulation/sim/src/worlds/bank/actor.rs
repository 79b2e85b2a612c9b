//! The common interface of the machines in the bank world, for all protocols.

use super::BankOp;
use crate::engine::{Host, Machine, MachineInput, Outbox, OutboxOf};
use crate::script::DiskAction;
use crate::worlds::packet::Packet;
use litemap::LiteMap;
use synod_protocols::commit::{ByParticipant, Decision};
use synod_protocols::log::Ticket;
use synod_protocols::saga::SagaId;
use synod_protocols::{NodeId, Process, Rng, Time};

/// Operations of a transaction, by bank.
pub(super) type Branches = LiteMap<NodeId, Vec<BankOp>>;

/// Balances by account.
pub(super) type Balances = LiteMap<String, u64>;

/// An event of a process, in a form common to all protocols. Strings are transaction names.
#[derive(Clone, Debug)]
pub(super) enum Told {
    Opened(Ticket, String),
    Refused(Ticket, String),
    /// Decision, with the values read at each bank.
    Decided(String, Decision, ByParticipant),
    /// Decision applied at a bank.
    Ended(String, Decision),
    /// A saga step needs manual intervention.
    Waits(SagaId, String),
    /// A gateway has refused a request without asking its bank.
    Intercepted,
    Other,
}

/// A request, in a form common to all protocols.
#[derive(Clone, Debug)]
pub(super) enum BankRequest {
    /// Runs a transaction.
    Run(Branches),
    /// Resumes a saga step after manual intervention.
    Resume(SagaId, String),
    /// Makes a bank's gateway refuse the next request for work.
    Redeploy,
}

/// A machine of the bank world, for any protocol.
pub(super) trait Actor:
    Machine<Message = Packet, Request = (Ticket, BankRequest), Event = Told>
{
    /// True if the machine can accept this request now.
    fn takes(&self, asked: &BankRequest) -> bool;
    /// True if its disk has lost a record.
    fn is_damaged(&self) -> bool;
    /// Returns the names of all locks.
    fn locks(&self) -> Vec<String>;
    /// Returns the names of unfinished sagas.
    fn open_sagas(&self) -> Vec<String>;
    /// Returns the committed balances by account. Empty if the machine is down or not a bank.
    fn balances(&self) -> Balances;
}

/// Functions that adapt a process type to the common interface.
#[derive(Clone, Debug)]
pub(super) struct Lens<P: Process> {
    pub(super) request: fn(&P, Ticket, &BankRequest) -> Option<P::Request>,
    pub(super) told: fn(P::Event) -> Told,
    pub(super) locks: fn(&P) -> Vec<String>,
    pub(super) open_sagas: fn(&P) -> Vec<String>,
    pub(super) balances: fn(&P) -> Balances,
}

/// A process of the bank world, with its disk and adapter.
pub(super) struct Player<P: Process<Base = ()>> {
    pub(super) host: Host<'static, P>,
    pub(super) lens: Lens<P>,
}

impl<P: Process<Base = ()>> Player<P> {
    /// Runs a step of the process and converts its effects.
    fn with<R>(
        &mut self,
        out: &mut OutboxOf<Self>,
        step: impl FnOnce(&mut Host<'static, P>, &mut Outbox<P::Message, P::Event>) -> R,
    ) -> R {
        let mut inner = Outbox::new(out.is_watched);
        let result = step(&mut self.host, &mut inner);
        let is_watched = out.is_watched;
        out.take(inner, |message| Packet::new(&message, is_watched), self.lens.told);
        result
    }
}

impl<P: Process<Base = ()>> Machine for Player<P> {
    type Message = Packet;
    type Request = (Ticket, BankRequest);
    type Event = Told;

    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        self.with(out, |host, out| host.start(incarnation, now, out));
    }

    fn is_up(&self) -> bool {
        self.host.is_up()
    }

    fn deadline(&self) -> Option<Time> {
        self.host.deadline()
    }

    fn step(
        &mut self,
        now: Time,
        input: MachineInput<Packet, (Ticket, BankRequest)>,
        out: &mut OutboxOf<Self>,
    ) {
        let input = match input {
            MachineInput::Message { from, message } => {
                let Some(message) = message.open() else { return };
                MachineInput::Message { from, message }
            }
            MachineInput::Request((ticket, asked)) => {
                let process = self.host.process();
                let request = process.and_then(|process| (self.lens.request)(process, ticket, &asked));
                let Some(request) = request else { return };
                MachineInput::Request(request)
            }
            MachineInput::LinkUp { peer, session } => MachineInput::LinkUp { peer, session },
            MachineInput::LinkDown { peer } => MachineInput::LinkDown { peer },
            MachineInput::Timeout => MachineInput::Timeout,
        };
        self.with(out, |host, out| host.step(now, input, out));
    }

    fn synced(&mut self, write: u32, now: Time, out: &mut OutboxOf<Self>) -> bool {
        self.with(out, |host, out| host.synced(write, now, out))
    }

    fn unsynced(&self) -> Option<u32> {
        self.host.unsynced()
    }

    fn waits_for_room(&self) -> bool {
        self.host.waits_for_room()
    }

    fn crash(&mut self, rng: &mut Rng) -> (u32, u32) {
        self.host.crash(rng)
    }

    fn inject_disk_fault(
        &mut self,
        fault: DiskAction,
        now: Time,
        rng: &mut Rng,
        out: &mut OutboxOf<Self>,
    ) -> bool {
        self.with(out, |host, out| host.inject_disk_fault(fault, now, rng, out))
    }

    fn steps(&self) -> u64 {
        self.host.steps()
    }
}

impl<P: Process<Base = ()>> Actor for Player<P> {
    fn takes(&self, asked: &BankRequest) -> bool {
        let process = self.host.process();
        process.is_some_and(|process| (self.lens.request)(process, Ticket(0), asked).is_some())
    }

    fn is_damaged(&self) -> bool {
        self.host.is_damaged()
    }

    fn locks(&self) -> Vec<String> {
        self.host.process().map(self.lens.locks).unwrap_or_default()
    }

    fn open_sagas(&self) -> Vec<String> {
        self.host.process().map(self.lens.open_sagas).unwrap_or_default()
    }

    fn balances(&self) -> Balances {
        self.host.process().map(self.lens.balances).unwrap_or_default()
    }
}
