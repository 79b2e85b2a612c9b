//! OpenAPI description of the paths for keys.

use super::super::idempotency;
use super::super::openapi::{
    answer, body, elsewhere, level_parameters, operation, path_parameter, query_parameter, with_session,
};
use super::{LIST_DEFAULT, LIST_MAX};
use crate::api::http::locks::document::sequencer;
use serde_json::{Value, json};
use synod_protocols::weak::Kind;

const TEXT: &str = "#/components/schemas/Text";

/// OpenAPI description of these paths.
pub(in super::super) fn paths() -> Value {
    let keyspace = || path_parameter("keyspace", "Name of the keyspace.", "feed");
    let key = || path_parameter("key", "The key, percent-encoded, 1 to 4,096 bytes long.", "greeting");
    let kinds = Kind::ALL.map(|kind| kind.to_string());
    let kind = || {
        let description = "Type of the key's content, in causal and eventual keyspaces. Keys of different \
            kinds are independent, even if they have the same name. The default is `register`; lists contain \
            all kinds by default.";
        query_parameter("kind", description, json!({"type": "string", "enum": kinds}), json!("register"))
    };
    let levels = level_parameters;
    let written = || {
        with_session(answer(
            200,
            "The write is as durable as the keyspace's model requires.",
            json!({
                "type": "object", "required": ["written"], "additionalProperties": false,
                "properties": {
                    "written": {"type": "integer", "minimum": 1, "description": "Number of written keys."},
                    "version": version(),
                    "session": {"type": "string"}
                }
            }),
        ))
    };
    let parameters = |own: Vec<Value>| own.into_iter().chain(levels()).collect::<Vec<_>>();
    json!({
        "/v1/keyspaces/{keyspace}/keys": {
            "get": operation(
                "List keys",
                "In byte order, grouped by kind. On the replicated log, all pages show one version.",
                parameters(vec![
                    keyspace(),
                    query_parameter(
                        "prefix", "Returns only keys with this prefix.",
                        json!({"type": "string"}), json!("gree"),
                    ),
                    query_parameter(
                        "limit",
                        "Maximum number of keys. Fewer are returned if the values are large.",
                        json!({
                            "type": "integer", "minimum": 1, "maximum": LIST_MAX, "default": LIST_DEFAULT
                        }),
                        json!(10),
                    ),
                    query_without_example("after", "Field `next` of the previous response."),
                    query_without_example(
                        "start-after",
                        "Key after which the list begins. A causal or eventual keyspace also needs `kind`.",
                    ),
                    at(),
                    kind(),
                ]),
                [with_session(answer(200, "Keys with their content.", json!({
                    "type": "object", "additionalProperties": false,
                    "required": ["keys", "more", "consistency"],
                    "properties": {
                        "keys": {"type": "array", "items": entry_schema(false)},
                        "more": {
                            "type": "boolean",
                            "description": "True if there are more keys. Repeat the request with `after`."
                        },
                        "next": {"type": "string", "description": "Value of `after` for the next request."},
                        "consistency": {"type": "string"},
                        "version": version(),
                        "session": {"type": "string"}
                    }
                })))],
            )
        },
        "/v1/keyspaces/{keyspace}/keys/{key}": {
            "get": operation(
                "Read a key",
                "Linearizable: the latest acknowledged value. Sequential and causal: this member's value, \
                 after it has caught up with the session. Eventual: this member's value.",
                parameters(vec![keyspace(), key(), kind(), at()]),
                [with_session(answer(200, "Content of the key, or null.", entry_schema(true)))],
            ),
            "put": body(
                operation(
                    "Write a key",
                    "The value null deletes the key. `if` requires a keyspace on the log: the key is written \
                     only if it has the given value, or does not exist if that is null. Several elements of \
                     a set are separate updates.",
                    parameters(vec![keyspace(), key(), idempotency::parameter(), sequencer()]),
                    [written(), elsewhere()],
                ),
                write_schema(false),
                json!({"value": "hello"}),
            ),
            "delete": operation(
                "Delete a key",
                "Deletes only the siblings named by `context`.",
                parameters(vec![
                    keyspace(),
                    key(),
                    kind(),
                    query_without_example("context", "Field `context` of an earlier read."),
                    idempotency::parameter(), sequencer(),
                ]),
                [written(), elsewhere()],
            )
        },
        "/v1/keyspaces/{keyspace}/batch": {
            "post": body(
                operation(
                    "Write several keys as one update",
                    "Atomic: either all writes take effect or none, and readers never see only a part of \
                     them.",
                    parameters(vec![keyspace(), idempotency::parameter(), sequencer()]),
                    [written(), elsewhere()],
                ),
                json!({
                    "type": "object", "required": ["writes"], "additionalProperties": false,
                    "properties": {"writes": {
                        "type": "array", "minItems": 1, "items": write_schema(true),
                        "description": "At most `txn-ops-max` writes, 128 by default."
                    }}
                }),
                json!({"writes": [{"key": "a", "value": "1"}, {"key": "b", "value": null}]}),
            )
        }
    })
}

