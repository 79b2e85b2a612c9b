//! Plans of sagas.
//!
//! Strings and bytes in a plan are always data. Only an [`Output`] refers to the output of an earlier step:
//!
//! ```
//! use synod_client::plan::{Operand, Operations, Output, Post, Saga};
//!
//! let post = |path: &str| Post { path: path.into(), body: Default::default() };
//! let ticket = Operand::from("ticket/").join(Output::new("pay/receipt"));
//!
//! let mut saga = Saga::new("booking");
//! saga.step("pay", "till", post("/charge")).compensation(post("/refund"));
//! saga.step("ticket", "train", Operations::new().put(ticket, "ann")).pivot();
//! ```

use crate::request::millis;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_api::sagas::{self, SagaRequest, StepOperation};

pub use synod_api::sagas::{Amount, Operand, Output, Piece, Post, Work};

/// The plan of a saga, for [`Client::start_saga`](crate::Client::start_saga).
#[derive(Clone, Debug, PartialEq)]
pub struct Saga(pub(crate) SagaRequest);

impl Saga {
    /// Creates an empty plan. The name is for lists, and need not be unique.
    pub fn new(name: &str) -> Saga {
        Saga(SagaRequest { name: name.to_owned(), ..SagaRequest::default() })
    }

    /// Adds a step after the previous one: a [`Post`] at an HTTP service, or [`Operations`] at a keyspace.
    pub fn step(&mut self, name: &str, service: &str, action: impl Into<Work>) -> Step<'_> {
        let action = action.into().into();
        self.push(name, sagas::Step { service: service.to_owned(), action, ..sagas::Step::default() })
    }

    /// Adds a step that waits for a duration of at most 365 days.
    pub fn wait(&mut self, name: &str, duration: Duration) -> Step<'_> {
        self.push(name, sagas::Step { wait_ms: Some(millis(duration)), ..sagas::Step::default() })
    }

    /// Adds a step that waits until the cluster's clock shows a time.
    pub fn wait_until(&mut self, name: &str, time: SystemTime) -> Step<'_> {
        let wait_until_ms = Some(millis(time.duration_since(UNIX_EPOCH).unwrap_or_default()));
        self.push(name, sagas::Step { wait_until_ms, ..sagas::Step::default() })
    }

    /// Adds a step that waits for an [approval](crate::Client::approve_saga_with), whose value is its output.
    /// A refusal or the deadline compensates the saga.
    pub fn approval(&mut self, name: &str, deadline: Duration) -> Step<'_> {
        let deadline_ms = Some(millis(deadline));
        self.push(name, sagas::Step { waits_for_person: true, deadline_ms, ..sagas::Step::default() })
    }

    fn push(&mut self, name: &str, step: sagas::Step) -> Step<'_> {
        let steps = &mut self.0.steps;
        let index = steps.len();
        steps.push(sagas::Step {
            name: name.to_owned(),
            after: steps.last().map(|previous| previous.name.clone()).into_iter().collect(),
            ..step
        });
        Step(&mut steps[index])
    }
}

/// Takes a plan in the form of the HTTP API.
impl From<SagaRequest> for Saga {
    fn from(request: SagaRequest) -> Saga {
        Saga(SagaRequest { order: None, ..request })
    }
}

/// The options of a step that was added to a plan.
#[derive(Debug)]
pub struct Step<'a>(&'a mut sagas::Step);

