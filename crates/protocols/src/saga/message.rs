//! Messages between orchestrator and services, and durable records of the orchestrator.

use super::SagaId;
use super::plan::Plan;
use crate::contract::Describe;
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

/// Reason why a service did not do what was requested.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// The service refuses. If the refusal is final it is durable, and a repeated request gets the same
    /// answer.
    Refused {
        /// Reason, for people.
        why: String,
    },
    /// The service is temporarily unable to do it.
    Busy,
}

crate::wire_format!(enum Failure { 1 => Refused { why }, 2 => Busy });

/// A message between orchestrator and services.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Orchestrator to service: requests the action of a step.
    Act {
        /// All sagas below this one are finished.
        floor: SagaId,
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
    1 => Act { floor, saga, step, work, given, is_final },
    2 => Compensate { floor, saga, step, work, given },
    3 => Acted { saga, step, output },
    4 => Compensated { saga, step },
    5 => Failed { saga, step, is_compensation, failure },
});

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::Act { .. } => "Act",
            Message::Compensate { .. } => "Compensate",
            Message::Acted { .. } => "Acted",
            Message::Compensated { .. } => "Compensated",
            Message::Failed { .. } => "Failed",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::Act { saga, step, .. }
            | Message::Compensate { saga, step, .. }
            | Message::Acted { saga, step, .. }
            | Message::Compensated { saga, step } => format!("{saga} {step}"),
            Message::Failed { saga, step, failure: Failure::Busy, .. } => format!("{saga} {step}: busy"),
            Message::Failed { saga, step, failure: Failure::Refused { why }, .. } => {
                format!("{saga} {step}: {why}")
            }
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
    /// A person has approved a step.
    Agreed {
        /// The saga.
        saga: SagaId,
        /// Index of the step in the plan.
        step: u64,
    },
    /// The saga has ended: all steps have acted, or all are compensated.
    Ended {
        /// The saga.
        saga: SagaId,
    },
    /// Latest saga id, for checkpoints. That saga may be finished and forgotten.
    Counted {
        /// The latest saga.
        saga: SagaId,
    },
    /// Ids are skipped, because lost records may have used them. The host writes this record.
    Skipped {
        /// The last skipped id.
        saga: SagaId,
    },
}

crate::wire_format!(enum SagaRecord {
    1 => Began { saga, plan },
    2 => Started { saga, step },
    3 => Done { saga, step, output },
    4 => Refused { saga, step },
    5 => Backward { saga, why },
    6 => Undone { saga, step },
    7 => Agreed { saga, step },
    8 => Ended { saga },
    9 => Counted { saga },
    10 => Skipped { saga },
});

impl Describe for SagaRecord {
    fn name(&self) -> &'static str {
        match self {
            SagaRecord::Began { .. } => "Began",
            SagaRecord::Started { .. } => "Started",
            SagaRecord::Done { .. } => "Done",
            SagaRecord::Refused { .. } => "Refused",
            SagaRecord::Backward { .. } => "Backward",
            SagaRecord::Undone { .. } => "Undone",
            SagaRecord::Agreed { .. } => "Agreed",
            SagaRecord::Ended { .. } => "Ended",
            SagaRecord::Counted { .. } => "Counted",
            SagaRecord::Skipped { .. } => "Skipped",
        }
    }

    fn detail(&self) -> String {
        match self {
            SagaRecord::Began { saga, plan } => format!("{saga}, {} steps", plan.steps.len()),
            SagaRecord::Started { saga, step }
            | SagaRecord::Done { saga, step, .. }
            | SagaRecord::Refused { saga, step }
            | SagaRecord::Undone { saga, step }
            | SagaRecord::Agreed { saga, step } => format!("{saga} step {step}"),
            SagaRecord::Backward { saga, why } => format!("{saga}: {why}"),
            SagaRecord::Ended { saga } | SagaRecord::Counted { saga } | SagaRecord::Skipped { saga } => {
                format!("{saga}")
            }
        }
    }
}
