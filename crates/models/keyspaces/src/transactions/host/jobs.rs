//! Transactions and the steps of sagas at keyspaces, from the [queue](super::super::queue) to their outcome.

use super::super::interface::{Abort, Ended, HostError, Problem, Proposal, ProposalId, Proposer, Response};
use super::super::participant_name;
use super::super::plan::{Planned, Transaction, cost_of, plan, takes_keys};
use super::super::queue::{Blocker, Job, Need, Owner, Recipient};
use super::super::steps::{KeyspaceStep, Next};
use super::fencing::stale;
use super::{Context, TransactionHost};
use crate::processes;
use crate::state::{Assembly, LOCKS, participant_in};
use crate::transactions::groups::leader::Held;
use crate::{
    Command, Executed, GroupId, IdempotencyKey, KeyspaceId, Keyspaces, Limit, Once, Outcome, Receipt, Route,
    SagaStart, Version,
};
use serde_json::Value;
use std::time::Duration;
use synod_protocols::commit::{AbortReason, ByParticipant, Found, Refusal, TxnId};
use synod_protocols::log::Ticket;
use synod_protocols::saga::Failure;
use synod_protocols::{Describe, NodeId, Wire};
use synod_replica::ClientError;

/// Maximum pause before the second attempt of a transaction. It doubles with each further one.
const BACKOFF: Duration = Duration::from_millis(4);
/// Maximum pause between two attempts.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// A retry, or an attempt that others wait behind, begins only while this part of the timeout is left: one
/// fifth. Otherwise the client would get a timeout instead of the reason.
const LAST_ATTEMPT_DIVISOR: u32 = 5;
/// Minimum time for storing the refusal of an order, which may have arrived just before the timeout.
const REFUSAL_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The start of jobs.
impl TransactionHost {
    pub(super) fn begin_transaction(
        &mut self,
        ticket: Ticket,
        mut asked: Transaction,
        is_page: bool,
        context: &mut Context<'_>,
    ) -> Result<(), HostError> {
        let key = asked.key.clone();
        let former_ids = std::mem::take(&mut asked.former_ids);
        let at = asked.at;
        let client = asked.client.clone();
        let is_order = asked.is_order();
        let has_record = asked.has_record();
        let timeout = asked.timeout.min(self.limits.timeout_max);
        let work = plan(context.state.registry(), asked, &self.limits, self.work_bytes_max)?;
        // A snapshot changes nothing, so it needs no receipt.
        let key = key.filter(|_| work.route != Route::Snapshot);
        self.keys.extend(key.as_ref().map(|key| key.id.clone()));
        // A receipt may have to move later, also if there is only one group now.
        let needs_anchor = !has_record && (key.is_some() || context.state.membership().is_some());
        let anchor = needs_anchor.then(|| work.anchor(context.state.registry())).flatten();
        let key = key.map(|key| match is_order {
            true => key,
            false => IdempotencyKey {
                anchor: anchor.clone(),
                participants: work.participants(context.state.registry()),
                ..key
            },
        });
        let owner = Owner::Client { recipient: Recipient::Client(ticket), key };
        let mut job = Job::new(context.now, owner, work, (at, timeout));
        job.client = client;
        (job.routing.anchor, job.routing.is_page) = (anchor, is_page);
        job.routing.former_ids = former_ids;
        self.enqueue(job, context);
        Ok(())
    }

    /// Answers the orchestrator from the step's mark, or runs the step. The orchestrator limits their number.
    pub(super) fn continue_step(
        &mut self,
        mut step: Box<KeyspaceStep>,
        timeout: Duration,
        context: &mut Context<'_>,
    ) {
        let next = step.next(context.state);
        match next
            .unwrap_or_else(|error| Next::Answer(Some(step.call.failed(Failure::error(error.to_string())))))
        {
            Next::Run(ops) if self.leads() => {
                let keys = vec![(step.call.service, ops)];
                let work = Planned {
                    keys,
                    others: Vec::new(),
                    route: Route::OneEntry,
                    needs_two_phases: false,
                    guard: step.guard.clone(),
                };
                let client = step.user.clone();
                let mut job = Job::new(context.now, Owner::Step(step), work, (None, timeout));
                job.client = client;
                self.try_job(job, context);
            }
            Next::Run(_) => self.end_step(&step, Next::Answer(None), context),
            answer => self.end_step(&step, answer, context),
        }
    }

