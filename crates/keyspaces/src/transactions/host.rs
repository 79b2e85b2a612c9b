//! The host of transactions and sagas on one member.

use super::interface::{Ended, HostError, Input, Notice, Outbox, Reply, Request, Response, SagaRequest};
use super::listing::{PartialListing, phase_name};
use super::plan::{ExternalKind, Planned, Route, plan};
use super::steps::{Cursors, KeyspaceStep, Next};
use super::{PARTICIPANTS_MAX, StepCall, TIMEOUT_MAX, sagas};
use crate::processes::{self, Failure, HostConfig, Outcome, ProcessHost, coordinator_of};
use crate::{KeyspaceId, Keyspaces, ProcessId, Registry};
use litemap::LiteMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use synod_protocols::commit::{
    self, AbortReason, Coordinator, Decision, ParticipantEvent, ParticipantRequest, Timing, TxnId,
};
use synod_protocols::log::{Index, Ticket};
use synod_protocols::{Describe, NodeId, Time, Wire, saga};
use synod_replica::ClusterId;

/// Interval at which unanswered messages are repeated. Messages are lost only if an incarnation ends.
const RETRY: Duration = Duration::from_millis(300);
/// Time that the coordinator waits for votes beyond the client's timeout.
const VOTE_MARGIN: Duration = Duration::from_secs(5);
/// Timeout of one transaction of a saga's step.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of requests that wait for the start of processes. More get [`HostError::Busy`].
const DEFERRED_MAX: usize = 10_000;

/// Configuration of a [`TransactionHost`].
#[derive(Clone, Copy, Debug)]
pub struct TransactionConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// This member.
    pub member: NodeId,
    /// Maximum size of the work for one participant, in bytes. More gets [`HostError::TooLarge`].
    pub work_bytes_max: usize,
}

/// Serves the clients of transactions and sagas while this member is the leader.
#[derive(Debug)]
pub struct TransactionHost {
    work_bytes_max: usize,
    processes: ProcessHost,
    /// Inputs for the processes. Empty between two steps.
    inputs: VecDeque<processes::Input>,
    /// Receivers of the processes' replies, which limit their number.
    waiters: BTreeMap<Ticket, Waiter>,
    last_ticket: Ticket,
    /// Requests that wait until the processes that they ask about are running.
    deferred: Vec<(Ticket, Request)>,
    /// Calls to services in progress. The orchestrator's repetitions of them are not sent.
    calls: BTreeSet<StepCall>,
    cursors: Cursors,
}

/// Receiver of a reply of the processes. Tickets are those of clients.
#[derive(Debug)]
enum Waiter {
    Transaction(Ticket, Pending),
    Step(Box<KeyspaceStep>, Pending),
    Saga(Ticket),
    Resolution(Ticket),
}

/// The parts of a transaction's request that its result needs.
#[derive(Debug)]
struct Pending {
    names: LiteMap<NodeId, String>,
    route: Route,
    timeout: Duration,
}

/// The arguments of one step.
struct Context<'a> {
    now: Time,
    applied: Index,
    state: &'a Keyspaces,
    out: &'a mut Outbox,
}

impl Context<'_> {
    fn reply(&mut self, ticket: Ticket, result: Result<Response, HostError>) {
        self.out.replies.push(Reply { ticket, result });
    }
}

impl TransactionHost {
    /// Creates the host of a member that is not the leader.
    pub fn new(TransactionConfig { cluster, member, work_bytes_max }: TransactionConfig) -> TransactionHost {
        let wait = TIMEOUT_MAX + VOTE_MARGIN;
        let timing = Timing { retry: RETRY, vote: wait, open: wait };
        let mut coordinator = commit::Config { timing, ..commit::Config::new(coordinator_of(cluster)) };
        coordinator.limits.participants_max = PARTICIPANTS_MAX;
        coordinator.limits.work_bytes_max = work_bytes_max;
        TransactionHost {
            work_bytes_max,
            processes: ProcessHost::new(HostConfig {
                member,
                coordinator,
                orchestrator: saga::Config::default(),
            }),
            inputs: VecDeque::new(),
            waiters: BTreeMap::new(),
            last_ticket: Ticket(0),
            deferred: Vec::new(),
            calls: BTreeSet::new(),
            cursors: Cursors::new(),
        }
    }