impl Step<'_> {
    /// Sets the work that undoes the action. Every step before the pivot needs one.
    pub fn compensation(&mut self, work: impl Into<Work>) -> &mut Self {
        self.0.compensation = Some(work.into().into());
        self
    }

    /// Lets the step follow these steps instead of the previous one. It can use only their outputs.
    pub fn after(&mut self, steps: &[&str]) -> &mut Self {
        self.0.after = steps.iter().map(|name| (*name).to_owned()).collect();
        self
    }

    /// Makes this the step after which the saga can no longer be undone.
    pub fn pivot(&mut self) -> &mut Self {
        self.0.pivot = true;
        self
    }

    /// Lets the step start only when somebody approves it. A [deadline](Step::deadline) also limits that
    /// wait.
    pub fn waits_for_person(&mut self) -> &mut Self {
        self.0.waits_for_person = true;
        self
    }

    /// Limits the time of one attempt. The default is 30 seconds.
    pub fn timeout(&mut self, timeout: Duration) -> &mut Self {
        self.0.timeout_ms = Some(millis(timeout));
        self
    }

    /// Sets the pause after the first failed attempt, and the limit up to which it doubles.
    pub fn backoff(&mut self, first: Duration, max: Duration) -> &mut Self {
        self.0.backoff_ms = Some(millis(first));
        self.0.backoff_max_ms = Some(millis(max));
        self
    }

    /// Limits the time of all attempts, after which the saga is compensated. The default is 10 minutes.
    pub fn deadline(&mut self, deadline: Duration) -> &mut Self {
        self.0.deadline_ms = Some(millis(deadline));
        self
    }
}

/// The work of a step at a keyspace. Its operations take effect together.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Operations(Vec<StepOperation>);

impl Operations {
    /// Creates an empty list.
    pub fn new() -> Operations {
        Operations::default()
    }

    /// Reads a key. The first value that a step reads is its output `STEP/0`, and so on.
    pub fn get(self, key: impl Into<Operand>) -> Operations {
        self.with(StepOperation::Get { key: key.into() })
    }

    /// Writes a key.
    pub fn put(self, key: impl Into<Operand>, value: impl Into<Operand>) -> Operations {
        self.with(StepOperation::Put { key: key.into(), value: value.into(), ttl_ms: None })
    }

    /// Writes a key that is deleted after `ttl`.
    pub fn put_with_ttl(
        self,
        key: impl Into<Operand>,
        value: impl Into<Operand>,
        ttl: Duration,
    ) -> Operations {
        self.with(StepOperation::Put { key: key.into(), value: value.into(), ttl_ms: Some(millis(ttl)) })
    }

    /// Deletes a key.
    pub fn delete(self, key: impl Into<Operand>) -> Operations {
        self.with(StepOperation::Delete { key: key.into() })
    }

    /// Refuses the step unless the key has this value.
    pub fn expect(self, key: impl Into<Operand>, value: impl Into<Operand>) -> Operations {
        self.with(StepOperation::Expect { key: key.into(), value: Some(value.into()) })
    }

    /// Refuses the step if the key exists.
    pub fn expect_absent(self, key: impl Into<Operand>) -> Operations {
        self.with(StepOperation::Expect { key: key.into(), value: None })
    }

    /// Adds to an existing number. To subtract an output, negate it: `-Output::new("take/0")`.
    pub fn add(self, key: impl Into<Operand>, by: impl Into<Amount>) -> Operations {
        self.with(StepOperation::Add { key: key.into(), by: by.into(), at_least: None })
    }

    /// Adds to an existing number, and refuses the step if the sum is less than `min`.
    pub fn add_at_least(self, key: impl Into<Operand>, by: impl Into<Amount>, min: u64) -> Operations {
        self.with(StepOperation::Add { key: key.into(), by: by.into(), at_least: Some(min) })
    }

    fn with(mut self, operation: StepOperation) -> Operations {
        self.0.push(operation);
        self
    }
}

impl From<Operations> for Work {
    fn from(operations: Operations) -> Work {
        Work::Ops(operations.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_an_output_becomes_a_reference() {
        let key = Operand::from("ticket/").join(Output::new("pay/receipt"));
        let operations = Operations::new().put(key, "${pay/card}").add("income", -Output::new("seat/0"));
        let expected = json!({"ops": [
            {"put": {"key": {"join": ["ticket/", {"output": "pay/receipt"}]}, "value": "${pay/card}"}},
            {"add": {"key": "income", "by": {"output": "seat/0", "negated": true}}},
        ]});
        assert_eq!(json!(Work::from(operations)), expected);
    }
}
