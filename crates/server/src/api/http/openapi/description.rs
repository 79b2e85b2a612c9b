//! Assembles the OpenAPI document, and describes what all operations have in common.

use crate::api::http::codes::CODES;
use crate::api::http::{
    access, cluster, elections, fault, health, history, integrity, keys, keyspaces, level, locks, messages,
    observe, participants, sagas, store, transactions, zookeeper,
};
use crate::host::{Access, Route};
use serde_json::{Map, Value, json};

/// Assembles the document.
pub(super) fn document() -> Value {
    let mut paths = Map::new();
    for area in [
        health::paths(),
        observe::paths(),
        fault::paths(),
        integrity::paths(),
        cluster::paths(),
        elections::paths(),
        history::paths(),
        store::paths(),
        keyspaces::paths(),
        keys::paths(),
        crate::api::http::groups::paths(),
        locks::document::paths(),
        locks::document::claim_paths(),
        participants::paths(),
        messages::paths(),
        transactions::paths(),
        sagas::paths(),
        zookeeper::paths(),
    ] {
        merge(&mut paths, area);
    }
    for (path, item) in &mut paths {
        for (method, operation) in item.as_object_mut().into_iter().flatten() {
            let words = path.split(['/', '{', '}', '.']).filter(|word| !word.is_empty() && *word != "v1");
            let id: Vec<&str> = std::iter::once(method.as_str()).chain(words).collect();
            operation["operationId"] = id.join("-").into();
            let name = format!("{} {path}", method.to_uppercase());
            let route = synod_etcd::service::find_route(&name)
                .unwrap_or_else(|| panic!("add `{name}` to the table of permissions"));
            operation["x-needs"] = access::described(route.access).into();
            if route.access == Access::Open {
                operation["security"] = json!([]);
            }
        }
    }
    let mut schemas = Map::new();
    for area in [
        keyspaces::schemas(),
        participants::schemas(),
        sagas::schemas(),
        transactions::schemas(),
        json!({"Text": text_schema(), "Error": error_schema()}),
    ] {
        merge(&mut schemas, area);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Synod",
            "description": "Keyspaces with different consistency models, transactions and sagas, over HTTP \
                and JSON. Every member serves this API. A client's session is a token in the header \
                Synod-Session: send the token of each response with the next request, to any member. \
                With authentication enabled, `x-needs` names the permission of each operation. With the \
                header Synod-Member, a member passes the request to the one with this id or name, or to the \
                `leader`."
        },
        "paths": paths,
        "security": [{"password": []}, {"token": []}, {"certificate": []}, {}],
        "components": {
            "securitySchemes": {
                "password": {"type": "http", "scheme": "basic", "description": "Name and password of a user."},
                "token": {"type": "http", "scheme": "bearer", "description": "From /v3/auth/authenticate."},
                "certificate": {"type": "mutualTLS", "description": "The common name is the user."}
            },
            "schemas": schemas,
            "responses": {
                "Refused": {
                    "description": "The request failed. Nothing was done, unless the code is \
                        `unknown-outcome`. 400: invalid request; 401: login missing or wrong; 403: \
                        permission missing, or origin or host name not allowed; 404: \
                        not found; 405: method not supported; 409: conflict with the current state; 413: too \
                        large; 429: too many pending requests; 503: not available now or on this member; \
                        504: outcome unknown; 507: disk or keyspace full.",
                    "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}}
                }
            }
        }
    })
}

fn merge(into: &mut Map<String, Value>, more: Value) {
    if let Value::Object(more) = more {
        into.extend(more);
    }
}

/// Schema for bytes in JSON, as written by [`text`](synod_keyspaces::text).
fn text_schema() -> Value {
    json!({
        "description": "A string, or an object with base64 if the bytes are not UTF-8.",
        "oneOf": [
            {"type": "string"},
            {
                "type": "object", "required": ["base64"], "additionalProperties": false,
                "properties": {"base64": {"type": "string", "contentEncoding": "base64"}}
            }
        ]
    })
}

