//! Sagas, below `/v1/sagas` and `/v1/saga-results`.

use crate::Text;
use crate::order_request::OrderRequest;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Plan of a saga.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct SagaRequest {
    /// Name for lists. It need not be unique.
    pub name: String,
    /// The steps.
    pub steps: Vec<Step>,
    /// The order that this saga executes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<OrderRequest>,
}

/// A step of a saga's plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Step {
    /// Name of the step, unique in its saga.
    pub name: String,
    /// A linearizable or sequential keyspace, or a registered HTTP service. A step that only waits has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// The step's `Work`. A step that only waits has none.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub action: Value,
    /// `Work` that undoes the action. It can also use the output of its own step. Null for the pivot and
    /// later steps.
    pub compensation: Option<Value>,
    /// Steps that must be done before this one.
    #[serde(default)]
    pub after: Vec<String>,
    /// True if the saga can no longer be compensated once this step is done.
    #[serde(default)]
    pub pivot: bool,
    /// True if the step starts only when somebody approves it. Without an action, it needs `deadline-ms`, and
    /// its output is the value of the approval.
    #[serde(default)]
    pub waits_for_person: bool,
    /// Duration for which a step without an action waits, at most 365 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// Time since 1970 until which a step without an action waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_until_ms: Option<u64>,
    /// Time after which an attempt without a response has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Pause after the first failed attempt. It doubles with each one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backoff_ms: Option<u64>,
    /// Longest pause between two attempts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backoff_max_ms: Option<u64>,
    /// Time after which the action is given up and compensated. The pivot, later steps and compensations
    /// continue, and count as stuck. If it is given, it also limits the wait for an approval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
}

/// An action or a compensation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case", deny_unknown_fields)]
pub enum Work {
    /// For a keyspace.
    Ops(Vec<StepOperation>),
    /// For an HTTP service.
    Post(Post),
}

impl From<Work> for Value {
    fn from(work: Work) -> Value {
        crate::to_json(&work)
    }
}

/// An `Operation` of a step, which can use the outputs of earlier steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case", deny_unknown_fields)]
pub enum StepOperation {
    /// Reads a key into the step's output.
    Get {
        /// The key.
        key: Operand,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: Operand,
        /// New value.
        value: Operand,
        /// Time after which the key is deleted, unless it is written again. Without it, the key stays.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: Operand,
    },
    /// Refuses the step unless a key has a value.
    Expect {
        /// The key.
        key: Operand,
        /// Expected value, or null if the key must not exist.
        value: Option<Operand>,
    },
    /// Adds to a value, which must be a decimal integer.
    Add {
        /// The key.
        key: Operand,
        /// Number to add.
        by: Amount,
        /// Minimum result. If it would be less, the step is refused.
        #[serde(skip_serializing_if = "Option::is_none")]
        at_least: Option<u64>,
    },
    /// Reads the first keys with a prefix into the step's output.
    Scan {
        /// Beginning of the keys.
        #[serde(default)]
        prefix: String,
        /// Key after which the scan begins.
        #[serde(skip_serializing_if = "Option::is_none")]
        after: Option<String>,
        /// Maximum number of keys: 1,000 by default, and at most 10,000.
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<u64>,
    },
}

/// A reference to the output of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Output {
    /// Name of the step, optionally followed by a JSON Pointer into its output: `pay/receipt`.
    pub output: String,
}

impl Output {
    /// Creates a reference from the name of a step and a JSON Pointer into its output, as in `pay/receipt`.
    pub fn new(path: impl Into<String>) -> Output {
        Output { output: path.into() }
    }
}

/// A key or a value in a step's operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged, deny_unknown_fields)]
pub enum Operand {
    /// Data or an output.
    Piece(Piece),
    /// A concatenation.
    Join {
        /// The pieces, in order.
        join: Vec<Piece>,
    },
}

impl<T: Into<Piece>> From<T> for Operand {
    fn from(piece: T) -> Operand {
        Self::Piece(piece.into())
    }
}

impl Operand {
    /// Appends data or an output.
    #[must_use]
    pub fn join(self, piece: impl Into<Piece>) -> Operand {
        let mut join = match self {
            Self::Piece(first) => vec![first],
            Self::Join { join } => join,
        };
        join.push(piece.into());
        Self::Join { join }
    }
}

/// A part of a key or a value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Piece {
    /// Data, which is never interpreted.
    Data(Text),
    /// An output. Strings and bytes are inserted unchanged, and anything else as JSON.
    Output(Output),
}

impl<T: Into<Text>> From<T> for Piece {
    fn from(data: T) -> Piece {
        Piece::Data(data.into())
    }
}

impl From<Output> for Piece {
    fn from(output: Output) -> Piece {
        Piece::Output(output)
    }
}

/// Number that a step's operation adds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged, deny_unknown_fields)]
pub enum Amount {
    /// A constant.
    Number(i64),
    /// An output, which must be an integer.
    Output {
        /// Name of the step, optionally followed by a JSON Pointer into its output: `take/0`.
        output: String,
        /// True if the output is subtracted.
        #[serde(default, skip_serializing_if = "crate::is_default")]
        negated: bool,
    },
}

impl From<i64> for Amount {
    fn from(number: i64) -> Amount {
        Amount::Number(number)
    }
}

impl From<Output> for Amount {
    fn from(Output { output }: Output) -> Amount {
        Amount::Output { output, negated: false }
    }
}

impl std::ops::Neg for Output {
    type Output = Amount;

