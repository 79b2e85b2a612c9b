//! Plans of sagas, and their validation.

use super::wait::Wait;
use crate::types::NodeId;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use core::time::Duration;
use litemap::LiteMap;

/// Maximum number of steps of one saga.
pub const STEPS_MAX: usize = 64;
/// Longest pause, deadline or wait.
const SPAN_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The steps of a saga. Their order in the list has no meaning; [`Step::after`] defines the order of
/// execution.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan {
    /// The steps.
    pub steps: Vec<Step>,
    /// Data that the host stores with the saga, such as its name and its user.
    pub label: Bytes,
}

crate::wire_format!(struct Plan { steps, label });

/// A step of a saga.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Step {
    /// Unique name.
    pub name: String,
    /// Service that carries out the step. A step without an action only counts against its limits.
    pub service: NodeId,
    /// The action, in the service's encoding.
    pub action: Bytes,
    /// The compensation, in the service's encoding. Not needed after the pivot.
    pub compensation: Option<Bytes>,
    /// Names of the steps that must be done first. The step receives their outputs.
    pub after: Vec<String>,
    /// True for the pivot: once it is done the saga cannot be compensated any more. At most one step.
    pub is_pivot: bool,
    /// The event that the step waits for.
    pub wait: Wait,
    /// Timeouts of the action and of the compensation.
    pub retry: Retry,
}

crate::wire_format!(struct Step {
    name, service, action, compensation, after, is_pivot, wait, retry
});

/// Timeouts of a step. They are stored in whole milliseconds, and range from 1 ms to their maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Retry {
    /// Time after which an attempt without an answer has failed. Default 30 s, at most 10 min.
    pub timeout: Duration,
    /// Pause after the first failed attempt. It doubles with each further one. Default 100 ms.
    pub backoff: Duration,
    /// Longest pause. Default 10 s.
    pub backoff_max: Duration,
    /// Time after which an unfinished action is given up and compensated. The pivot, later steps and
    /// compensations are never given up: they count as overdue, and continue. The time survives restarts with
    /// [`Config::tick`](super::Config::tick). Default 10 min, at most 365 days.
    pub deadline: Duration,
}

impl Default for Retry {
    fn default() -> Retry {
        Retry {
            timeout: Duration::from_secs(30),
            backoff: Duration::from_millis(100),
            backoff_max: Duration::from_secs(10),
            deadline: Duration::from_secs(600),
        }
    }
}

impl Retry {
    /// Returns the pause after this number of failed attempts, from 1.
    pub(super) fn pause(&self, attempts: u32) -> Duration {
        let factor = 1 << attempts.saturating_sub(1).min(31);
        self.backoff.saturating_mul(factor).min(self.backoff_max.max(self.backoff))
    }

    fn is_in_range(&self) -> bool {
        let least = Duration::from_millis(1);
        (least..=Duration::from_secs(600)).contains(&self.timeout)
            && [self.backoff, self.backoff_max, self.deadline]
                .iter()
                .all(|span| (least..=SPAN_MAX).contains(span))
    }
}

crate::wire_format!(struct Retry { timeout, backoff, backoff_max, deadline });

impl Step {
    /// Creates a step with a compensation that can start at once.
    pub fn new(name: &str, service: NodeId, action: Bytes, compensation: Bytes) -> Step {
        Step {
            name: name.into(),
            service,
            action,
            compensation: Some(compensation),
            after: Vec::new(),
            is_pivot: false,
            wait: Wait::None,
            retry: Retry::default(),
        }
    }

    /// Returns the step with these steps as predecessors.
    pub fn after(mut self, steps: &[&str]) -> Step {
        self.after = steps.iter().map(|step| String::from(*step)).collect();
        self
    }

    /// False if the step only waits. Its action and compensation are then ignored.
    pub fn has_action(&self) -> bool {
        matches!(self.wait, Wait::None | Wait::Person | Wait::PersonInTime)
    }

    fn is_in_range(&self) -> bool {
        self.retry.is_in_range() && self.wait.duration(&self.retry).is_none_or(|span| span <= SPAN_MAX)
    }
}

/// Reason for an invalid plan.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PlanError {
    /// The plan has no steps, or more than [`STEPS_MAX`].
    Size,
    /// Two steps have this name.
    Duplicate(String),
    /// A step follows one that does not exist.
    Unknown {
        /// The step.
        step: String,
        /// Name of the missing step.
        after: String,
    },
    /// These steps wait for each other.
    Cycle(Vec<String>),
    /// Two steps are marked as the pivot.
    TwoPivots(String, String),
    /// The step comes neither before nor after the pivot, so it is undefined whether it can be compensated.
    BesidePivot(String),
    /// The step comes before the pivot and has no compensation.
    NoCompensation(String),
    /// A timeout of this step is out of range.
    Retry(String),
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PlanError::Size => write!(f, "a saga has 1 to {STEPS_MAX} steps"),
            PlanError::Duplicate(name) => write!(f, "two steps are called {name}"),
            PlanError::Unknown { step, after } => {
                write!(f, "{step} comes after {after}, which is not a step")
            }
            PlanError::Cycle(names) => write!(f, "these steps wait for each other: {}", names.join(", ")),
            PlanError::TwoPivots(a, b) => write!(f, "both {a} and {b} are pivots"),
            PlanError::BesidePivot(name) => write!(f, "{name} must come before or after the pivot"),
            PlanError::NoCompensation(name) => {
                write!(f, "{name} has no compensation and is before the pivot")
            }
            PlanError::Retry(name) => write!(
                f,
                "{name} needs a timeout from 1 ms to 10 min, a backoff and a deadline from 1 ms to 365 days, \
                 and a wait of at most 365 days"
            ),
        }
    }
}