    /// Handles one input. `state` covers the log up to `applied`. `now` must not decrease.
    pub fn step(&mut self, now: Time, input: Input, applied: Index, state: &Keyspaces, out: &mut Outbox) {
        let context = &mut Context { now, applied, state, out };
        match input {
            Input::Role { leads } => self.on_role(leads, context),
            Input::Proposed { proposal, outcome } => {
                self.inputs.push_back(processes::Input::Proposed { proposal, outcome });
            }
            Input::Client { ticket, request } => self.on_request(ticket, request, context),
            Input::Message(message) => self.inputs.push_back(processes::Input::Message(message)),
            Input::Served { call, answer } => self.on_served(&call, answer),
            Input::Timeout => {
                self.inputs.push_back(processes::Input::Timeout);
                self.run_processes(context);
                self.retry_deferred(context);
            }
        }
        self.run_processes(context);
    }

    /// Time at which the host needs [`Input::Timeout`], if any.
    pub fn deadline(&self) -> Option<Time> {
        self.processes.deadline().filter(|_| self.leads())
    }

    /// True if this member is the leader.
    pub fn leads(&self) -> bool {
        self.processes.leads()
    }

    /// Id of this cluster's coordinator in messages.
    pub fn coordinator_id(&self) -> NodeId {
        self.processes.coordinator_id()
    }

    fn on_role(&mut self, leads: bool, context: &mut Context<'_>) {
        self.inputs.push_back(processes::Input::Role { leads });
        self.run_processes(context);
        if leads {
            return;
        }
        // The processes have answered all others.
        for waiter in std::mem::take(&mut self.waiters).into_values() {
            if let Waiter::Resolution(ticket) = waiter {
                context.reply(ticket, Err(HostError::UnknownOutcome));
            }
        }
        self.calls.clear();
        self.cursors.clear();
        self.retry_deferred(context);
    }

    /// Passes all waiting inputs to the processes, including those that their effects cause.
    fn run_processes(&mut self, context: &mut Context<'_>) {
        while let Some(input) = self.inputs.pop_front() {
            let mut effects = processes::Outbox::default();
            self.processes.step(context.now, input, context.state, &mut effects);
            context.out.proposals.append(&mut effects.proposals);
            context.out.messages.append(&mut effects.messages);
            effects.services.into_iter().for_each(|(to, message)| self.call_service(to, message, context));
            effects.notices.into_iter().for_each(|notice| self.on_notice(notice, context));
            effects.replies.into_iter().for_each(|reply| self.on_reply(reply, context));
        }
    }

    /// Registers the receiver of a reply. Returns the ticket for its request to the processes.
    fn register(&mut self, waiter: Waiter) -> Ticket {
        self.last_ticket.0 += 1;
        self.waiters.insert(self.last_ticket, waiter);
        self.last_ticket
    }
}

/// Requests of clients.
impl TransactionHost {
    fn on_request(&mut self, ticket: Ticket, request: Request, context: &mut Context<'_>) {
        if let Some(result) = self.begin_request(ticket, request, context).transpose() {
            context.reply(ticket, result);
        }
    }

    /// Returns the response, unless it follows later.
    fn begin_request(
        &mut self,
        client: Ticket,
        request: Request,
        context: &Context<'_>,
    ) -> Result<Option<Response>, HostError> {
        let (state, registry) = (context.state, context.state.registry());
        match request {
            _ if !self.leads() => return Err(HostError::NotLeader),
            _ if self.must_defer(&request, state) => match self.deferred.len() < DEFERRED_MAX {
                true => self.deferred.push((client, request)),
                false => return Err(HostError::Busy),
            },
            Request::Run { timeout, .. } if timeout.is_zero() || timeout > TIMEOUT_MAX => {
                let why = format!(
                    "the timeout {timeout:?} is out of range: use more than 0 and at most {TIMEOUT_MAX:?}"
                );
                return Err(HostError::refused("timeout", why));
            }
            Request::Run { branches, route, timeout } => {
                let planned = plan(registry, branches, route, self.work_bytes_max)?;
                self.run(planned, timeout, |pending| Waiter::Transaction(client, pending));
            }
            Request::Resolve { txn, participant, decision } => {
                return self.resolve(client, txn, resolvable(registry, &participant)?, decision, registry);
            }
            Request::Saga(request) => {
                let ticket = self.register(Waiter::Saga(client));
                self.inputs.push_back(processes::Input::Saga(match request {
                    SagaRequest::Begin(plan) => saga::Request::Begin { ticket, plan },
                    SagaRequest::Cancel(saga) => saga::Request::Cancel { ticket, saga },
                    SagaRequest::Resume(saga, step) => saga::Request::Resume { ticket, saga, step },
                }));
            }
            Request::ListTransactions => {
                let listing = PartialListing::new(context.now, &self.processes, state);
                return Ok(Some(Response::Transactions(listing)));
            }
            Request::ListSagas => {
                return Ok(Some(Response::Sagas(sagas::list(self.processes.orchestrator(), registry))));
            }
        }
        Ok(None)
    }

