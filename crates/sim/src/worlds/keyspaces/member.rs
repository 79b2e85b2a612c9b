//! A member that serves keyspaces on the log, transactions and sagas.
//!
//! The replica, the state machine, the reads, the session tokens and the host of transactions are the
//! server's own code. This file replaces its HTTP handlers, without users and permissions.

use super::clocks::WallClocks;
use super::{OLD_SNAPSHOT_READ, READ_OF_UNAPPLIED_COMMIT, READ_WAITED_FOR_OUTCOME, READ_WAITED_FOR_SESSION};
use crate::report::situations::Situation;
use crate::worlds::cluster::machine::SimMap;
use crate::worlds::replica_host::{Context, MemberSettings, ReplicaHost, Service, ServiceInput};
use bytes::Bytes;
use litemap::LiteMap;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::processes::ProcessMessage;
use synod_keyspaces::reads::{Keys, Progress, Read, ReadError, ReadRequest};
use synod_keyspaces::session::{Seal, Session, SessionError};
use synod_keyspaces::transactions::{
    self, Branch, HostError, Input, Notice, Proposal, ProposalId, Response, ServiceCall, Transaction,
    TransactionConfig, TransactionHost, Work, admitted, participant_name, participant_names,
};
use synod_keyspaces::writes::{Put, operations};
use synod_keyspaces::{Command, IdempotencyKey, Model, Retention, Secret, Version};
use synod_protocols::commit::{KeyOp, Message};
use synod_protocols::log::Ticket;
use synod_protocols::{Describe, NodeId, Rng, Time, saga, wire_format};
use synod_replica::map::{AnyMap, OrderedMap};
use synod_replica::{Outcome, Reply, Request, StateMachine};
use synod_service::{Machine, Query};

/// Time after which a read or a write fails. It is the server's default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the work for one participant, in bytes. No simulated client reaches it.
const WORK_BYTES_MAX: usize = 1 << 20;
/// Number of batches after which a member interrupts its transactions, as before a planned stop.
const INTERRUPT_EVERY: u64 = 1_009;
/// Versions expire within a run. Outcomes do not, because clients rely on their keys.
const RETENTION: Retention =
    Retention { versions: Duration::from_millis(500), outcomes: Duration::from_secs(3_600) };
/// Ticket of the member's own requests. Those of clients are higher.
const OWN: Ticket = Ticket(0);

/// A member, with its disk.
pub(crate) type KeyspaceMember = ReplicaHost<KeyspaceService>;

/// The keyspaces that the first leaders of a cluster create and register.
#[derive(Clone, Default)]
pub(crate) struct Setup {
    pub(crate) keyspaces: Vec<(&'static str, Model)>,
    /// Keys that each keyspace gets at first, with the value `0`. There is at least one, so that the
    /// processes are running before the first client asks.
    pub(crate) counters: &'static [&'static str],
    /// Keyspaces of another cluster. They are registered under their own names.
    pub(crate) remote_keyspaces: Vec<&'static str>,
    /// Members of that cluster.
    pub(crate) remote_members: Vec<NodeId>,
    /// The wall clocks for log entries, if the world changes them.
    pub(crate) log_clocks: Option<Rc<WallClocks>>,
    /// The wall clocks, in a world of groups. The endpoints of a group are the numbers of its members.
    pub(crate) clocks: Option<Rc<WallClocks>>,
}

/// A client's request.
#[derive(Clone, Debug)]
pub(crate) enum ClientRequest {
    Read {
        keyspace: &'static str,
        level: Model,
        keys: Keys,
        at: Option<Version>,
        token: Option<String>,
    },
    Write {
        keyspace: &'static str,
        puts: Vec<Put>,
        key: Option<IdempotencyKey>,
        token: Option<String>,
    },
    Host(transactions::Request),
    /// The same, after a linearizable read.
    Confirmed(transactions::Request),
    /// An operator's command. It has no answer.
    Command(Command),
    /// A command about locks. It has no answer.
    Lock(synod_locks::Command),
    /// A change of the members or of the leader. It has no answer.
    Change(synod_replica::Change),
    /// The answer of a service. It has no answer.
    Served(NodeId, saga::Message),
    /// The end of a comparison of the clocks between groups. It has no answer.
    ClocksCompared,
}