fn version() -> Value {
    json!({"type": "string", "description": "Version of all linearizable and sequential keyspaces."})
}

fn at() -> Value {
    query_without_example("at", "Field `version` of an earlier response. Reads the snapshot at that version.")
}

fn query_without_example(name: &str, description: &str) -> Value {
    json!({"name": name, "in": "query", "description": description, "schema": {"type": "string"}})
}

/// Schema of a key's content. A single key also has a consistency level and a session token.
fn entry_schema(is_alone: bool) -> Value {
    let mut schema = json!({
        "type": "object", "required": ["key"], "additionalProperties": false,
        "properties": {
            "key": {"$ref": TEXT},
            "kind": {"type": "string", "enum": Kind::ALL.map(|kind| kind.to_string())},
            "value": {
                "description": "Value of a register, or the number in a counter.",
                "oneOf": [{"$ref": TEXT}, {"type": "integer"}, {"type": "null"}]
            },
            "values": {
                "type": "array", "items": {"$ref": TEXT},
                "description": "Concurrent values that no later write has replaced."
            },
            "context": {
                "type": "string",
                "description": "Identifies the siblings. Send it with the write that replaces them."
            },
            "elements": {"type": "array", "items": {"$ref": TEXT}, "description": "Elements of a set."}
        }
    });
    if is_alone {
        schema["properties"]["consistency"] =
            json!({"type": "string", "description": "Consistency level of the response."});
        schema["properties"]["version"] = version();
        schema["properties"]["session"] = json!({"type": "string"});
        schema["required"] = json!(["key", "consistency"]);
    }
    schema
}

/// Schema of a write. In a batch it contains the key.
fn write_schema(is_in_batch: bool) -> Value {
    let mut schema = json!({
        "type": "object", "additionalProperties": false,
        "properties": {
            "kind": {"type": "string", "enum": Kind::ALL.map(|kind| kind.to_string()), "default": "register"},
            "value": {
                "oneOf": [{"$ref": TEXT}, {"type": "null"}],
                "description": "New value of a register or sibling. Null deletes it."
            },
            "context": {
                "type": "string",
                "description": "Siblings to replace: the field `context` of an earlier read."
            },
            "if": {
                "type": "object", "required": ["value"], "additionalProperties": false,
                "properties": {"value": {"oneOf": [{"$ref": TEXT}, {"type": "null"}]}}
            },
            "add": {"type": "integer", "description": "Number to add to a counter."},
            "insert": {
                "type": "array", "items": {"$ref": TEXT},
                "description": "Elements to insert into a set."
            },
            "remove": {
                "type": "array", "items": {"$ref": TEXT},
                "description": "Elements to remove from a set."
            }
        }
    });
    if is_in_batch {
        schema["properties"]["key"] = json!({"$ref": TEXT});
        schema["required"] = json!(["key"]);
    }
    schema
}
