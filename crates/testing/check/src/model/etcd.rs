//! Key-value store with revisions, as in etcd.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::etcd_txn::EtcdTxn;
use super::{Entry, InvalidOperation, Model, Shortcut, argument, integer, unknown};
use crate::history::{Call, History, Reply};
use crate::model::shortcuts::revisions;

/// Maximum revision before the first operation. No history is long enough to overflow from there.
const FIRST_REVISION_MAX: i64 = 1 << 62;

/// A key-value store with one revision counter for all keys.
///
/// Every operation that changes something increases the revision by one. An answer may include the revision
/// at which it was given. The history is not divided by key, because revisions order writes across keys.
/// Check a history without revisions as `kv`, which is faster.
#[derive(Clone, Debug)]
pub struct Etcd {
    revision: i64,
}

/// An operation of [`Etcd`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum EtcdOp {
    /// Reads one key.
    Get(String),
    /// Reads the keys from the first (inclusive) to the second (exclusive).
    Range(String, String),
    /// Sets a key.
    Put(String, Value),
    /// Removes a key.
    Delete(String),
    /// Compare-and-set: sets a key to the second value if it has the first (null: if it does not exist).
    Cas(String, Value, Value),
    /// Transaction: evaluates comparisons and executes one of two branches at one revision.
    Txn(Box<EtcdTxn>),
}

/// A key's value and metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Held {
    /// The value.
    pub value: Value,
    /// Revision at which the key was created.
    pub create: i64,
    /// Revision of the last write.
    pub modified: i64,
    /// Number of writes since the key was created.
    pub version: i64,
}

/// State of an [`Etcd`] store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EtcdState {
    /// Current revision.
    pub revision: i64,
    /// All existing keys.
    pub keys: BTreeMap<String, Held>,
}

/// One key as shown by an answer. Fields that the answer does not include are `None`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    pub(crate) key: Option<String>,
    pub(crate) value: Value,
    pub(crate) create: Option<i64>,
    pub(crate) modified: Option<i64>,
    pub(crate) version: Option<i64>,
}

/// An answer of [`Etcd`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EtcdAnswer {
    /// Revision at which the answer was given.
    pub revision: Option<i64>,
    /// Keys that were read.
    pub seen: Vec<Seen>,
    /// True if a delete found its key, or if the comparisons held.
    pub done: Option<bool>,
    /// Answers of a transaction's operations, if included.
    pub results: Option<Vec<EtcdAnswer>>,
}

/// Effect of an operation on a store.
pub(crate) struct Effect<'a> {
    /// Changed keys with their new contents. If there are any, they create the next revision.
    pub(crate) changes: Vec<(&'a str, Option<Held>)>,
    /// True if a delete found its key, or if the comparisons held.
    pub(crate) done: Option<bool>,
}

/// Partial knowledge of the contents of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Knowledge<'a> {
    /// The key may exist or not.
    Anything,
    /// The key does not exist.
    Nothing,
    /// The key exists.
    Something,
    /// The key has this value.
    Value(&'a Value),
}

impl<'a> Knowledge<'a> {
    /// Converts a value of the history, in which null stands for a key that does not exist.
    pub(crate) fn of(value: &'a Value) -> Knowledge<'a> {
        if value.is_null() { Knowledge::Nothing } else { Knowledge::Value(value) }
    }

    /// True if no key fits both descriptions.
    pub(crate) fn excludes(self, other: Knowledge<'_>) -> bool {
        match (self, other) {
            (Knowledge::Anything, _) | (_, Knowledge::Anything) => false,
            (Knowledge::Value(one), Knowledge::Value(other)) => one != other,
            _ => (self == Knowledge::Nothing) != (other == Knowledge::Nothing),
        }
    }

    /// True if this describes the contents.
    pub(crate) fn is(self, held: Option<&Held>) -> bool {
        !self.excludes(held.map_or(Knowledge::Nothing, |held| Knowledge::Value(&held.value)))
    }
}

impl EtcdOp {
    /// Keys that the operation may change, with their new values; `None` for a delete. `done` is its answer.
    pub(crate) fn writes(&self, done: Option<bool>) -> Vec<(&str, Option<&Value>)> {
        match self {
            EtcdOp::Put(key, value) | EtcdOp::Cas(key, _, value) => vec![(key, Some(value))],
            EtcdOp::Delete(key) => vec![(key, None)],
            EtcdOp::Get(_) | EtcdOp::Range(..) => Vec::new(),
            EtcdOp::Txn(txn) => txn.operations(done).flat_map(|op| op.writes(None)).collect(),
        }
    }

