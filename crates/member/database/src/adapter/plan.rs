//! Sequences of operations, in which each step decides the next one.

use super::Adapter;
use crate::failure::Failure;
use crate::operation::{Executed, Operation, Response, TxnState};

/// The remaining decisions about one transaction. They end with a `T` or a failure.
pub struct Plan<T>(Decisions<T>);

type Decisions<T> = Box<dyn FnOnce(&mut Adapter) -> Step<T> + Send>;

/// The next thing that a host must do for a [`Plan`].
pub enum Step<T> {
    /// Execute the operation, and pass its result to the continuation.
    Execute(Operation, Continuation<T>),
    /// Nothing, because the plan has ended.
    Done(Result<T, Failure>),
}

/// A [`Plan`] that waits for the result of an operation.
pub struct Continuation<T>(Resume<T>);

type Resume<T> = Box<dyn FnOnce(Result<Executed, Failure>) -> Plan<T> + Send>;

impl<T> Continuation<T> {
    /// Returns the rest of the plan.
    pub fn resume(self, result: Result<Executed, Failure>) -> Plan<T> {
        self.0(result)
    }
}

impl<T: Send + 'static> Plan<T> {
    /// Makes all decisions up to the next operation.
    ///
    /// # Panics
    /// If the last response was of another kind than its operation yields.
    pub fn advance(self, adapter: &mut Adapter) -> Step<T> {
        self.0(adapter)
    }

    /// Continues with the result of this plan.
    pub(super) fn then<U: Send + 'static>(
        self,
        next: impl FnOnce(&mut Adapter, Result<T, Failure>) -> Plan<U> + Send + 'static,
    ) -> Plan<U> {
        Plan(Box::new(move |adapter| match self.advance(adapter) {
            Step::Done(result) => next(adapter, result).advance(adapter),
            Step::Execute(operation, rest) => {
                Step::Execute(operation, Continuation(Box::new(move |result| rest.resume(result).then(next))))
            }
        }))
    }

    /// Continues unless this plan fails.
    pub(super) fn and_then<U: Send + 'static>(
        self,
        next: impl FnOnce(&mut Adapter, T) -> Plan<U> + Send + 'static,
    ) -> Plan<U> {
        self.then(|adapter, result| match result {
            Ok(value) => next(adapter, value),
            Err(failure) => fail(failure),
        })
    }

    pub(super) fn map<U: Send + 'static>(
        self,
        convert: impl FnOnce(&mut Adapter, T) -> U + Send + 'static,
    ) -> Plan<U> {
        self.and_then(|adapter, value| done(convert(adapter, value)))
    }

    pub(super) fn map_err(self, convert: fn(Failure) -> Failure) -> Plan<T> {
        self.then(move |_, result| ready(result.map_err(convert)))
    }
}

pub(super) fn ready<T: Send + 'static>(result: Result<T, Failure>) -> Plan<T> {
    Plan(Box::new(|_| Step::Done(result)))
}

pub(super) fn done<T: Send + 'static>(value: T) -> Plan<T> {
    ready(Ok(value))
}

pub(super) fn fail<T: Send + 'static>(failure: Failure) -> Plan<T> {
    ready(Err(failure))
}

/// Executes an operation.
pub(super) fn execute(operation: Operation) -> Plan<Response> {
    let rest = Continuation(Box::new(|result| ready(result.and_then(require_standby))));
    Plan(Box::new(|_| Step::Execute(operation, rest)))
}

/// Executes an operation that yields the transaction's state.
pub(super) fn state_after(operation: Operation) -> Plan<TxnState> {
    execute(operation).map(|_, response| match response {
        Response::State(state) => state,
        other => unreachable!("the operation yields a state, not {other:?}"),
    })
}

/// Treats a write that only the primary has as unknown, because a failover would undo it.
fn require_standby(executed: Executed) -> Result<Response, Failure> {
    if executed.has_cancelled_wait {
        let why = "PostgreSQL's synchronous standby has not confirmed a write: check pg_stat_replication";
        return Err(Failure::Lost(why.into()));
    }
    Ok(executed.response)
}