/// The answer to a [`ClientRequest`].
#[derive(Debug)]
pub(crate) enum Answer {
    Read {
        pairs: Vec<(Bytes, Bytes)>,
        token: String,
    },
    Written {
        token: String,
    },
    Host(Response),
    /// Nothing was done, and the client should ask this leader.
    Redirect(NodeId),
    /// Nothing was done, for this reason.
    Refused(String),
    /// The write has aborted.
    Aborted,
    Unknown,
}

/// An event of a member.
#[derive(Debug)]
pub(crate) enum MemberEvent {
    Answer(Ticket, Answer),
    Saga(saga::Event),
    /// A request to a service, with the description that this member has of it.
    Call(ServiceCall, Bytes),
    Reached(Situation),
    /// A claim has got its lock.
    Held(synod_locks::Sequencer),
    /// A failure that no simulated fault explains.
    Broken(String),
}

/// A message between a coordinator and a keyspace of another cluster. It is sent to all members there,
/// because the sender does not know the leader.
struct Envelope {
    coordinator: NodeId,
    keyspace: String,
    is_for_coordinator: bool,
    message: Message,
}

wire_format!(struct Envelope { coordinator, keyspace, is_for_coordinator, message });

impl Describe for Envelope {
    fn name(&self) -> &'static str {
        self.message.name()
    }

    fn detail(&self) -> String {
        format!("{}: {}", self.keyspace, self.message.detail())
    }
}

/// The services of one member.
pub(crate) struct KeyspaceService {
    config: TransactionConfig,
    members: Vec<NodeId>,
    setup: Setup,
    map: SimMap,
    host: TransactionHost,
    /// Requests to the replica, by its tickets.
    submitted: LiteMap<Ticket, Submitted>,
    /// Reads and writes, by the tickets of their clients.
    reads: LiteMap<Ticket, OpenRead>,
    writes: LiteMap<Ticket, Session>,
    /// True while a request of [`Service::prepare`] is in progress.
    is_preparing: bool,
    /// True if the replica leads. The host follows it while the state is trusted.
    is_elected: bool,
    /// Number of batches of inputs.
    batches: u64,
}

enum Submitted {
    Proposal(ProposalId),
    /// The confirmation of the read with this client's ticket.
    Confirmation(Ticket),
    /// The confirmation before this client's request.
    Deferred(Ticket, Box<transactions::Request>),
    Setup,
    Command,
}

struct OpenRead {
    read: Read,
    session: Session,
    /// Result of the last poll.
    progress: Option<Progress>,
}

/// Creates a member with a blank disk.
pub(crate) fn keyspace_member(settings: MemberSettings, setup: Setup) -> KeyspaceMember {
    let config = TransactionConfig {
        cluster: settings.cluster,
        member: settings.id,
        work_bytes_max: WORK_BYTES_MAX,
        limits: synod_keyspaces::Limits::default(),
        retention: RETENTION,
        nonce: settings.id.0 << 32,
    };
    let service = KeyspaceService::new(config, settings.members.clone(), setup, SimMap::new());
    ReplicaHost::new(settings, service)
}

impl Service for KeyspaceService {
    type State = Machine;
    type Request = (Ticket, ClientRequest);
    type Event = MemberEvent;

    fn start(&mut self) -> Result<Machine, <Machine as StateMachine>::Error> {
        Machine::open(AnyMap::new(self.map.clone()))
    }

    fn crash(&mut self, rng: &mut Rng) {
        self.map.crash(rng);
        self.config.nonce += 1;
        self.setup.clocks.iter().chain(&self.setup.log_clocks).for_each(|it| it.forget(self.config.member));
        (self.host, self.is_preparing) = (TransactionHost::new(self.config), false);
        (self.submitted, self.reads, self.writes, self.is_elected) = Default::default();
    }

    fn wipe(&mut self) {
        self.map = SimMap::new();
    }

    fn map(&mut self) -> Option<&mut SimMap> {
        Some(&mut self.map)
    }

