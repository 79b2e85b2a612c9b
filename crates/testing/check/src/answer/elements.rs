//! Names the anomaly among a few operations of a queue, stack or set, and describes it in a sentence.
//!
//! Each rule is a proof of its own: it looks for all other operations on the same value in the history.

use std::collections::HashSet;

use serde_json::Value;

use super::anomaly::{Anomaly, sentence};
use super::explain::{client, cut};
use crate::history::{History, Operation, OperationIndex, Outcome};

/// Maximum number of operations in which an anomaly is searched.
const OPERATIONS_MAX: usize = 16;

const PUTS: [&str; 3] = ["enqueue", "push", "add"];
const TAKES: [&str; 3] = ["dequeue", "pop", "remove"];

/// Finds an anomaly among a few operations. `None` if no rule applies.
pub(crate) fn find(history: &History, operations: &[OperationIndex]) -> Option<Anomaly> {
    if operations.len() > OPERATIONS_MAX {
        return None;
    }
    let example = Counterexample {
        history,
        all: operations.iter().map(|index| &history.operations[index.0]).collect(),
    };
    let is = |names: &[&str]| example.all.iter().any(|operation| names.contains(&&*operation.call.op));
    if is(&["dequeue", "pop"]) {
        return example.takes().find_map(|take| example.taken(take));
    }
    let reads = is(&["read"]) && example.all.iter().all(|found| ["add", "read"].contains(&&*found.call.op));
    if reads { example.reads().find_map(|(read, seen)| example.read(read, seen)) } else { None }
}

struct Counterexample<'a> {
    history: &'a History,
    all: Vec<&'a Operation>,
}

fn anomaly(name: &'static str, words: String) -> Option<Anomaly> {
    Some(Anomaly { name, words: sentence(name, &words) })
}

/// True if the first operation returned before the second was invoked.
fn precedes(first: &Operation, second: &Operation) -> bool {
    matches!(first.outcome, Outcome::Ok(_))
        && first.returned.is_some_and(|returned| returned.order < second.invoked.order)
}

