//! Sagas: sequences of steps, each with a compensation that undoes it.

mod decisions;
mod fingerprint;
mod in_transaction;
mod interventions;
mod plan;
mod status;

pub(super) use in_transaction::plan_in_transaction;

use super::orders;
use super::prelude::*;
use crate::member::http::permissions::denied;
use crate::member::transactions::registration;
use crate::member::transactions::service_work::{
    DEPTH_MAX, OUTPUT_BYTES_MAX, StepKey, acted, is_too_deep, parse_key,
};
use bytes::Bytes;
use serde_json::Value;
use std::time::Duration;
use synod_api::orders::OrderRequest;
use synod_api::sagas::{self as api, ResolveStep, Saga, SagaAccepted, SagaPage, StepResult};
use synod_auth::PermissionType;
use synod_keyspaces::transactions::{HostError, SagaRequest, SagaStatus, cluster_in_keys};
use synod_keyspaces::{IdempotencyKey, Limit, Receipt};
use synod_protocols::NodeId;
use synod_protocols::commit::one_line;
use synod_protocols::saga::{Failure, Intervention, Message, PlanError, Refusal, SagaId};

/// Maximum time for which a request waits for the end of a saga. It then returns the current state.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Longest interval at which such a request checks its saga, if the log has advanced.
const WAIT_POLL: Duration = Duration::from_millis(100);

const NOT_OWN: &str = "a permission `sagas` for reading, or a saga of the same user";

const ID: Parameter = Parameter::path("id", "Id of the saga.", "s7");
const STEP: Parameter = Parameter::path("step", "Name of the step.", "give");
const WAIT: Parameter =
    Parameter::query("wait", "Time to wait for the saga's end, such as 500ms or 30s. At most 1m is used.")
        .example("1s");