    fn deadline(&self) -> Option<Time> {
        let waits = self.reads.values().filter_map(|open| match open.progress {
            Some(Progress::Wait { until, .. }) => Some(until),
            _ => None,
        });
        waits.chain(self.host.deadline()).min()
    }

    fn handle(&mut self, input: ServiceInput<Self>, context: &mut Context<'_, Self>) {
        self.follow_role(context);
        match input {
            ServiceInput::Request((ticket, request)) => {
                if let Err(answer) = self.on_request(ticket, request, context) {
                    context.out.events.push(MemberEvent::Answer(ticket, *answer));
                }
            }
            ServiceInput::Packet { packet, .. }
                if context.replica.machine().keyspaces().membership().is_some() =>
            {
                packet.open().into_iter().for_each(|envelope| self.step(Input::Envelope(envelope), context));
            }
            ServiceInput::Packet { packet, .. } => {
                let message =
                    packet.open().and_then(|envelope| self.open(envelope, context.replica.machine()));
                message.into_iter().for_each(|message| self.step(Input::Message(message), context));
            }
            ServiceInput::Role { leads } => {
                self.is_elected = leads;
                self.follow_role(context);
            }
            ServiceInput::Reply(reply) => self.on_reply(reply, context),
        }
    }

    /// Reads the wall clock, and makes the next request of the setup if this member leads.
    fn prepare(&mut self, context: &mut Context<'_, Self>) {
        if let Some(clocks) = &self.setup.log_clocks {
            context.set_wall_clock(clocks.read(self.config.member, context.now).log_time(context.now));
        }
        if !self.host.leads()
            || self.is_preparing
            || context.replica.machine().keyspaces().membership().is_some()
        {
            return;
        }
        if let Some(command) = self.missing_registration(context.replica.machine()) {
            self.is_preparing = true;
            self.submitted.insert(context.submit(Request::Command(command.to_log())), Submitted::Setup);
        } else if let Some(keyspace) = self.keyspace_without_counters(context.replica.machine()) {
            self.is_preparing = true;
            let put = |key: &&'static str| Put {
                key: (*key).into(),
                value: Some("0".into()),
                condition: Some(None),
            };
            let ops = operations(self.setup.counters.iter().map(put).collect()).expect("the keys are valid");
            self.run_at((OWN, None), keyspace, ops, context);
        }
    }

    fn flush(&mut self, context: &mut Context<'_, Self>) {
        self.follow_role(context);
        self.batches += 1;
        if self.batches.is_multiple_of(INTERRUPT_EVERY) {
            self.step(Input::Interrupt, context);
        }
        self.step(Input::Timeout, context);
        for (ticket, open) in std::mem::take(&mut self.reads) {
            self.poll(ticket, open, context);
        }
    }
}

impl KeyspaceService {
    fn new(config: TransactionConfig, members: Vec<NodeId>, setup: Setup, map: SimMap) -> KeyspaceService {
        KeyspaceService {
            config,
            members,
            setup,
            map,
            host: TransactionHost::new(config),
            submitted: LiteMap::new(),
            reads: LiteMap::new(),
            writes: LiteMap::new(),
            is_preparing: false,
            is_elected: false,
            batches: 0,
        }
    }

    /// Creates the services of a second process, on a copy of the state.
    pub(crate) fn twin(&self) -> KeyspaceService {
        let config = TransactionConfig { nonce: self.config.nonce + (1 << 16), ..self.config };
        KeyspaceService::new(config, self.members.clone(), self.setup.clone(), self.map.copy())
    }

    pub(crate) fn leads(&self) -> bool {
        self.host.leads()
    }

    /// Returns the storage of the state.
    pub(crate) fn stored(&self) -> &SimMap {
        &self.map
    }

    /// True if the state has a key with this prefix, or cannot be read.
    pub(crate) fn stores(&self, prefix: &[u8]) -> bool {
        !matches!(self.first_key(prefix), Ok(None))
    }

    /// Returns the first key of the state with this prefix. See `keyspaces/src/state/mod.rs`.
    pub(crate) fn first_key(&self, prefix: &[u8]) -> Result<Option<Vec<u8>>, <SimMap as OrderedMap>::Error> {
        let mut first = None;
        let scanned = self.map.scan(prefix, None, &mut |key, _| {
            first = key.starts_with(prefix).then(|| key.to_vec());
            std::ops::ControlFlow::Break(())
        });
        scanned.map(|()| first)
    }

