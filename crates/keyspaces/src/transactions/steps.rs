//! A keyspace on the log as a service for sagas.
//!
//! One log entry contains a step's operations and a *mark* that records the step. A compensation works in the
//! same way. Marks are internal keys of the keyspace, named by saga and step. They handle the three anomalies
//! of sagas:
//!
//! * A duplicate request finds the mark, and gets the first answer.
//! * A compensation without its action only leaves a mark.
//! * An action that arrives after its compensation finds that mark, and is refused.
//!
//! Later steps remove the marks of sagas below the orchestrator's floor. The floor is stored too, and sagas
//! below it are refused.
//!
//! The work is JSON as in the HTTP API. References to outputs of earlier steps ([`outputs`](super::outputs))
//! are replaced here.

use super::plan::check_key;
use super::{BadRequest, Ended, HostError, StepCall, ops, outputs};
use crate::text;
use crate::{KeyspaceId, Keyspaces};
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;
use synod_protocols::commit::{Decision, KeyOp, READ_BYTES_MAX, Refusal};
use synod_protocols::saga::{Failure, Given, Message, SagaId};
use synod_protocols::{Describe, Wire};

/// Key of the stored floor.
const FLOOR: &str = "\0saga-floor";
/// Key prefix of marks.
const MARKS: &str = "\0saga/";
/// Maximum number of old marks that one step removes.
const REMOVED_MAX: usize = 64;
/// Maximum number of immediate attempts, if another step changes the floor meanwhile. The answer is then
/// [`Failure::Busy`].
const ATTEMPTS_MAX: usize = 8;

/// For each keyspace, a key before which this member has found no marks. A scan from the beginning would have
/// to pass all removed ones.
pub(super) type Cursors = BTreeMap<KeyspaceId, String>;

/// The action or the compensation of a step, while a keyspace executes it.
#[derive(Debug)]
pub(super) struct KeyspaceStep {
    call: StepCall,
    floor: SagaId,
    work: Bytes,
    given: Vec<Given>,
    /// True if a refusal of the action is permanent.
    is_final: bool,
    attempts: usize,
    /// The marks that the current attempt has read.
    marks: Marks,
    /// True if the transaction in progress only stores a refusal.
    stores_refusal: bool,
}

/// The next thing that the host must do for a step.
pub(super) enum Next {
    /// Run a transaction with these operations, and pass its result to [`KeyspaceStep::on_result`].
    Run(Vec<KeyOp>),
    /// Answer the orchestrator. `None` if the outcome is unknown.
    Answer(Option<Message>),
}

/// Values of a step's marks.
#[derive(Debug, Default)]
struct Marks {
    floor: Option<Bytes>,
    acted: Option<Bytes>,
    refused: Option<Bytes>,
    undone: Option<Bytes>,
}

impl KeyspaceStep {
    /// Creates the step for the message that `call` identifies.
    pub(super) fn new(call: StepCall, message: Message) -> KeyspaceStep {
        let (floor, work, given, is_final) = match message {
            Message::Act { floor, work, given, is_final, .. } => (floor, work, given, is_final),
            Message::Compensate { floor, work, given, .. } => (floor, work, given, false),
            _ => unreachable!("a call is an action or a compensation"),
        };
        let marks = Marks::default();
        KeyspaceStep { call, floor, work, given, is_final, attempts: 0, marks, stores_refusal: false }
    }

    pub(super) fn call(&self) -> &StepCall {
        &self.call
    }

    /// Answers from the marks, or tries to set them. Only marks of the applied state are reported, because
    /// only they are durable.
    pub(super) fn attempt(&mut self, state: &Keyspaces, cursors: &mut Cursors) -> Next {
        if self.attempts == ATTEMPTS_MAX {
            return self.fail(Failure::Busy);
        }
        self.attempts += 1;
        let Some(marks) = self.read_marks(state) else { return Next::Answer(None) };
        self.marks = marks;
        let next = match self.call.is_compensation {
            true => self.compensate(state, cursors),
            false => self.act(state, cursors),
        };
        next.unwrap_or(Next::Answer(None))
    }

