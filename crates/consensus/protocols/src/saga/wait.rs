//! Steps that wait for a time or for a person.
//!
//! A wait begins when the earlier steps are done, and its step stays *pending* meanwhile. So no service has
//! heard of the step, and the saga can be compensated even if that step is the pivot.
//!
//! Durations count on the orchestrator's [clock](super::clock), so they can end late, but never early. Only
//! [`Wait::Until`] depends on a wall clock. The orchestrator has none, and stores no reading of one: it
//! compares the time with those that its host [reports](super::Request::WallClock).

use super::plan::Retry;
use bytes::Bytes;
use core::time::Duration;

/// The event that a step waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Wait {
    /// The action starts at once.
    #[default]
    None,
    /// The action starts when a person has approved it.
    Person,
    /// Like [`Wait::Person`], but the approval must arrive within the step's [deadline](Retry::deadline). The
    /// action then has that time again.
    PersonInTime,
    /// The step has no action. An approval within its deadline completes it, and gives it its output.
    Approval,
    /// The step has no action and no output, and is done after a duration.
    For {
        /// The duration, at most 365 days.
        duration: Duration,
    },
    /// The step has no action and no output, and is done at a time.
    Until {
        /// Time since 1970, in milliseconds.
        time_ms: u64,
    },
}

// The first two have the bytes of the flag that the first release stored here.
crate::wire_format!(enum Wait {
    0 => None,
    1 => Person,
    2 => PersonInTime,
    3 => Approval,
    4 => For { duration },
    5 => Until { time_ms },
});

impl Wait {
    /// True if a person approves or refuses the step.
    pub fn needs_person(self) -> bool {
        matches!(self, Wait::Person | Wait::PersonInTime | Wait::Approval)
    }

    /// True if the step only lets time pass.
    pub fn is_timer(self) -> bool {
        matches!(self, Wait::For { .. } | Wait::Until { .. })
    }

    /// True if time ends the wait, unless a person does so first.
    pub fn is_timed(self) -> bool {
        !matches!(self, Wait::None | Wait::Person)
    }

    /// Returns the longest duration of the wait, if it is limited by one.
    pub(super) fn duration(self, retry: &Retry) -> Option<Duration> {
        match self {
            Wait::PersonInTime | Wait::Approval => Some(retry.deadline),
            Wait::For { duration } => Some(duration),
            Wait::None | Wait::Person | Wait::Until { .. } => None,
        }
    }
}

/// A person's decision about a step. It is final, and may precede the wait.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Decision {
    Approved { value: Bytes },
    Refused,
}
