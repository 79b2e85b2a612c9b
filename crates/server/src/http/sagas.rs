//! Sagas: sequences of steps, each with a compensation that undoes it.

use super::access::{self, Keys};
use super::keyspaces::{acquainted, known};
#[cfg(test)]
use super::openapi::{answer as answered, body, elsewhere, finds_nothing, operation, path_parameter};
use super::{Answer, Call, keys, leader};
use crate::etcd::Member;
use crate::participants::{Description, HttpService};
use crate::transactions::Transactions;
use crate::transport::http1::{ApiError, json_response};
use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use synod_etcd::proto::authpb::Scope;
use synod_etcd::proto::authpb::permission::Type;
use synod_keyspaces::transactions::outputs::{self, Misuse, Planned};
use synod_keyspaces::transactions::{SagaRequest, SagaStatus, StepStatus, check_key, ops, saga_work};
use synod_protocols::NodeId;
use synod_protocols::saga::{Plan, Refusal, SagaId, Step};

/// Maximum length of the name of a saga or step, in bytes.
const NAME_BYTES_MAX: usize = 128;

const FORM: &str = r#"{"name":"transfer","steps":[{"name":"take","service":"bank1","action":{"ops":[{"add":{"key":"alice","by":-100,"at-least":0}}]},"compensation":{"ops":[{"add":{"key":"alice","by":100}}]}},{"name":"give","service":"bank2","action":{"ops":[{"add":{"key":"bob","by":100}}]},"compensation":{"ops":[{"add":{"key":"bob","by":-100}}]},"after":["take"]}]}"#;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct SagaForm {
    name: String,
    steps: Vec<StepForm>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct StepForm {
    name: String,
    service: String,
    action: Value,
    #[serde(default)]
    compensation: Option<Value>,
    #[serde(default)]
    after: Vec<String>,
    #[serde(default)]
    pivot: bool,
    #[serde(default)]
    waits_for_person: bool,
}

impl StepForm {
    fn planned(&self) -> Planned<'_> {
        Planned {
            name: &self.name,
            after: self.after.iter().map(String::as_str).collect(),
            action: &self.action,
            compensation: self.compensation.as_ref(),
        }
    }
}

/// Begins a saga.
pub(super) async fn begin(call: &Call) -> Answer {
    let member = call.member();
    leader::redirect(member, call)?;
    let form: SagaForm = call.json(FORM)?;
    acquainted(member, form.steps.iter().map(|step| step.service.as_str())).await?;
    for step in &form.steps {
        permit_step(call, step).await?;
    }
    let plan = plan(member, form, &call.client.credentials.name().unwrap_or_default())?;
    let saga = call.transactions.change_saga(SagaRequest::Begin(plan)).await?.map_err(failure)?;
    Ok(json_response(StatusCode::CREATED, &json!({"saga": saga.to_string()})))
}

/// Lists the sagas that the user may see.
pub(super) async fn list(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    let seen: Vec<Value> = visible(&call.transactions, call).await?.iter().map(shown).collect();
    Ok(json_response(StatusCode::OK, &json!({"sagas": seen})))
}

/// Shows a saga.
pub(super) async fn show(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    let id = call.parameter("id");
    let saga = named(id)?;
    let seen = visible(&call.transactions, call).await?;
    let found = seen.iter().find(|seen| seen.saga == saga).ok_or_else(|| unknown(saga))?;
    Ok(json_response(StatusCode::OK, &shown(found)))
}

/// Cancels a saga, which compensates its steps.
pub(super) async fn cancel(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    let id = call.parameter("id");
    let saga = named(id)?;
    permit_control(&call.transactions, call, saga).await?;
    call.transactions.change_saga(SagaRequest::Cancel(saga)).await?.map_err(|error| of(saga, error))?;
    Ok(json_response(StatusCode::OK, &json!({"saga": saga.to_string()})))
}

/// Resumes a step that waits for an operator.
pub(super) async fn resume(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    let id = call.parameter("id");
    let step = call.parameter("step");
    let saga = named(id)?;
    permit_control(&call.transactions, call, saga).await?;
    let ask = SagaRequest::Resume(saga, step.to_owned());
    call.transactions.change_saga(ask).await?.map_err(|error| of(saga, error))?;
    Ok(json_response(StatusCode::OK, &json!({"saga": saga.to_string()})))
}

