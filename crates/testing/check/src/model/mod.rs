//! Sequential specifications of objects: the correct answers if operations are executed one at a time.

use std::fmt;
use std::hash::Hash;

use serde_json::Value;

use crate::history::{Call, Operation, Outcome, Reply};

mod bank;
mod counter;
pub(crate) mod custom;
mod election;
mod etcd;
mod etcd_txn;
mod key_value;
mod lock;
mod sequence;
mod set;
mod shortcuts;

pub use bank::{Bank, BankAnswer, BankOp};
pub use counter::{Counter, CounterOp};
pub use custom::Program;
pub use election::{Election, ElectionAnswer, ElectionOp, Leadership};
pub(crate) use etcd::{Effect, Knowledge};
pub use etcd::{Etcd, EtcdAnswer, EtcdOp, EtcdState, Held, Seen};
pub use etcd_txn::EtcdTxn;
pub use key_value::{KeyValue, KeyValueOp};
pub use lock::{Lock, LockAnswer, LockOp, LockState};
pub use sequence::{Sequence, SequenceOp};
pub use set::{Set, SetAnswer, SetOp};
pub(crate) use shortcuts::sort_by_time;

/// An operation in one part of a history, decoded for a model. `invoke` < `ret`, and all finite times in a
/// part are distinct.
pub struct Entry<M: Model + ?Sized> {
    /// The call.
    pub op: M::Op,
    /// The answer; `None` if the outcome is unknown.
    pub answer: Option<M::Answer>,
    /// Invocation event, as [`crate::history::Moment::order`].
    pub invoke: u64,
    /// Return event; [`NEVER`] if the outcome is unknown, so that the operation may be left out.
    pub ret: u64,
}

impl<M: Model + ?Sized> Clone for Entry<M> {
    fn clone(&self) -> Self {
        Entry { op: self.op.clone(), answer: self.answer.clone(), invoke: self.invoke, ret: self.ret }
    }
}

/// Return event of an operation that may be left out.
pub const NEVER: u64 = u64::MAX;

