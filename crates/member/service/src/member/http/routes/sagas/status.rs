//! A saga as the API shows it, and the search for sagas.

use super::super::orders;
use super::super::prelude::*;
use super::{find, interventions, is_visible, may_read_all, parse_id, unknown};
use crate::member::http::permissions::denied;
use crate::member::reads::Reader;
use crate::member::transactions::waits;
use bytes::Bytes;
use serde_json::{Value, json};
use synod_api::sagas::{self as api, Saga, SagaPage};
use synod_api::to_json;
use synod_keyspaces::transactions::{SAGA_FILTERS, SagaEvent, SagaFilter, SagaStatus, StepStatus, outputs};
use synod_protocols::saga::{self, SagaId};
use synod_replica::WallTime;

const STATE: Parameter = Parameter::query(
    "state",
    "`open` selects all that have not ended, and `stuck` those that need an operator.",
)
.format(Format::OneOf(&SAGA_FILTERS))
.example("open");
const NAME: Parameter = Parameter::query("name", "Name of the sagas.").example("transfer");
const NAME_CONTAINS: Parameter =
    Parameter::query("name-contains", "A part of their name, in any case.").example("trans");
const ORDER_ID: Parameter = Parameter::query("order-id", "Id of their order.").example("order-17");
const USER: Parameter = Parameter::query("user", "User who started them.").example("ann");
const SERVICE: Parameter = Parameter::query("service", "Service of one of their steps.").example("bank1");
const SINCE: Parameter = Parameter::query("since-ms", "Earliest time of their start, since 1970.")
    .format(Format::Integer)
    .example("1800000000000");
const UNTIL: Parameter = Parameter::query("until-ms", "Time since 1970 before which they have started.")
    .format(Format::Integer)
    .example("1900000000000");
const LIMIT: Parameter = Parameter::limit(100, 1_000);

/// Parameters of [`search`].
pub(super) const SEARCH: &[Parameter] =
    &[STATE, NAME, NAME_CONTAINS, ORDER_ID, USER, SERVICE, SINCE, UNTIL, AFTER, LIMIT];

/// Returns a page of the sagas that the query selects.
pub(super) fn search(cx: &mut Context<'_, '_>) -> Handled<SagaPage> {
    let [state, name, name_contains, order_id, user, service] =
        [STATE, NAME, NAME_CONTAINS, ORDER_ID, USER, SERVICE].map(|it| cx.query(&it).map(String::from));
    if state.as_deref().is_some_and(|state| !SAGA_FILTERS.contains(&state)) {
        let why = format!("the state is invalid: use one of {}", SAGA_FILTERS.join(", "));
        return Err(ApiError::malformed(why).into());
    }
    let limit = cx.limit(&LIMIT)?;
    let below = cx.query(&AFTER).map_or(Ok(SagaId(u64::MAX)), parse_id)?;
    let own = (!may_read_all(cx)).then(|| cx.user().to_owned());
    // The field `next` would reveal the sagas of others.
    if user.is_some() && own.is_some() && user != own {
        return Err(denied("a permission `sagas` for reading").into());
    }

    let filter = SagaFilter {
        state,
        name,
        name_contains,
        stored_order_ids: order_id.as_ref().map(|id| orders::ids_of_all_users(cx, id)).unwrap_or_default(),
        order_id,
        user: user.or(own),
        service,
        since: time(cx, &SINCE)?,
        until: time(cx, &UNTIL)?,
    };
    let mut reader = Reader::default();
    Ok(Wait::new(move |cx| {
        let filter = filter.clone();
        let (sagas, next) = ready!(reader.read_keyspaces(cx, move |it| filter.page(it, below, limit)))?;
        let sagas = sagas.into_iter().filter(|saga| is_visible(cx, saga)).map(describe).collect();
        Poll::Ready(Ok(SagaPage { sagas, more: next.is_some(), next: next.map(|next| next.to_string()) }))
    }))
}

/// Returns a saga with the parts that lists omit.
pub(super) fn in_full(cx: &Context<'_, '_>, id: SagaId) -> Result<Saga, ApiError> {
    let saga = Some(find(cx, id)?).filter(|saga| is_visible(cx, saga)).ok_or_else(|| unknown(id))?;
    let stored = saga.replayed.iter().flat_map(|it| &it.plan.steps);
    let plan = stored.zip(&saga.steps).map(|(stored, step)| to_json(&planned(stored, &step.service)));
    Ok(Saga {
        plan: plan.collect(),
        interventions: interventions::possible(cx, &saga),
        history: saga.history.iter().cloned().map(describe_event).collect(),
        ..describe(saga)
    })
}

/// Returns a stored step as its client has sent it, with all defaults.
pub(super) fn planned(stored: &saga::Step, service: &str) -> api::Step {
    let wait = waits::requested(stored);
    let limit = |time| stored.has_action().then(|| millis(time));
    api::Step {
        name: stored.name.clone(),
        service: if stored.has_action() { service.to_owned() } else { String::new() },
        action: stored_work(&stored.action),
        compensation: stored.compensation.as_ref().map(stored_work),
        after: stored.after.clone(),
        pivot: stored.is_pivot,
        timeout_ms: limit(stored.retry.timeout),
        backoff_ms: limit(stored.retry.backoff),
        backoff_max_ms: limit(stored.retry.backoff_max),
        // With a deadline, the plan would limit the approval of this step.
        deadline_ms: wait
            .deadline_ms
            .or(limit(stored.retry.deadline))
            .filter(|_| stored.wait != saga::Wait::Person),
        ..wait
    }
}

/// The work of a keyspace is stored as the list of its operations.
fn stored_work(work: &Bytes) -> Value {
    match serde_json::from_slice(work).unwrap_or_default() {
        Value::Array(ops) => json!({"ops": ops}),
        work => work,
    }
}

fn time(cx: &Context<'_, '_>, parameter: &Parameter) -> Result<Option<WallTime>, ApiError> {
    let invalid =
        |_| ApiError::malformed(format!("`{}` is invalid: use milliseconds since 1970", parameter.name));
    cx.query(parameter).map(|text| text.parse().map(WallTime).map_err(invalid)).transpose()
}

fn describe(saga: SagaStatus) -> Saga {
    Saga {
        saga: saga.saga.to_string(),
        name: saga.label.name,
        order_id: saga.order_id,
        state: in_api(saga.state),
        why: saga.why,
        stuck: saga.is_stuck,
        restored: saga.is_suspended,
        user: Some(saga.label.user).filter(|user| !user.is_empty()),
        began_ms: saga.began.0,
        ended_ms: saga.ended.map(|time| time.0),
        last_error: saga.history.into_iter().rfind(|event| event.event == "failed").map(describe_event),
        steps: saga.steps.into_iter().map(describe_step).collect(),
        plan: Vec::new(),
        history: Vec::new(),
        interventions: Vec::new(),
    }
}

fn describe_step(step: StepStatus) -> api::StepStatus {
    api::StepStatus {
        name: step.name,
        service: step.service,
        state: in_api(step.state),
        stuck: step.is_stuck,
        compensating: step.is_compensating,
        after: step.after,
        began_ms: step.began.map(|time| time.0),
        ended_ms: step.ended.map(|time| time.0),
        attempts: step.attempts,
        error: step.error,
        output: step.output.map(|output| outputs::readable(&output)),
    }
}

fn describe_event(SagaEvent { time, event, step, attempt, status, user, why }: SagaEvent) -> api::SagaEvent {
    api::SagaEvent { time_ms: time.0, event: event.to_owned(), step, attempt, status, user, why }
}
