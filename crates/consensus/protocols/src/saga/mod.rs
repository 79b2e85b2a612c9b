//! Sagas: long transactions as sequences of steps, each with a compensation that undoes it.
//!
//! # The idea
//!
//! A step *acts* on an independent system, immediately and visibly. It holds no locks. If a later step fails,
//! the *compensations* of the steps that have acted run in reverse order. An [`Orchestrator`] controls this
//! from durable records. So it can continue after a crash at any time, also on another member of a replicated
//! log.
//!
//! A [`Plan`] defines which step follows which. Steps without an order run in parallel. A step receives the
//! outputs of the steps that it follows. One step may be the *pivot*: all steps before it can be compensated.
//! After it nothing is compensated, and steps are retried until they succeed.
//!
//! # Why every saga ends with all steps done or all compensated
//!
//! 1. The *start* of a step is durable before its service hears of it. So every later incarnation of the
//!    orchestrator knows which steps may have acted.
//! 2. **A timeout is not a failure.** A request without an answer is repeated. A step that is given up
//!    without an answer may have acted, so it is compensated. **An unknown outcome stays unknown** until
//!    the service's [stored decision](Failure::Refused) or a compensation answers for all attempts. The
//!    [refusal of one attempt](Failure::Rejected) shows that the step has not acted only if no other attempt
//!    can have, and a new incarnation assumes that its predecessor has made one.
//! 3. A service remembers its answers by saga and step. This covers three cases. A
//!    *compensation without an action* does nothing, but leaves a record. An *action after its compensation*
//!    finds that record and is refused. A *duplicate* gets the first answer. A service may forget a saga when
//!    the orchestrator's floor has passed it: no saga begins below the floor. Each service also has a floor
//!    of its own, which only the sagas with a step there hold back.
//! 4. A plan is checked before it starts. It has no cycle, every step before the pivot has a compensation,
//!    and every step comes before or after the pivot. A failure after the pivot, and a refused compensation,
//!    do not end the saga: it waits for a person.
//!
//! # Failing services
//!
//! Each step has its own timeout, backoff and deadline ([`Retry`]). Each service has its own [`Limits`], so a
//! service that is down delays only the sagas that use it. An operator can end every wait with an
//! [`Intervention`], which is recorded with the saga.
//!
//! # Time and people
//!
//! A step can [`Wait`] for a time or for an approval. A person's decision is a record like any other, so the
//! first one counts, even if it arrives before the step waits. A refusal or a missed deadline compensates the
//! saga. After the pivot that is impossible, so the step becomes overdue and keeps waiting.
//!
//! # Lost records
//!
//! Rule 1 no longer holds if the records come from a backup: steps may have acted or been compensated since.
//! The host then adds [`SagaRecord::Restored`], which *suspends* the saga until an operator resumes or
//! cancels it. Rule 3 makes it safe to repeat requests. If such a saga is compensated, so are all steps
//! before the pivot, even those that seem not to have started.
//!
//! # No isolation
//!
//! Others see intermediate states, such as money that has left one bank and not arrived at the other, or
//! money that will be taken back. A compensation may be refused because somebody has spent the money in the
//! meantime.
//!
//! # Source
//!
//! Garcia-Molina and Salem, *Sagas*, SIGMOD 1987: section 2 for compensation, section 5 for forward and
//! backward recovery, section 7 for parallel sagas. Pivot and retriable steps are from Mehrotra, Rastogi,
//! Korth and Silberschatz, *A Transaction Model for Multidatabase Systems*, 1992.
//!
//! # Limitations
//!
//! There are no nested sagas and no savepoints. A process with a damaged disk abstains.

mod clock;
mod flows;
mod interface;
mod interventions;
mod message;
mod orchestrator;
mod plan;
mod progress;
mod schedule;
mod wait;

pub use interface::{Config, Event, Intervention, Limits, Outcome, PauseReason, Refusal, Request};
pub use message::{Failure, Given, Message, SagaRecord, ServiceFloor};
pub use orchestrator::Orchestrator;
pub use plan::{Plan, PlanError, Retry, STEPS_MAX, Step};
pub use progress::{Progress, Saga, StepState};
pub use schedule::Load;
pub use wait::Wait;

use core::fmt;

/// Id of a saga, numbered by its orchestrator from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SagaId(pub u64);

impl crate::wire::Wire for SagaId {
    fn encode(&self, out: &mut crate::wire::Output) {
        self.0.encode(out);
    }

    fn decode(input: &mut crate::wire::Reader) -> Result<SagaId, crate::wire::DecodeError> {
        Ok(SagaId(input.varint("saga")?))
    }
}

impl fmt::Display for SagaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{}", self.0)
    }
}
