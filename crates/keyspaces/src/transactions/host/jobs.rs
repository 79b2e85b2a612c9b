//! Transactions and the steps of sagas at keyspaces, from the [queue](super::super::queue) to their outcome.

use super::super::interface::{Abort, Ended, HostError, Proposal, ProposalId, Proposer, Response};
use super::super::participant_name;
use super::super::plan::{Planned, Transaction, plan};
use super::super::queue::{Job, Owner};
use super::super::steps::{KeyspaceStep, Next};
use super::{Context, TransactionHost};
use crate::processes;
use crate::{Branches, Command, Executed, KeyspaceId, Once, Outcome, Receipt, Route};
use std::time::Duration;
use synod_protocols::commit::{AbortReason, Found, Refusal, TxnId};
use synod_protocols::log::Ticket;
use synod_protocols::saga::Failure;
use synod_protocols::{Describe, NodeId, Wire};
use synod_replica::ClientError;

/// Maximum pause before the second attempt of a transaction. It doubles with each further one.
const BACKOFF: Duration = Duration::from_millis(4);
/// Maximum pause between two attempts.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// A further attempt begins only while this part of the timeout is left: one fifth. Otherwise the client
/// would get a timeout instead of the reason.
const LAST_ATTEMPT_DIVISOR: u32 = 5;

