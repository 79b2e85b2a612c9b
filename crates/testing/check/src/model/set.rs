//! Sets: `add`, `remove` and `contains` for one value, `read` for all.

use serde_json::Value;

use super::{Entry, InvalidOperation, Model, Shortcut, argument, boolean, unknown};
use crate::history::{Call, History, Operation, Reply};
use crate::model::shortcuts::growing;
use rustc_hash::FxHashSet;

/// Separator between a set's key and a value's JSON text, which cannot contain it.
const AFTER_KEY: char = '\0';

/// A set of JSON values, or one set per key. Values are compared by their JSON text.
///
/// If no operation reads a whole set, each value is an independent part. If there are whole-set reads but no
/// removals, a fast algorithm decides without search.
#[derive(Clone, Debug, Default)]
pub struct Set {
    /// Sorted.
    initial: Vec<String>,
    /// True if each key is a part, because some operation reads a whole set by its key.
    by_key: bool,
}

/// An operation of a [`Set`]. A value is its JSON text, prefixed by the set's key if there is one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SetOp {
    /// Adds a value. The answer may be true if it was new.
    Add(String),
    /// Removes a value. The answer may be true if it was present.
    Remove(String),
    /// Tests if a value is present.
    Contains(String),
    /// Reads all values of the set with this key (empty if there is only one set).
    Read(String),
}

impl Set {
    /// Creates the model. The header's `initial` is an array, or null for the empty set.
    pub fn of(history: &History) -> Set {
        let initial = history.header.initial.as_array();
        let reads_of_key =
            |operation: &Operation| operation.call.key.is_some() && &*operation.call.op == "read";
        Set {
            initial: sorted(initial.into_iter().flatten().map(Value::to_string).collect()),
            by_key: history.operations.iter().any(reads_of_key),
        }
    }
}

fn element(key: &str, value: &Value) -> String {
    if key.is_empty() { value.to_string() } else { format!("{key}{AFTER_KEY}{value}") }
}

/// Sorts values and removes duplicates.
fn sorted(mut values: Vec<String>) -> Vec<String> {
    values.sort();
    values.dedup();
    values
}

/// Returns the key of an element's set.
fn key_of(element: &str) -> &str {
    element.rsplit_once(AFTER_KEY).map_or("", |(key, _)| key)
}

/// An answer of a [`Set`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SetAnswer {
    /// Result of `add`, `remove` or `contains`; `None` if the answer did not include it.
    Was(Option<bool>),
    /// All values, sorted.
    All(Vec<String>),
}

impl Model for Set {
    type Op = SetOp;
    type Answer = SetAnswer;
    /// All values, sorted.
    type State = Vec<String>;

    fn decode(
        &self,
        call: &Call,
        reply: Option<&Reply>,
    ) -> Result<(SetOp, Option<SetAnswer>), InvalidOperation> {
        let key = call.key.as_deref().unwrap_or_default();
        if !key.is_empty() && !self.initial.is_empty() {
            return Err("sets with keys are initially empty; remove `initial` from the header".into());
        }
        let value = || argument(call).map(|value| element(key, &value));
        let op = match &*call.op {
            "add" => SetOp::Add(value()?),
            "remove" => SetOp::Remove(value()?),
            "contains" => SetOp::Contains(value()?),
            "read" => SetOp::Read(key.to_owned()),
            _ => return Err(unknown(call, "set", "add, remove, contains and read").into()),
        };
        let Some(reply) = reply else { return Ok((op, None)) };
        let answer = match (&op, &reply.value) {
            (SetOp::Read(_), Some(Value::Array(all))) => {
                let values = sorted(all.iter().map(|value| element(key, value)).collect());
                if values.len() < all.len() {
                    return Err(
                        "the answer to `read` contains a value twice; a set contains each value once".into(),
                    );
                }
                SetAnswer::All(values)
            }
            (SetOp::Read(_), Some(Value::Null)) => SetAnswer::All(Vec::new()),
            (SetOp::Read(_), other) => {
                let found = other.as_ref().map_or("none".to_owned(), Value::to_string);
                return Err(format!("the answer to `read` is an array of values, found {found}").into());
            }
            (SetOp::Contains(_), Some(Value::Bool(found))) => SetAnswer::Was(Some(*found)),
            (SetOp::Contains(_), _) => return Err("the answer to `contains` is true or false".into()),
            _ => SetAnswer::Was(boolean(call, reply)?),
        };
        Ok((op, Some(answer)))
    }

