//! Parsing of write requests.

use super::super::level::bad_request;
use super::super::{Call, session_text};
use super::checked_key;
use crate::host::Member;
use crate::net::http1::ApiError;
use bytes::Bytes;
use http::StatusCode;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use synod_etcd::Limit;
use synod_keyspaces::text;
use synod_protocols::Wire;
use synod_protocols::weak::{Dot, Kind};

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyWrite {
    pub(super) key: Bytes,
    pub(super) change: Change,
    /// The expected value, or `Some(None)` if the key must not exist. Only for keyspaces on the log.
    pub(super) condition: Option<Option<Bytes>>,
}

/// The change to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Sets or deletes a register's value.
    Put(Option<Bytes>),
    /// Replaces the siblings in `seen` with a value, or deletes them.
    Siblings { seen: Vec<Dot>, value: Option<Bytes> },
    /// Adds to a counter.
    Add(i64),
    /// Inserts and removes elements of a set.
    Set { insert: Vec<Bytes>, remove: Vec<Bytes> },
}

impl Change {
    /// True unless the change only removes data.
    fn stores(&self) -> bool {
        match self {
            Change::Put(value) | Change::Siblings { value, .. } => value.is_some(),
            Change::Add(_) => true,
            Change::Set { insert, .. } => !insert.is_empty(),
        }
    }
}

/// JSON form of a write.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct WriteForm {
    kind: Option<String>,
    #[serde(deserialize_with = "even_null")]
    key: Option<Value>,
    #[serde(deserialize_with = "even_null")]
    value: Option<Value>,
    context: Option<String>,
    #[serde(rename = "if")]
    condition: Option<Condition>,
    add: Option<i64>,
    insert: Option<Vec<Value>>,
    remove: Option<Vec<Value>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    value: Value,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchForm {
    writes: Vec<WriteForm>,
}

/// Deserializes `null` as a value, to distinguish it from a missing field.
fn even_null<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(input).map(Some)
}

const FORMS: &str = r#"{"value":"text"}, {"kind":"counter","add":1}, {"kind":"set","insert":["a"],"remove":["b"]} or {"kind":"siblings","value":"x"}"#;

/// Parses the body of a PUT request.
pub(super) fn of_put(member: &Member, call: &Call, key: Bytes) -> Result<KeyWrite, ApiError> {
    let form: WriteForm = call.json(FORMS)?;
    if form.key.is_some() {
        return Err(ApiError::malformed("the path already contains the key: omit it in the body"));
    }
    let write = KeyWrite { change: change(&form)?, condition: condition(&form)?, key };
    check_size(member, std::slice::from_ref(&write))?;
    Ok(write)
}

/// Creates the write of a DELETE request: for a register, or for the siblings named by `context`.
pub(super) fn of_delete(call: &Call, key: Bytes, kind: Kind) -> Result<KeyWrite, ApiError> {
    let change = match kind {
        Kind::Register => Change::Put(None),
        Kind::Siblings => Change::Siblings { seen: seen(call.query("context"))?, value: None },
        Kind::Counter | Kind::Set => {
            let why = format!("a {kind} cannot be deleted: subtract its value, or remove its elements");
            return Err(bad_request("kind-not-here", why));
        }
    };
    Ok(KeyWrite { key, change, condition: None })
}