routes!(
    /// Start a saga
    ///
    /// Steps run in the order given by `after`, and otherwise concurrently. If a step is refused, the
    /// completed steps are compensated in reverse order. The saga continues after crashes.
    #[route(
        "POST /v1/sagas",
        Access::Write(Scope::Sagas),
        parameters(&[IDEMPOTENCY_KEY, SEQUENCER]),
        example(plan::EXAMPLE),
        example_status(404),
        status(StatusCode::CREATED)
    )]
    fn begin(cx: &mut Context<'_, '_>, body: &api::SagaRequest) -> Handled<SagaAccepted> {
        if body.order.as_ref().is_some_and(|order| order.result.is_some()) {
            let why = "the result of a saga is the outputs of its steps: omit `result`";
            return Err(bad_request(ErrorCode::Order, why).into());
        }
        let key = key_of(cx, body)?;
        // The services of a retried request may no longer exist.
        if let Some(key) = &key
            && let Some(Receipt::Saga { saga }) = cx.state().keyspaces().receipt(key)?
        {
            return done(SagaAccepted { saga: saga.to_string() });
        }
        if body.order.is_some() {
            cx.require_space(Growth::Data)?;
            orders::require_room(cx, body.order.as_ref())?;
        }
        let plan = plan::of_request(cx, body, key)?;
        body.steps.iter().for_each(|step| cx.note_history_gap(&step.service));
        change(cx, SagaRequest::Begin(plan))
    }

    /// Show a saga, or wait for its end
    ///
    /// With `wait`, the response comes when the saga has ended or the time is up, so check `state`.
    /// A finished saga is kept for `outcome-retention`, and then gets 410. If it has an order, only its plan
    /// and its history expire then, and the rest is kept as long as the order.
    #[route(
        "GET /v1/sagas/{id}",
        Access::Any(Scope::Sagas),
        linearizable,
        parameters(&[ID, WAIT]),
        example_status(404)
    )]
    fn show(cx: &mut Context<'_, '_>) -> Handled<Saga> {
        let id = parse_id(&cx.segment(&ID))?;
        let wait = cx.query(&WAIT).map(parse_wait).transpose()?.unwrap_or_default();
        let saga = status::in_full(cx, id)?;
        if wait.is_zero() || saga.state.has_ended() {
            return done(saga);
        }

        let call = cx.id();
        cx.services.transactions.wake_at_end(call, id);
        // The index of open sagas is much cheaper to read than a history.
        let has_ended = move |cx: &Context<'_, '_>| {
            Ok(cx.state().keyspaces().saga_below(SagaId(id.0 + 1), true)? != Some(id))
        };
        let mut end = Wait::until(cx.end_of_wait(wait), WAIT_POLL, has_ended);
        Ok(Wait::new(move |cx| {
            ready!(end.result(cx))?;
            cx.read(|cx| Ok(status::in_full(cx, id)?))
        }))
    }

    /// List sagas
    ///
    /// Without the permission to read sagas, it lists only those of the same user. A saga whose history has
    /// expired is found only by `order-id`.
    #[route("GET /v1/sagas", Access::Any(Scope::Sagas), linearizable, parameters(status::SEARCH))]
    fn list(cx: &mut Context<'_, '_>) -> Handled<SagaPage> {
        status::search(cx)
    }

    /// Cancel a saga
    ///
    /// Compensates the saga. Refused if its pivot has started.
    #[route(
        "POST /v1/sagas/{id}/cancel",
        Access::Write(Scope::Sagas),
        audited,
        without_space,
        parameters(&[ID]),
        example_status(404)
    )]
    fn cancel(cx: &mut Context<'_, '_>) -> Handled<SagaAccepted> {
        intervene(cx, Intervention::Cancel)
    }

    /// Resume a restored saga
    ///
    /// Ends the pause after a restore or a recovery, and approves no step. Steps may have run or been
    /// compensated after the backup, so check the services first.
    #[route(
        "POST /v1/sagas/{id}/resume",
        Access::Write(Scope::Sagas),
        audited,
        without_space,
        parameters(&[ID]),
        example_status(404)
    )]
    fn resume_restored(cx: &mut Context<'_, '_>) -> Handled<SagaAccepted> {
        intervene(cx, Intervention::Continue)
    }

    /// Resume a step
    ///
    /// Retries its unfinished action or compensation at once, or approves an action that waits for a person.
    /// It also ends the pause of a restored saga.
    #[route(
        "POST /v1/sagas/{id}/steps/{step}/resume",
        Access::Write(Scope::Sagas),
        audited,
        without_space,
        parameters(&[ID, STEP]),
        example_status(404)
    )]
    fn resume(cx: &mut Context<'_, '_>) -> Handled<SagaAccepted> {
        intervene(cx, Intervention::Resume { step: cx.segment(&STEP).into_owned() })
    }

    /// Resolve a step manually
    ///
    /// Ends an unfinished action or compensation without its service. Check the service's data first, and
    /// make sure that it executes no late request.
    #[route(
        "POST /v1/sagas/{id}/steps/{step}/resolve",
        Access::Admin,
        without_space,
        parameters(&[ID, STEP]),
        example(r#"{"as":"done","output":{"receipt":"r7"}}"#),
        syntax(r#"{"as":"done","output":{"receipt":"r7"}} or {"as":"undone"}"#),
        example_status(404)
    )]
    fn resolve(cx: &mut Context<'_, '_>, body: &ResolveStep) -> Handled<SagaAccepted> {
        let step = cx.segment(&STEP).into_owned();
        let ResolveStep::Done { output } = body else { return intervene(cx, Intervention::Undone { step }) };
        let why =
            format!("the output has more than {OUTPUT_BYTES_MAX} bytes or {DEPTH_MAX} levels: send less");
        let output = output_of(output).ok_or(HostError::TooLarge(Limit::Fixed, why))?;
        intervene(cx, Intervention::Done { step, output })
    }

    /// Report the result of a step
    ///
    /// For a service that has responded with 202. It is safe to retry.
    #[route(
        "POST /v1/saga-results",
        Access::Any(Scope::Participant),
        audited,
        without_space,
        example(r#"{"key":"synod-46eb6ea064494c4c/s7/give/act","output":{"receipt":"r7"}}"#),
        example_status(400)
    )]
    fn report(cx: &mut Context<'_, '_>, body: &StepResult) -> Handled<SagaAccepted> {
        let key = parse_key(&body.key).ok_or_else(foreign_key)?;
        let from = reporting_service(cx, &key)?;
        let StepKey { saga, step, is_compensation, .. } = key;
        let message = match (&body.output, &body.refused) {
            (None, Some(why)) => {
                let why = one_line(&why.replace(char::is_control, " "));
                let failure = match body.stored {
                    true => Failure::refused(why),
                    false => Failure::Rejected { status: Failure::ACCEPTED, why, retry_after_ms: None },
                };
                Message::Failed { saga, step, is_compensation, failure }
            }
            (Some(_), None) if is_compensation => Message::Compensated { saga, step },
            (Some(output), None) => acted(saga, step, output_of(output)),
            _ => {
                return Err(
                    ApiError::malformed("send either `output`, which may be null, or `refused`").into()
                );
            }
        };
        change(cx, SagaRequest::Report { from, message })
    }
);

