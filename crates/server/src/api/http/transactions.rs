//! Transactions: atomic operations on one or several participants.

use super::keyspaces::{acquainted, known};
use super::level::bad_request;
#[cfg(test)]
use super::openapi::{
    answer as answered, body, elsewhere, finds_nothing, operation, path_parameter, query_parameter,
};
use super::{Answer, Call, access, idempotency, leader, locks, space};
use crate::net::http1::{ApiError, Content, LimitReached, json_response};
use crate::participants::{Description, HttpService};
use crate::transactions::Transactions;
use bytes::Bytes;
use http::{Response, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use synod_etcd::proto::authpb::Scope;
#[cfg(test)]
use synod_keyspaces::transactions::{Abort, STATES, TIMEOUT_MAX};
use synod_keyspaces::transactions::{
    Branch, BranchState, BranchStatus, Ended, Listing, RouteChoice, Transaction, TransactionStatus, Work,
    ops, takes_keys,
};
use synod_keyspaces::{Limit, Registry, Version, text};
use synod_protocols::commit::{Decision, Refusal, TxnId};

/// Default timeout of a transaction.
const TIMEOUT: Duration = Duration::from_secs(5);

const FORM: &str = r#"{"branches":[{"participant":"bank1","work":[{"add":{"key":"alice","by":-100,"at-least":0}}]},{"participant":"bank2","work":[{"add":{"key":"bob","by":100}}]}],"route":"auto","timeout-ms":5000}"#;

const RESOLVE_FORM: &str =
    r#"{"participant":"bank1","decision":"abort","i-know-that-this-can-break-atomicity":true}"#;

/// Warning in the response to a manual resolution.
const WARNING: &str = "if the coordinator decides otherwise, the transaction is no longer atomic, and Synod \
    cannot repair it. It is then listed with the state `damaged`, reported in the leader's log, and counted \
    by the metric synod_heuristic_damage_total. Compare the data of all participants in that case";

/// Warning in the response to the decision `forget`.
const FORGET_WARNING: &str = "the commit is no longer sent to this participant. Make sure that it has the \
    transaction's changes. If it returns with the transaction still prepared, it is told to abort";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Run {
    branches: Vec<BranchForm>,
    #[serde(default)]
    route: RouteForm,
    timeout_ms: Option<u64>,
    at: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct BranchForm {
    participant: String,
    work: Vec<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Resolve {
    participant: String,
    decision: DecisionForm,
    #[serde(default)]
    i_know_that_this_can_break_atomicity: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum DecisionForm {
    Commit,
    Abort,
    Forget,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum RouteForm {
    #[default]
    Auto,
    OneEntry,
    TwoPhase,
}

/// Runs a transaction to its end.
pub(super) async fn execute(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    let form: Run = call.json(FORM)?;
    let ended = run(&call.transactions, call, form).await?;
    let mut response = json_response(StatusCode::OK, &shown(&ended));
    if let Some(abort) = ended.abort.filter(|abort| abort.refusal() == Some(&Refusal::TooMuch)) {
        response.extensions_mut().insert(LimitReached { option: Limit::Fixed.name(), message: abort.why });
    }
    Ok(response)
}

/// Lists the open transactions.
pub(super) async fn list(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    let is_wanted = wanted(call)?;
    let Listing { transactions: seen, not_asked } = call.transactions.list().await?;
    let transactions: Vec<Value> = seen.iter().filter(|seen| is_wanted(seen)).map(inspected).collect();
    let mut list = json!({"transactions": transactions});
    if !not_asked.is_empty() {
        let why = |(name, why): &(String, String)| json!({"participant": name, "why": why});
        list["not-asked"] = not_asked.iter().map(why).collect();
    }
    Ok(json_response(StatusCode::OK, &list))
}

/// Shows an open transaction.
pub(super) async fn show(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    let id = call.parameter("id");
    let txn = named(id)?;
    let Listing { transactions: seen, not_asked } = call.transactions.list().await?;
    let found = seen.iter().find(|seen| seen.txn == txn);
    let found = found.ok_or_else(|| unknown(txn, &not_asked))?;
    Ok(json_response(StatusCode::OK, &inspected(found)))
}

/// Ends a transaction that is in doubt.
pub(super) async fn resolve_manually(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    let id = call.parameter("id");
    resolve(&call.transactions, named(id)?, call.json(RESOLVE_FORM)?).await
}

/// Returns a filter for the requested states.
fn wanted(call: &Call) -> Result<fn(&TransactionStatus) -> bool, ApiError> {
    match call.query("state") {
        None => Ok(|_| true),
        Some("open") => Ok(TransactionStatus::is_open),
        Some(other) => {
            let other: String = other.chars().take(80).collect();
            Err(ApiError::malformed(format!(
                "the state {other:?} is invalid: use `open`, or omit it to list all transactions"
            )))
        }
    }
}

fn unknown(txn: TxnId, not_asked: &[(String, String)]) -> ApiError {
    let mut why = format!("there is no open transaction {txn}: it has ended, or never existed");
    for (name, reason) in not_asked {
        why.push_str(&format!(". It may be in doubt at {name}, which could not be queried: {reason}"));
    }
    ApiError::new(StatusCode::NOT_FOUND, "transaction-unknown", why)
}

async fn run(transactions: &Transactions, call: &Call, form: Run) -> Result<Ended, ApiError> {
    let member = &transactions.member;
    acquainted(member, form.branches.iter().map(|branch| branch.participant.as_str())).await?;
    let mut branches = Vec::new();
    for BranchForm { participant, work } in form.branches {
        let work = work_of(member.state().registry(), &participant, work, call.traceparent())?;
        match &work {
            Work::Keys(ops) if known(member, &participant).is_ok() => {
                access::permit_ops(call, &participant, ops).await?;
                // A branch without operations takes part too.
                access::permit_named(call, Scope::Keyspace, &participant).await?;
            }
            _ => access::permit_named(call, Scope::Participant, &participant).await?,
        }
        branches.push(Branch { participant, work });
    }
    branches.iter().for_each(|branch| super::keys::tell_changed_otherwise(member, &branch.participant));
    let route = match form.route {
        RouteForm::Auto => RouteChoice::Auto,
        RouteForm::OneEntry => RouteChoice::OneEntry,
        RouteForm::TwoPhase => RouteChoice::TwoPhase,
    };
    let timeout = form.timeout_ms.map_or(TIMEOUT, Duration::from_millis);
    let at = form.at.as_deref().map(version).transpose()?;
    let key = idempotency::key_of(call)?;
    let transaction = Transaction { branches, route, timeout, at, key, guard: locks::guard(call)? };
    if let Err(refusal) = space::require_unless_repeated(call)
        && !transaction.is_snapshot(member.state().registry())
    {
        return Err(refusal);
    }
    Ok(transactions.run(transaction).await?)
}

/// Parses operations on keys. Other work is validated by its participant.
fn work_of(registry: &Registry, name: &str, work: Vec<Value>, traceparent: &str) -> Result<Work, ApiError> {
    if takes_keys(registry, name) {
        return Ok(Work::Keys(ops::read(&work)?));
    }
    let external = registry.external_participants().find(|external| external.name == name);
    Ok(Work::Opaque(match external.map(|external| Description::parse(&external.description)) {
        Some(Ok(Description::Http { .. })) => HttpService::branch(&work, traceparent),
        _ => Bytes::from(Value::from(work).to_string()),
    }))
}

/// Parses a version.
pub(super) fn version(text: &str) -> Result<Version, ApiError> {
    let invalid =
        |_| bad_request("at", "`at` is invalid: send the field `version` of an earlier response".into());
    text.parse().map(Version).map_err(invalid)
}

async fn resolve(
    transactions: &Transactions,
    txn: TxnId,
    form: Resolve,
) -> Result<Response<Content>, ApiError> {
    let Resolve { participant, decision, i_know_that_this_can_break_atomicity: is_meant } = form;
    if !is_meant {
        return Err(ApiError::malformed(format!(
            "a manual decision can break atomicity: confirm that you know this, as in {RESOLVE_FORM}"
        )));
    }
    let decision = match decision {
        DecisionForm::Commit => Some(Decision::Commit),
        DecisionForm::Abort => Some(Decision::Abort),
        DecisionForm::Forget => None,
    };
    match decision {
        Some(decision) => transactions.resolve(txn, &participant, decision).await?,
        None => {
            transactions.forget(txn, &participant).await?;
            tracing::warn!(
                "the commit of {txn} no longer waits for `{participant}`, on an operator's request"
            );
        }
    }
    let (decision, warning) =
        decision.map_or(("forget".into(), FORGET_WARNING), |it| (it.to_string(), WARNING));
    let shown = json!({
        "transaction": txn.to_string(), "participant": participant, "decision": decision, "warning": warning,
    });
    Ok(json_response(StatusCode::OK, &shown))
}

/// Converts the result of a transaction to JSON.
fn shown(ended: &Ended) -> Value {
    let answers: serde_json::Map<String, Value> =
        ended.answers.iter().map(|(name, values)| (name.clone(), ops::shown(values, text::shown))).collect();
    let mut shown = json!({
        "transaction": ended.txn.to_string(),
        "decision": ended.decision().to_string(),
        "route": ended.route.to_string(),
        "answers": answers,
    });
    if let Some(abort) = &ended.abort {
        (shown["why"], shown["code"]) = (abort.why.as_str().into(), abort.code().into());
        shown["retry"] = abort.should_retry().into();
    } else if let Some(version) = ended.version {
        shown["version"] = version.to_string().into();
    }
    shown
}

/// Converts a transaction from the inspector to JSON.
fn inspected(seen: &TransactionStatus) -> Value {
    let locks = seen.locks.iter().map(|(participant, key)| json!({"participant": participant, "key": key}));
    let mut shown = json!({
        "id": seen.txn.to_string(),
        "state": seen.state,
        "role": seen.role,
        "participants": seen.participants,
        "waits-for": seen.waits_for,
        "locks": locks.collect::<Vec<Value>>(),
        "age-ms": millis(seen.age),
        "in-doubt": seen.is_in_doubt,
        "damage": seen.is_damaged(),
        "branches": seen.branches.iter().map(branch).collect::<Vec<Value>>(),
    });
    if !seen.coordinator_at.is_empty() {
        shown["coordinator-at"] = json!(seen.coordinator_at);
    }
    shown
}

fn branch(branch: &BranchStatus) -> Value {
    let name = &branch.participant;
    match branch.state {
        BranchState::Prepared { age } => {
            json!({"participant": name, "state": "prepared", "age-ms": millis(age)})
        }
        BranchState::HeuristicDecision { here } => {
            json!({"participant": name, "state": "by-hand", "here": here.to_string()})
        }
        BranchState::Damaged { here, decided } => {
            let here = here.map_or_else(|| "lost".to_owned(), |here| here.to_string());
            json!({"participant": name, "state": "damaged", "here": here, "decided": decided.to_string()})
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Parses a transaction id.
fn named(id: &str) -> Result<TxnId, ApiError> {
    id.parse().map_err(|_| {
        ApiError::malformed(format!(
            "`{}` is not a transaction id: ids look like n5.1.7",
            id.chars().take(80).collect::<String>()
        ))
    })
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> Value {
    let operation_schema = json!({"$ref": "#/components/schemas/Operation"});
    let branch = json!({
        "type": "object", "required": ["participant", "work"], "additionalProperties": false,
        "properties": {
            "participant": {
                "type": "string",
                "description": "A linearizable or sequential keyspace, or a registered participant."
            },
            "work": {"type": "array", "items": {"anyOf": [{"type": "object"}, operation_schema]}}
        }
    });
    let run = json!({
        "type": "object", "required": ["branches"], "additionalProperties": false,
        "properties": {
            "branches": {"type": "array", "items": branch},
            "route": {"type": "string", "enum": ["auto", "one-entry", "two-phase"], "default": "auto"},
            "timeout-ms": {
                "type": "integer", "minimum": 1, "maximum": TIMEOUT_MAX.as_millis() as u64,
                "default": TIMEOUT.as_millis() as u64,
                "description": "At most the leader's `http-api.timeout-max`, 60 s by default."
            },
            "at": {
                "type": "string",
                "description": "Version to read, for a transaction that only reads keyspaces of this cluster."
            }
        }
    });
    let text = || json!({"$ref": "#/components/schemas/Text"});
    let scanned = json!({
        "type": "object", "required": ["keys", "more"], "additionalProperties": false,
        "properties": {
            "keys": {"type": "array", "items": {
                "type": "object", "required": ["key", "value"], "additionalProperties": false,
                "properties": {"key": {"type": "string"}, "value": text()}
            }},
            "more": {"type": "boolean", "description": "True if the scan's limit has left keys out."},
            "next": {"type": "string", "description": "Value of `after` for the scan that continues."}
        }
    });
    let ended = json!({
        "type": "object", "additionalProperties": false,
        "required": ["transaction", "decision", "route", "answers"],
        "properties": {
            "transaction": {"type": "string"},
            "decision": {"type": "string", "enum": ["commit", "abort"]},
            "why": {"type": "string", "description": "Reason for the abort."},
            "code": {
                "type": "string", "enum": Abort::CODES.map(|(code, _)| code),
                "description": "Reason for the abort, for programs."
            },
            "retry": {
                "type": "boolean",
                "description": "True if a new attempt can succeed after this abort. Repeat the reads on \
                    which the request was based, and use a new Idempotency-Key."
            },
            "version": {
                "type": "string",
                "description": "Version that was read or written. Two-phase commit has one only \
                    with several groups."
            },
            "route": {"type": "string", "enum": ["one-entry", "two-phase", "snapshot"]},
            "answers": {
                "description": "Values read at each participant, in the order of the operations.",
                "type": "object", "additionalProperties": {
                    "type": "array",
                    "items": {"oneOf": [{"type": "null"}, text(), scanned]}
                }
            }
        }
    });
    let transaction = || json!({"$ref": "#/components/schemas/Transaction"});
    let list = json!({
        "type": "object", "required": ["transactions"], "additionalProperties": false,
        "properties": {
            "transactions": {"type": "array", "items": transaction()},
            "not-asked": {
                "description": "Databases whose transactions in doubt could not be queried. Absent if all \
                    could be queried.",
                "type": "array", "items": {
                    "type": "object", "required": ["participant", "why"], "additionalProperties": false,
                    "properties": {"participant": {"type": "string"}, "why": {"type": "string"}}
                }
            }
        }
    });
    let resolve = json!({
        "type": "object", "additionalProperties": false,
        "required": ["participant", "decision", "i-know-that-this-can-break-atomicity"],
        "properties": {
            "participant": {"type": "string"},
            "decision": {
                "type": "string", "enum": ["commit", "abort", "forget"],
                "description": "`forget` ends the wait for a lost participant's acknowledgement of a commit."
            },
            "i-know-that-this-can-break-atomicity": {"type": "boolean", "enum": [true]}
        }
    });
    let resolved = json!({
        "type": "object", "additionalProperties": false,
        "required": ["transaction", "participant", "decision", "warning"],
        "properties": {
            "transaction": {"type": "string"}, "participant": {"type": "string"},
            "decision": {"type": "string", "enum": ["commit", "abort", "forget"]},
            "warning": {"type": "string"}
        }
    });
    let id = path_parameter("id", "Id of the transaction.", "n5.1.7");
    json!({
        "/v1/transactions": {
            "post": finds_nothing(body(
                operation(
                    "Run a transaction",
                    "All operations take effect, or none. A transaction on keyspaces of this cluster is one \
                     log entry, or reads a snapshot. Otherwise it uses two-phase commit. It waits for locks \
                     until its timeout. An aborted transaction also returns 200.",
                    [idempotency::parameter(), locks::document::sequencer()],
                    [answered(200, "The transaction has committed or aborted.", ended), elsewhere()],
                ),
                run,
                serde_json::from_str(FORM).unwrap_or_default(),
            )),
            "get": operation(
                "List open transactions and manual resolutions",
                "Contains the transactions that the leader coordinates, those that are prepared at its \
                 keyspaces or at registered databases, and manual resolutions that the coordinator has \
                 contradicted or not confirmed yet.",
                [query_parameter(
                    "state", "Lists only open transactions.", json!({"enum": ["open"]}), json!("open"),
                )],
                [answered(200, "The transactions.", list), elsewhere()],
            )
        },
        "/v1/transactions/{id}/resolve": {
            "post": finds_nothing(body(
                operation(
                    "Resolve a transaction in doubt manually",
                    "Only for a coordinator that is lost for good. If the coordinator decided otherwise, the \
                     transaction is no longer atomic.",
                    [id.clone()],
                    [answered(200, "The transaction was resolved here.", resolved), elsewhere()],
                ),
                resolve,
                serde_json::from_str(RESOLVE_FORM).unwrap_or_default(),
            ))
        },
        "/v1/transactions/{id}": {
            "get": finds_nothing(operation(
                "Show an open transaction or a manual resolution", "", [id],
                [answered(200, "The transaction.", transaction()), elsewhere()],
            ))
        }
    })
}

/// Schema of an operation on a keyspace.
#[cfg(test)]
fn operation_schema() -> Value {
    let key = json!({"type": "string", "minLength": 1});
    let string = json!({"type": "string"});
    let of = |fields: Value, required: &[&str]| {
        json!({
            "type": "object", "required": required, "additionalProperties": false, "properties": fields
        })
    };
    let text = json!({"$ref": "#/components/schemas/Text"});
    let text_or_null = json!({"oneOf": [{"type": "null"}, text]});
    let (default, max) = ops::SCAN_KEYS;
    let limit = json!({"type": "integer", "minimum": 1, "maximum": max, "default": default});
    let add = json!({
        "key": key,
        "by": {"type": "integer", "description": "Added to the value, which must be a decimal integer."},
        "at-least": {
            "type": "integer", "minimum": 0,
            "description": "Minimum result. If it would be less, the transaction aborts."
        }
    });
    // Some generators of clients cannot read a `oneOf` of objects.
    json!({
        "description": "An operation on one key, or on the keys with a prefix. It has exactly one field.",
        "type": "object", "minProperties": 1, "maxProperties": 1, "additionalProperties": false,
        "properties": {
            "put": of(json!({"key": key, "value": text}), &["key", "value"]),
            "delete": of(json!({"key": key}), &["key"]),
            "get": of(json!({"key": key}), &["key"]),
            "scan": of(json!({"prefix": string, "after": string, "limit": limit}), &[]),
            "unchanged": of(json!({"key": key, "prefix": string, "since": string}), &["since"]),
            "expect": of(json!({"key": key, "value": text_or_null}), &["key", "value"]),
            "add": of(add, &["key", "by"]),
        }
    })
}

/// Schemas that the OpenAPI document refers to.
#[cfg(test)]
pub(super) fn schemas() -> Value {
    let texts = || json!({"type": "array", "items": {"type": "string"}});
    json!({
        "Operation": operation_schema(),
        "Transaction": {
            "type": "object", "additionalProperties": false,
            "required": [
                "id", "state", "role", "participants", "waits-for", "locks", "age-ms", "in-doubt", "damage",
                "branches"
            ],
            "properties": {
                "id": {"type": "string"},
                "state": {
                    "type": "string", "enum": STATES,
                    "description": "Phase of the coordinator, if this cluster coordinates the transaction. \
                        Otherwise `prepared`: a participant has voted yes and waits for the decision; \
                        `by-hand`: resolved manually, not yet confirmed by the coordinator; `damaged`: the \
                        outcome at a participant contradicts the coordinator's decision."
                },
                "role": {"type": "string", "enum": ["coordinator", "participant"]},
                "participants": texts(),
                "waits-for": texts(),
                "coordinator-at": {
                    "type": "array", "items": {"type": "string"},
                    "description": "Endpoints of the coordinator's cluster, if that is another cluster and \
                        its endpoints are known."
                },
                "locks": {"type": "array", "items": {
                    "type": "object", "required": ["participant", "key"], "additionalProperties": false,
                    "properties": {
                        "participant": {"type": "string"},
                        "key": {
                            "type": "string",
                            "description": "The locked key. For a database, the locked table, because the \
                                database does not list its locked rows."
                        }
                    }
                }},
                "age-ms": {
                    "type": "integer",
                    "description": "Time since this member learned of the transaction, or since a database \
                        prepared it."
                },
                "in-doubt": {
                    "type": "boolean",
                    "description": "True if a participant is prepared and the decision is not known here."
                },
                "damage": {
                    "type": "boolean",
                    "description": "True if the outcome at a participant contradicts the coordinator's \
                        decision."
                },
                "branches": {
                    "description": "State of the transaction at each participant, as far as it is known.",
                    "type": "array", "items": {
                        "type": "object", "required": ["participant", "state"], "additionalProperties": false,
                        "properties": {
                            "participant": {"type": "string"},
                            "state": {
                                "type": "string", "enum": ["prepared", "by-hand", "damaged"],
                                "description": "`prepared`: waits for the decision. `by-hand`: resolved \
                                    manually, not yet confirmed by the coordinator. `damaged`: the outcome \
                                    contradicts the coordinator's decision."
                            },
                            "age-ms": {
                                "type": "integer",
                                "description": "Time since this participant prepared the transaction, as far \
                                    as this member knows."
                            },
                            "here": {
                                "type": "string", "enum": ["commit", "abort", "lost"],
                                "description": "Outcome at this participant. `lost`: the database has \
                                    neither the prepared transaction nor a mark of its commit."
                            },
                            "decided": {"type": "string", "enum": ["commit", "abort"]}
                        }
                    }
                }
            }
        }
    })
}