/// Checks the permissions for the action and the compensation of a step. They are not checked again when the
/// step runs: a saga that has begun must be able to end.
async fn permit_step(call: &Call, step: &StepForm) -> Result<(), ApiError> {
    if known(&call.client.member, &step.service).is_err() {
        return access::permit_named(call, Scope::Participant, &step.service).await;
    }
    // A step without operations still takes a log entry.
    access::permit_named(call, Scope::Keyspace, &step.service).await?;
    // The plan is refused later if its work is malformed.
    let works = step.compensation.iter().chain([&step.action]).filter_map(|work| work["ops"].as_array());
    for op in works.filter_map(|ops| ops::read(&outputs::stand_in(ops)).ok()).flatten() {
        let (text, is_whole) = outputs::known_prefix(op.key());
        let keys = if is_whole { Keys::One(text.as_bytes()) } else { Keys::Prefix(text.as_bytes()) };
        access::permit_keys(call, &step.service, keys, access::access_of(&op)).await?;
    }
    Ok(())
}

/// Returns the sagas that the user may see: all with the permission to read sagas, otherwise the own ones.
async fn visible(transactions: &Transactions, call: &Call) -> Result<Vec<SagaStatus>, ApiError> {
    let mut seen = transactions.list_sagas().await?;
    if !sees_all(call).await {
        let user = call.client.credentials.name();
        seen.retain(|saga| !saga.user.is_empty() && Some(&saga.user) == user.as_ref());
    }
    Ok(seen)
}

async fn sees_all(call: &Call) -> bool {
    call.client
        .permit_locally(&|auth, user| auth.check_scope(user, Scope::Sagas, Some(Type::Read)))
        .await
        .is_ok()
}

/// Checks that the user may see the saga that is to be cancelled or resumed.
async fn permit_control(transactions: &Transactions, call: &Call, saga: SagaId) -> Result<(), ApiError> {
    match sees_all(call).await || visible(transactions, call).await?.iter().any(|seen| seen.saga == saga) {
        true => Ok(()),
        false => Err(access::denied("a permission `sagas` for reading, or a saga of the same user")),
    }
}

fn named(id: &str) -> Result<SagaId, ApiError> {
    let number = id.strip_prefix('s').and_then(|number| number.parse().ok());
    number.map(SagaId).ok_or_else(|| {
        let id: String = id.chars().take(80).collect();
        ApiError::malformed(format!("`{id}` is not a saga id: ids look like s7"))
    })
}

fn unknown(saga: SagaId) -> ApiError {
    let why = format!("there is no saga {saga}. Sagas that ended long ago are deleted");
    ApiError::new(StatusCode::NOT_FOUND, "saga-unknown", why)
}

fn of(saga: SagaId, error: Refusal) -> ApiError {
    match error {
        Refusal::Unknown => {
            let why = format!("there is no running saga {saga}, or it has no such step");
            ApiError::new(StatusCode::NOT_FOUND, "saga-unknown", why)
        }
        error => failure(error),
    }
}

fn failure(refusal: Refusal) -> ApiError {
    match refusal {
        Refusal::Plan(why) => ApiError::new(
            StatusCode::BAD_REQUEST,
            "plan",
            format!("{why}, so the saga was not started: correct the plan"),
        ),
        Refusal::Busy => ApiError::new(
            StatusCode::TOO_MANY_REQUESTS,
            "busy",
            "too many sagas are running, so this one was not started: try again later",
        ),
        Refusal::Size => ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too-large",
            "the actions and compensations are larger than 1 MiB in total: split the saga",
        ),
        Refusal::Unknown => ApiError::new(
            StatusCode::NOT_FOUND,
            "saga-unknown",
            "there is no such saga or step: GET \
                /v1/sagas lists them",
        ),
        Refusal::TooLate => ApiError::new(
            StatusCode::CONFLICT,
            "too-late",
            "the saga is already being compensated, or its pivot has started: after that it can only \
             continue",
        ),
        Refusal::NotPaused => ApiError::new(
            StatusCode::CONFLICT,
            "not-paused",
            "the step does not wait for a manual decision, so there is nothing to resume",
        ),
        Refusal::Damaged => ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "damaged",
            "this member does not know the running sagas: use another member",
        ),
    }
}

fn wrong(why: String) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, "plan", why)
}

