//! A member of a replicated log that runs the processes of transactions and sagas, like a server.
//!
//! The node, the state machine and the host of the processes are the server's own code. Only the disk, the
//! clock and the network are simulated.

use super::actor::{Actor, Balances, BankRequest, Packet, Told};
use super::parts::{ATTEMPTS_MAX, plan};
use super::{BALANCE, BankOp, account};
use crate::engine::machine::Write;
use crate::engine::{Machine, MachineInput, OutboxOf};
use crate::script::DiskAction;
use crate::worlds::cluster::disk::{SimDisk, UnsyncedAppend};
use crate::worlds::cluster::machine::SimMap;
use crate::worlds::cluster::member::records_in;
use bytes::Bytes;
use litemap::LiteMap;
use std::time::Duration;
use synod_protocols::commit::{self, ByParticipant, Decision, KeyOp, ParticipantEvent};
use synod_protocols::log::{LogLimits, Role, Ticket, Timing};
use synod_protocols::saga::{self, SagaId};
use synod_protocols::{DecodeError, Describe, LinkSession, NodeId, Reader, Rng, Time, Wire};
use synod_replica::kv::AnyMap;
use synod_replica::processes::{
    self, Failure, HostConfig, Notice, Outcome, ProcessHost, ProcessMessage, ProposalId,
};
use synod_replica::spaces::{Command, Model, Response, Secret, SpacesMachine};
use synod_replica::{
    Bootstrap, ClusterId, Disk, DiskCommand, DiskReply, Input, Introduction, LogProtocol, Outbox,
    PeerMessage, Replica, ReplicaConfig, ReplicaLimits, Reply, Request,
};

/// Id of the coordinator in messages. It is above the ids of all keyspaces, which are log indexes.
const COORDINATOR: NodeId = NodeId(1_000_000);
/// Size of a segment in bytes. It is small, so that a run truncates its log and notices a full disk.
const SEGMENT_BYTES: u64 = 4 << 10;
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
pub(super) struct LogMember {
    protocol: LogProtocol,
    id: NodeId,
    members: Vec<NodeId>,
    seed: u64,
    work: Work,
    disk: SimDisk,
    map: SimMap,
    /// True after the first sync. An empty disk then means lost data.
    has_lived: bool,
    steps: u64,
    running: Option<Running>,
}

/// State that a crash loses.
struct Running {
    node: Replica<SpacesMachine>,
    processes: ProcessHost,
    /// The append that waits for its sync, and the result of its write.
    append: Option<UnsyncedAppend>,
    /// Number of synced writes in this incarnation.
    writes: u32,
    /// Connections that were opened before this start was synced.
    links: LiteMap<NodeId, LinkSession>,
    /// Proposals that wait for their outcome.
    proposals: LiteMap<Ticket, ProposalId>,
    tickets: u64,
    /// True while a request of [`LogMember::prepare`] is in progress.
    is_preparing: bool,
}

/// Encodes a message to a member, after the introduction of the sender. The server sends an introduction once
/// for each connection; here every message is independent.
fn pack(introduction: &Introduction, message: &PeerMessage, is_watched: bool) -> Packet {
    let mut bytes = Vec::new();
    introduction.encode(&mut bytes);
    message.encode(&mut bytes);
    Packet::encoded(bytes.into(), message, is_watched)
}

/// Decodes a packet of [`pack`].
fn unpack(protocol: LogProtocol, packet: Packet) -> Result<(Introduction, PeerMessage), DecodeError> {
    let mut input = Reader::new(packet.bytes);
    Ok((Introduction::decode(&mut input)?, PeerMessage::from_bytes(protocol, input.into_rest())?))
}

/// Inputs that wait for the next round of [`LogMember::turn`].
#[derive(Default)]
struct Waiting {
    node: Vec<Input<SpacesMachine>>,
    processes: Vec<processes::Input>,
}

impl LogMember {
    pub(super) fn new(
        protocol: LogProtocol,
        id: NodeId,
        members: Vec<NodeId>,
        seed: u64,
        work: Work,
    ) -> LogMember {
        let (disk, map) = (SimDisk::new(), SimMap::new());
        LogMember { protocol, id, members, seed, work, disk, map, has_lived: false, steps: 0, running: None }
    }

