//! The plan in a request to begin a saga: its permissions and its validation.

use super::super::orders;
use super::super::prelude::*;
use crate::member::http::permissions::{Keys, access_of};
use crate::member::transactions::{registration, service_work, waits};
use bytes::Bytes;
use serde_json::Value;
use std::fmt::Display;
use std::time::Duration;
use synod_api::participants::Registration;
use synod_api::sagas::{self as api, SagaRequest};
use synod_keyspaces::transactions::check_op;
use synod_keyspaces::transactions::outputs::{self, Misuse, Outline, Planned};
use synod_keyspaces::{IdempotencyKey, Label};
use synod_protocols::NodeId;
use synod_protocols::saga::{Plan, PlanError, Retry, STEPS_MAX, Step, Wait};

/// Maximum length of the name of a saga or step, in bytes.
const NAME_BYTES_MAX: usize = 128;
pub(super) const EXAMPLE: &str = r#"{"name":"transfer","steps":[{"name":"take","service":"bank1","action":{"ops":[{"add":{"key":"alice","by":-100,"at-least":0}}]},"compensation":{"ops":[{"add":{"key":"alice","by":100}}]}},{"name":"give","service":"bank2","action":{"ops":[{"add":{"key":"bob","by":100}}]},"compensation":{"ops":[{"add":{"key":"bob","by":-100}}]},"after":["take"]}]}"#;

/// Returns the plan of a request, if its user may run it. The orchestrator validates the order of its steps.
pub(super) fn of_request(
    cx: &Context<'_, '_>,
    request: &SagaRequest,
    key: Option<IdempotencyKey>,
) -> Result<Plan, Halt> {
    check_size(&request.steps)?;
    let actions = || request.steps.iter().filter(|step| !step.service.is_empty());
    actions().try_for_each(|step| permit_step(cx, step))?;
    let label = Label {
        name: request.name.clone(),
        user: cx.user().to_owned(),
        traceparent: cx.request.traceparent().to_owned(),
        key,
        guard: cx.guard()?,
    };

    let mut names = request.steps.iter().map(|step| &step.name).chain([&request.name]);
    if names.any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
        let why = format!("the name of a saga or step is empty or too long: use 1 to {NAME_BYTES_MAX} bytes");
        return Err(wrong(why).into());
    }
    let first = actions().next().map(|step| step.service.as_str());
    let steps = request.steps.iter().map(|step| convert(cx, step, first)).collect::<Result<_, _>>()?;
    check_references(&request.steps)?;
    Ok(Plan { steps, label: label.encode(cx.user_created(), orders::for_label(cx, request.order.as_ref())) })
}

/// Bounds the work of the later checks, and a step's input, which has an output for each name in `after`.
fn check_size(steps: &[api::Step]) -> Result<(), ApiError> {
    if steps.len() > STEPS_MAX {
        return Err(wrong(PlanError::Size.to_string()));
    }
    for api::Step { after, .. } in steps {
        if after.len() > STEPS_MAX || (1..after.len()).any(|at| after[..at].contains(&after[at])) {
            return Err(wrong("`after` has repeated or too many names: name each earlier step once".into()));
        }
    }
    Ok(())
}

/// Checks the permissions for the action and the compensation of a step. They are not checked again when the
/// step runs: a saga that has begun must be able to end.
fn permit_step(cx: &Context<'_, '_>, step: &api::Step) -> Result<(), Halt> {
    if cx.state().registry().keyspace(&step.service).is_none() {
        return cx.permit_named(Scope::Participant, &step.service);
    }
    // A step without operations still takes a log entry.
    cx.permit_named(Scope::Keyspace, &step.service)?;
    // The plan is refused later if its work is malformed.
    let works = step.compensation.iter().chain([&step.action]).filter_map(|work| work["ops"].as_array());
    for Outline { op, key_prefix } in works.filter_map(|ops| outputs::outline(ops).ok()).flatten() {
        let keys = match &key_prefix {
            Some(prefix) => Keys::Prefix(prefix),
            None if op.is_prefix() => Keys::Prefix(op.key().as_bytes()),
            None => Keys::One(op.key().as_bytes()),
        };
        cx.permit_keys(&step.service, keys, access_of(&op))?;
    }
    Ok(())
}

