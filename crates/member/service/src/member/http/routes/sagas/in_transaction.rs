//! The saga in a request to run a transaction.

use super::super::prelude::*;
use super::plan;
use crate::member::http::permissions::described;
use synod_api::sagas::SagaRequest;
use synod_api::transactions::TransactionRequest;
use synod_auth::PermissionType;
use synod_keyspaces::IdempotencyKey;
use synod_protocols::saga::Plan;

/// Returns the plan of a transaction's saga, if it has one. `key` is that of the transaction.
pub(in super::super) fn plan_in_transaction(
    cx: &Context<'_, '_>,
    transaction: &TransactionRequest,
    key: Option<&IdempotencyKey>,
) -> Result<Option<Plan>, Halt> {
    let Some(saga) = &transaction.saga else { return Ok(None) };
    cx.permit(
        || described(Access::Write(Scope::Sagas)),
        |auth, user| auth.check_scope(user, Scope::Sagas, Some(PermissionType::Write)),
    )?;
    if saga.order.is_some() {
        let why = "the saga of a transaction has no order of its own: move `order` to the transaction";
        return Err(bad_request(ErrorCode::Order, why).into());
    }
    cx.require_upgrade("a saga in a transaction")?;

    let request = SagaRequest { order: transaction.order.clone(), ..saga.clone() };
    match (plan::of_request(cx, &request, None), key) {
        // The services of a retried request may no longer exist. It gets its stored outcome, and if that
        // expires just now, the empty plan is refused.
        (Err(_), Some(key)) if cx.state().keyspaces().receipt(key)?.is_some() => {
            Ok(Some(Plan { steps: Vec::new(), label: Default::default() }))
        }
        (plan, _) => plan.map(Some),
    }
}
