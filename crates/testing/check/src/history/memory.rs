//! Estimates of the memory that parts of a history use beside their own size.

use serde_json::{Map, Value};

use super::{Call, Outcome};

/// Size of a node in the tree of a JSON object, and the number of fields that it has on average.
const NODE_BYTES: usize = 640;
const NODE_FIELDS: usize = 8;
/// Overhead of one allocation.
const ALLOCATION_BYTES: usize = 16;

pub(crate) fn of_call(call: &Call) -> usize {
    let values = call.value.iter().chain(&call.expect).map(of_value);
    values.sum::<usize>() + of_map(&call.more)
}

pub(crate) fn of_outcome(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Ok(reply) => reply.value.as_ref().map_or(0, of_value) + of_map(&reply.more),
        Outcome::Fail { error } | Outcome::Unknown { error } => error.as_ref().map_or(0, String::len),
    }
}

pub(crate) fn of_map(fields: &Map<String, Value>) -> usize {
    // This is the usual case, and an iterator over a tree takes time to create.
    if fields.is_empty() {
        return 0;
    }
    let each = fields.iter().map(|(name, value)| name.len() + ALLOCATION_BYTES + of_value(value));
    fields.len().div_ceil(NODE_FIELDS) * NODE_BYTES + each.sum::<usize>()
}

fn of_value(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len() + ALLOCATION_BYTES,
        Value::Array(items) => {
            ALLOCATION_BYTES + items.iter().map(|item| size_of::<Value>() + of_value(item)).sum::<usize>()
        }
        Value::Object(fields) => of_map(fields),
    }
}
