//! Creates the machines of each protocol, and the functions that adapt each process type to the world.

use super::actor::{Actor, Balances, BankRequest, Branches, Lens, Player, Told};
use super::member::log_member;
use super::naive::Naive;
use super::{Amount, Bank, BankOp, BankService, Movement, ServiceConfig, ServiceEvent};
use super::{BALANCE, LOG_MEMBERS, Log, Protocol, Scenario, account};
use crate::engine::Host;
use std::time::Duration;
use synod_protocols::commit::three_phase::{self, Site};
use synod_protocols::commit::{
    ByParticipant, Config, Coordinator, Decision, Event, Participant, ParticipantConfig, ParticipantEvent,
    Request, Resource,
};
use synod_protocols::log::Ticket;
use synod_protocols::saga::{self, Intervention, Orchestrator, Plan, Retry, SagaId, Step};
use synod_protocols::types::NodeId;
use synod_protocols::{Process, Wire};
use synod_replica::LogProtocol;

/// Timeouts of a saga's step. It is given up after three attempts, so that faults of a few seconds cause
/// compensation.
const RETRY: Retry = Retry {
    timeout: Duration::from_millis(100),
    backoff: Duration::from_millis(100),
    backoff_max: Duration::from_millis(6_400),
    deadline: Duration::from_millis(700),
};

/// A machine before it is put on a host: that of the simulator, or that of a proof.
pub(super) struct Part<P: Process> {
    pub(super) id: NodeId,
    pub(super) config: P::Config,
    pub(super) lens: Lens<P>,
}

impl<P: Process<Base = ()> + 'static> Part<P> {
    fn player(self) -> Box<dyn Actor> {
        let Part { id, config, lens } = self;
        Box::new(Player { host: Host::new(id, move |_| config.clone()), lens })
    }
}

/// Creates the machines of a scenario: first the banks, then the coordinators.
pub(super) fn machines(scenario: &Scenario) -> Vec<Box<dyn Actor>> {
    let Scenario { protocol, participants, log, seed, .. } = *scenario;
    let mut all: Vec<Box<dyn Actor>> = Vec::new();
    let ids = || (1..=participants).map(NodeId);
    let home = scenario.coordinator();
    match protocol {
        Protocol::None => {
            ids().for_each(|id| all.push(service(id).player()));
            all.push(Box::new(Naive::default()));
        }
        Protocol::Saga => {
            ids().for_each(|id| all.push(service(id).player()));
            all.push(orchestrator(home).player());
        }
        Protocol::TwoPhase | Protocol::Avoid => {
            match protocol {
                // All accounts in one partition.
                Protocol::Avoid => {
                    all.push(participant(NodeId(1), &ids().collect::<Vec<NodeId>>()).player());
                }
                _ => ids().for_each(|id| all.push(participant(id, &[id]).player())),
            }
            all.push(coordinator(home).player());
        }
        Protocol::ThreePhase => {
            ids().for_each(|id| all.push(site(id, &[id]).player()));
            all.push(site(home, &[]).player());
        }
        Protocol::Replicated => {
            ids().for_each(|id| all.push(participant(id, &[id]).player()));
            all.extend(log_members(home, log, seed));
        }
    }
    all
}

fn bank(accounts: &[NodeId]) -> Bank {
    Bank::new(accounts.iter().map(|id| (account(*id), BALANCE)))
}

fn names(resource: &Bank) -> Vec<String> {
    Resource::locks(resource).into_iter().map(|(name, _)| name).collect()
}

fn encoded(asked: &BankRequest) -> Option<ByParticipant> {
    match asked {
        BankRequest::Run(branches) => {
            Some(branches.iter().map(|(id, work)| (*id, work.to_bytes())).collect())
        }
        BankRequest::Resume(..) | BankRequest::Redeploy => None,
    }
}

fn told(event: Event) -> Told {
    match event {
        Event::Opened { ticket, txn } => Told::Opened(ticket, txn.to_string()),
        Event::Refused { ticket, why } => Told::Refused(ticket, format!("{why:?}")),
        Event::Decided { txn, decision, answers, .. } => Told::Decided(txn.to_string(), decision, answers),
        Event::Worked { .. } | Event::Forgotten { .. } | Event::Deposed { .. } => Told::Other,
    }
}

pub(super) fn coordinator(id: NodeId) -> Part<Coordinator> {
    let lens = Lens {
        request: |_, ticket, asked| Some(Request::Run { ticket, branches: encoded(asked)? }),
        told,
        locks: |_| Vec::new(),
        open_sagas: |_| Vec::new(),
        balances: |_| Balances::new(),
    };
    Part { id, config: Config::new(id), lens }
}

pub(super) fn participant(id: NodeId, accounts: &[NodeId]) -> Part<Participant<Bank>> {
    let initial = bank(accounts);
    let lens = Lens {
        request: |_, _, _| None,
        told: |event| match event {
            ParticipantEvent::Ended { txn, decision } => Told::Ended(txn.to_string(), decision),
            ParticipantEvent::Prepared { .. } => Told::Other,
            // These events only follow manual resolution, which this world does not use.
            ParticipantEvent::Resolved { .. }
            | ParticipantEvent::NotResolved { .. }
            | ParticipantEvent::HeuristicDamage { .. } => Told::Other,
        },
        locks: |bank: &Participant<Bank>| names(bank.resource()),
        open_sagas: |_| Vec::new(),
        balances: |bank| bank.resource().accounts().clone(),
    };
    Part { id, config: ParticipantConfig::new(id, initial), lens }
}