    fn neg(self) -> Amount {
        Amount::Output { output: self.output, negated: true }
    }
}

/// A request to an HTTP service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Post {
    /// Path below the service's URL.
    pub path: String,
    /// Fields of the body, which are sent unchanged. Synod adds `given`, with the outputs of earlier steps.
    #[serde(default)]
    pub body: Map<String, Value>,
}

impl From<Post> for Work {
    fn from(post: Post) -> Work {
        Work::Post(post)
    }
}

/// Confirmation that a saga has started, or has accepted a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct SagaAccepted {
    /// Id of the saga.
    pub saga: String,
}

names!(
    /// State of a saga.
    pub enum SagaState {
        /// It executes its actions.
        Running = "running",
        /// It undoes its completed steps.
        Compensating = "compensating",
        /// It waits for a person.
        Paused = "paused",
        /// All steps are done.
        Done = "done",
        /// All completed steps are undone.
        Compensated = "compensated",
    }
);

impl SagaState {
    /// True if the state is final.
    pub fn has_ended(self) -> bool {
        matches!(self, SagaState::Done | SagaState::Compensated)
    }
}

/// A saga with the state of its steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Saga {
    /// Id of the saga.
    pub saga: String,
    /// Name from its plan.
    pub name: String,
    /// Id of the order that has started it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order_id: Option<String>,
    /// State of the saga.
    pub state: SagaState,
    /// Reason for the compensation, the pause or the delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// True if it needs an operator.
    pub stuck: bool,
    /// True while it is paused after a restore or a recovery. Steps may have run or been compensated after
    /// the backup.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub restored: bool,
    /// User who started it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Time of its start since 1970, by the leader's clock.
    pub began_ms: u64,
    /// Time of its end since 1970, by the leader's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// The steps, in the order of the plan.
    pub steps: Vec<StepStatus>,
    /// The latest recorded failure of an attempt, even if its step has succeeded since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<SagaEvent>,
    /// Each `Step` as it was requested, with its inputs. Lists omit them, and they expire with the history.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<Step>"))]
    pub plan: Vec<Value>,
    /// All events, in order. Lists omit them, and they expire after `outcome-retention`.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub history: Vec<SagaEvent>,
    /// The interventions that can succeed now, and that this user may make. Lists omit them.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub interventions: Vec<Intervention>,
}

/// A possible change to a saga.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Intervention {
    /// Its words after `synod saga`: `cancel`, `resume`, `approve`, `refuse`, `skip-wait`, `retry`,
    /// `resolve --done` or `resolve --undone`. Later releases may add others.
    pub command: String,
    /// Name of the step, unless it concerns the whole saga.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
}

names!(
    /// State of a saga's step.
    pub enum StepState {
        /// It waits for earlier steps.
        Pending = "pending",
        /// Its action is in progress, or its timer runs.
        Started = "started",
        /// Its action has taken effect.
        Done = "done",
        /// Its service has refused the action.
        Refused = "refused",
        /// Its compensation is in progress.
        Undoing = "undoing",
        /// It is compensated.
        Undone = "undone",
        /// It waits for a person.
        Paused = "paused",
    }
);

/// A step of a saga that has started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct StepStatus {
    /// Name of the step.
    pub name: String,
    /// Its keyspace or HTTP service. Empty if it only waits.
    pub service: String,
    /// State of the step.
    pub state: StepState,
    /// True if it needs an operator.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub stuck: bool,
    /// True if its compensation has begun and not ended, even while the step is `paused`.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub compensating: bool,
    /// Steps that must be done before this one.
    pub after: Vec<String>,
    /// Time of its first event since 1970, by the leader's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub began_ms: Option<u64>,
    /// Time at which it became `done`, `refused` or `undone`, while it has that state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// Number of the latest recorded attempt of the unfinished request.
    pub attempts: u32,
    /// Error of that attempt, or the reason why the step has no output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Output of the action.
    #[serde(default, deserialize_with = "crate::present", skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
}

/// An event in a saga's history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct SagaEvent {
    /// Time since 1970, by the leader's clock.
    pub time_ms: u64,
    /// Kind of the event.
    pub event: String,
    /// Name of the step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Number of the attempt. Only some of a long series are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u64>,
    /// Status of the service's response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u64>,
    /// Operator who intervened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The error, the reason or the intervention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// A page of sagas, without their histories.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct SagaPage {
    /// The sagas, newest first.
    pub sagas: Vec<Saga>,
    /// True if more may follow, even after an empty page.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Approval of a step that waits for a person.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ApproveStep {
    /// Output of the step, if it has no action.
    #[serde(default)]
    pub value: Value,
}

/// Refusal of a step that waits for a person.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RefuseStep {
    /// Reason, for the saga's history.
    pub why: String,
}

/// Request to end a step without its service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "as", rename_all = "kebab-case", rename_all_fields = "kebab-case", deny_unknown_fields)]
pub enum ResolveStep {
    /// The action has taken effect, and the saga continues.
    Done {
        /// Output of the step.
        #[serde(default)]
        output: Value,
    },
    /// The step has no effect and never will, and the other steps are compensated.
    Undone {},
}

/// Late result of a request that a service has accepted with the status 202.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct StepResult {
    /// Idempotency-Key of the request to the service.
    pub key: String,
    /// Output of the step, which may be null.
    #[serde(default, deserialize_with = "crate::present", skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// Reason, if the request has had no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// True if the refusal is the service's stored decision for all attempts with this key. Otherwise it
    /// answers only those that the service has accepted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stored: bool,
}
