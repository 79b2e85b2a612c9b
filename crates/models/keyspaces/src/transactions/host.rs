//! The host of transactions and sagas on one member.
//!
//! This file takes inputs and requests, and runs the processes. `jobs` runs transactions and the steps of
//! sagas at keyspaces. `groups::leader` connects them to the other groups of the cluster. `fencing` checks
//! sequencers, `acknowledgements` holds the response to a commit back, and `saga_start` begins a saga with
//! it.

mod acknowledgements;
mod expiry;
pub(super) mod fencing;
mod jobs;
mod saga_start;

use super::groups::leader::Groups;
use super::interface::{
    HostError, Input, Notice, Outbox, Problem, Proposal, ProposalId, Proposer, Reply, Request, Response,
    SagaRequest, ServiceCall, Stats,
};
use super::listing::{PartialListing, phase_name};
use super::plan::{ExternalKind, Transaction, cost_of};
use super::queue::Queue;
use super::steps::KeyspaceStep;
use super::trials::{TrialId, Untried};
use super::{PARTICIPANTS_MAX, StepCall, participant_name, participant_names};
use crate::processes::{self, Failure, HostConfig, Outcome, ProcessHost, ProcessMessage, coordinator_of};
use crate::state::LOCKS;
use crate::{
    Command, IdempotencyKey, KeyspaceId, Keyspaces, Label, Limit, Limits, Orphan, ProcessId, Receipt,
    RecoveryCommand, Registry, Retention, SagaStart,
};
use acknowledgements::Unacknowledged;
use bytes::Bytes;
use expiry::Expiry;
use fencing::{Check, Fencing};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use synod_protocols::commit::{
    self, Coordinator, Decision, ParticipantEvent, ParticipantRequest, Timing, TxnId,
};
use synod_protocols::log::{Index, Ticket};
use synod_protocols::saga::{self, SagaId};
use synod_protocols::{NodeId, Rng, Time};
use synod_replica::{ClientError, ClusterId};

/// Interval at which unanswered messages are repeated. Messages are lost only if an incarnation ends.
pub(super) const RETRY: Duration = Duration::from_millis(300);
/// Time that the coordinator waits for votes beyond the client's timeout.
const VOTE_MARGIN: Duration = Duration::from_secs(5);

/// Configuration of a [`TransactionHost`].
#[derive(Clone, Copy, Debug)]
pub struct TransactionConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// This member.
    pub member: NodeId,
    /// Maximum size of the work for one participant or of one saga, in bytes. More is refused.
    pub work_bytes_max: usize,
    /// The other limits.
    pub limits: Limits,
    /// Retention of versions and outcomes while this member is the leader.
    pub retention: Retention,
    /// Time that a healthy group may need for an entry or an election. Failure detection derives from it.
    pub group_timeout: Duration,
    /// Random number for this incarnation. It distinguishes its requests to other groups.
    pub nonce: u64,
}

/// Serves the clients of transactions and sagas while this member is the leader.
#[derive(Debug)]
pub struct TransactionHost {
    pub(super) work_bytes_max: usize,
    pub(super) limits: Limits,
    pub(super) processes: ProcessHost,
    /// Inputs for the processes. Empty between two steps.
    pub(super) inputs: VecDeque<processes::Input>,
    pub(super) untried: BTreeMap<TrialId, Untried>,
    pub(super) queue: Queue,
    /// Receivers of the processes' other replies, which limit their number.
    waiters: BTreeMap<Ticket, Waiter>,
    last_ticket: Ticket,
    /// Requests that wait for the start of processes, or for an earlier request with their key.
    deferred: Vec<(Ticket, Request)>,
    /// Responses to commits that wait for external participants. Above the limit of waiting requests, they
    /// are sent at once.
    unacknowledged: Vec<Unacknowledged>,
    /// Ids of the idempotency keys of the requests in progress.
    pub(super) keys: BTreeSet<Bytes>,
    /// Sagas of the transactions in progress, by client.
    reserved: BTreeMap<Ticket, SagaStart>,
    /// Steps at keyspaces in progress. The orchestrator's repetitions of them are dropped.
    pub(super) steps: BTreeSet<StepCall>,
    /// Orphans to list with the next entry. Those beyond the limit are dropped, and found again later.
    orphans: Vec<(TxnId, NodeId)>,
    expiry: Expiry,
    pub(super) fencing: Fencing,
    pub(super) groups: Groups,
    /// The coordinator's oldest transaction, and the time since which it is the oldest.
    oldest: Option<(TxnId, Time)>,
    /// Time of the latest step.
    pub(super) now: Time,
    /// Random pauses between the attempts of a transaction.
    rng: Rng,
}

