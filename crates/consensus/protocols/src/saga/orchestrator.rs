//! Orchestrator of sagas.
//!
//! [`Orchestrator`] keeps the sagas and chooses the next request. [`Change`] has the rules for one saga.

use super::SagaId;
use super::clock::Clock;
use super::interface::{Config, Event, Intervention, Limits, Outcome, PauseReason, Refusal, Request};
use super::message::{Failure, Message, SagaRecord as Record, ServiceFloor};
use super::plan::Plan;
use super::progress::{Call, Progress, Saga, StepState};
use super::schedule::{Load, Schedule};
use super::wait::{Decision, Wait};
use crate::contract::{Checkpoint, Effects, Input, Process, Recovery, StorageFault};
use crate::fingerprint::Fingerprint;
use crate::log::Ticket;
use crate::types::{NodeId, Time};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;
use core::time::Duration;

/// Maximum time for which a failed request still counts as a call to its service.
const COOLING: Duration = Duration::from_millis(500);
/// Longest pause that a service can ask for. A longer one is shortened to this.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
/// Status code for a duplicate of a request that is still running, in the IETF's draft *The Idempotency-Key
/// HTTP Header Field*. Services use it for ordinary refusals too.
const CONFLICT: u64 = 409;
/// Number of times that a request is repeated after such a response before its step is given up or stuck.
const CONFLICTS_MAX: u8 = 5;
/// Number of timers that one timeout handles. The deadline then stays due.
const TIMERS_MAX: usize = 1_024;
/// Number of failed attempts up to which all are recorded. Later ones are recorded at powers of two.
const RECORDED_ALL: u32 = 4;
/// Number of failed attempts up to which each change of the status is recorded too.
const RECORDED_CHANGES: u32 = 128;

/// The orchestrator of sagas. See [the module](super).
#[derive(Clone, Debug)]
pub struct Orchestrator {
    config: Config,
    /// Id of the latest saga.
    last: SagaId,
    /// Unfinished sagas.
    sagas: BTreeMap<SagaId, Saga>,
    schedule: Schedule,
    clock: Clock,
    /// True until the host has passed all unfinished sagas, see [`Config::is_kept`].
    is_loading: bool,
    is_full: bool,
    abstains: bool,
    ignored: u64,
}

impl Process for Orchestrator {
    type Config = Config;
    type Message = Message;
    type Record = Record;
    type Request = Request;
    type Ask = ();
    type Answer = ();
    type Event = Event;
    type Base = ();

    fn recover(
        config: Config,
        from: Recovery<'_, Record>,
        (): (),
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        let mut orchestrator = Orchestrator {
            config,
            last: SagaId(0),
            sagas: BTreeMap::new(),
            schedule: Schedule::default(),
            clock: Clock::new(Duration::ZERO, now),
            is_loading: config.is_kept,
            is_full: false,
            abstains: matches!(from, Recovery::Damaged { .. }),
            ignored: 0,
        };
        if let Recovery::Resume { records } = from {
            orchestrator.restore(now, records, out);
            orchestrator.send_due(now, out);
            orchestrator.maybe_tick(now, out);
        }
        orchestrator
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        match input {
            Input::Request(request) => self.on_request(now, request, out),
            _ if self.abstains => {}
            Input::Message { from, message } => drop(self.on_message(now, from, message, out)),
            Input::Timeout => self.on_timeout(now, out),
            Input::StorageFault(fault) => self.is_full = fault == StorageFault::Full,
            Input::LinkUp { .. } | Input::LinkDown { .. } | Input::Answer(()) => {}
        }
        self.send_due(now, out);
        self.maybe_tick(now, out);
    }

    fn deadline(&self) -> Option<Time> {
        self.schedule.first_timer().map(|(time, _)| time).into_iter().chain(self.clock.tick_at).min()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        (self.last, self.is_loading, self.is_full, self.abstains).hash(digest);
        if self.config.tick.is_some() {
            (self.clock.read(now), self.clock.tick_at.map(|at| at.since(now))).hash(digest);
        }
        for (id, saga) in &self.sagas {
            (id, &saga.plan, &saga.backward, &saga.origin, saga.is_suspended, saga.is_reserved).hash(digest);
            for (step, Progress { state, decision, paused, attempts, call, is_overdue, failure, .. }) in
                saga.steps.iter().enumerate()
            {
                let times = match *call {
                    Call::Idle | Call::Queued { .. } => [now, now],
                    Call::Backoff { until } => [now, until],
                    Call::Sent { until, next } | Call::Cooling { until, next } => [until, next],
                };
                let deadline = saga.deadline(step).map(|deadline| deadline.since(now));
                (state, decision, paused, attempts, deadline, times.map(|time| time.since(now))).hash(digest);
                (core::mem::discriminant(call), is_overdue, failure).hash(digest);
                let Progress { is_accepted, conflicts, is_skipped, .. } = saga.steps[step];
                (saga.is_uncertain(step), is_accepted, conflicts, is_skipped).hash(digest);
            }
        }
    }
}

