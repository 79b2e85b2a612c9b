//! Orders: transactions and sagas that take effect at most once, however often they are requested.
//!
//! A request of an earlier call, perhaps by another process, may still be on its way and execute the order.
//! So a failure counts as not applied only if it holds for all such requests: see [`OrderCall::conclude`].

use crate::request::{Effect, millis};
use crate::{Client, Error, ErrorCode, Request, Result, segment};
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::time::Duration;
use synod_api::orders::{self, OrderRequest};
use synod_api::to_json;
use synod_api::transactions::TransactionOutcome;
use tokio::time::Instant;

/// Maximum length of an id and of a fingerprint, in bytes.
const TEXT_BYTES_MAX: usize = 255;

/// Identity of a transaction or a saga that must take effect only once. A string converts to one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Order {
    id: String,
    fingerprint: Option<String>,
    retention: Option<Duration>,
}

impl Order {
    /// Creates an order whose id is 1 to 255 bytes long. Each user has their own ids.
    pub fn new(id: impl Into<String>) -> Order {
        Order { id: id.into(), fingerprint: None, retention: None }
    }

    /// Sets a description of the arguments. A call with the same id and another description fails with
    /// [`Error::OrderReused`], instead of returning the result of different work.
    pub fn fingerprint(self, arguments: impl Into<String>) -> Order {
        let text = arguments.into();
        Order { fingerprint: Some(if text.len() > TEXT_BYTES_MAX { digest(&text) } else { text }), ..self }
    }

    /// Keeps the order for this time after its end instead of 30 days, and at least for a minute. A later
    /// retry runs the work again.
    pub fn retention(self, retention: Duration) -> Order {
        Order { retention: Some(retention), ..self }
    }

    /// True if the order is identified by its plan.
    pub(crate) fn lacks_fingerprint(&self) -> bool {
        self.fingerprint.is_none()
    }

    /// Uses the digest of a transaction's branches as the fingerprint, unless there is one.
    pub(crate) fn of_plan(self, plan: &impl Serialize) -> Order {
        let mut plan = to_json(plan);
        plan.sort_all_objects();
        Order { fingerprint: self.fingerprint.or_else(|| Some(digest(&plan.to_string()))), ..self }
    }
}

impl From<&str> for Order {
    fn from(id: &str) -> Order {
        Order::new(id)
    }
}

impl From<String> for Order {
    fn from(id: String) -> Order {
        Order::new(id)
    }
}

/// One call with an order.
pub(crate) struct OrderCall<'a> {
    client: &'a Client,
    pub(crate) request: OrderRequest,
    deadline: Instant,
    /// The latest attempt whose response was lost. It may take effect at any later time.
    lost: Option<String>,
    /// True if all requests for the order have the same work.
    pub(crate) has_fixed_work: bool,
}

impl<'a> OrderCall<'a> {
    pub(crate) fn new(client: &'a Client, order: Order, deadline: Instant) -> Result<OrderCall<'a>> {
        if !(1..=TEXT_BYTES_MAX).contains(&order.id.len()) {
            return Err(Error::Invalid(format!("the order id is invalid: use 1 to {TEXT_BYTES_MAX} bytes")));
        }
        let request = OrderRequest {
            id: order.id,
            fingerprint: order.fingerprint.unwrap_or_default(),
            result: None,
            retention_ms: order.retention.map(millis),
        };
        Ok(OrderCall { client, request, deadline, lost: None, has_fixed_work: false })
    }

    /// Returns the outcome of the order, if it has one.
    pub(crate) async fn find_transaction(&self) -> Result<Option<TransactionOutcome>> {
        self.find().await?.map(|order| order.transaction.ok_or_else(|| self.reused())).transpose()
    }

    /// Sends a request that contains the order, which makes it safe to retry.
    pub(crate) async fn send<T: DeserializeOwned>(&mut self, request: Request) -> Result<T> {
        self.client.call_again(&request.effect(Effect::Idempotent), self.deadline, &mut self.lost).await
    }

    /// Reads the order again after a failure, which a commit of this call or of another one may have caused.
    /// Returns `None` if there is none, and no attempt of this call can still execute it.
    pub(crate) async fn find_after_failure(&self) -> Result<Option<TransactionOutcome>> {
        match (self.find_transaction().await, &self.lost) {
            (Ok(None), Some(why)) => Err(Error::OutcomeUnknown(why.clone())),
            (found, _) => found,
        }
    }

    /// Returns the outcome that the order has in spite of a failure, or else the error for the whole order.
    pub(crate) async fn recover(&self, error: Error) -> Result<TransactionOutcome> {
        if !error.is_not_applied() {
            return Err(error);
        }
        match self.find_transaction().await {
            Ok(Some(outcome)) => Ok(outcome),
            Ok(None) => Err(self.conclude(error)),
            Err(Error::OutcomeUnknown(why)) => Err(Error::OutcomeUnknown(format!("{error}; then {why}"))),
            Err(other) => Err(other),
        }
    }

    /// Converts a failure that the cluster has not stored. It stands only if its cause stops all other
    /// requests too: the loss of the caller's lock, or work that can never run.
    pub(crate) fn conclude(&self, error: Error) -> Error {
        if !error.is_not_applied() || error.code().is_some_and(|code| self.stops_all(code)) {
            return error;
        }
        let id = &self.request.id;
        Error::OutcomeUnknown(format!("{error}; but another request may still execute the order `{id}`"))
    }

    /// True if the cause of a failure also stops the other requests for the order.
    pub(crate) fn stops_all(&self, code: ErrorCode) -> bool {
        use ErrorCode::{Changed, Malformed, Operation, Plan, SequencerStale, Ttl};
        code == SequencerStale
            || self.has_fixed_work && matches!(code, Changed | Malformed | Operation | Plan | Ttl)
    }

    async fn find(&self) -> Result<Option<orders::Order>> {
        let id = &self.request.id;
        let request = Request::new(Method::GET, format!("/v1/orders/{}", segment(id)));
        match self.client.call_until::<orders::Order>(&request, self.deadline).await {
            Ok(order) if order.fingerprint == self.request.fingerprint => Ok(Some(order)),
            Ok(_) => Err(self.reused()),
            Err(error) if error.code() == Some(ErrorCode::OrderUnknown) => Ok(None),
            Err(error @ Error::OrderReused(_)) => Err(error),
            Err(error) => Err(Error::OutcomeUnknown(format!("the order `{id}` cannot be read: {error}"))),
        }
    }

    fn reused(&self) -> Error {
        let id = &self.request.id;
        Error::OrderReused(format!(
            "the order `{id}` exists with other arguments, and may have taken effect: find out what it has \
             done, because another id would run the work in addition"
        ))
    }
}

fn digest(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}
