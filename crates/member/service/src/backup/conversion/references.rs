//! Conversion of references to the outputs of a saga's steps.
//!
//! They were written as `${STEP/PART}` inside a key, a value or an amount, with `$${` for a literal `${`.
//! They are now [JSON objects](synod_keyspaces::transactions::outputs).

use bytes::Bytes;
use serde_json::{Value, json};

/// Converts the action or the compensation of a step. Only that of a keyspace is a list.
pub(super) fn convert(work: &Bytes) -> Bytes {
    let Ok(mut ops) = serde_json::from_slice::<Vec<Value>>(work) else { return work.clone() };
    let kinds = ops.iter_mut().filter_map(Value::as_object_mut).flat_map(|op| op.values_mut());
    for (field, value) in kinds.filter_map(Value::as_object_mut).flatten() {
        let converted = match (field.as_str(), value.as_str()) {
            ("key" | "value", Some(text)) => Some(joined(pieces(text))),
            ("by", Some(text)) => amount(&pieces(text)),
            _ => None,
        };
        if let Some(converted) = converted {
            *value = converted;
        }
    }
    Value::from(ops).to_string().into()
}

fn joined(mut pieces: Vec<Value>) -> Value {
    match pieces.len() {
        0 => "".into(),
        1 => pieces.remove(0),
        _ => json!({"join": pieces}),
    }
}

/// Returns `None` for digits that are joined with an output. The step then fails as invalid when it runs.
fn amount(pieces: &[Value]) -> Option<Value> {
    match pieces {
        [Value::String(number)] => number.parse::<i64>().ok().map(Value::from),
        [reference] => Some(reference.clone()),
        [sign, reference] if sign == "-" => Some(json!({"output": reference["output"], "negated": true})),
        _ => None,
    }
}

/// Splits a text into strings and references.
fn pieces(text: &str) -> Vec<Value> {
    let mut pieces = Vec::new();
    let mut literal = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        if let Some(before) = before.strip_suffix('$') {
            literal.extend([before, "${"]);
            rest = after;
            continue;
        }
        let Some((path, after)) = after.split_once('}') else { break };
        literal.push_str(before);
        pieces.extend([std::mem::take(&mut literal).into(), json!({"output": path})]);
        rest = after;
    }
    pieces.push((literal + rest).into());
    pieces.retain(|piece| piece != "");
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_become_objects_and_text_stays_text() {
        let earlier = json!([
            {"put": {"key": "ticket/${book/id}", "value": "${book}"}},
            {"put": {"key": "$${a}", "value": ""}},
            {"add": {"key": "ann", "by": "-${price/0}"}},
            {"add": {"key": "bob", "by": 5}},
        ]);
        let expected = json!([
            {"put": {"key": {"join": ["ticket/", {"output": "book/id"}]}, "value": {"output": "book"}}},
            {"put": {"key": "${a}", "value": ""}},
            {"add": {"key": "ann", "by": {"output": "price/0", "negated": true}}},
            {"add": {"key": "bob", "by": 5}},
        ]);
        assert_eq!(convert(&earlier.to_string().into()), expected.to_string());

        let request = Bytes::from(r#"{"body":{"value":"${a}"}}"#);
        assert_eq!(convert(&request), request);
    }
}
