//! Sagas for display. Every member can read them from its state.

use super::participant_name;
use crate::state::{StepEnd, StepSummary, Summary};
use crate::{History, Keyspaces, Label, Receipt};
use bytes::Bytes;
use synod_protocols::NodeId;
use synod_protocols::saga::{Failure, PauseReason, Progress, Saga, SagaId, SagaRecord, Step, StepState};
use synod_replica::WallTime;
use synod_replica::model::ModelError;

/// States of sagas that have not ended.
const OPEN_STATES: [&str; 3] = ["running", "compensating", "paused"];
/// Values of [`SagaFilter::state`]: the states, and two groups of sagas.
pub const SAGA_FILTERS: [&str; 7] =
    ["running", "compensating", "paused", "done", "compensated", "open", "stuck"];
/// Maximum number of sagas that one page examines. The page then ends, even if it is empty.
const EXAMINED_MAX: usize = 2_000;
/// The same for sagas of which a page reads only the time.
const SKIPPED_MAX: usize = 20_000;
/// Size of the plans and outputs after which a page ends, in bytes.
const EXAMINED_BYTES_MAX: usize = 4 << 20;

/// Reason for the pause of a suspended saga.
const SUSPENDED: &str = "it was restored, and steps may have run or been compensated after the backup: \
    check its services, then resume or cancel it";

/// A saga's state, for display.
#[derive(Clone, Debug)]
pub struct SagaStatus {
    /// The saga.
    pub saga: SagaId,
    /// Its name and its user.
    pub label: Label,
    /// See [`Label::with_owner`].
    pub user_created: u64,
    /// Id of its order. A saga of cluster version 3 has it only in a search for that id.
    pub order_id: Option<String>,
    /// Time of its start.
    pub began: WallTime,
    /// Time of its end.
    pub ended: Option<WallTime>,
    /// `running`, `compensating`, `paused`, `done` or `compensated`.
    pub state: &'static str,
    /// True if a step cannot be given up and is overdue, in doubt or refused, or if the saga is suspended.
    pub is_stuck: bool,
    /// See [`Saga::is_suspended`].
    pub is_suspended: bool,
    /// See [`Saga::origin`].
    pub origin: Option<String>,
    /// Reason for the compensation, the pause or the delay.
    pub why: Option<String>,
    /// The steps, in the order of the plan.
    pub steps: Vec<StepStatus>,
    /// All that has happened, in order. It begins with the event `began`, unless it has expired.
    pub history: Vec<SagaEvent>,
    /// The plan and its progress, unless the history has expired.
    pub replayed: Option<Saga>,
}

/// A step's state, for display.
#[derive(Clone, Debug, Default)]
pub struct StepStatus {
    /// Name of the step.
    pub name: String,
    /// Name of its service. Empty if it only waits.
    pub service: String,
    /// Id of that service.
    pub service_id: Option<NodeId>,
    /// `pending`, `started`, `done`, `refused`, `undoing`, `undone` or `paused`.
    pub state: &'static str,
    /// See [`Progress::is_stuck`].
    pub is_stuck: bool,
    /// True if its compensation has begun and not ended.
    pub is_compensating: bool,
    /// Time of its first event.
    pub began: Option<WallTime>,
    /// Time at which it has reached its state, if that needs no further request.
    pub ended: Option<WallTime>,
    /// Names of the steps that must finish before it.
    pub after: Vec<String>,
    /// Output of the action.
    pub output: Option<Bytes>,
    /// Number of the latest recorded failed attempt of the unfinished action or compensation.
    pub attempts: u32,
    /// Result of that attempt, or the reason why the step has no output.
    pub error: Option<String>,
}

/// An event in a saga's history.
#[derive(Clone, Debug)]
pub struct SagaEvent {
    /// Time of its log entry, by the leader's clock.
    pub time: WallTime,
    /// One of [`SAGA_EVENTS`].
    pub event: &'static str,
    /// Name of the step.
    pub step: Option<String>,
    /// Number of a failed attempt.
    pub attempt: Option<u64>,
    /// Its status code, if there was a response.
    pub status: Option<u64>,
    /// Name of the operator.
    pub user: Option<String>,
    /// The error, the reason or the intervention.
    pub why: Option<String>,
}

/// All values of [`SagaEvent::event`].
pub const SAGA_EVENTS: [&str; 15] = [
    "began",
    "started",
    "done",
    "refused",
    "compensating",
    "undoing",
    "undone",
    "failed",
    "accepted",
    "output-dropped",
    "overdue",
    "paused",
    "restored",
    "intervened",
    "ended",
];

