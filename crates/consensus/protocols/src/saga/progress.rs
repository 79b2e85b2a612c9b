//! State of a saga: its plan and the progress of each step.

use super::SagaId;
use super::interface::{Intervention, PauseReason};
use super::message::{Failure, Given, SagaRecord as Record};
use super::plan::{Plan, PlanError};
use super::wait::{Decision, Wait};
use crate::types::Time;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;

/// State of a step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StepState {
    /// The service has not heard of the step, unless records were lost.
    Pending,
    /// The step may have acted.
    Started,
    /// The step has acted.
    Done {
        /// Its output.
        output: Bytes,
    },
    /// The step was refused and has not acted.
    Refused,
    /// The step is being compensated.
    Undoing {
        /// Output of the step; `None` if the step was given up without an answer.
        output: Option<Bytes>,
    },
    /// The step is compensated, or has never acted and never will.
    Undone,
}

/// A saga with the progress of its steps.
#[derive(Clone, Debug)]
pub struct Saga {
    /// The plan.
    pub plan: Plan,
    /// Progress of the steps, in the order of the plan.
    pub steps: Vec<Progress>,
    /// Reason for the compensation, if the saga is or was compensated.
    pub backward: Option<String>,
    /// True if the saga has ended.
    pub is_over: bool,
    /// Name under which services know the orchestrator that began the saga, if it was restored since.
    pub origin: Option<String>,
    /// True from a restore until an operator resumes or cancels the saga. It sends no requests meanwhile.
    pub is_suspended: bool,
    /// True from [`Request::Reserve`](super::Request::Reserve) until it is settled. No step begins meanwhile.
    pub(super) is_reserved: bool,
    /// Indexes of the steps that each step follows.
    pub(super) after: Vec<Vec<usize>>,
}

/// Progress of a step. All fields but `state` refer to its current action or compensation.
#[derive(Clone, Debug)]
pub struct Progress {
    /// State of the step.
    pub state: StepState,
    /// Reason, if the step waits for a person or a time.
    pub paused: Option<PauseReason>,
    /// True if the step cannot be given up, and has passed its deadline or is [in doubt](Failure::InDoubt).
    pub is_overdue: bool,
    /// Number of failed attempts.
    pub attempts: u32,
    /// Result of the latest one.
    pub failure: Option<Failure>,
    /// True if the outcome of an earlier attempt is unknown.
    pub(super) is_uncertain: bool,
    /// True if the service has accepted an attempt, and has not reported its result.
    pub(super) is_accepted: bool,
    /// Number of attempts that were repeated because an earlier one seemed to be still running.
    pub(super) conflicts: u8,
    /// The decision of the person that the step waits for.
    pub(super) decision: Option<Decision>,
    /// True if an operator has let the time of the step's wait run out.
    pub(super) is_skipped: bool,
    /// Time at which the step's deadline began to count in this incarnation.
    pub(super) since: Time,
    /// Part of the deadline that had passed before that time.
    spent: Duration,
    /// Reading of the orchestrator's clock at which the deadline began, once that is recorded.
    since_ms: Option<u64>,
    pub(super) call: Call,
}

/// State of the request to a step's service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// The step needs no request.
    Idle,
    /// The next attempt is not due yet.
    Backoff { until: Time },
    /// The request waits until its service has fewer calls.
    Queued { since: Time },
    /// The request has no answer yet. After its timeout at `until`, it is repeated at `next`.
    Sent { until: Time, next: Time },
    /// The request has failed, and still counts as a call. This limits the rate of calls to a failing
    /// service.
    Cooling { until: Time, next: Time },
}

impl StepState {
    /// Output of the step, while a later step or its compensation may need it.
    pub fn output(&self) -> Option<&Bytes> {
        match self {
            StepState::Done { output } => Some(output),
            StepState::Undoing { output } => output.as_ref(),
            StepState::Pending | StepState::Started | StepState::Refused | StepState::Undone => None,
        }
    }
}

impl Progress {
    /// True if only an operator or a repair of the service can let the step continue.
    pub fn is_stuck(&self) -> bool {
        self.is_overdue || self.paused.is_some() && !self.is_waiting()
    }

    /// True if the step's [`Wait`] has begun and not ended.
    pub fn is_waiting(&self) -> bool {
        matches!(self.paused, Some(PauseReason::Planned | PauseReason::Timer))
    }

    /// True if the action or the compensation is started and not finished.
    pub(super) fn is_unfinished(&self) -> bool {
        matches!(self.state, StepState::Started | StepState::Undoing { .. })
    }

    pub(super) fn change(&mut self, state: StepState, now: Time) {
        self.state = state;
        self.restart(now);
        self.is_uncertain = false;
        self.is_accepted = false;
    }