    pub(in crate::transactions) fn enqueue(&mut self, mut job: Job, context: &mut Context<'_>) {
        job.routing.arrival = self.groups.clock.latest();
        let id = self.next_ticket();
        self.queue.waiting.insert(id, job);
        let need = self.maybe_start(id, false, context);
        if self.queue.waiting_count() > self.limits.waiting_max {
            let refused = self.newest_troubled_job().unwrap_or(id);
            if let Some(job) = self.queue.waiting.remove(&refused) {
                self.fail(job, HostError::Busy(Limit::Waiting), context);
            }
            if refused == id {
                return;
            }
        }
        self.queue.line_up(id, None, need);
    }

    /// Examines the waiting jobs that are due, oldest first. That includes those whose turn comes meanwhile.
    pub(super) fn poll_jobs(&mut self, context: &mut Context<'_>) {
        self.queue.unpark_due(context.now);
        let mut next = Ticket(0);
        let end = Ticket(self.last_ticket.0 + 1);
        while let Some((&id, job)) = self.queue.waiting.range_mut(next..end).next() {
            next = Ticket(id.0 + 1);
            let is_locked = || job.awaited.is_some_and(|(space, txn)| context.state.is_prepared(space, txn));
            if context.now < job.not_before || context.now < job.deadline() && is_locked() {
                continue;
            }

            let before = job.need.take();
            let is_contended = before.as_ref().is_some_and(|need| self.queue.is_contended(need));
            let need = self.maybe_start(id, is_contended, context);
            self.queue.line_up(id, before, need);
            // The job may end at once, and free its keys for the next one.
            self.run_processes(context);
        }
    }

    /// Starts a waiting job if it can have its keys, or aborts it at its deadline. Returns the key that it
    /// has to wait for, if any.
    fn maybe_start(&mut self, id: Ticket, is_contended: bool, context: &mut Context<'_>) -> Option<Need> {
        if !self.route(id, context) {
            return None;
        }
        let blocker = self.queue.blocker(context.now, id, self.coordinator_id(), context.state);
        let job = self.queue.waiting.get_mut(&id).expect("a routed job waits");
        // Under overload, all jobs would otherwise begin just before their deadline, and none would commit.
        let keeps_keys = is_contended && job.work.route == Route::TwoPhase;
        let margin = if keeps_keys { job.timeout / LAST_ATTEMPT_DIVISOR } else { Duration::ZERO };
        let is_late = job.deadline() <= context.now + margin;

        match blocker {
            Some(Blocker { reason, need }) if !is_late => {
                if let AbortReason::No { participant, why: Refusal::Locked { holder, .. } } = reason {
                    job.awaited = Some((KeyspaceId(participant.0), holder));
                }
                need
            }
            blocker => {
                let job = self.queue.waiting.remove(&id).expect("it was just found");
                if is_late {
                    self.abort(
                        id,
                        job,
                        (None, blocker.map_or(AbortReason::TooLong, |it| it.reason)),
                        context,
                    );
                } else {
                    self.start(id, job, context);
                }
                None
            }
        }
    }

    fn start(&mut self, id: Ticket, job: Job, context: &mut Context<'_>) {
        let saga = match self.saga_for_attempt(&job) {
            Ok(saga) => saga,
            Err(error) => return self.fail(job, error, context),
        };
        match job.work.route {
            Route::Snapshot => {
                match context.state.read_snapshot(&job.branches(), job.at.unwrap_or(context.state.version()))
                {
                    Ok(outcome) => self.finish(job, outcome, context),
                    Err(error) => self.fail(job, error.into(), context),
                }
            }
            Route::OneEntry => {
                let command = match saga {
                    Some(start) => {
                        Command::ExecuteWithSaga { branches: job.branches(), once: job.once(), start }
                    }
                    None => Command::Execute { branches: job.branches(), once: job.once() },
                };
                let command = self.timed(command, context);
                let guard = job.work.guard.clone();
                let cost = job.work.keys.iter().map(|(_, ops)| cost_of(ops)).sum();
                context.out.proposals.push(Proposal {
                    id: ProposalId(Proposer::Job(id)),
                    command,
                    guard,
                    cost,
                });
                self.queue.running.insert(id, job);
            }
            Route::TwoPhase => {
                self.inputs.push_back(coordination(
                    id,
                    &job,
                    saga,
                    job.deadline().since(context.now),
                    context.state,
                ));
                self.queue.running.insert(id, job);
            }
        }
    }
}