impl<'a> Counterexample<'a> {
    /// Returns all operations of the history that may have put a value in.
    fn puts_of(&self, like: &Operation, value: &Value) -> Vec<&'a Operation> {
        let is_put = |operation: &&'a Operation| {
            PUTS.contains(&&*operation.call.op)
                && operation.call.key == like.call.key
                && operation.call.value.as_ref() == Some(value)
                && !matches!(operation.outcome, Outcome::Fail { .. })
        };
        self.history.operations.iter().filter(is_put).collect()
    }

    /// Returns all operations of the history that may have taken a value out.
    fn takes_of(&self, like: &Operation, value: &Value) -> Vec<&'a Operation> {
        let is_take = |operation: &&'a Operation| {
            TAKES.contains(&&*operation.call.op)
                && operation.call.key == like.call.key
                && match (&operation.outcome, &operation.call.value) {
                    (Outcome::Fail { .. }, _) => false,
                    (_, Some(removed)) => removed == value,
                    (Outcome::Ok(_), None) => operation.answer() == Some(value),
                    (Outcome::Unknown { .. }, None) => true,
                }
        };
        self.history.operations.iter().filter(is_take).collect()
    }

    fn takes(&self) -> impl Iterator<Item = &'a Operation> {
        self.all.iter().copied().filter(|found| ["dequeue", "pop"].contains(&&*found.call.op))
    }

    /// Describes an impossible answer of a take.
    fn taken(&self, take: &'a Operation) -> Option<Anomaly> {
        let value = take.answer()?;
        if value.is_null() {
            return self.empty(take);
        }
        let taker = client(take);
        let shown = cut(&value.to_string());
        let puts = self.puts_of(take, value);
        let Some(put) = puts.first() else {
            return anomaly("garbage read", format!("{taker} took out {shown}, which nobody had put in."));
        };
        if puts.iter().all(|put| precedes(take, put)) {
            let by = client(put);
            return anomaly(
                "future read",
                format!("{taker} took out {shown} before {by} began to put it in."),
            );
        }
        if puts.len() > 1 {
            return None;
        }
        let again = self.takes().find(|other| !std::ptr::eq(*other, take) && other.answer() == Some(value));
        if let Some(other) = again {
            let words =
                format!("{taker} and {} both took out {shown}, which was put in once.", client(other));
            return anomaly("duplicate element", words);
        }
        if &*take.call.op == "dequeue" { self.overtaken(take, put) } else { None }
    }

    /// Describes an element that was enqueued before the one that was taken, and left the queue after it.
    fn overtaken(&self, take: &'a Operation, put: &'a Operation) -> Option<Anomaly> {
        self.all.iter().find_map(|earlier| {
            let value = earlier.call.value.as_ref().filter(|_| &*earlier.call.op == "enqueue")?;
            let is_only = self.puts_of(take, value).len() == 1;
            let is_earlier = is_only && precedes(earlier, put);
            if !is_earlier || !self.takes_of(take, value).iter().all(|other| precedes(take, other)) {
                return None;
            }
            let words = format!(
                "{} dequeued {} before {}, which had been enqueued earlier.",
                client(take),
                cut(&put.call.value.as_ref()?.to_string()),
                cut(&value.to_string())
            );
            anomaly("reordered elements", words)
        })
    }

    /// Describes an answer "empty" while an element was inside.
    fn empty(&self, take: &'a Operation) -> Option<Anomaly> {
        self.all.iter().find_map(|put| {
            let value = put.call.value.as_ref().filter(|_| PUTS.contains(&&*put.call.op))?;
            let is_inside =
                precedes(put, take) && self.takes_of(take, value).iter().all(|other| precedes(take, other));
            let words =
                format!("{} found nothing, although {} was inside.", client(take), cut(&value.to_string()));
            if is_inside { anomaly("lost element", words) } else { None }
        })
    }

    /// Returns the reads of the whole set, with the values that they returned.
    fn reads(&self) -> impl Iterator<Item = (&'a Operation, &'a [Value])> {
        let reads = self.all.iter().copied().filter(|found| &*found.call.op == "read");
        reads.filter_map(|read| match read.answer()? {
            Value::Null => Some((read, &[][..])),
            other => Some((read, other.as_array()?.as_slice())),
        })
    }

    /// Describes an impossible answer of a read of a whole set.
    fn read(&self, read: &'a Operation, seen: &'a [Value]) -> Option<Anomaly> {
        let reader = client(read);
        let initial = self.history.header.initial.as_array();
        let is_initial = |value: &&Value| initial.is_some_and(|initial| initial.contains(value));
        let stays = |value: &&Value| !seen.contains(value) && self.takes_of(read, value).is_empty();
        let earlier = self.all.iter().copied().filter(|other| precedes(other, read));
        for other in earlier {
            let (missing, verb) = match &*other.call.op {
                "add" => (other.call.value.as_ref().filter(stays), "added"),
                _ => (other.answer()?.as_array()?.iter().find(stays), "read"),
            };
            if let Some(missing) = missing {
                let shown = cut(&missing.to_string());
                let by = client(other);
                let words = format!("{reader} read the set without the {shown} that {by} had {verb} before.");
                return anomaly("stale read", words);
            }
        }
        if self.all.len() > 1 {
            return None;
        }
        let adds = self.history.operations.iter().filter(|other| {
            let may_add = !matches!(other.outcome, Outcome::Fail { .. });
            may_add && &*other.call.op == "add" && other.call.key == read.call.key
        });
        let added: HashSet<&Value> = adds.filter_map(|add| add.call.value.as_ref()).collect();
        let unknown = seen.iter().find(|value| !is_initial(value) && !added.contains(value))?;
        anomaly("garbage read", format!("{reader} read {}, which nobody added.", cut(&unknown.to_string())))
    }
}