impl Checkpoint for Orchestrator {
    /// The checkpoint contains the latest saga id, the clock, and the unfinished sagas unless the host keeps
    /// them.
    fn checkpoint(&self) -> Vec<Record> {
        let sagas = self.sagas.iter().take_while(|_| !self.config.is_kept);
        sagas
            .flat_map(|(id, saga)| saga.checkpoint(*id))
            .chain(self.clock.record())
            .chain([Record::Counted { saga: self.last }])
            .collect()
    }
}

/// Access for hosts, tests and people.
impl Orchestrator {
    /// Returns the floor: all sagas below it are finished.
    pub fn floor(&self) -> SagaId {
        if self.is_loading {
            return SagaId(0);
        }
        self.sagas.keys().next().copied().unwrap_or(SagaId(self.last.0 + 1))
    }

    /// Returns the floor of one service, which other services' sagas do not hold back.
    pub fn floor_of(&self, service: NodeId) -> ServiceFloor {
        let oldest = self.schedule.oldest_at(service).unwrap_or(SagaId(self.last.0 + 1));
        ServiceFloor { service, saga: if self.is_loading { SagaId(0) } else { oldest } }
    }

    /// Returns the earliest time for which a [`Request::WallClock`] has an effect.
    pub fn first_alarm_ms(&self) -> Option<u64> {
        self.schedule.first_alarm().map(|(time_ms, _)| time_ms)
    }

    /// Id of the latest saga, or zero.
    pub fn last(&self) -> SagaId {
        self.last
    }

    /// Unfinished sagas.
    pub fn sagas(&self) -> &BTreeMap<SagaId, Saga> {
        &self.sagas
    }

    /// Returns the unfinished work of a service.
    pub fn load(&self, service: NodeId) -> Load {
        self.schedule.load(service)
    }

    /// Returns the oldest saga that is suspended or has a stuck step.
    pub fn first_stuck(&self) -> Option<SagaId> {
        self.schedule.first_stuck()
    }

    /// True until the last [`Request::Load`].
    pub fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Number of malformed, late or foreign messages ignored in this incarnation.
    pub fn ignored(&self) -> u64 {
        self.ignored
    }
}

/// Inputs.
impl Orchestrator {
    fn restore(&mut self, now: Time, records: impl Iterator<Item = Record>, out: &mut Effects<Self>) {
        let mut restored = BTreeMap::new();
        for record in records {
            let (id, _) = record.subject();
            self.last = self.last.max(id);
            match record {
                Record::Began { plan, .. } => restored.extend(Saga::new(&plan).map(|saga| (id, saga))),
                Record::Tick { clock_ms } => self.clock = Clock::new(Duration::from_millis(clock_ms), now),
                Record::Ended { .. } => drop(restored.remove(&id)),
                record => {
                    restored.get_mut(&id).into_iter().for_each(|saga| saga.restore(record.clone(), now))
                }
            }
        }
        for (id, mut saga) in restored {
            saga.continue_deadlines(self.clock.read(now));
            saga.assume_attempts();
            for (planned, progress) in saga.plan.steps.iter().zip(&saga.steps) {
                let paused = |why| Event::Paused { saga: id, step: planned.name.clone(), why };
                let why = progress.paused.clone().filter(|why| *why != PauseReason::Timer);
                why.map(paused).into_iter().for_each(|event| out.event(event));
            }
            self.insert(now, id, saga, out);
        }
    }

