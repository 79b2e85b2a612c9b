//! A member of a replicated log that runs the processes of transactions and sagas, like a server.
//!
//! The replica, the state machine and the host of the processes are the server's own code. Only the disk, the
//! clock and the network are simulated.

use super::actor::{Actor, Balances, BankRequest, Told};
use super::parts::{open_sagas, plan, resume};
use super::{BALANCE, BankOp, account};
use crate::host::map::SimMap;
use crate::worlds::log_machine::{Context, LogMachine, MemberSettings, Service, ServiceInput};
use bytes::Bytes;
use litemap::LiteMap;
use std::time::Duration;
use synod_keyspaces::processes::{
    self, Failure, HostConfig, Notice, Outcome, ProcessHost, ProcessMessage, ProposalId,
};
use synod_keyspaces::{Command, Model, Secret};
use synod_protocols::commit::{self, ByParticipant, Decision, KeyOp, ParticipantEvent};
use synod_protocols::log::{Ticket, Timing};
use synod_protocols::saga::{self, SagaId};
use synod_protocols::{NodeId, Rng, Time, Wire};
use synod_replica::{ClusterId, LogProtocol, Reply, Request, StateMachine};
use synod_service::{Machine, Response};

/// Id of the coordinator in messages. It is above the ids of all keyspaces, which follow from log indexes.
const COORDINATOR: NodeId = NodeId(1_000_000);
/// Time that a client waits for its transaction.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Ticket of the member's own requests. Those of clients are higher.
const OWN: Ticket = Ticket(0);

/// Work of the processes on the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Transactions between banks on other machines.
    Transactions,
    /// Transactions between this many accounts, each in a keyspace on the log.
    Keyspaces(u64),
    /// Sagas whose services are banks on other machines.
    Sagas,
}

/// A member, with its disk.
pub(super) type LogMember = LogMachine<Processes>;

/// The processes on the log of one member.
pub(super) struct Processes {
    config: HostConfig,
    members: Vec<NodeId>,
    work: Work,
    map: SimMap,
    host: ProcessHost,
    /// Inputs that wait for the next flush.
    inputs: Vec<processes::Input>,
    /// Proposals that wait for their outcome.
    proposals: LiteMap<Ticket, ProposalId>,
    /// True while a request of [`Service::prepare`] is in progress.
    is_preparing: bool,
}

/// Creates a member with a blank disk.
pub(super) fn log_member(
    protocol: LogProtocol,
    id: NodeId,
    members: Vec<NodeId>,
    seed: u64,
    work: Work,
) -> LogMember {
    let addresses = match work {
        // Banks on other machines do not know the leader. They ask every member.
        Work::Transactions => members.clone(),
        Work::Keyspaces(_) | Work::Sagas => vec![COORDINATOR],
    };
    let config = HostConfig {
        member: id,
        coordinator: commit::Config { addresses, ..commit::Config::new(COORDINATOR) },
        orchestrator: saga::Limits::default(),
        waiting_max: synod_keyspaces::Limits::default().waiting_max,
    };
    let processes = Processes {
        host: ProcessHost::new(config.clone()),
        config,
        members: members.clone(),
        work,
        map: SimMap::new(),
        inputs: Vec::new(),
        proposals: LiteMap::new(),
        is_preparing: false,
    };
    let cluster = ClusterId(1);
    let timing = Timing::default();
    LogMachine::new(MemberSettings { protocol, cluster, id, members, seed, timing }, processes)
}

impl Service for Processes {
    type State = Machine;
    type Request = (Ticket, BankRequest);
    type Event = Told;

    fn start(&mut self) -> Result<Machine, <Machine as StateMachine>::Error> {
        Machine::open(self.map.open().expect("its disk has no faults"))
    }

    fn crash(&mut self, rng: &mut Rng) {
        self.map.crash(rng, 50);
        (self.host, self.is_preparing) = (ProcessHost::new(self.config.clone()), false);
        self.proposals.clear();
    }

    fn wipe(&mut self) {
        self.map = SimMap::new();
    }

    fn deadline(&self) -> Option<Time> {
        self.host.deadline()
    }

    fn handle(&mut self, input: ServiceInput<Self>, context: &mut Context<'_, Self>) {
        let input = match input {
            ServiceInput::Request((ticket, asked)) => {
                request(self.work, context.replica.machine(), ticket, &asked).filter(|_| self.host.leads())
            }
            ServiceInput::Packet { from, packet } if self.work == Work::Sagas => {
                packet.open().map(|message| processes::Input::Served { from, message })
            }
            ServiceInput::Packet { from, packet } => packet
                .open()
                .map(|message| processes::Input::Message(ProcessMessage { from, to: COORDINATOR, message })),
            ServiceInput::Role { leads } => Some(processes::Input::Role { leads }),
            ServiceInput::Reply(reply) => self.on_reply(reply),
        };
        self.inputs.extend(input);
    }