/// Result of a model's own algorithm; see [`Model::shortcut`]. Numbers are indices of entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortcut {
    /// The algorithm does not apply. The caller must search.
    None,
    /// Linearizable: an order of all operations that returned, and some of unknown outcome.
    Order(Vec<u32>),
    /// Not linearizable: these operations alone have no order, and adding other operations of the history
    /// cannot help.
    Contradiction(Vec<u32>),
    /// Not linearizable: these operations contradict each other in this history, for the given reason.
    Few(Vec<u32>, String),
    /// Not linearizable: these operations show the anomaly with this name and description. The last one fits
    /// nowhere. Fewer may suffice.
    Anomaly(Vec<u32>, &'static str, String),
    /// The same, but a search gives better evidence if it ends soon.
    Fallback(Vec<u32>, &'static str, String),
    /// Not linearizable: the history up to the return of this operation has no order.
    Stuck(u32),
}

/// A sequential specification: an initial state and a pure step function.
///
/// `step` must be deterministic and depend only on its arguments. Several threads use the model at once.
pub trait Model: Sync {
    /// A decoded call.
    type Op: Clone + Eq + Hash + fmt::Debug + Sync;
    /// A decoded answer. A call of unknown outcome has none.
    type Answer: Clone + Eq + Hash + fmt::Debug + Sync;
    /// State of the object, or of one part if [`Model::part`] divides it.
    type State: Clone + Eq + Hash + fmt::Debug + Send;

    /// Decodes a call and, if the operation succeeded, its answer.
    ///
    /// # Errors
    /// Fails if the model has no such operation, or if an argument or the response has the wrong form.
    fn decode(
        &self,
        call: &Call,
        reply: Option<&Reply>,
    ) -> Result<(Self::Op, Option<Self::Answer>), InvalidOperation>;

    /// Decodes an operation. Override this if the client matters, as for the owner of a lock.
    ///
    /// # Errors
    /// Fails if the model has no such operation, or if an argument or the response has the wrong form.
    fn decode_operation(
        &self,
        operation: &Operation,
    ) -> Result<(Self::Op, Option<Self::Answer>), InvalidOperation> {
        let reply = match &operation.outcome {
            Outcome::Ok(reply) => Some(reply),
            Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
        };
        self.decode(&operation.call, reply)
    }

    /// Returns the part of the object that an operation accesses. Parts are independent: an object is
    /// linearizable if and only if each part is (Herlihy and Wing 1990, theorem 1). `None` if the operation
    /// may access several parts; then the object is not divided.
    fn part<'a>(&self, op: &'a Self::Op) -> Option<&'a str>;

    /// Returns the initial state.
    fn init(&self) -> Self::State;

    /// Returns the state after `op`, or `None` if `op` cannot give this answer in `state`. If `answer` is
    /// `None`, the outcome is unknown, and `op` has its normal effect.
    fn step(&self, state: &Self::State, op: &Self::Op, answer: Option<&Self::Answer>) -> Option<Self::State>;

    /// True if `op` can give this answer in `state`. Override this if [`Model::step`] copies large states.
    fn allows(&self, state: &Self::State, op: &Self::Op, answer: Option<&Self::Answer>) -> bool {
        self.step(state, op, answer).is_some()
    }

    /// True if the operation, with this answer, never changes the state. The search orders such an operation
    /// as soon as possible. `false` is always sound.
    fn is_read_only(&self, op: &Self::Op, answer: Option<&Self::Answer>) -> bool;

    /// Representative states for minimizing contradictions.
    ///
    /// After any sequence of `free` operations, the `kept` operations cannot distinguish the state from one
    /// of these. The list may have too many states, but not too few. `None` if the model does not support
    /// this; then contradictions are longer.
    fn free_states(
        &self,
        _free: &[&Self::Op],
        _kept: &[(&Self::Op, Option<&Self::Answer>)],
    ) -> Option<Vec<Self::State>> {
        None
    }

    /// Hint for minimizing contradictions: true if `op` may have caused what `answer` to `asked` shows. Any
    /// result is sound.
    fn may_explain(&self, _op: &Self::Op, _asked: &Self::Op, _answer: Option<&Self::Answer>) -> bool {
        false
    }

    /// Decides linearizability with an algorithm that is faster than the search, if one applies.
    ///
    /// An algorithm that may take long calls `stop` from time to time. If that returns true, it returns
    /// the result that it has already proved, or [`Shortcut::None`].
    fn shortcut(&self, _entries: &[Entry<Self>], _stop: &mut dyn FnMut() -> bool) -> Shortcut
    where
        Self: Sized,
    {
        Shortcut::None
    }

    /// Group of operations that can be left out together when a contradiction is minimized.
    ///
    /// If a history has an order, the history without a strand must have one too. An example are all
    /// operations on one element of a queue. `None` if the model has no strands.
    fn strand(&self, _op: &Self::Op, _answer: Option<&Self::Answer>) -> Option<String> {
        None
    }

    /// Removes from the answers of `kept` all information about strands that were left out, such as the other
    /// elements of a set.
    fn narrow(&self, kept: Vec<Entry<Self>>, _part: &[Entry<Self>]) -> Vec<Entry<Self>>
    where
        Self: Sized,
    {
        kept
    }

    /// Estimated size of a state in bytes, counted against the memory budget.
    fn state_bytes(&self, _state: &Self::State) -> usize {
        size_of::<Self::State>()
    }

    /// Formats a state for people.
    fn describe(&self, state: &Self::State) -> String {
        format!("{state:?}")
    }
}

/// A call or a response that a model does not have. The text says what was found and what was expected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidOperation(pub String);

impl<T: Into<String>> From<T> for InvalidOperation {
    fn from(problem: T) -> Self {
        InvalidOperation(problem.into())
    }
}

impl fmt::Display for InvalidOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidOperation {}

/// Returns the argument of a call, which must not be null.
fn argument(call: &Call) -> Result<Value, String> {
    match &call.value {
        Some(value) if !value.is_null() => Ok(value.clone()),
        _ => Err(format!("`{}` needs a `value` which is not null", call.op)),
    }
}

/// Returns an optional boolean answer.
fn boolean(call: &Call, reply: &Reply) -> Result<Option<bool>, String> {
    match &reply.value {
        None | Some(Value::Null) => Ok(None),
        Some(Value::Bool(answer)) => Ok(Some(*answer)),
        Some(other) => Err(format!("the answer to `{}` is true, false or nothing, found {other}", call.op)),
    }
}

/// Parses a 64-bit integer. `what` names it in the error.
fn integer(what: &str, value: &Value) -> Result<i64, String> {
    value.as_i64().ok_or_else(|| format!("{what} is a 64-bit integer, found {value}"))
}

/// Error text for an operation that the object does not support.
fn unknown(call: &Call, object: &str, has: &str) -> String {
    format!("`{}` is not an operation of a {object}; use {has}", call.op)
}