    fn node_config(&self, incarnation: u32) -> ReplicaConfig {
        let mut rng =
            Rng::new(self.seed.wrapping_mul(1_000_003) ^ (self.id.0 << 32) ^ u64::from(incarnation));
        ReplicaConfig {
            cluster: ClusterId(1),
            id: self.id,
            members: self.members.clone(),
            bootstrap: if self.has_lived { Bootstrap::Existing } else { Bootstrap::Found },
            timing: Timing::default(),
            log: LogLimits::default(),
            priority: 1,
            lease: None,
            limits: ReplicaLimits { segment_bytes: SEGMENT_BYTES, ..ReplicaLimits::default() },
            seed: rng.next(),
            nonce: rng.next(),
            salt: rng.next(),
            record: false,
        }
    }

    fn host_config(&self) -> HostConfig {
        let coordinator = commit::Config::new(COORDINATOR);
        let addresses = match self.work {
            // Banks on other machines do not know the leader. They ask every member.
            Work::Transactions => self.members.clone(),
            Work::Keyspaces(_) | Work::Sagas => vec![COORDINATOR],
        };
        let timing = saga::Timing { attempts_max: ATTEMPTS_MAX, ..saga::Timing::default() };
        HostConfig {
            member: self.id,
            coordinator: commit::Config { addresses, ..coordinator },
            orchestrator: saga::Config { timing, ..saga::Config::default() },
        }
    }

    fn leader(&self) -> Option<&Running> {
        self.running.as_ref().filter(|running| running.processes.leads())
    }

    /// Passes all waiting inputs to the node and the processes, and carries out the effects until there are
    /// no more inputs.
    fn turn(&mut self, now: Time, mut waiting: Waiting, out: &mut OutboxOf<Self>) {
        self.prepare(&mut waiting);
        loop {
            let Some(running) = &mut self.running else { return };
            if running.node.introduction().is_some() {
                let links = std::mem::take(&mut running.links).into_iter();
                waiting.node.extend(links.map(|(peer, session)| Input::LinkUp { peer, session }));
            }
            let mut outbox = Outbox::default();
            for input in waiting.node.drain(..) {
                running.node.step(now, input, &mut outbox);
                self.steps += 1;
            }
            running.node.flush(now, &mut outbox);
            self.take_node(outbox, &mut waiting, out);
            let Some(running) = &mut self.running else { return };
            let mut outbox = processes::Outbox::default();
            for input in waiting.processes.drain(..).chain([processes::Input::Timeout]) {
                running.processes.step(now, input, running.node.machine(), &mut outbox);
            }
            self.take_processes(outbox, &mut waiting, out);
            if waiting.node.is_empty() {
                return;
            }
        }
    }

    /// Carries out the effects of the node.
    fn take_node(&mut self, outbox: Outbox<SpacesMachine>, waiting: &mut Waiting, out: &mut OutboxOf<Self>) {
        let Some(running) = &mut self.running else { return };
        for command in outbox.disk {
            match command {
                DiskCommand::Append { ticket, segment, create, offset, bytes, sync: true, closing } => {
                    let made = create.map_or(Ok(()), |size| self.disk.create(segment, size));
                    let written = made.and_then(|()| self.disk.write(segment, offset, &bytes));
                    running.append = Some(UnsyncedAppend { ticket, segment, closing, written });
                    running.writes += 1;
                    let records = match out.is_watched {
                        true => records_in(self.protocol, &bytes, offset == 0).map(described).collect(),
                        false => Vec::new(),
                    };
                    out.writes.push(Write { number: running.writes, bytes: bytes.len() as u64, records });
                }
                // These commands need no sync.
                other => waiting.node.push(Input::Disk(other.execute(&mut self.disk))),
            }
        }
        let persisted = outbox.persists.into_iter().map(|ticket| Input::Persisted { ticket, result: Ok(()) });
        waiting.node.extend(persisted);
        if let Some(introduction) = running.node.introduction() {
            for sent in outbox.sends {
                out.sends.push((sent.to, pack(&introduction, &sent.message, out.is_watched), sent.early));
            }
        }
        for notice in outbox.notices {
            if let synod_replica::Notice::Role { role, .. } = notice {
                waiting.processes.push(processes::Input::Role { leads: role == Role::Leader });
            }
        }
        for Reply { ticket, outcome } in outbox.replies {
            let Some(proposal) = running.proposals.remove(&ticket) else {
                running.is_preparing = false;
                continue;
            };
            let outcome = match outcome {
                synod_replica::Outcome::Applied { index, response: Response::Process(verdict) } => {
                    Ok((index, verdict))
                }
                synod_replica::Outcome::Failed(error) => Err(error),
                other => unreachable!("a proposal is answered in kind: {other:?}"),
            };
            waiting.processes.push(processes::Input::Proposed { proposal, outcome });
        }
    }

