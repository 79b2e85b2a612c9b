//! OpenAPI description of the paths for sagas.

use super::super::idempotency;
use super::super::openapi::{
    answer as answered, body, elsewhere, finds_nothing, operation, path_parameter, query_parameter,
};
use super::plan::FORM;
use super::{PAGE, REPORT_FORM, RESOLVE_FORM};
use serde_json::{Value, json};
use std::time::Duration;
use synod_keyspaces::transactions::{SAGA_EVENTS, SAGA_FILTERS};
use synod_protocols::saga::Retry;

/// OpenAPI description of these paths.
pub(in super::super) fn paths() -> Value {
    let millis = |default: Duration, description: &str| {
        let default = default.as_millis() as u64;
        json!({"type": "integer", "minimum": 1, "default": default, "description": description})
    };
    let Retry { timeout, backoff, backoff_max, deadline } = Retry::default();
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
            "waits-for-person": {"type": "boolean"},
            "timeout-ms": millis(timeout, "Time after which an attempt without a response has failed."),
            "backoff-ms": millis(backoff, "Pause after the first failed attempt. It doubles with each one."),
            "backoff-max-ms": millis(backoff_max, "Longest pause between two attempts."),
            "deadline-ms": millis(deadline, "Time after which the action is given up and compensated. The \
                pivot, later steps and compensations continue, and count as stuck.")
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
        "type": "object", "required": ["sagas", "more"], "additionalProperties": false,
        "properties": {
            "sagas": {"type": "array", "items": saga()},
            "more": {"type": "boolean", "description": "True if more may follow, also after an empty page."},
            "next": {"type": "string", "description": "Value of `after` for the next request."}
        }
    });
    let text = |name, description, example| {
        query_parameter(name, description, json!({"type": "string"}), json!(example))
    };
    let filters = [
        query_parameter(
            "state",
            "`open` selects all that have not ended. `stuck` selects those that need an operator.",
            json!({"type": "string", "enum": SAGA_FILTERS}),
            json!("open"),
        ),
        text("name", "Name of the sagas.", "transfer"),
        text("user", "User who started them.", "ann"),
        text("service", "Service of one of their steps.", "bank1"),
        text("after", "Field `next` of the previous response.", "s7"),
        query_parameter(
            "limit",
            "Maximum number of sagas.",
            json!({"type": "integer", "minimum": 1, "maximum": PAGE.1, "default": PAGE.0}),
            json!(10),
        ),
    ];
    let resolve = json!({
        "type": "object", "required": ["as"], "additionalProperties": false,
        "properties": {
            "as": {
                "type": "string", "enum": ["done", "undone"],
                "description": "`done`: the action has taken effect, and the saga continues. `undone`: the \
                    step has no effect and never will, and the other steps are compensated."
            },
            "output": {"description": "Output of a step that is done."}
        }
    });
    let report = json!({
        "type": "object", "required": ["key"], "additionalProperties": false,
        "properties": {
            "key": {"type": "string", "description": "Idempotency-Key of the request to the service."},
            "output": {"description": "Output of the step."},
            "refused": {"type": "string", "description": "Reason, if the request has had no effect."}
        }
    });
    let mut report = body(
        operation(
            "Report the result of a step",
            "For a service that has responded with 202. It may be repeated.",
            [],
            [answered(200, "The result is stored, or is no longer needed.", name()), elsewhere()],
        ),
        report,
        serde_json::from_str(REPORT_FORM).unwrap_or_default(),
    );
    // The example names another cluster.
    report["x-example-status"] = 400.into();
    let step = || path_parameter("step", "Name of the step.", "give");
    let id = || path_parameter("id", "Id of the saga.", "s7");
    json!({
        "/v1/sagas": {
            "post": finds_nothing(body(
                operation(
                    "Start a saga",
                    "Steps run in the order given by `after`, and otherwise concurrently. If a step is \
                     refused, the completed steps are compensated in reverse order. The saga continues after \
                     crashes.",
                    [idempotency::parameter(), super::super::locks::document::sequencer()],
                    [answered(201, "The saga was started.", name()), elsewhere()],
                ),
                plan,
                serde_json::from_str(FORM).unwrap_or_default(),
            )),
            "get": operation(
                "List sagas", "Newest first, without their histories. Without the permission to read sagas, \
                    only those of the same user.", filters,
                [answered(200, "A page of sagas.", list)],
            )
        },
        "/v1/sagas/{id}": {
            "get": finds_nothing(operation(
                "Show a saga", "A finished saga is kept for `outcome-retention`. Then the status is 410.",
                [id()],
                [answered(200, "The saga with its history.", saga())],
            ))
        },
        "/v1/sagas/{id}/cancel": {
            "post": finds_nothing(operation(
                "Cancel a saga", "Compensates the saga. Refused if its pivot has started.", [id()],
                [answered(200, "The saga is being compensated.", name()), elsewhere()],
            ))
        },
        "/v1/sagas/{id}/resume": {
            "post": finds_nothing(operation(
                "Resume a restored saga",
                "Ends the pause after a restore or a recovery, and approves no step. Steps may have run or \
                 been compensated after the backup, so check the services first.",
                [id()],
                [answered(200, "The saga continues.", name()), elsewhere()],
            ))
        },
        "/v1/sagas/{id}/steps/{step}/resume": {
            "post": finds_nothing(operation(
                "Resume a step",
                "Approves a step, or repeats its unfinished action or compensation at once. It also ends the \
                 pause of a restored saga.",
                [id(), step()],
                [answered(200, "The step continues.", name()), elsewhere()],
            ))
        },
        "/v1/sagas/{id}/steps/{step}/resolve": {
            "post": finds_nothing(body(
                operation(
                    "Resolve a step manually",
                    "Ends an unfinished action or compensation without its service. Check the service's data \
                     first, and make sure that it executes no late request.",
                    [id(), step()],
                    [answered(200, "The saga continues.", name()), elsewhere()],
                ),
                resolve,
                serde_json::from_str(RESOLVE_FORM).unwrap_or_default(),
            ))
        },
        "/v1/saga-results": {"post": report}
    })
}