/// Receiver of a reply of the processes. Tickets are those of clients.
#[derive(Debug)]
enum Waiter {
    Saga(Ticket, Option<IdempotencyKey>),
    /// The transaction begins when its saga is reserved.
    Reservation(Ticket, Box<Transaction>),
    Resolution(Ticket),
    /// The request is the host's own.
    Internal,
}

/// The arguments of one step.
pub(super) struct Context<'a> {
    pub(super) now: Time,
    applied: Index,
    pub(super) state: &'a Keyspaces,
    pub(super) out: &'a mut Outbox,
}

impl Context<'_> {
    pub(super) fn reply(&mut self, ticket: Ticket, result: Result<Response, HostError>) {
        self.out.replies.push(Reply { ticket, result });
    }

    pub(super) fn propose(&mut self, proposer: Proposer, command: Command) {
        self.out.proposals.push(Proposal { id: ProposalId(proposer), command, guard: Bytes::new(), cost: 0 });
    }
}

impl TransactionHost {
    /// Creates the host of a member that is not the leader.
    pub fn new(config: TransactionConfig) -> TransactionHost {
        let TransactionConfig { cluster, member, work_bytes_max, limits, retention, group_timeout, nonce } =
            config;
        let wait = limits.timeout_max + VOTE_MARGIN;
        let timing = Timing { retry: RETRY, vote: wait, open: wait };
        let mut coordinator = commit::Config { timing, ..commit::Config::new(coordinator_of(cluster)) };
        coordinator.limits.participants_max = PARTICIPANTS_MAX * crate::GROUPS_MAX + [LOCKS].len();
        coordinator.limits.work_bytes_max = work_bytes_max;
        coordinator.limits.transactions_max = limits.commits_max;
        let orchestrator = saga::Limits {
            sagas_max: limits.sagas_max,
            bytes_max: usize::try_from(limits.saga_bytes_max).unwrap_or(usize::MAX),
            plan_bytes_max: work_bytes_max,
            ..saga::Limits::default()
        };
        TransactionHost {
            work_bytes_max,
            limits,
            processes: ProcessHost::new(HostConfig {
                member,
                coordinator,
                orchestrator,
                waiting_max: limits.waiting_max,
            }),
            inputs: VecDeque::new(),
            untried: BTreeMap::new(),
            queue: Queue::default(),
            waiters: BTreeMap::new(),
            last_ticket: Ticket(0),
            deferred: Vec::new(),
            unacknowledged: Vec::new(),
            keys: BTreeSet::new(),
            reserved: BTreeMap::new(),
            steps: BTreeSet::new(),
            orphans: Vec::new(),
            expiry: Expiry::new(retention),
            fencing: Fencing::default(),
            groups: Groups { nonce, timeout: group_timeout, ..Groups::default() },
            oldest: None,
            now: Time::ZERO,
            rng: Rng::new(cluster.0 ^ member.0),
        }
    }