    fn follow_role(&mut self, context: &mut Context<'_, Self>) {
        let leads = self.is_elected && context.replica.is_state_trusted();
        if leads != self.host.leads() {
            self.step(Input::Role { leads }, context);
        }
    }

    /// Begins a request. The error is its immediate answer.
    fn on_request(
        &mut self,
        ticket: Ticket,
        request: ClientRequest,
        context: &mut Context<'_, Self>,
    ) -> Result<(), Box<Answer>> {
        match request {
            ClientRequest::Read { keyspace, level, keys, at, token } => {
                let session = self.session(keyspace, token.as_deref(), context.replica.machine())?;
                let space = session.space;
                let seen = session.seen;
                let deadline = context.now + REQUEST_TIMEOUT;
                let request = ReadRequest { space, level, keys, at, seen, deadline };
                let read = Read::new(context.now, self.host.coordinator_id(), request);
                self.reads.insert(ticket, OpenRead { read, session, progress: None });
            }
            ClientRequest::Command(command) => {
                self.submitted.insert(context.submit(Request::Command(command.to_log())), Submitted::Command);
            }
            ClientRequest::Lock(command) => {
                self.submitted.insert(context.submit(Request::Command(command.to_log())), Submitted::Command);
            }
            ClientRequest::Change(change) => {
                self.submitted.insert(context.submit(Request::Change(change)), Submitted::Command);
            }
            ClientRequest::Served(from, message) => self.step(Input::Served { from, message }, context),
            ClientRequest::ClocksCompared => {
                let endpoints =
                    context.replica.process().members().iter().map(|it| it.id.0.to_string()).collect();
                self.step(Input::GroupStatus { endpoints, is_full: false }, context);
            }
            _ if !self.host.leads() => {
                let leader = context.replica.log_status().leader.filter(|id| *id != self.config.member);
                return Err(
                    leader.map_or_else(|| refused("no leader is known"), |id| Answer::Redirect(id).into())
                );
            }
            ClientRequest::Write { keyspace, puts, key, token } => {
                let session = self.session(keyspace, token.as_deref(), context.replica.machine())?;
                let ops = operations(puts).map_err(refused)?;
                self.writes.insert(ticket, session);
                self.run_at((ticket, key), keyspace, ops, context);
            }
            ClientRequest::Host(request) => self.step(Input::Client { ticket, request }, context),
            ClientRequest::Confirmed(request) => {
                let confirmation = context.submit(Request::Read(Query::Reached));
                self.submitted.insert(confirmation, Submitted::Deferred(ticket, Box::new(request)));
            }
        }
        Ok(())
    }

    fn session(&self, keyspace: &str, token: Option<&str>, state: &Machine) -> Result<Session, Box<Answer>> {
        let space = state.registry().keyspace(keyspace).ok_or_else(|| refused("the keyspace is unknown"))?;
        let seal = Seal::of(state.registry(), self.config.cluster).expect("a keyspace creates the secret");
        Ok(Session::open(seal, space.id, token).expect("clients return their tokens unchanged"))
    }

    /// Runs a transaction on one keyspace.
    fn run_at(
        &mut self,
        (ticket, key): (Ticket, Option<IdempotencyKey>),
        keyspace: &str,
        ops: Vec<KeyOp>,
        context: &mut Context<'_, Self>,
    ) {
        let branches = vec![Branch { participant: keyspace.to_owned(), work: Work::Keys(ops) }];
        let request =
            transactions::Request::Run(Transaction { key, ..Transaction::new(branches, REQUEST_TIMEOUT) });
        self.step(Input::Client { ticket, request }, context);
    }

