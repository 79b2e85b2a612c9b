//! Orders: transactions and sagas that take effect at most once. The first group keeps them.
//!
//! An order is stored under its id and the name of its user. A change of users must not let it run again, so
//! a request also finds the order of a deleted user with its name, and that of a
//! [former user](Context::former_users). It gets their outcomes only if it may read all participants anyway.

use super::prelude::*;
use super::transactions::describe_outcome;
use crate::member::http::permissions::Keys;
use crate::member::http::request::digest;
use crate::member::transactions::order_room;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde_json::Value;
use std::time::Duration;
use synod_api::orders::{self as api, OrderRequest, OrdersPruned, PruneOrders};
use synod_auth::PermissionType;
use synod_keyspaces::transactions::ops::TTL_MAX;
use synod_keyspaces::transactions::{HostError, SagaStatus, participant_name, participant_names};
use synod_keyspaces::{
    GroupId, IdempotencyKey, KeyspaceId, Limit, Order, Prune, Receipt, SagaOrder, StoredReceipt,
};
use synod_protocols::NodeId;
use synod_protocols::commit::AbortReason;

/// Minimum time for which an order is kept after its end. It outlasts the retries within a client's call,
/// with the default timeout.
const RETENTION_MIN: Duration = Duration::from_secs(60);
/// Maximum length of an id and of a fingerprint, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Maximum size of a result as JSON, in bytes.
const RESULT_BYTES_MAX: usize = 64 << 10;
/// Begins the stored fingerprint of a user with a revision of creation. That revision follows in 8 bytes, and
/// then the client's fingerprint. No text has this byte.
const OWNED: u8 = 0xFF;

const ID: Parameter = Parameter::path("id", "Id of the order, percent-encoded.", "order-17");

routes!(
    /// Show an order
    ///
    /// Finds the orders of the same user, and those from before authentication was enabled. An order exists
    /// from its commit, from the refusal by a participant, or from the start of its saga. Conflicts and
    /// timeouts leave none. If the leader is running a request for the order, this one waits for its end.
    #[route("GET /v1/orders/{id}", Access::User, leader_only, linearizable, parameters(&[ID]), example_status(404))]
    fn show(cx: &mut Context<'_, '_>) -> Handled<api::Order> {
        let id = stored_id(cx.user(), &cx.segment(&ID));
        let mut settled = cx.coordinate(requests::settle(id));
        let mut found =
            Wait::new(|cx| cx.read(|cx| Ok(find(cx, &cx.segment(&ID))?.map(|(_, stored)| stored))));
        let mut order = None;
        Ok(Wait::new(move |cx| {
            ready!(settled.result(cx))?.clone()?;
            let stored = ready!(found.result(cx))?;
            begun(&mut order, || describe(cx, stored.take()))?.poll(cx)
        }))
    }

    /// Prune orders
    ///
    /// Removes finished orders before the end of their retention. **A retry of a pruned order runs its work
    /// again.** One request examines a few hundred orders, so repeat it with `after` while there is a `next`.
    #[route(
        "POST /v1/prune-orders",
        Access::Admin,
        leader_only,
        without_space,
        example(r#"{"older-than-ms":604800000,"i-know-that-retries-run-again":true}"#)
    )]
    fn prune(cx: &mut Context<'_, '_>, body: &PruneOrders) -> Handled<OrdersPruned> {
        if !body.i_know_that_retries_run_again {
            let why = "a retry of a pruned order runs its work again: if no client can retry orders of this \
                       age any more, set `i-know-that-retries-run-again` to true";
            return Err(invalid(why).into());
        }
        cx.require_upgrade("pruning")?;
        let from = BASE64_URL_SAFE_NO_PAD.decode(body.after.as_deref().unwrap_or_default());
        let from = Bytes::from(from.map_err(|_| ApiError::malformed("`after` is invalid: send a `next`"))?);
        let older_than = Duration::from_millis(body.older_than_ms);
        let user = body.user.clone();

        let mut elapsed = cx.coordinate(requests::stats(false)).map(|_, stats| Ok(stats?.elapsed))?;
        let mut pruning = None;
        Ok(Wait::new(move |cx| {
            let elapsed = ready!(elapsed.result(cx))?.filter(|_| from.is_empty());
            let prune = || Prune { older_than, user: user.clone(), from: from.clone(), elapsed };
            let pruned = ready!(cx.request(&mut pruning, || requests::prune_orders(prune())))?;
            let next = pruned.next.map(|next| BASE64_URL_SAFE_NO_PAD.encode(next));
            Poll::Ready(Ok(OrdersPruned { pruned: pruned.orders, next }))
        }))
    }
);

