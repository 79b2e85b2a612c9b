//! Validation of writes.

use super::super::prelude::*;
use super::{checked_key, parse_kind};
use bytes::Bytes;
use std::time::Duration;
use synod_api::Text;
use synod_api::keyspaces::Write;
use synod_etcd::Limit;
use synod_keyspaces::transactions::ops;
use synod_keyspaces::{Version, session};
use synod_protocols::Wire;
use synod_protocols::weak::{Dot, Kind};

pub(super) const FORMS: &str = r#"{"value":"text"}, {"kind":"counter","add":1}, {"kind":"set","insert":["a"],"remove":["b"]} or {"kind":"siblings","value":"x"}"#;

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    /// The key.
    pub key: Bytes,
    /// Its change.
    pub change: Change,
    /// The expected value, or `Some(None)` if the key must not exist. Only for keyspaces on the log.
    pub condition: Option<Option<Bytes>>,
    /// Version after which the key must not have been written. Only for keyspaces on the log.
    pub unchanged_since: Option<Version>,
    /// Time to live of a register's new value. Only for keyspaces on the log.
    pub ttl: Option<Duration>,
}

/// The change to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets or deletes a register's value.
    Put(Option<Bytes>),
    /// Replaces the siblings in `seen` with a value, or deletes them.
    Siblings {
        /// Siblings that the client has read.
        seen: Vec<Dot>,
        /// New value.
        value: Option<Bytes>,
    },
    /// Adds to a counter.
    Add(i64),
    /// Inserts and removes elements of a set.
    Set {
        /// Elements to insert.
        insert: Vec<Bytes>,
        /// Elements to remove.
        remove: Vec<Bytes>,
    },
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

impl KeyWrite {
    fn new(key: Bytes, change: Change, write: &Write) -> Result<KeyWrite, ApiError> {
        let unchanged_since = write.unchanged_since.as_deref().map(str::parse).transpose().map_err(|_| {
            ApiError::malformed("`unchanged-since` is invalid: send the field `version` of an earlier read")
        })?;
        Ok(KeyWrite {
            key,
            change,
            condition: write.condition.as_ref().map(|condition| condition.value.as_ref().map(bytes)),
            unchanged_since: unchanged_since.map(Version),
            ttl: ttl(write)?,
        })
    }

    /// True if the write depends on the key's old state, and so reveals something about it.
    pub(super) fn is_conditional(&self) -> bool {
        self.condition.is_some() || self.unchanged_since.is_some()
    }

    /// Returns what it adds to the state. A key with a TTL must be renewable without space, like a lease.
    pub(super) fn growth(&self) -> Growth {
        match &self.change {
            Change::Put(Some(value)) if self.ttl.is_some() => Growth::of_record(self.key.len() + value.len()),
            change if change.stores() => Growth::Data,
            _ => Growth::None,
        }
    }
}

/// Validates the body of a PUT request.
pub(super) fn of_put(cx: &Context<'_, '_>, key: Bytes, body: &Write) -> Result<KeyWrite, ApiError> {
    if body.key.is_some() {
        return Err(ApiError::malformed("the path already contains the key: omit it in the body"));
    }
    let write = KeyWrite::new(key, change(body)?, body)?;
    check_size(cx, std::slice::from_ref(&write))?;
    Ok(write)
}

/// Creates the write of a DELETE request: for a register, or for the siblings named by `context`.
pub(super) fn of_delete(context: Option<&str>, key: Bytes, kind: Kind) -> Result<KeyWrite, ApiError> {
    let change = match kind {
        Kind::Register => Change::Put(None),
        Kind::Siblings => Change::Siblings { seen: seen(context)?, value: None },
        Kind::Counter | Kind::Set => {
            let why = format!("a {kind} cannot be deleted: subtract its value, or remove its elements");
            return Err(bad_request(ErrorCode::KindNotHere, why));
        }
    };
    Ok(KeyWrite { key, change, condition: None, unchanged_since: None, ttl: None })
}

