//! Sagas for display, and the orchestrator's calls to services.

use super::{StepCall, participant_name};
use crate::Registry;
use bytes::Bytes;
use synod_protocols::saga::{Failure, Message, Orchestrator, PauseReason, SagaId, StepState};
use synod_protocols::{NodeId, Wire};

/// A saga's state, for display.
#[derive(Clone, Debug)]
pub struct SagaStatus {
    /// The saga.
    pub saga: SagaId,
    /// Name that its client gave it.
    pub name: String,
    /// User who started it. Empty if there was none.
    pub user: String,
    /// `running`, `compensating`, `paused`, `done` or `compensated`.
    pub state: &'static str,
    /// Reason for the compensation or the pause.
    pub why: Option<String>,
    /// The steps, in the order of the plan.
    pub steps: Vec<StepStatus>,
}

impl SagaStatus {
    /// True if the saga has not ended.
    pub fn is_open(&self) -> bool {
        !matches!(self.state, "done" | "compensated")
    }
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
    /// Number of attempts since the service's last response.
    pub attempts: u32,
}

/// Encodes the action or compensation of a step: the saga's name and user, and the work for the service.
pub fn saga_work(saga: &str, user: &str, work: Bytes) -> Bytes {
    ((saga.to_owned(), user.to_owned()), work).to_bytes()
}

impl StepCall {
    /// Returns the call that a message makes, if it is an action or a compensation.
    pub(super) fn of(service: NodeId, message: &Message) -> Option<StepCall> {
        let (Message::Act { saga, step, .. } | Message::Compensate { saga, step, .. }) = message else {
            return None;
        };
        let is_compensation = matches!(message, Message::Compensate { .. });
        Some(StepCall { service, saga: *saga, step: step.clone(), is_compensation })
    }

    /// Returns the answer for a service that was removed. Effects of earlier steps are gone or out of reach.
    pub fn unregistered(&self) -> Message {
        self.failed(Failure::Refused { why: "the service is no longer registered".into() })
    }

    pub(super) fn failed(&self, failure: Failure) -> Message {
        let StepCall { saga, step, is_compensation, .. } = self.clone();
        Message::Failed { saga, step, is_compensation, failure }
    }
}

/// Removes the saga's name and user from the work, because services expect the work alone.
pub(super) fn strip_owner(message: &mut Message) {
    if let Message::Act { work, .. } | Message::Compensate { work, .. } = message {
        *work = decode_work(work).1;
    }
}

/// Lists all open sagas, and the latest finished ones.
pub(super) fn list(orchestrator: Option<&Orchestrator>, registry: &Registry) -> Vec<SagaStatus> {
    let sagas = orchestrator.into_iter().flat_map(Orchestrator::shown).map(|shown| {
        let steps = shown.plan.steps.iter().zip(&shown.steps);
        let steps: Vec<StepStatus> = steps
            .map(|(planned, (state, paused, attempts))| StepStatus {
                name: planned.name.clone(),
                service: participant_name(registry, planned.service),
                state: if paused.is_some() { "paused" } else { step_state(state) },
                after: planned.after.clone(),
                output: state.output().cloned(),
                attempts: *attempts,
            })
            .collect();
        let pause = shown.steps.iter().find_map(|(_, paused, _)| paused.map(pause));
        let (state, why) = match (shown.is_over, shown.backward, pause) {
            (true, None, _) => ("done", None),
            (true, Some(why), _) => ("compensated", Some(why.to_owned())),
            (false, _, Some(pause)) => ("paused", Some(pause)),
            (false, None, None) => ("running", None),
            (false, Some(why), None) => ("compensating", Some(why.to_owned())),
        };
        let called = shown.plan.steps.first().map(|step| decode_work(&step.action).0);
        let (name, user) = called.unwrap_or_default();
        SagaStatus { saga: shown.saga, name, user, state, why, steps }
    });
    sagas.collect()
}

/// Decodes the result of [`saga_work`].
fn decode_work(work: &Bytes) -> ((String, String), Bytes) {
    Wire::from_bytes(work.clone()).unwrap_or_default()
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

fn pause(why: &PauseReason) -> String {
    match why {
        PauseReason::Planned => "the saga's plan says that a person starts this step: resume it".to_owned(),
        PauseReason::Forward(why) => {
            format!(
                "a step after the pivot was refused ({why}), and the saga can no longer be undone: fix the \
                 cause, then resume the step"
            )
        }
        PauseReason::Backward(why) => {
            format!("a step could not be compensated ({why}): fix the cause, then resume the step")
        }
    }
}