impl core::error::Error for PlanError {}

impl Plan {
    /// Creates a plan without a label.
    pub fn new(steps: Vec<Step>) -> Plan {
        Plan { steps, label: Bytes::new() }
    }

    /// Validates the plan. Returns, for each step, the indexes of the steps that it follows.
    ///
    /// # Errors
    /// [`PlanError`] if the plan is invalid.
    pub fn check(&self) -> Result<Vec<Vec<usize>>, PlanError> {
        if self.steps.is_empty() || self.steps.len() > STEPS_MAX {
            return Err(PlanError::Size);
        }
        if let Some(step) = self.steps.iter().find(|step| !step.is_in_range()) {
            return Err(PlanError::Retry(step.name.clone()));
        }
        let after = self.resolve()?;
        let order = topological(&after).map_err(|cycle| {
            PlanError::Cycle(cycle.into_iter().map(|step| self.steps[step].name.clone()).collect())
        })?;
        self.check_pivot(&after, &order)?;
        Ok(after)
    }

    /// Size of all actions and compensations, in bytes.
    pub fn work_bytes(&self) -> usize {
        self.steps
            .iter()
            .map(|step| step.action.len() + step.compensation.as_ref().map_or(0, Bytes::len))
            .sum()
    }

    /// Returns a copy that shares no buffer. A slice would keep its whole request or block in memory.
    pub(super) fn unshared(&self) -> Plan {
        let step = |step: &Step| Step {
            action: Bytes::copy_from_slice(&step.action),
            compensation: step.compensation.as_deref().map(Bytes::copy_from_slice),
            ..step.clone()
        };
        Plan { steps: self.steps.iter().map(step).collect(), label: Bytes::copy_from_slice(&self.label) }
    }

    fn resolve(&self) -> Result<Vec<Vec<usize>>, PlanError> {
        let mut places = LiteMap::new_vec();
        for (place, step) in self.steps.iter().enumerate() {
            if places.insert(&step.name, place).is_some() {
                return Err(PlanError::Duplicate(step.name.clone()));
            }
        }
        let resolve = |step: &Step| {
            let place = |name: &String| {
                let unknown = || PlanError::Unknown { step: step.name.clone(), after: name.clone() };
                places.get(name).copied().ok_or_else(unknown)
            };
            step.after.iter().map(place).collect()
        };
        self.steps.iter().map(resolve).collect()
    }

    fn check_pivot(&self, after: &[Vec<usize>], order: &[usize]) -> Result<(), PlanError> {
        let mut pivots = (0..self.steps.len()).filter(|step| self.steps[*step].is_pivot);
        let pivot = pivots.next();
        let second = pivots.next();
        let name = |step: usize| self.steps[step].name.clone();
        if let (Some(first), Some(second)) = (pivot, second) {
            return Err(PlanError::TwoPivots(name(first), name(second)));
        }
        // Find the steps that come after the pivot, and those that come before it, directly or indirectly.
        let mut is_later = vec![false; after.len()];
        let mut is_earlier = vec![false; after.len()];
        for step in order.iter().copied() {
            is_later[step] = after[step].iter().any(|before| Some(*before) == pivot || is_later[*before]);
        }
        for step in order.iter().rev().copied() {
            if Some(step) == pivot || is_earlier[step] {
                after[step].iter().for_each(|before| is_earlier[*before] = true);
            }
        }
        for step in 0..self.steps.len() {
            let is_pivot = Some(step) == pivot;
            if pivot.is_some() && !is_pivot && !is_later[step] && !is_earlier[step] {
                return Err(PlanError::BesidePivot(name(step)));
            }
            let lacks_compensation = self.steps[step].has_action() && self.steps[step].compensation.is_none();
            if !is_pivot && !is_later[step] && lacks_compensation {
                return Err(PlanError::NoCompensation(name(step)));
            }
        }
        Ok(())
    }
}

/// Sorts the steps topologically. If there is a cycle, returns the steps that cannot be ordered.
fn topological(after: &[Vec<usize>]) -> Result<Vec<usize>, Vec<usize>> {
    let mut order = Vec::new();
    let mut is_placed = vec![false; after.len()];
    loop {
        let is_free =
            |step: &usize| !is_placed[*step] && after[*step].iter().all(|before| is_placed[*before]);
        match (0..after.len()).find(is_free) {
            Some(step) => {
                is_placed[step] = true;
                order.push(step);
            }
            None if order.len() == after.len() => return Ok(order),
            None => return Err((0..after.len()).filter(|step| !is_placed[*step]).collect()),
        }
    }
}
