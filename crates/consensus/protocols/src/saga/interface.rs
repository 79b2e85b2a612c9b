//! Configuration, requests and events of an orchestrator.

use super::SagaId;
use super::message::{Message, SagaRecord};
use super::plan::{Plan, PlanError};
use crate::log::Ticket;
use crate::types::NodeId;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use core::time::Duration;

/// Configuration of an orchestrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Config {
    /// True if the host stores the records of each saga separately. It then passes the unfinished sagas with
    /// [`Request::Load`] after each start, and checkpoints contain only the latest id. Default false.
    pub is_kept: bool,
    /// Interval at which the elapsed time is recorded while a step waits. A restart then extends deadlines by
    /// at most this interval and the downtime. By default, deadlines begin again with each start.
    pub tick: Option<Duration>,
    /// Limits.
    pub limits: Limits,
}

/// Limits of an orchestrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Unfinished sagas with a step at one service. Further ones are refused. Default 200,000.
    pub sagas_max: usize,
    /// Bytes of the work and the outputs of those sagas. Further ones are refused. Default 256 MiB.
    pub bytes_max: usize,
    /// Concurrent requests to one service. Steps with one name may have three quarters of them, and retries
    /// count apart from first attempts. Further ones wait. Default 256.
    pub calls_max: usize,
    /// Bytes of all actions and compensations of one saga. Default 1 MiB.
    pub plan_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { sagas_max: 200_000, bytes_max: 256 << 20, calls_max: 256, plan_bytes_max: 1 << 20 }
    }
}

/// Requests of a host to an orchestrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Starts a saga.
    Begin {
        /// Returned with the id or the refusal.
        ticket: Ticket,
        /// Plan of the saga.
        plan: Plan,
    },
    /// Same as [`Request::Begin`], but the saga only gets its id and its room. A host that
    /// [keeps the records](Config::is_kept) can then store [`SagaRecord::Began`] together with other changes,
    /// until the next incarnation begins. It must send [`Request::Settle`] when it knows the result.
    Reserve {
        /// Returned with the id or the refusal.
        ticket: Ticket,
        /// Plan of the saga.
        plan: Plan,
    },
    /// Runs or drops a reserved saga. It has no answer.
    Settle {
        /// The saga.
        saga: SagaId,
        /// True if its beginning is stored, false if it never will be.
        has_begun: bool,
    },
    /// Changes the course of a saga.
    Intervene {
        /// Returned with the answer.
        ticket: Ticket,
        /// The saga.
        saga: SagaId,
        /// Name of the operator, for the saga's history.
        by: String,
        /// The change.
        what: Intervention,
    },
    /// Passes the late result of a request that was answered by [`Failure::Pending`](super::Failure). It is
    /// confirmed when it is durable, or if it no longer matters.
    Report {
        /// Returned with the answer.
        ticket: Ticket,
        /// The service.
        from: NodeId,
        /// The result.
        message: Message,
    },
    /// Continues unfinished sagas, see [`Config::is_kept`]. It has no answer.
    Load {
        /// All records of some sagas, in their order.
        records: Vec<SagaRecord>,
        /// True if no further sagas follow.
        is_last: bool,
    },
    /// Reports the time for steps that wait [until one](super::Wait::Until). It has no answer.
    WallClock {
        /// Time since 1970 that has certainly been reached, in milliseconds.
        time_ms: u64,
    },
}

/// An operator's change to a saga.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Intervention {
    /// Compensates the saga, unless the pivot was started.
    Cancel,
    /// Repeats the unfinished action or compensation of a step at once, or approves an action that waits.
    Resume {
        /// Name of the step.
        step: String,
    },
    /// States that an unfinished action has taken effect. The saga continues.
    Done {
        /// Name of the step.
        step: String,
        /// Its output.
        output: Bytes,
    },
    /// States that a step with an unfinished action or compensation has no effect, and never will. The other
    /// steps are compensated. Refused after the pivot.
    Undone {
        /// Name of the step.
        step: String,
    },
    /// Lets a [suspended](super::Saga::is_suspended) saga continue, without approving a step. `Cancel` and
    /// `Resume` end a suspension too.
    Continue,
    /// Approves a step that waits for a person, or will. It does not end a suspension.
    Approve {
        /// Name of the step.
        step: String,
        /// Output of a step without an action. Empty for one with an action.
        value: Bytes,
    },
    /// Refuses such a step, which compensates the saga. Refused once the pivot may have started.
    Refuse {
        /// Name of the step.
        step: String,
        /// Reason, for people.
        why: String,
    },
    /// Lets the time of a step's wait run out, now or as soon as it begins: a timer ends, and an approval
    /// misses its deadline.
    SkipWait {
        /// Name of the step.
        step: String,
    },
}