/// Selects sagas. A missing field selects all.
#[derive(Clone, Debug, Default)]
pub struct SagaFilter {
    /// One of [`SAGA_FILTERS`].
    pub state: Option<String>,
    /// Name of the saga.
    pub name: Option<String>,
    /// A part of that name, in any case.
    pub name_contains: Option<String>,
    /// Id of its order.
    pub order_id: Option<String>,
    /// The [ids](crate::IdempotencyKey::id) of that order for all users. They find the sagas of cluster
    /// version 3, which are in no index.
    pub stored_order_ids: Vec<Bytes>,
    /// Earliest time of its start.
    pub since: Option<WallTime>,
    /// Time before which it has started.
    pub until: Option<WallTime>,
    /// User who started it.
    pub user: Option<String>,
    /// Service of one of its steps.
    pub service: Option<String>,
}

impl SagaFilter {
    fn selects(&self, saga: &SagaStatus) -> bool {
        let has_state = |state| match state {
            "open" => saga.is_open(),
            "stuck" => saga.is_stuck,
            state => saga.state == state,
        };
        let has_part = |part: &str| saga.label.name.to_lowercase().contains(&part.to_lowercase());
        self.state.as_deref().is_none_or(has_state)
            && self.name.as_deref().is_none_or(|name| saga.label.name == name)
            && self.name_contains.as_deref().is_none_or(has_part)
            && (self.order_id.is_none() || self.order_id == saga.order_id)
            && self.includes(saga.began)
            && self.user.as_deref().is_none_or(|user| saga.label.user == user)
            && self
                .service
                .as_deref()
                .is_none_or(|service| saga.steps.iter().any(|step| step.service == service))
    }

    fn includes(&self, began: WallTime) -> bool {
        self.since.is_none_or(|since| began >= since) && self.until.is_none_or(|until| began < until)
    }

    /// Returns up to `limit` sagas with ids below `below`, newest first. Also returns the value of `below`
    /// for the next page, if more may follow.
    ///
    /// # Errors
    /// Errors of the state.
    pub fn page(
        &self,
        state: &Keyspaces,
        mut below: SagaId,
        limit: usize,
    ) -> Result<(Vec<SagaStatus>, Option<SagaId>), ModelError> {
        let unindexed = self.sagas_of_stored_orders(state)?;
        let has_times = self.since.or(self.until).is_some();
        let mut page = Vec::new();
        let mut examined = 0;
        let mut skipped = 0;
        let mut bytes = 0;
        while let Some(id) = self.candidate_below(state, below, &unindexed)? {
            let is_long = examined >= EXAMINED_MAX || skipped >= SKIPPED_MAX || bytes >= EXAMINED_BYTES_MAX;
            if page.len() >= limit || is_long {
                return Ok((page, Some(below)));
            }
            below = id;
            // The correction of a wrong clock turns the time back, so the ids do not sort the sagas by time.
            if has_times
                && let Some((began, size)) = state.first_entry(id)?
                && !self.includes(began)
            {
                skipped += 1;
                bytes += size * EXAMINED_MAX / SKIPPED_MAX;
                continue;
            }

            let history = state.saga_history(id)?;
            examined += 1;
            bytes += history.iter().map(|(_, record)| size_of_record(record)).sum::<usize>();
            let Some(mut saga) = SagaStatus::with_history(id, history, state)? else { continue };
            if unindexed.contains(&id) {
                saga.order_id.clone_from(&self.order_id);
            }
            page.extend(self.selects(&saga).then_some(saga));
        }
        Ok((page, None))
    }

    /// Returns the newest saga below `below` that the filter may select.
    fn candidate_below(
        &self,
        state: &Keyspaces,
        below: SagaId,
        unindexed: &[SagaId],
    ) -> Result<Option<SagaId>, ModelError> {
        let Some(order_id) = &self.order_id else {
            let only_open = self.state.as_deref().is_some_and(|it| !matches!(it, "done" | "compensated"));
            return state.saga_below(below, only_open);
        };
        let indexed = state.saga_of_order(order_id, SagaId(below.0.saturating_sub(1)))?;
        Ok(unindexed.iter().copied().filter(|id| *id < below).chain(indexed).max())
    }

    fn sagas_of_stored_orders(&self, state: &Keyspaces) -> Result<Vec<SagaId>, ModelError> {
        let mut sagas = Vec::new();
        for id in &self.stored_order_ids {
            if let Some(Receipt::Saga { saga }) = state.stored_receipt(id)?.map(|stored| stored.receipt) {
                sagas.push(saga);
            }
        }
        Ok(sagas)
    }
}

