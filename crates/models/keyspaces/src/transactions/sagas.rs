//! Sagas for display. Every member can read them from its state.

use super::participant_name;
use crate::{History, Keyspaces, Label};
use bytes::Bytes;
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
    /// All that has happened, in order. It begins with the event `began`.
    pub history: Vec<SagaEvent>,
}

/// A step's state, for display.
#[derive(Clone, Debug)]
pub struct StepStatus {
    /// Name of the step.
    pub name: String,
    /// Name of its service.
    pub service: String,
    /// `pending`, `started`, `done`, `refused`, `undoing`, `undone` or `paused`.
    pub state: &'static str,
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
        self.state.as_deref().is_none_or(has_state)
            && self.name.as_deref().is_none_or(|name| saga.label.name == name)
            && self.user.as_deref().is_none_or(|user| saga.label.user == user)
            && self
                .service
                .as_deref()
                .is_none_or(|service| saga.steps.iter().any(|step| step.service == service))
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
        let only_open = self.state.as_deref().is_some_and(|state| !matches!(state, "done" | "compensated"));
        let mut page = Vec::new();
        let mut examined = 0;
        let mut bytes = 0;
        while let Some(id) = state.saga_below(below, only_open)? {
            if page.len() >= limit || examined >= EXAMINED_MAX || bytes >= EXAMINED_BYTES_MAX {
                return Ok((page, Some(below)));
            }
            let history = state.saga_history(id)?;
            bytes += history.iter().map(|(_, record)| size_of_record(record)).sum::<usize>();
            page.extend(SagaStatus::of(id, history, state).filter(|saga| self.selects(saga)));
            (below, examined) = (id, examined + 1);
        }
        Ok((page, None))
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
        Ok(SagaStatus::of(saga, state.saga_history(saga)?, state))
    }

    /// True if the saga has not ended.
    pub fn is_open(&self) -> bool {
        OPEN_STATES.contains(&self.state)
    }

    fn of(id: SagaId, history: History, state: &Keyspaces) -> Option<SagaStatus> {
        let saga = Saga::replay(history.iter().map(|(_, record)| record.clone()))?;
        let history: Vec<_> =
            history.into_iter().filter_map(|(time, record)| event(time, record, &saga)).collect();
        let (label, user_created) = Label::with_owner(&saga.plan);
        let steps = || saga.plan.steps.iter().zip(&saga.steps);
        let pause = saga.steps.iter().find_map(|progress| progress.paused.as_ref().map(explain_pause));
        let overdue = steps().find(|(_, progress)| progress.is_overdue).map(explain_overdue);
        let (name, why) = match (saga.is_over, saga.backward.clone(), pause) {
            (true, None, _) => ("done", None),
            (true, why, _) => ("compensated", why),
            _ if saga.is_suspended => ("paused", Some(SUSPENDED.to_owned())),
            (false, _, Some(pause)) => ("paused", Some(pause)),
            (false, None, None) => ("running", overdue),
            (false, why, None) => ("compensating", overdue.or(why)),
        };
        let step = |(planned, progress): (&Step, &Progress)| {
            let is_dropped =
                |it: &&SagaEvent| it.event == "output-dropped" && it.step.as_ref() == Some(&planned.name);
            let dropped = || history.iter().find(is_dropped)?.why.clone();
            StepStatus {
                name: planned.name.clone(),
                service: participant_name(state.registry(), planned.service),
                state: if progress.paused.is_some() { "paused" } else { step_state(&progress.state) },
                after: planned.after.clone(),
                output: progress.state.output().cloned(),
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
            state: name,
            is_stuck: is_stuck || saga.is_suspended,
            is_suspended: saga.is_suspended,
            origin: saga.origin,
            why,
            steps,
            history,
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
        SagaRecord::Started { .. } => ("started", None),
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

fn explain_pause(why: &PauseReason) -> String {
    match why {
        PauseReason::Planned => "the saga's plan says that a person starts this step: resume it".to_owned(),
        PauseReason::Forward { why } => format!(
            "a step was refused ({why}), and the saga is not undone because its pivot may have run: fix the \
             cause, then resume the step"
        ),
        PauseReason::Backward { why } => {
            format!("a step could not be compensated ({why}): fix the cause, then resume the step")
        }
    }
}