    /// Contents that keys must have for the operation to change anything. The list may be incomplete.
    pub(crate) fn needs(&self) -> Vec<(&str, Knowledge<'_>)> {
        match self {
            EtcdOp::Cas(key, expect, _) => vec![(key, Knowledge::of(expect))],
            EtcdOp::Txn(txn) if self.writes(Some(false)).is_empty() => txn.implies(true).collect(),
            _ => Vec::new(),
        }
    }
}

impl Etcd {
    /// Creates the model. The header may give the `revision` before the first operation; the default is 1, as
    /// in an empty etcd.
    pub fn of(history: &History) -> Etcd {
        Etcd { revision: history.header.more.get("revision").and_then(Value::as_i64).unwrap_or(1) }
    }
}

/// Creates a read of the keys from `key` up to `end`.
pub(super) fn range(key: String, end: &str) -> Result<EtcdOp, String> {
    if end == "\0" {
        return Err("a `range` without an upper bound is not supported; give an `end` above all keys".into());
    }
    Ok(EtcdOp::Range(key, end.to_owned()))
}

pub(super) fn optional(fields: &Map<String, Value>, name: &str) -> Result<Option<i64>, String> {
    fields.get(name).filter(|value| !value.is_null()).map(|value| integer(name, value)).transpose()
}

pub(super) fn seen(key: Option<String>, value: Value, fields: &Map<String, Value>) -> Result<Seen, String> {
    let create = optional(fields, "create")?;
    let modified = optional(fields, "mod")?;
    Ok(Seen { key, value, create, modified, version: optional(fields, "version")? })
}

/// Parses the result of a `range`: an array of objects, one per key.
pub(super) fn key_items(items: Option<&Value>) -> Result<Vec<Seen>, String> {
    let Some(Value::Array(items)) = items else {
        return Err("the result of `range` is an array of objects".into());
    };
    let item = |item: &Value| {
        let fields = item.as_object().ok_or("the result of `range` is an array of objects")?;
        let name = fields.get("key").and_then(Value::as_str).ok_or("an item needs a `key`")?;
        let value = fields.get("value").cloned().ok_or("an item needs a `value`")?;
        seen(Some(name.to_owned()), value, fields)
    };
    items.iter().map(item).collect()
}

impl Seen {
    fn shows(&self, key: &str, held: Option<&Held>) -> bool {
        let Some(held) = held else { return self.value.is_null() };
        let agrees = |reported: Option<i64>, is: i64| reported.is_none_or(|reported| reported == is);
        self.key.as_deref().is_none_or(|reported| reported == key)
            && self.value == held.value
            && agrees(self.create, held.create)
            && agrees(self.modified, held.modified)
            && agrees(self.version, held.version)
    }
}

impl EtcdState {
    pub(crate) fn effect<'a>(&self, op: &'a EtcdOp) -> Effect<'a> {
        let put = |key: &'a str, value: &Value| (key, Some(self.held(key, value)));
        let (changes, done) = match op {
            EtcdOp::Get(_) | EtcdOp::Range(..) => (Vec::new(), None),
            EtcdOp::Put(key, value) => (vec![put(key, value)], None),
            EtcdOp::Delete(key) => match self.keys.contains_key(key) {
                true => (vec![(key.as_str(), None)], Some(true)),
                false => (Vec::new(), Some(false)),
            },
            EtcdOp::Cas(key, expect, value) => match self.value(key) == expect {
                true => (vec![put(key, value)], Some(true)),
                false => (Vec::new(), Some(false)),
            },
            EtcdOp::Txn(txn) => {
                let held = txn.holds(self);
                let changes = txn.branch(held).iter().flat_map(|op| self.effect(op).changes);
                (changes.collect(), Some(held))
            }
        };
        Effect { changes, done }
    }

    /// Contents of a key after setting it in the next revision.
    fn held(&self, key: &str, value: &Value) -> Held {
        let modified = self.revision + 1;
        let (create, version) =
            self.keys.get(key).map_or((modified, 1), |held| (held.create, held.version + 1));
        Held { value: value.clone(), create, modified, version }
    }

    /// Sets or removes a key; returns its old contents.
    pub(crate) fn set(&mut self, key: &str, held: Option<Held>) -> Option<Held> {
        match held {
            Some(held) => self.keys.insert(key.to_owned(), held),
            None => self.keys.remove(key),
        }
    }

    /// True if the answer, except for its revision, is correct in this state. `done` is the value that
    /// [`EtcdState::effect`] returned.
    pub(crate) fn fits(&self, op: &EtcdOp, answer: &EtcdAnswer, done: Option<bool>) -> bool {
        if answer.done.is_some() && answer.done != done {
            return false;
        }
        match op {
            EtcdOp::Get(key) => answer.seen.iter().all(|seen| seen.shows(key, self.keys.get(key))),
            EtcdOp::Range(from, to) if from < to => {
                let held = self.keys.range(from.clone()..to.clone());
                held.clone().count() == answer.seen.len()
                    && held.zip(&answer.seen).all(|((key, held), seen)| seen.shows(key, Some(held)))
            }
            EtcdOp::Range(..) => answer.seen.is_empty(),
            EtcdOp::Txn(txn) => match (&answer.results, done) {
                (Some(results), Some(held)) => txn.fits(self, held, results),
                _ => true,
            },
            EtcdOp::Put(..) | EtcdOp::Delete(_) | EtcdOp::Cas(..) => true,
        }
    }

    fn value(&self, key: &str) -> &Value {
        self.keys.get(key).map_or(&Value::Null, |held| &held.value)
    }
}