    /// Continues a read, and keeps it unless it has ended.
    fn poll(&mut self, ticket: Ticket, mut open: OpenRead, context: &mut Context<'_, Self>) {
        let state = context.replica.machine().keyspaces();
        let event = match open.read.poll(context.now, context.replica.applied(), state) {
            Ok(Progress::Done { pairs, index, version }) => {
                let stored = |key: &Bytes| state.value(open.session.space, key).ok().flatten();
                if pairs.iter().any(|(key, value)| stored(key).as_ref() != Some(value)) {
                    let is_old = version < state.version();
                    let situation = if is_old { OLD_SNAPSHOT_READ } else { READ_OF_UNAPPLIED_COMMIT };
                    context.out.events.push(MemberEvent::Reached(situation));
                }
                MemberEvent::Answer(ticket, Answer::Read { pairs, token: open.session.token(index) })
            }
            Ok(progress) => {
                if open.progress.as_ref() != Some(&progress) {
                    self.begin_wait(ticket, &progress, context);
                }
                open.progress = Some(progress);
                self.reads.insert(ticket, open);
                return;
            }
            Err(
                error @ (ReadError::InDoubt(_)
                | ReadError::TooOld(_)
                | ReadError::Session(SessionError::Behind { .. })),
            ) => MemberEvent::Answer(ticket, *refused(error)),
            Err(error) => MemberEvent::Broken(error.to_string()),
        };
        context.out.events.push(event);
    }

    fn begin_wait(&mut self, ticket: Ticket, progress: &Progress, context: &mut Context<'_, Self>) {
        let situation = match progress {
            Progress::Wait { in_doubt: Some(_), .. } => READ_WAITED_FOR_OUTCOME,
            Progress::Wait { in_doubt: None, .. } => READ_WAITED_FOR_SESSION,
            Progress::Confirm | Progress::Done { .. } => {
                let confirmation = context.submit(Request::Read(Query::Reached));
                self.submitted.insert(confirmation, Submitted::Confirmation(ticket));
                return;
            }
        };
        context.out.events.push(MemberEvent::Reached(situation));
    }

    fn on_reply(&mut self, Reply { ticket, outcome }: Reply<Machine>, context: &mut Context<'_, Self>) {
        match (self.submitted.remove(&ticket).expect("a request has one reply"), outcome) {
            (Submitted::Setup, _) => self.is_preparing = false,
            (
                Submitted::Command,
                Outcome::Applied { response: synod_service::Response::Locks(Ok(Some(claim))), .. },
            ) => context.out.events.extend(claim.sequencer.map(MemberEvent::Held)),
            (Submitted::Command, _) => {}
            (Submitted::Confirmation(client) | Submitted::Deferred(client, _), Outcome::Failed(error)) => {
                self.reads.remove(&client);
                context.out.events.push(MemberEvent::Answer(client, *refused(format!("{error:?}"))));
            }
            (Submitted::Confirmation(client), _) => self.reads[&client].read.on_confirmed(),
            (Submitted::Deferred(ticket, request), _) => {
                self.step(Input::Client { ticket, request: *request }, context)
            }
            (Submitted::Proposal(proposal), outcome) => {
                let outcome = match outcome {
                    Outcome::Applied { index, response: synod_service::Response::Keyspaces(response) } => {
                        Ok((index, response))
                    }
                    Outcome::Applied { index, response: synod_service::Response::Locks(Err(_)) } => {
                        Ok((index, synod_keyspaces::Response::Executed(synod_keyspaces::Executed::Fenced)))
                    }
                    Outcome::Failed(error) => Err(error),
                    other => unreachable!("a proposal is answered in kind: {other:?}"),
                };
                self.step(Input::Proposed { proposal, outcome }, context);
            }
        }
    }