    /// Carries out the effects of the processes.
    fn take_processes(&mut self, outbox: processes::Outbox, waiting: &mut Waiting, out: &mut OutboxOf<Self>) {
        let Some(running) = &mut self.running else { return };
        for proposal in outbox.proposals {
            let ticket = running.ticket();
            running.proposals.insert(ticket, proposal.id);
            let command = Command::Process { step: proposal.step }.to_log();
            waiting.node.push(Input::Client { ticket, request: Request::Command(command) });
        }
        let is_watched = out.is_watched;
        let messages = outbox.messages.into_iter();
        out.sends.extend(messages.map(|sent| (sent.to, Packet::new(&sent.message, is_watched), false)));
        let requests = outbox.services.into_iter();
        out.sends.extend(requests.map(|(to, message)| (to, Packet::new(&message, is_watched), false)));
        out.events.extend(outbox.notices.into_iter().map(told));
        for processes::Reply { ticket, outcome } in outbox.replies {
            if ticket == OWN {
                running.is_preparing = false;
                continue;
            }
            match outcome {
                Outcome::Decided { txn, decision, answers, .. } => {
                    let answers = match self.work {
                        Work::Keyspaces(accounts) => balances_read(running.node.machine(), accounts, answers),
                        Work::Transactions | Work::Sagas => answers,
                    };
                    out.events.push(Told::Opened(ticket, txn.to_string()));
                    out.events.push(Told::Decided(txn.to_string(), decision, answers));
                }
                Outcome::Saga(saga) => out.events.push(Told::Opened(ticket, saga.to_string())),
                Outcome::SagaRefused(why) => out.events.push(Told::Refused(ticket, format!("{why:?}"))),
                Outcome::Failed(Failure::UnknownOutcome) => {}
                Outcome::Failed(failure) => out.events.push(Told::Refused(ticket, format!("{failure:?}"))),
            }
        }
    }
}

impl Running {
    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }
}

/// Preparation for the clients.
impl LogMember {
    /// Creates the accounts, and starts the process that clients ask. Measurements of the first transfer
    /// therefore do not include this. Each call makes at most one request.
    fn prepare(&mut self, waiting: &mut Waiting) {
        let Some(running) = self.running.as_mut().filter(|running| running.processes.leads()) else { return };
        if running.is_preparing || is_prepared(self.work, running.node.machine()) {
            return;
        }
        running.is_preparing = true;
        let registry = running.node.machine().registry();
        let run = |branches| processes::Input::Run { ticket: OWN, branches, timeout: CLIENT_TIMEOUT };
        match self.work {
            // Both requests are refused after the process has started.
            Work::Transactions => waiting.processes.push(run(ByParticipant::new())),
            Work::Sagas => {
                let request = saga::Request::Cancel { ticket: OWN, saga: SagaId::default() };
                waiting.processes.push(processes::Input::Saga(request));
            }
            Work::Keyspaces(accounts) => {
                if let Some(name) = accounts_of(accounts).find(|name| registry.space(name).is_none()) {
                    let (founders, secret) = (self.members.clone(), Secret([1, 2]));
                    let create = Command::Create { name, model: Model::Linearizable, founders, secret };
                    let (ticket, request) = (running.ticket(), Request::Command(create.to_log()));
                    return waiting.node.push(Input::Client { ticket, request });
                }
                waiting.processes.push(run(first_balances(running.node.machine(), accounts)));
            }
        }
    }

    /// Converts a client's request. Returns `None` if the processes on this log do not support it.
    fn request(&self, ticket: Ticket, asked: &BankRequest) -> Option<processes::Input> {
        request(self.work, self.leader()?.node.machine(), ticket, asked)
    }
}

