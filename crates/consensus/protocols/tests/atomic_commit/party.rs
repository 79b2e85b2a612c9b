//! The common interface of the processes of atomic commit, for all protocols.

use super::subject::three_phase::{
    Config as SiteConfig, Event as SiteEvent, Record as SiteRecord, Run, Site,
};
use super::subject::{
    Bank, BankOp, Config, Coordinator, Decision, Event, HeuristicDecision, Limits, Participant,
    ParticipantConfig, ParticipantEvent, ParticipantRequest, Request, Resource, TxnId,
};
use crate::driver::either::Either;
use bytes::Bytes;
use litemap::LiteMap;
use synod_protocols::log::Ticket;
use synod_protocols::{Checkpoint, NodeId, Process, Wire};

/// Id of the coordinator in messages. The machines that run it have the ids 10, 11 and so on.
pub const COORDINATOR: NodeId = NodeId(10);

/// Money moved or read, by participant.
pub type Branches = LiteMap<NodeId, Vec<BankOp>>;

/// Role of a machine.
#[derive(Clone, Debug)]
pub enum Part {
    /// The coordinator, on the machine with this id.
    Coordinator(NodeId, Limits),
    /// A bank.
    Bank(NodeId, Bank),
}

/// A process that takes part in atomic commit.
pub trait Party: Process<Ask = (), Answer = (), Base = ()> {
    fn config(part: &Part) -> Self::Config;
    fn run(ticket: Ticket, branches: &Branches) -> Self::Request;
    /// Returns a request of a transaction whose work comes in pieces. `None` if the protocol has none.
    fn by_piece(ticket: Ticket, asked: ByPiece) -> Option<Self::Request>;
    /// Returns the request for a manual resolution. `None` if the protocol does not support it.
    fn resolve(_: Ticket, _: TxnId, _: Decision) -> Option<Self::Request> {
        None
    }
    /// Returns the request to stop waiting for a lost participant. `None` if the protocol does not support
    /// it.
    fn forget(_: Ticket, _: TxnId, _: NodeId) -> Option<Self::Request> {
        None
    }
    /// Manual resolutions that the coordinator has not confirmed.
    fn heuristics(&self) -> Vec<HeuristicDecision> {
        Vec::new()
    }
    fn told(event: Self::Event) -> Told;
    fn bank(&self) -> Option<&Bank>;
    fn in_doubt(&self) -> Vec<TxnId>;
    /// Returns records that replace all earlier ones. `None` if the protocol has no checkpoints.
    fn checkpoint(&self) -> Option<Vec<Self::Record>>;
}

/// Request of a transaction whose work comes in pieces.
#[derive(Clone, Debug)]
pub enum ByPiece {
    Open,
    Work(TxnId, NodeId, Vec<BankOp>),
    Commit(TxnId),
    Abort(TxnId),
}

/// Event of a process, independent of the protocol.
#[derive(Clone, Debug)]
pub enum Told {
    Opened { ticket: Ticket, txn: TxnId },
    Worked { ticket: Ticket, answer: Bytes },
    Refused { ticket: Ticket, why: String },
    Decided { txn: TxnId, decision: Decision, answers: LiteMap<NodeId, Bytes>, why: String },
    Ended { txn: TxnId, decision: Decision },
    Resolved { ticket: Ticket, txn: TxnId, decision: Decision },
    Damage { txn: TxnId },
    Other,
}

/// Two-phase commit: a coordinator or a participant.
pub type TwoPhase = Either<Coordinator, Participant<Bank>>;

/// Three-phase commit: the coordinator is a site without money.
pub type ThreePhase = Site<Bank>;

fn told_by_coordinator(event: Event) -> Told {
    match event {
        Event::Opened { ticket, txn } => Told::Opened { ticket, txn },
        Event::Worked { ticket, answer } => Told::Worked { ticket, answer },
        Event::Refused { ticket, why } => Told::Refused { ticket, why: format!("{why:?}") },
        Event::Decided { txn, decision, answers, why } => {
            let why = why.map(|why| format!("{why:?}")).unwrap_or_default();
            Told::Decided { txn, decision, answers, why }
        }
        Event::Forgotten { .. } | Event::Deposed { .. } => Told::Other,
    }
}

fn told_by_bank(event: ParticipantEvent) -> Told {
    match event {
        ParticipantEvent::Prepared { .. } => Told::Other,
        ParticipantEvent::Ended { txn, decision } => Told::Ended { txn, decision },
        ParticipantEvent::Resolved { ticket, txn, decision } => Told::Resolved { ticket, txn, decision },
        ParticipantEvent::NotResolved { ticket, why, .. } => {
            Told::Refused { ticket, why: format!("{why:?}") }
        }
        ParticipantEvent::HeuristicDamage { txn, .. } => Told::Damage { txn },
    }
}