    /// Handles one input. `state` covers the log up to `applied`. `now` must not decrease.
    pub fn step(&mut self, now: Time, input: Input, applied: Index, state: &Keyspaces, out: &mut Outbox) {
        let context = &mut Context { now, applied, state, out };
        self.groups.clock.error = state.membership().map_or(0, |it| it.layout.clock_error_us);
        self.groups.clock.lead = state.membership().map_or(0, |it| it.layout.lead_us);
        self.observe(now, state);
        match input {
            Input::Role { leads } => self.on_role(leads, context),
            Input::Proposed { proposal, outcome } => self.on_proposed(proposal, outcome, context),
            Input::Client { ticket, request } => self.on_request(ticket, request, context),
            Input::Tried { trial, result } => self.on_tried(trial, result, context),
            Input::Message(message) => self.admit(message, context),
            Input::Served { from, message } => {
                self.inputs.push_back(processes::Input::Served { from, message })
            }
            Input::Envelope(envelope) => self.on_envelope(envelope),
            Input::GroupStatus { endpoints, is_full, room } => {
                self.groups.room.on_measured(room);
                self.groups.endpoints = endpoints;
                self.groups.is_full = is_full;
            }
            Input::WallClock { time_ms } => {
                self.inputs.push_back(processes::Input::Saga(saga::Request::WallClock { time_ms }));
            }
            Input::Interrupt => self.on_interrupt(context),
            Input::Timeout => self.on_timeout(context),
        }
        self.run_processes(context);
        self.poll_acknowledgements(context);
        // A response may have released a saga.
        self.run_processes(context);
        self.sample_log(context);
    }

    /// Notes a change of the state, in any role. The next leader can then count the time before its election.
    pub fn observe(&mut self, now: Time, state: &Keyspaces) {
        self.expiry.observe(now, state.age());
    }

    /// Time at which the host needs [`Input::Timeout`], if any.
    pub fn deadline(&self) -> Option<Time> {
        let deadlines = [self.processes.deadline(), self.queue.deadline(self.now), self.expiry.deadline()];
        let responses = self.unacknowledged.iter().map(|it| it.until);
        deadlines
            .into_iter()
            .flatten()
            .chain(responses)
            .chain(self.groups.leading.wake)
            .min()
            .filter(|_| self.leads())
    }

    /// Time since 1970 at which the host needs [`Input::WallClock`], in milliseconds.
    pub fn first_alarm_ms(&self) -> Option<u64> {
        self.processes.orchestrator()?.first_alarm_ms()
    }

    /// True if this member is the leader.
    pub fn leads(&self) -> bool {
        self.processes.leads()
    }

    /// Id of this cluster's coordinator in messages.
    pub fn coordinator_id(&self) -> NodeId {
        self.processes.coordinator_id()
    }

    /// Returns the time until the deadline of a transaction. It is zero if no client waits for it any more.
    pub fn time_left(&self, now: Time, txn: TxnId) -> Duration {
        let job = self.processes.ticket_of(txn).and_then(|ticket| self.queue.running.get(&ticket));
        job.map_or(Duration::ZERO, |job| job.deadline().since(now))
    }

    fn on_role(&mut self, leads: bool, context: &mut Context<'_>) {
        self.inputs.push_back(processes::Input::Role { leads });
        self.run_processes(context);
        if leads {
            return;
        }
        // The processes have answered all others. The replica still answers the proposals of jobs.
        for waiter in std::mem::take(&mut self.waiters).into_values() {
            if let Waiter::Resolution(ticket) = waiter {
                context.reply(ticket, Err(HostError::UnknownOutcome));
            }
        }
        for job in self.queue.step_down().into_values().chain(self.take_untried()) {
            self.fail(job, HostError::NotLeader, context);
        }
        self.expiry.step_down();
        self.leave_groups(context);
        self.retry_deferred(context);
    }

    fn on_interrupt(&mut self, context: &mut Context<'_>) {
        for job in self.queue.take_waiting().into_values().chain(self.take_untried()) {
            self.fail(job, HostError::NotLeader, context);
        }
        for (id, job) in &mut self.queue.running {
            job.is_interrupted = true;
            self.inputs.push_back(processes::Input::GiveUp { ticket: *id });
        }
        for (ticket, _) in std::mem::take(&mut self.deferred) {
            context.reply(ticket, Err(HostError::NotLeader));
        }
    }