/// The end of jobs.
impl TransactionHost {
    /// Handles the result of a job's log entry.
    pub(super) fn on_executed(
        &mut self,
        id: Ticket,
        executed: Result<Executed, ClientError>,
        context: &mut Context<'_>,
    ) {
        let Some(job) = self.queue.running.remove(&id) else { return };
        match executed {
            Ok(Executed::Ended(outcome)) => self.finish(job, outcome, context),
            Ok(Executed::Locked(why)) => self.retry(id, job, (None, why), context),
            Ok(Executed::Skipped) => self.on_skipped(job, context),
            // An earlier attempt may have committed while the sequencer was valid.
            Ok(Executed::Fenced) => self.conclude(id, job, (None, stale()), Version(0), context),
            Err(error) => self.fail(job, host_error(error), context),
        }
    }

    /// Handles the coordinator's reply to a job.
    pub(super) fn on_coordinated(
        &mut self,
        id: Ticket,
        outcome: processes::Outcome,
        context: &mut Context<'_>,
    ) {
        let Some(mut job) = self.queue.running.remove(&id) else { return };
        match outcome {
            processes::Outcome::Decided { why: Some(_), .. } if job.is_interrupted => {
                self.fail(job, HostError::NotLeader, context);
            }
            processes::Outcome::Decided { txn, why: Some(why), .. } if is_transient(&why) => {
                self.retry(id, job, (Some(txn), why), context);
            }
            processes::Outcome::Decided { txn, why: Some(why), .. } => {
                self.on_aborted(id, job, txn, why, context)
            }
            processes::Outcome::Decided { txn, answers, .. } => {
                self.queue.on_committed(txn, &mut job);
                let mut answers = assembly_of(&job).assemble(answers.into_iter().collect());
                answers.extend(self.saga_of(&job).map(SagaStart::answer));
                let result = Ok(answers);
                let Ok(version) = context.state.decided_version(txn) else {
                    return self.fail(job, HostError::UnknownOutcome, context);
                };
                let version = version.unwrap_or(context.state.version());
                self.finish(
                    job,
                    Outcome { txn: Some(txn), route: Route::TwoPhase, version, result },
                    context,
                );
            }
            processes::Outcome::Failed(failure) => self.fail(job, failure.into(), context),
            other => unreachable!("a transaction is answered in kind: {other:?}"),
        }
    }

    fn on_aborted(
        &mut self,
        id: Ticket,
        mut job: Job,
        txn: TxnId,
        why: AbortReason,
        context: &mut Context<'_>,
    ) {
        use Refusal::{Busy, Over};
        let is_keyspace = |id: NodeId| {
            GroupId::of_participant(id).is_some()
                || context.state.registry().keyspace_on_log(KeyspaceId(id.0)).is_some()
        };
        match why {
            AbortReason::No { participant: LOCKS, .. } => {
                self.conclude(id, job, (Some(txn), why), Version(0), context)
            }
            _ if context.state.division().is_none() => self.abort(id, job, (Some(txn), why), context),
            AbortReason::No { participant, ref why } if is_keyspace(participant) && is_about_values(why) => {
                (job.routing.is_checking, job.not_before) = (true, context.now + Duration::from_nanos(1));
                job.attempts += 1;
                self.queue.waiting.insert(id, job);
            }
            AbortReason::No { why: Busy | Over, .. } => self.retry(id, job, (Some(txn), why), context),
            AbortReason::No { .. } => {
                self.conclude(id, job, (Some(txn), why), self.newest(context.state), context)
            }
            _ => {
                let silent = self.silent_participant(&job, context).filter(|_| job.work.others.is_empty());
                let why = silent.map_or(why, |participant| AbortReason::Silent { participant });
                self.abort(id, job, (Some(txn), why), context);
            }
        }
    }

    /// Queues a job again after a conflict. It keeps its place. The pause is random, so that two clusters do
    /// not abort each other for ever.
    pub(in crate::transactions) fn retry(
        &mut self,
        id: Ticket,
        mut job: Job,
        last: (Option<TxnId>, AbortReason),
        context: &mut Context<'_>,
    ) {
        let longest = BACKOFF.saturating_mul(1 << job.attempts.min(16)).min(BACKOFF_MAX);
        job.not_before = context.now + Duration::from_micros(1 + self.rng.below(longest.as_micros() as u64));
        job.attempts += 1;
        (job.routing.gathering, job.routing.is_checking) = (None, false);
        if !self.leads() || job.is_interrupted {
            self.fail(job, HostError::NotLeader, context);
        } else if job.not_before + job.timeout / LAST_ATTEMPT_DIVISOR < job.deadline() {
            self.queue.waiting.insert(id, job);
        } else {
            self.abort(id, job, last, context);
        }
    }