/// Converts a request to a plan for the orchestrator. Validates services and work; the orchestrator validates
/// the order of steps and the pivot.
fn plan(member: &Member, form: SagaForm, user: &str) -> Result<Plan, ApiError> {
    for name in form.steps.iter().map(|step| &step.name).chain([&form.name]) {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(wrong(format!(
                "the name of a saga or step is empty or too long: use 1 to {NAME_BYTES_MAX} bytes"
            )));
        }
    }
    let step = |step: &StepForm| {
        let service = service(member, &step.service)?;
        keys::tell_changed_otherwise(member, &step.service);
        let work = |what: &str, work: &Value| {
            let checked = service.check(work).map_err(|why| match why {
                Wrong::Api(error) => error,
                Wrong::Words(why) => wrong(format!("the {what} of {}: {why}", step.name)),
            })?;
            Ok::<_, ApiError>(saga_work(&form.name, user, checked))
        };
        Ok::<_, ApiError>(Step {
            action: work("action", &step.action)?,
            compensation: step.compensation.as_ref().map(|undo| work("compensation", undo)).transpose()?,
            service: service.id(),
            name: step.name.clone(),
            after: step.after.clone(),
            is_pivot: step.pivot,
            waits_for_person: step.waits_for_person,
        })
    };
    let steps = form.steps.iter().map(step).collect::<Result<_, _>>()?;
    let planned: Vec<Planned<'_>> = form.steps.iter().map(StepForm::planned).collect();
    outputs::check(&planned).map_err(|Misuse { step, is_compensation, why }| {
        let what = if is_compensation { "compensation" } else { "action" };
        wrong(format!("the {what} of {}: {why}", form.steps[step].name))
    })?;
    Ok(Plan { steps })
}

enum Service {
    Keyspace(NodeId),
    Http(NodeId),
}

enum Wrong {
    Api(ApiError),
    Words(String),
}

impl Service {
    fn id(&self) -> NodeId {
        match self {
            Service::Keyspace(id) | Service::Http(id) => *id,
        }
    }

    /// Validates the work, and encodes it for the service.
    fn check(&self, work: &Value) -> Result<Bytes, Wrong> {
        match self {
            Service::Keyspace(_) => {
                let fields = work.as_object().filter(|fields| fields.len() == 1);
                let list = fields.and_then(|fields| fields.get("ops")).and_then(Value::as_array);
                let list = list.ok_or_else(|| {
                    Wrong::Words(r#"the work of a keyspace has another form: send {"ops":[{"add":{"key":"a","by":-1}}]}"#.into())
                })?;
                // References to outputs are replaced when the outputs are known. The result is validated
                // then.
                let ops = ops::read(&outputs::stand_in(list)).map_err(|error| Wrong::Api(error.into()))?;
                ops.iter()
                    .try_for_each(|op| check_key(op.key()))
                    .map_err(|error| Wrong::Api(error.into()))?;
                Ok(Bytes::from(Value::from(list.as_slice()).to_string()))
            }
            Service::Http(_) => {
                let bytes = Bytes::from(work.to_string());
                HttpService::check(&bytes).map_err(|error| Wrong::Words(error.to_string()))?;
                Ok(bytes)
            }
        }
    }
}

fn service(member: &Member, name: &str) -> Result<Service, ApiError> {
    let state = member.state();
    let registry = state.registry();
    if let Some(space) = registry.keyspace(name) {
        return match space.model.is_on_log() {
            true => Ok(Service::Keyspace(NodeId(space.id.0))),
            false => Err(ApiError::new(
                StatusCode::BAD_REQUEST,
                "not-on-the-log",
                format!(
                    "the keyspace `{name}` is {} and cannot take part in sagas: use a linearizable or \
                     sequential keyspace",
                    space.model
                ),
            )),
        };
    }
    let outside = registry.external_participants().find(|outside| outside.name == name).ok_or_else(|| {
        let why = format!(
            "`{name}` is neither a keyspace nor a registered participant: create or register it \
                first"
        );
        ApiError::new(StatusCode::NOT_FOUND, "participant-unknown", why)
    })?;
    match Description::parse(&outside.description) {
        Ok(Description::Http { .. }) => Ok(Service::Http(NodeId(outside.id.0))),
        _ => Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "wrong-work",
            format!("`{name}` can take part in transactions only: use a keyspace or an HTTP service"),
        )),
    }
}