    /// Forgets the number and the results of all attempts. The next one is due at once.
    pub(super) fn restart(&mut self, now: Time) {
        self.is_uncertain |= matches!(self.call, Call::Sent { .. });
        self.conflicts = 0;
        (self.paused, self.is_overdue, self.attempts, self.failure) = (None, false, 0, None);
        self.since = now;
        self.spent = Duration::ZERO;
        self.since_ms = None;
        self.call = if self.is_unfinished() { Call::Queued { since: now } } else { Call::Idle };
    }

    /// Counts a failed attempt.
    pub(super) fn fail(&mut self, attempt: u32, failure: Failure) {
        self.is_overdue |= matches!(failure, Failure::InDoubt { .. });
        self.attempts = attempt;
        self.failure = Some(failure);
    }

    pub(super) fn pause(&mut self, why: PauseReason, now: Time) {
        self.paused = Some(why);
        self.call = Call::Idle;
        self.since = now;
    }
}

impl Saga {
    /// Rebuilds a saga from all of its records. Returns `None` unless they begin with a valid plan.
    pub fn replay(records: impl IntoIterator<Item = Record>) -> Option<Saga> {
        let mut records = records.into_iter();
        let Some(Record::Began { plan, .. }) = records.next() else { return None };
        let mut saga = Saga::new(&plan).ok()?;
        records.for_each(|record| saga.restore(record, Time::ZERO));
        Some(saga)
    }

    pub(super) fn new(plan: &Plan) -> Result<Saga, PlanError> {
        let after = plan.check()?;
        let plan = plan.unshared();
        let progress = Progress {
            state: StepState::Pending,
            paused: None,
            is_overdue: false,
            attempts: 0,
            failure: None,
            is_uncertain: false,
            is_accepted: false,
            conflicts: 0,
            decision: None,
            is_skipped: false,
            since: Time::ZERO,
            spent: Duration::ZERO,
            since_ms: None,
            call: Call::Idle,
        };
        Ok(Saga {
            steps: vec![progress; plan.steps.len()],
            plan,
            after,
            backward: None,
            is_over: false,
            origin: None,
            is_suspended: false,
            is_reserved: false,
        })
    }

    pub(super) fn restore(&mut self, record: Record, now: Time) {
        let progress = record.subject().1.and_then(|step| self.steps.get_mut(step));
        match (record, progress) {
            (Record::Backward { why, .. }, _) => {
                self.backward = Some(why);
                // A step that has not started waits for nothing any more.
                let pending = self.steps.iter_mut().filter(|progress| progress.state == StepState::Pending);
                pending.for_each(|progress| progress.restart(now));
            }
            (Record::Ended { .. }, _) => self.is_over = true,
            (Record::Restored { origin, .. }, _) => {
                self.origin.get_or_insert(origin);
                self.is_suspended = true;
            }
            (Record::Intervened { what, .. }, _) => self.restore_intervention(&what, now),
            (Record::Started { .. }, Some(progress)) => progress.change(StepState::Started, now),
            (Record::Done { output, .. }, Some(progress)) => {
                // A slice would keep the buffer of its connection in memory.
                progress.change(StepState::Done { output: Bytes::copy_from_slice(&output) }, now);
            }
            (Record::Refused { .. }, Some(progress)) => progress.change(StepState::Refused, now),
            (Record::Undoing { .. }, Some(progress)) => {
                progress.change(StepState::Undoing { output: progress.state.output().cloned() }, now);
            }
            (Record::Undone { .. }, Some(progress)) => progress.change(StepState::Undone, now),
            (Record::Attempted { attempt, failure, .. }, Some(progress)) => {
                progress.fail(attempt as u32, failure);
            }
            (Record::Waiting { since_ms, .. }, Some(progress)) => progress.since_ms = Some(since_ms),
            (Record::Overdue { .. }, Some(progress)) => progress.is_overdue = true,
            (Record::Paused { why, .. }, Some(progress)) => progress.pause(why, now),
            _ => {}
        }
    }

    fn restore_intervention(&mut self, what: &Intervention, now: Time) {
        if matches!(what, Intervention::Cancel | Intervention::Continue | Intervention::Resume { .. }) {
            self.end_suspension(now);
        }
        let Some(step) = what.step().and_then(|name| self.place(name)) else { return };
        let progress = &mut self.steps[step];
        match what {
            Intervention::Resume { .. } => {
                if self.plan.steps[step].wait.needs_person() {
                    progress.decision.get_or_insert(Decision::Approved { value: Bytes::new() });
                }
                progress.restart(now);
            }
            Intervention::Approve { value, .. } => {
                progress.decision = Some(Decision::Approved { value: Bytes::copy_from_slice(value) });
                progress.restart(now);
            }
            Intervention::Refuse { .. } => progress.decision = Some(Decision::Refused),
            Intervention::SkipWait { .. } => progress.is_skipped = true,
            _ => {}
        }
    }