    fn on_timeout(&mut self, context: &mut Context<'_>) {
        self.now = context.now;
        if !self.leads() {
            return;
        }
        self.open_envelopes(context);
        self.poll_contenders(context);
        self.inputs.extend(self.queue.take_messages(context.now).into_iter().map(processes::Input::Message));
        self.inputs.push_back(processes::Input::Timeout);
        self.run_processes(context);
        self.queue.release_acknowledged(self.processes.coordinator());
        self.poll_jobs(context);
        self.retry_deferred(context);
        self.poll_fences(context);
        self.poll_groups(context);
        self.maybe_list_orphans(context);
        if let Some(command) = self.expiry.poll(context.now, context.state) {
            let command =
                if context.state.expiry_needs_time() { self.timed(command, context) } else { command };
            context.propose(Proposer::Expiry, command);
        }
        let first = self.processes.coordinator().and_then(Coordinator::oldest);
        self.oldest =
            first.map(|txn| self.oldest.filter(|(old, _)| *old == txn).unwrap_or((txn, context.now)));
    }

    fn maybe_list_orphans(&mut self, context: &mut Context<'_>) {
        if !self.orphans.is_empty() && !self.groups.proposed.contains(&Proposer::Orphans) {
            let command = RecoveryCommand::ListOrphans { withheld: std::mem::take(&mut self.orphans) };
            self.groups.proposed.push(Proposer::Orphans);
            context.propose(Proposer::Orphans, Command::Recovery { command });
        }
    }

    fn on_proposed(
        &mut self,
        ProposalId(proposer): ProposalId,
        outcome: Result<(Index, crate::Response), ClientError>,
        context: &mut Context<'_>,
    ) {
        use crate::Response::{Executed, Expired, Process};
        self.end_sample(context.now, ProposalId(proposer), matches!(outcome, Err(ClientError::DiskFull)));
        let outcome = match (proposer, outcome) {
            (Proposer::Process(_), Ok((index, Process(verdict)))) => Ok((index, verdict)),
            (Proposer::Process(_), Err(error)) => Err(error),
            (Proposer::Job(id), Ok((_, Executed(executed)))) => {
                return self.on_executed(id, Ok(executed), context);
            }
            (Proposer::Job(id), Err(error)) => return self.on_executed(id, Err(error), context),
            (Proposer::Check(id), outcome) => {
                let is_valid = outcome.ok().map(|(_, response)| response == crate::Response::Groups(Ok(())));
                return self.on_checked(id, is_valid, context);
            }
            (Proposer::Expiry, Ok((_, Expired(next)))) => return self.expiry.on_expired(context.now, next),
            (Proposer::Expiry, Err(_)) => return self.expiry.on_failed(context.now),
            (
                Proposer::Layout
                | Proposer::Transfer
                | Proposer::Receipts
                | Proposer::Orphans
                | Proposer::Clock,
                outcome,
            ) => {
                let has_failed = !matches!(outcome, Ok((_, crate::Response::Groups(Ok(())))));
                return self.groups.on_proposed(context.now, proposer, has_failed);
            }
            (_, Ok(other)) => unreachable!("a proposal is answered in kind: {other:?}"),
        };
        if let Proposer::Process(proposal) = proposer {
            self.inputs.push_back(processes::Input::Proposed { proposal, outcome });
        }
    }

    /// Passes a message to the processes, unless its work must wait for other work.
    pub(super) fn admit(&mut self, sent: ProcessMessage, context: &Context<'_>) {
        self.inputs.extend(self.queue.admit(context.now, sent).map(processes::Input::Message));
    }

    /// Passes all waiting inputs to the processes, including those that their effects cause.
    pub(super) fn run_processes(&mut self, context: &mut Context<'_>) {
        while let Some(input) = self.inputs.pop_front() {
            let mut effects = processes::Outbox::default();
            self.processes.step(context.now, input, context.state, &mut effects);
            for processes::Proposal { id, step } in effects.proposals {
                let cost = step.check.as_ref().map_or(0, |check| cost_of(check.reads()));
                let command = self.timed(Command::Process { step }, context);
                let id = ProposalId(Proposer::Process(id));
                context.out.proposals.push(Proposal { id, command, guard: Bytes::new(), cost });
            }
            for sent in effects.messages {
                if sent.to == LOCKS {
                    self.fencing.on_message(sent.message);
                    continue;
                }
                let external = self.maybe_send_to_group(sent, context);
                context.out.messages.extend(external);
            }
            self.orphans.extend(effects.orphans);
            self.orphans.truncate(Orphan::LISTED_MAX);
            effects.services.into_iter().for_each(|(to, message)| self.call_service(to, message, context));
            effects.notices.into_iter().for_each(|notice| self.on_notice(notice, context));
            effects.replies.into_iter().for_each(|reply| self.on_reply(reply, context));
        }
    }