    /// True if the answer would be incomplete, because a process that has run before is not running yet.
    fn must_defer(&self, request: &Request, state: &Keyspaces) -> bool {
        match request {
            Request::ListTransactions | Request::Resolve { .. } => {
                !self.processes.is_complete(state.must_run())
            }
            Request::ListSagas => {
                let journal = state.journal(ProcessId::Orchestrator);
                let has_run = journal.map_or(true, |journal| journal.incarnation > Index::ZERO);
                has_run && self.processes.orchestrator().is_none()
            }
            Request::Run { .. } | Request::Saga(_) => false,
        }
    }

    fn retry_deferred(&mut self, context: &mut Context<'_>) {
        for (ticket, request) in std::mem::take(&mut self.deferred) {
            self.on_request(ticket, request, context);
        }
    }

    fn run(&mut self, planned: Planned, timeout: Duration, waiter: impl FnOnce(Pending) -> Waiter) {
        let Planned { branches, names, route } = planned;
        let ticket = self.register(waiter(Pending { names, route, timeout }));
        self.inputs.push_back(processes::Input::Run { ticket, branches, timeout });
    }

    fn resolve(
        &mut self,
        client: Ticket,
        txn: TxnId,
        participant: NodeId,
        decision: Decision,
        registry: &Registry,
    ) -> Result<Option<Response>, HostError> {
        let open = self.processes.coordinator().into_iter().flat_map(Coordinator::transactions);
        if let Some(open) = open.into_iter().find(|open| open.txn == txn) {
            let phase = phase_name(open.phase);
            let why = format!("{txn} is still coordinated by this cluster ({phase}): wait until it ends");
            return Err(HostError::refused("not-in-doubt", why));
        }
        let space = KeyspaceId(participant.0);
        if registry.keyspace_on_log(space).is_none() {
            return Ok(Some(Response::ResolveAtDatabase(participant)));
        }
        let ticket = self.register(Waiter::Resolution(client));
        let request = ParticipantRequest::Resolve { ticket, txn, decision };
        self.inputs.push_back(processes::Input::Resolve { space, request });
        Ok(None)
    }
}

/// Effects of the processes.
impl TransactionHost {
    fn on_reply(
        &mut self,
        processes::Reply { ticket, outcome }: processes::Reply,
        context: &mut Context<'_>,
    ) {
        match self.waiters.remove(&ticket) {
            Some(Waiter::Transaction(client, pending)) => {
                context.reply(client, pending.end(outcome, context.applied).map(Response::Ended));
            }
            Some(Waiter::Step(mut step, pending)) => {
                let result = pending.end(outcome, context.applied);
                let next = step.on_result(result, context.state, &mut self.cursors);
                self.continue_step(step, next);
            }
            Some(Waiter::Saga(client)) => {
                let result = match outcome {
                    Outcome::Saga(saga) => Ok(Response::Saga(Ok(saga))),
                    Outcome::SagaRefused(why) => Ok(Response::Saga(Err(why))),
                    Outcome::Failed(failure) => Err(failure.into()),
                    Outcome::Decided { .. } => unreachable!("a saga is answered in kind"),
                };
                context.reply(client, result);
            }
            Some(Waiter::Resolution(_)) => unreachable!("a resolution is answered by a notice"),
            None => {}
        }
    }

    fn on_notice(&mut self, notice: processes::Notice, context: &mut Context<'_>) {
        let (participant, event) = match notice {
            processes::Notice::Participant(space, event) => (NodeId(space.0), event),
            processes::Notice::Saga(event) => return context.out.notices.push(Notice::Saga(event)),
            processes::Notice::Unreadable(why) => return context.out.notices.push(Notice::Unreadable(why)),
        };
        let (ticket, result) = match event {
            ParticipantEvent::Resolved { ticket, txn, decision } => {
                context.out.notices.push(Notice::Resolved { participant, txn, decision });
                (ticket, Ok(Response::Resolved))
            }
            ParticipantEvent::NotResolved { ticket, txn, why } => {
                (ticket, Err(HostError::refused("not-in-doubt", format!("{txn}: {why}"))))
            }
            ParticipantEvent::HeuristicDamage { txn, here, decided } => {
                return context.out.notices.push(Notice::HeuristicDamage { participant, txn, here, decided });
            }
            ParticipantEvent::Prepared { .. } | ParticipantEvent::Ended { .. } => return,
        };
        if let Some(Waiter::Resolution(client)) = self.waiters.remove(&ticket) {
            context.reply(client, result);
        }
    }