pub(super) fn decision_routes() -> Vec<super::Route> {
    decisions::routes()
}

/// Returns the service that has received an idempotency key, if the user may report for it.
fn reporting_service(cx: &Context<'_, '_>, key: &StepKey) -> Result<NodeId, Halt> {
    let found = find(cx, key.saga);
    let origin = found.as_ref().ok().and_then(|found| found.origin.clone());
    let own = || cluster_in_keys(&cx.config.transactions.cluster_name, cx.config.cluster);
    if key.cluster != origin.unwrap_or_else(own) {
        return Err(foreign_key().into());
    }
    let found = found?;
    if !is_visible(cx, &found) {
        return Err(denied(NOT_OWN).into());
    }

    let step = found.steps.iter().find(|step| step.name == key.step).ok_or_else(foreign_key)?;
    cx.permit_named(Scope::Participant, &step.service)?;
    // Only keyspaces know the results of their steps.
    let service = registration::named(cx.state().registry(), &step.service).ok_or_else(foreign_key)?;
    Ok(NodeId(service.id.0))
}

/// Returns the key of a request that begins a saga. An order gets the default fingerprint unless it has one.
fn key_of(cx: &Context<'_, '_>, request: &api::SagaRequest) -> Result<Option<IdempotencyKey>, ApiError> {
    let Some(order) = request.order.as_ref().filter(|order| order.fingerprint.is_empty()) else {
        return orders::key_of(cx, request.order.as_ref(), |_| Ok(false));
    };
    let order = OrderRequest { fingerprint: fingerprint::of(&request.steps), ..order.clone() };
    orders::key_of(cx, Some(&order), |stored| match stored.receipt {
        // An order that was stored without a fingerprint matches every plan.
        Receipt::Saga { saga } => {
            Ok(orders::fingerprint_of(stored).is_empty()
                || fingerprint::is_plan_of(cx, saga, &request.steps)?)
        }
        _ => Ok(false),
    })
}

fn intervene(cx: &mut Context<'_, '_>, what: Intervention) -> Handled<SagaAccepted> {
    let saga = parse_id(&cx.segment(&ID))?;
    let found = find(cx, saga);
    if !may_read_all(cx) && !found.as_ref().is_ok_and(|found| is_visible(cx, found)) {
        return Err(denied(NOT_OWN).into());
    }
    let found = found?;
    if !found.is_open() {
        let why = format!("{saga} has already ended as {}, so nothing was changed", found.state);
        return Err(conflict(ErrorCode::TooLate, why).into());
    }
    change(cx, SagaRequest::Intervene { saga, by: cx.user().to_owned(), what })
}

fn change(cx: &mut Context<'_, '_>, request: SagaRequest) -> Handled<SagaAccepted> {
    let is_order = cx.request.body::<api::SagaRequest>().is_ok_and(|body| body.order.is_some());
    cx.coordinate(requests::saga(request)).map(move |_, response| {
        let saga = response.map_err(|error| orders::failure(error, is_order))?.map_err(failure)?;
        Ok(SagaAccepted { saga: saga.to_string() })
    })
}