crate::wire_format!(enum Intervention {
    1 => Cancel,
    2 => Resume { step },
    3 => Done { step, output },
    4 => Undone { step },
    5 => Continue,
    6 => Approve { step, value },
    7 => Refuse { step, why },
    8 => SkipWait { step },
});

impl Intervention {
    /// Returns the name of the step, unless the intervention is about the whole saga.
    pub fn step(&self) -> Option<&str> {
        match self {
            Intervention::Cancel | Intervention::Continue => None,
            Intervention::Resume { step }
            | Intervention::Done { step, .. }
            | Intervention::Undone { step }
            | Intervention::Approve { step, .. }
            | Intervention::Refuse { step, .. }
            | Intervention::SkipWait { step } => Some(step),
        }
    }
}

impl fmt::Display for Intervention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Intervention::Cancel => f.write_str("cancelled the saga"),
            Intervention::Continue => f.write_str("resumed the saga"),
            Intervention::Resume { step } => write!(f, "resumed {step}"),
            Intervention::Done { step, .. } => write!(f, "resolved {step} as done"),
            Intervention::Undone { step } => write!(f, "resolved {step} as undone"),
            Intervention::Approve { step, .. } => write!(f, "approved {step}"),
            Intervention::Refuse { step, why } => write!(f, "refused {step}: {why}"),
            Intervention::SkipWait { step } => write!(f, "skipped the wait of {step}"),
        }
    }
}

/// Events of an orchestrator for its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The saga has started, durably.
    Began {
        /// Ticket of the request.
        ticket: Ticket,
        /// Id of the saga.
        saga: SagaId,
    },
    /// The request was refused and changed nothing.
    Refused {
        /// Ticket of the request.
        ticket: Ticket,
        /// Reason.
        why: Refusal,
    },
    /// An intervention or a report was accepted.
    Agreed {
        /// Ticket of the request.
        ticket: Ticket,
    },
    /// A step waits for a person. The event is repeated after a restart.
    Paused {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// Reason.
        why: PauseReason,
    },
    /// The saga has ended.
    Ended {
        /// The saga.
        saga: SagaId,
        /// The outcome.
        outcome: Outcome,
    },
}

/// Reason for a refused request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The plan is invalid.
    Plan(PlanError),
    /// The disk is full. Retry later.
    Busy,
    /// This service has too many unfinished sagas. Retry later.
    Overloaded(NodeId),
    /// The plan is larger than the limit.
    Size,
    /// The saga or the step does not exist, or the saga has ended.
    Unknown,
    /// The pivot was started, the saga is already being compensated, or a person has decided otherwise.
    TooLate,
    /// The step is not in a state that the intervention applies to.
    NotPaused,
    /// The disk is damaged, so the state of the sagas is unknown.
    Damaged,
}

/// Reason why a step is paused.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PauseReason {
    /// The plan requires approval.
    Planned,
    /// The service refused the step after the pivot, when the saga cannot be compensated any more, or
    /// after a restore, when the pivot may have acted.
    Forward {
        /// The service's reason.
        why: String,
    },
    /// The service refused the compensation.
    Backward {
        /// The service's reason.
        why: String,
    },
    /// The step is a timer. It needs no person, and causes no [`Event::Paused`].
    Timer,
}

crate::wire_format!(enum PauseReason {
    1 => Planned,
    2 => Forward { why },
    3 => Backward { why },
    4 => Timer,
});

/// Outcome of a saga.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// All steps have acted.
    Done,
    /// All steps that had acted are compensated.
    Compensated {
        /// Reason.
        why: String,
    },
}

impl Request {
    /// Returns the ticket, if the request has an answer.
    pub fn ticket(&self) -> Option<Ticket> {
        match self {
            Request::Begin { ticket, .. }
            | Request::Reserve { ticket, .. }
            | Request::Intervene { ticket, .. }
            | Request::Report { ticket, .. } => Some(*ticket),
            Request::Load { .. } | Request::Settle { .. } | Request::WallClock { .. } => None,
        }
    }
}
