//! Messages between orchestrator and services, and durable records of the orchestrator.

use super::SagaId;
use super::interface::{Intervention, PauseReason};
use super::plan::Plan;
use crate::contract::Describe;
use crate::types::NodeId;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// Output of an earlier step, sent with an action or a compensation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Given {
    /// Name of the step.
    pub step: String,
    /// Its output.
    pub output: Bytes,
}

crate::wire_format!(struct Given { step, output });

/// The floor of one service. It names the service, because several may keep their records in one place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ServiceFloor {
    /// The service.
    pub service: NodeId,
    /// All sagas below this one that have a step at the service are finished.
    pub saga: SagaId,
}

crate::wire_format!(struct ServiceFloor { service, saga });

impl ServiceFloor {
    /// A floor that lets no service forget anything.
    pub const LOWEST: ServiceFloor = ServiceFloor { service: NodeId(0), saga: SagaId(0) };
}

/// Reason why a service did not do what was requested.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// The service's decision for all attempts: none has taken effect. If the refusal is final it is durable,
    /// and a repeated request gets the same answer.
    Refused {
        /// Status code of the response, or 0 if the service has none.
        status: u64,
        /// Reason, for people.
        why: String,
    },
    /// A temporary error. The request may have been carried out.
    Error {
        /// Status code of the response, or 0 if there was none.
        status: u64,
        /// Reason, for people.
        why: String,
    },
    /// The service has accepted the request, and reports the result later. The request is also repeated
    /// after each timeout, because a report can be lost.
    Pending,
    /// A temporary error, with a request for a pause. The request may have been carried out.
    Throttled {
        /// Status code of the response.
        status: u64,
        /// Reason, for people.
        why: String,
        /// Minimum pause before the next attempt, in milliseconds.
        retry_after_ms: u64,
    },
    /// The service cannot tell if the request has taken effect, and needs an operator. The step is stuck and
    /// is never given up. The request is still repeated, because the service may learn the outcome.
    InDoubt {
        /// Status code of the response.
        status: u64,
        /// Reason, for people.
        why: String,
    },
    /// This attempt was refused, and has had no effect. That says nothing about earlier attempts, because a
    /// proxy or a framework may have answered instead of the service. Records never contain this variant.
    Rejected {
        /// Status code of the response, or 0 if the request could not be made. It is [`Failure::ACCEPTED`]
        /// for a reported result, which answers all attempts that the service has accepted.
        status: u64,
        /// Reason, for people.
        why: String,
        /// Pause after which the response asks for another attempt, in milliseconds.
        retry_after_ms: Option<u64>,
    },
    /// This attempt has not reached the service. Records never contain this variant.
    Unsent {
        /// Reason, for people.
        why: String,
    },
}

crate::wire_format!(enum Failure {
    1 => Refused { status, why },
    2 => Error { status, why },
    3 => Pending,
    4 => Throttled { status, why, retry_after_ms },
    5 => InDoubt { status, why },
    6 => Rejected { status, why, retry_after_ms },
    7 => Unsent { why },
});

impl Failure {
    /// Status code of [`Failure::Pending`].
    pub const ACCEPTED: u64 = 202;

    /// Creates a refusal without a status code.
    pub fn refused(why: impl Into<String>) -> Failure {
        Failure::Refused { status: 0, why: why.into() }
    }

    /// Creates a refusal of one attempt, without a status code.
    pub fn rejected(why: impl Into<String>) -> Failure {
        Failure::Rejected { status: 0, why: why.into(), retry_after_ms: None }
    }

    /// Creates a temporary error without a status code.
    pub fn error(why: impl Into<String>) -> Failure {
        Failure::Error { status: 0, why: why.into() }
    }

    /// Returns the status code, or 0 if there is none.
    pub fn status(&self) -> u64 {
        match self {
            Failure::Refused { status, .. }
            | Failure::Error { status, .. }
            | Failure::Throttled { status, .. }
            | Failure::InDoubt { status, .. }
            | Failure::Rejected { status, .. } => *status,
            Failure::Pending => Failure::ACCEPTED,
            Failure::Unsent { .. } => 0,
        }
    }

    /// Returns the reason, for people.
    pub fn why(&self) -> &str {
        match self {
            Failure::Refused { why, .. }
            | Failure::Error { why, .. }
            | Failure::Throttled { why, .. }
            | Failure::InDoubt { why, .. }
            | Failure::Rejected { why, .. }
            | Failure::Unsent { why } => why,
            Failure::Pending => "the service has accepted the request, and has not reported its result",
        }
    }
}

