//! Sagas: sequences of steps, each with a compensation that undoes it.

#[cfg(test)]
mod document;
mod plan;

#[cfg(test)]
pub(super) use document::{paths, schemas};

use super::keyspaces::reached;
use super::{Answer, Call, access, idempotency, space};
use crate::net::http1::{ApiError, json_response};
use crate::participants::{DEPTH_MAX, OUTPUT_BYTES_MAX, StepKey, acted, is_too_deep, parse_key};
use crate::transactions::cluster_in_keys;
use bytes::Bytes;
use http::StatusCode;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use synod_etcd::proto::authpb::Scope;
use synod_etcd::proto::authpb::permission::Type;
use synod_keyspaces::transactions::{
    HostError, SAGA_FILTERS, SagaEvent, SagaFilter, SagaRequest, SagaStatus, StepStatus, outputs,
    participant_names,
};
use synod_keyspaces::{Limit, Receipt};
use synod_protocols::commit::one_line;
use synod_protocols::saga::{Failure, Intervention, Message, PlanError, Refusal, SagaId};

/// Default and maximum number of sagas in a page.
const PAGE: (usize, usize) = (100, 1_000);

const RESOLVE_FORM: &str = r#"{"as":"done","output":{"receipt":"r7"}}"#;
const REPORT_FORM: &str = r#"{"key":"synod-46eb6ea064494c4c/s7/give/act","output":{"receipt":"r7"}}"#;

#[derive(Deserialize)]
#[serde(tag = "as", rename_all = "kebab-case", deny_unknown_fields)]
enum ResolveForm {
    Done {
        #[serde(default)]
        output: Value,
    },
    Undone {},
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReportForm {
    key: String,
    #[serde(default, deserialize_with = "present")]
    output: Option<Value>,
    refused: Option<String>,
}

/// Distinguishes `null` from a missing field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(field).map(Some)
}

/// Begins a saga.
pub(super) async fn begin(call: &Call) -> Answer {
    space::require_unless_repeated(call)?;
    let key = idempotency::key_of(call)?;
    // The services of a repeated request may no longer exist.
    let receipt = key.as_ref().map(|key| call.member().state().keyspaces().receipt(key));
    let saga = match receipt.transpose().map_err(HostError::from)?.flatten() {
        Some(Receipt::Saga { saga }) => saga,
        _ => change(call, SagaRequest::Begin(plan::of_request(call, key).await?)).await?,
    };
    Ok(json_response(StatusCode::CREATED, &json!({"saga": saga.to_string()})))
}

/// Lists a page of the sagas that the user may see.
pub(super) async fn list(call: &Call) -> Answer {
    let [state, name, user, service] = ["state", "name", "user", "service"].map(|name| call.query(name));
    if state.is_some_and(|state| !SAGA_FILTERS.contains(&state)) {
        return Err(ApiError::malformed(format!(
            "the state is invalid: use one of {}",
            SAGA_FILTERS.join(", ")
        )));
    }
    let limit = call.limit(PAGE.0, PAGE.1)?;
    let below = call.query("after").map_or(Ok(SagaId(u64::MAX)), named)?;
    reached(call.member()).await?;
    let own = only_own(call).await;
    // The field `next` would reveal the sagas of others.
    if user.zip(own.as_deref()).is_some_and(|(user, own)| user != own) {
        return Err(access::denied("a permission `sagas` for reading"));
    }
    let filter = SagaFilter { state, name, user: user.or(own.as_deref()), service };
    let (mut sagas, next) =
        filter.page(call.member().state().keyspaces(), below, limit).map_err(HostError::from)?;
    sagas.retain(|saga| is_visible(saga, own.as_deref()));
    let mut answer = json!({"sagas": sagas.iter().map(shown).collect::<Vec<_>>(), "more": next.is_some()});
    if let Some(next) = next {
        answer["next"] = next.to_string().into();
    }
    Ok(json_response(StatusCode::OK, &answer))
}

/// Shows a saga with its history.
pub(super) async fn show(call: &Call) -> Answer {
    let id = named(call.parameter("id"))?;
    reached(call.member()).await?;
    let saga = find(call, id)?;
    if !is_visible(&saga, only_own(call).await.as_deref()) {
        return Err(unknown(id));
    }
    let mut answer = shown(&saga);
    answer["history"] = saga.history.iter().map(shown_event).collect();
    Ok(json_response(StatusCode::OK, &answer))
}