    fn on_request(&mut self, now: Time, request: Request, out: &mut Effects<Self>) {
        let ticket = request.ticket();
        let done = match request {
            _ if self.abstains => Err(Refusal::Damaged),
            Request::Begin { ticket, plan } => self.begin(now, ticket, plan, out),
            Request::Reserve { ticket, plan } => self.reserve(now, ticket, &plan, out),
            Request::Settle { saga, has_begun } => {
                self.settle(now, saga, has_begun, out);
                Ok(())
            }
            Request::Intervene { ticket, saga, by, what } => {
                let done = self.change(now, saga, out, |change| change.on_intervention(by, what));
                done.unwrap_or(Err(Refusal::Unknown)).map(|()| out.event(Event::Agreed { ticket }))
            }
            Request::Report { ticket, from, message } => {
                self.on_message(now, from, message, out).map(|()| out.event(Event::Agreed { ticket }))
            }
            Request::Load { records, is_last } => {
                self.is_loading = !is_last;
                self.restore(now, records.into_iter(), out);
                Ok(())
            }
            Request::WallClock { time_ms } => {
                self.on_wall_clock(now, time_ms, out);
                Ok(())
            }
        };
        if let (Err(why), Some(ticket)) = (done, ticket) {
            out.event(Event::Refused { ticket, why });
        }
    }

    fn begin(
        &mut self,
        now: Time,
        ticket: Ticket,
        plan: Plan,
        out: &mut Effects<Self>,
    ) -> Result<(), Refusal> {
        let saga = self.admit(&plan)?;
        out.record(Record::Began { saga: self.last, plan });
        out.event(Event::Began { ticket, saga: self.last });
        self.insert(now, self.last, saga, out);
        Ok(())
    }

    /// A reserved saga does nothing, but it counts for the floor and the limits.
    fn reserve(
        &mut self,
        now: Time,
        ticket: Ticket,
        plan: &Plan,
        out: &mut Effects<Self>,
    ) -> Result<(), Refusal> {
        assert!(self.config.is_kept, "a checkpoint would store a reserved saga");
        let mut saga = self.admit(plan)?;
        saga.is_reserved = true;
        out.record(Record::Counted { saga: self.last });
        out.event(Event::Began { ticket, saga: self.last });
        self.insert(now, self.last, saga, out);
        Ok(())
    }

    fn settle(&mut self, now: Time, id: SagaId, has_begun: bool, out: &mut Effects<Self>) {
        if has_begun {
            self.change(now, id, out, |change| change.saga.is_reserved = false);
        } else if let Some(saga) = self.sagas.remove(&id) {
            self.schedule.remove(id, &saga);
        }
    }

    /// Checks a new saga against the limits, and makes its id the latest one.
    fn admit(&mut self, plan: &Plan) -> Result<Saga, Refusal> {
        let Limits { sagas_max, bytes_max, plan_bytes_max, .. } = self.config.limits;
        let saga = Saga::new(plan).map_err(Refusal::Plan)?;
        if saga.plan.work_bytes() > plan_bytes_max {
            return Err(Refusal::Size);
        }
        if self.is_full {
            return Err(Refusal::Busy);
        }
        let is_overloaded = |load: Load| load.sagas >= sagas_max || load.bytes >= bytes_max;
        if let Some(step) = saga.plan.steps.iter().find(|step| is_overloaded(self.load(step.service))) {
            return Err(Refusal::Overloaded(step.service));
        }
        self.last = SagaId(self.last.0 + 1);
        Ok(saga)
    }

    /// Handles an answer. Fails if it names no step of its sender. A saga that has ended needs no answers.
    fn on_message(
        &mut self,
        now: Time,
        from: NodeId,
        message: Message,
        out: &mut Effects<Self>,
    ) -> Result<(), Refusal> {
        let (id, name) = message.step();
        let Some(saga) = self.sagas.get(&id) else {
            return if id <= self.last { Ok(()) } else { Err(Refusal::Unknown) };
        };
        let Some(step) = saga.place(name).filter(|step| saga.plan.steps[*step].service == from) else {
            self.ignored += 1;
            return Err(Refusal::Unknown);
        };
        let is_used = self.change(now, id, out, |change| change.on_answer(step, message));
        self.ignored += u64::from(is_used != Some(true));
        Ok(())
    }

    fn on_timeout(&mut self, now: Time, out: &mut Effects<Self>) {
        for _ in 0..TIMERS_MAX {
            let Some((_, id)) = self.schedule.first_timer().filter(|(time, _)| *time <= now) else { return };
            self.change(now, id, out, |change| change.on_timeout());
        }
    }