    /// Creates the accounts, and starts the process that clients ask. Measurements of the first transfer
    /// therefore do not include this. Each call makes at most one request.
    fn prepare(&mut self, context: &mut Context<'_, Self>) {
        let state = context.replica.machine();
        if !self.host.leads() || self.is_preparing || is_prepared(self.work, state) {
            return;
        }
        self.is_preparing = true;
        let run = |branches| processes::Input::Run { ticket: OWN, branches, timeout: CLIENT_TIMEOUT };
        match self.work {
            // Both requests are refused after the process has started.
            Work::Transactions => self.inputs.push(run(ByParticipant::new())),
            Work::Sagas => self.inputs.push(processes::Input::Saga(resume(OWN, SagaId::default(), ""))),
            Work::Keyspaces(accounts) => {
                match accounts_of(accounts).find(|name| state.registry().keyspace(name).is_none()) {
                    Some(name) => {
                        let founders = self.members.clone();
                        let secret = Secret([1, 2]);
                        let create = Command::Create { name, model: Model::Linearizable, founders, secret };
                        context.submit(Request::Command(create.to_log()));
                    }
                    None => self.inputs.push(run(first_balances(state, accounts))),
                }
            }
        }
    }

    fn flush(&mut self, context: &mut Context<'_, Self>) {
        let mut outbox = processes::Outbox::default();
        for input in self.inputs.drain(..).chain([processes::Input::Timeout]) {
            self.host.step(context.now, input, context.replica.machine().keyspaces(), &mut outbox);
        }
        for proposal in outbox.proposals {
            let command = Command::Process { step: proposal.step }.to_log();
            self.proposals.insert(context.submit(Request::Command(command)), proposal.id);
        }
        outbox.messages.iter().for_each(|sent| context.send(sent.to, &sent.message));
        outbox.services.iter().for_each(|(to, message)| context.send(*to, message));
        context.out.events.extend(outbox.notices.into_iter().map(told));
        for reply in outbox.replies {
            self.answer(reply, context.replica.machine(), &mut context.out.events);
        }
    }
}

impl Processes {
    /// Converts a reply of the replica to the outcome of a proposal, if it is one.
    fn on_reply(&mut self, Reply { ticket, outcome }: Reply<Machine>) -> Option<processes::Input> {
        let Some(proposal) = self.proposals.remove(&ticket) else {
            self.is_preparing = false;
            return None;
        };
        let outcome = match outcome {
            synod_replica::Outcome::Applied {
                index,
                response: Response::Keyspaces(synod_keyspaces::Response::Process(verdict)),
            } => Ok((index, verdict)),
            synod_replica::Outcome::Failed(error) => Err(error),
            other => unreachable!("a proposal is answered in kind: {other:?}"),
        };
        Some(processes::Input::Proposed { proposal, outcome })
    }

    /// Converts a reply of the processes to events for the world.
    fn answer(&mut self, reply: processes::Reply, state: &Machine, events: &mut Vec<Told>) {
        let processes::Reply { ticket, outcome } = reply;
        match outcome {
            _ if ticket == OWN => self.is_preparing = false,
            Outcome::Decided { txn, decision, answers, .. } => {
                let answers = match self.work {
                    Work::Keyspaces(accounts) => balances_read(state, accounts, answers),
                    Work::Transactions | Work::Sagas => answers,
                };
                events.push(Told::Opened(ticket, txn.to_string()));
                events.push(Told::Decided(txn.to_string(), decision, answers));
            }
            Outcome::Saga(saga) => events.push(Told::Opened(ticket, saga.to_string())),
            Outcome::SagaRefused(why) => events.push(Told::Refused(ticket, format!("{why:?}"))),
            Outcome::Failed(Failure::UnknownOutcome) | Outcome::Forgotten => {}
            Outcome::Failed(failure) => events.push(Told::Refused(ticket, format!("{failure:?}"))),
        }
    }
}

/// Converts a client's request. Returns `None` if the processes on this log do not support it.
fn request(work: Work, state: &Machine, ticket: Ticket, asked: &BankRequest) -> Option<processes::Input> {
    let run = |branches| processes::Input::Run { ticket, branches, timeout: CLIENT_TIMEOUT };
    Some(match (work, asked) {
        (Work::Transactions, BankRequest::Run(branches)) => {
            run(branches.iter().map(|(id, work)| (*id, work.to_bytes())).collect())
        }
        (Work::Keyspaces(_), BankRequest::Run(branches)) => {
            let branch = |(id, ops): (&NodeId, &Vec<BankOp>)| {
                let space = state.registry().keyspace(&account(*id))?;
                Some((NodeId(space.id.0), ops.iter().map(key_op).collect::<Vec<KeyOp>>().to_bytes()))
            };
            run(branches.iter().filter_map(branch).collect())
        }
        (Work::Sagas, BankRequest::Run(branches)) => {
            processes::Input::Saga(saga::Request::Begin { ticket, plan: plan(branches)? })
        }
        (Work::Sagas, BankRequest::Resume(saga, step)) => processes::Input::Saga(resume(OWN, *saga, step)),
        (Work::Transactions | Work::Keyspaces(_), BankRequest::Resume(..)) => return None,
    })
}

