//! OpenAPI description of the paths about locks.

use super::{PAGE, TTL_MS, WAIT_MAX, WAITING_SHOWN_MAX};
use crate::api::http::idempotency;
use crate::api::http::openapi::{
    answer, body, finds_nothing, list_of, object_with, operation, path_parameter, query_parameter,
};
use serde_json::{Value, json};
use synod_locks::{DELAY_MAX, TTL_MAX};

/// Describes the paths of locks and sequencers.
pub(in crate::api::http) fn paths() -> Value {
    let string = json!({"type": "string"});
    let lock = object_with(json!({
        "lock": string, "state": {"type": "string", "enum": ["free", "held", "lock-delay"]}, "mode": mode(),
        "generation": string, "holders": list_of(claim_fields()), "waiting": list_of(claim_fields()),
        "more": {"type": "boolean", "description": "True if more claims wait."},
        "next": {"type": "string", "description": "Value of `after` with which the lock shows these."},
    }));
    let valid = object_with(json!({"lock": string, "mode": mode(), "generation": string}));
    let mut check = operation(
        "Check a sequencer",
        "Linearizable. A stale sequencer gets 409 with the code `sequencer-stale`.",
        [path_parameter("sequencer", "The sequencer.", "backup:exclusive:1:7")],
        [answer(200, "The sequencer is valid.", valid)],
    );
    check["x-example-status"] = 409.into();
    let limit = json!({"type": "integer", "minimum": 1, "maximum": PAGE.1, "default": PAGE.0});
    json!({
        "/v1/locks": {"get": operation(
            "List the locks that are not free",
            "Shows those that the user may read. Reads this member's state, which may be stale.",
            [
                query_parameter("after", "Field `next` of the last response.", string.clone(), Value::Null),
                query_parameter("limit", "Maximum length of the page.", limit, json!(10)),
            ],
            [answer(200, "A page.", object_with(json!({
                "locks": {"type": "array", "items": lock}, "more": {"type": "boolean"}, "next": string
            })))],
        )},
        "/v1/locks/{lock}": {"get": operation(
            "Show a lock",
            &format!("Linearizable. Shows up to {WAITING_SHOWN_MAX} claims that wait."),
            [name(), query_parameter("after", "Field `next` of the lock.", string.clone(), Value::Null)],
            [answer(200, "The lock.", lock.clone())],
        )},
        "/v1/sequencers/{sequencer}": {"get": check},
    })
}

/// Describes the paths of claims.
pub(in crate::api::http) fn claim_paths() -> Value {
    let id = || path_parameter("claim", "Id of the claim.", "7");
    let form = object_with(json!({
        "mode": mode(),
        "ttl-ms": {"type": "integer", "minimum": 1, "maximum": TTL_MAX.as_millis(), "default": TTL_MS},
        "lock-delay-ms": {"type": "integer", "minimum": 0, "maximum": DELAY_MAX.as_millis(), "default": 0},
        "label": {"type": "string", "description": "Description of the client, for operators."},
        "queue": {"type": "boolean", "description": "Wait in the queue if the lock is not available."},
    }));
    let wait = format!("Time to wait for the lock: at most half the time to live, and {WAIT_MAX:?}.");
    let failed = "The holder has failed, so its lock-delay follows.";
    json!({
        "/v1/locks/{lock}/claims": {"post": body(operation(
            "Acquire a lock, or join its queue",
            "Without `queue`, a lock that is not available gets 409. An Idempotency-Key lasts as long as \
             its claim.",
            [name(), idempotency::parameter()],
            [answer(201, "The claim.", status())],
        ), form, json!({"mode": "shared", "ttl-ms": 10_000}))},
        "/v1/locks/{lock}/claims/{claim}": {
            "get": finds_nothing(operation(
                "Show a claim with its remaining time", "", [name(), id()],
                [answer(200, "The claim.", status())],
            )),
            "delete": finds_nothing(operation(
                "Release a lock, or leave its queue", "",
                [name(), id(), query_parameter("failed", failed, json!({"type": "boolean"}), json!(false))],
                [answer(200, "The claim has ended.", object_with(json!({"released": {"type": "string"}})))],
            )),
        },
        "/v1/locks/{lock}/claims/{claim}/renew": {"post": finds_nothing(operation(
            "Renew a claim",
            "Holders and waiting claims need renewals. A claim that has ended gets 404.",
            [name(), id(), query_parameter("wait-ms", &wait, json!({"type": "integer"}), json!(0))],
            [answer(200, "The claim.", status())],
        ))},
    })
}

/// Describes the header `Synod-Sequencer`.
pub(in crate::api::http) fn sequencer() -> Value {
    json!({
        "name": "Synod-Sequencer", "in": "header", "schema": {"type": "string"},
        "description": "The request takes effect only if this sequencer is valid when it has its keys. A \
            saga is compensated if it becomes stale. Not for causal and eventual keyspaces."
    })
}

fn name() -> Value {
    path_parameter("lock", "Name of the lock. It has the permissions of the prefix `NAME/`.", "backup")
}

fn mode() -> Value {
    json!({"type": "string", "enum": ["exclusive", "shared"]})
}

fn claim_fields() -> Value {
    let [string, integer] = ["string", "integer"].map(|kind| json!({"type": kind}));
    json!({"claim": string, "mode": mode(), "label": string, "ttl-ms": integer, "lock-delay-ms": integer})
}

fn status() -> Value {
    let mut fields = claim_fields();
    fields["state"] = json!({"type": "string", "enum": ["held", "waiting"]});
    fields["remaining-ms"] =
        json!({"type": "integer", "description": "Counts from the moment at which the request was sent."});
    fields["sequencer"] = json!({"type": "string", "description": "Proof of a holder."});
    fields["generation"] = json!({"type": "string", "description": "Fencing token of a holder."});
    object_with(fields)
}