    /// Ends a job that has had no effect. With a key, the abort is stored first, so that no repetition
    /// commits. For an order, that entry only shows whether an earlier request has committed.
    pub(in crate::transactions) fn abort(
        &mut self,
        id: Ticket,
        job: Job,
        (txn, why): (Option<TxnId>, AbortReason),
        context: &mut Context<'_>,
    ) {
        if let Owner::Step(step) = &job.owner {
            let failure = Failure::error(explain(&why, job.timeout, context));
            return self.end_step(step, Next::Answer(Some(step.call.failed(failure))), context);
        }
        self.conclude(id, job, (txn, why), context.state.version(), context);
    }

    /// Stores an abort that holds at `version`, if the job has a place for it. A step counts as refused.
    pub(in crate::transactions) fn conclude(
        &mut self,
        id: Ticket,
        mut job: Job,
        (txn, why): (Option<TxnId>, AbortReason),
        version: Version,
        context: &mut Context<'_>,
    ) {
        let outcome = Outcome { txn, route: job.work.route, version, result: Err(why) };
        match job.once() {
            Once::Untracked => return self.finish(job, outcome, context),
            Once::Key { key } if !context.state.is_home_of(&key) => {
                let own = context.state.membership().map_or(GroupId::FIRST, |it| it.own);
                return self.fail(job, HostError::GroupUnavailable(own), context);
            }
            once => context.propose(Proposer::Job(id), self.timed(Command::Abort { once, outcome }, context)),
        }
        job.release();
        self.queue.running.insert(id, job);
    }

    /// Answers from the receipt or the mark that an earlier entry has stored.
    pub(in crate::transactions) fn on_skipped(&mut self, job: Job, context: &mut Context<'_>) {
        let receipt = match job.owner {
            Owner::Step(step) => return self.continue_step(step, job.timeout, context),
            Owner::Client { ref key, .. } => key.as_ref().map_or(Ok(None), |key| context.state.receipt(key)),
        };
        match receipt {
            Ok(Some(Receipt::Transaction { outcome })) => self.finish(job, outcome, context),
            Ok(Some(_)) => self.fail(job, HostError::KeyReused, context),
            Ok(None) | Err(_) => self.fail(job, HostError::UnknownOutcome, context),
        }
    }

    pub(in crate::transactions) fn finish(&mut self, job: Job, outcome: Outcome, context: &mut Context<'_>) {
        let Some(key) = job.key().filter(|key| key.order.is_some()) else {
            return self.deliver(job, outcome, context);
        };
        match (context.state.receipt(key), &outcome.result) {
            (Ok(Some(Receipt::Transaction { outcome })), _) => self.deliver(job, outcome, context),
            (Ok(Some(_)), _) => self.fail(job, HostError::KeyReused, context),
            (Ok(None), Err(why)) if is_real_refusal(why) => self.store_refusal(job, why.clone(), context),
            (Ok(None), Err(_)) => self.deliver(job, outcome, context),
            (Ok(None), Ok(_)) | (Err(_), _) => self.fail(job, HostError::UnknownOutcome, context),
        }
    }

    /// Runs the transaction that makes a refusal the outcome of an order. See `state::orders`.
    fn store_refusal(&mut self, mut job: Job, why: AbortReason, context: &mut Context<'_>) {
        let Owner::Client { key: Some(IdempotencyKey { order: Some(order), .. }), .. } = &mut job.owner
        else {
            unreachable!("the job is an order")
        };
        // Conditions on versions are refused only if their keyspace is gone.
        if order.refusal.replace(why).is_some() {
            let why = "a keyspace was dropped, so nothing was done";
            return self.fail(job, HostError::refused(Problem::KeyspaceUnknown, why), context);
        }
        order.result.clear();
        if let Owner::Client { recipient: Recipient::Client(client), .. } = job.owner {
            self.settle_saga(client, true);
        }

        let timeout = job.deadline().since(context.now).max(REFUSAL_TIMEOUT_MIN);
        let work = job.work.conditions(context.state.registry());
        let mut refusal = Job::new(context.now, job.owner, work, (None, timeout));
        refusal.client = job.client;
        self.enqueue(refusal, context);
    }