    /// Passes an input to the host of transactions, and executes the effects.
    fn step(&mut self, input: Input, context: &mut Context<'_, Self>) {
        let mut out = transactions::Outbox::default();
        let applied = context.replica.applied();
        self.setup
            .clocks
            .iter()
            .for_each(|clocks| self.host.set_wall_clock(clocks.reading(self.config.member, context.now)));
        self.host.step(context.now, input, applied, context.replica.machine().keyspaces(), &mut out);
        for proposal @ Proposal { id, .. } in out.proposals {
            let ticket = context.submit(Request::Command(proposal.to_log()));
            self.submitted.insert(ticket, Submitted::Proposal(id));
        }
        for message in out.messages {
            let Some(envelope) = self.envelope(message, context.replica.machine()) else { continue };
            self.setup.remote_members.iter().for_each(|member| context.send(*member, &envelope));
        }
        for (group, envelope) in out.envelopes {
            let Some(membership) = context.replica.machine().keyspaces().membership() else { break };
            let members = membership.layout.group(group).expect("it is in the layout").endpoints.clone();
            members.iter().flat_map(|id| id.parse()).for_each(|id| context.send(NodeId(id), &envelope));
        }
        for call in out.calls {
            let mut services = context.replica.machine().registry().external_participants();
            let service =
                services.find(|service| service.id.0 == call.call.service.0).expect("it is registered");
            context.out.events.push(MemberEvent::Call(call, service.description.clone()));
        }
        context.out.events.extend(out.notices.into_iter().map(|notice| match notice {
            Notice::Saga(event) => MemberEvent::Saga(event),
            other => MemberEvent::Broken(format!("{other:?}")),
        }));
        for transactions::Reply { ticket, result } in out.replies {
            match ticket {
                OWN => self.is_preparing = false,
                _ => context.out.events.push(MemberEvent::Answer(ticket, self.answer(ticket, result))),
            }
        }
    }

    fn answer(&mut self, ticket: Ticket, result: Result<Response, HostError>) -> Answer {
        match (result, self.writes.remove(&ticket)) {
            (Err(HostError::UnknownOutcome | HostError::UnknownInGroup(_)), _) => Answer::Unknown,
            (Err(error), _) => *refused(error),
            (Ok(Response::Ended(ended)), Some(session)) => match ended.abort {
                None => Answer::Written { token: session.token(ended.index) },
                Some(_) => Answer::Aborted,
            },
            (Ok(response), _) => Answer::Host(response),
        }
    }

    /// Wraps a message for the other cluster. Returns `None` for a keyspace's question to another
    /// participant, which the server drops too.
    fn envelope(&self, sent: ProcessMessage, state: &Machine) -> Option<Envelope> {
        let ProcessMessage { from, to, message } = sent;
        let registry = state.registry();
        let is_for_coordinator = from != self.host.coordinator_id();
        if is_for_coordinator && participant_names(registry).any(|(id, _)| id == to) {
            return None;
        }
        let (coordinator, keyspace) = if is_for_coordinator { (to, from) } else { (from, to) };
        Some(Envelope {
            coordinator,
            keyspace: participant_name(registry, keyspace),
            is_for_coordinator,
            message,
        })
    }

    /// Unwraps a message of the other cluster. Returns `None` if its keyspace is not known here yet.
    fn open(&self, envelope: Envelope, state: &Machine) -> Option<ProcessMessage> {
        let Envelope { coordinator, keyspace, is_for_coordinator, message } = envelope;
        let (keyspace, _) = participant_names(state.registry()).find(|(_, name)| *name == keyspace)?;
        let (from, to) = if is_for_coordinator { (keyspace, coordinator) } else { (coordinator, keyspace) };
        Some(ProcessMessage { from, to, message: admitted(coordinator, is_for_coordinator, message)? })
    }

    fn missing_registration(&self, state: &Machine) -> Option<Command> {
        let is_missing = |name: &str| participant_names(state.registry()).all(|(_, known)| known != name);
        if let Some((name, model)) = self.setup.keyspaces.iter().find(|(name, _)| is_missing(name)) {
            let founders = self.members.clone();
            let secret = Secret([1, 2]);
            return Some(Command::Create { name: (*name).to_owned(), model: *model, founders, secret });
        }
        let name = self.setup.remote_keyspaces.iter().find(|name| is_missing(name))?;
        Some(Command::Register { name: (*name).to_owned(), description: r#"{"kind":"cluster"}"#.into() })
    }

    fn keyspace_without_counters(&self, state: &Machine) -> Option<&'static str> {
        let counter = |name: &str| {
            let space = state.registry().keyspace(name)?;
            state.keyspaces().value(space.id, self.setup.counters[0].as_bytes()).ok()?
        };
        self.setup.keyspaces.iter().map(|(name, _)| *name).find(|name| counter(name).is_none())
    }
}

fn refused(why: impl ToString) -> Box<Answer> {
    Box::new(Answer::Refused(why.to_string()))
}