    /// Ends waits for a time. If more are due than one timeout would handle, the next report continues.
    fn on_wall_clock(&mut self, now: Time, time_ms: u64, out: &mut Effects<Self>) {
        for _ in 0..TIMERS_MAX {
            let Some((_, id)) = self.schedule.first_alarm().filter(|(due, _)| *due <= time_ms) else {
                return;
            };
            self.change(now, id, out, |change| change.on_wall_clock(time_ms));
        }
    }

    /// Records the clock and the beginnings of new deadlines if a tick is due, and schedules the next one.
    fn maybe_tick(&mut self, now: Time, out: &mut Effects<Self>) {
        let Some(interval) = self.config.tick.filter(|_| self.schedule.has_deadlines() && !self.is_full)
        else {
            self.clock.tick_at = None;
            return;
        };
        if *self.clock.tick_at.get_or_insert(now + interval) > now {
            return;
        }

        let reading = self.clock.read(now);
        self.clock = Clock::new(reading, now);
        self.clock.record().into_iter().for_each(|record| out.record(record));
        for _ in 0..TIMERS_MAX {
            let Some(id) = self.schedule.first_volatile() else { break };
            self.change(now, id, out, |change| change.record_deadlines(reading));
        }
        let is_complete = self.schedule.first_volatile().is_none();
        self.clock.tick_at = Some(if is_complete { now + interval } else { now });
    }

    /// Sends the requests that are due, as far as their services have room for them.
    fn send_due(&mut self, now: Time, out: &mut Effects<Self>) {
        while let Some((id, step)) = self.schedule.next_call(self.config.limits.calls_max) {
            let floor = self.floor();
            let service_floor = self.floor_of(self.sagas[&id].plan.steps[step].service);
            self.change(now, id, out, |change| change.send(step, floor, service_floor));
        }
    }

    /// Changes an unfinished saga, and lets it continue. Returns `None` if there is none with this id.
    fn change<T>(
        &mut self,
        now: Time,
        id: SagaId,
        out: &mut Effects<Self>,
        change: impl FnOnce(&mut Change<'_>) -> T,
    ) -> Option<T> {
        let mut saga = self.sagas.remove(&id)?;
        self.schedule.remove(id, &saga);
        let result = change(&mut Change { now, id, saga: &mut saga, out });
        self.insert(now, id, saga, out);
        Some(result)
    }

    /// Lets a saga continue, and keeps it unless it ends.
    fn insert(&mut self, now: Time, id: SagaId, mut saga: Saga, out: &mut Effects<Self>) {
        Change { now, id, saga: &mut saga, out }.advance();
        if !saga.is_over {
            self.schedule.insert(id, &saga);
            self.sagas.insert(id, saga);
        }
    }
}

/// A saga while it changes.
struct Change<'a> {
    now: Time,
    id: SagaId,
    saga: &'a mut Saga,
    out: &'a mut Effects<Orchestrator>,
}

/// The order of steps.
impl Change<'_> {
    /// Starts all steps or compensations that are ready, and ends the saga if it is finished.
    fn advance(&mut self) {
        if self.saga.is_suspended || self.saga.is_reserved {
            return;
        }
        self.go_forward();
        let mut steps = 0..self.saga.steps.len();
        let outcome = match self.saga.backward.clone() {
            None => steps.all(|step| self.saga.is_done(step)).then_some(Outcome::Done),
            Some(why) => {
                self.go_backward();
                steps.all(|step| !self.saga.is_in_doubt(step)).then_some(Outcome::Compensated { why })
            }
        };
        if let Some(outcome) = outcome {
            self.commit(Record::Ended { saga: self.id });
            self.out.event(Event::Ended { saga: self.id, outcome });
        }
    }

    /// A step without an action can end at once, and so release one that the plan lists before it. The loop
    /// ends because each step proceeds at most twice.
    fn go_forward(&mut self) {
        while let Some(step) = (0..self.saga.steps.len()).find(|step| self.saga.can_proceed(*step)) {
            if !self.pass_wait(step) {
                continue;
            }
            // Durable before the service hears of it: from now on the step may have acted.
            self.commit(Record::Started { saga: self.id, step: step as u64 });
        }
    }

    /// Starts compensations in reverse order. A step is compensated when no step after it may still have
    /// acted.
    fn go_backward(&mut self) {
        let in_doubt: Vec<usize> =
            (0..self.saga.steps.len()).filter(|step| self.saga.is_in_doubt(*step)).collect();
        let must_wait = self.saga.predecessors(in_doubt.clone());
        for step in in_doubt.into_iter().rev() {
            let is_last = !must_wait[step];
            let is_undoing = matches!(self.saga.steps[step].state, StepState::Undoing { .. });
            if !is_undoing && is_last {
                self.commit(Record::Undoing { saga: self.id, step: step as u64 });
            } else if !is_undoing {
                // After a restore, an unfinished action can wait for later steps. It must not be sent again.
                self.saga.steps[step].call = Call::Idle;
            }
        }
    }

    fn turn_back(&mut self, why: String) {
        if self.saga.backward.is_none() {
            assert!(!self.saga.is_past_pivot(), "a saga that is past its pivot is never undone");
            self.commit(Record::Backward { saga: self.id, why });
        }
    }

    fn pause(&mut self, step: usize, why: PauseReason) {
        self.commit(Record::Paused { saga: self.id, step: step as u64, why: why.clone() });
        self.out.event(Event::Paused { saga: self.id, step: self.saga.plan.steps[step].name.clone(), why });
    }

    /// Records a change and makes it. Recovery makes it in the same way.
    fn commit(&mut self, record: Record) {
        self.saga.restore(record.clone(), self.now);
        self.out.record(record);
    }
}