    fn deliver(&mut self, job: Job, outcome: Outcome, context: &mut Context<'_>) {
        let limits = (job.timeout, job.deadline());
        match (job.owner, &outcome.result) {
            (Owner::Step(step), Err(AbortReason::No { why, .. })) => {
                self.end_step(&step, step.refuse(why.detail()), context)
            }
            (Owner::Step(step), _) => self.continue_step(step, job.timeout, context),
            (Owner::Client { recipient, key }, _) => {
                key.into_iter().for_each(|key| _ = self.keys.remove(&key.id));
                match recipient {
                    Recipient::Client(ticket) => {
                        self.reply_when_acknowledged(ticket, outcome, limits, context)
                    }
                    Recipient::Group(group, id) => self.answer((group, id), Ok(outcome), context),
                }
            }
        }
    }

    pub(in crate::transactions) fn fail(&mut self, job: Job, error: HostError, context: &mut Context<'_>) {
        match job.owner {
            Owner::Step(step) => {
                let failure = match error {
                    HostError::TooLarge(_, why) => Failure::refused(why),
                    HostError::GroupUnavailable(_) | HostError::GroupDown(..) | HostError::WrongClock => {
                        Failure::error(error.to_string())
                    }
                    _ => Failure::error("the log did not accept the step in time"),
                };
                self.end_step(&step, Next::Answer(Some(step.call.failed(failure))), context);
            }
            Owner::Client { recipient, key } => {
                key.into_iter().for_each(|key| _ = self.keys.remove(&key.id));
                let is_final = matches!(error, HostError::KeyReused | HostError::TooLarge(..));
                let error =
                    job.routing.forwarded.filter(|_| !is_final).map_or(error, HostError::UnknownInGroup);
                match recipient {
                    Recipient::Client(ticket) => {
                        self.settle_saga(ticket, error != HostError::UnknownOutcome);
                        context.reply(ticket, Err(error));
                    }
                    Recipient::Group(group, id) => self.answer((group, id), Err(error), context),
                }
            }
        }
    }

    fn end_step(&mut self, step: &KeyspaceStep, next: Next, context: &mut Context<'_>) {
        self.steps.remove(&step.call);
        if let Next::Answer(Some(message)) = next {
            let answer = Held::Step(processes::Input::Served { from: step.call.service, message });
            self.after_commit_wait(context.state.version(), answer, context);
        }
    }

    /// Gives a client its outcome. See [`Ended::unacknowledged`].
    pub(super) fn reply(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        timeout: Duration,
        unacknowledged: Vec<String>,
        context: &mut Context<'_>,
    ) {
        self.settle_saga(ticket, true);
        if matches!(outcome.result, Err(AbortReason::No { participant: LOCKS, .. })) {
            return context.reply(ticket, Err(HostError::Fenced));
        }
        let error =
            if outcome.route == Route::Snapshot { HostError::NotLeader } else { HostError::UnknownOutcome };
        let version = outcome.version;
        let response = Response::Ended(Ended { unacknowledged, ..self.ended(outcome, timeout, context) });
        self.after_commit_wait(version, Held::Reply(ticket, response, error), context);
    }

    /// Converts an outcome for the client.
    pub(in crate::transactions) fn ended(
        &self,
        outcome: Outcome,
        timeout: Duration,
        context: &Context<'_>,
    ) -> Ended {
        let Outcome { txn, route, version, result } = outcome;
        let (mut answers, abort) = match result {
            Ok(answers) => (answers, None),
            Err(reason) => (Vec::new(), Some(Abort { why: explain(&reason, timeout, context), reason })),
        };
        let saga = SagaStart::take_answer(&mut answers);
        let answers = answers.into_iter().map(|(id, read)| {
            // A participant with another encoding has returned a single value.
            let found = Vec::from_bytes(read.clone()).unwrap_or_else(|_| vec![Found::Value { value: read }]);
            (participant_name(context.state.registry(), id), found)
        });
        let answers = Vec::from_iter(answers);
        let opaque = answers.iter().filter(|(name, _)| !takes_keys(context.state.registry(), name));
        let results = opaque.map(|(name, found)| (name.clone(), result_in(found))).collect();
        // An outcome without an id must get the same one in every group.
        let first = context.state.membership().and_then(|it| it.layout.group(GroupId::FIRST));
        let coordinator = first.map_or(self.coordinator_id(), |first| first.coordinator);
        Ended {
            txn: txn.unwrap_or(TxnId { coordinator, epoch: 0, number: version.0 }),
            abort,
            route,
            version: (route != Route::TwoPhase || context.state.membership().is_some() && version.0 > 0)
                .then_some(version),
            answers,
            results,
            saga,
            ttls: Vec::new(),
            unacknowledged: Vec::new(),
            index: context.applied,
        }
    }
}