/// Schemas that the OpenAPI document refers to.
pub(in super::super) fn schemas() -> Value {
    let states = ["pending", "started", "done", "refused", "undoing", "undone", "paused"];
    let time =
        || json!({"type": "integer", "description": "Milliseconds since 1970, by the leader's clock."});
    json!({
        "Saga": {
            "type": "object", "required": ["saga", "name", "state", "stuck", "began-ms", "steps"],
            "additionalProperties": false,
            "properties": {
                "saga": {"type": "string"},
                "name": {"type": "string"},
                "state": {
                    "type": "string", "enum": ["running", "compensating", "paused", "done", "compensated"]
                },
                "why": {"type": "string"},
                "stuck": {"type": "boolean", "description": "True if it needs an operator."},
                "restored": {
                    "type": "boolean",
                    "description": "True while it is paused after a restore or a recovery. Steps may have \
                        run or been compensated after the backup."
                },
                "began-ms": time(), "ended-ms": time(),
                "history": {"type": "array", "items": {
                    "type": "object", "required": ["time-ms", "event"], "additionalProperties": false,
                    "properties": {
                        "time-ms": time(), "event": {"type": "string", "enum": SAGA_EVENTS},
                        "step": {"type": "string"},
                        "attempt": {
                            "type": "integer",
                            "description": "Number of the attempt. Only some of a long series are listed."
                        },
                        "status": {"type": "integer", "description": "Status of the service's response."},
                        "user": {"type": "string", "description": "Operator who intervened."},
                        "why": {"type": "string"}
                    }
                }},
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
                            "description": "Number of the latest recorded attempt of the unfinished request."
                        },
                        "error": {"type": "string", "description": "Its error, or why it has no output."},
                        "output": {"description": "Output of the step."}
                    }
                }}
            }
        }
    })
}