/// Cancels a saga, which compensates its steps.
pub(super) async fn cancel(call: &Call) -> Answer {
    intervene(call, Intervention::Cancel).await
}

/// Lets a saga continue after a restore or a recovery.
pub(super) async fn resume_restored(call: &Call) -> Answer {
    intervene(call, Intervention::Continue).await
}

/// Approves a step, or repeats it at once.
pub(super) async fn resume(call: &Call) -> Answer {
    intervene(call, Intervention::Resume { step: call.parameter("step").to_owned() }).await
}

/// Ends a step without its service.
pub(super) async fn resolve(call: &Call) -> Answer {
    let step = call.parameter("step").to_owned();
    let what = match call.json(&format!(r#"{RESOLVE_FORM} or {{"as":"undone"}}"#))? {
        ResolveForm::Done { output } => {
            let why =
                format!("the output has more than {OUTPUT_BYTES_MAX} bytes or {DEPTH_MAX} levels: send less");
            let output = output_of(&output).ok_or(HostError::TooLarge(Limit::Fixed, why))?;
            Intervention::Done { step, output }
        }
        ResolveForm::Undone {} => Intervention::Undone { step },
    };
    intervene(call, what).await
}

/// Takes the result of a request that a service has answered with 202.
pub(super) async fn report(call: &Call) -> Answer {
    let ReportForm { key, output, refused } = call.json(REPORT_FORM)?;
    let foreign = || ApiError::malformed("`key` is not the Idempotency-Key of a request from this cluster");
    let StepKey { cluster, saga, step, is_compensation } = parse_key(&key).ok_or_else(foreign)?;
    let found = find(call, saga);
    let origin = found.as_ref().ok().and_then(|found| found.origin.clone());
    if cluster != origin.unwrap_or_else(|| cluster_in_keys(call.member())) {
        return Err(foreign());
    }
    let found = found?;
    if !is_visible(&found, only_own(call).await.as_deref()) {
        return Err(access::denied("a permission `sagas` for reading, or a saga of the same user"));
    }
    let service = found.steps.into_iter().find(|planned| planned.name == step);
    let service = service.ok_or_else(foreign)?.service;
    access::permit_named(call, Scope::Participant, &service).await?;
    // Only keyspaces know the results of their steps.
    let from = {
        let state = call.member().state();
        let is_external = state.registry().keyspace(&service).is_none();
        participant_names(state.registry())
            .find(|(_, name)| is_external && *name == service)
            .map(|(id, _)| id)
    };
    let message = match (output, refused) {
        (None, Some(why)) => {
            let failure = Failure::refused(one_line(&why.replace(char::is_control, " ")));
            Message::Failed { saga, step, is_compensation, failure }
        }
        (Some(_), None) if is_compensation => Message::Compensated { saga, step },
        (Some(output), None) => acted(saga, step, output_of(&output)),
        _ => return Err(ApiError::malformed("send either `output`, which may be null, or `refused`")),
    };
    change(call, SagaRequest::Report { from: from.ok_or_else(foreign)?, message }).await?;
    Ok(json_response(StatusCode::OK, &json!({"saga": saga.to_string()})))
}

async fn intervene(call: &Call, what: Intervention) -> Answer {
    let id = named(call.parameter("id"))?;
    let found = find(call, id);
    let own = only_own(call).await;
    if own.is_some() && !found.as_ref().is_ok_and(|saga| is_visible(saga, own.as_deref())) {
        return Err(access::denied("a permission `sagas` for reading, or a saga of the same user"));
    }
    let found = found?;
    if !found.is_open() {
        let why = format!("{id} has already ended as {}, so nothing was changed", found.state);
        return Err(ApiError::new(StatusCode::CONFLICT, "too-late", why));
    }
    let by = call.client.credentials.name().unwrap_or_default();
    change(call, SagaRequest::Intervene { saga: id, by, what }).await?;
    Ok(json_response(StatusCode::OK, &json!({"saga": id.to_string()})))
}

async fn change(call: &Call, request: SagaRequest) -> Result<SagaId, ApiError> {
    call.transactions.change_saga(request).await?.map_err(failure)
}

fn find(call: &Call, saga: SagaId) -> Result<SagaStatus, ApiError> {
    let state = call.member().state();
    match SagaStatus::read(state.keyspaces(), saga).map_err(HostError::from)? {
        Some(found) => Ok(found),
        None if state.keyspaces().has_expired(saga) => {
            let why = format!(
                "the outcome of {saga} has expired: `outcome-retention` sets how long outcomes are kept"
            );
            Err(ApiError::new(StatusCode::GONE, "saga-expired", why))
        }
        None => Err(unknown(saga)),
    }
}

/// Returns the name of the user, unless they may read all sagas.
async fn only_own(call: &Call) -> Option<String> {
    let all = call
        .client
        .permit_locally(&|auth, user| auth.check_scope(user, Scope::Sagas, Some(Type::Read)))
        .await;
    all.is_err().then(|| call.client.credentials.name().unwrap_or_default())
}

fn is_visible(saga: &SagaStatus, only_of: Option<&str>) -> bool {
    only_of.is_none_or(|user| !user.is_empty() && saga.label.user == user)
}

/// Encodes an output, unless it is too large.
fn output_of(output: &Value) -> Option<Bytes> {
    Some(Bytes::from(output.to_string()))
        .filter(|output| output.len() <= OUTPUT_BYTES_MAX && !is_too_deep(output))
}

fn named(id: &str) -> Result<SagaId, ApiError> {
    let number = id.strip_prefix('s').and_then(|number| number.parse().ok());
    number.map(SagaId).ok_or_else(|| {
        let id: String = id.chars().take(80).collect();
        ApiError::malformed(format!("`{id}` is not a saga id: ids look like s7"))
    })
}

fn unknown(saga: SagaId) -> ApiError {
    ApiError::new(
        StatusCode::NOT_FOUND,
        "saga-unknown",
        format!("there is no saga {saga}: `synod saga list` and GET /v1/sagas list them"),
    )
}

fn failure(refusal: Refusal) -> ApiError {
    match refusal {
        Refusal::Plan(why) => ApiError::new(
            StatusCode::BAD_REQUEST,
            "plan",
            format!("{why}, so the saga was not started: correct the plan"),
        )
        .maybe_at((why == PlanError::Size).then(|| Limit::Fixed.name())),
        Refusal::Busy => HostError::DiskFull.into(),
        Refusal::Overloaded(_) => HostError::Busy(Limit::Sagas).into(),
        Refusal::Size => ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too-large",
            "the actions and compensations are too large in total: split the saga",
        )
        .at(Limit::RequestSize.name()),
        Refusal::Unknown => ApiError::new(
            StatusCode::NOT_FOUND,
            "saga-unknown",
            "the saga has just ended, or has no such step",
        ),
        Refusal::TooLate => ApiError::new(
            StatusCode::CONFLICT,
            "too-late",
            "the saga is already being compensated, or its pivot has started: resume it, or resolve a step",
        ),
        Refusal::NotPaused => ApiError::new(
            StatusCode::CONFLICT,
            "not-paused",
            "this does not apply to the current state, so nothing was changed: show the saga",
        ),
        Refusal::Damaged => ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "damaged",
            "this member does not know the running sagas: use another member",
        ),
    }
}

