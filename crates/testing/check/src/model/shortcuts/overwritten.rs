//! Stale reads of a register whose values repeat, in O(n log n).
//!
//! A read is stale if an acknowledged write of another value lies between it and every write of its own value
//! that began in time. That needs no search, which matters because a search must try every subset of the
//! writes of unknown outcome before it can give up.

use rustc_hash::FxHashMap;
use serde_json::Value;

use crate::answer::explain::cut;
use crate::model::{Entry, KeyValue, KeyValueOp, NEVER, Shortcut};

/// Finds the stale read that returned first. The entries have no `append`.
pub(crate) fn find(initial: &Value, entries: &[Entry<KeyValue>]) -> Shortcut {
    let entry = |index: u32| &entries[index as usize];
    let mut events: Vec<(u64, u32)> =
        (0..).zip(entries).flat_map(|(index, entry)| [(entry.invoke, index), (entry.ret, index)]).collect();
    events.retain(|(time, _)| *time != NEVER);
    events.sort_unstable();

    // Of the writes that have begun, the one of each value that can take effect last.
    let mut sources: FxHashMap<&Value, u32> = FxHashMap::default();
    // Of the writes that have returned, the one that began last: now, and when each entry began.
    let mut latest: Option<u32> = None;
    let mut preceding = vec![None; entries.len()];
    for (time, index) in events {
        let own = entry(index);
        if time == own.invoke {
            preceding[index as usize] = latest;
            if let Some(value) = written(own)
                && sources.get(value).is_none_or(|source| entry(*source).ret < own.ret)
            {
                sources.insert(value, index);
            }
            continue;
        }

        if let Some((value, write)) = seen(own).zip(preceding[index as usize]) {
            let source = sources.get(value).copied();
            if source.map_or(value == initial, |source| entry(source).ret < entry(write).invoke) {
                let newer = written(entry(write)).expect("it is a write");
                let [value, newer] = [value, newer].map(|value| cut(&value.to_string()));
                let words =
                    format!("{value} was read after {newer} had replaced it, and nobody wrote it again.");
                return Shortcut::Fallback(
                    source.into_iter().chain([write, index]).collect(),
                    "stale read",
                    words,
                );
            }
        }
        if written(own).is_some() && latest.is_none_or(|latest| entry(latest).invoke < own.invoke) {
            latest = Some(index);
        }
    }
    Shortcut::None
}

/// Returns the value that an operation has written, or may have written if its outcome is unknown.
fn written(entry: &Entry<KeyValue>) -> Option<&Value> {
    match (&entry.op, &entry.answer) {
        (KeyValueOp::Cas(..), Some(Some(Value::Bool(false)))) => None,
        (KeyValueOp::Put(_, value) | KeyValueOp::Cas(_, _, value), _) => Some(value),
        (KeyValueOp::Delete(_), _) => Some(&Value::Null),
        (KeyValueOp::Get(_) | KeyValueOp::Append(..), _) => None,
    }
}

/// Returns the value that an operation has found.
fn seen(entry: &Entry<KeyValue>) -> Option<&Value> {
    match (&entry.op, entry.answer.as_ref()?.as_ref()?) {
        (KeyValueOp::Get(_), value) | (KeyValueOp::Cas(_, value, _), Value::Bool(true)) => Some(value),
        (KeyValueOp::Delete(_), Value::Bool(false)) => Some(&Value::Null),
        _ => None,
    }
}