/// A step without an action counts against the limits of `first`, the first service of the plan.
fn convert(cx: &Context<'_, '_>, step: &api::Step, first: Option<&str>) -> Result<Step, ApiError> {
    let wait = supported(cx, waits::of(step).map_err(wrong)?)?;
    let has_action = !step.service.is_empty();
    let name = if has_action { Some(step.service.as_str()) } else { first };
    let service = service(cx, name.ok_or_else(|| wrong(waits::NO_ACTION.into()))?)?;
    let encode =
        |role, work| service.encode(cx, work, &|why| wrong(format!("the {role} of {}: {why}", step.name)));
    let default = Retry::default();
    Ok(Step {
        action: if has_action { encode("action", &step.action)? } else { Bytes::new() },
        compensation: step.compensation.as_ref().map(|undo| encode("compensation", undo)).transpose()?,
        service: service.id(),
        name: step.name.clone(),
        after: step.after.clone(),
        is_pivot: step.pivot,
        wait,
        retry: Retry {
            timeout: step.timeout_ms.map_or(default.timeout, Duration::from_millis),
            backoff: step.backoff_ms.map_or(default.backoff, Duration::from_millis),
            backoff_max: step.backoff_max_ms.map_or(default.backoff_max, Duration::from_millis),
            deadline: step.deadline_ms.map_or(default.deadline, Duration::from_millis),
        },
    })
}

/// Until an upgrade is finalized, a deadline does not limit the approval of an action, as in the first
/// release.
fn supported(cx: &Context<'_, '_>, wait: Wait) -> Result<Wait, ApiError> {
    match (wait, cx.require_upgrade("a step without an action")) {
        (Wait::None | Wait::Person, _) | (_, Ok(())) => Ok(wait),
        (Wait::PersonInTime, Err(_)) => Ok(Wait::Person),
        (_, Err(error)) => Err(error),
    }
}

/// Checks that steps use only outputs that exist when they run.
fn check_references(steps: &[api::Step]) -> Result<(), ApiError> {
    let planned = steps.iter().map(|step| Planned {
        name: &step.name,
        after: step.after.iter().map(String::as_str).collect(),
        action: &step.action,
        compensation: step.compensation.as_ref(),
        is_timer: waits::of(step).is_ok_and(Wait::is_timer),
    });
    outputs::check(&Vec::from_iter(planned)).map_err(|Misuse { step, is_compensation, why }| {
        let role = if is_compensation { "compensation" } else { "action" };
        wrong(format!("the {role} of {}: {why}", steps[step].name))
    })
}

fn wrong(why: String) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, ErrorCode::Plan, why)
}

enum Service {
    Keyspace(NodeId),
    Http { id: NodeId, is_two_phase: bool },
}

impl Service {
    fn id(&self) -> NodeId {
        match self {
            Service::Keyspace(id) | Service::Http { id, .. } => *id,
        }
    }

    /// Validates work, and encodes it for the service. `invalid` adds the name of the step to a reason.
    fn encode(
        &self,
        cx: &Context<'_, '_>,
        work: &Value,
        invalid: &dyn Fn(&dyn Display) -> ApiError,
    ) -> Result<Bytes, ApiError> {
        if let Service::Http { is_two_phase, .. } = self {
            let bytes = Bytes::from(work.to_string());
            let checked = match is_two_phase {
                true => service_work::check_beside_transactions(&bytes),
                false => service_work::check(&bytes).map(drop),
            };
            return checked.map(|()| bytes).map_err(|error| invalid(&error));
        }

        let fields = work.as_object().filter(|fields| fields.len() == 1);
        let list = fields.and_then(|fields| fields.get("ops")?.as_array()).ok_or_else(|| {
            invalid(&r#"the work of a keyspace has another form: send {"ops":[{"add":{"key":"a","by":-1}}]}"#)
        })?;
        // References to outputs are replaced when the outputs are known. The result is validated then.
        let ops = Vec::from_iter(outputs::outline(list)?.into_iter().map(|outline| outline.op));
        cx.config.transactions.limits.check_work(&ops)?;
        ops.iter().try_for_each(check_op)?;
        Ok(Bytes::from(Value::from(list.as_slice()).to_string()))
    }
}

fn service(cx: &Context<'_, '_>, name: &str) -> Result<Service, ApiError> {
    let registry = cx.state().registry();
    if let Some(space) = registry.keyspace(name) {
        return match space.model.is_on_log() {
            true => Ok(Service::Keyspace(NodeId(space.id.0))),
            false => Err(ApiError::new(
                StatusCode::BAD_REQUEST,
                ErrorCode::NotOnTheLog,
                format!(
                    "the keyspace `{name}` is {} and cannot take part in sagas: use a linearizable or \
                     sequential keyspace",
                    space.model
                ),
            )),
        };
    }
    let external = registration::named(registry, name).ok_or_else(|| {
        let why = format!(
            "`{name}` is neither a keyspace nor a registered participant: create or register it \
                first"
        );
        ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ParticipantUnknown, why)
    })?;
    match registration::of(external) {
        None if registration::is_inactive(external) => {
            Err(conflict(ErrorCode::CannotTakePart, registration::INACTIVE))
        }
        Some(Registration::Http { two_phase, .. }) => {
            Ok(Service::Http { id: NodeId(external.id.0), is_two_phase: two_phase })
        }
        _ => Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            ErrorCode::WrongWork,
            format!("`{name}` can take part in transactions only: use a keyspace or an HTTP service"),
        )),
    }
}