fn shown(saga: &SagaStatus) -> Value {
    let step = |step: &StepStatus| {
        let mut shown = without_nulls(json!({
            "name": step.name, "service": step.service, "state": step.state, "after": step.after,
            "attempts": step.attempts, "error": step.error,
        }));
        if let Some(output) = &step.output {
            shown["output"] = outputs::readable(output);
        }
        shown
    };
    let time = |event: Option<&SagaEvent>| event.map(|event| event.time.0);
    without_nulls(json!({
        "saga": saga.saga.to_string(), "name": saga.label.name, "state": saga.state, "stuck": saga.is_stuck,
        "why": saga.why, "user": Some(&saga.label.user).filter(|user| !user.is_empty()),
        "restored": saga.is_suspended.then_some(true),
        "began-ms": time(saga.history.first()),
        "ended-ms": time(saga.history.last().filter(|_| !saga.is_open())),
        "steps": saga.steps.iter().map(step).collect::<Vec<Value>>(),
    }))
}

fn shown_event(event: &SagaEvent) -> Value {
    let (attempt, status) = event.attempt.unzip();
    without_nulls(json!({
        "time-ms": event.time.0, "event": event.event, "step": event.step, "attempt": attempt,
        "status": status.flatten(), "user": event.user, "why": event.why,
    }))
}

fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    object
}