/// Parses the body of a batch request.
pub(super) fn of_batch(member: &Member, call: &Call) -> Result<Vec<KeyWrite>, ApiError> {
    let form: BatchForm =
        call.json(&format!(r#"{{"writes":[{{"key":"k",...}}]}}, where ... is one of {FORMS}"#))?;
    if form.writes.is_empty() {
        return Err(bad_request("empty", "the batch is empty: send at least one write".into()));
    }
    check_count(member, form.writes.len(), "writes")?;
    let write = |form: &WriteForm| {
        let key = form
            .key
            .as_ref()
            .ok_or_else(|| ApiError::malformed("\"key\" is missing in a write of the batch"))?;
        let key = checked_key(member, bytes(key, "the key")?)?;
        let change = change(form)?;
        if let Change::Set { insert, remove } = &change
            && insert.len() + remove.len() > 1
        {
            let why = "a batch changes at most one element of each set: send the other elements in separate \
                requests";
            return Err(bad_request("elements", why.into()));
        }
        Ok(KeyWrite { key, change, condition: condition(form)? })
    };
    let writes: Vec<KeyWrite> = form.writes.iter().map(write).collect::<Result<_, ApiError>>()?;
    check_size(member, &writes)?;
    Ok(writes)
}

fn change(form: &WriteForm) -> Result<Change, ApiError> {
    let value = || match &form.value {
        None => Err(ApiError::malformed(format!("\"value\" is missing: send {FORMS}"))),
        Some(Value::Null) => Ok(None),
        Some(value) => bytes(value, "the value").map(Some),
    };
    let elements = |list: &Option<Vec<Value>>| -> Result<Vec<Bytes>, ApiError> {
        list.iter().flatten().map(|element| bytes(element, "an element")).collect()
    };
    let kind = form.kind.as_deref().map_or(Ok(Kind::Register), str::parse::<Kind>);
    let kind = kind.map_err(|why| bad_request("kind-unknown", why.to_string()))?;
    let fields = [
        ("value", form.value.is_some(), matches!(kind, Kind::Register | Kind::Siblings)),
        ("context", form.context.is_some(), kind == Kind::Siblings),
        ("add", form.add.is_some(), kind == Kind::Counter),
        ("insert", form.insert.is_some(), kind == Kind::Set),
        ("remove", form.remove.is_some(), kind == Kind::Set),
    ];
    if let Some((field, ..)) = fields.into_iter().find(|(_, there, fits)| *there && !fits) {
        return Err(ApiError::malformed(format!("\"{field}\" does not apply to a {kind}: send {FORMS}")));
    }
    Ok(match kind {
        Kind::Register => Change::Put(value()?),
        Kind::Siblings => Change::Siblings { seen: seen(form.context.as_deref())?, value: value()? },
        Kind::Counter => Change::Add(
            form.add
                .ok_or_else(|| ApiError::malformed(r#""add" is missing: send {"kind":"counter","add":1}"#))?,
        ),
        Kind::Set => {
            let insert = elements(&form.insert)?;
            let remove = elements(&form.remove)?;
            if insert.is_empty() && remove.is_empty() {
                let why = r#"there is no element: send {"kind":"set","insert":["a"]}"#;
                return Err(bad_request("empty", why.into()));
            }
            Change::Set { insert, remove }
        }
    })
}

fn bytes(value: &Value, what: &str) -> Result<Bytes, ApiError> {
    text::bytes(value, what).map_err(|error| ApiError::malformed(error.to_string()))
}

fn condition(form: &WriteForm) -> Result<Option<Option<Bytes>>, ApiError> {
    let Some(Condition { value }) = &form.condition else { return Ok(None) };
    match value {
        Value::Null => Ok(Some(None)),
        value => Ok(Some(Some(bytes(value, "the value of \"if\"")?))),
    }
}

/// Parses a `context`, which names the siblings returned by an earlier read.
fn seen(context: Option<&str>) -> Result<Vec<Dot>, ApiError> {
    let Some(context) = context else { return Ok(Vec::new()) };
    let dots = session_text::from_text(context).ok().and_then(|bytes| Vec::from_bytes(bytes).ok());
    dots.ok_or_else(|| {
        bad_request(
            "context",
            "`context` is invalid: send the field `context` of an earlier read unchanged".into(),
        )
    })
}

fn check_size(member: &Member, writes: &[KeyWrite]) -> Result<(), ApiError> {
    for KeyWrite { key, change, .. } in writes {
        member.config.http_api.limits().check_key(key, change.stores())?;
        if let Change::Set { insert, remove } = change {
            check_count(member, insert.len() + remove.len(), "elements")?;
        }
    }
    // Data from the time of a higher limit can be removed.
    if matches!(writes, [KeyWrite { change, .. }] if !change.stores()) {
        return Ok(());
    }
    let value = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
    let of = |write: &KeyWrite| {
        let change = match &write.change {
            Change::Put(new) | Change::Siblings { value: new, .. } => value(new),
            Change::Add(_) => 8,
            Change::Set { insert, remove } => insert.iter().chain(remove).map(Bytes::len).sum(),
        };
        write.key.len() + change + write.condition.as_ref().map_or(0, value)
    };
    let bytes: usize = writes.iter().map(of).sum();
    match bytes as u64 > member.config.request_size_max {
        true => Err(too_large(
            Limit::RequestSize,
            format!(
                "{bytes} bytes of keys and values are too many: send at most {} at a time",
                member.config.request_size_max
            ),
        )),
        false => Ok(()),
    }
}

fn check_count(member: &Member, count: usize, what: &str) -> Result<(), ApiError> {
    let max = member.config.txn_ops_max;
    match count > max {
        true => Err(too_large(Limit::TxnOps, format!("{count} {what} are too many: send at most {max}"))),
        false => Ok(()),
    }
}

fn too_large(limit: Limit, why: String) -> ApiError {
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", why).at(limit.name())
}