    /// Handles the result of [`Next::Run`].
    pub(super) fn on_result(
        &mut self,
        result: Result<Ended, HostError>,
        state: &Keyspaces,
        cursors: &mut Cursors,
    ) -> Next {
        let why = match result {
            _ if std::mem::take(&mut self.stores_refusal) => None,
            Ok(ended) if ended.decision == Decision::Commit => None,
            Ok(ended) => match ended.refusal {
                // The unexpected value is one of the marks. Other names are conditions of the step itself.
                Some(Refusal::Unexpected { name }) if name.starts_with('\0') => None,
                Some(Refusal::Locked { .. } | Refusal::Busy) | None => None,
                Some(why) => Some(why.detail()),
            },
            Err(HostError::TooLarge(why)) => Some(why),
            Err(_) => return Next::Answer(None),
        };
        match why {
            Some(why) => self.on_refused(why, state, cursors).unwrap_or(Next::Answer(None)),
            None => self.attempt(state, cursors),
        }
    }

    fn act(&mut self, state: &Keyspaces, cursors: &mut Cursors) -> Option<Next> {
        if let Some(acted) = &self.marks.acted {
            let (saga, step) = (self.call.saga, self.call.step.clone());
            return Some(Next::Answer(Some(Message::Acted { saga, step, output: output(acted) })));
        }
        if let Some(why) = &self.marks.refused {
            return Some(self.fail(Failure::Refused { why: String::from_utf8_lossy(why).into_owned() }));
        }
        if self.marks.undone.is_some() {
            return Some(self.fail(Failure::Refused { why: "the step was already compensated".into() }));
        }
        let ops = match operations(&self.work, &self.given) {
            Ok(ops) => ops,
            Err(error) => return self.on_refused(error.why, state, cursors),
        };
        let mut all = self.guards(&["refused", "undone", "acted"], state, cursors)?;
        all.extend(ops);
        all.push(KeyOp::Keep { key: self.mark("acted") });
        Some(Next::Run(all))
    }

    fn compensate(&mut self, state: &Keyspaces, cursors: &mut Cursors) -> Option<Next> {
        if self.marks.undone.is_some() {
            let (saga, step) = (self.call.saga, self.call.step.clone());
            return Some(Next::Answer(Some(Message::Compensated { saga, step })));
        }
        let mut all = self.guards(&["undone"], state, cursors)?;
        all.push(KeyOp::Expect { key: self.mark("acted"), value: self.marks.acted.clone() });
        if let Some(acted) = &self.marks.acted {
            // The keyspace knows this output even if the orchestrator never received it.
            self.given.retain(|given| given.step != self.call.step);
            self.given.push(Given { step: self.call.step.clone(), output: output(acted) });
            match operations(&self.work, &self.given) {
                Ok(ops) => all.extend(ops),
                Err(error) => return self.on_refused(error.why, state, cursors),
            }
        }
        all.push(KeyOp::Put { key: self.mark("undone"), value: Some(Bytes::new()) });
        Some(Next::Run(all))
    }

    /// Stores a permanent refusal, so that a repeated request gets the same answer. Others are only reported:
    /// a later attempt may succeed, for example when an account has enough money again.
    fn on_refused(&mut self, why: String, state: &Keyspaces, cursors: &mut Cursors) -> Option<Next> {
        if !self.is_final {
            return Some(self.fail(Failure::Refused { why }));
        }
        let mut all = self.guards(&["refused", "undone", "acted"], state, cursors)?;
        all.push(KeyOp::Put { key: self.mark("refused"), value: Some(Bytes::from(why)) });
        self.stores_refusal = true;
        Some(Next::Run(all))
    }

    fn fail(&self, failure: Failure) -> Next {
        Next::Answer(Some(self.call.failed(failure)))
    }

