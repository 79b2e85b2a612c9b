//! The plan in a request to begin a saga: its permissions and its validation.

use super::super::access::{self, Keys};
use super::super::keyspaces::{acquainted, known};
use super::super::{Call, keys, locks};
use crate::host::Member;
use crate::net::http1::ApiError;
use crate::participants::{Description, HttpService};
use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;
use synod_etcd::proto::authpb::Scope;
use synod_keyspaces::transactions::outputs::{self, Misuse, Planned};
use synod_keyspaces::transactions::{check_op, ops};
use synod_keyspaces::{IdempotencyKey, Label, Limits};
use synod_protocols::saga::{Plan, PlanError, Retry, STEPS_MAX, Step};
use synod_protocols::{NodeId, Wire};

/// Maximum length of the name of a saga or step, in bytes.
const NAME_BYTES_MAX: usize = 128;

pub(super) const FORM: &str = r#"{"name":"transfer","steps":[{"name":"take","service":"bank1","action":{"ops":[{"add":{"key":"alice","by":-100,"at-least":0}}]},"compensation":{"ops":[{"add":{"key":"alice","by":100}}]}},{"name":"give","service":"bank2","action":{"ops":[{"add":{"key":"bob","by":100}}]},"compensation":{"ops":[{"add":{"key":"bob","by":-100}}]},"after":["take"]}]}"#;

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
    timeout_ms: Option<u64>,
    backoff_ms: Option<u64>,
    backoff_max_ms: Option<u64>,
    deadline_ms: Option<u64>,
}

impl StepForm {
    fn retry(&self) -> Retry {
        let (default, or) =
            (Retry::default(), |ms: Option<u64>, default| ms.map_or(default, Duration::from_millis));
        Retry {
            timeout: or(self.timeout_ms, default.timeout),
            backoff: or(self.backoff_ms, default.backoff),
            backoff_max: or(self.backoff_max_ms, default.backoff_max),
            deadline: or(self.deadline_ms, default.deadline),
        }
    }

    fn planned(&self) -> Planned<'_> {
        Planned {
            name: &self.name,
            after: self.after.iter().map(String::as_str).collect(),
            action: &self.action,
            compensation: self.compensation.as_ref(),
        }
    }
}

/// Returns the plan of a request, if its user may run it.
pub(super) async fn of_request(call: &Call, key: Option<IdempotencyKey>) -> Result<Plan, ApiError> {
    let form: SagaForm = call.json(FORM)?;
    check_size(&form.steps)?;
    acquainted(call.member(), form.steps.iter().map(|step| step.service.as_str())).await?;
    for step in &form.steps {
        permit_step(call, step).await?;
    }
    let user = call.client.credentials.name().unwrap_or_default();
    let traceparent = call.traceparent().to_owned();
    plan(
        call.member(),
        &form,
        &Label { name: form.name.clone(), user, traceparent, key, guard: locks::guard(call)? },
    )
}

/// Bounds the work of the later checks, and a step's input, which has an output for each name in `after`.
fn check_size(steps: &[StepForm]) -> Result<(), ApiError> {
    if steps.len() > STEPS_MAX {
        return Err(wrong(PlanError::Size.to_string()));
    }
    for StepForm { after, .. } in steps {
        if after.len() > STEPS_MAX || (1..after.len()).any(|at| after[..at].contains(&after[at])) {
            return Err(wrong("`after` has repeated or too many names: name each earlier step once".into()));
        }
    }
    Ok(())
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
        let keys = if is_whole && !op.is_prefix() {
            Keys::One(text.as_bytes())
        } else {
            Keys::Prefix(text.as_bytes())
        };
        access::permit_keys(call, &step.service, keys, access::access_of(&op)).await?;
    }
    Ok(())
}

fn wrong(why: String) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, "plan", why)
}

/// Converts a request to a plan for the orchestrator. Validates services and work; the orchestrator validates
/// the order of steps and the pivot.
fn plan(member: &Member, form: &SagaForm, label: &Label) -> Result<Plan, ApiError> {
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
            service.check(&member.config.http_api.limits(), work).map_err(|why| match why {
                Wrong::Api(error) => error,
                Wrong::Words(why) => wrong(format!("the {what} of {}: {why}", step.name)),
            })
        };
        Ok::<_, ApiError>(Step {
            action: work("action", &step.action)?,
            compensation: step.compensation.as_ref().map(|undo| work("compensation", undo)).transpose()?,
            service: service.id(),
            name: step.name.clone(),
            after: step.after.clone(),
            is_pivot: step.pivot,
            waits_for_person: step.waits_for_person,
            retry: step.retry(),
        })
    };
    let steps = form.steps.iter().map(step).collect::<Result<_, _>>()?;
    let planned: Vec<Planned<'_>> = form.steps.iter().map(StepForm::planned).collect();
    outputs::check(&planned).map_err(|Misuse { step, is_compensation, why }| {
        let what = if is_compensation { "compensation" } else { "action" };
        wrong(format!("the {what} of {}: {why}", form.steps[step].name))
    })?;
    Ok(Plan { steps, label: label.to_bytes() })
}

enum Service {
    Keyspace(NodeId),
    Http { id: NodeId, is_two_phase: bool },
}

enum Wrong {
    Api(ApiError),
    Words(String),
}

impl Service {
    fn id(&self) -> NodeId {
        match self {
            Service::Keyspace(id) | Service::Http { id, .. } => *id,
        }
    }

    /// Validates the work, and encodes it for the service.
    fn check(&self, limits: &Limits, work: &Value) -> Result<Bytes, Wrong> {
        match self {
            Service::Keyspace(_) => {
                let fields = work.as_object().filter(|fields| fields.len() == 1);
                let list = fields.and_then(|fields| fields.get("ops")).and_then(Value::as_array);
                let list = list.ok_or_else(|| {
                    let form = r#"{"ops":[{"add":{"key":"a","by":-1}}]}"#;
                    Wrong::Words(format!("the work of a keyspace has another form: send {form}"))
                })?;
                // References to outputs are replaced when the outputs are known. The result is validated
                // then.
                let ops = ops::read(&outputs::stand_in(list)).map_err(|error| Wrong::Api(error.into()))?;
                limits.check_work(&ops).map_err(|error| Wrong::Api(error.into()))?;
                ops.iter().try_for_each(check_op).map_err(|error| Wrong::Api(error.into()))?;
                Ok(Bytes::from(Value::from(list.as_slice()).to_string()))
            }
            Service::Http { is_two_phase, .. } => {
                let bytes = Bytes::from(work.to_string());
                let check =
                    if *is_two_phase { HttpService::check_beside_transactions } else { HttpService::check };
                check(&bytes).map_err(|error| Wrong::Words(error.to_string()))?;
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
        Ok(Description::Http { two_phase, .. }) => {
            Ok(Service::Http { id: NodeId(outside.id.0), is_two_phase: two_phase })
        }
        _ => Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "wrong-work",
            format!("`{name}` can take part in transactions only: use a keyspace or an HTTP service"),
        )),
    }
}