    fn part<'a>(&self, op: &'a SetOp) -> Option<&'a str> {
        match op {
            SetOp::Add(value) | SetOp::Remove(value) | SetOp::Contains(value) => {
                Some(if self.by_key { key_of(value) } else { value })
            }
            SetOp::Read(key) => self.by_key.then_some(key),
        }
    }

    fn init(&self) -> Vec<String> {
        self.initial.clone()
    }

    fn step(&self, state: &Vec<String>, op: &SetOp, answer: Option<&SetAnswer>) -> Option<Vec<String>> {
        let fits = |was: bool| match answer {
            Some(SetAnswer::Was(Some(reported))) => *reported == was,
            _ => true,
        };
        match op {
            SetOp::Add(value) => {
                let found = state.binary_search(value);
                let mut after = state.clone();
                if let Err(at) = found {
                    after.insert(at, value.clone());
                }
                fits(found.is_err()).then_some(after)
            }
            SetOp::Remove(value) => {
                let found = state.binary_search(value);
                let mut after = state.clone();
                if let Ok(at) = found {
                    after.remove(at);
                }
                fits(found.is_ok()).then_some(after)
            }
            SetOp::Contains(value) => fits(state.binary_search(value).is_ok()).then(|| state.clone()),
            SetOp::Read(key) => {
                // Sets with different keys share one state only if no read has a key.
                let shows = |seen: &Vec<String>| {
                    seen == state
                        || !self.by_key && state.iter().filter(|element| key_of(element) == key).eq(seen)
                };
                match answer {
                    Some(SetAnswer::All(seen)) if !shows(seen) => None,
                    _ => Some(state.clone()),
                }
            }
        }
    }

    fn is_read_only(&self, op: &SetOp, answer: Option<&SetAnswer>) -> bool {
        let unchanged = answer == Some(&SetAnswer::Was(Some(false)));
        matches!(op, SetOp::Contains(_) | SetOp::Read(_)) || unchanged
    }

    fn shortcut(&self, entries: &[Entry<Set>], _stop: &mut dyn FnMut() -> bool) -> Shortcut {
        growing::decide(&self.initial, entries)
    }

    /// One strand per value. A read of the whole set is a strand of its own, because it changes nothing.
    fn strand(&self, op: &SetOp, answer: Option<&SetAnswer>) -> Option<String> {
        match op {
            SetOp::Add(value) | SetOp::Remove(value) | SetOp::Contains(value) => Some(value.clone()),
            SetOp::Read(_) => Some(format!("read {answer:?}")),
        }
    }

    /// Removes left-out values from whole-set reads.
    fn narrow(&self, mut kept: Vec<Entry<Set>>, part: &[Entry<Set>]) -> Vec<Entry<Set>> {
        let of = |entries: &[Entry<Set>]| -> FxHashSet<String> {
            let value = |entry: &Entry<Set>| match &entry.op {
                SetOp::Add(value) | SetOp::Remove(value) | SetOp::Contains(value) => Some(value.clone()),
                SetOp::Read(_) => None,
            };
            entries.iter().filter_map(value).collect()
        };
        let named = of(&kept);
        let left_out = of(part);
        let is_left_out = |value: &String| left_out.contains(value) && !named.contains(value);
        for entry in &mut kept {
            if let Some(SetAnswer::All(seen)) = &mut entry.answer {
                seen.retain(|value| !is_left_out(value));
                seen.extend(self.initial.iter().filter(|value| is_left_out(value)).cloned());
                seen.sort();
            }
        }
        kept
    }

    fn state_bytes(&self, state: &Vec<String>) -> usize {
        state.iter().map(|value| value.len() + 48).sum()
    }

    fn describe(&self, state: &Vec<String>) -> String {
        let values: Vec<&str> = state
            .iter()
            .map(|value| value.rsplit_once(AFTER_KEY).map_or(&**value, |(_, value)| value))
            .collect();
        format!("{{{}}}", values.join(", "))
    }
}
