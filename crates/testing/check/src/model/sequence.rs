//! Queues and stacks.

use std::collections::VecDeque;

use serde_json::Value;

use super::{Entry, InvalidOperation, Model, Shortcut, argument, unknown};
use crate::history::{Call, Reply};
use crate::model::shortcuts::fifo;
use crate::model::shortcuts::lifo;

/// An unbounded queue (first in, first out) or stack (last in, first out), initially empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sequence {
    /// `enqueue` and `dequeue`.
    Queue,
    /// `push` and `pop`.
    Stack,
}

/// An operation of a [`Sequence`]. The first field is the key, empty if there is only one object.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SequenceOp {
    /// Adds a value.
    Put(String, Value),
    /// Removes and returns a value; null if there is none.
    Take(String),
}

impl Model for Sequence {
    type Op = SequenceOp;
    /// The removed value; null if there was none, and for every `Put`.
    type Answer = Value;
    type State = VecDeque<Value>;

    fn decode(
        &self,
        call: &Call,
        reply: Option<&Reply>,
    ) -> Result<(SequenceOp, Option<Value>), InvalidOperation> {
        let key = call.key.as_deref().unwrap_or_default().to_owned();
        let op = match (&*call.op, self) {
            ("enqueue", Sequence::Queue) | ("push", Sequence::Stack) => SequenceOp::Put(key, argument(call)?),
            ("dequeue", Sequence::Queue) | ("pop", Sequence::Stack) => SequenceOp::Take(key),
            (_, Sequence::Queue) => return Err(unknown(call, "queue", "enqueue and dequeue").into()),
            (_, Sequence::Stack) => return Err(unknown(call, "stack", "push and pop").into()),
        };
        let answer = match (&op, reply) {
            (_, None) => None,
            (SequenceOp::Put(..), Some(_)) => Some(Value::Null),
            (SequenceOp::Take(_), Some(Reply { value: Some(taken), .. })) => Some(taken.clone()),
            (SequenceOp::Take(_), Some(_)) => {
                return Err(format!(
                    "a `{}` that succeeded needs a `value` in its answer, null if it was empty",
                    call.op
                )
                .into());
            }
        };
        Ok((op, answer))
    }

    fn part<'a>(&self, op: &'a SequenceOp) -> Option<&'a str> {
        match op {
            SequenceOp::Put(key, _) | SequenceOp::Take(key) => Some(key),
        }
    }

    fn init(&self) -> VecDeque<Value> {
        VecDeque::new()
    }

    fn step(
        &self,
        state: &VecDeque<Value>,
        op: &SequenceOp,
        answer: Option<&Value>,
    ) -> Option<VecDeque<Value>> {
        match op {
            SequenceOp::Put(_, value) => {
                let mut after = state.clone();
                after.push_back(value.clone());
                Some(after)
            }
            SequenceOp::Take(_) => {
                let next = match self {
                    Sequence::Queue => state.front(),
                    Sequence::Stack => state.back(),
                };
                if answer.is_some_and(|seen| seen != next.unwrap_or(&Value::Null)) {
                    return None;
                }
                let mut after = state.clone();
                match self {
                    Sequence::Queue => after.pop_front(),
                    Sequence::Stack => after.pop_back(),
                };
                Some(after)
            }
        }
    }

    fn is_read_only(&self, op: &SequenceOp, answer: Option<&Value>) -> bool {
        matches!(op, SequenceOp::Take(_)) && answer == Some(&Value::Null)
    }

    fn shortcut(&self, entries: &[Entry<Sequence>], _stop: &mut dyn FnMut() -> bool) -> Shortcut {
        match self {
            Sequence::Queue => fifo::decide(entries),
            Sequence::Stack => lifo::decide(entries),
        }
    }

    /// One strand per value: removing all operations on a value does not change the order of the others. An
    /// answer "empty" is a strand of its own. A take of unknown outcome might have removed any value, so a
    /// history with one has no strands.
    fn strand(&self, op: &SequenceOp, answer: Option<&Value>) -> Option<String> {
        match (op, answer) {
            (SequenceOp::Put(_, value), _) => Some(value.to_string()),
            (SequenceOp::Take(_), Some(value)) => Some(value.to_string()),
            (SequenceOp::Take(_), None) => None,
        }
    }

    fn state_bytes(&self, state: &VecDeque<Value>) -> usize {
        state.len() * 48
    }

    fn describe(&self, state: &VecDeque<Value>) -> String {
        let values: Vec<String> = state.iter().take(12).map(Value::to_string).collect();
        let more = if state.len() > 12 { ", …" } else { "" };
        format!("[{}{more}]", values.join(", "))
    }
}
