//! Operations of transactions and sagas on keyspaces, in JSON.

use super::{BadRequest, Problem};
use crate::text;
use bytes::Bytes;
use serde_json::{Map, Value, json};
use std::time::Duration;
use synod_protocols::commit::{Bounds, Found, KeyOp};

/// Syntax of all operations, for error messages.
const FORMS: &str = r#"{"put":{"key":"k","value":"v"}} (optionally with "ttl-ms"), {"delete":{"key":"k"}}, {"get":{"key":"k"}}, {"expect":{"key":"k","value":"v"}} (null if the key must not exist), {"add":{"key":"k","by":-100,"at-least":0}}, {"scan":{"prefix":"p","after":"k","limit":100}}, {"unchanged":{"key":"k","since":"VERSION"}} (or "prefix", optionally with "after" and "last")"#;

/// Default and maximum number of keys that a scan returns.
pub const SCAN_KEYS: (u64, u64) = (1_000, 10_000);

/// Longest time to live of a key, and longest retention of an order: a hundred years.
pub const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

fn wrong(what: &str) -> BadRequest {
    BadRequest { code: Problem::Operation, why: format!("{what}: use one of {FORMS}") }
}

/// Parses a list of operations.
///
/// # Errors
/// The first invalid operation.
pub fn read(ops: &[Value]) -> Result<Vec<KeyOp>, BadRequest> {
    ops.iter().map(one).collect()
}

fn one(op: &Value) -> Result<KeyOp, BadRequest> {
    let object = op.as_object().filter(|object| object.len() == 1);
    let (kind, fields) = object
        .and_then(|object| object.iter().next())
        .ok_or_else(|| wrong("an operation must be an object with exactly one field"))?;
    let fields = fields.as_object().ok_or_else(|| wrong(&format!("`{kind}` has no fields")))?;
    let known: &[&str] = match kind.as_str() {
        "put" => &["key", "value", "ttl-ms"],
        "expect" => &["key", "value"],
        "delete" | "get" => &["key"],
        "add" => &["key", "by", "at-least"],
        "scan" => &["prefix", "after", "limit"],
        "unchanged" => &["key", "prefix", "after", "last", "since"],
        _ => return Err(wrong(&format!("the operation `{kind}` does not exist"))),
    };
    if let Some(other) = fields.keys().find(|field| !known.contains(&field.as_str())) {
        return Err(wrong(&format!("`{kind}` does not support the field `{other}`")));
    }
    match kind.as_str() {
        "scan" => return scan(fields),
        "unchanged" => return unchanged(fields),
        _ => {}
    }
    let key =
        fields.get("key").and_then(Value::as_str).ok_or_else(|| wrong(&format!("`{kind}` has no key")))?;
    let key = key.to_owned();
    Ok(match kind.as_str() {
        "put" => KeyOp::Put { key, value: Some(value(kind, fields)?), ttl: ttl_in(fields)? },
        "delete" => KeyOp::Put { key, value: None, ttl: None },
        "get" => KeyOp::Get { key },
        "expect" if fields.get("value").is_some_and(Value::is_null) => KeyOp::Expect { key, value: None },
        "expect" => KeyOp::Expect { key, value: Some(value(kind, fields)?) },
        _ => {
            let by = fields.get("by").and_then(Value::as_i64);
            let by = by.ok_or_else(|| wrong("`by` is not a whole number of at most 63 bits"))?;
            let at_least = match fields.get("at-least") {
                None | Some(Value::Null) => None,
                Some(least) => {
                    let least =
                        least.as_u64().ok_or_else(|| wrong("`at-least` is not a whole number from 0 on"))?;
                    Some(least)
                }
            };
            KeyOp::Add { key, by, at_least }
        }
    })
}

fn scan(fields: &Map<String, Value>) -> Result<KeyOp, BadRequest> {
    let (default, max) = SCAN_KEYS;
    let limit =
        fields.get("limit").map_or(Some(default), Value::as_u64).filter(|limit| (1..=max).contains(limit));
    Ok(KeyOp::Scan {
        prefix: string(fields, "prefix")?.unwrap_or_default(),
        after: string(fields, "after")?.unwrap_or_default(),
        limit: limit.ok_or_else(|| wrong(&format!("`limit` is not a number from 1 to {max}")))?,
    })
}