    /// Returns records that restore this saga, without its history.
    pub(super) fn checkpoint(&self, saga: SagaId) -> Vec<Record> {
        let mut records = vec![Record::Began { saga, plan: self.plan.clone() }];
        let restored = self.origin.clone().map(|origin| Record::Restored { saga, origin });
        if let Some(restored) = restored.clone() {
            records.extend([
                restored,
                Record::Intervened { saga, by: String::new(), what: Intervention::Continue },
            ]);
        }
        for ((step, progress), planned) in (0..).zip(&self.steps).zip(&self.plan.steps) {
            let name = || planned.name.clone();
            let decision = progress.decision.clone().map(|decision| match decision {
                Decision::Approved { value } => Intervention::Approve { step: name(), value },
                Decision::Refused => Intervention::Refuse { step: name(), why: String::new() },
            });
            let skip = progress.is_skipped.then(|| Intervention::SkipWait { step: name() });
            for what in decision.into_iter().chain(skip) {
                records.push(Record::Intervened { saga, by: String::new(), what });
            }
            records.extend(progress.state.output().map(|output| Record::Done {
                saga,
                step,
                output: output.clone(),
            }));
            records.extend(match progress.state {
                StepState::Pending | StepState::Done { .. } => None,
                StepState::Started => Some(Record::Started { saga, step }),
                StepState::Refused => Some(Record::Refused { saga, step }),
                StepState::Undoing { .. } => Some(Record::Undoing { saga, step }),
                StepState::Undone => Some(Record::Undone { saga, step }),
            });
            records.extend(progress.since_ms.map(|since_ms| Record::Waiting { saga, step, since_ms }));
            records.extend(progress.is_overdue.then_some(Record::Overdue { saga, step }));
            records.extend(progress.paused.clone().map(|why| Record::Paused { saga, step, why }));
        }
        records.extend(self.backward.clone().map(|why| Record::Backward { saga, why }));
        records.extend(restored.filter(|_| self.is_suspended));
        records
    }

    /// Restarts the deadlines too, because the services were not asked during the suspension, and approvals
    /// may have been lost. Timers continue.
    fn end_suspension(&mut self, now: Time) {
        if !core::mem::take(&mut self.is_suspended) {
            return;
        }
        for (progress, planned) in self.steps.iter_mut().zip(&self.plan.steps) {
            let awaits_approval = progress.paused == Some(PauseReason::Planned) && planned.wait.is_timed();
            if progress.paused.is_none() || awaits_approval {
                progress.restart(now);
            }
        }
    }

    /// Returns the time at which a step passes its deadline or the duration of its wait, if that is still
    /// ahead.
    pub(super) fn deadline(&self, step: usize) -> Option<Time> {
        let progress = &self.steps[step];
        let planned = &self.plan.steps[step];
        let span = match progress.call {
            _ if progress.is_overdue => return None,
            Call::Idle if progress.is_waiting() => planned.wait.duration(&planned.retry)?,
            Call::Idle => return None,
            _ => planned.retry.deadline,
        };
        Some(progress.since + span.saturating_sub(progress.spent))
    }

    /// Returns the time of the wall clock that a step is waiting for, in milliseconds since 1970.
    pub(super) fn alarm(&self, step: usize) -> Option<u64> {
        match self.plan.steps[step].wait {
            Wait::Until { time_ms } if self.steps[step].is_waiting() => Some(time_ms),
            _ => None,
        }
    }

    /// True if a pending step can start, begin its wait or end it, without any further input.
    pub(super) fn can_proceed(&self, step: usize) -> bool {
        let progress = &self.steps[step];
        self.backward.is_none()
            && progress.state == StepState::Pending
            && (progress.paused.is_none() || progress.is_skipped && !progress.is_overdue)
            && self.after[step].iter().all(|before| self.is_done(*before))
    }

    /// True if the deadline of a step counts, and its beginning is not recorded yet.
    pub(super) fn is_deadline_volatile(&self, step: usize) -> bool {
        self.deadline(step).is_some() && self.steps[step].since_ms.is_none()
    }

    /// Assumes that an earlier incarnation has sent the requests of all unfinished steps.
    pub(super) fn assume_attempts(&mut self) {
        self.steps.iter_mut().for_each(|progress| progress.is_uncertain = progress.is_unfinished());
    }