impl Model for Etcd {
    type Op = EtcdOp;
    type Answer = EtcdAnswer;
    type State = EtcdState;

    fn decode(
        &self,
        call: &Call,
        reply: Option<&Reply>,
    ) -> Result<(EtcdOp, Option<EtcdAnswer>), InvalidOperation> {
        if !(0..=FIRST_REVISION_MAX).contains(&self.revision) {
            return Err(
                format!("the `revision` of the header is from 0 to 2^62, found {}", self.revision).into()
            );
        }
        let key =
            || call.key.as_deref().map(str::to_owned).ok_or_else(|| format!("`{}` needs a `key`", call.op));
        let op = match &*call.op {
            "get" => EtcdOp::Get(key()?),
            "range" => match call.more.get("end") {
                Some(Value::String(end)) => range(key()?, end)?,
                _ => return Err("`range` needs an `end`, the first key after the range".into()),
            },
            "put" => EtcdOp::Put(key()?, argument(call)?),
            "delete" => EtcdOp::Delete(key()?),
            "cas" => {
                let expect = call.expect.clone().ok_or("`cas` needs `expect`, null for a missing key")?;
                EtcdOp::Cas(key()?, expect, argument(call)?)
            }
            "txn" => EtcdOp::Txn(Box::new(EtcdTxn::of(call)?)),
            _ => {
                return Err(
                    unknown(call, "store with revisions", "get, range, put, delete, cas and txn").into()
                );
            }
        };
        let Some(reply) = reply else { return Ok((op, None)) };
        let revision = optional(&reply.more, "revision")?;
        let mut answer = EtcdAnswer { revision, ..EtcdAnswer::default() };
        match (&op, &reply.value) {
            (EtcdOp::Get(_), Some(value)) => answer.seen.push(seen(None, value.clone(), &reply.more)?),
            (EtcdOp::Get(_), None) => {
                return Err("a `get` that succeeded needs a `value`, null for none".into());
            }
            (EtcdOp::Range(..), items) => answer.seen = key_items(items.as_ref())?,
            (EtcdOp::Txn(txn), _) => {
                let (held, results) = txn.answer(reply)?;
                (answer.done, answer.results) = (Some(held), results);
            }
            (EtcdOp::Cas(..), Some(Value::Bool(done))) => answer.done = Some(*done),
            (EtcdOp::Cas(..), _) => return Err("the answer to `cas` is true or false".into()),
            (EtcdOp::Delete(_), Some(Value::Bool(done))) => answer.done = Some(*done),
            (EtcdOp::Delete(_), Some(other)) if !other.is_null() => {
                return Err(format!("the answer to `delete` is true, false or none, found {other}").into());
            }
            (EtcdOp::Delete(_) | EtcdOp::Put(..), _) => {}
        }
        Ok((op, Some(answer)))
    }

    fn part<'a>(&self, _op: &'a EtcdOp) -> Option<&'a str> {
        None
    }

    fn init(&self) -> EtcdState {
        EtcdState { revision: self.revision, keys: BTreeMap::new() }
    }

    fn step(&self, state: &EtcdState, op: &EtcdOp, answer: Option<&EtcdAnswer>) -> Option<EtcdState> {
        let Effect { changes, done } = state.effect(op);
        let mut after = state.clone();
        after.revision += i64::from(!changes.is_empty());
        for (key, held) in changes {
            after.set(key, held);
        }
        let fits = |answer: &EtcdAnswer| {
            answer.revision.is_none_or(|revision| revision == after.revision) && state.fits(op, answer, done)
        };
        answer.is_none_or(fits).then_some(after)
    }

    fn shortcut(&self, entries: &[Entry<Etcd>], stop: &mut dyn FnMut() -> bool) -> Shortcut {
        revisions::decide(&self.init(), entries, stop)
    }

    fn is_read_only(&self, op: &EtcdOp, answer: Option<&EtcdAnswer>) -> bool {
        let done = answer.and_then(|answer| answer.done);
        match op {
            EtcdOp::Get(_) | EtcdOp::Range(..) => true,
            EtcdOp::Put(..) => false,
            EtcdOp::Delete(_) | EtcdOp::Cas(..) => done == Some(false),
            EtcdOp::Txn(txn) => txn.operations(done).all(|op| self.is_read_only(op, None)),
        }
    }

    fn state_bytes(&self, state: &EtcdState) -> usize {
        state.keys.len() * 128
    }

    fn describe(&self, state: &EtcdState) -> String {
        let keys: Vec<String> =
            state.keys.iter().take(8).map(|(key, held)| format!("{key} = {}", held.value)).collect();
        format!("revision {}: {}", state.revision, keys.join(", "))
    }
}