fn size_of_record(record: &SagaRecord) -> usize {
    match record {
        SagaRecord::Began { plan, .. } => plan.work_bytes(),
        SagaRecord::Done { output, .. } => output.len(),
        _ => 0,
    }
}

impl SagaStatus {
    /// Reads a saga. Returns `None` if it is unknown or [has expired](Keyspaces::has_expired).
    ///
    /// # Errors
    /// Errors of the state.
    pub fn read(state: &Keyspaces, saga: SagaId) -> Result<Option<SagaStatus>, ModelError> {
        SagaStatus::with_history(saga, state.saga_history(saga)?, state)
    }

    /// True if the saga has not ended.
    pub fn is_open(&self) -> bool {
        OPEN_STATES.contains(&self.state)
    }

    fn with_history(
        id: SagaId,
        history: History,
        state: &Keyspaces,
    ) -> Result<Option<SagaStatus>, ModelError> {
        if history.is_empty() {
            return Ok(state.summary(id)?.map(|summary| SagaStatus::of_summary(id, summary, state)));
        }
        Ok(SagaStatus::of(id, history, state))
    }

    fn of_summary(id: SagaId, summary: Summary, state: &Keyspaces) -> SagaStatus {
        let step = |StepSummary { name, service: service_id, end }| {
            let service = service_id.map(|id| participant_name(state.registry(), id)).unwrap_or_default();
            let (state, output) = match end {
                StepEnd::Pending => ("pending", None),
                StepEnd::Done { output } => ("done", Some(output)),
                StepEnd::Refused => ("refused", None),
                StepEnd::Undone => ("undone", None),
            };
            StepStatus { name, service, service_id, state, output, ..StepStatus::default() }
        };
        SagaStatus {
            saga: id,
            label: Label { name: summary.name, user: summary.user, ..Label::default() },
            user_created: summary.user_created,
            order_id: Some(summary.order_id),
            began: WallTime(summary.began_ms),
            ended: Some(WallTime(summary.ended_ms)),
            state: if summary.backward.is_some() { "compensated" } else { "done" },
            is_stuck: false,
            is_suspended: false,
            origin: None,
            why: summary.backward,
            steps: summary.steps.into_iter().map(step).collect(),
            history: Vec::new(),
            replayed: None,
        }
    }

    fn of(id: SagaId, history: History, state: &Keyspaces) -> Option<SagaStatus> {
        let saga = Saga::replay(history.iter().map(|(_, record)| record.clone()))?;
        let history: Vec<_> =
            history.into_iter().filter_map(|(time, record)| event(time, record, &saga)).collect();
        let (label, user_created) = Label::with_owner(&saga.plan);
        let steps = || saga.plan.steps.iter().zip(&saga.steps);
        let pause = steps().find_map(explain_pause);
        let timer = steps().find(|(_, progress)| progress.paused == Some(PauseReason::Timer));
        let timer = timer.map(|(planned, _)| format!("{} waits for its time", planned.name));
        let overdue = steps().find(|(_, progress)| progress.is_overdue).map(explain_overdue);
        let (name, why) = match (saga.is_over, saga.backward.clone(), pause) {
            (true, None, _) => ("done", None),
            (true, why, _) => ("compensated", why),
            _ if saga.is_suspended => ("paused", Some(SUSPENDED.to_owned())),
            (false, _, Some(pause)) => ("paused", Some(pause)),
            (false, None, None) => ("running", overdue.or(timer)),
            (false, why, None) => ("compensating", overdue.or(why)),
        };
        let step = |(planned, progress): (&Step, &Progress)| {
            let events = || history.iter().filter(|it| it.step.as_ref() == Some(&planned.name));
            let dropped = || events().find(|it| it.event == "output-dropped")?.why.clone();
            let has_ended =
                matches!(progress.state, StepState::Done { .. } | StepState::Refused | StepState::Undone);
            StepStatus {
                name: planned.name.clone(),
                service: match planned.has_action() {
                    true => participant_name(state.registry(), planned.service),
                    false => String::new(),
                },
                state: match progress.paused {
                    Some(PauseReason::Timer) => "started",
                    Some(_) => "paused",
                    None => step_state(&progress.state),
                },
                service_id: planned.has_action().then_some(planned.service),
                is_stuck: progress.is_stuck(),
                is_compensating: matches!(progress.state, StepState::Undoing { .. }),
                began: events().next().map(|it| it.time),
                ended: events().next_back().filter(|_| has_ended).map(|it| it.time),
                after: planned.after.clone(),
                output: progress.state.output().filter(|_| !planned.wait.is_timer()).cloned(),
                attempts: progress.attempts,
                error: progress.failure.as_ref().map(|failure| failure.why().to_owned()).or_else(dropped),
            }
        };
        let steps = steps().map(step).collect();
        let is_stuck = saga.steps.iter().any(Progress::is_stuck);
        Some(SagaStatus {
            saga: id,
            label,
            user_created,
            order_id: Label::order_of(&saga.plan).map(|order| order.id),
            began: history.first()?.time,
            ended: history.last().filter(|_| saga.is_over).map(|it| it.time),
            state: name,
            is_stuck: is_stuck || saga.is_suspended,
            is_suspended: saga.is_suspended,
            origin: saga.origin.clone(),
            why,
            steps,
            history,
            replayed: Some(saga),
        })
    }
}