/// Returns the branches of the transaction that creates all accounts in their keyspaces.
fn first_balances(state: &Machine, accounts: u64) -> ByParticipant {
    let branch = |key: String| {
        let space = state.registry().keyspace(&key)?;
        let value = Some(Bytes::from(BALANCE.to_string()));
        let expect = KeyOp::Expect { key: key.clone(), value: None };
        Some((NodeId(space.id.0), vec![expect, KeyOp::Put { key, value, ttl: None }].to_bytes()))
    };
    accounts_of(accounts).filter_map(branch).collect()
}

fn balances(state: &Machine, accounts: u64) -> Balances {
    accounts_of(accounts).filter_map(|name| Some((name.clone(), balance(state, &name)?))).collect()
}

fn accounts_of(accounts: u64) -> impl Iterator<Item = String> {
    (1..=accounts).map(|id| account(NodeId(id)))
}

/// True if all accounts exist, and the process that clients ask has run.
fn is_prepared(work: Work, state: &Machine) -> bool {
    match work {
        Work::Transactions | Work::Sagas => !state.keyspaces().must_run().is_empty(),
        Work::Keyspaces(accounts) => accounts_of(accounts).all(|name| balance(state, &name).is_some()),
    }
}

/// Returns the balance of an account in a keyspace.
fn balance(state: &Machine, name: &str) -> Option<u64> {
    let space = state.registry().keyspace(name)?;
    let value = state.keyspaces().value(space.id, name.as_bytes()).ok()??;
    std::str::from_utf8(&value).ok()?.parse().ok()
}

fn key_op(op: &BankOp) -> KeyOp {
    match op {
        BankOp::Debit { account, amount } => {
            KeyOp::Add { key: account.clone(), by: -(*amount as i64), at_least: Some(0) }
        }
        BankOp::Credit { account, amount } => {
            KeyOp::Add { key: account.clone(), by: *amount as i64, at_least: None }
        }
        BankOp::Balance { account } => KeyOp::Get { key: account.clone() },
    }
}

/// Converts the values that keyspaces have read to the balances that banks would have read.
fn balances_read(state: &Machine, accounts: u64, answers: ByParticipant) -> ByParticipant {
    let read = |id: u64| {
        let space = state.registry().keyspace(&account(NodeId(id)))?;
        let values = Vec::<Option<Bytes>>::from_bytes(answers.get(&NodeId(space.id.0))?.clone()).ok()?;
        let number = |value: Bytes| std::str::from_utf8(&value).ok()?.parse::<u64>().ok();
        Some((NodeId(id), values.into_iter().flatten().filter_map(number).collect::<Vec<u64>>().to_bytes()))
    };
    (1..=accounts).filter_map(read).collect()
}

fn told(notice: Notice) -> Told {
    match notice {
        Notice::Participant(space, ParticipantEvent::Ended { txn, decision }) => {
            Told::Ended(Some(space), txn.to_string(), decision)
        }
        Notice::Saga(saga::Event::Paused { saga, step, .. }) => Told::Waits(saga, step),
        Notice::Saga(saga::Event::Ended { saga, outcome }) => {
            let decision = match outcome {
                saga::Outcome::Done => Decision::Commit,
                saga::Outcome::Compensated { .. } => Decision::Abort,
            };
            Told::Decided(saga.to_string(), decision, ByParticipant::new())
        }
        Notice::Participant(..) | Notice::Saga(_) | Notice::Unreadable(_) => Told::Other,
    }
}

/// Returns the state of a member, if it is the leader.
fn leader_state(member: &LogMember) -> Option<&Machine> {
    Some(member.replica()?.machine()).filter(|_| member.service().host.leads())
}

impl Actor for LogMember {
    fn takes(&self, asked: &BankRequest) -> bool {
        let work = self.service().work;
        leader_state(self)
            .is_some_and(|state| is_prepared(work, state) && request(work, state, OWN, asked).is_some())
    }

    fn is_damaged(&self) -> bool {
        self.replica().is_some_and(|replica| replica.status().damaged)
    }

    fn locks(&self) -> Vec<String> {
        let participants = self.service().host.participants();
        participants.flat_map(|(_, participant)| participant.locks()).map(|(name, _)| name).collect()
    }

    fn open_sagas(&self) -> Vec<String> {
        self.service().host.orchestrator().map(open_sagas).unwrap_or_default()
    }

    /// Returns the balances that the leader has applied.
    fn balances(&self) -> Balances {
        match (self.service().work, leader_state(self)) {
            (Work::Keyspaces(accounts), Some(state)) => balances(state, accounts),
            _ => Balances::new(),
        }
    }
}