fn shown(seen: &SagaStatus) -> Value {
    let step = |step: &StepStatus| {
        let mut shown = json!({
            "name": step.name, "service": step.service, "state": step.state, "after": step.after,
            "attempts": step.attempts,
        });
        if let Some(output) = &step.output {
            shown["output"] = outputs::readable(output);
        }
        shown
    };
    let mut saga = json!({
        "saga": seen.saga.to_string(), "name": seen.name, "state": seen.state,
        "steps": seen.steps.iter().map(step).collect::<Vec<Value>>(),
    });
    if !seen.user.is_empty() {
        saga["user"] = seen.user.as_str().into();
    }
    if let Some(why) = &seen.why {
        saga["why"] = why.as_str().into();
    }
    saga
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> Value {
    let step = json!({
        "type": "object", "required": ["name", "service", "action"], "additionalProperties": false,
        "properties": {
            "name": {"type": "string"},
            "service": {
                "type": "string",
                "description": "A linearizable or sequential keyspace, or a registered HTTP service."
            },
            "action": {
                "type": "object",
                "description": "For a keyspace: {\"ops\": […]}. In its strings, ${STEP/PART} is replaced by \
                    a part of an earlier step's output. For an HTTP service: {\"post\": {\"path\": …, \
                    \"body\": …}}."
            },
            "compensation": {
                "oneOf": [{"type": "object"}, {"type": "null"}],
                "description": "Work that undoes the action. It can also use the output of its own step. \
                    Null for the pivot and later steps."
            },
            "after": {"type": "array", "items": {"type": "string"}},
            "pivot": {
                "type": "boolean",
                "description": "True if the saga can no longer be compensated once this step is done."
            },
            "waits-for-person": {"type": "boolean"}
        }
    });
    let plan = json!({
        "type": "object", "required": ["name", "steps"], "additionalProperties": false,
        "properties": {"name": {"type": "string"}, "steps": {"type": "array", "items": step}}
    });
    let saga = || json!({"$ref": "#/components/schemas/Saga"});
    let name = || {
        json!({
            "type": "object", "required": ["saga"], "additionalProperties": false,
            "properties": {"saga": {"type": "string"}}
        })
    };
    let list = json!({
        "type": "object", "required": ["sagas"], "additionalProperties": false,
        "properties": {"sagas": {"type": "array", "items": saga()}}
    });
    let id = || path_parameter("id", "Id of the saga.", "s7");
    json!({
        "/v1/sagas": {
            "post": finds_nothing(body(
                operation(
                    "Start a saga",
                    "Steps run in the order given by `after`, and otherwise concurrently. If a step is \
                     refused, the completed steps are compensated in reverse order. The saga continues after \
                     crashes.",
                    [],
                    [answered(201, "The saga was started.", name()), elsewhere()],
                ),
                plan,
                serde_json::from_str(FORM).unwrap_or_default(),
            )),
            "get": operation(
                "List sagas", "All running sagas, and the latest that have ended. Without the permission to \
                    read sagas, only those of the same user.", [],
                [answered(200, "The sagas.", list), elsewhere()],
            )
        },
        "/v1/sagas/{id}": {
            "get": finds_nothing(operation(
                "Show a saga", "", [id()], [answered(200, "The saga.", saga()), elsewhere()],
            ))
        },
        "/v1/sagas/{id}/cancel": {
            "post": finds_nothing(operation(
                "Cancel a saga", "Compensates the saga. Refused if its pivot has started.", [id()],
                [answered(200, "The saga is being compensated.", name()), elsewhere()],
            ))
        },
        "/v1/sagas/{id}/steps/{step}/resume": {
            "post": finds_nothing(operation(
                "Resume a step", "Continues a step that waits for a manual decision.",
                [id(), path_parameter("step", "Name of the step.", "give")],
                [answered(200, "The step continues.", name()), elsewhere()],
            ))
        }
    })
}

/// Schemas that the OpenAPI document refers to.
#[cfg(test)]
pub(super) fn schemas() -> Value {
    let states = ["pending", "started", "done", "refused", "undoing", "undone", "paused"];
    json!({
        "Saga": {
            "type": "object", "required": ["saga", "name", "state", "steps"], "additionalProperties": false,
            "properties": {
                "saga": {"type": "string"},
                "name": {"type": "string"},
                "state": {
                    "type": "string", "enum": ["running", "compensating", "paused", "done", "compensated"]
                },
                "why": {"type": "string"},
                "user": {"type": "string", "description": "User who started the saga, if there was one."},
                "steps": {"type": "array", "items": {
                    "type": "object", "required": ["name", "service", "state", "after", "attempts"],
                    "additionalProperties": false,
                    "properties": {
                        "name": {"type": "string"}, "service": {"type": "string"},
                        "state": {"type": "string", "enum": states},
                        "after": {"type": "array", "items": {"type": "string"}},
                        "attempts": {
                            "type": "integer",
                            "description": "Attempts since the service's last response."
                        },
                        "output": {"description": "Output of the step."}
                    }
                }}
            }
        }
    })
}