    fn space(&self) -> KeyspaceId {
        KeyspaceId(self.call.service.0)
    }

    fn mark(&self, what: &str) -> String {
        format!("{MARKS}{:020}/{}/{what}", self.call.saga.0, self.call.step)
    }

    fn read_marks(&self, state: &Keyspaces) -> Option<Marks> {
        let value = |key: &str| state.value(self.space(), key.as_bytes()).ok();
        Some(Marks {
            floor: value(FLOOR)?,
            acted: value(&self.mark("acted"))?,
            refused: value(&self.mark("refused"))?,
            undone: value(&self.mark("undone"))?,
        })
    }

    /// Returns the operations at the beginning of a step's entry. They check that the marks are unchanged,
    /// and remove old marks. Returns `None` if the saga is below the floor, and therefore over.
    fn guards(&self, absent: &[&str], state: &Keyspaces, cursors: &mut Cursors) -> Option<Vec<KeyOp>> {
        let known = self.marks.floor.as_ref().and_then(|floor| std::str::from_utf8(floor).ok()?.parse().ok());
        let floor = self.floor.0.max(known.unwrap_or(0));
        if self.call.saga.0 < floor {
            return None;
        }
        let mut ops = vec![KeyOp::Expect { key: FLOOR.into(), value: self.marks.floor.clone() }];
        ops.extend(absent.iter().map(|what| KeyOp::Expect { key: self.mark(what), value: None }));
        if Some(floor) != known {
            ops.push(KeyOp::Put { key: FLOOR.into(), value: Some(Bytes::from(floor.to_string())) });
        }
        let cursor = cursors.entry(self.space()).or_default();
        let old = self.marks_below(floor, known.unwrap_or(0), state, cursor)?;
        ops.extend(old.into_iter().map(|key| KeyOp::Put { key, value: None }));
        Some(ops)
    }

    /// Returns the first marks of sagas below the floor.
    fn marks_below(
        &self,
        floor: u64,
        stored_floor: u64,
        state: &Keyspaces,
        cursor: &mut String,
    ) -> Option<Vec<String>> {
        let old = state.values(self.space(), MARKS.as_bytes(), cursor.as_bytes(), REMOVED_MAX);
        let below = format!("{MARKS}{floor:020}/");
        let old = old.ok()?.into_iter().filter_map(|(key, _)| String::from_utf8(key.into()).ok());
        let old: Vec<String> = old.take_while(|key| *key < below).collect();
        // Their removal may fail, and sagas from the stored floor on may still add marks.
        let stored = format!("{MARKS}{stored_floor:020}/");
        old.first().unwrap_or(&stored).min(&stored).get(..stored.len())?.clone_into(cursor);
        Some(old)
    }
}

/// Parses the work and inserts the referenced outputs. An error is permanent.
fn operations(work: &Bytes, given: &[Given]) -> Result<Vec<KeyOp>, BadRequest> {
    let invalid = |why: String| BadRequest { code: "operation", why };
    let ops: Vec<Value> = serde_json::from_slice(work).map_err(|_| invalid("the work is invalid".into()))?;
    let ops = ops::read(&outputs::fill(&ops, given).map_err(invalid)?)?;
    // An inserted output may be an invalid key: empty, too long or internal.
    ops.iter().try_for_each(|op| check_key(op.key()))?;
    Ok(ops)
}

/// Converts the values that a step has read to JSON, which later steps can use.
fn output(read: &Bytes) -> Bytes {
    let values = Vec::<Option<Bytes>>::from_bytes(read.clone()).unwrap_or_default();
    let text = ops::shown(&values).to_string();
    if text.len() <= 2 * READ_BYTES_MAX {
        return Bytes::from(text);
    }
    // An escaped control character has six bytes. The output must fit into an entry of the log.
    let encoded = values.iter().map(|value| value.as_deref().map_or(Value::Null, text::encoded));
    Bytes::from(encoded.collect::<Value>().to_string())
}
