//! Orders: transactions and sagas that take effect at most once. The first group keeps them.

use super::prelude::*;
use super::transactions::describe_outcome;
use crate::member::http::request::digest;
use bytes::Bytes;
use serde_json::Value;
use std::time::Duration;
use synod_api::orders::{self as api, OrderRequest};
use synod_keyspaces::transactions::HostError;
use synod_keyspaces::transactions::ops::TTL_MAX;
use synod_keyspaces::{IdempotencyKey, Limit, Order, Receipt, StoredReceipt};

/// Default and minimum time for which an order is kept after its end.
const RETENTION_MIN: Duration = Duration::from_secs(30 * 86_400);
/// Maximum length of an id and of a fingerprint, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Maximum size of a result as JSON, in bytes.
const RESULT_BYTES_MAX: usize = 64 << 10;

const ID: Parameter = Parameter::path("id", "Id of the order, percent-encoded.", "order-17");

routes!(
    /// Show an order
    ///
    /// Finds only the orders of the same user. An order exists from its commit, from the refusal by a
    /// participant, or from the start of its saga. Conflicts and timeouts leave none. If a request for the
    /// order is in progress, this one waits for its end.
    #[route("GET /v1/orders/{id}", Access::User, leader_only, linearizable, parameters(&[ID]), example_status(404))]
    fn show(cx: &mut Context<'_, '_>) -> Handled<api::Order> {
        let id = stored_id(cx, &cx.segment(&ID));
        let settled = cx.coordinate(requests::settle(id.clone())).map(|_, settled| Ok(settled?))?;
        settled.then_read(move |cx| Ok(cx.state().keyspaces().stored_receipt(&id)?))?.then(describe)
    }
);

fn describe(cx: &mut Context<'_, '_>, stored: Option<StoredReceipt>) -> Handled<api::Order> {
    let id = cx.segment(&ID).into_owned();
    let Some(stored) = stored else {
        let why = "this user has no order with this id: it has not taken effect, or has expired";
        return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::OrderUnknown, why).into());
    };

    let fingerprint = String::from_utf8_lossy(&stored.request).into_owned();
    let order = api::Order { id, fingerprint, transaction: None, saga: None };
    let result = result_of(&stored);
    match stored.receipt {
        Receipt::Transaction { outcome } => cx.coordinate(requests::replay(outcome)).map(|_, response| {
            Ok(api::Order { transaction: Some(describe_outcome(response?, result)), ..order })
        }),
        Receipt::Saga { saga } => done(api::Order { saga: Some(saga.to_string()), ..order }),
        Receipt::OtherRequest => Err(unreadable("an order has no outcome").into()),
    }
}

/// Returns the key under which the outcome of a request is stored: its order, or else its Idempotency-Key.
pub(super) fn key_of(
    cx: &Context<'_, '_>,
    order: Option<&OrderRequest>,
) -> Result<Option<IdempotencyKey>, ApiError> {
    let header = cx.idempotency_key()?;
    let Some(OrderRequest { id, fingerprint, result, retention_ms }) = order else { return Ok(header) };
    if header.is_some() {
        return Err(invalid("an order is safe to send again: omit the header Idempotency-Key"));
    }
    if id.is_empty() || id.len().max(fingerprint.len()) > NAME_BYTES_MAX {
        let why = format!(
            "the order is invalid: use an id of 1 to {NAME_BYTES_MAX} bytes, and no longer fingerprint"
        );
        return Err(invalid(why));
    }

    let retention = retention_ms.map_or(RETENTION_MIN, Duration::from_millis);
    if !(RETENTION_MIN..=TTL_MAX).contains(&retention) {
        return Err(invalid("the retention of the order is out of range: use 30 days to 100 years"));
    }
    let result = result.as_ref().map(Value::to_string).unwrap_or_default();
    if result.len() > RESULT_BYTES_MAX {
        let why = format!(
            "the result of the order has more than {RESULT_BYTES_MAX} bytes: store the data in a key, and \
             return that key"
        );
        return Err(HostError::TooLarge(Limit::Fixed, why).into());
    }

    let mut key = IdempotencyKey::new(stored_id(cx, id), fingerprint.clone().into());
    key.order = Some(Box::new(Order::new(retention, result.into())));
    Ok(Some(key))
}

/// Returns the result that an order has stored.
pub(super) fn result_of(stored: &StoredReceipt) -> Option<Value> {
    serde_json::from_slice(&stored.result).ok()
}

/// Converts the error of a request that may be an order.
pub(super) fn failure(error: HostError, is_order: bool) -> ApiError {
    match error {
        HostError::KeyReused if is_order => {
            let why = "an order with this id exists, but it has another fingerprint or is of another kind: \
                       check which request it was, and use a new id for a new order";
            ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, ErrorCode::OrderReused, why)
        }
        error => error.into(),
    }
}

/// An idempotency key has two parts, so the two never collide.
fn stored_id(cx: &Context<'_, '_>, id: &str) -> Bytes {
    digest([b"order", cx.user().as_bytes(), id.as_bytes()])
}

fn invalid(why: impl Into<String>) -> ApiError {
    bad_request(ErrorCode::Order, why)
}