/// A message between orchestrator and services.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Orchestrator to service: requests the action of a step.
    Act {
        /// All sagas below this one are finished.
        floor: SagaId,
        /// The floor of the receiver alone.
        service_floor: ServiceFloor,
        /// The saga.
        saga: SagaId,
        /// The step. Together with the saga it is the idempotency key.
        step: String,
        /// The action, in the service's encoding.
        work: Bytes,
        /// Outputs of earlier steps.
        given: Vec<Given>,
        /// True if a refusal must be final. It is false after the pivot, because a person may make the step
        /// possible.
        is_final: bool,
    },
    /// Orchestrator to service: requests the compensation of a step. The step must never act after that.
    Compensate {
        /// All sagas below this one are finished.
        floor: SagaId,
        /// The floor of the receiver alone.
        service_floor: ServiceFloor,
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// The compensation, in the service's encoding.
        work: Bytes,
        /// Outputs of the earlier steps, and of this step unless it was given up without an answer.
        given: Vec<Given>,
    },
    /// Service to orchestrator: the step has acted.
    Acted {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// Its output.
        output: Bytes,
    },
    /// Service to orchestrator: the step has acted, but its output cannot be used.
    ActedWithoutOutput {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// Reason, for people.
        why: String,
        /// Value that later steps receive instead.
        substitute: Bytes,
    },
    /// Service to orchestrator: the step is compensated, or has not acted and never will.
    Compensated {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
    },
    /// Service to orchestrator: an action or a compensation was not done.
    Failed {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// True for a compensation.
        is_compensation: bool,
        /// Reason.
        failure: Failure,
    },
}

crate::wire_format!(enum Message {
    1 => Act { floor, service_floor, saga, step, work, given, is_final },
    2 => Compensate { floor, service_floor, saga, step, work, given },
    3 => Acted { saga, step, output },
    4 => Compensated { saga, step },
    5 => Failed { saga, step, is_compensation, failure },
    6 => ActedWithoutOutput { saga, step, why, substitute },
});

impl Message {
    /// Returns the saga and the name of the step.
    pub fn step(&self) -> (SagaId, &str) {
        match self {
            Message::Act { saga, step, .. }
            | Message::Compensate { saga, step, .. }
            | Message::Acted { saga, step, .. }
            | Message::ActedWithoutOutput { saga, step, .. }
            | Message::Compensated { saga, step }
            | Message::Failed { saga, step, .. } => (*saga, step),
        }
    }
}

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::Act { .. } => "Act",
            Message::Compensate { .. } => "Compensate",
            Message::Acted { .. } | Message::ActedWithoutOutput { .. } => "Acted",
            Message::Compensated { .. } => "Compensated",
            Message::Failed { .. } => "Failed",
        }
    }

    fn detail(&self) -> String {
        let (saga, step) = self.step();
        match self {
            Message::Failed { failure, .. } => format!("{saga} {step}: {}", failure.why()),
            _ => format!("{saga} {step}"),
        }
    }
}

/// Durable record of an orchestrator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SagaRecord {
    /// A saga has started.
    Began {
        /// Id of the saga.
        saga: SagaId,
        /// Its plan.
        plan: Plan,
    },
    /// A step is started. From now on it may have acted.
    Started {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
    },
    /// A step has acted.
    Done {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
        /// Its output.
        output: Bytes,
    },
    /// A step was refused and has not acted.
    Refused {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
    },
    /// The saga is being compensated.
    Backward {
        /// The saga.
        saga: SagaId,
        /// Reason, for people.
        why: String,
    },
    /// A step is compensated.
    Undone {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
    },
    /// The compensation of a step is started.
    Undoing {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
    },
    /// An attempt has failed. Only some of a long series are recorded.
    Attempted {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
        /// Number of the attempt, from 1.
        attempt: u64,
        /// The result.
        failure: Failure,
    },
    /// The output of a step was replaced, because it cannot be used.
    OutputDropped {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
        /// Reason, for people.
        why: String,
    },
    /// A step that cannot be given up has passed its deadline.
    Overdue {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
    },
    /// A step waits for a person.
    Paused {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
        /// Reason.
        why: PauseReason,
    },
    /// An operator has intervened. Further records describe the consequences.
    Intervened {
        /// The saga.
        saga: SagaId,
        /// Name of the operator.
        by: String,
        /// The change.
        what: Intervention,
    },
    /// Later records of the saga may be lost, so it is suspended. Only a host writes this record.
    Restored {
        /// The saga.
        saga: SagaId,
        /// Name under which services knew the orchestrator that has lost the records.
        origin: String,
    },
    /// The saga has ended: all steps have acted, or all are compensated.
    Ended {
        /// The saga.
        saga: SagaId,
    },
    /// Latest id that was used or skipped. Checkpoints contain it. A host writes it to skip the ids that lost
    /// records may have used.
    Counted {
        /// The latest id.
        saga: SagaId,
    },
    /// A reading of the orchestrator's clock. It belongs to no saga.
    Tick {
        /// Time that all incarnations have measured, in milliseconds.
        clock_ms: u64,
    },
    /// An action or a compensation was unfinished at a tick.
    Waiting {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
        /// Reading of the orchestrator's clock at which the deadline began to count.
        since_ms: u64,
    },
}