fn event(time: WallTime, record: SagaRecord, saga: &Saga) -> Option<SagaEvent> {
    let step = record.subject().1.and_then(|step| saga.plan.steps.get(step)).map(|step| step.name.clone());
    let mut attempt = None;
    let mut user = None;
    let (event, why) = match record {
        SagaRecord::Counted { .. } | SagaRecord::Tick { .. } | SagaRecord::Waiting { .. } => return None,
        SagaRecord::Began { .. } => ("began", None),
        SagaRecord::Started { .. } | SagaRecord::Paused { why: PauseReason::Timer, .. } => ("started", None),
        SagaRecord::Done { .. } => ("done", None),
        SagaRecord::Refused { .. } => ("refused", None),
        SagaRecord::Backward { why, .. } => ("compensating", Some(why)),
        SagaRecord::Undoing { .. } => ("undoing", None),
        SagaRecord::Undone { .. } => ("undone", None),
        SagaRecord::Attempted { attempt: number, failure, .. } => {
            attempt = Some((number, Some(failure.status()).filter(|status| *status != 0)));
            if failure == Failure::Pending {
                ("accepted", None)
            } else {
                ("failed", Some(failure.why().to_owned()))
            }
        }
        SagaRecord::OutputDropped { why, .. } => ("output-dropped", Some(why)),
        SagaRecord::Overdue { .. } => ("overdue", None),
        SagaRecord::Paused { why: PauseReason::Forward { why } | PauseReason::Backward { why }, .. } => {
            ("paused", Some(why))
        }
        SagaRecord::Paused { .. } => ("paused", None),
        SagaRecord::Intervened { by, what, .. } => {
            user = Some(by).filter(|by| !by.is_empty());
            ("intervened", Some(what.to_string()))
        }
        SagaRecord::Restored { origin, .. } => {
            ("restored", Some(format!("later events in {origin} may be lost")))
        }
        SagaRecord::Ended { .. } => ("ended", None),
    };
    let (attempt, status) = attempt.unzip();
    Some(SagaEvent { time, event, step, attempt, status: status.flatten(), user, why })
}

fn step_state(state: &StepState) -> &'static str {
    match state {
        StepState::Pending => "pending",
        StepState::Started => "started",
        StepState::Done { .. } => "done",
        StepState::Refused => "refused",
        StepState::Undoing { .. } => "undoing",
        StepState::Undone => "undone",
    }
}

fn explain_overdue((planned, progress): (&Step, &Progress)) -> String {
    let name = &planned.name;
    if let Some(Failure::InDoubt { why, .. }) = &progress.failure {
        return format!("{name} is in doubt at its service: {why}");
    }
    let last = progress.failure.as_ref().map_or("no response", Failure::why);
    format!("{name} is overdue and cannot be given up ({last}): repair its service, or resolve the step")
}

fn explain_pause((planned, progress): (&Step, &Progress)) -> Option<String> {
    let name = &planned.name;
    Some(match progress.paused.as_ref()? {
        PauseReason::Timer => return None,
        PauseReason::Planned if progress.is_overdue => format!(
            "{name} was not approved before its deadline, and the saga is not undone because its pivot may \
             have run: decide on the step or the saga"
        ),
        PauseReason::Planned => format!("{name} waits for approval"),
        PauseReason::Forward { why } => format!(
            "a step was refused ({why}), and the saga is not undone because its pivot may have run: fix the \
             cause, then retry the step"
        ),
        PauseReason::Backward { why } => {
            format!("a step could not be compensated ({why}): fix the cause, then retry the step")
        }
    })
}