fn request(
    work: Work,
    state: &SpacesMachine,
    ticket: Ticket,
    asked: &BankRequest,
) -> Option<processes::Input> {
    let run = |branches| processes::Input::Run { ticket, branches, timeout: CLIENT_TIMEOUT };
    Some(match (work, asked) {
        (Work::Transactions, BankRequest::Run(branches)) => {
            run(branches.iter().map(|(id, work)| (*id, work.to_bytes())).collect())
        }
        (Work::Keyspaces(_), BankRequest::Run(branches)) => {
            let branch = |(id, ops): (&NodeId, &Vec<BankOp>)| {
                let space = state.registry().space(&account(*id))?;
                Some((NodeId(space.id.0), ops.iter().map(key_op).collect::<Vec<KeyOp>>().to_bytes()))
            };
            run(branches.iter().filter_map(branch).collect())
        }
        (Work::Sagas, BankRequest::Run(branches)) => {
            processes::Input::Saga(saga::Request::Begin { ticket, plan: plan(branches)? })
        }
        (Work::Sagas, BankRequest::Resume(saga, step)) => {
            let (saga, step) = (*saga, step.clone());
            processes::Input::Saga(saga::Request::Resume { ticket: OWN, saga, step })
        }
        (Work::Transactions | Work::Keyspaces(_), BankRequest::Resume(..)) => return None,
    })
}

/// Returns the branches of the transaction that creates all accounts in their keyspaces.
fn first_balances(state: &SpacesMachine, accounts: u64) -> ByParticipant {
    let branch = |key: String| {
        let space = state.registry().space(&key)?;
        let value = Some(Bytes::from(BALANCE.to_string()));
        let expect = KeyOp::Expect { key: key.clone(), value: None };
        Some((NodeId(space.id.0), vec![expect, KeyOp::Put { key, value }].to_bytes()))
    };
    accounts_of(accounts).filter_map(branch).collect()
}

fn balances(state: &SpacesMachine, accounts: u64) -> Balances {
    accounts_of(accounts).filter_map(|name| Some((name.clone(), balance(state, &name)?))).collect()
}

fn accounts_of(accounts: u64) -> impl Iterator<Item = String> {
    (1..=accounts).map(|id| account(NodeId(id)))
}

/// True if all accounts exist, and the process that clients ask has run.
fn is_prepared(work: Work, state: &SpacesMachine) -> bool {
    match work {
        Work::Transactions | Work::Sagas => !state.must_run().is_empty(),
        Work::Keyspaces(accounts) => accounts_of(accounts).all(|name| balance(state, &name).is_some()),
    }
}