crate::wire_format!(enum SagaRecord {
    1 => Began { saga, plan },
    2 => Started { saga, step },
    3 => Done { saga, step, output },
    4 => Refused { saga, step },
    5 => Backward { saga, why },
    6 => Undone { saga, step },
    7 => Intervened { saga, by, what },
    8 => Ended { saga },
    9 => Counted { saga },
    10 => Undoing { saga, step },
    11 => Attempted { saga, step, attempt, failure },
    12 => OutputDropped { saga, step, why },
    13 => Overdue { saga, step },
    14 => Paused { saga, step, why },
    15 => Restored { saga, origin },
    16 => Tick { clock_ms },
    17 => Waiting { saga, step, since_ms },
});

impl SagaRecord {
    /// Returns the saga, and the index of the step if the record has one. The saga of a tick is zero.
    pub fn subject(&self) -> (SagaId, Option<usize>) {
        match self {
            SagaRecord::Began { saga, .. }
            | SagaRecord::Backward { saga, .. }
            | SagaRecord::Intervened { saga, .. }
            | SagaRecord::Restored { saga, .. }
            | SagaRecord::Ended { saga }
            | SagaRecord::Counted { saga } => (*saga, None),
            SagaRecord::Tick { .. } => (SagaId(0), None),
            SagaRecord::Started { saga, step }
            | SagaRecord::Done { saga, step, .. }
            | SagaRecord::Refused { saga, step }
            | SagaRecord::Undoing { saga, step }
            | SagaRecord::Undone { saga, step }
            | SagaRecord::Attempted { saga, step, .. }
            | SagaRecord::OutputDropped { saga, step, .. }
            | SagaRecord::Waiting { saga, step, .. }
            | SagaRecord::Overdue { saga, step }
            | SagaRecord::Paused { saga, step, .. } => (*saga, usize::try_from(*step).ok()),
        }
    }
}

impl Describe for SagaRecord {
    fn name(&self) -> &'static str {
        match self {
            SagaRecord::Began { .. } => "Began",
            SagaRecord::Started { .. } => "Started",
            SagaRecord::Done { .. } => "Done",
            SagaRecord::Refused { .. } => "Refused",
            SagaRecord::Backward { .. } => "Backward",
            SagaRecord::Undoing { .. } => "Undoing",
            SagaRecord::Undone { .. } => "Undone",
            SagaRecord::Attempted { .. } => "Attempted",
            SagaRecord::OutputDropped { .. } => "OutputDropped",
            SagaRecord::Overdue { .. } => "Overdue",
            SagaRecord::Paused { .. } => "Paused",
            SagaRecord::Intervened { .. } => "Intervened",
            SagaRecord::Restored { .. } => "Restored",
            SagaRecord::Ended { .. } => "Ended",
            SagaRecord::Counted { .. } => "Counted",
            SagaRecord::Tick { .. } => "Tick",
            SagaRecord::Waiting { .. } => "Waiting",
        }
    }

    fn detail(&self) -> String {
        match (self, self.subject()) {
            (SagaRecord::Began { plan, .. }, (saga, _)) => format!("{saga}, {} steps", plan.steps.len()),
            (SagaRecord::Backward { why, .. }, (saga, _)) => format!("{saga}: {why}"),
            (SagaRecord::Intervened { what, .. }, (saga, _)) => format!("{saga}: {what}"),
            (SagaRecord::Tick { clock_ms }, _) => format!("{clock_ms} ms"),
            (_, (saga, Some(step))) => format!("{saga} step {step}"),
            (_, (saga, None)) => format!("{saga}"),
        }
    }
}