fn describe(cx: &mut Context<'_, '_>, stored: Option<StoredReceipt>) -> Handled<api::Order> {
    let id = cx.segment(&ID).into_owned();
    let Some(stored) = stored else {
        let why = "this user has no order with this id: it has expired, or has not taken effect so far. A \
                   request that is on its way may still execute it, so retry only with the same id";
        return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::OrderUnknown, why).into());
    };

    let fingerprint = String::from_utf8_lossy(fingerprint_of(&stored)).into_owned();
    let order = api::Order { id, fingerprint, transaction: None, saga: None };
    let result = result_of(&stored);
    match stored.receipt {
        Receipt::Transaction { outcome } => cx.coordinate(requests::replay(outcome)).map(|_, response| {
            let outcome = describe_outcome(response?, result);
            Ok(api::Order { saga: outcome.saga.clone(), transaction: Some(outcome), ..order })
        }),
        Receipt::Saga { saga } => done(api::Order { saga: Some(saga.to_string()), ..order }),
        Receipt::OtherRequest => Err(unreadable("an order has no outcome").into()),
    }
}

/// Returns the key under which the outcome of a request is stored: its order, or else its Idempotency-Key.
/// `is_same` decides if a stored order with another fingerprint is the same one nevertheless.
pub(super) fn key_of(
    cx: &Context<'_, '_>,
    order: Option<&OrderRequest>,
    is_same: impl FnOnce(&StoredReceipt) -> Result<bool, ApiError>,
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

    let retention = retention_ms.map_or(Order::DEFAULT_RETENTION, Duration::from_millis);
    if !(RETENTION_MIN..=TTL_MAX).contains(&retention) {
        return Err(invalid("the retention of the order is out of range: use 1 minute to 100 years"));
    }
    if retention < Order::DEFAULT_RETENTION {
        cx.require_upgrade("a retention below 30 days")?;
    }
    let result = result.as_ref().map(Value::to_string).unwrap_or_default();
    if result.len() > RESULT_BYTES_MAX {
        let why = format!(
            "the result of the order has more than {RESULT_BYTES_MAX} bytes: store the data in a key, and \
             return that key"
        );
        return Err(HostError::TooLarge(Limit::Fixed, why).into());
    }

    let mut key = match find(cx, id)? {
        Some((id, stored)) if fingerprint_of(&stored) == fingerprint.as_bytes() || is_same(&stored)? => {
            IdempotencyKey::new(id, stored.request)
        }
        Some(_) => return Err(failure(HostError::KeyReused, true)),
        None => IdempotencyKey::new(stored_id(cx.user(), id), owned(cx.user_created(), fingerprint)),
    };
    let mut terms = Order::new(retention, result.into());
    terms.user = cx.is_upgraded().then(|| cx.user().to_owned());
    key.order = Some(Box::new(terms));
    Ok(Some(key))
}

/// Returns an order that [`key_of`] has accepted, for the label of its saga.
pub(super) fn for_label(cx: &Context<'_, '_>, order: Option<&OrderRequest>) -> Option<SagaOrder> {
    order.filter(|_| cx.is_upgraded()).map(|order| SagaOrder {
        id: order.id.clone(),
        retention: order.retention_ms.map_or(Order::DEFAULT_RETENTION, Duration::from_millis),
    })
}

/// Refuses a new order if the user's orders have used up their share of the disk.
pub(super) fn require_room(cx: &Context<'_, '_>, order: Option<&OrderRequest>) -> Result<(), ApiError> {
    if order.is_none() || order_room::has_room_for_one(cx, cx.user()) {
        return Ok(());
    }
    let why = "this user's orders have used up their share of the disk, so nothing was done: ask an \
               operator to run `synod status`";
    Err(ApiError::new(StatusCode::INSUFFICIENT_STORAGE, ErrorCode::DiskFull, why))
}

/// Returns the ids under which the present users would store an order.
pub(super) fn ids_of_all_users(cx: &Context<'_, '_>, id: &str) -> Vec<Bytes> {
    let users = cx.state().users().users().into_iter().chain([String::new()]);
    users.map(|user| stored_id(&user, id)).collect()
}