fn unchanged(fields: &Map<String, Value>) -> Result<KeyOp, BadRequest> {
    let since = string(fields, "since")?.and_then(|since| since.parse().ok());
    let since = since.ok_or_else(|| wrong("`since` is not the `version` of an earlier response"))?;
    let bounds =
        Bounds { after: string(fields, "after")?.unwrap_or_default(), last: string(fields, "last")? };
    match (string(fields, "key")?, string(fields, "prefix")?) {
        (Some(key), None) if bounds == Bounds::default() => {
            Ok(KeyOp::Unchanged { key, is_prefix: false, bounds, since })
        }
        (None, Some(key)) => Ok(KeyOp::Unchanged { key, is_prefix: true, bounds, since }),
        _ => Err(wrong("`unchanged` needs either a key alone, or a prefix")),
    }
}

fn ttl_in(fields: &Map<String, Value>) -> Result<Option<Duration>, BadRequest> {
    let millis = fields.get("ttl-ms").filter(|millis| !millis.is_null());
    millis.map(|millis| ttl(millis.as_u64().unwrap_or(0))).transpose()
}

/// Converts a time to live in milliseconds.
///
/// # Errors
/// It is zero, or above [`TTL_MAX`].
pub fn ttl(millis: u64) -> Result<Duration, BadRequest> {
    Some(Duration::from_millis(millis)).filter(|ttl| !ttl.is_zero() && *ttl <= TTL_MAX).ok_or_else(|| {
        let why =
            format!("`ttl-ms` is invalid: use 1 to {}, or omit it to keep the key", TTL_MAX.as_millis());
        BadRequest { code: Problem::Ttl, why }
    })
}

fn string(fields: &Map<String, Value>, name: &str) -> Result<Option<String>, BadRequest> {
    let text = |value: &Value| {
        value.as_str().map(str::to_owned).ok_or_else(|| wrong(&format!("`{name}` is not a string")))
    };
    fields.get(name).map(text).transpose()
}

fn value(kind: &str, fields: &Map<String, Value>) -> Result<Bytes, BadRequest> {
    let value = fields.get("value").ok_or_else(|| wrong(&format!("`{kind}` has no value")))?;
    text::bytes(value, "a value")
        .map_err(|error| BadRequest { code: Problem::Malformed, why: error.to_string() })
}

/// Converts the data that was read to JSON: a value for each `get`, and a page of keys for each `scan`.
/// `bytes` converts a value.
pub fn shown(found: &[Found], bytes: fn(&[u8]) -> Value) -> Value {
    let one = |found: &Found| match found {
        Found::Missing => Value::Null,
        Found::Value { value } => bytes(value),
        Found::Pairs { pairs, more } => {
            let keys: Value =
                pairs.iter().map(|(key, value)| json!({"key": key, "value": bytes(value)})).collect();
            let mut page = json!({"keys": keys, "more": more});
            if let Some((last, _)) = pairs.last().filter(|_| *more) {
                page["next"] = last.as_str().into();
            }
            page
        }
    };
    found.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_read_and_what_is_none_is_refused_in_words() {
        let ops = json!([
            {"put": {"key": "a", "value": "1"}}, {"delete": {"key": "a"}}, {"get": {"key": "a"}},
            {"expect": {"key": "a", "value": null}}, {"add": {"key": "a", "by": -7, "at-least": 0}},
        ]);
        let read = read(ops.as_array().expect("a list")).expect("they are fine");
        assert_eq!(read[0], KeyOp::Put { key: "a".into(), value: Some(Bytes::from("1")), ttl: None });
        assert_eq!(read[3], KeyOp::Expect { key: "a".into(), value: None });
        assert_eq!(read[4], KeyOp::Add { key: "a".into(), by: -7, at_least: Some(0) });
        for (wrong, why) in [
            (json!({}), "exactly one field"),
            (json!({"get": {"key": "a"}, "delete": {"key": "a"}}), "exactly one field"),
            (json!({"take": {"key": "a"}}), "`take` does not exist"),
            (json!({"get": {}}), "`get` has no key"),
            (json!({"get": {"key": "a", "value": "x"}}), "`get` does not support the field `value`"),
            (json!({"put": {"key": "a", "value": null}}), "a value is neither"),
            (json!({"add": {"key": "a", "by": 1.5}}), "`by` is not a whole number"),
            (json!({"add": {"key": "a", "by": 1, "at-least": -1}}), "`at-least` is not a whole number"),
        ] {
            let error = format!("{:?}", one(&wrong).expect_err("it is wrong"));
            assert!(error.contains(why), "{wrong}: {error}");
        }
    }
}
