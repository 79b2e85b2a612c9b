//! A member of a replicated log that runs the coordinator of two-phase commit, like a server.
//!
//! The replica, the state machine and the host of the processes are the server's own code. Only the disk, the
//! clock and the network are simulated.

use super::actor::{Actor, Balances, BankRequest, Told};
use crate::host::map::SimMap;
use crate::worlds::log_machine::{Context, LogMachine, MemberSettings, Service, ServiceInput};
use litemap::LiteMap;
use std::time::Duration;
use synod_keyspaces::Command;
use synod_keyspaces::processes::{
    self, Failure, HostConfig, Outcome, ProcessHost, ProcessMessage, ProposalId,
};
use synod_protocols::commit::{self, ByParticipant};
use synod_protocols::log::{Ticket, Timing};
use synod_protocols::saga;
use synod_protocols::{NodeId, Rng, Time, Wire};
use synod_replica::{ClusterId, LogProtocol, Reply, Request, StateMachine};
use synod_service::{Machine, Response};

/// Id of the coordinator in messages. It is above the ids of all keyspaces, which follow from log indexes.
const COORDINATOR: NodeId = NodeId(1_000_000);
/// Time that a client waits for its transaction.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Ticket of the member's own requests. Those of clients are higher.
const OWN: Ticket = Ticket(0);

/// A member, with its disk.
pub(super) type LogMember = LogMachine<Processes>;

/// The processes on the log of one member.
pub(super) struct Processes {
    config: HostConfig,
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
pub(super) fn log_member(protocol: LogProtocol, id: NodeId, members: Vec<NodeId>, seed: u64) -> LogMember {
    // The banks do not know the leader, so they ask every member.
    let addresses = members.clone();
    let config = HostConfig {
        member: id,
        coordinator: commit::Config { addresses, ..commit::Config::new(COORDINATOR) },
        orchestrator: saga::Limits::default(),
        waiting_max: synod_keyspaces::Limits::default().waiting_max,
    };
    let processes = Processes {
        host: ProcessHost::new(config.clone()),
        config,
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
            .map(|machine| machine.with_first_version(synod_replica::Versions::SUPPORTED.newest))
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

    fn handle(&mut self, input: ServiceInput<Self>, _: &mut Context<'_, Self>) {
        let input = match input {
            ServiceInput::Request((ticket, asked)) => request(ticket, &asked).filter(|_| self.host.leads()),
            ServiceInput::Packet { from, packet } => packet
                .open()
                .map(|message| processes::Input::Message(ProcessMessage { from, to: COORDINATOR, message })),
            ServiceInput::Role { leads } => Some(processes::Input::Role { leads }),
            ServiceInput::Reply(reply) => self.on_reply(reply),
        };
        self.inputs.extend(input);
    }

    /// Starts the coordinator, so that measurements of the first transfer do not include this.
    fn prepare(&mut self, context: &mut Context<'_, Self>) {
        if self.host.leads() && !self.is_preparing && !is_prepared(context.replica.machine()) {
            self.is_preparing = true;
            // The empty transaction is refused after the coordinator has started.
            self.inputs.push(run(OWN, ByParticipant::new()));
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
        for reply in outbox.replies {
            self.answer(reply, &mut context.out.events);
        }
    }
}

impl Processes {
    /// Converts a reply of the replica to the outcome of a proposal.
    fn on_reply(&mut self, Reply { ticket, outcome }: Reply<Machine>) -> Option<processes::Input> {
        let proposal = self.proposals.remove(&ticket)?;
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
    fn answer(&mut self, reply: processes::Reply, events: &mut Vec<Told>) {
        let processes::Reply { ticket, outcome } = reply;
        match outcome {
            _ if ticket == OWN => self.is_preparing = false,
            Outcome::Decided { txn, decision, answers, .. } => {
                events.push(Told::Opened(ticket, txn.to_string()));
                events.push(Told::Decided(txn.to_string(), decision, answers));
            }
            Outcome::Saga(_) | Outcome::SagaRefused(_) => unreachable!("no saga is begun"),
            Outcome::Failed(Failure::UnknownOutcome) | Outcome::Forgotten => {}
            Outcome::Failed(failure) => events.push(Told::Refused(ticket, format!("{failure:?}"))),
        }
    }
}

/// Converts a client's request. Returns `None` if it is for a saga.
fn request(ticket: Ticket, asked: &BankRequest) -> Option<processes::Input> {
    let BankRequest::Run(branches) = asked else { return None };
    Some(run(ticket, branches.iter().map(|(id, work)| (*id, work.to_bytes())).collect()))
}

fn run(ticket: Ticket, branches: ByParticipant) -> processes::Input {
    processes::Input::Run { ticket, branches, timeout: CLIENT_TIMEOUT }
}

/// True if the coordinator has run.
fn is_prepared(state: &Machine) -> bool {
    !state.keyspaces().must_run().is_empty()
}

/// Returns the state of a member, if it is the leader.
fn leader_state(member: &LogMember) -> Option<&Machine> {
    let machine = member.replica()?.machine();
    member.service().host.leads().then_some(machine)
}

impl Actor for LogMember {
    fn takes(&self, asked: &BankRequest) -> bool {
        leader_state(self).is_some_and(is_prepared) && matches!(asked, BankRequest::Run(_))
    }

    fn is_damaged(&self) -> bool {
        self.replica().is_some_and(|replica| replica.status().damaged)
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
