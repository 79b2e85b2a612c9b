//! OpenAPI description of groups and ranges.

use super::super::openapi::{
    answer, body, elsewhere, finds_nothing, list_of, object_with, operation, path_parameter,
};
use super::{ADD_FORM, BALANCER_FORM, RANGE_FORM};
use serde_json::{Value, json};

pub(in crate::api::http) fn paths() -> Value {
    let text = json!({"type": "string"});
    let number = json!({"type": "integer"});
    let shows = |summary, description, parameter: Option<Value>| {
        operation(summary, description, parameter, [answer(200, "The layout.", layout()), elsewhere()])
    };
    let with = |operation, fields, form| {
        body(operation, object_with(fields), serde_json::from_str(form).unwrap_or_default())
    };
    // The examples need further groups.
    let refused = |mut operation: Value| {
        operation["x-example-status"] = 409.into();
        operation
    };
    let add = operation(
        "Add a waiting cluster as a group",
        "A new group needs the `secret` in its members' `group-secret-file`. The second group also needs \
         `clock-error-max-us`. A repetition updates the group's endpoints.",
        [],
        [answer(200, "The group's number.", object_with(json!({"group": number}))), elsewhere()],
    );
    let add = with(
        add,
        json!({"members": {"type": "array", "items": text}, "clock-error-max-us": number, "secret": text}),
        ADD_FORM,
    );
    let remove = shows(
        "Begin to remove a group",
        "Its ranges move to other groups. Its members may stop when it is no longer listed.",
        Some(path_parameter("group", "Number of the group.", "2")),
    );
    let keep = shows(
        "Cancel the removal of a group",
        "Ranges that have already moved stay where they are.",
        Some(path_parameter("group", "Its number.", "2")),
    );
    let range = shows(
        "Split, merge or move a range",
        "A split or a merge is at `key`. A move takes the range with `key`, and continues in the background.",
        None,
    );
    let action = json!({"type": "string", "enum": ["split", "merge", "move"]});
    let range =
        with(range, json!({"action": action, "keyspace": text, "key": text, "to": number}), RANGE_FORM);
    let balancer = with(
        shows("Turn the balancer on or off", "", None),
        json!({"on": {"type": "boolean"}}),
        BALANCER_FORM,
    );
    let show = shows("Show groups, ranges and the current move", "", None);
    json!({
        "/v1/groups": {"get": show, "post": refused(add)},
        "/v1/groups/{group}": {"delete": refused(remove)},
        "/v1/groups/{group}/keep": {"post": refused(keep)},
        "/v1/ranges": {"post": finds_nothing(range)},
        "/v1/balancer": {"put": refused(balancer)},
    })
}

fn layout() -> Value {
    let text = json!({"type": "string"});
    let number = json!({"type": "integer"});
    let bytes = json!({"type": "integer", "description": "Size of keys and values, once it is measured."});
    let load = json!({"type": "integer", "description": "Operations per second, once they are measured."});
    let end = json!({"type": "string", "description": "First key after the range, unless it is the last."});
    object_with(json!({
        "clock-error-max-us": number,
        "balancer": {"type": "boolean"},
        "groups": list_of(json!({
            "id": number, "ranges": number, "bytes": bytes, "load": load,
            "endpoints": {"type": "array", "items": text},
            "state": {"type": "string", "enum": ["active", "draining"]},
            "waits-for": {"type": "string", "description": "The obstacle to its removal, with advice."},
            "problem": {"type": "string", "enum": ["unreachable", "wrong-clock", "full"]},
        })),
        "ranges": list_of(json!({
            "keyspace": text, "start": text, "end": end, "group": number, "bytes": bytes, "load": load,
        })),
        "moving": object_with(json!({
            "keyspace": text, "start": text, "end": end, "from": number, "to": number, "copied-bytes": number,
        })),
    }))
}