    pub(super) fn next_ticket(&mut self) -> Ticket {
        self.last_ticket.0 += 1;
        self.last_ticket
    }

    /// Registers the receiver of a reply. Returns the ticket for its request to the processes.
    fn register(&mut self, waiter: Waiter) -> Ticket {
        let ticket = self.next_ticket();
        self.waiters.insert(ticket, waiter);
        ticket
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
        context: &mut Context<'_>,
    ) -> Result<Option<Response>, HostError> {
        let state = context.state;
        let registry = context.state.registry();
        let key = match &request {
            Request::Run(transaction) => transaction.key.clone(),
            Request::Saga(SagaRequest::Begin(plan)) => Label::of(plan).key,
            _ => None,
        };
        let receipt = key.as_ref().map(|key| state.receipt(key)).transpose()?.flatten();
        let is_duplicate = key.as_ref().is_some_and(|key| self.keys.contains(&key.id));
        match (request, receipt) {
            (Request::Run(asked), Some(Receipt::Transaction { outcome })) => {
                self.replay(client, outcome, asked.timeout, context)?;
            }
            (Request::Saga(_), Some(Receipt::Saga { saga })) => return Ok(Some(Response::Saga(Ok(saga)))),
            (_, Some(_)) => return Err(HostError::KeyReused),
            _ if !self.leads() => return Err(HostError::NotLeader),
            (request, _) if is_duplicate || self.must_defer(&request, state) => {
                match self.deferred.len() < self.limits.waiting_max {
                    true => self.deferred.push((client, request)),
                    false => return Err(HostError::Busy(Limit::Waiting)),
                }
            }
            (Request::Run(transaction), _) => match transaction.saga.clone() {
                Some(plan) => self.reserve_saga(client, transaction, plan),
                None => self.begin_transaction(client, transaction, false, context)?,
            },
            (Request::Page(transaction), _) => self.begin_transaction(client, transaction, true, context)?,
            (Request::Replay(outcome), _) => self.replay(client, outcome, Duration::ZERO, context)?,
            (Request::Settle(_), _) => return Ok(Some(Response::Settled)),
            (Request::Reports, _) => return Ok(Some(Response::Reports(self.groups.reports(context.now)))),
            (Request::Resolve { txn, participant, decision }, _) => {
                return self.resolve(client, txn, resolvable(registry, &participant)?, decision, registry);
            }
            (Request::Forget { txn, participant }, _) => self.forget(client, txn, &participant, registry)?,
            (Request::Saga(SagaRequest::Begin(plan)), _) if !Label::of(&plan).guard.is_empty() => {
                self.keys.extend(key.map(|key| key.id));
                self.check(Label::of(&plan).guard, Check::Begin(client, plan), context);
            }
            (Request::Saga(request), _) => self.orchestrate(client, key, request),
            (Request::ListTransactions, _) => {
                return Ok(Some(Response::Transactions(PartialListing::new(
                    context.now,
                    &self.processes,
                    registry,
                ))));
            }
            (Request::Stats { .. }, _) => {
                return Ok(Some(Response::Stats(self.stats(context.now, registry))));
            }
        }
        Ok(None)
    }

    fn orchestrate(&mut self, client: Ticket, key: Option<IdempotencyKey>, request: SagaRequest) {
        self.keys.extend(key.as_ref().map(|key| key.id.clone()));
        let ticket = self.register(Waiter::Saga(client, key));
        self.inputs.push_back(processes::Input::Saga(match request {
            SagaRequest::Begin(plan) => saga::Request::Begin { ticket, plan },
            SagaRequest::Intervene { saga, by, what } => saga::Request::Intervene { ticket, saga, by, what },
            SagaRequest::Report { from, message } => saga::Request::Report { ticket, from, message },
        }));
    }