    /// Passes a request of the orchestrator to a keyspace or an HTTP service.
    fn call_service(&mut self, service: NodeId, mut message: saga::Message, context: &mut Context<'_>) {
        let Some(call) = StepCall::of(service, &message) else { return };
        if !self.calls.insert(call.clone()) {
            return;
        }
        sagas::strip_owner(&mut message);
        let registry = context.state.registry();
        let external = registry.external_participants().find(|external| external.id.0 == service.0);
        if registry.keyspace_on_log(KeyspaceId(service.0)).is_some() {
            let mut step = Box::new(KeyspaceStep::new(call, message));
            let next = step.attempt(context.state, &mut self.cursors);
            self.continue_step(step, next);
        } else if external.map(ExternalKind::of) == Some(ExternalKind::Http) {
            context.out.calls.push((call, message));
        } else {
            self.on_served(&call, Some(call.unregistered()));
        }
    }

    fn continue_step(&mut self, step: Box<KeyspaceStep>, next: Next) {
        match next {
            Next::Run(ops) => {
                // Not validated like a client's transaction, because marks are reserved keys.
                let branches = [(step.call().service, ops.to_bytes())].into_iter().collect();
                let planned = Planned { branches, names: LiteMap::new(), route: Route::OneEntry };
                self.run(planned, STEP_TIMEOUT, |pending| Waiter::Step(step, pending));
            }
            Next::Answer(answer) => self.on_served(step.call(), answer),
        }
    }

    fn on_served(&mut self, call: &StepCall, answer: Option<saga::Message>) {
        self.calls.remove(call);
        self.inputs.extend(answer.map(|message| processes::Input::Served { from: call.service, message }));
    }
}

impl Pending {
    /// Converts the outcome of the transaction. The state after `applied` includes its changes.
    fn end(self, outcome: Outcome, applied: Index) -> Result<Ended, HostError> {
        let (txn, decision, answers, why) = match outcome {
            Outcome::Decided { txn, decision, answers, why } => (txn, decision, answers, why),
            Outcome::Failed(failure) => return Err(failure.into()),
            Outcome::Saga(_) | Outcome::SagaRefused(_) => unreachable!("a transaction is answered in kind"),
        };
        let answers = answers.into_iter().filter_map(|(id, read)| {
            // A participant with another encoding has returned a single value.
            let values = Vec::from_bytes(read.clone()).unwrap_or_else(|_| vec![Some(read)]);
            Some((self.names.get(&id)?.clone(), values))
        });
        let refusal = match &why {
            Some(AbortReason::No { why, .. }) => Some(why.clone()),
            _ => None,
        };
        let why = why.map(|why| self.explain(&why));
        Ok(Ended {
            txn,
            decision,
            why,
            refusal,
            route: self.route,
            answers: answers.collect(),
            index: applied,
        })
    }

    fn explain(&self, why: &AbortReason) -> String {
        let name = |id: &NodeId| self.names.get(id).cloned().unwrap_or_else(|| id.to_string());
        match why {
            AbortReason::No { participant, why } => format!("{}: {}", name(participant), why.detail()),
            AbortReason::Silent { participant } => format!("{} did not vote in time", name(participant)),
            AbortReason::Asked | AbortReason::TooLong => {
                format!("there was no decision within {:?}", self.timeout)
            }
        }
    }
}

impl From<Failure> for HostError {
    fn from(failure: Failure) -> HostError {
        match failure {
            Failure::NotLeader => HostError::NotLeader,
            Failure::Unavailable => HostError::Unavailable,
            Failure::Busy => HostError::Busy,
            Failure::TooLarge => HostError::TooLarge("the transaction is too large: split it".into()),
            Failure::UnknownOutcome => HostError::UnknownOutcome,
        }
    }
}

/// Returns the id of a keyspace on the log or of an external participant.
fn resolvable(registry: &Registry, name: &str) -> Result<NodeId, HostError> {
    let space = registry.keyspace(name).filter(|space| space.model.is_on_log()).map(|space| space.id);
    let external = || {
        registry.external_participants().find(|external| external.name == name).map(|external| external.id)
    };
    space.or_else(external).map(|id| NodeId(id.0)).ok_or_else(|| HostError::Unknown(name.to_owned()))
}
