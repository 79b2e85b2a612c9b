//! Runs and commits of transactions, with retries after conflicts.

use crate::client::{after, back_off};
use crate::order::OrderCall;
use crate::pending::{Commit, decode_result};
use crate::transaction::{aborted, conflict_if_too_old};
use crate::{Client, Error, Order, Request, Result, Transaction, new_key};
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use synod_api::orders::OrderRequest;
use synod_api::transactions::{Decision, TransactionOutcome, TransactionRequest};
use tokio::time::Instant;

/// Transactions.
impl Client {
    /// Runs a function as a strictly serializable transaction, and returns its result. After a conflict the
    /// function runs again, so it must have no other effects. If an external participant is slow to
    /// acknowledge the commit, this returns anyway, and logs a warning through `tracing`.
    ///
    /// # Errors
    /// Any error of the function, which then writes nothing. Also [`Error::Aborted`], [`Error::Conflict`],
    /// and those of [`Client::call`].
    // With `AsyncFnMut(&Transaction)`, the compiler cannot prove that a closure which borrows is `Send`.
    pub async fn transact<T, E, F>(&self, mut function: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        let mut retries = Retries { deadline: after(self.timeout), conflicts: 0 };
        loop {
            let failure = match self.run_and_commit(&mut function, retries.deadline).await {
                Ok(result) => return Ok(result),
                Err(failure) => failure,
            };
            if !(failure.is_conflict() && retries.pause().await) {
                return Err(failure.into_error());
            }
        }
    }

    /// Like [`Client::transact`], but at most one transaction with this order id commits, even across
    /// crashes. Later calls do not run their function. They get the first result, which the cluster stores as
    /// JSON, or its [`Error::Aborted`].
    ///
    /// # Errors
    /// The function's own error, a participant's stored refusal, a stale sequencer, or
    /// [`Error::OrderReused`]. Any other failure is [`Error::OutcomeUnknown`], because an earlier call may
    /// still commit. It is safe to call again.
    pub async fn transact_once<T, E, F>(
        &self,
        order: impl Into<Order>,
        mut function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        let mut retries = Retries { deadline: after(self.timeout), conflicts: 0 };
        let mut call = OrderCall::new(self, order.into(), retries.deadline)?;
        if let Some(outcome) = call.find_transaction().await? {
            return Ok(stored_result(outcome)?);
        }

        loop {
            let run = self.run(&mut function, retries.deadline).await;
            let run = run.and_then(|(result, work, commit)| Ok((encode(&result)?, work, commit)));
            let failure = match run {
                Ok((result, work, commit)) => {
                    let order = Some(OrderRequest { result: Some(result), ..call.request.clone() });
                    let plan = TransactionRequest { order, ..work };
                    match call.send::<TransactionOutcome>(commit_request(&plan)).await {
                        Ok(outcome) if outcome.decision == Decision::Commit => {
                            commit.get_or_init(|| outcome.clone());
                            return Ok(stored_result(outcome)?);
                        }
                        Ok(outcome) => Failure::Client(aborted(outcome)),
                        Err(error) => Failure::Client(conflict_if_too_old(error)),
                    }
                }
                Err(failure) => failure,
            };
            if !(failure.is_conflict() && retries.pause().await) {
                let outcome = match failure {
                    Failure::Function(own, None) => call.find_after_failure().await?.ok_or(own)?,
                    Failure::Function(_, Some(error)) | Failure::Client(error) => call.recover(error).await?,
                };
                return Ok(stored_result(outcome)?);
            }
        }
    }

    /// Sends a complete transaction of [`synod_api`], as `synod txn run` does. An abort is an outcome, and is
    /// not retried. The order's fingerprint defaults to a digest of the branches and the saga.
    ///
    /// # Errors
    /// As [`Client::call`], and [`Error::OrderReused`]. With an order, a failure or an abort is
    /// [`Error::OutcomeUnknown`] unless it also holds for earlier calls.
    pub async fn execute(
        &self,
        mut plan: TransactionRequest,
        order: Option<Order>,
    ) -> Result<TransactionOutcome> {
        if plan.order.is_some() {
            return Err(Error::Invalid("the transaction contains `order`: pass its id separately".into()));
        }
        let Some(order) = order else {
            return self.call(&commit_request(&plan).idempotency_key(&new_key())).await;
        };
        let has_fixed_work = order.lacks_fingerprint();
        let order = match &plan.saga {
            Some(saga) => order.of_plan(&(&plan.branches, saga)),
            None => order.of_plan(&plan.branches),
        };
        let mut call = OrderCall::new(self, order, after(self.timeout))?;
        call.has_fixed_work = has_fixed_work;
        if let Some(outcome) = call.find_transaction().await? {
            return Ok(outcome);
        }

        plan.order = Some(call.request.clone());
        match call.send::<TransactionOutcome>(commit_request(&plan)).await {
            Ok(outcome) if outcome.code.is_some_and(|code| call.stops_all(code)) => Ok(outcome),
            Ok(outcome) if outcome.decision == Decision::Commit => Ok(outcome),
            Ok(outcome) => call.recover(aborted(outcome)).await,
            Err(error) => Err(call.conclude(error)),
        }
    }