    /// True if the answer would be incomplete, because a process is not ready or a job has not ended.
    fn must_defer(&self, request: &Request, state: &Keyspaces) -> bool {
        let lacks = |saga| {
            state.must_run().contains_key(&ProcessId::Orchestrator) && !self.processes.has_loaded(saga)
        };
        match request {
            Request::ListTransactions | Request::Resolve { .. } | Request::Forget { .. } => {
                !self.processes.is_complete(state.must_run())
            }
            Request::Settle(order) => self.keys.contains(order),
            Request::Stats { must_be_complete } => *must_be_complete && lacks(SagaId(0)),
            Request::Saga(SagaRequest::Intervene { saga, .. }) => lacks(*saga),
            Request::Saga(SagaRequest::Report { message, .. }) => lacks(message.step().0),
            Request::Run(_)
            | Request::Page(_)
            | Request::Replay(_)
            | Request::Reports
            | Request::Saga(SagaRequest::Begin(_)) => false,
        }
    }

    fn retry_deferred(&mut self, context: &mut Context<'_>) {
        for (ticket, request) in std::mem::take(&mut self.deferred) {
            self.on_request(ticket, request, context);
            self.run_processes(context);
        }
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
            return Err(HostError::refused(Problem::NotInDoubt, why));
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

    fn forget(
        &mut self,
        client: Ticket,
        txn: TxnId,
        name: &str,
        registry: &Registry,
    ) -> Result<(), HostError> {
        let participant = resolvable(registry, name)?;
        let is_awaited =
            |coordinator: &Coordinator| coordinator.unacknowledged(txn).any(|id| id == participant);
        if registry.keyspace(name).is_some() || !self.processes.coordinator().is_some_and(is_awaited) {
            let why = format!(
                "{txn} is not a commit of this cluster that waits for the external participant `{name}`"
            );
            return Err(HostError::refused(Problem::NotInDoubt, why));
        }
        let ticket = self.register(Waiter::Resolution(client));
        self.inputs.push_back(processes::Input::Forget { ticket, txn, participant });
        Ok(())
    }

    fn stats(&self, now: Time, registry: &Registry) -> Stats {
        let orchestrator = self.processes.orchestrator();
        let load = |(id, name): (NodeId, &str)| {
            (name.to_owned(), orchestrator.map(|it| it.load(id)).unwrap_or_default())
        };
        let in_doubt: Vec<_> = self.processes.participants().flat_map(|(_, it)| it.in_doubt()).collect();
        let since = in_doubt.iter().map(|doubt| doubt.since).chain(self.oldest.map(|(_, since)| since)).min();
        Stats {
            sagas: orchestrator.map_or(0, |orchestrator| orchestrator.sagas().len()),
            services: participant_names(registry).map(load).collect(),
            waiting: self.queue.waiting_count(),
            transactions: in_doubt.len() + self.processes.coordinator().map_or(0, Coordinator::open),
            move_wait: self.groups.move_wait(),
            stuck_saga: orchestrator.and_then(saga::Orchestrator::first_stuck),
            elapsed: self.expiry.elapsed(now),
            oldest: now.since(since.unwrap_or(now)),
        }
    }
}

/// Effects of the processes.
impl TransactionHost {
    fn on_reply(
        &mut self,
        processes::Reply { ticket, outcome }: processes::Reply,
        context: &mut Context<'_>,
    ) {
        let is_transaction = matches!(self.waiters.get(&ticket), Some(Waiter::Reservation(..)));
        let client = match self.waiters.remove(&ticket) {
            Some(Waiter::Saga(client, key)) => {
                key.into_iter().for_each(|key| _ = self.keys.remove(&key.id));
                client
            }
            Some(Waiter::Reservation(client, asked)) => {
                asked.key.iter().for_each(|key| _ = self.keys.remove(&key.id));
                match outcome {
                    Outcome::Saga(saga) => return self.on_reserved(client, *asked, saga, context),
                    // A reservation alone has no effect.
                    Outcome::Failed(Failure::UnknownOutcome) => {
                        return context.reply(client, Err(HostError::Unavailable));
                    }
                    _ => client,
                }
            }
            Some(Waiter::Resolution(client)) => client,
            Some(Waiter::Internal) => return,
            None => return self.on_coordinated(ticket, outcome, context),
        };
        let result = match outcome {
            Outcome::Saga(saga) => Ok(Response::Saga(Ok(saga))),
            Outcome::SagaRefused(saga::Refusal::Overloaded(service)) => {
                // The reply has waited for the log, so the load may be slightly below its limit now.
                let load = self.processes.orchestrator().map(|it| it.load(service)).unwrap_or_default();
                let is_quota = load.bytes as u128 * self.limits.sagas_max as u128
                    > load.sagas as u128 * u128::from(self.limits.saga_bytes_max);
                let limit = if is_quota { Limit::SagaQuota } else { Limit::Sagas };
                Err(HostError::Overloaded(limit, participant_name(context.state.registry(), service)))
            }
            Outcome::SagaRefused(why) if is_transaction => Err(HostError::Saga(why)),
            Outcome::SagaRefused(why) => Ok(Response::Saga(Err(why))),
            Outcome::Forgotten => Ok(Response::Resolved),
            Outcome::Failed(failure) => Err(failure.into()),
            Outcome::Decided { .. } => unreachable!("only jobs are decided"),
        };
        context.reply(client, result);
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
                (ticket, Err(HostError::refused(Problem::NotInDoubt, format!("{txn}: {why}"))))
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
    fn call_service(&mut self, service: NodeId, message: saga::Message, context: &mut Context<'_>) {
        let call = StepCall::of(service, &message);
        let registry = context.state.registry();
        // The saga may have ended while the request waited for the log.
        let saga =
            self.processes.orchestrator().and_then(|orchestrator| orchestrator.sagas().get(&call.saga));
        let Some((saga, step)) = saga.and_then(|saga| Some((saga, saga.place(&call.step)?))) else { return };
        let timeout = saga.plan.steps[step].retry.timeout;
        let is_pivot = saga.plan.steps[step].is_pivot;
        let Label { user, traceparent, guard, .. } = Label::of(&saga.plan);
        // A saga must be able to end. So compensations, and the steps after the pivot, need no lock.
        let is_fenced = matches!(message, saga::Message::Act { is_final: true, .. });
        let guard = if is_fenced { guard } else { Bytes::new() };
        let external = registry.external_participants().find(|external| external.id.0 == service.0);
        if registry.keyspace_on_log(KeyspaceId(service.0)).is_some() {
            if self.steps.insert(call.clone()) {
                // Only the work of a keyspace is a list.
                let is_at_keyspace = |step: &&saga::Step| step.action.starts_with(b"[");
                let at_keyspaces =
                    saga.plan.steps.iter().filter(is_at_keyspace).map(|step| step.name.clone());
                // A wait for locks ends first, so that the attempt shows its reason.
                self.continue_step(
                    Box::new(KeyspaceStep::new(call, message, at_keyspaces.collect(), guard, user)),
                    timeout / 2,
                    context,
                );
            }
        } else if matches!(external.map(ExternalKind::of), Some(ExternalKind::Http { .. })) {
            // The orchestrator repeats the request after its timeout.
            let Ok(Some(began)) = context.state.saga_began(call.saga) else { return };
            let call =
                ServiceCall { call, message, timeout, traceparent, began, origin: saga.origin.clone() };
            // Only the service knows if an earlier attempt of a pivot has acted.
            match guard.is_empty() || is_pivot {
                true => context.out.calls.push(call),
                false => self.check(guard, Check::Call(Box::new(call)), context),
            }
        } else {
            self.inputs.push_back(processes::Input::Served { from: service, message: call.unregistered() });
        }
    }
}

impl From<Failure> for HostError {
    fn from(failure: Failure) -> HostError {
        match failure {
            Failure::NotLeader => HostError::NotLeader,
            Failure::Unavailable => HostError::Unavailable,
            Failure::Busy(limit) => HostError::Busy(limit),
            Failure::DiskFull => HostError::DiskFull,
            Failure::TooLarge => {
                HostError::TooLarge(Limit::RequestSize, "the transaction is too large: split it".into())
            }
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