/// Requests to services, and their answers.
impl Change<'_> {
    fn send(&mut self, step: usize, floor: SagaId, service_floor: ServiceFloor) {
        let saga = self.id;
        let planned = &self.saga.plan.steps[step];
        let name = planned.name.clone();
        let given = self.saga.given(step);
        let message = match (&self.saga.steps[step].state, planned.compensation.clone()) {
            (StepState::Started, _) => {
                let work = planned.action.clone();
                let is_final = !self.saga.may_be_past_pivot();
                Message::Act { floor, service_floor, saga, step: name, work, given, is_final }
            }
            (_, work) => {
                let work = work.expect("only steps before the pivot are compensated");
                Message::Compensate { floor, service_floor, saga, step: name, work, given }
            }
        };
        self.out.send(planned.service, message);
        let progress = &mut self.saga.steps[step];
        let next = self.now + planned.retry.pause(progress.attempts.saturating_add(1));
        progress.call = Call::Sent { until: self.now + planned.retry.timeout, next };
    }

    /// Returns false for a duplicate answer, and for an answer to an action that is being compensated.
    fn on_answer(&mut self, step: usize, message: Message) -> bool {
        let saga = self.id;
        let index = step as u64;
        let progress = &self.saga.steps[step];
        let is_undoing = matches!(progress.state, StepState::Undoing { .. });
        let is_acting = progress.state == StepState::Started;
        let is_asked = progress.call != Call::Idle;
        match message {
            Message::Acted { output, .. } if is_acting => {
                self.commit(Record::Done { saga, step: index, output })
            }
            Message::ActedWithoutOutput { why, substitute, .. } if is_acting => {
                self.commit(Record::Done { saga, step: index, output: substitute });
                self.commit(Record::OutputDropped { saga, step: index, why });
            }
            Message::Compensated { .. } if is_undoing => self.commit(Record::Undone { saga, step: index }),
            Message::Failed { is_compensation, failure, .. } if is_asked && is_compensation == is_undoing => {
                match failure {
                    Failure::Refused { .. } => self.on_refused(step, failure),
                    Failure::Rejected { status, why, retry_after_ms } => {
                        self.on_rejected(step, status, why, retry_after_ms);
                    }
                    Failure::Unsent { why } => self.on_unfinished(step, Failure::error(why)),
                    Failure::Pending => {
                        self.saga.steps[step].is_accepted = true;
                        self.on_unfinished(step, failure);
                    }
                    Failure::Error { .. } | Failure::Throttled { .. } | Failure::InDoubt { .. } => {
                        self.saga.steps[step].is_uncertain = true;
                        self.on_unfinished(step, failure);
                    }
                }
            }
            _ => return false,
        }
        true
    }

    fn on_refused(&mut self, step: usize, failure: Failure) {
        let why = String::from(failure.why());
        self.note_attempt(step, failure);
        if self.saga.steps[step].state != StepState::Started {
            return self.pause(step, PauseReason::Backward { why });
        }
        if self.saga.may_be_past_pivot() {
            return self.pause(step, PauseReason::Forward { why });
        }
        // The step has not acted, and never will.
        self.commit(Record::Refused { saga: self.id, step: step as u64 });
        self.turn_back(format!("{}: {why}", self.saga.plan.steps[step].name));
    }

    /// Handles the refusal of one attempt. After an unknown outcome, the step may have acted nevertheless.
    fn on_rejected(&mut self, step: usize, status: u64, why: String, retry_after_ms: Option<u64>) {
        let is_working = self.saga.steps[step].is_accepted && status != Failure::ACCEPTED;
        if !self.saga.is_uncertain(step) && !is_working {
            return self.on_refused(step, Failure::Refused { status, why });
        }

        // The earlier attempt may still be running, and its result is better than a compensation.
        if let Some(retry_after_ms) = retry_after_ms {
            return self.on_unfinished(step, Failure::Throttled { status, why, retry_after_ms });
        }
        let progress = &mut self.saga.steps[step];
        if status == CONFLICT && progress.conflicts < CONFLICTS_MAX {
            progress.conflicts += 1;
            return self.on_unfinished(step, Failure::Error { status, why });
        }

        let progress = &self.saga.steps[step];
        let planned = &self.saga.plan.steps[step];
        let must_succeed = progress.state != StepState::Started || self.saga.may_be_past_pivot();
        if must_succeed && status != CONFLICT {
            // The step waits for a person, so nothing is concluded from the refusal.
            self.on_refused(step, Failure::Refused { status, why });
        } else if must_succeed || planned.is_pivot || progress.is_overdue {
            let why = format!(
                "a retry was refused ({why}), but an earlier attempt may have taken effect: find out at the \
                 service, then resolve the step"
            );
            let doubt = Failure::InDoubt { status, why };
            match progress.call {
                Call::Sent { .. } => self.on_unfinished(step, doubt),
                _ => self.note_attempt(step, doubt),
            }
        } else {
            // The step stays started, so it is compensated.
            let reason = format!("{}: {why}", planned.name);
            self.note_attempt(step, Failure::Refused { status, why });
            self.turn_back(reason);
        }
    }

    /// Schedules the next attempt after a temporary error, or after the service has accepted the request.
    fn on_unfinished(&mut self, step: usize, failure: Failure) {
        if !matches!(self.saga.steps[step].call, Call::Sent { .. }) {
            return;
        }
        let retry = self.saga.plan.steps[step].retry;
        let is_pending = failure == Failure::Pending;
        let requested = match failure {
            Failure::Throttled { retry_after_ms, .. } => Duration::from_millis(retry_after_ms),
            _ => Duration::ZERO,
        };
        self.note_attempt(step, failure);
        let pause = retry.pause(self.saga.steps[step].attempts).max(requested.min(RETRY_AFTER_MAX));
        self.saga.steps[step].call = match is_pending {
            true => Call::Backoff { until: self.now + pause.max(retry.timeout) },
            false => Call::Cooling { until: self.now + pause.min(COOLING), next: self.now + pause },
        };
    }

    fn note_attempt(&mut self, step: usize, failure: Failure) {
        let progress = &mut self.saga.steps[step];
        let attempt = progress.attempts.saturating_add(1);
        let is_change = progress.failure.as_ref().is_none_or(|last| last.status() != failure.status());
        let is_final = matches!(failure, Failure::Refused { .. });
        let was_overdue = progress.is_overdue;
        progress.fail(attempt, failure.clone());
        if is_final
            || progress.is_overdue != was_overdue
            || attempt <= RECORDED_ALL
            || attempt.is_power_of_two()
            || is_change && attempt <= RECORDED_CHANGES
        {
            let step = step as u64;
            let attempt = u64::from(attempt);
            self.out.record(Record::Attempted { saga: self.id, step, attempt, failure });
        }
    }

    fn on_timeout(&mut self) {
        for step in 0..self.saga.steps.len() {
            let now = self.now;
            let call = self.saga.steps[step].call;
            if matches!(call, Call::Sent { until, .. } if until <= now) {
                let timeout = self.saga.plan.steps[step].retry.timeout;
                self.saga.steps[step].is_uncertain = true;
                self.note_attempt(step, Failure::error(format!("no response within {timeout:?}")));
            }
            self.saga.steps[step].call = match call {
                Call::Sent { until, next } | Call::Cooling { until, next } if until <= now => {
                    Call::Backoff { until: next }
                }
                Call::Backoff { until } if until <= now => Call::Queued { since: now },
                call => call,
            };
            if self.saga.deadline(step).is_some_and(|deadline| deadline <= now) {
                self.on_deadline(step);
            }
        }
    }

    /// Records when the deadlines began. `clock` is the present reading of the orchestrator's clock.
    fn record_deadlines(&mut self, clock: Duration) {
        for step in 0..self.saga.steps.len() {
            if self.saga.is_deadline_volatile(step) {
                let since = clock.saturating_sub(self.now.since(self.saga.steps[step].since));
                // Rounded up, so that the deadline cannot pass early.
                let since_ms = since.as_nanos().div_ceil(1_000_000) as u64;
                self.commit(Record::Waiting { saga: self.id, step: step as u64, since_ms });
            }
        }
    }

    /// Gives up an action if it can be compensated. It may have acted.
    fn on_deadline(&mut self, step: usize) {
        let planned = &self.saga.plan.steps[step];
        let progress = &self.saga.steps[step];
        if progress.is_waiting() {
            return self.on_time_up(step);
        }
        if progress.state != StepState::Started || planned.is_pivot || self.saga.may_be_past_pivot() {
            return self.commit(Record::Overdue { saga: self.id, step: step as u64 });
        }
        let last = progress.failure.as_ref().map_or("no response", Failure::why);
        let why = format!("{} was given up after {:?}: {last}", planned.name, planned.retry.deadline);
        self.turn_back(why);
    }
}