    /// Runs the function once. Returns its result, the work to commit, and the place for its outcome.
    async fn run<T, E, F>(
        &self,
        function: &mut impl FnMut(Transaction) -> F,
        deadline: Instant,
    ) -> Result<(T, TransactionRequest, Commit), Failure<E>>
    where
        F: Future<Output = Result<T, E>>,
    {
        let transaction = Transaction::new(self.clone(), deadline);
        let result = function(transaction.share()).await;
        let commit = transaction.commit();
        // The function may have wrapped or ignored the error of a read.
        match (result, transaction.finish()) {
            (Ok(result), Ok(work)) => Ok((result, work, commit)),
            (Ok(_), Err(error)) | (Err(_), Err(error @ Error::Conflict(_))) => Err(Failure::Client(error)),
            (Err(own), work) => Err(Failure::Function(own, work.err())),
        }
    }

    async fn run_and_commit<T, E, F>(
        &self,
        function: &mut impl FnMut(Transaction) -> F,
        deadline: Instant,
    ) -> Result<T, Failure<E>>
    where
        F: Future<Output = Result<T, E>>,
    {
        let (result, plan, commit) = self.run(function, deadline).await?;
        if plan.branches.is_empty() && plan.saga.is_none() {
            return Ok(result);
        }
        let request = commit_request(&plan).idempotency_key(&new_key());
        let outcome: TransactionOutcome =
            self.call_until(&request, deadline).await.map_err(conflict_if_too_old)?;
        match outcome.decision {
            Decision::Commit => {
                warn_if_unacknowledged(&outcome);
                commit.get_or_init(|| outcome);
                Ok(result)
            }
            Decision::Abort => Err(aborted(outcome).into()),
        }
    }
}

/// Failure of one run.
enum Failure<E> {
    /// The function's error, and that of a read which may have caused it.
    Function(E, Option<Error>),
    Client(Error),
}

impl<E> From<Error> for Failure<E> {
    fn from(error: Error) -> Failure<E> {
        Failure::Client(error)
    }
}

impl<E: From<Error>> Failure<E> {
    fn is_conflict(&self) -> bool {
        matches!(self, Failure::Client(Error::Conflict(_)))
    }

    fn into_error(self) -> E {
        match self {
            Failure::Function(own, _) => own,
            Failure::Client(error) => error.into(),
        }
    }
}

struct Retries {
    deadline: Instant,
    conflicts: u32,
}

impl Retries {
    /// Waits after a conflict. Returns true if there is time for another run.
    async fn pause(&mut self) -> bool {
        self.conflicts += 1;
        back_off(self.conflicts, self.deadline).await;
        Instant::now() < self.deadline
    }
}

fn commit_request(plan: &TransactionRequest) -> Request {
    let request = Request::new(Method::POST, "/v1/transactions").json(plan);
    match plan.timeout_ms {
        Some(timeout_ms) => request.wait(Duration::from_millis(timeout_ms)),
        None => request.with_timeout(),
    }
}

/// Converts a result to JSON, unless a later call could not read it back.
fn encode<T: Serialize + DeserializeOwned>(result: &T) -> Result<Value> {
    let invalid = |why| Error::Invalid(format!("the order's result cannot be stored as JSON: {why}"));
    let json = serde_json::to_value(result).map_err(invalid)?;
    T::deserialize(&json).map_err(invalid)?;
    Ok(json)
}

fn warn_if_unacknowledged(outcome: &TransactionOutcome) {
    if !outcome.unacknowledged.is_empty() {
        let participants = outcome.unacknowledged.join(", ");
        tracing::warn!("a transaction has committed, but readers of {participants} may not see it yet");
    }
}

fn stored_result<T: DeserializeOwned>(outcome: TransactionOutcome) -> Result<T> {
    if outcome.decision == Decision::Abort {
        return Err(aborted(outcome));
    }
    warn_if_unacknowledged(&outcome);
    decode_result(outcome).map_err(|why| {
        Error::OrderReused(format!(
            "the order has committed with a result of another type ({why}): read it as the first call did"
        ))
    })
}