/// Validates the writes of a batch.
pub(super) fn of_batch(cx: &Context<'_, '_>, batch: &[Write]) -> Result<Vec<KeyWrite>, ApiError> {
    if batch.is_empty() {
        return Err(bad_request(ErrorCode::Empty, "the batch is empty: send at least one write"));
    }
    check_count(cx, batch.len(), "writes")?;

    let mut writes = Vec::new();
    for write in batch {
        let missing = || ApiError::malformed("\"key\" is missing in a write of the batch");
        let key = checked_key(cx, write.key.as_ref().map(bytes).ok_or_else(missing)?)?;
        let change = change(write)?;
        if matches!(&change, Change::Set { insert, remove } if insert.len() + remove.len() > 1) {
            let why = "a batch changes at most one element of each set: send the other elements in separate \
                       requests";
            return Err(bad_request(ErrorCode::Elements, why));
        }
        writes.push(KeyWrite::new(key, change, write)?);
    }
    check_size(cx, &writes)?;
    Ok(writes)
}

fn change(write: &Write) -> Result<Change, ApiError> {
    let kind = write.kind.as_deref().map_or(Ok(Kind::Register), parse_kind)?;
    let fields = [
        ("value", write.value.is_some(), matches!(kind, Kind::Register | Kind::Siblings)),
        ("context", write.context.is_some(), kind == Kind::Siblings),
        ("add", write.add.is_some(), kind == Kind::Counter),
        ("insert", write.insert.is_some(), kind == Kind::Set),
        ("remove", write.remove.is_some(), kind == Kind::Set),
    ];
    if let Some((field, ..)) = fields.into_iter().find(|(_, is_set, applies)| *is_set && !applies) {
        return Err(ApiError::malformed(format!("\"{field}\" does not apply to a {kind}: send {FORMS}")));
    }

    let value = || match &write.value {
        Some(value) => Ok(value.as_ref().map(bytes)),
        None => Err(ApiError::malformed(format!("\"value\" is missing: send {FORMS}"))),
    };
    match kind {
        Kind::Register => value().map(Change::Put),
        Kind::Siblings => Ok(Change::Siblings { seen: seen(write.context.as_deref())?, value: value()? }),
        Kind::Counter => write
            .add
            .map(Change::Add)
            .ok_or_else(|| ApiError::malformed(r#""add" is missing: send {"kind":"counter","add":1}"#)),
        Kind::Set => {
            let insert = Vec::from_iter(write.insert.iter().flatten().map(bytes));
            let remove = Vec::from_iter(write.remove.iter().flatten().map(bytes));
            if insert.is_empty() && remove.is_empty() {
                return Err(bad_request(
                    ErrorCode::Empty,
                    r#"there is no element: send {"kind":"set","insert":["a"]}"#,
                ));
            }
            Ok(Change::Set { insert, remove })
        }
    }
}

fn ttl(write: &Write) -> Result<Option<Duration>, ApiError> {
    if write.ttl_ms.is_some() && write.value.as_ref().is_none_or(Option::is_none) {
        return Err(bad_request(ErrorCode::Ttl, "only a new value can have a time to live: omit `ttl-ms`"));
    }
    Ok(write.ttl_ms.map(ops::ttl).transpose()?)
}

fn bytes(text: &Text) -> Bytes {
    text.0.clone()
}

/// Parses a `context`, which names the siblings returned by an earlier read.
fn seen(context: Option<&str>) -> Result<Vec<Dot>, ApiError> {
    let Some(context) = context else { return Ok(Vec::new()) };
    let dots = session::from_text(context).ok().and_then(|bytes| Vec::from_bytes(bytes).ok());
    dots.ok_or_else(|| {
        bad_request(
            ErrorCode::Context,
            "`context` is invalid: send the field `context` of an earlier read unchanged",
        )
    })
}

fn check_size(cx: &Context<'_, '_>, writes: &[KeyWrite]) -> Result<(), ApiError> {
    for KeyWrite { key, change, .. } in writes {
        cx.config.transactions.limits.check_key(key, change.stores())?;
        if let Change::Set { insert, remove } = change {
            check_count(cx, insert.len() + remove.len(), "elements")?;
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
    match bytes > cx.config.transactions.work_bytes_max {
        true => Err(too_large(
            Limit::RequestSize,
            format!(
                "{bytes} bytes of keys and values are too many: send at most {} at a time",
                cx.config.transactions.work_bytes_max
            ),
        )),
        false => Ok(()),
    }
}

fn check_count(cx: &Context<'_, '_>, count: usize, what: &str) -> Result<(), ApiError> {
    let max = cx.config.etcd.limits.txn_ops_max;
    match count > max {
        true => Err(too_large(Limit::TxnOps, format!("{count} {what} are too many: send at most {max}"))),
        false => Ok(()),
    }
}

fn too_large(limit: Limit, why: String) -> ApiError {
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge, why).at(limit.name())
}