    /// True if an earlier attempt of a step may have taken effect, perhaps in records that a restore has lost.
    pub(super) fn is_uncertain(&self, step: usize) -> bool {
        self.steps[step].is_uncertain || self.origin.is_some()
    }

    /// Deducts the recorded time from the deadlines of a saga that was restored at this reading of the clock.
    pub(super) fn continue_deadlines(&mut self, clock: Duration) {
        for progress in &mut self.steps {
            let since = progress.since_ms.map_or(clock, Duration::from_millis);
            progress.spent = clock.saturating_sub(since);
        }
    }

    /// Size of the actions, compensations, outputs and values of approvals, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let outputs = self.steps.iter().filter_map(|progress| progress.state.output()).map(Bytes::len);
        let values = self.steps.iter().map(|progress| match &progress.decision {
            Some(Decision::Approved { value }) => value.len(),
            _ => 0,
        });
        self.plan.work_bytes() + outputs.chain(values).sum::<usize>()
    }

    pub(super) fn is_done(&self, step: usize) -> bool {
        matches!(self.steps[step].state, StepState::Done { .. })
    }

    /// True if the pivot is done, so that the saga cannot be compensated any more.
    pub(super) fn is_past_pivot(&self) -> bool {
        (0..self.steps.len()).any(|step| self.plan.steps[step].is_pivot && self.is_done(step))
    }

    /// True if the pivot has acted, or may have acted in lost records. Compensating the saga could then
    /// refund money that was paid out, so that never happens automatically.
    pub(super) fn may_be_past_pivot(&self) -> bool {
        let is_pending_pivot =
            |step: usize| self.plan.steps[step].is_pivot && self.steps[step].state == StepState::Pending;
        let is_resumed = self.origin.is_some() && self.backward.is_none();
        self.is_past_pivot() || is_resumed && (0..self.steps.len()).any(is_pending_pivot)
    }

    pub(super) fn is_pivot_started(&self) -> bool {
        let is_begun = |step: usize| {
            !matches!(self.steps[step].state, StepState::Pending | StepState::Refused | StepState::Undone)
        };
        (0..self.steps.len()).any(|step| self.plan.steps[step].is_pivot && is_begun(step))
    }

    /// True if the step may have acted and is not compensated.
    pub(super) fn is_in_doubt(&self, step: usize) -> bool {
        match self.steps[step].state {
            _ if !self.plan.steps[step].has_action() => false,
            StepState::Started | StepState::Done { .. } | StepState::Undoing { .. } => true,
            StepState::Pending => self.origin.is_some() && self.is_before_pivot(step),
            StepState::Refused | StepState::Undone => false,
        }
    }

    fn is_before_pivot(&self, step: usize) -> bool {
        let pivot = self.plan.steps.iter().position(|planned| planned.is_pivot);
        pivot.is_none_or(|pivot| self.predecessors(vec![pivot])[step])
    }

    /// Returns true for each step that one of `steps` follows, directly or indirectly.
    pub(super) fn predecessors(&self, mut steps: Vec<usize>) -> Vec<bool> {
        let mut found = vec![false; self.steps.len()];
        while let Some(step) = steps.pop() {
            steps.extend(
                self.after[step].iter().filter(|before| !core::mem::replace(&mut found[**before], true)),
            );
        }
        found
    }

    /// Outputs that a step receives: those of the steps that it follows, and its own for its compensation.
    /// Its own is missing if the step was given up without an answer.
    pub(super) fn given(&self, step: usize) -> Vec<Given> {
        let of = |place: &usize| {
            let output = self.output(*place)?.clone();
            Some(Given { step: self.plan.steps[*place].name.clone(), output })
        };
        self.after[step].iter().chain([&step]).filter_map(of).collect()
    }

    /// Returns the output of a step. A timer has none.
    pub fn output(&self, step: usize) -> Option<&Bytes> {
        self.steps[step].state.output().filter(|_| !self.plan.steps[step].wait.is_timer())
    }

    /// Returns the index of the step with this name.
    pub fn place(&self, name: &str) -> Option<usize> {
        self.plan.steps.iter().position(|step| step.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;
    use crate::saga::Step;

    #[test]
    fn a_saga_keeps_no_buffer_of_its_records() {
        let saga = SagaId(1);
        let buffer = Bytes::from(vec![0; 8_192]);
        let part = || buffer.slice(..2);
        let plan = Plan { steps: vec![Step::new("debit", NodeId(1), part(), part())], label: part() };
        let kept =
            Saga::replay([Record::Began { saga, plan }, Record::Done { saga, step: 0, output: part() }]);
        assert!(buffer.is_unique());
        assert_eq!(kept.map(|saga| saga.bytes()), Some(6));
    }
}
