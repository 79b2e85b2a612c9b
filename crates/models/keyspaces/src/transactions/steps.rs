//! A keyspace on the log as a service for sagas.
//!
//! One log entry contains a step's operations, and stores a *mark* under the saga. A compensation works in
//! the same way. The marks handle the three anomalies of sagas:
//!
//! * A duplicate request finds the mark, and gets the first answer.
//! * A compensation without its action only leaves a mark.
//! * An action that arrives after its compensation finds that mark, and is refused.
//!
//! Work of a saga that has ended does nothing.
//!
//! The work is JSON as in the HTTP API. References to outputs of earlier steps ([`outputs`](super::outputs))
//! are replaced here.

use super::plan::check_op;
use super::{BadRequest, Problem, StepCall, ops, outputs};
use crate::state::Mark;
use crate::{Keyspaces, Once, text};
use bytes::Bytes;
use serde_json::Value;
use synod_protocols::commit::{Found, KeyOp, READ_BYTES_MAX};
use synod_protocols::saga::{Failure, Given, Message};
use synod_protocols::{Describe, Wire};
use synod_replica::model::ModelError;

/// The action or the compensation of a step, while a keyspace executes it.
#[derive(Debug)]
pub(super) struct KeyspaceStep {
    pub(super) call: StepCall,
    work: Bytes,
    given: Vec<Given>,
    /// Names of the saga's steps at keyspaces.
    at_keyspaces: Vec<String>,
    /// The condition of the step's entry.
    pub(super) once: Once,
    /// See [`Transaction::guard`](super::Transaction::guard).
    pub(super) guard: Bytes,
    /// See [`Label::user`](crate::Label::user).
    pub(super) user: String,
}

/// The next thing that the host must do for a step.
pub(super) enum Next {
    /// Execute these operations under [`KeyspaceStep::once`], and ask again unless they are refused.
    Run(Vec<KeyOp>),
    /// Answer the orchestrator. `None` if it needs no answer.
    Answer(Option<Message>),
}

impl KeyspaceStep {
    /// Creates the step for the message that `call` identifies.
    pub(super) fn new(
        call: StepCall,
        message: Message,
        at_keyspaces: Vec<String>,
        guard: Bytes,
        user: String,
    ) -> KeyspaceStep {
        let (work, given, once) = match message {
            Message::Act { saga, step, work, given, is_final, .. } => {
                (work, given, Once::Action { saga, step, is_final })
            }
            Message::Compensate { saga, step, work, given, .. } => {
                (work, given, Once::Compensation { saga, step, has_acted: false })
            }
            _ => unreachable!("a call is an action or a compensation"),
        };
        KeyspaceStep { call, work, given, at_keyspaces, once, guard, user }
    }

    /// Answers from the step's mark, or returns the work that sets it. Only marks of the applied state are
    /// reported, because only they are durable.
    pub(super) fn next(&mut self, state: &Keyspaces) -> Result<Next, ModelError> {
        let saga = self.call.saga;
        let step = self.call.step.clone();
        if !state.is_open_saga(saga)? {
            return Ok(Next::Answer(None));
        }
        let answer = |message| Next::Answer(Some(message));
        Ok(match (state.mark(saga, &step)?, &mut self.once) {
            (Some(Mark::Compensated), Once::Compensation { .. }) => {
                answer(Message::Compensated { saga, step })
            }
            (Some(Mark::Acted { answer: read }), Once::Compensation { has_acted, .. }) => {
                *has_acted = true;
                // The keyspace knows this output even if the orchestrator never received it.
                if !read.is_empty() {
                    self.given.retain(|given| given.step != step);
                    self.given.push(Given { step, output: output(&read) });
                }
                self.run()
            }
            (_, Once::Compensation { .. }) => Next::Run(Vec::new()),
            (Some(Mark::Acted { answer: read }), _) => {
                answer(Message::Acted { saga, step, output: output(&read) })
            }
            (Some(Mark::Refused { why }), _) => self.refuse(why.detail()),
            (Some(Mark::Compensated), _) => self.refuse("the step was already compensated".into()),
            (None, _) => self.run(),
        })
    }

    /// Invalid work needs no mark: a repeated request has the same work and the same outputs.
    fn run(&self) -> Next {
        operations(&self.work, &self.given, &self.at_keyspaces)
            .map_or_else(|error| self.refuse(error.why), Next::Run)
    }

    pub(super) fn refuse(&self, why: String) -> Next {
        Next::Answer(Some(self.call.failed(Failure::refused(why))))
    }
}

/// Parses the work and inserts the referenced outputs. An error is permanent.
fn operations(work: &Bytes, given: &[Given], at_keyspaces: &[String]) -> Result<Vec<KeyOp>, BadRequest> {
    let invalid = |_| BadRequest { code: Problem::Operation, why: "the work is invalid".into() };
    let ops: Vec<Value> = serde_json::from_slice(work).map_err(invalid)?;
    let ops = ops::read(&outputs::fill(&ops, given, at_keyspaces)?)?;
    // An inserted output may be an invalid key: empty, too long or reserved.
    ops.iter().try_for_each(check_op)?;
    Ok(ops)
}

/// Converts the values that a step has read to JSON, which later steps can use.
fn output(read: &Bytes) -> Bytes {
    let found = Vec::<Found>::from_bytes(read.clone()).unwrap_or_default();
    // An escaped control character has six bytes. The output must fit into an entry of the log.
    let mut forms = [text::shown, text::encoded].into_iter().map(|form| ops::shown(&found, form).to_string());
    forms.find(|text| text.len() <= 2 * READ_BYTES_MAX).map_or(Bytes::from("null"), Bytes::from)
}