/// The start of jobs.
impl TransactionHost {
    pub(super) fn begin_transaction(
        &mut self,
        ticket: Ticket,
        asked: Transaction,
        context: &mut Context<'_>,
    ) -> Result<(), HostError> {
        let (key, at, timeout) = (asked.key.clone(), asked.at, asked.timeout);
        let work = plan(context.state.registry(), asked, self.work_bytes_max)?;
        // A snapshot changes nothing, so it needs no receipt.
        let key = key.filter(|_| work.route != Route::Snapshot);
        self.keys.extend(key.as_ref().map(|key| key.id.clone()));
        self.enqueue(Job::new(context.now, Owner::Client { ticket, key }, work, (at, timeout)), context);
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
                    guard: Default::default(),
                };
                let job = Job::new(context.now, Owner::Step(step), work, (None, timeout));
                self.enqueue(job, context);
            }
            Next::Run(_) => self.end_step(&step, Next::Answer(None)),
            answer => self.end_step(&step, answer),
        }
    }

    fn enqueue(&mut self, job: Job, context: &mut Context<'_>) {
        let id = self.next_ticket();
        self.queue.waiting.insert(id, job);
        self.maybe_start(id, context);
        if self.queue.is_full()
            && let Some(job) = self.queue.waiting.remove(&id)
        {
            self.fail(job, HostError::Busy, context);
        }
    }

    /// Starts a waiting job if it can have its keys, or aborts it at its deadline.
    pub(super) fn maybe_start(&mut self, id: Ticket, context: &mut Context<'_>) {
        let Some(job) = self.queue.waiting.get(&id).filter(|job| job.not_before <= context.now) else {
            return;
        };
        let is_late = job.deadline() <= context.now;
        if !is_late && job.awaited.is_some_and(|(space, txn)| context.state.is_prepared(space, txn)) {
            return;
        }
        let blocker = self.queue.blocker(context.now, id, self.coordinator_id(), context.state);
        if let Some(blocker) = blocker.as_ref().filter(|_| !is_late) {
            if let AbortReason::No { participant, why: Refusal::Locked { holder, .. } } = blocker {
                self.queue
                    .waiting
                    .entry(id)
                    .and_modify(|job| job.awaited = Some((KeyspaceId(participant.0), *holder)));
            }
            return;
        }
        let job = self.queue.waiting.remove(&id).expect("it was just found");
        match job.work.route {
            _ if is_late => self.abort(id, job, (None, blocker.unwrap_or(AbortReason::TooLong)), context),
            Route::Snapshot => match context
                .state
                .read_snapshot(&branches_of(&job), job.at.unwrap_or(context.state.version()))
            {
                Ok(outcome) => self.finish(job, outcome, context),
                Err(error) => self.fail(job, error.into(), context),
            },
            Route::OneEntry => {
                let once = match &job.owner {
                    Owner::Client { key, .. } => key.clone().map_or(Once::Untracked, |key| Once::Key { key }),
                    Owner::Step(step) => step.once.clone(),
                };
                let command = Command::Execute { branches: branches_of(&job), once };
                let guard = job.work.guard.clone();
                context.out.proposals.push(Proposal { id: ProposalId(Proposer::Job(id)), command, guard });
                self.queue.running.insert(id, job);
            }
            Route::TwoPhase => {
                self.inputs.push_back(coordination(id, &job, job.deadline().since(context.now)));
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
            Ok(Executed::Skipped) => self.on_skipped(job, HostError::UnknownOutcome, context),
            // An earlier attempt may have committed while the sequencer was valid.
            Ok(Executed::Fenced) => self.on_skipped(job, HostError::Fenced, context),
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
                self.abort(id, job, (Some(txn), why), context)
            }
            processes::Outcome::Decided { txn, answers, .. } => {
                self.queue.on_committed(txn, &mut job);
                let (result, version) = (Ok(answers.into_iter().collect()), context.state.version());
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

    /// Queues a job again after a conflict. It keeps its place. The pause is random, so that two clusters do
    /// not abort each other for ever.
    fn retry(
        &mut self,
        id: Ticket,
        mut job: Job,
        last: (Option<TxnId>, AbortReason),
        context: &mut Context<'_>,
    ) {
        let longest = BACKOFF.saturating_mul(1 << job.attempts.min(16)).min(BACKOFF_MAX);
        job.not_before = context.now + Duration::from_micros(1 + self.rng.below(longest.as_micros() as u64));
        job.attempts += 1;
        if !self.leads() || job.is_interrupted {
            self.fail(job, HostError::NotLeader, context);
        } else if job.not_before + job.timeout / LAST_ATTEMPT_DIVISOR < job.deadline() {
            self.queue.waiting.insert(id, job);
        } else {
            self.abort(id, job, last, context);
        }
    }

    /// Ends a job that has had no effect. With a key, the abort is stored first, so that no repetition
    /// commits.
    fn abort(
        &mut self,
        id: Ticket,
        mut job: Job,
        (txn, why): (Option<TxnId>, AbortReason),
        context: &mut Context<'_>,
    ) {
        if let Owner::Step(step) = &job.owner {
            let failure = Failure::error(explain(&why, job.timeout, context));
            return self.end_step(step, Next::Answer(Some(step.call.failed(failure))));
        }
        let outcome =
            Outcome { txn, route: job.work.route, version: context.state.version(), result: Err(why) };
        let Owner::Client { key: Some(key), .. } = &job.owner else {
            return self.finish(job, outcome, context);
        };
        context.propose(Proposer::Job(id), Command::Abort { key: key.clone(), outcome });
        job.release();
        self.queue.running.insert(id, job);
    }

    /// Answers from the receipt or the mark that an earlier entry has stored.
    fn on_skipped(&mut self, job: Job, without_receipt: HostError, context: &mut Context<'_>) {
        let receipt = match job.owner {
            Owner::Step(step) => return self.continue_step(step, job.timeout, context),
            Owner::Client { ref key, .. } => key.as_ref().map_or(Ok(None), |key| context.state.receipt(key)),
        };
        match receipt {
            Ok(Some(Receipt::Transaction { outcome })) => self.finish(job, outcome, context),
            Ok(Some(_)) => self.fail(job, HostError::KeyReused, context),
            Ok(None) => self.fail(job, without_receipt, context),
            Err(_) => self.fail(job, HostError::UnknownOutcome, context),
        }
    }

    fn finish(&mut self, job: Job, outcome: Outcome, context: &mut Context<'_>) {
        match (job.owner, &outcome.result) {
            (Owner::Step(step), Err(AbortReason::No { why, .. })) => {
                self.end_step(&step, step.refuse(why.detail()))
            }
            (Owner::Step(step), _) => self.continue_step(step, job.timeout, context),
            (Owner::Client { ticket, key }, _) => {
                key.into_iter().for_each(|key| _ = self.keys.remove(&key.id));
                context.reply(ticket, Ok(Response::Ended(self.ended(outcome, job.timeout, context))));
            }
        }
    }

    pub(super) fn fail(&mut self, job: Job, error: HostError, context: &mut Context<'_>) {
        match job.owner {
            Owner::Step(step) => {
                let failure = match error {
                    HostError::TooLarge(why) => Failure::refused(why),
                    _ => Failure::error("the log did not accept the step in time"),
                };
                self.end_step(&step, Next::Answer(Some(step.call.failed(failure))));
            }
            Owner::Client { ticket, key } => {
                key.into_iter().for_each(|key| _ = self.keys.remove(&key.id));
                context.reply(ticket, Err(error));
            }
        }
    }

    fn end_step(&mut self, step: &KeyspaceStep, next: Next) {
        self.steps.remove(&step.call);
        if let Next::Answer(Some(message)) = next {
            self.inputs.push_back(processes::Input::Served { from: step.call.service, message });
        }
    }

    /// Converts an outcome for the client.
    pub(super) fn ended(&self, outcome: Outcome, timeout: Duration, context: &Context<'_>) -> Ended {
        let Outcome { txn, route, version, result } = outcome;
        let (answers, abort) = match result {
            Ok(answers) => (answers, None),
            Err(reason) => (Vec::new(), Some(Abort { why: explain(&reason, timeout, context), reason })),
        };
        let answers = answers.into_iter().map(|(id, read)| {
            // A participant with another encoding has returned a single value.
            let found = Vec::from_bytes(read.clone()).unwrap_or_else(|_| vec![Found::Value { value: read }]);
            (participant_name(context.state.registry(), id), found)
        });
        Ended {
            txn: txn.unwrap_or(TxnId { coordinator: self.coordinator_id(), epoch: 0, number: version.0 }),
            abort,
            route,
            version: (route != Route::TwoPhase).then_some(version),
            answers: answers.collect(),
            index: context.applied,
        }
    }
}

fn branches_of(job: &Job) -> Branches {
    job.work.keys.iter().map(|(id, ops)| (KeyspaceId(id.0), ops.clone())).collect()
}

/// Returns the request that lets the coordinator run a job.
fn coordination(ticket: Ticket, job: &Job, timeout: Duration) -> processes::Input {
    let keys = job.work.keys.iter().map(|(id, ops)| (*id, ops.to_bytes()));
    let branches = keys.chain(job.work.others.iter().cloned()).collect();
    let receipt = match &job.owner {
        Owner::Client { key, .. } => key.as_ref().map(Wire::to_bytes),
        Owner::Step(_) => None,
    };
    match receipt.is_some() || job.work.needs_two_phases {
        true => processes::Input::RunInTwoPhases { ticket, branches, timeout, receipt },
        false => processes::Input::Run { ticket, branches, timeout },
    }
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
        ClientError::Busy | ClientError::DiskFull => HostError::Busy,
        ClientError::TooLarge => {
            HostError::TooLarge("the work is too large for a log entry: split it".into())
        }
        _ => HostError::UnknownOutcome,
    }
}