/// Returns the fingerprint of an order's first request.
pub(super) fn fingerprint_of(stored: &StoredReceipt) -> &[u8] {
    split_owner(stored).1
}

/// Returns the result that an order has stored.
pub(super) fn result_of(stored: &StoredReceipt) -> Option<Value> {
    serde_json::from_slice(&stored.result).ok()
}

/// Converts the error of a request that may be an order.
pub(super) fn failure(error: HostError, is_order: bool) -> ApiError {
    match error {
        HostError::KeyReused if is_order => reused("it has other arguments or steps, or is of another kind"),
        error => error.into(),
    }
}

/// Returns the order that an id means for this request, with the id under which it is stored.
fn find(cx: &Context<'_, '_>, id: &str) -> Result<Option<(Bytes, StoredReceipt)>, ApiError> {
    for user in [cx.user().to_owned()].into_iter().chain(cx.former_users()) {
        let id = stored_id(&user, id);
        let Some(stored) = cx.state().keyspaces().stored_receipt(&id)? else {
            if user != cx.user() {
                cx.require_settled(&id)?;
            }
            continue;
        };

        let is_own = user == cx.user() && split_owner(&stored).0 == cx.user_created();
        if !is_own && !may_read(cx, &stored.receipt)? {
            return Err(reused(
                "it was made without a login or by a deleted user, and this user may not read all of its \
                 participants",
            ));
        }
        return Ok(Some((id, stored)));
    }
    Ok(None)
}

/// True if the user may read all data from which the outcome of an order can stem.
fn may_read(cx: &Context<'_, '_>, receipt: &Receipt) -> Result<bool, ApiError> {
    let registry = cx.state().registry();
    let mut participants = participants_of(cx, receipt)?;
    participants.retain(|id| *id != synod_keyspaces::SagaStart::PARTICIPANT);
    // The result of a function that has only read can stem from any keyspace.
    if participants.is_empty() {
        let is_on_log = |id: &NodeId| registry.keyspace_on_log(KeyspaceId(id.0)).is_some();
        participants.extend(participant_names(registry).map(|(id, _)| id).filter(is_on_log));
    }

    Ok(participants.into_iter().all(|id| {
        let id = GroupId::of_participant(id).map_or(id, |(_, space)| NodeId(space.0));
        let name = participant_name(registry, id);
        match registry.keyspace(&name) {
            Some(_) => cx.permit_keys(&name, Keys::Prefix(b""), PermissionType::Read).is_ok(),
            None => cx.permit_named(Scope::Participant, &name).is_ok(),
        }
    }))
}

fn participants_of(cx: &Context<'_, '_>, receipt: &Receipt) -> Result<Vec<NodeId>, ApiError> {
    Ok(match receipt {
        Receipt::Transaction { outcome } => match &outcome.result {
            Ok(answers) => answers.iter().map(|(participant, _)| *participant).collect(),
            Err(AbortReason::No { participant, .. }) => vec![*participant],
            Err(_) => Vec::new(),
        },
        Receipt::Saga { saga } => {
            let steps = SagaStatus::read(cx.state().keyspaces(), *saga)?.into_iter().flat_map(|it| it.steps);
            steps.filter_map(|step| step.service_id).collect()
        }
        Receipt::OtherRequest => Vec::new(),
    })
}

/// An idempotency key has two parts, so the two never collide.
fn stored_id(user: &str, id: &str) -> Bytes {
    digest([b"order", user.as_bytes(), id.as_bytes()])
}

fn owned(user_created: u64, fingerprint: &str) -> Bytes {
    match user_created {
        0 => fingerprint.to_owned().into(),
        _ => [&[OWNED][..], &user_created.to_be_bytes(), fingerprint.as_bytes()].concat().into(),
    }
}

/// Reverses [`owned`].
fn split_owner(stored: &StoredReceipt) -> (u64, &[u8]) {
    match stored.request.strip_prefix(&[OWNED]).and_then(<[u8]>::split_first_chunk) {
        Some((user_created, fingerprint)) => (u64::from_be_bytes(*user_created), fingerprint),
        None => (0, &stored.request),
    }
}

fn reused(difference: &str) -> ApiError {
    let why = format!(
        "an order with this id exists and may have taken effect, but {difference}: find out what it has \
         done, because another id would run the work in addition"
    );
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, ErrorCode::OrderReused, why)
}

fn invalid(why: impl Into<String>) -> ApiError {
    bad_request(ErrorCode::Order, why)
}