/// Waits.
impl Change<'_> {
    /// Begins or ends the wait of a step whose predecessors are done. Returns true if its action may start.
    fn pass_wait(&mut self, step: usize) -> bool {
        let saga = self.id;
        let index = step as u64;
        let progress = &self.saga.steps[step];
        match (self.saga.plan.steps[step].wait, &progress.decision) {
            (Wait::None, _) | (Wait::Person | Wait::PersonInTime, Some(Decision::Approved { .. })) => {
                return true;
            }
            (Wait::Approval, Some(Decision::Approved { value })) => {
                self.commit(Record::Done { saga, step: index, output: value.clone() });
            }
            _ if progress.is_waiting() => self.on_time_up(step),
            (wait, _) if wait.needs_person() => self.pause(step, PauseReason::Planned),
            _ => self.commit(Record::Paused { saga, step: index, why: PauseReason::Timer }),
        }
        false
    }

    fn on_wall_clock(&mut self, time_ms: u64) {
        for step in 0..self.saga.steps.len() {
            if self.saga.alarm(step).is_some_and(|due| due <= time_ms) {
                self.on_time_up(step);
            }
        }
    }

    /// Ends a timer, or gives up an approval if the saga can be compensated.
    fn on_time_up(&mut self, step: usize) {
        let planned = &self.saga.plan.steps[step];
        if planned.wait.is_timer() {
            self.commit(Record::Done { saga: self.id, step: step as u64, output: Bytes::new() });
        } else if self.saga.may_be_past_pivot() {
            self.commit(Record::Overdue { saga: self.id, step: step as u64 });
        } else {
            self.turn_back(format!("{} was not approved before its deadline", planned.name));
        }
    }
}

/// Interventions.
impl Change<'_> {
    fn on_intervention(&mut self, by: String, what: Intervention) -> Result<(), Refusal> {
        if self.saga.has_applied(&what) {
            return Ok(());
        }
        let step = self.saga.check(&what)?;
        let saga = self.id;
        let index = step as u64;
        self.commit(Record::Intervened { saga, by, what: what.clone() });
        match what {
            Intervention::Cancel => self.turn_back("it was cancelled".into()),
            Intervention::Resume { .. }
            | Intervention::Continue
            | Intervention::Approve { .. }
            | Intervention::SkipWait { .. } => {}
            Intervention::Refuse { step: name, why } => {
                // Lost records may have an approval, so the action of a restored saga is compensated.
                if !self.saga.is_in_doubt(step) {
                    self.commit(Record::Refused { saga, step: index });
                }
                self.turn_back(format!("{name} was refused: {why}"));
            }
            Intervention::Done { output, .. } => self.commit(Record::Done { saga, step: index, output }),
            Intervention::Undone { step: name } => {
                self.commit(Record::Undone { saga, step: index });
                self.turn_back(format!("{name} was resolved as undone"));
            }
        }
        Ok(())
    }
}