impl Party for TwoPhase {
    fn config(part: &Part) -> Self::Config {
        match part {
            Part::Coordinator(machine, limits) => {
                let addresses = vec![*machine];
                let limits = *limits;
                Either::Left(Config { addresses, limits, ..Config::new(COORDINATOR) })
            }
            Part::Bank(id, bank) => Either::Right(ParticipantConfig::new(*id, bank.clone())),
        }
    }

    fn run(ticket: Ticket, branches: &Branches) -> Self::Request {
        let branches = branches.iter().map(|(id, work)| (*id, work.to_bytes())).collect();
        Either::Left(Request::Run { ticket, branches })
    }

    fn resolve(ticket: Ticket, txn: TxnId, decision: Decision) -> Option<Self::Request> {
        Some(Either::Right(ParticipantRequest::Resolve { ticket, txn, decision }))
    }

    fn forget(ticket: Ticket, txn: TxnId, participant: NodeId) -> Option<Self::Request> {
        Some(Either::Left(Request::Forget { ticket, txn, participant }))
    }

    fn heuristics(&self) -> Vec<HeuristicDecision> {
        match self {
            Either::Left(_) => Vec::new(),
            Either::Right(bank) => bank.heuristics(),
        }
    }

    fn by_piece(ticket: Ticket, asked: ByPiece) -> Option<Self::Request> {
        Some(Either::Left(match asked {
            ByPiece::Open => Request::Open { ticket },
            ByPiece::Work(txn, participant, work) => {
                Request::Work { ticket, txn, participant, work: work.to_bytes() }
            }
            ByPiece::Commit(txn) => Request::Commit { ticket, txn },
            ByPiece::Abort(txn) => Request::Abort { ticket, txn },
        }))
    }

    fn told(event: Self::Event) -> Told {
        match event {
            Either::Left(event) => told_by_coordinator(event),
            Either::Right(event) => told_by_bank(event),
        }
    }

    fn bank(&self) -> Option<&Bank> {
        match self {
            Either::Left(_) => None,
            Either::Right(bank) => Some(bank.resource()),
        }
    }

    fn in_doubt(&self) -> Vec<TxnId> {
        match self {
            Either::Left(_) => Vec::new(),
            Either::Right(bank) => bank.in_doubt().into_iter().map(|doubt| doubt.txn).collect(),
        }
    }

    fn checkpoint(&self) -> Option<Vec<Self::Record>> {
        Some(match self {
            Either::Left(coordinator) => coordinator.checkpoint().into_iter().map(Either::Left).collect(),
            Either::Right(bank) => bank.checkpoint().into_iter().map(Either::Right).collect(),
        })
    }
}

impl Party for ThreePhase {
    fn config(part: &Part) -> SiteConfig<Bank> {
        match part {
            Part::Coordinator(machine, _) => SiteConfig::new(*machine, Bank::default()),
            Part::Bank(id, bank) => SiteConfig::new(*id, bank.clone()),
        }
    }

    fn run(ticket: Ticket, branches: &Branches) -> Run {
        let branches = branches.iter().map(|(id, work)| (*id, work.to_bytes())).collect();
        Run { ticket, branches }
    }

    fn by_piece(_: Ticket, _: ByPiece) -> Option<Run> {
        None
    }

    fn told(event: SiteEvent) -> Told {
        match event {
            SiteEvent::Opened { ticket, txn } => Told::Opened { ticket, txn },
            SiteEvent::Refused { ticket } => Told::Refused { ticket, why: String::new() },
            SiteEvent::Decided { txn, decision, answers, why } => {
                Told::Decided { txn, decision, answers, why: format!("{why:?}") }
            }
            SiteEvent::Prepared { .. } => Told::Other,
            SiteEvent::Ended { txn, decision } => Told::Ended { txn, decision },
        }
    }

    fn bank(&self) -> Option<&Bank> {
        Some(self.resource()).filter(|bank| !bank.accounts().is_empty())
    }

    fn in_doubt(&self) -> Vec<TxnId> {
        Site::in_doubt(self).into_iter().map(|(txn, _)| txn).collect()
    }

    fn checkpoint(&self) -> Option<Vec<SiteRecord>> {
        None
    }
}

/// Locks of a bank, by transaction.
pub fn locks(bank: &Bank) -> Vec<(String, TxnId)> {
    Resource::locks(bank)
}