fn error_schema() -> Value {
    let codes: Vec<&str> = CODES.iter().map(|(code, _)| *code).collect();
    let meanings: Vec<String> = CODES.iter().map(|(code, meaning)| format!("`{code}`: {meaning}")).collect();
    json!({
        "type": "object", "required": ["error"], "additionalProperties": false,
        "properties": {"error": {
            "type": "object", "required": ["code", "message"], "additionalProperties": false,
            "properties": {
                "code": {"type": "string", "enum": codes, "description": meanings.join("\n")},
                "message": {
                    "type": "string",
                    "description": "A message for people: what was wrong, and what to do."
                }
            }
        }}
    })
}

/// Describes an operation. Adds the common error response.
pub(in crate::api::http) fn operation(
    summary: &str,
    description: &str,
    parameters: impl IntoIterator<Item = Value>,
    answers: impl IntoIterator<Item = (String, Value)>,
) -> Value {
    let mut responses: Map<String, Value> = answers.into_iter().collect();
    responses.insert("default".into(), json!({"$ref": "#/components/responses/Refused"}));
    let parameters: Vec<Value> = parameters.into_iter().collect();
    let mut operation = json!({"summary": summary, "parameters": parameters, "responses": responses});
    if !description.is_empty() {
        operation["description"] = description.into();
    }
    operation
}

/// Adds a request body to an operation.
pub(in crate::api::http) fn body(mut operation: Value, schema: Value, example: Value) -> Value {
    operation["requestBody"] =
        json!({"required": true, "content": {"application/json": {"schema": schema, "example": example}}});
    operation
}

/// Marks an operation whose example returns 404, because it uses names that do not exist.
pub(in crate::api::http) fn finds_nothing(mut operation: Value) -> Value {
    operation["x-example-status"] = 404.into();
    operation
}

/// Schema of an object that has no other fields than these.
pub(in crate::api::http) fn object_with(fields: Value) -> Value {
    json!({"type": "object", "additionalProperties": false, "properties": fields})
}

/// Schema of a list of such objects.
pub(in crate::api::http) fn list_of(fields: Value) -> Value {
    json!({"type": "array", "items": object_with(fields)})
}

/// Describes a JSON response.
pub(in crate::api::http) fn answer(status: u16, description: &str, schema: Value) -> (String, Value) {
    let content = json!({"application/json": {"schema": schema}});
    (status.to_string(), json!({"description": description, "content": content}))
}

/// Describes a text response.
pub(in crate::api::http) fn page(status: u16, description: &str, kind: &str) -> (String, Value) {
    let content = json!({kind: {"schema": {"type": "string"}}});
    (status.to_string(), json!({"description": description, "content": content}))
}

/// Adds the session header to a response.
pub(in crate::api::http) fn with_session((status, mut answer): (String, Value)) -> (String, Value) {
    answer["headers"] = json!({"Synod-Session": {
        "description": "Session token for the next request. Eventual keyspaces do not have one.",
        "schema": {"type": "string"}
    }});
    (status, answer)
}

/// Describes the redirect to the leader.
pub(in crate::api::http) fn elsewhere() -> (String, Value) {
    let answer = json!({
        "description": "Another member is the leader. Send the same request there.",
        "headers": {"Location": {"required": true, "schema": {"type": "string"}}},
        "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}}
    });
    ("307".into(), answer)
}

pub(in crate::api::http) fn path_parameter(name: &str, description: &str, example: &str) -> Value {
    json!({
        "name": name, "in": "path", "required": true, "description": description, "example": example,
        "schema": {"type": "string"}
    })
}

pub(in crate::api::http) fn query_parameter(
    name: &str,
    description: &str,
    schema: Value,
    example: Value,
) -> Value {
    json!({"name": name, "in": "query", "description": description, "schema": schema, "example": example})
}

/// Describes the parameters for consistency level and session.
pub(in crate::api::http) fn level_parameters() -> [Value; 3] {
    let levels = synod_keyspaces::Model::ALL.map(|level| level.to_string());
    let description = "Consistency level of the request, at most as strong as the keyspace's model, which is \
        the default.";
    let schema = json!({"type": "string", "enum": levels});
    [
        query_parameter("consistency", description, schema.clone(), json!("eventual")),
        json!({
            "name": level::CONSISTENCY.as_str(), "in": "header", "schema": schema,
            "description": "Same as the query parameter `consistency`."
        }),
        json!({
            "name": level::SESSION.as_str(), "in": "header", "schema": {"type": "string"},
            "description": "Session token of the last response. Omit it, or send `new`, to begin a session."
        }),
    ]
}