pub(super) fn site(id: NodeId, accounts: &[NodeId]) -> Part<Site<Bank>> {
    let initial = bank(accounts);
    let lens = Lens {
        request: |_, ticket, asked| Some(three_phase::Run { ticket, branches: encoded(asked)? }),
        told: |event| match event {
            three_phase::Event::Opened { ticket, txn } => Told::Opened(ticket, txn.to_string()),
            three_phase::Event::Refused { ticket } => Told::Refused(ticket, "Busy".into()),
            three_phase::Event::Decided { txn, decision, answers, .. } => {
                Told::Decided(txn.to_string(), decision, answers)
            }
            three_phase::Event::Ended { txn, decision } => Told::Ended(txn.to_string(), decision),
            three_phase::Event::Prepared { .. } => Told::Other,
        },
        locks: |site: &Site<Bank>| names(site.resource()),
        open_sagas: |_| Vec::new(),
        balances: |site| site.resource().accounts().clone(),
    };
    Part { id, config: three_phase::Config::new(id, initial), lens }
}

/// Creates the members of a log. Their ids begin with `first`.
fn log_members(first: NodeId, log: Log, seed: u64) -> Vec<Box<dyn Actor>> {
    let members: Vec<NodeId> = (0..LOG_MEMBERS).map(|i| NodeId(first.0 + i)).collect();
    let protocol = LogProtocol::named(log.name()).expect("a log's name is that of a protocol");
    let member = |id: &NodeId| Box::new(log_member(protocol, *id, members.clone(), seed)) as _;
    members.iter().map(member).collect()
}

pub(super) fn service(id: NodeId) -> Part<BankService> {
    let lens = Lens {
        request: |_, _, _| None,
        told: |ServiceEvent::Moved { .. }| Told::Other,
        locks: |_| Vec::new(),
        open_sagas: |_| Vec::new(),
        balances: |bank: &BankService| bank.accounts().clone(),
    };
    Part { id, config: ServiceConfig::new([(account(id), BALANCE)]), lens }
}

pub(super) fn orchestrator(id: NodeId) -> Part<Orchestrator> {
    let lens = Lens {
        request: |_, ticket, asked| match asked {
            BankRequest::Run(branches) => Some(saga::Request::Begin { ticket, plan: plan(branches)? }),
            BankRequest::Resume(saga, step) => Some(resume(ticket, *saga, step)),
            BankRequest::Redeploy => None,
        },
        told: |event| match event {
            saga::Event::Began { ticket, saga } => Told::Opened(ticket, saga.to_string()),
            saga::Event::Refused { ticket, why } => Told::Refused(ticket, format!("{why:?}")),
            saga::Event::Ended { saga, outcome: saga::Outcome::Done } => {
                Told::Decided(saga.to_string(), Decision::Commit, ByParticipant::new())
            }
            saga::Event::Ended { saga, .. } => {
                Told::Decided(saga.to_string(), Decision::Abort, ByParticipant::new())
            }
            saga::Event::Paused { saga, step, .. } => Told::Waits(saga, step),
            saga::Event::Agreed { .. } => Told::Other,
        },
        locks: |_| Vec::new(),
        open_sagas,
        balances: |_| Balances::new(),
    };
    Part { id, config: saga::Config::default(), lens }
}

fn open_sagas(orchestrator: &Orchestrator) -> Vec<String> {
    orchestrator.sagas().keys().map(SagaId::to_string).collect()
}

fn resume(ticket: Ticket, saga: SagaId, step: &str) -> saga::Request {
    saga::Request::Intervene {
        ticket,
        saga,
        by: String::new(),
        what: Intervention::Resume { step: step.into() },
    }
}

/// Builds a saga: first the debits, then the credits, one after the other. Returns `None` for reads, which
/// sagas do not support.
fn plan(branches: &Branches) -> Option<Plan> {
    let mut steps: Vec<Step> = Vec::new();
    for Leg { name, bank, action, undo } in movements(branches)? {
        let step = Step { retry: RETRY, ..Step::new(&name, bank, action.to_bytes(), undo.to_bytes()) };
        let last = steps.last().map(|last| last.name.clone());
        steps.push(match &last {
            Some(last) => step.after(&[last]),
            None => step,
        });
    }
    Some(Plan::new(steps))
}

/// A debit or credit of a transfer, with its compensation.
pub(super) struct Leg {
    pub(super) name: String,
    pub(super) bank: NodeId,
    pub(super) action: Movement,
    undo: Movement,
}

/// Returns the legs of a transfer, debits first, or `None` if the transaction contains a read.
pub(super) fn movements(branches: &Branches) -> Option<Vec<Leg>> {
    let mut all = Vec::new();
    for (id, ops) in branches {
        for op in ops {
            let (account, fixed) = match op {
                BankOp::Debit { account, amount } | BankOp::Credit { account, amount } => {
                    (account.clone(), Amount::Fixed { units: *amount })
                }
                BankOp::Balance { .. } => return None,
            };
            let debit = Movement::Debit { account: account.clone(), amount: fixed.clone() };
            let credit = Movement::Credit { account: account.clone(), amount: fixed };
            let is_debit = matches!(op, BankOp::Debit { .. });
            let (name, action, undo) = match is_debit {
                true => (format!("out-{account}"), debit, credit),
                false => (deposit_step(&account), credit, debit),
            };
            all.push(Leg { name, bank: *id, action, undo });
        }
    }
    all.sort_by_key(|leg| matches!(leg.action, Movement::Credit { .. }));
    Some(all)
}

/// Returns the name of the saga step that deposits money in an account.
pub(super) fn deposit_step(account: &str) -> String {
    format!("in-{account}")
}

/// Names a transaction after its ticket, for protocols without transaction ids.
pub(super) fn ticket_name(ticket: Ticket) -> String {
    format!("t{}", ticket.0)
}
