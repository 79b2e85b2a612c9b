//! Orders: transactions and sagas that take effect at most once, however often they are requested.
//!
//! A call first reads its order. Until the cluster has said that it does not exist, an earlier call may have
//! executed it, so no failure counts as not applied.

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

    /// Keeps the order for longer than 30 days.
    pub fn retention(self, retention: Duration) -> Order {
        Order { retention: Some(retention), ..self }
    }

    /// Uses the digest of a plan as the fingerprint, unless there is one.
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
        Ok(OrderCall { client, request, deadline, lost: None })
    }

    /// Returns the outcome of the order, if it has one.
    pub(crate) async fn find_transaction(&self) -> Result<Option<TransactionOutcome>> {
        self.find().await?.map(|order| order.transaction.ok_or_else(|| self.reused())).transpose()
    }

    /// Returns the id of the order's saga, if it has started.
    pub(crate) async fn find_saga(&self) -> Result<Option<String>> {
        self.find().await?.map(|order| order.saga.ok_or_else(|| self.reused())).transpose()
    }

    /// Sends a request that contains the order, which makes it safe to retry.
    pub(crate) async fn send<T: DeserializeOwned>(&mut self, request: Request) -> Result<T> {
        self.client.call_again(&request.effect(Effect::Idempotent), self.deadline, &mut self.lost).await
    }

    /// True if an attempt of this call may still take effect.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.lost.is_some()
    }

    /// Reads the order again after a failure, which a commit of this call or of another one may have caused.
    /// Returns `None` if the failure stands.
    pub(crate) async fn find_after_failure(&self) -> Result<Option<TransactionOutcome>> {
        match (self.find_transaction().await, &self.lost) {
            (Ok(None), Some(why)) => Err(Error::OutcomeUnknown(why.clone())),
            (found, _) => found,
        }
    }

    async fn find(&self) -> Result<Option<orders::Order>> {
        let id = &self.request.id;
        let request = Request::new(Method::GET, format!("/v1/orders/{}", segment(id)));
        match self.client.call_until::<orders::Order>(&request, self.deadline).await {
            Ok(order) if order.fingerprint == self.request.fingerprint => Ok(Some(order)),
            Ok(_) => Err(self.reused()),
            Err(error) if error.code() == Some(ErrorCode::OrderUnknown) => Ok(None),
            Err(error) => Err(Error::OutcomeUnknown(format!("the order `{id}` cannot be read: {error}"))),
        }
    }

    fn reused(&self) -> Error {
        let id = &self.request.id;
        Error::OrderReused(format!("the order `{id}` already exists with other arguments: use a new id"))
    }
}

fn digest(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}