/// Returns the answer of a database or a service: its JSON, or else its text. An empty one is null.
fn result_in(found: &[Found]) -> Value {
    match found {
        [Found::Value { value }] if !value.is_empty() => {
            serde_json::from_slice(value).unwrap_or_else(|_| String::from_utf8_lossy(value).into())
        }
        _ => Value::Null,
    }
}

fn assembly_of(job: &Job) -> Assembly {
    job.routing.divided.as_ref().map(|(_, parts)| parts.assembly.clone()).unwrap_or_default()
}

/// Returns the request that lets the coordinator run a job.
fn coordination(
    ticket: Ticket,
    job: &Job,
    saga: Option<SagaStart>,
    timeout: Duration,
    state: &Keyspaces,
) -> processes::Input {
    let divided = job.routing.divided.as_ref().zip(state.membership());
    let is_whole = |id: &NodeId| divided.is_none_or(|((_, parts), _)| !parts.assembly.covers(*id));
    let keys = job.work.keys.iter().filter(|(id, _)| is_whole(id)).map(|(id, ops)| (*id, ops.to_bytes()));
    let mut branches: ByParticipant = keys.chain(job.work.others.iter().cloned()).collect();
    if let Some(((_, parts), membership)) = divided {
        for (group, work) in &parts.work {
            branches.extend(
                work.iter()
                    .map(|(space, ops)| (participant_in(membership.own, *group, *space), ops.to_bytes())),
            );
        }
    }
    if !job.work.guard.is_empty() {
        branches.insert(LOCKS, job.work.guard.clone());
    }
    let receipt = match (job.once(), saga) {
        (Once::Untracked, None) => None,
        (once, None) => Some((once, assembly_of(job)).to_bytes()),
        (once, Some(start)) => Some(((once, assembly_of(job)), start).to_bytes()),
    };
    // Only a decision of the coordinator has a version for all groups.
    match receipt.is_some() || job.work.needs_two_phases || divided.is_some() {
        true => processes::Input::RunInTwoPhases { ticket, branches, timeout, receipt },
        false => processes::Input::Run { ticket, branches, timeout },
    }
}

/// True if the refusal reveals something about the stored values.
fn is_about_values(why: &Refusal) -> bool {
    use Refusal::{NoNumber, Overdraft, Overflow, Unexpected, Unknown};
    matches!(why, NoNumber { .. } | Overdraft { .. } | Overflow { .. } | Unexpected { .. } | Unknown { .. })
}

/// True if a participant has refused the work itself, rather than this attempt or its sequencer.
fn is_real_refusal(reason: &AbortReason) -> bool {
    matches!(reason, AbortReason::No { participant, why }
        if *participant != LOCKS && (is_about_values(why) || matches!(why, Refusal::Declined { .. })))
}

/// True if the same work may commit a moment later.
fn is_transient(why: &AbortReason) -> bool {
    use Refusal::{Conflict, Locked, Unavailable};
    matches!(why, AbortReason::No { why: Locked { .. } | Conflict { .. } | Unavailable { .. }, .. })
}

fn explain(why: &AbortReason, timeout: Duration, context: &Context<'_>) -> String {
    let name = |id: &NodeId| participant_name(context.state.registry(), *id);
    match why {
        AbortReason::No { participant, why } => format!("{}: {}", name(participant), why.detail()),
        AbortReason::Silent { participant } => format!("{} did not vote in time", name(participant)),
        AbortReason::Asked | AbortReason::TooLong => format!("there was no decision within {timeout:?}"),
    }
}

fn host_error(error: ClientError) -> HostError {
    match error {
        ClientError::NoLeader | ClientError::Damaged => HostError::NotLeader,
        ClientError::Busy => HostError::Busy(Limit::Requests),
        ClientError::DiskFull => HostError::DiskFull,
        ClientError::TooLarge => {
            HostError::TooLarge(Limit::Fixed, "the work is too large for a log entry: split it".into())
        }
        _ => HostError::UnknownOutcome,
    }
}