/// Returns the balance of an account in a keyspace.
fn balance(state: &SpacesMachine, name: &str) -> Option<u64> {
    let space = state.registry().space(name)?;
    let value = state.value(space.id, name.as_bytes()).ok()??;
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
fn balances_read(state: &SpacesMachine, accounts: u64, answers: ByParticipant) -> ByParticipant {
    let read = |id: u64| {
        let space = state.registry().space(&account(NodeId(id)))?;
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

fn described(record: impl Describe) -> (&'static str, String) {
    (record.name(), record.detail())
}

impl Machine for LogMember {
    type Message = Packet;
    type Request = (Ticket, BankRequest);
    type Event = Told;

    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        let Ok(state) = SpacesMachine::open(AnyMap::new(self.map.clone())) else { return };
        let (config, mut outbox) = (self.node_config(incarnation), Outbox::default());
        // A member whose log cannot be recovered stays down. The others replace it.
        let Ok(node) = Replica::start(self.protocol, config, &mut self.disk, state, now, &mut outbox) else {
            return;
        };
        self.running = Some(Running {
            node,
            processes: ProcessHost::new(self.host_config()),
            append: None,
            writes: 0,
            links: LiteMap::new(),
            proposals: LiteMap::new(),
            tickets: 0,
            is_preparing: false,
        });
        let mut waiting = Waiting::default();
        self.take_node(outbox, &mut waiting, out);
        self.turn(now, waiting, out);
    }

    fn is_up(&self) -> bool {
        self.running.is_some()
    }

    fn deadline(&self) -> Option<Time> {
        let running = self.running.as_ref()?;
        running.node.deadline().into_iter().chain(running.processes.deadline()).min()
    }

    fn step(
        &mut self,
        now: Time,
        input: MachineInput<Packet, (Ticket, BankRequest)>,
        out: &mut OutboxOf<Self>,
    ) {
        let mut waiting = Waiting::default();
        let request = match &input {
            MachineInput::Request((ticket, asked)) => self.request(*ticket, asked),
            _ => None,
        };
        let Some(running) = &mut self.running else { return };
        match input {
            MachineInput::Message { from, message } if self.members.contains(&from) => {
                let Ok((introduction, message)) = unpack(self.protocol, message) else { return };
                // The network may deliver messages of an earlier start. A connection would not.
                if running.node.judge(from, &introduction).is_err() {
                    return;
                }
                waiting.node.push(Input::Introduced { peer: from, introduction });
                waiting.node.push(Input::Peer { from, message });
            }
            MachineInput::Message { from, message } => {
                let input = match self.work {
                    Work::Sagas => message.open().map(|message| processes::Input::Served { from, message }),
                    Work::Transactions | Work::Keyspaces(_) => message.open().map(|message| {
                        processes::Input::Message(ProcessMessage { from, to: COORDINATOR, message })
                    }),
                };
                waiting.processes.extend(input);
            }
            MachineInput::Request(_) => waiting.processes.extend(request),
            MachineInput::LinkUp { peer, session } if self.members.contains(&peer) => {
                running.links.insert(peer, session);
            }
            MachineInput::LinkDown { peer } if self.members.contains(&peer) => {
                if running.links.remove(&peer).is_none() {
                    waiting.node.push(Input::LinkDown { peer });
                }
            }
            MachineInput::LinkUp { .. } | MachineInput::LinkDown { .. } => return,
            MachineInput::Timeout => waiting.node.push(Input::Timeout),
        }
        self.turn(now, waiting, out);
    }

    /// Reports the result of the append to the node. Returns false if the sync failed, so that the member
    /// stops.
    fn synced(&mut self, _: u32, now: Time, out: &mut OutboxOf<Self>) -> bool {
        let append = self.running.as_mut().and_then(|running| running.append.take());
        let Some(append) = append else { return true };
        let is_failing = self.disk.faults_mut().fail;
        let (ticket, result) = append.sync(&mut self.disk);
        self.has_lived |= result.is_ok();
        let has_failed = is_failing && result.is_err();
        let mut waiting = Waiting::default();
        waiting.node.push(Input::Disk(DiskReply::Appended { ticket, result }));
        self.turn(now, waiting, out);
        !has_failed
    }

    fn unsynced(&self) -> Option<u32> {
        let running = self.running.as_ref()?;
        running.append.is_some().then_some(running.writes)
    }

    /// The node itself detects a full disk.
    fn waits_for_room(&self) -> bool {
        false
    }

    fn crash(&mut self, rng: &mut Rng) -> (u32, u32) {
        self.running = None;
        self.map.crash(rng);
        let report = self.disk.crash(rng);
        (report.kept, report.lost + report.torn)
    }

    fn inject_disk_fault(
        &mut self,
        fault: DiskAction,
        _: Time,
        rng: &mut Rng,
        _: &mut OutboxOf<Self>,
    ) -> bool {
        match fault {
            DiskAction::Rot => self.disk.rot(rng).is_some(),
            flag => self.disk.faults_mut().set(flag),
        }
    }

    fn steps(&self) -> u64 {
        self.steps
    }
}

impl Actor for LogMember {
    fn takes(&self, asked: &BankRequest) -> bool {
        let is_ready = |running: &Running| is_prepared(self.work, running.node.machine());
        self.leader().is_some_and(is_ready) && self.request(OWN, asked).is_some()
    }

    fn is_damaged(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.node.status().damaged)
    }

    fn locks(&self) -> Vec<String> {
        let participants = self.leader().into_iter().flat_map(|running| running.processes.participants());
        participants.flat_map(|(_, participant)| participant.locks()).map(|(name, _)| name).collect()
    }

    fn open_sagas(&self) -> Vec<String> {
        let orchestrator = self.leader().and_then(|running| running.processes.orchestrator());
        let open = orchestrator.into_iter().flat_map(|orchestrator| orchestrator.shown());
        open.filter(|saga| !saga.is_over).map(|saga| saga.saga.to_string()).collect()
    }

    /// Returns the balances that the leader has applied.
    fn balances(&self) -> Balances {
        let (Work::Keyspaces(accounts), Some(running)) = (self.work, self.leader()) else {
            return Balances::new();
        };
        balances(running.node.machine(), accounts)
    }
}