fn find(cx: &Context<'_, '_>, saga: SagaId) -> Result<SagaStatus, ApiError> {
    let state = cx.state();
    match SagaStatus::read(state.keyspaces(), saga)? {
        Some(found) => Ok(found),
        None if state.keyspaces().has_expired(saga) => {
            let why = format!(
                "the outcome of {saga} has expired: `outcome-retention` sets how long outcomes are kept"
            );
            Err(ApiError::new(StatusCode::GONE, ErrorCode::SagaExpired, why))
        }
        None => Err(unknown(saga)),
    }
}

fn may_read_all(cx: &Context<'_, '_>) -> bool {
    cx.check(|auth, user| auth.check_scope(user, Scope::Sagas, Some(PermissionType::Read))).is_ok()
}

fn is_visible(cx: &Context<'_, '_>, saga: &SagaStatus) -> bool {
    let is_own = saga.label.user == cx.user() && saga.user_created == cx.user_created();
    may_read_all(cx) || (!cx.user().is_empty() && is_own)
}

pub(super) fn parse_wait(text: &str) -> Result<Duration, ApiError> {
    let invalid = |_| ApiError::malformed("`wait` is invalid: use a time such as 500ms, 30s or 1m");
    Ok(humantime::parse_duration(text).map_err(invalid)?.min(WAIT_MAX))
}

fn foreign_key() -> ApiError {
    ApiError::malformed("`key` is not the Idempotency-Key of a request from this cluster")
}

/// Encodes an output, unless it is too large.
fn output_of(output: &Value) -> Option<Bytes> {
    Some(Bytes::from(output.to_string()))
        .filter(|output| output.len() <= OUTPUT_BYTES_MAX && !is_too_deep(output))
}

fn parse_id(id: &str) -> Result<SagaId, ApiError> {
    let number = id.strip_prefix('s').and_then(|number| number.parse().ok());
    number.map(SagaId).ok_or_else(|| {
        let id: String = id.chars().take(80).collect();
        let advice = "ids look like s7, and `synod saga list --order-id` finds that of an order";
        ApiError::malformed(format!("`{id}` is not a saga id: {advice}"))
    })
}

fn unknown(saga: SagaId) -> ApiError {
    ApiError::new(
        StatusCode::NOT_FOUND,
        ErrorCode::SagaUnknown,
        format!("there is no saga {saga}: `synod saga list` and GET /v1/sagas list them"),
    )
}

pub(super) fn failure(refusal: Refusal) -> ApiError {
    match refusal {
        Refusal::Plan(why) => ApiError::new(
            StatusCode::BAD_REQUEST,
            ErrorCode::Plan,
            format!("{why}, so the saga was not started: correct the plan"),
        )
        .maybe_at((why == PlanError::Size).then(|| Limit::Fixed.name())),
        Refusal::Busy => HostError::DiskFull.into(),
        Refusal::Overloaded(_) => HostError::Busy(Limit::Sagas).into(),
        Refusal::Size => ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::TooLarge,
            "the actions and compensations are too large in total: split the saga",
        )
        .at(Limit::RequestSize.name()),
        Refusal::Unknown => ApiError::new(
            StatusCode::NOT_FOUND,
            ErrorCode::SagaUnknown,
            "the saga has just ended, or has no such step",
        ),
        Refusal::TooLate => ApiError::new(
            StatusCode::CONFLICT,
            ErrorCode::TooLate,
            "the saga is already being compensated, or its pivot has started: retry or resolve a step",
        ),
        Refusal::NotPaused => ApiError::new(
            StatusCode::CONFLICT,
            ErrorCode::NotPaused,
            "this does not apply to the current state, so nothing was changed: show the saga",
        ),
        Refusal::Damaged => ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Damaged,
            "this member does not know the running sagas: use another member",
        ),
    }
}
